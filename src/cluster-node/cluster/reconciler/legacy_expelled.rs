//! Fetches the lists of expelled identities from members of version 0.1.0b, which exchange no statements.

use std::time::Duration;

use super::{Action, Reconciler};
use crate::{Member, Status, membership};
use mesh::expelled;

/// Interval at which an unchanged list of a legacy member is fetched again. The digests may differ for good, because
/// this node may refuse some entries.
const REFETCH_INTERVAL: Duration = Duration::from_secs(60);

impl Reconciler {
    /// Asks a live, verified legacy member for the identities that it refuses and this node does not.
    pub(super) fn fetch_expelled(&mut self, members: &[Member]) {
        let now = self.now.boot();
        self.fetched.retain(|_, (_, at)| now < *at + REFETCH_INTERVAL);
        for member in members {
            let is_legacy = member.status == Status::Alive && !member.tags.contains_key(membership::TAG);
            if !is_legacy {
                continue;
            }
            let Some(digest) = member.tags.get(expelled::TAG) else { continue };

            let was_fetched = self.fetched.values().any(|(fetched, _)| fetched == digest);
            if self.own.expelled.should_fetch(digest) && !was_fetched && self.roster.is_verified(&member.name) {
                self.fetched.insert(member.name.clone(), (digest.clone(), now));
                self.actions.push_back(Action::FetchExpelled(member.name.clone()));
                return;
            }
        }
    }
}
