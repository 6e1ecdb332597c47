//! One client of the RPC: turns its bytes into requests to the node, and the node's answers into bytes.

use std::sync::Arc;

use zeroize::Zeroizing;

use super::answer::{self, Answer};
use super::filter::{EventFilter, MemberFilter};
use super::outbox::Outbox;
use super::record;
use super::request::{Ask, Command, Header, Intake, Response};
use super::{Level, Line};
use crate::gossip::serf::{Event, KeyReport, Reply};
use crate::unit::Time;

/// The only version of the RPC.
const VERSION: i64 = 1;
/// Maximum number of streams of a client.
const STREAMS: usize = 256;
/// Maximum number of a client's own queries, and of those that it may respond to.
const QUERIES: usize = 1024;

/// Limit for the unread answers and for the incomplete request of a client that has not authenticated.
const STRANGE: usize = 4 << 10;

/// The secret that a client sends by `auth`; empty if none is needed.
pub type Secret = Arc<Zeroizing<Vec<u8>>>;

/// One connection of a client.
///
/// Pass received bytes to [`Session::receive`]. Then take each request by [`Session::next`], and answer it by
/// [`Session::answer`] before the next one. Write [`Session::output`], and close the connection when
/// [`Session::is_over`]. As in Serf, a client's requests are served in order: `join` and `leave` delay later requests,
/// but not the streams.
#[derive(Debug)]
pub struct Session {
    secret: Secret,
    intake: Intake,
    outbox: Outbox,
    greeted: bool,
    trusted: bool,
    closing: bool,
    header: Option<Header>,
    /// The request that the node has not answered yet: its sequence number and kind.
    asked: Option<(u64, AnswerKind)>,
    streams: Vec<(u64, Vec<EventFilter>)>,
    monitor: Option<(u64, Level)>,
    /// The sequence number of the stream of direct requests.
    direct: Option<u64>,
    /// This client's pending queries: the node's key and the sequence number of the request.
    queries: Vec<(u64, u64)>,
    /// Queries of other members that this client may respond to.
    offers: Vec<Offer>,
    offered: u64,
}

/// The kind of the pending answer, which decides its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AnswerKind {
    /// A body only on success, if there is one.
    Plain,
    /// No body: the answer to a response to the query with this id.
    Response(u64),
    /// A body even on an error.
    Join,
    Keys,
    /// The log lines with which a monitor starts.
    Lines(Level),
}

#[derive(Clone, Copy, Debug)]
struct Offer {
    id: u64,
    key: u64,
    until: Time,
}

impl Session {
    /// Creates the session of a client that has to authenticate, unless `secret` is empty.
    pub fn new(secret: Secret) -> Session {
        Session {
            trusted: secret.is_empty(),
            secret,
            intake: Intake::default(),
            outbox: Outbox::default(),
            greeted: false,
            closing: false,
            header: None,
            asked: None,
            streams: Vec::new(),
            monitor: None,
            direct: None,
            queries: Vec::new(),
            offers: Vec::new(),
            offered: 0,
        }
    }

    /// Whether to read more bytes: not while a request is pending behind another, nor while the client does not read
    /// its answers.
    pub fn is_hungry(&self) -> bool {
        !self.closing && !self.outbox.is_full() && (self.asked.is_none() || self.intake.is_empty())
    }

    /// Stores bytes that the client has sent.
    pub fn receive(&mut self, bytes: &[u8]) {
        if !self.closing {
            self.intake.push(bytes);
        }
    }

    /// The next request to the node; `None` until the last one is answered and a complete one has arrived.
    pub fn next(&mut self, now: Time) -> Option<Ask> {
        let ask = self.request(now);
        if self.is_strange() && self.intake.settle() > STRANGE {
            self.closing = true;
        }
        ask
    }

    /// Decodes requests and performs those that need nothing from the node. Returns the first one for the node.
    fn request(&mut self, now: Time) -> Option<Ask> {
        while self.asked.is_none() && !self.closing && !self.outbox.is_full() {
            let header = match self.header.take() {
                Some(header) => header,
                None => match self.intake.header() {
                    Ok(Some(header)) => header,
                    Ok(None) => return None,
                    Err(_) => {
                        self.closing = true;
                        return None;
                    }
                },
            };
            if !self.greeted && header.command != b"handshake" {
                self.refuse(header.seq, "Handshake required");
                self.closing = true;
                return None;
            }
            match self.intake.command(&header) {
                Ok(Some(command)) => {
                    if let Some(ask) = self.obey(now, header.seq, command) {
                        return Some(ask);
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

    /// Sends an answer without asking the node: an error, or a success if `error` is empty.
    fn refuse(&mut self, seq: u64, error: &str) -> Option<Ask> {
        self.outbox.answer(answer::header(seq, error));
        if !self.trusted && self.outbox.bytes() > STRANGE {
            self.outbox = Outbox::default();
            self.closing = true;
        }
        None
    }

    /// Performs a command that needs nothing from the node, or returns the request for the node.
    fn obey(&mut self, now: Time, seq: u64, command: Command) -> Option<Ask> {
        let free = matches!(command, Command::Handshake(_) | Command::Auth(_));
        if !self.trusted && !free {
            return self.refuse(seq, "Authentication required");
        }
        let (asked, ask) = match command {
            Command::Handshake(version) => {
                let error = if version != VERSION {
                    "Unsupported IPC version"
                } else if std::mem::replace(&mut self.greeted, true) {
                    "Handshake already performed"
                } else {
                    ""
                };
                return self.refuse(seq, error);
            }
            Command::Auth(secret) => {
                // If no secret is configured, any is accepted, as in Serf.
                let same = self.secret.is_empty() || equal(&self.secret, &secret);
                self.trusted |= same;
                return self.refuse(seq, if same { "" } else { "Invalid authentication token" });
            }
            Command::Stream(types) => {
                let error = self.stream(seq, &types).err().unwrap_or_default();
                return self.refuse(seq, error);
            }
            Command::Direct => {
                self.direct = Some(seq);
                return self.refuse(seq, "");
            }
            Command::Stop(stopped) => {
                self.direct.take_if(|number| *number == stopped);
                self.streams.retain(|(number, _)| *number != stopped);
                self.monitor = self.monitor.filter(|(number, _)| *number != stopped);
                return self.refuse(seq, "");
            }
            Command::Monitor(word) => {
                let word = String::from_utf8_lossy(&word).to_uppercase();
                match Level::of(&word) {
                    None => return self.refuse(seq, &format!("Unknown log level: {word}")),
                    Some(_) if self.monitor.is_some() => return self.refuse(seq, "Monitor already exists"),
                    Some(level) => (AnswerKind::Lines(level), Ask::Lines),
                }
            }
            Command::Respond(Response { id, payload }) => {
                self.offers.retain(|offer| now < offer.until);
                let Some(offer) = self.offers.iter().find(|offer| offer.id == id) else {
                    return self.refuse(seq, "No pending queries matching ID");
                };
                (AnswerKind::Response(id), Ask::Respond { key: offer.key, payload })
            }
            Command::Members(body) => {
                let Some(filter) = MemberFilter::new(&body.name, &body.status, &body.tags) else {
                    // An invalid regular expression: Serf closes the connection, too.
                    self.closing = true;
                    return None;
                };
                (AnswerKind::Plain, Ask::Members(filter))
            }
            Command::Invalid(error) => return self.refuse(seq, error),
            Command::Unknown => {
                self.closing = true;
                return self.refuse(seq, "Unsupported command");
            }
            Command::Ask(Ask::Query(_)) if self.queries.len() >= QUERIES => {
                return self.refuse(seq, "Too many queries are under way");
            }
            Command::Ask(ask @ Ask::Join(_)) => (AnswerKind::Join, ask),
            Command::Ask(ask @ Ask::Keys(_)) => (AnswerKind::Keys, ask),
            Command::Ask(ask) => (AnswerKind::Plain, ask),
        };
        self.asked = Some((seq, asked));
        Some(ask)
    }

    /// Starts a stream of these event types.
    fn stream(&mut self, seq: u64, types: &[u8]) -> Result<(), &'static str> {
        if self.streams.iter().any(|(number, _)| *number == seq) {
            return Err("Stream with given sequence exists");
        }
        if self.streams.len() >= STREAMS {
            return Err("Too many streams");
        }
        let filters = EventFilter::list(types).ok_or("Invalid event filter")?;
        self.streams.push((seq, filters));
        Ok(())
    }

    /// Sends the node's answer to the last request.
    pub fn answer(&mut self, answer: Answer) {
        let Some((seq, asked)) = self.asked.take() else { return };
        let bytes = match answer {
            Answer::Done => {
                // The query stays open after a refused response: the client may send a shorter one.
                if let AnswerKind::Response(id) = asked {
                    self.offers.retain(|offer| offer.id != id);
                }
                answer::header(seq, "")
            }
            Answer::Refused(error) => match asked {
                AnswerKind::Join => answer::joined(seq, &error, 0),
                AnswerKind::Keys => answer::keys(seq, &KeyReport { error, ..KeyReport::default() }),
                AnswerKind::Plain | AnswerKind::Response(_) | AnswerKind::Lines(_) => answer::header(seq, &error),
            },
            Answer::Joined(count, error) => answer::joined(seq, &error, count),
            Answer::Members(members) => answer::members(seq, &members),
            Answer::Stats(stats) => answer::stats(seq, &stats),
            Answer::Coordinate(coordinate) => answer::coordinate(seq, coordinate.as_ref()),
            Answer::Keys(keys) => answer::keys(seq, &keys),
            Answer::Asked(key) => {
                self.queries.push((key, seq));
                answer::header(seq, "")
            }
            Answer::Lines(lines) => {
                self.outbox.answer(answer::header(seq, ""));
                if let AnswerKind::Lines(level) = asked {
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
        let mut id = None;
        for (seq, filters) in &self.streams {
            if !filters.iter().any(|filter| filter.admits(event)) {
                continue;
            }
            // All streams of the client show the same id: only one response is accepted.
            let number = *id.get_or_insert(self.offered + 1);
            self.outbox.record(|| record::event(*seq, number, event));
        }
        if id.is_some() {
            self.offer(now, event);
        }
    }

    /// Reports a direct request, in the form of a query. False if the client has not subscribed to them, or is behind
    /// with reading.
    pub fn direct(&mut self, now: Time, query: &Event) -> bool {
        let Some(seq) = self.direct.filter(|_| !self.outbox.is_full()) else { return false };
        self.outbox.answer(record::event(seq, self.offered + 1, query));
        self.offer(now, query);
        true
    }

    /// Lets the client respond to a query by the next id.
    fn offer(&mut self, now: Time, event: &Event) {
        if let Event::Query { key, until, .. } = event {
            self.offered += 1;
            self.offers.retain(|offer| now < offer.until);
            if self.offers.len() < QUERIES {
                self.offers.push(Offer { id: self.offered, key: *key, until: *until });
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

    /// Sends a reply to the query with this key, if it is this client's.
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
    pub fn is_over(&self) -> bool {
        self.closing && self.outbox.is_empty()
    }

    /// The node's keys of this client's pending queries.
    pub fn queries(&self) -> impl Iterator<Item = u64> {
        self.queries.iter().map(|(key, _)| *key)
    }

    /// Whether the client has not sent its handshake or has not authenticated.
    pub fn is_strange(&self) -> bool {
        !self.greeted || !self.trusted
    }
}

/// Compares two secrets in a time that does not depend on where they differ.
fn equal(one: &[u8], other: &[u8]) -> bool {
    let differences = one.iter().zip(other).fold(0, |all, (one, other)| all | (one ^ other));
    one.len() == other.len() && std::hint::black_box(differences) == 0
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Answer, Ask, Event, Level, Line, Reply, Secret, Session, VERSION};
    use crate::gossip::rpc::answer::Fields;
    use crate::gossip::wire::pack::{Flavour, Pack, written};
    use crate::unit::Time;
    use zeroize::Zeroizing;

    fn request(command: &str, seq: u64, body: Option<&dyn Pack>) -> Vec<u8> {
        let mut bytes = written(Flavour::Rpc, &Fields([("Command", &command), ("Seq", &seq)]));
        body.iter().for_each(|body| bytes.extend(written(Flavour::Rpc, *body)));
        bytes
    }

    fn greeted() -> Session {
        let mut session = Session::new(Secret::default());
        session.receive(&request("handshake", 1, Some(&Fields([("Version", &VERSION)]))));
        assert!(session.next(Time::ZERO).is_none());
        drop(said(&mut session));
        session
    }

    fn said(session: &mut Session) -> String {
        let mut bytes = Vec::new();
        while !session.output().is_empty() {
            bytes.extend_from_slice(session.output());
            session.wrote(session.output().len());
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn query(until: Time) -> Event {
        Event::Query { key: 40, until, ltime: 1, name: "up".into(), payload: Vec::new(), from: "a".into() }
    }

    #[test]
    fn a_wrong_secret_opens_nothing() {
        let secret = Secret::new(Zeroizing::new(b"open sesame".to_vec()));
        let mut session = Session::new(secret);
        session.receive(&request("handshake", 1, Some(&Fields([("Version", &VERSION)]))));
        for (word, told) in [("open", "Invalid"), ("open sesam", "Invalid"), ("open sesame", "")] {
            session.receive(&request("stats", 2, None));
            assert!(session.next(Time::ZERO).is_none(), "{word}");
            assert!(said(&mut session).contains("Authentication required"));
            session.receive(&request("auth", 3, Some(&Fields([("AuthKey", &word)]))));
            assert!(session.next(Time::ZERO).is_none());
            assert_eq!(said(&mut session).contains("Invalid"), told == "Invalid", "{word}");
        }
        session.receive(&request("stats", 4, None));
        assert!(matches!(session.next(Time::ZERO), Some(Ask::Stats)));
    }

    #[test]
    fn a_stranger_that_reads_nothing_or_does_not_end_is_closed() {
        let (secret, version) = (Secret::new(Zeroizing::new(b"open sesame".to_vec())), Fields([("Version", &VERSION)]));
        let hello = request("handshake", 1, Some(&version));
        let endless =
            [request("auth", 2, None), vec![0x81, 0xa7], b"AuthKey".to_vec(), vec![0xda, 0xff, 0xff]].concat();
        for (first, then) in [(&[][..], request("stats", 2, None)), (&endless, vec![b'x'])] {
            let mut session = Session::new(secret.clone());
            session.receive(&[&hello, first].concat());
            for _ in 0..1000 {
                session.receive(&then.repeat(100));
                assert!(session.next(Time::ZERO).is_none());
                assert!(session.outbox.bytes() < 8 << 10 && session.intake.settle() < 8 << 10);
            }
            assert!(session.closing && !session.is_hungry());
        }
    }

    #[test]
    fn one_request_after_another() {
        let mut session = greeted();
        let join = Fields([("Existing", &vec!["a".to_owned()] as &dyn Pack), ("Replay", &false)]);
        session.receive(&[request("join", 2, Some(&join)), request("leave", 3, None)].concat());
        assert!(matches!(session.next(Time::ZERO), Some(Ask::Join { .. })));
        assert!(session.next(Time::ZERO).is_none() && !session.is_hungry());
        session.answer(Answer::Joined(1, String::new()));
        assert!(matches!(session.next(Time::ZERO), Some(Ask::Leave)));
        session.answer(Answer::Done);
        assert!(session.is_hungry() && !session.is_over());
    }

    #[test]
    fn a_response_is_taken_once_and_in_time() {
        let until = Time::ZERO + Duration::from_secs(3);
        for (now, taken) in [(Time::ZERO, true), (until, false)] {
            let mut session = greeted();
            session.receive(&request("stream", 2, Some(&Fields([("Type", &"query")]))));
            session.receive(&request("stream", 3, Some(&Fields([("Type", &"*")]))));
            assert!(session.next(Time::ZERO).is_none());
            session.event(Time::ZERO, &query(until));
            let respond = Fields([("ID", &1_u64 as &dyn Pack), ("Payload", &b"yes".to_vec())]);
            session.receive(&[request("respond", 4, Some(&respond)), request("respond", 5, Some(&respond))].concat());
            let asked = session.next(now);
            assert_eq!(matches!(asked, Some(Ask::Respond { key: 40, .. })), taken);
            session.answer(Answer::Done);
            assert!(session.next(now).is_none());
            assert_eq!(said(&mut session).matches("No pending queries").count(), if taken { 1 } else { 2 });
        }
    }

    #[test]
    fn what_is_stopped_says_no_more() {
        let mut session = greeted();
        session.receive(&request("monitor", 2, Some(&Fields([("LogLevel", &"Warn")]))));
        assert!(matches!(session.next(Time::ZERO), Some(Ask::Lines)));
        let line = |level: Level| Line { level, text: format!("[{level}] something").into() };
        session.answer(Answer::Lines(vec![line(Level::Info), line(Level::Warn)]));
        session.line(&line(Level::Err));
        session.line(&line(Level::Debug));
        let text = said(&mut session);
        assert!(text.contains("[WARN]") && text.contains("[ERR]") && !text.contains("INFO") && !text.contains("DEBUG"));
        session.receive(&request("monitor", 3, Some(&Fields([("LogLevel", &"err")]))));
        assert!(session.next(Time::ZERO).is_none());
        assert!(said(&mut session).contains("Monitor already exists"));
        session.receive(&request("stop", 4, Some(&Fields([("Stop", &2_u64)]))));
        assert!(session.next(Time::ZERO).is_none());
        drop(said(&mut session));
        session.line(&line(Level::Err));
        assert!(said(&mut session).is_empty());
    }

    #[test]
    fn a_client_that_reads_nothing_costs_little_and_still_learns_the_end() {
        let mut session = greeted();
        session.receive(&request("stream", 2, Some(&Fields([("Type", &"")]))));
        let body = Fields([("Name", &"up" as &dyn Pack), ("Payload", &Vec::<u8>::new())]);
        session.receive(&request("query", 3, Some(&body)));
        assert!(matches!(session.next(Time::ZERO), Some(Ask::Query(_))));
        session.answer(Answer::Asked(8));
        for _ in 0..10_000 {
            session.event(Time::ZERO, &query(Time::ZERO + Duration::from_secs(1)));
            session.reply(8, &Reply::Response("a".into(), vec![0; 1024]));
        }
        session.reply(8, &Reply::Done);
        session.reply(8, &Reply::Done);
        assert!(!session.is_hungry());
        session.receive(&request("stats", 4, None));
        assert!(session.next(Time::ZERO).is_none(), "it is full");
        let text = said(&mut session);
        assert!(text.len() < 6 << 20, "{}", text.len());
        assert_eq!(text.matches("done").count(), 1);
        assert!(matches!(session.next(Time::ZERO), Some(Ask::Stats)));
    }

    #[test]
    fn what_is_no_rpc_ends_the_connection() {
        for bytes in [&b"GET / HTTP/1.1\r\n"[..], &[0xc1], &[0xdb, 0xff, 0xff, 0xff, 0xff], &[0x93, 1, 2, 3]] {
            let mut session = greeted();
            session.receive(bytes);
            assert!(session.next(Time::ZERO).is_none());
            drop(said(&mut session));
            assert!(session.is_over(), "{bytes:?}");
        }
    }
}
