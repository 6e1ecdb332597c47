//! The processes of the units: their start, their cgroups, their readiness and their exit.

pub(crate) mod cgroup;
pub(crate) mod cgroup_delegation;
pub(crate) mod notify_sockets;
pub(crate) mod polled_processes;
pub(crate) mod process_table;
pub(crate) mod ready_fd;
pub(crate) mod reaping;
pub(crate) mod refused_signals;
pub(crate) mod saved_process;
pub(crate) mod spawn;
pub(crate) mod stopped_group;
pub(crate) mod sweep;
pub(crate) mod unit_members;

use std::collections::BTreeSet;

use crate::common::clock::time;
use base::{Signal, Time};
use cgroup::Cgroups;
use process_table::{Process, Processes};
use reaping::Reaping;
use sweep::Sweep;
use units::unit::Machine;

/// The processes below PID 1, and the means to find, signal and reap them. Its methods only read the state machine.
pub struct Children {
    pub cgroups: Cgroups,
    pub sweep: Sweep,
    /// The signal of a sweep (a signal to all remaining children) that was put off. The sweep is done after the dead
    /// children of this turn are reaped.
    pub sweep_again: Option<Signal>,
    /// The units' processes that are not reaped yet.
    pub processes: Processes,
    pub reaping: Reaping,
    /// Processes that PID 1 has not created and that got the stop signal of their unit: pid and start time.
    pub stop_signalled: BTreeSet<(i32, u64)>,
}

impl Children {
    /// When the sweep that is in progress has to be repeated, and with which signal.
    pub fn deferred_sweep(&mut self, machine: &Machine) -> Option<(Time, Signal)> {
        let (signal, until) = machine.current_sweep()?;
        Some((self.sweep.deadline(until.since(time()))?, signal))
    }

    /// Signals all remaining children. Returns how many are left. `dying` is a child whose exit is being handled.
    pub fn sweep(&mut self, machine: &Machine, signal: Signal, dying: Option<i32>) -> usize {
        // From now on PID 1 reaps all children itself, because it has to know the exit of each.
        self.reaping.disable_kernel_reaping();

        let processes = &self.processes;
        let is_logd = |process: &Process| machine.unit(process.unit).is_some_and(|unit| unit.last);
        let is_spared = |pid| dying == Some(pid) || processes.get(&pid).is_some_and(is_logd);
        let time_left = machine.current_sweep().map(|(_, until)| until.since(time()));
        let left = self.sweep.signal(signal.0, time_left.unwrap_or_default(), is_spared);

        match left {
            Some(left) => left,
            // The children cannot be listed, so `logd`, which is still running, cannot be distinguished from the
            // others. The node shuts down without a grace period.
            None if processes.values().any(is_logd) => 0,
            None if dying.is_some() => {
                // The dead child would be counted, so the check is repeated after it is reaped.
                self.sweep_again = Some(signal);
                1
            }
            None => usize::from(sweep::any_process_left()),
        }
    }
}
