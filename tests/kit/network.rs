//! Network namespaces, and the veth pairs between them. None has a route out.
//!
//! A command that unshare(1) starts in other new namespaces gets its network namespace from that call, unless the test
//! has to connect that namespace.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::process::Command;
use std::thread;

use nix::sched::{CloneFlags, setns, unshare};

/// Why this host cannot create network namespaces; `None` if it can.
pub fn no_network() -> Option<String> {
    if let Err(errno) = thread::spawn(|| unshare(CloneFlags::CLONE_NEWNET)).join().expect("a thread") {
        return Some(format!("no right to make a network namespace: {errno}"));
    }
    Command::new("ip").arg("-V").output().is_err().then(|| "no ip(8)".to_owned())
}

/// A network namespace. It exists as long as the file is open.
pub struct Namespace(File);

impl Namespace {
    /// Creates a namespace in which `lo` is up.
    #[expect(clippy::new_without_default, reason = "it needs root, and may fail")]
    pub fn new() -> Namespace {
        let created = thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).expect("a network namespace");
            Namespace::current()
        });

        let namespace = created.join().expect("a thread");
        namespace.run("ip link set lo up");
        namespace
    }

    /// The namespace of this thread.
    pub fn current() -> Namespace {
        Namespace(File::open("/proc/thread-self/ns/net").expect("the namespace"))
    }

    /// Creates a namespace with a bridge called `switch`.
    pub fn with_switch() -> Namespace {
        let namespace = Namespace::new();
        namespace.run("ip link add switch up type bridge");
        namespace
    }

    /// Runs `task` inside the namespace. The processes that it starts stay there.
    pub fn enter<T: Send>(&self, task: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let inside = scope.spawn(|| {
                setns(&self.0, CloneFlags::CLONE_NEWNET).expect("into the namespace");
                task()
            });
            inside.join().expect("what runs inside")
        })
    }

    /// Runs a command line without quotes, which must succeed. Returns its output.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        let mut words = line.split(' ');
        let mut command = Command::new(words.next().expect("a program"));
        let output = self.enter(|| command.args(words).output()).expect("a process");

        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy_owned(output.stdout)
    }

    /// Calls `bind` in this namespace until its port is free. A child that another test forks has a copy of every socket
    /// until its exec, so a port can stay bound after its socket is dropped.
    #[track_caller]
    pub fn bind<T: Send>(&self, bind: impl Fn() -> io::Result<T> + Sync) -> T {
        let mut socket = None;
        crate::wait_until("the port is free", crate::EVENTUALLY, || {
            socket = match self.enter(&bind) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => None,
                bound => Some(bound.expect("a socket")),
            };
            socket.is_some()
        });
        socket.expect("a socket")
    }

    /// The file for entering the namespace.
    pub fn file(&self) -> &File {
        &self.0
    }

    /// Connects `other` by a veth pair whose ends are up. They are called `name` here, and `other_name` there.
    #[track_caller]
    pub fn connect(&self, name: &str, other: &Namespace, other_name: &str) {
        let there = format!("/proc/{}/fd/{}", std::process::id(), other.0.as_raw_fd());
        self.run(&format!("ip link add name {name} up type veth peer name {other_name} netns {there}"));
        other.run(&format!("ip link set dev {other_name} up"));
    }

    /// Connects `host` to the bridge of [`Namespace::with_switch`]. Its interface is called `wire`, and gets `address`.
    #[track_caller]
    pub fn plug(&self, port: &str, host: &Namespace, address: &str) {
        self.connect(port, host, "wire");
        self.run(&format!("ip link set dev {port} master switch"));
        host.run(&format!("ip address add {address} dev wire"));
    }

    /// Connects `other` directly. This end is `wire` at 192.0.2.1, and that one is `far` at 192.0.2.2.
    #[track_caller]
    pub fn wire(&self, other: &Namespace) {
        self.connect("wire", other, "far");
        self.run("ip address add 192.0.2.1/24 dev wire");
        other.run("ip address add 192.0.2.2/24 dev far");
    }
}
