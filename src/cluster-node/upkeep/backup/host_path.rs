//! Tells the paths in which pods keep the owner's data from those of the system.

use std::path::Path;

use config::disks::LOCAL_PATH_DIRECTORY;
use k3s_policy::drain::objects::is_system_path;

/// These belong to the system, but a directory in them may be an app's, such as `/etc/pihole`.
const SHARED: [&str; 7] = ["/", "/etc", "/usr", "/usr/local", "/var", "/var/lib", "/var/lib/rancher"];
/// These belong to the system with all that is below them.
const OF_THE_SYSTEM: &[&str] = &[
    "/bin",
    "/boot",
    "/dev",
    "/etc/cluster-os",
    "/etc/cni",
    "/etc/dropbear",
    "/etc/iscsi",
    "/etc/kubernetes",
    "/etc/pki",
    "/etc/rancher",
    "/etc/ssh",
    "/etc/ssl",
    "/etc/systemd",
    "/lib",
    "/lib64",
    "/opt/cni",
    "/run",
    "/sbin",
    "/tmp",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/local/bin",
    "/usr/local/lib",
    "/usr/local/sbin",
    "/usr/sbin",
    "/usr/share",
    "/usr/src",
    "/var/cache",
    "/var/lib/calico",
    "/var/lib/cluster-os",
    "/var/lib/cni",
    "/var/lib/containerd",
    "/var/lib/docker",
    "/var/lib/kubelet",
    "/var/lib/rancher/copies",
    "/var/lib/rancher/k3s",
    "/var/lock",
    "/var/log",
    "/var/run",
    "/var/tmp",
];

/// Whether `path` is no place for the owner's data.
pub fn is_of_system(path: &Path) -> bool {
    let is_volume = path.parent().is_some_and(|parent| parent.starts_with(LOCAL_PATH_DIRECTORY));
    let is_listed = OF_THE_SYSTEM.iter().any(|system| path.starts_with(system)) || is_system_path(path);
    (is_listed && !is_volume) || SHARED.iter().any(|shared| path == Path::new(shared)) || is_of_runtime(path)
}

/// Whether kubelet or containerd has made `path` for a pod. The owner may have moved their directories to another disk.
pub fn is_of_runtime(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_uid = |name: &str| name.len() >= 32 && name.chars().all(|it| it.is_ascii_hexdigit() || it == '-');
    let is_of_pod = text.split("/pods/").skip(1).any(|rest| rest.split('/').next().is_some_and(is_uid));
    is_of_pod || text.contains("/volumes/kubernetes.io~") || text.contains("/io.containerd.")
}

#[cfg(test)]
mod tests {
    use super::is_of_system;

    #[test]
    fn the_directories_of_apps_are_told_from_those_of_the_system() {
        for path in [
            "/opt",
            "/etc/pihole",
            "/var/lib/home-assistant",
            "/var/lib/rancher/k3s/storage/pvc-1_a_b",
            "/srv/pods/photos",
            "/library",
        ] {
            assert!(!is_of_system(path.as_ref()), "{path}");
        }
        for path in [
            "/",
            "/var/lib",
            "/etc/localtime",
            "/opt/cni/bin",
            "/var/log/pods",
            "/var/lib/rancher/k3s/storage",
            "/mnt/ssd/kubelet/pods/0b5c1f3e-6c7d-4b1a-9f0e-2d3c4b5a6978/etc-hosts",
            "/mnt/ssd/k3s/agent/containerd/io.containerd.grpc.v1.cri/sandboxes/1/hostname",
        ] {
            assert!(is_of_system(path.as_ref()), "{path}");
        }
    }
}
