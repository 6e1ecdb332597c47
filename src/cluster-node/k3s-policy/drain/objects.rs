//! The fields of Kubernetes' objects that a node reads, under their names in the API's JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;

/// The files and directories of a host in which no pod stores data. Manifests often mount them without `readOnly`.
const SYSTEM_PATHS: &[&str] = &[
    "/etc/ca-certificates",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/sys",
    "/usr/lib/modules",
    "/usr/share/ca-certificates",
    "/usr/share/fonts",
    "/usr/share/zoneinfo",
];

/// Whether no pod stores data at this path of a host.
pub fn is_system_path(path: &Path) -> bool {
    SYSTEM_PATHS.iter().any(|system| path.starts_with(system))
}

/// The label that k3s gives the members of etcd.
pub(crate) const ETCD_LABEL: &str = "node-role.kubernetes.io/etcd";
/// The types of volume that kubelet fills anew for each pod.
const GENERATED_VOLUMES: [&str; 6] = ["configMap", "downwardAPI", "gitRepo", "image", "projected", "secret"];

/// Labels, annotations, or quantities by resource.
pub type Map = BTreeMap<String, String>;

/// Defines an object of the API. Its JSON omits every field that is empty.
macro_rules! objects {
    ($($(#[$doc:meta])* $name:ident { $($(#[$attribute:meta])* $field:ident: $kind:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub struct $name { $($(#[$attribute])* pub(crate) $field: $kind,)* }
    )*};
}

objects! {
    /// `ObjectMeta`.
    Metadata {
        name: String,
        namespace: String,
        uid: String,
        resource_version: String,
        creation_timestamp: String,
        deletion_timestamp: Option<String>,
        deletion_grace_period_seconds: Option<u64>,
        labels: Map,
        annotations: Map,
        finalizers: Vec<String>,
        owner_references: Vec<Owner>,
        managed_fields: Vec<ManagedFields>,
    }
    /// `OwnerReference`.
    Owner { kind: String, name: String, uid: String, controller: bool, }
    /// The fields of an object that one client has set.
    ManagedFields { manager: String, #[serde(rename = "fieldsV1")] fields: Fields, }
    /// A set of fields.
    Fields { #[serde(rename = "f:spec")] spec: SpecFields, }
    /// A set of fields of a `spec`.
    SpecFields {
        #[serde(rename = "f:nodeName")] node_name: Option<IgnoredAny>,
        #[serde(rename = "f:tolerations")] tolerations: Option<IgnoredAny>,
        #[serde(rename = "f:unschedulable")] unschedulable: Option<IgnoredAny>,
        #[serde(rename = "f:replicas")] replicas: Option<IgnoredAny>,
        #[serde(rename = "f:template")] template: TemplateFields,
        #[serde(rename = "f:failurePolicy")] failure_policy: Option<IgnoredAny>,
        #[serde(rename = "f:set")] set: Option<IgnoredAny>,
        #[serde(rename = "f:values")] values: Option<IgnoredAny>,
        #[serde(rename = "f:valuesContent")] values_content: Option<IgnoredAny>,
        #[serde(rename = "f:valuesSecrets")] values_secrets: Option<IgnoredAny>,
    }
    /// A set of fields of a pod template.
    TemplateFields { #[serde(rename = "f:spec")] spec: Option<IgnoredAny>, }
    /// A condition of an object.
    Condition {
        #[serde(rename = "type")] kind: String,
        status: String,
        reason: String,
        message: String,
        last_transition_time: Option<String>,
    }

    /// A node of Kubernetes.
    Node { metadata: Metadata, spec: NodeSpec, status: NodeStatus, }
    /// `NodeSpec`.
    NodeSpec { #[serde(rename = "podCIDR")] pod_cidr: String, unschedulable: bool, taints: Vec<Taint>, }
    /// `Taint`.
    Taint { key: String, value: String, effect: String, }
    /// `NodeStatus`.
    NodeStatus { conditions: Vec<Condition>, addresses: Vec<Address>, allocatable: Map, node_info: NodeInfo, }
    /// `NodeAddress`.
    Address { #[serde(rename = "type")] kind: String, address: String, }
    /// `NodeSystemInfo`.
    NodeInfo { kubelet_version: String, }

    /// A pod.
    Pod { metadata: Metadata, spec: PodSpec, status: PodStatus, }
    /// `PodSpec`.
    PodSpec {
        host_network: bool,
        node_name: String,
        node_selector: Map,
        affinity: Affinity,
        topology_spread_constraints: Vec<SpreadConstraint>,
        tolerations: Vec<Toleration>,
        containers: Vec<Container>,
        init_containers: Vec<Container>,
        volumes: Vec<PodVolume>,
        termination_grace_period_seconds: Option<u64>,
        restart_policy: String,
    }
    /// `PodStatus`.
    PodStatus {
        #[serde(rename = "podIP")] pod_ip: String,
        phase: String,
        conditions: Vec<Condition>,
        container_statuses: Vec<ContainerStatus>,
        init_container_statuses: Vec<ContainerStatus>,
    }
    /// `ContainerStatus`.
    ContainerStatus { name: String, ready: bool, restart_count: u32, state: ContainerState, last_state: ContainerState, }
    /// `ContainerState`.
    ContainerState { running: Option<Running>, waiting: Option<Waiting>, terminated: Option<Terminated>, }
    /// `ContainerStateWaiting`.
    Waiting { reason: String, }
    /// `ContainerStateTerminated`.
    Terminated { reason: String, exit_code: i32, started_at: Option<String>, finished_at: Option<String>, }
    /// `ContainerStateRunning`.
    Running { started_at: Option<String>, }
    /// `Toleration`.
    Toleration { key: String, operator: String, value: String, effect: String, toleration_seconds: Option<i64>, }
    /// `Container`.
    Container {
        resources: Resources,
        ports: Vec<Port>,
        volume_mounts: Vec<VolumeMount>,
        volume_devices: Vec<VolumeMount>,
        restart_policy: String,
    }
    /// `ResourceRequirements`.
    Resources { requests: Map, }
    /// `ContainerPort`.
    Port { host_port: u16, protocol: String, }
    /// `VolumeMount` or `VolumeDevice`.
    VolumeMount { name: String, read_only: bool, }
    /// `Volume`.
    PodVolume {
        name: String,
        host_path: Option<HostPath>,
        empty_dir: Option<EmptyDir>,
        ephemeral: Option<IgnoredAny>,
        persistent_volume_claim: Option<ClaimSource>,
        #[serde(flatten)] other: BTreeMap<String, OtherSource>,
    }
    /// The source of a volume of any other type, such as `nfs` or `csi`.
    OtherSource { read_only: bool, }
    /// `HostPathVolumeSource`.
    HostPath { path: String, #[serde(rename = "type")] kind: String, }
    /// `EmptyDirVolumeSource`.
    EmptyDir { medium: String, }
    /// `PersistentVolumeClaimVolumeSource`.
    ClaimSource { claim_name: String, read_only: bool, }

    /// `Affinity`.
    Affinity { node_affinity: NodeAffinity, pod_affinity: PodAffinity, pod_anti_affinity: PodAffinity, }
    /// `NodeAffinity`, of a pod or a volume.
    NodeAffinity { #[serde(alias = "requiredDuringSchedulingIgnoredDuringExecution")] required: Option<NodeSelector>, }
    /// `NodeSelector`.
    NodeSelector { node_selector_terms: Vec<NodeTerm>, }
    /// `NodeSelectorTerm`.
    NodeTerm { match_expressions: Vec<Requirement>, match_fields: Vec<Requirement>, }
    /// `NodeSelectorRequirement` or `LabelSelectorRequirement`.
    Requirement { key: String, operator: String, values: Vec<String>, }
    /// `PodAffinity` or `PodAntiAffinity`.
    PodAffinity { #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")] required: Vec<PodTerm>, }
    /// `PodAffinityTerm`.
    PodTerm {
        label_selector: Option<LabelSelector>,
        namespaces: Vec<String>,
        namespace_selector: Option<IgnoredAny>,
        topology_key: String,
    }
    /// `TopologySpreadConstraint`.
    SpreadConstraint { topology_key: String, }
    /// `LabelSelector`.
    LabelSelector { match_labels: Map, match_expressions: Vec<Requirement>, }

    /// A ReplicaSet.
    ReplicaSet { spec: ReplicaSetSpec, }
    /// `ReplicaSetSpec`.
    ReplicaSetSpec { template: Template, }
    /// `PodTemplateSpec`.
    Template { spec: PodSpec, }
    /// A Deployment, with its template.
    Deployment { metadata: Metadata, spec: DeploymentSpec, }
    /// `DeploymentSpec`.
    DeploymentSpec { replicas: usize, selector: LabelSelector, template: Template, }
    /// A HorizontalPodAutoscaler.
    Autoscaler { spec: AutoscalerSpec, }
    /// `HorizontalPodAutoscalerSpec`.
    AutoscalerSpec { scale_target_ref: Target, }
    /// A HelmChart or a HelmChartConfig of k3s.
    HelmObject { metadata: Metadata, spec: HelmSpec, }
    /// The `spec` of a HelmChart or a HelmChartConfig.
    HelmSpec { failure_policy: String, }
    /// The Secret in which Helm stores a revision of a release.
    HelmRelease { metadata: Metadata, }

    /// A Deployment, a StatefulSet, a DaemonSet or a CronJob.
    Workload { #[serde(skip)] kind: WorkloadKind, metadata: Metadata, spec: WorkloadSpec, status: WorkloadStatus, }
    /// The `spec` of any workload.
    WorkloadSpec { replicas: usize, selector: LabelSelector, suspend: bool, job_template: JobTemplate, }
    /// The `status` of any workload.
    WorkloadStatus {
        #[serde(alias = "numberReady")] ready_replicas: usize,
        desired_number_scheduled: usize,
        current_number_scheduled: usize,
        conditions: Vec<Condition>,
        active: Vec<IgnoredAny>,
        last_schedule_time: Option<String>,
        last_successful_time: Option<String>,
    }
    /// `JobTemplateSpec`.
    JobTemplate { spec: JobSpec, }
    /// `JobSpec`.
    JobSpec { ttl_seconds_after_finished: Option<u32>, template: Template, }
    /// A Job.
    Job { metadata: Metadata, status: JobStatus, }
    /// `JobStatus`.
    JobStatus { conditions: Vec<Condition>, failed: u32, }
    /// A namespace.
    Namespace { metadata: Metadata, }
    /// A ConfigMap.
    ConfigMap { metadata: Metadata, data: Map, }
    /// The record of a file in k3s's directory of manifests.
    Addon { metadata: Metadata, spec: AddonSpec, }
    /// `AddonSpec`.
    AddonSpec { checksum: String, }
    /// An Event.
    Event {
        #[serde(rename = "type")] kind: String,
        reason: String,
        involved_object: Target,
        first_timestamp: Option<String>,
        last_timestamp: Option<String>,
    }
    /// A Lease.
    Lease { metadata: Metadata, spec: LeaseSpec, }
    /// `LeaseSpec`.
    LeaseSpec { holder_identity: String, lease_duration_seconds: u64, }

    /// A Service.
    Service { metadata: Metadata, spec: ServiceSpec, status: ServiceStatus, }
    /// `ServiceSpec`.
    ServiceSpec {
        #[serde(rename = "type")] kind: String,
        #[serde(rename = "externalIPs")] external_ips: Vec<String>,
        ports: Vec<ServicePort>,
        internal_traffic_policy: String,
        external_traffic_policy: String,
        publish_not_ready_addresses: bool,
    }
    /// `ServicePort`.
    ServicePort { port: u16, node_port: u16, protocol: String, }
    /// `ServiceStatus`.
    ServiceStatus { load_balancer: LoadBalancer, }
    /// `LoadBalancerStatus`.
    LoadBalancer { ingress: Vec<Ingress>, }
    /// `LoadBalancerIngress`.
    Ingress { ip: String, }
    /// Some endpoints of a Service.
    EndpointSlice { metadata: Metadata, endpoints: Option<Vec<Endpoint>>, }
    /// `Endpoint`.
    Endpoint { hostname: String, node_name: String, conditions: EndpointConditions, target_ref: Target, }
    /// `EndpointConditions`.
    EndpointConditions { ready: bool, serving: Option<bool>, }
    /// The object behind an endpoint, an autoscaler or an Event.
    Target { kind: String, namespace: String, name: String, }

    /// A PodDisruptionBudget.
    Budget { metadata: Metadata, spec: BudgetSpec, status: BudgetStatus, }
    /// `PodDisruptionBudgetSpec`.
    BudgetSpec { selector: Option<LabelSelector>, min_available: serde_json::Value, }
    /// `PodDisruptionBudgetStatus`.
    BudgetStatus { expected_pods: usize, desired_healthy: usize, disruptions_allowed: usize, }

    /// `PersistentVolumeClaim`.
    VolumeClaim { spec: ClaimSpec, }
    /// `PersistentVolumeClaimSpec`.
    ClaimSpec { volume_name: String, }
    /// `PersistentVolume`.
    Volume { metadata: Metadata, spec: VolumeSpec, }
    /// `PersistentVolumeSpec`.
    VolumeSpec {
        host_path: Option<HostPath>,
        local: Option<HostPath>,
        node_affinity: NodeAffinity,
        claim_ref: Option<Metadata>,
    }
}

/// The kind of a [`Workload`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WorkloadKind {
    /// Its pods belong to ReplicaSets.
    #[default]
    Deployment,
    /// Its pods keep their names.
    StatefulSet,
    /// It has a pod on each node.
    DaemonSet,
    /// It creates Jobs.
    CronJob,
}

impl WorkloadKind {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Deployment, Self::StatefulSet, Self::DaemonSet, Self::CronJob];

    /// Its name for kubectl.
    pub(crate) fn word(self) -> String {
        format!("{self:?}").to_ascii_lowercase()
    }
}

impl Workload {
    /// Sets the kind, which the items of a list lack.
    #[must_use]
    pub fn of_kind(self, kind: WorkloadKind) -> Workload {
        Workload { kind, ..self }
    }
}

/// The name of a PersistentVolumeClaim.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

fn is_ready(conditions: &[Condition]) -> bool {
    conditions.iter().any(|condition| condition.kind == "Ready" && condition.status == "True")
}

/// Whether `volume` is writable and outlives its pod. Host paths are not considered.
fn holds_data(volume: &PodVolume) -> bool {
    volume.persistent_volume_claim.as_ref().is_some_and(|source| !source.read_only)
        || volume.other.iter().any(|(kind, source)| !source.read_only && !GENERATED_VOLUMES.contains(&kind.as_str()))
}

impl Metadata {
    /// `NAMESPACE/NAME`.
    pub(crate) fn qualified_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

impl Node {
    /// Its name.
    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    pub fn is_ready(&self) -> bool {
        is_ready(&self.status.conditions)
    }

    pub fn runs_etcd(&self) -> bool {
        self.metadata.labels.contains_key(ETCD_LABEL)
    }

    /// Its address in the mesh.
    pub fn address(&self) -> Option<Ipv4Addr> {
        self.mesh_address()?.parse().ok()
    }

    pub(crate) fn mesh_address(&self) -> Option<&str> {
        self.status.addresses.iter().find(|it| it.kind == "InternalIP").map(|it| it.address.as_str())
    }

    pub(crate) fn ipv4_addresses(&self) -> Vec<Ipv4Addr> {
        self.status.addresses.iter().filter_map(|it| it.address.parse().ok()).collect()
    }

    pub(crate) fn has_address_in(&self, addresses: &BTreeSet<String>) -> bool {
        self.status.addresses.iter().any(|it| addresses.contains(&it.address))
    }

    /// Whether the owner has tainted the node to keep ordinary pods off it.
    pub(crate) fn is_dedicated(&self) -> bool {
        self.spec.taints.iter().any(|it| it.effect != "PreferNoSchedule" && !it.key.starts_with("node.kubernetes.io/"))
    }

    /// The value of its `NoExecute` taint `key`.
    pub(crate) fn taint(&self, key: &str) -> Option<&str> {
        self.spec.taints.iter().find(|it| it.key == key && it.effect == "NoExecute").map(|it| it.value.as_str())
    }
}

impl EndpointSlice {
    /// The namespace and the name of its Service.
    pub(crate) fn service(&self) -> (&String, Option<&String>) {
        (&self.metadata.namespace, self.metadata.labels.get("kubernetes.io/service-name"))
    }

    /// The endpoints that get requests, each with the namespace and the name of the Service.
    pub(crate) fn serving(&self) -> impl Iterator<Item = ((&String, Option<&String>), &Endpoint)> {
        let service = self.service();
        // With `publishNotReadyAddresses` an endpoint is always ready, but not always serving.
        let ready = self.endpoints.iter().flatten().filter(|it| it.conditions.ready);
        ready.filter(|it| it.conditions.serving != Some(false)).map(move |endpoint| (service, endpoint))
    }
}

impl Pod {
    /// `NAMESPACE/NAME`.
    pub fn name(&self) -> String {
        self.metadata.qualified_name()
    }

    pub(crate) fn controller(&self) -> Option<&Owner> {
        self.metadata.owner_references.iter().find(|owner| owner.controller)
    }

    pub(crate) fn is_controlled_by(&self, kind: &str) -> bool {
        self.controller().is_some_and(|owner| owner.kind == kind)
    }

    /// Whether the pod can be replaced on any node: it is a live pod of a Deployment, has no data, and has no
    /// `nodeName` that ties it to its node.
    pub(crate) fn is_replaceable(&self) -> bool {
        self.is_controlled_by("ReplicaSet")
            && !self.is_finished()
            && !self.is_terminating()
            && !self.names_its_node()
            && !self.has_data()
    }

    /// Whether one of its containers has run since before `time`. The API's times are UTC, so they sort as texts.
    pub(crate) fn runs_since_before(&self, time: &str) -> bool {
        let running = self.status.container_statuses.iter().filter_map(|it| it.state.running.as_ref());
        running.filter_map(|it| it.started_at.as_deref()).any(|started| started < time)
    }

    /// Whether both pods have the same controller.
    pub(crate) fn is_sibling(&self, other: &Pod) -> bool {
        self.controller().zip(other.controller()).is_some_and(|(own, other)| own.uid == other.uid)
    }

    /// Whether it is a static pod, or one of a DaemonSet.
    pub(crate) fn belongs_to_node(&self) -> bool {
        self.metadata.annotations.contains_key("kubernetes.io/config.mirror") || self.is_controlled_by("DaemonSet")
    }

    pub(crate) fn is_finished(&self) -> bool {
        matches!(self.status.phase.as_str(), "Succeeded" | "Failed")
    }

    /// The grace period of the pod's deletion if it is being deleted, otherwise the one in its spec.
    pub(crate) fn grace_period(&self) -> Duration {
        let seconds = self.metadata.deletion_grace_period_seconds.or(self.spec.termination_grace_period_seconds);
        seconds.map_or(Duration::ZERO, Duration::from_secs)
    }

    pub(crate) fn has_running_container(&self) -> bool {
        let mut all = self.status.container_statuses.iter().chain(&self.status.init_container_statuses);
        all.any(|container| container.state.running.is_some())
    }

    pub(crate) fn is_terminating(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    /// Whether a Service sends it requests.
    pub(crate) fn is_serving(&self) -> bool {
        is_ready(&self.status.conditions) && !self.is_terminating()
    }

    /// Whether it has served without a break since before `time`.
    pub(crate) fn serves_since_before(&self, time: &str) -> bool {
        let ready = self.status.conditions.iter().find(|condition| condition.kind == "Ready");
        self.is_serving() && ready.and_then(|it| it.last_transition_time.as_deref()).is_some_and(|since| since < time)
    }

    /// Whether the pod's template has set `nodeName`. Only then does `managedFields` list that field: the scheduler's
    /// binding leaves no entry there.
    pub(crate) fn names_its_node(&self) -> bool {
        self.metadata.managed_fields.iter().any(|entry| entry.fields.spec.node_name.is_some())
    }

    pub(crate) fn claims(&self) -> impl Iterator<Item = Claim> {
        let sources = self.spec.volumes.iter().filter_map(|volume| volume.persistent_volume_claim.as_ref());
        sources.map(|source| Claim { namespace: self.metadata.namespace.clone(), name: source.claim_name.clone() })
    }

    /// Whether the pod can write to a volume that outlives the pod. A volume of an unknown type is assumed to outlive
    /// it.
    pub(crate) fn has_data(&self) -> bool {
        self.writable_host_path().is_some() || self.spec.volumes.iter().any(|it| holds_data(it) && self.may_write(it))
    }

    fn may_write(&self, volume: &PodVolume) -> bool {
        let containers = self.spec.containers.iter().chain(&self.spec.init_containers);
        let mut mounts = containers.flat_map(|it| it.volume_mounts.iter().chain(&it.volume_devices));
        mounts.any(|mount| mount.name == volume.name && !mount.read_only)
    }

    /// A host path in which the pod can store data, if it mounts one.
    pub(crate) fn writable_host_path(&self) -> Option<&str> {
        self.writable_host_paths().next()
    }

    /// The host paths in which the pod can store data.
    pub fn writable_host_paths(&self) -> impl Iterator<Item = &str> {
        self.spec.volumes.iter().filter_map(|volume| {
            let source = volume.host_path.as_ref()?;
            let can_hold_data = source.kind != "Socket" && !is_system_path(Path::new(&source.path));
            (can_hold_data && self.may_write(volume)).then_some(source.path.as_str())
        })
    }

    /// Whether the pod has a volume on disk that is deleted together with the pod.
    pub(crate) fn has_scratch_volume(&self) -> bool {
        self.spec.volumes.iter().any(|volume| {
            volume.ephemeral.is_some() || volume.empty_dir.as_ref().is_some_and(|source| source.medium.is_empty())
        })
    }
}
