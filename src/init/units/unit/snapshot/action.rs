//! The pending actions in a snapshot.

use super::codec::{Codec, Record, record};
use crate::unit::{Action, Level, Pid, Role, SignalScope, Target, UnitId, Verdict};
use base::signal::Signal;

record! {
    Verdict { goal: required "goal", status: required "status", }
}

/// Implemented without `choice!`, since the word also depends on the target of the signal.
impl Record for Action {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        let word = match self {
            Action::Spawn { .. } => "spawn",
            Action::Signal { target: Target::Process(_), .. } => "signal",
            // An older program does not know `joined`. It takes the pid for a group leader, finds no such group, and so
            // signals only the process.
            Action::Signal { target: Target::Group(_) | Target::Joined { .. }, .. } => "signal-group",
            Action::KillCgroup { .. } => "kill-cgroup",
            Action::FindLeftovers { .. } => "look",
            Action::TerminateLeftovers { .. } => "terminate-rest",
            Action::KillLeftovers { .. } => "kill-rest",
            Action::Sweep { .. } => "sweep",
            Action::Forget { .. } => "forget",
            Action::CloseLogs => "close-logs",
            Action::Log(..) => "say",
            Action::Halt(_) => "halt",
        };

        // When reading, the word selects the variant. Its fields are placeholders until the `match` below reads them.
        if let Some(read) = codec.tag("is", word) {
            let unit = UnitId::default();
            let pid = Pid::default();
            let group = Pid::default();
            let signal = Signal::default();
            *self = match read {
                "spawn" => Action::Spawn { unit, role: Role::default() },
                "signal" => Action::Signal { target: Target::Process(pid), signal },
                "signal-group" => Action::Signal { target: Target::Group(group), signal },
                "kill-cgroup" => Action::KillCgroup { unit },
                "look" => Action::FindLeftovers { unit, group, scope: SignalScope::default() },
                "terminate-rest" => Action::TerminateLeftovers { unit: NO_UNIT, group },
                "kill-rest" => Action::KillLeftovers { unit: NO_UNIT, group },
                "sweep" => Action::Sweep { signal },
                "forget" => Action::Forget { unit },
                "close-logs" => Action::CloseLogs,
                "say" => Action::Log(Level::default(), String::new()),
                "halt" => Action::Halt(Verdict::default()),
                _ => return codec.invalid("is"),
            };
        }

        match self {
            Action::Spawn { unit, role } => {
                unit.visit(codec);
                codec.required("role", role);
            }
            Action::Signal { target, signal } => {
                let (Target::Process(mut pid) | Target::Group(mut pid) | Target::Joined { mut pid, .. }) = *target;
                let mut joined = if let Target::Joined { group, .. } = target { Some(*group) } else { None };
                codec.required("pid", &mut pid);
                codec.defaulted("joined", &mut joined);
                codec.required("signal", signal);
                *target = match (joined, &target) {
                    (Some(group), _) => Target::Joined { pid, group },
                    (None, Target::Process(_)) => Target::Process(pid),
                    (None, _) => Target::Group(pid),
                };
            }
            Action::FindLeftovers { unit, group, scope } => {
                unit.visit(codec);
                codec.required("pid", group);
                scope.visit(codec);
            }
            Action::TerminateLeftovers { unit, group } | Action::KillLeftovers { unit, group } => {
                // Snapshots of older programs do not have the unit.
                if *unit != NO_UNIT || codec.has("unit") {
                    unit.visit(codec);
                }
                codec.required("pid", group);
            }
            Action::Sweep { signal } => codec.required("signal", signal),
            Action::KillCgroup { unit } | Action::Forget { unit } => unit.visit(codec),
            Action::CloseLogs => {}
            Action::Log(level, text) => {
                codec.required("level", level);
                codec.required("text", text);
            }
            Action::Halt(verdict) => verdict.visit(codec),
        }
    }
}

/// Stands for the unit in a snapshot of an older program, which does not name it.
const NO_UNIT: UnitId = UnitId(u16::MAX);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::Table;
    use crate::unit::event::{Action, Target};
    use crate::unit::snapshot::codec::{Codec, parse};

    #[test]
    fn each_signal_target_survives_a_round_trip() {
        let pid = Pid(7);
        let group = Pid(5);
        let units = Table::default();
        for target in [Target::Process(pid), Target::Group(pid), Target::Joined { pid, group }] {
            let mut before = Action::Signal { target, signal: Signal(libc::SIGTERM) };
            let mut text = String::new();
            before.visit(&mut Codec::write(&mut text, &units));
            assert_eq!(parse(&text, &units), Ok(before), "{text}");
        }
    }
}
