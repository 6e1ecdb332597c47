//! The state of one machine, grouped by what it survives: a power cut, a restart of the agent, or neither.

use clusteros_init::cluster::alerts::journal::Stored;
use clusteros_init::cluster::alerts::machine::Alerts;
use clusteros_init::cluster::alerts::message::Health;
use clusteros_init::cluster::alerts::smart::FailingDisks;
use clusteros_init::cluster::alerts::view::Presence;
use clusteros_init::findings::boot::{Boot, Boots};
use clusteros_init::k3s_policy::renewal::Attempt;
use clusteros_init::k3s_policy::renewal::certificates::Certificates;
use clusteros_init::upkeep::judge::Judge;
use clusteros_init::upkeep::lease::Register;
use clusteros_init::upkeep::own_units::OwnUnits;
use clusteros_init::upkeep::settings::change::State;
use clusteros_init::upkeep::settings::shared_config::follower::Follower;
use clusteros_init::upkeep::settings::shared_config::history::History;
use clusteros_init::upkeep::settings::shared_config::link::Digest;
use clusteros_init::upkeep::settings::shared_config::view::View;
use clusteros_init::upkeep::upgrade::coordinator::{Action, Coordinator};
use clusteros_init::upkeep::upgrade::harm::{Harm, Streaks};
use clusteros_init::upkeep::upgrade::ledger::Ledger;
use clusteros_init::upkeep::upgrade::participant::Participant;
use clusteros_init::upkeep::upgrade::scheduler::{Scheduler, Settings};
use clusteros_init::upkeep::upgrade::soak::{Faults, Soak};
use clusteros_init::upkeep::upgrade::trial::Trial;
use clusteros_init::upkeep::upgrade::turn::Turn;
use clusteros_init::upkeep::upgrade::{Baseline, BootEntry, UpgradeStatus, Version};

use crate::audit::Cause;
use crate::binary;
use crate::calendar::{Defect, MACHINES};
use crate::configuration::Active;
use crate::kubernetes::Process;
use crate::release::Flaw;
use crate::script::Script;
use crate::workloads::Look;

pub const NAMES: [&str; MACHINES] = ["pc0", "pc1", "pc2", "pc3", "pc4", "pc5", "pc6", "pc7", "pc8", "pc9"];

pub fn index(name: &str) -> usize {
    name[2..].parse().expect("the name of a machine")
}

#[derive(Default)]
pub struct Machine {
    pub own_units: OwnUnits,
    pub is_server: bool,
    pub has_power: bool,
    /// Whether its last shutdown was orderly.
    pub has_left: bool,
    /// Whether it or its k3s restarts for a good image, a configuration or a certificate. That is no fault.
    pub is_restarting: bool,
    /// The number of causes of each [`Defect`].
    pub defects: [u8; Defect::BlockedPort as usize + 1],
    /// The image that it has last booted, and the flaw that this image shows now.
    pub image: Option<Version>,
    pub flaw: Option<Flaw>,
    pub script: Script,
    pub disk: Disk,
    pub system: Option<System>,
    pub agent: Option<Agent>,
}

/// What outlasts a power cut.
#[derive(Default)]
pub struct Disk {
    pub is_failing: bool,
    pub is_dead: bool,
    pub entries: Vec<BootEntry>,
    /// The image that has failed its soak. It boots again if the previous one fails its trial.
    pub fallback: Option<Version>,
    pub soak: Option<Soak>,
    pub harm: Option<Harm>,
    /// The release that has spoilt the data of the owner's service.
    pub spoilt_by: Option<Version>,
    pub node_yaml: Vec<u8>,
    pub k3s: binary::Store,
    pub baseline: Option<Baseline>,
    pub ledger: Ledger,
    pub has_untold_rollback: bool,
    pub scheduler: Scheduler,
    pub runs: Vec<String>,
    pub history: History,
    pub journal: Option<Stored>,
    pub boots: Boots,
    pub smart: FailingDisks,
    pub certificates: Certificates,
    pub renewal: Option<Attempt>,
}

/// What outlasts a restart of `node-agent`.
pub struct System {
    pub booted: u64,
    pub version: Version,
    pub faults: Faults,
    pub streaks: Streaks,
    pub register: Register,
    pub status: UpgradeStatus,
    pub trial: Option<Box<Trial>>,
    pub config: State,
    pub config_view: View,
    pub active: Active,
    pub k3s: Process,
    pub binary: binary::Unit,
    pub must_restart: Option<Cause>,
    pub must_uncordon: bool,
    /// Whether the owner has stopped the service.
    pub is_service_stopped: bool,
    /// How its gossip shows each machine.
    pub members: [Presence; MACHINES],
}

/// The memory of `node-agent`.
pub struct Agent {
    pub alerts: Alerts,
    /// Its last answer to a poll, and the time of that.
    pub answer: Option<(u64, Health)>,
    pub look: Option<Look>,
    pub smart_checked: Option<u64>,
    pub follower: Follower,
    /// The version that each peer has named in its last poll, unless it has been silent since.
    pub named: [Option<Digest>; MACHINES],
    pub channel: Option<Settings>,
    /// The turn that it coordinates, under the rollout lock.
    pub rollout: Option<Rollout>,
    pub participant: Participant,
    /// The rollout and the version of its last install.
    pub install: Option<(String, Version)>,
    pub evidence: Judge,
    /// Whether it has found that no other machine has soaked its image.
    pub is_first: bool,
}

pub struct Rollout {
    pub run: String,
    pub turn: Turn,
    pub coordinator: Coordinator,
    pub action: Action,
}

impl System {
    pub fn boot(&self, now: u64) -> Boot {
        Boot { id: self.booted.to_string(), age: std::time::Duration::from_secs(now - self.booted) }
    }
}

impl Machine {
    pub fn system(&self) -> &System {
        self.system.as_ref().expect("a running machine")
    }

    pub fn system_mut(&mut self) -> &mut System {
        self.system.as_mut().expect("a running machine")
    }

    pub fn agent_mut(&mut self) -> &mut Agent {
        let (.., agent) = self.parts();
        agent
    }

    /// The parts of a machine that is running.
    pub fn running(&mut self) -> (&mut Disk, &mut System) {
        (&mut self.disk, self.system.as_mut().expect("a running machine"))
    }

    /// The parts of a machine whose agent runs.
    pub fn parts(&mut self) -> (&mut Disk, &mut System, &mut Agent) {
        (&mut self.disk, self.system.as_mut().expect("a running machine"), self.agent.as_mut().expect("an agent"))
    }
}
