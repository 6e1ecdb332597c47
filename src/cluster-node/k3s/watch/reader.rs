//! Reads the objects of the whole cluster.

use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use crate::drain::client::{answer_of, in_parallel};
use crate::kubernetes::{Api, CONTROLLER_KUBECONFIG, PROXY_KUBECONFIG};
use config::Config;
use k3s_policy::api::{self, Request};
use k3s_policy::drain::objects::{Pod, Volume, Workload, WorkloadKind};
use k3s_policy::drain::requests;
use k3s_policy::inspection::helm_jobs;
use k3s_policy::inspection::workloads::{Moment, Workloads};
use k3s_policy::warnings::Objects;
use node::Paths;

/// A server reads as the admin, and an agent with the credentials of its components.
pub(super) struct Reader {
    pub admin: Option<Api>,
    proxy: Api,
    controller: Api,
    /// The timeout of each method.
    timeout: Duration,
}

impl Reader {
    /// `None` if k3s has never run here.
    pub(super) fn find(paths: &Paths, config: &Config, timeout: Duration) -> Option<Reader> {
        let kubelet = Api::of_kubelet(paths, config).ok()??;
        let admin = Api::of_admin(paths, config).ok()?;
        let proxy = kubelet.with_credentials(PROXY_KUBECONFIG)?;
        let controller = kubelet.with_credentials(CONTROLLER_KUBECONFIG)?;
        Some(Reader {
            proxy: admin.clone().unwrap_or(proxy),
            controller: admin.clone().unwrap_or(controller),
            admin,
            timeout,
        })
    }

    /// The nodes. Also all pods if `with_pods`, and the Services and disruption budgets if `with_rest`.
    pub(super) fn objects(&self, with_pods: bool, with_rest: bool) -> Result<Objects, api::Error> {
        let until = Instant::now() + self.timeout;
        thread::scope(|scope| {
            let pods =
                if with_pods { Some(scope.spawn(|| self.controller.list(&requests::pods(), until))) } else { None };
            let services =
                if with_rest { Some(scope.spawn(|| self.proxy.list(&requests::services(), until))) } else { None };
            let admin = if with_rest { self.admin.as_ref() } else { None };
            let budgets = admin.map(|admin| scope.spawn(move || admin.list(&requests::budgets(), until)));

            let nodes = self.proxy.list(&requests::nodes(), until)?;
            Ok(Objects { nodes, pods: join(pods)?, services: join(services)?, budgets: join(budgets)?, volumes: None })
        })
    }

    /// The pods that these requests list, each once.
    pub(super) fn pods(&self, requests: Vec<Request>) -> Result<Vec<Pod>, api::Error> {
        let until = Instant::now() + self.timeout;
        let mut pods = Vec::new();
        for (_, answer) in in_parallel(requests, |request| self.controller.list(request, until)) {
            pods.extend(answer?);
        }

        pods.sort_by_cached_key(Pod::name);
        pods.dedup_by_key(|pod| pod.name());
        Ok(pods)
    }

    /// The PersistentVolumes; `None` on an agent, which may not read them.
    pub(super) fn volumes(&self) -> Result<Option<Vec<Volume>>, api::Error> {
        self.admin.as_ref().map(|admin| admin.list(&requests::volumes(), Instant::now() + self.timeout)).transpose()
    }

    /// The workloads that are not excluded; `None` on an agent, which may not read them.
    pub(super) fn workloads(&self, moment: Moment) -> Option<Result<Workloads, api::Error>> {
        let admin = self.admin.as_ref()?;
        let until = Instant::now() + self.timeout;
        Some(thread::scope(|scope| {
            let namespaces = scope.spawn(|| admin.list(&requests::namespaces(), until));
            let of_kind = |kind: &WorkloadKind| admin.list::<Workload>(&requests::workloads(*kind), until);
            let mut workloads = Workloads::default();
            for (kind, answer) in in_parallel(WorkloadKind::ALL.into(), of_kind) {
                workloads.all.extend(answer?.into_iter().map(|workload| workload.of_kind(kind)));
            }
            workloads.helm.jobs = admin.list(&helm_jobs::jobs(), until)?;

            workloads.exclude(&answer_of(namespaces)?);
            if let Some(request) = workloads.helm.pods_request() {
                workloads.helm.pods = admin.list(&request, until)?;
            }
            if let Some(request) = workloads.helm.releases_request(moment) {
                workloads.helm.releases = admin.list(&request, until)?;
            }
            if workloads.needs_jobs() {
                workloads.jobs = admin.list(&requests::jobs(), until)?;
            }
            Ok(workloads)
        }))
    }
}

/// Waits for the list that a thread reads. Without a thread, the list is empty.
fn join<T>(thread: Option<ScopedJoinHandle<'_, Result<Vec<T>, api::Error>>>) -> Result<Vec<T>, api::Error> {
    match thread {
        Some(thread) => answer_of(thread),
        None => Ok(Vec::new()),
    }
}
