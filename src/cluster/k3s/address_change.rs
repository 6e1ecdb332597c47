//! What to do when a node's mesh address has changed. k3s keeps the address of its start until it is restarted, and
//! etcd identifies a server by its first address for ever.

use std::net::Ipv4Addr;

use super::role::Role;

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
    /// k3s cannot use the new address: etcd would not recognise this server. An operator has to move it.
    Stranded {
        /// The address that etcd knows.
        from: Ipv4Addr,
    },
}

/// Compares the address `now` with `last_address`, with which k3s was last started. `etcd`: whether this node has an
/// etcd database.
pub fn relocation(role: Role, last_address: Option<Ipv4Addr>, now: Ipv4Addr, etcd: bool) -> Relocation {
    match last_address {
        Some(from) if from != now && role == Role::Server && etcd => Relocation::Stranded { from },
        Some(from) if from != now => Relocation::Restart { from },
        Some(_) | None => Relocation::Settled,
    }
}

/// The advice for a server whose etcd has another address.
pub fn remedy(name: &str, now: Ipv4Addr) -> String {
    format!(
        "where another server runs, run 'k3s kubectl delete node {name}' there, move {DATABASE_DIR} away here, and \
         'initctl restart k3s' joins it anew; where this is the only one, 'initctl stop k3s', take the line 'server:' \
         out of /etc/rancher/k3s/config.yaml, then 'k3s server --cluster-reset --node-ip={now}', and start it once \
         with NODE_K3S_IGNORE=node-ip"
    )
}

#[cfg(test)]
mod tests {
    use super::{Relocation, Role, relocation};
    use std::net::Ipv4Addr;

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
