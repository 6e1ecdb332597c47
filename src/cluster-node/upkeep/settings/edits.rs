//! Decides about edits of the files in `/etc` that each boot writes anew: an appended SSH key goes into node.yaml, and
//! every other edit gets a warning that says what to type.

use std::collections::BTreeSet;

use base::text::printable;
use config::{NodeYaml, shared_config};
use findings::{Finding, Kind, Severity, key_of};

/// A change that the next boot would forget.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// The copy of node.yaml has other settings.
    NodeYaml,
    /// `/etc/shadow` has another password for root.
    Password,
    /// `authorized_keys` has other keys.
    SshKeys,
    /// `authorized_keys` has other keys than cluster.yaml.
    SharedSshKeys,
    /// This file of `units.d` is new or changed.
    Unit(String),
    /// This file of `units.d` is removed.
    RemovedUnit(String),
    /// This other file of `/etc/cluster-os` is new, changed or removed.
    Other(String),
}

impl Edit {
    pub fn finding(&self) -> Finding {
        let key = match self {
            Edit::NodeYaml => "a-reboot-forgets-the-edit-of-/etc/cluster-os/node.yaml".to_owned(),
            Edit::Password => "a-reboot-forgets-the-new-password".to_owned(),
            Edit::SshKeys | Edit::SharedSshKeys => "a-reboot-forgets-the-edit-of-authorized_keys".to_owned(),
            Edit::Unit(name) => key_of(format!("a-reboot-forgets-the-edit-of /etc/cluster-os/units.d/{name}")),
            Edit::RemovedUnit(name) => {
                key_of(format!("a-reboot-forgets-the-removal-of /etc/cluster-os/units.d/{name}"))
            }
            Edit::Other(name) => key_of(format!("a-reboot-forgets-the-edit-of /etc/cluster-os/{name}")),
        };
        Finding::from_message(Severity::Warning, Kind::Edits, key, self.warning())
    }

    /// The warning, with the remedy.
    pub fn warning(&self) -> String {
        let text = match self {
            Edit::NodeYaml => "the edit of /etc/cluster-os/node.yaml; to keep it, type: node-agent config apply \
                               /etc/cluster-os/node.yaml"
                .to_owned(),
            Edit::Password => "the new password; set login.password_hash with 'node-agent config edit'".to_owned(),
            Edit::SshKeys => {
                "the edit of authorized_keys; change login.ssh_authorized_keys with 'node-agent config edit'".to_owned()
            }
            Edit::SharedSshKeys => {
                "the edit of authorized_keys; change the keys of cluster.yaml with 'node-agent config edit --all'"
                    .to_owned()
            }
            Edit::Unit(name) => unit_edit_advice(name),
            Edit::RemovedUnit(name) => format!(
                "the removal of /etc/cluster-os/units.d/{name}; type 'mount -t vfat /dev/config /media', and remove \
                 or disable its units in /media/units.d"
            ),
            Edit::Other(name) => format!(
                "the edit of /etc/cluster-os/{name}; settings, units and upgrade.pub last on the partition config, \
                 which 'mount -t vfat /dev/config /media' opens"
            ),
        };

        printable(&format!("a reboot forgets {text}"))
    }
}

/// Names an edited file of `units.d`, and the commands that copy it to the partition.
fn unit_edit_advice(file: &str) -> String {
    let path = format!("/etc/cluster-os/units.d/{file}");
    let quoted = path.replace('\'', r"'\''");
    format!(
        "the edit of {path}; to keep it, type: mount -t vfat /dev/config /media && cp '{quoted}' \
         /media/units.d/; umount /media; initctl reload"
    )
}

/// The keys of the file, each only once.
fn key_lines(authorized_keys: &str) -> Vec<String> {
    let mut keys = Vec::new();
    let mut seen = BTreeSet::new();
    for line in authorized_keys.lines() {
        let line = line.split_whitespace().collect::<Vec<_>>().join(" ");
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if seen.insert(line.clone()) {
            keys.push(line);
        }
    }
    keys
}

/// Whether `authorized_keys` has exactly the keys of `file`.
pub fn has_keys_of(file: &NodeYaml, authorized_keys: &str) -> bool {
    key_lines(authorized_keys) == key_lines(&file.login.keys.join("\n"))
}

/// Compares the contents of `authorized_keys` and of `/etc/shadow` with the logins of `file`.
pub fn of_logins(file: &NodeYaml, authorized_keys: &str, shadow: &str) -> Vec<Edit> {
    let mut edits = Vec::new();
    if !has_keys_of(file, authorized_keys) {
        edits.push(Edit::SshKeys);
    }

    let hash = shadow.lines().find_map(|line| line.strip_prefix("root:")?.split(':').next());
    if hash != file.login.password_hash.as_ref().map(|hash| hash.as_str()) {
        edits.push(Edit::Password);
    }
    edits
}

/// The node.yaml `content` with the keys that were appended to `authorized_keys`. `None` if there are none, or if that
/// file has any other change: a removal needs a trial, and node.yaml cannot express the options of a key.
pub fn with_appended_keys(content: &[u8], authorized_keys: &str) -> Option<Vec<u8>> {
    let old = key_lines(&NodeYaml::parse(content).login.keys.join("\n"));
    let keys = key_lines(authorized_keys);
    let appended = keys.strip_prefix(old.as_slice())?;
    // Without a key in node.yaml, SSH is off or a unit of the owner provides the keys.
    if old.is_empty() || appended.is_empty() {
        return None;
    }

    let edited = shared_config::with_keys(content, &keys)?;

    let file = NodeYaml::parse(&edited);
    if file.is_bootable() && file.login.keys == keys { Some(edited) } else { None }
}

#[cfg(test)]
mod tests {
    use super::{Edit, NodeYaml, of_logins, with_appended_keys};
    use kit::node_yaml::{SSH_KEY, file};

    #[test]
    fn only_an_appended_key_is_stored_and_other_logins_are_reported() {
        let content = file(&format!("# a note\nlogin:\n  ssh_authorized_keys: {SSH_KEY} a"));
        let one = format!("{SSH_KEY} a\n");
        let two = format!("{SSH_KEY} a\n\n{SSH_KEY}  b: #c\r\n");

        let stored = with_appended_keys(&content, &two).unwrap();
        assert!(stored.starts_with(&file("# a note")));
        let text = String::from_utf8_lossy(&stored);
        assert!(text.contains(&format!("- {SSH_KEY} a\n")), "{text}");
        assert_eq!(of_logins(&NodeYaml::parse(&stored), &two, "web:x:1"), []);

        assert_eq!(with_appended_keys(&content, &one), None);
        assert_eq!(with_appended_keys(&stored, &two.repeat(2)), None);
        assert_eq!(of_logins(&NodeYaml::parse(&stored), &two.repeat(2), ""), []);

        for keys in [String::new(), format!("{SSH_KEY} b"), format!("{one}restrict {one}"), format!("{one}ssh-rsa AA")]
        {
            assert_eq!(with_appended_keys(&content, &keys), None, "{keys}");
            assert_eq!(of_logins(&NodeYaml::parse(&content), &keys, "root:x:1"), [Edit::SshKeys, Edit::Password]);
        }
    }
}
