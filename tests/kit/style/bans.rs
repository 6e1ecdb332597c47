//! Finds forbidden code: in PID 1, before it, and in all files.

use super::source::{Finding, Source, files, finding, rust};

/// The crates of PID 1 and `logd`.
const INIT: &[&str] = &["base", "units", "sys", "pid1", "logd"];
/// The parts of those crates that neither program calls.
const OUTSIDE_OF_INIT: &[&str] = &["src/init/base/render/", "src/init/base/url.rs"];

/// Forbidden in [`INIT`]: a panic crashes PID 1, printing can cause one, and threads and `Command` wait
/// for children outside of the event loop.
const BANNED: &[&str] = &[
    ".unwrap()",
    ".unwrap_err()",
    ".expect(",
    ".expect_err(",
    "panic!(",
    "panic_any(",
    "unreachable!(",
    "todo!(",
    "unimplemented!(",
    "assert!(",
    "assert_eq!(",
    "assert_ne!(",
    "print!(",
    "println!(",
    "eprint!(",
    "eprintln!(",
    "process::Command",
    "thread::",
    "process::exit(",
    "process::abort(",
];

/// The code that runs on a machine before PID 1, where the panics of [`BANNED`] are forbidden, too.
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

/// The exceptions to [`BANNED`]: the file, the exact code that it may contain once, and the reason.
const EXCEPTIONS: &[(&str, &str, &str)] = &[
    ("src/init/logd/event_loop.rs", "std::thread::sleep(", "cannot panic, and runs in logd, which may block"),
    (
        "src/init/logd/stdout_writer.rs",
        "thread::Builder::new()",
        "returns an error instead of a panic, and runs in logd",
    ),
    (
        "src/init/pid1/reexec/fault_injection.rs",
        "std::panic::panic_any(",
        "must panic to test the recovery; debug builds only",
    ),
    ("src/init/sys/program/libc_stubs.rs", "::std::process::abort()", "the stubs of the unwinder must not return"),
    ("src/init/sys/raw_syscall.rs", "const { assert!(N <= 6) }", "is evaluated at compile time"),
];

/// Finds the [`BANNED`] calls and indexing, and outdated entries of [`EXCEPTIONS`].
fn banned(source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut code = source.product();
    for (_, allowed, _) in EXCEPTIONS.iter().filter(|(path, ..)| *path == source.path) {
        if !code.contains(allowed) {
            found.push(finding(source, 1, &format!("has no {allowed} any more: remove the exception")));
        }
        code = code.replacen(allowed, "", 1);
    }

    for (number, line) in code.lines().enumerate() {
        for ban in BANNED {
            let whole = |at: usize| {
                let before = line[..at].chars().next_back();
                ban.starts_with('.') || before.is_none_or(|letter| !(letter.is_alphanumeric() || letter == '_'))
            };
            if line.match_indices(ban).any(|(at, _)| whole(at) && !line.contains(&format!("debug_{ban}"))) {
                found.push(finding(source, number + 1, &format!("{ban} in PID 1")));
            }
        }

        // rustfmt puts a space before every bracket that is not an index.
        let mut before = ' ';
        for letter in line.chars() {
            if letter == '[' && (before.is_alphanumeric() || "_)]?".contains(before)) {
                found.push(finding(source, number + 1, "indexing in PID 1: it panics; use get"));
            }
            before = letter;
        }
    }

    found
}

/// Finds absolute paths of the development machine. The path is split here, so that this file does not contain it.
fn machine_paths(source: &Source) -> Vec<Finding> {
    let directory = concat!("/wo", "rk/");
    let is_path = |line: &str| {
        line.match_indices(directory)
            .any(|(at, _)| line[..at].chars().next_back().is_none_or(|l| !l.is_alphanumeric() && !".-_}".contains(l)))
    };
    let lines = source.text.lines().enumerate().filter(|(_, line)| is_path(line));
    lines.map(|(number, _)| finding(source, number + 1, "a path of a person's machine")).collect()
}

#[test]
fn pid_1_cannot_panic_or_block() {
    let is_init = |source: &&Source| {
        INIT.contains(&source.crate_name()) && !OUTSIDE_OF_INIT.iter().any(|path| source.path.starts_with(path))
    };
    let found: Vec<_> = rust("src").iter().filter(is_init).flat_map(banned).collect();
    super::none(&found);
    for (path, ..) in EXCEPTIONS {
        assert!(!files(path).is_empty(), "{path} does not exist: remove its exception");
    }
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
    super::none(&found);
}

#[test]
fn the_boot_of_a_machine_has_no_way_to_panic() {
    let is_early = |source: &&Source| {
        BEFORE_PID_1.iter().any(|prefix| source.path.starts_with(prefix)) && !source.path.ends_with("/tests.rs")
    };
    // The boot may wait for other programs, and has threads.
    let is_panic = |found: &Finding| !["process::Command", "thread::"].iter().any(|allowed| found.0.contains(allowed));
    let found: Vec<_> = rust("src").iter().filter(is_early).flat_map(banned).filter(is_panic).collect();
    super::none(&found);
    for prefix in BEFORE_PID_1 {
        assert!(rust("src").iter().any(|source| source.path.starts_with(prefix)), "{prefix} does not exist");
    }
}

#[test]
fn the_repository_speaks_of_the_project_alone() {
    let found: Vec<_> = files("").iter().flat_map(machine_paths).collect();
    super::none(&found);
}

#[test]
fn planted_breaches_are_found() {
    for text in [
        "x.unwrap();",
        "x.expect(\"a\");",
        "panic!();",
        "std::panic::panic_any(a)",
        "unreachable!()",
        "println!(\"a\")",
        "eprint!(\"\")",
        "std::process::Command::new(a)",
        "use std::thread::spawn;",
        "let a = b[0];",
        "f()[1..]",
        "a[0][..]",
        "assert!(a)",
    ] {
        assert!(!banned(&Source::planted("src/init/pid1/a.rs", text)).is_empty(), "{text}");
    }

    for text in [
        "x.unwrap_or(1); // panic!()",
        "let [a, b] = c; let d: &[u8] = vec![1];",
        "#[derive(Debug)]",
        "self.expected()",
        "fn f(a: &mut [u8]) {}\n#[cfg(test)]\nmod tests { x.unwrap() }",
        "debug_assert!(a)",
        "panic::catch_unwind(f)",
    ] {
        assert_eq!(banned(&Source::planted("src/init/pid1/a.rs", text)), [], "{text}");
    }

    let excepted = "const { assert!(N <= 6) };\n";
    for (path, text, count) in [
        ("src/init/sys/raw_syscall.rs", excepted.to_owned(), 0),
        ("src/init/sys/raw_syscall.rs", excepted.repeat(2), 1),
        ("src/init/sys/raw_syscall.rs", format!("{excepted}assert!(a);"), 1),
        ("src/init/sys/raw_syscall.rs", String::new(), 1),
        ("src/init/sys/a.rs", excepted.to_owned(), 1),
    ] {
        assert_eq!(banned(&Source::planted(path, &text)).len(), count, "{path}: {text}");
    }

    let path = format!("cd {}/x\n", concat!("/wo", "rk"));
    assert_eq!(machine_paths(&Source::planted("a.sh", &path)).len(), 1);
    assert_eq!(machine_paths(&Source::planted("a.sh", concat!("lower,upper,$dir/wo", "rk/x"))), []);
}
