//! The values for config.yaml that k3s accepts, but that cannot work with the mesh or with kubelet.

use serde_json::Value;

use super::configuration::{API_PORT, ExtraConfig};
use base::bail;
use base::text::printable;

/// The UDP port of flannel's own WireGuard.
const FLANNEL_WIREGUARD_PORT: u16 = 51820;

/// The labels of Kubernetes's own domains that kubelet may set (`IsKubeletLabel` in k8s.io/kubelet).
const KUBELET_LABELS: [&str; 10] = [
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];

/// The keys whose values cannot work, each with the cause and the remedy. The ports are those of this node.
pub fn mistakes(extra: &ExtraConfig, wireguard_port: u16, gossip_port: u16) -> Vec<(&str, String)> {
    let mut found = Vec::new();
    for (key, value) in extra {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        for item in items {
            let text = match item {
                Value::String(text) => text.clone(),
                Value::Number(_) | Value::Bool(_) => item.to_string(),
                Value::Null | Value::Array(_) | Value::Object(_) => continue,
            };
            if let Err(cause) = check(key, &text, wireguard_port, gossip_port) {
                found.push((key.as_str(), printable(&cause.to_string())));
            }
        }
    }
    found
}

fn check(key: &str, value: &str, wireguard_port: u16, gossip_port: u16) -> base::Result<()> {
    let port = value.parse::<u16>().ok();
    let cause = match (key, value) {
        ("flannel-backend", "host-gw") => {
            "host-gw routes the pods' addresses through the mesh, which carries only those of nodes".to_owned()
        }
        ("flannel-backend", "wireguard-native" | "wireguard") if wireguard_port == FLANNEL_WIREGUARD_PORT => {
            format!("{value} needs UDP port {wireguard_port} of the mesh, which already encrypts the pods' traffic")
        }
        ("flannel-backend", "vxlan" | "none" | "wireguard-native" | "wireguard" | "ipsec")
        | ("supervisor-port", "0") => return Ok(()),
        ("flannel-backend", _) => format!("k3s has no backend {value:?}, and the default is vxlan"),
        ("https-listen-port" | "supervisor-port", _) if port != Some(API_PORT) => {
            format!("other nodes and 'node-agent kubeconfig' always use port {API_PORT}")
        }
        ("lb-server-port" | "apiserver-port", _) if port == Some(gossip_port) => format!("gossip has port {value}"),
        ("node-label", _) => return check_each(value, check_label),
        ("node-taint", _) => return check_each(value, check_taint),
        ("kubelet-arg", _) => {
            return match value.trim_start_matches('-').split_once('=') {
                Some(("node-labels", labels)) => check_each(labels, check_label),
                Some(("register-with-taints", taints)) => check_each(taints, check_taint),
                _ => Ok(()),
            };
        }
        _ => return Ok(()),
    };

    Err(format!("{cause}; remove the key").into())
}

/// Runs `check` on each comma-separated part of `list`. k3s joins the items of a YAML list with commas, so one item may
/// itself hold several labels or taints.
fn check_each(list: &str, check: fn(&str) -> base::Result<()>) -> base::Result<()> {
    list.split(',').filter(|item| !item.is_empty()).try_for_each(check)
}

fn check_label(text: &str) -> base::Result<()> {
    let (key, value) = text.split_once('=').ok_or_else(|| format!("{text:?} is not a label; write KEY=VALUE"))?;
    let key = key.trim();
    let value = value.trim();
    check_pair(key, value)?;

    // With a leading dot, one suffix matches both a domain and its subdomains.
    let domain = format!(".{}", key.split_once('/').map_or("", |(domain, _)| domain));
    let is_in = |domains: [&str; 2]| domains.iter().any(|suffix| domain.ends_with(suffix));
    let is_allowed = is_in([".node.kubernetes.io", ".kubelet.kubernetes.io"]) || KUBELET_LABELS.contains(&key);
    if is_in([".kubernetes.io", ".k8s.io"]) && !is_allowed {
        bail!("kubelet may not set {key}; remove it, and run 'kubectl label node NAME {key}={value}'");
    }
    Ok(())
}

fn check_taint(text: &str) -> base::Result<()> {
    let Some((rest, "NoSchedule" | "PreferNoSchedule" | "NoExecute")) = text.split_once(':') else {
        bail!("{text:?} is not a taint; write KEY=VALUE:NoSchedule, :PreferNoSchedule or :NoExecute");
    };
    let (key, value) = rest.split_once('=').unwrap_or((rest, ""));
    check_pair(key, value)
}

/// Checks the syntax that labels and taints share.
fn check_pair(key: &str, value: &str) -> base::Result<()> {
    let name = match key.split_once('/') {
        None => key,
        Some((domain, name))
            if domain == domain.to_ascii_lowercase() && domain.split('.').all(|part| is_word(part, &['-'])) =>
        {
            name
        }
        Some((domain, _)) => bail!("kubelet refuses the prefix {domain:?}; write a lower-case DNS name"),
    };

    check_word(name)?;
    if !value.is_empty() {
        check_word(value)?;
    }
    Ok(())
}

/// Checks the name or the value of a label or a taint.
fn check_word(word: &str) -> base::Result<()> {
    if word.len() > 63 || !is_word(word, &['-', '_', '.']) {
        bail!("kubelet refuses {word:?}; write 1 to 63 letters and digits, with '-', '_' or '.' between them");
    }
    Ok(())
}

/// Whether `text` consists of letters and digits, with only the characters `inner` between them.
fn is_word(text: &str, inner: &[char]) -> bool {
    let is_valid = |letter: char| letter.is_ascii_alphanumeric() || inner.contains(&letter);
    !text.is_empty() && text.chars().all(is_valid) && text.trim_matches(inner) == text
}

#[cfg(test)]
mod tests {
    use super::check;

    #[test]
    fn only_values_that_cannot_work_are_refused() {
        let cases: [(&str, &[&str], &[&str]); 7] = [
            ("flannel-backend", &["vxlan", "none"], &["host-gw", "wireguard-native", "vxlam"]),
            ("https-listen-port", &["6443"], &["7443", "x"]),
            ("supervisor-port", &["0", "6443"], &["9345"]),
            ("lb-server-port", &["6445"], &["7946"]),
            (
                "node-label",
                &["a=", "a=b, c=d", "topology.kubernetes.io/zone=a", "x.node.kubernetes.io/a=b", "x-k8s.io/a=b"],
                &["ssd", "a=b,kubernetes.io/role=c", "x.k8s.io/a=b", "room=living room", "A.b/c=d", "=a", "a=b-"],
            ),
            ("node-taint", &["a=b:NoExecute", "node-role.kubernetes.io/master:NoSchedule"], &["a=b", "a:noschedule"]),
            ("kubelet-arg", &["max-pods=20"], &["--node-labels=node-role.kubernetes.io/a=", "register-with-taints=a"]),
        ];

        for (key, good, bad) in cases {
            for value in good.iter().chain(bad) {
                assert_eq!(check(key, value, 51820, 7946).is_ok(), good.contains(value), "{key}: {value}");
            }
        }
        assert_eq!(check("flannel-backend", "wireguard-native", 51900, 7946), Ok(()));
    }
}
