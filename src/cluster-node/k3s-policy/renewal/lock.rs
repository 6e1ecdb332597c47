//! The requests to kubectl for a renewal, and their answers. The servers' lock is a `ConfigMap`, which Kubernetes
//! changes only if it still has the version that the writer has read.

use serde_json::{Value, json};

const NAME: &str = "clusteros-k3s-restart";
const NAMESPACE: &str = "--namespace=kube-system";
/// k3s gives each server one or both of these labels.
const SERVER_LABELS: [&str; 2] = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/etcd"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lock {
    /// The server that holds it.
    pub holder: Option<String>,
    /// Its `resourceVersion`; `None` if it does not exist.
    pub version: Option<String>,
}

/// What Kubernetes says. An agent learns only that it answers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    pub lock: Lock,
    /// The servers that are not Ready.
    pub servers_down: Vec<String>,
}

fn arguments(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// The request that succeeds if a server answers this node's kubelet.
pub fn probe(node: &str) -> Vec<String> {
    arguments(&["get", "node", node, "--output=name"])
}

/// The requests for [`Cluster::parse`].
pub fn queries() -> [Vec<String>; 2] {
    [
        arguments(&["get", "configmap", NAME, NAMESPACE, "--ignore-not-found", "--output=json"]),
        arguments(&["get", "nodes", "--output=json"]),
    ]
}

impl Lock {
    /// The request that makes `holder` hold the lock, or releases it. It fails if the lock has changed.
    pub fn change(&self, holder: Option<&str>) -> Vec<String> {
        let holder = holder.unwrap_or_default();
        let Some(version) = &self.version else {
            return arguments(&["create", "configmap", NAME, NAMESPACE, &format!("--from-literal=holder={holder}")]);
        };
        let patch = json!({"metadata": {"resourceVersion": version}, "data": {"holder": holder}});
        arguments(&["patch", "configmap", NAME, NAMESPACE, "--type=merge", &format!("--patch={patch}")])
    }
}

impl Cluster {
    /// Parses the answers to [`queries`]. That for a missing lock is empty.
    pub fn parse(lock: &str, nodes: &str) -> Result<Cluster, serde_json::Error> {
        let lock: Value = if lock.trim().is_empty() { Value::Null } else { serde_json::from_str(lock)? };
        let nodes: Value = serde_json::from_str(nodes)?;
        let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        let is_down = |node: &&Value| {
            let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
            SERVER_LABELS.iter().any(|label| node["metadata"]["labels"].get(label).is_some())
                && !conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
        };
        let down = nodes["items"].as_array().into_iter().flatten().filter(is_down);
        Ok(Cluster {
            lock: Lock { holder: text(&lock["data"]["holder"]), version: text(&lock["metadata"]["resourceVersion"]) },
            servers_down: down.filter_map(|node| text(&node["metadata"]["name"])).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Cluster, Lock, SERVER_LABELS};

    #[test]
    fn only_servers_count_as_down() {
        let node = |name: &str, label: &str, ready: &str| {
            let conditions = json!([{"type": "DiskPressure", "status": "True"}, {"type": "Ready", "status": ready}]);
            json!({"metadata": {"name": name, "labels": {label: "true"}}, "status": {"conditions": conditions}})
        };
        let [plane, etcd] = SERVER_LABELS;
        let items = [node("a", plane, "True"), node("b", etcd, "Unknown"), node("c", "disk", "False")];
        let cluster = Cluster::parse("", &json!({"items": items}).to_string()).unwrap();
        assert_eq!(cluster, Cluster { lock: Lock::default(), servers_down: vec!["b".to_owned()] });
        let released = Cluster::parse(r#"{"metadata": {"resourceVersion": "7"}, "data": {"holder": ""}}"#, "{}");
        assert_eq!(released.unwrap().lock, Lock { holder: None, version: Some("7".to_owned()) });
    }
}
