//! Sends the requests of upgrades and of the maintenance lease to other nodes, as gossip queries. Each call blocks.

use std::time::Duration;

use tokio::runtime::Runtime;

use crate::rpc::Client;
use crate::state::serf_config::Gossip;
use crate::{Node, Paths, runtime};
use cluster::{Member, Status};
use gossip::node::UPGRADE_QUERY;
use mesh::Record;
use upkeep::upgrade::rollout::{Report, Request};

/// Timeout for a query to a node, which may have to ask k3s first.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// A blocking client that sends queries to other nodes through this node's gossip.
pub struct Queries {
    gossip: Gossip,
    runtime: Runtime,
}

/// Whether `member` has a valid record of the cluster of `own`.
pub fn is_node(own: &Node, member: &Member) -> bool {
    let record = Record::decode(&member.name, &member.tags, &own.keyring);
    record.is_ok_and(|record| !own.expelled.has(&record.node_id, record.key))
}

impl Queries {
    /// Reads the settings of gossip. The error has the cause and the remedy.
    pub fn open(paths: &Paths) -> base::Result<Queries> {
        let gossip = Gossip::read(paths).map_err(|cause| format!("{cause}; is the unit gossip up?"))?;
        Ok(Queries { gossip, runtime: runtime()? })
    }

    /// The members that gossip shows.
    pub fn members(&self) -> base::Result<Vec<Member>> {
        let Gossip { rpc_addr, rpc_auth, .. } = &self.gossip;
        let members = self.runtime.block_on(async { Client::connect(rpc_addr, rpc_auth).await?.members().await });
        members.map_err(|error| format!("gossip at {rpc_addr}: {error}; is the unit gossip up?").into())
    }

    /// The names of the living nodes other than `own`, in order.
    pub fn living(&self, own: &Node) -> base::Result<Vec<String>> {
        let is_peer = |it: &Member| it.name != own.name && it.status == Status::Alive && is_node(own, it);
        let mut names: Vec<String> = self.members()?.into_iter().filter(is_peer).map(|member| member.name).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Sends a query to a node. Returns `None` if the node is not alive, or does not answer.
    pub fn ask(&self, node: &str, request: &Request) -> Option<Report> {
        let request = serde_json::to_vec(request).ok()?;
        let answer = self.runtime.block_on(async {
            let mut client = Client::connect(&self.gossip.rpc_addr, &self.gossip.rpc_auth).await?;
            // A query to a dead node would wait for the whole timeout.
            let members = client.members().await?;
            if !members.iter().any(|member| member.name == node && member.status == Status::Alive) {
                return Ok(None);
            }
            client.query(UPGRADE_QUERY, &request, node, QUERY_TIMEOUT).await
        });
        let Ok(Some(payload)) = answer else { return None };
        serde_json::from_slice(&payload).ok()
    }
}
