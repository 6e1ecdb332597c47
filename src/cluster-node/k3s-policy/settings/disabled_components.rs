//! Compares the setting `disable`, the bundled components that a server does not deploy, between the servers. k3s
//! refuses a server whose ranges or other critical settings differ from the cluster's, but not one that differs in
//! `disable`. Such a server deploys again what the others have disabled.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::drain::objects::Node;

/// The key of config.yaml.
pub const KEY: &str = "disable";
/// The annotation in which k3s records how it was started on a node.
const ARGUMENTS_ANNOTATION: &str = "k3s.io/node-args";

/// The components that a value of [`KEY`] names.
pub fn named(value: &Value) -> BTreeSet<String> {
    let list = value.as_array().cloned().unwrap_or_else(|| vec![value.clone()]);
    let names = list.iter().filter_map(Value::as_str).flat_map(|text| text.split(','));
    names.map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect()
}

/// A warning for each other server that disables other components than `own`, those of the server `node`.
pub fn differing(node: &str, own: &BTreeSet<String>, nodes: &[Node]) -> Vec<String> {
    let mut warnings = Vec::new();
    for other in nodes.iter().filter(|other| other.name() != node) {
        if let Some(theirs) = disabled_by(other)
            && theirs != *own
        {
            let name = other.name();
            warnings.push(format!(
                "{name} has {KEY}: {}, and this server {KEY}: {}; a server deploys what another one disables: set the \
                 same under k3s.server in node.yaml on each server, and then run 'initctl restart k3s' there",
                list(&theirs),
                list(own)
            ));
        }
    }
    warnings
}

/// The components that `node` disables; `None` unless its annotation shows a server.
fn disabled_by(node: &Node) -> Option<BTreeSet<String>> {
    let arguments: Vec<String> = serde_json::from_str(node.metadata.annotations.get(ARGUMENTS_ANNOTATION)?).ok()?;
    if arguments.first()? != "server" {
        return None;
    }

    // k3s writes `--disable=traefik` as two words.
    let values = arguments.windows(2).filter(|pair| pair[0] == "--disable").map(|pair| Value::from(pair[1].as_str()));
    Some(values.flat_map(|value| named(&value)).collect())
}

fn list(names: &BTreeSet<String>) -> String {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    format!("[{}]", names.join(", "))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{ARGUMENTS_ANNOTATION, differing, named};

    #[test]
    fn a_server_that_leaves_out_other_components_is_named() {
        let own = named(&json!(["traefik", "servicelb"]));
        assert_eq!(named(&json!("servicelb, traefik")), own);

        let nodes = [
            ("node1", r#"["server"]"#),
            ("node2", r#"["server","--disable","servicelb,traefik","--debug","true"]"#),
            ("node3", r#"["server","--disable","traefik"]"#),
            ("node4", r#"["agent"]"#),
            ("node5", ""),
        ];
        let node =
            |(name, arguments)| json!({"metadata": {"name": name, "annotations": {ARGUMENTS_ANNOTATION: arguments}}});

        let messages = differing("node1", &own, &nodes.map(|it| from_value(node(it)).unwrap()));

        assert_eq!(messages.len(), 1, "{messages:?}");
        let line = "node3 has disable: [traefik], and this server disable: [servicelb, traefik]; ";
        assert!(messages[0].starts_with(line), "{messages:?}");
    }
}
