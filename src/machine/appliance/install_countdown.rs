//! Decides when `install:` of node.yaml begins to write: once the machine can become a node, and the owner has had time
//! to cancel.

use std::time::Duration;

use base::Time;
use config::NodeYaml;
use config::forms::top_level_key;
use config::warnings::is_placeholder;
use findings::{Finding, Kind, Severity};

/// How long the screen counts down.
pub const COUNTDOWN: Duration = Duration::from_secs(30);
/// The time that the screen gets to notice the countdown.
const SCREEN_DELAY: Duration = Duration::from_secs(3);
/// The key of the finding of an install that waits.
pub const WAITING_KEY: &str = "waits";

/// What the install waits for.
#[derive(Clone, Copy)]
pub struct Readiness<'a> {
    /// The applied node.yaml.
    pub file: &'a NodeYaml,
    /// Whether a change of node.yaml or cluster.yaml is on trial, which the reboot would roll back.
    pub is_on_trial: bool,
    /// Whether the machine has an address on a LAN.
    pub has_address: bool,
}

impl Readiness<'_> {
    /// The finding that names all that is missing; `None` if the machine can become a node. `disk` describes the target.
    pub fn finding(self, disk: &str) -> Option<Finding> {
        let placeholders = self.file.warnings.iter().filter(|warning| is_placeholder(warning));
        let keys = Vec::from_iter(placeholders.map(|warning| top_level_key(&warning.key)));

        let mut missing = Vec::new();
        if !self.has_address {
            missing.push(("an address".to_owned(), "connect the machine to the router"));
        }
        if !keys.is_empty() {
            let remedy = "in node.yaml on the stick, replace each placeholder of the example, or remove its section";
            missing.push((format!("your own {}", keys.join(" and ")), remedy));
        }
        if self.is_on_trial {
            let remedy = "if you have made it on this machine, keep it with 'node-agent config confirm'";
            missing.push(("a change that is on trial".to_owned(), remedy));
        }

        if missing.is_empty() {
            return None;
        }

        let (needs, remedies): (Vec<_>, Vec<_>) = missing.into_iter().unzip();
        let text = format!("the install on {disk} waits for {}; {}", needs.join(", and for "), remedies.join("; "));
        Some(Finding::from_message(Severity::Warning, Kind::Install, WAITING_KEY, text))
    }
}

/// The state of the countdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Countdown {
    /// Something is missing.
    Waiting,
    Until(Time),
    /// The install may write.
    Over,
}

impl Countdown {
    /// The state at `now`. An interruption restarts the countdown.
    pub fn next(self, now: Time, is_ready: bool) -> Countdown {
        match self {
            _ if !is_ready => Countdown::Waiting,
            Countdown::Waiting => Countdown::Until(now + SCREEN_DELAY + COUNTDOWN),
            Countdown::Until(end) if now < end => self,
            Countdown::Until(_) | Countdown::Over => Countdown::Over,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Countdown, NodeYaml, Readiness, Time};
    use kit::node_yaml::file;

    #[test]
    fn everything_that_is_missing_is_named() {
        let text = |more: &str, has_address, is_on_trial| {
            let file = NodeYaml::parse(&file(more));
            Readiness { file: &file, is_on_trial, has_address }.finding("sda").map(|finding| finding.text)
        };
        let unedited = "alerts: {url: 'https://a/YOUR-TOPIC'}\nbackup: {to: /mnt/a, password: YOUR PASSWORD}";

        assert_eq!(text("upgrade: {window: '0 3 * * 0'}", true, false), None);
        assert_eq!(text("", false, false).unwrap(), "the install on sda waits for an address");
        assert_eq!(
            text("roles: {capabilities: {alerts: {url: 'https://a/YOUR-TOPIC'}}}", true, false).unwrap(),
            "the install on sda waits for your own alerts.url"
        );
        assert_eq!(text("", true, true).unwrap(), "the install on sda waits for a change that is on trial");
        assert_eq!(
            text(unedited, false, false).unwrap(),
            "the install on sda waits for an address, and for your own alerts.url and backup.password"
        );
    }

    #[test]
    fn an_interruption_restarts_the_countdown_of_thirty_seconds() {
        let end = |is_ready: fn(u64) -> bool| {
            let mut countdown = Countdown::Waiting;
            (0..200).find(|now| {
                countdown = countdown.next(Time::from_secs(*now), is_ready(*now));
                countdown == Countdown::Over
            })
        };

        assert_eq!(end(|_| true), Some(33));
        assert_eq!(end(|now| now >= 100), Some(133));
        assert_eq!(end(|now| now != 33), Some(67));
        assert_eq!(end(|_| false), None);
    }
}
