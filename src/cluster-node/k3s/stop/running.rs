//! The containers that run on this node, from containerd's files. That needs neither the API nor a running k3s.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::requirements::facts;
use findings::Finding;
use k3s_policy::containers::Container;
use k3s_policy::stop_budget::ContainerLimit;
use node::{Paths, files};
use units::boot::proc_stat::ProcStat;

/// The OCI bundles of the running containers, each in a directory with the container's id.
const BUNDLES: &str = "/run/k3s/containerd/io.containerd.runtime.v2.task/k8s.io";
/// containerd's database.
pub(super) const DATABASE: &str = "/var/lib/rancher/k3s/agent/containerd/io.containerd.metadata.v1.bolt/meta.db";

/// A part of a bundle's `config.json`.
#[derive(Deserialize)]
struct Spec {
    annotations: BTreeMap<String, String>,
}

/// A container whose main process was running when it was found.
pub(crate) struct Running {
    pub(super) id: String,
    pub(super) bundle: PathBuf,
    pub(super) pid: i32,
    /// The container's entry in containerd's database; the default if there is none.
    pub(super) container: Container,
}

/// Whether any pod runs on this node.
pub fn runs_pods(paths: &Paths) -> bool {
    Running::all(paths).is_some()
}

impl Running {
    /// All containers but the sandboxes of pods. `None` if no sandbox runs either.
    pub(crate) fn all(paths: &Paths) -> Option<Vec<Running>> {
        let bundles = files::entries(paths.resolve(Path::new(BUNDLES)));
        let mut all: Vec<Running> = bundles.filter_map(|entry| Running::find(entry.path())).collect();
        if all.is_empty() {
            return None;
        }
        all.retain(|running| !running.is_sandbox());

        let database = fs::read(paths.resolve(Path::new(DATABASE))).unwrap_or_default();
        for running in &mut all {
            running.container = Container::read(&database, &running.id).unwrap_or_default();
        }
        Some(all)
    }

    fn find(bundle: PathBuf) -> Option<Running> {
        let id = bundle.file_name()?.to_str()?.to_owned();
        let pid = fs::read_to_string(bundle.join("init.pid")).ok()?.trim().parse().ok()?;
        let running = Running { id, bundle, pid, container: Container::default() };
        running.is_alive().then_some(running)
    }

    fn is_sandbox(&self) -> bool {
        let Ok(bytes) = fs::read(self.bundle.join("config.json")) else { return false };
        let Ok(spec) = serde_json::from_slice::<Spec>(&bytes) else { return false };
        spec.annotations.get("io.kubernetes.cri.container-type").is_some_and(|it| it == "sandbox")
    }

    /// Whether containerd's database has an entry for the container.
    pub(super) fn is_known(&self) -> bool {
        self.container != Container::default()
    }

    /// Whether the main process runs. Its cgroup has the container's id, unlike that of a process that reuses the pid.
    pub(super) fn is_alive(&self) -> bool {
        let read = |file: &str| fs::read(format!("/proc/{}/{file}", self.pid)).unwrap_or_default();
        String::from_utf8_lossy(&read("cgroup")).contains(&self.id)
            && ProcStat::parse(&read("stat")).is_some_and(|stat| !stat.has_exited)
    }
}

/// In a container: the pods whose grace period is longer than a shutdown allows.
pub fn grace_period_findings(paths: &Paths, _: Option<&config::Config>) -> Vec<Finding> {
    let command_line = fs::read("/proc/1/cmdline").unwrap_or_default();
    let Some(limit) = ContainerLimit::of(&String::from_utf8_lossy(&command_line)) else { return Vec::new() };
    if !facts::in_container() {
        return Vec::new();
    }

    let known = Running::all(paths).into_iter().flatten().filter(Running::is_known);
    let grace_periods = known.map(|running| (running.container.pod, running.container.grace));
    Vec::from_iter(limit.finding(&grace_periods.collect()))
}
