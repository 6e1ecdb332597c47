//! Reads the objects for [`warnings`], and stores the result for the health checks, which must not run kubectl each time.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::kubectl::{CONTROLLER_KUBECONFIG, Kubectl, PROXY_KUBECONFIG};
use cluster::Status;
use config::Config;
use findings::{Finding, Kind};
use k3s_policy::drain::objects::List;
use k3s_policy::drain::requests::{self, Request};
use k3s_policy::steward::REST_INTERVAL;
use k3s_policy::warnings::{self, Members, Objects, OwnPort};
use mesh::firewall::reserved::SSH_PORT;
use node::files::{self, Location};
use node::report::Document;
use node::{Paths, clock};

/// Timeout for all requests. `node-agent status` waits for them.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// `node-agent nodes --watch` has a server read the cluster at most this often.
const FRESH_AGE: Duration = Duration::from_secs(15);

/// The result of a look at the cluster.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Inspection {
    /// The kinds that were looked for. A fault of such a kind has ended unless `findings` has it.
    pub kinds: Vec<Kind>,
    /// What was found.
    pub findings: Vec<Finding>,
}

/// The warnings of the last inspection. A server repeats it by itself.
pub fn stored(paths: &Paths) -> Inspection {
    younger_than(paths, REST_INTERVAL * 2).unwrap_or_default()
}

/// The warnings of an inspection in the last seconds, or else of a new one.
pub fn recent(paths: &Paths, config: &Config) -> Inspection {
    younger_than(paths, FRESH_AGE).unwrap_or_else(|| fresh(paths, config))
}

/// The warnings of a new inspection.
pub fn fresh(paths: &Paths, config: &Config) -> Inspection {
    match read(paths, config, INSPECTION_TIMEOUT) {
        Some(Ok(objects)) => assess(paths, config, &objects),
        Some(Err(cause)) => Inspection {
            kinds: Vec::new(),
            findings: vec![Finding::note(Kind::Kubernetes, format!("unable to check the Kubernetes cluster: {cause}"))],
        },
        None => Inspection::default(),
    }
}

/// The PodDisruptionBudgets that would stop a rollout; `None` if this node is no server, or its API does not answer.
pub fn strict_budgets(paths: &Paths, config: &Config) -> Option<Vec<String>> {
    let (admin, until) = (Kubectl::find(paths, config).ok()??, Instant::now() + INSPECTION_TIMEOUT);
    let mut objects = Objects { budgets: list(&admin, &requests::budgets(), until).ok()?, ..Objects::default() };
    if !objects.budgets.is_empty() {
        objects.nodes = list(&admin, &requests::nodes(), until).ok()?;
        objects.pods = list(&admin, &requests::pods(), until).ok()?;
    }
    Some(warnings::strict_budgets(&objects))
}

fn younger_than(paths: &Paths, limit: Duration) -> Option<Inspection> {
    let (at, warnings): (u64, _) = serde_json::from_str(&files::read(&paths.k3s_warnings()).ok()??).ok()?;
    (clock::since_boot().checked_sub(at)? < limit.as_secs()).then_some(warnings)
}

/// Reads the cluster: a server as the admin, and an agent with the credentials of its components. `None` if k3s has
/// never run here.
pub(super) fn read(paths: &Paths, config: &Config, within: Duration) -> Option<Result<Objects, String>> {
    let (kubelet, admin) = (Kubectl::of_kubelet(paths, config).ok()??, Kubectl::find(paths, config).ok()?);
    let reader = |file: &str| {
        let credentials = Some(paths.resolve(Path::new(file))).filter(|file| file.exists())?;
        admin.clone().or(Some(Kubectl { credentials, ..kubelet.clone() }))
    };
    let (proxy, controller, until) =
        (reader(PROXY_KUBECONFIG)?, reader(CONTROLLER_KUBECONFIG)?, Instant::now() + within);
    thread::scope(|scope| {
        let pods = scope.spawn(|| list(&controller, &requests::pods(), until));
        let services = scope.spawn(|| list(&proxy, &requests::services(), until));
        let budgets = scope.spawn(|| admin.as_ref().map_or(Ok(Vec::new()), |it| list(it, &requests::budgets(), until)));
        let nodes = list(&proxy, &requests::nodes(), until);
        let (pods, services, budgets) = (pods.join().ok()?, services.join().ok()?, budgets.join().ok()?);
        Some(nodes.and_then(|nodes| Ok(Objects { nodes, pods: pods?, services: services?, budgets: budgets? })))
    })
}

fn list<T: DeserializeOwned>(kubectl: &Kubectl, request: &Request, until: Instant) -> Result<Vec<T>, String> {
    Ok(kubectl.read::<List<T>>(request, until)?.items)
}

/// The members, as the agent has last reported them.
pub(super) fn members(paths: &Paths) -> Option<Members> {
    let Document { own, peers, missing, .. } = Document::read(paths).ok()??;
    let peers = || peers.iter().filter(|peer| peer.verified);
    let names = peers().map(|peer| &peer.name).chain(missing.iter().map(|it| &it.name)).chain([&own.name]);
    let alive = peers().filter(|peer| peer.status == Status::Alive.word()).filter_map(|peer| peer.address);
    Some(Members {
        names: names.map(|name| name.to_ascii_lowercase()).collect(),
        alive: alive.chain([own.address]).map(|address| address.to_string()).collect(),
        outer: peers().filter_map(|peer| Some(peer.endpoint?.ip().to_string())).collect(),
    })
}

/// The warnings about `objects`. Only a server stores them, because nothing would renew them on an agent.
pub(super) fn assess(paths: &Paths, config: &Config, objects: &Objects) -> Inspection {
    let Some(mut members) = members(paths) else { return Inspection::default() };
    // With IPVS, one interface has the addresses of all Services.
    let own = nix::ifaddrs::getifaddrs().into_iter().flatten().filter(|it| it.interface_name != "kube-ipvs0");
    let own = own.filter_map(|it| Some(it.address?.as_sockaddr_in()?.ip()));
    members.outer.extend(own.chain(config.roles.virtual_ip()).map(|address| address.to_string()));
    let ports = [
        ("UDP", config.networking.listen_port, "WireGuard"),
        ("TCP", config.discovery.bind_port, "gossip"),
        ("UDP", config.discovery.bind_port, "gossip"),
        ("TCP", SSH_PORT, "SSH"),
    ];
    let all =
        warnings::of(objects, &members, &ports.map(|(protocol, number, user)| OwnPort { protocol, number, user }));
    let all = Inspection {
        kinds: vec![Kind::Kubernetes],
        findings: all.iter().map(|it| Finding::warning(Kind::Kubernetes, it)).collect(),
    };
    if config.k3s_role() == Ok(Some(k3s_policy::Role::Server)) {
        let text = serde_json::json!([clock::since_boot(), all]).to_string();
        // Without the file, only the health checks lack the warnings.
        drop(files::replace(&paths.k3s_warnings(), &text, true, Location::Run));
    }
    all
}
