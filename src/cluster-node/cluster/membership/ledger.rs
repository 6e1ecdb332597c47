//! The statements that a node has accepted, and the state derived from them: the members, the expelled identities and
//! the target key.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::secret::KeyId;
use super::statement::{Barrier, Body, Digest, Join, NewKey, Statement};
use super::verdict::{self, Anchors, Bodies};
use base::UnixTime;
use mesh::record::Tags;
use mesh::{Expelled, Expulsion, NodeId, WgKey};

/// Size limit of all statements in bytes: 3 MiB. They fit into one message, together with their digests.
pub const MAX_LEDGER_BYTES: usize = 3 * 1024 * 1024;
/// Joins and rotations are refused beyond this many bytes (2.5 MiB), so that a node can still be expelled.
pub const MAX_ROUTINE_BYTES: usize = 2560 * 1024;

/// A statement, with the time at which this node accepted it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Entry {
    #[serde(flatten)]
    pub statement: Statement,
    /// Milliseconds since 1970, by this node's clock. It stays a number, because barriers sign it and compare with it.
    pub accepted_ms: u64,
    /// For a summary: when this node accepted each expulsion in the barriers that it has replaced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    witnessed_ms: BTreeMap<NodeId, u64>,
}

impl Entry {
    pub(super) fn accepted(&self) -> UnixTime {
        UnixTime::from_millis(self.accepted_ms)
    }

    /// When this node first accepted that the author of this barrier expels `node`.
    pub(super) fn witnessed_ms(&self, node: &NodeId) -> u64 {
        self.witnessed_ms.get(node).copied().unwrap_or(self.accepted_ms)
    }
}

/// The statements of one node. A statement is added only if it is valid at that moment. It stays stored if a later one
/// invalidates it, but not if a summary replaces it.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    entries: BTreeMap<Digest, Entry>,
    bytes: usize,
    valid: BTreeSet<Digest>,
    /// The latest valid join of each identity.
    joined: BTreeMap<NodeId, Digest>,
    expelled: Expelled,
    /// The ids of all expelled identities. Unlike `expelled`, this set has no size limit.
    expelled_ids: BTreeSet<NodeId>,
    /// The forgotten ephemeral identities whose joins stay, because their statements depend on them.
    pub(super) dormant: BTreeSet<NodeId>,
    basis: Option<Digest>,
    target: Option<Digest>,
}

/// The result of [`Ledger::merge`].
#[derive(Debug, Default)]
pub struct Merged {
    /// The identities that were not expelled before.
    pub expelled: Vec<Expulsion>,
    /// The barriers that have become invalid.
    pub invalidated: Vec<Digest>,
    /// The offered barriers that are invalid.
    pub refused: Vec<Barrier>,
    pub changed: bool,
}

impl Ledger {
    /// The ledger with the entries that this node has stored.
    pub fn new(entries: Vec<Entry>) -> Ledger {
        let mut ledger = Ledger::default();
        for entry in entries {
            ledger.bytes += entry.statement.size();
            ledger.entries.insert(entry.statement.body.digest(), entry);
        }
        ledger.evaluate();
        // Version 0.1.0 stores a summary beside the statements that it replaces.
        ledger.drop_replaced();
        ledger
    }

    /// Adds the valid statements among `offered`. The caller has verified their signatures. `anchors` is `None` for
    /// statements that this node has signed, or whose sender has proved that it is of this cluster.
    pub fn merge(&mut self, offered: Vec<Statement>, anchors: Option<&Anchors>, now: UnixTime) -> Merged {
        let mut offered: BTreeMap<Digest, Statement> =
            offered.into_iter().map(|one| (one.body.digest(), one)).collect();
        let mut barriers: Vec<(Digest, Barrier)> = Vec::new();
        for (digest, one) in &offered {
            if let Body::Barrier(barrier) = &one.body {
                barriers.push((*digest, barrier.clone()));
            }
        }
        offered.retain(|digest, _| !self.entries.contains_key(digest));

        let valid_before = self.valid.clone();
        let digests_before = Vec::from_iter(self.entries.keys().copied());
        // Without a new statement there is no new expulsion, so the set need not be copied.
        let expelled_before = if offered.is_empty() { None } else { Some(self.expelled_ids.clone()) };
        let mut anchors = anchors.cloned();

        // A new barrier may invalidate one that was valid, and so make further statements valid.
        while !offered.is_empty() {
            if let Some(anchors) = &mut anchors {
                anchors.keys.extend(self.lineage().cloned());
            }

            let mut bodies = self.bodies();
            bodies.extend(offered.iter().map(|(digest, one)| (*digest, &one.body)));
            let mut supported = verdict::supported(&bodies, &self.valid, anchors.as_ref());

            // Leaves out the statements that were signed in another cluster, and decides again without them.
            let unsupported = offered.keys().filter(|digest| !supported.contains(digest) && !self.is_accepted(digest));
            let mut foreign = verdict::foreign_statements(&bodies, &unsupported.copied().collect());
            foreign.retain(|digest| offered.contains_key(digest));
            if !foreign.is_empty() {
                bodies.retain(|digest, _| !foreign.contains(digest));
                supported = verdict::supported(&bodies, &self.valid, anchors.as_ref());
            }

            let admitted: Vec<(Digest, Statement)> =
                offered.extract_if(.., |digest, _| supported.contains(digest)).collect();
            if !self.insert(admitted, now.millis()) {
                break;
            }
            self.drop_replaced();
        }

        self.drop_unneeded_joins();
        let is_new = |one: &&Expulsion| expelled_before.as_ref().is_some_and(|before| !before.contains(&one.node_id));
        Merged {
            expelled: self.expelled.iter().filter(is_new).cloned().collect(),
            invalidated: valid_before
                .difference(&self.valid)
                .filter(|digest| self.barrier(digest).is_some())
                .copied()
                .collect(),
            refused: barriers.into_iter().filter(|(digest, _)| !self.is_accepted(digest)).map(|(_, one)| one).collect(),
            changed: self.entries.keys().ne(&digests_before),
        }
    }

    /// Drops the statements that valid summaries replace. That can make further summaries valid.
    fn drop_replaced(&mut self) {
        while let Some((summary, replaced)) = self.next_replacement() {
            // The summary inherits the earliest time at which this node had accepted each replaced expulsion.
            let mut witnessed = Vec::new();
            for digest in &replaced {
                let (Some(entry), Some(barrier)) = (self.entry(digest), self.barrier(digest)) else { continue };
                for Expulsion { node_id, .. } in &barrier.expels {
                    witnessed.push((node_id.clone(), entry.witnessed_ms(node_id)));
                }
            }
            if let Some(entry) = self.entries.get_mut(&summary) {
                for (node, at_ms) in witnessed {
                    if at_ms < entry.witnessed_ms(&node) {
                        entry.witnessed_ms.insert(node, at_ms);
                    }
                }
            }

            self.remove(&replaced);
        }
    }

    /// The first valid summary that replaces stored statements, and the digests of those statements.
    fn next_replacement(&self) -> Option<(Digest, Vec<Digest>)> {
        self.summaries()
            .map(|(digest, summary)| (digest, self.replaced_by(summary)))
            .find(|(_, replaced)| !replaced.is_empty())
    }

    fn replaced_by(&self, summary: &Barrier) -> Vec<Digest> {
        let replaced = self.entries.iter().filter(|(digest, entry)| summary.replaces(digest, &entry.statement.body));
        replaced.map(|(digest, _)| *digest).collect()
    }

    /// Drops the joins that a summary has made useless: all joins of an identity that it both expels and omits, and the
    /// earlier joins of other identities if their key was replaced.
    fn drop_unneeded_joins(&mut self) {
        let summaries: Vec<&Barrier> = self.summaries().map(|(_, summary)| summary).collect();
        if summaries.is_empty() {
            return;
        }
        let origins = summaries.iter().map(|summary| &summary.origin);
        let named: BTreeSet<&KeyId> = self.new_keys().map(|(_, new)| &new.key).chain(origins).collect();
        let is_replaced = |key: &KeyId| !named.contains(key) && summaries.iter().any(|one| one.exposes.contains(key));
        let unneeded = self.find_joins(|digest, join| match self.joined.get(&join.node) {
            Some(latest) => latest != digest && is_replaced(&join.key),
            None => summaries.iter().any(|one| one.omits(&join.node) && one.expels(&join.node)),
        });
        self.remove(&unneeded);
    }

    /// Replaces the record in the latest join of `node` by the one in `tags`, if the node has moved to another mesh
    /// address. Returns whether it did.
    pub(super) fn follow_address(&mut self, node: &NodeId, tags: &Tags) -> bool {
        let Some(entry) = self.joined.get(node).and_then(|digest| self.entries.get_mut(digest)) else { return false };
        let Some(moved) = entry.statement.moved(tags) else { return false };

        self.bytes = self.bytes + moved.size() - entry.statement.size();
        entry.statement = moved;
        true
    }

    /// Replaces a stored join by the same one with a newer record, and returns whether it did. A node gets its name back
    /// in this way after a copy has run under another one.
    pub(super) fn renew_join(&mut self, join: &Statement) -> bool {
        let stored = self.entries.get_mut(&join.body.digest());
        let Some(entry) = stored.filter(|it| it.statement.generation() < join.generation()) else { return false };

        self.bytes = self.bytes + join.size() - entry.statement.size();
        entry.statement = join.clone();
        self.evaluate();
        true
    }

    /// Removes an identity that has signed nothing.
    pub(super) fn remove_joins(&mut self, node: &NodeId) {
        self.remove(&self.find_joins(|_, join| join.node == *node));
    }

    fn find_joins(&self, select: impl Fn(&Digest, &Join) -> bool) -> Vec<Digest> {
        let joins = self.entries.iter().filter_map(|(digest, entry)| Some((digest, entry.statement.body.join()?)));
        joins.filter(|(digest, join)| select(digest, join)).map(|(digest, _)| *digest).collect()
    }

    fn remove(&mut self, digests: &[Digest]) {
        if digests.is_empty() {
            return;
        }

        for digest in digests {
            if let Some(entry) = self.entries.remove(digest) {
                self.bytes -= entry.statement.size();
            }
        }
        self.evaluate();
    }

    /// Adds the statements that fit, and returns whether there were any.
    fn insert(&mut self, statements: Vec<(Digest, Statement)>, accepted_ms: u64) -> bool {
        if self.bytes > MAX_ROUTINE_BYTES {
            // Invalid statements are dropped when space is short: an expelled node can have signed any number.
            let invalid = self.entries.extract_if(.., |digest, _| !self.valid.contains(digest));
            self.bytes -= invalid.map(|(_, entry)| entry.statement.size()).sum::<usize>();
        }

        // A summary fits into a full ledger if it frees enough.
        let replaced: BTreeSet<Digest> = statements
            .iter()
            .flat_map(|(_, one)| match &one.body {
                Body::Barrier(summary) if summary.is_summary() => self.replaced_by(summary),
                Body::Barrier(_) | Body::Join(_) | Body::Key(_) => Vec::new(),
            })
            .collect();
        let freed: usize = replaced.iter().filter_map(|digest| Some(self.entry(digest)?.statement.size())).sum();

        let before = self.entries.len();
        for (digest, statement) in statements {
            let limit = if matches!(statement.body, Body::Join(_)) { MAX_ROUTINE_BYTES } else { MAX_LEDGER_BYTES };
            let bytes = self.bytes + statement.size();
            if bytes <= limit + freed {
                self.bytes = bytes;
                self.entries.insert(digest, Entry { statement, accepted_ms, witnessed_ms: BTreeMap::new() });
            }
        }

        let added = self.entries.len() > before;
        if added {
            self.evaluate();
        }
        added
    }

    /// Recomputes the derived state: the valid statements, the latest joins, the expulsions, the basis and the target.
    fn evaluate(&mut self) {
        self.valid = verdict::valid(&self.bodies());
        let mut joins: Vec<(u64, Digest, NodeId)> = Vec::new();
        for (digest, statement) in self.statements() {
            if let Body::Join(join) = &statement.body {
                joins.push((statement.generation(), digest, join.node.clone()));
            }
        }
        // Sorted by generation, so that the latest join of each identity is the one that stays in the map.
        joins.sort_unstable();
        self.joined = joins.into_iter().map(|(_, digest, node)| (node, digest)).collect();

        let mut expulsions: Vec<_> = self.barriers().flat_map(|(_, barrier)| barrier.expels.clone()).collect();
        expulsions.sort_by_key(|one| one.at);
        self.expelled_ids = expulsions.iter().map(|one| one.node_id.clone()).collect();
        // An identity without a join gets no tunnel in any case, so a full list leaves those out first.
        self.expelled = Expelled::latest(expulsions, |one| self.joined.contains_key(&one.node_id));

        let rekeying: Vec<Digest> = self.rekeying().map(|(digest, _)| digest).collect();
        let parts = rekeying.iter().map(|digest| &digest.0[..]);
        self.basis = if rekeying.is_empty() { None } else { Some(Digest::of(parts)) };
        let basis = self.basis();
        let current = self.new_keys().filter(|(_, new)| new.basis == basis);
        self.target = current.max_by_key(|(digest, new)| (new.number, &new.key, *digest)).map(|(digest, _)| digest);
    }

    fn bodies(&self) -> Bodies<'_> {
        self.entries.iter().map(|(digest, entry)| (*digest, &entry.statement.body)).collect()
    }

    fn body(&self, digest: &Digest) -> Option<&Body> {
        self.entries.get(digest).map(|entry| &entry.statement.body)
    }

    /// All entries, invalid ones included.
    pub fn entries(&self) -> impl Iterator<Item = (&Digest, &Entry)> {
        self.entries.iter()
    }

    /// The entry with this digest, even if it is invalid.
    pub fn entry(&self, digest: &Digest) -> Option<&Entry> {
        self.entries.get(digest)
    }

    /// The barrier with this digest, even if it is invalid.
    pub fn barrier(&self, digest: &Digest) -> Option<&Barrier> {
        if let Some(Body::Barrier(barrier)) = self.body(digest) { Some(barrier) } else { None }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_valid(&self, digest: &Digest) -> bool {
        self.valid.contains(digest)
    }

    pub fn valid(&self) -> &BTreeSet<Digest> {
        &self.valid
    }

    pub fn statements(&self) -> impl Iterator<Item = (Digest, &Statement)> {
        self.valid.iter().filter_map(|digest| Some((*digest, &self.entries.get(digest)?.statement)))
    }

    pub fn joins(&self) -> impl Iterator<Item = &Join> {
        self.statements().filter_map(|(_, one)| if let Body::Join(join) = &one.body { Some(join) } else { None })
    }

    /// The valid barriers.
    pub fn barriers(&self) -> impl Iterator<Item = (Digest, &Barrier)> {
        self.valid.iter().filter_map(|digest| Some((*digest, self.barrier(digest)?)))
    }

    /// The valid barriers that require a new key.
    pub fn rekeying(&self) -> impl Iterator<Item = (Digest, &Barrier)> {
        self.barriers().filter(|(_, barrier)| barrier.rekeys())
    }

    fn summaries(&self) -> impl Iterator<Item = (Digest, &Barrier)> {
        self.barriers().filter(|(_, barrier)| barrier.is_summary())
    }

    /// Whether the statement is valid, or a summary has replaced it.
    fn is_accepted(&self, digest: &Digest) -> bool {
        self.is_valid(digest) || self.summaries().any(|(_, summary)| summary.accepts.contains(digest))
    }

    /// The last barrier of each author that omits `node`, summaries aside.
    pub(super) fn omitting(&self, node: &NodeId) -> Vec<Digest> {
        let mut all: Vec<_> = self.barriers().filter(|(_, one)| one.omits(node) && !one.is_summary()).collect();
        all.sort_by_key(|(_, one)| (&one.author, std::cmp::Reverse(one.at_ms)));
        all.dedup_by_key(|(_, one)| &one.author);
        all.into_iter().map(|(digest, _)| digest).collect()
    }

    /// The barriers after which `key` was chosen.
    pub(super) fn before_key(&self, key: &KeyId) -> BTreeSet<Digest> {
        verdict::known_to(&self.bodies(), self.new_keys().map(|(_, new)| new).filter(|new| new.key == *key))
    }

    pub(super) fn new_keys(&self) -> impl Iterator<Item = (Digest, &NewKey)> {
        self.statements().filter_map(|(at, one)| if let Body::Key(new) = &one.body { Some((at, new)) } else { None })
    }

    /// The digest of all valid rekeying barriers.
    pub fn basis(&self) -> Digest {
        self.basis.unwrap_or_else(|| Digest::of([]))
    }

    /// Whether there is a valid rekeying barrier. Without one, no key is superseded.
    pub fn is_rekeyed(&self) -> bool {
        self.basis.is_some()
    }

    /// The rekeying barriers that have no successor.
    pub fn latest(&self) -> BTreeSet<Digest> {
        let earlier: BTreeSet<&Digest> = self.rekeying().flat_map(|(_, barrier)| &barrier.after).collect();
        self.rekeying().map(|(digest, _)| digest).filter(|digest| !earlier.contains(digest)).collect()
    }

    pub fn next_number(&self) -> u64 {
        self.new_keys().map(|(_, new)| new.number.saturating_add(1)).max().unwrap_or(1)
    }

    /// The statement of the target key; `None` if no key was chosen with knowledge of all rekeying barriers.
    pub fn target(&self) -> Option<(Digest, &NewKey)> {
        let digest = self.target?;
        if let Some(Body::Key(new)) = self.body(&digest) { Some((digest, new)) } else { None }
    }

    /// The keys that any statement names, even an invalid one.
    pub fn keys(&self) -> BTreeSet<&KeyId> {
        let keys = self.entries.values().flat_map(|entry| match &entry.statement.body {
            Body::Join(Join { key, .. }) | Body::Key(NewKey { key, .. }) => vec![key],
            Body::Barrier(barrier) => barrier.exposes.iter().collect(),
        });
        keys.collect()
    }

    /// The keys that valid statements bind to this cluster.
    fn lineage(&self) -> impl Iterator<Item = &KeyId> {
        let keys = self.statements().flat_map(|(_, one)| match &one.body {
            Body::Join(join) => [Some(&join.key), None],
            Body::Barrier(barrier) => [Some(&barrier.origin), None],
            Body::Key(new) => [Some(&new.key), Some(&new.origin)],
        });
        keys.flatten()
    }

    /// The first key of the cluster; `None` until there is a barrier or a key statement.
    pub fn origin(&self) -> Option<&KeyId> {
        let origins = self.statements().filter_map(|(digest, one)| match &one.body {
            Body::Barrier(Barrier { origin, .. }) | Body::Key(NewKey { origin, .. }) => {
                Some((self.entries.get(&digest)?.accepted_ms, origin))
            }
            Body::Join(_) => None,
        });
        origins.min().map(|(_, origin)| origin)
    }

    /// The rekeying barriers that supersede `key`: those that it was not chosen after.
    pub fn superseding(&self, key: &KeyId) -> Vec<&Barrier> {
        if !self.is_rekeyed() {
            return Vec::new();
        }
        let before = self.before_key(key);
        self.rekeying().filter(|(digest, _)| !before.contains(digest)).map(|(_, barrier)| barrier).collect()
    }

    /// Whether `key` is a superseded key of this node's own history. That excludes a key of the other side of a
    /// dispute, which was chosen after a barrier that is invalid here.
    pub fn has_retired(&self, key: &KeyId) -> bool {
        let is_ours =
            self.new_keys().any(|(_, new)| new.key == *key && new.after.iter().all(|one| self.is_accepted(one)))
                || self.summaries().any(|(_, summary)| summary.exposes.contains(key));
        (is_ours || self.origin() == Some(key)) && !self.superseding(key).is_empty()
    }

    /// The names of the expelled nodes that may know `key`: it predates their expulsion, or they have joined with it.
    /// A summary contributes only its last expulsion.
    pub fn exposed_to(&self, key: &KeyId) -> BTreeSet<&str> {
        let mut names: BTreeSet<&str> = self.leaks(key).map(|join| join.name.as_str()).collect();
        for barrier in self.superseding(key) {
            if let Some(name) = barrier.expelled_name() {
                names.insert(name.as_str());
            } else if let Some(last) = barrier.expels.iter().max_by_key(|one| one.at) {
                names.insert(last.name.as_str());
            }
        }
        names
    }

    /// The joins which prove that an expelled identity holds `key`.
    pub fn leaks(&self, key: &KeyId) -> impl Iterator<Item = &Join> {
        self.joins().filter(move |join| join.key == *key && self.expelled_ids.contains(&join.node))
    }

    /// The ids of all expelled identities.
    pub(super) fn expelled_ids(&self) -> &BTreeSet<NodeId> {
        &self.expelled_ids
    }

    /// The expelled identities, in the order of their expulsion, as far as they fit into the list.
    pub fn expelled(&self) -> &Expelled {
        &self.expelled
    }

    pub fn is_expelled(&self, node: &NodeId) -> bool {
        self.expelled_ids.contains(node)
    }

    /// The latest join of an identity, even if it was expelled.
    pub fn join_of(&self, node: &NodeId) -> Option<&Join> {
        if let Some(Body::Join(join)) = self.body(self.joined.get(node)?) { Some(join) } else { None }
    }

    /// The statement of the latest join of an identity.
    pub fn statement_of(&self, node: &NodeId) -> Option<&Statement> {
        self.entries.get(self.joined.get(node)?).map(|entry| &entry.statement)
    }

    /// The latest join of each identity, expelled ones included.
    pub fn identities(&self) -> impl Iterator<Item = &Join> {
        self.joined.keys().filter_map(|node| self.join_of(node))
    }

    /// Whether this identity has joined, and was not expelled.
    pub fn is_member(&self, node: &NodeId) -> bool {
        self.joined.contains_key(node) && !self.expelled_ids.contains(node)
    }

    /// The latest join of each member, except for the dormant ones.
    pub fn members(&self) -> impl Iterator<Item = &Join> {
        self.identities().filter(|join| !self.expelled_ids.contains(&join.node) && !self.dormant.contains(&join.node))
    }

    /// The member that has this WireGuard key; `None` if an expelled node has the same key, since that node could
    /// impersonate the member.
    pub fn member_with(&self, wireguard: WgKey) -> Option<&Join> {
        if self.expelled.iter().any(|one| one.key == wireguard) {
            return None;
        }
        self.identities().find(|join| join.wireguard == wireguard && self.is_member(&join.node))
    }

    /// The joins of the identities that have no valid one, because a barrier omits them.
    pub fn omitted(&self) -> impl Iterator<Item = &Join> {
        self.entries.values().filter_map(|entry| match &entry.statement.body {
            Body::Join(join) if !self.joined.contains_key(&join.node) => Some(join),
            Body::Join(_) | Body::Barrier(_) | Body::Key(_) => None,
        })
    }

    /// The barrier that excludes `node`, which holds `key`: the first that expels it, or else the first that omits it.
    pub fn excluding(&self, node: &NodeId, key: &KeyId) -> Option<&Barrier> {
        let expelling = self.barriers().map(|(_, barrier)| barrier).filter(|barrier| barrier.expels(node));
        expelling.min_by_key(|barrier| barrier.at_ms).or_else(|| self.first_omitting(node, key))
    }

    /// The first barrier that supersedes `key` and omits `node`.
    fn first_omitting(&self, node: &NodeId, key: &KeyId) -> Option<&Barrier> {
        // The statement of `key` may be invalid here, but valid in the ledger of `node`. In that ledger a barrier that
        // precedes the key does not exclude `node`, so any other barrier is preferred.
        let bodies = self.bodies();
        let named = bodies.values().filter_map(|body| if let Body::Key(new) = body { Some(new) } else { None });
        let before = verdict::known_to(&bodies, named.filter(|new| new.key == *key));
        let is_before = |barrier: &Barrier| before.iter().any(|digest| self.barrier(digest) == Some(barrier));

        let omitting = self.superseding(key).into_iter().filter(|barrier| barrier.omits(node));
        omitting.min_by_key(|barrier| (is_before(barrier), barrier.at_ms))
    }

    /// `barrier` and the statements that its validity depends on. They prove to a node that it is excluded, and reveal
    /// no change that is later than both `barrier` and the last summary. The proof extends to the keys that the node
    /// holds (`held`), which may be later than `barrier` or concurrent with it: a new node recognizes its cluster only
    /// by its key.
    pub fn proof(&self, barrier: &Barrier, held: &BTreeSet<&KeyId>) -> Vec<Statement> {
        let held: Vec<&NewKey> = self.new_keys().map(|(_, new)| new).filter(|new| held.contains(&new.key)).collect();
        // The history has gaps, which only the summaries and their restated keys close.
        let summaries: BTreeSet<Digest> = self.summaries().map(|(digest, _)| digest).collect();
        let restated =
            self.new_keys().filter(|(_, new)| summaries.contains(&new.basis)).flat_map(|(_, new)| &new.after);
        let mut latest = barrier.after.clone();
        latest.extend(restated);
        latest.extend(held.iter().flat_map(|new| &new.after));
        let before = verdict::history(&self.bodies(), &latest);

        let earlier = before.iter().filter_map(|digest| self.barrier(digest));
        let mut known: BTreeSet<&NodeId> = BTreeSet::new();
        for included in earlier.chain([barrier]) {
            known.extend(&included.knows);
            known.extend(included.authorities());
        }

        let is_summarized = |digest: &Digest| !self.is_valid(digest) && self.is_accepted(digest);
        let needed = self.statements().filter(|(digest, one)| match &one.body {
            Body::Join(join) => known.contains(&join.node) || held.iter().any(|new| new.author == join.node),
            Body::Barrier(other) => other == barrier || before.contains(digest),
            Body::Key(new) => new.after.iter().all(|earlier| before.contains(earlier) || is_summarized(earlier)),
        });
        needed.map(|(_, one)| one.clone()).collect()
    }
}
