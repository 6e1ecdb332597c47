//! Tests upgrades from a channel, and trial boots that include Kubernetes. The stand-in for k3s runs the probe unless the
//! image is one that breaks pods.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use super::{API, k3s_agent};
use crate::machine::release::{list, publish, sign};
use crate::machine::site::Site;
use crate::machine::{Machine, await_connected, eventually, no_machines};
use kit::need;
use kit::{EVENTUALLY, within};

/// A script that runs a short trial. The trial expects a peer, and a tunnel may take longer to come up than the trial
/// lasts. So the script waits for a tunnel first.
const TRIAL: &str = r#"#!/bin/sh
if [ "$(hostname)" = n1 ]; then
    peer=n2.mesh
else
    peer=n1.mesh
fi
is_first_image() { grep -qx VERSION_ID=1 /etc/os-release; }
has_tunnel() { ping -c 1 -W 1 $peer >/dev/null 2>&1; }

until is_first_image || has_tunnel; do
    sleep 0.5
done
if [ -e /nopods ]; then
    exec applianced trial-boot 8
fi
exec applianced trial-boot 40
"#;
const TRIAL_UNIT: &str = "[unit.upgrade]\nexec = ['/shared/trial']\nwants = ['node-agent', 'ssh']";

/// A k3s that is up, and lists its pods, unless the image has the file `/nopods`.
const K3S: &str = r#"
ready='"status": {"conditions": [{"type": "Ready", "status": "True"}]}'
# Prints the manifest of the static pod as a list of one ready pod. Fails if no pod runs.
list_pods() {
    if [ -e /nopods ]; then
        return 1
    fi
    sed -e "s/^{/{\"items\": [{$ready,/" -e 's/$/]}/' /var/lib/rancher/k3s/agent/pod-manifests/*.json 2>/dev/null
}
answer() {
    case $2 in
    */nodes\?field*) echo "{\"items\": [{$ready}]}" ;;
    */pods\?field*) list_pods || echo '{"items": []}' ;;
    *) answer_about_nodes "$@" ;;
    esac
}
"#;
const K3S_UNIT: &str = "[unit.k3s]\nexec = ['sleep', '1d']";
const CONTAINERD: &str = r#"containerd=var/lib/rancher/k3s/agent/etc/containerd
mkdir -p $containerd && echo 'sandbox = "pause"' >$containerd/config.toml"#;

fn ledger(machine: &Machine) -> Value {
    let file = fs::read(machine.path("var/lib/cluster-os/upgrade-ledger.json")).unwrap_or_default();
    serde_json::from_slice::<Value>(&file).unwrap_or_default()["state"]["ledger"].clone()
}

/// Makes the first machine read the channel again and again, until `holds` is true. Fails if two machines reboot at
/// once.
#[track_caller]
fn run_until(machines: &[Machine], what: &str, holds: impl Fn(&[Machine]) -> bool) {
    // The command runs in the background, because it lasts as long as a rollout that it begins.
    let read_channel = || machines[0].spawn("exec node-agent upgrade --channel");
    let mut command = read_channel();
    let held = within(EVENTUALLY, || {
        let rebooting = || machines.iter().filter(|machine| !machine.is_settled()).count();
        let has_overlap = within(Duration::from_secs(2), || rebooting() > 1);
        assert!(!has_overlap, "two machines reboot at once");

        let is_done = rebooting() == 0 && holds(machines);
        if !is_done && machines[0].is_settled() && command.0.try_wait().expect("its status").is_some() {
            command = read_channel();
        }
        is_done
    });
    assert!(held, "{what}: {:#?}", Vec::from_iter(machines.iter().map(Machine::status)));
}

#[test]
fn a_channel_upgrades_all_machines_but_only_with_a_signed_release_whose_pods_run() {
    need!(no_machines());
    let site = Site::new();
    let directory = &site.shared;
    kit::write_program(directory.join("k3s"), kit::fake_k3s(&[API, K3S].concat()));
    kit::write_program(directory.join("trial"), TRIAL);
    let machines = [1, 2, 3].map(|number| {
        let plan = k3s_agent(&site, number).settings(&site.channel("0s"));
        plan.units(TRIAL_UNIT).units(K3S_UNIT).at_boot(CONTAINERD).start()
    });
    await_connected(&machines);
    let versions = |machines: &[Machine]| machines.iter().map(Machine::version).collect::<Vec<_>>();
    let says = |text: &'static str| move |machines: &[Machine]| machines[0].status().contains(text);

    // No upgrade starts with an empty channel, an unsigned file, or an index that names another version than the file.
    run_until(&machines, "an empty channel", says("upgrade    http://me@203.0.113.100:8080/c: channel.txt: "));
    // The check is repeated, because the command fails differently while the agent runs the same one.
    let read = || machines[0].shell("node-agent upgrade --channel");
    assert!(
        within(EVENTUALLY, || matches!(read(), (Some(1), _, error) if error.contains("channel.txt"))),
        "{:?}",
        read()
    );
    publish(directory, "2", "touch nopods");
    run_until(&machines, "an unsigned file", says("new.upgrade: it is not signed"));
    list(directory, "3");
    sign(directory);
    run_until(&machines, "a lying index", says("and channel.txt says otherwise"));
    assert!(machines.iter().all(|machine| ledger(machine)["attempt"].is_null()));

    // The first machine that boots this image becomes Ready, but starts no pod.
    list(directory, "2");
    let has_stopped = |machines: &[Machine]| machines.iter().any(|it| it.status().contains("2 has failed here once"));
    run_until(&machines, "a rollback", has_stopped);
    let rebooted = Vec::from_iter(machines.iter().filter(|machine| machine.boots().len() > 1));
    assert_eq!(rebooted.len(), 1);
    assert_eq!(versions(&machines), vec!["1".to_owned(); 3]);
    assert_eq!(rebooted[0].boots(), ["1", "2", "2", "2", "1"]);
    let status = rebooted[0].status();
    assert!(status.contains("because 2 did not become good"), "{status}");
    assert!(status.contains("no new pod started"), "{status}");

    // The coordinator is the last machine, so the result is reported after its reboot.
    let boots = || machines.each_ref().map(|machine| machine.boots().len());
    let before = boots();
    publish(directory, "3", ": good");
    sign(directory);
    let is_done =
        |machines: &[Machine]| machines.iter().any(|it| it.status().contains("the upgrade to 3 is done: 3 of 3"));
    run_until(&machines, "a rollout", |all| versions(all) == ["3"; 3] && is_done(all));
    for machine in &machines {
        assert_eq!(ledger(machine)["barred"], json!(["2"]));
    }
    assert_eq!(boots(), before.map(|count| count + 1));
    for machine in &machines {
        kit::assert_lacks(machine.console() + &machine.status(), "secret");
        assert!(!machine.path("var/lib/rancher/k3s/agent/pod-manifests/clusteros-probe.json").exists());
    }
}

/// A k3s whose node has room for only one pod, and already runs one. That pod is ready until `/shared/unready` exists.
const FULL_K3S: &str = r#"
conditions() { echo "\"conditions\": [{\"type\": \"Ready\", \"status\": \"$1\", \"lastTransitionTime\": \"2020-01-01T00:00:00Z\"}]"; }
[ -e /shared/unready ] && ready=False || ready=True
answer() {
    case $2 in
    */nodes\?field*) echo "{\"items\": [{\"status\": {\"allocatable\": {\"pods\": \"1\"}, $(conditions True)}}]}" ;;
    */pods\?field*) echo "{\"items\": [{\"metadata\": {\"namespace\": \"d\", \"name\": \"app\", \"uid\": \"1\"}, \"status\": {$(conditions $ready)}}]}" ;;
    *) answer_about_nodes "$@" ;;
    esac
}
"#;

/// Tags: long
#[test]
fn a_full_node_starts_no_probe_and_its_soak_watches_its_workloads() {
    need!(no_machines());
    let site = Site::new();
    kit::write_program(site.shared.join("k3s"), kit::fake_k3s(&[API, FULL_K3S].concat()));
    let channel = site.channel("0s").replace("soak: 0s", "soak: 60s");
    let machines = [k3s_agent(&site, 1).settings(&channel).units(K3S_UNIT).at_boot(CONTAINERD).start()];
    let machine = &machines[0];
    machine.await_settled_on("1");

    publish(&site.shared, "2", ":");
    sign(&site.shared);
    run_until(&machines, "the trial", |_| machine.version() == "2");
    assert!(!machine.path("var/lib/rancher/k3s/agent/pod-manifests").exists());

    fs::write(site.shared.join("unready"), "").expect("a mark");
    eventually("the verdict", || machine.console().contains("2 has failed its soak: its pod d/app is not ready"));
}
