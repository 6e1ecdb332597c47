//! Drops the privileges of this process.

use std::fs;

use nix::unistd::{Gid, Uid, geteuid, seteuid, setgid, setgroups, setuid};

use crate::exit_code::{Error, FAILURE};
use crate::readers::status_document::errno_text;
use units::unit::account;

/// The gid for a uid that `/etc/passwd` does not have.
const NO_GROUP: u32 = 65_534;

/// Does `work` as the user `uid` if this process is root, and otherwise as itself. So root needs no capability to reach
/// that user's files and processes.
pub(super) fn as_user<T>(uid: u32, work: impl FnOnce() -> T) -> T {
    let original = geteuid();
    let has_changed = original.is_root() && seteuid(Uid::from_raw(uid)).is_ok();
    let result = work();
    if has_changed {
        // The real uid is still root's, so this cannot fail.
        let _ = seteuid(original);
    }
    result
}

/// Changes to the user `uid` and its groups, unless this process has that uid. The environment stays as it is.
pub(super) fn become_user(uid: u32) -> Result<(), Error> {
    if geteuid().as_raw() == uid {
        return Ok(());
    }
    let [users, groups] = ["/etc/passwd", "/etc/group"].map(|path| fs::read(path).unwrap_or_default());
    let name = account::name(&users, uid).unwrap_or_default();
    let gid = account::user(&users, name).map_or(NO_GROUP, |user| user.group);
    let all: Vec<Gid> = [gid].into_iter().chain(account::groups_of(&groups, name)).map(Gid::from_raw).collect();
    set_ids(uid, gid, &all).map_err(|errno| {
        let next = "run as that user, or as root with the capabilities SETUID, SETGID and KILL";
        Error::new(FAILURE, format!("unable to act as uid {uid}: {}; {next}", errno_text(errno)))
    })
}

fn set_ids(uid: u32, gid: u32, groups: &[Gid]) -> nix::Result<()> {
    setgroups(groups)?;
    setgid(Gid::from_raw(gid))?;
    setuid(Uid::from_raw(uid))
}
