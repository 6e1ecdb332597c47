//! The settings of k3s that belong to the cluster, and not to one node.

use super::configuration::ExtraConfig;

/// Keys of `k3s.server` that must be equal on all servers. None of them has a secret as its value. Agents get these
/// settings from a server.
const KEYS: &[&str] = &[
    "cluster-cidr",
    "cluster-dns",
    "cluster-domain",
    "disable",
    "disable-cloud-controller",
    "disable-helm-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "egress-selector-mode",
    "embedded-registry",
    "flannel-backend",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "secrets-encryption",
    "secrets-encryption-provider",
    "service-cidr",
    "service-node-port-range",
    "supervisor-metrics",
];

/// The part of `k3s.server` that must be equal on all servers.
pub fn settings(server: &ExtraConfig) -> ExtraConfig {
    let equal = server.iter().filter(|(key, _)| KEYS.contains(&key.as_str()));
    equal.map(|(key, value)| (key.clone(), value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::KEYS;
    use crate::Role;
    use crate::settings::config_keys;

    #[test]
    fn every_key_may_be_set_on_a_server() {
        for key in KEYS {
            assert_eq!(config_keys::check(Role::Server, key, ""), Ok(()), "{key}");
        }
    }
}
