//! The identities (present and former members of the mesh) that a node knows. Finds the identity that a name or a
//! Kubernetes Node stands for.

use std::fmt::{self, Display, Formatter};
use std::net::Ipv4Addr;

use mesh::address::address;
use mesh::{NodeId, Subnet};

/// The length of the suffix that k3s's `with-node-id` appends to a name.
const SUFFIX_DIGITS: usize = 8;
/// An id may be shortened to what `node-agent peers` prints of it.
const MIN_ID_CHARS: usize = 8;
/// A sequence of mesh addresses is derived from each node id, and the first this many count as that node's. A node
/// moves on to the next address only after a conflict.
const MAX_ATTEMPTS: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It is a member, and alive at this mesh address.
    Up(Ipv4Addr),
    /// It is a member, and off or unreachable.
    Away,
    /// It is no member any more.
    Expelled,
}

/// A present or former member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub id: NodeId,
    pub name: String,
    pub presence: Presence,
}

impl Host {
    /// Whether it is a living member.
    pub fn is_up(&self) -> bool {
        matches!(self.presence, Presence::Up(_))
    }

    /// Whether the Node name `node` is this host's name in lower case, with or without the suffix of `with-node-id`.
    pub(crate) fn has_node_name(&self, node: &str) -> bool {
        let is_suffix = |text: &str| text.len() == SUFFIX_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let Some(rest) = node.strip_prefix(&self.name.to_ascii_lowercase()) else { return false };
        rest.is_empty() || rest.strip_prefix('-').is_some_and(is_suffix)
    }
}

/// What one node knows of the members.
#[derive(Clone, Debug)]
pub struct Census {
    /// The id of the node that has this census.
    pub own: NodeId,
    /// The subnet of the mesh.
    pub subnet: Subnet,
    /// All identities, including `own`.
    pub hosts: Vec<Host>,
    /// Whether the living members have the key that followed the last expulsion.
    pub is_key_spread: bool,
}

/// Why a name stands for no identity to remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unresolved {
    /// No identity has the name.
    Unknown,
    /// This living member has the name, and so have these earlier members.
    Ambiguous(NodeId, Vec<NodeId>),
}

impl Display for Unresolved {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Unresolved::Ambiguous(living, earlier) = self else {
            return f.write_str("no member has that name or node id; 'node-agent nodes' lists the members");
        };
        write!(f, "several nodes have that name; for the running one, type 'node-agent remove {living}'")?;
        for id in earlier {
            write!(f, "; for an earlier one, type 'node-agent remove {id}'")?;
        }
        Ok(())
    }
}

impl Census {
    pub fn host(&self, id: &NodeId) -> Option<&Host> {
        self.hosts.iter().find(|host| host.id == *id)
    }

    pub(super) fn is_member(&self, id: &NodeId) -> bool {
        self.host(id).is_some_and(|host| host.presence != Presence::Expelled)
    }

    /// The members with this name or node id. If no member matches, returns the expelled identities that match, so that
    /// a completed command can be repeated.
    pub fn resolve(&self, wanted: &str) -> Result<Vec<&Host>, Unresolved> {
        // An id takes precedence over a name, because another node may have chosen that id as its name.
        if let Some(host) = self.hosts.iter().find(|host| host.id.as_str() == wanted) {
            return Ok(vec![host]);
        }

        let named = self.hosts.iter().filter(|host| host.name == wanted);
        let (expelled, members): (Vec<_>, Vec<_>) = named.partition(|host| host.presence == Presence::Expelled);
        if members.len() > 1
            && let Some(living) = members.iter().find(|host| host.is_up())
        {
            let earlier = members.iter().filter(|host| host.id != living.id).map(|host| host.id.clone());
            return Err(Unresolved::Ambiguous(living.id.clone(), earlier.collect()));
        }

        if !members.is_empty() {
            return Ok(members);
        }
        if !expelled.is_empty() {
            return Ok(expelled);
        }
        let host = self.abbreviated(wanted).ok_or(Unresolved::Unknown)?;
        Ok(vec![host])
    }

    /// The only identity whose id begins with `start`, unless `start` is the name of an identity.
    pub fn abbreviated(&self, start: &str) -> Option<&Host> {
        if start.len() < MIN_ID_CHARS || self.hosts.iter().any(|host| host.name == start) {
            return None;
        }
        only(self.hosts.iter().filter(|host| host.id.as_str().starts_with(start)))
    }

    /// The identity that has registered the Node `name` with `addresses`. A reinstalled machine has the name of its
    /// predecessor, but derives other mesh addresses from its id. If several identities match equally well, a living
    /// member is preferred, and then an absent one over an expelled one.
    pub(crate) fn owner(&self, name: &str, addresses: &[Ipv4Addr]) -> Option<&Host> {
        let named = self.hosts.iter().filter(|host| host.has_node_name(name));
        let matching = named.filter_map(|host| Some((self.attempt(host, addresses)?, host)));
        let best = matching.min_by_key(|(attempt, host)| (*attempt, !host.is_up(), host.presence != Presence::Away));
        best.map(|(_, host)| host)
    }

    /// The position, in the sequence of addresses derived from the id of `host`, of the first one that is among
    /// `addresses`. The host's present address counts as position 0.
    fn attempt(&self, host: &Host, addresses: &[Ipv4Addr]) -> Option<u32> {
        match host.presence {
            Presence::Up(at) if addresses.contains(&at) => Some(0),
            _ => (0..MAX_ATTEMPTS).find(|attempt| addresses.contains(&address(&host.id, self.subnet, *attempt))),
        }
    }

    /// The identity whose Node would be called `name`; `None` if there are several.
    pub(super) fn only_named(&self, name: &str) -> Option<&Host> {
        only(self.hosts.iter().filter(|host| host.has_node_name(name)))
    }

    /// Like [`Census::only_named`], without the expelled identities.
    pub(crate) fn only_member_named(&self, name: &str) -> Option<&Host> {
        only(self.hosts.iter().filter(|host| host.has_node_name(name) && host.presence != Presence::Expelled))
    }

    /// The mesh address of `id`. For an absent identity it is the first one derived from the id, unless that is taken.
    pub(super) fn address(&self, id: &NodeId) -> Option<Ipv4Addr> {
        if let Some(Presence::Up(at)) = self.host(id).map(|host| host.presence) {
            return Some(at);
        }

        let derived = address(id, self.subnet, 0);
        let is_taken = self.hosts.iter().any(|host| host.presence == Presence::Up(derived));
        if is_taken { None } else { Some(derived) }
    }
}

/// The single item; `None` if there is none, or more than one.
fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    let first = items.next()?;
    if items.next().is_some() { None } else { Some(first) }
}
