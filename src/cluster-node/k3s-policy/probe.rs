//! The *probe*, a pod that shows whether a node can start pods. It is a static pod, so it needs no rights in the API and
//! runs on a cordoned node, too. Its image is that of the sandbox, which every pod needs anyway.

use std::net::Ipv4Addr;

use serde_json::json;

use super::drain::objects::{Node, Pod};

/// The probe's manifest, in the directory that k3s gives to kubelet.
pub const MANIFEST_FILE: &str = "/var/lib/rancher/k3s/agent/pod-manifests/clusteros-probe.json";
/// The same for a restart of k3s, which may come while an image still waits for its own probe.
pub const RESTART_MANIFEST_FILE: &str = "/var/lib/rancher/k3s/agent/pod-manifests/clusteros-restart-probe.json";
/// The configuration that k3s writes for containerd.
pub const CONTAINERD_FILE: &str = "/var/lib/rancher/k3s/agent/etc/containerd/config.toml";
const PREFIX: &str = "clusteros-probe-";

/// The image of the sandbox, from the configuration of containerd 1 or 2.
pub fn sandbox_image(configuration: &str) -> Option<String> {
    let mut settings = configuration.lines().filter_map(|line| line.split_once('='));
    let (_, value) = settings.find(|(key, _)| matches!(key.trim(), "sandbox_image" | "sandbox"))?;
    Some(value.trim().trim_matches(['"', '\'']).to_owned()).filter(|image| !image.is_empty())
}

/// The manifest of the probe `id`. It meets the strictest Pod Security Standard, or the API might refuse to list it.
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

/// Whether the list has a node, and that is `Ready`.
pub fn is_ready(nodes: &[Node]) -> bool {
    nodes.first().is_some_and(Node::is_ready)
}

/// Whether the probe `id` runs. The API may still show a probe of an earlier boot as running.
pub fn runs(id: u64, pods: &[Pod]) -> bool {
    pods.iter().any(|pod| pod.metadata.name.starts_with(&format!("{PREFIX}{id:016x}")) && pod.is_serving())
}

/// The addresses of the pods that serve in the pod network.
pub fn addresses(pods: &[Pod]) -> Vec<Ipv4Addr> {
    let serving = pods.iter().filter(|pod| pod.is_serving() && !pod.spec.host_network);
    serving.filter_map(|pod| pod.status.pod_ip.parse().ok()).collect()
}

/// The other pods that should serve: the name, what identifies its workload, whether it serves, and whether
/// it has done so since before `time`.
pub fn workloads(pods: &[Pod], time: &str) -> impl Iterator<Item = (String, String, bool, bool)> {
    let lasts = |pod: &&Pod| !(pod.is_finished() || pod.is_terminating() || pod.is_controlled_by("Job"));
    pods.iter().filter(lasts).filter(|pod| !pod.metadata.name.starts_with(PREFIX)).map(move |pod| {
        let workload = match pod.controller() {
            // The node controls all its static pods, and kubelet may register them again with new uids.
            Some(owner) if owner.kind == "Node" => pod.name(),
            Some(owner) => owner.uid.clone(),
            None => pod.metadata.uid.clone(),
        };
        (pod.name(), workload, pod.is_serving(), pod.serves_since_before(time))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{sandbox_image, workloads};

    #[test]
    fn a_pod_between_two_crashes_serves_but_not_steadily() {
        let pod = |(status, minute)| {
            let since = format!("2027-01-01T00:{minute}:00Z");
            let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": since});
            serde_json::from_value(json!({"status": {"conditions": [ready]}})).unwrap()
        };
        let pods = [("True", 10), ("True", 21), ("False", 10)].map(pod);
        let states = workloads(&pods, "2027-01-01T00:20:00.000Z").map(|(_, _, serves, is_steady)| (serves, is_steady));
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
        assert_eq!(Vec::from_iter(workloads(&pods, "").map(|(_, workload, ..)| workload)), ["d/a", "d/b", "DaemonSet"]);
    }

    #[test]
    fn both_versions_of_containerd_name_the_sandbox() {
        for text in ["[plugins.cri]\n  sandbox_image = \"a/pause:3\"\n", "sandboxer = 'x'\n  sandbox = 'a/pause:3'"] {
            assert_eq!(sandbox_image(text).as_deref(), Some("a/pause:3"));
        }
        assert_eq!(sandbox_image("version = 3"), None);
    }
}
