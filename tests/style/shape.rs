//! Checks the form of files: names, first lines, the changelog, the licence, and the list of tests.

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
    if NAMELESS.contains(&name) || NAMELESS.contains(&source.module()) {
        found.push(finding(source, 1, "a name that says nothing of the field"));
    }
    found
}

/// Checks the changelog: `# Changelog`, then sections `## Unreleased` or `## VERSION - DATE`. Each entry is one line
/// that ends in a full stop.
fn changelog(source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut sections = Vec::new();
    let mut seen = std::collections::BTreeSet::new();
    for (number, line) in source.text.lines().enumerate().map(|(number, line)| (number + 1, line)) {
        let wrong = |what: &str| finding(source, number, what);
        match line.strip_prefix("## ") {
            Some(section) => sections.push(section),
            None if number == 1 && line != "# Changelog" => found.push(wrong("does not begin with # Changelog")),
            None if line.starts_with('#') && number > 1 => found.push(wrong("a heading that is no release")),
            None if sections.is_empty() || line.is_empty() => {}
            None if !line.starts_with("- ") || !line.ends_with('.') => {
                found.push(wrong("an entry is one line: `- ` and a sentence"));
            }
            None if !seen.insert(line) => found.push(wrong("said twice")),
            None => {}
        }
    }
    if sections.first() != Some(&"Unreleased") {
        found.push(finding(source, 1, "the first section is not Unreleased"));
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
    super::none(&found);
}

#[test]
fn the_changelog_has_its_shape() {
    let found: Vec<_> = files("CHANGELOG.md").iter().flat_map(changelog).collect();
    super::none(&found);
    assert_eq!(files("CHANGELOG.md").len(), 1);
}

#[test]
fn the_licence_is_apache_2() {
    let text = files("LICENSE").remove(0).text;
    assert!(text.contains("Apache License") && text.contains("Version 2.0, January 2004"));
    assert!(files("Cargo.toml").remove(0).text.contains("\nlicense = \"Apache-2.0\"\n"));
}

#[test]
fn every_test_is_listed() {
    let manifest = files("Cargo.toml").remove(0).text;
    let paths: Vec<_> = rust("tests").into_iter().map(|source| source.path).collect();
    super::none(&unlisted(&manifest, &paths));
}

#[test]
fn planted_breaches_are_found() {
    let line = "//! A.\n";
    assert_eq!(misnamed_or_undocumented(&Source::planted("src/unit/a.rs", line)), []);
    assert_eq!(misnamed_or_undocumented(&Source::planted("src/unit/a.rs", "fn f() {}")).len(), 1);
    assert_eq!(misnamed_or_undocumented(&Source::planted("src/unit/utils.rs", line)).len(), 1);
    assert_eq!(misnamed_or_undocumented(&Source::planted("src/common/a.rs", line)).len(), 1);

    let log = |text: &str| changelog(&Source::planted("CHANGELOG.md", text)).len();
    assert_eq!(log("# Changelog\n\nWords.\n\n## Unreleased\n\n- A thing.\n\n## 0.1.0\n\n- Another.\n"), 0);
    assert_eq!(log("# Changes\n\n## Unreleased\n"), 1);
    assert_eq!(log("# Changelog\n\n## 0.1.0\n"), 1);
    assert_eq!(log("# Changelog\n\n## Unreleased\n\n- No full stop\n* A star.\n- A.\n- A.\n### Deep\n"), 4);

    let paths = ["tests/a/main.rs".to_owned(), "tests/a/b.rs".to_owned(), "tests/c/main.rs".to_owned()];
    assert_eq!(unlisted("path = \"tests/a/main.rs\"", &paths), [Finding("tests/c/main.rs: not in Cargo.toml".into())]);
}
