//! Tests which release a machine takes from its channel, and what it says about an unusable one.

use std::fs;

use crate::machine::site::Site;
use crate::machine::{Machine, Outcome, eventually, no_machines, succeeded};
use crate::need;

/// Has the machine read its channel. The agent may be running the same command.
fn read(machine: &Machine) -> Outcome {
    let mut outcome = Outcome::default();
    eventually("the channel is read", || {
        outcome = machine.shell("node-agent upgrade --channel");
        !outcome.2.contains("runs already")
    });
    outcome
}

fn assert_refuses(machine: &Machine, cause: &str) {
    let (code, _, error) = read(machine);
    assert!(code == Some(1) && error.contains(cause), "{cause}: {code:?} {error}");
}

fn start(site: &Site, wait: &str) -> Machine {
    let machine = site.plan(1).settings(&site.channel(wait)).start();
    machine.settles_on("1");
    machine
}

#[test]
fn each_reading_of_a_channel_checks_its_index_its_file_and_the_signer() {
    need!("each_reading_of_a_channel_checks_its_index_its_file_and_the_signer", no_machines());
    let site = Site::new();
    let machine = start(&site, "3d");
    let file = |name: &str| site.shared.join(name);

    fs::write(file("channel.txt"), "<p>".repeat(2000)).expect("an index");
    assert_refuses(&machine, "channel.txt: the server sends something else");
    let other = if cfg!(target_arch = "x86_64") { "arm64" } else { "amd64" };
    fs::write(file("channel.txt"), format!("clusteros channel 1\n{other} 2 new.upgrade\n")).expect("an index");
    assert_refuses(&machine, "channel.txt lists no file for");

    site.release("a", "2", ":");
    succeeded("a signed release", read(&machine));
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
    succeeded("a new signature", read(&machine));
}

#[test]
fn a_replaced_release_makes_room_and_too_many_are_reported() {
    need!("a_replaced_release_makes_room_and_too_many_are_reported", no_machines());
    let site = Site::new();
    let machine = start(&site, "3d");
    // Above the reserve of 256 MiB there is room for one release.
    machine.run("mount -o remount,size=$(($(du -sk /var | cut -f 1) + 259 * 1024))k /var");

    for version in ["2", "3", "4", "5"] {
        assert!(!machine.status().contains("are replaced"), "{}", machine.status());
        site.release("a", version, &"#".repeat(2 << 20));
        succeeded("the next release", read(&machine));
    }
    assert!(machine.status().contains("releases are replaced before the machines have them"), "{}", machine.status());
}

/// Tags: long
#[test]
fn a_release_that_is_replaced_after_the_last_hourly_reading_is_not_installed() {
    need!("a_release_that_is_replaced_after_the_last_hourly_reading_is_not_installed", no_machines());
    let site = Site::new();
    let machine = start(&site, "20s");

    site.release("a", "2", ": faulty");
    succeeded("the faulty release", read(&machine));
    site.release("a", "3", ": fixed");
    machine.settles_on("3");
    assert_eq!(machine.boots(), ["1", "3"]);
}

/// Tags: long
#[test]
fn an_image_is_removed_if_the_process_of_its_rollout_dies() {
    need!("an_image_is_removed_if_the_process_of_its_rollout_dies", no_machines());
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
