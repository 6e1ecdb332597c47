//! The time, as the state machines of this crate receive it.

use base::{Time, UnixTime};

/// A moment on both clocks of the host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds since boot, including suspend. Setting the clock has no effect on them.
    pub boot_ms: u64,
    /// Milliseconds since 1970. They jump when the clock is set.
    pub unix_ms: u64,
}

impl Now {
    pub const fn boot(self) -> Time {
        Time::from_millis(self.boot_ms)
    }

    pub const fn unix(self) -> UnixTime {
        UnixTime::from_millis(self.unix_ms)
    }

    /// When the host booted, according to the wall clock. It changes when that clock is set.
    pub fn booted(self) -> UnixTime {
        self.unix() - self.boot().since(Time::ZERO)
    }

    /// The same moment, rounded down to whole seconds on both clocks, as files store it.
    pub const fn whole_seconds(self) -> Now {
        Now { boot_ms: self.boot_secs() * 1000, unix_ms: self.unix_secs() * 1000 }
    }

    /// Whole seconds since boot.
    pub const fn boot_secs(self) -> u64 {
        self.boot_ms / 1000
    }

    /// Whole seconds since 1970.
    pub const fn unix_secs(self) -> u64 {
        self.unix_ms / 1000
    }
}
