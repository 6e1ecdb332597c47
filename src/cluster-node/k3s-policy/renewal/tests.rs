//! Simulates three servers around the expiry of their certificates. In each tick all three get the same answer from
//! Kubernetes before any of them acts, so they race for the lock. A certificate is valid for 365 days: its renewal is
//! due on day 305, and urgent on day 351.

use super::certificates::{Certificate, Certificates, DAY, Validity};
use super::legacy_lock::{Cluster, Lock};
use super::{Attempt, Facts, Obstacle, Renewal, Step, Surroundings};
use crate::Role;
use base::rng::{Rng, SplitMix64};
use base::{Time, UnixTime};

const DAY_SECS: u64 = DAY.as_secs();
const TICK_SECS: u64 = 300;
const ISSUED: u64 = 20_000 * DAY_SECS;
const NAMES: [&str; 3] = ["a", "b", "c"];

fn issued(at: u64) -> Certificate {
    let at = UnixTime::from_secs(at);
    Certificate { file: "leaf", validity: Validity { not_before: at, not_after: at + DAY * 365 } }
}

#[derive(Default)]
struct Server {
    renewal: Renewal,
    certificates: Certificates,
    attempt: Option<Attempt>,
    clock_ahead_secs: u64,
    is_off: bool,
    /// When its k3s is up again.
    up_at: u64,
    renews_nothing: bool,
    /// The days of its restarts, counted from [`ISSUED`].
    restarts: Vec<u64>,
}

struct Answers {
    is_clock_confirmed: bool,
    cluster: base::Result<Cluster>,
}

impl Surroundings for Answers {
    fn is_clock_confirmed(&mut self) -> bool {
        self.is_clock_confirmed
    }

    fn cluster(&mut self) -> base::Result<Cluster> {
        self.cluster.clone()
    }
}

struct World {
    servers: [Server; 3],
    lock: Lock,
    now: u64,
    rng: SplitMix64,
}

impl World {
    fn new(seed: u64) -> World {
        let certificates = || Certificates { leaves: vec![issued(ISSUED)], authorities: Vec::new() };
        let servers = NAMES.map(|_| Server { certificates: certificates(), ..Server::default() });
        World { servers, lock: Lock::default(), now: ISSUED + 300 * DAY_SECS, rng: SplitMix64(seed) }
    }

    /// Writes the lock as the API does: only if it still is as it was `read`. Returns whether that succeeded.
    fn change_lock(&mut self, read: &Lock, holder: Option<&str>) -> bool {
        let is_unchanged = read.version == self.lock.version;
        if is_unchanged {
            self.lock = Lock { holder: holder.map(str::to_owned), version: Some(self.rng.next().to_string()) };
        }
        is_unchanged
    }

    fn run_until(&mut self, day: u64) {
        while self.now < ISSUED + day * DAY_SECS {
            self.now += TICK_SECS;
            // A restarting server is not listed as down, as if Kubernetes had not noticed yet. So only the lock keeps
            // another server from restarting at the same time.
            let off = NAMES.iter().zip(&self.servers).filter(|(_, server)| server.is_off);
            let cluster =
                Cluster { lock: self.lock.clone(), servers_down: off.map(|(name, _)| (*name).to_owned()).collect() };
            for at in 0..NAMES.len() {
                self.turn(at, &cluster);
            }
        }
    }

    /// Lets the server with the index `at` decide and perform one step.
    fn turn(&mut self, at: usize, cluster: &Cluster) {
        let server = &mut self.servers[at];
        let time = self.now;
        if server.is_off || server.up_at > time {
            return;
        }

        // node-agent is restarted now and then.
        if self.rng.next().is_multiple_of(50) {
            server.renewal = Renewal::default();
        }

        let now = UnixTime::from_secs(time + server.clock_ahead_secs);
        let certificates = &server.certificates;
        let attempt = server.attempt;
        let facts = Facts {
            name: NAMES[at],
            role: Role::Server,
            certificates,
            attempt,
            now,
            since_boot: Time::from_secs(time),
        };

        let answer = if self.rng.next().is_multiple_of(10) { Err("timeout".into()) } else { Ok(cluster.clone()) };
        let mut answers = Answers { is_clock_confirmed: server.clock_ahead_secs < 3600, cluster: answer };
        match server.renewal.step(&facts, &mut answers) {
            Step::Idle | Step::Wait(_) => {}
            Step::Finish => server.attempt = None,
            Step::Release(lock) => drop(self.change_lock(&lock, None)),
            Step::Restart { lock, attempt } => {
                if let Some(lock) = lock {
                    if !self.change_lock(&lock, Some(NAMES[at])) {
                        return;
                    }
                    // node-agent may die after it has taken the lock.
                    if self.rng.next().is_multiple_of(4) {
                        return;
                    }
                }

                assert!(self.servers.iter().all(|other| other.up_at <= time), "two servers restart at once");
                let server = &mut self.servers[at];
                server.attempt = Some(attempt);
                server.up_at = time + 1 + self.rng.next() % 900;
                server.restarts.push((time - ISSUED) / DAY_SECS);
                let leaf = &mut server.certificates.leaves[0];
                if !server.renews_nothing && leaf.validity.not_after < now + DAY * 90 {
                    *leaf = issued(now.secs());
                }
            }
        }
    }

    fn restarts(&self) -> [&[u64]; 3] {
        self.servers.each_ref().map(|server| server.restarts.as_slice())
    }
}

#[test]
fn servers_restart_once_and_one_at_a_time() {
    for seed in 0..100 {
        let mut world = World::new(seed);
        world.now = ISSUED + 304 * DAY_SECS;
        world.servers[1].clock_ahead_secs = seed % 2 * 1000;

        world.run_until(307);
        assert!(world.restarts().iter().all(|days| matches!(days, [304 | 305])), "{:?}", world.restarts());
        assert_eq!(world.lock.holder, None);
        for server in &world.servers {
            assert_eq!(server.attempt, None);
        }
    }
}

#[test]
fn a_lock_holder_that_is_off_delays_the_others_until_the_renewal_is_urgent() {
    let mut world = World::new(1);
    world.servers[2].is_off = true;
    world.change_lock(&Lock::default(), Some("c"));
    world.run_until(370);
    assert_eq!(world.restarts(), [&[351][..], &[351], &[]]);
}

#[test]
fn a_server_whose_clock_is_wrong_waits_until_it_is_right() {
    let mut world = World::new(2);
    world.servers[0].clock_ahead_secs = 400 * DAY_SECS;
    world.run_until(320);
    world.servers[0].clock_ahead_secs = 0;
    world.run_until(330);
    assert_eq!(world.restarts(), [[320], [305], [305]]);
}

#[test]
fn a_restart_that_renews_nothing_is_repeated_ever_more_rarely() {
    let mut world = World::new(3);
    world.servers[0].renews_nothing = true;
    world.run_until(430);
    assert_eq!(world.restarts(), [&[305, 306, 308, 312, 320, 336, 368][..], &[305], &[305]]);
    assert_eq!(world.lock.holder, None);
}

#[test]
fn a_file_that_is_never_renewed_does_not_delay_the_others() {
    let mut world = World::new(4);
    let stale = issued(ISSUED - 600 * DAY_SECS);
    world.servers[0].certificates.leaves.push(stale);
    world.servers[0].attempt =
        Some(Attempt { at: UnixTime::from_secs(world.now), expiry: stale.validity.not_after, count: 9 });
    for server in &mut world.servers[1..] {
        server.certificates.leaves.clear();
    }

    world.run_until(306);
    assert_eq!(world.restarts()[0].first(), Some(&305));
}

#[test]
fn an_agent_restarts_while_a_server_answers_or_after_the_expiry() {
    let certificates = Certificates { leaves: vec![issued(ISSUED)], authorities: Vec::new() };
    let step = |day: u64, attempt, answer| {
        let now = UnixTime::from_secs(ISSUED + day * DAY_SECS);
        let facts =
            Facts { name: "d", role: Role::Agent, certificates: &certificates, attempt, now, since_boot: Time::ZERO };
        Renewal::default().step(&facts, &mut Answers { is_clock_confirmed: true, cluster: answer })
    };
    let refused = || Err("refused".into());

    assert_eq!(step(304, None, refused()), Step::Idle);
    assert_eq!(step(360, None, refused()), Step::Wait(Obstacle::NoAnswer("refused".into())));
    let found = step(305, None, Ok(Cluster::default()));
    assert!(matches!(found, Step::Restart { lock: None, .. }), "{found:?}");
    let found = step(365, None, refused());
    assert!(matches!(found, Step::Restart { lock: None, .. }), "{found:?}");

    // The clock was ten years ahead at the last attempt.
    let issue_time = UnixTime::from_secs(ISSUED);
    let future = Attempt { at: issue_time + DAY * 3650, expiry: issue_time + DAY * 365, count: 1 };
    let found = step(305, Some(future), Ok(Cluster::default()));
    assert!(matches!(found, Step::Restart { .. }), "{found:?}");
}
