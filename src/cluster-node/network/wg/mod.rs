//! Brings up, changes and removes the WireGuard interface of this node.
//!
//! Uses the kernel's WireGuard, or an implementation in user space if the kernel has none; that is logged as a warning.
//! `mesh::peers` decides what to change, this module performs it.

#[cfg(feature = "userspace")]
mod buffer_pool;
mod device;
mod dump;
mod endpoint_probe;
mod error;
pub mod forwarding;
#[cfg(feature = "userspace")]
mod gro;
#[cfg(feature = "userspace")]
mod gso;
mod host_routes;
mod kernel;
mod link;
pub mod link_settings;
mod mtu_routes;
pub mod repair;
#[cfg(feature = "userspace")]
mod sockets;
#[cfg(feature = "userspace")]
mod sources;
#[cfg(feature = "userspace")]
mod tun;
mod uapi;
pub mod up;
#[cfg(feature = "userspace")]
mod userspace;

use std::io;
use std::net::{IpAddr, Ipv6Addr};

pub use device::{Changes, Device, Mode, changes, owned};
pub use endpoint_probe::{EndpointProber, ProbeTarget};
pub use error::Error;
pub use host_routes::{diversion, held, holdings};
pub use kernel::weight;
pub use link::{AssignedAddress, Link, Links};
pub use link_settings::Settings;
pub use repair::repair;
pub use up::{down, down_former, restore, up};

use mesh::ula;

/// The properties of the interface that are shown to the user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkStatus {
    pub mtu: Option<u32>,
    /// Whether the interface has its IPv6 address.
    pub ipv6: bool,
}

/// Reads the properties of the interface `name`; `ula` is its expected IPv6 address. Unknown values are `None` or
/// false.
pub async fn link_status(name: &str, ula: Option<Ipv6Addr>) -> LinkStatus {
    read_link_status(name, ula).await.unwrap_or_default()
}

async fn read_link_status(name: &str, ula: Option<Ipv6Addr>) -> io::Result<LinkStatus> {
    let links = Links::open()?;
    let Some(link) = links.find(name).await? else { return Ok(LinkStatus::default()) };
    let ipv6 = match ula {
        Some(ula) => links.has(link.index, IpAddr::V6(ula)).await?,
        None => false,
    };
    Ok(LinkStatus { mtu: link.mtu, ipv6 })
}

/// The owner of the interface that has the configured name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// An interface with this node's mark: the alias that this node gives to its own interface.
    Ours,
    /// No interface, or one that `--down` is about to delete.
    Absent,
    /// An interface without this node's mark.
    Foreign,
}

/// Finds the owner of the interface that has the configured name.
pub async fn presence(settings: &Settings) -> io::Result<Presence> {
    Ok(match Links::open()?.find(&settings.interface).await? {
        Some(link) if link.alias == Some(settings.mark()) => Presence::Ours,
        Some(link) if !settings.marked(&link) => Presence::Foreign,
        Some(_) | None => Presence::Absent,
    })
}

/// Adds the IPv6 address to the interface. Returns false if it already has it. The error is the reason why it cannot
/// have one.
async fn set_ula(links: &Links, link: &Link, ula: Ipv6Addr) -> base::Result<bool> {
    if link.mtu.is_some_and(|mtu| mtu < ula::MIN_MTU) {
        base::bail!("its packets are smaller than the {} bytes of IPv6", ula::MIN_MTU);
    }
    let switch = format!("/proc/sys/net/ipv6/conf/{}/disable_ipv6", link.name);
    match std::fs::read_to_string(switch) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Err("this kernel has no IPv6".into()),
        Ok(text) if text.trim() == "1" => return Err("IPv6 is switched off here (disable_ipv6=1)".into()),
        // If the file cannot be read, the attempt to add the address shows the cause.
        _ => {}
    }
    links.set_ula(link.index, ula, ula::PREFIX_LENGTH).await.map_err(base::Error::new)
}

/// The result of [`configure_link`].
struct Configured {
    /// The index of the interface.
    index: u32,
    /// The settings that had to be changed.
    changed: Vec<&'static str>,
    /// Why the interface has no IPv6 address although one is configured.
    lacks_ipv6: Option<base::Error>,
}

/// Sets the alias, addresses, MTU and routes of the interface, and brings it up. Used for both implementations. Changes
/// only what differs. A missing IPv6 address is not an error.
async fn configure_link(settings: &Settings, links: &Links) -> Result<Configured, Error> {
    let Settings { interface: name, address, prefix, .. } = settings;
    let link =
        links.find(name).await.map_err(refused_at("reading the link"))?.ok_or_else(|| Error::Absent(name.clone()))?;
    let index = link.index;
    let mut changed = Vec::new();
    if link.alias.as_deref() != Some(settings.mark().as_str()) {
        links.set_alias(index, &settings.mark()).await.map_err(refused_at("marking the link"))?;
        changed.push("its mark");
    }

    let has_changed = links.set_address(index, *address, *prefix).await;
    if has_changed.map_err(refused_at(&format!("setting the address {address}/{prefix}")))? {
        changed.push("its address");
    }

    let mtu = match (settings.mtu, &settings.underlay) {
        (Some(fixed), _) => fixed,
        (None, None) => link_settings::mtu(None),
        (None, Some(below)) => {
            let below = links.find(below).await.map_err(refused_at("reading the link below"))?;
            link_settings::mtu(below.and_then(|below| below.mtu))
        }
    };
    let in_user_space = link.kind.as_deref() == Some("tun");
    let mtu = if in_user_space { mtu.min(link_settings::MAX_USERSPACE_MTU) } else { mtu };
    if link.mtu != Some(mtu) {
        links.set_mtu(index, mtu).await.map_err(refused_at(&format!("setting the MTU {mtu}")))?;
        changed.push("its MTU");
    }

    if !link.up {
        links.set_up(index).await.map_err(|cause| match cause.raw_os_error() {
            // A WireGuard interface binds its UDP port when it is brought up.
            Some(libc::EADDRINUSE) => Error::PortTaken(settings.port),
            _ => refused_at("bringing the link up")(cause),
        })?;
        changed.push("that it is up");
    }

    // `set_ula` checks the MTU, so it must see the new one.
    let configured = Link { mtu: Some(mtu), ..link };
    let mut lacks_ipv6 = None;
    if let Some(ula) = settings.ula {
        match set_ula(links, &configured, ula).await {
            Ok(true) => changed.push("its IPv6 address"),
            Ok(false) => {}
            Err(cause) => lacks_ipv6 = Some(cause),
        }
    }

    let mut own_addresses = vec![(IpAddr::V4(*address), *prefix)];
    if lacks_ipv6.is_none()
        && let Some(ula) = settings.ula
    {
        own_addresses.push((IpAddr::V6(ula), ula::PREFIX_LENGTH));
    }
    for (source, length) in own_addresses {
        if links.restore_route(index, source, length).await.map_err(refused_at("setting the route of the mesh"))? {
            changed.push("its route");
        }
    }

    Ok(Configured { index, changed, lacks_ipv6 })
}

/// Turns the cause of a failure into the error for the step `what`.
fn refused_at(what: &str) -> impl FnOnce(io::Error) -> Error {
    move |cause| Error::refused(what, cause)
}

/// Configures a new interface, and logs why it has no IPv6 address, if so. Returns the index of the interface.
async fn configure_new_link(settings: &Settings, links: &Links) -> Result<u32, Error> {
    let configured = configure_link(settings, links).await?;
    if let Some(cause) = configured.lacks_ipv6 {
        log::info!("{} has no IPv6 address: {cause}; the other nodes are reached by IPv4", settings.interface);
    }
    Ok(configured.index)
}
