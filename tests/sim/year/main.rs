//! Simulated clusters of one, two, three and ten machines, with k3s, cluster.yaml, alerts and a channel.
//!
//! The decisions are those of the programs: the findings, alerts, the maintenance lease, the follower of cluster.yaml,
//! the scheduler, the coordinator and the participant of a rollout, the trial boot, the soak, the keeper and the judge
//! of k3s, and the renewal of certificates. Gossip, Kubernetes, PID 1, the disk and the boot loader are models.
//! `calendar` says what happens, and `audit` compares what the machines do and say with that.
//!
//! A year has weekly releases, of which a third have a [`release::Flaw`], good and wrong [edits](owner::Edit), power
//! cuts, partitions, crashes, outages of a NAS, a dead disk, an expiring certificate, a machine that is off in each
//! window, one with a window of its own, and each [`calendar::Defect`]. The images rename a unit each month, and some
//! spoil data for good. The owner types each command that a post (a message of the alerts) names. A storm is four days
//! in which these overlap. In a year with [chores](chores::Chore), each machine has other units and a long soak, and the
//! owner rolls back needlessly and repairs services. `scenes` has short scripts on the same world.
//!
//! After each event, four things must hold. At most one machine has run a change that fails within its trial. No change
//! has cost etcd its quorum. No machine has begun an upgrade outside of its window unasked. On each machine, exactly
//! the keys of the newest version that has reached it log in. `audit/changes.rs` has the exceptions of
//! `src/design/automation.md`.
//!
//! Each lasting fault must be reported within ten minutes, once a day while it is open and not muted, and when it has
//! ended. Each line of an alert must be true. At the end each machine must have the last good release and the last
//! cluster.yaml. One more good release must then reach every machine within two windows, or else by a command that a
//! post has named. `audit/progress.rs` checks after each window that no machine is passed over in silence.
//!
//! `YEAR_SEED` is the first seed. `YEARS` and `STORMS` are the numbers of runs. A failure prints its seed and its last
//! `YEAR_EVENTS` events, and `--nocapture` shows the totals of each run.

mod alerts;
mod audit;
mod binary;
mod boot;
mod calendar;
mod chores;
mod command;
mod configuration;
mod harm;
mod health;
mod keeper;
mod kubernetes;
mod lease;
mod machine;
mod owner;
mod participant;
mod release;
mod scenes;
mod script;
mod soak;
mod workloads;
mod world;

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use calendar::{Calendar, LARGE, SMALL};
use world::World;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

fn seeds(count: &str, default: u64) -> Range<u64> {
    let first = number("YEAR_SEED").unwrap_or_else(|| RandomState::new().hash_one(()) >> 32);
    first..first + number(count).unwrap_or(default)
}

#[test]
fn a_year_of_ten_machines() {
    seeds("YEARS", 1).for_each(|seed| World::new(seed, Calendar::year(seed, LARGE)).run());
}

#[test]
fn a_year_of_a_small_cluster() {
    seeds("YEARS", 1).for_each(|seed| World::new(seed, Calendar::year(seed, SMALL[seed as usize % SMALL.len()])).run());
}

#[test]
fn a_year_with_chores() {
    seeds("YEARS", 1).for_each(|seed| World::new(seed, Calendar::with_chores(seed)).run());
}

#[test]
fn storms_on_ten_machines() {
    seeds("STORMS", 2).for_each(|seed| World::new(seed, Calendar::storm(seed, LARGE)).run());
}

#[test]
fn storms_on_each_small_cluster() {
    for seed in seeds("STORMS", 1) {
        SMALL.into_iter().for_each(|shape| World::new(seed, Calendar::storm(seed, shape)).run());
    }
}
