//! Decides which volumes of a pod are in the machine's memory, and which files in them a reboot would lose.

use std::path::Path;

use base::mounts::{self, Mount};
use base::text::printable;
use findings::{Finding, Kind, Severity, key_of};

/// The machine, k3s or a CNI plugin rewrites these at each boot.
const REWRITTEN: [&str; 9] = [
    "/etc/cluster-os",
    "/etc/cni",
    "/etc/dropbear",
    "/etc/hosts",
    "/etc/iscsi",
    "/etc/machine-id",
    "/etc/rancher",
    "/etc/resolv.conf",
    "/usr/libexec/kubernetes",
];

/// The host's paths in memory that a container has mounted writable. `/run` and `/dev` are left out, because nobody
/// expects them to survive a reboot. So are mounts of all of `/` or `/etc`: they serve to inspect the host, and the
/// host's files would count as the pod's.
pub fn volumes_in_memory(host: &[Mount], container: &[Mount]) -> Vec<String> {
    let memory: Vec<&Mount> = ["/", "/tmp"]
        .into_iter()
        .filter_map(|path| mounts::covering(host, path))
        .filter(|mount| matches!(mount.fstype.as_str(), "rootfs" | "tmpfs"))
        .collect();
    container.iter().filter(|mount| !mount.read_only()).filter_map(|mount| path_on_host(&memory, mount)).collect()
}

/// The host's path of a container's mount, if that is on one of the file systems `memory`.
fn path_on_host(memory: &[&Mount], mount: &Mount) -> Option<String> {
    let host_mount = memory.iter().find(|host_mount| host_mount.device == mount.device)?;
    let path = format!("{}{}", host_mount.point.trim_end_matches('/'), mount.root.trim_end_matches('/'));
    let is_root_or_etc = path.is_empty() || path == "/etc";
    if is_root_or_etc { None } else { Some(path) }
}

/// Whether a file that is not part of the image would be missed after a reboot.
pub fn is_lost(file: &Path) -> bool {
    !REWRITTEN.iter().any(|path| file.starts_with(path))
}

/// The warning about a volume with a file that [`is_lost`].
pub fn warning(pod: &str, path: &str) -> Finding {
    let key = key_of(format!("the-pod {pod} writes-to {path}, which-is-in-memory-and-is-lost-at-a-reboot"));
    let message = printable(&format!(
        "the pod {pod} writes to {path}, which is in memory, and is lost at a reboot; choose a hostPath in /mnt, /opt, \
         /srv, /data, /home or /var"
    ));
    Finding::from_message(Severity::Warning, Kind::PodFiles, key, message)
}

#[cfg(test)]
mod tests {
    use super::{is_lost, volumes_in_memory};
    use base::mounts::read;

    #[test]
    fn only_writable_volumes_in_memory_count() {
        let host = read(
            "1 0 0:2 / / rw - rootfs rootfs rw\n2 1 0:20 / /run rw - tmpfs tmpfs rw\n\
             3 1 0:21 / /tmp rw - tmpfs tmpfs rw\n4 1 8:3 /kept/mnt /mnt rw - ext4 /dev/sda3 rw\n",
        );
        let container = read(
            "1 0 0:50 / / rw - overlay overlay rw\n2 1 0:2 /storage/db /db rw - rootfs rootfs rw\n\
             3 1 0:2 /home /home ro - rootfs rootfs rw\n4 1 0:21 /cache /cache rw - tmpfs tmpfs rw\n\
             5 1 0:20 /app /run/app rw - tmpfs tmpfs rw\n6 1 8:3 /kept/mnt/a /a rw - ext4 /dev/sda3 rw\n\
             7 1 0:2 / /host rw - rootfs rootfs rw\n8 1 0:2 /etc /host-etc rw - rootfs rootfs rw\n\
             9 1 0:51 / /empty rw - tmpfs tmpfs rw\n",
        );

        assert_eq!(volumes_in_memory(&host, &container), ["/storage/db", "/tmp/cache"]);
        assert!(is_lost("/etc/app/db".as_ref()));
        assert!(!is_lost("/etc/cni/net.d/10.conf".as_ref()));
    }
}
