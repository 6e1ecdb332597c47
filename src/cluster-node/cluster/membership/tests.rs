//! Tests of the ledger's rules, of the messages and of the stored format. `tests/sim/together` runs whole machines.

mod damage;
mod growth;
mod guests;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ledger::{Ledger, MAX_ROUTINE_BYTES};
use super::message::{Message, Probe, REQUEST, RESPONSE};
use super::secret::derive;
use super::statement::{Body, Bytes, Statement};
use super::{
    Action, Command, Configured, Event, Generator, Membership, Now, Refused, Secret, Setup, Standing, Stored, TAG,
};
use crate::sample_members::{identity, member, record};
use crate::{Member, Status};
use mesh::{Identity, Record};

const START: Now = Now::from_millis(100_000, 1_800_000_000_000);

/// The sequence from which the key in the golden `membership.json` was drawn.
fn chain(mut state: [u8; 32]) -> Generator {
    Generator::new(move |bytes| {
        bytes.copy_from_slice(&*derive(&state, &[b"output"]));
        state = *derive(&state, &[b"state"]);
    })
}

fn generator(seed: u8) -> Generator {
    chain([seed; 32])
}

/// The cluster key that consists of this byte. `key(7)` is the first key of the tests' cluster.
fn key(byte: u8) -> Secret {
    Secret::new(&[byte; 32]).unwrap()
}

/// The member `nodeN` of gossip, with a record that was made with `key`.
fn announced(seed: u8, key: &Secret) -> Member {
    let record = Record { keys: vec![key.fingerprint()], ..record(&identity(seed), &format!("node{seed}")) };
    let mut tags = record.tags(&identity(seed), &key.keyring());
    tags.insert(TAG.to_owned(), "1".to_owned());
    Member { addr: [192, 0, 2, seed].into(), tags: tags.into(), ..member(&record, &identity(seed)) }
}

/// A machine whose actions are not performed, except that its writes succeed.
struct Node(Membership);

impl Node {
    /// The node `seed` with the first key, which has seen the nodes `met` and has waited for their statements.
    fn new(seed: u8, met: &[u8]) -> Node {
        let mut node = Node::start(identity(seed), seed.into(), key(7));
        node.meet(&[&[seed], met].concat(), &key(7));
        node.at(10_000);
        node
    }

    fn start(identity: Identity, number: u32, key: Secret) -> Node {
        let identity = Arc::new(identity);
        let name = format!("node{number}");
        let stored = Stored::new(key);
        let generator = generator(number.to_le_bytes()[0]);
        Node(Membership::new(
            START,
            Setup { identity, name, port: 7946, stored, configured: Vec::new(), ephemeral: false, generator },
        ))
    }

    /// Makes gossip show exactly the nodes `seeds`, each with a record that was made with `key`.
    fn meet(&mut self, seeds: &[u8], key: &Secret) {
        let members: Vec<Member> = seeds.iter().map(|seed| announced(*seed, key)).collect();
        self.0.set_members(self.0.now, Some(&members));
        self.drain();
    }

    /// Sets the clocks to this many milliseconds after the start.
    fn at(&mut self, ms: u64) -> &mut Node {
        self.0.now = Now::from_millis(START.boot().millis() + ms, START.unix().millis() + ms);
        self
    }

    /// Runs the machine until it is idle, and returns its actions.
    fn drain(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        while let Some(action) = self.0.next(self.0.now) {
            if matches!(action, Action::Store(_)) {
                self.0.handle(self.0.now, Event::Stored(Ok(())));
            }
            actions.push(action);
        }
        actions
    }

    fn expel(&mut self, name: &str) -> Result<usize, Refused> {
        self.0.execute(Command::Expel { node: name.to_owned(), force: true }).map(|recorded| recorded.expelled.len())
    }

    fn rotate(&mut self) {
        self.0.execute(Command::Rotate { serf_agents: Vec::new(), force: true }).unwrap();
    }

    fn statements(&self) -> Vec<Statement> {
        self.0.ledger.statements().map(|(_, one)| one.clone()).collect()
    }

    fn receive_from(&mut self, other: &Node) {
        self.0.merge(other.statements(), None);
    }

    fn members(&self) -> Vec<&str> {
        let names: BTreeSet<&str> = self.0.ledger.members().map(|join| join.name.as_str()).collect();
        names.into_iter().collect()
    }

    /// The response of this node to a request by `from`.
    fn response_to(&mut self, from: &Node) -> Message {
        let request =
            Message { nonce: Bytes([1; 32]), have: BTreeSet::new(), statements: from.statements(), report: None };
        let sealed = request.seal(REQUEST, &from.0.identity, self.0.wireguard, &[2; 32]).unwrap();
        Message::open(RESPONSE, &from.0.identity, &self.0.serve(&sealed).unwrap()).unwrap().1
    }
}

/// Four nodes that have all met each other.
fn four() -> [Node; 4] {
    let seeds: [u8; 4] = [1, 2, 3, 4];
    seeds.map(|seed| {
        let others: Vec<u8> = seeds.into_iter().filter(|other| *other != seed).collect();
        Node::new(seed, &others)
    })
}

#[test]
fn a_delayed_write_holds_up_no_action_and_nothing_counts_as_stored_before_the_last_one() {
    let [mut node, ..] = four();
    let delay_writes = |node: &mut Node| {
        let mut actions = Vec::new();
        while let Some(action) = node.0.next(node.0.now) {
            if matches!(action, Action::Store(_)) {
                node.0.handle(node.0.now, Event::StoreDelayed);
            }
            actions.push(action);
        }
        actions
    };
    let writes = |actions: &[Action]| actions.iter().filter(|action| matches!(action, Action::Store(_))).count();

    node.expel("node4").unwrap();
    let actions = delay_writes(&mut node);
    assert_eq!(writes(&actions), 1);
    assert!(actions.iter().any(|action| matches!(action, Action::SetKey(super::KeyUse::SwitchUnsaved, _))));

    // The write ends before gossip answers. Its answer must not be taken for a saved key.
    node.0.handle(node.0.now, Event::Stored(Ok(())));
    node.0.handle(node.0.now, Event::KeySet(super::KeySet::Done));
    assert_eq!(writes(&delay_writes(&mut node)), 1);
    assert!(node.0.unsaved_key().is_some());
    assert!(node.0.status().is_storing);
    assert_eq!(node.0.status().problems(), []);

    node.0.handle(node.0.now, Event::Stored(Ok(())));
    assert!(node.drain().iter().any(|action| matches!(action, Action::SetKey(super::KeyUse::Switch, _))));
    node.0.handle(node.0.now, Event::KeySet(super::KeySet::Done));
    assert_eq!(node.0.status().unsaved, None);
}

#[test]
fn only_a_member_receives_the_key() {
    let [mut one, two, three, _] = four();
    let fresh = Node::new(5, &[3]);

    assert_eq!(one.expel("node3"), Ok(1));

    let target = one.0.target_key().cloned();
    assert!(target.is_some());
    assert_eq!(one.response_to(&two).report.unwrap().target, target);

    for mut outsider in [three, fresh] {
        let response = one.response_to(&outsider);
        assert!(response.report.is_none(), "{response:?}");
        assert!(response.have.is_empty(), "{response:?}");
        assert!(!response.statements.iter().any(|one| matches!(one.body, Body::Key(_))));
        outsider.0.merge(response.statements, None);
        outsider.drain();
        assert_ne!(outsider.0.status().standing, Standing::Member);
    }

    assert_eq!(one.members(), ["node1", "node2", "node4"]);
}

#[test]
fn a_stranger_cannot_join_by_a_key_of_its_own() {
    let mut one = Node::new(1, &[2]);
    let mut stranger = Node::new(9, &[]);
    stranger.0.saved_ring = vec![key(9)];
    stranger.0.reset();
    stranger.meet(&[9], &key(9));
    stranger.rotate();

    let response = one.response_to(&stranger);

    assert!(response.report.is_none(), "{response:?}");
    assert!(response.statements.is_empty(), "{response:?}");
    assert_eq!(one.members(), vec!["node1", "node2"]);
    assert_eq!(one.0.ledger.entries().count(), 2);
}

#[test]
fn a_changed_statement_is_not_authentic() {
    let [mut one, ..] = four();
    one.expel("node3").unwrap();

    for statement in one.statements() {
        assert!(statement.is_authentic());
        let mut changed = statement.clone();
        match &mut changed.body {
            Body::Join(join) => join.wireguard = identity(9).wireguard_key(),
            Body::Barrier(barrier) => {
                barrier.knows.insert(identity(9).node_id().clone());
            }
            Body::Key(new) => new.key = key(9).id().clone(),
        }
        assert!(!changed.is_authentic(), "{changed:?}");
    }

    // A holder of the key cannot put its own WireGuard key under a member's id.
    let member = announced(2, &key(7));
    let own = identity(9).wireguard_key();
    let forged = Record { key: own, ..Record::decode_signed("node2", &member.tags).unwrap() };
    assert!(!Statement::join(&key(7), &forged, &member.tags).is_authentic());
}

#[test]
fn concurrent_barriers_leave_no_key_to_use() {
    let [mut one, mut two, ..] = four();
    one.expel("node3").unwrap();
    two.expel("node4").unwrap();
    one.receive_from(&two);
    assert_eq!(one.members(), vec!["node1", "node2"]);
    assert_eq!(one.0.ledger.target(), None);
    assert_eq!(one.0.status().exposed_to, ["node3", "node4"]);
}

#[test]
fn an_expulsion_by_an_expelled_node_is_valid_only_if_a_witness_had_it_first() {
    // node1 expels node3 at 20 s. node3 expels node2 later or earlier than that, with node4 as the witness. Each row
    // has the time at which node3 expels node2, and the members in the end.
    for (witnessed_ms, members) in [(30_000, vec!["node1", "node2", "node4"]), (15_000, vec!["node1", "node4"])] {
        let [mut one, _, mut three, mut four] = four();
        one.at(20_000).expel("node3").unwrap();
        three.at(witnessed_ms).expel("node2").unwrap();
        four.at(witnessed_ms).receive_from(&three);

        one.at(40_000).receive_from(&four);
        assert_eq!(one.members(), ["node1", "node2", "node4"]);

        four.at(40_000).receive_from(&one);
        one.receive_from(&four);
        assert_eq!(one.members(), members.clone());
        assert_eq!(four.members(), members);
    }
}

#[test]
fn a_late_expulsion_is_not_upheld_by_a_witness_that_missed_the_earlier_barrier() {
    let [mut one, mut two, mut three, mut four, mut five] =
        [1, 2, 3, 4, 5].map(|seed| Node::new(seed, &[1, 2, 3, 4, 5]));
    one.at(20_000).expel("node3").unwrap();
    two.at(21_000).receive_from(&one);
    two.rotate();

    // The witness gets the rotation without the expulsion that it comes after.
    let is_rotation = |one: &Statement| matches!(&one.body, Body::Barrier(barrier) if barrier.expels.is_empty());
    four.at(25_000).0.merge(two.statements().into_iter().filter(is_rotation).collect(), None);
    three.at(30_000).expel("node2").unwrap();
    four.at(30_000).receive_from(&three);

    // A node that was away expels node3 again. The witness had node3's statement before that one, and upholds it.
    five.at(35_000).expel("node3").unwrap();
    four.at(40_000).receive_from(&five);
    assert_eq!(four.members(), ["node1", "node4", "node5"]);

    one.at(50_000).receive_from(&four);
    four.at(50_000).receive_from(&one);
    let members = vec!["node1", "node2", "node4", "node5"];
    assert_eq!(one.members(), members.clone());
    assert_eq!(four.members(), members);
}

#[test]
fn a_cycle_of_expulsions_ends_the_same_in_every_order() {
    let [mut one, mut two, mut three, _] = four();
    one.at(20_000).expel("node2").unwrap();
    two.at(21_000).expel("node3").unwrap();
    three.at(22_000).expel("node1").unwrap();
    let parts = [one.statements(), two.statements(), three.statements()];

    let outcomes = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]].map(|order| {
        let mut ledger = Ledger::default();
        // Nodes offer their statements again and again.
        for index in order.repeat(3) {
            ledger.merge(parts[index].clone(), None, base::UnixTime::EPOCH);
        }
        ledger.expelled().iter().map(|one| one.name.clone()).collect::<Vec<_>>()
    });

    assert!(outcomes.iter().all(|names| names == &["node2"]), "{outcomes:?}");
}

#[test]
fn a_node_that_rotates_before_it_has_met_its_cluster_excludes_no_member() {
    let mut new = Node::new(5, &[]);
    new.rotate();
    let mut one = Node::new(1, &[2, 5]);
    one.receive_from(&new);
    assert_eq!(one.members(), vec!["node1", "node2", "node5"]);
    assert_eq!(one.0.status().standing, Standing::Member);
}

#[test]
fn a_key_is_adopted_after_two_rotations_by_serf() {
    let mut one = Node::new(1, &[2]);
    // The keyrings during two rotations by Serf's steps: from key 7 to 8, and then to 9.
    for ring in [&[7, 8][..], &[8], &[8, 9], &[9]] {
        let keys: Vec<Secret> = ring.iter().copied().map(key).collect();
        one.0.set_keyring(one.0.now, &mesh::Keyring::new(keys.iter().map(Secret::bytes)));
    }
    one.meet(&[1, 2], &key(9));
    one.at(40_000).drain();
    assert_eq!(one.0.ledger.target().map(|(_, new)| (&new.key, new.adopted)), Some((key(9).id(), true)));
}

#[test]
fn the_statements_of_a_former_cluster_do_not_follow_a_node() {
    let [mut one, _, mut three, _] = four();
    one.rotate();
    three.receive_from(&one);

    // node1 starts over in a cluster with another key.
    one.0.saved_ring = vec![key(9)];
    one.0.reset();
    one.meet(&[1, 2], &key(9));

    assert!(one.response_to(&three).report.is_none());
    assert_eq!(one.members(), vec!["node1", "node2"]);
    assert_eq!(one.0.ledger.target(), None);
}

#[test]
fn a_node_that_has_nothing_but_a_later_key_finds_its_cluster_by_it() {
    let [mut one, mut two, ..] = four();
    one.rotate();

    // node2 starts over, and has only the new key.
    two.0.saved_ring = one.0.target_key().cloned().into_iter().collect();
    two.0.reset();
    two.meet(&[2], &two.0.primary().clone());
    one.expel("node3").unwrap();

    assert!(two.response_to(&one).report.is_some());
    assert_eq!(two.members(), vec!["node1", "node2", "node4"]);
    assert_eq!(two.0.ledger.target(), one.0.ledger.target());
}

#[test]
fn an_expulsion_exposes_a_key_that_was_only_installed_or_came_through_gossip() {
    let [mut one, ..] = four();
    one.0.saved_ring.push(key(8));
    one.expel("node3").unwrap();
    assert!(one.0.ledger.keys().contains(key(8).id()), "{:?}", one.0.ledger.keys());
    let exposed_to = one.0.ledger.exposed_to(key(8).id());
    assert!(exposed_to.contains("node3"), "{exposed_to:?}");
    // The expelled node has rotated by Serf's steps, and this agent has restarted since.
    one.0.saved_ring = vec![key(9)];
    assert_eq!(one.0.status().exposed_to, ["node3"]);
}

#[test]
fn a_clone_of_a_live_member_does_not_replace_it() {
    let mut one = Node::new(1, &[2]);
    let copy = Record { generation: 11, ..record(&identity(2), "copy") };
    one.0.set_members(one.0.now, Some(&[announced(1, &key(7)), announced(2, &key(7)), member(&copy, &identity(2))]));
    one.drain();
    assert_eq!(one.members(), ["node1", "node2"]);
    assert_eq!(one.expel("copy"), Err(Refused::Copy("node2".to_owned(), identity(2).node_id().clone())));
}

#[test]
fn removing_an_identity_is_refused_while_it_is_alive_under_two_names() {
    let mut one = Node::new(1, &[2]);
    let named = |name: &str, generation| member(&Record { generation, ..record(&identity(2), name) }, &identity(2));
    let show = |one: &mut Node, others: &[Member]| {
        one.0.set_members(one.0.now, Some(&[&[announced(1, &key(7))], others].concat()));
        one.drain();
    };
    show(&mut one, &[named("copy", 11)]);
    show(&mut one, &[named("copy", 11), named("node2", 12)]);

    let node = identity(2).node_id().clone();
    let removal = one.0.execute(Command::Remove { node: node.clone(), force: false, dry_run: false });
    assert_eq!(removal, Err(Refused::Copy("node2".to_owned(), node)));

    show(&mut one, &[named("node2", 12)]);
    assert_eq!(one.members(), ["node1", "node2"]);
}

#[test]
fn expelling_a_name_expels_every_identity_whose_latest_name_it_is() {
    let mut one = Node::new(1, &[2]);
    let named = |seed: u8, name: &str, generation: u64| {
        let record = Record { generation, ..record(&identity(seed), name) };
        Member { tags: record.tags(&identity(seed), &key(7).keyring()).into(), ..member(&record, &identity(seed)) }
    };
    let mut show = |others: Vec<Member>| {
        one.0.set_members(one.0.now, Some(&[vec![announced(1, &key(7))], others].concat()));
        one.drain();
    };

    show(vec![named(3, "box", 10), named(4, "old", 10)]);
    show(vec![named(5, "box", 11), named(4, "new", 11), named(6, "twin", 10), named(6, "copy", 11)]);

    assert_eq!(one.expel("node1"), Err(Refused::Own));
    assert_eq!(one.expel("absent"), Err(Refused::Unknown));
    assert_eq!(one.expel("old"), Err(Refused::Renamed("new".to_owned())));
    assert_eq!(one.expel("twin"), Err(Refused::Copy("copy".to_owned(), identity(6).node_id().clone())));

    assert_eq!(one.expel(identity(6).node_id().as_str()), Ok(1));
    assert_eq!(one.expel("box"), Ok(2));
    let count = one.0.ledger.entries().count();
    assert_eq!(one.expel("box"), Ok(2));
    assert_eq!(one.0.ledger.entries().count(), count);
    assert_eq!(one.members(), ["new", "node1", "node2"]);
}

#[test]
fn a_failed_member_of_an_older_version_holds_up_a_rotation_but_no_expulsion() {
    let mut one = Node::new(1, &[2, 3]);
    let older = Member { status: Status::Failed, ..member(&record(&identity(2), "node2"), &identity(2)) };
    one.0.set_members(one.0.now, Some(&[announced(1, &key(7)), older]));
    let refused = one.0.execute(Command::Rotate { serf_agents: Vec::new(), force: true });
    assert_eq!(refused, Err(Refused::OlderAway(vec!["node2".to_owned()])));
    assert_eq!(one.expel("node3"), Ok(1));
}

#[test]
fn a_full_ledger_refuses_a_rotation_and_still_takes_an_expulsion() {
    let mut one = Node::new(1, &[2]);
    let rotation = Command::Rotate { serf_agents: vec!["a".repeat(MAX_ROUTINE_BYTES)], force: true };
    one.0.execute(rotation.clone()).unwrap();
    assert_eq!(one.0.execute(rotation), Err(Refused::Full));
    assert!(one.0.status().full);
    assert_eq!(one.expel("node2"), Ok(1));
}

#[test]
fn a_message_is_bound_to_its_receiver_and_kind_and_a_probe_to_its_key_and_nonce() {
    let from = identity(1);
    let to = identity(2);
    let message = Message { nonce: Bytes([1; 32]), have: BTreeSet::new(), statements: Vec::new(), report: None };
    let mut sealed = message.seal(REQUEST, &from, to.wireguard_key(), &[2; 32]).unwrap();
    assert!(Message::open(REQUEST, &to, &sealed).is_some());
    assert!(Message::open(REQUEST, &identity(3), &sealed).is_none());
    sealed[0] = RESPONSE;
    assert!(Message::open(RESPONSE, &to, &sealed).is_none());

    let probe = Probe { key: key(7).id().clone(), nonce: [3; 32] };
    assert!(Probe::decode(&probe.encode(), [key(8).id()]).is_none());
    let answer = Probe::decode(&probe.encode(), [key(8).id(), key(7).id()]).unwrap().answer(to.wireguard_key());
    assert_eq!(probe.answerer(&answer), Some(to.wireguard_key()));
    assert_eq!(Probe { nonce: [4; 32], ..probe }.answerer(&answer), None);
}

#[test]
fn an_ephemeral_member_is_forgotten_an_hour_after_it_was_last_seen() {
    let [mut one, two, ..] = four();
    one.0.stored.marks.insert(two.0.own_id().clone(), super::mark::Mark::sign(&two.0.identity, 1, true));
    // Each row has a time, and the nodes that gossip shows then. node2 is absent for good from minute 51 on.
    for (minute, alive) in [(1, &[1][..]), (50, &[1, 2]), (51, &[1]), (110, &[1])] {
        one.at(minute * 60_000).meet(alive, &key(7));
        assert_eq!(one.members().len(), 4);
    }
    one.at(111 * 60_000).drain();
    assert_eq!(one.members(), ["node1", "node3", "node4"]);
}

/// 0.4.1 drops a message without `direct` or `holding`, and takes a peer without `age_ms` or `guests` for an older one.
/// It ignores `thefts`, as the tag `last-release` of the suite `mesh` shows.
#[test]
fn a_response_is_that_of_the_last_release() {
    let [mut one, two, ..] = four();
    one.expel("node3").unwrap();
    one.0.stored.thefts = mesh::thefts::Thefts::default();
    one.0.stored.recall_first_key(&key(6));
    one.0.stored.marks.insert(two.0.own_id().clone(), super::mark::Mark::sign(&two.0.identity, 1, true));
    one.0.execute(Command::Invite).unwrap();

    let released = kit::golden::golden("messages-0.4.1/membership.jsonl");
    let read: Message = serde_json::from_str(&released).unwrap();
    for message in [read, one.response_to(&two)] {
        assert_eq!(serde_json::to_string(&message).unwrap(), released.trim_end());
    }
}

#[test]
fn the_stored_format_stays_readable() {
    let [mut one, ..] = four();
    one.expel("node3").unwrap();
    let stored =
        one.drain().into_iter().find_map(|action| if let Action::Store(stored) = action { Some(stored) } else { None });
    let text = stored.unwrap().text();
    kit::golden::assert_golden("membership.json", &text);

    let read = Stored::parse(text.as_bytes()).unwrap();
    assert_eq!(read.ledger().valid(), one.0.ledger.valid());
    assert!(read.statements.iter().all(|one| one.statement.is_authentic()));

    // Version 0.1.0 writes no checksum.
    let (released, _) = text.split_once(",\"checksum\"").unwrap();
    assert_eq!(Stored::load(format!("{released}}}").as_bytes(), &key(7)), (read.clone(), None));

    // The error for a damaged key must not quote the key, whose base64 is "BwcH...".
    let damaged = Stored::parse(text.replace("\"key\":\"Bw", "\"key\":\"!w").as_bytes()).unwrap_err().to_string();
    assert!(damaged.starts_with("line 1, column "), "{damaged}");
    assert!(!damaged.contains("wcH"), "{damaged}");

    // The key 7 is the cluster's first one.
    let alone = Stored::new(key(8));
    let other = key(9);
    assert_eq!(read.classify(&key(7), None), Configured::Older);
    assert_eq!(read.classify(&other, None), Configured::New);
    assert_eq!(alone.classify(&key(7), Some(&read)), Configured::Back);
    assert_eq!(read.classify(&key(8), Some(&alone)), Configured::Older);
}

#[test]
fn a_newcomer_learns_that_a_concurrent_change_has_superseded_its_key() {
    let [mut inviter, mut other, ..] = four();
    inviter.rotate();
    let invited = inviter.0.target_key().unwrap().clone();
    other.expel("node4").unwrap();
    inviter.receive_from(&other);

    let mut newcomer = Node::start(identity(5), 5, invited.clone());
    newcomer.meet(&[1, 3, 5], &invited);
    let proof = inviter.response_to(&newcomer).statements;
    let anchors = super::verdict::Anchors { keys: newcomer.0.own_keys(), open: None };
    newcomer.0.merge(proof, Some(&anchors));
    newcomer.drain();

    assert_eq!(newcomer.0.status().standing, super::Standing::Superseded { says: "node2".to_owned() });
}
