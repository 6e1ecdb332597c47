//! Decides when this node restarts k3s to renew its certificates. A restart leaves the pods running.
//!
//! A node takes the maintenance lease first, and releases it once the trial of the restart has passed or failed.

pub mod certificates;
#[cfg(test)]
mod tests;

use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

use super::role::Role;
use base::UnixTime;
use certificates::{Certificates, DAY, Stage};

/// The last restart of k3s for certificates that are still due. It is stored, so that no reboot leads to a restart
/// loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Attempt {
    /// When it was.
    #[serde(with = "base::time::seconds")]
    pub at: UnixTime,
    /// The latest expiry among the certificates that were due.
    #[serde(with = "base::time::seconds")]
    pub expiry: UnixTime,
    /// The number of restarts for that expiry.
    pub count: u32,
}

/// What this node knows of itself.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    pub role: Role,
    pub certificates: &'a Certificates,
    /// The stored attempt.
    pub attempt: Option<Attempt>,
    /// Its wall clock.
    pub now: UnixTime,
}

/// The facts that cost a request. They are asked for only while a renewal is under way.
pub trait Surroundings {
    /// Whether the clocks of the peers confirm this node's.
    fn is_clock_confirmed(&mut self) -> bool;
    /// Asks Kubernetes, or returns why it does not answer.
    fn ask_kubernetes(&mut self) -> base::Result<()>;
    /// Takes the maintenance lease, or returns what it waits for. `is_overdue`: whether no time is left to wait for a
    /// spare server.
    fn take_lease(&mut self, is_overdue: bool) -> base::Result<()>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Idle,
    /// A restart is due, or has yet to prove good.
    Wait(Obstacle),
    /// Store the attempt. Restart k3s only if that has succeeded.
    Restart(Attempt),
    /// The certificates are renewed: delete the stored attempt.
    Finish,
}

/// Why the node waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A server with a wrong clock would issue certificates that the other nodes refuse.
    Clock,
    /// An agent's k3s would not come up without a server, and a server would not see what its restart breaks.
    /// The value is the cause.
    NoAnswer(base::Error),
    /// The maintenance lease cannot be had, for this cause.
    Lease(base::Error),
}

impl Display for Obstacle {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Clock => write!(f, "this node's clock differs from those of its peers; see 'node-agent status'"),
            Obstacle::NoAnswer(cause) => write!(f, "Kubernetes does not answer: {cause}"),
            Obstacle::Lease(cause) => write!(f, "{cause}; shortly before the expiry k3s is restarted all the same"),
        }
    }
}

/// Decides the next step. The caller asks only while k3s is up.
pub fn step(facts: &Facts<'_>, surroundings: &mut impl Surroundings) -> Step {
    let stage = facts.certificates.oldest(facts.now).map_or(Stage::Fresh, |leaf| leaf.validity.stage(facts.now));
    let Some(attempt) = next_attempt(facts) else {
        if facts.attempt.is_none() || stage >= Stage::Due {
            return Step::Idle;
        }
        // After a reboot, only the stored attempt tells the other servers that this one has failed since its restart.
        if facts.role == Role::Server
            && let Err(cause) = surroundings.ask_kubernetes()
        {
            return Step::Wait(Obstacle::NoAnswer(cause));
        }
        return Step::Finish;
    };

    if !surroundings.is_clock_confirmed() {
        return Step::Wait(Obstacle::Clock);
    }
    // With expired certificates this node cannot reach the API, and its k3s serves nothing that a restart interrupts.
    if stage != Stage::Expired
        && let Err(cause) = surroundings.ask_kubernetes()
    {
        return Step::Wait(Obstacle::NoAnswer(cause));
    }
    match surroundings.take_lease(stage >= Stage::Urgent) {
        Ok(()) => Step::Restart(attempt),
        Err(cause) => Step::Wait(Obstacle::Lease(cause)),
    }
}

/// The attempt that is due now. Restarts are a day apart, and the delay doubles with each that renews nothing. The
/// delay is reset when another certificate becomes due, so a file that k3s never renews does not delay the others.
fn next_attempt(&Facts { certificates, attempt, now, .. }: &Facts<'_>) -> Option<Attempt> {
    let due = certificates.leaves.iter().map(|leaf| leaf.validity).filter(|leaf| leaf.stage(now) >= Stage::Due);
    let expiry = due.map(|leaf| leaf.not_after).max()?;
    let Some(last) = attempt else { return Some(Attempt { at: now, expiry, count: 1 }) };

    let failures = if expiry > last.expiry { 0 } else { last.count };
    let doublings = failures.saturating_sub(1).min(16);
    let delay = DAY.saturating_mul(1 << doublings);
    // An attempt in the future was stored under a wrong clock, and must not block the next one until then.
    (now.abs_diff(last.at) >= delay).then_some(Attempt { at: now, expiry, count: failures.saturating_add(1) })
}
