//! Decides when this node restarts k3s to renew its certificates. A restart leaves the pods running.
//!
//! A node takes the maintenance lease first, and releases it once the trial of the restart has passed or failed. A
//! server also takes a lock in Kubernetes, because servers of older versions know only that lock.

pub mod certificates;
pub mod legacy_lock;
#[cfg(test)]
mod tests;

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::role::Role;
use base::{Time, UnixTime};
use certificates::{Certificates, DAY, Stage};
/// The name of this module in 0.1.0.
pub use legacy_lock as lock;
use legacy_lock::{Cluster, Lock};

/// A lock that has not changed for this long is ignored: its holder is off, or the holder's k3s does not start.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1800);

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
    /// Its name in Kubernetes.
    pub name: &'a str,
    pub role: Role,
    pub certificates: &'a Certificates,
    /// The stored attempt.
    pub attempt: Option<Attempt>,
    /// Its wall clock.
    pub now: UnixTime,
    pub since_boot: Time,
}

/// The facts that cost a request. They are asked for only while a renewal is under way.
pub trait Surroundings {
    /// Whether the clocks of the peers confirm this node's.
    fn is_clock_confirmed(&mut self) -> bool;
    /// Asks Kubernetes, or returns why it does not answer.
    fn cluster(&mut self) -> base::Result<Cluster>;
    /// Takes the maintenance lease, or returns what it waits for. `is_overdue`: whether no time is left to wait for a
    /// spare server.
    fn take_lease(&mut self, _is_overdue: bool) -> base::Result<()> {
        Ok(())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Idle,
    /// A restart is due, or the lock may have to be released, and that is not possible yet.
    Wait(Obstacle),
    /// Take the lock, unless it has changed. Then store the attempt, then restart k3s. Each step is performed only if
    /// the one before has succeeded.
    Restart {
        /// The lock as it was read; `None` if none is needed.
        lock: Option<Lock>,
        /// The attempt to store.
        attempt: Attempt,
    },
    /// Release the lock, unless it has changed.
    Release(Lock),
    /// The certificates are renewed: delete the stored attempt.
    Finish,
}

/// Why the node waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A server with a wrong clock would issue certificates that the other nodes refuse.
    Clock,
    /// An agent's k3s would not come up without a server, and a server cannot take the lock. The value is the cause.
    NoAnswer(base::Error),
    /// This server has taken the lock, and is not Ready after its restart.
    ServerDown(String),
    /// The maintenance lease cannot be had, for this cause.
    Lease(base::Error),
    /// This server holds the lock.
    Locked(String),
}

impl Display for Obstacle {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Clock => write!(f, "this node's clock differs from those of its peers; see 'node-agent status'"),
            Obstacle::NoAnswer(cause) => write!(f, "Kubernetes does not answer: {cause}"),
            Obstacle::ServerDown(name) => {
                write!(f, "the server {name} is not Ready; shortly before the expiry k3s is restarted all the same")
            }
            Obstacle::Lease(cause) => write!(f, "{cause}; shortly before the expiry k3s is restarted all the same"),
            Obstacle::Locked(name) => write!(f, "the server {name} restarts its k3s first"),
        }
    }
}

/// The state of the renewal in memory. A restart of node-agent loses it, which does no harm.
#[derive(Debug, Default)]
pub struct Renewal {
    /// Whether this node has seen, since the last restart of k3s, that it does not hold the lock.
    is_released: bool,
    /// The lock of another server, and since when it has been unchanged.
    foreign_lock: Option<(Lock, Time)>,
}

impl Renewal {
    /// Decides the next step. The caller asks only while k3s is up.
    pub fn step(&mut self, facts: &Facts<'_>, surroundings: &mut impl Surroundings) -> Step {
        let stage = facts.certificates.oldest(facts.now).map_or(Stage::Fresh, |leaf| leaf.validity.stage(facts.now));
        let due_attempt = next_attempt(facts);
        let is_server = facts.role == Role::Server;
        let may_hold_lock = is_server && facts.attempt.is_some() && !self.is_released;
        if due_attempt.is_none() && !may_hold_lock {
            return if facts.attempt.is_some() && stage < Stage::Due { Step::Finish } else { Step::Idle };
        }

        let cluster = surroundings.cluster();
        if let Ok(Cluster { lock, .. }) = &cluster {
            if lock.holder.as_deref() == Some(facts.name) {
                return Step::Release(lock.clone());
            }
            self.is_released = true;
        }

        let Some(attempt) = due_attempt else {
            return match cluster {
                Ok(_) if stage < Stage::Due => Step::Finish,
                Ok(_) => Step::Idle,
                Err(cause) => Step::Wait(Obstacle::NoAnswer(cause)),
            };
        };

        if !surroundings.is_clock_confirmed() {
            return Step::Wait(Obstacle::Clock);
        }
        let lock = match cluster {
            // With expired certificates this node cannot reach the API, so it restarts without the lock. That is safe:
            // its k3s serves nothing that the restart could interrupt.
            Err(_) if stage == Stage::Expired => None,
            Err(cause) => return Step::Wait(Obstacle::NoAnswer(cause)),
            Ok(_) if !is_server => None,
            Ok(cluster) => match self.obstacle(&cluster, stage, facts) {
                Some(obstacle) => return Step::Wait(obstacle),
                None => Some(cluster.lock),
            },
        };

        if let Err(cause) = surroundings.take_lease(stage >= Stage::Urgent) {
            return Step::Wait(Obstacle::Lease(cause));
        }

        self.is_released = false;
        Step::Restart { lock, attempt }
    }

    /// What keeps a server from taking the lock.
    fn obstacle(
        &mut self,
        Cluster { lock, servers_down }: &Cluster,
        stage: Stage,
        facts: &Facts<'_>,
    ) -> Option<Obstacle> {
        let since = match self.foreign_lock.take() {
            Some((seen, at)) if seen == *lock => at,
            _ => facts.since_boot,
        };
        self.foreign_lock = Some((lock.clone(), since));

        let holder = lock.holder.clone()?;
        if servers_down.contains(&holder) && stage < Stage::Urgent {
            Some(Obstacle::ServerDown(holder))
        } else if facts.since_boot.since(since) < LOCK_TIMEOUT {
            Some(Obstacle::Locked(holder))
        } else {
            None
        }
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
