//! The rolling upgrade of all nodes: its requests and reports, the order of the nodes, and what stops it. The
//! coordinator is the node on which the command runs. Requests and reports are JSON in gossip queries.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lease;
use crate::upgrade::ledger::{Attempt, Ledger};
use crate::upgrade::manifest::Claim;
use crate::upgrade::progress::Transfer;
use crate::upgrade::soak::{Soak, Standing};
use crate::upgrade::window::OwnWindow;
use crate::upgrade::{Architecture, Baseline, UpgradeStatus, Version, harm, install_only};
use base::UnixTime;
use findings::{Finding, Findings, Kind, Severity};
use units::control::status::UnitStatus;

/// A request from the coordinator to another node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Request {
    /// The id of the rollout. A node takes part in one rollout at a time.
    pub run: String,
    pub act: RemoteAction,
    /// Whether no owner watches the result. The node then soaks the image, and removes it if the rollout does not boot
    /// it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unattended: bool,
    /// Whether the owner has asked for this unattended install, so that the node's window does not apply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignores_window: bool,
}

/// What the coordinator asks a node to do. The node always answers with a [`Report`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RemoteAction {
    /// Only sends the report.
    Report,
    /// Downloads the file at `url`, which must be an upgrade to `version`, then verifies and installs it.
    Install {
        /// The version.
        version: String,
        /// An http URL.
        url: String,
    },
    /// Drains and reboots the machine, if this rollout has installed an image on it.
    Restart,
    /// Merges this ledger into the node's. The report has only the result, the image, [`Report::has_channel`],
    /// [`Report::window`] and [`Report::is_busy`].
    Share(Ledger),
    /// Asks etcd. The report has only [`Report::is_needed_by_etcd`].
    CountEtcd,
    /// Passes a request to the register of the maintenance lease. The report has only [`Report::lease`].
    Lease(lease::Request),
}

/// The progress of a node in the current rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The node has no task in this rollout.
    #[default]
    Idle,
    /// The node downloads, verifies and installs the file.
    Installing,
    /// The image is installed: the next boot is its trial boot.
    Installed,
    /// The request has failed, for this reason.
    Refused(String),
    /// The node drains itself, and then reboots.
    Restarting,
}

/// How well a machine is suited to try a release first, because it would show a fault of the release. The best comes
/// first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Fitness {
    /// Its trials still expect what a failed release has broken there. If the new release has the same fault, no
    /// further machine is harmed.
    Harmed,
    #[default]
    Sound,
    /// One of its units fails.
    Ailing,
    /// It has an error.
    Broken,
}

impl Fitness {
    fn is_sound(&self) -> bool {
        *self == Fitness::Sound
    }
}

/// The state of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Report {
    /// The version of its running image; `None` if it is not a disk appliance.
    pub version: Option<String>,
    /// The architecture of that image.
    #[serde(rename = "arch", skip_serializing_if = "Architecture::is_default")]
    pub architecture: Architecture,
    /// Whether its image is on trial, or has just booted and has no status yet.
    pub on_trial: bool,
    /// The version that it has rolled back from, and why.
    #[serde(rename = "given_up")]
    pub rolled_back: Option<(String, String)>,
    /// The state of its last unattended upgrade, until that is over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub soak: Option<Standing>,
    /// Why it is not healthy.
    #[serde(rename = "wrong")]
    pub problem: Option<String>,
    #[serde(skip_serializing_if = "Fitness::is_sound")]
    pub fitness: Fitness,
    /// A digest of the names of the owner's units that its image is tested with; `None` if there are none.
    #[serde(rename = "units", skip_serializing_if = "Option::is_none")]
    pub tested_units: Option<u32>,
    /// The living members that it has no path to, if that is all of its problem.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
    /// Whether Kubernetes does not work on it.
    #[serde(rename = "down", skip_serializing_if = "std::ops::Not::not")]
    pub is_kubernetes_down: bool,
    /// Whether its image is marked good, although its pods have not run with it yet. `problem` is then set, too.
    #[serde(rename = "unproven", skip_serializing_if = "std::ops::Not::not")]
    pub is_unproven: bool,
    /// Whether it installs an image or drains itself for another rollout, or tries a cluster.yaml.
    #[serde(rename = "busy", skip_serializing_if = "std::ops::Not::not")]
    pub is_busy: bool,
    /// Whether etcd would lose its quorum without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_needed_by_etcd: Option<bool>,
    /// Its answer about the maintenance lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<lease::Answer>,
    /// Its ledger.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ledger: Option<Ledger>,
    /// Whether it is a machine that can keep the releases of a channel.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_channel: bool,
    /// When it may begin an upgrade by itself. Versions up to 0.4.0 do not tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<OwnWindow>,
    /// Its name in Kubernetes, if k3s runs there.
    pub kubernetes: Option<String>,
    /// Whether that k3s is a server.
    pub is_server: bool,
    /// The PodDisruptionBudgets that never allow an eviction, if it is a healthy server and has read them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strict_budgets: Option<Vec<String>>,
    /// Whether it drains itself before its reboot. Only 0.1.0b does not.
    pub drains_itself: bool,
    /// The outcome of that drain, while the phase is [`Phase::Restarting`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drained: Option<String>,
    /// Whether the node is the coordinator of a running rollout.
    #[serde(rename = "commands")]
    pub is_coordinator: bool,
    /// Its progress in the rollout that the request names.
    pub phase: Phase,
    /// How far it is with the file, while the phase is [`Phase::Installing`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transfer: Option<Transfer>,
}

/// What the state of a node means for the rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The step is done.
    Done,
    /// It is not done yet, for this reason.
    Wait(String),
    /// It fails, for this reason.
    Stop(String),
}

/// Raises a missing tunnel to an error. Normally it leaves a node healthy, since it may be the peer's fault. In a
/// rollout it may be the fault of the new image.
fn as_in_a_rollout(finding: Finding) -> Finding {
    if finding.kind == Kind::Tunnel { finding.with_severity(Severity::Error) } else { finding }
}

/// Whether the unit `name` has settled, and has no finding.
fn unit_works(name: &str, units: &[UnitStatus], findings: &Findings) -> bool {
    let has_failed = findings.iter().any(|finding| finding.kind == Kind::Unit && finding.key == name);
    !has_failed && units.iter().any(|unit| unit.name == name && unit.settled())
}

impl Report {
    /// Sets the health. `lack_of_proof` is the problem of an image that is marked good, and has run no pods yet.
    pub fn judge(&mut self, findings: &Findings, lack_of_proof: Option<String>) {
        let findings = Findings::from_iter(findings.iter().cloned().map(as_in_a_rollout));

        self.is_unproven = lack_of_proof.is_some();
        self.problem = findings.problem().or(lack_of_proof);
        let has_k3s_error = findings.errors().any(|error| error.kind == Kind::K3s);
        let is_only_unproven = self.is_unproven && findings.errors().next().is_none();
        self.is_kubernetes_down = has_k3s_error || is_only_unproven;

        // The harm is checked first, since it may also be an error.
        self.fitness = if findings.iter().any(harm::is_finding) {
            Fitness::Harmed
        } else if self.problem.is_some() {
            Fitness::Broken
        } else if findings.iter().any(|finding| finding.kind == Kind::Unit) {
            Fitness::Ailing
        } else {
            Fitness::Sound
        };
    }

    /// Adds the digest of the owner's units that the `baseline` of the running image expects. Call it after
    /// [`Report::add_soak`]. If one of the units does not run after the soak, no digest is added.
    pub fn add_tested_units(&mut self, baseline: &Baseline, units: &[UnitStatus], findings: &Findings) {
        let names = baseline.tested_units();
        if names.is_empty() {
            return;
        }

        let is_soaking = self.on_trial || self.soak.is_some();
        if is_soaking || names.iter().all(|name| unit_works(name, units, findings)) {
            self.tested_units = Some(base::text::hash(names.join(" ").into_bytes()) as u32);
        }
    }

    /// Whether the machine shows that its image works: no trial or soak is open, and the machine has no error.
    pub(crate) fn vouches(&self) -> bool {
        !self.on_trial && self.soak.is_none() && self.problem.is_none()
    }

    /// Sets the version of the running image, and the fields that follow from its status.
    pub fn running(&mut self, version: &Version, status: Option<UpgradeStatus>) {
        self.version = Some(version.to_string());
        self.on_trial = matches!(status, None | Some(UpgradeStatus::OnTrial));
        if let Some(UpgradeStatus::RolledBack(other, why) | UpgradeStatus::Skipped(other, why)) = status {
            self.rolled_back = Some((other, why));
        }
    }

    /// Adds the last unattended upgrade, after [`Report::running`]. `length` is `upgrade.soak`.
    pub fn add_soak(&mut self, soak: &Soak, running: &Version, length: Duration, now: UnixTime) {
        self.soak = if self.on_trial { None } else { soak.standing(running, length, now) };
        // Hides a rollback after which the machine tries once more, since a keeper bars every version that it finds in
        // `rolled_back`.
        self.rolled_back.take_if(|(version, _)| soak.is_excused() && *version == soak.version.to_string());
    }

    /// The report as it is sent to a keeper. A soak is reported as a trial, because a keeper of 0.2.0 knows no soak,
    /// but waits for a trial.
    #[must_use]
    pub fn with_soak_as_trial(self) -> Report {
        let soak_counts_as_trial = self.soak.as_ref().is_some_and(|it| !matches!(it, Standing::Retry(_)));
        Report { on_trial: self.on_trial || soak_counts_as_trial, ..self }
    }

    /// Undoes [`Report::with_soak_as_trial`].
    #[must_use]
    pub fn without_soak_as_trial(self) -> Report {
        Report { on_trial: self.on_trial && self.soak.is_none(), ..self }
    }

    /// The report without a problem that is only about the nodes in `without`.
    pub fn excused(&self, without: &[String]) -> Report {
        let is_excused = !self.unreachable.is_empty() && self.unreachable.iter().all(|name| without.contains(name));
        if is_excused { Report { problem: None, ..self.clone() } } else { self.clone() }
    }

    /// Whether the node has installed the new image.
    pub fn installed(&self) -> Progress {
        match &self.phase {
            Phase::Installed => Progress::Done,
            Phase::Installing => Progress::Wait("it is still downloading or writing the file".to_owned()),
            Phase::Refused(why) => Progress::Stop(why.clone()),
            Phase::Idle | Phase::Restarting => {
                Progress::Stop("its unit node-agent ended meanwhile, and the image was not installed".to_owned())
            }
        }
    }

    /// Whether the node has rebooted into the image `version`, and is healthy.
    pub fn is_back(&self, version: &str) -> Progress {
        if let Phase::Refused(why) = &self.phase {
            return Progress::Stop(why.clone());
        }
        if self.version.as_deref() == Some(version) {
            return self.blocker().map_or(Progress::Done, Progress::Wait);
        }
        if self.soak.as_ref().and_then(Standing::excused).is_some_and(|other| other.to_string() == version) {
            return Progress::Stop("it has rolled back".to_owned());
        }
        match &self.rolled_back {
            Some((other, why)) if other == version => {
                Progress::Stop(format!("it has rolled back: the new image failed its trial boots; {why}"))
            }
            _ => Progress::Wait("it has not booted the new image yet".to_owned()),
        }
    }

    /// If the machine runs a later version than its file has, reports the file's version. The plan then skips it.
    fn cap_version(&mut self, files: &[Claim]) {
        let running = self.version.as_ref().and_then(|text| text.parse::<Version>().ok());
        if let Some(file) = files.iter().find(|file| file.architecture == self.architecture)
            && running.is_some_and(|running| running > file.version)
        {
            self.version = Some(file.version.to_string());
        }
    }

    /// Removes the problem from the report, so that the machine may take a release, which may be its fix. Its fitness
    /// still keeps it from testing a release for the others.
    pub(crate) fn overlook_errors(&mut self) {
        if self.problem.take().is_some() {
            self.is_kubernetes_down = true;
            if self.fitness != Fitness::Harmed {
                self.fitness = Fitness::Broken;
            }
        }
    }

    /// Why a rollout must not reboot this node: its pods would not be evicted first.
    pub(crate) fn drain_obstacle(&self) -> Option<&'static str> {
        let cause = "it is too old to drain itself; drain it with kubectl, and type 'node-agent upgrade FILE' there";
        (self.kubernetes.is_some() && !self.drains_itself).then_some(cause)
    }

    /// The problem of this node that forbids a reboot of any other one; `None` if it is healthy.
    pub(crate) fn blocker(&self) -> Option<String> {
        if let Some(problem) = &self.problem {
            Some(problem.clone())
        } else if self.on_trial {
            Some("it is in a trial boot, and its checks have not passed yet".to_owned())
        } else if self.is_busy {
            Some("it is busy with another upgrade, or with cluster.yaml".to_owned())
        } else {
            None
        }
    }
}

/// A member of the cluster, as the coordinator sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// It has answered.
    Report(Box<Report>),
    /// Gossip shows it as alive, but it does not answer.
    Silent,
    /// Gossip shows it in this other state.
    Away(&'static str),
    /// It has no valid record: it is no node of the cluster.
    Stranger,
}

impl MemberState {
    /// A member that is off, and that gossip no longer lists.
    pub const FORGOTTEN: MemberState = MemberState::Away("missing");

    /// Whether it runs the image of `file`, and shows that the image works. A machine with a failing unit does not
    /// count, since that unit could hide a fault of the image.
    fn has_soaked(&self, file: &Claim) -> bool {
        let MemberState::Report(report) = self else { return false };
        let is_alike = report.architecture == file.architecture && report.version == Some(file.version.to_string());
        is_alike && report.vouches() && report.fitness != Fitness::Ailing
    }

    /// Whether it answers as a server of k3s on which Kubernetes does not work.
    pub(crate) fn is_down_server(&self) -> bool {
        matches!(self, MemberState::Report(report) if report.is_server && report.is_kubernetes_down)
    }
}

/// Why a rollout does not begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// The cause, and what to do.
    pub text: String,
    /// Whether it may disappear by itself.
    pub is_transient: bool,
}

/// A node that takes part in a rollout.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub name: String,
    /// The index of the file for its architecture.
    pub file: usize,
}

/// The nodes of a rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The other nodes that get a new image, in this order.
    pub others: Vec<Target>,
    /// The coordinator, if it gets one, too, after them.
    pub own: Option<Target>,
    /// `others` and `own` together, in the order for an unattended rollout from a channel. Such a rollout continues
    /// after the reboot of its coordinator.
    pub order: Vec<Target>,
    /// The nodes that have theirs already.
    pub done: Vec<Target>,
    /// The members that do not get it, each with the reason.
    pub left_out: Vec<(String, String)>,
    /// The PodDisruptionBudgets at which a drain will stop, as a server has reported them. `None` if the rollout
    /// drains a node, and no server has reported.
    pub strict_budgets: Option<Vec<String>>,
}

/// A machine that lacks its image.
struct Candidate {
    target: Target,
    is_agent: bool,
    /// Whether it runs no pods.
    is_idle: bool,
    fitness: Fitness,
    running: Option<Version>,
}

/// A member other than `own` that coordinates a rollout.
fn other_coordinator<'a>(own: &str, members: &'a [(String, MemberState)]) -> Option<&'a String> {
    let coordinates = |state: &MemberState| matches!(state, MemberState::Report(report) if report.is_coordinator);
    members.iter().find(|(name, state)| name != own && coordinates(state)).map(|(name, _)| name)
}

/// The order for an unattended rollout from a channel. `tested` has the indices of the files with which pods have run,
/// and the machines that are `done` have their file already.
///
/// No owner watches, so each untested file goes first to the machine that can best show a fault. An agent is preferred,
/// because a failure costs least there.
fn channel_order(mut waiting: Vec<Candidate>, mut tested: BTreeSet<usize>, done: &[Target]) -> Vec<Target> {
    // Once a machine has a file, only a machine with pods and without harm can add to its test.
    let adds_nothing = |it: &Candidate| {
        (it.fitness == Fitness::Harmed || it.is_idle) && done.iter().any(|done| done.file == it.target.file)
    };

    let mut by_fitness = Vec::from_iter(waiting.iter().filter(|it| it.fitness != Fitness::Broken && !adds_nothing(it)));
    by_fitness.sort_by_key(|it| (it.fitness, it.is_idle, !it.is_agent));

    // The first machine for each untested file tests that file.
    let mut order = Vec::new();
    for candidate in by_fitness {
        if tested.insert(candidate.target.file) {
            order.push(candidate.target.clone());
        }
    }

    // Harmed machines go last: they fail any release, and would keep a tested one from the others. Otherwise the oldest
    // image goes first, so that a window which is too short for all does not always close before the same machine.
    waiting.retain(|it| !order.contains(&it.target));
    waiting.sort_by_cached_key(|it| (it.fitness == Fitness::Harmed, it.running.clone(), it.is_agent, it.fitness));
    order.extend(waiting.into_iter().map(|it| it.target));
    order
}

impl Plan {
    /// Makes the plan for an upgrade with `files` from the node `own`. The nodes in `without` do not count.
    ///
    /// # Errors
    /// The first reason not to reboot any node now.
    pub fn new(
        own: &str,
        members: &[(String, MemberState)],
        files: &[Claim],
        without: &[String],
    ) -> Result<Plan, Obstacle> {
        let permanent = |text: String| Obstacle { text, is_transient: false };
        let mut architectures = BTreeSet::new();
        for Claim { architecture, .. } in files {
            if !architectures.insert(architecture) {
                return Err(permanent(format!("two files are for {architecture}; name one for each architecture")));
            }
        }
        if let Some(name) = without.iter().find(|name| !members.iter().any(|(member, _)| member == *name)) {
            return Err(permanent(format!("--without {name}: there is no such node; 'node-agent peers' shows all")));
        }

        if let Some(name) = other_coordinator(own, members) {
            return Err(permanent(format!(
                "{name} upgrades all nodes already; wait until that command has ended there"
            )));
        }

        let mut plan = Plan::default();
        let mut waiting = Vec::new();
        let mut tested = BTreeSet::new();
        let mut lacks_file = None;
        let mut drains_any = false;

        for (name, state) in members {
            let advice = format!("; correct that, or leave it out by '--without {name}'");
            let transient = |cause: &str| Obstacle { text: format!("{name}: {cause}{advice}"), is_transient: true };
            if without.contains(name) {
                plan.left_out.push((name.clone(), "left out by --without".to_owned()));
                continue;
            }

            let report = match state {
                MemberState::Report(report) => report,
                MemberState::Silent => {
                    return Err(transient("it does not answer: its unit node-agent is not up, or older than this one"));
                }
                MemberState::Away(state) => return Err(transient(&format!("gossip shows it as {state}"))),
                MemberState::Stranger => {
                    plan.left_out.push((name.clone(), "no node of this cluster".to_owned()));
                    continue;
                }
            };

            if plan.strict_budgets.is_none() {
                plan.strict_budgets.clone_from(&report.strict_budgets);
            }
            let Some(running) = &report.version else {
                plan.left_out.push((name.clone(), "it does not boot from such a disk; replace its image".to_owned()));
                continue;
            };
            if let Some(cause) = report.excused(without).blocker() {
                return Err(transient(&cause));
            }

            let own_file = files.iter().enumerate().find(|(_, it)| it.architecture == report.architecture);
            let Some((file, Claim { version, .. })) = own_file else {
                let why = format!("it is {0}, and no file is; name the file for {0}, too", report.architecture);
                // Kubernetes does not support a kubelet that is newer than the servers.
                if report.is_server {
                    return Err(permanent(format!(
                        "{name}, a k3s server: {why}, or leave it out by '--without {name}'"
                    )));
                }
                lacks_file.get_or_insert_with(|| format!("{name}: {why}"));
                plan.left_out.push((name.clone(), why));
                continue;
            };

            let target = Target { name: name.clone(), file };
            let runs_pods = report.kubernetes.is_some() && !report.is_kubernetes_down;
            if *running == version.to_string() {
                if runs_pods {
                    tested.insert(file);
                }
                plan.done.push(target);
                continue;
            }

            if let Some(cause) = report.drain_obstacle() {
                return Err(permanent(format!("{name}: {cause}, or leave it out by '--without {name}'")));
            }
            drains_any |= report.kubernetes.is_some();
            waiting.push(Candidate {
                target,
                is_agent: !report.is_server,
                is_idle: !runs_pods,
                fitness: report.fitness,
                running: running.parse().ok(),
            });
        }

        if !drains_any {
            plan.strict_budgets = Some(Vec::new());
        }

        // Servers go first, because Kubernetes does not support a kubelet that is newer than the servers.
        waiting.sort_by_cached_key(|it| (it.is_agent, it.is_idle, it.target.name == own, it.target.name.clone()));
        let targets = || waiting.iter().map(|it| &it.target);
        plan.others = targets().filter(|target| target.name != own).cloned().collect();
        plan.own = targets().find(|target| target.name == own).cloned();
        plan.order = channel_order(waiting, tested, &plan.done);

        if plan.others.is_empty() && plan.done.is_empty() && plan.own.is_none() {
            return Err(permanent(
                lacks_file.unwrap_or("no node boots from a disk of images/appliance/build".to_owned()),
            ));
        }
        Ok(plan)
    }

    /// Like [`Plan::new`], for an owner who wants the channel's release now. It leaves out the members that gossip does
    /// not show as alive, and takes the others whatever errors they have. Also returns the names of both kinds.
    ///
    /// A rollout with any `without` may cost etcd its quorum. So `without` must then name each member that may be a
    /// server which is down: such a member is not excused automatically.
    ///
    /// # Errors
    /// The first reason not to reboot any node now.
    pub fn insisting(
        own: &str,
        members: &[(String, MemberState)],
        files: &[Claim],
        without: &[String],
    ) -> Result<(Plan, Vec<String>), Obstacle> {
        let mut excused = without.to_vec();
        let mut away = Vec::new();
        let mut present = Vec::new();
        for (name, state) in members {
            let mut state = state.clone();
            if let MemberState::Report(report) = &mut state {
                report.cap_version(files);
            }

            let has_release = |it: &Report| files.iter().any(|file| it.version == Some(file.version.to_string()));
            let may_be_down_server = state.is_down_server() || matches!(state, MemberState::Away(_));
            match &mut state {
                _ if without.contains(name) => {}
                _ if may_be_down_server && !without.is_empty() => {}
                // Its error is not excused, since this very release may be the cause.
                MemberState::Report(report) if report.is_unproven && has_release(report) => {}
                MemberState::Away(word) => {
                    away.push((name.clone(), format!("gossip shows it as {word}")));
                    excused.push(name.clone());
                    continue;
                }
                MemberState::Report(report) if report.problem.is_some() => {
                    report.overlook_errors();
                    excused.push(name.clone());
                }
                _ => {}
            }
            present.push((name.clone(), state));
        }

        // A rival coordinator is a transient obstacle here: a keeper counts as a coordinator for the few seconds of
        // each survey.
        let has_rival = other_coordinator(own, &present).is_some();
        let mut plan = Plan::new(own, &present, files, without)
            .map_err(|obstacle| Obstacle { is_transient: obstacle.is_transient || has_rival, ..obstacle })?;
        plan.left_out.extend(away);

        // A server that is down goes first: etcd can spare it, and the release may be its fix.
        let is_down = |target: &Target| members.iter().any(|(name, it)| *name == target.name && it.is_down_server());
        plan.others.sort_by_key(|target| !is_down(target));
        Ok((plan, excused))
    }

    /// The part of the plan that concerns the machine `name`.
    ///
    /// # Errors
    /// Why that machine cannot take the release.
    pub fn only(mut self, name: &str) -> Result<Plan, Obstacle> {
        let refusal = |why: &str| Obstacle { text: format!("--only {name}: {why}"), is_transient: false };
        if let Some((_, why)) = self.left_out.iter().find(|(other, _)| other == name) {
            return Err(refusal(&format!("{why}; type the command again when it can take the release")));
        }

        for targets in [&mut self.others, &mut self.order, &mut self.done] {
            targets.retain(|target| target.name == name);
        }
        self.own.take_if(|target| target.name != name);
        self.left_out.clear();
        if self.order.is_empty() && self.done.is_empty() {
            return Err(refusal("there is no such node; 'node-agent peers' shows all"));
        }
        Ok(self)
    }

    /// The warning about this plan of `--now`, with the safer command. With `--only` the plan risks one machine, which
    /// gets a warning only if another has tried the release already.
    pub fn doubt(
        &self,
        members: &[(String, MemberState)],
        files: &[Claim],
        ledger: &Ledger,
        is_only: bool,
    ) -> Option<String> {
        if let Some(blocked) = self.needed(files).find(|file| ledger.bars(&file.version)) {
            return Some(format!("a machine has left {}; publish a corrected release", blocked.version));
        }

        let version = &self.untried(members, files)?.version;
        let first = &self.order.first()?.name;
        let other = ledger.open_attempt().filter(|attempt| attempt.version == *version && attempt.node != *first);

        match other {
            Some(Attempt { node, .. }) => {
                Some(format!("no machine has soaked {version}, and it has not passed on {node}; wait for that result"))
            }
            None if is_only => None,
            None => Some(format!(
                "no machine has soaked {version}, and none rolls back by itself after its trial boot; to soak it on one \
                 machine first, type '{}'",
                install_only(first)
            )),
        }
    }

    /// A file of the plan that none of the `members` has soaked.
    fn untried<'a>(&self, members: &[(String, MemberState)], files: &'a [Claim]) -> Option<&'a Claim> {
        self.needed(files).find(|file| !members.iter().any(|(_, state)| state.has_soaked(file)))
    }

    /// Those of the `files` that the plan installs.
    fn needed<'a>(&self, files: &'a [Claim]) -> impl Iterator<Item = &'a Claim> {
        self.order.iter().filter_map(|target| files.get(target.file))
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Claim, Duration, Fitness, MemberState, Phase, Plan, Progress, RemoteAction, Report, Request, Standing,
    };
    use crate::upgrade::UpgradeStatus;
    use crate::upgrade::ledger::Ledger;
    use base::UnixTime;

    /// A healthy node with the image `version`.
    fn node(version: &str) -> Report {
        Report { version: Some(version.to_owned()), drains_itself: true, ..Report::default() }
    }

    fn members(all: &[(&str, Report)]) -> Vec<(String, MemberState)> {
        let of = |(name, report): &(&str, Report)| ((*name).to_owned(), MemberState::Report(Box::new(report.clone())));
        all.iter().map(of).collect()
    }

    fn names(plan: &Plan) -> Vec<&str> {
        plan.others.iter().map(|target| target.name.as_str()).collect()
    }

    fn file(architecture: &str, version: &str) -> Claim {
        Claim { architecture: architecture.into(), version: version.parse().unwrap() }
    }

    /// One upgrade to version 2.
    fn two() -> [Claim; 1] {
        [file("x86_64", "2")]
    }

    #[test]
    fn budgets_are_known_only_if_a_server_has_read_them() {
        let strict = Some(vec!["d/web".to_owned()]);
        let none = Some(Vec::new());
        for (read, version, expected) in
            [(&strict, "1", &strict), (&none, "1", &none), (&None, "1", &None), (&None, "2", &none)]
        {
            // The server is no machine.
            let server = Report { strict_budgets: read.clone(), ..Report::default() };
            let agent = Report { kubernetes: Some("b".to_owned()), ..node(version) };
            let plan = Plan::new("b", &members(&[("a", server), ("b", agent)]), &two(), &[]).unwrap();
            assert_eq!(&plan.strict_budgets, expected);
        }
    }

    #[test]
    fn each_node_gets_the_file_for_its_architecture() {
        let arm = |version| Report { architecture: "aarch64".into(), ..node(version) };
        let all = members(&[("a", node("1")), ("b", node("1")), ("p", arm("1")), ("q", arm("3")), ("r", arm("2"))]);
        let plan = Plan::new("p", &all, &[file("aarch64", "3"), file("x86_64", "2")], &[]).unwrap();
        let files: Vec<_> = plan.others.iter().chain(&plan.own).map(|it| (it.name.as_str(), it.file)).collect();
        assert_eq!(files, [("a", 1), ("b", 1), ("r", 0), ("p", 0)]);
        assert_eq!(plan.done.len(), 1);
        assert_eq!(plan.left_out.len(), 0);

        let why = "it is arm64, and no file is; name the file for arm64, too";
        let plan = Plan::new("p", &all, &two(), &[]).unwrap();
        assert_eq!(names(&plan), vec!["a", "b"]);
        assert_eq!(&plan.own, &None);
        assert_eq!(plan.left_out, ["p", "q", "r"].map(|name| (name.to_owned(), why.to_owned())));

        let refusal = |all: &[_], files: &[_]| Plan::new("p", all, files, &[]).unwrap_err().text;
        assert_eq!(refusal(&all[2..], &two()), format!("p: {why}"));
        let twice = [file("x86_64", "2"), file("aarch64", "2"), file("x86_64", "3")];
        assert_eq!(refusal(&all, &twice), "two files are for amd64; name one for each architecture");

        let all = members(&[("a", node("1")), ("p", Report { is_server: true, ..arm("1") })]);
        assert_eq!(refusal(&all, &two()), format!("p, a k3s server: {why}, or leave it out by '--without p'"));
        assert_eq!(names(&Plan::new("p", &all, &two(), &["p".to_owned()]).unwrap()), ["a"]);

        // No machine reboots while one without a file is not healthy.
        let all = members(&[("a", node("1")), ("p", Report { on_trial: true, ..arm("1") })]);
        let message = refusal(&all, &two());
        assert!(message.starts_with("p: it is in a trial boot"), "{message:?}");
    }

    #[test]
    fn servers_are_first_and_the_node_of_the_command_is_last() {
        let server = |name: &str| Report { kubernetes: Some(name.to_owned()), is_server: true, ..node("1") };
        let agent = Report { kubernetes: Some("a".to_owned()), ..node("1") };
        let mut all = members(&[
            ("a", agent),
            ("e", server("e")),
            ("c", server("c")),
            ("d", server("d")),
            ("b", node("2")),
            ("box", Report::default()),
        ]);
        all.push(("printer".to_owned(), MemberState::Stranger));

        let plan = Plan::new("c", &all, &two(), &[]).unwrap();
        assert_eq!(names(&plan), vec!["d", "e", "a"]);
        assert!(plan.own.is_some());

        // A channel begins with an agent, unless a node runs pods with the image already.
        let order = |plan: &Plan| Vec::from_iter(plan.order.iter().map(|target| target.name.clone()));
        assert_eq!(order(&plan), ["a", "d", "e", "c"]);
        let tested = [all.clone(), members(&[("f", Report { version: Some("2".to_owned()), ..server("f") })])].concat();
        assert_eq!(order(&Plan::new("c", &tested, &two(), &[]).unwrap()), ["d", "e", "c", "a"]);

        assert_eq!(plan.done.len(), 1);
        assert_eq!(plan.done[0].name.as_str(), "b");
        let left_out: Vec<&str> = plan.left_out.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(left_out, ["box", "printer"]);

        let old = members(&[("b", node("1")), ("e", Report { drains_itself: false, ..server("e") })]);
        let error = Plan::new("b", &old, &two(), &[]).unwrap_err();
        assert!(error.text.starts_with("e: it is too old to drain itself"), "{error:?}");
        assert_eq!(Plan::new("b", &old, &two(), &["e".to_owned()]).unwrap().order.len(), 1);

        // A node that is not a disk appliance can be the coordinator.
        assert_eq!(Plan::new("box", &all, &two(), &[]).unwrap().own, None);
        // All nodes have the new version.
        let plan = Plan::new("b", &members(&[("b", node("2")), ("a", node("2"))]), &two(), &[]).unwrap();
        assert_eq!(plan.others.len(), 0);
        assert_eq!(plan.own, None);
        assert_eq!(plan.done.len(), 2);
        assert!(Plan::new("box", &members(&[("box", Report::default())]), &two(), &[]).is_err());
    }

    #[test]
    fn a_channel_begins_with_the_machine_that_can_best_show_harm() {
        let order = |version_of_e| {
            let with = |fitness| Report { fitness, ..node("1") };
            let all = members(&[
                ("a", Report { is_server: true, ..with(Fitness::Broken) }),
                ("b", with(Fitness::Ailing)),
                ("c", with(Fitness::Sound)),
                ("d", with(Fitness::Harmed)),
                ("e", node(version_of_e)),
            ]);
            let plan = Plan::new("c", &all, &two(), &[]).unwrap();
            String::from_iter(plan.order.into_iter().map(|target| target.name))
        };

        assert_eq!(order("1"), "daecb");
        assert_eq!(order("2"), "acbd");
    }

    #[test]
    fn after_the_first_machine_the_oldest_image_goes_next() {
        for kubernetes in [None, Some("name".to_owned())] {
            let order = |versions: [&str; 3]| {
                let [a, b, c] = versions.map(|version| Report { kubernetes: kubernetes.clone(), ..node(version) });
                let all = members(&[("a", a), ("b", b), ("c", c)]);
                let plan = Plan::new("c", &all, &[file("x86_64", "11")], &[]).unwrap();
                String::from_iter(plan.order.into_iter().map(|target| target.name))
            };

            assert_eq!(order(["10", "10", "9"]), "acb");
            assert_eq!(order(["11", "10", "9"]), "cb");
        }
    }

    #[test]
    fn a_plan_for_one_machine_has_no_other() {
        let mut all = members(&[("a", node("1")), ("b", node("1")), ("c", node("2"))]);
        all.push(("d".to_owned(), MemberState::Away("failed")));
        let only = |name| Plan::insisting("a", &all, &two(), &[]).unwrap().0.only(name);
        let upgraded = |name| only(name).map(|plan| (names(&plan).concat(), plan.own.is_some())).unwrap();

        assert_eq!(["a", "b", "c"].map(upgraded), [("".into(), true), ("b".into(), false), ("".into(), false)]);
        let message = only("d").unwrap_err().text;
        assert!(message.starts_with("--only d: gossip shows it as failed"), "{message:?}");
        let message = only("e").unwrap_err().text;
        assert!(message.starts_with("--only e: there is no such node"), "{message:?}");
    }

    #[test]
    fn a_release_is_untried_until_a_machine_without_an_error_has_soaked_it() {
        let is_untried = |other: Report| {
            let all = members(&[("a", node("1")), ("b", other)]);
            Plan::insisting("a", &all, &two(), &[]).unwrap().0.untried(&all, &two()).is_some()
        };

        assert!(is_untried(node("1")));
        assert!(is_untried(Report { soak: Some(Standing::Soaking(Duration::ZERO)), ..node("2") }));
        assert!(is_untried(Report { problem: Some("no disk".to_owned()), ..node("2") }));
        assert!(is_untried(Report { fitness: super::Fitness::Ailing, ..node("2") }));
        assert!(!is_untried(node("2")));
    }

    #[test]
    fn a_blocked_release_gets_a_warning_although_another_machine_runs_it() {
        let all = members(&[("a", node("1")), ("b", node("2"))]);
        let plan = Plan::insisting("a", &all, &two(), &[]).unwrap().0;
        let [Claim { version, .. }] = two();
        let mut ledger = Ledger::default();
        ledger.bar(version);

        let warning = plan.doubt(&all, &two(), &ledger, false);

        assert_eq!(warning.as_deref(), Some("a machine has left 2; publish a corrected release"));
    }

    #[test]
    fn a_plan_for_one_machine_warns_only_if_the_release_was_tried_elsewhere() {
        let all = members(&[("a", node("1")), ("b", node("1"))]);
        let plan = Plan::insisting("a", &all, &two(), &[]).unwrap().0;
        let warns = |ledger: &Ledger| [false, true].map(|is_only| plan.doubt(&all, &two(), ledger, is_only).is_some());
        let [Claim { version, .. }] = two();

        let mut ledger = Ledger::default();
        assert_eq!(warns(&ledger), [true, false]);

        ledger.begin("a", &version, UnixTime::EPOCH);
        assert_eq!(warns(&ledger), [true, true]);

        let mut ledger = Ledger::default();
        ledger.bar(version);
        assert_eq!(warns(&ledger), [true, true]);
    }

    #[test]
    fn no_node_restarts_while_another_one_is_away() {
        let refused = |state: MemberState, without: &[String]| {
            let mut all = members(&[("a", node("1")), ("b", node("1"))]);
            all.push(("c".to_owned(), state));
            Plan::new("a", &all, &two(), without).map(|plan| plan.others.len()).map_err(|obstacle| obstacle.text)
        };
        let advice = "; correct that, or leave it out by '--without c'";
        let report = |report| MemberState::Report(Box::new(report));

        for (state, cause) in [
            (MemberState::Silent, "c: it does not answer: its unit node-agent is not up, or older than this one"),
            (MemberState::Away("failed"), "c: gossip shows it as failed"),
            (report(Report { problem: Some("no tunnel".to_owned()), ..node("2") }), "c: no tunnel"),
            (
                report(Report { on_trial: true, ..node("2") }),
                "c: it is in a trial boot, and its checks have not passed yet",
            ),
        ] {
            assert_eq!(refused(state.clone(), &[]), Err(format!("{cause}{advice}")));
            assert_eq!(refused(state, &["c".to_owned()]), Ok(1));
        }

        let second = report(Report { is_coordinator: true, ..node("1") });
        let text = "c upgrades all nodes already; wait until that command has ended there";
        assert_eq!(refused(second.clone(), &[]), Err(text.to_owned()));
        assert_eq!(refused(second, &["c".to_owned()]), Err(text.to_owned()));
        assert!(refused(MemberState::Stranger, &["d".to_owned()]).is_err_and(|text| text.starts_with("--without d: ")));
    }

    #[test]
    fn an_owner_who_insists_is_stopped_only_by_a_change_that_is_under_way() {
        let insist = |report: Report| {
            let mut all = members(&[("a", node("1")), ("b", report)]);
            all.push(("c".to_owned(), MemberState::Away("failed")));
            Plan::insisting("a", &all, &two(), &[])
        };

        let (plan, excused) = insist(Report { problem: Some("no disk".to_owned()), ..node("1") }).unwrap();
        assert_eq!(names(&plan), vec!["b"]);
        assert!(plan.own.is_some());
        assert_eq!(plan.left_out.len(), 1);
        assert_eq!(excused, ["b", "c"]);
        assert!(insist(Report { on_trial: true, ..node("2") }).is_err());

        let unproven = |version| Report { is_unproven: true, problem: Some("no pod".to_owned()), ..node(version) };
        assert!(insist(unproven("2")).is_err());
        assert_eq!(insist(unproven("1")).err(), None);
        assert_eq!(insist(node("5")).unwrap().0.done.len(), 1, "a machine that is ahead stays as it is");
    }

    #[test]
    fn an_owner_who_risks_the_quorum_names_every_server_that_may_be_down() {
        let problem = Some("not Ready".to_owned());
        let down = Report { is_server: true, is_kubernetes_down: true, problem, ..node("1") };
        let mut all = members(&[("a", node("1")), ("b", Report { is_server: true, ..node("1") }), ("c", down)]);
        all.extend(["d", "e"].map(|name| (name.to_owned(), MemberState::FORGOTTEN)));
        let insist =
            |without: &str| Plan::insisting("a", &all, &two(), &Vec::from_iter(without.chars().map(String::from)));

        assert_eq!(names(&insist("").unwrap().0), ["c", "b"]);
        assert_eq!(["cd", "de", "cde"].map(|without| insist(without).is_ok()), [false, false, true]);
    }

    #[test]
    fn a_missing_path_to_a_node_that_is_left_out_stops_nothing() {
        let cut_off = |names: &[&str]| Report {
            problem: Some("no path".to_owned()),
            unreachable: names.iter().map(|name| (*name).to_owned()).collect(),
            ..node("1")
        };
        let plan = |first: Report, without: &[String]| {
            let all = members(&[("a", first), ("b", cut_off(&["c"])), ("c", cut_off(&["a", "b"]))]);
            Plan::new("a", &all, &two(), without).map(|plan| plan.others.len()).ok()
        };
        let without = ["c".to_owned()];

        assert_eq!(plan(cut_off(&["c"]), &without), Some(1));
        assert_eq!(plan(cut_off(&["c"]), &[]), None);
        assert_eq!(plan(cut_off(&["b", "c"]), &without), None);
        assert_eq!(plan(cut_off(&[]), &without), None);
        assert_eq!(cut_off(&["c"]).excused(&without).is_back("1"), Progress::Done);
    }

    #[test]
    fn a_report_shows_the_progress_of_the_install_and_of_the_reboot() {
        let at = |phase: Phase| Report { phase, ..node("1") };
        assert_eq!(at(Phase::Installed).installed(), Progress::Done);
        let progress = at(Phase::Installing).installed();
        assert!(matches!(progress, Progress::Wait(_)), "{progress:?}");
        let progress = at(Phase::Idle).installed();
        assert!(matches!(progress, Progress::Stop(_)), "{progress:?}");
        let refused = at(Phase::Refused("it is not signed".to_owned()));
        assert_eq!(
            [refused.installed(), refused.is_back("2")],
            [(); 2].map(|()| Progress::Stop("it is not signed".into()))
        );

        let progress = at(Phase::Restarting).is_back("2");
        assert!(matches!(progress, Progress::Wait(_)), "{progress:?}");
        let progress = Report { on_trial: true, ..node("2") }.is_back("2");
        assert!(matches!(progress, Progress::Wait(_)), "{progress:?}");
        let alone = Report { problem: Some("no tunnel".to_owned()), ..node("2") };
        assert_eq!(alone.is_back("2"), Progress::Wait("no tunnel".to_owned()));
        assert_eq!(node("2").is_back("2"), Progress::Done);

        let mut back = Report::default();
        back.running(&"1".parse().unwrap(), Some(UpgradeStatus::RolledBack("2".to_owned(), "it stopped".to_owned())));
        let progress = back.is_back("2");
        assert!(matches!(&progress, Progress::Stop(why) if why.ends_with("; it stopped")), "{progress:?}");
        // That was another upgrade.
        let progress = back.is_back("3");
        assert!(matches!(progress, Progress::Wait(_)), "{progress:?}");
    }

    #[test]
    fn a_report_of_another_version_is_read() {
        let read: Report = serde_json::from_str(r#"{"version": "1", "more": 1}"#).unwrap();
        assert_eq!(read, Report { drains_itself: false, ..node("1") });

        let act = RemoteAction::Install {
            version: "0.1.0-20270101.000000".to_owned(),
            url: "http://10.0.0.1:1/x".to_owned(),
        };
        let request = Request { run: "node1 1798761600".to_owned(), act, is_unattended: true, ignores_window: true };
        let text = serde_json::to_string(&request).unwrap();
        assert!(text.len() < 200, "{text}");
    }
}
