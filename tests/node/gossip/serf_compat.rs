//! Tests behaviour of `serf agent` that its users rely on, with both programs.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::json;

use crate::client::receive;
use crate::cluster::{Agent, Program, Running, cluster, no_serf};
use Program::{Ours, Serf};
use kit::need;
use kit::network::{Namespace, no_network};
use kit::port::address;
use kit::{EVENTUALLY, directory, kill, wait_until, within};

const BOTH: [Program; 2] = [Serf, Ours];

/// Starts the program with these arguments. Its stdout and stderr go to the files `out` and `err` in `dir`.
#[track_caller]
fn run(dir: &std::path::Path, program: Program, arguments: &[String]) -> Running {
    let mut command = match program {
        Ours => Command::new(env!("CARGO_BIN_EXE_gossipd")),
        Serf => Command::new("serf"),
    };
    let file = |name: &str| File::create(dir.join(name)).expect("a file");
    command.arg("agent").args(arguments).stdin(Stdio::null()).stdout(file("out")).stderr(file("err"));
    Running(command.spawn().expect("it starts"))
}

#[test]
fn a_seed_that_was_joined_is_not_asked_again() {
    need!(no_serf());

    for program in BOTH {
        let dir = directory(&format!("joined-{program:?}"));
        let mut seed = Agent::start(&dir, Serf, "seed", |_| {});
        let node = Agent::start(&dir, program, "node", |configuration| {
            configuration["retry_join"] = json!([seed.gossip]);
        });

        node.wait_for_status("seed", "alive");
        wait_until("the join is over", EVENTUALLY, || node.log().contains("Join completed"));

        // The seed sends its state before it merges that of the node.
        seed.wait_for_status("node", "alive");
        seed.serf(&["leave"]);
        seed.wait_for_exit();
        node.wait_for_status("seed", "left");

        // The seed now belongs to another cluster, at the same address.
        seed.restart();
        seed.wait();
        let other = Agent::start(&dir, Serf, "other", |_| {});
        other.serf(&["join", &seed.gossip]);
        other.wait_for_status("seed", "alive");

        // A retry would take one interval, 1 s.
        let met = || node.statuses().contains_key("other") || other.statuses().contains_key("node");
        assert!(!within(Duration::from_secs(4), met), "{program:?}: two clusters became one");
    }
}

#[test]
fn a_join_target_without_a_port_gets_the_bind_port() {
    need!(no_serf());

    for program in BOTH {
        let dir = directory(&format!("port-{program:?}"));
        let seed = Agent::start(&dir, Serf, "seed", |_| {});
        let (_, port) = seed.gossip.split_once(':').expect("a port");

        // The port in `bind` is the default for other addresses. The advertised port has no influence.
        let node = Agent::start(&dir, program, "node", |configuration| {
            configuration["bind"] = format!("127.0.0.2:{port}").into();
            configuration["advertise"] = "127.0.0.2".into();
            configuration["start_join"] = json!(["127.0.0.1"]);
        });

        node.wait_for_status("seed", "alive");
        let shown = node.serf(&["members"]);
        assert!(shown.contains("127.0.0.2:7946"), "{program:?}: {shown}");
    }
}

#[test]
fn empty_and_zero_stand_for_the_default() {
    need!(no_serf());

    for program in BOTH {
        let dir = directory(&format!("empty-{program:?}"));
        let mut agents = cluster(&dir, &[program, Serf], |configuration| {
            let texts = [
                "advertise",
                "discover",
                "encrypt_key",
                "interface",
                "keyring_file",
                "log_level",
                "profile",
                "role",
                "snapshot_path",
                "statsd_addr",
                "tags_file",
                "retry_interval",
            ];

            texts.iter().for_each(|key| configuration[*key] = "".into());
            for key in ["reconnect_interval", "reconnect_timeout", "tombstone_timeout", "broadcast_timeout"] {
                configuration[key] = "0s".into();
            }
            for key in ["query_response_size_limit", "query_size_limit", "user_event_size_limit", "protocol"] {
                configuration[key] = 0.into();
            }
        });

        agents[0].serf(&["event", "deploy", "now"]);
        let mut lost = agents.remove(1);
        lost.kill();
        agents[0].wait_for_status(&lost.name, "failed");

        // An agent tries to reach a failed member every 30 s. Each of these requests takes several milliseconds.
        (0..100).for_each(|_| drop(agents[0].serf(&["info"])));
        let tries = agents[0].log().matches("attempting reconnect").count();
        assert!(tries < 3, "{program:?}: {tries}");
        assert_eq!(agents[0].statuses().get(&lost.name).map(String::as_str), Some("failed"), "it is not forgotten");
    }
}

#[test]
fn addresses_accept_host_names_and_config_options_accept_files_and_directories() {
    need!(no_serf());

    for program in BOTH {
        let dir = directory(&format!("named-{program:?}"));
        let [gossip, rpc] = [address(), address()].map(|address| address.replace("127.0.0.1", "localhost"));
        fs::create_dir_all(dir.join("of")).expect("a directory");
        fs::write(dir.join("of/a.json"), json!({"tags": {"a": "1"}}).to_string()).expect("a file");
        fs::write(dir.join("b.json"), json!({"tags": {"b": "2"}}).to_string()).expect("a file");

        let arguments = [
            format!("-config-file={}", dir.join("of").display()),
            format!("-config-dir={}", dir.join("b.json").display()),
            format!("-bind={gossip}"),
            format!("-rpc-addr={rpc}"),
            "-advertise=localhost:7".to_owned(),
            "-node=named".to_owned(),
            "-log-level=".to_owned(),
        ];

        let _child = run(&dir, program, &arguments);
        let rpc = rpc.replace("localhost", "127.0.0.1");

        wait_until("it answers", EVENTUALLY, || crate::client::members(&rpc).is_some());
        let shown = Command::new("serf").args(["members", &format!("-rpc-addr={rpc}")]).output().expect("serf runs");
        let shown = String::from_utf8_lossy_owned(shown.stdout);
        assert!(["127.0.0.1:7 ", "a=1", "b=2"].iter().all(|text| shown.contains(text)), "{program:?}: {shown}");
    }
}

#[test]
fn the_log_goes_to_stdout_and_sigusr1_prints_counters_to_stderr() {
    need!(no_serf());

    for program in BOTH {
        let dir = directory(&format!("counters-{program:?}"));
        let rpc = address();
        let arguments = ["-node=counts".to_owned(), format!("-bind={}", address()), format!("-rpc-addr={rpc}")];
        let mut child = run(&dir, program, &arguments);

        wait_until("it answers", EVENTUALLY, || crate::client::members(&rpc).is_some());
        let read = |name: &str| fs::read_to_string(dir.join(name)).expect("a file");
        wait_until("the log is there", EVENTUALLY, || read("out").contains("[INFO] agent: Serf agent starting"));
        assert_eq!(read("err"), "", "{program:?}");

        let pid = child.0.id().try_into().expect("a pid");
        kill(pid, libc::SIGUSR2);

        // Serf has no counters in its first 10 s.
        wait_until("the counters are there", EVENTUALLY, || {
            kill(pid, libc::SIGUSR1);
            read("err").contains("[G] 'serf-agent.")
        });

        kill(pid, libc::SIGTERM);
        assert_eq!(child.0.wait().expect("a process of our own").code(), Some(1), "{program:?}");
    }
}

#[test]
fn sighup_reloads_leave_on_terminate() {
    need!(no_serf());

    for program in BOTH {
        let dir = directory(&format!("leaves-{program:?}"));
        let mut agents = cluster(&dir, &[program, Serf], |_| {});

        agents[0].change(|configuration| {
            configuration["leave_on_terminate"] = true.into();
            configuration["tags"] = json!({"v": "2"});
        });
        agents[0].signal(libc::SIGHUP);
        let name = agents[0].name.clone();
        wait_until("it was read", EVENTUALLY, || agents[1].tags(&name).contains_key("v"));

        agents[0].signal(libc::SIGTERM);
        assert_eq!(agents[0].wait_for_exit().code(), Some(0), "{program:?}");
        agents[1].wait_for_status(&name, "left");
    }
}

#[test]
fn a_script_that_fails_gives_no_answer() {
    need!(no_serf());
    let dir = directory("fails");
    let agents = cluster(&dir, &BOTH, |configuration| {
        configuration["event_handlers"] = json!(["query:load=echo high; exit 3", "query:name=echo mine"]);
    });
    // Both agents acknowledge each query. The second column is the number of responses.
    for (query, answers) in [("load", 0), ("name", 2)] {
        agents[0].query(&[query]).expect(2, answers);
    }
}

#[test]
fn filters_have_go_syntax() {
    need!(no_serf());

    let dir = directory("filters");
    let agents = cluster(&dir, &BOTH, |configuration| configuration["tags"] = json!({"v": "1.2", "at": "Köln"}));

    for agent in &agents {
        // The columns: a filter, and the number of members that it matches.
        for (tag, count) in [
            (r"v=\Q1.2\E", 2),
            (r"v=\Q1.\E", 0),
            (r"at=\pL+", 2),
            (r"at=\p{Lu}\p{^Lu}{3}", 2),
            (r"at=[\PL]+", 0),
            (r"v=[[:digit:]]\.\d", 2),
        ] {
            assert_eq!(agent.serf(&["members", "-tag", tag]).matches("alive").count(), count, "{} {tag}", agent.name);
            let (key, expression) = tag.split_once('=').expect("a tag");
            let whole = format!("{key}=^{expression}$");
            eprintln!("{} asks for {whole}", agent.name);
            agent.query(&["-tag", &whole, "x"]).expect(count, 0);
        }
    }
}

#[test]
fn a_truncated_last_line_of_the_snapshot_is_ignored() {
    need!(no_serf());

    for program in BOTH {
        let dir = directory(&format!("cut-{program:?}"));
        let path = dir.join("snapshot");
        fs::write(&path, "clock: 3\nevent-clock: 4\nquery-clock: 5\nevent-clock: 777").expect("a snapshot");
        let node = Agent::start(&dir, program, "node", |configuration| {
            configuration["snapshot_path"] = path.display().to_string().into();
        });

        let output = node.serf(&["info"]);
        assert!(output.contains("event_time = 5\n"), "{program:?}: {output}");
    }
}

#[test]
fn tags_that_cannot_be_saved_are_not_set() {
    need!(no_serf());

    for program in BOTH {
        let dir = directory(&format!("tags-{program:?}"));
        let node = Agent::start(&dir, program, "node", |configuration| {
            configuration["tags_file"] = dir.join("none/tags").display().to_string().into();
        });

        let (success, output) = node.try_serf(&["tags", "-set", "a=1"]);
        assert!(!success, "{program:?}: {output}");
        assert!(output.contains("Failed to write tags file"), "{program:?}: {output}");
        assert!(node.tags("node").is_empty(), "{program:?}");

        fs::create_dir(dir.join("none")).expect("a directory");
        node.serf(&["tags", "-set", "a=1"]);
        wait_until("the tag is set", EVENTUALLY, || node.tags("node").contains_key("a"));
        let kept = fs::read_to_string(dir.join("none/tags")).expect("tags");
        assert_eq!(kept, "{\n  \"a\": \"1\"\n}", "{program:?}");
    }
}

#[test]
fn a_key_may_have_line_breaks_and_unused_bits() {
    need!(no_serf());

    let dir = directory("base64");
    // The last base64 character has two padding bits, which are not part of the key.
    let agents = cluster(&dir, &BOTH, |configuration| {
        configuration["encrypt_key"] = "Vk/hxhubMAAPFe+bEcR5FGmi\nRas2bpzCs5FfX1eQpTN=\n".into();
    });

    for agent in &agents {
        let output = agent.serf(&["keys", "-install", "dGVzdGtleTE2Ynl0ZXMhIR=="]);
        assert!(output.contains("Successfully installed key"), "{output}");
        let output = agent.serf(&["keys", "-list"]);
        assert!(output.contains("dGVzdGtleTE2Ynl0ZXMhIQ== "), "{output}");
        assert_eq!(output.matches("[2/2]").count(), 2, "{output}");
    }
}

#[test]
fn a_response_that_is_too_long_may_be_followed_by_a_shorter_one() {
    need!(no_serf());

    for program in BOTH {
        let dir = directory(&format!("long-{program:?}"));
        let node = Agent::start(&dir, program, "node", |_| {});
        let mut stream = std::net::TcpStream::connect(&node.rpc).expect("a client");
        stream.set_read_timeout(Some(EVENTUALLY)).expect("a limit");

        // Sends a request, and reads until the bytes `end` have arrived.
        let mut ask = |request: &[u8], end: &[u8]| {
            stream.write_all(request).expect("sent");
            let mut output = Vec::new();
            let mut buffer = [0; 4096];
            while !output.windows(end.len()).any(|part| part == end) {
                let count = receive(|| stream.read(&mut buffer)).expect("an answer");
                assert!(count > 0, "{program:?}: {}", String::from_utf8_lossy(&output));
                output.extend_from_slice(&buffer[..count]);
            }
            String::from_utf8_lossy_owned(output)
        };

        ask(b"\x82\xa7Command\xa9handshake\xa3Seq\x01\x81\xa7Version\x01", b"\xa3Seq\x01");
        ask(b"\x82\xa7Command\xa6stream\xa3Seq\x02\x81\xa4Type\xa5query", b"\xa3Seq\x02");

        // Serf subscribes after its answer, but before it reads the next request.
        ask(b"\x82\xa7Command\xa7members\xa3Seq\x09", b"\xa3Seq\x09");
        let query = node.query(&["load"]);
        ask(b"", b"\xa5query");

        // The first query of a client has the id 1. The response below would not arrive with a wrong id.
        let id = 1;
        let mut respond = |seq: u8, payload: &[u8]| {
            let length = u16::try_from(payload.len()).expect("a short one").to_be_bytes();
            // In MessagePack, 0xda begins a string whose length follows in two bytes.
            let head = [b"\x82\xa7Command\xa7respond\xa3Seq", &[seq][..], b"\x82\xa2ID", &[id], b"\xa7Payload\xda"];
            let request = [&head.concat()[..], &length, payload].concat();
            let end_of_answer = [&b"\xa3Seq"[..], &[seq]].concat();
            ask(&request, &end_of_answer)
        };

        let output = respond(3, &[b'x'; 2000]);
        assert!(output.contains("response exceeds limit of 1024 bytes"), "{program:?}: {output}");

        let output = respond(4, b"shorter");
        assert!(!output.contains("exceeds"), "{program:?}: {output}");
        assert!(!output.contains("No pending"), "{program:?}: {output}");

        let output = query.expect(1, 1);
        assert!(output.contains("Response from 'node': shorter"), "{program:?}: {output}");
    }
}

#[test]
fn events_from_before_a_join_are_no_cause_for_a_warning() {
    need!(no_serf());

    for program in BOTH {
        let dir = directory(&format!("old-{program:?}"));
        let seed = Agent::start(&dir, Serf, "seed", |_| {});
        (0..3).for_each(|_| drop(seed.serf(&["event", "-coalesce=false", "before"])));

        // A queued broadcast could overtake the push/pull that tells the node which events are old. The seed empties
        // its queue only if it has a member to send to.
        let earlier = Agent::start(&dir, Serf, "earlier", |_| {});
        earlier.serf(&["join", &seed.gossip]);
        wait_until("no event is queued", EVENTUALLY, || {
            [&seed, &earlier].iter().all(|agent| agent.serf(&["info"]).contains("event_queue = 0\n"))
        });

        let node = Agent::start(&dir, program, "node", |configuration| {
            configuration["start_join"] = json!([seed.gossip]);
        });
        node.wait_for_status("seed", "alive");
        seed.wait_for_status("node", "alive");

        seed.serf(&["event", "-coalesce=false", "after"]);
        wait_until("the event is there", EVENTUALLY, || node.log().contains("user-event: after"));
        let log = node.log();
        assert!(!log.contains("received old event"), "{program:?}: {log}");
        assert!(!log.contains("user-event: before"), "{program:?}: {log}");
    }
}

/// `serf agent` reports only the update, if the tags change before it has reported the join.
///
/// Tags: only-gossipd
#[test]
fn a_returning_member_causes_a_join_event() {
    need!(no_serf());

    let dir = directory("back");
    let events = dir.join("events");
    let node = Agent::start(&dir, Ours, "node", |configuration| {
        let script = format!("member-join,member-update,member-leave=(echo $SERF_EVENT; cat) >> {}", events.display());
        configuration["event_handlers"] = json!([script]);
    });
    let mut back = Agent::prepare(&dir, Serf, "back", |_| {});
    let has_event = |text: &str| fs::read_to_string(&events).is_ok_and(|events| events.contains(text));

    // In each round there is a 50 % chance that the tags change before the join is reported.
    for round in 0..5 {
        back.restart();
        back.wait();
        back.serf(&["join", &node.gossip]);
        back.serf(&["tags", "-set", "a=1"]);
        wait_until("it has its tag", EVENTUALLY, || has_event("a=1"));
        assert!(has_event("member-join\nback"), "{round}: {:?}", fs::read_to_string(&events));

        back.serf(&["leave"]);
        back.wait_for_exit();
        wait_until("it left", EVENTUALLY, || has_event("member-leave\nback"));
        fs::remove_file(&events).expect("events");
    }
}

#[test]
fn names_can_be_restricted() {
    let dir = directory("names");
    // The columns: the node's name, and the exit code if the agent refuses to start with it.
    for (name, code) in [("a_b", Some(78)), ("a.b-1", None)] {
        let file = dir.join("names.json");
        fs::write(&file, json!({"validate_node_names": true, "mdns": {"disable_ipv6": true}}).to_string())
            .expect("a file");

        let rpc = address();
        let arguments = [
            format!("-config-file={}", file.display()),
            format!("-node={name}"),
            format!("-bind={}", address()),
            format!("-rpc-addr={rpc}"),
            "-mdns-iface=lo".to_owned(),
            "-mdns-disable-ipv4".to_owned(),
        ];
        let mut child = run(&dir, Ours, &arguments);

        if code.is_some() {
            assert_eq!(child.0.wait().expect("a process of our own").code(), code);
            continue;
        }

        wait_until("it answers", EVENTUALLY, || crate::client::members(&rpc).is_some());
        need!(no_serf());

        for (other, is_accepted) in [("good", true), ("not_good", false)] {
            let other = Agent::start(&dir, Ours, other, |_| {});
            let members = crate::client::members(&rpc).expect("members");
            assert!(members.contains_key("a.b-1"), "{:?}", members.keys());

            let joined = Command::new("serf").args(["join", &format!("-rpc-addr={rpc}"), &other.gossip]).output();
            joined.expect("serf runs");
            let seen = || crate::client::members(&rpc).expect("members").contains_key(&other.name);
            if is_accepted {
                wait_until("it is seen", EVENTUALLY, seen);
            } else {
                wait_until("it is refused", EVENTUALLY, || {
                    fs::read_to_string(dir.join("out")).is_ok_and(|log| log.contains("its name is not a host name"))
                });
                assert!(!seen());
            }
        }
    }
}

/// A host with a public address, a second address on the same interface, and a private one on another interface. It
/// runs the command in `$@`, and prints the members that the agent shows.
const HOST_SCRIPT: &str = r#"
set -e
ip link add name eth0 type veth peer name there && ip link set eth0 up && ip link set there up
ip link add name eth1 type veth peer name yonder && ip link set eth1 up && ip link set yonder up
ip address add 11.0.0.2/24 dev eth0 && ip address add 11.0.0.3/24 dev eth0 && ip route add default via 11.0.0.1
ip address add 10.3.0.2/24 dev eth1
"$@" -node=host >&2 & agent=$!
for try in $(seq 200); do
    sleep 0.1
    shown=$(serf members 2>/dev/null) && break
done
kill $agent
wait || true
echo "$shown"
"#;

#[test]
fn a_host_advertises_its_private_address_and_binds_any_of_an_interface() {
    need!(no_network().or(no_serf().map(str::to_owned)));

    for program in [&["serf", "agent"][..], &[env!("CARGO_BIN_EXE_gossipd")]] {
        for (arguments, shown) in [
            (&[][..], "10.3.0.2:7946"),
            (&["-iface=eth0"], "11.0.0.2:7946"),
            (&["-iface=eth0", "-bind=11.0.0.3"], "11.0.0.3:7946"),
        ] {
            let mut command = Command::new("sh");
            command.args(["-c", HOST_SCRIPT, "sh"]).args(program).args(arguments);

            let output = Namespace::new().enter(|| command.output()).expect("sh runs");
            let [out, err] = [output.stdout, output.stderr].map(String::from_utf8_lossy_owned);
            assert!(out.contains(shown), "{program:?} {arguments:?}:\n{out}{err}");
        }
    }
}
