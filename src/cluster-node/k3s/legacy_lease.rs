//! Emulates the maintenance lease for members of 0.2.0, which have only the ledger of upgrades.

use node::machine::upgrade_state;
use node::{Paths, clock};
use upkeep::lease::{Answer, Members};
use upkeep::upgrade::ledger::Ledger;
use upkeep::upgrade::rollout::{RemoteAction, Report};

/// The machine that is rebooting for its upgrade, according to the ledger. A coordinator of 0.2.0 takes no lease for
/// that reboot.
pub(crate) fn rebooting(paths: &Paths, members: &mut impl Members) -> Option<String> {
    let node = upgrade_state::ledger(paths).ledger.running_attempt(clock::unix_time())?.node.clone();
    let is_away = node != members.own() && !members.living().contains(&node) && !members.is_removed(&node);
    is_away.then_some(node)
}

/// Derives the lease answer of a member of 0.2.0 from its ledger and its trial, which show whether a change is under
/// way.
pub(crate) fn answer(member: &str, ask: impl FnOnce(RemoteAction) -> Option<Report>) -> Option<Answer> {
    let report = ask(RemoteAction::Share(Ledger::default()))?;
    let is_upgrading = report.ledger?.running_attempt(clock::unix_time()).is_some_and(|attempt| attempt.node == member);
    Some(Answer { is_busy: report.is_busy || is_upgrading, ..Answer::default() })
}
