//! Decides whether a file on a stick may replace the node.yaml of a machine.
//!
//! The file must be named for this machine, so that neither an install stick nor another node's disk changes anything.
//! It must also have the machine's cluster key, so that a stranger's stick changes nothing.

use std::collections::BTreeSet;

use zeroize::Zeroizing;

use cluster::membership::{Secret, Stored};
use config::auth_key::AuthKey;
use config::{Config, NodeYaml, joined};
use findings::{Finding, Kind};

/// What identifies a machine to a repair file.
#[derive(Default)]
pub struct Machine {
    /// Its names, the present one first.
    pub names: Vec<String>,
    /// Whether one of them is from node.yaml, and not generated.
    pub is_named: bool,
    /// The gossip keys that it has, or is configured with.
    pub keys: Vec<Zeroizing<Vec<u8>>>,
}

impl Machine {
    /// Adds the name and the keys of one of the machine's files.
    pub fn learn(&mut self, config: &Config) {
        self.names.extend(config.discovery.node_name.clone());
        self.is_named |= config.discovery.node_name.is_some();
        self.keys.extend(keys_of(config));
    }

    /// Checks a file for which [`target`] has returned `name`. The error has the cause and the remedy.
    pub fn accepts(&self, name: &str, content: &[u8]) -> base::Result<()> {
        if !self.has_name(name) {
            let own = self.names.first().map_or("NAME", String::as_str);
            base::bail!("it is for another machine; the file for this one is repair-{own}.yaml");
        }
        self.accepts_content(content)
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        self.names.iter().any(|own| own.eq_ignore_ascii_case(name))
    }

    /// Checks that a file has no mistake, and has a key of this machine.
    pub(super) fn accepts_content(&self, content: &[u8]) -> base::Result<()> {
        let file = NodeYaml::parse(content);
        let mistakes = file.mistakes_alone();
        if !mistakes.is_empty() {
            return Err(joined(&mistakes).into());
        }
        // A machine that has never had a key is in no cluster, and accepts any file, since it has no key to compare.
        if self.keys.is_empty() || keys_of(&file.config).any(|key| self.keys.contains(&key)) {
            return Ok(());
        }
        Err("its auth_key is not that of this machine; write the key that the machine has now. To lose this node and \
             start over, write the image to the stick again, boot from it, and type: node-agent install DISK --erase"
            .into())
    }
}

fn keys_of(config: &Config) -> impl Iterator<Item = Zeroizing<Vec<u8>>> {
    config.cluster.auth_key.iter().map(AuthKey::gossip_key).chain(config.discovery.encrypt_key.clone())
}

/// The finding if `config` has a former key of the cluster that an expelled node may know. There is none until the
/// cluster has a new key. It is only a note, because an ordinary `remove` leaves the same statements as the expulsion
/// of a stolen machine.
pub fn leaked_key(config: &Config, membership: &Stored) -> Option<Finding> {
    let ledger = membership.ledger();
    let keys = keys_of(config).filter_map(|key| Secret::new(&key));
    let former = keys.filter(|key| *key != membership.key && membership.has_had(key));
    let names: BTreeSet<&str> = former.flat_map(|key| ledger.exposed_to(key.id())).collect();

    let first = names.first()?;
    let others = if names.len() > 1 { " and others" } else { "" };
    let text = format!("this machine accepts a repair stick with a key that the expelled {first}{others} knew");
    let also = if config.discovery.encrypt_key.is_some() { ", and remove encrypt_key" } else { "" };
    let remedy = format!("with 'node-agent config edit', set the auth_key that 'node-agent invite' prints{also}");
    Some(Finding::note(Kind::LeakedSecret, "repair", text, remedy))
}

/// The machine that a file is for, in lower case; `None` if it is no repair file.
pub fn target(file_name: &str) -> Option<String> {
    let name = file_name.to_ascii_lowercase();
    let name = name.trim_suffix(".txt").strip_prefix("repair-")?;
    name.strip_suffix(".yaml").or_else(|| name.strip_suffix(".yml")).map(str::to_owned)
}

/// The name that a repair file gets after its use, so that a stick that is left in does not undo later changes.
pub fn used_name(target: &str) -> String {
    format!("used-repair-{target}.yaml")
}

#[cfg(test)]
mod tests {
    use super::{Machine, target, used_name};
    use config::NodeYaml;
    use kit::node_yaml::{OTHER_KEY, file};

    #[test]
    fn a_repair_needs_the_name_and_the_key_of_the_machine() {
        for name in ["repair-pc1.yaml", "Repair-PC1.yml", "repair-pc1.yaml.txt"] {
            assert_eq!(target(name).as_deref(), Some("pc1"));
        }
        for name in ["node.yaml", "repair.yaml", "._repair-pc1.yaml", &used_name("pc1")] {
            assert_eq!(target(name), None);
        }

        let mut machine = Machine::default();
        machine.learn(&NodeYaml::parse(&file("discovery: {node_name: PC1}\nnetwork:\n\ttab: 1")).config);
        let strangers = format!("cluster: {{auth_key: {OTHER_KEY}}}").into_bytes();

        assert_eq!(machine.accepts("pc1", &file("")), Ok(()));
        let message = machine.accepts("pc2", &file("")).unwrap_err().to_string();
        assert!(message.ends_with("repair-PC1.yaml"), "{message}");
        let message = machine.accepts("pc1", &file("logn:")).unwrap_err().to_string();
        assert!(message.starts_with("line 3: logn: "), "{message}");
        let message = machine.accepts("pc1", b"").unwrap_err().to_string();
        assert!(message.contains("no auth_key"), "{message}");
        let message = machine.accepts("pc1", &strangers).unwrap_err().to_string();
        assert!(message.starts_with("its auth_key is not"), "{message}");

        machine.keys.clear();
        assert_eq!(machine.accepts("pc1", &strangers), Ok(()));
    }
}
