//! The keys that the manual of a release has printed as examples. Everybody knows them.

use crate::auth_key::AuthKey;
use crate::{Config, value};
use k3s_policy::token::Token;

/// From 0.1.0 to 0.4.1: two values of `cluster.auth_key`, and one of `discovery.encrypt_key`.
const KEYS: [&str; 3] = [
    "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=",
    "/3969KNt1nDgAs/crNbROm7O2778I2SYKttIvGWny5Q=",
    "AAECAwQFBgcICQoLDA0ODw==",
];

pub const CAUSE: &str = "everybody knows the cluster's key, because it was an example in the manual";
/// What to configure in place of a published key.
pub const ADVICE: &str = "for a new cluster, make one with 'head -c 32 /dev/urandom | base64'; in one that runs, type \
                          'node-agent keys rotate', and take the key of 'node-agent invite'";

fn keys() -> impl Iterator<Item = impl AsRef<[u8]>> {
    KEYS.into_iter().filter_map(|text| value::gossip_key(text).ok())
}

/// Whether this key of gossip is published.
pub fn is_key(key: &[u8]) -> bool {
    keys().any(|published| published.as_ref() == key)
}

/// Whether this token of k3s follows from a published key.
pub fn is_token(token: &Token) -> bool {
    keys().any(|published| Token::derive(published.as_ref()) == *token)
}

/// Whether a new cluster with this configuration would have a published key, or a token that follows from one. The token
/// in a join key does not count: it is that of a cluster that exists.
pub fn is_configured(config: &Config) -> bool {
    let gives_token = matches!(&config.cluster.auth_key, Some(AuthKey::Cluster(key)) if is_key(key));
    gives_token || config.gossip_key().is_some_and(|key| is_key(&key))
}
