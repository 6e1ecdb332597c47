//! Decides when a node with `bootstrap: true` and an empty disk may create Kubernetes. The node may be a reinstalled
//! first server, which knows no other node although its cluster exists. So it first waits for an existing cluster to
//! find it.

use std::time::Duration;

/// The name in `k3s.ignore` with which the node creates Kubernetes without a wait.
pub const OVERRIDE: &str = "existing-cluster";

/// The wait of a node that knows of no other node. The members of an existing cluster try the address of a lost node at
/// least every 50 s.
const SEARCH_TIME: Duration = Duration::from_secs(60);
/// The wait of a node that knows of other nodes, but gets no answer: long enough for them to boot. The wait has to end,
/// since silent nodes do not prove that a cluster exists: all nodes of a new cluster may list each other.
const BOOT_TIME: Duration = Duration::from_secs(300);
/// After the first tunnel is up, the list of members arrives within this time.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// What the node sees while gossip shows no server.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// How long this node has waited.
    pub waited: Duration,
    /// How long it has had a tunnel to another member.
    pub connected: Duration,
    /// Whether a member runs kubelet, which shows that Kubernetes exists.
    pub has_kubelet: bool,
    /// The members that are unreachable, except for an earlier node with this node's name. Each may be a server.
    pub missing: Vec<String>,
    /// Whether an earlier node with this name is a member, which shows a reinstall.
    pub has_predecessor: bool,
    /// Whether a member has reported that this node's key is superseded, which shows that the cluster exists.
    pub is_superseded: bool,
    /// Whether this node has a join key. That does not prove that a cluster exists: the owner may have kept the key of
    /// a cluster that is gone.
    pub has_join_key: bool,
    /// Whether it has the address of another node.
    pub has_seeds: bool,
}

impl Surroundings {
    /// Why the node must not create Kubernetes yet.
    pub fn obstacle(&self) -> Option<String> {
        self.cause().map(|cause| {
            format!("{cause}; to create a new Kubernetes now, add {OVERRIDE} to k3s.ignore for this start")
        })
    }

    fn cause(&self) -> Option<String> {
        let may_have_kubernetes = self.has_kubelet || self.has_predecessor;
        if may_have_kubernetes && !self.missing.is_empty() {
            return Some(format!(
                "the server of this cluster's Kubernetes may be {}; start that node, or use 'node-agent remove' if it \
                 is gone for good",
                self.missing.join(" or ")
            ));
        }
        if self.connected >= SETTLE_TIME {
            return None;
        }
        if self.is_superseded {
            return Some("this node's key is of an existing cluster, and it has reached no member yet".to_owned());
        }

        let knows_of_other_nodes = self.has_join_key || self.has_seeds || !self.missing.is_empty();
        let limit = if knows_of_other_nodes { BOOT_TIME } else { SEARCH_TIME };
        (self.waited < limit).then(|| format!("an existing cluster has {} s to find this node", limit.as_secs()))
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Surroundings};

    #[test]
    fn only_evidence_of_a_cluster_makes_a_node_wait_for_ever() {
        let alone = Surroundings::default;
        let peer_missing = || Surroundings { missing: vec!["pc2".to_owned()], ..alone() };

        // The seconds after which it creates Kubernetes: without a peer, and with one.
        for (seen, expected) in [
            (alone(), [Some(60), Some(3)]),
            (Surroundings { has_seeds: true, ..alone() }, [Some(300), Some(3)]),
            (Surroundings { has_join_key: true, ..alone() }, [Some(300), Some(3)]),
            (peer_missing(), [Some(300), Some(3)]),
            (Surroundings { has_kubelet: true, has_predecessor: true, ..alone() }, [Some(60), Some(3)]),
            (Surroundings { is_superseded: true, ..alone() }, [None, Some(3)]),
            (Surroundings { has_kubelet: true, ..peer_missing() }, [None, None]),
            (Surroundings { has_predecessor: true, ..peer_missing() }, [None, None]),
        ] {
            let wait_secs = |has_peer: bool| {
                (0..4000).find(|secs| {
                    let waited = Duration::from_secs(*secs);
                    let connected = if has_peer { waited } else { Duration::ZERO };
                    Surroundings { waited, connected, ..seen.clone() }.obstacle().is_none()
                })
            };
            assert_eq!([wait_secs(false), wait_secs(true)], expected, "{seen:?}");
        }
    }
}
