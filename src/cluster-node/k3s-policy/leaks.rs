//! Records which k3s token each expelled node knew. Each server has its own list, because a server goes on accepting an
//! old token until that server restarts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::removal::record::{Record, Stage};
use crate::token::Token;
use findings::{Finding, Kind};
use mesh::keyring::derive_hex;
use mesh::{Expelled, NodeId};

const DIGEST_LABEL: &[u8] = b"clusteros-init leaked k3s token 1";

/// The expelled identities that a server has seen. A node that the owner has removed in the regular way, with a drain,
/// maps to `None`: its token does not count as leaked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Leaks(BTreeMap<NodeId, Option<Leak>>);

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Leak {
    name: String,
    token_digest: String,
}

impl Leaks {
    /// Creates the first list of a server. The nodes in `expelled` get no leak, because the server cannot tell how they
    /// have left, or which token they had.
    pub fn beginning_after(expelled: &Expelled) -> Leaks {
        Leaks(expelled.iter().map(|it| (it.node_id.clone(), None)).collect())
    }

    /// Adds the new identities of `expelled`. `token` is the one in use.
    pub fn update(&mut self, expelled: &Expelled, removals: &Record, token: &Token) {
        for node in expelled.iter() {
            if self.0.contains_key(&node.node_id) {
                continue;
            }

            let stage = removals.of(&node.node_id).map(|removal| removal.stage);
            let leak = match stage {
                Some(Stage::Drained | Stage::Deleting | Stage::Done) => None,
                _ => Some(Leak { name: node.name.clone(), token_digest: digest(token) }),
            };
            self.0.insert(node.node_id.clone(), leak);
        }
    }

    /// A finding for each node that knows `token`.
    pub fn findings(&self, token: &Token) -> Vec<Finding> {
        let digest = digest(token);
        self.0.values().flatten().filter(|leak| leak.token_digest == digest).map(finding).collect()
    }
}

fn finding(Leak { name, .. }: &Leak) -> Finding {
    let text = format!("the expelled node {name} knows the token of k3s, which still works");
    let remedy = "follow \"Change the token\" in credentials.md";
    Finding::warning(Kind::LeakedSecret, format!("k3s-token/{name}"), text, remedy).cluster_wide()
}

fn digest(token: &Token) -> String {
    derive_hex(token.as_str().as_bytes(), DIGEST_LABEL).to_string()
}
