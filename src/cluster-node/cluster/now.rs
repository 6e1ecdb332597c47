//! The time, as the state machines of this crate receive it.

use base::{Time, UnixTime};

/// A moment on both clocks of the host, in whole milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    boot: Time,
    unix: UnixTime,
}

impl Now {
    /// From the milliseconds since boot, and since 1970.
    pub const fn from_millis(boot: u64, unix: u64) -> Now {
        Now { boot: Time::from_millis(boot), unix: UnixTime::from_millis(unix) }
    }

    pub const fn boot(self) -> Time {
        self.boot
    }

    pub const fn unix(self) -> UnixTime {
        self.unix
    }

    /// When the host booted, according to the wall clock. It changes when that clock is set.
    pub fn booted(self) -> UnixTime {
        self.unix - self.boot.since(Time::ZERO)
    }

    /// The same moment, rounded down to whole seconds on both clocks, as files store it.
    pub const fn whole_seconds(self) -> Now {
        Now { boot: Time::from_secs(self.boot.secs()), unix: UnixTime::from_secs(self.unix.secs()) }
    }

    /// Whole seconds since 1970, as records and WireGuard count them.
    pub const fn unix_secs(self) -> u64 {
        self.unix.secs()
    }
}
