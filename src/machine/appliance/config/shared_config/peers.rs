//! The messages about cluster.yaml between two nodes, and what a machine knows of each peer.

use serde::{Deserialize, Serialize};

use super::history::{Chain, Refusal};
use super::link::{Digest, Link};

/// A peer may hold this machine up for this long. That covers a trial with k3s, and its rollback.
pub const TURN_TIMEOUT_SECS: u64 = 1200;
/// A peer that wanted a turn and is silent may be in a trial that has cut it off. It is awaited for this long.
const SILENT_TURN_TIMEOUT_SECS: u64 = 600;
/// Any other living peer that is silent may be restarting its agent. It is awaited for this long.
const SILENCE_TIMEOUT_SECS: u64 = 60;

/// A request to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Request {
    /// Asks for a [`Report`], and names the newest version of the sender.
    Poll(Option<Digest>),
    /// Asks for the chain.
    Fetch,
}

/// The response to a [`Request`].
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub enum Response {
    /// The response to a poll.
    Report(Box<Report>),
    /// The response to a fetch.
    Chain(Chain),
}

/// What a node says about itself. A node that is no machine always sends the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Report {
    /// Its newest version.
    pub head: Option<Link>,
    /// Its part in the taking of turns.
    pub phase: Phase,
}

/// Machines take turns by Burns's algorithm: each publishes its claim before it polls the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum Phase {
    /// It wants no turn.
    #[default]
    Idle,
    /// It waits for a turn.
    Waiting,
    /// It takes the turn if its next poll finds no other claim.
    Claiming,
    /// It tries a change, or its k3s restarts.
    Busy,
}

/// Another member, as the mesh sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// Whether gossip shows it as alive.
    pub is_alive: bool,
    /// Whether its tunnel is up.
    pub is_connected: bool,
}

/// What a machine has learnt from one peer. Each peer has only this one place, so none displaces another.
#[derive(Clone, Debug, Default)]
pub(super) struct Contact {
    /// Its last report.
    pub report: Option<Report>,
    /// Since when it has not answered.
    pub silent_since: Option<u64>,
    /// The same without the time for which it was not alive.
    pub unanswered_since: Option<u64>,
    /// Since when it has waited for its turn, or has had it.
    pub busy_since: Option<u64>,
    /// When it is polled next, if it is alive.
    pub due: u64,
    /// Why the chain of its report was refused.
    pub refusal: Option<Refusal>,
    /// Whether that refusal is about the present state of this machine.
    pub is_judged: bool,
    /// How long it has kept this machine from trying the pending version.
    pub blocked_secs: u64,
}

impl Contact {
    pub fn head(&self) -> Option<&Link> {
        self.report.as_ref()?.head.as_ref()
    }

    pub fn has_answered(&self) -> bool {
        self.report.is_some() && self.silent_since.is_none()
    }

    /// The phase that this machine has to assume.
    pub fn assumed_phase(&self, now: u64, is_alive: bool) -> Phase {
        let reported = self.report.as_ref().map_or(Phase::Idle, |report| report.phase);
        let timeout = match reported {
            Phase::Idle if is_alive => SILENCE_TIMEOUT_SECS,
            Phase::Idle => 0,
            _ => SILENT_TURN_TIMEOUT_SECS,
        };
        match self.silent_since {
            _ if self.blocked_secs >= TURN_TIMEOUT_SECS => Phase::Idle,
            None => reported,
            Some(since) if now < since + timeout => Phase::Busy,
            Some(_) => Phase::Idle,
        }
    }
}
