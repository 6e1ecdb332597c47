//! Random tests from a seed: a node receives arbitrary messages and requests, and its memory must stay bounded.

use std::time::Duration;

use crate::Name;
use crate::serf::config::{Config, MAX_PENDING_QUERIES, MAX_RECENT_EVENT_BYTES, MAX_RECENT_QUERIES};
use crate::serf::machine::tests::{at, known};
use crate::serf::{KeyOperation, KeyOutcome, Output, QueryParams, Serf, SnapshotState, Status};
use crate::swim::{Delegate, Member, Notice, Record};
use crate::wire::message::Addr;
use crate::wire::serf::{
    ConflictMember, Filter, Filters, JoinIntent, KeyRequest, KeyResponse, LeaveIntent, PastEvent, Query, QueryResponse,
    Relay, Ring, SerfMessage, Slot, UserEvent, UserState,
};
use base::Time;
use base::rng::{Rng, SplitMix64};

/// Maximum number of members; few, so that the limit is often reached.
const MAX_MEMBERS: usize = 12;

/// A generator of arbitrary values.
struct Any(SplitMix64);

impl Any {
    fn below(&mut self, count: usize) -> usize {
        self.0.below(count)
    }

    /// Picks one of the values.
    fn pick<T: Clone>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())].clone()
    }

    /// The node's own name, a random byte, a name with a newline, or one of a few names that recur.
    fn name(&mut self) -> Name {
        match self.below(4) {
            0 => "me".into(),
            1 => Name::from(&[self.0.next() as u8][..]),
            2 => format!("n{}\n", self.0.next()).as_str().into(),
            _ => self.pick(&["a", "b", "c", "d", "", "role"]).into(),
        }
    }

    fn bytes(&mut self) -> Vec<u8> {
        let max = self.pick(&[0, 1, 9, 1500]);
        let mut bytes = vec![0; self.below(max + 1)];
        self.0.fill(&mut bytes);
        bytes
    }

    /// A Lamport time: mostly small, so that times collide, and sometimes huge.
    fn ltime(&mut self) -> u64 {
        match self.below(10) {
            0 => self.0.next(),
            1 => u64::MAX - self.below(3) as u64,
            2 => self.below(5000) as u64,
            _ => self.below(20) as u64,
        }
    }

    fn id(&mut self) -> u32 {
        if self.below(2) == 0 { self.below(4) as u32 } else { self.0.next() as u32 }
    }

    fn addr(&mut self) -> Addr {
        match self.below(5) {
            0 => Addr(self.bytes()),
            1 => Addr(vec![0xff; 16]),
            host => Addr(vec![10, 0, 0, host as u8]),
        }
    }

    /// Up to `max` items.
    fn list<T>(&mut self, max: usize, mut item: impl FnMut(&mut Any) -> T) -> Vec<T> {
        (0..self.below(max + 1)).map(|_| item(self)).collect()
    }

    fn filter(&mut self) -> Filter {
        match self.below(3) {
            0 => Filter::Nodes(self.list(3, Any::name)),
            1 => {
                let expression = match self.below(3) {
                    0 => Name::from(&self.bytes()[..]),
                    _ => self.pick(&["", ".*", "(a+)+$", "[", "\\pL", "(?i)x{99}{99}", "^(web|db)"]).into(),
                };
                Filter::Tag { tag: self.name(), expression }
            }
            _ => Filter::Other(self.bytes()),
        }
    }

    fn query(&mut self) -> Query {
        let internal =
            ["_serf_ping", "_serf_conflict", "_serf_install-key", "_serf_list-keys", "_serf_", "_serf_use-key"];
        Query {
            ltime: self.ltime(),
            id: self.id(),
            addr: self.addr(),
            port: self.id() as u16,
            source: self.name(),
            filters: Filters(if self.below(3) == 0 { self.list(3, Any::filter) } else { Vec::new() }),
            flags: self.below(4) as u32,
            relay_factor: self.pick(&[0, 0, 0, 1, 3, 255]),
            timeout: Duration::from_millis(self.pick(&[0, 1, 3200, u64::MAX / 2_000_000])),
            name: if self.below(2) == 0 { self.pick(&internal).into() } else { self.name() },
            payload: if self.below(2) == 0 { self.payload().encode() } else { self.bytes() },
        }
    }

    /// A payload of a query or a response.
    fn payload(&mut self) -> SerfMessage {
        match self.below(4) {
            0 => SerfMessage::KeyRequest(KeyRequest { key: self.bytes().into() }),
            1 => SerfMessage::Conflict(None),
            2 => {
                let addr = self.addr();
                let port = self.pick(&[7946, 1]);
                SerfMessage::Conflict(Some(ConflictMember { addr, port, ..ConflictMember::default() }))
            }
            _ => {
                let result = self.below(2) == 0;
                let message = self.name();
                let keys = if self.below(2) == 0 { None } else { Some(self.list(9, Any::name)) };
                SerfMessage::KeyResponse(KeyResponse { result, message, keys, primary: self.name() })
            }
        }
    }

    fn state(&mut self) -> UserState {
        UserState {
            ltime: self.ltime(),
            status_ltimes: self.list(20, |any| (any.name(), any.ltime())).into_iter().collect(),
            left: self.list(5, Any::name),
            event_ltime: self.ltime(),
            events: Ring(self.list(5, |any| Slot {
                ltime: any.ltime(),
                events: any.list(3, |any| PastEvent { name: any.name(), payload: any.bytes() }),
            })),
            query_ltime: self.ltime(),
        }
    }

    fn message(&mut self) -> SerfMessage {
        match self.below(8) {
            0 => SerfMessage::Leave(LeaveIntent { ltime: self.ltime(), node: self.name(), prune: self.below(3) == 0 }),
            1 => SerfMessage::Join(JoinIntent { ltime: self.ltime(), node: self.name() }),
            2 | 3 => SerfMessage::Event(UserEvent {
                ltime: self.ltime(),
                name: self.name(),
                payload: self.bytes(),
                coalesce: self.below(2) == 0,
            }),
            4 => SerfMessage::Query(self.query()),
            5 => SerfMessage::Response(QueryResponse {
                ltime: self.ltime(),
                id: self.id(),
                from: self.name(),
                flags: self.below(2) as u32,
                payload: if self.below(2) == 0 { self.payload().encode() } else { self.bytes() },
            }),
            6 => SerfMessage::Relay(Relay {
                addr: self.addr(),
                port: self.id() as u16,
                zone: self.name(),
                node: self.name(),
                message: self.bytes(),
            }),
            _ => self.payload(),
        }
    }

    /// Truncates, changes or replaces a message, in three of ten cases.
    fn damaged(&mut self, mut bytes: Vec<u8>) -> Vec<u8> {
        match self.below(10) {
            0 => bytes.truncate(self.below(bytes.len() + 1)),
            1 if !bytes.is_empty() => {
                let at = self.below(bytes.len());
                bytes[at] = self.0.next() as u8;
            }
            2 => return self.bytes(),
            _ => {}
        }
        bytes
    }

    fn member(&mut self) -> Member {
        let record = Record {
            name: self.name(),
            addr: self.addr(),
            port: self.id() as u16,
            meta: self.bytes(),
            vsn: self.pick(&[[1, 5, 2, 2, 5, 5], [0; 6], [255; 6]]),
        };
        Member { record: record.into(), ..known("a", 1) }
    }

    fn notice(&mut self) -> Notice {
        match self.below(4) {
            0 => Notice::Joined(self.member()),
            1 => Notice::Left(self.member()),
            2 => Notice::Updated(self.member()),
            _ => Notice::Conflict { known: self.member(), other: self.member() },
        }
    }

    fn query_params(&mut self) -> QueryParams {
        QueryParams {
            name: self.name(),
            payload: if self.below(2) == 0 { None } else { Some(self.bytes()) },
            nodes: self.list(2, Any::name),
            tags: self.list(2, |any| (any.name(), any.name())).into_iter().collect(),
            ack: self.below(2) == 0,
            relay: self.pick(&[0, 1, 255]),
            timeout: Duration::from_millis(self.pick(&[0, 1, u64::MAX])),
        }
    }

    /// Passes a random message, notice or request to a node.
    fn random_step(&mut self, serf: &mut Serf, now: Time) {
        match self.below(30) {
            0..=11 => {
                let bytes = self.message().encode();
                serf.user_message(now, &self.damaged(bytes));
            }
            12 => {
                let bytes = SerfMessage::State(self.state()).encode();
                serf.merge_state(now, &self.damaged(bytes), self.0.next() & 1 == 0);
            }
            13..=16 => serf.notice(now, &self.notice()),
            17 => {
                let payload = if self.below(2) == 0 { serf.ack_payload() } else { self.bytes() };
                let payload = self.damaged(payload);
                serf.ping_complete(now, &self.name(), Duration::from_millis(self.below(11_000) as u64), &payload);
            }
            18 | 19 => {
                let overhead = self.below(5);
                let max_bytes = self.below(2000);
                let taken = serf.broadcasts(overhead, max_bytes);
                let length: usize = taken.iter().map(|bytes| bytes.len() + overhead).sum();
                assert!(length <= max_bytes, "{length} bytes, and at most {max_bytes}");
                assert!(taken.iter().all(|bytes| !bytes.is_empty()), "{taken:?}");
            }
            20 => drop(serf.local_state(false)),
            21 => serf.join_intent(now),
            22 => serf.force_leave(now, self.name(), self.0.next() & 1 == 0),
            23 => {
                let name = self.name();
                let payload = self.bytes();
                let coalesce = self.below(2) == 0;
                let _ = serf.user_event(now, name, payload, coalesce);
            }
            24 => drop(serf.query(now, self.query_params())),
            25 => {
                let key = serf.next_key.saturating_sub(self.below(9) as u64);
                let _ = serf.respond(now, key, self.bytes());
            }
            26 => {
                let key = self.bytes();
                let operation = match self.below(4) {
                    0 => KeyOperation::Install(key.into()),
                    1 => KeyOperation::Use(b"dGVzdGtleTE2Ynl0ZXMhIQ==".to_vec().into()),
                    2 => KeyOperation::Remove(key.into()),
                    _ => KeyOperation::List,
                };
                let _ = serf.keys(now, operation);
            }
            27 => {
                let key = serf.next_key.saturating_sub(self.below(9) as u64);
                let outcome = match self.below(3) {
                    0 => KeyOutcome::Done,
                    1 => KeyOutcome::Failed("no".to_owned()),
                    _ => KeyOutcome::Keys(self.list(60, |_| "dGVzdGtleTE2Ynl0ZXMhIQ==".into())),
                };
                serf.key_changed(now, key, outcome);
            }
            28 => match self.below(50) {
                0 => serf.leave(now),
                1 => serf.departed(now),
                2 => serf.ignore_old(self.0.next() & 1 == 0),
                3..=9 => drop(serf.set_tags(self.list(9, |any| (any.name(), any.name())).into_iter().collect())),
                10..=20 => serf.join_ended(&self.name(), self.0.next() & 1 == 0),
                _ => serf.close_query(self.ltime()),
            },
            _ => {
                serf.tick(now);
                assert!(serf.deadline().is_none_or(|due| due > now), "a deadline is still due after the tick");
            }
        }
    }
}

/// Checks that every collection of the node is within its limit.
fn assert_bounded(serf: &Serf) {
    assert!(serf.members.len() <= MAX_MEMBERS, "{} members", serf.members.len());
    assert!(serf.intents.len() <= MAX_MEMBERS, "{} intents", serf.intents.len());
    assert!(serf.prunes.len() <= MAX_MEMBERS, "{} prunes", serf.prunes.len());
    assert!(serf.vivaldi.known() <= MAX_MEMBERS, "{} coordinates", serf.vivaldi.known());
    assert!(serf.events.weight() <= MAX_RECENT_EVENT_BYTES, "{} bytes of events", serf.events.weight());
    assert!(serf.queries.weight() <= MAX_RECENT_QUERIES, "{} queries", serf.queries.weight());
    assert!(serf.sent_queries.len() <= MAX_PENDING_QUERIES, "{} sent queries", serf.sent_queries.len());
    assert!(serf.received_queries.len() <= MAX_PENDING_QUERIES, "{} received queries", serf.received_queries.len());
    // There are three queues, each with the limit `HARD_QUEUE_LIMIT`.
    assert!(serf.queues.len() <= 3 * 8192, "{} broadcasts", serf.queues.len());
    let statuses = [Status::None, Status::Alive, Status::Leaving, Status::Left, Status::Failed];
    for status in statuses {
        let counted = serf.members().filter(|member| member.status == status).count();
        assert_eq!(serf.members.of(status), counted, "{status:?}");
    }
}

/// Runs a node through `steps` random calls, and checks it after each.
fn run_random_steps(seed: u64, steps: usize) {
    let mut any = Any(SplitMix64(seed));
    let config = Config {
        coalesce: any.below(2) == 0,
        snapshot: any.below(2) == 0,
        rejoin: any.below(2) == 0,
        encrypted: any.below(2) == 0,
        protocol: any.pick(&[5, 5, 5, 4, 2]),
        members: MAX_MEMBERS,
        ..Config::new("me".into(), Addr(vec![10, 0, 0, 1]), 7946)
    };

    let past = SnapshotState::read(&any.bytes(), false);
    let mut serf = Serf::new(config, past, at(0), &mut any.0).expect("a node");
    serf.notice(at(0), &Notice::Joined(known("me", 1)));

    let mut now = at(0);
    for _ in 0..steps {
        let millis = any.pick(&[0, 0, 0, 1, 200, 5000]);
        // Now and then 25 hours pass, so that failed and left members are reaped.
        now += Duration::from_millis(if any.below(500) == 0 { 90_000_000 } else { millis });
        any.random_step(&mut serf, now);

        let mut outputs = 0;
        while let Some(output) = serf.next() {
            outputs += 1;
            if let Output::Send { to, bytes } = output {
                assert_ne!(to.port(), 0, "{to}");
                assert!(!bytes.is_empty(), "an empty packet to {to}");
            }
        }
        assert!(outputs < 5000, "{outputs} things to do at once");
        assert_bounded(&serf);
    }
}

#[test]
fn a_node_survives_random_input_in_bounded_memory() {
    (0..40).for_each(|seed| run_random_steps(seed, 1000));
}
