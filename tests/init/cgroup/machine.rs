//! Tests cgroups on a machine whose PID 1 is `clusteros-init`. The test itself runs as one of its units.
//!
//! Tags: guest

use std::fs;
use std::path::Path;

use kit::cgroup_tree::read;
use kit::need;

/// Why this host is not such a machine; `None` if it is.
fn no_machine() -> Option<String> {
    let init = fs::read_link("/proc/1/exe").unwrap_or_default();
    if init.ends_with("clusteros-init") { None } else { Some("PID 1 is no clusteros-init".to_owned()) }
}

#[test]
fn the_root_holds_the_kernels_threads_alone() {
    need!(no_machine());
    let root = Path::new("/sys/fs/cgroup");
    let procs = read(root, "cgroup.procs");
    let pids: Vec<&str> = procs.lines().collect();

    // Pid 2 is kthreadd. Kernel threads have an empty command line.
    assert!(pids.contains(&"2"), "{pids:?}");
    for pid in pids {
        assert_eq!(read(Path::new("/proc"), &format!("{pid}/cmdline")), "", "{pid}");
    }

    assert_eq!(read(root, "init.scope/cgroup.procs"), "1\n");
    assert_eq!(read(Path::new("/proc"), "1/cgroup"), "0::/init.scope\n");

    let mut controllers = [read(root, "cgroup.controllers"), read(root, "cgroup.subtree_control")]
        .map(|text| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
    controllers.iter_mut().for_each(|names| names.sort());
    assert_eq!(controllers[0], controllers[1]);
    assert!(controllers[0].len() > 4, "{controllers:?}");
}

#[test]
fn units_of_a_machine_get_the_usual_rlimits_and_path() {
    need!(no_machine());
    let limits = read(Path::new("/proc"), "self/limits");
    let limit_columns =
        |name: &str| limits.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().split_whitespace();
    assert!(limit_columns("Max open files").eq(["1024", "524288", "files"]), "{limits}");
    let locked = limit_columns("Max locked memory").nth(1).and_then(|hard_limit| hard_limit.parse::<u64>().ok());
    assert!(locked.is_some_and(|hard_limit| hard_limit >= 8 << 20), "{limits}");
    let path = std::env::var("PATH").unwrap_or_default();
    assert!(path.split(':').any(|directory| directory == "/usr/local/bin"), "{path}");
}
