//! Checks the network for k3s: packet forwarding, name servers, iptables, and the mesh itself.

use std::net::{IpAddr, Ipv4Addr};

use super::advice::Lack;
use super::checker::{Check, Checker};
use super::facts::SYN_SENT_TIMEOUT;
use super::kernel::differing;
use crate::address_change::{ETCD_WAL_DIR, Relocation, relocation, remedy};
use crate::{Facts, Finding, Fix, Need};

/// The file for the name servers that pods can reach.
const RESOLV_CONF: &str = "/run/cluster-os/resolv.conf";
/// Docker's embedded name server. On a user-defined network, as with Compose, Docker writes it into resolv.conf
/// whatever `--dns` says.
const DOCKER_RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

/// The findings of this file.
pub(super) fn all(checker: &Checker<'_>) -> Vec<Finding> {
    vec![
        forwarding(checker),
        default_route(checker.facts),
        inotify(checker),
        dns(checker),
        iptables(checker),
        link(checker),
        node_ip(checker),
        ranges(checker),
    ]
}

/// The kernel has to forward the packets of pods.
fn forwarding(checker: &Checker<'_>) -> Finding {
    let check = Check(14, "forwarding", Need::Should);
    let mut wanted = vec![("net.ipv4.conf.all.forwarding", "1"), ("net.ipv4.conf.default.forwarding", "1")];
    // A strict reverse-path filter drops packets from vxlan.
    for key in ["net.ipv4.conf.all.rp_filter", "net.ipv4.conf.default.rp_filter"] {
        if checker.facts.sysctl(key) == Ok("1") {
            wanted.push((key, "2"));
        }
    }
    wanted.push(("net.bridge.bridge-nf-call-iptables", "1"));
    // After an unanswered SYN to a dead pod, conntrack keeps the DNAT entry, and sends each new connection from the
    // same source port to that pod too. kube-proxy deletes such entries only for UDP. So the timeout is shortened,
    // unless the owner has changed the kernel's default of 120 s.
    if checker.facts.sysctl(SYN_SENT_TIMEOUT) == Ok("120") {
        wanted.push((SYN_SENT_TIMEOUT, "5"));
    }
    differing(checker, check, &wanted)
}

/// kube-proxy redirects a packet to a service only after the kernel has found a route for it.
fn default_route(facts: &Facts) -> Finding {
    let check = Check(14, "default-route", Need::Should);
    let services = facts.ranges.services;
    if facts.routed {
        return check.fine(format!("there is a route to services, {services}"));
    }
    check.cannot(
        format!("there is no route to services, {services}, so processes of the host network do not reach them"),
        facts.kind.remedy(Lack::DefaultRoute),
    )
}

/// k3s and its pods watch many files, for which the kernel's limits must be high enough.
fn inotify(checker: &Checker<'_>) -> Finding {
    let check = Check(14, "inotify", Need::Should);
    let minimums = [("fs.inotify.max_user_watches", "524288"), ("fs.inotify.max_user_instances", "512")];
    let low: Vec<_> = minimums.into_iter().filter(|(key, min)| is_below(checker.facts, key, min)).collect();
    if low.is_empty() { check.fine("enough files can be watched") } else { differing(checker, check, &low) }
}

/// Whether the sysctl `key` is a number below `min`.
fn is_below(facts: &Facts, key: &str, min: &str) -> bool {
    let Ok(value) = facts.sysctl(key) else { return false };
    match (value.parse::<u64>(), min.parse::<u64>()) {
        (Ok(value), Ok(min)) => value < min,
        _ => false,
    }
}

/// Pods need name servers that they can reach.
fn dns(checker: &Checker<'_>) -> Finding {
    let check = Check(16, "dns", Need::Should);
    if checker.facts.arguments.iter().any(|(key, _)| *key == "resolv-conf") {
        return check.fine("k3s is told which name servers pods use");
    }

    let text = checker.facts.resolv_conf.as_deref().unwrap_or_default();
    let (local_only, reachable) = servers(text);
    if local_only.is_empty() && !reachable.is_empty() {
        return check.fine("/etc/resolv.conf names servers that pods can reach");
    }

    let seen = match local_only.first() {
        Some(local_only) => format!("/etc/resolv.conf names {local_only}, which pods cannot reach"),
        None => "/etc/resolv.conf names no server".to_owned(),
    };
    if reachable.is_empty() {
        let role = checker.facts.role.word();
        let setting = format!("set resolv-conf under k3s.{role} in node.yaml");
        let remedy = if local_only.contains(&DOCKER_RESOLVER) {
            format!("{setting} to a file with a server that they can reach; without it k3s has pods ask 8.8.8.8")
        } else {
            format!("{}, or {setting}; without either k3s has pods ask 8.8.8.8", checker.remedy(Lack::NameServer))
        };
        return check.cannot(seen, remedy);
    }

    let text: String = reachable.iter().map(|address| format!("nameserver {address}\n")).collect();
    let fixes = vec![
        Fix::File { path: RESOLV_CONF, text },
        Fix::Argument { key: "resolv-conf", value: RESOLV_CONF.to_owned() },
    ];
    checker.todo(check, &seen, fixes, "make /run/cluster-os writable")
}

/// Parses resolv.conf. Returns the name servers that only this host can reach, and those that pods can reach, too.
/// Docker lists the upstream servers of its embedded name server in the comment `ExtServers`. It writes `host(ADDRESS)`
/// for a server that it queries from the host's network.
fn servers(text: &str) -> (Vec<IpAddr>, Vec<IpAddr>) {
    let mut all: Vec<IpAddr> = Vec::new();
    for line in text.lines() {
        if let Some(server) = line.trim().strip_prefix("nameserver") {
            // A link-local address has a zone, as in `fe80::1%eth0`, and a comment may follow.
            let address = server.trim().split(['%', ' ', '\t']).next().unwrap_or_default();
            if let Ok(address) = address.parse::<IpAddr>() {
                all.push(address);
            }
        }

        if let Some((_, list)) = line.split_once("ExtServers:") {
            let list = list.trim().trim_start_matches('[').trim_end_matches(']');
            all.extend(list.split([' ', ',']).filter_map(external_server));
        }
    }

    all.into_iter().partition(|address| match address {
        IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local() || v4.is_unspecified(),
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unspecified(),
    })
}

/// Parses one item of Docker's `ExtServers`.
fn external_server(item: &str) -> Option<IpAddr> {
    let address = item.strip_prefix("host(").and_then(|rest| rest.strip_suffix(')')).unwrap_or(item);
    address.parse().ok()
}

/// iptables 1.8.0 to 1.8.4 loses rules; k3s bundles a newer version of its own.
fn iptables(checker: &Checker<'_>) -> Finding {
    let check = Check(17, "iptables", Need::Must);
    let Some(text) = &checker.facts.iptables else { return check.fine("none here, so k3s uses its own") };
    let version = text.split_whitespace().find_map(|word| word.strip_prefix('v')).unwrap_or("?");
    if matches!(version, "1.8.0" | "1.8.1" | "1.8.2" | "1.8.3" | "1.8.4") {
        let seen = format!("iptables {version} is known to lose rules");
        return checker.require_argument(check, &seen, "prefer-bundled-bin", "true".to_owned());
    }
    check.fine(format!("iptables {version}"))
}

/// The mesh's interface must be up with its address before k3s starts, because flannel reads the address only once.
fn link(checker: &Checker<'_>) -> Finding {
    let check = Check(18, "wg0", Need::Must);
    let name = &checker.facts.interface;
    let Some(address) = &checker.facts.address else {
        return check.cannot("this node has no identity, and so no address", "run 'node-agent init' first");
    };
    let remedy = "start the unit wg0 first ('node-agent wg0'), and look at 'initctl logs wg0'";
    match &checker.facts.link {
        None => check.cannot(format!("there is no {name}"), remedy),
        Some(link) if !link.up => check.cannot(format!("{name} is down"), remedy),
        Some(link) if !link.addresses.contains(address) => {
            check.cannot(format!("{name} does not have {address}"), remedy)
        }
        Some(_) => check.fine(format!("{name} is up with {address}")),
    }
}

/// A server's mesh address must not have changed, because etcd identifies the server by its first address for ever.
fn node_ip(checker: &Checker<'_>) -> Finding {
    let check = Check(18, "node-ip", Need::Must);
    let facts = checker.facts;
    let Some(now) = facts.address else { return check.moot("see wg0") };
    match relocation(facts.role, facts.last_address, now, facts.has(ETCD_WAL_DIR)) {
        Relocation::Settled => check.fine(format!("k3s uses {now}")),
        Relocation::Restart { from } => check.fine(format!("k3s used {from}, and will use {now} at its next start")),
        Relocation::Stranded { from } => check.cannot(
            format!("this node's mesh address is {now}, and its etcd knows it by {from}"),
            remedy(&facts.node_name),
        ),
    }
}

/// The networks of pods and services must not overlap any other.
fn ranges(checker: &Checker<'_>) -> Finding {
    let check = Check(18, "ranges", Need::Should);
    let ranges = &checker.facts.ranges;
    let overlap = checker.facts.networks.iter().find_map(|network| {
        let range =
            ranges.both().into_iter().find(|range| range.overlaps_network(network.address, network.prefix_length))?;
        Some((range, network))
    });

    match overlap {
        None => check.fine(format!("pods get {}, services {}, and no link has either", ranges.pods, ranges.services)),
        Some((range, network)) => check.cannot(
            format!("{range} overlaps {} of {}", network_of(network.address, network.prefix_length), network.interface),
            "set cluster-cidr and service-cidr under k3s.server in node.yaml, the same on every server, before the first start",
        ),
    }
}

/// The network of `address` as text, with the host bits cleared.
fn network_of(address: Ipv4Addr, length: u8) -> String {
    let mask = u32::MAX.checked_shl(32 - u32::from(length.min(32))).unwrap_or(0);
    format!("{}/{length}", Ipv4Addr::from_bits(address.to_bits() & mask))
}

#[cfg(test)]
mod tests {
    use super::servers;
    use std::net::IpAddr;

    #[test]
    fn the_upstream_servers_of_dockers_resolver_are_parsed() {
        let text = "# Generated by Docker Engine.\nnameserver 127.0.0.11\noptions ndots:0\n\
                    # Based on host file: '/etc/resolv.conf' (internal resolver)\n# ExtServers: [host(127.0.0.53) 10.0.0.2]\n";
        let (local_only, reachable) = servers(text);
        assert_eq!(local_only.len(), 2);
        assert_eq!(reachable, vec!["10.0.0.2".parse::<std::net::IpAddr>().expect("an address")]);

        let text = "nameserver 127.0.0.11\n# ExtServers: [host(10.0.0.2) host(fd00::2)]\n";
        let expected: Vec<IpAddr> = ["10.0.0.2", "fd00::2"].map(|address| address.parse().expect("an address")).into();
        assert_eq!(servers(text).1, expected);

        assert_eq!(servers("nameserver fe80::1\nnameserver 192.168.1.1\n").0.len(), 1);
        assert_eq!(servers(""), (Vec::new(), Vec::new()));
    }
}
