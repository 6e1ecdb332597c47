//! Runs the election on a simulated LAN, with the kernel's ARP and lifetimes, partitions, loss, hangs and crashes.

use super::election::{Action, Election, LIFETIME_SECS, Owner, TICK};
use super::frame::{Claim, Fitness, Frame, Intent, Mac};
use base::Time;
use base::rng::{Rng, SplitMix64};

const TICK_MS: u64 = TICK.as_millis() as u64;
const STEP_MS: u64 = 25;
/// Linux rounds the timer that removes an address.
const MAX_EXPIRY_DELAY_MS: usize = 500;
const TAKEOVER_MS: u64 = 5000;
const SEEDS: u64 = 200;

struct Host {
    /// `None` while no agent runs.
    election: Option<Election>,
    fitness: Fitness,
    is_hung: bool,
    next_tick: u64,
    inbox: Vec<Frame>,
    /// When the kernel removes the address.
    expiry: u64,
    /// The host's side of the partition.
    side: usize,
    key: u8,
}

struct Lan {
    seed: u64,
    rng: SplitMix64,
    now: u64,
    hosts: Vec<Host>,
    loss: f64,
    /// The host to which a client on each side of a partition sends.
    caches: [Option<usize>; 2],
}

fn mac(at: usize) -> Mac {
    [at as u8; 6]
}

impl Lan {
    /// One LAN for each seed, whose nodes have started together and have elected a holder. Each comes with the index of
    /// that holder.
    fn all() -> impl Iterator<Item = (Lan, usize)> {
        (0..SEEDS).map(|seed| {
            let mut rng = SplitMix64(seed);
            let count = 2 + rng.below(5);
            let host = |at| Host {
                election: Some(Election::new(mac(at))),
                fitness: Fitness::Healthy,
                is_hung: false,
                next_tick: rng.below(1000) as u64,
                inbox: Vec::new(),
                expiry: 0,
                side: 0,
                key: 0,
            };
            let hosts = (0..count).map(host).collect();

            let mut lan = Lan { seed, rng, now: 0, hosts, loss: 0.0, caches: [None; 2] };
            let holder = lan.settle(3000 + seed * STEP_MS % 1000);
            (lan, holder)
        })
    }

    fn holders(&self, side: usize) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| self.hosts[*at].side == side && self.hosts[*at].expiry > self.now).collect()
    }

    /// The only holder of a side, which its client must know.
    fn holder(&self, side: usize) -> usize {
        assert_eq!(self.holders(side), Vec::from_iter(self.caches[side]), "seed {}", self.seed);
        self.caches[side].expect("a holder")
    }

    /// Lets time pass in which two hosts must never have the address at once. Returns the holder.
    fn settle(&mut self, ms: u64) -> usize {
        for _ in 0..ms / STEP_MS {
            self.run(STEP_MS);
            assert!(self.holders(0).len() <= 1, "seed {}: two holders at {}", self.seed, self.now);
        }
        self.holder(0)
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.now += STEP_MS;
            // All hosts decide before any frame arrives, so frames cross each other.
            let mut actions = Vec::new();
            for (at, host) in self.hosts.iter_mut().enumerate().filter(|(_, host)| !host.is_hung) {
                let inbox = std::mem::take(&mut host.inbox);
                let Some(election) = &mut host.election else { continue };
                let mut own: Vec<_> =
                    inbox.into_iter().flat_map(|frame| election.receive(Time::from_millis(self.now), frame)).collect();
                if self.now >= host.next_tick {
                    host.next_tick = self.now + TICK_MS;
                    own.extend(election.tick(Time::from_millis(self.now), host.fitness));
                }
                actions.extend(own.into_iter().map(|action| (at, election.fitness(), action)));
            }

            for (at, fitness, action) in actions {
                let lifetime = u64::from(LIFETIME_SECS) * 1000 + self.rng.below(MAX_EXPIRY_DELAY_MS) as u64;
                match action {
                    Action::Assign => self.hosts[at].expiry = self.now + lifetime,
                    Action::Remove => self.hosts[at].expiry = 0,
                    Action::Send(intent) => self.broadcast(at, fitness, intent),
                }
            }
        }
    }

    fn broadcast(&mut self, from: usize, fitness: Fitness, intent: Intent) {
        let Host { side, key, .. } = self.hosts[from];
        if intent == Intent::Hold {
            self.caches[side] = Some(from);
        }

        for to in (0..self.hosts.len()).filter(|to| *to != from) {
            let host = &mut self.hosts[to];
            if host.side != side || self.rng.fraction() < self.loss {
                continue;
            }

            let claim = Claim { mac: mac(from), name: String::new(), fitness, intent };
            if host.key == key {
                host.inbox.push(Frame::Claim(claim));
            } else if intent == Intent::Bid {
                host.inbox.push(Frame::StrangeBid(fitness));
            } else if intent == Intent::Hold {
                host.inbox.push(Frame::InUse(mac(from)));
            }
            // The kernel of a host that has the address answers the probe, even if the agent there hangs.
            if intent != Intent::Hold && host.expiry > self.now {
                self.hosts[from].inbox.push(Frame::InUse(mac(to)));
            }
        }
    }

    fn restart(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.election = Some(Election::new(mac(at)));
        host.is_hung = false;
        host.expiry = 0;
        host.inbox = Vec::new();
    }
}

#[test]
fn a_holder_that_hangs_crashes_or_loses_power_is_replaced_and_does_not_take_the_address_back() {
    for (mut lan, old) in Lan::all() {
        let host = &mut lan.hosts[old];
        // A hang, a crash of the agent, or a loss of power.
        match lan.seed % 3 {
            0 => host.is_hung = true,
            1 => host.election = None,
            _ => {
                host.election = None;
                host.expiry = 0;
            }
        }

        let new = lan.settle(TAKEOVER_MS);
        assert_ne!(new, old, "seed {}", lan.seed);

        if lan.hosts[old].is_hung {
            lan.hosts[old].is_hung = false;
        } else {
            lan.restart(old);
        }
        assert_eq!(lan.settle(8000), new, "seed {}", lan.seed);
    }
}

#[test]
fn a_hang_of_any_length_never_makes_two_holders() {
    for (mut lan, old) in Lan::all() {
        lan.hosts[old].is_hung = true;
        lan.run(lan.seed * STEP_MS);
        lan.hosts[old].is_hung = false;
        lan.settle(2000);
    }
}

#[test]
fn an_unfit_holder_hands_over_at_once_unless_no_node_is_fitter() {
    for (mut lan, old) in Lan::all() {
        // Any fitness below `Healthy`.
        lan.hosts[old].fitness = Fitness::ALL[lan.rng.below(5)];
        let new = lan.settle(TICK_MS + 3 * STEP_MS);
        assert_ne!(new, old, "seed {}", lan.seed);

        for (at, host) in lan.hosts.iter_mut().enumerate() {
            if at != new {
                host.fitness = Fitness::K3sDown;
            }
        }
        lan.settle(TICK_MS);
        lan.hosts[new].fitness = Fitness::K3sDown;
        assert_eq!(lan.settle(5000), new, "seed {}", lan.seed);
    }
}

#[test]
fn the_nodes_leave_the_address_to_a_foreign_host_until_it_is_gone() {
    for (mut lan, old) in Lan::all() {
        let foreign = (old + 1) % lan.hosts.len();
        lan.hosts[foreign].election = None;
        lan.hosts[foreign].expiry = u64::MAX;
        lan.run(8000);

        for _ in 0..40 {
            assert_eq!(lan.holders(0), [foreign], "seed {}", lan.seed);
            lan.run(TICK_MS);
        }
        for election in lan.hosts.iter().flat_map(|host| &host.election) {
            assert_eq!(election.owner(), Some(Owner::Foreign(mac(foreign))), "seed {}", lan.seed);
        }

        lan.hosts[foreign].expiry = 0;
        lan.settle(TAKEOVER_MS);
    }
}

#[test]
fn a_holder_with_another_key_yields_only_if_it_alone_is_isolated() {
    for (mut lan, old) in Lan::all() {
        lan.hosts[old].key = 1;
        assert_eq!(lan.settle(10_000), old, "seed {}", lan.seed);

        for host in &mut lan.hosts {
            host.fitness = Fitness::Isolated;
        }
        lan.hosts[old].fitness = Fitness::Healthy;
        lan.settle(4000);
        lan.hosts[old].fitness = Fitness::Isolated;
        assert_eq!(lan.settle(2000), old, "seed {}", lan.seed);

        for host in lan.hosts.iter_mut().filter(|host| host.key == 0) {
            host.fitness = Fitness::Healthy;
        }
        assert_ne!(lan.settle(10_000), old, "seed {}", lan.seed);
    }
}

#[test]
fn after_any_faults_each_side_has_one_holder_which_is_the_fittest_and_stays() {
    for (mut lan, _) in Lan::all() {
        for _ in 0..4 {
            lan.loss = lan.rng.fraction() / 2.0;
            for _ in 0..8 {
                let at = lan.rng.below(lan.hosts.len());
                let pause = lan.rng.below(3000);
                let host = &mut lan.hosts[at];
                // A hang or its end, a crash, a change of sides, a new fitness, the end of all partitions and hangs, or
                // a restart.
                match lan.rng.below(7) {
                    0 => host.is_hung = !host.is_hung,
                    1 => host.election = None,
                    2 => host.side ^= 1,
                    3 => host.fitness = Fitness::ALL[1 + lan.rng.below(5)],
                    4 => {
                        for host in &mut lan.hosts {
                            host.side = 0;
                            host.is_hung = false;
                        }
                    }
                    _ => lan.restart(at),
                }
                lan.run(pause as u64);
            }

            lan.loss = 0.0;
            lan.run(2 * TAKEOVER_MS);
            for side in 0..2 {
                let runs = |host: &&Host| host.side == side && !host.is_hung && host.election.is_some();
                let Some(best) = lan.hosts.iter().filter(runs).map(|host| host.fitness).max() else {
                    assert!(lan.holders(side).is_empty(), "seed {}", lan.seed);
                    continue;
                };
                let holder = lan.holder(side);
                lan.run(3000);
                assert_eq!(lan.holder(side), holder, "seed {}", lan.seed);
                assert_eq!(lan.hosts[holder].fitness, best, "seed {}", lan.seed);
            }
        }
    }
}
