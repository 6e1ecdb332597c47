//! Inspects the cluster, and stores the result for the health checks, which must not read all of it each time.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::reader::Reader;
use crate::etcd::servers;
use crate::kubernetes::Api;
use base::Time;
use cluster::Status;
use config::Config;
use findings::{Finding, Kind, Severity};
use k3s_policy::api;
use k3s_policy::drain::requests;
use k3s_policy::inspection::focus::{self, Focus};
use k3s_policy::inspection::validity;
use k3s_policy::inspection::workloads::{Moment, Workloads};
use k3s_policy::servers::lack_of_spare;
use k3s_policy::steward::REST_INTERVAL;
use k3s_policy::warnings::{self, Members, Objects, OwnPort};
use mesh::firewall::SSH_PORT;
use network::report::Document;
use node::files::json::JsonFile;
use node::{Paths, clock};

/// Timeout for each group of requests. `node-agent status` waits for them.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// `node-agent nodes --watch` has a server read the cluster at most this often.
const FRESH_AGE: Duration = Duration::from_secs(15);

/// The result of an inspection of the cluster.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Inspection {
    /// The kinds of findings that were checked. A fault of one of these kinds has ended unless `findings` has it.
    pub kinds: Vec<Kind>,
    pub findings: Vec<Finding>,
}

/// What an inspection reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Scope {
    Everything,
    /// The nodes and the workloads. Of the other objects, only those that are suspect or had a finding.
    Suspects,
    /// Everything but the workloads. A server that does not hold the inspector's Lease reads this for its own status
    /// screen.
    NoWorkloads,
}

/// The last inspection by a server.
#[derive(Deserialize, Serialize)]
struct Stored {
    /// Its start.
    #[serde(with = "base::time::seconds")]
    at: Time,
    validity: Duration,
    scope: Scope,
    inspection: Inspection,
    /// The pods that the findings are about.
    focus: Focus,
    /// The finding if the API has refused the last write of the Lease. Only the periodic inspection attempts that
    /// write.
    refusal: Option<Finding>,
}

const STORED: JsonFile<Stored> = JsonFile::volatile(Paths::k3s_warnings).secret();

impl Stored {
    fn is_younger_than(&self, limit: Duration) -> bool {
        let now = clock::uptime();
        self.at <= now && now.since(self.at).as_secs() < limit.as_secs()
    }
}

/// The last inspection. The findings of an expired one are lowered to notes, so that they cause neither an alert nor a
/// recovery.
pub fn stored(paths: &Paths) -> Inspection {
    match STORED.intact(paths) {
        Some(last) if last.is_younger_than(last.validity) => last.inspection,
        Some(last) if last.is_younger_than(REST_INTERVAL * 2) => {
            let lasting = last.inspection.findings.into_iter().filter(|finding| finding.kind != Kind::Workload);
            let findings = lasting.map(|finding| Finding { severity: Severity::Note, ..finding }).collect();
            Inspection { kinds: Vec::new(), findings }
        }
        _ => Inspection::default(),
    }
}

/// The stored inspection, if it has read everything and is younger than `FRESH_AGE`; otherwise a new one.
pub fn recent(paths: &Paths, config: &Config) -> Inspection {
    match STORED.intact(paths) {
        Some(last) if last.scope == Scope::Everything && last.is_younger_than(FRESH_AGE) => last.inspection,
        _ => fresh(paths, config),
    }
}

/// Inspects the whole cluster now.
pub fn fresh(paths: &Paths, config: &Config) -> Inspection {
    let Some(reader) = Reader::find(paths, config, INSPECTION_TIMEOUT) else { return Inspection::default() };
    let refusal = STORED.intact(paths).filter(|last| last.is_younger_than(last.validity)).and_then(|last| last.refusal);

    inspect(paths, config, &reader, Scope::Everything, refusal).unwrap_or_else(|cause| {
        let key = "unable-to-check-the-Kubernetes-cluster";
        let message = format!("unable to check the Kubernetes cluster: {cause}");
        let finding = Finding::from_message(Severity::Note, Kind::Kubernetes, key, message);
        Inspection { kinds: Vec::new(), findings: vec![finding] }
    })
}

/// The PodDisruptionBudgets that would stop a rollout; `None` if this node is no server, or its API does not answer.
pub fn strict_budgets(paths: &Paths, config: &Config) -> Option<Vec<String>> {
    let admin = Api::of_admin(paths, config).ok()??;
    let until = Instant::now() + INSPECTION_TIMEOUT;
    let mut objects = Objects { budgets: admin.list(&requests::budgets(), until).ok()?, ..Objects::default() };
    if !objects.budgets.is_empty() {
        objects.nodes = admin.list(&requests::nodes(), until).ok()?;
        objects.pods = admin.list(&requests::pods(), until).ok()?;
    }
    Some(warnings::strict_budgets(&objects))
}

/// The members, as the agent has last reported them.
pub(super) fn members(paths: &Paths) -> Option<Members> {
    let Document { own, peers, missing, .. } = Document::read(paths).ok()??;
    let mut members = Members::default();
    members.names.insert(own.name.to_ascii_lowercase());
    members.alive.insert(own.address.to_string());
    members.names.extend(missing.iter().map(|it| it.name.to_ascii_lowercase()));

    for peer in peers.iter().filter(|peer| peer.verified) {
        members.names.insert(peer.name.to_ascii_lowercase());
        if let Some(address) = peer.address
            && peer.status == Status::Alive.word()
        {
            members.alive.insert(address.to_string());
        }
        if let Some(endpoint) = peer.endpoint {
            members.outer.insert(endpoint.ip().to_string());
        }
    }
    Some(members)
}

/// Reads and judges the cluster. Only a server stores the result, because nothing would renew it on an agent.
pub(super) fn inspect(
    paths: &Paths,
    config: &Config,
    reader: &Reader,
    scope: Scope,
    refusal: Option<Finding>,
) -> Result<Inspection, api::Error> {
    let Some(mut members) = members(paths) else { return Ok(Inspection::default()) };
    members.outer.extend(own_addresses(config));
    let at = clock::uptime();

    let last = if scope == Scope::Suspects { STORED.intact(paths) } else { None };
    let moment = Moment { now: clock::unix_time(), after: config.alerts().after };
    let reading = Reading::take(reader, scope, last, &members, moment)?;
    let spare = lack_of_spare(&servers::beside_nodes(paths, config, &reading.objects.nodes));
    let (inspection, focus) = reading.judge(config, &members, moment, refusal.iter().cloned().chain(spare).collect());

    let stored = Stored { at, validity: validity(config.alerts().after), scope, inspection, focus, refusal };
    if reader.admin.is_some() {
        // Without the file, the health checks say that nothing was inspected.
        drop(STORED.write(paths, &stored));
    }
    Ok(stored.inspection)
}

/// What an inspection has read of the cluster.
struct Reading {
    objects: Objects,
    /// `None` if they were not asked for.
    workloads: Option<Result<Workloads, api::Error>>,
}

impl Reading {
    /// After a `last` inspection, reads only what is suspect or had a finding.
    fn take(
        reader: &Reader,
        scope: Scope,
        last: Option<Stored>,
        members: &Members,
        moment: Moment,
    ) -> Result<Reading, api::Error> {
        let had_finding = |last: &Stored| last.inspection.findings.iter().any(|it| it.kind == Kind::Kubernetes);
        let with_rest = last.as_ref().is_none_or(had_finding);
        let with_pods = last.is_none();
        let mut objects = reader.objects(with_pods, with_rest)?;
        let workloads = if scope == Scope::NoWorkloads { None } else { reader.workloads(moment) };

        if let Some(Stored { mut focus, .. }) = last {
            let known = workloads.as_ref().and_then(|result| result.as_ref().ok());
            if let Some(known) = known {
                focus.extend(known.suspects());
            }
            focus.extend(warnings::suspects(&objects, members));
            let pod_requests = focus::requests(&focus, known.map_or(&[], |it| &it.all));
            objects.pods = reader.pods(pod_requests)?;
        }
        if warnings::needs_volumes(&objects, members) {
            objects.volumes = reader.volumes()?;
        }
        Ok(Reading { objects, workloads })
    }

    /// The findings, beginning with those `of_etcd`, and the pods that they are about.
    fn judge(self, config: &Config, members: &Members, moment: Moment, of_etcd: Vec<Finding>) -> (Inspection, Focus) {
        let Reading { objects, workloads } = self;
        let ports = own_ports(config);
        let findings = of_etcd.into_iter().chain(warnings::of(&objects, members, &ports)).collect();
        let mut inspection = Inspection { kinds: vec![Kind::Etcd, Kind::Kubernetes], findings };
        let mut focus = warnings::port_users(&objects, &ports);

        match workloads {
            Some(Ok(workloads)) => {
                let (findings, pods) = workloads.judge(&objects, members, moment);
                inspection.kinds.push(Kind::Workload);
                inspection.findings.extend(findings);
                focus.extend(pods);
            }
            Some(Err(cause)) => {
                let text = format!("unable to check the workloads: {cause}");
                let remedy = "see 'initctl logs k3s' on a server";
                inspection.findings.push(Finding::warning(Kind::Kubernetes, "workloads", text, remedy));
            }
            None => {}
        }
        (inspection, focus)
    }
}

fn own_addresses(config: &Config) -> Vec<String> {
    // With IPVS, one interface has the addresses of all Services.
    nix::ifaddrs::getifaddrs()
        .into_iter()
        .flatten()
        .filter(|it| it.interface_name != "kube-ipvs0")
        .filter_map(|it| Some(it.address?.as_sockaddr_in()?.ip()))
        .chain(config.roles.virtual_ip())
        .map(|address| address.to_string())
        .collect()
}

fn own_ports(config: &Config) -> [OwnPort; 4] {
    let ports = [
        ("UDP", config.networking.listen_port, "WireGuard"),
        ("TCP", config.discovery.bind_port, "gossip"),
        ("UDP", config.discovery.bind_port, "gossip"),
        ("TCP", SSH_PORT, "SSH"),
    ];
    ports.map(|(protocol, number, user)| OwnPort { protocol, number, user })
}
