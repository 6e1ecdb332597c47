//! `k3s-leaks.json`, in which a server of 0.3.0 to 0.4.1 has recorded the token that each expelled node knew.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::token::Token;
use mesh::NodeId;
use mesh::keyring::derive_hex;

const DIGEST_LABEL: &[u8] = b"clusteros-init leaked k3s token 1";

/// The expelled identities that the server has seen. One that has left by `remove` maps to `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Leaks(BTreeMap<NodeId, Option<Leak>>);

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Leak {
    pub name: String,
    token_digest: String,
}

impl Leaks {
    /// The identities that have left by `expel`.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &Leak)> {
        self.0.iter().filter_map(|(node, leak)| Some((node, leak.as_ref()?)))
    }
}

impl Leak {
    pub fn has(&self, token: &Token) -> bool {
        self.token_digest == *derive_hex(token.as_str().as_bytes(), DIGEST_LABEL)
    }
}
