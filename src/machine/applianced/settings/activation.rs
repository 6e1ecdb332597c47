//! Applies a node.yaml: writes the files that the units read, and restarts units.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use log::warn;
use zeroize::Zeroizing;

use super::way_back;
use crate::new_stick;
use base::logging::reason;
use config::NodeYaml;
use node::Paths;
use node::files::{self, FileStamp, Location, stamp};
use node::machine::{appliance_status, config_state};
use node::state::time_zone;
use node::supervisor::{self, Request};
use units::control::UnitStatus;
use units::unit::{JOBD, Reason};
use upkeep::settings::difference::Effect;

/// The SSH keys of root. They are in memory, so that no state of the disk prevents a login. `/root/.ssh` is a link to
/// their directory.
pub const AUTHORIZED_KEYS: &str = "/etc/dropbear/authorized_keys";

/// How long an activation waits for restarted units to apply the file.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Writes the copy of node.yaml, the SSH keys, the password and the time zone. If there are no keys, or no password,
/// the file for them is removed, which disables that kind of login.
pub fn write_files(paths: &Paths, content: &[u8], file: &NodeYaml) -> io::Result<()> {
    way_back::leave_cluster_if_rolled_back(paths, content);
    let keys: String = file.login.keys.iter().map(|key| format!("{key}\n")).collect();
    let shadow = file.login.password_hash.as_ref().map(|hash| format!("root:{}:20000::::::\n", hash.as_str()));
    let shadow = Zeroizing::new(shadow.unwrap_or_default());
    let written = [
        put_keys(paths, &keys),
        put(&paths.resolve(Path::new("/etc/shadow")), shadow.as_bytes(), Location::Configuration),
        put(&paths.node_yaml(), content, Location::Configuration),
        time_zone::link(paths, &file.config),
    ];
    written.into_iter().collect()
}

/// The path of the record of the keys that were last written to [`AUTHORIZED_KEYS`]. If the record is missing, the next
/// activation writes the keys again, and so undoes the owner's edits.
pub fn written_keys(paths: &Paths) -> PathBuf {
    config_state::directory(paths).join("written-keys")
}

/// Writes the keys only if node.yaml has changed them. A change of another setting must not bring back a key that the
/// owner has deleted from the file by hand.
fn put_keys(paths: &Paths, keys: &str) -> io::Result<()> {
    let path = paths.resolve(Path::new(AUTHORIZED_KEYS));
    if path.exists() && fs::read_to_string(written_keys(paths)).is_ok_and(|written| written == keys) {
        return Ok(());
    }
    // `Location::State` gives the directory the mode 0700.
    put(&path, keys.as_bytes(), Location::State)?;
    put(&written_keys(paths), keys.as_bytes(), Location::Run)
}

/// Writes a private file, or removes it if `content` is empty.
fn put(path: &Path, content: &[u8], location: Location) -> io::Result<()> {
    if !content.is_empty() {
        return files::replace_bytes(path, content, true, location);
    }
    files::ignore_missing(fs::remove_file(path))
}

/// The name that the first boot has generated.
pub fn generated_name(paths: &Paths) -> Option<String> {
    let name = fs::read_to_string(paths.resolve(Path::new("/var/lib/cluster-os/name"))).ok()?;
    let name = name.trim();
    if name.is_empty() { None } else { Some(name.to_owned()) }
}

/// The files that restarted units replace or touch once they have changed the kernel, each with its stamp from before.
#[derive(Default)]
pub struct Awaited(Vec<(Option<FileStamp>, PathBuf)>);

impl Awaited {
    /// Whether every unit has replaced or touched its file.
    pub fn is_done(&self) -> bool {
        self.0.iter().all(|(before, path)| stamp(path) != *before)
    }
}

/// Applies a node.yaml on a running machine, and adds the files that the restarted units will touch to `awaited`.
/// Returns when the new addresses and the new firewall apply. A unit that hangs delays the return, and so a rollback,
/// by at most [`EFFECT_TIMEOUT`].
pub fn activate(paths: &Paths, content: &[u8], effects: &BTreeSet<Effect>, awaited: &mut Awaited) -> io::Result<()> {
    let file = NodeYaml::parse(content);
    let table = supervisor::units();
    let units = |chosen: &[Effect]| affected_units(&table, effects, chosen);

    // The stop commands of these units need the old file: it has the password of gossip and the name of the interface.
    let mesh = units(&[Effect::WireGuard, Effect::Gossip, Effect::Agent]);
    request(Request::StopAndWait(30), &mesh);

    let zone = time_zone::local(paths);
    let written = write_files(paths, content, &file);
    // jobd reads each zone once.
    if zone != time_zone::local(paths) {
        drop(supervisor::try_restart(JOBD));
    }
    if effects.contains(&Effect::Gossip)
        && let Some(name) = file.config.discovery.node_name.clone().or_else(|| generated_name(paths))
        && let Err(errno) = nix::unistd::sethostname(name)
    {
        warn!("unable to set the host name: {}; the machine keeps its former one", errno.desc());
    }

    let result_files = [(Effect::Network, paths.network_json()), (Effect::Agent, paths.firewall_json())];
    // With NODE_ADDRESS, `network:` has no effect.
    let has_fixed_address = std::env::var_os("NODE_ADDRESS").is_some_and(|address| !address.is_empty());
    let is_ignored = |effect: Effect| has_fixed_address && effect == Effect::Network;
    let is_awaited = |effect: Effect| !units(&[effect]).is_empty() && !is_ignored(effect);
    for (effect, path) in result_files {
        if is_awaited(effect) {
            awaited.0.push((stamp(&path), path));
        }
    }

    request(Request::Restart, &units(&[Effect::Network, Effect::Disks]));
    request(Request::Start, &mesh);
    if appliance_status::read(paths).is_some_and(|status| status.runs_k3s) {
        request(Request::Restart, &units(&[Effect::K3s, Effect::K3sBinary]));
    }
    if file.login.keys.is_empty() {
        request(Request::Stop, &units(&[Effect::Ssh]));
    } else if effects.contains(&Effect::Ssh) {
        // A reload evaluates `when` of the skipped unit.
        drop(supervisor::reload_table());
        request(Request::Start, &units(&[Effect::Ssh]));
    }

    let began = Instant::now();
    while !awaited.is_done() && began.elapsed() < EFFECT_TIMEOUT {
        std::thread::sleep(POLL_INTERVAL);
    }
    written
}

/// The enabled units of those `chosen` effects that are among the `effects` of the change.
fn affected_units(table: &[UnitStatus], effects: &BTreeSet<Effect>, chosen: &[Effect]) -> Vec<&'static str> {
    let is_disabled = |name: &str| table.iter().any(|unit| unit.name == name && unit.reason == Some(Reason::Disabled));
    // On a new stick the agent does not run yet. The unit `wg0` loads the firewall, too, so it is restarted instead.
    let wg0_replaces_agent = new_stick::holds_node(table) && !effects.contains(&Effect::WireGuard);

    let mut affected = Vec::new();
    for &name in chosen.iter().filter(|effect| effects.contains(effect)).flat_map(|effect| effect.units()) {
        let unit = match name {
            // Without the unit `dhcp`, the unit `network` sets the static addresses.
            "dhcp" if is_disabled(name) => "network",
            "node-agent" if wg0_replaces_agent => "wg0",
            _ => name,
        };
        // A request would also start a unit that the owner's table disables.
        if !is_disabled(unit) {
            affected.push(unit);
        }
    }
    affected
}

/// Sends a request to PID 1. initctl logs its own errors, and the status shows a unit that is down.
fn request(request: Request, units: &[&str]) {
    if let Err(supervisor::Error::NotExecuted(error)) = supervisor::request(request, units) {
        warn!("unable to execute initctl: {}; reboot for the change to take effect", reason(&error));
    }
}

#[cfg(test)]
mod tests {
    use super::{AUTHORIZED_KEYS, Path, Paths, fs, put_keys};

    #[test]
    fn an_edit_of_authorized_keys_stays_until_node_yaml_has_other_keys() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_owned();
        let paths = Paths::new(root.clone());
        let file = paths.resolve(Path::new(AUTHORIZED_KEYS));
        for (keys, expected) in [("a", "a"), ("a", "edited"), ("b", "b"), ("", ""), ("b", "b")] {
            put_keys(&paths, keys).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap_or_default(), expected);
            fs::write(&file, "edited").unwrap();
        }
    }
}
