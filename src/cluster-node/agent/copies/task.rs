//! The two tasks of `node-agent start` for copies. Each works on a blocking thread.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use log::{info, warn};
use nix::net::if_::if_nametoindex;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use super::peers::Peers;
use super::run;
use super::server::{Binding, Server};
use super::store::{self, Shelf};
use crate::backup::frozen;
use base::logging::reason;
use base::text::printable;
use mesh::Identity;
use network::report::Document;
use node::files::watch::FileWatch;
use node::machine::appliance_status;
use node::state::copies::{self, ADOPTIONS, LAST_COPY, STORE};
use node::state::node_restore;
use node::task::{self, Task};
use node::{Host, Node, Paths, clock};
use upkeep::copies::held::{self, Fate, Held, Part};

const INTERVAL: Duration = Duration::from_secs(60);
/// The interval of a holder, which is that at which kubelet checks the disk.
const HOLDING_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while the port cannot be bound.
const SHORT_INTERVAL: Duration = Duration::from_secs(5);
const MIN_RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The pause after a run that is still due, because it could not store its state.
const FAILURE_PAUSE: Duration = Duration::from_secs(10 * 60);

/// Starts the tasks, unless the node is of a kind that has no copies. Such a node gets no timer for them.
pub(crate) fn spawn(runtime: &Runtime, paths: &Paths, node: &Node) {
    if !(node.config.is_k3s_enabled() || (paths.is_machine() && copies::has_restic())) {
        return;
    }

    let keeper = Keeper { identity: Arc::clone(&node.identity), server: None, interval: Duration::ZERO, logged: None };
    runtime.spawn(task::repeat(paths.clone(), keeper));

    let paths = paths.clone();
    runtime.spawn(async move {
        let triggers = FileWatch::new(&[LAST_COPY.path(&paths), ADOPTIONS.path(&paths)]);
        let runner = Runner { triggers, interval: SHORT_INTERVAL, not_before: Instant::now() + INTERVAL, retry: None };
        task::repeat(paths, runner).await;
    });
}

/// Serves the copies of other nodes, and keeps them from harming this one.
struct Keeper {
    identity: Arc<Identity>,
    server: Option<Server>,
    interval: Duration,
    /// The last error, so that it is logged once.
    logged: Option<String>,
}

impl Task for Keeper {
    async fn wait(&mut self, paths: &Paths) -> Host {
        sleep(self.interval).await;
        Host::new(paths)
    }

    fn look(&mut self, host: &Host) {
        let paths = &host.paths;
        let held = copies::held(paths);
        let takes_part = host.config().is_ok_and(|config| copies::exemption(paths, config).is_none());
        self.interval = INTERVAL;
        if !takes_part && held.is_empty() {
            self.server = None;
            return;
        }

        let cause = self.listen(paths).and(self.make_room(paths, &held)).err().map(String::from);
        if cause != self.logged
            && let Some(cause) = &cause
        {
            warn!("unable to keep the copies of other nodes: {cause}; trying again");
        }
        self.logged = cause;
        // malloc would keep the buffers of the store's threads.
        sys::memory::trim();

        if self.server.is_none() {
            self.interval = SHORT_INTERVAL;
        } else if !held.is_empty() {
            self.interval = HOLDING_INTERVAL;
        }
    }
}

impl Keeper {
    fn listen(&mut self, paths: &Paths) -> base::Result<()> {
        let Ok(Some(Document { own, .. })) = Document::read(paths) else { return Ok(()) };
        let index = if_nametoindex(own.interface.as_str());
        let wanted = index.ok().map(|index| Binding { address: own.address, interface: own.interface, index });
        if self.server.as_ref().map(|server| &server.binding) == wanted.as_ref() {
            return Ok(());
        }

        self.server = None;
        let Some(binding) = wanted else { return Ok(()) };
        match Server::start(paths, Arc::clone(&self.identity), binding) {
            Ok(server) => self.server = Some(server),
            Err(error) if error.kind() == std::io::ErrorKind::AddrNotAvailable => {}
            Err(error) => return Err(format!("its port: {}", reason(&error)).into()),
        }
        Ok(())
    }

    /// Deletes the copies whose time is over, and further ones while the disk is too full.
    fn make_room(&self, paths: &Paths, all: &[Held]) -> base::Result<()> {
        let failed = |error| base::Error::from(format!("{STORE}: {}", reason(&error)));
        let is_under_pressure = || store::disk(paths, STORE).is_some_and(|disk| disk.is_under_pressure());
        store::clear_dropped(paths).map_err(failed)?;

        if all.is_empty() {
            return Ok(());
        }

        let peers = Peers::with(paths, Arc::clone(&self.identity))?;
        for held in all.iter().filter(|held| held.ends_with_its_source() && !peers.is_member(&held.id)) {
            Shelf::new(paths, &held.id).update(|held| held.fate = Fate::Adopted(clock::unix_time())).map_err(failed)?;
        }

        for (held, part) in held::sacrifices(all) {
            let is_expired = held.is_expired(clock::unix_time());
            if !is_expired && !is_under_pressure() {
                continue;
            }

            // Gossip shows a dead node as alive for some seconds, so the source itself has to answer.
            let stays = |source| peers.offer(source).is_some_and(|offer| !offer.is_leaving);
            let is_alive = || peers.living(&held.id).is_some_and(|source| held.fate != Fate::Current || stays(source));
            if held.is_spare(is_alive) {
                Shelf::new(paths, &held.id).discard(held, part).map_err(failed)?;
                if part == Part::Whole {
                    let cause = if is_expired { "it is no longer needed" } else { "this disk is nearly full" };
                    info!("deleted the copy of {}, because {cause}", printable(&held.name));
                }
            }
        }
        Ok(())
    }
}

/// Starts the programs that copy this node's data, and that adopt the data of another. They are children, so that their
/// memory is free between the runs.
struct Runner {
    triggers: FileWatch,
    interval: Duration,
    /// No scheduled run begins earlier.
    not_before: Instant,
    /// When an adoption has failed, and the pause until the next attempt.
    retry: Option<(Instant, Duration)>,
}

impl Task for Runner {
    async fn wait(&mut self, paths: &Paths) -> Host {
        drop(timeout(self.interval, self.triggers.changed()).await);
        Host::new(paths)
    }

    fn look(&mut self, host: &Host) {
        let paths = &host.paths;
        self.interval = INTERVAL;
        let Ok(config) = host.config() else { return };
        if node_restore::unfinished(paths).is_some() {
            return;
        }

        if ADOPTIONS.intact(paths).is_some_and(|all| !all.is_empty()) {
            self.adopt(paths);
        } else {
            self.retry = None;
        }
        if config.has_copies_off() {
            run::withdraw(paths);
        }

        let Some(state) = copies::own(paths, config) else { return };
        let is_on_trial = appliance_status::read(paths).is_some_and(|status| status.may_roll_back());
        let is_free = Instant::now() >= self.not_before && !is_on_trial && !copies::are_sources_locked(paths);
        // The child also releases the disk snapshot that a killed run has left.
        if run::is_last_copy_wanted(paths) || (is_free && (run::is_due(paths, &state) || frozen::exists())) {
            run_child(paths, "copy");
            if copies::own(paths, config) == Some(state) {
                self.not_before = Instant::now() + FAILURE_PAUSE;
            }
        }
    }
}

impl Runner {
    fn adopt(&mut self, paths: &Paths) {
        self.interval = MIN_RETRY_PAUSE;
        if self.retry.is_some_and(|(failed, pause)| failed.elapsed() < pause) {
            return;
        }

        let pause = self.retry.map_or(MIN_RETRY_PAUSE, |(_, pause)| (pause * 2).min(FAILURE_PAUSE / 2));
        self.retry = if run_child(paths, "adopt") { None } else { Some((Instant::now(), pause)) };
    }
}

/// Runs `node-agent backup ACTION`, which stores its own result. Returns whether it has succeeded.
fn run_child(paths: &Paths, action: &str) -> bool {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("node-agent").args(["backup", action, "--root"]).arg(paths.resolve("/".as_ref()));
    match command.stdin(Stdio::null()).env_remove("NOTIFY_SOCKET").status() {
        Ok(status) => status.success(),
        Err(error) => {
            warn!("unable to start 'node-agent backup {action}': {}; trying again", reason(&error));
            false
        }
    }
}
