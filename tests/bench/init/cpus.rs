//! Creates the conditions in which an init has no spare CPU.

use std::io::Read;
use std::process::{Child, Command, Stdio};

/// The CPUs of a measured init.
#[derive(Clone, Copy)]
pub enum Cpus {
    /// One CPU, with the benchmark's real-time priority.
    One,
    /// Two CPUs, each with an endless loop. The init and the loops have normal priority.
    TwoBusy,
}

impl Cpus {
    /// Calls `measure` with a command prefix, such as `taskset -c 0`, that selects these CPUs.
    pub fn with<T>(self, measure: impl FnOnce(&[&str]) -> T) -> T {
        match self {
            Cpus::One => measure(&["taskset", "-c", "0"]),
            Cpus::TwoBusy => {
                let _loops = ["0", "1"].map(BusyLoop::start);
                measure(&["taskset", "-c", "0,1", "chrt", "--other", "0"])
            }
        }
    }
}

/// A process that keeps one CPU busy until it is dropped.
struct BusyLoop(Child);

impl BusyLoop {
    fn start(cpu: &str) -> BusyLoop {
        // The shell prints a line once it runs, and then spins as long as the benchmark lives.
        let words = ["-c", cpu, "chrt", "--other", "0", "sh", "-c", "echo; while kill -0 $PPID; do :; done"];
        let mut child = Command::new("taskset").args(words).stdout(Stdio::piped()).spawn().expect("taskset");
        child.stdout.take().expect("piped").read_exact(&mut [0]).expect("a loop on this CPU");
        BusyLoop(child)
    }
}

impl Drop for BusyLoop {
    fn drop(&mut self) {
        if self.0.kill().is_ok() {
            drop(self.0.wait());
        }
    }
}
