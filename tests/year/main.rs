//! Ten simulated machines that are left alone: three k3s servers and seven agents, with cluster.yaml, alerts and a
//! channel.
//!
//! The decisions are those of the programs: the findings, alerts, the follower of cluster.yaml, the scheduler, the
//! coordinator and the participant of a rollout, the trial boot, and the renewal of certificates. Gossip, Kubernetes,
//! PID 1, the disk and the boot loader are models. `calendar` says what happens, and `audit` compares the alerts with that.
//!
//! A year has weekly releases, of which a quarter are broken, power cuts, partitions, crashes, a dead disk, an expiring
//! certificate, and each [`calendar::Defect`]. A storm is four days of overlapping faults, rollouts and edits.
//!
//! Each lasting fault must be reported within ten minutes, once a day while it is open and not muted, and when it has
//! ended. Each line of an alert must be true. At the end each machine must have the last good release and the last
//! cluster.yaml.
//!
//! `YEAR_SEED` is the first seed. `YEARS` and `STORMS` are the numbers of runs. A failure prints its seed and its last
//! `YEAR_EVENTS` events, and `--nocapture` shows the totals of each run.

mod alerts;
mod audit;
mod boot;
mod calendar;
mod configuration;
mod health;
mod keeper;
mod kubernetes;
mod machine;
mod participant;
mod workloads;
mod world;

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use calendar::Calendar;
use world::World;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

fn seeds(count: &str, default: u64) -> Range<u64> {
    let first = number("YEAR_SEED").unwrap_or_else(|| RandomState::new().hash_one(()) >> 32);
    first..first + number(count).unwrap_or(default)
}

#[test]
fn a_year_with_nothing_typed() {
    seeds("YEARS", 1).for_each(|seed| World::new(seed, Calendar::year(seed)).run());
}

#[test]
fn storms_of_faults_and_changes_in_each_window() {
    seeds("STORMS", 4).for_each(|seed| World::new(seed, Calendar::storm(seed)).run());
}
