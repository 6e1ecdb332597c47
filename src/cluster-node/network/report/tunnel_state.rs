//! The state of the tunnel to a member as one word, and the reason if it is not connected.

use std::time::Duration;

use super::peer::{Own, Peer};
use base::UnixTime;
use base::duration::format_secs;
use cluster::Status;
use cluster::pathfinder::{Outage, is_private};
use mesh::endpoints::SESSION_TIMEOUT;

/// The time without a first handshake that is not yet a problem. WireGuard retries every five seconds (Rekey-Timeout),
/// and a packet may be lost.
pub const FIRST_HANDSHAKE_GRACE: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The last handshake is recent enough.
    Connected,
    /// There was no handshake yet.
    Waiting,
    /// There was a handshake, but nothing was received for longer than a session lasts.
    Silent,
    /// The tunnel is down, and gossip cannot reach the member either.
    Failed,
    /// The member is not a peer: its record was refused.
    Refused,
}

impl State {
    /// All states, the best first.
    pub const ALL: [State; 5] = [State::Connected, State::Waiting, State::Silent, State::Failed, State::Refused];

    pub fn of(peer: &Peer) -> State {
        if !peer.verified {
            State::Refused
        } else if peer.connected {
            State::Connected
        } else if peer.status == Status::Failed.word() {
            State::Failed
        } else if peer.via.is_some() || peer.handshake.is_some() {
            State::Silent
        } else {
            State::Waiting
        }
    }

    pub const fn word(self) -> &'static str {
        match self {
            State::Connected => "connected",
            State::Waiting => "waiting",
            State::Silent => "silent",
            State::Failed => "failed",
            State::Refused => "refused",
        }
    }
}

/// Why the tunnel to `peer` is not connected; `None` if it is.
pub fn why(peer: &Peer, own: &Own, now: UnixTime) -> Option<String> {
    let interface = &own.interface;
    if let Some(reason) = &peer.reason {
        return Some(reason.clone());
    }
    if peer.connected {
        return None;
    }
    if own.mode == "absent" {
        return Some(format!("{interface} is not up"));
    }
    if !peer.present {
        return Some(format!("it is not on {interface} yet"));
    }

    let Some(endpoint) = peer.endpoint else {
        return Some("its address is not known: it must begin".to_owned());
    };
    if peer.status == Status::Failed.word() {
        return Some("gossip does not hear it either".to_owned());
    }
    if peer.status == Status::Unknown.word() {
        return Some("gossip does not show it any more".to_owned());
    }

    if let Some(via) = &peer.via {
        return Some(match peer.outage {
            Some(Outage::NotForwarded) => format!(
                "{via} does not forward its packets; a firewall there, such as Docker's or ufw, must allow that; {}",
                crate::firewall::drops::Drops { input: false, forward: true }.remedy(interface)
            ),
            Some(Outage::NoCommonPeer) | None => {
                format!("it does not answer through {via}, and no other node forwards to it; is {via} up?")
            }
        });
    }

    let symptom = match (peer.handshake, peer.since) {
        // The session is live, but pings are not answered. A route on the peer may divert the answers. That is not
        // certain, because a tunnel that works in one direction only has handshakes, too.
        (Some(at), _) if peer.outage.is_some() && now < at + SESSION_TIMEOUT => {
            "pings get no answer, so first see 'node-agent status' there".to_owned()
        }
        (Some(at), _) => format!("nothing was heard for {}", format_secs(now.since(at).as_secs())),
        (None, Some(since)) if now.since(since) < FIRST_HANDSHAKE_GRACE => {
            return Some(format!("waiting for the first one for {}", format_secs(now.since(since).as_secs())));
        }
        (None, Some(since)) => format!("none for {}", format_secs(now.since(since).as_secs())),
        (None, None) => return Some("waiting for the first one".to_owned()),
    };

    let both_behind_nat = own.public_address.is_some() && (peer.nat || is_private(endpoint.ip()));
    // Received bytes without a completed handshake: the peer began one, but our answer did not reach it or was not
    // accepted.
    let cause = if peer.rx > 0 && peer.handshake.is_none() {
        "its packets arrive, but it does not accept our answer: is UDP open both ways, is the cluster key the same?"
            .to_owned()
    } else if own.public_address.is_none() && peer.nat {
        "its packets have come through NAT: is the WireGuard port of this node open to UDP, is its unit wg0 up?"
            .to_owned()
    } else if both_behind_nat && peer.outage.is_some() {
        "this node is behind NAT, and no peer forwards to it: both need a tunnel to one node whose WireGuard port is \
         open to UDP, and all three need this version"
            .to_owned()
    } else {
        format!("it answers gossip, is UDP open to {endpoint}, is its unit wg0 up?")
    };
    Some(format!("{symptom}; {cause}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{State, why};
    use crate::report::peer::{Own, Peer};
    use crate::sample_report::document;
    use base::UnixTime;

    const NOW: UnixTime = UnixTime::from_secs(10_000);

    /// A peer that answers gossip, but from which WireGuard has received nothing.
    fn peer() -> (Peer, Own) {
        let document = document();
        let peer = Peer {
            connected: false,
            handshake: None,
            since: Some(NOW - Duration::from_secs(40)),
            rx: 0,
            ..document.peers[0].clone()
        };
        (peer, document.own)
    }

    fn state_and_reason(change: impl FnOnce(&mut Peer, &mut Own)) -> (&'static str, Option<String>) {
        let (mut peer, mut own) = peer();
        change(&mut peer, &mut own);
        (State::of(&peer).word(), why(&peer, &own, NOW))
    }

    #[test]
    fn each_cause_of_a_missing_tunnel_has_its_state_and_reason() {
        let outcome = |change: fn(&mut Peer, &mut Own)| {
            let (state, why) = state_and_reason(change);
            (state, why.unwrap_or_default())
        };
        let is = |state, why: &str| (state, why.to_owned());
        let open = "it answers gossip, is UDP open to 172.30.0.12:51820, is its unit wg0 up?";

        assert_eq!(outcome(|_, _| {}), is("waiting", &format!("none for 40s; {open}")));
        assert_eq!(
            outcome(|peer, _| peer.since = Some(NOW - Duration::from_secs(3))),
            is("waiting", "waiting for the first one for 3s")
        );
        assert_eq!(outcome(|peer, _| peer.since = None), is("waiting", "waiting for the first one"));
        assert_eq!(
            outcome(|peer, _| peer.handshake = Some(NOW - Duration::from_secs(300))),
            is("silent", &format!("nothing was heard for 5m; {open}"))
        );
        assert_eq!(
            outcome(|peer, _| peer.status = "failed".to_owned()),
            is("failed", "gossip does not hear it either")
        );
        assert_eq!(
            outcome(|peer, _| peer.status = "unknown".to_owned()),
            is("waiting", "gossip does not show it any more")
        );
        assert_eq!(outcome(|peer, _| peer.endpoint = None), is("waiting", "its address is not known: it must begin"));
        assert_eq!(outcome(|peer, _| peer.present = false), is("waiting", "it is not on wg0 yet"));
        assert_eq!(outcome(|_, own| own.mode = "absent".to_owned()), is("waiting", "wg0 is not up"));
        assert_eq!(
            outcome(|peer, _| peer.rx = 92),
            is(
                "waiting",
                "none for 40s; its packets arrive, but it does not accept our answer: is UDP open both ways, is the \
                 cluster key the same?"
            )
        );
        let refused = outcome(|peer, _| {
            peer.verified = false;
            peer.reason = Some("its record is an old one".to_owned());
        });
        assert_eq!(refused, is("refused", "its record is an old one"));
    }

    #[test]
    fn a_connected_tunnel_has_no_reason_even_if_gossip_shows_the_peer_as_failed() {
        let outcome = state_and_reason(|peer, _| {
            peer.connected = true;
            peer.handshake = Some(NOW - Duration::from_secs(20));
            peer.status = "failed".to_owned();
        });
        assert_eq!(outcome, ("connected", None));
    }
}
