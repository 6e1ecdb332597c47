//! The signed declaration that a node is ephemeral.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::statement::Bytes;
use mesh::{Identity, NodeId};

/// The prefix of the signed bytes, for domain separation.
const LABEL: &[u8] = b"clusteros-init ephemeral mark 1\0";

/// The tag of an ephemeral node. It is not signed, and only makes `gossipd` drop the node soon after its leave.
pub const EPHEMERAL_TAG: &str = "eph";

/// The marks, by the nodes that have signed them.
pub(super) type Marks = BTreeMap<NodeId, Mark>;

/// Whether a node may be forgotten. Only the node itself can sign its mark, so no other node can make the cluster
/// forget it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Mark {
    /// The mark with the highest number applies.
    pub number: u64,
    pub ephemeral: bool,
    signature: Bytes<64>,
}

impl Mark {
    pub fn sign(node: &Identity, number: u64, ephemeral: bool) -> Mark {
        Mark { number, ephemeral, signature: Bytes(node.sign(&signed_bytes(number, ephemeral))) }
    }

    pub fn is_signed_by(&self, node: &NodeId) -> bool {
        node.has_signed(&signed_bytes(self.number, self.ephemeral), &self.signature.0)
    }
}

fn signed_bytes(number: u64, ephemeral: bool) -> Vec<u8> {
    [LABEL, &number.to_be_bytes(), &[u8::from(ephemeral)]].concat()
}
