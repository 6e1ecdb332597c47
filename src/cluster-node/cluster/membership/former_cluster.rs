//! Keeps a node that has lost its ledger in the cluster that it has joined since.
//!
//! A cluster may be rebuilt with its first key, while nodes of the former cluster still run. Those nodes know the
//! identity of a node that has moved to the rebuilt cluster, and offer it their barriers. These barriers would exclude
//! the members of the rebuilt cluster. Two signs distinguish a node that has moved from a member that was only off: the
//! barriers are older than the node's ledger, or they do not list the nodes that it has met first. The second sign
//! needs no clock.

use std::time::Duration;

use log::Level;

use super::message::Report;
use super::statement::{Body, Statement};
use super::verdict::Anchors;
use super::{CLOCK_SLACK, Membership};
use base::UnixTime;
use mesh::{NodeId, WgKey};

impl Membership {
    /// Whether a message of the node `from` must be ignored, because it may come from this node's former cluster.
    pub(super) fn is_of_former_cluster(
        &mut self,
        from: WgKey,
        statements: &[Statement],
        report: Option<&Report>,
        anchors: Option<&Anchors>,
    ) -> bool {
        let joins = || statements.iter().filter_map(|one| one.body.join());
        let was_met = self.ledger.identities().any(|join| join.wireguard == from)
            || joins().any(|join| join.wireguard == from && self.stored.addresses.contains_key(&join.node));
        if was_met || self.ledger.is_rekeyed() {
            return false;
        }

        // The message has only joins, which would make the sender a member. It is ignored if the sender uses a key that
        // this node lacks. The sender's next request has all its statements.
        if joins().count() == statements.len() {
            return report.is_some_and(|report| self.ring().iter().all(|key| *key.id() != report.uses));
        }

        let listing_times = statements.iter().filter_map(|one| match &one.body {
            Body::Barrier(barrier) if barrier.knows.contains(self.own_id()) => {
                Some(UnixTime::from_millis(barrier.at_ms))
            }
            Body::Barrier(_) | Body::Join(_) | Body::Key(_) => None,
        });
        let Some(listed_at) = listing_times.min() else { return false };
        // If the first barrier that lists this node is older than this node's ledger, the barriers must not exclude any
        // member that this node has met. Otherwise only the members that it met first are protected.
        let is_older = listed_at + self.age() + CLOCK_SLACK < self.now.unix();
        let protected = self.met_within(if is_older { Duration::MAX } else { CLOCK_SLACK });
        if protected.is_empty() {
            // This node has met no member yet. Right after its start it ignores the message, because gossip may be
            // about to show the members behind the configured seeds.
            return !self.poll_started();
        }

        let mut trial = self.ledger.clone();
        trial.merge(statements.iter().filter(|one| one.is_authentic()).cloned().collect(), anchors, self.now.unix());
        let Some(omitted) = protected.iter().find(|it| trial.join_of(it).is_none() && !trial.is_expelled(it)) else {
            return false;
        };
        if !self.contacts.has_met_former_cluster {
            self.contacts.has_met_former_cluster = true;
            let name = self.name_of(omitted);
            self.log(
                Level::Info,
                format!("ignoring a node of this node's former cluster, which would shut {name} out"),
            );
        }
        true
    }

    /// The permanent members whose joins this node has accepted within `span` after the first such join.
    fn met_within(&self, span: Duration) -> Vec<NodeId> {
        let mut met = Vec::new();
        for (_, entry) in self.ledger.entries() {
            if let Some(join) = entry.statement.body.join()
                && join.node != *self.own_id()
                && !self.is_ephemeral(&join.node)
            {
                met.push((entry.accepted(), &join.node));
            }
        }

        let first = met.iter().map(|(at, _)| *at).min().unwrap_or_default();
        met.into_iter().filter(|(at, _)| at.since(first) <= span).map(|(_, node)| node.clone()).collect()
    }
}
