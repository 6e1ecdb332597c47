//! The time zone in which the schedules of upgrades and backups count.

use tz::TimeZone;

use base::UnixTime;
use units::jobs::Schedule;

/// A time zone. The default is UTC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Zone(Option<TimeZone>);

impl Zone {
    /// Parses a file of tzfile(5); `None` for any other content.
    pub fn parse(content: &[u8]) -> Option<Zone> {
        TimeZone::from_tz_data(content).ok().map(|zone| Zone(Some(zone)))
    }

    /// The zone that is always this many seconds ahead of UTC.
    pub fn fixed(offset: i32) -> Zone {
        Zone(TimeZone::fixed(offset).ok())
    }

    /// The seconds by which it is ahead of UTC at the time `now`.
    pub fn offset(&self, now: UnixTime) -> i32 {
        self.offset_at(now.secs().try_into().unwrap_or(i64::MAX))
    }

    fn offset_at(&self, secs: i64) -> i32 {
        let local = self.0.as_ref().and_then(|zone| zone.find_local_time_type(secs).ok());
        local.map_or(0, |local| local.ut_offset())
    }

    /// The first time of `schedule` after `after`.
    pub fn next(&self, schedule: &Schedule, after: UnixTime) -> Option<UnixTime> {
        let offset = |at: i64| self.offset_at(at).into();
        let next = schedule.next(i64::try_from(after.secs()).ok()?, &offset)?;
        next.try_into().ok().map(UnixTime::from_secs)
    }
}

#[cfg(test)]
mod tests {
    use super::{Schedule, UnixTime, Zone};

    #[test]
    fn a_schedule_follows_daylight_saving_time() {
        // This file of version 2 has no transition, so its rule applies to all times.
        let counts = [0, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
        let part = [b"TZif2", &[0; 15][..], &counts, &(-18_000_i32).to_be_bytes(), &[0, 0], b"EST\0"].concat();
        let zone = Zone::parse(&[&part, &part, &b"\nEST5EDT,M3.2.0,M11.1.0\n"[..]].concat()).unwrap();

        let schedule = Schedule::parse("0 3 * * *").unwrap();
        let hour =
            |zone: &Zone, after| zone.next(&schedule, UnixTime::from_secs(after)).unwrap().secs() % 86_400 / 3600;
        let january = 1_800_000_000;
        let july = 1_815_000_000;
        assert_eq!([hour(&zone, january), hour(&zone, july), hour(&Zone::default(), july)], [8, 7, 3]);
        assert_eq!(Zone::parse(b"# zone.tab"), None);
    }
}
