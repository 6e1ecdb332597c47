//! Decides when a node with `bootstrap: true` and an empty disk may create Kubernetes. It may be the first server after
//! a reinstall, which knows no other node, so it first gives its cluster the time to find it.

use std::time::Duration;

/// The members try the address of a lost node at least every 50 s.
const SEARCH_TIME: Duration = Duration::from_secs(60);
/// After the first tunnel is up, the list of members arrives within this time.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// What the node sees while gossip shows no server.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// How long it has looked.
    pub waited: Duration,
    /// How long it has had a tunnel to another member.
    pub connected: Duration,
    /// Whether a member runs kubelet, which shows that Kubernetes exists.
    pub has_kubelet: bool,
    /// The members that are away, without this node's predecessor. Each may be a server.
    pub missing: Vec<String>,
}

impl Surroundings {
    /// Why the node must not create Kubernetes yet.
    pub fn obstacle(&self) -> Option<String> {
        if self.has_kubelet && !self.missing.is_empty() {
            return Some(format!(
                "this cluster has Kubernetes, and its server may be {}; start that node, or use 'node-agent remove' if \
                 it is gone for good",
                self.missing.join(" or ")
            ));
        }

        (self.waited < SEARCH_TIME && self.connected < SETTLE_TIME).then(|| {
            format!(
                "an existing cluster has {} s to find this node, before it creates Kubernetes",
                SEARCH_TIME.as_secs()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Surroundings};

    #[test]
    fn only_a_kubernetes_whose_server_may_return_is_awaited_for_ever() {
        for (waited, connected, has_kubelet, missing, waits) in [
            (50, 0, false, 0, true),
            (60, 0, false, 0, false),
            (5, 3, false, 1, false),
            (5, 3, true, 0, false),
            (9999, 9999, true, 1, true),
        ] {
            let [waited, connected] = [waited, connected].map(Duration::from_secs);
            let seen = Surroundings { waited, connected, has_kubelet, missing: vec!["pc2".to_owned(); missing] };
            assert_eq!(seen.obstacle().is_some(), waits, "{seen:?}");
        }
    }
}
