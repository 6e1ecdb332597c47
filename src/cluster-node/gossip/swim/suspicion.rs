//! A suspicion, which ends sooner the more members confirm it (Lifeguard).

use std::time::Duration;

use crate::Name;
use base::Time;

/// The suspicion that a member is dead, unless it refutes that in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suspicion {
    since: Time,
    min: Duration,
    max: Duration,
    wanted: u32,
    confirmed: u32,
    /// Members whose accusation is counted; cleared once enough have confirmed.
    accusers: Vec<Name>,
}

impl Suspicion {
    /// A suspicion by `accuser` that lasts for `max`, or for `min` once `wanted` others have confirmed it.
    pub fn new(accuser: Name, wanted: u32, min: Duration, max: Duration, now: Time) -> Suspicion {
        Suspicion { since: now, min, max, wanted, confirmed: 0, accusers: vec![accuser] }
    }

    /// Counts a confirmation. Returns whether the confirmation is new. Only a new one is forwarded.
    pub fn confirm(&mut self, from: &Name) -> bool {
        if self.confirmed >= self.wanted || self.accusers.contains(from) {
            return false;
        }
        self.confirmed += 1;
        if self.confirmed < self.wanted {
            self.accusers.push(from.clone());
        } else {
            self.accusers = Vec::new();
        }
        true
    }

    /// The deadline of the suspicion. The first confirmations shorten it the most.
    pub fn until(&self) -> Time {
        if self.wanted == 0 {
            return self.since + self.min;
        }
        // The timeout falls from `max` to `min` with the logarithm of the confirmations, in whole milliseconds.
        let progress = (f64::from(self.confirmed) + 1.0).ln() / (f64::from(self.wanted) + 1.0).ln();
        let min = self.min.as_secs_f64();
        let max = self.max.as_secs_f64();
        let millis = (1000.0 * (max - progress * (max - min))).max(0.0).floor();
        self.since + Duration::from_millis(millis as u64).max(self.min)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Suspicion;
    use base::Time;

    const START: Time = Time::from_nanos(5_000_000_000);

    fn suspicion(wanted: u32) -> Suspicion {
        Suspicion::new("a".into(), wanted, Duration::from_secs(4), Duration::from_secs(24), START)
    }

    fn millis(suspicion: &Suspicion) -> u128 {
        suspicion.until().since(START).as_millis()
    }

    #[test]
    fn each_confirmation_shortens_the_timeout() {
        let mut suspicion = suspicion(3);
        let mut seen = vec![millis(&suspicion)];
        for from in ["b", "c", "d"] {
            assert!(suspicion.confirm(&from.into()));
            seen.push(millis(&suspicion));
        }
        // With c confirmations, the timeout is 24 s - 20 s x ln(c + 1) / ln(4).
        assert_eq!(seen, [24_000, 14_000, 8_150, 4_000]);
    }

    #[test]
    fn only_new_and_wanted_confirmations_count() {
        let mut suspicion = suspicion(2);
        assert!(!suspicion.confirm(&"a".into()));
        assert!(suspicion.confirm(&"b".into()));
        assert!(!suspicion.confirm(&"b".into()));
        assert!(suspicion.confirm(&"c".into()));
        assert!(!suspicion.confirm(&"d".into()));
        assert_eq!(suspicion.confirmed, 2);
        assert_eq!(millis(&suspicion), 4_000);
    }

    #[test]
    fn a_suspicion_without_other_members_is_short() {
        let mut suspicion = suspicion(0);
        assert!(!suspicion.confirm(&"b".into()));
        assert_eq!(millis(&suspicion), 4_000);
    }
}
