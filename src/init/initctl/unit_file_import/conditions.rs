//! Converts the `Condition` and `Assert` keys of a service.

use super::command::quoted;
use super::draft::Draft;
use super::syntax::{Setting, UnitFile};
use units::unit::literal;

/// The conditions that a shell can test, each with the operators of test(1) that must all hold.
const FILE_TESTS: [(&str, &[&str]); 4] = [
    ("ConditionPathExists", &["-e"]),
    ("ConditionPathIsDirectory", &["-d"]),
    ("ConditionFileNotEmpty", &["-f", "-s"]),
    ("ConditionFileIsExecutable", &["-f", "-x"]),
];

/// Converts the conditions, and returns the start of a script that exits with 0 unless they hold. Only a job gets one,
/// since `when` is not tested at each run. Another unit gets its first `ConditionPathExists=` as `when`.
pub fn convert(file: &UnitFile, is_job: bool, unit: &mut Draft) -> String {
    let mut guard = String::new();
    for prefix in ["Condition", "Assert"] {
        for condition in file.take_where(|setting| setting.section == "Unit" && setting.key.starts_with(prefix)) {
            let key = &condition.key;
            let path = file.expand(&condition.value);
            let when = format!("{{ path = {} }}", literal(&path));
            let can_be_when = !is_job && key == "ConditionPathExists" && path.starts_with('/') && !unit.has("when");

            if is_job && let Some(test) = shell_test(file, condition) {
                guard.push_str(&test);
                unit.note(format!("{key}: the command tests it, as its user; a skipped run counts as a success"));
            } else if can_be_when && unit.try_set("when", when) {
                unit.note(format!("{key}: it is tested when the table is read, not at each start"));
            } else {
                unit.note(format!("{key}={} is not tested", condition.value));
            }
        }
    }

    guard
}

/// A shell command that exits with 0 unless `condition` holds. `None` also for the prefix `|`, which joins conditions.
fn shell_test(file: &UnitFile, condition: &Setting) -> Option<String> {
    let (_, operators) = FILE_TESTS.iter().find(|(key, _)| *key == condition.key)?;
    let value = file.expand(&condition.value);
    let (path, connective) = match value.strip_prefix('!') {
        Some(path) => (path, "&&"),
        None => (value.as_str(), "||"),
    };
    let tests: Vec<String> = operators.iter().map(|operator| format!("[ {operator} {} ]", quoted(path))).collect();
    path.starts_with('/').then(|| format!("{} {connective} exit 0; ", tests.join(" && ")))
}
