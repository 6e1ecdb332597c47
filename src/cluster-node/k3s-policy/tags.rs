//! The gossip tags about k3s.

/// The gossip tag with the node's role in k3s. It is not signed, but only a holder of the cluster key can set it, and
/// by default the token is derived from that key anyway. The node's address is signed.
pub const TAG: &str = "k3s";

/// The values of a node's gossip tags about k3s.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TagValues {
    /// The value of [`TAG`].
    pub role: Option<String>,
    /// The restore of etcd that this server performs or has followed.
    pub etcd: Option<String>,
}
