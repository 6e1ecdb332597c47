//! Chooses the name servers, search domains and time servers. Those of node.yaml replace all others.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::advertisement::Value;
use super::state::NetworkState;

/// The resolver ignores further name servers (MAXNS), and kubelet warns of them for each pod.
const MAX_NAME_SERVERS: usize = 3;
/// Each search domain costs a query for every name that is not found, also in pods.
const MAX_SEARCH_DOMAINS: usize = 6;

impl NetworkState {
    /// The content of `/etc/resolv.conf`.
    pub fn resolv_conf(&self) -> String {
        if !self.plan.dns.is_empty() {
            return self.plan.dns.iter().map(|server| format!("nameserver {server}\n")).collect();
        }

        let links = self.links_by_preference();
        let mut servers = Vec::new();
        let mut link_local = Vec::new();
        let mut domains = Vec::new();
        for lease in links.iter().filter_map(|link| self.leases.get(*link)) {
            servers.extend(lease.dns.iter().map(IpAddr::to_string));
            domains.extend(lease.search.iter().cloned());
        }

        for link in links {
            for value in self.advertised.on(link) {
                match value {
                    Value::Server(server) if server.is_unicast_link_local() => {
                        link_local.push(format!("{server}%{link}"))
                    }
                    Value::Server(server) => servers.push(server.to_string()),
                    Value::Domain(domain) => domains.push(domain.clone()),
                }
            }
        }

        // Pods inherit this file and cannot reach a link-local address, so such a server is the last resort.
        let servers = distinct(if servers.is_empty() { link_local } else { servers }, MAX_NAME_SERVERS);
        let mut text: String = servers.iter().map(|server| format!("nameserver {server}\n")).collect();
        if !domains.is_empty() {
            text += &format!("search {}\n", distinct(domains, MAX_SEARCH_DOMAINS).join(" "));
        }
        text
    }

    /// The names or addresses of the time servers.
    pub fn time_servers(&self) -> Vec<String> {
        if !self.plan.ntp.is_empty() {
            return self.plan.ntp.clone();
        }
        // The list is sorted, so that a server which rotates it does not restart chronyd at each renewal.
        let leased: BTreeSet<&IpAddr> = self.leases.values().flat_map(|lease| &lease.ntp).collect();
        leased.into_iter().map(IpAddr::to_string).collect()
    }

    /// The names of all interfaces, those with carrier first.
    fn links_by_preference(&self) -> Vec<&str> {
        let mut planned: Vec<_> = self.plan.links.iter().collect();
        planned.sort_by_key(|link| !link.has_carrier);
        let others = self.leases.keys().filter(|name| self.plan.link(name).is_none());
        planned.into_iter().map(|link| &link.name).chain(others).map(String::as_str).collect()
    }
}

/// The first `limit` distinct values.
fn distinct(values: Vec<String>, limit: usize) -> Vec<String> {
    let mut seen = BTreeSet::new();
    values.into_iter().filter(|value| seen.insert(value.clone())).take(limit).collect()
}
