//! Corrects the reasons from gossip where NAT is involved. Gossip reaches a node behind NAT through its tunnel, so
//! unanswered gossip is an effect there, and the cause is the missing tunnel.

use std::net::SocketAddr;

use super::reasons::{Reason, ReasonKind};
use base::UnixTime;
use cluster::pathfinder::is_private;
use cluster::{Member, Status};
use network::report::Document;
use network::report::tunnel_state::FIRST_HANDSHAKE_GRACE;

/// Replaces the advice about gossip's UDP port by that about WireGuard's. `port` is this node's WireGuard port.
pub(crate) fn correct(reasons: &mut Vec<Reason>, document: &Document, members: &[Member], port: u16, now: UnixTime) {
    let has_private_address =
        |name: &str| members.iter().any(|member| member.name == name && is_private(member.addr.to_canonical()));
    let is_own_private = has_private_address(&document.own.name);
    let never_connected =
        document.peers.iter().filter(|peer| peer.present && peer.via.is_none() && peer.handshake.is_none());
    let is_overdue = |since: UnixTime| now >= since + FIRST_HANDSHAKE_GRACE;
    // The peers without a handshake, where exactly one of the two ends has a private address.
    let across_nat: Vec<_> = never_connected.filter(|peer| has_private_address(&peer.name) != is_own_private).collect();

    // Where NAT is involved, gossip's advice about UDP is replaced.
    if !across_nat.is_empty() || document.own.public_address.is_some() {
        reasons.retain(|reason| reason.kind != ReasonKind::Udp);
    }

    // Gossip's reasons about a peer behind NAT, at another address or behind a relay are dropped too.
    for peer in document.peers.iter().filter(|peer| peer.nat || peer.other_address || peer.via.is_some()) {
        reasons.retain(|reason| reason.member.as_ref() != Some(&peer.name));
    }

    for peer in across_nat {
        if peer.since.is_some_and(is_overdue)
            && let Some(endpoint) = peer.endpoint
        {
            reasons.push(Reason::new(ReasonKind::Udp, tunnel_advice(&peer.name, endpoint, is_own_private, port)));
            break;
        }
    }

    // The advice about UDP is also dropped if the silence has another cause: a missing interface, a second node with
    // this name, or a member that is off.
    let has_other_cause = document.own.mode == "absent" || reasons.iter().any(|reason| reason.kind == ReasonKind::Name);
    let is_alive = |name: &String| members.iter().any(|member| member.name == *name && member.status == Status::Alive);
    let is_about_absent_member = |reason: &Reason| reason.member.as_ref().is_some_and(|name| !is_alive(name));
    let is_misleading =
        |reason: &Reason| reason.kind == ReasonKind::Udp && (has_other_cause || is_about_absent_member(reason));
    reasons.retain(|reason| !is_misleading(reason));
}

/// The advice for a tunnel to `name` that has never come up, where one of the two nodes is behind NAT.
fn tunnel_advice(name: &str, endpoint: SocketAddr, is_own_private: bool, port: u16) -> String {
    if is_own_private {
        format!(
            "this node has a private address, and behind NAT it needs a tunnel to {name}, which does not answer at \
             {endpoint}: open that port for UDP"
        )
    } else {
        format!(
            "{name} has a private address, and behind NAT it must open the tunnel, but its packets do not arrive: \
             open the port {port} of this node for UDP"
        )
    }
}
