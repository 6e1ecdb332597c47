//! Tests cluster.yaml with real agents, and with OpenSSH's `ssh-agent` and `ssh-keygen`. A node counts as a machine by
//! its status document. The test stands in for the unit `node-yaml`, so it can hold a machine at each step.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use clusteros_init::node::machine::shared_config;
use clusteros_init::node::paths::Paths;

use crate::cluster::Cluster;
use crate::machine::TURNS_TIMEOUT;
use crate::machine::bare::{activate, boot, publish};
use crate::machine::laptop::Laptop;
use crate::namespaces::{Node, no_wireguard};
use crate::running_node::Gossip;
use kit::need;
use kit::within;

/// Runs the stand-in for the unit `node-yaml` on these machines, until exactly the keys `names` can log in to each.
/// `names` has one letter for each key, as in `"ab"`.
#[track_caller]
fn activate_until_keys(cluster: &Cluster, numbers: &[u8], names: &str) {
    let logins = || Vec::from_iter(numbers.iter().map(|number| activate(&cluster[*number].node.root)));
    let has_followed = within(TURNS_TIMEOUT, || logins().iter().all(|found| found.as_deref() == Some(names)));
    assert!(has_followed, "{:?}\n{}", logins(), String::from_iter(numbers.iter().map(|number| cluster[*number].log())));
}

#[test]
fn machines_get_a_second_key_and_lose_the_first() {
    need!(no_wireguard());
    let container = Node::new();
    let laptop = Laptop::new(container.root.join("laptop"));
    let machine = |names: &[&str]| {
        let node = Node::new();
        boot(&node.root, &laptop.login(names));
        (node, Gossip::Ours)
    };
    let mut cluster = Cluster::of([machine(&["a"]), machine(&["a"]), machine(&["a"]), (container, Gossip::Ours)]);
    kit::assert_contains(cluster.refused(4, &["config", "edit", "--all"]), "type the command on a machine");
    let absent = cluster.power_off(3);

    // An edit that cannot be signed, since there is no SSH agent, is kept in a file.
    let both = laptop.write("both.yaml", &(laptop.login(&["a", "b"]) + "k3s: {server: {agent-token: hunter2}}\n"));
    let mut unsigned = cluster[1].node.command(&["config", "edit", "--all"]);
    let output = unsigned.env("SSH_AUTH_SOCK", &both).env("VISUAL", format!("cp {both}")).output().expect("its output");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let (before, kept) = said.trim_end().split_once("; your edit is in ").expect(&said);
    assert!(!before.contains("config confirm"), "{said}");
    assert_eq!(fs::read(kept).ok(), fs::read(&both).ok(), "{said}");

    let said = publish(&cluster, 1, &laptop, &["config", "edit", "--all"], &format!("cp {both}"));
    assert!(said.contains("+ login.ssh_authorized_keys: ssh-ed25519"), "{said}");
    assert!(!said.contains("hunter2"), "{said}");
    activate_until_keys(&cluster, &[1, 2], "ab");

    // The other settings come after the keys.
    let has_settings = || {
        let root = &cluster[2].node.root;
        let is_stored = shared_config::history(&Paths::new(root.clone())).in_force().is_some();
        // The agent stores the versions first, and then the state that `config show` reads. `activate` takes the
        // agent's lock, and so waits for both.
        activate(root).is_some() && is_stored
    };
    assert!(within(TURNS_TIMEOUT, has_settings), "{}", cluster[2].log());

    let shown = cluster.run(2, &["config", "show"]);
    assert!(shown.contains("k3s.server.agent-token"), "{shown}");
    assert!(shown.contains("cluster.yaml"), "{shown}");
    assert!(!shown.contains("hunter2"), "{shown}");

    let stored = cluster.path(2, "cluster-config.json");
    assert_eq!(fs::metadata(stored).expect("the versions").permissions().mode() & 0o777, 0o600);

    let only = laptop.login(&["b"]);
    let signed = |options| laptop.signed(&only, options, |path| cluster.run(2, &["config", "statement", path]));
    for (options, cause) in
        [("-n git -f b", "another namespace"), ("-n clusteros-config -f a", "or is not in the file")]
    {
        let (code, _, err) = cluster[2].cli(&["config", "apply", "--all", &signed(options)]);
        assert_eq!(code, Some(78), "{err}");
        assert!(err.contains(cause), "{err}");
    }

    let removal = signed("-n clusteros-config -f b");
    publish(&cluster, 2, &laptop, &["config", "apply", "--all", &removal], "");

    let await_in_nodes = |cluster: &Cluster, text: &str| {
        let table = || cluster[2].cli(&["nodes"]).1;
        assert!(within(TURNS_TIMEOUT, || table().contains(text)), "no {text:?} in {}", table());
    };
    await_in_nodes(&cluster, &format!("lacks still works on {}\n", cluster.name(1)));
    await_in_nodes(&cluster, &format!("may still work on {}: no answer in time", absent.interface));
    activate_until_keys(&cluster, &[1, 2], "b");
    kit::assert_contains(cluster[2].cli(&["config", "apply", "--all", &removal]).2, "an earlier state of the cluster");

    // A machine that was off catches up.
    boot(&absent.root, &laptop.login(&["a"]));
    cluster.power_on(3, absent);
    activate_until_keys(&cluster, &[3], "b");
    cluster.converge(&[1, 2, 3, 4], &[]);

    // The versions stay valid for a machine that has never had the cluster's first key.
    cluster.run(1, &["keys", "rotate"]);
    let (mut newcomer, gossip) = machine(&["b"]);
    cluster.converge(&[1, 2, 3, 4], &[]);
    let invitation = cluster.run(1, &["invite", "--env"]);
    newcomer.auth_key =
        invitation.lines().find_map(|it| it.strip_prefix("CLUSTER_AUTH_KEY=")).expect("a key").to_owned();
    let number = cluster.add(newcomer, gossip);
    cluster.join(number, 1);

    let serial = |number: u8| {
        activate(&cluster[number].node.root);
        shared_config::history(&Paths::new(cluster[number].node.root.clone())).in_force().map(|it| it.statement.serial)
    };
    assert!(within(TURNS_TIMEOUT, || serial(number) == Some(2)), "{}", cluster[number].log());
    await_in_nodes(&cluster, "CONFIG\n");
    assert!(!cluster.path(4, "cluster-config.json").exists());
}
