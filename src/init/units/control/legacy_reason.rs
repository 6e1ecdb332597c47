//! Derives the reason for a unit's state from the text `why`, for the status of a PID 1 that writes no `reason`. Such
//! an older PID 1 still runs between the installation of new programs and `initctl reexec`, or in an older container.

use crate::unit::Reason;

/// The beginnings of the texts that these versions write, for each reason on which a program acts.
const TEXTS: [(&str, Reason); 12] = [
    ("switched off in the table", Reason::Disabled),
    ("its stop command runs", Reason::StopCommand),
    ("its finish command runs", Reason::FinishCommand),
    ("its finish command was killed", Reason::FinishKilled),
    ("it was killed by", Reason::Exited),
    ("it was killed", Reason::Killed),
    ("no process could be made", Reason::ForkFailed),
    ("it was not ready within", Reason::StartTimeout),
    ("it was not done within", Reason::StartTimeout),
    ("it sent no WATCHDOG=1 for", Reason::Watchdog),
    ("it asked for its end (WATCHDOG=trigger)", Reason::Watchdog),
    ("gave up after", Reason::GaveUp),
];

/// The reason that `why` states, if a program acts on it.
pub(super) fn parse(why: &str) -> Option<Reason> {
    TEXTS.iter().find(|(text, _)| why.starts_with(text)).map(|(_, reason)| *reason)
}
