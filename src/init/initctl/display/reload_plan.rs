//! Formats the changes of a reload for the terminal.

use base::text::printable;
use render::columns::table;
use units::control::Change;
use units::unit::ReloadEffect;

/// Formats `changes` as a table with the unit, the effect and the reason; `nothing changes` if there are none.
pub fn plan(changes: &[Change]) -> String {
    if changes.is_empty() {
        return "nothing changes\n".to_owned();
    }
    let header = ["UNIT", "WHAT", "WHY"].map(str::to_owned);
    let rows: Vec<[String; 3]> = std::iter::once(header).chain(changes.iter().map(row)).collect();
    table(&rows)
}

/// The cells of one line of [`plan`].
fn row(change: &Change) -> [String; 3] {
    let later = |key: &String| if AT_NEXT_START.contains(&key.as_str()) { AT_NEXT_START_NOTE } else { "" };
    let why = match change.fate {
        ReloadEffect::Added if change.keys.is_empty() => "now in the table".to_owned(),
        ReloadEffect::Removed if change.keys.is_empty() => "removed from the table".to_owned(),
        ReloadEffect::Unskipped if change.keys.is_empty() => "its `when` holds now".to_owned(),
        ReloadEffect::Changed => {
            change.keys.iter().map(|key| format!("{key}{}", later(key))).collect::<Vec<_>>().join(", ")
        }
        _ => change.keys.join(", "),
    };
    [printable(&change.unit), change.fate.to_string(), printable(&why)]
}

/// Keys that take effect at the next start: a running process is stopped with the settings of its start.
const AT_NEXT_START: [&str; 3] = ["stop", "stop-signal", "finish"];
const AT_NEXT_START_NOTE: &str = " (from its next start on)";

#[cfg(test)]
mod tests {
    use super::*;
    use units::unit::ReloadEffect;

    fn change(unit: &str, fate: ReloadEffect, keys: &[&str]) -> Change {
        let keys = keys.iter().map(|key| (*key).to_owned()).collect();
        Change { unit: unit.to_owned(), fate, keys }
    }

    #[test]
    fn a_plan() {
        let changes = [
            change("web", ReloadEffect::Restarted, &["exec", "stop-timeout"]),
            change("database", ReloadEffect::Changed, &["backoff", "stop"]),
            change("new", ReloadEffect::Added, &[]),
            change("old", ReloadEffect::Removed, &[]),
            change("job", ReloadEffect::SwitchedOff, &["enabled"]),
            change("disk", ReloadEffect::Unskipped, &[]),
        ];
        let expected = "\
UNIT      WHAT               WHY
web       restarted          exec, stop-timeout
database  changed in place   backoff, stop (from its next start on)
new       added              now in the table
old       removed            removed from the table
job       switched off       enabled
disk      no longer skipped  its `when` holds now
";

        assert_eq!(plan(&changes), expected);
        assert_eq!(plan(&[]), "nothing changes\n");
    }
}
