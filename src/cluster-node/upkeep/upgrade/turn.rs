//! Chooses the machine whose turn it is in a rollout that no owner watches. The choice depends only on the present state
//! of the members, so any coordinator can continue the rollout.
//!
//! Where `upgrade --all` refuses to begin, this waits for [`TROUBLE_TIMEOUT`], and then goes on without the troubled
//! member. That member may be alive behind a partition, so the coordinator needs a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::upgrade::ledger::{Attempt, Ledger};
use crate::upgrade::manifest::Claim;
use crate::upgrade::releases::Release;
use crate::upgrade::rollout::{Fitness, MemberState, Plan, Report, Target};
use crate::upgrade::soak::Standing;
use crate::upgrade::{Version, install_only};
use base::UnixTime;

/// How long a member must have been away or unhealthy before a rollout goes on without it. A reboot takes less.
pub const TROUBLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The longest time that the three trial boots of an image can take.
pub const MAX_TRIAL: Duration = Duration::from_secs(4 * 3600);
/// A machine is left out of a window after this many failed turns. A short outage can make one fail.
const MAX_FAILED_TURNS: usize = 2;
/// How long the owner gets to restore a spare server. Then the servers are upgraded like a single one, with an outage of
/// the API: otherwise one dead disk would end their security fixes for good.
const SPARE_SERVER_TIMEOUT_DAYS: u64 = 30;
/// The most that one gap between surveys adds to that wait. A clock may jump, and a keeper may be off for months.
const MAX_SPARE_SERVER_STEP: Duration = Duration::from_secs(15 * 86_400);
/// The most members without an image that are remembered.
const MAX_CONTAINERS: usize = 256;

/// The members, as a coordinator has just seen them.
#[derive(Clone, Copy, Debug)]
pub struct Survey<'a> {
    /// The coordinator.
    pub own: &'a str,
    /// All members, including the coordinator and those that gossip has forgotten.
    pub members: &'a [(String, MemberState)],
}

/// The upgrade of one machine, which a [`Coordinator`](crate::upgrade::coordinator::Coordinator) performs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Turn {
    /// What the ledger has of it.
    pub attempt: Attempt,
    /// A plan with only that machine.
    pub plan: Plan,
    pub files: Vec<Claim>,
    /// The members whose troubles do not stop it.
    pub excused: Vec<String>,
    /// The other members that keep a ledger. Each must store the attempt first.
    pub witnesses: Vec<String>,
}

impl Turn {
    /// The turn of `target`, which the coordinator of `survey` performs.
    pub(crate) fn new(
        attempt: Attempt,
        target: Target,
        files: Vec<Claim>,
        excused: Vec<String>,
        survey: Survey<'_>,
    ) -> Turn {
        let plan = if target.name == survey.own {
            Plan { own: Some(target), ..Plan::default() }
        } else {
            Plan { others: vec![target], ..Plan::default() }
        };

        let witnesses = survey
            .reports()
            .filter(|(name, report)| *name != survey.own && report.ledger.is_some())
            .map(|(name, _)| name.clone())
            .collect();
        Turn { attempt, plan, files, excused, witnesses }
    }

    /// Whether the turn may begin, by the `answers` of the members that have merged the coordinator's ledger. After
    /// that merge a machine begins no trial of cluster.yaml, and it answers as busy if it has begun one before.
    pub fn is_granted(&self, answers: &BTreeMap<String, Report>) -> bool {
        let ledger_of = |name: &String| answers.get(name).and_then(|answer| answer.ledger.as_ref());
        let is_witnessed = self.witnesses.iter().all(|name| ledger_of(name).is_some_and(|it| self.agrees_with(it)));
        let is_any_busy = answers.iter().any(|(name, answer)| answer.is_busy && !self.excused.contains(name));
        is_witnessed && !is_any_busy
    }

    /// Whether `ledger` has this attempt open, and bars none of the files.
    fn agrees_with(&self, ledger: &Ledger) -> bool {
        ledger.open_attempt() == Some(&self.attempt) && !self.files.iter().any(|file| ledger.bars(&file.version))
    }
}

/// What a survey leads to.
#[derive(Debug)]
pub(crate) enum Choice {
    /// Every living machine has the release.
    Done,
    /// The machines that could go next are outside of their windows, or wait for a repair.
    Closed,
    /// A member may still recover.
    Wait,
    /// No machine can begin, for this cause and with this remedy.
    Blocked(String),
    /// This machine is next.
    Next { target: Target, was_healthy: bool, may_stop_etcd: bool, excused: Vec<String> },
}

/// What a coordinator has noticed of the members in the present window.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Troubles {
    /// Since when each member has been away or unhealthy.
    #[serde(with = "base::time::seconds")]
    since: BTreeMap<String, UnixTime>,
    /// Since when each member has been on trial. That may outlast a window.
    #[serde(with = "base::time::seconds")]
    on_trial_since: BTreeMap<String, UnixTime>,
    /// The wait for a spare server. It outlasts windows, too.
    no_spare: Option<SpareWait>,
    /// The members that have answered without an image. None of them can be a keeper.
    containers: BTreeSet<String>,
    /// The causes of the failed turns of each machine.
    pub failures: BTreeMap<String, Vec<String>>,
}

/// The wait for a spare server: when it was last updated, and how long it had lasted by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct SpareWait(#[serde(with = "base::time::seconds")] UnixTime, #[serde(with = "base::time::seconds")] Duration);

impl SpareWait {
    fn is_over(self) -> bool {
        self.1 >= Duration::from_secs(SPARE_SERVER_TIMEOUT_DAYS * 86_400)
    }
}

impl<'a> Survey<'a> {
    /// The members that have answered.
    pub(crate) fn reports(self) -> impl Iterator<Item = (&'a String, &'a Report)> {
        self.members.iter().filter_map(|(name, state)| match state {
            MemberState::Report(report) => Some((name, &**report)),
            _ => None,
        })
    }

    /// The names of the members that gossip does not show as alive.
    fn away(self) -> impl Iterator<Item = &'a String> {
        self.members.iter().filter(|(_, state)| matches!(state, MemberState::Away(_))).map(|(name, _)| name)
    }

    /// The report of the member `name`.
    fn report(self, name: &str) -> Option<&'a Report> {
        self.reports().find(|(member, _)| *member == name).map(|(_, report)| report)
    }

    /// Whether the member `name` has not answered.
    pub(crate) fn is_silent(self, name: &str) -> bool {
        self.report(name).is_none()
    }

    /// Whether another machine has completed the soak of the image that `name` runs, and could have shown its harm: it
    /// has no error, and has pods and the same units of the owner if `name` has some.
    pub fn has_soaked_for(self, name: &str) -> bool {
        let Some(own) = self.report(name) else { return false };
        self.reports().any(|(member, other)| {
            let has_same_image = (&other.version, &other.architecture) == (&own.version, &own.architecture);
            let covers_pods = other.kubernetes.is_some() || own.kubernetes.is_none();
            let covers_units = other.tested_units == own.tested_units || own.tested_units.is_none();
            let is_alike = has_same_image && covers_pods && covers_units;
            member != name && is_alike && other.vouches()
        })
    }

    /// The standing that keeps `attempt` open.
    pub(crate) fn standing(self, attempt: &Attempt) -> Option<&'a Standing> {
        self.report(&attempt.node)?.soak.as_ref().filter(|standing| match standing {
            Standing::Soaking(_) => !self.has_soaked_for(&attempt.node),
            Standing::Failed => true,
            Standing::Suspended(version) | Standing::Retry(version) => *version == attempt.version,
        })
    }

    /// Whether the result of `attempt` is known: its machine works with the version, or runs another one.
    pub(crate) fn settles(self, attempt: &Attempt) -> bool {
        match self.members.iter().find(|(name, _)| *name == attempt.node).map(|(_, state)| state) {
            None | Some(MemberState::Stranger) => true,
            Some(MemberState::Silent | MemberState::Away(_)) => false,
            Some(MemberState::Report(_)) if self.standing(attempt).is_some() => false,
            Some(MemberState::Report(report)) => {
                let is_as_before = !attempt.was_healthy && !report.is_unproven;
                let works = report.problem.is_none() || is_as_before;
                let is_at_rest = !report.is_busy && !report.on_trial;
                let runs_other_version = running(report).as_ref() != Some(&attempt.version);
                is_at_rest && (works || runs_other_version)
            }
        }
    }

    /// Whether the machine of `attempt` is no member any more, and no other one shows that the version works.
    pub(crate) fn has_lost(self, attempt: &Attempt) -> bool {
        self.members.iter().all(|(name, state)| *name != attempt.node || *state == MemberState::Stranger)
            && self.reports().all(|(_, report)| running(report).as_ref() != Some(&attempt.version))
    }

    /// The machines that have answered, and lack `release`.
    fn lacking(self, release: &Release) -> impl Iterator<Item = (&'a String, &'a Report)> {
        self.reports().filter(move |(_, report)| report.version.is_some() && !has(report, release))
    }

    /// Whether no pod has run with `release` yet, while members are away. Kubernetes may be down only because they are
    /// away.
    fn awaits_test(self, release: &Release) -> bool {
        self.away().next().is_some()
            && !self.reports().any(|(_, it)| has(it, release) && it.kubernetes.is_some() && !it.is_kubernetes_down)
    }

    /// Whether the members that are not away are a majority. If they are exactly half, they need the member with the
    /// first name.
    fn has_majority(self) -> bool {
        let voters = || self.members.iter().filter(|(_, state)| *state != MemberState::Stranger);
        let is_present = |(_, state): &&(String, MemberState)| !matches!(state, MemberState::Away(_));
        let has_first = voters().min_by_key(|(name, _)| name).is_some_and(|first| is_present(&first));
        let twice_present = 2 * voters().filter(is_present).count();
        let all = voters().count();
        twice_present > all || (twice_present == all && has_first)
    }
}

fn running(report: &Report) -> Option<Version> {
    report.version.as_ref()?.parse().ok()
}

/// Whether a machine runs `release`, or something newer.
fn has(report: &Report, release: &Release) -> bool {
    running(report).zip(release.version_for(&report.architecture)).is_some_and(|(running, new)| running >= *new)
}

/// Whether a machine runs `release`, and has not yet shown that it works.
fn runs_unproven(report: &Report, release: &Release) -> bool {
    (report.on_trial || report.is_unproven) && running(report).is_some_and(|version| release.has(&version))
}

/// The remedy for a machine that a release has broken.
pub(crate) fn way_out(node: &str) -> String {
    format!("type 'node-agent rollback' on {node}, or if it is gone for good: node-agent remove {node}")
}

/// Why the `server` waits, with the command that ends its wait.
fn no_spare_for(server: &str, survey: Survey<'_>) -> String {
    let down = survey.members.iter().filter(|(_, state)| state.is_down_server()).map(|(name, _)| name);
    let without: String = survey.away().chain(down).map(|name| format!(" --without {name}")).collect();
    format!(
        "Kubernetes cannot spare this server; have three healthy servers, or else it is upgraded after \
         {SPARE_SERVER_TIMEOUT_DAYS} days or by '{}{without}', which stops the API for some minutes",
        install_only(server)
    )
}

/// Why a member keeps the others from rebooting.
fn trouble(state: &MemberState) -> Option<String> {
    match state {
        MemberState::Report(report) if report.version.is_some() => report.blocker(),
        MemberState::Silent => Some("it does not answer".to_owned()),
        MemberState::Away(_) => Some("it is missing".to_owned()),
        MemberState::Report(_) | MemberState::Stranger => None,
    }
}

/// The time that `times` has for the member `name`; `now` if it has none, or one in the future.
fn first_seen(times: &BTreeMap<String, UnixTime>, name: &str, now: UnixTime) -> UnixTime {
    times.get(name).map_or(now, |since| now.min(*since))
}

impl Troubles {
    /// Forgets what has happened in the last window.
    pub fn end_window(&mut self) {
        self.since.clear();
        self.failures.clear();
    }

    /// Records whether a member is a machine. A member of 0.1.0 answers without an image and without a ledger.
    pub fn classify(&mut self, name: &str, report: &Report) {
        if report.version.is_some() {
            self.containers.remove(name);
        } else if report.ledger.is_some() && self.containers.len() < MAX_CONTAINERS {
            self.containers.insert(name.to_owned());
        }
    }

    /// Updates the times. Returns whether every trouble has lasted too long to be that of a reboot.
    pub fn observe(&mut self, now: UnixTime, survey: Survey<'_>) -> bool {
        self.containers.retain(|name| survey.members.iter().any(|(member, _)| member == name));
        let troubled = survey.members.iter().filter(|(_, state)| trouble(state).is_some());
        self.since = troubled.map(|(name, _)| (name.clone(), first_seen(&self.since, name, now))).collect();
        let on_trial = survey.reports().filter(|(_, report)| report.on_trial || report.is_busy);
        self.on_trial_since =
            on_trial.map(|(name, _)| (name.clone(), first_seen(&self.on_trial_since, name, now))).collect();

        if survey.reports().any(|(_, it)| it.is_server && !it.is_kubernetes_down && self.can_spare(survey, it)) {
            self.no_spare = None;
        }

        self.since.values().all(|since| now.since(*since) >= TROUBLE_TIMEOUT)
            && self.on_trial_since.values().all(|since| now.since(*since) >= MAX_TRIAL)
    }

    /// Chooses the next machine for `release`. If the last attempt is still `open`, only its machine may be next:
    /// otherwise each build with the same fault would take one more. `is_due` says whether a machine's window is open.
    pub fn choose(
        &mut self,
        now: UnixTime,
        survey: Survey<'_>,
        release: &Release,
        open: Option<&Attempt>,
        is_due: impl Fn(&str) -> bool,
    ) -> Choice {
        let has_waited = self.observe(now, survey);
        if survey.lacking(release).next().is_none() {
            return Choice::Done;
        }
        let due = || survey.lacking(release).filter(|(name, _)| is_due(name));
        let Some((oldest, _)) = due().min_by_key(|(_, report)| running(report)) else { return Choice::Closed };
        if open.is_some_and(|attempt| !is_due(&attempt.node)) {
            return Choice::Closed;
        }

        // A second try on a harmed machine would fail, and bar a release that may be good. The machine's own finding
        // has the remedy.
        if let Some(attempt) = open
            && release.has(&attempt.version)
            && survey.report(&attempt.node).is_some_and(|report| report.fitness == Fitness::Harmed)
        {
            return Choice::Closed;
        }

        // A machine may fail its soak after its attempt was settled.
        let is_suspended = |report: &Report| matches!(&report.soak, Some(Standing::Suspended(it)) if release.has(it));
        if !has_waited || survey.reports().any(|(_, report)| is_suspended(report)) {
            return Choice::Wait;
        }

        if let Some((name, _)) = survey.reports().find(|(_, report)| runs_unproven(report, release)) {
            return Choice::Blocked(format!("it does not work on {name}; {}", way_out(name)));
        }

        let may_have_rival = survey.away().any(|name| !self.containers.contains(name));
        if may_have_rival && !survey.has_majority() {
            let away = Vec::from_iter(survey.away().map(String::as_str)).join(", ");
            return Choice::Blocked(format!(
                "half of the members or more are missing: {away}; start or remove them, or type '{}'",
                install_only(oldest)
            ));
        }

        // A machine that answers takes part, whatever errors it has.
        let mut members = survey.members.to_vec();
        let mut left_out = BTreeMap::new();
        for (name, state) in &mut members {
            let mut cause = None;
            if let MemberState::Report(report) = state {
                report.overlook_errors();
                if has(report, release) {
                    report.version = release.version_for(&report.architecture).map(Version::to_string);
                } else if let Some(obstacle) = report.drain_obstacle() {
                    cause = Some(obstacle.to_owned());
                } else {
                    // Only a machine with `MAX_FAILED_TURNS` failures has a cause at this index.
                    cause = self.failures.get(name).and_then(|causes| causes.get(MAX_FAILED_TURNS - 1)).cloned();
                }
            }
            if let Some(cause) = trouble(state).or(cause) {
                left_out.insert(name.clone(), cause);
            }
        }

        let without: Vec<String> = left_out.keys().cloned().collect();
        let plan = Plan::new(survey.own, &members, &release.files, &without);
        let order = plan.iter().flat_map(|plan| &plan.order).filter(|target| is_due(&target.name));
        for target in order.filter(|target| open.is_none_or(|attempt| attempt.node == target.name)) {
            let Some((_, report)) = survey.reports().find(|(name, _)| **name == target.name) else { continue };
            let may_stop_etcd = report.is_server && !self.can_spare(survey, report);
            let cause = if report.is_kubernetes_down && survey.awaits_test(release) {
                "Kubernetes is down there, so it cannot test the release; start or remove the missing members"
                    .to_owned()
            } else if may_stop_etcd && !self.advance_spare_wait(now) {
                no_spare_for(&target.name, survey)
            } else {
                let was_healthy = report.problem.is_none();
                let excused = self.since.keys().cloned().collect();
                return Choice::Next { target: target.clone(), was_healthy, may_stop_etcd, excused };
            };
            left_out.insert(target.name.clone(), cause);
        }

        if let Some(Attempt { node, version, .. }) = open {
            let cause = left_out.remove(node).map(|cause| format!(" ({cause})")).unwrap_or_default();
            return Choice::Blocked(format!(
                "{node} has not recovered from its upgrade to {version}{cause}; {}",
                way_out(node)
            ));
        }

        for (name, report) in due() {
            let architecture = &report.architecture;
            if release.version_for(architecture).is_none() {
                return Choice::Blocked(format!("{name}: the channel has no file for {architecture}; add one"));
            }
            if let Some(cause) = left_out.get(name) {
                return Choice::Blocked(format!("{name}: {cause}"));
            }
        }
        match plan {
            Ok(_) => Choice::Blocked(String::new()),
            Err(obstacle) => Choice::Blocked(obstacle.text),
        }
    }

    /// Whether the wait for a spare server has begun, and none has been seen since.
    pub fn lacks_spare(&self) -> bool {
        self.no_spare.is_some()
    }

    /// What still blocks `release` after the owner has upgraded one server that had no spare. `has_window` says whether
    /// a machine upgrades by itself.
    pub fn remaining_wait(
        &self,
        survey: Survey<'_>,
        release: &Release,
        has_window: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let is_waiting = self.no_spare.is_some_and(|wait| !wait.is_over());
        let has_begun = survey.reports().any(|(_, report)| report.is_server && has(report, release));
        if !is_waiting || !has_begun {
            return None;
        }

        let (name, _) = survey
            .lacking(release)
            .find(|(name, report)| report.is_server && !self.can_spare(survey, report) && has_window(name))?;
        Some(format!("{name}: {}", no_spare_for(name, survey)))
    }

    /// Begins or continues the wait for a spare server, and returns whether it is over.
    fn advance_spare_wait(&mut self, now: UnixTime) -> bool {
        let SpareWait(last, waited) = self.no_spare.unwrap_or(SpareWait(now, Duration::ZERO));
        let waited = waited.saturating_add(now.since(last).min(MAX_SPARE_SERVER_STEP));
        self.no_spare.insert(SpareWait(now, waited)).is_over()
    }

    /// Whether Kubernetes keeps working while this server reboots, if it works now.
    fn can_spare(&self, survey: Survey<'_>, server: &Report) -> bool {
        // The etcd of a server whose k3s keeps failing is up at times, and must not be counted on.
        let has_failing = survey.reports().any(|(_, other)| other.is_server && other.is_kubernetes_down);
        match server.is_needed_by_etcd {
            Some(is_needed) => !is_needed && (server.is_kubernetes_down || !has_failing),
            // Without an answer from etcd: no member may be in trouble, and one of exactly two servers cannot be
            // spared.
            None => self.since.is_empty() && survey.reports().filter(|(_, other)| other.is_server).count() != 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Troubles, UnixTime};

    #[test]
    fn a_jump_of_the_clock_neither_ends_nor_stalls_the_wait_for_a_spare_server() {
        for days in [[1000, 0, 1007, 1014, 1022], [1000, 9000, 1007, 1014, 1022], [1000, 1010, 1020, 1029, 1030]] {
            let mut troubles = Troubles::default();
            assert_eq!(
                days.map(|day| troubles.advance_spare_wait(UnixTime::from_secs(day * 86_400))),
                [false, false, false, false, true]
            );
        }
    }
}
