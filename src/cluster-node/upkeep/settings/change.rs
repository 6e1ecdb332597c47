//! The state machine of a change of node.yaml on a running machine.
//!
//! A command only states which file is wanted, and the unit `node-yaml` converges on it. A change that can cut the
//! owner off is a *trial*: it is in effect, but is stored only when it is confirmed. So a reboot or a power cut rolls
//! it back without any write, just as the timeout does.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::checked_trial::{CheckedTrial, Examination, Subject, Unproven};
use super::difference::{Difference, Effect, changed_keys};
use super::origins;
use super::shared_config::history::History;
use super::shared_config::keys::{Origin, SharedKeys};
use super::shared_config::link::{Digest, Link};
use crate::checks::Check;
use crate::machine_status::ApplianceStatus;
use base::Time;
use config::forms::top_level_key;
use config::shared_config::{self, Layer};
use config::{Mistake, NodeYaml, common_values};
use findings::{Finding, Kind, Severity};

/// The seconds after which an unconfirmed change is rolled back.
pub const CONFIRM_TIMEOUT_SECONDS: u64 = 120;

/// The delay after a version of cluster.yaml could not be tried. It doubles each time, up to the limit.
const POSTPONEMENT: Duration = Duration::from_secs(120);
const MAX_POSTPONEMENT: Duration = Duration::from_secs(6 * 3600);

/// The configuration of a machine in this boot.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct State {
    /// The file to which a trial rolls back.
    confirmed: Vec<u8>,
    /// The cluster.yaml to which a trial rolls back.
    shared: Option<Layer>,
    /// The SSH keys of the newest version of cluster.yaml. A rollback never changes them.
    keys: Option<SharedKeys>,
    trial: Option<UnconfirmedTrial>,
    /// The wanted node.yaml, merged with the wanted cluster.yaml.
    merged: Vec<u8>,
    /// The change for which the machine has the maintenance lease.
    #[serde(rename = "probation")]
    pub(super) checked_trial: Option<CheckedTrial>,
    postponement: Option<Postponement>,
    /// Whether the partition has yet to get the confirmed file back, after a change that has failed.
    #[serde(default)]
    pub must_restore: bool,
    /// The merged file that the units have, once the effects in `due` are performed.
    active: Vec<u8>,
    /// The effects of an activation that has not finished.
    due: Option<BTreeSet<Effect>>,
    /// When the units have applied the last activation to the kernel, in clock ticks since boot; `None` if they have
    /// not yet.
    activated_ticks: Option<u64>,
    /// Whether the last trial has timed out.
    is_rolled_back: bool,
    /// Whether the owner has begun the last trial of node.yaml with `--force`.
    #[serde(default)]
    pub is_forced: bool,
    /// The checks that have passed before the owner's last trial, if that changes the network or the firewall.
    #[serde(default)]
    pub worked_before: BTreeSet<Check>,
    /// Whether the trial of cluster.yaml applies only the SSH keys, because the other settings have failed on a
    /// machine.
    #[serde(default)]
    tries_only_keys: bool,
    /// Whether the first cluster.yaml has come in this boot, and the owner has not changed node.yaml since.
    #[serde(default)]
    pub is_newly_shared: bool,
    /// What is wrong with the stored file, or has happened to it.
    pub file_problems: Vec<Finding>,
    /// What is wrong with `units.d` of the partition.
    pub unit_problems: Vec<Finding>,
}

/// A change that is in effect but not stored. It is rolled back at its deadline.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
struct UnconfirmedTrial {
    content: Vec<u8>,
    #[serde(with = "base::time::seconds")]
    deadline: Time,
    shared: Option<SharedTrial>,
}

/// A version of cluster.yaml that is tried again later.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
struct Postponement {
    version: Digest,
    #[serde(rename = "delay_secs", with = "base::time::seconds")]
    delay: Duration,
    #[serde(with = "base::time::seconds")]
    until: Time,
    cause: String,
    /// The checks that must pass again before the next trial. Otherwise that trial would take the damage from the last
    /// one for an old fault.
    #[serde(default)]
    awaited: BTreeSet<Check>,
}

/// The trial of a version of cluster.yaml.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct SharedTrial {
    pub link: Link,
    /// Its file.
    pub layer: Layer,
    /// What must succeed for the version to stay.
    pub proof: Proof,
}

/// What shows that a version of cluster.yaml works on this machine.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Proof {
    /// The owner confirms it. No other node knows the version until then.
    Owner,
    /// Its [`CheckedTrial`] finds that the machine works as before.
    Health,
}

/// What to do with a valid file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Procedure {
    /// Store it, and then call [`State::stored`].
    Store,
    /// Call [`State::begin_trial`].
    Try,
}

impl Procedure {
    /// The procedure on a machine with this status.
    pub fn on(self, status: &ApplianceStatus) -> Procedure {
        if status.may_roll_back() { Procedure::Try } else { self }
    }
}

/// Why there is nothing to confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoTrial {
    /// No change waits.
    None,
    /// The change has timed out.
    RolledBack,
    /// The change is not in effect yet, so the owner has not seen it work.
    NotActive,
    /// A unit has not applied the new addresses or the new firewall, so an SSH connection shows nothing.
    NotApplied,
    /// The SSH connection is older than the change, so it does not show that the owner can still log in.
    OldLogin,
}

/// The next step of the unit `node-yaml`.
#[derive(PartialEq, Eq)]
pub enum Step {
    /// Write the files for this content, perform the effects, and then call [`State::activated`].
    Activate(Vec<u8>, BTreeSet<Effect>),
    /// Wait for a change of the state, at most until this time.
    Wait(Option<Time>),
}

/// Whether `former` may automatically replace `content` again after a failure. It may not if the change can cut the
/// owner off, since a removed login or address must not come back. Nor may it if a key below `roles` has changed, since
/// a role or a binary may have changed the data of k3s.
fn is_reversible(former: &[u8], content: &[u8]) -> bool {
    if Difference::between(former, content).can_cut_off {
        return false;
    }

    let changes_roles = changed_keys(former, content).iter().any(|key| top_level_key(key).starts_with("roles."));
    !changes_roles
}

impl State {
    /// The state of a machine that has booted with `content`.
    pub fn booted(content: &[u8]) -> State {
        State::booted_with(content, None)
    }

    /// Like [`State::booted`], with the cluster.yaml that is in effect.
    pub fn booted_with(content: &[u8], shared: Option<Layer>) -> State {
        let merged = shared_config::effective(content, shared.as_ref());
        State { confirmed: content.to_vec(), shared, active: merged.clone(), merged, ..State::default() }
    }

    /// Like [`State::booted`], with the stored versions of cluster.yaml.
    pub fn booted_from(content: &[u8], history: &History) -> State {
        let mut state = State::booted_with(content, history.layer().cloned());
        state.follow_keys(history);
        State { active: state.merged.clone(), ..state }
    }

    /// Applies the SSH keys of the newest version. They stay if the versions are lost.
    pub fn follow_keys(&mut self, history: &History) {
        let Some(head) = history.head() else { return };
        let origin = if history.is_repaired() { None } else { Some(Origin::of(head)) };
        if origin.as_ref() != self.keys.as_ref().map(|keys| &keys.origin) {
            self.keys = history.keys();
            self.merge();
        }
    }

    /// Records that a repair has stored this node.yaml and these versions.
    pub fn repaired(&mut self, content: &[u8], history: &History) {
        self.keys = history.keys();
        self.stored(content);
        self.stored_shared(history.layer().cloned());
    }

    /// The SSH keys of the newest version of cluster.yaml.
    pub fn keys(&self) -> Option<&SharedKeys> {
        self.keys.as_ref()
    }

    /// Whether SSH keys of cluster.yaml replace those of node.yaml.
    pub fn has_shared_keys(&self) -> bool {
        self.keys.is_some() || self.wanted_shared().is_some_and(|layer| layer.replaces_keys)
    }

    fn with_keys(&self, content: Vec<u8>) -> Vec<u8> {
        self.keys.as_ref().and_then(|keys| keys.replacing(&content)).unwrap_or(content)
    }

    /// What the units get: [`State::wanted`], merged with [`State::wanted_shared`].
    pub fn effective(&self) -> &[u8] {
        &self.merged
    }

    /// What the units would get with this node.yaml.
    pub fn effective_with(&self, content: &[u8]) -> Vec<u8> {
        self.with_keys(shared_config::effective(content, self.shared.as_ref()))
    }

    /// The cluster.yaml to which a trial rolls back.
    pub fn shared(&self) -> Option<&Layer> {
        self.shared.as_ref()
    }

    /// The cluster.yaml that is in effect, or is about to be.
    pub fn wanted_shared(&self) -> Option<&Layer> {
        self.shared_trial().map(|trial| &trial.layer).or(self.shared.as_ref())
    }

    /// The trial, if it is one of cluster.yaml.
    pub fn shared_trial(&self) -> Option<&SharedTrial> {
        self.trial.as_ref()?.shared.as_ref()
    }

    /// Applies a cluster.yaml until `deadline`. It replaces an earlier trial.
    pub fn begin_shared_trial(&mut self, trial: SharedTrial, deadline: Time) {
        self.trial = Some(UnconfirmedTrial { content: self.confirmed.clone(), deadline, shared: Some(trial) });
        self.is_rolled_back = false;
        self.tries_only_keys = false;
        self.merge();
    }

    /// Limits the owner's trial of cluster.yaml to its SSH keys.
    pub(super) fn try_only_keys(&mut self) {
        self.tries_only_keys = true;
        self.merge();
    }

    /// Records that this cluster.yaml is stored as the one in effect. That ends a trial of cluster.yaml.
    pub fn stored_shared(&mut self, layer: Option<Layer>) {
        self.trial.take_if(|trial| trial.shared.is_some());
        self.is_newly_shared |= self.shared.is_none() && layer.is_some();
        self.shared = layer;
        self.merge();
    }

    /// The confirmed node.yaml with up-to-date copies of the values of cluster.yaml; `None` if it has them already.
    pub fn mirrored(&self) -> Option<Vec<u8>> {
        self.with_copies(&self.confirmed)
    }

    /// The node.yaml `own` with up-to-date copies of the values of cluster.yaml; `None` if it has them already.
    pub fn with_copies(&self, own: &[u8]) -> Option<Vec<u8>> {
        let Some(keys) = &self.keys else { return self.shared.as_ref()?.mirrored(own) };

        // Copies the settings without their SSH keys, and then the keys of the newest version.
        let settings = self.shared.clone().and_then(|layer| Layer { replaces_keys: false, ..layer }.mirrored(own));
        keys.mirrored(settings.as_deref().unwrap_or(own)).or(settings)
    }

    /// Like [`State::with_copies`]. If the machine has just got its first cluster.yaml, node.yaml also loses the values
    /// that the two files have in common, so that those values follow later versions of cluster.yaml.
    pub fn following(&self, own: &[u8]) -> Option<Vec<u8>> {
        let reduced = match &self.shared {
            Some(layer) if self.is_newly_shared => common_values::without(own, layer.file.as_bytes()),
            _ => None,
        };
        self.with_copies(reduced.as_deref().unwrap_or(own)).or(reduced)
    }

    /// Records that the confirmed file has got copies of shared values. A trial goes on.
    pub fn stored_copies(&mut self, content: &[u8]) {
        self.confirmed = content.to_vec();
        self.merge();
    }

    /// Moves the end of the trial of a version that the owner has confirmed elsewhere.
    pub(super) fn prolong_following(&mut self, deadline: Time) {
        if self.is_following()
            && let Some(trial) = &mut self.trial
        {
            trial.deadline = deadline;
        }
    }

    /// Rolls back the trial of a version that the owner has confirmed elsewhere.
    pub(super) fn end_following(&mut self) -> Option<SharedTrial> {
        let trial = if self.is_following() { self.trial.take() } else { None };
        self.merge();
        trial?.shared
    }

    /// Records that the version `link` cannot be tried now.
    pub(super) fn postpone(&mut self, link: &Link, now: Time, cause: String, awaited: BTreeSet<Check>) {
        let delay = match &self.postponement {
            Some(last) if last.version == link.digest() => last.delay.saturating_mul(2).min(MAX_POSTPONEMENT),
            _ => POSTPONEMENT,
        };
        self.postponement = Some(Postponement { version: link.digest(), delay, until: now + delay, cause, awaited });
    }

    /// The checks that must pass before the version `link` is tried again.
    pub(super) fn awaited_checks(&self, link: &Link) -> Option<&BTreeSet<Check>> {
        self.postponement.as_ref().filter(|it| it.version == link.digest()).map(|it| &it.awaited)
    }

    /// Until when the version `link` was last postponed, and why.
    pub(super) fn postponement(&self, link: &Link) -> Option<(Time, &str)> {
        self.postponement.as_ref().filter(|it| it.version == link.digest()).map(|it| (it.until, it.cause.as_str()))
    }

    /// The stored node.yaml, or the one before it while the checks may still bring that back.
    pub fn last_proven(&self) -> &[u8] {
        match self.checked_trial.as_ref().map(|trial| &trial.subject) {
            Some(Subject::Own(Some(former))) => former,
            _ => &self.confirmed,
        }
    }

    /// Begins a trial by the agent's checks for the wanted node.yaml, which has replaced `former` and restarts k3s.
    pub fn begin_checked_trial(&mut self, now: Time, former: &[u8], before: &Examination) {
        let is_safe = self.trial.is_none() && is_reversible(former, &self.confirmed);
        let way_back = if is_safe { Some(former.to_vec()) } else { None };
        let subject = Subject::Own(way_back);

        self.checked_trial = Some(match self.checked_trial.take() {
            Some(earlier) if matches!(earlier.subject, Subject::Own(_)) => earlier.continued(now, subject),
            _ => CheckedTrial::new(now, subject, [Effect::K3s].into(), before),
        });
    }

    /// The [`CheckedTrial`] of the stored node.yaml, to be stored for the next boot; `None` unless the former file can
    /// come back. The times in the result are reset, so that it stays the same, and its file is written only once.
    pub fn unproven(&self) -> Option<Unproven> {
        let checked_trial = self.checked_trial.clone().filter(|it| matches!(it.subject, Subject::Own(Some(_))))?;
        Some(Unproven { content: self.confirmed.clone(), checked_trial: checked_trial.rebooted(Time::ZERO) })
    }

    /// Resumes the [`CheckedTrial`] of the last boot, unless node.yaml has got other settings since.
    pub fn resume(&mut self, now: Time, Unproven { content, checked_trial }: Unproven) {
        if self.trial.is_none() && Difference::between(&content, &self.confirmed).lines.is_empty() {
            self.checked_trial.get_or_insert(checked_trial.rebooted(now));
        }
    }

    /// Whether no change awaits the owner's confirmation, or a verdict of the checks.
    pub fn tries_nothing(&self) -> bool {
        self.trial.is_none() && self.checked_trial.is_none()
    }

    /// Whether a node.yaml waits for its confirmation.
    pub fn tries_node_yaml(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.shared.is_none())
    }

    /// Whether a node.yaml or a cluster.yaml waits for its confirmation.
    pub fn awaits_confirmation(&self) -> bool {
        self.trial.is_some() && !self.is_following()
    }

    /// Records that the stored node.yaml has failed, and goes back to `former`.
    pub(super) fn reject(&mut self, former: Vec<u8>, cause: &str) {
        let restored = self.with_copies(&former).unwrap_or(former);
        self.stored_copies(&restored);
        self.must_restore = true;

        let text = format!("a change of node.yaml was rolled back: {cause}");
        let remedy = "make it anew with 'node-agent config edit'; failed.yaml on the partition config has it";
        self.file_problems.push(Finding::warning(Kind::Config, "rolled back", text, remedy));
    }

    /// Whether the units have the wanted file, and have changed the kernel for it.
    pub fn is_applied(&self) -> bool {
        self.is_converged() && self.activated_ticks.is_some()
    }

    /// Computes `merged` from the wanted node.yaml, the wanted cluster.yaml and the shared SSH keys.
    fn merge(&mut self) {
        // A trial that the owner confirms keeps the old settings of k3s. The owner's login proves nothing about k3s,
        // whose settings need the lease and a trial by the checks.
        let owners_trial = self.shared_trial().filter(|trial| trial.proof == Proof::Owner);
        let layer_with_old_k3s = owners_trial.map(|trial| trial.layer.with_k3s_of(self.shared.as_ref()));
        let with_only_new_keys = match owners_trial {
            Some(trial) if self.tries_only_keys => {
                let keys = NodeYaml::parse(trial.layer.file.as_bytes()).login.keys;
                shared_config::with_keys(&self.effective_with(self.wanted()), &keys)
            }
            _ => None,
        };
        let layer = layer_with_old_k3s.as_ref().or(self.wanted_shared());
        let merged = with_only_new_keys.unwrap_or_else(|| shared_config::effective(self.wanted(), layer));

        // The trial's own SSH keys apply if its version is the child of the newest one. If another version has arrived
        // meanwhile, the keys of that version apply.
        let newest = self.keys.as_ref().map(|keys| keys.origin.digest);
        let tries_next = self.shared_trial().is_some_and(|trial| trial.link.statement.parent == newest);
        self.merged = if tries_next { merged } else { self.with_keys(merged) };
    }

    /// The node.yaml that is in effect, or is about to be.
    pub fn wanted(&self) -> &[u8] {
        self.trial.as_ref().map_or(&self.confirmed, |trial| &trial.content)
    }

    /// The file to which a trial rolls back.
    pub fn confirmed(&self) -> &[u8] {
        &self.confirmed
    }

    /// Whether a boot would use this file of the partition, and that could cut the owner off.
    pub fn is_untried(&self, stored: &[u8]) -> bool {
        NodeYaml::parse(stored).is_bootable() && Difference::between(&self.confirmed, stored).can_cut_off
    }

    /// The time at which the trial is rolled back; `None` without a trial.
    pub fn deadline(&self) -> Option<Time> {
        self.trial.as_ref().map(|trial| trial.deadline)
    }

    /// Whether the units have the wanted file.
    pub fn is_converged(&self) -> bool {
        self.due.is_none() && self.active == self.merged
    }

    /// Decides whether a new file is stored at once, or tried. It is compared with the confirmed file and not with the
    /// one on trial, so that a harmless further change cannot confirm a trial.
    pub fn propose(&self, content: &[u8]) -> Result<Procedure, Vec<Mistake>> {
        let mistakes = NodeYaml::parse(content).mistakes_alone();
        if !mistakes.is_empty() {
            return Err(mistakes);
        }

        let merged = match &self.shared {
            Some(layer) => layer.below(content)?,
            None => content.to_vec(),
        };
        let difference = Difference::between(&self.effective_with(&self.confirmed), &self.with_keys(merged));
        Ok(if difference.can_cut_off { Procedure::Try } else { Procedure::Store })
    }

    /// Applies a file until `deadline`. It replaces an earlier trial.
    pub fn begin_trial(&mut self, content: &[u8], deadline: Time) {
        self.trial = Some(UnconfirmedTrial { content: content.to_vec(), deadline, shared: None });
        self.is_rolled_back = false;
        self.merge();
    }

    /// The file to store for a confirmation at `now`. `connection_ticks` is the start of its SSH connection, if any.
    pub fn confirm(&self, now: Time, connection_ticks: Option<u64>) -> Result<&[u8], NoTrial> {
        // Only a change that can cut the owner off needs a new SSH connection as proof.
        let difference = Difference::between(&self.effective_with(&self.confirmed), &self.merged);
        let connection_ticks = if difference.can_cut_off { connection_ticks } else { None };

        match &self.trial {
            Some(_) if self.is_following() => Err(NoTrial::None),
            Some(trial) if now >= trial.deadline => Err(NoTrial::RolledBack),
            Some(_) if !self.is_converged() => Err(NoTrial::NotActive),
            Some(_) if connection_ticks.is_some() && self.activated_ticks.is_none() => Err(NoTrial::NotApplied),
            Some(_) if connection_ticks.is_some() && connection_ticks < self.activated_ticks => Err(NoTrial::OldLogin),
            Some(trial) => Ok(&trial.content),
            None if self.is_rolled_back => Err(NoTrial::RolledBack),
            None => Err(NoTrial::None),
        }
    }

    /// Whether the trial is of a cluster.yaml that the owner has confirmed on another machine.
    pub(super) fn is_following(&self) -> bool {
        self.shared_trial().is_some_and(|trial| trial.proof != Proof::Owner)
    }

    /// Records that the partition has this good file now.
    pub fn stored(&mut self, content: &[u8]) {
        self.confirmed = content.to_vec();
        self.trial = None;
        self.is_rolled_back = false;
        self.file_problems.clear();
        self.must_restore = false;
        self.is_newly_shared = false;
        if let Some(CheckedTrial { subject: Subject::Own(former), .. }) = &mut self.checked_trial {
            former.take_if(|former| !is_reversible(former, content));
        }
        self.merge();
    }

    /// Decides the next step. The state must be saved before the step is performed: after a crash it is repeated.
    pub fn next(&mut self, now: Time) -> Step {
        if self.deadline().is_some_and(|deadline| now >= deadline) {
            self.is_rolled_back = !self.is_following();
            self.trial = None;
            self.merge();
        }

        if self.active != self.merged {
            let effects = Difference::between(&self.active, &self.merged).effects;
            self.due.get_or_insert_default().extend(effects);
            self.active.clone_from(&self.merged);
        }

        match &self.due {
            Some(effects) => Step::Activate(self.active.clone(), effects.clone()),
            None => Step::Wait(self.deadline()),
        }
    }

    /// Records that the last [`Step::Activate`] is done. `ticks` is the time in clock ticks since boot, or `None` if a
    /// unit has yet to change the kernel. The call is then repeated when it has.
    pub fn activated(&mut self, ticks: Option<u64>) {
        self.due = None;
        self.activated_ticks = ticks;
    }

    /// Everything that the status shows of the configuration.
    pub fn problems(&self) -> Vec<Finding> {
        let subject = self.checked_trial.as_ref().map(|trial| &trial.subject);
        let note = |key: &str, text: &str, remedy: &str| Finding::note(Kind::Config, key, text, remedy);
        let confirm = "keep it with 'node-agent config confirm'";
        let trial = match self.trial {
            Some(_) if self.is_following() => None,
            Some(UnconfirmedTrial { shared: Some(_), .. }) => {
                Some(note("a-change-of-cluster.yaml-is-on-trial", "a change of cluster.yaml is on trial", confirm))
            }
            Some(_) => Some(note("a-change-of-node.yaml-is-on-trial", "a change of node.yaml is on trial", confirm)),
            None if matches!(subject, Some(Subject::Own(Some(_)))) => {
                let text = "a change of node.yaml is on trial: the machine keeps it if its checks pass";
                Some(note("a-change-of-node.yaml-is-on-trial", text, ""))
            }
            None if matches!(subject, Some(Subject::Own(None))) => {
                let key = "the-machine-checks-a-change-of-node.yaml-and-other-changes-wait-for-that";
                Some(note(key, "the machine checks a change of node.yaml, and other changes wait for that", ""))
            }
            None if self.is_rolled_back => {
                let key = "a-change-of-the-settings-was-rolled-back-because-it-was-not-confirmed-in-time";
                let text = "a change of the settings was rolled back, because it was not confirmed in time";
                Some(note(key, text, "correct it, and apply it again"))
            }
            None => None,
        };

        let mut problems = self.file_problems.clone();
        problems.extend_from_slice(&self.unit_problems);
        if let Some(message) = NodeYaml::parse(&self.merged).ignored_keys() {
            let key = "this-version-ignores-a-part-of-node.yaml";
            problems.push(Finding::from_message(Severity::Warning, Kind::Config, key, message));
        }

        // The trial and the overrides are only notes: the owner has chosen them, or has seen them at the terminal.
        problems.extend(trial);
        if let Some(layer) = self.wanted_shared() {
            problems.extend(origins::overrides(self.wanted(), layer));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::{Effect, NoTrial, Procedure, State, Step, Time};
    use kit::node_yaml::file;

    fn at(secs: u64) -> Time {
        Time::from_secs(secs)
    }

    /// Runs the unit `node-yaml` until it waits. Returns the file that it has activated, and the time that it waits for.
    fn converge(state: &mut State, now: u64) -> (Option<Vec<u8>>, Option<u64>) {
        let mut activated = None;
        loop {
            match state.next(at(now)) {
                Step::Activate(content, _) => activated = Some(content),
                Step::Wait(deadline) => return (activated, deadline.map(Time::secs)),
            }
            state.activated(Some(now * 100 + 50));
        }
    }

    #[test]
    fn a_risky_change_is_rolled_back_unless_it_is_confirmed() {
        let old = file("");
        let new = file("firewall: {allow: [80]}");
        let mut state = State::booted(&old);
        assert_eq!(state.confirm(at(0), None), Err(NoTrial::None));
        assert_eq!(state.propose(&file("firewall: {allow: [0]}")).unwrap_err().len(), 1);
        assert_eq!(state.propose(&new), Ok(Procedure::Try));

        state.begin_trial(&new, at(120));
        assert_eq!(state.confirm(at(0), None), Err(NoTrial::NotActive));
        assert_eq!(converge(&mut state, 0), (Some(new.clone()), Some(120)));
        assert_eq!(converge(&mut state, 119), (None, Some(120)));

        assert_eq!(state.confirm(at(1), Some(49)), Err(NoTrial::OldLogin));
        assert_eq!(state.confirm(at(1), Some(50)), Ok(&new[..]));

        let mut confirmed = state.clone();
        assert_eq!(confirmed.confirm(at(119), None), Ok(&new[..]));
        confirmed.stored(&new);
        assert_eq!(converge(&mut confirmed, 120), (None, None));
        assert_eq!(confirmed.problems(), Vec::new());

        assert_eq!(state.confirm(at(120), None), Err(NoTrial::RolledBack));
        assert_eq!(converge(&mut state, 120), (Some(old), None));
        assert_eq!(state.confirm(at(121), None), Err(NoTrial::RolledBack));
        assert_eq!(state.problems().len(), 1);
    }

    #[test]
    fn a_firewall_that_is_not_loaded_is_confirmed_only_on_the_console() {
        let new = file("firewall: {allow: [80]}");
        let mut state = State::booted(&file(""));
        state.begin_trial(&new, at(120));

        assert!(matches!(state.next(at(0)), Step::Activate(..)));
        state.activated(None);
        assert_eq!(state.confirm(at(30), Some(2900)), Err(NoTrial::NotApplied));
        assert_eq!(state.confirm(at(30), None), Ok(&new[..]));

        state.activated(Some(4000));
        assert_eq!(state.confirm(at(50), Some(2900)), Err(NoTrial::OldLogin));
        assert_eq!(state.confirm(at(50), Some(4100)), Ok(&new[..]));
    }

    #[test]
    fn a_second_change_neither_confirms_a_trial_nor_becomes_its_way_back() {
        let old = file("");
        let second = file("network: {mtu: 1400} # a comment");
        let mut state = State::booted(&old);
        state.begin_trial(&file("network: {mtu: 1400}"), at(120));
        converge(&mut state, 0);

        assert_eq!(state.propose(&file("# a comment")), Ok(Procedure::Store));
        assert_eq!(state.propose(&second), Ok(Procedure::Try));

        state.begin_trial(&second, at(180));
        assert_eq!(converge(&mut state, 130), (Some(second), Some(180)));
        assert_eq!(converge(&mut state, 180), (Some(old), None));
    }

    #[test]
    fn only_a_bootable_and_risky_edit_of_the_partition_counts_as_untried() {
        let state = State::booted(&file(""));
        assert!(state.is_untried(&file("network: {address: 10.0.0.7/24}")));
        assert!(!state.is_untried(&file("# a comment")));
        assert!(!state.is_untried(&file("network: {address: wrong}")));
    }

    #[test]
    fn an_interrupted_activation_is_repeated_and_undone() {
        let old = file("");
        let new = file("network: {mtu: 1400}");
        let mut state = State::booted(&old);
        state.begin_trial(&new, at(120));
        for (now, content) in [(0, &new), (1, &new), (120, &old), (121, &old)] {
            assert!(state.next(at(now)) == Step::Activate(content.clone(), [Effect::Network].into()), "{now}");
            state = serde_json::from_str(&serde_json::to_string(&state).unwrap()).unwrap();
        }
    }

    #[test]
    fn nothing_is_stored_until_the_image_is_good() {
        let mut status = super::ApplianceStatus::default();
        assert_eq!(Procedure::Store.on(&status), Procedure::Store);
        status.is_trial_boot = true;
        assert_eq!(Procedure::Store.on(&status), Procedure::Try);
        status.is_marked_good = true;
        assert_eq!(Procedure::Store.on(&status), Procedure::Store);
    }

    #[test]
    fn a_key_of_a_later_version_is_a_warning_at_boot_and_cannot_be_applied() {
        let later = file("telemetry: true");
        let state = State::booted(&later);

        let problem = state.problems()[0].to_string();
        assert!(problem.contains("telemetry: unknown key"), "{problem}");
        assert!(state.propose(&later).is_err());
    }
}
