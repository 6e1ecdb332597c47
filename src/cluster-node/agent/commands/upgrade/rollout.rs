//! `node-agent upgrade --all`: a rolling upgrade of all nodes, one at a time, which this node coordinates.
//! [`upkeep::upgrade::rollout`] decides the order, and [`Coordinator`] each step. A channel uses the same [`Rollout`].

use std::ffi::OsString;
use std::fs::File;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::upgrade::install::{Step, call, fetch, install_image};
use crate::upgrade::peers::{Peers, failed};
use crate::upgrade::progress::Meter;
use crate::upgrade::reboot::drain_and_reboot;
use crate::upgrade::source::{Source, UpgradeFile};
use base::logging::reason;
use k3s::etcd::quorum;
use k3s::lease;
use node::http::{Route, is_proxied, server};
use node::machine::{appliance_status, upgrade_state};
use node::{Failure, Paths, clock, lock, print_text};
use upkeep::lease::{Obstacle, Quorum, Reason, Urgency};
use upkeep::upgrade::Version;
use upkeep::upgrade::coordinator::{Action, Coordinator, MAX_STOP_TIME};
use upkeep::upgrade::manifest::Claim;
use upkeep::upgrade::rollout::{self, MemberState, Phase, Plan, RemoteAction, Report};

/// How long a transient obstacle may last before the rollout is refused.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between polls of a node.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Upgrades all nodes except those in `without` to the images in `operands`: a file or a URL for each architecture. This
/// node is the last one, because its reboot ends the command.
pub fn all(paths: &Paths, operands: &[OsString], without: &[String]) -> Result<(), Failure> {
    let sources = Source::from_command_line(operands);
    let _lock = lock(paths)?;
    let files = sources.into_iter().map(|source| open(paths, source)).collect::<Result<Vec<_>, _>>()?;
    command(paths, &files, Scope::All, without)
}

/// The machines that the owner's command upgrades.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope<'a> {
    /// All machines, and only if all are healthy.
    All,
    /// The machines that are on, whatever errors they have. A release that is untried or blocked needs the owner's
    /// consent, unless the command `is_confirmed`.
    Running { is_confirmed: bool },
    /// Only the machine with this name, which then soaks the image: it runs the image for a while before the others get
    /// it.
    Only(&'a str),
}

/// Performs the owner's rollout of `files`. The caller has the rollout [`lock`].
pub(super) fn command(
    paths: &Paths,
    files: &[UpgradeFile],
    scope: Scope<'_>,
    without: &[String],
) -> Result<(), Failure> {
    let claims = files.iter().map(UpgradeFile::claim).collect::<Result<Vec<_>, _>>()?;
    // With `Overdue`, the rollout may stop etcd's quorum. An owner who leaves nodes out knows that they are down.
    let urgency = if without.is_empty() { Urgency::Owner } else { Urgency::Overdue };

    let mut peers = Peers::open(paths)?;
    peers.orders_soak = matches!(scope, Scope::Only(_));
    let rollout = Rollout { peers: &peers, files, claims: &claims, urgency };
    let (plan, excused) = rollout.plan(scope, without)?;

    for (name, why) in &plan.left_out {
        print_line(&format!("{name}: left out: {why}"))?;
    }
    for target in &plan.done {
        print_line(&format!("{}: has {} already", target.name, claims[target.file].version))?;
    }
    match plan.strict_budgets.as_deref() {
        Some(budgets) => {
            if let Some(warning) = k3s_policy::warnings::budget_warning(budgets) {
                log::warn!("{}", base::text::printable(&warning));
            }
        }
        None => log::warn!(
            "unable to check the PodDisruptionBudgets: no k3s server has reported them; if a drain stops, look at \
             'k3s kubectl get pdb -A' on a server"
        ),
    }

    let result = rollout.run(plan, &excused);
    lease::release(paths, Reason::Image);
    result.map_err(|stop| stop.failure)
}

fn print_line(text: &str) -> Result<(), Failure> {
    print_text(&format!("{text}\n"))
}

/// Takes the rollout lock, which is held until the file is closed. Other nodes see it in this node's report.
pub(super) fn lock(paths: &Paths) -> Result<File, Failure> {
    let path = paths.rollout_lock();
    let file = lock::open(&path).map_err(|error| failed(format!("{}: {}", path.display(), reason(&error))))?;

    // The agent holds a shared lock for a moment while it answers another node's query.
    match lock::take_within(&file, Duration::from_secs(1)) {
        Ok(true) => Ok(file),
        Ok(false) => Err(failed("the same command runs on this node already")),
        Err(error) => Err(failed(reason(&error))),
    }
}

/// Opens the upgrade file, and verifies it if this node is a disk appliance. Any other node has no key for that.
fn open(paths: &Paths, source: Source) -> Result<UpgradeFile, Failure> {
    let mut meter = Meter::new();
    let mut progress = |transfer| meter.show(transfer);
    if appliance_status::read(paths).is_none() {
        return source.open(paths, Route::Environment, &mut progress);
    }

    let fetched = fetch(paths, source, Route::Environment, &mut progress)?;
    let signed = super::signing::by_agent(paths, fetched)?;
    call(paths, Step::Verify, &signed, &mut progress)?;
    Ok(signed)
}

/// Why a rollout has stopped.
pub(super) struct Stop {
    /// The cause alone.
    pub cause: base::Error,
    /// The error of the owner's command.
    failure: Failure,
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop { cause: failure.clone().into(), failure }
    }
}

/// One rollout, as its coordinator sees it.
pub(super) struct Rollout<'a> {
    pub peers: &'a Peers<'a>,
    /// The new images, and what their manifests say.
    pub files: &'a [UpgradeFile],
    pub claims: &'a [Claim],
    /// Decides whether the upgrade of a node may interrupt etcd's quorum. Only the owner's command uses it.
    pub urgency: Urgency,
}

impl Rollout<'_> {
    /// Makes the plan, and waits for transient obstacles to clear. Also returns the excused members, which may be
    /// unreachable or have errors during the rollout.
    fn plan(&self, scope: Scope<'_>, without: &[String]) -> Result<(Plan, Vec<String>), Failure> {
        let started = Instant::now();
        loop {
            let members = self.peers.all_members()?;
            match self.plan_for(&members, scope, without) {
                Ok((plan, excused)) => {
                    let ledger = upgrade_state::ledger(self.peers.paths).ledger;
                    if scope != Scope::All
                        && let Some(warning) = plan.doubt(&members, self.claims, &ledger, self.peers.orders_soak)
                    {
                        log::warn!("{warning}");
                        if scope == (Scope::Running { is_confirmed: false }) {
                            node::confirm("Install it on all machines all the same?").map_err(failed)?;
                        }
                    }
                    return Ok((plan, excused));
                }
                Err(obstacle) if !obstacle.is_transient || started.elapsed() >= OBSTACLE_TIMEOUT => {
                    return Err(failed(format!("{} (nothing was changed)", obstacle.text)));
                }
                Err(_) => sleep(POLL_INTERVAL),
            }
        }
    }

    fn plan_for(
        &self,
        members: &[(String, MemberState)],
        scope: Scope<'_>,
        without: &[String],
    ) -> Result<(Plan, Vec<String>), rollout::Obstacle> {
        let own = &self.peers.own.name;
        let insisting = || Plan::insisting(own, members, self.claims, without);
        match scope {
            Scope::All => {
                let mut members = members.to_vec();
                members.retain(|(name, state)| *state != MemberState::FORGOTTEN || without.contains(name));
                Ok((Plan::new(own, &members, self.claims, without)?, without.to_vec()))
            }
            Scope::Running { .. } => insisting(),
            Scope::Only(name) => {
                let (plan, excused) = insisting()?;
                Ok((plan.only(name)?, excused))
            }
        }
    }

    /// Performs `plan`. The `excused` nodes may be unreachable, or have errors.
    pub fn run(&self, plan: Plan, excused: &[String]) -> Result<(), Stop> {
        let is_unattended = self.peers.is_unattended;

        let needed = if plan.others.is_empty() { &[] } else { self.files };
        let urls = needed.iter().map(|file| self.url(file)).collect::<Result<Vec<_>, _>>()?;
        let versions = self.claims.iter().map(|file| file.version.to_string()).collect();
        let started = Instant::now();
        let mut meter = None;
        let mut current_node = None;
        let (mut coordinator, mut action) = Coordinator::start(plan, versions, urls, excused.to_vec(), Duration::ZERO);

        loop {
            let mut lines = coordinator.take_lines();
            // An unattended rollout prints no closing lines. A rollout to only one machine leaves out the last line,
            // which counts the upgraded machines.
            match action {
                Action::End(Ok(())) if is_unattended => lines.clear(),
                Action::End(Ok(())) if self.peers.orders_soak => _ = lines.pop(),
                _ => {}
            }
            let printed = lines.into_iter().try_for_each(|line| print_line(&line));
            // If the terminal has gone, the rollout still waits for the current node. It stops before its next change.
            let goes_on_without_terminal =
                matches!(action, Action::Ask(_, RemoteAction::Report | RemoteAction::Share(_)) | Action::Poll(_));
            if !goes_on_without_terminal {
                printed?;
            }

            let report = match action {
                Action::Ask(node, request) => {
                    if let RemoteAction::Install { version, .. } = &request
                        && current_node.as_ref() != Some(&node)
                    {
                        current_node = Some(node.clone());
                        if let Ok(version) = version.parse::<Version>() {
                            self.begin_turn(&node, &version, excused)?;
                        }
                    }
                    self.ask(&node, request, &mut meter)
                }
                Action::Poll(node) => {
                    sleep(POLL_INTERVAL);
                    self.ask(&node, RemoteAction::Report, &mut meter)
                }
                Action::UpgradeSelf(file) => {
                    self.begin_turn(&self.peers.own.name, &self.claims[file].version, excused)?;
                    return self.upgrade_own(&self.files[file], &self.claims[file].version);
                }
                Action::End(result) => {
                    let cause = coordinator.cause().cloned().unwrap_or_else(|| "".into());
                    return result.map_err(|text| Stop { cause, failure: failed(text) });
                }
            };
            action = coordinator.handle(started.elapsed(), report);
        }
    }

    /// Takes the maintenance lease for the owner's upgrade of `node`, and records the attempt in the upgrade ledgers of
    /// all machines. If the machine does not return, no channel then installs the version elsewhere. Does nothing for a
    /// rollout from a channel, which has taken these steps already.
    fn begin_turn(&self, node: &str, version: &Version, excused: &[String]) -> Result<(), Failure> {
        if self.peers.is_unattended {
            return Ok(());
        }

        let Peers { paths, own, .. } = self.peers;
        lease::await_turn(paths, &own.config, Reason::Image)
            .map_err(|obstacle| failed(format!("{obstacle}; run the same command again to go on")))?;

        let is_needed = self.peers.is_needed_by_etcd(node) == Some(true);
        // Only etcd knows a server that gossip has forgotten.
        let servers = quorum::count_servers(paths).max(quorum::without_own(paths, &own.config, &[]).servers);
        let quorum = Quorum { servers, is_needed };
        if !quorum.allows(self.urgency) {
            return Err(failed(format!("{node}: {}, and run the same command again", Obstacle::Quorum)));
        }
        if is_needed {
            log::warn!("{node}: etcd cannot spare this server, so the API of Kubernetes stops during its reboot");
        }

        let mut ledger = upgrade_state::ledger(paths).ledger;
        let attempt = ledger.begin(node, version, clock::unix_time());
        attempt.was_healthy = excused.iter().all(|name| name != node);
        // A machine that soaks the image reads this flag before it reboots.
        attempt.may_stop_etcd = is_needed;
        self.peers.share_with_all(&ledger);
        Ok(())
    }

    /// Returns the URL from which other nodes download the file. That is the URL of the command if it is plain http
    /// and needs no proxy. Otherwise this node serves the file. So a password never leaves this node, and the other
    /// nodes need no proxy.
    fn url(&self, upgrade: &UpgradeFile) -> Result<String, Failure> {
        let Peers { paths, own, .. } = self.peers;
        if let Some(url) = upgrade.source.shared_url().filter(|url| !is_proxied(paths, url)) {
            return Ok(url.to_owned());
        }
        let served = upgrade
            .file
            .try_clone()
            .and_then(|file| server::serve(file, own.address, &own.config.networking.interface));
        served.map_err(|error| {
            failed(format!("unable to serve the file to the other nodes: {}; is the unit wg0 up?", reason(&error)))
        })
    }

    /// Like [`Peers::ask`]. `meter` shows the progress while the node installs, and ends its line afterwards.
    fn ask(&self, node: &str, request: RemoteAction, meter: &mut Option<Meter>) -> Option<Report> {
        let report = self.peers.ask(node, request);
        match &report {
            Some(Report { transfer: Some(transfer), .. }) => {
                meter.get_or_insert_with(|| Meter::of(node)).show(*transfer)
            }
            Some(Report { phase: Phase::Installing, .. }) | None => {}
            Some(_) => *meter = None,
        }
        report
    }

    /// Upgrades this node. Its reboot ends this process.
    fn upgrade_own(&self, upgrade: &UpgradeFile, version: &Version) -> Result<(), Stop> {
        let Peers { paths, own, is_unattended, .. } = self.peers;
        let name = &own.name;
        let mut meter = Meter::of(name);
        install_image(paths, upgrade, self.peers.soaks(), &mut move |transfer| meter.show(transfer))?;

        let started = Instant::now();
        let announce = |drained| self.announce_reboot(version, started, drained);
        drain_and_reboot(paths, &own.config, *is_unattended, announce).map_err(|cause| Stop {
            failure: failed(format!("{name}: {cause}; correct that, and run the same command again to go on")),
            cause,
        })?;

        // Hold the rollout lock until the reboot, so that no second rollout begins.
        sleep(MAX_STOP_TIME);
        let minutes = MAX_STOP_TIME.as_secs() / 60;
        Err(failed(format!("{name}: it has not rebooted after {minutes} min; type: initctl reboot")).into())
    }

    /// Prints the outcome of this node's drain, which began at `started`, and the last line before its reboot.
    fn announce_reboot(&self, version: &Version, started: Instant, drained: Option<String>) -> base::Result<()> {
        let name = &self.peers.own.name;
        let drained = drained.map(|outcome| format!("{name}: {outcome} ({} s)", started.elapsed().as_secs()));
        let others = if self.peers.orders_soak { "" } else { " All other nodes are done." };
        let rest = if self.peers.is_unattended {
            String::new()
        } else {
            format!(
                ", which ends this command.{others} To see the result, type here in some minutes: node-agent status"
            )
        };
        let last = format!("{name}: {version} is installed; this machine restarts now{rest}");

        if let Some(line) = drained {
            print_line(&line)?;
        }
        print_line(&last)?;
        Ok(())
    }
}
