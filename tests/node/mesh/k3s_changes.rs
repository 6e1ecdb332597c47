//! Tests how machines switch to the k3s that cluster.yaml names. A script stands in for k3s, and the units that start
//! and replace it are real.
//!
//! Tags: long

use std::fs;
use std::time::Duration;

use clusteros_init::config::auth_key::AuthKey;
use clusteros_init::k3s_policy::catalog;
use clusteros_init::upkeep::checks::Check;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::machine::site::Site;
use crate::machine::{Machine, Plan, await_connected, eventually, no_machines, succeeded};
use crate::trial::{assert_rolls_back, install_briefly};
use kit::need;

const FIRST: &str = "1.34.2";

/// The fake k3s. It lists its starts in `/shared/starts`. A version that ends in 13 exits at once, and so does any
/// version while `/shared/broken` exists. A new cluster takes its CA from `/shared/ca`. While `/shared/pods` exists, a
/// static pod runs, unless the version ends in 14.
const K3S: &str = r#"
release=${version%+*}
api_server() { exec /shared/api-server "$@"; }
answer() {
    case $2 in
    */nodes\?field*) [ ! -e /shared/pods ] || answer_as_ready "$@" ;;
    */pods\?field*) [ -e /shared/pods ] && [ "${release##*.}" != 14 ] &&
        sed 's/^{/{"items": [{"status": {"conditions": [{"type": "Ready", "status": "True"}]},/; s/$/]}/' \
            $data/agent/pod-manifests/*.json 2>/dev/null || echo '{"items": []}' ;;
    *) answer_as_ready "$@" ;;
    esac
}
start() {
    echo "$(hostname) ${release#v}" >>/shared/starts
    [ "${release##*.}" != 13 ] && [ ! -e /shared/broken ] || exit 1
    [ ! -e /shared/breaks-logins ] || chmod 777 /etc/dropbear
    write_data "$1" "$(cat $data/server/tls/server-ca.crt || get "$(joined_server)/cacerts" || cat /shared/ca || echo CA)"
    serve "$1"
}
"#;

/// A boot script that links the selected k3s into place, as `/init` does.
const BOOT: &str = r#"
touch usr/bin/conntrack
store=/var/lib/cluster-os-k3s
[ ! -e $store/selected ] || { mv usr/bin/k3s usr/bin/k3s.image && ln -s "$store/$(cat $store/selected)" usr/bin/k3s; }
"#;

/// A boot script that simulates a reinstall once the test has created `/shared/wipe`.
const WIPE: &str = "[ ! -e shared/wipe ] || rm -r shared/wipe var/lib/rancher var/lib/cluster-os/*";

/// Writes a fake k3s of this version to `/shared`, and returns a cluster.yaml that names it.
fn offer_k3s(site: &Site, version: &str) -> String {
    let script = kit::fake_k3s(&format!("version=v{version}+k3s1{K3S}"));
    kit::write_program(site.shared.join(version), &script);

    let sum = Vec::from_iter(Sha256::digest(script).iter().map(|byte| format!("{byte:02x}"))).concat();
    let binary = format!("{{source: /shared/{version}, sha256: '{sum}'}}");
    format!("{}roles: {{capabilities: {{k3s_binary: {binary}}}}}\n", site.laptop.login(&["a"]))
}

/// The plan of a machine with this role of k3s. All requirements of k3s are ignored, so that nothing on the host is
/// repaired.
fn plan(site: &Site, number: u8, role: &str) -> Plan {
    let ignored = Vec::from_iter(catalog::all().map(|entry| entry.0)).join(",");
    let units = format!(
        r#"[unit.k3s-pods]
        type = "oneshot"
        exec = ["true"]
        [unit.k3s]
        binds = ["k3s-pods"]
        exec = ["env", "NODE_K3S_IGNORE={ignored}", "node-agent", "k3s"]
        wants = ["node-agent"]
        ready = {{ probe = ["sh", "-c", "netstat -ltn | grep -q :6443"] }}
        [unit.k3s-binary]
        exec = ["node-agent", "k3s", "--fetch"]
        restart = "on-failure""#
    );

    let mut plan = site.plan(number).k3s(&format!("/shared/{FIRST}")).at_boot(BOOT).units(&units);
    plan.node_yaml = plan.node_yaml.replace("node_name: n1,", "node_name: n1, bootstrap: true,");
    plan.settings(&format!("roles: {{k3s: true, enabled: [{role}]}}"))
}

#[track_caller]
fn cluster<const N: usize>(site: &Site, roles: [&str; N]) -> [Machine; N] {
    offer_k3s(site, FIRST);
    let machines = std::array::from_fn(|index| plan(site, index as u8 + 1, roles[index]).start());
    await_connected(&machines);
    for machine in &machines {
        await_k3s(machine, FIRST);
    }
    machines
}

/// Waits until the machine runs this version of k3s.
#[track_caller]
fn await_k3s(machine: &Machine, version: &str) {
    let runs = || machine.shell("systemctl is-active k3s && wget -q -O - http://127.0.0.1:6443/version").1;
    eventually(&format!("{} runs {version}", machine.name), || runs().contains(&format!("v{version}+")));
}

/// Waits until the machine's status contains `text`.
#[track_caller]
fn await_status(machine: &Machine, text: &str) {
    eventually(&format!("{} says {text:?}", machine.name), || {
        machine.shell("node-agent status --json").1.contains(text)
    });
}

/// Publishes, through `machine`, a cluster.yaml that names this version of k3s.
fn share(site: &Site, machine: &Machine, version: &str) {
    succeeded(version, site.share("a", &[&machine.address], &offer_k3s(site, version)));
}

/// The machines that have started this version, in that order.
fn starters(site: &Site, version: &str) -> Vec<String> {
    let starts = kit::read(site.shared.join("starts")).unwrap_or_default();
    let mut names =
        Vec::from_iter(starts.lines().filter_map(|line| Some(line.strip_suffix(version)?.trim().to_owned())));
    names.dedup();
    names
}

#[track_caller]
fn first_to_try<'a>(site: &Site, machines: &'a [Machine], version: &str) -> &'a Machine {
    eventually("a machine tries it", || !starters(site, version).is_empty());
    machines.iter().find(|machine| machine.name == starters(site, version)[0]).expect("a machine")
}

#[test]
fn a_broken_k3s_stops_at_the_first_server_and_only_a_patch_release_goes_back() {
    need!(no_machines());
    let site = Site::new();
    let machines = cluster(&site, ["server"; 3]);

    share(&site, &machines[0], "1.34.13");
    machines.iter().for_each(|machine| await_status(machine, "it keeps restarting"));
    machines.iter().for_each(|machine| await_k3s(machine, FIRST));

    share(&site, &machines[0], "1.35.13");
    let stuck = first_to_try(&site, &machines, "1.35.13");
    machines.iter().for_each(|machine| await_status(machine, "It stays, because"));
    await_status(stuck, "node-agent etcd restore");
    kit::assert_contains(stuck.run("k3s --version"), "1.35.13");

    // The recovery begins with a stop of k3s. The old binary then returns, but does not start until etcd is restored.
    stuck.run("initctl stop k3s --wait");
    eventually("the old k3s is in place", || stuck.run("k3s --version").contains(FIRST));
    // The switch ends with a reload, and PID 1 refuses a request that was made for the table before.
    eventually("the switch has ended", || !stuck.run("ls /run/appliance").contains("k3s-must-restart"));
    stuck.run("initctl start k3s");
    eventually("its start is refused", || stuck.log("k3s").contains("cannot use data that 1.35.13 has run with"));
    assert_eq!(["1.34.13", "1.35.13"].map(|version| starters(&site, version).len()), [1, 1]);
}

#[test]
fn a_k3s_that_starts_no_pod_goes_back_and_reaches_no_second_machine() {
    need!(no_machines());
    let site = Site::new();
    let machines = cluster(&site, ["server", "agent"]);
    let agent = "/var/lib/rancher/k3s/agent";
    let containerd = format!("{agent}/etc/containerd");
    fs::write(site.shared.join("pods"), "").expect("a file");
    for machine in &machines {
        machine.run(&format!("mkdir -p {containerd} && echo 'sandbox = \"pause\"' >{containerd}/config.toml"));
    }

    share(&site, &machines[0], "1.34.14");
    let first = first_to_try(&site, &machines, "1.34.14");
    // The trial fails after eight minutes.
    kit::wait_until("the finding", Duration::from_secs(720), || {
        std::thread::sleep(Duration::from_secs(5));
        first.status().contains("no new pod starts on this node")
    });
    machines.iter().for_each(|machine| await_k3s(machine, FIRST));
    assert_eq!(starters(&site, "1.34.14").len(), 1);
    eventually("the probe is removed", || first.run(&format!("ls {agent}/pod-manifests")).is_empty());
}

/// Writes the list of k3s releases that each later boot finds in its image. The first version is the default.
fn write_release_list(site: &Site, versions: &[&str]) {
    let release = |version: &&str| {
        offer_k3s(site, version);
        let sum = Sha256::digest(fs::read(site.shared.join(version)).expect("a k3s"));
        let sum = Vec::from_iter(sum.iter().map(|byte| format!("{byte:02x}"))).concat();
        let binary = json!({"source": format!("http://me:secret@203.0.113.100:8080/c/{version}"), "sha256": sum});
        json!({"version": format!("v{version}+k3s1"), "binaries": {"amd64": binary, "arm64": binary}})
    };
    let list =
        json!({"default": format!("v{}+k3s1", versions[0]), "releases": Vec::from_iter(versions.iter().map(release))});
    fs::write(site.shared.join("list"), list.to_string()).expect("a list");
}

/// Starts a machine whose image has the list of releases from [`write_release_list`], and no k3s.
fn start_with_list(site: &Site, number: u8, role: &str) -> Machine {
    let image = "[ -e $store/selected ] || rm usr/bin/k3s; rm -f usr/bin/k3s.image; mkdir -p usr/share/cluster-os
        cp shared/list usr/share/cluster-os/k3s-releases.json";
    plan(site, number, role).at_boot(image).start()
}

#[track_caller]
fn power_cycle_into(machine: &Machine, version: &str) {
    machine.power_off();
    machine.power_on();
    await_k3s(machine, version);
}

#[test]
fn the_list_of_the_image_brings_k3s_and_each_patch_release_to_the_servers_first() {
    need!(no_machines());
    let site = Site::new();
    write_release_list(&site, &[FIRST]);
    let server = start_with_list(&site, 1, "server");
    await_k3s(&server, FIRST);

    write_release_list(&site, &["1.35.1", FIRST]);
    let agent = start_with_list(&site, 2, "agent");
    await_k3s(&agent, FIRST);

    write_release_list(&site, &["1.35.1", "1.34.5"]);
    power_cycle_into(&agent, FIRST);
    await_status(&agent, "the servers take k3s 1.34.5 first");
    agent.run("node-agent status --check");
    power_cycle_into(&server, "1.34.5");
    await_k3s(&agent, "1.34.5");
    assert_eq!(starters(&site, "1.34.5"), ["n1", "n2"]);

    let edit = |minor: &str| {
        site.share("a", &[&agent.address], &format!("{}k3s_version: {minor}\n", site.laptop.login(&["a"])))
    };
    let (code, _, err) = edit("1.36");
    assert_eq!(code, Some(78), "{err}");
    assert!(err.contains("lists no k3s 1.36"), "{err}");
    succeeded("the next minor version", edit("1.35"));
    await_k3s(&server, "1.35.1");
    await_k3s(&agent, "1.35.1");
    assert_eq!(starters(&site, "1.35.1"), ["n1", "n2"]);
}

#[test]
fn a_broken_patch_release_of_the_list_stops_at_the_first_server() {
    need!(no_machines());
    let site = Site::new();
    write_release_list(&site, &[FIRST]);
    let machines = [1, 2].map(|number| start_with_list(&site, number, "server"));
    machines.iter().for_each(|machine| await_k3s(machine, FIRST));

    write_release_list(&site, &["1.34.13"]);
    machines.iter().for_each(Machine::power_off);
    machines.iter().for_each(Machine::power_on);
    let first = first_to_try(&site, &machines, "1.34.13");
    await_status(first, "The previous k3s is back");
    for machine in machines.iter().filter(|machine| machine.name != first.name) {
        await_status(machine, &format!("k3s 1.34.13 has failed on {}", first.name));
    }
    machines.iter().for_each(|machine| await_k3s(machine, FIRST));
    assert_eq!(starters(&site, "1.34.13").len(), 1);

    write_release_list(&site, &["1.35.1"]);
    power_cycle_into(first, FIRST);
    await_status(first, "k3s 1.34 gets no more security fixes");
    // The other server still has the list with the broken release.
    let nodes = first.shell("node-agent nodes --json").1.replace([' ', '\n'], "");
    assert!(nodes.contains(r#""failed":{"minor":34,"patch":13"#), "{nodes}");
}

#[test]
fn a_trial_outlasts_a_power_cut() {
    need!(no_machines());
    let site = Site::new();
    let machines = cluster(&site, ["server", "agent"]);

    share(&site, &machines[0], "1.34.13");
    let server = first_to_try(&site, &machines, "1.34.13");
    server.power_off();
    server.power_on();

    await_status(&machines[1], "it keeps restarting");
    await_k3s(server, FIRST);
    assert_eq!(starters(&site, "1.34.13"), ["n1"]);
}

#[test]
fn the_server_goes_first_and_skips_no_minor_version() {
    need!(no_machines());
    let site = Site::new();
    let [server, agent] = cluster(&site, ["server", "agent"]);

    let linked = offer_k3s(&site, "1.36.1").replace("/shared/1.36.1", "http://203.0.113.100:8080/v1.36.1%2Bk3s1/k3s");
    let encrypted = site.laptop.login(&["a"]) + "k3s: {server: {secrets-encryption: true}}\n";
    for (file, remedy) in [(linked, "the newest k3s 1.35"), (encrypted, "k3s secrets-encrypt enable")] {
        let (code, _, err) = site.share("a", &[&server.address], &file);
        assert_eq!(code, Some(78), "{err}");
        assert!(err.contains(remedy), "{err}");
    }

    share(&site, &agent, "1.36.1");
    await_status(&agent, "skips a minor version");

    share(&site, &agent, "1.35.1");
    await_k3s(&agent, "1.35.1");
    assert_eq!(starters(&site, "1.35.1"), ["n1", "n2"]);
    assert!(starters(&site, "1.36.1").is_empty(), "{:?}", starters(&site, "1.36.1"));
}

#[test]
fn an_agent_waits_for_a_server_that_overrides_the_binary() {
    need!(no_machines());
    let site = Site::new();
    let mut server = plan(&site, 1, "server");
    let own = offer_k3s(&site, FIRST);
    let capabilities = own.split_once("roles: {").expect("the section").1;
    server.node_yaml = server.node_yaml.replace("[server]}\n", &format!("[server], {capabilities}"));
    let machines = [server.start(), plan(&site, 2, "agent").start()];
    machines.iter().for_each(|machine| await_k3s(machine, FIRST));

    share(&site, &machines[0], "1.35.1");
    await_status(&machines[1], "too new for a server that runs 1.34.2");
    assert!(starters(&site, "1.35.1").is_empty(), "{:?}", starters(&site, "1.35.1"));
}

#[test]
fn a_reinstalled_first_server_joins_although_it_knows_no_node() {
    need!(no_machines());
    let site = Site::new();
    offer_k3s(&site, FIRST);
    let machines = [plan(&site, 1, "server").at_boot(WIPE).start(), plan(&site, 2, "server").start()];
    let [first, second] = &machines;
    machines.iter().for_each(|machine| await_k3s(machine, FIRST));
    kit::assert_contains(first.run("cat /etc/rancher/k3s/config.yaml"), "cluster-init");

    first.power_off();
    eventually("gossip misses it", || second.run("cat /run/cluster-os/peers.json").contains("\"failed\""));
    fs::write(site.shared.join("wipe"), "").expect("a file");
    first.power_on();

    await_k3s(first, FIRST);
    let yaml = first.run("cat /etc/rancher/k3s/config.yaml");
    assert!(yaml.contains("server: \"https://"), "{yaml}");
    assert!(!yaml.contains("cluster-init"), "{yaml}");
}

#[test]
fn a_reinstalled_first_server_waits_for_a_server_that_gossip_has_forgotten() {
    need!(no_machines());
    let site = Site::new();
    offer_k3s(&site, FIRST);
    let machines = [plan(&site, 1, "server").at_boot(WIPE), plan(&site, 2, "server"), site.plan(3)].map(Plan::start);
    let [first, second, third] = &machines;
    await_connected(&machines);
    [first, second].into_iter().for_each(|machine| await_k3s(machine, FIRST));

    machines.iter().for_each(Machine::power_off);
    fs::write(site.shared.join("wipe"), "").expect("a file");
    [first, third].into_iter().for_each(Machine::power_on);
    eventually("it waits", || first.console().contains("Kubernetes may be n2; start that node"));

    second.power_on();
    await_k3s(first, FIRST);
    kit::assert_lacks(first.run("cat /etc/rancher/k3s/config.yaml"), "cluster-init");
}

/// The plan of a server that creates a Kubernetes cluster at once, without waiting for an existing one.
fn founder(site: &Site, number: u8) -> Plan {
    offer_k3s(site, FIRST);
    plan(site, number, "server").settings("k3s: {ignore: [existing-cluster]}")
}

#[track_caller]
fn reboot(machine: &Machine) {
    let boots = machine.boots().len();
    machine.shell("initctl reboot");
    eventually("the next boot", || machine.boots().len() > boots && machine.is_settled());
}

#[test]
fn a_first_server_with_a_join_key_or_seeds_waits_for_its_cluster() {
    need!(no_machines());
    let site = Site::new();
    let first = founder(&site, 1).start();
    await_k3s(&first, FIRST);
    first.power_off();

    let [mut invited, seeded] = [2, 3].map(|number| {
        let mut plan = plan(&site, number, "server");
        plan.node_yaml = plan.node_yaml.replace("discovery: {", "discovery: {bootstrap: true, ");
        plan
    });
    let key = AuthKey::Cluster(crate::router::KEY.to_vec().into());
    let join_key = AuthKey::for_invitation(None, key.gossip_key(), key.token());
    invited.node_yaml = invited.node_yaml.replace(key.text().as_str(), &join_key.text());

    let seeded = seeded.start();
    eventually("the long wait", || seeded.console().contains("has 300 s to find this node"));
    drop(seeded);
    let invited = invited.start();
    eventually("the long wait", || invited.console().contains("has 300 s to find this node"));

    first.power_on();
    await_k3s(&invited, FIRST);
    kit::assert_lacks(invited.run("cat /etc/rancher/k3s/config.yaml"), "cluster-init");
}

#[test]
fn a_second_kubernetes_is_joined_by_no_node_and_the_remedy_ends_it() {
    need!(no_machines());
    let [old_ca, new_ca] =
        [include_str!("../k3s/client-kubelet.crt"), include_str!("../k3s/client-kubelet-with-id.crt")];
    let site = Site::new();
    let start_founder = |number, ca| {
        fs::write(site.shared.join("ca"), ca).expect("a file");
        let mut plan = founder(&site, number).settings(&site.alerts());
        // n2 gets no seed, so it starts alone and founds a Kubernetes cluster of its own.
        plan.node_yaml = plan.node_yaml.replace("n2, bootstrap_peers: [203.0.113.1]", "n2, bootstrap: true");
        let machine = plan.start();
        await_k3s(&machine, FIRST);
        machine
    };
    let machines = [start_founder(1, new_ca), start_founder(2, old_ca), plan(&site, 3, "agent").start()];
    let [new, old, agent] = &machines;
    await_k3s(agent, FIRST);

    old.run(&format!("node-agent join {}", new.address));
    await_connected(&machines);
    let text = "two Kubernetes clusters: that of n1 is newer than that of n2";
    [new, old].into_iter().for_each(|machine| await_status(machine, text));
    site.receiver.await_post(text);

    // Without its CA the agent counts as a new node. It must join the older cluster, although the server that it has
    // stored is that of the newer one.
    agent.run("rm /var/lib/rancher/k3s/agent/server-ca.crt && initctl restart k3s --wait");
    assert_eq!(agent.run("cat /var/lib/rancher/k3s/agent/server-ca.crt"), old_ca);
    old.run("initctl restart k3s --wait");
    kit::assert_contains(old.run("cat /etc/rancher/k3s/config.yaml"), "cluster-init");

    let status = new.shell("node-agent status --json").1;
    let (_, advice) = status.split_once("its servers, type: ").expect(&status);
    let (remedy, _) = advice.split_once('"').expect(&status);
    for command in remedy.split("; then on each: ") {
        new.run(command);
    }
    eventually("it joins the older cluster", || new.shell("cat /var/lib/rancher/k3s/agent/server-ca.crt").1 == old_ca);
    eventually("the finding ends", || !(new.status() + &old.status()).contains("two Kubernetes"));
}

#[test]
fn an_outdated_record_of_the_k3s_version_does_not_block_the_start() {
    need!(no_machines());
    let site = Site::new();
    offer_k3s(&site, "1.36.1");
    let machine = founder(&site, 1).at_boot("[ ! -e shared/newer ] || ln -sf /shared/1.36.1 usr/bin/k3s").start();
    await_k3s(&machine, FIRST);

    fs::write(site.shared.join("newer"), "").expect("a file");
    reboot(&machine);
    eventually("the refusal", || machine.console().contains("skips a minor version"));

    // Seals the record of the version as 0.4.1 does, and starts k3s without updating it, as 0.2.0 does.
    machine.run("cd /var/lib/rancher/k3s && cp agent/client-kubelet.crt clusteros-setup.seal");
    machine.run("initctl stop k3s --wait");
    let _k3s = machine.spawn("k3s server");
    eventually("it runs", || machine.shell("netstat -ltn | grep -q :6443").0 == Some(0));
    reboot(&machine);
    await_k3s(&machine, "1.36.1");
    await_status(&machine, "k3s has started unchecked");
    machine.run("test ! -e /var/lib/rancher/k3s/clusteros-setup.seal");
}

#[test]
fn an_image_whose_own_k3s_is_refused_is_rolled_back() {
    need!(no_machines());
    let site = Site::new();
    offer_k3s(&site, "1.36.1");
    let machine = founder(&site, 1).start();
    await_k3s(&machine, FIRST);

    install_briefly(&site, &machine, "2", "ln -sf /shared/1.36.1 usr/bin/k3s");
    let told = assert_rolls_back(&machine, "2", Check::K3sSupply);
    assert!(told.contains("first upgrade to the newest k3s 1.35"), "{told}");
    await_k3s(&machine, FIRST);
    assert!(starters(&site, "1.36.1").is_empty(), "{:?}", starters(&site, "1.36.1"));
}

/// Gives the machine another address, by appending a 0 to the old one.
fn change_address(machine: &Machine) {
    let old = &machine.address;
    machine.run(&format!(
        "ip address del {old}/24 dev wire && ip address add {old}0/24 dev wire &&
        ip route replace default via 203.0.113.100"
    ));
}

#[test]
fn a_k3s_restart_that_breaks_logins_is_reported() {
    need!(no_machines());
    let site = Site::new();
    let machine = founder(&site, 1).start();
    await_k3s(&machine, FIRST);

    fs::write(site.shared.join("breaks-logins"), "").expect("a file");
    change_address(&machine);
    let is_reported = || machine.status().contains("postpone that: a login by SSH fails");
    // The trial fails after eight minutes.
    kit::wait_until("the finding", Duration::from_secs(720), || {
        std::thread::sleep(Duration::from_secs(5));
        is_reported()
    });

    machine.run("chmod 700 /etc/dropbear");
    eventually("the finding ends", || !is_reported());
}

#[test]
fn a_failed_restart_for_a_new_address_is_reported_and_holds_back_the_next_node() {
    need!(no_machines());
    let site = Site::new();
    let machines = [founder(&site, 1), plan(&site, 2, "agent")].map(|plan| plan.settings(&site.alerts()).start());
    let [server, agent] = &machines;
    await_connected(&machines);
    machines.iter().for_each(|machine| await_k3s(machine, FIRST));

    fs::write(site.shared.join("broken"), "").expect("a file");
    change_address(agent);
    site.receiver.await_post("since its restart for a new address");

    await_connected(&machines);
    change_address(server);
    eventually("the server waits", || {
        server.log("node-agent").contains("n2 has no working k3s since the same restart")
    });
    await_k3s(server, FIRST);

    fs::remove_file(site.shared.join("broken")).expect("removed");
    agent.run("initctl restart k3s --wait");
    eventually("the finding ends", || !agent.status().contains("since its restart"));
}
