//! A fake node for the RPC server in a replay: it returns the answers of the recorded agent.

use clusteros_init::gossip::problem::JoinFailure;
use clusteros_init::gossip::rpc::{Level, Line, NodeRequest, NodeResponse, Session, Stats};
use clusteros_init::gossip::serf::{Event, KeyReport, Member, MemberEventKind, Reply, SerfStats, Status};
use clusteros_init::gossip::swim::Record;
use clusteros_init::gossip::wire::coordinate::Coordinate;
use clusteros_init::gossip::wire::message::Addr;
use clusteros_init::gossip::wire::tags::{self, Tags};
use clusteros_init::units::unit::Time;

use kit::msgpack_value::Value;

/// The objects that the agent sent in one section of a transcript.
pub struct Node {
    expected: Vec<Value>,
    last_query_id: u64,
}

impl Node {
    /// A node with these recorded objects.
    pub fn new(expected: &[Vec<u8>]) -> Node {
        Node { expected: expected.iter().map(|bytes| Value::of(bytes)).collect(), last_query_id: 0 }
    }

    /// The recorded bodies that contain `key`, in order.
    fn bodies(&self, key: &str) -> Vec<Value> {
        self.expected.iter().filter(|value| value.get(key) != Value::Nil).cloned().collect()
    }

    /// The first recorded body that contains `key`.
    fn body(&self, key: &str) -> Value {
        self.bodies(key).into_iter().next().unwrap_or_else(|| panic!("no {key} in {:?}", self.expected))
    }

    /// Sends the recorded events to the session.
    pub fn send_events(&self, session: &mut Session) {
        for body in self.bodies("Event") {
            session.event(Time::ZERO, &event(&body));
        }
    }

    /// Answers one request of the session with the recorded result.
    pub fn answer(&mut self, session: &mut Session, request: NodeRequest) {
        let headers = self.expected.iter().filter(|value| value.get("Seq") != Value::Nil);
        let error = headers.map(|header| header.get("Error").text()).find(|error| !error.is_empty());
        let done_or_refused = || error.clone().map_or(NodeResponse::Done, NodeResponse::Refused);
        let answer = match request {
            NodeRequest::Event { .. }
            | NodeRequest::ForceLeave { .. }
            | NodeRequest::Tags { .. }
            | NodeRequest::Advertise(_)
            | NodeRequest::Detour(_)
            | NodeRequest::OwnKey(..)
            | NodeRequest::Problems
            | NodeRequest::Leave
            | NodeRequest::Respond { .. } => {
                // The session generates this error itself. Only one section mixes it with other answers.
                if error.as_deref() == Some("No pending queries matching ID") {
                    NodeResponse::Done
                } else {
                    done_or_refused()
                }
            }
            NodeRequest::Join { .. } => {
                // Serf's client does not ask for typed failures, so the transcript must not show this one.
                let failures = vec![JoinFailure::default()];
                NodeResponse::Joined(self.body("Num").get("Num").number() as usize, error.unwrap_or_default(), failures)
            }
            NodeRequest::Members(filter) => {
                let members = self.body("Members").get("Members");
                let members = members.list().iter().map(member);
                NodeResponse::Members(members.filter(|member| filter.matches(member)).collect())
            }
            NodeRequest::Stats => NodeResponse::Stats(Box::new(stats(&self.body("serf")))),
            NodeRequest::Coordinate(_) => {
                let at = self.expected.iter().position(|value| value.get("Coord") != Value::Nil).expect("one");
                let body = self.expected.remove(at);
                let recorded = body.get("Coord");
                let coordinate = (body.get("Ok") == Value::Bool(true)).then(|| Coordinate {
                    adjustment: recorded.get("Adjustment").float(),
                    error: recorded.get("Error").float(),
                    height: recorded.get("Height").float(),
                    vec: recorded.get("Vec").list().iter().map(Value::float).collect(),
                });
                NodeResponse::Coordinate(coordinate)
            }
            NodeRequest::Lines => {
                session.answer(NodeResponse::Lines(Vec::new()));
                let records = std::mem::take(&mut self.expected);
                for body in &records {
                    if body.get("Event") != Value::Nil {
                        session.event(Time::ZERO, &event(body));
                    } else if body.get("Log") != Value::Nil {
                        let text = body.get("Log").text();
                        let level = text.split(['[', ']']).nth(1).and_then(Level::parse).expect("a level");
                        session.line(&Line { level, text: text.into() });
                    }
                }
                return;
            }
            NodeRequest::Query(_) if error.is_some() => done_or_refused(),
            NodeRequest::Query(_) => {
                self.last_query_id += 1;
                session.answer(NodeResponse::QuerySent(self.last_query_id));
                for body in self.bodies("Type") {
                    let from = body.get("From").name();
                    let reply = match body.get("Type").text().as_str() {
                        "ack" => Reply::Ack(from),
                        "response" => Reply::Response(from, body.get("Payload").bytes()),
                        "done" => Reply::Done,
                        other => panic!("{other}"),
                    };
                    session.reply(self.last_query_id, &reply);
                }
                return;
            }
            NodeRequest::Keys(_) => {
                let body = self.body("NumNodes");
                let number = |key: &str| body.get(key).number() as usize;
                let keys = body.get("Keys");
                NodeResponse::Keys(KeyReport {
                    error: error.unwrap_or_default(),
                    messages: texts(&body.get("Messages")),
                    keys: (keys != Value::Nil).then(|| {
                        keys.pairs().iter().map(|(key, count)| (key.name(), count.number() as usize)).collect()
                    }),
                    nodes: number("NumNodes"),
                    errors: number("NumErr"),
                    responses: number("NumResp"),
                })
            }
        };
        session.answer(answer);
    }
}

/// The tags in a recorded map.
fn texts(value: &Value) -> Tags {
    value.pairs().iter().map(|(key, text)| (key.name(), text.name())).collect()
}

/// A recorded member.
fn member(value: &Value) -> Member {
    let version = |key: &str| value.get(key).number() as u8;
    let statuses = [Status::None, Status::Alive, Status::Leaving, Status::Left, Status::Failed];
    let status = value.get("Status").text();
    let record = Record {
        name: value.get("Name").name(),
        addr: Addr(value.get("Addr").bytes()),
        port: value.get("Port").number() as u16,
        meta: tags::encode(&texts(&value.get("Tags"))),
        vsn: ["ProtocolMin", "ProtocolMax", "ProtocolCur", "DelegateMin", "DelegateMax", "DelegateCur"].map(version),
    };
    let status = statuses.into_iter().find(|known| known.as_str() == status).expect("a status");
    Member { record: record.into(), status }
}

/// A recorded event.
fn event(body: &Value) -> Event {
    let ltime = || body.get("LTime").number();
    let name = body.get("Name").name();
    let payload = body.get("Payload").bytes();
    match body.get("Event").text().as_str() {
        "user" => Event::User { ltime: ltime(), name, payload, coalesce: body.get("Coalesce") == Value::Bool(true) },
        "query" => Event::Query { key: 7, until: Time::from_nanos(1), ltime: ltime(), name, payload, from: "a".into() },
        kind => Event::Members {
            kind: [
                MemberEventKind::Join,
                MemberEventKind::Leave,
                MemberEventKind::Failed,
                MemberEventKind::Update,
                MemberEventKind::Reap,
            ]
            .into_iter()
            .find(|known| known.as_str() == kind)
            .expect("a kind"),
            members: body.get("Members").list().iter().map(member).collect(),
        },
    }
}

/// The recorded counters of the agent.
fn stats(body: &Value) -> Stats {
    let serf = body.get("serf");
    let number = |key: &str| serf.get(key).number();
    let runtime = ["arch", "cpu_count", "goroutines", "max_procs", "os", "version"];
    Stats {
        name: body.get("agent").get("name").name(),
        runtime: runtime.map(|key| (key, body.get("runtime").get(key).text())).to_vec(),
        serf: SerfStats {
            members: number("members") as usize,
            failed: number("failed") as usize,
            left: number("left") as usize,
            member_time: number("member_time"),
            event_time: number("event_time"),
            query_time: number("query_time"),
            intent_queue: number("intent_queue") as usize,
            event_queue: number("event_queue") as usize,
            query_queue: number("query_queue") as usize,
            coordinate_resets: number("coordinate_resets"),
        },
        health: number("health_score") as u32,
        encrypted: serf.get("encrypted").text() == "true",
        tags: texts(&body.get("tags")),
        event_handlers: texts(&body.get("event_handlers")),
    }
}
