//! The state of a boot, and the ways in which it ends early.

use std::path::PathBuf;

use crate::action::{Action, Step};
use crate::facts::{Disk, Facts};
use crate::layout::{DATA, Guid, NewGuids};
use findings::Finding;

/// What the boot loader has told the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loader {
    /// The PARTUUID of the ESP from which the boot loader was started. A label would be ambiguous, because a second
    /// disk may have the same one.
    pub esp: Option<Guid>,
    /// Whether the boot loader counts this boot as an attempt of a new image.
    pub is_trial: bool,
}

impl Loader {
    /// Reads the arguments that `images/appliance/disk/grub.cfg` gives the kernel; `None` if GRUB has not started the
    /// kernel.
    pub fn from_arguments(command_line: &str) -> Option<Loader> {
        let esp = command_line.split_whitespace().find_map(|word| word.strip_prefix("clusteros.esp="))?;
        let is_trial = command_line.split_whitespace().any(|word| word == "clusteros.trial");
        Some(Loader { esp: Guid::parse(esp), is_trial })
    }
}

/// How the boot ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The data partition is mounted on `/var`.
    OnDisk,
    /// `/var` stays in memory, for this reason.
    InMemory(String),
    /// The machine must reboot, for this reason. A new image that lacks a driver then uses up a boot attempt, instead
    /// of running without the node's data.
    Reboot(String),
}

/// The step whose result the state machine expects.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    FindDisk { waits: u32 },
    AwaitTwin { waits: u32 },
    Data(DataPhase),
    Relocation(RelocationPhase),
    Wipe(WipePhase),
    MoveToVar,
    MountReadOnly { cause: String },
    Ending(Outcome),
}

/// The state machine of the boot.
#[derive(Clone, Debug)]
pub struct Boot {
    pub(super) loader: Loader,
    pub(super) guids: NewGuids,
    pub(super) phase: Phase,
    /// The disk from which the firmware has booted.
    pub(super) boot_disk: Option<PathBuf>,
    /// The disk that has the node, as far as the boot knows by now.
    pub(super) node_disk: Option<PathBuf>,
    /// Why the data partition must not be written to.
    pub(super) read_only_cause: Option<String>,
    pub(super) problems: Vec<Finding>,
}

impl Boot {
    pub(super) fn perform(&mut self, phase: Phase, actions: Vec<Action>) -> Step<Outcome> {
        self.phase = phase;
        Step::Perform(actions)
    }

    /// Gives up on writing to the data partition. The node runs from memory, and keeps its identity if its files can be
    /// read.
    pub(super) fn run_from_memory(&mut self, disk: &Disk, cause: String) -> Step<Outcome> {
        if self.loader.is_trial {
            return Step::Done(Outcome::Reboot(cause));
        }
        self.perform(Phase::MountReadOnly { cause }, vec![Action::MountReadOnly(disk.partition_path(DATA))])
    }

    /// Ends the boot without the data partition, after these actions.
    pub(super) fn end_in_memory(&mut self, cause: String, actions: Vec<Action>) -> Step<Outcome> {
        let outcome = if self.loader.is_trial { Outcome::Reboot(cause) } else { Outcome::InMemory(cause) };
        self.perform(Phase::Ending(outcome), actions)
    }

    /// The disk with the node, or the end of the boot if it has vanished.
    pub(super) fn node_disk<'a>(&mut self, facts: &'a Facts) -> Result<&'a Disk, Step<Outcome>> {
        let path = self.node_disk.clone().unwrap_or_default();
        if let Some(disk) = facts.disk(&path) {
            return Ok(disk);
        }
        let cause = format!("{} has vanished during the boot: check its cable and its port", path.display());
        Err(self.end_in_memory(cause, Vec::new()))
    }
}

/// The pending step in the preparation of the data partition.
#[derive(Clone, Copy, Debug)]
pub(super) enum DataPhase {
    RestoreTable,
    AddPartition,
    Overwrite,
    Format,
    Check,
    Grow,
    Mount,
    Resize,
}

/// The pending step in the move from the stick to a disk. The path is that of the target disk.
#[derive(Clone, Debug)]
pub(super) enum RelocationPhase {
    FindTarget { waits: u32 },
    Copy(PathBuf),
    Commit(PathBuf),
    MakeBootable(PathBuf),
    CheckTarget(PathBuf),
    EmptyStick(PathBuf),
    LeaveStick(PathBuf),
    StayOnStick,
    ForgetInstall,
}

/// The pending step of a reset.
#[derive(Clone, Copy, Debug)]
pub(super) enum WipePhase {
    /// Resets the partition `config`.
    Config,
    /// Renames the marker of the reset to commit it, or removes the marker to cancel it.
    Marker,
    /// Overwrites the node's secrets.
    Secrets,
    /// Gives the data partition this GPT name, which orders the remaining steps.
    Table(&'static str),
}
