//! Checks the rules for crates that the compiler cannot: what a pure crate may use, and that each forbids `unsafe`.

use super::source::{Finding, PRODUCTS, Source, files, finding, rust};

/// The crates without I/O.
const PURE: &[&str] = &[
    "appliance",
    "base",
    "cli",
    "cluster",
    "config",
    "findings",
    "gossip",
    "import",
    "k3s-policy",
    "mesh",
    "render",
    "units",
    "upkeep",
];
/// The crates that perform what the pure ones decide.
const WITH_IO: &[&str] =
    &["agent", "applianced", "gossipd", "health", "initctl", "k3s", "logd", "network", "node", "pid1", "sys"];
/// Directories without I/O inside a crate that otherwise does I/O.
const PURE_DIRECTORIES: &[&str] = &["src/init/initctl/display/", "src/init/initctl/picture/"];

/// The libraries of the workspace that do I/O. `libc` is not listed: without `unsafe`, only its constants can be used.
const IO_LIBRARIES: &[&str] = &[
    "env_logger",
    "getrandom",
    "gotatun",
    "netlink-proto",
    "netlink-sys",
    "nix",
    "rtnetlink",
    "signal-hook",
    "tokio",
    "tun-rs",
    "ureq",
];

/// The parts of `std` that pure code may not use: clock, files, sockets, threads and environment.
const IO_IN_STD: &[&str] = &[
    "std::fs",
    "std::thread",
    "std::env",
    "std::process",
    "std::os",
    "std::time::Instant",
    "std::time::SystemTime",
    "std::net::TcpStream",
    "std::net::TcpListener",
    "std::net::UdpSocket",
    "std::net::ToSocketAddrs",
    "std::io::stdin",
    "std::io::stdout",
    "std::io::stderr",
];

/// Whether `path` is `root` or inside it.
fn below(path: &str, root: &str) -> bool {
    path == root || path.strip_prefix(root).is_some_and(|rest| rest.starts_with("::"))
}

/// Finds I/O in pure code. A pure crate can do I/O only through `std`, since its manifest allows no library with I/O.
fn io_in_pure_code(source: &Source) -> Vec<Finding> {
    let libraries: &[&str] = if PURE_DIRECTORIES.iter().any(|directory| source.path.starts_with(directory)) {
        &["sys", "nix", "env_logger"]
    } else if PURE.contains(&source.crate_name()) {
        &[]
    } else {
        return Vec::new();
    };

    // The conversions of `OsStr` make no system call.
    let is_io = |path: &str| {
        IO_IN_STD.iter().chain(libraries).any(|root| below(path, root)) && !below(path, "std::os::unix::ffi")
    };
    let found = source.paths().into_iter().filter(|(_, path)| is_io(path));
    found.map(|(line, path)| finding(source, line, &format!("{path}: not in pure code"))).collect()
}

/// Finds a crate that is in neither `PURE` nor `WITH_IO`, and the dependencies of a pure crate that do I/O.
fn io_in_manifest(manifest: &Source) -> Vec<Finding> {
    if WITH_IO.contains(&manifest.crate_name()) {
        return Vec::new();
    }
    if !PURE.contains(&manifest.crate_name()) {
        return vec![finding(manifest, 1, "a crate of no kind: name it in tests/kit/style/crates.rs")];
    }

    let lines = manifest.text.lines().zip(1..);
    let dependencies =
        lines.skip_while(|(line, _)| *line != "[dependencies]").take_while(|(line, _)| *line != "[dev-dependencies]");
    let names = dependencies.filter_map(|(line, number)| Some((line.split(['.', ' ']).next()?, number)));
    let found = names.filter(|(name, _)| WITH_IO.contains(name) || IO_LIBRARIES.contains(name));
    found.map(|(name, number)| finding(manifest, number, &format!("{name} does I/O: not in a pure crate"))).collect()
}

#[test]
fn pure_crates_do_no_io() {
    let manifests: Vec<_> = files("src").into_iter().filter(|file| file.path.ends_with("/Cargo.toml")).collect();
    assert_eq!(manifests.len(), PURE.len() + WITH_IO.len());
    super::assert_no_findings(&manifests.iter().flat_map(io_in_manifest).collect::<Vec<_>>());
    super::assert_no_findings(&rust("src").iter().flat_map(io_in_pure_code).collect::<Vec<_>>());
}

/// Finds the dependencies of a crate on a crate of a product that comes later in `PRODUCTS`.
fn upward_dependencies(manifest: &Source, all: &[Source]) -> Vec<Finding> {
    let rank = |file: &Source| PRODUCTS.iter().position(|product| file.path.starts_with(&format!("src/{product}/")));
    let later: Vec<_> = all.iter().filter(|other| rank(other) > rank(manifest)).map(Source::crate_name).collect();

    let lines = manifest.text.lines().zip(1..);
    let found = lines.filter(|(line, _)| line.split(['.', ' ']).next().is_some_and(|name| later.contains(&name)));
    found.map(|(_, number)| finding(manifest, number, "a crate of a later product")).collect()
}

#[test]
fn a_product_uses_no_later_one() {
    let manifests: Vec<_> = files("src").into_iter().filter(|file| file.path.ends_with("/Cargo.toml")).collect();
    super::assert_no_findings(
        &manifests.iter().flat_map(|manifest| upward_dependencies(manifest, &manifests)).collect::<Vec<_>>(),
    );

    let planted =
        Source::planted("src/cluster-node/k3s/Cargo.toml", "appliance.workspace = true\nsys.workspace = true");
    assert_eq!(upward_dependencies(&planted, &manifests).len(), 1);
}

#[test]
fn every_crate_but_sys_forbids_unsafe() {
    let sources = rust("src");
    for name in PURE.iter().chain(WITH_IO).filter(|name| **name != "sys") {
        let root = sources.iter().find(|source| source.path_from_crate() == format!("{name}/lib.rs")).expect(name);
        assert!(root.text.contains("\n#![forbid(unsafe_code)]\n"), "{}", root.path);
    }
}

#[test]
fn planted_breaches_are_found() {
    // Each row: the path of a file, its text, and the expected number of findings.
    for (path, text, count) in [
        ("src/init/units/a.rs", "use std::{collections::BTreeMap, fs};", 1),
        ("src/init/units/a.rs", "fn f() { std::time::Instant::now(); }", 1),
        ("src/cluster-node/mesh/a.rs", "use std::net::{Ipv4Addr, UdpSocket};", 1),
        ("src/init/initctl/display/a.rs", "use std::fs; use sys::clock;", 2),
        ("src/init/units/a.rs", "use std::time::Duration; // std::fs", 0),
        ("src/init/cli/a.rs", "use std::os::unix::ffi::OsStrExt;", 0),
        ("src/init/initctl/a.rs", "use std::fs;", 0),
        ("src/init/units/a.rs", "use std::fmt;\n#[cfg(test)]\nmod tests {\n    use std::fs;\n}", 0),
    ] {
        assert_eq!(io_in_pure_code(&Source::planted(path, text)).len(), count, "{path}: {text}");
    }

    let manifest =
        "[dependencies]\nsys.workspace = true\nlog.workspace = true\n\nnix = \"1\"\n[dev-dependencies]\ntokio = \"1\"";
    for (name, count) in [("mesh", 2), ("node", 0), ("parlour", 1)] {
        assert_eq!(io_in_manifest(&Source::planted(&format!("src/{name}/Cargo.toml"), manifest)).len(), count);
    }
}
