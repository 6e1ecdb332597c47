//! Replaces the program of PID 1 under the same pid: first the new program is tried in a child, then PID 1 executes it.

use std::os::fd::{AsRawFd, RawFd};

use super::Node;
use super::reexec_state::Candidate;
use crate::common::clock::time;
use crate::reexec::{CHECK_OPTION, RESUME_OPTION, saved_state};
use sys::Errno;
use sys::program::reexec;
use sys::program::snapshot_memfd::{SnapshotFile, SpawnRecord};
use units::control::TrialRun;
use units::unit::ExitReason;

impl Node {
    /// Starts a re-exec: the program that is now at our path is to replace this one.
    pub(super) fn request_reexec(&mut self) {
        if self.reexec.trial.is_some() || self.reexec.trial_passed {
            log::debug!("a re-exec is already in progress");
            return;
        }
        if let Err(why) = self.try_new_program() {
            self.refuse_reexec(&why);
        }
    }

    /// Starts the trial run of the new program, with a full snapshot.
    fn try_new_program(&mut self) -> Result<(), String> {
        if self.machine.goal().is_some() {
            return Err("the node is shutting down".to_owned());
        }

        let text = |errno: Errno| errno.desc().to_owned();
        let mut store = SnapshotFile::new().map_err(text)?;
        self.save_snapshot();
        if let Some(snapshot_error) = &self.reexec.snapshot_error {
            return Err(format!("no snapshot can be kept: {}", snapshot_error.errno.desc()));
        }

        let files = saved_state::stable(&self.source);
        let mut whole = String::new();
        self.write_whole(&mut whole);
        store.save(whole.as_bytes(), Some(files.as_bytes())).map_err(text)?;

        let call = &self.reexec.call;
        let arguments = call.with(CHECK_OPTION, store.as_raw_fd());
        let program = self.context.plain(vec![call.path.clone()], arguments, vec![store.as_raw_fd()]);
        let spawned = self.children.reaping.spawn(&program, &SpawnRecord::default(), None).map_err(text)?;

        let trial = TrialRun::new(spawned.pid, time());
        self.reexec.trial = Some(Candidate { trial, store, exec: Some(spawned.exec) });
        Ok(())
    }

    /// Logs and records why a re-exec failed.
    fn refuse_reexec(&mut self, why: &str) {
        let path = self.reexec.call.path.to_string_lossy();
        let text = format!("unable to go on as {path}: {why}; going on as before");
        log::error!("{text}");
        let tally = &mut self.status_writer.node.renewals;
        tally.refused = tally.refused.saturating_add(1);
        tally.refusal = Some(text);
    }

    /// Tries a failed snapshot again, kills a trial run that takes too long, and executes the new program once it has
    /// confirmed. To be called between turns, when all actions are performed and logged.
    pub(super) fn advance_reexec(&mut self) {
        if self.reexec.snapshot_error.as_ref().is_some_and(|snapshot_error| time() >= snapshot_error.retry_at) {
            self.save_snapshot();
        }
        if let Some(candidate) = &mut self.reexec.trial {
            candidate.read_exec_outcome();
            if candidate.trial.is_late(time()) {
                let _ = self.children.reaping.signal_group(candidate.trial.pid, nix::libc::SIGKILL, false);
            }
        }
        // The exec waits until the reader of the unit table has exited, because the new program could not use the
        // reader's result. The reader has a time limit.
        if self.state.reader.is_none() && self.reexec.trial_passed {
            self.reexec.trial_passed = false;
            let errno = self.exec_new_program();
            self.refuse_reexec(errno.desc());
        }
    }

    /// If `pid` was the trial run, evaluates its answer. Returns whether it was.
    pub(super) fn handle_trial_exit(&mut self, pid: i32, how: ExitReason) -> bool {
        let Some(mut candidate) = self.reexec.trial.take_if(|candidate| candidate.trial.pid == pid) else {
            return false;
        };
        candidate.read_exec_outcome();
        match candidate.trial.ended(how, &candidate.store.read_answer()) {
            Ok(()) => self.reexec.trial_passed = true,
            Err(why) => self.refuse_reexec(&why),
        }
        true
    }

    /// Executes the new program. Returns only if that fails.
    fn exec_new_program(&mut self) -> Errno {
        // A full snapshot is parsed faster than one with appended changes.
        self.reexec.last_snapshot = None;
        self.save_snapshot();
        if let Some(snapshot_error) = &self.reexec.snapshot_error {
            return snapshot_error.errno;
        }

        let mut saved_state = self.saved_state();
        saved_state.sockets_and_pipes = self.sockets_and_pipes();
        saved_state.processes = self.children.processes.keys().filter_map(|pid| self.saved_process(*pid)).collect();
        let mut open: Vec<RawFd> = saved_state.descriptors().collect();
        let Some(store) = &self.reexec.store else { return Errno::ENODATA };
        open.push(store.as_raw_fd());

        let path = self.reexec.call.path.clone();
        let arguments = self.reexec.call.with(RESUME_OPTION, store.as_raw_fd());
        store.record_exec_time();
        let inheritable = reexec::set_inheritable(&open, true);
        let errno = match inheritable {
            Ok(()) => reexec::exec(&path, &arguments),
            Err(errno) => errno,
        };

        // If this fails, a child may inherit one of these descriptors, which is harmless.
        let _ = reexec::set_inheritable(&open, false);
        errno
    }
}
