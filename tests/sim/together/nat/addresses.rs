//! Nodes with several addresses, and nodes that move to another network.

use clusteros_init::cluster::pathfinder::Path;

use super::network::Nat;
use super::sites::Sites;
use super::{SCENE_SEED, two_homes};

#[test]
fn two_nodes_move_to_the_network_that_still_works() {
    let mut sites = Sites::new(SCENE_SEED);
    let [one, other] = [10, 11].map(|number| sites.server(number));
    [one, other].into_iter().for_each(|node| sites.add_card(node, 1));
    sites.run(20_000);
    assert_eq!(sites.path(one, other), Path::default());
    assert_eq!(sites.nodes[one].detours.len(), 0);

    sites.network.blocked.push([one, other]);
    let lost_ms = sites.lost_ms(one, other, 30_000);
    assert!(lost_ms <= 15_000, "{lost_ms} ms");
    assert_eq!(sites.path(one, other), Path { other_address: true, ..Path::default() });
    assert_eq!(sites.without_gossip(), vec![]);

    sites.network.blocked.clear();
    sites.network.hosts[other].card = None;
    let lost_ms = sites.lost_ms(one, other, 30_000);
    assert!(lost_ms <= 6_000, "{lost_ms} ms");
    assert_eq!(sites.path(one, other), Path::default());
    assert_eq!(sites.nodes[one].detours.len(), 0);
}

#[test]
fn a_silent_agent_with_two_addresses_loses_no_packets() {
    let mut sites = Sites::new(SCENE_SEED);
    let [one, other] = [10, 11].map(|number| sites.server(number));
    sites.add_card(other, 1);
    sites.run(20_000);
    sites.nodes[other].skips_path_messages = true;
    assert_eq!(sites.lost_ms(other, one, 60_000), 0);
}

#[test]
fn a_node_that_joins_the_lan_of_a_peer_is_direct_within_half_a_minute() {
    // The move comes during a round of hole punching, just after it, or in the long pause that follows.
    for (wait_ms, keeps_uplink) in [5_000, 17_000, 40_000].into_iter().flat_map(|ms| [(ms, false), (ms, true)]) {
        let (mut sites, [server, one, other]) = two_homes(Nat::RandomPorts);
        sites.run(wait_ms);
        assert_eq!(sites.next_hop(one, other), Some(server));

        if keeps_uplink {
            sites.add_card(one, 1);
            sites.add_card(other, 1);
        } else {
            sites.move_beside(other, one, 66);
        }

        sites.run(15_000);
        let hops = [sites.next_hop(one, other), sites.next_hop(other, one)];
        assert_eq!(hops, [Some(other), Some(one)], "{wait_ms}, {keeps_uplink}");
        assert_eq!(sites.unreachable(), vec![], "{wait_ms}, {keeps_uplink}");
    }
}

#[test]
fn a_node_that_moves_keeps_its_tunnel_although_the_first_packets_are_lost() {
    let mut sites = Sites::new(SCENE_SEED);
    sites.server(10);
    let [one, moved] = sites.home(1, Nat::KeepsPorts);
    sites.run(22_000);

    sites.network.blocked.push([one, moved]);
    sites.move_beside(moved, one, 66);

    // The node announces its new address after two seconds.
    sites.run(5_500);
    assert_eq!(sites.next_hop(one, moved), Some(moved));

    sites.network.blocked.clear();
    sites.run(500);
    assert_eq!(sites.next_hop(one, moved), Some(moved));
    assert!(sites.reaches(one, moved));
}

#[test]
fn a_late_tunnel_to_the_server_connects_the_other_home_at_once() {
    // After five minutes, the usual pause between two rounds of hole punching exceeds ten minutes.
    for blocked_ms in [60_000, 300_000] {
        let mut sites = Sites::new(SCENE_SEED);
        let server = sites.server(10);
        let [late, _] = sites.home(1, Nat::KeepsPorts);
        let [other] = sites.home(2, Nat::RandomPorts);

        sites.network.blocked.push([late, server]);
        sites.run(blocked_ms);

        sites.network.blocked.clear();
        for _ in 0..60 {
            sites.run(500);
            if sites.next_hop(late, server) == Some(server) {
                break;
            }
        }
        let is_direct = sites.next_hop(late, server) == Some(server);
        sites.run(1_000);
        assert!(is_direct, "{blocked_ms}");
        assert!(sites.reaches(late, other), "{blocked_ms}");
    }
}
