//! Decides whether k3s may start with a new version or new options, by comparing them with those that it last ran with
//! on this node's data. `node-agent config`, a machine's switch to another binary, and each start of k3s all ask
//! [`judge`].

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::role::Role;
use crate::settings::configuration::ExtraConfig;
use crate::version::Version;

/// The option of k3s that moves the pods' traffic out of the mesh. The same name in `k3s.ignore` overrides the
/// objection to the option.
pub const FLANNEL_EXTERNAL_IP: &str = "flannel-external-ip";
/// What [`FLANNEL_EXTERNAL_IP`] does.
pub const FLANNEL_HARM: &str = "sends the pods' traffic outside the mesh, unencrypted";
const SECRETS_ENCRYPTION: &str = "secrets-encryption";
/// The prefix of the override for a version in `k3s.ignore`, as in `version-1.34`. An override names one minor version,
/// so a forgotten override does not also allow the next upgrade.
const VERSION_OVERRIDE: &str = "version-1.";

/// The snapshot that a server saves before it first runs a new minor version.
pub const MINOR_SNAPSHOT: &str = "/var/lib/rancher/k3s/server/db/before-minor-upgrade.db";
/// The snapshot that a server saves before it first runs a new patch release. It is a separate file, so that it does
/// not overwrite the snapshot that is needed to undo a minor upgrade.
pub const PATCH_SNAPSHOT: &str = "/var/lib/rancher/k3s/server/db/before-patch-upgrade.db";

/// A release that all servers must run before the next minor version, which has a new etcd.
struct EtcdStep {
    first: Version,
    /// The key of the finding, and why the next minor version is refused.
    key: &'static str,
    cause: &'static str,
}

/// The first k3s with etcd 3.5.26, and the first with etcd 3.6.11 or later.
const ETCD_STEPS: [EtcdStep; 2] = [
    EtcdStep {
        first: Version { minor: 33, patch: 7, revision: 3 },
        key: "k3s-has-etcd-which-can-bring-removed-members-back-unless-or-later-ran-before",
        cause: "has etcd 3.6, which can bring removed members back unless 1.33.7+k3s3 or later ran before",
    },
    EtcdStep {
        first: Version { minor: 36, patch: 2, revision: 0 },
        key: "k3s-has-etcd-which-needs-a-later-patch-release-before",
        cause: "has etcd 3.7, which supports an upgrade only from the etcd of k3s 1.36.2 or later",
    },
];

/// The part of a k3s and of its options that cannot change freely.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Setup {
    /// The version; `None` if it is unknown.
    pub version: Option<Version>,
    /// Whether `secrets-encryption` is on.
    pub secrets_encryption: bool,
    /// Whether `flannel-external-ip` is on.
    pub flannel_external_ip: bool,
}

impl Setup {
    /// The setup of a k3s with these options.
    pub fn new(version: Option<Version>, options: &ExtraConfig) -> Setup {
        // These are the words that Go takes for true.
        let is_true = |text: &str| ["true", "t", "1"].iter().any(|word| word.eq_ignore_ascii_case(text));
        let is_on = |key| options.get(key).is_some_and(|value| is_true(value.to_string().trim_matches('"')));
        Setup {
            version,
            secrets_encryption: is_on(SECRETS_ENCRYPTION),
            flannel_external_ip: is_on(FLANNEL_EXTERNAL_IP),
        }
    }

    /// The setup to record when k3s runs with this setup on data that last ran with `last`. `flannel-external-ip` stays
    /// recorded once it was on, so that a change that removes it can still be rolled back. If the binary is broken and
    /// reports no version, the last version stays recorded.
    #[must_use]
    pub fn after(self, last: Setup) -> Setup {
        Setup {
            version: self.version.or(last.version),
            flannel_external_ip: self.flannel_external_ip || last.flannel_external_ip,
            ..self
        }
    }
}

/// The state of a server's `cred/encryption-config.json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncryptionKeys {
    /// There is no such file, so k3s would draw a key for this server alone.
    Missing,
    /// The servers share the file, and write Secrets in plain text.
    Idle,
    /// Secrets are encrypted.
    InUse,
}

impl EncryptionKeys {
    /// The state for this content of the file. Kubernetes encrypts with the first provider in the file, and the
    /// provider `identity` does not encrypt.
    pub fn parse(content: &str) -> EncryptionKeys {
        let file: Value = serde_json::from_str(content).unwrap_or_default();
        match file.pointer("/resources/0/providers/0/identity") {
            _ if content.is_empty() => EncryptionKeys::Missing,
            Some(Value::Object(_)) => EncryptionKeys::Idle,
            _ => EncryptionKeys::InUse,
        }
    }
}

/// A change of the version or the options of k3s on one node, with the facts that [`judge`] needs.
#[derive(Clone, Debug)]
pub struct Transition {
    pub role: Role,
    /// The setup that the node's data last ran with; `None` without data, or without a record.
    pub last: Option<Setup>,
    /// What is to run.
    pub new: Setup,
    /// The state of the node's keys for the encryption of Secrets.
    pub keys: EncryptionKeys,
    /// The oldest version of the other servers that have answered.
    pub oldest_server: Option<Version>,
    /// The names in `k3s.ignore`.
    pub ignored: BTreeSet<String>,
}

/// Why a change must not happen. Each text names the next step, or the override.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Objection {
    /// It is allowed once the other servers are upgraded.
    ServersFirst(String),
    /// It is allowed only together with a restore of etcd.
    NeedsRestore(Refusal),
    /// It is not allowed.
    Refused(Refusal),
}

/// An objection that does not go away by waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The key of its finding.
    pub key: &'static str,
    /// The cause and the remedy.
    pub message: String,
}

impl Objection {
    /// The cause and the remedy.
    pub fn text(&self) -> &str {
        match self {
            Objection::ServersFirst(text) => text,
            Objection::NeedsRestore(refusal) | Objection::Refused(refusal) => &refusal.message,
        }
    }
}

impl Transition {
    fn versions(&self) -> Option<(Version, Version)> {
        self.last?.version.zip(self.new.version)
    }

    /// Whether the minor version rises. Only then does [`Transition::oldest_server`] matter.
    pub fn is_minor_upgrade(&self) -> bool {
        self.versions().is_some_and(|(old, new)| new.minor > old.minor)
    }

    /// The path of the snapshot that is due before the start.
    pub fn snapshot(&self) -> Option<&'static str> {
        let (old, new) = self.versions()?;
        if self.role != Role::Server || new <= old {
            return None;
        }
        Some(if self.is_minor_upgrade() { MINOR_SNAPSHOT } else { PATCH_SNAPSHOT })
    }
}

/// Whether this name in `k3s.ignore` overrides an objection.
pub fn is_override(name: &str) -> bool {
    let is_version = name.strip_prefix(VERSION_OVERRIDE).is_some_and(|minor| minor.parse::<u32>().is_ok());
    is_version || [SECRETS_ENCRYPTION, FLANNEL_EXTERNAL_IP].contains(&name)
}

/// Checks a change. These are allowed: an unchanged setup, any setup on a node without a record, a patch release, and
/// the next minor version if the servers are upgraded first.
pub fn judge(change: &Transition) -> Result<(), Objection> {
    if let Some(last) = change.last
        && change.role == Role::Server
    {
        judge_options(change, last)?;
    }
    match change.versions() {
        Some((old, new)) => judge_version(change, old, new),
        None => Ok(()),
    }
}

fn judge_options(change: &Transition, last: Setup) -> Result<(), Objection> {
    if change.new.flannel_external_ip && !last.flannel_external_ip {
        let key = "k3s.server.flannel-external-ip-sends-the-pods-traffic-outside-the-mesh-unencrypted";
        refuse_option(change, key, FLANNEL_EXTERNAL_IP, &format!("{FLANNEL_HARM}; remove it"))?;
    }

    let enables_encryption = !last.secrets_encryption && change.new.secrets_encryption;
    let disables_encryption = last.secrets_encryption && !change.new.secrets_encryption;
    match change.keys {
        EncryptionKeys::Missing if enables_encryption => refuse_option(
            change,
            "k3s.server.secrets-encryption-would-give-each-server-a-key-of-its-own-which-no-snapshot-has",
            SECRETS_ENCRYPTION,
            "would give each server a key of its own, which no snapshot has; follow k3s's procedure for a running \
             cluster, which begins with 'k3s secrets-encrypt enable'",
        ),
        EncryptionKeys::InUse if disables_encryption => refuse_option(
            change,
            "k3s.server.secrets-encryption-is-needed-to-read-the-stored-Secrets",
            SECRETS_ENCRYPTION,
            "is needed to read the stored Secrets; follow k3s's procedure, which begins with 'k3s secrets-encrypt \
             disable'",
        ),
        _ => Ok(()),
    }
}

/// Refuses the change of `option`, unless `k3s.ignore` names it. `key` is that of the finding.
fn refuse_option(change: &Transition, key: &'static str, option: &str, cause: &str) -> Result<(), Objection> {
    if change.ignored.contains(option) {
        return Ok(());
    }
    let message = format!("k3s.server.{option} {cause}, or add {option} to k3s.ignore");
    Err(Objection::Refused(Refusal { key, message }))
}

fn judge_version(change: &Transition, old: Version, new: Version) -> Result<(), Objection> {
    let override_name = format!("{VERSION_OVERRIDE}{}", new.minor);
    if new.minor == old.minor || change.ignored.contains(&override_name) {
        return Ok(());
    }

    let text = |cause: &str, remedy: &str| format!("k3s {new} {cause}; {remedy}, or add {override_name} to k3s.ignore");
    let refusal = |key: &'static str, cause: &str, remedy: &str| Refusal { key, message: text(cause, remedy) };
    let skip = format!("skips a minor version, because this node last ran {old}");
    let skips_minor = |remedy: &str| refusal("k3s-skips-a-minor-version-because-this-node-last-ran", &skip, remedy);
    let too_new = |server: Version| format!("is too new for a server that runs {server}");
    let servers_first = |server: Version| Objection::ServersFirst(text(&too_new(server), "upgrade each server first"));
    let upgrade_to_newest = |minor: u32| format!("first upgrade to the newest k3s 1.{minor}");

    let next = old.minor.saturating_add(1);
    let etcd_step = ETCD_STEPS.iter().find(|step| step.first.minor == old.minor);
    let lacks_etcd_step = |version: Version| etcd_step.is_some_and(|step| version < step.first);

    // An agent has no data that a version could convert, so it may go back, and may catch up in one step.
    let objection = match (change.role, change.oldest_server) {
        (Role::Agent, _) if new < old => return Ok(()),
        (Role::Agent, Some(server)) if new.minor > server.minor => servers_first(server),
        (Role::Agent, None) if new.minor > next => {
            Objection::ServersFirst(skips_minor("wait until a server shows that version").message)
        }
        (Role::Server, _) if new < old => Objection::NeedsRestore(refusal(
            "k3s-cannot-use-data-that-has-run-with",
            &format!("cannot use data that {old} has run with"),
            &format!(
                "to go back, stop k3s on each node, put k3s {new} in place, and run 'node-agent etcd restore \
                 {MINOR_SNAPSHOT}' here"
            ),
        )),
        (Role::Server, _) if new.minor > next && lacks_etcd_step(old) => {
            Objection::Refused(skips_minor(&format!("{}, and then to 1.{next}", upgrade_to_newest(old.minor))))
        }
        (Role::Server, _) if new.minor > next => Objection::Refused(skips_minor(&upgrade_to_newest(next))),
        (Role::Server, _)
            if let Some(step) = etcd_step
                && old < step.first =>
        {
            Objection::Refused(refusal(step.key, step.cause, &upgrade_to_newest(old.minor)))
        }
        (Role::Server, Some(server)) if server.minor < old.minor || lacks_etcd_step(server) => servers_first(server),
        _ => return Ok(()),
    };
    Err(objection)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{EncryptionKeys, MINOR_SNAPSHOT, PATCH_SNAPSHOT, Role, Setup, Transition, Version, is_override, judge};

    fn change(role: Role, old: &str, new: &str, server: &str) -> Transition {
        let version = |text| Version::parse(&format!("v1.{text}"));
        let setup = |text| Setup { version: version(text), ..Setup::default() };
        let last = Some(setup(old));
        let new = setup(new);
        let keys = EncryptionKeys::Missing;
        Transition { role, last, new, keys, oldest_server: version(server), ignored: [].into() }
    }

    /// Also checks that the named override works, and that data without a record starts.
    fn verdict(change: &Transition) -> String {
        assert_eq!(judge(&Transition { last: None, ..change.clone() }), Ok(()));
        let Err(objection) = judge(change) else { return "allowed".to_owned() };

        // Each text ends with "add NAME to k3s.ignore".
        let name = objection.text().rsplit(' ').nth(2).unwrap().to_owned();
        assert!(is_override(&name), "{objection:?}");
        assert_eq!(judge(&Transition { ignored: [name].into(), ..change.clone() }), Ok(()));
        assert!(judge(&Transition { ignored: ["version-1.20".to_owned()].into(), ..change.clone() }).is_err());
        format!("{objection:?}")
    }

    #[test]
    fn versions_move_by_one_minor_with_the_servers_first() {
        // The versions lack their leading `1.`. `server` is the oldest version among the other servers, or empty.
        let cases = [
            (Role::Server, "34.2", "34.9", "33.1", "allowed"),
            (Role::Server, "34.9", "34.2", "", "allowed"),
            (Role::Server, "34.2", "35.0", "34.2", "allowed"),
            (Role::Server, "", "36.0", "", "allowed"),
            (Role::Server, "34.2", "36.0", "36.0", "the newest k3s 1.35,"),
            (Role::Server, "33.4", "36.0", "", "the newest k3s 1.33, and then to 1.34"),
            (Role::Server, "35.0", "34.2", "", "NeedsRestore"),
            (Role::Server, "35.0", "36.0", "34.2", "ServersFirst"),
            (Role::Server, "33.7+k3s1", "34.2", "", "etcd 3.6"),
            (Role::Server, "33.7+k3s3", "34.2", "33.8+k3s1", "allowed"),
            (Role::Server, "33.8+k3s1", "34.2", "33.4+k3s1", "ServersFirst"),
            (Role::Server, "36.1+k3s1", "37.1", "", "etcd 3.7"),
            (Role::Server, "36.2+k3s1", "37.1", "36.3+k3s1", "allowed"),
            (Role::Server, "36.2+k3s1", "37.1", "36.1+k3s1", "ServersFirst"),
            (Role::Agent, "36.1", "37.1", "37.1", "allowed"),
            (Role::Agent, "34.2", "34.9", "34.2", "allowed"),
            (Role::Agent, "34.2", "35.0", "34.9", "ServersFirst"),
            (Role::Agent, "33.2", "36.1", "36.0", "allowed"),
            (Role::Agent, "33.2", "36.1", "", "ServersFirst"),
            (Role::Agent, "35.0", "34.2", "35.0", "allowed"),
        ];

        for (role, old, new, server, expected) in cases {
            let verdict = verdict(&change(role, old, new, server));
            assert!(verdict.contains(expected), "{role:?} from {old} to {new}: {verdict}");
        }
    }

    #[test]
    fn going_back_replaces_no_snapshot() {
        let due = ["34.1", "34.2", "34.3", "35.0"].map(|new| change(Role::Server, "34.2", new, "").snapshot());
        assert_eq!(due, [None, None, Some(PATCH_SNAPSHOT), Some(MINOR_SNAPSHOT)]);
    }

    #[test]
    fn harmful_options_are_refused_unless_they_run_already() {
        let setup = |options| Setup::new(None, &serde_json::from_value(options).unwrap());
        let plain = setup(json!({"secrets-encryption": "false"}));
        let encrypted = setup(json!({"secrets-encryption": true}));
        let external = setup(json!({"flannel-external-ip": "True"}));
        let idle = r#"{"resources": [{"providers": [{"identity": {}}]}]}"#;
        let in_use = r#"{"resources": [{"providers": [{"aescbc": {}}, {"identity": {}}]}]}"#;

        for (last, new, keys, expected) in [
            (plain, encrypted, "", "secrets-encrypt enable"),
            (plain, encrypted, idle, "allowed"),
            (encrypted, encrypted, "", "allowed"),
            (encrypted, plain, in_use, "secrets-encrypt disable"),
            (encrypted, plain, idle, "allowed"),
            (plain, external, "", "unencrypted"),
            (external, plain, "", "allowed"),
            (plain.after(external), external, "", "allowed"),
        ] {
            let keys = EncryptionKeys::parse(keys);
            let verdict = verdict(&Transition { last: Some(last), new, keys, ..change(Role::Server, "", "", "") });
            assert!(verdict.contains(expected), "from {last:?} to {new:?}: {verdict}");
        }
    }
}
