//! A node with `node-agent wg0` in a network namespace of its own.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base::UnixTime;
use clusteros_init::mesh::endpoints::EndpointSelector;
use clusteros_init::mesh::peers::{Observed, Operation, PeerSpec, WgKey, diff};
use clusteros_init::mesh::{Identity, Psk};
use clusteros_init::network::wg::{self, Device, Links, Settings};
use kit::network::{Namespace, no_network};
use zeroize::Zeroizing;

/// Why this host has neither implementation of WireGuard; `None` if it has one.
pub fn no_wireguard() -> Option<String> {
    no_network().or_else(|| {
        let tun = File::options().read(true).write(true).open("/dev/net/tun");
        match (kernel_has_wireguard(), tun) {
            (false, Err(error)) => Some(format!("the kernel has no WireGuard, and no /dev/net/tun: {error}")),
            _ => None,
        }
    })
}

/// Why this host cannot use the kernel's WireGuard; `None` if it can.
pub fn no_kernel_wireguard() -> Option<String> {
    if let Some(reason) = no_network() {
        return Some(reason);
    }

    if kernel_has_wireguard() { None } else { Some("the kernel has no WireGuard".to_owned()) }
}

/// Why a test must not change kernel modules or the clock here; `None` if it may.
pub fn no_own_machine() -> Option<String> {
    std::env::var_os("OWN_MACHINE").is_none().then(|| "this is no machine of the tests' own".to_owned())
}

fn kernel_has_wireguard() -> bool {
    Namespace::new().enter(|| {
        block_on(async {
            let links = Links::open().expect("rtnetlink");
            links.add_wireguard("probe").await.is_ok()
        })
    })
}

/// Runs a future on its own runtime.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(future)
}

/// A node: its namespace, files and interface. The interface name is unique, because the control sockets of all nodes
/// share one directory.
pub struct Node {
    pub namespace: Namespace,
    pub interface: String,
    pub key: WgKey,
    pub address: Ipv4Addr,
    pub ula: Ipv6Addr,
    /// The directory with its `/etc`, `/var/lib` and `/run`.
    pub root: PathBuf,
    /// The boot id that the node reads; `None` for that of the kernel.
    pub boot_id: Option<&'static str>,
    /// The value of `NODE_NAME`; `None` for the name of the interface.
    pub name: Option<&'static str>,
    /// The value of `NODE_JOIN`; it may be empty.
    pub join: &'static str,
    /// The value of `CLUSTER_AUTH_KEY`.
    pub auth_key: String,
    /// The value of `NODE_EPHEMERAL`; it may be empty.
    pub ephemeral: &'static str,
    /// The directory with the programs of another version.
    pub programs: Option<PathBuf>,
}

/// A node's `node-agent wg0` process, and its sd_notify messages.
pub struct Agent {
    child: Option<Child>,
    notices: UnixDatagram,
    log: PathBuf,
}

impl Node {
    /// Creates an initialised node whose mesh address no earlier node has. Otherwise one of the two would change its
    /// address during a test.
    pub fn new() -> Node {
        static TAKEN: Mutex<BTreeSet<Ipv4Addr>> = Mutex::new(BTreeSet::new());
        loop {
            let node = Node::with(None);
            if TAKEN.lock().expect("the addresses").insert(node.address) {
                return node;
            }
        }
    }

    /// Creates an initialised node with an existing identity.
    pub fn of(identity: &Identity) -> Node {
        Node::with(Some(identity))
    }

    /// Like [`Node::new`], with this `CLUSTER_AUTH_KEY`.
    pub fn with_key(key: &str) -> Node {
        let mut node = Node::new();
        key.clone_into(&mut node.auth_key);
        node
    }

    /// Creates the files of a node, and runs `node-agent init` on them.
    fn with(identity: Option<&Identity>) -> Node {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let interface = format!("wg{}x{number}", std::process::id());
        let root = kit::directory("mesh");
        let file = root.join("etc/cluster-os/node.yaml");
        fs::create_dir_all(file.parent().expect("a directory")).expect("a directory");
        // The namespace has no address yet that the node could find by itself.
        let text = format!("discovery:\n  advertise: 192.0.2.1\nnetworking:\n  interface: {interface}\n");
        fs::write(file, text).expect("node.yaml");

        if let Some(identity) = identity {
            let file = root.join("var/lib/cluster-os/identity.json");
            fs::create_dir_all(file.parent().expect("a directory")).expect("a directory");
            fs::write(file, identity.text()).expect("identity.json");
        }

        let mut node = Node {
            namespace: Namespace::new(),
            interface,
            key: WgKey([0; 32]),
            address: Ipv4Addr::UNSPECIFIED,
            ula: Ipv6Addr::UNSPECIFIED,
            root,
            boot_id: None,
            name: None,
            join: "",
            ephemeral: "",
            auth_key: "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=".to_owned(),
            programs: None,
        };

        assert!(node.run(&["init"]).status.success(), "init");
        let facts = String::from_utf8(node.run(&["info"]).stdout).expect("text");
        let fact = |name: &str| {
            let line = facts.lines().find_map(|line| line.strip_prefix(name)).expect("a fact");
            line.split_whitespace().next().expect("its value").to_owned()
        };
        node.key = fact("wireguard key").parse().expect("a key");
        node.address = fact("mesh address").parse().expect("an address");
        node.ula = fact("mesh IPv6").parse().expect("an address");
        node
    }

    /// The command `node-agent ARGUMENTS` for this node.
    pub fn command(&self, arguments: &[&str]) -> Command {
        if let Some(boot_id) = self.boot_id {
            let file = self.root.join("boot_id");
            fs::write(&file, boot_id).expect("a boot id");
            let script = format!("mount --bind '{}' /proc/sys/kernel/random/boot_id && exec \"$@\"", file.display());
            return self.command_through(&["unshare", "--mount", "sh", "-c", &script, "sh"], arguments);
        }
        let program = match &self.programs {
            Some(directory) => directory.join("node-agent"),
            None => kit::program("node-agent"),
        };
        let mut command = Command::new(program);
        self.set_environment(command.arg("--root").arg(&self.root).args(arguments));
        command
    }

    /// Like [`Node::command`], wrapped in the command `before`.
    pub fn command_through(&self, before: &[&str], arguments: &[&str]) -> Command {
        let (program, wrapper_arguments) = before.split_first().expect("a program");
        let mut command = Command::new(program);
        self.set_environment(
            command
                .args(wrapper_arguments)
                .arg(kit::program("node-agent"))
                .arg("--root")
                .arg(&self.root)
                .args(arguments),
        );
        command
    }

    /// Sets the environment of a node's command. Programs in its `/bin` override those of the host.
    fn set_environment(&self, command: &mut Command) {
        command
            .env("NODE_NAME", self.name.unwrap_or(&self.interface))
            .env("CLUSTER_AUTH_KEY", &self.auth_key)
            .env_remove("NOTIFY_SOCKET");
        command.env("NODE_EPHEMERAL", self.ephemeral).env("NODE_JOIN", self.join);
        let own = self.root.join("bin");
        if own.exists() {
            command.env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", own.display()));
        }
    }

    /// Runs the command in the namespace, and waits until it ends.
    pub fn run(&self, arguments: &[&str]) -> std::process::Output {
        let output = self.namespace.enter(|| self.command(arguments).output().expect("node-agent"));
        kit::seen_output(format_args!("node-agent {}", arguments.join(" ")), output)
    }

    /// Starts `node-agent wg0`, and waits until it is ready. Also returns its sd_notify message.
    #[track_caller]
    pub fn up(&self) -> (Agent, String) {
        self.up_with(&[])
    }

    /// Like [`Node::up`], with these environment variables.
    #[track_caller]
    pub fn up_with(&self, variables: &[(&str, &str)]) -> (Agent, String) {
        self.start_wg0(&["wg0"], variables)
    }

    /// Like [`Node::up`], but in user space also if the kernel has WireGuard.
    #[track_caller]
    pub fn up_in_user_space(&self) -> (Agent, String) {
        self.start_wg0(&["wg0", "--userspace"], &[])
    }

    #[track_caller]
    fn start_wg0(&self, arguments: &[&str], variables: &[(&str, &str)]) -> (Agent, String) {
        let path = self.root.join("notify");
        let _ = fs::remove_file(&path);
        let notices = UnixDatagram::bind(&path).expect("a socket");
        notices.set_read_timeout(Some(kit::SOON)).expect("a timeout");
        let log = self.root.join("log");
        let err = File::create(&log).expect("the log");
        let child = self.namespace.enter(|| {
            let mut command = self.command(arguments);
            command
                .env("NOTIFY_SOCKET", &path)
                .envs(variables.iter().copied())
                .stdin(Stdio::null())
                .stderr(err)
                .spawn()
                .expect("node-agent")
        });

        let agent = Agent { child: Some(child), notices, log };
        let mut text = [0; 256];
        let length = match receive(|| agent.notices.recv(&mut text)) {
            Ok(length) => length,
            Err(error) => panic!("ready: {error}; {}", agent.log()),
        };
        (agent, String::from_utf8_lossy(&text[..length]).into_owned())
    }

    /// The state of the device.
    pub fn dump(&self) -> Observed {
        self.with_device(async |device| device.dump().await.expect("a dump"))
    }

    /// Sets the peers of the device, like `node-agent start`. Returns the operations.
    pub fn reconcile(&self, desired: &[PeerSpec]) -> Vec<Operation> {
        self.with_device(async |device| {
            let operations = diff(
                &device.dump().await.expect("a dump"),
                desired,
                &mut EndpointSelector::default(),
                UnixTime::from_secs(now()),
            );
            device.apply(&operations).await.expect("applied");
            operations
        })
    }

    /// Runs `task` in the namespace, with the device.
    pub fn with_device<T: Send>(&self, task: impl AsyncFnOnce(&mut Device) -> T + Send) -> T {
        self.namespace.enter(|| {
            block_on(async {
                let mut device = Device::open(&self.interface).await.expect("a device");
                task(&mut device).await
            })
        })
    }

    /// The index of the interface; `None` if there is none.
    pub fn index(&self) -> Option<u32> {
        self.namespace.enter(|| {
            block_on(async { Links::open().expect("rtnetlink").find(&self.interface).await.expect("links") })
                .map(|link| link.index)
        })
    }

    /// This node as a peer for others.
    pub fn peer(&self, endpoint: &str) -> PeerSpec {
        PeerSpec {
            key: self.key,
            endpoint: Some(endpoint.parse().expect("an endpoint")),
            allowed: vec![(self.address.into(), 32), (self.ula.into(), 128)],
            keepalive: 0,
            psk: Psk::none(),
        }
    }

    /// Whether a packet arrives at the mesh address of `other`.
    #[track_caller]
    pub fn reaches(&self, other: &Node) -> bool {
        self.reaches_by(self.address.into(), other, other.address.into())
    }

    /// Whether a packet arrives at the IPv6 mesh address of `other`.
    #[track_caller]
    pub fn reaches_by_ipv6(&self, other: &Node) -> bool {
        self.reaches_by(self.ula.into(), other, other.ula.into())
    }

    /// A UDP socket on one of this node's addresses. The kernel lists a new IPv6 address at once, but refuses to bind it
    /// until a work queue has cleared its flag `tentative`, even on an interface without duplicate address detection.
    #[track_caller]
    fn bind(&self, address: IpAddr) -> UdpSocket {
        let mut socket = None;
        kit::wait_until(&format!("{address} can be bound"), kit::EVENTUALLY, || {
            match self.namespace.enter(|| UdpSocket::bind(SocketAddr::from((address, 0)))) {
                Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {}
                bound => socket = Some(bound.expect("a socket")),
            }
            socket.is_some()
        });
        socket.expect("a socket")
    }

    /// Sends up to 20 packets from `own` to `there`, until one arrives.
    #[track_caller]
    fn reaches_by(&self, own: IpAddr, other: &Node, there: IpAddr) -> bool {
        let sink = other.bind(there);
        sink.set_read_timeout(Some(Duration::from_millis(500))).expect("a timeout");
        let to = sink.local_addr().expect("an address");
        let source = self.bind(own);
        (0..20).any(|_| {
            // The kernel's WireGuard refuses the packet while the agent has not added the peer, or recreates it.
            if let Err(error) = source.send_to(b"hello", to) {
                assert_eq!(error.raw_os_error(), Some(libc::ENOKEY), "unable to send: {error}");
            }
            let mut text = [0; 8];
            sink.recv_from(&mut text).is_ok_and(|(length, from)| &text[..length] == b"hello" && from.ip() == own)
        })
    }

    /// Settings for the same interface with another node's key.
    pub fn stranger(&self) -> Settings {
        Settings {
            interface: self.interface.clone(),
            private_key: Zeroizing::new([0x77; 32]),
            port: 51820,
            address: self.address,
            prefix: 16,
            ula: None,
            mtu: Some(1420),
            underlay: None,
            node_id: "a stranger".to_owned(),
        }
    }

    /// Creates the interface with these settings, as another program would.
    pub fn up_as(&self, settings: &Settings) -> Result<(), clusteros_init::node::Failure> {
        self.namespace.enter(|| wg::up(settings, false))
    }

    /// The control socket of the device in user space.
    pub fn socket(&self) -> PathBuf {
        PathBuf::from(format!("/var/run/wireguard/{}.sock", self.interface))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root);
        // A killed agent leaves its socket.
        let _ = fs::remove_file(self.socket());
    }
}

impl Agent {
    /// The pid of the process. If the kernel has WireGuard, the process ends at once.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// The log of the process.
    pub fn log(&self) -> String {
        kit::seen(self.log.display(), fs::read_to_string(&self.log).unwrap_or_default())
    }

    /// Waits until the process ends.
    #[track_caller]
    pub fn await_exit(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("a process");
        let mut status = None;
        kit::wait_until("the end of node-agent wg0", kit::EVENTUALLY, || {
            status = child.try_wait().expect("its status");
            status.is_some()
        });
        status.expect("ended")
    }

    /// Sends a signal.
    pub fn signal(&self, signal: i32) {
        kit::kill(self.child.as_ref().expect("a process").id().cast_signed(), signal);
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Retries `recv` after EINTR. The kernel does not restart a read from a socket with a timeout, and another test's
/// child may cause a SIGCHLD.
pub fn receive(mut recv: impl FnMut() -> std::io::Result<usize>) -> std::io::Result<usize> {
    loop {
        match recv() {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            received => return received,
        }
    }
}

/// Seconds since 1970.
pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_secs()
}
