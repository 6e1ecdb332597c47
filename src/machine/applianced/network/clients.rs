//! Runs one udhcpc for each interface that uses DHCP.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use log::warn;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, gethostname};
use tokio::time::Instant;

use super::last_address;
use base::logging::reason;
use node::Paths;
use upkeep::network::NetworkState;
use upkeep::network::lease::REQUESTED_OPTIONS;

/// udhcpc's hook, which runs this program as `lease`.
const HOOK: &str = "/usr/libexec/cluster-os/lease";
/// The minimum interval between two starts of the client of one interface.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);

/// The clients, by the name of their interface.
#[derive(Default)]
pub(super) struct Clients(BTreeMap<String, Client>);

struct Client {
    /// `None` if it has exited, or could not be started.
    process: Option<Child>,
    started: Instant,
}

impl Drop for Client {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            drop(process.kill());
            drop(process.wait());
        }
    }
}

impl Clients {
    /// Stops, starts and restarts clients to match the plan. A client starts when its interface has carrier, so that
    /// its first request is not lost.
    pub(super) fn update(&mut self, paths: &Paths, state: &NetworkState) {
        self.0.retain(|name, client| {
            // `try_wait` reaps a process that has exited.
            let is_running = client.process.as_mut().is_some_and(|process| matches!(process.try_wait(), Ok(None)));
            if !is_running {
                client.process = None;
            }

            // A client whose restart is due is removed, so that the loop below starts it again.
            let is_restart_due = client.process.is_none() && client.started.elapsed() >= RESTART_INTERVAL;
            !is_restart_due && state.plan.link(name).is_some_and(|link| link.uses_dhcp())
        });
        for link in state.plan.links.iter().filter(|link| link.uses_dhcp() && link.has_carrier) {
            self.0.entry(link.name.clone()).or_insert_with(|| {
                let leased = state.leases.get(&link.name).map(|lease| lease.address);
                let process = start(&link.name, leased.or_else(|| last_address::read(paths, &link.name)));
                if let Err(error) = &process {
                    warn!("unable to run udhcpc on {}: {}; trying again", link.name, reason(error));
                }
                Client { process: process.ok(), started: Instant::now() }
            });
        }
    }

    /// Makes the client of an interface renew its lease at once.
    pub(super) fn renew(&self, link: &str) {
        if let Some(process) = self.0.get(link).and_then(|client| client.process.as_ref()) {
            // The process is not reaped yet, so the pid is still its own.
            kill(Pid::from_raw(process.id().cast_signed()), Signal::SIGUSR1).unwrap_or_default();
        }
    }

    /// When the next client is restarted.
    pub(super) fn next_restart(&self) -> Option<Instant> {
        self.0.values().filter(|client| client.process.is_none()).map(|client| client.started + RESTART_INTERVAL).min()
    }
}

/// Starts udhcpc, which asks for the address `previous` again. Without a server it pauses for 10 s after three
/// requests.
fn start(link: &str, previous: Option<Ipv4Addr>) -> io::Result<Child> {
    let mut command = Command::new("/usr/bin/udhcpc");
    command.args(["-f", "-A", "10", "-t", "3", "-T", "2", "-i", link, "-s", HOOK]);
    command.args(REQUESTED_OPTIONS.iter().flat_map(|option| ["-O", option]));
    command.args(previous.iter().flat_map(|address| ["-r".to_owned(), address.to_string()]));
    command.arg("-x").arg(format!("hostname:{}", gethostname()?.to_string_lossy()));
    // The environment is cleared. Otherwise the hook would take a variable from the kernel's command line, such as
    // `domain`, for an option of the lease.
    command.env_clear().env("PATH", "/usr/bin");
    // Without a server udhcpc writes a line to stderr every few seconds. The hook logs the changes to stdout.
    command.stdin(Stdio::null()).stderr(Stdio::null()).spawn()
}
