//! Connects Serf to memberlist as its [`Delegate`]: handles received messages and changes of members, and returns
//! messages to broadcast.

use std::time::Duration;

use super::queues::push;
use super::warning::WarningKind;
use super::{Coordinate, Serf};
use crate::Name;
use crate::swim::{Delegate, Notice};
use crate::wire::coordinate::Coordinate as Payload;
use crate::wire::{Malformed, SerfMessage};
use base::Time;

/// Size limit of a received message. Serf sends its messages as datagrams, but a stream can carry longer ones.
const MAX_MESSAGE_BYTES: usize = 64 * 1024;

impl Delegate for Serf {
    fn is_leaving(&self) -> bool {
        !self.is_staying()
    }

    fn lists(&self, node: &Name) -> bool {
        self.member(node).is_some()
    }

    fn user_message(&mut self, now: Time, bytes: &[u8]) {
        let message = match bytes.len() {
            ..=MAX_MESSAGE_BYTES => SerfMessage::decode(bytes),
            _ => Err(Malformed("it is longer than a datagram")),
        };

        // Each `handle_*` returns whether to rebroadcast the message. It is rebroadcast unchanged.
        match message {
            Ok(SerfMessage::Leave(intent)) => {
                if self.handle_leave_intent(now, &intent) {
                    push(&mut self.queues.intents, bytes.to_vec());
                }
            }
            Ok(SerfMessage::Join(intent)) => {
                if self.handle_join_intent(now, &intent) {
                    push(&mut self.queues.intents, bytes.to_vec());
                }
            }
            Ok(SerfMessage::Event(event)) => {
                if self.handle_user_event(now, event) {
                    push(&mut self.queues.events, bytes.to_vec());
                }
            }
            Ok(SerfMessage::Query(query)) => {
                if self.handle_query(now, query, false) {
                    push(&mut self.queues.queries, bytes.to_vec());
                }
            }
            Ok(SerfMessage::Response(response)) => self.handle_response(now, response),
            Ok(SerfMessage::Relay(relay)) => self.forward_relay(now, relay),
            Ok(
                SerfMessage::State(_)
                | SerfMessage::Conflict(_)
                | SerfMessage::KeyRequest(_)
                | SerfMessage::KeyResponse(_),
            ) => {
                self.warn(now, WarningKind::Malformed, || "serf: Received message of unknown type".to_owned());
            }
            Err(malformed) => {
                self.warn(now, WarningKind::Malformed, || format!("serf: unable to read a message: {malformed}"));
            }
        }

        self.record_clock(now);
    }

    fn broadcasts(&mut self, overhead: usize, max_bytes: usize) -> Vec<Vec<u8>> {
        let taken = self.queues.take(overhead, max_bytes, self.members.len());
        // A leave continues once its intent has been sent often enough.
        self.continue_leave_if_intent_sent();
        taken
    }

    fn pending(&self) -> bool {
        self.queues.len() > 0
    }

    fn local_state(&mut self, _: bool) -> Vec<u8> {
        self.state()
    }

    fn merge_state(&mut self, now: Time, state: &[u8], join: bool) {
        self.merge(now, state, join);
        self.record_clock(now);
    }

    fn ack_payload(&mut self) -> Vec<u8> {
        if self.config.coordinates { Payload::from(self.vivaldi.coordinate()).encode() } else { Vec::new() }
    }

    fn ping_complete(&mut self, now: Time, node: &Name, rtt: Duration, payload: &[u8]) {
        if !self.config.coordinates || payload.is_empty() || self.members.get(node).is_none() {
            return;
        }
        if let Ok(decoded) = Payload::decode(payload)
            && let Ok(coordinate) = Coordinate::try_from(&decoded)
        {
            let is_accepted = self.vivaldi.learn(node, &coordinate, rtt, &mut self.rng);
            if is_accepted {
                self.members.change(node, |entry| entry.coordinate = Some(coordinate));
                return;
            }
        }
        self.warn(now, WarningKind::Coordinate, || {
            format!("serf: Rejected coordinate from node {node} after {} ms", rtt.as_millis())
        });
    }

    fn notice(&mut self, now: Time, notice: &Notice) {
        match notice {
            Notice::Joined(member) => self.joined(now, member),
            Notice::Left(member) => self.gone(now, &member.name),
            Notice::Updated(member) => self.updated(now, member),
            Notice::Conflict { known, other } => self.handle_conflict(now, known, other),
        }
        self.record_clock(now);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::serf::Coordinate;
    use crate::serf::machine::tests::{at, drain, lines, receive, serf};
    use crate::swim::Delegate;
    use crate::wire::coordinate::Coordinate as Payload;
    use crate::wire::serf::{SerfMessage, UserEvent, UserState};

    #[test]
    fn acks_contain_coordinates() {
        let mut one = serf(&["a"]);
        let mut other = serf(&["a"]);
        let trip = Duration::from_millis(20);

        for _ in 0..200 {
            let payload = other.ack_payload();
            one.ping_complete(at(0), &"a".into(), trip, &payload);
            let payload = one.ack_payload();
            other.ping_complete(at(0), &"a".into(), trip, &payload);
        }

        let here = one.coordinate(&"me".into());
        let there = one.coordinate(&"a".into());
        let distance = here.zip(there).map_or(0.0, |(here, there)| here.distance(&there));
        assert!((distance - 0.02).abs() < 0.001, "{distance}");
        assert_eq!(one.coordinate(&"b".into()), None);
        assert_eq!(drain(&mut one), vec![]);
    }

    #[test]
    fn an_invalid_coordinate_in_an_ack_is_ignored() {
        let mut serf = serf(&["a"]);
        let short = Payload { vec: vec![0.0; 7], ..Payload::from(&Coordinate::default()) }.encode();
        let wild = Payload { error: f64::INFINITY, ..Payload::from(&Coordinate::default()) }.encode();
        let good = Payload::from(&Coordinate::default()).encode();

        for payload in [&[][..], &[2, 0x80], &[1, 0xc1], &short, &wild] {
            serf.ping_complete(at(0), &"a".into(), Duration::from_millis(1), payload);
        }
        serf.ping_complete(at(0), &"a".into(), Duration::from_secs(11), &good);
        serf.ping_complete(at(0), &"stranger".into(), Duration::from_millis(1), &good);

        assert_eq!(serf.coordinate(&"a".into()), None);
        assert_eq!(serf.coordinate(&"stranger".into()), None);
        assert_eq!(lines(&mut serf), ["serf: Rejected coordinate from node a after 1 ms"]);
    }

    #[test]
    fn the_number_of_transmissions_depends_on_all_members() {
        let names: Vec<String> = (0..9).map(|n| format!("n{n}")).collect();
        let mut serf = serf(&names.iter().map(String::as_str).collect::<Vec<_>>());
        receive(&mut serf, at(0), SerfMessage::Event(UserEvent { ltime: 1, ..UserEvent::default() }));
        let mut sends = 0;
        for _ in 0..20 {
            if !serf.broadcasts(3, 1400).is_empty() {
                sends += 1;
            }
        }
        assert_eq!(sends, 12);
        assert!(!serf.pending());
    }

    #[test]
    fn an_oversized_message_is_not_decoded() {
        let mut serf = serf(&["a"]);
        let event = |size| SerfMessage::Event(UserEvent { payload: vec![0; size], ltime: 1, ..UserEvent::default() });
        receive(&mut serf, at(0), event(64 << 10));
        assert_eq!(lines(&mut serf), ["serf: unable to read a message: it is longer than a datagram"]);
        receive(&mut serf, at(0), event(63 << 10));
        assert_eq!(drain(&mut serf).len(), 1);
    }

    #[test]
    fn invalid_messages_are_logged_once_a_minute() {
        let mut serf = serf(&["a"]);
        for bytes in [&[][..], &[42], &[0, 0xc1], &SerfMessage::State(UserState::default()).encode()] {
            serf.user_message(at(0), bytes);
        }
        assert_eq!(lines(&mut serf).len(), 1);
        serf.user_message(at(60_000), &[2, 0x80]);
        assert_eq!(lines(&mut serf), ["serf: Received message of unknown type (and 3 more like it since)"]);
    }
}
