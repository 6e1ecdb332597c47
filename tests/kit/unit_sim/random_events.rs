//! Sends the state machine events that no kernel would send. It must not panic, loop forever, or act after the halt.

use std::time::Duration;

use units::unit::history::MAX_TRANSITIONS;
use units::unit::{
    Action, Errno, Event, ExitReason, Goal, Machine, NewMainProcess, Notice, Operation, Options, Pid, Request, Role,
    Signal, Snapshot, SpawnError, Stage, Time, UnitId,
};

use super::tables;
use crate::random_source::RandomSource;

/// Sends a few hundred random events to one state machine. `Err` describes the failure.
pub fn run_random_events(mut random: RandomSource) -> Result<(), String> {
    let seed = random.number();
    let table = tables::table(&mut random);
    let millis = random.below(20_000);
    let options =
        Options { seed, budget: millis.is_multiple_of(2).then(|| Duration::from_millis(millis)), goal: Goal::Exit };
    let mut now = Time::ZERO;
    let mut machine = Machine::new(table, Vec::new(), options, now);
    let mut halts = 0;

    for _ in 0..random.below(300) {
        if random.chance(60) {
            now += Duration::from_micros(random.below(40_000_000));
        }
        machine.handle(now, event(&mut random));

        let mut actions = 0;
        while let Some(action) = machine.next(now) {
            actions += 1;
            if actions > 2_000 {
                return Err(format!("one event led to 2,000 actions; the last: {action:?}"));
            }

            // Most spawns and sweeps get the answer that the state machine needs; some get none.
            match action {
                Action::Spawn { unit, role } if random.chance(90) => {
                    let outcome = if random.chance(80) { Ok(pid(&mut random)) } else { Err(Errno(libc::EAGAIN)) };
                    machine.handle(now, Event::Spawned { unit, role, outcome });
                }
                Action::Sweep { .. } if random.chance(90) => {
                    machine.handle(now, Event::Swept { left: random.below(3) as usize });
                }
                Action::FindLeftovers { unit, .. } if random.chance(90) => {
                    let named = NewMainProcess { pid: pid(&mut random), group: pid(&mut random) };
                    let new_main = random.chance(10).then_some(named);
                    machine.handle(now, Event::LeftoversFound { unit, left: random.chance(50), new_main });
                }
                Action::Halt(_) => halts += 1,
                Action::Spawn { .. }
                | Action::Signal { .. }
                | Action::KillCgroup { .. }
                | Action::FindLeftovers { .. }
                | Action::TerminateLeftovers { .. }
                | Action::KillLeftovers { .. }
                | Action::Sweep { .. }
                | Action::Forget { .. }
                | Action::CloseLogs
                | Action::Log(..) => {}
            }
        }

        if let Some(found) = machine.missed_change(now) {
            return Err(found);
        }
        save_and_restore(&mut machine, &mut random)?;
        if halts > 1 {
            return Err("it halted twice".into());
        }
        if machine.deadline().is_some_and(|deadline| deadline <= now) {
            return Err(format!("a deadline that passed is still asked for: {:?}", machine.views(now)));
        }
    }

    for view in machine.views(now) {
        let count = view.history.transitions().len();
        if count > MAX_TRANSITIONS || view.history.transitions().last().is_some_and(|one| one.state != view.state) {
            return Err(format!("a history of {count} transitions that ends elsewhere: {view:?}"));
        }
    }
    Ok(())
}

/// With a probability of 1 in 200, saves and restores the state machine. A snapshot rejects some of these random
/// states, such as an invalid pid or two units with one process. If it accepts the state, the restored machine must be
/// the same.
fn save_and_restore(machine: &mut Machine, random: &mut RandomSource) -> Result<(), String> {
    if random.below(200) != 0 {
        return Ok(());
    }
    let mut text = String::new();
    let mut again = String::new();
    machine.write(&mut text);
    if let Ok(mut copy) = Snapshot::parse(&text)?.machine(machine.table().clone()) {
        copy.write(&mut again);
        if text != again {
            return Err(format!("the copy is another one:\n{text}\n{again}"));
        }
    }
    Ok(())
}

const ROLES: [Role; 4] = [Role::Main, Role::Stop, Role::Finish, Role::Probe];

/// A random pid from -1 to 10.
fn pid(random: &mut RandomSource) -> Pid {
    Pid(random.below(12) as i32 - 1)
}

/// The id of a unit, which exists in most cases.
fn unit(random: &mut RandomSource) -> UnitId {
    UnitId(if random.chance(95) { random.below(10) as u16 } else { random.number() as u16 })
}

fn event(random: &mut RandomSource) -> Event {
    match random.below(14) {
        0 => Event::Spawned { unit: unit(random), role: random.pick(&ROLES), outcome: Ok(pid(random)) },
        1 => Event::Spawned { unit: unit(random), role: random.pick(&ROLES), outcome: Err(Errno(libc::ENOMEM)) },
        2 if random.chance(50) => Event::Newline { pid: pid(random) },
        2 => Event::Forwarded(Signal(random.number() as i32)),
        3 => Event::Execed { pid: pid(random) },
        4 => Event::ExecFailed { pid: pid(random), error: spawn_error(random) },
        5..8 => {
            let signal = Signal(random.number() as i32);
            let how = random.pick(&[
                ExitReason::Code(0),
                ExitReason::Code(78),
                ExitReason::Lost,
                ExitReason::Signal { signal, core: true },
                ExitReason::OutOfMemory,
            ]);
            Event::Exited { pid: pid(random), how }
        }
        8 | 9 => {
            let notices = vec![
                Notice::Status("\u{1b}[2J".into()),
                Notice::ExtendTimeout(Duration::from_nanos(random.number())),
                Notice::Stopping,
                Notice::Reloading,
                Notice::MainPid { pid: pid(random), group: if random.chance(70) { Some(pid(random)) } else { None } },
                if random.chance(50) { Notice::Watchdog } else { Notice::WatchdogTrigger },
                Notice::WatchdogSpan(Duration::from_nanos(random.number() >> random.below(64))),
                Notice::Ready,
            ];
            Event::Notify { unit: unit(random), pid: pid(random), kin: random.chance(20), notices }
        }
        10 => Event::Request(Request {
            unit: unit(random),
            wish: random.pick(&[Operation::Start, Operation::Stop, Operation::Restart, Operation::Reload]),
        }),
        11 if random.chance(10) => {
            Event::Shutdown(random.pick(&[Goal::Exit, Goal::Halt, Goal::Reboot, Goal::PowerOff]))
        }
        11 if random.chance(10) => Event::Hurry,
        11 if random.chance(20) => Event::RuntimeWaits,
        11 if random.chance(3) => Event::ShutdownWith(random.number() as u8),
        11 => Event::Kill { unit: unit(random), signal: Signal(random.below(64) as i32 + 1) },
        12 => Event::Swept { left: random.below(3) as usize },
        _ => Event::Tick,
    }
}

/// A failure before `exec`, with values that need not make sense together.
fn spawn_error(random: &mut RandomSource) -> SpawnError {
    let errno = if random.chance(50) { 0 } else { random.number() as i32 };
    SpawnError {
        stage: Stage::from_number(random.below(19) as i32),
        errno: Errno(errno),
        detail: random.number() as u32,
        runner: None,
    }
}
