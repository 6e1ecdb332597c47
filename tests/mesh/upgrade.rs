//! Tests `node-agent upgrade --all`. A directory stands in for each machine's ESP, and the test simulates its firmware,
//! boot loader and reboots. A script stands in for k3s; everything else is real.

pub mod channel;

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clusteros_init::agent::rpc::Client;
use clusteros_init::appliance::status::{ApplianceStatus, Disks};
use clusteros_init::gossip::node::UPGRADE_QUERY;
use clusteros_init::upgrade::BootEntry;
use clusteros_init::upgrade::boot_entry::BOOT_ATTEMPTS;
use ed25519_dalek::{Signer, SigningKey};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::kit::{self, within};
use crate::namespaces::{Node, no_wireguard};
use crate::need;
use crate::router::{Router, connected, peer};
use crate::running_node::{Gossip, RunningNode, SETTLE_TIMEOUT};

/// The timeout of a rollout, which reboots every machine.
const ROLLOUT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(300);

/// The operator's private signing key.
fn key() -> SigningKey {
    SigningKey::from_bytes(&[5; 32])
}

/// Writes an upgrade to `version`. An image that begins with `panic` never boots.
fn upgrade(directory: &Path, version: &str, system: &str) -> String {
    let sum: String = Sha256::digest(system).iter().map(|byte| format!("{byte:02x}")).collect();
    let product = format!("clusteros {}", std::env::consts::ARCH);
    let size = system.len();
    let head = format!("clusteros upgrade 1\nproduct {product}\nversion {version}\nsize {size}\nsha256 {sum}\n");
    let signature = STANDARD.encode(key().sign(head.as_bytes()).to_bytes());
    let path = directory.join(format!("{version}.upgrade"));
    fs::write(&path, format!("{head}signature {signature}\n{system}")).expect("an upgrade");
    path.to_str().expect("a path").to_owned()
}

fn script(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().expect("a directory")).expect("a directory");
    fs::write(path, format!("#!/bin/sh\nPATH=/usr/bin:/bin\n{text}")).expect("a script");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("a script");
}

/// Gives a node an ESP with the version 1, and what it needs to verify an upgrade.
pub fn install(root: &Path) {
    for directory in ["esp/loader/entries", "esp/EFI/clusteros"] {
        fs::create_dir_all(root.join(directory)).expect("the partition");
    }
    let good = BootEntry { version: "1".parse().expect("a version"), tries_left: None };
    fs::write(root.join("esp/loader/entries").join(good.name()), good.text()).expect("an entry");
    fs::write(root.join("esp/EFI/clusteros/1.efi"), "good").expect("a system");
    fs::create_dir_all(root.join("usr/bin")).expect("a directory");
    symlink(env!("CARGO_BIN_EXE_applianced"), root.join("usr/bin/applianced")).expect("the program");
    let public = key().verifying_key();
    let der = [&b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00"[..], public.as_bytes()];
    fs::write(root.join("etc/cluster-os/upgrade.pub"), STANDARD.encode(der.concat())).expect("the key");
}

/// Writes the status document of a machine that has booted from its disk.
pub fn publish_disks(root: &Path) {
    let disks = Disks { esp: root.join("esp"), ..Disks::default() };
    let status = json!(ApplianceStatus { disks: Some(disks), ..ApplianceStatus::default() });
    for directory in ["run/cluster-os", "run/appliance"] {
        fs::create_dir_all(root.join(directory)).expect("a directory");
    }
    fs::write(root.join("run/appliance/status.json"), status.to_string()).expect("the status");
}

/// A machine, or a container.
struct Machine {
    running: Option<RunningNode>,
    name: String,
    root: PathBuf,
    number: u8,
    /// More lines of its node.yaml.
    settings: &'static str,
}

impl Machine {
    /// Starts a node. `kubernetes` is the directory of the cluster's state in Kubernetes.
    fn new(router: &Router, number: u8, kubernetes: &Path, has_disk: bool) -> Machine {
        Machine::with_settings(router, number, kubernetes, has_disk, "")
    }

    fn with_settings(
        router: &Router,
        number: u8,
        kubernetes: &Path,
        has_disk: bool,
        settings: &'static str,
    ) -> Machine {
        let node = Node::new();
        router.plug(&node.namespace, number);
        let (root, name) = (node.root.clone(), node.interface.clone());
        script(&root.join("bin/initctl"), &format!("[ \"$1\" != reboot ] || : >{}/reboot\n", root.display()));
        script(
            &root.join("bin/k3s"),
            &format!(
                "cd {} && shift && case $* in
                \"get node \"*) echo 'True|' ;;
                */nodes) echo \"{{\\\"items\\\": [$(cat *.node | paste -sd ,)]}}\" ;;
                */pods) echo '{{\"items\": []}}' ;;
                patch*true*) sed s/false/true/ $3.node >new && mv new $3.node && cat $3.node && echo $3 ${{KUBECONFIG##*/}} >>told ;;
                esac",
                kubernetes.display()
            ),
        );
        fs::create_dir_all(root.join("var/lib/rancher/k3s/agent")).expect("a directory");
        fs::write(root.join("var/lib/rancher/k3s/agent/kubelet.kubeconfig"), "").expect("credentials");
        if has_disk {
            install(&root);
        }
        let mut machine = Machine { running: None, name, root, number, settings };
        machine.start(node);
        machine
    }

    fn running(&self) -> &RunningNode {
        self.running.as_ref().expect("it runs")
    }

    /// Boots the newest image that is good or has attempts left, as systemd-boot does, until one comes up.
    fn start(&mut self, node: Node) {
        let has_disk = self.root.join("esp").exists();
        if has_disk {
            while !self.load() {}
            publish_disks(&self.root);
        }
        // The coordinator is an agent, too.
        let roles = &format!("roles:\n  k3s: true\n  enabled: [compute]\n{}", self.settings);
        let running = RunningNode::start_with(node, &Router::address(self.number).to_string(), Gossip::Ours, roles);
        let trial = has_disk.then(|| running.cli(&["upgrade", "--confirm=8"]));
        self.running = Some(running);
        if let Some((_, _, err)) = trial.filter(|(code, ..)| *code != Some(0)) {
            assert!(fs::remove_file(self.root.join("reboot")).is_ok(), "{err}");
            let node = self.power_off();
            self.start(node);
        }
    }

    /// Chooses an image and counts the boot attempt. Returns whether it comes up.
    fn load(&self) -> bool {
        let directory = self.root.join("esp/loader/entries");
        let names = fs::read_dir(&directory).expect("entries").map(|file| file.expect("an entry").file_name());
        let names = names.map(|name| name.into_string().expect("a name"));
        let usable = names
            .filter_map(|name| Some((BootEntry::parse(&name)?, name)))
            .filter(|(entry, _)| entry.tries_left != Some(0));
        let (entry, name) = usable.max_by(|(a, _), (b, _)| a.version.cmp(&b.version)).expect("a system");
        let version = entry.version;
        if let Some(tries_left) = entry.tries_left {
            let (tries_left, done) = (tries_left - 1, BOOT_ATTEMPTS - tries_left + 1);
            let counted = format!("clusteros-{version}+{tries_left}-{done}.conf");
            fs::rename(directory.join(name), directory.join(counted)).expect("a count");
        }
        fs::write(self.root.join("etc/os-release"), format!("ID=clusteros\nVERSION_ID={version}\n")).expect("a system");
        let system = fs::read_to_string(self.root.join(format!("esp/EFI/clusteros/{version}.efi")));
        !system.expect("the system").starts_with("panic")
    }

    /// Reboots the machine, if it has asked for that. `witness` must see it down first, as in a real boot.
    fn follow(&mut self, witness: &Machine) -> bool {
        if fs::remove_file(self.root.join("reboot")).is_err() {
            return false;
        }
        let node = self.power_off();
        let is_down = || peer(witness.running(), &self.name)["status"] != "alive";
        kit::wait_until("gossip sees the machine down", SETTLE_TIMEOUT, is_down);
        self.start(node);
        true
    }

    /// Starts `node-agent upgrade FILE --all`.
    fn upgrade_all(&self, file: &str) -> (Child, PathBuf) {
        let log = self.root.join("all.log");
        let out = File::create(&log).expect("a log");
        let node = &self.running().node;
        let mut command: Command = node.command(&["upgrade", "--all", file]);
        command.stdin(Stdio::null()).stderr(out.try_clone().expect("a log")).stdout(out);
        (node.namespace.enter(|| command.spawn().expect("node-agent")), log)
    }

    /// Repeats the request with which `coordinator` began the last install on this machine. Returns the reported phase.
    fn replay(&self, coordinator: &Machine, version: &str) -> Value {
        let read = |path: PathBuf| serde_json::from_slice::<Value>(&fs::read(path).expect("a file")).expect("JSON");
        let run = &read(self.root.join("var/lib/cluster-os/rollouts.json"))[0];
        let request = json!({"run": run, "act": {"install": {"version": version, "url": "http://127.0.0.1:1/"}}});
        let gossip = read(coordinator.root.join("run/cluster-os/serf.json"));
        let [address, password] = ["rpc_addr", "rpc_auth"].map(|key| gossip[key].as_str().expect("a text"));
        let ask = async || {
            let mut client = Client::connect(address, password).await.ok()?;
            client.query(UPGRADE_QUERY, request.to_string().as_bytes(), &self.name, SETTLE_TIMEOUT).await.ok()?
        };
        let answer = coordinator.running().node.namespace.enter(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            (0..3).find_map(|_| runtime.block_on(ask()))
        });
        serde_json::from_slice::<Value>(&answer.expect("an answer")).expect("a report")["phase"].clone()
    }

    fn version(&self) -> String {
        let text = fs::read_to_string(self.root.join("etc/os-release")).expect("a system");
        text.lines().last().expect("a version").replace("VERSION_ID=", "")
    }
}

/// Performs requested reboots until the command exits or its own machine reboots. Returns the command's exit code and
/// its output without times and progress.
fn follow(machines: &mut [Machine], (mut command, log): (Child, PathBuf)) -> (Option<i32>, String) {
    let mut code = None;
    let ended = within(ROLLOUT_TIMEOUT, || {
        if let Some(status) = command.try_wait().expect("its status") {
            code = status.code();
            return true;
        }
        let (own, others) = machines.split_first_mut().expect("machines");
        // A machine may ask for its reboot before it has sent the outcome of its drain, and this reboot takes no time.
        let printed = fs::read_to_string(&log).expect("its log");
        for other in others.iter_mut().filter(|other| printed.contains(&format!("{} has no pods", other.name))) {
            other.follow(own);
        }
        own.follow(&others[0])
    });
    drop((command.kill(), command.wait()));
    let output = fs::read_to_string(log).expect("its log");
    assert!(ended, "it does not end: {output}");
    let without_time =
        |line: &str| line.rsplit_once(" (").filter(|(_, end)| end.ends_with(" s)")).map(|(start, _)| start.to_owned());
    let lines = output
        .lines()
        .filter(|line| !line.ends_with(" MB"))
        .map(|line| without_time(line).unwrap_or_else(|| line.to_owned()));
    (code, lines.collect::<Vec<_>>().join("\n"))
}

#[test]
fn machines_are_upgraded_one_after_another() {
    need!("machines_are_upgraded_one_after_another", no_wireguard());
    let (router, directory) = (Router::new(), kit::directory("upgrades"));
    let mut machines: Vec<Machine> =
        (1..=4).map(|number| Machine::new(&router, number, &directory, number < 4)).collect();
    for Machine { name, .. } in &machines {
        let node = json!({"metadata": {"name": name}, "spec": {"unschedulable": false}});
        fs::write(directory.join(format!("{name}.node")), format!("{node}\n")).expect("a node of Kubernetes");
    }
    for machine in &machines[1..] {
        let output = machine.running().cli(&["join", &Router::address(1).to_string()]);
        assert_eq!(output.0, Some(0), "{output:?}");
    }
    connected(&machines.iter().map(Machine::running).collect::<Vec<_>>());
    let (own, container) = (machines[0].name.clone(), machines[3].name.clone());
    let mut others = [machines[1].name.clone(), machines[2].name.clone()];
    others.sort();
    let [first, second] = &others;
    let versions = |machines: &[Machine]| machines[..3].iter().map(Machine::version).collect::<Vec<_>>();

    // No rollout starts with a file that the operator has not signed.
    let good = upgrade(&directory, "3", "good");
    let changed = fs::read_to_string(&good).expect("an upgrade").replace("version 3", "version 4");
    let foreign = directory.join("foreign.upgrade");
    fs::write(&foreign, changed).expect("another file");
    let command = machines[0].upgrade_all(foreign.to_str().expect("a path"));
    let (code, output) = follow(&mut machines, command);
    assert!(code == Some(1) && output.contains("its signature is not of this system's key"), "{output}");

    // The first machine rolls back, and the others stay as they are. A second rollout is refused.
    let command = machines[0].upgrade_all(&upgrade(&directory, "2", "panic"));
    assert!(
        within(SETTLE_TIMEOUT, || fs::read_to_string(&command.1).is_ok_and(|log| log.contains("left out"))),
        "no plan"
    );
    let (code, _, err) = machines[3].running().cli(&["upgrade", &good, "--all"]);
    assert!(code == Some(1) && err.contains(&format!("{own} upgrades all nodes already; ")), "{err}");
    let (code, output) = follow(&mut machines, command);
    let left_out = format!("{container}: left out: it does not boot from such a disk; replace its image\n");
    // The stand-in for Kubernetes reports no budgets.
    let unchecked = "node-agent: warning: unable to check the PodDisruptionBudgets: no k3s server has reported them; if \
                     a drain stops, look at 'k3s kubectl get pdb -A' on a server\n";
    let stopped = format!(
        "{left_out}{unchecked}{first}: 2 is installed\n{first}: {first} has no pods to move\nnode-agent: error: unable to upgrade all \
         nodes: {first}: it has rolled back: the new image failed its trial boots; it stopped before its units \
         started, as by a panic, a hang or an unreadable disk; not begun: {second}, {own}; correct that, and run the same \
         command again to go on"
    );
    assert_eq!((code, output), (Some(1), stopped));
    assert_eq!(versions(&machines), ["1", "1", "1"]);

    // Gossip may repeat the request after the reboot. The machine must not install the failed image again.
    let rolled_back = machines.iter().find(|machine| machine.name == *first).expect("a machine");
    assert_eq!(rolled_back.replay(&machines[0], "2"), "idle");

    // The reboot of the coordinator ends the command.
    let command = machines[0].upgrade_all(&good);
    let (code, output) = follow(&mut machines, command);
    let done = |name: &str| {
        format!("{name}: 3 is installed\n{name}: {name} has no pods to move\n{name}: it runs 3, and is healthy\n")
    };
    let last = format!("{own}: {own} has no pods to move\n{own}: 3 is installed; this machine restarts now, ");
    let lines = [left_out.clone(), unchecked.to_owned(), done(first), done(second), last];
    assert!(code.is_none() && output.starts_with(&lines.concat()), "{output}");
    assert_eq!(versions(&machines), ["3", "3", "3"]);
    let kubectl_calls = fs::read_to_string(directory.join("told")).expect("what Kubernetes was told");
    // Each has cordoned itself. No unit k3s-node runs here, which would have uncordoned the first after its rollback.
    assert_eq!(kubectl_calls, [first, second, &own].map(|name| format!("{name} kubelet.kubeconfig\n")).concat());

    // The hundreds of gossip queries of a rollout are not logged.
    let log = fs::read_to_string(machines[1].running().node.root.join("gossip.log")).expect("its log");
    assert!(log.contains("Received event: member-") && !log.contains("clusteros-upgrade"), "{log}");

    // A repeated rollout has nothing to do.
    connected(&machines.iter().map(Machine::running).collect::<Vec<_>>());
    let command = machines[0].upgrade_all(&good);
    let (code, output) = follow(&mut machines, command);
    let mut names = [&own, first, second];
    names.sort();
    let already: String = names.iter().map(|name| format!("{name}: has 3 already\n")).collect();
    assert_eq!((code, output), (Some(0), format!("{left_out}{already}done: 3 machines have 3")));
    fs::remove_dir_all(directory).expect("removed");
}
