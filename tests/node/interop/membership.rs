//! Tests node-agent's RPC client, and how it follows the membership, with `gossipd` and with a real `serf agent`.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::IpAddr;
use std::time::Duration;

use clusteros_init::agent::gossip_client::{Own, follow, join};
use clusteros_init::cluster::reconciler::Event;
use clusteros_init::cluster::{LocalNode, Member, Refusal, Status, verify};
use clusteros_init::gossip::problem::{Cause, JoinFailure, Problem};
use clusteros_init::mesh::record::{RecordError, Tags};
use clusteros_init::mesh::{Expelled, Identity, Keyring, Record, Subnet};
use clusteros_init::node::rpc::{Client, Error, Problems};
use tokio::sync::{mpsc, watch};
use tokio::time::{interval, timeout};

use crate::agent::{Agent, Program};
use kit::{EVENTUALLY, directory};

/// This timeout ends before `follow` rereads the members on its own. A reread would hide a lost event.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates each test twice: with `gossipd` and with `serf agent`.
macro_rules! both {
    ($($name:ident),* $(,)?) => {
        mod gossipd {
            use crate::agent::Program;

            $(#[test]
            fn $name() {
                super::$name(Program::Gossipd);
            })*
        }

        mod serf {
            use crate::agent::{Program, no_serf};
            use kit::need;

            $(#[test]
            fn $name() {
                need!(no_serf());
                super::$name(Program::Serf);
            })*
        }
    };
}

both! {
    members_tags_joins_and_events,
    problems_are_typed,
    following_survives_every_restart_of_gossip,
    a_gossipd_that_moves_is_followed,
    a_record_survives_gossip_and_a_copy_of_it_does_not,
    without_the_password_requests_are_refused,
}

/// Runs a test on a new runtime, with a timeout.
fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async { timeout(2 * EVENTUALLY, test).await.expect("the test ends in time") });
}

/// Connects as soon as the agent answers.
async fn connect(agent: &Agent) -> Client {
    let mut every = interval(Duration::from_millis(20));
    let connecting = async {
        loop {
            every.tick().await;
            if let Ok(client) = Client::connect(&agent.rpc, "").await {
                return client;
            }
        }
    };
    timeout(EVENTUALLY, connecting).await.unwrap_or_else(|_| panic!("no answer from {}:\n{}", agent.name, agent.log()))
}

fn tags(pairs: &[(&str, &str)]) -> Tags {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn statuses(members: &[Member]) -> BTreeMap<String, Status> {
    members.iter().map(|member| (member.name.clone(), member.status)).collect()
}

fn members_tags_joins_and_events(program: Program) {
    let dir = directory(&format!("members-{program:?}"));
    let one = Agent::start(program, &dir, "one", |_| {});
    let mut two = Agent::start(program, &dir, "two", |_| {});
    run(async {
        let mut client = connect(&one).await;
        connect(&two).await;
        client.subscribe().await.expect("a subscription");
        let members = client.members().await.expect("members");
        assert_eq!(statuses(&members), [("one".to_owned(), Status::Alive)].into());
        assert_eq!(format!("{}:{}", members[0].addr, members[0].port), one.gossip);

        client.set_tags(&tags(&[("v", "1"), ("mtu", "1420"), ("sig", &"x".repeat(86))]), &[]).await.expect("tags");
        client.set_tags(&tags(&[("v", "2")]), &["mtu"]).await.expect("tags");
        let members = client.members().await.expect("members");
        assert_eq!(*members[0].tags, tags(&[("v", "2"), ("sig", &"x".repeat(86))]));

        let mut other = connect(&one).await;
        let refused = other.join(&["127.0.0.1:1".to_owned()]).await;
        let Err(Error::NotJoined(failures)) = refused else { panic!("{refused:?}") };
        let [JoinFailure { target, connected: false, cause: Cause::Refused }] = &failures[..] else {
            panic!("{failures:?}")
        };
        assert!(target.starts_with("127.0.0.1"), "{target}");
        other.join(&[two.gossip.clone()]).await.expect("a join after one that failed, on the same connection");
        wait_for_statuses(&mut client, |all| all.get("two") == Some(&Status::Alive)).await;

        let too_long = other.set_tags(&tags(&[("x", &"y".repeat(600))]), &[]).await;
        assert!(
            matches!(&too_long, Err(Error::Rejected(text)) if text.contains("exceeds limit of 512 bytes")),
            "{too_long:?}"
        );

        two.kill();
        wait_for_statuses(&mut client, |all| all.get("two") == Some(&Status::Failed)).await;
        two.restart();
        connect(&two).await;
        other.join(&[two.gossip.clone()]).await.expect("a join");
        wait_for_statuses(&mut client, |all| all.get("two") == Some(&Status::Alive)).await;
        connect(&two).await.leave(EVENTUALLY).await.expect("a leave");
        wait_for_statuses(&mut client, |all| all.get("two") == Some(&Status::Left)).await;
    });
}

/// `gossipd` sends typed problems. With `serf agent`, the client derives the same problems from the agent's log.
fn problems_are_typed(program: Program) {
    let dir = directory(&format!("problems-{program:?}"));
    let one = Agent::start(program, &dir, "one", |_| {});
    run(async {
        let mut client = connect(&one).await;
        let mut problems = Problems::subscribe(&one.rpc, "").await.expect("a subscription");
        let Err(Error::NotJoined(failures)) = client.join(&["127.0.0.1:1".to_owned()]).await else { panic!("joined") };
        // Skips the records of other problems.
        while problems.receive().await.expect("a record") != [Problem::JoinFailed(failures[0].clone())] {}
    });
}

/// Processes events until the members satisfy `holds`.
async fn wait_for_statuses(client: &mut Client, holds: impl Fn(&BTreeMap<String, Status>) -> bool) {
    let waiting = async {
        loop {
            let members = statuses(&client.members().await.expect("members"));
            if holds(&members) {
                return;
            }
            client.next_event().await.expect("an event");
        }
    };
    timeout(EVENTUALLY, waiting).await.expect("an event for every change");
}

/// A client can change the advertised address of gossipd. `serf agent` does not support that, and returns an error.
fn a_gossipd_that_moves_is_followed(others: Program) {
    let dir = directory(&format!("moves-{others:?}"));
    let peers = [Agent::start(others, &dir, "one", |_| {}), Agent::start(others, &dir, "two", |_| {})];
    let moving = Agent::start(Program::Gossipd, &dir, "moving", |configuration| {
        let at = configuration["bind"].as_str().expect("an address").to_owned();
        configuration["bind"] = at.replace("127.0.0.1", "0.0.0.0").into();
        configuration["advertise"] = at.into();
    });
    run(async {
        let mut clients = vec![connect(&moving).await, connect(&peers[0]).await, connect(&peers[1]).await];
        clients[0].join(&[peers[0].gossip.clone(), peers[1].gossip.clone()]).await.expect("a join");

        let mut here = "127.0.0.1".parse().expect("an address");
        for there in ["127.0.0.2", "127.0.0.3", "127.0.0.1"].map(|text| text.parse().expect("an address")) {
            for client in &mut clients {
                wait_for_address(client, "moving", here).await;
            }
            clients[0].advertise(there).await.expect("it moves");
            here = there;
        }

        for client in &mut clients {
            wait_for_address(client, "moving", here).await;
            let members = client.members().await.expect("members");
            assert!(members.iter().all(|member| member.status == Status::Alive), "{members:?}");
        }

        assert!(!moving.log().contains("conflict"), "{}", moving.log());
        let refused = clients[0].advertise("0.0.0.0".parse().expect("an address")).await;
        assert!(matches!(&refused, Err(Error::Rejected(text)) if text.contains("0.0.0.0")), "{refused:?}");
        if others == Program::Serf {
            let refused = clients[1].advertise(here).await;
            assert!(matches!(&refused, Err(Error::Rejected(_))), "{refused:?}");
        }
    });
}

/// Waits until a client sees this member alive at this address.
async fn wait_for_address(client: &mut Client, name: &str, at: IpAddr) {
    let mut every = interval(Duration::from_millis(20));
    let seen = async {
        loop {
            every.tick().await;
            let members = client.members().await.expect("members");
            let mut all = members.iter();
            if all.any(|member| member.name == name && member.addr == at && member.status == Status::Alive) {
                return;
            }
        }
    };
    timeout(EVENTUALLY, seen).await.unwrap_or_else(|_| panic!("{name} is not seen at {at}"));
}

fn following_survives_every_restart_of_gossip(program: Program) {
    let dir = directory(&format!("follow-{program:?}"));
    let password = |configuration: &mut serde_json::Value| configuration["rpc_auth"] = "open sesame".into();
    let mut one = Agent::start(program, &dir, "one", password);
    let two = Agent::start(program, &dir, "two", |_| {});
    run(async {
        connect(&two).await;
        let (out, mut memberships) = mpsc::channel(1);
        let own = Own {
            rpc: one.rpc.clone(),
            password: zeroize::Zeroizing::new("open sesame".to_owned()),
            name: "one".to_owned(),
            tags: watch::channel(tags(&[("v", "1"), ("id", "me")])).1,
            advertise: watch::channel(None).1,
            port: 7946,
        };
        let (_detour_sender, no_detours) = tokio::sync::watch::channel(Default::default());
        let following = tokio::spawn(follow(own.clone(), no_detours, out.clone()));

        for round in 0..3 {
            let waiting = async {
                loop {
                    let members = match memberships.recv().await.expect("following goes on") {
                        Event::Members(members) => members,
                        // The reconciler would request this join, since a gossip daemon that has just started is alone.
                        Event::GossipConnected => {
                            tokio::spawn(join(own.clone(), vec![two.gossip.clone()], out.clone()));
                            continue;
                        }
                        _ => continue,
                    };
                    let tagged = members.iter().any(|member| member.name == "one" && member.tags.contains_key("id"));
                    if tagged && statuses(&members).get("two") == Some(&Status::Alive) {
                        return;
                    }
                }
            };
            timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| panic!("round {round}: not joined, or no tags"));
            one.restart();
        }

        drop(memberships);
        timeout(EVENTUALLY, following).await.expect("following ends when its receiver is dropped").expect("no panic");
    });
}

fn a_record_survives_gossip_and_a_copy_of_it_does_not(program: Program) {
    let dir = directory(&format!("record-{program:?}"));
    let identity = Identity::from_seed(&[2; 32]);
    let own = Identity::from_seed(&[1; 32]);
    let keyring = Keyring::new([&[1; 32][..], &[2; 32], &[3; 32], &[4; 32]]);
    // The largest possible record, which must still fit into the tags of gossip.
    let record = |identity: &Identity, name: &str| Record {
        node_id: identity.node_id().clone(),
        name: name.to_owned(),
        key: identity.wireguard_key(),
        address: clusteros_init::mesh::address::address(identity.node_id(), Subnet::DEFAULT, 0),
        port: 51820,
        generation: u64::MAX,
        keys: keyring.fingerprints(),
        settled: true,
        boot_id: Some(u32::MAX),
        mtu: Some(u16::MAX),
        endpoints: vec!["[2001:2001:2001:2001:2001:2001:2001:2001]:65535".parse().expect("an address"); 3],
        first: None,
    };

    let signed = record(&identity, "two").tags(&identity, &keyring);
    let one = Agent::start(program, &dir, "one", |_| {});
    let join = |configuration: &mut serde_json::Value| {
        configuration["tags"] = serde_json::json!(signed);
        configuration["retry_join"] = serde_json::json!([one.gossip]);
    };
    let _two = Agent::start(program, &dir, "two", join);
    let _copy = Agent::start(program, &dir, "copy", join);

    run(async {
        let mut client = connect(&one).await;
        client.subscribe().await.expect("a subscription");
        wait_for_statuses(&mut client, |all| all.len() == 3).await;
        let members = client.members().await.expect("members");

        let local = LocalNode {
            barred: Default::default(),
            record: record(&own, "one"),
            subnet: Subnet::DEFAULT,
            keyring: keyring.clone(),
            expelled: Expelled::default(),
        };

        let verify_member = |name: &str| {
            let member = members.iter().find(|member| member.name == name).expect("a member");
            verify(member, &local).map(|verified| verified.endpoint().map(|at| at.to_string()))
        };
        // The signed endpoint has priority over the address in gossip.
        let endpoint = "[2001:2001:2001:2001:2001:2001:2001:2001]:65535".to_owned();
        assert_eq!(verify_member("two"), Ok(Some(endpoint)));
        assert_eq!(verify_member("copy"), Err(Refusal::Record(RecordError::Forged(identity.node_id().clone()))));
        assert_eq!(verify_member("one"), Err(Refusal::Record(RecordError::None)));
    });
}

fn without_the_password_requests_are_refused(program: Program) {
    let dir = directory(&format!("password-{program:?}"));
    let password = |configuration: &mut serde_json::Value| configuration["rpc_auth"] = "open sesame".into();
    let one = Agent::start(program, &dir, "one", password);
    let open = Agent::start(program, &dir, "open", |_| {});
    run(async {
        // The columns: the agent, the password that the client gives, and whether its requests are accepted.
        for (agent, given, is_accepted) in
            [(&one, "", false), (&one, "open", false), (&one, "open sesame", true), (&open, "open sesame", true)]
        {
            let mut every = interval(Duration::from_millis(20));
            let mut client = loop {
                every.tick().await;
                if let Ok(client) = Client::connect(&agent.rpc, given).await {
                    break client;
                }
            };
            let members = client.members().await;
            assert_eq!(members.is_ok(), is_accepted, "{given:?}");
            if let Err(error) = members {
                assert_eq!(error.to_string(), "it has another password than this node's serf.json");
            }
        }
    });
}
