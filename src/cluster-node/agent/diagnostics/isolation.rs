//! Recognises a node that has living members and still cannot do its job: it refuses all of them, or they keep
//! declaring it failed.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use base::Time;
use cluster::{Member, Refusal, Roster, Status};
use mesh::record::RecordError;
use network::report::Peer;

/// The start of the problem's text. Its cause follows.
pub(crate) const DECLARED_FAILED: &str = "the other nodes keep declaring this one failed";
/// The warning that replaces [`DECLARED_FAILED`] if the fault may as well be that of the peers.
pub(crate) const LOSING_EACH_OTHER: &str =
    "this node and its peers keep losing each other; check the cable and the uplink at both ends";

/// The number of declarations that makes a problem. A reboot, a partition or a change of the key causes one or two.
const MIN_DECLARATIONS: u32 = 3;
/// Declarations within this time have one cause, and count once.
const MIN_GAP: Duration = Duration::from_secs(15);
/// The series ends after this time without a declaration. A node that gets no UDP packets learns of declarations every
/// 30 s, by push/pull.
const MAX_GAP: Duration = Duration::from_secs(100);

/// The present series of declarations that this node has failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Declarations {
    count: u32,
    last: Time,
}

impl Declarations {
    /// Counts a declaration. Returns whether there are too many.
    pub(super) fn add(&mut self, now: Time) -> bool {
        if self.count == 0 || now > self.last + MAX_GAP {
            *self = Declarations { count: 1, last: now };
        } else if now >= self.last + MIN_GAP {
            *self = Declarations { count: self.count.saturating_add(1), last: now };
        }
        self.count >= MIN_DECLARATIONS
    }

    /// Whether the fault may be a link at the peers' end, and not this node's. That needs two things: all direct
    /// tunnels lead to one host or one NAT router, and this node has recently lost all its `peers` too, at `alone_at`.
    pub(crate) fn may_be_remote(self, alone_at: Option<Time>, peers: &[Peer]) -> bool {
        let direct = peers.iter().filter(|peer| peer.status == Status::Alive.word() && peer.via.is_none());
        let hosts: BTreeSet<_> = direct.filter_map(|peer| Some(peer.endpoint?.ip())).collect();
        hosts.len() <= 1 && alone_at.is_some_and(|alone_at| self.last <= alone_at + MAX_GAP)
    }

    /// The problem to report while there are too many recent declarations. `own` is this node as gossip shows it.
    pub(crate) fn trouble(self, own: &Member, now: Time) -> Option<String> {
        if self.count < MIN_DECLARATIONS || now > self.last + MAX_GAP {
            return None;
        }

        Some(format!(
            "{DECLARED_FAILED}: they get no answer at {}; is that an address which they \
             reach (NODE_ADVERTISE), and is the port open for UDP and TCP?",
            SocketAddr::new(own.addr.to_canonical(), own.port)
        ))
    }
}

/// The problem to report if this node refuses every online member. Refusals that are [expected](is_expected) do not
/// count.
pub(crate) fn refuses_all(roster: &Roster, members: &[Member]) -> Option<String> {
    if roster.verified().any(|peer| peer.status() == Status::Alive) {
        return None;
    }

    let is_alive = |name: &str| members.iter().any(|member| member.name == name && member.status == Status::Alive);
    let (name, refusal) = roster.refused().find(|(name, refusal)| !is_expected(refusal) && is_alive(name))?;
    let remedy = match refusal {
        Refusal::Outside(..) => "set the same NODE_SUBNET on all nodes",
        _ => "'node-agent peers' has the reason for each",
    };
    Some(base::text::printable(&format!("this node refuses every online member, such as {name}: {refusal}; {remedy}")))
}

/// Whether a member with this refusal has to stay out, or is admitted later by itself.
fn is_expected(refusal: &Refusal) -> bool {
    use Refusal::{Copy, Expelled, Own, OwnAddress, Record, Superseded};
    matches!(refusal, Expelled | Superseded | Own { .. } | Copy(_) | OwnAddress { .. } | Record(RecordError::None))
}

#[cfg(test)]
mod tests {
    use super::{Declarations, Member, Status, Time};

    #[test]
    fn three_declarations_in_a_series_are_a_problem_that_expires() {
        let mut declarations = Declarations::default();

        // Those at 10, 11 and 12 count once, and the one at 300 begins a new series.
        for now in [10, 11, 12, 40, 300, 330] {
            assert!(!declarations.add(Time::from_secs(now)), "at {now}");
        }
        assert!(declarations.add(Time::from_secs(360)));

        let name = "node1".to_owned();
        let addr = [10, 9, 9, 9].into();
        let own = Member { name, addr, port: 7946, tags: Default::default(), status: Status::Alive };
        let trouble = declarations.trouble(&own, Time::from_secs(460));
        assert!(trouble.as_ref().is_some_and(|text| text.contains(" 10.9.9.9:7946;")), "{trouble:?}");
        assert_eq!(declarations.trouble(&own, Time::from_secs(461)), None);
    }

    #[test]
    fn a_node_is_not_blamed_for_losing_its_only_site() {
        let declarations = Declarations { count: 3, last: Time::from_secs(360) };
        let mut peers = vec![crate::sample_report::document().peers.remove(0); 2];

        assert!(declarations.may_be_remote(Some(Time::from_secs(350)), &peers));
        assert!(!declarations.may_be_remote(Some(Time::from_secs(200)), &peers));
        assert!(!declarations.may_be_remote(None, &peers));

        peers[1].endpoint = Some(([203, 0, 113, 2], 51820).into());
        assert!(!declarations.may_be_remote(Some(Time::from_secs(350)), &peers));

        peers[1].via = Some("node2".to_owned());
        assert!(declarations.may_be_remote(Some(Time::from_secs(350)), &peers));
    }
}
