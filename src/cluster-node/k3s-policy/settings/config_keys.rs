//! The keys that k3s 1.33 to 1.37 reads from config.yaml (pkg/cli/cmds of k3s), by role. With a misspelt key, a k3s
//! server only warns, and an agent exits. Here it is refused, with the most similar key as a suggestion.

use crate::role::Role;
use base::bail;
use base::suggest::nearest;

const COMMON_KEYS: &[&str] = &[
    "airgap-extra-registry",
    "alsologtostderr",
    "bind-address",
    "config",
    "container-runtime-endpoint",
    "data-dir",
    "debug",
    "default-runtime",
    "disable-default-registry-endpoint",
    "docker",
    "enable-pprof",
    "flannel-cni-conf",
    "flannel-conf",
    "flannel-iface",
    "image-credential-provider-bin-dir",
    "image-credential-provider-config",
    "image-service-endpoint",
    "kube-proxy-arg",
    "kubelet-arg",
    "lb-server-port",
    "log",
    "node-external-dns",
    "node-external-ip",
    "node-internal-dns",
    "node-ip",
    "node-label",
    "node-name",
    "node-taint",
    "nonroot-devices",
    "pause-image",
    "prefer-bundled-bin",
    "private-registry",
    "protect-kernel-defaults",
    "resolv-conf",
    "rootless",
    "selinux",
    "server",
    "snapshotter",
    "token",
    "token-file",
    "v",
    "vmodule",
    "vpn-auth",
    "vpn-auth-file",
    "with-node-id",
];

const SERVER_KEYS: &[&str] = &[
    "advertise-address",
    "advertise-port",
    "agent-token",
    "agent-token-file",
    "apiserver-bind-address",
    "apiserver-port",
    "cluster-cidr",
    "cluster-dns",
    "cluster-domain",
    "cluster-init",
    "cluster-reset",
    "cluster-reset-restore-path",
    "datastore-cafile",
    "datastore-certfile",
    "datastore-endpoint",
    "datastore-keyfile",
    "default-local-storage-path",
    "disable",
    "disable-agent",
    "disable-apiserver",
    "disable-cloud-controller",
    "disable-controller-manager",
    "disable-etcd",
    "disable-helm-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "disable-scheduler",
    "egress-selector-mode",
    "embedded-registry",
    "etcd-arg",
    "etcd-disable-snapshots",
    "etcd-expose-metrics",
    "etcd-s3",
    "etcd-s3-access-key",
    "etcd-s3-bucket",
    "etcd-s3-bucket-lookup-type",
    "etcd-s3-config-secret",
    "etcd-s3-endpoint",
    "etcd-s3-endpoint-ca",
    "etcd-s3-folder",
    "etcd-s3-insecure",
    "etcd-s3-proxy",
    "etcd-s3-region",
    "etcd-s3-retention",
    "etcd-s3-secret-key",
    "etcd-s3-session-token",
    "etcd-s3-skip-ssl-verify",
    "etcd-s3-timeout",
    "etcd-snapshot-compress",
    "etcd-snapshot-dir",
    "etcd-snapshot-name",
    "etcd-snapshot-reconcile-interval",
    "etcd-snapshot-retention",
    "etcd-snapshot-schedule-cron",
    "flannel-backend",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "helm-controller-arg",
    "helm-job-image",
    "https-listen-port",
    "kine-tls",
    "kube-apiserver-arg",
    "kube-cloud-controller-arg",
    "kube-cloud-controller-manager-arg",
    "kube-controller-arg",
    "kube-controller-manager-arg",
    "kube-scheduler-arg",
    "secrets-encryption",
    "secrets-encryption-provider",
    "service-cidr",
    "service-node-port-range",
    "servicelb-namespace",
    "supervisor-metrics",
    "supervisor-port",
    "system-default-registry",
    "tls-san",
    "tls-san-security",
    "write-kubeconfig",
    "write-kubeconfig-group",
    "write-kubeconfig-mode",
    "write-kubeconfig-name",
];

const AGENT_KEYS: &[&str] = &["disable-apiserver-lb"];

/// The keys that are true or false, besides those that begin with `disable-`.
const SWITCHES: &[&str] = &[
    "alsologtostderr",
    "cluster-init",
    "cluster-reset",
    "debug",
    "docker",
    "embedded-registry",
    "enable-pprof",
    "etcd-disable-snapshots",
    "etcd-expose-metrics",
    "etcd-s3",
    "etcd-s3-insecure",
    "etcd-s3-skip-ssl-verify",
    "etcd-snapshot-compress",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "kine-tls",
    "nonroot-devices",
    "prefer-bundled-bin",
    "protect-kernel-defaults",
    "rootless",
    "secrets-encryption",
    "selinux",
    "supervisor-metrics",
    "tls-san-security",
    "with-node-id",
];

/// Keys that the operator may not set, and the reasons.
const RESERVED_KEYS: &[(&str, &str)] = &[
    ("bind-address", "k3s's own agent would look for the server there; k3s listens everywhere anyway"),
    ("cluster-init", "it follows from NODE_BOOTSTRAP"),
    ("cluster-reset", "it is done once, by 'node-agent etcd restore'"),
    ("config", "there is one configuration, and this is it"),
    ("data-dir", "it is /var/lib/rancher/k3s: mount a volume there"),
    ("flannel-iface", "it is the mesh's link"),
    ("log", "k3s would say that it is ready before it is"),
    ("node-ip", "it is this node's address in the mesh"),
    ("node-name", "set NODE_NAME"),
    ("protect-kernel-defaults", "kubelet would fail where it can set a value itself"),
    ("rootless", "k3s would leave the network that the mesh is in"),
    ("server", "it is found by gossip"),
    ("token", "it follows from the cluster key, unless k3s.token_file names a file"),
    ("token-file", "name the file in k3s.token_file"),
    ("vpn-auth", "the mesh is its network"),
    ("vpn-auth-file", "the mesh is its network"),
];

/// Keys that k3s has removed, and what has replaced them.
const REMOVED_KEYS: &[(&str, &str)] = &[
    ("cluster-secret", "the token, which follows from the cluster key"),
    ("disable-selinux", "selinux"),
    ("no-deploy", "disable"),
    ("no-flannel", "flannel-backend: none"),
];

/// Checks a key that the operator adds for this role. The error gives the reason. `help` is the help of the k3s that is
/// installed: a newer one may have more keys.
pub fn check(role: Role, key: &str, help: &str) -> base::Result<()> {
    if let Some((_, why)) = RESERVED_KEYS.iter().find(|(ours, _)| *ours == key) {
        bail!("not to be set: {why}");
    }

    let [own, other_role_keys] = match role {
        Role::Server => [SERVER_KEYS, AGENT_KEYS],
        Role::Agent => [AGENT_KEYS, SERVER_KEYS],
    };
    if COMMON_KEYS.contains(&key) || own.contains(&key) || help.lines().any(|line| option_name(line) == Some(key)) {
        return Ok(());
    }

    if let Some((_, now)) = REMOVED_KEYS.iter().find(|(removed, _)| *removed == key) {
        bail!("k3s has removed this key; its replacement is {now}");
    }
    if other_role_keys.contains(&key) {
        return Err(match role {
            Role::Server => "a server has no such key: it is an agent's; set it under k3s.agent".into(),
            Role::Agent => "an agent has no such key, and would not start: it is a server's".into(),
        });
    }

    match nearest(key, COMMON_KEYS.iter().chain(own).copied()) {
        Some(near) => Err(format!("k3s has no such key; did you mean {near}?").into()),
        None => Err(format!("k3s has no such key; see 'k3s {} --help'", role.word()).into()),
    }
}

/// Whether `key` is known to take a text or a number, so that a value such as `no` does not mean false.
pub fn takes_text(key: &str) -> bool {
    let is_known = [COMMON_KEYS, SERVER_KEYS, AGENT_KEYS].iter().any(|keys| keys.contains(&key));
    is_known && !key.starts_with("disable-") && !SWITCHES.contains(&key)
}

/// The name of the option in a line of the help, such as `--node-ip value, -i value`.
fn option_name(line: &str) -> Option<&str> {
    line.trim_start().strip_prefix("--")?.split([' ', ',', '=']).next()
}

#[cfg(test)]
mod tests {
    use super::{AGENT_KEYS, COMMON_KEYS, RESERVED_KEYS, SERVER_KEYS, check};
    use crate::Role;

    #[test]
    fn keys_are_checked_by_role() {
        assert_eq!(check(Role::Server, "disable", ""), Ok(()));
        assert_eq!(check(Role::Agent, "node-label", ""), Ok(()));
        assert_eq!(
            check(Role::Agent, "disable", ""),
            Err("an agent has no such key, and would not start: it is a server's".into())
        );

        assert_eq!(check(Role::Agent, "disable-apiserver-lb", ""), Ok(()));
        assert_eq!(
            check(Role::Server, "disable-apiserver-lb", ""),
            Err("a server has no such key: it is an agent's; set it under k3s.agent".into())
        );

        assert_eq!(check(Role::Server, "disabel", ""), Err("k3s has no such key; did you mean disable?".into()));
        assert_eq!(check(Role::Server, "tls_san", ""), Err("k3s has no such key; did you mean tls-san?".into()));
        assert_eq!(
            check(Role::Agent, "zebra-crossing-light", ""),
            Err("k3s has no such key; see 'k3s agent --help'".into())
        );
        assert_eq!(
            check(Role::Server, "log", ""),
            Err("not to be set: k3s would say that it is ready before it is".into())
        );
    }

    #[test]
    fn a_key_from_the_help_is_accepted_and_a_removed_key_is_refused() {
        let help = "OPTIONS:\n   --config FILE, -c FILE  (config)\n   --zebra value           (agent/node) Stripes\n";
        assert_eq!(check(Role::Agent, "zebra", help), Ok(()));
        assert!(check(Role::Agent, "zebra", "").is_err());
        assert!(check(Role::Agent, "token", help).is_err());
        assert_eq!(
            check(Role::Server, "no-deploy", help),
            Err("k3s has removed this key; its replacement is disable".into())
        );
    }

    #[test]
    fn the_lists_are_sorted_and_disjoint_and_contain_the_reserved_keys() {
        for list in [COMMON_KEYS, SERVER_KEYS, AGENT_KEYS] {
            assert!(list.is_sorted());
        }
        for key in COMMON_KEYS {
            assert!(!SERVER_KEYS.contains(key), "{key}");
            assert!(!AGENT_KEYS.contains(key), "{key}");
        }
        assert!(RESERVED_KEYS.iter().all(|(key, _)| COMMON_KEYS.contains(key) || SERVER_KEYS.contains(key)));
    }
}
