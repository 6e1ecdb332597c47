//! Reads the settings of one section as typed values, with their expansions.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::ini::{DEFAULTS, Entry, Ini, Section};
use super::syntax;
use base::text::lookalike::lookalike;

/// A section, and the names that can be expanded in it.
#[derive(Clone)]
pub struct Settings<'a> {
    pub section: &'a Section,
    defaults: Option<&'a Section>,
    /// The container's environment.
    environment: &'a BTreeMap<String, String>,
    /// The further expansions, which override the environment.
    names: BTreeMap<String, String>,
}

impl<'a> Settings<'a> {
    pub fn new(ini: &'a Ini, section: &'a Section, environment: &'a BTreeMap<String, String>) -> Settings<'a> {
        Settings { section, defaults: ini.section(DEFAULTS), environment, names: BTreeMap::new() }
    }

    /// The settings of another section, with the same expansions.
    pub fn of(&self, section: &'a Section) -> Settings<'a> {
        Settings { section, ..self.clone() }
    }

    /// Adds the expansion `%(name)s`.
    pub fn define(&mut self, name: &str, value: &str) {
        self.names.insert(name.to_owned(), value.to_owned());
    }

    /// The section's header, as the place of a note.
    pub fn header(&self) -> String {
        format!("[{}]", self.section.name)
    }

    fn entry(&self, key: &str) -> Option<&'a Entry> {
        let entry = self.section.entries.get(key).or_else(|| self.defaults?.entries.get(key))?;
        entry.is_used.set(true);
        Some(entry)
    }

    /// Whether `key` is set. It then counts as translated.
    pub fn take(&self, key: &str) -> bool {
        self.entry(key).is_some()
    }

    /// Counts all keys as translated.
    pub fn take_all(&self) {
        self.section.entries.values().for_each(|entry| entry.is_used.set(true));
    }

    /// The message that `key` is wrong. It does not quote the value, which may be a secret.
    pub fn mistake(&self, key: &str, text: impl Display) -> base::Error {
        let entry = self.entry(key);
        let advice = entry.and_then(|entry| lookalike(&entry.value)).map(|advice| format!("; {advice}"));
        let place = entry.map_or(&self.section.place, |entry| &entry.place);
        format!("{place}: unable to read {key} of {}: {text}{}", self.header(), advice.unwrap_or_default()).into()
    }

    /// Expands `text`, which comes from `key`.
    pub fn expand(&self, key: &str, text: &str) -> base::Result<String> {
        let value_of = |name: &str| self.names.get(name).or_else(|| self.environment.get(name.strip_prefix("ENV_")?));
        syntax::expand(text, &value_of).map_err(|cause| self.mistake(key, cause))
    }

    pub fn text(&self, key: &str) -> base::Result<Option<String>> {
        self.entry(key).map(|entry| self.expand(key, &entry.value)).transpose()
    }

    pub fn required(&self, key: &str) -> base::Result<String> {
        self.text(key)?.ok_or_else(|| self.mistake(key, "it is missing; add it"))
    }

    /// The value of `key`, which `parse` gets in lower case. `expected` describes a valid one.
    pub fn parsed<T>(&self, key: &str, expected: &str, parse: fn(&str) -> Option<T>) -> base::Result<Option<T>> {
        let wrong = || self.mistake(key, format!("its value is not valid; write {expected}"));
        let Some(text) = self.text(key)? else { return Ok(None) };
        let value = parse(text.to_lowercase().trim()).ok_or_else(wrong)?;
        Ok(Some(value))
    }

    pub fn flag(&self, key: &str, default: bool) -> base::Result<bool> {
        Ok(self.parsed(key, "true or false", boolean)?.unwrap_or(default))
    }

    pub fn integer(&self, key: &str, default: i64) -> base::Result<i64> {
        Ok(self.parsed(key, "a whole number", |text| text.parse().ok())?.unwrap_or(default))
    }

    /// A number of things or of seconds. A negative one acts as 0 in Supervisor.
    pub fn count(&self, key: &str, default: u32) -> base::Result<u32> {
        let number = self.integer(key, default.into())?;
        Ok(u32::try_from(number.max(0)).unwrap_or(u32::MAX))
    }

    pub fn size(&self, key: &str) -> base::Result<Option<u64>> {
        self.parsed(key, "a size such as 0, 500KB or 50MB", |text| {
            let units = [("kb", 10), ("mb", 20), ("gb", 30), ("", 0)];
            let (digits, shift) = units.iter().find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, shift)))?;
            let number: i64 = digits.trim().parse().ok()?;
            number.max(0).unsigned_abs().checked_mul(1_u64 << shift)
        })
    }

    pub fn umask(&self) -> base::Result<Option<u64>> {
        self.parsed("umask", "an octal number such as 022", |text| {
            u64::from_str_radix(text.trim_start_matches("0o"), 8).ok()
        })
    }

    /// Parses `text`, the value of `environment`, and adds its variables to the expansions.
    pub fn define_variables(&mut self, text: &str) -> base::Result<BTreeMap<String, String>> {
        let variables = syntax::variables(text).map_err(|cause| self.mistake("environment", cause))?;
        variables.iter().for_each(|(name, value)| self.define(&format!("ENV_{name}"), value));
        Ok(variables)
    }

    /// Checks the name of a program, a process or a group.
    pub fn valid_name(&self, key: &str, name: &str) -> base::Result<String> {
        let name = name.trim();
        if name.is_empty() || name.contains([' ', ':', '/']) || name.contains(char::is_control) {
            return Err(self.mistake(key, "it is empty, or has a blank, a colon or a slash; choose another name"));
        }
        Ok(name.to_owned())
    }

    /// The name after the colon in the header.
    pub fn name(&self) -> base::Result<String> {
        self.valid_name("the name", self.section.name.split_once(':').unwrap_or_default().1)
    }
}

/// Parses a boolean in lower case.
pub fn boolean(text: &str) -> Option<bool> {
    match text {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}
