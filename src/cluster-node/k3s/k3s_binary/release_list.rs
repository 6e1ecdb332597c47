//! Gathers the facts for the [choice](upkeep::k3s_binary::choice) of a k3s from the list of the image.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use super::store::Store;
use crate::installation::{enabled_role, program};
use crate::{lease, transition};
use base::Time;
use config::k3s_binary::{Checksum, K3sBinary};
use config::{Config, NodeYaml, Platform};
use findings::Finding;
use k3s_policy::Role;
use k3s_policy::version::Version;
use k3s_policy::version_report::VersionReport;
use network::report::Document;
use node::machine::image::RunningImage;
use node::machine::{appliance_status, config_state, soak_state};
use node::state::stored::{K3S_FAILED, K3S_TRIAL};
use node::state::{config_file, node_restore};
use node::supervisor;
use node::{Paths, clock};
use upkeep::k3s_binary::ARCHITECTURE;
use upkeep::k3s_binary::choice::{self, Choice, Founding, Member, Situation};
use upkeep::k3s_binary::releases::{self, Releases};
use upkeep::k3s_binary::trial::{Phase, Trial};
use upkeep::lease::Reason;
use upkeep::upgrade::soak::Stage;

/// A machine without a peer looks for a cluster for this long after its boot, before it takes the list's default
/// release.
const SEARCH_PERIOD: Duration = Duration::from_secs(60);

/// Asks all nodes, and returns the answers by name.
pub type AskMembers = fn(&Paths) -> BTreeMap<String, VersionReport>;

fn read(paths: &Paths) -> Option<Releases> {
    Releases::parse(&std::fs::read(paths.resolve(Path::new(releases::PATH))).ok()?, ARCHITECTURE)
}

/// Whether the image has a list.
pub(crate) fn has_list(paths: &Paths) -> bool {
    read(paths).is_some()
}

/// Whether a container has a k3s that was not fetched.
pub(super) fn has_own_k3s(paths: &Paths) -> bool {
    program().is_some() && Store::new(paths).selected().is_none()
}

/// The list, if it chooses the k3s of a node with this node.yaml.
pub(super) fn applicable(paths: &Paths, file: &NodeYaml) -> Option<Releases> {
    let releases = read(paths)?;
    if file.k3s_binary != K3sBinary::Unnamed {
        return None;
    }

    let has_own = match paths.platform() {
        Platform::Machine => Store::new(paths).has_built_in(),
        Platform::Container => has_own_k3s(paths),
    };
    if has_own { None } else { Some(releases) }
}

/// The running and the failed version of k3s, as this node reports them to the others; `None` without k3s.
pub fn version_report(paths: &Paths, config: &Config) -> Option<VersionReport> {
    enabled_role(config)?;
    let version = transition::record(paths).and_then(|setup| setup.version);

    // A failed trial is forgotten when this machine gets a new list, while other machines may still have the old list.
    // So the failed release is also stored by itself.
    let is_newer = |failed: &Version| version.is_none_or(|running| *failed > running);
    let earlier = K3S_FAILED.intact(paths).flatten().filter(is_newer);
    Some(VersionReport { version, failed: failed_trial(paths).or(earlier) })
}

fn failed_trial(paths: &Paths) -> Option<Version> {
    let trial = K3S_TRIAL.intact(paths).flatten().filter(|trial| trial.phase != Phase::Running)?;
    read(paths)?.version_of(trial.binary)
}

/// Stores the release of the last trial permanently, if that release is in the list and has failed.
pub(super) fn record_failure(paths: &Paths) -> std::io::Result<()> {
    let Some(failed) = failed_trial(paths) else { return Ok(()) };
    K3S_FAILED.write(paths, &Some(failed))
}

/// The warning about a k3s that gets no more patches.
pub fn version_findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    Vec::from_iter(config.and_then(|config| end_of_patches(paths, config)))
}

fn end_of_patches(paths: &Paths, config: &Config) -> Option<Finding> {
    let running = version_report(paths, config)?.version?;
    let releases = read(paths)?;
    let file = config_file::read_or_warn(paths)?;
    releases.end_of_patches(running, applicable(paths, &file).is_some())
}

/// Whether k3s is up. A patch release waits for that, because a k3s that is down would be replaced without a trial.
fn is_k3s_up() -> bool {
    supervisor::is_active("k3s")
}

/// Makes the choices of one run of the unit.
pub(super) struct Chooser<'a> {
    paths: &'a Paths,
    releases: Releases,
    /// The configuration at the start of the unit. A change of `k3s_version` restarts the unit. A change of the role
    /// does not, so [`Chooser::update`] reloads the role.
    config: Config,
    ask: AskMembers,
    began: Instant,
    /// A cache of the versions of stored binaries, since finding a version executes the binary.
    versions: BTreeMap<Checksum, Version>,
    /// The last choice.
    pub choice: Choice,
}

impl<'a> Chooser<'a> {
    /// `None` unless the list is [`applicable`].
    pub fn new(paths: &'a Paths, file: NodeYaml, ask: AskMembers) -> Option<Chooser<'a>> {
        let releases = applicable(paths, &file)?;
        Some(Chooser {
            paths,
            releases,
            config: file.config,
            ask,
            began: Instant::now(),
            versions: BTreeMap::new(),
            choice: Choice::Stay,
        })
    }

    /// Gathers the facts again, and sets `choice`.
    pub fn update(&mut self, store: &Store, trial: Option<&Trial>) {
        if let Some(Config { discovery, roles, .. }) = config_file::or_warn(config_file::load(self.paths)) {
            self.config.discovery = discovery;
            self.config.roles.k3s = roles.k3s;
            self.config.roles.enabled = roles.enabled;
        }

        let selected = store.selected();
        let binary_before_trial = match trial {
            Some(trial) if selected == Some(trial.binary) => trial.previous,
            _ => None,
        };
        let own = binary_before_trial.or(selected).and_then(|binary| self.version(store, binary));
        // A busy machine may fail to execute the selected binary for its version. It keeps its last choice, and must
        // not count as a machine without k3s.
        if own.is_none() && selected.is_some() && binary_before_trial.is_none() {
            return;
        }

        let discovery = &self.config.discovery;
        // In a container, the time since the boot is the host's.
        let is_machine = self.paths.is_machine();
        let search_time = if is_machine { clock::uptime().since(Time::ZERO) } else { self.began.elapsed() };
        let has_searched = search_time >= SEARCH_PERIOD || self.peers().iter().any(|peer| peer.connected);
        let founding = match (discovery.bootstrap == Some(true) || discovery.expect.is_some(), has_searched) {
            (false, _) => Founding::Never,
            (true, false) => Founding::AfterSearch,
            (true, true) => Founding::Now,
        };

        let recorded = transition::record(self.paths).and_then(|setup| setup.version);
        let situation = Situation {
            pinned: self.config.k3s_minor(),
            own,
            former: recorded.or_else(|| node_restore::FILE.intact(self.paths)?.k3s),
            tried: trial.map(|trial| trial.binary),
            chosen: self.choice.release().map(|release| release.binary.sha256),
            is_server: self.is_server(),
            founding,
            is_calm: self.is_calm(),
        };
        self.choice = choice::choose(&self.releases, situation, || self.members());
    }

    /// Why the chosen patch release must wait now.
    pub fn hold(&self) -> Option<String> {
        let Choice::Patch(release) = &self.choice else { return None };
        if !is_k3s_up() {
            return Some("k3s is not up here".to_owned());
        }
        choice::hold(release.version, self.is_server(), &self.members())
    }

    fn version(&mut self, store: &Store, binary: Checksum) -> Option<Version> {
        let known = self.releases.version_of(binary).or_else(|| self.versions.get(&binary).copied());
        let version = known.or_else(|| store.version(Some(binary)).ok())?;
        self.versions.insert(binary, version);
        Some(version)
    }

    fn is_server(&self) -> bool {
        enabled_role(&self.config) == Some(Role::Server)
    }

    /// Whether k3s is up, and no other change is on trial or holds the maintenance lease.
    fn is_calm(&self) -> bool {
        (self.paths.platform() == Platform::Container || self.has_no_trial())
            && is_k3s_up()
            && lease::reasons(self.paths).iter().all(|reason| *reason == Reason::K3sBinary)
    }

    /// Whether the image has passed its trial boot and its soak, and no change of the settings is on trial.
    fn has_no_trial(&self) -> bool {
        let running = RunningImage::read(self.paths).map(|image| image.version);
        let soak = soak_state::FILE.intact(self.paths).map(|record| record.soak);
        let is_unproven = soak.is_some_and(|soak| soak.stage != Stage::Passed && Some(soak.version) == running);

        !is_unproven
            && appliance_status::read(self.paths).is_some_and(|status| !status.may_roll_back())
            && config_state::peek(self.paths).is_ok_and(|state| state.tries_nothing())
    }

    fn peers(&self) -> Vec<network::report::Peer> {
        let peers = Document::read(self.paths).ok().flatten().map(|report| report.peers).unwrap_or_default();
        peers.into_iter().filter(|peer| peer.verified).collect()
    }

    fn members(&self) -> Vec<Member> {
        let mut answers = (self.ask)(self.paths);
        self.peers()
            .into_iter()
            .map(|peer| Member {
                is_server: peer.k3s.as_deref() == Some(Role::Server.word()),
                is_alive: peer.status == cluster::Status::Alive.word(),
                report: answers.remove(&peer.name),
                name: peer.name,
            })
            .collect()
    }
}
