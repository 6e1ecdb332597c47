//! The environment variables that configure a node, as ClusterOS names them, and the keys of node.yaml that they set.

use crate::auth_key::AuthKey;
use crate::{Config, Invalid, alerts, forms, tree, value, virtual_ip};
use base::suggest::nearest;
use mesh::Subnet;

/// The variables, in the order in which they are applied, each with the key that it sets.
pub const VARIABLES: [(&str, &str); 18] = [
    ("NODE_NAME", "discovery.node_name"),
    ("NODE_BOOTSTRAP", "discovery.bootstrap"),
    ("NODE_EXPECT", "discovery.expect"),
    ("NODE_JOIN", "discovery.bootstrap_peers"),
    ("NODE_JOIN", LAN_KEY),
    ("NODE_K3S_ENABLED", "roles.k3s"),
    ("NODE_ROLES", "roles.enabled"),
    ("NODE_EPHEMERAL", "roles.capabilities.ephemeral"),
    ("NODE_OPEN_API", crate::firewall::OPEN_API),
    ("SERF_BIND_PORT", "discovery.bind_port"),
    ("WIREGUARD_PORT", "networking.listen_port"),
    ("CLUSTER_AUTH_KEY", "cluster.auth_key"),
    ("NODE_ADVERTISE", "discovery.advertise"),
    ("NODE_SUBNET", "networking.subnet"),
    ("NODE_VIRTUAL_IP", "virtual_ip"),
    ("NODE_ALERT_URL", "alerts.url"),
    ("NODE_ALERT_HEARTBEAT", "alerts.heartbeat"),
    ("NODE_ALERT_AFTER", "alerts.after"),
];

/// The variables that set no key of node.yaml.
pub const OTHER_VARIABLES: [&str; 4] = ["NODE_ADDRESS", "NODE_GATEWAY", "NODE_INTERFACE", "NODE_K3S_IGNORE"];

/// The key that the word `lan` in `NODE_JOIN` sets.
const LAN_KEY: &str = "discovery.lan";

/// A change of the configuration by a variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub variable: &'static str,
    /// The key that it sets.
    pub key: &'static str,
}

/// Sets the keys of `config` for which the environment has a variable. `read` returns the value of a variable; an empty
/// value counts as unset. Returns the keys that changed, or an error `VARIABLE: CAUSE` for every variable with an
/// invalid value.
pub fn apply(config: &mut Config, read: impl Fn(&str) -> Option<String>) -> Result<Vec<Change>, Vec<String>> {
    let mut changes = Vec::new();
    let mut mistakes = Vec::new();
    let had_conflict = config.virtual_ip_conflict().is_some();

    for (variable, key) in VARIABLES {
        let value = read(variable).unwrap_or_default().trim().to_owned();
        if value.is_empty() {
            continue;
        }
        let before = config.clone();
        match set(config, variable, key, &value) {
            Err(cause) => mistakes.push(format!("{variable}: {cause}")),
            Ok(()) if *config != before => changes.push(Change { variable, key }),
            Ok(()) => {}
        }
    }

    if !had_conflict && let Some(conflict) = config.virtual_ip_conflict() {
        mistakes.push(format!("NODE_VIRTUAL_IP or virtual_ip: {conflict}"));
    }
    if mistakes.is_empty() { Ok(changes) } else { Err(mistakes) }
}

/// Returns the node.yaml `content` with the `changes` that [`apply`] has made to `config`. Without `content`, it returns a
/// new file, which also lists the defaults.
///
/// # Errors
/// `content` has a syntax error.
pub fn written(content: Option<&[u8]>, config: &Config, changes: &[Change]) -> base::Result<Vec<u8>> {
    let values = tree::sections(config.text()?.as_bytes())?;
    let mut plain = config.clone();
    plain.roles.capabilities = None;

    forms::edit(content.unwrap_or(plain.text()?.as_bytes()), |file| {
        for key in changes.iter().map(|change| forms::stored_key(change.key)) {
            match tree::get(&values, &key) {
                Some(value) => tree::set(file, &key, value.clone()),
                None => tree::remove(file, &key),
            }
        }
    })
}

/// Returns the variables in `names` that look misspelt, each with the likely intended name. Any other variable may
/// belong to another program, as `NODE_ENV` does.
pub fn misspelt(names: impl Iterator<Item = String>) -> Vec<(String, &'static str)> {
    names.filter_map(|name| intended_name(&name).map(|intended| (name, intended))).collect()
}

/// The known name, without `NODE_`, that the variable `name` resembles; `None` if `name` is known itself.
fn intended_name(name: &str) -> Option<&'static str> {
    let word = name.strip_prefix("NODE_")?;
    if known_names().any(|known| known == word) {
        return None;
    }
    nearest(word, known_names())
}

/// The names of the variables that begin with `NODE_`, without that prefix.
fn known_names() -> impl Iterator<Item = &'static str> {
    VARIABLES.into_iter().map(|(name, _)| name).chain(OTHER_VARIABLES).filter_map(|name| name.strip_prefix("NODE_"))
}

/// Validates the value of one variable, and sets its key in `config`.
fn set(config: &mut Config, variable: &str, key: &str, text: &str) -> Result<(), Invalid> {
    match variable {
        "NODE_NAME" => config.discovery.node_name = Some(value::name(text)?),
        "NODE_BOOTSTRAP" => config.discovery.bootstrap = Some(boolean(text)?),
        "NODE_EXPECT" => {
            let count = text.parse().map_err(|_| format!("{text:?} is not a number of servers"))?;
            config.discovery.expect = Some(value::expected_servers(count)?);
        }
        "NODE_K3S_ENABLED" => config.roles.k3s = Some(boolean(text)?),
        "NODE_JOIN" if key == LAN_KEY => {
            config.discovery.lan = value::parts(text).iter().any(|word| word == "lan").then_some(true);
        }
        "NODE_JOIN" => {
            let targets = value::parts(text).into_iter().filter(|word| word != "lan");
            config.discovery.bootstrap_peers = targets.map(|word| value::target(&word)).collect::<Result<_, _>>()?;
        }
        "NODE_ROLES" => config.roles.enabled = value::parts(text),
        "NODE_EPHEMERAL" => config.roles.set_ephemeral(boolean(text)?),
        "NODE_OPEN_API" => config.roles.set_open_api(boolean(text)?),
        "NODE_VIRTUAL_IP" => config.roles.set_virtual_ip(virtual_ip::parse(text)?),
        "NODE_ALERT_URL" | "NODE_ALERT_HEARTBEAT" | "NODE_ALERT_AFTER" => {
            alerts::set(config, key.trim_start_matches("alerts."), text)?;
        }
        "SERF_BIND_PORT" => config.discovery.bind_port = port(text)?,
        "WIREGUARD_PORT" => config.networking.listen_port = port(text)?,
        "CLUSTER_AUTH_KEY" => config.cluster.auth_key = Some(AuthKey::parse(text)?),
        "NODE_ADVERTISE" => config.discovery.advertise = Some(crate::Advertise::parse(text)?),
        "NODE_SUBNET" => {
            config.networking.subnet = text.parse::<Subnet>().map_err(|cause| format!("{text:?} is {cause}"))?;
        }
        _ => {}
    }
    Ok(())
}

fn boolean(value: &str) -> Result<bool, Invalid> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Ok(true),
        "false" | "0" | "no" | "off" => Ok(false),
        _ => Err(format!("{value:?} is neither true nor false").into()),
    }
}

fn port(value: &str) -> Result<u16, Invalid> {
    match value.parse::<u16>() {
        Ok(0) | Err(_) => Err(format!("{value:?} is not a port (1 to 65535)").into()),
        Ok(port) => Ok(port),
    }
}

#[cfg(test)]
mod tests {
    use super::{Change, apply, misspelt};
    use crate::Config;

    const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

    fn environment<'a>(pairs: &'a [(&'a str, &'a str)]) -> impl Fn(&str) -> Option<String> + 'a {
        |name| pairs.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
    }

    #[test]
    fn every_variable_sets_its_key_once() {
        let pairs = [
            ("NODE_NAME", "node2"),
            ("NODE_BOOTSTRAP", "False"),
            ("NODE_EXPECT", "3"),
            ("NODE_JOIN", "10.0.0.1, node1:7946"),
            ("NODE_K3S_ENABLED", "true"),
            ("NODE_ROLES", "compute,storage"),
            ("SERF_BIND_PORT", "7947"),
            ("WIREGUARD_PORT", "51821"),
            ("CLUSTER_AUTH_KEY", KEY),
            ("NODE_ADVERTISE", "10.0.0.2"),
            ("NODE_SUBNET", "10.99.0.0/16"),
        ];

        let mut config = Config::default();
        assert_eq!(apply(&mut config, environment(&pairs)).unwrap().len(), 11);
        assert_eq!(config.discovery.bootstrap_peers, ["10.0.0.1", "node1:7946"]);
        assert_eq!(config.discovery.bootstrap, Some(false));
        assert_eq!(config.roles.k3s, Some(true));
        assert_eq!(config.discovery.bind_port, 7947);
        assert_eq!(config.networking.listen_port, 51821);
        assert_eq!(config.roles.enabled, ["compute", "storage"]);

        assert_eq!(apply(&mut config, environment(&pairs)).unwrap(), []);
        assert_eq!(
            apply(&mut config, environment(&[("NODE_NAME", "node3")])).unwrap(),
            [Change { variable: "NODE_NAME", key: "discovery.node_name" }]
        );
    }

    #[test]
    fn lan_in_node_join_sets_discovery_lan_and_is_not_a_bootstrap_peer() {
        let mut config = Config::default();
        let mut join = |value| {
            let changes = apply(&mut config, environment(&[("NODE_JOIN", value)])).unwrap();
            let keys: Vec<_> = changes.iter().map(|change| change.key).collect();
            (keys.join(" "), config.discovery.lan, config.discovery.bootstrap_peers.join(" "))
        };
        let lan = "discovery.lan".to_owned();
        let both = "discovery.bootstrap_peers discovery.lan".to_owned();

        assert_eq!(join("lan"), (lan, Some(true), String::new()));
        assert_eq!(join("lan,10.0.0.1 lan:7946").2, "10.0.0.1 lan:7946");
        assert_eq!(join("10.0.0.2"), (both, None, "10.0.0.2".to_owned()));
    }

    #[test]
    fn node_interface_does_not_rename_the_wireguard_interface() {
        let mut config = Config::default();
        let pairs = [("NODE_ADDRESS", "10.0.0.1/24"), ("NODE_INTERFACE", "eth0")];
        assert_eq!(apply(&mut config, environment(&pairs)).unwrap(), []);
        assert_eq!(config.networking.interface, "wg0");
    }

    #[test]
    fn a_misspelt_variable_is_named_and_one_of_another_program_is_not() {
        let meant = |name: &str| misspelt([name.to_owned()].into_iter()).first().map(|(_, meant)| *meant);
        for (name, known) in [("NODE_JION", "JOIN"), ("NODE_ROLE", "ROLES"), ("NODE_SUBNETS", "SUBNET")] {
            assert_eq!(meant(name), Some(known), "{name}");
        }

        for name in [
            "NODE_JOIN",
            "NODE_GATEWAY",
            "NODE_ENV",
            "NODE_PATH",
            "NODE_OPTIONS",
            "NODE_VERSION",
            "NODE_DEBUG",
            "NODE_HOST",
            "NODE_PORT",
            "NODE_IP",
            "NODE_ID",
            "NODE_RANK",
            "NODE_TLS_REJECT_UNAUTHORIZED",
            "NODE_EXTRA_CA_CERTS",
            "NODE_",
            "JOIN",
            "PATH",
        ] {
            assert_eq!(meant(name), None, "{name}");
        }
    }

    #[test]
    fn an_empty_variable_counts_as_unset() {
        let mut config = Config::default();
        assert_eq!(apply(&mut config, environment(&[("NODE_JOIN", ""), ("NODE_NAME", " ")])).unwrap(), []);
        assert!(config == Config::default());
    }

    #[test]
    fn every_error_is_reported_and_no_key_is_shown() {
        let pairs = [
            ("NODE_NAME", "my_node"),
            ("NODE_BOOTSTRAP", "maybe"),
            ("NODE_EXPECT", "12"),
            ("NODE_JOIN", "10.0.0.1:seven"),
            ("SERF_BIND_PORT", "0"),
            ("WIREGUARD_PORT", "99999"),
            ("CLUSTER_AUTH_KEY", "c2VjcmV0"),
            ("NODE_ADVERTISE", "0.0.0.0"),
            ("NODE_SUBNET", "10.42.0.0/40"),
        ];

        assert_eq!(
            apply(&mut Config::default(), environment(&pairs)).unwrap_err(),
            [
                "NODE_NAME: \"my_node\" is not a node name: 1 to 63 letters, digits, '-' or '.'",
                "NODE_BOOTSTRAP: \"maybe\" is neither true nor false",
                "NODE_EXPECT: 12 is not between 1 and 9",
                "NODE_JOIN: \"10.0.0.1:seven\" is neither host nor host:port",
                "SERF_BIND_PORT: \"0\" is not a port (1 to 65535)",
                "WIREGUARD_PORT: \"99999\" is not a port (1 to 65535)",
                "CLUSTER_AUTH_KEY: 6 bytes, and at least 32 are needed; make one with 'head -c 32 /dev/urandom | base64' and \
                 give every node of the cluster the same",
                "NODE_ADVERTISE: 0.0.0.0 cannot be reached by other nodes",
                "NODE_SUBNET: \"10.42.0.0/40\" is not an IPv4 network such as 10.42.0.0/16 (with a prefix of 1 to 30 bits, and \
                 no host bits set)",
            ]
        );
    }
}
