//! Detects a boot that was not preceded by a shutdown.
//!
//! The agent stores the id of the boot in which it starts, and removes that mark when it stops. So a mark with the id
//! of another boot proves a crash. An older version writes no mark, and so causes no false report.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::finding::Finding;
use crate::kind::Kind;
use base::UnixTime;
use base::text::printable;

/// How long a crash is listed.
const LISTED_TIME: Duration = Duration::from_secs(86_400);
/// If the start of a boot has moved by more than this, the clock was set.
const MAX_DRIFT: Duration = Duration::from_secs(60);
const MAX_CRASHES: usize = 5;
const MAX_KERNEL_LINES: usize = 4;
const MAX_LINE_CHARS: usize = 120;
/// The lines with these words name the cause of a panic. A long dump of registers follows them.
const CAUSES: [&str; 6] = ["Kernel panic", "BUG", "Oops:", "RIP: 0010", "Hardware Error", "Unable to handle"];

/// The present boot of a machine, or run of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Boot {
    /// An id that differs from that of every other boot.
    pub id: String,
    /// How long ago it began.
    pub age: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Crash {
    /// The id of the boot after the crash.
    next_boot: String,
    /// When that boot began.
    #[serde(with = "base::time::seconds")]
    at: UnixTime,
    kernel_lines: Vec<String>,
}

/// The content of `boots.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Boots {
    /// The id of the boot in which an agent has started, and has not stopped.
    running: Option<String>,
    /// The last crashes, the oldest first.
    crashes: Vec<Crash>,
    /// Whether the last agent obeys the mark of `node-agent leave`. 0.4.1 does not, and drops this field as it starts.
    #[serde(default)]
    pub obeys_leave: bool,
}

impl Boots {
    /// Whether the mark is that of another boot.
    pub fn has_crashed_before(&self, boot: &Boot) -> bool {
        self.running.as_ref().is_some_and(|marked| *marked != boot.id)
    }

    /// Records that the agent starts. `kernel_log` is the log that the previous kernel has left, if any.
    pub fn start(&mut self, boot: &Boot, now: UnixTime, kernel_log: &str) {
        if self.has_crashed_before(boot) {
            let at = now - boot.age;
            self.crashes.push(Crash { next_boot: boot.id.clone(), at, kernel_lines: last_lines(kernel_log) });
            self.crashes.drain(..self.crashes.len().saturating_sub(MAX_CRASHES));
        }
        self.running = Some(boot.id.clone());
    }

    /// Records that the agent stops in order, or that the node shuts down. The mark of an earlier boot stays, so that
    /// the next start still finds that crash.
    pub fn stop(&mut self, boot: &Boot) {
        if self.running.as_ref() == Some(&boot.id) {
            self.running = None;
        }
    }

    /// An event for each crash of the last day.
    pub fn findings(&self, boot: &Boot, now: UnixTime, date: impl Fn(UnixTime) -> String) -> Vec<Finding> {
        self.crashes.iter().filter_map(|crash| crash.finding(boot, now, &date)).collect()
    }
}

impl Crash {
    /// The event for this crash; `None` if it is too old to be listed.
    fn finding(&self, boot: &Boot, now: UnixTime, date: impl Fn(UnixTime) -> String) -> Option<Finding> {
        // If the clock was set since this boot, the stored time is wrong, and is computed again.
        let began = now - boot.age;
        let at = if self.next_boot == boot.id && began.abs_diff(self.at) > MAX_DRIFT { began } else { self.at };
        if now.abs_diff(at) > LISTED_TIME {
            return None;
        }

        let (cause, remedy) = match self.kernel_lines.as_slice() {
            [] => ("it crashed, was killed or lost power".to_owned(), "check its power, memory and cooling"),
            lines => (format!("its kernel crashed: {}", lines.join(" | ")), "test its memory, and upgrade it"),
        };
        let text = format!("this node booted at {} without a shutdown: {cause}", date(at));
        let remedy = format!("if that happens again, {remedy}");
        Some(Finding::event(Kind::Crash, &self.next_boot, text, remedy))
    }
}

/// The text of a line such as `<4>[12.3] text`; `None` if the line has no level. The time is optional.
fn kernel_message(line: &str) -> Option<&str> {
    let (_level, rest) = line.strip_prefix('<')?.split_once('>')?;
    if let Some(timed) = rest.strip_prefix('[')
        && let Some((_time, text)) = timed.split_once(']')
    {
        return Some(text);
    }
    Some(rest)
}

/// The last lines that name a cause, or else the very last ones, without their levels and times.
fn last_lines(log: &str) -> Vec<String> {
    let mut lines: Vec<&str> =
        log.lines().filter_map(kernel_message).map(str::trim).filter(|line| !line.is_empty()).collect();

    let names_cause = |line: &&str| CAUSES.iter().any(|cause| line.contains(cause));
    if lines.iter().any(names_cause) {
        lines.retain(names_cause);
    }
    lines.dedup();

    let last = lines.iter().skip(lines.len().saturating_sub(MAX_KERNEL_LINES));
    last.map(|line| printable(line).chars().take(MAX_LINE_CHARS).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::{Boot, Boots, Duration, LISTED_TIME, UnixTime, last_lines};

    const LISTED_SECS: u64 = LISTED_TIME.as_secs();

    fn boot(id: char, age_secs: u64) -> Boot {
        Boot { id: id.to_string(), age: Duration::from_secs(age_secs) }
    }

    /// A small letter is a start of the agent in that boot, and a capital one its stop.
    fn after(steps: &str) -> Boots {
        let mut boots = Boots::default();
        for step in steps.chars() {
            let boot = boot(step.to_ascii_lowercase(), 0);
            if step.is_lowercase() { boots.start(&boot, UnixTime::from_secs(1000), "") } else { boots.stop(&boot) }
        }
        boots
    }

    /// The keys of the listed crashes, concatenated. Each is the id of the boot after the crash.
    fn keys(boots: &Boots, boot: &Boot, now: u64) -> String {
        boots
            .findings(boot, UnixTime::from_secs(now), |at| at.secs().to_string())
            .into_iter()
            .map(|finding| finding.key)
            .collect()
    }

    #[test]
    fn only_the_mark_of_another_boot_is_a_crash() {
        for (steps, crashes) in [("aa", ""), ("aaAb", ""), ("abbBc", "b"), ("aBc", "c"), ("abcdefg", "cdefg")] {
            assert_eq!(keys(&after(steps), &boot('z', 0), 1000), crashes, "{steps}");
        }
    }

    #[test]
    fn a_crash_is_listed_for_a_day_also_if_the_clock_is_set() {
        assert_eq!(keys(&after("ab"), &boot('b', 30), 9 * LISTED_SECS), "b");
        assert_eq!(keys(&after("ab"), &boot('b', LISTED_SECS + 1), 1001 + LISTED_SECS), "");
        assert_eq!(keys(&after("abBc"), &boot('c', 5), 1000 + LISTED_SECS), "b");
        assert_eq!(keys(&after("abBc"), &boot('c', 5), 1001 + LISTED_SECS), "");
    }

    #[test]
    fn the_cause_of_a_panic_is_preferred_to_its_trace() {
        let log = "Panic#1 Part1\n<6>[ 1.0] eth0: up\n<0>[ 9.1] Kernel panic - not syncing: x\n<4>[ 9.2]  dump_stack\n";
        assert_eq!(last_lines(log), ["Kernel panic - not syncing: x"]);
        assert_eq!(last_lines("<6>a\n<6>b\n<6>c\n<6>d\n<6>[ 2.0] e\n"), ["b", "c", "d", "e"]);
    }
}
