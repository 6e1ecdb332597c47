//! The restart policy: decides what follows when a unit exits without a stop request.

use super::state::{DownReason, Policy};
use crate::unit::{Errno, ExitReason, Kind, Ready, Restart, SpawnError, Stage, Unit};

/// The program is missing, but its disk may be mounted later. Retries use the longest delay.
const MISSING_PROGRAM_ERRNOS: [Errno; 3] = [Errno(libc::ENOENT), Errno(libc::EACCES), Errno(libc::ENOTDIR)];
/// Transient errors, mostly resource shortages.
const TRANSIENT_ERRNOS: [Errno; 8] = [
    Errno(libc::EINTR),
    Errno(libc::EIO),
    Errno(libc::EAGAIN),
    Errno(libc::ENOMEM),
    Errno(libc::ENFILE),
    Errno(libc::EMFILE),
    Errno(libc::ETXTBSY),
    Errno(libc::ENOSPC),
];
/// The call is forbidden or unknown.
const LASTING_ERRNOS: [Errno; 5] =
    [Errno(libc::EPERM), Errno(libc::EACCES), Errno(libc::EINVAL), Errno(libc::ENOSYS), Errno(libc::EOPNOTSUPP)];

impl Errno {
    /// Whether a fork that has failed with this error would fail again, however long it waits.
    pub fn is_lasting(self) -> bool {
        LASTING_ERRNOS.contains(&self)
    }
}

/// Whether a quick retry is useless, because an operator must fix the cause. In the steps before exec, every failure is
/// of that kind, except a resource shortage.
pub(crate) fn needs_operator(error: &SpawnError) -> bool {
    if error.stage == Stage::Exec {
        MISSING_PROGRAM_ERRNOS.contains(&error.errno)
    } else {
        !TRANSIENT_ERRNOS.contains(&error.errno)
    }
}

/// Whether the cause was a resource shortage. That delays a unit, but does not count for `give-up`.
pub(crate) fn is_resource_shortage(why: &DownReason) -> bool {
    match why {
        DownReason::Fork(errno) => !errno.is_lasting(),
        DownReason::Exec(error) => TRANSIENT_ERRNOS.contains(&error.errno),
        DownReason::Ended(_)
        | DownReason::EarlyEnd(_)
        | DownReason::StartTimeout(_)
        | DownReason::Watchdog(_)
        | DownReason::Lingered(_)
        | DownReason::Unhealthy(_)
        | DownReason::GaveUp { .. } => false,
    }
}

/// Decides by the keys of `unit` what follows this exit. `was_ready`: the unit was ready before.
pub(crate) fn policy(unit: &Unit, how: ExitReason, was_ready: bool) -> Policy {
    let succeeded = unit.succeeded(how);
    let executed = unit.ready == Ready::Exec && matches!(how, ExitReason::Code(_));
    match (unit.kind, unit.restart) {
        _ if unit.permanent(how) => Policy::Fail,
        (Kind::Oneshot, _) if succeeded => Policy::Done,
        // A successful exit status implies that exec worked, even if the exec pipe was not read yet. A signal does not.
        (_, Restart::Never) if succeeded && (was_ready || executed) => Policy::Done,
        (_, Restart::Never) => Policy::Fail,
        (Kind::Oneshot, Restart::Always | Restart::OnFailure) => Policy::Retry,
        (Kind::Service, Restart::OnFailure) if succeeded && was_ready => Policy::Done,
        (Kind::Service, Restart::Always | Restart::OnFailure) => Policy::Retry,
    }
}
