//! Chooses the file that a boot uses: node.yaml, a misnamed one, or the last good one.

use std::fmt::{self, Display, Formatter};

use super::store::FILE;
use base::text::printable;
use config::{Mistake, NodeYaml, Platform, joined, tree, value};
use findings::{Finding, Kind, Severity, key_of, message_key};

/// A file in the top directory of a partition `config`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    pub modified: i64,
}

/// A file whose name is almost node.yaml.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Misnamed {
    /// It is used, because there is no node.yaml.
    Used(String),
    /// It is not used, although it is newer than node.yaml.
    Newer(String),
}

impl Misnamed {
    /// The key of its finding, at full length.
    pub fn key(&self) -> String {
        match self {
            Misnamed::Used(_) => "there-is-no-node.yaml-on-the-partition-config".to_owned(),
            Misnamed::Newer(name) => {
                key_of(format!("{name} on-the-partition-config-is-newer-than-node.yaml-and-not-used"))
            }
        }
    }

    /// The warning for the status.
    pub fn finding(&self) -> Finding {
        Finding::from_message(Severity::Warning, Kind::Config, self.key(), self)
    }
}

impl Display for Misnamed {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str(&printable(&match self {
            Misnamed::Used(name) => format!("there is no node.yaml on the partition config: {name} is used; rename it"),
            Misnamed::Newer(name) => {
                format!("{name} on the partition config is newer than node.yaml, and not used: is it meant? Rename it")
            }
        }))
    }
}

/// The name of the file to read, and a warning about the others. Notepad saves `node.yaml.txt`, and a browser
/// `node (1).yaml`.
pub fn select(files: &[Listed]) -> (Option<&str>, Option<Misnamed>) {
    let similar = files.iter().filter(|file| is_similar(&file.name));
    let Some(exact) = files.iter().find(|file| file.name.eq_ignore_ascii_case(FILE)) else {
        let Some(newest) = similar.max_by_key(|file| file.modified) else { return (None, None) };
        return (Some(newest.name.as_str()), Some(Misnamed::Used(newest.name.clone())));
    };

    // An editor's backup file is not reported. It may look newer if a machine whose clock is behind has rewritten
    // node.yaml.
    let newest = similar.filter(|file| !is_editor_backup(&file.name)).max_by_key(|file| file.modified);
    let warning = match newest {
        Some(other) if other.modified > exact.modified => Some(Misnamed::Newer(other.name.clone())),
        _ => None,
    };
    (Some(exact.name.as_str()), warning)
}

fn is_editor_backup(name: &str) -> bool {
    [".bak", "~"].iter().any(|end| name.to_ascii_lowercase().ends_with(end))
}

/// Whether a file name resembles node.yaml.
fn is_similar(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let Some(rest) = name.strip_prefix("node") else { return false };
    // This accepts both `.yaml` and `.yml`, with any text around them.
    rest.split_once(".y").is_some_and(|(_, end)| end.contains("ml"))
}

/// The configuration of a boot.
#[derive(Debug, PartialEq, Eq)]
pub struct Choice<'a> {
    /// The content to use; empty if there is none.
    pub content: &'a [u8],
    /// Why the file of the partition is not good; `None` if it is, and becomes the last good one.
    pub problem: Option<Finding>,
}

/// Chooses between `own`, the file of the partition or the reason why it cannot be read, and the last good file.
/// Without a last good file, the valid sections of a bad file apply. With `CLUSTER_AUTH_KEY` on the kernel's command
/// line, the file needs no key.
pub fn choose<'a>(own: Result<&'a [u8], &str>, last_good: Option<&'a [u8]>, has_key_variable: bool) -> Choice<'a> {
    // Another image may have stored the last good file, with values that this image refuses.
    let last_good = last_good.filter(|content| NodeYaml::parse(content).is_bootable());

    let (key, fault) = match own {
        Err(cause) => (message_key::of(cause), cause.to_owned()),
        Ok(content) => {
            let file = NodeYaml::parse(content);
            // If the file has a mistake and lacks a section that the last good file has, an unknown key may be that
            // section misspelt.
            let has_misspelt_section =
                !file.mistakes.is_empty() && last_good.is_some_and(|last| lacks_section(content, last));
            let is_valid = !has_misspelt_section && !file.mistakes.iter().any(Mistake::invalidates);
            let lacks_key = !has_key_variable && file.missing_key().is_some();
            match (is_valid, lacks_key) {
                (true, false) => return Choice { content, problem: None },
                (true, true) => (
                    "node.yaml-on-the-partition-config-has-no-auth_key-below-cluster".to_owned(),
                    format!("{} has no auth_key below cluster; {}", Platform::MACHINE_FILE, value::KEY_ADVICE),
                ),
                (false, _) => (
                    "node.yaml-on-the-partition-config-has-a-mistake".to_owned(),
                    format!("{} has a mistake: {}", Platform::MACHINE_FILE, joined(&file.mistakes_alone())),
                ),
            }
        }
    };

    let (content, text) = match last_good {
        Some(content) => {
            let access_clause = match own {
                Ok(own) => revoked_access_clause(&NodeYaml::parse(own), &NodeYaml::parse(content)),
                Err(_) => "",
            };
            let remedy = "correct it with 'node-agent config edit'";
            (content, format!("{fault}; the last good file is used{access_clause} until you {remedy}"))
        }
        None => (own.unwrap_or_default(), fault),
    };
    Choice { content, problem: Some(Finding::from_message(Severity::Error, Kind::Config, key, text)) }
}

/// Whether `own` lacks a section of `last` that decides who reaches the machine.
fn lacks_section(own: &[u8], last: &[u8]) -> bool {
    ["login", "firewall", "network"].into_iter().any(|name| has_section(last, name) && !has_section(own, name))
}

fn has_section(content: &[u8], name: &str) -> bool {
    tree::parse(content).is_ok_and(|file| file.get(name).is_some_and(|it| !it.is_null()))
}

/// A part of a message. It names the access that the last good file grants, and that the owner has removed from the bad
/// one. It is empty if there is none.
fn revoked_access_clause(own: &NodeYaml, last: &NodeYaml) -> &'static str {
    let has_old_ssh_key = last.login.keys.iter().any(|key| !own.login.keys.contains(key));
    let has_old_password = last.login.password_hash.is_some() && last.login.password_hash != own.login.password_hash;
    let has_old_login = has_old_ssh_key || has_old_password;
    let has_old_key = own.config.gossip_key().is_some_and(|key| Some(key) != last.config.gossip_key());
    match (has_old_login, has_old_key) {
        (true, true) => ", with its former logins and cluster key,",
        (true, false) => ", with its former logins,",
        (false, true) => ", with its former cluster key,",
        (false, false) => "",
    }
}

#[cfg(test)]
mod tests {
    use super::{Choice, Listed, choose, select};
    use kit::node_yaml::{OTHER_KEY, SSH_KEY, file};

    #[test]
    fn a_misnamed_file_is_used_only_without_the_right_one() {
        let selected = |files: &[(&str, i64)]| {
            let files: Vec<_> = files.iter().map(|&(name, modified)| Listed { name: name.into(), modified }).collect();
            let (name, warning) = select(&files);
            (name.map(str::to_owned), warning.is_some())
        };

        assert_eq!(selected(&[("NODE.YAML", 2), ("node.yml", 2)]), (Some("NODE.YAML".into()), false));
        assert_eq!(selected(&[("node.yaml", 1), ("node (1).yaml", 2)]), (Some("node.yaml".into()), true));
        assert_eq!(
            selected(&[("node.yaml", 1), ("node.yaml.BAK", 2), ("node.yaml~", 2)]),
            (Some("node.yaml".into()), false)
        );
        assert_eq!(selected(&[("node.yml", 1), ("node.yaml.txt", 2)]), (Some("node.yaml.txt".into()), true));
        assert_eq!(selected(&[("._node.yaml", 1), ("repair-node1.yaml", 1), ("store.tmp", 1)]), (None, false));
    }

    #[test]
    fn the_finding_names_the_revoked_access_that_the_last_good_file_still_grants() {
        let login = format!("login: {{ssh_authorized_keys: {SSH_KEY}}}");
        let text = |own: &[u8]| choose(Ok(own), Some(&file(&login)), false).problem.unwrap().to_string();
        let shown = text(&file("rols:"));
        assert!(shown.contains("is used, with its former logins, until"), "{shown}");
        let shown = text(&file(&format!("rols:\n{login}")));
        assert!(shown.contains("is used until"), "{shown}");
        let rekeyed = format!("cluster: {{auth_key: {OTHER_KEY}}}\nrols:\n{login}");
        let shown = text(rekeyed.as_bytes());
        assert!(shown.contains("is used, with its former cluster key, until"), "{shown}");
    }

    #[test]
    fn an_unknown_key_does_not_replace_a_section() {
        let login = format!("login: {{ssh_authorized_keys: {SSH_KEY}}}");
        for (section, unknown) in
            [("firewall: {allow: 22}", "ufw: 22"), (login.as_str(), "users: me"), ("network: {vlan: 2}", "tagged: 2")]
        {
            let last = file(section);
            assert_eq!(choose(Ok(&file(unknown)), Some(&last), false).content, last);
            for good in [file(""), file(&format!("{section}\n{unknown}"))] {
                assert_eq!(choose(Ok(&good), Some(&last), false).problem, None);
            }
        }
    }

    #[test]
    fn a_bad_file_gives_way_to_the_last_good_one() {
        let good = file("telemetry: true");
        let last = file("# last");
        let bad = file("network:\n\tntp: 10.0.0.1");
        assert_eq!(choose(Ok(&good), Some(&last), false), Choice { content: &good, problem: None });
        assert_eq!(choose(Ok(b"roles:"), Some(&last), true), Choice { content: b"roles:", problem: None });

        for (own, cause) in [
            (Ok(&bad[..]), "has a mistake: line 4: network: the line is indented with a tab"),
            (Ok(b"cluster:\n  auth_key:\n"), "has no auth_key below cluster"),
            (Ok(b""), "has no auth_key below cluster"),
            (Err("unreadable"), "unreadable"),
        ] {
            let Choice { content, problem } = choose(own, Some(&last), false);
            let text = problem.unwrap().to_string();
            assert_eq!(content, last, "{text}");
            assert!(text.contains(cause), "{text}");
            assert!(text.contains("the last good file is used"), "{text}");

            for last_good in [None, Some(&b"later: 1"[..])] {
                let Choice { content, problem } = choose(own, last_good, false);
                let text = problem.unwrap().to_string();
                assert_eq!(content, own.unwrap_or_default(), "{text}");
                assert!(!text.contains("last good"), "{text}");
            }
        }
    }
}
