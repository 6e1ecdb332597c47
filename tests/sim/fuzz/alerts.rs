//! The target that sends arbitrary messages about alerts to a node, with a valid MAC.

use std::net::Ipv4Addr;
use std::time::Duration;

use base::Time;
use clusteros_init::cluster::alerts::machine::{Action, Alerts, Event};
use clusteros_init::cluster::alerts::message::{Health, Message, PREFIX};
use clusteros_init::cluster::alerts::post::{MAX_TEXT_BYTES, Outcome};
use clusteros_init::cluster::alerts::view::{Member, Presence, Settings, View};
use clusteros_init::cluster::summary::MAX_DATAGRAM_BYTES;
use clusteros_init::mesh::Keyring;

const OWN: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 1);
const PEER: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 2);
const SETTINGS: Settings =
    Settings { has_url: true, has_heartbeat: true, after: Duration::from_secs(10), urls_digest: 0 };
const MAX_MESSAGES: usize = 16;
const MAX_ACTIONS: usize = 100;

/// Each line is the body of a datagram from a member. The node must accept it only with the right MAC, sender and
/// receiver. Whatever the member has sent, the node must become the sender of alerts once the member is silent.
pub fn messages(bytes: &[u8]) {
    let keyring = Keyring::new([&[7; 32][..]]);
    assert_eq!(Message::parse(&keyring, PEER, OWN, &[&PREFIX, bytes].concat()), None);

    let mut received = Vec::new();
    for body in bytes.split(|byte| *byte == b'\n').take(MAX_MESSAGES) {
        let tag = keyring.tag(&[&b"clusteros-init alerts 1"[..], &PEER.octets(), &OWN.octets(), body].concat());
        let datagram = [&PREFIX[..], &tag, body].concat();
        assert_eq!(Message::parse(&keyring, OWN, PEER, &datagram), None);

        let message = Message::parse(&keyring, PEER, OWN, &datagram);
        assert_eq!(message, serde_json::from_slice(body).ok());
        if datagram.len() <= MAX_DATAGRAM_BYTES {
            received.extend(message);
        }
    }
    if received.is_empty() {
        return;
    }

    let mut node = Node { alerts: Alerts::new(Time::ZERO, "own".to_owned(), SETTINGS, None), keyring, now: Time::ZERO };
    let member = |id: &str| Member { id: id.to_owned(), presence: Presence::Alive, is_ephemeral: false };
    let members = ["own", "peer"].map(|name| (name.to_owned(), member(name))).into();
    node.handle(Event::View(Some(View { members, ..View::default() })));
    for message in received {
        node.wake();
        node.handle(Event::Message("peer".to_owned(), message));
    }

    let end = node.now + 2 * SETTINGS.after;
    while node.now < end {
        node.wake();
    }
    assert!(node.alerts.is_sender());
}

struct Node {
    alerts: Alerts,
    keyring: Keyring,
    now: Time,
}

impl Node {
    /// Advances the time to the node's next deadline, and wakes the node.
    fn wake(&mut self) {
        let deadline = self.alerts.deadline().expect("a node with a URL has a deadline");
        assert!(deadline <= self.now + SETTINGS.after, "the node sleeps until {deadline:?}");
        self.now = deadline.max(self.now + Duration::from_millis(1));
        self.handle(Event::Wake);
    }

    /// Handles the event, and checks what the node sends, posts and stores.
    fn handle(&mut self, event: Event) {
        self.alerts.handle(self.now, event);
        for _ in 0..MAX_ACTIONS {
            match self.alerts.next_action() {
                None => return,
                Some(Action::Send(_, message)) => {
                    for datagram in message.datagrams(&self.keyring, OWN, PEER) {
                        assert!(datagram.len() <= MAX_DATAGRAM_BYTES, "{} bytes", datagram.len());
                        assert!(Message::parse(&self.keyring, OWN, PEER, &datagram).is_some());
                    }
                }
                Some(Action::Post(post)) => {
                    let text = post.text;
                    assert!(text.len() <= MAX_TEXT_BYTES, "{text}");
                    assert!(!text.contains("://"), "{text}");
                    assert!(!text.contains(|letter: char| letter.is_control() && letter != '\n'), "{text:?}");
                    assert!(text.lines().count() <= post.items.len() + 1, "a member has added a line: {text}");
                    self.alerts.handle(self.now, Event::Posted(Outcome::Delivered));
                }
                Some(Action::Store(stored)) => {
                    let file = serde_json::to_vec(&stored).expect("JSON");
                    assert_eq!(serde_json::from_slice(&file).ok(), Some(stored));
                }
                Some(Action::Inspect) => self.alerts.handle(self.now, Event::Inspected(Health::default())),
                Some(Action::AskSummary(_) | Action::Heartbeat) => {}
            }
        }
        panic!("the actions do not end");
    }
}
