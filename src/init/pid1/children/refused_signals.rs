//! Reports that the kernel refuses our signals, as it does to root without `CAP_KILL` for a process of another user.

use std::sync::atomic::{AtomicBool, Ordering};

use sys::Errno;
use units::unit::{Pid, messages};

static HAS_OCCURRED: AtomicBool = AtomicBool::new(false);

/// Takes the `result` of a signal to the process or group `pid`, and logs the first refusal. ESRCH is not an error: the
/// target is gone.
pub fn report(pid: i32, result: Result<(), Errno>) {
    if result == Err(Errno::EPERM) && !HAS_OCCURRED.swap(true, Ordering::Relaxed) {
        log::error!("{}", messages::signal_refused(Pid(pid)));
    }
}

/// Whether any signal was refused.
pub fn has_occurred() -> bool {
    HAS_OCCURRED.load(Ordering::Relaxed)
}
