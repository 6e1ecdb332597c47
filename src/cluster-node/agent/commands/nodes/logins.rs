//! Warns of the machines that still accept an SSH key which cluster.yaml does not list.

use super::table::Row;
use crate::shared_config::summary::login_digests;
use config::NodeYaml;
use node::Paths;
use node::machine::shared_config;

/// The warnings about the SSH keys of `nodes`, compared with the newest cluster.yaml that this machine knows.
pub(super) fn warnings(paths: &Paths, nodes: &[Row]) -> Vec<String> {
    let history = shared_config::history(paths);
    let Some(version) = history.head().map(|head| head.name()) else { return Vec::new() };
    let shared_keys = NodeYaml::parse(history.chain().file.as_bytes()).login.keys.join("\n");
    let listed = login_digests(&shared_keys);

    let has_unlisted_key =
        |row: &Row| row.summary.config.iter().flat_map(|it| &it.logins).any(|key| !listed.contains(key));

    let mut texts = Vec::new();
    if let Some(names) = names_where(nodes, has_unlisted_key) {
        texts.push(format!("an SSH key that cluster.yaml {version} lacks still works on {names}"));
    }
    if let Some(names) = names_where(nodes, |row| row.summary.config.is_none()) {
        texts.push(format!("if you have removed an SSH key, it may still work on {names}: no answer in time"));
    }
    texts
}

/// The names of the matching nodes, separated by commas; `None` if no node matches.
fn names_where(nodes: &[Row], matches: impl Fn(&Row) -> bool) -> Option<String> {
    let names: Vec<&str> = nodes.iter().filter(|row| matches(row)).map(|row| row.name.as_str()).collect();
    if names.is_empty() { None } else { Some(names.join(", ")) }
}
