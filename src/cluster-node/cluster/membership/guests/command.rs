//! Adds and removes guests for the owner.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::entries::{EntryNode, Profile};
use super::ledger::{Change, Guest, Signed, is_endpoint, is_guest_name};
use super::request::{GuestRefusal, GuestRequest};
use crate::member::contributes;
use crate::membership::statement::Digest;
use crate::membership::{Membership, Refused};
use mesh::{NodeId, Subnet, WgKey, address};

/// The placeholder for a malformed endpoint.
const PLACEHOLDER: &str = "HOST";

impl From<GuestRefusal> for Refused {
    fn from(refusal: GuestRefusal) -> Refused {
        Refused::Guest(refusal)
    }
}

impl Membership {
    /// Adds a guest, and returns the contents of its file. A guest with the same name and key is replaced. The
    /// replacement keeps the access to Services. It keeps the address if that is still free. It keeps the gateway if
    /// that node is still eligible, and the request names no other.
    pub(in crate::membership) fn add_guest(&mut self, request: GuestRequest) -> Result<Profile, Refused> {
        self.check_authority()?;
        let GuestRequest { name, key, key_made_here, mesh, services, via, endpoint } = request;
        let guests = || self.listed_guests().map(|(_, guest)| guest);
        if !is_guest_name(&name) || !contributes(&key) {
            return Err(GuestRefusal::Invalid.into());
        } else if self.is_node_key(key) {
            return Err(GuestRefusal::NodeKey.into());
        } else if guests().any(|other| other.name == name && other.key != key) {
            return Err(GuestRefusal::NameTaken(name).into());
        } else if let Some(other) = guests().find(|other| other.key == key && other.name != name) {
            return Err(GuestRefusal::KeyTaken(other.name.clone()).into());
        } else if self.stored.guests.is_full() {
            return Err(GuestRefusal::Full.into());
        }

        let earlier = guests().find(|other| other.key == key);
        let author = self.own_id().clone();
        let key_made_by =
            if key_made_here { Some(author.clone()) } else { earlier.and_then(|one| one.key_made_by.clone()) };
        // An addition with a malformed endpoint would be invalid, so it records a placeholder for the renewal advice.
        let endpoint = endpoint.map(|text| if is_endpoint(&text) { text } else { PLACEHOLDER.to_owned() });
        let address = self.guest_address(key, mesh, earlier.map(|one| one.address)).ok_or(GuestRefusal::NoAddress)?;
        let services = services.or(earlier.and_then(|one| one.services));

        let keeps_gateway = via.is_none() && endpoint.is_none();
        let kept = if keeps_gateway { earlier.and_then(|one| self.kept_entries(one)) } else { None };
        let (nodes, endpoint) = match kept {
            Some(kept) => kept,
            None => (self.choose_entries(via.as_deref(), endpoint.is_some())?, endpoint),
        };

        let joined_with = self.ledger.join_of(&author).ok_or(Refused::NotYet)?.key.clone();
        let entries = nodes.iter().map(|node| node.node_id.clone()).collect();
        // A replacement must not have the digest of the addition that it removes, so its time is always later.
        let earliest_ms = earlier.map_or(0, |one| one.at_ms.saturating_add(1));
        let at_ms = self.now.unix().millis().max(earliest_ms);
        let mut statements = self.removals(&name);
        let guest = Guest { author, joined_with, at_ms, name, key, key_made_by, address, services, entries, endpoint };
        let (digest, addition) = Change::Add(guest.clone()).sign(&self.identity);
        statements.insert(digest, addition);

        self.restate_own_key(&guest.joined_with);
        self.publish_guests(statements);
        Ok(Profile { guest, mesh, nodes })
    }

    /// The peers of a renewed guest and the owner's endpoint for its gateway; `None` if that node is no longer
    /// eligible.
    fn kept_entries(&self, guest: &Guest) -> Option<(Vec<EntryNode>, Option<String>)> {
        let gateway = guest.entries.first()?;
        let endpoint = guest.endpoint.clone().filter(|text| text != PLACEHOLDER);
        let nodes = self.choose_entries(Some(&self.name_of(gateway)), endpoint.is_some()).ok()?;
        (nodes.first()?.node_id == *gateway).then_some((nodes, endpoint))
    }

    /// Removes every guest with this name.
    pub(in crate::membership) fn remove_guest(&mut self, name: &str) -> Result<(), Refused> {
        self.check_authority()?;
        let statements = self.removals(name);
        if statements.is_empty() {
            return Err(GuestRefusal::Unknown.into());
        }
        self.publish_guests(statements);
        Ok(())
    }

    fn removals(&self, name: &str) -> BTreeMap<Digest, Signed> {
        self.stored
            .guests
            .additions()
            .filter(|(_, guest)| guest.name == name)
            .map(|(digest, guest)| Change::Remove { author: self.own_id().clone(), addition: *digest, key: guest.key })
            .map(|change| change.sign(&self.identity))
            .collect()
    }

    fn publish_guests(&mut self, statements: BTreeMap<Digest, Signed>) {
        self.merge_guests(statements);
        self.push_to_all();
        self.survey_guests();
    }

    /// An address for the guest with this key that no member and no other guest has: its `earlier` one if possible, or
    /// else the first free one in the sequence that follows from the key.
    fn guest_address(&self, key: WgKey, mesh: Subnet, earlier: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
        let joined = self.ledger.members().filter_map(|join| self.ledger.statement_of(&join.node)?.record());
        let listed = self.observed.iter().filter_map(|(name, seen)| seen.signed_record(name));
        let others = self.stored.guests.additions().map(|(_, guest)| guest).filter(|guest| guest.key != key);
        let mut taken: BTreeSet<Ipv4Addr> = joined.chain(listed).map(|record| record.address).collect();
        taken.extend(others.map(|guest| guest.address));
        if let Some(earlier) = earlier
            && mesh.is_host_address(earlier)
            && !taken.contains(&earlier)
        {
            return Some(earlier);
        }

        let (_, free) = address::next(&NodeId::of(&key.0), mesh, 0, &taken)?;
        Some(free)
    }
}
