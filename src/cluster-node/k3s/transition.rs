//! Gathers the facts for [`judge`], which decides whether k3s may start with a new version or new options. Keeps the
//! *record*: the version and options that this node's data last ran with.

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};
use serde_json::Value;

use crate::installation::{enabled_role, extra, has_data, living_servers};
use crate::kubernetes::{Api, KUBELET_KUBECONFIG};
use crate::plan::{self, Plan};
use crate::{etcd, record_seal};
use base::logging::reason;
use config::Config;
use findings::{Finding, Kind};
use k3s_policy::Role;
use k3s_policy::api::Request;
use k3s_policy::transition::{EncryptionKeys, FLANNEL_EXTERNAL_IP, FLANNEL_HARM, Objection, Setup, Transition, judge};
use k3s_policy::version::Version;
use node::files::json::JsonFile;
use node::state::stored::K3S_SETUP;
use node::{Failure, Paths, files, notify};

const ENCRYPTION_KEYS: &str = "/var/lib/rancher/k3s/server/cred/encryption-config.json";
/// Timeout for the request for one server's version.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an agent with a new minor version waits for an answer. A new container has no tunnel at first.
const SERVERS_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Whether k3s has last started on data without a record.
const UNCHECKED: JsonFile<bool> = JsonFile::volatile(|paths| paths.resolve(Path::new("/run/cluster-os/k3s-unchecked")));
/// The oldest version of the servers, as this agent last saw it.
const OLDEST_SERVER: JsonFile<Version> =
    JsonFile::volatile(|paths| paths.resolve(Path::new("/run/cluster-os/k3s-oldest-server.json")));

/// Whether this node has been part of a Kubernetes cluster.
pub fn has_joined(paths: &Paths) -> bool {
    has_data(paths) || paths.resolve(Path::new(KUBELET_KUBECONFIG)).exists()
}

/// Whether the node has data of k3s that the record can describe. For a server that is its database, which a restore
/// takes away.
fn has_history(paths: &Paths, role: Role) -> bool {
    if role == Role::Server { has_data(paths) } else { has_joined(paths) }
}

/// What the data last ran with, if that is known.
pub(crate) fn record(paths: &Paths) -> Option<Setup> {
    let setup = K3S_SETUP.intact(paths)?;
    if record_seal::is_broken(paths) { None } else { Some(setup) }
}

/// Removes a record that no longer describes the data.
pub(crate) fn remove_record(paths: &Paths) {
    let path = K3S_SETUP.path(paths);
    if let Err(error) = files::ignore_missing(fs::remove_file(&path)) {
        warn!("unable to remove {}: {}; check the disk", path.display(), reason(&error));
    }
}

/// The change from the record to `version` with the options of `config`. No server is asked.
pub(crate) fn to(paths: &Paths, config: &Config, role: Role, version: Option<Version>) -> Transition {
    let keys = fs::read_to_string(paths.resolve(Path::new(ENCRYPTION_KEYS))).unwrap_or_default();
    let last = match record(paths) {
        Some(setup) if has_history(paths, role) => Some(setup),
        _ => None,
    };

    Transition {
        role,
        last,
        new: Setup::new(version, extra(config, role)),
        keys: EncryptionKeys::parse(&keys),
        oldest_server: None,
        ignored: plan::ignored(config),
    }
}

/// Asks each other living server for its version.
pub(crate) fn oldest_server(paths: &Paths, config: &Config) -> Option<Version> {
    let api = Api::of_kubelet(paths, config).ok()??;
    living_servers(paths)?.into_iter().filter_map(|server| server_version(&api.at(server))).min()
}

fn server_version(api: &Api) -> Option<Version> {
    let answer: Value = api.read(&Request::get("/version"), Instant::now() + REQUEST_TIMEOUT).ok()?;
    Version::parse(answer["gitVersion"].as_str()?)
}

/// Judges a start, and changes nothing.
pub(crate) fn check(paths: &Paths, plan: &Plan) -> Result<Transition, Failure> {
    let mut change = to(paths, &plan.config, plan.role, plan.version);
    let until = Instant::now() + SERVERS_TIMEOUT;
    while change.is_minor_upgrade() {
        change.oldest_server = oldest_server(paths, &plan.config);
        if change.oldest_server.is_some() || plan.role == Role::Server || Instant::now() >= until {
            break;
        }
        notify::status("asking the servers for their version");
        sleep(POLL_INTERVAL);
    }

    let Err(objection) = judge(&change) else { return Ok(change) };
    let text = format!("unable to start k3s: {}", objection.text());
    if matches!(objection, Objection::ServersFirst(_)) {
        Err(Failure::internal(text))
    } else {
        Err(Failure::configuration(text))
    }
}

/// Saves the snapshot that is due, and records the new setup. A failed write stops only a server that moves to a new
/// minor version, because k3s has to start on a full disk, too.
pub(crate) fn begin(paths: &Paths, change: &Transition) -> Result<(), Failure> {
    if let Some(file) = change.snapshot().map(|file| paths.resolve(Path::new(file))) {
        match etcd::save_stopped(paths, &file) {
            Ok(true) => info!("saved a snapshot of etcd as {}", file.display()),
            Ok(false) => warn!("there is no database of etcd, so no snapshot precedes the new k3s"),
            Err(cause) => fail_or_warn(change, &file, &cause.to_string())?,
        }
    }

    if let Err(error) = record_seal::migrate(paths) {
        warn!("unable to remove the seal of {}: {}; check the disk", K3S_SETUP.path(paths).display(), reason(&error));
    }

    let record = change.new.after(change.last.unwrap_or_default());
    if change.last != Some(record)
        && let Err(error) = K3S_SETUP.write(paths, &record)
    {
        fail_or_warn(change, &K3S_SETUP.path(paths), &reason(&error))?;
    }

    // These two files only feed findings.
    let is_unchecked = change.last.is_none() && has_history(paths, change.role);
    drop(UNCHECKED.write(paths, &is_unchecked));
    drop(fs::remove_file(OLDEST_SERVER.path(paths)));
    Ok(())
}

/// Handles a failed write. It stops only a server that moves to a new minor version.
fn fail_or_warn(change: &Transition, file: &Path, cause: &str) -> Result<(), Failure> {
    let text = format!("unable to write {}: {cause}; check the space in /var, and the disk", file.display());
    if change.role == Role::Server && change.is_minor_upgrade() {
        return Err(Failure::internal(text));
    }
    warn!("{text}");
    Ok(())
}

/// The versions of this agent and of a server, if the agent is too new for it.
fn skew(paths: &Paths) -> Option<(Version, Version)> {
    let server = OLDEST_SERVER.intact(paths)?;
    let own = record(paths)?.version?;
    (own.minor > server.minor).then_some((own, server))
}

/// Stores the oldest version of the servers, and asks again while this agent is too new for them. This is done while
/// k3s runs, because an agent cannot ask the servers before it has joined.
pub(crate) fn watch_servers(paths: &Paths, config: &Config) {
    if (OLDEST_SERVER.intact(paths).is_none() || skew(paths).is_some())
        && let Some(version) = oldest_server(paths, config)
    {
        // After a failure, the next call asks again.
        drop(OLDEST_SERVER.write(paths, &version));
    }
}

/// The findings about a running k3s: it has started without a record, it is too new for a server, or it has a harmful
/// option.
pub fn setup_findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let Some(config) = config else { return Vec::new() };
    let Some(role) = enabled_role(config) else { return Vec::new() };
    let mut found = Vec::new();

    if UNCHECKED.intact(paths) == Some(true) {
        let text = "k3s has started unchecked, because its data had no record of the version that last ran";
        found.push(Finding::note(Kind::K3sBinary, "unchecked", text, "it has one now"));
    }
    if let Some((own, server)) = skew(paths) {
        let text = format!("k3s {own} is too new for a server that runs {server}");
        found.push(Finding::warning(Kind::K3sBinary, "skew", text, "upgrade each server"));
    }
    if Setup::new(None, extra(config, role)).flannel_external_ip && !plan::ignored(config).contains(FLANNEL_EXTERNAL_IP)
    {
        let text = format!("k3s.server.{FLANNEL_EXTERNAL_IP} {FLANNEL_HARM}");
        let remedy = "remove it, or add it to k3s.ignore";
        found.push(Finding::warning(Kind::Config, FLANNEL_EXTERNAL_IP, text, remedy));
    }
    found
}
