//! `initctl reexec`: makes PID 1 execute the program that is now at its path, and prints the outcome.

use std::time::{Duration, Instant};

use crate::exit_code::{Error, FAILURE, UNAVAILABLE};
use crate::output::print_ok;
use crate::readers::status_document::Document;
use crate::target::Target;
use base::duration::short;
use base::logging::reason;
use base::text::printable;
use units::control::reexec::TRIAL_RUN_TIMEOUT;
use units::control::status::{Status, UnitStatus};
use units::unit::UnitState;

/// The default of `--wait`: PID 1's timeout for the trial run of the new program, plus 5 s.
pub(crate) const DEFAULT_TIMEOUT: Duration = TRIAL_RUN_TIMEOUT.saturating_add(Duration::from_secs(5));

/// Whether PID 1 replaces `logd` or `jobd` now, or is about to.
fn daemon_is_restarting(status: &Status) -> bool {
    let changes = |unit: &UnitStatus| {
        unit.pending.is_some() || matches!(unit.state, UnitState::Stopping | UnitState::Waiting | UnitState::Starting)
    };
    status.units.iter().any(|unit| ["logd", "jobd"].contains(&unit.name.as_str()) && changes(unit))
}

/// Sends the request, and prints the outcome if it is known before `timeout` has passed. Returns the exit code.
pub(crate) fn reexec(target: &Target, timeout: Duration) -> Result<u8, Error> {
    let document = Document::open(target)?;
    document.probe_or_send(libc::SIGUSR2, "for a re-exec")?;
    let before = document.read()?.status;

    document.send_signal(libc::SIGUSR2, "for a re-exec")?;
    let sent = Instant::now();

    loop {
        let status = document.read()?.status;
        let earlier = &before.renewals;
        let current = &status.renewals;
        if current.refused > earlier.refused {
            let why = current.refusal.as_deref().unwrap_or("unable to upgrade PID 1: it gave no reason; see its log");
            return Err(Error::new(FAILURE, why.to_owned()));
        }

        // The upgrade includes `logd` and `jobd`: wait until the new ones run.
        if current.done > earlier.done && (!daemon_is_restarting(&status) || sent.elapsed() >= timeout) {
            return print_ok(&format!("went on as {}\n", printable(&status.program)));
        }

        let Some(left) = timeout.checked_sub(sent.elapsed()).filter(|left| !left.is_zero()) else {
            let text = format!(
                "unable to tell whether PID 1 was upgraded: no outcome within {}; PID 1 may still do it",
                short(timeout)
            );
            return Err(Error::new(UNAVAILABLE, text));
        };

        let cannot = |error: std::io::Error| {
            Error::new(FAILURE, format!("unable to wait for a change: {}; PID 1 may still do it", reason(&error)))
        };
        document.wait_for_change(Some(left)).map_err(cannot)?;
    }
}
