//! The processes of units that are not reaped yet, and which of them have changed since the last snapshot.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::os::fd::OwnedFd;

use super::ready_fd::ReadyFd;
use sys::spawn::failure::Failure;
use sys::spawn::{SharedWithChild, StartReports, exec_outcome};
use units::unit::{IdMap, Role, UnitId};

/// A process of a unit.
pub struct Process {
    pub unit: UnitId,
    pub role: Role,
    /// Its exec pipe; `None` once the result of the exec was read.
    pub exec: Option<OwnedFd>,
    /// The socket on which it reports that it is ready; `None` once it has.
    pub ready_fd: Option<ReadyFd>,
    /// The memory and descriptors of PID 1 that it uses until its exec.
    pub shared_with_child: Option<SharedWithChild>,
}

#[derive(Default)]
pub struct Processes {
    all: BTreeMap<i32, Process>,
    /// Processes whose exec or readiness may still be reported.
    starting: Vec<i32>,
    /// Processes that were created, changed or reaped since the last snapshot, sorted.
    unsaved: Vec<i32>,
    /// Processes whose exit was handled, and which are reaped next. A snapshot leaves them out.
    handled: Vec<i32>,
}

/// After more changes than this since the last snapshot, the next one is written whole. Otherwise the list would grow
/// for as long as no snapshot can be saved.
const MAX_UNSAVED_CHANGES: usize = 4096;

impl Deref for Processes {
    type Target = BTreeMap<i32, Process>;

    fn deref(&self) -> &BTreeMap<i32, Process> {
        &self.all
    }
}

impl Processes {
    pub fn insert(&mut self, pid: i32, process: Process) {
        self.changed(pid);
        self.starting.push(pid);
        self.all.insert(pid, process);
    }

    /// The processes whose exec or readiness may still be reported.
    pub fn starting(&self) -> impl Iterator<Item = (i32, &Process)> {
        self.starting.iter().filter_map(|pid| Some((*pid, self.all.get(pid)?)))
    }

    /// Removes the processes from `starting` that have nothing more to report. Returns how many of the others still
    /// share our descriptors.
    pub fn drop_started(&mut self) -> usize {
        let all = &self.all;
        self.starting
            .retain(|pid| all.get(pid).is_some_and(|process| process.exec.is_some() || process.ready_fd.is_some()));
        self.starting()
            .filter(|(_, process)| process.shared_with_child.as_ref().is_some_and(SharedWithChild::shares_descriptors))
            .count()
    }

    /// The process `pid`, to be changed. Marks the process for the next snapshot.
    pub fn get_mut(&mut self, pid: i32) -> Option<&mut Process> {
        if self.all.contains_key(&pid) {
            self.changed(pid);
        }
        self.all.get_mut(&pid)
    }

    /// The result of the exec of `pid`, if it is known. Anything else that the process has reported is added to
    /// `reports`.
    pub fn exec_outcome(&mut self, pid: i32, reports: &mut StartReports) -> Option<Result<(), Failure>> {
        let process = self.all.get_mut(&pid)?;
        exec_outcome(process.exec.as_ref()?, process.shared_with_child.as_mut(), reports)
    }

    /// Records that the process `pid` has exited. Closes the descriptors that it shared with PID 1, because it reports
    /// nothing more.
    pub fn ended(&mut self, pid: i32) {
        if let Some(shared_with_child) = self.all.get_mut(&pid).and_then(|process| process.shared_with_child.as_mut()) {
            shared_with_child.close();
        }
    }

    /// Records that the exec of `pid` is done. Releases the stack that it used in the memory of PID 1.
    pub fn execed(&mut self, pid: i32) {
        if let Some(shared_with_child) = self.all.get_mut(&pid).and_then(|process| process.shared_with_child.take()) {
            shared_with_child.release();
        }
    }

    /// Records that the exit of `pid` was handled. The next snapshot leaves the process out: its descriptors are closed
    /// when it is reaped, and days may pass before another snapshot is written.
    pub fn mark_handled(&mut self, pid: i32) {
        self.changed(pid);
        self.handled.push(pid);
    }

    /// Whether a snapshot includes the process `pid`.
    pub fn is_in_snapshot(&self, pid: i32) -> bool {
        !self.handled.contains(&pid) && self.all.contains_key(&pid)
    }

    /// Removes a process after it was reaped.
    pub fn remove(&mut self, pid: i32) -> Option<Process> {
        self.execed(pid);
        let gone = self.all.remove(&pid);
        match self.handled.iter().position(|handled| *handled == pid) {
            Some(at) => drop(self.handled.swap_remove(at)),
            None if gone.is_some() => self.changed(pid),
            None => {}
        }
        gone
    }

    /// Applies the new unit ids after a reload. Processes of removed units are dropped, and count as orphans.
    pub fn renumber(&mut self, moves: &IdMap) {
        self.all.retain(|_, process| {
            let Some(new_id) = moves.of(process.unit) else { return false };
            process.unit = new_id;
            true
        });
    }

    /// Records a change of `pid` for the next snapshot.
    fn changed(&mut self, pid: i32) {
        if self.unsaved.len() <= MAX_UNSAVED_CHANGES
            && let Err(at) = self.unsaved.binary_search(&pid)
        {
            self.unsaved.insert(at, pid);
        }
    }

    /// Processes that were created, changed or reaped since the last snapshot; `None` if there are too many to list.
    pub fn unsaved(&self) -> Option<&[i32]> {
        (self.unsaved.len() <= MAX_UNSAVED_CHANGES).then_some(&self.unsaved)
    }

    /// Clears the list of changes, after a full snapshot was saved.
    pub fn mark_saved(&mut self) {
        self.unsaved.clear();
    }
}
