//! Tests upgrades from a channel, and trial boots that include Kubernetes. The stand-in for k3s runs the probe unless the
//! image is one that breaks pods.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::Signer;
use serde_json::{Value, json};
use sha2::{Digest, Sha512};

use super::{Machine, key, script, upgrade};
use crate::kit::{self, within};
use crate::namespaces::{Namespace, no_wireguard, now};
use crate::need;
use crate::router::{Router, connected};

/// The agent looks at its schedule once a minute.
const TIMEOUT: Duration = Duration::from_secs(600);
const SETTINGS: &str = "upgrade: {channel: 'http://me:secret@127.0.0.1:8080/c', window: '* * * * *', wait: 0s}\n";

/// Serves `directory` as the channel, without ranges, and only with the password.
pub fn serve(namespace: &Namespace, directory: PathBuf) {
    let listener = namespace.bind(|| TcpListener::bind("0.0.0.0:8080"));
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
            let name = head.split(' ').nth(1).and_then(|path| path.strip_prefix("/c/"));
            let name = name.filter(|_| head.contains(&STANDARD.encode("me:secret")));
            let body = name.and_then(|name| fs::read(directory.join(name)).ok());
            let (code, body) = body.map_or((404, Vec::new()), |body| (200, body));
            let head = format!("HTTP/1.0 {code} -\r\nContent-Length: {}\r\n\r\n", body.len());
            drop(client.write_all(&[head.into_bytes(), body].concat()));
        }
    });
}

/// Makes `version` the release of the channel. Like a real one, its file is not signed, and has a constant name.
pub fn publish(directory: &Path, version: &str, system: &str) {
    let signed = fs::read_to_string(upgrade(directory, version, system)).expect("an upgrade");
    let (head, _) = signed.split_once("signature ").expect("a manifest");
    fs::write(directory.join("new.upgrade"), format!("{head}signature none\n{system}")).expect("a release");
    list(directory, version);
}

fn list(directory: &Path, version: &str) {
    let index = format!("clusteros channel 1\namd64 {version} new.upgrade\narm64 {version} new.upgrade\n");
    fs::write(directory.join("channel.txt"), index).expect("an index");
}

/// Writes what `ssh-keygen -Y sign` would.
pub fn sign(directory: &Path) {
    let fields = |all: &[&[u8]]| -> Vec<u8> {
        all.iter().flat_map(|field| [&(field.len() as u32).to_be_bytes()[..], field].concat()).collect()
    };
    let digest = Sha512::digest(fs::read(directory.join("new.upgrade")).expect("a release"));
    let about = fields(&[b"clusteros-upgrade", b"", b"sha512"]);
    let signature = key().sign(&[&b"SSHSIG"[..], &about, &fields(&[&digest])].concat()).to_bytes();
    let typed = |bytes: &[u8]| fields(&[&fields(&[b"ssh-ed25519", bytes])]);
    let blob =
        [&b"SSHSIG\0\0\0\x01"[..], &typed(key().verifying_key().as_bytes()), &about, &typed(&signature)].concat();
    let text = format!("-----BEGIN SSH SIGNATURE-----\n{}\n-----END SSH SIGNATURE-----\n", STANDARD.encode(blob));
    fs::write(directory.join("new.upgrade.sig"), text).expect("a signature");
}

/// Records that a time server has set the clock. The host may have booted too recently for its own to count.
pub fn set_clock(root: &Path) {
    let uptime = fs::read_to_string("/proc/uptime").expect("the uptime");
    let boot_time = now() - uptime.split('.').next().and_then(|secs| secs.parse::<u64>().ok()).expect("seconds");
    let step = json!({"source": "server", "boot_time": boot_time, "to": now(), "lead_secs": 0});
    fs::write(root.join("run/cluster-os/clock.json"), step.to_string()).expect("the step");
}

impl Machine {
    /// Gives the machine a k3s that is up, and lists its pods.
    fn run_pods(&self) {
        let root = self.root.display();
        script(
            &self.root.join("bin/initctl"),
            &format!("case $* in reboot) : >{root}/reboot ;; 'is-active k3s.service') echo active ;; esac"),
        );
        let (k3s, agent) = (self.root.join("bin/k3s"), self.root.join("var/lib/rancher/k3s/agent"));
        fs::rename(&k3s, k3s.with_extension("rest")).expect("the stand-in");
        let ready = r#""status": {"conditions": [{"type": "Ready", "status": "True"}]}"#;
        script(
            &k3s,
            &format!(
                ". {root}/etc/os-release && case $* in
                */nodes\\?*) echo '{{\"items\": [{{{ready}}}]}}' ;;
                */pods\\?*) grep -q nopods {root}/esp/EFI/clusteros/$VERSION_ID.efi && echo '{{\"items\": []}}' ||
                    sed 's/^{{/{{\"items\": [{{{ready},/; s/$/]}}/' {}/pod-manifests/*.json ;;
                *) exec $0.rest \"$@\" ;;
                esac",
                agent.display()
            ),
        );
        fs::create_dir_all(agent.join("etc/containerd")).expect("a directory");
        fs::write(agent.join("etc/containerd/config.toml"), "sandbox = \"pause\"\n").expect("its configuration");
    }

    /// Cuts the power, also of the commands that the agent has started.
    pub(super) fn power_off(&mut self) -> crate::namespaces::Node {
        let running = self.running.take().expect("it runs");
        let tasks = fs::read_dir(format!("/proc/{}/task", running.agent.0.id())).into_iter().flatten().flatten();
        for children in tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok()) {
            for child in children.split_whitespace().flat_map(str::parse) {
                let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(child), nix::sys::signal::SIGKILL);
            }
        }
        running.end()
    }

    fn ledger(&self) -> Value {
        let file = fs::read(self.root.join("var/lib/cluster-os/upgrade-ledger.json")).unwrap_or_default();
        serde_json::from_slice::<Value>(&file).unwrap_or_default()["state"]["ledger"].clone()
    }

    fn status(&self) -> String {
        self.running().cli(&["status"]).1
    }

    /// Has the machine read the channel now. The command goes on if it begins a rollout.
    fn read_channel(&self) -> crate::running_node::Process {
        let node = &self.running().node;
        let log = fs::File::options().append(true).open(self.root.join("agent.log")).expect("its log");
        let mut command = node.command(&["upgrade", "--channel"]);
        command.stdout(log.try_clone().expect("its log")).stderr(log);
        crate::running_node::Process(node.namespace.enter(|| command.spawn().expect("node-agent")))
    }
}

/// Performs the reboots until `holds`, and has the first machine read the channel again and again. Returns the machines
/// that have rebooted.
fn run_until(machines: &mut [Machine], what: &str, holds: impl Fn(&[Machine]) -> bool) -> Vec<String> {
    let (mut rebooted, mut command) = (Vec::new(), machines[0].read_channel());
    let held = within(TIMEOUT, || {
        let asking: Vec<usize> = (0..machines.len()).filter(|at| machines[*at].root.join("reboot").exists()).collect();
        assert!(asking.len() < 2, "two machines reboot at once");
        for at in asking {
            if at == 0 {
                command.end();
            }
            let other = (at + 1) % machines.len();
            let [machine, witness] = machines.get_disjoint_mut([at, other]).expect("two machines");
            machine.follow(witness);
            set_clock(&machine.root);
            rebooted.push(machine.name.clone());
        }
        std::thread::sleep(Duration::from_secs(2));
        let is_done = holds(machines);
        if !is_done && command.0.try_wait().expect("its status").is_some() {
            command = machines[0].read_channel();
        }
        is_done
    });
    assert!(held, "{what}: {:#?}", Vec::from_iter(machines.iter().map(|it| it.status() + &it.running().log())));
    rebooted
}

#[test]
fn a_channel_upgrades_all_machines_but_only_with_a_signed_release_whose_pods_run() {
    need!("a_channel_upgrades_all_machines_but_only_with_a_signed_release_whose_pods_run", no_wireguard());
    let (router, directory) = (Router::new(), kit::directory("channel"));
    let machine = |number| Machine::with_settings(&router, number, &directory, true, SETTINGS);
    let mut machines: Vec<Machine> = (1..=3).map(machine).collect();
    for machine in &machines {
        let node = json!({"metadata": {"name": machine.name}, "spec": {"unschedulable": false}});
        fs::write(directory.join(format!("{}.node", machine.name)), format!("{node}\n")).expect("a node");
        machine.run_pods();
        set_clock(&machine.root);
        serve(&machine.running().node.namespace, directory.clone());
    }
    for machine in &machines[1..] {
        assert_eq!(machine.running().cli(&["join", &Router::address(1).to_string()]).0, Some(0));
    }
    connected(&machines.iter().map(Machine::running).collect::<Vec<_>>());
    machines.sort_by_key(|machine| machine.name.clone());
    let versions = |machines: &[Machine]| machines.iter().map(Machine::version).collect::<Vec<_>>();
    let says = |text: &'static str| move |machines: &[Machine]| machines[0].status().contains(text);

    // The channel is not trusted.
    run_until(&mut machines, "an empty channel", says("upgrade    http://me@127.0.0.1:8080/c: channel.txt: "));
    // The agent may be running the same command.
    let read = || machines[0].running().cli(&["upgrade", "--channel"]);
    assert!(within(TIMEOUT, || matches!(read(), (Some(1), _, error) if error.contains("channel.txt"))), "{:?}", read());
    publish(&directory, "2", "nopods");
    run_until(&mut machines, "an unsigned file", says("new.upgrade: it is not signed"));
    list(&directory, "3");
    sign(&directory);
    run_until(&mut machines, "a lying index", says("and channel.txt says otherwise"));
    assert!(machines.iter().all(|machine| machine.ledger()["attempt"].is_null()));

    // The first machine is Ready with this image, but starts no pod.
    list(&directory, "2");
    let has_stopped = |machines: &[Machine]| {
        machines.iter().all(|it| it.ledger()["barred"] == json!(["2"]))
            && machines.iter().any(|it| it.status().contains("the upgrade to 2 has stopped"))
    };
    let rebooted = run_until(&mut machines, "a rollback", has_stopped);
    assert_eq!((rebooted.len(), versions(&machines)), (1, vec!["1".to_owned(); 3]));
    let status = machines.iter().find(|machine| machine.name == rebooted[0]).expect("a machine").status();
    assert!(status.contains("because 2 did not become good") && status.contains("no new pod started"), "{status}");

    // The coordinator is the last machine, so the result is reported after its reboot.
    publish(&directory, "3", "good");
    sign(&directory);
    let is_done =
        |machines: &[Machine]| machines.iter().any(|it| it.status().contains("the upgrade to 3 is done: 3 of 3"));
    let rebooted = run_until(&mut machines, "a rollout", |all| versions(all) == ["3"; 3] && is_done(all));
    assert_eq!(rebooted.len(), 3);
    for machine in &mut machines {
        assert!(!(machine.running().log() + &machine.status()).contains("secret"));
        assert!(!machine.root.join("var/lib/rancher/k3s/agent/pod-manifests/clusteros-probe.json").exists());
        machine.power_off();
    }
    fs::remove_dir_all(directory).expect("removed");
}
