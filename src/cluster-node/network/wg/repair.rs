//! Repairs the interface of this node after other programs have changed it.

use super::error::Error;
use super::link::Links;
use super::{Device, Settings, configure_link, owned};
use mesh::peers::{Observed, WgKey};

/// Restores the interface's private key, port, alias, addresses, MTU, routes and up state, but not its peers. Returns
/// the names of the restored settings. Fails without a change if the interface has neither our alias nor our key, and
/// with [`Error::Absent`] if it is being removed. `own` is this node's public key.
pub async fn repair(
    settings: &Settings,
    own: WgKey,
    device: &Device,
    observed: &Observed,
) -> Result<Vec<&'static str>, Error> {
    let name = &settings.interface;
    let links = Links::open().map_err(|cause| Error::refused("opening a netlink socket", cause))?;
    let link = links.find(name).await.map_err(|cause| Error::refused("reading the link", cause))?;
    let link = match link {
        Some(link) if link.alias != Some(settings.removal_mark()) => link,
        _ => return Err(Error::Absent(name.clone())),
    };
    if !settings.marked(&link) {
        owned(name, observed, own)?;
    }

    let mut changed = Vec::new();
    let mut key = None;
    if observed.public_key != Some(own) {
        key = Some(settings.clamped());
        changed.push("its private key");
    }

    let mut port = None;
    // A configured port of 0 accepts any port.
    if settings.port != 0 && observed.port != settings.port {
        port = Some(settings.port);
        changed.push("its port");
    }

    if key.is_some() || port.is_some() {
        device.configure(key.as_ref(), port).await?;
        // Wipes this copy of the private key.
        drop(key);
    }

    changed.extend(configure_link(settings, &links).await?.changed);
    Ok(changed)
}
