//! Turns gossip's problems into texts with remedies, and keeps them while gossip repeats them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::isolation::Declarations;
use base::Time;
use base::text::printable;
use gossip::problem::{Cause, JoinFailure, Problem};
use node::underlay;

/// A reason is valid for this long: gossip repeats a lasting problem once a minute.
pub const REASON_LIFETIME: Duration = Duration::from_secs(130);
/// Maximum number of reasons of one kind: any node with the cluster's key can make gossip report many.
pub(super) const MAX_REASONS_PER_KIND: usize = 16;

/// The kind of a reason. Causes sort before their effects: for example, a key mismatch causes a failed join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReasonKind {
    /// Two machines have one name.
    Name,
    /// Two nodes have no key in common.
    Key,
    /// Two nodes announce one address.
    Address,
    /// UDP packets do not arrive.
    Udp,
    /// A member accepts no connection.
    Tcp,
    /// A node has closed the connection of a join, as it does for another key.
    Rejected,
    /// A node could not be joined.
    Unanswered,
}

/// A reason why nodes cannot communicate, with the remedy. Reasons are sorted by kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reason {
    pub kind: ReasonKind,
    pub text: String,
    /// The host that has another key, if that is the reason.
    pub host: Option<IpAddr>,
    /// The member that does not answer over UDP, if that is the reason.
    pub member: Option<String>,
}

impl Reason {
    /// A reason that concerns no particular host or member.
    pub fn new(kind: ReasonKind, text: String) -> Reason {
        Reason { kind, text, host: None, member: None }
    }
}

/// The gossip port of a member, to which gossip was unable to connect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Port {
    pub name: String,
    pub address: SocketAddr,
}

/// What gossip has reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reasons {
    /// The reasons, each with the time of its last report.
    reported: BTreeMap<Reason, Time>,
    /// The ports that are being tested, and whether each has proved to be closed.
    pub(super) ports: BTreeMap<Port, bool>,
    /// How often other nodes have declared this one failed.
    pub(crate) declarations: Declarations,
}

impl Reasons {
    /// Records a problem. Returns whether the report changes.
    pub(super) fn add(&mut self, problem: &Problem, now: Time) -> bool {
        self.reported.retain(|_, reported_at| now.since(*reported_at) < REASON_LIFETIME);
        match problem {
            Problem::DeclaredFailed => self.declarations.add(now),
            Problem::UdpRestored(member) => {
                let member = Some(member.to_string());
                let count_before = self.reported.len();
                self.reported.retain(|reason, _| reason.member != member);
                self.reported.len() < count_before
            }
            _ => {
                let Some(reason) = explain(problem) else { return false };
                self.insert(reason, now)
            }
        }
    }

    /// Records a reason. Returns whether it is new.
    pub(super) fn insert(&mut self, reason: Reason, now: Time) -> bool {
        let alike = self.reported.keys().filter(|other| other.kind == reason.kind).count();
        if alike >= MAX_REASONS_PER_KIND && !self.reported.contains_key(&reason) {
            return false;
        }
        self.reported.insert(reason, now).is_none()
    }

    /// The reasons that are valid at `now`, sorted. Failed joins are included only while this node is `alone`.
    pub fn current(&self, alone: bool, now: Time) -> Vec<Reason> {
        let mut current = Vec::new();
        for (reason, reported_at) in &self.reported {
            let is_failed_join = matches!(reason.kind, ReasonKind::Rejected | ReasonKind::Unanswered);
            if now.since(*reported_at) < REASON_LIFETIME && (alone || !is_failed_join) {
                current.push(reason.clone());
            }
        }
        current
    }
}

/// What to do for a node with another key. Gossip cannot tell which of two nodes is the wrong one, nor recognize an
/// expelled node at a new address.
const OTHER_KEY_ADVICE: &str = "give the joining node, unless it was expelled, the key of 'node-agent invite' on a \
                                member; if it ignores that key, first run 'node-agent keys rotate' in the inviting \
                                cluster";

/// Explains a problem, with its remedy. `None` if the problem is no evidence of a fault by itself.
fn explain(problem: &Problem) -> Option<Reason> {
    const OTHER: &str = "another node";
    Some(match problem {
        Problem::NameConflict(other) if underlay::own().contains(&other.ip().to_canonical()) => {
            let text =
                format!("the others know this node at {other}, and it announces another address: check NODE_ADVERTISE");
            Reason::new(ReasonKind::Address, text)
        }
        Problem::NameConflict(other) => {
            let text = format!("the machine at {other} has the same name as this one: rename one of the two");
            Reason::new(ReasonKind::Name, text)
        }
        Problem::UnknownKey(from) => {
            let source = from.map(|from| from.to_string()).unwrap_or_default();
            let text = format!(
                "{} uses a key that this node does not have; {OTHER_KEY_ADVICE}",
                source.rsplit_once(':').map_or(OTHER, |(host, _)| host)
            );
            Reason { host: from.map(|from| from.ip().to_canonical()), ..Reason::new(ReasonKind::Key, text) }
        }
        Problem::EncryptionMismatch(from) => {
            let from = from.map_or_else(|| OTHER.to_owned(), |from| from.to_string());
            let text = format!("{from} and this node do not both have a key: give both the same CLUSTER_AUTH_KEY");
            Reason::new(ReasonKind::Key, text)
        }
        Problem::NoUdp(node) => {
            let text =
                format!("{node} answers gossip over TCP, but not over UDP: open the port of gossip for UDP, too");
            Reason { member: Some(node.to_string()), ..Reason::new(ReasonKind::Udp, text) }
        }
        Problem::NoTcp(..) | Problem::UdpRestored(_) | Problem::DeclaredFailed | Problem::OtherTags(_) => return None,
        Problem::JoinFailed(JoinFailure { target, cause, .. }) => {
            let remedy = match cause {
                Cause::Closed => "; is its cluster key the same?",
                // A firewall that rejects a connection causes `NoRoute` or `Refused`.
                Cause::TimedOut | Cause::NoRoute | Cause::Refused => {
                    "; is that host up, and its gossip port open for TCP?"
                }
                Cause::Other(_) => "",
            };
            let text = format!("unable to join {target}: {}{remedy}", cause_text(cause));
            let kind = if *cause == Cause::Closed { ReasonKind::Rejected } else { ReasonKind::Unanswered };
            Reason::new(kind, printable(&text))
        }
    })
}

/// The cause of a failed join, for the operator.
pub fn cause_text(cause: &Cause) -> &str {
    if *cause == Cause::Closed { "it closes the connection" } else { cause.as_str() }
}

#[cfg(test)]
mod tests {
    use super::{
        Cause, JoinFailure, MAX_REASONS_PER_KIND, Problem, REASON_LIFETIME, ReasonKind, Reasons, Time, explain,
    };

    fn unknown_key(host: u8) -> Problem {
        Problem::UnknownKey(Some(([10, 0, 0, host], 40522).into()))
    }

    fn name_conflict() -> Problem {
        Problem::NameConflict(([10, 0, 0, 6], 7946).into())
    }

    fn failed_join(cause: Cause) -> Problem {
        Problem::JoinFailed(JoinFailure { target: "seed".to_owned(), connected: false, cause })
    }

    #[test]
    fn a_problem_becomes_a_reason() {
        for (problem, start) in [
            (unknown_key(3), "10.0.0.3 uses a key that this node does not have; give the joining node, unless it was"),
            (Problem::UnknownKey(None), "another node uses a key that this node does not have; "),
            (name_conflict(), "the machine at 10.0.0.6:7946 has the same name as this one"),
            (Problem::NoUdp("node2".into()), "node2 answers gossip over TCP, but not over UDP"),
        ] {
            assert!(explain(&problem).unwrap().text.starts_with(start), "{problem:?}");
        }

        // The host may be an expelled node, so the advice must not be to copy the keyring to it.
        let other_key = explain(&unknown_key(1)).unwrap();
        assert_eq!(other_key.host, Some([10, 0, 0, 1].into()));
        assert!(!other_key.text.contains("keyring"), "{other_key:?}");

        for (cause, text) in [
            (Cause::Refused, "connection refused; is that host up, and its gossip port open for TCP?"),
            (Cause::Closed, "it closes the connection; is its cluster key the same?"),
            (Cause::Other("lookup seed: no such host".to_owned()), "lookup seed: no such host"),
        ] {
            assert_eq!(explain(&failed_join(cause)).unwrap().text, format!("unable to join seed: {text}"));
        }
    }

    #[test]
    fn a_reason_stands_for_as_long_as_it_is_reported() {
        let mut reasons = Reasons::default();
        assert!(reasons.add(&unknown_key(3), Time::from_secs(1000)));
        assert!(!reasons.add(&unknown_key(3), Time::from_secs(1060)));
        assert!(reasons.add(&failed_join(Cause::TimedOut), Time::from_secs(1060)));
        assert_eq!(reasons.current(true, Time::from_secs(1060)).len(), 2);
        assert_eq!(reasons.current(false, Time::from_secs(1060)).len(), 1);
        assert_eq!(reasons.current(true, Time::from_secs(1060) + REASON_LIFETIME), []);

        for host in 0..100 {
            reasons.add(&unknown_key(host), Time::from_secs(1200));
        }
        assert_eq!(reasons.current(true, Time::from_secs(1200)).len(), MAX_REASONS_PER_KIND);

        // Many reasons of one kind do not displace a reason of another kind.
        assert!(reasons.add(&name_conflict(), Time::from_secs(1200)));
        assert_eq!(reasons.current(true, Time::from_secs(1200))[0].kind, ReasonKind::Name);
    }

    #[test]
    fn a_cause_comes_before_what_follows_from_it() {
        let mut reasons = Reasons::default();
        for problem in [failed_join(Cause::Closed), Problem::NoUdp("node2".into()), unknown_key(1), name_conflict()] {
            assert!(reasons.add(&problem, Time::from_secs(1000)), "{problem:?}");
        }

        let kinds: Vec<ReasonKind> =
            reasons.current(true, Time::from_secs(1000)).into_iter().map(|reason| reason.kind).collect();
        assert_eq!(kinds, [ReasonKind::Name, ReasonKind::Key, ReasonKind::Udp, ReasonKind::Rejected]);
    }
}
