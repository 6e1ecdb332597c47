//! Keeps a member of version 0.1.0 on the cluster's key after that member has missed a compaction.
//!
//! Version 0.1.0 never drops a barrier. It holds the replaced barriers beside their summary, and accepts only keys that
//! were chosen after all of them. So its peer signs a *bridge* for each key that the member needs: a copy of the key's
//! statement that also names the replaced barriers. A bridge has no effect in a ledger without these barriers.

use std::collections::BTreeSet;

use super::Membership;
use super::statement::{Body, Digest, NewKey, Statement};
use mesh::WgKey;

impl Membership {
    /// The barriers among `statements` that a summary has replaced here.
    pub(super) fn replaced_barriers(&self, statements: &[Statement]) -> Vec<Statement> {
        let barriers = statements.iter().filter(|one| matches!(one.body, Body::Barrier(_)));
        barriers.filter(|one| self.ledger.is_replaced(&one.body.digest())).cloned().collect()
    }

    /// Signs the missing bridges for the member `to`, which still holds the `replaced` barriers.
    pub(super) fn sign_bridges(&mut self, to: WgKey, replaced: &[Statement]) {
        let may_sign = !self.stored.damaged && self.is_member();
        if replaced.is_empty() || !may_sign || self.ledger.member_with(to).is_none() {
            return;
        }

        let theirs = self.ledger.with_replaced(replaced);
        let is_unknown = !theirs.is_member(self.own_id());
        self.contacts.peers.entry(to).or_default().needs_bridge = is_unknown;
        // An ephemeral node that has signed nothing yet signs no bridge either, because its join would then have to
        // stay in the ledger.
        let is_forgettable = self.ephemeral && !self.has_signed(self.own_id());
        if is_unknown || self.is_full() || is_forgettable {
            return;
        }

        // First a bridge for the key of each join that the member refuses.
        let replaced_digests: BTreeSet<Digest> = replaced.iter().map(|one| one.body.digest()).collect();
        let refused = self.ledger.statements().filter(|(digest, _)| !theirs.is_valid(digest));
        let mut bridges = Vec::new();
        for (digest, statement) in refused {
            let Some(join) = statement.body.join() else { continue };
            let naming = self.ledger.new_keys().filter(|(_, new)| new.key == join.key);
            let Some((_, original)) = naming.max_by_key(|(_, new)| new.after.len()) else { continue };

            // The join is valid here, so its key is later than every barrier that omits its node.
            let omitting = replaced_digests
                .iter()
                .filter(|id| theirs.barrier(id).is_some_and(|barrier| barrier.omits(&join.node)));
            // No ledger has this basis, so the statement never selects the target key.
            bridges.push(NewKey { number: 0, basis: digest, ..self.bridge(original, &omitting.copied().collect()) });
        }
        for bridge in bridges {
            self.sign(Body::Key(bridge));
        }

        // Then a bridge for the target key, unless the member's ledger selects that key already.
        let theirs = self.ledger.with_replaced(replaced);
        let Some((_, target)) = self.ledger.target() else { return };
        let rival = theirs.target().map(|(_, new)| new);
        if rival.is_none_or(|rival| rival.key != target.key) {
            let above_rival = rival.map_or(0, |rival| rival.number.saturating_add(1));
            let number = target.number.max(above_rival);
            self.sign(Body::Key(NewKey { number, basis: theirs.basis(), ..self.bridge(target, &replaced_digests) }));
        }
    }

    /// This node's copy of `original`, which also comes after the barriers `earlier`.
    fn bridge(&self, original: &NewKey, earlier: &BTreeSet<Digest>) -> NewKey {
        let after = &original.after | earlier;
        let lacks = &original.lacks - earlier;
        NewKey { author: self.own_id().clone(), after, lacks, ..original.clone() }
    }
}
