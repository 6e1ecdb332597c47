//! Tests the source of the k3s token, and the information that `expel` gets about an expelled node's credentials.
//!
//! Tags: host, guest-slow

use std::fs;
use std::os::unix::fs::symlink;

use clusteros_init::config::NodeYaml;
use clusteros_init::k3s::exposure;
use clusteros_init::k3s_policy::exposure::ApiPort;
use clusteros_init::mesh::record::Tags;
use clusteros_init::node::paths::Paths;

use super::Sandbox;
use super::start::peers;
use kit::need;

const YAML: &str = "etc/cluster-os/node.yaml";
const TOKEN_FILE: &str = "var/lib/cluster-os/k3s-token";
const RUNTIME_TOKEN_FILE: &str = "run/cluster-os/k3s-token";

/// A first server whose node.yaml names this token file.
fn server(name: &str, token_file: &str) -> Sandbox {
    let sandbox = Sandbox::new(name, &[("NODE_BOOTSTRAP", "true")]);
    sandbox.write(YAML, &format!("k3s:\n  token_file: {token_file}\n"));
    sandbox
}

/// Starts k3s, and returns the token that it gets.
#[track_caller]
fn token_after_start(sandbox: &Sandbox) -> String {
    let result = sandbox.run(&["k3s"]);
    let token = sandbox.text(RUNTIME_TOKEN_FILE);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(!result.err.contains(&token), "{}", result.err);
    token
}

#[test]
fn the_token_file_may_have_a_bom_crlf_or_the_full_k3s_format() {
    need!(kit::no_namespaces());

    let sandbox = server("token-file", &format!("/{TOKEN_FILE}"));
    let full = format!("K10{}::server:s3cret-3\n", "ab".repeat(32));
    for (text, token) in [("s3cret-1", "s3cret-1"), ("\u{feff}s3cret-2\r\n", "s3cret-2"), (&full, "s3cret-3")] {
        sandbox.write(TOKEN_FILE, text);
        assert_eq!(token_after_start(&sandbox), token);
    }

    fs::remove_file(sandbox.path(TOKEN_FILE)).expect("removed");
    sandbox.write("var/lib/cluster-os/mounted", "s3cret-4\n");
    symlink("mounted", sandbox.path(TOKEN_FILE)).expect("a link");
    assert_eq!(token_after_start(&sandbox), "s3cret-4");
}

#[test]
fn a_token_file_that_cannot_be_used_stops_only_k3s() {
    need!(kit::no_namespaces());

    let copy = "no such file; copy /var/lib/rancher/k3s/server/token from a server to it";
    let write = "write only the token into it, as /var/lib/rancher/k3s/server/token on a server has it";
    let below = "and on a machine that boots from a disk name a file below /var, since nothing else survives a reboot";
    let sandbox = server("token-wrong", "");
    sandbox.write("var/empty", "\r\n");
    sandbox.write("var/two", "s3cret\ns3cret\n");

    for (named, message) in [
        ("/var/none", format!("read /var/none (k3s.token_file): {copy}")),
        ("/etc/none", format!("read /etc/none (k3s.token_file): {copy}, {below}")),
        ("/var/empty", format!("use /var/empty (k3s.token_file): it is empty; {write}")),
        ("/var/two", format!("use /var/two (k3s.token_file): it has more than one word or line; {write}")),
        ("/var/lib", format!("read /var/lib (k3s.token_file): not a regular file; {write}")),
        (
            "s3cret",
            "read k3s.token_file: it is not an absolute path; name a file such as /var/lib/cluster-os/k3s-token".into(),
        ),
    ] {
        sandbox.write(YAML, &format!("k3s:\n  token_file: {named}\n"));
        for command in [&["k3s"][..], &["k3s", "--check"], &["invite"]] {
            let result = sandbox.run(command);
            assert_eq!((result.code, result.err), (Some(78), format!("node-agent: error: unable to {message}\n")));
        }
        assert_eq!(sandbox.run(&["init"]).code, Some(0));
    }

    assert!(!sandbox.path(RUNTIME_TOKEN_FILE).exists());
    assert!(!sandbox.path("report").exists());
}

#[test]
fn a_pinned_token_outlasts_the_cluster_key_and_reaches_a_new_node() {
    need!(kit::no_namespaces());
    let mut sandbox = server("token-pinned", "");
    let old = token_after_start(&sandbox);
    sandbox.set("CLUSTER_AUTH_KEY", "Hx4dHBsaGRgXFhUUExIREA8ODQwLCgkIBwYFBAMCAQA=");
    assert_eq!(sandbox.run(&["init"]).code, Some(0));
    assert_ne!(token_after_start(&sandbox), old);
    sandbox.write(TOKEN_FILE, &old);
    sandbox.write(YAML, &format!("k3s:\n  token_file: /{TOKEN_FILE}\n"));
    assert_eq!(token_after_start(&sandbox), old);

    let variables = sandbox.run(&["invite", "--env"]).out;
    let variables: Vec<_> = variables.lines().filter_map(|line| line.split_once('=')).collect();
    let new = Sandbox::new("token-invited", &variables);
    new.write("run/cluster-os/peers.json", &peers("10.42.0.7"));
    assert_eq!(token_after_start(&new), old);
}

#[test]
fn a_server_with_data_keeps_its_token_unless_its_own_cluster_brings_another() {
    need!(kit::no_namespaces());
    let mut sandbox = server("token-kept", "");
    let old = token_after_start(&sandbox);
    sandbox.write("var/lib/rancher/k3s/server/token", &format!("K10{}::server:{old}\n", "ab".repeat(32)));
    // A restore has set etcd aside.
    sandbox.write("var/lib/rancher/k3s/server/db/etcd.before-1/name", "");

    sandbox.set("CLUSTER_AUTH_KEY", "Hx4dHBsaGRgXFhUUExIREA8ODQwLCgkIBwYFBAMCAQA=");
    assert_eq!(sandbox.run(&["init"]).code, Some(0));
    assert_eq!(token_after_start(&sandbox), old);

    let variables = sandbox.run(&["invite", "--env"]).out;
    let variables: Vec<_> = variables.lines().filter_map(|line| line.split_once('=')).collect();
    let new = Sandbox::new("token-kept-invited", &variables);
    new.write("run/cluster-os/peers.json", &peers("10.42.0.7"));
    assert_eq!(token_after_start(&new), old);

    // This join key has the token `secret`.
    sandbox.set("CLUSTER_AUTH_KEY", "clusteros1.IAcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHc2VjcmV0t8T5mhqH");
    assert_eq!(token_after_start(&sandbox), "secret");
    fs::write(Paths::new(sandbox.path("")).previous_membership(), "").expect("a file");
    assert_eq!(token_after_start(&sandbox), old);
}

#[test]
fn an_expulsion_is_assessed_only_on_a_cluster_with_k3s() {
    let root = kit::directory("k3s-exposure");
    let paths = Paths::new(root.clone());
    let assess = |yaml: &str, tags: &Tags| {
        let found = exposure(&paths, &NodeYaml::parse(yaml.as_bytes()).config, "node3", Some(tags), false);
        found.map(|found| (found.api_port, found.other_servers))
    };
    let agent = Tags::new();
    let server = Tags::from([("k3s".to_owned(), "server".to_owned())]);
    let first = "discovery: {bootstrap: true}\n";

    assert_eq!(assess(first, &agent), None);
    assert_eq!(assess(first, &server), Some((ApiPort::Unused, Vec::new())));
    assert_eq!(assess(&format!("{first}roles: {{k3s: true}}"), &agent), Some((ApiPort::Open, Vec::new())));

    fs::create_dir_all(root.join("run/cluster-os")).expect("a directory");
    fs::write(paths.peers_json(), peers("10.42.0.7")).expect("a report");
    assert_eq!(assess("", &agent), Some((ApiPort::Unused, vec!["node2".to_owned()])));
}
