//! Tests which changes of its version and options k3s may start with, and settings that k3s would misread if node-agent
//! passed them on as they are.

use sha2::{Digest, Sha256};

use super::Sandbox;
use super::start::peers;
use kit::need;

const DATABASES: &str = "var/lib/rancher/k3s/server/db";

/// A fake k3s that writes the data files of its role, and saves its environment in the file `environment`. Its API
/// reports the version in `SERVERS`.
const K3S: &str = r#"
version=v$VERSION+k3s1
answer() { echo "{\"gitVersion\": \"v$SERVERS+k3s1\"}"; }
start() {
    cd "${0%/*}/.."
    env >environment
    mkdir -p var/lib/rancher/k3s/agent && cd var/lib/rancher/k3s && cp ../../../../kubeconfig agent/kubelet.kubeconfig
    [ "$1" = server ] || exit 0
    mkdir -p server/db/etcd/member/wal server/db/etcd/member/snap
    printf %s "$VERSION" >server/db/etcd/member/snap/db
}
"#;

fn node(name: &str, is_server: bool) -> Sandbox {
    let bootstrap = is_server.to_string();
    let variables = [("NODE_BOOTSTRAP", bootstrap.as_str()), ("NODE_K3S_ENABLED", "true"), ("VERSION", "1.35.1")];
    let sandbox = Sandbox::new(&format!("transition-{name}"), &variables);
    kit::write_program(sandbox.path("bin/k3s"), kit::fake_k3s(K3S));
    sandbox.write("kubeconfig", &kit::kubeconfig("kubelet"));
    sandbox
}

/// Starts this version with this node.yaml. Returns `None` if k3s has run. Otherwise returns the exit code and the last
/// line of stderr.
fn try_start(sandbox: &mut Sandbox, version: &str, settings: &str) -> Option<String> {
    sandbox.set("VERSION", version);
    sandbox.write("etc/cluster-os/node.yaml", settings);
    sandbox.write("environment", "");

    let result = sandbox.run(&["k3s"]);
    let error = result.err.lines().last().unwrap_or_default();
    let has_run = !sandbox.text("environment").is_empty();
    if has_run { None } else { Some(format!("{} {error}", result.code.expect("an exit code"))) }
}

/// Checks that both the start and `config` refuse a change.
#[track_caller]
fn assert_refused(sandbox: &mut Sandbox, version: &str, settings: &str, remedy: &str) {
    let said = try_start(sandbox, version, settings).expect("a refusal");
    assert!(said.starts_with("78 "), "{said}");
    assert!(said.contains(remedy), "{said}");

    let checked = sandbox.run(&["config"]);
    assert_eq!(checked.code, Some(78), "{}{}", checked.out, checked.err);
    assert!(checked.err.contains(remedy), "{}{}", checked.out, checked.err);
}

#[test]
fn a_server_moves_by_one_minor_version_after_a_snapshot() {
    need!(kit::no_namespaces());
    let mut server = node("versions", true);
    assert_eq!(try_start(&mut server, "1.33.4", ""), None);
    assert_refused(&mut server, "1.36.2", "", "skips a minor version");
    assert_refused(&mut server, "1.34.1", "", "first upgrade to the newest k3s 1.33");
    assert_eq!(try_start(&mut server, "1.33.9", ""), None);

    // A directory in place of the temporary file makes the snapshot fail.
    let obstacle = server.path(&format!("{DATABASES}/before-minor-upgrade.db.part"));
    std::fs::create_dir(&obstacle).expect("a directory");
    kit::assert_contains(try_start(&mut server, "1.34.1", "").expect("no start without a snapshot"), "unable to write");
    std::fs::remove_dir(obstacle).expect("removed");

    for version in ["1.34.1", "1.34.2", "1.34.1"] {
        assert_eq!(try_start(&mut server, version, ""), None);
    }
    for (step, data) in [("minor", b"1.33.9"), ("patch", b"1.34.1")] {
        let saved = std::fs::read(server.path(&format!("{DATABASES}/before-{step}-upgrade.db"))).expect("a snapshot");
        assert_eq!(saved, [&data[..], &Sha256::digest(data)[..]].concat());
    }

    assert_refused(&mut server, "1.33.9", "", "etcd restore /var/lib/rancher/k3s/server/db/before-minor-upgrade.db");
    assert_eq!(try_start(&mut server, "1.36.2", "k3s: {ignore: [version-1.36]}"), None);
}

const RECORD: &str = "var/lib/rancher/k3s/clusteros-setup.json";
const SEAL: &str = "var/lib/rancher/k3s/clusteros-setup.seal";
const CERTIFICATE: &str = "var/lib/rancher/k3s/agent/client-kubelet.crt";

/// Writes what 0.4.1 has left after a start of k3s 1.34.2.
fn start_by_0_4_1(server: &mut Sandbox) {
    assert_eq!(try_start(server, "1.34.2", "k3s: {ignore: [version-1.34]}"), None);
    for file in [RECORD, SEAL, CERTIFICATE] {
        let stored = format!("{}/tests/data/stored/0.4.1/k3s/{file}", env!("CARGO_MANIFEST_DIR"));
        std::fs::copy(stored, server.path(file)).expect("a copy");
    }
}

#[test]
fn a_sealed_record_outlasts_its_seal_also_after_a_rollback_and_a_second_upgrade() {
    need!(kit::no_namespaces());
    let mut server = node("sealed", true);

    for _ in 0..2 {
        start_by_0_4_1(&mut server);
        assert_refused(&mut server, "1.36.2", "", "skips a minor version");

        assert_eq!(try_start(&mut server, "1.34.2", ""), None);
        server.write(CERTIFICATE, "renewed by that start");

        // Without a seal, 0.4.1 believes the record too.
        assert!(!server.path(SEAL).exists());
        assert_refused(&mut server, "1.36.2", "", "skips a minor version");
    }
}

#[test]
fn a_record_with_a_broken_seal_is_replaced_even_if_the_migration_is_interrupted() {
    need!(kit::no_namespaces());

    for is_interrupted in [false, true] {
        let mut server = node("unsealed", true);
        start_by_0_4_1(&mut server);
        server.write(CERTIFICATE, "renewed under 0.2.0");
        if is_interrupted {
            std::fs::remove_file(server.path(RECORD)).expect("removed");
        }

        assert_eq!(try_start(&mut server, "1.36.2", ""), None);

        assert!(!server.path(SEAL).exists());
        assert_refused(&mut server, "1.34.2", "", "1.36.2");
    }
}

#[test]
fn a_broken_seal_stays_until_its_record_is_gone() {
    need!(kit::no_namespaces());
    let mut server = node("busy-record", true);
    start_by_0_4_1(&mut server);
    server.write(CERTIFICATE, "renewed under 0.2.0");
    // A mount point can be neither removed nor replaced.
    server.before = format!("mount --bind {0} {0} || exit 99\n", server.path(RECORD).display());

    assert_eq!(try_start(&mut server, "1.36.2", ""), None);

    assert!(server.path(SEAL).exists());
    assert_eq!(try_start(&mut server, "1.36.2", ""), None);
}

#[test]
fn harmful_options_start_only_on_data_without_a_record() {
    need!(kit::no_namespaces());
    let mut server = node("options", true);
    assert_eq!(try_start(&mut server, "1.35.1", ""), None);
    assert_refused(&mut server, "1.35.1", "k3s: {server: {secrets-encryption: true}}", "k3s secrets-encrypt enable");
    assert_refused(&mut server, "1.35.1", "k3s: {server: {flannel-external-ip: true}}", "unencrypted");

    let both = "k3s: {server: {secrets-encryption: true, flannel-external-ip: true}}";
    std::fs::remove_file(server.path("var/lib/rancher/k3s/clusteros-setup.json")).expect("a record");
    assert_eq!(try_start(&mut server, "1.37.0", both), None);
    server.write("run/cluster-os/peers.json", &peers("10.42.0.7"));
    let status = server.run(&["status", "--json"]).out;
    assert!(status.contains("had no record"), "{status}");
    assert!(status.contains("flannel-external-ip sends"), "{status}");

    assert_eq!(try_start(&mut server, "1.37.0", both), None);
    kit::assert_contains(server.run(&["config"]).out, "flannel-external-ip: it sends");
}

#[test]
fn an_agent_starts_a_new_minor_version_only_after_its_server() {
    need!(kit::no_namespaces());
    let mut agent = node("agent", false);
    agent.write("run/cluster-os/peers.json", &peers("10.42.0.7"));
    agent.write("etc/rancher/node/password", "secret");
    agent.serve_api();
    // No request may go to the proxy for image pulls.
    agent.set("HTTPS_PROXY", "http://127.0.0.1:1");
    agent.set("SERVERS", "1.34.3");
    assert_eq!(try_start(&mut agent, "1.34.9", ""), None);

    let said = try_start(&mut agent, "1.35.5", "").expect("a refusal");
    assert!(said.starts_with("70 "), "{said}");
    assert!(said.contains("too new for a server that runs 1.34.3"), "{said}");

    agent.set("SERVERS", "1.35.0");
    assert_eq!(try_start(&mut agent, "1.35.5", ""), None);
}

#[test]
fn a_proxy_serves_image_pulls_and_not_the_mesh() {
    need!(kit::no_namespaces());
    let mut server = node("proxy", true);
    let variables = |server: &mut Sandbox, settings| {
        assert_eq!(try_start(server, "1.35.1", settings), None);
        let all = server.text("environment");
        let mut lines = Vec::from_iter(all.lines().filter(|line| line.contains("_PROXY=")));
        lines.sort_unstable();
        lines.join(" ")
    };
    let proxy = "http://me:p%40@proxy.test:1080";
    let direct = "10.42.0.0/16,10.44.0.0/16,10.43.0.0/16";

    assert_eq!(variables(&mut server, ""), "");
    assert_eq!(
        variables(&mut server, "network: {proxy: 'http://me:p%40@proxy.test', no_proxy: [lan]}"),
        format!("CONTAINERD_HTTPS_PROXY={proxy} CONTAINERD_HTTP_PROXY={proxy} CONTAINERD_NO_PROXY=lan,{direct}")
    );

    server.set("HTTPS_PROXY", proxy);
    server.set("no_proxy", "localhost");
    assert_eq!(variables(&mut server, ""), format!("HTTPS_PROXY={proxy} NO_PROXY=localhost,{direct}"));
}

#[test]
fn k3s_gets_no_empty_list_and_no_name_server_with_a_zone() {
    need!(kit::no_namespaces());
    let mut server = node("input", true);
    server.write("etc/resolv.conf", "nameserver 192.0.2.1\nnameserver fe80::1%eth0\n");
    assert_eq!(try_start(&mut server, "1.35.1", "k3s: {server: {node-taint: []}}"), None);

    let yaml = server.text("etc/rancher/k3s/config.yaml");
    assert!(!yaml.contains("node-taint"), "{yaml}");
    let file = yaml.lines().find_map(|line| line.strip_prefix("resolv-conf: \"/")).expect(&yaml);
    assert_eq!(server.text(file.trim_end_matches('"')), "nameserver 192.0.2.1\n");
}
