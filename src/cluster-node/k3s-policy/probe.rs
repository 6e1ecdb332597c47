//! The *probe*, a pod that shows whether a node can start pods. It is a static pod, so it needs no rights in the API and
//! runs on a cordoned node, too. Its image is that of the sandbox, which every pod needs anyway.

use std::net::Ipv4Addr;

use serde_json::json;

use super::drain::objects::{Node, Pod};
use super::drain::placement::thousandths;

/// The probe's manifest, in the directory that k3s gives to kubelet.
pub const MANIFEST_FILE: &str = "/var/lib/rancher/k3s/agent/pod-manifests/clusteros-probe.json";
/// The manifest of the probe after a restart of k3s. It is a separate file, because k3s may restart while the probe for
/// a new system image is still pending.
pub const RESTART_MANIFEST_FILE: &str = "/var/lib/rancher/k3s/agent/pod-manifests/clusteros-restart-probe.json";
/// The configuration that k3s writes for containerd.
pub const CONTAINERD_FILE: &str = "/var/lib/rancher/k3s/agent/etc/containerd/config.toml";
const PREFIX: &str = "clusteros-probe-";

/// The image of the sandbox, from the configuration of containerd 1 or 2.
pub fn sandbox_image(configuration: &str) -> Option<String> {
    let mut settings = configuration.lines().filter_map(|line| line.split_once('='));
    let (_, value) = settings.find(|(key, _)| matches!(key.trim(), "sandbox_image" | "sandbox"))?;
    let image = value.trim().trim_matches(['"', '\'']);
    if image.is_empty() { None } else { Some(image.to_owned()) }
}

/// The manifest of the probe `id`. The pod meets the strictest Pod Security Standard. Otherwise the API might refuse
/// its mirror pod, and so not list it.
pub fn manifest(id: u64, image: &str) -> String {
    let security = json!({
        "runAsNonRoot": true,
        "runAsUser": 65535,
        "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    let container =
        json!({"name": "probe", "image": image, "imagePullPolicy": "IfNotPresent", "securityContext": security});
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": format!("{PREFIX}{id:016x}"), "namespace": "kube-system"},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 1, "tolerations": [{"operator": "Exists"}]},
    })
    .to_string()
}

/// Whether the first node of the list is `Ready`; false for an empty list.
pub fn is_ready(nodes: &[Node]) -> bool {
    nodes.first().is_some_and(Node::is_ready)
}

/// Whether the node has no room for the probe `id` beside its other `pods`. kubelet treats every static pod as
/// critical, so on a full node it would evict another pod for the probe. The probe requests no resource, so only the
/// number of pods counts.
pub fn is_full(id: u64, nodes: &[Node], pods: &[Pod]) -> bool {
    let limit = nodes.first().and_then(|node| node.status.allocatable.get("pods"));
    // kubelet counts a terminating pod too.
    let others = pods.iter().filter(|pod| !pod.is_finished() && !is_probe(id, pod)).count();
    limit.is_some_and(|limit| others as u128 >= thousandths(limit) / 1000)
}

fn is_probe(id: u64, pod: &Pod) -> bool {
    pod.metadata.name.starts_with(&format!("{PREFIX}{id:016x}"))
}

/// Whether the probe `id` runs. The id matters, because the API may still show the probe of an earlier boot as running.
pub fn runs(id: u64, pods: &[Pod]) -> bool {
    pods.iter().any(|pod| is_probe(id, pod) && pod.is_serving())
}

/// The addresses of the pods that serve in the pod network.
pub fn addresses(pods: &[Pod]) -> Vec<Ipv4Addr> {
    let serving = pods.iter().filter(|pod| pod.is_serving() && !pod.spec.host_network);
    serving.filter_map(|pod| pod.status.pod_ip.parse().ok()).collect()
}

/// A pod of this node that should serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodState {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// Identifies the pod's workload: the uid of the pod's controller, or the pod's own uid if it has no controller.
    /// For a static pod, the pod's name.
    pub workload: String,
    /// `workload` and the revision of the pod's template, which changes when the owner edits the workload.
    pub revision: String,
    /// Whether the pod is ready.
    pub is_serving: bool,
    /// Whether the pod has been ready for a while.
    pub is_settled: bool,
}

/// The pods that should serve, without the probes. A pod that has been serving since before `time` is settled.
pub fn workloads(pods: &[Pod], time: &str) -> Vec<PodState> {
    let should_serve = |pod: &&Pod| !(pod.is_finished() || pod.is_terminating() || pod.is_controlled_by("Job"));
    let others = pods.iter().filter(should_serve).filter(|pod| !pod.metadata.name.starts_with(PREFIX));
    others.map(|pod| state(pod, time)).collect()
}

fn state(pod: &Pod, time: &str) -> PodState {
    let workload = match pod.controller() {
        // No uid identifies a static pod: all of them have the Node as their controller, and kubelet may register them
        // again with new uids.
        Some(owner) if owner.kind == "Node" => pod.name(),
        Some(owner) => owner.uid.clone(),
        None => pod.metadata.uid.clone(),
    };
    // Each revision of a Deployment has its own ReplicaSet, whose pods lack this label.
    let revision = match pod.metadata.labels.get("controller-revision-hash") {
        Some(hash) => format!("{workload}/{hash}"),
        None => workload.clone(),
    };
    PodState {
        name: pod.name(),
        workload,
        revision,
        is_serving: pod.is_serving(),
        is_settled: pod.serves_since_before(time),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{is_full, sandbox_image, workloads};

    #[test]
    fn only_other_unfinished_pods_count_against_the_pod_limit() {
        let nodes = [serde_json::from_value(json!({"status": {"allocatable": {"pods": "2"}}})).unwrap()];
        let pod = |name, phase| serde_json::from_value(json!({"metadata": {"name": name}, "status": {"phase": phase}}));
        let is_full_with = |name, phase| is_full(1, &nodes, &[pod("a", "Running").unwrap(), pod(name, phase).unwrap()]);

        assert!(is_full_with("b", "Pending"));
        assert!(is_full_with("clusteros-probe-0000000000000002-n1", "Running"));
        assert!(!is_full_with("clusteros-probe-0000000000000001-n1", "Running"));
        assert!(!is_full_with("b", "Succeeded"));
    }

    #[test]
    fn a_pod_that_has_just_become_ready_serves_but_is_not_settled() {
        let pod = |(status, minute)| {
            let since = format!("2027-01-01T00:{minute}:00Z");
            let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": since});
            serde_json::from_value(json!({"status": {"conditions": [ready]}})).unwrap()
        };
        let pods = [("True", 10), ("True", 21), ("False", 10)].map(pod);

        let states =
            workloads(&pods, "2027-01-01T00:20:00.000Z").into_iter().map(|pod| (pod.is_serving, pod.is_settled));

        assert_eq!(Vec::from_iter(states), [(true, true), (true, false), (false, false)]);
    }

    #[test]
    fn each_static_pod_is_a_workload_of_its_own() {
        let pod = |(name, kind)| {
            let owner = json!({"kind": kind, "uid": kind, "controller": true});
            let metadata = json!({"namespace": "d", "name": name, "ownerReferences": [owner]});
            serde_json::from_value(json!({"metadata": metadata})).unwrap()
        };
        let pods = [("a", "Node"), ("b", "Node"), ("clusteros-probe-1", "Node"), ("c", "DaemonSet")].map(pod);

        assert_eq!(
            Vec::from_iter(workloads(&pods, "").into_iter().map(|pod| pod.workload)),
            ["d/a", "d/b", "DaemonSet"]
        );
    }

    #[test]
    fn both_versions_of_containerd_name_the_sandbox() {
        for text in ["[plugins.cri]\n  sandbox_image = \"a/pause:3\"\n", "sandboxer = 'x'\n  sandbox = 'a/pause:3'"] {
            assert_eq!(sandbox_image(text).as_deref(), Some("a/pause:3"));
        }
        assert_eq!(sandbox_image("version = 3"), None);
    }
}
