//! Checks the licences of the crates that are linked into the programs.

use super::package::cargo_tree;
use super::source::Finding;

/// These licences permit static linking into an Apache-2.0 program, if the release includes their texts.
const ALLOWED: &[&str] = &["Apache-2.0", "BSD-2-Clause", "BSD-3-Clause", "ISC", "MIT", "Unicode-3.0"];
/// A crate with a copyleft licence needs a decision of its own. MPL-2.0 covers only the files of gotatun, which are
/// linked unchanged.
const EXCEPTIONS: &[(&str, &str)] = &[("gotatun", "MPL-2.0")];

/// Whether an SPDX expression can be met with [`ALLOWED`] licences. AND binds more tightly than OR, and older crates
/// write OR as a slash.
fn is_allowed(expression: &str) -> bool {
    if let Some((before, after)) = expression.split_once(')') {
        let Some((before, inner)) = before.rsplit_once('(') else { return false };
        let value = if is_allowed(inner) { ALLOWED[0] } else { "refused" };
        return is_allowed(&format!("{before}{value}{after}"));
    }
    let mut choices = expression.split(" OR ").flat_map(|choice| choice.split('/'));
    choices.any(|choice| choice.split(" AND ").all(|licence| ALLOWED.contains(&licence.trim())))
}

/// Finds the refused crates in lines of the form `LICENCE|NAME VERSION`.
fn refused(tree: &str) -> Vec<Finding> {
    let lines: std::collections::BTreeSet<_> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    let crates = lines.into_iter().map(|line| line.split_once('|').unwrap_or(("", line)));
    let is_exception =
        |licence, package: &str| EXCEPTIONS.contains(&(package.split(' ').next().unwrap_or(""), licence));
    crates
        .filter(|(licence, package)| !is_allowed(licence) && !is_exception(licence, package))
        .map(|(licence, package)| {
            Finding(format!("{package}: the licence `{licence}` is not in tests/kit/style/licences.rs"))
        })
        .collect()
}

#[test]
fn every_linked_crate_has_an_allowed_licence() {
    super::none(&refused(&cargo_tree(&["--all-features", "--format", "{l}|{p}"])));
}

#[test]
fn planted_breaches_are_found() {
    for licence in ["MIT", "MIT/Apache-2.0", "GPL-2.0 OR MIT", "(GPL-2.0 OR MIT) AND Unicode-3.0"] {
        assert_eq!(refused(&format!("{licence}|a v1.0.0")), [], "{licence}");
    }
    for licence in
        ["", "LGPL-2.1", "MPL-2.0", "MIT AND GPL-3.0", "(MIT OR ISC) AND GPL-3.0", "(GPL-2.0 OR AGPL-3.0) AND MIT"]
    {
        assert_eq!(refused(&format!("{licence}|a v1.0.0")).len(), 1, "{licence}");
    }
}
