//! Computes the VLANs, MTUs, addresses and routes that the kernel should have, and the steps that lead there.

use std::net::IpAddr;

use super::address::{NextHop, Prefix, contains};
use super::assignment::Interface;
use super::kernel_state::{Item, KernelState, Route};
use super::lease::Lease;
use super::plan::{BASE_METRIC, LinkPlan, Vlan};
use super::state::NetworkState;

/// The MTU of Ethernet. A VLAN with a larger one needs it on its parent too.
const ETHERNET_MTU: u32 = 1500;

/// A change of an interface. Each one succeeds if there is nothing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Sets the item.
    Set(Item),
    /// Removes the item. An MTU returns to its original value.
    Remove(Item),
}

impl NetworkState {
    /// What the kernel should have.
    pub fn wanted(&self, interfaces: &[Interface]) -> KernelState {
        let mut links = self.plan.links.clone();
        // udhcpc may also be run by hand, on any interface.
        for interface in interfaces.iter().filter(|interface| self.plan.link(&interface.name).is_none()) {
            let metric = BASE_METRIC.saturating_add(interface.index);
            links.push(LinkPlan { name: interface.name.clone(), metric, ..LinkPlan::default() });
        }

        links.iter().flat_map(|link| self.items(link, self.leases.get(&link.name))).collect()
    }

    /// What the kernel should have for one interface.
    fn items(&self, link: &LinkPlan, lease: Option<&Lease>) -> KernelState {
        let own = |item: Item| (link.name.clone(), item);
        let mut items = KernelState::new();
        if let Some(vlan) = &link.vlan {
            items.push(own(Item::Vlan(vlan.clone())));
        }
        if let Some(mtu) = link.mtu.or(lease.and_then(|lease| lease.mtu)) {
            if mtu > ETHERNET_MTU
                && let Some(vlan) = &link.vlan
            {
                items.push((vlan.parent.clone(), Item::Mtu(mtu)));
            }
            items.push(own(Item::Mtu(mtu)));
        }

        let leased = lease.map(|lease| (IpAddr::V4(lease.address), lease.prefix));
        let addresses: Vec<Prefix> = link.addresses.iter().copied().chain(leased).collect();
        items.extend(addresses.iter().copied().map(Item::Address).map(own));

        let offered = lease.iter().flat_map(|lease| &lease.routes).filter(|hop| !self.plan.is_protected(hop.to));
        let mut destinations = Vec::new();
        for hop in link.routes.iter().chain(offered) {
            // An IPv4 route waits for the lease. IPv6 always has a link-local source address.
            let has_source = hop.to.0.is_ipv6() || addresses.iter().any(|(address, _)| address.is_ipv4());
            if has_source && !destinations.contains(&hop.to) {
                destinations.push(hop.to);
                let onlink = hop.via.is_some_and(|gateway| !reaches(&addresses, gateway));
                items.push(own(Item::Route(Route { hop: *hop, metric: link.metric, onlink })));
            }
        }
        items
    }
}

/// Whether `gateway` is in a network of these addresses. A link-local address is on every interface.
fn reaches(addresses: &[Prefix], gateway: IpAddr) -> bool {
    let host = (gateway, if gateway.is_ipv4() { 32 } else { 128 });
    matches!(gateway, IpAddr::V6(v6) if v6.is_unicast_link_local()) || addresses.iter().any(|own| contains(*own, host))
}

/// The steps from `owned` to `wanted`, with the names of their interfaces. Every wanted item is set, because the kernel
/// drops routes by itself, for example when an interface goes down.
pub fn steps(owned: &KernelState, wanted: &KernelState) -> Vec<(String, Step)> {
    let stale: Vec<_> =
        owned.iter().rev().filter(|entry| !wanted.contains(entry) && !is_replaced_mtu(entry, wanted)).collect();

    // When an interface loses its last address, the kernel removes all its routes, including those of other programs.
    // So new addresses are set before the stale ones are removed, unless the interface is a VLAN that is about to be
    // created anew.
    let mut steps = Vec::new();
    for (link, item) in wanted.iter().filter(|(_, item)| matches!(item, Item::Address(_))) {
        let loses_address = stale.iter().any(|(name, old)| name == link && matches!(old, Item::Address(_)));
        let loses_vlan = stale.iter().any(|(name, old)| name == link && matches!(old, Item::Vlan(_)));
        if loses_address && !loses_vlan {
            steps.push((link.clone(), Step::Set(item.clone())));
        }
    }

    for (link, item) in stale {
        steps.push((link.clone(), Step::Remove(item.clone())));
    }
    for (link, item) in wanted {
        steps.push((link.clone(), Step::Set(item.clone())));
    }
    steps
}

/// Whether an item is an MTU, and `wanted` has an MTU for the same interface. Setting an MTU can reset the NIC, so a
/// replaced MTU does not return to its original value first.
fn is_replaced_mtu((link, item): &(String, Item), wanted: &KernelState) -> bool {
    matches!(item, Item::Mtu(_)) && wanted.iter().any(|(name, item)| name == link && matches!(item, Item::Mtu(_)))
}

impl Step {
    /// What the step does to `link`, as the words after "unable to".
    pub fn describe(&self, link: &str) -> String {
        let (verb, item) = match self {
            Step::Set(item) => ("set", item),
            Step::Remove(item) => ("remove", item),
        };
        match item {
            Item::Vlan(Vlan { parent, id }) => format!("{verb} VLAN {id} on {parent}"),
            Item::Mtu(mtu) => format!("{verb} the MTU {mtu} on {link}"),
            Item::Address((address, prefix)) => format!("{verb} the address {address}/{prefix} on {link}"),
            Item::Route(Route { hop: NextHop { to: (address, prefix), via }, .. }) => {
                let to = if *prefix == 0 { "default route".to_owned() } else { format!("route to {address}/{prefix}") };
                let over = via.map(|gateway| format!(" over {gateway}")).unwrap_or_default();
                format!("{verb} the {to}{over} on {link}")
            }
        }
    }

    /// The key of the finding that the kernel has refused this step.
    pub fn failure_key(&self, link: &str) -> String {
        let (start, item) = match self {
            Step::Set(item) => ("unable-to-set", item),
            Step::Remove(item) => ("unable-to-remove", item),
        };
        findings::key_of(match item {
            Item::Vlan(Vlan { parent, .. }) => format!("{start}-VLAN-on {parent}"),
            Item::Mtu(_) => format!("{start}-the-MTU-on {link}"),
            Item::Address((address, prefix)) => format!("{start}-the-address {address}/{prefix} on {link}"),
            Item::Route(Route { hop: NextHop { to: (address, prefix), via }, .. }) => {
                let to = if *prefix == 0 { "default-route".to_owned() } else { format!("route-to {address}/{prefix}") };
                let over = via.map(|gateway| format!(" over {gateway}")).unwrap_or_default();
                format!("{start}-the-{to}{over} on {link}")
            }
        })
    }
}
