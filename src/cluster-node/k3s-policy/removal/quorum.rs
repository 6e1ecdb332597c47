//! Whether Kubernetes keeps working without a server.

use std::fmt::{self, Display, Formatter};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct EtcdMember {
    /// Its mesh address.
    pub address: Ipv4Addr,
    /// Whether it accepts connections.
    pub is_up: bool,
    /// Whether it counts for the quorum. A member that is still joining does not.
    pub votes: bool,
}

/// Too few members of etcd would be up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Shortfall {
    up: usize,
    voters: usize,
}

impl Shortfall {
    /// The shortfall of `members`; `None` if they have a quorum.
    pub(super) fn of(members: impl Iterator<Item = EtcdMember>) -> Option<Shortfall> {
        let mut up = 0;
        let mut voters = 0;
        for member in members.filter(|member| member.votes) {
            voters += 1;
            if member.is_up {
                up += 1;
            }
        }
        (up <= voters / 2).then_some(Shortfall { up, voters })
    }

    /// The shortfall after the tunnels to the server at `address` have closed. That server stays a member of etcd.
    pub fn after_expulsion(members: &[EtcdMember], address: Ipv4Addr) -> Option<Shortfall> {
        let is_voter = members.iter().any(|member| member.address == address && member.votes);
        if !is_voter {
            return None;
        }
        Shortfall::of(members.iter().map(|it| EtcdMember { is_up: it.is_up && it.address != address, ..*it }))
    }
}

/// Whether a reboot of the server at `address` would end a quorum. False for a cluster's only server, which has to be
/// able to reboot.
pub fn is_needed(members: &[EtcdMember], address: Ipv4Addr) -> bool {
    Shortfall::of(members.iter().copied()).is_none()
        && Shortfall::after_expulsion(members, address).is_some_and(|shortfall| shortfall.voters > 1)
}

/// Why the cluster still needs a server's copy of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The other servers have no quorum, or are unreachable.
    Quorum(Shortfall),
    /// No other server could admit this one again.
    OnlyServer,
}

impl Need {
    /// Why the server at `address` must not be wiped. A sole server may be wiped, unless it is to `rejoin`.
    pub fn of(members: &[EtcdMember], address: Ipv4Addr, rejoin: bool) -> Option<Need> {
        match Shortfall::after_expulsion(members, address)? {
            Shortfall { voters: 1, .. } => rejoin.then_some(Need::OnlyServer),
            shortfall => Some(Need::Quorum(shortfall)),
        }
    }
}

impl Display for Need {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Need::Quorum(shortfall) => write!(
                f,
                "without it {shortfall}; start or reconnect the other servers, or first retire this one with \
                 'node-agent remove'"
            ),
            Need::OnlyServer => {
                f.write_str("it is the only server, so it would find no Kubernetes to join; add two servers")
            }
        }
    }
}

impl Display for Shortfall {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Shortfall { up, voters } = self;
        write!(f, "etcd would have {up} of {voters} servers up, and its quorum is {}", voters / 2 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::{EtcdMember, is_needed};

    #[test]
    fn a_server_is_needed_if_its_reboot_ends_the_quorum() {
        let first_is_needed = |up: &[bool]| {
            let member = |(at, &is_up)| EtcdMember { address: [10, 0, 0, at].into(), is_up, votes: true };
            is_needed(&Vec::from_iter((1..).zip(up).map(member)), [10, 0, 0, 1].into())
        };
        assert!(first_is_needed(&[true, true, false]));
        assert!(first_is_needed(&[true, true]));
        assert!(!first_is_needed(&[true]));
        assert!(!first_is_needed(&[true, true, true]));
        assert!(!first_is_needed(&[true, false, false]));
        assert!(!first_is_needed(&[]));
    }
}
