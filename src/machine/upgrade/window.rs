//! The times at which a machine may begin an upgrade by itself. They are UTC: an image has no time zones.

use units::jobs::Schedule;

/// Periods of equal length that begin at the times of a schedule. Times are seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// When it opens.
    pub schedule: Schedule,
    /// How long it stays open.
    pub length_secs: u64,
}

impl Window {
    /// The start of the period that includes `time`, or else of the next one.
    pub fn start(&self, time: u64) -> u64 {
        let after = i64::try_from(time.saturating_sub(self.length_secs)).ok();
        let start = after.and_then(|after| self.schedule.next(after, &|_| 0));
        start.and_then(|start| u64::try_from(start).ok()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::{Schedule, Window};

    #[test]
    fn a_window_includes_its_start_and_not_its_end() {
        let window = Window { schedule: Schedule::parse("0 3 * * 0").unwrap(), length_secs: 3600 };
        // 2027-01-03 is a Sunday.
        let start = 1_798_945_200;
        let starts = [start - 1, start, start + 3599, start + 3600].map(|time| window.start(time));
        assert_eq!(starts, [start, start, start, start + 7 * 86_400]);
    }
}
