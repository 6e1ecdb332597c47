//! Judges flannel's VXLAN, which carries the traffic between the pods of different nodes.
//!
//! On each node the link has the first address of the node's range of pods. A server pings those addresses from its
//! own. It pings no pod, since a NetworkPolicy or the pod itself may drop pings.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::drain::objects::Node;
use crate::options::Options;
use base::Time;
use findings::{Finding, Kind};

/// containerd uses the first file in this directory.
pub const CNI_DIR: &str = "/var/lib/rancher/k3s/agent/etc/cni/net.d";
const FLANNEL_FILE: &str = "10-flannel.conflist";
/// A node that has rebooted may count as Ready before flannel runs. Kubernetes corrects that within a minute.
const MIN_OUTAGE: Duration = Duration::from_secs(100);

/// Whether the pods use k3s's default network. `first_cni_file` is the first name in [`CNI_DIR`].
pub fn is_default(options: &Options, first_cni_file: &str) -> bool {
    first_cni_file == FLANNEL_FILE
        && options.values("flannel-backend").all(|backend| backend == "vxlan")
        && options.values("flannel-conf").next().is_none()
}

/// A node that is Ready, and so should be in the pod network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub name: String,
    pub mesh_address: Ipv4Addr,
    pub link_address: Ipv4Addr,
}

impl Target {
    pub fn of(node: &Node) -> Option<Target> {
        if !node.is_ready() {
            return None;
        }
        Some(Target {
            name: node.name().to_owned(),
            mesh_address: node.address()?,
            link_address: node.spec.pod_cidr.split('/').next()?.parse().ok()?,
        })
    }
}

/// The result of the pings to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    Link,
    /// Its mesh address answers, and its link does not.
    OnlyMesh,
    /// The fault is not in the pod network, or pings are not allowed.
    Nothing,
}

/// Since when each node has answered only in the mesh.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Outages(BTreeMap<String, u64>);

impl Outages {
    /// Records a round of pings by the server `own`, which is among the `results`. Returns the findings.
    pub fn record(&mut self, own: &str, results: &BTreeMap<String, Reach>, now: Time) -> Vec<Finding> {
        let failed = results.iter().filter(|(_, reach)| **reach == Reach::OnlyMesh);
        self.0 = failed.map(|(name, _)| (name.clone(), self.0.get(name).copied().unwrap_or(now.secs()))).collect();

        let lasting = self.0.iter().filter(|(_, since)| now.since(Time::from_secs(**since)) >= MIN_OUTAGE);
        let cut_off = Vec::from_iter(lasting.map(|(name, _)| name.as_str()));
        let reaches_another = results.iter().any(|(name, reach)| name != own && *reach == Reach::Link);

        // The fault is this server's if it lacks its own link, or if it reaches none of several nodes.
        if cut_off.contains(&own) || (cut_off.len() > 1 && !reaches_another) {
            return vec![finding(own, "the other nodes", "")];
        }
        let fallback = format!(", and if that does not help, on {own}");
        cut_off.into_iter().map(|name| finding(name, own, &fallback)).collect()
    }
}

fn finding(node: &str, from: &str, fallback: &str) -> Finding {
    let text = format!("the pods of {node} are out of reach: flannel carries no packets between it and {from}");
    let remedy = format!("run 'initctl restart k3s' on {node}{fallback}; no firewall may drop UDP 8472 in the mesh");
    Finding::warning(Kind::Kubernetes, format!("pod-network/{node}"), text, remedy)
}

/// For a node with pods whose `net.ipv4.ip_forward` is 0. Each start of k3s sets it.
pub fn no_forwarding() -> Finding {
    let text = "the pods of this node are out of reach: something has set net.ipv4.ip_forward to 0";
    Finding::warning(Kind::Kubernetes, "forwarding", text, "run 'initctl restart k3s', and look at /etc/sysctl.d")
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::Reach::{Link, Nothing, OnlyMesh};
    use super::{FLANNEL_FILE, Options, Outages, Reach, Target, Time, is_default};

    /// The keys of the findings after a round of the server `a`. The nodes are `a`, `b` and so on.
    fn round(outages: &mut Outages, results: &[Reach], secs: u64) -> Vec<String> {
        let results = ('a'..).map(String::from).zip(results.iter().copied()).collect();
        outages.record("a", &results, Time::from_secs(secs)).into_iter().map(|finding| finding.key).collect()
    }

    #[test]
    fn the_node_at_fault_is_named() {
        let cases: [(&[Reach], &[&str]); 6] = [
            (&[Link, Link, Nothing], &[]),
            (&[Link, OnlyMesh], &["pod-network/b"]),
            (&[OnlyMesh, OnlyMesh], &["pod-network/a"]),
            (&[Link, OnlyMesh, OnlyMesh], &["pod-network/a"]),
            (&[Link, OnlyMesh, Nothing], &["pod-network/b"]),
            (&[Link, OnlyMesh, OnlyMesh, Link], &["pod-network/b", "pod-network/c"]),
        ];
        for (results, keys) in cases {
            let mut outages = Outages::default();
            assert_eq!(round(&mut outages, results, 1000), [""; 0]);
            assert_eq!(round(&mut outages, results, 1120), keys, "{results:?}");
        }
    }

    #[test]
    fn a_reboot_between_two_failures_is_no_outage() {
        let mut outages = Outages::default();
        for (secs, reach) in [(0, OnlyMesh), (60, Nothing), (120, OnlyMesh), (180, OnlyMesh), (240, Link)] {
            assert_eq!(round(&mut outages, &[Link, reach], secs), [""; 0], "{secs}");
        }
    }

    #[test]
    fn only_a_ready_node_with_a_range_is_a_target() {
        let target = |ready: &str, range: &str| {
            let addresses = json!([{"type": "InternalIP", "address": "10.42.0.7"}]);
            let status = json!({"conditions": [{"type": "Ready", "status": ready}], "addresses": addresses});
            Target::of(&from_value(json!({"spec": {"podCIDR": range}, "status": status})).unwrap())
        };
        assert_eq!(target("True", "10.44.3.0/24").unwrap().link_address.to_string(), "10.44.3.0");
        assert_eq!(target("Unknown", "10.44.3.0/24"), None);
        assert_eq!(target("True", ""), None);
    }

    #[test]
    fn another_network_is_not_judged() {
        let options = |drop_in: &str| Options::new(&from_value(json!({})).unwrap(), &[drop_in.to_owned()]);
        assert!(is_default(&options("flannel-backend: vxlan"), FLANNEL_FILE));
        assert!(!is_default(&options("debug: true"), "05-cilium.conflist"));
        for drop_in in ["flannel-backend: none", "flannel-backend: wireguard-native", "flannel-conf: /a.json"] {
            assert!(!is_default(&options(drop_in), FLANNEL_FILE), "{drop_in}");
        }
    }
}
