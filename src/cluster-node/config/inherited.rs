//! The values of node.yaml that the owner has not chosen for this machine, and that cluster.yaml therefore overrides.
//!
//! Such a value comes from the image, from an invitation, or from cluster.yaml itself. It is written at its usual key,
//! so it also applies before the machine has cluster.yaml, and in an older image. For each such value,
//! `roles.capabilities.inherited` has a *mark*: the value's source and its digest. The marks and the functions on
//! sections are of the [stored form](crate::forms). A value that the owner edits no longer matches its mark, and so
//! overrides cluster.yaml.
//!
//! A restored machine also has *stand-ins*: copies of the other values of its saved cluster.yaml. They are removed as
//! soon as the machine has any cluster.yaml.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::tree::{self, get, remove, set};
use crate::{NodeYaml, forms, k3s_binary};
use base::text;
use mesh::firewall::API_PORT;

pub const KEY: &str = forms::MARKS;
/// The entry below [`KEY`] that names the version of cluster.yaml which the inviting machine had.
pub const VERSION: &str = "version";
/// The entry below [`KEY`] that names the version of cluster.yaml whose SSH keys the file has.
const KEYS_ORIGIN: &str = "keys";
/// The entry below [`KEY`] with the digest of an invitation's `firewall.allow`, which is meant only for a machine. On
/// any other host it would close the ports of the host's own programs.
const MACHINE_PORTS: &str = "machine_ports";

const FIREWALL: &str = "firewall";
const ALLOW: &str = "firewall.allow";
const NTP: &str = "network.ntp";
/// The time server in the image's node.yaml.
const IMAGE_NTP: &str = "pool.ntp.org";
const VIRTUAL_IP: &str = "roles.capabilities.virtual_ip";
/// The mark of a `firewall.allow` that the owner has chosen. Without it, a list equal to the image's would count as
/// inherited.
const CHOSEN: &str = "own";

/// The sections of cluster.yaml that get stand-ins, at their stored place in node.yaml. The SSH keys and the
/// [`settings`] are inherited instead.
const STAND_IN_SECTIONS: [&str; 3] =
    ["roles.capabilities.alerts", "roles.capabilities.upgrade", "roles.capabilities.backup"];
/// The single values that get stand-ins.
const STAND_IN_VALUES: [&str; 4] = [
    "login.password_hash",
    "roles.capabilities.copies",
    "roles.capabilities.time_zone",
    "roles.capabilities.k3s_version",
];

type Sections = Map<String, Value>;

/// Where an inherited value comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The image's `firewall.allow` and time server. They have no mark, because released images have written none.
    Image,
    /// An invitation. The value stays until cluster.yaml has another.
    Invitation,
    /// cluster.yaml. The value is removed when cluster.yaml no longer has it.
    Shared,
    /// A saved cluster.yaml. The value is removed when the machine has any cluster.yaml.
    Backup,
}

impl Source {
    fn of(file: &Sections, key: &str, value: &Value) -> Option<Source> {
        match mark_of(file, key) {
            None if key == ALLOW && *value == only_ssh() => Some(Source::Image),
            None if key == NTP && *value == IMAGE_NTP => Some(Source::Image),
            None => None,
            Some(mark) => [Source::Invitation, Source::Shared].into_iter().find(|it| it.mark(value) == *mark),
        }
    }

    fn mark(self, value: &Value) -> Value {
        let word = match self {
            Source::Shared => "shared",
            Source::Backup => "restored",
            Source::Image | Source::Invitation => "invited",
        };
        format!("{word} {:.8}", text::to_hex(&Sha256::digest(value.to_string()))).into()
    }
}

/// Marks the values of `content` as those of an invitation, except those that the owner has chosen in the machine's
/// `former` node.yaml. `version` becomes the entry [`VERSION`].
///
/// # Errors
/// `content` has a syntax error.
pub fn invited(content: &[u8], former: &[u8], version: Option<&str>) -> base::Result<Vec<u8>> {
    let owners_values = settings(&chosen(former));
    forms::edit(content, |file| {
        let mut marks = get(file, KEY).and_then(Value::as_object).cloned().unwrap_or_default();
        for (key, value) in settings(file) {
            if !owners_values.contains_key(&key) && Source::of(file, &key, &value).is_none() {
                marks.insert(key, Source::Invitation.mark(&value));
            }
        }
        if let Some(version) = version {
            marks.insert(VERSION.to_owned(), version.into());
        }
        set_marks(file, marks);
    })
}

/// The invitation `content` with the entry [`MACHINE_PORTS`], if it has a list of ports.
///
/// # Errors
/// `content` has a syntax error.
pub fn with_ports_for_machines(content: &[u8]) -> base::Result<Vec<u8>> {
    let Some(mark) = ports_mark(&NodeYaml::parse(content)) else { return Ok(content.to_vec()) };
    tree::edit(content, |file| set(file, &format!("{KEY}.{MACHINE_PORTS}"), mark))
}

/// Whether `firewall.allow` is still that of an invitation.
pub(crate) fn has_invited_ports(file: &NodeYaml) -> bool {
    let mark = || file.config.roles.capabilities.as_ref()?.get("inherited")?.get(MACHINE_PORTS).cloned();
    mark().is_some_and(|mark| ports_mark(file) == Some(mark))
}

/// The node.yaml of a node that is no machine, without the list of its invitation, which has no effect there. `None` if
/// it has no such list, or a syntax error.
pub fn without_invited_ports(content: &[u8]) -> Option<Vec<u8>> {
    let parsed = Some(NodeYaml::parse(content)).filter(has_invited_ports)?;
    let edited = tree::edit(content, |file| {
        let mut marks = get(file, KEY).and_then(Value::as_object).cloned().unwrap_or_default();
        marks.retain(|key, _| key != ALLOW && key != MACHINE_PORTS);
        set_marks(file, marks);
        remove(file, ALLOW);
        if lists_api_of_virtual_ip(&parsed) {
            set(file, crate::firewall::OPEN_API, true.into());
        }
    });
    edited.ok()
}

/// Whether `firewall.allow` opens the API at a virtual IP. Any node may hold that address, so the port has to stay open
/// without the list.
pub(crate) fn lists_api_of_virtual_ip(file: &NodeYaml) -> bool {
    let is_listed = file.firewall.policy.as_ref().is_some_and(|policy| policy.lists(API_PORT));
    is_listed && file.config.roles.virtual_ip().is_some()
}

fn ports_mark(file: &NodeYaml) -> Option<Value> {
    let allow = file.firewall.policy.as_ref()?.allow.as_ref()?;
    Some(Source::Invitation.mark(&json!(allow)))
}

/// The entry [`VERSION`] of a node.yaml.
pub fn version(content: &[u8]) -> Option<String> {
    Some(mark_of(&sections(content), VERSION)?.as_str()?.to_owned())
}

/// The version of cluster.yaml whose SSH keys a node.yaml has.
pub fn keys_origin(content: &[u8]) -> Option<String> {
    Some(mark_of(&sections(content), KEYS_ORIGIN)?.as_str()?.to_owned())
}

/// A node.yaml with this [`keys_origin`]; `None` if it has a syntax error.
pub fn with_keys_origin(content: &[u8], origin: &str) -> Option<Vec<u8>> {
    tree::edit(content, |file| set(file, &format!("{KEY}.{KEYS_ORIGIN}"), origin.into())).ok()
}

/// The stored form of a node.yaml without its inherited values, and without their marks.
pub fn chosen(content: &[u8]) -> Map<String, Value> {
    let mut file = sections(content);
    for (key, value) in settings(&file) {
        if Source::of(&file, &key, &value).is_some() {
            remove(&mut file, &key);
        }
    }
    remove(&mut file, KEY);
    file
}

/// Adds stand-ins for the values of the saved cluster.yaml `shared` that a node.yaml lacks. Both are in the stored form.
pub fn stand_in(file: &mut Sections, shared: &Sections) {
    let mut keys = Vec::new();
    for section in STAND_IN_SECTIONS {
        if let Some(values) = get(shared, section).and_then(Value::as_object) {
            keys.extend(values.keys().map(|name| format!("{section}.{name}")));
        }
    }
    keys.extend(STAND_IN_VALUES.map(str::to_owned));

    for key in keys {
        if let (Some(value), None) = (get(shared, &key), get(file, &key)) {
            set_stand_in(file, &key, value);
        }
    }
}

/// Sets one stand-in.
pub fn set_stand_in(file: &mut Sections, key: &str, value: &Value) {
    let mut marks = get(file, KEY).and_then(Value::as_object).cloned().unwrap_or_default();
    marks.insert(key.to_owned(), Source::Backup.mark(value));
    set(file, key, value.clone());
    set_marks(file, marks);
}

/// Removes the stand-ins that the owner has not changed.
pub(crate) fn remove_stand_ins(file: &mut Sections) {
    for (key, mark) in get(file, KEY).and_then(Value::as_object).cloned().unwrap_or_default() {
        if get(file, &key).is_some_and(|value| Source::Backup.mark(value) == mark) {
            remove(file, &key);
        }
    }
}

/// Removes the inherited values below `roles.capabilities` that the owner has overridden at the top level. They would
/// lose their marks, and count as the owner's once the override is gone. `file` is as it is written.
pub(crate) fn remove_overridden(file: &mut Sections) {
    for (key, mark) in get(file, KEY).and_then(Value::as_object).cloned().unwrap_or_default() {
        let top_level = forms::top_level_key(&key);
        let sources = [Source::Invitation, Source::Shared, Source::Backup];
        let is_inherited = get(file, &key).is_some_and(|value| sources.iter().any(|it| it.mark(value) == mark));
        if is_inherited && top_level != key && get(file, top_level).is_some() {
            remove(file, &key);
        }
    }
}

/// Removes the entries that name versions of cluster.yaml. A node that is restored from this file does not have those
/// versions.
pub fn forget_versions(file: &mut Sections) {
    for entry in [VERSION, KEYS_ORIGIN] {
        remove(file, &format!("{KEY}.{entry}"));
    }
}

/// Gives a node.yaml the firewall, the settings of k3s, the virtual IP and the time server of `shared`, unless the owner
/// has chosen others.
pub(crate) fn adopt_shared_values(file: &mut Sections, shared: &Sections) {
    let mut offered = settings(shared);
    if let Some(address) = get(shared, crate::virtual_ip::KEY) {
        offered.insert(VIRTUAL_IP.to_owned(), address.clone());
    }

    // After a rollback, 0.4.1 would take a blank list for none, and open every port.
    if let Some(allow) = offered.get_mut(ALLOW).filter(|allow| allow.as_str().is_some_and(|it| it.trim().is_empty())) {
        *allow = only_ssh();
    }

    let had_list = !lacks_list_of_ports(file);
    let mut marks = Map::new();
    if let Some(origin) = mark_of(file, KEYS_ORIGIN) {
        marks.insert(KEYS_ORIGIN.to_owned(), origin.clone());
    }

    // Remove the inherited values that `shared` replaces or no longer has, and renew the marks of those that stay.
    for (key, value) in settings(file) {
        let is_offered = overlaps(&offered, &key);
        match Source::of(file, &key, &value) {
            Some(source) if is_offered || source == Source::Shared => remove(file, &key),
            Some(Source::Invitation) => {
                marks.insert(key, Source::Invitation.mark(&value));
            }
            None if key == ALLOW && (is_offered || mark_of(file, ALLOW).is_some()) => {
                marks.insert(key, CHOSEN.into());
            }
            _ => {}
        }
    }

    // Add the shared values, except where a value has stayed.
    let kept = settings(file);
    for (key, value) in offered.into_iter().filter(|(key, _)| !overlaps(&kept, key)) {
        marks.insert(key.clone(), Source::Shared.mark(&value));
        set(file, &key, value);
    }

    // Without `firewall.allow` all ports are open. So a machine that has had the list keeps at least SSH's port in it,
    // and only `firewall: false` opens everything.
    if had_list && lacks_list_of_ports(file) {
        marks.retain(|key, _| key != FIREWALL && key != ALLOW);
        set(file, ALLOW, only_ssh());
    }

    set_marks(file, marks);
}

fn only_ssh() -> Value {
    json!([22])
}

fn lacks_list_of_ports(file: &Sections) -> bool {
    let section = json!({FIREWALL: file.get(FIREWALL)}).to_string();
    NodeYaml::parse(section.as_bytes()).firewall.policy.is_some_and(|policy| policy.allow.is_none())
}

/// The values that can be inherited, by their keys. The binary of k3s is one value: its checksum fits only its source.
fn settings(file: &Sections) -> BTreeMap<String, Value> {
    let mut found = BTreeMap::new();
    let mut keys = [FIREWALL, "k3s", k3s_binary::KEY, VIRTUAL_IP, NTP].map(str::to_owned).to_vec();
    while let Some(key) = keys.pop() {
        match get(file, &key) {
            Some(Value::Object(inner)) if [FIREWALL, "k3s", "k3s.server", "k3s.agent"].contains(&key.as_str()) => {
                keys.extend(inner.keys().map(|name| format!("{key}.{name}")));
            }
            Some(value) => {
                found.insert(key, value.clone());
            }
            None => {}
        }
    }
    found
}

/// Whether one of `settings` is at `key`, above it or below it.
fn overlaps(settings: &BTreeMap<String, Value>, key: &str) -> bool {
    settings.keys().any(|other| other.split('.').zip(key.split('.')).all(|(left, right)| left == right))
}

fn sections(content: &[u8]) -> Sections {
    forms::stored(tree::sections(content).unwrap_or_default())
}

fn mark_of<'a>(file: &'a Sections, key: &str) -> Option<&'a Value> {
    get(file, KEY)?.get(key)
}

fn set_marks(file: &mut Sections, marks: Map<String, Value>) {
    if marks.is_empty() { remove(file, KEY) } else { set(file, KEY, marks.into()) }
}
