//! The units' cgroups. Each unit has `NAME.service` below the node's cgroup. It is created when the unit starts, and
//! removed once it has no process. No descriptor is kept: a directory is opened when it is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::boot::cgroup::{ENDING, INIT, Reason, controllers, members};
use crate::control::Usage;
use crate::control::consumption::{entry, number};
use crate::sys::cgroup::Membership;
use crate::sys::{kernel, process, signal};
use crate::unit::cgroup::{Knob, Unmet, unmet};
use crate::unit::words::errno_text;
use crate::unit::{Errno, Kill, Role, Table, Unit};

use super::division::{Division, put};
use super::say;

/// The maximum depth of cgroups searched below a unit's cgroup. The kernel has no limit, but units do not nest deeper.
const DEPTH: usize = 16;
/// The maximum number of `main-N` cgroups of a unit. A start uses another one if processes of earlier starts still run
/// and have enabled controllers for child cgroups.
const PLACES: usize = 64;
/// The maximum number of passes to kill a cgroup without `cgroup.kill` (before Linux 5.14). The cgroup is frozen in the
/// meantime, so one pass is enough.
const PASSES: usize = 8;

/// The state of the units' cgroups.
#[derive(Debug)]
pub struct Cgroups {
    division: Division,
    /// The limits that can be set on this system.
    knobs: Vec<Knob>,
    /// By unit: the number of out-of-memory kills in its cgroup at its last start.
    killed: BTreeMap<String, u64>,
    /// Units whose cgroup is to be removed when it is empty.
    over: BTreeSet<String>,
    /// Units whose cgroup was created by this program and has not been killed since.
    unkilled: BTreeSet<String>,
}

impl Cgroups {
    /// Creates the state from `division`, the result of dividing the node's cgroup; `None` if it was not to be divided.
    /// Cgroups left by an earlier run are removed when they are empty, or used again by a unit of the same name.
    pub fn new(division: Option<Division>) -> Cgroups {
        let division = division.unwrap_or(Division::Without(Reason::NotInit));
        let mut cgroups = Cgroups {
            division,
            knobs: Vec::new(),
            killed: BTreeMap::new(),
            over: BTreeSet::new(),
            unkilled: BTreeSet::new(),
        };
        if let Some(root) = cgroups.root() {
            let init = root.join(INIT);
            let knobs = Knob::ALL.iter().copied().filter(|knob| init.join(knob.file()).exists()).collect();
            let left =
                kernel::folders(root).iter().filter_map(|name| name.strip_suffix(ENDING).map(str::to_owned)).collect();
            (cgroups.knobs, cgroups.over) = (knobs, left);
            cgroups.tidy(|_| false);
            // The remaining cgroups have processes, which were started before a re-exec.
            let names = cgroups.over.iter().cloned();
            let counted = names.filter_map(|name| Some((cgroups.folder(&name)?, name)));
            cgroups.killed = counted.map(|(folder, name)| (name, kills(&folder))).collect();
        }
        cgroups
    }

    /// Restores the state from a snapshot. `root` is the directory of the cgroups, if there is one; `killed` is, by
    /// unit, the number of out-of-memory kills at its start.
    pub fn take_over(root: Option<String>, killed: Vec<(String, u64)>) -> Cgroups {
        let done = |root: String| Division::Done { root: root.into(), refused: Vec::new() };
        let mut cgroups = Cgroups::new(Some(root.map_or(Division::Without(Reason::Before), done)));
        cgroups.killed = killed.into_iter().collect();
        cgroups
    }

    /// The directory of the units' cgroups; `None` if units have no cgroups.
    pub fn directory(&self) -> Option<String> {
        self.root().map(|root| root.to_string_lossy().into_owned())
    }

    /// The number of out-of-memory kills in the unit's cgroup at its last start.
    pub fn killed(&self, name: &str) -> Option<u64> {
        self.killed.get(name).copied()
    }

    fn root(&self) -> Option<&Path> {
        match &self.division {
            Division::Done { root, .. } => Some(root),
            Division::Without(_) => None,
        }
    }

    /// The path of the unit's cgroup; `None` if units have no cgroups.
    fn folder(&self, name: &str) -> Option<PathBuf> {
        self.root().map(|root| root.join(format!("{name}{ENDING}")))
    }

    /// Logs in one line, at the start, which cgroup features the units of `table` do not get.
    pub fn say(&self, table: &Table) {
        if self.warn(table) {
            return;
        }
        match &self.division {
            Division::Without(Reason::NotInit | Reason::Before) => {}
            Division::Without(reason) => {
                let (cause, remedy) = reason.words();
                match reason {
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
            Division::Done { refused, .. } if refused.is_empty() => {}
            Division::Done { refused, .. } => {
                let names = causes(refused);
                log::info!("the cgroup controllers {names} could not be switched on; what they count is not known");
            }
        }
    }

    /// Warns in one line of the limits in `table` that cannot be set on this system. Returns whether there are any.
    pub fn warn(&self, table: &Table) -> bool {
        let Some(Unmet { units, keys }) = unmet(table, &self.knobs) else { return false };
        match &self.division {
            Division::Without(reason) => {
                let (cause, remedy) = reason.words();
                log::warn!("unable to limit {units}: {cause}; going on without {keys}; {remedy}");
            }
            Division::Done { refused, .. } if refused.is_empty() => log::warn!(
                "unable to limit {units}: this node was not given the controllers for it; going on without {keys}; let the host delegate them"
            ),
            Division::Done { refused, .. } => {
                let names = causes(refused);
                log::warn!(
                    "unable to limit {units}: the cgroup controllers {names} could not be switched on; going on without {keys}"
                );
            }
        }
        true
    }

    /// Returns the cgroup that a new process of `unit` enters, with its limits. `None`: the process stays in PID 1's
    /// cgroup.
    pub fn membership(&mut self, unit: &Unit, role: Role) -> Option<Membership> {
        let folder = self.folder(&unit.name)?;
        self.over.remove(&unit.name);
        let old = is_there(&folder);
        let mut place = folder.clone();
        if role == Role::Main {
            let count = if old { kills(&folder) } else { 0 };
            self.killed.insert(unit.name.clone(), count);
            if old {
                place = choose_cgroup(&folder, unit.kill == Kill::Cgroup);
            }
        } else if has_enabled_controllers(&folder) {
            // A cgroup that has enabled controllers for child cgroups accepts no process. The processes in the child
            // cgroups must not be disturbed.
            return None;
        }
        let text = |path: &Path| CString::new(path.as_os_str().as_bytes()).ok();
        let mut settings = Vec::new();
        for knob in &self.knobs {
            let mut asked = (0..).zip(&unit.attributes.cgroup);
            let (value, detail) = match asked.find(|(_, setting)| setting.knob == *knob) {
                Some((at, setting)) => (setting.text.as_str(), Some(at)),
                // A limit set by an earlier start is reset.
                None if old => (knob.default(), None),
                None => continue,
            };
            settings.push((text(&folder.join(knob.file()))?, CString::new(value).ok()?, detail));
        }
        if !old {
            self.unkilled.insert(unit.name.clone());
        }
        let killed = !self.unkilled.contains(&unit.name);
        Some(Membership { procs: text(&place.join("cgroup.procs"))?, folder: text(&place)?, killed, settings })
    }

    /// Kills all processes in the unit's cgroup.
    pub fn kill(&mut self, name: &str) {
        let Some(folder) = self.folder(name) else { return };
        self.unkilled.remove(name);
        match put(&folder.join("cgroup.kill"), "1") {
            Ok(()) => {}
            Err(error) => {
                // Kernels before 5.14 do not have this file.
                if error.kind() != ErrorKind::NotFound {
                    let cause = say::cause(&error);
                    log::warn!("unable to kill the cgroup of {name} as one: {cause}; killing its processes one by one");
                }
                kill_each(&folder);
            }
        }
    }

    /// Whether `pid` is in the unit's cgroup or below it; `None` if the unit has no cgroup.
    pub fn has(&self, name: &str, pid: i32) -> Option<bool> {
        self.members(name).map(|pids| pids.contains(&pid))
    }

    /// The processes in the unit's cgroup and below it; `None` if the unit has no cgroup.
    pub fn members(&self, name: &str) -> Option<Vec<i32>> {
        let folder = self.folder(name).filter(|folder| is_there(folder))?;
        Some(pids(&folder))
    }

    /// Marks the unit's cgroup for removal by [`Cgroups::tidy`], after a process of the unit has ended.
    pub fn ended(&mut self, name: &str) {
        if self.root().is_some() {
            self.over.insert(name.to_owned());
        }
    }

    /// Whether [`Cgroups::tidy`] has a cgroup to remove.
    pub fn untidy(&self) -> bool {
        !self.over.is_empty()
    }

    /// Removes the empty cgroups that are marked for removal. `busy` tells whether PID 1 still has a process of the
    /// unit. A cgroup that cannot be removed yet is tried again at the next call.
    pub fn tidy(&mut self, busy: impl Fn(&str) -> bool) {
        let Some(root) = self.root().map(Path::to_owned) else { return };
        let (killed, unkilled) = (&mut self.killed, &mut self.unkilled);
        self.over.retain(|name| {
            let stays = busy(name) || !removed(&root.join(format!("{name}{ENDING}")));
            if !stays {
                killed.remove(name);
                unkilled.remove(name);
            }
            stays
        });
    }

    /// The resource usage of the unit; `None` if it has no cgroup. Reading cgroup files does not wait for a disk.
    pub fn usage(&self, name: &str) -> Option<Usage> {
        let folder = self.folder(name)?;
        let read = |file: &str| kernel::text(folder.join(file));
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
    pub fn lacked_memory(&self, name: &str) -> bool {
        let before = self.killed.get(name).copied();
        self.folder(name).zip(before).is_some_and(|(folder, before)| kills(&folder) > before)
    }
}

/// The cgroup and all cgroups below it, deepest first.
fn tree(folder: &Path) -> Vec<PathBuf> {
    let mut found = vec![folder.to_owned()];
    let mut level = found.clone();
    for _ in 0..DEPTH {
        let below =
            |above: &PathBuf| kernel::folders(above).into_iter().map(|name| above.join(name)).collect::<Vec<_>>();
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
fn pids(folder: &Path) -> Vec<i32> {
    let texts = tree(folder).into_iter().map(|one| kernel::text(one.join("cgroup.procs")).unwrap_or_default());
    texts.flat_map(|text| members(&text).pids).collect()
}

/// Removes the cgroup and those below it, if they have no process. Returns whether the cgroup is gone.
fn removed(folder: &Path) -> bool {
    if is_populated(folder) {
        return false;
    }
    for one in tree(folder) {
        // Fails for a cgroup that is still in use, and for those above it.
        let _ = fs::remove_dir(one);
    }
    !is_there(folder)
}

/// Whether the cgroup exists. One that the kernel does not show for an error may have processes, and counts.
fn is_there(folder: &Path) -> bool {
    folder.try_exists().unwrap_or(true)
}

/// Whether the cgroup has enabled controllers for its child cgroups. The kernel then allows no process in it.
fn has_enabled_controllers(folder: &Path) -> bool {
    kernel::text(folder.join("cgroup.subtree_control")).is_some_and(|text| !controllers(&text).is_empty())
}

/// Returns a cgroup for the unit's next main process: the unit's own if it accepts processes, otherwise a `main-N`
/// below it. `over`: all processes in the unit's cgroup were killed.
fn choose_cgroup(folder: &Path, over: bool) -> PathBuf {
    // Whether `place` accepts processes. If it has none, its controllers for child cgroups are disabled first.
    let takes = |place: &Path, over: bool| {
        if has_enabled_controllers(place) && (over || !is_populated(place)) {
            disable_controllers(place);
        }
        !has_enabled_controllers(place)
    };
    let place = if takes(folder, over) {
        folder.to_owned()
    } else {
        // Processes that still run in the child cgroups keep their limits.
        let mut places = (1..=PLACES).map(|number| folder.join(format!("main-{number}")));
        places.find(|place| takes(place, false)).unwrap_or_else(|| folder.to_owned())
    };
    // A process created in a frozen cgroup never reaches its exec.
    for frozen in [folder, &place] {
        // Fails if the cgroup does not exist yet; then it is not frozen.
        let _ = put(&frozen.join("cgroup.freeze"), "0");
    }
    place
}

/// Whether there is a process in the cgroup or below it.
fn is_populated(folder: &Path) -> bool {
    kernel::text(folder.join("cgroup.events")).is_some_and(|text| entry(&text, "populated") == Some(1))
}

/// Lists the refused controllers, each with its error.
fn causes(refused: &[(String, i32)]) -> String {
    let causes = refused.iter().map(|(name, errno)| format!("{name} ({})", errno_text(Errno(*errno))));
    causes.collect::<Vec<_>>().join(", ")
}

/// Disables all controllers that a unit has enabled for cgroups below `folder`, so that `folder` accepts processes
/// again.
fn disable_controllers(folder: &Path) {
    for one in tree(folder) {
        let file = one.join("cgroup.subtree_control");
        for name in controllers(&kernel::text(&file).unwrap_or_default()) {
            // If this is refused, the process fails to enter the cgroup, and that is reported.
            let _ = put(&file, &format!("-{name}"));
        }
    }
}

/// Sends SIGKILL to each process, for kernels without `cgroup.kill`. The cgroup is frozen in the meantime: its
/// processes cannot fork, and cannot exit, which would free their pids for other processes.
fn kill_each(folder: &Path) {
    // Every supported cgroup of version 2 can be frozen, and SIGKILL also ends a frozen process.
    let _ = put(&folder.join("cgroup.freeze"), "1");
    for _ in 0..PASSES {
        let mut pids = pids(folder);
        pids.retain(|pid| *pid != process::own_pid());
        if pids.is_empty() {
            break;
        }
        for pid in pids {
            // ESRCH is not an error: the process is gone.
            let _ = signal::send(pid, libc::SIGKILL);
        }
    }
    let _ = put(&folder.join("cgroup.freeze"), "0");
}

/// The number of processes in the cgroup itself, not below it, that the OOM killer has killed.
fn kills(folder: &Path) -> u64 {
    kernel::text(folder.join("memory.events.local")).and_then(|text| entry(&text, "oom_kill")).unwrap_or(0)
}
