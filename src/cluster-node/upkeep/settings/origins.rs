//! Says where each setting of a node comes from, for `node-agent config show`.

use std::collections::BTreeMap;

use serde_json::Value;

use super::difference::{flatten, shown, values};
use base::text::printable;
use config::forms::{self, top_level_key};
use config::shared_config::{self, Layer};
use config::{Mistake, NodeYaml, inherited, tree};
use findings::{Finding, Kind, Severity, key_of};

/// A row for each setting: its key, its source, and its value unless that is a secret. `variable` reads the environment.
pub fn rows(own: &[u8], layer: Option<&Layer>, variable: impl Fn(&str) -> Option<String>) -> Vec<[String; 3]> {
    let mut file = NodeYaml::parse(&shared_config::effective(own, layer));
    let without_environment = values(&file);
    // The rows show what the valid variables set. An invalid one is no error of this listing.
    drop(file.apply_environment(variable));

    let shared = layer.map(|layer| layer.file.as_bytes()).unwrap_or_default();
    // The first of these that has a key is its source.
    let sources = [
        ("node.yaml", chosen_values(own)),
        ("cluster.yaml", written_values(shared)),
        ("node.yaml", written_values(own)),
    ];

    let mut rows = Vec::new();
    for (key, value) in values(&file) {
        let source = if without_environment.get(&key) == Some(&value) {
            sources.iter().find(|(_, keys)| keys.contains_key(plain(&key))).map_or("default", |(name, _)| *name)
        } else {
            "environment"
        };
        rows.push([printable(top_level_key(&key)), source.to_owned(), printable(&shown(&key, &value))]);
    }

    let has_shared_keys = layer.is_some_and(|it| it.replaces_keys) || NodeYaml::parse(own).login.keys.is_empty();
    let source = if has_shared_keys { "cluster.yaml" } else { "node.yaml" };
    rows.extend(file.login.keys.iter().map(|key| ["login.ssh_authorized_keys", source, key].map(str::to_owned)));

    rows.sort_by(|one, other| one.first().cmp(&other.first()));
    rows
}

/// Replaces the SSH keys among `rows` by those that cluster.yaml has given to the merged file `effective`.
pub fn show_shared_keys(rows: &mut Vec<[String; 3]>, effective: &[u8]) {
    let name = "login.ssh_authorized_keys";
    rows.retain(|[key, ..]| key != name);
    rows.extend(NodeYaml::parse(effective).login.keys.iter().map(|key| [name, "cluster.yaml", key].map(str::to_owned)));
    rows.sort_by(|one, other| one.first().cmp(&other.first()));
}

/// The warning about the values of cluster.yaml that node.yaml overrides. They may be older than cluster.yaml, so the
/// owner may have forgotten them.
pub(super) fn overrides(own: &[u8], layer: &Layer) -> Option<Finding> {
    let chosen = chosen_values(own);
    let mut shared = written_values(layer.file.as_bytes());
    shared.remove("login.ssh_authorized_keys");
    shared.retain(|key, value| chosen.get(key).is_some_and(|own_value| own_value != value));
    let keys = printable(&Vec::from_iter(shared.into_keys()).join(", "));
    if keys.is_empty() {
        return None;
    }

    let key = key_of(format!("node.yaml-overrides {keys} of-cluster.yaml"));
    let remedy = "unless you want that, delete it with 'node-agent config edit'";
    let message = format!("node.yaml overrides {keys} of cluster.yaml; {remedy}");
    Some(Finding::from_message(Severity::Note, Kind::Config, key, message))
}

/// The note about the inherited values of node.yaml that cluster.yaml replaces with others.
pub fn replaced(own: &[u8], layer: &Layer) -> Option<String> {
    let merged = written_values(&layer.below(own).ok()?);
    let mut own = written_values(own);
    let is_setting = |key: &str| !key.starts_with("login") && !key.starts_with(plain(inherited::KEY));
    own.retain(|key, value| is_setting(key) && merged.get(key) != Some(value));
    let keys = printable(&Vec::from_iter(own.into_keys()).join(", "));
    if keys.is_empty() {
        return None;
    }
    Some(format!("cluster.yaml replaces {keys} of this file; to override it, change it with 'node-agent config edit'"))
}

/// The line for a warning about a merged file, with its place in node.yaml or cluster.yaml.
pub fn located(warning: &Mistake, own: &[u8], shared: &str) -> String {
    let without_line = |warning: &Mistake| Mistake { line: None, ..warning.clone() };
    let wanted = without_line(warning);

    // cluster.yaml is searched first, because the value in node.yaml may be a mere copy of the shared one.
    for (name, content) in [("cluster.yaml", shared.as_bytes()), ("node.yaml", own)] {
        let warnings = NodeYaml::parse(content).warnings;
        if let Some(found) = warnings.iter().find(|it| without_line(it) == wanted) {
            return format!("warning: {name}: {found}");
        }
    }
    format!("warning: {wanted}")
}

/// The values of node.yaml that override cluster.yaml.
fn chosen_values(own: &[u8]) -> BTreeMap<String, Value> {
    by_plain_keys(inherited::chosen(own).into())
}

/// The values that a file has, by their [`plain`] keys.
fn written_values(content: &[u8]) -> BTreeMap<String, Value> {
    by_plain_keys(forms::stored(tree::sections(content).unwrap_or_default()).into())
}

fn by_plain_keys(file: Value) -> BTreeMap<String, Value> {
    let mut values = BTreeMap::new();
    flatten("", file, &mut values);
    values.into_iter().map(|(key, value)| (plain(&key).to_owned(), value)).collect()
}

/// A key without the prefix of its stored form.
fn plain(key: &str) -> &str {
    key.trim_prefix("roles.capabilities.")
}
