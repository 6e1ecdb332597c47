//! Tests [machines](crate::machine) from the owner's computer: by SSH, by the channel, and by the alerts that arrive.

use std::os::unix::fs::symlink;

use clusteros_init::findings::Kind;

use crate::machine::site::Site;
use crate::machine::{Machine, await_connected, eventually, image, no_machines, succeeded};
use kit::need;

/// An image without gossipd. Its trial fails after 5 s instead of ten minutes.
const BROKEN: &str = r#"rm usr/bin/gossipd
sed -i 's/"trial-boot"/&, "5"/' etc/cluster-os/units.d/40-upgrade.toml"#;

pub fn logs_in(site: &Site, key: &str, machine: &Machine) -> bool {
    let (code, name, _) = site.ssh(key, machine, "hostname");
    code == Some(0) && name.trim() == machine.name
}

pub fn is_refused(site: &Site, key: &str, machine: &Machine) -> bool {
    let (code, _, error) = site.ssh(key, machine, "true");
    code == Some(255) && error.contains("Permission denied (publickey)")
}

#[test]
fn only_the_owners_key_logs_in_also_after_cluster_yaml_has_replaced_it() {
    need!(no_machines());
    let site = Site::new();
    let machines = [1, 2].map(|number| site.plan(number).start());
    let [first, second] = &machines;
    await_connected(&machines);
    for machine in &machines {
        eventually("a logs in", || logs_in(&site, "a", machine));
        assert!(is_refused(&site, "b", machine));
    }

    succeeded("adding b", site.share("a", &[&first.address], &site.laptop.login(&["a", "b"])));
    eventually("the other machine follows", || second.log("node-agent").contains(" is applied"));
    succeeded("removing a", site.share("b", &["-J", &first.address, "n2.mesh"], &site.laptop.login(&["b"])));
    for machine in &machines {
        eventually("a is refused", || is_refused(&site, "a", machine));
        assert!(logs_in(&site, "b", machine));
    }

    // No peer can bring the change back after this power cut.
    machines.iter().for_each(Machine::power_off);
    assert!(!logs_in(&site, "b", second));
    second.power_on();
    eventually("b logs in after the boot", || logs_in(&site, "b", second));
    assert!(is_refused(&site, "a", second));
}

/// Tags: long
#[test]
fn a_good_release_is_kept_and_a_broken_one_is_rolled_back_and_reported() {
    need!(no_machines());
    let site = Site::new();
    let machine = site.plan(1).settings(&site.alerts()).settings(&site.channel("0s")).start();
    let ssh = |script| succeeded(script, site.ssh("a", &machine, script));
    eventually("the first heartbeat", || site.receiver.heartbeats() > 0);

    // The agent would read the channel only after an hour, so the test runs the command. It is repeated, because it
    // fails while the agent runs the same command.
    let install = |version: &str, image| {
        site.release("a", version, image);
        eventually("the release boots", || {
            site.ssh("a", &machine, "node-agent upgrade --channel");
            machine.boots().iter().any(|booted| booted == version)
        });
    };
    install("2", "echo two >etc/release");
    site.receiver.await_post("the upgrade to 2 is done");
    kit::assert_contains(ssh("initctl logs upgrade"), "2 is marked good");

    install("3", BROKEN);
    site.receiver.await_post("n1: rolled back from 3 to 2");
    machine.await_posted(&Kind::Upgrade);
    machine.await_posted(&Kind::Rollback);
    assert_eq!(machine.boots(), ["1", "2", "3", "3", "3", "2"]);
    assert_eq!(ssh("cat /etc/release"), "two\n");
    let status = ssh("node-agent status");
    assert!(status.lines().any(|line| line.contains("3 did not become good") && line.contains("gossip")), "{status}");
}

#[test]
fn an_upgrade_replaces_the_programs_of_another_directory() {
    need!(no_machines());
    let site = Site::new();
    let tested = image::tested_programs();
    for name in ["clusteros-init", "initctl", "gossipd", "node-agent", "applianced"] {
        symlink(tested.join(name), site.shared.join(name)).expect("a program");
    }
    // The appended bytes mark this logd, and do not change what it does.
    let logd = std::fs::read(tested.join("logd")).expect("logd");
    kit::write_program(site.shared.join("logd"), [&logd[..], b"other"].concat());

    let mut plan = site.plan(1);
    plan.image = image::with_programs(&site.shared);
    let machine = plan.start();
    let mark = || machine.run("tail -c 5 /proc/$(pidof logd)/exe");
    machine.await_settled_on("1");
    assert_eq!(mark(), "other");

    site.release("a", "2", ":");
    machine.run("cat /shared/new.upgrade /shared/new.upgrade.sig >/tmp/signed && node-agent upgrade /tmp/signed");
    machine.shell("initctl reboot");
    machine.await_settled_on("2");
    assert_ne!(mark(), "other");
}

#[test]
fn an_edit_tests_its_new_urls_and_a_wrong_one_is_a_finding() {
    need!(no_machines());
    let site = Site::new();
    let machine = site.plan(1).start();
    eventually("a logs in", || logs_in(&site, "a", &machine));
    let share = |settings: String| {
        succeeded("an edit", site.share("a", &[&machine.address], &(site.laptop.login(&["a"]) + &settings)))
    };

    // A first cluster.yaml is always applied on trial. This edit gets that out of the way.
    share(String::new());
    let said = share(site.alerts().replace("/alert", "/alert/404") + &site.channel("3d"));
    assert!(said.contains("warning: a test alert to the new alerts.url has failed"), "{said}");
    assert!(said.contains("warning: unable to read the channel"), "{said}");
    assert!(!said.contains("secret"), "{said}");
    machine.await_finding("a test alert to the new alerts.url has failed");
    machine.await_finding("unable to use the upgrade channel");

    let said = share(site.alerts() + &site.channel("3d"));
    assert!(!said.contains("warning: a test alert"), "{said}");
    assert!(!said.contains("unable to read the channel"), "{said}");
    assert!(!machine.status().contains("a test alert"), "{}", machine.status());
}

/// Tags: long
#[test]
fn a_failed_test_post_is_repeated_and_is_no_alert_once_it_has_arrived() {
    need!(no_machines());
    let site = Site::new();
    let machine = site.plan(1).start();
    eventually("a logs in", || logs_in(&site, "a", &machine));
    let share = |settings: String| {
        succeeded("an edit", site.share("a", &[&machine.address], &(site.laptop.login(&["a"]) + &settings)))
    };
    share(String::new());

    // The first connection to the receiver is refused.
    let rule = format!("tcp dport {} tcp flags syn numgen inc mod 9999 0 reject with tcp reset", site.receiver.port);
    machine.run(&format!("nft 'table inet fault {{ chain c {{ type filter hook output priority -10; {rule}; }}; }}'"));
    let said = share(site.alerts());
    assert!(said.contains("warning: a test alert to the new alerts.url has failed"), "{said}");

    site.receiver.await_post("This is a test");
    eventually("the end of the finding", || !machine.status().contains("a test alert"));
    assert_eq!(site.receiver.posts("has failed"), [""; 0]);
}

/// Tags: long
#[test]
fn a_power_cut_alerts_although_shutdowns_are_muted_and_removal_closes_the_alert() {
    need!(no_machines());
    let site = Site::new();
    let machines = [1, 2].map(|number| site.plan(number).settings(&site.alerts()).start());
    let [first, second] = &machines;
    await_connected(&machines);
    eventually("the first heartbeat", || site.receiver.heartbeats() > 0);
    assert_eq!(first.shell("node-agent alerts mute n2/mising").0, Some(1));
    first.run("node-agent alerts mute n2/missing/shutdown");

    second.power_off();
    site.receiver.await_post("n2: missing; check its power");
    first.run("node-agent remove n2");
    first.await_finding("accepts a repair stick");
    let heartbeats = site.receiver.heartbeats();
    eventually("two more rounds", || site.receiver.heartbeats() > heartbeats + 1);
    assert!(!first.run("node-agent alerts").contains("open: "), "{}", first.run("node-agent alerts"));
}
