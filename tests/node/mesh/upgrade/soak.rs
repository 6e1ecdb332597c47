//! Tests releases that fail after their trial boot, or seem to.
//!
//! Tags: long

use std::fs;
use std::time::{Duration, Instant};

use clusteros_init::upkeep::upgrade::harm::GIVE_UP;

use crate::machine::site::Site;
use crate::machine::{Machine, await_connected, eventually, no_machines};
use kit::need;

const SOAK: Duration = Duration::from_secs(90);

/// Starts a cluster with alerts and a short soak.
#[track_caller]
fn start<const N: usize>(site: &Site, numbers: [u8; N]) -> [Machine; N] {
    let channel = site.channel("0s").replace("soak: 0s", &format!("soak: {}s", SOAK.as_secs()));
    let machines = numbers.map(|number| site.plan(number).settings(&site.alerts()).settings(&channel).start());
    await_connected(&machines);
    machines
}

/// Publishes a release, and waits until its soak has begun on a machine.
#[track_caller]
fn begin_soak<'a>(site: &Site, machines: &'a [Machine], version: &str) -> &'a Machine {
    // A rollback must work although the previous image lacks this unit.
    site.release("a", version, r#"printf '[unit.new]\nexec = ["sleep", "9999"]\n' >etc/cluster-os/units.d/new.toml"#);
    let first = || machines.iter().find(|machine| machine.version() == version);
    eventually("the release boots", || {
        machines[0].shell("node-agent upgrade --channel");
        first().is_some()
    });

    let first = first().expect("a machine");
    eventually("its soak", || first.shell("grep running /var/lib/cluster-os/upgrade-soak.json").0 == Some(0));
    first
}

#[test]
fn a_release_that_loses_gossip_late_is_rolled_back_and_a_good_one_spreads_after_its_soak() {
    need!(no_machines());
    let site = Site::new();
    let machines = start(&site, [1, 2]);

    let victim = begin_soak(&site, &machines, "2");
    victim.shell("rm /usr/bin/gossipd /usr/bin/node-agent; killall -KILL gossipd node-agent");
    site.receiver.await_post("rolled back from 2 to 1 during its soak");
    assert_eq!(victim.boots(), ["1", "2", "1"]);

    begin_soak(&site, &machines, "3");
    let began = Instant::now();
    eventually("the second machine", || machines.iter().all(|machine| machine.version() == "3"));
    assert!(began.elapsed() > SOAK * 3 / 4, "{:?}", began.elapsed());
    site.receiver.await_post("the upgrade to 3 is done: 2 of 2");
    assert_eq!(machines.iter().flat_map(Machine::boots).filter(|version| version == "2").count(), 1);
}

#[test]
fn an_outage_during_the_soak_bars_no_release_and_the_owner_need_not_wait_for_the_second_try() {
    need!(no_machines());
    let site = Site::new();
    let channel = site.channel("0s").replace("soak: 0s", "soak: 40s");
    let sync = "[unit.sync]\nexec = ['sh', '-c', 'while [ ! -e /shared/nas-is-off ]; do sleep 1; done; exit 1']";
    let machines = [site.plan(1).settings(&site.alerts()).settings(&channel).units(sync).start()];
    let machine = begin_soak(&site, &machines, "2");

    fs::write(site.shared.join("nas-is-off"), "").expect("a mark");
    eventually("the rollback", || machine.version() == "1");
    fs::remove_file(site.shared.join("nas-is-off")).expect("a mark");
    let post = site.receiver.await_post("rolled back from 2 to 1 during its soak");
    assert!(post.contains("tries once more after a day"), "{post}");
    machine.await_settled_on("1");
    kit::assert_lacks(machine.run("cat /var/lib/cluster-os/upgrade-ledger.json"), r#""barred":["2"]"#);

    let _command = machine.spawn("exec node-agent upgrade --channel --now --yes");
    machine.await_settled_on("2");
    assert_eq!(machine.boots(), ["1", "2", "1", "2"]);
}

#[test]
fn a_slow_shutdown_keeps_the_release_for_which_it_reboots() {
    need!(no_machines());
    let site = Site::new();
    // The stop of this unit kills the owner's command, as the end of the owner's SSH session would. The agent still
    // runs, and looks for an abandoned image once a minute and whenever its ledger is written. So the stop also
    // rewrites the ledger each second.
    let database = "[unit.db]
        exec = ['sleep', '9999']
        needs = ['node-agent']
        stop = ['sh', '-ec', '''
            kill -KILL $(cat /run/command.pid)
            cd /var/lib/cluster-os
            for second in $(seq 15); do
                cp -p upgrade-ledger.json copy
                mv copy upgrade-ledger.json
                sleep 1
            done''']
        stop-timeout = '30s'";
    let machine = site.plan(1).settings(&site.channel("0s")).units(database).start();
    machine.await_settled_on("1");
    eventually("the database is up", || machine.shell("initctl status db").0 == Some(0));

    site.release("a", "2", ":");
    machine.shell("node-agent upgrade --channel & echo $! >/run/command.pid; wait");
    eventually("the reboot", || machine.boots().len() > 1);

    assert_eq!(machine.boots(), ["1", "2"], "{}", machine.console());
}

#[test]
fn a_machine_that_keeps_crashing_in_the_soak_rolls_back() {
    need!(no_machines());
    let site = Site::new();
    let machines = start(&site, [1]);
    let machine = begin_soak(&site, &machines, "2");

    for boots in [3, 4] {
        machine.await_settled_on("2");
        machine.power_off();
        machine.power_on();
        eventually("the next boot", || machine.boots().len() >= boots);
    }
    site.receiver.await_post("during its soak: the machine crashed or lost power 2 times");
    assert_eq!(machine.boots(), ["1", "2", "2", "2", "1"]);
    assert!(machine.status().contains("lost power 2 times; the cause may be another"), "{}", machine.status());
}

#[test]
fn a_held_release_is_barred_when_the_owner_installs_another() {
    need!(no_machines());
    let site = Site::new();
    let [machine] = start(&site, [1]);
    let is_barred = || machine.run("cat /var/lib/cluster-os/upgrade-ledger.json").contains(r#""barred":["2"]"#);

    site.release("a", "3", ":");
    machine.run("cat /shared/new.upgrade /shared/new.upgrade.sig >/var/signed");
    site.release("a", "2", "exit 1");
    site.receiver.await_post("rolled back from 2 to 1");
    assert!(!is_barred());

    machine.run("node-agent upgrade /var/signed");
    assert!(is_barred());
}

#[test]
fn the_owners_mistakes_in_units_fail_no_soak() {
    need!(no_machines());
    let site = Site::new();
    let channel = site.channel("0s").replace("soak: 0s", "soak: 40s");
    let units = "unit.web.exec = ['sleep', '9999']\nunit.db.exec = ['sleep', '8888']";
    let machines = [site.plan(1).settings(&channel).units(units).start()];
    let machine = begin_soak(&site, &machines, "2");

    machine.run("sed -i s/8888/typo/ /config/units.d/own.toml && initctl reload");
    let (code, _, error) = machine.shell("echo unit.new.exce = 1 >/config/units.d/typo.toml && initctl reload");
    assert_ne!(code, Some(0), "{error}");

    eventually("the end of the soak", || machine.console().contains("its soak"));
    assert!(machine.console().contains("2 has passed its soak"), "{}", machine.status());
    assert_eq!(machine.boots(), ["1", "2"]);
}

#[test]
fn a_release_that_has_spoilt_data_is_barred_when_the_owner_gives_that_up() {
    need!(no_machines());
    assert_bars_spoiling_release(GIVE_UP);
}

#[test]
fn a_release_that_has_spoilt_data_is_barred_when_the_owner_disables_the_service() {
    need!(no_machines());
    assert_bars_spoiling_release(
        "printf '\\nunit.web.enabled = false\\n' >>/config/units.d/own.toml && initctl reload",
    );
}

/// Lets a release damage the data of a service, and checks that the owner's `command` bars that release.
#[track_caller]
fn assert_bars_spoiling_release(command: &str) {
    let site = Site::new();
    let channel = site.channel("0s").replace("soak: 0s", "soak: 40s");
    let web = "unit.web.exec = ['sh', '-c', 'until [ -e /var/spoilt ]; do sleep 1; done; exit 1']";
    let machines = [site.plan(1).settings(&site.alerts()).settings(&channel).units(web).start()];
    let machine = begin_soak(&site, &machines, "2");

    machine.run("touch /var/spoilt");
    let post = site.receiver.await_post("what worked before 2 still fails");
    assert!(post.contains(GIVE_UP), "{post}");

    machine.run(command);
    eventually("the bar", || machine.status().contains("2 is blocked, because a machine has left it"));
}
