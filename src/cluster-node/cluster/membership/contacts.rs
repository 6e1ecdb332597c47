//! Schedules the exchanges of statements, and chooses the address of each peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::event::{NoResponse, Ticket};
use super::message::{Probe, Report};
use super::observation::Observation;
use super::statement::Bytes;
use super::status::Dispute;
use super::{Action, Membership};
use crate::Status;
use crate::reconciler::socket;
use crate::span::{divided, millis};
use base::{Time, UnixTime};
use mesh::WgKey;

/// Maximum number of requests in flight.
const MAX_PARALLEL_REQUESTS: usize = 32;
/// The limits of the exponential backoff between two exchanges with one node.
const MIN_BACKOFF: Duration = Duration::from_millis(400);
const MAX_BACKOFF: Duration = Duration::from_secs(20);
/// The author of a statement pushes it to every node. The other nodes wait this long, plus a jitter of up to the same
/// time, before they begin exchanges of their own.
const HEAD_START: Duration = Duration::from_millis(1500);
/// Rate limit of polls: exchanges that push no new statement.
const MAX_POLLS_PER_PERIOD: usize = 3;
const POLL_PERIOD: Duration = Duration::from_secs(1);
/// Interval between anti-entropy exchanges, each with one live member: at rest, and while members join.
const IDLE_SYNC_INTERVAL: Duration = Duration::from_secs(300);
const BUSY_SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// The interval on a node with `serf agent`. No member can push a statement to it, so it learns of an expulsion only so.
const PULL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a member's report that it keeps the old key stays valid. The member is polled again well before that.
const HOLD_LIFETIME: Duration = Duration::from_secs(15);
/// After a day, an expelled node that has not answered is tried only once an hour.
const DAY: Duration = Duration::from_hours(24);
const HOUR: Duration = Duration::from_hours(1);
/// The limits of the exponential backoff for probing the seeds that gossip has not joined.
const FIRST_PROBE_INTERVAL: Duration = Duration::from_secs(3);
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(40);

/// The state of the exchanges with all other nodes.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// The peers by WireGuard key, which is the sender's identity in a sealed message.
    pub peers: BTreeMap<WgKey, Contact>,
    pub requests: BTreeMap<Ticket, Request>,
    last_ticket: Ticket,
    /// The start of the present period of polls, and their number in it.
    poll_period_start: Time,
    polls_in_period: usize,
    /// When the next anti-entropy exchange is due, when the last one began, and how many there were.
    sync_due: Option<Time>,
    sync_started: Option<Time>,
    syncs: usize,
    /// Whether any member has answered since this node was last alone.
    pub synced: bool,
    /// When gossip first listed another node as alive, since this node was last alone.
    pub met_at: Option<Time>,
    /// Whether gossip has listed another node as alive since the start.
    pub has_met_any: bool,
    /// Whether this node has already logged that it ignores a node of its former cluster.
    pub has_met_former_cluster: bool,
    /// The seeds of this node.
    pub targets: Vec<String>,
    /// The mesh addresses of the nodes that are reachable only through their tunnels, by WireGuard key.
    detours: BTreeMap<WgKey, Ipv4Addr>,
    /// While there are targets to probe: the time of the next probes, and the interval before them.
    probes: Option<(Time, Duration)>,
    /// Whether this node was alone at the last pass.
    was_alone: bool,
    /// The seed that has reported this node's key as superseded, and when.
    pub superseded: Option<(String, Time)>,
}

/// The state of the exchanges with one node.
#[derive(Debug, Default)]
pub(super) struct Contact {
    /// Whether this node has new statements to push to it.
    pub push: bool,
    due: Time,
    /// Number of exchanges since the ledger's target last changed or this node signed a statement.
    attempts: u32,
    /// Which of its addresses to try.
    pub address_index: usize,
    /// The address for the next exchange only, in place of the one at `address_index`.
    pub next_address: Option<SocketAddr>,
    /// An address at which it has answered a probe.
    pub probed: Option<SocketAddr>,
    /// Its last report since the ledger's target last changed, and the time of that report.
    pub report: Option<Report>,
    pub reported_at: Time,
    /// The outcome of the last exchange since the ledger's target last changed.
    pub outcome: Option<Result<(), NoResponse>>,
    pub last_attempt: Option<Attempt>,
    /// The dispute that the last merge of its statements detected, and when.
    pub dispute: Option<(Dispute, Time)>,
    /// Whether an exchange was scheduled to give it this node's mark.
    pub was_sent_mark: bool,
    /// When an exchange was scheduled to learn its age.
    pub age_asked_at: Option<Time>,
}

/// An exchange that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub ended_at: Time,
    pub address: SocketAddr,
    /// Whether it has reached the node, or at least its gossip.
    pub is_reached: bool,
}

/// A request that waits for its response.
#[derive(Debug)]
pub(super) enum Request {
    /// `follow_up`: this is the second request, with the statements that the peer lacks.
    Exchange {
        to: WgKey,
        address: SocketAddr,
        nonce: Bytes<32>,
        follow_up: bool,
    },
    Probe {
        target: String,
        address: SocketAddr,
        probe: Probe,
    },
}

impl Contacts {
    /// Schedules an exchange because a node has become alive in gossip: it may know statements that this node lacks.
    pub fn met(&mut self, now: Time) {
        self.met_at.get_or_insert(now);
        self.has_met_any = true;
        let due = self.sync_started.map_or(now, |started| started + BUSY_SYNC_INTERVAL);
        self.sync_due = Some(self.sync_due.map_or(due, |earlier| earlier.min(due)));
    }

    /// Starts exchanges with one live member after the other, until one answers.
    pub fn resync(&mut self, now: Time) {
        self.synced = false;
        self.met(now);
    }

    /// Until when a member is known to keep the old key for nodes with `serf agent`; `None` if none reports that.
    pub fn held_until(&self) -> Option<Time> {
        let holding =
            self.peers.values().filter(|contact| contact.report.as_ref().is_some_and(|report| report.holding));
        holding.map(|contact| contact.reported_at + HOLD_LIFETIME).max()
    }

    /// Forgets the other nodes. Responses to requests in flight are ignored.
    pub fn clear(&mut self) {
        let last_ticket = self.last_ticket;
        let targets = std::mem::take(&mut self.targets);
        let detours = std::mem::take(&mut self.detours);
        *self = Contacts {
            last_ticket,
            targets,
            detours,
            met_at: self.met_at,
            has_met_any: self.has_met_any,
            sync_due: Some(Time::ZERO),
            ..Contacts::default()
        };
    }

    /// Where to connect for the node `to`, which is known at `address`.
    pub fn route(&self, to: WgKey, address: SocketAddr) -> SocketAddr {
        self.detours.get(&to).map_or(address, |mesh| SocketAddr::from((*mesh, address.port())))
    }

    /// Registers a request, and returns its ticket.
    pub fn begin(&mut self, request: Request) -> Ticket {
        self.last_ticket += 1;
        self.requests.insert(self.last_ticket, request);
        self.last_ticket
    }
}

impl Membership {
    /// Records the nodes that are reached at their mesh addresses. Those addresses are never stored, because a stored
    /// address must work without a tunnel.
    pub fn set_detours(&mut self, detours: BTreeMap<WgKey, Ipv4Addr>) {
        self.contacts.detours = detours;
    }

    /// The last gossip address of a member, or else the addresses with which it joined.
    pub(crate) fn addresses_of(&self, node: &mesh::NodeId) -> Vec<SocketAddr> {
        if let Some(address) = self.stored.addresses.get(node) {
            return vec![*address];
        }

        let record = self.ledger.statement_of(node).and_then(|statement| statement.record());
        record.iter().flat_map(|record| &record.endpoints).map(|at| SocketAddr::new(at.ip(), self.port)).collect()
    }

    /// Schedules an exchange with a member that may be at `address`. No other node can read the request.
    pub(crate) fn try_at(&mut self, node: &mesh::NodeId, address: SocketAddr) {
        let Some(wireguard) = self.ledger.join_of(node).map(|join| join.wireguard) else { return };
        let contact = self.contacts.peers.entry(wireguard).or_default();
        contact.probed = Some(address);
        contact.address_index = 0;
        self.changed = true;
        self.push_to(wireguard);
    }

    /// Schedules an immediate exchange with every node, as after this node has signed a statement.
    pub(super) fn push_to_all(&mut self) {
        for join in self.ledger.identities() {
            let contact = self.contacts.peers.entry(join.wireguard).or_default();
            contact.push = true;
            contact.due = Time::ZERO;
            contact.attempts = 0;
        }
    }

    /// Schedules an immediate exchange with one node.
    pub(super) fn push_to(&mut self, wireguard: WgKey) {
        let contact = self.contacts.peers.entry(wireguard).or_default();
        contact.push = true;
        contact.due = Time::ZERO;
        contact.attempts = 0;
    }

    /// Resets the backoff of all polls after the guests have changed, and delays them so that the author can push
    /// first.
    pub(super) fn expect_push(&mut self) {
        for contact in self.contacts.peers.values_mut() {
            contact.due = self.now.boot() + HEAD_START;
            contact.attempts = 0;
        }
    }

    /// Discards the reports of all members after the target key has changed, and schedules new exchanges.
    pub(super) fn restart_contacts(&mut self) {
        let [low, high, ..] = *self.generator.draw();
        let random = u64::from(u16::from_le_bytes([low, high]));
        let jitter = Duration::from_millis(random % millis(HEAD_START));
        let due = self.now.boot() + HEAD_START + jitter;
        for join in self.ledger.members() {
            let contact = self.contacts.peers.entry(join.wireguard).or_default();
            contact.report = None;
            contact.outcome = None;
            contact.attempts = 0;
            contact.due = if contact.push { Time::ZERO } else { due };
        }
    }

    /// Discards the report and the outcome of each node that is no longer a member. Its report must not delay the key
    /// change. Without an outcome it is contacted again, and receives the proof of its exclusion.
    pub(super) fn drop_outdated_reports(&mut self) {
        let members: BTreeSet<WgKey> = self.ledger.members().map(|join| join.wireguard).collect();
        for (wireguard, contact) in &mut self.contacts.peers {
            if contact.report.is_some() && !members.contains(wireguard) {
                contact.report = None;
                contact.outcome = None;
            }
        }
    }

    /// Starts the exchanges and probes that are due.
    pub(super) fn contact(&mut self) {
        let now = self.now.boot();
        if now >= self.contacts.poll_period_start + POLL_PERIOD {
            self.contacts.poll_period_start = now;
            self.contacts.polls_in_period = 0;
        }
        self.sync();

        let mut wanted = self.wanted();
        wanted.sort_unstable_by_key(|wanted| (wanted.rank, wanted.due));
        for Wanted { rank, due, wireguard, max_backoff } in wanted {
            let is_poll = matches!(rank, Rank::Behind | Rank::Absent);
            let is_throttled = is_poll && self.contacts.polls_in_period >= MAX_POLLS_PER_PERIOD;
            let due = if is_throttled { due.max(self.contacts.poll_period_start + POLL_PERIOD) } else { due };
            if self.contacts.requests.len() >= MAX_PARALLEL_REQUESTS || !self.poll_deadline(due) {
                continue;
            }

            if is_poll {
                self.contacts.polls_in_period += 1;
            }
            let contact = self.contacts.peers.entry(wireguard).or_default();
            // The backoff doubles with each attempt. The limit of the exponent only prevents an overflow.
            let doublings = contact.attempts.min(16);
            let backoff = MIN_BACKOFF.saturating_mul(1 << doublings);
            contact.due = now + backoff.min(max_backoff);
            contact.push = false;
            contact.attempts = contact.attempts.saturating_add(1);
            if let Some(address) = contact.next_address.take().or_else(|| self.address_of(wireguard)) {
                self.request(wireguard, address, None);
            }
        }

        self.probe_targets();
    }

    /// Picks the next live member for an anti-entropy exchange, if one is due.
    fn sync(&mut self) {
        let Some(due) = self.contacts.sync_due else { return };
        if !self.poll_deadline(due) {
            return;
        }
        let peers = self.direct_peers();
        // Each node starts at another offset, which spreads the load.
        let index = (usize::from(self.wireguard.0[0]) + self.contacts.syncs) % peers.len().max(1);
        let at_rest = if self.direct { IDLE_SYNC_INTERVAL } else { PULL_INTERVAL };
        let pause = if self.contacts.synced || peers.is_empty() { at_rest } else { BUSY_SYNC_INTERVAL };
        self.contacts.sync_due = Some(self.now.boot() + pause);
        self.wake_at(self.now.boot() + pause);
        if let Some((key, _)) = peers.get(index) {
            self.contacts.sync_started = Some(self.now.boot());
            self.contacts.syncs += 1;
            self.contacts.peers.entry(*key).or_default().push = true;
        }
    }

    /// The nodes with which an exchange is needed, now or later.
    fn wanted(&self) -> Vec<Wanted> {
        let listed = self.by_node();
        let target = self.target_key();
        let busy: BTreeSet<WgKey> = self.contacts.requests.values().filter_map(Request::receiver).collect();
        let live: BTreeSet<SocketAddr> = self.live_peers().map(|peer| peer.seen.address).collect();
        let own = self.observed.get(&self.name).map(|seen| seen.address);
        // Until the first key change all nodes have the same key, and gossip reconnects to failed members by itself. So
        // absent members are polled repeatedly only after that change, or while this node is alone.
        let polls_absent = self.ledger.is_rekeyed() || self.ledger.target().is_some() || self.is_alone();

        let others = self.ledger.identities().filter(|join| join.wireguard != self.wireguard);
        let sought = others.filter(|join| !self.stored.dormant.contains(&join.node));

        let no_contact = Contact::default();
        let mut wanted = Vec::new();
        for join in sought.filter(|join| !busy.contains(&join.wireguard)) {
            let contact = self.contacts.peers.get(&join.wireguard).unwrap_or(&no_contact);
            let seen = listed.get(&join.node);
            let alive = seen.filter(|seen| seen.is_alive());
            let address = self.stored.addresses.get(&join.node).copied();
            // A node counts as replaced if another one has its address now. If it runs elsewhere, it contacts this node
            // by itself.
            let replaced = alive.is_none() && address.is_some_and(|at| live.contains(&at) || Some(at) == own);

            let mut max_backoff = MAX_BACKOFF;
            let rank = if let Some(expelled) = self.ledger.expelled().of(&join.node) {
                let notified = contact.outcome == Some(Ok(())) && contact.dispute.is_none();
                if self.now.unix() > UnixTime::from_secs(expelled.at) + DAY && contact.dispute.is_none() {
                    max_backoff = HOUR;
                }
                if notified || replaced {
                    continue;
                }
                if contact.push { Rank::PushToAbsent } else { Rank::Absent }
            } else if let Some(seen) = alive {
                let lacks_key = target.is_some_and(|key| !seen.uses(key));
                let behind = seen.direct && (lacks_key || self.lacks_guests(join.wireguard));
                // A member in a dispute is polled too: only an exchange can detect that the owner has resolved it.
                if contact.push {
                    Rank::Push
                } else if behind || contact.dispute.is_some() {
                    Rank::Behind
                } else {
                    continue;
                }
            } else if contact.push && (!replaced || contact.probed.is_some()) {
                Rank::PushToAbsent
            } else {
                let has_left = seen.is_some_and(|seen| seen.status == Status::Left);
                let is_polled = polls_absent || contact.attempts == 0;
                if replaced || has_left || !is_polled {
                    continue;
                }
                Rank::Absent
            };

            let is_holding = contact.report.as_ref().is_some_and(|report| report.holding) && !self.is_settled();
            let due = match rank {
                Rank::Push | Rank::PushToAbsent => Time::ZERO,
                _ if is_holding => contact.due.min(contact.reported_at + divided(HOLD_LIFETIME, 3)),
                Rank::Behind | Rank::Absent => contact.due,
            };
            wanted.push(Wanted { rank, due, wireguard: join.wireguard, max_backoff });
        }

        wanted
    }

    /// The address at which to try a node. After a failure the next one is tried: an expelled node can forge a member's
    /// address in gossip, but not the endpoints in its signed record.
    fn address_of(&self, wireguard: WgKey) -> Option<SocketAddr> {
        let join = self.ledger.identities().find(|join| join.wireguard == wireguard)?;
        let contact = self.contacts.peers.get(&wireguard)?;
        let listed = self.observed.get(&join.name).filter(|seen| seen.node.as_ref() == Some(&join.node));
        let reported = contact.report.as_ref().and_then(|report| report.address);
        let stored = self.stored.addresses.get(&join.node).copied();

        let mut all: Vec<SocketAddr> = Vec::new();
        // The latest join and the stored address may belong to a clone of the node that no longer runs. So if the name
        // in the join is not alive, the identity is also sought under any other name.
        let is_live = |seen: &&Observation| seen.is_alive() && seen.node.as_ref() == Some(&join.node);
        let is_gone = listed.is_none_or(|seen| !seen.is_alive());
        let renamed = if is_gone { self.observed.values().find(is_live) } else { None };
        let renamed = renamed.map(|seen| seen.address);
        let listed = listed.map(|seen| seen.address);
        all.extend([contact.probed, reported, renamed, stored, listed].into_iter().flatten());

        if all.is_empty() || contact.address_index > 0 {
            let port = all.first().map_or(self.port, SocketAddr::port);
            let record = self.ledger.statement_of(&join.node)?.record()?;
            all.extend(record.endpoints.iter().map(|endpoint| SocketAddr::new(endpoint.ip(), port)));
        }

        let mut distinct = BTreeSet::new();
        all.retain(|address| distinct.insert(*address));
        all.get(contact.address_index % all.len().max(1)).copied()
    }

    /// Probes the seeds that are not live members of gossip: they may have a newer key. A node that is not alone also
    /// probes, because its peers may all have the same superseded key.
    fn probe_targets(&mut self) {
        let is_alone = self.is_alone();
        if self.contacts.was_alone != is_alone {
            self.contacts.was_alone = is_alone;
            self.contacts.probes = None;
            self.contacts.superseded = None;
        }

        let alive = self.observed.values().filter(|seen| seen.is_alive());
        let found: BTreeSet<SocketAddr> = alive.map(|seen| seen.address).collect();
        // Unless this node is alone, only seeds that are IP addresses are probed. A host name may resolve to a live
        // member, and would then be probed forever.
        let is_lost = |target: &&String| is_alone || socket(target, self.port).is_some_and(|at| !found.contains(&at));
        let lost: Vec<String> = self.contacts.targets.iter().filter(is_lost).cloned().collect();
        if lost.is_empty() {
            self.contacts.probes = None;
            return;
        }

        let first = (self.now.boot() + FIRST_PROBE_INTERVAL, FIRST_PROBE_INTERVAL);
        let (due, pause) = *self.contacts.probes.get_or_insert(first);
        if self.poll_deadline(due) {
            let pause = pause.saturating_mul(2).min(MAX_PROBE_INTERVAL);
            self.contacts.probes = Some((self.now.boot() + pause, pause));
            self.wake_at(self.now.boot() + pause);
            self.actions.extend(lost.into_iter().map(Action::Resolve));
        }
    }
}

impl Request {
    fn receiver(&self) -> Option<WgKey> {
        if let Request::Exchange { to, .. } = self { Some(*to) } else { None }
    }
}

/// A node with which an exchange is needed.
struct Wanted {
    rank: Rank,
    due: Time,
    wireguard: WgKey,
    max_backoff: Duration,
}

/// The reasons for an exchange, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// This node has new statements for a live member.
    Push,
    /// This node has new statements for a node that is not alive in gossip.
    PushToAbsent,
    /// A live member lacks the target key or the current guests, or was on the other side of a dispute.
    Behind,
    /// A node that is not alive in gossip may have another key.
    Absent,
}
