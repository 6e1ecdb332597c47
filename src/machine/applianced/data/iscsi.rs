//! Provides what open-iscsi, kubelet and Longhorn expect of a host: the unit `iscsid`, and udev's links to iSCSI disks.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use log::warn;
use sha2::{Digest, Sha256};

use crate::drivers::{entries, modprobe};
use base::logging::reason;
use node::files::{self, Location};
use node::state::local_node;
use node::{Failure, Host};

/// Longhorn checks that these are loaded. The kernel loads all others on demand.
const MODULES: [&str; 3] = ["iscsi_tcp", "dm_crypt", "nfs"];
const NAME_FILE: &str = "/etc/iscsi/initiatorname.iscsi";
/// kubelet and CSI drivers find the disk of a volume by a link in this directory.
const LINK_DIRECTORY: &str = "/dev/disk/by-path";

/// Returns only if it fails.
pub fn iscsid(host: &Host) -> Result<(), Failure> {
    let failed = |cause: String| Failure::internal(format!("unable to start iscsid: {cause}; trying again"));
    let config = host.config()?;
    let identity = local_node::identity(&host.paths.resolve(&config.identity.path))?;
    let identity = identity.ok_or_else(|| failed("this node has no identity".to_owned()))?;
    let line = format!("InitiatorName={}\n", initiator_name(identity.node_id().as_str()));
    files::replace(Path::new(NAME_FILE), &line, false, Location::Configuration)
        .and_then(|()| fs::create_dir_all("/run/lock/iscsi"))
        .map_err(|error| failed(reason(&error)))?;
    modprobe(&MODULES);
    Err(failed(reason(&Command::new("/usr/bin/iscsid").arg("--foreground").exec())))
}

/// The iSCSI name of this node. Targets grant access by it, so it depends only on the node's id, and must never change.
/// The id is hashed, because it has upper case, which an IQN does not allow.
fn initiator_name(node_id: &str) -> String {
    let digits = base::text::to_hex(Sha256::digest(node_id).get(..8).unwrap_or_default());
    format!("iqn.2016-04.com.open-iscsi:{digits}")
}

/// Gives each iSCSI disk its link, and removes those of disks that have gone.
pub fn update_links() {
    let wanted: BTreeMap<PathBuf, PathBuf> =
        entries(Path::new("/sys/block")).filter_map(|disk| link_of(&disk)).collect();
    let is_current = |link: &PathBuf| fs::read_link(link).ok().as_ref() == wanted.get(link);
    let present = entries(Path::new(LINK_DIRECTORY)).filter(|link| link.to_string_lossy().contains("-iscsi-"));
    for link in present.filter(|link| !is_current(link)) {
        files::remove_or_warn(&link, "it may lead to another disk");
    }

    for (link, device) in wanted.iter().filter(|(link, _)| !is_current(link)) {
        if let Err(error) = fs::create_dir_all(LINK_DIRECTORY).and_then(|()| symlink(device, link)) {
            warn!("unable to link {} in {LINK_DIRECTORY}: {}; no pod finds it", device.display(), reason(&error));
        }
    }
}

/// The link of a disk in sysfs, as udev names it, and its target; `None` unless the disk belongs to an iSCSI session.
fn link_of(disk: &Path) -> Option<(PathBuf, PathBuf)> {
    // The device is .../sessionN/targetH:C:T/H:C:T:LUN.
    let device = fs::canonicalize(disk.join("device")).ok()?;
    let lun = device.file_name()?.to_str()?.rsplit(':').next()?;
    let session = device.ancestors().find_map(|path| path.file_name()?.to_str()?.strip_prefix("session"))?;
    // The remote portal chooses the name of a target, so a text with a slash is refused.
    let read = |path: String| fs::read_to_string(path).ok().filter(|text| !text.contains('/'));
    let target = read(format!("/sys/class/iscsi_session/session{session}/targetname"))?;
    let portal = |key: &str| read(format!("/sys/class/iscsi_connection/connection{session}:0/persistent_{key}"));
    let name = format!("ip-{}:{}-iscsi-{}-lun-{lun}", portal("address")?.trim(), portal("port")?.trim(), target.trim());
    Some((Path::new(LINK_DIRECTORY).join(name), Path::new("../..").join(disk.file_name()?)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_initiator_name_of_a_node_id_never_changes() {
        assert_eq!(super::initiator_name("abc"), "iqn.2016-04.com.open-iscsi:ba7816bf8f01cfea");
    }
}
