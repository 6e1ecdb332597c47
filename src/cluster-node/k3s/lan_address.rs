//! The address of this node outside of the mesh. k3s reads it only at its start, for the API's certificate and for
//! Services of type LoadBalancer, so it is restarted when DHCP changes the address.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use log::{info, warn};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::{RunChecks, lease, restart};
use config::Config;
use k3s_policy::address_change::LanWatch;
use mesh::Subnet;
use node::files::{self, Location};
use node::state::host_address;
use node::{Paths, clock};
use upkeep::lease::{Reason, Urgency};

/// How long the members may take to find a host at its new address.
const REUNION_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The address at which other computers reach this host.
pub(super) fn present(config: &Config, subnet: Subnet) -> Option<IpAddr> {
    host_address::reachable(config, subnet)
}

/// The address with which k3s was started, if it had one; `None` if k3s was not started in this boot.
pub(super) fn started_with(paths: &Paths) -> Option<Option<IpAddr>> {
    let Ok(Some(text)) = files::read(&paths.k3s_lan_address()) else { return None };
    Some(text.trim().parse().ok())
}

/// Records the address with which k3s starts. A failure is only logged.
pub(super) fn store(paths: &Paths, address: Option<IpAddr>) {
    let path = paths.k3s_lan_address();
    let text = address.map(|address| format!("{address}\n")).unwrap_or_default();
    if let Err(error) = files::replace(&path, &text, false, Location::Run) {
        warn!("unable to write {}: {error}; if this host's address changes, restart k3s by hand", path.display());
    }
}

/// Restarts k3s if the host has moved to another address since k3s was started.
pub fn follow(watch: &mut LanWatch, paths: &Paths, config: &Config, subnet: Subnet, checks: RunChecks) {
    let Some(started) = started_with(paths) else { return };
    let address = if host_address::has_fixed_address(config, subnet) {
        // A fixed address can change only if it is configured as a DNS name, which may resolve to another one later.
        if config.discovery.advertised_name().is_some() { config.discovery.advertised_address() } else { None }
    } else {
        // A host that has lost its DHCP lease has only IPv6 until the next lease. That is no reason to restart k3s.
        let had_ipv4 = started.is_some_and(|old| old.is_ipv4());
        host_address::routed(config, subnet, &[]).filter(|new| new.is_ipv4() || !had_ipv4)
    };
    let Some(new_address) = watch.moved(started, address, clock::uptime()) else { return };

    // Taking the lease blocks on requests to the members, and the agent's loop must keep running meanwhile.
    let paths = paths.clone();
    let config = config.clone();
    drop(tokio::spawn(async move {
        await_members(&paths).await;
        if started_with(&paths) == Some(started) {
            drop(spawn_blocking(move || restart(&paths, &config, new_address, checks)));
        }
    }));
}

/// Waits until the members answer again. Right after a move their answers go to the old address, so no member could
/// refuse the maintenance lease.
async fn await_members(paths: &Paths) {
    let until = Instant::now() + REUNION_TIMEOUT;
    while Instant::now() < until {
        let paths = paths.clone();
        if spawn_blocking(move || lease::do_members_answer(&paths)).await.unwrap_or(true) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Restarts k3s under the maintenance lease, which the trial of the restart releases. If the lease is refused, the
/// watch tries again in some minutes.
fn restart(paths: &Paths, config: &Config, address: IpAddr, checks: RunChecks) {
    if let Err(obstacle) = lease::take(paths, config, Reason::Address, Urgency::Owner) {
        return warn!("unable to restart k3s for the address {address} yet: {obstacle}; trying again");
    }

    let is_on_trial = restart::begin(paths, config, Reason::Address, checks);
    if is_on_trial != Ok(true) {
        lease::release(paths, Reason::Address);
    }
    match is_on_trial {
        Ok(_) => info!("this host's address is now {address}: k3s starts again if it runs, and pods keep running"),
        Err(cause) => warn!("unable to restart k3s for the address {address}: {cause}; run 'initctl restart k3s'"),
    }
}
