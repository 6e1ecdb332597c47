//! The syntax of a unit file, as in systemd.syntax(7), and its specifiers, as in systemd.unit(5).

use std::cell::Cell;

/// The specifiers that are the same for every unit of the system manager.
const FIXED_SPECIFIERS: [(char, &str); 15] = [
    ('%', "%"),
    ('t', "/run"),
    ('S', "/var/lib"),
    ('C', "/var/cache"),
    ('L', "/var/log"),
    ('D', "/usr/share"),
    ('E', "/etc"),
    ('T', "/tmp"),
    ('V', "/var/tmp"),
    ('h', "/root"),
    ('s', "/bin/sh"),
    ('u', "root"),
    ('g', "root"),
    ('U', "0"),
    ('G', "0"),
];

/// One assignment.
pub struct Setting {
    pub section: String,
    pub key: String,
    pub value: String,
    is_taken: Cell<bool>,
}

/// A unit file, which remembers which of its settings have been converted.
pub struct UnitFile {
    file_name: String,
    /// Whether it only overrides settings of another file.
    pub is_drop_in: bool,
    /// The path of each merged drop-in, or the reason why one is unreadable.
    pub drop_ins: Vec<base::Result<String>>,
    settings: Vec<Setting>,
}

impl UnitFile {
    /// Parses the file at `path`. A file in `NAME.service.d` has the name of that directory.
    pub fn parse(path: &str, text: &str) -> UnitFile {
        let mut components = path.rsplit('/');
        let base_name = components.next().unwrap_or_default();
        let overridden = components.next().and_then(|directory| directory.strip_suffix(".d"));
        let overridden = overridden.filter(|name| name.ends_with(".service") || name.ends_with(".timer"));

        let mut settings = Vec::new();
        let mut section = "";
        let lines = logical_lines(text);
        for line in lines.iter().map(|line| line.trim()) {
            if let Some(name) = line.strip_circumfix('[', ']') {
                section = name;
            } else if let Some((key, value)) = line.split_once('=') {
                let [section, key, value] = [section, key, value].map(|part| part.trim().to_owned());
                // systemd ignores these, too.
                let is_taken = Cell::new(section.starts_with("X-") || key.starts_with("X-"));
                settings.push(Setting { section, key, value, is_taken });
            }
        }

        UnitFile {
            file_name: overridden.unwrap_or(base_name).to_owned(),
            is_drop_in: overridden.is_some(),
            drop_ins: Vec::new(),
            settings,
        }
    }

    /// Appends the settings of a drop-in, which is given as its path and its text.
    pub fn merge(&mut self, drop_in: base::Result<(String, String)>) {
        if let Ok((path, text)) = &drop_in {
            self.settings.extend(UnitFile::parse(path, text).settings);
        }
        self.drop_ins.push(drop_in.map(|(path, _)| path));
    }

    pub fn file_name(&self) -> &str {
        &self.file_name
    }

    /// The name without its type: `getty@tty1` of `getty@tty1.service`.
    pub fn stem(&self) -> &str {
        let name = self.file_name();
        let known_suffix = [".service", ".timer"].iter().find_map(|kind| name.rfind(kind));
        let Some(end) = known_suffix.or_else(|| name.rfind('.')) else { return name };
        name.get(..end).unwrap_or(name)
    }

    pub fn is_timer(&self) -> bool {
        self.settings.iter().any(|setting| setting.section == "Timer")
    }

    /// The assignments that `is_wanted` selects and that no empty one has reset. All selected ones count as converted.
    pub fn take_where(&self, is_wanted: impl Fn(&Setting) -> bool) -> Vec<&Setting> {
        let mut taken = Vec::new();
        for setting in self.settings.iter().filter(|setting| is_wanted(setting)) {
            setting.is_taken.set(true);
            if setting.value.is_empty() { taken.clear() } else { taken.push(setting) }
        }
        taken
    }

    /// The values of a key that can be repeated.
    pub fn take_all(&self, section: &str, key: &str) -> Vec<&str> {
        let taken = self.take_where(|setting| setting.section == section && setting.key == key);
        taken.into_iter().map(|setting| setting.value.as_str()).collect()
    }

    /// The units that a dependency lists. An empty assignment does not reset a dependency.
    pub fn take_units(&self, key: &str) -> Vec<String> {
        let mut units = Vec::new();
        for setting in self.settings.iter().filter(|setting| setting.section == "Unit" && setting.key == key) {
            setting.is_taken.set(true);
            units.extend(setting.value.split_whitespace().map(|name| self.expand(name)));
        }
        units
    }

    /// The value of a key of `[Service]`. The last one counts.
    pub fn take(&self, key: &str) -> Option<&str> {
        self.take_all("Service", key).pop()
    }

    /// The keys that nothing has taken.
    pub fn untaken(&self) -> impl Iterator<Item = &Setting> {
        self.settings.iter().filter(|setting| !setting.is_taken.get())
    }

    /// Replaces the specifiers that the file's name decides. The others stay as they are.
    pub fn expand(&self, text: &str) -> String {
        self.expand_with(text, &mut Vec::new())
    }

    /// Each specifier that [`UnitFile::expand`] leaves, with its key.
    pub fn open_specifiers(&self) -> Vec<(&str, char)> {
        let mut found = Vec::new();
        for setting in self.settings.iter().filter(|setting| setting.is_taken.get()) {
            let mut open = Vec::new();
            self.expand_with(&setting.value, &mut open);
            found.extend(open.into_iter().map(|letter| (setting.key.as_str(), letter)));
        }
        found
    }

    fn expand_with(&self, text: &str, open: &mut Vec<char>) -> String {
        let mut expanded = String::new();
        let mut letters = text.chars().peekable();
        while let Some(letter) = letters.next() {
            let next = if letter == '%' { letters.peek().copied() } else { None };
            match next.and_then(|next| self.specifier(next)) {
                Some(value) => {
                    expanded.push_str(&value);
                    letters.next();
                }
                None => {
                    open.extend(next.filter(char::is_ascii_alphabetic));
                    expanded.push(letter);
                }
            }
        }
        expanded
    }

    fn specifier(&self, letter: char) -> Option<String> {
        let (prefix, instance) = match self.stem().split_once('@') {
            None => (self.stem(), Some("")),
            // A template has no instance yet.
            Some((prefix, "")) => (prefix, None),
            Some((prefix, instance)) => (prefix, Some(instance)),
        };
        let unescaped = |name: &str| unescape(&name.replace('-', "/"));
        match letter {
            'n' => instance.map(|_| self.file_name.clone()),
            'N' => instance.map(|_| self.stem().to_owned()),
            'i' => instance.map(str::to_owned),
            'I' => instance.map(unescaped),
            'p' => Some(prefix.to_owned()),
            'P' => Some(unescaped(prefix)),
            _ => FIXED_SPECIFIERS.iter().find(|(known, _)| *known == letter).map(|(_, value)| (*value).to_owned()),
        }
    }
}

/// The lines without comments. One that ends in an odd number of backslashes goes on in the next.
fn logical_lines(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut whole = String::new();
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let backslashes = line.len() - line.trim_end_matches('\\').len();
        match line.strip_suffix('\\') {
            Some(start) if backslashes % 2 == 1 => whole.extend([start, " "]),
            _ => lines.push(std::mem::take(&mut whole) + line),
        }
    }
    lines.push(whole);
    lines
}

/// A word of a value.
pub struct Word<'a> {
    /// Its meaning, without quotes and escapes.
    pub text: String,
    /// The word as it is written.
    pub source: &'a str,
}

/// Splits `text` at blanks outside of quotes, and resolves C's escapes. `None` if a quote is not closed.
pub fn split_words(text: &str) -> Option<Vec<Word<'_>>> {
    split(text, escape)
}

/// Splits the value of a variable as `$NAME` does: a backslash only protects the next character.
pub fn split_value(text: &str) -> Option<Vec<Word<'_>>> {
    split(text, |rest| Some((vec![*rest.first()?], 1)))
}

/// Takes what follows a backslash. Returns the bytes that an escape stands for, and its length.
type Escape = fn(&[u8]) -> Option<(Vec<u8>, usize)>;

fn split(text: &str, escape: Escape) -> Option<Vec<Word<'_>>> {
    let mut words = Vec::new();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() {
        let mut bytes = Vec::new();
        let mut quote = None;
        let mut at = 0;

        while let Some(&byte) = rest.as_bytes().get(at) {
            if quote.is_none() && byte.is_ascii_whitespace() {
                break;
            }
            at += 1;
            match (byte, quote) {
                (b'\\', _) => at += push_escape(&mut bytes, rest.as_bytes().get(at..)?, escape),
                (_, Some(open)) if byte == open => quote = None,
                (b'"' | b'\'', None) => quote = Some(byte),
                _ => bytes.push(byte),
            }
        }

        if quote.is_some() {
            return None;
        }

        let (source, later) = rest.split_at_checked(at)?;
        words.push(Word { text: String::from_utf8(bytes).ok()?, source });
        rest = later.trim_ascii_start();
    }

    Some(words)
}

/// Appends the meaning of the escape at the start of `rest`, and returns its length. An unknown one stays as it is.
fn push_escape(bytes: &mut Vec<u8>, rest: &[u8], escape: Escape) -> usize {
    if let Some((meant, length)) = escape(rest) {
        bytes.extend(meant);
        return length;
    }

    bytes.push(b'\\');
    let Some(next) = rest.first() else { return 0 };
    bytes.push(*next);
    1
}

/// An [`Escape`] for C's escapes: `\xHH`, `\OOO`, `\uHHHH`, `\UHHHHHHHH`, and single letters. NUL is refused.
fn escape(rest: &[u8]) -> Option<(Vec<u8>, usize)> {
    let number = |from: usize, to: usize, radix: u32| {
        let digits = str::from_utf8(rest.get(from..to)?).ok()?;
        u32::from_str_radix(digits, radix).ok().filter(|value| *value != 0 && !digits.starts_with('+'))
    };
    let byte = |from: usize, radix: u32| {
        let value = u8::try_from(number(from, 3, radix)?).ok()?;
        Some((vec![value], 3))
    };
    let code_point = |length: usize| {
        let letter = char::from_u32(number(1, length, 16)?)?;
        Some((letter.to_string().into_bytes(), length))
    };

    let meant = match *rest.first()? {
        b'x' => return byte(1, 16),
        b'0'..=b'7' => return byte(0, 8),
        b'u' => return code_point("uHHHH".len()),
        b'U' => return code_point("UHHHHHHHH".len()),
        b'a' => 0x07,
        b'b' => 0x08,
        b'f' => 0x0c,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 0x0b,
        b's' => b' ',
        same @ (b'\\' | b'"' | b'\'') => same,
        _ => return None,
    };
    Some((vec![meant], 1))
}

/// Resolves the escapes in a part of a unit's name.
fn unescape(name: &str) -> String {
    let word = split_words(name).and_then(|words| words.into_iter().next());
    word.map_or_else(|| name.to_owned(), |word| word.text)
}
