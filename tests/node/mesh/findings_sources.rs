//! Tests the findings that come from a node's stored state and its disks, on [machines](crate::machine).

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::machine::site::Site;
use crate::machine::{Machine, await_connected, eventually, no_machines, succeeded};
use kit::need;

const CRASH: &str = "without a shutdown";
const STATE: &str = "/var/lib/cluster-os";

/// A script that fakes five disks: one that fails (sda), one that is too warm (nvme0n1), and three without a SMART
/// verdict: a real disk (sdb), a stick (sdc), and a virtual disk (sdd).
const DISKS: &str = r#"
for name in sda sdb sdc sdd nvme0n1; do mkdir -p /sys/block/$name/device; touch /dev/$name; done
echo 1 >/sys/block/sdc/removable
echo QEMU >/sys/block/sdd/device/vendor
cat >/usr/bin/smartctl <<'END'
#!/bin/sh
case $* in
*sda) echo '{"model_name": "WD", "serial_number": "7", "smart_status": {"passed": false}}' ;;
*nvme0n1) echo '{"smart_status": {"passed": false, "nvme": {"value": 2}}, "temperature": {"current": 85}}' ;;
esac
END
chmod +x /usr/bin/smartctl"#;

/// A script that fakes what `/init` copies out of pstore after a kernel panic.
const PANIC: &str = r"mkdir /run/appliance/pstore
printf 'Panic#1 Part1\n<0>[ 9.1] Kernel panic - not syncing: test\n' >/run/appliance/pstore/dmesg-efi-1";

#[track_caller]
fn await_status(machine: &Machine, text: &str) {
    eventually(&format!("the status has {text:?}"), || machine.status().contains(text));
}

#[track_caller]
fn await_status_without(machine: &Machine, text: &str) {
    eventually(&format!("the status lacks {text:?}"), || {
        let status = machine.status();
        status.contains(&machine.name) && !status.contains(text)
    });
}

#[track_caller]
fn reboot(machine: &Machine) {
    let boots = machine.boots().len();
    machine.shell("initctl reboot");
    eventually("the next boot", || machine.boots().len() > boots && machine.is_settled());
}

/// Reboots with another `auth_key`. These machines cannot store the result of `config edit`.
#[track_caller]
fn set_key(machine: &Machine, key: &str) {
    let file = machine.disk.join("config/node.yaml");
    let text = kit::read(&file).expect("node.yaml");
    let old = text.split("auth_key: ").nth(1).and_then(|rest| rest.split('}').next()).expect("a key");
    fs::write(file, text.replace(old, &format!("'{key}'"))).expect("node.yaml");
    reboot(machine);
}

#[test]
fn each_kind_is_in_the_status_in_nodes_and_in_a_post() {
    need!(no_machines());
    let site = Site::new();
    let machines = [site.plan(1).settings(&site.alerts()).at_boot(DISKS).at_boot(PANIC).start(), site.plan(2).start()];
    let [machine, stolen] = &machines;
    await_connected(&machines);
    [CRASH, "repair stick", "damaged"].iter().for_each(|text| await_status_without(machine, text));

    stolen.power_off();
    machine.run(&format!("node-agent expel n2 && echo '[1,' >{STATE}/rollouts.json"));
    machine.power_off();
    machine.power_on();

    for text in [
        "without a shutdown: its kernel crashed: Kernel panic - not syncing: test",
        "rollouts.json is damaged",
        "the disk /dev/sda (WD 7) fails its SMART check",
        "is too warm: 85 C",
    ] {
        await_status(machine, text);
        machine.await_finding(text);
        eventually(&format!("nodes has {text:?}"), || machine.shell("node-agent nodes").1.contains(text));
        site.receiver.await_post(text);
    }

    machine.await_finding("accepts a repair stick with a key that the expelled n2 knew");
    kit::assert_lacks(machine.run("node-agent alerts"), "repair stick");

    let status = machine.status();
    assert!(status.contains("/dev/sdb gives no SMART verdict"), "{status}");
    assert_eq!(["no SMART verdict", "replace it", CRASH].map(|text| status.matches(text).count()), [1; 3], "{status}");
    assert!(site.receiver.posts("no SMART verdict").is_empty(), "{:?}", site.receiver.posts("no SMART verdict"));
}

/// Tags: long
#[test]
fn a_reboot_is_no_crash_and_keeps_a_failed_job_and_a_read_only_disk_hides_nothing() {
    need!(no_machines());
    let site = Site::new();
    let job = "[unit.backup]\ntype = 'oneshot'\nexec = ['test', '-e', '/var/works']\nschedule = '0 0 29 2 *'";
    let node = site.plan(1).container().units(job).start();
    let kill_agent = || {
        let command = "initctl status --json node-agent";
        let status: serde_json::Value = serde_json::from_str(&node.shell(command).1).expect("a status");
        let units = status["units"].as_array().expect("units");
        let agent = units.iter().find(|unit| unit["name"] == "node-agent").expect("the agent");
        node.run(&format!("kill -KILL {} && rm /run/cluster-os/peers.json", agent["pid"]));
        eventually("the next agent", || node.is_settled());
    };
    eventually("the boot", || node.is_settled());

    kill_agent();
    node.shell("initctl start backup");
    await_status(&node, "the last run of the job backup has failed");
    reboot(&node);
    await_status(&node, "the last run of the job backup has failed, before this boot");

    node.run("touch /var/works && initctl start backup");
    await_status_without(&node, "backup");
    reboot(&node);
    await_status_without(&node, "backup");
    await_status_without(&node, CRASH);

    node.power_off();
    node.power_on();
    eventually("the boot", || node.is_settled());
    await_status(&node, "it crashed, was killed or lost power");

    node.run(&format!("mount --bind {STATE} {STATE} && mount -o remount,bind,ro {STATE}{DISKS}"));
    kill_agent();
    await_status(&node, "fails its SMART check");
    assert!(!node.path("var/lib/cluster-os/smart.json").exists());
}

/// Tags: long
#[test]
fn a_damaged_ledger_stops_the_channel_until_the_owner_removes_it() {
    need!(no_machines());
    let site = Site::new();
    let machine = site.plan(1).settings(&site.channel("0s")).start();
    machine.await_settled_on("1");
    machine.run(&format!("echo broken >{STATE}/upgrade-ledger.json"));
    site.release("a", "2", ":");

    let refuses =
        || (machine.shell("node-agent upgrade --channel").2 + &machine.console()).contains("begins no upgrade");
    eventually("the refusal", refuses);
    assert!(machine.status().contains("/c: this machine has lost the list of blocked"), "{}", machine.status());
    await_status(&machine, &format!("rm -r {STATE}/upgrade-ledger.damaged"));
    assert_eq!(machine.run(&format!("cat {STATE}/upgrade-ledger.damaged")), "broken\n");
    assert_eq!(machine.run("ls /esp/loader/entries").lines().count(), 1);

    machine.run(&format!("rm -r {STATE}/upgrade-ledger.damaged"));
    machine.await_settled_on("2");
    ["damaged", CRASH].iter().for_each(|text| await_status_without(&machine, text));
}

/// Tags: long
#[test]
fn a_machine_that_has_left_sends_nothing_and_the_new_key_ends_the_leak() {
    need!(no_machines());
    let site = Site::new();
    // Plans a machine whose two URLs for alerts end with `path`.
    let with_urls =
        |number, path: &str| site.plan(number).settings(&site.alerts().replace("', ", &format!("{path}', ")));
    let machines =
        [with_urls(1, "/home"), site.plan(2), with_urls(3, "/own"), with_urls(4, "/own")].map(|it| it.start());
    let [home, by_cluster_yaml, by_node_yaml, _expelled] = &machines;
    await_connected(&machines);
    succeeded("sharing", site.share("a", &[&home.address], &(site.laptop.login(&["a", "b"]) + &site.alerts())));
    eventually("n2 follows", || by_cluster_yaml.log("node-agent").contains(" is applied"));

    home.run("node-agent expel n4");
    for (machine, key) in [(by_cluster_yaml, [2; 32]), (by_node_yaml, [3; 32])] {
        set_key(machine, &STANDARD.encode(key));
        await_status(machine, "sends nothing to alerts.url and alerts.heartbeat of its former cluster");
        kit::assert_contains(machine.shell("node-agent alerts test").2, "former cluster");
    }

    // Counts the requests to the URLs of the machine `home`, or to all other URLs.
    let count_requests =
        |is_home| site.receiver.requests().iter().filter(|(head, _)| head.contains("/home") == is_home).count();
    let home_requests = || count_requests(true);
    let other_requests = || count_requests(false);
    let of_others = other_requests();
    await_status(home, "repair stick");
    set_key(home, home.run("node-agent invite --env | sed -n 's/^CLUSTER_AUTH_KEY=//p'").trim());
    await_status_without(home, "repair stick");

    // Four more requests of the remaining machine show that enough time has passed for the others to send theirs.
    let of_home = home_requests();
    eventually("the cluster's own requests", || home_requests() >= of_home + 4);
    assert_eq!(other_requests(), of_others);

    by_node_yaml.run(&format!("rm {STATE}/alert-urls.json"));
    eventually("the kept URLs are used", || other_requests() > of_others);
}
