//! Tests the decisions about cluster.yaml.

mod forks;
mod inherited;
mod turns;
mod versions;

use clusteros_init::config::shared_config::{self, Layer};
use clusteros_init::config::{NodeYaml, joined};
use clusteros_init::upkeep::settings::change::State;
use clusteros_init::upkeep::settings::origins;
use clusteros_init::upkeep::settings::shared_config::history::{Chain, History, MAX_LINKS, Refusal};
use clusteros_init::upkeep::settings::shared_config::link::Statement;
use clusteros_init::upkeep::settings::way_in::Lockout;
use versions::{PASSWORD, cluster, file, letters, node_yaml, signed};

/// `chain` with one more version, which the key `letter` signs, and which lists the keys `letters`.
fn next(chain: &Chain, letter: char, letters: &str) -> Chain {
    signed(chain, letter, &file(letters, ""), |_| {})
}

/// Returns two chains. In the first, A lists the keys A and B. The second continues it: B removes A.
fn handover() -> (Chain, Chain) {
    let first = next(&Chain::default(), 'A', "AB");
    (first.clone(), next(&first, 'B', "B"))
}

/// Offers a chain to a machine whose node.yaml has the key A.
fn offer(history: &mut History, chain: &Chain) -> Result<(), Refusal> {
    history.accept(chain.clone(), &cluster("home"), &node_yaml("A", ""))
}

/// The history of a machine that has accepted `chain`.
fn history_with(chain: &Chain) -> History {
    let mut history = History::default();
    offer(&mut history, chain).expect("a valid chain");
    history
}

/// Extends `chain` until it has the maximum length and has lost all its earlier versions. The key `letter` signs the
/// new versions, which list the keys `letters`.
fn grown_to_limit(mut chain: Chain, letter: char, letters: &str) -> Chain {
    chain = next(&chain, letter, letters);
    for _ in 0..MAX_LINKS {
        let head = chain.links.last().expect("a link");
        let serial = head.statement.serial + 1;
        let parent = Some(head.digest());
        chain.links.push(versions::sign(Statement { serial, parent, ..head.statement.clone() }, letter));
    }
    chain.links.drain(..chain.links.len() - MAX_LINKS);
    chain
}

#[test]
fn a_removed_key_cannot_undo_its_removal() {
    let (first, second) = handover();
    let removal = second.links[1].digest();
    let huge = signed(&first, 'A', &file("A", ""), |it| it.serial = 1 << 31);
    let mut history = history_with(&second);

    for (what, chain) in [
        ("a replay", first.clone()),
        ("a fork", next(&first, 'A', "AB")),
        ("a fork that removes the owner", next(&first, 'A', "A")),
        ("a longer fork by a new key", next(&next(&first, 'A', "AC"), 'C', "AC")),
        ("a child", next(&second, 'A', "AB")),
        ("a new beginning", next(&Chain::default(), 'A', "A")),
        ("a huge serial", grown_to_limit(huge, 'A', "A")),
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
        assert!(offer(&mut history, &chain).is_err(), "{what}");
        assert!(history == history_with(&second), "{what}");
    }

    // A machine that has missed the removal accepts no version that A signs after it. If that machine has followed a
    // fork by A, it gives the fork up for the removal.
    assert_ne!(offer(&mut history_with(&first), &next(&second, 'A', "AB")), Ok(()));
    assert_eq!(offer(&mut history_with(&next(&first, 'A', "AB")), &second), Ok(()));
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
        assert_eq!(offer(&mut history_with(&first), &chain), Err(Refusal::Invalid));
    }

    let large = signed(&first, 'A', &file("A", &"#".repeat(shared_config::MAX_FILE_BYTES)), |_| {});
    assert_eq!(offer(&mut history_with(&first), &large), Err(Refusal::Invalid));

    for mut history in [History::default(), history_with(&first)] {
        let offered = offer(&mut history, &next(&first, 'X', "ABX"));
        assert!(matches!(offered, Err(Refusal::Untrusted { .. })), "{offered:?}");
    }
    assert_ne!(offer(&mut History::default(), &next(&Chain::default(), 'X', "AX")), Ok(()));
}

#[test]
fn a_machine_catches_up_beyond_the_start_of_the_chain_and_in_another_cluster() {
    let (first, second) = handover();
    let mut history = history_with(&first);
    assert_eq!(offer(&mut history, &grown_to_limit(second.clone(), 'B', "B")), Ok(()));
    assert_ne!(offer(&mut history, &second), Ok(()));
    assert_eq!(history.extended(&first.links[0], "").links.len(), MAX_LINKS);

    let office =
        |letter, letters| signed(&Chain::default(), letter, &file(letters, ""), |it| it.cluster = "office".to_owned());
    assert_eq!(offer(&mut history, &office('B', "BC")), Err(Refusal::OtherCluster));
    assert_ne!(history.accept(office('A', "A"), &cluster("office"), &node_yaml("A", "")), Ok(()));
    assert_eq!(history.accept(office('B', "BC"), &cluster("office"), &node_yaml("A", "")), Ok(()));
}

/// node.yaml overrides cluster.yaml except for the SSH keys.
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
        "virtual_ip node.yaml 10.0.0.51",
        "discovery.bind_port default 7946",
        "login.ssh_authorized_keys cluster.yaml ssh-ed25519",
    ] {
        assert!(rows.iter().any(|it| it.starts_with(row)), "{row}: {rows:#?}");
    }

    let problems = State::booted_with(&own, Some(layer.clone())).problems();
    assert!(
        problems.iter().any(|it| it.text.starts_with("node.yaml overrides k3s.server.a, virtual_ip of cluster.yaml"))
    );
    let without_overrides =
        State::booted_with(&node_yaml("A", "firewall: {allow: [22]}"), Some(layer.clone())).problems();
    assert!(without_overrides.is_empty(), "{without_overrides:?}");

    // An older image reads only node.yaml, and a clash of the two files must not bring the old key back.
    assert_eq!(letters(&layer.mirrored(&own).expect("other keys")), "B");

    let clashing = node_yaml("A", "network: {address: 10.0.0.50/24}");
    assert_eq!(layer.below(&clashing).ok().as_deref().map(String::from_utf8_lossy), None);
    assert_eq!(letters(&shared_config::effective(&clashing, Some(&layer))), "B");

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
fn the_password_is_the_last_way_in_behind_a_closed_port() {
    // The columns: the only open port, and the lockout that removing the password causes.
    for (port, lockout) in [(80, Some(Lockout::LastPassword)), (22, None)] {
        // The settings without and with the password.
        let without = format!("firewall: {{allow: [{port}]}}");
        let with = format!("{PASSWORD}\n{without}");
        let by_own = |old: &str, new: &str| Lockout::by_own(&node_yaml("B", new), &State::booted(&node_yaml("A", old)));
        assert_eq!(by_own(&with, &without), lockout);
        assert_eq!([by_own(&with, &with), by_own(&without, &without), by_own(&without, &with)], [None; 3]);

        // This machine's node.yaml keeps port 22 open. The other machines follow cluster.yaml alone.
        let history = history_with(&signed(&Chain::default(), 'A', &file("A", &with), |_| {}));
        let state = State::booted(&node_yaml("A", "firewall: {allow: [22, 443]}"));
        assert_eq!(Lockout::by_shared(&file("A", &without), &history, &state), lockout);
    }
}

#[test]
fn a_warning_about_the_merged_file_names_the_file_and_its_line() {
    let own = node_yaml("A", "roles: {enabled: [storage]}");
    let shared = file("ABC", "upgrade: {window: '0 3 * * 0'}");
    let merged = NodeYaml::parse(&shared_config::effective(&own, Some(&Layer::new(&shared))));

    let said = String::from_iter(merged.warnings.iter().map(|warning| origins::located(warning, &own, &shared)));
    assert!(said.contains("node.yaml: line 5: roles.enabled"), "{said}");
    assert!(said.contains("cluster.yaml: line 6: upgrade.window"), "{said}");
}
