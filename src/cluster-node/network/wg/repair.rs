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
    let link =
        link.filter(|link| link.alias != Some(settings.removal_mark())).ok_or_else(|| Error::Absent(name.clone()))?;
    if !settings.marked(&link) {
        owned(name, observed, own)?;
    }

    // Each is `Some` only if the device has another value. A configured port of 0 accepts any port.
    let key = (observed.public_key != Some(own)).then(|| settings.clamped());
    let port = (settings.port != 0 && observed.port != settings.port).then_some(settings.port);
    let mut changed = Vec::new();
    if key.is_some() || port.is_some() {
        device.configure(key.as_ref(), port).await?;
        changed.extend(key.map(|_| "its private key"));
        changed.extend(port.map(|_| "its port"));
    }

    changed.extend(configure_link(settings, &links).await?.changed);
    Ok(changed)
}
