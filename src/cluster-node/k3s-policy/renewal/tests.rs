//! Simulates three servers around the expiry of their certificates. A certificate is valid for 365 days: its renewal is
//! due on day 305, and urgent on day 351. `tests/sim/year` has the real lease.

use super::certificates::{Certificate, Certificates, DAY, Validity};
use super::{Attempt, Facts, Obstacle, Step, Surroundings, step};
use crate::Role;
use base::UnixTime;
use base::rng::{Rng, SplitMix64};

const DAY_SECS: u64 = DAY.as_secs();
const TICK_SECS: u64 = 300;
const ISSUED: u64 = 20_000 * DAY_SECS;

fn issued(at: u64) -> Certificate {
    let at = UnixTime::from_secs(at);
    Certificate { file: "leaf", validity: Validity { not_before: at, not_after: at + DAY * 365 } }
}

#[derive(Default)]
struct Server {
    certificates: Certificates,
    attempt: Option<Attempt>,
    clock_ahead_secs: u64,
    /// When its k3s is up again.
    up_at: u64,
    renews_nothing: bool,
    /// The days of its restarts, counted from [`ISSUED`].
    restarts: Vec<u64>,
}

struct Answers {
    is_clock_confirmed: bool,
    kubernetes: base::Result<()>,
    lease: base::Result<()>,
    /// Whether etcd would lose its quorum without this node.
    is_needed: bool,
}

impl Answers {
    fn good() -> Answers {
        Answers { is_clock_confirmed: true, kubernetes: Ok(()), lease: Ok(()), is_needed: false }
    }
}

impl Surroundings for Answers {
    fn is_clock_confirmed(&mut self) -> bool {
        self.is_clock_confirmed
    }

    fn ask_kubernetes(&mut self) -> base::Result<()> {
        self.kubernetes.clone()
    }

    fn take_lease(&mut self, is_overdue: bool) -> base::Result<()> {
        if self.is_needed && !is_overdue { Err("no spare server".into()) } else { self.lease.clone() }
    }
}

struct World {
    servers: [Server; 3],
    has_spare: bool,
    now: u64,
    rng: SplitMix64,
}

impl World {
    fn new(seed: u64) -> World {
        let certificates = || Certificates { leaves: vec![issued(ISSUED)], authorities: Vec::new() };
        let servers = std::array::from_fn(|_| Server { certificates: certificates(), ..Server::default() });
        World { servers, has_spare: true, now: ISSUED + 300 * DAY_SECS, rng: SplitMix64(seed) }
    }

    fn run_until(&mut self, day: u64) {
        while self.now < ISSUED + day * DAY_SECS {
            self.now += TICK_SECS;
            for at in 0..self.servers.len() {
                self.turn(at);
            }
        }
    }

    /// Lets the server with the index `at` decide and perform one step.
    fn turn(&mut self, at: usize) {
        let time = self.now;
        let is_held = self.servers.iter().any(|server| server.up_at > time);
        let server = &mut self.servers[at];
        if server.up_at > time {
            return;
        }

        let now = UnixTime::from_secs(time + server.clock_ahead_secs);
        let facts = Facts { role: Role::Server, certificates: &server.certificates, attempt: server.attempt, now };
        let mut answers = Answers {
            is_clock_confirmed: server.clock_ahead_secs < 3600,
            kubernetes: if self.rng.next().is_multiple_of(10) { Err("timeout".into()) } else { Ok(()) },
            lease: if is_held { Err("held".into()) } else { Ok(()) },
            is_needed: !self.has_spare,
        };
        match step(&facts, &mut answers) {
            Step::Idle | Step::Wait(_) => {}
            Step::Finish => server.attempt = None,
            Step::Restart(attempt) => {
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
        for server in &world.servers {
            assert_eq!(server.attempt, None);
        }
    }
}

#[test]
fn servers_without_a_spare_wait_until_the_renewal_is_urgent() {
    let mut world = World::new(1);
    world.has_spare = false;
    world.run_until(370);
    assert_eq!(world.restarts(), [[351]; 3]);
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
        let facts = Facts { role: Role::Agent, certificates: &certificates, attempt, now };
        step(&facts, &mut Answers { kubernetes: answer, ..Answers::good() })
    };
    let refused = || Err("refused".into());

    assert_eq!(step(304, None, refused()), Step::Idle);
    assert_eq!(step(360, None, refused()), Step::Wait(Obstacle::NoAnswer("refused".into())));
    let found = step(305, None, Ok(()));
    assert!(matches!(found, Step::Restart(_)), "{found:?}");
    let found = step(365, None, refused());
    assert!(matches!(found, Step::Restart(_)), "{found:?}");

    // The clock was ten years ahead at the last attempt.
    let issue_time = UnixTime::from_secs(ISSUED);
    let future = Attempt { at: issue_time + DAY * 3650, expiry: issue_time + DAY * 365, count: 1 };
    let found = step(305, Some(future), Ok(()));
    assert!(matches!(found, Step::Restart(_)), "{found:?}");
}

#[test]
fn a_server_keeps_its_attempt_until_kubernetes_answers() {
    let certificates = Certificates { leaves: vec![issued(ISSUED)], authorities: Vec::new() };
    let now = UnixTime::from_secs(ISSUED);
    let attempt = Some(Attempt { at: now, expiry: now + DAY * 60, count: 1 });
    let facts = Facts { role: Role::Server, certificates: &certificates, attempt, now };

    let mut refused = Answers { kubernetes: Err("refused".into()), ..Answers::good() };
    assert_eq!(step(&facts, &mut refused), Step::Wait(Obstacle::NoAnswer("refused".into())));
    assert_eq!(step(&facts, &mut Answers::good()), Step::Finish);
}
