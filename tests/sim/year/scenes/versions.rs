//! Concurrent versions of cluster.yaml, repairs, and new machines. A letter stands for an SSH key.

use clusteros_init::config::inherited;
use clusteros_init::upkeep::settings::shared_config::history::{Chain, History, Refusal};

use crate::calendar::{Calendar, HOUR, MINUTE};
use crate::configuration::CLUSTER;
use crate::owner::{key_line, login, node_yaml};
use crate::world::World;

const FIREWALL: &str = "firewall: {allow: [22]}";

fn cluster(size: usize) -> World {
    let mut world = World::new(0, Calendar::weekly(0, (size, 0)));
    world.audit.skips_alerts = true;
    world.pass(3 * MINUTE);
    world
}

impl World {
    /// Applies and confirms a cluster.yaml with these SSH `keys` and `settings`, signed by the key `signer`.
    fn publish(&mut self, at: usize, signer: u8, keys: &[u8], settings: &str) {
        self.apply(at, signer, &(login(keys) + settings)).expect("a good file");
        self.confirm(at);
        self.pass(3 * MINUTE);
    }

    /// For each running machine: the letters of the keys that log in there.
    fn logins(&self) -> Vec<String> {
        let letter = |line: &String| ('A'..='Z').find(|letter| key_line(*letter as u8) == *line);
        let systems = self.machines.iter().flat_map(|machine| &machine.system);
        systems.map(|system| system.active.keys.iter().filter_map(letter).collect()).collect()
    }

    fn heal(&mut self) {
        self.end_outages();
        self.pass(4 * MINUTE);
    }

    pub(super) fn chain(&self, at: usize) -> Chain {
        self.machines[at].disk.history.chain().clone()
    }

    /// Whether no machine has a finding about cluster.yaml.
    fn agrees(&self) -> bool {
        self.machines.iter().all(|machine| machine.system().config_view.findings().is_empty())
    }

    /// Boots a machine with a stick that has this node.yaml.
    fn boot_with(&mut self, at: usize, own: Vec<u8>) {
        self.machines[at].disk.history.repair(&own);
        self.machines[at].disk.node_yaml = own;
        self.halt(at, true);
        self.pass(4 * MINUTE);
    }

    fn reinstall(&mut self, at: usize, own: Vec<u8>) {
        self.machines[at].disk.history = History::default();
        self.boot_with(at, own);
    }
}

#[test]
fn absent_and_new_machines_get_the_newest_version_and_then_rest() {
    let mut world = cluster(3);
    world.cut_power(&[2]);
    kit::assert_contains(world.apply(0, b'A', &login(b"B")).unwrap_err(), "add the new key first");

    world.apply(0, b'A', &login(b"AC")).expect("a trial");
    world.pass(MINUTE);
    assert_eq!(world.logins(), ["AC", "A"]);
    world.pass(2 * MINUTE);
    assert_eq!(world.logins(), ["A", "A"]);

    world.publish(0, b'A', b"AB", "");
    world.publish(1, b'B', b"BD", "");
    world.heal();
    world.reinstall(1, node_yaml(b"B"));
    assert_eq!(world.logins(), ["BD"; 3]);
    assert!(world.agrees());

    world.config_polls = 0;
    world.pass(HOUR);
    assert!(world.config_polls <= 3 * 13, "{}", world.config_polls);
}

#[test]
fn concurrent_versions_are_reported_until_the_next_one() {
    let mut world = cluster(4);
    world.publish(0, b'A', b"ABC", "");
    world.partition(&[0, 1]);
    world.publish(0, b'B', b"BC", "");
    world.publish(2, b'C', b"ABC", "# one");
    world.publish(2, b'C', b"ABC", "# two");
    world.heal();
    assert!(world.machines.iter().all(|machine| machine.system().config_view.conflict().is_some()));
    assert_eq!(world.logins(), ["BC", "BC", "ABC", "ABC"]);

    kit::assert_contains(world.apply(3, b'C', &login(b"ABC")).unwrap_err(), "has removed");
    world.publish(3, b'C', b"BC", "# both");
    assert_eq!(world.logins(), ["BC"; 4]);
    assert!(world.agrees());
}

#[test]
fn the_first_version_of_a_new_machine_does_not_replace_that_of_the_cluster() {
    let mut world = cluster(3);
    world.publish(0, b'A', b"AB", FIREWALL);
    world.reinstall(2, node_yaml(b"B"));
    assert!(world.machines[2].system().config_view.distrust().is_some());

    world.publish(2, b'B', b"B", "");
    assert_eq!(world.logins(), ["AB", "AB", "B"]);
    assert!(world.machines[0].system().config_view.conflict().is_some());

    world.publish(0, b'B', b"AB", FIREWALL);
    assert_eq!(world.logins(), ["AB"; 3]);
    assert!(world.agrees());
}

/// A superseded fork is still refused after a second conflict is resolved.
#[test]
fn a_fork_stays_ended_when_the_version_that_ended_it_is_ended() {
    let mut world = cluster(3);
    world.publish(0, b'A', b"A", "");
    world.partition(&[0]);
    world.partition(&[1]);
    for (at, keys) in [b"AB", b"AC", b"AZ"].into_iter().enumerate() {
        world.publish(at, b'A', keys, "");
    }
    let fork = world.chain(2);

    world.end_outages();
    world.partition(&[0]);
    world.pass(2 * MINUTE);
    world.publish(1, b'A', b"A", "# both");
    world.heal();
    world.publish(0, b'A', b"A", "# all");

    assert_eq!(world.logins(), ["A"; 3]);
    for disk in world.machines.iter_mut().map(|machine| &mut machine.disk) {
        assert_eq!(disk.history.accept(fork.clone(), &CLUSTER, &disk.node_yaml), Err(Refusal::Outdated));
    }
}

#[test]
fn a_repair_stick_replaces_lost_keys() {
    let mut world = cluster(3);
    world.publish(0, b'A', b"A", FIREWALL);
    world.boot_with(0, node_yaml(b"N"));
    world.boot_with(1, node_yaml(b"AN"));
    assert_eq!(world.logins(), ["N", "AN", "A"]);
    assert_eq!(world.machines[0].system().active.values.ports, [22]);

    world.publish(0, b'N', b"NM", "");
    assert_eq!(world.logins(), ["NM", "NM", "A"]);
    assert!(world.machines[2].system().config_view.distrust().is_some());
}

#[test]
fn a_repair_brings_back_a_key_that_a_thief_has_removed_on_each_machine() {
    let mut world = cluster(2);
    world.publish(0, b'A', b"AB", "");
    world.partition(&[0]);
    for (at, keys) in [b"AX", b"AY"].into_iter().enumerate() {
        world.publish(at, b'A', keys, "");
        world.boot_with(at, node_yaml(b"B"));
    }

    world.heal();
    world.publish(0, b'B', b"BC", "");
    assert_eq!(world.logins(), ["BC"; 2]);
    assert!(world.agrees());
}

/// The owner has removed Z. A thief has Z and a machine, which the new one reaches before any other.
#[test]
fn an_invited_machine_takes_no_version_older_than_its_invitation() {
    // The columns: whether the new machine has an invitation, the number of versions that the thief publishes, and the
    // keys that log in on the new machine until the partition heals.
    for (is_invited, stolen_versions, meanwhile) in [(false, 0, "AZ"), (true, 0, "A"), (true, 3, "A")] {
        let mut world = cluster(3);
        world.publish(0, b'A', b"AZ", "");
        world.partition(&[0]);
        world.publish(0, b'A', b"AB", "");
        (0..stolen_versions).for_each(|_| world.publish(1, b'Z', b"Z", ""));

        let version = world.machines[0].disk.history.invitation_version(&CLUSTER);
        let invited = inherited::invited(&node_yaml(b"A"), b"", version.as_deref()).expect("a file");
        world.reinstall(2, if is_invited { invited } else { node_yaml(b"A") });
        assert_eq!(world.logins()[2], meanwhile);
        if is_invited {
            kit::assert_contains(world.apply(2, b'A', &login(b"A")).unwrap_err(), "of its invitation");
        }

        world.heal();
        assert_eq!([&world.logins()[0], &world.logins()[2]], ["AB"; 2]);
    }
}

#[test]
fn a_stuck_peer_holds_up_settings_only_for_a_while_and_never_a_login() {
    let mut world = cluster(3);
    world.machines[0].script.seems_busy = true;
    world.publish(1, b'A', b"AB", FIREWALL);
    assert_eq!(world.logins(), ["AB"; 3]);
    assert_eq!(world.machines[2].system().active.values.ports, Vec::<u64>::new());

    world.pass(20 * MINUTE);
    assert_eq!(world.machines[2].system().active.values.ports, [22]);
}
