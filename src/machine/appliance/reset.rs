//! What `node-agent reset` leaves for the next boot, which wipes the machine, and what stays on the partition `config`.

use crate::action::Action;
use crate::facts::Marker;
use config::{NodeYaml, inherited, joined, tree};
pub use upkeep::rejoin::rejoining;
use upkeep::rejoin::text;

/// The sections of node.yaml without which the owner could not reach the machine.
const ACCESS_SECTIONS: [&str; 4] = ["network", "login", "firewall", "kernel_arguments"];

/// A file on the partition `config` that remembers an install while the data partition is formatted. Without the file,
/// an installing unit would run again, and erase another disk.
pub const WAS_INSTALLED: &str = "installed.tmp";

/// The keys of [`ACCESS_SECTIONS`] that may have a password.
const SECRET_KEYS: [&str; 2] = ["login.password_hash", "network.proxy"];

/// What becomes of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It joins its cluster as a new node.
    Rejoin,
    /// It leaves its cluster, and stays the owner's.
    Leave,
    /// Its disk is given away.
    Erase,
}

/// The actions that order a reset. A power cut leaves the whole order, or none.
pub fn order(node_yaml: String, mode: Mode) -> Vec<Action> {
    // An order that was cancelled or cut short may have left the marker.
    let erase = match mode {
        Mode::Erase => Action::WriteMarker(Marker::Erase, String::new()),
        Mode::Rejoin | Mode::Leave => Action::RemoveMarker(Marker::Erase),
    };
    vec![
        erase,
        Action::WriteMarker(Marker::ResetDraft, node_yaml),
        Action::Sync,
        Action::RenameMarker(Marker::ResetDraft, Marker::Reset),
        Action::Sync,
    ]
}

/// Whether the reset that stores this node.yaml takes the machine out of its cluster.
pub fn leaves_cluster(node_yaml: &str) -> bool {
    NodeYaml::parse(node_yaml.as_bytes()).missing_key().is_some()
}

/// Whether a machine that leaves its cluster keeps this entry of the partition `config`. The records `cidata*.json`
/// stay, because a volume `cidata` would otherwise bring the old node.yaml back.
pub fn stays(name: &str, is_erased: bool) -> bool {
    match name.to_ascii_lowercase().as_str() {
        "units.d" => !is_erased,
        "upgrade.pub" | "cidata.json" | "cidata-2.json" | WAS_INSTALLED => true,
        _ => false,
    }
}

/// The node.yaml of a machine that leaves its cluster. It has no cluster key. The old comments are dropped, too,
/// because they may contain the key.
pub fn leaving(current: &[u8]) -> base::Result<String> {
    let sections = tree::parse(current).map_err(|mistakes| joined(&mistakes))?;
    let kept = ACCESS_SECTIONS.into_iter().filter_map(|name| Some((name.to_owned(), sections.get(name)?.clone())));
    let blank = "# This machine was reset. Paste the key of a cluster after \"auth_key:\" and a space.\ncluster:\n  \
                 auth_key:\ndiscovery:\n  lan: true\n";
    let with_access = tree::edit(blank.as_bytes(), |file| file.extend(kept))?;
    Ok(text(&inherited::invited(&with_access, current, None)?))
}

/// The node.yaml of a machine whose disk is given away. The owner's public keys stay, to log in and see the result.
pub fn erased(current: &[u8]) -> base::Result<String> {
    leaving(&tree::edit(current, |file| SECRET_KEYS.iter().for_each(|key| tree::remove(file, key)))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k3s_policy::Role;
    use kit::node_yaml::{KEY, OTHER_KEY, SSH_KEY, file};

    fn first_server() -> Vec<u8> {
        file(&format!(
            "discovery: {{bootstrap: true, node_name: '007'}}\nroles: {{k3s: true}}\nk3s: {{token_file: /var/t}}\n\
             login:\n  # {KEY}\n  ssh_authorized_keys: {SSH_KEY}\n\
             network: {{address: 192.0.2.1/24}}\nfirewall: {{allow: [22]}}"
        ))
    }

    #[test]
    fn a_machine_that_leaves_keeps_only_the_owners_access() {
        let text = leaving(&first_server()).unwrap();
        let old = NodeYaml::parse(&first_server());
        let new = NodeYaml::parse(text.as_bytes());

        assert!(!text.contains(KEY), "{text}");
        assert!(new.mistakes.is_empty(), "{text}");
        assert!(!new.config.is_k3s_enabled(), "{text}");
        assert!(new.login == old.login, "{text}");
        assert!(new.network == old.network, "{text}");
        assert!(new.firewall == old.firewall, "{text}");
    }

    #[test]
    fn an_erased_machine_also_loses_the_owners_passwords_and_units() {
        let current = file(&format!(
            "login: {{ssh_authorized_keys: {SSH_KEY}, password_hash: '$6$salt$hunter2'}}\n\
             network: {{mtu: 1400, proxy: 'http://me:hunter2@proxy:3128'}}"
        ));

        let text = erased(&current).unwrap();

        assert!(!text.contains("hunter2"), "{text}");
        assert!(text.contains(SSH_KEY), "{text}");
        assert!(text.contains("1400"), "{text}");
        assert!(leaves_cluster(&text), "{text}");
        assert_eq!([stays("units.d", false), stays("units.d", true)], [true, false]);
    }

    #[test]
    fn a_first_server_rejoins_as_a_further_one_with_the_present_key() {
        let invitation = format!(
            "cluster: {{auth_key: {OTHER_KEY}}}\ndiscovery: {{bootstrap_peers: ['192.0.2.2:7946']}}\n\
             k3s: {{server: {{cluster-cidr: 10.50.0.0/16}}}}"
        );

        let new = NodeYaml::parse(rejoining(&first_server(), invitation.as_bytes()).unwrap().as_bytes()).config;

        let invited = NodeYaml::parse(invitation.as_bytes()).config;
        assert!(new.gossip_key() == invited.gossip_key(), "the key differs from that in {invitation}");
        assert!(new.k3s == invited.k3s, "k3s differs from that in {invitation}");
        assert_eq!(new.k3s_role(), Ok(Some(Role::Server)));
        assert_eq!(new.discovery.bootstrap, None);
        assert_eq!(new.discovery.bootstrap_peers, ["192.0.2.2:7946"]);
        assert_eq!(new.discovery.node_name.as_deref(), Some("007"));
    }
}
