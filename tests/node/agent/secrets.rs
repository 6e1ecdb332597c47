//! Tests that a published key makes no cluster, and that no secret or text of the owner goes astray.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use clusteros_init::config::auth_key::AuthKey;
use clusteros_init::config::{NodeYaml, tree};
use serde_json::json;

use crate::{KEY, KEYRING, Node, YAML};

const PUBLISHED: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

#[test]
fn a_published_key_makes_no_new_cluster() {
    for yaml in [
        format!("cluster: {{auth_key: {PUBLISHED}}}"),
        "cluster: {auth_key: /3969KNt1nDgAs/crNbROm7O2778I2SYKttIvGWny5Q}".to_owned(),
        format!("cluster: {{auth_key: {KEY}}}\ndiscovery: {{encrypt_key: AAECAwQFBgcICQoLDA0ODw==}}"),
        format!("cluster: {{auth_key: {PUBLISHED}}}\ndiscovery: {{encrypt_key: {KEY}}}"),
    ] {
        let node = Node::new("published-new");
        node.write(YAML, &yaml);
        let init = node.init(&[("CLUSTER_AUTH_KEY", "")]);
        assert_eq!(init.code, Some(78), "{yaml}: {}", init.err);
        kit::assert_contains(init.err, "it was an example in the manual; for a new cluster, make one with");
        assert!(!node.path(KEYRING).exists(), "{yaml}");
        kit::assert_contains(node.run(&["config"], &[]).out, "no new node starts with this key");
    }

    let node = Node::new("published-changed");
    assert_eq!(node.init(&[]).code, Some(0));
    assert_eq!(node.init(&[("CLUSTER_AUTH_KEY", PUBLISHED)]).code, Some(78));
    kit::assert_contains(node.text(KEYRING), KEY);
    assert_eq!(node.init(&[]).code, Some(0));
}

#[test]
fn a_cluster_on_a_published_key_goes_on_and_invites_after_a_rotation() {
    let node = Node::new("published-old");
    let findings = || {
        let status = node.run(&["status"], &[]);
        let said = status.out + &status.err;
        Vec::from_iter(
            ["cluster's key", "token"].into_iter().filter(|it| said.contains(&format!("everybody knows the {it}"))),
        )
    };
    let token = AuthKey::parse(PUBLISHED).ok().and_then(|key| key.token()).expect("a token");
    node.write(KEYRING, &format!("[\"{PUBLISHED}\"]"));
    node.write("var/lib/rancher/k3s/server/token", token.as_str());

    let init = node.init(&[("CLUSTER_AUTH_KEY", PUBLISHED)]);
    assert_eq!(init.code, Some(0), "{}", init.err);
    assert_eq!(findings(), ["cluster's key", "token"]);
    let refused = node.run(&["invite"], &[]);
    assert_eq!((refused.code, refused.out.as_str()), (Some(1), ""));
    kit::assert_contains(refused.err, "run 'node-agent keys rotate' first");

    node.write(KEYRING, &format!("[\"{KEY}\"]"));
    assert_eq!(node.init(&[("CLUSTER_AUTH_KEY", PUBLISHED)]).code, Some(0));
    assert_eq!(findings(), ["token"]);
    let new = Node::new("published-invited");
    new.write(YAML, &node.run(&["invite"], &[]).out);
    assert_eq!(new.init(&[("CLUSTER_AUTH_KEY", "")]).code, Some(0));
}

#[test]
fn the_manual_and_the_templates_print_no_key_that_works() {
    let pattern = "(auth_key|encrypt_key|AUTH_KEY)[:=] *[A-Za-z0-9+/._-]{22}";
    let mut grep = Command::new("grep");
    grep.args(["-rnE", pattern, "README.md", "src/docs", "src/design", "images", "rootfs"]);
    let found = grep.current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("grep");

    assert_eq!(String::from_utf8_lossy(&found.stdout), "");
    assert_eq!(found.status.code(), Some(1));
}

#[test]
fn a_file_that_receives_a_secret_becomes_private() {
    let node = Node::new("private-output");
    assert_eq!(node.init(&[]).code, Some(0));

    for (arguments, mode) in [("invite", 0o600), ("invite --env", 0o600), ("support -", 0o600), ("info", 0o644)] {
        let output = File::create(node.path("output")).expect("a file");
        output.set_permissions(Permissions::from_mode(0o644)).expect("a mode");
        let mut command = Command::new(env!("CARGO_BIN_EXE_node-agent"));
        command.arg("--root").arg(node.path("")).args(arguments.split(' ')).env_clear().stdout(output);

        assert!(command.output().expect("node-agent runs").status.success(), "{arguments}");
        assert_eq!(node.mode("output"), mode, "{arguments}");
    }
}

#[test]
fn a_bug_report_has_the_logs_of_the_owners_units_only_on_request() {
    let node = Node::new("support-logs");
    assert_eq!(node.init(&[]).code, Some(0));
    let table = "unit.dhcp.exec = ['applianced', 'dhcp']\nunit.ssh.exec = ['applianced', 'ssh']";
    node.write("etc/cluster-os/units.toml", table);
    node.write("etc/cluster-os/units.d/own.toml", "unit.ssh.exec = ['sshd']\nunit.shop.exec = ['shop']");
    let logs = ["init.log", "k3s.log.1", "dhcp.log", "ssh.log", "shop.log", "init.logger.log", "removed.log"];
    for log in logs {
        node.write(&format!("var/log/cluster-os/{log}"), &format!("a line of {log}\n"));
    }
    let taken = |arguments: &[&str]| {
        let archive = node.run(arguments, &[]).out;
        Vec::from_iter(logs.into_iter().filter(|log| archive.contains(&format!("a line of {log}\n"))))
    };

    assert_eq!(taken(&["support", "-"]), ["init.log", "k3s.log.1", "dhcp.log"]);
    assert_eq!(taken(&["support", "--all-logs", "-"]), logs);
}

#[test]
fn options_of_k3s_stay_the_text_that_the_owner_wrote() {
    let yaml = "k3s:\n  server:\n    etcd-s3-bucket: 007\n    etcd-s3-folder: 1.0\n    etcd-s3-region: no\n    \
                etcd-s3-access-key: 12345678901234567890123\n    tls-san: [1e3, 0x10, 0X1F, -12345678901234567890123, On]\n    \
                etcd-snapshot-retention: 7\n    etcd-s3: yes\n    disable-network-policy: Off\n    of-a-later-k3s: on\n";
    let expected = json!({
        "etcd-s3-bucket": "007",
        "etcd-s3-folder": "1.0",
        "etcd-s3-region": "no",
        "etcd-s3-access-key": "12345678901234567890123",
        "tls-san": ["1e3", "0x10", "0X1F", "-12345678901234567890123", "On"],
        "etcd-snapshot-retention": 7,
        "etcd-s3": true,
        "disable-network-policy": false,
        "of-a-later-k3s": true,
    });
    assert_eq!(json!(NodeYaml::parse(yaml.as_bytes()).config.k3s.server), expected);

    // The merge with cluster.yaml writes the values into another file.
    let sections = tree::sections(yaml.as_bytes()).expect("YAML");
    let copy = tree::edit(b"gpu: false\n", |file| file.extend(sections)).expect("a file");
    assert_eq!(json!(NodeYaml::parse(&copy).config.k3s.server), expected);
}
