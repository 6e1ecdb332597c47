//! Sends the requests of upgrades to other nodes, as gossip queries.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::runtime::Runtime;

use super::report::{report, shared};
use cluster::{Member, Status};
use gossip::node::UPGRADE_QUERY;
use mesh::Record;
use node::rpc::Client;
use node::state::serf_config::Gossip;
use node::{Failure, Node, Paths, random, runtime};
use upgrade::ledger::Ledger;
use upgrade::rollout::{MemberState, RemoteAction, Report, Request};

/// Timeout for a query to a node, which may have to ask k3s first.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// The other nodes, as this one reaches them.
pub(crate) struct Peers<'a> {
    pub paths: &'a Paths,
    pub own: Node,
    gossip: Gossip,
    runtime: Runtime,
    /// The id that distinguishes the requests of this rollout from those of others.
    run: String,
    /// Whether no owner watches the rollout.
    pub is_unattended: bool,
}

/// The error of a rollout.
pub(crate) fn failed(cause: &str) -> Failure {
    Failure { code: 1, text: format!("unable to upgrade all nodes: {cause}") }
}

impl Peers<'_> {
    pub fn open(paths: &Paths) -> Result<Peers<'_>, Failure> {
        let gossip = Gossip::read(paths).map_err(|cause| failed(&format!("{cause}; is the unit gossip up?")))?;
        let own = Node::load(paths)?;
        // Nodes store the id to recognise a replay, and the clock of a machine may repeat itself.
        let mut bytes = [0; 32];
        random(&mut bytes)?;
        let run = format!("{} {:016x}", own.name, base::text::hash(bytes));
        Ok(Peers { paths, own, gossip, runtime: runtime()?, run, is_unattended: false })
    }

    fn list(&self) -> Result<Vec<Member>, Failure> {
        let Gossip { rpc_addr, rpc_auth } = &self.gossip;
        let members = self.runtime.block_on(async { Client::connect(rpc_addr, rpc_auth).await?.members().await });
        members.map_err(|error| failed(&format!("gossip at {rpc_addr}: {error}; is the unit gossip up?")))
    }

    fn is_node(&self, member: &Member) -> bool {
        let record = Record::decode(&member.name, &member.tags, &self.own.keyring);
        record.is_ok_and(|record| !self.own.expelled.has(&record.node_id, record.key))
    }

    /// The names of the other living nodes, in order.
    pub fn living(&self) -> Result<Vec<String>, Failure> {
        let is_peer = |it: &Member| it.name != self.own.name && it.status == Status::Alive && self.is_node(it);
        let mut names: Vec<String> = self.list()?.into_iter().filter(is_peer).map(|member| member.name).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// The members that gossip shows, each with its state.
    pub fn members(&self) -> Result<Vec<(String, MemberState)>, Failure> {
        let see = |member: Member| {
            let seen = match member.status {
                _ if member.name == self.own.name => MemberState::Report(Box::new(report(self.paths))),
                _ if !self.is_node(&member) => MemberState::Stranger,
                Status::Alive => self
                    .ask(&member.name, RemoteAction::Report)
                    .map_or(MemberState::Silent, |it| MemberState::Report(Box::new(it))),
                status => MemberState::Away(status.word()),
            };
            (member.name, seen)
        };
        Ok(self.list()?.into_iter().map(see).collect())
    }

    /// Sends a gossip query to a node. Returns `None` if the node is not alive, or does not answer.
    pub fn ask(&self, node: &str, act: RemoteAction) -> Option<Report> {
        let request = Request { run: self.run.clone(), act, is_unattended: self.is_unattended };
        let request = serde_json::to_vec(&request).ok()?;
        let answer = self.runtime.block_on(async {
            let mut client = Client::connect(&self.gossip.rpc_addr, &self.gossip.rpc_auth).await?;
            // Check first: a query to a dead node would wait for the whole timeout.
            let members = client.members().await?;
            if !members.iter().any(|member| member.name == node && member.status == Status::Alive) {
                return Ok(None);
            }
            client.query(UPGRADE_QUERY, &request, node, QUERY_TIMEOUT).await
        });
        serde_json::from_slice(&answer.ok()??).ok()
    }

    /// Has `node` merge `ledger` into its own. A node of an earlier version answers without a ledger.
    pub fn share(&self, node: &str, ledger: &Ledger) -> Option<Report> {
        if node == self.own.name {
            return Some(shared(self.paths, ledger));
        }
        (0..2).find_map(|_| self.ask(node, RemoteAction::Share(ledger.clone())))
    }

    /// Like [`Peers::share`] for every living node, of which this one is the first. Returns the answers by name.
    pub fn share_with_all(&self, ledger: &Ledger) -> BTreeMap<String, Report> {
        let names = [self.own.name.clone()].into_iter().chain(self.living().unwrap_or_default());
        names.filter_map(|name| Some((name.clone(), self.share(&name, ledger)?))).collect()
    }
}
