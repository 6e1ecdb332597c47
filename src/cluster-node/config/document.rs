//! Turns the bytes of node.yaml into a tree with line numbers. After a syntax error only the top-level section that
//! contains it is lost.

use std::fmt::{self, Formatter};

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::{DuplicateKeyPolicy, Error, NonFiniteFloatPolicy, Spanned};
use zeroize::Zeroizing;

use crate::encoding::decode_lossy;
use crate::{Invalid, Mistake, ssh_keys};
use base::text;
use k3s_policy::configuration::takes_text;

/// Maximum number of top-level keys of a file with a syntax error. The file is parsed once for each.
const MAX_RECOVERED_SECTIONS: usize = 40;

/// A value of the file.
pub(super) struct Node {
    /// Its first line, from 1.
    pub line: usize,
    pub kind: Kind,
}

pub(super) enum Kind {
    Null,
    /// The text as it is written, and its value if YAML takes it for a number or a boolean.
    Scalar(Zeroizing<String>, Option<Value>),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

/// A key with its value.
pub(super) struct Entry {
    pub key: String,
    /// The line of the key.
    pub line: usize,
    pub value: Node,
}

impl Node {
    /// The entries of a map; none for any other value.
    pub fn entries(&self) -> &[Entry] {
        match &self.kind {
            Kind::Map(entries) => entries,
            _ => &[],
        }
    }

    /// The value without its lines.
    pub fn to_value(&self) -> Value {
        match &self.kind {
            Kind::Null => Value::Null,
            Kind::Scalar(text, typed) => typed.clone().unwrap_or_else(|| text.as_str().into()),
            Kind::List(items) => items.iter().map(Node::to_value).collect(),
            Kind::Map(entries) => entries.iter().map(|entry| (entry.key.clone(), entry.value.to_value())).collect(),
        }
    }

    /// The first line on which a key or a value has a byte that was not UTF-8.
    fn undecoded_line(&self) -> Option<usize> {
        let is_undecoded = |text: &str| text.contains(char::REPLACEMENT_CHARACTER);
        match &self.kind {
            Kind::Null => None,
            Kind::Scalar(text, _) => is_undecoded(text).then_some(self.line),
            Kind::List(items) => items.iter().find_map(Node::undecoded_line),
            // The bytes may be in the comment of an SSH key, where they do no harm.
            Kind::Map(entries) => {
                let mut checked = entries.iter().filter(|entry| entry.key != ssh_keys::KEYS);
                checked.find_map(
                    |entry| if is_undecoded(&entry.key) { Some(entry.line) } else { entry.value.undecoded_line() },
                )
            }
        }
    }
}

/// The value of a key of `k3s.server` or `k3s.agent`. k3s turns each value back into a text, in Go's spelling. So a value
/// keeps its type only if that gives the text that the owner wrote, or if it is a switch.
pub(super) fn k3s_option(entry: &Entry) -> Value {
    let convert = |node: &Node| match &node.kind {
        Kind::Scalar(_, Some(Value::Bool(value))) if !takes_text(&entry.key) => (*value).into(),
        Kind::Scalar(text, Some(value)) if !value.is_f64() && is_json_spelling(text, value) => value.clone(),
        Kind::Scalar(text, _) => text.as_str().into(),
        Kind::Null | Kind::List(_) | Kind::Map(_) => node.to_value(),
    };
    match &entry.value.kind {
        Kind::List(items) => items.iter().map(convert).collect(),
        _ => convert(&entry.value),
    }
}

pub(super) fn is_json_spelling(text: &str, value: &Value) -> bool {
    serde_json::to_string(value).is_ok_and(|json| json == text)
}

/// The readable sections of a file.
pub(super) struct Document {
    pub root: Node,
    /// The known sections that are missing in `root` because of a syntax error.
    pub unreadable: Vec<&'static str>,
    pub mistakes: Vec<Mistake>,
}

impl Document {
    pub fn parse(bytes: &[u8]) -> Document {
        let (decoded, is_lossy) = decode_lossy(bytes);
        let text = ssh_keys::escape_backslashes(&decoded);
        let mut document = match tree(&text) {
            Ok(root) => Document { root, unreadable: Vec::new(), mistakes: Vec::new() },
            Err(error) => Document::recover(&text, &error),
        };
        document.note_swallowed_firewall(&text);
        if !is_lossy {
            return document;
        }

        for Entry { key, value, .. } in document.root.entries() {
            if let Some(line) = value.undecoded_line()
                && SECTIONS.contains(&key.as_str())
            {
                let invalid = Invalid::new("a value has a byte of another encoding", "save the file as UTF-8");
                document.mistakes.push(Mistake::new(Some(line), key, invalid));
            }
        }
        document
    }

    /// Marks `firewall` as unreadable if its lines have become part of a text, as after an unclosed quote. If it counted
    /// as absent, every port would open.
    fn note_swallowed_firewall(&mut self, text: &str) {
        let name = "firewall";
        let is_known = self.unreadable.contains(&name) || self.root.entries().iter().any(|entry| entry.key == name);
        if !is_known && let Some(index) = text.lines().position(|line| line.starts_with("firewall:")) {
            let invalid = Invalid::new("the section is part of a text above it", "close the quote of that text");
            self.unreadable.push(name);
            self.mistakes.push(Mistake::new(Some(index + 1), name, invalid));
        }
    }

    /// Parses a text with a syntax error section by section. Each section is parsed together with the good sections
    /// before it, whose anchors it may use. A bad section is replaced by empty lines, which keeps the line numbers.
    fn recover(text: &str, error: &Error) -> Document {
        let empty = || Node { line: 1, kind: Kind::Null };
        let mut document = Document { root: empty(), unreadable: Vec::new(), mistakes: Vec::new() };
        let chunks = chunks(text);
        // In UTF-16 without a byte order mark, zero bytes hide the name of every section.
        let hides_sections = text.contains('\0') && text.lines().all(|line| section_of(line).is_none());
        if hides_sections || chunks.len() > MAX_RECOVERED_SECTIONS {
            document.unreadable = SECTIONS.to_vec();
            // An unreadable `firewall` closes ports, which the owner of a file without that word has not asked for.
            if !text.replace('\0', "").contains("firewall") {
                document.unreadable.retain(|section| *section != "firewall");
            }
            document.mistakes.push(syntax_mistake(text, "", error, 1, usize::MAX));
            return document;
        }

        let mut good = Zeroizing::new(String::with_capacity(text.len()));
        for chunk in chunks {
            let good_length = good.len();
            let first = good.matches('\n').count() + 1;
            good.push_str(chunk);
            let parsed = tree(&good);

            let name = chunk.lines().next().filter(|line| !line.starts_with([' ', '\t'])).and_then(section_of);
            let key = name.unwrap_or_default();
            let last = first + chunk.lines().count().saturating_sub(1);

            match parsed {
                Ok(root) if matches!(root.kind, Kind::Null | Kind::Map(_)) => {
                    document.root = root;
                    continue;
                }
                // A stray word parses as a scalar, which no key could follow.
                Ok(_) => {
                    let line = first + chunk.lines().position(has_content).unwrap_or_default();
                    let invalid = Invalid::new("not a key with a value", "write 'KEY: VALUE', or # before a comment");
                    document.mistakes.push(Mistake::new(Some(line), key, invalid));
                }
                Err(error) => document.mistakes.push(syntax_mistake(text, key, &error, first, last)),
            }

            document.unreadable.extend(name);
            // The bad chunk may contain the header of another section that is indented by mistake. That section is
            // reported as unreadable, so that it does not count as absent.
            for (line, content) in (first..).zip(chunk.lines()) {
                let Some(hidden) = section_of(content) else { continue };
                // These two section names are also valid keys below `roles:`, where the indentation is correct.
                let is_key_of_roles = name == Some("roles") && matches!(hidden, "k3s" | "virtual_ip");
                if !is_key_of_roles && !document.unreadable.contains(&hidden) {
                    document.unreadable.push(hidden);
                    let invalid = Invalid::new("the section is left out", "begin its first line without a blank");
                    document.mistakes.push(Mistake::new(Some(line), hidden, invalid));
                }
            }

            good.truncate(good_length);
            good.extend(chunk.matches('\n'));
        }

        // If a section is there twice, both are dropped: either may be the intended one.
        if let Kind::Map(entries) = &mut document.root.kind {
            entries.retain(|entry| !document.unreadable.contains(&entry.key.as_str()));
        }
        document
    }
}

pub(super) fn has_content(line: &str) -> bool {
    !line.trim().is_empty() && !line.trim_start().starts_with('#')
}

/// Splits a text before each line that begins a top-level key. A second YAML document is one chunk, so that none of
/// its sections is used.
fn chunks(text: &str) -> Vec<&str> {
    let mut starts = vec![0];
    let mut offset = 0;
    let mut has_keys = false;
    for line in text.split_inclusive('\n') {
        let is_marker = line.starts_with("---") || line.starts_with("...");
        let is_key = has_content(line) && !is_marker && !line.starts_with([' ', '\t', '-', ']', '}', ',', '%']);
        let ends_document = is_marker && has_keys;
        if (is_key || ends_document) && offset > 0 {
            starts.push(offset);
        }
        if ends_document {
            break;
        }
        has_keys |= is_key;
        offset += line.len();
    }

    let ends = starts.iter().skip(1).copied().chain([text.len()]);
    starts.iter().zip(ends).filter_map(|(start, end)| text.get(*start..end)).collect()
}

/// The known section whose name is the first word of a line.
fn section_of(line: &str) -> Option<&'static str> {
    let word = line.trim_start().trim_start_matches(['"', '\'']).split([':', '"', '\'', ' ', '\t']).next()?;
    SECTIONS.into_iter().find(|section| *section == word)
}

/// The mistake for an error of the YAML parser in the lines from `first` to `last`.
fn syntax_mistake(text: &str, key: &str, error: &Error, first: usize, last: usize) -> Mistake {
    let error = error.without_snippet();
    let reported_line = error.location().map_or(first, |location| location.line() as usize);
    let line = reported_line.max(first).min(last);
    let written = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();

    // The parser reports a tab at the line before it, because the value there might continue. So the next line with
    // content is checked too.
    let from_reported_line = (1..=last).zip(text.lines()).skip(line.saturating_sub(1));
    for (number, content) in from_reported_line.filter(|(_, content)| has_content(content)).take(2) {
        if content.trim_start_matches(' ').starts_with('\t') {
            let invalid = Invalid::new("the line is indented with a tab", "write spaces in its place");
            return Mistake::new(Some(number), key, invalid);
        }
    }

    let invalid = match error {
        Error::DuplicateMappingKey { .. } => Invalid::new("this key is there twice", "merge the two, or remove one"),
        Error::Budget { breach: serde_saphyr::budget::BudgetBreach::Nodes { .. }, .. } => {
            Invalid::new(format!("the file has more than {MAX_NODES} keys and values"), "remove some")
        }
        Error::MultipleDocuments { .. } => Invalid::new("a second YAML document begins", "remove the line ---"),
        _ => {
            // The library appends the position to its message.
            let message = error.to_string().replace('\n', " ");
            let message = message.trim_prefix("error: ");
            let cause = message.rsplit_once(" at line ").map_or(message, |(cause, _)| cause);
            let remedy = match text::lookalike(written) {
                Some(advice) => advice,
                None if ssh_keys::SSH_KEY_TYPES.iter().any(|kind| written.trim_start().starts_with(kind)) => {
                    "indent an SSH key by four spaces"
                }
                None if written.contains('\\') => "put a value with a backslash in single quotes",
                None if written.contains(": *") => "put a value that begins with * in quotes",
                None => "check the indentation, the colons, the quotes and the brackets here and in the line before",
            };
            Invalid::new(cause, remedy)
        }
    };

    Mistake::new(Some(line), key, invalid)
}

/// The parser recurses. Without optimisation, its default of 64 levels overflows the stack of a thread.
const MAX_DEPTH: usize = 32;
/// Maximum number of keys and values. Some checks compare each with all others.
const MAX_NODES: usize = 5_000;

/// Parses a text as YAML.
fn tree(text: &str) -> Result<Node, Error> {
    let options = serde_saphyr::options! {
        with_snippet: false,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        budget: serde_saphyr::budget! { max_depth: MAX_DEPTH, max_nodes: MAX_NODES },
    };
    if !text.lines().any(has_content) {
        return Ok(Node { line: 1, kind: Kind::Null });
    }
    serde_saphyr::from_str_with_options(text, options).map(|raw| located(raw, text))
}

/// Parses a file as cloud-init does: the last of two equal keys counts, and a value may be `!!binary`.
pub(super) fn lenient_tree(bytes: &[u8]) -> Option<Node> {
    let text = ssh_keys::escape_backslashes(&decode_lossy(bytes).0);
    let options = serde_saphyr::options! {
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        ignore_binary_tag_for_string: true,
    };
    serde_saphyr::from_str_with_options(&text, options).ok().map(|raw| located(raw, &text))
}

/// A value as the library returns it.
enum Raw {
    Null,
    Text(Zeroizing<String>),
    Typed(Value),
    List(Vec<Spanned<Raw>>),
    Map(Vec<(Spanned<String>, Spanned<Raw>)>),
}

/// Converts a value. The spelling of a number or a boolean is taken from `source`: a node may be named `007` or `no`.
fn located(raw: Spanned<Raw>, source: &str) -> Node {
    let kind = match raw.value {
        Raw::Null => Kind::Null,
        Raw::Text(text) => Kind::Scalar(text, None),
        Raw::Typed(value) => {
            let span = raw.defined.span();
            let spelling = match (span.byte_offset(), span.byte_len()) {
                (Some(start), Some(length)) => source.get(start as usize..(start + length) as usize),
                _ => None,
            };
            let written = spelling.map_or_else(|| value.to_string(), str::to_owned);
            // YAML reads `3e4567` as infinity. JSON has no infinity and yields null, so only the text is kept.
            let typed = if value.is_null() { None } else { Some(value) };
            Kind::Scalar(Zeroizing::new(written), typed)
        }
        Raw::List(items) => Kind::List(items.into_iter().map(|item| located(item, source)).collect()),
        Raw::Map(entries) => {
            let mut converted = Vec::new();
            for (key, value) in entries {
                let line = key.referenced.line() as usize;
                converted.push(Entry { line, key: key.value, value: located(value, source) });
            }
            Kind::Map(converted)
        }
    };
    Node { line: raw.referenced.line() as usize, kind }
}

impl<'de> Deserialize<'de> for Raw {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Raw, D::Error> {
        from.deserialize_any(RawVisitor)
    }
}

struct RawVisitor;

impl<'de> Visitor<'de> for RawVisitor {
    type Value = Raw;

    fn expecting(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Raw, E> {
        Ok(Raw::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Raw, E> {
        Ok(Raw::Typed(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Raw, E> {
        Ok(Raw::Typed(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Raw, E> {
        Ok(Raw::Typed(value.into()))
    }

    // JSON has no integers of this size. The digits are kept in the spelling.
    fn visit_i128<E>(self, value: i128) -> Result<Raw, E> {
        Ok(Raw::Typed((value as f64).into()))
    }

    fn visit_u128<E>(self, value: u128) -> Result<Raw, E> {
        Ok(Raw::Typed((value as f64).into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Raw, E> {
        Ok(Raw::Typed(value.into()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Raw, E> {
        Ok(Raw::Text(Zeroizing::new(text.to_owned())))
    }

    fn visit_string<E>(self, text: String) -> Result<Raw, E> {
        Ok(Raw::Text(Zeroizing::new(text)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut all: A) -> Result<Raw, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = all.next_element()? {
            items.push(item);
        }
        Ok(Raw::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut all: A) -> Result<Raw, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = all.next_entry()? {
            entries.push(entry);
        }
        Ok(Raw::Map(entries))
    }
}

/// The top-level keys.
pub(crate) const SECTIONS: [&str; 21] = [
    "identity",
    "discovery",
    "networking",
    "network",
    "login",
    "firewall",
    "roles",
    "logging",
    "cluster",
    "k3s",
    "disks",
    "virtual_ip",
    "alerts",
    "kernel_arguments",
    "upgrade",
    "backup",
    "copies",
    "time_zone",
    "k3s_version",
    "gpu",
    "install",
];

#[cfg(test)]
mod tests {
    #[test]
    fn a_file_with_too_many_values_is_refused() {
        let keys: String = (0..80_000).map(|number| format!("zz{number}: 1\n")).collect();
        let seeds = format!("discovery:\n  bootstrap_peers:\n{}", "  - 192.0.2.1\n".repeat(40_000));

        for text in [keys, seeds] {
            let mistakes = super::Document::parse(text.as_bytes()).mistakes;
            assert_eq!(mistakes.len(), 1);
            assert_eq!(mistakes[0].invalid.cause, "the file has more than 5000 keys and values");
        }
    }
}
