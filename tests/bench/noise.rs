//! Measures the load of other processes, and the steal time of a virtual machine.

use std::fs;
use std::time::Duration;

/// The thresholds for a quiet machine, as fractions of the CPU time: for other processes, and for steal time.
const MAX_QUIET_FRACTIONS: [f64; 2] = [0.1, 0.01];

/// Whether the fraction of other processes or that of steal time is too high.
pub fn is_noisy(fractions: [f64; 2]) -> bool {
    fractions.iter().zip(MAX_QUIET_FRACTIONS).any(|(fraction, max)| *fraction > max)
}

/// Samples of the load, each as a fraction of the total CPU time.
#[derive(Default)]
pub struct Noise {
    others: Vec<f64>,
    stolen: Vec<f64>,
}

impl Noise {
    /// Samples the load for the time `span`. No measured program may run meanwhile.
    pub fn sample(&mut self, span: Duration) {
        let before = cpu_ticks();
        std::thread::park_timeout(span);
        let [others, _, stolen] = fractions_since(before);
        self.others.push(others);
        self.stolen.push(stolen);
    }

    /// Runs `task`, and samples the steal time meanwhile.
    pub fn during<T>(&mut self, task: impl FnOnce() -> T) -> T {
        let before = cpu_ticks();
        let result = task();
        let [_, _, stolen] = fractions_since(before);
        self.stolen.push(stolen);
        result
    }

    /// The mean fractions of other processes and of steal time.
    pub fn fractions(&self) -> [f64; 2] {
        [&self.others, &self.stolen].map(|samples| {
            let mean = samples.iter().sum::<f64>() / samples.len().max(1) as f64;
            (mean * 1000.0).round() / 1000.0
        })
    }
}

/// The fractions of busy, idle and steal time since the reading `before` of [`cpu_ticks`].
fn fractions_since(before: [u64; 3]) -> [f64; 3] {
    let after = cpu_ticks();
    let ticks = [0, 1, 2].map(|at| after[at].saturating_sub(before[at]) as f64);
    ticks.map(|count| count / ticks.iter().sum::<f64>().max(1.0))
}

/// The busy, idle and steal ticks of all CPUs since boot.
fn cpu_ticks() -> [u64; 3] {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    let numbers: Vec<u64> = text
        .lines()
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .skip(1)
        .map_while(|word| word.parse().ok())
        .collect();
    // The columns are: user nice system idle iowait irq softirq steal.
    let sum = |columns: &[usize]| columns.iter().filter_map(|at| numbers.get(*at)).sum();
    [sum(&[0, 1, 2, 5, 6]), sum(&[3, 4]), sum(&[7])]
}
