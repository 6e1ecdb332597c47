//! The progress of an upgrade, and the messages with which `applianced` reports it to `node-agent`.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A pass over the upgrade file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The file is fetched from its URL.
    Download,
    /// The file is compared with its manifest.
    Verify,
    /// The image is written to the ESP.
    Write,
    /// The image on the ESP is compared with the manifest.
    ReadBack,
}

/// How far a stage is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Transfer {
    pub stage: Stage,
    /// The bytes that are done.
    pub done: u64,
    /// All bytes; `None` if the server has not sent the length.
    pub total: Option<u64>,
}

impl Display for Transfer {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let verb = match self.stage {
            Stage::Download => "downloading",
            Stage::Verify => "verifying",
            Stage::Write => "writing",
            Stage::ReadBack => "reading back",
        };
        let megabytes = |bytes: u64| bytes.div_ceil(1_000_000);
        match self.total {
            Some(total) => write!(f, "{verb}: {} of {} MB", megabytes(self.done), megabytes(total)),
            None => write!(f, "{verb}: {} MB", megabytes(self.done)),
        }
    }
}

/// A line of JSON on the standard output of `applianced upgrade`. The last one is the result.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    Progress(Transfer),
    Done,
    /// The command has failed, with this cause and remedy.
    Refused(String),
}

/// Selects the updates that are shown: the first one of each stage, and then one per interval.
#[derive(Clone, Debug)]
pub struct Throttle {
    interval: Duration,
    shown: Option<(Stage, Duration)>,
}

impl Throttle {
    /// A throttle that has shown nothing yet.
    pub fn new(interval: Duration) -> Throttle {
        Throttle { interval, shown: None }
    }

    /// Whether to show an update of `stage` at the time `now`.
    pub fn is_due(&mut self, stage: Stage, now: Duration) -> bool {
        let is_due = self.shown.is_none_or(|(shown, at)| shown != stage || now.saturating_sub(at) >= self.interval);
        if is_due {
            self.shown = Some((stage, now));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Stage, Throttle};

    #[test]
    fn each_stage_is_shown_at_once_and_then_at_intervals() {
        let mut throttle = Throttle::new(Duration::from_secs(5));
        let updates =
            [(Stage::Download, 0), (Stage::Download, 4), (Stage::Download, 5), (Stage::Verify, 6), (Stage::Verify, 10)];
        let shown = updates.map(|(stage, at)| throttle.is_due(stage, Duration::from_secs(at)));
        assert_eq!(shown, [true, false, true, true, false]);
    }
}
