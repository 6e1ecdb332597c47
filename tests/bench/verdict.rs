//! Compares the samples of two programs by their medians and spreads. `tests/bench/README.md` states the rule.

/// On a noisy machine, or with fewer than [`RELIABLE_RUNS`], the medians must differ by at least this ratio.
const MIN_NOISY_RATIO: f64 = 1.25;
/// The number of runs below which the spread is unreliable.
const RELIABLE_RUNS: usize = 5;
/// The number of runs below which times are not compared.
const MIN_RUNS: usize = 3;
/// Medians with a smaller ratio count as equal.
const MAX_LEVEL_RATIO: f64 = 1.05;

/// How our program compares with another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Better,
    Worse,
    Level,
    /// The spreads overlap, or there are too few runs.
    Unclear,
}

/// The distribution of one program's runs.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    /// The 10 % quantile.
    pub low: f64,
    pub median: f64,
    /// The 90 % quantile.
    pub high: f64,
    pub runs: usize,
}

impl Spread {
    /// The distribution of these samples.
    pub fn of(samples: &[f64]) -> Spread {
        let mut sorted = samples.to_vec();
        sorted.sort_by(f64::total_cmp);
        let last = sorted.len().saturating_sub(1);
        let at = |index: usize| sorted.get(index).copied().unwrap_or(f64::NAN);
        let quantile = |fraction: f64| at((fraction * last as f64).round() as usize);
        let median = f64::midpoint(at(last / 2), at(last.div_ceil(2)));
        Spread { low: quantile(0.1), median, high: quantile(0.9), runs: sorted.len() }
    }
}

/// Compares `ours` with `theirs`; lower is better. `counted` is true for counts and sizes, which are compared by their
/// medians regardless of noise.
pub fn compare(ours: &Spread, theirs: &Spread, noisy: bool, counted: bool) -> Verdict {
    let lower_median = ours.median.min(theirs.median);
    let higher_median = ours.median.max(theirs.median);
    let runs = ours.runs.min(theirs.runs);
    let is_near = higher_median <= lower_median * MAX_LEVEL_RATIO;
    let are_spreads_apart = theirs.high < ours.low || ours.high < theirs.low;
    let is_reliable = runs >= RELIABLE_RUNS && !noisy;
    let exceeds_noise = is_reliable || higher_median >= lower_median * MIN_NOISY_RATIO;
    let differs_clearly = !is_near && are_spreads_apart && runs >= MIN_RUNS && exceeds_noise;

    if is_near && (counted || is_reliable) {
        Verdict::Level
    } else if counted || differs_clearly {
        if ours.median < theirs.median { Verdict::Better } else { Verdict::Worse }
    } else {
        Verdict::Unclear
    }
}

/// Tests [`compare`] with known values. `Err` describes the first wrong result.
pub fn self_test() -> Result<(), String> {
    let spread = |low, median, high, runs| Spread { low, median, high, runs };
    let ours = Spread::of(&[11.0, 9.0, 10.0, 10.0, 10.0, 9.5, 10.5, 9.0, 11.0]);
    // Each row: the other program's spread, `noisy`, `counted`, and the expected verdict.
    let cases = [
        (spread(11.5, 12.0, 13.0, 9), false, false, Verdict::Better),
        (spread(11.5, 12.0, 13.0, 9), true, false, Verdict::Unclear),
        (spread(11.5, 12.0, 13.0, 3), false, false, Verdict::Unclear),
        (spread(13.5, 14.0, 15.0, 3), true, false, Verdict::Better),
        (spread(10.5, 12.0, 13.0, 9), false, false, Verdict::Unclear),
        (spread(7.0, 8.0, 8.5, 9), false, false, Verdict::Worse),
        (spread(8.0, 10.2, 13.0, 9), false, false, Verdict::Level),
        (spread(8.0, 10.2, 13.0, 9), true, false, Verdict::Unclear),
        (spread(20.0, 20.0, 20.0, 2), false, false, Verdict::Unclear),
        (spread(12.0, 12.0, 12.0, 1), true, true, Verdict::Better),
    ];
    for (theirs, noisy, counted, expected) in cases {
        let found = compare(&ours, &theirs, noisy, counted);
        if found != expected {
            return Err(format!(
                "the verdict on {theirs:?} is {found:?}, not {expected:?}; see tests/bench/verdict.rs"
            ));
        }
    }
    Ok(())
}
