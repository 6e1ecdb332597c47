//! Reads the [`View`] of a server, and performs the steps that [`k3s_policy::removal`] decides.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use log::{info, warn};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::address_change::has_etcd;
use crate::drain::client::Client;
use crate::etcd;
use crate::etcd::quorum::presumed_members;
use crate::kubernetes::{Api, deadline};
use crate::lease;
use crate::plan::Plan;
use crate::virtual_ip::handover;
use config::Config;
use k3s_policy::address_change::DATABASE_DIR;
use k3s_policy::api;
use k3s_policy::drain::objects;
use k3s_policy::drain::requests::{self, Cordoner};
use k3s_policy::drain::{Purpose, retirement};
use k3s_policy::removal::census::Census;
use k3s_policy::removal::messages::{Answer, Departure, LocalVolume, Request};
use k3s_policy::removal::quorum::{EtcdMember, Need};
use k3s_policy::removal::rebinding::{self, StrandedVolume};
use k3s_policy::removal::record::{Record, Removal, Stage};
use k3s_policy::removal::{Refusal, Step, View};
use k3s_policy::role::Start;
use mesh::NodeId;
use network::report::Document;
use node::files::{self, Location};
use node::{Failure, Host, Node, Paths, clock};
use upkeep::lease::{Reason, Urgency};

/// The time limit of one drain. A drain that has not succeeded is reported, and repeated.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(45);
/// How often a request tries to change the record, which other servers change, too.
const MAX_WRITES: usize = 5;

/// This node as a server of k3s.
pub struct Server<'a> {
    paths: &'a Paths,
    config: &'a Config,
    api: Api,
}

/// A view, and the Nodes from which it was made.
pub struct Observation {
    /// The view.
    pub view: View,
    nodes: Vec<objects::Node>,
}

impl<'a> Server<'a> {
    /// `None` if this node is not a server, or never ran as one.
    pub fn find(host: &'a Host) -> Option<Server<'a>> {
        let config = host.config_or_warn()?;
        Some(Server { paths: &host.paths, api: Api::of_admin(&host.paths, config).ok()??, config })
    }

    /// Reads the record of removals from its ConfigMap. [`Server::observe`] checks whether they still count.
    pub fn record(&self) -> base::Result<Record> {
        let latest = self.latest_serial();
        Record::parse(&self.api.read(&Record::read_request(), deadline())?, latest)
    }

    fn latest_serial(&self) -> u64 {
        let Ok(Some(text)) = files::read(&self.paths.k3s_removal_serial()) else { return 0 };
        text.parse().unwrap_or(0)
    }

    /// Stores the highest serial. A failed write must not delay a removal, and the next call tries again.
    fn remember(&self, serial: u64) {
        if serial > self.latest_serial() {
            drop(files::replace(&self.paths.k3s_removal_serial(), &serial.to_string(), false, Location::State));
        }
    }

    fn store(&self, record: Record) -> base::Result<()> {
        let identity = Node::with_config(self.paths, self.config)?.identity;
        let highest = record.serial.max(self.latest_serial());
        // The serial is at least the present time, so that it still grows after the ConfigMap was deleted or restored.
        let serial = highest.saturating_add(1).max(clock::unix_time().secs());
        self.send(&Record { serial, ..record }.write_request(&identity))?;
        self.remember(serial);
        Ok(())
    }

    /// Reads the Nodes, the members of etcd and the census, and combines them with `record`. The census is read last,
    /// so that it includes each member that has a Node.
    pub fn observe(&self, record: Record, census: impl Fn() -> base::Result<Census>) -> base::Result<Observation> {
        let nodes = self.list(&requests::nodes())?;
        let etcd = self.etcd()?;
        let census = census()?;
        let record = record.authenticated(&census).after_restore(etcd::last_restore(self.paths));

        if record.signer.is_none() && record.open().next().is_some() {
            warn!(
                "cancelling all removals: their record is outdated, or no member has signed it; repeat 'node-agent remove'"
            );
        }
        self.remember(record.serial);

        let registrations = nodes.iter().map(|node| retirement::registration(node, clock::unix_time())).collect();
        let view = View::new(census, record, registrations, etcd);
        Ok(Observation { view, nodes })
    }

    fn list<T: DeserializeOwned>(&self, request: &api::Request) -> base::Result<Vec<T>> {
        Ok(self.api.list::<T>(request, deadline())?)
    }

    fn send(&self, request: &api::Request) -> base::Result<()> {
        Ok(self.api.send(request, deadline())?)
    }

    /// Like [`Server::send`], for a request whose object may be gone already.
    fn send_unless_gone(&self, request: &api::Request) -> base::Result<()> {
        match self.api.send(request, deadline()) {
            Err(error) if error.is_not_found() => Ok(()),
            result => Ok(result?),
        }
    }

    fn etcd(&self) -> base::Result<Vec<EtcdMember>> {
        let own = Node::with_config(self.paths, self.config)?.address;
        etcd::probe_members(self.paths, self.config, own).ok_or_else(|| "etcd does not answer".into())
    }

    /// Like [`Server::etcd`], but a member is up only if it answers a request, since the kernel accepts connections
    /// even for an etcd that hangs. For a removal etcd checks that itself, but etcd is not involved in an expulsion or
    /// a reset.
    fn answering_etcd(&self) -> base::Result<Vec<EtcdMember>> {
        let answers = |address| etcd::peer_members(self.paths, address).is_some();
        Ok(self.etcd()?.into_iter().map(|it| EtcdMember { is_up: it.is_up && answers(it.address), ..it }).collect())
    }

    /// Begins the deletion of the Node with this name, if there is one.
    pub fn delete_node(&self, name: &str) -> base::Result<()> {
        let Some(request) = retirement::delete_named(name) else { return Ok(()) };
        self.send_unless_gone(&request)
    }

    /// The progress of the removal of each of `ids`.
    fn progress(&self, census: impl Fn() -> base::Result<Census>, ids: &[NodeId]) -> base::Result<Answer> {
        let view = self.observe(self.record()?, census)?.view;
        Ok(Answer::Progress(ids.iter().map(|id| departure(&view, id)).collect()))
    }

    /// Stores the record that `decide` makes, and starts over if the write fails. The answer lists the local volumes
    /// that are lost with the nodes `leaving`.
    fn change(
        &self,
        census: impl Fn() -> base::Result<Census>,
        leaving: &[NodeId],
        decide: impl Fn(&View) -> Result<Record, Refusal>,
    ) -> base::Result<Answer> {
        let mut writes = 0;
        loop {
            let seen = self.observe(self.record()?, &census)?;
            let record = match decide(&seen.view) {
                Ok(record) => record,
                Err(refusal) => return Ok(Answer::Refused(refusal)),
            };

            let volumes = self.volumes(&seen, leaving)?;
            let written = if record == seen.view.record { Ok(()) } else { self.store(record) };
            writes += 1;
            if written.is_ok() || writes == MAX_WRITES {
                return written.map(|()| Answer::Accepted(volumes));
            }
        }
    }

    fn volumes(&self, seen: &Observation, ids: &[NodeId]) -> base::Result<Vec<LocalVolume>> {
        let names: Vec<&str> = ids.iter().flat_map(|id| seen.view.nodes_of(id)).map(|node| &*node.name).collect();
        let (leaving, staying): (Vec<_>, Vec<_>) = seen.nodes.iter().partition(|node| names.contains(&node.name()));
        let mut pods = Vec::new();
        for name in names {
            pods.extend(self.list(&requests::pods_of(name))?);
        }
        Ok(retirement::lost_volumes(&self.list(&retirement::volumes())?, &leaving, &staying, &pods))
    }

    fn stranded(&self, name: &str) -> base::Result<Answer> {
        let nodes = self.list(&requests::nodes())?;
        let volumes = self.list::<Value>(&retirement::volumes())?.into_iter();
        Ok(Answer::Stranded(volumes.filter_map(|volume| StrandedVolume::of(volume, name, &nodes)).collect()))
    }

    /// Replaces `volume` by one on the node `heir`. It goes on from wherever an earlier attempt has stopped.
    fn rebind(
        &self,
        census: impl Fn() -> base::Result<Census>,
        volume: &StrandedVolume,
        heir: &NodeId,
    ) -> base::Result<Answer> {
        let seen = self.observe(self.record()?, census)?;
        let is_of_heir = |node: &&objects::Node| seen.view.nodes_of(heir).any(|it| it.name == node.name());
        let Some(node) = seen.nodes.iter().find(is_of_heir) else { return Ok(Answer::Refused(Refusal::Unknown)) };

        let present = match self.api.read::<Value>(&volume.read().ok_or("that is no volume")?, deadline()) {
            Err(error) if error.is_not_found() => None,
            present => Some(present?),
        };
        let is_stranded = |present: &Value| volume.is(present) && rebinding::fits_no_node(present, &seen.nodes);
        if present.as_ref().is_some_and(is_stranded) {
            volume.deletion().iter().try_for_each(|request| self.send_unless_gone(request))?;
        }
        if present.as_ref().is_none_or(is_stranded) {
            info!("the volume {} is on {} now", volume.name(), node.name());
            self.send(&volume.creation(node))?;
        }

        let pods = volume.pods().map(|request| self.list::<Value>(&request)).transpose()?.unwrap_or_default();
        for request in pods.iter().filter_map(|pod| volume.eviction(pod, &seen.nodes)) {
            self.send_unless_gone(&request)?;
        }
        Ok(Answer::Accepted(Vec::new()))
    }

    fn end_drain(&self, seen: &Observation, removal: &Removal, result: base::Result<String>) -> base::Result<()> {
        let text = result.clone().unwrap_or_else(String::from);
        self.store(seen.view.record.after_drain(removal, result.is_ok(), text))?;
        info!("{}", result?);
        Ok(())
    }

    /// Performs a step that was decided on `seen`. A drain that has not succeeded is an error. It ends with `last_copy`,
    /// because the node reaches no holder once it is expelled. Its flag says whether the node was drained.
    pub fn perform(
        &self,
        seen: &Observation,
        step: Step,
        hand_over: impl FnOnce(&NodeId),
        last_copy: impl FnOnce(&NodeId, bool) -> base::Result<()>,
        expel: impl FnOnce(&NodeId) -> base::Result<()>,
    ) -> base::Result<()> {
        let find_node = |name: &str| seen.nodes.iter().find(|node| node.name() == name);
        match step {
            Step::Store(record) => self.store(record),
            Step::Drain(removal, name) => {
                hand_over(&removal.id);
                let api = self.api.about(name);
                let client = Client::new(self.paths, &api, Cordoner::Coordinator);
                let (outcome, _) = client.drain(Purpose::Removal, DRAIN_TIMEOUT, DRAIN_TIMEOUT, |_| ());

                // No pod may be left terminating: once the Node is deleted, a StatefulSet would replace such a pod
                // while it still runs.
                let text = outcome.text(&api.node);
                let result = if !outcome.allows_reboot() || !outcome.terminating.is_empty() {
                    Err(text.into())
                } else if removal.needs_last_copy {
                    last_copy(&removal.id, true).map(|()| text)
                } else {
                    Ok(text)
                };
                self.end_drain(seen, &Removal { stage: Stage::Draining, ..removal }, result)
            }
            Step::LastCopy(removal) => {
                let text = format!("{} is not Ready and runs no pod; it has made a last copy", removal.name);
                self.end_drain(seen, &removal, last_copy(&removal.id, false).map(|()| text))
            }
            Step::Release(names, record) => {
                let cordoned =
                    names.iter().filter_map(|name| find_node(name)).filter(|it| Cordoner::Coordinator.has_marked(it));
                for request in cordoned.filter_map(|node| requests::release(node, true)) {
                    self.send(&request)?;
                }
                self.store(record)
            }
            Step::Delete(name) => {
                if seen.view.needs_lease() {
                    lease::take(self.paths, self.config, Reason::Removal, Urgency::Owner).map_err(base::Error::new)?;
                }
                info!("deleting the Node {name} from Kubernetes");
                let Some(node) = find_node(&name) else { return Ok(()) };
                self.send(&retirement::delete(node))
            }
            Step::Finalize(name) => {
                info!(
                    "k3s has not completed the deletion of the Node {name}: removing its password and its finalizers"
                );
                if let Some(node) = find_node(&name) {
                    for request in retirement::finalize(node) {
                        self.send_unless_gone(&request)?;
                    }
                }
                Ok(())
            }
            Step::Expel(id) => {
                if !seen.view.needs_lease() {
                    lease::release(self.paths, Reason::Removal);
                }
                expel(&id)
            }
        }
    }
}

/// The progress of the removal of the node `id`.
fn departure(view: &View, id: &NodeId) -> Departure {
    let removal = view.record.of(id).cloned();
    let wait = removal.as_ref().and_then(|it| view.wait(it));
    Departure { is_gone: view.is_gone(id), removal, wait, hold: view.hold(id) }
}

/// Performs a request. After an error the caller may ask another server.
pub fn answer(paths: &Paths, request: &Request, census: impl Fn() -> base::Result<Census>) -> base::Result<Answer> {
    let host = Host::new(paths);
    let server = Server::find(&host).ok_or("k3s has not started there");
    match request {
        Request::Etcd => server?.answering_etcd().map(Answer::Etcd),
        Request::Stranded(name) => server?.stranded(name),
        Request::Rebind(volume, heir) => server?.rebind(census, volume, heir),
        Request::Remove(ids) => server?.change(census, ids, |view| view.admit(ids)),
        Request::Move(ids) => server?.change(census, ids, |view| Ok(view.admit(ids)?.with_last_copy(ids))),
        // Admits the removal, but keeps the old record, so nothing is stored.
        Request::Check(ids) => server?.change(census, ids, |view| view.admit(ids).map(|_| view.record.clone())),
        Request::Cancel(ids) => server?.change(census, &[], |view| view.cancel(ids)),
        Request::Progress(ids) => server?.progress(census, ids),
        Request::HandOver => {
            handover::begin_for_removal(paths);
            Ok(Answer::Accepted(Vec::new()))
        }
    }
}

/// Fails if the cluster needs this node's copy of etcd, or if that is unknown.
pub fn check_wipe(paths: &Paths, rejoin: bool) -> base::Result<()> {
    let Some((members, own)) = etcd_members(paths)? else { return Ok(()) };
    match Need::of(&members, own, rejoin) {
        Some(need) => Err(base::Error::new(need)),
        None => Ok(()),
    }
}

/// Whether this node is known to be the only member of etcd.
pub fn has_only_etcd(paths: &Paths) -> bool {
    let Ok(Some((members, own))) = etcd_members(paths) else { return false };
    Need::of(&members, own, true) == Some(Need::OnlyServer)
}

/// The members of etcd, and this node's address; `None` if its etcd is of no use to the cluster.
fn etcd_members(paths: &Paths) -> base::Result<Option<(Vec<EtcdMember>, Ipv4Addr)>> {
    let report = Document::read(paths).ok().flatten();
    if !has_etcd(paths) || has_tombstone(paths) || report.as_ref().is_some_and(|it| it.expelled_by.is_some()) {
        return Ok(None);
    }

    let own = Node::load(paths)?.address;
    let probed = Server::find(&Host::new(paths)).and_then(|server| server.answering_etcd().ok());
    if let Some(members) = probed
        && members.iter().any(|member| member.address == own)
    {
        return Ok(Some((members, own)));
    }

    let report = report
        .filter(|report| report.news.stale(clock::uptime()).is_none())
        .ok_or("the other servers may need it, and neither etcd nor node-agent answers; see 'initctl status'")?;
    let missing = report.missing.iter().map(|it| it.node_id.as_str());
    Ok(Some((presumed_members(own, &report.peers, missing), own)))
}

/// Whether k3s has recorded that this server was taken out of etcd.
fn has_tombstone(paths: &Paths) -> bool {
    paths.resolve(Path::new(DATABASE_DIR)).join("etcd/tombstone").exists()
}

/// Fails if this server was removed from the cluster, or if that cannot be found out. The k3s of a removed server would
/// otherwise find its tombstone at the next start, and join etcd again. Its expulsion would then take a vote from the
/// quorum.
pub(crate) fn check_rejoin(paths: &Paths, plan: &Plan, start: &Start) -> Result<(), Failure> {
    let Some(api) = Api::of_admin(paths, &plan.config)? else { return Ok(()) };
    if !has_tombstone(paths) {
        return Ok(());
    }

    let node = Node::with_config(paths, &plan.config)?;
    let own = node.identity.node_id();

    if node.expelled.of(own).is_some() || read_remote_record(&api, start)?.removes(own) {
        let text = "unable to start k3s: this server was removed from the cluster; it can return only as a new node";
        return Err(Failure::configuration(text.to_owned()));
    }
    Ok(())
}

/// Reads the removals from the server that this node is about to join.
fn read_remote_record(api: &Api, start: &Start) -> Result<Record, Failure> {
    let Start::Join(server) = start else {
        return Err(Failure::internal(format!(
            "unable to start k3s: this server has left etcd, and gossip shows no other one; trying again; to begin \
             a new cluster, move {DATABASE_DIR} away"
        )));
    };

    let answer = api.at(*server).read(&Record::read_request(), deadline()).map_err(base::Error::from);
    answer.and_then(|list| Record::parse(&list, 0)).map_err(|cause| {
        Failure::internal(format!(
            "unable to ask {server} why this server has left etcd: {cause}; trying again; to join without asking, \
             move {DATABASE_DIR} away"
        ))
    })
}
