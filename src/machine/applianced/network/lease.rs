//! `lease EVENT`: udhcpc's hook. udhcpc passes the interface and the lease in the environment, and waits for the exit.

use std::env;

use log::warn;

use super::{failed, last_address, publish};
use network::netconf::{Store, converge};
use network::wg::Links;
use node::{Failure, Paths, runtime};
use upkeep::network::lease::Lease;

/// Handles one event of udhcpc.
pub fn lease(paths: &Paths, event: &str) -> Result<(), Failure> {
    let variable = |name: &str| env::var_os(name).map(|value| value.to_string_lossy().into_owned());
    let Some(name) = variable("interface") else {
        return Err(Failure::configuration(
            "unable to use the lease: $interface is not set; only udhcpc runs this hook",
        ));
    };

    runtime()?.block_on(async {
        let links = Links::open().map_err(failed("read the links"))?;
        let mut store = Store::open(paths);
        let mut has_new_address = false;
        match event {
            "bound" | "renew" => match Lease::parse(variable) {
                Some(lease) => {
                    store.state.bind(&name, lease);
                    has_new_address = converge(&links, &mut store).await.map_err(failed("read the links"))?;
                }
                None => warn!("unable to use the lease on {name}: it has no valid address; correct the DHCP server"),
            },
            "deconfig" => store.state.expire(&name),
            "leasefail" if links.find(&name).await.is_ok_and(|link| link.is_some_and(|link| link.carrier)) => {
                store.state.silent.insert(name.clone());
            }
            _ => {}
        }

        publish(paths, &mut store, has_new_address);
        let leased = store.state.leases.get(&name).map(|lease| lease.address);
        // The disk may be slow or frozen, so the lock of the state is released first.
        drop(store);
        if let Some(address) = leased {
            last_address::store(paths, &name, address);
        }
        Ok(())
    })
}
