//! A client of Serf's RPC: members, tags, join, leave, keys, queries, and membership events.

pub mod codec;
mod peer_user;
mod serf_text;

use std::collections::VecDeque;
use std::fmt::{self, Display, Formatter};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use zeroize::Zeroizing;

use cluster::{KeyStep, Member};
use codec::{CoordinateAnswer, Header, Joined, KeyAnswer, LogLine, Payload, Question, Reply, request};
use gossip::problem::{JoinFailure, Problem, ProblemRecord};
use gossip::serf::Coordinate;
use gossip::wire::msgpack::{Malformed, Pack, Unpack, read};
use mesh::record::Tags;

/// Timeout for most requests. Gossip answers them from memory; only a very busy machine needs longer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for key operations. Serf's query to all nodes takes 3.2 s (16 gossip intervals of 0.2 s) for each decimal
/// digit of the number of nodes.
const KEY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a join. Serf tries each target for 10 s.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The events that report a change of the membership.
const MEMBERSHIP_EVENTS: &str = "member-join,member-leave,member-failed,member-update,member-reap,user:mesh";
/// Name of an event that makes all other nodes read the membership at once. Serf delays its own membership events until
/// a second has passed without another one.
const REFRESH_EVENT: &str = "mesh";

/// Gossip's error for a client without a password, or with a wrong one.
const UNAUTHORIZED: &str = "Authentication required";
/// Gossip's error for an unknown command.
const UNSUPPORTED: &str = "Unsupported command";

/// Why a request failed. The connection is usable only after [`Error::Rejected`] and [`Error::NotJoined`].
#[derive(Debug)]
pub enum Error {
    /// The connection failed.
    Io(io::Error),
    /// The answer is not valid RPC.
    Malformed,
    /// No answer came in time.
    Timeout,
    /// Gossip refused the request; the text is its own.
    Rejected(String),
    /// No target of a join has answered.
    NotJoined(Vec<JoinFailure>),
    /// The process at the other end runs with this uid, which is neither root's nor ours. That process must not receive
    /// the password.
    ForeignUser(u32),
}

impl Display for Error {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Error::Io(cause) if cause.kind() == io::ErrorKind::UnexpectedEof => f.write_str("it closed the connection"),
            Error::Io(cause) => Display::fmt(cause, f),
            Error::Malformed => f.write_str("its answer cannot be read"),
            Error::Timeout => f.write_str("no answer in time"),
            Error::Rejected(text) if text == UNAUTHORIZED => {
                f.write_str("it has another password than this node's serf.json")
            }
            Error::Rejected(text) => f.write_str(text.trim()),
            Error::NotJoined(_) => f.write_str("no target has answered"),
            Error::ForeignUser(user) => write!(f, "a process of user {user} is there, which is not told the password"),
        }
    }
}

impl Error {
    /// Whether gossip does not know the request.
    pub fn is_unsupported(&self) -> bool {
        matches!(self, Error::Rejected(text) if text == UNSUPPORTED)
    }

    /// Whether gossip has another password.
    pub fn is_unauthorized(&self) -> bool {
        matches!(self, Error::Rejected(text) if text == UNAUTHORIZED)
    }
}

impl std::error::Error for Error {}

impl From<io::Error> for Error {
    fn from(cause: io::Error) -> Error {
        Error::Io(cause)
    }
}

impl From<Malformed> for Error {
    fn from(_: Malformed) -> Error {
        Error::Malformed
    }
}

/// An answer: its header, and its body, which is nil if there is none.
type Answer = (Header, Zeroizing<Vec<u8>>);

/// The state of the request that subscribes to events, with its sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subscription {
    None,
    /// The request is sent, and its first answer has not arrived.
    Asked(u64),
    /// Gossip has accepted the request. Each further answer with this number is an event.
    Open(u64),
}

/// An authenticated connection to gossip.
#[derive(Debug)]
pub struct Client {
    stream: TcpStream,
    /// The received bytes that are not parsed yet. They are wiped when dropped, since they may contain keys.
    unread: Zeroizing<Vec<u8>>,
    seq: u64,
    subscription: Subscription,
    /// Whether an event has arrived since the last call of [`Client::next_event`].
    has_event: bool,
    /// The bodies of events that have not been read yet; `None` if the client does not need them.
    events: Option<VecDeque<Zeroizing<Vec<u8>>>>,
}

impl Client {
    /// Connects to `address`, performs the handshake, and authenticates if `password` is not empty.
    pub async fn connect(address: &str, password: &str) -> Result<Client, Error> {
        let stream = timeout(REQUEST_TIMEOUT, TcpStream::connect(address)).await.map_err(|_| Error::Timeout)??;
        stream.set_nodelay(true)?;
        let mut client = Client {
            stream,
            unread: Zeroizing::default(),
            seq: 0,
            subscription: Subscription::None,
            has_event: false,
            events: None,
        };

        client.ask("handshake", &mut [("Version", &1_u64)]).await?;
        if !password.is_empty() {
            // The server has answered the handshake, so the kernel now knows the user of its socket.
            if let Some(user) = peer_user::foreign_user(client.stream.local_addr()?, client.stream.peer_addr()?)? {
                return Err(Error::ForeignUser(user));
            }
            match client.ask("auth", &mut [("AuthKey", &password)]).await {
                // A gossip without a password refuses this request, but accepts the following ones. A gossip with
                // another password refuses all requests, so the caller's next request fails.
                Ok(()) | Err(Error::Rejected(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(client)
    }

    /// Subscribes to changes of the membership, for [`Client::next_event`].
    pub async fn subscribe(&mut self) -> Result<(), Error> {
        self.subscription = Subscription::Asked(self.seq + 1);
        self.ask("stream", &mut [("Type", &MEMBERSHIP_EVENTS)]).await
    }

    /// Sends a request that is answered several times. The later answers are stored as events.
    async fn open_stream(&mut self, command: &str, fields: &mut [(&str, &dyn Pack)]) -> Result<(), Error> {
        self.events = Some(VecDeque::new());
        self.subscription = Subscription::Asked(self.seq + 1);
        self.ask(command, fields).await
    }

    /// Subscribes to queries with these names, for [`Client::question`].
    pub async fn offer(&mut self, names: &[&str]) -> Result<(), Error> {
        let types: Vec<String> = names.iter().map(|name| format!("query:{name}")).collect();
        self.open_stream("stream", &mut [("Type", &types.join(","))]).await
    }

    /// Subscribes to the direct requests of other nodes, for [`Client::question`]. Only `gossipd` supports this.
    pub async fn take_direct_requests(&mut self) -> Result<(), Error> {
        self.open_stream("direct", &mut []).await
    }

    /// Waits for the next query. If the future is dropped, no query is lost.
    pub async fn question(&mut self) -> Result<Question, Error> {
        loop {
            let question: Question = self.event().await?;
            if question.id != 0 {
                return Ok(question);
            }
        }
    }

    /// Answers a query. An answer that comes too late for the node that asked is dropped.
    pub async fn respond(&mut self, id: u64, payload: &[u8]) -> Result<(), Error> {
        match self.ask("respond", &mut [("ID", &id), ("Payload", &Payload(payload))]).await {
            Err(Error::Rejected(_)) => Ok(()),
            other => other,
        }
    }

    /// Sends a query to the node `node` and waits for its answer; `None` if it does not answer within `limit`. The
    /// connection cannot be used for other requests afterwards.
    pub async fn query(
        &mut self,
        name: &str,
        payload: &[u8],
        node: &str,
        limit: Duration,
    ) -> Result<Option<Vec<u8>>, Error> {
        let fields: &mut [(&str, &dyn Pack)] = &mut [
            ("FilterNodes", &vec![node]),
            ("FilterTags", &Tags::new()),
            ("Name", &name),
            ("Payload", &Payload(payload)),
            ("RelayFactor", &0_u64),
            ("RequestAck", &false),
            ("Timeout", &limit),
        ];

        self.open_stream("query", fields).await?;
        let answer = async {
            loop {
                let Reply { kind, payload } = self.event().await?;
                match kind.as_str() {
                    "response" => return Ok(Some(payload)),
                    "done" => return Ok(None),
                    _ => {}
                }
            }
        };
        timeout(limit + REQUEST_TIMEOUT, answer).await.unwrap_or(Ok(None))
    }

    /// Waits for the next event and decodes it.
    async fn event<T: Unpack>(&mut self) -> Result<T, Error> {
        loop {
            if let Some(event) = self.events.as_mut().and_then(VecDeque::pop_front) {
                return Ok(read(&event)?);
            }
            if self.parse_next(true)?.is_none() {
                self.fill().await?;
            }
        }
    }

    /// Changes the keys of this node's gossip only. `step` names an `OwnKey` of `gossip::rpc`, `key` is in base64. Only
    /// `gossipd` supports this request: `serf agent` closes the connection with an error.
    pub async fn own_key(&mut self, step: &str, key: &str) -> Result<(), Error> {
        self.ask("own-key", &mut [("Key", &key), ("Step", &step)]).await
    }

    /// Makes all nodes remove the failed member `node`, as if it had left.
    pub async fn forget(&mut self, node: &str) -> Result<(), Error> {
        self.ask("force-leave", &mut [("Node", &node), ("Prune", &true)]).await
    }

    /// Makes all nodes list the failed member `node` as left.
    pub async fn mark_left(&mut self, node: &str) -> Result<(), Error> {
        self.ask("force-leave", &mut [("Node", &node), ("Prune", &false)]).await
    }

    /// The network coordinate of the member `name`; `None` if gossip has none.
    pub async fn coordinate(&mut self, name: &str) -> Result<Option<Coordinate>, Error> {
        let body = self.body("get-coordinate", &mut [("Node", &name)], REQUEST_TIMEOUT).await?;
        Ok(read::<CoordinateAnswer>(&body)?.coordinate())
    }

    /// All members that gossip knows, including this node, sorted by name.
    pub async fn members(&mut self) -> Result<Vec<Member>, Error> {
        let mut members = codec::members(&self.body("members", &mut [], REQUEST_TIMEOUT).await?)?;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(members)
    }

    /// Sets tags of this node and removes those in `gone`. Other tags stay.
    pub async fn set_tags(&mut self, tags: &Tags, gone: &[&str]) -> Result<(), Error> {
        self.ask("tags", &mut [("DeleteTags", &gone.to_vec()), ("Tags", tags)]).await
    }

    /// Makes gossip announce this node at `address`. Only `gossipd` supports this request: `serf agent` closes the
    /// connection with an error.
    pub async fn advertise(&mut self, address: IpAddr) -> Result<(), Error> {
        self.ask("advertise", &mut [("Addr", &address.to_string())]).await
    }

    /// Makes gossip reach the members with these names at these addresses. Only `gossipd` supports this request.
    pub async fn detour(&mut self, members: &Tags) -> Result<(), Error> {
        self.ask("detour", &mut [("Members", members)]).await
    }

    /// Joins other nodes through `targets`. Returns how many of them answered; fails if none did.
    pub async fn join(&mut self, targets: &[String]) -> Result<u64, Error> {
        let fields: &mut [(&str, &dyn Pack)] =
            &mut [("Existing", &targets.to_vec()), ("Replay", &false), ("Failures", &true)];
        let (Header { error, .. }, body) = self.exchange("join", fields, true, JOIN_TIMEOUT).await?;
        let Joined { count, failures } = read(&body)?;
        if error.is_empty() {
            return Ok(count);
        }
        let failures = if failures.is_empty() { serf_text::join_failures(&error) } else { failures };
        Err(if failures.is_empty() { Error::Rejected(error) } else { Error::NotJoined(failures) })
    }

    /// Sends an event that makes every node read the membership at once.
    pub async fn broadcast_refresh(&mut self) -> Result<(), Error> {
        self.ask("event", &mut [("Name", &REFRESH_EVENT), ("Payload", &Payload(&[])), ("Coalesce", &false)]).await
    }

    /// Performs `step` with `key`, in base64, on every node. Without a step, requests the keys of every node.
    pub async fn keys(&mut self, step: Option<KeyStep>, key: &str) -> Result<KeyAnswer, Error> {
        let (Header { error, .. }, body) = match step {
            Some(step) => {
                let command = format!("{}-key", step.word());
                self.exchange(&command, &mut [("Key", &key)], true, KEY_TIMEOUT).await?
            }
            None => self.exchange("list-keys", &mut [], true, KEY_TIMEOUT).await?,
        };
        // If no node was asked, the error is the cause. Otherwise it only repeats the counts of the answer.
        match codec::keys(&body)? {
            KeyAnswer { nodes: 0, .. } => Err(Error::Rejected(error)),
            answer => Ok(answer),
        }
    }

    /// Makes gossip leave the cluster and exit. Waits until the other nodes are informed, at most for `limit`.
    pub async fn leave(&mut self, limit: Duration) -> Result<(), Error> {
        into_body(self.exchange("leave", &mut [], false, limit).await?).map(drop)
    }

    /// Waits for the next event. If the future is dropped, no event is lost.
    pub async fn next_event(&mut self) -> Result<(), Error> {
        loop {
            if self.has_event {
                self.has_event = false;
                return Ok(());
            }
            match self.parse_next(true)? {
                // An event, which has set `has_event`, or a late answer to a request that has timed out.
                Some(_) => {}
                None => self.fill().await?,
            }
        }
    }

    /// Sends a request and waits for an answer without a body.
    async fn ask(&mut self, command: &str, fields: &mut [(&str, &dyn Pack)]) -> Result<(), Error> {
        into_body(self.exchange(command, fields, false, REQUEST_TIMEOUT).await?).map(drop)
    }

    /// Sends a request and waits for the body of its answer.
    async fn body(
        &mut self,
        command: &str,
        fields: &mut [(&str, &dyn Pack)],
        limit: Duration,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        into_body(self.exchange(command, fields, true, limit).await?)
    }

    /// Sends a request and waits for its answer. `has_body`: the answer has a body.
    async fn exchange(
        &mut self,
        command: &str,
        fields: &mut [(&str, &dyn Pack)],
        has_body: bool,
        limit: Duration,
    ) -> Result<Answer, Error> {
        self.seq += 1;
        let request = request(command, self.seq, fields);

        timeout(limit, async {
            self.stream.write_all(&request).await?;
            loop {
                match self.parse_next(has_body)? {
                    Some(answer) if answer.0.seq == self.seq => return Ok(answer),
                    Some(_) => {}
                    None => self.fill().await?,
                }
            }
        })
        .await
        .map_err(|_| Error::Timeout)?
    }

    /// Parses one complete answer or event from the received bytes; `None` if more bytes are needed. Stores events.
    /// `has_body`: the answer to the last request has a body.
    fn parse_next(&mut self, has_body: bool) -> Result<Option<Answer>, Error> {
        let Some(header_size) = codec::end(&self.unread)? else { return Ok(None) };
        let header: Header = read(&self.unread)?;
        if header.seq == 0 {
            return Err(Error::Malformed);
        }

        // The first answer to a subscription has no body. All later ones are events with a body.
        let is_event = self.subscription == Subscription::Open(header.seq);
        let is_awaited_body = has_body && header.seq == self.seq && !has_no_body(&header.error);
        let (body, total_size) = if is_event || is_awaited_body {
            let rest = self.unread.get(header_size..).unwrap_or_default();
            let Some(body_size) = codec::end(rest)? else { return Ok(None) };
            (rest.get(..body_size).unwrap_or_default(), header_size + body_size)
        } else {
            (codec::NIL, header_size)
        };

        let body = Zeroizing::new(body.to_vec());
        self.unread.drain(..total_size);
        self.has_event |= is_event;
        if is_event && let Some(events) = &mut self.events {
            events.push_back(body);
            return Ok(Some((header, Zeroizing::default())));
        }

        if self.subscription == Subscription::Asked(header.seq) {
            self.subscription = Subscription::Open(header.seq);
        }
        Ok(Some((header, body)))
    }

    /// Receives more bytes. Fails if gossip has closed the connection.
    async fn fill(&mut self) -> Result<(), Error> {
        if self.stream.read_buf(&mut *self.unread).await? == 0 {
            return Err(Error::Io(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(())
    }
}

/// A subscription to the reasons why gossip cannot communicate with other nodes.
#[derive(Debug)]
pub struct Problems {
    client: Client,
    /// Whether gossip has no typed problems, so that they are parsed from its log.
    from_log: bool,
}

impl Problems {
    /// Connects as [`Client::connect`] does, and subscribes. The recent problems arrive first.
    pub async fn subscribe(address: &str, password: &str) -> Result<Problems, Error> {
        let mut client = Client::connect(address, password).await?;
        match client.open_stream("problems", &mut []).await {
            Err(error) if error.is_unsupported() => {
                // Gossip closes the connection after an unknown request.
                let mut client = Client::connect(address, password).await?;
                client.open_stream("monitor", &mut [("LogLevel", &"WARN")]).await?;
                Ok(Problems { client, from_log: true })
            }
            result => result.map(|()| Problems { client, from_log: false }),
        }
    }

    /// Waits for the next record, and returns its problems, which may be none.
    pub async fn receive(&mut self) -> Result<Vec<Problem>, Error> {
        if self.from_log {
            let line = self.client.event::<LogLine>().await?;
            Ok(serf_text::problems(&line.log.unwrap_or_default()))
        } else {
            let record = self.client.event::<ProblemRecord>().await?;
            Ok(record.problem().into_iter().collect())
        }
    }
}

/// The body of an answer; fails if the answer has an error.
fn into_body((Header { error, .. }, body): Answer) -> Result<Zeroizing<Vec<u8>>, Error> {
    if error.is_empty() { Ok(body) } else { Err(Error::Rejected(error)) }
}

/// Whether gossip sends no body after this error, and closes the connection.
fn has_no_body(error: &str) -> bool {
    matches!(error, UNAUTHORIZED | "Handshake required" | UNSUPPORTED)
}
