//! The operator's commands. Each one only records a statement: the nodes complete the change even if the caller exits.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

use super::event::NoResponse;
use super::guests::{GuestRefusal, GuestRequest, Overview, Profile};
use super::sighting::Sighting;
use super::statement::{Join, Reason, is_name};
use super::status::{Standing, Status};
use super::{Action, Membership};
use mesh::keyring::{self, Fingerprint};
use mesh::{Expulsion, NodeId, WgKey, expelled};

/// After first contact with its cluster, a node waits at most this long for a member's statements before it accepts
/// commands. A barrier excludes every identity that its author does not know.
const FIRST_SYNC_TIMEOUT_MS: u64 = 8_000;

/// A command for the running agent.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", tag = "command")]
pub enum Command {
    /// Only report.
    Progress,
    /// Expel a node.
    Expel {
        /// Its name, or its node id.
        node: String,
    },
    /// Change the key.
    Rotate {
        /// The members of gossip without a record that get the new key, too.
        serf_agents: Vec<String>,
    },
    /// Record the key in use for the absent nodes, after a manual `keys` step has changed the keyrings of all others.
    Stepped {
        /// Whether a key was removed. If the cluster then has no earlier key left, their holders are shut out.
        removed: bool,
    },
    /// Ask the nodes at these addresses whether they have a newer key.
    Probe {
        /// Hosts, with or without a port.
        targets: Vec<String>,
    },
    /// Add a guest.
    AddGuest {
        /// Its name, key and rights.
        request: GuestRequest,
    },
    /// Remove a guest.
    RemoveGuest {
        /// Its name.
        name: String,
    },
    /// Ask every living member for its guests and their handshakes.
    SurveyGuests {
        /// Whether a change follows, so that this node must know its cluster first.
        before_change: bool,
    },
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Reply {
    /// What the command has recorded.
    pub outcome: Result<Recorded, Refused>,
    /// The state of the cluster after it.
    pub progress: Progress,
}

/// What a command has recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Recorded {
    /// The identities that it expels, or that were expelled before. The one that joined last comes first.
    pub expelled: Vec<Expulsion>,
    /// The keys that were in the ring until then.
    pub replaced: Vec<Fingerprint>,
    /// The guest that it has added.
    pub guest: Option<Profile>,
}

/// Why a command has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Refused {
    /// The node does not know its cluster yet. The command may be repeated.
    NotYet,
    /// This node is not a member.
    Outsider(Standing),
    /// The node to expel is this one.
    Own,
    /// No node has had that name.
    Unknown,
    /// The node of that name has this one now.
    Renamed(String),
    /// A living node with another name has the same identity.
    Copy(String, NodeId),
    /// These members of gossip have no valid record.
    Strangers(Vec<String>),
    /// These nodes are away, and cannot fetch a new key by themselves.
    OlderAway(Vec<String>),
    /// This node has members, and has met none since its start.
    Isolated,
    /// Older nodes need a free slot in their keyrings; this is the number of keys in use.
    TooManyKeys(usize),
    /// No further statement fits.
    Full,
    /// The guest cannot be added or removed.
    Guest(GuestRefusal),
}

/// The progress of the key change on all members.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Progress {
    /// The state of this node.
    pub status: Status,
    /// The key that the cluster is to use.
    pub target: Option<Fingerprint>,
    /// The members, this node included, by name. They get the key, and no other identity does.
    pub nodes: Vec<NodeProgress>,
    /// The living members of gossip without a valid record.
    pub strangers: Vec<String>,
    /// The living members of gossip that are shut out. Gossip notices within seconds that they have another key.
    pub outsiders: Vec<String>,
    /// The guests.
    #[serde(default)]
    pub guests: Overview,
}

/// The progress of the key change on one member.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NodeProgress {
    /// Its name.
    pub name: String,
    /// Its id.
    pub node_id: NodeId,
    /// Its stage.
    pub reach: Reach,
    /// Whether it cannot fetch a key by itself, as far as gossip shows.
    pub older: bool,
    /// Why it cannot store the statements or the key.
    pub unsaved: Option<String>,
}

/// The stage of a member in a key change, the most advanced first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reach {
    /// Gossip shows it with the key.
    Current,
    /// It says that it uses the key.
    Switched,
    /// It is up, and has another key.
    Behind,
    /// Its gossip is up, but its `node-agent` does not answer.
    NoAgent,
    /// It cannot be reached.
    Away,
}

impl Display for Refused {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Refused::NotYet => f.write_str("this node does not know its cluster yet; see 'node-agent status'"),
            Refused::Outsider(Standing::Expelled { by }) => write!(f, "{by} has expelled this node"),
            Refused::Outsider(_) => f.write_str("this node's key is superseded; see 'node-agent status'"),
            Refused::Own => f.write_str("it is this node; run it on another one"),
            Refused::Unknown => {
                f.write_str("no member has had that name or node id; 'node-agent peers' shows the present ones")
            }
            Refused::Renamed(name) => write!(f, "that node is called {name} now; expel it by that name"),
            Refused::Copy(name, node) => write!(
                f,
                "{name} has the same identity (a copied disk), and would be thrown out, too; give the one that is to \
                 stay a new one (a machine: 'node-agent new-identity'; else move identity.json away, and restart it), or expel both by 'node-agent expel {node}'"
            ),
            Refused::Strangers(names) => write!(
                f,
                "{} has no valid record; if it is a node of yours, start node-agent there; if it is a serf agent of \
                 yours, add '--serf-agent NAME'; else a stranger has the cluster's key: 'node-agent expel NAME'",
                names.join(", ")
            ),
            Refused::OlderAway(names) => write!(
                f,
                "{} is away, and cannot fetch the key by itself (an older version, or a serf agent); try again when it \
                 answers, upgrade it, or expel it",
                names.join(", ")
            ),
            Refused::Isolated => f.write_str(
                "this node has met no member since its start, and would shut out those that joined in the meantime; \
                 run it on a node that has, or expel the members that are gone",
            ),
            Refused::TooManyKeys(held) => {
                write!(
                    f,
                    "the nodes hold {held} keys, and {} are the most; remove one that is not in use",
                    keyring::MAX_KEYS
                )
            }
            Refused::Guest(refusal) => refusal.fmt(f),
            Refused::Full => {
                f.write_str("the record of this cluster's members is full; give every node a new CLUSTER_AUTH_KEY")
            }
        }
    }
}

impl Membership {
    /// Records what a command asks for.
    pub(super) fn obey(&mut self, command: Command) -> Result<Recorded, Refused> {
        let replaced = self.ring().iter().map(super::Secret::fingerprint).collect();
        let (mut expelled, mut guest) = (Vec::new(), None);
        match command {
            Command::Progress => {}
            Command::Expel { node } => expelled = self.expel(&node)?,
            Command::Rotate { serf_agents } => self.rotate(serf_agents)?,
            Command::Stepped { removed } => self.stepped(removed)?,
            Command::Probe { targets } => self.actions.extend(targets.into_iter().map(Action::Resolve)),
            Command::AddGuest { request } => guest = Some(self.add_guest(request)?),
            Command::RemoveGuest { name } => self.remove_guest(&name)?,
            Command::SurveyGuests { before_change } => {
                if before_change {
                    self.check_authority()?;
                }
                self.survey_guests();
            }
        }
        Ok(Recorded { expelled, replaced, guest })
    }

    /// Fails unless this node is a member and knows enough of the cluster to sign statements.
    pub(super) fn check_authority(&mut self) -> Result<(), Refused> {
        self.record_joins();
        let standing = self.status().standing;
        if standing != Standing::Member {
            return Err(Refused::Outsider(standing));
        }
        let has_peers = self.living().any(|(.., sighting)| sighting.direct);
        let is_new = self.contacts.met_ms.is_none_or(|met_ms| self.now.boot_ms < met_ms + FIRST_SYNC_TIMEOUT_MS);
        let is_informed = self.contacts.synced || !has_peers || !is_new;
        let primary = self.primary().id();
        let is_foreign = !self.own_keys().contains(primary) && !self.rollout.companions.contains(primary);
        let is_ready = self.connected_ms.is_some() && self.is_member() && is_informed && !is_foreign;
        if is_ready { Ok(()) } else { Err(Refused::NotYet) }
    }

    fn expel(&mut self, wanted: &str) -> Result<Vec<Expulsion>, Refused> {
        self.check_authority()?;
        let joins = self.resolve(wanted)?;
        let name = joins.first().map_or(wanted, |join| &join.name).to_owned();
        let is_stranger = self.sightings.get(wanted).is_some_and(|sighting| {
            sighting.node.as_ref().is_none_or(|node| self.ledger.join_of(node).is_none()) && is_name(wanted)
        });
        let (earlier, new): (Vec<&Join>, Vec<&Join>) =
            joins.iter().partition(|join| self.ledger.is_expelled(&join.node));
        let is_repeat = |one: &&Expulsion| {
            earlier.iter().any(|join| join.node == one.node_id) || one.name == wanted || one.node_id.as_str() == wanted
        };
        let earlier: Vec<Expulsion> = self.ledger.expelled().iter().filter(is_repeat).cloned().collect();
        let is_covered = self.ledger.leaks(self.stored.key.id()).next().is_none() || !self.is_settled();
        if new.is_empty() && !is_stranger && (earlier.is_empty() || is_covered) {
            return if earlier.is_empty() { Err(Refused::Unknown) } else { Ok(earlier) };
        }
        let expulsion = |join: &&Join| {
            // A record can name any WireGuard key. A key that a remaining member has must not be refused.
            let is_shared =
                self.ledger.members().any(|other| other.wireguard == join.wireguard && !joins.contains(other));
            let key = if is_shared { WgKey([0; 32]) } else { join.wireguard };
            Expulsion {
                node_id: join.node.clone(),
                key,
                at: self.now.unix_secs(),
                by: self.name.clone(),
                name: join.name.clone(),
            }
        };
        let mut expels: Vec<Expulsion> = new.iter().map(expulsion).collect();
        if self.ledger.expelled().iter().count() + expels.len() > expelled::MAX_ENTRIES {
            return Err(Refused::Full);
        }
        expels.extend(earlier.into_iter().filter(|_| !is_covered));
        let stated = self.state_barrier(Reason::Expulsion { name }, expels.clone(), None) && self.state_new_key();
        if stated { Ok(expels) } else { Err(Refused::Full) }
    }

    /// The identities that the owner means by a node id or a name, the one that joined last first. A name stands for
    /// every identity that had it last: the thief of a node can make new ones.
    fn resolve(&self, wanted: &str) -> Result<Vec<Join>, Refused> {
        if wanted == self.name || wanted == self.own_id().as_str() {
            return Err(Refused::Own);
        }
        if let Some(join) = self.ledger.identities().find(|join| join.node.as_str() == wanted) {
            return Ok(vec![join.clone()]);
        }
        let shown = self.sightings.get(wanted).and_then(|sighting| sighting.node.as_ref());
        let named: BTreeSet<&NodeId> =
            self.ledger.joins().filter(|join| join.name == wanted).map(|join| &join.node).chain(shown).collect();
        // What gossip shows is only a claim: an expelled node could put a member's id under its own name.
        let has_signed = |node: &NodeId| self.ledger.joins().any(|join| join.node == *node && join.name == wanted);
        let (mut meant, mut renamed) = (Vec::new(), None);
        let is_contested = shown.is_some_and(|node| !has_signed(node)) && named.len() > 1;
        for join in named.into_iter().filter_map(|node| self.ledger.join_of(node)) {
            let is_twin = |(name, sighting): &(&String, &Sighting)| {
                *name != wanted && sighting.is_alive() && sighting.node.as_ref() == Some(&join.node)
            };
            let twin = self.sightings.iter().find(is_twin).map(|(name, _)| name.clone());
            match twin {
                Some(twin) if shown == Some(&join.node) && !is_contested => {
                    return Err(Refused::Copy(twin, join.node.clone()));
                }
                Some(twin) => renamed = Some(twin),
                None if join.name != wanted && !(shown == Some(&join.node) && has_signed(&join.node)) => {
                    renamed = Some(join.name.clone())
                }
                None if join.node == *self.own_id() => return Err(Refused::Own),
                None => meant.push(join.clone()),
            }
        }
        let generation =
            |join: &Join| self.ledger.statement_of(&join.node).map(super::statement::Statement::generation);
        meant.sort_by_key(|join| std::cmp::Reverse((shown == Some(&join.node), generation(join))));
        match renamed {
            Some(name) if meant.is_empty() && !self.sightings.contains_key(wanted) => Err(Refused::Renamed(name)),
            _ => Ok(meant),
        }
    }

    fn rotate(&mut self, serf_agents: Vec<String>) -> Result<(), Refused> {
        self.check_authority()?;
        let is_out = |name: &String| self.ledger.closing().any(|(_, barrier)| barrier.expelled_name() == Some(name));
        let strangers: Vec<String> =
            self.strangers().filter(|name| !serf_agents.contains(name) && !is_out(name)).cloned().collect();
        if !strangers.is_empty() {
            return Err(Refused::Strangers(strangers));
        }
        let is_older = |(name, sighting): &(&String, &Sighting)| {
            let is_member = sighting.node.as_ref().is_some_and(|node| self.ledger.is_member(node));
            is_member && !sighting.direct || serf_agents.contains(name)
        };
        let (present, away): (Vec<_>, Vec<_>) =
            self.sightings.iter().filter(is_older).partition(|(_, sighting)| sighting.is_alive());
        if !away.is_empty() {
            return Err(Refused::OlderAway(away.into_iter().map(|(name, _)| name.clone()).collect()));
        }
        if !present.is_empty() && self.ring().len() >= keyring::MAX_KEYS {
            return Err(Refused::TooManyKeys(self.ring().len()));
        }
        if self.contacts.met_ms.is_none() && self.ledger.members().any(|join| join.name != self.name) {
            return Err(Refused::Isolated);
        }
        let stated = !self.is_full()
            && self.state_barrier(Reason::Rotation { serf_agents }, Vec::new(), None)
            && self.state_new_key();
        if stated { Ok(()) } else { Err(Refused::Full) }
    }

    fn stepped(&mut self, removed: bool) -> Result<(), Refused> {
        self.check_authority()?;
        let key = self.primary().clone();
        if !self.is_settled() || !self.exposure().is_empty() {
            return Err(Refused::NotYet);
        }
        let is_last = removed && self.own_keys().iter().all(|other| other == key.id());
        let is_open = |other: &super::KeyId| other != key.id() && self.ledger.superseding(other).is_empty();
        let closes = is_last && self.ledger.keys().into_iter().any(is_open);
        if closes && !self.state_barrier(Reason::Rotation { serf_agents: Vec::new() }, Vec::new(), None) {
            return Err(Refused::Full);
        }
        if (closes || key != self.stored.key) && !self.state_key(key, true) {
            return Err(Refused::Full);
        }
        Ok(())
    }

    /// The progress of the key change on all members.
    pub fn progress(&self) -> Progress {
        let (shown, status) = (self.by_node(), self.status());
        let target = if self.is_settled() { Some(self.primary()) } else { self.target_key() };
        let node = |join: &Join| {
            let (sighting, contact) = (shown.get(&join.node), self.contacts.peers.get(&join.wireguard));
            let report = contact.and_then(|contact| contact.report.as_ref());
            let is_alive = sighting.is_some_and(|sighting| sighting.is_alive());
            let is_own = join.node == *self.own_id();
            let reach = match contact.and_then(|contact| contact.outcome) {
                _ if is_own => {
                    if self.is_settled() {
                        Reach::Current
                    } else {
                        Reach::Behind
                    }
                }
                _ if is_alive && sighting.zip(target).is_some_and(|(sighting, key)| sighting.uses(key)) => {
                    Reach::Current
                }
                _ if report.zip(target).is_some_and(|(report, key)| report.uses == *key.id()) => Reach::Switched,
                Some(Err(NoResponse::NoAgent)) if sighting.is_some_and(|sighting| sighting.direct) => Reach::NoAgent,
                Some(Err(NoResponse::Unreachable)) if sighting.is_some_and(|sighting| sighting.direct) => Reach::Away,
                _ if is_alive || report.is_some() => Reach::Behind,
                _ => Reach::Away,
            };
            let unsaved =
                if is_own { status.unsaved.clone() } else { report.and_then(|report| report.unsaved.clone()) };
            let older = sighting.is_some_and(|sighting| !sighting.direct);
            NodeProgress { name: join.name.clone(), node_id: join.node.clone(), reach, older, unsaved }
        };
        let mut nodes: Vec<NodeProgress> = self.ledger.members().map(node).collect();
        nodes.sort_by(|a, b| (&a.name, a.reach).cmp(&(&b.name, b.reach)));
        let is_out = |node: &NodeId| self.ledger.is_expelled(node) || self.barred.contains_key(node);
        let outsiders = self
            .sightings
            .iter()
            .filter(|(_, sighting)| sighting.is_alive() && sighting.node.as_ref().is_some_and(is_out));
        Progress {
            target: target.map(super::Secret::fingerprint),
            nodes,
            strangers: self.strangers().cloned().collect(),
            outsiders: outsiders.map(|(name, _)| name.clone()).collect(),
            guests: self.guest_overview(),
            status,
        }
    }
}
