//! The memory of this node.

use std::fs;

use cluster::summary::Usage;

/// The memory of the host.
pub fn of_host() -> Option<Usage> {
    let info = fs::read_to_string("/proc/meminfo").ok()?;
    // The file has KiB, which the shifts convert to bytes.
    let total_bytes = number_after(&info, "MemTotal:")? << 10;
    let available = number_after(&info, "MemAvailable:")? << 10;
    Some(Usage { used_bytes: total_bytes.saturating_sub(available), total_bytes })
}

/// The memory of the container if its cgroup has a limit, otherwise that of the host.
pub fn own() -> Option<Usage> {
    let host = of_host()?;
    let limited = of_cgroup("/sys/fs/cgroup", "max", "current", "")
        .or_else(|| of_cgroup("/sys/fs/cgroup/memory", "limit_in_bytes", "usage_in_bytes", "total_"));
    Some(limited.filter(|it| it.total_bytes < host.total_bytes).unwrap_or(host))
}

/// The memory of the cgroup at `directory`, without its page cache. The two versions of cgroups differ in the names of
/// the files, and in the prefix of the statistics that include the children.
fn of_cgroup(directory: &str, limit: &str, usage: &str, prefix: &str) -> Option<Usage> {
    let file = |name: &str| fs::read_to_string(format!("{directory}/memory.{name}")).unwrap_or_default();
    let total_bytes = number_after(&file(limit), "")?;
    let used = number_after(&file(usage), "")?;

    let stat = file("stat");
    let cache = ["active", "inactive"].map(|list| number_after(&stat, &format!("{prefix}{list}_file ")).unwrap_or(0));
    Some(Usage { used_bytes: used.saturating_sub(cache.iter().sum()), total_bytes })
}

/// The number that follows `prefix` in the first line that begins with `prefix`.
fn number_after(text: &str, prefix: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(prefix))?;
    rest.split_whitespace().next()?.parse().ok()
}
