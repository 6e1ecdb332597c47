//! Random stories of two clusters on one network: machines move between them by invitation, are left out and invited
//! again, and whole clusters get a new configured key. The oracle is the owner's list of which machine belongs where.

use std::collections::BTreeSet;
use std::time::Duration;

use clusteros_init::base::rng::Rng;
use clusteros_init::cluster::membership::{Command, Configured, Secret, Standing};

use super::scenario::{Outcome, Scenario, Violation};
use super::steps::ROTATIONS_PER_SUMMARY;
use crate::{MINUTE, number, seed};
use kit::gossip_world::address;

/// The rule that a node brings nothing into a cluster.
const RULE: u8 = 8;
/// The number of stories unless `MOVES_RUNS` gives another one.
const SAMPLE_RUNS: usize = 3;
/// Longer than the backoff with which a node seeks its former peers.
const SEEK_TIME: Duration = Duration::from_secs(25);

#[test]
fn a_node_that_is_invited_changes_no_other_membership_in_its_new_cluster() {
    let first = seed();
    let runs = number("MOVES_RUNS", SAMPLE_RUNS);
    let mut failed = Vec::new();
    for seed in (0..runs as u64).map(|run| first.wrapping_add(run)) {
        let first_key = if seed % 3 > 0 { FirstKey::Same } else { FirstKey::Different };
        if let Err(violation) = Scenario::run(seed, 3, |scenario| Story::begin(scenario, first_key)?.run()) {
            eprintln!("{violation:?}replay it with SWIM_SEED={seed} MOVES_RUNS=1\n");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "{} of {runs} stories break a rule: {failed:?}", failed.len());
}

/// The state that the owner intends for a cluster.
#[derive(Clone, Default)]
struct Home {
    members: Vec<usize>,
    expelled: BTreeSet<usize>,
    /// The machines that have moved away. The stories move none back.
    former: BTreeSet<usize>,
}

/// The first key of the second cluster, compared with that of the first cluster.
#[derive(Clone, Copy, PartialEq)]
pub enum FirstKey {
    Same,
    Different,
}

/// What a cluster does about a machine that has moved away.
#[derive(Clone, Copy, PartialEq)]
pub enum AfterMove {
    Expel,
    Nothing,
}

pub struct Story<'a> {
    scenario: &'a mut Scenario,
    homes: [Home; 2],
}

impl<'a> Story<'a> {
    /// Founds a second cluster of three, with the same first key or with another one.
    pub fn begin(scenario: &'a mut Scenario, first_key: FirstKey) -> Outcome<Story<'a>> {
        // `keepers` are the initial nodes that are not stolen, here all of them. They form the first cluster. The list
        // is emptied, because the scenario's checks assume that its nodes stay in one cluster.
        let first = Home { members: std::mem::take(&mut scenario.keepers), ..Home::default() };
        let mut story = Story { scenario, homes: [first, Home::default()] };
        let key = if first_key == FirstKey::Same { story.scenario.key(0) } else { story.new_key() };
        let founder = story.scenario.cluster.agents.len();
        story.homes[1].members = (0..3).map(|_| story.scenario.cluster.add(&key, founder)).collect();
        story.check()?;
        // Until both clusters have rotated, the key in an invitation to one would be an earlier key of the other.
        if first_key == FirstKey::Same {
            let earlier = story.below(2);
            story.rotate(earlier, 1)?;
            story.rotate(1 - earlier, 1)?;
        }
        Ok(story)
    }

    fn run(mut self) -> Outcome {
        for _ in 0..8 {
            let home = self.below(2);
            match self.below(16) {
                0..8 => {
                    let at = self.member(home);
                    let after_move = if self.below(2) == 0 { AfterMove::Expel } else { AfterMove::Nothing };
                    self.move_away(home, at, after_move)?;
                }
                8 | 9 => self.rotate(home, 1)?,
                10 => self.rotate(home, ROTATIONS_PER_SUMMARY)?,
                11 => {
                    let at = self.member(home);
                    self.scenario.power_off(at);
                    self.scenario.boot(at);
                }
                12 | 13 => self.leave_out(home)?,
                _ => self.rebuild(home)?,
            }
            self.settle()?;
        }
        Ok(())
    }

    fn below(&mut self, limit: usize) -> usize {
        self.scenario.cluster.rng.below(limit)
    }

    fn member(&mut self, home: usize) -> usize {
        let index = self.below(self.homes[home].members.len());
        self.homes[home].members[index]
    }

    fn new_key(&mut self) -> Secret {
        let mut bytes = [0; 32];
        self.scenario.cluster.rng.fill(&mut bytes);
        Secret::new(&bytes).expect("a key")
    }

    fn rotate(&mut self, home: usize, times: usize) -> Outcome {
        let at = self.member(home);
        self.scenario.pass(SEEK_TIME)?;
        self.scenario.rotate_often(at, times)?;
        self.check()
    }

    /// Restarts the machine `at` with the key and the address of `inviter`.
    fn invite(&mut self, at: usize, inviter: usize, key: &Secret) -> Outcome {
        self.scenario.cluster.agents[at].disk.join = vec![address(inviter).ip().to_string()];
        self.scenario.power_off(at);
        match self.scenario.configure(at, key) {
            Configured::New => Ok(()),
            Configured::Older | Configured::Back => Err(Violation::of(RULE, format!("n{at} ignores its invitation"))),
        }
    }

    /// Moves the machine `at` from the cluster `home` to the other one.
    pub fn move_away(&mut self, home: usize, at: usize, after_move: AfterMove) -> Outcome {
        if self.homes[home].members.len() == 1 || self.homes[1 - home].former.contains(&at) {
            return Ok(());
        }
        let inviter = self.member(1 - home);
        self.scenario.cluster.command(inviter, Command::Invite);
        self.invite(at, inviter, &self.scenario.key(inviter))?;
        self.homes[home].members.retain(|other| *other != at);
        self.homes[home].former.insert(at);
        self.homes[1 - home].members.push(at);
        self.check()?;
        let by = self.member(home);
        if after_move == AfterMove::Expel && self.scenario.expel(by, at)? {
            self.homes[home].expelled.insert(at);
        }
        Ok(())
    }

    /// A node joins on each side of a partition, and both sides rotate. The barrier of `near` omits the new node on the
    /// far side, so that node is left out, and has to be invited again. Its own barrier omits the other new node, but
    /// is invalid because its author is left out.
    fn leave_out(&mut self, home: usize) -> Outcome {
        let [near, .., far] = self.homes[home].members[..] else { return Ok(()) };
        let key = self.scenario.key(near);
        self.scenario.partition(&[far], 1);
        let [kept, left_out] = [near, far].map(|inviter| self.scenario.cluster.add(&key, inviter));
        self.scenario.pass(SEEK_TIME)?;
        assert!(self.scenario.rotate(left_out)?);
        assert!(self.scenario.rotate(near)?);
        self.scenario.pass(SEEK_TIME)?;
        self.scenario.repair();
        self.homes[home].members.push(kept);
        self.settle()?;
        self.homes[home].members.push(left_out);
        self.scenario.cluster.command(near, Command::Invite);
        self.invite(left_out, near, &self.scenario.key(near))
    }

    /// Gives every node of a cluster a new configured key.
    fn rebuild(&mut self, home: usize) -> Outcome {
        let key = self.new_key();
        let members = self.homes[home].members.clone();
        for at in &members {
            self.invite(*at, members[0], &key)?;
            let pause = Duration::from_secs(self.below(12) as u64);
            self.scenario.pass(pause)?;
        }
        Ok(())
    }

    /// Checks the clusters before and after the nodes have sought their former peers.
    pub fn settle(&mut self) -> Outcome {
        self.check()?;
        self.scenario.pass(SEEK_TIME)?;
        self.check()
    }

    /// Waits until each cluster has one key and all its tunnels, and refuses exactly the machines that it has expelled.
    fn check(&mut self) -> Outcome {
        let homes = &self.homes;
        self.scenario.within(RULE, 2 * MINUTE, |scenario| {
            homes.iter().find_map(|home| home.members.iter().find_map(|at| home.obstacle(scenario, *at)))
        })
    }
}

impl Home {
    /// How the member `at` differs from the intended state, or `None` if it does not.
    fn obstacle(&self, scenario: &Scenario, at: usize) -> Option<String> {
        let agents = &scenario.cluster.agents;
        let status = scenario.status(at);
        let has_key = status.key == scenario.status(self.members[0]).key && status.waiting.is_none();
        if !has_key || status.standing != Standing::Member || !status.problems().is_empty() {
            return Some(format!("n{at} of {:?} has {status:?}", self.members));
        }
        let is_refused = |other: &usize| agents[at].reconciler.own().expelled.of(scenario.id(*other)).is_some();
        let refused: BTreeSet<usize> = (0..agents.len()).filter(is_refused).collect();
        if refused != self.expelled {
            return Some(format!("n{at} refuses {refused:?}, but its cluster has expelled {:?}", self.expelled));
        }
        let is_missing = |other: &&usize| **other != at && agents[at].device.peer(&agents[**other].key).is_none();
        let other = *self.members.iter().find(is_missing)?;
        let view = |at: usize| {
            let members = agents[at].reconciler.members().unwrap_or_default();
            let listed = Vec::from_iter(members.iter().map(|member| (&member.name, member.status)));
            let refused = Vec::from_iter(agents[at].reconciler.roster().refused());
            format!("n{at} lists {listed:?}, refuses {refused:?}, and has {:?}", scenario.status(at))
        };
        Some(format!("n{at} has no tunnel to n{other}: {}; {}", view(at), view(other)))
    }
}
