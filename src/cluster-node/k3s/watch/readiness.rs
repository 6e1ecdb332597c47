//! Asks k3s for the state of this node in Kubernetes.

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::installation::{enabled_role, living_servers, program};
use crate::kubectl::{KUBELET_KUBECONFIG, Kubectl, name};
use base::{Time, UnixTime};
use config::Config;
use k3s_policy::Role;
use k3s_policy::condition::{self, Condition};
use k3s_policy::configuration::API_PORT;
use node::files;
use node::files::json::JsonFile;
use node::health::start_failure::Step;
use node::supervisor::ActiveState;
use node::{Paths, clock, supervisor};
use units::unit::UnitState;

/// Timeout for kubectl. A health check waits for it.
const KUBECTL_TIMEOUT: Duration = Duration::from_secs(5);
/// Health checks reuse the answer "ready" for this long. Kubernetes itself reports a node as ready for 40 s
/// after it has died.
const READY_CACHE_TIME: Duration = Duration::from_secs(60);
/// A server whose k3s is down refuses a connection within this time.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(500);
/// Failures of k3s count for this long.
const FAILURE_PERIOD: Duration = Duration::from_secs(30 * 60);

/// The state of this node in Kubernetes; `None` if k3s is disabled, or has neither started nor failed here yet. With
/// `recent`, an earlier answer "ready" is reused, because kubectl takes much CPU time.
pub fn condition(paths: &Paths, config: &Config, recent: bool) -> Option<Condition> {
    let role = enabled_role(config)?;
    let binary = program()?;
    let state = supervisor::state("k3s");
    let is_down = matches!(state, Some(ActiveState::Activating | ActiveState::Failed));
    let credentials = paths.resolve(Path::new(KUBELET_KUBECONFIG));

    // While an operator has stopped the unit k3s-pods, PID 1 keeps k3s waiting, so both units are checked.
    let condition = if state == Some(ActiveState::Inactive) || supervisor::is_inactive("k3s-pods") {
        credentials.exists().then(Condition::off)?
    } else if is_down && let Some(why) = failures(paths) {
        // Kubernetes shows the node as Ready for another minute, and for ever if kubelet runs between the failures.
        Condition::not_ready(why)
    } else if !credentials.exists() {
        return None;
    } else if let Some(condition) = last_ready(paths).filter(|_| recent && !is_down) {
        condition
    } else {
        ask(paths, role, &Kubectl { binary, credentials, node: name(paths, config, role).ok()? })?
    };

    let drained = files::read(&paths.k3s_drained()).ok().flatten().map(|text| text.trim().to_owned());
    let is_returning = drained.is_some() && supervisor::state("k3s-node") == Some(ActiveState::Activating);
    let lacks_api = role == Role::Agent && condition.ready != Some(true) && !condition.off && are_servers_down(paths);
    Some(Condition { drained: drained.filter(|text| !text.is_empty()), is_returning, lacks_api, ..condition })
}

/// Whether each server is off, or runs no API. A timeout is no evidence: it may be the fault of this node.
fn are_servers_down(paths: &Paths) -> bool {
    let refuses = |server: Ipv4Addr| {
        TcpStream::connect_timeout(&(server, API_PORT).into(), REFUSAL_TIMEOUT)
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    living_servers(paths).is_some_and(|all| all.into_iter().all(refuses))
}

/// Says how the unit k3s has failed, if it has done so for good, or more than once lately.
fn failures(paths: &Paths) -> Option<String> {
    let status = supervisor::status()?;
    let unit = status.units.iter().find(|unit| unit.name == "k3s")?;
    let recent =
        unit.history.iter().filter(|entry| UnixTime::from_millis(entry.at) + FAILURE_PERIOD > clock::unix_time());
    let failures: Vec<_> = recent.filter(|entry| entry.state == UnitState::Backoff).collect();
    let (what, why) = match failures.last() {
        _ if unit.state == UnitState::Failed => ("has failed", &unit.why),
        Some(last) if failures.len() > 1 => {
            (if unit.state == UnitState::Up { "is up, but has failed repeatedly" } else { "keeps failing" }, &last.why)
        }
        _ => return None,
    };
    let why = Step::K3s.failure(paths).or_else(|| why.clone());
    Some(format!("k3s {what}{}", why.map(|why| format!(": {why}")).unwrap_or_default()))
}

/// The name of this node in Kubernetes, and whether it is a server; `None` as for [`condition`].
pub fn kubernetes_node(paths: &Paths, config: &Config) -> Option<(String, bool)> {
    let role = member_role(paths, config)?;
    Some((name(paths, config, role).ok()?, role == Role::Server))
}

/// The role of this node; `None` if k3s is off, or never ran here.
fn member_role(paths: &Paths, config: &Config) -> Option<Role> {
    enabled_role(config).filter(|_| paths.resolve(Path::new(KUBELET_KUBECONFIG)).exists())
}

/// Asks kubectl, and stores the answer if the node is ready.
fn ask(paths: &Paths, role: Role, kubectl: &Kubectl) -> Option<Condition> {
    let condition = match kubectl.run(&condition::arguments(&kubectl.node), Instant::now() + KUBECTL_TIMEOUT) {
        Ok(answer) => Condition::parse(&answer)?,
        Err(error) => {
            let lacks_server = role == Role::Agent && living_servers(paths).is_some_and(|all| all.is_empty());
            Condition::unanswered(&kubectl.node, &error, lacks_server)
        }
    };
    if condition.problem().is_none() {
        // Without the file, the next healthcheck asks again.
        drop(LAST_READY.write(paths, &(clock::uptime().secs(), condition.clone())));
    } else {
        forget(paths);
    }
    Some(condition)
}

/// The seconds since the boot at which the node was last seen to be ready, and its state then.
const LAST_READY: JsonFile<(u64, Condition)> = JsonFile::volatile(Paths::k3s_ready);

/// The state of the node, if it was ready at most [`READY_CACHE_TIME`] ago.
fn last_ready(paths: &Paths) -> Option<Condition> {
    let (secs, condition) = LAST_READY.intact(paths)?;
    let at = Time::from_secs(secs);
    (at..at + READY_CACHE_TIME).contains(&clock::uptime()).then_some(condition)
}

/// Deletes the stored answer, so that the next healthcheck asks k3s.
pub(crate) fn forget(paths: &Paths) {
    drop(fs::remove_file(paths.k3s_ready()));
}
