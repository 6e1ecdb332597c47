//! Tests that the reference of node.yaml has exactly the keys and variables that the parser knows.

use std::collections::BTreeSet;
use std::slice;

use clusteros_init::config::environment::{OTHER_VARIABLES, VARIABLES};
use clusteros_init::config::warnings::{IGNORED_KEYS, is_placeholder};
use clusteros_init::config::{Config, NodeYaml, joined, k3s_binary, tree};
use serde_json::{Value, json};

use crate::page::{assert_same, examples, quoted, rows};

const PAGE: &str = include_str!("../../../src/docs/reference/node-yaml.md");
/// Stands for a part of a key that the user chooses, such as the name of an interface.
const ANY: &str = "NAME";

fn child(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

/// The keys that the parser expects below `path`. They are read from its message about the unknown key `unheard`.
fn known_keys(path: &str) -> Vec<String> {
    // The parser looks at the keys of a route only if it has `to`.
    let mut file = json!({"unheard": 1, "to": "10.7.0.0/16"});
    // Nests these keys in one map for each part of `path`, from the inside out.
    for name in path.rsplit('.').filter(|name| !name.is_empty()) {
        file = json!({name: file});
    }

    let mistakes = NodeYaml::parse(file.to_string().as_bytes()).mistakes;
    let Some(mistake) = mistakes.iter().find(|mistake| mistake.key == child(path, "unheard")) else { return vec![] };
    let text = joined(slice::from_ref(mistake));
    let Some((_, rest)) = text.split_once("unknown key, expected ") else { return vec![] };
    let list = rest.split(';').next().expect("a list").trim_start_matches("one of ").replace(" or ", ", ");
    list.split(", ").map(str::to_owned).collect()
}

/// The keys at or below `path` that have a value and no further keys.
fn leaves(path: &str) -> Vec<String> {
    let mut children: Vec<String> = known_keys(path).iter().map(|name| child(path, name)).collect();
    if children.is_empty() && !known_keys(&child(path, ANY)).is_empty() {
        children.push(child(path, ANY));
    }
    // The parent map of these keys accepts any key, so no message of the parser lists them.
    if k3s_binary::KEY.rsplit_once('.').is_some_and(|(parent, _)| parent == path) {
        children.push(k3s_binary::KEY.to_owned());
        children.extend(["ephemeral", "open_api", "virtual_ip"].map(|name| child(path, name)));
    }
    if children.is_empty() { vec![path.to_owned()] } else { children.iter().flat_map(|key| leaves(key)).collect() }
}

/// The key in a row of the page's table, with [`ANY`] in place of each part that is in capitals.
fn key(row: &[&str]) -> String {
    let names = row[0].trim_matches('`').split('.');
    let names = names.map(|name| if name.bytes().all(|letter| letter.is_ascii_uppercase()) { ANY } else { name });
    names.collect::<Vec<_>>().join(".")
}

/// The rows of the tables of keys. Column 0 is the key, 2 its default, 3 its variables, and 4 its meaning.
fn key_rows() -> Vec<Vec<&'static str>> {
    rows(PAGE, "key", "variable")
}

/// Whether a file has a value at the path `names`.
fn has(value: &Value, names: &[&str]) -> bool {
    match (value, names) {
        (_, []) => !value.is_null(),
        (Value::Array(items), _) => items.iter().any(|item| has(item, names)),
        (Value::Object(map), [first, rest @ ..]) => {
            map.iter().any(|(name, inner)| (*first == ANY || name == first) && has(inner, rest))
        }
        _ => false,
    }
}

#[test]
fn the_page_has_every_key() {
    assert_same(key_rows().iter().map(|row| key(row)), leaves(""));
}

#[test]
fn the_page_has_every_variable() {
    let keys = key_rows();
    let mut listed = Vec::new();
    for row in &keys {
        for variable in quoted(row[3]) {
            listed.push((variable, key(row)));
        }
    }
    assert_same(listed, VARIABLES.map(|(variable, key)| (variable, key.to_owned())));

    let listed = rows(PAGE, "variable", "").into_iter().map(|row| row[0].trim_matches('`'));
    assert_same(listed, OTHER_VARIABLES);
}

/// Skips a default that is decided where the key is used, such as that of `networking.ipv6`: it is not in [`Config`].
#[test]
fn the_page_has_the_defaults_of_the_parser() {
    let defaults = serde_json::to_value(Config::default()).expect("JSON");
    let mut compared = 0;

    for row in key_rows() {
        let default = match defaults.pointer(&format!("/{}", key(&row).replace('.', "/"))) {
            None => continue,
            Some(Value::Array(items)) if items.is_empty() => "none".to_owned(),
            Some(Value::String(text)) => format!("`{text}`"),
            Some(other) => format!("`{other}`"),
        };

        assert_eq!(row[2], default, "{}", row[0]);
        compared += 1;
    }

    assert_ne!(compared, 0);
}

#[test]
fn the_examples_are_valid_and_show_every_key() {
    let mut unshown = BTreeSet::from_iter(leaves(""));
    for example in examples(PAGE) {
        let example = example.replace("PASTE-THE-CLUSTER-KEY", crate::KEY).replace("PASTE-ANOTHER-KEY", crate::KEY);
        assert_eq!(joined(&NodeYaml::parse(example.as_bytes()).mistakes), "", "{example}");
        let file = tree::parse(example.as_bytes()).expect("YAML");
        unshown.retain(|key| !has(&file, &key.split('.').collect::<Vec<_>>()));
    }
    assert!(unshown.is_empty(), "no example has {unshown:?}");
}

#[test]
fn exactly_the_ignored_keys_cause_warnings() {
    let ignored = IGNORED_KEYS.map(|(key, _)| key.to_owned());
    assert_same(key_rows().iter().filter(|row| row[4].starts_with("Ignored")).map(|row| key(row)), ignored.clone());
    let warnings = examples(PAGE).flat_map(|example| NodeYaml::parse(example.as_bytes()).warnings);
    assert_same(warnings.filter(|warning| !is_placeholder(warning)).map(|warning| warning.key), ignored);
}
