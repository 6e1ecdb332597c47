//! This node's settings and state, from its files and the environment: configuration, identity, name, address, record.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use log::warn;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{config_file, expelled, host_address, keyring, serf_config};
use crate::clock::unix_time;
use crate::failure::unreadable;
use crate::files::json::JsonFile;
use crate::files::{self, Location};
use crate::machine::image::version;
use crate::{Failure, Paths};
use cluster::reconciler::{OwnRecord, endpoints};
use config::Config;
use mesh::address::address;
use mesh::{Expelled, Identity, Keyring, Subnet, ula};

/// Advice for a damaged identity.json.
const DAMAGE_ADVICE: &str =
    "restore the file from a backup, or move it away to give this node a new identity (nothing was changed)";

/// This node, as its files describe it. The fields of the record change only through [`Node::set_own`].
pub struct Node {
    /// The configuration: node.yaml, overridden by the environment.
    pub config: Config,
    pub identity: Arc<Identity>,
    /// The name in gossip.
    pub name: String,
    /// The subnet of the mesh addresses.
    pub subnet: Subnet,
    /// The address in the mesh.
    pub address: Ipv4Addr,
    /// The index of the address in the sequence that is derived from the node id: 0 unless other nodes had the earlier
    /// ones.
    pub attempt: u32,
    /// Where WireGuard can be reached, as announced in the signed record.
    pub endpoints: Vec<SocketAddr>,
    /// Whether the node has had its address in the cluster long enough to keep it in a conflict.
    pub settled: bool,
    /// Identifies the boot of the host. Also changes when the clock was set back.
    pub run: Option<u32>,
    /// How often the clock was set back since boot.
    set_back: u32,
    /// The generation of the record: other nodes use the record with the highest one.
    pub generation: u64,
    /// The generation of the first record under this name; `None` until there is one.
    first: Option<u64>,
    /// The keys of the cluster.
    pub keyring: Keyring,
    /// The identities that were expelled from the cluster.
    pub expelled: Expelled,
    /// Fingerprint of the configured key from which the keyring was made.
    keyring_origin: String,
    /// Fingerprint of the key that an earlier version last used on this node; empty if none has run here.
    pub unsigned_key: String,
    /// The password in serf.json, with which gossip was started; `None` if it follows from `config`.
    started_password: Option<Zeroizing<String>>,
    /// The version that this node announces.
    version: String,
}

impl Node {
    /// Loads the node. Fails unless `node-agent init` has created its identity.
    pub fn load(paths: &Paths) -> Result<Node, Failure> {
        Node::with_config(paths, &config_file::load(paths)?)
    }

    /// Like [`Node::load`], with a configuration that is loaded already.
    pub fn with_config(paths: &Paths, config: &Config) -> Result<Node, Failure> {
        let path = paths.resolve(&config.identity.path);
        let Some(identity) = identity(&path)? else {
            return Err(Failure::configuration(format!(
                "unable to read {}: no such file; run 'node-agent init' first",
                path.display()
            )));
        };

        let stored = StoredState::of(paths, &identity);
        // Uses the name with which gossip was started. The host name or node.yaml may have changed since then, and
        // address.json may be missing.
        let name = serf_config::name(paths).or_else(|| stored.as_ref().map(|stored| stored.name.clone()));
        let name = match name {
            Some(name) => name,
            None => self::name(config)?,
        };

        let started_password = serf_config::Gossip::read(paths).ok().map(|gossip| gossip.rpc_auth);
        Ok(Node { started_password, ..Node::with(paths, config.clone(), identity, name, stored)? })
    }

    /// Creates the node from a checked configuration and an identity. Uses the configured name, not the one of the
    /// running gossip.
    pub fn new(paths: &Paths, config: Config, identity: Identity) -> Result<Node, Failure> {
        let name = name(&config)?;
        let stored = StoredState::of(paths, &identity);
        Node::with(paths, config, identity, name, stored)
    }

    /// Combines the configuration with the stored state `stored`. Renews the record if it differs from the stored one.
    fn with(
        paths: &Paths,
        config: Config,
        identity: Identity,
        name: String,
        stored: Option<StoredState>,
    ) -> Result<Node, Failure> {
        let subnet = config.networking.subnet;
        // A file of an older version has no first generation, so its record counts as the first.
        let first = match &stored {
            Some(stored) if stored.name == name => Some(stored.first.unwrap_or(stored.generation)),
            _ => None,
        };
        let (attempt, settled) = match stored.as_ref().filter(|stored| stored.subnet == subnet.to_string()) {
            // Under another name the other nodes treat this as another node, possibly one with a copied disk.
            Some(stored) => (stored.attempt, stored.settled && stored.name == name),
            None => (0, false),
        };
        let address = address(identity.node_id(), subnet, attempt);

        let keyring = keyring::read(&paths.keyring())?.unwrap_or_else(|| serf_config::keyring(&config));
        // The stored fingerprint may be older than a keyring that already has the configured key.
        let configured = serf_config::configured(&config);
        let has_configured_key = keyring.fingerprints().iter().any(|key| key.to_string() == configured);
        let keyring_origin = match keyring_source(paths) {
            Some(source) if !has_configured_key => source,
            _ => configured,
        };
        let expelled = expelled::Reader::new(paths).read().unwrap_or_default();

        let host = host_address::reachable(&config, subnet);
        let found = endpoints(&config.networking.endpoints, host, config.networking.listen_port, subnet);
        // An interface may get its address late, or lose it for a moment. The stored endpoints apply meanwhile.
        let endpoints = match &stored {
            Some(stored) if found.is_empty() => stored.endpoints.clone(),
            _ => found,
        };

        let set_back = stored.as_ref().map_or(0, |stored| stored.set_back_in(current_boot_id()));
        let run = current_boot_id().map(|boot_id| boot_id.wrapping_add(set_back));
        let generation = stored.as_ref().map_or(0, |stored| stored.generation);
        let unsigned_key = stored.as_ref().and_then(|stored| stored.unsigned_key.as_ref().or(stored.keys.first()));
        let unsigned_key = unsigned_key.cloned().unwrap_or_default();

        let mut node = Node {
            name,
            subnet,
            address,
            attempt,
            endpoints,
            settled,
            run,
            set_back,
            generation,
            first,
            keyring,
            expelled,
            keyring_origin,
            unsigned_key,
            started_password: None,
            version: version(paths),
            config,
            identity: Arc::new(identity),
        };

        if stored.is_none_or(|stored| node.stored_state() != stored) {
            node.renew();
        }
        Ok(node)
    }

    /// Writes address.json, if its content has changed.
    pub fn store(&self, paths: &Paths) -> std::io::Result<()> {
        self.stored_state().write(paths)
    }

    /// Like [`Node::store`], for the agent's loop. A failure is only logged.
    pub fn queue_store(&self, paths: &Paths) {
        let state = self.stored_state();
        let paths = paths.clone();
        files::writer::write(paths.address_json(), move || {
            state.write(&paths).map_err(|error| {
                format!(
                    "unable to keep the record's generation in {}: {error}; the next one is taken from the clock",
                    paths.address_json().display()
                )
            })
        });
    }

    /// Records that the keyring was made from the configured key, or contains it.
    pub fn follow_configured(&mut self) {
        self.keyring_origin = serf_config::configured(&self.config);
    }

    /// Whether the configured key has changed since `node-agent init` last ran.
    pub fn has_waiting_key(&self) -> bool {
        self.keyring_origin != serf_config::configured(&self.config)
    }

    /// The password of gossip's RPC. Only `node-agent init` changes it. The error names a missing key.
    pub fn rpc_password(&self) -> base::Result<Zeroizing<String>> {
        match &self.started_password {
            Some(password) => Ok(password.clone()),
            None => serf_config::rpc_password(&self.config),
        }
    }

    /// Increases the generation of the record, so that it is newer than all earlier ones.
    pub fn renew(&mut self) {
        let mut own = self.own();
        own.renew(unix_time().secs());
        self.set_own(own);
    }

    /// The state from which this node makes its record.
    pub fn own(&self) -> OwnRecord {
        OwnRecord {
            identity: Arc::clone(&self.identity),
            name: self.name.clone(),
            subnet: self.subnet,
            attempt: self.attempt,
            port: self.config.networking.listen_port,
            endpoints: self.endpoints.clone(),
            settled: self.settled,
            boot_id: self.run,
            set_back: self.set_back,
            generation: self.generation,
            first: self.first,
            keyring: self.keyring.clone(),
            expelled: self.expelled.clone(),
            version: Some(self.version.clone()),
            commit: crate::commit::own(),
        }
    }

    /// Applies a record that [`Node::own`] returned and the caller has changed.
    pub fn set_own(&mut self, own: OwnRecord) {
        self.address = own.address();
        self.attempt = own.attempt;
        self.settled = own.settled;
        self.endpoints = own.endpoints;
        self.run = own.boot_id;
        self.set_back = own.set_back;
        self.generation = own.generation;
        self.first = own.first;
        self.keyring = own.keyring;
        self.expelled = own.expelled;
    }

    /// The state to store in address.json.
    fn stored_state(&self) -> StoredState {
        StoredState {
            node_id: self.identity.node_id().to_string(),
            name: self.name.clone(),
            subnet: self.subnet.to_string(),
            attempt: self.attempt,
            address: self.address,
            port: self.config.networking.listen_port,
            endpoints: self.endpoints.clone(),
            settled: self.settled,
            run: self.run,
            set_back: self.set_back,
            generation: self.generation,
            first: self.first,
            keys: self.keyring.fingerprints().iter().map(ToString::to_string).collect(),
            configured: self.keyring_origin.clone(),
            unsigned_key: Some(self.unsigned_key.clone()),
        }
    }

    /// The IPv6 address in the mesh; `None` if `networking.ipv6` is false.
    pub fn ula(&self) -> Option<Ipv6Addr> {
        if self.config.networking.ipv6 == Some(false) {
            return None;
        }
        Some(ula::address(self.identity.node_id(), self.subnet))
    }
}

/// The fingerprint of the configured key from which the keyring was made, according to address.json.
pub fn keyring_source(paths: &Paths) -> Option<String> {
    let configured = ADDRESS_FILE.intact(paths)?.configured;
    if configured.is_empty() { None } else { Some(configured) }
}

/// Gives up this node's claim to its address, so that another node can take the address once this one has left.
pub fn unsettle(paths: &Paths) -> std::io::Result<()> {
    let path = paths.address_json();
    let stored = files::read(&path)?.and_then(|text| StoredState::parse(&path, &text));
    let Some(stored) = stored.filter(|stored| stored.settled) else { return Ok(()) };
    let claim = StoredState { settled: false, generation: stored.generation.saturating_add(1), ..stored };
    files::replace(&path, &(serde_json::to_string_pretty(&claim)? + "\n"), false, Location::State)
}

/// Identifies the boot of the host, by the kernel's random boot id. `None` without `/proc`.
fn current_boot_id() -> Option<u32> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    u32::from_str_radix(text.get(..8)?, 16).ok()
}

/// Reads the identity; `None` if there is no file. A damaged file is an error and is not changed.
pub fn identity(path: &Path) -> Result<Option<Identity>, Failure> {
    let Some(text) = files::read(path).map_err(|error| unreadable(path, &error, DAMAGE_ADVICE))? else {
        return Ok(None);
    };
    let damaged =
        |damage| Failure::configuration(format!("unable to read {}: {damage}; {DAMAGE_ADVICE}", path.display()));
    Identity::parse(&text).map(Some).map_err(damaged)
}

/// The node's name: the configured one, otherwise the host name.
pub fn name(config: &Config) -> Result<String, Failure> {
    if let Some(name) = &config.discovery.node_name {
        return Ok(name.clone());
    }
    let host = nix::unistd::gethostname().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    match config::value::name(&host) {
        Ok(_) if host != "localhost" => Ok(host),
        Ok(_) => Err(Failure::configuration(
            "unable to name this node: the host name is localhost, which is not unique; set NODE_NAME",
        )),
        Err(cause) => {
            Err(Failure::configuration(format!("unable to name this node: the host's name {cause}; set NODE_NAME")))
        }
    }
}

pub(super) const ADDRESS_FILE: JsonFile<StoredState> =
    JsonFile::new(Paths::address_json, "the mesh address is computed anew");

/// The content of address.json: the state of the record at the last write.
#[derive(PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct StoredState {
    node_id: String,
    name: String,
    subnet: String,
    attempt: u32,
    address: Ipv4Addr,
    port: u16,
    #[serde(default)]
    endpoints: Vec<SocketAddr>,
    #[serde(default)]
    settled: bool,
    #[serde(default)]
    run: Option<u32>,
    /// How often the clock was set back since the boot. `run` includes this number.
    #[serde(default)]
    set_back: u32,
    generation: u64,
    /// The generation of the first record under this name.
    #[serde(default)]
    first: Option<u64>,
    /// Fingerprints of the cluster keys that the record names.
    #[serde(default)]
    keys: Vec<String>,
    /// Fingerprint of the configured key from which the keyring was made.
    #[serde(default)]
    configured: String,
    /// See [`Node::unsigned_key`]. Earlier versions do not write this field, so `None` shows that one of them wrote the
    /// file.
    #[serde(default)]
    #[serde(rename = "legacy_key")]
    unsigned_key: Option<String>,
}

impl StoredState {
    fn write(&self, paths: &Paths) -> std::io::Result<()> {
        let path = paths.address_json();
        let text = serde_json::to_string_pretty(self)? + "\n";
        if let Ok(Some(stored)) = files::read(&path)
            && *stored == text
        {
            return Ok(());
        }

        // `read_for_update` sets the damaged file aside.
        if ADDRESS_FILE.read(paths).is_err_and(|error| error.kind() == std::io::ErrorKind::InvalidData) {
            ADDRESS_FILE.read_for_update(paths)?;
        }
        files::replace(&path, &text, false, Location::State)
    }

    /// Reads address.json; `None` if it belongs to another identity or cannot be read.
    fn of(paths: &Paths, identity: &Identity) -> Option<StoredState> {
        let path = paths.address_json();
        let stored = match files::read(&path) {
            Ok(text) => text.and_then(|text| StoredState::parse(&path, &text)),
            Err(error) => {
                warn!("unable to read {}: {error}; the address is computed anew", path.display());
                None
            }
        };
        stored.filter(|stored| stored.node_id == identity.node_id().as_str())
    }

    fn parse(path: &Path, text: &str) -> Option<StoredState> {
        serde_json::from_str(text)
            .map_err(|error| warn!("unable to read {}: {error}; the address is computed anew", path.display()))
            .ok()
    }

    /// How often the clock was set back since boot; 0 if the host was rebooted.
    fn set_back_in(&self, boot_id: Option<u32>) -> u32 {
        // The stored `run` is the boot id plus `set_back`.
        let is_same_boot = self.run.map(|stored| stored.wrapping_sub(self.set_back)) == boot_id;
        if is_same_boot { self.set_back } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::{DAMAGE_ADVICE, StoredState};
    use crate::failure::unreadable;
    use std::io::{Error, ErrorKind};
    use std::path::Path;

    #[test]
    fn an_io_error_is_not_reported_as_a_damaged_identity() {
        let outcome = |error: Error| {
            let failure = unreadable(Path::new("/identity.json"), &error, DAMAGE_ADVICE);
            (failure.code, failure.text.rsplit("; ").next().unwrap_or_default().to_owned())
        };

        for errno in [libc::EIO, libc::EMFILE, libc::ENOMEM, libc::ENOTCONN] {
            assert_eq!(outcome(Error::from_raw_os_error(errno)), (70, "trying again".to_owned()), "{errno}");
        }
        assert_eq!(outcome(Error::from_raw_os_error(libc::EACCES)), (70, "run as root".to_owned()));
        assert_eq!(outcome(Error::from_raw_os_error(libc::ELOOP)), (78, DAMAGE_ADVICE.to_owned()));
        for kind in [ErrorKind::InvalidInput, ErrorKind::InvalidData, ErrorKind::FileTooLarge] {
            assert_eq!(outcome(Error::from(kind)), (78, DAMAGE_ADVICE.to_owned()));
        }
    }

    #[test]
    fn the_count_of_clock_set_backs_lasts_until_a_reboot() {
        let claim = |run: u32, set_back: u32| -> StoredState {
            let text = format!(
                r#"{{"node_id":"a","name":"a","subnet":"a","attempt":0,"address":"10.42.0.1","port":1,"generation":1,
                "run":{run},"set_back":{set_back}}}"#
            );
            StoredState::parse(Path::new("/address.json"), &text).unwrap()
        };

        assert_eq!(claim(7, 0).set_back_in(Some(7)), 0);
        assert_eq!(claim(9, 2).set_back_in(Some(7)), 2);
        assert_eq!(claim(1, 2).set_back_in(Some(u32::MAX)), 2);
        assert_eq!(claim(9, 2).set_back_in(Some(9)), 0);
        assert_eq!(claim(9, 2).set_back_in(None), 0);
    }

    #[test]
    fn the_uptime_agrees_with_proc_uptime() {
        let text = std::fs::read_to_string("/proc/uptime").unwrap();
        let uptime: u64 = text.split('.').next().unwrap().parse().unwrap();
        assert!((uptime..uptime + 60).contains(&crate::clock::uptime().secs()), "{uptime}");
    }
}
