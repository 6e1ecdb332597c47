//! `node.yaml`: a strict parser, and a serializer that writes every key back.
//!
//! Accepts every key of ClusterOS's file, used or not. Any other key is an error that names its line. Keys marked
//! "Extension" do not exist in ClusterOS.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{DecodeError, alphabet};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use zeroize::Zeroizing;

use super::auth_key::AuthKey;
use super::yaml::{list, or_default};
use crate::cluster::k3s::configuration::ExtraConfig;
use crate::cluster::k3s::election::MAX_EXPECTED_SERVERS;
use crate::mesh::{Subnet, record};
use crate::text;

/// ClusterOS's gossip port.
pub const GOSSIP_PORT: u16 = 7946;
/// ClusterOS's WireGuard port.
pub const WIREGUARD_PORT: u16 = 51820;
/// Advice for a missing or invalid cluster key.
pub const KEY_ADVICE: &str =
    "make one with 'head -c 32 /dev/urandom | base64' and give every node of the cluster the same";

/// Error for a configuration that sets both `expect` and `bootstrap`.
const EXPECT_WITH_BOOTSTRAP: &str =
    "`expect` (NODE_EXPECT) and `bootstrap` (NODE_BOOTSTRAP=true) exclude each other; remove one";

/// Valid MTUs: at least what every IPv4 host must accept (RFC 791), at most what fits a packet of 65535 bytes.
const MTU_RANGE: std::ops::RangeInclusive<u32> = 576..=65455;

/// Base64 decoder that accepts missing padding: it is often lost when a key is copied.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The content of node.yaml.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The node's identity.
    #[serde(deserialize_with = "or_default")]
    pub identity: IdentityKeys,
    /// How the node finds other nodes.
    #[serde(deserialize_with = "or_default")]
    pub discovery: Discovery,
    /// The WireGuard interface.
    #[serde(deserialize_with = "or_default")]
    pub networking: Networking,
    /// The addresses of the host's own interfaces. [`super::network::Settings`] parses this section separately: an
    /// error in it must not keep the node out of the cluster. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<Value>,
    /// The logins of a disk appliance. [`super::login::Login`] parses this section. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<Value>,
    /// The packet filter for external interfaces. This section is parsed separately: an error in it must not keep the
    /// node out of the cluster. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub firewall: Option<Value>,
    /// The node's roles.
    #[serde(deserialize_with = "or_default")]
    pub roles: Roles,
    /// Accepted but not used: PID 1's unit table configures logging.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logging: Option<Value>,
    /// The cluster's name and key.
    #[serde(deserialize_with = "or_default")]
    pub cluster: Cluster,
    /// Settings for k3s. Extension.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "K3s::is_empty")]
    pub k3s: K3s,
}

/// `k3s:`
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct K3s {
    /// Names of findings of `node-agent k3s` that do not prevent k3s from starting.
    #[serde(deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub ignore: Vec<String>,
    /// The file with the k3s token, which is then not derived from `cluster.auth_key`. Only the commands that need the
    /// token validate it: an error in it must not keep the node out of the mesh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// Additional keys for the config.yaml of a k3s server.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "ExtraConfig::is_empty")]
    pub server: ExtraConfig,
    /// Additional keys for the config.yaml of a k3s agent.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "ExtraConfig::is_empty")]
    pub agent: ExtraConfig,
}

impl K3s {
    fn is_empty(&self) -> bool {
        *self == K3s::default()
    }
}

/// `identity:`
#[derive(Clone, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct IdentityKeys {
    /// Path of identity.json.
    #[serde(deserialize_with = "or_default")]
    pub path: PathBuf,
}

impl Default for IdentityKeys {
    fn default() -> IdentityKeys {
        IdentityKeys { path: PathBuf::from("/var/lib/cluster-os/identity.json") }
    }
}

/// `discovery:`
#[derive(Clone, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Discovery {
    /// The address on which gossip listens.
    #[serde(deserialize_with = "or_default")]
    pub bind_addr: String,
    /// The port on which gossip listens, TCP and UDP.
    #[serde(deserialize_with = "gossip_port")]
    pub bind_port: u16,
    /// The address that is announced to other nodes, without a port; detected if absent. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertise: Option<String>,
    /// Nodes to join, as `host` or `host:port`.
    #[serde(deserialize_with = "list")]
    pub bootstrap_peers: Vec<String>,
    /// Whether gossip searches the local networks for nodes with the same key. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lan: Option<bool>,
    /// Whether this node bootstraps the cluster: it may then be alone without a warning. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<bool>,
    /// Number of initial k3s servers, which bootstrap the k3s cluster together. Must be the same on each. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expect: Option<u8>,
    /// The node's name; the host name if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// The gossip key; derived from the cluster key if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encrypt_key: Option<String>,
}

impl Default for Discovery {
    fn default() -> Discovery {
        Discovery {
            bind_addr: "0.0.0.0".to_owned(),
            bind_port: GOSSIP_PORT,
            advertise: None,
            bootstrap_peers: Vec::new(),
            lan: None,
            bootstrap: None,
            expect: None,
            node_name: None,
            encrypt_key: None,
        }
    }
}

/// `networking:`
#[derive(Clone, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Networking {
    /// Name of the WireGuard interface.
    #[serde(deserialize_with = "or_default")]
    pub interface: String,
    /// WireGuard's UDP port.
    #[serde(deserialize_with = "wireguard_port")]
    pub listen_port: u16,
    /// The subnet of the mesh addresses.
    #[serde(deserialize_with = "or_default")]
    pub subnet: String,
    /// MTU of the WireGuard interface; derived from the underlying link if absent. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// Whether the WireGuard interface also gets an IPv6 address, where possible. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ipv6: Option<bool>,
    /// Whether `/etc/hosts` gets a line `NAME.mesh` for every node. Default: true. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hosts: Option<bool>,
    /// Additional `address:port` pairs under which WireGuard can be reached, such as a port forwarded by a router.
    /// Extension.
    #[serde(deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
    /// Accepted; not used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wifi: Option<Value>,
}

impl Default for Networking {
    fn default() -> Networking {
        Networking {
            interface: "wg0".to_owned(),
            listen_port: WIREGUARD_PORT,
            subnet: Subnet::DEFAULT.to_string(),
            mtu: None,
            ipv6: None,
            hosts: None,
            endpoints: Vec::new(),
            wifi: None,
        }
    }
}

/// `roles:`
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Roles {
    /// The roles of this node.
    #[serde(deserialize_with = "list")]
    pub enabled: Vec<String>,
    /// Whether k3s runs on this node. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub k3s: Option<bool>,
    /// Accepted; not used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capabilities: Option<Value>,
}

/// `cluster:`
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Cluster {
    /// The cluster's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// Datacenter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub datacenter: Option<String>,
    /// The cluster key, which is base64 of at least 32 bytes, or a join key: see [`AuthKey`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth_key: Option<String>,
    /// Accepted; not used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub election_mode: Option<String>,
}

impl Config {
    /// Parses node.yaml. The error has the line and the column but never a value, which may be a key.
    pub fn parse(text: &str) -> Result<Config, String> {
        if text.trim().is_empty() {
            return Ok(Config::default());
        }
        read(text).map(Config::with_defaults).map_err(|cause: String| {
            let misplaced = ["address", "gateway", "dns", "vlan", "ntp", "links"]
                .iter()
                .any(|key| cause.contains(&format!("unknown field `{key}`, expected one of interface, listen_port")));
            if misplaced { cause + "; the addresses of the machine itself are in 'network:'" } else { cause }
        })
    }

    /// Replaces empty values with their defaults.
    fn with_defaults(mut self) -> Config {
        let Config { identity, discovery, networking, .. } = Config::default();
        for (text, default) in [
            (&mut self.discovery.bind_addr, discovery.bind_addr),
            (&mut self.networking.interface, networking.interface),
            (&mut self.networking.subnet, networking.subnet),
        ] {
            if text.is_empty() {
                *text = default;
            }
        }
        if self.identity.path.as_os_str().is_empty() {
            self.identity = identity;
        }
        self
    }

    /// Serializes the configuration as node.yaml, with a header comment.
    pub fn text(&self) -> Result<Zeroizing<String>, String> {
        let body = Zeroizing::new(serde_saphyr::to_string(self).map_err(|error| error.to_string())?);
        Ok(Zeroizing::new(format!("{HEADER}{}", body.as_str())))
    }

    /// Parses `cluster.auth_key`; `None` if it is not set. The error names the key, and never has its value.
    pub fn auth_key(&self) -> Result<Option<AuthKey>, String> {
        self.cluster
            .auth_key
            .as_deref()
            .map(AuthKey::parse)
            .transpose()
            .map_err(|cause| format!("cluster.auth_key: {cause}"))
    }

    /// Validates the values that their type does not constrain. Returns each error as `KEY: CAUSE`.
    pub fn mistakes(&self) -> Vec<String> {
        let mut mistakes = Vec::new();
        let mut check =
            |key: &str, wrong: Option<String>| mistakes.extend(wrong.map(|cause| format!("{key}: {cause}")));
        check("networking.subnet", self.networking.subnet.parse::<Subnet>().err().map(|cause| cause.to_string()));
        check("networking.listen_port", (self.networking.listen_port == 0).then(|| "0 is not a port".to_owned()));
        check("networking.interface", interface(&self.networking.interface).err());
        let odd = self.networking.mtu.filter(|mtu| !MTU_RANGE.contains(mtu));
        check(
            "networking.mtu",
            odd.map(|mtu| format!("{mtu} is not between {} and {}", MTU_RANGE.start(), MTU_RANGE.end())),
        );
        for text in &self.networking.endpoints {
            check("networking.endpoints", endpoint(text).err());
        }
        let more = self.networking.endpoints.len() >= record::MAX_ENDPOINTS;
        check("networking.endpoints", more.then(|| format!("more than {}", record::MAX_ENDPOINTS - 1)));
        check("discovery.bind_port", (self.discovery.bind_port == 0).then(|| "0 is not a port".to_owned()));
        check("discovery.bind_addr", ip(&self.discovery.bind_addr).err());
        check("discovery.advertise", self.discovery.advertise.as_deref().and_then(|text| advertise(text).err()));
        check("discovery.node_name", self.discovery.node_name.as_deref().and_then(|text| name(text).err()));
        for peer in &self.discovery.bootstrap_peers {
            check("discovery.bootstrap_peers", target(peer).err());
        }
        check("discovery.expect", self.discovery.expect.and_then(|count| expect(count).err()));
        let both = self.discovery.bootstrap == Some(true) && self.discovery.expect.is_some();
        check("discovery.expect", both.then(|| EXPECT_WITH_BOOTSTRAP.to_owned()));
        let encrypt_key = self.discovery.encrypt_key.as_deref().filter(|text| !text.is_empty());
        check("discovery.encrypt_key", encrypt_key.and_then(|text| gossip_key(text).err()));
        check("cluster.auth_key", self.cluster.auth_key.as_deref().and_then(|text| AuthKey::parse(text).err()));
        check("identity.path", (!self.identity.path.is_absolute()).then(|| "not an absolute path".to_owned()));
        mistakes
    }
}

/// Parses a text as YAML. The error has the line and the column but never a value.
pub(super) fn read<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let options = serde_saphyr::options! { with_snippet: false };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let message = error.without_snippet().to_string();
        let message = message.strip_prefix("error: ").unwrap_or(&message).replace('\n', " ");
        match error.location() {
            Some(position) => {
                let (line, column) = (position.line(), position.column());
                format!("line {line}, column {column}: {}{}", cause(&message), text::advice(text, line as usize))
            }
            None => message,
        }
    })
}

/// Deserializes a port; [`GOSSIP_PORT`] if the key has no value.
fn gossip_port<'de, D: Deserializer<'de>>(from: D) -> Result<u16, D::Error> {
    Option::deserialize(from).map(|port| port.unwrap_or(GOSSIP_PORT))
}

/// Deserializes a port; [`WIREGUARD_PORT`] if the key has no value.
fn wireguard_port<'de, D: Deserializer<'de>>(from: D) -> Result<u16, D::Error> {
    Option::deserialize(from).map(|port| port.unwrap_or(WIREGUARD_PORT))
}

/// Decodes base64. Ignores white space: `base64` wraps its output after 76 characters.
pub fn bytes(text: &str) -> Result<Zeroizing<Vec<u8>>, DecodeError> {
    BASE64.decode(without_white_space(text).as_str()).map(Zeroizing::new)
}

/// Copies a secret without its white space.
pub(super) fn without_white_space(text: &str) -> Zeroizing<String> {
    // Allocated at full size: a buffer that grows would leave an unwiped copy of the secret in memory.
    let mut letters = Zeroizing::new(String::with_capacity(text.len()));
    letters.extend(text.chars().filter(|letter| !letter.is_ascii_whitespace()));
    letters
}

/// Decodes a cluster key: at least 32 bytes.
pub fn cluster_key(text: &str) -> Result<Zeroizing<Vec<u8>>, String> {
    let wrong = |_| match text::lookalike(text) {
        Some(advice) => format!("not base64; {advice}"),
        None => format!("not base64; {KEY_ADVICE}"),
    };
    let bytes = bytes(text).map_err(wrong)?;
    if bytes.len() < 32 {
        return Err(format!("{} bytes, and at least 32 are needed; {KEY_ADVICE}", bytes.len()));
    }
    Ok(bytes)
}

/// Decodes a gossip key: 16, 24 or 32 bytes.
pub fn gossip_key(text: &str) -> Result<Zeroizing<Vec<u8>>, String> {
    let bytes = bytes(text).map_err(|_| "not base64".to_owned())?;
    if matches!(bytes.len(), 16 | 24 | 32) {
        Ok(bytes)
    } else {
        Err(format!("{} bytes, not 16, 24 or 32", bytes.len()))
    }
}

/// Validates the number of initial k3s servers.
pub fn expect(count: u8) -> Result<(), String> {
    if (1..=MAX_EXPECTED_SERVERS).contains(&count) {
        Ok(())
    } else {
        Err(format!("{count} is not between 1 and {MAX_EXPECTED_SERVERS}"))
    }
}

/// Checks a node name: it must be valid for Serf, DNS and k3s.
pub fn name(text: &str) -> Result<(), String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
    if !(1..=63).contains(&text.len()) || !text.chars().all(fits) {
        return Err(format!("{text:?} is not a node name: 1 to 63 letters, digits, '-' or '.'"));
    }
    if text.split('.').any(|label| label.is_empty() || label.starts_with('-') || label.ends_with('-')) {
        return Err(format!(
            "{text:?} is not a node name: each part between dots begins and ends with a letter or digit"
        ));
    }
    Ok(())
}

/// Checks that `text` is `host` or `host:port`.
pub fn target(text: &str) -> Result<(), String> {
    let wrong = || Err(format!("{text:?} is neither host nor host:port"));
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_' | ':' | '[' | ']');
    match port.map(str::parse::<u16>) {
        Some(Err(_) | Ok(0)) => wrong(),
        _ if host.is_empty() || !host.chars().all(fits) => wrong(),
        _ => Ok(()),
    }
}

/// Checks that `text` is an IP address that can be announced: not unspecified, loopback or multicast.
pub fn advertise(text: &str) -> Result<(), String> {
    let address: std::net::IpAddr = text.parse().map_err(|_| format!("{text:?} is not an IP address"))?;
    if address.is_unspecified() || address.is_loopback() || address.is_multicast() {
        return Err(format!("{text} cannot be reached by other nodes"));
    }
    Ok(())
}

/// Parses an `address:port` that can be announced to other nodes.
pub fn endpoint(text: &str) -> Result<SocketAddr, String> {
    let endpoint: SocketAddr = text.parse().map_err(|_| format!("{text:?} is not an address:port"))?;
    if endpoint.port() == 0 || matches!(endpoint, SocketAddr::V6(v6) if v6.scope_id() != 0) {
        return Err(format!("{text} cannot be reached by other nodes"));
    }
    advertise(&endpoint.ip().to_string()).map(|()| endpoint)
}

/// Builds the error message for the mistakes found in the file at `path`.
pub fn error_message(path: &Path, mistakes: &[String]) -> String {
    let mistakes = mistakes.join("; ");
    let advice = text::advice(&mistakes, 1);
    format!("unable to use {}: {mistakes}{advice}; correct it and start the node again", path.display())
}

/// Checks that `text` is an IP address.
fn ip(text: &str) -> Result<(), String> {
    text.parse::<std::net::IpAddr>().map(drop).map_err(|_| format!("{text:?} is not an IP address"))
}

/// Checks that `text` is a valid name of a network interface, other than `lo`.
fn interface(text: &str) -> Result<(), String> {
    let fits = |c: char| c.is_ascii_graphic() && c != '/' && c != ':';
    if (1..=15).contains(&text.len()) && text.chars().all(fits) && text != "." && text != ".." && text != "lo" {
        Ok(())
    } else {
        Err(format!("{text:?} is not an interface name"))
    }
}

/// Shortens an error message of the YAML library: removes the position, which [`Config::parse`] puts first, and the
/// advice for programmers.
fn cause(text: &str) -> &str {
    let text = text.rfind(" at line ").and_then(|end| text.get(..end)).unwrap_or(text);
    match text {
        "invalid u16" => "not a number from 0 to 65535",
        "invalid u32" => "not a whole number",
        "expected mapping start" => "not keys with values",
        "expected string scalar" => "not a text",
        _ => text.split(", set DuplicateKeyPolicy").next().unwrap_or(text),
    }
}

const HEADER: &str = "\
# The configuration of this node, written by 'node-agent init' from the environment.
# A variable that is set in the environment wins over the key here, and is written here at the next start.
# Holds the cluster key: keep it readable by root alone.
";

#[cfg(test)]
mod tests {
    use super::{Config, error_message, name};

    fn message(text: &str) -> String {
        Config::parse(text).err().unwrap_or_default()
    }

    #[test]
    fn every_key_of_clusteros_is_read() {
        let text = "identity:\n  path: /var/lib/cluster-os/identity.json\ndiscovery:\n  bind_addr: 0.0.0.0\n  bind_port: 7946\n  \
                    bootstrap_peers: [\"10.0.0.1:7946\"]\n  node_name: node1\n  encrypt_key: \"\"\nnetworking:\n  interface: wg0\n  \
                    listen_port: 51820\n  subnet: 10.42.0.0/16\n  endpoints: [\"203.0.113.7:51820\"]\n  ipv6: false\n  wifi:\n    enabled: true\n    ssid: x\nroles:\n  \
                    enabled: [compute]\n  capabilities:\n    cpu: 4\n    ram: 8GB\n    gpu: false\n    arch: amd64\nlogging:\n  \
                    level: info\n  format: json\n  output: stdout\ncluster:\n  name: home\n  region: eu\n  datacenter: dc1\n  \
                    auth_key: AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=\n  election_mode: auto\n";
        let config = Config::parse(text).unwrap();
        assert_eq!(config.discovery.bootstrap_peers, ["10.0.0.1:7946"]);
        assert_eq!(config.roles.enabled, ["compute"]);
        assert!(Config::parse(&config.text().unwrap()).unwrap() == config);
        assert_eq!(config.mistakes(), Vec::<String>::new());
    }

    #[test]
    fn the_examples_of_the_docs_are_good() {
        for (page, blank) in [
            (include_str!("../docs/reference/cluster.md"), 1),
            (include_str!("../docs/reference/k3s.md"), 0),
            (include_str!("../docs/guide/kubernetes.md"), 0),
        ] {
            let (_, rest) = page.split_once("```yaml\n").unwrap();
            let config = Config::parse(rest.split_once("```").unwrap().0).unwrap();
            // The example in cluster.md has a placeholder instead of a key: one mistake.
            assert_eq!(config.mistakes().len(), blank, "{:?}", config.mistakes());
        }
    }

    #[test]
    fn nothing_is_a_good_configuration() {
        for text in ["", "\n", "# only a comment\n", "{}"] {
            let config = Config::parse(text).unwrap_or_else(|cause| panic!("{text:?}: {cause}"));
            assert!(config == Config::default());
            assert_eq!(config.mistakes(), Vec::<String>::new());
        }
    }

    #[test]
    fn a_key_without_a_value_says_nothing() {
        for text in [
            "networking:\n",
            "identity:\ndiscovery:\nnetworking: ~\nroles:\nlogging: null\ncluster:\nk3s:\n",
            "identity:\n  path:\ndiscovery:\n  bind_addr:\n  bind_port:\n  advertise:\n  bootstrap_peers:\n  node_name:\n",
            "networking:\n  interface:\n  listen_port:\n  subnet:\n  mtu:\n  endpoints:\nroles:\n  enabled:\n  k3s:\n",
            "k3s:\n  token_file:\n  ignore:\n  server:\n  agent:\ncluster:\n  auth_key:\n",
        ] {
            let config = Config::parse(text).unwrap_or_else(|cause| panic!("{text:?}: {cause}"));
            assert!(config == Config::default(), "{text}");
        }
    }

    #[test]
    fn one_value_stands_for_a_list_of_one() {
        let read = |text: &str| Config::parse(text).unwrap_or_else(|cause| panic!("{text:?}: {cause}"));
        for peers in ["10.0.0.1", "[10.0.0.1]", "\"10.0.0.1\"", "\n  - 10.0.0.1"] {
            assert_eq!(
                read(&format!("discovery:\n  bootstrap_peers: {peers}\n")).discovery.bootstrap_peers,
                ["10.0.0.1"]
            );
        }
        let two = read("discovery:\n  bootstrap_peers: 10.0.0.1, node2:7946\nroles:\n  enabled: server\n");
        assert_eq!((two.discovery.bootstrap_peers.len(), two.roles.enabled), (2, vec!["server".to_owned()]));
        assert_eq!(
            message("discovery:\n  bootstrap_peers: {a: b}\n"),
            "line 2, column 20: invalid type: map, expected a list of texts, such as [10.0.0.1, node1]"
        );
    }

    #[test]
    fn a_key_that_was_broken_into_lines_is_whole() {
        use base64::Engine;
        let key = base64::engine::general_purpose::STANDARD.encode([7; 64]);
        let (first, second) = key.split_at(76);
        for text in [format!("{first}\n{second}\n"), format!(" {first}\r\n{second}"), format!("{first} {second}")] {
            assert_eq!(super::cluster_key(&text).unwrap().as_slice(), [7; 64]);
        }
        let yaml = format!("cluster:\n  auth_key: |\n    {first}\n    {second}\n");
        assert_eq!(Config::parse(&yaml).unwrap().mistakes(), Vec::<String>::new());
    }

    #[test]
    fn errors_have_their_position_and_no_values() {
        for (text, expected) in [
            (
                "discovery:\n  bind_prot: 7946\n",
                "line 2, column 3: unknown field `bind_prot`, expected one of bind_addr, bind_port, advertise, \
                 bootstrap_peers, lan, bootstrap, expect, node_name, encrypt_key",
            ),
            (
                "networking:\n  address: 10.0.0.7/24\n",
                "line 2, column 3: unknown field `address`, expected one of interface, listen_port, subnet, mtu, ipv6, hosts, \
                 endpoints, wifi; the addresses of the machine itself are in 'network:'",
            ),
            ("discovery:\n  bind_port: many\n", "line 2, column 14: not a number from 0 to 65535"),
            ("discovery:\n  bind_port: 70000\n", "line 2, column 14: not a number from 0 to 65535"),
            ("networking:\n  mtu: big\n", "line 2, column 8: not a whole number"),
            ("cluster:\n  auth_key: [secret]\n", "line 2, column 13: not a text"),
            ("cluster:\n auth_key: \"sec\n", "line 2, column 12: unclosed quote"),
            ("discovery: {}\ndiscovery: {}\n", "line 2, column 1: duplicate mapping key: discovery"),
            (
                "discovery:\n  bind_port:\u{a0}7946\n",
                "line 2, column 3: not keys with values; it has an unusual blank, such as a no-break space: write an \
                 ordinary one",
            ),
        ] {
            assert_eq!(message(text), expected);
        }
    }

    #[test]
    fn typographic_quotes_are_named() {
        let config = Config::parse("discovery:\n  node_name: “node2”\ncluster:\n  auth_key: “c2VjcmV0”\n").unwrap();
        let advice = "it has typographic quotes: write \" in their place";
        let rendered = error_message("/n".as_ref(), &config.mistakes()[..1]);
        assert!(rendered.contains(&format!("'-' or '.'; {advice}; correct it")), "{rendered}");
        assert_eq!(config.mistakes()[1], format!("cluster.auth_key: not base64; {advice}"));
    }

    #[test]
    fn values_are_checked_each_by_its_key() {
        let text = "discovery:\n  bind_addr: here\n  bind_port: 0\n  advertise: 127.0.0.1\n  node_name: \"my node\"\n  \
                    bootstrap_peers: [\"a:b\", \"host\", \"10.0.0.1:7946\", \"[fd00::1]:7946\"]\nnetworking:\n  interface: a/b\n  \
                    endpoints: [\"0.0.0.0:1\", \"host:1\", \"192.0.2.1:0\"]\n  listen_port: 0\n  mtu: 100\n  subnet: 10.42.1.0/16\ncluster:\n  auth_key: c2hvcnQ=\nidentity:\n  path: here.json\n";
        assert_eq!(
            Config::parse(text).unwrap().mistakes(),
            [
                "networking.subnet: not an IPv4 network such as 10.42.0.0/16 (with a prefix of 1 to 30 bits, and no host bits set)",
                "networking.listen_port: 0 is not a port",
                "networking.interface: \"a/b\" is not an interface name",
                "networking.mtu: 100 is not between 576 and 65455",
                "networking.endpoints: 0.0.0.0 cannot be reached by other nodes",
                "networking.endpoints: \"host:1\" is not an address:port",
                "networking.endpoints: 192.0.2.1:0 cannot be reached by other nodes",
                "networking.endpoints: more than 2",
                "discovery.bind_port: 0 is not a port",
                "discovery.bind_addr: \"here\" is not an IP address",
                "discovery.advertise: 127.0.0.1 cannot be reached by other nodes",
                "discovery.node_name: \"my node\" is not a node name: 1 to 63 letters, digits, '-' or '.'",
                "discovery.bootstrap_peers: \"a:b\" is neither host nor host:port",
                "cluster.auth_key: 5 bytes, and at least 32 are needed; make one with 'head -c 32 /dev/urandom | base64' and \
                 give every node of the cluster the same",
                "identity.path: not an absolute path",
            ]
        );
    }

    #[test]
    fn the_first_server_is_named_or_voted_for() {
        let mistakes = |keys: &str| Config::parse(&format!("discovery: {{{keys}}}")).unwrap().mistakes().join("\n");
        for keys in ["expect: 3", "expect: 9, bootstrap: false", "bootstrap: true"] {
            assert_eq!(mistakes(keys), "", "{keys}");
        }
        assert_eq!(mistakes("expect: 0"), "discovery.expect: 0 is not between 1 and 9");
        assert_eq!(
            mistakes("expect: 3, bootstrap: true"),
            "discovery.expect: `expect` (NODE_EXPECT) and `bootstrap` (NODE_BOOTSTRAP=true) exclude each other; remove one"
        );
    }

    #[test]
    fn a_name_is_one_that_dns_and_k3s_take() {
        for text in ["a", "node1", "Node-1.example", "0"] {
            assert_eq!(name(text), Ok(()), "{text}");
        }
        for text in ["-x", "x-", "a..b", ".a", "a.", "a.-b", "a-.b"] {
            let cause =
                format!("{text:?} is not a node name: each part between dots begins and ends with a letter or digit");
            assert_eq!(name(text), Err(cause));
        }
    }
}
