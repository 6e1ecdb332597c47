//! What a machine stores of cluster.yaml, and the rules by which it takes a chain of versions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::link::{Digest, Key, Link, MAX_ENDED, digest_of, signers_of};
use config::NodeYaml;
use config::shared::{Layer, MAX_FILE_BYTES};

/// The number of the stored format.
const FORMAT: u32 = 1;
/// A chain has this many links at most: the newest ones.
pub const MAX_LINKS: usize = 128;
/// The limit of the versions that a machine may miss. It keeps a signer from using up the serials.
const MAX_SERIAL_GAP: u64 = 1 << 32;

/// The cluster in which a machine is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// The id of its first key.
    pub id: String,
    /// The ids of all its known keys.
    pub lineage: BTreeSet<String>,
}

/// The versions up to the newest one, and the file of that.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Chain {
    /// The versions, the oldest first.
    pub links: Vec<Link>,
    /// The file of the last one.
    pub file: String,
}

/// Why a machine does not take a chain.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Refusal {
    /// The machine has this version, or a later one.
    Outdated,
    /// A signature, a digest or a limit is wrong.
    Invalid,
    /// It is of another cluster.
    OtherCluster,
    /// Its signer may not log in on this machine. `branch` has its versions that the machine lacks, the newest first.
    Untrusted {
        /// The versions that the next one has to end.
        branch: Vec<Digest>,
    },
    /// A valid key has signed it without knowing this machine's version.
    Concurrent {
        /// The versions that the next one has to end.
        branch: Vec<Digest>,
        /// The keys that it has removed.
        removed: BTreeSet<Key>,
    },
}

/// The version that is in force.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
struct InForce {
    link: Link,
    layer: Layer,
}

/// The stored state, `/var/lib/cluster-os/cluster-config.json`.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct History {
    format: u32,
    chain: Chain,
    in_force: Option<InForce>,
    /// How often a trial of the newest version has begun. A trial that ends in a crash counts, too.
    attempts: u32,
    /// Whether a stick has replaced the logins since the newest version arrived.
    is_repaired: bool,
}

impl Default for History {
    fn default() -> History {
        History { format: FORMAT, chain: Chain::default(), in_force: None, attempts: 0, is_repaired: false }
    }
}

impl History {
    /// Parses the stored file; `None` if it is damaged, or of another format.
    pub fn parse(bytes: &[u8]) -> Option<History> {
        serde_json::from_slice(bytes).ok().filter(|history: &History| {
            let has = |link: &Link, file: &str| link.statement.file == digest_of(file);
            history.format == FORMAT
                && history.head().is_none_or(|head| has(head, &history.chain.file) && head.is_authentic())
                && history.in_force.as_ref().is_none_or(|it| has(&it.link, &it.layer.file))
        })
    }

    /// The accepted versions.
    pub fn chain(&self) -> &Chain {
        &self.chain
    }

    /// The newest accepted version.
    pub fn head(&self) -> Option<&Link> {
        self.chain.links.last()
    }

    /// The version that is in force.
    pub fn in_force(&self) -> Option<&Link> {
        self.in_force.as_ref().map(|it| &it.link)
    }

    /// The file that is in force.
    pub fn layer(&self) -> Option<&Layer> {
        self.in_force.as_ref().map(|it| &it.layer)
    }

    /// The newest version, if it has yet to be put in force.
    pub fn pending(&self) -> Option<&Link> {
        self.head().filter(|head| !self.is_repaired && Some(*head) != self.in_force())
    }

    /// How often a trial of the pending version has begun.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Whether the keys of a repair file count in place of the shared ones.
    pub fn is_repaired(&self) -> bool {
        self.is_repaired
    }

    /// Whether the machine has left the cluster of its versions. They stay in force, so that its logins stay.
    pub fn has_moved(&self, cluster: &Cluster) -> bool {
        self.head().is_some_and(|head| !cluster.lineage.contains(&head.statement.cluster))
    }

    /// The keys that may sign the next version. `own` is the machine's node.yaml. A key is void as soon as its removal
    /// is known, even while that version waits for its turn.
    pub fn trusted(&self, own: &[u8]) -> BTreeSet<Key> {
        self.head().filter(|_| !self.is_repaired).map_or_else(|| signers_of(own), |head| head.statement.signers.clone())
    }

    /// Whether this version is one of the chain, or one that the chain has replaced.
    pub fn has_passed(&self, other: &Link) -> bool {
        let digest = other.digest();
        let ends =
            |link: &Link| link.statement.ends.contains(&digest) && other.statement.signers.contains(&link.signer);
        self.chain.links.iter().rev().any(|link| link.is_same(other) || ends(link))
    }

    /// Takes a chain whose newest version then is pending.
    ///
    /// # Errors
    /// Why the machine keeps its own chain.
    pub fn accept(&mut self, chain: Chain, cluster: &Cluster, own: &[u8]) -> Result<(), Refusal> {
        self.judge(&chain, cluster, own)?;
        (self.chain, self.attempts, self.is_repaired) = (chain, 0, false);
        Ok(())
    }

    /// The chain with one more version.
    pub fn extended(&self, link: &Link, file: &str) -> Chain {
        let kept = self.chain.links.iter().skip((self.chain.links.len() + 1).saturating_sub(MAX_LINKS));
        Chain { links: kept.chain([link]).cloned().collect(), file: file.to_owned() }
    }

    /// Records that a trial of the pending version begins.
    pub(super) fn count_attempt(&mut self) {
        self.attempts = self.attempts.saturating_add(1);
    }

    /// Records that an accepted version is in force.
    pub(super) fn keep(&mut self, link: Link, layer: Layer) {
        (self.in_force, self.attempts) = (Some(InForce { link, layer }), 0);
    }

    /// Lets the SSH keys of a repair file count, until one of them signs a later version. A file that has no keys, or
    /// those of the newest version, changes nothing.
    pub fn repair(&mut self, content: &[u8]) {
        let keys = |content: &[u8]| BTreeSet::from_iter(NodeYaml::parse(content).login.keys);
        let wanted = keys(content);
        if self.head().is_none() || wanted.is_empty() {
            return;
        }
        self.is_repaired = wanted != keys(self.chain.file.as_bytes());
        if let Some(InForce { layer, .. }) = &mut self.in_force {
            layer.replaces_keys = wanted == keys(layer.file.as_bytes());
        }
    }

    fn judge(&self, chain: &Chain, cluster: &Cluster, own: &[u8]) -> Result<(), Refusal> {
        let tip = chain.links.last().filter(|_| self.is_intact(chain)).ok_or(Refusal::Invalid)?;
        let head = self.head().filter(|_| !self.has_moved(cluster));
        if tip.statement.cluster != cluster.id && head.is_none_or(|it| it.statement.cluster != tip.statement.cluster) {
            return Err(Refusal::OtherCluster);
        }
        if self.has_passed(tip) {
            return Err(Refusal::Outdated);
        }
        let common = chain.links.iter().rposition(|link| self.chain.links.iter().any(|own| own.is_same(link)));
        let new = chain.links.get(common.map_or(0, |at| at + 1)..).unwrap_or_default();
        let ancestor = common.and_then(|at| chain.links.get(at));
        let trusted = self.trusted(own);
        // An entry is a link by a trusted key for this cluster, after which each signer is a key of the version before.
        let succession =
            new.windows(2).rposition(|pair| !matches!(pair, [a, b] if a.statement.signers.contains(&b.signer)));
        let is_entry = |link: &&Link| trusted.contains(&link.signer) && link.statement.cluster == tip.statement.cluster;
        let entries: Vec<&Link> = new.iter().skip(succession.map_or(0, |at| at + 1)).filter(is_entry).collect();
        let branch = || new.iter().rev().take(MAX_ENDED).map(Link::digest).collect();
        let (Some(head), Some(entry)) = (head, entries.first()) else {
            let is_valid = !entries.is_empty() && tip.statement.serial <= MAX_SERIAL_GAP;
            return if is_valid { Ok(()) } else { Err(Refusal::Untrusted { branch: branch() }) };
        };
        let digest = head.digest();
        if ancestor.is_some_and(|it| it.is_same(head)) {
            // A later entry would let a key sign past its own removal. After a repair the earlier keys are lost.
            let is_valid = self.is_repaired || entry.statement.parent == Some(digest);
            return if is_valid { Ok(()) } else { Err(Refusal::Untrusted { branch: branch() }) };
        }
        let own_branch = self.chain.links.iter().rev().take_while(|link| ancestor.is_none_or(|it| !it.is_same(link)));
        let removed_here = removed_keys(own_branch.clone().chain(ancestor), head);
        let ends_head =
            |link: &&Link| link.statement.ends.contains(&digest) && link.statement.signers.is_disjoint(&removed_here);
        if entries.iter().any(ends_head) {
            return Ok(());
        }
        // An obsolete version is no entry: the keys that it lists may have been removed since.
        let oldest = self.chain.links.first().map_or(0, |first| first.statement.serial);
        let Some(entry) = entries.iter().rfind(|link| link.statement.serial >= oldest && !self.has_passed(link)) else {
            return Err(Refusal::Untrusted { branch: branch() });
        };
        // Nothing counts from the link on that a removed key has signed, unless a trusted key has built on it.
        let retired = removed_keys(self.chain.links.iter(), head);
        let counts = |link: &&Link| link.statement.serial <= entry.statement.serial || !retired.contains(&link.signer);
        let credible = new.iter().take_while(counts);
        let last = credible.clone().last().unwrap_or(tip);
        let (signers, removed) = (&last.statement.signers, removed_keys(credible.chain(ancestor), last));
        let is_far_ahead = chain.links.first().is_some_and(|first| first.statement.serial > head.statement.serial)
            && tip.statement.serial - head.statement.serial <= MAX_SERIAL_GAP;
        // A chain that has never listed a key has not removed it.
        let removes_own_signers = own_branch.clone().all(|link| !signers.contains(&link.signer))
            && own_branch.last().is_some_and(|first| removed.contains(&first.signer));
        if last == tip && signers.is_disjoint(&retired) && (is_far_ahead || removes_own_signers) {
            return Ok(());
        }
        Err(Refusal::Concurrent { branch: branch(), removed })
    }

    /// Whether a chain is complete, within the limits, and authentic. A sender can leave out only its newest versions.
    fn is_intact(&self, Chain { links, file }: &Chain) -> bool {
        let follows = |pair: &[Link]| {
            matches!(pair, [parent, child] if child.statement.parent == Some(parent.digest())
                && parent.statement.serial.checked_add(1) == Some(child.statement.serial))
        };
        let is_complete = links.len() == MAX_LINKS || links.first().is_some_and(|first| first.statement.serial == 1);
        (links.len() <= MAX_LINKS && is_complete && file.len() <= MAX_FILE_BYTES)
            && links.iter().all(Link::is_well_formed)
            && links.windows(2).all(follows)
            && links.iter().all(|link| self.chain.links.contains(link) || link.is_authentic())
            && links.last().is_some_and(|tip| {
                tip.statement.file == digest_of(file) && tip.statement.signers == signers_of(file.as_bytes())
            })
    }
}

/// The keys that one of `links` lists, and `last` does not.
fn removed_keys<'a>(links: impl Iterator<Item = &'a Link>, last: &Link) -> BTreeSet<Key> {
    let listed = links.flat_map(|link| &link.statement.signers);
    listed.filter(|key| !last.statement.signers.contains(key)).copied().collect()
}
