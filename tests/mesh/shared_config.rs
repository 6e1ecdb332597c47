//! Tests cluster.yaml with real agents, and with OpenSSH's `ssh-agent` and `ssh-keygen`. A node counts as a machine by
//! its status document. The test stands in for the unit `node-yaml`, which needs a partition and PID 1.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use clusteros_init::agent::machine::config_state::Lock;
use clusteros_init::agent::machine::{appliance_status, shared_config, upgrade_state};
use clusteros_init::agent::paths::Paths;
use clusteros_init::appliance::config::change::{State, Step};
use clusteros_init::config::NodeYaml;

use crate::cluster::Cluster;
use crate::kit::{wait_until, within};
use crate::namespaces::{Node, no_wireguard};
use crate::need;
use crate::running_node::{Gossip, Process, SETTLE_TIMEOUT};

/// The timeout for all machines to take their turns.
const TURNS_TIMEOUT: Duration = Duration::from_secs(300);
const AUTHORIZED_KEYS: &str = "etc/dropbear/authorized_keys";

/// The owner's computer.
pub struct Laptop {
    directory: PathBuf,
    _agent: Process,
}

impl Laptop {
    /// Makes the keys `a` and `b`, and starts an SSH agent that has `a`.
    pub fn new(directory: PathBuf) -> Laptop {
        fs::create_dir_all(&directory).expect("a directory");
        let socket = directory.join("agent");
        let agent = Command::new("ssh-agent").arg("-Da").arg(&socket).stdout(Stdio::null()).spawn().expect("ssh-agent");
        let laptop = Laptop { directory, _agent: Process(agent) };
        for name in ["a", "b"] {
            laptop.run(&format!("ssh-keygen -q -t ed25519 -N '' -C {name} -f {name}"));
        }
        wait_until("the SSH agent listens", SETTLE_TIMEOUT, || {
            std::os::unix::net::UnixStream::connect(&socket).is_ok()
        });
        laptop.run("ssh-add -q a");
        laptop
    }

    fn run(&self, script: &str) {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).current_dir(&self.directory).env("SSH_AUTH_SOCK", self.directory.join("agent"));
        assert!(shell.status().expect("a shell").success(), "{script}");
    }

    /// The section `login` with these keys.
    pub fn login(&self, names: &[&str]) -> String {
        let line =
            |name| format!("  - {}", fs::read_to_string(self.directory.join(format!("{name}.pub"))).expect("a key"));
        format!("login:\n  ssh_authorized_keys:\n{}", names.iter().map(line).collect::<String>())
    }

    /// Writes a file, and returns its path.
    pub fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.directory.join(name), text).expect("a file");
        self.directory.join(name).to_str().expect("a path").to_owned()
    }

    /// Writes a cluster.yaml with the signature that `ssh-keygen` makes of its statement.
    fn signed(&self, cluster: &Cluster, number: u8, text: &str, options: &str) -> String {
        let path = self.write("cluster.yaml", text);
        self.write("statement", &cluster.run(number, &["config", "statement", &path]));
        self.run(&format!("ssh-keygen -q -Y sign {options} <statement >>cluster.yaml"));
        path
    }
}

/// Does what the boot of a machine does, whose node.yaml has this section `login`.
pub fn boot(root: &Path, login: &str) {
    let paths = Paths::new(root.to_owned());
    let state = State::booted_with(login.as_bytes(), shared_config::history(&paths).layer().cloned());
    Lock::take(&paths).and_then(|lock| lock.publish(&paths, &state)).expect("the state");
    fs::write(paths.appliance_json(), "{}").expect("the status");
    write_keys(root, state.effective());
}

fn write_keys(root: &Path, content: &[u8]) {
    fs::create_dir_all(root.join("etc/dropbear")).expect("a directory");
    fs::write(root.join(AUTHORIZED_KEYS), NodeYaml::parse(content).login.keys.join("\n")).expect("the keys");
}

/// Does what the unit `node-yaml` does. Returns the names of the keys that can log in, or `None` during a trial.
fn activate(root: &Path) -> Option<String> {
    let paths = Paths::new(root.to_owned());
    let lock = Lock::take(&paths).expect("the lock");
    let mut state = lock.load().expect("the state");
    if let Step::Activate(content, _) = state.next(0) {
        write_keys(root, &content);
        state.activated(Some(0));
        lock.save(&state).expect("the state");
    }
    let keys = fs::read_to_string(root.join(AUTHORIZED_KEYS)).expect("the keys");
    state.deadline().is_none().then(|| keys.lines().filter_map(|line| line.chars().last()).collect())
}

/// Runs a command that begins a trial, and confirms that.
pub fn publish(cluster: &Cluster, number: u8, laptop: &Laptop, arguments: &[&str], editor: &str) -> String {
    let node = &cluster[number].node;
    let mut command = node.command(arguments);
    command.env("SSH_AUTH_SOCK", laptop.directory.join("agent")).env("VISUAL", editor).stdin(Stdio::null());
    let mut child = command.stdout(Stdio::piped()).spawn().expect("a process");
    wait_until("the command ends", TURNS_TIMEOUT, || {
        activate(&node.root);
        child.try_wait().expect("its status").is_some()
    });
    let said = String::from_utf8_lossy(&child.wait_with_output().expect("its output").stdout).into_owned();
    assert!(said.contains("is in force on this machine, on trial"), "{said}");
    let paths = Paths::new(node.root.clone());
    let lock = Lock::take(&paths).expect("the lock");
    assert!(shared_config::confirm(&paths, &lock, &mut lock.load().expect("the state")).is_ok());
    said
}

fn follow(cluster: &Cluster, numbers: &[u8], names: &str) {
    let logins = || Vec::from_iter(numbers.iter().map(|number| activate(&cluster[*number].node.root)));
    let has_followed = within(TURNS_TIMEOUT, || logins().iter().all(|found| found.as_deref() == Some(names)));
    assert!(has_followed, "{:?}\n{}", logins(), String::from_iter(numbers.iter().map(|number| cluster[*number].log())));
}

#[test]
fn the_owner_cannot_restart_k3s_while_a_machine_is_upgraded() {
    need!("the_owner_cannot_restart_k3s", no_wireguard());
    let node = Node::new();
    let (laptop, paths) = (Laptop::new(node.root.join("laptop")), Paths::new(node.root.clone()));
    boot(&node.root, &laptop.login(&["a"]));
    let cluster = Cluster::of([(node, Gossip::Ours)]);
    wait_until("its membership", TURNS_TIMEOUT, || shared_config::cluster(&paths).is_ok());
    appliance_status::update(&paths, |status| status.runs_k3s = true).expect("the status");
    let begun = upgrade_state::update_ledger(&paths, |own| {
        own.ledger.begin("other", &"2".parse().expect("a version"), crate::namespaces::now());
    });
    assert!(begun.is_ok());
    let keys = laptop.login(&["a", "b"]);
    let restart = laptop.write("k3s.yaml", &format!("{keys}k3s: {{server: {{v: 1}}}}\n"));
    let (code, _, error) = cluster[1].cli(&["config", "apply", "--all", &restart]);
    assert!(code == Some(78) && error.contains("a machine is being upgraded"), "{error}");
    publish(&cluster, 1, &laptop, &["config", "apply", "--all", &laptop.write("keys.yaml", &keys)], "");
}

#[test]
fn machines_get_a_second_key_and_lose_the_first() {
    need!("machines_get_a_second_key_and_lose_the_first", no_wireguard());
    let container = Node::new();
    let laptop = Laptop::new(container.root.join("laptop"));
    let machine = |names: &[&str]| {
        let node = Node::new();
        boot(&node.root, &laptop.login(names));
        (node, Gossip::Ours)
    };
    let mut cluster = Cluster::of([machine(&["a"]), machine(&["a"]), machine(&["a"]), (container, Gossip::Ours)]);
    assert!(cluster.refused(4, &["config", "edit", "--all"]).contains("type the command on a machine"));
    let absent = cluster.power_off(3);

    let both = laptop.write("both.yaml", &(laptop.login(&["a", "b"]) + "k3s: {server: {agent-token: hunter2}}\n"));
    let mut unsigned = cluster[1].node.command(&["config", "edit", "--all"]);
    let output = unsigned.env("SSH_AUTH_SOCK", &both).env("VISUAL", format!("cp {both}")).output().expect("its output");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let (before, kept) = said.trim_end().split_once("; your edit is in ").expect(&said);
    assert!(!before.contains("config confirm") && fs::read(kept).ok() == fs::read(&both).ok(), "{said}");
    let said = publish(&cluster, 1, &laptop, &["config", "edit", "--all"], &format!("cp {both}"));
    assert!(said.contains("+ login.ssh_authorized_keys: ssh-ed25519") && !said.contains("hunter2"), "{said}");
    follow(&cluster, &[1, 2], "ab");
    let shown = cluster.run(2, &["config", "show"]);
    assert!(shown.contains("k3s.server.agent-token") && shown.contains("cluster.yaml") && !shown.contains("hunter2"));
    let stored = cluster.path(2, "cluster-config.json");
    assert_eq!(fs::metadata(stored).expect("the versions").permissions().mode() & 0o777, 0o600);

    let only = laptop.login(&["b"]);
    for (options, cause) in
        [("-n git -f b", "another namespace"), ("-n clusteros-config -f a", "or is not in the file")]
    {
        let (code, _, err) = cluster[2].cli(&["config", "apply", "--all", &laptop.signed(&cluster, 2, &only, options)]);
        assert!(code == Some(78) && err.contains(cause), "{err}");
    }
    let removal = laptop.signed(&cluster, 2, &only, "-n clusteros-config -f b");
    publish(&cluster, 2, &laptop, &["config", "apply", "--all", &removal], "");
    let shows = |cluster: &Cluster, text: &str| {
        let table = || cluster[2].cli(&["nodes"]).1;
        assert!(within(TURNS_TIMEOUT, || table().contains(text)), "no {text:?} in {}", table());
    };
    shows(&cluster, &format!("lacks still works on {}\n", cluster.name(1)));
    shows(&cluster, &format!("may still work on {}: off", absent.interface));
    follow(&cluster, &[1, 2], "b");
    assert!(cluster[2].cli(&["config", "apply", "--all", &removal]).2.contains("an earlier state of the cluster"));

    // The versions stay valid for a machine that has never had the cluster's first key.
    boot(&absent.root, &laptop.login(&["a"]));
    cluster.power_on(3, absent);
    follow(&cluster, &[3], "b");
    cluster.converge(&[1, 2, 3, 4], &[]);
    cluster.run(1, &["keys", "rotate"]);
    let (mut newcomer, gossip) = machine(&["b"]);
    cluster.converge(&[1, 2, 3, 4], &[]);
    let invitation = cluster.run(1, &["invite", "--env"]);
    newcomer.auth_key =
        invitation.lines().find_map(|it| it.strip_prefix("CLUSTER_AUTH_KEY=")).expect("a key").to_owned();
    let number = cluster.add(newcomer, gossip);
    cluster.join(number, 1);
    let serial = |number: u8| {
        activate(&cluster[number].node.root);
        shared_config::history(&Paths::new(cluster[number].node.root.clone())).in_force().map(|it| it.statement.serial)
    };
    assert!(within(TURNS_TIMEOUT, || serial(number) == Some(2)), "{}", cluster[number].log());
    shows(&cluster, "CONFIG\n");
    assert!(!cluster.path(4, "cluster-config.json").exists());
}
