//! Tests of the guests: their rules, their replication, their files and their formats.

use std::net::SocketAddr;

use serde_json::Value;

use super::{Node, announced, four, key};
use crate::Member;
use crate::membership::message::{Message, REQUEST};
use crate::membership::statement::Bytes;
use crate::membership::{
    Action, Command, Concern, Event, GuestDevice, GuestRefusal, GuestRequest, Membership, NoResponse, Profile, Refused,
    Setup, Stored, TAG,
};
use crate::sample_members::identity;
use base::UnixTime;
use mesh::{Record, Subnet, WgKey};

pub(super) fn request(name: &str, seed: u8) -> GuestRequest {
    let name = name.to_owned();
    let key = identity(seed).wireguard_key();
    GuestRequest { name, key, key_made_here: false, mesh: Subnet::DEFAULT, services: None, via: None, endpoint: None }
}

/// Nodes from `node1` on, which announce these addresses, and have exchanged their reports.
fn cluster<const N: usize>(addresses: [&str; N]) -> [Node; N] {
    let member = |(seed, address): (u8, &str)| {
        let old = announced(seed, &key(7));
        let endpoints = vec![SocketAddr::new(address.parse().unwrap(), 51820)];
        let record = Record { endpoints, ..Record::decode_signed(&old.name, &old.tags).unwrap() };
        let mut tags = record.tags(&identity(seed), &key(7).keyring());
        tags.insert(TAG.to_owned(), "1".to_owned());
        Member { tags: tags.into(), ..old }
    };

    let members: Vec<Member> = (1..).zip(addresses).map(member).collect();
    let mut nodes = std::array::from_fn(|index| Node::new(index as u8 + 1, &[]));
    for node in &mut nodes {
        node.0.set_members(node.0.now, Some(&members));
    }

    run(&mut nodes, 1, |_, _| true);
    for node in &mut nodes {
        node.survey();
    }
    run(&mut nodes, 1, |_, _| true);
    nodes
}

/// A cluster whose nodes all have public addresses.
fn public<const N: usize>() -> [Node; N] {
    cluster(std::array::from_fn(|index| ["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"][index]))
}

/// Runs the nodes for `secs` seconds, and returns the number of requests. A request is delivered if `passes(sender,
/// receiver)` is true. Both are numbers of nodes, from 1.
fn run(nodes: &mut [Node], secs: u64, passes: impl Fn(usize, usize) -> bool) -> usize {
    let mut requests = 0;
    for _ in 0..secs {
        for node in nodes.iter_mut() {
            node.at(node.0.now.boot().millis() - super::START.boot().millis() + 1000);
        }

        for from in 0..nodes.len() {
            let mut actions = nodes[from].drain();
            while let Some(action) = actions.pop() {
                let Action::Send(ticket, SocketAddr::V4(address), bytes) = action else { continue };
                let to = usize::from(address.ip().octets()[3]);
                let receiver = if to <= nodes.len() && passes(from + 1, to) { nodes.get_mut(to - 1) } else { None };
                let response = receiver.and_then(|node| node.0.serve(&bytes)).ok_or(NoResponse::Unreachable);
                let now = nodes[from].0.now;
                nodes[from].0.handle(now, Event::Response(ticket, response));
                actions.extend(nodes[from].drain());
                requests += 1;
            }

            if nodes[from].0.take_guest_check() {
                let now = nodes[from].0.now;
                nodes[from].0.set_guest_device(now, GuestDevice::default());
            }
        }
    }

    requests
}

impl Node {
    fn survey(&mut self) {
        self.0.handle(self.0.now, Event::Command(1, Command::SurveyGuests { before_change: false }));
    }

    fn add(&mut self, request: GuestRequest) -> Result<Profile, Refused> {
        self.0.execute(Command::AddGuest { request }).map(|recorded| recorded.guest.unwrap())
    }

    fn remove(&mut self, name: &str) -> Result<(), Refused> {
        self.0.execute(Command::RemoveGuest { name: name.to_owned() }).map(drop)
    }

    fn guests(&self) -> Vec<&str> {
        self.0.guests().into_iter().map(|guest| guest.name.as_str()).collect()
    }

    fn concerns(&self) -> Vec<(String, Concern)> {
        self.0.status().guests_to_review.into_iter().map(|review| (review.guest, review.concern)).collect()
    }

    fn advice(&self) -> String {
        self.0.status().notes().into_iter().filter(|note| note.starts_with("review ")).collect()
    }

    /// The request that this node sends to `to`, as JSON.
    fn message_to(&mut self, to: &Node) -> Value {
        self.drain();
        self.0.request(to.0.wireguard, ([192, 0, 2, 9], 1).into(), None);
        let Some(Action::Send(_, _, bytes)) = self.0.actions.pop_back() else { panic!("no request") };
        serde_json::to_value(Message::open(REQUEST, &to.0.identity, &bytes).unwrap().1).unwrap()
    }

    /// Serves `message` as a request that `from` has sealed.
    fn take_message(&mut self, from: &Node, message: Value) {
        let message: Message = serde_json::from_value(message).unwrap();
        self.0.serve(&message.seal(REQUEST, &from.0.identity, self.0.wireguard, &[2; 32]).unwrap()).unwrap();
    }
}

#[test]
fn a_change_reaches_every_node_without_its_author_and_then_the_polls_end() {
    let mut nodes = public::<3>();
    nodes[0].add(request("laptop", 21)).unwrap();
    run(&mut nodes, 3, |_, _| true);
    assert!(nodes.iter().all(|node| node.guests() == ["laptop"]));

    // The removal reaches one node, whose first attempts to pass it on fail.
    nodes[2].remove("laptop").unwrap();
    run(&mut nodes, 5, |from, to| (from, to) == (3, 2));
    assert_eq!(nodes[0].guests(), vec!["laptop"]);
    assert_eq!(nodes[1].guests(), Vec::<&str>::new());
    assert_eq!(nodes[2].0.progress().guests.waiting, ["node1"]);

    run(&mut nodes, 10, |from, to| (from, to) == (2, 1));
    assert_eq!(nodes[0].guests(), [""; 0]);

    run(&mut nodes, 25, |_, _| true);
    assert_eq!(run(&mut nodes, 60, |_, _| true), 0);
}

#[test]
fn a_removed_guest_does_not_return_by_an_old_message_or_by_the_expulsion_of_the_remover() {
    let [mut one, mut two, mut three] = public();
    one.add(request("laptop", 21)).unwrap();
    let to_two = one.message_to(&two);
    let to_three = one.message_to(&three);

    two.take_message(&one, to_two.clone());
    two.remove("laptop").unwrap();
    let removal = two.message_to(&three);
    three.take_message(&two, removal);
    let passed_on = three.message_to(&one);
    one.take_message(&three, passed_on);

    one.expel("node2").unwrap();
    three.receive_from(&one);
    two.take_message(&one, to_two);
    three.take_message(&one, to_three);

    assert!([one, two, three].iter().all(|node| node.0.progress().guests.guests.is_empty()));
}

#[test]
fn an_expelled_node_removes_no_guest_through_a_node_that_was_away() {
    let mut nodes = public::<3>();
    nodes[0].add(request("laptop", 21)).unwrap();
    run(&mut nodes, 3, |_, _| true);

    nodes[0].expel("node3").unwrap();
    nodes[2].remove("laptop").unwrap();
    nodes[2].add(request("laptop", 22)).unwrap();
    run(&mut nodes, 1, |from, to| (from, to) == (3, 2));
    let keys = |node: &Node| node.0.guests().iter().map(|guest| guest.key).collect::<Vec<_>>();
    assert_eq!(keys(&nodes[1]), [identity(22).wireguard_key()]);

    run(&mut nodes, 25, |from, to| from != 3 && to != 3);
    assert!(nodes[..2].iter().all(|node| keys(node) == [identity(21).wireguard_key()]));
    assert_eq!(nodes[1].concerns(), [("laptop".to_owned(), Concern::RemovedBy("node3".to_owned()))]);
    assert!(!nodes[0].0.lacks_guests(nodes[1].0.wireguard));

    nodes[1].add(request("laptop", 21)).unwrap();
    assert_eq!(nodes[1].concerns(), []);
}

#[test]
fn the_review_of_a_guest_added_by_an_expelled_node_advises_replacing_it_before_removing_it() {
    for key_made_here in [true, false] {
        let mut nodes = public::<3>();
        nodes[2].add(GuestRequest { key_made_here, ..request("laptop", 21) }).unwrap();
        run(&mut nodes, 3, |_, _| true);
        nodes[0].expel("node3").unwrap();
        let end = "it is still admitted, so that node may reach every node through it, also SSH and port 6443; if it \
                   is yours, first add a guest with another name and switch to that; to shut it out, run \
                   'node-agent guest remove laptop'";
        assert!(nodes[0].advice().ends_with(end), "{}", nodes[0].advice());
    }
}

#[test]
fn the_advice_for_an_expelled_peer_is_a_renewal_with_the_options_that_still_hold() {
    let key = identity(21).wireguard_key();
    // Each row has the expelled node, and the options that the advice keeps. node2 is the gateway.
    for (expelled, rest) in [("node3", " --via node2 --endpoint \"[2001:db8::1]:4000\""), ("node2", "")] {
        let [mut one, ..] = public::<3>();
        let via = Some("node2".to_owned());
        let endpoint = Some("[2001:db8::1]:4000".to_owned());
        one.add(GuestRequest { services: "10.43.0.0/16".parse().ok(), via, endpoint, ..request("laptop", 21) })
            .unwrap();

        one.expel(expelled).unwrap();

        let advice = one.advice();
        let command = format!("'node-agent guest add laptop --public-key {key} --services{rest}'");
        assert!(advice.contains(&command), "{advice}");
        assert!(!advice.contains("remove"), "{advice}");
    }
}

#[test]
fn a_renewal_keeps_the_options_that_are_not_given_anew() {
    let [mut one, ..] = public::<3>();
    let services = "10.43.0.0/16".parse().ok();
    let endpoint = Some("home.example:4000".to_owned());
    let via = |name: &str| GuestRequest { via: Some(name.to_owned()), ..request("laptop", 21) };
    one.add(GuestRequest { services, endpoint: endpoint.clone(), ..via("node2") }).unwrap();
    let options = |profile: Profile| (profile.nodes[0].name.clone(), profile.guest.services, profile.guest.endpoint);
    assert_eq!(options(one.add(request("laptop", 21)).unwrap()), ("node2".to_owned(), services, endpoint));
    assert_eq!(options(one.add(via("node3")).unwrap()), ("node3".to_owned(), services, None));
    one.expel("node3").unwrap();
    assert_eq!(options(one.add(request("laptop", 21)).unwrap()), ("node1".to_owned(), services, None));
}

#[test]
fn a_node_whose_port_seems_closed_is_in_a_wireguard_profile_only_on_request() {
    let [mut one, two, _] = cluster(["192.168.1.10", "192.0.2.2", "192.0.2.3"]);
    one.0.set_unreached([two.0.wireguard].into());
    let names = |profile: Profile| profile.nodes.into_iter().map(|node| node.name).collect::<Vec<_>>();
    assert_eq!(names(one.add(request("laptop", 21)).unwrap()), ["node3"]);
    let named = GuestRequest { via: Some("node2".to_owned()), ..request("phone", 22) };
    assert_eq!(names(one.add(named).unwrap()), ["node2", "node3"]);
}

#[test]
fn a_guest_whose_peer_was_rolled_back_needs_a_review_until_it_is_renewed() {
    let [mut one, mut two] = public();
    one.add(request("laptop", 21)).unwrap();
    assert_eq!(one.concerns(), []);

    // node2 reports like a version without guests.
    let mut older = two.message_to(&one);
    older["report"].as_object_mut().unwrap().remove("guests").unwrap();
    one.take_message(&two, older);
    assert_eq!(one.concerns(), [("laptop".to_owned(), Concern::OlderEntry("node2".to_owned()))]);

    assert_eq!(one.add(request("laptop", 21)).unwrap().nodes.len(), 1);
    assert_eq!(one.concerns(), []);
}

#[test]
fn an_expulsion_names_the_guests_to_review_and_invalidates_later_ones() {
    let mut nodes = public::<4>();
    nodes[3].add(GuestRequest { key_made_here: true, ..request("made", 21) }).unwrap();
    nodes[3].add(request("signed", 22)).unwrap();
    nodes[0].add(GuestRequest { via: Some("node4".to_owned()), ..request("through", 23) }).unwrap();
    nodes[0].add(request("other", 24)).unwrap();
    run(&mut nodes, 3, |_, _| true);

    nodes[0].expel("node4").unwrap();
    // A node that has not heard of the expulsion takes a guest from the thief.
    nodes[3].add(request("thief", 25)).unwrap();
    run(&mut nodes, 1, |from, to| (from, to) == (4, 2));
    let guests = nodes[1].guests();
    assert!(guests.contains(&"thief"), "{guests:?}");

    run(&mut nodes, 25, |_, _| true);
    for node in &nodes[..3] {
        let mut names = node.guests();
        names.sort_unstable();
        assert_eq!(names, ["made", "other", "signed", "through"]);
    }

    let named = |guest: &str, concern: fn(String) -> Concern| (guest.to_owned(), concern("node4".to_owned()));
    let expected =
        [named("made", Concern::KeyKnown), named("signed", Concern::AddedBy), named("through", Concern::Entry)];
    assert_eq!(nodes[0].concerns(), expected);
    let concerns = nodes[1].concerns();
    assert!(concerns.contains(&named("thief", Concern::Void)), "{concerns:?}");
    assert_eq!(nodes[3].guests(), [""; 0]);

    // A new WireGuard profile ends the review of a guest, unless the expelled node has the guest's private key.
    let before = nodes[0].0.progress().guests.guests[2].address;
    assert_eq!(nodes[0].add(request("signed", 22)).unwrap().guest.address, before);
    nodes[0].add(request("made", 21)).unwrap();
    nodes[0].remove("through").unwrap();
    assert_eq!(nodes[0].concerns(), expected[..1]);
}

#[test]
fn a_guest_gets_no_answer_and_adds_no_guest() {
    let [mut one, mut two] = public();
    one.add(request("laptop", 9)).unwrap();
    let guest = Node::new(9, &[]);

    let mut message = one.message_to(&two);
    message["statements"] = Value::Array(Vec::new());
    two.take_message(&guest, message);
    assert_eq!(two.guests(), [""; 0]);

    let request = Message { nonce: Bytes([1; 32]), have: [].into(), statements: Vec::new(), report: None };
    let response = one.0.serve(&request.seal(REQUEST, &guest.0.identity, one.0.wireguard, &[2; 32]).unwrap()).unwrap();
    let (_, response) = Message::open(super::RESPONSE, &guest.0.identity, &response).unwrap();
    assert!(response.report.is_none(), "{response:?}");
    assert!(response.statements.is_empty(), "{response:?}");
    assert!(response.have.is_empty(), "{response:?}");
}

#[test]
fn an_addition_with_a_forged_key_is_refused() {
    let [mut one, mut two] = public();
    one.add(request("laptop", 21)).unwrap();
    let text = one.message_to(&two).to_string();
    let forged = text.replace(&identity(21).wireguard_key().to_string(), &identity(22).wireguard_key().to_string());
    two.take_message(&one, serde_json::from_str(&forged).unwrap());
    assert_eq!(two.guests(), [""; 0]);
    two.take_message(&one, serde_json::from_str(&text).unwrap());
    assert_eq!(two.guests(), ["laptop"]);
}

#[test]
fn wrong_requests_are_refused() {
    let [mut one, _] = public();
    one.add(request("laptop", 21)).unwrap();
    let cases = [
        (request("laptop", 22), GuestRefusal::NameTaken("laptop".to_owned())),
        (request("phone", 21), GuestRefusal::KeyTaken("laptop".to_owned())),
        (request("phone", 2), GuestRefusal::NodeKey),
        (request("a\nPostUp", 22), GuestRefusal::Invalid),
        (GuestRequest { key: WgKey([0; 32]), ..request("phone", 22) }, GuestRefusal::Invalid),
        (GuestRequest { via: Some("pc".to_owned()), ..request("phone", 22) }, GuestRefusal::NoGateway("pc".to_owned())),
    ];

    for (request, refusal) in cases {
        assert_eq!(one.add(request), Err(Refused::Guest(refusal)));
    }

    assert_eq!(one.remove("phone"), Err(Refused::Guest(GuestRefusal::Unknown)));
    assert_eq!(one.guests(), vec!["laptop"]);
    // A node that announces no endpoint cannot be a gateway.
    assert_eq!(four()[0].add(request("laptop", 21)), Err(Refused::Guest(GuestRefusal::NoGateway("node1".to_owned()))));
}

#[test]
fn the_gateway_is_the_node_that_is_reached_from_the_most_places() {
    // The peers in the file of a guest that node2 adds, the gateway first, if the four nodes have these addresses.
    let peers = |addresses: [&str; 4]| -> Vec<String> {
        cluster(addresses)[1].add(request("laptop", 21)).unwrap().nodes.into_iter().map(|node| node.name).collect()
    };
    assert_eq!(peers(["192.168.1.10", "192.168.1.11", "100.64.0.9", "203.0.113.7"]), ["node4"]);
    assert_eq!(peers(["192.168.1.10", "192.168.1.11", "192.168.2.10", "192.168.1.11"]), ["node2", "node1"]);
    assert_eq!(peers(["203.0.113.1", "2001:db8::2", "203.0.113.3", "fd00::4"]), ["node1", "node3"]);
    assert_eq!(peers(["203.0.113.1", "203.0.113.2", "203.0.113.3", "203.0.113.4"]), ["node2", "node1", "node3"]);

    let [mut pc, ..] = cluster(["192.168.1.10", "192.168.1.11", "203.0.113.7"]);
    let nodes = pc.add(GuestRequest { via: Some("node1".to_owned()), ..request("laptop", 21) }).unwrap().nodes;
    assert_eq!(nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>(), ["node1", "node3"]);

    let [mut home, _] = cluster(["192.168.1.10", "192.168.1.11"]);
    let with_endpoint = GuestRequest { endpoint: Some("home.example".to_owned()), ..request("laptop", 21) };
    assert_eq!(home.add(with_endpoint).unwrap().nodes.len(), 1);
}

#[test]
fn a_server_behind_one_to_one_nat_is_the_gateway_at_the_address_by_which_it_was_joined() {
    let mut nodes = cluster(["10.0.0.5", "192.168.1.10"]);
    let public: SocketAddr = "203.0.113.7:51820".parse().unwrap();
    nodes[1].0.set_joined_endpoints([(identity(1).wireguard_key(), public)].into());
    nodes[0].survey();
    run(&mut nodes, 1, |_, _| true);
    for node in &mut nodes {
        let gateway = node.add(request("laptop", 21)).unwrap().nodes.remove(0);
        assert_eq!(gateway.name.as_str(), "node1");
        assert_eq!(gateway.endpoint, public);
    }
}

#[test]
fn the_file_routes_the_mesh_through_the_gateway() {
    let [mut one, _] = public();
    let profile = one.add(GuestRequest { services: "10.43.0.0/16".parse().ok(), ..request("laptop", 21) }).unwrap();
    let address = profile.guest.address;
    let [first, second] = &profile.nodes[..] else { panic!("{profile:?}") };
    let expected = format!(
        "[Interface]\nPrivateKey = KEY\nAddress = {address}/32\nMTU = 1280\n\n\
         [Peer]\n# node1\nPublicKey = {}\nEndpoint = 192.0.2.1:51820\nAllowedIPs = 10.42.0.0/16, 10.43.0.0/16\n\
         PersistentKeepalive = 25\n\n\
         [Peer]\n# node2\nPublicKey = {}\nEndpoint = 192.0.2.2:51820\nAllowedIPs = {}/32\n",
        first.key, second.key, second.address
    );
    assert_eq!(*profile.text(Some("KEY"), None), expected);
    let own = profile.text(None, Some("home.example:4000"));
    assert!(own.contains("\n# PrivateKey =\n"), "{}", *own);
    assert!(own.contains("\nEndpoint = home.example:4000\n"), "{}", *own);

    let mut renamed = profile.clone();
    renamed.nodes[0].name = "a\r\n[Interface]\nPostUp = id".to_owned();
    assert_eq!(*renamed.text(Some("KEY"), None), expected.replace("node1", "a??[Interface]?PostUp = id"));
}

#[test]
fn guests_outlive_a_restart_and_are_only_extra_fields_to_a_version_without_them() {
    let [mut one, mut two] = public();
    let statements = one.statements();
    one.add(request("laptop", 21)).unwrap();
    let handshakes = [(identity(21).wireguard_key(), UnixTime::from_secs(1_800_000_000))].into();
    one.0.set_guest_device(one.0.now, GuestDevice { handshakes, ..GuestDevice::default() });
    assert_eq!(one.statements(), statements);

    let Some(Action::Store(stored)) = one.drain().into_iter().next() else { panic!("nothing is stored") };
    let stored = Stored::parse(stored.text().as_bytes()).unwrap();
    let identity = one.0.identity.clone();
    let setup = Setup {
        identity,
        name: "node1".to_owned(),
        port: 1,
        stored,
        configured: Vec::new(),
        ephemeral: false,
        generator: super::generator(1),
    };

    let restarted = Node(Membership::new(one.0.now, setup));
    assert_eq!(restarted.guests(), ["laptop"]);
    assert_eq!(restarted.0.progress().guests.guests[0].handshake, Some(UnixTime::from_secs(1_800_000_000)));

    let mut older = two.message_to(&one);
    older["report"].as_object_mut().unwrap().remove("guests").unwrap();
    one.take_message(&two, older);
    assert_eq!(one.0.progress().guests.older, ["node2"]);
    assert!(!one.0.lacks_guests(two.0.wireguard));
}
