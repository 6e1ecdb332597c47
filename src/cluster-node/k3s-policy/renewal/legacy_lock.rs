//! The lock with which servers take turns to restart k3s for a renewal of certificates. Older versions know only this
//! lock, and not the maintenance lease. It is a `ConfigMap`, which Kubernetes changes only if it still has the version
//! that the writer has read.

use serde_json::json;

use crate::api::{Patch, Request};
use crate::drain::objects::{ConfigMap, Node};

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const NAME: &str = "clusteros-k3s-restart";
/// k3s gives each server one or both of these labels.
const SERVER_LABELS: [&str; 2] = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/etcd"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lock {
    /// The server that holds it.
    pub holder: Option<String>,
    /// Its `resourceVersion`; `None` if it does not exist.
    pub version: Option<String>,
}

/// What a renewal reads from Kubernetes. On an agent the fields stay empty: the agent learns only that the API answers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    pub lock: Lock,
    /// The servers that are not Ready.
    pub servers_down: Vec<String>,
}

/// Lists the lock. The request also succeeds if there is none.
pub fn read() -> Request {
    Request::get(format!("{CONFIG_MAPS}?fieldSelector=metadata.name%3D{NAME}"))
}

impl Lock {
    /// The request that makes `holder` hold the lock, or releases it. It fails if the lock has changed.
    pub fn change(&self, holder: Option<&str>) -> Request {
        let data = json!({"holder": holder.unwrap_or_default()});
        let Some(version) = &self.version else {
            let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": data});
            return Request::post(CONFIG_MAPS, map);
        };
        let patch = json!({"metadata": {"resourceVersion": version}, "data": data});
        Request::patch(Patch::Merge, &format!("{CONFIG_MAPS}/{NAME}"), patch)
    }
}

impl Cluster {
    /// Builds the state from the API's answers. `lock` is the item of the answer to [`read`].
    pub fn of(lock: Option<&ConfigMap>, nodes: &[Node]) -> Cluster {
        let holder = lock.and_then(|map| map.data.get("holder")).filter(|name| !name.is_empty()).cloned();
        let version = lock.map(|map| map.metadata.resource_version.clone());
        let is_server = |node: &Node| SERVER_LABELS.iter().any(|label| node.metadata.labels.contains_key(*label));
        let down = nodes.iter().filter(|node| is_server(node) && !node.is_ready());
        Cluster { lock: Lock { holder, version }, servers_down: down.map(|node| node.name().to_owned()).collect() }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{Cluster, Lock, SERVER_LABELS};

    #[test]
    fn only_servers_count_as_down() {
        let node = |name: &str, label: &str, ready: &str| {
            let conditions = json!([{"type": "DiskPressure", "status": "True"}, {"type": "Ready", "status": ready}]);
            let metadata = json!({"name": name, "labels": {label: "true"}});
            from_value(json!({"metadata": metadata, "status": {"conditions": conditions}})).unwrap()
        };
        let [plane, etcd] = SERVER_LABELS;
        let nodes = [node("a", plane, "True"), node("b", etcd, "Unknown"), node("c", "disk", "False")];
        assert_eq!(Cluster::of(None, &nodes), Cluster { lock: Lock::default(), servers_down: vec!["b".to_owned()] });

        let released = from_value(json!({"metadata": {"resourceVersion": "7"}, "data": {"holder": ""}})).unwrap();
        assert_eq!(Cluster::of(Some(&released), &[]).lock, Lock { holder: None, version: Some("7".to_owned()) });
    }
}
