//! Tests complete reconciliation passes against an in-memory fake of the host and its WireGuard device.

mod guests;

use std::net::IpAddr;
use std::sync::Arc;

use super::{Action, DeviceFailure, Discovery, Event, Host, Notice, Now, OwnRecord, Reconciler};
use crate::membership::{Generator, Secret, Setup, Stored};
use crate::roster::SETTLE_TIME;
use crate::sample_members::{identity, keyring, member, record};
use crate::{Member, Status};
use base::UnixTime;
use base::rng::{Rng, SplitMix64};
use mesh::device_cache::apply_operations;
use mesh::peers::{Observed, Operation};
use mesh::{Expelled, Expulsion, Keyring, Record, Subnet};

const START: Now = Now::from_millis(100_000, 1_800_000_000_000);

/// The node `node1`, with its files, its host and its device.
struct FakeHost {
    reconciler: Reconciler,
    now: Now,
    host: Host,
    seeds: Vec<String>,
    k3s_tag: k3s_policy::TagValues,
    /// `None` while the interface is missing.
    device: Option<Observed>,
    /// The answer to the rules for guests.
    filtered: base::Result<()>,
    /// The actions since the last call of [`FakeHost::take`], with their times in milliseconds since the start.
    done: Vec<(u64, Action)>,
}

fn ip(last: u8) -> IpAddr {
    IpAddr::from([172, 30, 0, last])
}

/// The member `nodeN` at the address `ip(N)`.
fn node(seed: u8) -> Member {
    signed(seed, &record(&identity(seed), &format!("node{seed}")))
}

fn signed(seed: u8, record: &Record) -> Member {
    Member { addr: ip(seed), ..member(record, &identity(seed)) }
}

impl FakeHost {
    /// Starts the reconciler with these configured targets and this device, and connects gossip.
    fn start(join: &[&str], device: Observed) -> FakeHost {
        let own = OwnRecord {
            identity: Arc::new(identity(1)),
            name: "node1".to_owned(),
            subnet: Subnet::DEFAULT,
            attempt: 0,
            port: 51820,
            endpoints: vec![(ip(1), 51820).into()],
            settled: false,
            boot_id: Some(7),
            set_back: 0,
            generation: 10,
            first: Some(10),
            keyring: keyring(),
            expelled: Expelled::default(),
            version: Some("0.1.0-20270101.000000".to_owned()),
            commit: Some("1a2b3c4".to_owned()),
        };

        let join = join.iter().map(ToString::to_string).collect();
        let stored = Stored::new(Secret::new(&[7; 32]).unwrap());
        let mut rng = SplitMix64(1);
        let generator = Generator::new(move |bytes| rng.fill(bytes));
        let identity = Arc::clone(&own.identity);
        let name = own.name.clone();
        let setup = Setup { identity, name, port: 7946, stored, configured: Vec::new(), ephemeral: false, generator };

        let mut fake = FakeHost {
            reconciler: Reconciler::new(
                START,
                own,
                k3s_policy::TagValues::default(),
                Discovery { join, port: 7946, ..Discovery::default() },
                setup,
            ),
            now: START,
            host: Host { addresses: vec![ip(1)], routed: Some(ip(1)), ..Host::default() },
            seeds: Vec::new(),
            k3s_tag: k3s_policy::TagValues::default(),
            device: Some(device),
            filtered: Ok(()),
            done: Vec::new(),
        };

        fake.handle(Event::GossipConnected);
        fake
    }

    /// A running node that has the peers `node2` and `node3`.
    fn with_peers() -> FakeHost {
        let mut fake = FakeHost::start(&[], Observed::default());
        fake.handle(Event::Members(vec![node(1), node(2), node(3)]));
        fake.done.clear();
        fake
    }

    fn handle(&mut self, event: Event) {
        self.reconciler.handle(self.now, event);
        while let Some(action) = self.reconciler.next() {
            if let Some(answer) = self.answer(&action) {
                self.reconciler.handle(self.now, answer);
            }
            self.done.push((self.now.boot().millis() - START.boot().millis(), action));
        }
    }

    /// Performs an action on the fake host, and returns the event that answers it.
    fn answer(&mut self, action: &Action) -> Option<Event> {
        Some(match (action, &mut self.device) {
            (Action::InspectHost, _) => Event::Host(self.host.clone()),
            (Action::ReadSeeds, _) => Event::Seeds(self.seeds.clone()),
            (Action::StoreSeeds(seeds), _) => {
                self.seeds.clone_from(seeds);
                Event::Seeds(seeds.clone())
            }
            (Action::ReadK3sTag, _) => Event::K3sTag(self.k3s_tag.clone()),
            (Action::CheckDevice, Some(device)) => Event::DeviceChecked { observed: device.clone(), userspace: false },
            (Action::ReadDevice, Some(device)) => Event::DeviceRead(device.clone()),
            (Action::WriteDevice(operations), Some(device)) => {
                apply_operations(device, operations);
                Event::DeviceWritten
            }
            (Action::FilterGuests(_), _) => Event::GuestsFiltered(self.filtered.clone()),
            (Action::WriteGuests(operations), Some(device)) => {
                apply_operations(device, operations);
                return None;
            }
            (Action::CheckDevice | Action::ReadDevice | Action::WriteDevice(_), None) => {
                let was_open = self.reconciler.observed().is_some();
                Event::DeviceFailed(DeviceFailure { was_open, link_deleted: was_open })
            }
            _ => return None,
        })
    }

    /// Wakes the reconciler at each of its deadlines within `secs` seconds.
    fn pass(&mut self, secs: u64) {
        let end_ms = self.now.boot().millis() + secs * 1000;
        loop {
            let due_ms = self.reconciler.deadline().millis();
            let step_ms = due_ms.min(end_ms).saturating_sub(self.now.boot().millis());
            self.now = Now::from_millis(self.now.boot().millis() + step_ms, self.now.unix().millis() + step_ms);
            if due_ms > end_ms {
                return;
            }
            self.handle(Event::Wake);
            assert!(step_ms > 0 || self.reconciler.deadline().millis() > due_ms, "the loop must not spin");
        }
    }

    /// The times of the actions that `wanted` selects. Forgets all actions.
    fn take(&mut self, wanted: impl Fn(&Action) -> bool) -> Vec<u64> {
        self.done.drain(..).filter(|(_, action)| wanted(action)).map(|(at, _)| at).collect()
    }

    fn position(&self, wanted: impl Fn(&Action) -> bool) -> Option<usize> {
        self.done.iter().position(|(_, action)| wanted(action))
    }

    fn has_done(&self, wanted: &Action) -> bool {
        self.position(|action| action == wanted).is_some()
    }

    fn peers(&self) -> usize {
        self.device.as_ref().map_or(0, |device| device.peers.len())
    }
}

#[test]
fn members_become_peers_and_seeds_without_another_read_of_the_device() {
    let mut fake = FakeHost::start(&[], Observed::default());
    assert_eq!(fake.take(|action| *action == Action::CheckDevice), [0]);

    fake.handle(Event::Members(vec![node(1), node(2), node(3)]));

    fake.seeds.sort();
    assert_eq!(fake.seeds, ["172.30.0.2:7946", "172.30.0.3:7946"]);
    assert_eq!(fake.peers(), 2);
    assert!(fake.has_done(&Action::Report { device_failed: false, new_members: true }));
    assert_eq!(fake.take(|action| matches!(action, Action::CheckDevice | Action::ReadDevice)), Vec::<u64>::new());
}

#[test]
fn the_peers_of_an_earlier_agent_stay_until_gossip_shows_them() {
    let mut fake = FakeHost::start(&[], FakeHost::with_peers().device.unwrap());
    fake.handle(Event::Members(vec![node(1)]));
    fake.handle(Event::Members(vec![node(1), node(2)]));
    fake.pass(60);
    assert_eq!(fake.peers(), 2);
}

#[test]
fn the_interval_between_checks_doubles_up_to_a_minute_and_restarts_when_the_link_changes() {
    let mut fake = FakeHost::start(&[], Observed::default());
    let checks = |fake: &mut FakeHost| fake.take(|action| *action == Action::CheckDevice);
    fake.pass(200);
    assert_eq!(checks(&mut fake), [0, 1, 3, 7, 15, 31, 63, 123, 183].map(|secs| secs * 1000));
    fake.handle(Event::LinkChanged);
    fake.pass(4);
    assert_eq!(checks(&mut fake), [200_000, 201_000, 203_000]);
}

#[test]
fn a_deleted_link_is_revived_once_and_gets_its_peers_back() {
    let mut fake = FakeHost::with_peers();
    fake.device = None;
    fake.handle(Event::LinkChanged);
    assert!(fake.has_done(&Action::Report { device_failed: true, new_members: false }));
    fake.pass(30);
    assert_eq!(fake.take(|action| *action == Action::ReviveLink), [2000]);
    fake.device = Some(Observed::default());
    fake.pass(5);
    assert_eq!(fake.peers(), 2);
}

#[test]
fn a_node_settles_after_an_undisputed_time_and_stores_that_before_it_announces_it() {
    let mut fake = FakeHost::with_peers();
    fake.pass(SETTLE_TIME.as_secs() - 1);
    assert!(!fake.reconciler.own().settled);
    fake.pass(SETTLE_TIME.as_secs());
    let stored = fake.position(|action| matches!(action, Action::StoreRecord(own) if own.settled));
    let announced = fake.position(|action| matches!(action, Action::Announce(tags) if tags.contains_key("st")));
    assert!(stored.is_some(), "{:?}", fake.done);
    assert!(stored < announced, "{:?}", fake.done);
}

#[test]
fn a_node_with_an_etcd_settles_at_once_unless_it_is_a_copy() {
    let mut fake = FakeHost::with_peers();
    fake.host.has_etcd = true;
    fake.handle(Event::Wake);
    assert!(fake.reconciler.own().settled);
    let original = Record { settled: true, generation: 5, ..record(&identity(1), "original") };
    fake.handle(Event::Members(vec![node(1), node(2), signed(1, &original)]));
    fake.pass(60);
    assert!(!fake.reconciler.own().settled);
    assert_eq!(fake.peers(), 0);
}

#[test]
fn a_node_that_loses_its_address_moves_and_does_nothing_more() {
    let mut fake = FakeHost::with_peers();
    let address = fake.reconciler.own().address();
    let holder = Record { address, settled: true, ..record(&identity(4), "node4") };
    fake.handle(Event::Members(vec![node(1), signed(4, &holder)]));
    fake.handle(Event::LinkChanged);
    let Some((_, Action::Move(moved))) = fake.done.last() else { panic!("{:?}", fake.done) };
    assert_ne!(moved.address(), address);
    assert!(moved.generation > 10, "{}", moved.generation);
    assert!(!moved.settled);
}

#[test]
fn a_node_that_is_alone_joins_every_ten_seconds_while_gossip_answers() {
    let mut fake = FakeHost::start(&["172.30.0.1", "172.30.0.2"], Observed::default());
    let join = Action::Join(vec!["172.30.0.2".to_owned()]);

    fake.handle(Event::Members(vec![node(1)]));
    fake.pass(25);
    fake.handle(Event::GossipLost);
    fake.pass(30);

    assert_eq!(fake.take(|action| *action == join), [0, 10_000, 20_000]);
    assert_eq!(fake.reconciler.history().silent_since, Some(base::Time::from_secs(125)));

    fake.handle(Event::GossipConnected);
    fake.handle(Event::Members(vec![node(1)]));
    assert_eq!(fake.take(|action| *action == join), [55_000]);
    assert_eq!(fake.reconciler.history().silent_since, None);
}

#[test]
fn a_target_that_refuses_is_left_alone_until_the_keys_change() {
    let mut fake = FakeHost::start(&["172.30.0.2"], Observed::default());
    fake.handle(Event::Members(vec![node(1)]));
    (0..3).for_each(|_| fake.handle(Event::JoinRefused("172.30.0.2".to_owned())));
    fake.pass(35);
    fake.handle(Event::Keys { keyring: Some(Keyring::new([&[8; 32][..]])), expelled: None });
    fake.pass(10);
    assert_eq!(fake.take(|action| matches!(action, Action::Join(_))), [0, 40_000]);
}

#[test]
fn a_member_is_sought_whether_it_has_failed_or_left() {
    let mut fake = FakeHost::with_peers();
    let failed = Member { status: Status::Failed, ..node(2) };
    let left = Member { status: Status::Left, ..node(3) };
    fake.handle(Event::Members(vec![node(1), failed, left, node(4)]));
    fake.pass(60);
    assert!(fake.has_done(&Action::Seek("172.30.0.2:7946".to_owned())));
    assert!(fake.has_done(&Action::Seek("172.30.0.3:7946".to_owned())));
    assert!(fake.reconciler.history().lost.keys().eq(["node2"]));
}

#[test]
fn a_member_is_sought_at_its_other_addresses_unless_a_living_one_has_them() {
    let with_addresses = |mut member: Member, others: &[_]| {
        mesh::other_addresses::add(std::sync::Arc::make_mut(&mut member.tags), others);
        member
    };
    let mut fake = FakeHost::with_peers();
    fake.handle(Event::Members(vec![node(1), node(2), with_addresses(node(3), &[ip(8), ip(9)])]));
    fake.pass(60);

    // node3 is gone, and node2 has taken over one of its addresses.
    fake.handle(Event::Members(vec![node(1), with_addresses(node(2), &[ip(9)])]));
    fake.pass(60);

    assert_eq!([8, 9].map(|host| fake.has_done(&Action::Seek(format!("{}:7946", ip(host))))), [true, false]);
}

#[test]
fn a_dns_target_is_resolved_only_while_a_member_is_missing_even_if_gossip_forgot_it() {
    let mut fake = FakeHost::start(&["server.example"], Observed::default());
    let lookup = Action::LookUp("server.example".to_owned());

    fake.handle(Event::Members(vec![node(1), node(2), node(3)]));
    fake.pass(60);
    assert!(!fake.has_done(&lookup));

    fake.handle(Event::Members(vec![node(1), node(2)]));
    fake.pass(3600);
    let [missing] = fake.reconciler.sightings().missing() else { panic!("not one missing member") };
    assert_eq!(missing.name.as_str(), "node3");
    assert_eq!(missing.last_seen, Some(UnixTime::from_secs(START.unix_secs() + 60)));
    // About one lookup every 30 s during that hour, and more at its beginning.
    let lookup_count = fake.take(|action| *action == lookup).len();
    assert!((120..160).contains(&lookup_count), "{lookup_count:?}");

    fake.handle(Event::LookedUp("server.example".to_owned(), vec![(ip(2), 7946).into(), (ip(9), 7946).into()]));
    assert_eq!([2, 9].map(|host| fake.has_done(&Action::Seek(format!("{}:7946", ip(host))))), [false, true]);
}

#[test]
fn a_missing_membership_file_counts_as_damaged_only_if_the_node_had_peers_with_its_key() {
    let counts_as_damaged = |fake: FakeHost, key: u8| {
        let file = serde_json::to_string(fake.reconciler.sightings()).unwrap();
        let read: crate::sightings::Sightings = serde_json::from_str(&file).unwrap();
        read.lost_state(&Secret::new(&[key; 32]).unwrap()).is_some_and(|stored| stored.damaged)
    };
    let mut alone = FakeHost::start(&[], Observed::default());
    alone.handle(Event::Members(vec![node(1)]));

    // The nodes use the key 7.
    assert!(counts_as_damaged(FakeHost::with_peers(), 7));
    assert!(!counts_as_damaged(FakeHost::with_peers(), 8));
    assert!(!counts_as_damaged(alone, 7));
}

#[test]
fn only_abandoned_seeds_are_removed() {
    let fake = FakeHost::with_peers();
    let without = |seed: &str| fake.reconciler.joins.seeds_without(&[seed.parse().unwrap()].into());
    assert_eq!(without(&fake.seeds[0]), Some(vec![fake.seeds[1].clone()]));
    assert_eq!(without("192.0.2.9:7946"), None);
}

#[test]
fn new_keys_renew_the_record_once() {
    let mut fake = FakeHost::with_peers();
    let keys = Keyring::new([&[7; 32][..], &[8; 32]]);
    for _ in 0..2 {
        fake.handle(Event::Keys { keyring: Some(keys.clone()), expelled: None });
    }
    let announced = Record::decode("node1", fake.reconciler.tags(), &keys).unwrap();
    assert_eq!(announced.keys, keys.fingerprints());
    assert_eq!(announced.generation, START.unix_secs());
    assert_eq!(fake.take(|action| matches!(action, Action::Announce(_))), [0]);
}

#[test]
fn an_expulsion_closes_the_tunnel() {
    let mut fake = FakeHost::with_peers();
    let mut expulsions = Expelled::default();
    let out = identity(3);
    let node_id = out.node_id().clone();
    let key = out.wireguard_key();
    expulsions.add(Expulsion { node_id, key, at: 1, by: "node2".to_owned(), name: "node3".to_owned() });

    fake.handle(Event::Keys { keyring: None, expelled: Some(expulsions) });
    assert!(fake.has_done(&Action::WriteDevice(vec![Operation::Remove(key)])), "{:?}", fake.done);
}

#[test]
fn a_changed_k3s_tag_is_announced_with_the_same_record() {
    let mut fake = FakeHost::with_peers();
    fake.k3s_tag = k3s_policy::TagValues { role: Some("server".to_owned()), etcd: Some("1.2.3".to_owned()) };
    fake.handle(Event::FilesChanged);
    assert!(
        fake.position(|action| matches!(action, Action::Announce(tags) if tags[k3s_policy::TAG] == "server")).is_some()
    );
    assert_eq!(fake.reconciler.tags()[k3s_policy::restore::TAG], "1.2.3");
    assert_eq!(fake.reconciler.own().generation, 10);
}

#[test]
fn a_new_address_of_the_host_is_announced_when_it_has_lasted() {
    let mut fake = FakeHost::with_peers();
    fake.host = Host { addresses: vec![ip(77)], lans: vec![ip(77)], routed: Some(ip(77)), ..Host::default() };
    fake.handle(Event::Wake);
    assert_eq!(fake.reconciler.tags().get(mesh::other_addresses::TAG), None);
    fake.pass(30);
    assert_eq!(fake.reconciler.local().record.endpoints, [(ip(77), 51820).into()]);
    assert!(fake.has_done(&Action::WakePeers));
    assert_eq!(fake.take(|action| *action == Action::Advertise(ip(77))), [2000]);
}

#[test]
fn a_clock_that_is_set_back_begins_a_new_run_with_a_newer_record() {
    let mut fake = FakeHost::with_peers();
    fake.now = Now::from_millis(fake.now.boot().millis(), 5000);
    fake.handle(Event::Wake);
    assert!(fake.has_done(&Action::Log(Notice::ClockSetBack)));
    let own = fake.reconciler.own();
    assert_eq!(own.boot_id, Some(8));
    assert_eq!(own.set_back, 1);
    assert_eq!(own.generation, 11);
}

#[test]
fn the_version_is_announced_outside_the_signature_if_there_is_space() {
    use mesh::record::{COMMIT_TAG, Record, SOFTWARE_TAG, announced};

    let fake = FakeHost::start(&[], Observed::default());
    let own = fake.reconciler.own();
    let mut tags = own.tags(&k3s_policy::TagValues::default());
    assert_eq!(announced(&tags, COMMIT_TAG).as_deref(), Some("1a2b3c4"));
    assert_eq!(announced(&tags, SOFTWARE_TAG).as_deref(), Some("0.1.0-20270101.000000"));

    // A changed version leaves the signature valid, and one with control characters is not shown.
    let record = Record::decode("node1", &tags, &keyring()).unwrap();
    tags.insert(SOFTWARE_TAG.to_owned(), "\x1b[2J".to_owned());
    assert_eq!(Record::decode("node1", &tags, &keyring()), Ok(record));
    assert_eq!(announced(&tags, SOFTWARE_TAG), None);

    // The version displaces no other tag.
    let large = OwnRecord { version: Some("1".repeat(300)), ..own.clone() };
    let without = OwnRecord { version: None, ..own.clone() };
    assert_eq!(large.tags(&k3s_policy::TagValues::default()), without.tags(&k3s_policy::TagValues::default()));
}
