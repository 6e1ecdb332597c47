//! Finds what node.yaml accepts although it has no effect, or not the intended one.
//!
//! These are no mistakes: released versions accept them, and a machine does not boot with a file that has a mistake.

use crate::login::Login;
use crate::reader::{Field, Reader};
use crate::{Config, Invalid, Mistake};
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

/// The warnings of a file, in the order of the lines.
pub(super) fn find(root: &Field, config: &Config, login: &Login) -> Vec<Mistake> {
    let at = |key: &str| key.split('.').fold(root.clone(), |field, name| field.child(name));
    let mut reader = Reader::new(Vec::new());
    reader.fields(
        &at("roles.capabilities"),
        &["k3s_binary", "ephemeral", "virtual_ip", "alerts", "upgrade", "inherited"],
    );
    let mut capabilities = reader.finish();
    for warning in &mut capabilities {
        warning.invalid.cause =
            "ignored, because only k3s_binary, ephemeral, alerts, upgrade and virtual_ip have an effect here"
                .to_owned();
    }
    let mut reader = Reader::new(capabilities);
    for (key, reason) in IGNORED_KEYS.into_iter().filter(|(key, _)| at(key).node.is_some()) {
        reader.report(&at(key), Invalid::new(format!("ignored, because {reason}"), "remove it"));
    }
    if login.has_key_in_comment() {
        let cause = "a further key is ignored, because it is damaged or has options";
        reader.report(&at("login.ssh_authorized_keys"), Invalid::new(cause, "copy its whole line, without options"));
    }
    reader.list(&at("roles.enabled"), |word| match role::is_known(word) {
        true => Ok(()),
        false => Err(Invalid::new(format!("{word} is ignored, because it is no role of k3s"), "write server or agent")),
    });
    reader.list(&at("k3s.ignore"), |name| {
        catalog::validate(name).map_err(|cause| format!("k3s will not start, because {cause}").into())
    });
    if config.k3s_role().is_err() {
        let (rival, remedy) = match role::role(None, false, false, &config.roles.enabled) {
            Ok(_) => ("discovery.bootstrap makes it the first server", "write server, or remove bootstrap"),
            Err(_) => ("also a server", "remove one role"),
        };
        let cause = format!("k3s will not start, because this node is an agent, and {rival}");
        reader.report(&at("roles.enabled"), Invalid::new(cause, remedy));
    }
    for (section, extra) in [("k3s.server", &config.k3s.server), ("k3s.agent", &config.k3s.agent)] {
        for (key, cause) in config_values::mistakes(extra, config.networking.listen_port, config.discovery.bind_port) {
            reader.report(&at(section).child(key), format!("k3s will not start, because {cause}"));
        }
    }
    reader.finish()
}
