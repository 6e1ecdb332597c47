//! Random unit tables without cycles, with every key that the state machine reads.

use std::time::Duration;

use units::unit::{
    Backoff, ExitRule, GiveUp, GiveUpAction, Health, Kill, Kind, Need, NotifyFrom, Probe, Ready, Restart, Rewrite,
    Signal, Supervisor, Table, Unit, UnitId, When,
};

use crate::random_source::RandomSource;

/// Signals that do not end a unit, for `forward`, `rewrite` and `reload-signal`.
pub const HARMLESS_SIGNALS: [Signal; 4] =
    [Signal::HUP, Signal(libc::SIGUSR2), Signal(libc::SIGURG), Signal(libc::SIGWINCH)];

/// Signals that ask a unit to stop.
pub const STOP_SIGNALS: [Signal; 3] = [Signal::TERM, Signal(libc::SIGINT), Signal(libc::SIGQUIT)];

/// A table of up to eight units, sometimes with a `logd`.
pub fn table(random: &mut RandomSource) -> Table {
    let count = 1 + random.below(8);
    let mut units: Vec<Unit> = (0..count).map(|at| unit(random, at as u16)).collect();

    // One table in eight gets `supervisor` rules. They are derived from the stop timeouts instead of new random
    // numbers, so that recorded seeds still produce the same tables.
    if units[0].stop_timeout.as_millis() % 8 == 5 {
        for unit in units.iter_mut().filter(|unit| unit.kind == Kind::Service) {
            let number = unit.stop_timeout.as_millis() as u32;
            unit.supervisor = Some(Box::new(Supervisor {
                start_time: Duration::from_secs((number % 7).into()),
                start_retries: number % 5,
                kills_group: number.is_multiple_of(2),
                stop_group: number.is_multiple_of(3).then(|| "group".into()),
                sets_status: false,
            }));
        }
    }

    if random.chance(40) {
        let mut logd = Unit::new("logd", vec!["logd".into()]);
        logd.last = true;
        logd.kill = Kill::Main;
        units.insert(random.below(count + 1) as usize, logd);
        // The ids after `logd` have changed, so the dependencies are drawn again.
        let count_with_logd = units.len() as u16;
        for at in 0..count_with_logd {
            if !units[usize::from(at)].last {
                let logd_at = units.iter().position(|unit| unit.last).unwrap() as u16;
                edges(random, &mut units[usize::from(at)], at, Some(logd_at));
            }
        }
    }

    if random.chance(30) {
        let mut main = Unit::new("main", vec!["cmd".into()]);
        main.main = true;
        main.follows_runtime = true;
        main.restart = Restart::Never;
        main.wants = (0..units.len() as u16).filter(|at| !units[usize::from(*at)].last).map(UnitId).collect();
        units.push(main);
    }

    Table { units }
}

/// A random unit for the index `at` of a table.
pub fn unit(random: &mut RandomSource, at: u16) -> Unit {
    let mut unit = Unit::new(&format!("u{at}"), vec!["program".into()]);
    unit.kind = if random.chance(25) { Kind::Oneshot } else { Kind::Service };

    let every = Duration::from_millis(10 + random.below(4_000));
    unit.ready = match random.below(8) {
        0..3 => Ready::Notify,
        3 => Ready::Fd(3),
        4 => Ready::Probe(Probe { argv: vec!["probe".into()], every, ..Probe::default() }),
        _ => Ready::Exec,
    };

    unit.restart = random.pick(&[Restart::Always, Restart::OnFailure, Restart::Never]);
    unit.backoff =
        Backoff { first: Duration::from_millis(1 + random.below(500)), cap: Duration::from_secs(1 + random.below(30)) };
    if random.chance(40) {
        unit.start_timeout = Some(Duration::from_millis(100 + random.below(20_000)));
    }

    unit.stop_timeout = Duration::from_millis(random.below(15_000));
    unit.stop_signal = random.pick(&STOP_SIGNALS);
    if random.chance(25) {
        unit.stop = Some(vec!["stop".into()]);
    }
    unit.kill = random.pick(&[Kill::Cgroup, Kill::Cgroup, Kill::Group, Kill::Main]);
    if random.chance(20) {
        unit.permanent_exit = vec![ExitRule::Code(78), ExitRule::Signal(Signal(libc::SIGSEGV))];
    }

    if random.chance(20) {
        unit.success_exit = Some(vec![ExitRule::Code(3)]);
    }
    if random.chance(20) {
        let then = if random.chance(70) {
            GiveUpAction::Stay
        } else {
            random.pick(&[GiveUpAction::Shutdown, GiveUpAction::Reboot])
        };
        let within = Duration::from_millis(1 + random.below(60_000));
        unit.give_up = Some(GiveUp { after: 1 + random.below(6) as u32, within, then });
    }

    if random.chance(20) {
        unit.finish = Some(vec!["finish".into()]);
    }
    if random.chance(15) && unit.kind == Kind::Service {
        unit.watchdog = Some(Duration::from_millis(10_000 + random.below(30_000)));
    }

    unit.notify_from = random.pick(&[NotifyFrom::Main, NotifyFrom::Main, NotifyFrom::Cgroup]);
    if random.chance(30) {
        unit.reload_signal = Some(Signal::HUP);
    }
    unit.forward = vec![Signal(libc::SIGWINCH), Signal(libc::SIGURG)];
    if random.chance(30) {
        unit.rewrite =
            vec![Rewrite { from: Signal(libc::SIGWINCH), to: random.pick(&[None, Some(Signal(libc::SIGUSR2))]) }];
    }

    if random.chance(15) && unit.kind == Kind::Service {
        let every = Duration::from_millis(500 + random.below(8_000));
        let probe = Probe { argv: vec!["health".into()], every, ..Probe::default() };
        unit.health = Some(Health { probe, fails: 1 + random.below(3) as u32 });
    }

    unit.enabled = random.chance(92);
    // Some oneshots become jobs. This draws no random number, so that recorded seeds still replay the same lifetimes.
    if unit.kind == Kind::Oneshot && unit.stop.is_none() && unit.stop_timeout.as_millis().is_multiple_of(4) {
        unit.schedule = Some("@daily".into());
    }
    unit.when = When::default();
    edges(random, &mut unit, at, None);
    unit
}

/// Gives the unit random dependencies on earlier units only, so that no cycle is possible. The unit with the index
/// `except` is left out.
pub fn edges(random: &mut RandomSource, unit: &mut Unit, at: u16, except: Option<u16>) {
    unit.needs.clear();
    unit.binds.clear();
    unit.wants.clear();
    for earlier in (0..at).filter(|earlier| Some(*earlier) != except) {
        match random.below(10) {
            0 | 1 => unit.needs.push(Need { unit: UnitId(earlier), optional: random.chance(30) }),
            2 => unit.binds.push(UnitId(earlier)),
            3 => unit.wants.push(UnitId(earlier)),
            _ => {}
        }
    }
}
