//! Tests which values of node.yaml yield to cluster.yaml, and what a machine stores for an image that does not read it.

use clusteros_init::appliance::reset;
use clusteros_init::cluster::membership::{Secret, Stored};
use clusteros_init::config::shared_config::Layer;
use clusteros_init::config::{NodeYaml, inherited, joined, tree};
use clusteros_init::node::machine::shared_config;
use clusteros_init::node::paths::Paths;
use clusteros_init::upkeep::settings::change::State;
use clusteros_init::upkeep::settings::difference::Difference;
use clusteros_init::upkeep::settings::origins;
use clusteros_init::upkeep::settings::shared_config::authoring::Draft;
use clusteros_init::upkeep::settings::shared_config::history::{Chain, Cluster, History};
use clusteros_init::upkeep::settings::shared_config::view::View;
use serde_json::{Value, json};

use super::versions::{file, node_yaml, signed};
use crate::{KEY, Node, YAML};

const WEB: &str = "firewall: {allow: [22, 80]}";
const OTHER: &str = "firewall: {allow: [22, 443]}";

/// The node.yaml of the disk image, with a cluster key.
fn image() -> Vec<u8> {
    let template = include_str!("../../../../images/appliance/disk/config/node.yaml");
    template.replace("  auth_key: ", &format!("  auth_key: {KEY}")).into_bytes()
}

/// The node.yaml that a machine stores when these shared settings are applied. Checks that this file alone has the
/// same settings, and that storing it restarts nothing and causes no further write.
fn stored(own: &[u8], shared: &str) -> Vec<u8> {
    let mut state = State::booted_with(own, Some(Layer::new(&file("A", shared))));
    let effective = state.effective().to_vec();
    let stored = state.mirrored().unwrap_or_else(|| own.to_vec());
    state.stored(&stored);
    for content in [&stored, state.effective()] {
        assert_eq!(Difference::between(&effective, content), Difference::default());
    }
    let parsed = NodeYaml::parse(&stored);
    assert_eq!(joined(&[parsed.mistakes, parsed.warnings].concat()), "");
    assert_eq!(state.mirrored().as_deref().map(String::from_utf8_lossy), None);
    assert!(at(&stored, "/virtual_ip").is_null());
    stored
}

/// The value at a JSON pointer in a YAML file; null if there is none.
fn at(content: &[u8], pointer: &str) -> Value {
    tree::parse(content).expect("YAML").pointer(pointer).cloned().unwrap_or_default()
}

/// The file with `firewall.allow` set to `ports`.
fn allowing(content: &[u8], ports: &Value) -> Vec<u8> {
    tree::edit(content, |file| file["firewall"]["allow"] = ports.clone()).expect("YAML")
}

#[test]
fn the_default_firewall_follows_cluster_yaml_and_opens_only_on_request() {
    let mut own = image();
    // The columns: the settings of cluster.yaml, and the firewall that node.yaml then has. Each row starts from the
    // result of the row before.
    for (shared, expected) in [
        ("", json!({"allow": [22]})),
        ("firewall: {trust: [virbr0]}", json!({"allow": [22], "trust": ["virbr0"]})),
        (WEB, json!({"allow": [22, 80]})),
        (OTHER, json!({"allow": [22, 443]})),
        ("", json!({"allow": [22]})),
        ("firewall: true", json!({"allow": [22]})),
        ("firewall: {allow: ''}", json!({"allow": [22]})),
        ("firewall: no", json!(false)),
        ("", json!({"allow": [22]})),
    ] {
        assert_eq!(State::booted_with(&own, Some(Layer::new(&file("A", shared)))).problems(), []);
        own = stored(&own, shared);
        assert_eq!(at(&own, "/firewall"), expected, "{shared}");
    }

    assert_eq!(at(&stored(&node_yaml("A", ""), WEB), "/firewall/allow"), json!([22, 80]));
}

#[test]
fn no_port_is_closed_if_neither_file_has_an_allow_list() {
    for shared in ["firewall: true", "firewall: {trust: [virbr0]}"] {
        let own = stored(&node_yaml("A", ""), shared);
        for content in [stored(&own, ""), own] {
            assert_eq!(NodeYaml::parse(&content).firewall.policy.expect("a firewall").allow, None, "{shared}");
        }
    }
}

#[test]
fn ssh_is_closed_only_from_a_machine_that_can_try_it() {
    let refusal = |own: &str, shared: &str| {
        let state = State::booted_with(&node_yaml("A", own), None);
        Draft::new(file("A", shared).as_bytes(), &History::default(), &state, &View::default(), &Cluster::default())
            .err()
            .map(String::from)
    };

    let closed = "firewall: {allow: [80]}";
    for own in [WEB, "firewall: false"] {
        assert!(refusal(own, closed).is_some_and(|cause| cause.contains("closes port 22")), "{own}");
    }
    assert_eq!(refusal("firewall: {allow: [22]}", closed), None);
    assert_eq!(refusal(WEB, OTHER), None);
}

#[test]
fn an_edited_value_overrides_until_it_is_deleted() {
    let following = stored(&image(), WEB);
    // The file from which `firewall.allow` is reported to come.
    let source = |own: &[u8]| {
        let rows = origins::rows(own, Some(&Layer::new(&file("A", WEB))), |_| None);
        rows.into_iter().find(|row| row[0] == "firewall.allow").expect("a row")[1].clone()
    };

    assert_eq!([source(&image()), source(&following)], ["cluster.yaml"; 2]);
    let note = |own: &[u8]| origins::replaced(own, &Layer::new(&file("A", WEB)));
    assert!(note(&image()).is_some_and(|it| it.contains("replaces firewall.allow of")), "{:?}", note(&image()));
    assert_eq!(note(&following), None);

    for (start, ports) in [(image(), json!([22, 80])), (following.clone(), json!([22])), (following, json!([22, 25]))] {
        // The owner edits the list in node.yaml, and then cluster.yaml changes four times.
        let mut own = allowing(&start, &ports);
        for shared in [WEB, "", "firewall: false", OTHER] {
            own = stored(&own, shared);
        }
        assert_eq!(at(&own, "/firewall/allow"), ports);
        assert_eq!(source(&own).as_str(), "node.yaml");

        let without_list = allowing(&own, &Value::Null);
        assert_eq!(at(&stored(&without_list, OTHER), "/firewall/allow"), json!([22, 443]));
    }
}

#[test]
fn an_invited_machine_follows_later_changes() {
    let binary = |name: &str| json!({"source": name, "sha256": "ab".repeat(32)});
    let roles = |binary: &Value| format!("roles: {{capabilities: {{k3s_binary: {binary}}}}}");
    let inviter = Node::new("invite-inherited");
    let new_binary = json!({"amd64": binary("new")});
    let k3s = "k3s: {server: {cluster-domain: home, disable: [traefik]}}";
    inviter.write(YAML, &format!("{WEB}\n{k3s}\nvirtual_ip: 10.0.0.50\n{}\n", roles(&binary("old"))));
    assert_eq!(inviter.init(&[("NODE_K3S_ENABLED", "true")]).code, Some(0));

    let invited = (inviter.run(&["invite"], &[]).out + &file("A", "")).into_bytes();
    let keys = ["/firewall/allow", "/k3s/server", "/roles/capabilities/virtual_ip", "/roles/capabilities/k3s_binary"];
    let settings = |own: &[u8]| json!(keys.map(|key| at(own, key)));

    let own = stored(&invited, "");
    let first = json!([[22, 80], {"cluster-domain": "home", "disable": ["traefik"]}, "10.0.0.50", binary("old")]);
    assert_eq!(settings(&invited), first);
    assert_eq!(settings(&own), first);

    let k3s = "k3s: {server: {disable: [], secrets-encryption: yes}}";
    let own = stored(&own, &format!("{OTHER}\n{k3s}\nvirtual_ip: 10.0.0.51\n{}", roles(&new_binary)));
    let server = json!({"cluster-domain": "home", "disable": [], "secrets-encryption": true});
    assert_eq!(settings(&own), json!([[22, 443], server, "10.0.0.51", new_binary]));
    assert_eq!(settings(&stored(&own, "")), json!([[22], {"cluster-domain": "home"}, null, null]));

    let chosen = stored(&node_yaml("A", &roles(&binary("own"))), &roles(&new_binary));
    assert_eq!(at(&chosen, "/roles/capabilities/k3s_binary"), binary("own"));
}

#[test]
fn an_invitation_names_the_newest_version() {
    let inviter = Node::new("invite-version");
    let mut history = History::default();
    assert_eq!(inviter.init(&[]).code, Some(0));

    let paths = Paths::new(inviter.path(""));
    inviter.write(
        "var/lib/cluster-os/membership.json",
        &json!(Stored::new(Secret::new(&[7; 32]).expect("a key"))).to_string(),
    );
    let named_version = || inherited::version(inviter.run(&["invite"], &[]).out.as_bytes());

    assert_eq!(named_version(), None);

    let cluster = shared_config::cluster(&paths).map_err(|it| it.text).expect("a cluster");
    let chain = signed(&Chain::default(), 'A', &file("A", ""), |it| it.cluster.clone_from(&cluster.id));
    assert_eq!(history.accept(chain.clone(), &cluster, &node_yaml("A", "")), Ok(()));

    inviter.write("var/lib/cluster-os/cluster-config.json", &json!(history).to_string());
    assert_eq!(named_version(), Some(format!("1-{}", chain.links[0].digest())));
}

#[test]
fn inherited_values_still_follow_cluster_yaml_after_a_reset() {
    let own = stored(&image(), WEB);
    let left = reset::leaving(&own).expect("a file").into_bytes();
    assert_eq!(at(&left, "/firewall/allow"), json!([22, 80]));
    assert_eq!(at(&stored(&left, OTHER), "/firewall/allow"), json!([22, 443]));

    let invitation = inherited::invited(&node_yaml("A", "k3s: {server: {disable: [traefik]}}"), b"", Some("7-ab"));
    let rejoined = reset::rejoining(&own, &invitation.expect("a file")).expect("a file").into_bytes();
    assert_eq!(inherited::version(&rejoined).as_deref(), Some("7-ab"));
    let rejoined = stored(&rejoined, "k3s: {server: {disable: []}}");
    assert_eq!(at(&rejoined, "/k3s/server/disable"), json!([]));
    assert_eq!(inherited::version(&rejoined), None);
}
