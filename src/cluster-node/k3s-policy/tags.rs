//! The gossip tags about k3s.

/// The gossip tag with the node's role in k3s. The tag is not signed. That is acceptable: only a holder of the cluster
/// key can set it, and by default such a holder can derive the k3s token anyway. The node's address, in contrast, is
/// signed.
pub const TAG: &str = "k3s";

/// The values of a node's gossip tags about k3s.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TagValues {
    /// The value of [`TAG`].
    pub role: Option<String>,
    /// The restore of etcd that this server performs or has followed.
    pub etcd: Option<String>,
}
