//! A machine's turn: it takes the maintenance lease, tries the pending version of cluster.yaml, and keeps it or stops it.
//! It also concludes the [`CheckedTrial`] of a node.yaml. Times are seconds since boot.
//!
//! ```text
//! poll all peers -> take the lease -> poll again -> examine -> renew the lease -> trial -> (rollback) -> release
//! ```
//!
//! The second poll finds a failure on the machine that had the lease before. The renewal checks the quorum again.

use std::collections::{BTreeMap, BTreeSet};

use super::history::History;
use super::link::{Digest, Link};
use super::peers::{Contact, Facts, Phase, Rank};
use super::stop::Stop;
use super::view::Obstacle;
use crate::checks::Check;
use crate::lease::{self, Reason};
use crate::settings::change::{Proof, SharedTrial, State};
use crate::settings::checked_trial::{CheckedTrial, Examination, K3S_TIMEOUT_SECS, Subject, Verdict};
use crate::settings::difference::{Difference, Effect};
use crate::settings::way_in::Lockout;
use config::joined;
use config::shared_config::Layer;

/// The pause between examinations, and between polls while a peer goes first.
const SHORT_PAUSE_SECS: u64 = 5;
/// The limit of the pause after the lease was refused. That may last for weeks.
const MAX_PAUSE_SECS: u64 = 300;
/// A peer of a lower rank goes first, unless no machine has begun a turn for this long.
const PATIENCE_SECS: u64 = 600;
/// The time after its boot in which a machine finds its peers, and starts its units and pods.
const BOOT_SECS: u64 = 180;
/// A version is stopped when this many of its trials have ended without a verdict.
const MAX_ATTEMPTS: u32 = 3;
/// A machine whose next try is this far off no longer goes first. It may be an agent whose k3s waits for the servers.
const MAX_PRECEDENCE_SECS: u64 = 3600;

/// What the turn needs next.
pub(super) enum Need {
    Poll,
    Lease(Reason),
    Examination(Option<BTreeSet<Check>>),
    Release,
    /// Nothing, at most until this time.
    Pause(Option<u64>),
}

/// The step before a trial whose result is awaited.
#[derive(Default)]
enum Stage {
    #[default]
    Paused,
    Polling,
    Claiming,
    PollingAgain,
    Examining,
    Renewing(Examination),
}

/// The pending version on this machine.
struct Plan {
    /// The version, the node.yaml and the merged file for which it was made.
    basis: (Digest, Vec<u8>, Vec<u8>),
    /// The new merged file and what it changes, or its mistakes.
    change: Result<(Vec<u8>, Difference), String>,
}

/// The wait for a trial.
#[derive(Default)]
struct Wait {
    stage: Stage,
    /// When it began, or when a peer was last seen in its turn.
    since: u64,
    paused_until: u64,
    refusal: Option<lease::Obstacle>,
    /// Whether Kubernetes does not work on this machine, so that a trial would show little.
    lacks_kubernetes: bool,
}

/// What a restart of the agent may lose.
#[derive(Default)]
pub(super) struct Turn {
    plan: Option<Plan>,
    wait: Option<Wait>,
    /// Why the pending version cannot be tried here.
    mistakes: Option<String>,
    /// A new agent does not know whether its predecessor has had the lease.
    is_released: bool,
    next_examination: u64,
    /// The serial of the newest version at the first step, or 0.
    first_serial: Option<u64>,
    /// The results of the last need.
    pub lease: Option<Result<(), lease::Obstacle>>,
    pub examination: Option<Examination>,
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
            return self.follow(checked_trial, facts.now, history, state);
        }

        // The command may have taken the lease for this trial.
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
        match self.wait.as_ref().map(|wait| &wait.stage) {
            _ if state.checked_trial.is_some() || state.deadline().is_some() || !state.is_converged() => Phase::Busy,
            Some(Stage::PollingAgain | Stage::Examining | Stage::Renewing(_)) => Phase::Busy,
            Some(Stage::Paused | Stage::Polling | Stage::Claiming) => Phase::Waiting,
            None => Phase::Idle,
        }
    }

    /// Its place in the order.
    pub fn rank(&self, facts: &Facts, history: &History) -> Rank {
        Rank::of(
            facts.k3s.filter(|_| !self.wait.as_ref().is_some_and(|wait| wait.lacks_kubernetes)),
            history.attempts(),
        )
    }

    /// Why the pending version `link` is not in force.
    pub fn obstacle(&self, link: &Link, facts: &Facts, history: &History, state: &State) -> Obstacle {
        let stop = history.stop().map(|stop| Obstacle::Stopped(stop.text()));
        let postponement = state.postponement(link).map(|(_, cause)| Obstacle::Postponed(cause.to_owned()));
        let refusal = self.wait.as_ref().and_then(|wait| wait.refusal.clone()).map(Obstacle::Lease);
        let is_tried = state.shared_trial().is_some_and(|trial| trial.link == *link);

        (stop.or(self.mistakes.clone().map(Obstacle::Mistakes)).or(postponement))
            .or(facts.may_roll_back.then_some(Obstacle::TrialBoot))
            .or(refusal)
            .unwrap_or(if is_tried { Obstacle::Trial } else { Obstacle::Turn })
    }

    /// Keeps a pending version that restarts nothing, and moves any other towards its trial.
    fn approach(
        &mut self,
        facts: &Facts,
        contacts: &BTreeMap<String, Contact>,
        history: &mut History,
        state: &mut State,
    ) -> Need {
        let mut wait = self.wait.take();
        let now = facts.now;
        let is_free = !facts.may_roll_back && state.is_converged() && state.deadline().is_none();
        let Some(link) = history.pending().filter(|_| is_free).cloned() else { return Need::Pause(None) };
        let layer = Layer::new(&history.chain().file);

        let basis = (link.digest(), state.confirmed().to_vec(), state.effective().to_vec());
        if self.plan.take_if(|plan| plan.basis != basis).is_some() {
            wait = None;
        }
        let plan = self.plan.get_or_insert_with(|| Plan::new(basis, &layer));
        let judged = plan.effects(facts);
        self.mistakes = judged.as_ref().err().cloned();
        let Ok(effects) = judged else { return Need::Pause(None) };
        let Some(effects) = effects else {
            history.keep(link, layer.clone());
            state.stored_shared(Some(layer));
            return Need::Pause(None);
        };

        let stop =
            |history: &History| Stop::new(facts.name, &link, history.layer().map_or("", |it| &it.file), &layer.file);
        if history.attempts() >= MAX_ATTEMPTS && history.stop().is_none() {
            history
                .record_stop(&stop(history).because("the machine lost its power or its peers in each of three trials"));
        }
        let postponed = state.postponement(&link).map(|(until, _)| until).filter(|until| now < *until);
        if history.stop().is_some() || postponed.is_some() {
            // The others leave a trial without a verdict to a machine that waits for it.
            self.wait =
                (history.stop().is_none() && history.attempts() > 0).then(|| Wait { since: now, ..Wait::default() });
            return Need::Pause(postponed);
        }

        let mut wait = wait.unwrap_or(Wait { since: now, ..Wait::default() });
        let restarts_k3s = effects.contains(&Effect::K3s) || effects.contains(&Effect::K3sBinary);
        let results = (self.lease.take(), self.examination.take());
        let has_just_booted = now < BOOT_SECS && self.first_serial == Some(link.statement.serial);
        let queue =
            Queue { facts, contacts, history, restarts_k3s, has_just_booted, awaited: state.awaited_checks(&link) };
        match wait.advance(&queue, results) {
            Err(need) => {
                self.is_released &= !matches!(need, Need::Lease(_));
                self.wait = Some(wait);
                need
            }
            Ok(before) => {
                let checked_trial = CheckedTrial::new(now, Subject::Shared(stop(history)), effects, &before);
                history.count_attempt();
                state.begin_shared_trial(SharedTrial { link, layer, proof: Proof::Health }, checked_trial.deadline);
                state.checked_trial = Some(checked_trial);
                Need::Pause(Some(now + SHORT_PAUSE_SECS))
            }
        }
    }

    /// Examines the machine until the checked trial has a verdict.
    fn follow(&mut self, mut checked_trial: CheckedTrial, now: u64, history: &mut History, state: &mut State) -> Need {
        let is_shared = matches!(checked_trial.subject, Subject::Shared(_));
        let is_active = if is_shared { state.is_applied() } else { state.is_converged() };
        let examination = self.examination.take();
        if examination.is_some() || !is_active {
            self.next_examination = now + SHORT_PAUSE_SECS;
        }

        if is_shared && !state.is_following() && now < checked_trial.deadline {
            // A change of the owner has replaced the trial. One attempt stays, so that this machine repeats it.
            if history.attempts() > 1 {
                history.forget_attempt();
            }
            state.checked_trial = Some(checked_trial.continued(now, Subject::Rollback(None)));
        } else if let Some(verdict) = checked_trial.judge(now, examination.as_ref().filter(|_| is_active)) {
            let next = conclude(&checked_trial, verdict, now, history, state);
            state.checked_trial = next.map(|subject| checked_trial.continued(now, subject));
        } else {
            state.prolong_following(checked_trial.deadline);
            state.checked_trial = Some(checked_trial);
        }

        match &state.checked_trial {
            Some(checked_trial) if now >= self.next_examination && state.is_converged() => {
                Need::Examination(Some(checked_trial.checks.clone()))
            }
            Some(_) => Need::Pause(Some(self.next_examination.max(now + 1))),
            None => {
                self.is_released = true;
                Need::Release
            }
        }
    }
}

/// Acts on a verdict. Returns the rollback, if there is one: the machine keeps the lease until that has worked.
fn conclude(
    checked_trial: &CheckedTrial,
    verdict: Verdict,
    now: u64,
    history: &mut History,
    state: &mut State,
) -> Option<Subject> {
    match (checked_trial.subject.clone(), verdict) {
        (Subject::Shared(_), Verdict::Good) => {
            let SharedTrial { link, layer, .. } = state.shared_trial()?.clone();
            history.keep(link, layer.clone());
            state.stored_shared(Some(layer));
            None
        }
        (Subject::Shared(stop), Verdict::Bad(problem)) => {
            state.end_following();
            let stop = stop.because(&problem.text);
            if !problem.may_be_external {
                history.record_stop(&stop);
            }
            Some(Subject::Rollback(problem.may_be_external.then_some(stop)))
        }
        (Subject::Shared(_), Verdict::Postponed(cause)) => {
            let SharedTrial { link, layer, .. } = state.end_following()?;
            // These settings have passed. Their rollback would restart k3s, perhaps while etcd has no spare server.
            if checked_trial.has_k3s_settings() {
                history.keep_part(link.clone(), layer.with_binary_of(state.shared()));
                state.stored_shared(history.layer().cloned());
            }

            history.forget_attempt();
            state.postpone(&link, now, cause, BTreeSet::new());
            if state.postponement(&link).is_some_and(|(until, _)| until >= now + MAX_PRECEDENCE_SECS) {
                history.forget_attempt();
            }
            Some(Subject::Rollback(None))
        }
        (Subject::Rollback(stop), Verdict::Good) => {
            history.record_stop(&stop?);
            None
        }
        (Subject::Rollback(Some(_)), Verdict::Bad(problem)) => {
            let awaited = checked_trial.checks.iter().filter(|check| !check.depends_on_others()).cloned().collect();
            state.postpone(history.pending()?, now, format!("with and without it, {}", problem.text), awaited);
            None
        }
        (Subject::Own(former), Verdict::Bad(problem)) => {
            let next = former.is_some().then_some(Subject::Rollback(None));
            state.reject(former, &problem.text);
            next
        }
        (Subject::Own(_) | Subject::Rollback(_), _) => None,
    }
}

impl Plan {
    fn new(basis: (Digest, Vec<u8>, Vec<u8>), layer: &Layer) -> Plan {
        let (_, own, effective) = &basis;
        let merged = layer.below(own).map_err(|mistakes| joined(&mistakes)).and_then(|merged| {
            Lockout::by_merge(&layer.file, effective, &merged).map_or(Ok(merged), |it| Err(it.advice().to_owned()))
        });
        Plan { change: merged.map(|merged| (merged.clone(), Difference::between(effective, &merged))), basis }
    }

    /// The effects on this machine; `None` if they need no trial. The error has the mistakes.
    fn effects(&self, facts: &Facts) -> Result<Option<BTreeSet<Effect>>, String> {
        let (merged, difference) = self.change.as_ref().map_err(String::clone)?;
        let restarts_k3s = difference.restarts_k3s() && facts.k3s.is_some();
        if restarts_k3s {
            (facts.judge_k3s)(merged)?;
        }

        let mut effects = difference.effects.clone();
        effects.retain(|effect| restarts_k3s || !matches!(effect, Effect::K3s | Effect::K3sBinary));
        Ok((difference.can_cut_off || restarts_k3s).then_some(effects))
    }
}

/// The machines that want a turn for the pending version.
struct Queue<'a> {
    facts: &'a Facts<'a>,
    contacts: &'a BTreeMap<String, Contact>,
    history: &'a History,
    restarts_k3s: bool,
    /// Whether this machine has just booted with the version, which may have been stopped while it was off.
    has_just_booted: bool,
    awaited: Option<&'a BTreeSet<Check>>,
}

impl Queue<'_> {
    fn has_busy_peer(&self) -> bool {
        self.contacts.values().any(|contact| contact.is_in_turn(self.facts.now))
    }

    /// Whether a peer waits to repeat its trial of the version, and this machine has had none.
    fn has_repeating_peer(&self) -> bool {
        let mut reports = self.contacts.values().filter(|it| it.has_answered()).filter_map(|it| it.report.as_ref());
        let repeating = (Phase::Waiting, Some(Rank::Interrupted), self.history.head());
        self.history.attempts() == 0 && reports.any(|it| (it.phase, it.rank, it.head.as_ref()) == repeating)
    }

    /// Whether a peer that ranks before `own` has yet to try the version.
    fn has_peer_before(&self, own: Rank) -> bool {
        let reports = self.contacts.values().filter(|it| it.has_answered()).filter_map(|it| it.report.as_ref());
        let is_older = |head: &Link| Some(head) != self.history.head() && self.history.has_passed(head);

        reports
            .filter(|report| report.phase != Phase::Idle || report.head.as_ref().is_none_or(is_older))
            .filter_map(|report| report.rank)
            .any(|rank| rank < own && (self.restarts_k3s || rank == Rank::Interrupted))
    }
}

impl Wait {
    /// Returns what works before the trial, once that may begin, and else what is needed.
    fn advance(
        &mut self,
        queue: &Queue,
        results: (Option<Result<(), lease::Obstacle>>, Option<Examination>),
    ) -> Result<Examination, Need> {
        let now = queue.facts.now;
        let lease = Need::Lease(if queue.restarts_k3s { Reason::K3sSettings } else { Reason::Settings });
        if queue.has_busy_peer() {
            self.since = now;
        }

        let need;
        (self.stage, need) = match (std::mem::take(&mut self.stage), results) {
            (Stage::Paused, _) if now < self.paused_until => return Err(Need::Pause(Some(self.paused_until))),
            (Stage::Paused, _) => (Stage::Polling, Need::Poll),
            (Stage::Polling, _) if !self.must_yield(queue) => (Stage::Claiming, lease),
            (Stage::Claiming, (Some(Ok(())), _)) => (Stage::PollingAgain, Need::Poll),
            (Stage::PollingAgain, _) if !queue.has_busy_peer() && !queue.has_repeating_peer() => {
                (Stage::Examining, Need::Examination(None))
            }
            (Stage::Examining, (_, Some(before))) => {
                if queue.awaited.is_some_and(|checks| before.results.regressions(checks).next().is_some()) {
                    return Err(self.pause(now, MAX_PAUSE_SECS, None));
                }

                let is_up =
                    before.results.0.values().all(Result::is_ok) && queue.contacts.values().any(Contact::has_answered);
                if queue.has_just_booted && !is_up {
                    return Err(self.pause(now, SHORT_PAUSE_SECS, None));
                }

                self.lacks_kubernetes = queue.restarts_k3s && !before.results.passed().contains(&Check::Kubernetes);
                // A machine that was off gets the version before its k3s is ready. A new one may need the version for that.
                let is_starting = now < K3S_TIMEOUT_SECS && queue.history.in_force().is_some();
                if self.lacks_kubernetes && (is_starting || self.must_yield(queue)) {
                    return Err(self.pause(now, 6 * SHORT_PAUSE_SECS, None));
                }
                (Stage::Renewing(before), lease)
            }
            (Stage::Renewing(before), (Some(Ok(())), _)) => return Ok(before),
            (_, (Some(Err(refusal)), _)) => {
                let secs = (now.saturating_sub(self.since) / 8).clamp(SHORT_PAUSE_SECS, MAX_PAUSE_SECS);
                return Err(self.pause(now, secs, Some(refusal)));
            }
            _ => return Err(self.pause(now, SHORT_PAUSE_SECS, None)),
        };
        Err(need)
    }

    fn must_yield(&self, queue: &Queue) -> bool {
        let own = Rank::of(queue.facts.k3s.filter(|_| !self.lacks_kubernetes), queue.history.attempts());
        queue.has_busy_peer()
            || queue.has_repeating_peer()
            || queue.facts.now < self.since + PATIENCE_SECS && queue.has_peer_before(own)
    }

    fn pause(&mut self, now: u64, secs: u64, refusal: Option<lease::Obstacle>) -> Need {
        // Another change does not bring a server back, and the finding about that must not come and go.
        self.refusal = self.refusal.take().filter(|known| *known == lease::Obstacle::Quorum).or(refusal);
        self.paused_until = now + secs;
        Need::Pause(Some(self.paused_until))
    }
}
