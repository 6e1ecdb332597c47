//! Tests by SSH that exactly the owner's present keys log in to [machines](crate::machine), whatever else goes wrong.

use std::process::Stdio;
use std::{fs, thread};

use crate::machine::site::Site;
use crate::machine::{Machine, Outcome, await_connected, eventually, image, no_machines, release, succeeded};
use crate::released::{no_releases, programs};
use crate::unattended::{is_refused, logs_in};
use kit::need;

const VERSIONS: &str = "/var/lib/cluster-os/cluster-config.json";

/// An image with the programs of 0.2.0. The stand-in for `/init` writes the state and the units in the format of this
/// version, so the image's script rewrites them for 0.2.0.
fn image_of_0_2_0() -> String {
    let rewrite = r#"sed -i 's/^{/{"has_new_k3s":false,/' run/appliance/config/state.json
sed -i '/^.unit.upgrade-soak/,$d' etc/cluster-os/units.d/40-upgrade.toml"#;
    image::with_programs(&programs("0.2.0").expect("the releases")) + rewrite
}

/// Waits until the machines are connected, and the key `a` logs in to each.
#[track_caller]
fn await_ready(site: &Site, machines: &[Machine]) {
    await_connected(machines);
    for machine in machines {
        eventually("a logs in", || logs_in(site, "a", machine));
    }
}

/// Publishes, through `machine`, a cluster.yaml with these login keys and `more` settings. The key `signer` signs it.
fn share(site: &Site, signer: &str, machine: &Machine, keys: &[&str], more: &str) -> Outcome {
    site.share(signer, &[&machine.address], &(site.laptop.login(keys) + more))
}

#[track_caller]
fn assert_refused((code, out, error): Outcome, cause: &str) {
    assert_ne!(code, Some(0), "{code:?}: {out}{error}");
    assert!(error.contains(cause), "{code:?}: {out}{error}");
}

/// Waits until the version of cluster.yaml with this serial is in effect on the machine.
#[track_caller]
fn await_applied(machine: &Machine, serial: u8) {
    // Up to 0.4.0, the log says "in force".
    let pattern = format!("cluster.yaml {serial}-.* is (applied|in force)");
    let script = format!("grep -qE '{pattern}' /var/log/cluster-os/node-agent.log");
    eventually(&script, || machine.shell(&script).0 == Some(0));
}

/// Waits until `b` has replaced `a`, also on the partition `config`.
#[track_caller]
fn await_only_b(site: &Site, machine: &Machine) {
    eventually("b replaces a", || is_refused(site, "a", machine) && logs_in(site, "b", machine));
    let key = kit::read(site.laptop.directory.join("b.pub")).expect("a key");
    eventually("node.yaml has b", || machine.shell("node-agent config --ssh-keys /config/node.yaml").1 == key);
}

/// Cuts the power, and checks the first logins of the next boot.
#[track_caller]
fn assert_boots_with_only_b(site: &Site, machine: &Machine) {
    machine.power_off();
    machine.power_on();
    eventually("b logs in after the boot", || logs_in(site, "b", machine));
    assert!(is_refused(site, "a", machine));
}

#[test]
fn a_spare_rsa_key_removes_a_lost_key_and_its_session_behind_an_unusable_setting() {
    need!(no_machines());
    let site = Site::new();
    site.laptop.run("rm b b.pub && ssh-keygen -q -t rsa -b 2048 -N '' -C b -f b");
    let machines = [site.plan(1).start(), site.plan(2).settings("network: {address: 203.0.113.2/24}").start()];
    let [first, second] = &machines;
    await_ready(&site, &machines);

    // The second machine cannot use this setting, because the address is its own.
    let unusable = "virtual_ip: 203.0.113.2\n";
    succeeded("adding b", share(&site, "a", first, &["a", "b"], unusable));
    eventually("b logs in", || logs_in(&site, "b", second));

    thread::scope(|scope| {
        let session = |key| {
            let script = format!("touch /run/{key}; timeout 300 sh -c 'until [ -e /run/end ]; do sleep 1; done'");
            site.ssh(key, second, &script).0
        };
        let [lost, spare] = ["a", "b"].map(|key| scope.spawn(move || session(key)));
        eventually("both sessions run", || second.path("run/a").exists() && second.path("run/b").exists());

        succeeded("removing a", share(&site, "b", first, &["b"], unusable));
        assert_eq!(lost.join().expect("a session"), Some(255));
        second.run("touch /run/end");
        assert_eq!(spare.join().expect("a session"), Some(0));
    });
    await_only_b(&site, second);
    kit::assert_lacks(second.run("cat /etc/cluster-os/node.yaml"), "virtual_ip");

    first.power_off();
    assert_boots_with_only_b(&site, second);
}

#[test]
fn a_file_that_leaves_no_way_in_needs_force() {
    need!(no_machines());
    let site = Site::new();
    let machines = [site.plan(1).start()];
    let [machine] = &machines;
    await_ready(&site, &machines);

    machine.run("cp /config/node.yaml /run/good; sed '/^login/,$d' /run/good | node-agent config apply -");
    assert_refused(machine.shell("node-agent config confirm"), "no SSH key and no password");
    machine.run("node-agent config confirm --force && ! grep login /config/node.yaml");
    machine.run("node-agent config apply /run/good && node-agent config confirm");
    await_ready(&site, &machines);

    assert_refused(share(&site, "a", machine, &["a"], "firewall: {allow: [80, 443]}\n"), "it closes port 22");
    fs::copy(site.laptop.directory.join("cluster.yaml"), site.shared.join("signed")).expect("a copy");
    kit::assert_contains(machine.run("node-agent config apply --all --force /shared/signed"), "on trial");
}

#[test]
fn an_unchanged_version_is_confirmed_at_once_and_damage_does_not_empty_it() {
    need!(no_machines());
    let site = Site::new();
    let machines = [site.plan(1).start()];
    let [machine] = &machines;
    await_ready(&site, &machines);

    let text = site.laptop.login(&["a"]);
    fs::write(site.shared.join("file"), &text).expect("a file");
    let signed = site
        .laptop
        .signed(&text, "-n clusteros-config -f a", |_| machine.run("node-agent config statement /shared/file"));
    fs::copy(signed, site.shared.join("file")).expect("a copy");
    let script = "node-agent config apply --all /shared/file && node-agent config confirm";
    succeeded(script, site.ssh("a", machine, script));
    eventually("node.yaml names the version", || machine.shell("grep -q inherited /config/node.yaml").0 == Some(0));

    machine.run(&format!("initctl stop --wait node-agent; echo damaged >{VERSIONS}"));
    machine.power_off();
    machine.power_on();
    await_ready(&site, &machines);
    eventually("a finding", || machine.status().contains("cluster-config.json is damaged"));
    machine.run(&format!("rm {VERSIONS}"));
    assert_refused(machine.shell("node-agent config export"), "this machine has lost it");
    assert_refused(machine.shell("node-agent config apply --all /shared/file"), "this machine has lost it");
    machine.run("node-agent config apply --all --force /shared/file && node-agent config confirm");
    assert_eq!(machine.run("node-agent config export"), text);
}

/// Tags: long
#[test]
fn a_machine_that_cannot_store_a_version_takes_its_keys_and_passes_it_on() {
    need!(no_machines());
    let read_only =
        "mount --bind /var/lib/cluster-os /var/lib/cluster-os && mount -o remount,bind,ro /var/lib/cluster-os";
    // The first fault uses up the inodes of /var.
    for fault in ["! touch $(seq 2000 | sed 's|^|/var/|')", read_only] {
        let site = Site::new();
        let machines = [1, 2, 3].map(|number| site.plan(number).start());
        let [first, faulty, absent] = &machines;
        await_ready(&site, &machines);
        succeeded("adding b", share(&site, "a", first, &["a", "b"], ""));
        await_applied(faulty, 1);

        // The running agent replaces a damaged file.
        faulty.run(&format!("echo damaged >{VERSIONS}"));
        eventually("the versions are back", || faulty.shell("node-agent config export").0 == Some(0));

        absent.power_off();
        faulty.run(fault);
        succeeded("removing a", share(&site, "b", first, &["b"], ""));
        await_only_b(&site, faulty);
        eventually("a finding", || ["inodes", "only in memory"].iter().any(|text| faulty.status().contains(text)));

        first.power_off();
        absent.power_on();
        await_only_b(&site, absent);
        absent.power_off();
        assert_boots_with_only_b(&site, faulty);
    }
}

/// Tags: long
#[test]
fn the_owner_replaces_a_key_on_a_machine_with_a_full_disk() {
    need!(no_machines());
    let site = Site::new();
    let machines = [1, 2].map(|number| site.plan(number).start());
    let [full, other] = &machines;
    await_ready(&site, &machines);
    // Uses up the inodes of /var.
    full.run("! touch $(seq 2000 | sed 's|^|/var/|')");

    fs::write(site.shared.join("both"), site.laptop.login(&["a", "b"])).expect("a file");
    let agent = format!("-oIdentityAgent={}", site.laptop.directory.join("agent").display());
    let edit = "EDITOR='cp /shared/both' node-agent config edit --all";
    succeeded(edit, site.ssh_to("a", &["-A", &agent, &full.address], edit, Stdio::null()));
    let said = succeeded("the confirmation", site.ssh("b", full, "node-agent config confirm"));
    assert!(said.contains("only in memory"), "{said}");

    succeeded("removing a", share(&site, "b", full, &["b"], ""));
    machines.iter().for_each(|machine| await_only_b(&site, machine));
    other.power_off();
    assert_boots_with_only_b(&site, full);
}

/// Tags: long
#[test]
fn a_firewall_under_which_the_peers_are_lost_is_not_passed_on() {
    need!(no_machines());
    let site = Site::new();
    let machines = [1, 2].map(|number| site.plan(number).start());
    let [first, second] = &machines;
    await_ready(&site, &machines);
    succeeded("a harmless firewall", share(&site, "a", first, &["a"], "firewall: {allow: [22, 80]}\n"));
    await_applied(second, 1);

    let text = site.laptop.login(&["a"]) + "firewall: {allow: [22, 8080]}\n";
    fs::write(site.shared.join("file"), &text).expect("a file");
    let statement = |_: &str| first.run("node-agent config statement /shared/file");
    fs::copy(site.laptop.signed(&text, "-n clusteros-config -f a", statement), site.shared.join("file"))
        .expect("a copy");
    first.run("node-agent config apply --all /shared/file --timeout 900");
    second.run("(cat /config/node.yaml; echo 'network: {mtu: 1400}') | node-agent config apply - --timeout 900");

    // No valid firewall closes the ports of the mesh, so a link that goes down simulates a firewall that does.
    second.run("ip link set wire down");
    assert_refused(first.shell("node-agent config confirm"), "since it began, ");
    kit::assert_lacks(first.run("node-agent config export"), "8080");
    kit::assert_contains(first.run("node-agent config confirm --force && node-agent config export"), "8080");

    let (code, _, error) = second.shell("node-agent config confirm");
    assert_eq!(code, Some(0), "{error}");
    assert!(error.contains("since this change, "), "{error}");
}

/// Tags: released
#[test]
fn a_machine_of_0_2_0_keeps_the_keys_of_its_failed_trial() {
    need!(no_machines().or_else(no_releases));
    let site = Site::new();
    let mut plan = site.plan(2).settings("network: {address: 203.0.113.2/24}");
    plan.image = image_of_0_2_0();
    let machines = [site.plan(1).start(), plan.start()];
    let [new, old] = &machines;
    await_ready(&site, &machines);

    succeeded("adding keys", share(&site, "a", new, &["a", "b"], ""));
    await_applied(old, 1);

    // Publishes an image whose trial never ends.
    release::publish(
        &site.shared,
        "2",
        r#"sed -i 's/"applianced", "trial-boot"/"sleep", "1d"/' etc/cluster-os/units.d/40-*"#,
    );
    let file = site.shared.join("new.upgrade");
    site.laptop
        .run(&format!("ssh-keygen -q -Y sign -n clusteros-upgrade -f a <{0} >sig && cat sig >>{0}", file.display()));
    old.run("node-agent upgrade /shared/new.upgrade");
    old.power_off();
    old.power_on();
    await_ready(&site, &machines);

    succeeded("removing a", share(&site, "b", new, &["b"], "virtual_ip: 203.0.113.2\n"));
    await_only_b(&site, old);
    assert_eq!(old.version(), "2");
    assert!(!old.is_settled());
    new.power_off();
    // Each power cut uses up one boot attempt of version 2, until the machine rolls back.
    while old.version() == "2" {
        assert_boots_with_only_b(&site, old);
    }
    eventually("the older agent has read the versions", || old.status().contains("does not go with this node.yaml"));
    assert!(is_refused(&site, "a", old));
}
