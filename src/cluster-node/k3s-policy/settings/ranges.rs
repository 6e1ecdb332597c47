//! The networks of pods and services. They are derived from the mesh alone, since all servers of a cluster must use the
//! same ones. A cluster keeps them when the mesh gets another subnet.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::net::{IpAddr, Ipv4Addr};

use serde_json::Value;

use base::{Context, bail};
use mesh::Subnet;

/// The keys of config.yaml for the networks of pods and of services.
const KEYS: [&str; 2] = ["cluster-cidr", "service-cidr"];

/// The candidate networks, in order of preference; each list begins with k3s's default. One that overlaps the mesh is
/// skipped, as 10.42.0.0/16 is by default.
const POD_RANGES: &[&str] = &["10.42.0.0/16", "10.44.0.0/16", "172.28.0.0/16"];
const SERVICE_RANGES: &[&str] = &["10.43.0.0/16", "10.45.0.0/16", "172.29.0.0/16"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range(Subnet);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ranges {
    /// `cluster-cidr`.
    pub pods: Range,
    /// `service-cidr`.
    pub services: Range,
}

impl Range {
    pub fn parse(text: &str) -> base::Result<Range> {
        text.parse().map(Range).map_err(|cause| format!("{text:?} is {cause}").into())
    }

    /// The first host address. In the range of services it is that of the API of Kubernetes.
    pub fn first(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.0.network().to_bits() | 1)
    }

    pub fn overlaps(self, other: Subnet) -> bool {
        self.overlaps_network(other.network(), other.length())
    }

    /// Whether it overlaps the network of `address` with a prefix of `length` bits.
    pub fn overlaps_network(self, address: Ipv4Addr, length: u8) -> bool {
        let mask = u32::MAX.checked_shl(32 - u32::from(length.min(32))).unwrap_or(0);
        let own = self.0.network();
        // Two networks overlap if one of them contains the other.
        self.0.contains(IpAddr::V4(address)) || (own.to_bits() ^ address.to_bits()) & mask == 0
    }
}

impl Display for Range {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The network for the setting `key`: the `wanted` one, or else the first of `defaults` that does not overlap the mesh.
fn pick(mesh: Subnet, key: &str, wanted: Option<&str>, defaults: &[&str]) -> base::Result<Range> {
    if let Some(text) = wanted {
        let range = Range::parse(text).context(key)?;
        if range.overlaps(mesh) {
            bail!("{key}: {range} overlaps the mesh, {mesh}");
        }
        return Ok(range);
    }

    let free = defaults.iter().filter_map(|text| Range::parse(text).ok()).find(|range| !range.overlaps(mesh));
    free.ok_or_else(|| {
        format!("{key}: the mesh, {mesh}, overlaps every default ({}); set {key}", defaults.join(", ")).into()
    })
}

impl Ranges {
    /// Picks the first networks that do not overlap the mesh. `pods` and `services` are the operator's choices in
    /// node.yaml. The error names the networks that overlap.
    pub fn choose(mesh: Subnet, pods: Option<&str>, services: Option<&str>) -> base::Result<Ranges> {
        let ranges = Ranges {
            pods: pick(mesh, "cluster-cidr", pods, POD_RANGES)?,
            services: pick(mesh, "service-cidr", services, SERVICE_RANGES)?,
        };
        if ranges.pods.overlaps(ranges.services.0) {
            bail!("cluster-cidr: {} overlaps service-cidr, {}", ranges.pods, ranges.services);
        }
        Ok(ranges)
    }

    /// Like [`Ranges::choose`], with the choices in `k3s.server` of node.yaml.
    pub fn configured(mesh: Subnet, server: &BTreeMap<String, Value>) -> base::Result<Ranges> {
        let [pods, services] = KEYS.map(|key| server.get(key)?.as_str());
        Ranges::choose(mesh, pods, services)
    }

    /// The two lines that config.yaml has for these networks.
    pub fn lines(&self) -> String {
        KEYS.iter().zip(self.both()).map(|(key, range)| format!("{key}: \"{range}\"\n")).collect()
    }

    /// Finds the [`Ranges::lines`] in a text.
    pub fn from_lines(text: &str) -> Option<Ranges> {
        let value = |key| text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(": "));
        let [pods, services] = KEYS.map(|key| Range::parse(value(key)?.trim_matches('"')).ok());
        Some(Ranges { pods: pods?, services: services? })
    }

    /// Pins these networks in `k3s.server`, so that the cluster keeps them with the subnet `mesh`. A network is added
    /// only if the operator has not set it, and if the default for `mesh` would be a different one.
    pub fn keep(&self, mesh: Subnet, server: &mut BTreeMap<String, Value>) {
        let defaults = match Ranges::choose(mesh, None, None) {
            Ok(ranges) => [Some(ranges.pods), Some(ranges.services)],
            Err(_) => [None, None],
        };
        for ((key, range), default) in KEYS.into_iter().zip(self.both()).zip(defaults) {
            if default != Some(range) {
                server.entry(key.to_owned()).or_insert_with(|| range.to_string().into());
            }
        }
    }

    /// An error for each of these networks that does not contain the corresponding `old` network. The cluster's pods
    /// and Services would lose their addresses.
    pub fn moves_from(&self, old: &Ranges) -> Vec<String> {
        let mut errors = Vec::new();
        for ((key, new), old) in KEYS.into_iter().zip(self.both()).zip(old.both()) {
            let contains_old = new.overlaps(old.0) && new.0.length() <= old.0.length();
            if !contains_old {
                errors.push(format!(
                    "k3s.server.{key}: this cluster has {old}, and Kubernetes cannot move to {new}; write {old}"
                ));
            }
        }
        errors
    }

    /// The networks of pods and of services.
    pub fn both(&self) -> [Range; 2] {
        [self.pods, self.services]
    }
}

#[cfg(test)]
mod tests {
    use super::Ranges;
    use mesh::Subnet;

    fn chosen(mesh: &str, pods: Option<&str>, services: Option<&str>) -> String {
        match Ranges::choose(mesh.parse().expect("a subnet"), pods, services) {
            Ok(ranges) => format!("{} {}", ranges.pods, ranges.services),
            Err(cause) => cause.to_string(),
        }
    }

    #[test]
    fn nothing_overlaps_the_mesh() {
        assert_eq!(chosen("10.42.0.0/16", None, None), "10.44.0.0/16 10.43.0.0/16");
        assert_eq!(chosen("10.43.9.0/24", None, None), "10.42.0.0/16 10.45.0.0/16");
        assert_eq!(chosen("192.168.7.0/24", None, None), "10.42.0.0/16 10.43.0.0/16");
        assert_eq!(chosen("10.0.0.0/8", None, None), "172.28.0.0/16 172.29.0.0/16");
        assert_eq!(chosen("0.0.0.0/1", None, None), "172.28.0.0/16 172.29.0.0/16");

        for mesh in [Subnet::DEFAULT, "10.44.0.0/14".parse().expect("a subnet")] {
            let ranges = Ranges::choose(mesh, None, None).expect("ranges");
            assert!(ranges.both().iter().all(|range| !range.overlaps(mesh)));
        }
    }

    #[test]
    fn configured_ranges_must_be_valid_and_must_not_overlap() {
        assert_eq!(chosen("10.42.0.0/16", Some("10.50.0.0/16"), Some("10.51.0.0/16")), "10.50.0.0/16 10.51.0.0/16");
        assert_eq!(
            chosen("10.42.0.0/16", Some("10.42.128.0/17"), None),
            "cluster-cidr: 10.42.128.0/17 overlaps the mesh, 10.42.0.0/16"
        );
        assert_eq!(
            chosen("10.42.0.0/16", Some("10.43.0.0/16"), None),
            "cluster-cidr: 10.43.0.0/16 overlaps service-cidr, 10.43.0.0/16"
        );
        let text = chosen("10.42.0.0/16", Some("ten"), None);
        assert!(text.starts_with("cluster-cidr: \"ten\" is not an IPv4 network"), "{text}");
    }
}
