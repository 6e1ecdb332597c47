//! Resolves `network:` of node.yaml against the interfaces that the machine has.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

use super::address::{NextHop, Prefix, contains};
use super::assignment::{Assignment, Interface, assignments};
use base::text::format_mac;
use config::network::{LinkSettings, Selector, Settings};

/// The metric of an interface's routes is this value plus the interface index, so the first NIC with a route is
/// preferred.
pub const BASE_METRIC: u32 = 100;
/// The length limit of an interface name (IFNAMSIZ - 1).
const MAX_NAME_BYTES: usize = 15;

/// The configuration of all interfaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Plan {
    /// The interfaces that get an address, by interface index.
    pub links: Vec<LinkPlan>,
    /// The name servers of node.yaml.
    pub dns: Vec<IpAddr>,
    /// The time servers of node.yaml.
    pub ntp: Vec<String>,
    /// The networks of the mesh and of pods. A route into them would take their traffic out of the tunnels.
    pub protected: Vec<Prefix>,
    /// A message for each interface that node.yaml names and the machine lacks.
    pub missing: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct LinkPlan {
    /// The interface that has the addresses: the physical interface, or its VLAN interface.
    pub name: String,
    /// The VLAN, if `name` is a VLAN interface.
    pub vlan: Option<Vlan>,
    pub has_carrier: bool,
    pub metric: u32,
    /// Its static addresses.
    pub addresses: Vec<Prefix>,
    /// Whether it has neither static addresses nor DHCP.
    #[serde(default)]
    pub is_unnumbered: bool,
    /// Its static routes, default routes first.
    pub routes: Vec<NextHop>,
    /// Its MTU, which overrides that of a lease.
    pub mtu: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Vlan {
    /// The physical interface.
    pub parent: String,
    /// The VLAN id.
    pub id: u16,
}

impl Plan {
    /// Makes the plan. `interfaces` must be sorted by index.
    pub fn new(settings: &Settings, interfaces: &[Interface], protected: Vec<Prefix>) -> Plan {
        let mut links = Vec::new();
        for (interface, assignment) in assignments(&settings.links, interfaces) {
            match assignment {
                Assignment::Set(setting) => links.push(LinkPlan::new(interface, setting)),
                Assignment::Dhcp => links.push(LinkPlan::new(interface, &LinkSettings::default())),
                Assignment::Pending => {}
            }
        }

        Plan {
            links,
            dns: settings.dns.clone(),
            ntp: settings.ntp.clone(),
            protected,
            missing: settings.links.iter().filter_map(|setting| missing(&setting.of, interfaces)).collect(),
        }
    }

    pub fn link(&self, name: &str) -> Option<&LinkPlan> {
        self.links.iter().find(|link| link.name == name)
    }

    /// Whether a route to this network would win against those of the cluster.
    pub(super) fn is_protected(&self, to: Prefix) -> bool {
        self.protected.iter().any(|network| contains(*network, to))
    }
}

impl LinkPlan {
    fn new(interface: &Interface, setting: &LinkSettings) -> LinkPlan {
        let defaults = setting.gateways.iter().map(|gateway| default_route(*gateway));
        let routes = setting.routes.iter().map(|route| NextHop { to: route.to, via: route.via });
        LinkPlan {
            name: setting.vlan.map_or_else(|| interface.name.clone(), |id| vlan_name(&interface.name, id)),
            vlan: setting.vlan.map(|id| Vlan { parent: interface.name.clone(), id }),
            has_carrier: interface.carrier,
            metric: BASE_METRIC.saturating_add(interface.index),
            addresses: setting.addresses.clone(),
            is_unnumbered: setting.is_unnumbered,
            routes: defaults.chain(routes).collect(),
            mtu: setting.mtu,
        }
    }

    /// Whether the interface gets its address by DHCP.
    pub fn uses_dhcp(&self) -> bool {
        self.addresses.is_empty() && !self.is_unnumbered
    }

    /// The physical interface, which has the carrier.
    pub fn interface(&self) -> &str {
        self.vlan.as_ref().map_or(&self.name, |vlan| &vlan.parent)
    }
}

/// The default route over `gateway`.
pub(super) fn default_route(gateway: IpAddr) -> NextHop {
    let any = if gateway.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    NextHop { to: (any, 0), via: Some(gateway) }
}

pub fn vlan_name(interface: &str, id: u16) -> String {
    let name = format!("{interface}.{id}");
    if name.len() <= MAX_NAME_BYTES { name } else { format!("vlan{id}") }
}

/// The message for a selector that matches no interface.
fn missing(selector: &Selector, interfaces: &[Interface]) -> Option<String> {
    let name = match selector {
        Selector::Name(name) if !interfaces.iter().any(|interface| interface.name == *name) => name.clone(),
        Selector::Mac(mac) if !interfaces.iter().any(|interface| interface.mac == Some(*mac)) => format_mac(mac),
        _ => return None,
    };

    let nics: Vec<_> = interfaces
        .iter()
        .filter(|interface| interface.is_nic)
        .map(|nic| format!("{} ({})", nic.name, nic.mac.as_ref().map(format_mac).unwrap_or_default()))
        .collect();
    let has = if nics.is_empty() { "no Ethernet interface".to_owned() } else { nics.join(", ") };
    Some(format!("there is no link {name}, which node.yaml names; this machine has {has}"))
}
