//! Points the PersistentVolume of a removed node at the node that has its data now.
//!
//! The affinity and the path of a volume cannot be changed, so it is deleted, and created again with the same name and
//! the same `claimRef`. Kubernetes then binds the unchanged claim again.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::{Patch, Request};
use crate::drain::objects::{Node, Volume};
use crate::drain::placement::admits;
use crate::drain::requests::pod_path;

const VOLUMES: &str = "/api/v1/persistentvolumes";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// The annotation by which local-path finds the node on which it deletes a volume.
const SELECTED_NODE: &str = "local.path.provisioner/selected-node";
/// The length of the id that k3s appends to a name with `with-node-id`.
const NODE_ID_CHARS: usize = 8;

/// A local PersistentVolume whose node is gone.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(transparent)]
pub struct StrandedVolume(Value);

/// Whether no node can use `volume`. Only such a volume is ever replaced, so none gets a second writer.
pub fn fits_no_node(volume: &Value, nodes: &[Node]) -> bool {
    Volume::deserialize(volume).is_ok_and(|it| !nodes.iter().any(|node| admits(&it.spec.node_affinity, node)))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}

impl StrandedVolume {
    /// `None` unless `volume` has a path on the node `name`, and none of the `nodes` can use it.
    pub fn of(mut volume: Value, name: &str, nodes: &[Node]) -> Option<StrandedVolume> {
        let name = name.to_ascii_lowercase();
        let is_id = |id: &str| id.len() == NODE_ID_CHARS && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_its_name = |host: &str| {
            host.strip_prefix(&name).is_some_and(|rest| rest.is_empty() || rest.strip_prefix('-').is_some_and(is_id))
        };

        let terms = items(&volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"]);
        let conditions = terms.flat_map(|term| items(&term["matchExpressions"]).chain(items(&term["matchFields"])));
        let is_of_node = conditions.flat_map(|it| items(&it["values"])).filter_map(Value::as_str).any(is_its_name);
        if !is_of_node || !fits_no_node(&volume, nodes) {
            return None;
        }

        volume["metadata"].as_object_mut()?.remove("managedFields");
        Some(StrandedVolume(volume)).filter(|it| it.path().is_some())
    }

    pub fn name(&self) -> &str {
        self.0["metadata"]["name"].as_str().unwrap_or_default()
    }

    fn source_key(&self) -> &'static str {
        if self.0["spec"]["local"].is_object() { "local" } else { "hostPath" }
    }

    pub fn path(&self) -> Option<&str> {
        self.0["spec"][self.source_key()]["path"].as_str().map(|path| path.trim_end_matches('/'))
    }

    fn claim(&self) -> Option<(&str, &str)> {
        let claim = &self.0["spec"]["claimRef"];
        Some((claim["namespace"].as_str().filter(|it| is_name(it))?, claim["name"].as_str()?))
    }

    /// This volume with its path on another node; `None` if its data has not come. `places` maps directories, and the
    /// longest match counts.
    pub fn relocated(&self, places: &BTreeMap<String, String>) -> Option<StrandedVolume> {
        let path = Path::new(self.path()?);
        let (top, place) = path.ancestors().find_map(|top| Some((top, places.get(top.to_str()?)?)))?;
        let new: std::path::PathBuf =
            Path::new(place).components().chain(path.strip_prefix(top).ok()?.components()).collect();

        let mut volume = self.0.clone();
        volume["spec"][self.source_key()]["path"] = json!(new);
        Some(StrandedVolume(volume))
    }

    /// Reads the volume of this name; `None` if another node has sent something that is no volume.
    pub fn read(&self) -> Option<Request> {
        (is_name(self.name()) && self.path().is_some()).then(|| Request::get(self.url()))
    }

    fn url(&self) -> String {
        format!("{VOLUMES}/{}", self.name())
    }

    /// Whether `present` is still the object from which this was read.
    pub fn is(&self, present: &Value) -> bool {
        present["metadata"]["uid"] == self.0["metadata"]["uid"]
    }

    /// Deletes the object, and nothing else: `Retain` keeps a provisioner from deleting data. The uid makes each request
    /// fail for a successor.
    pub fn deletion(&self) -> [Request; 3] {
        let uid = &self.0["metadata"]["uid"];
        let retain = json!({"metadata": {"uid": uid}, "spec": {"persistentVolumeReclaimPolicy": "Retain"}});
        [
            Request::patch(Patch::Merge, &self.url(), retain),
            Request::delete(self.url(), json!({"preconditions": {"uid": uid}})),
            Request::patch(Patch::Merge, &self.url(), json!({"metadata": {"uid": uid, "finalizers": null}})),
        ]
    }

    pub fn creation(&self, heir: &Node) -> Request {
        let old = &self.0["metadata"];
        let mut metadata = json!({"name": old["name"], "labels": old["labels"], "annotations": old["annotations"]});
        if let Some(selected) = metadata["annotations"].get_mut(SELECTED_NODE) {
            *selected = json!(heir.name());
        }

        let hostname = heir.metadata.labels.get(HOSTNAME).map_or(heir.name(), String::as_str);
        let condition = json!({"key": HOSTNAME, "operator": "In", "values": [hostname]});
        let mut spec = self.0["spec"].clone();
        spec["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [condition]}]}});
        Request::post(
            VOLUMES,
            json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}),
        )
    }

    /// Lists the pods that may use it.
    pub fn pods(&self) -> Option<Request> {
        Some(Request::get(format!("/api/v1/namespaces/{}/pods", self.claim()?.0)))
    }

    /// Deletes `pod` if it has used this volume on a node that is gone. Kubernetes would do that a minute later, and a
    /// StatefulSet waits for it.
    pub fn eviction(&self, pod: &Value, nodes: &[Node]) -> Option<Request> {
        let (namespace, claim) = self.claim()?;
        let host = pod["spec"]["nodeName"].as_str()?;
        let uses_it = items(&pod["spec"]["volumes"]).any(|it| it["persistentVolumeClaim"]["claimName"] == claim);
        if !uses_it || nodes.iter().any(|node| node.name() == host) {
            return None;
        }

        let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}});
        Some(Request::delete(pod_path(namespace, pod["metadata"]["name"].as_str()?), options))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str) -> Node {
        serde_json::from_value(json!({"metadata": {"name": name, "labels": {HOSTNAME: name}}})).unwrap()
    }

    fn volume(host: &str, path: &str) -> Value {
        let condition = json!({"key": HOSTNAME, "operator": "In", "values": [host]});
        json!({
            "metadata": {"name": "pvc-1", "uid": "1", "annotations": {SELECTED_NODE: host}},
            "spec": {
                "hostPath": {"path": path},
                "claimRef": {"namespace": "default", "name": "db", "uid": "2"},
                "persistentVolumeReclaimPolicy": "Delete",
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [condition]}]}},
            },
        })
    }

    #[test]
    fn only_a_volume_of_that_node_is_stranded_and_only_once_the_node_is_gone() {
        let is_stranded = |host, nodes: &[Node]| StrandedVolume::of(volume(host, "/a"), "PC2", nodes).is_some();
        assert!(is_stranded("pc2", &[node("pc1")]));
        assert!(is_stranded("pc2-0123abcd", &[node("pc1")]));
        assert!(!is_stranded("pc2", &[node("pc2")]));
        assert!(!is_stranded("pc2-old", &[node("pc1")]));
    }

    #[test]
    fn the_new_volume_keeps_its_claim_and_its_policy() {
        let places = [("/data", "/data"), ("/data/db", "/data/from-pc2/db")].map(|(a, b)| (a.to_owned(), b.to_owned()));
        let moved = |path| StrandedVolume::of(volume("pc2", path), "pc2", &[])?.relocated(&places.clone().into());
        assert_eq!(moved("/srv/db"), None);

        let body = moved("/data/db/x").unwrap().creation(&node("pc3")).body.unwrap();
        assert_eq!(body["spec"], volume("pc3", "/data/from-pc2/db/x")["spec"]);
        assert_eq!(body["metadata"]["annotations"][SELECTED_NODE], "pc3");
        assert_eq!(body["metadata"]["uid"], Value::Null);
    }
}
