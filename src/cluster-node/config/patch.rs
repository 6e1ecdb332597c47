//! Changes values in the text of a YAML file. All other bytes stay: comments, order, quotes and line ends.
//!
//! Each step makes one splice, after which the file is parsed again. So an alias whose anchor has changed is a further
//! difference, and a later step replaces it by its former value.

use std::net::Ipv4Addr;
use std::ops::Range;

use serde_json::{Map, Value, json};
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, StructureStyle};

/// Ends an edit that does not converge.
const MAX_STEPS: usize = 1000;

/// A range of the file, and the text that replaces it.
type Splice = (Range<usize>, String);

/// An entry of a map, an item of a list, or the whole file.
#[derive(Default)]
struct Item {
    key: Option<String>,
    /// The offset of the key, or of the dash.
    start: usize,
    /// The offset after the key's colon, or after the anchor that follows it.
    head_end: usize,
    value: Range<usize>,
    style: Style,
    items: Vec<Item>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Style {
    /// Nothing follows the key.
    #[default]
    Empty,
    Scalar(Spelling),
    Block,
    Flow,
}

/// How a scalar is written.
#[derive(Clone, Copy, PartialEq)]
enum Spelling {
    Plain,
    SingleQuoted,
    DoubleQuoted,
    /// After `|` or `>`.
    Lines,
}

impl From<&ScalarStyle> for Spelling {
    fn from(style: &ScalarStyle) -> Spelling {
        match style {
            ScalarStyle::Plain { .. } => Spelling::Plain,
            ScalarStyle::SingleQuoted { .. } => Spelling::SingleQuoted,
            ScalarStyle::DoubleQuoted { .. } => Spelling::DoubleQuoted,
            _ => Spelling::Lines,
        }
    }
}

/// Returns `bytes` with the values `wanted`; `None` if no splices achieve that. `bytes` is not in UTF-16.
pub(crate) fn apply(
    bytes: &[u8],
    wanted: &Value,
    parse: fn(&[u8]) -> base::Result<Map<String, Value>>,
) -> Option<Vec<u8>> {
    let newline = match (bytes.contains(&b'\r'), bytes.contains(&b'\n')) {
        (true, true) => "\r\n",
        (true, false) => "\r",
        (false, _) => "\n",
    };
    let mut bytes = bytes.to_vec();
    let bom_length = if bytes.starts_with("\u{feff}".as_bytes()) { 3 } else { 0 };

    for _ in 0..MAX_STEPS {
        let present = Value::Object(parse(&bytes).ok()?);
        if present == *wanted {
            return Some(bytes);
        }

        let text = outline(bytes.get(bom_length..)?);
        let (range, new) = step(&text, &root(&text)?, &present, wanted, false)?;
        let (before, after) = (bytes.get(..bom_length + range.start)?, bytes.get(bom_length + range.end..)?);
        bytes = [before, new.replace('\n', newline).as_bytes(), after].concat();
    }
    None
}

/// A text with the structure and the offsets of `bytes`. It lacks what our parser tolerates and YAML does not:
/// bytes of other encodings, and stray backslashes.
fn outline(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.push_str(&"_".repeat(chunk.invalid().len()));
    }
    let text = text.replace("\\\\", "__").replace("\\\"", "__").replace('\\', "_");
    if text.contains('\n') { text } else { text.replace('\r', "\n") }
}

/// Finds the places of all values.
fn root(text: &str) -> Option<Item> {
    // The collections that have begun. The first stands for the document.
    let mut open = vec![(Item::default(), false)];
    let mut key: Option<Item> = None;

    for event in Parser::new_from_str(text) {
        let (event, span) = event.ok()?;
        let range = span.byte_range()?;
        let style = match &event {
            Event::Scalar { style: ScalarStyle::Plain { implicit: true, .. }, .. } => Style::Empty,
            Event::Scalar { style, .. } => Style::Scalar(style.into()),
            Event::Alias { .. } => Style::Scalar(Spelling::Plain),
            Event::MappingStart { style: StructureStyle::Flow, .. }
            | Event::SequenceStart { style: StructureStyle::Flow, .. } => Style::Flow,
            Event::MappingStart { .. } | Event::SequenceStart { .. } => Style::Block,
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } => {
                let (mut item, _) = open.pop()?;
                item.value.end = if item.style == Style::Flow { range.start + 1 } else { item.items.last()?.value.end };
                open.last_mut()?.0.items.push(item);
                continue;
            }
            _ => continue,
        };

        let (parent, is_map) = open.last()?;
        let end = text.get(..range.end)?.trim_end().len();
        let mut item = match (key.take(), &event) {
            (Some(key), _) => key,
            (None, Event::Scalar { value: name, .. }) if *is_map => {
                let head_end = after_anchor(text, end + text.get(end..)?.find(':')? + 1)?;
                key = Some(Item { key: Some(name.to_string()), start: range.start, head_end, ..Item::default() });
                continue;
            }
            (None, _) if parent.style == Style::Block => {
                let dash = text.get(..range.start)?.rfind('-')?;
                Item { start: dash, head_end: dash + 1, ..Item::default() }
            }
            (None, _) => Item { start: range.start, head_end: range.start, ..Item::default() },
        };
        item.style = style;
        item.value = if style == Style::Empty { item.head_end..item.head_end } else { range.start..end };

        match style {
            Style::Block | Style::Flow => open.push((item, matches!(event, Event::MappingStart { .. }))),
            Style::Empty | Style::Scalar(_) => open.last_mut()?.0.items.push(item),
        }
    }
    Some(open.pop()?.0.items.pop().unwrap_or_default())
}

/// The end of the anchor that follows the offset `at` on its line; `at` itself if there is none.
fn after_anchor(text: &str, at: usize) -> Option<usize> {
    let Some(name) = text.get(at..)?.trim_start_matches(' ').strip_prefix('&') else { return Some(at) };
    Some(text.len() - name.trim_start_matches(|letter: char| !letter.is_whitespace()).len())
}

/// The next splice that brings the value of `item` from `old` to `new`.
fn step(text: &str, item: &Item, old: &Value, new: &Value, is_in_flow: bool) -> Option<Splice> {
    let is_flow = item.style == Style::Flow;
    let is_root = item.key.is_none() && item.head_end == item.start;
    match (old, new) {
        (Value::Object(old), Value::Object(new)) if !item.items.is_empty() || (is_root && !is_flow) => {
            let find = |name: &String| item.items.iter().position(|entry| entry.key.as_ref() == Some(name));
            let Some((name, value)) = new.iter().find(|(name, value)| old.get(*name) != Some(value)) else {
                return removal(text, item, find(old.keys().find(|name| !new.contains_key(*name))?)?);
            };
            match find(name) {
                Some(at) => step(text, item.items.get(at)?, old.get(name)?, value, is_flow),
                None if is_root && !is_flow => new_section(text, item, &json!({name: value})),
                None => addition(text, item, &json!({name: value})),
            }
        }
        (Value::Array(old), Value::Array(new)) if !item.items.is_empty() => {
            let at = old.iter().zip(new).take_while(|(old, new)| old == new).count();
            match (old.get(at), new.get(at)) {
                (Some(old @ Value::Object(_)), Some(new @ Value::Object(_))) => {
                    step(text, item.items.get(at)?, old, new, is_flow)
                }
                (None, Some(value)) => addition(text, item, &json!([value])),
                (Some(old), Some(value)) if new.get(at..)?.contains(old) => insertion(text, item, at, value),
                // The only item is removed after its successor has taken over its indentation.
                (Some(_), Some(value)) if old.len() == 1 => addition(text, item, &json!([value])),
                _ => removal(text, item, at),
            }
        }
        _ => replacement(text, item, new, is_in_flow),
    }
}

/// A step towards a value that has nothing in common with that of `item`.
fn replacement(text: &str, item: &Item, new: &Value, is_in_flow: bool) -> Option<Splice> {
    let lines = block(new)?;
    let is_collection = (new.is_object() || new.is_array()) && !["{}\n", "[]\n"].contains(&lines.as_str());
    let needs_lines = is_collection && !is_in_flow;
    let inline = match new {
        // The library would quote it.
        Value::String(address) if address.parse::<Ipv4Addr>().is_ok() => address.clone(),
        _ if is_in_flow || is_collection => flow(new)?,
        _ => lines.trim_end().to_owned(),
    };

    Some(match (item.style, new) {
        (Style::Block, _) => removal(text, item, 0)?,
        (Style::Empty, _) if needs_lines => lines_after(text, item.head_end, column(text, item.start) + 2, &lines),
        (Style::Empty, _) => (item.value.clone(), format!(" {inline}")),
        (Style::Scalar(Spelling::DoubleQuoted), Value::String(_)) => (item.value.clone(), new.to_string()),
        (Style::Scalar(Spelling::SingleQuoted), Value::String(new)) if !new.contains(char::is_control) => {
            (item.value.clone(), format!("'{}'", new.replace('\'', "''")))
        }
        (Style::Scalar(spelling), _) if needs_lines || spelling == Spelling::Lines => {
            (item.head_end..item.value.end, String::new())
        }
        (Style::Scalar(_) | Style::Flow, _) => (item.value.clone(), inline),
    })
}

/// Adds the only entry or item of `new` to the end of `parent`.
fn addition(text: &str, parent: &Item, new: &Value) -> Option<Splice> {
    let last = parent.items.last()?;
    let end = last.value.end;
    if parent.style == Style::Flow {
        let bracketed = flow(new)?;
        return Some((end..end, format!(", {}", bracketed.get(1..bracketed.len() - 1)?)));
    }
    Some(lines_after(text, end, column(text, last.start), &block(new)?))
}

/// Inserts `value` before the item `at` of the list `parent`, and before the lines of comments above that item.
fn insertion(text: &str, parent: &Item, at: usize, value: &Value) -> Option<Splice> {
    let start = parent.items.get(at)?.start;
    if parent.style == Style::Flow {
        return Some((start..start, format!("{}, ", flow(value)?)));
    }
    let previous_end = parent.items.get(..at)?.last().map_or(parent.head_end, |previous| previous.value.end);
    Some(lines_after(text, previous_end, column(text, start), &block(&json!([value]))?))
}

/// Adds a top-level key after all comments, since those at the end may be keys of the last section.
fn new_section(text: &str, root: &Item, new: &Value) -> Option<Splice> {
    let end = text.rfind("\n...").map_or(text.len(), |at| at + 1);
    let last_line = text.get(..end)?.split_inclusive('\n').next_back().unwrap_or("\n");
    let gap = match (last_line.ends_with('\n'), last_line.trim().is_empty()) {
        (true, true) => "",
        (true, false) => "\n",
        (false, _) => "\n\n",
    };
    let indent = root.items.first().map_or(0, |first| column(text, first.start));
    Some((end..end, format!("{gap}{}", indented(&block(new)?, indent))))
}

/// A step towards the removal of an item of `parent`. The comment beside it goes too, and lines of comments stay.
fn removal(text: &str, parent: &Item, at: usize) -> Option<Splice> {
    let item = parent.items.get(at)?;
    if item.style == Style::Block {
        return removal(text, item, item.items.len() - 1);
    }

    let line_start = item.start - column(text, item.start);
    let has_own_lines = parent.style == Style::Block && text.get(line_start..item.start)?.trim().is_empty();
    let previous = at.checked_sub(1).and_then(|at| parent.items.get(at));
    let range = match (previous, parent.items.get(at + 1)) {
        _ if has_own_lines => line_start..next_line(text, item.value.end).unwrap_or(text.len()),
        (_, Some(next)) => item.start..next.start,
        (Some(previous), None) => previous.value.end..item.value.end,
        // A flow collection may end with a comma, but not consist of one.
        (None, None) => {
            let rest = text.get(item.value.end..)?.trim_start().strip_prefix(',');
            item.start..rest.map_or(item.value.end, |rest| text.len() - rest.len())
        }
    };
    Some((range, String::new()))
}

/// Inserts `lines` after the line that has the offset `at`.
fn lines_after(text: &str, at: usize, indent: usize, lines: &str) -> Splice {
    match next_line(text, at) {
        Some(start) => (start..start, indented(lines, indent)),
        None => (text.len()..text.len(), format!("\n{}", indented(lines, indent))),
    }
}

fn next_line(text: &str, at: usize) -> Option<usize> {
    Some(at + text.get(at..)?.find('\n')? + 1)
}

fn column(text: &str, at: usize) -> usize {
    text.bytes().take(at).rev().take_while(|byte| *byte != b'\n').count()
}

fn indented(lines: &str, indent: usize) -> String {
    lines.lines().map(|line| format!("{:indent$}{line}\n", "")).collect()
}

/// A value in block style, as whole lines.
pub(crate) fn block(value: &Value) -> Option<String> {
    // A block scalar would spread an SSH key over three lines.
    serde_saphyr::to_string_with_options(value, serde_saphyr::ser_options! { prefer_block_scalars: false }).ok()
}

/// A value in flow style, on one line.
fn flow(value: &Value) -> Option<String> {
    let entry = |(key, value): (&String, &Value)| Some(format!("{}: {}", flow(&json!(key))?, flow(value)?));
    Some(match value {
        Value::Array(items) => format!("[{}]", items.iter().map(flow).collect::<Option<Vec<_>>>()?.join(", ")),
        Value::Object(map) => format!("{{{}}}", map.iter().map(entry).collect::<Option<Vec<_>>>()?.join(", ")),
        Value::String(text) if text.contains([',', '[', ']', '{', '}', '\n']) => value.to_string(),
        _ => block(value)?.trim_end().to_owned(),
    })
}
