//! Joins through an unknown node that pings this one. Either the alive message about that node was lost, or the node
//! has announced itself without a join.

use std::net::SocketAddr;
use std::time::Duration;

use super::Node;
use crate::Name;
use crate::wire::message::Ping;
use base::Time;

/// How long to wait for the alive message about an unknown node before joining through it.
const UNKNOWN_NODE_DELAY: Duration = Duration::from_secs(2);

/// An unknown node that has pinged this one. Only one is stored at a time, so that pings cause few connections.
#[derive(Debug)]
pub struct UnknownNode {
    until: Time,
    node: Name,
    at: SocketAddr,
}

impl Node {
    /// Stores the sender of a ping if it is not a known member, and if no other unknown node is stored.
    pub(super) fn record_unknown_sender(&mut self, now: Time, ping: &Ping) {
        if self.unknown_node.is_some() || ping.node != self.name {
            return;
        }
        let Some(source) = &ping.source else { return };

        let is_unknown = !source.node.is_empty() && self.serf.member(&source.node).is_none();
        if is_unknown
            && let Some(at) = source.addr.socket(source.port)
            && at.port() != 0
        {
            self.unknown_node = Some(UnknownNode { until: now + UNKNOWN_NODE_DELAY, node: source.node.clone(), at });
        }
    }

    /// The deadline for [`Node::join_unknown_node`]; `None` if no unknown node is stored.
    pub(super) fn unknown_node_deadline(&self) -> Option<Time> {
        self.unknown_node.as_ref().map(|unknown_node| unknown_node.until)
    }

    /// Joins through the stored node after [`UNKNOWN_NODE_DELAY`], if it is still unknown.
    pub(super) fn join_unknown_node(&mut self, now: Time) {
        if let Some(UnknownNode { node, at, .. }) = self.unknown_node.take_if(|unknown_node| unknown_node.until <= now)
            && self.serf.member(&node).is_none()
        {
            self.queue_discovered(now, at);
        }
    }
}
