//! Two machines with one identity: decides which of them is the copy.

use std::collections::BTreeMap;

use crate::member::{LocalNode, Member, Original, Refusal, Status};
use mesh::Record;

/// The living member that has this node's identity and takes precedence over this node, which is then the copy; `None`
/// if there is no such member.
///
/// A settled node takes precedence over one that is not. A node is settled under one name, so a copy with another name
/// is not settled, unless it started where it could not reach the original. If both or neither are settled, the one
/// that had the identity first wins. The copy then stops being settled.
pub(super) fn original(members: &[Member], refused: &BTreeMap<String, Refusal>, local: &LocalNode) -> Option<Original> {
    let has_own_identity = |name: &str| matches!(refused.get(name), Some(Refusal::Own { .. }));
    let (member, _) =
        duplicates(members, has_own_identity, local).find(|(_, record)| precedes(record, &local.record))?;
    Some(Original { name: member.name.clone(), addr: member.addr.to_canonical() })
}

/// Whether the node with the record `other` takes precedence over the one with `own`.
fn precedes(other: &Record, own: &Record) -> bool {
    let both_announce_first = own.first.is_some() && other.first.is_some();
    // The smaller key wins: a settled node first, then the one that had the identity earlier, then the smaller name.
    let order = |record: &Record| (!record.settled, record.origin(both_announce_first), record.name.clone());
    order(other) < order(own)
}

/// The living members whose valid record has this node's identity. `has_own_identity` returns whether a member was
/// refused for having that identity. A member that only has this node's WireGuard key is left out: that key is public.
pub(super) fn duplicates<'a>(
    members: &'a [Member],
    has_own_identity: impl Fn(&str) -> bool,
    local: &LocalNode,
) -> impl Iterator<Item = (&'a Member, Record)> {
    let alive = members.iter().filter(move |member| member.status == Status::Alive && has_own_identity(&member.name));
    let records =
        alive.filter_map(|member| Some((member, Record::decode(&member.name, &member.tags, &local.keyring).ok()?)));
    records.filter(|(_, record)| record.node_id == local.record.node_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample_members::{identity, local, member, record};
    use crate::{DuplicateTracker, Roster};
    use base::Time;
    use mesh::Psk;
    use mesh::peers::{Observed, ObservedPeer};

    #[test]
    fn the_highest_generation_of_the_copies_is_returned_once_when_the_last_has_left() {
        let own = identity(1);
        let other = identity(2);
        let copy = |name, generation| member(&Record { generation, ..record(&own, name) }, &own);
        let gone = Member { status: Status::Left, ..copy("b", 9) };
        let mut with_own_key = record(&other, "c");
        with_own_key.key = own.wireguard_key();
        with_own_key.generation = u64::MAX;
        let thief = member(&with_own_key, &other);

        let mut copies = DuplicateTracker::default();
        let mut roster = Roster::new(local());
        let mut follow = |members: Vec<Member>| {
            roster.update(&members, Time::ZERO);
            copies.follow(&members, &roster, &local())
        };
        assert_eq!(follow(vec![]), None);
        assert_eq!(follow(vec![copy("a", 7), copy("b", 9)]), None);
        assert_eq!(follow(vec![copy("a", 8), gone.clone(), thief.clone()]), None);
        assert_eq!(follow(vec![gone.clone(), thief]), Some(9));
        assert_eq!(follow(vec![gone]), None);
    }

    #[test]
    fn only_a_settled_node_exceeds_a_newer_unsettled_copy_at_once() {
        let own = identity(1);
        let of = |generation, settled| Record { generation, settled, ..record(&own, "node1") };
        let copy = |generation, settled| member(&Record { name: "b".to_owned(), ..of(generation, settled) }, &own);

        // Each row has this node's record, the copy's, and the generation to exceed. A record is (generation, settled).
        for (node, copy, outdone) in [
            (of(10, true), copy(11, false), Some(11)),
            (of(10, true), copy(9, false), None),
            (of(10, true), copy(11, true), None),
            (of(10, false), copy(11, false), None),
        ] {
            let local = LocalNode { record: node, ..local() };
            let mut roster = Roster::new(local.clone());
            let members = [copy];
            roster.update(&members, Time::ZERO);
            assert_eq!(DuplicateTracker::default().follow(&members, &roster, &local), outdone, "{local:?}");
        }
    }

    #[test]
    fn the_node_that_had_the_identity_first_is_the_original_whatever_the_age_of_its_record() {
        let own = identity(1);
        let of = |name: &str, generation, first| Record { generation, first, settled: true, ..record(&own, name) };
        // The current and the first generation of this node and of the other, and whether this node is the copy.
        for (node, twin, is_copy) in [
            ((30, Some(10)), (20, Some(15)), false),
            ((20, Some(15)), (30, Some(10)), true),
            // One of them is of an older version, which compares the present records.
            ((30, Some(10)), (20, None), true),
            ((20, None), (30, Some(10)), false),
        ] {
            let local = LocalNode { record: of("b", node.0, node.1), ..local() };
            let twin = of("a", twin.0, twin.1);
            let mut member = member(&twin, &own);
            let mut tags = (*member.tags).clone();
            twin.add_first(&mut tags);
            member.tags = tags.into();

            let mut roster = Roster::new(local);
            roster.update(&[member], Time::from_secs(1));
            assert_eq!(roster.original().is_some(), is_copy, "{node:?} {twin:?}");
        }
    }

    #[test]
    fn a_copy_drops_the_peers_that_it_inherited_from_the_device() {
        let own = identity(1);
        let of = |name: &str, generation, settled| Record { generation, settled, ..record(&own, name) };
        let other = record(&identity(2), "node2");
        let peer = ObservedPeer {
            key: other.key,
            endpoint: None,
            allowed: vec![(other.address.into(), 32)],
            keepalive: 25,
            psk: Psk::none(),
            handshake: None,
            rx: 0,
            tx: 0,
        };

        let mut roster = Roster::new(LocalNode { record: of("b", 20, false), ..local() });
        roster.inherit(&Observed { peers: vec![peer], ..Observed::default() });
        assert!(roster.awaits(&other.key));

        roster.update(&[member(&of("a", 10, true), &own)], Time::from_secs(1));
        assert!(roster.original().is_some());
        assert!(!roster.awaits(&other.key));
    }

    #[test]
    fn a_copy_has_no_peers_while_the_original_answers() {
        let own = identity(1);
        let of = |name: &str, generation, settled| Record { generation, settled, ..record(&own, name) };
        let other = member(&record(&identity(2), "node2"), &identity(2));

        // (this node, the other node with its identity, whether this node is the copy)
        for (node, twin, is_copy) in [
            (of("b", 20, false), of("a", 10, true), true),
            (of("a", 10, true), of("b", 20, false), false),
            (of("b", 20, false), of("a", 10, false), true),
            (of("a", 10, false), of("b", 20, false), false),
            (of("b", 20, true), of("a", 10, true), true),
            (of("a", 10, true), of("b", 20, true), false),
        ] {
            let mut roster = Roster::new(LocalNode { record: node.clone(), ..local() });
            let mut members = vec![other.clone()];
            members.push(member(&twin, &own));
            let messages: Vec<String> =
                roster.update(&members, Time::from_secs(1)).iter().map(ToString::to_string).collect();

            let (expected_original, expected_peers) = if is_copy { (Some(&*twin.name), 0) } else { (None, 1) };
            assert_eq!(roster.original().map(|original| &*original.name), expected_original, "{node:?}");
            assert_eq!(roster.desired(25).len(), expected_peers, "{node:?}");
            assert_eq!(
                messages.iter().any(|line| line.starts_with("unable to have tunnels: this node has the identity of a")),
                is_copy
            );
            assert_eq!(roster.update(&members, Time::from_secs(2)), []);

            // The original has left, or has another name.
            members[1].status = Status::Left;
            roster.update(&members, Time::from_secs(3));
            assert_eq!(roster.original(), None);
            assert_eq!(roster.desired(25).len(), 1);
        }
    }
}
