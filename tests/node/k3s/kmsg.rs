//! Tests /dev/kmsg as it is in containers: missing, not permitted, or denied. kubelet must be able to open it
//! after node-agent's changes.
//!
//! Tags: host, guest-slow

use super::{IGNORED_FINDINGS, Sandbox};
use kit::need;

/// Shell commands that create a minimal /dev, mounted with `options`. The commands in `kmsg` then create /dev/kmsg.
pub fn dev(options: &str, kmsg: &str) -> String {
    format!(
        "mkdir -p /tmp/k3s-dev.$$ && mount --bind /dev /tmp/k3s-dev.$$ && mount -t tmpfs -o {options} tmpfs /dev && mkdir /dev/shm /dev/pts \
         && touch /dev/null && mount --bind /tmp/k3s-dev.$$/null /dev/null && umount /tmp/k3s-dev.$$ && rmdir /tmp/k3s-dev.$$ || exit 98\n{kmsg}\n"
    )
}

/// A sandbox in which the shell commands `before` run first.
fn sandbox(name: &str, before: String) -> Sandbox {
    let mut sandbox = Sandbox::new(name, &[("NODE_BOOTSTRAP", "true")]);
    sandbox.before = before;
    sandbox
}

#[test]
fn not_there() {
    need!(kit::no_namespaces());
    let sandbox = sandbox("enoent", dev("mode=755", ""));
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(result.err.contains("info: made the device /dev/kmsg (1:11)\n"), "{}", result.err);
    assert_eq!(sandbox.reported("kmsg"), "opens");
}

/// If no device can be created, an empty file suffices for kubelet.
#[test]
fn not_there_and_no_device_can_be_made() {
    need!(kit::no_namespaces());
    let mut sandbox = sandbox("enoent-mknod", dev("mode=755", ""));
    sandbox.wrapper = "setpriv --bounding-set=-mknod".to_owned();
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(result.err.contains("info: wrote /dev/kmsg\n"), "{}", result.err);
    assert_eq!(sandbox.reported("kmsg"), "opens");
}

/// The device exists on a mount that forbids devices.
#[test]
fn denied() {
    need!(kit::no_namespaces());
    let sandbox = sandbox("eacces", dev("mode=755,nodev", "mknod /dev/kmsg c 1 11"));
    let result = sandbox.run(&["k3s", "--check"]);
    assert!(result.out.contains("/dev/kmsg does not open: permission denied\n"), "{}", result.out);
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(result.err.contains("info: bound /dev/null over /dev/kmsg\n"), "{}", result.err);
    assert_eq!(sandbox.reported("kmsg"), "opens");
}

/// The kernel restricts its log to processes with CAP_SYSLOG.
///
/// The guest's Linux 6.1 accepts CAP_SYS_ADMIN in place of CAP_SYSLOG.
///
/// Tags: host
#[test]
fn not_permitted() {
    need!(kit::no_namespaces());
    let restricted = std::fs::read_to_string("/proc/sys/kernel/dmesg_restrict").unwrap_or_default();
    need!(restricted.trim() == "1", "kernel.dmesg_restrict is not 1");
    let mut sandbox = sandbox("eperm", dev("mode=755", "mknod /dev/kmsg c 1 11"));
    sandbox.wrapper = "setpriv --bounding-set=-syslog".to_owned();
    let result = sandbox.run(&["k3s", "--check"]);
    assert!(result.out.contains("/dev/kmsg does not open: operation not permitted\n"), "{}", result.out);
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert_eq!(sandbox.reported("kmsg"), "opens");
}

/// Mounts are refused, so node-agent tells the operator what to do.
#[test]
fn denied_without_the_right_to_mount() {
    need!(kit::no_namespaces());

    let mut sandbox = sandbox("eacces-bare", dev("mode=755,nodev", "mknod /dev/kmsg c 1 11"));
    sandbox.wrapper = "setpriv --bounding-set=-sys_admin".to_owned();
    sandbox.set("NODE_K3S_IGNORE", IGNORED_FINDINGS);
    sandbox.set("container", "test");

    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(78), "{}", result.err);
    let line = "node-agent: error: unable to start k3s: kmsg: /dev/kmsg does not open: permission denied; to bind /dev/null over \
                /dev/kmsg needs CAP_SYS_ADMIN; start the container with --device /dev/kmsg --cap-add SYSLOG, or with --privileged\n";
    assert!(result.err.contains(line), "{}", result.err);
    assert!(!sandbox.path("report").exists());

    // If the operator overrides the failed preflight check, k3s is started anyway.
    sandbox.set("NODE_K3S_IGNORE", &format!("{IGNORED_FINDINGS},kmsg"));
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(result.err.contains("node-agent: warning: overridden by NODE_K3S_IGNORE: kmsg: "), "{}", result.err);
    assert_eq!(sandbox.reported("kmsg"), "Permission denied (os error 13)");
}
