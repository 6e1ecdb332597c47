//! Tests alerts with real nodes, and a web server on their router.
//!
//! Tags: host, guest-slow

use std::fs;

use crate::cluster::Cluster;
use crate::machine::web::{ALERT_TIMEOUT, Receiver};
use crate::namespaces::{Node, no_wireguard};
use crate::router::Router;
use crate::running_node::RunningNode;
use kit::need;
use kit::network::no_network;
use kit::{EVENTUALLY, wait_until, within};

const TOPIC: &str = "my-secret-topic";
const PULSE: &str = "my-secret-pulse";

impl Receiver {
    /// Gives the node with this number the URLs of this web server. Unless `is_reachable`, the URLs have a closed port.
    fn configure(&self, node: &mut RunningNode, number: u8, is_reachable: bool, after: &str) {
        // The router's address on a node's link is one below the node's.
        let [a, b, c, d] = Router::address(number).octets();
        let server = format!("http://{a}.{b}.{c}.{}:{}", d - 1, if is_reachable { self.port } else { 1 });
        let file = node.node.root.join("etc/cluster-os/node.yaml");
        let section = format!("alerts: {{url: '{server}/{TOPIC}', heartbeat: '{server}/{PULSE}', after: {after}}}\n");
        fs::write(&file, kit::read(&file).expect("node.yaml") + &section).expect("node.yaml");
        node.restart_agent();
    }
}

#[test]
fn a_sender_that_loses_its_power_is_reported_and_then_its_recovery() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(3);
    let receiver = Receiver::start(cluster.router.namespace());
    let names = [1, 2, 3].map(|number| cluster.name(number).to_owned());

    receiver.configure(&mut cluster[1], 1, true, "15s");
    let shows_first_as_sender =
        |cluster: &Cluster, number| cluster.run(number, &["alerts"]).starts_with(&format!("{} sends", names[0]));
    assert!(within(EVENTUALLY, || shows_first_as_sender(&cluster, 1)), "{}", cluster[1].log());

    receiver.configure(&mut cluster[2], 2, false, "15s");
    receiver.configure(&mut cluster[3], 3, true, "15s");
    let has_journal = |number| cluster.path(number, "alerts.json").exists();
    let has_heartbeat = || receiver.requests().iter().any(|(head, _)| head.starts_with(&format!("GET /{PULSE} ")));
    assert!(within(EVENTUALLY, || has_journal(2)), "{}", cluster[2].log());
    assert!(within(EVENTUALLY, || has_journal(3)), "{}", cluster[3].log());
    assert!(within(EVENTUALLY, has_heartbeat), "{}", cluster[1].log());

    let off = cluster.power_off(1);
    let post = receiver.await_post(&format!("{}: missing; ", names[0]));
    assert!(post.contains(&format!("node-agent remove {}\n", names[0])), "{post}");
    wait_until("the finding", ALERT_TIMEOUT, || cluster[3].has_finding(&format!("{} is missing", names[0])));
    // The second node is unable to post.
    assert!(post.ends_with(&format!("(sent by {})", names[2])), "{post}");
    cluster.power_on(1, off);
    let post = receiver.await_post(": it is back");
    assert!(post.starts_with(&format!("{}: recovered", names[0])), "{post}");
    assert_eq!(receiver.posts(": missing").len(), 1);
    assert_eq!(receiver.posts("a new member"), Vec::<String>::new());

    for number in [2, 3] {
        let (_, archive, _) = cluster[number].cli(&["support", "-"]);
        assert!(archive.contains("\"heartbeat\": \"[redacted]\""), "{archive}");
        let shown = [archive, cluster[number].log(), cluster[number].cli(&["config"]).1].concat();
        assert!(!shown.contains(TOPIC), "{shown}");
        assert!(!shown.contains(PULSE), "{shown}");
    }
}

#[test]
fn the_only_sender_says_that_its_posts_fail_and_finds_a_failing_disk() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(1);
    let receiver = Receiver::start(cluster.router.namespace());
    let root = cluster[1].node.root.clone();
    for directory in ["bin", "dev", "sys/block/sdb"] {
        fs::create_dir_all(root.join(directory)).expect("a directory");
    }
    fs::write(root.join("dev/sdb"), "").expect("a device");
    let script = "#!/bin/sh\n[ \"$*\" = '--json --info --health --nocheck=standby /dev/sdb' ] &&\n\
                  echo '{\"model_name\": \"WD\", \"serial_number\": \"7\", \"smart_status\": {\"passed\": false}}'\nexit 8\n";
    fs::write(root.join("bin/smartctl"), script).expect("a script");
    fs::set_permissions(root.join("bin/smartctl"), std::os::unix::fs::PermissionsExt::from_mode(0o755))
        .expect("a mode");

    receiver.configure(&mut cluster[1], 1, false, "10s");
    let fails = || cluster[1].cli(&["status"]).1.contains("\nwarning    alerts from this node fail: ");
    assert!(within(EVENTUALLY, fails), "{}", cluster[1].log());
    assert!(cluster[1].has_finding("alerts from this node fail"));
    cluster.run(1, &["status", "--check"]);
    kit::assert_lacks(cluster[1].log(), TOPIC);

    let file = root.join("etc/cluster-os/node.yaml");
    let text = kit::read(&file).expect("node.yaml");
    fs::write(file, text.replace(":1/", &format!(":{}/", receiver.port))).expect("node.yaml");
    receiver.await_post(": the disk /dev/sdb (WD 7) fails its SMART check; ");
    kit::assert_contains(cluster[1].cli(&["status"]).1, "\nwarning    the disk /dev/sdb (WD 7) fails");
}

#[test]
fn alerts_test_posts_and_names_each_failure_without_the_url() {
    need!(no_network());

    let node = Node::new();
    let receiver = Receiver::start(&node.namespace);
    let server = format!("127.0.0.1:{}", receiver.port);
    let test = |url: &str, proxy: &str| {
        let mut command = node.command(&["alerts", "test"]);
        command.env("NODE_ALERT_URL", url).env("http_proxy", proxy);
        for name in ["no_proxy", "NO_PROXY", "all_proxy", "ALL_PROXY"] {
            command.env_remove(name);
        }
        let output = node.namespace.enter(|| command.output()).expect("node-agent");
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };

    assert_eq!(test(&format!("http://me:word@{server}/{TOPIC}"), ""), (Some(0), "sent a test alert\n".to_owned()));
    let (head, body) = receiver.requests().remove(0);
    assert!(head.starts_with(&format!("POST /{TOPIC} ")), "{head}");
    assert!(head.contains("text/plain"), "{head}");
    assert!(head.contains("Basic bWU6d29yZA=="), "{head}");
    assert_eq!(body, format!("This is a test: alerts arrive here.\n(sent by {})", node.interface));

    assert_eq!(test("http://receiver.invalid/a", &server).0, Some(0));
    let (head, proxied) = receiver.requests().remove(1);
    assert!(head.starts_with("POST http://receiver.invalid/a "), "{head}");
    assert_eq!(proxied, body, "{head}");

    for (url, cause) in [
        (format!("http://{server}/{TOPIC}/404"), "HTTP 404"),
        (format!("http://{server}/{TOPIC}/400"), "which was plain text"),
        (format!("http://{server}/{TOPIC}/unknown"), "no such check"),
        (format!("http://{server}/{TOPIC}/302"), "the server redirects"),
        (format!("http://{server}/{TOPIC}/429"), "a pause of 7 s"),
        (format!("http://127.0.0.1:1/{TOPIC}"), "refused"),
        (String::new(), "this node has no URL"),
    ] {
        let (code, text) = test(&url, "");
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains(cause), "{text}");
        assert!(!text.contains(TOPIC), "{text}");
    }
}
