//! Reconciles a WireGuard device with the roster: tracks which peers may differ and which endpoints were tried, and
//! computes the operations.
//!
//! All peers are compared after the device was read, and when the keepalive changes. In between only the peers that
//! gossip reported on are compared, since nothing else can have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::member::Verified;
use crate::roster::Roster;
use base::UnixTime;
use mesh::WgKey;
use mesh::endpoints::EndpointSelector;
use mesh::peers::{NAT_KEEPALIVE_SECS, Observed, Operation, PeerSpec, diff};

/// Compares the roster with a device, and remembers which peers have to be compared next.
#[derive(Clone, Debug, Default)]
pub struct Peering {
    selector: EndpointSelector,
    /// The keepalive of the last comparison of all peers; `None` if there was none since the device was read.
    compared: Option<u16>,
    /// The keys of peers that may have changed since then.
    touched: BTreeSet<WgKey>,
    /// The peers whose packets another peer forwards.
    redirects: BTreeMap<WgKey, Redirect>,
}

/// The state of a peer whose addresses belong to a relay. Its own tunnel carries only handshakes.
#[derive(Clone, Copy, Debug)]
struct Redirect {
    relay: WgKey,
    /// Where the handshakes go; `None` if none are sent.
    endpoint: Option<SocketAddr>,
    /// Whether the peer has yet to be removed and added again, which drops its session.
    needs_reset: bool,
}

/// The operations that make the device match the roster.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The operations for the device.
    pub operations: Vec<Operation>,
    /// The state of the endpoint selection after these operations.
    selector: EndpointSelector,
    keepalive: u16,
    /// The keys of the compared peers; `None` if all were compared.
    keys: Option<BTreeSet<WgKey>>,
    /// Whether no operation was held back.
    complete: bool,
}

impl Peering {
    /// Takes the changed peers' endpoints and boot ids from the roster.
    pub fn update(&mut self, roster: &mut Roster, now: UnixTime) {
        let touched = roster.touched();
        if touched.is_empty() {
            return;
        }
        let endpoint = |peer: &Verified| (peer.record().key, peer.announced().clone());
        self.selector.announce_subset(&touched, roster.with(&touched).map(endpoint));
        self.selector.observe_boots(roster.with(&touched).filter_map(Verified::boot_id), now);
        self.touched.extend(touched);
    }

    /// Makes the next [`Peering::difference`] compare all peers, as is needed after the device was read.
    pub fn compare_all_next(&mut self) {
        self.compared = None;
    }

    /// The operations that give the device the roster's peers. `known` is the device's state, `keepalive` is in
    /// seconds. `alone`: gossip shows no other member, since it has just started. Then tunnels that an earlier agent
    /// opened are not closed.
    pub fn difference(
        &self,
        known: &Observed,
        roster: &Roster,
        keepalive: u16,
        alone: bool,
        now: UnixTime,
    ) -> Difference {
        // It is enough to compare the touched peers, unless the keepalive has changed or there are redirects: a change
        // of a redirected peer also changes its relay.
        let may_change_relay = !self.redirects.is_empty() && !self.touched.is_empty();
        let is_partial = self.compared == Some(keepalive) && !may_change_relay;
        let keys = if is_partial { Some(self.touched.clone()) } else { None };

        let mut selector = EndpointSelector::default();
        let mut operations = Vec::new();
        match &keys {
            Some(keys) if keys.is_empty() => {}
            Some(keys) => {
                selector = self.selector.subset(keys);
                operations = diff(&known.of(keys), &roster.desired_of(keys, keepalive), &mut selector, now);
            }
            None => {
                selector = self.selector.clone();
                let mut desired = roster.desired(keepalive);
                self.apply_redirects(&mut desired, &mut selector);
                operations = diff(known, &desired, &mut selector, now);
            }
        }

        // Holds back the removal of a peer that gossip may yet show, unless the peer is only replaced, or is excluded.
        let added_again: BTreeSet<WgKey> = operations.iter().filter_map(added).collect();
        operations.retain(|operation| match operation {
            Operation::Remove(key) => {
                let may_appear = alone || roster.awaits(key);
                let is_held_back = may_appear && !added_again.contains(key) && !roster.shuts_out(key);
                !is_held_back
            }
            Operation::Add(_) | Operation::Update { .. } => true,
        });

        Difference { operations, selector, keepalive, keys, complete: !alone }
    }

    /// Records that the operations were performed. Returns the silent peers that are now to be probed at all their
    /// endpoints, with these endpoints.
    pub fn done(&mut self, difference: Difference) -> Vec<(WgKey, Vec<SocketAddr>)> {
        let Difference { mut selector, keepalive, keys, complete, .. } = difference;
        let due_probes = selector.take_due_probes();
        match keys {
            Some(keys) => self.selector.merge_subset(&keys, selector),
            None => self.selector = selector,
        }
        self.touched.clear();
        self.redirects.values_mut().for_each(|redirect| redirect.needs_reset = false);
        self.compared = complete.then_some(keepalive);
        due_probes
    }

    /// Records that a peer answered a probe at this endpoint. With `follows`, even a live session moves there.
    pub fn record_answer(&mut self, key: WgKey, endpoint: SocketAddr, follows: bool) {
        self.selector.record_answer(&key, endpoint);
        if follows {
            self.selector.follow_answer(&key);
        }
        self.touched.insert(key);
    }

    /// Gives the addresses of the peer `key` to `relay`; with `None`, back to the peer.
    pub fn redirect(&mut self, key: WgKey, relay: Option<WgKey>) {
        match relay {
            Some(relay) => {
                let redirect =
                    self.redirects.entry(key).or_insert(Redirect { relay, endpoint: None, needs_reset: false });
                redirect.relay = relay;
            }
            None => {
                self.redirects.remove(&key);
            }
        }
        self.compare_all_next();
    }

    /// Drops the session of a redirected peer, and sends its handshakes to `endpoint`; with `None`, nowhere.
    pub fn reset(&mut self, key: WgKey, endpoint: Option<SocketAddr>) {
        if let Some(redirect) = self.redirects.get_mut(&key) {
            redirect.endpoint = endpoint;
            redirect.needs_reset = true;
            self.compare_all_next();
        }
    }

    /// Whether another peer forwards the packets of this one.
    pub fn is_redirected(&self, key: &WgKey) -> bool {
        self.redirects.contains_key(key)
    }

    /// Moves the addresses of each redirected peer to its relay, and tells the selector not to choose its endpoint.
    fn apply_redirects(&self, desired: &mut [PeerSpec], selector: &mut EndpointSelector) {
        selector.steer(self.redirects.iter().map(|(key, redirect)| (*key, redirect.needs_reset)).collect());
        for (key, redirect) in &self.redirects {
            let Some(spec) = desired.iter_mut().find(|spec| spec.key == *key) else { continue };
            spec.endpoint = redirect.endpoint;
            spec.keepalive = if redirect.endpoint.is_some() { NAT_KEEPALIVE_SECS } else { 0 };
            let addresses = std::mem::take(&mut spec.allowed);
            if let Some(relay) = desired.iter_mut().find(|spec| spec.key == redirect.relay) {
                relay.allowed.extend(addresses);
            }
        }
    }

    /// Whether another endpoint of any peer is to be tried soon.
    pub fn has_pending_attempts(&self) -> bool {
        self.selector.pending()
    }
}

/// The key of the peer that the operation adds.
fn added(operation: &Operation) -> Option<WgKey> {
    match operation {
        Operation::Add(spec) => Some(spec.key),
        Operation::Update { .. } | Operation::Remove(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::Peering;
    use crate::delta::GRACE;
    use crate::sample_members::{identity, local, member, record};
    use crate::{Member, Roster, Status};
    use base::{Time, UnixTime};
    use mesh::device_cache::apply_operations;
    use mesh::peers::{Observed, Operation};

    const NOW: UnixTime = UnixTime::from_secs(1_800_000_000);

    fn joined(seed: u8) -> Member {
        member(&record(&identity(seed), &format!("node{seed}")), &identity(seed))
    }

    /// Performs the due operations, and returns them.
    fn reconcile(peering: &mut Peering, device: &mut Observed, roster: &mut Roster, alone: bool) -> Vec<Operation> {
        peering.update(roster, NOW);
        let difference = peering.difference(device, roster, 25, alone, NOW);
        let operations = difference.operations.clone();
        apply_operations(device, &operations);
        peering.done(difference);
        operations
    }

    #[test]
    fn only_changed_members_are_compared_until_the_device_is_read() {
        let mut roster = Roster::new(local());
        let mut peering = Peering::default();
        let mut device = Observed::default();
        let mut members: Vec<Member> = (2..6).map(joined).collect();
        roster.update(&members, Time::ZERO);
        assert_eq!(reconcile(&mut peering, &mut device, &mut roster, false).len(), 4);
        assert_eq!(reconcile(&mut peering, &mut device, &mut roster, false), []);

        // Another program removes two of the peers.
        let key = |seed: u8| identity(seed).wireguard_key();
        device.peers.retain(|peer| peer.key != key(3) && peer.key != key(4));
        members[2].addr = "172.30.0.77".parse().unwrap();
        members[3].status = Status::Left;
        roster.update(&members, Time::ZERO);
        let operations = reconcile(&mut peering, &mut device, &mut roster, false);
        let [Operation::Remove(gone), Operation::Add(spec)] = &operations[..] else { panic!("{operations:?}") };
        assert_eq!(*gone, key(5));
        assert_eq!(spec.key, key(4));
        assert_eq!(spec.endpoint, "172.30.0.77:51820".parse().ok());
        assert_eq!(reconcile(&mut peering, &mut device, &mut roster, false), []);

        peering.compare_all_next();
        let operations = reconcile(&mut peering, &mut device, &mut roster, false);
        assert!(matches!(&operations[..], [Operation::Add(spec)] if spec.key == key(3)), "{operations:?}");
        // With another keepalive all peers are compared.
        assert_eq!(peering.difference(&device, &roster, 58, false, NOW).operations.len(), 3);
    }

    #[test]
    fn an_inherited_tunnel_stays_until_its_peer_leaves_or_the_grace_period_ends() {
        let mut roster = Roster::new(local());
        let mut peering = Peering::default();
        let mut device = Observed::default();
        roster.update(&[joined(2), joined(3), joined(4)], Time::ZERO);
        reconcile(&mut peering, &mut device, &mut roster, false);

        let mut roster = Roster::new(local());
        let mut peering = Peering::default();
        roster.inherit(&device);
        roster.update(&[joined(2)], Time::from_secs(1000));
        assert_eq!(reconcile(&mut peering, &mut device, &mut roster, false), []);
        roster.update(&[joined(2), joined(3)], Time::from_secs(1001));
        assert_eq!(reconcile(&mut peering, &mut device, &mut roster, false), []);

        // A peer that gossip has shown is closed when it leaves.
        let left = Member { status: Status::Left, ..joined(3) };
        roster.update(&[joined(2), left.clone()], Time::from_secs(1002));
        let gone = |seed: u8| Operation::Remove(identity(seed).wireguard_key());
        assert_eq!(reconcile(&mut peering, &mut device, &mut roster, false), [gone(3)]);

        roster.update(&[joined(2), left], Time::from_secs(1000 + GRACE.as_secs()));
        peering.compare_all_next();
        assert_eq!(reconcile(&mut peering, &mut device, &mut roster, false), [gone(4)]);
    }

    #[test]
    fn removals_wait_until_gossip_shows_another_member() {
        let mut roster = Roster::new(local());
        let mut peering = Peering::default();
        let mut device = Observed::default();
        roster.update(&[joined(2), joined(3)], Time::ZERO);
        reconcile(&mut peering, &mut device, &mut roster, false);

        let mut roster = Roster::new(local());
        let mut peering = Peering::default();
        assert_eq!(reconcile(&mut peering, &mut device, &mut roster, true), []);
        assert_eq!(device.peers.len(), 2);

        roster.update(&[joined(2)], Time::ZERO);
        assert_eq!(
            reconcile(&mut peering, &mut device, &mut roster, false),
            [Operation::Remove(identity(3).wireguard_key())]
        );
    }
}
