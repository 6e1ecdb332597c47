//! The start-up checks of kubelet, containerd and flannel that can fail, for the fake k3s.

use std::fs;
use std::process::Command;

use crate::k3s_process::CGROUP_ROOT;

type Check = fn() -> Result<(), String>;

const CHECKS: &[(&str, Check)] = &[
    ("kmsg", || fs::File::open("/dev/kmsg").map(drop).map_err(|error| error.to_string())),
    ("sysctls", sysctls),
    ("cgroups", cgroups),
    ("overlay", overlay),
    ("propagation", propagation),
    ("vxlan", || {
        ip("link add flannel.1 type vxlan id 1 dev wg0 dstport 8472")?;
        ip("link del flannel.1")
    }),
    ("bridge", || {
        ip("link add cni0 type bridge")?;
        ip("link add veth-pod type veth peer name eth-pod")?;
        ip("link set veth-pod master cni0")?;
        ip("link del veth-pod")?;
        ip("link del cni0")
    }),
];

/// Prints a line for each check. The check of iptables is left out if that program is missing.
pub fn print_results() {
    for (name, check) in CHECKS {
        print_result(name, check());
    }
    if Command::new("iptables").arg("--version").output().is_ok() {
        let added = run("iptables", "-t nat -N KUBE-PREFLIGHT");
        print_result("iptables", added.and_then(|()| run("iptables", "-t nat -X KUBE-PREFLIGHT")));
    }
}

fn print_result(name: &str, result: Result<(), String>) {
    println!("preflight {name}: {}", result.err().as_deref().unwrap_or("ok"));
}

/// Whether the kernel parameters have the values that kubelet requires.
fn sysctls() -> Result<(), String> {
    for (file, wanted) in [
        ("vm/overcommit_memory", "1"),
        ("vm/panic_on_oom", "0"),
        ("kernel/panic", "10"),
        ("kernel/panic_on_oops", "1"),
        ("kernel/keys/root_maxkeys", "1000000"),
        ("kernel/keys/root_maxbytes", "25000000"),
    ] {
        let path = format!("/proc/sys/{file}");
        let now = fs::read_to_string(&path).map_err(|error| format!("{file}: {error}"))?;
        if now.trim() != wanted {
            return Err(format!("{file} is still {}", now.trim()));
        }
    }
    Ok(())
}

/// Creates a cgroup for a pod with every controller, and moves a process into it.
fn cgroups() -> Result<(), String> {
    fn with_context(what: &str) -> impl Fn(std::io::Error) -> String {
        move |error| format!("{what}: {error}")
    }
    let pods = format!("{CGROUP_ROOT}/kubepods");
    fs::create_dir_all(format!("{pods}/preflight")).map_err(with_context("kubepods"))?;
    for directory in [CGROUP_ROOT, &pods] {
        for name in ["cpu", "cpuset", "memory", "pids"] {
            fs::write(format!("{directory}/cgroup.subtree_control"), format!("+{name}")).map_err(with_context(name))?;
        }
    }
    let mut child = Command::new("sleep").arg("1000").spawn().map_err(with_context("sleep"))?;
    let moved = fs::write(format!("{pods}/preflight/cgroup.procs"), child.id().to_string())
        .map_err(with_context("cgroup.procs"));
    if child.kill().is_ok() {
        drop(child.wait());
    }
    moved
}

/// Mounts an overlayfs.
fn overlay() -> Result<(), String> {
    use nix::mount::{MntFlags, MsFlags, mount, umount2};
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let scratch = directory.path();
    let at = |name: &str| scratch.join(name).display().to_string();
    for name in ["lower", "upper", "work", "merged"] {
        fs::create_dir_all(scratch.join(name)).map_err(|error| error.to_string())?;
    }
    let options = format!("lowerdir={},upperdir={},workdir={}", at("lower"), at("upper"), at("work"));
    let merged = scratch.join("merged");
    let mounted = mount(Some("overlay"), &merged, Some("overlay"), MsFlags::empty(), Some(options.as_str()));
    umount2(&merged, MntFlags::MNT_DETACH).unwrap_or_default();
    mounted.map_err(|errno| errno.to_string())
}

/// Whether the root mount is shared.
fn propagation() -> Result<(), String> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").map_err(|error| error.to_string())?;
    let root = mounts.lines().rev().find(|line| line.split(' ').nth(4) == Some("/")).unwrap_or_default();
    if root.contains(" shared:") { Ok(()) } else { Err("/ is not shared".to_owned()) }
}

fn ip(arguments: &str) -> Result<(), String> {
    run("ip", arguments)
}

fn run(program: &str, arguments: &str) -> Result<(), String> {
    let output = Command::new(program).args(arguments.split(' ')).output().map_err(|error| error.to_string())?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(stderr.trim().to_owned()) }
}
