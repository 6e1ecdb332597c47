//! Keeps the rules of [`mesh::firewall::reserved`] in a table of their own, which exists even with `firewall: false`.

use log::warn;
use netlink_packet_netfilter::NetfilterProtoFamily as Family;

use super::nftables::{Nftables, cause, is_transient};
use mesh::firewall::{Host, reserved, unblocking};
use node::Paths;

/// The name of the table, in the family `inet`.
pub(super) const TABLE: &str = "clusteros-ports";
/// The table with the rules of [`unblocking`].
const UNBLOCKING_TABLE: &str = "clusteros-unblock";

/// Loads the table on a node with k3s and a mesh. Returns whether the kernel lacked a resource, so that a retry may
/// succeed.
pub(super) fn load(paths: &Paths, nftables: &Nftables, host: &Host) -> bool {
    if !host.k3s || host.address.is_none() {
        return false;
    }

    let is_machine = paths.is_machine();
    let base_chains = if is_machine { reserved::untracked(host).to_vec() } else { vec![reserved::inbound(host)] };
    let all_chains = [base_chains.as_slice(), &[reserved::outbound(host)]].concat();
    let Err(error) = nftables.replace_named(TABLE, Family::Inet, &all_chains) else { return false };
    if is_transient(&error) {
        return true;
    }

    // Tries again without the outbound chain. A machine's other chains need no NAT, and still protect its tunnels and
    // SSH. The result also shows which modules the kernel lacks.
    let missing_modules = match nftables.replace_named(TABLE, Family::Inet, &base_chains) {
        Ok(()) => "nft_chain_nat or nft_nat",
        Err(_) if is_machine => "nft_ct or nft_fib_inet",
        Err(_) => "nft_chain_nat, nft_nat or nft_fib_inet",
    };
    warn!("unable to keep Kubernetes off this node's own ports: {}", cause(&error, missing_modules));
    false
}

/// Gets the node's ports past the rules of kube-proxy in `saved`, the output of `iptables-save`. Returns whether those
/// rules block a port.
pub fn unblock(host: &Host, saved: &str) -> base::Result<bool> {
    let Some(chains) = unblocking::chains(host, saved) else {
        delete_table(UNBLOCKING_TABLE);
        return Ok(false);
    };
    let loaded = Nftables::open_for(UNBLOCKING_TABLE).and_then(|nftables| nftables.replace(Family::Inet, &chains));
    match loaded {
        Ok(()) => Ok(true),
        Err(error) => Err(cause(&error, "nft_ct or nft_fib_inet").into()),
    }
}

/// Deletes both tables.
pub(super) fn delete() {
    delete_table(TABLE);
    delete_table(UNBLOCKING_TABLE);
}

/// Deletes a table. A failure is ignored, because a kernel that refuses the deletion has no such table.
fn delete_table(name: &'static str) {
    drop(Nftables::open_for(name).and_then(|nftables| nftables.delete(Family::Inet)));
}
