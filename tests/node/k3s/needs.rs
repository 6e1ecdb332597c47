//! Tests each requirement of k3s alone. If it is not met, k3s must be refused with one line, and must start after the
//! remedy in that line. `machine.rs` has the tests that need a machine of their own.
//!
//! Tags: host, guest-slow

use super::kmsg::dev;
use super::{IGNORED_FINDINGS, Sandbox};
use kit::need;

fn sandbox(name: &str) -> Sandbox {
    Sandbox::new(&format!("needs-{name}"), &[("NODE_BOOTSTRAP", "true"), ("container", "test")])
}

/// Checks that k3s is refused, and that `line` is the only error.
#[track_caller]
fn assert_refused(sandbox: &Sandbox, line: &str) {
    let result = sandbox.run(&["k3s"]);
    // Exit code 78 is final. wg0 may appear a moment later, so its error has code 1 and the start is retried.
    let code = if line.starts_with("wg0:") { 1 } else { 78 };
    assert_eq!(result.code, Some(code), "{}", result.err);
    let errors: Vec<&str> = result.err.lines().filter_map(|line| line.strip_prefix("node-agent: error: ")).collect();
    assert_eq!(errors, [format!("unable to start k3s: {line}")]);
    let name = line.split(':').next().unwrap_or_default();
    let condition = format!("node-agent: info: K3S: condition: not met ({name}); server ");
    assert!(result.err.contains(&condition), "{}", result.err);
    assert!(!sandbox.path("report").exists(), "k3s was started all the same");
}

/// Checks that k3s starts as a server.
#[track_caller]
fn assert_starts(sandbox: &Sandbox) {
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert_eq!(sandbox.reported("words"), "server");
}

#[test]
fn wg0_that_is_down_or_has_another_address() {
    need!(kit::no_namespaces());

    let mut sandbox = sandbox("wg0");
    let link = sandbox.link();
    let address = link.split(' ').find_map(|word| word.strip_suffix("/16")).expect("an address").to_owned();
    let remedy = "start the unit wg0 first ('node-agent wg0'), and look at 'initctl logs wg0'";

    for (before, seen) in [
        ("ip link set wg0 down\n", "wg0 is down".to_owned()),
        ("ip address flush dev wg0; ip address add 10.42.255.9/16 dev wg0\n", format!("wg0 does not have {address}")),
    ] {
        sandbox.before = before.to_owned();
        assert_refused(&sandbox, &format!("wg0: {seen}; {remedy}"));
    }

    sandbox.before = String::new();
    assert_starts(&sandbox);
}

/// k3s starts without a default route. The log names a remedy, and that remedy works.
#[test]
fn a_network_without_a_default_route() {
    need!(kit::no_namespaces());

    let mut sandbox = sandbox("route");
    let result = sandbox.run(&["k3s"]);
    let seen = "default-route: there is no route to services, 10.43.0.0/16, so processes of the host network do not reach them";
    let remedy =
        "ip route add default via GATEWAY; or, in a network without a gateway, ip route add default dev DEVICE";
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(result.err.contains(&format!("warning: {seen}; {remedy}\n")), "{}", result.err);

    sandbox.before = "ip route add default dev wg0 || exit 98\n".to_owned();
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(!result.err.contains("default-route"), "{}", result.err);
}

/// Some operators mount a volume with `noexec`.
#[test]
fn a_noexec_or_read_only_data_directory_is_refused() {
    need!(kit::no_namespaces());

    let mut sandbox = sandbox("data");
    let mount_data_with = |options: &str| {
        format!(
            "mount -t tmpfs tmpfs /var/lib && mkdir -p /var/lib/rancher/k3s && mount -t tmpfs -o {options} tmpfs /var/lib/rancher/k3s \
             || exit 98\n"
        )
    };
    let volumes =
        "start the container with a volume each at /var/lib/rancher/k3s, /var/lib/kubelet, /var/lib/cni and /var/log";

    sandbox.before = mount_data_with("noexec");
    let seen = "/var/lib/rancher/k3s is mounted noexec, and k3s runs its programs from there";
    assert_refused(&sandbox, &format!("data-dir: {seen}; mount it without noexec: {volumes}"));

    sandbox.before = mount_data_with("ro");
    assert_refused(&sandbox, &format!("data-dir: /var/lib/rancher/k3s is read-only; {volumes}"));

    sandbox.before = mount_data_with("rw");
    assert_starts(&sandbox);
}

#[test]
fn an_invalid_node_name_is_refused() {
    need!(kit::no_namespaces());
    let mut sandbox = sandbox("name");
    sandbox.set("NODE_NAME", "node-");
    let result = sandbox.run(&["k3s"]);
    let line = "node-agent: error: unable to use the environment: NODE_NAME: \"node-\" is not a node name: each part \
                between dots begins and ends with a letter or digit; correct it and start the node again\n";
    assert_eq!((result.code, result.err.as_str()), (Some(78), line));
    assert!(!sandbox.path("report").exists(), "k3s was started all the same");
    sandbox.set("NODE_NAME", "node-1");
    assert_starts(&sandbox);
}

/// The data directory was kept but /etc was lost, as in a container that has a volume only for the data.
#[test]
fn a_password_that_was_lost() {
    need!(kit::no_namespaces());
    let mut sandbox = sandbox("password");
    sandbox.write("var/lib/rancher/k3s/agent/client-kubelet.crt", "");
    assert_refused(
        &sandbox,
        "node-password: this node was in a cluster, and /etc/rancher/node/password is lost; on a server: k3s kubectl delete \
         node node1; then start again with NODE_K3S_IGNORE=node-password",
    );
    sandbox.set("NODE_K3S_IGNORE", &format!("{IGNORED_FINDINGS} node-password"));
    assert_starts(&sandbox);
}

#[test]
fn a_password_that_a_power_cut_has_emptied() {
    need!(kit::no_namespaces());

    let sandbox = sandbox("empty-password");
    let path = "etc/rancher/node/password";
    assert_starts(&sandbox);
    // The password has 32 characters and a newline.
    assert_eq!(sandbox.text(path).len(), 33);
    assert_eq!(sandbox.mode(path), 0o600);

    for empty in ["", "\0\0"] {
        sandbox.write(path, empty);
        kit::assert_contains(sandbox.run(&["k3s", "--check"]).out, "write a new node password");
        assert_starts(&sandbox);
        assert_eq!(sandbox.text(path).len(), 33);
    }
}

/// A new container reuses the old volume. The symlink to the node password was lost with the old container.
#[test]
fn a_password_that_was_kept_with_the_data() {
    need!(kit::no_namespaces());
    let sandbox = sandbox("kept-password");
    sandbox.write("var/lib/rancher/k3s/agent/client-kubelet.crt", "");
    sandbox.write("var/lib/rancher/k3s/node/password", "secret");
    assert_starts(&sandbox);
    assert_eq!(sandbox.text("etc/rancher/node/password"), "secret");
}

/// On a full disk the overlayfs probe is inconclusive, so it must not change k3s's configuration.
#[test]
fn a_disk_that_is_full_is_tried_again() {
    need!(kit::no_namespaces());

    let mut sandbox = sandbox("full");
    for (directory, line) in [
        (
            "var/lib/rancher/k3s",
            "unable to try overlayfs in /var/lib/rancher/k3s: No space left on device; trying again",
        ),
        (
            "etc/rancher/k3s",
            "unable to write /etc/rancher/k3s/config.yaml: No space left on device (os error 28); trying again",
        ),
    ] {
        let mount_point = sandbox.path(directory).display().to_string();
        sandbox.before =
            format!("mkdir -p {mount_point} && mount -t tmpfs -o nr_inodes=1 full {mount_point} || exit 98\n");
        let result = sandbox.run(&["k3s"]);
        assert_eq!(result.code, Some(70), "{}", result.err);
        assert!(result.err.ends_with(&format!("node-agent: error: {line}\n")), "{}", result.err);
    }

    sandbox.before.clear();
    assert_starts(&sandbox);
}

/// A host with cgroup v1, alone or in hybrid mode, causes exactly one error and no follow-up errors.
#[test]
fn cgroups_of_version_1() {
    need!(kit::no_namespaces());

    let mut sandbox = sandbox("cgroups");
    sandbox.before = "mount -t tmpfs tmpfs /sys/fs/cgroup || exit 98\n".to_owned();
    sandbox.set("NODE_K3S_IGNORE", "kernel-sysctls inotify modules pids");

    assert_refused(
        &sandbox,
        "cgroup-v2: the host has cgroup v1, or both, and kubelet 1.35 refuses it; start the host with \
         systemd.unified_cgroup_hierarchy=1 or cgroup_no_v1=all on its kernel's command line; or have kubelet take it with \
         NODE_K3S_IGNORE=cgroup-v2, as long as kubelet still can",
    );

    // With the override, kubelet is configured to accept cgroup v1. An older k3s needs no such setting.
    let kubelet = "var/lib/rancher/k3s/agent/etc/kubelet.conf.d/50-clusteros.conf";
    sandbox.set("NODE_K3S_IGNORE", "kernel-sysctls inotify modules pids cgroup-v2");
    assert_starts(&sandbox);
    assert!(
        sandbox.text(kubelet).ends_with("\nkind: KubeletConfiguration\nfailCgroupV1: false\n"),
        "{}",
        sandbox.text(kubelet)
    );

    std::fs::remove_file(sandbox.path(kubelet)).expect("taken away");
    sandbox.set("NODE_K3S_IGNORE", "kernel-sysctls inotify modules pids");
    sandbox.set("STAND_IN_VERSION", "v1.34.3+k3s1");
    assert_starts(&sandbox);
    assert!(!sandbox.path(kubelet).exists());
}

/// Without CAP_SYS_RESOURCE runc starts no pod, unless containerd is configured not to lower the OOM score.
#[test]
fn without_cap_sys_resource_containerd_must_restrict_oom_scores() {
    need!(kit::no_namespaces());

    let mut sandbox = sandbox("oom");
    sandbox.wrapper = "setpriv --bounding-set=-sys_resource".to_owned();

    assert_starts(&sandbox);
    let directory = "var/lib/rancher/k3s/agent/etc/containerd";
    let settings = sandbox.text(&format!("{directory}/config-v3.toml.d/50-clusteros.toml"));
    assert!(
        settings.contains("\n[plugins.'io.containerd.cri.v1.runtime']\n  restrict_oom_score_adj = true\n"),
        "{settings}"
    );

    // The containerd of this k3s version does not support such files.
    std::fs::remove_file(sandbox.path("report")).expect("taken away");
    sandbox.set("STAND_IN_VERSION", "v1.21.3+k3s1");
    assert_refused(
        &sandbox,
        "oom-score: CAP_SYS_RESOURCE is missing, so no pod starts unless containerd may leave the OOM score of pods \
         unchanged; start the container with --cap-add SYS_RESOURCE, or with --privileged; or write \
         restrict_oom_score_adj = true for the CRI plugin into \
         /var/lib/rancher/k3s/agent/etc/containerd/config.toml.tmpl",
    );

    let template = "[plugins.cri]\n  restrict_oom_score_adj = true\n";
    sandbox.write(&format!("{directory}/config.toml.tmpl"), template);
    assert_starts(&sandbox);
    assert_eq!(sandbox.text(&format!("{directory}/config.toml.tmpl")), template);
}

const FLAGS: &str = "start the container with --device /dev/kmsg --cap-add SYSLOG, or with --privileged";

/// Tests each way in which /dev/kmsg is denied, in a container that may not mount. The error names the necessary flags
/// for the container, and these suffice.
#[test]
fn an_unusable_kmsg_is_refused_with_the_docker_flags_that_fix_it() {
    need!(kit::no_namespaces());

    let restricted = std::fs::read_to_string("/proc/sys/kernel/dmesg_restrict").unwrap_or_default();
    need!(restricted.trim() == "1", "kernel.dmesg_restrict is not 1");

    let mut sandbox = sandbox("kmsg");
    let make_device = "mknod /dev/kmsg c 1 11";
    let bind = "to bind /dev/null over /dev/kmsg needs CAP_SYS_ADMIN";

    // The columns: the mount options of /dev, the command that prepares /dev/kmsg, the dropped capabilities, and the
    // expected cause.
    for (options, kmsg, without, seen) in [
        ("mode=755,nodev", make_device, "-sys_admin", format!("permission denied; {bind}")),
        ("mode=755", make_device, "-sys_admin,-syslog", format!("operation not permitted; {bind}")),
        ("mode=755", "mount -o remount,ro /dev", "-sys_admin", "no such file or directory".to_owned()),
    ] {
        sandbox.before = dev(options, kmsg);
        sandbox.wrapper = format!("setpriv --bounding-set={without}");

        let result = sandbox.run(&["k3s"]);
        assert_eq!(result.code, Some(78), "{}", result.err);
        let errors: Vec<&str> = result.err.lines().filter(|line| line.contains(" error: ")).collect();
        let line = format!("unable to start k3s: kmsg: /dev/kmsg does not open: {seen}");
        assert_eq!(errors.len(), 1, "{errors:#?}");
        assert!(errors[0].contains(&line), "{errors:#?}");
        assert!(errors[0].ends_with(FLAGS), "{errors:#?}");
    }

    // Simulates the effect of the suggested flags.
    sandbox.before = dev("mode=755", make_device);
    sandbox.wrapper = "setpriv --bounding-set=-sys_admin".to_owned();
    assert_starts(&sandbox);
    assert_eq!(sandbox.reported("kmsg"), "opens");
}
