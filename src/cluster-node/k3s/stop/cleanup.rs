//! `node-agent k3s --down`: removes everything that k3s leaves behind, its pods included, after k3s was stopped.
//! `--clear`: removes the remains of pods that no longer run.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use log::{info, warn};
use nix::mount::{MntFlags, umount2};
use tokio::runtime::Builder;

use super::pods::{Pods, processes, root};
use super::running::Running;
use super::{containers, killed_pods};
use crate::drain::farewell::Farewell;
use crate::iptables;
use crate::requirements::facts;
use base::mounts::read;
use base::stop_env;
use k3s_policy::cgroups;
use k3s_policy::leftovers::{LEASES, LINKS, NAMESPACES, is_k3s, is_k3s_name, is_lease, mounts, rules};
use k3s_policy::stop_budget::StopBudget;
use network::wg::Links;
use node::{Failure, Host, Paths, files};

/// Upper limit of the time between TERM and KILL for processes of pods that k3s's containerd does not know.
const MAX_UNKNOWN_GRACE: Duration = Duration::from_secs(10);
/// Timeout for all that follows the end of the containers.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason and the time limit of this stop, from the variables that PID 1 gives to a `stop` command.
pub(crate) fn stop_budget() -> StopBudget {
    let [reason, span] = [stop_env::REASON_VARIABLE, stop_env::TIMEOUT_VARIABLE].map(|name| std::env::var(name).ok());
    StopBudget::new(reason.as_deref(), span.as_deref())
}

/// Removes everything. Logs what cannot be removed, and then fails with exit code 1.
pub fn down(host: &Host) -> Result<(), Failure> {
    let paths = &host.paths;
    let pods = Pods::new(paths);
    if let Some(cause) = refusal_reason(paths, &pods) {
        return Err(Failure::failed(format!("unable to end the pods of k3s: {cause}")));
    }

    let mut not_removed = Vec::new();
    let started = Instant::now();
    let budget = stop_budget();
    let running = Running::all(paths);
    let all = running.as_deref().unwrap_or_default();
    let time_left = || budget.pods().saturating_sub(started.elapsed());
    // The pods also have to stop without a configuration.
    let mut farewell = host.config_or_warn().and_then(|config| Farewell::new(paths, config));
    killed_pods::record(paths, all, budget.is_shutdown(), |reports| {
        if let Some(farewell) = &mut farewell {
            farewell.withdraw_after_stop(paths, started + budget.withdrawal());
        }
        containers::stop_all(paths, all, time_left(), reports);
    });

    exit_if_cleanup_hangs();
    // If k3s's containerd has run the pods, only their sandboxes are left, which have no data and need no grace. If it
    // knows of no pod, another runtime may run them, and they get time to exit after TERM.
    let grace = if running.is_some() { Duration::ZERO } else { time_left().min(MAX_UNKNOWN_GRACE) };
    pods.terminate(grace, &mut not_removed);
    remove_leftovers(paths, &mut not_removed);
    // A StatefulSet must not start a replacement while a process or a mount of the old pod is left.
    if let Some(mut farewell) = farewell
        && not_removed.is_empty()
    {
        let api_deadline = started + budget.api();
        farewell.confirm_ends(paths, api_deadline.min(Instant::now() + budget.withdrawal()));
    }

    let runtime = Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(delete_links())) {
        Ok(gone) if gone.is_empty() => {}
        Ok(gone) => info!("deleted the links {}", gone.join(", ")),
        Err(error) => not_removed.push(format!("the links of pods: {error}")),
    }
    // Skip the iptables cleanup at shutdown: the rules go with the network namespace, and the pods need the time.
    if !budget.is_shutdown() {
        for tool in iptables::TOOLS {
            if let Err(error) = remove_rules(paths, tool) {
                not_removed.push(String::from(error));
            }
        }
    }

    let Some(last) = not_removed.pop() else { return Ok(()) };
    for what in not_removed {
        warn!("unable to remove {what}; remove it by hand");
    }
    Err(Failure::failed(format!("unable to remove {last}; remove it by hand")))
}

/// Ends this process after [`CLEANUP_TIMEOUT`]. PID 1's timeout is long enough for the pods' grace periods, and an
/// unmount that waits for a dead server must not take that long.
fn exit_if_cleanup_hangs() {
    std::thread::spawn(|| {
        std::thread::sleep(CLEANUP_TIMEOUT);
        warn!("unable to remove what the pods have left in {} s; a mount may hang", CLEANUP_TIMEOUT.as_secs());
        std::process::exit(1);
    });
}

/// Removes the iptables rules of k3s's components.
fn remove_rules(paths: &Paths, tool: &str) -> base::Result<()> {
    let rules = rules(&iptables::run(paths, tool, "save", &[], "")?);
    if !rules.is_empty() {
        iptables::run(paths, tool, "restore", &["--noflush"], &rules)?;
        info!("removed the rules of {tool} for pods");
    }
    Ok(())
}

/// Returns why the cleanup must not run: the pods may be the host's, or k3s is still running.
fn refusal_reason(paths: &Paths, pods: &Pods) -> Option<String> {
    if pods.exist()
        && let Some(seen) = foreign_pods_reason()
    {
        return Some(format!("{seen}; they may be the host's, so nothing was changed"));
    }

    // Only a manual call is checked: the unit's stop command runs after PID 1 has stopped k3s, if it could.
    let by_hand = std::env::var_os(stop_env::REASON_VARIABLE).is_none();
    if !by_hand {
        return None;
    }

    let root = root(paths);
    let named = |pid: &i32| is_k3s_name(fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim());
    let running = processes(|exe| is_k3s(exe, &root)).into_iter().find(named)?;
    Some(format!("k3s runs as process {running}; stop it first with 'initctl stop k3s'"))
}

/// Why the visible pods may belong to the host of this container.
fn foreign_pods_reason() -> Option<String> {
    let container = facts::in_container();
    let cgroup = facts::cgroup();
    let mountinfo = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    if cgroup.unified {
        return cgroups::foreign_pods_reason(container, &cgroup, &read(&mountinfo));
    }

    // With cgroup v1 only the pid namespace separates the host's processes from the container's.
    if container && facts::in_initial_pid_namespace() {
        return Some("this container sees the processes of the host (--pid=host)".to_owned());
    }
    None
}

/// Removes the mounts and the address leases of pods that are left after a crash of the node. Nothing is changed while
/// a pod runs. What cannot be removed is logged, and does not keep k3s from starting.
pub fn clear(paths: &Paths) -> Result<(), Failure> {
    killed_pods::enter_boot(paths);
    if Pods::new(paths).are_running() {
        info!("pods run here: nothing of theirs is removed");
        return Ok(());
    }
    let mut not_removed = Vec::new();
    remove_leftovers(paths, &mut not_removed);
    for what in not_removed {
        warn!("unable to remove {what}, which pods left; k3s starts nevertheless");
    }
    Ok(())
}

/// Unmounts the mounts of pods, and deletes the files of their network namespaces and their address leases. `left` gets
/// the errors.
fn remove_leftovers(paths: &Paths, left: &mut Vec<String>) {
    let root = root(paths);
    let mountinfo = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let points = mounts(&read(&mountinfo), &root);
    for point in &points {
        // Without this flag a symbolic link at the mount point would lead to a mount that is not a pod's.
        let umount = |how| umount2(point.as_str(), how | MntFlags::UMOUNT_NOFOLLOW);
        let gone = umount(MntFlags::MNT_FORCE).or_else(|_| umount(MntFlags::MNT_DETACH));
        if let Err(errno) = gone {
            left.push(format!("{point}: {}", errno.desc()));
        }
    }
    if !points.is_empty() {
        info!("unmounted {} mounts of pods", points.len());
    }

    let (namespace_directory, pod_prefix) = NAMESPACES;
    for entry in files::entries(paths.resolve(Path::new(namespace_directory))) {
        if entry.file_name().to_string_lossy().starts_with(pod_prefix)
            && let Err(error) = fs::remove_file(entry.path())
        {
            left.push(format!("{}: {error}", entry.path().display()));
        }
    }

    for (directory, known) in LEASES {
        let entries = files::entries(paths.resolve(Path::new(directory)));
        for entry in entries.filter(|entry| is_lease(&entry.file_name().to_string_lossy(), known)) {
            let path = entry.path();
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            let gone = if is_directory { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            if let Err(error) = gone {
                left.push(format!("{}: {error}", path.display()));
            }
        }
    }
}

/// Deletes the interfaces of flannel and kube-proxy, and returns their names.
async fn delete_links() -> std::io::Result<Vec<String>> {
    let links = Links::open()?;
    let mut gone = Vec::new();
    for name in LINKS {
        if let Some(link) = links.find(name).await? {
            links.delete(link.index).await?;
            gone.push((*name).to_owned());
        }
    }
    Ok(gone)
}
