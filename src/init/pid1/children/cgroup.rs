//! The units' cgroups. Each unit has `NAME.service` below the node's cgroup. It is created when the unit starts, and
//! removed once it has no process. No descriptor is kept: a directory is opened when it is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::cgroup_delegation::{Delegation, write_control};
use crate::common::logger;
use sys::file::kernel_files;
use sys::spawn::cgroup::Membership;
use sys::spawn::mark;
use sys::{process, signal};
use units::boot::cgroup::{INIT_SCOPE, Reason, UNIT_SUFFIX, controllers, members};
use units::control::Usage;
use units::control::resource_usage::{entry, number};
use units::unit::messages::errno_text;
use units::unit::table::cgroup::Knob;
use units::unit::table::{UnenforcedLimits, unenforced_limits};
use units::unit::{Errno, Kill, Role, Table, Unit};

/// The end of a message, with cause and remedy, for a system on which PID 1 cannot tell to which unit a daemon belongs.
pub const WITHOUT_MARKS: &str = "there are no cgroups, and none of the limits rttime, rss and locks can be set to mark \
                                 a unit's processes; leave one of these limits unlimited";

/// The maximum depth of cgroups searched below a unit's cgroup. The kernel has no limit, but units do not nest deeper.
const MAX_DEPTH: usize = 16;
/// The maximum number of `main-N` cgroups of a unit. A start uses another one if processes of earlier starts still run
/// and have enabled controllers for child cgroups.
const MAX_MAIN_CGROUPS: usize = 64;
/// The maximum number of passes to kill a cgroup without `cgroup.kill` (before Linux 5.14). The cgroup is frozen in the
/// meantime, so one pass is enough.
const MAX_KILL_PASSES: usize = 8;

#[derive(Debug)]
pub struct Cgroups {
    delegation: Delegation,
    /// The limits that can be set on this system.
    knobs: Vec<Knob>,
    /// By unit: the number of out-of-memory kills in its cgroup at its last start.
    oom_kills_at_start: BTreeMap<String, u64>,
    /// Units whose cgroup is to be removed when it is empty.
    pending_removal: BTreeSet<String>,
    /// Units whose cgroup was created since the last exec of PID 1, and has not been killed through `cgroup.kill`
    /// since.
    unkilled: BTreeSet<String>,
}

impl Cgroups {
    /// Creates the state from `delegation`, the result of preparing the node's cgroup tree. Cgroups left by an earlier
    /// run are removed when they are empty, or used again by a unit of the same name.
    pub fn new(delegation: Delegation) -> Cgroups {
        let mut cgroups = Cgroups {
            delegation,
            knobs: Vec::new(),
            oom_kills_at_start: BTreeMap::new(),
            pending_removal: BTreeSet::new(),
            unkilled: BTreeSet::new(),
        };

        if let Some(root) = cgroups.root() {
            let init = root.join(INIT_SCOPE);
            let knobs = Knob::ALL.iter().copied().filter(|knob| init.join(knob.file()).exists()).collect();
            let left = kernel_files::subdirectories(root)
                .iter()
                .filter_map(|name| name.strip_suffix(UNIT_SUFFIX).map(str::to_owned))
                .collect();
            cgroups.knobs = knobs;
            cgroups.pending_removal = left;
            cgroups.remove_empty(|_| false);

            // The remaining cgroups have processes, which were started before a re-exec.
            for name in &cgroups.pending_removal {
                if let Some(directory) = cgroups.unit_path(name) {
                    cgroups.oom_kills_at_start.insert(name.clone(), count_oom_kills(&directory));
                }
            }
        }

        cgroups
    }

    /// Restores the state from a snapshot. `root` is the directory of the cgroups, if there is one; `oom_kills` is, by
    /// unit, the number of out-of-memory kills at its start.
    pub fn take_over(root: Option<String>, oom_kills: Vec<(String, u64)>) -> Cgroups {
        let done = |root: String| Delegation::Done { root: root.into(), refused: Vec::new() };
        let mut cgroups = Cgroups::new(root.map_or(Delegation::Without(Reason::Before), done));
        cgroups.oom_kills_at_start = oom_kills.into_iter().collect();
        cgroups
    }

    /// The directory of the units' cgroups; `None` if units have no cgroups.
    pub fn root_path(&self) -> Option<String> {
        self.root().map(|root| root.to_string_lossy().into_owned())
    }

    /// The number of out-of-memory kills in the unit's cgroup at its last start.
    pub fn oom_kills_at_start(&self, name: &str) -> Option<u64> {
        self.oom_kills_at_start.get(name).copied()
    }

    fn root(&self) -> Option<&Path> {
        match &self.delegation {
            Delegation::Done { root, .. } => Some(root),
            Delegation::Without(_) => None,
        }
    }

    /// The path of the unit's cgroup; `None` if units have no cgroups.
    fn unit_path(&self, name: &str) -> Option<PathBuf> {
        self.root().map(|root| root.join(format!("{name}{UNIT_SUFFIX}")))
    }

    /// Logs in one line, at startup, which cgroup features the units of `table` do not get.
    pub fn log_missing_features(&self, table: &Table) {
        let is_unmarked = self.root().is_none() && !mark::is_supported();
        if is_unmarked {
            log::warn!("unable to follow or stop programs that go into the background: {WITHOUT_MARKS}");
        }

        // One warning is enough. For a supervisord.conf nothing is logged, because it cannot ask for anything that
        // needs cgroups.
        let has_warned = self.warn(table);
        if has_warned || is_unmarked || table.units.iter().any(|unit| unit.supervisor.is_some()) {
            return;
        }

        match &self.delegation {
            Delegation::Without(Reason::NotInit | Reason::Before) => {}
            Delegation::Without(reason) => {
                let (cause, remedy) = reason.cause_and_remedy();
                match reason {
                    Reason::Unknown => log::info!("units have no cgroups: {cause}; {remedy}"),
                    Reason::HostTree => {
                        log::warn!(
                            "unable to give units cgroups: {cause}; a stop finds their processes all the same; {remedy}"
                        );
                    }
                    _ => log::info!(
                        "units have no cgroups: {cause}; a stop finds their processes all the same; {remedy}"
                    ),
                }
            }
            Delegation::Done { refused, .. } if refused.is_empty() => {}
            Delegation::Done { refused, .. } => {
                let names = format_refused(refused);
                log::info!("the cgroup controllers {names} could not be enabled; what they count is not known");
            }
        }
    }

    /// Warns in one line of the limits in `table` that cannot be set on this system. Returns whether there are any.
    pub fn warn(&self, table: &Table) -> bool {
        let Some(UnenforcedLimits { units, keys }) = unenforced_limits(table, &self.knobs) else { return false };
        match &self.delegation {
            Delegation::Without(reason) => {
                let (cause, remedy) = reason.cause_and_remedy();
                log::warn!("unable to limit {units}: {cause}; going on without {keys}; {remedy}");
            }
            Delegation::Done { refused, .. } if refused.is_empty() => log::warn!(
                "unable to limit {units}: this node was not given the controllers for it; going on without {keys}; let the host delegate them"
            ),
            Delegation::Done { refused, .. } => {
                let names = format_refused(refused);
                log::warn!(
                    "unable to limit {units}: the cgroup controllers {names} could not be enabled; going on without {keys}"
                );
            }
        }
        true
    }

    /// Returns the cgroup that a new process of `unit` enters, with its limits. `None`: the process stays in PID 1's
    /// cgroup.
    pub fn membership(&mut self, unit: &Unit, role: Role) -> Option<Membership> {
        let directory = self.unit_path(&unit.name)?;
        self.pending_removal.remove(&unit.name);
        let existed = exists(&directory);

        let mut target = directory.clone();
        if role == Role::Main {
            let count = if existed { count_oom_kills(&directory) } else { 0 };
            self.oom_kills_at_start.insert(unit.name.clone(), count);
            if existed {
                target = choose_cgroup(&directory, unit.kill == Kill::Cgroup);
            }
        } else if has_enabled_controllers(&directory) {
            // A cgroup that has enabled controllers for child cgroups accepts no process. The processes in the child
            // cgroups must not be disturbed.
            return None;
        }

        let c_path = |path: &Path| CString::new(path.as_os_str().as_bytes()).ok();
        let mut settings = Vec::new();
        for knob in &self.knobs {
            let mut configured = (0..).zip(&unit.attributes.cgroup);
            let (value, detail) = match configured.find(|(_, setting)| setting.knob == *knob) {
                Some((at, setting)) => (setting.text.as_str(), Some(at)),
                // A limit set by an earlier start is reset.
                None if existed => (knob.default(), None),
                None => continue,
            };
            settings.push((c_path(&directory.join(knob.file()))?, CString::new(value).ok()?, detail));
        }

        if !existed {
            self.unkilled.insert(unit.name.clone());
        }
        let killed = !self.unkilled.contains(&unit.name);
        Some(Membership { procs: c_path(&target.join("cgroup.procs"))?, directory: c_path(&target)?, killed, settings })
    }

    /// Kills all processes in the unit's cgroup.
    pub fn kill(&mut self, name: &str) {
        let Some(directory) = self.unit_path(name) else { return };
        self.unkilled.remove(name);
        match write_control(&directory.join("cgroup.kill"), "1") {
            Ok(()) => {}
            Err(error) => {
                // Kernels before 5.14 do not have this file.
                if error.kind() != ErrorKind::NotFound {
                    let cause = logger::cause(&error);
                    log::warn!("unable to kill the cgroup of {name} as one: {cause}; killing its processes one by one");
                }
                kill_each(&directory);
            }
        }
    }

    /// Whether `pid` is in the unit's cgroup or below it; `None` if the unit has no cgroup.
    pub fn has(&self, name: &str, pid: i32) -> Option<bool> {
        self.members(name).map(|pids| pids.contains(&pid))
    }

    /// The processes in the unit's cgroup and below it; `None` if the unit has no cgroup.
    pub fn members(&self, name: &str) -> Option<Vec<i32>> {
        let directory = self.unit_path(name).filter(|directory| exists(directory))?;
        Some(pids(&directory))
    }

    /// Marks the unit's cgroup for removal by [`Cgroups::remove_empty`], after a process of the unit has exited.
    pub fn mark_for_removal(&mut self, name: &str) {
        if self.root().is_some() {
            self.pending_removal.insert(name.to_owned());
        }
    }

    /// Whether [`Cgroups::remove_empty`] has a cgroup to remove.
    pub fn has_pending_removal(&self) -> bool {
        !self.pending_removal.is_empty()
    }

    /// Removes the empty cgroups that are marked for removal. `busy` tells whether PID 1 still has a process of the
    /// unit. A cgroup that cannot be removed yet is tried again at the next call.
    pub fn remove_empty(&mut self, busy: impl Fn(&str) -> bool) {
        let Some(root) = self.root().map(Path::to_owned) else { return };
        let oom_kills = &mut self.oom_kills_at_start;
        let unkilled = &mut self.unkilled;
        self.pending_removal.retain(|name| {
            let stays = busy(name) || !remove_if_empty(&root.join(format!("{name}{UNIT_SUFFIX}")));
            if !stays {
                oom_kills.remove(name);
                unkilled.remove(name);
            }
            stays
        });
    }

    /// The resource usage of the unit; `None` if it has no cgroup. Reading cgroup files does not wait for a disk.
    pub fn usage(&self, name: &str) -> Option<Usage> {
        let directory = self.unit_path(name)?;
        let read = |file: &str| kernel_files::read_text(directory.join(file));
        // Every cgroup of version 2 has this file. If it is missing, the cgroup does not exist.
        let cpu = read("cpu.stat")?;
        Some(Usage {
            memory: read("memory.current").and_then(|text| number(&text)),
            memory_peak: read("memory.peak").and_then(|text| number(&text)),
            cpu_us: entry(&cpu, "usage_usec"),
            pids: read("pids.current").and_then(|text| number(&text)),
            oom_kills: read("memory.events").and_then(|text| entry(&text, "oom_kill")),
        })
    }

    /// Whether the OOM killer has killed a process of the unit since its last start.
    pub fn was_oom_killed(&self, name: &str) -> bool {
        let before = self.oom_kills_at_start.get(name).copied();
        self.unit_path(name).zip(before).is_some_and(|(directory, before)| count_oom_kills(&directory) > before)
    }
}

/// The cgroup and all cgroups below it, deepest first.
fn tree(directory: &Path) -> Vec<PathBuf> {
    let mut found = vec![directory.to_owned()];
    let mut level = found.clone();
    for _ in 0..MAX_DEPTH {
        let below = |above: &PathBuf| {
            kernel_files::subdirectories(above).into_iter().map(|name| above.join(name)).collect::<Vec<_>>()
        };
        level = level.iter().flat_map(below).collect();
        if level.is_empty() {
            break;
        }
        found.extend(level.iter().cloned());
    }
    found.reverse();
    found
}

/// The processes in the cgroup and below it. The kernel lists pids of our own PID namespace, even if `/proc` shows
/// another one.
fn pids(directory: &Path) -> Vec<i32> {
    let texts = tree(directory)
        .into_iter()
        .map(|cgroup| kernel_files::read_text(cgroup.join("cgroup.procs")).unwrap_or_default());
    texts.flat_map(|text| members(&text).pids).collect()
}

/// Removes the cgroup and those below it, if they have no process. Returns whether the cgroup is gone.
fn remove_if_empty(directory: &Path) -> bool {
    if is_populated(directory) {
        return false;
    }
    for cgroup in tree(directory) {
        // Fails for a cgroup that is still in use, and for those above it.
        let _ = fs::remove_dir(cgroup);
    }
    !exists(directory)
}

/// Whether the cgroup exists. If the check fails, the cgroup counts as existing, because it may have processes.
fn exists(directory: &Path) -> bool {
    directory.try_exists().unwrap_or(true)
}

/// Whether the cgroup has enabled controllers for its child cgroups. The kernel then allows no process in it.
fn has_enabled_controllers(directory: &Path) -> bool {
    kernel_files::read_text(directory.join("cgroup.subtree_control")).is_some_and(|text| !controllers(&text).is_empty())
}

/// Returns a cgroup for the unit's next main process: the unit's own if it accepts processes, otherwise a `main-N`
/// below it. `all_killed`: all processes in the unit's cgroup were killed.
fn choose_cgroup(directory: &Path, all_killed: bool) -> PathBuf {
    let target = if make_enterable(directory, all_killed) {
        directory.to_owned()
    } else {
        // Processes that still run in the child cgroups keep their limits.
        let mut candidates = (1..=MAX_MAIN_CGROUPS).map(|number| directory.join(format!("main-{number}")));
        candidates.find(|target| make_enterable(target, false)).unwrap_or_else(|| directory.to_owned())
    };

    // A process created in a frozen cgroup never reaches its exec.
    for frozen in [directory, &target] {
        // Fails if the cgroup does not exist yet; then it is not frozen.
        let _ = write_control(&frozen.join("cgroup.freeze"), "0");
    }
    target
}

/// Disables the controllers for the child cgroups of `target`, if its processes are gone or killed. Returns whether it
/// accepts processes now.
fn make_enterable(target: &Path, all_killed: bool) -> bool {
    if has_enabled_controllers(target) && (all_killed || !is_populated(target)) {
        disable_controllers(target);
    }
    !has_enabled_controllers(target)
}

/// Whether there is a process in the cgroup or below it.
fn is_populated(directory: &Path) -> bool {
    kernel_files::read_text(directory.join("cgroup.events")).is_some_and(|text| entry(&text, "populated") == Some(1))
}

/// Lists the refused controllers, each with its error.
fn format_refused(refused: &[(String, i32)]) -> String {
    let causes = refused.iter().map(|(name, errno)| format!("{name} ({})", errno_text(Errno(*errno))));
    causes.collect::<Vec<_>>().join(", ")
}

/// Disables all controllers that a unit has enabled for cgroups below `directory`, so that `directory` accepts
/// processes again.
fn disable_controllers(directory: &Path) {
    for cgroup in tree(directory) {
        let file = cgroup.join("cgroup.subtree_control");
        for name in controllers(&kernel_files::read_text(&file).unwrap_or_default()) {
            // If this is refused, the process fails to enter the cgroup, and that is reported.
            let _ = write_control(&file, &format!("-{name}"));
        }
    }
}

/// Sends SIGKILL to each process, for kernels without `cgroup.kill`. The cgroup is frozen in the meantime: its
/// processes cannot fork, and cannot exit, which would free their pids for other processes.
fn kill_each(directory: &Path) {
    // Every supported cgroup of version 2 can be frozen, and SIGKILL also kills a frozen process.
    let _ = write_control(&directory.join("cgroup.freeze"), "1");
    for _ in 0..MAX_KILL_PASSES {
        let mut pids = pids(directory);
        pids.retain(|pid| *pid != process::own_pid());
        if pids.is_empty() {
            break;
        }
        for pid in pids {
            // ESRCH is not an error: the process is gone.
            let _ = signal::send(pid, libc::SIGKILL);
        }
    }
    let _ = write_control(&directory.join("cgroup.freeze"), "0");
}

/// The number of processes in the cgroup itself, not below it, that the OOM killer has killed.
fn count_oom_kills(directory: &Path) -> u64 {
    kernel_files::read_text(directory.join("memory.events.local"))
        .and_then(|text| entry(&text, "oom_kill"))
        .unwrap_or(0)
}
