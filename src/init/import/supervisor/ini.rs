//! Parses INI files as Python's `configparser` does with Supervisor's options.

use std::cell::Cell;
use std::collections::BTreeMap;

use crate::host::parent;
use base::text::lookalike::advice;

/// The section whose settings apply to all others.
pub const DEFAULTS: &str = "DEFAULT";
/// The limit on the settings and section headers of all files. It keeps a file of another kind from taking minutes.
const MAX_ENTRIES: usize = 30_000;

/// The value of a key.
pub struct Entry {
    pub value: String,
    /// The file and the line.
    pub place: String,
    /// Whether the translation has read it.
    pub is_used: Cell<bool>,
}

/// A section. If its header is repeated, the later settings override the earlier ones.
#[derive(Default)]
pub struct Section {
    pub name: String,
    /// The file and the line of its first header.
    pub place: String,
    pub entries: BTreeMap<String, Entry>,
}

/// The sections of all files, in the order of their first header.
#[derive(Default)]
pub struct Ini {
    pub sections: Vec<Section>,
    count: usize,
}

impl Ini {
    pub fn section(&self, name: &str) -> Option<&Section> {
        self.sections.iter().find(|section| section.name == name)
    }

    /// The index of the section `name`, which is added if it is new.
    pub fn open(&mut self, name: &str, place: &str) -> usize {
        if let Some(index) = self.sections.iter().position(|section| section.name == name) {
            return index;
        }
        self.sections.push(Section { name: name.to_owned(), place: place.to_owned(), ..Section::default() });
        self.sections.len() - 1
    }

    /// Sets `key` in the section with this index.
    pub fn set(&mut self, section: usize, key: &str, value: String, place: String) {
        self.sections[section].entries.insert(key.to_owned(), Entry { value, place, is_used: Cell::new(false) });
    }

    /// Adds the file at `path`, and replaces `%(here)s` by its directory.
    pub fn read(&mut self, path: &str, text: &str) -> base::Result<()> {
        let here = parent(path).replace('%', "%%");
        let located = |value: &str| value.trim().replace("%(here)s", &here);

        let mut section = None::<usize>;
        let mut key = String::new();
        let mut key_indent = 0;
        let mut blanks = 0;

        for (whole, number) in text.lines().zip(1..) {
            let line = without_comment(whole).trim();
            if line.is_empty() {
                // A value that continues keeps its blank lines, but not its comment lines.
                if whole.trim().is_empty() {
                    blanks += 1;
                }
                continue;
            }

            let gap = "\n".repeat(1 + std::mem::take(&mut blanks));
            let indent = whole.chars().take_while(|letter| letter.is_whitespace()).count();
            if indent > key_indent
                && let Some(entry) = section.and_then(|index| self.sections[index].entries.get_mut(&key))
            {
                entry.value.push_str(&(gap + &located(line)));
                continue;
            }

            key_indent = indent;
            let place = format!("{path}:{number}");
            let wrong = |text: &str| base::Error::from(format!("{place}: {text}{}", advice(line, 1)));
            self.count += 1;
            if self.count > MAX_ENTRIES {
                return Err(wrong(&format!("there are more than {MAX_ENTRIES} settings; is this the right file?")));
            }

            if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.rsplit_once(']')) {
                section = Some(self.open(name, &place));
                key = String::new();
                continue;
            }

            let index =
                section.ok_or_else(|| wrong("this line is in no section; begin with one such as [supervisord]"))?;
            let setting = line.split_once(['=', ':']).filter(|(name, _)| !name.is_empty());
            let (name, value) = setting
                .ok_or_else(|| wrong("this is no setting; write KEY=VALUE, or indent a line that continues a value"))?;
            key = name.trim().to_lowercase();
            self.set(index, &key, located(value), place);
        }

        Ok(())
    }
}

/// Cuts `line` at a `;` or `#` that follows a blank, even in quotes. Like Python, it tries the first `;` and the first
/// `#`, then the second of each, and so on. So the cut is not always at the leftmost sign.
fn without_comment(line: &str) -> &str {
    let starts = [comment_start(line, ';'), comment_start(line, '#')];
    match starts.into_iter().flatten().min() {
        Some((_, offset)) => &line[..offset],
        None => line,
    }
}

/// The first occurrence of `sign` that begins a comment: its number among the occurrences, and its offset.
fn comment_start(line: &str, sign: char) -> Option<(usize, usize)> {
    let mut positions = line.match_indices(sign).map(|(at, _)| at).enumerate();
    positions.find(|(_, at)| line[..*at].chars().next_back().is_none_or(char::is_whitespace))
}
