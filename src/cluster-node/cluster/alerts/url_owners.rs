//! Remembers to which cluster a URL of alerts belongs. Otherwise a node that moves to another cluster would keep
//! sending its former cluster's heartbeats, and hide a failure of that cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// What identifies a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Owner {
    /// The public ids of its keys.
    pub keys: BTreeSet<String>,
    /// The ids of its lasting members, with this node.
    pub members: BTreeSet<String>,
}

impl Owner {
    /// Whether `present` is the same cluster: it shares a key, or most of the other members. The members identify a
    /// cluster whose key was replaced by hand on every node.
    fn continues_as(&self, present: &Owner) -> bool {
        // Both counts leave out this node.
        let kept_peers = self.members.intersection(&present.members).count().saturating_sub(1);
        let former_peers = self.members.len().saturating_sub(1);

        let shares_key = !self.keys.is_disjoint(&present.keys);
        shares_key || 2 * kept_peers > former_peers
    }
}

/// The content of `alert-urls.json`: the cluster of each URL, by the URL's digest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct UrlOwners(BTreeMap<String, Owner>);

impl UrlOwners {
    /// Whether `url` belongs to another cluster than the present one.
    pub fn is_foreign(&self, url: &str, present: &Owner) -> bool {
        self.0.get(&digest(url)).is_some_and(|owner| !owner.continues_as(present))
    }

    /// Records the configured URLs. If this node has never had a peer, its URLs belong to no cluster yet, and stay
    /// usable in the cluster that it joins.
    pub fn record<'a>(&mut self, urls: impl IntoIterator<Item = &'a String>, present: &Owner) {
        let mut owners = BTreeMap::new();
        for url in urls {
            let is_shared = present.members.len() > 1 && !self.is_foreign(url, present);
            let owner = if is_shared { Some(present) } else { self.0.get(&digest(url)) };
            if let Some(owner) = owner {
                owners.insert(digest(url), owner.clone());
            }
        }
        self.0 = owners;
    }
}

fn digest(url: &str) -> String {
    let start = Sha256::digest(url).first_chunk().copied().unwrap_or_default();
    format!("{:016x}", u64::from_be_bytes(start))
}

#[cfg(test)]
mod tests {
    use super::{Owner, UrlOwners};

    #[test]
    fn a_url_stays_with_the_cluster_that_has_used_it() {
        // Each row lists the clusters that the node `a` is in, one after another. Digits are keys, and letters are
        // members: `1ab` has the key 1 and the members a and b. The flag says whether the URL is foreign in the last.
        for (life, is_foreign) in [
            ("1ab 12a", false),
            ("1ab 2a", true),
            ("1ab 2ax 2axy 3a", true),
            ("1abc 2abx", true),
            ("1abc 2a 2abc", false),
            ("1ab 2ax 1ab", false),
            ("1a 2ax", false),
        ] {
            let url = "http://a/b".to_owned();
            let mut owners = UrlOwners::default();
            let mut last = None;
            for word in life.split(' ') {
                let (keys, members) = word.chars().map(String::from).partition(|it| it.parse::<u8>().is_ok());
                let present = Owner { keys, members };
                owners.record([&url], &present);
                last = Some(present);
            }

            let last = last.unwrap();
            assert_eq!(owners.is_foreign(&url, &last), is_foreign, "{life}");
            assert!(!owners.is_foreign("http://a/new", &last));
        }
    }
}
