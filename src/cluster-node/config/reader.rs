//! Reads typed values from the tree of node.yaml, and collects a mistake for each value that does not fit.
//!
//! A key without a value counts as absent, and one value stands for a list of one.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::document::{Entry, Kind, Node};
use crate::{Invalid, Mistake, Part, value};
use base::suggest::nearest;
use base::text;

/// The keys of `network:` that people write below `networking:`.
const LINK_KEYS: [&str; 7] = ["address", "gateway", "dns", "vlan", "ntp", "links", "routes"];
/// The message about an unknown key begins with this.
pub(super) const UNKNOWN_KEY: &str = "unknown key";
/// An unknown key that is longer than this is not shown in the message: it may be a secret whose key was lost.
const MAX_QUOTED_KEY_BYTES: usize = 21;

/// A key of the file, which may be absent.
#[derive(Clone)]
pub(super) struct Field<'a> {
    /// The path, such as `discovery.bind_port`.
    pub key: String,
    pub line: Option<usize>,
    /// The value; `None` if the key is absent or has none.
    pub node: Option<&'a Node>,
}

impl<'a> Field<'a> {
    pub fn root(node: &'a Node) -> Field<'a> {
        Field { key: String::new(), line: None, node: None }.item(node)
    }

    /// The key `name` below this one.
    pub fn child(&self, name: &str) -> Field<'a> {
        let entry = self.entries().iter().find(|entry| entry.key == name);
        Field {
            key: if self.key.is_empty() { name.to_owned() } else { format!("{}.{name}", self.key) },
            line: entry.map(|entry| entry.line),
            node: entry.map(|entry| &entry.value).filter(|node| !matches!(node.kind, Kind::Null)),
        }
    }

    /// The items of a list, or the value itself if it is no list.
    pub fn items(&self) -> Vec<Field<'a>> {
        match self.node.map(|node| &node.kind) {
            None => Vec::new(),
            Some(Kind::List(items)) => items.iter().map(|item| self.item(item)).collect(),
            Some(_) => vec![self.clone()],
        }
    }

    fn item(&self, node: &'a Node) -> Field<'a> {
        let value = if matches!(node.kind, Kind::Null) { None } else { Some(node) };
        Field { key: self.key.clone(), line: Some(node.line), node: value }
    }

    pub fn entries(&self) -> &'a [Entry] {
        self.node.map(Node::entries).unwrap_or_default()
    }

    /// The text of a scalar.
    pub fn scalar(&self) -> Option<&'a str> {
        match &self.node?.kind {
            Kind::Scalar(text, _) => Some(text),
            _ => None,
        }
    }

    /// The value as it is, for a key that is only passed on.
    pub fn to_value(&self) -> Option<Value> {
        self.node.map(Node::to_value)
    }
}

/// A map whose keys have been checked.
pub(super) struct Fields<'a>(Field<'a>);

impl<'a> Fields<'a> {
    pub fn get(&self, name: &str) -> Field<'a> {
        self.0.child(name)
    }
}

/// Collects the mistakes of a file.
#[derive(Default)]
pub(super) struct Reader {
    mistakes: Vec<Mistake>,
    /// The names of the keys that any map so far may have.
    known: BTreeSet<String>,
    /// The names of the unknown keys that resemble no key of their map.
    unrecognised: BTreeSet<String>,
    /// The names of the unknown keys that invalidate nothing.
    ignored: BTreeSet<String>,
}

impl Reader {
    pub fn new(mistakes: Vec<Mistake>) -> Reader {
        Reader { mistakes, ..Reader::default() }
    }

    /// A reader for a second pass, which ignores the unknown keys that a later version may know. `None` if this reader
    /// has met no such key. A key that is valid in another map is not ignored, because its indentation is probably
    /// wrong.
    pub fn ignoring_later_keys(&self, mistakes: Vec<Mistake>) -> Option<Reader> {
        let ignored = &self.unrecognised - &self.known;
        if ignored.is_empty() {
            return None;
        }
        Some(Reader { ignored, ..Reader::new(mistakes) })
    }

    pub fn finish(mut self) -> Vec<Mistake> {
        self.mistakes.sort_by_key(|mistake| mistake.line);
        self.mistakes
    }

    /// The number of mistakes so far that invalidate something.
    pub fn count(&self) -> usize {
        self.mistakes.iter().filter(|mistake| mistake.invalidates()).count()
    }

    /// The number of all mistakes so far, also of those in sections that a node then ignores.
    pub fn count_all(&self) -> usize {
        self.mistakes.len()
    }

    /// Records a mistake. If the value has a character that only looks like one of YAML's, such as a typographic quote,
    /// the remedy points that out instead.
    pub fn report(&mut self, field: &Field, invalid: impl Into<Invalid>) {
        let mut invalid = invalid.into();
        if let Some(advice) = field.scalar().and_then(text::lookalike) {
            invalid.remedy = Some(advice.to_owned());
        }
        self.mistakes.push(Mistake::new(field.line, &field.key, invalid));
    }

    /// Returns the value of a result, or records its error.
    pub fn check<T>(&mut self, field: &Field, result: Result<T, Invalid>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(invalid) => {
                self.report(field, invalid);
                None
            }
        }
    }

    /// The entries of a map with any keys.
    pub fn map<'a>(&mut self, field: &Field<'a>) -> &'a [Entry] {
        if field.node.is_some_and(|node| !matches!(node.kind, Kind::Map(_))) {
            self.report(
                field,
                Invalid::new("not keys with values", "write 'KEY: VALUE', with a space after the colon"),
            );
        }
        field.entries()
    }

    /// Registers keys of this version. In another map they then count as misplaced, and not as keys of a later version.
    pub fn know(&mut self, keys: &[&str]) {
        self.known.extend(keys.iter().map(|name| (*name).to_owned()));
    }

    /// A map that may have only the keys `known`.
    pub fn fields<'a>(&mut self, field: &Field<'a>, known: &[&str]) -> Fields<'a> {
        self.know(known);
        for Entry { key, line, .. } in self.map(field).iter().filter(|entry| !known.contains(&entry.key.as_str())) {
            let expected = match known {
                [first, second] => format!("{UNKNOWN_KEY}, expected {first} or {second}"),
                _ => format!("{UNKNOWN_KEY}, expected one of {}", known.join(", ")),
            };

            let correction = correction(&field.key, key, known);
            let is_unrecognised = correction.is_none() && may_be_later_key(field, key);
            if is_unrecognised {
                self.unrecognised.insert(key.clone());
            }
            let remedy = correction.unwrap_or_else(|| "check its spelling and its indentation".to_owned());

            let is_safe_to_show = key.len() <= MAX_QUOTED_KEY_BYTES && !key.contains([':', '$', '=', '.']);
            let path = if is_safe_to_show { field.child(key).key } else { field.key.clone() };
            let mut mistake = Mistake::new(Some(*line), &path, Invalid::new(expected, remedy));
            if is_unrecognised && self.ignored.contains(key) {
                mistake.part = Part::Ignored;
            }
            self.mistakes.push(mistake);
        }

        Fields(field.clone())
    }

    pub fn text<'a>(&mut self, field: &Field<'a>) -> Option<&'a str> {
        if field.node.is_some() && field.scalar().is_none() {
            self.report(field, Invalid::new("not a text", "write one value, without brackets"));
        }
        field.scalar()
    }

    pub fn string(&mut self, field: &Field) -> Option<String> {
        self.text(field).map(str::to_owned)
    }

    /// A text that `parse` converts.
    pub fn parsed<T>(&mut self, field: &Field, parse: impl FnOnce(&str) -> Result<T, Invalid>) -> Option<T> {
        let text = self.text(field)?;
        self.check(field, parse(text))
    }

    /// Like [`Reader::parsed`], for a key whose empty text stands for the default.
    pub fn unless_empty<T>(&mut self, field: &Field, parse: impl FnOnce(&str) -> Result<T, Invalid>) -> Option<T> {
        if field.scalar() == Some("") { None } else { self.parsed(field, parse) }
    }

    pub fn boolean(&mut self, field: &Field) -> Option<bool> {
        self.typed(field, "neither true nor false")
    }

    /// A whole number that `parse` converts.
    pub fn number<T>(&mut self, field: &Field, parse: impl FnOnce(u64) -> Result<T, Invalid>) -> Option<T> {
        let number = self.typed(field, "not a whole number")?;
        self.check(field, parse(number))
    }

    /// A scalar in any of YAML's spellings for `T`, with or without quotes.
    fn typed<T: DeserializeOwned>(&mut self, field: &Field, cause: &str) -> Option<T> {
        let value = field.node?;
        let parsed = match &value.kind {
            Kind::Scalar(text, typed) => convert_scalar::<T>(text, typed.as_ref()),
            _ => None,
        };
        self.check(field, parsed.ok_or_else(|| cause.into()))
    }

    /// The valid items of a list, which may also be one text with commas or spaces.
    pub fn list<T>(&mut self, field: &Field, mut parse: impl FnMut(&str) -> Result<T, Invalid>) -> Vec<T> {
        let mut valid = Vec::new();
        for item in field.items() {
            let texts = match (field.scalar(), item.scalar()) {
                (Some(text), _) => value::parts(text),
                (None, Some(text)) => vec![text.to_owned()],
                (None, None) => {
                    self.report(&item, Invalid::new("not a list of texts", "write one such as [first, second]"));
                    continue;
                }
            };
            for text in &texts {
                if let Some(parsed) = self.check(&item, parse(text)) {
                    valid.push(parsed);
                }
            }
        }
        valid
    }
}

/// The remedy for the unknown `key` of the map at `path`, if it looks like a typo or a known mistake. `known` are the
/// keys of that map.
fn correction(path: &str, key: &str, known: &[&str]) -> Option<String> {
    match (path, key) {
        ("networking", key) if LINK_KEYS.contains(&key) => {
            Some("the addresses of the machine itself are in 'network:'".to_owned())
        }
        ("" | "network", "proxy" | "http_proxy" | "https_proxy") => Some("write proxy below 'network:'".to_owned()),
        ("login", "password") => Some(HASH_ADVICE.to_owned()),
        _ if key.contains(':') => Some("write a space after the colon".to_owned()),
        _ => match text::lookalike(key) {
            Some(advice) => Some(advice.to_owned()),
            None => nearest(key, known.iter().copied()).map(|near| format!("write {near} if that is meant")),
        },
    }
}

/// Converts a scalar from its `typed` value, or else from its text, which may have been in quotes.
fn convert_scalar<T: DeserializeOwned>(text: &str, typed: Option<&Value>) -> Option<T> {
    if let Some(value) = typed
        && let Ok(converted) = serde_json::from_value::<T>(value.clone())
    {
        return Some(converted);
    }
    if text.trim().is_empty() {
        return None;
    }
    serde_saphyr::from_str_with_options(text, serde_saphyr::options! { coerce_quoted_scalars: true }).ok()
}

/// Whether an unknown key of `map` may belong to a later version: it has the form of a key, and ignoring it is safe.
fn may_be_later_key(map: &Field, key: &str) -> bool {
    let is_name = key.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-'));
    let holds = |is_wanted: fn(&str) -> bool| map.child(key).node.is_some_and(|node| contains(node, is_wanted));
    let has_address = holds(|text| text.split('/').next().is_some_and(|start| start.parse::<IpAddr>().is_ok()));

    // The unknown key may be a misspelling of one of the `needed` keys. Ignoring it would then open every port, end
    // every login, lose k3s, or change the machine's address. So it is ignored only if one of those keys is present
    // too.
    let needed: &[&str] = match map.key.as_str() {
        "" if holds(|text| text == "allow") => &["firewall"],
        "" if holds(|text| [crate::ssh_keys::KEYS, "password_hash"].contains(&text)) => &["login"],
        "" if has_address && holds(|text| text.starts_with("address")) => &["network"],
        "firewall" => &["allow"],
        "login" => &[crate::ssh_keys::KEYS, "password_hash"],
        "roles.capabilities.k3s_binary" => &["source", "amd64", "arm64"],
        "network" if has_address => &["address", "links"],
        link if has_address && link.starts_with("network.links.") => &["address"],
        _ => &[],
    };

    // The key may be an interface that has lost its line `links:`. Ignoring it would lose its address.
    let is_link = map.key == "network" && map.child(key).child("address").node.is_some();
    let has_needed_key = needed.is_empty() || needed.iter().any(|name| map.child(name).node.is_some());
    is_name && !is_link && has_needed_key
}

/// Whether `is_wanted` accepts any key or scalar within `node`.
fn contains(node: &Node, is_wanted: fn(&str) -> bool) -> bool {
    match &node.kind {
        Kind::Null => false,
        Kind::Scalar(text, _) => is_wanted(text),
        Kind::List(items) => items.iter().any(|item| contains(item, is_wanted)),
        Kind::Map(entries) => entries.iter().any(|entry| is_wanted(&entry.key) || contains(&entry.value, is_wanted)),
    }
}

/// Advice for a password that is not a hash.
pub(super) const HASH_ADVICE: &str = "write password_hash with what 'openssl passwd -6' prints";
