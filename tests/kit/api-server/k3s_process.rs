//! The process of the fake k3s. It only does what a supervisor can observe of the real one.
//!
//! - `STAND_IN_REPORT`: the file to which it writes its arguments, variables and other facts, one a line.
//! - `STAND_IN_STAYS`: reports READY=1, and runs until SIGTERM. Then it prints [`clusteros_kit::K3S_STOPS`], and
//!   takes `STAND_IN_END` milliseconds to exit; a second SIGTERM makes it exit with 1. Without this variable
//!   it exits with 0 at once. It has a child that stands in for containerd, and that child always dies with it.
//! - `STAND_IN_HOLD`: while this file exists, it neither reports READY=1 nor exits after the first SIGTERM.
//! - `STAND_IN_SHIM`: starts a process that outlives it, and writes its pid to this file. Like a shim, it has another
//!   process group, but the same session.
//! - `STAND_IN_POD`: like `STAND_IN_SHIM`, but in another session and in the cgroup /sys/fs/cgroup/kubepods/pod.
//! - `STAND_IN_LEFT`: the root below which it leaves everything that pods leave: a shim, a process that ignores
//!   SIGTERM, mounts, links, a network namespace and an address lease. It also writes kubelet's credentials there. The
//!   links are veth pairs: not every kernel has bridges and VXLAN.
//! - `STAND_IN_FAIL`: exits with 0 as soon as this file exists, as k3s does when one of its components fails. It does
//!   the same when its containerd ends.
//! - `STAND_IN_VERSION`: the version that it reports. As `v1.21.3`, it exits with 1 in place of 0.
//! - `STAND_IN_PREFLIGHT`: performs the start-up checks of kubelet and flannel, and prints the results.
//!
//! If PID 1 is in another cgroup than `/` or `/init.scope`, or if `STAND_IN_MISLED` is set, it moves itself into
//! `/k3s`, as the real one does.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::{Command, Stdio, exit};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, park, park_timeout};
use std::time::{Duration, Instant};

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;

use crate::{PORT, certificates, preflight};

/// A shorter interval would cost too much CPU time on an emulated machine, and a longer one would slow the tests down.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
pub const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// Runs as `k3s ARGUMENTS`. Unless `responder` is empty, that program answers the requests to the API.
pub fn run(arguments: &str, responder: &[String]) -> ! {
    let is_stopping = Arc::new(AtomicBool::new(false));
    for signal in [libc::SIGTERM, libc::SIGINT] {
        signal_hook::flag::register_conditional_shutdown(signal, 1, Arc::clone(&is_stopping)).expect("a handler");
        signal_hook::flag::register(signal, Arc::clone(&is_stopping)).expect("a handler");
    }

    let role = arguments.split(' ').next().unwrap_or_default();
    fs::write("/proc/self/comm", format!("k3s-{role}")).expect("a name");
    move_if_misled();
    if is_set("STAND_IN_PREFLIGHT") {
        preflight::print_results();
    }
    if let Ok(path) = std::env::var("STAND_IN_REPORT") {
        report(Path::new(&path), arguments);
    }
    if !is_set("STAND_IN_STAYS") {
        exit(0);
    }

    if !responder.is_empty() {
        let listener = crate::listen();
        let responder = responder.to_vec();
        thread::spawn(move || crate::serve(&listener, &responder));
    }
    for (variable, is_pod) in [("STAND_IN_SHIM", false), ("STAND_IN_POD", true)] {
        if let Ok(path) = std::env::var(variable) {
            leave_behind(Path::new(&path), is_pod);
        }
    }
    if let Ok(root) = std::env::var("STAND_IN_LEFT") {
        create_pod_leftovers(&root);
    }

    run_until(&is_stopping);

    eprintln!("{}", clusteros_kit::K3S_STOPS);
    let end = Instant::now() + milliseconds("STAND_IN_END");
    while Instant::now() < end || named_file_exists("STAND_IN_HOLD") {
        park_timeout(POLL_INTERVAL);
    }
    exit(exit_status());
}

/// Starts containerd and reports READY=1. Exits if a component fails.
fn run_until(is_stopping: &AtomicBool) {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("containerd").args(["as-containerd", &std::process::id().to_string()]);
    #[expect(clippy::zombie_processes, reason = "it outlives this process by a moment")]
    let mut containerd = command.spawn().expect("containerd starts");

    let mut is_ready = false;
    while !is_stopping.load(Ordering::SeqCst) {
        if named_file_exists("STAND_IN_FAIL") || containerd.try_wait().is_ok_and(|ended| ended.is_some()) {
            exit(exit_status());
        }
        if !is_ready && !named_file_exists("STAND_IN_HOLD") {
            notify();
            println!("k3s stand-in is up and running");
            is_ready = true;
        }
        park_timeout(POLL_INTERVAL);
    }
}

/// Runs as the child that stands in for containerd. Like the real one, it dies by its parent-death signal, even after a
/// SIGKILL of k3s.
pub fn run_as_containerd(parent: &str) {
    set_pdeathsig(Signal::SIGKILL).expect("a parent-death signal");
    fs::write("/proc/self/comm", "containerd").expect("a name");

    // The parent may have exited before the signal was set.
    while parent_id().to_string() == parent {
        park();
    }
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some()
}

fn named_file_exists(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|path| Path::new(&path).exists())
}

/// The exit status after SIGTERM, and after the failure of a component: 1 for k3s 1.21, and 0 from 1.33 on.
fn exit_status() -> i32 {
    match std::env::var("STAND_IN_VERSION") {
        Ok(version) if version.starts_with("v1.21.") => 1,
        _ => 0,
    }
}

/// The duration in this environment variable; 0 if it is not set.
fn milliseconds(variable: &str) -> Duration {
    Duration::from_millis(std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(0))
}

/// Moves this process into the cgroup `/k3s` if PID 1 is in an unexpected cgroup, as the real k3s does.
fn move_if_misled() {
    let text = fs::read_to_string("/proc/1/cgroup").unwrap_or_default();
    let cgroup_of_pid_1 = text.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/");
    let misled = is_set("STAND_IN_MISLED") || !matches!(cgroup_of_pid_1, "/" | "/init.scope");
    let is_version_2 = Path::new(CGROUP_ROOT).join("cgroup.controllers").exists();
    if misled && is_version_2 && fs::create_dir_all(format!("{CGROUP_ROOT}/k3s")).is_ok() {
        // Without the permission the process stays in its cgroup.
        drop(fs::write(format!("{CGROUP_ROOT}/k3s/cgroup.procs"), "0"));
    }
}

/// Writes the report to this file.
fn report(path: &Path, arguments: &str) {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let mut names: Vec<String> = std::env::vars().map(|(name, _)| name).collect();
    names.sort();
    let cgroup = text("/proc/self/cgroup");
    let lines = [
        ("words", arguments.to_owned()),
        ("pid", std::process::id().to_string()),
        ("variables", names.join(" ")),
        ("home", std::env::var("HOME").unwrap_or_default()),
        ("path", std::env::var("PATH").unwrap_or_default()),
        ("kmsg", fs::File::open("/dev/kmsg").map_or_else(|error| error.to_string(), |_| "opens".to_owned())),
        ("cgroup", cgroup.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default().to_owned()),
    ];
    let lines: String = lines.iter().map(|(name, value)| format!("{name}: {value}\n")).collect();

    // The rename is atomic, so a test that waits for the file never reads a partial report.
    let temp_path = path.with_extension("new");
    fs::write(&temp_path, lines).expect("a report");
    fs::rename(&temp_path, path).expect("a report");
}

/// Sends READY=1 to the supervisor.
fn notify() {
    let Ok(name) = std::env::var("NOTIFY_SOCKET") else { return };
    let address = match name.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&name),
    };
    let socket = UnixDatagram::unbound().expect("a socket");
    socket.send_to_addr(b"READY=1\n", &address.expect("an address")).expect("said");
}

/// Starts a shim or a process of a pod, which outlives this one, and writes its pid to `path`.
fn leave_behind(path: &Path, is_pod: bool) {
    let commands = format!("{} sleep 1000000 >/dev/null 2>&1 & echo $!", if is_pod { "setsid" } else { "" });
    let output = Command::new("sh").args(["-c", &commands]).process_group(0).stdin(Stdio::null()).output().expect("sh");
    let pid = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if is_pod {
        let directory = format!("{CGROUP_ROOT}/kubepods/pod");
        fs::create_dir_all(&directory).expect("a cgroup");
        fs::write(format!("{directory}/cgroup.procs"), &pid).expect("moved");
    }
    fs::write(path, pid).expect("a file");
}

/// Creates the leftovers of pods, unless they exist from an earlier start.
fn create_pod_leftovers(root: &str) {
    fs::create_dir_all(format!("{root}/var/lib/rancher/k3s/agent")).expect("a directory");
    fs::write(
        format!("{root}/var/lib/rancher/k3s/agent/kubelet.kubeconfig"),
        certificates::kubeconfig("kubelet", PORT),
    )
    .expect("credentials");
    let commands = r#"
        pod=/sys/fs/cgroup/kubepods/besteffort/pod1/stubborn
        [ ! -d $pod ] || exit 0
        mkdir -p run/k3s/a/rootfs run/netns var/lib/kubelet/pods/p/v var/lib/rancher/k3s/data/abc/bin || exit 1
        mkdir -p var/lib/cni/flannel var/lib/cni/results var/lib/cni/networks/cbr0 || exit 1
        [ -p run/k3s/fifo ] || mkfifo run/k3s/fifo || exit 1
        for at in run/k3s/a/rootfs var/lib/kubelet/pods/p/v; do mount -t tmpfs pods $at || exit 1; done
        for file in 10.44.0.2 last_reserved_ip.0 lock; do : >var/lib/cni/networks/cbr0/$file; done
        : >run/netns/cni-1 && unshare --net=run/netns/cni-1 true || exit 1
        ip link add cni0 type veth peer name eth-pod && ip link add flannel.1 type veth peer name eth-other || exit 1
        shim=$PWD/var/lib/rancher/k3s/data/abc/bin/containerd-shim-runc-v2
        cp -L "$(command -v sh)" "$shim" || exit 1
        "$shim" -c 'read -r line <>run/k3s/fifo' >/dev/null 2>&1 &
        mkdir -p $pod /sys/fs/cgroup/kubepods/burstable || exit 1
        setsid sh -c "trap '' TERM; echo 0 >$pod/cgroup.procs; while :; do sleep 1000; done" >/dev/null 2>&1 &
        until read -r pid <$pod/cgroup.procs; do sleep 0.02; done
    "#;
    let mut shell = Command::new("sh");
    // The shim inherits the process group.
    let status = shell.args(["-c", commands]).process_group(0).current_dir(root).stdin(Stdio::null()).status();
    assert!(status.expect("sh").success(), "what pods leave could not be made");
}
