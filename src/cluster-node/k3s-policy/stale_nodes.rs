//! Corrects the address in a Kubernetes Node object if the node's mesh address has changed, as after a restore.
//!
//! kubelet does not update the addresses of a Node: it leaves that to k3s's cloud controller. But k3s's network policy
//! controller runs earlier, finds no interface with the old address, and shuts k3s down (`pkg/agent/netpol` of k3s). So
//! the Node has to be corrected before k3s starts on that node.

use std::net::Ipv4Addr;

use serde_json::json;

use crate::api::{Patch, Request};
use crate::drain::objects::Node;
use crate::drain::requests::{Chore, node_path};
use crate::removal::census::{Census, Presence};

/// The annotations from which the cloud controller would restore the old address.
const ANNOTATIONS: [&str; 2] = ["k3s.io/internal-ip", "alpha.kubernetes.io/provided-node-ip"];

/// The chores for all stale `nodes`. `own` is the name of this server's Node.
pub fn corrections(nodes: &[Node], census: &Census, own: &str) -> Vec<Chore> {
    nodes.iter().filter_map(|node| correction(node, census, own)).collect()
}

/// The change that corrects `node`; `None` if `node` has the right address, or is being deleted.
fn correction(node: &Node, census: &Census, own: &str) -> Option<Chore> {
    if node.metadata.deletion_timestamp.is_some() {
        return None;
    }

    let old = node.mesh_address()?;
    let new = member_address(node, census, own).filter(|new| new.to_string() != old)?;
    let text = format!("the Node {} has the address {old}: giving it {new}", node.name());
    Some(Chore { request: readdress(node, old, new), text })
}

/// The present address of the member that runs as `node`. A reinstalled machine has the name of the machine that it
/// replaces, but must not get its Node. The removal of the old machine finds the Node by the old address, so that
/// address has to stay.
fn member_address(node: &Node, census: &Census, own: &str) -> Option<Ipv4Addr> {
    let host = if node.name() == own {
        census.host(&census.own)
    } else {
        census.owner(node.name(), &node.ipv4_addresses()).or_else(|| census.only_member_named(node.name()))
    };

    match host?.presence {
        Presence::Up(address) => Some(address),
        Presence::Away | Presence::Expelled => None,
    }
}

/// The request that replaces the address `old` in the status and the annotations of `node`. One patch suffices, since a
/// patch of the status may also change annotations. The request fails if the Node has changed since it was read.
fn readdress(node: &Node, old: &str, new: Ipv4Addr) -> Request {
    let new = new.to_string();
    let addresses = node.status.addresses.iter().map(|it| {
        let is_stale = it.kind == "InternalIP" && it.address == old;
        json!({"type": it.kind, "address": if is_stale { &new } else { &it.address }})
    });
    let present = ANNOTATIONS.iter().filter(|key| node.metadata.annotations.contains_key(**key));
    let annotations = serde_json::Map::from_iter(present.map(|key| ((*key).to_owned(), json!(new))));

    let metadata = json!({"resourceVersion": node.metadata.resource_version, "annotations": annotations});
    let patch = json!({"metadata": metadata, "status": {"addresses": Vec::from_iter(addresses)}});
    Request::patch(Patch::Merge, &format!("{}/status", node_path(node.name())), patch)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{Census, Ipv4Addr, Presence, corrections};
    use crate::removal::census::Host;
    use mesh::{Identity, Subnet, address::address};

    /// The member with the seed `k`, and its first address.
    fn host(k: u8, name: &str, presence: fn(Ipv4Addr) -> Presence) -> Host {
        let id = Identity::from_seed(&[k; 32]).node_id().clone();
        Host { presence: presence(address(&id, Subnet::DEFAULT, 0)), id, name: name.to_owned() }
    }

    fn address_of(k: u8) -> String {
        address(&host(k, "", Presence::Up).id, Subnet::DEFAULT, 0).to_string()
    }

    /// The corrected address of the Node `name`. Its old address is that of the identity with the seed 9. The
    /// correcting server `a` has the seed 1.
    fn corrected(name: &str, others: &[Host]) -> Option<String> {
        let own = host(1, "a", Presence::Up);
        let hosts = [std::slice::from_ref(&own), others].concat();
        let census = Census { own: own.id, subnet: Subnet::DEFAULT, hosts, is_key_spread: true };
        let addresses =
            json!([{"type": "InternalIP", "address": address_of(9)}, {"type": "Hostname", "address": name}]);
        let metadata = json!({"name": name, "annotations": {"k3s.io/internal-ip": address_of(9)}});
        let node = from_value(json!({"metadata": metadata, "status": {"addresses": addresses}})).unwrap();

        let patch = corrections(&[node], &census, "a").pop()?.request.body?;
        let new = &patch["status"]["addresses"][0]["address"];
        assert_eq!(patch["metadata"]["annotations"], json!({"k3s.io/internal-ip": new}));
        assert_eq!(patch["status"]["addresses"][1], addresses[1]);
        new.as_str().map(str::to_owned)
    }

    #[test]
    fn a_node_gets_the_address_of_its_successor() {
        assert_eq!(corrected("a", &[host(9, "a", |_| Presence::Away)]), Some(address_of(1)));
        assert_eq!(corrected("b", &[host(2, "B", Presence::Up)]), Some(address_of(2)));
        let moved = host(9, "b", |_| Presence::Up(Ipv4Addr::new(10, 42, 0, 5)));
        assert_eq!(corrected("b", &[moved]).as_deref(), Some("10.42.0.5"));
    }

    #[test]
    fn a_node_keeps_its_address_if_that_is_right_or_its_member_is_not_up() {
        assert_eq!(corrected("b", &[host(9, "b", Presence::Up)]), None);
        assert_eq!(corrected("b", &[host(2, "b", |_| Presence::Away)]), None);
        assert_eq!(corrected("b", &[host(2, "b", Presence::Up), host(9, "b", |_| Presence::Away)]), None);
        assert_eq!(corrected("b", &[host(2, "b", Presence::Up), host(9, "b", |_| Presence::Expelled)]), None);
    }
}
