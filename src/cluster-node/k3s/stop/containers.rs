//! Stops the containers of pods as kubelet would, after k3s has stopped: the preStop hook, the stop signal to the main
//! process, and SIGKILL after the grace period.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::Sender;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use log::{info, warn};
use nix::sched::{CloneFlags, setns};

use super::http_hook;
use super::killed_pods::Report;
use super::running::{DATABASE, Running};
use k3s_policy::containers::{Container, Hook, first_share};
use k3s_policy::drain::outcome::names;
use k3s_policy::environment;
use k3s_policy::killed_pods::Cause;
use node::state::config_file;
use node::{Node, Paths, run};
use sys::signal;
use units::boot::proc_stat::ProcStat;

/// The state directory that the shims give to runc.
const RUNC_ROOT: &str = "/run/containerd/runc/k8s.io";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After this time the log says which container delays the stop.
const SLOW_STOP: Duration = Duration::from_secs(10);

/// Stops these containers within this time.
pub(super) fn stop_all(paths: &Paths, all: &[Running], within: Duration, reports: &Sender<Report>) {
    let started = Instant::now();
    for running in all.iter().filter(|running| !running.is_known()) {
        let path = paths.resolve(Path::new(DATABASE));
        warn!("unable to find the container {} in {}; it gets no preStop hook", running.id, path.display());
    }

    // Only the hook of a pod in the host's network needs the address, so the pods also stop without a configuration.
    let node = config_file::or_warn(Node::load(paths)).map(|node| node.address);
    // The containers stop in two groups. The first group gets only a share of the time if there is a second one.
    let (last, first): (Vec<_>, Vec<_>) = all.iter().partition(|running| running.container.is_last);
    let share = if last.is_empty() { within } else { first_share(within) };
    for (group, until) in [(first, started + share), (last, started + within)] {
        thread::scope(|scope| {
            for running in group {
                scope
                    .spawn(move || running.stop(paths, node, until.saturating_duration_since(Instant::now()), reports));
            }
        });
    }

    let pods: BTreeSet<String> = all.iter().map(|running| running.container.pod.clone()).collect();
    if !pods.is_empty() {
        info!("stopped {}", names(&Vec::from_iter(pods)));
    }
}

impl Running {
    /// Waits for the exit of the main process until the time `until`. Returns whether it has exited.
    fn wait(&self, until: Instant) -> bool {
        while self.is_alive() {
            if Instant::now() >= until {
                return false;
            }
            sleep(POLL_INTERVAL);
        }
        true
    }

    fn send(&self, signal: i32) {
        if self.is_alive() {
            signal::send(self.pid, signal).unwrap_or_default();
        }
    }

    fn stop(&self, paths: &Paths, node: Option<Ipv4Addr>, within: Duration, reports: &Sender<Report>) {
        let started = Instant::now();
        let Container { pod, grace, .. } = &self.container;
        // With a grace period of 0 kubelet runs no hook either.
        if let Some(hook) = &self.container.hook
            && !grace.is_zero()
            && let Err(cause) = self.run_hook(paths, node, hook, started + self.container.hook_timeout(within))
        {
            let cause = base::text::printable(&cause.to_string());
            warn!("unable to complete the preStop hook of {pod}: {cause}; it stops anyway");
        }

        self.send(self.container.signal);
        let kill_time = started + self.container.kill_time(started.elapsed(), within);
        if self.wait(kill_time.min(started + SLOW_STOP)) {
            return;
        }
        if let Some(rest) = kill_time.checked_duration_since(Instant::now()) {
            info!("waiting up to {} s for {pod} to exit", rest.as_secs());
        }
        if self.wait(kill_time) {
            return;
        }

        let after = started.elapsed().as_secs();
        let granted = self.container.granted();
        let cause = if granted > within { Cause::CutShort } else { Cause::GracePeriod };
        // A pod with a grace period of 0 asks to be killed.
        if !grace.is_zero() {
            drop(reports.send(Report::Killed(pod.clone(), cause)));
        }
        self.send(libc::SIGKILL);
        match cause {
            Cause::GracePeriod => {
                warn!("killed {pod}: it has not exited in its grace period of {} s", granted.as_secs())
            }
            Cause::CutShort => {
                warn!("killed {pod} after {after} s of its {} s: the stop has no more time", grace.as_secs())
            }
        }
    }

    fn run_hook(&self, paths: &Paths, node: Option<Ipv4Addr>, hook: &Hook, until: Instant) -> base::Result<()> {
        match hook {
            Hook::Exec(command) => self.exec(paths, command, until),
            Hook::Http(get) => {
                let host = match &get.host {
                    Some(host) => host.clone(),
                    None => self.address(node)?.to_string(),
                };
                http_hook::send(get, &host, until.saturating_duration_since(Instant::now()))
            }
            Hook::Sleep(time) => {
                let end = Instant::now().checked_add(*time).unwrap_or(until);
                self.wait(end.min(until));
                Ok(())
            }
        }
    }

    /// Runs a command with the user, environment and limits of the main process.
    fn exec(&self, paths: &Paths, arguments: &[String], until: Instant) -> base::Result<()> {
        let named = fs::read_to_string(self.bundle.join("runtime")).unwrap_or_default();
        let runtime = if named.is_empty() { "runc" } else { &named };

        // The parent of the main process is the shim. k3s has unpacked runc into the shim's directory, which is put
        // first in PATH.
        let stat = fs::read(format!("/proc/{}/stat", self.pid)).unwrap_or_default();
        let shim = ProcStat::parse(&stat).and_then(|stat| fs::read_link(format!("/proc/{}/exe", stat.parent)).ok());
        let shim_directory = shim.as_deref().and_then(Path::parent);
        let path_prefix = shim_directory.map(|directory| format!("{}:", directory.display())).unwrap_or_default();
        let path = path_prefix + &environment::path(&std::env::var("PATH").unwrap_or_default());

        let mut command = Command::new(runtime);
        command.env_clear().env("PATH", path).arg("--root").arg(paths.resolve(Path::new(RUNC_ROOT)));
        command.args(["exec", &self.id]).args(arguments);

        match run::output(&mut command, "", until).map_err(|error| format!("{runtime}: {error}"))? {
            Some(output) if output.status.success() || !self.is_alive() => Ok(()),
            Some(output) => match output.err.lines().last() {
                Some(line) => Err(line.into()),
                None => Err(output.status.to_string().into()),
            },
            None => Err("it was not done in time".into()),
        }
    }

    /// The address of the pod: that of `eth0` in its network namespace, or the node's.
    fn address(&self, node: Option<Ipv4Addr>) -> base::Result<Ipv4Addr> {
        let namespace = format!("/proc/{}/ns/net", self.pid);
        if fs::read_link(&namespace).ok() == fs::read_link("/proc/self/ns/net").ok() {
            return node.ok_or_else(|| "the address of this node is unknown".into());
        }
        // setns moves only the calling thread. The request comes from the node, as kubelet's would.
        match thread::spawn(move || address_in(&namespace)).join() {
            Ok(Some(address)) => Ok(address),
            Ok(None) | Err(_) => Err("the pod has no IPv4 address".into()),
        }
    }
}

/// Moves the calling thread into a network namespace, and returns the IPv4 address of `eth0` there.
fn address_in(namespace: &str) -> Option<Ipv4Addr> {
    setns(fs::File::open(namespace).ok()?, CloneFlags::CLONE_NEWNET).ok()?;
    let mut own = nix::ifaddrs::getifaddrs().ok()?.filter(|it| it.interface_name == "eth0");
    own.find_map(|it| Some(it.address?.as_sockaddr_in()?.ip()))
}
