//! Tells two Kubernetes clusters in one mesh apart, by their CAs. A reinstalled first server creates a second one if it
//! learns nothing of its cluster in time.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use crate::renewal::certificates::Validity;
use findings::{Finding, Kind};

/// The CA of a Kubernetes cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority {
    /// When it became valid, in seconds since 1970.
    created: u64,
    certificates: BTreeSet<String>,
}

impl Authority {
    /// Parses `server-ca.crt`, or a server's answer to `/cacerts`.
    pub fn parse(pem: &str) -> Option<Authority> {
        let bodies = pem.split("-----BEGIN CERTIFICATE-----").filter_map(|part| part.split_once("-----END"));
        let certificates = bodies.map(|(body, _)| body.split_whitespace().collect()).collect();
        Some(Authority { created: Validity::parse(pem)?.not_before.secs(), certificates })
    }

    /// Whether both CAs belong to one cluster: they share at least one certificate. After a rotation, a CA may share
    /// only its root certificate with the former CA.
    pub fn is_same(&self, other: &Authority) -> bool {
        !self.certificates.is_disjoint(&other.certificates)
    }
}

/// The servers that a node must not join. `living` has each living server, with its CA if it has answered.
///
/// A node stays with the cluster of its `own` CA. A node without etcd data (`has_data`) changes clusters if all living
/// servers have another CA, as after the loss of the only server. Such a node, and a new one, picks the cluster with
/// more servers, or in a tie the older cluster.
pub fn foreign_servers(
    own: Option<&Authority>,
    has_data: bool,
    living: &[(Ipv4Addr, Option<Authority>)],
) -> Vec<Ipv4Addr> {
    if let Some(own) = own {
        let foreign = servers_outside(own, living);
        let are_all_foreign = foreign.len() == living.len();
        if has_data || !are_all_foreign {
            return foreign;
        }
    }

    let answers = living.iter().filter_map(|(_, authority)| authority.as_ref());
    match answers.min_by_key(|it| (servers_outside(it, living).len(), it.created)) {
        Some(home) => servers_outside(home, living),
        None => Vec::new(),
    }
}

/// The servers that have answered with another CA than `home`.
fn servers_outside(home: &Authority, living: &[(Ipv4Addr, Option<Authority>)]) -> Vec<Ipv4Addr> {
    let others = living.iter().filter(|(_, authority)| authority.as_ref().is_some_and(|it| !it.is_same(home)));
    others.map(|(server, _)| *server).collect()
}

/// The finding of the server `name` if the server `other` belongs to another cluster. The text is the same on both
/// servers.
pub fn finding((name, own): (&str, &Authority), (other, theirs): (&str, &Authority)) -> Option<Finding> {
    if own.is_same(theirs) {
        return None;
    }

    let (older, newer) = if (own.created, name) < (theirs.created, other) { (name, other) } else { (other, name) };
    let text = format!("this mesh has two Kubernetes clusters: that of {newer} is newer than that of {older}");
    let remedy = "give up one of them, usually the newer; on each of its servers, type: initctl stop k3s-pods --wait \
                  && cd /var/lib/rancher/k3s && mv server/db server/tls server/cred agent/server-ca.crt \
                  $(mktemp -d -p .); then on each: initctl start k3s-pods";
    Some(Finding::warning(Kind::K3s, "split", text, remedy).cluster_wide())
}

#[cfg(test)]
mod tests {
    use super::{Authority, Ipv4Addr, finding, foreign_servers};

    const OLD: &str = include_str!("../../../tests/node/k3s/client-kubelet.crt");
    const NEW: &str = include_str!("../../../tests/node/k3s/client-kubelet-with-id.crt");

    /// The CA for a letter: `o` is the old one, `n` a new one, and `r` a rotation of `o`. Any other letter has no CA.
    fn authority(letter: char) -> Option<Authority> {
        match letter {
            'o' => Authority::parse(OLD),
            'n' => Authority::parse(NEW),
            'r' => Authority::parse(&[NEW, OLD].concat()),
            _ => Authority::parse("Service Unavailable"),
        }
    }

    #[test]
    fn a_node_keeps_its_cluster_and_a_new_one_takes_the_larger_or_older() {
        // The columns: this node's CA, whether it has etcd data, the CAs of the servers, and the servers to avoid.
        let cases = [
            ('?', false, "no", "n"),
            ('?', false, "non", "o"),
            ('?', false, "??", ""),
            ('o', false, "non", "nn"),
            ('o', false, "n?", "n"),
            ('o', false, "n", ""),
            ('o', true, "n", "n"),
            ('n', true, "oo", "oo"),
            ('o', true, "r?o", ""),
        ];

        for (own, has_data, servers, foreign) in cases {
            // The last byte of a server's address is its letter, so that the result can be read as letters again.
            let living = Vec::from_iter(servers.chars().map(|it| (Ipv4Addr::from_bits(it.into()), authority(it))));
            let found = foreign_servers(authority(own).as_ref(), has_data, &living);
            assert_eq!(
                String::from_iter(found.iter().map(|it| char::from(it.octets()[3]))),
                foreign,
                "{own} {servers}"
            );
        }
    }

    #[test]
    fn both_sides_name_the_newer_cluster() {
        let [old, new] = ['o', 'n'].map(|letter| authority(letter).unwrap());
        let found = finding(("a", &new), ("b", &old)).unwrap();
        assert!(found.text.ends_with("that of a is newer than that of b"), "{found}");
        assert_eq!(finding(("b", &old), ("a", &new)), Some(found));
        assert_eq!(finding(("b", &old), ("c", &old)), None);
    }
}
