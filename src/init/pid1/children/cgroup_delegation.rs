//! Prepares the cgroup tree of the node, so that every unit can have a cgroup. Moves the processes in its root to
//! `/init.scope`, and enables the controllers. This runs before the event loop, like the rest of the boot. It moves
//! only processes of this node, and gives up after a second at most.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{CGROUP2_SUPER_MAGIC, statfs};

use crate::common::mounts::{MOUNTINFO, is_mounted};
use crate::common::retry::retry_once;
use sys::file::kernel_files;
use sys::{Errno, Wait, process};
use units::boot::cgroup::{Facts, INIT_SCOPE, MOUNT_POINT, Reason, Verdict, controllers, members, verdict};
use units::boot::proc_stat::ProcStat;

/// How often a refused controller is tried again, and the pause before each attempt. A process that is in the root only
/// for a moment (`docker exec`) is gone within milliseconds.
const MAX_ENABLE_ATTEMPTS: u32 = 200;
const ENABLE_RETRY_DELAY: Duration = Duration::from_millis(5);
/// The maximum number of passes over the root cgroup in one attempt. Even a process that forks without pause is moved
/// in fewer.
const MAX_MOVE_PASSES: u32 = 50;

/// The result of preparing the cgroup tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delegation {
    /// Units get cgroups below this directory.
    Done {
        /// The root of the tree.
        root: PathBuf,
        /// The controllers that could not be enabled, each with its errno.
        refused: Vec<(String, i32)>,
    },
    /// Units get no cgroups, for this reason.
    Without(Reason),
}

/// Prepares the cgroup tree of this node, which is a machine (`appliance`) or a container. `mounts` is the text of
/// [`MOUNTINFO`], if it was read already.
pub fn prepare_cgroups(appliance: bool, mounts: Option<String>) -> Delegation {
    if process::own_pid() != 1 {
        return Delegation::Without(Reason::NotInit);
    }
    let root = Path::new(MOUNT_POINT);
    match verdict(&facts(appliance, root, mounts)) {
        Verdict::Without(reason) => Delegation::Without(reason),
        Verdict::Ours { read_only } => prepare_tree(root, read_only).unwrap_or_else(Delegation::Without),
    }
}

/// Collects the facts for the verdict on the cgroup tree.
fn facts(appliance: bool, root: &Path, mounts: Option<String>) -> Facts {
    let is_version_2 = statfs(root).is_ok_and(|found| found.filesystem_type() == CGROUP2_SUPER_MAGIC);
    if !is_version_2 {
        return Facts { appliance, mounted: is_mounted(MOUNT_POINT), ..Facts::default() };
    }
    let init = kernel_files::read_text(root.join(INIT_SCOPE).join("cgroup.procs")).unwrap_or_default();
    Facts {
        appliance,
        version_2: true,
        mounted: true,
        mountinfo: mounts.or_else(|| kernel_files::read_text(MOUNTINFO)),
        own: kernel_files::read_text("/proc/self/cgroup"),
        true_root: !root.join("cgroup.events").exists(),
        shared: members(&init).foreign > 0,
    }
}

/// Moves all processes in the root to [`INIT_SCOPE`] and enables the controllers. Remounts a read-only tree first.
fn prepare_tree(root: &Path, read_only: bool) -> Result<Delegation, Reason> {
    if read_only {
        let flags = MsFlags::MS_REMOUNT
            | MsFlags::MS_BIND
            | MsFlags::MS_NOSUID
            | MsFlags::MS_NODEV
            | MsFlags::MS_NOEXEC
            | MsFlags::MS_RELATIME;
        let none: Option<&str> = None;
        mount(none, root, none, flags, none).map_err(|errno| Reason::ReadOnly(errno as i32))?;
    }

    let init = root.join(INIT_SCOPE);
    if let Err(error) = fs::create_dir(&init)
        && error.kind() != ErrorKind::AlreadyExists
    {
        return Err(Reason::NotDelegated(errno_of(&error)));
    }

    // The pid 0 stands for this process.
    write_control(&init.join("cgroup.procs"), "0").map_err(|error| Reason::NotDelegated(errno_of(&error)))?;
    let refused = enable_controllers(root, &init);
    Ok(Delegation::Done { root: root.to_owned(), refused })
}

/// Empties the root and enables every controller. Each controller has its own write, so that a refused one does not
/// affect the others. Returns the refused ones, each with its errno.
fn enable_controllers(root: &Path, init: &Path) -> Vec<(String, i32)> {
    let text = kernel_files::read_text(root.join("cgroup.controllers")).unwrap_or_default();
    // Each controller counts as refused, with no errno yet, until its write succeeds.
    let mut refused: Vec<(String, i32)> = controllers(&text).iter().map(|name| ((*name).to_owned(), 0)).collect();

    let mut immovable = BTreeSet::new();
    for _ in 0..MAX_ENABLE_ATTEMPTS {
        let moved = move_processes(root, init, &mut immovable);
        refused.retain_mut(|(name, errno)| {
            match write_control(&root.join("cgroup.subtree_control"), &format!("+{name}")) {
                Ok(()) => false,
                Err(error) => {
                    *errno = errno_of(&error);
                    true
                }
            }
        });

        // EBUSY: a process has entered the root since it was emptied. Only this error is worth another attempt.
        if !refused.iter().any(|(_, errno)| *errno == Errno::EBUSY as i32) {
            break;
        }
        if moved == 0 {
            // An error only makes the pause shorter.
            let _ = Wait::default().sleep(Some(ENABLE_RETRY_DELAY));
        }
    }

    refused
}

/// Moves the processes in the root to `init`, until only immovable ones are left, such as kernel threads. Returns how
/// many were moved.
fn move_processes(root: &Path, init: &Path, immovable: &mut BTreeSet<i32>) -> usize {
    let mut moved = 0;
    for _ in 0..MAX_MOVE_PASSES {
        let text = kernel_files::read_text(root.join("cgroup.procs")).unwrap_or_default();
        let mut pids = members(&text).pids;
        pids.retain(|pid| !immovable.contains(pid));
        if pids.is_empty() {
            break;
        }

        for pid in pids {
            // Kernel threads stay in the root cgroup of a machine: most cannot be moved, and none should be charged to
            // a cgroup.
            if ProcStat::parse(&kernel_files::process_stat(pid)).is_some_and(|stat| stat.is_kernel_thread()) {
                immovable.insert(pid);
                continue;
            }
            match write_control(&init.join("cgroup.procs"), &pid.to_string()) {
                Ok(()) => moved += 1,
                Err(error) if errno_of(&error) == Errno::ESRCH as i32 => {}
                Err(_) => {
                    immovable.insert(pid);
                }
            }
        }
    }

    moved
}

/// Writes `text` to a file of a cgroup, in one call.
pub fn write_control(path: &Path, text: &str) -> io::Result<()> {
    retry_once(|| OpenOptions::new().write(true).open(path)?.write_all(text.as_bytes()))
}

/// The errno of `error`.
fn errno_of(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(0)
}
