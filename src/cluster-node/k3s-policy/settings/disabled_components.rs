//! Compares the setting `disable`, the bundled components that a server does not deploy, between the servers. k3s
//! refuses a server whose ranges or other critical settings differ from the cluster's, but not one that differs in
//! `disable`. Such a server deploys again what the others have disabled.

use std::collections::BTreeSet;

use serde_json::Value;

/// The key of config.yaml.
pub const KEY: &str = "disable";

/// The components that a value of [`KEY`] names.
pub fn named(value: &Value) -> BTreeSet<String> {
    let list = value.as_array().cloned().unwrap_or_else(|| vec![value.clone()]);
    let names = list.iter().filter_map(Value::as_str).flat_map(|text| text.split(','));
    names.map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect()
}

/// The arguments for kubectl to ask how k3s was started on each node, for [`differing`].
pub fn arguments() -> Vec<String> {
    let lines =
        "--output=jsonpath={range .items[*]}{.metadata.name}|{.metadata.annotations.k3s\\.io/node-args}{\"\\n\"}{end}";
    ["get", "nodes", lines].map(str::to_owned).into()
}

/// A warning for each other server that disables other components than `own`, those of the server `node`.
pub fn differing(node: &str, own: &BTreeSet<String>, answer: &str) -> Vec<String> {
    let list = |names: &BTreeSet<String>| {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        format!("[{}]", names.join(", "))
    };

    let server = |line: &str| {
        let (name, arguments) = line.split_once('|')?;
        let arguments: Vec<String> = serde_json::from_str(arguments).ok()?;
        let is_other = name != node && arguments.first().is_some_and(|word| word == "server");
        // k3s writes `--disable=traefik` as two words.
        let values =
            arguments.windows(2).filter(|pair| pair[0] == "--disable").flat_map(|pair| named(&pair[1].as_str().into()));
        let theirs: BTreeSet<String> = values.collect();
        (is_other && theirs != *own).then(|| {
            format!(
                "{name} has {KEY}: {}, and this server {KEY}: {}; a server deploys what another one disables: set the \
                 same under k3s.server in node.yaml on each server, and then run 'initctl restart k3s' there",
                list(&theirs),
                list(own)
            )
        })
    };

    answer.lines().filter_map(server).collect()
}

#[cfg(test)]
mod tests {
    use super::{differing, named};
    use serde_json::json;

    #[test]
    fn a_server_that_leaves_out_other_components_is_named() {
        let own = named(&json!(["traefik", "servicelb"]));
        assert_eq!(named(&json!("servicelb, traefik")), own);
        let answer = "node1|[\"server\"]\nnode2|[\"server\",\"--disable\",\"servicelb,traefik\",\"--debug\",\"true\"]\n\
                      node3|[\"server\",\"--disable\",\"traefik\"]\nnode4|[\"agent\"]\nnode5|\n";
        let messages = differing("node1", &own, answer);
        assert_eq!(messages.len(), 1, "{messages:?}");
        let line = "node3 has disable: [traefik], and this server disable: [servicelb, traefik]; ";
        assert!(messages[0].starts_with(line), "{messages:?}");
    }
}
