//! The steps of a rollout, as a state machine. The coordinator takes the other nodes of its [`Plan`] one at a time:
//! install, drain, reboot, and wait until the node is healthy. The first failure ends the rollout.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use crate::upgrade::ledger::Ledger;
use crate::upgrade::rollout::{Phase, Plan, Progress, RemoteAction, Report, Target};
use base::Error;
use base::text::printable;

/// Timeout for the eviction of a node's pods.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Timeout for a node to reboot and become healthy.
pub const REBOOT_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long a node may take for its drain and its shutdown, if its pods use their grace periods.
pub const MAX_STOP_TIME: Duration = Duration::from_secs(60 * 60);
/// Timeout for a node to download, verify and install the image.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How often the request to install is sent, since its answer may be lost. The request is idempotent.
const MAX_INSTALL_REQUESTS: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Sends a request to this node. Its answer goes to [`Coordinator::handle`].
    Ask(String, RemoteAction),
    /// Pauses, and asks this node for its report.
    Poll(String),
    /// Upgrades the coordinator with the file of this index. Its reboot ends the rollout.
    UpgradeSelf(usize),
    /// Ends the rollout, with the cause if it has failed.
    End(base::Result<()>),
}

/// The result that the coordinator expects of the present node.
#[derive(Clone, Copy, Debug)]
enum Step {
    InstallRequested {
        requests: u32,
    },
    Installing,
    RebootRequested,
    Rebooting,
    /// The node is at rest with another image. Its ledger shows whether the owner has rolled it back.
    LedgerRequested,
}

/// A rollout in progress. Times count from any fixed moment.
#[derive(Debug)]
pub struct Coordinator {
    plan: Plan,
    /// The version of each file.
    versions: Vec<String>,
    /// The URL of each file; empty if no other node needs one.
    urls: Vec<String>,
    /// The nodes that `--without` names.
    without: Vec<String>,
    /// The index of the present node in `plan.others`.
    at: usize,
    step: Step,
    /// When the install or the reboot of that node began.
    since: Duration,
    /// For how long after `since` the node has answered that it is still stopping.
    stop_time: Duration,
    has_shown_drain: bool,
    lines: Vec<String>,
    cause: Option<Error>,
}

/// The cause for a node whose drain forbids its reboot.
pub fn not_rebooted(cause: impl Display) -> Error {
    format!("{cause}; it was not rebooted").into()
}

impl Coordinator {
    /// Begins a rollout, and returns its first action. The nodes in `without` may be unreachable.
    pub fn start(
        plan: Plan,
        versions: Vec<String>,
        urls: Vec<String>,
        without: Vec<String>,
        now: Duration,
    ) -> (Coordinator, Action) {
        let step = Step::Installing;
        let lines = Vec::new();
        let mut coordinator = Coordinator {
            plan,
            versions,
            urls,
            without,
            at: 0,
            step,
            since: now,
            stop_time: Duration::ZERO,
            has_shown_drain: false,
            lines,
            cause: None,
        };

        let action = coordinator.begin_node(now);
        (coordinator, action)
    }

    /// Takes the lines for the owner that are new since the last call.
    pub fn take_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.lines)
    }

    /// Why the last node has failed, without the advice for the command.
    pub fn cause(&self) -> Option<&Error> {
        self.cause.as_ref()
    }

    /// Takes the node's report, and returns the next action. `None` if the node is not alive, or does not answer.
    pub fn handle(&mut self, now: Duration, report: Option<Report>) -> Action {
        let target = self.plan.others[self.at].clone();
        let cause = match self.advance(now, &target, report) {
            Ok(action) => return action,
            Err(cause) => cause,
        };

        let remaining = self.plan.others[self.at + 1..].iter().chain(&self.plan.own);
        let behind: Vec<&str> = remaining.map(|target| target.name.as_str()).collect();
        let not_begun = if behind.is_empty() { String::new() } else { format!("; not begun: {}", behind.join(", ")) };

        let name = &target.name;
        let cause = self.cause.insert(cause);
        let remedy = match self.step {
            Step::LedgerRequested => "the release is blocked: publish a corrected one",
            _ => "correct that, and run the same command again to go on",
        };
        Action::End(Err(format!("{name}: {cause}{not_begun}; {remedy}").into()))
    }

    /// Begins with the node at `self.at`, or ends the rollout after the last one.
    fn begin_node(&mut self, now: Duration) -> Action {
        self.since = now;
        self.has_shown_drain = false;
        if let Some(target) = self.plan.others.get(self.at).cloned() {
            return self.request_install(&target, 1);
        }
        if let Some(own) = &self.plan.own {
            return Action::UpgradeSelf(own.file);
        }

        let all = || self.plan.done.iter().chain(&self.plan.others);
        let versions: BTreeSet<&str> = all().map(|target| self.versions[target.file].as_str()).collect();
        self.lines.push(format!("done: {} machines have {}", all().count(), Vec::from_iter(versions).join(" or ")));
        Action::End(Ok(()))
    }

    /// The next action for `target`. The error is the cause.
    fn advance(&mut self, now: Duration, target: &Target, report: Option<Report>) -> base::Result<Action> {
        let node = target.name.clone();
        let version = self.versions[target.file].clone();

        match self.step {
            Step::InstallRequested { .. } if report.is_some() => {
                self.step = Step::Installing;
                Ok(Action::Ask(node, RemoteAction::Report))
            }
            Step::InstallRequested { requests: MAX_INSTALL_REQUESTS } => Err("it does not answer".into()),
            Step::InstallRequested { requests } => Ok(self.request_install(target, requests + 1)),
            Step::Installing => {
                if !self.is_done(now, report.map(|report| report.installed()), INSTALL_TIMEOUT)? {
                    return Ok(Action::Poll(node));
                }

                self.show(now, target, &format!("{version} is installed"));
                Ok(self.request_reboot(now, node))
            }
            Step::RebootRequested => {
                // No answer is not an error: the node may already be rebooting.
                if let Some(report) = report
                    && report.phase != Phase::Idle
                    && let Progress::Stop(cause) = self.reboot_progress(now, target, &report)
                {
                    return Err(cause.into());
                }

                self.step = Step::Rebooting;
                Ok(Action::Ask(node, RemoteAction::Report))
            }
            Step::Rebooting => {
                if report.as_ref().is_some_and(|report| report.phase == Phase::Restarting) {
                    self.stop_time = now.saturating_sub(self.since).min(MAX_STOP_TIME);
                }
                let progress = report.as_ref().map(|report| self.reboot_progress(now, target, report));
                if self.is_done(now, progress, self.stop_time.max(DRAIN_TIMEOUT) + REBOOT_TIMEOUT)? {
                    return Ok(self.end_node(now, target));
                }

                if report.is_some_and(|it| it.phase == Phase::Idle && !it.on_trial && it.version != Some(version)) {
                    self.step = Step::LedgerRequested;
                    return Ok(Action::Ask(node, RemoteAction::Share(Ledger::default())));
                }
                Ok(Action::Poll(node))
            }
            Step::LedgerRequested => {
                if let Some(ledger) = report.and_then(|report| report.ledger)
                    && version.parse().is_ok_and(|version| ledger.bars(&version))
                {
                    return Err(format!("it has rolled back from {version}").into());
                }

                self.step = Step::Rebooting;
                Ok(Action::Poll(node))
            }
        }
    }

    fn request_install(&mut self, target: &Target, requests: u32) -> Action {
        self.step = Step::InstallRequested { requests };
        let version = self.versions[target.file].clone();
        let url = self.urls[target.file].clone();
        Action::Ask(target.name.clone(), RemoteAction::Install { version, url })
    }

    fn request_reboot(&mut self, now: Duration, node: String) -> Action {
        self.step = Step::RebootRequested;
        self.since = now;
        self.stop_time = Duration::ZERO;
        Action::Ask(node, RemoteAction::Restart)
    }

    /// Whether the node is back. Shows the outcome of its own drain once.
    fn reboot_progress(&mut self, now: Duration, target: &Target, report: &Report) -> Progress {
        if !self.has_shown_drain
            && let Some(outcome) = &report.drained
        {
            self.show(now, target, &printable(outcome));
            self.has_shown_drain = true;
        }

        let mut report = report.excused(&self.without);
        // A node that `--without` names was not healthy before the upgrade, so its problem is ignored.
        if self.without.contains(&target.name) && !report.is_unproven {
            report.problem = None;
        }

        let version = &self.versions[target.file];
        match report.is_back(version) {
            Progress::Wait(cause) if report.version.as_ref() == Some(version) && !report.on_trial => {
                Progress::Wait(format!("{cause}; 'node-agent rollback' there undoes the upgrade"))
            }
            progress => progress,
        }
    }

    fn end_node(&mut self, now: Duration, target: &Target) -> Action {
        self.show(now, target, &format!("it runs {}, and is healthy", self.versions[target.file]));
        self.at += 1;
        self.begin_node(now)
    }

    /// Whether the step is done. Fails with the cause if it has failed, or after `timeout`.
    fn is_done(&self, now: Duration, progress: Option<Progress>, timeout: Duration) -> base::Result<bool> {
        let cause = match progress {
            Some(Progress::Done) => return Ok(true),
            Some(Progress::Stop(cause)) => return Err(cause.into()),
            Some(Progress::Wait(cause)) => cause,
            None => "it does not answer".to_owned(),
        };
        if now.saturating_sub(self.since) < timeout {
            return Ok(false);
        }
        Err(format!("after {} min {cause} (its screen and 'node-agent status' there say more)", timeout.as_secs() / 60)
            .into())
    }

    fn show(&mut self, now: Duration, target: &Target, text: &str) {
        self.lines.push(format!("{}: {text} ({} s)", target.name, now.saturating_sub(self.since).as_secs()));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Action, Coordinator, Ledger, Phase, Plan, RemoteAction, Report, Target};

    /// A rollout of version 2 to the nodes `a` and `b`, and then to the coordinator `c` if `has_own`.
    struct Rollout {
        coordinator: Coordinator,
        action: Action,
        seconds: u64,
    }

    impl Rollout {
        fn new(has_own: bool) -> Rollout {
            let target = |name: &str| Target { name: name.to_owned(), file: 0 };
            let plan =
                Plan { others: vec![target("a"), target("b")], own: has_own.then(|| target("c")), ..Plan::default() };
            let versions = vec!["2".to_owned()];
            let urls = vec!["http://c/".to_owned()];
            let without = vec!["x".to_owned()];
            let (coordinator, action) = Coordinator::start(plan, versions, urls, without, Duration::ZERO);
            Rollout { coordinator, action, seconds: 0 }
        }

        /// Checks that `expected` is the pending action, and gives it its result a second later.
        fn reply(&mut self, expected: Action, report: Option<Report>) {
            assert_eq!(self.action, expected);
            self.seconds += 1;
            self.action = self.coordinator.handle(Duration::from_secs(self.seconds), report);
        }

        fn install(&mut self, node: &str) {
            self.reply(install(node), phase(Phase::Installing));
            self.reply(ask(node, RemoteAction::Report), phase(Phase::Installing));
            self.reply(poll(node), phase(Phase::Installed));
        }

        fn reboot(&mut self, node: &str) {
            self.reply(ask(node, RemoteAction::Restart), None);
            self.reply(ask(node, RemoteAction::Report), Some(running("1")));
            self.reply(ask_for_ledger(node), Some(Report { ledger: Some(Ledger::default()), ..running("1") }));
            self.reply(poll(node), Some(Report { on_trial: true, ..running("2") }));
            self.reply(poll(node), Some(running("2")));
        }

        fn failure(&self) -> String {
            let Action::End(Err(text)) = &self.action else { panic!("{:?}", self.action) };
            text.to_string().strip_suffix("; correct that, and run the same command again to go on").unwrap().to_owned()
        }
    }

    fn ask(node: &str, request: RemoteAction) -> Action {
        Action::Ask(node.to_owned(), request)
    }

    fn install(node: &str) -> Action {
        ask(node, RemoteAction::Install { version: "2".to_owned(), url: "http://c/".to_owned() })
    }

    fn ask_for_ledger(node: &str) -> Action {
        ask(node, RemoteAction::Share(Ledger::default()))
    }

    fn poll(node: &str) -> Action {
        Action::Poll(node.to_owned())
    }

    fn running(version: &str) -> Report {
        Report { version: Some(version.to_owned()), ..Report::default() }
    }

    fn phase(phase: Phase) -> Option<Report> {
        Some(Report { phase, ..Report::default() })
    }

    #[test]
    fn a_node_begins_only_after_the_one_before_it_is_healthy_and_the_coordinator_is_last() {
        for (has_own, end) in [(true, Action::UpgradeSelf(0)), (false, Action::End(Ok(())))] {
            let mut rollout = Rollout::new(has_own);
            for node in ["a", "b"] {
                rollout.install(node);
                rollout.reboot(node);
            }

            assert_eq!(rollout.action, end);
            let lines = rollout.coordinator.take_lines();
            assert_eq!(lines[..2], ["a: 2 is installed (3 s)", "a: it runs 2, and is healthy (5 s)"]);
            let last_lines = if has_own { Vec::new() } else { vec!["done: 2 machines have 2"] };
            assert_eq!(lines[4..], last_lines);
        }
    }

    #[test]
    fn a_lost_request_to_install_is_repeated_twice() {
        let mut rollout = Rollout::new(false);
        for _ in 0..2 {
            rollout.reply(install("a"), None);
        }
        rollout.install("a");
        rollout.reboot("a");

        for _ in 0..3 {
            rollout.reply(install("b"), None);
        }
        assert_eq!(rollout.failure(), "b: it does not answer");
    }

    #[test]
    fn a_refusal_or_a_rollback_ends_the_rollout() {
        let mut rollout = Rollout::new(false);
        rollout.install("a");
        rollout.reply(ask("a", RemoteAction::Restart), phase(Phase::Refused("no image".to_owned())));
        assert_eq!(rollout.failure(), "a: no image; not begun: b");

        let rolled_back = || Some(Report { rolled_back: Some(("2".to_owned(), "wg0".to_owned())), ..running("1") });
        let mut rollout = Rollout::new(false);
        rollout.install("a");
        rollout.reply(ask("a", RemoteAction::Restart), rolled_back());
        rollout.reply(ask("a", RemoteAction::Report), rolled_back());
        assert_eq!(rollout.failure(), "a: it has rolled back: the new image failed its trial boots; wg0; not begun: b");
    }

    #[test]
    fn the_owners_rollback_ends_the_rollout_although_no_poll_has_seen_the_new_image() {
        let mut ledger = Ledger::default();
        ledger.bar("2".parse().unwrap());
        let mut rollout = Rollout::new(false);
        rollout.install("a");

        rollout.reply(ask("a", RemoteAction::Restart), None);
        rollout.reply(ask("a", RemoteAction::Report), Some(running("1")));
        rollout.reply(ask_for_ledger("a"), Some(Report { ledger: Some(ledger), ..running("1") }));

        let message = "a: it has rolled back from 2; not begun: b; the release is blocked: publish a corrected one";
        assert_eq!(rollout.action, Action::End(Err(message.into())));
    }

    #[test]
    fn the_failure_of_a_machine_with_a_broken_release_names_the_rollback_command() {
        let mut rollout = Rollout::new(false);
        rollout.install("a");
        while !matches!(rollout.action, Action::End(_)) && rollout.seconds < 3600 {
            let broken = Report { problem: Some("no disk".to_owned()), ..running("2") };
            rollout.reply(rollout.action.clone(), Some(broken));
        }
        assert!(rollout.failure().contains("no disk; 'node-agent rollback' there"), "{}", rollout.failure());
    }

    #[test]
    fn each_wait_has_a_timeout() {
        for (is_rebooting, minutes) in [(false, 15), (true, 20)] {
            let mut rollout = Rollout::new(false);
            if is_rebooting {
                rollout.install("a");
            }

            let began = rollout.seconds;
            rollout.reply(rollout.action.clone(), phase(Phase::Restarting));
            while !matches!(rollout.action, Action::End(_)) && rollout.seconds < 3600 {
                rollout.reply(rollout.action.clone(), None);
            }

            assert_eq!(rollout.seconds - began, minutes * 60);
            let message = rollout.failure();
            assert!(message.starts_with(&format!("a: after {minutes} min it does not answer")), "{message}");
        }
    }

    #[test]
    fn the_time_for_the_reboot_begins_when_the_pods_have_stopped() {
        for (stop_minutes, minutes) in [(1, 20), (25, 40), (999, 75)] {
            let mut rollout = Rollout::new(false);
            rollout.install("a");
            let began = rollout.seconds;
            while !matches!(rollout.action, Action::End(_)) {
                let is_stopping = rollout.seconds - began < stop_minutes * 60;
                let report = if is_stopping { phase(Phase::Restarting) } else { None };
                rollout.reply(rollout.action.clone(), report);
            }

            assert_eq!(rollout.seconds - began, minutes * 60);
        }
    }

    #[test]
    fn a_nodes_own_drain_is_shown_once_and_a_node_that_is_left_out_may_be_unreachable() {
        let mut rollout = Rollout::new(false);
        rollout.install("a");
        let drained = || Some(Report { phase: Phase::Restarting, drained: Some("moved".to_owned()), ..running("1") });
        rollout.reply(ask("a", RemoteAction::Restart), drained());
        rollout.reply(ask("a", RemoteAction::Report), drained());
        for name in ["b", "x"] {
            let problem = Some("no path".to_owned());
            let unreachable = vec![name.to_owned()];
            rollout.reply(poll("a"), Some(Report { problem, unreachable, ..running("2") }));
        }

        assert_eq!(rollout.action, install("b"));
        assert_eq!(rollout.coordinator.take_lines()[1..], ["a: moved (1 s)", "a: it runs 2, and is healthy (4 s)"]);
    }
}
