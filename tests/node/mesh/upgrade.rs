//! Tests `node-agent upgrade --all` on [machines](crate::machine). A script stands in for k3s.

mod channel;
mod releases;
mod soak;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use clusteros_init::gossip::node::UPGRADE_QUERY;
use clusteros_init::node::rpc::Client;
use serde_json::{Value, json};

use crate::machine::site::Site;
use crate::machine::{Machine, Plan, await_connected, no_machines, release};
use crate::running_node::{Process, SETTLE_TIMEOUT};
use kit::need;
use kit::{EVENTUALLY, within};

/// The limit of a rollout. It is shorter than the time after which the coordinator gives up waiting for the outcome of
/// a drain.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(300);

/// The settings of a k3s that only answers requests. The state of Kubernetes is in `/shared`. A PATCH that
/// cordons a node changes its file `NAME.node`, and appends the node and the client to `told`.
const API: &str = r#"
answer() { answer_about_nodes "$@"; }
answer_about_nodes() {
    name=${2##*/} && name=${name%\?*}
    cd /shared && case "$* $(cat)" in
    "GET /api/v1/nodes?limit="*) echo "{\"items\": [$(cat *.node | paste -sd ,)]}" ;;
    PATCH*true*) sed s/false/true/ $name.node >new && mv new $name.node && cat $name.node && echo $name $CLIENT_USER >>told ;;
    esac
}
"#;

/// Holds a shutdown up, while the node still runs, until the test removes `/run/held`.
const HOLD: &str = r#"
[unit.hold]
type = "oneshot"
exec = ["true"]
wants = ["node-agent"]
stop = ["sh", "-c", "touch /run/held; while [ -e /run/held ]; do sleep 0.1; done"]
stop-timeout = "40s"
"#;

/// Registers a node in Kubernetes. Returns the plan of a k3s agent that trusts the operator's key, and whose k3s is
/// `/shared/k3s`.
fn k3s_agent(site: &Site, number: u8) -> Plan {
    let node = json!({"metadata": {"name": format!("n{number}")}, "spec": {"unschedulable": false}});
    fs::write(site.shared.join(format!("n{number}.node")), format!("{node}\n")).expect("a node of Kubernetes");

    site.plan(number)
        .settings("roles: {k3s: true, enabled: [compute]}")
        .at_boot(&format!("echo {} >etc/cluster-os/upgrade.pub", release::public_key()))
        .k3s("/shared/k3s")
        .api()
}

/// Writes an upgrade, and returns its path on a machine.
fn upgrade(site: &Site, version: &str, image: &str) -> String {
    release::upgrade(&site.shared, version, image);
    format!("/shared/{version}.upgrade")
}

/// Starts `node-agent upgrade FILE --all`. Also returns the path of its output.
fn upgrade_all(site: &Site, machine: &Machine, file: &str) -> (Process, PathBuf) {
    let log = site.shared.join("all.log");
    fs::write(&log, "").expect("a log");
    (machine.spawn(&format!("exec node-agent upgrade --all {file} >>/shared/all.log 2>&1")), log)
}

/// Repeats the request with which `coordinator` began the last install on `machine`. Returns the reported phase.
fn replay(machine: &Machine, coordinator: &Machine, version: &str) -> Value {
    let read = |path: PathBuf| serde_json::from_slice::<Value>(&fs::read(path).expect("a file")).expect("JSON");
    let run = &read(machine.path("var/lib/cluster-os/rollouts.json"))[0];
    let request = json!({"run": run, "act": {"install": {"version": version, "url": "http://127.0.0.1:1/"}}});
    let gossip = read(coordinator.path("run/cluster-os/serf.json"));
    let [address, password] = ["rpc_addr", "rpc_auth"].map(|key| gossip[key].as_str().expect("a text"));
    let ask = async || {
        let mut client = Client::connect(address, password).await.ok()?;
        client.query(UPGRADE_QUERY, request.to_string().as_bytes(), &machine.name, SETTLE_TIMEOUT).await.ok()?
    };
    let answer = coordinator.namespace.enter(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        (0..3).find_map(|_| runtime.block_on(ask()))
    });
    serde_json::from_slice::<Value>(&answer.expect("an answer")).expect("a report")["phase"].clone()
}

/// Reboots a machine without a leave, so that `witness` sees it fail.
#[track_caller]
fn cut_power(machine: &Machine, witness: &Machine) {
    machine.power_off();
    let failure = format!("EventMemberFailed: {}", machine.name);
    kit::wait_until("gossip sees the machine down", EVENTUALLY, || witness.console().contains(&failure));
    machine.power_on();
}

/// Waits until the command exits or its own machine reboots. Returns the command's exit code and its output without
/// times and progress. The machine n3 loses its power during its shutdown.
#[track_caller]
fn drive_rollout(machines: &[Machine], (mut command, log): (Process, PathBuf)) -> (Option<i32>, String) {
    let mut status = None;
    let ended = within(ROLLOUT_TIMEOUT, || {
        // A shutdown here is so fast that a machine could end before it has sent the outcome of its drain. So the unit
        // `hold` delays each shutdown until the command has printed that outcome.
        let printed = fs::read_to_string(&log).expect("its log");
        for machine in machines.iter().filter(|machine| printed.contains(&format!("{} has no pods", machine.name))) {
            let held = machine.path("run/held");
            if !held.exists() {
                continue;
            }
            if machine.name == "n3" {
                cut_power(machine, &machines[0]);
            } else {
                fs::remove_file(held).expect("removed");
            }
        }
        status = command.0.try_wait().expect("its status");
        status.is_some()
    });
    let code = status.and_then(|status| status.code());
    let output = fs::read_to_string(log).expect("its log");
    assert!(ended, "it does not end: {output}");

    let lines = output.lines().filter(|line| !line.ends_with(" MB")).map(without_time);
    (code, lines.collect::<Vec<_>>().join("\n"))
}

/// Removes a duration such as ` (12 s)` from the end of a line.
fn without_time(line: &str) -> &str {
    match line.rsplit_once(" (") {
        Some((start, end)) if end.ends_with(" s)") => start,
        _ => line,
    }
}

#[test]
fn machines_are_upgraded_one_after_another() {
    need!(no_machines());
    let site = Site::new();
    let directory = &site.shared;
    kit::write_program(directory.join("k3s"), kit::fake_k3s(API));
    let machines = [1, 2, 3, 4].map(|number| match number {
        4 => k3s_agent(&site, number).container().start(),
        _ => k3s_agent(&site, number).units(HOLD).start(),
    });
    await_connected(&machines);
    // The owner runs the command on `own`. `first` and `second` are named by their order in the rollout.
    let [own, first, second, container] = machines.each_ref().map(|machine| &machine.name);
    let versions = |machines: &[Machine]| machines[..3].iter().map(Machine::version).collect::<Vec<_>>();

    // No rollout starts with a file that the operator has not signed.
    let good = upgrade(&site, "3", ": good");
    let changed =
        fs::read_to_string(directory.join("3.upgrade")).expect("an upgrade").replace("version 3", "version 4");
    let foreign = directory.join("foreign.upgrade");
    fs::write(&foreign, changed).expect("another file");
    let command = upgrade_all(&site, &machines[0], "/shared/foreign.upgrade");
    let (code, output) = drive_rollout(&machines, command);
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("its signature is not of this system's key"), "{output}");

    // The first machine rolls back, and the others stay as they are. A second rollout is refused.
    let command = upgrade_all(&site, &machines[0], &upgrade(&site, "2", "exit 1"));
    assert!(within(EVENTUALLY, || fs::read_to_string(&command.1).is_ok_and(|log| log.contains("left out"))), "no plan");
    let (code, _, err) = machines[3].shell(&format!("node-agent upgrade {good} --all"));
    assert_eq!(code, Some(1), "{err}");
    assert!(err.contains(&format!("{own} upgrades all nodes already; ")), "{err}");

    let (code, output) = drive_rollout(&machines, command);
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
    assert_eq!(replay(&machines[1], &machines[0], "2"), "idle");

    // The reboot of the coordinator ends the command.
    let command = upgrade_all(&site, &machines[0], &good);
    let (code, output) = drive_rollout(&machines, command);
    let done = |name: &str| {
        format!("{name}: 3 is installed\n{name}: {name} has no pods to move\n{name}: it runs 3, and is healthy\n")
    };
    let last = format!("{own}: {own} has no pods to move\n{own}: 3 is installed; this machine restarts now, ");
    let lines = [left_out.clone(), unchecked.to_owned(), done(first), done(second), last];
    assert!(code.is_none(), "{output}");
    assert!(output.starts_with(&lines.concat()), "{output}");
    machines[0].await_settled_on("3");
    assert_eq!(versions(&machines), ["3", "3", "3"]);
    let cordons = fs::read_to_string(directory.join("told")).expect("what Kubernetes was told");
    // Each machine has cordoned itself once. The first stayed cordoned after its rollback, because the unit k3s-node,
    // which would uncordon it, does not run here.
    assert_eq!(cordons, [first, second, own].map(|name| format!("{name} kubelet\n")).concat());

    // The hundreds of gossip queries of a rollout are not logged.
    let log = machines[1].log("gossip");
    assert!(log.contains("EventMemberJoin"), "{log}");
    assert!(!log.contains("clusteros-upgrade"), "{log}");

    // A repeated rollout has nothing to do.
    await_connected(&machines);
    let command = upgrade_all(&site, &machines[0], &good);
    let (code, output) = drive_rollout(&machines, command);
    let names = [own, first, second];
    let already: String = names.iter().map(|name| format!("{name}: has 3 already\n")).collect();
    assert_eq!((code, output), (Some(0), format!("{left_out}{already}done: 3 machines have 3")));
}
