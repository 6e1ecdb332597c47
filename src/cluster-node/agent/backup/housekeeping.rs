//! The steps after a backup: the weekly check and proof, the retention, the correction of tags, and the weekly prune.
//!
//! All but the check and the proof need the repository's exclusive lock. A step that fails does not fail the run, and is
//! tried again after the next run. A retention that keeps failing is a finding.

use log::warn;

use super::lock::Lock;
use super::proof;
use super::restic::Restic;
use base::text::printable;
use config::backup::Retention;
use node::{Paths, clock};
use upkeep::backup::copy::{Kind, Snapshot};
use upkeep::backup::line::Line;
use upkeep::backup::retention;
use upkeep::backup::state::{Setback, State};

pub(super) struct Housekeeping<'a> {
    pub paths: &'a Paths,
    pub restic: &'a Restic<'a>,
    pub lock: &'a Lock,
    /// `None` if nothing may be forgotten.
    pub retention: Option<Retention>,
    /// Whether the run has failed for lack of space.
    pub is_full: bool,
    /// The ids of this run's snapshots that a later attempt with all files has replaced. They never counted as backups.
    pub replaced: &'a [String],
}

impl Housekeeping<'_> {
    pub(super) fn perform(&self, line: &Line, state: &mut State) {
        let checked_part = state.part_to_check(clock::unix_time());
        if let Some(part) = checked_part {
            drop(self.lock.step("checking the repository".to_owned(), 0));
            let result = self.restic.beside_copies(|| self.restic.check(part));
            state.end_check(clock::unix_time(), result.map_err(base::Error::from));
        }

        // The proof precedes the correction of tags, which changes the ids.
        if state.is_proof_due(clock::unix_time()) {
            self.prove(line, state);
        }

        // The repair of a damaged repository may need its older snapshots.
        let retention = if state.check_failure.is_none() { self.retention } else { None };
        let mut expired = Vec::new();
        if let Some(retention) = retention {
            expired = retention::expired(line, retention, &state.absent, clock::unix_time());
            expired.extend(line.snapshots.iter().filter(|it| self.replaced.contains(&it.id)));
        }
        self.forget(&expired, state);
        self.correct_tags(line, &expired);

        let is_prune_due = checked_part.is_some() || self.is_full || state.prune_failure.is_some();
        if retention.is_some() && state.has_garbage && is_prune_due {
            self.prune(state);
        }
    }

    fn prove(&self, line: &Line, state: &mut State) {
        match proof::prove(self.paths, self.restic, self.lock, line, state.proofs) {
            Ok(false) => {}
            Ok(true) => state.end_proof(clock::unix_time(), Ok(())),
            Err(cause) => {
                warn!(
                    "unable to restore a sample: {}; trying again after the next backup",
                    printable(&cause.to_string())
                );
                state.end_proof(clock::unix_time(), Err(cause));
            }
        }
    }

    fn forget(&self, expired: &[&Snapshot], state: &mut State) {
        let result = if expired.is_empty() { Ok(false) } else { self.restic.forget(expired) };
        match result {
            Ok(has_forgotten) => {
                state.has_garbage |= has_forgotten;
                state.forget_failure = None;
            }
            Err(cause) => {
                warn!("unable to forget old backups: {cause}; trying again after the next one");
                Setback::note(&mut state.forget_failure, clock::unix_time(), cause.to_string());
            }
        }
    }

    fn prune(&self, state: &mut State) {
        drop(self.lock.step("pruning the repository".to_owned(), 0));
        match self.restic.beside_copies(|| self.restic.prune(self.is_full)) {
            Ok(()) => {
                // The prune of a full repository repacks nothing, so it leaves garbage behind.
                state.has_garbage = self.is_full;
                state.prune_failure = None;
            }
            Err(cause) => {
                warn!("unable to free the space of old backups: {cause}; trying again after the next one");
                Setback::note(&mut state.prune_failure, clock::unix_time(), cause.to_string());
            }
        }
    }

    /// Corrects the tags that differ from the kind in the run's record, so that plain restic shows the right kind.
    fn correct_tags(&self, line: &Line, expired: &[&Snapshot]) {
        let is_wrong = |it: &&Snapshot| it.node_id == line.node_id && it.tagged != it.kind && !expired.contains(it);
        for kind in Kind::ALL {
            let wrong = Vec::from_iter(line.snapshots.iter().copied().filter(is_wrong).filter(|it| it.kind == kind));
            if !wrong.is_empty()
                && let Err(cause) = self.restic.retag(&wrong, kind)
            {
                warn!("unable to tag backups as {}: {cause}; trying again after the next one", kind.word());
            }
        }
    }
}
