//! The clocks that PID 1 uses.

use std::time::Duration;

/// 2026-11-01, in seconds since the Unix epoch. A clock that shows an earlier time was never set, because all our
/// programs that store a time were built after that date.
pub const MIN_UNIX_SECONDS: u64 = 1_793_491_200;

/// Nanoseconds since boot (`CLOCK_BOOTTIME`). This clock never goes back, and includes suspended time.
pub fn boottime() -> u64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is a valid timespec to write to. The call cannot fail with this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut now) };
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(nanos)
}

/// Whether an NTP daemon of the host keeps the clock right. A container sees the state of its host.
pub fn is_synchronized() -> bool {
    // SAFETY: all fields of a timex are numbers, and zero is valid for each of them.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: `state` is valid for the call. Its `modes` are 0, so the call only reads.
    let result = unsafe { libc::adjtimex(&raw mut state) };
    result != -1 && result != libc::TIME_ERROR
}

/// The time `span` from now, in nanoseconds since boot.
pub fn deadline_after(span: Duration) -> u64 {
    boottime().saturating_add(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX))
}

/// Reads the time zone for [`local`]. Only for a process without a second thread.
pub fn load_time_zone() {
    unsafe extern "C" {
        fn tzset();
    }
    // SAFETY: no other thread reads the environment or the time zone.
    unsafe { tzset() };
}

/// Converts Unix time in seconds to year, month, day, hour, minute and second of the local time zone, as set by `TZ`
/// or `/etc/localtime`.
pub fn local(seconds: i64) -> [i32; 6] {
    // SAFETY: all fields of a tm are numbers, but for a pointer, and zero is valid for each of them.
    let mut parts: libc::tm = unsafe { std::mem::zeroed() };
    // SAFETY: both are valid for the call. If it fails, `parts` is unchanged.
    unsafe { libc::localtime_r(&raw const seconds, &raw mut parts) };
    [parts.tm_year + 1900, parts.tm_mon + 1, parts.tm_mday, parts.tm_hour, parts.tm_min, parts.tm_sec]
}
