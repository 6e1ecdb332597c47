//! What the node remembers about its snapshot, and about the trial run of a new program.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::AtomicI32;

use crate::reexec::Invocation;
use crate::reexec::saved_state::{SavedNode, spawn_key_of};
use base::Time;
use sys::Errno;
use sys::program::snapshot_memfd::{SnapshotFile, SpawnRecord};
use sys::spawn::failure::Failure;
use units::control::TrialRun;
use units::unit::{self, Role, SpawnError, UnitId};

/// The state of the snapshot and of a re-exec.
#[derive(Default)]
pub struct Reexec {
    pub call: Invocation,
    /// The path of `logd`, if it was found.
    pub logd: Option<String>,
    /// The memfd that holds the snapshot. After a re-exec it is the inherited one. `None` if there is none yet.
    pub store: Option<SnapshotFile>,
    /// Whether the fault handler is set up, so that after a crash the next program continues from `store`.
    pub armed: bool,
    /// Set if the last snapshot could not be saved.
    pub snapshot_error: Option<SnapshotError>,
    /// The content of the last snapshot; `None`: the next one is written whole.
    pub last_snapshot: Option<LastSnapshot>,
    /// The buffer for the text of the next snapshot.
    pub text: String,
    /// The generation of the table whose files are in the store.
    pub files: Option<u64>,
    /// The trial run of a new program.
    pub trial: Option<Candidate>,
    /// The new program has confirmed that it can continue from our snapshot.
    pub trial_passed: bool,
}

/// The content of the last snapshot, for finding what has changed since.
pub struct LastSnapshot {
    /// The state machine's count of changes to the order of its units. If it changes, a full snapshot is written.
    pub order: u64,
    /// The change counters of the notify sockets and of the log pipes.
    pub sockets_and_pipes: (u32, u32),
    /// The state of the node without the state machine, processes, sockets and pipes.
    pub node: SavedNode,
    /// The size of the last full snapshot, and of the changes appended since, in bytes.
    pub whole: usize,
    pub added: usize,
}

/// Why the last snapshot could not be saved, and when to try again.
pub struct SnapshotError {
    pub errno: Errno,
    pub retry_at: Time,
}

/// A new program during its trial run, in which it checks whether it can continue from our snapshot.
pub struct Candidate {
    pub trial: TrialRun,
    /// The memfd from which the new program reads the snapshot, and to which it writes its answer.
    pub store: SnapshotFile,
    /// Its exec pipe, until the exec has succeeded or failed.
    pub exec: Option<OwnedFd>,
}

impl Candidate {
    /// Records the result of its exec, once that is known.
    pub fn read_exec_outcome(&mut self) {
        let Some(exec) = &self.exec else { return };
        let mut reports = sys::spawn::StartReports::default();
        let Some(outcome) = sys::spawn::exec_outcome(exec, None, &mut reports) else { return };

        self.exec = None;
        if let Err(Failure { stage, errno, detail }) = outcome {
            self.trial.not_run(&SpawnError { stage, errno: unit::Errno(errno), detail, runner: None });
        }
    }
}

impl Reexec {
    /// The path of `initctl`, if it is installed beside `logd`.
    pub fn initctl(&self) -> Option<String> {
        Some(format!("{}initctl", self.logd.as_deref()?.strip_suffix("logd")?))
    }

    /// Where the kernel writes the pid and the pidfd of the next process before it runs; `None` before the first
    /// snapshot.
    pub fn spawn_record(&self, unit: UnitId, role: Role) -> Option<(&SpawnRecord, &AtomicI32)> {
        self.store.as_ref().map(|store| (store.spawn_record(spawn_key_of(unit, role)), store.spawn_pidfd()))
    }

    /// The descriptor to poll, if there is one.
    pub fn descriptor(&self) -> Option<RawFd> {
        self.trial.as_ref().and_then(|candidate| candidate.exec.as_ref()).map(AsRawFd::as_raw_fd)
    }

    /// When to call [`super::Node::advance_reexec`] at the latest.
    pub fn deadline(&self) -> Option<Time> {
        let trial = self.trial.as_ref().and_then(|candidate| candidate.trial.deadline());
        trial.into_iter().chain(self.snapshot_error.as_ref().map(|snapshot_error| snapshot_error.retry_at)).min()
    }
}
