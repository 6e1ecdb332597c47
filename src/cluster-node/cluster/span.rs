//! Arithmetic on spans in whole milliseconds, the resolution of the clocks of this crate. A deadline between two
//! milliseconds would wake the caller before it is due.

use std::time::Duration;

pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn times(span: Duration, factor: u64) -> Duration {
    Duration::from_millis(millis(span).saturating_mul(factor))
}

/// `span` divided by `divisor`, rounded down.
pub(crate) fn divided(span: Duration, divisor: u64) -> Duration {
    Duration::from_millis(millis(span).checked_div(divisor).unwrap_or(u64::MAX))
}
