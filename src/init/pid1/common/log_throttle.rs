//! Limits log lines about signals that were ignored, refused or obeyed, so that a sender that repeats a signal without
//! pause does not fill the log.

use std::collections::BTreeMap;
use std::time::Duration;

use base::Time;
use units::unit::snapshot::codec::{Codec, Record};

/// A signal is not logged again within this time.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// When each signal was last logged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogThrottle(pub BTreeMap<i32, Time>);

impl LogThrottle {
    /// Records that the caller logs signal `number` now; returns `false` instead if it was logged a moment ago.
    pub fn admit(&mut self, now: Time, number: i32) -> bool {
        let recent = self.0.get(&number).is_some_and(|last| now.since(*last) < MIN_LOG_INTERVAL);
        if !recent {
            self.0.insert(number, now);
        }
        !recent
    }
}

impl Record for LogThrottle {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        codec.pairs("said", "signal", "at", &mut self.0);
    }
}
