//! A machine's wait for its trial of cluster.yaml: the steps of a [turn](super::turn) up to the renewal of the lease.
//! After a step that fails, the machine pauses, and begins again with the first poll.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use super::history::History;
use super::link::Link;
use super::peers::{Contact, Facts, Phase, Rank};
use crate::checks::Check;
use crate::judge::K3S_TIMEOUT;
use crate::lease::{Obstacle, Reason};
use crate::settings::checked_trial::Examination;
use base::Time;

/// The pause between polls while a peer goes first.
const SHORT_PAUSE: Duration = Duration::from_secs(5);
/// The pause while Kubernetes does not work on this machine.
const KUBERNETES_PAUSE: Duration = Duration::from_secs(30);
/// The limit of the pause after the lease was refused. That may last for weeks.
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// A peer of a lower rank goes first, unless no machine has begun a turn for this long.
const RANK_TIMEOUT: Duration = Duration::from_secs(600);

/// What the turn needs next.
pub(super) enum Need {
    Poll,
    Lease(Reason),
    Examination(Option<BTreeSet<Check>>),
    Release,
    Pause(Option<Time>),
}

/// The results of the last [`Need`]s that no step has used yet.
#[derive(Default)]
pub(super) struct Answers {
    pub lease: Option<Result<(), Obstacle>>,
    pub examination: Option<Examination>,
}

pub(super) enum Progress {
    Needs(Need),
    /// The trial may begin. This is what works before it.
    Ready(Examination),
}

/// The step whose result is awaited.
enum Stage {
    Paused { until: Time },
    Polling,
    Claiming,
    PollingAgain,
    Examining,
    Renewing(Examination),
}

pub(super) struct Wait {
    stage: Stage,
    /// When it began, or when a peer was last seen in its turn.
    since: Time,
    refusal: Option<Obstacle>,
    lacks_kubernetes: bool,
}

impl Wait {
    pub fn new(now: Time) -> Wait {
        Wait { stage: Stage::Paused { until: Time::ZERO }, since: now, refusal: None, lacks_kubernetes: false }
    }

    /// What the peers are told. A machine is busy from the grant of the lease on.
    pub fn phase(&self) -> Phase {
        match self.stage {
            Stage::Paused { .. } | Stage::Polling | Stage::Claiming => Phase::Waiting,
            Stage::PollingAgain | Stage::Examining | Stage::Renewing(_) => Phase::Busy,
        }
    }

    /// Why the lease was refused.
    pub fn refusal(&self) -> Option<&Obstacle> {
        self.refusal.as_ref()
    }

    /// Whether Kubernetes does not work on this machine, so that a trial would show little.
    pub fn lacks_kubernetes(&self) -> bool {
        self.lacks_kubernetes
    }

    /// Takes the result of the awaited step, and begins the next one.
    pub fn advance(&mut self, queue: &Queue, answers: Answers) -> Progress {
        let now = queue.facts.now;
        if queue.has_busy_peer() {
            self.since = now;
        }

        let is_granted = matches!(answers.lease, Some(Ok(())));
        let refusal = answers.lease.and_then(Result::err);

        let stage = mem::replace(&mut self.stage, Stage::Paused { until: now });
        match stage {
            Stage::Paused { until } if now < until => self.pause_until(until),
            Stage::Paused { .. } => self.enter(Stage::Polling, Need::Poll),
            Stage::Polling if !self.must_yield(queue) => self.enter(Stage::Claiming, queue.lease()),
            Stage::Claiming if is_granted => self.enter(Stage::PollingAgain, Need::Poll),
            Stage::PollingAgain if !queue.is_taken() => self.enter(Stage::Examining, Need::Examination(None)),
            Stage::Examining => match answers.examination {
                Some(before) => self.examined(queue, before),
                None => self.back_off(now, refusal),
            },
            Stage::Renewing(before) if is_granted => Progress::Ready(before),
            Stage::Polling | Stage::Claiming | Stage::PollingAgain | Stage::Renewing(_) => self.back_off(now, refusal),
        }
    }

    /// Renews the lease, unless too little works for a trial to show anything.
    fn examined(&mut self, queue: &Queue, before: Examination) -> Progress {
        let now = queue.facts.now;
        if queue.awaited.is_some_and(|checks| before.results.regressions(checks).next().is_some()) {
            return self.start_over(now + MAX_PAUSE, None);
        }

        let is_up = before.results.0.values().all(Result::is_ok) && queue.contacts.values().any(Contact::has_answered);
        if queue.has_just_booted && !is_up {
            return self.start_over(now + SHORT_PAUSE, None);
        }

        self.lacks_kubernetes = queue.restarts_k3s && !before.results.passed().contains(&Check::Kubernetes);
        // Waits for a k3s that may still be starting: a machine that was off gets the version before its k3s is ready.
        // A machine without any version does not wait, since its k3s may need the version to start.
        let is_starting = now < Time::ZERO + K3S_TIMEOUT && queue.history.in_force().is_some();
        if self.lacks_kubernetes && (is_starting || self.must_yield(queue)) {
            return self.start_over(now + KUBERNETES_PAUSE, None);
        }

        self.enter(Stage::Renewing(before), queue.lease())
    }

    /// Whether a peer has its turn, or goes first by its rank.
    fn must_yield(&self, queue: &Queue) -> bool {
        let working_k3s = if self.lacks_kubernetes { None } else { queue.facts.k3s };
        let own = Rank::of(working_k3s, queue.history.attempts());
        let respects_ranks = queue.facts.now < self.since + RANK_TIMEOUT;
        queue.is_taken() || (respects_ranks && queue.has_peer_before(own))
    }

    /// Pauses after a step that has not succeeded. After a refused lease, the pause is an eighth of the wait so far.
    fn back_off(&mut self, now: Time, refusal: Option<Obstacle>) -> Progress {
        let pause = match refusal {
            Some(_) => Duration::from_secs(now.since(self.since).as_secs() / 8).clamp(SHORT_PAUSE, MAX_PAUSE),
            None => SHORT_PAUSE,
        };
        self.start_over(now + pause, refusal)
    }

    fn start_over(&mut self, at: Time, refusal: Option<Obstacle>) -> Progress {
        // A refusal because of the quorum is kept when a later attempt has another outcome. That outcome does not show
        // that the missing server is back, and the finding must not come and go.
        if self.refusal != Some(Obstacle::Quorum) {
            self.refusal = refusal;
        }
        self.pause_until(at)
    }

    fn pause_until(&mut self, until: Time) -> Progress {
        self.enter(Stage::Paused { until }, Need::Pause(Some(until)))
    }

    fn enter(&mut self, stage: Stage, need: Need) -> Progress {
        self.stage = stage;
        Progress::Needs(need)
    }
}

/// The machines that want a turn for the pending version.
pub(super) struct Queue<'a> {
    pub facts: &'a Facts<'a>,
    pub contacts: &'a BTreeMap<String, Contact>,
    pub history: &'a History,
    pub restarts_k3s: bool,
    /// Whether this machine has just booted with the version, which may have been stopped while it was off.
    pub has_just_booted: bool,
    /// The checks that must pass before the version is tried again.
    pub awaited: Option<&'a BTreeSet<Check>>,
}

impl Queue<'_> {
    fn lease(&self) -> Need {
        Need::Lease(if self.restarts_k3s { Reason::K3sSettings } else { Reason::Settings })
    }

    /// Whether a peer has its turn, or waits to repeat its trial. That wait never times out.
    fn is_taken(&self) -> bool {
        self.has_busy_peer() || self.has_repeating_peer()
    }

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

        // A peer has yet to try the version if it wants a turn, or has not got the version.
        let untried = reports.filter(|report| report.phase != Phase::Idle || report.head.as_ref().is_none_or(is_older));
        // Unless k3s restarts, only a peer with an interrupted trial goes first.
        let goes_first = |rank: Rank| rank < own && (self.restarts_k3s || rank == Rank::Interrupted);
        untried.filter_map(|report| report.rank).any(goes_first)
    }
}
