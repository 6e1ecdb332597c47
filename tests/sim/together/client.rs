//! The requests of simulated agents to their own gossip. Each request uses a separate RPC connection.

use clusteros_init::cluster::membership::{Event, KeySet, KeyUse, Secret};
use clusteros_init::cluster::{KeyStep, reconciler};
use clusteros_init::gossip::node::{self, ConnectionId};
use clusteros_init::gossip::wire::msgpack::{Flavour, Pack, Writer};

use super::cluster::Cluster;
use kit::msgpack_value::{Value, split};

/// The sequence number of the request. The handshake has number 1.
const SEQ: u64 = 2;

/// A request that waits for gossip's answer.
pub struct Call {
    /// `None` if gossip was down, or has ended since.
    pub link: Option<ConnectionId>,
    purpose: Purpose,
}

/// The purpose of a request, which determines the event for its response.
#[derive(Clone, Copy)]
pub enum Purpose {
    SetKey(KeyUse),
    Broadcast,
    /// The agent does not get the answer.
    Other,
}

impl Purpose {
    /// The event for an answer with the header's `error` and this body.
    fn answered(self, error: String, body: Option<Value>) -> Option<Event> {
        match self {
            Purpose::SetKey(_) if error.is_empty() => Some(Event::KeySet(KeySet::Done)),
            Purpose::SetKey(KeyUse::Switch) => Some(Event::KeySet(KeySet::Unsaved(error))),
            Purpose::SetKey(_) => Some(Event::KeySet(KeySet::Failed(error))),
            Purpose::Broadcast => {
                let body = body.expect("the answer about keys has a body");
                let [nodes, answered, failed] = ["NumNodes", "NumResp", "NumErr"].map(|name| body.get(name).number());
                let has_succeeded_everywhere = nodes > 0 && answered - failed == nodes;
                Some(Event::Broadcast(if has_succeeded_everywhere { Ok(()) } else { Err(error.into()) }))
            }
            Purpose::Other => None,
        }
    }

    /// The event for a connection that has failed.
    fn failed(self) -> Option<Event> {
        let cause = "connection refused".to_owned();
        match self {
            Purpose::SetKey(_) => Some(Event::KeySet(KeySet::Failed(cause))),
            Purpose::Broadcast => Some(Event::Broadcast(Err(cause.into()))),
            Purpose::Other => None,
        }
    }
}

impl Cluster {
    /// Sends a request to the gossip of the machine `at`.
    pub(super) fn call(&mut self, at: usize, purpose: Purpose, command: &str, fields: &mut [(&str, &dyn Pack)]) {
        let host = &self.world.hosts[at];
        let is_gossip_up = host.node.is_some() && host.exit.is_none();
        let link = if is_gossip_up { Some(self.world.client(at)) } else { None };
        self.agents[at].calls.push(Call { link, purpose });
        let mut out = Writer::new(Flavour::Rpc);
        out.fields(&mut [("Command", &command), ("Seq", &SEQ)]);
        if !fields.is_empty() {
            out.fields(fields);
        }
        if let Some(link) = link {
            self.world.client_send(at, link, &out.into_bytes());
        }
    }

    /// Makes the gossip of `at` broadcast one of Serf's key commands.
    pub(super) fn broadcast(&mut self, at: usize, purpose: Purpose, step: KeyStep, key: &Secret) {
        self.call(at, purpose, &format!("{}-key", step.word()), &mut [("Key", &key.text().as_str())]);
    }

    /// Makes the gossip of `at` join `target`.
    pub(super) fn join(&mut self, at: usize, target: String) {
        self.call(at, Purpose::Other, "join", &mut [("Existing", &vec![target]), ("Replay", &false)]);
    }

    /// Asks the gossip of `at` to remove a failed or departed member from all nodes.
    pub(super) fn forget(&mut self, at: usize, name: &str) {
        self.call(at, Purpose::Other, "force-leave", &mut [("Node", &name), ("Prune", &true)]);
    }

    /// Passes the answers that gossip has given to the agent `at`, and closes their connections.
    pub(super) fn collect_answers(&mut self, at: usize) {
        let mut events = Vec::new();
        for call in std::mem::take(&mut self.agents[at].calls) {
            let Some(link) = call.link else {
                events.extend(call.purpose.failed());
                continue;
            };
            let objects = split(self.world.client_received(at, link));
            // The first object is the answer to the handshake.
            let mut answer = objects.iter().map(|object| Value::of(object)).skip(1);
            match answer.next() {
                Some(header) => {
                    events.extend(call.purpose.answered(header.get("Error").text(), answer.next()));
                    self.hang_up(at, link);
                }
                None => self.agents[at].calls.push(call),
            }
        }
        let run = self.agents[at].run;
        for event in events {
            self.answer(at, run, reconciler::Event::Membership(event));
        }
    }

    /// Closes an RPC connection.
    pub(super) fn hang_up(&mut self, at: usize, link: ConnectionId) {
        self.world.client_received.remove(&(at, link));
        self.world.handle(at, node::Event::Disconnected { conn_id: link, why: None, refused: false });
    }
}
