//! Names the machines on which a key works that cluster.yaml does not list.

use super::table::Row;
use crate::shared_config::summary::login_digests;
use config::NodeYaml;
use node::Paths;
use node::machine::shared_config;

/// The warnings about the SSH keys of `nodes`, by the newest version that this machine knows.
pub(super) fn warnings(paths: &Paths, nodes: &[Row]) -> Vec<String> {
    let history = shared_config::history(paths);
    let Some(version) = history.head().map(|head| head.name()) else { return Vec::new() };
    let listed = login_digests(&NodeYaml::parse(history.chain().file.as_bytes()).login.keys.join("\n"));
    let named = |is_meant: &dyn Fn(&Row) -> bool| {
        let names: Vec<&str> = nodes.iter().filter(|row| is_meant(row)).map(|row| row.name.as_str()).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let has_other = |row: &Row| row.summary.config.iter().flat_map(|it| &it.logins).any(|key| !listed.contains(key));
    let texts = [
        named(&has_other).map(|names| format!("an SSH key that cluster.yaml {version} lacks still works on {names}")),
        named(&|row| row.summary.config.is_none()).map(|names| {
            format!("if you have removed an SSH key, it may still work on {names}: off, or of an older version")
        }),
    ];
    texts.into_iter().flatten().collect()
}
