//! The part of the boot that moves the node from a stick to the disk that `node-agent install` has prepared.
//!
//! Renaming one marker is the commit: a power cut before it leaves the node on the stick, and one after it on the disk.
//! The disk becomes bootable only after the commit, and the stick is emptied only when the disk is bootable. So there
//! is always exactly one place from which the node can run.

use std::fmt::Display;
use std::path::PathBuf;

use super::state::{Boot, Outcome, RelocationPhase};
use crate::action::{Action, Range, Step};
use crate::facts::{Disk, Facts, Marker};
use crate::layout::{CONFIG, DATA, ESP, SECTOR_BYTES, partition_path};
use findings::{Finding, Kind, Severity, key_of};

/// How many times the boot waits 100 ms for the target disk, which may need another driver than the stick.
const MAX_TARGET_WAITS: u32 = 150;

impl Boot {
    /// Continues with the disk that has the node. The data partition of `disk` is mounted.
    pub(super) fn follow_node(&mut self, facts: &Facts, disk: &Disk) -> Step<Outcome> {
        if self.boot_disk.as_ref() == Some(&disk.path) {
            return self.find_target(facts, 0);
        }
        if facts.markers.contains_key(&Marker::Installed) {
            let cause = format!("this node has moved on from {}: take the stick out, and reboot", disk.path.display());
            return self.end_in_memory(cause, vec![Action::Unmount]);
        }
        self.use_mounted_data(facts)
    }

    pub(super) fn advance_relocation(
        &mut self,
        facts: &Facts,
        phase: RelocationPhase,
        result: base::Result<()>,
    ) -> Step<Outcome> {
        match (phase, result) {
            (RelocationPhase::FindTarget { waits }, _) => self.find_target(facts, waits),
            (RelocationPhase::Copy(target), Ok(())) => {
                let commit = vec![Action::RenameMarker(Marker::Prepared, Marker::Installed), Action::Sync];
                self.relocate(RelocationPhase::Commit(target), commit)
            }
            (RelocationPhase::Copy(target), Err(cause)) => self.abandon(&target, cause),
            // With `MAX_TARGET_WAITS`, the boot does not wait for the target again.
            (RelocationPhase::Commit(_), Ok(())) => self.find_target(facts, MAX_TARGET_WAITS),
            // The rename may or may not be durable, so the next boot may find either marker. Until then neither copy of
            // the node may change.
            (RelocationPhase::Commit(target), Err(cause)) => {
                let target = target.display();
                let cause = format!("unable to move this node to {target}: the stick has failed: {cause}; reboot");
                self.end_in_memory(cause, vec![Action::CopyNodeToMemory, Action::Unmount])
            }
            (RelocationPhase::MakeBootable(target), Ok(())) => self.empty_stick(facts, target),
            (RelocationPhase::MakeBootable(target), Err(cause)) => {
                let name = target.display();
                let key = key_of(format!("this-node-is-on {name} now-which-does-not-boot"));
                let message = format!("this node is on {name} now, which does not boot: {cause}; leave the stick in");
                self.warn_of_install(&key, message);
                self.relocate(RelocationPhase::LeaveStick(target), vec![Action::Unmount])
            }
            // The secrets are overwritten first, because a file cannot be overwritten once it is deleted.
            (RelocationPhase::CheckTarget(target), Ok(())) => {
                let actions = vec![Action::OverwriteSecrets, Action::Sync, Action::DeleteData, Action::Sync];
                self.relocate(RelocationPhase::EmptyStick(target), actions)
            }
            (RelocationPhase::CheckTarget(target), Err(cause)) => {
                let name = target.display();
                let key = key_of(format!("the-data-on {name} is-damaged"));
                let message =
                    format!("the data on {name} is damaged: {cause}; keep the stick, which has an older copy");
                self.warn_of_install(&key, message);
                self.relocate(RelocationPhase::LeaveStick(target), vec![Action::Unmount])
            }
            (RelocationPhase::EmptyStick(target), result) => {
                if let Err(cause) = result {
                    self.warn_of_install(
                        "the-stick-may-still-have-this-node-s-private-key",
                        format!("the stick may still have this node's private key: {cause}; overwrite all of it"),
                    );
                }
                self.relocate(RelocationPhase::LeaveStick(target), vec![Action::Unmount])
            }
            (RelocationPhase::LeaveStick(target), _) => {
                self.node_disk = Some(target);
                match self.node_disk(facts) {
                    Ok(disk) => self.prepare_data(disk),
                    Err(end) => end,
                }
            }
            (RelocationPhase::StayOnStick, _) | (RelocationPhase::ForgetInstall, Ok(())) => {
                self.use_mounted_data(facts)
            }
            (RelocationPhase::ForgetInstall, Err(cause)) => {
                let cause =
                    format!("unable to make a new node on this stick: {cause}; write it anew from clusteros.img");
                self.end_in_memory(cause, vec![Action::Unmount])
            }
        }
    }

    fn relocate(&mut self, phase: RelocationPhase, actions: Vec<Action>) -> Step<Outcome> {
        self.perform(super::state::Phase::Relocation(phase), actions)
    }

    fn warn_of_install(&mut self, key: &str, message: String) {
        self.problems.push(Finding::from_message(Severity::Warning, Kind::Install, key, message));
    }

    /// Looks for the disk that a marker on the stick names, and continues the move where it has stopped.
    fn find_target(&mut self, facts: &Facts, waits: u32) -> Step<Outcome> {
        let pending = [Marker::Installed, Marker::Prepared].into_iter().find(|one| facts.markers.contains_key(one));
        let Some(marker) = pending else { return self.use_mounted_data(facts) };
        let mut targets = facts.disks_with(DATA, facts.named_by(marker));
        targets.retain(|disk| Some(&disk.path) != self.boot_disk.as_ref());

        match (marker, targets.as_slice()) {
            (_, []) if waits < MAX_TARGET_WAITS => {
                self.relocate(RelocationPhase::FindTarget { waits: waits + 1 }, vec![Action::AwaitDevices])
            }
            // The target boots already, so this stick is an old copy of the stick that has completed the install.
            (Marker::Prepared, [target]) if target.is_bootable => self.abandon(&target.path, "it has a node already"),
            (Marker::Prepared, [target]) => self.copy(facts, target),
            (Marker::Prepared, _) => {
                self.warn_of_install(
                    "the-disk-to-install-on-is-missing",
                    "the disk to install on is missing: this node stays on the stick until it is back".to_owned(),
                );
                self.use_mounted_data(facts)
            }
            // In the remaining arms the marker is `Installed`: the move is committed.
            (_, [target]) if target.is_bootable => self.empty_stick(facts, target.path.clone()),
            (_, [target]) => self.make_bootable(facts, target),
            // The stick was emptied, and is in another machine now. It becomes a new node.
            (_, []) if !facts.has_state && !is_same_machine(facts) => {
                let config = partition_path(&self.node_disk.clone().unwrap_or_default(), CONFIG);
                let forget = vec![
                    Action::RecordInstall(config, None),
                    Action::RemoveMarker(Marker::Installed),
                    Action::RemoveMarker(Marker::Machine),
                    Action::Sync,
                ];
                self.relocate(RelocationPhase::ForgetInstall, forget)
            }
            _ => {
                let cause = "this node was moved to a disk that is missing: put it back, and boot from this stick once \
                             more; for a new node, write the stick anew from clusteros.img";
                self.end_in_memory(cause.to_owned(), vec![Action::Unmount])
            }
        }
    }

    fn copy(&mut self, facts: &Facts, target: &Disk) -> Step<Outcome> {
        let actions = vec![
            Action::Announce(format!("moving this node to {}", target.path.display())),
            Action::Format(target.partition_path(DATA)),
            Action::CopyData(target.partition_path(DATA)),
            Action::Flush(target.path.clone()),
            // The copy is checked, because a disk may lose writes without an error, and after the commit the stick no
            // longer runs the node.
            Action::Check(target.partition_path(DATA)),
            Action::WriteMarker(Marker::Machine, facts.machine_ids.iter().map(|id| format!("{id}\n")).collect()),
            Action::Sync,
        ];
        self.relocate(RelocationPhase::Copy(target.path.clone()), actions)
    }

    /// Gives up the move, and leaves the node on the stick. [`Marker::Failed`] keeps an installing unit from installing
    /// and rebooting again.
    fn abandon(&mut self, target: &std::path::Path, cause: impl Display) -> Step<Outcome> {
        let name = target.display();
        let key = key_of(format!("unable-to-move-this-node-to {name}"));
        self.warn_of_install(&key, format!("unable to move this node to {name}: {cause}; it stays on the stick"));
        self.relocate(
            RelocationPhase::StayOnStick,
            vec![Action::RenameMarker(Marker::Prepared, Marker::Failed), Action::Sync],
        )
    }

    /// Copies the boot sector of the ESP to the target. The install has left that sector out.
    fn make_bootable(&mut self, facts: &Facts, target: &Disk) -> Step<Outcome> {
        let stick = match self.node_disk(facts) {
            Ok(stick) => stick,
            Err(end) => return end,
        };

        let boot_sector = match (stick.partition(ESP), target.partition(ESP)) {
            (Some(from), Some(to)) => vec![Range { from: from.offset(), to: to.offset(), bytes: SECTOR_BYTES }],
            _ => Vec::new(),
        };
        let copy = Action::CopyRanges(stick.path.clone(), target.path.clone(), boot_sector);
        self.relocate(
            RelocationPhase::MakeBootable(target.path.clone()),
            vec![copy, Action::Flush(target.path.clone())],
        )
    }

    fn empty_stick(&mut self, facts: &Facts, target: PathBuf) -> Step<Outcome> {
        if !facts.has_state {
            return self.relocate(RelocationPhase::LeaveStick(target), vec![Action::Unmount]);
        }
        // The data on the target is checked first. If it is damaged, the stick keeps its copy.
        let check = Action::Check(partition_path(&target, DATA));
        self.relocate(RelocationPhase::CheckTarget(target), vec![check])
    }
}

/// Whether this is the machine on which the stick has installed its node. In any other machine the stick becomes a new
/// node.
fn is_same_machine(facts: &Facts) -> bool {
    let stored = facts.markers.get(&Marker::Machine).map_or("", String::as_str);
    stored.lines().any(|line| facts.machine_ids.iter().any(|id| id == line))
}
