//! A YAML file as a tree of untyped values, for a program that reads another format or changes node.yaml.

use serde_json::{Map, Value};

use crate::document::{Document, Kind, Node, chunks, has_content, lenient_tree, section_of};
use crate::encoding::decode_lossy;
use crate::{Mistake, joined};

/// Parses a file. A number or a boolean that is not spelt as in JSON stays text, so a name such as `007` survives.
/// Only in `firewall` and `k3s`, where the text would mean something else, every spelling of a boolean counts.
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
        Kind::Scalar(_, Some(Value::Bool(value))) if matches!(section, Some("firewall" | "k3s")) => (*value).into(),
        Kind::Scalar(text, Some(value)) if is_json_spelling(text, value) => value.clone(),
        Kind::Scalar(text, _) => text.as_str().into(),
        Kind::List(items) => items.iter().map(|item| as_written(item, section)).collect(),
        Kind::Map(entries) => {
            let mut map = Map::new();
            for entry in entries {
                let top_level_key = section.unwrap_or(&entry.key);
                map.insert(entry.key.clone(), as_written(&entry.value, Some(top_level_key)));
            }
            Value::Object(map)
        }
    }
}

fn is_json_spelling(text: &str, value: &Value) -> bool {
    serde_json::to_string(value).is_ok_and(|json| json == text)
}

/// Returns node.yaml with the changes that `change` makes to its sections. The other sections keep their text and their
/// comments, unless the file is in flow style or an alias is in the way.
///
/// # Errors
/// The file has a syntax error.
pub fn edit(bytes: &[u8], change: impl FnOnce(&mut Map<String, Value>)) -> base::Result<Vec<u8>> {
    let before = parse(bytes).map_err(|mistakes| joined(&mistakes))?.as_object().cloned().unwrap_or_default();
    let mut after = before.clone();
    change(&mut after);
    if after == before {
        return Ok(bytes.to_vec());
    }

    // A block scalar would spread an SSH key over three lines.
    let options = || serde_saphyr::ser_options! { prefer_block_scalars: false };
    let write = |value: &Value| serde_saphyr::to_string_with_options(value, options()).map_err(base::Error::new);

    let (old, _) = decode_lossy(bytes);
    let mut parts: Vec<String> = chunks(&old).into_iter().map(|chunk| chunk.to_owned()).collect();
    let removed = before.keys().filter(|name| !after.contains_key(*name));
    let changed = after.keys().filter(|name| before.get(*name) != after.get(*name));
    for name in changed.chain(removed) {
        let section = match after.get(name) {
            Some(value) => write(&Value::from_iter([(name.clone(), value.clone())]))?,
            None => String::new(),
        };
        match parts.iter_mut().find(|part| part.lines().next().and_then(section_of) == Some(name)) {
            // The comments at the end of a section are kept, because they are mostly about the next section.
            Some(part) => *part = section + trailing_comments(part),
            None => parts.push(format!("\n{section}")),
        }
    }

    // If the patched text does not parse to the wanted values, the whole file is written anew.
    let text = parts.concat();
    let after = Value::Object(after);
    let is_right = parse(text.as_bytes()).is_ok_and(|parsed| parsed == after);
    let text = if is_right { text } else { write(&after)? };
    Ok(text.into_bytes())
}

/// The comments and blank lines at the end of a text.
fn trailing_comments(text: &str) -> &str {
    let lines = text.split_inclusive('\n').rev().take_while(|line| !has_content(line));
    let length: usize = lines.map(str::len).sum();
    text.get(text.len() - length..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{edit, parse};

    fn named(text: &str, name: &str) -> String {
        let edited = edit(text.as_bytes(), |file| drop(file.insert("discovery".into(), json!({"node_name": name}))));
        String::from_utf8(edited.unwrap()).unwrap()
    }

    #[test]
    fn only_the_changed_section_loses_its_comments() {
        let text = "# top\ndiscovery:\n  lan: true # lost\n\n# ports\nfirewall: {allow: [22]} # kept";
        assert_eq!(named(text, "a"), "# top\ndiscovery:\n  node_name: a\n\n# ports\nfirewall: {allow: [22]} # kept");
        assert_eq!(named("roles: # kept", "a"), "roles: # kept\ndiscovery:\n  node_name: a\n");
    }

    #[test]
    fn every_style_of_file_keeps_its_values() {
        for text in ["{\"cluster\": {\"name\": \"007\"}}", "discovery: {node_name: &n 007}\r\ncluster: {name: *n}\r\n"]
        {
            for name in ["no", "1e3", "12", "null", "a: b\nlogin: x"] {
                let expected = json!({"cluster": {"name": "007"}, "discovery": {"node_name": name}});
                assert_eq!(parse(named(text, name).as_bytes()), Ok(expected), "{text}");
            }
        }
        assert!(edit(b"roles: {", |_| {}).is_err());
    }
}
