//! The target that sends arbitrary requests of membership to a node, with a valid seal and valid signatures.
//!
//! Node 1 receives the requests. Node 2 is a member, node 3 is expelled, and node 4 is a stranger. Each line of the
//! input has the digit of a sender, followed by the JSON of its request. In the JSON, `$1` to `$4` stand for the ids of
//! the nodes, `$K` for the id of the first key, and `$B` for the digest of the expulsion. The sender signs each
//! statement that has no signature.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::cluster::membership::{
    Action, Command, Event, Generator, Membership, Secret, Setup, Stored, TAG, TAG_VALUE,
};
use clusteros_init::cluster::reconciler::Now;
use clusteros_init::cluster::{Member, Status};
use clusteros_init::mesh::{Identity, Record, Subnet, address, sealed};
use serde_json::{Value, json};

const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;
const STATEMENT_LABEL: &[u8] = b"clusteros-init membership statement 1\0";
const MAX_REQUESTS: usize = 4;
const MAX_ACTIONS: usize = 200;

static FIRST_KEY: LazyLock<Secret> = LazyLock::new(|| Secret::new(&[7; 32]).expect("a key"));
static NODES: LazyLock<[Arc<Identity>; 4]> =
    LazyLock::new(|| [1, 2, 3, 4].map(|seed| Arc::new(Identity::from_seed(&[seed; 32]))));
static MEMBERS: LazyLock<[Member; 3]> = LazyLock::new(|| [1, 2, 3].map(member));

/// The file of node 1, right after it has expelled node 3.
static STORED: LazyLock<Stored> = LazyLock::new(|| {
    let mut node = Node::start(Stored::new(FIRST_KEY.clone()), &*MEMBERS, 100);
    node.handle(Event::Command(0, Command::Expel { node: "node3".to_owned(), force: true }));
    assert_eq!(node.stored.member_names(), ["node1", "node2"].map(String::from).into());
    node.stored
});

/// Checks three properties. Only a member may get a report, because a report contains the next key. Until a member has
/// sent a request, the valid statements must not change. The node must be able to load what it stores.
pub fn messages(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let requests = text.lines().filter_map(|line| {
        let (digit, request) = line.split_at_checked(1)?;
        let number: usize = digit.parse().ok().filter(|number| (2..=4_usize).contains(number))?;
        Some((&NODES[number - 1], request))
    });

    let mut started = None;
    let mut has_member_spoken = false;
    for (sender, request) in requests.take(MAX_REQUESTS) {
        let node = started.get_or_insert_with(|| Node::start(STORED.clone(), &MEMBERS[..2], 200));
        let before = node.valid_statements();
        has_member_spoken |= sender.node_id() == NODES[1].node_id();

        let response = node.request(sender, request);
        if let Some(response) = response.strip_prefix(&[RESPONSE]) {
            let (_, opened) = sealed::open(sender, response).expect("a response for the sender");
            let body: Value = serde_json::from_slice(&opened[1..]).expect("JSON");
            assert!(body["report"].is_null() || node.membership.ledger().is_member(sender.node_id()), "{body}");
        }
        if !has_member_spoken {
            assert_eq!(node.valid_statements(), before, "an outsider has changed the ledger");
        }

        let status = node.membership.status();
        for line in status.problems().iter().map(ToString::to_string).chain(status.notes()) {
            assert!(!line.contains(char::is_control), "{line:?}");
        }
    }

    if let Some(node) = started
        && node.stored != *STORED
    {
        let (loaded, damage) = Stored::load(node.stored.text().as_bytes(), &FIRST_KEY);
        assert_eq!(damage, None);
        assert_eq!(loaded.ledger().valid(), node.membership.ledger().valid());
    }
}

/// The node with this number, as gossip lists it.
fn member(number: u8) -> Member {
    let identity = &NODES[usize::from(number) - 1];
    let record = Record {
        node_id: identity.node_id().clone(),
        name: format!("node{number}"),
        key: identity.wireguard_key(),
        address: address::address(identity.node_id(), Subnet::DEFAULT, 0),
        port: 51820,
        generation: 10,
        keys: vec![FIRST_KEY.fingerprint()],
        settled: true,
        boot_id: None,
        mtu: None,
        endpoints: Vec::new(),
        first: None,
    };
    let mut tags = record.tags(identity, &FIRST_KEY.keyring());
    tags.insert(TAG.to_owned(), TAG_VALUE.to_owned());
    Member { name: record.name, addr: [192, 0, 2, number].into(), port: 7946, tags: tags.into(), status: Status::Alive }
}

/// Node 1, with its file.
struct Node {
    membership: Membership,
    stored: Stored,
    seconds: u64,
}

fn time(seconds: u64) -> Now {
    Now::from_millis(seconds * 1000, (1_800_000_000 + seconds) * 1000)
}

/// Parses a value of the type of `_sample`, which the crate does not export.
fn parse_like<T: serde::de::DeserializeOwned>(_sample: &T, value: &Value) -> Option<T> {
    T::deserialize(value).ok()
}

impl Node {
    fn start(stored: Stored, members: &[Member], seconds: u64) -> Node {
        let mut random = SplitMix64(seconds);
        let setup = Setup {
            identity: NODES[0].clone(),
            name: "node1".to_owned(),
            port: 7946,
            stored: stored.clone(),
            configured: Vec::new(),
            ephemeral: false,
            generator: Generator::new(move |bytes| random.fill(bytes)),
        };
        let mut node = Node { membership: Membership::new(time(seconds), setup), stored, seconds };
        node.membership.set_members(time(seconds), Some(members));
        node.handle(Event::Direct(true));
        node
    }

    fn valid_statements(&self) -> BTreeSet<String> {
        self.membership.ledger().valid().iter().map(ToString::to_string).collect()
    }

    /// Replaces the placeholders of a request, and signs its statements.
    fn complete(&self, sender: &Identity, request: &str) -> String {
        let ledger = self.membership.ledger();
        let barrier = ledger.barriers().next().map(|(digest, _)| digest.to_string()).unwrap_or_default();
        let mut text = request.replace("\"$K\"", &json!(FIRST_KEY.id()).to_string()).replace("$B", &barrier);
        for (number, node) in (1..).zip(&*NODES) {
            text = text.replace(&format!("${number}"), node.node_id().as_str());
        }

        let Ok(mut request) = serde_json::from_str::<Value>(&text) else { return text };
        let (_, sample) = ledger.entries().next().expect("a statement");
        for statement in request.get_mut("statements").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(body) = parse_like(&sample.statement.body, &statement["body"])
                && statement["signature"].is_null()
            {
                let signed = [STATEMENT_LABEL, &serde_json::to_vec(&body).expect("JSON")].concat();
                statement["signature"] = STANDARD_NO_PAD.encode(sender.sign(&signed)).into();
            }
        }
        request.to_string()
    }

    /// Sends a request, first without its seal. Returns the response to the sealed one.
    fn request(&mut self, sender: &Identity, request: &str) -> Vec<u8> {
        let plain = [&[REQUEST], self.complete(sender, request).as_bytes()].concat();
        let unsealed_answer = self.handle(Event::Request(0, plain.clone()));
        assert!(unsealed_answer.is_empty(), "a request without a seal is answered: {unsealed_answer:?}");
        let sealed = sealed::seal(sender, NODES[0].wireguard_key(), &[0; 32], &plain).expect("a strong key");
        self.handle(Event::Request(0, [vec![REQUEST], sealed].concat()))
    }

    /// Handles an event ten seconds after the last one, and returns the response to it.
    fn handle(&mut self, event: Event) -> Vec<u8> {
        self.seconds += 10;
        let now = time(self.seconds);
        self.membership.handle(now, event);

        let mut response = Vec::new();
        for _ in 0..MAX_ACTIONS {
            match self.membership.next(now) {
                None => return response,
                Some(Action::Respond(_, bytes)) => response = bytes,
                Some(Action::Store(stored)) => {
                    self.stored = *stored;
                    self.membership.handle(now, Event::Stored(Ok(())));
                }
                Some(_) => {}
            }
        }
        panic!("the actions do not end");
    }
}

#[test]
fn a_corpus_input_passes_the_checks_of_the_seal_and_the_signature() {
    let mut node = Node::start(STORED.clone(), &MEMBERS[..2], 200);
    node.request(&NODES[1], &include_str!("corpus/membership/rotation")[1..]);
    assert_eq!(node.membership.ledger().barriers().count(), 2);
}
