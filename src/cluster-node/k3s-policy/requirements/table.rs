//! Formats the findings as a table and as error lines.

use super::finding::{Finding, Need, State};

/// A table with one line for each finding, and one for each fix and remedy.
pub fn table(findings: &[Finding]) -> String {
    let width = findings.iter().map(|finding| finding.name.len()).max().unwrap_or(0);
    let mut text = String::new();
    for finding in findings {
        let name = finding.name;
        let need = need(finding.need);
        let state = state(finding.state);
        text.push_str(&format!("{name:width$}  {need:6}  {state:7}  {}\n", finding.seen));
        for fix in &finding.fixes {
            text.push_str(&format!("{:width$}  to do: {fix}\n", ""));
        }
        if let Some(remedy) = &finding.remedy {
            text.push_str(&format!("{:width$}  remedy: {remedy}\n", ""));
        }
    }
    text
}

/// The error line for a finding that keeps k3s from starting.
pub fn obstacle(finding: &Finding) -> String {
    format!(
        "unable to start k3s: {}: {}; {}",
        finding.name,
        finding.seen,
        finding.remedy.as_deref().unwrap_or("see above")
    )
}

fn need(need: Need) -> &'static str {
    match need {
        Need::Must => "must",
        Need::Should => "should",
        Need::May => "may",
    }
}

fn state(state: State) -> &'static str {
    match state {
        State::Fine => "fine",
        State::Moot => "-",
        State::ToDo => "to do",
        State::Cannot => "CANNOT",
    }
}
