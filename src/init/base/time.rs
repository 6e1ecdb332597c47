//! Points in time, with a type for each clock. A span is a [`Duration`].
//!
//! Simulations create any value that they need, which is impossible with a `std::time::Instant`. Arithmetic saturates.
//! Neither type implements `Serialize`: a stored field names its unit, by [`seconds`] or [`millis`].

use std::collections::BTreeMap;
use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

/// The time since the boot, on a clock that only goes forward. It is `CLOCK_BOOTTIME`, which also counts while the
/// machine is suspended. It has no meaning in another boot, or on another host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(u64);

impl Time {
    pub const ZERO: Time = Time(0);
    /// Later than any deadline.
    pub const MAX: Time = Time(u64::MAX);

    pub const fn from_nanos(nanos: u64) -> Time {
        Time(nanos)
    }

    pub const fn from_millis(millis: u64) -> Time {
        Time(millis.saturating_mul(1_000_000))
    }

    pub const fn from_secs(secs: u64) -> Time {
        Time(secs.saturating_mul(1_000_000_000))
    }

    pub const fn nanos(self) -> u64 {
        self.0
    }

    pub const fn millis(self) -> u64 {
        self.0 / 1_000_000
    }

    pub const fn secs(self) -> u64 {
        self.0 / 1_000_000_000
    }

    /// The time since `earlier`; zero if that is not earlier.
    pub fn since(self, earlier: Time) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

fn saturating_nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

impl Add<Duration> for Time {
    type Output = Time;

    fn add(self, span: Duration) -> Time {
        Time(self.0.saturating_add(saturating_nanos(span)))
    }
}

impl AddAssign<Duration> for Time {
    fn add_assign(&mut self, span: Duration) {
        *self = *self + span;
    }
}

impl Sub<Duration> for Time {
    type Output = Time;

    fn sub(self, span: Duration) -> Time {
        Time(self.0.saturating_sub(saturating_nanos(span)))
    }
}

/// The time on the wall clock, since 1970. It jumps in both directions when the clock is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixTime(Duration);

impl UnixTime {
    pub const EPOCH: UnixTime = UnixTime(Duration::ZERO);
    pub const MAX: UnixTime = UnixTime(Duration::MAX);

    pub const fn from_millis(millis: u64) -> UnixTime {
        UnixTime(Duration::from_millis(millis))
    }

    pub const fn from_secs(secs: u64) -> UnixTime {
        UnixTime(Duration::from_secs(secs))
    }

    pub fn millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }

    pub const fn secs(self) -> u64 {
        self.0.as_secs()
    }

    /// The time since `earlier`; zero if that is not earlier.
    pub const fn since(self, earlier: UnixTime) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// The distance in either direction. A timeout that uses it also ends after the clock was set back.
    pub const fn abs_diff(self, other: UnixTime) -> Duration {
        self.0.abs_diff(other.0)
    }
}

impl Add<Duration> for UnixTime {
    type Output = UnixTime;

    fn add(self, span: Duration) -> UnixTime {
        UnixTime(self.0.saturating_add(span))
    }
}

impl AddAssign<Duration> for UnixTime {
    fn add_assign(&mut self, span: Duration) {
        *self = *self + span;
    }
}

impl Sub<Duration> for UnixTime {
    type Output = UnixTime;

    fn sub(self, span: Duration) -> UnixTime {
        UnixTime(self.0.saturating_sub(span))
    }
}

/// A time, a span or a collection of them that is serialized as whole numbers of a unit, such as seconds.
pub trait Counted {
    type Count;

    fn count(&self, unit: Duration) -> Self::Count;
    fn from_count(count: Self::Count, unit: Duration) -> Self;
}

impl Counted for Duration {
    type Count = u64;

    fn count(&self, unit: Duration) -> u64 {
        let count = self.as_nanos().checked_div(unit.as_nanos());
        count.and_then(|count| u64::try_from(count).ok()).unwrap_or(u64::MAX)
    }

    fn from_count(count: u64, unit: Duration) -> Duration {
        let nanos = unit.as_nanos().saturating_mul(count.into());
        Duration::from_nanos_u128(nanos.min(Duration::MAX.as_nanos()))
    }
}

impl Counted for Time {
    type Count = u64;

    /// [`Time::MAX`] is the largest number in every unit.
    fn count(&self, unit: Duration) -> u64 {
        if *self == Time::MAX { u64::MAX } else { self.since(Time::ZERO).count(unit) }
    }

    fn from_count(count: u64, unit: Duration) -> Time {
        Time::ZERO + Duration::from_count(count, unit)
    }
}

impl Counted for UnixTime {
    type Count = u64;

    fn count(&self, unit: Duration) -> u64 {
        self.0.count(unit)
    }

    fn from_count(count: u64, unit: Duration) -> UnixTime {
        UnixTime(Duration::from_count(count, unit))
    }
}

impl<T: Counted> Counted for Option<T> {
    type Count = Option<T::Count>;

    fn count(&self, unit: Duration) -> Self::Count {
        self.as_ref().map(|value| value.count(unit))
    }

    fn from_count(count: Self::Count, unit: Duration) -> Self {
        count.map(|count| T::from_count(count, unit))
    }
}

impl<T: Counted> Counted for Vec<T> {
    type Count = Vec<T::Count>;

    fn count(&self, unit: Duration) -> Self::Count {
        self.iter().map(|value| value.count(unit)).collect()
    }

    fn from_count(counts: Self::Count, unit: Duration) -> Self {
        counts.into_iter().map(|count| T::from_count(count, unit)).collect()
    }
}

impl<K: Clone + Ord, T: Counted> Counted for BTreeMap<K, T> {
    type Count = BTreeMap<K, T::Count>;

    fn count(&self, unit: Duration) -> Self::Count {
        self.iter().map(|(key, value)| (key.clone(), value.count(unit))).collect()
    }

    fn from_count(counts: Self::Count, unit: Duration) -> Self {
        counts.into_iter().map(|(key, count)| (key, T::from_count(count, unit))).collect()
    }
}

macro_rules! stored_unit {
    ($(#[$doc:meta])* $name:ident = $unit:expr) => {
        $(#[$doc])*
        pub mod $name {
            use std::time::Duration;

            use serde::{Deserialize, Deserializer, Serialize, Serializer};

            use super::Counted;

            pub fn serialize<T: Counted<Count: Serialize>, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
                value.count($unit).serialize(to)
            }

            pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
            where
                T: Counted<Count: Deserialize<'de>>,
                D: Deserializer<'de>,
            {
                T::Count::deserialize(from).map(|count| T::from_count(count, $unit))
            }
        }
    };
}

stored_unit! {
    /// For `#[serde(with = "base::time::seconds")]`. An `Option` also needs `default`, or serde requires the field.
    seconds = Duration::from_secs(1)
}

stored_unit! {
    /// Like [`seconds`], in milliseconds.
    millis = Duration::from_millis(1)
}

#[cfg(test)]
mod tests {
    use super::{Counted, Duration, Time, UnixTime};

    #[test]
    fn a_count_survives_the_round_trip_through_each_type() {
        for unit in [Duration::from_secs(1), Duration::from_millis(1)] {
            for count in [0, 1, 999, 1_798_761_600, u64::MAX] {
                assert_eq!(Duration::from_count(count, unit).count(unit), count);
                assert_eq!(UnixTime::from_count(count, unit).count(unit), count);
                assert_eq!(Time::from_count(count, unit).count(unit), count);
            }
        }
    }

    #[test]
    fn arithmetic_saturates() {
        let second = Duration::from_secs(1);
        assert_eq!(Time::MAX + second, Time::MAX);
        assert_eq!(Time::ZERO - second, Time::ZERO);
        assert_eq!(UnixTime::MAX + second, UnixTime::MAX);
        assert_eq!(UnixTime::EPOCH.since(UnixTime::from_secs(1)), Duration::ZERO);
    }
}
