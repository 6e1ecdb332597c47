//! Checks the form of files: names, first lines, the licence, and the list of tests.

use super::source::{Finding, Source, files, finding, rust};

/// File names that say nothing about the contents.
const NAMELESS: &[&str] = &["manager", "handler", "helper", "helpers", "util", "utils", "common", "core", "misc"];

/// A source file must begin with `//!` and must not have one of the [`NAMELESS`] names.
fn misnamed_or_undocumented(source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    if !source.text.starts_with("//! ") {
        found.push(finding(source, 1, "does not begin by saying what it owns (//!)"));
    }
    let name = source.path.rsplit('/').next().unwrap_or_default().trim_end_matches(".rs");
    if NAMELESS.contains(&name) || NAMELESS.contains(&source.crate_name()) {
        found.push(finding(source, 1, "a name that says nothing of the field"));
    }
    found
}

/// Directories with a `main.rs` that have no `[[test]]` in Cargo.toml. `autotests` is off, so such a test would never
/// run.
fn unlisted(manifest: &str, paths: &[String]) -> Vec<Finding> {
    let is_test = |path: &&String| path.starts_with("tests/") && path.ends_with("/main.rs");
    let missing = paths.iter().filter(is_test).filter(|path| !manifest.contains(&format!("path = \"{path}\"")));
    missing.map(|path| Finding(format!("{path}: not in Cargo.toml"))).collect()
}

#[test]
fn files_say_what_they_own() {
    let found: Vec<_> = rust("src").iter().flat_map(misnamed_or_undocumented).collect();
    super::assert_no_findings(&found);
}

#[test]
fn the_licence_is_apache_2() {
    let text = files("LICENSE").remove(0).text;
    assert!(text.contains("Apache License"), "{text}");
    assert!(text.contains("Version 2.0, January 2004"), "{text}");
    kit::assert_contains(files("Cargo.toml").remove(0).text, "\nlicense = \"Apache-2.0\"\n");
}

#[test]
fn every_test_is_listed() {
    let of_kit = files("tests/kit/Cargo.toml").remove(0).text.replace("path = \"", "path = \"tests/kit/");
    let manifest = files("Cargo.toml").remove(0).text + &of_kit;
    let paths: Vec<_> = rust("tests").into_iter().map(|source| source.path).collect();
    super::assert_no_findings(&unlisted(&manifest, &paths));
}

#[test]
fn planted_breaches_are_found() {
    let line = "//! A.\n";
    assert_eq!(misnamed_or_undocumented(&Source::planted("src/unit/a.rs", line)), []);
    assert_eq!(misnamed_or_undocumented(&Source::planted("src/unit/a.rs", "fn f() {}")).len(), 1);
    assert_eq!(misnamed_or_undocumented(&Source::planted("src/unit/utils.rs", line)).len(), 1);
    assert_eq!(misnamed_or_undocumented(&Source::planted("src/common/a.rs", line)).len(), 1);

    let paths = ["tests/a/main.rs".to_owned(), "tests/a/b.rs".to_owned(), "tests/c/main.rs".to_owned()];
    assert_eq!(unlisted("path = \"tests/a/main.rs\"", &paths), [Finding("tests/c/main.rs: not in Cargo.toml".into())]);
}
