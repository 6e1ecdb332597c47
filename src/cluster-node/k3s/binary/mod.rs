//! `node-agent k3s --fetch`, the unit `k3s-binary` of a machine: fetches the k3s that node.yaml names, switches to it,
//! and serves it to peers. [`appliance::k3s_binary`] decides.

mod sharing;
mod store;

use std::fs::{self, File};
use std::io::Read;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use log::info;

use crate::drain::own::{drain_for_upgrade, uncordon};
use appliance::k3s_binary::supply::{Demand, Supply};
use appliance::k3s_binary::{self, ARCHITECTURE, Action, Facts, Fault, Keeper, Origin, Service};
use base::logging::reason;
use config::k3s_binary::{Binary, KEY, Source};
use config::{Config, NodeYaml, Platform};
use findings::Kind;
use node::files::{self, Location};
use node::http::{self, Route, Stream};
use node::machine::{appliance_status, config_state};
use node::probe::peer_clocks;
use node::report::Document;
use node::state::config_file;
use node::supervisor::ActiveState;
use node::{Failure, Paths, supervisor};
use store::Store;
use upgrade::coordinator::DRAIN_TIMEOUT;

/// The files of the facts with these names. A reboot restarts and uncordons, too.
const MUST_RESTART: &str = "/run/appliance/k3s-must-restart";
const MUST_UNCORDON: &str = "/run/appliance/k3s-must-uncordon";
/// How often the server looks for a mesh that comes up after this unit.
const MESH_POLL_SECS: u64 = 5;
/// A program that only an image with the tools for k3s has.
const TOOL: &str = "/usr/bin/conntrack";

/// Before PID 1 looks for the program `k3s`: links the stored binary that is to run. The unit reports what is missing.
pub fn select_at_boot(paths: &Paths, file: &NodeYaml) {
    let (named, store) = (&file.k3s_binary, Store::new(paths));
    if let Some(binary) = k3s_binary::select_at_boot(named, &store.list(), store.last_selected(), store.has_program()) {
        store.remove_unpacked();
        drop(store.record(binary));
        drop(store.link(binary));
    }
}

/// What this machine needs of an image to keep its Kubernetes.
pub fn demand(paths: &Paths) -> Demand {
    let file = config_file::or_warn(config_file::read(paths)).flatten().unwrap_or_default();
    Demand {
        is_in_use: file.config.is_k3s_enabled() && paths.k3s_address().exists(),
        has_own_program: file.k3s_binary.of(ARCHITECTURE).is_some() || Store::new(paths).selected().is_some(),
    }
}

/// What the running image has of k3s. A selected binary counts as the image's, since its link has replaced that.
pub fn supply(paths: &Paths) -> Supply {
    match (paths.resolve(Path::new(TOOL)).exists(), Store::new(paths).has_program()) {
        (false, _) => Supply::Nothing,
        (true, false) => Supply::Tools,
        (true, true) => Supply::Program,
    }
}

/// Whether no rollback takes the binary back. A file that is on trial is not the last good one yet.
fn is_confirmed(paths: &Paths, wanted: Option<&Binary>) -> bool {
    let checksum = |binary: Option<&Binary>| binary.map(|binary| binary.sha256);
    let layer = config_state::peek(paths).ok().and_then(|state| state.shared().cloned());
    files::read_bytes(&paths.last_good_node_yaml()).ok().flatten().is_none_or(|content| {
        let file = NodeYaml::parse(&config::shared_config::effective(&content, layer.as_ref()));
        checksum(file.k3s_binary.of(ARCHITECTURE)) == checksum(wanted)
    })
}

/// Whether the unit has done all that it may: it has fetched the wanted binary, and has switched to a confirmed one.
pub fn is_settled(paths: &Paths) -> bool {
    let named = config_file::read(paths).ok().flatten().unwrap_or_default().k3s_binary;
    let Some(wanted) = named.of(ARCHITECTURE).filter(|_| supply(paths) != Supply::Nothing) else { return true };
    let store = Store::new(paths);
    let is_switching = [MUST_RESTART, MUST_UNCORDON].iter().any(|mark| paths.resolve(Path::new(mark)).exists());
    let has_switched = store.selected() == Some(wanted.sha256) && !is_switching;
    has_switched || store.list().contains(&wanted.sha256) && !is_confirmed(paths, Some(wanted))
}

/// Identifies the program `k3s`, as far as the image decides it.
pub fn fingerprint(paths: &Paths) -> String {
    Store::new(paths).built_in().map_or_else(|| "not in the image".to_owned(), |checksum| checksum.to_string())
}

/// Runs the unit. A change of the key restarts it.
pub fn fetch(paths: &Paths) -> Result<(), Failure> {
    if config_file::platform(paths) != Platform::Machine {
        let text = "unable to fetch k3s: this node did not boot from clusteros.img; put k3s into its PATH";
        return Err(Failure::configuration(text));
    }
    let mut keeper = Keeper::new(config_file::read(paths)?.unwrap_or_default().k3s_binary);
    let wanted = keeper.wanted().cloned();
    let mut host = Host { paths, store: Store::new(paths), wanted, began: Instant::now(), listening: None };
    host.store.remove_damaged(host.wanted.as_ref().map(|binary| binary.sha256));
    loop {
        let document = Document::read(paths).ok().flatten();
        let facts = host.facts(document.as_ref());
        let is_served = facts.stored.is_empty() || host.serve(document.as_ref())?;
        let action = match keeper.next(&facts) {
            Action::Wait(seconds) if !is_served => Action::Wait(seconds.min(MESH_POLL_SECS)),
            action => action,
        };
        appliance_status::publish(paths, &Kind::K3sBinary, Vec::from_iter(keeper.problem(&facts)));
        if action == Action::Exit {
            return Ok(());
        }
        let result = host.perform(action);
        keeper.record(action, result, host.began.elapsed().as_secs());
    }
}

/// The machine, as the state machine sees and changes it.
struct Host<'a> {
    paths: &'a Paths,
    store: Store,
    wanted: Option<Binary>,
    began: Instant,
    /// The address and the index of the interface to which the server is bound.
    listening: Option<(Ipv4Addr, u32)>,
}

impl Host<'_> {
    fn path(&self, path: &str) -> PathBuf {
        self.paths.resolve(Path::new(path))
    }

    /// Loads the configuration for one action.
    fn config(&self) -> Result<Config, Fault> {
        config_file::load(self.paths).map_err(|failure| Fault::Unavailable(failure.text))
    }

    fn facts(&self, document: Option<&Document>) -> Facts {
        Facts {
            now: self.began.elapsed().as_secs(),
            stored: self.store.list(),
            selected: self.store.selected(),
            has_program: self.store.has_program(),
            has_tools: self.path(TOOL).exists(),
            has_run: self.paths.k3s_address().exists(),
            service: match supervisor::state("k3s") {
                Some(ActiveState::Active) => Service::Up,
                Some(ActiveState::Inactive | ActiveState::Failed | ActiveState::NotFound) => Service::Down,
                _ => Service::Starting,
            },
            is_confirmed: is_confirmed(self.paths, self.wanted.as_ref()),
            must_restart: self.path(MUST_RESTART).exists(),
            must_uncordon: self.path(MUST_UNCORDON).exists(),
            peers: document.into_iter().flat_map(peer_clocks::reachable).map(|(_, address)| address).collect(),
        }
    }

    /// Starts the server once the mesh is up, and returns whether it runs. Fails if its socket has become useless.
    fn serve(&mut self, document: Option<&Document>) -> Result<bool, Failure> {
        let Some(own) = document.map(|document| &document.own) else { return Ok(self.listening.is_some()) };
        let Ok(index) = nix::net::if_::if_nametoindex(own.interface.as_str()) else { return Ok(false) };
        if self.listening.is_none() && sharing::serve(self.paths, &self.store, own.address, &own.interface).is_ok() {
            self.listening = Some((own.address, index));
        }
        if self.listening.is_some_and(|bound| bound != (own.address, index)) {
            return Err(Failure::internal(format!("unable to serve k3s: {} has changed; trying again", own.interface)));
        }
        Ok(self.listening.is_some())
    }

    fn perform(&self, action: Action) -> Result<(), Fault> {
        let unwritable = |error| self.store.unwritable(&error);
        let mark = |path| files::replace(&self.path(path), "", false, Location::Run).map_err(unwritable);
        let unmark = |path| fs::remove_file(self.path(path)).map_err(unwritable);
        match action {
            Action::Remove(binary) => fs::remove_file(self.store.path(binary)).map_err(unwritable),
            Action::Fetch(origin) => self.wanted.iter().try_for_each(|wanted| self.receive(wanted, origin)),
            Action::Drain => {
                // A node that the owner has drained stays so.
                if !self.paths.k3s_drained().exists() {
                    mark(MUST_UNCORDON)?;
                }
                let outcome =
                    drain_for_upgrade(self.paths, &self.config()?, DRAIN_TIMEOUT).map_err(Fault::Unavailable)?;
                info!("{}", outcome.as_deref().unwrap_or("there is nothing to drain"));
                Ok(())
            }
            Action::Select(binary) => {
                self.store.record(binary).map_err(unwritable)?;
                mark(MUST_RESTART)?;
                self.store.link(binary).map_err(unwritable)
            }
            Action::Restart => {
                info!("starting the new k3s");
                let restarted = restart().map_err(|cause| format!("{cause}; run 'initctl reload', or reboot"));
                restarted.map_err(Fault::Unavailable).and_then(|()| unmark(MUST_RESTART))
            }
            // The owner drains a node by stopping that unit.
            Action::Uncordon if supervisor::is_inactive("k3s-node") => unmark(MUST_UNCORDON),
            Action::Uncordon => {
                uncordon(self.paths, &self.config()?).map_err(|failure| Fault::Unavailable(failure.text))?;
                unmark(MUST_UNCORDON)
            }
            Action::Wait(seconds) => {
                std::thread::sleep(Duration::from_secs(seconds));
                Ok(())
            }
            Action::Exit => Ok(()),
        }
    }

    fn receive(&self, wanted: &Binary, origin: Origin) -> Result<(), Fault> {
        let (name, stream) = match (origin, &wanted.source) {
            (Origin::Peer(peer), _) => {
                (format!("the peer {peer}"), sharing::ask(self.paths, &self.config()?, peer, wanted.sha256))
            }
            (_, source @ Source::Url(url)) => (source.to_string(), http::open_url(self.paths, url, Route::Environment)),
            (_, source @ Source::File(path)) => (source.to_string(), open_file(&self.path(path))),
            (_, source @ Source::Partition(name)) => (source.to_string(), open_on_partition(name)),
        };
        let version = self.store.receive(stream.map_err(Fault::Unavailable)?, wanted.sha256)?;
        info!("stored k3s {version} from {name}");
        Ok(())
    }
}

/// Restarts k3s unless the owner has stopped it. A reload starts the units that were skipped for lack of the program.
fn restart() -> Result<(), String> {
    let restarted = match supervisor::state("k3s") {
        Some(ActiveState::Failed) => supervisor::restart("k3s"),
        Some(ActiveState::Inactive) => {
            return supervisor::reload_table().map_err(|cause| format!("the unit table cannot be reloaded: {cause}"));
        }
        _ => supervisor::try_restart("k3s"),
    };
    restarted.map_err(|cause| cause.to_string())
}

fn unreadable(cause: &str) -> String {
    format!("{cause}; copy the file there, or correct {KEY}")
}

fn open_file(path: &Path) -> Result<Stream, String> {
    let failed = |error| unreadable(&reason(&error));
    // A device or a FIFO might never end.
    let metadata = fs::metadata(path).map_err(failed)?;
    let mut file =
        if metadata.is_file() { File::open(path).map_err(failed)? } else { Err(unreadable("it is no file"))? };
    Ok(Stream { total: Some(metadata.len()), read: Box::new(move |buffer| file.read(buffer).map_err(failed)) })
}

/// Reads a file of the partition `config`, which only `applianced` mounts. That partition is small.
fn open_on_partition(name: &str) -> Result<Stream, String> {
    let mut command = Command::new("/usr/bin/applianced");
    let output = command.args(["config", "read", name]).stdin(Stdio::null()).stderr(Stdio::inherit()).output();
    let output = output.ok().filter(|output| output.status.success());
    let content = output.ok_or_else(|| unreadable("it is missing or unreadable"))?.stdout;
    let (total, mut content) = (Some(content.len() as u64), std::io::Cursor::new(content));
    Ok(Stream { total, read: Box::new(move |buffer| content.read(buffer).map_err(|error| reason(&error))) })
}
