//! An index that finds the unit of a process, and the units that still rely on the id of a process group.

use super::state::UnitRuntime;
use crate::unit::table::dependency_index::numbered;
use crate::unit::{Machine, Pid, Role, UnitId};

#[derive(Debug, Default)]
pub(crate) struct PidIndex {
    /// Sorted by pid. An entry is removed when the exit of its process is handled.
    processes: Vec<(Pid, UnitId)>,
    /// Process groups whose leaders have exited and in which others may be left, with the units that rely on them.
    /// Outdated entries are removed when the next process is created.
    groups: Vec<(Pid, UnitId)>,
}

impl PidIndex {
    /// The index of `pid`, or the index at which to insert it.
    fn index(&self, pid: Pid) -> Result<usize, usize> {
        self.processes.binary_search_by_key(&pid.0, |(pid, _)| pid.0)
    }

    /// The unit of a process.
    fn of(&self, pid: Pid) -> Option<UnitId> {
        self.index(pid).ok().and_then(|at| self.processes.get(at)).map(|(_, unit)| *unit)
    }

    fn remove(&mut self, pid: Pid) {
        if let Ok(at) = self.index(pid) {
            self.processes.remove(at);
        }
    }

    fn add(&mut self, pid: Pid, unit: UnitId) {
        self.remove(pid);
        if let Err(at) = self.index(pid) {
            self.processes.insert(at, (pid, unit));
        }
    }

    /// Records the processes of `runtime` as those of `unit`. False if one of them belongs to another unit.
    pub fn claim(&mut self, unit: UnitId, runtime: &UnitRuntime) -> bool {
        let pids = || runtime.processes().into_iter().filter_map(|(_, pid)| pid);
        let are_unowned = pids().all(|pid| self.of(pid).is_none_or(|other| other == unit));
        pids().for_each(|pid| self.add(pid, unit));
        if let Some(group) = runtime.group_left() {
            self.groups.push((group, unit));
        }
        are_unowned
    }
}

impl Machine {
    /// Records a new process of `unit`. The kernel does not reuse a pid while a process group has it as its id, so a
    /// recorded group with this id is empty by now.
    pub(crate) fn process_created(&mut self, unit: UnitId, pid: Pid) {
        if !self.pid_index.groups.is_empty() {
            self.lose_group(pid);
        }
        self.add_process(unit, pid);
    }

    /// Removes the process group `lost`, which is empty, from the units that refer to it.
    fn lose_group(&mut self, lost: Pid) {
        let mut groups = std::mem::take(&mut self.pid_index.groups);
        groups.retain(|(group, unit)| {
            let is_current = self.runtime(*unit).and_then(UnitRuntime::group_left) == Some(*group);
            if is_current
                && *group == lost
                && let Some((_, runtime)) = self.unit_mut(*unit)
            {
                runtime.lose_group(lost);
            }
            is_current && *group != lost
        });
        self.pid_index.groups = groups;
    }

    /// Records `pid` as a process of `unit`.
    pub(crate) fn add_process(&mut self, unit: UnitId, pid: Pid) {
        self.pid_index.add(pid, unit);
    }

    /// A process of `unit` has exited: records its process group, in which others may be left.
    pub(crate) fn record_group(&mut self, unit: UnitId) {
        if let Some(group) = self.runtime(unit).and_then(UnitRuntime::group_left) {
            self.pid_index.groups.push((group, unit));
        }
    }

    /// Removes `pid` from the index after its exit.
    pub(crate) fn remove_process(&mut self, pid: Pid) {
        self.pid_index.remove(pid);
    }

    /// Rebuilds the index from the runtime states.
    pub(crate) fn rebuild_pid_index(&mut self) {
        self.pid_index = PidIndex::default();
        for ((id, _), runtime) in numbered(&self.table).zip(&*self.runtimes) {
            self.pid_index.claim(id, runtime);
        }
    }

    /// The unit of a process, and its role there.
    pub(crate) fn owner(&self, pid: Pid) -> Option<(UnitId, Role)> {
        let id = self.pid_index.of(pid)?;
        Some((id, self.runtime(id)?.role(pid)?))
    }
}
