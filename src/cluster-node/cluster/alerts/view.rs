//! What a node knows of the cluster and of its own configuration, as far as alerts depend on it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::membership::Standing;
use crate::sightings::Missing;
use crate::span::divided;
use crate::{Reconciler, Status};
use base::UnixTime;

/// The longest interval of the rounds.
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// A fault is seen in at least this many rounds before it is reported.
const MIN_ROUNDS: u64 = 5;
/// A member that was shut down longer ago than this counts as lost, since it may have failed while it was off. The
/// limit is longer than a weekend.
const MAX_SHUTDOWN: Duration = Duration::from_hours(72);

/// The section `alerts:` of a node, without its secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Whether the node has a URL for alerts. Only such a node becomes the sender.
    pub has_url: bool,
    /// Whether it has a URL for heartbeats.
    pub has_heartbeat: bool,
    /// How long a fault lasts before it is reported.
    pub after: Duration,
    /// Changes with the URLs. The failures of the previous ones are then forgotten.
    pub urls_digest: u64,
}

impl Settings {
    /// The interval of the rounds.
    pub fn interval(&self) -> Duration {
        divided(self.after, MIN_ROUNDS).clamp(Duration::from_millis(1), MAX_INTERVAL)
    }
}

/// Whether a member is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It is alive, and answers polls or requests for its summary.
    Alive,
    /// It has announced its leave, as a node does that shuts down.
    Left,
    /// It has vanished, or is refused.
    Lost,
    /// This node's gossip is silent, so the member's state is not known.
    Unknown,
}

/// A member of the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: String,
    pub presence: Presence,
    /// Whether it is ephemeral, and so causes no alert.
    pub is_ephemeral: bool,
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// The members by their names, with this node.
    pub members: BTreeMap<String, Member>,
    /// The names of the guests, by their public keys.
    pub guests: BTreeMap<String, String>,
    /// Whether the gossip of this node is silent. It can then report only its own faults.
    pub is_blind: bool,
}

impl View {
    /// The view of a node; `None` if it is no member.
    pub fn of(reconciler: &Reconciler, now: UnixTime) -> Option<View> {
        let membership = reconciler.membership();
        let own = &reconciler.local().record;
        // A node that is shut out would report all others as missing.
        if !membership.ledger().is_member(&own.node_id) || membership.status().standing != Standing::Member {
            return None;
        }

        let listed = if reconciler.history().silent_since.is_some() { None } else { reconciler.members() };
        let member =
            |id, presence| Member { id: ToString::to_string(id), presence, is_ephemeral: membership.is_ephemeral(id) };

        let mut members = BTreeMap::new();
        // If several identities have one name, each loop overrides the loops before it.
        for join in membership.ledger().members() {
            members.insert(join.name.clone(), member(&join.node, Presence::Lost));
        }
        for missing in reconciler.sightings().missing() {
            members.insert(missing.name.clone(), member(&missing.node_id, absence(missing, now)));
        }
        for peer in reconciler.roster().verified().filter(|peer| membership.ledger().is_member(&peer.record().node_id))
        {
            let name = &peer.record().name;
            let presence = match peer.status() {
                Status::Alive => Presence::Alive,
                Status::Leaving => Presence::Left,
                _ => continue,
            };
            members.insert(name.clone(), member(&peer.record().node_id, presence));
        }
        members.insert(own.name.clone(), member(&own.node_id, Presence::Alive));

        // A member that was renamed still has its former name in the ledger. That entry is dropped here.
        let is_living = |member: &Member| member.presence == Presence::Alive;
        let living_ids: Vec<String> =
            members.values().filter(|member| is_living(member)).map(|member| member.id.clone()).collect();
        members.retain(|_, member| is_living(member) || !living_ids.contains(&member.id));

        if listed.is_none() {
            for (_, member) in members.iter_mut().filter(|(name, _)| **name != own.name) {
                member.presence = Presence::Unknown;
            }
        }

        let guests = membership.guests().into_iter().map(|guest| (guest.key.to_string(), guest.name.clone()));
        Some(View { members, guests: guests.collect(), is_blind: listed.is_none() })
    }

    /// The number of the members that have one of these presences, and are not ephemeral.
    pub(super) fn count(&self, presences: &[Presence]) -> usize {
        self.members.values().filter(|member| !member.is_ephemeral && presences.contains(&member.presence)).count()
    }

    /// The names of the members that have this presence.
    pub fn names(&self, presence: Presence) -> impl Iterator<Item = &String> {
        self.members.iter().filter(move |(_, member)| member.presence == presence).map(|(name, _)| name)
    }
}

fn absence(missing: &Missing, now: UnixTime) -> Presence {
    let is_overdue = missing.last_seen.is_some_and(|seen| now.since(seen) > MAX_SHUTDOWN);
    if missing.left && !is_overdue { Presence::Left } else { Presence::Lost }
}

#[cfg(test)]
mod tests {
    use super::{Missing, Presence, UnixTime, absence};
    use mesh::Identity;

    #[test]
    fn a_member_that_does_not_return_from_a_shutdown_is_lost() {
        let missing = Missing {
            name: "pc2".to_owned(),
            node_id: Identity::from_seed(&[2; 32]).node_id().clone(),
            last_seen: Some(UnixTime::EPOCH),
            left: true,
            is_left_out: false,
            addresses: Vec::new(),
        };
        let after = |hours: u64| absence(&missing, UnixTime::from_secs(hours * 3600));
        assert_eq!([64, 73].map(after), [Presence::Left, Presence::Lost]);
    }
}
