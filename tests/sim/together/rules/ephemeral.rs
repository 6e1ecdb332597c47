//! Lets an ephemeral node come and go.

use std::time::Duration;

use clusteros_init::base::rng::Rng;
use clusteros_init::cluster::Status;
use clusteros_init::gossip::node::Event;

use super::scenario::{Outcome, Scenario};
use crate::MINUTE;

/// Time for a node to join, or to announce its leave.
const GOSSIP_TIME: Duration = Duration::from_secs(3);

impl Scenario {
    /// Starts an ephemeral node beside `inviter`, and shuts it down or powers it off. Like every newcomer, it must
    /// be able to return at the end of the story.
    ///
    /// Rule 6: a keeper that knows that the node is ephemeral, and has seen it leave, no longer lists it as a receiver
    /// of keys.
    pub fn visit(&mut self, inviter: usize) -> Outcome {
        let at = self.invite(inviter);
        self.cluster.agents[at].disk.is_ephemeral = true;
        self.cluster.restart_agent(at);
        self.record_step(format!("n{at} is ephemeral"));
        self.pass(GOSSIP_TIME)?;
        if self.cluster.rng.below(4) > 0 {
            self.cluster.world.handle(at, Event::Leave);
            self.record_step(format!("n{at} leaves"));
            self.pass(GOSSIP_TIME)?;
        }
        self.power_off(at);
        self.within(6, MINUTE, |scenario| {
            let keeper = scenario.keepers.iter().find(|keeper| scenario.has_failed_to_forget(**keeper, at))?;
            Some(format!("n{keeper} has not forgotten n{at}"))
        })
    }

    /// Whether `keeper` still counts the ephemeral node `at` as a member although it should have forgotten it.
    fn has_failed_to_forget(&self, keeper: usize, at: usize) -> bool {
        let reconciler = &self.cluster.agents[keeper].reconciler;
        let node = self.id(at);
        let membership = reconciler.membership();
        let mut listed = reconciler.members().into_iter().flatten();
        // A node that has signed a statement stays in the ledger: it can only become dormant.
        let author = format!("\"author\":\"{node}\"");
        let mut entries = membership.ledger().entries();
        self.is_up(keeper)
            && !membership.status().damaged
            && listed.any(|member| member.name == format!("n{at}") && member.status == Status::Left)
            && membership.is_ephemeral(node)
            && membership.ledger().is_member(node)
            && !entries.any(|(_, entry)| serde_json::to_string(entry).expect("JSON").contains(&author))
    }
}
