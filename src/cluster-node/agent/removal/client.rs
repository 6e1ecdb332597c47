//! Sends a command's request to the servers of k3s.

use std::net::{Ipv4Addr, SocketAddr};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::responder;
use super::{Outcome, REQUEST, RESPONSE};
use crate::envelope::{self, Question};
use crate::gossip_client;
use base::text::printable;
use cluster::{Member, Status};
use k3s_policy::Role;
use k3s_policy::removal::Refusal;
use k3s_policy::removal::messages::{Answer, Request};
use mesh::{NodeId, WgKey};
use network::connection::current;
use network::report::Peer;
use node::{Node, Paths, random, runtime, supervisor};

/// Interval between the repetitions of a request on which a server works.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for one server.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// A server that gossip shows.
pub(crate) struct Server {
    pub name: String,
    pub id: NodeId,
    pub address: Ipv4Addr,
    pub is_alive: bool,
    key: WgKey,
    /// Where its gossip may listen.
    sockets: Vec<SocketAddr>,
}

impl Server {
    fn own(node: &Node) -> Server {
        Server {
            name: node.name.clone(),
            id: node.identity.node_id().clone(),
            address: node.address,
            is_alive: true,
            key: node.identity.wireguard_key(),
            sockets: Vec::new(),
        }
    }

    fn of(peer: Peer, members: &[Member], node: &Node) -> Option<Server> {
        if !peer.verified {
            return None;
        }

        let address = peer.address?;
        Some(Server {
            id: peer.node_id?.parse().ok()?,
            address,
            is_alive: peer.status == Status::Alive.word(),
            key: peer.key?.parse().ok()?,
            sockets: envelope::sockets(&peer.name, Some(address), members, node.config.discovery.bind_port),
            name: peer.name,
        })
    }

    fn ask(&self, own: &Node, request: &Request) -> base::Result<Answer> {
        let identity = &own.identity;
        let mut nonce = [0; 32];
        random(&mut nonce)?;
        let runtime = runtime()?;
        let question = Question::new(REQUEST, identity, self.key, nonce, request).ok_or("its key is not valid")?;
        let exchange =
            |socket: &SocketAddr| runtime.block_on(question.ask::<Outcome>(*socket, RESPONSE)).ok().flatten();

        let started = Instant::now();
        while started.elapsed() < ANSWER_TIMEOUT {
            let response = self.sockets.iter().find_map(exchange);
            let outcome = response.ok_or("its node-agent does not answer")?;
            match outcome {
                Some(result) => return Ok(result?),
                // The server is still working on the request, or has no room for its job yet.
                None => sleep(POLL_INTERVAL),
            }
        }
        Err("it was not done in time".into())
    }
}

/// Asks the member `id`, which need not be a server of k3s.
pub(super) fn ask_peer(paths: &Paths, id: &NodeId, request: &Request) -> base::Result<Answer> {
    let node = Node::load(paths)?;
    let members = gossip_client::members(paths).unwrap_or_default();
    let peers = current::read(paths)?.peers;
    let peer = peers.into_iter().filter_map(|peer| Server::of(peer, &members, &node)).find(|peer| peer.id == *id);
    peer.ok_or("it is not a peer")?.ask(&node, request)
}

/// The servers, in the order in which they are asked.
pub(crate) struct Servers<'a> {
    paths: &'a Paths,
    node: Node,
    pub all: Vec<Server>,
}

impl<'a> Servers<'a> {
    /// Finds the servers. The `members` of gossip supply their ports.
    pub(crate) fn find(paths: &'a Paths, members: &[Member]) -> base::Result<Servers<'a>> {
        let node = Node::load(paths)?;
        let is_server = k3s::removal::Server::find(&node::Host::new(paths)).is_some();

        let peers = current::read(paths)?.peers;
        let others = peers.into_iter().filter(|peer| peer.k3s.as_deref() == Some(Role::Server.word()));
        let mut all: Vec<Server> = others.filter_map(|peer| Server::of(peer, members, &node)).collect();
        if is_server {
            // This node is asked first if its k3s is up, and otherwise last: a k3s that is still joining lets each
            // request time out.
            let position = if supervisor::is_active("k3s") { 0 } else { all.len() };
            all.insert(position, Server::own(&node));
        }

        Ok(Servers { paths, node, all })
    }

    /// Whether `server` is this node.
    pub(crate) fn is_own(&self, server: &Server) -> bool {
        server.id == *self.node.identity.node_id()
    }

    /// Asks the living servers in turn, except those that are `leaving`. The error has the cause for each server.
    pub(crate) fn ask(&self, request: &Request, leaving: &[NodeId]) -> base::Result<Answer> {
        let mut causes = Vec::new();
        let mut refusal = None;
        for server in self.all.iter().filter(|server| server.is_alive && !leaving.contains(&server.id)) {
            let answer = if self.is_own(server) {
                responder::answer(self.paths, request)
            } else {
                server.ask(&self.node, request)
            };
            match answer {
                // Another server may still accept the request.
                Ok(answer @ Answer::Refused(Refusal::Leaving | Refusal::Unknown)) => refusal = Some(answer),
                Ok(answer) => return Ok(answer),
                Err(cause) => causes.push(printable(&format!("{}: {cause}", server.name))),
            }
        }

        if !causes.is_empty() {
            return Err(causes.join("; ").into());
        }
        refusal.ok_or_else(|| "none is up".into())
    }
}
