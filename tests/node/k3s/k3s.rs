//! A stand-in for k3s: this test program, started by a script called `k3s`. It only does what a supervisor can
//! observe of the real one.
//!
//! - `STAND_IN_REPORT`: the file to which it writes its arguments, variables and other facts, one a line.
//! - `STAND_IN_STAYS`: reports READY=1, and runs until SIGTERM. Then it prints [`STOPPING`], and
//!   takes `STAND_IN_END` milliseconds to exit; a second SIGTERM makes it exit with 1. Without this variable
//!   it exits with 0 at once. Its child in place of containerd ends with it, however it ends.
//! - `STAND_IN_HOLD`: while this file exists, it neither reports READY=1 nor exits after the first SIGTERM.
//! - `STAND_IN_SHIM`: starts a process that outlives it, and writes its pid to this file. Like a shim, it has another
//!   process group, but the same session.
//! - `STAND_IN_POD`: the same, but in another session and in the cgroup /sys/fs/cgroup/kubepods/pod.
//! - `STAND_IN_LEFT`: the root below which it leaves everything that pods leave: a shim, a process that ignores
//!   SIGTERM, mounts, links, a network namespace and an address lease. It also writes kubelet's credentials there. The
//!   links are veth pairs: not every kernel has bridges and VXLAN.
//! - `STAND_IN_FAIL`: exits with 0 as soon as this file exists, as k3s does when one of its components fails. It does
//!   the same when its containerd ends.
//! - `STAND_IN_VERSION`: the version that it reports. As `v1.21.3`, it exits with 1 in place of 0.
//! - `STAND_IN_PREFLIGHT`: performs the start-up checks of kubelet and flannel, and adds the results to the report.
//! - `STAND_IN_API`: with `STAND_IN_STAYS`, it runs `tests/kit/api-server`, whose cluster has no nodes or pods. The
//!   variable names the file that lists the requests. The script `STAND_IN_API.sh` may answer them.
//!
//! If PID 1 is in another cgroup than `/` or `/init.scope`, or if `STAND_IN_MISLED` is set, it moves itself into
//! `/k3s`, as the real one does.

use std::fs;
use std::net::TcpStream;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio, exit};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::park_timeout;
use std::time::{Duration, Instant};

/// The line that the stand-in prints when it has handled the first SIGTERM.
pub const STOPPING: &str = "the stand-in stops";

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// The text of a shell script `k3s`, which becomes the stand-in with the same pid.
pub fn script() -> String {
    let own = std::env::current_exe().expect("our own path");
    format!(
        r#"#!/bin/sh
if [ "$1" = api ]; then
    echo "$CLIENT_USER $2 $3" >>"$STAND_IN_API"
    [ ! -e "$STAND_IN_API.sh" ] || . "$STAND_IN_API.sh"
    exit 0
fi
case " $* " in
" --version ") echo "k3s version ${{STAND_IN_VERSION:-v1.36.2+k3s1}} (stand-in)" && exit ;;
*" --help "*) exit ;;
esac
STAND_IN="$*" exec {} --exact k3s::stand_in --ignored --nocapture
"#,
        own.display()
    )
}

/// Not a test: runs the stand-in. Does nothing without `STAND_IN`.
#[test]
#[ignore = "not a test: the entry point of the stand-in for k3s"]
fn stand_in() {
    let Ok(arguments) = std::env::var("STAND_IN") else { return };
    let asked = Arc::new(AtomicBool::new(false));
    for signal in [libc::SIGTERM, libc::SIGINT] {
        let again = signal_hook::flag::register_conditional_shutdown(signal, 1, Arc::clone(&asked));
        again.and_then(|_| signal_hook::flag::register(signal, Arc::clone(&asked))).expect("a handler");
    }
    let role = arguments.split(' ').next().unwrap_or_default();
    fs::write("/proc/self/comm", format!("k3s-{role}")).expect("a name");
    move_if_misled();
    if let Ok(path) = std::env::var("STAND_IN_REPORT") {
        report(Path::new(&path), &arguments);
    }
    if std::env::var_os("STAND_IN_STAYS").is_none() {
        exit(0);
    }
    let _api = std::env::var_os("STAND_IN_API").map(|_| start_api());
    for (variable, pod) in [("STAND_IN_SHIM", false), ("STAND_IN_POD", true)] {
        if let Ok(path) = std::env::var(variable) {
            leave_behind(Path::new(&path), pod);
        }
    }
    if let Ok(root) = std::env::var("STAND_IN_LEFT") {
        leave_all(&root);
    }
    // The real containerd also dies by its parent-death signal, even after a SIGKILL of k3s. Like Go, the script checks
    // its ppid after setting that signal, since the parent may have exited before.
    let alive = "[ $PPID = $0 ] && printf containerd >/proc/$$/comm && read -r line";
    let parent = std::process::id().to_string();
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "sh", "-c", alive, &parent]).stdin(Stdio::piped());
    let mut containerd = command.spawn().expect("setpriv runs");
    let exists = |variable| std::env::var_os(variable).is_some_and(|path| Path::new(&path).exists());
    let mut ready = false;
    while !asked.load(Ordering::SeqCst) {
        if exists("STAND_IN_FAIL") || containerd.try_wait().is_ok_and(|ended| ended.is_some()) {
            exit(status());
        }
        if !ready && !exists("STAND_IN_HOLD") {
            notify();
            ready = true;
        }
        park_timeout(POLL_INTERVAL);
    }
    eprintln!("{STOPPING}");
    let end = Instant::now() + milliseconds("STAND_IN_END");
    while Instant::now() < end || exists("STAND_IN_HOLD") {
        park_timeout(POLL_INTERVAL);
    }
    exit(status());
}

/// Starts the API, which ends with this thread.
#[track_caller]
fn start_api() -> Child {
    ip("link set lo up").expect("the loopback interface");
    let arguments = ["--pdeathsig", "KILL", kit::api_server(), "k3s", "api"];
    let server = Command::new("setpriv").args(arguments).spawn().expect("setpriv runs");
    kit::wait_until("the API listens", kit::SOON, || TcpStream::connect("127.0.0.1:6443").is_ok());
    server
}

/// The kubeconfig of `user` for the stand-in's API.
pub fn kubeconfig(user: &str) -> String {
    let output = Command::new(kit::api_server()).args(["kubeconfig", user]).output().expect("api-server runs");
    String::from_utf8(output.stdout).expect("a text")
}

/// The exit status after SIGTERM, and after the failure of a component: 1 for k3s 1.21, and 0 from 1.33 on.
fn status() -> i32 {
    i32::from(std::env::var("STAND_IN_VERSION").is_ok_and(|version| version.starts_with("v1.21.")))
}

/// The duration in this environment variable; 0 if it is not set.
fn milliseconds(variable: &str) -> Duration {
    Duration::from_millis(std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(0))
}

/// Moves this process into the cgroup `/k3s` if PID 1 is in an unexpected cgroup, as the real k3s does.
fn move_if_misled() {
    let text = fs::read_to_string("/proc/1/cgroup").unwrap_or_default();
    let first = text.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/");
    let misled = std::env::var_os("STAND_IN_MISLED").is_some() || !matches!(first, "/" | "/init.scope");
    if misled && fs::create_dir_all(format!("{CGROUP_ROOT}/k3s")).is_ok() {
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
    let mut lines: String = lines.iter().map(|(name, value)| format!("{name}: {value}\n")).collect();
    if std::env::var_os("STAND_IN_PREFLIGHT").is_some() {
        for (name, check) in PREFLIGHT_CHECKS {
            let outcome = check().map_or_else(|cause| cause, |()| "ok".to_owned());
            lines.push_str(&format!("preflight {name}: {outcome}\n"));
        }
    }
    // The rename is atomic, so a test that waits for the file never reads a partial report.
    let temp_path = path.with_extension("new");
    fs::write(&temp_path, lines).and_then(|()| fs::rename(&temp_path, path)).expect("a report");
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
fn leave_behind(path: &Path, pod: bool) {
    let commands = format!("{} sleep 1000000 >/dev/null 2>&1 & echo $!", if pod { "setsid" } else { "" });
    let output = Command::new("sh").args(["-c", &commands]).process_group(0).stdin(Stdio::null()).output().expect("sh");
    let pid = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if pod {
        let directory = format!("{CGROUP_ROOT}/kubepods/pod");
        fs::create_dir_all(&directory).expect("a cgroup");
        fs::write(format!("{directory}/cgroup.procs"), &pid).expect("moved");
    }
    fs::write(path, pid).expect("a file");
}

/// Creates the leftovers of pods, unless they exist from an earlier start.
fn leave_all(root: &str) {
    fs::create_dir_all(format!("{root}/var/lib/rancher/k3s/agent")).expect("a directory");
    fs::write(format!("{root}/var/lib/rancher/k3s/agent/kubelet.kubeconfig"), kubeconfig("kubelet"))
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

type PreflightCheck = fn() -> Result<(), String>;

/// The start-up checks of kubelet, containerd and flannel that can fail.
const PREFLIGHT_CHECKS: &[(&str, PreflightCheck)] = &[
    ("kmsg", || fs::File::open("/dev/kmsg").map(drop).map_err(|error| error.to_string())),
    ("sysctls", sysctls),
    ("cgroups", cgroups),
    ("overlay", overlay),
    ("propagation", propagation),
    ("vxlan", || ip("link add flannel.1 type vxlan id 1 dev wg0 dstport 8472").and_then(|()| ip("link del flannel.1"))),
    ("bridge", || {
        ip("link add cni0 type bridge")?;
        ip("link add veth-pod type veth peer name eth-pod")?;
        ip("link set veth-pod master cni0")?;
        ip("link del veth-pod")?;
        ip("link del cni0")
    }),
];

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
    drop(child.kill().and_then(|()| child.wait()));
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

/// Runs `ip` with these arguments.
fn ip(arguments: &str) -> Result<(), String> {
    let output = Command::new("ip").args(arguments.split(' ')).output().map_err(|error| error.to_string())?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(stderr.trim().to_owned()) }
}
