//! The choice of paths among nodes behind routers with NAT.
//!
//! A *server* has a public address, and a *home* is a group of nodes behind one router. A *released* node runs a
//! version from before the paths, so it neither sends nor answers their messages. The tests also set
//! `skips_path_messages` to silence an agent for a while.

mod addresses;
mod congestion;
mod network;
mod sites;
mod stories;

use clusteros_init::cluster::pathfinder::{Outage, Path};

use self::network::Nat;
use self::sites::Sites;
use kit::gossip_world::name;

/// The identities only decide which of two nodes pings, so one seed serves the fixed scenes.
const SCENE_SEED: u64 = 1;

/// A server and two homes with one node each, after they have settled.
fn two_homes(nat: Nat) -> (Sites, [usize; 3]) {
    let mut sites = Sites::new(SCENE_SEED);
    let server = sites.server(10);
    let [one] = sites.home(1, nat);
    let [other] = sites.home(2, nat);
    sites.run(70_000);
    (sites, [server, one, other])
}

#[test]
fn a_cluster_without_nat_only_pings_now_and_then() {
    let mut sites = Sites::new(SCENE_SEED);
    let nodes = [10, 11, 12, 13].map(|number| sites.server(number));
    sites.run(200_000);

    sites.power_off(nodes[3]);
    sites.run(300_000);
    sites.reboot(nodes[3]);
    sites.restart_agent(nodes[1]);
    sites.run(60_000);

    assert_eq!(sites.unreachable(), []);
    assert!(sites.network.hosts.iter().all(|host| !host.forwards));

    sites.messages = 0;
    sites.run(60_000);
    // 6 pairs, 2 messages, 6 times a minute.
    assert!(sites.messages <= 6 * 2 * 6, "more than a ping and a pong per pair in ten seconds: {}", sites.messages);
}

#[test]
fn a_blocked_tunnel_is_forwarded_within_half_a_minute() {
    // The columns: the number of nodes, the sender of the blocked direction (`None` for both), and the limit.
    for (count, blocked_sender, limit_ms) in
        [(3, None, 20_000), (3, Some(0), 25_000), (3, Some(1), 25_000), (30, None, 30_000)]
    {
        let mut sites = Sites::new(SCENE_SEED);
        let nodes: Vec<usize> = (0..count).map(|number| sites.server(10 + number)).collect();
        sites.run(22_000);

        match blocked_sender {
            None => sites.network.blocked.push([nodes[0], nodes[1]]),
            Some(from) => sites.network.blocked_one_way.push([nodes[from], nodes[1 - from]]),
        }

        let lost_ms = sites.lost_ms(nodes[0], nodes[1], 35_000);
        assert!(lost_ms <= limit_ms, "{count}, {blocked_sender:?}: {lost_ms} ms");
        assert!(sites.path(nodes[0], nodes[1]).answers, "{count}, {blocked_sender:?}: {lost_ms} ms");
    }
}

#[test]
fn a_blocked_tunnel_without_a_relay_is_reported_and_a_released_node_is_not() {
    let mut sites = Sites::new(SCENE_SEED);
    let [one, other, released] = [10, 11, 12].map(|number| sites.server(number));
    sites.run(20_000);
    sites.roll_back(released);
    sites.run(60_000);
    assert_eq!(sites.path(one, released), Path::default());

    for blocked in [vec![[one, other], [other, one]], vec![[one, other]], vec![[other, one]]] {
        sites.network.blocked_one_way = blocked;
        sites.run(34_000);
        assert_eq!([sites.path(one, other).outage, sites.path(other, one).outage], [Some(Outage::NoCommonPeer); 2]);
        sites.network.blocked_one_way.clear();
        sites.run(10_000);
        assert_eq!([sites.path(one, other), sites.path(other, one)], [Path::default(), Path::default()]);
    }
}

#[test]
fn a_public_node_with_a_closed_port_is_known_on_both_sides() {
    let (mut sites, [server, one, other]) = two_homes(Nat::RandomPorts);
    let closed = sites.server(11);
    sites.network.blocked.extend([[closed, one], [closed, other]]);
    sites.run(30_000);
    assert_eq!(sites.unreached(one), vec![other, closed]);
    assert_eq!(sites.unreached(server), Vec::<usize>::new());
    assert_eq!(sites.unreached(closed), [one, other, closed]);
}

#[test]
fn all_pairs_have_a_path_at_once_and_a_direct_one_where_the_routers_allow_it() {
    let kinds = [Nat::KeepsPorts, Nat::RandomPorts];
    for (first, second) in kinds.into_iter().flat_map(|first| kinds.map(|second| (first, second))) {
        for is_cloud in [false, true] {
            let mut sites = Sites::new(SCENE_SEED);
            let case = format!("{first:?}, {second:?}, cloud: {is_cloud}");
            let [server] = if is_cloud { sites.home(10, Nat::OneToOne) } else { [sites.server(10)] };
            let [one, neighbour] = sites.home(1, first);
            let [other, _] = sites.home(2, second);

            sites.run(4_000);
            assert_eq!(sites.unreachable(), [], "{case}");
            assert_eq!(sites.lost_ms(one, other, 30_000), 0, "{case}");

            // The routers would forget an idle mapping several times over.
            sites.run(200_000);
            assert_eq!(sites.unreachable(), [], "{case}");
            assert_eq!(sites.next_hop(one, neighbour), Some(neighbour), "{case}");

            let is_direct = (first, second) == (Nat::KeepsPorts, Nat::KeepsPorts);
            assert_eq!(sites.next_hop(one, other), Some(if is_direct { other } else { server }), "{case}");
            assert_eq!(sites.path(one, other).via, (!is_direct).then(|| name(server).to_string()), "{case}");

            let has_detour = |to: usize| sites.nodes[one].detours.contains(&name(to).to_string());
            assert_eq!([server, neighbour, other].map(has_detour), [is_cloud, false, true], "{case}");
        }
    }
}

#[test]
fn the_move_to_a_direct_path_loses_less_than_a_second() {
    let mut sites = Sites::new(SCENE_SEED);
    let [server, one, other] = [10, 11, 12].map(|number| sites.server(number));
    sites.network.blocked.push([one, other]);
    sites.run(15_000);
    assert_eq!(sites.next_hop(one, other), Some(server));
    assert_eq!(sites.unreachable(), vec![]);

    sites.run(20_000);
    sites.network.blocked.clear();
    let lost_ms = sites.lost_ms(one, other, 60_000);
    assert!(lost_ms <= 200, "{lost_ms}");
    assert_eq!(sites.next_hop(one, other), Some(other));

    let messages = sites.messages;
    sites.run(60_000);
    // 3 pairs, 2 messages, 6 times a minute.
    assert!(sites.messages - messages <= 3 * 2 * 6, "{} messages watch a plain tunnel", sites.messages - messages);
}

#[test]
fn another_relay_takes_over() {
    let ends = [Sites::leave as fn(&mut Sites, usize), Sites::power_off];
    for (end, phase_ms) in ends.into_iter().flat_map(|end| [0, 50, 100, 150].map(|phase_ms| (end, phase_ms))) {
        let (mut sites, [server, one, other]) = two_homes(Nat::RandomPorts);
        let second = sites.server(11);
        sites.run(20_000);
        assert_eq!(sites.lost_ms(one, other, 1_000 + phase_ms), 0);
        assert_eq!(sites.next_hop(one, other), Some(server));

        end(&mut sites, server);
        let lost_ms = sites.lost_ms(one, other, 30_000);
        assert!(lost_ms <= 1_000, "{lost_ms} ms");
        assert_eq!(sites.next_hop(one, other), Some(second));
    }
}

#[test]
fn among_thirty_nodes_a_relay_is_replaced_within_a_second() {
    let mut sites = Sites::new(SCENE_SEED);
    let _servers = [sites.server(10), sites.server(11)];
    let one = sites.home::<14>(1, Nat::RandomPorts)[0];
    let other = sites.home::<14>(2, Nat::RandomPorts)[0];
    sites.run(15_000);
    assert_eq!(sites.lost_ms(one, other, 1_000), 0);
    sites.power_off(sites.next_hop(one, other).expect("a relay"));
    let lost_ms = sites.lost_ms(one, other, 5_000);
    assert!(lost_ms <= 1_000, "{lost_ms} ms");
}

#[test]
fn a_relay_whose_agent_is_slow_loses_no_packets() {
    let (mut sites, [server, one, other]) = two_homes(Nat::RandomPorts);
    sites.server(11);
    sites.run(20_000);
    for _ in 0..10 {
        sites.nodes[server].skips_path_messages = true;
        assert_eq!(sites.lost_ms(one, other, 700), 0);
        sites.nodes[server].skips_path_messages = false;
        assert_eq!(sites.lost_ms(one, other, 1_100), 0);
        assert_eq!(sites.next_hop(one, other), Some(server));
    }
}

#[test]
fn one_lost_ping_does_not_replace_a_relay() {
    let (mut sites, [server, one, other]) = two_homes(Nat::RandomPorts);
    sites.server(11);
    sites.is_fast = true;
    sites.run(20_000);
    for _ in 0..10 {
        sites.lost_ping = Some((one, server));
        sites.send(one, other);
        sites.run(2_300);
        assert_eq!([sites.next_hop(one, other), sites.next_hop(other, one)], [Some(server); 2]);
    }
}

#[test]
fn a_home_gets_another_public_address() {
    for nat in [Nat::KeepsPorts, Nat::RandomPorts] {
        let (mut sites, [server, one, other]) = two_homes(nat);
        sites.renumber(one, 3);
        let lost_ms = sites.lost_ms(one, other, 30_000);
        assert!(lost_ms <= 3_000, "{nat:?}: {lost_ms} ms");
        assert_eq!(sites.next_hop(one, other), Some(if nat == Nat::KeepsPorts { other } else { server }));
    }
}

#[test]
fn a_restarted_agent_keeps_its_paths() {
    for nat in [Nat::KeepsPorts, Nat::RandomPorts] {
        let (mut sites, nodes @ [_, one, other]) = two_homes(nat);
        for node in nodes {
            sites.restart_agent(node);
            assert_eq!(sites.lost_ms(one, other, 20_000), 0, "{nat:?}, node {node}");
        }
    }
}

#[test]
fn a_relay_that_drops_packets_is_named_and_replaced() {
    let (mut sites, [server, one, other]) = two_homes(Nat::RandomPorts);
    sites.network.hosts[server].drops_forwarded = true;
    sites.run(40_000);
    assert_eq!(sites.path(one, other).outage, Some(Outage::NotForwarded));
    let second = sites.server(11);
    sites.run(35_000);
    assert_eq!(sites.next_hop(one, other), Some(second));
    assert_eq!(sites.path(one, other).outage, None);
    assert_eq!(sites.unreachable(), []);
}

#[test]
fn a_second_address_is_no_nat_and_gossip_does_not_depend_on_its_tunnel() {
    let mut sites = Sites::new(SCENE_SEED);
    let one = sites.server(10);
    let other = sites.server_with_two_addresses([11, 12]);

    sites.run(20_000);
    assert_eq!(sites.nodes[one].detours.len(), 1);
    assert_eq!(sites.public_address(other), None);

    sites.network.blocked.push([one, other]);
    sites.run(3_000);
    assert_eq!(sites.nodes[one].detours.len(), 0);

    sites.run(25_000);
    assert_eq!(sites.path(one, other).outage, Some(Outage::NoCommonPeer));

    sites.network.blocked.clear();
    sites.run(20_000);
    assert_eq!(sites.nodes[one].detours.len(), 1);
    assert_eq!(sites.path(one, other).outage, None);
}

#[test]
fn gossip_keeps_its_detour_to_a_silent_agent_behind_nat() {
    let (mut sites, [server, one, other]) = two_homes(Nat::RandomPorts);
    assert_eq!(sites.public_address(one), Some([203, 0, 113, 1].into()));
    sites.nodes[one].skips_path_messages = true;
    sites.run(30_000);
    assert!([server, other].iter().all(|from| sites.nodes[*from].detours.contains(&name(one).to_string())));
}

#[test]
fn a_member_cannot_make_itself_the_relay_of_two_others() {
    let (mut sites, [server, one, other]) = two_homes(Nat::KeepsPorts);
    sites.forge_note(server, other, one);
    assert_eq!(sites.next_hop(one, other), Some(other));
}

#[test]
fn a_former_relay_cannot_return_by_replaying_notes() {
    let (mut sites, [server, one, other]) = two_homes(Nat::KeepsPorts);
    [one, other].into_iter().for_each(|node| sites.restart_agent(node));
    sites.run(5_000);
    for _ in 0..10 {
        assert_ne!(sites.replay_notes(server), 0);
        assert_eq!([sites.next_hop(one, other), sites.next_hop(other, one)], [Some(other), Some(one)]);
        assert_eq!(sites.lost_ms(one, other, 500), 0);
    }
}

#[test]
fn the_paths_of_a_node_at_rest_cost_at_most_half_of_what_gossip_sends() {
    let mut sites = Sites::new(SCENE_SEED);
    let server = sites.server(10);
    let _homes = (sites.home::<14>(1, Nat::KeepsPorts), sites.home::<15>(2, Nat::RandomPorts));
    sites.run(240_000);
    sites.network.hosts.iter_mut().for_each(|host| host.sent_bytes = 0);
    sites.run(120_000);
    // The server also forwards for all others.
    let rates = sites.network.hosts.iter().skip(server + 1).map(|host| host.sent_bytes / 120);
    assert!(rates.clone().all(|rate| rate <= 600), "bytes per second: {:?}", rates.collect::<Vec<_>>());
}

#[test]
fn released_nodes_keep_their_direct_tunnels() {
    let (mut sites, [server, one, _]) = two_homes(Nat::RandomPorts);
    let public = sites.server(11);
    let [inner] = sites.home(3, Nat::KeepsPorts);

    sites.roll_back(public);
    sites.roll_back(inner);
    sites.run(10_000);

    // A released node does not know that it is behind NAT, and only its own packets keep its router open.
    // This call makes it send such a packet; the result does not matter.
    sites.reaches(server, inner);
    assert_eq!(sites.lost_ms(server, inner, 100_000), 0);
    assert_eq!(sites.lost_ms(one, public, 100_000), 0);
    assert_eq!(sites.path(server, inner).outage, None);
    assert_eq!(sites.path(one, inner).outage, Some(Outage::NoCommonPeer));
}
