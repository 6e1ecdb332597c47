//! The messages about cluster.yaml between two nodes, and what a machine knows of each peer.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::history::{Chain, Cluster, Refusal};
use super::link::{Digest, Link};
use super::stop::Stop;
use base::Time;
use k3s_policy::Role;

/// How long this machine waits for a busy peer. After that, only the peer's lease keeps it from taking its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(1200);
/// How long this machine waits for the verdict of a living peer that has fallen silent in its turn.
const SILENT_TURN_TIMEOUT: Duration = Duration::from_secs(600);

/// What the machine and its peers are like now.
pub struct Facts<'a> {
    /// The present, in whole seconds.
    pub now: Time,
    pub name: &'a str,
    pub cluster: &'a Cluster,
    /// The other members, by their ids.
    pub peers: &'a BTreeMap<String, Peer>,
    /// Whether its image is on trial.
    pub may_roll_back: bool,
    /// The role of its k3s, if it runs one.
    pub k3s: Option<Role>,
    /// Says why its k3s cannot take a merged node.yaml.
    pub judge_k3s: &'a dyn Fn(&[u8]) -> base::Result<()>,
}

/// A request to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Request {
    /// Asks for a [`Report`], and names the newest version of the sender.
    Poll(Option<Digest>),
    /// Asks for the chain.
    Fetch,
}

#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub enum Response {
    Report(Box<Report>),
    Chain(Chain),
}

/// What a node says about itself. A node that is no machine always sends the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Report {
    /// Its newest version.
    pub head: Option<Link>,
    /// Its part in the taking of turns.
    pub phase: Phase,
    /// Its place in the order of the turns. A node that is no machine has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rank: Option<Rank>,
    /// The failure that stops its newest version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<Stop>,
    /// Whether its newest version is not applied there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pending: bool,
}

/// The order in which machines try a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Rank {
    /// Its trial has ended without a verdict. The version may have crashed it.
    Interrupted,
    /// It is a server, and Kubernetes supports no kubelet that is newer than the servers.
    Server,
    /// It is an agent.
    Agent,
    /// It has no working k3s, so its trial shows least.
    Other,
}

impl Rank {
    /// The rank of a machine whose working k3s has this role, after this many trials.
    pub(super) fn of(k3s: Option<Role>, attempts: u32) -> Rank {
        match k3s {
            _ if attempts > 0 => Rank::Interrupted,
            Some(Role::Server) => Rank::Server,
            Some(Role::Agent) => Rank::Agent,
            None => Rank::Other,
        }
    }
}

/// How far a machine is with its turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum Phase {
    /// It wants no turn.
    #[default]
    Idle,
    /// It waits for a turn.
    Waiting,
    /// It tries a change, or its k3s restarts.
    Busy,
}

/// Another member, as the mesh sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    /// Whether gossip shows it as alive.
    pub is_alive: bool,
}

/// What a machine has learnt from one peer. Each peer has its own entry, so no peer displaces another.
#[derive(Clone, Debug, Default)]
pub(super) struct Contact {
    /// Its last report.
    pub report: Option<Report>,
    /// Since when it has not answered.
    pub silent_since: Option<Time>,
    /// Since when it has not answered, although gossip shows it as alive.
    pub unanswered_since: Option<Time>,
    /// Since when it has waited for its turn, or has had it.
    pub busy_since: Option<Time>,
    /// When it is polled next, if it is alive. [`Time::ZERO`] means at once.
    pub due: Time,
    /// Why the chain of its report was refused.
    pub refusal: Option<Refusal>,
    /// Whether its chain was validated against the present state of this machine.
    pub is_judged: bool,
}

impl Contact {
    pub fn head(&self) -> Option<&Link> {
        self.report.as_ref()?.head.as_ref()
    }

    pub fn has_answered(&self) -> bool {
        self.report.is_some() && self.silent_since.is_none()
    }

    /// Whether it has its turn, as far as its reports show.
    pub fn is_in_turn(&self, now: Time) -> bool {
        let Some((report, since)) = self.report.as_ref().zip(self.busy_since) else { return false };
        // A living peer that was busy is awaited even if its lease is free: its lost answer may report that its trial
        // has failed.
        let owes_verdict = report.phase == Phase::Busy && self.unanswered_since.is_some();
        match self.silent_since {
            Some(silent) => owes_verdict && now < silent + SILENT_TURN_TIMEOUT,
            None => report.phase != Phase::Waiting && now < since + TURN_TIMEOUT,
        }
    }
}
