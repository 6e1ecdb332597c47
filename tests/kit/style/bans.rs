//! Finds forbidden code: in PID 1, before it, and in all files.

use super::source::{Finding, Source, files, finding, rust};

/// The crates of PID 1 and `logd`.
const INIT: &[&str] = &["base", "units", "sys", "pid1", "logd"];

/// The code that runs on a machine before PID 1.
const BEFORE_PID_1: &[&str] = &[
    "src/machine/appliance/",
    "src/cluster-node/config/",
    "src/cluster-node/upkeep/backup/",
    "src/cluster-node/upkeep/disk_health.rs",
    "src/cluster-node/upkeep/disk_takeover.rs",
    "src/cluster-node/upkeep/k3s_binary/",
    "src/cluster-node/upkeep/machine_status.rs",
    "src/cluster-node/upkeep/network/",
    "src/cluster-node/upkeep/rejoin.rs",
    "src/cluster-node/upkeep/settings/",
    "src/machine/applianced/lib.rs",
    "src/machine/applianced/boot/",
    "src/machine/applianced/settings/",
    "src/machine/applianced/data/",
    "src/machine/applianced/drivers.rs",
    "src/machine/applianced/storage/",
    "src/cluster-node/node/machine/appliance_status.rs",
    "src/cluster-node/node/machine/data_mapping.rs",
    "src/cluster-node/node/files/mod.rs",
    "src/cluster-node/node/supervisor.rs",
    "src/cluster-node/k3s/k3s_binary/",
];

/// Finds indexing. Clippy's `indexing_slicing` misses the indexing of maps and queues, which can panic too.
fn indexing(source: &Source) -> Vec<Finding> {
    // rustfmt puts a space before every bracket that is not an index.
    let has_index = |line: &str| {
        line.match_indices('[')
            .any(|(at, _)| line[..at].ends_with(|it: char| it.is_alphanumeric() || "_)]?".contains(it)))
    };

    let code = source.product();
    let lines = code.lines().enumerate().filter(|(_, line)| has_index(line));
    lines.map(|(number, _)| finding(source, number + 1, "indexing can panic; use get")).collect()
}

/// Finds absolute paths of the development machine. The path is split here, so that this file does not contain it.
fn machine_paths(source: &Source) -> Vec<Finding> {
    let directory = concat!("/wo", "rk/");
    let continues_path = |letter: char| letter.is_alphanumeric() || ".-_}".contains(letter);
    let has_absolute_path =
        |line: &str| line.match_indices(directory).any(|(at, _)| !line[..at].ends_with(continues_path));
    let lines = source.text.lines().enumerate().filter(|(_, line)| has_absolute_path(line));
    lines.map(|(number, _)| finding(source, number + 1, "a path of a person's machine")).collect()
}

/// Clippy finds the calls that `.clippy.toml` lists, in the crates that deny them.
#[test]
fn pid_1_cannot_panic_or_block() {
    for name in INIT {
        let root = files(&format!("src/init/{name}/lib.rs")).remove(0).text;
        for lint in ["disallowed_macros", "disallowed_methods", "disallowed_types", "expect_used", "unwrap_used"] {
            assert!(root.contains(&format!("clippy::{lint}")), "the crate {name} does not deny clippy::{lint}");
        }
    }

    let is_init = |source: &&Source| INIT.contains(&source.crate_name());
    let found: Vec<_> = rust("src").iter().filter(is_init).flat_map(indexing).collect();
    super::assert_no_findings(&found);
}

/// Under musl, std's `custom_flags` drops `O_PATH`, and the file is then opened for reading.
#[test]
fn no_handle_is_opened_through_std() {
    let has_flag =
        |source: &&Source| source.product().contains("libc::O_PATH") && source.product().contains("custom_flags");
    let found: Vec<_> = rust("src")
        .iter()
        .filter(has_flag)
        .map(|source| finding(source, 1, "O_PATH: use sys::file::open_handle"))
        .collect();
    super::assert_no_findings(&found);
}

#[test]
fn code_before_pid_1_uses_no_indexing() {
    let is_early = |source: &&Source| {
        BEFORE_PID_1.iter().any(|prefix| source.path.starts_with(prefix)) && !source.path.ends_with("/tests.rs")
    };
    let found: Vec<_> = rust("src").iter().filter(is_early).flat_map(indexing).collect();
    super::assert_no_findings(&found);
    for prefix in BEFORE_PID_1 {
        assert!(rust("src").iter().any(|source| source.path.starts_with(prefix)), "{prefix} does not exist");
    }
}

#[test]
fn no_file_has_a_path_of_the_development_machine() {
    let found: Vec<_> = files("").iter().flat_map(machine_paths).collect();
    super::assert_no_findings(&found);
}

#[test]
fn planted_breaches_are_found() {
    for text in ["let a = b[0];", "f()[1..]", "a[0][..]", "map[&key]"] {
        assert_eq!(indexing(&Source::planted("src/init/pid1/a.rs", text)).len(), 1, "{text}");
    }

    for text in [
        "let [a, b] = c; let d: &[u8] = vec![1];",
        "#[derive(Debug)]",
        "fn f(a: &mut [u8]) {}\n#[cfg(test)]\nmod tests { x[0] }",
    ] {
        assert_eq!(indexing(&Source::planted("src/init/pid1/a.rs", text)), [], "{text}");
    }

    let path = format!("cd {}/x\n", concat!("/wo", "rk"));
    assert_eq!(machine_paths(&Source::planted("a.sh", &path)).len(), 1);
    assert_eq!(machine_paths(&Source::planted("a.sh", concat!("lower,upper,$dir/wo", "rk/x"))), []);
}
