//! What a machine stores of cluster.yaml, and the rules by which it takes a chain of versions.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::keys::{Origin, SharedKeys};
use super::link::{Digest, Key, Link, MAX_ENDED, digest_of, signers_of};
use super::stop::Stop;
use crate::settings::difference::tried_keys;
use config::shared_config::{Layer, MAX_FILE_BYTES};
use config::{NodeYaml, inherited};

/// The number of the stored format.
const FORMAT: u32 = 1;
/// A chain has this many links at most: the newest ones.
pub const MAX_LINKS: usize = 128;
/// The most versions that a machine may miss. The limit keeps a signer from using up the serials.
const MAX_SERIAL_GAP: u64 = 1 << 32;
/// The highest serial that a machine without versions takes. It leaves more room above it than later gaps can use up.
const MAX_FIRST_SERIAL: u64 = u64::MAX / 2;

/// The cluster in which a machine is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// The id of its first key.
    pub id: String,
    /// The ids of all its known keys.
    pub lineage: BTreeSet<String>,
}

/// The versions up to the newest one, and the newest file.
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
    OtherCluster,
    /// Its signer may not log in on this machine. `branch` has its versions that the machine lacks, the newest first.
    Untrusted {
        /// The versions that the next version has to supersede.
        branch: Vec<Digest>,
    },
    /// A valid key has signed it without knowing this machine's version.
    Concurrent {
        /// The versions that the next version has to supersede.
        branch: Vec<Digest>,
        /// The keys that it has removed.
        removed: BTreeSet<Key>,
    },
}

/// The version that is applied.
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
    /// The part of a later version that the owner or a trial has confirmed here. Its k3s binary or k3s settings are not
    /// applied yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    confirmed_part: Option<InForce>,
    /// How often a trial of the newest version has begun. A trial that ends in a crash counts, too.
    attempts: u32,
    /// Whether a stick has replaced the logins since the newest version arrived.
    is_repaired: bool,
    /// The failure that stops the newest version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stop: Option<Stop>,
    /// The version that node.yaml recorded when the newest version arrived, if it had a higher serial than the newest
    /// one. That happens when a shorter fork wins, and is then no sign of an outdated chain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    outvoted: Option<Origin>,
}

impl Default for History {
    fn default() -> History {
        History {
            format: FORMAT,
            chain: Chain::default(),
            in_force: None,
            confirmed_part: None,
            attempts: 0,
            is_repaired: false,
            stop: None,
            outvoted: None,
        }
    }
}

impl History {
    /// Parses the stored file; `None` if it is damaged, or of another format.
    pub fn parse(bytes: &[u8]) -> Option<History> {
        serde_json::from_slice(bytes).ok().filter(History::is_valid)
    }

    /// Whether it has this format, and its files match their versions.
    pub fn is_valid(&self) -> bool {
        let has = |link: &Link, file: &str| link.statement.file == digest_of(file);
        self.format == FORMAT
            && self.head().is_none_or(|head| has(head, &self.chain.file) && head.is_authentic())
            && self.in_force.as_ref().is_none_or(|it| has(&it.link, &it.layer.file))
    }

    /// The accepted versions.
    pub fn chain(&self) -> &Chain {
        &self.chain
    }

    pub fn head(&self) -> Option<&Link> {
        self.chain.links.last()
    }

    pub fn in_force(&self) -> Option<&Link> {
        self.in_force.as_ref().map(|it| &it.link)
    }

    /// The file that is applied.
    pub fn layer(&self) -> Option<&Layer> {
        self.confirmed_part.as_ref().or(self.in_force.as_ref()).map(|it| &it.layer)
    }

    /// The version from which that file comes.
    pub fn layer_version(&self) -> Option<&Link> {
        self.confirmed_part.as_ref().or(self.in_force.as_ref()).map(|it| &it.link)
    }

    /// The newest version, if it has yet to be applied.
    pub fn pending(&self) -> Option<&Link> {
        if self.is_repaired || self.head() == self.in_force() { None } else { self.head() }
    }

    /// How often a trial of the pending version has begun.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Whether the keys of a repair file count in place of the shared ones.
    pub fn is_repaired(&self) -> bool {
        self.is_repaired
    }

    /// The SSH keys that may log in; `None` if those of node.yaml do.
    pub fn keys(&self) -> Option<SharedKeys> {
        if self.is_repaired {
            return None;
        }
        let origin = Origin::of(self.head()?);
        Some(SharedKeys { origin, lines: NodeYaml::parse(self.chain.file.as_bytes()).login.keys })
    }

    /// Forgets the chain if the node.yaml `own` has the SSH keys of a later version, which could not be written to the
    /// data partition.
    pub fn forget_if_outdated(&mut self, own: &[u8]) {
        if !self.is_repaired && self.later_origin(own).is_some_and(|origin| Some(origin) != self.outvoted) {
            self.chain = Chain::default();
            self.withdraw_old_keys();
        }
    }

    /// The version whose keys the node.yaml `own` has, if it is later than the newest stored version.
    fn later_origin(&self, own: &[u8]) -> Option<Origin> {
        let head = &self.head()?.statement;
        Origin::recorded(own).filter(|origin| origin.cluster == head.cluster && origin.serial > head.serial)
    }

    /// The version of this cluster that node.yaml records, if the machine has no stored version of this cluster any
    /// more.
    pub fn lost(&self, cluster: &Cluster, own: &[u8]) -> Option<Origin> {
        if self.head().is_some() && !self.has_moved(cluster) {
            return None;
        }
        Origin::recorded(own).filter(|origin| cluster.lineage.contains(&origin.cluster))
    }

    /// Keeps an older image from using outdated SSH keys after a rollback. Such an image takes the keys of the applied
    /// file. If those are not the newest ones, the layer is marked so that the image takes the keys of node.yaml.
    fn withdraw_old_keys(&mut self) {
        let keys = |file: &str| NodeYaml::parse(file.as_bytes()).login.keys;
        if let Some(InForce { layer, .. }) = &mut self.in_force
            && layer.file != self.chain.file
            && keys(&layer.file) != keys(&self.chain.file)
        {
            layer.replaces_keys = false;
        }
    }

    /// Whether the machine has left the cluster of its versions. They stay applied, so that its logins stay.
    pub fn has_moved(&self, cluster: &Cluster) -> bool {
        self.head().is_some_and(|head| !cluster.lineage.contains(&head.statement.cluster))
    }

    /// The newest version, unless it is of a cluster that the machine has left.
    pub(super) fn head_in(&self, cluster: &Cluster) -> Option<&Link> {
        if self.has_moved(cluster) { None } else { self.head() }
    }

    /// How an invitation names the newest version, so that the new machine takes no older one.
    pub fn invitation_version(&self, cluster: &Cluster) -> Option<String> {
        self.head_in(cluster).map(Link::full_name)
    }

    /// The keys that may sign the next version. `own` is the machine's node.yaml. A key is invalid as soon as its
    /// removal is known, even while that version waits for its turn.
    pub fn trusted(&self, own: &[u8]) -> BTreeSet<Key> {
        let head = match self.head() {
            Some(head) if !self.is_repaired => head,
            _ => return signers_of(own),
        };

        // A statement by an older machine lists only the Ed25519 keys, so the other keys come from the file. This is
        // called at each step, so the file is parsed only if it seems to have such keys.
        let file = &self.chain.file;
        let may_lack_signers =
            head.statement.other_signers() == 0 && ["ssh-rsa", "ecdsa-", "sk-ssh-"].iter().any(|it| file.contains(it));
        if may_lack_signers { signers_of(file.as_bytes()) } else { head.statement.signers.clone() }
    }

    /// Whether this version is one of the chain, or one that the chain has replaced.
    pub fn has_passed(&self, other: &Link) -> bool {
        let digest = LazyCell::new(|| other.digest());
        let ends =
            |link: &Link| link.statement.ends.contains(&digest) && other.statement.signers.contains(&link.signer);
        self.chain.links.iter().rev().any(|link| link.is_same(other) || ends(link))
    }

    /// Replaces the machine's chain by `chain`, whose newest version is then pending.
    ///
    /// # Errors
    /// Why the machine keeps its own chain.
    pub fn accept(&mut self, chain: Chain, cluster: &Cluster, own: &[u8]) -> Result<(), Refusal> {
        self.accept_since(self.lost(cluster, own), chain, cluster, own)
    }

    /// Like [`History::accept`]. A first chain must not be older than `lost`.
    pub(super) fn accept_since(
        &mut self,
        lost: Option<Origin>,
        chain: Chain,
        cluster: &Cluster,
        own: &[u8],
    ) -> Result<(), Refusal> {
        self.judge(&chain, cluster, own, lost)?;

        // If a trial here has ended without a verdict, and the new version has the same settings, one attempt stays on
        // record. This machine then repeats the trial before the others.
        let is_open = self.attempts > 0 && self.stop.is_none() && chain.file != self.chain.file;
        let must_repeat = is_open && tried_keys(self.chain.file.as_bytes(), chain.file.as_bytes()).is_empty();

        self.chain = chain;
        self.attempts = if must_repeat { 1 } else { 0 };
        self.is_repaired = false;
        self.stop.take_if(|stop| !stop.applies(&self.chain.links, &self.chain.file));
        self.outvoted = self.later_origin(own);
        self.withdraw_old_keys();
        Ok(())
    }

    /// The chain with one more version.
    pub fn extended(&self, link: &Link, file: &str) -> Chain {
        let mut links = self.chain.links.clone();
        links.push(link.clone());
        let excess = links.len().saturating_sub(MAX_LINKS);
        links.drain(..excess);
        Chain { links, file: file.to_owned() }
    }

    /// Records that a trial of the pending version begins.
    pub(super) fn count_attempt(&mut self) {
        self.attempts = self.attempts.saturating_add(1);
    }

    /// Records that the last trial has ended before it could show anything.
    pub(super) fn forget_attempt(&mut self) {
        self.attempts = self.attempts.saturating_sub(1);
    }

    /// The failure that stops the newest version.
    pub fn stop(&self) -> Option<&Stop> {
        self.stop.as_ref()
    }

    /// Records a failure, here or on a peer, if it is the first one that stops the newest version.
    pub(super) fn record_stop(&mut self, stop: &Stop) {
        if self.stop.is_none() && stop.applies(&self.chain.links, &self.chain.file) {
            self.stop = Some(stop.clone());
        }
    }

    /// Records that an accepted version is applied.
    pub(super) fn keep(&mut self, link: Link, layer: Layer) {
        self.in_force = Some(InForce { link, layer });
        self.attempts = 0;
        self.confirmed_part = None;
        self.withdraw_old_keys();
    }

    /// Records that this part of the pending version is applied. The SSH keys stay those of [`History::keys`].
    pub(super) fn keep_part(&mut self, link: Link, layer: Layer) {
        self.confirmed_part = Some(InForce { link, layer: Layer { replaces_keys: false, ..layer } });
    }

    /// Makes the SSH keys of a repair file replace the shared ones, until one of them signs a later version. A file
    /// that has no keys, or those of the newest version, changes nothing.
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

    /// Decides whether a chain replaces the machine's own.
    fn judge(&self, chain: &Chain, cluster: &Cluster, own: &[u8], lost: Option<Origin>) -> Result<(), Refusal> {
        let head = self.head_in(cluster);
        let max_serial = head.map_or(MAX_FIRST_SERIAL, |head| head.statement.serial.saturating_add(MAX_SERIAL_GAP));
        let tip = chain.links.last().ok_or(Refusal::Invalid)?;
        if tip.statement.serial > max_serial || !self.is_intact(chain) {
            return Err(Refusal::Invalid);
        }

        if tip.statement.cluster != cluster.id && head.is_none_or(|it| it.statement.cluster != tip.statement.cluster) {
            return Err(Refusal::OtherCluster);
        }
        if self.has_passed(tip) {
            return Err(Refusal::Outdated);
        }

        let offer = Offer::new(self, &chain.links, tip, self.trusted(own));
        match head {
            None => {
                offer.as_first_chain(lost.map(|origin| origin.full_name()).as_deref())?;
                offer.as_first_chain(inherited::version(own).as_deref())
            }
            Some(head) if offer.ancestor.is_some_and(|it| it.is_same(head)) => offer.as_continuation(head),
            Some(head) => offer.as_fork(head),
        }
    }

    /// Whether a chain is complete, within the limits, and authentic. So a sender can leave out nothing but the newest
    /// versions.
    fn is_intact(&self, Chain { links, file }: &Chain) -> bool {
        let is_complete = links.len() == MAX_LINKS || links.first().is_some_and(|first| first.statement.serial == 1);
        let is_within_limits = links.len() <= MAX_LINKS && file.len() <= MAX_FILE_BYTES;
        if !is_complete || !is_within_limits || !links.iter().all(Link::is_well_formed) {
            return false;
        }

        let is_connected = links.windows(2).all(|pair| matches!(pair, [parent, child] if is_child_of(child, parent)));
        let is_verified = |link: &Link| self.chain.links.contains(link) || link.is_authentic();
        let matches_file = |tip: &Link| tip.statement.file == digest_of(file) && tip.statement.lists_signers_of(file);
        is_connected && links.iter().all(is_verified) && links.last().is_some_and(matches_file)
    }
}

/// An intact chain of this cluster whose newest version, the *tip*, is neither in the machine's chain nor superseded by
/// it. The *head* is the machine's own newest version. An *entry* is a new link that a trusted key has signed; see
/// `entries`.
///
/// ```text
/// ... -- ancestor -- own branch ... head
///                 \- new ... entry ... tip
/// ```
struct Offer<'a> {
    history: &'a History,
    trusted: BTreeSet<Key>,
    links: &'a [Link],
    tip: &'a Link,
    /// The newest link that both chains have.
    ancestor: Option<&'a Link>,
    /// The links after it.
    new: &'a [Link],
    /// The new links from which trust reaches the tip: a trusted key has signed each for this cluster, and every later
    /// signer is a key of the version before.
    entries: Vec<&'a Link>,
}

impl<'a> Offer<'a> {
    fn new(history: &'a History, links: &'a [Link], tip: &'a Link, trusted: BTreeSet<Key>) -> Offer<'a> {
        let common = links.iter().rposition(|link| history.chain.links.iter().any(|own| own.is_same(link)));
        let new = links.get(common.map_or(0, |at| at + 1)..).unwrap_or_default();
        // The last place where a link's signer is not a key of the link before it. Trust cannot pass that place.
        let last_break =
            new.windows(2).rposition(|pair| !matches!(pair, [a, b] if a.statement.signers.contains(&b.signer)));
        let is_entry = |link: &&Link| trusted.contains(&link.signer) && link.statement.cluster == tip.statement.cluster;
        let entries = new.iter().skip(last_break.map_or(0, |at| at + 1)).filter(is_entry).collect();
        Offer { history, trusted, links, tip, ancestor: common.and_then(|at| links.get(at)), new, entries }
    }

    /// Validates the offer for a machine without versions. It needs an entry. An old entry may list a key that was
    /// removed since, so the chain must also contain the `invited` version, or have an entry after it.
    fn as_first_chain(&self, invited: Option<&str>) -> Result<(), Refusal> {
        let entry = self.entries.last().ok_or_else(|| self.untrusted())?;
        let Some(invited) = invited else { return Ok(()) };

        let invited_serial = invited.split('-').next().and_then(|serial| serial.parse::<u64>().ok());
        let has_invited = self.links.iter().any(|link| link.full_name() == invited);
        let has_later_entry = invited_serial.is_some_and(|serial| entry.statement.serial > serial);
        if has_invited || has_later_entry { Ok(()) } else { Err(self.untrusted()) }
    }

    /// Validates an offer that continues the head. The child of the head must be an entry: if a later entry were
    /// enough, a key could sign after its own removal. After a repair any entry will do, because the earlier keys are
    /// lost.
    fn as_continuation(&self, head: &Link) -> Result<(), Refusal> {
        let is_valid = |entry: &&Link| self.history.is_repaired || entry.statement.parent == Some(head.digest());
        if self.entries.first().is_some_and(is_valid) { Ok(()) } else { Err(self.untrusted()) }
    }

    /// Validates an offer that lacks the head. It wins if it supersedes the head by name, is far ahead of it, or has
    /// removed the keys that signed this machine's branch. It never wins with a key that this machine has removed.
    fn as_fork(&self, head: &Link) -> Result<(), Refusal> {
        if self.supersedes(head) {
            return Ok(());
        }
        let entry = self.newest_live_entry().ok_or_else(|| self.untrusted())?;

        let retired = self.removed_here(self.history.chain.links.iter(), head);
        let last = self.last_credible(entry, &retired);
        let removed = removed_keys(self.new_until(last).chain(self.ancestor), last);
        let is_clean = last == self.tip && last.statement.signers.is_disjoint(&retired);
        if is_clean && (self.is_far_ahead(head) || self.removes_own_signers(&removed)) {
            return Ok(());
        }

        // The next version will supersede this branch, so it must also name the versions that the branch has
        // superseded.
        let ended = self.new_until(last).flat_map(|link| &link.statement.ends).copied();
        Err(Refusal::Concurrent { branch: self.branch().chain(ended).take(MAX_ENDED).collect(), removed })
    }

    /// Whether an entry replaces the head by name, and lists no key that the own branch has removed.
    fn supersedes(&self, head: &Link) -> bool {
        let digest = head.digest();
        let removed = self.removed_here(self.own_branch().chain(self.ancestor), head);
        self.entries.iter().any(|it| it.statement.ends.contains(&digest) && it.statement.signers.is_disjoint(&removed))
    }

    /// The newest entry that is not obsolete. The keys that an obsolete one lists may have been removed since.
    fn newest_live_entry(&self) -> Option<&'a Link> {
        let oldest = self.history.chain.links.first().map_or(0, |first| first.statement.serial);
        self.entries.iter().copied().rfind(|link| link.statement.serial >= oldest && !self.history.has_passed(link))
    }

    /// The last link of the offer that can be trusted. The keys that `entry` lists may sign later links, up to the
    /// first link that a `retired` key has signed. The later links are not trusted if this machine's chain has
    /// superseded the entry. Nor are they if a retired key has signed before the entry, because that key may have added
    /// their signers.
    fn last_credible(&self, entry: &'a Link, retired: &BTreeSet<Key>) -> &'a Link {
        let digest = entry.digest();
        let is_ended = self.history.chain.links.iter().any(|link| link.statement.ends.contains(&digest));
        let before_retired_signer = self.new.iter().take_while(|link| !retired.contains(&link.signer));
        match before_retired_signer.last() {
            Some(last) if !is_ended && last.statement.serial > entry.statement.serial => last,
            _ => entry,
        }
    }

    /// Whether the offered chain begins after the head's serial. It has then dropped the links that would show whether
    /// it continues the head.
    fn is_far_ahead(&self, head: &Link) -> bool {
        self.links.first().is_some_and(|first| first.statement.serial > head.statement.serial)
    }

    /// Whether the tip lists no signer of this machine's branch, and the signer of that branch's first link is among
    /// the `removed` keys. The second condition matters because a chain that has never listed a key has not removed it.
    fn removes_own_signers(&self, removed: &BTreeSet<Key>) -> bool {
        self.own_branch().all(|link| !self.tip.statement.signers.contains(&link.signer))
            && self.own_branch().last().is_some_and(|first| removed.contains(&first.signer))
    }

    /// The keys of the machine's own `links` that neither the head nor a repair file lists.
    fn removed_here(&self, links: impl Iterator<Item = &'a Link>, head: &Link) -> BTreeSet<Key> {
        &removed_keys(links, head) - &self.trusted
    }

    /// The machine's links after the ancestor, the newest first.
    fn own_branch(&self) -> impl Iterator<Item = &'a Link> {
        self.history.chain.links.iter().rev().take_while(|link| self.ancestor.is_none_or(|it| !it.is_same(link)))
    }

    fn new_until(&self, last: &Link) -> impl Iterator<Item = &'a Link> {
        self.new.iter().take_while(|link| link.statement.serial <= last.statement.serial)
    }

    /// The digests of the new links, the newest first.
    fn branch(&self) -> impl Iterator<Item = Digest> {
        self.new.iter().rev().take(MAX_ENDED).map(Link::digest)
    }

    fn untrusted(&self) -> Refusal {
        Refusal::Untrusted { branch: self.branch().collect() }
    }
}

fn is_child_of(child: &Link, parent: &Link) -> bool {
    child.statement.parent == Some(parent.digest())
        && parent.statement.serial.checked_add(1) == Some(child.statement.serial)
}

/// The keys that one of `links` lists, and `last` does not.
fn removed_keys<'a>(links: impl Iterator<Item = &'a Link>, last: &Link) -> BTreeSet<Key> {
    let listed = links.flat_map(|link| &link.statement.signers);
    listed.filter(|key| !last.statement.signers.contains(key)).copied().collect()
}
