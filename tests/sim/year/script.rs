//! The special behaviour that only a scene gives to a machine.

use clusteros_init::cluster::alerts::message::Health;
use clusteros_init::cluster::alerts::post::Outcome;
use clusteros_init::cluster::alerts::view::Settings;
use clusteros_init::upkeep::settings::shared_config::history::Chain;
use clusteros_init::upkeep::upgrade::Version;

#[derive(Default)]
pub struct Script {
    /// Replaces its findings.
    pub health: Option<Health>,
    /// Replaces its section `alerts`.
    pub settings: Option<Settings>,
    /// Replaces the result of its posts and heartbeats.
    pub outcome: Option<Outcome>,
    /// Replaces the release of its channel.
    pub offered: Option<Version>,
    /// Whether its posts never end.
    pub hangs: bool,
    pub is_removed: bool,
    pub is_ephemeral: bool,
    /// Whether it is too slow for the polls of alerts, and sends only its summary.
    pub ignores_polls: bool,
    /// Whether its gossip has stopped.
    pub is_blind: bool,
    pub doubts_clock: bool,
    /// Whether it always reports a trial of cluster.yaml.
    pub seems_busy: bool,
    /// Whether it is of a version that does not report whether etcd needs it.
    pub cannot_count_etcd: bool,
    /// The versions of cluster.yaml that a thief has it offer, and how often a peer has fetched them.
    pub forged: Option<Chain>,
    pub forged_fetches: usize,
    /// What ends its agent between the write of the history and that of the state, and how many writes succeed first.
    pub tear: Option<(Tear, usize)>,
}

#[derive(Clone, Copy, Debug)]
pub enum Tear {
    PowerCut,
    AgentCrash,
}
