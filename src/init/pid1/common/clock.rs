//! The clock of the state machine.

use base::Time;
use sys::clock;

/// The time since boot, suspend included.
pub(crate) fn time() -> Time {
    Time::from_nanos(clock::boottime())
}
