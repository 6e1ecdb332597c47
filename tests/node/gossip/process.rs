//! Tests the process of `gossipd`: signals, readiness, and rejected configurations.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use serde_json::json;

use crate::client::receive;
use crate::cluster::{Agent, Program, cluster, no_serf};
use kit::need;
use kit::port::address;
use kit::{EVENTUALLY, directory, wait_until};

#[test]
fn signals_mean_what_they_mean_to_serf() {
    need!(no_serf());
    use Program::{Ours, Serf};

    let dir = directory("signals");
    // The columns: the signal, `leave_on_terminate`, the status that the other agent shows, and the exit code.
    for (signal, leaves_on_term, status, code) in [
        (libc::SIGINT, false, "left", Some(0)),
        (libc::SIGTERM, false, "failed", Some(1)),
        (libc::SIGTERM, true, "left", Some(0)),
    ] {
        let mut agents = cluster(&dir, &[Ours, Serf], |configuration| {
            configuration["leave_on_terminate"] = json!(leaves_on_term);
        });

        let mut ours = agents.remove(0);
        ours.signal(signal);
        assert_eq!(ours.wait_for_exit().code(), code, "{}", ours.log());
        agents[0].wait_for_status(&ours.name, status);
    }
}

#[test]
fn sighup_reloads_the_tags() {
    need!(no_serf());
    let dir = directory("hangup");
    let ours = Agent::start(&dir, Program::Ours, "ours", |configuration| configuration["tags"] = json!({"v": "1"}));
    assert_eq!(ours.tags("ours").get("v").map(String::as_str), Some("1"));
    ours.change(|configuration| configuration["tags"] = json!({"v": "2"}));
    ours.signal(libc::SIGHUP);
    wait_until("the tag is another", EVENTUALLY, || ours.tags("ours").get("v").is_some_and(|value| value == "2"));
}

#[test]
fn a_seed_that_comes_late_is_joined() {
    need!(no_serf());

    let dir = directory("late");
    let mut seed = Agent::prepare(&dir, Program::Serf, "seed", |_| {});
    let ours = Agent::start(&dir, Program::Ours, "ours", |configuration| {
        configuration["retry_join"] = json!([seed.gossip]);
    });

    wait_until("it has tried", EVENTUALLY, || ours.log().contains("retrying in"));
    seed.restart();
    seed.wait();
    seed.wait_for_status("ours", "alive");
    ours.wait_for_status("seed", "alive");
}

#[test]
fn an_unread_log_blocks_nothing() {
    let dir = directory("stuck");
    let rpc = address();
    let mut child = Command::new(env!("CARGO_BIN_EXE_gossipd"))
        .args(["-node=stuck", "-log-level=trace", &format!("-bind={}", address()), &format!("-rpc-addr={rpc}")])
        .current_dir(&dir)
        .stdout(std::process::Stdio::piped())
        .spawn()
        .expect("it runs");
    wait_until("it answers", EVENTUALLY, || crate::client::members(&rpc).is_some());

    // Nobody reads the agent's stdout. Each of the 2000 requests logs more than 100 bytes, and a pipe holds 65,536.
    let mut stream = std::net::TcpStream::connect(&rpc).expect("a client");
    stream.set_read_timeout(Some(EVENTUALLY)).expect("a limit");

    let mut request = b"\x82\xa7Command\xa9handshake\xa3Seq\x01\x81\xa7Version\x01".to_vec();
    for _ in 0..2000 {
        request.extend(b"\x82\xa7Command\xabforce-leave\xa3Seq\x02\x82\xa4Node\xa6nobody\xa5Prune\xc2");
    }
    request.extend(b"\x82\xa7Command\xa4stop\xa3Seq\x07\x81\xa4Stop\x01");
    std::io::Write::write_all(&mut stream, &request).expect("said");

    let mut answers = Vec::new();
    let mut buffer = [0; 65_536];
    // Reads up to the answer to the last request, whose sequence number is 7.
    while !answers.ends_with(b"\x82\xa5Error\xa0\xa3Seq\x07") {
        let count = receive(|| std::io::Read::read(&mut stream, &mut buffer)).expect("it still answers");
        assert_ne!(count, 0);
        answers.extend_from_slice(&buffer[..count]);
    }

    child.kill().expect("a process of our own");
    child.wait().expect("a process of our own");
}

#[test]
fn startup_errors_have_a_message_and_an_exit_status() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let bind = format!("-bind={}", taken.local_addr().expect("an address"));

    for (arguments, code, text) in [
        (vec!["-colour"], 64, "unable to start: there is no option -colour; 'gossipd --help' shows the options"),
        (vec!["-config-file=/nowhere"], 78, "unable to start: unable to read /nowhere: no such file or directory"),
        (vec!["-encrypt=x"], 78, "Invalid encryption key"),
        (vec!["-retry-join=255.255.255.255"], 78, "without a key strangers would join; give one with -encrypt"),
        (vec!["-bind=here:there"], 78, "-bind: here:there is not an address"),
        (vec![bind.as_str()], 1, "address already in use"),
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_gossipd"))
            .args(["-rpc-addr=", "-node=a"])
            .args(["-bind=127.0.0.1:0"])
            .args(&arguments)
            .output()
            .expect("it runs");
        let printed = String::from_utf8_lossy(&output.stderr);

        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {printed}");
        let last_line = printed.lines().last().unwrap_or_default();
        assert!(last_line.starts_with("gossipd: error: "), "{printed}");
        assert!(last_line.contains(text), "{printed}");
    }

    let output = Command::new(env!("CARGO_BIN_EXE_gossipd")).arg("-version").output().expect("it runs");
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("gossipd "), "{output:?}");
}

#[test]
fn readiness_is_notified_and_a_unix_socket_serves_clients() {
    let dir = directory("ready");
    let path = dir.join("notify");
    let supervisor = UnixDatagram::bind(&path).expect("a socket");
    supervisor.set_read_timeout(Some(EVENTUALLY)).expect("a limit");

    let socket = dir.join("rpc");
    let mut child = Command::new(env!("CARGO_BIN_EXE_gossipd"))
        .args(["-node=ready", "-rpc-addr=", &format!("-bind={}", address())])
        .arg(format!("-rpc-socket={}", socket.display()))
        .env("NOTIFY_SOCKET", &path)
        .spawn()
        .expect("it runs");

    let mut buffer = [0; 512];
    let count = receive(|| supervisor.recv(&mut buffer)).expect("a word");
    assert!(
        buffer[..count].starts_with(b"READY=1\nSTATUS=member ready at 127.0.0.1:"),
        "{}",
        buffer[..count].escape_ascii()
    );

    let mut stream = std::os::unix::net::UnixStream::connect(&socket).expect("a client");
    std::io::Write::write_all(&mut stream, b"\x82\xa7Command\xa9handshake\xa3Seq\x01\x81\xa7Version\x01")
        .expect("said");
    let count = std::io::Read::read(&mut stream, &mut buffer).expect("an answer");
    assert_eq!(&buffer[..count], b"\x82\xa5Error\xa0\xa3Seq\x01");

    child.kill().expect("a process of our own");
    child.wait().expect("a process of our own");
}
