//! Tests the behaviour of k3s that a supervisor relies on. One test runs the stand-in. The other is ignored by default,
//! and runs the real k3s that `K3S` names, as a server without pods and with its own cgroups, network and directories.

use std::cell::Cell;
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use crate::Sandbox;
use kit::need;

/// Timeout for a real k3s to start on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(240);

/// The sysctls that k3s sets, and that are not namespaced.
const HOST_SYSCTLS: &[&str] = &["vm/overcommit_memory", "vm/panic_on_oom", "kernel/panic", "kernel/panic_on_oops"];

/// Shell commands that give a real k3s its own directories, cgroup mounts and network. `$1` is a scratch directory.
const ISOLATE: &str = r#"
    mount -t tmpfs scratch "$1" && mkdir "$1/upper" "$1/work" || exit 98
    for at in /etc /var/lib /var/log; do
        mkdir -p "$1/upper$at" "$1/work$at"
        mount -t overlay -o "lowerdir=$at,upperdir=$1/upper$at,workdir=$1/work$at" overlay "$at" || exit 98
    done
    mkdir -p /var/lib/rancher && mount -t tmpfs rancher /var/lib/rancher && mount -t tmpfs run /run || exit 98
    trees=$(awk '$3 ~ /^cgroup2?$/ { print $3, $2, $4 }' /proc/self/mounts)
    mount -t tmpfs cgroups /sys/fs/cgroup
    echo "$trees" | while read -r type at options; do
        mkdir -p "$at" && mount -t "$type" -o "$options" "$type" "$at" || exit 98
    done
    # kubelet enables controllers in the root of cgroup v2, which must then have no process.
    [ ! -e /sys/fs/cgroup/cgroup.type ] || { mkdir -p /sys/fs/cgroup/k3s && echo $$ >/sys/fs/cgroup/k3s/cgroup.procs; } || exit 98
    ip link set lo up && ip link add eth0 type veth peer name other && ip address add 10.9.0.1/24 dev eth0 || exit 98
    ip link set other up && ip link set eth0 up && ip route add default dev eth0 || exit 98
    mount --make-rshared / && shift && exec "$@"
"#;

/// Runs k3s for a test, possibly several times in sequence.
struct Server {
    sandbox: Sandbox,
    /// The real program.
    real: Option<PathBuf>,
    socket: UnixDatagram,
    /// The process that was started last.
    main: Cell<i32>,
    sysctls: Vec<(String, String)>,
}

impl Server {
    /// Prepares to run the k3s at `real`, or the stand-in if that is `None`.
    fn new(name: &str, real: Option<PathBuf>) -> Server {
        let mut sandbox = Sandbox::new(name, &[("STAND_IN_STAYS", "1")]);
        let at = |name: &str| sandbox.path(name).display().to_string();
        let notify = at("notify");
        let kubectl = at("kubectl");
        let socket = UnixDatagram::bind(&notify).expect("a socket");
        socket.set_read_timeout(Some(START_TIMEOUT)).expect("a time limit");
        sandbox.set("NOTIFY_SOCKET", &notify);
        sandbox.set("STAND_IN_KUBECTL", &kubectl);
        sandbox.set("HOME", "/root");
        let path = |name: &&str| format!("/proc/sys/{name}");
        let read = |path: String| fs::read_to_string(&path).ok().map(|value| (path, value));
        let sysctls = HOST_SYSCTLS.iter().filter(|_| real.is_some()).map(path).filter_map(read).collect();
        Server { sandbox, real, socket, main: Cell::new(0), sysctls }
    }

    fn program(&self) -> PathBuf {
        self.real.clone().unwrap_or_else(|| self.sandbox.path("bin/k3s"))
    }

    /// Starts a server, and waits until it reports that it is ready.
    fn start(&self) -> Child {
        let mut command = Command::new(self.program());
        if self.real.is_some() {
            let scratch = self.sandbox.path("scratch");
            fs::create_dir_all(&scratch).expect("a directory");
            command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/images/lab.sh"));
            command.args([
                "__cgroup",
                "1",
                "unshare",
                "--mount",
                "--net",
                "--propagation",
                "private",
                "sh",
                "-c",
                ISOLATE,
            ]);
            command.arg("sh").arg(scratch).arg(self.program());
        }
        command.args(["server", "--node-name", "node1", "--token", "secret", "--disable-network-policy"]);
        command.args(["--disable", "coredns,traefik,metrics-server,local-storage,servicelb"]);
        command.env_clear().envs(self.sandbox.variables.iter().map(|(name, value)| (name, value)));
        command.env("LAB_BRIDGE", self.cgroup()).env("LAB_STATE", self.sandbox.path("lab"));
        let err = fs::File::create(self.sandbox.path("err")).expect("a file");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(err);
        let child = command.spawn().expect("it starts");
        self.main.set(child.id().cast_signed());
        let mut message = [0; 64];
        let length =
            self.socket.recv(&mut message).unwrap_or_else(|error| panic!("{error}: {}", self.sandbox.text("err")));
        assert_eq!(&message[..length], b"READY=1\n");
        child
    }

    /// The name prefix of its cgroups.
    fn cgroup(&self) -> String {
        format!("t{}", std::process::id())
    }

    /// Prepares kubectl in the namespaces of `server`. It waits to run until its standard input is closed.
    fn kubectl(&self, server: &Child, arguments: &[&str]) -> Child {
        let mut command = Command::new("nsenter");
        command.args(["--target", &server.id().to_string(), "--mount", "--net", "--", "sh", "-c"]);
        command.args(["read -r line; exec \"$@\"", "sh"]).arg(self.program()).arg("kubectl").args(arguments);
        command.env_clear().envs(self.sandbox.variables.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.spawn().expect("nsenter runs");

        // nsenter finds the namespaces only while the server lives.
        kit::wait_until("nsenter has entered", kit::SOON, || kit::fact(child.id().cast_signed(), "Name") == "sh");
        child
    }

    /// The exit code after SIGTERM or the failure of a component.
    fn code(&self) -> i32 {
        let output = Command::new(self.program()).arg("--version").output().expect("it runs");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.starts_with("k3s version v"), "{text}");
        i32::from(text.starts_with("k3s version v1.21."))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // k3s is still running if the test has failed.
        let main = self.main.get();
        if kit::fact(main, "PPid") == std::process::id().to_string() {
            kit::kill(main, 9);
        }
        for (path, value) in &self.sysctls {
            fs::write(path, value.trim()).unwrap_or_default();
        }
        if self.real.is_some() {
            let script = "find /sys/fs/cgroup -depth -type d -path \"*/$0n1*\" -exec rmdir {} +";
            drop(Command::new("sh").args(["-c", script, &self.cgroup()]).status());
        }
    }
}

/// The exit code of kubectl, its output, and the last line of its errors.
fn answer(kubectl: Child) -> (Option<i32>, String, String) {
    let output = kubectl.wait_with_output().expect("it ends");
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let last = text(&output.stderr).lines().last().unwrap_or_default().to_owned();
    (output.status.code(), text(&output.stdout), last)
}

/// The containerd of this server: its child, in the same process group.
fn containerd(server: &Child) -> i32 {
    let main = server.id().cast_signed();
    let group = |pid: i32| nix::unistd::getpgid(Some(nix::unistd::Pid::from_raw(pid))).ok();
    let is_containerd =
        |pid: &i32| kit::fact(*pid, "PPid") == main.to_string() && kit::fact(*pid, "Name") == "containerd";
    let find = || {
        let entries = fs::read_dir("/proc").expect("processes").flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(is_containerd)
    };
    kit::wait_until("containerd runs", kit::SOON, || find().is_some());
    let pid = find().expect("containerd");
    assert_eq!(group(pid), group(main));
    pid
}

/// Waits until k3s has exited, and its containerd with it.
fn ended(mut server: Child, containerd: i32) -> ExitStatus {
    let status = server.wait().expect("it ends");
    kit::wait_until("containerd ended", kit::SOON, || !kit::lives(containerd));
    status
}

#[test]
fn the_stand_in_behaves_as_a_supervisor_expects() {
    need!("real::the_stand_in_behaves_as_a_supervisor_expects", kit::no_namespaces());
    check_behaviour(&Server::new("stand-in", None));
}

/// Tags: real-k3s
#[test]
#[ignore = "needs a real k3s: K3S=PATH cargo test --test k3s real:: -- --include-ignored"]
fn a_real_k3s_behaves_like_its_stand_in() {
    let real = std::env::var_os("K3S").filter(|path| !path.is_empty()).expect("K3S is the path of a real k3s");
    assert_eq!(kit::no_namespaces(), None);
    check_behaviour(&Server::new("real", Some(real.into())));
}

/// Checks the readiness notification, the exit status after each kind of termination, and kubectl's error then.
fn check_behaviour(k3s: &Server) {
    let code = k3s.code();

    let server = k3s.start();
    let name = kit::fact(server.id().cast_signed(), "Name");
    assert_eq!(name, "k3s-server");

    // k3s exits when its containerd dies.
    let child = containerd(&server);
    let kubectl = k3s.kubectl(&server, &["get", "nodes"]);
    kit::kill(child, 9);
    assert_eq!(ended(server, child).code(), Some(code), "{}", k3s.sandbox.text("err"));
    let refused = "The connection to the server 127.0.0.1:6443 was refused - did you specify the right host or port?";
    assert_eq!(answer(kubectl), (Some(1), String::new(), refused.to_owned()));

    let server = k3s.start();
    let child = containerd(&server);
    kit::kill(server.id().cast_signed(), 9);
    assert_eq!(ended(server, child).signal(), Some(9));

    let server = k3s.start();
    let child = containerd(&server);
    kit::kill(server.id().cast_signed(), 15);
    assert_eq!(ended(server, child).code(), Some(code), "{}", k3s.sandbox.text("err"));
}
