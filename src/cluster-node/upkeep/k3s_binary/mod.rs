//! Decides how a machine gets the k3s that node.yaml names: where it fetches it, when it switches to it, and which
//! stored binaries it removes. `node-agent k3s --fetch` performs the actions.
//!
//! A binary is stored under its checksum, and only once it is whole and verified. A switch judges it, takes the lease,
//! notes the checks that pass, drains, stores the [`Trial`], selects, restarts and uncordons. It then expects the same
//! checks, or goes back. From the stored trial on, each step outlives the process, so a successor completes the switch.

pub mod choice;
pub mod program;
pub mod releases;
pub mod supply;
#[cfg(test)]
mod tests;
pub mod trial;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::checks::{Check, Results};
use choice::Choice;
use config::k3s_binary::{Binary, Checksum, K3sBinary, KEY, Source};
use findings::{Finding, Kind, Severity, legacy_key};
use trial::{Observation, Phase, Trial};

/// The architecture of this program, as node.yaml names it.
pub const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// How long a node without a peer waits for one before it asks a web server.
const PEER_TIMEOUT_SECS: u64 = 15;
/// The first delay after a round of failed fetches, which doubles up to the second value.
const RETRY_SECS: (u64, u64) = (5, 300);
/// The delay before a source with the wrong content is read again. A captive portal may have answered.
const WRONG_CONTENT_RETRY_SECS: u64 = 3600;
/// The delay after a failed drain, which may have evicted some pods.
const DRAIN_RETRY_SECS: u64 = 600;
/// The delay after an objection of the judge, or a refused lease.
const OBSTACLE_RETRY_SECS: u64 = 20;
/// The interval between two runs of the checks.
const CHECK_SECS: u64 = 10;
/// How long a binary that is not wanted stays. A postponed version of cluster.yaml will want it again.
const SPARE_SECS: u64 = 24 * 3600;
/// How long a switch waits for a starting k3s. One that never comes up cannot drain, and may be why it is replaced.
const START_TIMEOUT_SECS: u64 = 120;
/// The interval between two looks at the facts while work remains, and at rest.
const POLL_SECS: u64 = 3;
const IDLE_SECS: u64 = 60;

/// The state of the unit `k3s`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Service {
    /// It is skipped, stopped or failed.
    #[default]
    Down,
    /// It starts, or waits to.
    Starting,
    /// It is ready.
    Up,
}

/// The state of the machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// Seconds since the [`Keeper`] was made.
    pub now: u64,
    /// The binaries on the data partition.
    pub stored: BTreeSet<Checksum>,
    /// The stored binary that is the program `k3s`.
    pub selected: Option<Checksum>,
    /// Whether there is a program `k3s`: a selected one, or that of the image.
    pub has_program: bool,
    /// Whether the image has the tools that k3s needs.
    pub has_tools: bool,
    /// Whether k3s has ever run on this machine.
    pub has_run: bool,
    /// The state of the unit `k3s`.
    pub service: Service,
    /// A number that grows with each start of that unit.
    pub starts: u32,
    /// Whether the owner has confirmed the change that names the wanted binary.
    pub is_confirmed: bool,
    /// Whether k3s has yet to restart after an [`Action::Select`].
    pub must_restart: bool,
    /// Whether an [`Action::Drain`] has yet to be undone.
    pub must_uncordon: bool,
    /// The mesh addresses of the connected peers.
    pub peers: Vec<Ipv4Addr>,
}

/// Where a binary is fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The peer with this mesh address.
    Peer(Ipv4Addr),
    /// The source in node.yaml.
    Source,
}

/// The next step. [`Keeper::record`] takes its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Delete a stored binary.
    Remove(Checksum),
    /// Read, verify and store the wanted binary.
    Fetch(Origin),
    /// Judge this binary against the node's data and the servers.
    Judge(Checksum),
    /// Take the maintenance lease.
    TakeLease,
    /// Release it.
    ReleaseLease,
    /// Run all checks, and call [`Keeper::noted`].
    NoteChecks,
    /// Run the checks of the trial, and call [`Keeper::checked`].
    RepeatChecks,
    /// Write [`Keeper::trial`] to the disk.
    StoreTrial,
    /// Judge the binary before the trial, and select it. `None` is that of the image.
    GoBack(Option<Checksum>),
    /// Set [`Facts::must_uncordon`], and drain the node.
    Drain,
    /// Set [`Facts::must_restart`], and make this binary the program `k3s`.
    Select(Checksum),
    /// Restart k3s, or start it if it was skipped, and clear [`Facts::must_restart`].
    Restart,
    /// Uncordon the node, and clear [`Facts::must_uncordon`].
    Uncordon,
    /// Sleep for these seconds.
    Wait(u64),
    /// There is nothing to fetch or to serve.
    Exit,
}

/// Why an action has failed. Each text has a cause and a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The origin cannot be read, or another step has failed.
    Unavailable(String),
    /// The content has this other checksum.
    WrongContent(Checksum),
    /// The data partition does not take the binary.
    Unwritable(String),
    /// The content has the right checksum, and is no k3s for this machine.
    Unusable(String),
    /// The judge does not let the binary run on this node's data.
    Refused(String),
}

/// How far a machine is with the binary that its node.yaml names. Each text has a cause and a remedy.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Switch {
    /// The binary is selected, and has passed its trial if a k3s ran before.
    Done,
    /// The machine fetches or tries it.
    Running,
    /// It cannot be tried now, which says nothing against it.
    Postponed(String),
    /// It is refused, or has failed its trial.
    Failed(String),
}

/// The last step that is done on the way to [`Action::Select`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Idle,
    Judged,
    Leased,
    Noted,
    Drained,
    Cleared,
}

/// The stored binary that a boot selects; `None` leaves the k3s of the image, if any. `last` was selected before. The
/// wanted binary replaces no other here, because it would skip the judge and its trial.
pub fn select_at_boot(
    named: &K3sBinary,
    stored: &BTreeSet<Checksum>,
    last: Option<Checksum>,
    has_image_k3s: bool,
) -> Option<Checksum> {
    let wanted = named.of(ARCHITECTURE).map(|binary| binary.sha256).filter(|_| !has_image_k3s);
    let last = last.filter(|_| *named != K3sBinary::Unnamed || !has_image_k3s);
    last.into_iter().chain(wanted).find(|binary| stored.contains(binary))
}

/// The state machine for one node.yaml, or for one [`Choice`].
pub struct Keeper {
    named: K3sBinary,
    /// The origins that have failed in this round.
    tried: BTreeSet<Origin>,
    /// When the next round of fetches begins; `None` until this one has asked every origin.
    next_round: Option<u64>,
    round_delay: u64,
    /// No action but a wait happens before this time.
    paused_until: u64,
    /// The earliest time at which the source is read.
    source_after: u64,
    /// The earliest time at which a switch begins.
    switch_after: u64,
    /// The earliest time at which the checks are repeated.
    check_after: u64,
    /// The earliest time at which the trial is written.
    store_after: u64,
    /// The earliest time at which a spare binary is removed without need.
    remove_after: u64,
    /// Since when a switch has waited for k3s to start.
    waiting_since: Option<u64>,
    stage: Stage,
    /// The checks that have passed before this switch; `None` if k3s did not run.
    before: Option<BTreeSet<Check>>,
    trial: Option<Trial>,
    /// The trial as the disk has it.
    stored_trial: Option<Trial>,
    observation: Option<Observation>,
    /// Whether the node may hold the lease. A predecessor may have left it.
    holds_lease: bool,
    /// Until when the lease is kept for a k3s that is not up yet.
    restarting_until: u64,
    is_unusable: bool,
    /// The action that has last failed, and what that means for the switch.
    failure: Option<(Action, Switch)>,
}

impl Keeper {
    /// A state machine that converges on the binary that node.yaml names.
    pub fn new(named: K3sBinary) -> Keeper {
        Keeper::resume(named, None)
    }

    /// The same, with the trial that the disk has.
    pub fn resume(named: K3sBinary, trial: Option<Trial>) -> Keeper {
        Keeper {
            named,
            tried: BTreeSet::new(),
            next_round: None,
            round_delay: RETRY_SECS.0,
            paused_until: 0,
            source_after: 0,
            switch_after: 0,
            check_after: 0,
            store_after: 0,
            remove_after: SPARE_SECS,
            waiting_since: None,
            stage: Stage::Idle,
            before: None,
            restarting_until: if trial.is_some() { START_TIMEOUT_SECS } else { 0 },
            stored_trial: trial.clone(),
            trial,
            observation: None,
            holds_lease: true,
            is_unusable: false,
            failure: None,
        }
    }

    /// Whether no switch is under way, so that another state machine can take over.
    pub fn is_at_rest(&self, facts: &Facts) -> bool {
        self.stage == Stage::Idle && self.trial == self.stored_trial && !self.is_trying(facts) && !facts.must_restart
    }

    /// The binary for this machine.
    pub fn wanted(&self) -> Option<&Binary> {
        self.named.of(ARCHITECTURE)
    }

    /// The trial that runs or has failed.
    pub fn trial(&self) -> Option<&Trial> {
        self.trial.as_ref()
    }

    /// The wanted binary, if the machine has yet to select it.
    fn pending(&self, facts: &Facts) -> Option<Checksum> {
        self.wanted().map(|binary| binary.sha256).filter(|wanted| facts.has_tools && facts.selected != Some(*wanted))
    }

    /// The trial, if it is about the program `k3s`.
    fn selected_trial(&self, facts: &Facts) -> Option<&Trial> {
        self.trial().filter(|trial| facts.selected == Some(trial.binary))
    }

    /// Whether the program `k3s` is on trial, or is about to give way to its predecessor.
    fn is_trying(&self, facts: &Facts) -> bool {
        self.selected_trial(facts).is_some_and(|trial| matches!(trial.phase, Phase::Running | Phase::Failed(_)))
    }

    /// Decides the next step.
    pub fn next(&mut self, facts: &Facts) -> Action {
        if facts.now < self.paused_until {
            return Action::Wait(self.paused_until - facts.now);
        }
        if facts.must_restart {
            return Action::Restart;
        }

        if self.stage != Stage::Cleared {
            self.trial = self.trial.take().and_then(|trial| self.advance(trial, facts));
        }
        if self.trial != self.stored_trial && facts.now >= self.store_after {
            return Action::StoreTrial;
        }
        if let Some(action) = self.trial_step(facts).or_else(|| self.switch_step(facts)) {
            return action;
        }
        if facts.must_uncordon && facts.service == Service::Up {
            return Action::Uncordon;
        }

        // A trial runs to its end even if node.yaml names another binary by now, as it may after a power cut.
        let is_restarting = facts.service == Service::Starting && facts.now < self.restarting_until;
        if self.is_trying(facts) {
            return Action::Wait(POLL_SECS);
        }
        if self.holds_lease && !is_restarting {
            return Action::ReleaseLease;
        }
        self.supply_step(facts)
    }

    /// The trial after these facts; `None` if it is obsolete.
    fn advance(&mut self, trial: Trial, facts: &Facts) -> Option<Trial> {
        let is_wanted = self.wanted().is_some_and(|wanted| wanted.sha256 == trial.binary);
        if facts.selected != Some(trial.binary) {
            return Some(trial).filter(|trial| is_wanted && matches!(trial.phase, Phase::Failed(_)));
        }

        let observation = self.observation.get_or_insert_with(|| Observation::new(facts.now, facts.starts));
        let failure = observation.failure(facts.now, facts.starts, facts.service == Service::Down);
        let phase = match trial.phase {
            // Its predecessor was not ready either. A server may need the other servers to switch, too.
            Phase::Running if trial.before.is_empty() && observation.is_over(facts.now) => return None,
            Phase::Running => failure.map_or(Phase::Running, Phase::Failed),
            Phase::Stuck(cause) if !is_wanted => Phase::Withdrawn(cause),
            Phase::Withdrawn(_) if is_wanted => Phase::Running,
            phase => phase,
        };
        Some(Trial { phase, ..trial })
    }

    fn trial_step(&self, facts: &Facts) -> Option<Action> {
        let trial = self.selected_trial(facts)?;
        let is_due = facts.now >= self.check_after;
        match trial.phase {
            Phase::Failed(_) => Some(Action::GoBack(trial.previous)),
            // A k3s that is stuck still passes once the owner has removed the cause.
            Phase::Running | Phase::Stuck(_) => {
                (is_due && facts.service == Service::Up && !facts.must_uncordon).then_some(Action::RepeatChecks)
            }
            // The owner has stopped k3s for a restore, and no switch would bring back a binary that is not named.
            Phase::Withdrawn(_) => (is_due && facts.service == Service::Down && self.wanted().is_none())
                .then_some(Action::GoBack(trial.previous)),
        }
    }

    /// The next step of the switch to a stored binary; `None` if there is none, or it has to wait.
    fn switch_step(&mut self, facts: &Facts) -> Option<Action> {
        let binary = self.pending(facts).filter(|binary| facts.stored.contains(binary) && facts.is_confirmed)?;
        let has_failed = self.trial().is_some_and(|trial| trial.binary == binary && trial.phase != Phase::Running);
        if has_failed || self.is_trying(facts) || facts.now < self.switch_after {
            return None;
        }

        let is_starting = facts.has_program && facts.service == Service::Starting;
        self.waiting_since = is_starting.then(|| self.waiting_since.unwrap_or(facts.now));
        let is_waiting = self.waiting_since.is_some_and(|since| facts.now < since + START_TIMEOUT_SECS);
        match self.stage {
            Stage::Idle => Some(Action::Judge(binary)),
            Stage::Cleared => Some(self.select(binary, facts)),
            _ if is_waiting => None,
            // A k3s that is down costs no quorum, and cannot drain.
            _ if !facts.has_program || facts.service != Service::Up => Some(self.select(binary, facts)),
            // Another server may have failed during the drain, so the lease checks the quorum again.
            Stage::Judged | Stage::Drained => Some(Action::TakeLease),
            Stage::Leased => Some(Action::NoteChecks),
            Stage::Noted => Some(Action::Drain),
        }
    }

    /// Stores the trial, and then selects. The successor of a stuck k3s must do what worked before that one.
    fn select(&mut self, binary: Checksum, facts: &Facts) -> Action {
        let was_starting = self.stage != Stage::Cleared && facts.has_run && self.waiting_since.is_some();
        let noted = self.before.take().or_else(|| was_starting.then(BTreeSet::new));
        let stuck = self.selected_trial(facts).filter(|_| facts.service != Service::Down);
        if let Some(before) = stuck.map(|trial| trial.before.clone()).or(noted) {
            self.trial = Some(Trial { binary, previous: facts.selected, before, phase: Phase::Running });
        }

        self.stage = Stage::Cleared;
        self.observation = None;
        if self.trial == self.stored_trial { Action::Select(binary) } else { Action::StoreTrial }
    }

    /// Fetches the wanted binary, and removes spare ones.
    fn supply_step(&mut self, facts: &Facts) -> Action {
        let pending = self.pending(facts);
        let must_fetch = pending.is_some_and(|binary| !facts.stored.contains(&binary));
        let needed = [pending, facts.selected, self.selected_trial(facts).and_then(|trial| trial.previous)];

        // A spare binary gives way to a third one, which needs the space.
        let spare = facts.stored.iter().find(|binary| !needed.contains(&Some(**binary)));
        if let Some(spare) =
            spare.filter(|_| must_fetch || facts.service == Service::Up && facts.now >= self.remove_after)
        {
            return Action::Remove(*spare);
        }
        if must_fetch && !self.is_unusable {
            return self.origin(facts).map_or(Action::Wait(POLL_SECS), Action::Fetch);
        }

        match pending.is_some() && !must_fetch || facts.must_uncordon || self.holds_lease || self.trial.is_some() {
            true => Action::Wait(POLL_SECS),
            false if facts.stored.is_empty() => Action::Exit,
            false => Action::Wait(IDLE_SECS),
        }
    }

    /// The origin to ask now. Peers precede a web server, and follow a local file.
    fn origin(&mut self, facts: &Facts) -> Option<Origin> {
        if self.next_round.is_some_and(|begin| facts.now >= begin) {
            self.tried = BTreeSet::new();
            self.next_round = None;
        }
        let is_url = matches!(self.wanted()?.source, Source::Url(_));
        let peer = facts.peers.iter().map(|peer| Origin::Peer(*peer)).find(|peer| !self.tried.contains(peer));
        let source = Some(Origin::Source).filter(|it| !self.tried.contains(it) && facts.now >= self.source_after);
        if is_url && facts.peers.is_empty() && facts.now < PEER_TIMEOUT_SECS {
            return None;
        }
        let origin = if is_url { peer.or(source) } else { source.or(peer) };
        if origin.is_none() && self.next_round.is_none() {
            self.next_round = Some(facts.now + self.round_delay);
            self.round_delay = (self.round_delay * 2).min(RETRY_SECS.1);
        }
        origin
    }

    /// Takes the results of [`Action::NoteChecks`].
    pub fn noted(&mut self, results: &Results) {
        self.before = Some(results.passed());
    }

    /// Takes the results of [`Action::RepeatChecks`].
    pub fn checked(&mut self, results: &Results, now: u64) {
        let (Some(trial), Some(observation)) = (&self.trial, &mut self.observation) else { return };
        self.check_after = now + if trial.phase == Phase::Running { CHECK_SECS } else { IDLE_SECS };

        let regression = results.regressions(&trial.before).next().map(|(_, finding)| finding.text.clone());
        if observation.has_passed(now, regression) {
            self.trial = None;
        }
    }

    /// Takes the result of an action, which has ended at the time `now`.
    pub fn record(&mut self, action: Action, result: Result<(), Fault>, now: u64) {
        if let Action::Fetch(origin) = action {
            self.tried.insert(origin);
        }
        match (action, result) {
            (_, Ok(())) => self.succeeded(action, now),
            // Most peers lack the binary, and the source is asked in the same round.
            (Action::Fetch(Origin::Peer(_)), Err(Fault::Unavailable(_) | Fault::WrongContent(_))) => {}
            (Action::GoBack(_), Err(Fault::Refused(obstacle))) => self.stay(&obstacle, now),
            (Action::GoBack(_), Err(Fault::Unusable(_))) => {
                self.stay(&format!("the previous k3s is lost; name it in {KEY}"), now);
            }
            (_, Err(fault)) => {
                self.failure = Some((action, self.failed(action, fault, now)));
                self.stage = Stage::Idle;
            }
        }
    }

    fn succeeded(&mut self, action: Action, now: u64) {
        let ends_all = matches!(action, Action::Fetch(_) | Action::Select(_));
        self.failure.take_if(|(failed, _)| ends_all || *failed == action);

        match action {
            Action::Judge(_) => self.stage = Stage::Judged,
            Action::TakeLease if self.stage == Stage::Drained => self.stage = Stage::Cleared,
            Action::TakeLease => {
                self.stage = Stage::Leased;
                self.holds_lease = true;
            }
            Action::ReleaseLease => {
                self.stage = Stage::Idle;
                self.holds_lease = false;
            }
            Action::NoteChecks => self.stage = Stage::Noted,
            Action::Drain => self.stage = Stage::Drained,
            Action::StoreTrial => self.stored_trial.clone_from(&self.trial),
            Action::Select(_) => {
                self.stage = Stage::Idle;
                self.remove_after = now;
            }
            Action::Restart => self.restarting_until = now + START_TIMEOUT_SECS,
            _ => {}
        }
    }

    /// Records that a failed k3s cannot give way to its predecessor.
    fn stay(&mut self, obstacle: &str, now: u64) {
        self.check_after = now + CHECK_SECS;
        if let Some(trial) = &mut self.trial
            && let Phase::Failed(cause) = &trial.phase
        {
            trial.phase = Phase::Stuck(format!("{cause}. It stays, because {obstacle}"));
        }
    }

    /// Schedules the next try of an action, and says what its fault means.
    fn failed(&mut self, action: Action, fault: Fault, now: u64) -> Switch {
        let source = self.wanted().map(|binary| binary.source.to_string()).unwrap_or_default();
        if !matches!(action, Action::Fetch(_) | Action::Uncordon) {
            self.switch_after = now + if action == Action::Drain { DRAIN_RETRY_SECS } else { OBSTACLE_RETRY_SECS };
        }

        Switch::Postponed(match (action, fault) {
            (_, Fault::Refused(cause)) => return Switch::Failed(cause),
            (_, Fault::Unusable(cause)) => {
                self.is_unusable = true;
                let text = format!("unable to use k3s from {source}: {cause}; name a k3s for {ARCHITECTURE} in {KEY}");
                return Switch::Failed(text);
            }
            (_, Fault::WrongContent(found)) => {
                self.source_after = now + WRONG_CONTENT_RETRY_SECS;
                format!(
                    "unable to use k3s from {source}: its SHA-256 is {found}, not the expected one; correct {KEY}, or \
                     replace the file and run 'initctl restart k3s-binary'"
                )
            }
            (Action::Fetch(_), Fault::Unavailable(cause)) => format!("unable to fetch k3s from {source}: {cause}"),
            (Action::Judge(_) | Action::TakeLease, Fault::Unavailable(cause)) => format!("the new k3s waits: {cause}"),
            (Action::Drain, Fault::Unavailable(cause)) => format!(
                "unable to drain this node for the new k3s: {cause}; the old one keeps running. Correct that, or stop \
                 k3s, and run 'initctl restart k3s-binary'"
            ),
            (_, Fault::Unwritable(cause) | Fault::Unavailable(cause)) => {
                // The first two must not hold up a trial, or its way back.
                match action {
                    Action::StoreTrial => {
                        self.store_after = now + IDLE_SECS;
                        self.switch_after = now + DRAIN_RETRY_SECS;
                    }
                    Action::Uncordon => self.paused_until = now + CHECK_SECS,
                    _ => self.paused_until = now + IDLE_SECS,
                }
                self.tried.clear();
                format!("unable to install k3s: {cause}")
            }
        })
    }

    /// The text for a trial that has failed, once it is known whether the machine goes back.
    fn trial_failure(&self, facts: &Facts) -> Option<String> {
        let text = match &self.trial().filter(|_| !self.is_trying(facts))?.phase {
            Phase::Running => return None,
            Phase::Failed(cause) => {
                format!("{cause}. The previous k3s is back; see 'initctl logs k3s', and name another one in {KEY}")
            }
            Phase::Stuck(text) | Phase::Withdrawn(text) => text.clone(),
        };
        Some(format!("the new k3s has failed its trial: {text}"))
    }

    /// How far the machine is with the wanted binary, after [`Keeper::next`] for these facts.
    pub fn switch(&self, facts: &Facts) -> Switch {
        let is_about_wanted = self.trial().map(|trial| trial.binary) == self.wanted().map(|binary| binary.sha256);
        match (self.trial_failure(facts), &self.failure) {
            _ if self.is_trying(facts) || facts.must_restart => Switch::Running,
            (Some(text), _) if is_about_wanted => Switch::Failed(text),
            _ if self.pending(facts).is_none() => Switch::Done,
            (_, Some((_, verdict))) => verdict.clone(),
            _ => Switch::Running,
        }
    }

    /// Like [`Keeper::switch`], for a binary from the list. A patch release is no part of a change of the settings.
    pub fn listed_switch(&self, facts: &Facts, choice: &Choice) -> Switch {
        match choice {
            Choice::Stay | Choice::Patch(_) | Choice::Held(_) => Switch::Done,
            Choice::Lacking(text) => Switch::Postponed(text.clone()),
            Choice::Needed(_) => self.switch(facts),
        }
    }

    /// Like [`Keeper::problem`], for a binary from the list. A machine that lacks only a patch release is healthy.
    pub fn listed_problem(&self, facts: &Facts, choice: &Choice) -> Option<Finding> {
        match (choice, &self.failure) {
            (Choice::Lacking(text), _) if facts.has_run && !facts.has_program => {
                Some(legacy_key::finding(Severity::Error, Kind::K3sBinary, text))
            }
            (Choice::Lacking(text), _) => Some(legacy_key::finding(Severity::Warning, Kind::K3sBinary, text)),
            _ if self.trial.is_some() => self.problem(facts),
            (Choice::Held(cause), _) => {
                let message = format!("the new k3s waits: {cause}");
                Some(Finding::from_message(Severity::Note, Kind::K3sBinary, "the-new-k3s-waits", message))
            }
            (Choice::Stay, None) => None,
            (Choice::Patch(_), Some((Action::Judge(_) | Action::TakeLease, Switch::Postponed(text)))) => {
                Some(legacy_key::finding(Severity::Note, Kind::K3sBinary, text))
            }
            (Choice::Patch(_), Some((_, Switch::Postponed(text) | Switch::Failed(text)))) => {
                Some(legacy_key::finding(Severity::Warning, Kind::K3sBinary, text))
            }
            _ => self.problem(facts),
        }
    }

    /// The problem that the status shows. Without a program `k3s` a machine is unhealthy, which stops a rollout.
    pub fn problem(&self, facts: &Facts) -> Option<Finding> {
        let error = |text: String| Some(legacy_key::finding(Severity::Error, Kind::K3sBinary, text));
        let warning = |text: String| Some(legacy_key::finding(Severity::Warning, Kind::K3sBinary, text));
        let progress = if facts.has_program { Severity::Note } else { Severity::Error };
        let step = |key: &str, text: &str| Some(Finding::new(progress, Kind::K3sBinary, key, text, ""));
        let unnamed = |severity| {
            let key = format!("node.yaml-names-no-k3s-for-{ARCHITECTURE}");
            let text = format!("node.yaml names no k3s for {ARCHITECTURE}");
            let remedy = format!("add {KEY} with 'node-agent config edit'");
            Some(Finding::new(severity, Kind::K3sBinary, key, text, remedy))
        };

        // A machine that still runs its previous k3s does its job.
        let is_stuck = self.selected_trial(facts).is_some();
        match (&self.failure, self.trial_failure(facts)) {
            (Some((Action::Judge(_) | Action::TakeLease, Switch::Postponed(text) | Switch::Failed(text))), None)
                if facts.has_program =>
            {
                return warning(text.clone());
            }
            (Some((_, Switch::Postponed(text) | Switch::Failed(text))), _) => return error(text.clone()),
            (_, Some(text)) => return if is_stuck { error(text) } else { warning(text) },
            _ if self.is_trying(facts) => return step("the-new-k3s-is-on-trial", "the new k3s is on trial"),
            _ => {}
        }

        match (self.wanted(), self.named == K3sBinary::Unnamed) {
            (None, true) if facts.has_program && facts.selected.is_none() => None,
            _ if !facts.has_tools => {
                let severity =
                    if facts.has_run || self.wanted().is_some() { Severity::Error } else { Severity::Warning };
                let text = "this image lacks the tools for k3s";
                let remedy = "upgrade to a release, or to a build with --k3s-tools";
                Some(Finding::new(severity, Kind::K3sBinary, "this-image-lacks-the-tools-for-k3s", text, remedy))
            }
            (None, true) if facts.has_program || !facts.has_run => unnamed(Severity::Warning),
            (None, _) => unnamed(Severity::Error),
            (Some(wanted), _) if facts.selected == Some(wanted.sha256) => None,
            (Some(wanted), _) if !facts.stored.contains(&wanted.sha256) => {
                let message = format!("k3s is being fetched from a peer, or from {}", wanted.source);
                Some(legacy_key::finding(progress, Kind::K3sBinary, message))
            }
            (Some(_), _) if !facts.is_confirmed => step(
                "the-new-k3s-waits-for-node-agent-config-confirm",
                "the new k3s waits for 'node-agent config confirm'",
            ),
            (Some(_), _) => step(
                "the-new-k3s-is-verified-and-starts-after-the-drain-of-this-node",
                "the new k3s is verified, and starts after the drain of this node",
            ),
        }
    }
}
