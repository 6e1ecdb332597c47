//! Tests which machine a keeper begins with, given what the members report.

use std::time::Duration;

use super::{Now, Scheduler, Settings, Step};
use crate::upgrade::Architecture;
use crate::upgrade::channel::Listing;
use crate::upgrade::ledger::Ledger;
use crate::upgrade::manifest::Claim;
use crate::upgrade::rollout::{Fitness, MemberState, Report};
use crate::upgrade::soak::Standing;
use crate::upgrade::turn::Survey;
use crate::upgrade::window::{OwnWindow, Window};
use base::UnixTime;
use units::jobs::Schedule;

const HOUR: Duration = Duration::from_secs(3600);
const AWAY: MemberState = MemberState::Away("failed");

/// The scheduler of the machine `a`, in a cluster of `a`, `b` and `c`. Its window is the hour from 03:00 of each day.
#[derive(Default)]
struct Keeper {
    scheduler: Scheduler,
    ledger: Ledger,
    now: UnixTime,
}

fn member(version: Option<&str>, soak: Option<Standing>) -> MemberState {
    let ledger = Some(Ledger::default());
    MemberState::Report(Box::new(Report { version: version.map(str::to_owned), soak, ledger, ..Report::default() }))
}

fn report(version: &str, soak: Option<Standing>) -> Report {
    Report { version: Some(version.to_owned()), soak, ledger: Some(Ledger::default()), ..Report::default() }
}

/// A healthy machine that runs this version.
fn runs(version: &str) -> MemberState {
    member(Some(version), None)
}

fn answers(report: Report) -> MemberState {
    MemberState::Report(Box::new(report))
}

fn settings() -> Settings {
    let schedule = Schedule::parse("0 3 * * *").unwrap();
    let window = Some(Window { schedule, zone: crate::zone::Zone::default(), length: HOUR });
    Settings { channel: "channel".to_owned(), window, wait: Duration::ZERO }
}

impl Keeper {
    fn line(&self) -> String {
        self.scheduler.line(self.now, &settings(), &self.ledger)
    }

    /// The keys of its findings.
    fn findings(&self) -> Vec<String> {
        self.scheduler.findings(&settings(), &self.ledger).into_iter().map(|finding| finding.key).collect()
    }

    /// Runs the scheduler for up to `hours`, while the channel offers `version`, and `a`, `b` and `c` are in these
    /// `states`. Returns the machine whose turn comes in that time.
    fn next(&mut self, hours: u32, version: &str, states: [MemberState; 3]) -> Option<String> {
        let settings = settings();
        let members = Vec::from_iter(["a", "b", "c"].map(str::to_owned).into_iter().zip(states));
        let survey = Survey { own: "a", members: &members };
        let claim = Claim { architecture: Architecture::default(), version: version.parse().unwrap() };

        let end = self.now + hours * HOUR;
        while self.now < end {
            let now = Now { unix: self.now, is_set: true, is_outvoted: false };
            match self.scheduler.step(self.now, &settings, &self.ledger) {
                Step::Sleep(until) => self.now = until,
                Step::Poll => {
                    self.scheduler.ranked(self.now, &settings, 0);
                    self.scheduler.learn(survey.reports(), &mut self.ledger);
                    let index = vec![Listing { claim: claim.clone(), file: String::new() }];
                    let wanted = self.scheduler.wanted(index, &self.ledger).unwrap();
                    self.scheduler.polled(now, &self.ledger, Ok(wanted.into_iter().map(|it| it.claim).collect()));
                }
                Step::Survey => {
                    if let Some(turn) = self.scheduler.surveyed(now, &settings, survey, &mut self.ledger) {
                        return Some(turn.attempt.node);
                    }
                }
            }
        }
        None
    }

    /// A keeper that has begun the version 2 on `b`.
    fn begun() -> Keeper {
        let mut keeper = Keeper::default();
        assert_eq!(keeper.next(24, "2", ["1"; 3].map(runs)).unwrap(), "b");
        keeper
    }
}

#[test]
fn a_soak_outlasts_its_window_and_only_the_first_machine_has_one() {
    let soaks = |hours: u32| member(Some("2"), Some(Standing::Soaking(hours * HOUR)));
    let mut keeper = Keeper::begun();
    for left in (0..30).rev() {
        assert_eq!(keeper.next(1, "2", [runs("1"), soaks(left), runs("1")]), None);
        assert_eq!(keeper.scheduler.blocked, None);
    }
    assert_eq!(keeper.next(24, "2", ["1", "2", "1"].map(runs)).unwrap(), "c");
    assert_eq!(keeper.next(1, "2", [runs("1"), runs("2"), soaks(30)]).unwrap(), "a");
}

#[test]
fn a_later_release_waits_while_the_machine_of_the_open_attempt_is_missing() {
    let mut keeper = Keeper::begun();
    assert_eq!(keeper.next(72, "3", [runs("1"), AWAY, runs("1")]), None);
    let message = keeper.scheduler.blocked.as_ref().unwrap();
    assert!(message.contains("b has not"), "{message:?}");
    assert_eq!(keeper.next(48, "3", [runs("1"), MemberState::Stranger, runs("1")]).unwrap(), "c");
    assert!(keeper.ledger.bars(&"2".parse().unwrap()));
}

#[test]
fn a_first_failure_holds_the_release_until_that_machine_tries_again() {
    let states =
        |standing: fn(_) -> Standing| [runs("1"), member(Some("1"), Some(standing("2".parse().unwrap()))), runs("1")];
    let mut keeper = Keeper::begun();
    assert_eq!(keeper.next(72, "2", states(Standing::Suspended)), None);
    assert_eq!(keeper.next(48, "2", states(Standing::Retry)).unwrap(), "b");
    assert!(!keeper.ledger.bars(&"2".parse().unwrap()));

    // A later release does not depend on that machine.
    assert_eq!(keeper.next(2, "2", states(Standing::Suspended)), None);
    assert_eq!(keeper.next(3, "3", states(Standing::Suspended)), None);
    assert_eq!(keeper.next(48, "3", [runs("1"), AWAY, runs("1")]).unwrap(), "c");
    assert!(keeper.ledger.bars(&"2".parse().unwrap()));
}

#[test]
fn two_stopped_containers_do_not_block_the_only_machine_but_two_machines_do() {
    // The image of `b` and `c`, which is `None` for a container, and the machine that goes next.
    for (image, next) in [(None, Some("a")), (Some("1"), None)] {
        let mut keeper = Keeper::default();
        assert_eq!(keeper.next(1, "1", [runs("1"), member(image, None), member(image, None)]), None);
        assert_eq!(keeper.next(24, "2", [runs("1"), AWAY, AWAY]).as_deref(), next);
    }
}

#[test]
fn a_spare_server_between_two_windows_ends_the_wait_for_one() {
    let server = |is_needed| {
        let MemberState::Report(report) = runs("1") else { unreachable!() };
        MemberState::Report(Box::new(Report { is_server: true, is_needed_by_etcd: Some(is_needed), ..*report }))
    };
    let without_spare = || [server(true), server(true), AWAY];

    let mut keeper = Keeper::default();
    // The wait has run for 20 days when a spare server appears. After that it takes its whole 30 days again.
    assert_eq!(keeper.next(20 * 24 + 12, "2", without_spare()), None);
    assert_eq!(keeper.next(2, "2", [false; 3].map(server)), None);
    assert_eq!(keeper.next(30 * 24, "2", without_spare()), None);
    assert!(keeper.next(48, "2", without_spare()).is_some());
}

#[test]
fn a_blocked_retry_stays_reported_after_its_window() {
    let retries = member(Some("1"), Some(Standing::Retry("2".parse().unwrap())));
    let mut keeper = Keeper::begun();
    assert_eq!(keeper.next(36, "2", [runs("1"), retries, AWAY]).unwrap(), "b");

    let too_old =
        Report { kubernetes: Some("b".to_owned()), ..report("1", Some(Standing::Retry("2".parse().unwrap()))) };
    assert_eq!(keeper.next(36, "2", [runs("1"), MemberState::Report(Box::new(too_old)), runs("1")]), None);
    let message = keeper.scheduler.blocked.as_ref().unwrap();
    assert!(message.contains("too old"), "{message:?}");
}

#[test]
fn a_machine_that_a_release_has_broken_takes_the_next_one_and_names_the_way_back() {
    let broken = || MemberState::Report(Box::new(Report { problem: Some("no units".to_owned()), ..report("2", None) }));
    let mut keeper = Keeper::begun();
    assert_eq!(keeper.next(12, "2", [runs("1"), broken(), runs("1")]), None);
    let message = keeper.scheduler.blocked.as_ref().unwrap();
    assert!(message.contains("'node-agent rollback' on b"), "{message:?}");
    assert_eq!(keeper.next(24, "3", [runs("1"), broken(), runs("1")]).unwrap(), "b");
}

#[test]
fn a_machine_has_its_turn_in_its_own_window_or_never() {
    let with_window = |version, window| answers(Report { window: Some(window), ..report(version, None) });
    let at_noon = OwnWindow::At { schedule: "0 12 * * *".to_owned(), length: HOUR, utc_offset: 0 };
    let states = |a, b| [runs(a), with_window(b, at_noon.clone()), with_window("1", OwnWindow::Never)];

    let mut keeper = Keeper::default();
    assert_eq!(keeper.next(1, "2", states("1", "1")), None);
    let due = "at 1970-01-01 03:00 UTC, for a; at 1970-01-01 12:00 UTC, for b; no window is set on c";
    assert_eq!(keeper.line(), format!("channel: 2 is due {due}"));

    assert_eq!(keeper.next(24, "2", states("1", "1")).unwrap(), "a");
    assert_eq!(keeper.next(24, "2", states("2", "1")).unwrap(), "b");
    assert_eq!(keeper.now.secs() / HOUR.as_secs(), 12);
    assert_eq!(keeper.next(72, "2", states("2", "2")), None);
    assert_eq!(keeper.findings(), [""; 0]);
}

#[test]
fn only_a_machine_without_an_error_and_with_the_same_units_shortens_a_soak() {
    let has_soaked = |other: Report| {
        let own = Report { tested_units: Some(1), ..report("2", Some(Standing::Soaking(HOUR))) };
        let members = [("a".to_owned(), answers(own)), ("b".to_owned(), answers(other))];
        Survey { own: "a", members: &members }.has_soaked_for("a")
    };
    let alike = Report { tested_units: Some(1), ..report("2", None) };

    assert!(has_soaked(alike.clone()));
    assert!(!has_soaked(Report { problem: Some("no disk".to_owned()), ..alike.clone() }));
    assert!(!has_soaked(Report { tested_units: None, ..alike }));
}

#[test]
fn a_machine_that_is_off_before_its_second_try_is_not_reported_as_broken() {
    let suspended = member(Some("1"), Some(Standing::Suspended("2".parse().unwrap())));
    let mut keeper = Keeper::begun();
    assert_eq!(keeper.next(2, "2", [runs("1"), suspended, runs("1")]), None);

    assert_eq!(keeper.next(72, "2", [runs("1"), AWAY, runs("1")]), None);
    assert_eq!(keeper.findings(), [""; 0]);
    assert!(keeper.line().contains("2 has failed on b"), "{}", keeper.line());

    // The owner withdraws the release.
    assert_eq!(keeper.next(2, "1", [runs("1"), AWAY, runs("1")]), None);
    assert_eq!(keeper.line(), "channel: nothing to install");
}

#[test]
fn a_dead_machine_is_not_blamed_on_the_channel() {
    let mut keeper = Keeper::default();
    assert_eq!(keeper.next(1, "1", ["1"; 3].map(runs)), None);

    for version in ["2", "3", "4", "5", "6"] {
        assert_eq!(keeper.next(7 * 24, version, [runs(version), runs(version), AWAY]), None);
    }
    assert_eq!(keeper.findings(), ["behind/c"]);
}

#[test]
fn the_second_try_waits_for_the_repair_of_lasting_harm() {
    let retry = Some(Standing::Retry("2".parse().unwrap()));
    let states = |fitness| [runs("1"), answers(Report { fitness, ..report("1", retry.clone()) }), runs("1")];
    let mut keeper = Keeper::begun();

    assert_eq!(keeper.next(72, "2", states(Fitness::Harmed)), None);
    assert_eq!(keeper.next(24, "2", states(Fitness::Sound)).unwrap(), "b");
}
