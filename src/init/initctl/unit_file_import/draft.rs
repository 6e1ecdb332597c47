//! A unit under construction, with the comments that precede it. It only takes keys that PID 1's parser accepts.

use std::collections::BTreeSet;

use base::text::printable;
pub use import::table::list;
use units::unit::{is_valid_name, literal, parse_table};

/// The longest name that leaves space for a suffix such as `-pre12`.
const MAX_STEM_BYTES: usize = 48;

#[derive(Clone, Default)]
pub struct Draft {
    pub name: String,
    /// The lines that refer to other units.
    references: Vec<String>,
    settings: Vec<(&'static str, String)>,
    notes: Vec<String>,
    left_out: Vec<String>,
}

impl Draft {
    pub fn new(name: String) -> Draft {
        Draft { name, ..Draft::default() }
    }

    /// Adds a key with a value in TOML. Returns false, and adds nothing, if the unit would be invalid.
    pub fn try_set(&mut self, key: &'static str, value: String) -> bool {
        self.settings.push((key, value));
        // The check leaves out the commands and `env`, unless one is the new key: they may be long, and no other key
        // depends on them.
        let is_checked =
            |(name, _): &&(&str, String)| *name == key || !["exec", "stop", "finish", "env"].contains(name);
        let lines: String = self.settings.iter().filter(is_checked).map(line).collect();
        let exec = if key == "exec" { "" } else { "exec = [\"true\"]\n" };
        let is_valid = parse_table(&[(String::new(), format!("[unit.a]\n{exec}{lines}"))]).is_ok();
        if !is_valid {
            self.settings.pop();
        }
        is_valid
    }

    /// Adds a key that comes from the setting `source`, or names that setting if the value is `None` or invalid.
    pub fn set(&mut self, source: &str, key: &'static str, value: Option<String>) {
        let is_set = value.is_some_and(|value| self.try_set(key, value));
        if !is_set {
            self.leave_out(source);
        }
    }

    /// Copies these keys of `other`.
    pub fn inherit(&mut self, other: &Draft, keys: &[&str]) {
        self.settings.extend(other.settings.iter().filter(|(key, _)| keys.contains(key)).cloned());
    }

    /// Removes these keys.
    pub fn remove(&mut self, keys: &[&str]) {
        self.settings.retain(|(key, _)| !keys.contains(key));
    }

    pub fn has(&self, key: &str) -> bool {
        self.settings.iter().any(|(name, _)| *name == key)
    }

    /// Adds a dependency on `units`, if there are any.
    pub fn refer(&mut self, key: &str, units: &[String]) {
        if !units.is_empty() {
            self.references.push(format!("{key} = {}\n", list(units)));
        }
    }

    /// Adds a comment on a setting whose meaning changes.
    pub fn note(&mut self, text: String) {
        self.notes.push(text);
    }

    /// Names a setting that has no counterpart.
    pub fn leave_out(&mut self, source: &str) {
        self.left_out.push(source.to_owned());
    }

    /// The unit in TOML. `type` and `exec` come first.
    pub fn text(&self) -> String {
        let mut seen = BTreeSet::new();
        let mut notes = self.notes.clone();
        let left_out: Vec<&str> = self.left_out.iter().map(String::as_str).filter(|key| seen.insert(*key)).collect();
        if !left_out.is_empty() {
            notes.push(format!("Left out, as a unit has nothing for it: {}", left_out.join(", ")));
        }

        let mut text = String::new();
        let mut written = BTreeSet::new();
        for note in &notes {
            if written.insert(note) {
                text.push_str(&format!("# {}\n", printable(note)));
            }
        }

        let name = if self.name.contains('.') { literal(&self.name) } else { self.name.clone() };
        text.push_str(&format!("[unit.{name}]\n"));
        text.extend(self.references.iter().map(String::as_str));

        let mut settings: Vec<_> = self.settings.iter().collect();
        settings.sort_by_key(|(key, _)| (*key != "type", *key != "exec"));
        text.extend(settings.into_iter().map(line));
        text
    }
}

fn line((key, value): &(&str, String)) -> String {
    format!("{key} = {value}\n")
}

/// The name of the unit for systemd's unit `stem`.
pub fn unit_name(stem: &str) -> String {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "_.".contains(letter);
    let name = stem.to_ascii_lowercase().replace(|letter| !is_allowed(letter), "-");
    let name = name.trim_start_matches(['-', '_', '.']).trim_end_matches('-');
    let name = name.get(..MAX_STEM_BYTES).unwrap_or(name);
    match name {
        "" => "service".to_owned(),
        _ if is_valid_name(name) => name.to_owned(),
        _ => format!("{name}-service"),
    }
}
