//! The requests that read and change the add-ons. A change fails if the object has changed since it was read.

use serde_json::{Value, json};

use crate::api::{FIELD_MANAGER, Patch, Request};
use crate::drain::objects::{Deployment, Metadata};
use crate::drain::requests::Chore;

pub(super) const COREDNS: &str = "coredns";
pub(super) const TRAEFIK: &str = "traefik";

const DEPLOYMENTS_PATH: &str = "/apis/apps/v1/namespaces/kube-system/deployments";
const CONFIGS_PATH: &str = "/apis/helm.cattle.io/v1/namespaces/kube-system/helmchartconfigs";
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// The values for Traefik's chart. The owner may read and edit them, so they explain themselves.
const TRAEFIK_VALUES: &str = "\
# node-agent has written these values. Once you change them, it leaves them alone.
deployment:
  replicas: 2
# The replicas share a node only while no other node takes pods.
topologySpreadConstraints:
- maxSkew: 1
  topologyKey: kubernetes.io/hostname
  whenUnsatisfiable: DoNotSchedule
  nodeTaintsPolicy: Honor
  labelSelector:
    matchLabels:
      app.kubernetes.io/name: traefik
# By default Traefik would watch a dead server for 45 s, and send requests to that server's pods meanwhile.
env:
- name: HTTP2_READ_IDLE_TIMEOUT_SECONDS
  value: '2'
- name: HTTP2_PING_TIMEOUT_SECONDS
  value: '3'
";

pub fn deployments() -> Request {
    Request::get(DEPLOYMENTS_PATH)
}

pub fn chart_configs() -> Request {
    Request::get(CONFIGS_PATH)
}

pub fn charts() -> Request {
    Request::get("/apis/helm.cattle.io/v1/namespaces/kube-system/helmcharts")
}

pub fn autoscalers() -> Request {
    Request::get("/apis/autoscaling/v1/namespaces/kube-system/horizontalpodautoscalers")
}

/// Lists the pods of `kube-system`.
pub fn pods() -> Request {
    Request::get("/api/v1/namespaces/kube-system/pods")
}

/// Gives CoreDNS two replicas. k3s's topology spread constraint also counts nodes that are cordoned or dead, and would
/// keep a replica Pending for them. So the constraint is changed to honor taints.
pub(super) fn double_coredns(deployment: &Deployment) -> Chore {
    let mut spec = json!({"replicas": 2});
    if deployment.spec.template.spec.topology_spread_constraints.iter().any(|it| it.topology_key == HOSTNAME_LABEL) {
        let constraint = json!({"topologyKey": HOSTNAME_LABEL, "nodeTaintsPolicy": "Honor"});
        spec["template"] = json!({"spec": {"topologySpreadConstraints": [constraint]}});
    }

    let request = patch(Patch::Strategic, DEPLOYMENTS_PATH, &deployment.metadata, &spec);
    Chore { request, text: "several nodes can run CoreDNS: giving it two replicas".to_owned() }
}

pub(super) fn halve_coredns(deployment: &Deployment) -> Chore {
    let request = patch(Patch::Strategic, DEPLOYMENTS_PATH, &deployment.metadata, &json!({"replicas": 1}));
    Chore { request, text: "only one node can run CoreDNS: removing its second replica".to_owned() }
}

/// Gives Traefik two replicas by creating a HelmChartConfig. `policy` is the `failurePolicy` of the chart.
pub(super) fn double_traefik(policy: &str) -> Chore {
    let mut config = json!({
        "apiVersion": "helm.cattle.io/v1",
        "kind": "HelmChartConfig",
        "metadata": {"name": TRAEFIK},
        "spec": {"valuesContent": TRAEFIK_VALUES},
    });
    if !policy.is_empty() {
        config["spec"]["failurePolicy"] = policy.into();
    }

    let request = Request::post(format!("{CONFIGS_PATH}?fieldManager={FIELD_MANAGER}"), config);
    Chore { request, text: "several nodes can run Traefik: giving it two replicas".to_owned() }
}

pub(super) fn copy_failure_policy(config: &Metadata, policy: &str) -> Chore {
    let request = patch(Patch::Merge, CONFIGS_PATH, config, &json!({"failurePolicy": policy}));
    Chore { request, text: format!("Traefik's chart has the failurePolicy {policy}: giving it to its HelmChartConfig") }
}

pub(super) fn halve_traefik(config: &Metadata) -> Chore {
    let options = json!({"preconditions": {"resourceVersion": config.resource_version}});
    let request = Request::delete(format!("{CONFIGS_PATH}/{TRAEFIK}"), options);
    Chore { request, text: "k3s's Traefik needs no second replica: deleting its HelmChartConfig".to_owned() }
}

/// Removes the values that node-agent has written, so that only the owner's values apply.
pub(super) fn yield_traefik(config: &Metadata) -> Chore {
    let request = patch(Patch::Merge, CONFIGS_PATH, config, &json!({"valuesContent": null}));
    Chore {
        request,
        text: "Traefik's HelmChartConfig has values of the owner: removing those of node-agent".to_owned(),
    }
}

fn patch(kind: Patch, collection: &str, object: &Metadata, spec: &Value) -> Request {
    let patch = json!({"metadata": {"resourceVersion": object.resource_version}, "spec": spec});
    Request::patch(kind, &format!("{collection}/{}", object.name), patch)
}
