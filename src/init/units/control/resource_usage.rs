//! The memory, CPU time and processes of a unit, as counted by its cgroup.

use serde::Deserialize;

use super::json::objects;

/// The resource usage of a unit. A value is `None` if the cgroup does not count it or the kernel does not report it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Usage {
    /// Bytes of memory, including page cache.
    pub memory: Option<u64>,
    /// The highest value of `memory` since the cgroup was created.
    pub memory_peak: Option<u64>,
    /// Microseconds of CPU time since the cgroup was created.
    pub cpu_us: Option<u64>,
    /// The number of processes and threads.
    pub pids: Option<u64>,
    /// How many processes of the unit the OOM killer has killed.
    pub oom_kills: Option<u64>,
}

/// Parses a cgroup file that contains a single number; `None` for `max`.
pub fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

/// The value of `name` in a cgroup file with lines `NAME NUMBER`.
pub fn entry(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

objects! {
    Usage { memory, memory_peak, cpu_us, pids, oom_kills, }
}

#[cfg(test)]
mod tests {
    use super::{entry, number};

    #[test]
    fn cgroup_files_are_parsed() {
        assert_eq!(number("12345\n"), Some(12_345));
        assert_eq!(number("max\n"), None);
        assert_eq!(number(""), None);
        let events = "low 0\nhigh 0\nmax 38\noom 1\noom_kill 1\noom_group_kill 0\n";
        assert_eq!(entry(events, "oom"), Some(1));
        assert_eq!(entry(events, "oom_kill"), Some(1));
        assert_eq!(entry(events, "none"), None);
        assert_eq!(entry("usage_usec 1234\nuser_usec 1000\n", "usage_usec"), Some(1234));
    }
}
