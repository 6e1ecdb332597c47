//! Tests how guests get onto the device, and off it.

use super::{FakeHost, ip, node, signed};
use crate::membership::{self, Command, Concern, GuestRequest};
use crate::reconciler::{Action, Event};
use crate::sample_members::{identity, record};
use mesh::peers::Operation;
use mesh::{Record, Subnet};

impl FakeHost {
    /// A running node with the peer `node2`, which is told to add a guest. `filtered` is the result of loading the
    /// guests' firewall rules.
    fn with_guest(filtered: base::Result<()>) -> FakeHost {
        FakeHost::with_guest_in(Subnet::DEFAULT, filtered)
    }

    /// Like [`FakeHost::with_guest`], but the guest gets an address in `mesh`.
    fn with_guest_in(mesh: Subnet, filtered: base::Result<()>) -> FakeHost {
        let mut fake = FakeHost { filtered, ..FakeHost::start(&[], Default::default()) };
        let own = Record { endpoints: vec![(ip(1), 51820).into()], ..record(&identity(1), "node1") };
        fake.handle(Event::Members(vec![signed(1, &own), node(2)]));
        fake.done.clear();
        let name = "laptop".to_owned();
        let key = identity(21).wireguard_key();
        let request = GuestRequest { name, key, key_made_here: true, mesh, services: None, via: None, endpoint: None };
        fake.command(Command::AddGuest { request });
        fake
    }

    fn command(&mut self, command: Command) {
        self.handle(Event::Membership(membership::Event::Command(1, command)));
    }

    /// The actions on guests since the last call.
    fn guest_steps(&mut self) -> Vec<String> {
        let step = |(_, action): (u64, Action)| match action {
            Action::FilterGuests(filter) => Some(format!("rules for {}", filter.guests.len())),
            Action::WriteGuests(operations) if matches!(operations[..], [Operation::Add(_)]) => Some("add".to_owned()),
            Action::WriteGuests(_) => Some("remove".to_owned()),
            _ => None,
        };
        self.done.drain(..).filter_map(step).collect()
    }
}

#[test]
fn a_guest_is_on_the_device_only_while_its_rules_are() {
    let mut fake = FakeHost::with_guest(Ok(()));
    assert_eq!(fake.guest_steps(), ["rules for 1", "add"]);
    fake.pass(700);
    assert!(fake.guest_steps().iter().all(|step| step == "rules for 1"));
    assert_eq!(fake.peers(), 2);
    fake.command(Command::RemoveGuest { name: "laptop".to_owned() });
    assert_eq!(fake.guest_steps(), ["remove", "rules for 0"]);
    assert_eq!(fake.peers(), 1);
}

#[test]
fn a_kernel_that_refuses_the_rules_admits_no_guest() {
    let mut fake = FakeHost::with_guest(Err("no nft_masq".into()));
    assert_eq!(fake.peers(), 1);
    assert_eq!(fake.reconciler.membership().status().guests_refused, Some("no nft_masq".into()));
    // Each row has the next result of loading the rules, and the number of peers on the device after it.
    for (filtered, peers) in [(Ok(()), 2), (Err("no memory".into()), 1)] {
        fake.filtered = filtered;
        fake.pass(60);
        assert_eq!(fake.peers(), peers);
    }
}

#[test]
fn a_new_node_takes_its_address_from_a_guest() {
    let mut fake = FakeHost::with_guest(Ok(()));
    let address = fake.reconciler.membership().guests()[0].address;

    fake.handle(Event::Members(vec![
        node(1),
        node(2),
        signed(3, &Record { address, ..record(&identity(3), "node3") }),
    ]));
    fake.pass(60);

    let peers = &fake.device.as_ref().unwrap().peers;
    let holder = peers.iter().find(|peer| peer.allowed.contains(&(address.into(), 32))).unwrap();
    assert_eq!(peers.len(), 2);
    assert_eq!(holder.key, identity(3).wireguard_key());
    assert_eq!(fake.reconciler.membership().status().guests_to_review[0].concern, Concern::Displaced);
}

#[test]
fn a_guest_in_a_former_subnet_is_reported_as_renumbered() {
    let mut fake = FakeHost::with_guest_in("10.77.0.0/16".parse().unwrap(), Ok(()));
    fake.pass(60);
    let review = fake.reconciler.membership().status().guests_to_review.remove(0);
    assert_eq!(review.concern, Concern::Renumbered);
    assert!(review.to_string().contains("run 'node-agent guest add laptop --public-key "), "{review}");
}
