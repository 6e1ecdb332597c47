//! Exponential backoff with jitter between the starts of a unit.

use std::time::Duration;

use crate::unit::table::Backoff;
use base::{rng, text};

/// After this uptime, or twice the last delay if that is longer, a unit has recovered: its failures are forgotten.
pub const RECOVERED_AFTER: Duration = Duration::from_secs(60);

/// A unit that exits successfully after at least this time has not failed, and restarts at once. One that exits sooner
/// counts as failed, since it would otherwise restart in a tight loop.
pub const MIN_SUCCESSFUL_RUN: Duration = Duration::from_secs(1);

impl Backoff {
    /// The time from a start to the next one after `failures` failures in a row (1 and up): `first` doubled for each
    /// further failure, at most `cap`, and then up to an eighth more or less, so that a fleet does not restart in step.
    /// The jitter is a hash of its arguments: the same node, unit and count give the same delay. Never zero.
    pub fn delay(&self, failures: u32, seed: u64, name: &str) -> Duration {
        let doublings = failures.saturating_sub(1).min(31);
        let without_jitter = self.first.saturating_mul(1 << doublings).min(self.cap);
        let jitter_step = hash(seed, name, failures) % 1024;
        let nanos = without_jitter.as_nanos().min(u128::from(u64::MAX)) as u64;
        // `spread` is up to a quarter of the delay (1024 / 4096), and is added to seven eighths of it.
        let spread = u128::from(nanos) * u128::from(jitter_step) / 4096;
        let jittered = (nanos - nanos / 8).saturating_add(u64::try_from(spread).unwrap_or(u64::MAX));
        Duration::from_nanos(jittered.max(1_000_000))
    }
}

/// FNV-1a of the arguments, then the mixer of SplitMix64, so that similar arguments give unrelated results.
fn hash(seed: u64, name: &str, failures: u32) -> u64 {
    let bytes = seed.to_le_bytes().into_iter().chain(name.bytes()).chain(failures.to_le_bytes());
    rng::mix(text::hash(bytes))
}

#[cfg(test)]
mod tests {

    use crate::unit::table::Backoff;

    #[test]
    fn doubles_to_the_cap_within_an_eighth() {
        let backoff = Backoff::default();
        for (failures, plain) in [(1, 250), (2, 500), (3, 1000), (7, 16_000), (8, 30_000), (40, 30_000)] {
            for seed in 0..200 {
                let delay = backoff.delay(failures, seed, "gossip").as_secs_f64() * 1000.0;
                let ratio = delay / f64::from(plain);
                assert!((0.874..=1.126).contains(&ratio), "{failures} failures, seed {seed}: {delay} ms");
            }
        }
    }

    #[test]
    fn the_jitter_is_deterministic_and_differs_between_seeds() {
        let backoff = Backoff::default();
        assert_eq!(backoff.delay(3, 1, "k3s"), backoff.delay(3, 1, "k3s"));
        let distinct: std::collections::BTreeSet<_> = (0..50).map(|seed| backoff.delay(3, seed, "k3s")).collect();
        assert!(distinct.len() > 40, "{}", distinct.len());
    }
}
