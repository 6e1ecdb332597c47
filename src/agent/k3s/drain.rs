//! Drains a server before it stops, and uncordons it when it is back. An agent has no credentials for this: the cluster
//! notices that its pods are gone, and recreates them on other nodes.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use log::{info, warn};

use super::subprocess::{self, Output};
use super::{Config, binary, cleanup, role_of, start};
use crate::agent::Failure;
use crate::agent::files::{self, Location};
use crate::agent::node::{self, Node};
use crate::agent::paths::Paths;
use crate::cluster::k3s::drain::{self, DrainResult, Removal};
use crate::cluster::k3s::{Role, disabled_components};
use crate::unit::stop_env;

/// The admin kubeconfig, which exists only on a server.
const ADMIN_KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";
/// Timeout for every kubectl command except `drain`.
const KUBECTL_TIMEOUT: Duration = Duration::from_secs(20);

/// The exit code if the pods were replaced, and some are still terminating on this node. PID 1 treats every nonzero
/// exit code as a failure, so a `stop` command does not use it.
pub const EXIT_PODS_TERMINATING: u8 = 3;

/// Drains this node within the time that the shutdown leaves, and records that this command cordoned it.
pub fn drain(paths: &Paths) -> Result<(), Failure> {
    let Some(kubectl) = Kubectl::find(paths)? else { return Ok(()) };
    let stop_budget = cleanup::stop_budget();
    let until = Instant::now() + stop_budget.drain();
    let failed = |cause: String| Failure {
        code: 1,
        text: format!(
            "unable to move the pods of {} to other nodes: {cause}; they {}",
            kubectl.node,
            if stop_budget.is_shutdown() { "end with it" } else { "stay" }
        ),
    };
    // If an operator has cordoned the node, it stays cordoned when it is back.
    let nodes = kubectl.run(&drain::list_nodes(), until).map_err(failed)?;
    let (others, cordoned) = drain::schedulable_others(&kubectl.node, &nodes);
    if others == 0 {
        info!("no other node accepts pods: those of {} stay", kubectl.node);
        return Ok(());
    }
    let is_ours = !cordoned || paths.k3s_drained().exists();
    let write_drain_marker = |outcome: &str| if is_ours { write_drain_marker(paths, outcome) } else { Ok(()) };
    write_drain_marker("").map_err(|error| failed(format!("{}: {error}", paths.k3s_drained().display())))?;
    // kubectl's own timeout is shorter than our deadline: if it is killed, it does not report why a pod stays.
    let left = || until.saturating_duration_since(Instant::now());
    // First evict, which respects PodDisruptionBudgets, so that a service with all its pods here stays available. Then
    // delete, because the node must shut down.
    let (half, limit) = (left() / 2, Instant::now() + left() * 5 / 8);
    let evicted = kubectl.run(&drain::drain(&kubectl.node, Removal::Evicted, half), limit);
    let drained =
        evicted.or_else(|_| kubectl.run(&drain::drain(&kubectl.node, Removal::Deleted, left() * 3 / 4), until));
    let (moved, cause) = match drained {
        Ok(_) => (DrainResult::All, String::new()),
        Err(cause) => (kubectl.moved(&kubectl.node, Instant::now() + stop_budget.query()), cause),
    };
    let done = format!("moved the pods of {} to other nodes", kubectl.node);
    let (outcome, result) = match moved {
        DrainResult::All => (done.clone(), Ok(done)),
        DrainResult::Terminating(pods) => {
            let pods = names(&pods);
            let outcome = format!("{done}; still ending here: {pods}");
            let text = format!("unable to wait for the end of {pods}: the time is over; the cluster has replaced them");
            let by_hand = std::env::var_os(stop_env::REASON_VARIABLE).is_none();
            (outcome.clone(), if by_hand { Err(Failure { code: EXIT_PODS_TERMINATING, text }) } else { Ok(outcome) })
        }
        DrainResult::Remaining(pods) => {
            let stay = if pods.is_empty() { String::new() } else { format!(" (left here: {})", names(&pods)) };
            let failure = failed(format!("{cause}{stay}"));
            (failure.text.clone(), Err(failure))
        }
    };
    if let Err(error) = write_drain_marker(&outcome) {
        warn!("unable to write {}: {error}; the status does not show the outcome", paths.k3s_drained().display());
    }
    result.map(|outcome| info!("{outcome}"))
}

/// The first few names of pods.
pub(super) fn names(pods: &[String]) -> String {
    const MAX_SHOWN_PODS: usize = 5;
    let shown = pods.iter().take(MAX_SHOWN_PODS).map(String::as_str).collect::<Vec<_>>().join(", ");
    match pods.len().checked_sub(MAX_SHOWN_PODS) {
        None | Some(0) => shown,
        Some(more) => format!("{shown} and {more} more"),
    }
}

/// Uncordons this node if [`drain`] has cordoned it. Then compares the disabled components of the servers.
pub fn uncordon(paths: &Paths) -> Result<(), Failure> {
    let kubectl = Kubectl::find(paths)?;
    if paths.k3s_drained().exists() {
        uncordon_if_server(paths, kubectl.as_ref())?;
    }
    kubectl.map_or(Ok(()), |kubectl| compare_servers(paths, &kubectl))
}

/// Warns if another server disables a different set of k3s components.
fn compare_servers(paths: &Paths, kubectl: &Kubectl) -> Result<(), Failure> {
    let (config, _) = node::configuration(paths)?;
    let own = config.k3s.server.get(disabled_components::KEY).map(disabled_components::named).unwrap_or_default();
    // Without an answer there is nothing to compare. The next start asks again.
    let answer = kubectl.run(&disabled_components::arguments(), Instant::now() + KUBECTL_TIMEOUT).unwrap_or_default();
    disabled_components::differing(&kubectl.node, &own, &answer).iter().for_each(|line| warn!("{line}"));
    Ok(())
}

fn uncordon_if_server(paths: &Paths, kubectl: Option<&Kubectl>) -> Result<(), Failure> {
    let Some(kubectl) = kubectl else { return remove_drain_marker(paths) };
    kubectl.run(&drain::uncordon(&kubectl.node), Instant::now() + KUBECTL_TIMEOUT).map_err(|cause| Failure {
        code: 1,
        text: format!("unable to uncordon {}: {cause}; trying again", kubectl.node),
    })?;
    info!("uncordoned {}", kubectl.node);
    remove_drain_marker(paths)
}

/// The name of this node in Kubernetes. With `with-node-id`, k3s appends an id that it has chosen.
pub(super) fn name(paths: &Paths, config: &Config, role: Role) -> Result<String, Failure> {
    let name = Node::load(paths)?.name.to_ascii_lowercase();
    let has_id = super::extra(config, role).get("with-node-id").is_some_and(|on| *on == true);
    let id = fs::read_to_string(paths.resolve(Path::new("/etc/rancher/node/id"))).ok().filter(|_| has_id);
    Ok(id.map_or_else(|| name.clone(), |id| format!("{name}-{}", id.trim())))
}

/// Deletes the node `name` from Kubernetes. Returns false if this node is not a server: only a server can do this.
pub fn forget_node(paths: &Paths, name: &str) -> Result<bool, Failure> {
    let Some(kubectl) = Kubectl::find(paths)? else { return Ok(false) };
    let node = name.to_ascii_lowercase();
    let arguments = ["delete", "node", &node, "--ignore-not-found", "--wait=false"].map(str::to_owned);
    kubectl.run(&arguments, Instant::now() + KUBECTL_TIMEOUT).map(|_| true).map_err(|cause| Failure {
        code: 1,
        text: format!("unable to take {node} out of Kubernetes: {cause}; type: k3s kubectl delete node {node}"),
    })
}

/// Writes the file that records that [`drain`] has cordoned this node, and the outcome of that.
fn write_drain_marker(paths: &Paths, outcome: &str) -> std::io::Result<()> {
    files::replace(&paths.k3s_drained(), outcome, false, Location::State)
}

/// Removes the file that records that [`drain`] has cordoned this node.
fn remove_drain_marker(paths: &Paths) -> Result<(), Failure> {
    let path = paths.k3s_drained();
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(Failure { code: 1, text: format!("unable to remove {}: {error}; remove it by hand", path.display()) })
        }
        _ => Ok(()),
    }
}

/// k3s's own kubectl with this server's credentials.
pub(super) struct Kubectl {
    pub(super) binary: std::path::PathBuf,
    pub(super) credentials: std::path::PathBuf,
    pub(super) node: String,
}

impl Kubectl {
    /// Finds kubectl and the credentials. `None` if this node is not a server, or never ran as one.
    pub(super) fn find(paths: &Paths) -> Result<Option<Kubectl>, Failure> {
        let (config, _) = node::configuration(paths)?;
        let credentials = paths.resolve(Path::new(ADMIN_KUBECONFIG));
        match (role_of(&config), binary()) {
            (Ok(Some(Role::Server)), Some(binary)) if credentials.exists() => {
                let node = name(paths, &config, Role::Server)?;
                Ok(Some(Kubectl { binary, credentials, node }))
            }
            _ => Ok(None),
        }
    }

    /// Runs kubectl and returns its output. Kills it at the time `until`. The error is the last line of its error
    /// output.
    pub(super) fn run(&self, arguments: &[String], until: Instant) -> Result<String, String> {
        let mut command = Command::new(&self.binary);
        command.arg("kubectl").args(arguments).env("KUBECONFIG", &self.credentials);
        start::prepare_environment(&mut command);
        let output = subprocess::output(&mut command, "", until)
            .map_err(|error| format!("{}: {error}", self.binary.display()))?;
        let Some(Output { status, out, err }) = output else {
            return Err(format!("kubectl {} was not done in time", arguments[0]));
        };
        if status.success() {
            return Ok(out);
        }
        let last = err.lines().rev().find(|line| !line.trim().is_empty());
        Err(last.map_or_else(|| format!("kubectl {} ended with {status}", arguments[0]), |line| line.trim().to_owned()))
    }

    /// Returns what a failed drain of `node` has achieved. kubectl also fails if the cluster has replaced all pods but
    /// one of them is slow to terminate.
    pub(super) fn moved(&self, node: &str, until: Instant) -> DrainResult {
        self.run(&drain::list_pods(node), until)
            .map_or(DrainResult::Remaining(Vec::new()), |pods| drain::drain_result(&pods))
    }
}
