//! The times at which a machine may begin an upgrade by itself.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::zone::Zone;
use base::UnixTime;
use units::jobs::Schedule;

/// Periods of equal length that begin at the times of a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// When it opens.
    pub schedule: Schedule,
    /// The time zone of the schedule.
    pub zone: Zone,
    pub length: Duration,
}

impl Window {
    /// The start of the period that includes `time`, or else of the next one.
    pub fn start(&self, time: UnixTime) -> UnixTime {
        self.zone.next(&self.schedule, time - self.length).unwrap_or(UnixTime::MAX)
    }

    pub fn is_open(&self, now: UnixTime) -> bool {
        self.start(now) <= now
    }
}

/// A machine's own window, as it reports it to the keepers. A machine that reports none has the window of the keeper.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnWindow {
    /// It has a channel and no window.
    Never,
    At {
        schedule: String,
        #[serde(with = "base::time::seconds")]
        length: Duration,
        /// The seconds by which its zone is ahead of UTC at present.
        utc_offset: i32,
    },
}

impl OwnWindow {
    /// The window. If the `keeper`'s zone has the same offset now, that zone is used, since it also knows of daylight
    /// saving time.
    pub fn resolve(&self, keeper: Option<&Window>, now: UnixTime) -> Option<Window> {
        let OwnWindow::At { schedule, length, utc_offset } = self else { return None };
        let zone = match keeper {
            Some(Window { zone, .. }) if zone.offset(now) == *utc_offset => zone.clone(),
            _ => Zone::fixed(*utc_offset),
        };
        Some(Window { schedule: Schedule::parse(schedule).ok()?, zone, length: *length })
    }

    pub fn is_open(&self, now: UnixTime) -> bool {
        self.resolve(None, now).is_some_and(|window| window.is_open(now))
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, OwnWindow, Schedule, UnixTime, Window, Zone};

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

    #[test]
    fn a_machines_window_counts_in_its_own_zone() {
        let own =
            OwnWindow::At { schedule: "0 3 * * *".to_owned(), length: Duration::from_secs(3600), utc_offset: 7200 };
        let is_open = |hour: u64| own.is_open(UnixTime::from_secs(86_400 + hour * 3600));

        assert_eq!([0, 1, 2, 3].map(is_open), [false, true, false, false]);
    }
}
