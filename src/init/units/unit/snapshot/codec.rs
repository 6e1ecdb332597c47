//! Encodes and decodes the TOML tables of a snapshot. The same code does both, so that every written entry is also
//! read.
//!
//! Unknown entries, which a newer program wrote, are ignored. If a required entry is missing or invalid, the whole
//! snapshot is refused.

use std::fmt::Write;

use toml::de::{DeTable, DeValue};

use crate::unit::{Errno, ExitReason, Pid, Stage, Table, UnitId};
use base::signal::Signal;

/// The encoder or decoder of one TOML table.
pub struct Codec<'a> {
    direction: Direction<'a>,
    /// The unit table, to convert between the ids and the names of units.
    units: &'a Table,
}

/// Whether the TOML table is written or read.
enum Direction<'a> {
    /// `line`: each entry has its own line; otherwise all entries are in one inline table. `first`: no entry was
    /// written yet.
    Write { out: &'a mut String, line: bool, first: bool },
    /// `of`: the name of the TOML table, for the refusal.
    Read { table: &'a DeTable<'a>, of: &'a str, refusal: &'a mut Option<String> },
}

/// A value that is stored as several entries. To read one, create its default and call `visit` on it.
pub trait Record: Default {
    /// Writes or reads the entries.
    fn visit(&mut self, codec: &mut Codec<'_>);
}

/// Implements [`Record`] for structs. Each entry is `FIELD: HOW "KEY"`, where `HOW` is a method of [`Codec`]. If a
/// field is missing, the code does not compile.
#[macro_export]
macro_rules! record {
    ($($type:ident { $($field:ident: $how:ident $($key:literal)*,)* })*) => {$(
        impl $crate::unit::snapshot::codec::Record for $type {
            fn visit(&mut self, codec: &mut $crate::unit::snapshot::codec::Codec<'_>) {
                let $type { $($field),* } = self;
                $(codec.$how($($key,)* $field);)*
            }
        }
    )*};
}

/// Implements [`Record`] for enums. Each variant is `"WORD" VARIANT { FIELD: HOW "KEY" }`, and the word is stored as
/// the entry `$key`. `"WORD" & "KEY"` is only read if the entry `KEY` exists. If a variant is missing, the code does
/// not compile.
macro_rules! choice {
    ($($type:ident $key:literal {$(
        $word:literal $(& $there:literal)? $variant:ident
        $(($($item:ident: $item_how:ident $($item_key:literal)*),*))?
        $({ $($field:ident: $how:ident $($name:literal)*),* })?,
    )*})*) => {$(
        impl $crate::unit::snapshot::codec::Record for $type {
            fn visit(&mut self, codec: &mut $crate::unit::snapshot::codec::Codec<'_>) {
                let word = match self {
                    $($type::$variant { .. } => $word,)*
                };
                if let Some(read) = codec.tag($key, word) {
                    $(if read == $word $(&& codec.has($there))? {
                        $($(let $item = Default::default();)*)?
                        *self = $type::$variant $(($($item),*))? $({ $($field: Default::default()),* })?;
                    } else)* {
                        codec.invalid($key);
                    }
                }
                match self {
                    $($type::$variant $(($($item),*))? $({ $($field),* })? => {
                        $($(codec.$item_how($($item_key,)* $item);)*)?
                        $($(codec.$how($($name,)* $field);)*)?
                    })*
                }
            }
        }
    )*};
}

pub use super::scalar::{Scalar, digits, push_word, quote};
pub(crate) use choice;
pub use record;

/// A soft and a hard limit.
impl Record for (u64, u64) {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        codec.required("soft", &mut self.0);
        codec.required("hard", &mut self.1);
    }
}

/// The names and texts of files.
impl Record for Vec<(String, String)> {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        codec.pairs("file", "name", "text", self);
    }
}

impl<'a> Codec<'a> {
    /// Begins a TOML table at the end of `out`, which already has the heading.
    pub fn write(out: &'a mut String, units: &'a Table) -> Codec<'a> {
        Codec { direction: Direction::Write { out, line: true, first: true }, units }
    }

    /// Begins to read the TOML table `of`. The first error in it is stored in `refusal`.
    pub fn read(table: &'a DeTable<'a>, of: &'a str, refusal: &'a mut Option<String>, units: &'a Table) -> Codec<'a> {
        Codec { direction: Direction::Read { table, of, refusal }, units }
    }

    /// An entry that is always written, and required.
    pub fn required<T: Scalar>(&mut self, key: &str, value: &mut T) {
        if let Some(out) = self.begin(key) {
            value.write(out);
            self.end();
        } else if let Some(found) = self.lookup(key) {
            match T::read(found) {
                Some(read) => *value = read,
                None => self.invalid(key),
            }
        }
    }

    /// An entry that is left out if it has the default value.
    pub fn defaulted<T: Scalar + Default + PartialEq>(&mut self, key: &str, value: &mut T) {
        match &self.direction {
            Direction::Write { .. } if *value == T::default() => {}
            Direction::Read { .. } if !self.has(key) => *value = T::default(),
            Direction::Write { .. } | Direction::Read { .. } => self.required(key, value),
        }
    }

    /// The tag of an enum variant: writes `word`, or returns the tag that was read.
    pub fn tag(&mut self, key: &str, word: &str) -> Option<&'a str> {
        if let Some(out) = self.begin(key) {
            quote(word, out);
            self.end();
            return None;
        }
        let read = self.lookup(key)?.as_str();
        if read.is_none() {
            self.invalid(key);
        }
        read
    }

    /// Whether the TOML table that is being read has this entry.
    pub fn has(&self, key: &str) -> bool {
        matches!(&self.direction, Direction::Read { table, .. } if table.contains_key(key))
    }

    /// A record whose entries are stored in this TOML table.
    pub fn flat(&mut self, part: &mut impl Record) {
        part.visit(self);
    }

    /// A value that is not stored.
    pub fn skip<T>(&mut self, _value: &mut T) {}

    /// A record that is stored as a TOML table in this one.
    pub fn nested(&mut self, key: &str, part: &mut impl Record) {
        self.inner(key, &mut |codec| part.visit(codec));
    }

    /// An optional record; left out if it is `None`.
    pub fn optional<T: Record>(&mut self, key: &str, part: &mut Option<T>) {
        if let Direction::Read { .. } = &self.direction {
            *part = self.has(key).then(T::default);
        }
        if let Some(part) = part {
            self.nested(key, part);
        }
    }

    /// A list of records; left out if it is empty.
    pub fn list<T: Record>(&mut self, key: &str, items: &mut Vec<T>) {
        self.items(key, items, T::visit);
    }

    /// A list of single values. Each is stored as the entry `name` of its own TOML table.
    pub fn scalars<T: Scalar + Default>(&mut self, key: &str, name: &str, items: &mut Vec<T>) {
        self.items(key, items, |item, codec| codec.required(name, item));
    }

    /// A list of pairs. Each is stored as the entries `first` and `second` of its own TOML table.
    pub fn pairs<A, B, C>(&mut self, key: &str, first: &str, second: &str, items: &mut C)
    where
        A: Scalar + Default,
        B: Scalar + Default,
        C: Default + IntoIterator<Item = (A, B)> + FromIterator<(A, B)>,
    {
        let mut pairs = std::mem::take(items).into_iter().collect();
        self.items(key, &mut pairs, |(a, b), codec| {
            codec.required(first, a);
            codec.required(second, b);
        });
        *items = pairs.into_iter().collect();
    }

    /// A command as a list of words; left out if there is none.
    pub fn command(&mut self, key: &str, command: &mut Option<Vec<String>>) {
        let mut argv = command.take().unwrap_or_default();
        self.scalars(key, "word", &mut argv);
        *command = if argv.is_empty() { None } else { Some(argv) };
    }

    /// Writes or reads a list. `visit` does that for each item.
    fn items<T: Default>(&mut self, key: &str, items: &mut Vec<T>, mut visit: impl FnMut(&mut T, &mut Codec<'_>)) {
        let units = self.units;
        match &mut self.direction {
            Direction::Write { .. } if items.is_empty() => {}
            Direction::Write { .. } => {
                let Some(out) = self.begin(key) else { return };
                out.push('[');
                for item in items {
                    inline(out, units, &mut |codec| visit(item, codec));
                    out.push(',');
                }
                out.push(']');
                self.end();
            }
            Direction::Read { table, of, refusal } => {
                items.clear();
                let table = *table;
                let of = *of;
                let Some(DeValue::Array(found)) = table.get(key).map(|found| found.get_ref()) else { return };
                for value in found.iter() {
                    let DeValue::Table(table) = value.get_ref() else { return self.invalid(key) };
                    let mut item = T::default();
                    visit(&mut item, &mut Codec::read(table, of, refusal, units));
                    items.push(item);
                }
            }
        }
    }

    /// Writes or reads a TOML table in this one. `visit` does that for its entries.
    fn inner(&mut self, key: &str, visit: &mut dyn FnMut(&mut Codec<'_>)) {
        let units = self.units;
        if let Some(out) = self.begin(key) {
            inline(out, units, visit);
            self.end();
        } else if let Some(found) = self.lookup(key) {
            match (found, &mut self.direction) {
                (DeValue::Table(table), Direction::Read { of, refusal, .. }) => {
                    visit(&mut Codec::read(table, of, refusal, units));
                }
                _ => self.invalid(key),
            }
        }
    }

    /// Refuses the TOML table, unless it was refused before. `why` gets the name of the TOML table.
    pub fn refuse(&mut self, why: impl FnOnce(&str) -> String) {
        if let Direction::Read { of, refusal, .. } = &mut self.direction
            && refusal.is_none()
        {
            **refusal = Some(why(of));
        }
    }

    /// Refuses the TOML table because the entry `key` is invalid.
    pub fn invalid(&mut self, key: &str) {
        self.refuse(|of| format!("{key} of {of} makes no sense"));
    }

    /// Returns the entry `key` of the TOML table that is being read. Refuses the TOML table if there is none.
    fn lookup(&mut self, key: &str) -> Option<&'a DeValue<'a>> {
        let Direction::Read { table, .. } = &self.direction else { return None };
        let found = table.get(key).map(|found| found.get_ref());
        if found.is_none() {
            self.refuse(|of| format!("{of} has no {key}"));
        }
        found
    }

    /// Writes `key`, and returns the output for its value; `None` if the TOML table is being read.
    fn begin(&mut self, key: &str) -> Option<&mut String> {
        let Direction::Write { out, line, first } = &mut self.direction else { return None };
        if !*first && !*line {
            out.push(',');
        }
        *first = false;
        push_word(key, out);
        out.push('=');
        Some(out)
    }

    /// Ends an entry that was written.
    fn end(&mut self) {
        if let Direction::Write { out, line: true, .. } = &mut self.direction {
            out.push('\n');
        }
    }
}

/// Parses the TOML table `text`. Names of units in it refer to `table`.
///
/// # Errors
/// If the TOML table is invalid.
pub fn parse<T: Record>(text: &str, table: &Table) -> Result<T, String> {
    let document = DeTable::parse(text).map_err(|error| error.message().to_owned())?;
    let mut part = T::default();
    let mut refusal = None;
    part.visit(&mut Codec::read(document.get_ref(), "the page", &mut refusal, table));
    match refusal {
        Some(why) => Err(why),
        None => Ok(part),
    }
}

/// Writes a TOML table in braces, as the value of an entry.
fn inline(out: &mut String, units: &Table, visit: &mut dyn FnMut(&mut Codec<'_>)) {
    out.push('{');
    visit(&mut Codec { direction: Direction::Write { out, line: false, first: true }, units });
    out.push('}');
}

/// Stored as the name of the unit.
impl Record for UnitId {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        let units = &codec.units.units;
        let name = units.get(self.index()).map_or("", |unit| unit.name.as_str());
        if let Some(read) = codec.tag("unit", name) {
            match (0..=u16::MAX).zip(units).find(|(_, unit)| unit.name == read) {
                Some((at, _)) => *self = UnitId(at),
                None => codec.invalid("unit"),
            }
        }
    }
}

impl<T: Record> Record for Box<T> {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        T::visit(self, codec);
    }
}

/// A pid of 1 or less is refused: it cannot be a child of PID 1.
impl Scalar for Pid {
    fn write(&self, out: &mut String) {
        self.0.write(out);
    }

    fn read(value: &DeValue<'_>) -> Option<Pid> {
        i32::read(value).filter(|pid| *pid > 1).map(Pid)
    }
}

/// Stored as its number.
impl Scalar for Stage {
    fn write(&self, out: &mut String) {
        (*self as i32).write(out);
    }

    fn read(value: &DeValue<'_>) -> Option<Stage> {
        i32::read(value).map(Stage::from_number)
    }
}

impl Scalar for Errno {
    fn write(&self, out: &mut String) {
        self.0.write(out);
    }

    fn read(value: &DeValue<'_>) -> Option<Errno> {
        i32::read(value).map(Errno)
    }
}

/// Stored as `exit 3`, `signal 9`, `core 11`, `out-of-memory` or `lost`.
impl Scalar for ExitReason {
    fn write(&self, out: &mut String) {
        let _ = match self {
            ExitReason::Code(code) => write!(out, "\"exit {code}\""),
            ExitReason::Signal { signal, core: false } => write!(out, "\"signal {}\"", signal.0),
            ExitReason::Signal { signal, core: true } => write!(out, "\"core {}\"", signal.0),
            ExitReason::OutOfMemory => write!(out, "\"out-of-memory\""),
            ExitReason::Lost => write!(out, "\"lost\""),
        };
    }

    fn read(value: &DeValue<'_>) -> Option<ExitReason> {
        let text = value.as_str()?;
        let (word, number) = text.split_once(' ').unwrap_or((text, ""));
        let signal = || number.parse().ok().map(Signal);
        match word {
            "exit" => number.parse().ok().map(ExitReason::Code),
            "signal" => signal().map(|signal| ExitReason::Signal { signal, core: false }),
            "core" => signal().map(|signal| ExitReason::Signal { signal, core: true }),
            "out-of-memory" => Some(ExitReason::OutOfMemory),
            "lost" => Some(ExitReason::Lost),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_by_to_string() {
        let written = |entry: &dyn Fn(&mut String)| {
            let mut out = String::new();
            entry(&mut out);
            out
        };

        for number in [i64::MIN, i64::MIN + 1, -10, -1, 0, 1, 9, 10, 99, 100, i64::MAX] {
            assert_eq!(written(&|out| number.write(out)), number.to_string());
        }
        for number in [0, 10, u64::MAX - 1, u64::MAX] {
            assert_eq!(written(&|out| number.write(out)), number.to_string());
        }
        assert_eq!(written(&|out| u8::MAX.write(out)), "255");
    }
}
