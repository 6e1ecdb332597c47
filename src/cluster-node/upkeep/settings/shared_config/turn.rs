//! A machine's turn: it takes the maintenance lease, tries the pending version of cluster.yaml, and keeps it or stops
//! it. It also concludes the [`CheckedTrial`] of a node.yaml.
//!
//! ```text
//! poll all peers -> take the lease -> poll again -> examine -> renew the lease -> trial -> (rollback) -> release
//! ```
//!
//! The second poll finds a failure on the machine that had the lease before. The renewal checks the quorum again.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use super::history::History;
use super::link::{Digest, Link};
use super::peers::{Contact, Facts, Phase, Rank};
use super::stop::Stop;
use super::view::Obstacle;
use super::wait::{Answers, Need, Progress, Queue, Wait};
use crate::settings::change::{Proof, SharedTrial, State};
use crate::settings::checked_trial::{CheckedTrial, Subject, Verdict};
use crate::settings::difference::{Difference, Effect};
use crate::settings::way_in::Lockout;
use base::Time;
use config::joined;
use config::shared_config::Layer;

/// The interval between two examinations in a trial.
const EXAMINATION_INTERVAL: Duration = Duration::from_secs(5);
/// The time after its boot in which a machine finds its peers, and starts its units and pods.
const BOOT_PERIOD: Duration = Duration::from_secs(180);
/// A version is stopped when this many of its trials have ended without a verdict.
const MAX_ATTEMPTS: u32 = 3;
/// A machine whose next trial is this far off no longer makes the others wait. It may be an agent whose k3s waits for
/// the servers.
const MAX_PRECEDENCE: Duration = Duration::from_secs(3600);

/// What a [`Plan`] was made for.
#[derive(PartialEq, Eq)]
struct Basis {
    version: Digest,
    /// The confirmed node.yaml.
    own: Vec<u8>,
    /// The merged file that the units have.
    effective: Vec<u8>,
}

/// The pending version on this machine.
struct Plan {
    basis: Basis,
    /// The new merged file and what it changes, or its mistakes.
    change: base::Result<(Vec<u8>, Difference)>,
}

/// What the pending version means for this machine.
enum Assessment {
    /// It cannot be tried here, because of these mistakes.
    Unusable(String),
    /// It restarts no k3s and cannot cut the machine off, so it needs no trial.
    Harmless,
    /// It needs a trial, which has these effects.
    Risky(BTreeSet<Effect>),
}

/// The state of this machine's turn. It is only in memory, and a restart of the agent may lose it.
#[derive(Default)]
pub(super) struct Turn {
    plan: Option<Plan>,
    wait: Option<Wait>,
    /// Why the pending version cannot be tried here.
    mistakes: Option<String>,
    /// Whether the lease is known to be released. It starts as false, since an earlier run of the agent may have held
    /// the lease.
    is_released: bool,
    next_examination: Time,
    /// The serial of the newest version at the first step, or 0.
    first_serial: Option<u64>,
    pub answers: Answers,
}

impl Turn {
    /// Takes the next step.
    pub fn advance(
        &mut self,
        facts: &Facts,
        contacts: &BTreeMap<String, Contact>,
        history: &mut History,
        state: &mut State,
    ) -> Need {
        self.first_serial.get_or_insert(history.head().map_or(0, |head| head.statement.serial));
        if let Some(checked_trial) = state.checked_trial.take() {
            self.wait = None;
            self.is_released = false;
            return self.advance_trial(checked_trial, facts.now, history, state);
        }

        // The owner's command may have taken the lease for this trial, so it must be released afterwards.
        if state.tries_node_yaml() {
            self.wait = None;
            self.is_released = false;
            return Need::Pause(None);
        }

        let need = self.approach(facts, contacts, history, state);
        if matches!(need, Need::Pause(_)) && state.checked_trial.is_none() && !self.is_released {
            self.is_released = true;
            return Need::Release;
        }
        need
    }

    /// This machine's part in the taking of turns.
    pub fn phase(&self, state: &State) -> Phase {
        let is_on_trial = state.checked_trial.is_some() || state.deadline().is_some();
        if is_on_trial || !state.is_converged() {
            return Phase::Busy;
        }
        self.wait.as_ref().map_or(Phase::Idle, Wait::phase)
    }

    /// Its place in the order.
    pub fn rank(&self, facts: &Facts, history: &History) -> Rank {
        let lacks_kubernetes = self.wait.as_ref().is_some_and(Wait::lacks_kubernetes);
        let working_k3s = if lacks_kubernetes { None } else { facts.k3s };
        Rank::of(working_k3s, history.attempts())
    }

    /// Why the pending version `link` is not applied.
    pub fn obstacle(&self, link: &Link, facts: &Facts, history: &History, state: &State) -> Obstacle {
        if let Some(stop) = history.stop() {
            Obstacle::Stopped(stop.text())
        } else if let Some(mistakes) = &self.mistakes {
            Obstacle::Mistakes(mistakes.clone())
        } else if let Some((_, cause)) = state.postponement(link) {
            Obstacle::Postponed(cause.to_owned())
        } else if facts.may_roll_back {
            Obstacle::TrialBoot
        } else if let Some(refusal) = self.wait.as_ref().and_then(Wait::refusal) {
            Obstacle::Lease(refusal.clone())
        } else if state.shared_trial().is_some_and(|trial| trial.link == *link) {
            Obstacle::Trial
        } else {
            Obstacle::Turn
        }
    }

    /// Applies a pending version at once if it is harmless, and otherwise takes the next step towards its trial.
    fn approach(
        &mut self,
        facts: &Facts,
        contacts: &BTreeMap<String, Contact>,
        history: &mut History,
        state: &mut State,
    ) -> Need {
        let mut wait = self.wait.take();
        let now = facts.now;
        let is_on_trial = state.deadline().is_some();
        let is_free = !facts.may_roll_back && state.is_converged() && !is_on_trial;
        if !is_free {
            return Need::Pause(None);
        }
        let Some(link) = history.pending().cloned() else { return Need::Pause(None) };
        let layer = Layer::new(&history.chain().file);

        let basis =
            Basis { version: link.digest(), own: state.confirmed().to_vec(), effective: state.effective().to_vec() };
        if self.plan.as_ref().is_some_and(|plan| plan.basis != basis) {
            self.plan = None;
            wait = None;
        }
        let plan = self.plan.get_or_insert_with(|| Plan::new(basis, &layer));

        self.mistakes = None;
        let effects = match plan.assess(facts) {
            Assessment::Unusable(mistakes) => {
                self.mistakes = Some(mistakes);
                return Need::Pause(None);
            }
            Assessment::Harmless => {
                history.keep(link, layer.clone());
                state.stored_shared(Some(layer));
                return Need::Pause(None);
            }
            Assessment::Risky(effects) => effects,
        };

        let new_stop =
            |history: &History| Stop::new(facts.name, &link, history.layer().map_or("", |it| &it.file), &layer.file);
        if history.attempts() >= MAX_ATTEMPTS && history.stop().is_none() {
            history.record_stop(
                &new_stop(history).because("the machine lost its power or its peers in each of three trials"),
            );
        }
        let postponed = state.postponement(&link).map(|(until, _)| until).filter(|until| now < *until);
        if history.stop().is_some() || postponed.is_some() {
            // While this machine waits to repeat a trial without a verdict, the other machines do not begin theirs.
            let must_repeat = history.stop().is_none() && history.attempts() > 0;
            self.wait = if must_repeat { Some(Wait::new(now)) } else { None };
            return Need::Pause(postponed);
        }

        let mut wait = wait.unwrap_or_else(|| Wait::new(now));
        let restarts_k3s = effects.contains(&Effect::K3s) || effects.contains(&Effect::K3sBinary);
        let has_just_booted = now < Time::ZERO + BOOT_PERIOD && self.first_serial == Some(link.statement.serial);
        let queue =
            Queue { facts, contacts, history, restarts_k3s, has_just_booted, awaited: state.awaited_checks(&link) };

        match wait.advance(&queue, mem::take(&mut self.answers)) {
            Progress::Needs(need) => {
                if matches!(need, Need::Lease(_)) {
                    self.is_released = false;
                }
                self.wait = Some(wait);
                need
            }
            Progress::Ready(before) => {
                let checked_trial = CheckedTrial::new(now, Subject::Shared(new_stop(history)), effects, &before);
                history.count_attempt();
                state.begin_shared_trial(SharedTrial { link, layer, proof: Proof::Health }, checked_trial.deadline());
                state.checked_trial = Some(checked_trial);
                Need::Pause(Some(now + EXAMINATION_INTERVAL))
            }
        }
    }

    /// Examines the machine until the trial has a verdict.
    fn advance_trial(&mut self, mut trial: CheckedTrial, now: Time, history: &mut History, state: &mut State) -> Need {
        let is_shared = matches!(trial.subject, Subject::Shared(_));
        let is_active = if is_shared { state.is_applied() } else { state.is_converged() };
        let mut examination = self.answers.examination.take();
        if examination.is_some() || !is_active {
            self.next_examination = now + EXAMINATION_INTERVAL;
        }
        if !is_active {
            // The change is not in effect yet, so the examination says nothing about it.
            examination = None;
        }

        if is_shared && !state.is_following() && now < trial.deadline() {
            // A change by the owner has replaced the trial. One attempt stays on record, so that this machine repeats
            // the trial before the others.
            if history.attempts() > 1 {
                history.forget_attempt();
            }
            state.checked_trial = Some(trial.continued(now, Subject::Rollback(None)));
        } else if let Some(verdict) = trial.judge(now, examination.as_ref()) {
            let next = conclude(&trial, verdict, now, history, state);
            state.checked_trial = next.map(|subject| trial.continued(now, subject));
        } else {
            state.prolong_following(trial.deadline());
            state.checked_trial = Some(trial);
        }

        match &state.checked_trial {
            Some(trial) if now >= self.next_examination && state.is_converged() => {
                Need::Examination(Some(trial.checks.clone()))
            }
            Some(_) => Need::Pause(Some(self.next_examination.max(now + Duration::from_secs(1)))),
            None => {
                self.is_released = true;
                Need::Release
            }
        }
    }
}

/// Acts on a verdict. Returns the rollback that is to be checked next, if there is one: the machine keeps the lease
/// until the rollback has worked.
fn conclude(
    trial: &CheckedTrial,
    verdict: Verdict,
    now: Time,
    history: &mut History,
    state: &mut State,
) -> Option<Subject> {
    match (trial.subject.clone(), verdict) {
        (Subject::Shared(_), Verdict::Good) => {
            let SharedTrial { link, layer, .. } = state.shared_trial()?.clone();
            history.keep(link, layer.clone());
            state.stored_shared(Some(layer));
            None
        }
        (Subject::Shared(stop), Verdict::Bad(problem)) => {
            state.end_following();
            let stop = stop.because(&problem.text);
            if problem.may_be_external {
                return Some(Subject::Rollback(Some(stop)));
            }
            history.record_stop(&stop);
            Some(Subject::Rollback(None))
        }
        (Subject::Shared(_), Verdict::Postponed(cause)) => {
            let SharedTrial { link, layer, .. } = state.end_following()?;
            // The settings of k3s have passed, and stay; only the binary is postponed. A rollback of the settings would
            // restart k3s, perhaps while etcd has no spare server.
            if trial.has_k3s_settings() {
                history.keep_part(link.clone(), layer.with_binary_of(state.shared()));
                state.stored_shared(history.layer().cloned());
            }

            history.forget_attempt();
            state.postpone(&link, now, cause, BTreeSet::new());
            if state.postponement(&link).is_some_and(|(until, _)| until >= now + MAX_PRECEDENCE) {
                // An earlier attempt that stays on record would rank this machine before the others.
                history.forget_attempt();
            }
            Some(Subject::Rollback(None))
        }
        (Subject::Rollback(Some(stop)), Verdict::Good) => {
            history.record_stop(&stop);
            None
        }
        (Subject::Rollback(Some(_)), Verdict::Bad(problem)) => {
            let awaited = trial.checks.iter().filter(|check| !check.depends_on_others()).cloned().collect();
            state.postpone(history.pending()?, now, format!("with and without it, {}", problem.text), awaited);
            None
        }
        (Subject::Own(Some(former)), Verdict::Bad(problem)) => {
            state.reject(former, &problem.text);
            Some(Subject::Rollback(None))
        }
        (Subject::Own(_) | Subject::Rollback(_), _) => None,
    }
}

impl Plan {
    fn new(basis: Basis, layer: &Layer) -> Plan {
        let change = match layer.below(&basis.own) {
            Err(mistakes) => Err(joined(&mistakes)),
            Ok(merged) => match Lockout::by_merge(&layer.file, &basis.effective, &merged) {
                Some(lockout) => Err(lockout.advice().to_owned()),
                None => {
                    let difference = Difference::between(&basis.effective, &merged);
                    Ok((merged, difference))
                }
            },
        };
        Plan { change: change.map_err(base::Error::from), basis }
    }

    fn assess(&self, facts: &Facts) -> Assessment {
        let (merged, difference) = match &self.change {
            Ok(change) => change,
            Err(mistakes) => return Assessment::Unusable(mistakes.to_string()),
        };

        let restarts_k3s = difference.restarts_k3s() && facts.k3s.is_some();
        if restarts_k3s && let Err(objection) = (facts.judge_k3s)(merged) {
            return Assessment::Unusable(objection.to_string());
        }
        if !restarts_k3s && !difference.can_cut_off {
            return Assessment::Harmless;
        }

        let mut effects = difference.effects.clone();
        if !restarts_k3s {
            effects.remove(&Effect::K3s);
            effects.remove(&Effect::K3sBinary);
        }
        Assessment::Risky(effects)
    }
}
