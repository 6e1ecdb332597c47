//! Reads the kernel's counters: memory and CPU time of a process, and traffic of a network namespace.

use std::fs;
use std::time::Duration;

/// The memory of a process, in KiB.
#[derive(Clone, Copy, Debug, Default)]
pub struct Memory {
    pub resident: u64,
    pub private_dirty: u64,
}

/// The memory of a process.
pub fn memory(pid: u32) -> Memory {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).expect("it runs");
    let line = |key: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(key)).expect("a field of smaps_rollup");
        line.trim().trim_end_matches(" kB").parse().expect("a number")
    };
    Memory { resident: line("Rss:"), private_dirty: line("Private_Dirty:") }
}

/// The CPU time of all current threads of a process.
pub fn cpu_time(pid: u32) -> Duration {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("it runs");
    let cpu_used = threads.filter_map(|thread| {
        let text = fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        text.split_whitespace().next()?.parse::<u64>().ok()
    });
    Duration::from_nanos(cpu_used.sum())
}

/// The bytes that this thread's network namespace has sent on its loopback interface, with headers.
pub fn sent_bytes() -> u64 {
    let interfaces = fs::read_to_string("/proc/thread-self/net/dev").expect("counters");
    let lo = interfaces.lines().find_map(|line| line.trim().strip_prefix("lo:")).expect("a loopback interface");
    // Eight counters of received traffic come first.
    lo.split_whitespace().nth(8).and_then(|bytes| bytes.parse().ok()).expect("a number")
}
