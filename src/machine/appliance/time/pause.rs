//! Detects a pause of a virtual machine. All of the kernel's clocks stand still during a pause, but QEMU's hardware clock
//! runs on.

use std::time::Duration;

use base::{Time, UnixTime};

/// A smaller change between two samples may come from rounding, since the hardware clock counts whole seconds.
const MAX_NOISE_SECS: u64 = 3;

/// The clocks at one moment, in whole seconds.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub since_boot: Time,
    /// The system clock.
    pub system: UnixTime,
    /// The hardware clock, if the machine has one.
    pub hardware: Option<UnixTime>,
}

impl Sample {
    fn boot_time(self) -> UnixTime {
        self.system - self.since_boot.since(Time::ZERO)
    }

    /// The seconds by which the hardware clock is ahead; negative if it is behind.
    fn lead(self) -> Option<i64> {
        self.hardware?.secs().checked_signed_diff(self.system.secs())
    }
}

/// What has happened to the system clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Jump {
    /// A program has set it.
    Stepped,
    /// It has fallen behind the hardware clock since the last sample.
    Paused,
    /// It is still behind by this time at the next sample, so the hardware clock was not just misread.
    Behind(Duration),
}

/// Compares the samples. Only a sudden change counts, because a hardware clock drifts, and may show a local time.
#[derive(Debug)]
pub struct Detector {
    last: Option<Sample>,
    /// The lead of the hardware clock before any pause.
    usual_lead: Option<i64>,
}

impl Detector {
    /// Takes the clocks of `sample` as right.
    pub fn new(sample: Option<Sample>) -> Detector {
        Detector { last: sample, usual_lead: sample.and_then(Sample::lead) }
    }

    pub fn observe(&mut self, sample: Sample) -> Option<Jump> {
        let last = self.last.replace(sample)?;
        // The computed time of the boot changes only if the system clock is set.
        if last.boot_time().abs_diff(sample.boot_time()).as_secs() > MAX_NOISE_SECS {
            self.usual_lead = None;
            return Some(Jump::Stepped);
        }

        let lead = sample.lead()?;
        let is_steady = last.lead().is_some_and(|last| last.abs_diff(lead) <= MAX_NOISE_SECS);
        // The seconds that the system clock has lost against the hardware clock.
        let lost = match self.usual_lead {
            Some(usual) if lead > usual => lead.saturating_sub(usual).unsigned_abs(),
            _ => 0,
        };
        // If the two clocks agree now, the hardware clock was set from the system clock, and there was no pause.
        if lost > MAX_NOISE_SECS && lead.unsigned_abs() > MAX_NOISE_SECS {
            return Some(if is_steady { Jump::Behind(Duration::from_secs(lost)) } else { Jump::Paused });
        }
        if is_steady {
            self.usual_lead = Some(lead);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::Jump::{self, Behind, Paused, Stepped};
    use super::{Detector, Duration, Sample, Time, UnixTime};

    /// Each pair is added to the system clock and the hardware clock of one sample.
    fn jumps(offsets: &[(u64, u64)]) -> Vec<Jump> {
        let mut detector = Detector::new(None);
        let observe = |(since_boot, (system, hardware)): (u64, &(u64, u64))| {
            let now = 1_800_000_000 + since_boot;
            detector.observe(Sample {
                since_boot: Time::from_secs(since_boot),
                system: UnixTime::from_secs(now + system),
                hardware: Some(UnixTime::from_secs(now + hardware)),
            })
        };
        (0..).step_by(5).zip(offsets).filter_map(observe).collect()
    }

    #[test]
    fn a_pause_is_measured_in_any_time_zone() {
        for zone in [0, 3600] {
            let before = (0, zone);
            let after = (0, zone + 7200);
            let set = (7200, zone + 7200);
            assert_eq!(
                jumps(&[before, before, after, after, set, set, set]),
                [Paused, Behind(Duration::from_secs(7200)), Stepped]
            );
        }
    }

    #[test]
    fn drift_steps_and_single_misreadings_are_not_lost_time() {
        assert_eq!(jumps(&Vec::from_iter((0..100).map(|drift| (0, drift)))), []);
        assert_eq!(jumps(&[(900, 0), (900, 0), (900, 900), (900, 900)]), [], "hwclock -w");
        assert_eq!(jumps(&[(900, 900), (900, 900), (0, 900), (0, 900), (0, 900)]), [Stepped], "date -s");
        assert_eq!(jumps(&[(0, 0), (0, 0), (0, 900), (0, 0), (0, 0)]), [Paused], "one reading is too late");
        assert_eq!(jumps(&[(0, 900), (0, 900), (0, 0), (0, 900), (0, 900)]), [], "one reading is too early");
    }
}
