//! Handles received queries: filters, acks, responses and relays.

use std::net::SocketAddr;

use crate::serf::config::{INTERNAL_QUERY_PREFIX, MAX_PENDING_QUERIES};
use crate::serf::ring::Admission;
use crate::serf::warning::WarningKind;
use crate::serf::{Event, Output, Refusal, Serf, Status};
use crate::wire::message::Addr;
use crate::wire::serf::{Filter, Query, QueryResponse, Relay, SerfMessage, flag};
use crate::{Level, Name, go_regex};
use base::{Rng, Time};

/// Size limit of a compiled regular expression: the cost of matching grows with it.
const MAX_REGEX_BYTES: usize = 64 * 1024;
/// Maximum number of filters in a query. Serf sends one for all names, and one for each tag.
const MAX_FILTERS: usize = 64;
/// The first version of memberlist's protocol in which members relay responses.
const MIN_RELAY_VERSION: u8 = 5;

/// A received query that this node may respond to.
#[derive(Clone, Debug)]
pub(in crate::serf) struct ReceivedQuery {
    ltime: u64,
    id: u32,
    /// The address of the sender; `None` if it is invalid.
    to: Option<SocketAddr>,
    addr: Addr,
    port: u16,
    source: Name,
    relay_factor: u8,
    until: Time,
    /// Whether this node sent it.
    own: bool,
    answered: bool,
    /// Whether the response lists keys.
    pub(in crate::serf) lists_keys: bool,
}

impl ReceivedQuery {
    /// Whether the deadline for a response has passed.
    pub(in crate::serf) fn is_expired(&self, now: Time) -> bool {
        self.until < now
    }
}

/// Whether a regular expression matches a part of a value. An invalid one matches nothing.
fn regex_matches(expression: &Name, value: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(expression.bytes()) else { return false };
    go_regex::compile(text, MAX_REGEX_BYTES).is_some_and(|regex| regex.is_match(&String::from_utf8_lossy(value)))
}

impl Serf {
    /// Handles a query; `own` is set if this node has sent it. Returns whether to rebroadcast it.
    pub(in crate::serf) fn handle_query(&mut self, now: Time, query: Query, own: bool) -> bool {
        let ltime = query.ltime;
        let id = query.id;

        self.query_clock.witness(ltime);
        let clock = self.query_clock.time();
        match self.queries.admit(ltime, clock, &id, 1) {
            Admission::New => {}
            Admission::Seen | Admission::BeforeMinimum => return false,
            Admission::Old => {
                self.warn(now, WarningKind::OldQuery, || {
                    format!("serf: received old query {} from time {ltime} (current: {clock})", query.name)
                });
                return false;
            }
            Admission::Full => {
                self.warn(now, WarningKind::Crowded, || {
                    format!("serf: unable to remember the query {}: too much happened at time {ltime}", query.name)
                });
                return false;
            }
        }

        if let Some(snapshot) = &mut self.snapshot {
            snapshot.query(ltime);
        }

        let rebroadcast = query.flags & flag::NO_BROADCAST == 0;
        let filters = &query.filters.0;
        if filters.len() > MAX_FILTERS || !filters.iter().all(|filter| self.passes_filter(filter)) {
            return rebroadcast;
        }

        let to = query.addr.socket(query.port).filter(|to| to.port() != 0);
        if to.is_none() && !own {
            self.warn(now, WarningKind::NoAddress, || {
                format!("serf: unable to respond to the query {} of {}: its address is none", query.name, query.source)
            });
        }

        let received = ReceivedQuery {
            ltime,
            id,
            to,
            addr: query.addr,
            port: query.port,
            source: query.source.clone(),
            relay_factor: query.relay_factor,
            until: now + query.timeout,
            own,
            answered: false,
            lists_keys: false,
        };

        if query.flags & flag::ACK != 0 {
            let ack =
                QueryResponse { ltime, id, from: self.config.name.clone(), flags: flag::ACK, payload: Vec::new() };
            self.send_response(now, &received, ack);
        }

        self.log(Level::Debug, format!("serf: messageQueryType: {}", query.name));
        if let Some(internal) = query.name.bytes().strip_prefix(INTERNAL_QUERY_PREFIX) {
            self.handle_internal_query(now, internal, received, &query.payload);
        } else {
            let until = received.until;
            let key = self.store_query(received);
            self.emit(
                now,
                Event::Query { key, until, ltime, name: query.name, payload: query.payload, from: query.source },
            );
        }
        rebroadcast
    }

    /// Whether a filter admits this node.
    fn passes_filter(&self, filter: &Filter) -> bool {
        match filter {
            Filter::Nodes(names) => names.contains(&self.config.name),
            Filter::Tag { tag, expression } => {
                regex_matches(expression, self.config.tags.get(tag).map(Name::bytes).unwrap_or_default())
            }
            Filter::Other(_) => false,
        }
    }

    /// Stores a query that may be responded to, and returns its key. With too many, the oldest is dropped.
    pub(in crate::serf) fn store_query(&mut self, received: ReceivedQuery) -> u64 {
        if self.received_queries.len() >= MAX_PENDING_QUERIES {
            self.received_queries.pop_first();
        }
        let key = self.next_key;
        self.next_key += 1;
        self.received_queries.insert(key, received);
        key
    }

    /// Responds to the query with this key. A query takes one response, until its deadline.
    pub fn respond(&mut self, now: Time, key: u64, payload: Vec<u8>) -> Result<(), Refusal> {
        let Some(received) = self.received_queries.get(&key) else { return Err(Refusal::Deadline) };

        let response = self.response(received, payload);
        if !self.fits_size_limit(&response) {
            return Err(Refusal::Response(self.config.response_size));
        }
        if received.answered {
            return Err(Refusal::Answered);
        }
        if now > received.until {
            self.received_queries.remove(&key);
            return Err(Refusal::Deadline);
        }

        let received = received.clone();
        if let Some(kept) = self.received_queries.get_mut(&key) {
            kept.answered = true;
        }
        self.send_response(now, &received, response);
        Ok(())
    }

    pub(super) fn fits_size_limit(&self, response: &QueryResponse) -> bool {
        let encoded = SerfMessage::Response(response.clone()).encode();
        encoded.len() <= self.config.response_size
    }

    /// Builds a response of this node.
    pub(in crate::serf) fn response(&self, received: &ReceivedQuery, payload: Vec<u8>) -> QueryResponse {
        let from = self.config.name.clone();
        QueryResponse { ltime: received.ltime, id: received.id, from, flags: 0, payload }
    }

    /// Sends a response to the sender of the query, and also through relays if the query requests them. A response to
    /// this node's own query does not use the network.
    pub(in crate::serf) fn send_response(&mut self, now: Time, received: &ReceivedQuery, response: QueryResponse) {
        if received.own {
            return self.handle_response(now, response);
        }

        let Some(to) = received.to.map(|to| self.route(&received.source, to)) else { return };
        let message = SerfMessage::Response(response).encode();

        if received.relay_factor > 0 && self.members.len() > usize::from(received.relay_factor) {
            let relay = Relay {
                addr: received.addr.clone(),
                port: received.port,
                zone: Name::default(),
                node: received.source.clone(),
                message: message.clone(),
            };
            let bytes = SerfMessage::Relay(relay).encode();
            if bytes.len() <= self.config.response_size {
                let relays = self.pick_relays(usize::from(received.relay_factor));
                self.out.push_back(Output::Send { to, bytes: message });
                for address in relays {
                    self.out.push_back(Output::Send { to: address, bytes: bytes.clone() });
                }
                return;
            }
        }

        self.out.push_back(Output::Send { to, bytes: message });
    }

    /// Picks up to `count` random members that can relay a response, by reservoir sampling.
    fn pick_relays(&mut self, count: usize) -> Vec<SocketAddr> {
        let mut chosen = Vec::new();
        let candidates = self.members.iter().filter_map(|(name, entry)| {
            let can_relay = entry.member.status == Status::Alive && entry.member.protocol_max() >= MIN_RELAY_VERSION;
            if !can_relay || *name == self.config.name {
                return None;
            }
            let address = entry.member.socket()?;
            Some(self.detours.route(name, address))
        });
        for (seen, socket) in candidates.enumerate() {
            if chosen.len() < count {
                chosen.push(socket);
            } else if let Some(slot) = chosen.get_mut(self.rng.below(seen + 1)) {
                *slot = socket;
            }
        }
        chosen
    }

    /// Relays a response of another member.
    pub(in crate::serf) fn forward_relay(&mut self, now: Time, relay: Relay) {
        match relay.addr.socket(relay.port).filter(|to| to.port() != 0) {
            Some(to) => {
                self.log(Level::Debug, format!("serf: Relaying response to addr: {to}"));
                let to = self.route(&relay.node, to);
                self.out.push_back(Output::Send { to, bytes: relay.message });
            }
            None => self.warn(now, WarningKind::NoAddress, || {
                format!("serf: unable to relay a response to {}: its address is none", relay.node)
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::regex_matches;
    use crate::serf::config::Config;
    use crate::serf::machine::tests::{at, config, drain, lines, queued, receive, serf, serf_with, tags};
    use crate::serf::{Event, Output, Refusal, Serf};
    use crate::wire::message::Addr;
    use crate::wire::serf::{Filter, Filters, Query, QueryResponse, Relay, SerfMessage, flag};

    fn query(id: u32) -> Query {
        Query {
            ltime: 5,
            id,
            addr: Addr(vec![10, 0, 0, 9]),
            port: 7946,
            source: "asker".into(),
            timeout: Duration::from_secs(1),
            name: "load".into(),
            ..Query::default()
        }
    }

    fn ask(serf: &mut Serf, query: Query) -> Vec<Output> {
        receive(serf, at(0), SerfMessage::Query(query));
        drain(serf)
    }

    fn key_of(outputs: &[Output]) -> u64 {
        let key =
            |output: &Output| if let Output::Event(Event::Query { key, .. }) = output { Some(*key) } else { None };
        outputs.iter().find_map(key).expect("a query")
    }

    /// The receivers and their messages.
    fn sent(outputs: &[Output]) -> Vec<(String, SerfMessage)> {
        let message = |output: &Output| match output {
            Output::Send { to, bytes } => Some((to.to_string(), SerfMessage::decode(bytes).expect("a message"))),
            _ => None,
        };
        outputs.iter().filter_map(message).collect()
    }

    #[test]
    fn a_query_is_handled_once_and_forwarded() {
        let mut serf = serf(&["a"]);
        let outputs = ask(&mut serf, query(1));
        let [Output::Event(Event::Query { key, until, ltime: 5, name, payload, from })] = &outputs[..] else {
            panic!("{outputs:?}")
        };
        assert_eq!(*until, at(1000));
        assert_eq!(*name, "load".into());
        assert_eq!(payload.len(), 0);
        assert_eq!(*from, "asker".into());
        assert_eq!(*key, 1);
        assert_eq!(ask(&mut serf, query(1)), []);
        assert_eq!(ask(&mut serf, query(2)).len(), 1);
        assert_eq!(queued(&mut serf).len(), 2);
        assert_eq!(serf.stats().query_time, 6);
    }

    #[test]
    fn a_query_with_the_no_broadcast_flag_is_not_forwarded() {
        let mut serf = serf(&["a"]);
        assert_eq!(ask(&mut serf, Query { flags: flag::NO_BROADCAST, ..query(1) }).len(), 1);
        assert_eq!(queued(&mut serf), []);
    }

    #[test]
    fn a_query_with_the_ack_flag_is_acked_at_once() {
        let mut serf = serf(&["a"]);
        let outputs = ask(&mut serf, Query { flags: flag::ACK, ..query(7) });
        let ack = QueryResponse { ltime: 5, id: 7, from: "me".into(), flags: flag::ACK, payload: vec![] };
        assert_eq!(sent(&outputs), [("10.0.0.9:7946".to_owned(), SerfMessage::Response(ack))]);
    }

    #[test]
    fn a_query_has_one_response_before_its_deadline() {
        let mut serf = serf(&["a"]);
        let key = key_of(&ask(&mut serf, query(7)));
        assert_eq!(serf.respond(at(999), key, vec![b'x'; 1024]), Err(Refusal::Response(1024)));
        assert_eq!(serf.respond(at(1000), key, b"42".to_vec()), Ok(()));
        let response = QueryResponse { ltime: 5, id: 7, from: "me".into(), flags: 0, payload: b"42".to_vec() };
        assert_eq!(sent(&drain(&mut serf)), [("10.0.0.9:7946".to_owned(), SerfMessage::Response(response))]);
        assert_eq!(serf.respond(at(1000), key, vec![]), Err(Refusal::Answered));
        let late = key_of(&ask(&mut serf, query(8)));
        assert_eq!(serf.respond(at(1001), late, vec![]), Err(Refusal::Deadline));
        assert_eq!(serf.respond(at(0), 99, vec![]), Err(Refusal::Deadline));
    }

    #[test]
    fn a_node_must_match_all_filters_of_a_query() {
        let web = tags(&[("role", "web1"), ("dc", "east")]);
        let mut serf = serf_with(Config { tags: web, ..config() }, &["a"]);
        let nodes = |names: &[&str]| Filter::Nodes(names.iter().map(|name| (*name).into()).collect());
        let tag = |tag: &str, expression: &str| Filter::Tag { tag: tag.into(), expression: expression.into() };

        let cases = [
            (vec![], true),
            (vec![nodes(&["a", "me"])], true),
            (vec![nodes(&["a"])], false),
            (vec![tag("role", "web")], true),
            (vec![tag("role", "^web$")], false),
            (vec![tag("role", "w.b[0-9]+"), tag("dc", "^(east|west)$")], true),
            (vec![tag("role", "web"), tag("dc", "north")], false),
            (vec![nodes(&["me"]), tag("none", "^$")], true),
            (vec![tag("none", ".")], false),
            (vec![tag("role", "(")], false),
            (vec![Filter::Other(vec![2, 0x90])], false),
            (vec![Filter::Other(vec![])], false),
        ];

        for (id, (filters, passes)) in (1..).zip(cases) {
            let outputs = ask(&mut serf, Query { flags: flag::ACK, filters: Filters(filters.clone()), ..query(id) });
            assert_eq!(outputs.len(), if passes { 2 } else { 0 }, "{filters:?}");
            // A node that the filter excludes forwards the query, too.
            assert_eq!(queued(&mut serf).len(), 1);
        }
    }

    #[test]
    fn a_query_with_too_many_filters_is_ignored() {
        let mut serf = serf(&["a"]);
        for (id, count, expected) in [(1, 64, 1), (2, 65, 0)] {
            let filters = Filters(vec![Filter::Nodes(vec!["me".into()]); count]);
            assert_eq!(ask(&mut serf, Query { filters, ..query(id) }).len(), expected, "{count}");
        }
    }

    #[test]
    fn filters_use_the_regular_expressions_of_go() {
        let cases =
            [("(?i)WEB", true), ("\\d", true), ("[[:alpha:]]{3}", true), ("web1$", true), ("a{1000}{1000}", false)];
        cases.iter().for_each(|(expression, fit)| {
            assert_eq!(regex_matches(&(*expression).into(), b"web1"), *fit, "{expression}")
        });
        assert!(!regex_matches(&b"\xff"[..].into(), b"\xff"));
        assert!(regex_matches(&".".into(), b"\xff"));
    }

    #[test]
    fn other_members_relay_a_response() {
        let mut serf = serf(&["a", "b", "c"]);
        let outputs = ask(&mut serf, Query { flags: flag::ACK, relay_factor: 2, ..query(7) });
        let ack = QueryResponse { ltime: 5, id: 7, from: "me".into(), flags: flag::ACK, payload: vec![] };
        let ack = SerfMessage::Response(ack);
        let sends = sent(&outputs);
        assert_eq!(sends[0], ("10.0.0.9:7946".to_owned(), ack.clone()));

        let relay = Relay {
            addr: Addr(vec![10, 0, 0, 9]),
            port: 7946,
            zone: "".into(),
            node: "asker".into(),
            message: ack.encode(),
        };
        assert!(sends[1..].iter().all(|(_, message)| *message == SerfMessage::Relay(relay.clone())), "{sends:?}");
        assert_eq!(sends.len(), 3);
        assert_ne!(sends[1].0, sends[2].0);

        // Not relayed: there are too few members.
        let outputs = ask(&mut serf, Query { flags: flag::ACK, relay_factor: 4, ..query(8) });
        assert_eq!(sent(&outputs).len(), 1);
        let outputs = ask(&mut serf, Query { flags: flag::ACK, relay_factor: 3, ..query(9) });
        assert_eq!(sent(&outputs).len(), 4);
    }

    #[test]
    fn relays_are_chosen_evenly() {
        let mut serf = serf(&["a", "b", "c"]);
        let mut carried = std::collections::BTreeMap::<String, usize>::new();
        for id in 0..300 {
            let outputs = ask(&mut serf, Query { flags: flag::ACK, relay_factor: 1, ..query(id) });
            *carried.entry(sent(&outputs)[1].0.clone()).or_default() += 1;
        }
        assert_eq!(carried.len(), 3);
        assert!(carried.values().all(|count| *count > 70), "{carried:?}");
    }

    #[test]
    fn this_node_relays_responses_of_others() {
        let mut serf = serf(&["a"]);
        let relay =
            Relay { addr: Addr(vec![10, 0, 0, 9]), port: 7946, message: b"\x05whatever".to_vec(), ..Relay::default() };
        receive(&mut serf, at(0), SerfMessage::Relay(relay.clone()));
        let to = "10.0.0.9:7946".parse().expect("an address");
        assert_eq!(drain(&mut serf), [Output::Send { to, bytes: b"\x05whatever".to_vec() }]);
        receive(&mut serf, at(0), SerfMessage::Relay(Relay { addr: Addr(vec![1]), ..relay }));
        assert_eq!(lines(&mut serf), ["serf: unable to relay a response to : its address is none"]);
    }

    #[test]
    fn a_query_without_a_return_address_gets_no_response() {
        let mut serf = serf(&["a"]);
        let outputs = ask(&mut serf, Query { flags: flag::ACK, addr: Addr(vec![]), ..query(7) });
        assert_eq!(sent(&outputs), vec![]);
        assert_eq!(serf.respond(at(0), key_of(&outputs), vec![]), Ok(()));
        assert_eq!(drain(&mut serf), vec![]);

        let outputs = ask(&mut serf, Query { flags: flag::ACK, port: 0, ..query(8) });
        assert_eq!(sent(&outputs), vec![]);
    }

    #[test]
    fn received_queries_are_bounded() {
        let mut serf = serf(&["a"]);
        let first = key_of(&ask(&mut serf, query(0)));
        (1..=1024).for_each(|id| assert_eq!(ask(&mut serf, query(id)).len(), 1));
        assert_eq!(serf.received_queries.len(), 1024);
        assert_eq!(serf.respond(at(0), first, vec![]), Err(Refusal::Deadline));
    }
}
