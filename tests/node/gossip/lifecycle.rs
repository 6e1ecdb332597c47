//! Tests a cluster from its first join to its last leave.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value as Json, json};

use crate::cluster::{Agent, Program, cluster, no_serf};
use kit::need;
use kit::{EVENTUALLY, directory, wait_until};

/// Adds scripts to an agent's configuration: two record events, and one responds to queries.
#[track_caller]
fn add_event_handlers(dir: &Path, configuration: &mut Json) {
    let name = configuration["node_name"].as_str().expect("a name").to_owned();
    let file = dir.join(format!("events-{name}"));
    configuration["event_handlers"] = json!([
        format!("user=(echo -n $SERF_USER_EVENT' '; cat) >> {}", file.display()),
        format!("member-failed,member-leave=(echo $SERF_EVENT; cat) >> {}", file.display()),
        "query:load=echo $SERF_SELF_NAME:$(cat)".to_owned(),
    ]);
}

/// Runs a cluster of these programs from start to end. With an empty `key` its packets are not encrypted.
fn run_lifecycle(test: &str, programs: &[Program], key: &str) {
    need!(no_serf());
    let dir = directory(test);
    let key = key.to_owned();
    let mut agents = cluster(&dir, programs, |configuration| {
        if !key.is_empty() {
            configuration["encrypt_key"] = key.clone().into();
        }
        add_event_handlers(&dir, configuration);
    });
    let names: Vec<_> = agents.iter().map(|agent| agent.name.clone()).collect();
    let events = |name: &str| fs::read_to_string(dir.join(format!("events-{name}"))).unwrap_or_default();

    // Each agent sets tags, and all see them.
    for agent in &agents {
        agent.serf(&["tags", "-set", "role=web", "-set", &format!("of={}", agent.name)]);
    }
    for agent in &agents {
        for name in &names {
            wait_until(&format!("{} sees the tags of {name}", agent.name), EVENTUALLY, || {
                agent.tags(name).get("of") == Some(name)
            });
        }
        assert_eq!(agent.serf(&["members", "-tag", "role=w.b", "-status=alive"]).lines().count(), names.len());
        assert_eq!(agent.serf(&["members", "-tag", "role=w"]).trim(), "");
    }
    agents[0].serf(&["tags", "-delete", "role"]);
    wait_until("a tag is gone", EVENTUALLY, || !agents[1].tags(&names[0]).contains_key("role"));

    // Each agent sends an event, and all receive it.
    for agent in &agents {
        agent.serf(&["event", "-coalesce=false", &format!("from-{}", agent.name), "payload"]);
    }
    for name in &names {
        for from in &names {
            wait_until(&format!("{name} hears of {from}"), EVENTUALLY, || {
                events(name).contains(&format!("from-{from} payload"))
            });
        }
    }

    // Each agent sends a query, and all respond.
    for agent in &agents {
        let output = agent.query(&["load", "how"]).expect(names.len(), names.len());
        for name in &names {
            assert!(output.contains(&format!("Ack from '{name}'")), "{output}");
            assert!(output.contains(&format!("Response from '{name}': {name}:how")), "{output}");
        }
        let output = agent.query(&["-node", &names[1], "-no-ack", "-relay-factor=1", "load", "you"]).expect(0, 1);
        assert!(output.contains(&format!("Response from '{}'", names[1])), "{output}");
        assert!(!output.contains(&names[0]), "{output}");
        kit::assert_contains(agent.serf(&["info"]), &format!("members = {}", names.len()));

        let (success, output) = agent.try_serf(&["query", "_serf_foo"]);
        assert!(!success, "{output}");
        assert!(output.contains("Queries cannot contain the '_serf_' prefix"), "{output}");

        let (success, output) = agent.try_serf(&["join", "127.0.0.1:1"]);
        assert!(!success, "{output}");
        assert!(output.contains("connection refused"), "{output}");
        let other = if agent.name == names[0] { &names[1] } else { &names[0] };
        wait_until("a round-trip time", EVENTUALLY, || agent.try_serf(&["rtt", other]).1.contains("rtt:"));
    }

    let output = agents[0].serf(&["reachability"]);
    assert!(output.contains("Successfully contacted all live nodes"), "{output}");

    // The last agent leaves. The first is killed, returns, is killed again, and is then removed by force.
    let last = agents.len() - 1;
    agents[last].serf(&["leave"]);
    agents[last].wait_for_exit();
    for agent in &agents[..last] {
        agent.wait_for_status(&names[last], "left");
        wait_until("the leave is told", EVENTUALLY, || {
            events(&agent.name).contains(&format!("member-leave\n{}", names[last]))
        });
    }

    agents[0].kill();
    for agent in &agents[1..last] {
        agent.wait_for_status(&names[0], "failed");
        wait_until("the failure is told", EVENTUALLY, || {
            events(&agent.name).contains(&format!("member-failed\n{}", names[0]))
        });
    }

    agents[0].restart();
    agents[0].wait();
    agents[0].serf(&["join", &agents[1].gossip]);
    for agent in &agents[..last] {
        agents[..last].iter().for_each(|other| agent.wait_for_status(&other.name, "alive"));
    }

    agents[0].kill();
    // Each agent detects the failure itself, at a different time.
    agents[1..last].iter().for_each(|agent| agent.wait_for_status(&names[0], "failed"));
    agents[1].serf(&["force-leave", &names[0]]);
    for agent in &agents[1..last] {
        agent.wait_for_status(&names[0], "left");
    }
    agents[1].serf(&["force-leave", "-prune", &names[0]]);
    for agent in &agents[1..last] {
        wait_until("one is forgotten", EVENTUALLY, || !agent.statuses().contains_key(&names[0]));
    }
}

#[test]
fn a_cluster_of_two_and_two() {
    use Program::{Ours, Serf};
    run_lifecycle("a_cluster_of_two_and_two", &[Ours, Serf, Ours, Serf], "");
}

#[test]
fn a_cluster_with_a_key() {
    use Program::{Ours, Serf};
    run_lifecycle("a_cluster_with_a_key", &[Serf, Ours, Serf, Ours], "Vk/hxhubMAAPFe+bEcR5FGmiRas2bpzCs5FfX1eQpTM=");
}

#[test]
fn a_cluster_with_a_short_key() {
    use Program::{Ours, Serf};
    run_lifecycle("a_cluster_with_a_short_key", &[Ours, Ours, Serf, Ours], "dGVzdGtleTE2Ynl0ZXMhIQ==");
}

#[test]
fn members_gone_for_long_are_forgotten() {
    need!(no_serf());
    use Program::{Ours, Serf};

    let dir = directory("reap");
    let mut agents = cluster(&dir, &[Ours, Serf, Ours, Serf, Ours], |configuration| {
        configuration["reconnect_timeout"] = "5s".into();
        configuration["tombstone_timeout"] = "5s".into();
        let file = dir.join(format!("events-{}", configuration["node_name"].as_str().expect("a name")));
        configuration["event_handlers"] = json!([format!("member-reap=cat >> {}", file.display())]);
    });

    // An agent of each program leaves, and another one of each fails.
    let mut gone: Vec<_> = agents.drain(1..).collect();
    gone[0].serf(&["leave"]);
    gone[1].serf(&["leave"]);
    gone[2].kill();
    gone[3].kill();

    for other in &gone {
        wait_until(&format!("{} is forgotten", other.name), EVENTUALLY, || {
            let events = fs::read_to_string(dir.join("events-ours0")).unwrap_or_default();
            !agents[0].statuses().contains_key(&other.name) && events.contains(&other.name)
        });
    }
}

#[test]
fn serf_monitor_shows_earlier_and_new_log_lines() {
    need!(no_serf());

    let dir = directory("monitor");
    let ours = Agent::start(&dir, Program::Ours, "ours", |_| {});
    let shown = dir.join("shown");
    let mut monitor = Command::new("serf")
        .args(["monitor", "-log-level=debug", &format!("-rpc-addr={}", ours.rpc)])
        .stdout(fs::File::create(&shown).expect("a file"))
        .spawn()
        .expect("serf runs");
    let shows = |text: &str| fs::read_to_string(&shown).is_ok_and(|output| output.contains(text));

    // Lines from before the monitor started, and new ones.
    wait_until("what was said is shown", EVENTUALLY, || shows("agent: Serf agent starting"));
    ours.serf(&["event", "-coalesce=false", "deploy", "now"]);
    wait_until("what happens is shown", EVENTUALLY, || shows("deploy"));

    monitor.kill().expect("a process of our own");
    monitor.wait().expect("a process of our own");
    // A client that disconnects abruptly does not stop the agent.
    kit::assert_contains(ours.serf(&["info"]), "members = 1");
}

#[test]
fn an_agent_rejoins_through_its_snapshot() {
    need!(no_serf());

    let dir = directory("snapshot");
    let stays = Agent::start(&dir, Program::Serf, "stays", |_| {});
    let path = dir.join("snapshot");
    let mut back = Agent::start(&dir, Program::Ours, "back", |configuration| {
        configuration["snapshot_path"] = path.display().to_string().into();
    });

    back.serf(&["join", &stays.gossip]);
    back.serf(&["event", "once"]);
    stays.wait_for_status("back", "alive");

    // Serf flushes its snapshot when it exits.
    back.signal(libc::SIGTERM);
    back.wait_for_exit();
    stays.wait_for_status("back", "failed");

    // The configuration names no address to join, so the agent takes it from the snapshot.
    back.restart();
    back.wait();
    back.wait_for_status("stays", "alive");
    stays.wait_for_status("back", "alive");
    wait_until("it says so", EVENTUALLY, || back.log().contains("Re-joined to previously known node: stays"));
}
