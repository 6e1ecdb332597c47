//! The state machine of a change of node.yaml on a running machine.
//!
//! A command only states which file is wanted, and the unit `node-yaml` converges on it. A change that can cut the
//! owner off is a *trial*: it is in force, but is stored only when it is confirmed. So a reboot or a power cut rolls it back
//! as the timeout does, without any write.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::difference::{Difference, Effect};
use super::origins;
use super::shared_config::link::Link;
use crate::status::ApplianceStatus;
use config::shared_config::{self, Layer};
use config::{Mistake, NodeYaml};
use findings::{Finding, Kind};

/// The seconds after which an unconfirmed change is rolled back.
pub const CONFIRM_TIMEOUT_SECONDS: u64 = 120;

/// The configuration of a machine in this boot. Times are seconds since boot.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct State {
    /// The file to which a trial rolls back.
    confirmed: Vec<u8>,
    /// The cluster.yaml to which a trial rolls back.
    shared: Option<Layer>,
    trial: Option<Trial>,
    /// The wanted node.yaml, merged with the wanted cluster.yaml.
    merged: Vec<u8>,
    /// When an activation last restarted k3s.
    k3s_restarted: Option<u64>,
    /// Whether cluster.yaml has just got another k3s. The unit `k3s-binary` switches to it only after the trial.
    has_new_k3s: bool,
    /// The file that the units have, once `due` is done.
    active: Vec<u8>,
    /// The effects of an activation that has not finished.
    due: Option<BTreeSet<Effect>>,
    /// When the last activation has reached the kernel, in clock ticks since boot; `None` if it has not yet.
    activated_ticks: Option<u64>,
    /// Whether the last trial has timed out.
    is_rolled_back: bool,
    /// What is wrong with the stored file, or has happened to it.
    pub file_problems: Vec<Finding>,
    /// What is wrong with `units.d` of the partition.
    pub unit_problems: Vec<Finding>,
}

#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
struct Trial {
    content: Vec<u8>,
    deadline: u64,
    shared: Option<SharedTrial>,
}

/// The trial of a version of cluster.yaml.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct SharedTrial {
    /// The version.
    pub link: Link,
    /// Its file.
    pub layer: Layer,
    /// What keeps it.
    pub proof: Proof,
}

/// What shows that a version of cluster.yaml works on this machine.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Proof {
    /// The owner confirms it. No other node knows the version until then.
    Owner,
    /// The machine works as before.
    Health {
        /// One of these peers must answer again, unless there is none.
        witnesses: BTreeSet<String>,
        /// Whether k3s must be ready again.
        needs_k3s: bool,
    },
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
    /// The change is not in force yet, so the owner has not seen it work.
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
    Wait(Option<u64>),
}

impl State {
    /// The state of a machine that has booted with `content`.
    pub fn booted(content: &[u8]) -> State {
        State::booted_with(content, None)
    }

    /// The same, with the cluster.yaml that is in force.
    pub fn booted_with(content: &[u8], shared: Option<Layer>) -> State {
        let merged = shared_config::effective(content, shared.as_ref());
        State { confirmed: content.to_vec(), shared, active: merged.clone(), merged, ..State::default() }
    }

    /// What the units get: [`State::wanted`], merged with [`State::wanted_shared`].
    pub fn effective(&self) -> &[u8] {
        &self.merged
    }

    /// What the units would get with this node.yaml.
    pub fn effective_with(&self, content: &[u8]) -> Vec<u8> {
        shared_config::effective(content, self.shared.as_ref())
    }

    /// The cluster.yaml to which a trial rolls back.
    pub fn shared(&self) -> Option<&Layer> {
        self.shared.as_ref()
    }

    /// The cluster.yaml that is in force, or is about to be.
    pub fn wanted_shared(&self) -> Option<&Layer> {
        self.shared_trial().map(|trial| &trial.layer).or(self.shared.as_ref())
    }

    /// The trial, if it is one of cluster.yaml.
    pub fn shared_trial(&self) -> Option<&SharedTrial> {
        self.trial.as_ref()?.shared.as_ref()
    }

    /// Puts a cluster.yaml in force until `deadline`. It replaces an earlier trial.
    pub fn begin_shared_trial(&mut self, trial: SharedTrial, deadline: u64) {
        self.trial = Some(Trial { content: self.confirmed.clone(), deadline, shared: Some(trial) });
        self.is_rolled_back = false;
        self.merge();
    }

    /// Records that this cluster.yaml is stored as the one in force. That ends a trial of cluster.yaml.
    pub fn stored_shared(&mut self, layer: Option<Layer>) {
        self.trial.take_if(|trial| trial.shared.is_some());
        let binary = |layer: &Option<Layer>| layer.as_ref().map(|it| NodeYaml::parse(it.file.as_bytes()).k3s_binary);
        self.has_new_k3s |= binary(&self.shared).unwrap_or_default() != binary(&layer).unwrap_or_default();
        self.shared = layer;
        self.merge();
    }

    /// The confirmed node.yaml with its copies of the shared values; `None` if it has exactly those.
    pub fn mirrored(&self) -> Option<Vec<u8>> {
        self.shared.as_ref()?.mirrored(&self.confirmed)
    }

    /// When an activation last restarted k3s.
    pub fn k3s_restarted(&self) -> Option<u64> {
        self.k3s_restarted
    }

    /// Whether the units have the wanted file, and have changed the kernel for it.
    pub fn is_applied(&self) -> bool {
        self.is_converged() && self.activated_ticks.is_some()
    }

    fn merge(&mut self) {
        self.merged = shared_config::effective(self.wanted(), self.wanted_shared());
    }

    /// The node.yaml that is in force, or is about to be.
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
    pub fn deadline(&self) -> Option<u64> {
        self.trial.as_ref().map(|trial| trial.deadline)
    }

    /// Whether the units have the wanted file.
    pub fn is_converged(&self) -> bool {
        self.due.is_none() && self.active == self.merged && !self.has_new_k3s
    }

    /// Decides on a new file. It is compared with the confirmed one, so that a harmless change cannot confirm a trial.
    pub fn propose(&self, content: &[u8]) -> Result<Procedure, Vec<Mistake>> {
        let mistakes = NodeYaml::parse(content).mistakes_alone();
        if !mistakes.is_empty() {
            return Err(mistakes);
        }
        let merged = self.shared.as_ref().map_or_else(|| Ok(content.to_vec()), |layer| layer.below(content))?;
        let difference = Difference::between(&self.effective_with(&self.confirmed), &merged);
        Ok(if difference.can_cut_off { Procedure::Try } else { Procedure::Store })
    }

    /// Puts a file in force until `deadline`. It replaces an earlier trial.
    pub fn begin_trial(&mut self, content: &[u8], deadline: u64) {
        (self.trial, self.is_rolled_back) = (Some(Trial { content: content.to_vec(), deadline, shared: None }), false);
        self.merge();
    }

    /// The file to store for a confirmation at `now`. `connection_ticks` is the start of its SSH connection, if any.
    pub fn confirm(&self, now: u64, connection_ticks: Option<u64>) -> Result<&[u8], NoTrial> {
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
    fn is_following(&self) -> bool {
        self.shared_trial().is_some_and(|trial| trial.proof != Proof::Owner)
    }

    /// Records that the partition has this good file now.
    pub fn stored(&mut self, content: &[u8]) {
        (self.confirmed, self.trial, self.is_rolled_back) = (content.to_vec(), None, false);
        self.file_problems.clear();
        self.merge();
    }

    /// Decides the next step. The state must be saved before the step is performed: after a crash it is repeated.
    pub fn next(&mut self, now: u64) -> Step {
        if self.deadline().is_some_and(|deadline| now >= deadline) {
            (self.is_rolled_back, self.trial) = (!self.is_following(), None);
            self.merge();
        }
        if std::mem::take(&mut self.has_new_k3s) {
            self.k3s_restarted = Some(now);
        }
        if self.active != self.merged {
            let difference = Difference::between(&self.active, &self.merged);
            if difference.restarts_k3s() {
                self.k3s_restarted = Some(now);
            }
            let effects = difference.effects;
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
        (self.due, self.activated_ticks) = (None, ticks);
    }

    /// Everything that the status shows of the configuration.
    pub fn problems(&self) -> Vec<Finding> {
        let note = match self.trial {
            Some(_) if self.is_following() => None,
            Some(Trial { shared: Some(_), .. }) => {
                Some("a change of cluster.yaml is on trial; keep it with 'node-agent config confirm'")
            }
            Some(_) => Some("a change of node.yaml is on trial; keep it with 'node-agent config confirm'"),
            None => self.is_rolled_back.then_some(
                "a change of the settings was rolled back, because it was not confirmed in time; correct it, and apply it again",
            ),
        };
        let overrides = self.wanted_shared().and_then(|layer| origins::overrides(self.wanted(), layer));
        let ignored =
            NodeYaml::parse(&self.merged).ignored_keys().into_iter().map(|it| Finding::warning(Kind::Config, it));
        // The owner has chosen these, or has seen them at the terminal.
        let notes = note.map(str::to_owned).into_iter().chain(overrides).map(|text| Finding::note(Kind::Config, text));
        self.file_problems.iter().chain(&self.unit_problems).cloned().chain(ignored).chain(notes).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Effect, NoTrial, Procedure, State, Step};
    use crate::config::sample::file;

    /// Runs the unit `node-yaml` until it waits. Returns the file that it has activated, and the time that it waits for.
    fn converge(state: &mut State, now: u64) -> (Option<Vec<u8>>, Option<u64>) {
        let mut activated = None;
        loop {
            match state.next(now) {
                Step::Activate(content, _) => activated = Some(content),
                Step::Wait(deadline) => return (activated, deadline),
            }
            state.activated(Some(now * 100 + 50));
        }
    }

    #[test]
    fn a_risky_change_is_rolled_back_unless_it_is_confirmed() {
        let (old, new) = (file(""), file("firewall: {allow: [80]}"));
        let mut state = State::booted(&old);
        assert_eq!(state.confirm(0, None), Err(NoTrial::None));
        assert_eq!(state.propose(&file("firewall: {allow: [0]}")).unwrap_err().len(), 1);
        assert_eq!(state.propose(&new), Ok(Procedure::Try));
        state.begin_trial(&new, 120);
        assert_eq!(state.confirm(0, None), Err(NoTrial::NotActive));
        assert_eq!(converge(&mut state, 0), (Some(new.clone()), Some(120)));
        assert_eq!(converge(&mut state, 119), (None, Some(120)));

        assert_eq!((state.confirm(1, Some(49)), state.confirm(1, Some(50))), (Err(NoTrial::OldLogin), Ok(&new[..])));

        let mut confirmed = state.clone();
        assert_eq!(confirmed.confirm(119, None), Ok(&new[..]));
        confirmed.stored(&new);
        assert_eq!((converge(&mut confirmed, 120), confirmed.problems()), ((None, None), Vec::new()));

        assert_eq!(state.confirm(120, None), Err(NoTrial::RolledBack));
        assert_eq!(converge(&mut state, 120), (Some(old), None));
        assert_eq!((state.confirm(121, None), state.problems().len()), (Err(NoTrial::RolledBack), 1));
    }

    #[test]
    fn a_firewall_that_is_not_loaded_is_confirmed_only_on_the_console() {
        let new = file("firewall: {allow: [80]}");
        let mut state = State::booted(&file(""));
        state.begin_trial(&new, 120);
        assert!(matches!(state.next(0), Step::Activate(..)));
        state.activated(None);
        assert_eq!((state.confirm(30, Some(2900)), state.confirm(30, None)), (Err(NoTrial::NotApplied), Ok(&new[..])));
        state.activated(Some(4000));
        assert_eq!(state.confirm(50, Some(2900)), Err(NoTrial::OldLogin));
        assert_eq!(state.confirm(50, Some(4100)), Ok(&new[..]));
    }

    #[test]
    fn a_second_change_neither_confirms_a_trial_nor_becomes_its_way_back() {
        let (old, second) = (file(""), file("network: {mtu: 1400} # a comment"));
        let mut state = State::booted(&old);
        state.begin_trial(&file("network: {mtu: 1400}"), 120);
        converge(&mut state, 0);
        assert_eq!(state.propose(&file("# a comment")), Ok(Procedure::Store));
        assert_eq!(state.propose(&second), Ok(Procedure::Try));
        state.begin_trial(&second, 180);
        assert_eq!(converge(&mut state, 130), (Some(second), Some(180)));
        assert_eq!(converge(&mut state, 180), (Some(old), None));
    }

    #[test]
    fn a_risky_edit_of_the_partition_is_no_way_back() {
        let state = State::booted(&file(""));
        assert!(state.is_untried(&file("network: {address: 10.0.0.7/24}")));
        assert!(!state.is_untried(&file("# a comment")) && !state.is_untried(&file("network: {address: wrong}")));
    }

    #[test]
    fn an_interrupted_activation_is_repeated_and_undone() {
        let (old, new) = (file(""), file("network: {mtu: 1400}"));
        let mut state = State::booted(&old);
        state.begin_trial(&new, 120);
        for (now, content) in [(0, &new), (1, &new), (120, &old), (121, &old)] {
            assert!(state.next(now) == Step::Activate(content.clone(), [Effect::Network].into()), "{now}");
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
        assert!(state.problems()[0].to_string().contains("telemetry: unknown key") && state.propose(&later).is_err());
    }
}
