//! Writes the text of a unit table. All formats share this.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use base::text::hash;
use units::unit::{JOBD, is_valid_name, literal};

/// The descriptor on which `initctl` reports that its unit is ready.
pub const READY_FD: i32 = 3;
/// The longest time that PID 1 accepts is a year.
pub const MAX_SECONDS: u32 = 365 * 86_400;
/// The longest name that leaves space for a suffix.
const MAX_STEM_BYTES: usize = 55;

/// The lines of one unit in TOML.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Keys(String);

impl Keys {
    /// Adds a key with a value in TOML.
    pub fn set(&mut self, key: &str, value: impl Display) {
        self.0.push_str(&format!("{key} = {value}\n"));
    }

    /// Like [`Keys::set`], in front of the other keys.
    pub fn set_first(&mut self, key: &str, value: impl Display) {
        self.0.insert_str(0, &format!("{key} = {value}\n"));
    }

    pub fn set_text(&mut self, key: &str, text: &str) {
        self.set(key, literal(text));
    }

    /// The keys below the header of `unit`.
    pub fn section(&self, unit: &str) -> String {
        format!("[unit.{}]\n{}", key(unit), self.0)
    }
}

/// A valid name for a unit that resembles `stem`, and is none of `reserved`.
pub(crate) fn unit_name(stem: &str, reserved: &[&str]) -> String {
    let stem = stem.to_ascii_lowercase().replace(|letter: char| !is_word(letter) && letter != '.', "-");
    let stem = stem.trim_matches(['-', '_', '.']);
    let stem = if stem.is_empty() { "program" } else { stem };

    let mut unit = stem.get(..MAX_STEM_BYTES).unwrap_or(stem).to_owned();
    if !is_valid_name(&unit) || unit == JOBD || reserved.contains(&unit.as_str()) {
        unit.push_str("-program");
    }
    unit
}

/// A replacement for the name `unit`, which is taken. The suffix depends only on `identity`.
pub(crate) fn with_suffix(unit: &str, identity: &str) -> String {
    format!("{unit}-{:08x}", hash(identity.bytes()) as u32)
}

/// Whether `letter` may be in a key of TOML without quotes.
pub(crate) fn is_word(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "_-".contains(letter)
}

pub(crate) fn key(name: &str) -> String {
    if !name.is_empty() && name.chars().all(is_word) { name.to_owned() } else { literal(name) }
}

/// Writes `words` as a list of the unit table.
pub fn list(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    format!("[{}]", words.into_iter().map(|word| literal(word.as_ref())).collect::<Vec<_>>().join(", "))
}
