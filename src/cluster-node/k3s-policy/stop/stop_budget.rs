//! The time that a step of a node's stop may take.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::drain::outcome::names;
use base::duration::{self, short};
use base::stop_env::Reason;
use findings::{Finding, Kind, Severity};

/// The longest grace period that a planned stop gives a pod.
pub const MAX_GRACE_PERIOD: Duration = Duration::from_secs(10 * 60);
/// The `stop-timeout` of `k3s-node`. It is long enough for a pod that is evicted late to use its whole grace period,
/// and for its replacement to start.
pub const DRAIN_STOP_TIMEOUT: Duration = Duration::from_secs(12 * 60);
/// The `stop-timeout` of `k3s-pods`. It covers two grace periods, because some containers stop after the others.
pub const PODS_STOP_TIMEOUT: Duration = Duration::from_secs(21 * 60);
/// A `--budget` for PID 1's shutdown that is long enough for both timeouts above. It exceeds their sum, because PID 1
/// gives each unit at most half of the remaining budget.
pub const FULL_BUDGET: Duration = Duration::from_secs(60 * 60);
/// The variable with the time that the `stop` command of `k3s-node` has for moving pods.
pub const DRAIN_TIMEOUT_VARIABLE: &str = "CLUSTEROS_DRAIN_TIMEOUT";

/// The default of [`DRAIN_TIMEOUT_VARIABLE`].
const DRAIN_TIMEOUT: Duration = Duration::from_secs(45);
/// The default if an operator runs the command.
const MANUAL_DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Upper limit of the time that a drain keeps for writing its outcome.
const MAX_DRAIN_RESERVE: Duration = Duration::from_secs(2);
/// Upper limit of the time that the stop of the pods reserves for SIGKILL, and for removing their mounts and
/// interfaces.
const MAX_CLEANUP_RESERVE: Duration = Duration::from_secs(4);
/// How much of the budget an undelayed drain and the stop of k3s usually take together.
const USUAL_DRAIN_TIME: Duration = Duration::from_secs(10);
/// In a container without `--budget`, PID 1 stops k3s this long after it has started the drain.
const DRAIN_TURN: Duration = Duration::from_millis(4500);

/// The time that a `stop` command may take, and whether the node shuts down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopBudget {
    shutdown: bool,
    /// PID 1 kills the command after this time.
    within: Duration,
    /// The part of `within` for everything but the grace periods of pods.
    timeout: Duration,
}

impl StopBudget {
    /// Creates it from the values of [`REASON_VARIABLE`](base::stop_env::REASON_VARIABLE) and
    /// [`TIMEOUT_VARIABLE`](base::stop_env::TIMEOUT_VARIABLE). Without them, an operator has run the command.
    pub fn new(reason: Option<&str>, timeout_micros: Option<&str>) -> StopBudget {
        let within = timeout_micros.and_then(|text| text.parse().ok()).map_or(PODS_STOP_TIMEOUT, Duration::from_micros);
        let timeout = if reason.is_some() { DRAIN_TIMEOUT } else { MANUAL_DRAIN_TIMEOUT };
        StopBudget { shutdown: reason == Some(Reason::Shutdown.word()), within, timeout: timeout.min(within) }
    }

    /// Applies the value of [`DRAIN_TIMEOUT_VARIABLE`].
    #[must_use]
    pub fn with_drain_timeout(self, timeout: Duration) -> StopBudget {
        StopBudget { timeout: timeout.min(self.within), ..self }
    }

    /// Limits the drain of a container to the time in which k3s still runs. `command_line` is `/proc/1/cmdline`. The
    /// pods that are left get their grace period from `k3s-pods`.
    #[must_use]
    pub fn for_drain_in_container(self, command_line: &str) -> StopBudget {
        if !self.shutdown || !is_our_init(command_line) || budget(command_line).is_some() {
            return self;
        }
        StopBudget { within: self.within.min(DRAIN_TURN), timeout: self.timeout.min(DRAIN_TURN), ..self }
    }

    /// Whether the node shuts down.
    pub fn is_shutdown(self) -> bool {
        self.shutdown
    }

    /// The timeout of a drain, unless it waits for a pod that is in its grace period.
    pub fn drain(self) -> Duration {
        self.timeout - (self.timeout / 3).min(MAX_DRAIN_RESERVE)
    }

    /// The time after which the API is no longer used.
    pub fn api(self) -> Duration {
        self.within - (self.within / 3).min(MAX_DRAIN_RESERVE)
    }

    /// The timeout for taking the remaining pods out of their Services.
    pub fn withdrawal(self) -> Duration {
        self.timeout / 4
    }

    /// The time after which pods are killed, whatever their grace period.
    pub fn pods(self) -> Duration {
        self.within - (self.within / 2).min(MAX_CLEANUP_RESERVE)
    }
}

/// The time that a shutdown leaves to the pods that were not drained, in a container whose shutdown is too short for
/// [`MAX_GRACE_PERIOD`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContainerLimit(Duration);

impl ContainerLimit {
    /// Derives it from `/proc/1/cmdline`. The container runtime's own stop timeout is not visible in the container, so
    /// PID 1's `--budget` is used instead. `None` if there is none or a long one, or if PID 1 is another program.
    pub fn of(command_line: &str) -> Option<ContainerLimit> {
        if !is_our_init(command_line) {
            return None;
        }
        let budget = budget(command_line)?;

        // PID 1 gives the pods' unit half of what the drain leaves, and a part of that is reserved for the cleanup.
        let limit = (budget.saturating_sub(USUAL_DRAIN_TIME) / 2).saturating_sub(MAX_CLEANUP_RESERVE);
        (limit < MAX_GRACE_PERIOD).then_some(ContainerLimit(limit))
    }

    /// A note that names the pods whose grace period is longer than this limit.
    pub fn finding(self, grace_periods: &BTreeMap<String, Duration>) -> Option<Finding> {
        let longer = grace_periods.iter().filter(|(_, grace)| **grace > self.0);
        let pods: Vec<String> = longer.map(|(pod, grace)| format!("{pod} ({} s)", grace.as_secs())).collect();
        if pods.is_empty() {
            return None;
        }

        let text = format!(
            "a stop of this container leaves its pods about {} s, which is less than the grace period of {}; start it \
             with --budget {} after the image's name, and with Docker's --stop-timeout {}",
            self.0.as_secs(),
            names(&pods),
            short(FULL_BUDGET),
            FULL_BUDGET.as_secs() + 5,
        );
        Some(Finding::from_message(Severity::Note, Kind::PodStop, "budget", text))
    }
}

fn is_our_init(command_line: &str) -> bool {
    command_line.split('\0').next().is_some_and(|program| program.ends_with("clusteros-init"))
}

/// The value of the last `--budget` among PID 1's own options.
fn budget(command_line: &str) -> Option<Duration> {
    let words: Vec<&str> = command_line.split('\0').take_while(|word| *word != "--").collect();
    (0..words.len()).rev().find_map(|at| budget_at(&words, at))
}

/// The value of the option `--budget`, if that is the word at `at`.
fn budget_at(words: &[&str], at: usize) -> Option<Duration> {
    match words.get(at)?.strip_prefix("--budget")? {
        "" => duration::parse(words.get(at + 1)?),
        rest => duration::parse(rest.strip_prefix('=')?),
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, ContainerLimit, Duration, StopBudget};

    #[test]
    fn every_step_ends_before_pid_1_kills_it() {
        // The rows: the shipped unit table, a container with a budget of 9 s, a hurried shutdown, and two
        // calls by hand. `span` is in microseconds, and the expected times are in milliseconds.
        for (reason, span, expected) in [
            (Some("shutdown"), Some("1260000000"), [43_000, 11_250, 1_258_000, 1_256_000]),
            (Some("shutdown"), Some("4500000"), [3_000, 1_125, 3_000, 2_250]),
            (Some("shutdown"), Some("1000000"), [666, 250, 666, 500]),
            (None, None, [118_000, 30_000, 1_258_000, 1_256_000]),
            (None, Some("soon"), [118_000, 30_000, 1_258_000, 1_256_000]),
        ] {
            let budget = StopBudget::new(reason, span);
            let times = [budget.drain(), budget.withdrawal(), budget.api(), budget.pods()];
            assert_eq!(times.map(|time| time.as_millis()), expected, "{reason:?} {span:?}");
        }

        let budget = StopBudget::new(Some("shutdown"), Some("100000000"));
        let drain = |seconds| budget.with_drain_timeout(Duration::from_secs(seconds)).drain().as_secs();
        assert_eq!([drain(0), drain(80), drain(500)], [0, 78, 98]);
    }

    #[test]
    fn without_a_budget_the_drain_of_a_container_ends_before_k3s_stops() {
        let drain = |reason, command_line| {
            StopBudget::new(Some(reason), Some("720000000")).for_drain_in_container(command_line).drain().as_secs()
        };
        assert_eq!(drain("shutdown", "/bin/clusteros-init\0"), 3);
        assert_eq!(drain("shutdown", "/bin/clusteros-init\0--budget=1h\0"), 43);
        assert_eq!(drain("shutdown", "/lib/systemd/systemd\0"), 43);
        assert_eq!(drain("stop", "/bin/clusteros-init\0"), 43);
    }

    #[test]
    fn the_limit_of_a_container_follows_from_its_budget() {
        for (arguments, seconds) in [
            ("", None),
            ("--budget 9s", Some(0)),
            ("--budget 100s", Some(41)),
            ("--resume 7 --budget=1h --budget=1m40s", Some(41)),
            ("--budget 100s -- app --budget 1h", Some(41)),
            ("--budget 1h", None),
        ] {
            let limit = ContainerLimit::of(&format!("/bin/clusteros-init {arguments} ").replace(' ', "\0"));
            assert_eq!(limit.map(|limit| limit.0.as_secs()), seconds, "{arguments}");
        }
        assert_eq!(ContainerLimit::of("/lib/systemd/systemd\0"), None);
    }

    #[test]
    fn only_the_pods_that_need_more_are_named() {
        let pods = BTreeMap::from([("d/web", 30), ("d/db", 120)].map(|(pod, s)| (pod.into(), Duration::from_secs(s))));
        let text = |limit| ContainerLimit(Duration::from_secs(limit)).finding(&pods).map(|finding| finding.text);
        let shown = text(41).unwrap();
        assert!(shown.ends_with("about 41 s, which is less than the grace period of d/db (120 s)"), "{shown:?}");
        assert_eq!(text(120), None);
    }
}
