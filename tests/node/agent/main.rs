//! Runs `node-agent` the way a user or PID 1 does, and checks its files, messages and exit codes.

mod config;
mod findings_docs;
mod host;
mod invite;
mod messages;
#[cfg(all(feature = "appliance", feature = "ctl"))]
mod metrics_docs;
mod node_yaml_docs;
mod node_yaml_edits;
mod page;
mod refusal_docs;
mod secrets;
mod shared_config;
mod shells;
mod signers;
mod stored;
#[cfg(feature = "appliance")]
mod upgrade;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const KEY: &str = "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=";
const KEY_ADVICE: &str = "make one with 'head -c 32 /dev/urandom | base64' and give every node of the cluster the same";

/// The root directory of a node, for `--root`.
struct Node(PathBuf);

/// The exit code and output of a command.
struct CommandResult {
    code: Option<i32>,
    out: String,
    err: String,
}

impl Node {
    fn new(name: &str) -> Node {
        let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("agent-{}-{name}", std::process::id()));
        drop(fs::remove_dir_all(&root));
        fs::create_dir_all(&root).expect("a directory");
        Node(root)
    }

    /// Runs `node-agent` with only `variables` in its environment.
    fn run(&self, arguments: &[&str], variables: &[(&str, &str)]) -> CommandResult {
        let output = Command::new(env!("CARGO_BIN_EXE_node-agent"))
            .arg("--root")
            .arg(&self.0)
            .args(arguments)
            .env_clear()
            .envs(variables.iter().copied())
            .output()
            .expect("node-agent runs");
        // Removes the directory from the output: its name differs in each run.
        let text = |bytes| String::from_utf8_lossy(bytes).replace(&*self.0.to_string_lossy(), "");
        CommandResult { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) }
    }

    /// Runs `node-agent init` with the usual variables; `variables` override them.
    fn init(&self, variables: &[(&str, &str)]) -> CommandResult {
        let given = [("CLUSTER_AUTH_KEY", KEY), ("NODE_NAME", "node1"), ("NODE_ADVERTISE", "10.0.0.1")];
        self.run(&["init"], &[&given, variables].concat())
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.join(path)
    }

    fn text(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).expect("a file")
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().expect("a directory")).expect("a directory");
        fs::write(path, text).expect("a file");
    }

    fn mode(&self, path: &str) -> u32 {
        fs::metadata(self.path(path)).expect("a file").permissions().mode() & 0o7777
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

const IDENTITY: &str = "var/lib/cluster-os/identity.json";
const YAML: &str = "etc/cluster-os/node.yaml";
const SERF: &str = "run/cluster-os/serf.json";
const ADDRESS: &str = "var/lib/cluster-os/address.json";
const KEYRING: &str = "var/lib/cluster-os/keyring";

#[test]
fn a_second_init_changes_nothing() {
    let node = Node::new("twice");
    let first = node.init(&[("NODE_JOIN", "10.0.0.2,node3:7946")]);
    assert_eq!(first.code, Some(0), "{}", first.err);
    for (path, mode) in [(IDENTITY, 0o600), (YAML, 0o600), (SERF, 0o600), ("var/lib/cluster-os", 0o700)] {
        assert_eq!(node.mode(path), mode, "{path}");
    }

    let before = [IDENTITY, YAML, SERF, ADDRESS].map(|path| node.text(path));
    let [_, _, serf_before, _] = &before;
    let modified_times =
        [IDENTITY, YAML, ADDRESS].map(|path| fs::metadata(node.path(path)).unwrap().modified().unwrap());

    let second = node.init(&[("NODE_JOIN", "10.0.0.2,node3:7946")]);
    assert_eq!(second.code, Some(0));
    assert_eq!([IDENTITY, YAML, SERF, ADDRESS].map(|path| node.text(path)), before);
    assert_eq!(
        [IDENTITY, YAML, ADDRESS].map(|path| fs::metadata(node.path(path)).unwrap().modified().unwrap()),
        modified_times
    );
    assert!(!second.err.contains("made"), "{}", second.err);
    assert!(serf_before.contains("\"10.0.0.2\",\n    \"node3:7946\""), "{serf_before}");

    // Without the environment, the stored configuration is used.
    let third = node.run(&["init"], &[]);
    assert_eq!(third.code, Some(0), "{}", third.err);
    assert_eq!(&node.text(SERF), serf_before, "{}", third.err);
}

#[test]
fn a_variable_overrides_node_yaml_and_init_logs_the_change() {
    let node = Node::new("environment");
    node.init(&[]);
    let generation = |node: &Node| -> u64 {
        serde_json::from_str::<serde_json::Value>(&node.text(ADDRESS)).unwrap()["generation"].as_u64().unwrap()
    };
    let before = generation(&node);

    let result = node.init(&[("WIREGUARD_PORT", "51999")]);
    assert!(
        result
            .err
            .contains("info: /etc/cluster-os/node.yaml: networking.listen_port is now what WIREGUARD_PORT says\n"),
        "{}",
        result.err
    );
    kit::assert_contains(node.text(YAML), "listen_port: 51999");
    assert!(generation(&node) > before, "{:?} after {before:?}", generation(&node));
    assert!(!result.err.contains(KEY), "{}", result.err);
    assert!(!result.out.contains(KEY), "{}", result.out);
}

#[test]
fn a_missing_or_invalid_setting_fails_init_with_a_remedy() {
    let node = Node::new("missing");
    let result = node.run(&["init"], &[("NODE_NAME", "node1")]);
    let expected = format!(
        "node-agent: error: unable to make the configuration of gossip: CLUSTER_AUTH_KEY is not set; {KEY_ADVICE}\n"
    );
    assert_eq!((result.code, result.err), (Some(78), expected));
    assert!(!node.path(IDENTITY).exists());

    let result = node.init(&[("SERF_BIND_PORT", "many"), ("NODE_BOOTSTRAP", "perhaps")]);
    let expected = "node-agent: error: unable to use the environment: NODE_BOOTSTRAP: \"perhaps\" is neither true nor \
                    false; SERF_BIND_PORT: \"many\" is not a port (1 to 65535); correct it and start the node again\n";
    assert_eq!((result.code, result.err.as_str()), (Some(78), expected));

    node.write(YAML, "discovery:\n  bind_prot: 7946\n");
    let result = node.init(&[]);
    let expected = "node-agent: error: unable to use /etc/cluster-os/node.yaml: line 2: discovery.bind_prot: unknown key, \
                    expected one of bind_addr, bind_port, advertise, bootstrap_peers, lan, bootstrap, expect, node_name, encrypt_key; \
                    write bind_port if that is meant; correct it and start the node again\n";
    assert_eq!((result.code, result.err.as_str()), (Some(78), expected));
    assert_eq!(node.text(YAML), "discovery:\n  bind_prot: 7946\n");

    node.write(YAML, "cluster:\n  auth_key: c2hvcnQ=\n");
    let result = node.run(&["init"], &[("NODE_NAME", "node1")]);
    let expected = format!(
        "node-agent: error: unable to use /etc/cluster-os/node.yaml: line 2: cluster.auth_key: 5 bytes, and at least 32 are needed; \
         {KEY_ADVICE}; correct it and start the node again\n"
    );
    assert_eq!((result.code, result.err), (Some(78), expected));
}

#[test]
fn a_node_with_an_unwritable_disk_keeps_its_identity() {
    let node = Node::new("unwritable");
    assert_eq!(node.init(&[]).code, Some(0));
    let before = node.run(&["info"], &[]).out;

    // A directory in place of the file makes every write fail.
    fs::remove_file(node.path(ADDRESS)).unwrap();
    node.write(&format!("{ADDRESS}/file"), "");

    let result = node.init(&[("WIREGUARD_PORT", "51999")]);
    assert_eq!((result.code, node.run(&["info"], &[]).out), (Some(0), before), "{}", result.err);
    assert!(
        result.err.contains("unable to keep the record's generation in /var/lib/cluster-os/address.json: "),
        "{}",
        result.err
    );
}

#[test]
fn a_damaged_identity_is_never_replaced() {
    let node = Node::new("damaged");
    assert_eq!(node.init(&[]).code, Some(0));
    let half = node.text(IDENTITY)[..40].to_owned();
    node.write(IDENTITY, &half);

    for command in ["init", "info", "start", "wg0"] {
        let result = node.run(&[command], &[("CLUSTER_AUTH_KEY", KEY), ("NODE_NAME", "node1")]);
        let expected = "node-agent: error: unable to read /var/lib/cluster-os/identity.json: line 2, column 38: EOF \
                        while parsing a string; restore the file from a backup, or move it away to give this node a \
                        new identity (nothing was changed)\n";
        assert_eq!((result.code, result.err.as_str()), (Some(78), expected), "{command}");
        assert_eq!(node.text(IDENTITY), half);
    }
}

#[test]
fn a_world_readable_identity_gets_mode_0600() {
    let node = Node::new("open");
    node.init(&[]);
    fs::set_permissions(node.path(IDENTITY), fs::Permissions::from_mode(0o644)).unwrap();

    let result = node.init(&[]);
    assert!(
        result.err.contains(
            "warning: /var/lib/cluster-os/identity.json holds this node's private key, and other users could read it"
        ),
        "{}",
        result.err
    );
    assert_eq!(node.mode(IDENTITY), 0o600);
}

#[test]
fn a_world_readable_node_yaml_with_a_key_gets_mode_0600() {
    let node = Node::new("open-key");
    node.write(YAML, "discovery:\n  node_name: node1\n  advertise: 10.0.0.1\n");
    let key = format!("cluster:\n  auth_key: {KEY}\n");
    node.write(YAML, &(node.text(YAML) + &key));
    fs::set_permissions(node.path(YAML), fs::Permissions::from_mode(0o644)).unwrap();

    let result = node.run(&["init"], &[]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    let line = "warning: /etc/cluster-os/node.yaml holds the cluster's key, and other users could read it; its mode is 0600 now\n";
    assert!(result.err.contains(line), "{}", result.err);
    assert_eq!(node.mode(YAML), 0o600);
    assert!(node.text(YAML).ends_with(&key), "{}", node.text(YAML));

    kit::assert_lacks(node.run(&["init"], &[]).err, "could read it");
}

#[test]
fn info_prints_the_identity_and_no_secret() {
    let node = Node::new("info");
    node.write(IDENTITY, &clusteros_init::mesh::Identity::from_seed(&[0; 32]).text());
    assert_eq!(node.init(&[]).code, Some(0));

    let result = node.run(&["info"], &[]);
    let expected = format!(
        "node          node1\n\
         node id       4zvwRjXUKGfvwnParsHAS3HuSVzV5cA4McphgmoCtajS\n\
         wireguard key t1mnTfOpDcJgElw1bzVDsgZ7bsXk7+7pZLMjzwatXm4=\n\
         mesh address  10.42.227.168 in 10.42.0.0/16\n\
         mesh IPv6     fde2:1b26:8c8:0:6674:3ac4:5e71:2d66 in fde2:1b26:8c8::/64\n\
         cluster keys  d5b1e8e8\n\
         versions      node-agent {}, member record 1\n",
        env!("CARGO_PKG_VERSION")
    );
    assert_eq!((result.code, result.out), (Some(0), expected));

    let result = node.run(&["info", "--json"], &[]);
    let expected = serde_json::json!({
        "version": 1,
        "name": "node1",
        "node_id": "4zvwRjXUKGfvwnParsHAS3HuSVzV5cA4McphgmoCtajS",
        "wireguard_key": "t1mnTfOpDcJgElw1bzVDsgZ7bsXk7+7pZLMjzwatXm4=",
        "address": "10.42.227.168",
        "subnet": "10.42.0.0/16",
        "ula": "fde2:1b26:8c8:0:6674:3ac4:5e71:2d66",
        "cluster_keys": ["d5b1e8e8"],
        "program": env!("CARGO_PKG_VERSION"),
        "record": "1",
    });
    assert_eq!(serde_json::from_str::<serde_json::Value>(&result.out).expect("JSON"), expected);
}

#[test]
fn the_keyring_is_created_once_and_then_overrides_the_configured_key() {
    let node = Node::new("keyring");
    let result = node.init(&[]);
    assert!(
        result
            .err
            .contains("info: made /var/lib/cluster-os/keyring from the configured key: gossip keeps it from now on\n"),
        "{}",
        result.err
    );
    assert_eq!(node.text(KEYRING), format!("[\n  \"{KEY}\"\n]"));
    assert_eq!(node.mode(KEYRING), 0o600);
    let serf = node.text(SERF);
    assert!(!serf.contains(KEY), "{serf}");
    assert!(serf.contains("\"keyring_file\": "), "{serf}");
    assert!(serf.contains("var/lib/cluster-os/keyring\""), "{serf}");

    // The keyring after `serf keys -install` and `-use`.
    let new = "Hx4dHBsaGRgXFhUUExIREA8ODQwLCgkIBwYFBAMCAQA=";
    let rotated = format!("[\n  \"{new}\",\n  \"{KEY}\"\n]");
    node.write(KEYRING, &rotated);
    let result = node.init(&[]);
    assert_eq!((result.code, node.text(KEYRING)), (Some(0), rotated), "{}", result.err);
    assert!(!result.err.contains("keyring holds"), "{}", result.err);
    kit::assert_contains(node.run(&["info"], &[]).out, "\ncluster keys  45e4cf33, d5b1e8e8\n");
    let tags: serde_json::Value = serde_json::from_str(&node.text(SERF)).unwrap();
    assert_eq!(tags["tags"]["keys"], "45e4cf33d5b1e8e8");

    // The keyring after the configured key has been removed from it.
    node.write(KEYRING, &format!("[\n  \"{new}\"\n]"));

    let result = node.init(&[]);
    assert!(
        result.err.contains(
            "info: the cluster's key was changed: /var/lib/cluster-os/keyring holds 45e4cf33, and counts before the configured \
             d5b1e8e8\n"
        ),
        "{}",
        result.err
    );
}

#[test]
fn a_new_cluster_key_clears_the_settled_flag_unless_the_node_has_etcd_data() {
    let node = Node::new("settles-again");
    let state = || serde_json::from_str::<serde_json::Value>(&node.text(ADDRESS)).unwrap();
    let stays_settled = |key: &str| {
        let mut settled = state();
        settled["settled"] = true.into();
        node.write(ADDRESS, &settled.to_string());
        assert_eq!(node.init(&[("CLUSTER_AUTH_KEY", key)]).code, Some(0));
        state()["settled"] == true
    };

    node.init(&[]);
    assert!(stays_settled(KEY));
    assert!(!stays_settled("Hx4dHBsaGRgXFhUUExIREA8ODQwLCgkIBwYFBAMCAQA="));

    node.write("var/lib/rancher/k3s/server/db/etcd/member/wal/0.wal", "");
    assert!(stays_settled("Ix4dHBsaGRgXFhUUExIREA8ODQwLCgkIBwYFBAMCAQA="));
}

#[test]
fn another_configured_key_makes_the_keyring_anew_and_damage_does_not() {
    let node = Node::new("another-key");
    node.init(&[]);
    let new = "Hx4dHBsaGRgXFhUUExIREA8ODQwLCgkIBwYFBAMCAQA=";
    let result = node.init(&[("CLUSTER_AUTH_KEY", new)]);
    assert!(
        result.err.contains(
            "warning: the configured key is 45e4cf33 now and was d5b1e8e8: /var/lib/cluster-os/keyring held d5b1e8e8, and is made \
             anew from it\n"
        ),
        "{}",
        result.err
    );
    assert_eq!(node.text(KEYRING), format!("[\n  \"{new}\"\n]"));
    assert!(!result.err.contains(new), "{}", result.err);
    assert!(!result.err.contains(KEY), "{}", result.err);

    // A newly configured key also replaces a keyring that gossip has changed. This locks out anyone who has stolen the
    // old key.
    let key_of = |letter: &str| format!("{}A=", letter.repeat(42)); // 32 bytes in base64
    node.write(KEYRING, &format!("[\"{}\"]", key_of("C")));
    assert_eq!(node.init(&[]).code, Some(0));
    assert_eq!(node.text(KEYRING), format!("[\n  \"{KEY}\"\n]"));
    assert_eq!(node.init(&[("CLUSTER_AUTH_KEY", new)]).code, Some(0));

    // A keyring that contains both keys, as during a rotation, is kept. Only the fingerprint of the configured key is
    // updated.
    let both = format!("[\n  \"{new}\",\n  \"{KEY}\"\n]");
    node.write(KEYRING, &both);
    for key in [KEY, KEY, new] {
        let result = node.init(&[("CLUSTER_AUTH_KEY", key)]);
        assert_eq!(node.text(KEYRING), both, "{}", result.err);
    }

    // The keyring is also kept if the configured key is listed beyond the maximum number of keys in use.
    let keys = [key_of("B"), key_of("C"), key_of("D"), key_of("E"), KEY.to_owned()];
    let five = keys.map(|key| format!("\"{key}\"")).join(", ");
    node.write(KEYRING, &format!("[{five}]"));
    let result = node.init(&[("CLUSTER_AUTH_KEY", KEY)]);
    assert_eq!(node.text(KEYRING), format!("[{five}]"), "{}", result.err);

    for (text, cause) in [("", "the file is empty"), ("[]", "it holds no key")] {
        node.write(KEYRING, text);
        for command in ["init", "info", "start", "wg0"] {
            let result = node.run(&[command], &[("CLUSTER_AUTH_KEY", KEY)]);
            let expected = format!(
                "node-agent: error: unable to read /var/lib/cluster-os/keyring: {cause}; move it away, and it is \
                 made anew from the last key of the cluster (nothing was changed)\n"
            );
            assert_eq!(
                (result.code, result.err, node.text(KEYRING)),
                (Some(78), expected, text.to_owned()),
                "{command}"
            );
        }
    }
}

#[test]
fn the_command_line_is_read_strictly() {
    let node = Node::new("usage");
    for (arguments, error) in [
        (&[][..], "unable to read the command line: no command is given; run 'node-agent help'"),
        (&["--frob"], "unable to read the command line: node-agent takes no \"--frob\"; run 'node-agent help'"),
        (
            &["init", "now"],
            "unable to read the command line: one argument too many after init; run 'node-agent init --help'",
        ),
        (&["strat"], "unable to read the command line: there is no command \"strat\"; run 'node-agent help'"),
        (
            &["restart"],
            "unable to read the command line: there is no command \"restart\"; to restart this node, run 'initctl \
             restart identity wg0 gossip node-agent'",
        ),
        (
            &["config", "aply", "x"],
            "unable to read the command line: config has no \"aply\" (did you mean \"apply\"?); run 'node-agent config \
             --help'",
        ),
        (&["frob"], "unable to read the command line: there is no command \"frob\"; run 'node-agent help'"),
    ] {
        let result = node.run(arguments, &[]);
        assert_eq!((result.code, result.err), (Some(64), format!("node-agent: error: {error}\n")));
    }

    for command in ["peers", "status"] {
        let result = node.run(&[command], &[]);
        let expected = "node-agent: error: unable to read /run/cluster-os/peers.json: no such file; the node is \
                        not up: 'initctl status' says why\n";
        assert_eq!((result.code, result.err.as_str()), (Some(1), expected));
    }

    assert_eq!(node.run(&["--version"], &[]).out, format!("node-agent {} (static)\n", env!("CARGO_PKG_VERSION")));
    assert_eq!(node.run(&["help"], &[]).code, Some(0));
}
