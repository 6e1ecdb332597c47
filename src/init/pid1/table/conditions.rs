//! Evaluates the `when` of each unit on this host.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::Path;

use crate::children::spawn::{self, SpawnContext};
use crate::common::platform::Platform;
use units::unit::{Table, Unit, When};

/// The units to skip, each with the reason why its `when` does not hold. May block on a disk. If `when` names a
/// variable that is unset or empty, a file of that name in the directory `switches` counts as yes.
pub fn skips(
    table: &Table,
    context: &SpawnContext,
    platform: Platform,
    switches: Option<&Path>,
) -> BTreeMap<String, String> {
    let skipped = |unit: &Unit| Some((unit.name.clone(), skip(&unit.when, context, platform, switches)?));
    table.units.iter().filter_map(skipped).collect()
}

/// Why `when` does not hold; `None` if it does.
fn skip(when: &When, context: &SpawnContext, platform: Platform, switches: Option<&Path>) -> Option<String> {
    if let Some((name, wanted)) = when.env.as_ref().and_then(|condition| condition.split_once('=')) {
        if context.variable(name).unwrap_or_default() != wanted {
            return Some(format!("the variable {name} does not have the value that `when` asks for"));
        }
    } else if let Some(name) = &when.env {
        let value = context.variable(name).unwrap_or_default();
        let has_switch_file = value.is_empty() && switches.is_some_and(|directory| directory.join(name).is_file());
        if is_off(value) && !has_switch_file {
            return Some(format!("the variable {name} is not set, or says no"));
        }
    }

    if let Some(name) = &when.program
        && !program_exists(name, context)
    {
        return Some(format!("there is no program {name}"));
    }
    if let Some(path) = &when.path
        && !Path::new(path).exists()
    {
        return Some(format!("there is no {path}"));
    }

    match (when.container, platform) {
        (Some(true), Platform::Appliance) => Some("this is not a container".to_owned()),
        (Some(false), Platform::Container) => Some("this is a container".to_owned()),
        _ => None,
    }
}

/// Whether `value` means no. node-agent accepts the same words.
fn is_off(value: &OsStr) -> bool {
    ["", "0", "false", "no", "off"].iter().any(|off| value.eq_ignore_ascii_case(off))
}

/// Whether there is a program `name`, in one of the directories of `PATH` unless it is a path.
fn program_exists(name: &str, context: &SpawnContext) -> bool {
    let candidates = spawn::candidates(OsStr::new(name), context.variable("PATH")).unwrap_or_default();
    candidates.iter().any(|path| path.to_str().is_ok_and(|path| Path::new(path).is_file()))
}

#[cfg(test)]
mod tests {
    use super::is_off;

    #[test]
    fn the_words_for_no_are_those_of_node_agent() {
        assert!(["", "0", "false", "False", "no", "OFF"].into_iter().all(|word| is_off(word.as_ref())));
        assert!(!["1", "true", "yes", "on", "offline"].into_iter().any(|word| is_off(word.as_ref())));
    }
}
