//! Asks k3s for the state of this node in Kubernetes.

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use super::startup::Startup;
use crate::etcd::servers::lost_quorum;
use crate::installation::{enabled_role, living_servers, program};
use crate::kubernetes::{Api, KUBELET_KUBECONFIG, name};
use base::{Time, UnixTime};
use config::Config;
use k3s_policy::Role;
use k3s_policy::api;
use k3s_policy::condition::Condition;
use k3s_policy::configuration::API_PORT;
use k3s_policy::drain::requests;
use k3s_policy::log::with_cause_of_exit;
use node::files;
use node::files::json::JsonFile;
use node::start_failure::Step;
use node::supervisor::ActiveState;
use node::{Paths, clock, supervisor};
use units::control::UnitStatus;
use units::unit::UnitState;

/// Timeout for the request of a health check, which waits for it.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Health checks reuse the answer "ready" for this long. Kubernetes itself reports a node as ready for 40 s
/// after it has died.
const READY_CACHE_TIME: Duration = Duration::from_secs(60);
/// While the API is slow, the answer "ready" stays for this long. The agent renews it with a longer timeout.
const SLOW_API_TIME: Duration = Duration::from_secs(90);
/// A server whose k3s is down refuses a connection within this time.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(500);
/// Failures of k3s count for this long.
const FAILURE_PERIOD: Duration = Duration::from_secs(30 * 60);
/// How much of the log is searched for the cause of an exit. A fatal error may be followed by thousands of stacks.
const EXIT_LOG_BYTES: u64 = 4 << 20;

/// The state of this node in Kubernetes; `None` if k3s is disabled, or PID 1 has never tried to run it. With `recent`,
/// an earlier answer "ready" is reused.
pub fn condition(paths: &Paths, config: &Config, recent: bool) -> Option<Condition> {
    let role = enabled_role(config)?;
    program()?;
    let state = supervisor::state("k3s");
    let is_starting_or_failed = matches!(state, Some(ActiveState::Activating | ActiveState::Failed));
    let credentials = paths.resolve(Path::new(KUBELET_KUBECONFIG));

    let mut is_failing = false;
    // While an operator has stopped the unit k3s-pods, PID 1 keeps k3s waiting, so both units are checked.
    let mut condition = if state == Some(ActiveState::Inactive) || supervisor::is_inactive("k3s-pods") {
        if !credentials.exists() {
            return None;
        }
        Condition::off()
    } else if is_starting_or_failed && let Some(why) = failures(paths) {
        // The API is not asked: Kubernetes would show the node as Ready for another minute, and for ever if kubelet
        // runs between the failures.
        is_failing = true;
        Condition::not_ready(why)
    } else if !credentials.exists() {
        return Some(Startup::read(paths)?.first_condition(&supervisor::last_log_lines("k3s")));
    } else if let Some(condition) = last_ready(paths, READY_CACHE_TIME)
        && recent
        && !is_starting_or_failed
    {
        condition
    } else {
        let api = Api::of_kubelet(paths, config).ok()??;
        let answer = ask(paths, role, &api)?;
        let startup = if answer.ready == Some(true) { None } else { Startup::read(paths) };
        match startup {
            Some(startup) => startup.later_condition(answer, &supervisor::last_log_lines("k3s")),
            None => answer,
        }
    };

    let lacks_answer = is_failing || (condition.ready.is_none() && !condition.off);
    if lacks_answer && let Some(lost) = lost_quorum(paths, config) {
        condition = condition.without_quorum(lost, unit().is_some_and(|unit| !recent_exits(&unit).is_empty()));
    }

    let drained = files::read(&paths.k3s_drained()).ok().flatten().map(|text| text.trim().to_owned());
    let is_returning = drained.is_some() && supervisor::state("k3s-node") == Some(ActiveState::Activating);
    let lacks_api = role == Role::Agent && condition.ready != Some(true) && !condition.off && are_servers_down(paths);
    Some(Condition { drained: drained.filter(|text| !text.is_empty()), is_returning, lacks_api, ..condition })
}

/// Whether each server is off, or runs no API. A timeout is no evidence: it may be the fault of this node.
fn are_servers_down(paths: &Paths) -> bool {
    living_servers(paths).is_some_and(|all| all.into_iter().all(refuses_connection))
}

fn refuses_connection(server: Ipv4Addr) -> bool {
    TcpStream::connect_timeout(&(server, API_PORT).into(), REFUSAL_TIMEOUT)
        .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

fn unit() -> Option<UnitStatus> {
    supervisor::units().into_iter().find(|unit| unit.name == "k3s")
}

/// What PID 1 says about each exit of `unit` within [`FAILURE_PERIOD`].
fn recent_exits(unit: &UnitStatus) -> Vec<&Option<String>> {
    let recent =
        unit.history.iter().filter(|entry| UnixTime::from_millis(entry.at) + FAILURE_PERIOD > clock::unix_time());
    recent.filter(|entry| entry.state == UnitState::Backoff).map(|entry| &entry.why).collect()
}

/// Says how the unit k3s has failed, if it has done so for good, or more than once lately.
fn failures(paths: &Paths) -> Option<String> {
    let unit = unit()?;
    let (what, unit_cause) = match recent_exits(&unit)[..] {
        _ if unit.state == UnitState::Failed => ("has failed", &unit.why),
        [_, .., last] if unit.state == UnitState::Up => ("is up, but has failed repeatedly", last),
        [_, .., last] => ("keeps failing", last),
        _ => return None,
    };
    if let Some(why) = Step::K3s.failure(paths) {
        return Some(format!("k3s {what}: {why}"));
    }

    let text = match unit_cause {
        Some(why) => format!("k3s {what}: {why}"),
        None => format!("k3s {what}"),
    };
    let runs_again = matches!(unit.state, UnitState::Starting | UnitState::Up);
    Some(with_cause_of_exit(text, &supervisor::log_lines_within("k3s", EXIT_LOG_BYTES), runs_again))
}

/// The name of this node in Kubernetes, and whether it is a server; `None` as for [`condition`].
pub fn kubernetes_node(paths: &Paths, config: &Config) -> Option<(String, bool)> {
    let role = member_role(paths, config)?;
    Some((name(paths, config, role).ok()?, role == Role::Server))
}

/// The role of this node; `None` if k3s is off, or never ran here.
fn member_role(paths: &Paths, config: &Config) -> Option<Role> {
    let role = enabled_role(config)?;
    if paths.resolve(Path::new(KUBELET_KUBECONFIG)).exists() { Some(role) } else { None }
}

/// Asks the API for a health check.
fn ask(paths: &Paths, role: Role, api: &Api) -> Option<Condition> {
    let error = match refresh(paths, api, Instant::now() + CHECK_TIMEOUT) {
        Ok(condition) => return condition,
        Err(error) => error,
    };

    let lacks_server = role == Role::Agent && living_servers(paths).is_some_and(|all| all.is_empty());
    match last_ready(paths, SLOW_API_TIME) {
        Some(earlier) if !lacks_server => Some(earlier),
        _ => Some(Condition::unanswered(&api.node, &error, lacks_server)),
    }
}

/// Reads the state of the Node. Stores it if the node is ready, and otherwise deletes the stored state, unless the API
/// was merely slow.
pub(super) fn refresh(paths: &Paths, api: &Api, until: Instant) -> Result<Option<Condition>, api::Error> {
    let result = api.read(&requests::read_node(&api.node), until).map(|node| Condition::of(&node));
    match &result {
        Ok(Some(condition)) if condition.problem().is_none() => {
            // Without the file, the next health check asks again.
            drop(LAST_READY.write(paths, &(clock::uptime().secs(), condition.clone())));
        }
        Err(error) if error.is_slow() => {}
        _ => forget(paths),
    }
    result
}

/// The seconds since the boot at which the node was last seen to be ready, and its state then.
const LAST_READY: JsonFile<(u64, Condition)> = JsonFile::volatile(Paths::k3s_ready);

/// The state of the node, if it was ready at most `age` ago.
fn last_ready(paths: &Paths, age: Duration) -> Option<Condition> {
    let (secs, condition) = LAST_READY.intact(paths)?;
    let at = Time::from_secs(secs);
    (at..at + age).contains(&clock::uptime()).then_some(condition)
}

/// Deletes the stored answer, so that the next healthcheck asks k3s.
pub(crate) fn forget(paths: &Paths) {
    // An answer that stays expires after `SLOW_API_TIME`.
    drop(fs::remove_file(paths.k3s_ready()));
}
