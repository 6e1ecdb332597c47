//! Compares two versions of node.yaml: what differs, what must restart, and whether that can cut the owner off.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use config::forms::top_level_key;
use config::url::redacted;
use config::{NodeYaml, Part, Platform, inherited, k3s_binary};

/// The keys whose values are never shown. The options of k3s include passwords and tokens.
const SECRET_KEYS: [&str; 20] = [
    "alerts.heartbeat",
    "alerts.url",
    "backup.env",
    "backup.password",
    "backup.to",
    "cluster.auth_key",
    "discovery.encrypt_key",
    "k3s.agent",
    "k3s.server",
    "logging",
    "login.password_hash",
    "network.proxy",
    "networking.wifi",
    "roles.capabilities.alerts.heartbeat",
    "roles.capabilities.alerts.url",
    "roles.capabilities.backup.env",
    "roles.capabilities.backup.password",
    "roles.capabilities.backup.to",
    "roles.capabilities.upgrade.channel",
    "upgrade.channel",
];

/// Something that has to be done for a change to take effect, besides writing the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// The unit `dhcp` restarts.
    Network,
    /// The unit `ssh` starts or stops. dropbear reads the keys at each login.
    Ssh,
    /// The unit `wg0` restarts.
    WireGuard,
    /// The units `identity` and `gossip` restart.
    Gossip,
    /// The unit `node-agent` restarts, which loads the firewall.
    Agent,
    /// The unit `k3s` restarts.
    K3s,
    /// The unit `data-disks` restarts.
    Disks,
    /// The unit `k3s-binary` restarts.
    K3sBinary,
}

impl Effect {
    /// The units that it concerns.
    pub const fn units(self) -> &'static [&'static str] {
        match self {
            Effect::Network => &["dhcp"],
            Effect::Ssh => &["ssh"],
            Effect::WireGuard => &["wg0"],
            Effect::Gossip => &["identity", "gossip"],
            Effect::Agent => &["node-agent"],
            Effect::K3s => &["k3s"],
            Effect::Disks => &["data-disks"],
            Effect::K3sBinary => &["k3s-binary"],
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// A line for each value that goes (`-`) or comes (`+`), without secrets.
    pub lines: Vec<String>,
    /// What has to be done.
    pub effects: BTreeSet<Effect>,
    /// Whether the owner might not reach the machine afterwards, directly or through the mesh.
    pub can_cut_off: bool,
    changes_firewall: bool,
}

impl Difference {
    /// Compares the contents of two files.
    pub fn between(old: &[u8], new: &[u8]) -> Difference {
        let old = NodeYaml::parse(old);
        let new = NodeYaml::parse(new);
        let before = values(&old);
        let after = values(&new);

        let mut difference = Difference::default();
        let keys: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
        for key in keys.into_iter().filter(|key| before.get(*key) != after.get(*key)) {
            for (sign, value) in [('-', before.get(key)), ('+', after.get(key))] {
                if let Some(value) = value {
                    difference.lines.push(format!("{sign} {}: {}", top_level_key(key), shown(key, value)));
                }
            }
            let (effects, can_cut_off) = consequences(key);
            difference.effects.extend(effects);
            difference.can_cut_off |= can_cut_off;
        }

        for (sign, own, other) in [('-', &old.login, &new.login), ('+', &new.login, &old.login)] {
            let keys = own.keys.iter().filter(|key| !other.keys.contains(key));
            difference.lines.extend(keys.map(|key| format!("{sign} login.ssh_authorized_keys: {key}")));
        }

        difference.can_cut_off |= old.login != new.login;
        if old.login.keys.is_empty() != new.login.keys.is_empty() {
            difference.add_risky(&[Effect::Ssh]);
        }
        if old.network != new.network {
            difference.add_risky(&[Effect::Network]);
        }
        if old.firewall != new.firewall {
            difference.changes_firewall = true;
            difference.add_risky(&[Effect::Agent]);
        }
        if old.k3s_binary != new.k3s_binary || old.proxies != new.proxies {
            difference.effects.insert(Effect::K3sBinary);
        }

        // A unit restarts if the mistakes in its part have changed: it reports the mistakes of the file with which it
        // has started, or has failed because of them.
        let differ = |part| old.mistakes_in(part) != new.mistakes_in(part);
        if differ(Part::Network) {
            difference.effects.insert(Effect::Network);
        }
        // Any mistake opens SSH.
        let policy = |file: &NodeYaml| file.policy(Platform::Machine, true);
        if differ(Part::Firewall) || policy(&old) != policy(&new) {
            difference.effects.insert(Effect::Agent);
        }
        if differ(Part::Node) {
            difference.add_risky(&[Effect::WireGuard, Effect::Gossip, Effect::Agent]);
        }

        difference
    }

    /// Whether k3s restarts, on a machine that runs it.
    pub fn restarts_k3s(&self) -> bool {
        self.effects.contains(&Effect::K3s) || self.effects.contains(&Effect::K3sBinary)
    }

    /// Whether the addresses or the tunnels change, so that the machine may lose its peers.
    pub fn changes_network(&self) -> bool {
        [Effect::Network, Effect::WireGuard, Effect::Gossip].iter().any(|it| self.effects.contains(it))
            && self.can_cut_off
    }

    /// Whether the network or the firewall changes.
    pub fn changes_traffic(&self) -> bool {
        self.changes_network() || self.changes_firewall
    }

    /// Adds the `effects` of a change that can cut the owner off.
    fn add_risky(&mut self, effects: &[Effect]) {
        self.effects.extend(effects);
        self.can_cut_off = true;
    }
}

/// The keys whose values differ between two files.
pub(super) fn changed_keys(old: &[u8], new: &[u8]) -> BTreeSet<String> {
    let [before, after] = [old, new].map(|content| values(&NodeYaml::parse(content)));
    before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key)).cloned().collect()
}

/// Those of the [`changed_keys`] of two versions of cluster.yaml that need a trial.
pub(super) fn tried_keys(old: &[u8], new: &[u8]) -> Vec<String> {
    changed_keys(old, new).into_iter().filter(|key| needs_trial(key)).collect()
}

fn needs_trial(key: &str) -> bool {
    let (effects, _) = consequences(key);
    !effects.is_empty() || ["firewall", "login", "network", k3s_binary::KEY].iter().any(|it| key.starts_with(it))
}

/// The effects of a change of a key of the node, and whether it can cut the owner off.
fn consequences(key: &str) -> (&'static [Effect], bool) {
    match key.split_once('.').unwrap_or((key, "")) {
        ("networking", "hosts") | ("roles", "capabilities.ephemeral" | "capabilities.open_api") => {
            (&[Effect::Agent], false)
        }
        ("networking", name) if name.starts_with("wifi") => (&[], false),
        ("identity" | "networking", _) => (&[Effect::WireGuard, Effect::Gossip, Effect::Agent], true),
        ("cluster", "auth_key") | ("discovery", "node_name") => (&[Effect::Gossip, Effect::Agent, Effect::K3s], true),
        ("discovery", "bootstrap" | "expect") | ("roles", "enabled") => {
            (&[Effect::Gossip, Effect::Agent, Effect::K3s], false)
        }
        ("discovery", _) => (&[Effect::Gossip, Effect::Agent], true),
        // The firewall needs the networks of pods and services.
        ("k3s", _) => (&[Effect::Agent, Effect::K3s], false),
        // k3s puts the address into the API's certificate.
        ("roles", "capabilities.virtual_ip") => (&[Effect::Agent, Effect::K3s], false),
        ("roles", "capabilities.k3s_version") => (&[Effect::K3sBinary], false),
        ("disks", _) => (&[Effect::Disks], false),
        _ => (&[], false),
    }
}

/// The values of a file by the paths of their keys, without the SSH keys and the marks of inherited values.
pub(super) fn values(file: &NodeYaml) -> BTreeMap<String, Value> {
    let mut values = BTreeMap::new();
    let mut config = file.config.clone();
    // Keeps only the password's hash of `login`. The section as it is written may have a password below a misspelt key,
    // which would be shown.
    config.login = file.login.password_hash.as_ref().map(|hash| serde_json::json!({"password_hash": hash.as_str()}));
    flatten("", serde_json::to_value(config).unwrap_or_default(), &mut values);
    values.retain(|key, _| !key.starts_with(inherited::KEY));
    values
}

pub(super) fn flatten(path: &str, value: Value, into: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(entries) => {
            for (key, value) in entries {
                let inner_path = if path.is_empty() { key } else { format!("{path}.{key}") };
                flatten(&inner_path, value, into);
            }
        }
        Value::Null => {}
        value => {
            into.insert(path.to_owned(), value);
        }
    }
}

pub(super) fn shown(key: &str, value: &Value) -> String {
    match value {
        _ if SECRET_KEYS.iter().any(|secret| key.starts_with(secret)) => "(not shown)".to_owned(),
        Value::String(text) if key.starts_with(k3s_binary::KEY) => redacted(text),
        Value::String(text) => text.clone(),
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::Difference;
    use kit::node_yaml::{OTHER_KEY, SSH_KEY, file};

    #[test]
    fn a_key_is_named_as_the_owner_writes_it() {
        let lines = super::Difference::between(b"", b"alerts: {url: 'http://a/secret'}\nupgrade: {wait: 1d}").lines;
        assert_eq!(lines, ["+ alerts.url: (not shown)", "+ upgrade.wait: 1d"]);
    }

    #[test]
    fn only_what_has_changed_restarts() {
        let one_key = format!("login: {{ssh_authorized_keys: [{SSH_KEY} a]}}");
        let other_key = one_key.replace(" a]", " b]");

        for (old, new, units, can_cut_off) in [
            ("", "# a comment", "", false),
            ("firewall: {allow: [22, 80]}", "firewall: {allow: '22, 80'}", "", false),
            ("", "firewall: {allow: [80]}", "node-agent", true),
            ("", "network: {mtu: 1400}", "dhcp", true),
            ("", "network: {ntp: router}", "dhcp", true),
            ("", &one_key, "ssh", true),
            (&one_key, &other_key, "", true),
            ("", "discovery: {lan: true}", "identity gossip node-agent", true),
            ("", "networking: {listen_port: 1}", "wg0 identity gossip node-agent", true),
            ("", "k3s: {server: {disable: [traefik]}}", "node-agent k3s", false),
            ("", "roles: {k3s: true}", "", false),
            ("disks: {/data: {label: a}}", "disks: {/data: {label: b}}", "data-disks", false),
            ("", "roles: {capabilities: {k3s_binary: {}}}", "k3s-binary", false),
            ("discovry:", "", "wg0 identity gossip node-agent", true),
        ] {
            let found = Difference::between(&file(old), &file(new));
            let restarted: Vec<_> = found.effects.iter().flat_map(|effect| effect.units()).copied().collect();
            assert_eq!(restarted.join(" ").as_str(), units, "{new}");
            assert_eq!(found.can_cut_off, can_cut_off, "{new}");
        }
    }

    #[test]
    fn the_lines_have_no_secret() {
        let new = format!(
            "cluster: {{auth_key: {OTHER_KEY}}}\nnetwork: {{mtu: 1400}}\nk3s: {{server: {{agent-token: hunter2}}}}\n\
             login: {{password_hash: $5$salt${}}}",
            "x".repeat(43)
        );
        let found = Difference::between(&file("login: {password: hunter2}\nnetwork: {mtu: 1500}"), new.as_bytes());

        let expected = [
            "- cluster.auth_key: (not shown)",
            "+ cluster.auth_key: (not shown)",
            "+ k3s.server.agent-token: (not shown)",
            "+ login.password_hash: (not shown)",
            "- network.mtu: 1500",
            "+ network.mtu: 1400",
        ];
        assert_eq!(found.lines, expected);
        assert!(found.can_cut_off);
    }
}
