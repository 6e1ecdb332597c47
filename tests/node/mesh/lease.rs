//! Tests that settings which restart k3s reach one machine at a time, spare etcd's quorum, and stop at the first failure.
//! A script stands in for k3s. It records each start, and exits at the value `tpyo`.
//!
//! Tags: long

use std::fs;

use crate::machine::site::Site;
use crate::machine::{Machine, await_connected, eventually, no_machines, succeeded};
use kit::need;
use kit::write_program;

/// The fake k3s. With `tpyo` it exits, unless `/shared/tolerant` exists.
const K3S: &str = r#"
answer() { case $* in "GET /api/v1/nodes/"*) ;; *) exit 1 ;; esac; }
start() {
    value=$(grep -o 'tpyo\|native' /etc/cluster-os/node.yaml)
    echo "$(cat /etc/name) $value" >>/shared/starts
    [ "$value" != tpyo ] || [ -e /shared/tolerant ] && exec sleep 9999
    exit 1
}
"#;

const UNITS: &str = r#"printf '%s\n' '[unit.k3s]' 'exec = ["k3s", "agent"]' '[unit.k3s-pods]' 'exec = ["sleep", "9999"]' \
    >>etc/cluster-os/units.toml"#;

#[track_caller]
fn start<const N: usize>(site: &Site, roles: [&str; N]) -> [Machine; N] {
    write_program(site.shared.join("k3s"), kit::fake_k3s(K3S));
    let machines = std::array::from_fn(|at| {
        site.plan(at as u8 + 1)
            .settings(&format!("roles: {{k3s: true, enabled: [{}]}}", roles[at]))
            .settings(&site.alerts())
            .k3s("/shared/k3s")
            .api()
            .at_boot(&format!("{UNITS}\necho n{} >etc/name", at + 1))
            .at_boot(if roles[at] == "server" { "mkdir -p var/lib/rancher/k3s/server/db/etcd/member/wal" } else { "" })
            .start()
    });
    await_connected(&machines);
    machines
}

/// Publishes a version of cluster.yaml with these SSH keys, and with `value` as the snapshotter of k3s. Returns the
/// output of the command.
fn share(site: &Site, machine: &Machine, keys: &[&str], value: &str) -> String {
    let file = format!("{}k3s: {{agent: {{snapshotter: {value}}}}}\n", site.laptop.login(keys));
    succeeded("the version", site.share("a", &[&machine.address], &file))
}

/// The machines whose k3s has started with `value`, in their order.
fn started_with(site: &Site, value: &str) -> Vec<String> {
    let all = kit::read(site.shared.join("starts")).unwrap_or_default();
    let mut names = Vec::from_iter(all.lines().filter_map(|line| Some(line.strip_suffix(value)?.trim().to_owned())));
    names.dedup();
    names
}

#[track_caller]
fn await_status(machine: &Machine, text: &str) {
    eventually(&format!("{} says {text:?}", machine.name), || machine.status().contains(text));
}

/// Tags: host
#[test]
fn a_wrong_option_stops_at_the_first_machine_and_no_change_of_keys_brings_it_back() {
    need!(no_machines());
    let site = Site::new();
    let [agent, server] = start(&site, ["compute", "server"]);

    share(&site, &agent, &["a", "b"], "tpyo");
    let failure = "version 1 (k3s.agent.snapshotter) has failed on n2: the unit k3s keeps restarting";
    [&agent, &server].into_iter().for_each(|machine| await_status(machine, failure));
    eventually("k3s runs again", || {
        server.shell("initctl status k3s && ! grep tpyo /etc/cluster-os/node.yaml").0 == Some(0)
    });
    assert_eq!(started_with(&site, "tpyo"), ["n2"]);

    fs::remove_file(site.shared.join("starts")).expect("the starts");
    share(&site, &server, &["a"], "tpyo");
    for machine in [&agent, &server] {
        eventually("the removed key is refused", || site.ssh("b", machine, "true").0 != Some(0));
        await_status(machine, failure);
    }
    site.receiver.await_post(failure);
    assert_eq!(started_with(&site, "tpyo"), [""; 0]);
}

#[test]
fn a_stopped_version_outlasts_a_power_cut_and_is_tried_again_on_request() {
    need!(no_machines());
    let site = Site::new();
    let [server] = start(&site, ["server"]);
    share(&site, &server, &["a"], "tpyo");
    await_status(&server, "has failed on n1");

    server.power_off();
    fs::write(site.shared.join("tolerant"), "").expect("a file");
    server.power_on();
    await_status(&server, "has failed on n1");
    eventually("a login", || site.ssh("a", &server, "true").0 == Some(0));

    let said = share(&site, &server, &["a"], "tpyo");
    assert!(said.contains("this file is unchanged, so one machine tries it again"), "{said}");
    eventually("it is applied", || server.log("node-agent").contains("is applied"));
}

#[test]
fn a_wrong_option_in_node_yaml_is_rolled_back_in_spite_of_a_power_cut() {
    need!(no_machines());
    let site = Site::new();
    let [server] = start(&site, ["server"]);
    server.run("(cat /config/node.yaml; echo 'k3s: {agent: {snapshotter: tpyo}}') | node-agent config apply -");
    await_status(&server, "a change of node.yaml is on trial");

    server.power_off();
    server.power_on();
    await_status(&server, "a change of node.yaml was rolled back: the unit k3s");
    eventually("the former file is back", || {
        server.shell("grep tpyo /config/failed.yaml && ! grep tpyo /config/node.yaml && initctl status k3s").0
            == Some(0)
    });
}

#[test]
fn no_server_restarts_while_one_of_three_is_off() {
    need!(no_machines());
    let site = Site::new();
    let machines = start(&site, ["server"; 3]);
    machines[2].power_off();
    machines[..2].iter().for_each(|machine| await_status(machine, "failed"));

    share(&site, &machines[0], &["a"], "native");
    machines[..2].iter().for_each(|machine| await_status(machine, "etcd would lose its quorum without this server"));
    let edit = "(cat /config/node.yaml; echo 'k3s: {server: {v: 1}}') | node-agent config apply -";
    let (code, _, error) = machines[0].shell(edit);
    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("etcd would lose its quorum"), "{error}");
    assert!(error.contains("--force"), "{error}");
    assert_eq!(started_with(&site, "native"), [""; 0]);

    let network = "(cat /config/node.yaml; echo 'network: {mtu: 1400}') | node-agent config apply -";
    let (code, _, error) = machines[0].shell(network);
    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("etcd would lose its quorum"), "{error}");
    machines[0].run(&format!("{network} --force && node-agent config apply /config/node.yaml"));

    machines[2].power_on();
    for count in 1..=3 {
        eventually("the next server", || started_with(&site, "native").len() >= count);
        let applied = machines.iter().filter(|machine| machine.log("node-agent").contains("is applied")).count();
        // Only the server that has restarted last may still be on trial.
        assert!(applied + 1 >= count, "a server has restarted during the trial of another: {applied} of {count}");
    }
}
