//! The part of the boot that performs `node-agent reset`.
//!
//! A marker on the data partition makes the next boot repeat the steps after a power cut. Overwriting and formatting
//! destroy that marker, so the partition first gets a GPT name that orders them. The rest is like a first boot.
//!
//! Each secret file that was ever replaced may have left a copy in any free block. So a machine that leaves its cluster
//! overwrites the whole partition. One that rejoins keeps those secrets anyway.

use std::fmt::Display;

use super::state::{Boot, Outcome, Phase, WipePhase};
use crate::action::{Action, Step, write_table};
use crate::facts::{Disk, Facts, Marker};
use crate::layout::{CLEARING_NAME, CONFIG, DATA, ERASING_NAME, UNFORMATTED_NAME};
use crate::reset::leaves_cluster;
use findings::{Finding, Kind, Severity};

impl Boot {
    /// Makes the mounted data partition `/var`, unless it is to be wiped.
    pub(super) fn use_mounted_data(&mut self, facts: &Facts) -> Step<Outcome> {
        if facts.markers.contains_key(&Marker::Wiping) {
            return self.perform(Phase::Wipe(WipePhase::Secrets), vec![Action::OverwriteSecrets, Action::Sync]);
        }
        match facts.markers.get(&Marker::Reset) {
            None => self.perform(Phase::MoveToVar, vec![Action::MoveToVar]),
            Some(node_yaml) if node_yaml.is_empty() => self.cancel_reset("its order cannot be read"),
            Some(node_yaml) => {
                let config = crate::layout::partition_path(&self.node_disk.clone().unwrap_or_default(), CONFIG);
                let announcement = Action::Announce("resetting this machine".to_owned());
                self.perform(
                    Phase::Wipe(WipePhase::Config),
                    vec![announcement, Action::ResetConfig(config, node_yaml.clone())],
                )
            }
        }
    }

    pub(super) fn advance_wipe(&mut self, facts: &Facts, phase: WipePhase, result: base::Result<()>) -> Step<Outcome> {
        let disk = match self.node_disk(facts) {
            Ok(disk) => disk,
            Err(end) => return end,
        };

        match (phase, result) {
            (WipePhase::Config, Ok(())) => {
                let commit = vec![Action::RenameMarker(Marker::Reset, Marker::Wiping), Action::Sync];
                self.perform(Phase::Wipe(WipePhase::Marker), commit)
            }
            (WipePhase::Config, Err(cause)) => self.cancel_reset(&format!("the partition config: {cause}")),
            (WipePhase::Marker, Ok(())) => self.use_mounted_data(facts),
            (WipePhase::Secrets, result) => {
                if let Err(cause) = result {
                    let key = "the-reset-could-not-overwrite-the-old-keys";
                    let text = format!("the reset could not overwrite the old keys: {cause}; expel the old node");
                    self.problems.push(Finding::from_message(Severity::Warning, Kind::Disk, key, text));
                }
                self.name_partition(disk, next_name(facts))
            }
            (WipePhase::Table(name), Ok(())) if disk.partition(DATA).is_some_and(|data| data.name == name) => {
                self.prepare_data(disk)
            }
            (WipePhase::Table(_), Ok(())) => self.interrupt_reset("the disk does not keep what is written to it"),
            (WipePhase::Marker | WipePhase::Table(_), Err(cause)) => self.interrupt_reset(cause),
        }
    }

    fn name_partition(&mut self, disk: &Disk, name: &'static str) -> Step<Outcome> {
        let Some(mut table) = disk.table().cloned() else { return self.interrupt_reset("the disk has lost its GPT") };
        table.partitions.entry(DATA).and_modify(|partition| name.clone_into(&mut partition.name));
        match write_table(disk, &table) {
            Ok(writes) => self.perform(Phase::Wipe(WipePhase::Table(name)), [vec![Action::Unmount], writes].concat()),
            Err(cause) => self.interrupt_reset(cause),
        }
    }

    /// Cancels the reset. The node stays: its data is still intact, and includes the last good node.yaml.
    fn cancel_reset(&mut self, cause: &str) -> Step<Outcome> {
        let text = format!("unable to reset this machine: {cause}; it keeps its data: repeat 'node-agent reset'");
        self.problems.push(Finding::from_message(Severity::Error, Kind::Disk, "unable-to-reset-this-machine", text));
        self.perform(Phase::Wipe(WipePhase::Marker), vec![Action::RemoveMarker(Marker::Reset), Action::Sync])
    }

    /// Ends the boot without a node, because the reset may have overwritten some of the old node's keys.
    pub(super) fn interrupt_reset(&mut self, cause: impl Display) -> Step<Outcome> {
        let cause = format!("unable to complete the reset: {cause}; the next boot tries again");
        self.end_in_memory(cause, vec![Action::Unmount])
    }
}

/// The GPT name that orders the rest of the reset which the markers describe.
fn next_name(facts: &Facts) -> &'static str {
    if facts.markers.contains_key(&Marker::Erase) {
        ERASING_NAME
    } else if facts.markers.get(&Marker::Wiping).is_none_or(|node_yaml| leaves_cluster(node_yaml)) {
        CLEARING_NAME
    } else {
        UNFORMATTED_NAME
    }
}
