//! The drain of a node, as a state machine: it cordons the node, evicts the pods that other nodes can run, and waits
//! for their replacements. Each round decides on a fresh [`View`], so a second drain continues an interrupted one.

pub mod farewell;
pub mod objects;
pub mod outcome;
pub(super) mod placement;
pub mod requests;
pub mod retirement;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::api;
use crate::stop_budget::MAX_GRACE_PERIOD;
use objects::{Claim, Node, Pod, Volume};
use outcome::{Fate, Obstacle, Outcome};
use placement::Placed;

/// The pause between two rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the API may fail before the drain gives up.
const API_TIMEOUT: Duration = Duration::from_secs(30);
/// In a shutdown the drain gives up after this many failed rounds, or after a third of its time. The pods need the
/// remaining time to stop.
const MAX_SHUTDOWN_FAILURES: usize = 3;
/// How long the drain waits for replacements after the last evicted pod has ended.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long after a grace period kubelet may take to kill the pod, and to report that.
const KILL_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a node is drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The node shuts down, whatever the outcome. A pod whose eviction is still refused in the last quarter of the time
    /// is deleted: the pod ends anyway, and its controller would otherwise wait five minutes before replacing it.
    Shutdown,
    Maintenance,
    /// The node reboots if the outcome allows that. The reboot also ends the pods that stay on the node, so their
    /// PodDisruptionBudgets are checked too.
    Upgrade,
    /// The node leaves the cluster. The pods that cannot move are evicted, too. Otherwise they would keep running
    /// beside their replacements.
    Removal,
}

impl Purpose {
    /// Whether the node stops after the drain, which therefore waits for the pods that it has evicted.
    fn awaits_grace_periods(self) -> bool {
        matches!(self, Purpose::Shutdown | Purpose::Upgrade)
    }
}

/// The cluster at one moment.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub nodes: Vec<Node>,
    /// The pods of all nodes, or those of the drained node.
    pub pods: Vec<Pod>,
    /// Whether `pods` has those of all nodes.
    pub has_all_pods: bool,
    /// The addresses of the nodes that gossip does not show as alive. Kubernetes takes 40 s or more to notice that.
    pub away: BTreeSet<String>,
}

impl View {
    pub(super) fn node_of(&self, pod: &Pod) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name() == pod.spec.node_name)
    }

    /// Whether `node` is up, Ready and schedulable.
    pub(super) fn takes_pods(&self, node: &Node) -> bool {
        node.is_ready() && !node.spec.unschedulable && !node.has_address_in(&self.away)
    }
}

/// How a pod is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// By an eviction, which a PodDisruptionBudget may refuse.
    Evict,
    /// Not at all: the API only says whether it would allow the eviction.
    DryRun,
    /// By deletion, with the pod's preStop hook and grace period.
    Delete,
}

/// The removal of one pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    namespace: String,
    name: String,
    uid: String,
    method: Method,
    /// Replaces the grace period of the pod.
    grace_period: Option<Duration>,
}

impl Removal {
    /// `NAMESPACE/NAME` of the pod, unless this is a dry run.
    pub fn removed_pod(&self) -> Option<String> {
        (self.method != Method::DryRun).then(|| format!("{}/{}", self.namespace, self.name))
    }
}

/// What the caller does next. The caller reports the result of each action, except for `Finish`, as an [`Event`].
#[derive(Debug)]
pub enum Action {
    /// Waits for this time, and then reads a [`View`].
    Observe(Duration),
    /// Cordons this node.
    Cordon(Box<Node>),
    ReadVolumes(Vec<Claim>),
    /// Removes these pods of this node.
    Remove(Box<Node>, Vec<Removal>),
    /// Reports the outcome. The node stays cordoned.
    Finish(Outcome),
}

/// The result of an [`Action`].
#[derive(Debug)]
pub enum Event {
    /// Of [`Action::Observe`].
    Observed(Result<View, api::Error>),
    /// Of [`Action::Cordon`].
    Cordoned(Result<(), api::Error>),
    /// Of [`Action::ReadVolumes`]. A claim that is not bound has the default volume.
    VolumesRead(Vec<(Claim, Result<Volume, api::Error>)>),
    /// Of [`Action::Remove`].
    Removed(Vec<(Removal, Result<(), api::Error>)>),
}

/// What the drain wants for a pod that still runs on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    /// Another node can run it.
    Move,
    /// No other node can run it, but a sibling serves on one. The eviction takes it out of its Services, which would
    /// otherwise send it requests until the node is NotReady.
    Withdraw,
    Stay(Obstacle),
    /// Nothing yet, for this reason.
    Wait(String),
}

/// A pod that has run on the node during this drain.
#[derive(Debug)]
struct Tracked {
    /// The pod, as last seen before its removal.
    pod: Pod,
    verdict: Verdict,
    /// The method of the last request to remove the pod. The API may have performed a request whose answer was an
    /// error.
    asked: Option<Method>,
    /// The error of that request.
    refusal: Option<String>,
    /// Whether it is terminating or gone.
    is_removed: bool,
}

impl Tracked {
    fn is_cleared_for_reboot(&self) -> bool {
        self.asked == Some(Method::DryRun) && self.refusal.is_none()
    }
}

/// One drain. Times count from its start.
#[derive(Debug)]
pub struct Drain {
    node: String,
    purpose: Purpose,
    /// The time for moving the pods.
    within: Duration,
    /// When the drain ends. This starts as `within`, and is postponed up to `limit` while pods use their grace period.
    deadline: Duration,
    limit: Duration,
    /// When each pod began to terminate, as far as this drain has seen, by uid.
    terminating_since: BTreeMap<String, Duration>,
    view: View,
    /// The uids of the pods in the first view. Only other pods can be replacements.
    initial: Option<BTreeSet<String>>,
    /// By uid.
    tracked: BTreeMap<String, Tracked>,
    volumes: BTreeMap<Claim, Result<Volume, api::Error>>,
    /// The errors since the last view of the cordoned node, and the time of that view.
    failures: Vec<String>,
    last_success: Option<Duration>,
    /// Since when no pod has to leave the node any more, so that the drain waits only for replacements.
    empty_since: Option<Duration>,
}

impl Drain {
    /// Begins a drain of `node`, and returns it with its first action. It ends after `within` at the latest. Before a
    /// stop of the node, pods that use their grace period may prolong it to `limit`.
    pub fn start(node: &str, purpose: Purpose, within: Duration, limit: Duration) -> (Drain, Action) {
        let drain = Drain {
            node: node.to_owned(),
            purpose,
            within,
            deadline: within,
            limit: if purpose.awaits_grace_periods() { limit.max(within) } else { within },
            terminating_since: BTreeMap::new(),
            view: View::default(),
            initial: None,
            tracked: BTreeMap::new(),
            volumes: BTreeMap::new(),
            failures: Vec::new(),
            last_success: None,
            empty_since: None,
        };
        (drain, Action::Observe(Duration::ZERO))
    }

    /// When the present action has to be done.
    pub fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Handles the result of the last action, and returns the next one.
    pub fn handle(&mut self, now: Duration, event: Event) -> Action {
        match event {
            Event::Observed(Err(cause)) | Event::Cordoned(Err(cause)) => self.failed(now, cause.to_string()),
            Event::Observed(Ok(view)) => self.observed(now, view),
            // Read the cluster again after the cordon. If two nodes stop at once, at least one then sees the other's
            // cordon.
            Event::Cordoned(Ok(())) => self.observe(now, Duration::ZERO),
            Event::VolumesRead(volumes) => {
                self.volumes.extend(volumes);
                self.decide(now)
            }
            Event::Removed(results) => {
                for (removal, result) in results {
                    let Some(tracked) = self.tracked.get_mut(&removal.uid) else { continue };
                    tracked.is_removed = result.is_ok() && removal.method != Method::DryRun;
                    // At the deadline, the earlier error is kept. The deadline cuts the last request short, and that
                    // timeout would hide the refusal by a PodDisruptionBudget.
                    tracked.refusal = match (result, tracked.refusal.take()) {
                        (Ok(()), _) => None,
                        (Err(_), Some(earlier)) if now >= self.deadline => Some(earlier),
                        (Err(cause), _) => Some(cause.to_string()),
                    };
                    tracked.asked = Some(removal.method);
                    if tracked.is_removed {
                        self.terminating_since.entry(removal.uid).or_insert(now);
                    }
                }
                self.observe(now, POLL_INTERVAL)
            }
        }
    }

    /// Begins the next round, if there is time for one.
    fn observe(&mut self, now: Duration, pause: Duration) -> Action {
        self.postpone_deadline(now);
        if now + pause < self.deadline {
            return Action::Observe(pause);
        }

        // One failure does not count as an error of the API: the deadline may have cut the last request short.
        let api_works = self.last_success.is_some() && self.failures.len() <= 1;
        if api_works {
            return Action::Finish(self.outcome(None));
        }
        let cause = self.failures.first().cloned().unwrap_or_else(|| "the time is over".to_owned());
        Action::Finish(self.outcome(Some(cause)))
    }

    fn failed(&mut self, now: Duration, cause: String) -> Action {
        self.failures.push(cause.clone());
        let failing_for = now.saturating_sub(self.last_success.unwrap_or_default());
        let gives_up = match self.purpose {
            Purpose::Shutdown => self.failures.len() >= MAX_SHUTDOWN_FAILURES || failing_for >= self.within / 3,
            Purpose::Maintenance | Purpose::Upgrade | Purpose::Removal => failing_for >= API_TIMEOUT,
        };
        if gives_up { Action::Finish(self.outcome(Some(cause))) } else { self.observe(now, POLL_INTERVAL) }
    }

    fn own(&self) -> Option<&Node> {
        self.view.nodes.iter().find(|node| node.name() == self.node)
    }

    /// The other nodes that take pods.
    fn targets(&self) -> impl Iterator<Item = &Node> {
        self.view.nodes.iter().filter(|node| node.name() != self.node && self.view.takes_pods(node))
    }

    fn is_on_target(&self, pod: &Pod) -> bool {
        self.targets().any(|node| node.name() == pod.spec.node_name)
    }

    /// The pods that the node has to get rid of.
    fn residents(&self) -> impl Iterator<Item = &Pod> {
        let counts = |pod: &&Pod| pod.spec.node_name == self.node && !pod.is_finished() && !pod.belongs_to_node();
        self.view.pods.iter().filter(counts)
    }

    fn is_new(&self, pod: &Pod) -> bool {
        self.initial.as_ref().is_some_and(|initial| !initial.contains(&pod.metadata.uid))
    }

    fn removed(&self) -> impl Iterator<Item = &Tracked> {
        self.tracked.values().filter(|tracked| tracked.is_removed)
    }

    fn observed(&mut self, now: Duration, view: View) -> Action {
        self.initial.get_or_insert_with(|| view.pods.iter().map(|pod| pod.metadata.uid.clone()).collect());
        self.view = view;
        match self.own() {
            None => return Action::Finish(Outcome::default()),
            Some(_) if self.view.nodes.len() == 1 => {
                return Action::Finish(Outcome { is_alone: true, ..Outcome::default() });
            }
            // The node was uncordoned during its removal: another server may have cancelled the removal. It is not
            // cordoned again, because nothing would undo that second cordon. `last_success` is only set after the node
            // was seen cordoned.
            Some(own) if !own.spec.unschedulable && self.purpose == Purpose::Removal && self.last_success.is_some() => {
                return Action::Finish(self.outcome(Some("the node was uncordoned".to_owned())));
            }
            Some(own) if !own.spec.unschedulable && now < self.within => return Action::Cordon(Box::new(own.clone())),
            // It is too late to cordon the node. `observe` ends the drain once the deadline has passed.
            Some(own) if !own.spec.unschedulable => return self.observe(now, Duration::ZERO),
            Some(_) => {}
        }

        self.failures.clear();
        self.last_success = Some(now);
        self.track(now);

        self.volumes.retain(|_, volume| volume.is_ok());
        let claims = self.tracked.values().filter(|tracked| !tracked.is_removed).flat_map(|it| it.pod.claims());
        let unknown: BTreeSet<Claim> = claims.filter(|claim| !self.volumes.contains_key(claim)).collect();
        if unknown.is_empty() || self.targets().next().is_none() {
            return self.decide(now);
        }
        Action::ReadVolumes(unknown.into_iter().collect())
    }

    /// Updates `tracked` and `terminating_since` from the view.
    fn track(&mut self, now: Duration) {
        let terminating = self.residents().filter(|pod| pod.is_terminating());
        for uid in terminating.map(|pod| pod.metadata.uid.clone()).collect::<Vec<_>>() {
            self.terminating_since.entry(uid).or_insert(now);
        }

        let running: BTreeMap<String, Pod> = self
            .residents()
            .filter(|pod| !pod.is_terminating())
            .map(|pod| (pod.metadata.uid.clone(), pod.clone()))
            .collect();
        // A pod that no longer runs stays tracked only if this drain has tried to remove it.
        self.tracked.retain(|uid, tracked| {
            tracked.is_removed |= !running.contains_key(uid);
            running.contains_key(uid) || tracked.asked.is_some_and(|method| method != Method::DryRun)
        });

        for (uid, pod) in running {
            match self.tracked.get_mut(&uid) {
                Some(tracked) => tracked.pod = pod,
                None => {
                    // A placeholder until `decide` runs. Its text is reported if the drain ends before that.
                    let verdict = Verdict::Wait("the time is over".to_owned());
                    self.tracked.insert(uid, Tracked { pod, verdict, asked: None, refusal: None, is_removed: false });
                }
            }
        }
    }

    fn decide(&mut self, now: Duration) -> Action {
        for (uid, verdict) in self.verdicts(now) {
            let Some(tracked) = self.tracked.get_mut(&uid) else { continue };
            let would_return = tracked.pod.controller().is_some()
                && (tracked.pod.names_its_node() || placement::tolerates_cordon(&tracked.pod));
            let cannot_move = matches!(&verdict, Verdict::Stay(obstacle) if *obstacle != Obstacle::Returns);
            // A removal also evicts a pod that cannot move, unless its replacement would run on this node again.
            let must_evict = self.purpose == Purpose::Removal && cannot_move && !would_return;
            tracked.verdict = if must_evict { Verdict::Withdraw } else { verdict };
        }

        let present = || self.tracked.values().filter(|tracked| !tracked.is_removed);
        let leaving = present().filter(|tracked| matches!(tracked.verdict, Verdict::Move | Verdict::Withdraw));
        let mut removals: Vec<Removal> = leaving.map(|tracked| self.plan_removal(now, tracked)).collect();
        let is_empty = present().all(|tracked| matches!(tracked.verdict, Verdict::Stay(_)))
            && !self.residents().any(Pod::is_terminating);

        let since = if is_empty { self.empty_since.unwrap_or(now) } else { now };
        let is_settled = is_empty && (!self.awaits_replacement() || now >= since + REPLACEMENT_TIMEOUT);
        // Before a reboot, a dry run asks whether the budgets allow the end of the pods that stay.
        if is_settled && self.purpose == Purpose::Upgrade && self.targets().next().is_some() {
            let unchecked = present().filter(|tracked| !tracked.is_cleared_for_reboot());
            removals.extend(unchecked.map(|tracked| removal(&tracked.pod, Method::DryRun)));
        }

        self.empty_since = is_empty.then_some(since);
        self.postpone_deadline(now);
        match self.own() {
            _ if removals.is_empty() && is_settled => Action::Finish(self.outcome(None)),
            Some(own) if !removals.is_empty() && now < self.deadline => Action::Remove(Box::new(own.clone()), removals),
            _ => self.observe(now, POLL_INTERVAL),
        }
    }

    fn plan_removal(&self, now: Duration, tracked: &Tracked) -> Removal {
        let is_forced = self.purpose == Purpose::Shutdown && now >= self.within * 3 / 4 && tracked.refusal.is_some();
        let method = if is_forced { Method::Delete } else { Method::Evict };

        let is_capped = self.purpose.awaits_grace_periods() && tracked.pod.grace_period() > MAX_GRACE_PERIOD;
        Removal { grace_period: is_capped.then_some(MAX_GRACE_PERIOD), ..removal(&tracked.pod, method) }
    }

    /// Postpones the deadline while a pod uses its grace period. If k3s stopped during that time, the pod would get its
    /// preStop hook and its signal a second time. A pod of a StatefulSet postpones the deadline from the start, because
    /// its replacement is created only after the API has seen the pod end.
    fn postpone_deadline(&mut self, now: Duration) {
        let is_late = now + POLL_INTERVAL >= self.within;
        let is_awaited = |pod: &&Pod| is_late || pod.is_controlled_by("StatefulSet");
        if self.residents().filter(is_awaited).any(|pod| self.is_stopping(pod, now)) {
            let postponed = self.deadline.max(now + REPLACEMENT_TIMEOUT);
            self.deadline = postponed.min(self.limit);
        }
    }

    /// Whether `pod` is using its grace period. It may also be Terminating because of a finalizer, or a hung kubelet.
    fn is_stopping(&self, pod: &Pod, now: Duration) -> bool {
        let time = pod.grace_period().min(MAX_GRACE_PERIOD) + KILL_REPORT_TIMEOUT;
        let since = self.terminating_since.get(&pod.metadata.uid);
        pod.has_running_container() && since.is_some_and(|since| now < *since + time)
    }

    /// Judges each pod that has not been removed. Returns the verdicts by uid.
    fn verdicts(&self, now: Duration) -> Vec<(String, Verdict)> {
        let elsewhere = self.view.pods.iter().filter(|pod| !pod.is_finished() && pod.spec.node_name != self.node);
        let mut placed: Vec<Placed<'_>> = elsewhere.filter_map(|pod| Some((pod, self.view.node_of(pod)?))).collect();
        let mut moving: Vec<&Pod> = self.removed().filter(|it| it.verdict == Verdict::Move).map(|it| &it.pod).collect();

        let mut verdicts = Vec::new();
        for (uid, Tracked { pod, .. }) in self.tracked.iter().filter(|(_, tracked)| !tracked.is_removed) {
            let verdict = match self.destination(pod, &placed) {
                Ok(_) if now < self.within / 2 && self.is_last_replica(pod, &moving) => {
                    Verdict::Wait("it is the last replica that serves".to_owned())
                }
                Ok(node) => {
                    placed.push((pod, node));
                    moving.push(pod);
                    Verdict::Move
                }
                Err(verdict) => verdict,
            };
            verdicts.push((uid.clone(), verdict));
        }

        verdicts
    }

    /// A node that can run the replacement of `pod`; otherwise what to do with the pod.
    fn destination(&self, pod: &Pod, placed: &[Placed<'_>]) -> Result<&Node, Verdict> {
        let stay = |obstacle| Err(Verdict::Stay(obstacle));
        if let Some(path) = pod.writable_host_path() {
            return stay(Obstacle::LocalVolume(path.to_owned()));
        }
        if pod.controller().is_none() {
            return stay(Obstacle::NoController);
        }
        if self.targets().next().is_none() {
            return stay(Obstacle::NoOtherNode);
        }

        // The pod replaces one that this drain has evicted, and was scheduled to this node again.
        let is_back = self.is_new(pod) && self.removed().any(|tracked| tracked.pod.is_sibling(pod));
        if pod.names_its_node() || is_back {
            return stay(Obstacle::Returns);
        }

        let mut nodes: Vec<&Node> = self.targets().collect();
        let mut obstacle = None;
        for claim in pod.claims() {
            let volume = match self.volumes.get(&claim) {
                Some(Ok(volume)) => &volume.spec,
                Some(Err(cause)) => return Err(Verdict::Wait(cause.to_string())),
                None => return Err(Verdict::Wait(format!("the claim {} was not read", claim.name))),
            };
            // The scheduler would let the pod start on any node, with an empty directory.
            if volume.host_path.is_some() && volume.node_affinity.required.is_none() {
                return stay(Obstacle::LocalVolume(claim.name));
            }
            nodes.retain(|node| placement::admits(&volume.node_affinity, node));
            if obstacle.is_none() && nodes.is_empty() {
                obstacle = Some(Obstacle::LocalVolume(claim.name));
            }
        }

        match nodes.into_iter().find(|node| placement::fits(pod, node, placed)) {
            Some(node) => Ok(node),
            None if self.is_served_elsewhere(pod) && !placement::tolerates_cordon(pod) => Err(Verdict::Withdraw),
            None => stay(obstacle.unwrap_or(Obstacle::NoFit)),
        }
    }

    fn is_served_elsewhere(&self, pod: &Pod) -> bool {
        self.view.pods.iter().any(|other| other.is_sibling(pod) && other.is_serving() && self.is_on_target(other))
    }

    /// Whether `pod` alone serves while the replacements of its siblings start. Evicting it then would interrupt a
    /// service that has no PodDisruptionBudget.
    fn is_last_replica(&self, pod: &Pod, moving: &[&Pod]) -> bool {
        let is_moving = |other: &Pod| moving.iter().any(|it| it.metadata.uid == other.metadata.uid);
        let serves_here =
            |other: &Pod| other.metadata.uid != pod.metadata.uid && other.is_serving() && !is_moving(other);
        self.view.has_all_pods
            && pod.is_serving()
            && moving.iter().any(|other| other.is_sibling(pod))
            && !self.is_served_elsewhere(pod)
            && !self.residents().any(|other| other.is_sibling(pod) && serves_here(other))
    }

    /// The fate of each removed pod. A replacement counts for one pod only.
    fn replacements(&self) -> Vec<(&Tracked, Fate)> {
        let runs = |pod: &Pod| pod.is_serving() || pod.status.phase == "Succeeded";
        let mut new: Vec<&Pod> = self.view.pods.iter().filter(|pod| self.may_be_replacement(pod)).collect();
        // Running replacements are assigned first, and to the pods that were expected to move.
        new.sort_by_key(|pod| !runs(pod));
        let mut removed: Vec<&Tracked> = self.removed().collect();
        removed.sort_by_key(|tracked| tracked.verdict != Verdict::Move);

        let mut fates = Vec::new();
        for tracked in removed {
            let fate = match new.iter().position(|pod| pod.is_sibling(&tracked.pod)) {
                Some(index) => {
                    let replacement = new.remove(index);
                    if runs(replacement) { Fate::Moved } else { Fate::Starting }
                }
                None if self.view.has_all_pods => Fate::Waiting,
                None => Fate::Evicted,
            };
            fates.push((tracked, fate));
        }
        fates
    }

    fn may_be_replacement(&self, pod: &Pod) -> bool {
        self.is_new(pod) && self.is_on_target(pod) && !pod.is_terminating() && pod.status.phase != "Failed"
    }

    /// Whether a replacement is still expected. The drain waits for it, because this node may be the only server. After
    /// the node has stopped, nothing would then schedule the replacement or add it to a Service.
    fn awaits_replacement(&self) -> bool {
        if self.targets().next().is_none() {
            return false;
        }

        self.replacements().iter().any(|(tracked, fate)| {
            let is_pending = *fate == Fate::Waiting || (*fate == Fate::Starting && tracked.pod.is_serving());
            tracked.verdict == Verdict::Move && is_pending
        })
    }

    fn outcome(&self, error: Option<String>) -> Outcome {
        let mut pods: Vec<_> = self.replacements().into_iter().map(|(it, fate)| (it.pod.name(), fate)).collect();

        let needs_dry_run = self.purpose == Purpose::Upgrade && self.targets().next().is_some();
        for tracked in self.tracked.values().filter(|tracked| !tracked.is_removed) {
            let fate = match (&tracked.verdict, &tracked.refusal) {
                (Verdict::Stay(obstacle), _) if !needs_dry_run || tracked.is_cleared_for_reboot() => {
                    Fate::Stays(obstacle.clone())
                }
                (Verdict::Wait(cause), _) | (_, Some(cause)) => Fate::Blocked(cause.clone()),
                (_, None) => Fate::Blocked("the time is over".to_owned()),
            };
            pods.push((tracked.pod.name(), fate));
        }
        pods.sort();

        let is_removed = |pod: &Pod| self.tracked.get(&pod.metadata.uid).is_some_and(|tracked| tracked.is_removed);
        let removed_names =
            |selects: fn(&Tracked) -> bool| self.removed().filter(|it| selects(it)).map(|it| it.pod.name()).collect();
        Outcome {
            is_alone: false,
            error,
            pods,
            terminating: self
                .residents()
                .filter(|pod| pod.is_terminating() || is_removed(pod))
                .map(Pod::name)
                .collect(),
            deleted: removed_names(|tracked| tracked.asked == Some(Method::Delete)),
            scratch: removed_names(|tracked| tracked.pod.has_scratch_volume()),
        }
    }
}

pub(super) fn removal(pod: &Pod, method: Method) -> Removal {
    let objects::Metadata { namespace, name, uid, .. } = &pod.metadata;
    Removal { namespace: namespace.clone(), name: name.clone(), uid: uid.clone(), method, grace_period: None }
}
