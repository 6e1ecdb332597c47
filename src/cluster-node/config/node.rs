//! The sections of node.yaml that configure the node itself, and a serializer that writes every key back.
//!
//! Every key of ClusterOS's file is accepted, used or not. Keys marked "Extension" do not exist in ClusterOS.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Serialize, Serializer};
use serde_json::Value;
use zeroize::Zeroizing;

use crate::auth_key::AuthKey;
use crate::disks::{self, WantedDisks};
use crate::document::k3s_option;
use crate::install::{self, Install};
use crate::reader::{Field, Fields, Reader};
use crate::{Advertise, Invalid, capabilities, kernel_arguments, value, virtual_ip};
use k3s_policy::configuration::ExtraConfig;
use k3s_policy::role::{Role, role};
use mesh::{Subnet, record};

/// ClusterOS's gossip port.
pub const GOSSIP_PORT: u16 = 7946;
/// ClusterOS's WireGuard port.
pub const WIREGUARD_PORT: u16 = 51820;

/// Valid MTUs: at least what every IPv4 host must accept (RFC 791), at most what fits a packet of 65535 bytes.
const MTU_RANGE: RangeInclusive<u64> = 576..=65455;

const HEADER: &str = "\
# The configuration of this node, written by 'node-agent init' from the environment.
# A variable that is set in the environment wins over the key here, and is written here at the next start.
# Holds the cluster key: keep it readable by root alone.
";

#[derive(Clone, Default, PartialEq, Serialize)]
pub struct Config {
    /// The node's identity.
    pub identity: IdentityKeys,
    /// How the node finds other nodes.
    pub discovery: Discovery,
    /// The WireGuard interface.
    pub networking: Networking,
    /// `network:` as it is written, to be written back. [`crate::NodeYaml::network`] has its meaning. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<Value>,
    /// `login:` as it is written. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<Value>,
    /// `firewall:` as it is written. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub firewall: Option<Value>,
    /// The node's roles.
    pub roles: Roles,
    /// Accepted but not used: PID 1's unit table configures logging.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logging: Option<Value>,
    /// The cluster's name and key.
    pub cluster: Cluster,
    /// Settings for k3s. Extension.
    #[serde(skip_serializing_if = "K3s::is_empty")]
    pub k3s: K3s,
    /// The valid entries of `disks:`. Extension.
    #[serde(skip_serializing_if = "WantedDisks::is_empty")]
    pub disks: WantedDisks,
    /// What a machine adds to the command line of its kernel. Extension.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kernel_arguments: Vec<String>,
    /// Whether a machine loads the driver of Intel's GPUs. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu: Option<bool>,
    /// Whether a machine moves from its stick to its disk by itself. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub install: Option<Install>,
}

/// `k3s:`
#[derive(Clone, Default, PartialEq, Serialize)]
pub struct K3s {
    /// Names of findings of `node-agent k3s` that do not prevent k3s from starting.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignore: Vec<String>,
    /// The file with the k3s token, which is then not derived from `cluster.auth_key`. Only the commands that need the
    /// token validate it: an error in it must not keep the node out of the mesh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// Additional keys for the config.yaml of a k3s server.
    #[serde(skip_serializing_if = "ExtraConfig::is_empty")]
    pub server: ExtraConfig,
    /// Additional keys for the config.yaml of a k3s agent.
    #[serde(skip_serializing_if = "ExtraConfig::is_empty")]
    pub agent: ExtraConfig,
}

impl K3s {
    fn is_empty(&self) -> bool {
        *self == K3s::default()
    }
}

#[derive(Clone, PartialEq, Serialize)]
pub struct IdentityKeys {
    /// Path of identity.json.
    pub path: PathBuf,
}

impl Default for IdentityKeys {
    fn default() -> IdentityKeys {
        IdentityKeys { path: PathBuf::from("/var/lib/cluster-os/identity.json") }
    }
}

/// `discovery:`
#[derive(Clone, PartialEq, Serialize)]
pub struct Discovery {
    /// The address on which gossip listens.
    pub bind_addr: IpAddr,
    /// The port on which gossip listens, TCP and UDP.
    pub bind_port: u16,
    /// The address or DNS name that is announced to other nodes, without a port; detected if absent. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertise: Option<Advertise>,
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
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "as_base64")]
    pub encrypt_key: Option<Zeroizing<Vec<u8>>>,
}

impl Default for Discovery {
    fn default() -> Discovery {
        Discovery {
            bind_addr: Ipv4Addr::UNSPECIFIED.into(),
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
#[derive(Clone, PartialEq, Serialize)]
pub struct Networking {
    pub interface: String,
    pub listen_port: u16,
    /// The subnet of the mesh addresses.
    #[serde(serialize_with = "as_text")]
    pub subnet: Subnet,
    /// MTU of the WireGuard interface; derived from the underlying interface if absent. Extension.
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
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<SocketAddr>,
    /// Accepted; not used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wifi: Option<Value>,
}

impl Default for Networking {
    fn default() -> Networking {
        Networking {
            interface: "wg0".to_owned(),
            listen_port: WIREGUARD_PORT,
            subnet: Subnet::DEFAULT,
            mtu: None,
            ipv6: None,
            hosts: None,
            endpoints: Vec::new(),
            wifi: None,
        }
    }
}

/// `roles:`
#[derive(Clone, Default, PartialEq, Serialize)]
pub struct Roles {
    pub enabled: Vec<String>,
    /// Whether k3s runs on this node. Extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub k3s: Option<bool>,
    /// As it is written. Only [`crate::NodeYaml::k3s_binary`] and the methods of this type use it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capabilities: Option<Value>,
}

/// `cluster:`
#[derive(Clone, Default, PartialEq, Serialize)]
pub struct Cluster {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub datacenter: Option<String>,
    /// The cluster key, which is base64 of at least 32 bytes, or a join key: see [`AuthKey`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth_key: Option<AuthKey>,
    /// Accepted; not used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub election_mode: Option<String>,
}

impl Config {
    pub fn is_k3s_enabled(&self) -> bool {
        self.roles.k3s == Some(true)
    }

    /// All that a machine adds to the command line of its kernel.
    pub fn added_arguments(&self) -> Vec<String> {
        let mut arguments = self.kernel_arguments.clone();
        if self.gpu == Some(true) {
            arguments.push(kernel_arguments::GPU_ARGUMENT.to_owned());
        }
        arguments
    }

    /// The role that this node has if k3s is started on it; `None` if k3s is explicitly disabled. Without `roles.k3s`
    /// the node has a role, because `node-agent k3s` may be run by hand. The error names contradictory settings.
    pub fn k3s_role(&self) -> base::Result<Option<Role>> {
        let Discovery { bootstrap, expect, .. } = &self.discovery;
        role(self.roles.k3s, *bootstrap == Some(true), expect.is_some(), &self.roles.enabled)
    }

    pub(super) fn read(reader: &mut Reader, sections: &Fields) -> Config {
        let gpu = reader.boolean(&sections.get("gpu"));
        let mut config = Config {
            identity: IdentityKeys::read(reader, &sections.get("identity")),
            discovery: Discovery::read(reader, &sections.get("discovery")),
            networking: Networking::read(reader, &sections.get("networking")),
            network: sections.get("network").to_value(),
            login: sections.get("login").to_value(),
            firewall: sections.get("firewall").to_value(),
            roles: Roles::read(reader, &sections.get("roles")),
            logging: sections.get("logging").to_value(),
            cluster: Cluster::read(reader, &sections.get("cluster")),
            k3s: K3s::read(reader, &sections.get("k3s")),
            disks: disks::read(reader, &sections.get("disks")),
            kernel_arguments: kernel_arguments::read(reader, &sections.get(kernel_arguments::KEY), gpu == Some(true)),
            gpu,
            install: None,
        };
        config.install = install::read(reader, &sections.get("install"), &config.disks);

        let field = virtual_ip::field(sections);
        if let Some(address) = reader.parsed(&field, virtual_ip::parse) {
            config.roles.set_virtual_ip(address);
            if let Some(conflict) = config.virtual_ip_conflict() {
                reader.report(&field, conflict);
            }
        }
        if config.has_two_first_servers() {
            reader.report(&sections.get("discovery").child("expect"), two_first_servers());
        }

        config
    }

    /// The mistake of a virtual IP that another setting uses.
    pub(super) fn virtual_ip_conflict(&self) -> Option<Invalid> {
        let address = IpAddr::V4(self.roles.virtual_ip()?);
        let is_own_address = self.networking.endpoints.iter().any(|endpoint| endpoint.ip() == address)
            || self.discovery.advertised_address() == Some(address)
            || self.discovery.bind_addr == address;
        let cause = if self.networking.subnet.contains(address) {
            "is in the mesh"
        } else if is_own_address {
            "is also configured as this node's own address"
        } else {
            return None;
        };
        Some(Invalid::new(format!("{address} {cause}"), "write a free address of the nodes' LAN"))
    }

    /// Whether both `bootstrap`, which names the first k3s server, and `expect`, which elects it, are set.
    pub(super) fn has_two_first_servers(&self) -> bool {
        self.discovery.bootstrap == Some(true) && self.discovery.expect.is_some()
    }

    /// The initial gossip key: `discovery.encrypt_key` if it is set, otherwise that of `cluster.auth_key`.
    pub fn gossip_key(&self) -> Option<Zeroizing<Vec<u8>>> {
        self.discovery.encrypt_key.clone().or_else(|| self.cluster.auth_key.as_ref().map(AuthKey::gossip_key))
    }

    /// Serializes the configuration in the [stored form](crate::forms), with a header comment.
    pub fn text(&self) -> base::Result<Zeroizing<String>> {
        let body = Zeroizing::new(serde_saphyr::to_string(self).map_err(base::Error::new)?);
        Ok(Zeroizing::new(format!("{HEADER}{}", body.as_str())))
    }
}

/// The mistake of a file that sets both `expect` and `bootstrap`.
pub(super) fn two_first_servers() -> Invalid {
    Invalid::new("`expect` and `bootstrap: true` exclude each other", "remove one")
}

impl IdentityKeys {
    fn read(reader: &mut Reader, section: &Field) -> IdentityKeys {
        let keys = reader.fields(section, &["path"]);
        reader.unless_empty(&keys.get("path"), IdentityKeys::parse).unwrap_or_default()
    }

    fn parse(path: &str) -> Result<IdentityKeys, Invalid> {
        if !path.starts_with('/') {
            return Err("not an absolute path".into());
        }
        Ok(IdentityKeys { path: path.into() })
    }
}

impl Discovery {
    /// The configured address to announce, or the last one of the configured name.
    pub fn advertised_address(&self) -> Option<IpAddr> {
        match self.advertise.as_ref()? {
            Advertise::Address(address) => Some(*address),
            Advertise::Name { address, .. } => *address,
        }
    }

    /// The DNS name whose address is announced, if one is configured.
    pub fn advertised_name(&self) -> Option<&str> {
        match self.advertise.as_ref()? {
            Advertise::Address(_) => None,
            Advertise::Name { name, .. } => Some(name),
        }
    }

    fn read(reader: &mut Reader, section: &Field) -> Discovery {
        let known = [
            "bind_addr",
            "bind_port",
            "advertise",
            "bootstrap_peers",
            "lan",
            "bootstrap",
            "expect",
            "node_name",
            "encrypt_key",
        ];
        let keys = reader.fields(section, &known);
        let default = Discovery::default();

        Discovery {
            bind_addr: reader.unless_empty(&keys.get("bind_addr"), value::ip).unwrap_or(default.bind_addr),
            bind_port: reader.number(&keys.get("bind_port"), value::port).unwrap_or(default.bind_port),
            advertise: reader.parsed(&keys.get("advertise"), Advertise::parse),
            bootstrap_peers: reader.list(&keys.get("bootstrap_peers"), value::target),
            lan: reader.boolean(&keys.get("lan")),
            bootstrap: reader.boolean(&keys.get("bootstrap")),
            expect: reader.number(&keys.get("expect"), value::expected_servers),
            node_name: reader.parsed(&keys.get("node_name"), value::name),
            encrypt_key: reader.unless_empty(&keys.get("encrypt_key"), value::gossip_key),
        }
    }
}

impl Networking {
    fn read(reader: &mut Reader, section: &Field) -> Networking {
        let known = ["interface", "listen_port", "subnet", "mtu", "ipv6", "hosts", "endpoints", "wifi"];
        let keys = reader.fields(section, &known);
        let default = Networking::default();
        let subnet = |text: &str| text.parse::<Subnet>().map_err(|cause| cause.to_string().into());

        let endpoints = reader.list(&keys.get("endpoints"), value::endpoint);
        if endpoints.len() >= record::MAX_ENDPOINTS {
            reader.report(&keys.get("endpoints"), format!("more than {}", record::MAX_ENDPOINTS - 1));
        }

        Networking {
            interface: reader.unless_empty(&keys.get("interface"), value::interface).unwrap_or(default.interface),
            listen_port: reader.number(&keys.get("listen_port"), value::port).unwrap_or(default.listen_port),
            subnet: reader.unless_empty(&keys.get("subnet"), subnet).unwrap_or(default.subnet),
            mtu: reader.number(&keys.get("mtu"), |mtu| value::within(mtu, MTU_RANGE)),
            ipv6: reader.boolean(&keys.get("ipv6")),
            hosts: reader.boolean(&keys.get("hosts")),
            endpoints,
            wifi: keys.get("wifi").to_value(),
        }
    }
}

impl Roles {
    fn read(reader: &mut Reader, section: &Field) -> Roles {
        let keys = reader.fields(section, &["enabled", "k3s", "capabilities"]);
        let mut roles = Roles {
            enabled: reader.list(&keys.get("enabled"), |role| Ok(role.to_owned())),
            k3s: reader.boolean(&keys.get("k3s")),
            capabilities: keys.get("capabilities").to_value(),
        };
        if let Some(ephemeral) = reader.boolean(&capabilities::ephemeral(section)) {
            roles.set_ephemeral(ephemeral);
        }
        if let Some(is_open) = reader.boolean(&capabilities::open_api(section)) {
            roles.set_open_api(is_open);
        }
        roles
    }

    /// Whether the cluster forgets this node when it is gone. The key is below `capabilities`, where every earlier
    /// version accepts any key, so that a node which is rolled back still starts.
    pub fn is_ephemeral(&self) -> bool {
        self.capabilities.as_ref().and_then(|all| all.get("ephemeral")) == Some(&Value::Bool(true))
    }

    pub(crate) fn set_ephemeral(&mut self, ephemeral: bool) {
        self.set_capability("ephemeral", ephemeral.into());
    }

    /// Whether the API of Kubernetes is open on the outer interfaces.
    pub fn opens_api(&self) -> bool {
        self.capabilities.as_ref().and_then(|all| all.get("open_api")) == Some(&Value::Bool(true))
    }

    pub(crate) fn set_open_api(&mut self, is_open: bool) {
        self.set_capability("open_api", is_open.into());
    }

    /// The address that the nodes of a LAN share.
    pub fn virtual_ip(&self) -> Option<Ipv4Addr> {
        virtual_ip::parse(self.capabilities.as_ref()?.get(virtual_ip::KEY)?.as_str()?).ok()
    }

    pub(crate) fn set_virtual_ip(&mut self, address: Ipv4Addr) {
        self.set_capability(virtual_ip::KEY, address.to_string().into());
    }

    pub(crate) fn set_capability(&mut self, name: &str, value: Value) {
        let mut all = self.capabilities.as_ref().and_then(Value::as_object).cloned().unwrap_or_default();
        all.insert(name.to_owned(), value);
        self.capabilities = Some(all.into());
    }
}

impl Cluster {
    fn read(reader: &mut Reader, section: &Field) -> Cluster {
        let keys = reader.fields(section, &["name", "region", "datacenter", "auth_key", "election_mode"]);
        Cluster {
            name: reader.string(&keys.get("name")),
            region: reader.string(&keys.get("region")),
            datacenter: reader.string(&keys.get("datacenter")),
            auth_key: reader.parsed(&keys.get("auth_key"), AuthKey::parse),
            election_mode: reader.string(&keys.get("election_mode")),
        }
    }
}

impl K3s {
    fn read(reader: &mut Reader, section: &Field) -> K3s {
        let keys = reader.fields(section, &["ignore", "token_file", "server", "agent"]);

        K3s {
            server: read_extra_config(reader, &keys.get("server")),
            agent: read_extra_config(reader, &keys.get("agent")),
            ignore: reader.list(&keys.get("ignore"), |name| Ok(name.to_owned())),
            token_file: reader.text(&keys.get("token_file")).map(PathBuf::from),
        }
    }
}

fn read_extra_config(reader: &mut Reader, field: &Field) -> ExtraConfig {
    reader.map(field).iter().map(|entry| (entry.key.clone(), k3s_option(entry))).collect()
}

fn as_text<S: Serializer>(subnet: &Subnet, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(subnet)
}

fn as_base64<S: Serializer>(key: &Option<Zeroizing<Vec<u8>>>, to: S) -> Result<S::Ok, S::Error> {
    key.as_ref().map(|key| Zeroizing::new(STANDARD.encode(key))).serialize(to)
}
