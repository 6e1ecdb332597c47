//! Says where each setting of a node comes from, for `node-agent config show`.

use std::collections::BTreeMap;

use super::difference::{flatten, shown, values};
use base::text::printable;
use config::shared::{self, Layer};
use config::{NodeYaml, tree};

/// A row for each setting: its key, its source, and its value unless that is a secret. `variable` reads the environment.
pub fn rows(own: &[u8], layer: Option<&Layer>, variable: impl Fn(&str) -> Option<String>) -> Vec<[String; 3]> {
    let mut file = NodeYaml::parse(&shared::effective(own, layer));
    let written = values(&file);
    drop(file.apply_environment(variable));
    let sources = [("node.yaml", own), ("cluster.yaml", layer.map(|layer| layer.file.as_bytes()).unwrap_or_default())];
    let sources = sources.map(|(name, content)| {
        let mut keys = BTreeMap::new();
        flatten("", tree::parse(content).unwrap_or_default(), &mut keys);
        (name, keys)
    });
    let plain = |key: &str| key.strip_prefix("roles.capabilities.").unwrap_or(key).to_owned();
    let mut rows = Vec::new();
    for (key, value) in values(&file) {
        let source = match sources.iter().find(|(_, keys)| keys.keys().any(|it| plain(it) == plain(&key))) {
            _ if written.get(&key) != Some(&value) => "environment",
            Some((name, _)) => *name,
            None => "default",
        };
        rows.push([printable(&key), source.to_owned(), printable(&shown(&key, &value))]);
    }
    let has_shared_keys = layer.is_some_and(|it| it.replaces_keys) || NodeYaml::parse(own).login.keys.is_empty();
    let source = if has_shared_keys { "cluster.yaml" } else { "node.yaml" };
    rows.extend(file.login.keys.iter().map(|key| ["login.ssh_authorized_keys", source, key].map(str::to_owned)));
    rows.sort_by(|one, other| one.first().cmp(&other.first()));
    rows
}
