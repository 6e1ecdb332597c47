//! Tests `node-agent nodes`, `metrics` and `support` on real nodes.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use clusteros_init::cluster::summary::{self, PORT};
use clusteros_init::mesh::keyring::derive_hex;
use clusteros_init::mesh::{Identity, Keyring};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::namespaces::no_wireguard;
use crate::router::KEY;
use crate::running_node::Process;
use kit::need;
use kit::{EVENTUALLY, wait_until, within};

/// Waits until `node-agent nodes --json` on the first node shows node `number` as `wanted`, and returns its row.
#[track_caller]
fn await_row(cluster: &Cluster, number: u8, wanted: impl Fn(&Value) -> bool) -> Value {
    let mut row = Value::Null;
    let is_shown = within(EVENTUALLY, || {
        let all: Value = serde_json::from_str(&cluster[1].cli(&["nodes", "--json"]).1).expect("JSON");
        let mut rows = all["nodes"].as_array().expect("nodes").iter();
        row = rows.find(|row| row["name"] == cluster.name(number)).cloned().unwrap_or_default();
        wanted(&row)
    });
    assert!(is_shown, "{row}");
    row
}

#[test]
fn nodes_lists_every_member_and_a_summary_request_needs_the_cluster_key() {
    need!(no_wireguard());
    let mut cluster = Cluster::new(2);
    wait_until("both are healthy", EVENTUALLY, || cluster[1].cli(&["nodes"]).0 == Some(0));
    let other = await_row(&cluster, 2, |row| row["healthy"] == true);
    assert_eq!(other["self"], false);
    assert_eq!(other["version"], env!("CARGO_PKG_VERSION"));
    let numbers =
        [&other["uptime_seconds"], &other["load"], &other["memory"]["used_bytes"], &other["disk"]["total_bytes"]];
    assert!(numbers.iter().all(|number| number.is_number()), "{other}");
    let connected =
        format!("peer_connected{{peer=\"{}\",address=\"{}\"}} 1\n", cluster.name(2), cluster[2].node.address);
    wait_until("the tunnel is in the metrics", EVENTUALLY, || cluster.run(1, &["metrics"]).contains(&connected));

    // A pod or a guest has the address of a member, but no key. Each request with a wrong key is sent before a valid
    // one, so the first answer shows whether it was ignored.
    let [wrong_nonce, valid_nonce] = [[1; 16], [2; 16]];
    let own = cluster[1].node.address;
    let to = cluster[2].node.address;
    let socket = cluster[1].node.namespace.enter(|| UdpSocket::bind((own, 0))).expect("a socket");
    socket.set_nonblocking(true).expect("a socket");
    let Ok(SocketAddr::V4(from)) = socket.local_addr() else { panic!("no IPv4") };
    let mut buffer = [0; summary::MAX_DATAGRAM_BYTES];
    wait_until("the key gets an answer", EVENTUALLY, || {
        for (key, nonce) in [([9; 32], wrong_nonce), (KEY, valid_nonce)] {
            socket.send_to(&summary::request(&Keyring::new([&key[..]]), from, to, nonce), (to, PORT)).expect("sent");
        }
        let Ok(length) = socket.recv(&mut buffer) else { return false };
        assert!(summary::parse_reply(valid_nonce, &buffer[..length]).is_some(), "a wrong key was answered");
        true
    });

    let mut command = cluster[1].node.command(&["nodes", "--watch", "--json"]);
    command.stdout(Stdio::piped());
    let mut watch = Process(cluster[1].node.namespace.enter(|| command.spawn().expect("a process")));
    let lines = BufReader::new(watch.0.stdout.take().expect("its output")).lines().take(2);
    let json_lines = lines.map(|line| line.expect("text")).filter(|line| serde_json::from_str::<Value>(line).is_ok());
    assert_eq!(json_lines.count(), 2);
    wait_until("it ends with its pipe", EVENTUALLY, || watch.0.try_wait().expect("its status").is_some());

    cluster[2].gossip.end();
    let sick = await_row(&cluster, 2, |row| row["healthy"] == false);
    assert!(sick["problem"].as_str().is_some_and(|problem| problem.contains("gossip")), "{sick}");
    cluster[2].agent.end();
    assert_eq!(await_row(&cluster, 2, |row| row["answered"] == false)["version"], env!("CARGO_PKG_VERSION"));
    let (code, out, _) = cluster[1].cli(&["nodes"]);
    assert_eq!(code, Some(1), "{out}");
    assert!(out.contains(&format!("\n{} did not answer: ", cluster.name(2))), "{out}");
}

#[test]
fn a_node_with_a_slow_health_check_is_healthy_at_the_first_call() {
    need!(no_wireguard());
    let cluster = Cluster::new(1);
    wait_until("it is healthy", EVENTUALLY, || cluster[1].cli(&["nodes"]).0 == Some(0));

    // The check asks gossip, so it takes as long as gossip is stopped.
    let gossip = &cluster[1].gossip;
    gossip.signal(libc::SIGSTOP);
    let (code, out, _) = std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_secs(3));
            gossip.signal(libc::SIGCONT);
        });
        cluster[1].cli(&["nodes"])
    });
    assert_eq!(code, Some(0), "{out}");
}

/// The ways in which a program may print a secret.
fn encodings(secret: &[u8]) -> Vec<String> {
    let hex: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
    let base64 = STANDARD_NO_PAD.encode(secret);
    let mut all = vec![base64.replace('+', "%2B").replace('/', "%2F"), base64, URL_SAFE_NO_PAD.encode(secret)];
    all.extend([hex.to_uppercase(), hex, bs58::encode(secret).into_string(), format!("{secret:?}")]);
    // Inside longer base64, the encoding depends on the offset of the secret.
    all.extend(["a", "ab"].map(|before| STANDARD_NO_PAD.encode([before.as_bytes(), secret].concat())));
    if let Ok(text) = str::from_utf8(secret)
        && !text.contains(char::is_control)
    {
        all.push(text.to_owned());
    }
    all
}

#[test]
fn the_archive_for_a_bug_report_has_no_key_in_any_encoding() {
    need!(no_wireguard());

    let cluster = Cluster::new(2);
    cluster.run(1, &["keys", "rotate"]);
    let key = cluster.converge(&[1, 2], &[]);
    let node = &cluster[1].node;
    let root = &cluster[1].node.root;

    let read = |path: &str| kit::read(root.join(path)).expect("a file");
    let field = |path, name: &str| {
        serde_json::from_str::<Value>(&read(path)).expect("JSON")[name].as_str().expect("text").to_owned()
    };
    let write = |path: &str, text: &str| {
        fs::create_dir_all(root.join(path).parent().expect("a directory")).expect("a directory");
        fs::write(root.join(path), text).expect("a file");
    };

    let identity = "var/lib/cluster-os/identity.json";
    let mut secrets = vec![
        KEY.to_vec(),
        STANDARD.decode(key).expect("a key"),
        STANDARD.decode(field(identity, "private_key")).expect("a key")[..32].to_vec(),
        Identity::parse(&read(identity)).expect("an identity").wireguard_secret().to_vec(),
        node.dump().peers[0].psk.bytes().to_vec(),
        field("run/cluster-os/serf.json", "rpc_auth").into(),
        derive_hex(&KEY, b"clusteros-init k3s token 1").as_str().into(),
    ];

    let words = [
        "$6$salt$hashhash",
        "s3s3s3s3word",
        "datastoreword",
        "variableword",
        "flagflagword",
        "mountedword",
        "envfileword",
    ];
    let [hash, s3, datastore, variable, flag, mounted, env_file] = words;
    secrets.extend(words.map(Vec::from));

    let yaml = format!(
        "login: {{password_hash: '{hash}'}}\n\
         k3s: {{server: {{etcd-s3-secret-key: {s3}, datastore-endpoint: 'postgres://k3s:{datastore}@db/k3s'}}}}\n"
    );
    write("etc/cluster-os/node.yaml", &(read("etc/cluster-os/node.yaml") + &yaml));
    let table = format!(
        "[unit.db]\nexec = ['db', '--password', '{flag}']\nenv = {{ DB_PASSWORD = '{variable}' }}\n\
         secrets = {{ ANY = '/run/secrets/db' }}\nenv-file = '/etc/db.env'\n"
    );
    write("etc/cluster-os/units.d/db.toml", &table);
    write("run/secrets/db", &format!("{mounted}\n"));
    write("etc/db.env", &format!("export API_TOKEN=\"{env_file}\"\n"));

    let mut forms: Vec<String> = secrets.iter().flat_map(|secret| encodings(secret)).collect();
    let invitation = cluster.run(1, &["invite", "--env"]);
    forms.extend(
        invitation.lines().find_map(|line| line.strip_prefix("CLUSTER_AUTH_KEY=clusteros1.")).map(str::to_owned),
    );
    write("var/log/cluster-os/db.log", &forms.iter().map(|form| format!("it is {form} today\n")).collect::<String>());
    write("var/log/cluster-os/node-agent.log", &cluster[1].log());
    symlink(root.join(identity), root.join("var/log/cluster-os/link.log")).expect("a link");

    let path = root.join("report.tar");
    let name = path.to_str().expect("text");
    let (_, without_apps, _) = cluster[1].cli(&["support", "-"]);
    assert!(without_apps.contains("cluster-os/node-agent.log"));
    assert!(!without_apps.contains("db.log"));
    assert_eq!(cluster.run(1, &["support", "--all-logs", name]), format!("{name}\n"));
    kit::assert_contains(cluster.refused(1, &["support", name]), "name another file");
    assert_eq!(fs::metadata(&path).expect("the archive").permissions().mode() & 0o777, 0o600);

    let archive = String::from_utf8_lossy(&fs::read(&path).expect("the archive")).into_owned();
    // No piece of 16 characters of any form may be in the archive.
    for form in &forms {
        for part in form.as_bytes().windows(form.len().min(16)).step_by(4) {
            assert!(!archive.contains(str::from_utf8(part).expect("ASCII")), "the archive has a part of {form}");
        }
    }

    assert!(Command::new("tar").args(["-xf", name, "-C"]).arg(root).status().expect("tar").success());
    let unpacked = |path: &str| read(&format!("clusteros-support/{path}"));
    assert_eq!(unpacked("var/log/cluster-os/db.log"), "it is [redacted] today\n".repeat(forms.len()));
    let status: Value = serde_json::from_str(&unpacked("commands/node-agent-status-json.txt")).expect("JSON");
    assert_eq!(status["peers"][0]["key"], cluster[2].node.key.to_string());
    kit::assert_contains(unpacked("configuration/node.yaml.json"), "postgres://k3s:[redacted]@db/k3s");
    kit::assert_contains(unpacked("configuration/units.d/db.toml.json"), "DB_PASSWORD");
}

#[test]
fn a_member_that_stays_off_after_a_power_cut_of_all_is_listed() {
    need!(no_wireguard());

    let mut cluster = Cluster::new(2);
    let is_stored = || kit::read(cluster.path(1, "membership.json")).is_ok_and(|text| text.contains(cluster.name(2)));
    wait_until("it is a member", EVENTUALLY, is_stored);

    let name = cluster.name(2).to_owned();
    let first = cluster.power_off(1);
    let _second = cluster.power_off(2);
    cluster.power_on(1, first);
    wait_until("it is listed", EVENTUALLY, || {
        let (code, out, _) = cluster[1].cli(&["nodes"]);
        code == Some(1) && out.contains(&format!("\n{name} did not answer: "))
    });
}
