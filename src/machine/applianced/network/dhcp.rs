//! `applianced dhcp`, the unit `dhcp`: gives each interface what node.yaml says, or else an address by DHCP, for as
//! long as the interface exists. It reads node.yaml at its start, and then removes what an earlier run has set and the
//! file no longer wants. At its exit everything stays.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{env, fs, io};

use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};

use super::clients::Clients;
use super::kernel_events::{KernelEvent, KernelEvents, solicit_routers};
use super::{failed, publish};
use config::network::Settings;
use network::netconf::{Store, converge, interfaces, read_interfaces, read_settings};
use network::wg::Links;
use node::{Failure, Paths, clock, runtime};
use upkeep::network::Prefix;
use upkeep::network::advertisement::DnsOption;
use upkeep::network::assignment::Interface;
use upkeep::network::plan::Plan;

/// The delay before steps that the kernel has refused are repeated.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Runs until SIGTERM. Returns at once if NODE_ADDRESS is set, which the unit `network` applies.
pub fn dhcp(paths: &Paths) -> Result<(), Failure> {
    if env::var_os("NODE_ADDRESS").is_some_and(|address| !address.is_empty()) {
        return Ok(());
    }
    runtime()?.block_on(run(paths)).map_err(failed("configure the links"))
}

async fn run(paths: &Paths) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut exits = signal(SignalKind::child())?;
    let mut events = KernelEvents::listen()?;

    // The boot and `node-agent config` report the mistakes of the file.
    let (settings, protected) = read_settings(paths, false);
    let mut daemon = Daemon {
        paths,
        links: Links::open()?,
        settings,
        protected,
        clients: Clients::default(),
        seen: BTreeMap::new(),
        retry: None,
    };
    daemon.configure().await?;
    // After a change of node.yaml, the unit `node-yaml` waits for a new stamp of this file. The change may leave its
    // content as it was.
    node::files::touch(&paths.network_json());

    loop {
        let state = Store::read(paths);
        daemon.clients.update(paths, &state);
        let until_expiry = state.advertised.next_expiry().map(|at| at.since(clock::uptime()));
        let expiry = until_expiry.map(|left| Instant::now() + left);
        let deadline = [expiry, daemon.retry, daemon.clients.next_restart()].into_iter().flatten().min();

        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            _ = exits.recv() => {}
            event = events.next() => match event? {
                KernelEvent::Links if daemon.have_links_changed().await? => daemon.configure().await?,
                KernelEvent::Links => {}
                KernelEvent::Dns(option) => daemon.update_dns(Some(option)),
            },
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                if daemon.retry.is_some_and(|at| at <= Instant::now()) {
                    daemon.configure().await?;
                }
                daemon.update_dns(None);
            }
        }
    }
}

/// The state of an interface that decides whether the interfaces are configured again.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Seen {
    index: u32,
    has_carrier: bool,
    /// The kernel's counter also reveals a cable that was unplugged and plugged in between two reads.
    carrier_changes: Option<u64>,
}

struct Daemon<'a> {
    paths: &'a Paths,
    links: Links,
    settings: Settings,
    protected: Vec<Prefix>,
    clients: Clients,
    /// The NICs and the interfaces of the plan, as of the last configuration.
    seen: BTreeMap<String, Seen>,
    /// When the interfaces are configured again after a failure.
    retry: Option<Instant>,
}

impl Daemon<'_> {
    /// Whether the last configuration is out of date. The interfaces of pods come and go, and do not count.
    async fn have_links_changed(&self) -> io::Result<bool> {
        let interfaces = read_interfaces(&self.links, &self.settings).await?;
        Ok(observe(&self.plan(&interfaces), &interfaces) != self.seen)
    }

    fn plan(&self, interfaces: &[Interface]) -> Plan {
        Plan::new(&self.settings, interfaces, self.protected.clone())
    }

    /// Applies the settings to the present interfaces. A VLAN interface that this creates causes an event, and so a
    /// second run.
    async fn configure(&mut self) -> io::Result<()> {
        let interfaces = interfaces(&self.links, &self.settings).await?;
        let plan = self.plan(&interfaces);
        let seen = observe(&plan, &interfaces);
        for (name, link) in seen.iter().filter(|(name, link)| self.seen.get(*name) != Some(link)) {
            set_sysctls(name);
            // The cable may lead to another router now.
            if link.has_carrier {
                self.clients.renew(name);
                // A failure does no harm, because routers also advertise without a solicitation.
                solicit_routers(link.index).unwrap_or_default();
            }
        }
        self.seen = seen;

        let mut store = Store::open(self.paths);
        store.state.set_plan(plan);
        let has_new_address = converge(&self.links, &mut store).await?;
        self.retry = if store.state.failures.is_empty() { None } else { Some(Instant::now() + RETRY_DELAY) };
        publish(self.paths, &mut store, has_new_address);
        Ok(())
    }

    /// Records the DNS option of a router advertisement, unless it comes from a pod's interface. Removes the options
    /// that have expired.
    fn update_dns(&self, option: Option<DnsOption>) {
        let mut store = Store::open(self.paths);
        let now = clock::uptime();
        store.state.advertised.expire(now);
        if let Some(option) = option
            && let Some((name, _)) = self.seen.iter().find(|(_, link)| link.index == option.index)
            && store.state.plan.link(name).is_some()
        {
            store.state.advertised.learn(name, option, now);
        }
        publish(self.paths, &mut store, false);
    }
}

/// The state of the NICs, and of the other interfaces that the plan uses.
fn observe(plan: &Plan, interfaces: &[Interface]) -> BTreeMap<String, Seen> {
    let is_planned = |name: &str| plan.links.iter().any(|link| link.name == name || link.interface() == name);
    interfaces
        .iter()
        .filter(|interface| interface.is_nic || is_planned(&interface.name))
        .map(|interface| (interface.name.clone(), read_link_state(interface)))
        .collect()
}

fn read_link_state(interface: &Interface) -> Seen {
    let changes = fs::read_to_string(format!("/sys/class/net/{}/carrier_changes", interface.name));
    let carrier_changes = changes.ok().and_then(|text| text.trim().parse().ok());
    Seen { index: interface.index, has_carrier: interface.carrier, carrier_changes }
}

/// Sets the kernel's parameters of an interface. Those of IPv6 are missing if it is disabled.
fn set_sysctls(link: &str) {
    for (family, name, value) in [
        // The cable may move to another NIC. The routes of the NIC without a cable must then be ignored.
        ("ipv4", "ignore_routes_with_linkdown", "1"),
        ("ipv6", "ignore_routes_with_linkdown", "1"),
        // k3s enables forwarding, with which the kernel would ignore router advertisements.
        ("ipv6", "accept_ra", "2"),
    ] {
        drop(fs::write(format!("/proc/sys/net/{family}/conf/{link}/{name}"), value));
    }
}
