//! What to do when a node's mesh address has changed. k3s keeps using the address that it was started with until it is
//! restarted, and etcd identifies a server by its first address for ever.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::role::Role;
use base::Time;

/// The directory of a server's database.
pub const DATABASE_DIR: &str = "/var/lib/rancher/k3s/server/db";

/// Exists once etcd has data: k3s itself checks this path to decide whether there is a cluster (`IsInitialized`). The
/// directories above it are created earlier.
pub const ETCD_WAL_DIR: &str = "/var/lib/rancher/k3s/server/db/etcd/member/wal";

/// Exists if the database is SQLite.
pub const SQLITE_FILE: &str = "/var/lib/rancher/k3s/server/db/state.db";

/// What this node's address means for k3s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relocation {
    /// The address has not changed, or k3s has not been started yet.
    Settled,
    /// k3s uses the new address after a restart.
    Restart {
        /// The address that it was started with.
        from: Ipv4Addr,
    },
    /// k3s cannot use the new address: etcd would not recognise this server. An operator has to move the server to its
    /// new address.
    Stranded {
        /// The address that etcd knows.
        from: Ipv4Addr,
    },
}

/// Compares the `current` address with `last_address`, with which k3s was last started. `etcd`: whether this node has
/// an etcd database.
pub fn relocation(role: Role, last_address: Option<Ipv4Addr>, current: Ipv4Addr, etcd: bool) -> Relocation {
    match last_address {
        Some(from) if from != current && role == Role::Server && etcd => Relocation::Stranded { from },
        Some(from) if from != current => Relocation::Restart { from },
        Some(_) | None => Relocation::Settled,
    }
}

/// The advice for a server whose etcd has another address.
pub fn remedy(name: &str) -> String {
    format!(
        "where another server runs, run 'k3s kubectl delete node {name}' there, move {DATABASE_DIR} away here, and \
         'initctl restart k3s' joins it anew; where this is the only one, run 'node-agent etcd restore --own-data --yes'"
    )
}

/// Minimum interval between two restarts of k3s for a new address outside of the mesh. An uplink may flap.
const LAN_RESTART_INTERVAL: Duration = Duration::from_secs(300);

/// Decides when k3s restarts because the host's address outside of the mesh has changed.
#[derive(Clone, Copy, Debug, Default)]
pub struct LanWatch {
    restarted: Option<Time>,
}

impl LanWatch {
    /// Returns the new address if k3s has to restart now. `started` is the address that k3s was started with, and
    /// `routed` is the address that the host's routes give now.
    pub fn moved(&mut self, started: Option<IpAddr>, routed: Option<IpAddr>, now: Time) -> Option<IpAddr> {
        let is_due = self.restarted.is_none_or(|at| now >= at + LAN_RESTART_INTERVAL);
        if !is_due || routed == started {
            return None;
        }

        let new = routed?;
        self.restarted = Some(now);
        Some(new)
    }
}

#[cfg(test)]
mod tests {
    use super::{LanWatch, Relocation, Role, Time, relocation};
    use std::net::Ipv4Addr;

    #[test]
    fn k3s_restarts_for_a_new_lan_address_but_not_for_a_lost_one() {
        let [old, new] = [1, 2].map(|last| Some([192, 168, 1, last].into()));
        let mut watch = LanWatch::default();

        assert_eq!(watch.moved(old, old, Time::from_secs(10)), None);
        assert_eq!(watch.moved(old, None, Time::from_secs(11)), None);
        assert_eq!(watch.moved(old, new, Time::from_secs(12)), new);

        // The next restart is allowed five minutes later.
        assert_eq!(watch.moved(new, old, Time::from_secs(311)), None);
        assert_eq!(watch.moved(None, old, Time::from_secs(312)), old);
    }

    #[test]
    fn k3s_without_etcd_follows_a_new_address() {
        let [old, new] = [Ipv4Addr::new(10, 42, 0, 1), Ipv4Addr::new(10, 42, 0, 2)];
        for role in [Role::Server, Role::Agent] {
            for etcd in [false, true] {
                assert_eq!(relocation(role, None, new, etcd), Relocation::Settled);
                assert_eq!(relocation(role, Some(new), new, etcd), Relocation::Settled);
            }
            assert_eq!(relocation(role, Some(old), new, false), Relocation::Restart { from: old });
        }

        // An old database does not matter on an agent.
        assert_eq!(relocation(Role::Agent, Some(old), new, true), Relocation::Restart { from: old });
        assert_eq!(relocation(Role::Server, Some(old), new, true), Relocation::Stranded { from: old });
    }
}
