//! Decides which jobs are to start now. Clock steps, suspension and daylight saving time have the same effects as in
//! cron.

use std::collections::BTreeMap;

use super::{Offset, Run, Schedule};

/// A job that is later than this, in seconds, has missed its time. A shorter delay is normal on a busy host.
const MAX_DELAY_SECS: i64 = 60;
/// A clock step of fewer seconds than this is a shift, like that of daylight saving time: a job with a fixed time then
/// runs once. A larger step is a correction, and only the new time counts. Three hours, as in cron.
const CLOCK_CORRECTION_SECS: i64 = 3 * 3600;

/// The difference between local time and UTC in seconds, for a time zone and a time. `None` is the zone of the node.
pub type ZoneOffset<'a> = &'a dyn Fn(Option<&str>, i64) -> i64;

/// A job of the unit table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobSpec {
    pub name: String,
    /// `schedule`.
    pub schedule: String,
    pub zone: Option<String>,
    pub run: Run,
    /// The number of its starts.
    pub starts: u32,
    /// `catch-up`.
    pub catch_up: bool,
    /// The last start of the unit, as Unix time.
    pub started: Option<i64>,
    /// When the unit entered its current state; for a unit that a reload added, the time of the reload.
    pub since: i64,
}

/// A job, and the time up to which its schedule is handled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    text: String,
    zone: Option<String>,
    schedule: Schedule,
    /// A run that was missed, however long ago, is made up for once.
    pub catch_up: bool,
    /// All times up to this one are handled.
    pub handled: i64,
    /// The value of `handled` before the clock was corrected to an earlier time. It applies again when the clock is
    /// stepped past it: the clock may have been wrong only for the first minutes after boot.
    before_correction: i64,
    /// Set while a scheduled run has not ended.
    unfinished: Option<BeforeRun>,
    /// The number of its starts, without that of a run in progress.
    ended_runs: u32,
}

/// The values that these fields of a [`Job`] had before a run was due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BeforeRun {
    handled: i64,
    ended_runs: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Jobs {
    jobs: BTreeMap<String, Job>,
    /// `follow` has been called at least once.
    has_followed: bool,
}

impl Jobs {
    /// Replaces the jobs by `known`, those of the current table. A job keeps its progress if its schedule and its zone
    /// are unchanged. `up_since` is the boot time of the node by the current clock: a job without `catch-up` makes up
    /// for no earlier run.
    ///
    /// At the first call, a job with `catch-up` continues from its time in `kept`, which is what [`Jobs::kept`]
    /// returned when the node last ran. Other jobs begin up to a minute ago, so that no run is lost if the caller was
    /// restarted.
    pub fn follow(&mut self, known: Vec<JobSpec>, now: i64, up_since: i64, kept: &BTreeMap<String, i64>) {
        let mut former_jobs = std::mem::take(&mut self.jobs);
        let boot_time = up_since.min(now);

        for JobSpec { name, schedule: text, zone, run, starts, catch_up, started, since } in known {
            let Ok(schedule) = Schedule::parse(&text) else { continue };
            let ended_runs = if run == Run::Running { starts.saturating_sub(1) } else { starts };
            let mut job = Job {
                text,
                zone,
                schedule,
                catch_up,
                handled: now,
                before_correction: 0,
                unfinished: None,
                ended_runs,
            };

            match former_jobs.remove(&name) {
                Some(former) if former.text == job.text && former.zone == job.zone => {
                    job.handled = former.handled;
                    job.before_correction = former.before_correction;
                    job.unfinished = former.unfinished;
                }
                None if !self.has_followed => {
                    if catch_up && let Some(&stored) = kept.get(&name) {
                        job.handled = stored;
                        // The caller may have been restarted during a run.
                        if run == Run::Running {
                            job.unfinished = Some(BeforeRun { handled: stored, ended_runs });
                        }
                    } else {
                        let in_state_since = since.max(boot_time);
                        let earliest = in_state_since.max(now - MAX_DELAY_SECS);
                        job.handled = earliest.min(now);
                    }
                    let last_start = started.unwrap_or(0).min(now);
                    job.handled = job.handled.max(last_start);
                }
                // A reload has added the job, or has changed its times.
                _ => {}
            }

            job.forget_ended_run(run, starts);
            if !catch_up {
                job.handled = job.handled.max(boot_time);
            }
            self.jobs.insert(name, job);
        }

        self.has_followed = true;
    }

    /// The names of the jobs that are to start now.
    pub fn due(&mut self, now: i64, offset: ZoneOffset<'_>) -> Vec<String> {
        let mut names = Vec::new();
        for (name, job) in &mut self.jobs {
            let zone = job.zone.clone();
            let handled_before = job.handled;
            if job.take_due(now, &|at| offset(zone.as_deref(), at)) {
                job.unfinished.get_or_insert(BeforeRun { handled: handled_before, ended_runs: job.ended_runs });
                names.push(name.clone());
            }
        }
        names
    }

    /// The time of the next run of any job.
    pub fn next(&self, offset: ZoneOffset<'_>) -> Option<i64> {
        self.jobs.values().filter_map(|job| job.schedule.next(job.handled, &|at| offset(job.zone.as_deref(), at))).min()
    }

    /// Whether [`Jobs::kept`] changes when a run ends.
    pub fn awaits_an_end(&self) -> bool {
        self.jobs.values().any(|job| job.catch_up && job.unfinished.is_some())
    }

    /// For each job with `catch-up`, the time up to which its schedule is handled; the caller stores this. A run counts
    /// only when it has ended, so a run that is cut off is repeated.
    pub fn kept(&self) -> BTreeMap<String, i64> {
        let jobs = self.jobs.iter().filter(|(_, job)| job.catch_up);
        jobs.map(|(name, job)| (name.clone(), job.unfinished.map_or(job.handled, |before| before.handled))).collect()
    }
}

impl Job {
    /// Clears `unfinished` if that run has ended.
    fn forget_ended_run(&mut self, run: Run, starts: u32) {
        let Some(before) = self.unfinished else { return };
        let has_ended = match run {
            Run::Idle => true,
            Run::Requested | Run::Running | Run::CutOff => false,
            // The shutdown may have come before the start.
            Run::EndedBeforeShutdown => starts != before.ended_runs,
        };
        if has_ended {
            self.unfinished = None;
        }
    }

    /// Whether the job is to start now. If a scheduled time has passed, marks all times up to `now` as handled.
    fn take_due(&mut self, now: i64, offset: Offset<'_>) -> bool {
        let has_fixed_times = !self.schedule.follows_clock();
        if now < self.handled {
            // The clock was set back.
            let is_correction = self.handled - now >= CLOCK_CORRECTION_SECS;
            if is_correction {
                self.before_correction = self.before_correction.max(self.handled);
            }
            if is_correction || !has_fixed_times {
                self.handled = now;
            }
            return false;
        }

        // If the clock has jumped past the time of an earlier correction, all times up to that one count as handled
        // again. If the clock gets there gradually, the job runs at those times a second time.
        if now > self.before_correction + MAX_DELAY_SECS {
            self.handled = self.handled.max(self.before_correction);
        }

        let was_due_within = |span: i64| {
            let next = self.schedule.next(self.handled.max(now.saturating_sub(span)), offset);
            next.is_some_and(|time| time <= now)
        };
        // A span of `now` reaches back to 1970, so this asks whether any scheduled time has passed unhandled.
        if !was_due_within(now) {
            return false;
        }

        let is_due = self.catch_up
            || was_due_within(MAX_DELAY_SECS)
            || (has_fixed_times && was_due_within(CLOCK_CORRECTION_SECS));
        self.handled = now;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::run::Run;

    const MINUTE: i64 = 60;
    const HOUR: i64 = 3600;
    const DAY: i64 = 24 * HOUR;
    /// Midnight in UTC of the days of 2026 on which daylight saving time begins and ends in Berlin, at 1:00 UTC.
    const SPRING: i64 = 20_541 * DAY;
    const AUTUMN: i64 = 20_751 * DAY;

    fn berlin(_: Option<&str>, at: i64) -> i64 {
        if (SPRING + HOUR..AUTUMN + HOUR).contains(&at) { 2 * HOUR } else { HOUR }
    }

    /// The times at which a job starts if the clock shows these times, one after the other.
    fn start_times(schedule: &str, catch_up: bool, clock: impl IntoIterator<Item = i64>) -> Vec<i64> {
        let mut clock = clock.into_iter().peekable();
        let since = *clock.peek().expect("a time");
        let known = JobSpec { name: "job".into(), schedule: schedule.into(), catch_up, since, ..JobSpec::default() };
        let mut jobs = Jobs::default();
        let kept = BTreeMap::new();
        let is_due = |now: &i64| {
            jobs.follow(vec![known.clone()], *now, *now - 100 * DAY, &kept);
            !jobs.due(*now, &berlin).is_empty()
        };
        clock.filter(is_due).collect()
    }

    fn minutes(from: i64, to: i64) -> impl Iterator<Item = i64> {
        (from..to).step_by(60)
    }

    #[test]
    fn the_hour_that_is_skipped() {
        let night = || minutes(SPRING - HOUR, SPRING + 6 * HOUR);
        // The clock goes from 2:00 to 3:00.
        assert_eq!(start_times("30 2 * * *", false, night()), [SPRING + HOUR]);
        assert_eq!(start_times("0 3 * * *", false, night()), [SPRING + HOUR]);
        assert_eq!(start_times("0 4 * * *", false, night()), [SPRING + 2 * HOUR]);
        let half_hours: Vec<i64> = (SPRING..SPRING + 6 * HOUR).step_by(1800).collect();
        assert_eq!(start_times("*/30 * * * *", false, minutes(SPRING - MINUTE, SPRING + 6 * HOUR)), half_hours);
    }

    #[test]
    fn the_hour_that_comes_twice() {
        let night = || minutes(AUTUMN - MINUTE, AUTUMN + 6 * HOUR);
        // The clock goes from 3:00 back to 2:00.
        assert_eq!(start_times("30 2 * * *", false, night()), [AUTUMN + 30 * MINUTE]);
        assert_eq!(start_times("30 3 * * *", false, night()), [AUTUMN + 150 * MINUTE]);
        let hours: Vec<i64> = (AUTUMN..AUTUMN + 6 * HOUR).step_by(3600).collect();
        assert_eq!(start_times("@hourly", false, night()), hours);
    }

    #[test]
    fn a_host_that_slept() {
        let start = AUTUMN + 30 * DAY;

        // A day's sleep from 1:00 in Berlin on: 3:00 is too long ago.
        let day = [start, start + DAY - MINUTE, start + DAY];
        assert_eq!(start_times("0 3 * * *", false, day), [0_i64; 0]);
        assert_eq!(start_times("0 3 * * *", true, day), [start + DAY - MINUTE]);
        assert_eq!(start_times("*/5 * * * *", false, day), [start + DAY]);

        // After an hour's sleep, a job with a fixed time runs late. An hourly job waits for its next time.
        let hour = [start, start + 3 * HOUR - 20 * MINUTE];
        assert_eq!(start_times("0 3 * * *", false, hour), [start + 3 * HOUR - 20 * MINUTE]);
        assert_eq!(start_times("@hourly", false, hour), [0_i64; 0]);
        assert_eq!(start_times("@hourly", true, hour), [start + 3 * HOUR - 20 * MINUTE]);
    }

    #[test]
    fn a_clock_that_is_set() {
        let start = AUTUMN + 30 * DAY;
        let run = start + 2 * HOUR;
        // The clock is set back by an hour after the run at 3:00.
        let back = || minutes(start, run + 30 * MINUTE).chain(minutes(run - 30 * MINUTE, run + HOUR));
        assert_eq!(start_times("0 3 * * *", false, back()), [run]);
        assert_eq!(start_times("0 * * * *", false, back()), [start + HOUR, run, run]);
        // The clock is set back by a day, so it was wrong before.
        let day = minutes(start, run + 30 * MINUTE).chain(minutes(start - DAY, run - DAY + HOUR));
        assert_eq!(start_times("0 3 * * *", false, day), [run, run - DAY]);
    }

    #[test]
    fn a_node_that_was_off() {
        let start = AUTUMN + 30 * DAY;
        let job = |catch_up, started| JobSpec {
            name: "job".into(),
            schedule: "0 3 * * *".into(),
            catch_up,
            started,
            ..JobSpec::default()
        };
        let kept = BTreeMap::from([("job".to_owned(), start)]);
        // How many jobs a new scheduler starts at once.
        let due_count = |known: JobSpec, now: i64, up_since: i64| {
            let mut jobs = Jobs::default();
            jobs.follow(vec![known], now, up_since, &kept);
            jobs.due(now, &berlin).len()
        };

        assert_eq!(due_count(job(true, None), start + 5 * DAY, start + 5 * DAY), 1);
        assert_eq!(due_count(job(false, None), start + 5 * DAY, start + 5 * DAY), 0);
        assert_eq!(due_count(job(true, None), start + HOUR, start + HOUR), 0);

        // Only the scheduler was down, and only briefly.
        let run = start + 2 * HOUR;
        assert_eq!(due_count(job(false, None), run + 20, start), 1);
        assert_eq!(due_count(job(false, Some(run)), run + 20, start), 0);
        assert_eq!(due_count(job(false, None), run + 20, run + 10), 0);
    }

    #[test]
    fn a_clock_that_is_wrong_until_the_network_is_up() {
        let start = AUTUMN + 30 * DAY;
        let run = AUTUMN + 30 * DAY + 2 * HOUR;

        // The job ran at 3:00. The node starts at 3:10, and its clock is five hours behind for two minutes.
        let kept = BTreeMap::from([("job".to_owned(), run)]);
        for (catch_up, kept) in [(true, kept), (false, BTreeMap::new())] {
            let mut jobs = Jobs::default();
            let known = JobSpec { name: "job".into(), schedule: "0 3 * * *".into(), catch_up, ..JobSpec::default() };
            let clock_at = |minute: i64| run + (10 + minute) * MINUTE - if minute < 2 { 5 * HOUR } else { 0 };
            let starts = (0..60).filter(|at| {
                jobs.follow(vec![known.clone()], clock_at(*at), clock_at(*at) - at * MINUTE, &kept);
                !jobs.due(clock_at(*at), &berlin).is_empty()
            });
            assert_eq!(starts.count(), 0, "{catch_up}");
        }

        // A job that is new in a table without others does not run for the minute that has begun.
        let new = JobSpec { name: "job".into(), schedule: "* * * * *".into(), since: start + 20, ..JobSpec::default() };
        let mut jobs = Jobs::default();
        jobs.follow(vec![new], start + 21, start - DAY, &BTreeMap::new());
        assert_eq!(jobs.due(start + 21, &berlin).len(), 0);
        assert_eq!(jobs.next(&berlin), Some(start + MINUTE));
    }

    #[test]
    fn a_run_counts_for_catch_up_when_it_has_ended() {
        let start = AUTUMN + 30 * DAY;
        let time = start + 2 * HOUR;
        let job = |(run, starts): (Run, u32)| {
            let name = "a".into();
            let schedule = "0 3 * * *".into();
            vec![JobSpec { name, schedule, catch_up: true, run, starts, ..JobSpec::default() }]
        };
        let stored = BTreeMap::from([("a".to_owned(), start)]);

        for (later, expected) in [
            (&[(Run::Running, 5)][..], start),
            (&[(Run::Running, 5), (Run::CutOff, 5)], start),
            (&[(Run::Requested, 4), (Run::EndedBeforeShutdown, 4)], start),
            (&[(Run::Running, 5), (Run::EndedBeforeShutdown, 5)], time),
            (&[(Run::Idle, 5), (Run::Running, 6), (Run::CutOff, 6)], time),
        ] {
            let mut jobs = Jobs::default();
            jobs.follow(job((Run::Idle, 4)), time, start, &stored);
            assert_eq!(jobs.due(time, &berlin), ["a"]);
            later.iter().for_each(|run| jobs.follow(job(*run), time + 1, start, &stored));
            assert_eq!(jobs.kept()["a"], expected, "{later:?}");
            assert_eq!(jobs.due(time + 1, &berlin).len(), 0, "{later:?}");
        }

        // The caller is restarted during the run.
        let mut jobs = Jobs::default();
        let running = JobSpec { started: Some(time), ..job((Run::Running, 5)).remove(0) };
        jobs.follow(vec![running], time + 9, start, &stored);
        assert_eq!(jobs.kept(), stored);
        assert_eq!(jobs.due(time + 9, &berlin).len(), 0);
    }

    #[test]
    fn a_table_that_is_replaced() {
        let start = AUTUMN + 30 * DAY;
        let job = |schedule: &str| JobSpec {
            name: "a".into(),
            schedule: schedule.into(),
            catch_up: true,
            ..JobSpec::default()
        };
        let mut jobs = Jobs::default();
        let none = BTreeMap::new();

        jobs.follow(vec![job("0 3 * * *")], start, start, &none);
        assert_eq!(jobs.next(&berlin), Some(start + 2 * HOUR));

        jobs.follow(vec![job("0 2 * * *")], start + 90 * MINUTE, start, &none);
        assert_eq!(jobs.due(start + 90 * MINUTE, &berlin).len(), 0);
        assert_eq!(jobs.next(&berlin), Some(start + 25 * HOUR));

        jobs.follow(Vec::new(), start, start, &none);
        assert_eq!(jobs.next(&berlin), None);
        assert_eq!(jobs.kept(), none);
    }
}
