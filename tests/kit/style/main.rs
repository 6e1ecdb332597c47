//! Checks the project's rules for source files. Each rule is also tested on a planted violation,
//! to prove that it can fail.

mod bans;
mod checklist;
mod crates;
mod cycles;
mod jobs;
mod length;
mod links;
mod manual;
mod package;
mod shape;
mod source;

use source::Finding;

/// Fails if there are findings, and prints one a line.
#[track_caller]
fn assert_no_findings(found: &[Finding]) {
    let lines: Vec<_> = found.iter().map(|finding| finding.0.as_str()).collect();
    assert!(lines.is_empty(), "{} findings:\n{}", lines.len(), lines.join("\n"));
}
