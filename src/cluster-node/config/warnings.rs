//! Finds what node.yaml accepts although it has no effect, or not the intended one.
//!
//! These are warnings and not mistakes, because released versions accept them, and a machine does not boot with a file
//! that has a mistake.

use crate::login::Login;
use crate::reader::{Field, Reader};
use crate::{
    Config, Invalid, Mistake, alerts, capabilities, copies, firewall, k3s_version, placeholders, published, time_zone,
    upgrade, virtual_ip,
};
use k3s_policy::transition::{FLANNEL_EXTERNAL_IP, FLANNEL_HARM, Setup};
use k3s_policy::{catalog, config_values, role};

/// The keys that exist only so that a file of ClusterOS stays valid, each with the reason why it has no effect.
pub const IGNORED_KEYS: [(&str, &str); 6] = [
    ("networking.wifi", "a node cannot connect to Wi-Fi by itself"),
    ("logging", "the unit table configures the logs"),
    ("cluster.name", "the key alone decides to which cluster a node belongs"),
    ("cluster.region", "nodes are not grouped by place"),
    ("cluster.datacenter", "nodes are not grouped by place"),
    ("cluster.election_mode", "discovery.bootstrap or discovery.expect chooses the first server"),
];

/// The start of the cause of each warning that keeps k3s from starting.
const STOPS_K3S: &str = "k3s will not start";

/// Whether k3s cannot start with a file that has this warning.
pub fn stops_k3s(warning: &Mistake) -> bool {
    warning.invalid.cause.starts_with(STOPS_K3S)
}

/// The topics that the manual and the messages of 0.2.0 had as examples.
const PUBLIC_TOPICS: [&str; 2] = ["://ntfy.sh/a-long-random-topic", "://ntfy.sh/TOPIC"];

/// Whether this warning is about a word of the template that the owner has not replaced.
pub fn is_placeholder(warning: &Mistake) -> bool {
    warning.invalid == placeholders::invalid()
}

/// All warnings of a file, in the order of the lines. `known` are the warnings that the caller has found already.
pub(super) fn find(root: &Field, config: &Config, login: &Login, known: Vec<Mistake>) -> Vec<Mistake> {
    let at = |key: &str| key.split('.').fold(root.clone(), |field, name| field.child(name));
    let unknown = unknown_capabilities(&at("roles.capabilities"));
    let mut reader = Reader::new([known, unknown].concat());
    for (setting, form) in [
        (capabilities::ephemeral(&at("roles")), "true or false"),
        (capabilities::open_api(&at("roles")), "true or false"),
        (copies::stored(&at("roles")), "true or false"),
        (virtual_ip::stored(&at("roles")), "an address of a LAN, such as 192.168.1.50"),
        (time_zone::stored(&at("roles")), "the name of a time zone"),
        (k3s_version::stored(&at("roles")), "a minor version such as 1.36"),
        (alerts::stored(&at("roles")), "a section with a key such as url"),
        (upgrade::stored(&at("roles")), "a section with a key such as channel"),
    ] {
        let is_written = at(&setting.key).node.is_some();
        let has_right_form = setting.node.is_some();
        if is_written && !has_right_form {
            reader.report(&setting, format!("ignored, because it is not {form}"));
        }
    }

    for (key, reason) in IGNORED_KEYS.into_iter().filter(|(key, _)| at(key).node.is_some()) {
        reader.report(&at(key), Invalid::new(format!("ignored, because {reason}"), "remove it"));
    }
    if firewall::lacks_value(&at("firewall.allow")) {
        let remedy = "write 'allow: []' to close that too, or remove the key to open all";
        reader.report(&at("firewall.allow"), Invalid::new("it has no value, so only port 22 is open", remedy));
    }
    if login.has_key_in_comment() {
        let cause = "a further key is ignored, because it is damaged or has options";
        reader.report(&at("login.ssh_authorized_keys"), Invalid::new(cause, "copy its whole line, without options"));
    }

    // The field of a key that may be written at the top level, or stored below `roles.capabilities`.
    let written = |key: &str| if at(key).node.is_some() { at(key) } else { at(&format!("roles.capabilities.{key}")) };
    if config.alerts().url.is_some_and(|url| PUBLIC_TOPICS.iter().any(|topic| url.ends_with(topic))) {
        let invalid = Invalid::new("strangers can read this topic, because it was an example", "choose a random name");
        reader.report(&written("alerts.url"), invalid);
    }

    if published::is_configured(config) {
        let is_of_gossip = config.discovery.encrypt_key.as_ref().is_some_and(|key| published::is_key(key));
        let key = if is_of_gossip { "discovery.encrypt_key" } else { "cluster.auth_key" };
        let cause = "no new node starts with this key, because it was an example in the manual";
        reader.report(&at(key), Invalid::new(cause, published::ADVICE));
    }

    if config.upgrade().window.is_some() && config.upgrade().channel.is_none() {
        let invalid = Invalid::new("ignored without upgrade.channel", "add that, unless cluster.yaml has it");
        reader.report(&written("upgrade.window"), invalid);
    }

    for (key, partner) in [("backup.password", "backup.to"), ("backup.to", "backup.password")] {
        if written(key).node.is_some() && written(partner).node.is_none() {
            let cause = format!("no backup is made without {partner}");
            reader.report(&written(key), Invalid::new(cause, "add that, unless cluster.yaml has it"));
        }
    }

    for (key, _) in placeholders::ALL {
        if written(key).scalar().is_some_and(|text| placeholders::is_in(key, text)) {
            reader.report(&written(key), placeholders::invalid());
        }
    }

    if config.k3s_minor().is_some() && at(crate::k3s_binary::KEY).node.is_some() {
        reader
            .report(&written(k3s_version::KEY), Invalid::new("ignored, because k3s_binary names a file", "remove one"));
    }

    reader.list(&at("roles.enabled"), check_role);
    reader.list(&at("k3s.ignore"), |name| {
        catalog::validate(name).map_err(|cause| format!("{STOPS_K3S}, because {cause}").into())
    });

    if config.k3s_role().is_err() {
        // The roles alone, without `bootstrap` and `expect`, show which of the two conflicts this is.
        let (rival, remedy) = match role::role(None, false, false, &config.roles.enabled) {
            Ok(_) => ("discovery.bootstrap makes it the first server", "write server, or remove bootstrap"),
            Err(_) => ("also a server", "remove one role"),
        };
        let cause = format!("{STOPS_K3S}, because this node is an agent, and {rival}");
        reader.report(&at("roles.enabled"), Invalid::new(cause, remedy));
    }

    for (section, extra) in [("k3s.server", &config.k3s.server), ("k3s.agent", &config.k3s.agent)] {
        for (key, cause) in config_values::mistakes(extra, config.networking.listen_port, config.discovery.bind_port) {
            reader.report(&at(section).child(key), format!("{STOPS_K3S}, because {cause}"));
        }
    }

    let is_accepted = config.k3s.ignore.iter().any(|name| name == FLANNEL_EXTERNAL_IP);
    if Setup::new(None, &config.k3s.server).flannel_external_ip && !is_accepted {
        let invalid = Invalid::new(format!("it {FLANNEL_HARM}"), "remove it, or add it to k3s.ignore");
        reader.report(&at("k3s.server").child(FLANNEL_EXTERNAL_IP), invalid);
    }

    reader.finish()
}

/// A warning for each key of `roles.capabilities` that has no effect.
fn unknown_capabilities(section: &Field) -> Vec<Mistake> {
    let mut reader = Reader::new(Vec::new());
    reader.fields(
        section,
        &[
            "k3s_binary",
            "ephemeral",
            "open_api",
            "virtual_ip",
            "alerts",
            "upgrade",
            "backup",
            "copies",
            "time_zone",
            "k3s_version",
            "inherited",
        ],
    );

    let mut unknown = reader.finish();
    for warning in &mut unknown {
        warning.invalid.cause =
            "ignored, because only k3s_binary, k3s_version, ephemeral, open_api, alerts, upgrade, backup, copies, \
             time_zone and virtual_ip have an effect here"
                .to_owned();
    }
    unknown
}

fn check_role(word: &str) -> Result<(), Invalid> {
    if role::is_known(word) {
        return Ok(());
    }
    Err(Invalid::new(format!("{word} is ignored, because it is no role of k3s"), "write server or agent"))
}

#[cfg(test)]
mod tests {
    use crate::NodeYaml;

    #[test]
    fn a_public_topic_and_half_a_setting_are_only_warnings() {
        let cases = [
            ("alerts: {url: 'https://ntfy.sh/a-long-random-topic'}", "alerts.url"),
            ("upgrade: {window: '0 3 * * 0'}", "upgrade.window"),
            ("backup: {password: a}", "backup.password"),
            ("backup: {to: /mnt/a}", "backup.to"),
            ("backup: {to: /mnt/a, password: YOUR PASSWORD}", "backup.password"),
            ("backup: {to: 's3:https://YOUR-SERVER/a', password: b}", "backup.to"),
            ("backup: {to: /mnt/a, password: b, env: {AWS_ACCESS_KEY_ID: YOUR-ID}}", "backup.env.AWS_ACCESS_KEY_ID"),
            ("backup: {to: /mnt/a, password: b, env: {AWS_ACCESS_KEY_ID: your-id}}", ""),
            ("alerts: {url: 'https://ntfy.sh/YOUR-TOPIC'}", "alerts.url"),
            ("alerts: {url: 'https://YOUR-SERVER/YOUR-TOPIC'}", "alerts.url"),
            ("roles: {capabilities: {upgrade: {window: '0 3 * * 0'}}}", "roles.capabilities.upgrade.window"),
            ("upgrade: {window: '0 3 * * 0', channel: 'http://a/b'}\nalerts: {url: 'http://a/b'}", ""),
        ];

        for (text, keys) in cases {
            let file = NodeYaml::parse(text.as_bytes());
            assert_eq!(file.mistakes, []);
            assert_eq!(file.warnings.iter().map(|warning| warning.key.as_str()).collect::<String>(), keys);
        }
    }
}
