//! Chooses new addresses after a conflict: if several nodes claim one address, one keeps it, and the others move to
//! different ones.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use mesh::address::{MAX_ATTEMPTS, address, next};
use mesh::{NodeId, Subnet};

/// Another node that claims this node's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rival {
    pub node_id: NodeId,
    /// Whether it is settled at this address.
    pub settled: bool,
}

/// The addresses that the node `own` must avoid after it has lost the address `lost` to one of `rivals`. These are the
/// addresses that other nodes have (`held`), and the addresses to which the other losers with a smaller id now move.
/// All losers compute the moves in the same order, so no two of them move to the same address.
pub fn taken(
    own: &NodeId,
    lost: Ipv4Addr,
    rivals: &[Rival],
    held: impl IntoIterator<Item = Ipv4Addr>,
    subnet: Subnet,
) -> BTreeSet<Ipv4Addr> {
    let mut taken: BTreeSet<Ipv4Addr> = held.into_iter().chain([lost]).collect();
    let mut order: Vec<&Rival> = rivals.iter().collect();
    order.sort_by_key(|rival| (!rival.settled, &rival.node_id));
    // The first node keeps the address, and settled nodes do not move.
    for rival in order.into_iter().skip(1).filter(|rival| !rival.settled && rival.node_id < *own) {
        // Finds the attempt that gave the rival the lost address. Its next address follows from that attempt.
        let attempt = (0..).take(MAX_ATTEMPTS).find(|attempt| address(&rival.node_id, subnet, *attempt) == lost);
        if let Some(attempt) = attempt
            && let Some((_, new_address)) = next(&rival.node_id, subnet, attempt, &taken)
        {
            taken.insert(new_address);
        }
    }
    taken
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;

    use crate::sample_members::{keyring, local, member};
    use crate::{LocalNode, Roster};
    use base::Time;
    use mesh::address::{address, next};
    use mesh::{Identity, Record, Subnet};

    struct Node {
        identity: Identity,
        record: Record,
        attempt: u32,
        roster: Roster,
    }

    impl Node {
        fn new(seed: u32, subnet: Subnet) -> Node {
            let mut bytes = [0x61; 32];
            bytes[..4].copy_from_slice(&seed.to_be_bytes());
            let identity = Identity::from_seed(&bytes);
            let record = Record {
                node_id: identity.node_id().clone(),
                name: format!("node{seed}"),
                key: identity.wireguard_key(),
                address: address(identity.node_id(), subnet, 0),
                keys: keyring().fingerprints(),
                ..local().record
            };
            let roster = Roster::new(LocalNode { record: record.clone(), subnet, ..local() });
            Node { identity, record, attempt: 0, roster }
        }
    }

    /// Each node sees all others, and moves if it has lost its address. Returns whether any node has moved.
    fn move_losers(nodes: &mut [Node], subnet: Subnet) -> bool {
        let members: Vec<_> = nodes.iter().map(|node| member(&node.record, &node.identity)).collect();
        let mut moved = false;
        for node in nodes {
            node.roster.update(&members, Time::ZERO);
            let Some(taken) = node.roster.lost() else { continue };
            moved = true;
            let free = next(&node.record.node_id, subnet, node.attempt, &taken);
            (node.attempt, node.record.address) = free.expect("an address");
            node.record.generation += 1;
            node.roster.renew(LocalNode { record: node.record.clone(), subnet, ..local() });
        }
        moved
    }

    fn addresses(nodes: &[Node]) -> Vec<Ipv4Addr> {
        nodes.iter().map(|node| node.record.address).collect()
    }

    #[test]
    fn three_nodes_with_one_address_resolve_the_conflict_in_one_round() {
        let subnet: Subnet = "10.99.0.0/27".parse().unwrap();
        let mut by_address: BTreeMap<Ipv4Addr, Vec<u32>> = BTreeMap::new();
        let mut contests = 0;

        for seed in 0..80 {
            let at = Node::new(seed, subnet).record.address;
            let same = by_address.entry(at).or_default();
            same.push(seed);
            if same.len() < 3 {
                continue;
            }

            let mut nodes: Vec<Node> = std::mem::take(same).into_iter().map(|seed| Node::new(seed, subnet)).collect();
            assert!(move_losers(&mut nodes, subnet), "{:?}", addresses(&nodes));
            assert!(!move_losers(&mut nodes, subnet), "{:?}", addresses(&nodes));
            let first = nodes.iter().min_by_key(|node| node.record.node_id.clone()).unwrap();
            assert_eq!(first.record.address, at);
            assert_eq!(first.attempt, 0);
            for node in &nodes {
                assert_eq!(node.roster.desired(0).len(), 2, "{:?}", addresses(&nodes));
            }
            contests += 1;
        }

        assert!(contests > 5, "{contests}");
    }

    #[test]
    fn a_crowd_in_a_small_subnet_settles_the_same_way_on_every_node() {
        let subnet: Subnet = "10.99.0.0/28".parse().unwrap();
        for crowd in 0..2 {
            let mut nodes: Vec<Node> = (0..7).map(|n| Node::new(1000 + crowd * 7 + n, subnet)).collect();
            let mut rounds = 1;
            while move_losers(&mut nodes, subnet) {
                rounds += 1;
                assert!(rounds <= 12, "{rounds} rounds");
            }

            let all = addresses(&nodes);
            for node in &nodes {
                let seen: BTreeMap<&str, Ipv4Addr> =
                    node.roster.verified().map(|peer| (peer.record().name.as_str(), peer.record().address)).collect();
                assert_eq!(seen.len(), 6, "{:?}", node.roster.refused().collect::<Vec<_>>());
                for (other, at) in nodes.iter().zip(&all) {
                    if let Some(seen_at) = seen.get(&*other.record.name) {
                        assert_eq!(seen_at, at);
                    }
                }
            }
        }
    }
}
