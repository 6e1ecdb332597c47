//! Tests nodes on unusual networks: with a small MTU, with only IPv6, without a default route, and behind a DNS name.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, UdpSocket};
use std::ops::Range;
use std::thread;

use clusteros_init::network::wg::{Links, forwarding};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use crate::internet::no_nat;
use crate::namespaces::{Node, block_on, no_wireguard};
use crate::roaming::try_members;
use crate::router::await_connected;
use crate::running_node::RunningNode;
use kit::need;
use kit::network::no_network;
use kit::{EVENTUALLY, wait_until};

/// Two nodes at the ends of a wire, at 192.0.2.1 and 192.0.2.2, without a default route.
fn pair(join: [&'static str; 2]) -> [Node; 2] {
    let mut one = Node::new();
    let mut two = Node::new();
    one.namespace.wire(&two.namespace);
    [one.join, two.join] = join;
    [one, two]
}

/// Changes the node's end of the wire.
fn change_wire(node: &Node, change: impl AsyncFnOnce(&Links, u32) -> std::io::Result<()> + Send) {
    node.namespace.enter(|| {
        block_on(async {
            let links = Links::open()?;
            let wire = links.all().await?.into_iter().find(|link| link.kind.as_deref() == Some("veth"));
            change(&links, wire.expect("a wire").index).await
        })
        .expect("a change of the wire");
    });
}

/// Replaces an address of the node's host.
fn renumber(node: &Node, old: &str, new: &str) {
    let old: IpAddr = old.parse().expect("an address");
    let new: IpAddr = new.parse().expect("an address");
    change_wire(node, async |links, wire| {
        links.remove_address(wire, old).await?;
        links.add_address(wire, new, if new.is_ipv4() { 24 } else { 64 }).await
    });
}

/// Waits until the gossip of `running` shows a living member at `address`.
#[track_caller]
fn await_member_at(running: &RunningNode, address: &str) {
    wait_until(address, EVENTUALLY, || {
        let members = try_members(running).unwrap_or_default();
        members
            .iter()
            .any(|member| member.addr.to_canonical().to_string() == address && member.status.word() == "alive")
    });
}

#[test]
fn full_size_packets_pass_a_path_that_silently_drops_them() {
    need!(no_nat());
    let [one, two] = pair(["", "192.0.2.1"]);
    // A veth drops what exceeds the MTU of its receiving end by more than four bytes, and sends no ICMP.
    change_wire(&two, async |links, wire| links.set_mtu(wire, 1400).await);
    // A veth passes a batch of packets (GSO) whatever their size, so batches are switched off.
    one.namespace.run("ip link set wire gso_max_segs 1");
    two.namespace.run("ip link set far gso_max_segs 1");
    let one = RunningNode::start(one, "");
    let two = RunningNode::start(two, "");
    let mtu = || {
        let status = one.cli(&["status"]).1;
        let (_, rest) = status.split_once(" has an MTU of ")?;
        let (number, _) = rest.split_once(',')?;
        number.parse::<u32>().ok()
    };
    // The path carries 1344 bytes. On a busy host a probe that is lost by chance gives less.
    wait_until("the status names the MTU", EVENTUALLY, || mtu().is_some_and(|mtu| mtu <= 1344));
    // The sizes fill a packet of the mesh's usual MTU, 1420, by IPv4 and by IPv6.
    for (own, to, size) in [
        (IpAddr::V4(one.node.address), IpAddr::V4(two.node.address), 1392),
        (one.node.ula.into(), two.node.ula.into(), 1372),
    ] {
        let sink = two.node.namespace.enter(|| UdpSocket::bind((to, 0))).expect("a socket");
        sink.set_nonblocking(true).expect("a socket");
        let source = one.node.namespace.enter(|| UdpSocket::bind((own, 0))).expect("a socket");
        wait_until("a full-size packet arrives", EVENTUALLY, || {
            source.send_to(&vec![7; size], sink.local_addr().expect("an address")).expect("sent");
            sink.recv(&mut [0; 1500]).is_ok_and(|length| length == size)
        });
    }

    // The next agent finds the routes, and removes them since the path has recovered.
    let mut one = one;
    change_wire(&two.node, async |links, wire| links.set_mtu(wire, 1500).await);
    let index = one.node.index().expect("the interface");
    one.restart_agent();
    wait_until("the routes are gone", EVENTUALLY, || {
        let routes = one.node.namespace.enter(|| block_on(async { Links::open()?.mtu_routes(index).await }));
        routes.expect("routes").is_empty()
    });
}

#[test]
fn the_hosts_ipv6_forwarding_is_turned_off_again_unless_another_program_has_set_it() {
    need!(no_wireguard());

    let [node, _other] = pair(["", ""]);
    let mark = node.root.join("ipv6-forwarding");
    node.namespace.enter(|| {
        let path = |name: &str| format!("/proc/sys/net/ipv6/conf/{name}/forwarding");
        let state = || ["all", "wire"].map(|name| kit::read(path(name)).expect("a setting") == "1\n");

        // With `is_set_by_other`, another program turns forwarding on meanwhile.
        for is_set_by_other in [false, true] {
            block_on(forwarding::enable_host_ipv6("wg0", &mark)).expect("forwarding");
            assert_eq!(state(), [true, false]);
            if is_set_by_other {
                fs::write(path("all"), "1").expect("a setting");
            }
            forwarding::restore_host_ipv6(&mark).expect("restored");
            assert_eq!(state(), [is_set_by_other; 2]);
            assert!(!mark.exists());
        }
    });
}

#[test]
fn hosts_with_only_ipv6_need_no_setting() {
    need!(no_wireguard());
    let [one, two] = pair(["lan", "lan"]);
    renumber(&one, "192.0.2.1", "2001:db8::1");
    renumber(&two, "192.0.2.2", "2001:db8::2");
    let one = RunningNode::start(one, "");
    let two = RunningNode::start(two, "");
    await_member_at(&one, "2001:db8::2");
    await_connected(&[&one, &two]);
    assert!(one.node.reaches(&two.node));
}

#[test]
fn nodes_without_a_default_route_find_each_other_after_renumbering() {
    need!(no_wireguard());
    let [one, two] = pair(["lan", "lan"]).map(|node| RunningNode::start(node, ""));
    await_connected(&[&one, &two]);
    renumber(&one.node, "192.0.2.1", "203.0.113.1");
    renumber(&two.node, "192.0.2.2", "203.0.113.2");
    await_member_at(&one, "203.0.113.2");
    await_member_at(&two, "203.0.113.1");
    wait_until("a packet arrives", EVENTUALLY, || one.node.reaches(&two.node));
}

#[test]
fn a_node_follows_the_address_of_its_dns_name() {
    need!(no_wireguard());
    let [one, two] = pair(["", "192.0.2.1"]);
    change_wire(&two, async |links, wire| links.add_address(wire, [192, 0, 2, 3].into(), 24).await);
    change_wire(&two, async |links, wire| links.add_address(wire, [192, 0, 2, 4].into(), 24).await);
    let hosts = two.root.join("dns");
    fs::write(&hosts, "192.0.2.3 home.test\n").expect("a file");
    // The mount namespace is that of this thread, and of the processes that it starts.
    let test = move || {
        unshare(CloneFlags::CLONE_NEWNS).expect("a mount namespace");
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).expect("private");
        mount(Some(&hosts), "/etc/hosts", None::<&str>, MsFlags::MS_BIND, None::<&str>).expect("a mount");
        let one = RunningNode::start(one, "");
        let mut two = RunningNode::start(two, "home.test");
        await_member_at(&one, "192.0.2.3");
        fs::write(&hosts, "192.0.2.4 home.test\n").expect("a file");
        await_member_at(&one, "192.0.2.4");
        kit::assert_contains(two.cli(&["invite", "--env"]).1, "NODE_JOIN=home.test:7946,");

        // While the name does not resolve, a start uses its last address.
        fs::write(&hosts, "").expect("a file");
        two.reconfigure("home.test", "");
        let warning = "; this node announces 192.0.2.4, as before";
        wait_until("the status says so", EVENTUALLY, || two.cli(&["status"]).1.contains(warning));
        await_member_at(&two, "192.0.2.4");
    };
    std::thread::spawn(test).join().expect("the test");
}

#[test]
fn a_node_that_started_before_its_uplink_leaves_the_bridge_of_its_containers() {
    need!(no_nat());
    let node = Node::new();
    for command in ["link add docker0 up type bridge", "address add 172.17.0.1/16 dev docker0"] {
        node.namespace.run(&format!("ip {command}"));
    }
    let running = RunningNode::start(node, "");
    await_member_at(&running, "172.17.0.1");

    // The network has no router, and the node no seed, so no route names the new address.
    let other = Node::new();
    running.node.namespace.wire(&other.namespace);
    await_member_at(&running, "192.0.2.1");
}

#[test]
fn an_invitation_has_both_versions_of_ip() {
    need!(no_nat());
    let [one, _two] = pair(["", ""]);
    one.namespace.run("ip address add 2001:db8::1/64 dev wire nodad");
    let one = RunningNode::start(one, "");
    wait_until("both addresses", EVENTUALLY, || {
        let invitation = one.cli(&["invite", "--env"]).1;
        invitation.contains("192.0.2.1:7946,[2001:db8::1]:7946")
    });
}

/// The kernel sends a long table in parts, and marks the dump as interrupted if the table changes between two of them.
#[test]
fn addresses_are_read_while_others_are_added() {
    need!(no_network());

    let address = |number: u32| IpAddr::V4((0x0a09_0000 + number).into());
    let [node, _other] = pair(["", ""]);
    let add = |numbers: Range<u32>| {
        change_wire(&node, async |links, wire| {
            for number in numbers {
                links.add_address(wire, address(number), 32).await?;
            }
            Ok(())
        });
    };
    add(0..3000);

    thread::scope(|scope| {
        let writer = scope.spawn(|| add(3000..5000));
        while !writer.is_finished() {
            let found = node.namespace.enter(|| block_on(async { Links::open()?.every_address().await }));
            let found: BTreeSet<IpAddr> = found.expect("addresses").iter().map(|one| one.address).collect();
            assert!((0..3000).all(|number| found.contains(&address(number))));
        }
    });
}
