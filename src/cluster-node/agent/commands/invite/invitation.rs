//! The configuration with which a new node joins this cluster, and its two forms: node.yaml and variables.

use std::net::{Ipv4Addr, Ipv6Addr};

use serde::Serialize;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use config::auth_key::AuthKey;
use config::{Config, NodeYaml, inherited};
use k3s_policy::configuration::{API_PORT, ExtraConfig};
use k3s_policy::{Role, cluster_settings};

const HEADER: &str = "\
# /etc/cluster-os/node.yaml for a new node of the cluster, written by 'node-agent invite'.
# It holds the cluster's secret: keep it readable by root alone.
";

/// A comment for the invitation. Another LAN may use the same subnet, and the new node would then serve the API on the
/// virtual IP there.
const VIRTUAL_IP_NOTE: &str = "# Remove the line virtual_ip if the new node is on another LAN.\n";

/// The keys of node.yaml that a new node needs. Node-specific keys are left out.
#[derive(Serialize)]
pub(super) struct Invitation {
    cluster: Cluster,
    discovery: Discovery,
    networking: Networking,
    #[serde(skip_serializing_if = "Option::is_none")]
    roles: Option<Roles>,
    #[serde(skip_serializing_if = "Option::is_none")]
    virtual_ip: Option<Ipv4Addr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    k3s: Option<K3s>,
    #[serde(skip_serializing_if = "Option::is_none")]
    firewall: Option<Value>,
}

#[derive(Serialize)]
struct Cluster {
    auth_key: Zeroizing<String>,
}

#[derive(Serialize)]
struct Discovery {
    bootstrap_peers: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lan: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    bind_addr: Option<String>,
    bind_port: u16,
}

#[derive(Serialize)]
struct Networking {
    subnet: String,
    listen_port: u16,
}

#[derive(Default, Serialize)]
struct Roles {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    k3s: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    enabled: Option<[Role; 1]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    capabilities: Option<Capabilities>,
}

/// The capabilities that an invitation carries. All others describe a single node, and are not passed on.
#[derive(Default, Serialize)]
struct Capabilities {
    #[serde(skip_serializing_if = "Option::is_none")]
    k3s_binary: Option<Value>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ephemeral: bool,
    /// Set only with a virtual IP, because the new node may come to hold it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    open_api: bool,
}

#[derive(Serialize)]
struct K3s {
    server: ExtraConfig,
}

impl Invitation {
    /// Creates the invitation of a node with `config`. The new node joins `targets`, and is an agent of k3s if
    /// `has_k3s`.
    pub(super) fn new(config: &Config, key: &AuthKey, targets: Vec<String>, has_k3s: bool) -> Invitation {
        // Gossip reaches an IPv6 address only if it listens on IPv6.
        let has_ipv6 = config.discovery.bind_addr.is_ipv6();
        let server = cluster_settings::settings(&config.k3s.server);
        let binary = config.roles.capabilities.as_ref().and_then(|all| all.get("k3s_binary"));
        let open_api = config.roles.opens_api() && config.roles.virtual_ip().is_some();
        let capabilities = (binary.is_some() || open_api).then(|| Capabilities {
            k3s_binary: binary.cloned(),
            ephemeral: false,
            open_api,
        });

        Invitation {
            cluster: Cluster { auth_key: key.text() },
            discovery: Discovery {
                bootstrap_peers: targets,
                lan: config.discovery.lan == Some(true),
                bind_addr: has_ipv6.then(|| Ipv6Addr::UNSPECIFIED.to_string()),
                bind_port: config.discovery.bind_port,
            },
            networking: Networking {
                subnet: config.networking.subnet.to_string(),
                listen_port: config.networking.listen_port,
            },
            roles: has_k3s.then_some(Roles { k3s: true, enabled: Some([Role::Agent]), capabilities }),
            virtual_ip: config.roles.virtual_ip().filter(|_| has_k3s),
            k3s: (!server.is_empty()).then_some(K3s { server }),
            firewall: config.firewall.clone(),
        }
    }

    /// Makes the new node ephemeral.
    pub(super) fn make_ephemeral(&mut self) {
        self.roles.get_or_insert_default().capabilities.get_or_insert_default().ephemeral = true;
    }

    fn capabilities(&self) -> Option<&Capabilities> {
        self.roles.as_ref()?.capabilities.as_ref()
    }

    /// Whether `firewall.allow` opens the API. No variable carries that list.
    fn lists_api(&self) -> bool {
        let file = NodeYaml::parse(json!({"firewall": self.firewall}).to_string().as_bytes());
        file.firewall.policy.is_some_and(|policy| policy.lists(API_PORT))
    }

    /// The text of node.yaml, whose values cluster.yaml may override. `version` is the version of this machine's
    /// cluster.yaml.
    pub(super) fn yaml(&self, version: Option<&str>) -> base::Result<Zeroizing<String>> {
        // By default a join key would go on a line of its own, and an operator who copies the line `auth_key:` would
        // miss it.
        let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
        let plain = Zeroizing::new(serde_saphyr::to_string_with_options(self, options).map_err(base::Error::new)?);
        let overridable = Zeroizing::new(inherited::invited(plain.as_bytes(), b"", version)?);
        let marked = Zeroizing::new(inherited::with_ports_for_machines(&overridable)?);
        let body = String::from_utf8_lossy(&marked);

        let virtual_ip_note = if self.virtual_ip.is_some() { VIRTUAL_IP_NOTE } else { "" };
        Ok(Zeroizing::new([HEADER, virtual_ip_note, &body].concat()))
    }

    /// The variables, as lines of `NAME=VALUE`. The text has no quote, blank or comment: `docker run --env-file` would
    /// keep quotes, and `env $(...)` would execute a comment.
    pub(super) fn variables(&self) -> Zeroizing<String> {
        let Invitation { cluster, discovery, networking, roles, virtual_ip, k3s: _, firewall: _ } = self;
        let mut targets = discovery.bootstrap_peers.clone();
        if discovery.lan {
            targets.push("lan".to_owned());
        }
        let mut rest = format!(
            "NODE_JOIN={}\nNODE_SUBNET={}\nSERF_BIND_PORT={}\nWIREGUARD_PORT={}\n",
            targets.join(","),
            networking.subnet,
            discovery.bind_port,
            networking.listen_port
        );

        if let Some(Roles { k3s, enabled: Some([role]), capabilities: _ }) = roles {
            rest += &format!("NODE_K3S_ENABLED={k3s}\nNODE_ROLES={}\n", role.word());
        }
        if self.capabilities().is_some_and(|all| all.ephemeral) {
            rest += "NODE_EPHEMERAL=true\n";
        }
        if self.capabilities().is_some_and(|all| all.open_api) || (virtual_ip.is_some() && self.lists_api()) {
            rest += "NODE_OPEN_API=true\n";
        }
        if let Some(address) = virtual_ip {
            rest += &format!("NODE_VIRTUAL_IP={address}\n");
        }

        Zeroizing::new(["CLUSTER_AUTH_KEY=", &cluster.auth_key, "\n", &rest].concat())
    }

    /// The keys of this invitation that no variable sets.
    pub(super) fn only_in_yaml(&self) -> Vec<&'static str> {
        let keys = [
            ("discovery.bind_addr", self.discovery.bind_addr.is_some()),
            (config::k3s_binary::KEY, self.capabilities().is_some_and(|all| all.k3s_binary.is_some())),
            ("k3s.server", self.k3s.is_some()),
            ("firewall", self.firewall.is_some()),
        ];
        keys.into_iter().filter_map(|(key, is_set)| is_set.then_some(key)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Config, Invitation};
    use config::NodeYaml;
    use config::environment::apply;
    use kit::golden::assert_golden;

    /// A node.yaml with every kind of key that belongs to one node, and with secrets besides the cluster key.
    const OWN: &str = "
identity: {path: /var/own.json}
discovery:
  {node_name: own, bootstrap: true, advertise: 192.0.2.1, bind_addr: '2001:db8::1', bind_port: 7000, lan: true,
   bootstrap_peers: [own-seed], encrypt_key: BwcHBwcHBwcHBwcHBwcHBw==}
networking: {interface: own0, subnet: 10.99.0.0/16, listen_port: 51000, mtu: 1300, endpoints: ['203.0.113.7:1']}
network: {address: 192.0.2.1/24}
login: {password_hash: own}
firewall: {allow: [22, 30000-32767, '53/udp']}
roles: {enabled: [server, storage], k3s: true}
cluster: {auth_key: \"AAECAwQFBgcICQoLDA0ODxAREhMU\\nFRYXGBkaGxwdHh8\"}
k3s:
  token_file: /var/own
  ignore: [kmsg]
  server: {disable: [traefik], cluster-domain: 'no', tls-san: own, agent-token: own, etcd-s3-secret-key: own}
  agent: {node-label: [own=1]}
";

    fn invitation(text: &str, has_k3s: bool) -> Invitation {
        let config = NodeYaml::parse(text.as_bytes()).config;
        let targets = ["192.0.2.1:7000", "[2001:db8::2]:7946"].map(str::to_owned).to_vec();
        Invitation::new(&config, config.cluster.auth_key.as_ref().unwrap(), targets, has_k3s)
    }

    #[test]
    fn an_invitation_names_the_binary_of_k3s() {
        let capabilities =
            format!("capabilities: {{cpu: own, k3s_binary: {{source: k3s, sha256: {}}}}}", "ab".repeat(32));
        let invitation = invitation(&OWN.replace("k3s: true", &capabilities), true);

        let keys = invitation.only_in_yaml();
        assert!(keys.contains(&"roles.capabilities.k3s_binary"), "{keys:?}");
        let yaml = invitation.yaml(None).unwrap();
        assert!(NodeYaml::parse(yaml.as_bytes()).k3s_binary.of("amd64").is_some(), "{}", *yaml);
        assert!(!yaml.contains("own"), "{}", *yaml);
    }

    #[test]
    fn an_invitation_has_the_settings_of_the_cluster_and_none_of_the_node() {
        let invitation = invitation(OWN, true);
        let yaml = invitation.yaml(None).unwrap();

        assert!(!yaml.contains("own"), "{}", *yaml);
        assert_golden("node-agent-invite.yaml", &yaml);
        assert_golden("node-agent-invite.env", &invitation.variables());

        let new = NodeYaml::parse(yaml.as_bytes()).config;
        let own = NodeYaml::parse(OWN.as_bytes()).config;
        assert_eq!(NodeYaml::parse(yaml.as_bytes()).mistakes_alone(), []);
        assert_eq!(&new.firewall, &own.firewall);
        assert_eq!(new.k3s.server["cluster-domain"], "no");
    }

    #[test]
    fn the_variables_keep_the_api_open_at_a_virtual_ip() {
        let opens_api = |allow: &str, more: &str| {
            invitation(&(OWN.replace("30000-32767", allow) + more), true).variables().contains("\nNODE_OPEN_API=true\n")
        };
        let virtual_ip = "virtual_ip: 192.168.1.50\n";

        assert!(opens_api("6443", virtual_ip));
        assert!(!opens_api("6443", ""));
        assert!(!opens_api("443", virtual_ip));
    }

    #[test]
    fn the_variables_give_the_same_config_as_the_yaml_except_for_yaml_only_keys() {
        let minimal = format!("cluster: {{auth_key: {}}}", "A".repeat(43));
        for (text, has_k3s, only_in_yaml) in
            [(OWN, true, &["discovery.bind_addr", "k3s.server", "firewall"][..]), (&minimal, false, &[])]
        {
            let mut invitation = invitation(text, has_k3s);
            invitation.make_ephemeral();
            assert_eq!(invitation.only_in_yaml(), only_in_yaml);

            let variables = invitation.variables();
            let mut config = Config::default();
            let value = |name: &str| variables.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
            apply(&mut config, |name| value(name).map(str::to_owned)).unwrap();

            let mut expected = NodeYaml::parse(invitation.yaml(None).unwrap().as_bytes()).config;
            expected.discovery.bind_addr = Config::default().discovery.bind_addr;
            (expected.firewall, expected.k3s) = Default::default();
            expected.roles.capabilities.as_mut().unwrap().as_object_mut().unwrap().remove("inherited");

            assert_eq!(config.text(), expected.text());
            assert!(config.roles.is_ephemeral());
        }
    }
}
