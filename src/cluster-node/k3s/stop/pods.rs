//! The processes of k3s's pods, and their cgroups.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::info;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use base::mounts::read;
use k3s_policy::leftovers::{K3S_OWN_CGROUP, PODS_CGROUP, PODS_SLICE, descendants, is_shim, trees};
use node::{Paths, files};
use units::boot::proc_stat::ProcStat;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pid that the kernel shows for a process outside this pid namespace. Such a process is not a pod of this node.
const FOREIGN_PID: i32 = 0;
/// Timeout for killed processes to exit. Only uninterruptible sleep takes longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Pods {
    /// The mount points of the cgroup trees.
    trees: Vec<PathBuf>,
    /// The agent's root as a prefix of paths; empty for `/`.
    root: String,
}

impl Pods {
    /// Finds the cgroup trees of this host.
    pub fn new(paths: &Paths) -> Pods {
        let mountinfo = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        Pods { trees: trees(&read(&mountinfo)).into_iter().map(PathBuf::from).collect(), root: root(paths) }
    }

    /// Whether there is a shim, or a cgroup of k3s or its pods.
    pub fn exist(&self) -> bool {
        !self.cgroups(PODS_CGROUP).is_empty() || !self.cgroups(K3S_OWN_CGROUP).is_empty() || !self.shims().is_empty()
    }

    /// Whether a pod runs, of k3s or of another kubelet.
    pub fn are_running(&self) -> bool {
        [PODS_CGROUP, PODS_SLICE].iter().any(|name| self.cgroups(name).iter().any(|cgroup| populated(cgroup)))
            || !self.shims().is_empty()
    }

    /// Sends TERM to the processes of all pods, and kills the remaining ones after `grace`. Then kills the shims.
    /// Appends to `left` what could not be removed.
    pub fn terminate(&self, grace: Duration, left: &mut Vec<String>) {
        let cgroups = self.own_cgroups(PODS_CGROUP, left);
        let all = self.processes(&cgroups);
        for pid in &all {
            send(*pid, Signal::SIGTERM);
        }
        let until = Instant::now() + grace;
        while !self.processes(&cgroups).is_empty() && Instant::now() < until {
            sleep(POLL_INTERVAL);
        }

        let rest = kill_all(&cgroups, || self.processes(&cgroups));
        if all.len() > rest.len() {
            info!("ended {} processes of pods", all.len() - rest.len());
        }
        left.extend(rest.into_iter().map(describe_survivor));

        let shims = self.shims();
        for pid in &shims {
            send(*pid, Signal::SIGKILL);
        }
        if !shims.is_empty() {
            info!("killed {} shims of pods", shims.len());
        }

        let of_k3s = self.own_cgroups(K3S_OWN_CGROUP, left);
        kill_all(&of_k3s, || alive(&of_k3s, &parents()));
        for cgroup in cgroups.iter().chain(&of_k3s) {
            remove(cgroup, left);
        }
    }

    /// Kills each container that has a process which `selects` accepts. Returns the names of those processes.
    pub fn kill_containers(&self, selects: impl Fn(i32) -> bool) -> Vec<String> {
        let mut names = Vec::new();
        for pid in self.pod_processes() {
            if selects(pid)
                && let Some(name) = self.kill_container(pid)
            {
                names.push(name);
            }
        }
        names
    }

    /// Kills all processes in the cgroup of `pid`. Returns the name of that process; `None` if it has exited.
    fn kill_container(&self, pid: i32) -> Option<String> {
        let read = |pid: i32, file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
        let name = read(pid, "comm")?;
        let cgroup = read(pid, "cgroup")?;

        // A supervisor in the container would start the process again at once.
        let shares_cgroup = |other: &i32| read(*other, "cgroup").as_ref() == Some(&cgroup);
        kill_all(&[], || self.pod_processes().into_iter().filter(shares_cgroup).collect());
        Some(name.trim().to_owned())
    }

    fn pod_processes(&self) -> BTreeSet<i32> {
        self.processes(&self.cgroups(PODS_CGROUP))
    }

    /// The processes below the shims, and those in the cgroups of pods: if a shim was killed, its container has become
    /// a child of PID 1.
    fn processes(&self, cgroups: &[PathBuf]) -> BTreeSet<i32> {
        let parents = parents();
        let mut all = descendants(&parents, &self.shims());
        all.extend(alive(cgroups, &parents));
        all
    }

    /// The pids of the shims.
    fn shims(&self) -> Vec<i32> {
        processes(|exe| is_shim(exe, &self.root))
    }

    /// The cgroups with this name, in all trees.
    fn cgroups(&self, name: &str) -> Vec<PathBuf> {
        self.trees.iter().map(|tree| tree.join(name)).filter(|cgroup| cgroup.exists()).collect()
    }

    /// Like [`Pods::cgroups`], without the cgroups that have processes from outside this pid namespace. With cgroup v1
    /// that is normal, since several containers may share a tree. With v2 each container has its own tree, so the
    /// cgroup is reported in `left`.
    fn own_cgroups(&self, name: &str, left: &mut Vec<String>) -> Vec<PathBuf> {
        let mut own = Vec::new();
        for cgroup in self.cgroups(name) {
            if !members(&cgroup).contains(&FOREIGN_PID) {
                own.push(cgroup);
            } else if cgroup.join(EVENTS_FILE).exists() {
                left.push(format!("{}: processes from outside of this container are in it", cgroup.display()));
            }
        }
        own
    }
}

/// The file of cgroup v2 that tells whether a cgroup has processes.
const EVENTS_FILE: &str = "cgroup.events";

/// The agent's root as a prefix of paths; empty for `/`.
pub(super) fn root(paths: &Paths) -> String {
    let root = paths.resolve(Path::new("/"));
    root.to_str().map_or("", |root| root.trim_end_matches('/')).to_owned()
}

/// The pids of the processes whose executable's path `matches_path` accepts. Processes in containers may have the same
/// path, so other pid namespaces are skipped.
pub(super) fn processes(matches_path: impl Fn(&str) -> bool) -> Vec<i32> {
    let pid_namespace = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let own = pid_namespace("self");
    let has_matching_exe =
        |pid: &i32| fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe.to_str().is_some_and(&matches_path));
    pids().filter(|pid| has_matching_exe(pid) && pid_namespace(&pid.to_string()) == own).collect()
}

fn pids() -> impl Iterator<Item = i32> {
    files::entries("/proc").filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
}

/// The parent of each process, except for zombies.
fn parents() -> BTreeMap<i32, i32> {
    pids().filter_map(|pid| Some((pid, parent_of(pid)?))).collect()
}

/// `None` if the process is gone, or a zombie.
fn parent_of(pid: i32) -> Option<i32> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    ProcStat::parse(&stat).filter(|stat| !stat.has_exited).map(|stat| stat.parent)
}

/// Kills the processes that `find_processes` returns, in these cgroups and elsewhere, until there are none. Returns the
/// survivors.
fn kill_all(cgroups: &[PathBuf], find_processes: impl Fn() -> BTreeSet<i32>) -> BTreeSet<i32> {
    let until = Instant::now() + KILL_TIMEOUT;
    loop {
        let remaining = find_processes();
        if remaining.is_empty() || Instant::now() >= until {
            return remaining;
        }

        // cgroup v2 has this file since Linux 5.14. No process can escape it by a fork.
        // Where the write fails, the signals below do the job.
        for cgroup in cgroups {
            drop(fs::write(cgroup.join("cgroup.kill"), "1"));
        }
        for pid in remaining {
            send(pid, Signal::SIGKILL);
        }
        sleep(POLL_INTERVAL);
    }
}

/// Describes a process that has survived SIGKILL, for the log.
fn describe_survivor(pid: i32) -> String {
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    format!("process {pid} ({}) of a pod: SIGKILL has not ended it", name.trim())
}

/// Whether a process of this pid namespace is in the cgroup, or in one below it.
fn populated(cgroup: &Path) -> bool {
    match fs::read_to_string(cgroup.join(EVENTS_FILE)) {
        Ok(events) => events.lines().any(|line| line == "populated 1"),
        Err(_) => members(cgroup).iter().any(|pid| *pid != FOREIGN_PID),
    }
}

/// The processes in the cgroups that have not exited.
fn alive(cgroups: &[PathBuf], parents: &BTreeMap<i32, i32>) -> BTreeSet<i32> {
    cgroups.iter().flat_map(|cgroup| members(cgroup)).filter(|pid| parents.contains_key(pid)).collect()
}

/// The pids in the cgroup, and in all below it.
fn members(cgroup: &Path) -> Vec<i32> {
    let own = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    let mut all: Vec<i32> = own.lines().filter_map(|pid| pid.parse().ok()).collect();
    for_each_child(cgroup, |inner| all.extend(members(inner)));
    all
}

/// Removes the cgroup and all below it. Appends it to `left` if it remains.
fn remove(cgroup: &Path, left: &mut Vec<String>) {
    fn remove_tree(cgroup: &Path) {
        for_each_child(cgroup, remove_tree);
        // The caller checks whether the topmost one is gone.
        drop(fs::remove_dir(cgroup));
    }

    // A killed process leaves its cgroup a moment after it has exited.
    let until = Instant::now() + KILL_TIMEOUT;
    loop {
        remove_tree(cgroup);
        if !cgroup.exists() {
            return;
        }
        if Instant::now() >= until {
            left.push(format!("{}: it still has a process", cgroup.display()));
            return;
        }
        sleep(POLL_INTERVAL);
    }
}

/// Calls `act` for each direct child of the cgroup.
fn for_each_child(cgroup: &Path, mut act: impl FnMut(&Path)) {
    for entry in files::entries(cgroup) {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            act(&entry.path());
        }
    }
}

/// Sends a signal, ignoring ESRCH. Pid 0 stands for a process outside this pid namespace, and is skipped: `kill` would
/// signal our own process group.
fn send(pid: i32, signal: Signal) {
    if pid > 1 {
        kill(Pid::from_raw(pid), signal).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::Pods;
    use std::fs;
    use std::time::Duration;

    #[test]
    fn a_cgroup_with_processes_of_the_host_is_not_killed() {
        let scratch = tempfile::tempdir().unwrap();
        let tree = scratch.path().to_owned();
        let cgroup = tree.join("kubepods");
        fs::create_dir_all(cgroup.join("burstable")).unwrap();
        fs::write(cgroup.join("cgroup.events"), "populated 1\n").unwrap();
        fs::write(cgroup.join("burstable/cgroup.procs"), "0\n0\n").unwrap();
        let pods = Pods { trees: vec![tree.clone()], root: "/nowhere".to_owned() };

        let mut left = Vec::new();
        pods.terminate(Duration::ZERO, &mut left);
        assert_eq!(left, [format!("{}: processes from outside of this container are in it", cgroup.display())]);
        assert!(!cgroup.join("cgroup.kill").exists());
        assert!(pods.are_running());

        // With cgroup v1 they are the pods of another node, which has the same tree.
        fs::remove_file(cgroup.join("cgroup.events")).unwrap();
        left.clear();
        pods.terminate(Duration::ZERO, &mut left);
        assert!(left.is_empty(), "{left:?}");
        assert!(cgroup.join("burstable").exists());
        assert!(!pods.are_running());
    }
}
