//! Joins in progress: each target is resolved to addresses, and a push/pull is tried with each address.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Display, Formatter};
use std::net::SocketAddr;

use super::event::ConnectionId;
use crate::problem::{Cause, JoinFailure, Problem};

/// Maximum number of concurrent push/pulls in one join.
const MAX_PARALLEL_ATTEMPTS: usize = 8;
/// Maximum number of addresses that a join tries.
const MAX_JOIN_ADDRESSES: usize = 1024;

/// What started a join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client, which waits for the answer.
    Client(ConnectionId),
    /// The targets of `-join`. If none can be joined, the node exits.
    Start,
    /// The targets of `-retry-join`.
    Seeds,
    /// Discovery: a node that acked a broadcast ping, or an unknown node that pinged this one.
    Found,
}

pub type JoinId = u64;

/// An address to try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    pub join: JoinId,
    /// The index of the target in the join's list.
    pub target: usize,
    /// The address.
    pub to: SocketAddr,
}

/// Why an outbound stream has failed.
#[derive(Debug)]
pub struct StreamError {
    /// The address of the other node, if no connection was established.
    pub dialing: Option<SocketAddr>,
    pub cause: Cause,
    /// The mismatch of keys for which the reply was refused.
    pub mismatch: Option<Problem>,
}

/// Formats the error in Go's wording, which Serf's clients expect.
impl Display for StreamError {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match (self.dialing, &self.cause) {
            (Some(to), cause @ Cause::TimedOut) => write!(f, "dial tcp {to}: {cause}"),
            (Some(to), cause) => write!(f, "dial tcp {to}: connect: {cause}"),
            (None, cause) => cause.fmt(f),
        }
    }
}

/// The result of a whole join.
#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    /// What started the join.
    pub origin: Origin,
    /// Number of successful push/pulls.
    pub joined: usize,
    /// The errors of all targets, in Go's wording; empty if any push/pull succeeded.
    pub error: String,
    /// The same errors, typed.
    pub failures: Vec<JoinFailure>,
    /// The first mismatch of keys among the errors.
    pub mismatch: Option<Problem>,
}

/// A host to resolve.
#[derive(Debug)]
pub struct Lookup {
    pub id: u64,
    pub host: String,
    pub port: u16,
}

#[derive(Debug)]
struct PendingLookup {
    join: JoinId,
    /// The index of the target in the join's list.
    index: usize,
    target: String,
}

#[derive(Debug)]
struct FailedTarget {
    /// The index of the target in the join's list.
    index: usize,
    /// The error in Go's wording.
    text: String,
    failure: JoinFailure,
}

#[derive(Debug)]
struct Join {
    origin: Origin,
    /// Addresses that are still to be tried, each with the index of its target.
    waiting: VecDeque<(usize, SocketAddr)>,
    /// Number of lookups in progress.
    lookups: usize,
    /// Number of addresses that are being tried.
    running: usize,
    joined: usize,
    errors: Vec<FailedTarget>,
    mismatch: Option<Problem>,
}

impl Join {
    /// Records that the target at `index` could not be resolved.
    fn unresolved(&mut self, index: usize, target: String, cause: String) {
        let text = format!("Failed to resolve {target}: {cause}");
        let failure = JoinFailure { target, connected: false, cause: Cause::Other(cause) };
        self.errors.push(FailedTarget { index, text, failure });
    }
}

/// All joins in progress.
#[derive(Debug, Default)]
pub struct Joins {
    joins: BTreeMap<JoinId, Join>,
    lookups: BTreeMap<u64, PendingLookup>,
    /// The last id that was assigned. Joins and lookups share this counter.
    last: u64,
}

impl Joins {
    /// Begins a join through `targets`. Returns its id, and the lookups to start. Without targets the join is finished
    /// at once.
    pub fn begin(&mut self, origin: Origin, targets: &[String], port: u16) -> (JoinId, Vec<Lookup>) {
        self.last += 1;
        let id = self.last;
        let mut join = Join {
            origin,
            waiting: VecDeque::new(),
            lookups: 0,
            running: 0,
            joined: 0,
            errors: Vec::new(),
            mismatch: None,
        };

        let mut lookups = Vec::new();
        for (index, target) in targets.iter().enumerate().take(MAX_JOIN_ADDRESSES) {
            match host(target, port) {
                Some((host, port)) => {
                    self.last += 1;
                    let lookup = self.last;
                    self.lookups.insert(lookup, PendingLookup { join: id, index, target: target.clone() });
                    join.lookups += 1;
                    lookups.push(Lookup { id: lookup, host, port });
                }
                None => join.unresolved(index, target.clone(), "it is not a host".to_owned()),
            }
        }

        self.joins.insert(id, join);
        (id, lookups)
    }

    /// Stores the addresses that a lookup has found, or its error. Returns the join that it belongs to.
    pub fn found(&mut self, lookup: u64, found: Result<Vec<SocketAddr>, String>) -> Option<JoinId> {
        let PendingLookup { join: id, index, target } = self.lookups.remove(&lookup)?;
        let join = self.joins.get_mut(&id)?;
        join.lookups -= 1;
        match found {
            Ok(addresses) => {
                let mut addresses: Vec<_> = addresses.into_iter().map(canonical).collect();
                addresses.dedup();
                let free = MAX_JOIN_ADDRESSES.saturating_sub(join.waiting.len());
                join.waiting.extend(addresses.into_iter().take(free).map(|address| (index, address)));
            }
            Err(cause) => join.unresolved(index, target, cause),
        }
        Some(id)
    }

    /// The next address to try; `None` if none is left, or [`MAX_PARALLEL_ATTEMPTS`] are in progress.
    pub fn attempt(&mut self, id: JoinId) -> Option<Attempt> {
        let join = self.joins.get_mut(&id).filter(|join| join.running < MAX_PARALLEL_ATTEMPTS)?;
        let (target, to) = join.waiting.pop_front()?;
        join.running += 1;
        Some(Attempt { join: id, target, to })
    }

    /// Records the result of an attempt.
    pub fn tried(&mut self, attempt: Attempt, result: Result<(), StreamError>) {
        let Some(join) = self.joins.get_mut(&attempt.join) else { return };
        join.running -= 1;
        match result {
            Ok(()) => join.joined += 1,
            Err(error) => {
                let target = attempt.to.ip().to_string();
                let text = format!("Failed to join {target}: {error}");
                let failure = JoinFailure { target, connected: error.dialing.is_none(), cause: error.cause };
                join.errors.push(FailedTarget { index: attempt.target, text, failure });
                if join.mismatch.is_none() {
                    join.mismatch = error.mismatch;
                }
            }
        }
    }

    /// Removes a finished join, and returns its result; `None` if it is still in progress.
    pub fn outcome(&mut self, id: JoinId) -> Option<Outcome> {
        let join = self.joins.get(&id)?;
        if join.lookups != 0 || join.running != 0 || !join.waiting.is_empty() {
            return None;
        }

        let mut join = self.joins.remove(&id)?;
        if join.joined != 0 {
            join.errors.clear();
        }
        join.errors.sort_by_key(|failed| failed.index);
        let (texts, failures): (Vec<_>, _) =
            join.errors.into_iter().map(|failed| (failed.text, failed.failure)).unzip();
        let error = multierror(&texts);
        Some(Outcome { origin: join.origin, joined: join.joined, error, failures, mismatch: join.mismatch })
    }

    /// Whether no join is in progress.
    pub fn is_empty(&self) -> bool {
        self.joins.is_empty()
    }
}

/// Converts an IPv4-mapped IPv6 address to IPv4.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Formats errors like Go's `multierror`.
fn multierror(errors: &[String]) -> String {
    let count = match errors.len() {
        0 => return String::new(),
        1 => "1 error occurred".to_owned(),
        count => format!("{count} errors occurred"),
    };
    let lines: String = errors.iter().map(|error| format!("\t* {error}\n")).collect();
    format!("{count}:\n{lines}\n")
}

/// Parses `[NAME/]HOST[:PORT]` into a host and a port; `port` is the default. `None` if the host is not valid.
pub fn host(target: &str, port: u16) -> Option<(String, u16)> {
    let target = target.rsplit_once('/').map_or(target, |(_, rest)| rest);
    if let Ok(address) = target.parse::<SocketAddr>() {
        return Some((address.ip().to_string(), address.port()));
    }
    let bare = target.strip_circumfix('[', ']').unwrap_or(target);
    if bare.parse::<std::net::IpAddr>().is_ok() {
        return Some((bare.to_owned(), port));
    }
    let (host, port) = match target.rsplit_once(':') {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (target, port),
    };
    let is_allowed = |letter: char| !letter.is_whitespace() && !letter.is_control() && letter != ':';
    let is_valid = !host.is_empty() && host.len() < 256 && host.chars().all(is_allowed);
    is_valid.then(|| (host.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::{Attempt, Cause, Joins, Origin, StreamError, host};

    #[test]
    fn a_target_is_a_host_with_or_without_a_port() {
        let at = |target: &str| host(target, 7946).map(|(host, port)| format!("{host} {port}"));
        for (target, found) in [
            ("10.0.0.1", "10.0.0.1 7946"),
            ("10.0.0.1:1", "10.0.0.1 1"),
            ("seed.example:1", "seed.example 1"),
            ("seed", "seed 7946"),
            ("::1", "::1 7946"),
            ("[::1]:1", "::1 1"),
            ("name/10.0.0.1:1", "10.0.0.1 1"),
        ] {
            assert_eq!(at(target).as_deref(), Some(found));
        }

        for target in ["", ":1", "a:b", "a b", "a:70000", "a:b:1"] {
            assert_eq!(at(target), None, "{target}");
        }
    }

    #[test]
    fn one_reachable_target_suffices_and_errors_have_go_wording() {
        for (works, error) in [
            (true, ""),
            (
                false,
                "3 errors occurred:\n\t* Failed to resolve nowhere: lookup nowhere: no such host\n\
                 \t* Failed to join 127.0.0.1: dial tcp 127.0.0.1:1: connect: connection refused\n\
                 \t* Failed to resolve x y: it is not a host\n\n",
            ),
        ] {
            let mut joins = Joins::default();
            let targets = ["nowhere", "127.0.0.1:1", "x y"].map(str::to_owned);
            let (id, lookups) = joins.begin(Origin::Start, &targets, 7946);
            assert_eq!(lookups.len(), 2);
            assert_eq!(joins.outcome(id), None);

            joins.found(lookups[1].id, Ok(vec!["127.0.0.1:1".parse().unwrap()]));
            joins.found(lookups[0].id, Err("lookup nowhere: no such host".to_owned()));
            let attempt = joins.attempt(id).unwrap();
            assert_eq!(attempt, Attempt { join: id, target: 1, to: "127.0.0.1:1".parse().unwrap() });
            assert_eq!(joins.attempt(id), None);
            assert_eq!(joins.outcome(id), None);

            let refused = Err(StreamError { dialing: Some(attempt.to), cause: Cause::Refused, mismatch: None });
            joins.tried(attempt, if works { Ok(()) } else { refused });
            let outcome = joins.outcome(id).unwrap();
            assert_eq!(outcome.origin, Origin::Start);
            assert_eq!(outcome.joined, usize::from(works));
            assert_eq!(&*outcome.error, error);
            let targets: Vec<&str> = outcome.failures.iter().map(|failure| &*failure.target).collect();
            assert_eq!(targets, if works { vec![] } else { vec!["nowhere", "127.0.0.1", "x y"] });
            assert!(joins.is_empty());
        }
    }

    #[test]
    fn a_join_without_seeds_ends_at_once() {
        let mut joins = Joins::default();
        let (id, lookups) = joins.begin(Origin::Seeds, &[], 1);
        assert!(lookups.is_empty());
        assert_eq!(joins.outcome(id).map(|outcome| outcome.joined), Some(0));
    }
}
