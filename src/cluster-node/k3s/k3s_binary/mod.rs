//! `node-agent k3s --fetch`, the unit `k3s-binary`: fetches the k3s that node.yaml names or the image lists,
//! tries it, and serves it to peers. [`upkeep::k3s_binary`] decides.

// This runs on a machine before PID 1, where a panic would end the boot.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::exit, clippy::expect_used, clippy::unwrap_used))]

pub(crate) mod judgement;
mod release_list;
mod sharing;
mod store;

use std::fs::{self, File};
use std::io::Read;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use log::{info, warn};
use serde::{Deserialize, Serialize};

use crate::drain::own::{drain_for_upgrade, uncordon};
use crate::installation::program;
use crate::trial_checks::{self, RunChecks};
use crate::{container_problem, lease};
use base::Context;
use base::logging::reason;
use config::k3s_binary::{Binary, Checksum, K3sBinary, KEY, Source};
use config::{Config, NodeYaml, Platform};
use findings::Kind;
use judgement::judge_binary;
use network::probe::peer_clocks;
use network::report::Document;
use node::files::json::JsonFile;
use node::files::{self, Location};
use node::http::{self, Route, Stream};
use node::machine::{appliance_status, config_state};
use node::state::config_file;
use node::state::stored::K3S_TRIAL;
use node::supervisor::ActiveState;
use node::{Failure, Paths, supervisor};
use release_list::Chooser;
pub(crate) use release_list::has_list;
pub use release_list::{AskMembers, version_findings, version_report};
use store::Store;
use upkeep::k3s_binary::supply::{Demand, Supply};
use upkeep::k3s_binary::{self, ARCHITECTURE, Action, Facts, Fault, Keeper, Origin, Service, Switch};
use upkeep::lease::{Reason, Urgency};
use upkeep::settings::change::Proof;
use upkeep::upgrade::coordinator::DRAIN_TIMEOUT;

/// Flag files for [`Facts`]. They are volatile, because a reboot restarts k3s and uncordons the node anyway.
const MUST_RESTART: &str = "/run/appliance/k3s-must-restart";
const MUST_UNCORDON: &str = "/run/appliance/k3s-must-uncordon";
/// How often the unit checks whether the mesh has come up, so that it can start its HTTP server.
const MESH_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A program that only an image with the tools for k3s has.
const CONNTRACK: &str = "/usr/bin/conntrack";
/// The interval between two choices from the list.
const CHOICE_INTERVAL: Duration = Duration::from_secs(55);
const CHOICE_INTERVAL_WITHOUT_K3S: Duration = Duration::from_secs(5);
/// The request that the unit works on, and its progress.
const REPORT: JsonFile<(Request, Switch)> =
    JsonFile::volatile(|paths| paths.resolve(Path::new("/run/appliance/k3s-switch.json")));

/// What a node.yaml asks for.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
struct Request {
    binary: Option<Checksum>,
    /// `k3s_version`, unless a binary overrides it.
    minor: Option<u32>,
}

impl Request {
    fn of(file: &NodeYaml) -> Request {
        let binary = file.k3s_binary.of(ARCHITECTURE).map(|binary| binary.sha256);
        let minor = if binary.is_some() { None } else { file.config.k3s_minor() };
        Request { binary, minor }
    }
}

/// Links the stored binary that is to run, before PID 1 looks for the program `k3s`. If the binary is missing, the unit
/// `k3s-binary` reports that later.
pub fn select_at_boot(paths: &Paths, file: &NodeYaml) {
    let store = Store::new(paths);
    let stored = store.list();
    let last = store.last_selected();
    // A binary that is on trial stays selected. Only the unit may end a trial, because the image's k3s may be too old
    // for the data by now.
    let binary = match K3S_TRIAL.intact(paths).flatten() {
        Some(trial) if last == Some(trial.binary) && stored.contains(&trial.binary) => Some(trial.binary),
        _ => k3s_binary::select_at_boot(&file.k3s_binary, &stored, last, store.has_program()),
    };

    // A full disk must not keep the selected k3s from running. The next boot selects again.
    drop(store.record(binary));
    if binary.is_some() {
        store.remove_unpacked();
        // The unit sees a missing link, and selects the binary again.
        drop(store.link(binary));
    }
}

/// What this machine needs of an image to keep its Kubernetes.
pub fn demand(paths: &Paths) -> Demand {
    let file = config_file::read_or_warn(paths).unwrap_or_default();
    Demand {
        is_in_use: file.config.is_k3s_enabled() && paths.k3s_address().exists(),
        has_own_program: file.k3s_binary.of(ARCHITECTURE).is_some() || Store::new(paths).selected().is_some(),
    }
}

/// What the running image has of k3s. A selected binary counts as part of the image, since its link has replaced the
/// image's program.
pub fn supply(paths: &Paths) -> Supply {
    match (paths.resolve(Path::new(CONNTRACK)).exists(), Store::new(paths).has_program()) {
        (false, _) => Supply::Nothing,
        (true, false) => Supply::Tools,
        (true, true) => Supply::Program,
    }
}

/// Whether the owner has confirmed the request, here or on another machine.
fn is_confirmed(paths: &Paths, request: Request) -> bool {
    // A cluster.yaml that is on trial counts, unless that trial still waits for the owner's confirmation.
    let layer = config_state::peek(paths).ok().and_then(|state| match state.shared_trial() {
        Some(trial) if trial.proof != Proof::Owner => Some(trial.layer.clone()),
        _ => state.shared().cloned(),
    });

    let Ok(Some(content)) = files::read_bytes(&paths.last_good_node_yaml()) else { return true };
    let confirmed = NodeYaml::parse(&config::shared_config::effective(&content, layer.as_ref()));
    Request::of(&confirmed) == request
}

/// The progress of the switch to the binary that the active node.yaml names.
pub fn switch(paths: &Paths) -> Switch {
    let runs_k3s = appliance_status::read(paths).is_some_and(|status| status.runs_k3s);
    if !runs_k3s || supply(paths) == Supply::Nothing {
        return Switch::Done;
    }

    let wanted = Request::of(&config_file::read_or_warn(paths).unwrap_or_default());
    let reported = REPORT.intact(paths).filter(|(request, _)| *request == wanted).map(|(_, switch)| switch);
    match reported {
        Some(switch) if switch != Switch::Running => switch,
        _ if !is_unit_off() => Switch::Running,
        None if wanted == Request::default() => Switch::Done,
        None if wanted.binary.is_some() && wanted.binary == Store::new(paths).selected() => Switch::Done,
        _ => Switch::Postponed("the unit k3s-binary does not run; type: initctl start k3s-binary".to_owned()),
    }
}

fn is_unit_off() -> bool {
    matches!(supervisor::state("k3s-binary"), Some(ActiveState::Inactive | ActiveState::Failed | ActiveState::NotFound))
}

/// Identifies the program `k3s`, as far as the image decides it.
pub fn fingerprint(paths: &Paths) -> String {
    Store::new(paths).built_in().map_or_else(|| "not in the image".to_owned(), |checksum| checksum.to_string())
}

/// Whether the program `k3s` is known to have the minor version that this node's data last ran with.
pub fn has_minor_of_data(paths: &Paths) -> bool {
    let last = node::state::stored::K3S_SETUP.intact(paths).and_then(|setup| setup.version);
    let Some(last) = last else { return false };
    Store::new(paths).running_version().is_some_and(|own| own.minor == last.minor)
}

/// Runs the unit `k3s-binary`. A change of the k3s that node.yaml names restarts the unit.
pub fn fetch(paths: &Paths, run_checks: RunChecks, ask: AskMembers) -> Result<(), Failure> {
    let is_machine = paths.is_machine();
    let file = config_file::read(paths)?.unwrap_or_default();
    if !is_machine && !prepare_container(paths, &file)? {
        return Ok(());
    }

    let mut keeper = Keeper::resume(file.k3s_binary.clone(), K3S_TRIAL.intact(paths).flatten());
    let mut host = Host {
        paths,
        store: Store::new(paths),
        request: Request::of(&file),
        wanted: keeper.wanted().cloned(),
        chooser: Chooser::new(paths, file, ask),
        chosen_at: None,
        began: Instant::now(),
        listening: None,
        run_checks,
    };
    let to_verify = if host.chooser.is_some() { host.store.selected() } else { host.request.binary };
    host.store.remove_damaged(to_verify);

    loop {
        let document = Document::read(paths).ok().flatten();
        let facts = host.facts(document.as_ref());
        host.choose_release(&mut keeper, &facts);

        let is_serving = !facts.stored.is_empty() && host.serve(document.as_ref())?;
        let waits_for_mesh = !facts.stored.is_empty() && !is_serving;
        let action = match keeper.next(&facts) {
            Action::Wait(pause) if waits_for_mesh => Action::Wait(pause.min(MESH_POLL_INTERVAL)),
            Action::Exit if host.chooser.is_some() => Action::Wait(MESH_POLL_INTERVAL),
            action => action,
        };

        let (problem, switch) = match host.chooser.as_ref().map(|chooser| &chooser.choice) {
            Some(choice) => (keeper.listed_problem(&facts, choice), keeper.listed_switch(&facts, choice)),
            None => (keeper.problem(&facts), keeper.switch(&facts)),
        };
        if is_machine {
            appliance_status::publish(paths, &Kind::K3sBinary, Vec::from_iter(problem));
        } else {
            container_problem::publish(paths, problem);
        }
        host.report(switch);

        if action == Action::Exit {
            return Ok(());
        }
        let result = host.perform(action, &mut keeper);
        keeper.record(action, result, host.elapsed());
    }
}

/// Selects the stored binary in a container, as the boot does on a machine. Returns false if the owner has installed a
/// k3s in the container.
fn prepare_container(paths: &Paths, file: &NodeYaml) -> Result<bool, Failure> {
    if !has_list(paths) {
        let text = "unable to fetch k3s: this node did not boot from clusteros.img, and has no list of k3s's releases; \
                    put k3s into its PATH";
        return Err(Failure::configuration(text));
    }
    if program().is_none() {
        select_at_boot(paths, file);
        if program().is_some() {
            restart().map_err(|cause| Failure::internal(format!("unable to start the stored k3s: {cause}")))?;
        }
    }
    Ok(!release_list::has_own_k3s(paths))
}

/// The machine, as the state machine sees and changes it.
struct Host<'a> {
    paths: &'a Paths,
    store: Store,
    request: Request,
    wanted: Option<Binary>,
    /// `None` unless the list of the image chooses the binary.
    chooser: Option<Chooser<'a>>,
    chosen_at: Option<Instant>,
    began: Instant,
    run_checks: RunChecks,
    /// The address and the index of the interface to which the server is bound.
    listening: Option<(Ipv4Addr, u32)>,
}

impl Host<'_> {
    fn path(&self, path: &str) -> PathBuf {
        self.paths.resolve(Path::new(path))
    }

    /// How long the unit has run, in whole seconds.
    fn elapsed(&self) -> Duration {
        Duration::from_secs(self.began.elapsed().as_secs())
    }

    /// Chooses a release from the list if that is due. If the wanted binary has changed, replaces `keeper` by a state
    /// machine for the new binary.
    fn choose_release(&mut self, keeper: &mut Keeper, facts: &Facts) {
        let interval = if facts.has_program { CHOICE_INTERVAL } else { CHOICE_INTERVAL_WITHOUT_K3S };
        // A new choice must not interrupt a switch that is under way.
        let is_due = self.chosen_at.is_none_or(|chosen_at| chosen_at.elapsed() >= interval && keeper.is_at_rest(facts));
        if !is_due {
            return;
        }

        let Some(chooser) = &mut self.chooser else { return };
        chooser.update(&self.store, keeper.trial());
        self.chosen_at = Some(Instant::now());

        let wanted = chooser.choice.release().map(|release| release.binary.clone());
        if wanted != self.wanted {
            let setting = wanted.clone().map_or(K3sBinary::Unnamed, K3sBinary::Any);
            *keeper = Keeper::resume(setting, keeper.trial().cloned());
            self.wanted = wanted;
        }
    }

    /// Fails if a patch release has to wait for another machine, or has failed there.
    fn require_turn(&self) -> Result<(), Fault> {
        match self.chooser.as_ref().and_then(Chooser::hold) {
            Some(cause) => Err(Fault::Unavailable(cause)),
            None => Ok(()),
        }
    }

    /// Loads the configuration for one action.
    fn config(&self) -> Result<Config, Fault> {
        config_file::load(self.paths).map_err(|failure| Fault::Unavailable(failure.text))
    }

    fn facts(&self, document: Option<&Document>) -> Facts {
        let units = supervisor::units();
        let unit = units.iter().find(|unit| unit.name == "k3s");
        Facts {
            elapsed: self.elapsed(),
            stored: self.store.list(),
            selected: self.store.selected(),
            has_program: self.store.has_program(),
            has_tools: self.path(CONNTRACK).exists() || self.paths.platform() == Platform::Container,
            has_run: self.paths.k3s_address().exists(),
            service: match supervisor::state("k3s") {
                Some(ActiveState::Active) => Service::Up,
                Some(ActiveState::Inactive | ActiveState::Failed | ActiveState::NotFound) => Service::Down,
                _ => Service::Starting,
            },
            starts: unit.map_or(0, |unit| unit.restarts),
            keeps_restarting: unit.and_then(|it| findings::unit::finding(it, node::clock::clocks().unix())).is_some(),
            is_confirmed: is_confirmed(self.paths, self.request),
            must_restart: self.path(MUST_RESTART).exists(),
            must_uncordon: self.path(MUST_UNCORDON).exists(),
            peers: document.into_iter().flat_map(peer_clocks::reachable).map(|(_, address)| address).collect(),
        }
    }

    /// Starts the HTTP server once the mesh is up, and returns whether it runs. Fails if the mesh's address or
    /// interface has changed since the server was bound.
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

    fn report(&self, switch: Switch) {
        let report = (self.request, switch);
        if REPORT.intact(self.paths).as_ref() != Some(&report) {
            // After a failure, the next step writes it again.
            drop(REPORT.write(self.paths, &report));
        }
    }

    fn judge(&self, binary: Option<Checksum>) -> Result<(), Fault> {
        judge_binary(self.paths, &self.config()?, self.store.version(binary)?)
    }

    fn perform(&self, action: Action, keeper: &mut Keeper) -> Result<(), Fault> {
        let unwritable = |error| self.store.unwritable(&error);
        let set_flag = |path| files::replace(&self.path(path), "", false, Location::Run).map_err(unwritable);
        let clear_flag = |path| fs::remove_file(self.path(path)).map_err(unwritable);
        match action {
            Action::Remove(binary) => fs::remove_file(self.store.path(binary)).map_err(unwritable),
            Action::Fetch(origin) => match &self.wanted {
                Some(wanted) => self.receive(wanted, origin),
                None => Ok(()),
            },
            Action::Judge(binary) => {
                self.require_turn()?;
                self.judge(Some(binary))
            }
            Action::TakeLease => {
                let grant = lease::take(self.paths, &self.config()?, Reason::K3sBinary, Urgency::Owner)
                    .map_err(|obstacle| Fault::Unavailable(obstacle.to_string()))?;
                // The release may have failed on the machine that has had the lease until now.
                if let Err(fault) = self.require_turn() {
                    lease::release(self.paths, Reason::K3sBinary);
                    return Err(fault);
                }
                if grant.stops_api {
                    warn!("the cluster has no spare server, so the API of Kubernetes stops while k3s restarts");
                }
                Ok(())
            }
            Action::ReleaseLease => {
                trial_checks::end(self.paths);
                lease::release(self.paths, Reason::K3sBinary);
                Ok(())
            }
            Action::NoteChecks => {
                keeper.noted(&trial_checks::before_restart(self.paths, self.run_checks));
                Ok(())
            }
            Action::RepeatChecks => {
                let results = (self.run_checks)(self.paths, keeper.trial().map(|trial| &trial.before));
                keeper.checked(&results, self.elapsed());
                Ok(())
            }
            Action::StoreTrial => {
                K3S_TRIAL.write(self.paths, &keeper.trial().cloned()).map_err(unwritable)?;
                release_list::record_failure(self.paths).map_err(unwritable)
            }
            Action::GoBack(previous) => {
                self.judge(previous)?;
                // A failed write is ignored, so that a full disk does not keep the failed k3s running. After a reboot
                // the stored trial leads here again.
                drop(self.store.record(previous));
                set_flag(MUST_RESTART)?;
                self.store.link(previous).map_err(unwritable)
            }
            Action::Drain => {
                // A node that the owner has drained is not uncordoned afterwards.
                if !self.paths.k3s_drained().exists() {
                    set_flag(MUST_UNCORDON)?;
                }
                let outcome = drain_for_upgrade(self.paths, &self.config()?, DRAIN_TIMEOUT)
                    .map_err(|cause| Fault::Unavailable(cause.into()))?;
                info!("{}", outcome.as_deref().unwrap_or("there is nothing to drain"));
                Ok(())
            }
            Action::Select(binary) => {
                self.store.record(Some(binary)).map_err(unwritable)?;
                set_flag(MUST_RESTART)?;
                self.store.link(Some(binary)).map_err(unwritable)
            }
            Action::Restart => {
                info!("starting the selected k3s");
                restart().map_err(|cause| Fault::Unavailable(format!("{cause}; run 'initctl reload', or reboot")))?;
                clear_flag(MUST_RESTART)
            }
            // The owner has drained the node by stopping the unit k3s-node, so the node stays cordoned.
            Action::Uncordon if supervisor::is_inactive("k3s-node") => clear_flag(MUST_UNCORDON),
            Action::Uncordon => {
                uncordon(self.paths, &self.config()?).map_err(|failure| Fault::Unavailable(failure.text))?;
                clear_flag(MUST_UNCORDON)
            }
            Action::Wait(pause) => {
                std::thread::sleep(pause);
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
        let version = self.store.receive(stream.map_err(|cause| Fault::Unavailable(cause.into()))?, wanted.sha256)?;
        info!("stored k3s {version} from {name}");
        Ok(())
    }
}

/// Restarts k3s unless the owner has stopped it. A reload starts the units that were skipped for lack of the program.
fn restart() -> base::Result<()> {
    let reload = || supervisor::reload_table().context("the unit table cannot be reloaded");
    match supervisor::state("k3s") {
        Some(ActiveState::Failed) => supervisor::restart("k3s").map_err(base::Error::new),
        Some(ActiveState::Inactive) => reload(),
        Some(_) => supervisor::try_restart("k3s").map_err(base::Error::new),
        // A query waits less long for a busy PID 1 than a request does. So k3s may be running, or skipped.
        None => supervisor::try_restart("k3s").map_err(base::Error::new).and_then(|()| reload()),
    }
}

fn unreadable(cause: &str) -> base::Error {
    format!("{cause}; copy the file there, or correct {KEY}").into()
}

fn open_file(path: &Path) -> base::Result<Stream> {
    let failed = |error| unreadable(&reason(&error));
    // A device or a FIFO might never end.
    let metadata = fs::metadata(path).map_err(failed)?;
    if !metadata.is_file() {
        return Err(unreadable("it is no file"));
    }

    let mut file = File::open(path).map_err(failed)?;
    Ok(Stream { total: Some(metadata.len()), read: Box::new(move |buffer| file.read(buffer).map_err(failed)) })
}

/// Reads a file of the partition `config`, which only `applianced` mounts. That partition is small.
fn open_on_partition(name: &str) -> base::Result<Stream> {
    let mut command = Command::new("/usr/bin/applianced");
    let output = command.args(["config", "read", name]).stdin(Stdio::null()).stderr(Stdio::inherit()).output();
    let content = match output {
        Ok(output) if output.status.success() => output.stdout,
        _ => return Err(unreadable("it is missing or unreadable")),
    };

    let total = Some(content.len() as u64);
    let mut content = std::io::Cursor::new(content);
    Ok(Stream { total, read: Box::new(move |buffer| content.read(buffer).map_err(|error| reason(&error).into())) })
}
