//! Writes the whole config.yaml of k3s.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde_json::Value;

use super::config_keys;
pub use super::config_keys::takes_text;
use super::ranges::Ranges;
use crate::role::{Role, Start};

/// The keys that the operator adds under `k3s.server` or `k3s.agent` in node.yaml.
pub type ExtraConfig = BTreeMap<String, Value>;

#[derive(Clone, Debug)]
pub struct Inputs<'a> {
    pub role: Role,
    /// How the node starts. One that waits for a server has no configuration yet.
    pub start: &'a Start,
    pub name: &'a str,
    /// Its address in the mesh.
    pub address: Ipv4Addr,
    /// Its address outside of the mesh, if it has one.
    pub lan: Option<IpAddr>,
    /// The address that the nodes of the LAN share, if there is one.
    pub virtual_ip: Option<Ipv4Addr>,
    /// `k3s.server` of node.yaml, from which an agent learns the cluster's settings.
    pub server_extra: &'a ExtraConfig,
    /// The link of the mesh.
    pub interface: &'a str,
    pub ranges: Ranges,
    /// The path of the token.
    pub token_file: &'a str,
    /// The settings that follow from the state of the host.
    pub arguments: &'a [(&'static str, String)],
    /// The operator's additions.
    pub extra: &'a ExtraConfig,
}

pub const CONFIG_PATH: &str = "/etc/rancher/k3s/config.yaml";

/// The first line, which distinguishes the generated file from a hand-written one.
pub const HEADER: &str = "# The configuration of k3s, written by 'node-agent k3s' at every start.";

/// The port of k3s's API, for servers and agents.
pub const API_PORT: u16 = mesh::firewall::API_PORT;

const EXTERNAL_IP_KEY: &str = "node-external-ip";

/// For these keys, the operator's values are appended to the generated list. For all other keys they replace the
/// generated value.
const LIST_KEYS: &[&str] = &["kubelet-arg", "tls-san"];

/// The errors in the operator's additions, each as `KEY: CAUSE`. `help` is the help of the k3s that is installed, or
/// empty.
pub fn mistakes(role: Role, extra: &ExtraConfig, help: &str) -> Vec<String> {
    extra.iter().filter_map(|(key, value)| mistake(role, key, value, help)).collect()
}

fn mistake(role: Role, key: &str, value: &Value, help: &str) -> Option<String> {
    if let Err(cause) = config_keys::check(role, key, help) {
        return Some(format!("k3s.{}.{key}: {cause}", role.word()));
    }

    let is_scalar = |value: &Value| matches!(value, Value::String(_) | Value::Number(_) | Value::Bool(_));
    if is_scalar(value) || value.as_array().is_some_and(|list| list.iter().all(is_scalar)) {
        return None;
    }
    Some(format!("k3s.{}.{key}: neither a text, a number, true, false, nor a list of them", role.word()))
}

/// The text of config.yaml.
pub fn text(inputs: &Inputs<'_>) -> String {
    let mut all: BTreeMap<String, Value> = BTreeMap::new();
    let mut set = |key: &str, value: Value| drop(all.insert(key.to_owned(), value));
    set("node-name", inputs.name.into());
    set("node-ip", inputs.address.to_string().into());
    set("flannel-iface", inputs.interface.into());
    set("token-file", inputs.token_file.into());
    match inputs.start {
        Start::ClusterInit => set("cluster-init", true.into()),
        Start::Join(server) => set("server", format!("https://{server}:{API_PORT}").into()),
        Start::Wait => {}
    }

    if inputs.role == Role::Server {
        set("flannel-backend", "vxlan".into());
        set("cluster-cidr", inputs.ranges.pods.to_string().into());
        set("service-cidr", inputs.ranges.services.to_string().into());
        let mut addresses = vec![IpAddr::V4(inputs.address)];
        addresses.extend(inputs.lan);
        addresses.extend(inputs.virtual_ip.map(IpAddr::V4));
        set("tls-san", addresses.iter().map(ToString::to_string).collect());
        // Otherwise k3s advertises the external address, and agents and pods reach the API outside of the mesh.
        set("advertise-address", inputs.address.to_string().into());
        set("write-kubeconfig-mode", "0600".into());
    }

    // The LAN address becomes the node's external address, which ServiceLB shows for its Services. That is skipped with
    // `flannel-external-ip`, since the address would then also carry the pods' traffic, unencrypted. It is also skipped
    // for IPv6: `node-ip` is IPv4 only, and so is every Service.
    let moves_flannel = inputs.server_extra.get("flannel-external-ip").is_some_and(|value| value != false);
    if let Some(lan) = inputs.lan
        && lan.is_ipv4()
        && !moves_flannel
    {
        set(EXTERNAL_IP_KEY, lan.to_string().into());
    }

    for (key, value) in inputs.arguments {
        if LIST_KEYS.contains(key) {
            add(&mut all, key, vec![value.as_str().into()]);
        } else if value == "true" {
            all.insert((*key).to_owned(), true.into());
        } else {
            all.insert((*key).to_owned(), value.as_str().into());
        }
    }

    for (key, value) in inputs.extra {
        let list = value.as_array().cloned().unwrap_or_else(|| vec![value.clone()]);
        if LIST_KEYS.contains(&key.as_str()) {
            add(&mut all, key, list);
        } else if key == EXTERNAL_IP_KEY && list.iter().all(|value| value == "") {
            // k3s would refuse an empty address.
            all.remove(key);
        } else {
            all.insert(key.clone(), value.clone());
        }
    }

    merge_feature_gates(&mut all);
    format!("{HEADER}\n# What you add under k3s.{} in node.yaml comes in here.\n{}", inputs.role.word(), yaml(&all))
}

/// Appends to the list of a key the values that it does not have yet.
fn add(all: &mut BTreeMap<String, Value>, key: &str, values: Vec<Value>) {
    let list = all.entry(key.to_owned()).or_insert_with(|| Value::Array(Vec::new()));
    if let Some(list) = list.as_array_mut() {
        for value in values {
            if !list.contains(&value) {
                list.push(value);
            }
        }
    }
}

/// kubelet uses only the last `feature-gates` argument, so all are joined into one.
fn merge_feature_gates(all: &mut BTreeMap<String, Value>) {
    let Some(list) = all.get_mut("kubelet-arg").and_then(Value::as_array_mut) else { return };
    let gates: Vec<String> =
        list.iter().filter_map(|value| value.as_str()?.strip_prefix("feature-gates=").map(str::to_owned)).collect();
    if gates.len() > 1 {
        list.retain(|value| value.as_str().is_none_or(|text| !text.starts_with("feature-gates=")));
        list.push(format!("feature-gates={}", gates.join(",")).into());
    }
}

/// Formats the settings as YAML. Values are written as JSON, which is valid YAML.
fn yaml(all: &BTreeMap<String, Value>) -> String {
    let mut text = String::new();
    for (key, value) in all {
        match value.as_array() {
            // k3s would turn a key without a value into an option with an empty text.
            Some(list) if list.is_empty() => {}
            Some(list) => {
                text.push_str(&format!("{key}:\n"));
                for value in list {
                    text.push_str(&format!("  - {value}\n"));
                }
            }
            None => text.push_str(&format!("{key}: {value}\n")),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{ExtraConfig, Inputs, mistakes, text};
    use crate::role::{Role, Start};
    use crate::settings::ranges::Ranges;
    use mesh::Subnet;
    use serde_json::json;

    fn extra(value: serde_json::Value) -> ExtraConfig {
        serde_json::from_value(value).expect("a map")
    }

    fn written(role: Role, start: &Start, arguments: &[(&'static str, String)], added: &ExtraConfig) -> String {
        let text = text(&Inputs {
            role,
            start,
            name: "node1",
            address: "10.42.133.224".parse().expect("an address"),
            lan: Some([192, 168, 1, 5].into()),
            virtual_ip: Some([192, 168, 1, 50].into()),
            server_extra: added,
            interface: "wg0",
            ranges: Ranges::choose(Subnet::DEFAULT, None, None).expect("ranges"),
            token_file: "/run/cluster-os/k3s-token",
            arguments,
            extra: added,
        });
        text.lines().skip(2).map(|line| format!("{line}\n")).collect()
    }

    #[test]
    fn the_first_server() {
        let added = extra(json!({"disable": ["traefik", "servicelb"], "tls-san": "k3s.example"}));
        assert_eq!(
            written(Role::Server, &Start::ClusterInit, &[], &added),
            "advertise-address: \"10.42.133.224\"\n\
             cluster-cidr: \"10.44.0.0/16\"\n\
             cluster-init: true\n\
             disable:\n  - \"traefik\"\n  - \"servicelb\"\n\
             flannel-backend: \"vxlan\"\n\
             flannel-iface: \"wg0\"\n\
             node-external-ip: \"192.168.1.5\"\n\
             node-ip: \"10.42.133.224\"\n\
             node-name: \"node1\"\n\
             service-cidr: \"10.43.0.0/16\"\n\
             tls-san:\n  - \"10.42.133.224\"\n  - \"192.168.1.5\"\n  - \"192.168.1.50\"\n  - \"k3s.example\"\n\
             token-file: \"/run/cluster-os/k3s-token\"\n\
             write-kubeconfig-mode: \"0600\"\n"
        );
    }

    #[test]
    fn the_configuration_of_an_agent_has_no_server_keys() {
        let join = Start::Join("10.42.0.9".parse().expect("an address"));
        let arguments = [
            ("kubelet-arg", "feature-gates=KubeletInUserNamespace=true".to_owned()),
            ("snapshotter", "native".to_owned()),
            ("prefer-bundled-bin", "true".to_owned()),
        ];
        let added = extra(json!({"kubelet-arg": ["max-pods=20", "feature-gates=A=true"], "debug": true}));

        assert_eq!(
            written(Role::Agent, &join, &arguments, &added),
            "debug: true\n\
             flannel-iface: \"wg0\"\n\
             kubelet-arg:\n  - \"max-pods=20\"\n  - \"feature-gates=KubeletInUserNamespace=true,A=true\"\n\
             node-external-ip: \"192.168.1.5\"\n\
             node-ip: \"10.42.133.224\"\n\
             node-name: \"node1\"\n\
             prefer-bundled-bin: true\n\
             server: \"https://10.42.0.9:6443\"\n\
             snapshotter: \"native\"\n\
             token-file: \"/run/cluster-os/k3s-token\"\n"
        );
    }

    #[test]
    fn a_joining_server_has_the_same_ranges_and_no_cluster_init() {
        let join = Start::Join("10.42.0.9".parse().expect("an address"));
        let text = written(Role::Server, &join, &[], &ExtraConfig::new());
        assert!(text.contains("server: \"https://10.42.0.9:6443\"\n"), "{text}");
        assert!(!text.contains("cluster-init"), "{text}");
        assert!(text.contains("cluster-cidr: \"10.44.0.0/16\"\n"), "{text}");
        assert!(text.contains("service-cidr: \"10.43.0.0/16\"\n"), "{text}");
    }

    #[test]
    fn the_owners_addresses_win() {
        let lines = |added| {
            let text = written(Role::Server, &Start::ClusterInit, &[], &extra(added));
            let wanted = |line: &&str| line.starts_with("advertise-address") || line.starts_with("node-external-ip");
            text.lines().filter(wanted).collect::<Vec<_>>().join(" ").replace('"', "")
        };

        let mesh = "advertise-address: 10.42.133.224";
        assert_eq!(lines(json!({"node-external-ip": "203.0.113.7"})), format!("{mesh} node-external-ip: 203.0.113.7"));
        assert_eq!(
            lines(json!({"advertise-address": "10.0.0.1"})),
            "advertise-address: 10.0.0.1 node-external-ip: 192.168.1.5"
        );

        for none in
            [json!({"node-external-ip": []}), json!({"node-external-ip": ""}), json!({"flannel-external-ip": true})]
        {
            assert_eq!(lines(none), mesh);
        }
    }

    #[test]
    fn misspelt_reserved_and_nested_keys_are_mistakes() {
        let added = extra(json!({"disabel": ["traefik"], "node-ip": "1.2.3.4", "node-label": {"a": "b"}, "v": 2}));
        assert_eq!(
            mistakes(Role::Server, &added, ""),
            [
                "k3s.server.disabel: k3s has no such key; did you mean disable?",
                "k3s.server.node-ip: not to be set: it is this node's address in the mesh",
                "k3s.server.node-label: neither a text, a number, true, false, nor a list of them",
            ]
        );
    }
}
