//! Reads the host's interfaces, and makes the kernel match [`upkeep::network`].

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use log::{error, info, warn};

use super::store::Store;
use crate::firewall;
use crate::wg::{AssignedAddress, Error, Link, Links};
use base::logging::reason;
use config::Part;
use config::network::{Selector, Settings};
use findings::{Finding, Kind, Severity};
use node::state::config_file;
use node::{Failure, Paths, print_text};
use upkeep::network::NetworkState;
use upkeep::network::assignment::Interface;
use upkeep::network::kernel_state::{Item, Route};
use upkeep::network::plan::{Plan, vlan_name};
use upkeep::network::wanted::{Step, steps};

/// After the first NIC has carrier, the others get this long to detect theirs. Gigabit Ethernet takes about 3 s to
/// negotiate.
const CARRIER_SETTLE_TIME: Duration = Duration::from_secs(3);

/// Sets the addresses and routes. After an error in the file all interfaces use DHCP. With `dhcp`, prints the
/// interfaces that need DHCP, one per line, and does not log an error in the file.
pub(super) async fn bring_up(paths: &Paths, links: &Links, dhcp: bool) -> Result<(), Failure> {
    let (settings, protected) = read_settings(paths, !dhcp);
    if !dhcp && settings == Settings::default() {
        return Ok(());
    }

    let unreadable = |cause| failed("read the links", refused(cause));
    let interfaces = interfaces(links, &settings).await.map_err(unreadable)?;
    let mut store = Store::open(paths);
    store.state.set_plan(Plan::new(&settings, &interfaces, protected));
    converge(links, &mut store).await.map_err(unreadable)?;

    node::files::touch(&paths.network_json());
    for problem in store.state.problems() {
        log_problem(&problem);
    }

    let dhcp_links = store.state.plan.links.iter().filter(|link| link.uses_dhcp());
    let lines: String = if dhcp { dhcp_links.map(|link| format!("{}\n", link.name)).collect() } else { String::new() };
    print_text(&lines)
}

/// Logs a problem at the level of its severity.
pub fn log_problem(problem: &Finding) {
    match problem.severity {
        Severity::Note | Severity::Warning => warn!("{problem}"),
        Severity::Error => error!("{problem}"),
    }
}

/// Reads `network:` of node.yaml. Returns the defaults if the section is missing or invalid. Also returns the networks
/// of the cluster, which are the default ones if the rest of the file is invalid. Errors are logged only if
/// `should_log`.
pub fn read_settings(paths: &Paths, should_log: bool) -> (Settings, Vec<(std::net::IpAddr, u8)>) {
    let file = config_file::read(paths).map(Option::unwrap_or_default);
    let found = match &file {
        Ok(file) => {
            let mistakes = file.mistakes_in(Part::Network);
            if mistakes.is_empty() { Ok(file.network.clone()) } else { Err(config_file::unusable(paths, &mistakes)) }
        }
        Err(failure) => Err(failure.clone()),
    };
    let settings = match found {
        Ok(settings) => settings,
        Err(failure) => {
            if should_log {
                error!("{failure}");
                warn!("the links get their addresses by DHCP until then");
            }
            Settings::default()
        }
    };

    let loaded = file.and_then(|file| config_file::effective(paths, file)).map(|(file, _)| file.config);
    // With the default settings a warning adds nothing: an unreadable file is logged above, and `bring_up` returns
    // without using the networks of the cluster.
    let should_warn = should_log && settings != Settings::default();
    let config = if should_warn { config_file::or_warn(loaded) } else { loaded.ok() };
    (settings, firewall::cluster_networks(&config.unwrap_or_default()))
}

/// Brings up the Ethernet NICs and the interfaces that `settings` name, and returns all interfaces, sorted by index.
pub async fn interfaces(links: &Links, settings: &Settings) -> io::Result<Vec<Interface>> {
    let is_named = |link: &Link| settings.links.iter().any(|setting| setting.of == Selector::Name(link.name.clone()));
    // Carrier is only detected on an interface that is up.
    for link in links.all().await?.iter().filter(|link| !link.up && (is_physical_ethernet(link) || is_named(link))) {
        // A NIC without its firmware must not keep the others down.
        if let Err(cause) = links.set_up(link.index).await {
            warn!("unable to bring {} up: {}; going on without it", link.name, refused(cause));
        }
    }

    let first_reading = read_interfaces(links, settings).await?;
    let nics = || first_reading.iter().filter(|interface| interface.is_nic);
    // A fixed address for "the NIC with carrier" must not go to a NIC only because that one has negotiated faster.
    let needs_choice =
        settings.links.iter().any(|setting| setting.of == Selector::WithCarrier && !setting.addresses.is_empty());
    let has_nic_with_address = nics().any(|interface| interface.has_address);
    let may_be_negotiating = nics().any(|interface| interface.carrier) && nics().any(|interface| !interface.carrier);
    let should_wait = needs_choice && !has_nic_with_address && may_be_negotiating;
    if !should_wait {
        return Ok(first_reading);
    }

    tokio::time::sleep(CARRIER_SETTLE_TIME).await;
    read_interfaces(links, settings).await
}

/// Returns all interfaces, sorted by index.
pub async fn read_interfaces(links: &Links, settings: &Settings) -> io::Result<Vec<Interface>> {
    let mut all = links.all().await?;
    all.sort_by_key(|link| link.index);
    let held = links.every_address().await?;

    let interfaces = all.iter().map(|link| Interface {
        name: link.name.clone(),
        index: link.index,
        mac: link.mac,
        is_nic: is_physical_ethernet(link),
        carrier: link.carrier,
        has_address: has_wanted_address(link, settings, &all, &held),
    });
    Ok(interfaces.collect())
}

/// Whether `link`, or its VLAN, already has one of the addresses that the settings assign to the interface with carrier
/// ([`Selector::WithCarrier`]).
fn has_wanted_address(link: &Link, settings: &Settings, all: &[Link], held: &[AssignedAddress]) -> bool {
    let Some(setting) = settings.links.iter().find(|setting| setting.of == Selector::WithCarrier) else { return false };
    let name = setting.vlan.map_or_else(|| link.name.clone(), |id| vlan_name(&link.name, id));
    let Some(holder) = all.iter().find(|link| link.name == name) else { return false };

    held.iter()
        .filter(|own| own.index == holder.index)
        .any(|own| setting.addresses.iter().any(|(address, _)| *address == own.address))
}

/// Whether the interface is a wired Ethernet NIC, not a virtual or wireless one.
fn is_physical_ethernet(link: &Link) -> bool {
    let directory = Path::new("/sys/class/net").join(&link.name);
    link.ethernet && directory.join("device").exists() && !directory.join("wireless").exists()
}

/// Makes the kernel match the state, and stores it with the steps that failed. Returns whether an interface has gained
/// an address.
pub async fn converge(links: &Links, store: &mut Store) -> io::Result<bool> {
    let wanted = store.state.wanted(&read_interfaces(links, &Settings::default()).await?);
    let steps = steps(&store.state.owned, &wanted);

    // Items are recorded before they are set, so that the next run removes them even if this process is killed.
    let added: Vec<_> = wanted.iter().filter(|entry| !store.state.owned.contains(entry)).cloned().collect();
    store.state.owned.extend(added);
    for link in links.all().await? {
        let has_mtu = |(name, item): &(String, Item)| *name == link.name && matches!(item, Item::Mtu(_));
        if let Some(mtu) = link.mtu
            && wanted.iter().any(has_mtu)
        {
            store.state.original_mtus.entry(link.name).or_insert(mtu);
        }
    }
    store.save();

    let mut not_removed = Vec::new();
    let mut failures = Vec::new();
    let mut with_new_address = Vec::new();
    for (name, step) in steps {
        match perform(links, &mut store.state, &name, &step).await {
            Ok(true) if !with_new_address.contains(&name) => with_new_address.push(name),
            Ok(_) => {}
            Err(cause) => {
                let problem = step_finding(&name, &step, cause);
                if !failures.contains(&problem) {
                    failures.push(problem);
                }
                if let Step::Remove(item) = step {
                    not_removed.push((name, item));
                }
            }
        }
    }

    store.state.owned = [not_removed, wanted].concat();
    store.state.failures = failures;
    store.save();
    for name in &with_new_address {
        log_address(&store.state, name);
    }
    Ok(!with_new_address.is_empty())
}

/// Performs one step on the interface `name`. Returns whether it has added an address.
async fn perform(links: &Links, state: &mut NetworkState, name: &str, step: &Step) -> io::Result<bool> {
    if let Step::Set(Item::Vlan(vlan)) = step
        && links.find(name).await?.is_none()
    {
        let parent = links.find(&vlan.parent).await?.ok_or(io::ErrorKind::NotFound)?;
        links.add_vlan(name, parent.index, vlan.id).await?;
    }

    // An adapter was unplugged, or the step that creates the interface has failed and is reported.
    let Some(link) = links.find(name).await? else {
        state.original_mtus.remove(name);
        return Ok(false);
    };

    match step {
        Step::Set(Item::Vlan(_)) => {
            if !link.up
                && let Some(mtu) = link.mtu
            {
                state.original_mtus.insert(link.name.clone(), mtu);
            }
            links.set_up(link.index).await?;
        }
        Step::Remove(Item::Vlan(_)) => links.delete(link.index).await?,
        Step::Set(Item::Mtu(mtu)) if link.mtu == Some(*mtu) => {}
        Step::Set(Item::Mtu(mtu)) => links.set_mtu(link.index, *mtu).await?,
        Step::Remove(Item::Mtu(_)) => {
            if let Some(mtu) = state.original_mtus.get(name) {
                links.set_mtu(link.index, *mtu).await?;
            }
            state.original_mtus.remove(name);
        }
        Step::Set(Item::Address((address, prefix))) => {
            let wanted = AssignedAddress { index: link.index, address: *address, prefix: *prefix };
            if !links.every_address().await?.contains(&wanted) {
                links.add_address(link.index, *address, *prefix).await?;
                return Ok(true);
            }
        }
        Step::Remove(Item::Address((address, prefix))) => {
            // Without `promote_secondaries` the kernel also removes the later addresses of that network, such as one
            // that the servers of k3s share. The write fails in a container whose /proc/sys is read-only.
            drop(fs::write(format!("/proc/sys/net/ipv4/conf/{name}/promote_secondaries"), "1"));
            links.remove_prefix(link.index, *address, *prefix).await?;
        }
        Step::Set(Item::Route(Route { hop, metric, onlink })) => {
            links.set_route(link.index, hop.to, hop.via, *metric, *onlink).await?;
        }
        Step::Remove(Item::Route(Route { hop, metric, .. })) => {
            links.unset_route(link.index, hop.to, hop.via, *metric).await?;
        }
    }
    Ok(false)
}

/// The problem for a step that the kernel has refused. Only a missing address makes the node unhealthy.
fn step_finding(name: &str, step: &Step, cause: io::Error) -> Finding {
    let message = match cause.raw_os_error() {
        Some(libc::EPERM | libc::EACCES) => format!("unable to {}: {}", step.describe(name), refused(cause)),
        _ => format!(
            "unable to {}: {}; correct network: in node.yaml, or the DHCP server",
            step.describe(name),
            reason(&cause)
        ),
    };
    let severity = match step {
        Step::Set(Item::Vlan(_) | Item::Address(_)) => Severity::Error,
        _ => Severity::Warning,
    };
    Finding::from_message(severity, Kind::Network, step.failure_key(name), message)
}

/// Logs the addresses of an interface that has gained one.
fn log_address(state: &NetworkState, name: &str) {
    if let Some(lease) = state.leases.get(name) {
        let server = lease.server.map_or_else(|| "a server".to_owned(), |server| server.to_string());
        info!("{name} has the address {}/{} from {server}", lease.address, lease.prefix);
    } else if let Some(link) = state.plan.link(name) {
        let addresses: Vec<_> = link.addresses.iter().map(|(address, prefix)| format!("{address}/{prefix}")).collect();
        // A destination with the prefix length 0 is the default route.
        let gateways = link.routes.iter().filter(|route| route.to.1 == 0).filter_map(|route| route.via);
        let over: String = gateways.map(|gateway| format!(", default route over {gateway}")).collect();
        info!("{name} is up: {}{over}", addresses.join(", "));
    }
}

/// The error "unable to `what`", with its cause.
pub(crate) fn failed(what: &str, error: Error) -> Failure {
    let next = if matches!(error, Error::Refused(..)) { "; run the same command again to continue" } else { "" };
    Failure { code: error.exit_code(), text: format!("unable to {what}: {error}{next}") }
}

/// Converts an error of the kernel; missing permission has its own variant.
pub(crate) fn refused(cause: io::Error) -> Error {
    match cause.raw_os_error() {
        Some(libc::EPERM | libc::EACCES) => Error::Denied,
        _ => Error::Refused("the kernel refused it".to_owned(), cause),
    }
}
