//! Checks that the manual lists every environment variable, and every option of PID 1. The programs have no table of
//! these names: any line of code can read a variable. So this test searches the source.

use std::collections::BTreeSet;

use crate::assert_no_findings;
use crate::source::{Finding, Source, files, finding, rust};

/// The beginnings of names that look like variables, but are capabilities, fields of os-release, of blkid or of
/// sd_notify, events of Supervisor, or variables of the build.
const NO_VARIABLES: &[&str] = &[
    "CAP_",
    "VERSION_ID",
    "CLUSTEROS_GRUB",
    "CLUSTEROS_K3S",
    "ID_",
    "EXTEND_TIMEOUT_USEC",
    "CARGO_",
    "SOURCE_",
    "PROCESS_",
    "SUPERVISOR_STATE_",
    "REMOTE_COMMUNICATION",
];
/// The ends of the paths of files that are no part of a program, or that list capabilities.
const OTHER_FILES: &[&str] = &["build.rs", "tests.rs", "units/unit/table/attributes.rs"];

/// The variables in a line: each literal `"A_B"` or `"A_B=..."`, and any name in a call that reads or sets one.
fn variables(line: &str) -> Vec<String> {
    // The variable that begins after the quotation mark at `at`, if there is one.
    let variable_at = |(at, _)| {
        let before: &str = &line[..at];
        let rest: &str = &line[at + 1..];
        let name = &rest[..rest.find(['"', '='])?];
        let is_capitals = name.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_');
        let is_accessed = ["var(", "var_os(", ".env("].iter().any(|call| before.ends_with(call));
        let looks_like_variable = is_capitals && name.trim_matches('_').contains('_');
        if NO_VARIABLES.iter().any(|other| name.starts_with(other)) {
            return None;
        }
        if is_accessed || looks_like_variable { Some(name.to_owned()) } else { None }
    };
    line.match_indices('"').filter_map(variable_at).collect()
}

/// The options in the pattern of a match arm: `"--name"`, `"name"` or `'n'`.
fn options(line: &str) -> Vec<String> {
    let pattern = line.trim().split_once(" =>").map(|(pattern, _)| pattern).unwrap_or_default();
    let option = |choice: &str| {
        let name = choice.strip_prefix(['"', '\''])?.split(['"', '\'']).next()?.trim_start_matches('-');
        Some(format!("{}{name}", if name.len() == 1 { "-" } else { "--" }))
    };
    // PID 1 uses the letter `k` internally for `--kill-after`, but does not accept `-k` as an option.
    pattern.split(" | ").filter(|choice| *choice != "'k'").filter_map(option).collect()
}

/// The words in backquotes on these reference pages.
fn documented(pages: &[&str]) -> BTreeSet<String> {
    let pages = pages.iter().flat_map(|page| files(&format!("src/docs/reference/{page}.md")));
    let text: String = pages.map(|page| page.text).collect();
    text.split('`').skip(1).step_by(2).flat_map(|code| code.split([' ', ',', '='])).map(str::to_owned).collect()
}

/// Finds the names in `sources` that none of the `pages` documents. The function `names` extracts them from a line.
fn undocumented(sources: &[Source], names: fn(&str) -> Vec<String>, pages: &[&str]) -> Vec<Finding> {
    let known = documented(pages);
    let mut found = Vec::new();
    let mut count = 0;
    for source in sources {
        for (line, number) in source.before_tests().lines().zip(1..) {
            let names_in_line = names(line);
            count += names_in_line.len();
            for name in names_in_line.iter().filter(|name| !known.contains(*name)) {
                found.push(finding(source, number, &format!("{name} is not in src/docs/reference/{}.md", pages[0])));
            }
        }
    }
    assert!(count > 0, "the test finds no name for {pages:?}");
    found
}

#[test]
fn the_manual_has_every_variable() {
    let mut sources = rust("src");
    sources
        .retain(|Source { path, .. }| !path.contains("/tests/") && !OTHER_FILES.iter().any(|end| path.ends_with(end)));
    assert_no_findings(&undocumented(&sources, variables, &["environment", "node-yaml"]));
}

#[test]
fn the_manual_has_every_option_of_pid_1() {
    assert_no_findings(&undocumented(&rust("src/init/pid1/options/mod.rs"), options, &["clusteros-init"]));
}

/// Only PID 1 starts `logd`, so its options are in its help and its man page alone.
#[test]
fn the_help_of_logd_has_every_option() {
    let help = files("src/init/units/logs/usage.rs").remove(0).text;
    let program = files("src/init/logd/lib.rs").remove(0);
    let accepted = Vec::from_iter(program.before_tests().lines().flat_map(options));
    assert!(!accepted.is_empty(), "the test finds no option");

    for option in accepted {
        assert!(help.split(['"', ' ', ',']).any(|word| word == option), "the help lacks {option}");
    }
}

#[test]
fn planted_breaches_are_found() {
    let text = "const A: &str = \"CLUSTEROS_NEW\";\nvar(\"TZ\").or(var_os(\"PAGER\"));\n\"new\" | 'N' | 'v' => (),\n";
    let planted = [Source::planted("src/x.rs", text)];
    assert_eq!(undocumented(&planted, variables, &["environment"]).len(), 2);
    assert_eq!(undocumented(&planted, options, &["clusteros-init"]).len(), 2);
}
