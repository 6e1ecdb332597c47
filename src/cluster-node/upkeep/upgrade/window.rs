//! The times at which a machine may begin an upgrade by itself.

use crate::zone::Zone;
use units::jobs::Schedule;

/// Periods of equal length that begin at the times of a schedule. Times are seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// When it opens.
    pub schedule: Schedule,
    /// The zone in which that counts.
    pub zone: Zone,
    /// How long it stays open.
    pub length_secs: u64,
}

impl Window {
    /// The start of the period that includes `time`, or else of the next one.
    pub fn start(&self, time: u64) -> u64 {
        self.zone.next(&self.schedule, time.saturating_sub(self.length_secs)).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::{Schedule, Window, Zone};

    #[test]
    fn a_window_includes_its_start_and_not_its_end() {
        let window =
            Window { schedule: Schedule::parse("0 3 * * 0").unwrap(), zone: Zone::default(), length_secs: 3600 };
        // 2027-01-03 is a Sunday.
        let start = 1_798_945_200;
        let starts = [start - 1, start, start + 3599, start + 3600].map(|time| window.start(time));
        assert_eq!(starts, [start, start, start, start + 7 * 86_400]);
    }
}
