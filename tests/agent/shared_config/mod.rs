//! Tests the decisions about cluster.yaml. `SHARED_CONFIG_SEEDS` sets the number of random lifetimes.

mod forks;
mod inherited;
mod turns;
mod world;

use clusteros_init::appliance::config::change::State;
use clusteros_init::appliance::config::origins;
use clusteros_init::appliance::config::shared_config::history::{Chain, History, MAX_LINKS, Refusal};
use clusteros_init::appliance::config::shared_config::link::Statement;
use clusteros_init::appliance::config::shared_config::peers::{Phase, TURN_TIMEOUT_SECS};
use clusteros_init::config::shared_config::{self, Layer};
use clusteros_init::config::{NodeYaml, joined};
use clusteros_init::rng::Rng;
use world::{FATAL_FIREWALL, FATAL_K3S, World, cluster, file, letters, node_yaml, signed};

fn next(chain: &Chain, letter: char, letters: &str) -> Chain {
    signed(chain, letter, &file(letters, ""), |_| {})
}

/// A adds B, and B removes A.
fn handover() -> (Chain, Chain) {
    let first = next(&Chain::default(), 'A', "AB");
    (first.clone(), next(&first, 'B', "B"))
}

/// Offers a chain to a machine whose node.yaml has the key A.
fn offer(history: &mut History, chain: &Chain) -> Result<(), Refusal> {
    history.accept(chain.clone(), &cluster("home"), &node_yaml("A", ""))
}

fn having(chain: &Chain) -> History {
    let mut history = History::default();
    offer(&mut history, chain).expect("a valid chain");
    history
}

/// The longest chain, which has lost its start.
fn long(mut chain: Chain, letter: char, letters: &str) -> Chain {
    chain = next(&chain, letter, letters);
    for _ in 0..MAX_LINKS {
        let head = chain.links.last().expect("a link");
        let (serial, parent) = (head.statement.serial + 1, Some(head.digest()));
        chain.links.push(world::sign(Statement { serial, parent, ..head.statement.clone() }, letter));
    }
    chain.links.drain(..chain.links.len() - MAX_LINKS);
    chain
}

#[test]
fn a_removed_key_cannot_undo_its_removal() {
    let (first, second) = handover();
    let removal = second.links[1].digest();
    let huge = signed(&first, 'A', &file("A", ""), |it| it.serial = 1 << 31);
    let mut history = having(&second);
    for (what, chain) in [
        ("a replay", first.clone()),
        ("a fork", next(&first, 'A', "AB")),
        ("a fork that removes the owner", next(&first, 'A', "A")),
        ("a longer fork by a new key", next(&next(&first, 'A', "AC"), 'C', "AC")),
        ("a child", next(&second, 'A', "AB")),
        ("a new beginning", next(&Chain::default(), 'A', "A")),
        ("a huge serial", long(huge, 'A', "A")),
        ("an end of the removal", signed(&first, 'A', &file("A", ""), |it| it.ends = [removal].into())),
        ("a version without the list", signed(&second, 'B', "firewall: {allow: [22]}", |_| {})),
        ("another file", Chain { file: file("AB", ""), ..next(&second, 'B', "B") }),
        ("a valid key that does not know of the removal", next(&first, 'B', "AB")),
        (
            "that, without the fork",
            Chain { links: next(&next(&first, 'B', "AB"), 'B', "AB").links[2..].to_vec(), file: file("AB", "") },
        ),
        ("another cluster", signed(&second, 'B', &file("AB", ""), |it| it.cluster = "office".to_owned())),
    ] {
        assert!(offer(&mut history, &chain).is_err() && history == having(&second), "{what}");
    }
    // A machine that has missed the removal does not let the key sign past it, and gives up that key's fork.
    assert!(offer(&mut having(&first), &next(&second, 'A', "AB")).is_err());
    assert_eq!(offer(&mut having(&next(&first, 'A', "AB")), &second), Ok(()));
}

#[test]
fn a_holder_of_the_cluster_key_cannot_change_a_version() {
    let (first, second) = handover();
    let changes: [fn(&mut Chain); 6] = [
        |chain| chain.file.push_str("firewall: false"),
        |chain| chain.links[1].signature.0[9] ^= 1,
        |chain| chain.links[1].statement.ends = [chain.links[0].digest()].into(),
        |chain| chain.links[0].signature.0[9] ^= 1,
        |chain| drop(chain.links.remove(0)),
        |chain| chain.links.clear(),
    ];
    for change in changes {
        let mut chain = second.clone();
        change(&mut chain);
        assert_eq!(offer(&mut having(&first), &chain), Err(Refusal::Invalid));
    }
    let large = signed(&first, 'A', &file("A", &"#".repeat(shared_config::MAX_FILE_BYTES)), |_| {});
    assert_eq!(offer(&mut having(&first), &large), Err(Refusal::Invalid));
    for mut history in [History::default(), having(&first)] {
        assert!(matches!(offer(&mut history, &next(&first, 'X', "ABX")), Err(Refusal::Untrusted { .. })));
    }
    assert!(offer(&mut History::default(), &next(&Chain::default(), 'X', "AX")).is_err());
}

#[test]
fn a_machine_catches_up_beyond_the_start_of_the_chain_and_in_another_cluster() {
    let (first, second) = handover();
    let mut history = having(&first);
    assert_eq!(offer(&mut history, &long(second.clone(), 'B', "B")), Ok(()));
    assert!(offer(&mut history, &second).is_err());
    assert_eq!(history.extended(&first.links[0], "").links.len(), MAX_LINKS);

    let office =
        |letter, letters| signed(&Chain::default(), letter, &file(letters, ""), |it| it.cluster = "office".to_owned());
    assert_eq!(offer(&mut history, &office('B', "BC")), Err(Refusal::OtherCluster));
    assert!(history.accept(office('A', "A"), &cluster("office"), &node_yaml("A", "")).is_err());
    assert_eq!(history.accept(office('B', "BC"), &cluster("office"), &node_yaml("A", "")), Ok(()));
}

#[test]
fn node_yaml_overrides_all_but_the_keys() {
    let layer =
        Layer::new(&file("B", "firewall: {allow: [22]}\nvirtual_ip: 10.0.0.50\nk3s: {server: {a: 1, b: hunter2}}"));
    let own = node_yaml("A", "k3s: {server: {a: 2}}\nroles: {capabilities: {virtual_ip: 10.0.0.51}}\nfirewall:");
    let merged = NodeYaml::parse(&layer.below(&own).expect("no mistake"));
    assert_eq!(serde_json::json!(merged.config.k3s.server), serde_json::json!({"a": 2, "b": "hunter2"}));
    assert_eq!(merged.config.roles.virtual_ip(), Some([10, 0, 0, 51].into()));
    let rows: Vec<String> = origins::rows(&own, Some(&layer), |_| None).iter().map(|row| row.join(" ")).collect();
    for row in [
        "k3s.server.a node.yaml (not shown)",
        "k3s.server.b cluster.yaml (not shown)",
        "firewall.allow cluster.yaml [22]",
        "discovery.bind_port default 7946",
        "login.ssh_authorized_keys cluster.yaml ssh-ed25519",
    ] {
        assert!(rows.iter().any(|it| it.starts_with(row)), "{row}: {rows:#?}");
    }
    let problems = State::booted_with(&own, Some(layer.clone())).problems();
    assert!(
        problems.iter().any(|it| it.text.starts_with("node.yaml overrides k3s.server.a, virtual_ip of cluster.yaml"))
    );
    assert!(State::booted_with(&node_yaml("A", "firewall: {allow: [22]}"), Some(layer.clone())).problems().is_empty());
    // An older image reads only node.yaml, and a clash of the two files must not bring the old key back.
    assert_eq!(letters(&layer.mirrored(&own).expect("other keys")), "B");
    let clashing = node_yaml("A", "network: {address: 10.0.0.50/24}");
    assert!(layer.below(&clashing).is_err() && letters(&shared_config::effective(&clashing, Some(&layer))) == "B");

    for (text, mistake) in [
        (file("A", "discovery: {node_name: a}"), "line 4: discovery: machines cannot share this key"),
        (file("A", "roles: {k3s: true}"), "line 4: roles.k3s: machines cannot share this key"),
        (file("A", "firewall: {allow: [0]}"), "line 4: firewall.allow: "),
        ("firewall: {allow: [22]}".to_owned(), "login.ssh_authorized_keys: there is no SSH key"),
    ] {
        let found = joined(&shared_config::mistakes(text.as_bytes()));
        assert!(found.starts_with(mistake), "{found}");
    }
}

#[test]
fn absent_and_new_machines_get_the_newest_version_and_then_rest() {
    let mut world = World::new(1, 4);
    world.machines[3].is_on = false;
    assert!(world.apply(0, 'A', &file("B", "")).unwrap_err().contains("add the new key first"));
    world.apply(0, 'A', &file("AC", "")).expect("a trial");
    world.run(60);
    assert!(world.logins()[..2] == ["AC", "A"] && world.machines.iter().all(|it| it.history.head().is_none()));
    world.run(70);
    assert_eq!(world.logins()[0], "A");

    world.publish(0, 'A', &file("AB", ""));
    world.converge(&file("AB", ""), 120);
    world.machines[2].is_trial_boot = true;
    world.publish(1, 'B', &file("B", ""));
    world.run(120);
    assert_eq!(world.logins(), ["B", "B", "AB", "A"]);
    assert!(world.apply(2, 'A', &file("AB", "")).is_err());
    world.machines[2].is_trial_boot = false;
    world.boot(3);
    world.add("B");
    world.converge(&file("B", ""), 180);
    assert_eq!((world.logins(), world.most_busy), (vec!["B".to_owned(); 5], 1));
    let before = world.requests;
    world.run(3600);
    assert!(world.requests - before <= 5 * 13, "{}", world.requests - before);
    assert!(world.machines.iter().all(|machine| machine.view.findings().is_empty()));
}

#[test]
fn concurrent_versions_are_reported_until_the_next_one() {
    let mut world = World::new(2, 4);
    world.publish(0, 'A', &file("ABC", ""));
    world.converge(&file("ABC", ""), 120);
    (world.machines[2].side, world.machines[3].side) = (1, 1);
    world.publish(0, 'B', &file("BC", ""));
    world.publish(2, 'C', &file("ABC", "# one"));
    world.publish(2, 'C', &file("ABC", "# two"));
    world.run(200);
    (world.machines[2].side, world.machines[3].side) = (0, 0);
    world.run(30);
    assert!(world.machines.iter().all(|machine| machine.view.conflict().is_some()));
    assert_eq!(world.logins(), ["BC", "BC", "ABC", "ABC"]);
    assert!(world.apply(3, 'C', &file("ABC", "")).unwrap_err().contains("has removed ssh-ed25519"));
    world.publish(3, 'C', &file("BC", "# both"));
    world.converge(&file("BC", "# both"), 120);
    assert!(world.machines.iter().all(|machine| machine.view.findings().is_empty()));
}

#[test]
fn a_machine_rolls_back_what_costs_it_its_peers_or_its_k3s() {
    for (fatal, mark) in [(FATAL_FIREWALL, "6666"), (FATAL_K3S, "fatal")] {
        let mut world = World::new(3, 4);
        world.publish(0, 'A', &file("A", ""));
        world.converge(&file("A", ""), 120);
        (world.machines[1].is_fragile, world.machines[2].is_fragile) = (true, true);
        world.publish(0, 'A', &file("A", fatal));
        world.run(2400);
        let is_kept = |at: usize| world.machines[at].history.layer().is_some_and(|layer| layer.file.contains(mark));
        assert_eq!([0, 1, 2, 3].map(is_kept), [true, false, false, true]);
        assert!(world.machines[1].view.failure().is_some() && world.most_busy == 1, "{}", world.most_busy);
        while world.machines.iter().any(|it| it.state.deadline().is_some() || !it.is_k3s_ready(world.now)) {
            world.run(1);
        }
        world.publish(0, 'A', &file("A", "k3s: {server: {good: true}}"));
        world.converge(&file("A", "k3s: {server: {good: true}}"), 1200);
    }
}

#[test]
fn a_stuck_peer_holds_the_others_up_only_for_a_while() {
    let mut world = World::new(4, 3);
    world.machines[0].forged = Some((Phase::Busy, Chain::default()));
    world.publish(1, 'A', &file("AB", ""));
    world.run(TURN_TIMEOUT_SECS / 2);
    assert_eq!(world.logins()[2], "A");
    world.converge(&file("AB", ""), TURN_TIMEOUT_SECS);
}

#[test]
fn a_repair_stick_replaces_lost_keys() {
    let mut world = World::new(5, 3);
    world.publish(0, 'A', &file("A", "firewall: {allow: [22]}"));
    world.converge(&file("A", "firewall: {allow: [22]}"), 240);
    for (at, letters) in [(0, "N"), (1, "AN")] {
        world.machines[at].own = node_yaml(letters, "");
        world.machines[at].history.repair(&node_yaml(letters, ""));
        world.boot(at);
    }
    world.run(600);
    assert!(world.logins() == ["N", "AN", "A"] && world.machines[0].has("allow"));
    world.publish(0, 'N', &file("NM", ""));
    world.run(300);
    assert!(world.logins() == ["NM", "NM", "A"] && world.machines[2].view.distrust().is_some());
}

/// Machines lose their power, also between two writes, and are cut off, while the owner replaces the key again and
/// again. A thief has a node and every removed key.
#[test]
fn random_lifetimes_end_with_the_last_version() {
    let seeds = std::env::var("SHARED_CONFIG_SEEDS").map_or(6, |seeds| seeds.parse().expect("a number"));
    for seed in 0..seeds {
        let mut world = World::new(seed, 5);
        world.machines[4].forged = Some((Phase::Idle, Chain::default()));
        let (mut chains, mut last) = (Vec::<Chain>::new(), String::new());
        for (old, new) in [('A', 'B'), ('B', 'C'), ('C', 'D')] {
            let setting = ["", "firewall: {allow: [22]}", "k3s: {server: {a: 1}}"][world.rng.below(3)];
            for (signer, keys) in [(old, format!("{old}{new}")), (new, new.to_string())] {
                last = file(&keys, setting);
                world.publish(0, signer, &last);
                chains.push(world.machines[0].history.chain().clone());
                for _ in 0..4 {
                    let (at, seconds) = (1 + world.rng.below(3), world.rng.below(40) as u64);
                    match world.rng.below(5) {
                        0 => world.machines[at].is_on = false,
                        1 => world.machines[at].is_doomed = true,
                        2 => world.machines[at].side ^= 1,
                        _ => world.boot(at),
                    }
                    // The thief signs only with a key whose removal every machine knows.
                    let base = &chains[world.rng.below(chains.len())];
                    let serial = |at: usize| world.machines[at].history.head().map_or(0, |head| head.statement.serial);
                    let is_removed = (0..4).all(|at| serial(at) >= 2);
                    let forged = if is_removed { next(base, 'A', "AX") } else { base.clone() };
                    world.machines[4].forged = Some((Phase::Idle, forged));
                    let before: Vec<u64> =
                        (0..4).map(|at| world.machines[at].history.chain().links.len() as u64).collect();
                    world.run(seconds);
                    for (machine, before) in world.machines.iter().zip(before) {
                        let chain = machine.history.chain();
                        assert!(chain.links.is_empty() || chains.contains(chain), "seed {seed}");
                        assert!(chain.links.len() as u64 >= before && !machine.logins().is_empty(), "seed {seed}");
                    }
                }
            }
        }
        for at in 1..4 {
            world.machines[at].side = 0;
            world.boot(at);
        }
        world.converge(&last, 3600);
        assert_eq!(world.logins()[..4], ["D"; 4], "seed {seed}");
    }
}

#[test]
fn k3s_restarts_on_one_machine_at_a_time_in_every_order() {
    for seed in 0..12 {
        let mut world = World::new(seed, 4);
        for (file, limit) in [(file("A", ""), 120), (file("A", "k3s: {server: {a: 1}}"), 400)] {
            world.publish(0, 'A', &file);
            world.converge(&file, limit);
        }
        assert_eq!(world.most_busy, 1, "seed {seed}");
    }
}
