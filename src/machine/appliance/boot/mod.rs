//! The boot of a machine up to a mounted `/var`, as a state machine. It finds the disk, prepares the data partition
//! (`data`), and completes an install (`relocation`) or a reset (`wipe`). The boot can start from every state in which
//! a power cut may leave the disk. If the data cannot be used, the machine runs from memory, and never replaces the
//! node's identity.

mod data;
mod relocation;
mod state;
mod wipe;

use crate::action::{Action, Step};
use crate::facts::{Facts, Marker};
use crate::layout::{CONFIG, DATA, ESP, Guid, NewGuids, partition_path};
use findings::Finding;
use state::Phase;
pub use state::{Boot, Loader, Outcome};
use upkeep::machine_status::Disks;

/// How many times the boot waits 100 ms for its own disk.
const MAX_DISK_WAITS: u32 = 300;
/// How many times the first boot waits 100 ms for a twin: a second disk from the same image, which may be on a slow
/// bus.
const TWIN_WAITS: u32 = 50;

impl Boot {
    pub const fn new(loader: Loader, guids: NewGuids) -> Boot {
        let phase = Phase::FindDisk { waits: 0 };
        Boot { loader, guids, phase, boot_disk: None, node_disk: None, read_only_cause: None, problems: Vec::new() }
    }

    /// Makes the boot run from memory for this reason, without a write to any disk.
    pub fn without_writes(self, cause: String) -> Boot {
        Boot { read_only_cause: Some(cause), ..self }
    }

    /// Takes the result of the previous step, which is `Ok` at first, and returns the next step.
    pub fn next(&mut self, facts: &Facts, result: base::Result<()>) -> Step<Outcome> {
        match self.phase.clone() {
            Phase::FindDisk { waits } => self.find_disk(facts, waits),
            Phase::AwaitTwin { waits } if waits < TWIN_WAITS => {
                self.perform(Phase::AwaitTwin { waits: waits + 1 }, vec![Action::AwaitDevices])
            }
            Phase::AwaitTwin { .. } => self.choose_disk(facts),
            Phase::Data(phase) => self.advance_data(facts, phase, result),
            Phase::Relocation(phase) => self.advance_relocation(facts, phase, result),
            Phase::Wipe(phase) => self.advance_wipe(facts, phase, result),
            Phase::MoveToVar => match result {
                Ok(()) => Step::Done(Outcome::OnDisk),
                Err(cause) => self.end_in_memory(format!("unable to mount /var: {cause}"), vec![Action::Unmount]),
            },
            Phase::MountReadOnly { cause } if result.is_err() => Step::Done(Outcome::InMemory(cause)),
            Phase::MountReadOnly { .. } if facts.markers.contains_key(&Marker::Installed) => {
                let stick = self.node_disk.clone().unwrap_or_default();
                let cause = format!(
                    "this node has moved from {} to another disk: take the stick out, and reboot",
                    stick.display()
                );
                self.end_in_memory(cause, vec![Action::Unmount])
            }
            Phase::MountReadOnly { cause } if facts.markers.contains_key(&Marker::Wiping) => {
                self.interrupt_reset(cause)
            }
            Phase::MountReadOnly { cause } => {
                self.end_in_memory(cause, vec![Action::CopyNodeToMemory, Action::Unmount])
            }
            Phase::Ending(outcome) => Step::Done(outcome),
        }
    }

    /// The machine's own disks, once they are found.
    pub fn disks(&self) -> Option<Disks> {
        let boot = self.boot_disk.clone()?;
        let node = self.node_disk.clone()?;
        let [esp, config, data] = [ESP, CONFIG, DATA].map(|number| partition_path(&node, number));
        Some(Disks { boot, node, esp, config, data })
    }

    /// What the owner should know, besides the outcome.
    pub fn problems(&self) -> &[Finding] {
        &self.problems
    }

    fn find_disk(&mut self, facts: &Facts, waits: u32) -> Step<Outcome> {
        match facts.disks_with_esp(self.loader.esp).first() {
            None if self.loader.esp.is_some() && waits < MAX_DISK_WAITS => {
                self.perform(Phase::FindDisk { waits: waits + 1 }, vec![Action::AwaitDevices])
            }
            Some(_) if facts.has_slow_bus && self.loader.esp.is_some_and(Guid::is_of_image) => {
                self.perform(Phase::AwaitTwin { waits: 1 }, vec![Action::AwaitDevices])
            }
            _ => self.choose_disk(facts),
        }
    }

    fn choose_disk(&mut self, facts: &Facts) -> Step<Outcome> {
        let cause = match facts.disks_with_esp(self.loader.esp).as_slice() {
            [disk] => {
                self.boot_disk = Some(disk.path.clone());
                return self.prepare_data(disk);
            }
            [] => "unable to find the disk that this machine has booted from: plug it into another port".to_owned(),
            twins => {
                let names: Vec<_> = twins.iter().map(|disk| disk.path.display().to_string()).collect();
                let advice = if self.loader.esp.is_some_and(Guid::is_of_image) {
                    "are new disks from clusteros.img: take one out for the first boot"
                } else {
                    "are copies of one disk: take one out, and write it anew from clusteros.img"
                };
                format!("{} {advice}", names.join(" and "))
            }
        };
        self.end_in_memory(cause, Vec::new())
    }
}
