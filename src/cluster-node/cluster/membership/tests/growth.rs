//! Tests that the ledger does not grow with the past, on state machines that exchange real messages.

use std::net::SocketAddr;

use super::super::statement::Reason;
use super::super::{Concern, KeySet, NoResponse, TAG_VALUE};
use super::*;
use mesh::NodeId;
use mesh::thefts::{self, Credentials, Secrets, Theft};

/// A network of nodes whose gossip is instant. The hosts are named `node0`, `node1` and so on, in the order of their
/// start. A summary is due after 16 barriers, so the tests rotate the key about that often to get one.
struct Network {
    hosts: Vec<Host>,
    /// How many hosts were ever started.
    started: u32,
    now_ms: u64,
}

struct Host {
    node: Node,
    /// Its partition. Hosts on different sides do not reach each other.
    side: u8,
    /// Its entry in gossip.
    member: Member,
}

impl Host {
    /// Signs the host's record again, with its present key.
    fn announce(&mut self) {
        let own = &self.node.0;
        let version = self.member.tags[TAG].clone();
        let record = Record {
            endpoints: vec![SocketAddr::new(self.member.addr, 51820)],
            keys: vec![own.primary().fingerprint()],
            ..record(&own.identity, &own.name)
        };
        let mut tags = record.tags(&own.identity, &own.keyring());
        tags.insert(TAG.to_owned(), version);
        self.member.tags = tags.into();
    }

    /// Makes the host announce this value of [`TAG`]. "1" is that of version 0.1.0.
    fn install(&mut self, version: &str) {
        Arc::make_mut(&mut self.member.tags).insert(TAG.to_owned(), version.to_owned());
    }
}

impl Network {
    fn new(count: usize) -> Network {
        let mut network = Network { hosts: Vec::new(), started: 0, now_ms: 0 };
        for _ in 0..count {
            network.add(false);
        }
        network.pass(10);
        network
    }

    /// Starts a node with the key of the first one.
    fn add(&mut self, ephemeral: bool) -> NodeId {
        let number = self.started;
        let mut seed = [1; 32];
        self.started += 1;
        seed[..4].copy_from_slice(&number.to_be_bytes());

        let key = self.hosts.first().map_or(key(7), |first| first.node.0.primary().clone());
        let mut node = Node::start(Identity::from_seed(&seed), number, key);
        node.0.ephemeral = ephemeral;
        let id = node.0.own_id().clone();

        let listed = member(&record(&node.0.identity, &node.0.name), &node.0.identity);
        let member = Member { addr: (0x0a00_0001 + number).to_be_bytes().into(), ..listed };
        let mut host = Host { node, side: 0, member };
        host.install(TAG_VALUE);
        host.announce();
        self.hosts.push(host);
        id
    }

    /// The node of the host with the index `at`, with its clocks set to the present.
    fn node(&mut self, at: usize) -> &mut Node {
        self.hosts[at].node.at(self.now_ms)
    }

    /// Runs the network for this long. Each second, every node sees those on its side that use the same key.
    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now_ms += 1_000;
            for at in 0..self.hosts.len() {
                let own = &self.hosts[at];
                let is_heard = |other: &&Host| other.side == own.side && other.node.0.primary() == own.node.0.primary();
                let members: Vec<Member> = self.hosts.iter().filter(is_heard).map(|one| one.member.clone()).collect();
                let own = &mut self.node(at).0;
                own.set_members(own.now, Some(&members));
            }
            self.run_until_idle();
        }
    }

    /// Performs the actions of all nodes, round after round, until no node has any.
    fn run_until_idle(&mut self) {
        let mut is_busy = true;
        while is_busy {
            is_busy = false;
            for at in 0..self.hosts.len() {
                is_busy |= self.perform(at);
            }
        }
    }

    /// Performs the actions of a node, and returns whether it had any.
    fn perform(&mut self, at: usize) -> bool {
        let actions = self.node(at).drain();
        let now = self.hosts[at].node.0.now;
        let side = self.hosts[at].side;
        for action in &actions {
            if let Action::Send(ticket, to, bytes) = action {
                let is_there =
                    |one: &&mut Host| one.side == side && SocketAddr::new(one.member.addr, one.member.port) == *to;
                let response = self.hosts.iter_mut().find(is_there).and_then(|one| one.node.0.serve(bytes));
                self.node(at).0.handle(now, Event::Response(*ticket, response.ok_or(NoResponse::Unreachable)));
            } else if let Action::SetKey(..) = action {
                self.node(at).0.handle(now, Event::KeySet(KeySet::Done));
                self.hosts[at].announce();
            }
        }
        !actions.is_empty()
    }

    /// Has the host `at` rotate the key this many times, one second apart.
    fn rotate(&mut self, at: usize, times: usize) {
        for _ in 0..times {
            self.node(at).rotate();
            self.pass(1);
        }
    }

    /// Restarts the agent of a host from its file, after `edit` has changed that.
    fn restart(&mut self, at: usize, edit: impl FnOnce(&mut Stored)) {
        let own = &mut self.node(at).0;
        let mut stored = own.stored.clone();
        stored.statements = own.ledger.entries().map(|(_, entry)| entry.clone()).collect();
        edit(&mut stored);
        let identity = Arc::clone(&own.identity);
        let name = own.name.clone();
        let generator = chain(*own.generator.draw());
        *own = Membership::new(
            own.now,
            Setup { identity, name, port: 7946, stored, configured: Vec::new(), generator, ephemeral: false },
        );
        self.hosts[at].announce();
    }

    /// Makes a host start over with `key`, as after a change of its configured key.
    fn configure(&mut self, at: usize, key: Secret) {
        let own = &mut self.node(at).0;
        own.saved_ring = vec![key];
        own.reset();
        self.hosts[at].announce();
        self.pass(3);
    }

    fn has_summary(&self, at: usize) -> bool {
        self.hosts[at].node.0.ledger.barriers().any(|(_, barrier)| barrier.is_summary())
    }

    /// Joins all sides, and checks that exactly these hosts become the healthy members of one cluster.
    fn assert_members(&mut self, hosts: &[usize]) {
        self.hosts.iter_mut().for_each(|host| host.side = 0);
        self.pass(45);
        let nodes = || hosts.iter().map(|at| &self.hosts[*at].node);
        let names = Vec::from_iter(nodes().map(|node| node.0.name.as_str()).collect::<BTreeSet<_>>());
        for node in nodes() {
            let status = node.0.status();
            assert_eq!(node.members(), names.clone());
            assert_eq!(status.problems(), Vec::new());
            assert_eq!(status.waiting, None);
            assert_eq!(node.0.primary(), self.hosts[hosts[0]].node.0.primary());
        }
    }

    /// The size that `membership.json` of this host would have.
    fn file_bytes(&self, at: usize) -> usize {
        let own = &self.hosts[at].node.0;
        let mut stored = own.stored.clone();
        stored.statements = own.ledger.entries().map(|(_, entry)| entry.clone()).collect();
        stored.text().len()
    }
}

/// Each round has five ephemeral nodes, an expulsion and a rotation. `RECORD_ROUNDS` is their number.
#[test]
fn the_ledger_stays_small_under_churn_and_a_node_that_was_off_throughout_returns() {
    let rounds: usize = option_env!("RECORD_ROUNDS").map_or(14, |text| text.parse().unwrap());
    let mut network = Network::new(5);
    network.hosts[4].side = 1;
    let mut expelled = BTreeSet::new();

    for round in 0..rounds {
        // Five ephemeral nodes and a permanent one pass by. They only talk to one member, from which the others learn
        // of them.
        let mut passing: Vec<NodeId> = (0..6).map(|index| network.add(index < 5)).collect();
        let at = round % 2;
        let permanent = passing.remove(5);
        for mut host in network.hosts.split_off(5) {
            let member = &mut network.hosts[at];
            let own = &mut host.node.at(network.now_ms).0;
            own.set_members(own.now, Some(&[host.member, member.member.clone()]));
            for action in host.node.drain() {
                if let Action::Send(_, _, bytes) = action {
                    member.node.0.serve(&bytes).unwrap();
                }
            }
        }

        assert!(!network.node(at).0.forget(&permanent));
        assert_eq!(network.node(at).expel(permanent.as_str()), Ok(1));
        network.pass(1);
        expelled.insert(permanent);
        for node in &passing {
            for host in 0..4 {
                assert!(network.node(host).0.forget(node), "node{host} keeps {node}");
            }
        }
        network.rotate(at, 1);
    }

    network.assert_members(&[0, 1, 2, 3, 4]);
    for at in 0..5 {
        let bytes = network.file_bytes(at);
        assert!(bytes < (60_000 + 1_500 * rounds).min(1_000_000), "{bytes}");
        assert_eq!(*network.node(at).0.ledger.expelled_ids(), expelled);
    }

    assert_eq!(network.node(4).expel("node3"), Ok(1));
    network.assert_members(&[0, 1, 2, 4]);
}

#[test]
fn a_node_returns_through_summaries_after_all_members_that_it_knew_are_expelled() {
    let mut network = Network::new(2);
    network.hosts[1].side = 1;
    let mut keys = Vec::new();

    for _ in 0..2 {
        network.rotate(0, 3);
        keys.push(network.node(0).0.primary().clone());
        network.add(false);
        network.pass(3);
        network.rotate(0, 16);
        assert!(network.has_summary(2));
        let name = network.hosts.swap_remove(0).member.name;
        assert_eq!(network.node(0).expel(&name), Ok(1));
        network.pass(1);
    }

    network.rotate(0, 16);
    // The returning node and the last member have never met, so the member is given the node's address.
    let node = network.node(1).0.own_id().clone();
    let listed = &network.hosts[1].member;
    let address = SocketAddr::new(listed.addr, listed.port);
    network.node(0).0.stored.addresses.insert(node, address);
    network.assert_members(&[0, 1]);

    let ledger = &network.node(1).0.ledger;
    for key in &keys {
        assert!(ledger.has_retired(key.id()), "{key:?}");
        assert!(!ledger.exposed_to(key.id()).is_empty(), "{key:?}");
    }
}

#[test]
fn summaries_on_both_sides_of_a_partition_lose_no_member_and_no_expulsion() {
    let mut network = Network::new(3);
    for at in [0, 3] {
        network.rotate(at, 2);
        network.add(false);
        network.pass(3);
    }

    network.hosts[2].side = 2;
    network.hosts[3].side = 1;
    for (at, name) in [(0, "node1"), (3, "node2")] {
        network.node(at).expel(name).unwrap();
        network.pass(1);
        network.rotate(at, 17);
        assert!(network.has_summary(at));
    }

    network.assert_members(&[0, 3, 4]);
    assert_eq!(network.node(2).0.status().standing, Standing::Expelled { by: "node3".to_owned() });
}

#[test]
fn a_summary_loses_no_guest_that_was_added_on_the_other_side_of_a_partition() {
    let mut network = Network::new(1);
    for rotations in [1, 3] {
        network.rotate(0, rotations);
        network.add(false);
        network.pass(3);
    }

    network.hosts[2].side = 1;
    for seed in 100..104 {
        network.rotate(2, 2);
        let request = super::guests::request(&format!("guest{seed}"), seed);
        network.node(2).0.execute(Command::AddGuest { request }).unwrap();
    }

    network.rotate(0, 16);

    assert!(network.has_summary(0));
    network.assert_members(&[0, 1, 2]);
    assert_eq!([0, 1, 2].map(|at| network.node(at).0.guests_by(|_| true).len()), [4; 3]);
}

/// An expelled node's summary keeps its earlier expulsion valid, and does not make its later one valid.
#[test]
fn a_summary_by_a_stolen_node_neither_withdraws_its_timely_expulsion_nor_saves_its_late_one() {
    let mut network = Network::new(5);
    network.hosts[0].side = 1;
    // node1 expels node2 in time. Then node0, which is cut off, expels node1, which goes on to expel node3.
    for (at, name) in [(1, "node2"), (0, "node1"), (1, "node3")] {
        network.node(at).expel(name).unwrap();
        network.pass(2);
    }
    network.rotate(1, 14);

    assert!(network.has_summary(4));
    network.assert_members(&[0, 3, 4]);
}

#[test]
fn a_summary_replaces_only_statements_of_its_author_whose_expulsions_it_repeats() {
    let [mut one, mut two, ..] = four();
    one.rotate();
    two.expel("node3").unwrap();
    two.receive_from(&one);

    // This summary claims to replace every statement, but repeats no expulsion.
    let mut summary = two.0.next_barrier(Reason::Rotation { serf_agents: Vec::new() }, Vec::new());
    summary.accepts = two.0.ledger.valid().clone();
    two.0.merge(vec![Statement::sign(&two.0.identity, Body::Barrier(summary))], None);

    assert_eq!(two.0.ledger.barriers().count(), 3);
    assert_eq!(two.members(), vec!["node1", "node2", "node4"]);
}

#[test]
fn an_older_member_holds_up_summaries_and_its_upgrade_frees_a_full_ledger() {
    let mut network = Network::new(2);
    network.hosts[1].install("1");
    network.pass(1);
    network.hosts[1].side = 1;

    let rotation = Command::Rotate { serf_agents: vec!["a".repeat(MAX_ROUTINE_BYTES)], force: true };
    network.node(0).0.execute(rotation.clone()).unwrap();
    network.pass(1);
    assert_eq!(network.node(0).0.execute(rotation), Err(Refused::Full));

    network.hosts[1].install(TAG_VALUE);
    let members: Vec<Member> = network.hosts.iter().map(|host| host.member.clone()).collect();
    let own = network.node(0);
    own.0.set_members(own.0.now, Some(&members));
    network.perform(0);

    // The node has been alone, and waits for the statements of its peer.
    network.now_ms += 8_000;
    network.rotate(0, 1);
    network.assert_members(&[0, 1]);
}

#[test]
fn an_upgrade_drops_the_replaced_statements_that_an_older_version_has_kept() {
    let mut network = Network::new(2);
    network.rotate(0, 16);
    let old: Vec<_> = network.node(1).0.ledger.entries().map(|(_, entry)| entry.clone()).collect();
    network.rotate(0, 1);
    network.restart(1, |stored| stored.statements.extend(old));
    assert_eq!(network.node(0).0.ledger.basis(), network.node(1).0.ledger.basis());
}

#[test]
fn a_member_that_was_off_learns_that_a_forgotten_node_is_no_longer_ephemeral() {
    let mut network = Network::new(2);
    let node = network.add(true);
    network.pass(3);

    network.hosts[1].side = 1;
    network.hosts[2].side = 2;
    network.pass(1);
    assert!(network.node(0).0.forget(&node));
    assert!(network.node(1).0.forget(&node));

    network.node(2).0.ephemeral = false;
    network.hosts[2].side = 0;
    network.pass(3);

    network.hosts[1].side = 0;
    network.hosts[2].side = 2;
    network.pass(5);

    network.rotate(1, 1);
    network.assert_members(&[0, 1, 2]);
}

#[test]
fn an_invited_node_brings_no_expulsion_when_its_clock_is_set_after_its_start() {
    let mut network = Network::new(1);
    let mut former = Node::new(1, &[2]);
    former.expel("node2").unwrap();

    network.add(false);
    let Host { node, member, .. } = &mut network.hosts[1];
    node.0.stored = Stored::arriving(key(7), &former.0.ledger);
    let unset = Now::from_millis(node.at(network.now_ms).0.now.boot().millis(), 0);
    node.0.set_expelled_file(unset, former.0.expelled());
    node.0.set_members(unset, Some(std::slice::from_ref(member)));
    node.drain();
    network.node(1).drain();

    network.restart(1, |_| {});
    let own = &mut network.node(1).0;
    own.set_expelled_file(own.now, former.0.expelled());

    network.assert_members(&[0, 1]);
    assert!(network.node(0).0.expelled().is_empty());
}

#[test]
fn an_expelled_node_that_gets_the_new_configured_key_first_stays_out_unless_it_invites() {
    for invites in [false, true] {
        let mut network = Network::new(3);
        network.node(0).expel("node2").unwrap();
        network.pass(2);

        for at in [2, 0, 1] {
            network.configure(at, key(9));
            if invites {
                network.node(2).0.execute(Command::Invite).unwrap();
            }
        }

        network.assert_members(if invites { &[0, 1, 2] } else { &[0, 1] });
    }
}

#[test]
fn a_new_configured_key_keeps_the_expulsions_if_an_ephemeral_container_restarts_first() {
    let mut network = Network::new(3);
    network.node(0).expel("node2").unwrap();
    network.pass(2);
    network.add(true);
    for at in [3, 0, 1] {
        network.configure(at, key(9));
    }
    network.assert_members(&[0, 1, 3]);
    assert!([0, 1, 3].iter().all(|at| network.node(*at).0.ledger.expelled_ids().len() == 1));
}

#[test]
fn an_invited_node_brings_no_expulsion_after_a_whole_boot_with_an_unset_clock() {
    let mut network = Network::new(2);
    network.add(false);
    network.configure(2, key(9));
    network.node(2).0.execute(Command::Invite).unwrap();
    network.configure(1, key(9));

    network.node(0).expel("node1").unwrap();
    network.hosts[0].side = 1;
    network.pass(5);

    network.configure(0, key(9));
    let file = network.node(0).0.expelled();
    network.restart(0, |stored| stored.began = Some(base::UnixTime::EPOCH));
    let own = &mut network.node(0).0;
    own.set_expelled_file(own.now, file);

    network.assert_members(&[0, 1, 2]);
}

#[test]
fn an_invited_node_brings_nothing_into_a_cluster_that_still_uses_the_common_first_key() {
    let mut network = Network::new(2);
    for at in [2, 3] {
        network.add(false);
        network.hosts[at].side = 1;
    }

    network.node(0).expel("node1").unwrap();
    network.pass(3);
    network.node(2).0.execute(Command::Invite).unwrap();
    network.pass(1);

    network.hosts[1].side = 1;
    network.pass(3);
    (2..4).for_each(|at| network.node(at).0.push_to_all());
    network.pass(3);

    for at in [2, 3] {
        let own = &network.node(at).0;
        assert_eq!(own.status().standing, Standing::Member);
        assert!(own.expelled().is_empty(), "{:?}", own.expelled());
    }
}

#[test]
fn a_node_that_has_lost_all_statements_returns_after_a_compaction() {
    let mut network = Network::new(3);
    network.rotate(0, 2);
    network.hosts[1].side = 1;
    network.hosts[2].side = 2;
    network.rotate(0, 16);
    assert!(network.has_summary(0));

    // One file is empty, and the other one was removed.
    network.restart(1, |stored| *stored = Stored::load(b"", &stored.key).0);
    network.node(1).0.set_targets(&["10.0.0.1".to_owned()]);
    network.restart(2, |stored| *stored = Stored::new(stored.key.clone()));

    let [first, second] = [0, 1].map(|at| network.node(at).0.wireguard);
    let receipts = network.node(0).0.receipts_for(second);
    assert!([first, second].iter().all(|from| !network.node(2).0.accepts_receipts(*from, &receipts)));

    network.assert_members(&[0, 1, 2]);
    assert!(network.node(0).0.stored.receipts.is_empty());
}

#[test]
fn a_node_whose_damaged_file_has_only_a_replaced_join_returns_after_a_compaction() {
    let mut network = Network::new(2);
    network.rotate(0, 3);
    network.hosts[1].side = 1;
    network.rotate(0, 15);
    let kept = network.node(0).0.ledger.valid().clone();

    network.restart(1, |stored| {
        let is_replaced_join = |body: &Body| body.join().is_some() && !kept.contains(&body.digest());
        let join = stored.statements.iter().find(|one| is_replaced_join(&one.statement.body)).unwrap();
        stored.statements = vec![join.clone()];
        stored.damaged = true;
    });

    network.assert_members(&[0, 1]);
}

#[test]
fn an_expelled_node_that_starts_over_with_an_invitation_learns_of_its_expulsion_again() {
    for rotations in [0, 2, 17] {
        let mut network = Network::new(3);
        network.node(0).expel("node2").unwrap();
        network.pass(2);
        network.rotate(1, rotations);

        let invitation = network.node(0).0.primary().clone();
        network.restart(2, |stored| *stored = Stored::arriving(invitation, &stored.ledger()));
        for seconds in [5, 40] {
            network.pass(seconds);
            assert_eq!(
                network.node(2).0.status().standing,
                Standing::Expelled { by: "node0".to_owned() },
                "{rotations}"
            );
        }

        network.assert_members(&[0, 1]);
        assert_ne!(network.node(2).0.primary().clone(), *network.node(0).0.primary());
    }
}

#[test]
fn a_node_abandons_its_former_addresses_only_in_another_cluster() {
    for (inviter, has_moved) in [(1, false), (3, true)] {
        let mut network = Network::new(3);
        network.add(false);

        for at in [inviter, 0] {
            network.restart(at, |stored| {
                let previous = std::mem::replace(stored, Stored::new(key(9)));
                stored.recall_previous(previous);
            });
            network.pass(5);
            network.node(inviter).0.execute(Command::Invite).unwrap();
        }

        assert_eq!(network.node(0).0.abandoned_addresses().len(), if has_moved { 2 } else { 0 });
    }
}

#[test]
fn a_node_whose_file_was_deleted_decides_nothing_until_a_member_returns() {
    let mut network = Network::new(2);
    network.rotate(0, 1);
    network.hosts[0].side = 1;

    network.restart(0, |stored| *stored = Stored::lost(stored.key.clone(), stored.addresses.clone()));
    network.pass(60);

    assert_eq!(
        network.node(0).0.execute(Command::Rotate { serf_agents: Vec::new(), force: true }),
        Err(Refused::Damaged)
    );
    assert_eq!(network.node(0).0.intact_key(), None);
    network.assert_members(&[0, 1]);
}

#[test]
fn the_timeout_for_an_absent_ephemeral_node_survives_a_restart() {
    let mut network = Network::new(1);
    network.add(true);
    network.pass(3);

    network.hosts.truncate(1);
    network.pass(1);
    // 100 seconds less than the hour.
    network.now_ms += 3_500_000;
    network.restart(0, |_| {});

    network.pass(99);
    assert_eq!(network.node(0).members().len(), 2);

    network.pass(1);
    assert_eq!(network.node(0).members().len(), 1);
}

#[test]
fn a_member_that_was_off_forgets_no_ephemeral_node_early() {
    let mut network = Network::new(2);
    network.add(true);
    network.pass(3);

    network.hosts[2].side = 1;
    network.pass(2);
    let off = network.hosts.remove(1);
    network.hosts[1].side = 0;
    network.pass(2);
    network.now_ms += 7_200_000;
    network.pass(2);

    network.hosts[1].side = 1;
    network.hosts.push(off);
    network.restart(2, |_| {});
    network.pass(400);

    assert_eq!([0, 2].map(|at| network.node(at).members().len()), [3, 3]);
}

#[test]
fn a_member_that_is_cut_off_for_hours_leaves_no_live_ephemeral_node_out() {
    let mut network = Network::new(2);
    network.add(true);
    network.add(true);
    network.pass(3);

    network.hosts[1].side = 1;
    network.hosts[3].side = 1;
    network.pass(1);

    network.now_ms += 600_000;
    network.hosts.truncate(3);
    network.pass(1);
    network.now_ms += 7_200_000;
    network.pass(1);

    assert_eq!(network.node(1).members(), ["node0", "node1", "node2"]);

    network.rotate(1, 1);
    network.assert_members(&[0, 1, 2]);
}

#[test]
fn a_new_node_does_not_end_the_recovery_of_the_member_through_which_it_joins() {
    let mut network = Network::new(2);
    network.rotate(0, 1);
    network.hosts[1].side = 1;

    network.restart(0, |stored| {
        stored.statements = Vec::new();
        stored.damaged = true;
    });
    network.add(false);
    network.pass(15);

    assert_eq!(
        network.node(0).0.execute(Command::Rotate { serf_agents: Vec::new(), force: true }),
        Err(Refused::Damaged)
    );
    network.assert_members(&[0, 1, 2]);
}

#[test]
fn a_lost_expulsion_does_not_make_a_new_node_give_a_key_to_the_expelled_one() {
    let mut network = Network::new(3);
    network.hosts[2].side = 2;
    network.node(1).expel("node2").unwrap();
    network.pass(1);
    network.rotate(1, 1);

    network.hosts[1].side = 1;
    network.hosts[2].side = 0;
    let file = network.node(0).0.expelled();
    network.restart(0, |stored| {
        stored.statements.retain(|entry| match &entry.statement.body {
            Body::Barrier(barrier) => barrier.expels.is_empty(),
            Body::Join(_) | Body::Key(_) => true,
        });
        stored.damaged = true;
    });
    let own = &mut network.node(0).0;
    own.set_expelled_file(own.now, file);

    network.add(false);
    network.pass(20);
    assert_eq!(network.node(3).members(), ["node0", "node3"]);
    network.assert_members(&[0, 1, 3]);
    assert_eq!(*network.node(2).0.primary(), key(7));
}

#[test]
fn a_forgotten_node_returns_by_reconnecting_and_not_through_the_ledger_of_a_peer() {
    let mut network = Network::new(2);
    let node = network.add(true);
    network.pass(3);
    assert!(!network.node(0).0.forget(&node), "it is alive");

    network.hosts[2].side = 1;
    network.pass(1);
    assert!(network.node(0).0.forget(&node));

    network.node(1).0.push_to_all();
    network.pass(1);
    assert!((0..2).all(|at| network.node(at).members() == ["node0", "node1"]));

    network.node(2).0.ephemeral = false;
    network.node(2).0.changed = true;
    network.assert_members(&[0, 1, 2]);
    assert!(!network.node(0).0.is_ephemeral(&node));
}

/// A forged ephemeral mark does not get a permanent member forgotten.
#[test]
fn a_member_is_not_forgotten_on_the_word_of_another() {
    let mut network = Network::new(3);
    let signer = network.add(true);
    let other = network.node(2).0.own_id().clone();
    network.pass(3);

    let liar = &mut network.node(3).0;
    liar.stored.marks.insert(other.clone(), liar.stored.marks[&signer]);
    network.rotate(3, 1);
    network.hosts.truncate(2);
    network.pass(1);

    let own = &mut network.node(0).0;
    assert!(own.is_ephemeral(&signer));
    assert!(!own.forget(&other));
}

/// Two nodes that have forgotten a third, after that one has expelled a fourth.
fn with_a_dormant_member() -> (Network, NodeId) {
    let mut network = Network::new(2);
    let signer = network.add(true);
    network.add(false);
    network.pass(10);

    network.hosts.truncate(3);
    assert_eq!(network.node(2).expel("node3"), Ok(1));
    network.pass(3);

    // The ephemeral signer is absent for an hour.
    network.hosts[2].side = 1;
    network.pass(1);
    network.now_ms += 3_600_000;
    network.pass(1);
    network.restart(1, |_| {});

    assert!((0..2).all(|at| network.node(at).members() == ["node0", "node1"]));
    (network, signer)
}

#[test]
fn an_ephemeral_node_that_has_signed_is_forgotten_and_can_return() {
    let (mut network, _) = with_a_dormant_member();
    network.add(false);
    network.pass(10);
    assert_eq!(network.node(3).members(), ["node0", "node1", "node4"]);
    network.assert_members(&[0, 1, 2, 3]);
    network.rotate(0, 1);
    network.assert_members(&[0, 1, 2, 3]);
}

#[test]
fn a_rotation_shuts_out_a_forgotten_signer_and_keeps_its_expulsion() {
    let (mut network, signer) = with_a_dormant_member();
    network.rotate(0, 1);
    network.assert_members(&[0, 1]);
    assert_ne!(network.hosts[2].node.0.primary(), network.hosts[0].node.0.primary());
    let own = &network.node(1).0;
    assert!(own.ledger.is_expelled(&signer), "{:?}", own.ledger.expelled());
    assert!(own.stored.dormant.is_empty(), "{:?}", own.stored.dormant);
    assert_eq!(own.ledger.expelled_ids().len(), 2);
}

#[test]
fn a_member_that_is_cut_off_does_not_expel_a_forgotten_signer_that_has_become_permanent() {
    let (mut network, _) = with_a_dormant_member();
    network.pass(10);
    network.hosts[1].side = 1;
    network.hosts[2].side = 0;
    network.node(2).0.ephemeral = false;
    network.pass(3);

    network.rotate(1, 1);

    assert_eq!(network.node(1).members(), ["node0", "node1", "node2"]);
    network.assert_members(&[0, 1, 2]);
}

#[test]
fn the_expulsion_of_the_only_other_permanent_member_shuts_out_a_forgotten_signer() {
    let (mut network, signer) = with_a_dormant_member();
    network.hosts[1].side = 2;
    network.pass(1);
    assert_eq!(network.node(0).expel("node1"), Ok(1));
    assert!(network.node(0).0.ledger.is_expelled(&signer));
}

#[test]
fn a_member_without_a_record_brings_back_a_forgotten_signer_only_at_a_rotation() {
    let (mut network, _) = with_a_dormant_member();
    let bare = Member { tags: Arc::default(), ..announced(9, &key(7)) };
    let members = [network.hosts[0].member.clone(), network.hosts[1].member.clone(), bare];
    let own = network.node(0);
    own.0.set_members(own.0.now, Some(&members));
    own.drain();
    assert_eq!(own.members(), ["node0", "node1"]);

    own.0.execute(Command::Rotate { serf_agents: vec!["node9".to_owned()], force: true }).unwrap();
    assert_eq!(own.members(), ["node0", "node1", "node2"]);
}

/// One node that has forgotten another, after that one has added a guest with itself as the gateway.
fn with_a_dormant_gateway() -> Network {
    let mut network = Network::new(1);
    let signer = network.add(true);
    network.pass(10);
    let mut request = super::guests::request("laptop", 100);
    request.via = Some("node1".to_owned());
    network.node(1).0.execute(Command::AddGuest { request }).unwrap();
    network.pass(3);
    network.hosts.truncate(1);
    network.pass(1);
    assert!(network.node(0).0.forget(&signer));
    network.pass(1);
    network
}

#[test]
fn a_forgotten_signer_causes_no_request_and_no_write() {
    let mut network = with_a_dormant_gateway();
    network.now_ms += 3_600_000;
    assert!(!network.node(0).drain().iter().any(|action| matches!(action, Action::Send(..) | Action::Store(_))));
}

#[test]
fn a_guest_outlasts_its_forgotten_author_through_a_summary() {
    let mut network = with_a_dormant_gateway();
    assert_eq!(network.node(0).0.guest_reviews()[0].concern, Concern::Gone("node1".to_owned()));
    network.rotate(0, 17);
    network.add(false);
    network.pass(10);
    assert!(network.has_summary(1));
    assert_eq!([0, 1].map(|at| network.node(at).0.guests().len()), [1, 1]);
}

#[test]
fn a_recovery_does_not_wait_for_a_forgotten_signer() {
    let mut network = with_a_dormant_gateway();
    network.restart(0, |stored| *stored = Stored::load(&stored.text().as_bytes()[1..], &key(7)).0);
    assert!(network.node(0).0.stored.damaged);
    network.pass(10);
    assert!(!network.node(0).0.stored.damaged);
    assert_eq!(network.node(0).members(), ["node0"]);
}

/// A member that was off shares an old key with the expelled node, and brings it back into gossip for some seconds.
#[test]
fn an_expelled_node_in_gossip_blocks_no_rotation_after_a_summary() {
    let mut network = Network::new(2);
    let expelled = network.hosts.remove(1);
    assert_eq!(network.node(0).expel("node1"), Ok(1));
    network.pass(1);
    network.rotate(0, 17);

    let members = [network.hosts[0].member.clone(), expelled.member];
    let own = &mut network.node(0).0;
    assert!(own.ledger.join_of(expelled.node.0.own_id()).is_none());

    own.set_members(own.now, Some(&members));
    let progress = own.progress();
    let key = own.primary().clone();
    assert_eq!(progress.strangers, Vec::<String>::new());
    assert_eq!(progress.outsiders, vec!["node1".to_owned()]);

    network.rotate(0, 1);
    assert_ne!(*network.node(0).0.primary(), key);
}

#[test]
fn a_key_change_needs_a_majority_of_the_remaining_permanent_members() {
    // Runs a command on node0, and once more if that node first has to ask the other members.
    let run = |network: &mut Network, command: Command| {
        let first = network.node(0).0.execute(command.clone());
        if first != Err(Refused::NotYet) {
            return first.map(drop);
        }
        network.pass(1);
        network.node(0).0.execute(command).map(drop)
    };
    let rotate = |network: &mut Network| run(network, Command::Rotate { serf_agents: Vec::new(), force: false });

    let mut network = Network::new(4);
    network.add(true);
    network.pass(3);
    network.hosts[2..].iter_mut().for_each(|host| host.side = 1);
    network.pass(1);
    assert_eq!(rotate(&mut network), Err(Refused::Isolated(vec!["node2".to_owned(), "node3".to_owned()])));

    assert_eq!(run(&mut network, Command::Expel { node: "node3".to_owned(), force: false }), Ok(()));
    network.pass(1);
    assert_eq!(rotate(&mut network), Ok(()));
}

#[test]
fn members_that_have_left_count_as_absent_only_on_a_node_without_live_peers() {
    let mut node = Node::new(1, &[2, 3, 4]);
    // Each row has the status of node2, and the number of members that then count as absent.
    for (second, absent) in [(Status::Alive, 0), (Status::Failed, 3)] {
        let states = [(1, Status::Alive), (2, second), (3, Status::Left), (4, Status::Left)];
        node.0
            .set_members(node.0.now, Some(&states.map(|(seed, status)| Member { status, ..announced(seed, &key(7)) })));
        assert_eq!(node.0.progress().absent_majority.len(), absent);
    }
}

#[test]
fn a_forgotten_node_is_remembered_only_while_a_member_may_bring_it_back() {
    let mut network = Network::new(2);
    let bytes = network.file_bytes(0);
    let killed = network.add(true);
    network.pass(3);
    network.hosts.truncate(2);
    network.pass(1);

    // After one hour the node is forgotten. It is remembered as such for two more hours.
    for is_remembered in [true, true, false] {
        network.now_ms += 3_600_000;
        network.pass(1);
        assert_eq!(network.node(0).members().len(), 2);
        assert_eq!(network.node(0).0.is_forgotten(&killed), is_remembered);
    }
    assert_eq!(network.file_bytes(0), bytes);
}

#[test]
fn a_new_node_learns_the_present_address_of_an_absent_member() {
    let mut old = Node::new(1, &[2]);
    let moved = Record { address: [10, 42, 9, 9].into(), generation: 99, ..record(&identity(2), "node2") };
    old.0.set_members(old.0.now, Some(&[announced(1, &key(7)), member(&moved, &identity(2))]));
    old.drain();

    let mut new = Node::new(3, &[1]);
    new.receive_from(&old);
    assert_eq!(new.0.reserved_addresses(), [moved.address].into());
    let addresses = old.0.reserved_addresses();
    assert!(addresses.is_empty(), "{addresses:?}");
}

#[test]
fn an_isolated_node_refuses_an_expulsion_after_a_pause_or_a_reboot() {
    for has_rebooted in [false, true] {
        let mut network = Network::new(if has_rebooted { 2 } else { 3 });
        network.hosts[0].side = 1;
        if has_rebooted {
            network.restart(0, |_| {});
            network.pass(1);
        }
        network.now_ms += 60_000;

        let expel = Command::Expel { node: "node1".to_owned(), force: false };
        let own = &mut network.node(0).0;
        own.handle(own.now, Event::Command(0, expel.clone()));
        while network.perform(0) {}
        assert!(matches!(network.node(0).0.execute(expel), Err(Refused::Isolated(_))), "{has_rebooted}");
    }
}

#[test]
fn a_member_that_has_moved_is_silent_only_if_it_fails_at_its_new_address() {
    for (side, result) in [(0, Ok(())), (1, Err(Refused::Isolated(vec!["node1".to_owned()])))] {
        let mut network = Network::new(2);
        network.hosts[1].member.addr = [10, 0, 0, 99].into();
        network.pass(15);
        // Gossip still lists it after this.
        network.hosts[1].side = side;

        // The first exchange goes to its former address, and the second one to its new address.
        let rotate = Command::Rotate { serf_agents: Vec::new(), force: false };
        for _ in 0..2 {
            assert_eq!(network.node(0).0.execute(rotate.clone()).map(drop), Err(Refused::NotYet));
            network.node(0).0.changed = true;
            while network.perform(0) {}
        }
        assert_eq!(network.node(0).0.execute(rotate).map(drop), result);
    }
}

#[test]
fn a_member_that_was_off_rejoins_through_the_summary_of_a_member_that_it_never_met() {
    let mut network = Network::new(2);
    network.hosts[1].side = 1;
    network.add(false);
    network.pass(3);

    network.hosts.remove(0);
    assert_eq!(network.node(1).expel("node0"), Ok(1));
    network.pass(1);
    network.rotate(1, 17);

    assert!(network.has_summary(1));
    network.assert_members(&[0, 1]);
}

#[test]
fn a_cluster_that_is_rebuilt_by_former_members_keeps_its_new_ones() {
    let mut network = Network::new(3);
    network.rotate(0, 1);
    network.hosts[2].side = 1;
    network.pass(10);

    // Two members start over with the first key, and a new node joins them.
    (0..2).for_each(|at| network.restart(at, |stored| *stored = Stored::new(key(7))));
    network.pass(10);
    network.add(false);
    network.pass(10);

    network.assert_members(&[0, 1, 3]);
    assert_eq!(*network.node(0).0.primary(), key(7));
}

impl Network {
    /// Whether each host would shut Kubernetes, if it has the token and the CA `secret`.
    fn shut_with(&self, secret: &str) -> Vec<bool> {
        self.hosts.iter().map(|host| host.node.0.stored.thefts.shut_kubernetes(&secrets(secret).k3s)).collect()
    }

    fn run(&mut self, at: usize, command: Command) {
        self.node(at).0.execute(command).unwrap();
        self.pass(3);
    }
}

fn secrets(secret: &str) -> Secrets {
    let digest = thefts::Digest::of(secret);
    let k3s = Credentials { tokens: [digest.clone()].into(), authorities: [digest.clone()].into() };
    Secrets { k3s, password: Some(digest), used_password: None }
}

fn expel(name: &str) -> Command {
    Command::Expel { node: name.to_owned(), force: true }
}

#[test]
fn a_theft_reaches_every_member_and_outlasts_its_author_and_a_summary() {
    let mut network = Network::new(4);
    network.hosts[2].side = 1;
    network.run(0, expel("node3"));
    network.run(0, Command::Testify { secrets: secrets("old") });
    assert_eq!(network.shut_with("old"), [true, true, false, false]);
    network.hosts.pop();

    network.rotate(0, 20);
    assert!(network.has_summary(1));
    network.add(false);
    network.assert_members(&[0, 1, 2, 3]);
    network.run(3, Command::Testify { secrets: secrets("new") });
    let author = network.hosts.remove(0).node.0.own_id().clone();
    network.run(0, Command::Remove { node: author, force: true, dry_run: false });

    assert_eq!(network.shut_with("old"), [true; 3]);
    assert_eq!(network.shut_with("new"), [false; 3]);
    let has_new_password = |theft: &Theft| theft.has_password(&thefts::Digest::of("new"));
    assert!(!network.hosts[2].node.0.stored.thefts.iter().any(has_new_password));
}

#[test]
fn only_expel_records_a_theft_and_its_repetition_shuts_the_reopened_ports() {
    let mut network = Network::new(3);
    let node = network.hosts.pop().unwrap().node.0.own_id().clone();
    network.run(0, Command::Remove { node, force: true, dry_run: false });
    assert_eq!(network.shut_with("old"), [false; 2]);

    network.run(1, expel("node2"));
    assert_eq!(network.shut_with("old"), [true; 2]);

    network.run(1, Command::Testify { secrets: secrets("old") });
    network.run(0, Command::AcceptThefts);
    assert_eq!(network.shut_with("old"), [false; 2]);

    for _ in 0..2 {
        network.run(1, expel("node2"));
    }
    assert_eq!(network.shut_with("old"), [true; 2]);
    assert_eq!(network.shut_with("new"), [false; 2]);
    assert_eq!(network.node(0).0.stored.thefts.iter().count(), 2);
}

#[test]
fn a_theft_from_before_the_upgrade_has_no_password_until_the_owner_repeats_expel() {
    let mut network = Network::new(3);
    let node = network.hosts.pop().unwrap().node.0.own_id().clone();
    network.run(0, Command::Remove { node: node.clone(), force: true, dry_run: false });
    let has_password_after = |network: &mut Network, command| {
        network.run(0, command);
        network.run(1, Command::Testify { secrets: secrets("old") });
        let has_password = |theft: &Theft| theft.has_password(&thefts::Digest::of("old"));
        [0, 1].map(|at| network.node(at).0.stored.thefts.iter().any(has_password))
    };

    assert_eq!(has_password_after(&mut network, Command::ImportTheft { node, k3s: secrets("old").k3s }), [false; 2]);
    assert_eq!(network.shut_with("old"), [true; 2]);

    assert_eq!(has_password_after(&mut network, expel("node2")), [true; 2]);
}

#[test]
fn a_theft_stays_with_its_cluster_under_a_new_key_and_does_not_follow_a_node_that_moves() {
    let mut network = Network::new(4);
    network.run(0, expel("node3"));
    network.hosts.pop();
    network.add(false);
    network.hosts[3].side = 1;
    network.configure(3, key(9));
    network.pass(120);

    network.hosts[2].side = 1;
    network.configure(2, key(9));
    network.configure(0, key(8));
    network.configure(1, key(8));
    network.pass(30);

    assert_eq!(network.shut_with("old"), [true, true, false, false]);
}
