//! The environment variables that k3s must not get.

/// `INVOCATION_ID` makes k3s look for systemd's cgroups. The other variables describe a journal, sockets and a watchdog
/// that k3s did not get.
const SUPERVISOR_VARIABLES: &[&str] = &[
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "LISTEN_FDNAMES",
    "LISTEN_FDS",
    "LISTEN_PID",
    "MAINPID",
    "WATCHDOG_PID",
    "WATCHDOG_USEC",
];

/// Variables that would contradict the generated config.yaml.
const K3S_VARIABLES: &[&str] = &[
    "K3S_AGENT_TOKEN",
    "K3S_AGENT_TOKEN_FILE",
    "K3S_CLUSTER_INIT",
    "K3S_CONFIG_FILE",
    "K3S_DATA_DIR",
    "K3S_NODE_NAME",
    "K3S_RESOLV_CONF",
    "K3S_TOKEN",
    "K3S_TOKEN_FILE",
    "K3S_URL",
    "K3S_VPN_AUTH",
    "K3S_VPN_AUTH_FILE",
];

/// Secrets that only node-agent needs.
const SECRET_VARIABLES: &[&str] = &["CLUSTER_AUTH_KEY", "NODE_ALERT_URL", "NODE_ALERT_HEARTBEAT"];

/// The directories where k3s looks for iptables, modprobe and mount.
const PATH_DIRECTORIES: &[&str] = &["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// Whether the variable is removed from k3s's environment.
pub fn is_withheld(name: &str) -> bool {
    [SUPERVISOR_VARIABLES, K3S_VARIABLES, SECRET_VARIABLES].iter().any(|names| names.contains(&name))
}

/// Appends the missing directories to `path`.
pub fn path(path: &str) -> String {
    let mut directories: Vec<&str> = path.split(':').filter(|directory| !directory.is_empty()).collect();
    for directory in PATH_DIRECTORIES {
        if !directories.contains(directory) {
            directories.push(directory);
        }
    }
    directories.join(":")
}

#[cfg(test)]
mod tests {
    use super::{is_withheld, path};

    #[test]
    fn conflicting_and_secret_variables_are_withheld_and_path_is_completed() {
        for name in [
            "INVOCATION_ID",
            "WATCHDOG_USEC",
            "LISTEN_FDS",
            "K3S_URL",
            "K3S_TOKEN",
            "CLUSTER_AUTH_KEY",
            "NODE_ALERT_URL",
        ] {
            assert!(is_withheld(name), "{name}");
        }

        for name in ["NOTIFY_SOCKET", "PATH", "HOME", "NO_PROXY", "CONTAINERD_HTTP_PROXY", "NODE_NAME"] {
            assert!(!is_withheld(name), "{name}");
        }

        assert_eq!(path("/opt/bin::/usr/bin"), "/opt/bin:/usr/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin:/bin");
    }
}
