//! Applies `network:` of node.yaml to the host's interfaces.

use std::io;
use std::path::Path;
use std::time::Duration;

use log::{error, info, warn};

use super::plan::{Assignment, Interface, assignments};
use super::{failed, refused};
use crate::agent::files::{self, Location};
use crate::agent::paths::Paths;
use crate::agent::wg::{Link, Links};
use crate::agent::{Failure, config_file, print_text};
use crate::config::Part;
use crate::config::network::{LinkSettings, Selector, Settings};

/// After the first NIC has carrier, the others get this long to detect theirs. Gigabit Ethernet takes about 3 s to
/// negotiate.
const CARRIER_SETTLE_TIME: Duration = Duration::from_secs(3);
/// The metric of a default route is this value plus the interface index. The DHCP hook uses the same formula.
const BASE_METRIC: u32 = 100;

/// Sets the addresses, routes and name servers. After an error in the file all links use DHCP. With `dhcp`, prints the
/// links that need DHCP, one per line, and does not log an error in the file a second time.
pub(super) async fn bring_up(paths: &Paths, links: &Links, dhcp: bool) -> Result<(), Failure> {
    let settings = read(paths, !dhcp);
    if !dhcp && settings == Settings::default() {
        return Ok(());
    }
    let (all, interfaces) =
        interfaces(links, &settings).await.map_err(|cause| failed("read the links", refused(cause)))?;
    let mut dhcp_links = String::new();
    for (interface, assignment) in assignments(&settings.links, &interfaces) {
        let Some(link) = all.iter().find(|link| link.name == interface.name) else { continue };
        let without = match assignment {
            Assignment::Set(setting) => set(links, link, setting).await.unwrap_or_else(|failure| {
                error!("{}", failure.text);
                None
            }),
            Assignment::Dhcp => Some(link.name.clone()),
            Assignment::Pending => None,
        };
        if let Some(name) = without {
            dhcp_links = dhcp_links + &name + "\n";
        }
    }
    for setting in &settings.links {
        let name = match &setting.of {
            Selector::Name(name) if !all.iter().any(|link| link.name == *name) => name.clone(),
            Selector::Mac(mac) if !all.iter().any(|link| link.mac == Some(*mac)) => format_mac(mac),
            _ => continue,
        };
        let nics = interfaces.iter().filter(|interface| interface.is_nic);
        let nics: Vec<_> = nics
            .map(|interface| {
                format!("{} ({})", interface.name, interface.mac.as_ref().map(format_mac).unwrap_or_default())
            })
            .collect();
        let has = if nics.is_empty() { "no Ethernet interface".to_owned() } else { nics.join(", ") };
        warn!("there is no link {name}, which node.yaml names; this machine has {has}");
    }
    let dns = settings.dns.iter().map(|server| format!("nameserver {server}\n")).collect();
    write_servers(&paths.dns(), dns)?;
    write_servers(&paths.ntp(), settings.ntp.iter().map(|server| format!("{server}\n")).collect())?;
    if dhcp { print_text(&dhcp_links) } else { Ok(()) }
}

/// Writes a list of name servers or time servers for the programs that use it, unless the list is empty.
fn write_servers(path: &Path, text: String) -> Result<(), Failure> {
    if text.is_empty() {
        return Ok(());
    }
    files::replace(path, &text, false, Location::Run)
        .map_err(|error| Failure::internal(format!("unable to write {}: {error}; trying again", path.display())))
}

/// Reads the settings. Returns the defaults if the section is missing or invalid.
fn read(paths: &Paths, logged: bool) -> Settings {
    let found = config_file::read(paths).map(Option::unwrap_or_default).and_then(|file| {
        let mistakes = file.mistakes_in(Part::Network);
        if mistakes.is_empty() { Ok(file.network) } else { Err(config_file::unusable(paths, &mistakes)) }
    });
    found.unwrap_or_else(|failure| {
        if logged {
            error!("{}", failure.text);
            warn!("the links get their addresses by DHCP until then");
        }
        Settings::default()
    })
}

/// Brings the Ethernet NICs up, and returns all links, sorted by index.
async fn interfaces(links: &Links, settings: &Settings) -> io::Result<(Vec<Link>, Vec<Interface>)> {
    // Carrier is only detected on a link that is up.
    for link in links.all().await?.iter().filter(|link| is_physical_ethernet(link) && !link.up) {
        // A NIC without its firmware must not keep the others down.
        if let Err(cause) = links.set_up(link.index).await {
            warn!("unable to bring {} up: {}; going on without it", link.name, refused(cause));
        }
    }
    let first = read_interfaces(links, settings).await?;
    let nics = || first.1.iter().filter(|interface| interface.is_nic);
    let unsure = settings.links.iter().any(|setting| setting.of == Selector::WithCarrier)
        && !nics().any(|interface| interface.has_address)
        && nics().any(|interface| interface.carrier)
        && !nics().all(|interface| interface.carrier);
    if !unsure {
        return Ok(first);
    }
    tokio::time::sleep(CARRIER_SETTLE_TIME).await;
    read_interfaces(links, settings).await
}

async fn read_interfaces(links: &Links, settings: &Settings) -> io::Result<(Vec<Link>, Vec<Interface>)> {
    let mut all = links.all().await?;
    all.sort_by_key(|link| link.index);
    let held = links.every_address().await?;
    let with_carrier = settings.links.iter().filter(|setting| setting.of == Selector::WithCarrier);
    let wanted: Vec<_> = with_carrier.flat_map(|setting| &setting.addresses).collect();
    let interface = |link: &Link| Interface {
        name: link.name.clone(),
        mac: link.mac,
        is_nic: is_physical_ethernet(link),
        carrier: link.carrier,
        has_address: held.iter().any(|(index, own, _)| *index == link.index && wanted.iter().any(|(ip, _)| ip == own)),
    };
    let interfaces = all.iter().map(interface).collect();
    Ok((all, interfaces))
}

/// Whether the link is a wired Ethernet NIC, not a virtual or wireless one.
fn is_physical_ethernet(link: &Link) -> bool {
    let directory = Path::new("/sys/class/net").join(&link.name);
    link.ethernet && directory.join("device").exists() && !directory.join("wireless").exists()
}

/// Applies the settings to a link. Returns the name of the link, or of its VLAN link, if that still needs DHCP.
async fn set(links: &Links, link: &Link, setting: &LinkSettings) -> Result<Option<String>, Failure> {
    let asked = |what: String| move |cause: io::Error| failed(&what, refused(cause));
    if !link.up {
        links.set_up(link.index).await.map_err(asked(format!("bring {} up", link.name)))?;
    }
    let (index, name) = match setting.vlan {
        Some(vlan) => {
            let name = vlan_name(&link.name, vlan);
            let index = ensure_vlan(links, link.index, &name, vlan).await;
            (index.map_err(asked(format!("make the link {name} for VLAN {vlan}")))?, name)
        }
        None => (link.index, link.name.clone()),
    };
    if setting.addresses.is_empty() {
        return Ok(Some(name));
    }
    let mut new = false;
    for &(address, prefix) in &setting.addresses {
        let what = || format!("give {name} the address {address}/{prefix}");
        new |= !links.has(index, address).await.map_err(asked(what()))?;
        links.add_address(index, address, prefix).await.map_err(asked(what()))?;
    }
    for gateway in &setting.gateways {
        let onlink = !setting.reaches(*gateway);
        let set = links.set_default_route(index, *gateway, BASE_METRIC + link.index, onlink).await;
        set.map_err(asked(format!("set the default route over {gateway} on {name}")))?;
    }
    if new {
        let addresses: Vec<_> =
            setting.addresses.iter().map(|(address, prefix)| format!("{address}/{prefix}")).collect();
        let over: String = setting.gateways.iter().map(|gateway| format!(", default route over {gateway}")).collect();
        info!("{name} is up: {}{over}", addresses.join(", "));
    }
    Ok(None)
}

/// Returns the index of the VLAN link `name` on the parent link `below`. Creates the link if it does not exist.
async fn ensure_vlan(links: &Links, below: u32, name: &str, vlan: u16) -> io::Result<u32> {
    if links.find(name).await?.is_none() {
        links.add_vlan(name, below, vlan).await?;
    }
    let link = links.find(name).await?.ok_or(io::ErrorKind::NotFound)?;
    if !link.up {
        links.set_up(link.index).await?;
    }
    Ok(link.index)
}

/// The name of a VLAN link. Interface names are limited to 15 bytes.
fn vlan_name(link: &str, vlan: u16) -> String {
    let name = format!("{link}.{vlan}");
    if name.len() <= 15 { name } else { format!("vlan{vlan}") }
}

/// Formats a MAC address.
fn format_mac(mac: &[u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}
