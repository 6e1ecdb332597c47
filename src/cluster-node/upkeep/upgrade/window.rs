//! The times at which a machine may begin an upgrade by itself.

use std::time::Duration;

use crate::zone::Zone;
use base::UnixTime;
use units::jobs::Schedule;

/// Periods of equal length that begin at the times of a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// When it opens.
    pub schedule: Schedule,
    /// The zone in which that counts.
    pub zone: Zone,
    pub length: Duration,
}

impl Window {
    /// The start of the period that includes `time`, or else of the next one.
    pub fn start(&self, time: UnixTime) -> UnixTime {
        self.zone.next(&self.schedule, time - self.length).unwrap_or(UnixTime::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Schedule, UnixTime, Window, Zone};

    #[test]
    fn a_window_includes_its_start_and_not_its_end() {
        let window = Window {
            schedule: Schedule::parse("0 3 * * 0").unwrap(),
            zone: Zone::default(),
            length: Duration::from_secs(3600),
        };
        // 2027-01-03 is a Sunday.
        let start = 1_798_945_200;
        let starts =
            [start - 1, start, start + 3599, start + 3600].map(|time| window.start(UnixTime::from_secs(time)).secs());
        assert_eq!(starts, [start, start, start, start + 7 * 86_400]);
    }
}
