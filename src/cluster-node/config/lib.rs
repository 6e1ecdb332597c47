//! `node.yaml`: parses the file once, into typed values and typed mistakes. The crate is pure.
//!
//! `network:`, `login:`, `firewall:`, `disks:` and `k3s_binary:` are independent of the rest. A mistake in one of them
//! leaves the node in its cluster, and they still apply after a mistake elsewhere. Both also hold for a syntax error.
#![forbid(unsafe_code)]
// This runs on a machine before PID 1, where a panic would end the boot.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::exit, clippy::expect_used, clippy::unwrap_used))]

mod advertise;
pub mod alerts;
pub mod auth_key;
pub mod backup;
mod capabilities;
mod commented_section;
pub mod common_values;
pub mod copies;
pub mod disks;
mod document;
pub mod encoding;
pub mod environment;
pub mod firewall;
mod firewall_policy;
pub mod forms;
pub mod inherited;
pub mod install;
pub mod k3s_binary;
pub mod k3s_version;
pub mod kernel_arguments;
mod login;
mod mistake;
pub mod network;
mod node;
mod patch;
pub mod placeholders;
mod platform;
pub mod proxy;
pub mod published;
mod reader;
pub mod shared_config;
mod ssh_keys;
pub mod time_zone;
pub mod tree;
pub mod upgrade;
pub mod url;
pub mod value;
pub mod virtual_ip;
pub mod warnings;

pub use advertise::Advertise;
pub use mistake::{Invalid, Mistake, Part, joined};
pub use node::{Cluster, Config, Discovery, GOSSIP_PORT, IdentityKeys, K3s, Networking, Roles, WIREGUARD_PORT};
pub use platform::Platform;

use document::{Document, SECTIONS};
use environment::Change;
use firewall::Firewall;
use k3s_binary::K3sBinary;
use login::Login;
use reader::{Reader, UNKNOWN_KEY};

/// A parsed node.yaml. The default is that of an empty file.
#[derive(Clone, Default)]
pub struct NodeYaml {
    /// The settings of the node. A key with a mistake has its default, so the node must not start if
    /// [`NodeYaml::mistakes_in`] has one for [`Part::Node`].
    pub config: Config,
    /// `network:`; the default, which is DHCP, if the section has a mistake.
    pub network: network::Settings,
    /// `network.proxy` and `network.no_proxy`.
    pub proxies: proxy::Proxies,
    /// The valid logins of `login:`.
    pub login: Login,
    /// The valid part of `firewall:`.
    pub firewall: Firewall,
    pub k3s_binary: K3sBinary,
    /// Every mistake, in the order of the lines.
    pub mistakes: Vec<Mistake>,
    /// What is accepted although it has no effect, or not the intended one. It makes no part invalid.
    pub warnings: Vec<Mistake>,
    /// Whether an unknown key or a section with a syntax error is left out, so that no program changes the file.
    pub is_partial: bool,
    /// Whether the file has no key at all, not even one with a syntax error.
    pub is_empty: bool,
    /// The line of `cluster.auth_key`, with or without a value.
    auth_key_line: Option<usize>,
}

impl NodeYaml {
    /// Parses the content of a file, in UTF-8 or in UTF-16 with a byte order mark.
    pub fn parse(bytes: &[u8]) -> NodeYaml {
        let Document { root, unreadable, mistakes: syntax_mistakes } = Document::parse(bytes);
        let mut reader = Reader::new(syntax_mistakes.clone());
        let file = NodeYaml::read(&mut reader, &root, &unreadable);
        // If the file has keys that a later version may know, it is read again, with those keys ignored.
        let mut file = match reader.ignoring_later_keys(syntax_mistakes.clone()) {
            None => NodeYaml { mistakes: reader.finish(), ..file },
            Some(mut reader) => {
                let file = NodeYaml::read(&mut reader, &root, &unreadable);
                NodeYaml { mistakes: reader.finish(), is_partial: true, ..file }
            }
        };

        let may_lack_header =
            |it: &&mut Mistake| it.invalid.cause.starts_with(UNKNOWN_KEY) || syntax_mistakes.contains(it);
        commented_section::advise(bytes, file.mistakes.iter_mut().filter(may_lack_header));
        file
    }

    /// Reads the values. The mistakes stay in `reader`.
    fn read(reader: &mut Reader, root: &document::Node, unreadable: &[&str]) -> NodeYaml {
        let sections = reader.fields(&reader::Field::root(root), &SECTIONS);
        let mut config = Config::read(reader, &sections);
        alerts::read(reader, &sections, &mut config);
        upgrade::read(reader, &sections, &mut config);
        time_zone::read(reader, &sections, &mut config);
        copies::read(reader, &sections, &mut config);
        k3s_version::read(reader, &sections, &mut config);
        let backup_warnings = backup::read(reader, &sections, &mut config);

        let network = network::Settings::read(reader, &sections.get("network"));
        if let Some(conflict) = config.roles.virtual_ip().and_then(|ip| virtual_ip::network_conflict(ip, &network)) {
            reader.report(&virtual_ip::field(&sections), conflict);
        }

        let login = Login::read(reader, &sections.get("login"));
        let firewall = if unreadable.contains(&"firewall") {
            Firewall::unreadable()
        } else {
            Firewall::read(reader, &reader::Field::root(root))
        };

        let warnings = warnings::find(&reader::Field::root(root), &config, &login, backup_warnings);
        NodeYaml {
            config,
            network,
            proxies: proxy::Proxies::read(reader, &sections.get("network")),
            warnings,
            login,
            firewall,
            k3s_binary: K3sBinary::read(reader, &sections.get("roles").child("capabilities").child("k3s_binary")),
            is_partial: !unreadable.is_empty(),
            is_empty: root.entries().is_empty() && unreadable.is_empty(),
            auth_key_line: sections.get("cluster").child("auth_key").line,
            mistakes: Vec::new(),
        }
    }

    /// The mistakes that concern one part of the file.
    pub fn mistakes_in(&self, part: Part) -> Vec<Mistake> {
        self.mistakes.iter().filter(|mistake| mistake.part == part).cloned().collect()
    }

    /// The mistakes of a file that has to configure a node without any variable. Such a file needs a key.
    pub fn mistakes_alone(&self) -> Vec<Mistake> {
        self.mistakes.iter().cloned().chain(self.missing_key()).collect()
    }

    /// Whether a machine boots with this file alone.
    pub fn is_bootable(&self) -> bool {
        !self.mistakes_alone().iter().any(Mistake::invalidates)
    }

    /// The warning about the keys that a later version may know; `None` if the file has none.
    pub fn ignored_keys(&self) -> Option<String> {
        let ignored = self.mistakes_in(Part::Ignored);
        (!ignored.is_empty()).then(|| format!("this version ignores a part of node.yaml: {}", joined(&ignored)))
    }

    /// The mistake of a file without a key; `None` if it has one, or if the key is already reported as invalid.
    pub fn missing_key(&self) -> Option<Mistake> {
        let has_key = self.config.cluster.auth_key.is_some() || self.config.discovery.encrypt_key.is_some();
        if has_key || self.mistakes.iter().any(may_hide_key) {
            return None;
        }
        let invalid = Invalid::new("there is no auth_key below cluster", value::KEY_ADVICE);
        Some(Mistake::new(self.auth_key_line, "cluster.auth_key", invalid))
    }

    /// Overrides keys by variables; see [`environment::apply`]. A mistake in an overridden key no longer counts.
    pub fn apply_environment(&mut self, read: impl Fn(&str) -> Option<String>) -> Result<Vec<Change>, Vec<String>> {
        let had_conflict = self.config.has_two_first_servers();
        let changes = environment::apply(&mut self.config, &read)?;

        let is_set = |variable| read(variable).is_some_and(|value| !value.trim().is_empty());
        let is_overridden = |key: &str| environment::VARIABLES.iter().any(|(name, own)| *own == key && is_set(name));
        let has_conflict = self.config.has_two_first_servers();
        // The conflict of `expect` and `bootstrap` involves two keys. It stays a mistake for as long as it exists, even
        // if a variable overrides one of them.
        self.mistakes.retain(|mistake| {
            if mistake.invalid == node::two_first_servers() { has_conflict } else { !is_overridden(&mistake.key) }
        });

        if has_conflict && !had_conflict {
            let cause = "`expect` (NODE_EXPECT) and `bootstrap` (NODE_BOOTSTRAP=true) exclude each other";
            self.mistakes.push(Mistake::new(None, "discovery.expect", Invalid::new(cause, "remove one")));
        }
        Ok(changes)
    }
}

/// Whether this mistake may be why the file has no cluster key.
fn may_hide_key(mistake: &Mistake) -> bool {
    let keys = ["cluster", "cluster.auth_key", "discovery.encrypt_key"];
    mistake.invalidates() && (keys.contains(&mistake.key.as_str()) || mistake.key.is_empty())
}

#[cfg(test)]
mod tests {
    use super::{Config, NodeYaml, Part, joined, value};
    use mesh::firewall::ports::Ports;

    const KEY: &str = "a2tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2s=";
    const SSH_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGtQTFVwGzYzXWwGvZdUOyNn5rJqhQc5rCzTRQbSCcbX";

    fn parse(text: &str) -> NodeYaml {
        NodeYaml::parse(text.as_bytes())
    }

    fn good(text: &str) -> Config {
        let file = parse(text);
        assert_eq!(joined(&file.mistakes), "", "{text}");
        file.config
    }

    fn mistakes(text: &str) -> Vec<String> {
        parse(text).mistakes.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn every_key_of_clusteros_is_read_and_written_back() {
        let config = good(&format!(
            "identity:\n  path: /var/id.json\ndiscovery:\n  bind_addr: '::'\n  bind_port: 7946\n  advertise: 10.0.0.2\n  \
             bootstrap_peers: [\"10.0.0.1:7946\"]\n  node_name: node1\n  encrypt_key: {KEY}\nnetworking:\n  interface: wg0\n  \
             listen_port: 51820\n  subnet: 10.9.0.0/16\n  endpoints: [\"203.0.113.7:51820\"]\n  ipv6: false\n  wifi:\n    \
             enabled: true\n    ssid: x\nroles:\n  enabled: [compute]\n  capabilities:\n    cpu: 4\n    ram: 8GB\nlogging:\n  \
             level: info\ncluster:\n  name: home\n  region: eu\n  datacenter: dc1\n  auth_key: {KEY}\n  election_mode: auto\n\
             k3s: {{server: {{disable: [traefik], debug: true}}}}\nnetwork: {{address: 10.0.0.2/24, vlan: 7}}\n"
        ));

        assert_eq!(config.discovery.bootstrap_peers, ["10.0.0.1:7946"]);
        assert_eq!(config.networking.endpoints, ["203.0.113.7:51820".parse().unwrap()]);
        assert_eq!(config.k3s.server["debug"], true);
        assert!(good(&config.text().unwrap()) == config);
    }

    #[test]
    fn the_examples_of_the_docs_are_good() {
        for page in [include_str!("../../docs/guide/k3s.md"), include_str!("../../docs/guide/lab.md")] {
            let (_, rest) = page.split_once("```yaml\n").unwrap();
            let found = mistakes(rest.split_once("```").unwrap().0);
            assert!(found.is_empty(), "{found:?}");
        }
    }

    #[test]
    fn a_key_without_a_value_has_its_default() {
        for text in [
            "",
            "\n",
            "# only a comment\n",
            "{}",
            "---\n",
            "identity:\ndiscovery:\nnetworking: ~\nroles:\nlogging: null\ncluster:\nk3s:\n",
            "identity:\n  path:\ndiscovery:\n  bind_addr:\n  bind_port:\n  advertise:\n  bootstrap_peers:\n  node_name:\n",
            "networking:\n  interface:\n  listen_port:\n  subnet:\n  mtu:\n  endpoints:\nroles:\n  enabled:\n  k3s:\n",
            "k3s:\n  token_file:\n  ignore:\n  server:\n  agent:\ncluster:\n  auth_key:\n",
            "identity: {path: ''}\ndiscovery: {bind_addr: '', encrypt_key: ''}\nnetworking: {interface: '', subnet: ''}",
        ] {
            assert!(good(text) == Config::default(), "{text}");
        }
    }

    #[test]
    fn a_value_is_read_as_the_type_of_its_key() {
        for name in ["007", "no", "1e3", "3e4567", "0x1F", "1.10", "True", "nan"] {
            let config = good(&format!("# Küche\ncluster: {{name: &own {name}}}\ndiscovery:\n  node_name: *own # x\n"));
            assert_eq!(config.cluster.name.as_deref(), Some(name));
            assert_eq!(config.discovery.node_name.as_deref(), Some(name));
        }

        let config = good("discovery: {<<: {lan: 'yes'}, bind_port: \"7000\", expect: 0x3, bootstrap: Off}");
        let found = config.discovery;
        assert_eq!(found.lan, Some(true));
        assert_eq!(found.bind_port, 7000);
        assert_eq!(found.expect, Some(3));
        assert_eq!(found.bootstrap, Some(false));

        for peers in ["10.0.0.1, node2", "[10.0.0.1, node2]", "\"10.0.0.1 node2\"", "\n  - 10.0.0.1\n  - node2"] {
            let config = good(&format!("discovery:\n  bootstrap_peers: {peers}\n"));
            assert_eq!(config.discovery.bootstrap_peers, ["10.0.0.1", "node2"]);
        }

        let (first, second) = KEY.split_at(20);
        let wrapped = good(&format!("cluster:\n  auth_key: |\n    {first}\n    {second}\n"));
        assert_eq!(wrapped.gossip_key().unwrap().as_slice(), [b'k'; 32]);
    }

    #[test]
    fn every_mistake_has_its_line_and_its_key() {
        let text = "discovery:\n  bind_addr: here\n  bind_port: many\n  advertise: 127.0.0.1\n  node_name: “node2”\n  \
                    bootstrap_peers:\n  - host\n  - a:b\n  expect: 3\n  bootstrap: true\n  lan: perhaps\nnetworking:\n  \
                    interface: a/b\n  endpoints: [\"0.0.0.0:1\"]\n  listen_port: 0\n  mtu: 100\n  dns: 10.0.0.1\n\
                    cluster:\n  auth_key: [secret]\nidentity:\n  path: here.json\nroles:\u{a0}{}\n";

        let found = mistakes(text);
        let starts = [
            "line 2: discovery.bind_addr: \"here\" is not an IP address",
            "line 3: discovery.bind_port: not a whole number",
            "line 4: discovery.advertise: 127.0.0.1 cannot be reached by other nodes",
            "line 5: discovery.node_name: \"“node2”\" is not a node name: 1 to 63 letters, digits, '-' or '.'; it has typo",
            "line 8: discovery.bootstrap_peers: \"a:b\" is neither host nor host:port",
            "line 9: discovery.expect: `expect` and `bootstrap: true` exclude each other; remove one",
            "line 11: discovery.lan: neither true nor false",
            "line 13: networking.interface: \"a/b\" is not an interface name",
            "line 14: networking.endpoints: 0.0.0.0 cannot be reached by other nodes",
            "line 15: networking.listen_port: 0 is not a port",
            "line 16: networking.mtu: 100 is not between 576 and 65455",
            "line 17: networking.dns: unknown key, expected one of interface, listen_port, subnet, mtu, ipv6, hosts, \
             endpoints, wifi; the addresses of the machine itself are in 'network:'",
            "line 19: cluster.auth_key: not a text",
            "line 21: identity.path: not an absolute path",
            "line 22: roles: ",
        ];
        assert_eq!(found.len(), starts.len(), "{found:#?}");
        assert!(found.iter().zip(starts).all(|(mistake, start)| mistake.starts_with(start)), "{found:#?}");
        assert!(found[14].contains("no-break space"), "{}", found[14]);

        let many = parse(&(0..50).map(|n| format!("key{n}:\n")).collect::<String>());
        let message = joined(&many.mistakes);
        assert!(message.ends_with("; and 30 more"), "{message}");

        for name in ["-x", "x-", "a..b", ".a", "a.", "a.-b", "a-.b"] {
            assert!(value::name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn no_mistake_shows_a_secret() {
        let cases = [
            "cluster: {auth_key:KEY}",
            "cluster:\n  auth_key:KEY",
            "cluster:\n  KEY:",
            "KEY",
            "cluster:\n  auth_key: \"KEY",
            "cluster:\n  auth_key: *KEY",
            "cluster:\n  auth_key: !!int KEY",
            "cluster:\n  auth_key: !KEY!x y",
            "cluster:\n  auth_key: “KEY”",
            "cluster:\n  auth_key: {KEY: 1, KEY: 2}",
            "discovery: {encrypt_key: xKEY}",
            "login: {password_hash: KEY, ssh_authorized_keys: KEY}",
        ];

        for text in cases {
            let message = joined(&parse(&text.replace("KEY", KEY)).mistakes);
            assert!(!message.is_empty(), "{text}: {message}");
            assert!(!message.contains("a2tr"), "{text}: {message}");
        }
    }

    /// A good file with `broken` between its sections.
    fn around(broken: &str) -> NodeYaml {
        parse(&format!(
            "---\ncluster:\n  auth_key: {KEY}\nnetwork:\n  address: 10.0.0.7/24\n{broken}\nlogin:\n  ssh_authorized_keys:\n  - {SSH_KEY}\n"
        ))
    }

    #[test]
    fn a_syntax_error_costs_only_its_section() {
        for broken in [
            "roles:\n\tk3s: true",
            "roles: {k3s: true",
            "roles:\n  enabled: \"server",
            "roles:\n  k3s: true\n enabled: server",
            "roles:\n  k3s: true\n  k3s: false",
            "roles:\n  k3s: true\nroles:\n  enabled: server",
            "roles: *missing",
            "some words",
        ] {
            let file = around(broken);
            assert_eq!(file.mistakes.len(), 1, "{broken}: {:?}", file.mistakes);
            assert_eq!(file.mistakes[0].part, Part::Node, "{broken}: {:?}", file.mistakes);
            assert!((6..=8).contains(&file.mistakes[0].line.unwrap()), "{broken}: {:?}", file.mistakes);
            assert_eq!(file.network.links.len(), 1, "{broken}");
            assert_eq!(file.login.keys.len(), 1, "{broken}");
            assert!(file.config.cluster.auth_key.is_some(), "{broken}");
            assert_eq!(file.config.roles.k3s, None, "{broken}");
        }

        let file = around("\tntp: 192.168.1.1");
        assert_eq!(
            joined(&file.mistakes),
            "line 6: network: the line is indented with a tab; write spaces in its place"
        );
        assert!(file.is_partial);
        assert_eq!(file.network.links, []);
        assert_eq!(file.login.keys.len(), 1);
    }

    #[test]
    fn a_syntax_error_opens_no_port_and_allows_no_login() {
        for broken in [
            "firewall:\n\tallow: [443]",
            "firewall: false\n  allow: [443]",
            "\tfirewall:\n  allow: [443]",
            "firewall {}",
        ] {
            let file = around(broken);
            assert_eq!(file.firewall.policy.as_ref().unwrap().allow, Some(vec![Ports::SSH]), "{broken}");
            assert_eq!(file.mistakes_in(Part::Firewall).len(), 1, "{broken}");
        }

        // The login is in a second document, or is there twice.
        for broken in ["---", "...", "login: {}"] {
            let file = around(broken);
            assert_eq!(file.login.keys, Vec::<String>::new(), "{broken}");
            assert!(!file.mistakes.is_empty(), "{broken}");
        }

        assert_eq!(around("\tnetworking:\n  subnet: 10.9.0.0/16").mistakes_in(Part::Node).len(), 1);
    }

    #[test]
    fn a_byte_of_another_encoding_matters_only_in_a_value() {
        let latin1 = |text: String| NodeYaml::parse(&text.chars().map(|letter| letter as u8).collect::<Vec<_>>());
        let file =
            latin1(format!("# Küche\ncluster:\n  auth_key: {KEY} # é\nlogin: {{ssh_authorized_keys: {SSH_KEY} jörg}}"));
        assert_eq!(file.mistakes_alone(), Vec::new());
        assert_eq!(file.login.keys.len(), 1);

        let file = latin1("cluster:\n  name: Küche\n".to_owned());
        let expected = "line 2: cluster: a value has a byte of another encoding; save the file as UTF-8";
        assert_eq!(joined(&file.mistakes), expected);
    }

    #[test]
    fn utf16_without_a_mark_is_one_mistake_and_no_section_counts_as_absent() {
        let text = "#ä\nfirewall:\n  enabled: true\nlogin: {}\n";
        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let file = NodeYaml::parse(&text.encode_utf16().flat_map(order).collect::<Vec<u8>>());
            let message = joined(&file.mistakes);

            assert_eq!(file.mistakes.len(), 1, "{message}");
            assert!(message.ends_with("without a byte order mark does: save the file as UTF-8"), "{message}");
            assert!(file.firewall == crate::firewall::Firewall::unreadable());
        }
    }

    #[test]
    fn invalid_utf16_changes_no_password() {
        let units = "\u{feff}backup:\n  password: a".encode_utf16().chain([0xd800]);
        let file = NodeYaml::parse(&units.flat_map(u16::to_le_bytes).collect::<Vec<u8>>());
        let expected = "line 2: backup: a value has a byte of another encoding; save the file as UTF-8";
        assert_eq!(joined(&file.mistakes), expected);
    }

    #[test]
    fn a_file_that_stands_alone_needs_a_key() {
        let template = parse(include_str!("../../../images/appliance/disk/config/node.yaml"));
        assert_eq!(template.mistakes, []);
        let message = joined(&template.mistakes_alone());
        assert!(message.starts_with("line 5: cluster.auth_key: there is no auth_key below"), "{message}");
        for (text, count) in [("", 1), ("cluster: {auth_key: ''}", 1), ("cluster:\n\tauth_key: x", 1)] {
            assert_eq!(parse(text).mistakes_alone().len(), count, "{text}");
        }
        assert_eq!(parse(&format!("discovery: {{encrypt_key: {KEY}}}")).mistakes_alone(), []);
    }

    #[test]
    fn the_template_works_as_notepad_saves_it() {
        let template = include_str!("../../../images/appliance/disk/config/node.yaml");
        let text = template
            .replace("#roles:\n#", "roles:\n")
            .replace("#expect", "expect")
            .replace("  auth_key: ", &format!("  auth_key: {KEY}"))
            .replace("ssh_authorized_keys: ", &format!("ssh_authorized_keys: {SSH_KEY} PC\\j\u{f6}rg@PC"));
        let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect();

        for bytes in [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            let file = NodeYaml::parse(&bytes);
            assert_eq!(file.mistakes_alone(), Vec::new());
            assert_eq!(file.login.keys.len(), 1);
            assert_eq!(file.config.k3s_role(), Ok(Some(k3s_policy::Role::Server)));
            assert!(file.config.is_k3s_enabled());
        }

        let quoted = parse(&text.replace(KEY, &format!("\u{201c}{KEY}\u{201d}")));
        let message = joined(&quoted.mistakes);
        assert!(message.contains("cluster.auth_key: not base64; it has typographic quotes"), "{message}");
    }

    #[test]
    fn a_variable_overrides_a_mistake_of_its_key() {
        let with = |text: &str, variable: &str, value: &str| {
            let mut file = parse(text);
            file.apply_environment(|name| (name == variable).then(|| value.to_owned())).unwrap();
            file.mistakes.len()
        };

        assert_eq!(with("cluster: {auth_key: CHANGE ME}", "CLUSTER_AUTH_KEY", KEY), 0);
        assert_eq!(with("cluster: {auth_key: CHANGE ME}", "CLUSTER_AUTH_KEY", " "), 1);
        assert_eq!(with("discovery: {expect: 3, bootstrap: true}", "NODE_BOOTSTRAP", "false"), 0);
        assert_eq!(with("discovery: {expect: 3, bootstrap: true}", "NODE_EXPECT", "5"), 1);
        assert_eq!(with("discovery: {expect: 3}", "NODE_BOOTSTRAP", "true"), 1);
    }

    #[test]
    fn a_key_of_a_later_version_invalidates_nothing() {
        for later in [
            "telemetry: {port: 1}",
            "a_long_key_of_a_later_version: 1",
            "  offload: true",
            "k3s: {maturity: stable}",
            "firewall: {allow: [22], rate_limit: 5}",
            "disks: {/data: {label: a, discard: true}}",
        ] {
            let file = around(later);
            assert!(file.is_bootable(), "{later}");
            assert_eq!(file.mistakes.len(), 1, "{later}: {:?}", file.mistakes);
            assert!(file.ignored_keys().is_some(), "{later}");
            assert_eq!(file.network.links.len(), 1, "{later}");
            assert_eq!(file.login.keys.len(), 1, "{later}");
            assert_eq!(file.config.disks.is_empty(), !later.starts_with("disks"));
        }

        for slip in ["firewal: {}", "allow: [22]", "  lan: true", "firewall: {ports: [22]}", "  eth1: {address: dhcp}"]
        {
            assert!(!around(slip).is_bootable(), "{slip}");
        }
        // This key belongs in the section `upgrade`.
        assert!(!around("k3s: {channel: stable}").is_bootable());
        assert!(!parse("a_long_key_of_a_later_version: 1").is_bootable());

        for (alone, is_bootable) in [
            ("network: {static_ip: 10.0.0.7/24}", false),
            ("network: {links: {eth0: {static_ip: 10.0.0.7/24}}}", false),
            ("static_network: {address: 10.0.0.7/24}", false),
            ("firewall_rules: {allow: [22]}", false),
            ("users: [{ssh_authorized_keys: a}]", false),
            ("network: {ntp: 10.0.0.1, wifi_ssid: home}", true),
            ("network: {links: {eth0: {offload: true}}}", true),
        ] {
            assert_eq!(parse(&format!("cluster:\n  auth_key: {KEY}\n{alone}")).is_bootable(), is_bootable, "{alone}");
        }
    }

    #[test]
    fn common_slips_get_their_own_remedy() {
        for (text, remedy) in [
            ("network: {http_proxy: a}".to_owned(), "write proxy below"),
            ("proxy: a".to_owned(), "write proxy below"),
            ("kernel_arguments: acpi_osi=\"Windows 2015\"".to_owned(), "remove the whole argument"),
            (format!("login:\n  ssh_authorized_keys: {SSH_KEY}\n  {SSH_KEY}\n  password_hash:\n"), "by four spaces"),
        ] {
            let found = mistakes(&text);
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(found[0].contains(remedy), "{found:?}");
        }
    }

    #[test]
    fn each_example_of_the_template_works_without_its_hashes() {
        let template = include_str!("../../../images/appliance/disk/config/node.yaml");
        let fixed = ["address", "gateway", "dns"]
            .iter()
            .fold(template.to_owned(), |text, key| text.replace(&format!("#{key}:"), &format!("{key}:")));
        assert!(good(&fixed) != good(template));
        assert_eq!(parse(&fixed).network.ntp, ["pool.ntp.org"]);

        for section in ["roles", "install", "alerts", "backup", "time_zone", "disks", "gpu"] {
            let (start, rest) = template.split_once(&format!("\n#{section}:")).unwrap();
            let (example, end) = rest.split_once("\n\n").unwrap_or((rest, ""));
            let example = example.replace("\n#", "\n");
            assert!(good(&format!("{start}\n{section}:{example}\n\n{end}")) != good(template), "{section}");
        }
    }
}
