//! Parses the files of the unit table into a [`Table`], or reports the errors in all of them.
//!
//! The files are read in the given order. If a later file names a unit again, the keys in it replace the earlier ones,
//! and the other keys stay. `enabled = false` alone disables the unit.

pub(crate) mod attribute_keys;
pub(crate) mod cgroup_keys;
pub mod diagnostic;
pub mod draft;
pub mod foreign_formats;
pub mod keys;
pub(crate) mod probe_keys;
pub(crate) mod service_keys;
pub(crate) mod signal_keys;
pub mod size;
pub(crate) mod syntax_hints;
pub mod value;

use std::collections::BTreeSet;

use toml::de::{DeTable, DeValue};

use super::table::builtin_units::JOBD;
use super::table::{Index, Need, Table, UnitId, dependency_index, graph};
use base::suggest::nearest;
use base::text::lookalike;
use diagnostic::{Diagnostic, Position, RawDiagnostic, line_starts, located, quoted};
use draft::Draft;
use foreign_formats::{ForeignFormat, detect_format};
use keys::KEYS;
use syntax_hints::DUPLICATE_KEY_ERROR;
use value::{Field, Value};

/// The maximum number of units in a table. The tests start and stop this many units, and carry them over a re-exec.
/// Other inits handle no more either. A request can address 65,536 units, and `logd` can read 1,024 pipes.
pub const MAX_UNITS: usize = 1000;

/// The longest name of a unit in bytes. A socket named after the unit must fit into a socket address.
const MAX_NAME_BYTES: usize = 64;

/// Names that PID 1 uses itself, each with the reason why a unit cannot have it.
const RESERVED_NAMES: &[(&str, &str)] = &[
    ("init", "PID 1's own log lines have that name"),
    ("logd", "PID 1 adds that unit itself"),
    ("main", "the command of the command line is that unit"),
];

/// The largest size of all files of a table together in bytes: 8 KiB for each of [`MAX_UNITS`] units.
pub const MAX_TABLE_BYTES: usize = 8 << 20;
/// The message for files that are larger.
pub const TOO_LARGE_MESSAGE: &str = "the files of a table may have 8 MiB together";

/// The number of errors that are reported. One more error says where the others begin.
const MAX_ERRORS: usize = 100;
/// The size of the first part that [`part_to_parse`] tries. Each further part is twice as long.
const PART_BYTES: usize = 512 << 10;

/// The parser's message for a list that is not closed.
const UNCLOSED_LIST_ERROR: &str = "missing comma between array elements";

/// Parses `files` (name, text) into a table, or returns the errors with their file, line and column.
pub fn parse_table(files: &[(String, String)]) -> Result<Table, Vec<Diagnostic>> {
    parse_and_inspect(files, |_| ())
}

/// Like [`parse_table`]. If there is no error, `inspect` sees the units while they still have their positions.
pub fn parse_and_inspect(files: &[(String, String)], inspect: impl FnOnce(&[Draft])) -> Result<Table, Vec<Diagnostic>> {
    Parser::of(files).finish(inspect).map_err(|mut found| {
        found.sort_unstable();
        found.dedup();
        found.truncate(MAX_ERRORS + 1);
        if let Some(last) = found.get_mut(MAX_ERRORS) {
            last.text = "further mistakes are not shown".to_owned();
            last.suggestion = Some("correct those above, and check again".to_owned());
        }
        located(files, found)
    })
}

/// The part of `text` to parse: all of it, or only its beginning if that has too many syntax errors already. The TOML
/// parser keeps every error, and these can take 300 times as much memory as the text.
fn part_to_parse(text: &str) -> &str {
    let ends = std::iter::successors(Some(PART_BYTES), |end| end.checked_mul(2)).take_while(|end| *end < text.len());
    let mut parts = ends.filter_map(|end| text.get(..text.floor_char_boundary(end)));
    parts.find(|part| DeTable::parse_recoverable(part).1.len() > MAX_ERRORS).unwrap_or(text)
}

/// The units and the errors in the files read so far.
#[derive(Default)]
struct Parser {
    /// The units. Their references are still names, and may be wrong.
    drafts: Vec<Draft>,
    found: Vec<RawDiagnostic>,
    /// A file could not be parsed. Whatever seems to be missing may be in it, so it is not reported.
    broken: bool,
    /// The size of the files read so far in bytes.
    size: usize,
}

impl Parser {
    /// Parses these files (name, text).
    fn of(files: &[(String, String)]) -> Parser {
        let mut parser = Parser::default();
        for (number, (_, text)) in files.iter().enumerate() {
            parser.file(number, text);
        }
        parser
    }

    /// Parses the file with this number, and adds its units and its errors.
    fn file(&mut self, number: usize, text: &str) {
        let before = self.size;
        self.size = before.saturating_add(text.len());
        if self.size > MAX_TABLE_BYTES {
            self.broken = true;
            if before <= MAX_TABLE_BYTES {
                let position = Position { file: number, byte: 0 };
                self.report(position, format!("unable to read this file: {TOO_LARGE_MESSAGE}"), "is it a unit table?");
            }
            return;
        }

        let length = text.len();
        let text = part_to_parse(text);
        self.broken |= text.len() < length;
        let (root, mut errors) = DeTable::parse_recoverable(text);
        errors.sort_by_key(|error| error.span().map_or(0, |span| span.start));

        // Errors in units and keys are collected apart, so that those caused by a syntax error can be dropped below.
        let earlier_errors = std::mem::take(&mut self.found);
        self.root(number, root.get_ref());
        let mut content_errors = std::mem::replace(&mut self.found, earlier_errors);

        let starts = line_starts(text);
        let line = |byte: usize| starts.partition_point(|start| *start <= byte);
        let lines: Vec<&str> = if errors.is_empty() { Vec::new() } else { text.split('\n').collect() };
        let mut bad_lines = BTreeSet::new();
        for error in errors {
            let byte = error.span().map_or(0, |span| span.start).min(text.len());
            // A repeated key is an error, but the rest of the file is still understood.
            self.broken |= error.message() != DUPLICATE_KEY_ERROR;
            // Further errors of the parser in the same line follow from the first one.
            if !bad_lines.insert(line(byte)) {
                continue;
            }

            let is_unclosed_list = error.message().starts_with(UNCLOSED_LIST_ERROR);
            let line_text = lines.get(line(byte).saturating_sub(1)).copied().unwrap_or_default();
            let (cause, suggestion) = match error.message() {
                // `syntax_hints::repeated` searches all lines before this one, which takes too long for very many
                // errors.
                DUPLICATE_KEY_ERROR if self.found.len() < MAX_ERRORS => {
                    syntax_hints::repeated(&lines, line(byte)).unzip()
                }
                _ if is_unclosed_list && lookalike(line_text).is_none() => {
                    (None, Some("close the list before this line, or put the comma".to_owned()))
                }
                _ => (None, syntax_hints::meant(line_text)),
            };

            let text = format!("unable to read this line: {}", cause.as_deref().unwrap_or(error.message()));
            self.found.push(RawDiagnostic { position: Position { file: number, byte }, text, suggestion });
            // The parser reads the rest of the file as items of an open list.
            if is_unclosed_list || bad_lines.len() > MAX_ERRORS {
                content_errors.retain(|found| found.position.byte < byte);
                break;
            }
        }

        content_errors.retain(|found| !bad_lines.contains(&line(found.position.byte)));
        self.found.append(&mut content_errors);

        let has_errors = self.found.iter().any(|found| found.position.file == number);
        if has_errors && let Some(ForeignFormat { what, next, byte }) = detect_format(text) {
            // All other errors in the file follow from this one.
            self.broken = true;
            self.found.retain(|found| found.position.file != number);
            self.report(Position { file: number, byte }, format!("unable to read this file: it is {what}"), next);
        }
    }

    /// Parses the top level of a file, which may only contain `unit` tables.
    fn root(&mut self, file: usize, root: &DeTable<'_>) {
        for (name, value) in root {
            let position = Position { file, byte: name.span().start };
            match (name.get_ref().as_ref(), value.get_ref()) {
                ("unit", DeValue::Table(units)) => self.units(file, units),
                ("unit", _) => self.report(position, "unable to read unit: it is not a table", "write [unit.NAME]"),
                (other, DeValue::Table(_)) => {
                    self.report(
                        position,
                        format!("unable to read {}: unknown table", shown(other)),
                        "write [unit.NAME]",
                    );
                }
                (other, _) => {
                    let cause = format!("unable to read {}: it stands before the first unit", shown(other));
                    self.report(position, cause, "write it under a [unit.NAME]");
                }
            }
        }
    }

    /// Parses the units of a file. A unit of an earlier file is changed.
    fn units(&mut self, file: usize, units: &DeTable<'_>) {
        // Only earlier files can have the same unit: within a file the names are unique.
        let earlier: Vec<String> = self.drafts.iter().map(|draft| draft.unit.name.clone()).collect();
        let earlier = index(&earlier);
        let mut in_order: Vec<_> = units.iter().collect();
        in_order.sort_by_key(|(name, _)| name.span().start);
        self.drafts.reserve(in_order.len().min(MAX_UNITS));

        for (name, value) in in_order {
            let position = Position { file, byte: name.span().start };
            let name = name.get_ref().as_ref();
            if let Err((cause, next)) = validate_name(name) {
                self.report(position, format!("unable to read unit {}: {cause}", quoted(name)), next);
                continue;
            }
            let DeValue::Table(keys) = value.get_ref() else {
                self.report(
                    position,
                    format!("unable to read unit {name}: it is not a table"),
                    format!("write [unit.{name}]"),
                );
                continue;
            };

            let known = earlier.get(name).copied();
            if known.is_none() && self.drafts.len() == MAX_UNITS {
                let cause = format!("unable to read unit {name}: there are more than {MAX_UNITS} units");
                return self.report(position, cause, "remove some");
            }

            let mut draft = match known {
                Some(at) => self.drafts.remove(at),
                None => Draft::new(name, position),
            };
            for (key, value) in keys {
                let position = Position { file, byte: key.span().start };
                self.key(position, name, key.get_ref(), value, &mut draft);
            }
            self.drafts.insert(known.unwrap_or(self.drafts.len()), draft);
        }
    }

    /// Parses one key of a unit. An unknown key is reported with a suggestion.
    fn key(&mut self, position: Position, unit: &str, name: &str, value: &Value<'_>, draft: &mut Draft) {
        if let Some(key) = KEYS.iter().find(|key| key.name == name) {
            draft.key_positions.insert(key.name, position);
            (key.parse)(&mut Field { key, unit, file: position.file, value, found: &mut self.found }, draft);
        } else {
            let dashed: String = name.to_ascii_lowercase().replace('_', "-");
            let folded = dashed.replace('-', "");
            let has_alias = |key: &&keys::Key| key.aliases.iter().any(|alias| alias.replace('-', "") == folded);
            let meant = match KEYS.iter().find(has_alias) {
                Some(key) => Some(key.name),
                None => nearest(name, KEYS.iter().map(|key| key.name)),
            };

            if meant == Some("exec") {
                // Count `exec` as given: it must not be reported as missing, too.
                draft.key_positions.insert("exec", position);
            }

            let next = match meant {
                Some(meant) => format!("did you mean \"{meant}\"?"),
                None if matches!(value.get_ref(), DeValue::Table(_)) && is_valid_name(&format!("{unit}.{name}")) => {
                    // The name of another unit, which was split at its dot.
                    draft.key_positions.insert("exec", position);
                    format!("a name with a dot needs quotes: [unit.\"{unit}.{name}\"]")
                }
                None => "\"initctl help units\" lists the keys".to_owned(),
            };
            self.report(position, format!("unable to read unit {unit}: unknown key {}", quoted(name)), next);
        }
    }

    /// Checks all units and the references between them. Returns the table, or every error.
    fn finish(mut self, inspect: impl FnOnce(&[Draft])) -> Result<Table, Vec<RawDiagnostic>> {
        let names: Vec<String> = self.drafts.iter().map(|draft| draft.unit.name.clone()).collect();
        let index = index(&names);
        let mut drafts = std::mem::take(&mut self.drafts);
        for draft in &mut drafts {
            draft.finish(&mut self.found);
        }

        let jobs = drafts.iter().filter(|draft| draft.unit.schedule.is_some());
        let jobs: Vec<String> = jobs.map(|draft| draft.unit.name.clone()).collect();
        if !jobs.is_empty()
            && let Some(other) = drafts.iter().find(|draft| draft.unit.name == JOBD)
        {
            let text = format!("unable to read unit {JOBD}: PID 1 adds that unit itself if another one has a schedule");
            self.report(other.name_position, text, "choose another name");
        }

        if !self.broken {
            for draft in &drafts {
                self.check_exec(draft, &names);
                self.check_references(draft, &names, &index, &jobs);
            }
            self.check_cycles(&drafts, &names, &index);
        }

        if !self.found.is_empty() {
            return Err(self.found);
        }
        inspect(&drafts);

        // Reserve capacity for the built-in units. `collect` would keep the larger allocation of the drafts forever.
        let mut units = Vec::with_capacity(drafts.len() + RESERVED_NAMES.len());
        units.extend(drafts.into_iter().map(|draft| resolved(draft, &index)));
        Ok(Table { units }.with_jobd())
    }

    /// Reports a unit without `exec`.
    fn check_exec(&mut self, draft: &Draft, names: &[String]) {
        if draft.key_positions.contains_key("exec") {
            return;
        }
        let name = &draft.unit.name;
        let others = names.iter().map(String::as_str).filter(|other| other != name);
        // In a later file, a unit without `exec` is probably meant to change an earlier unit, whose name is misspelt.
        // That cannot be so in the first file.
        let next = match self.meant(name, others) {
            Some(near) if draft.name_position.file > 0 => {
                format!("did you mean unit {near}? Else write exec = [\"prog\", \"arg\"]")
            }
            _ => "write exec = [\"prog\", \"arg\"]".to_owned(),
        };
        self.report(draft.name_position, format!("unable to read unit {name}: it has no exec"), next);
    }

    /// Reports references to unknown units, and of a unit to itself.
    fn check_references(&mut self, draft: &Draft, names: &[String], index: &Index<'_>, jobs: &[String]) {
        let unit = &draft.unit.name;
        for (key, references) in draft.references() {
            for reference in references {
                let cause = format!("unable to read {key} of unit {unit}:");
                if reference.name == *unit {
                    self.report(reference.position, format!("{cause} the unit names itself"), "remove it");
                } else if !index.contains_key(reference.name.as_str()) {
                    let others = names.iter().map(String::as_str).filter(|other| other != unit);
                    let next = match self.meant(&reference.name, others) {
                        Some(near) => format!("did you mean \"{near}\"?"),
                        None if validate_name(&reference.name).is_ok() => {
                            format!("write a [unit.{}], or remove it", reference.name)
                        }
                        None => "remove it".to_owned(),
                    };
                    self.report(
                        reference.position,
                        format!("{cause} there is no unit {}", quoted(&reference.name)),
                        next,
                    );
                } else if key == "binds" && jobs.contains(&reference.name) {
                    let cause =
                        format!("{cause} {} has a schedule, and each run of it would stop this unit", reference.name);
                    self.report(reference.position, cause, "write it under needs or wants");
                }
            }
        }
    }

    /// Reports references that form a cycle.
    fn check_cycles(&mut self, drafts: &[Draft], names: &[String], index: &Index<'_>) {
        let Err(cycles) = graph::order(&edges(drafts, index)) else { return };
        for cycle in cycles {
            let path: Vec<&str> = cycle.iter().filter_map(|at| names.get(*at)).map(String::as_str).collect();
            let (Some(first), Some(draft)) = (path.first(), cycle.first().and_then(|at| drafts.get(*at))) else {
                continue;
            };
            let next = path.get(1).unwrap_or(first);
            let references = draft.references();
            let link =
                references.iter().find_map(|(key, list)| Some((key, list.iter().find(|listed| listed.name == *next)?)));
            let Some((key, reference)) = link else { continue };
            let text = format!("unable to read {key} of unit {first}: a circle: {} -> {first}", path.join(" -> "));
            self.report(reference.position, text, "remove one of these references");
        }
    }

    /// The name of the unit that was probably meant. After [`MAX_ERRORS`] errors there are no more suggestions,
    /// because each word is compared with every name.
    fn meant<'a>(&self, word: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
        if self.found.len() < MAX_ERRORS { nearest(word, names) } else { None }
    }

    /// Reports an error, with a suggestion.
    fn report(&mut self, position: Position, text: impl Into<String>, next: impl Into<String>) {
        self.found.push(RawDiagnostic { position, text: text.into(), suggestion: Some(next.into()) });
    }
}

/// The index of each name.
fn index(names: &[String]) -> Index<'_> {
    names.iter().map(String::as_str).zip(0..).collect()
}

/// A name for a message: unchanged if it is short and harmless, otherwise in quotes.
fn shown(name: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if name.len() <= MAX_NAME_BYTES && name.bytes().all(plain) { name.to_owned() } else { quoted(name) }
}

pub fn is_valid_name(name: &str) -> bool {
    validate_name(name).is_ok()
}

/// Checks the name of a unit. The error has the reason, and what to do.
fn validate_name(name: &str) -> Result<(), (String, &'static str)> {
    if let Some((_, reason)) = RESERVED_NAMES.iter().find(|(reserved, _)| *reserved == name) {
        return Err(((*reason).to_owned(), "choose another name"));
    }
    if name.len() > MAX_NAME_BYTES {
        return Err((format!("the name is longer than {MAX_NAME_BYTES} bytes"), "choose a shorter name"));
    }
    let letter = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let has_valid_start = name.bytes().next().is_some_and(letter);
    if !has_valid_start || !name.bytes().all(|byte| letter(byte) || b"-_.".contains(&byte)) {
        return Err((
            "not a name for a unit".to_owned(),
            "write a small letter or a digit, then small letters, digits, -, _ and .",
        ));
    }
    Ok(())
}

/// For each unit, the indices of the units that it starts after, without itself and without unknown names.
fn edges(drafts: &[Draft], index: &Index<'_>) -> Vec<Vec<usize>> {
    let after = |(at, draft): (usize, &Draft)| {
        let references = draft.references();
        let named = references
            .iter()
            .flat_map(|(_, list)| list.iter())
            .filter_map(|reference| index.get(reference.name.as_str()).copied());
        named.filter(|other| *other != at).collect()
    };
    drafts.iter().enumerate().map(after).collect()
}

/// Converts the references of `draft` from names to ids. All these names are in `index`.
fn resolved(draft: Draft, index: &Index<'_>) -> super::table::Unit {
    let id = |name: &String| u16::try_from(*index.get(name.as_str())?).ok().map(UnitId);
    let Draft { mut unit, needs, binds, wants, .. } = draft;
    unit.needs = needs
        .iter()
        .filter_map(|reference| Some(Need { unit: id(&reference.name)?, optional: reference.optional }))
        .collect();
    unit.binds = binds.iter().filter_map(|reference| id(&reference.name)).collect();
    unit.wants = wants.iter().filter_map(|reference| id(&reference.name)).collect();
    unit
}

impl Table {
    /// An order in which the units can start one by one: after their dependencies, otherwise as in the files.
    pub fn order(&self) -> Vec<UnitId> {
        let after = |unit: &super::table::Unit| dependency_index::edges(unit).map(UnitId::index).collect();
        let edges: Vec<Vec<usize>> = self.units.iter().map(after).collect();
        let order = graph::order(&edges).unwrap_or_default();
        order.into_iter().filter_map(|at| u16::try_from(at).ok().map(UnitId)).collect()
    }
}
