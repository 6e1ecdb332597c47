//! Runs the decisions on simulated servers, with a model of etcd and of k3s's finalizer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde_json::{Value, json};

use super::census::{Census, Host, Presence, Unresolved};
use super::quorum::{EtcdMember, Need, Shortfall};
use super::record::Record;
use super::{Refusal, Registration, Step, View, Wait};
use crate::restore::Epoch;
use base::rng::{Rng, SplitMix64};
use mesh::address::address;
use mesh::{Identity, NodeId, Subnet};

const MACHINES: u8 = 7;

/// Whether a server has seen the removals advance lately.
#[derive(Clone, Copy, PartialEq)]
enum Progress {
    Recent,
    Stalled,
}

/// The result of a step, if that is a drain.
#[derive(Clone, Copy, PartialEq)]
enum Drain {
    Succeeds,
    Fails,
}

#[derive(Clone)]
struct Machine {
    id: NodeId,
    name: String,
    address: Ipv4Addr,
    is_on: bool,
    has_kubelet: bool,
    /// Its side of the partition.
    side: bool,
    /// The expulsions of which it has heard.
    expelled: BTreeSet<usize>,
    /// What it has decided and not performed yet, with the record that it had read.
    pending: Vec<(Step, Record)>,
}

/// The cluster. Machines are named by their index (`k`, `j`), and the first `servers` of them are servers.
#[derive(Clone)]
struct World {
    machines: Vec<Machine>,
    servers: usize,
    etcd: BTreeSet<usize>,
    /// The Nodes, each with whether it is terminating.
    nodes: BTreeMap<usize, bool>,
    /// The finalizers of the Nodes whose deletion k3s does not complete.
    finalizers: BTreeMap<usize, Vec<String>>,
    record: Record,
    writes: usize,
    /// The machines whose removal was stored, and not cancelled.
    to_be_removed: BTreeSet<usize>,
}

impl World {
    fn new(servers: usize) -> World {
        let machine = |k| {
            let id = Identity::from_seed(&[k; 32]).node_id().clone();
            let name = format!("Node{k}");
            let address = address(&id, Subnet::DEFAULT, 0);
            let expelled = BTreeSet::new();
            Machine { id, name, address, is_on: true, has_kubelet: true, side: false, expelled, pending: Vec::new() }
        };
        World {
            machines: (0..MACHINES).map(machine).collect(),
            servers,
            etcd: (0..servers).collect(),
            nodes: (0..MACHINES.into()).map(|k| (k, false)).collect(),
            finalizers: BTreeMap::new(),
            record: Record::default(),
            writes: 0,
            to_be_removed: BTreeSet::new(),
        }
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        let one = &self.machines[from];
        let other = &self.machines[to];
        let is_refused = one.expelled.contains(&to) || other.expelled.contains(&from);
        one.is_on && other.is_on && one.side == other.side && !is_refused
    }

    fn has_api(&self, k: usize) -> bool {
        self.etcd.contains(&k) && 2 * self.etcd.iter().filter(|to| self.reaches(k, **to)).count() > self.etcd.len()
    }

    fn census(&self, k: usize) -> Census {
        let own = &self.machines[k];
        let host = |(j, machine): (usize, &Machine)| {
            let absent = if own.expelled.contains(&j) { Presence::Expelled } else { Presence::Away };
            let presence = if self.reaches(k, j) { Presence::Up(machine.address) } else { absent };
            Host { id: machine.id.clone(), name: machine.name.clone(), presence }
        };
        let all = || self.machines.iter().enumerate();
        let is_key_spread = all().all(|(j, other)| !self.reaches(k, j) || other.expelled.is_superset(&own.expelled));
        Census { own: own.id.clone(), subnet: Subnet::DEFAULT, hosts: all().map(host).collect(), is_key_spread }
    }

    fn members(&self, k: usize) -> Vec<EtcdMember> {
        let member =
            |j: &usize| EtcdMember { address: self.machines[*j].address, is_up: self.reaches(k, *j), votes: true };
        self.etcd.iter().map(member).collect()
    }

    fn view(&self, k: usize) -> View {
        let node = |(j, is_terminating): (&usize, &bool)| Registration {
            name: self.machines[*j].name.to_lowercase(),
            addresses: vec![self.machines[*j].address],
            is_ready: self.reaches(k, *j) && self.machines[*j].has_kubelet,
            is_terminating: *is_terminating,
            is_overdue: *is_terminating && self.finalizers.contains_key(j),
            finalizers: self.finalizers.get(j).cloned().unwrap_or_default(),
        };
        View::new(self.census(k), self.record.clone(), self.nodes.iter().map(node).collect(), self.members(k))
    }

    /// Asks the server `k` to accept the removal of the machine `target`.
    fn admit(&self, k: usize, target: usize) -> Result<Record, Refusal> {
        self.view(k).admit(&[self.machines[target].id.clone()])
    }

    fn named(&self, name: &str) -> usize {
        self.machines.iter().position(|machine| machine.name.eq_ignore_ascii_case(name)).unwrap()
    }

    /// Writes the record as the API does: only if it has not changed since it was read.
    fn store(&mut self, record: Record) {
        if record.version != self.record.version {
            return;
        }
        for removal in &record.removals {
            let k = self.named(&removal.name);
            if record.removes(&removal.id) {
                self.to_be_removed.insert(k);
            } else if self.machines.iter().all(|machine| !machine.expelled.contains(&k)) {
                self.to_be_removed.remove(&k);
            }
        }
        self.writes += 1;
        self.record = Record { version: Some(self.writes.to_string()), ..record };
    }

    /// Lets the server `k` decide its next step, which stays pending until [`World::perform`].
    fn decide(&mut self, k: usize, progress: Progress) {
        if !self.has_api(k) {
            return;
        }

        let Some(step) = self.view(k).next(progress == Progress::Stalled) else { return };
        if let Step::Delete(name) = &step {
            let mut after = self.clone();
            after.etcd.remove(&self.named(name));
            assert!(after.has_api(k), "the deletion of {name} breaks the quorum");
        }
        self.machines[k].pending.push((step, self.record.clone()));
    }

    /// Performs the last pending step of the server `k`.
    fn perform(&mut self, k: usize, drain: Drain) {
        let Some((step, read)) = self.machines[k].pending.pop() else { return };
        match step {
            Step::Expel(id) => {
                let target = self.machines.iter().position(|machine| machine.id == id).unwrap();
                assert!(self.to_be_removed.contains(&target), "{target} was to stay");
                assert!(!self.etcd.contains(&target), "{target} is still needed");
                self.machines[k].expelled.insert(target);
            }
            _ if !self.has_api(k) => {}
            Step::Store(record) | Step::Release(_, record) => self.store(record),
            Step::Drain(removal, _) | Step::LastCopy(removal) => {
                self.store(read.after_drain(&removal, drain == Drain::Succeeds, String::new()));
            }
            Step::Delete(name) => {
                let target = self.named(&name);
                assert!(self.to_be_removed.contains(&target), "{name} was to stay");
                self.nodes.entry(target).and_modify(|is_terminating| *is_terminating = true);
            }
            Step::Finalize(name) => {
                let target = self.named(&name);
                assert!(!self.etcd.contains(&target), "k3s needs the Node to take {name} out of etcd");
                self.finalizers.entry(target).or_default().retain(|name| !super::is_of_k3s(name));
            }
        }
    }

    /// Models k3s and gossip. The server `k` advances the deletion of the Node of `j`: one call takes `j` out of etcd,
    /// and the next removes the Node. `k` also tells `j` of the expulsions that it knows.
    fn serve(&mut self, k: usize, j: usize) {
        let is_held = self.finalizers.get(&j).is_some_and(|all| !all.is_empty());
        let is_terminating = self.nodes.get(&j) == Some(&true);
        if self.has_api(k) && is_terminating {
            let was_in_etcd = self.etcd.remove(&j);
            if !was_in_etcd && !is_held {
                self.nodes.remove(&j);
            }
        }
        if self.reaches(k, j) {
            let known = self.machines[k].expelled.clone();
            self.machines[j].expelled.extend(known);
        }
    }

    /// A crash, a partition, a recovery, a command of the owner, or a step of a server.
    fn random_event(&mut self, rng: &mut SplitMix64) {
        let k = rng.below(self.servers);
        let j = rng.below(self.machines.len());
        match rng.below(32) {
            0 => {
                self.machines[j].is_on = false;
                self.machines[j].pending = Vec::new();
            }
            1 => self.machines[j].side = true,
            2..6 => {
                self.machines[j].is_on = true;
                self.machines[j].side = false;
                // An agent registers again when its k3s starts.
                if j >= self.servers && self.has_api(k) && self.reaches(k, j) {
                    self.nodes.entry(j).or_insert(false);
                }
            }
            event @ 6..9 if self.has_api(k) => {
                let id = self.machines[j].id.clone();
                let record = if event == 6 { self.view(k).cancel(&[id]) } else { self.admit(k, j) };
                if let Ok(record) = record {
                    self.machines[k].pending.push((Step::Store(record), Record::default()));
                }
            }
            9..17 => self.decide(k, if rng.below(4) == 0 { Progress::Stalled } else { Progress::Recent }),
            17..26 => self.perform(k, if rng.below(3) > 0 { Drain::Succeeds } else { Drain::Fails }),
            _ => self.serve(k, j),
        }
    }

    /// Lets the servers work without faults.
    fn settle(&mut self) {
        for k in (0..self.servers).cycle().take(50 * self.servers) {
            self.decide(k, Progress::Recent);
            self.perform(k, Drain::Succeeds);
            for j in 0..self.machines.len() {
                self.serve(k, j);
            }
        }
    }
}

#[test]
fn removals_complete_and_keep_the_quorum_through_crashes_and_partitions() {
    let runs = option_env!("REMOVAL_RUNS").map_or(150, |runs| runs.parse().unwrap());
    let worlds = [1, 2, 3, 4, 5].map(World::new);
    let mut removed_servers = 0;

    for (seed, world) in (0..runs).zip(worlds.iter().cycle()) {
        eprintln!("seed {seed}");
        let mut world = world.clone();
        let mut rng = SplitMix64(seed);
        for _ in 0..rng.below(600) {
            world.random_event(&mut rng);
        }

        for machine in &mut world.machines {
            machine.is_on = true;
            machine.side = false;
            machine.pending = Vec::new();
        }
        world.settle();

        let staying: Vec<usize> = (0..world.machines.len()).filter(|k| !world.to_be_removed.contains(k)).collect();
        let staying_servers: Vec<usize> = staying.iter().copied().filter(|k| *k < world.servers).collect();
        assert_eq!(Vec::from_iter(world.nodes.keys().copied()), staying, "{:?}", world.record);
        assert_eq!(world.record.open().next(), None);
        assert_eq!(Vec::from_iter(world.etcd.iter().copied()), staying_servers);
        assert!(world.has_api(staying[0]));
        assert_eq!(world.machines[staying[0]].expelled, world.to_be_removed);
        removed_servers += (world.servers - world.etcd.len()) as u64;
    }

    assert!(removed_servers > runs / 2, "{removed_servers}");
}

#[test]
fn a_dead_server_leaves_before_a_living_one() {
    let mut world = World::new(3);
    world.machines[2].is_on = false;
    let result = world.admit(0, 1);
    assert!(matches!(result, Err(Refusal::Quorum(_))), "{result:?}");

    world.store(world.admit(0, 2).unwrap());
    world.store(world.admit(0, 1).unwrap());
    assert_eq!([world.admit(1, 0), world.admit(0, 0)], [Err(Refusal::Leaving), Err(Refusal::Leaving)]);

    world.settle();
    assert_eq!(world.etcd, BTreeSet::from([0]));
    assert_eq!(world.machines[0].expelled, BTreeSet::from([1, 2]));
}

#[test]
fn a_drain_that_never_ends_deletes_nothing_and_delays_no_other_removal() {
    let mut world = World::new(1);
    world.machines[2].is_on = false;
    world.store(world.admit(0, 1).unwrap());
    world.store(world.admit(0, 2).unwrap());

    for _ in 0..10 {
        world.decide(0, Progress::Recent);
        world.perform(0, Drain::Fails);
    }
    let is_terminating = world.nodes[&1];
    assert!(!is_terminating, "the Node was deleted before its drain has ended");
    assert_eq!(world.machines[0].expelled, BTreeSet::from([2]));

    // The node goes off. The first stall may be only a reboot, and does not end the wait. The second one does.
    world.machines[1].is_on = false;
    for is_gone in [false, true] {
        world.decide(0, Progress::Stalled);
        world.perform(0, Drain::Fails);
        world.settle();
        assert_eq!(world.machines[0].expelled.contains(&1), is_gone);
    }
}

#[test]
fn repeated_drains_do_not_prolong_the_wait_for_a_silent_node() {
    let mut world = World::new(2);
    let work = |world: &mut World| {
        world.decide(0, Progress::Recent);
        world.perform(0, Drain::Fails);
        [0, 1].map(|k| world.view(k).activity())
    };
    world.store(world.admit(0, 2).unwrap());
    world.store(world.admit(0, 3).unwrap());

    let draining = work(&mut world);
    world.machines[2].is_on = false;
    let silent = work(&mut world);
    let later = work(&mut world);

    assert_ne!(draining[0], silent[0]);
    assert_eq!(silent[0], later[0]);
    assert_ne!(silent[1], later[1], "the other server would take over");
}

#[test]
fn a_running_node_without_a_kubelet_stays_until_it_has_made_its_last_copy_or_is_off() {
    let mut waiting = World::new(1);
    waiting.machines[3].has_kubelet = false;
    waiting.store(waiting.admit(0, 3).unwrap().with_last_copy(&[waiting.machines[3].id.clone()]));
    let work = |mut world: World, last_copy| {
        for _ in 0..5 {
            world.decide(0, Progress::Stalled);
            world.perform(0, last_copy);
        }
        world
    };
    let is_deleted = |world: &World| world.nodes[&3];

    let mut waiting = work(waiting, Drain::Fails);
    assert!(!is_deleted(&waiting));
    assert!(is_deleted(&work(waiting.clone(), Drain::Succeeds)));
    let stalled = waiting.view(0).activity();
    waiting.machines[3].is_on = false;
    assert_ne!(waiting.view(0).activity(), stalled, "it may only reboot");
    assert!(is_deleted(&work(waiting, Drain::Fails)));
}

#[test]
fn the_server_that_drains_a_node_also_releases_it() {
    let mut world = World::new(3);
    world.store(world.admit(0, 3).unwrap());
    world.store(world.view(1).cancel(&[world.machines[3].id.clone()]).unwrap());
    let steps = [0, 1].map(|k| world.view(k).next(false));
    assert!(matches!(steps, [Some(Step::Release(..)), None]), "{steps:?}");
}

#[test]
fn a_restore_cancels_the_removals_of_its_snapshot() {
    let mut world = World::new(1);
    let restore = Some(Epoch::new(1, 0, std::iter::empty()));

    for target in [1, 2] {
        world.store(world.admit(0, target).unwrap());
        world.record = world.record.clone().after_restore(restore);
        world.settle();
    }

    assert_eq!(world.machines[0].expelled, [2].into());
}

#[test]
fn an_id_may_be_shortened_to_eight_characters() {
    let world = World::new(1);
    let mut census = world.census(0);
    let id = world.machines[1].id.clone();
    assert_eq!(census.resolve(&id.as_str()[..8]).unwrap()[0].id, id);
    assert_eq!(census.resolve(&id.as_str()[..7]), Err(Unresolved::Unknown));

    let other = census.hosts.iter_mut().find(|host| host.id != id).unwrap();
    id.as_str()[..8].clone_into(&mut other.name);
    assert_ne!(census.resolve(&id.as_str()[..8]).unwrap()[0].id, id);
}

#[test]
fn a_reinstalled_machine_keeps_its_node() {
    let mut world = World::new(1);
    world.machines[1].is_on = false;
    world.machines[2].name = "Node1".to_owned();
    let [old, new] = [1, 2].map(|k| world.machines[k].clone());
    assert_eq!(world.census(0).resolve("Node1"), Err(Unresolved::Ambiguous(new.id, vec![old.id.clone()])));

    world.machines[0].expelled.insert(1);
    assert_eq!(world.view(0).next(false), Some(Step::Delete("node1".to_owned())));

    world.nodes.remove(&1);
    for is_on in [true, false] {
        world.machines[2].is_on = is_on;
        assert_eq!(world.view(0).next(false), None);
    }

    let owner = |name| world.census(0).owner(name, &[old.address]).map(|host| host.id.clone());
    assert_eq!([owner("node1-0a1b2c3d"), owner("node1-b"), owner("node11")], [Some(old.id.clone()), None, None]);
}

#[test]
fn an_expelled_server_still_counts_for_the_quorum() {
    for (servers, off, is_needed) in
        [(1, 0, true), (2, 0, true), (3, 0, false), (3, 1, true), (5, 1, false), (5, 2, true)]
    {
        let mut world = World::new(servers);
        for machine in &mut world.machines[servers - off..servers] {
            machine.is_on = false;
        }

        let shortfall = Shortfall::after_expulsion(&world.members(0), world.machines[0].address);
        assert_eq!(shortfall.is_some(), is_needed, "{off} of {servers} are off");
    }
}

#[test]
fn a_server_that_is_cut_off_is_not_wiped() {
    for (servers, unreachable, is_needed) in [(2, 0, true), (3, 0, false), (3, 1, true), (3, 2, true), (5, 1, false)] {
        let mut world = World::new(servers);
        for machine in &mut world.machines[1..=unreachable] {
            machine.side = true;
        }

        let need = Need::of(&world.members(0), world.machines[0].address, false);
        assert_eq!(need.is_some(), is_needed, "{unreachable} of {servers} are unreachable");
    }

    let only = World::new(1).members(0);
    assert_eq!([false, true].map(|rejoin| Need::of(&only, only[0].address, rejoin)), [None, Some(Need::OnlyServer)]);
}

#[test]
fn only_the_latest_record_of_a_member_removes_a_node() {
    let mut world = World::new(2);
    world.machines[0].expelled.insert(6);
    world.nodes.remove(&6);
    let record = Record { serial: 7, ..world.admit(0, 2).unwrap() };
    let signed_by = |k| record.write_request(&Identity::from_seed(&[k; 32])).body.unwrap().to_string();

    // `latest` is the highest serial that the reader knows, and `counts` whether the record takes effect.
    for (case, map, latest, counts) in [
        ("another server's", signed_by(1), 7, true),
        ("an earlier one", signed_by(1), 8, false),
        ("an expelled node's", signed_by(6), 0, false),
        ("a stranger's", signed_by(MACHINES), 0, false),
        ("an edited one", signed_by(1).replace("draining", "deleting"), 0, false),
        ("an unsigned one", signed_by(1).replace("signature", "comment"), 0, false),
    ] {
        let mut world = world.clone();
        let list = json!({"items": [map.parse::<Value>().unwrap()]});
        world.store(Record::parse(&list, latest).unwrap().authenticated(&world.census(0)));
        assert_eq!(world.record.serial, if counts { 7 } else { 0 }, "{case}");
        world.settle();
        assert_eq!(world.machines[0].expelled.contains(&2), counts, "{case}");
        assert_eq!(world.record.open().count(), 0, "{case}");
    }
}

#[test]
fn a_removal_is_not_done_while_etcd_counts_the_server() {
    let mut world = World::new(3);
    world.machines[0].expelled.insert(2);
    world.machines[2].is_on = false;
    world.nodes.remove(&2);
    world.store(world.admit(0, 2).unwrap());
    world.settle();

    assert_eq!(world.view(0).wait(world.record.open().next().unwrap()), Some(Wait::Registration));
}

#[test]
fn a_deletion_that_k3s_does_not_complete_ends_or_names_its_finalizer() {
    let remove = |finalizers: &[&str]| {
        let mut world = World::new(3);
        world.finalizers.insert(2, finalizers.iter().map(|name| (*name).to_owned()).collect());
        world.store(world.admit(0, 2).unwrap());
        world.settle();
        (world.nodes.contains_key(&2), world.view(0).hold(&world.machines[2].id))
    };

    assert_eq!(remove(&["wrangler.cattle.io/node"]), (false, None));

    let (stays, hold) = remove(&["wrangler.cattle.io/node", "example.com/disks"]);
    let hold = hold.unwrap();
    assert!(stays);
    assert!(hold.starts_with("the finalizer example.com/disks holds the Node node2; "), "{hold}");
}

#[test]
fn a_node_with_an_address_of_an_earlier_subnet_is_found_by_its_name() {
    let mut world = World::new(1);
    world.machines[0].expelled.insert(1);
    world.machines[1].address = Ipv4Addr::new(172, 30, 0, 1);
    assert_eq!(world.view(0).next(false), Some(Step::Delete("node1".to_owned())));
    world.machines[2].name = "Node1".to_owned();
    assert_eq!(world.view(0).next(false), None);
}
