//! A YAML file as a tree of untyped values, for a program that reads another format or changes node.yaml.

use serde_json::{Map, Value};

use crate::document::{Document, Kind, Node, is_json_spelling, k3s_option, lenient_tree};
use crate::encoding::decode_lossy;
use crate::{Mistake, joined, patch};

/// Parses a file. A number or a boolean that is not spelt as in JSON stays text, so a name such as `007` survives.
/// Only in `firewall` and for the switches of `k3s`, where the text would mean something else, every spelling of a
/// boolean counts.
///
/// # Errors
/// The syntax errors.
pub fn parse(bytes: &[u8]) -> Result<Value, Vec<Mistake>> {
    let Document { root, mistakes, .. } = Document::parse(bytes);
    if mistakes.is_empty() { Ok(as_written(&root, None)) } else { Err(mistakes) }
}

/// Like [`parse`], for a file of cloud-init, which may have a key twice, and binary values.
///
/// # Errors
/// The syntax errors.
pub fn parse_leniently(bytes: &[u8]) -> Result<Value, Vec<Mistake>> {
    let mistakes = match parse(bytes) {
        Ok(value) => return Ok(value),
        Err(mistakes) => mistakes,
    };
    let root = lenient_tree(bytes).ok_or(mistakes)?;
    Ok(as_written(&root, None))
}

/// Converts `node` to JSON, as [`parse`] describes. `section` is the top-level key above `node`.
fn as_written(node: &Node, section: Option<&str>) -> Value {
    match &node.kind {
        Kind::Null => Value::Null,
        Kind::Scalar(_, Some(Value::Bool(value))) if section == Some("firewall") => (*value).into(),
        Kind::Scalar(text, Some(value)) if is_json_spelling(text, value) => value.clone(),
        Kind::Scalar(text, _) => text.as_str().into(),
        Kind::List(items) => items.iter().map(|item| as_written(item, section)).collect(),
        Kind::Map(entries) => {
            let mut map = Map::new();
            for entry in entries {
                let top_level_key = section.unwrap_or(&entry.key);
                let is_option = section == Some("k3s") && entry.value.entries().is_empty();
                let value = if is_option { k3s_option(entry) } else { as_written(&entry.value, Some(top_level_key)) };
                map.insert(entry.key.clone(), value);
            }
            Value::Object(map)
        }
    }
}

/// The top-level keys of a file.
///
/// # Errors
/// The syntax errors.
pub fn sections(bytes: &[u8]) -> base::Result<Map<String, Value>> {
    Ok(parse(bytes).map_err(|mistakes| joined(&mistakes))?.as_object().cloned().unwrap_or_default())
}

/// Returns the file with the changes that `change` makes to its sections. All else keeps its bytes, unless that removes
/// an anchor in use, or a key that comes by `<<`. The file is then written anew.
///
/// # Errors
/// The file has a syntax error.
pub fn edit(bytes: &[u8], change: impl FnOnce(&mut Map<String, Value>)) -> base::Result<Vec<u8>> {
    let present = sections(bytes)?;
    let mut wanted = present.clone();
    change(&mut wanted);
    if wanted == present {
        return Ok(bytes.to_vec());
    }
    let wanted = Value::Object(wanted);

    let patch = |bytes: &[u8]| patch::apply(bytes, &wanted, sections);
    let in_utf16 = |order: fn(u16) -> [u8; 2]| {
        let text = String::from_utf8(patch(decode_lossy(bytes).0.as_bytes())?).ok()?;
        Some("\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(order).collect())
    };
    let patched = match bytes {
        [0xff, 0xfe, ..] => in_utf16(u16::to_le_bytes),
        [0xfe, 0xff, ..] => in_utf16(u16::to_be_bytes),
        _ => patch(bytes),
    };
    Ok(patched.or_else(|| patch::block(&wanted).map(String::into_bytes)).ok_or("a value cannot be written as YAML")?)
}

/// The value at a key with dots; `None` if it is null.
pub fn get<'a>(map: &'a Map<String, Value>, key: &str) -> Option<&'a Value> {
    match key.split_once('.') {
        Some((name, rest)) => get(map.get(name)?.as_object()?, rest),
        None => map.get(key).filter(|value| !value.is_null()),
    }
}

/// Sets the value at a key with dots.
pub fn set(map: &mut Map<String, Value>, key: &str, value: Value) {
    let Some((name, rest)) = key.split_once('.') else {
        map.insert(key.to_owned(), value);
        return;
    };
    let mut inner = map.get(name).and_then(Value::as_object).cloned().unwrap_or_default();
    set(&mut inner, rest, value);
    map.insert(name.to_owned(), inner.into());
}

/// Removes a key, and the maps that this leaves empty.
pub fn remove(map: &mut Map<String, Value>, key: &str) {
    let Some((name, rest)) = key.split_once('.') else {
        map.remove(key);
        return;
    };
    if let Some(inner) = map.get_mut(name).and_then(Value::as_object_mut).filter(|inner| !inner.is_empty()) {
        remove(inner, rest);
        if inner.is_empty() {
            map.remove(name);
        }
    }
}
