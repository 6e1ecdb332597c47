//! Tests which release a machine takes from its channel, and what it says about an unusable one.

use std::fs;

use crate::machine::site::Site;
use crate::machine::{Machine, Outcome, await_connected, eventually, no_machines, succeeded};
use kit::need;

/// Makes the machine read its channel. The command is repeated while the agent runs the same one.
#[track_caller]
fn read_channel(machine: &Machine) -> Outcome {
    let mut outcome = Outcome::default();
    eventually("the channel is read", || {
        outcome = machine.shell("node-agent upgrade --channel");
        !outcome.2.contains("runs already")
    });
    outcome
}

#[track_caller]
fn assert_refuses(machine: &Machine, cause: &str) {
    let (code, _, error) = read_channel(machine);
    assert_eq!(code, Some(1), "{cause}: {code:?} {error}");
    assert!(error.contains(cause), "{cause}: {code:?} {error}");
}

#[track_caller]
fn start(site: &Site, wait: &str) -> Machine {
    let machine = site.plan(1).settings(&site.channel(wait)).start();
    machine.await_settled_on("1");
    machine
}

#[test]
fn each_reading_of_a_channel_checks_its_index_its_file_and_the_signer() {
    need!(no_machines());
    let site = Site::new();
    let machine = start(&site, "3d");
    let file = |name: &str| site.shared.join(name);

    fs::write(file("channel.txt"), "<p>".repeat(2000)).expect("an index");
    assert_refuses(&machine, "channel.txt: the server sends something else");
    let other = if cfg!(target_arch = "x86_64") { "arm64" } else { "amd64" };
    fs::write(file("channel.txt"), format!("clusteros channel 1\n{other} 2 new.upgrade\n")).expect("an index");
    assert_refuses(&machine, "channel.txt lists no file for");

    site.release("a", "2", ":");
    succeeded("a signed release", read_channel(&machine));
    fs::remove_file(file("new.upgrade")).expect("a release");
    assert_refuses(&machine, "404");

    site.release("a", "2", ":");
    eventually("a logs in", || site.ssh("a", &machine, "true").0 == Some(0));
    succeeded("adding b", site.share("a", &[&machine.address], &site.laptop.login(&["a", "b"])));
    succeeded("removing a", site.share("b", &[&machine.address], &site.laptop.login(&["b"])));
    assert_refuses(&machine, "unable to upgrade to new.upgrade");
    fs::remove_file(file("new.upgrade.sig")).expect("a signature");
    assert_refuses(&machine, "new.upgrade.sig: unable to download it");
    site.release("b", "2", ":");
    succeeded("a new signature", read_channel(&machine));
}

#[test]
fn a_replaced_release_frees_its_space_and_frequent_replacements_are_reported() {
    need!(no_machines());
    let site = Site::new();
    let machine = start(&site, "3d");
    // Leaves 259 MiB free: the reserve of 256 MiB, and room for one release of 2 MiB.
    machine.run("mount -o remount,size=$(($(du -sk /var | cut -f 1) + 259 * 1024))k /var");

    for version in ["2", "3", "4", "5"] {
        assert!(!machine.status().contains("are replaced"), "{}", machine.status());
        site.release("a", version, &"#".repeat(2 << 20));
        succeeded("the next release", read_channel(&machine));
    }
    assert!(machine.status().contains("releases are replaced before the machines have them"), "{}", machine.status());
}

#[test]
fn a_barred_release_stays_in_the_status_with_a_command_that_installs_it() {
    need!(no_machines());
    let site = Site::new();
    let machines = [1, 2].map(|number| site.plan(number).settings(&site.channel("3d")).start());
    let first = &machines[0];
    await_connected(&machines);
    site.release("a", "2", ":");
    let report = succeeded("the release", read_channel(first));
    assert!(report.ends_with("UTC, for n1, n2\n"), "{report}");

    first.run("cat /shared/new.upgrade /shared/new.upgrade.sig >/tmp/signed && node-agent upgrade /tmp/signed");
    first.run("node-agent rollback");
    let line = succeeded("the barred release", read_channel(first));
    let (_, command) = line.split_once("2 is blocked, because a machine has left it; to insist: ").expect(&line);
    assert!(first.status().contains(&line), "{}", first.status());

    // The signature is in a file beside the release.
    let _command = first.spawn(&format!("exec {command}"));
    first.await_settled_on("2");
    assert_eq!(machines[1].boots(), ["1"]);

    let next_command = "node-agent upgrade --channel --now --only n2";
    eventually("the advice for the other machine", || read_channel(first).1.contains(next_command));
    let (code, _, warning) = first.shell(next_command);
    assert_eq!(code, Some(0), "{warning}");
    assert!(warning.contains("a machine has left 2"), "{warning}");
    machines[1].await_settled_on("2");
    assert_eq!(machines.each_ref().map(Machine::boots), [["1", "2"]; 2]);
}

#[test]
fn a_single_upgraded_machine_soaks_and_upgrading_the_rest_early_needs_consent() {
    need!(no_machines());
    let site = Site::new();
    let channel = site.channel("3d").replace("soak: 0s", "soak: 1h").replace("* * * * *", "0 0 29 2 *");
    let machines = [1, 2].map(|number| site.plan(number).settings(&channel).start());
    let [first, second] = &machines;
    await_connected(&machines);
    site.release("a", "2", ":");

    let (code, _, error) = first.shell("node-agent upgrade --channel --now --only n3");
    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("--only n3: there is no such node"), "{error}");

    first.run("node-agent upgrade --channel --now --only n2");
    assert_eq!(machines.each_ref().map(Machine::version), ["1", "2"]);
    eventually("the soak", || second.status().contains("this image soaks"));

    let (code, _, error) = first.shell("node-agent upgrade --channel --now");
    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("(nothing was changed); without a terminal, repeat the command with --yes"), "{error}");

    let _command = first.spawn("exec node-agent upgrade --channel --now --yes");
    first.await_settled_on("2");
    assert!(first.console().contains("no machine has soaked 2"), "{}", first.console());
}

/// Tags: long
#[test]
fn a_machine_is_not_upgraded_in_the_window_of_another() {
    need!(no_machines());
    let site = Site::new();
    let open = site.channel("0s");
    let closed = open.replace("* * * * *", "0 0 29 2 *");
    let machines = [site.plan(1).settings(&open).start(), site.plan(2).settings(&closed).start()];
    let first = &machines[0];
    await_connected(&machines);

    site.release("a", "2", ":");
    eventually("the first machine", || {
        first.shell("node-agent upgrade --channel");
        first.version() == "2"
    });
    eventually("the second one waits", || {
        first.shell("node-agent upgrade --channel").1.contains("-02-29 00:00 UTC, for n2")
    });
    assert_eq!(machines[1].boots(), ["1"]);
}

/// Tags: long
#[test]
fn a_release_that_is_replaced_after_the_last_hourly_reading_is_not_installed() {
    need!(no_machines());
    let site = Site::new();
    let machine = start(&site, "20s");

    site.release("a", "2", ": faulty");
    succeeded("the faulty release", read_channel(&machine));
    site.release("a", "3", ": fixed");
    machine.await_settled_on("3");
    assert_eq!(machine.boots(), ["1", "3"]);
}

/// Tags: long
#[test]
fn an_image_is_removed_if_the_process_of_its_rollout_dies() {
    need!(no_machines());
    let site = Site::new();
    let machine = start(&site, "0s");
    // This lock holds the rollout between its install and its reboot.
    let drain = fs::File::create(machine.path("run/cluster-os/upgrade-drain.lock")).expect("a file");
    drain.lock().expect("the lock");

    site.release("a", "2", ":");
    eventually("the install", || machine.status().contains("the next start tries 2"));
    fs::remove_file(site.shared.join("new.upgrade")).expect("a release");
    machine.run("initctl restart node-agent");
    eventually("the removal", || !machine.disk.join("esp/EFI/clusteros/2.efi").exists());
    assert_eq!(machine.boots(), ["1"]);
}

/// Tags: long
#[test]
fn the_owners_command_reads_the_channel_while_a_survey_is_due_and_on_any_machine() {
    need!(no_machines());
    let site = Site::new();
    let machines = [1, 2, 3].map(|number| site.plan(number).settings(&site.channel("0s")).start());
    await_connected(&machines);
    site.release("a", "1", ":");
    for machine in &machines {
        succeeded("the running release", read_channel(machine));
    }

    fs::remove_file(site.shared.join("channel.txt")).expect("an index");
    // Without this time, the machine is due to ask all others for their versions.
    machines[0].run(r#"sed -i 's/"surveyed_at":[0-9]*,//' /var/lib/cluster-os/upgrade-schedule.json"#);
    machines.iter().for_each(|machine| assert_refuses(machine, "channel.txt"));
}
