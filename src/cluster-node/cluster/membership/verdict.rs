//! Decides which statements are valid. The result depends only on the set of statements, not on their order.
//!
//! - A join is valid if its key was chosen after every barrier that omits the identity.
//! - A barrier or a new key is valid if its author has a valid join, and every barrier that expels the author lists the
//!   statement in `accepts`.
//! - A barrier must come after the barriers that omit its author. Otherwise the author signed it before it was
//!   admitted: in another cluster, or while it was left out.
//! - A barrier that upholds an expulsion is invalid if another barrier, unknown to its author, had excluded the
//!   original signer before the witness accepted that expulsion.
//!
//! Barriers can invalidate each other, so [`valid`] computes a fixed point: it alternates between the statements that
//! may be valid and those that must be.

use std::collections::{BTreeMap, BTreeSet};

use super::secret::KeyId;
use super::statement::{Barrier, Body, Digest, Join, NewKey};
use mesh::NodeId;

/// The bodies of statements, by digest.
pub(super) type Bodies<'a> = BTreeMap<Digest, &'a Body>;

/// The trust anchors for the statements of another node. Any host can sign a join with a key of its own, and a member
/// may have signed statements in another cluster.
#[derive(Clone, Debug)]
pub struct Anchors {
    /// The keys of this cluster. A key statement that names one of them makes its other key an anchor, too.
    pub keys: BTreeSet<KeyId>,
    /// If the sender is not a member: the only keys that admit an identity which no barrier lists.
    pub open: Option<BTreeSet<KeyId>>,
}

/// The digests of the valid statements among `bodies`.
pub(super) fn valid(bodies: &Bodies<'_>) -> BTreeSet<Digest> {
    let mut bodies = bodies.clone();
    loop {
        // The more barriers are assumed valid, the fewer statements are supported. So assuming only the `certain` ones
        // gives an upper bound, and assuming that upper bound gives the next lower bound.
        let mut certain = BTreeSet::new();
        let possible = loop {
            let possible = supported(&bodies, &certain, None);
            let next = supported(&bodies, &possible, None);
            if next == certain || next == possible {
                certain = next;
                break possible;
            }
            certain = next;
        };

        // The undecided barriers invalidate each other in a cycle. Every node breaks it by dropping the latest one.
        let undecided =
            possible.difference(&certain).filter_map(|digest| Some((barrier(&bodies, digest)?.at_ms, digest)));
        match undecided.max() {
            Some((_, digest)) => bodies.remove(digest),
            None => return certain,
        };
    }
}

/// The statements that would be valid if exactly the barriers in `assumed_valid` were. With `anchors`, a statement
/// outside `assumed_valid` must also chain to an anchor.
pub(super) fn supported(
    bodies: &Bodies<'_>,
    assumed_valid: &BTreeSet<Digest>,
    anchors: Option<&Anchors>,
) -> BTreeSet<Digest> {
    let mut support = Support { anchors: anchors.cloned(), ..Support::empty(bodies) };
    for (digest, barrier) in assumed_valid.iter().filter_map(|digest| Some((*digest, barrier(bodies, digest)?))) {
        support.barriers.push((digest, barrier));
        for one in &barrier.expels {
            support.expelling.entry(&one.node_id).or_default().push((digest, barrier));
        }
    }

    let mut supported = BTreeSet::new();
    let mut pending: Vec<(&Digest, &&Body)> = bodies.iter().collect();
    loop {
        let before = pending.len();
        pending.retain(|(digest, body)| {
            let is_supported = support.admit(digest, body, assumed_valid.contains(digest));
            if is_supported {
                supported.insert(**digest);
            }
            !is_supported
        });
        if pending.len() == before {
            return supported;
        }
    }
}

/// The statements that a member has signed in another cluster with the same first key. Such a statement comes after
/// one of the `refused` barriers, and that barrier either omits the statement's author or has the same author.
pub(super) fn foreign_statements(bodies: &Bodies<'_>, refused: &BTreeSet<Digest>) -> BTreeSet<Digest> {
    let refused: Vec<_> = refused.iter().filter_map(|digest| Some((digest, barrier(bodies, digest)?))).collect();
    let mut foreign = BTreeSet::new();
    for (digest, body) in bodies {
        let (Body::Barrier(Barrier { author, after, .. }) | Body::Key(NewKey { author, after, .. })) = *body else {
            continue;
        };
        let omitting: BTreeSet<Digest> = refused
            .iter()
            .filter(|(_, one)| one.omits(author) || one.author == *author)
            .map(|(digest, _)| **digest)
            .collect();
        if !omitting.is_empty() && !history(bodies, after).is_disjoint(&omitting) {
            foreign.insert(*digest);
        }
    }
    foreign
}

/// The barriers in `latest`, and all their predecessors.
pub(super) fn history(bodies: &Bodies<'_>, latest: &BTreeSet<Digest>) -> BTreeSet<Digest> {
    history_without(bodies, latest, &BTreeSet::new())
}

/// The barriers that the authors of these keys had accepted.
pub(super) fn known_to<'a>(bodies: &Bodies<'_>, keys: impl Iterator<Item = &'a NewKey>) -> BTreeSet<Digest> {
    keys.flat_map(|new| history_without(bodies, &new.after, &new.lacks)).collect()
}

/// Like [`history`], but the walk stops at the barriers in `lacks`.
fn history_without(bodies: &Bodies<'_>, latest: &BTreeSet<Digest>, lacks: &BTreeSet<Digest>) -> BTreeSet<Digest> {
    let mut all = BTreeSet::new();
    let mut open = Vec::from_iter(latest);
    while let Some(digest) = open.pop() {
        if let Some(barrier) = barrier(bodies, digest)
            && !lacks.contains(digest)
            && all.insert(*digest)
        {
            open.extend(&barrier.after);
        }
    }
    all
}

fn barrier<'a>(bodies: &Bodies<'a>, digest: &Digest) -> Option<&'a Barrier> {
    if let Some(Body::Barrier(barrier)) = bodies.get(digest) { Some(barrier) } else { None }
}

/// The facts established by the statements that are supported so far.
struct Support<'a> {
    bodies: &'a Bodies<'a>,
    barriers: Vec<(Digest, &'a Barrier)>,
    /// The same barriers, by the identities that they expel.
    expelling: BTreeMap<&'a NodeId, Vec<(Digest, &'a Barrier)>>,
    anchors: Option<Anchors>,
    /// The identities that a supported barrier lists. It is filled only if there are anchors.
    known: BTreeSet<&'a NodeId>,
    joined: BTreeSet<&'a NodeId>,
    /// For each key, the statements that name it.
    chosen: BTreeMap<&'a KeyId, Vec<&'a NewKey>>,
}

impl<'a> Support<'a> {
    fn empty(bodies: &'a Bodies<'a>) -> Support<'a> {
        Support {
            bodies,
            barriers: Vec::new(),
            expelling: BTreeMap::new(),
            anchors: None,
            known: BTreeSet::new(),
            joined: BTreeSet::new(),
            chosen: BTreeMap::new(),
        }
    }

    /// Whether the statement is supported. If so, its facts are recorded for the next statements.
    fn admit(&mut self, digest: &Digest, body: &'a Body, is_assumed_valid: bool) -> bool {
        if !is_assumed_valid && !self.is_anchored(body) {
            return false;
        }

        match body {
            Body::Join(join) if self.is_key_late_enough(join) => {
                self.joined.insert(&join.node);
            }
            Body::Barrier(barrier)
                if barrier.authorities().all(|node| self.may_sign(node, digest))
                    && !self.is_late(digest, barrier)
                    && self.follows_admission(digest, barrier) =>
            {
                if self.anchors.is_some() {
                    self.known.extend(&barrier.knows);
                }
            }
            Body::Key(new) if self.may_sign(&new.author, digest) => {
                self.chosen.entry(&new.key).or_default().push(new);
                if !is_assumed_valid && let Some(anchors) = &mut self.anchors {
                    anchors.keys.extend([new.key.clone(), new.origin.clone()]);
                    if let Some(open) = &mut anchors.open {
                        open.insert(new.key.clone());
                    }
                }
            }
            Body::Join(_) | Body::Barrier(_) | Body::Key(_) => return false,
        }
        true
    }

    /// Whether the statement names a trusted key. Without anchors, every statement is accepted.
    fn is_anchored(&self, body: &Body) -> bool {
        let Some(Anchors { keys, open }) = &self.anchors else { return true };
        match body {
            Body::Join(join) => {
                let is_open = open.as_ref().is_none_or(|open| open.contains(&join.key));
                keys.contains(&join.key) && (is_open || self.known.contains(&join.node))
            }
            Body::Barrier(barrier) => keys.contains(&barrier.origin),
            Body::Key(new) => keys.contains(&new.origin) || keys.contains(&new.key),
        }
    }

    /// Whether the key of this join was chosen after every barrier that omits its identity.
    fn is_key_late_enough(&self, join: &Join) -> bool {
        let mut omitting = self.barriers.iter().filter(|(_, barrier)| barrier.omits(&join.node)).peekable();
        if omitting.peek().is_none() {
            return true;
        }
        let Some(keys) = self.chosen.get(&join.key) else { return false };
        let before = known_to(self.bodies, keys.iter().copied());
        omitting.all(|(digest, _)| before.contains(digest))
    }

    /// Whether `signed` comes after every barrier that omits its author.
    fn follows_admission(&self, digest: &Digest, signed: &Barrier) -> bool {
        if !self.barriers.iter().any(|(_, other)| other.omits(&signed.author)) {
            return true;
        }

        let author = &signed.author;
        if self.covers_omissions(&signed.after, author)
            || self.covers_omissions(&history(self.bodies, &signed.after), author)
        {
            return true;
        }

        // A barrier stays valid once a member has chosen a key after both. That bridges the gaps behind a barrier of
        // version 0.1.0, and keeps the verdict equal to that of nodes of that version, which do not check a barrier
        // against its author's admission.
        self.chosen.values().flatten().any(|new| {
            let before = history_without(self.bodies, &new.after, &new.lacks);
            before.contains(digest) && self.covers_omissions(&before, author)
        })
    }

    /// Whether the history `before` has every barrier that omits `node`. Summaries leave gaps in a history, so an
    /// author's last barrier stands for its earlier ones.
    fn covers_omissions(&self, before: &BTreeSet<Digest>, node: &NodeId) -> bool {
        let mut last: BTreeMap<&NodeId, u64> = BTreeMap::new();
        for one in before.iter().filter_map(|one| barrier(self.bodies, one)).filter(|one| one.omits(node)) {
            let latest_ms = last.entry(&one.author).or_default();
            *latest_ms = one.at_ms.max(*latest_ms);
        }

        let mut omitting = self.barriers.iter().filter(|(_, other)| other.omits(node));
        omitting.all(|(_, other)| last.get(&other.author).is_some_and(|at_ms| other.at_ms <= *at_ms))
    }

    /// Whether `barrier` upholds an expulsion whose signer was already excluded. Only barriers unknown to its author
    /// are checked here: the author has checked the others.
    fn is_late(&self, digest: &Digest, barrier: &Barrier) -> bool {
        if barrier.upholds.is_empty() {
            return false;
        }
        let before = history_without(self.bodies, &barrier.after, &barrier.lacks);
        let mut unknown = self.barriers.iter().filter(|(other, _)| other != digest && !before.contains(other));
        unknown.any(|(_, other)| barrier.upholds.iter().any(|(node, at_ms)| other.excludes_at(node, *at_ms)))
    }

    /// Whether `node` is authorized to sign the statement `digest`.
    fn may_sign(&self, node: &NodeId, digest: &Digest) -> bool {
        let allows = |(id, barrier): &(Digest, &Barrier)| id == digest || barrier.accepts.contains(digest);
        self.joined.contains(node) && self.expelling.get(node).into_iter().flatten().all(allows)
    }
}
