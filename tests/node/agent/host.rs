//! Tests the name and the gossip address that a node takes from its host.

use serde_json::Value;

use crate::{KEY, Node, SERF, YAML};

#[test]
fn gossip_is_announced_where_it_listens() {
    let node = Node::new("bind");
    let announced = |discovery: &str| {
        node.write(YAML, &format!("discovery:\n  node_name: node1\n{discovery}"));
        let result = node.run(&["init"], &[("CLUSTER_AUTH_KEY", KEY)]);
        assert_eq!(result.code, Some(0), "{}", result.err);
        let serf: Value = serde_json::from_str(&node.text(SERF)).expect("JSON");
        let text = |key: &str| serf[key].as_str().expect("text").to_owned();
        (text("bind"), text("advertise"))
    };

    let pair = |bind: &str, advertise: &str| (format!("{bind}:7946"), format!("{advertise}:7946"));
    // This address is not assigned to the host.
    let bind = "  bind_addr: 198.51.100.7\n";
    assert_eq!(announced(bind), pair("198.51.100.7", "198.51.100.7"));
    assert_eq!(announced(&format!("{bind}  advertise: 203.0.113.7\n")), pair("198.51.100.7", "203.0.113.7"));

    // Other hosts cannot reach a loopback address. The host that runs this test may have no other address.
    node.write(YAML, "discovery:\n  node_name: node1\n  bind_addr: 127.0.0.1\n");
    let result = node.run(&["init"], &[("CLUSTER_AUTH_KEY", KEY)]);
    assert!(!result.err.contains("announcing 127."), "{}", result.err);
}

#[test]
fn a_node_keeps_its_name_until_the_next_init() {
    let node = Node::new("name");
    node.write(YAML, "discovery:\n  advertise: 10.0.0.1\n");
    let run = |command: &str| node.run(&[command], &[("CLUSTER_AUTH_KEY", KEY)]);

    let result = run("init");
    if result.code == Some(78) {
        return kit::skip::skip("a_node_keeps_its_name_until_the_next_init", &result.err);
    }

    let name = || run("info").out.lines().next().and_then(|line| line.split_whitespace().nth(1).map(str::to_owned));
    let host = name().expect("a name");

    // Replaces the node's name in gossip's configuration, as if the hostname had changed after the file was written.
    let with_earlier_name =
        |text: String| text.replace(&format!("\"node_name\": \"{host}\""), "\"node_name\": \"before\"");
    node.write(SERF, &with_earlier_name(node.text(SERF)));
    assert_eq!(name().as_deref(), Some("before"));
    assert_eq!(run("init").code, Some(0));
    assert_eq!(name(), Some(host));
}
