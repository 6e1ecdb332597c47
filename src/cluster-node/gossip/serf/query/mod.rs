//! Sends queries to the members, and collects the replies.

pub(super) mod conflict;
pub(super) mod internal;
pub(super) mod keys;
pub(super) mod purpose;
pub(super) mod received;

use std::collections::BTreeSet;
use std::time::Duration;

use super::config::{INTERNAL_QUERY_PREFIX, MAX_PENDING_QUERIES, QUERY_TIMEOUT_MULTIPLIER};
use super::queues::push;
use super::warning::WarningKind;
use super::{Output, Refusal, Reply, Serf};
use crate::Name;
use crate::swim::broadcast::digits;
use crate::wire::serf::{Filter, Filters, Query, QueryResponse, SerfMessage, flag};
use crate::wire::tags::Tags;
use base::{Rng, Time};
use purpose::Purpose;

/// A query accepts at least this many responses, however small the cluster.
const MIN_REPLY_LIMIT: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryParams {
    pub name: Name,
    pub payload: Option<Vec<u8>>,
    /// The names of the members that handle the query; empty: all.
    pub nodes: Vec<Name>,
    /// Tags and regular expressions: only members whose tags match respond. An expression may match a part of the
    /// value.
    pub tags: Tags,
    /// Whether each member acknowledges the query.
    pub ack: bool,
    /// Number of other members that relay each response, in addition to the direct one.
    pub relay: u8,
    /// How long to wait for responses; zero: Serf's default.
    pub timeout: Duration,
}

/// A pending query of this node.
#[derive(Debug)]
pub(super) struct SentQuery {
    id: u32,
    pub until: Time,
    wants_acks: bool,
    acks: BTreeSet<Name>,
    responses: BTreeSet<Name>,
    /// Maximum number of acks, and of responses.
    max_replies: usize,
    pub purpose: Purpose,
}

impl Serf {
    /// Sends a query to the members. Returns the key of its replies.
    pub fn query(&mut self, now: Time, request: QueryParams) -> Result<u64, Refusal> {
        // `_serf_ping` is the only internal query that a client may send.
        let is_ping = request.name.bytes() == b"_serf_ping" && request.payload.is_none();
        if request.name.bytes().starts_with(INTERNAL_QUERY_PREFIX) && !is_ping {
            return Err(Refusal::Internal);
        }
        let key = self.send_query(now, request, Purpose::Client)?;
        self.record_clock(now);
        Ok(key)
    }

    /// Forgets the query of a client that has disconnected.
    pub fn close_query(&mut self, key: u64) {
        if self.sent_queries.get(&key).is_some_and(|sent| matches!(sent.purpose, Purpose::Client)) {
            self.sent_queries.remove(&key);
        }
    }

    /// The default timeout of a query: long enough for gossip to reach all members, and for their responses.
    pub fn query_timeout(&self) -> Duration {
        self.config.gossip_interval * QUERY_TIMEOUT_MULTIPLIER * digits(self.members.present())
    }

    /// Sends a query for this purpose. This node handles it, too. Returns its Lamport time, which is the key of its
    /// replies.
    pub(super) fn send_query(&mut self, now: Time, request: QueryParams, purpose: Purpose) -> Result<u64, Refusal> {
        if self.config.protocol < 4 {
            return Err(Refusal::Feature);
        }

        let ltime = self.query_clock.time();
        if self.sent_queries.len() >= MAX_PENDING_QUERIES || self.sent_queries.contains_key(&ltime) {
            return Err(Refusal::Crowded(MAX_PENDING_QUERIES));
        }

        let timeout = if request.timeout.is_zero() { self.query_timeout() } else { request.timeout };
        let mut filters = Vec::new();
        if !request.nodes.is_empty() {
            filters.push(Filter::Nodes(request.nodes));
        }
        filters.extend(request.tags.into_iter().map(|(tag, expression)| Filter::Tag { tag, expression }));

        let query = Query {
            ltime,
            // 31 bits, as in Serf.
            id: (self.rng.next() >> 33) as u32,
            addr: self.config.addr.clone(),
            port: self.config.port,
            source: self.config.name.clone(),
            filters: Filters(filters),
            flags: if request.ack { flag::ACK } else { 0 },
            relay_factor: request.relay,
            timeout,
            name: request.name,
            payload: request.payload.unwrap_or_default(),
        };

        let bytes = SerfMessage::Query(query.clone()).encode();
        if bytes.len() > self.config.query_size {
            return Err(Refusal::Query(self.config.query_size));
        }

        let sent = SentQuery {
            id: query.id,
            until: now + timeout,
            wants_acks: request.ack,
            acks: BTreeSet::new(),
            responses: BTreeSet::new(),
            // More members may respond than this node knows: one that has just joined knows few.
            max_replies: MIN_REPLY_LIMIT.max(2 * self.members.len()),
            purpose,
        };
        self.sent_queries.insert(ltime, sent);

        self.handle_query(now, query, true);
        push(&mut self.queues.queries, bytes);
        Ok(ltime)
    }

    /// Handles a response or an ack.
    pub(super) fn handle_response(&mut self, now: Time, response: QueryResponse) {
        let QueryResponse { ltime, id, from, flags, payload } = response;
        let Some(sent) = self.sent_queries.get_mut(&ltime) else {
            return self.warn(now, WarningKind::StrayResponse, || {
                format!("serf: reply for non-running query (LTime: {ltime}, ID: {id}) From: {from}")
            });
        };
        if sent.id != id {
            let local = sent.id;
            return self.warn(now, WarningKind::StrayResponse, || {
                format!("serf: query reply ID mismatch (Local: {local}, Response: {id})")
            });
        }

        let ack = flags & flag::ACK != 0;
        let senders = if ack { &mut sent.acks } else { &mut sent.responses };
        let is_unrequested_ack = ack && !sent.wants_acks;
        if is_unrequested_ack || senders.len() >= sent.max_replies {
            return;
        }
        let is_first_from_sender = senders.insert(from.clone());
        if !is_first_from_sender {
            return;
        }

        match (&mut sent.purpose, ack) {
            (Purpose::Client, true) => self.out.push_back(Output::Reply { key: ltime, reply: Reply::Ack(from) }),
            (Purpose::Client, false) => {
                self.out.push_back(Output::Reply { key: ltime, reply: Reply::Response(from, payload) });
            }
            (Purpose::Conflict(_), false) => self.handle_vote(now, ltime, &payload),
            (Purpose::Keys(_), false) => self.handle_key_response(now, ltime, from, &payload),
            (Purpose::Conflict(_) | Purpose::Keys(_), true) => {}
        }
    }

    /// Finishes the queries that have timed out.
    pub(super) fn expire_queries(&mut self, now: Time) {
        let expired: Vec<u64> =
            self.sent_queries.iter().filter(|(_, sent)| sent.until <= now).map(|(ltime, _)| *ltime).collect();
        expired.into_iter().for_each(|ltime| self.finish_query(now, ltime));
    }

    /// Ends a query, and reports its result.
    pub(super) fn finish_query(&mut self, now: Time, ltime: u64) {
        let Some(sent) = self.sent_queries.remove(&ltime) else { return };
        match sent.purpose {
            Purpose::Client => self.out.push_back(Output::Reply { key: ltime, reply: Reply::Done }),
            Purpose::Conflict(votes) => self.evaluate_vote(now, votes),
            Purpose::Keys(responses) => {
                self.out.push_back(Output::Keys { key: ltime, report: responses.report() });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::QueryParams;
    use crate::serf::config::Config;
    use crate::serf::machine::tests::{at, config, drain, known, lines, queued, receive, serf, serf_with};
    use crate::serf::{Event, Output, Refusal, Reply, Serf};
    use crate::swim::{Delegate, Notice};
    use crate::wire::message::Addr;
    use crate::wire::serf::{Filter, Query, QueryResponse, SerfMessage, flag};

    fn load_query() -> QueryParams {
        QueryParams { name: "load".into(), payload: Some(b"hello".to_vec()), ack: true, ..QueryParams::default() }
    }

    /// The query as sent.
    fn queued_query(serf: &mut Serf) -> Query {
        match &queued(serf)[..] {
            [SerfMessage::Query(query)] => query.clone(),
            other => panic!("{other:?}"),
        }
    }

    fn response(query: &Query, from: &str, flags: u32) -> SerfMessage {
        let payload = if flags == 0 { b"42".to_vec() } else { Vec::new() };
        SerfMessage::Response(QueryResponse { ltime: query.ltime, id: query.id, from: from.into(), flags, payload })
    }

    fn replies(serf: &mut Serf) -> Vec<Reply> {
        let reply = |output| if let Output::Reply { reply, .. } = output { Some(reply) } else { None };
        drain(serf).into_iter().filter_map(reply).collect()
    }

    #[test]
    fn a_query_is_broadcast_and_handled_here() {
        let mut serf = serf(&["a"]);
        let request = QueryParams {
            nodes: vec!["a".into(), "me".into()],
            tags: [("role".into(), "".into())].into(),
            relay: 2,
            ..load_query()
        };
        assert_eq!(serf.query(at(0), request), Ok(1));

        let query = queued_query(&mut serf);
        assert!(query.id < 1 << 31, "{}", query.id);
        let filters = vec![
            Filter::Nodes(vec!["a".into(), "me".into()]),
            Filter::Tag { tag: "role".into(), expression: "".into() },
        ];
        let expected = Query {
            ltime: 1,
            id: query.id,
            addr: Addr(vec![10, 0, 0, 1]),
            port: 7946,
            source: "me".into(),
            filters: crate::wire::serf::Filters(filters),
            flags: flag::ACK,
            relay_factor: 2,
            timeout: Duration::from_millis(3200),
            name: "load".into(),
            payload: b"hello".to_vec(),
        };
        assert_eq!(query, expected);
        assert_eq!(serf.stats().query_time, 2);

        let outputs = drain(&mut serf);
        // Its own ack does not use the network.
        let ack = Output::Reply { key: 1, reply: Reply::Ack("me".into()) };
        assert!(outputs.contains(&ack), "{outputs:?}");
        assert!(
            matches!(outputs.last(), Some(Output::Event(Event::Query { ltime: 1, until, .. })) if *until == at(3200)),
            "{outputs:?}"
        );
    }

    #[test]
    fn one_ack_and_one_response_of_each_node_count() {
        let mut serf = serf(&["a", "b"]);
        let key = serf.query(at(0), load_query()).expect("a query");
        let query = queued_query(&mut serf);
        drain(&mut serf);

        for (from, flags) in [("a", flag::ACK), ("a", flag::ACK), ("a", 0), ("a", 0), ("b", 0), ("b", flag::ACK)] {
            receive(&mut serf, at(1), response(&query, from, flags));
        }
        let response_from = |from: &str| Reply::Response(from.into(), b"42".to_vec());
        assert_eq!(
            replies(&mut serf),
            [Reply::Ack("a".into()), response_from("a"), response_from("b"), Reply::Ack("b".into())]
        );

        assert_eq!(serf.deadline(), Some(at(3200)));
        serf.tick(at(3200));
        assert_eq!(drain(&mut serf), [Output::Reply { key, reply: Reply::Done }]);

        receive(&mut serf, at(3201), response(&query, "c", 0));
        let output = lines(&mut serf);
        assert_eq!(output, [format!("serf: reply for non-running query (LTime: 1, ID: {}) From: c", query.id)]);
    }

    #[test]
    fn unwanted_acks_and_foreign_responses_are_dropped() {
        let mut serf = serf(&["a"]);
        serf.query(at(0), QueryParams { ack: false, ..load_query() }).expect("a query");
        let query = queued_query(&mut serf);
        drain(&mut serf);
        receive(&mut serf, at(0), response(&query, "a", flag::ACK));
        assert_eq!(drain(&mut serf), []);
        let other = Query { id: query.id ^ 1, ..query.clone() };
        receive(&mut serf, at(0), response(&other, "a", 0));
        let line = format!("serf: query reply ID mismatch (Local: {}, Response: {})", query.id, other.id);
        assert_eq!(lines(&mut serf), [line]);
    }

    #[test]
    fn the_default_timeout_of_a_query_grows_with_the_cluster() {
        let names: Vec<String> = (0..9).map(|n| format!("n{n}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        assert_eq!(serf(&names[..8]).query_timeout(), Duration::from_millis(3200));
        assert_eq!(serf(&names).query_timeout(), Duration::from_millis(6400));

        // Only members that are alive count.
        let mut serf = serf(&names);
        serf.notice(at(0), &Notice::Left(known("n0", 2)));
        assert_eq!(serf.query_timeout(), Duration::from_millis(3200));

        let mut serf = self::serf(&["a"]);
        let request = QueryParams { timeout: Duration::from_secs(60), ..load_query() };
        serf.query(at(0), request).expect("a query");
        assert_eq!(queued_query(&mut serf).timeout, Duration::from_secs(60));
        assert_eq!(serf.deadline(), Some(at(60_000)));
    }

    #[test]
    fn a_query_has_at_most_1024_bytes() {
        let mut serf = serf(&[]);
        let of = |size: usize| QueryParams { payload: Some(vec![b'x'; size]), ..load_query() };
        assert_eq!(serf.query(at(0), of(1024)), Err(Refusal::Query(1024)));
        assert_eq!(serf.stats().query_time, 1);
        assert_eq!(serf.query(at(0), of(800)), Ok(1));
    }

    #[test]
    fn clients_can_send_only_the_ping_of_the_internal_queries() {
        let mut serf = serf(&[]);
        let of = |name: &str, payload| QueryParams { name: name.into(), payload, ..QueryParams::default() };
        assert_eq!(serf.query(at(0), of("_serf_conflict", None)), Err(Refusal::Internal));
        assert_eq!(serf.query(at(0), of("_serf_ping", Some(vec![]))), Err(Refusal::Internal));
        assert_eq!(serf.query(at(0), of("_serf_ping", None)), Ok(1));
        // The ping is not reported as an event.
        assert_eq!(drain(&mut serf), []);
    }

    #[test]
    fn queries_need_protocol_4() {
        let mut serf = serf_with(Config { protocol: 3, ..config() }, &[]);
        assert_eq!(serf.query(at(0), load_query()), Err(Refusal::Feature));
    }

    #[test]
    fn queries_and_responses_are_bounded() {
        let mut serf = serf(&[]);
        (1..=1024).for_each(|key| assert_eq!(serf.query(at(0), load_query()), Ok(key)));
        assert_eq!(serf.query(at(0), load_query()), Err(Refusal::Crowded(1024)));
        serf.tick(at(3200));
        drain(&mut serf);
        queued(&mut serf);
        serf.query(at(3200), load_query()).expect("a query");
        let query = queued_query(&mut serf);
        (0..300).for_each(|n| receive(&mut serf, at(3200), response(&query, &format!("n{n}"), 0)));
        assert_eq!(replies(&mut serf).len(), 1 + 256);
    }

    #[test]
    fn a_closed_query_has_no_replies() {
        let mut serf = serf(&["a"]);
        let key = serf.query(at(0), load_query()).expect("a query");
        drain(&mut serf);
        serf.close_query(key);
        serf.tick(at(4000));
        assert_eq!(drain(&mut serf), []);
    }
}
