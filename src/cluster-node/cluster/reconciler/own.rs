//! This node's own record: the state from which it is made, the changes of that state, and the tags that announce it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use crate::{LocalNode, membership};
use mesh::record::{self, Tags};
use mesh::{Expelled, Identity, Keyring, Record, Subnet, address};

/// The state from which this node makes its record and its tags.
#[derive(Clone, Debug)]
pub struct OwnRecord {
    /// The identity that signs the record.
    pub identity: Arc<Identity>,
    pub name: String,
    /// The subnet of the mesh addresses.
    pub subnet: Subnet,
    /// The index of the mesh address in the sequence that follows from the node id: 0 unless other nodes had the
    /// earlier ones.
    pub attempt: u32,
    /// The WireGuard port.
    pub port: u16,
    /// Where WireGuard can be reached.
    pub endpoints: Vec<SocketAddr>,
    /// Whether the node has had its address in the cluster long enough to keep it in a conflict.
    pub settled: bool,
    /// Identifies the boot of the host. Also changes when the clock was set back.
    pub boot_id: Option<u32>,
    /// How often the clock was set back since boot.
    pub set_back: u32,
    /// The generation of the record: other nodes use the record with the highest one.
    pub generation: u64,
    /// The generation of the first record under this name; `None` until there is one.
    pub first: Option<u64>,
    /// The keys of the cluster.
    pub keyring: Keyring,
    /// The identities that were expelled from the cluster.
    pub expelled: Expelled,
    pub version: Option<String>,
    pub commit: Option<String>,
}

impl OwnRecord {
    /// The address in the mesh.
    pub fn address(&self) -> Ipv4Addr {
        address::address(self.identity.node_id(), self.subnet, self.attempt)
    }

    /// Increases the generation, so that the record is newer than all earlier ones, even if the stored generation comes
    /// from a backup.
    pub fn renew(&mut self, unix_secs: u64) {
        self.generation = unix_secs.max(self.generation.saturating_add(1));
        self.first.get_or_insert(self.generation);
    }

    /// The values against which the records of other members are checked.
    pub fn local(&self) -> LocalNode {
        let keyring = self.keyring.clone();
        let expelled = self.expelled.clone();
        LocalNode { record: self.record(), subnet: self.subnet, keyring, expelled, barred: BTreeMap::new() }
    }

    /// The tags in gossip: the signed record, the k3s tag, the tag for direct requests, the version and the commit.
    /// The later ones are left out if there is no space.
    pub fn tags(&self, k3s_tags: &k3s_policy::TagValues) -> Tags {
        let record = self.record();
        let mut tags = record.tags(&self.identity, &self.keyring);
        if let Some(role) = &k3s_tags.role {
            tags.insert(k3s_policy::TAG.to_owned(), role.clone());
        }

        if record::fits(&tags, membership::TAG, membership::TAG_VALUE) {
            tags.insert(membership::TAG.to_owned(), membership::TAG_VALUE.to_owned());
        }
        if let Some(mark) = k3s_tags.etcd.clone()
            && record::fits(&tags, k3s_policy::restore::TAG, &mark)
        {
            tags.insert(k3s_policy::restore::TAG.to_owned(), mark);
        }

        record.add_first(&mut tags);
        for (tag, text) in [(record::SOFTWARE_TAG, &self.version), (record::COMMIT_TAG, &self.commit)] {
            if let Some(text) = text
                && record::fits(&tags, tag, text)
            {
                tags.insert(tag.to_owned(), text.clone());
            }
        }

        tags
    }

    /// The record with the next address that is not in `taken`; `None` if no address is free.
    pub(super) fn moved(&self, taken: &BTreeSet<Ipv4Addr>, unix_secs: u64) -> Option<OwnRecord> {
        let (attempt, _) = address::next(self.identity.node_id(), self.subnet, self.attempt, taken)?;
        let mut moved = OwnRecord { attempt, settled: false, ..self.clone() };
        moved.renew(unix_secs);
        Some(moved)
    }

    /// Changes the boot id after the clock was set back. Other nodes then recreate their tunnels as after a reboot, and
    /// so accept WireGuard handshakes with older timestamps than before.
    pub(super) fn count_set_back(&mut self, unix_secs: u64) {
        self.boot_id = self.boot_id.map(|boot_id| boot_id.wrapping_add(1));
        self.set_back = self.set_back.wrapping_add(1);
        self.renew(unix_secs);
    }

    fn record(&self) -> Record {
        Record {
            node_id: self.identity.node_id().clone(),
            name: self.name.clone(),
            key: self.identity.wireguard_key(),
            address: self.address(),
            port: self.port,
            generation: self.generation,
            keys: self.keyring.fingerprints(),
            settled: self.settled,
            boot_id: self.boot_id,
            mtu: None,
            endpoints: self.endpoints.clone(),
            first: self.first,
        }
    }
}

/// Two values are equal if they make the same record, since an [`Identity`] cannot be compared.
impl PartialEq for OwnRecord {
    fn eq(&self, other: &OwnRecord) -> bool {
        (self.attempt, self.set_back) == (other.attempt, other.set_back) && self.local() == other.local()
    }
}

/// The endpoints to announce: the `configured` ones, then the address of the `host` with the WireGuard `port`. Leaves
/// out addresses in the mesh.
pub fn endpoints(configured: &[SocketAddr], host: Option<IpAddr>, port: u16, subnet: Subnet) -> Vec<SocketAddr> {
    let mut all = Vec::new();
    for at in configured.iter().copied().chain(host.map(|address| SocketAddr::new(address, port))) {
        if !subnet.contains(at.ip()) && !all.contains(&at) {
            all.push(at);
        }
    }
    all
}
