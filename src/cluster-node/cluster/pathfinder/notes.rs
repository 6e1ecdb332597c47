//! Finds a common peer for a path that is down, and agrees on the route with the node at the other end.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::link::{Link, Search};
use super::message::{Message, Note, Reply, Route};
use super::watch::Pace;
use super::{Output, Pathfinder, backoff};
use base::Time;

/// How long a new tunnel may take before a relay is sought: with NAT in the cluster, and without. The second covers one
/// lost handshake.
const NAT_GRACE: Duration = Duration::from_millis(500);
const PLAIN_GRACE: Duration = Duration::from_secs(7);
/// The limits of the interval between the attempts of a search. It doubles after every fourth attempt.
const MIN_SEARCH_INTERVAL: Duration = Duration::from_millis(500);
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// The number of peers that are asked in one attempt.
pub(super) const CARRIERS_PER_ATTEMPT: usize = 3;
/// For this long after a path went down, the device is read at the interval below.
const POLL_DURATION: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A path that is down for this long is reported.
const OUTAGE_DELAY: Duration = Duration::from_secs(20);
/// A relay that does not forward is avoided for this long.
const AVOID_DURATION: Duration = Duration::from_secs(120);
/// An avoided relay is tried again all the same if this many attempts have found no other.
const ATTEMPTS_BEFORE_FALLBACK: u32 = 4;
/// The endpoint in a carried note is at most this old.
const MAX_ENDPOINT_AGE: Duration = Duration::from_millis(250);
/// Maximum number of notes that wait for a read of the device.
const MAX_HELD_NOTES: usize = 256;
/// The minimum interval between two lookups of the join targets.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);

impl Pathfinder {
    /// Begins, continues or ends the search for a path to a living peer.
    pub(super) fn search(&mut self, now: Time, address: Ipv4Addr, pace: Pace) {
        let Some(link) = self.links.get_mut(&address) else { return };
        if link.moved_at.is_some() {
            return;
        }
        if !link.is_alive() || !link.is_down(now) {
            // The search is kept while a new route has yet to answer. If that route fails too, the outage still counts
            // from its beginning.
            if !link.is_alive() || link.heard_at.is_some() || link.session.is_some() {
                link.search = None;
            }
            return;
        }

        let first_due = if link.is_broken() { now } else { now + NAT_GRACE };
        let search = link.search.get_or_insert(Search::new(now, first_due));
        search.is_overdue = now >= search.since + OUTAGE_DELAY;
        let Search { since, due, attempts, failures, .. } = *search;
        let lacks_tunnel = link.is_direct() && link.session.is_none();

        self.wake_at(now, since + OUTAGE_DELAY);
        if lacks_tunnel && now < since + POLL_DURATION && self.poll_deadline(now, since + NAT_GRACE) {
            self.poll_device(now, POLL_INTERVAL);
        }
        if !self.poll_deadline(now, due) || !self.may_send(now, address) {
            return;
        }

        if lacks_tunnel {
            self.probe_join_addresses(now, address);
        }
        if pace.is_watching || now >= since + PLAIN_GRACE {
            // If the present path works after all, the pong arrives before any note.
            self.send_ping(now, address);
            for carrier in self.carriers(now, address, attempts) {
                self.send_note(carrier, address, Reply::Wanted);
            }
        }

        // A note and its answer pass two tunnels each.
        let pause = backoff(MIN_SEARCH_INTERVAL, failures / 4, MAX_SEARCH_INTERVAL).max(pace.delay.saturating_mul(2));
        let due = now + pause;
        if let Some(search) = self.links.get_mut(&address).and_then(|link| link.search.as_mut()) {
            search.due = due;
            search.attempts = attempts.saturating_add(1);
            search.failures = failures.saturating_add(1);
        }
        self.wake_at(now, due);
    }

    /// Ends the long pauses in the searches for a first relay, because a further peer may now carry notes.
    pub(super) fn hasten_searches(&mut self, now: Time) {
        for search in self.links.values_mut().filter(|link| link.is_direct()).filter_map(|link| link.search.as_mut()) {
            if search.due > now + MIN_SEARCH_INTERVAL {
                search.due = now + MIN_SEARCH_INTERVAL;
                search.attempts = 0;
                search.failures = 0;
            }
        }
    }

    /// Probes a peer at the addresses of the join targets that belong to no known peer. A node behind one-to-one NAT
    /// announces its private address, and only `NODE_JOIN` has the public one.
    fn probe_join_addresses(&mut self, now: Time, address: Ipv4Addr) {
        if self.resolved_at.is_none_or(|resolved_at| now >= resolved_at + RESOLVE_INTERVAL) {
            self.resolved_at = Some(now);
            self.outputs.push_back(Output::ResolveJoinTargets);
        }
        let Some(link) = self.links.get(&address) else { return };
        let is_at = |link: &Link, host: IpAddr| link.announced().chain(link.session).any(|at| at.ip() == host);
        let unclaimed = self.join_addresses.iter().filter(|host| !self.links.values().any(|link| is_at(link, **host)));
        let endpoints: Vec<_> = unclaimed.map(|host| SocketAddr::new(*host, link.peer.record().port)).collect();
        if !endpoints.is_empty() {
            self.outputs.push_back(Output::Probe(link.key(), endpoints));
        }
    }

    /// The peers to ask in this attempt. Relays and peers without NAT come first. The best one is asked in every
    /// attempt, because a round through all peers of a large LAN takes minutes. The others take turns.
    fn carriers(&self, now: Time, to: Ipv4Addr, attempts: u32) -> Vec<Ipv4Addr> {
        let mut able: Vec<_> = self.links.iter().filter(|(at, link)| **at != to && link.can_carry(now)).collect();
        able.sort_by_key(|(_, link)| (!link.is_relay, link.translated().is_some(), !link.is_outside()));
        let Some((first, others)) = able.split_first() else { return Vec::new() };
        let mut groups = others.chunks(CARRIERS_PER_ATTEMPT - 1);
        let turn = attempts as usize % groups.len().max(1);
        let group = groups.nth(turn).unwrap_or_default();
        std::iter::once(first).chain(group).map(|(address, _)| **address).collect()
    }

    /// Sends a note through the relay of the path, or else through the last carrier.
    pub(super) fn tell(&mut self, to: Ipv4Addr, reply: Reply) {
        if let Some(carrier) = self.links.get(&to).and_then(|link| link.route.via.or(link.carrier)) {
            self.send_note(carrier, to, reply);
        }
    }

    pub(super) fn send_note(&mut self, carrier: Ipv4Addr, peer: Ipv4Addr, reply: Reply) {
        let Some(link) = self.links.get_mut(&peer) else { return };
        let asks = reply == Reply::Wanted;
        let punches = link.punch.until.is_some();
        let has_session = link.session.is_some();
        let mut note = Note { peer, route: link.route, asks, punches, has_session, tag: [0; 16], seen_at: None };
        note.tag = link.pair_key(&self.identity).tag(&note.authenticated(self.own));
        if asks {
            self.budget.count_message();
        }
        self.outputs.push_back(Output::Send(carrier, Message::Carry(note)));
    }

    /// Handles a note for another node. The note is passed on with the author's endpoint, which may just have changed.
    /// So it waits for a read of the device, unless the last one is recent.
    pub(super) fn carry(&mut self, now: Time, author: Ipv4Addr, note: Note) {
        if self.read_at.is_some_and(|read_at| now < read_at + MAX_ENDPOINT_AGE) {
            self.pass_on(author, note);
        } else if self.held.len() < MAX_HELD_NOTES {
            self.held.push((author, note));
            self.read_device();
        }
    }

    /// Passes a note on if this node has direct tunnels to both nodes. No path has more than one relay.
    pub(super) fn pass_on(&mut self, author: Ipv4Addr, note: Note) {
        let direct = |address| self.links.get(address).filter(|link| link.is_direct());
        let (Some(from), Some(_)) = (direct(&author), direct(&note.peer)) else { return };
        let carried = Note { peer: author, seen_at: from.session, ..note };
        if note.route.via == Some(self.own) {
            self.outputs.push_back(Output::Forward);
        }
        self.outputs.push_back(Output::Send(note.peer, Message::Carried(carried)));
    }

    /// Handles a note that `carrier` has brought.
    pub(super) fn take_note(&mut self, now: Time, carrier: Ipv4Addr, note: Note) {
        let peer = note.peer;
        let can_relay = |relay| relay != peer && self.links.get(&relay).is_some_and(Link::is_direct);
        if !can_relay(carrier) {
            return;
        }

        let is_usable = note.route.via.is_none_or(can_relay);
        let Some(link) = self.links.get_mut(&peer) else { return };
        if !link.pair_key(&self.identity).verify(&note.authenticated(peer), &note.tag) {
            return;
        }

        // A note may be a replay, or come from a peer that is only slow. So a note ends a direct tunnel only when this
        // node has confirmed the failure itself.
        let wants_relay = if note.route.via.is_some() { note.route > link.route } else { note.asks };
        if link.is_direct() && wants_relay && !self.confirms_failure(now, peer) {
            return;
        }

        let Some(link) = self.links.get_mut(&peer) else { return };
        link.carrier = Some(carrier);
        let is_moved = note.seen_at.is_some() && link.punch.seen_at != note.seen_at && link.route.via == Some(carrier);
        // Two relays may see a peer at different ports, so only the present relay's view counts.
        if link.route.via.is_none_or(|via| via == carrier) {
            link.punch.seen_at = note.seen_at.or(link.punch.seen_at);
        }

        if note.route > link.route {
            // If this node cannot use the proposed relay, it proposes the carrier instead.
            let other = Route { epoch: note.route.epoch.saturating_add(1), via: Some(carrier) };
            self.set_route(now, peer, if is_usable { note.route } else { other });
        }

        let is_stalled = match self.links.get(&peer).and_then(|link| link.route.via) {
            Some(via) if via != carrier => self.links.get(&via).is_some_and(|relay| relay.flow.is_stalled()),
            _ => false,
        };
        let Some(link) = self.links.get_mut(&peer) else { return };
        link.avoided.retain(|(_, until)| now < *until);
        // A relay that has failed before is still better than no relay, or than one that does not even carry notes.
        let is_last_resort =
            !link.is_relay_avoided() && link.search.is_some_and(|search| search.attempts > ATTEMPTS_BEFORE_FALLBACK);
        let is_avoided = link.avoided.iter().any(|(relay, _)| *relay == carrier) && !is_last_resort;
        // Giving up the direct tunnel to a relay ends all routes through it, so that takes several attempts of the
        // search.
        let has_searched_enough =
            link.search.is_some_and(|search| !link.is_relay || search.attempts > ATTEMPTS_BEFORE_FALLBACK);
        let needs_relay = is_stalled || (has_searched_enough && link.is_down(now));
        // A note that does not ask is the answer to one of this node's.
        let is_sought = !note.asks && needs_relay;
        let both_have_session = note.has_session && link.session.is_some();

        if !link.is_direct() && note.route == link.route && both_have_session {
            self.propose(now, peer, None);
        } else if is_sought && !is_avoided && link.route.via == Some(carrier) {
            // The present relay carries notes, but the path is down: it does not forward.
            link.avoided.push((carrier, now + AVOID_DURATION));
        } else if is_sought && !is_avoided {
            self.propose(now, peer, Some(carrier));
        }

        self.join_round(now, &note, is_moved);
        let has_news = self.links.get(&peer).is_some_and(|link| link.route != note.route);
        if note.asks || has_news {
            self.send_note(carrier, peer, Reply::Unwanted);
        }
    }

    /// Starts a change of the route on this node. The caller must notify the peer.
    pub(super) fn propose(&mut self, now: Time, peer: Ipv4Addr, via: Option<Ipv4Addr>) {
        if let Some(link) = self.links.get(&peer) {
            self.set_route(now, peer, Route { epoch: link.route.epoch.saturating_add(1), via });
        }
    }

    /// Sets the route of the path to `peer`.
    pub(super) fn set_route(&mut self, now: Time, peer: Ipv4Addr, route: Route) {
        let relay = route.via.and_then(|via| self.links.get(&via)).map(|link| (link.key(), link.name().to_owned()));
        let Some(link) = self.links.get_mut(&peer) else { return };
        let before = std::mem::replace(&mut link.route, route);
        if before.via == route.via {
            return;
        }

        let lasted = now.since(link.routed_at);
        link.routed_at = now;
        link.heard_at = None;
        link.pings = 0;
        link.relay_is_broken = false;
        link.recheck = None;
        link.moved_at = None;
        if let Some(search) = &mut link.search {
            search.due = now;
            search.attempts = 0;
        }

        let (key, name) = relay.unzip();
        self.outputs.push_back(Output::Redirect(link.key(), key));
        self.outputs.push_back(Output::Changed(link.name().to_owned(), name));
        if route.via.is_none() {
            link.punch.until = None;
        } else if before.via.is_none() {
            self.begin_punching(now, peer, lasted);
            self.drop_lost_relays(now);
        }
    }

    /// Ends the routes through nodes that are gone, or that have no direct tunnel any more.
    pub(super) fn drop_lost_relays(&mut self, now: Time) {
        let can_relay = |via| self.links.get(&via).is_some_and(Link::is_direct);
        let lost = self.links.iter().filter(|(_, link)| link.route.via.is_some_and(|via| !can_relay(via)));
        for peer in lost.map(|(peer, _)| *peer).collect::<Vec<_>>() {
            self.propose(now, peer, None);
            if let Some(link) = self.links.get_mut(&peer) {
                link.search.get_or_insert(Search::new(now, now));
            }
        }
    }
}
