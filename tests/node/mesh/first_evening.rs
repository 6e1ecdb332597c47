//! Tests machines that were set up from one node.yaml, and whose owner has nothing but an SSH agent.
//!
//! Tags: long

use std::fs;
use std::process::Stdio;

use crate::machine::site::Site;
use crate::machine::{Machine, await_connected, eventually, no_machines, release, succeeded};
use kit::need;

/// The TZif file of a time zone that is always `hours` ahead of UTC.
fn zone(hours: i32) -> Vec<u8> {
    // The header's counts: no transitions, one type of local time, and four bytes of abbreviations.
    let counts = [0, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    [b"TZif", &[0; 16][..], &counts, &(hours * 3600).to_be_bytes(), &[0, 0], b"XYZ\0"].concat()
}

/// The node.yaml on the partition; `None` while the machine replaces it, which on FAT takes several steps.
fn stored(machine: &Machine) -> Option<String> {
    let file = machine.run("cat /config/node.yaml || true");
    if file.is_empty() { None } else { Some(file) }
}

#[test]
fn the_first_cluster_yaml_takes_over_what_the_machines_have_in_common() {
    need!(no_machines());
    let site = Site::new();
    for (name, hours) in [("Tokyo", 9), ("Dubai", 4)] {
        fs::write(site.shared.join(name), zone(hours)).expect("a zone");
    }
    let image = "mkdir -p usr/share/zoneinfo/Asia && cp shared/Tokyo shared/Dubai usr/share/zoneinfo/Asia";
    let common = site.alerts() + "time_zone: Asia/Tokyo";
    let plan = |number, own| site.plan(number).at_boot(image).settings(&common).settings(own).start();
    let machines = [plan(1, "upgrade: {wait: 1d}"), plan(2, "upgrade: {wait: 2d}")];
    let [first, second] = &machines;
    await_connected(&machines);

    let mut file = String::new();
    eventually("the draft has only the common values", || {
        file = site.ssh("a", first, "node-agent config export").1;
        file.contains("/alert") && file.contains("Tokyo") && !file.contains("wait")
    });
    succeeded("the first version", site.share("a", &[&first.address], &file));
    for machine in &machines {
        eventually("node.yaml no longer overrides", || stored(machine).is_some_and(|it| !it.contains("Tokyo")));
    }

    let (code, _, err) = site.share("a", &[&first.address], &file.replace("Tokyo", "Tokio"));
    assert_eq!(code, Some(78), "{err}");
    assert!(err.contains("no zone Asia/Tokio"), "{err}");
    succeeded(
        "a change",
        site.share("a", &[&first.address], &file.replace("Tokyo", "Dubai").replace("/alert", "/moved")),
    );
    eventually("the other machine has the zone", || second.run("date +%z").trim() == "+0400");

    second.run("node-agent alerts test");
    assert!(
        site.receiver.requests().iter().any(|(head, _)| head.starts_with("POST /moved")),
        "{:?}",
        site.receiver.requests()
    );
    eventually("its own setting has stayed", || stored(second).is_some_and(|it| it.contains("2d")));
}

#[test]
fn the_forwarded_agent_signs_a_local_upgrade_file_and_no_download() {
    need!(no_machines());
    let site = Site::new();
    let machines = [1, 2].map(|number| site.plan(number).start());
    await_connected(&machines);
    machines.iter().for_each(|machine| machine.await_settled_on("1"));
    release::publish(&site.shared, "2", ":");
    let unsigned = fs::read(site.shared.join("new.upgrade")).expect("a release");

    let agent = format!("IdentityAgent={}", site.laptop.directory.join("agent").display());
    let upgrade = |file: &str| {
        let destination = ["-A", "-o", &agent, &machines[0].address];
        site.ssh_to("a", &destination, &format!("node-agent upgrade --all {file}"), Stdio::null())
    };
    eventually("a logs in", || site.ssh("a", &machines[0], "true").0 == Some(0));
    for (code, _, err) in [
        upgrade("http://me:secret@203.0.113.100:8080/c/new.upgrade"),
        site.ssh("a", &machines[0], "node-agent upgrade --all /shared/new.upgrade"),
    ] {
        assert_eq!(code, Some(1), "{err}");
        assert!(err.contains("it is not signed"), "{err}");
    }

    let (_, out, err) = upgrade("/shared/new.upgrade");
    assert!(out.contains("n1: 2 is installed"), "{out}{err}");
    machines.iter().for_each(|machine| machine.await_settled_on("2"));
    assert_eq!(fs::read(site.shared.join("new.upgrade")).expect("a release"), unsigned);
}
