//! Tests that the trial boot of a [machine](crate::machine) expects what worked before, and nothing else.

use std::fs;

use clusteros_init::upkeep::checks::Check;
use clusteros_init::upkeep::upgrade::Baseline;

use crate::machine::site::Site;
use crate::machine::{Machine, await_connected, eventually, no_machines, release};
use kit::need;

const BASELINE: &str = "var/lib/cluster-os/trial.json";
const WEB: &str = "[unit.web]\nexec = ['httpd', '-f', '-p', '8000']";
/// dropbear then runs, and refuses every key.
const NO_LOGIN: &str = "chmod 777 etc/dropbear";

/// The line of an image that adds a unit of its own.
fn image_unit(name: &str, is_enabled: bool) -> String {
    format!(
        r#"echo 'unit.{name} = {{exec = ["sleep", "9999"], enabled = {is_enabled}}}' >etc/cluster-os/units.d/{name}.toml"#
    )
}

fn baseline(machine: &Machine) -> Baseline {
    serde_json::from_slice(&fs::read(machine.path(BASELINE)).expect("a baseline")).expect("JSON")
}

#[track_caller]
fn install(site: &Site, machine: &Machine, version: &str, image: &str) {
    eventually("the owner logs in", || machine.is_settled() && site.ssh("a", machine, "true").0 == Some(0));
    site.release("a", version, image);

    // The channel must not start an upgrade of its own.
    release::list(&site.shared, "1");
    machine.run("cat /shared/new.upgrade /shared/new.upgrade.sig >/tmp/signed && node-agent upgrade /tmp/signed");
}

/// Installs an image that has one trial boot of 20 s.
#[track_caller]
pub fn install_briefly(site: &Site, machine: &Machine, version: &str, image: &str) {
    let brief = r#"sed -i 's/"trial-boot"/&, "20"/' etc/cluster-os/units.d/40-upgrade.toml"#;
    install(site, machine, version, &format!("{image}\n{brief}"));
    // The name of the entry leaves it one boot attempt.
    machine.run(&format!("cd /esp/loader/entries && mv clusteros-{version}+*.conf clusteros-{version}+1-2.conf"));
}

/// Reboots into `version`, and checks that it is rolled back because of `check`. Returns the message to the owner.
#[track_caller]
pub fn assert_rolls_back(machine: &Machine, version: &str, check: Check) -> String {
    machine.shell("initctl reboot");
    eventually("the trial boot", || machine.version() == version);
    eventually("its end", || machine.version() == "1" || machine.console().contains("is marked good\n"));
    assert_eq!(machine.version(), "1");

    eventually("the report", || machine.status().contains(&format!("{version} did not become good")));
    let Baseline { failed, has_verdict, .. } = baseline(machine);
    assert_eq!(failed, Some(check));
    assert!(has_verdict);
    machine.status()
}

#[test]
fn a_login_is_tested_without_a_trace_and_units_that_need_not_run_fail_no_trial() {
    need!(no_machines());
    let site = Site::new();
    let mut plan = site.plan(1).units(WEB).units(
        "[unit.broken]\ntype = 'oneshot'\nexec = ['false']\n\
         [unit.late]\nexec = ['sleep', '9999']\nneeds = ['upgrade']\n\
         [unit.proxy]\nexec = ['sleep', '9999']\nneeds = ['web']\n\
         [unit.once]\ntype = 'oneshot'\nexec = ['rm', '/shared/todo']\nwhen = { path = '/shared/todo' }",
    );
    plan.image = [image_unit("old", true), image_unit("dropped", true)].join("\n");
    fs::write(site.shared.join("todo"), "").expect("a mark");
    let machine = plan.start();
    eventually("the last unit", || machine.shell("initctl status late").0 == Some(0));

    let traces = || machine.run("stat -c '%n %i %z' /etc/dropbear /etc/dropbear/*; cat /etc/dropbear/*");
    let before = traces();
    install(&site, &machine, "2", &format!("rm usr/bin/httpd\n{}", image_unit("old", false)));
    assert_eq!(traces(), before);
    eventually("one SSH server is left", || machine.run("pidof dropbear").split_whitespace().count() == 1);

    let checks = baseline(&machine).checks;
    let has = |name: &str| checks.contains(&Check::Unit(name.to_owned()));
    assert!(checks.contains(&Check::Login), "{checks:?}");
    assert!(!checks.contains(&Check::Peer), "{checks:?}");
    assert_eq!(["web", "proxy", "late", "once", "old", "dropped"].map(has), [true; 6]);
    assert!(!has("broken"), "{checks:?}");

    machine.shell("initctl reboot");
    eventually("the trial waits for web", || machine.console().contains("2 is not good yet: the unit web"));
    machine.run("initctl stop web");
    machine.await_settled_on("2");
    assert_eq!(baseline(&machine).checks, checks);
}

/// Tags: long
#[test]
fn an_image_that_drops_the_owners_units_or_would_refuse_its_successor_is_rolled_back() {
    need!(no_machines());
    let site = Site::new();
    let machine = site.plan(1).settings(&site.channel("3d")).units(&format!("{WEB}\nneeds = ['ssh']")).start();

    // `applianced config units` is a step of `/init` that its stand-in lacks. The image runs that step while the unit
    // `ssh`, which `web` needs, has another name. The mount then keeps the stand-in from copying the units.
    let renames = "sed -i s/unit.ssh/unit.renamed/ etc/cluster-os/units.d/*
        applianced config units || true
        sed -i s/unit.renamed/unit.ssh/ etc/cluster-os/units.d/*
        mount -t tmpfs none config/units.d";
    install_briefly(&site, &machine, "2", renames);
    let told = assert_rolls_back(&machine, "2", Check::Unit("web".to_owned()));
    assert!(told.contains("units.d of the partition config is left out"), "{told}");

    install_briefly(&site, &machine, "3", &format!("echo {} >etc/cluster-os/upgrade.pub", release::public_key()));
    let told = assert_rolls_back(&machine, "3", Check::Signature);
    assert!(told.contains("would refuse the channel's next release"), "{told}");

    install_briefly(&site, &machine, "4", "mount -t tmpfs none config/units.d");
    let told = assert_rolls_back(&machine, "4", Check::Unit("web".to_owned()));
    assert!(told.contains("the unit web has vanished"), "{told}");
}

/// Tags: long
#[test]
fn an_image_may_rename_its_units_but_not_disable_what_the_owner_uses() {
    need!(no_machines());
    let site = Site::new();
    let mut plan = site.plan(1).units(&format!("{WEB}\nneeds = ['storage']"));
    plan.image = image_unit("storage", true);
    let machine = plan.start();
    let with_storage = |script: &str| format!("{}\n{script}", image_unit("storage", true));

    install_briefly(&site, &machine, "2", &image_unit("storage", false));
    assert_rolls_back(&machine, "2", Check::Unit("web".to_owned()));

    install_briefly(
        &site,
        &machine,
        "3",
        &with_storage("echo unit.ssh.enabled = false >etc/cluster-os/units.d/off.toml"),
    );
    assert_rolls_back(&machine, "3", Check::Login);

    install(&site, &machine, "4", &with_storage("sed -i s/unit.ssh/unit.sshd/ etc/cluster-os/units.d/*"));
    machine.shell("initctl reboot");
    machine.await_settled_on("4");
    assert_eq!(site.ssh("a", &machine, "initctl status sshd").0, Some(0));
}

/// Tags: long
#[test]
fn a_unit_that_an_image_broke_fails_later_trials_until_the_owner_gives_it_up() {
    need!(no_machines());
    let site = Site::new();
    let machine = site.plan(1).units("unit.web.exec = ['sh', '-c', '[ ! -e /var/spoilt ] && exec sleep 9999']").start();
    let web = || Check::Unit("web".to_owned());

    install_briefly(&site, &machine, "2", "touch var/spoilt");
    assert_rolls_back(&machine, "2", web());
    machine.await_finding("what worked before 2 still fails");

    install_briefly(&site, &machine, "3", ":");
    let told = assert_rolls_back(&machine, "3", web());
    let (_, advice) = told.split_once("give it up with '").expect(&told);
    let (command, _) = advice.split_once('\'').expect(advice);

    machine.run(command);
    assert!(!machine.status().contains("still fails"), "{}", machine.status());
    install(&site, &machine, "4", ":");
    machine.shell("initctl reboot");
    machine.await_settled_on("4");
}

/// Tags: long
#[test]
fn an_image_that_breaks_logins_or_services_is_rolled_back_also_with_a_damaged_baseline() {
    need!(no_machines());
    let site = Site::new();
    let machine = site.plan(1).units(WEB).start();

    install_briefly(&site, &machine, "2", &format!("{NO_LOGIN}; rm usr/bin/httpd"));
    let told = assert_rolls_back(&machine, "2", Check::Unit("web".to_owned()));
    assert!(told.contains("the unit web"), "{told}");
    assert!(told.contains("a login by SSH fails"), "{told}");

    install_briefly(&site, &machine, "3", NO_LOGIN);
    fs::write(machine.path(BASELINE), "{").expect("a damaged file");
    let told = assert_rolls_back(&machine, "3", Check::Login);
    assert!(told.contains("must be owned by"), "{told}");
    assert!(told.contains("trial.json was damaged"), "{told}");

    // The owner accepts the fault by deleting the baseline during the trial.
    install(&site, &machine, "4", NO_LOGIN);
    machine.shell("initctl reboot");
    eventually("the trial waits", || machine.console().contains("4 is not good yet: a login by SSH fails"));
    fs::remove_file(machine.path(BASELINE)).expect("a baseline");
    machine.await_settled_on("4");
}

/// Tags: long
#[test]
fn an_image_that_loses_its_peers_or_its_channel_is_rolled_back() {
    need!(no_machines());
    let site = Site::new();
    let machines = [site.plan(1).settings(&site.channel("3d")).start(), site.plan(2).container().start()];
    let filter = |hook, rule| {
        format!("nft 'table inet fault {{ chain c {{ type filter hook {hook} priority -10; {rule}; }}; }}'")
    };

    let faults = [
        ("2", filter("input", "iifname wire drop"), Check::Peer),
        ("3", filter("output", "tcp dport 8080 reject with tcp reset"), Check::Channel),
    ];
    for (version, image, check) in faults {
        await_connected(&machines);
        install_briefly(&site, &machines[0], version, &image);
        assert_rolls_back(&machines[0], version, check);
    }

    await_connected(&machines);
    install(&site, &machines[0], "4", ":");
    machines[0].shell("initctl reboot");
    machines[0].await_settled_on("4");
    assert!(baseline(&machines[0]).checks.is_superset(&[Check::Peer, Check::Channel].into()));
}
