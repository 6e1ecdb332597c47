//! Random stories of a home behind NAT that joins a server by its DNS name. Nodes reboot in order or lose their power,
//! and the name moves. `RETURN_RUNS` sets the number of stories.

use std::time::Duration;

use clusteros_init::base::rng::Rng;
use clusteros_init::cluster::reconciler::{Event, socket};

use crate::agent::{GOSSIP_PORT, clocks, primary};
use crate::cluster::Cluster;
use crate::regression::Regression;
use crate::{MINUTE, number};
use base::UnixTime;
use kit::gossip_world::{address, keyring};

const NAME: &str = "server.example";
const HOME: [usize; 2] = [1, 2];
const ABSENCES_PER_STORY: usize = 4;
/// Long enough for one attempt that brings the key, and for two joins.
const RETURN_TIMEOUT: Duration = Duration::from_secs(150);

impl Cluster {
    /// Performs `Action::Seek`. A server with another key refuses the join.
    pub(super) fn seek(&mut self, at: usize, target: String) {
        let is_target =
            |server: &usize| self.agents[*server].is_running && socket(&target, GOSSIP_PORT) == Some(address(*server));
        let server = self.world.dns.get(NAME).copied().filter(is_target);
        let key = |at: usize| primary(&self.agents[at].disk.ring);
        let missing = self.agents[at].reconciler.sightings().missing();
        if self.regression == Some(Regression::ForgetsLeft) && missing.iter().all(|member| member.left) {
            return;
        }
        if server.is_some_and(|server| key(server) != key(at)) {
            self.agents[at].reconciler.handle(clocks(self.world.now), Event::JoinRefused(target));
        } else {
            self.join(at, target);
        }
    }

    /// Performs `Action::LookUp`.
    pub(super) fn look_up(&mut self, at: usize, name: String) {
        let host = if self.regression == Some(Regression::IgnoresNames) { None } else { self.world.dns.get(&name) };
        let found = Vec::from_iter(host.copied().map(address));
        self.agents[at].reconciler.handle(clocks(self.world.now), Event::LookedUp(name, found));
    }

    /// Waits until all nodes are connected, and none reports another one as missing.
    fn reunite(&mut self) -> Result<(), String> {
        let limit = self.world.now + RETURN_TIMEOUT;
        loop {
            self.pass(Duration::from_secs(5));
            let mut running = self.agents.iter().filter(|agent| agent.is_running);
            let first_missing = running.find_map(|agent| agent.reconciler.sightings().missing().first());
            let missing = first_missing.map(|member| format!("{member:?}"));
            match self.first_error().or(missing) {
                None => return Ok(()),
                Some(error) if self.world.now >= limit => return Err(error),
                Some(_) => {}
            }
        }
    }
}

/// One node is away for a while.
#[derive(Debug)]
struct Absence {
    node: usize,
    is_orderly: bool,
    minutes: u32,
    /// Whether the home rotates the key meanwhile, and whether its nodes reboot. Both need the node to be the server.
    rotates: bool,
    home_reboots: bool,
    /// Whether the server and its name get another address.
    moves: bool,
}

fn story(seed: u64, regression: Option<Regression>) -> Result<(), String> {
    let mut cluster = Cluster::new(seed, 16);
    let key = primary(&keyring(7));
    let mut server = cluster.add(&key, 0);
    cluster.world.dns.insert(NAME.to_owned(), server);
    for at in HOME {
        cluster.add(&key, server);
        cluster.agents[at].disk.join = vec![NAME.to_owned()];
        cluster.world.hosts[at].is_at_home = true;
        cluster.restart_agent(at);
    }
    cluster.reunite().expect("a cluster");
    cluster.regression = regression;
    for _ in 0..ABSENCES_PER_STORY {
        let rng = &mut cluster.rng;
        // In three of four cases the server is away.
        let node = [server, server, server, HOME[rng.below(2)]][rng.below(4)];
        let is_server = node == server;
        let rotates = is_server && rng.below(3) == 0;
        let home_reboots = is_server && rng.below(4) == 0;
        let moves = is_server && rng.below(2) == 0;
        let is_orderly = rng.below(3) > 0;
        let minutes = [0, 1, 10][rng.below(3)];
        let absence = Absence { node, is_orderly, minutes, rotates, home_reboots, moves };
        play(&mut cluster, &absence);
        server = cluster.world.dns[NAME];
        cluster.reunite().map_err(|error| format!("story {seed}, after {absence:?}: {error}"))?;
    }
    Ok(())
}

fn play(cluster: &mut Cluster, absence: &Absence) {
    let node = absence.node;
    let began = clocks(cluster.world.now).unix_secs();
    if absence.is_orderly {
        cluster.leave(node)
    } else {
        cluster.kill(node)
    }
    cluster.rest(MINUTE);
    if absence.rotates {
        assert_eq!(cluster.rotate(HOME[0]), Ok(()));
    }
    if absence.home_reboots {
        for at in HOME {
            cluster.leave(at);
            cluster.start(at, None);
            cluster.rest(MINUTE);
        }
    }
    cluster.rest(absence.minutes * MINUTE);

    // Every running node must miss exactly one member, last seen within a minute of the start of the absence.
    if cluster.regression.is_none() {
        for agent in cluster.agents.iter().filter(|agent| agent.is_running) {
            let missing = agent.reconciler.sightings().missing();
            let is_timely = |at: u64| (began..began + 60).contains(&at);
            let [member] = missing else { panic!("{absence:?} at {began}: {missing:?}") };
            assert!(member.last_seen.map(UnixTime::secs).is_some_and(is_timely), "{absence:?} at {began}: {missing:?}");
        }
    }

    if absence.moves {
        let moved = cluster.relocate(node);
        cluster.world.dns.insert(NAME.to_owned(), moved);
    } else {
        cluster.start(node, None);
    }
}

#[test]
fn a_home_and_its_server_find_each_other_after_any_absence() {
    for seed in (crate::seed()..).take(number("RETURN_RUNS", 3)) {
        assert_eq!(story(seed, None), Ok(()));
    }
}

#[test]
fn the_stories_find_a_search_that_leaves_out_departed_members_or_names() {
    for regression in [Regression::ForgetsLeft, Regression::IgnoresNames] {
        let found = (0..20).find_map(|seed| story(seed, Some(regression)).err());
        eprintln!("{regression:?}: {}", found.expect("a story fails"));
    }
}
