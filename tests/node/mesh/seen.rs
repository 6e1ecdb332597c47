//! Records the kinds of finding that a test has seen. `tests/run.sh` compares them with those that its job must find.

use std::fs::File;
use std::io::Write;

use clusteros_init::findings::Kind;
use serde_json::Value;

/// Whether the output of `node-agent status --json` has a finding with `text`.
pub fn has_finding(status: &str, text: &str) -> bool {
    let has_text = |finding: &Value| finding["text"].as_str().is_some_and(|it| it.contains(text));
    let finding = list(status, "findings").into_iter().find(has_text);
    let Some(kind) = finding.as_ref().and_then(|it| it["kind"].as_str()) else { return false };
    record(kind);
    true
}

/// Whether the output of `node-agent alerts` has an open fault of a node with `text`.
pub fn has_open_fault(alerts: &str, text: &str) -> bool {
    let mut faults = alerts.lines().filter_map(|line| line.strip_prefix("open: ")?.split_once(": "));
    let fault = faults.find(|(_, message)| message.contains(text));
    // An id is NODE/KIND/KEY.
    let Some(kind) = fault.and_then(|(id, _)| id.split('/').nth(1)) else { return false };
    record(kind);
    true
}

/// Whether the journal of alerts has a posted event of this kind. The journal drops the text of such an event.
pub fn has_posted_event(journal: &str, kind: &Kind) -> bool {
    // An entry is a pair: the id of the alert, and its state.
    let is_posted_event = |entry: &Value| {
        let id = &entry[0];
        let posts = entry[1]["posts"].as_u64().unwrap_or(0);
        id["kind"] == kind.word() && id["key"] != "" && posts > 0
    };
    let is_posted = list(journal, "entries").iter().any(is_posted_event);
    if is_posted {
        record(kind.word());
    }
    is_posted
}

fn list(document: &str, field: &str) -> Vec<Value> {
    let document: Value = serde_json::from_str(document).unwrap_or_default();
    document[field].as_array().cloned().unwrap_or_default()
}

/// Appends the kind to the job's list.
fn record(kind: &str) {
    if let Some(path) = std::env::var_os("SEEN_FINDINGS") {
        let mut file = File::options().append(true).create(true).open(path).expect("the list of kinds");
        file.write_all(format!("{kind}\n").as_bytes()).expect("a line");
    }
}
