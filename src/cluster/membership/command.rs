//! The operator's commands. Each one only records a statement: the nodes complete the change even if the caller exits.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

use super::event::NoResponse;
use super::guests::{GuestRefusal, GuestRequest, Overview, Profile};
use super::observation::Observation;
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
    /// Report the progress, and change nothing.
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
    /// Sign the primary key for the offline nodes, after a manual `keys` step has changed the keyrings of all others.
    Stepped {
        /// Whether a key was removed. If no earlier key is left, a barrier excludes unknown holders of those keys.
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
    /// Ask every live member for its guests and their handshakes.
    SurveyGuests {
        /// Whether a change follows, for which this node must have synchronized its ledger.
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
    /// The keys that were in the keyring before the command.
    pub replaced: Vec<Fingerprint>,
    /// The guest that it has added.
    pub guest: Option<Profile>,
}

/// Why a command has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Refused {
    /// The node has not synchronized its ledger yet. The command may be repeated.
    NotYet,
    /// This node is not a member.
    Outsider(Standing),
    /// The node to expel is this one.
    Own,
    /// No node has had that name.
    Unknown,
    /// The node was renamed; this is its current name.
    Renamed(String),
    /// A live node with another name has the same identity.
    Copy(String, NodeId),
    /// These members of gossip have no valid record.
    Strangers(Vec<String>),
    /// These legacy nodes are offline, and cannot fetch a new key by themselves.
    OlderAway(Vec<String>),
    /// The ledger has other members, but this node has met none since it started.
    Isolated,
    /// Legacy nodes need a free slot in their keyrings; this is the number of installed keys.
    TooManyKeys(usize),
    /// The ledger is full.
    Full,
    /// The guest cannot be added or removed.
    Guest(GuestRefusal),
}

/// The progress of the key change on all members.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Progress {
    /// The state of this node.
    pub status: Status,
    /// The target key.
    pub target: Option<Fingerprint>,
    /// The members, this node included, by name. They get the key, and no other identity does.
    pub nodes: Vec<NodeProgress>,
    /// The live members of gossip without a valid record.
    pub strangers: Vec<String>,
    /// The live members of gossip that are excluded. They have another key, so gossip marks them failed within seconds.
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
    /// Whether its gossip tags mark it as a legacy node, which cannot fetch a key by itself.
    pub older: bool,
    /// Why it cannot store the statements or the key.
    pub unsaved: Option<String>,
}

/// The stage of a member in a key change, the most advanced first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reach {
    /// Its record in gossip names the target key.
    Current,
    /// It reports that it uses the target key, but its record in gossip is not updated yet.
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
    /// Executes a command.
    pub(super) fn execute(&mut self, command: Command) -> Result<Recorded, Refused> {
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
        let has_peers = self.live_peers().any(|(.., seen)| seen.direct);
        let is_new = self.contacts.met_ms.is_none_or(|met_ms| self.now.boot_ms < met_ms + FIRST_SYNC_TIMEOUT_MS);
        let is_synced = self.contacts.synced || !has_peers || !is_new;
        let primary = self.primary().id();
        let is_foreign = !self.own_keys().contains(primary) && !self.rollout.gossiped_keys.contains(primary);
        let is_ready = self.connected_ms.is_some() && self.is_member() && is_synced && !is_foreign;
        if is_ready { Ok(()) } else { Err(Refused::NotYet) }
    }

    fn expel(&mut self, wanted: &str) -> Result<Vec<Expulsion>, Refused> {
        self.check_authority()?;
        let joins = self.resolve(wanted)?;
        let name = joins.first().map_or(wanted, |join| &join.name).to_owned();
        let is_stranger = self.observed.get(wanted).is_some_and(|seen| {
            seen.node.as_ref().is_none_or(|node| self.ledger.join_of(node).is_none()) && is_name(wanted)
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
            // A record can name any WireGuard key. The key of a remaining member must not be refused.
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
        let signed = self.sign_barrier(Reason::Expulsion { name }, expels.clone(), None) && self.sign_new_key();
        if signed { Ok(expels) } else { Err(Refused::Full) }
    }

    /// Resolves a node id or a name to identities, the one that joined last first. A name matches every identity whose
    /// latest name it is, because an attacker with a stolen node can create new identities.
    fn resolve(&self, wanted: &str) -> Result<Vec<Join>, Refused> {
        if wanted == self.name || wanted == self.own_id().as_str() {
            return Err(Refused::Own);
        }
        if let Some(join) = self.ledger.identities().find(|join| join.node.as_str() == wanted) {
            return Ok(vec![join.clone()]);
        }
        let listed = self.observed.get(wanted).and_then(|seen| seen.node.as_ref());
        let named: BTreeSet<&NodeId> =
            self.ledger.joins().filter(|join| join.name == wanted).map(|join| &join.node).chain(listed).collect();
        // An id in gossip is unauthenticated: an expelled node could announce a member's id under its own name.
        let has_signed = |node: &NodeId| self.ledger.joins().any(|join| join.node == *node && join.name == wanted);
        let (mut matched, mut renamed) = (Vec::new(), None);
        let is_contested = listed.is_some_and(|node| !has_signed(node)) && named.len() > 1;
        for join in named.into_iter().filter_map(|node| self.ledger.join_of(node)) {
            let is_clone = |(name, seen): &(&String, &Observation)| {
                *name != wanted && seen.is_alive() && seen.node.as_ref() == Some(&join.node)
            };
            let clone = self.observed.iter().find(is_clone).map(|(name, _)| name.clone());
            match clone {
                Some(clone) if listed == Some(&join.node) && !is_contested => {
                    return Err(Refused::Copy(clone, join.node.clone()));
                }
                Some(clone) => renamed = Some(clone),
                None if join.name != wanted && !(listed == Some(&join.node) && has_signed(&join.node)) => {
                    renamed = Some(join.name.clone())
                }
                None if join.node == *self.own_id() => return Err(Refused::Own),
                None => matched.push(join.clone()),
            }
        }
        let generation =
            |join: &Join| self.ledger.statement_of(&join.node).map(super::statement::Statement::generation);
        matched.sort_by_key(|join| std::cmp::Reverse((listed == Some(&join.node), generation(join))));
        match renamed {
            Some(name) if matched.is_empty() && !self.observed.contains_key(wanted) => Err(Refused::Renamed(name)),
            _ => Ok(matched),
        }
    }

    fn rotate(&mut self, serf_agents: Vec<String>) -> Result<(), Refused> {
        self.check_authority()?;
        let is_excluded =
            |name: &String| self.ledger.rekeying().any(|(_, barrier)| barrier.expelled_name() == Some(name));
        let strangers: Vec<String> =
            self.strangers().filter(|name| !serf_agents.contains(name) && !is_excluded(name)).cloned().collect();
        if !strangers.is_empty() {
            return Err(Refused::Strangers(strangers));
        }
        let is_legacy = |(name, seen): &(&String, &Observation)| {
            let is_member = seen.node.as_ref().is_some_and(|node| self.ledger.is_member(node));
            is_member && !seen.direct || serf_agents.contains(name)
        };
        let (present, away): (Vec<_>, Vec<_>) =
            self.observed.iter().filter(is_legacy).partition(|(_, seen)| seen.is_alive());
        if !away.is_empty() {
            return Err(Refused::OlderAway(away.into_iter().map(|(name, _)| name.clone()).collect()));
        }
        if !present.is_empty() && self.ring().len() >= keyring::MAX_KEYS {
            return Err(Refused::TooManyKeys(self.ring().len()));
        }
        if self.contacts.met_ms.is_none() && self.ledger.members().any(|join| join.name != self.name) {
            return Err(Refused::Isolated);
        }
        let signed = !self.is_full()
            && self.sign_barrier(Reason::Rotation { serf_agents }, Vec::new(), None)
            && self.sign_new_key();
        if signed { Ok(()) } else { Err(Refused::Full) }
    }

    fn stepped(&mut self, removed: bool) -> Result<(), Refused> {
        self.check_authority()?;
        let key = self.primary().clone();
        if !self.is_settled() || !self.exposure().is_empty() {
            return Err(Refused::NotYet);
        }
        let is_last = removed && self.own_keys().iter().all(|other| other == key.id());
        let is_open = |other: &super::KeyId| other != key.id() && self.ledger.superseding(other).is_empty();
        let rekeys = is_last && self.ledger.keys().into_iter().any(is_open);
        if rekeys && !self.sign_barrier(Reason::Rotation { serf_agents: Vec::new() }, Vec::new(), None) {
            return Err(Refused::Full);
        }
        if (rekeys || key != self.stored.key) && !self.sign_key(key, true) {
            return Err(Refused::Full);
        }
        Ok(())
    }

    /// The progress of the key change on all members.
    pub fn progress(&self) -> Progress {
        let (listed, status) = (self.by_node(), self.status());
        let target = if self.is_settled() { Some(self.primary()) } else { self.target_key() };
        let node = |join: &Join| {
            let (seen, contact) = (listed.get(&join.node), self.contacts.peers.get(&join.wireguard));
            let report = contact.and_then(|contact| contact.report.as_ref());
            let is_alive = seen.is_some_and(|seen| seen.is_alive());
            let is_own = join.node == *self.own_id();
            let reach = match contact.and_then(|contact| contact.outcome) {
                _ if is_own => {
                    if self.is_settled() {
                        Reach::Current
                    } else {
                        Reach::Behind
                    }
                }
                _ if is_alive && seen.zip(target).is_some_and(|(seen, key)| seen.uses(key)) => Reach::Current,
                _ if report.zip(target).is_some_and(|(report, key)| report.uses == *key.id()) => Reach::Switched,
                Some(Err(NoResponse::NoAgent)) if seen.is_some_and(|seen| seen.direct) => Reach::NoAgent,
                Some(Err(NoResponse::Unreachable)) if seen.is_some_and(|seen| seen.direct) => Reach::Away,
                _ if is_alive || report.is_some() => Reach::Behind,
                _ => Reach::Away,
            };
            let unsaved =
                if is_own { status.unsaved.clone() } else { report.and_then(|report| report.unsaved.clone()) };
            let older = seen.is_some_and(|seen| !seen.direct);
            NodeProgress { name: join.name.clone(), node_id: join.node.clone(), reach, older, unsaved }
        };
        let mut nodes: Vec<NodeProgress> = self.ledger.members().map(node).collect();
        nodes.sort_by(|a, b| (&a.name, a.reach).cmp(&(&b.name, b.reach)));
        let is_excluded = |node: &NodeId| self.ledger.is_expelled(node) || self.barred.contains_key(node);
        let outsiders =
            self.observed.iter().filter(|(_, seen)| seen.is_alive() && seen.node.as_ref().is_some_and(is_excluded));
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
