//! One RPC client: decodes its bytes into requests to the node, and encodes the node's responses.

use std::sync::Arc;

use zeroize::Zeroizing;

use super::outbox::Outbox;
use super::request::{Command, Header, NodeRequest, RequestBuffer, Response};
use super::{EventFilter, Level, Line, MemberFilter, NodeResponse, record, response};
use crate::problem::Problem;
use crate::serf::{Event, KeyReport, Reply};
use base::Time;

/// The only version of the RPC.
const RPC_VERSION: i64 = 1;
/// Maximum number of streams of a client.
const MAX_STREAMS: usize = 256;
/// Maximum number of pending queries that a client has sent. The same limit applies to the queries that it may respond
/// to.
const MAX_QUERIES: usize = 1024;

/// Limit for the unread responses, and also for the incomplete request, of an unauthenticated client.
const MAX_UNAUTHENTICATED_BYTES: usize = 4 << 10;

/// The secret that a client sends by `auth`; empty if none is needed.
pub type Secret = Arc<Zeroizing<Vec<u8>>>;

/// One connection of a client.
///
/// Pass received bytes to [`Session::receive`]. Then take each request by [`Session::next`], and answer it by
/// [`Session::answer`] before the next one. Write [`Session::output`], and close the connection when
/// [`Session::is_finished`]. As in Serf, a client's requests are served in order: `join` and `leave` delay later
/// requests, but not the streams.
#[derive(Debug)]
pub struct Session {
    secret: Secret,
    input: RequestBuffer,
    outbox: Outbox,
    handshake_done: bool,
    authenticated: bool,
    closing: bool,
    header: Option<Header>,
    /// The request that the node has not answered yet: its sequence number and kind.
    pending: Option<(u64, ResponseKind)>,
    streams: Vec<(u64, Vec<EventFilter>)>,
    monitor: Option<(u64, Level)>,
    /// The sequence number of the subscription to direct requests.
    direct: Option<u64>,
    /// The sequence number of the subscription to problems.
    problems: Option<u64>,
    /// This client's pending queries: the node's key and the sequence number of the request.
    queries: Vec<(u64, u64)>,
    /// Queries of other members that this client may respond to.
    answerable: Vec<AnswerableQuery>,
    last_query_id: u64,
}

/// The kind of the pending response, which determines its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResponseKind {
    /// The response has a body only on success, if at all.
    Plain,
    /// The response to `respond` for the query with this id, which has no body.
    Response(u64),
    /// The response to `join`, which has a body even on an error. The client may have requested the typed failures.
    Join {
        with_failures: bool,
    },
    Keys,
    /// The log lines with which a monitor starts.
    Lines(Level),
}

#[derive(Clone, Copy, Debug)]
struct AnswerableQuery {
    id: u64,
    key: u64,
    until: Time,
}

impl Session {
    /// Creates the session of a client that has to authenticate, unless `secret` is empty.
    pub fn new(secret: Secret) -> Session {
        Session {
            authenticated: secret.is_empty(),
            secret,
            input: RequestBuffer::default(),
            outbox: Outbox::default(),
            handshake_done: false,
            closing: false,
            header: None,
            pending: None,
            streams: Vec::new(),
            monitor: None,
            direct: None,
            problems: None,
            queries: Vec::new(),
            answerable: Vec::new(),
            last_query_id: 0,
        }
    }

    /// Whether to read more bytes. Applies backpressure while a request waits behind a pending one, or while the client
    /// does not read its responses.
    pub fn wants_input(&self) -> bool {
        let has_queued_request = self.pending.is_some() && !self.input.is_empty();
        !self.closing && !self.outbox.is_full() && !has_queued_request
    }

    /// Stores bytes that the client has sent.
    pub fn receive(&mut self, bytes: &[u8]) {
        if !self.closing {
            self.input.push(bytes);
        }
    }

    /// The next request to the node; `None` while the previous request is unanswered, or the next request is
    /// incomplete.
    pub fn next(&mut self, now: Time) -> Option<NodeRequest> {
        let request = self.request(now);
        if self.is_unauthenticated() && self.input.shrink() > MAX_UNAUTHENTICATED_BYTES {
            self.closing = true;
        }
        request
    }

    /// Decodes requests and performs those that need nothing from the node. Returns the first one for the node.
    fn request(&mut self, now: Time) -> Option<NodeRequest> {
        while self.pending.is_none() && !self.closing && !self.outbox.is_full() {
            let header = match self.header.take() {
                Some(header) => header,
                None => match self.input.header() {
                    Ok(Some(header)) => header,
                    Ok(None) => return None,
                    Err(_) => {
                        self.closing = true;
                        return None;
                    }
                },
            };

            if !self.handshake_done && header.command != b"handshake" {
                self.send_header(header.seq, "Handshake required");
                self.closing = true;
                return None;
            }

            match self.input.command(&header) {
                Ok(Some(command)) => {
                    if let Some(request) = self.execute(now, header.seq, command) {
                        return Some(request);
                    }
                }
                Ok(None) => {
                    self.header = Some(header);
                    return None;
                }
                Err(_) => self.closing = true,
            }
        }

        None
    }

    /// Sends a response without a body: an error, or a success if `error` is empty. Always returns `None`, so that a
    /// caller with no request for the node can return the result.
    fn send_header(&mut self, seq: u64, error: &str) -> Option<NodeRequest> {
        self.outbox.answer(response::header(seq, error));
        if !self.authenticated && self.outbox.bytes() > MAX_UNAUTHENTICATED_BYTES {
            self.outbox = Outbox::default();
            self.closing = true;
        }
        None
    }

    /// Performs a command that needs nothing from the node, or returns the request for the node.
    fn execute(&mut self, now: Time, seq: u64, command: Command) -> Option<NodeRequest> {
        let is_allowed_without_auth = matches!(command, Command::Handshake(_) | Command::Auth(_));
        if !self.authenticated && !is_allowed_without_auth {
            return self.send_header(seq, "Authentication required");
        }

        let (pending, request) = match command {
            Command::Handshake(version) => {
                let error = if version != RPC_VERSION {
                    "Unsupported IPC version"
                } else if self.handshake_done {
                    "Handshake already performed"
                } else {
                    self.handshake_done = true;
                    ""
                };
                return self.send_header(seq, error);
            }
            Command::Auth(secret) => {
                // If no secret is configured, any is accepted, as in Serf.
                let is_accepted = self.secret.is_empty() || constant_time_eq(&self.secret, &secret);
                self.authenticated |= is_accepted;
                return self.send_header(seq, if is_accepted { "" } else { "Invalid authentication token" });
            }
            Command::Stream(types) => {
                let error = self.stream(seq, &types).err().unwrap_or_default();
                return self.send_header(seq, error);
            }
            Command::Direct => {
                self.direct = Some(seq);
                return self.send_header(seq, "");
            }
            Command::Stop(stopped) => {
                self.direct.take_if(|number| *number == stopped);
                self.problems.take_if(|number| *number == stopped);
                self.streams.retain(|(number, _)| *number != stopped);
                self.monitor.take_if(|(number, _)| *number == stopped);
                return self.send_header(seq, "");
            }
            Command::Monitor(word) => {
                let word = String::from_utf8_lossy(&word).to_uppercase();
                match Level::parse(&word) {
                    None => return self.send_header(seq, &format!("Unknown log level: {word}")),
                    Some(_) if self.monitor.is_some() => return self.send_header(seq, "Monitor already exists"),
                    Some(level) => (ResponseKind::Lines(level), NodeRequest::Lines),
                }
            }
            Command::Respond(Response { id, payload }) => {
                self.answerable.retain(|offer| now < offer.until);
                let Some(offer) = self.answerable.iter().find(|offer| offer.id == id) else {
                    return self.send_header(seq, "No pending queries matching ID");
                };
                (ResponseKind::Response(id), NodeRequest::Respond { key: offer.key, payload })
            }
            Command::Members(body) => {
                let Some(filter) = MemberFilter::new(&body.name, &body.status, &body.tags) else {
                    // An invalid regular expression: Serf closes the connection, too.
                    self.closing = true;
                    return None;
                };
                (ResponseKind::Plain, NodeRequest::Members(filter))
            }
            Command::Invalid(error) => return self.send_header(seq, error),
            Command::Unknown => {
                self.closing = true;
                return self.send_header(seq, "Unsupported command");
            }
            Command::NodeRequest(NodeRequest::Query(_)) if self.queries.len() >= MAX_QUERIES => {
                return self.send_header(seq, "Too many queries are under way");
            }
            Command::NodeRequest(NodeRequest::Join(join)) => {
                (ResponseKind::Join { with_failures: join.failures }, NodeRequest::Join(join))
            }
            Command::NodeRequest(request @ NodeRequest::Keys(_)) => (ResponseKind::Keys, request),
            Command::NodeRequest(request) => (ResponseKind::Plain, request),
        };

        self.pending = Some((seq, pending));
        Some(request)
    }

    /// Starts a stream of these event types.
    fn stream(&mut self, seq: u64, types: &[u8]) -> Result<(), &'static str> {
        if self.streams.iter().any(|(number, _)| *number == seq) {
            return Err("Stream with given sequence exists");
        }
        if self.streams.len() >= MAX_STREAMS {
            return Err("Too many streams");
        }
        let filters = EventFilter::list(types).ok_or("Invalid event filter")?;
        self.streams.push((seq, filters));
        Ok(())
    }

    /// Sends the node's answer to the last request.
    pub fn answer(&mut self, answer: NodeResponse) {
        let Some((seq, pending)) = self.pending.take() else { return };

        let bytes = match answer {
            NodeResponse::Done => {
                // The query stays open after a refused response: the client may send a shorter one.
                if let ResponseKind::Response(id) = pending {
                    self.answerable.retain(|offer| offer.id != id);
                }
                response::header(seq, "")
            }
            NodeResponse::Refused(error) => match pending {
                ResponseKind::Join { .. } => response::joined(seq, &error, 0, &[]),
                ResponseKind::Keys => response::keys(seq, &KeyReport { error, ..KeyReport::default() }),
                ResponseKind::Plain | ResponseKind::Response(_) | ResponseKind::Lines(_) => {
                    response::header(seq, &error)
                }
            },
            NodeResponse::Joined(count, error, failures) => {
                let with_failures = matches!(pending, ResponseKind::Join { with_failures: true });
                response::joined(seq, &error, count, if with_failures { &failures } else { &[] })
            }
            NodeResponse::Members(members) => response::members(seq, &members),
            NodeResponse::Stats(stats) => response::stats(seq, &stats),
            NodeResponse::Coordinate(coordinate) => response::coordinate(seq, coordinate.as_ref()),
            NodeResponse::Keys(keys) => response::keys(seq, &keys),
            NodeResponse::QuerySent(key) => {
                self.queries.push((key, seq));
                response::header(seq, "")
            }
            NodeResponse::Problems(recent) => {
                self.outbox.answer(response::header(seq, ""));
                self.problems = Some(seq);
                for problem in &recent {
                    self.problem(problem);
                }
                return;
            }
            NodeResponse::Lines(lines) => {
                self.outbox.answer(response::header(seq, ""));
                if let ResponseKind::Lines(level) = pending {
                    self.monitor = Some((seq, level));
                    lines.iter().for_each(|line| self.line(line));
                }
                return;
            }
        };

        self.outbox.answer(bytes);
    }

    /// Reports an event to the client's streams. A query can be responded to by its id.
    pub fn event(&mut self, now: Time, event: &Event) {
        // All streams of the client show the same id for a query: only one response is accepted.
        let id = self.last_query_id + 1;
        let mut has_matched = false;
        for (seq, filters) in &self.streams {
            if filters.iter().any(|filter| filter.matches(event)) {
                has_matched = true;
                self.outbox.record(|| record::event(*seq, id, event));
            }
        }
        if has_matched {
            self.offer(now, event);
        }
    }

    /// Reports a direct request, in the form of a query. False if the client has not subscribed to them, or is behind
    /// with reading.
    pub fn direct(&mut self, now: Time, query: &Event) -> bool {
        let Some(seq) = self.direct else { return false };
        if self.outbox.is_full() {
            return false;
        }

        self.outbox.answer(record::event(seq, self.last_query_id + 1, query));
        self.offer(now, query);
        true
    }

    /// Registers a query under the next id, so that the client can respond to it.
    fn offer(&mut self, now: Time, event: &Event) {
        if let Event::Query { key, until, .. } = event {
            self.last_query_id += 1;
            self.answerable.retain(|offer| now < offer.until);
            if self.answerable.len() < MAX_QUERIES {
                self.answerable.push(AnswerableQuery { id: self.last_query_id, key: *key, until: *until });
            }
        }
    }

    /// Sends a log line to the client's monitor.
    pub fn line(&mut self, line: &Line) {
        if let Some((seq, level)) = self.monitor
            && line.level >= level
        {
            self.outbox.record(|| record::line(seq, &line.text));
        }
    }

    /// Sends a problem to the client, if it has subscribed to them.
    pub fn problem(&mut self, problem: &Problem) {
        if let Some(seq) = self.problems {
            self.outbox.record(|| record::problem(seq, problem));
        }
    }

    /// Passes on a member's reply to the query with this key, if this client has sent that query.
    pub fn reply(&mut self, key: u64, reply: &Reply) {
        let Some(at) = self.queries.iter().position(|(own, _)| *own == key) else { return };
        let Some((_, seq)) = self.queries.get(at).copied() else { return };
        if *reply == Reply::Done {
            self.queries.swap_remove(at);
            // This record is never dropped: without it the client would wait for ever.
            self.outbox.answer(record::reply(seq, reply));
        } else {
            self.outbox.reply(record::reply(seq, reply));
        }
    }

    /// The bytes to write next; may be empty.
    pub fn output(&self) -> &[u8] {
        self.outbox.front()
    }

    /// Removes `count` written bytes from [`Session::output`].
    pub fn wrote(&mut self, count: usize) {
        self.outbox.wrote(count);
    }

    /// Whether all output is written and the connection is to be closed.
    pub fn is_finished(&self) -> bool {
        self.closing && self.outbox.is_empty()
    }

    /// The node's keys of this client's pending queries.
    pub fn queries(&self) -> impl Iterator<Item = u64> {
        self.queries.iter().map(|(key, _)| *key)
    }

    /// Whether the client has not sent its handshake or has not authenticated.
    pub fn is_unauthenticated(&self) -> bool {
        !self.handshake_done || !self.authenticated
    }
}

/// Compares two secrets in constant time for a given length.
fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    let differences = one.iter().zip(other).fold(0, |all, (one, other)| all | (one ^ other));
    one.len() == other.len() && std::hint::black_box(differences) == 0
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Event, Level, Line, NodeRequest, NodeResponse, RPC_VERSION, Reply, Secret, Session};
    use crate::rpc::response::Fields;
    use crate::wire::msgpack::{Flavour, Pack, written};
    use base::Time;
    use zeroize::Zeroizing;

    fn request(command: &str, seq: u64, body: Option<&dyn Pack>) -> Vec<u8> {
        let mut bytes = written(Flavour::Rpc, &Fields([("Command", &command), ("Seq", &seq)]));
        if let Some(body) = body {
            bytes.extend(written(Flavour::Rpc, body));
        }
        bytes
    }

    fn handshake_done() -> Session {
        let mut session = Session::new(Secret::default());
        session.receive(&request("handshake", 1, Some(&Fields([("Version", &RPC_VERSION)]))));
        let seen = session.next(Time::ZERO);
        assert!(seen.is_none(), "{seen:?}");
        drop(take_output(&mut session));
        session
    }

    fn take_output(session: &mut Session) -> String {
        let mut bytes = Vec::new();
        while !session.output().is_empty() {
            bytes.extend_from_slice(session.output());
            session.wrote(session.output().len());
        }
        String::from_utf8_lossy_owned(bytes)
    }

    fn query(until: Time) -> Event {
        Event::Query { key: 40, until, ltime: 1, name: "up".into(), payload: Vec::new(), from: "a".into() }
    }

    #[test]
    fn a_wrong_secret_does_not_authenticate() {
        let secret = Secret::new(Zeroizing::new(b"open sesame".to_vec()));
        let mut session = Session::new(secret);
        session.receive(&request("handshake", 1, Some(&Fields([("Version", &RPC_VERSION)]))));

        for (word, expected_error) in [("open", "Invalid"), ("open sesam", "Invalid"), ("open sesame", "")] {
            session.receive(&request("stats", 2, None));
            assert!(session.next(Time::ZERO).is_none(), "{word}");
            let text = take_output(&mut session);
            assert!(text.contains("Authentication required"), "{text}");

            session.receive(&request("auth", 3, Some(&Fields([("AuthKey", &word)]))));
            let seen = session.next(Time::ZERO);
            assert!(seen.is_none(), "{seen:?}");
            assert_eq!(take_output(&mut session).contains("Invalid"), expected_error == "Invalid", "{word}");
        }

        session.receive(&request("stats", 4, None));
        let seen = session.next(Time::ZERO);
        assert!(matches!(seen, Some(NodeRequest::Stats)), "{seen:?}");
    }

    #[test]
    fn an_unauthenticated_client_over_its_buffer_limit_is_closed() {
        let secret = Secret::new(Zeroizing::new(b"open sesame".to_vec()));
        let version = Fields([("Version", &RPC_VERSION)]);
        let hello = request("handshake", 1, Some(&version));
        // An `auth` request whose key announces a length of 65,535 bytes.
        let long_auth =
            [request("auth", 2, None), vec![0x81, 0xa7], b"AuthKey".to_vec(), vec![0xda, 0xff, 0xff]].concat();

        for (first, then) in [(&[][..], request("stats", 2, None)), (&long_auth, vec![b'x'])] {
            let mut session = Session::new(secret.clone());
            session.receive(&[&hello, first].concat());

            for _ in 0..1000 {
                session.receive(&then.repeat(100));
                let seen = session.next(Time::ZERO);
                assert!(seen.is_none(), "{seen:?}");
                assert!(session.outbox.bytes() < 8 << 10, "{} bytes", session.outbox.bytes());
                let length = session.input.shrink();
                assert!(length < 8 << 10, "{length}");
            }

            assert!(session.closing);
            assert!(!session.wants_input());
        }
    }

    #[test]
    fn a_request_waits_until_the_previous_one_is_answered() {
        let mut session = handshake_done();
        let join = Fields([("Existing", &vec!["a".to_owned()] as &dyn Pack), ("Replay", &false)]);
        session.receive(&[request("join", 2, Some(&join)), request("leave", 3, None)].concat());

        let seen = session.next(Time::ZERO);
        assert!(matches!(seen, Some(NodeRequest::Join { .. })), "{seen:?}");
        let seen = session.next(Time::ZERO);
        assert!(seen.is_none(), "{seen:?}");
        assert!(!session.wants_input());

        session.answer(NodeResponse::Joined(1, String::new(), Vec::new()));
        let seen = session.next(Time::ZERO);
        assert!(matches!(seen, Some(NodeRequest::Leave)), "{seen:?}");
        session.answer(NodeResponse::Done);
        assert!(session.wants_input());
        assert!(!session.is_finished());
    }

    #[test]
    fn a_query_accepts_only_one_response_and_only_before_its_deadline() {
        let until = Time::ZERO + Duration::from_secs(3);
        for (now, taken) in [(Time::ZERO, true), (until, false)] {
            let mut session = handshake_done();
            session.receive(&request("stream", 2, Some(&Fields([("Type", &"query")]))));
            session.receive(&request("stream", 3, Some(&Fields([("Type", &"*")]))));
            let seen = session.next(Time::ZERO);
            assert!(seen.is_none(), "{seen:?}");

            session.event(Time::ZERO, &query(until));
            let respond = Fields([("ID", &1_u64 as &dyn Pack), ("Payload", &b"yes".to_vec())]);
            session.receive(&[request("respond", 4, Some(&respond)), request("respond", 5, Some(&respond))].concat());
            let pending = session.next(now);
            assert_eq!(matches!(pending, Some(NodeRequest::Respond { key: 40, .. })), taken);

            session.answer(NodeResponse::Done);
            let seen = session.next(now);
            assert!(seen.is_none(), "{seen:?}");
            assert_eq!(take_output(&mut session).matches("No pending queries").count(), if taken { 1 } else { 2 });
        }
    }

    #[test]
    fn a_stopped_monitor_sends_no_more_lines() {
        let mut session = handshake_done();
        session.receive(&request("monitor", 2, Some(&Fields([("LogLevel", &"Warn")]))));
        let seen = session.next(Time::ZERO);
        assert!(matches!(seen, Some(NodeRequest::Lines)), "{seen:?}");

        let line = |level: Level| Line { level, text: format!("[{level}] something").into() };
        session.answer(NodeResponse::Lines(vec![line(Level::Info), line(Level::Warn)]));
        session.line(&line(Level::Err));
        session.line(&line(Level::Debug));
        let text = take_output(&mut session);
        assert!(text.contains("[WARN]"), "{text}");
        assert!(text.contains("[ERR]"), "{text}");
        assert!(!text.contains("INFO"), "{text}");
        assert!(!text.contains("DEBUG"), "{text}");

        session.receive(&request("monitor", 3, Some(&Fields([("LogLevel", &"err")]))));
        let seen = session.next(Time::ZERO);
        assert!(seen.is_none(), "{seen:?}");
        let shown = take_output(&mut session);
        assert!(shown.contains("Monitor already exists"), "{shown}");

        session.receive(&request("stop", 4, Some(&Fields([("Stop", &2_u64)]))));
        let seen = session.next(Time::ZERO);
        assert!(seen.is_none(), "{seen:?}");
        drop(take_output(&mut session));
        session.line(&line(Level::Err));
        let shown = take_output(&mut session);
        assert!(shown.is_empty(), "{shown}");
    }

    #[test]
    fn a_stalled_client_has_bounded_output_and_still_gets_done() {
        let mut session = handshake_done();
        session.receive(&request("stream", 2, Some(&Fields([("Type", &"")]))));
        let body = Fields([("Name", &"up" as &dyn Pack), ("Payload", &Vec::<u8>::new())]);
        session.receive(&request("query", 3, Some(&body)));
        let seen = session.next(Time::ZERO);
        assert!(matches!(seen, Some(NodeRequest::Query(_))), "{seen:?}");
        session.answer(NodeResponse::QuerySent(8));

        for _ in 0..10_000 {
            session.event(Time::ZERO, &query(Time::ZERO + Duration::from_secs(1)));
            session.reply(8, &Reply::Response("a".into(), vec![0; 1024]));
        }
        session.reply(8, &Reply::Done);
        session.reply(8, &Reply::Done);
        assert!(!session.wants_input());

        session.receive(&request("stats", 4, None));
        assert!(session.next(Time::ZERO).is_none(), "no request is read while the outbox is full");
        let text = take_output(&mut session);
        assert!(text.len() < 6 << 20, "{}", text.len());
        assert_eq!(text.matches("done").count(), 1);
        let seen = session.next(Time::ZERO);
        assert!(matches!(seen, Some(NodeRequest::Stats)), "{seen:?}");
    }

    #[test]
    fn invalid_input_closes_the_connection() {
        for bytes in [&b"GET / HTTP/1.1\r\n"[..], &[0xc1], &[0xdb, 0xff, 0xff, 0xff, 0xff], &[0x93, 1, 2, 3]] {
            let mut session = handshake_done();
            session.receive(bytes);
            let request = session.next(Time::ZERO);
            assert!(request.is_none(), "{request:?}");
            drop(take_output(&mut session));
            assert!(session.is_finished(), "{bytes:?}");
        }
    }
}
