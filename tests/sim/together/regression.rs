//! Bugs of released versions that the simulation can inject. They prove that the oracles detect such bugs.

use clusteros_init::cluster::KeyStep;
use clusteros_init::cluster::membership::{Action, Command, Event, KeySet, KeyUse, NoResponse};
use clusteros_init::mesh::peers::Operation;

use super::client::Purpose;
use super::cluster::Cluster;
use super::journal::{expelled_by, open};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Regression {
    /// The new key goes out by Serf's `install-key`, under the old key.
    InstallUnderOldKey,
    /// Only the process that received a command carries out the key change.
    StopsWithCaller,
    /// A peer stays on the device, as during the roster's grace period.
    GracePeriod,
    /// A node does not search for a member that has left in an orderly way.
    ForgetsLeft,
    /// A node that has a peer does not resolve the names of its join targets again.
    IgnoresNames,
    /// A node accepts every expulsion that it receives, without checking its author.
    TakesRelayedExpulsion,
    /// A node that starts over with another key signs its former expulsions in any cluster.
    CarriesExpulsions,
    /// A node does not verify the statements in its own file.
    TrustsStoredStatements,
}

impl Cluster {
    /// The answer to an action of the agent `at`, if the regression replaces that action.
    pub(super) fn regress_action(&mut self, at: usize, action: &Action) -> Option<Event> {
        let agent = &self.agents[at];
        match (self.regression?, action) {
            (Regression::InstallUnderOldKey, Action::SetKey(KeyUse::Switch, key))
                if agent.disk.ring.keys().all(|held| held.bytes() != key.bytes()) =>
            {
                self.broadcast(at, Purpose::Other, KeyStep::Install, key);
                Some(Event::KeySet(KeySet::Failed("the key is being installed".to_owned())))
            }
            (Regression::StopsWithCaller, Action::Send(ticket, ..)) if agent.commanded_run != Some(agent.run) => {
                Some(Event::Response(*ticket, Err(NoResponse::Unreachable)))
            }
            _ => None,
        }
    }

    /// Drops the operations on a device that the regression leaves out.
    pub(super) fn regress_operations(&self, operations: &mut Vec<Operation>) {
        if self.regression == Some(Regression::GracePeriod) {
            operations.retain(|operation| !matches!(operation, Operation::Remove(_)));
        }
    }

    /// Lets the regression act on a direct message for the agent `at`.
    pub(super) fn regress_message(&mut self, at: usize, message: &[u8]) {
        if self.regression == Some(Regression::TakesRelayedExpulsion) {
            let content = open(&self.agents[at].disk.own.identity, message).unwrap_or_default();
            for node in content["statements"].as_array().into_iter().flatten().flat_map(expelled_by) {
                let ledger = self.agents[at].reconciler.membership().ledger();
                if ledger.is_rekeyed() {
                    self.command(at, Command::Expel { node: node.to_owned(), force: true });
                }
            }
        }
    }
}
