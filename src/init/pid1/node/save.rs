//! Keeps the snapshot of the node up to date. Changes are appended to it; from time to time it is written whole again.

use std::os::fd::AsRawFd;
use std::time::Duration;

use super::Node;
use super::reexec_state::{LastSnapshot, Reexec, SnapshotError};
use crate::children::Children;
use crate::children::ready_fd::ReadyFd;
use crate::children::saved_process::SavedProcess;
use crate::common::clock::time;
use crate::common::{fault_injection, logger};
use crate::reexec::RESUME_OPTION;
use crate::reexec::saved_state::{self, NODE_SECTION, SOCKETS_AND_PIPES_SECTION, SavedNode, SocketsAndPipes, stable};
use sys::Errno;
use sys::program::snapshot_memfd::SnapshotFile;
use sys::program::{own_limits, reexec};
use units::unit::{Pid, Role};

/// A full snapshot is written when the changes appended to the last one are this many times its size. A larger limit
/// makes the recovery after a crash slower; a smaller one makes PID 1 write more for each event.
const MAX_GROWTH: usize = 3;
/// Replaces [`MAX_GROWTH`] while units start, and in a shutdown. A full snapshot would cause a delay then, and be out
/// of date at once.
const MAX_GROWTH_WHILE_BUSY: usize = 16;
/// The changes may exceed that limit by this many bytes.
const SNAPSHOT_SLACK_BYTES: usize = 16 << 10;
/// The size of the text buffer that is kept for the next snapshot, in bytes. Most writes are small changes.
const TEXT_BUFFER_BYTES: usize = 2 << 10;
/// The space that is reserved for each unit in a full snapshot, so that the buffer rarely has to grow.
const USUAL_UNIT_BYTES: usize = 512;

/// The pause before a failed snapshot is tried again: memory may be free by then.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Node {
    /// Saves a snapshot of the whole state, from which the next program continues. If this fails, it is tried again
    /// later. After a crash before that, the next program only reaps.
    pub(super) fn save_snapshot(&mut self) {
        let snapshot_error =
            self.write_snapshot().err().map(|errno| SnapshotError { errno, retry_at: time() + RETRY_DELAY });
        reexec::set_snapshot_current(snapshot_error.is_none());
        match (&snapshot_error, &self.reexec.snapshot_error) {
            (Some(snapshot_error), None) => log::warn!(
                "unable to keep a snapshot: {}; trying again, until then a crashed init only reaps, and cannot be \
                 upgraded in place",
                snapshot_error.errno.desc()
            ),
            (None, Some(_)) => log::info!("a snapshot could be kept again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        self.reexec.snapshot_error = snapshot_error;
    }

    /// Appends the changes to the snapshot. Writes a full one if there is none, if the appended changes are too large,
    /// or if the table has changed.
    fn write_snapshot(&mut self) -> Result<(), Errno> {
        fault_injection::at(fault_injection::Point::BeforeSnapshot);
        if self.reexec.store.is_none() {
            self.reexec.store = Some(SnapshotFile::new()?);
        }

        let order = self.machine.order();
        let sockets_and_pipes = (self.notify_sockets.changes(), self.logs.changes());
        let generation = self.status_writer.node.table.generation;
        let node = self.saved_state();
        let new_files = self.reexec.files != Some(generation);

        let mut text = std::mem::take(&mut self.reexec.text);
        let last = self.reexec.last_snapshot.take();
        let is_busy = self.machine.goal().is_some() || self.children.processes.starting().next().is_some();
        let growth = if is_busy { MAX_GROWTH_WHILE_BUSY } else { MAX_GROWTH };
        let needs_whole = new_files || self.children.processes.unsaved().is_none();
        let has_space = |last: &LastSnapshot| last.added <= growth * last.whole + SNAPSHOT_SLACK_BYTES;
        let can_append = |last: &LastSnapshot| !needs_whole && last.order == order && has_space(last);
        let append_to = last.filter(can_append);
        match &append_to {
            Some(last) => self.write_delta(&mut text, last, sockets_and_pipes, &node),
            None => self.write_whole(&mut text),
        }

        let Reexec { store: Some(store), files, call, armed, last_snapshot, .. } = &mut self.reexec else {
            return Err(Errno::ENODATA);
        };
        let (whole, added) = if let Some(LastSnapshot { whole, added, .. }) = append_to {
            store.append(text.as_bytes())?;
            (whole, added + text.len())
        } else {
            let stable = new_files.then(|| stable(&self.source));
            store.save(text.as_bytes(), stable.as_ref().map(String::as_bytes))?;
            (text.len(), 0)
        };

        *files = Some(generation);
        *last_snapshot = Some(LastSnapshot { order, sockets_and_pipes, node, whole, added });
        if !*armed {
            store.arm();
            reexec::set_resume_argv(Some(call.with(RESUME_OPTION, store.as_raw_fd())));
            *armed = true;
        }

        self.machine.snapshot_saved();
        self.children.processes.mark_saved();
        self.notify_sockets.close_retired();
        self.logs.close_retired();

        text.clear();
        text.shrink_to(TEXT_BUFFER_BYTES);
        self.reexec.text = text;
        Ok(())
    }

    /// Writes a full snapshot, without the files of the table.
    pub(super) fn write_whole(&mut self, out: &mut String) {
        out.reserve(self.machine.table().units.len() * USUAL_UNIT_BYTES);
        self.machine.write(out);
        let table = self.machine.table();
        saved_state::write_section(NODE_SECTION, &mut self.saved_state(), table, out);
        self.write_sockets_and_pipes(out);
        self.children.processes.keys().for_each(|pid| SavedProcess::write(*pid, self.saved_process(*pid), table, out));
    }

    /// Writes the parts that have changed since the last snapshot.
    fn write_delta(&mut self, out: &mut String, last: &LastSnapshot, sockets_and_pipes: (u32, u32), node: &SavedNode) {
        self.machine.write_delta(out);
        let table = self.machine.table();
        if last.node != *node {
            saved_state::write_section(NODE_SECTION, &mut node.clone(), table, out);
        }
        if last.sockets_and_pipes != sockets_and_pipes {
            self.write_sockets_and_pipes(out);
        }
        for pid in self.children.processes.unsaved().unwrap_or_default() {
            SavedProcess::write(*pid, self.saved_process(*pid), table, out);
        }
    }

    /// Writes the section of the notify sockets and the log pipes.
    fn write_sockets_and_pipes(&self, out: &mut String) {
        saved_state::write_section(SOCKETS_AND_PIPES_SECTION, &mut self.sockets_and_pipes(), self.machine.table(), out);
    }

    /// The notify sockets and log pipes, in the form for a snapshot.
    pub(super) fn sockets_and_pipes(&self) -> SocketsAndPipes {
        SocketsAndPipes { sockets: self.notify_sockets.saved_state(), pipes: self.logs.saved_state() }
    }

    /// The process `pid` of a unit, in the form for a snapshot; `None` if it is gone.
    pub(super) fn saved_process(&self, pid: i32) -> Option<SavedProcess> {
        let process = self.children.processes.get(&pid)?;
        if !self.children.processes.is_in_snapshot(pid) {
            return None;
        }

        let unit_of_main = if process.role == Role::Main { self.machine.unit(process.unit) } else { None };
        Some(SavedProcess {
            pid: Pid(pid),
            unit: process.unit,
            role: process.role,
            exec: process.exec.as_ref().map(AsRawFd::as_raw_fd),
            ready_fd: process.ready_fd.as_ref().map(ReadyFd::descriptor),
            pidfd: self.children.reaping.pidfd_number(pid),
            polled: self.children.reaping.polled.start_time(pid),
            kills: unit_of_main.and_then(|unit| self.children.cgroups.oom_kills_at_start(&unit.name)),
        })
    }

    /// The state of the node for a snapshot, without the state machine, processes, sockets and pipes.
    pub(super) fn saved_state(&self) -> SavedNode {
        let Node {
            machine,
            source: _,
            platform,
            context,
            children: Children { cgroups, sweep, sweep_again, processes: _, reaping: _, stop_signalled },
            signals: _,
            notify_sockets: _,
            manager,
            logs,
            status_writer,
            runtime,
            log_throttle,
            reexec:
                Reexec {
                    call,
                    logd,
                    store: _,
                    last_snapshot: _,
                    text: _,
                    files: _,
                    trial: _,
                    trial_passed: _,
                    armed: _,
                    snapshot_error: _,
                },
            state: _,
        } = self;
        let (signal_state, inherited) = context.given();
        SavedNode {
            path: call.path.to_string_lossy().into_owned(),
            platform: *platform,
            logd: logd.clone(),
            runtime: runtime.directory().is_some(),
            directory: runtime.number(),
            lock: runtime.lock(),
            report: status_writer.node.clone(),
            asked: status_writer.asked,
            answered: status_writer.answered,
            announced: manager.announced(),
            behind: machine.removed_units(),
            signal_state,
            limit: own_limits::inherited(),
            inherited: inherited.to_vec(),
            processes: Vec::new(),
            sockets_and_pipes: SocketsAndPipes::default(),
            stage: logs.stage(),
            cgroups: cgroups.root_path(),
            to_logd: logger::goes_to_logd(),
            lost: logger::lost(),
            swept: sweep.signalled().clone(),
            stop_signalled: stop_signalled.clone(),
            sweep_again: *sweep_again,
            log_throttle: log_throttle.clone(),
        }
    }
}
