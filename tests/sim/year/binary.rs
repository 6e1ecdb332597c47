//! The builds of k3s, the unit `k3s-binary`, and the checks of whether a build may start on a machine's data.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use clusteros_init::base::rng::Rng;
use clusteros_init::config::k3s_binary::Checksum;
use clusteros_init::findings::Finding;
use clusteros_init::k3s_policy::Role;
use clusteros_init::k3s_policy::transition::{EncryptionKeys, Objection, Setup, Transition, judge};
use clusteros_init::k3s_policy::version::Version;
use clusteros_init::upkeep::k3s_binary::trial::Trial;
use clusteros_init::upkeep::k3s_binary::{self, Action, Facts, Fault, Keeper, Origin, Service, Switch};
use clusteros_init::upkeep::lease::{Reason, Urgency};

use crate::audit::Cause;
use crate::calendar::{DAY, MINUTE};
use crate::configuration::Active;
use crate::health::RUN_SECS;
use crate::machine::NAMES;
use crate::world::{Timer, World};

/// A binary of k3s. The default is that of the images.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Build {
    pub minor: u8,
    pub patch: u8,
    /// Whether it exits soon after each start.
    pub is_broken: bool,
}

impl Default for Build {
    fn default() -> Build {
        Build { minor: 34, patch: 0, is_broken: false }
    }
}

impl Build {
    pub fn of(checksum: Option<Checksum>) -> Build {
        let decode = |Checksum([minor, patch, broken, ..])| Build { minor, patch, is_broken: broken == 1 };
        checksum.map(decode).unwrap_or_default()
    }

    /// The build whose checksum `file` names. The follower asks at each step, and the YAML parser would be too slow.
    fn named_in(file: &[u8]) -> Build {
        let text = String::from_utf8_lossy(file);
        let Some((_, rest)) = text.split_once("sha256") else { return Build::default() };
        let mut hex_words = rest.split(|it: char| !it.is_ascii_hexdigit());
        Build::of(hex_words.find_map(Checksum::parse))
    }

    pub fn checksum(self) -> Checksum {
        let mut bytes = [0xab; 32];
        bytes[..3].copy_from_slice(&[self.minor, self.patch, self.is_broken.into()]);
        Checksum(bytes)
    }

    fn version(self) -> Version {
        Version { minor: self.minor.into(), patch: self.patch.into(), revision: 1 }
    }

    /// Judges whether this build may start on data that `last` has run with.
    fn judge(self, role: Role, last: Build, oldest_server: Option<Build>) -> Result<(), Objection> {
        let setup = |build: Build| Setup { version: Some(build.version()), ..Setup::default() };
        judge(&Transition {
            role,
            last: Some(setup(last)),
            new: setup(self),
            keys: EncryptionKeys::Missing,
            oldest_server: oldest_server.map(Build::version),
            ignored: BTreeSet::new(),
        })
    }
}

/// What a disk has of k3s.
#[derive(Default)]
pub struct Store {
    stored: BTreeSet<Checksum>,
    pub selected: Option<Checksum>,
    trial: Option<Trial>,
    /// The build that has last run with the data.
    pub last: Build,
}

impl Store {
    pub fn select_at_boot(&mut self, active: &Active) {
        if self.trial.as_ref().is_none_or(|trial| Some(trial.binary) != self.selected) {
            self.selected = k3s_binary::select_at_boot(&active.binary, &self.stored, self.selected, true);
        }
    }
}

/// The process of the unit, and what it publishes.
pub struct Unit {
    keeper: Keeper,
    began: u64,
    /// The slow action that is under way: a drain or a download.
    running: Option<Action>,
    pub switch: Switch,
    pub problem: Option<Finding>,
}

impl Unit {
    pub fn new(now: u64, active: &Active, store: &Store) -> Unit {
        let keeper = Keeper::resume(active.binary.clone(), store.trial.clone());
        Unit { keeper, began: now, running: None, switch: Switch::Running, problem: None }
    }

    pub fn is_draining(&self) -> bool {
        self.running == Some(Action::Drain)
    }
}

impl World {
    pub fn judge_build(&self, at: usize, build: Build) -> Result<(), Objection> {
        let servers = self.servers().filter(|server| *server != at && self.serves(*server, at));
        let oldest = servers.map(|server| self.machines[server].disk.k3s.last).min();
        let Some(role) = self.role(at) else { return Ok(()) };
        build.judge(role, self.machines[at].disk.k3s.last, oldest)
    }

    /// Returns the check of a merged file, which runs before any download. It knows the version of a build only from
    /// its URL, and only builds with an even patch number have it there.
    pub fn judge_of_settings(&self, at: usize) -> impl Fn(&[u8]) -> base::Result<()> + use<> {
        let machine = &self.machines[at];
        let role = self.role(at);
        let last = machine.disk.k3s.last;
        let active_build = machine.system().active.values.build;

        move |merged| {
            let build = Build::named_in(merged);
            let Some(role) = role else { return Ok(()) };
            if build == active_build || !build.patch.is_multiple_of(2) {
                return Ok(());
            }

            match build.judge(role, last, None) {
                Err(Objection::Refused(it) | Objection::NeedsRestore(it)) => Err(it.message.into()),
                _ => Ok(()),
            }
        }
    }

    /// Runs the unit `k3s-binary` until it waits, or starts a slow action.
    pub fn keep_binary(&mut self, at: usize) {
        let mut due = self.machines[at].system_mut().binary.running.take();
        let secs = loop {
            if let Some(action) = due {
                let result = self.perform_for_binary(at, action);
                let unit = &mut self.machines[at].system_mut().binary;
                unit.keeper.record(action, result, Duration::from_secs(self.now - unit.began));
            }

            let facts = self.binary_facts(at);
            let unit = &mut self.machines[at].system_mut().binary;
            let action = unit.keeper.next(&facts);
            unit.problem = unit.keeper.problem(&facts);
            unit.switch = unit.keeper.switch(&facts);

            match action {
                Action::Exit => return,
                // Skips the polls of an idle keeper, which would find nothing to do.
                Action::Wait(pause) if pause.as_secs() == MINUTE && unit.problem.is_none() => break DAY,
                Action::Wait(pause) => break pause.as_secs(),
                Action::Drain | Action::Fetch(Origin::Source) => {
                    unit.running = Some(action);
                    break 5 + self.rng.next() % 85;
                }
                _ => due = Some(action),
            }
        };
        self.set(at, Timer::Binary, Some(self.now + secs));
    }

    fn binary_facts(&self, at: usize) -> Facts {
        let store = &self.machines[at].disk.k3s;
        let system = self.machines[at].system();
        let peers = self.others(at).filter(|to| self.reaches(at, *to));
        Facts {
            elapsed: Duration::from_secs(self.now - system.binary.began),
            stored: store.stored.clone(),
            selected: store.selected,
            has_program: true,
            has_tools: true,
            has_run: true,
            service: if self.is_k3s_up(at) { Service::Up } else { Service::Starting },
            starts: if self.is_k3s_crashing(at) { (self.uptime(at) / RUN_SECS) as u32 } else { 0 },
            keeps_restarting: self.is_k3s_crashing(at),
            is_confirmed: true,
            must_restart: system.must_restart.is_some(),
            must_uncordon: system.must_uncordon,
            peers: peers.map(|to| Ipv4Addr::new(10, 0, 0, to as u8)).collect(),
        }
    }

    fn perform_for_binary(&mut self, at: usize, action: Action) -> Result<(), Fault> {
        self.permit_for_binary(at, action)?;
        if matches!(action, Action::Drain | Action::Select(_) | Action::GoBack(_)) {
            self.log(NAMES[at], format!("k3s-binary: {action:?}").split('(').next().unwrap_or_default());
        }

        let trial =
            if action == Action::RepeatChecks { self.machines[at].system().binary.keeper.trial() } else { None };
        let results = self.run_checks(at, trial.map(|trial| &trial.before));
        let (disk, system) = self.machines[at].running();
        let store = &mut disk.k3s;
        let keeper = &mut system.binary.keeper;
        match action {
            Action::Remove(binary) => _ = store.stored.remove(&binary),
            Action::Fetch(_) => store.stored.extend(keeper.wanted().map(|binary| binary.sha256)),
            Action::NoteChecks => keeper.noted(&results),
            Action::RepeatChecks => keeper.checked(&results, Duration::from_secs(self.now - system.binary.began)),
            Action::StoreTrial => store.trial = keeper.trial().cloned(),
            Action::GoBack(previous) => {
                store.selected = previous;
                system.must_restart = Some(Cause::WayBack);
            }
            Action::Select(binary) => {
                store.selected = Some(binary);
                system.must_restart = Some(Cause::Edit);
            }
            Action::Drain => system.must_uncordon = true,
            Action::Uncordon => system.must_uncordon = false,
            Action::Restart => {
                let cause = system.must_restart.take().expect("a selection");
                self.restart_k3s(at, cause);
            }
            Action::ReleaseLease => self.release_lease(at, Reason::K3sBinary),
            Action::Judge(_) | Action::TakeLease | Action::Wait(_) | Action::Exit => {}
        }
        Ok(())
    }

    /// The part of an action that can fail.
    fn permit_for_binary(&mut self, at: usize, action: Action) -> Result<(), Fault> {
        let needs = |is_there: bool| if is_there { Ok(()) } else { Err(Fault::Unavailable("no answer".to_owned())) };
        let judge = |binary| {
            self.judge_build(at, Build::of(binary)).map_err(|objection| match objection {
                Objection::ServersFirst(text) => Fault::Unavailable(text),
                Objection::NeedsRestore(refusal) | Objection::Refused(refusal) => Fault::Refused(refusal),
            })
        };

        match action {
            Action::Fetch(Origin::Source) => needs(self.is_online(at)),
            Action::Fetch(Origin::Peer(address)) => {
                let wanted = self.machines[at].system().active.values.build.checksum();
                needs(self.machines[usize::from(address.octets()[3])].disk.k3s.stored.contains(&wanted))
            }
            Action::Judge(binary) => judge(Some(binary)),
            Action::GoBack(previous) => judge(previous),
            Action::Drain | Action::Uncordon => needs(self.is_ready(at)),
            Action::TakeLease => {
                self.take_lease(at, Reason::K3sBinary, Urgency::Owner).map_err(|it| Fault::Unavailable(it.to_string()))
            }
            _ => Ok(()),
        }
    }
}
