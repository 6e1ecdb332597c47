//! Finds the result of a request by comparing the status documents before and after it.

use units::control::{Status, UnitStatus};
use units::unit::{Operation, UnitState};

/// The progress of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// PID 1 has not read it yet.
    Sent,
    /// PID 1 has accepted it and is still working on it.
    Accepted,
    /// It is finished; the text is the state and the pid of the unit.
    Done(String),
    /// It was refused, or will not succeed soon; the text is the reason and what follows.
    Failed(String),
}

/// The progress of the request `operation` for `unit` according to `status`. `before` is the number of requests that
/// the unit had received when this one was sent.
pub fn outcome(operation: Operation, unit: &str, before: u64, status: &Status) -> Outcome {
    let Some(unit) = status.units.iter().find(|known| known.name == unit) else {
        return Outcome::Failed("it was removed from the unit table; ask again".to_owned());
    };
    if unit.requests <= before {
        return Outcome::Sent;
    }
    if let Some(refusal) = &unit.refusal {
        return Outcome::Failed(format!("{refusal}; nothing was changed"));
    }

    use UnitState::{Backoff, Done, Failed, Off, Skipped, Starting, Stopping, Stuck, Up, Waiting};
    match (operation, unit.state, unit.pending) {
        (Operation::Reload, Up, Some(Operation::Reload)) => Outcome::Accepted,
        // PID 1 sends the reload signal in the same turn in which it accepts the request. Most units do not report the
        // end of their reload.
        (Operation::Reload, _, _) => Outcome::Done(done(unit)),
        (_, Stuck, _) => Outcome::Failed(format!("{}; it is left alone", state_reason(unit))),
        (Operation::Stop, Off, None) => match &unit.stop_failed {
            Some(cause) => Outcome::Failed(format!("it is off, but its stop command failed: {cause}")),
            None => Outcome::Done(done(unit)),
        },
        (Operation::Stop, Stopping, _) | (Operation::Stop, _, Some(Operation::Stop)) => Outcome::Accepted,
        (Operation::Stop, _, _) => Outcome::Failed("a start was asked for meanwhile; ask again".to_owned()),
        (Operation::Start | Operation::Restart, _, Some(Operation::Stop))
        | (Operation::Start | Operation::Restart, Off, None) => {
            Outcome::Failed("a stop was asked for meanwhile; ask again".to_owned())
        }
        (Operation::Start | Operation::Restart, Failed, _) => {
            Outcome::Failed(format!("{}; it is not tried again", state_reason(unit)))
        }
        (Operation::Start | Operation::Restart, Backoff, _) => Outcome::Failed(state_reason(unit)),
        (Operation::Start | Operation::Restart, Up | Done, None) => Outcome::Done(done(unit)),
        (Operation::Start | Operation::Restart, _, _) if status.goal.is_some() => {
            Outcome::Failed("the node is shutting down; nothing starts any more".to_owned())
        }
        (Operation::Start | Operation::Restart, Off | Skipped | Waiting | Starting | Up | Done | Stopping, _) => {
            Outcome::Accepted
        }
    }
}

/// The state of `unit`, with its pid if it has one.
fn done(unit: &UnitStatus) -> String {
    match unit.pid {
        Some(pid) => format!("{} (pid {pid})", unit.state),
        None => unit.state.to_string(),
    }
}

/// The reason for the state of `unit`, or the state if there is no reason.
pub fn state_reason(unit: &UnitStatus) -> String {
    match unit.why.as_deref() {
        Some(why) => why.to_owned(),
        None => format!("it is {}", unit.state),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use units::control::{Status, UnitStatus};
    use units::unit::{Operation, UnitState};

    fn status(state: &str, pending: Option<&str>, requests: u64) -> Status {
        let unit = UnitStatus {
            name: "web".into(),
            state: UnitState::named(state).unwrap(),
            why: (state == "backoff").then(|| "it exited with status 1; again in 2 s".into()),
            pid: (state == "up").then_some(7),
            requests,
            pending: pending.and_then(Operation::named),
            ..UnitStatus::default()
        };
        Status { phase: "running".into(), units: vec![unit], ..Status::default() }
    }

    #[test]
    fn each_state_has_an_outcome_for_each_operation() {
        let failed = |why: &str| Outcome::Failed(why.to_owned());
        let done = |what: &str| Outcome::Done(what.to_owned());
        let stopped = || failed("a stop was asked for meanwhile; ask again");

        for (operation, state, pending, expected) in [
            (Operation::Start, "waiting", None, Outcome::Accepted),
            (Operation::Start, "starting", None, Outcome::Accepted),
            (Operation::Start, "up", None, done("up (pid 7)")),
            (Operation::Start, "done", None, done("done")),
            (Operation::Start, "backoff", None, failed("it exited with status 1; again in 2 s")),
            (Operation::Start, "failed", None, failed("it is failed; it is not tried again")),
            (Operation::Start, "stopping", None, Outcome::Accepted),
            (Operation::Start, "off", Some("start"), Outcome::Accepted),
            (Operation::Start, "off", None, stopped()),
            (Operation::Start, "up", Some("stop"), stopped()),
            (Operation::Restart, "up", Some("restart"), Outcome::Accepted),
            (Operation::Restart, "stopping", Some("restart"), Outcome::Accepted),
            (Operation::Restart, "starting", None, Outcome::Accepted),
            (Operation::Restart, "up", None, done("up (pid 7)")),
            (Operation::Restart, "stuck", Some("restart"), failed("it is stuck; it is left alone")),
            (Operation::Reload, "up", Some("reload"), Outcome::Accepted),
            (Operation::Reload, "up", None, done("up (pid 7)")),
            (Operation::Reload, "backoff", None, done("backoff")),
            (Operation::Stop, "up", Some("stop"), Outcome::Accepted),
            (Operation::Stop, "stopping", Some("stop"), Outcome::Accepted),
            (Operation::Stop, "off", None, done("off")),
            (Operation::Stop, "stuck", Some("stop"), failed("it is stuck; it is left alone")),
            (Operation::Stop, "up", None, failed("a start was asked for meanwhile; ask again")),
        ] {
            let status = status(state, pending, 1);
            assert_eq!(outcome(operation, "web", 0, &status), expected, "{operation:?} {state} {pending:?}");
            assert_eq!(outcome(operation, "web", 1, &status), Outcome::Sent, "{operation:?} {state} {pending:?}");
        }
    }

    #[test]
    fn a_shutdown_a_removed_unit_or_a_refusal_fails_the_request() {
        let failed = |why: &str| Outcome::Failed(why.to_owned());
        let mut status = status("waiting", None, 3);
        status.goal = Some("exit".into());
        assert_eq!(
            outcome(Operation::Start, "web", 2, &status),
            failed("the node is shutting down; nothing starts any more")
        );
        assert_eq!(
            outcome(Operation::Start, "gone", 2, &status),
            failed("it was removed from the unit table; ask again")
        );

        for unit in &mut status.units {
            unit.refusal = Some("its `when` does not hold".into());
        }
        assert_eq!(
            outcome(Operation::Stop, "web", 2, &status),
            failed("its `when` does not hold; nothing was changed")
        );
    }

    #[test]
    fn a_stop_fails_if_the_stop_command_failed() {
        let mut status = status("off", None, 1);
        status.units[0].stop_failed = Some("it exited with status 1".into());
        let why = "it is off, but its stop command failed: it exited with status 1";
        assert_eq!(outcome(Operation::Stop, "web", 0, &status), Outcome::Failed(why.to_owned()));
    }
}
