//! The two forms of `cluster.auth_key`, the one secret in a node's configuration.
//!
//! A *cluster key* is base64, and the gossip key and k3s's token are derived from it. Once one of the two has changed,
//! no cluster key gives both. A *join key* contains them instead: `clusteros1.` and then, in base64url without padding,
//! the length of the gossip key in one byte, the gossip key, the token, and the start of the SHA-256 of these three.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use blake2::Blake2b;
use blake2::digest::consts::U32;
use serde::{Serialize, Serializer};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::{Invalid, value};
use k3s_policy::token::Token;

/// The prefix of a join key. The dot is not in base64, so an older node refuses the key instead of misreading it.
const PREFIX: &str = "clusteros1.";
/// The prefix of a join key of any version.
const UNVERSIONED_PREFIX: &str = "clusteros";
const CHECKSUM_BYTES: usize = 6;

/// The remedy for a damaged join key.
const DAMAGED_KEY_ADVICE: &str = "copy the whole word again from 'node-agent invite' on a node of the cluster";

/// A parsed `cluster.auth_key`. It has no `Debug` and no `Display`, so that it cannot be logged.
#[derive(Clone, PartialEq, Eq)]
pub enum AuthKey {
    /// A cluster key of at least 32 bytes.
    Cluster(Zeroizing<Vec<u8>>),
    /// A join key.
    Join {
        /// The key that gossip used at the time of the invitation.
        gossip_key: Zeroizing<Vec<u8>>,
        /// The token of k3s; `None` if the inviting node had only `discovery.encrypt_key`.
        token: Option<Token>,
    },
}

impl AuthKey {
    /// Parses either form. Ignores white space, because terminals and mail wrap long lines. The error contains no part
    /// of the text.
    pub fn parse(text: &str) -> Result<AuthKey, Invalid> {
        let word = value::without_white_space(text);
        if let Some(body) = word.strip_prefix(PREFIX) {
            return decode(body).ok_or_else(|| Invalid::new("the join key is cut off or mistyped", DAMAGED_KEY_ADVICE));
        }

        // Detects a join key whose prefix is damaged or missing. Otherwise the rest could pass as a cluster key in
        // base64, and the node would bootstrap another cluster.
        let has_body = (0..=PREFIX.len() + 1).filter_map(|start| word.get(start..)).any(|body| decode(body).is_some());
        if has_body || word.contains(PREFIX) {
            let cause = format!("a join key begins with '{PREFIX}', and has no quotes around it");
            return Err(Invalid::new(cause, DAMAGED_KEY_ADVICE));
        }

        if let Some(rest) = word.strip_prefix(UNVERSIONED_PREFIX)
            && let Some((version, _)) = rest.split_once('.')
            && version.parse::<u32>().is_ok()
        {
            return Err(Invalid::new("the join key is of a newer version of node-agent", "upgrade this node"));
        }

        value::cluster_key(text).map(AuthKey::Cluster)
    }

    /// Returns the key that grants a new node `gossip_key` and `token`. This is the configured key as long as both
    /// derive from it, because older nodes support only cluster keys.
    pub fn for_invitation(
        configured: Option<AuthKey>,
        gossip_key: Zeroizing<Vec<u8>>,
        token: Option<Token>,
    ) -> AuthKey {
        match configured {
            Some(key) if key.gossip_key() == gossip_key && key.token() == token => key,
            _ => AuthKey::Join { gossip_key, token },
        }
    }

    /// The initial gossip key.
    pub fn gossip_key(&self) -> Zeroizing<Vec<u8>> {
        match self {
            AuthKey::Cluster(key) => to_gossip_key(key.clone()),
            AuthKey::Join { gossip_key, .. } => gossip_key.clone(),
        }
    }

    /// The token of k3s; `None` for a join key without one.
    pub fn token(&self) -> Option<Token> {
        match self {
            AuthKey::Cluster(key) => Some(Token::derive(key)),
            AuthKey::Join { token, .. } => token.clone(),
        }
    }

    /// The key as one word, which needs no quotes in a shell.
    pub fn text(&self) -> Zeroizing<String> {
        match self {
            AuthKey::Cluster(key) => Zeroizing::new(STANDARD.encode(key)),
            AuthKey::Join { gossip_key, token } => {
                let length = [u8::try_from(gossip_key.len()).unwrap_or_default()];
                let token = token.as_ref().map_or("", Token::as_str);
                let content = Zeroizing::new([&length, gossip_key.as_slice(), token.as_bytes()].concat());
                let bytes = Zeroizing::new([content.as_slice(), &checksum(&content)].concat());
                let body = Zeroizing::new(URL_SAFE_NO_PAD.encode(&bytes));
                Zeroizing::new([PREFIX, &body].concat())
            }
        }
    }
}

impl Serialize for AuthKey {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.text())
    }
}

/// Converts a key to a gossip key: unchanged up to 32 bytes, otherwise its BLAKE2b-256 hash after a label.
pub fn to_gossip_key(key: Zeroizing<Vec<u8>>) -> Zeroizing<Vec<u8>> {
    if key.len() <= 32 {
        return key;
    }
    let mut hash = Blake2b::<U32>::new();
    hash.update(b"clusteros-init gossip key 1\0");
    hash.update(&*key);
    Zeroizing::new(hash.finalize().to_vec())
}

/// Decodes the part of a join key after [`PREFIX`]; `None` if it is damaged.
fn decode(body: &str) -> Option<AuthKey> {
    let bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(body).ok()?);
    let (content, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    if checksum(content) != *sum {
        return None;
    }

    let (length, rest) = content.split_first()?;
    if !matches!(length, 16 | 24 | 32) {
        return None;
    }
    let (gossip_key, token) = rest.split_at_checked(usize::from(*length))?;
    let token = if token.is_empty() {
        None
    } else {
        let text = std::str::from_utf8(token).ok()?;
        Some(Token::parse(text).ok()?)
    };
    Some(AuthKey::Join { gossip_key: Zeroizing::new(gossip_key.to_vec()), token })
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    Sha256::digest(content).first_chunk().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use zeroize::Zeroizing;

    use super::{AuthKey, PREFIX, Token};

    /// A gossip key of 32 times the byte 7, and the token `secret`. Computed with Python's base64 and hashlib.
    const JOIN_KEY: &str = "clusteros1.IAcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHc2VjcmV0t8T5mhqH";

    fn bytes(byte: u8, length: usize) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(vec![byte; length])
    }

    fn cause(text: &str) -> String {
        AuthKey::parse(text).err().unwrap_or_else(|| panic!("{text} was accepted")).to_string()
    }

    #[test]
    fn a_join_key_keeps_its_format() {
        let key = AuthKey::Join { gossip_key: bytes(7, 32), token: Token::parse("secret").ok() };
        assert_eq!(key.text().as_str(), JOIN_KEY);

        let (first, second) = JOIN_KEY.split_at(40);
        for text in [JOIN_KEY.to_owned(), format!(" {first}\r\n  {second}\n")] {
            assert!(AuthKey::parse(&text) == Ok(key.clone()), "{text}");
        }

        for length in [16, 24, 32] {
            let key = AuthKey::Join { gossip_key: bytes(255, length), token: None };
            assert!(AuthKey::parse(&key.text()) == Ok(key));
        }
    }

    #[test]
    fn every_cut_and_every_wrong_character_is_refused() {
        let damaged = "the join key is cut off or mistyped; copy the whole word again from 'node-agent invite' on a node \
                       of the cluster";
        for end in PREFIX.len()..JOIN_KEY.len() {
            assert_eq!(cause(&JOIN_KEY[..end]), damaged);
        }

        for at in 0..JOIN_KEY.len() {
            let before = &JOIN_KEY[..at];
            let after = &JOIN_KEY[at + 1..];
            let texts = ["", "A", "b", "2", "-", "ö"].map(|letter| format!("{before}{letter}{after}"));
            for text in texts.iter().filter(|text| *text != JOIN_KEY) {
                assert!(cause(text).contains("join key"), "{text}: {}", cause(text));
            }
        }
    }

    #[test]
    fn a_missing_misplaced_or_newer_prefix_has_its_own_error() {
        for text in [&JOIN_KEY[PREFIX.len()..], &format!("\"{JOIN_KEY}\""), &format!("CLUSTER_AUTH_KEY={JOIN_KEY}")] {
            assert!(cause(text).starts_with("a join key begins with 'clusteros1.', and has no quotes"), "{text}");
        }
        assert_eq!(cause("clusteros2.AAAA"), "the join key is of a newer version of node-agent; upgrade this node");
        assert!(matches!(AuthKey::parse(&format!("clusteros1{}", "A".repeat(34))), Ok(AuthKey::Cluster(_))));
    }

    #[test]
    fn the_cluster_key_is_passed_on_only_while_both_secrets_follow_from_it() {
        let configured = AuthKey::Cluster(bytes(7, 48));
        let for_invitation = |gossip_key, token| AuthKey::for_invitation(Some(configured.clone()), gossip_key, token);
        assert!(for_invitation(configured.gossip_key(), configured.token()) == configured);

        for (gossip_key, token) in
            [(bytes(8, 32), configured.token()), (configured.gossip_key(), Token::parse("new").ok())]
        {
            let key = AuthKey::parse(&for_invitation(gossip_key.clone(), token.clone()).text()).unwrap();
            assert!(key.gossip_key() == gossip_key, "another gossip key");
            assert!(key.token() == token, "another token");
        }
    }
}
