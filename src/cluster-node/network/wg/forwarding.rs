//! Makes the kernel forward packets that arrive on the mesh interface, for peers that have no tunnel to each other.

use std::net::IpAddr;
use std::path::Path;
use std::{fs, io};

use log::warn;

use super::{Links, Settings};
use base::logging::reason;
use node::files::{self, Location};

const IPV6_SETTINGS: &str = "/proc/sys/net/ipv6/conf";

/// Turns on IPv4 forwarding for the mesh interface alone. It uses netlink, which also works where `/proc/sys` is
/// read-only. A second call changes nothing.
pub async fn enable(settings: &Settings) -> io::Result<()> {
    // The kernel answers each request with a link event, at which the agent checks the device and calls this again. To
    // avoid that loop, the request is only sent if the setting is off.
    let setting = fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{}/forwarding", settings.interface));
    let is_on = setting.is_ok_and(|text| text.trim() == "1");
    let links = Links::open()?;
    let link = links.find(&settings.interface).await?.ok_or(io::ErrorKind::NotFound)?;

    // A packet leaves by the interface on which it came, which makes the kernel send ICMP redirects unless both
    // settings are off. The kernel's WireGuard turns off the same two. A failed write is ignored, because the redirects
    // are only noise.
    for name in ["all", &settings.interface] {
        drop(fs::write(format!("/proc/sys/net/ipv4/conf/{name}/send_redirects"), "0"));
    }
    if is_on { Ok(()) } else { links.set_forwarding(link.index).await }
}

/// Turns on IPv6 forwarding for the mesh interface. Before Linux 6.17 the only switch is that of the whole host.
pub async fn enable_ipv6(settings: &Settings, mark: &Path) -> io::Result<()> {
    if settings.ula.is_none() || is_set("all", "forwarding") {
        return Ok(());
    }
    if set(&settings.interface, "force_forwarding", 1).is_ok() {
        return Ok(());
    }
    enable_host_ipv6(&settings.interface, mark).await
}

/// Turns on the host's IPv6 forwarding for the sake of `interface`, and creates the file `mark` to record that this
/// node has turned it on. Fails if the host would then route between other networks.
pub async fn enable_host_ipv6(interface: &str, mark: &Path) -> io::Result<()> {
    let links = Links::open()?;
    let all = links.all().await?;
    let addresses = links.every_address().await?;

    let is_routed =
        |address: &IpAddr| matches!(address, IpAddr::V6(v6) if !v6.is_unicast_link_local() && !v6.is_loopback());
    let has_network = |index: u32| addresses.iter().any(|own| own.index == index && is_routed(&own.address));
    let other_networks = all.iter().filter(|link| link.name != interface && has_network(link.index)).count();
    if other_networks > 1 {
        return Err(io::Error::other("this host would also route between its other IPv6 networks"));
    }

    switch_host(1)?;
    files::replace(mark, "", false, Location::Run)
}

/// Turns the host's IPv6 forwarding off again if [`enable_host_ipv6`] has left its `mark`.
pub fn restore_host_ipv6(mark: &Path) -> io::Result<()> {
    if !mark.exists() {
        return Ok(());
    }
    // If another program, such as k3s or Docker, has turned forwarding on since, it has also changed the setting
    // `default`. Forwarding then stays on.
    if is_set("all", "forwarding") && !is_set("default", "forwarding") {
        switch_host(0)?;
    }
    fs::remove_file(mark)
}

/// Turns the host's IPv6 forwarding on or off, and then restores the setting of each interface, which the kernel
/// overwrites. When an interface starts to forward, the kernel deletes its advertised default routes unless accept_ra
/// is 2. So accept_ra is 2 during the change.
fn switch_host(value: u8) -> io::Result<()> {
    let names = fs::read_dir(IPV6_SETTINGS)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let (routers, hosts): (Vec<_>, Vec<_>) =
        names.filter(|name| name != "all").partition(|name| is_set(name, "forwarding"));
    let accepting_ra: Vec<&String> = hosts.iter().filter(|name| is_set(name, "accept_ra")).collect();

    let mut switched = accepting_ra.iter().try_for_each(|name| set(name, "accept_ra", 2));
    if switched.is_ok() {
        switched = set("all", "forwarding", value);
    }

    for name in &hosts {
        restore(name, "forwarding", 0);
    }
    for name in &routers {
        restore(name, "forwarding", 1);
    }
    for name in accepting_ra {
        restore(name, "accept_ra", 1);
    }
    switched
}

/// Gives an IPv6 setting its former value, 0 or 1. A failure is harmless if the interface is gone or has that value.
fn restore(interface: &str, setting: &str, value: u8) {
    if let Err(error) = files::ignore_missing(set(interface, setting, value))
        && is_set(interface, setting) != (value == 1)
    {
        warn!("unable to write {IPV6_SETTINGS}/{interface}/{setting}: {}; set it to {value}", reason(&error));
    }
}

/// Whether an IPv6 setting of an interface is 1.
fn is_set(interface: &str, setting: &str) -> bool {
    fs::read_to_string(format!("{IPV6_SETTINGS}/{interface}/{setting}")).is_ok_and(|text| text.trim() == "1")
}

fn set(interface: &str, setting: &str, value: u8) -> io::Result<()> {
    fs::write(format!("{IPV6_SETTINGS}/{interface}/{setting}"), value.to_string())
}
