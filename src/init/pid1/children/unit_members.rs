//! Finds the processes of a unit that PID 1 has not created itself. They are in the unit's cgroup or, if units have no
//! cgroups, have the unit's [`mark`].

use std::collections::BTreeSet;
use std::path::Path;

use nix::libc;
use nix::sys::stat::SFlag;

use super::process_table::Process;
use super::{Children, refused_signals, sweep};
use crate::common::mounts::nonblocking_file_type;
use sys::file::{kernel_files, mount};
use sys::spawn::{mark, pid_file};
use sys::{Errno, Pidfd, process, signal};
use units::boot::proc_stat::ProcStat;
use units::unit::{Event, Kill, Leftover, Machine, NewMainProcess, Pid, Role, SignalScope, UnitId};

/// Whether the process `pid` has the mark of the unit `name`.
fn has_mark(pid: i32, name: &str) -> bool {
    mark::of_process(pid).is_some_and(|marks| marks.contains(&Some(mark::of_unit(name))))
}

/// Whether PID 1 can read the file `path` without blocking on a server, a further disk or a pipe.
fn is_nonblocking(path: &Path) -> bool {
    match nonblocking_file_type(path) {
        Some(kind) => kind == SFlag::S_IFREG,
        None => mount::is_local_file(path),
    }
}

/// The maximum number of times that the processes are listed again because some have exited in the meantime. A daemon
/// that forks twice can exit between two of our calls, and its child is missing from all earlier lists.
const MAX_LIST_PASSES: usize = 16;

/// A process as described in `/proc/PID/stat`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub pid: i32,
    /// The first 15 bytes of its program's name, unless the process has changed its name.
    pub name: String,
    pub group: i32,
    /// Whether it has executed a program since it was forked.
    pub execed: bool,
    /// Its start time in clock ticks since boot. Together with the pid it identifies the process, even if the pid is
    /// reused.
    pub started: u64,
}

impl Member {
    /// Reads the process `pid`; `None` if it does not exist or is a zombie.
    fn find(pid: i32) -> Option<Member> {
        Member::parse(pid, &kernel_files::process_stat(pid))
    }

    /// Parses the content of `/proc/PID/stat`; `None` for a zombie.
    fn parse(pid: i32, stat: &[u8]) -> Option<Member> {
        let stat = ProcStat::parse(stat).filter(|stat| !stat.has_exited)?;
        let name = String::from_utf8_lossy(stat.comm).into_owned();
        Some(Member { pid, name, group: stat.group, execed: stat.has_execed(), started: stat.start_time })
    }

    /// Whether the process `pid` with the start time `started` still exists.
    fn exists(pid: i32, started: u64) -> bool {
        Member::find(pid).is_some_and(|now| now.started == started)
    }

    /// Sends the signal `wanted` to the process, unless its pid was reused.
    fn signal(&self, wanted: i32) {
        let still_exists = || Member::exists(self.pid, self.started);
        let sent = match Pidfd::of(self.pid) {
            Ok(descriptor) if still_exists() => descriptor.send(wanted),
            // There are no pidfds before Linux 5.3, and some containers do not allow them.
            Err(Errno::ENOSYS | Errno::EPERM) if still_exists() => signal::send(self.pid, wanted),
            Ok(_) | Err(_) => Ok(()),
        };
        refused_signals::report(self.pid, sent);
    }
}

/// Whether `group` still has a process. `None` if that is not known, because a process with the pid `group` exists.
/// That is either the group's leader, or another process that reused the pid after the group was gone.
fn group_has_process(group: Pid) -> Option<bool> {
    if signal::send_group(group.0, 0) == Err(Errno::ESRCH) {
        return Some(false);
    }
    let is_pid_free = signal::send(group.0, 0) == Err(Errno::ESRCH);
    is_pid_free.then_some(true)
}

/// The children that PID 1 has not created itself. They are listed at the first use.
#[derive(Default)]
pub struct Orphans(Option<Vec<i32>>);

impl Orphans {
    fn get(&mut self, children: &Children, machine: &Machine) -> &[i32] {
        self.0.get_or_insert_with(|| {
            let pids = sweep::children().unwrap_or_default();
            pids.into_iter().filter(|pid| !children.is_tracked(machine, *pid) && !process::is_thread(*pid)).collect()
        })
    }
}

/// The unit and the process that becomes its main process, if `search_result` names one.
pub fn new_main(search_result: &Event) -> Option<(UnitId, Pid)> {
    match search_result {
        Event::LeftoversFound { unit, new_main: Some(new_main), .. } => Some((*unit, new_main.pid)),
        _ => None,
    }
}

/// `roots`, and all processes that descend from them.
fn descendants(roots: Vec<i32>) -> Vec<i32> {
    let mut known: BTreeSet<i32> = roots.iter().copied().collect();
    let mut all = roots;
    let mut at = 0;
    while let Some(pid) = all.get(at).copied() {
        at += 1;
        for task in kernel_files::subdirectories(format!("/proc/{pid}/task")) {
            let children = sweep::read_children(format!("/proc/{pid}/task/{task}/children")).unwrap_or_default();
            all.extend(children.into_iter().filter(|pid| known.insert(*pid) && !process::is_thread(*pid)));
        }
    }
    all
}

impl Children {
    /// Whether the state machine tracks `pid` itself. It tracks all processes that PID 1 has created, except a main
    /// process that has named another process as the main one.
    fn is_tracked(&self, machine: &Machine, pid: i32) -> bool {
        let main = |unit| machine.main_process(unit) == Some(Pid(pid));
        self.processes.get(&pid).is_some_and(|process| process.role != Role::Main || main(process.unit))
    }

    /// Lists the living processes of `unit` that the state machine does not track itself. Repeats this until no process
    /// has exited in the meantime.
    fn members(&self, machine: &Machine, id: UnitId, orphans: &mut Orphans) -> Vec<Member> {
        let Some(unit) = machine.unit(id) else { return Vec::new() };
        let own = process::own_pid();
        let mark = mark::of_unit(&unit.name);
        let main = machine.main_process(id).map(|pid| pid.0);

        let mut living = Vec::new();
        let mut ended = BTreeSet::new();
        for _ in 0..MAX_LIST_PASSES {
            let ended_before = ended.len();
            let pids = match self.cgroups.root_path() {
                Some(_) => self.cgroups.members(&unit.name).unwrap_or_default(),
                None => {
                    let mut roots = Vec::new();
                    for &pid in orphans.get(self, machine) {
                        match mark::of_process(pid) {
                            Some(marks) if marks.contains(&Some(mark)) => roots.push(pid),
                            Some(_) => {}
                            None => drop(ended.insert(pid)),
                        }
                    }
                    roots.extend(main);
                    descendants(roots)
                }
            };

            living.clear();
            for pid in pids.into_iter().filter(|pid| *pid != own && !self.is_tracked(machine, *pid)) {
                match Member::find(pid) {
                    Some(member) => living.push(member),
                    None => drop(ended.insert(pid)),
                }
            }

            if ended.len() == ended_before {
                break;
            }
            *orphans = Orphans::default();
        }

        living
    }

    /// Selects the process of `members` that becomes the unit's main process, and starts to track it; `None` if there
    /// is none.
    ///
    /// # Errors
    /// A process of `members` has exited in the meantime, and may have left a child that is the service.
    fn select_main_process(
        &mut self,
        machine: &Machine,
        id: UnitId,
        group: Pid,
        members: &[Member],
        orphans: &mut Orphans,
    ) -> Result<Option<NewMainProcess>, ()> {
        let file = machine.unit(id).and_then(|unit| unit.attributes.pid_file.as_deref()).map(Path::new);
        let pid_from_file = match file {
            Some(file) if !members.is_empty() && is_nonblocking(file) => pid_file::read(file),
            _ => None,
        };

        let claim = |member: &Member| {
            let joined = member.group == group.0;
            let in_pid_file = pid_from_file == Some(member.pid);
            let left = Leftover { name: &member.name, joined, execed: member.execed, in_pid_file };
            machine.continues_as(id, left)
        };

        // Only a child of PID 1 can become the main process. The best claim wins, then the oldest process.
        let claims = members.iter().filter_map(|member| Some((claim(member)?, member.started, member.pid)));
        let best = claims.filter(|(.., pid)| orphans.get(self, machine).contains(pid)).min();
        if let Some((.., pid)) = best
            && let Some(new_group) = self.track(machine, id, pid)
        {
            return Ok(Some(NewMainProcess { pid: Pid(pid), group: Pid(new_group) }));
        }

        let all_exist = members.iter().all(|member| Member::exists(member.pid, member.started));
        if all_exist { Ok(None) } else { Err(()) }
    }

    /// Finds the processes that a main process has left behind, and sends them the stop signal if `scope` says so.
    /// `group` is the process group that the main process led or was in.
    pub fn search_leftovers(
        &mut self,
        machine: &Machine,
        id: UnitId,
        group: Pid,
        scope: SignalScope,
        orphans: &mut Orphans,
    ) -> Event {
        if machine.unit(id).is_some_and(|unit| unit.main) {
            // The command has no mark, so only its group is known. As without a table, a process that the stop signal
            // has missed gets SIGTERM once it is an orphan.
            for &pid in orphans.get(self, machine) {
                if process::group(pid) == Some(group.0) && process::is_child(pid) {
                    self.sweep.terminate(pid);
                }
            }
            return Event::LeftoversFound { unit: id, left: self.group_is_alive(machine, id, group), new_main: None };
        }

        let searches_whole_unit = machine.unit(id).is_some_and(|unit| unit.searches_whole_unit(scope));
        let mut members = if searches_whole_unit { self.members(machine, id, orphans) } else { Vec::new() };

        let mut new_main = None;
        if scope == SignalScope::None {
            for _ in 0..MAX_LIST_PASSES {
                if let Ok(found) = self.select_main_process(machine, id, group, &members, orphans) {
                    new_main = found;
                    break;
                }
                *orphans = Orphans::default();
                members = self.members(machine, id, orphans);
            }
        }

        let Some(unit) = machine.unit(id) else {
            return Event::LeftoversFound { unit: id, left: false, new_main: None };
        };
        let stop_signals = [machine.stop_signal(id).unwrap_or(unit.stop_signal).0, libc::SIGCONT];
        let in_group = self.group_is_alive(machine, id, group) || members.iter().any(|member| member.group == group.0);

        if scope == SignalScope::None {
            // Any remaining process may still write the `pid-file`, whatever `kill` says.
            let may_write = unit.attributes.pid_file.is_some() && !members.is_empty();
            let left = may_write || unit.waits_for(in_group, !members.is_empty());
            return Event::LeftoversFound { unit: id, left, new_main };
        }

        if scope == SignalScope::All && unit.waits_for(in_group, false) {
            for wanted in stop_signals {
                refused_signals::report(group.0, signal::send_group(group.0, wanted));
            }
        }

        let others: Vec<Member> = members.into_iter().filter(|member| member.group != group.0).collect();
        let left = unit.waits_for(in_group, !others.is_empty());

        // Each process gets the stop signal once. Those that have exited are forgotten.
        let known = std::mem::take(&mut self.stop_signalled);
        self.stop_signalled = known.into_iter().filter(|(pid, started)| Member::exists(*pid, *started)).collect();
        for member in &others {
            if self.stop_signalled.insert((member.pid, member.started)) {
                for wanted in stop_signals {
                    member.signal(wanted);
                }
            }
        }

        Event::LeftoversFound { unit: id, left, new_main: None }
    }

    /// Whether the process group `group` of the unit still has a process. A process whose pid is `group` counts in two
    /// cases: it is a former main process, which has named a successor, or it is a process of the unit that PID 1 has
    /// not created. Any other process reused the pid after the group was gone.
    fn group_is_alive(&self, machine: &Machine, id: UnitId, group: Pid) -> bool {
        match group_has_process(group) {
            Some(has_process) => has_process,
            None if self.processes.contains_key(&group.0) => !self.is_tracked(machine, group.0),
            None => process::group(group.0) == Some(group.0) && self.is_marked(machine, id, group.0),
        }
    }

    /// Whether `pid` is in the unit's cgroup or, if the unit has none, has the unit's mark.
    fn is_marked(&self, machine: &Machine, id: UnitId, pid: i32) -> bool {
        let unit = machine.unit(id);
        unit.is_some_and(|unit| self.cgroups.has(&unit.name, pid).unwrap_or_else(|| has_mark(pid, &unit.name)))
    }

    /// Sends `signal` to the process group `group`, in which the main process `pid` was when the unit named it. If
    /// `pid` has left the group, sends it to `pid`, too.
    pub fn signal_joined(&self, machine: &Machine, pid: Pid, group: Pid, signal: i32) {
        let is_in_group = self.reaping.signal(pid.0, 0).is_ok() && process::group(pid.0) == Some(group.0);
        let unit = self.processes.get(&pid.0).map(|process| process.unit);
        // As long as `pid` is in the group, the group id is not reused.
        let is_alive = is_in_group
            || unit.map_or(group_has_process(group) == Some(true), |unit| self.group_is_alive(machine, unit, group));
        if is_alive {
            refused_signals::report(group.0, signal::send_group(group.0, signal));
        }
        if !is_in_group {
            refused_signals::report(pid.0, self.reaping.signal(pid.0, signal));
        }
    }

    /// Sends SIGTERM to the processes that the unit's main process has left behind, as far as `kill` covers them.
    pub fn terminate_leftovers(&mut self, machine: &Machine, id: UnitId, group: Pid) {
        if self.group_is_alive(machine, id, group) {
            refused_signals::report(group.0, signal::send_group(group.0, libc::SIGTERM));
        }
        if machine.unit(id).is_some_and(|unit| unit.kill == Kill::Cgroup) {
            let members = self.members(machine, id, &mut Orphans::default());
            members.iter().filter(|member| member.group != group.0).for_each(|member| member.signal(libc::SIGTERM));
        }
    }

    /// Sends SIGKILL to the process group `group`, if it still has a process of the unit.
    pub fn kill_leftover_group(&self, machine: &Machine, id: UnitId, group: Pid) {
        if self.group_is_alive(machine, id, group) {
            refused_signals::report(group.0, signal::send_group(group.0, libc::SIGKILL));
        }
    }

    /// Kills all processes in the unit's cgroup. If units have no cgroups, kills the processes that PID 1 has not
    /// created, if the unit has `kill = "cgroup"`.
    pub fn kill_all(&mut self, machine: &Machine, id: UnitId) {
        let Some(unit) = machine.unit(id) else { return };
        if self.cgroups.root_path().is_some() {
            self.cgroups.kill(&unit.name);
        } else if unit.kill == Kill::Cgroup {
            self.members(machine, id, &mut Orphans::default()).iter().for_each(|one| one.signal(libc::SIGKILL));
        }
    }

    /// The process group of `pid`, if `pid` is a process of the unit that PID 1 has not created.
    fn group_of_member(&self, machine: &Machine, id: UnitId, pid: i32) -> Option<i32> {
        let unit = machine.unit(id)?;
        let group = process::group(pid)?;
        if group <= 1 || self.processes.contains_key(&pid) {
            return None;
        }

        let joined = machine.main_group(id) == Some(Pid(group));
        let belongs = self.cgroups.has(&unit.name, pid).unwrap_or_else(|| joined || self.is_marked(machine, id, pid));
        // PID 1's own group is never returned, because a signal to it would reach PID 1.
        (belongs && process::group(process::own_pid()) != Some(group)).then_some(group)
    }

    /// Starts to track `pid` if it is a process of the unit, and returns its process group.
    pub fn track(&mut self, machine: &Machine, unit: UnitId, pid: i32) -> Option<i32> {
        let group = self.group_of_member(machine, unit, pid)?;
        self.reaping.adopt(pid).ok()?;
        self.processes
            .insert(pid, Process { unit, role: Role::Main, exec: None, ready_fd: None, shared_with_child: None });
        Some(group)
    }

    /// Stops tracking `pid` if it did not become the main process. If it did, it takes over the readiness descriptor of
    /// the former main process, on which the unit has yet to write its newline.
    pub fn confirm_main_process(&mut self, machine: &Machine, unit: UnitId, pid: Pid) {
        if machine.main_process(unit) != Some(pid) {
            self.processes.remove(pid.0);
            self.reaping.forget(pid.0);
            return;
        }
        let listens = |(_, process): &(i32, &Process)| process.unit == unit && process.ready_fd.is_some();
        let former = self.processes.starting().find(listens).map(|(former, _)| former);
        let ready_fd = former.and_then(|former| self.processes.get_mut(former)?.ready_fd.take());
        if ready_fd.is_some() {
            self.processes
                .insert(pid.0, Process { unit, role: Role::Main, exec: None, ready_fd, shared_with_child: None });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sys::process;

    #[test]
    fn stat_is_parsed_even_with_parentheses_in_the_name() {
        let stat = "7 (a) S (b) S 1 5 7 0 -1 4194368 1 0 0 0 0 0 0 0 20 0 1 0 4242 1000 100";
        let expected = Member { pid: 7, name: "a) S (b".to_owned(), group: 5, execed: false, started: 4242 };
        assert_eq!(Member::parse(7, stat.as_bytes()), Some(expected));
        assert_eq!(Member::parse(7, stat.replace("b) S", "b) Z").as_bytes()), None);
        assert_eq!(Member::parse(7, b"7 (a"), None);
        assert!(Member::parse(7, stat.replace("4194368", "4194304").as_bytes()).is_some_and(|member| member.execed));
        let own = Member::find(process::own_pid()).expect("we are there");
        assert_eq!(Some(own.group), process::group(own.pid));
        assert!(Member::exists(own.pid, own.started));
        assert!(!Member::exists(own.pid, own.started + 1));
    }

    #[test]
    fn marks_differ_and_are_inherited() {
        let marks: BTreeSet<u64> = ["a", "b", "web", "web.1", "x".repeat(200).as_str()].map(mark::of_unit).into();
        assert_eq!(marks.len(), 5);
        for mark in &marks {
            assert!((1_u64 << 62..1_u64 << 63).contains(mark), "{mark:#x}");
        }

        for unit_limits in
            [&[][..], &[(libc::RLIMIT_RTTIME, 1, 1)], &[(libc::RLIMIT_RTTIME, 1, 1), (libc::RLIMIT_RSS, 1, 1)]]
        {
            let marking = mark::Marking::begin(mark::of_unit("web"), unit_limits);
            let mut child = std::process::Command::new("sleep").arg("1000").spawn().expect("a child");
            drop(marking);
            let pid = child.id().cast_signed();
            assert!(has_mark(pid, "web"));
            assert!(!has_mark(pid, "a"));
            assert!(!has_mark(process::own_pid(), "web"));
            child.kill().and_then(|()| child.wait()).expect("it ends");
        }
    }
}
