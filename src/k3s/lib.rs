//! `node-agent k3s`: prepares this host for k3s, writes the configuration of k3s, and executes k3s in the same process.
//! [`cluster::k3s`] makes the decisions; this module reads the state of the host and performs the changes.
#![forbid(unsafe_code)]

mod address;
pub mod binary;
mod cleanup;
mod clock;
mod containers;
pub mod drain;
mod drain_client;
mod election;
pub mod etcd;
pub mod exposure;
mod facts;
mod host_changes;
mod http_hook;
pub mod kubeconfig;
mod kubectl;
pub mod lan_address;
mod log_link;
mod overlayfs_probe;
mod pods;
pub mod readiness;
mod remote_drain;
mod renewal;
mod server_choice;
mod start;
pub mod subprocess;
pub mod token;
pub mod watch;

#[cfg(test)]
#[path = "../../tests/kit/skip.rs"]
mod skip;

pub use address::{follow_address, has_etcd, must_keep_address};
pub use cleanup::{clear, down};
pub use clock::clock_obstacle;
pub use drain::{EXIT_PODS_TERMINATING, drain, drain_for_upgrade, uncordon};
pub use exposure::exposure;
pub use kubeconfig::kubeconfig;
pub use kubectl::forget_node;
pub use readiness::{condition, kubernetes_node};
pub use remote_drain::{drain_remote, is_server, uncordon_drained};
pub use renewal::certificate_warnings;
pub use token::{server_token, token};
pub use watch::watch;

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use log::{error, info, warn};

use base::suggest::nearest;
use cluster::k3s::address_change::{ETCD_WAL_DIR, SQLITE_FILE};
use cluster::k3s::cgroups::{accept_v1, unit_cgroup};
use cluster::k3s::checker::Failures;
use cluster::k3s::configuration::{self, ExtraConfig};
use cluster::k3s::election::Ballot;
use cluster::k3s::facts::Facts;
use cluster::k3s::finding::{Finding, Fix, Need, State};
use cluster::k3s::plan::{NAMES, plan};
use cluster::k3s::ranges::{Range, Ranges};
use cluster::k3s::role::{self, Role};
use cluster::k3s::version::Version;
use cluster::k3s::{environment, table};
use config::{Config, Discovery};
use mesh::Subnet;
use node::report::Document;
use node::state::{config_file, local_node};
use node::{EXIT_CONFIG, Failure, Node, Paths, files, notify, print_json, print_text};

/// Environment variable with names of findings to ignore for one start.
const IGNORE_VARIABLE: &str = "NODE_K3S_IGNORE";

/// Findings that may disappear without a change of this node: the link is recreated, the clock is set.
const TRANSIENT_FINDINGS: [&str; 2] = ["wg0", "clock"];

/// Maximum number of repair rounds: one repair may reveal another problem.
const MAX_REPAIR_ROUNDS: usize = 6;

/// The settings of this start, known before the host is checked.
struct Plan {
    config: Config,
    role: Role,
    bootstrap: bool,
    name: String,
    /// The node's id and mesh address; `None` if it has no identity yet.
    own: Option<(String, Ipv4Addr)>,
    ranges: Ranges,
    ignored: BTreeSet<String>,
    version: Option<Version>,
}

/// The k3s tag of this node in gossip: either that other servers can join it, or its state in the election of the first
/// server. The caller must read `config` again before each call: k3s may be enabled after `node-agent start` has
/// started.
pub fn gossip_tag(paths: &Paths, config: &Config) -> Option<String> {
    let role = role_of(config).ok().flatten().filter(|_| config.roles.k3s == Some(true) && binary().is_some())?;
    if role::is_joinable(role, config.discovery.bootstrap == Some(true), has_data(paths)) {
        return Some(Role::Server.word().to_owned());
    }
    config.discovery.expect.filter(|_| role == Role::Server)?;
    let tag = files::read(&paths.k3s_tag()).ok().flatten()?;
    let tag = tag.trim();
    (tag == Role::Server.word() || Ballot::parse(tag).is_some()).then(|| tag.to_owned())
}

/// Whether this node has the data of a k3s server.
fn has_data(paths: &Paths) -> bool {
    [ETCD_WAL_DIR, SQLITE_FILE].iter().any(|path| paths.resolve(Path::new(path)).exists())
}

/// Whether k3s is enabled on this node, or has run here and is not disabled.
fn is_here(paths: &Paths, config: &Config) -> bool {
    config.roles.k3s.unwrap_or_else(|| paths.k3s_address().exists())
}

/// Whether the cluster runs k3s: on this node, or on a server that `report` shows.
pub fn is_in_cluster(paths: &Paths, config: &Config, report: Option<&Document>) -> bool {
    is_here(paths, config)
        || report.is_some_and(|report| report.peers.iter().any(|peer| peer.verified && peer.k3s.is_some()))
}

/// Whether k3s is enabled on this node but not installed.
pub fn is_missing(config: &Config) -> bool {
    config.roles.k3s == Some(true) && binary().is_none()
}

/// Starts k3s. With `check`, only prints the findings.
pub fn command(paths: &Paths, check: bool, json: bool) -> Result<(), Failure> {
    let (config, _) = config_file::configuration(paths)?;
    let role = role_of(&config).map_err(|cause| {
        Failure::configuration(format!("unable to start k3s: {cause}; correct it and start the node again"))
    })?;
    let binary = binary();
    let Some(role) = role else { return skipped(check, "NODE_K3S_ENABLED is false") };
    if check {
        let plan = Plan::new(paths, config, role, binary.as_deref(), true)?;
        let mut facts = plan.inspect(paths, None, Vec::new());
        facts.cgroup.own = unit_cgroup(&facts.cgroup).to_owned();
        return show(paths, &plan, &facts, json);
    }
    let Some(binary) = binary else { return skipped(check, "there is no k3s in PATH") };
    log_link::link_log(paths, role);
    let plan = Plan::new(paths, config, role, Some(&binary), false)?;
    let facts = plan.prepare(paths)?;
    start::start(paths, &plan, &binary, &facts)
}

/// The role of this node in k3s; `None` if k3s is disabled.
fn role_of(config: &Config) -> Result<Option<Role>, String> {
    let Discovery { bootstrap, expect, .. } = &config.discovery;
    role::role(config.roles.k3s, *bootstrap == Some(true), expect.is_some(), &config.roles.enabled)
}

/// The configuration and the k3s of this server, for a command that is to `verb`. On another node the error says where
/// to run the command.
fn server(paths: &Paths, verb: &str) -> Result<(Config, PathBuf), Failure> {
    let failed = |cause: String| Failure { code: 1, text: format!("unable to {verb}: {cause}") };
    if !nix::unistd::geteuid().is_root() {
        return Err(failed("permission denied; run as root".to_owned()));
    }
    let (config, _) = config_file::configuration(paths)?;
    let is_server = role_of(&config) == Ok(Some(Role::Server)) && is_here(paths, &config);
    if let Some(binary) = binary().filter(|_| is_server) {
        return Ok((config, binary));
    }
    let peers = Document::read(paths).ok().flatten().map(|report| report.peers).unwrap_or_default();
    let servers = peers.iter().filter(|peer| peer.verified && peer.k3s.as_deref() == Some(Role::Server.word()));
    let names: Vec<_> = servers.map(|peer| base::text::printable(&peer.name)).collect();
    let place = if names.is_empty() { "one, though gossip shows none".to_owned() } else { names.join(" or ") };
    Err(failed(format!("this node is not a server of k3s; run this on {place}")))
}

/// The path of k3s; `None` if it is not in PATH.
fn binary() -> Option<PathBuf> {
    let path = environment::path(&std::env::var("PATH").unwrap_or_default());
    let runs = |file: &PathBuf| file.is_file() && nix::unistd::access(file, nix::unistd::AccessFlags::X_OK).is_ok();
    path.split(':').map(|directory| PathBuf::from(directory).join("k3s")).find(runs)
}

/// Handles a node on which k3s does not run, which is not an error. A supervisor would treat the exit of this process
/// as a failure, so under a supervisor this waits for a signal.
fn skipped(check: bool, why: &str) -> Result<(), Failure> {
    if check {
        return print_text(&format!("k3s does not run here: {why}\n"));
    }
    info!("K3S: skipped: {why}");
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return Ok(());
    }
    notify::ready(&format!("skipped: {why}"));
    loop {
        nix::unistd::pause();
    }
}

impl Plan {
    /// Reads and validates the settings of this start. With `check`, a missing identity is not an error.
    fn new(paths: &Paths, config: Config, role: Role, binary: Option<&Path>, check: bool) -> Result<Plan, Failure> {
        let extra = extra(&config, role);
        let mut mistakes = configuration::mistakes(role, extra, "");
        if let Some(binary) = binary.filter(|_| !mistakes.is_empty()) {
            // A newer k3s may have more keys.
            mistakes = configuration::mistakes(role, extra, &subprocess::stdout_of(binary, &[role.word(), "--help"]));
        }
        let text = |key: &str| extra.get(key).and_then(|value| value.as_str());
        let mesh = config.networking.subnet;
        let ranges = Ranges::choose(mesh, text("cluster-cidr"), text("service-cidr"));
        let ignored = ignored(&config);
        mistakes.extend(ranges.as_ref().err().map(|cause| format!("k3s.{}.{cause}", role.word())));
        mistakes.extend(ignored.iter().filter(|name| !NAMES.contains(&name.as_str())).map(|name| {
            match nearest(name, NAMES.iter().copied()) {
                Some(near) => format!("{IGNORE_VARIABLE}: {name} is not a finding; did you mean {near}?"),
                None => format!("{IGNORE_VARIABLE}: {name} is not a finding; 'node-agent k3s --check' names them"),
            }
        }));
        let ranges = match ranges {
            Ok(ranges) if mistakes.is_empty() => ranges,
            _ => {
                return Err(Failure::configuration(format!(
                    "unable to start k3s: {}; correct it and start the node again",
                    mistakes.join("; ")
                )));
            }
        };
        // A token file that cannot be used is reported before the host is changed, and by `--check`.
        token::in_file(paths, &config)?;
        let bootstrap = config.discovery.bootstrap == Some(true);
        let (name, own) = match Node::load(paths) {
            Ok(node) => (node.name, Some((node.identity.node_id().to_string(), node.address))),
            Err(failure) if !check => return Err(failure),
            Err(_) => (local_node::name(&config)?, None),
        };
        let version = binary.and_then(subprocess::version);
        Ok(Plan { role, bootstrap, name: name.to_ascii_lowercase(), own, ranges, ignored, version, config })
    }

    fn address(&self) -> Option<Ipv4Addr> {
        self.own.as_ref().map(|(_, address)| *address)
    }

    /// The additional keys for config.yaml from node.yaml.
    fn extra(&self) -> &ExtraConfig {
        extra(&self.config, self.role)
    }

    /// Reads the state of the host. `arguments` are the options chosen for k3s so far.
    fn inspect(
        &self,
        paths: &Paths,
        overlay: Option<Result<(), String>>,
        arguments: Vec<(&'static str, String)>,
    ) -> Facts {
        let mut arguments = arguments;
        // Values from node.yaml take precedence over automatic choices.
        for key in ["snapshotter", "resolv-conf"] {
            let chosen = self.extra().get(key).and_then(|value| value.as_str());
            if let Some(chosen) = chosen.filter(|_| !arguments.iter().any(|(known, _)| *known == key)) {
                arguments.push((key, chosen.to_owned()));
            }
        }
        facts::inspect(paths, self, overlay, arguments)
    }

    /// Repairs the host where possible, and logs the changes and the remaining problems. Returns the state after the
    /// repairs.
    fn prepare(&self, paths: &Paths) -> Result<Facts, Failure> {
        notify::status("preparing this host for k3s");
        let (mut failed, mut done) = (Failures::new(), BTreeSet::new());
        let mut arguments = Vec::new();
        // If there is an obstacle that cannot be repaired, nothing is changed.
        self.judge(&plan(&self.inspect(paths, None, Vec::new()), &failed), false)?;
        let mut overlay = overlayfs_probe::probe(paths)?;
        let mut facts = self.inspect(paths, Some(overlay.clone()), Vec::new());
        for _ in 0..MAX_REPAIR_ROUNDS {
            let findings = plan(&facts, &failed).into_iter();
            let wanted = findings.filter(|finding| !self.ignored.contains(finding.name));
            let acts: Vec<Fix> = wanted.flat_map(|finding| finding.fixes).collect();
            if acts.is_empty() {
                break;
            }
            for act in acts {
                let result = if done.contains(&act) {
                    Err("it had no effect".to_owned())
                } else if let Fix::Argument { key, value } = &act {
                    arguments.push((*key, value.clone()));
                    Ok(None)
                } else {
                    host_changes::perform(paths, &act)
                };
                match result {
                    Ok(change) => {
                        change.iter().for_each(|change| info!("{change}"));
                        done.insert(act);
                    }
                    Err(cause) => drop(failed.insert(act, cause)),
                }
            }
            if overlay.is_err() && !arguments.iter().any(|(key, _)| *key == "snapshotter") {
                overlay = overlayfs_probe::probe(paths)?;
            }
            facts = self.inspect(paths, Some(overlay.clone()), arguments.clone());
        }
        self.judge(&plan(&facts, &failed), true)?;
        if let Some(act) = accept_v1(&facts).filter(|_| self.ignored.contains("cgroup-v2")) {
            let change_line = host_changes::perform(paths, &act).map_err(|cause| {
                Failure::configuration(format!("unable to {act}: {cause}; without it kubelet refuses cgroup v1"))
            })?;
            change_line.iter().for_each(|change| info!("{change}"));
        }
        Ok(facts)
    }

    /// Whether the finding prevents k3s from starting.
    fn stops(&self, finding: &Finding) -> bool {
        finding.is_obstacle() && !self.ignored.contains(finding.name)
    }

    /// Fails if a finding prevents k3s from starting. With `last`, also logs the other needs that could not be met.
    fn judge(&self, findings: &[Finding], last: bool) -> Result<(), Failure> {
        let mut obstacles = Vec::new();
        for finding in findings.iter().filter(|finding| finding.state == State::Cannot) {
            let remedy = finding.remedy.as_deref().unwrap_or_default();
            let line = format!("{}: {}; {remedy}", finding.name, finding.seen);
            match finding.need {
                Need::Must if self.stops(finding) => obstacles.push(table::obstacle(finding)),
                _ if !last => {}
                _ if self.ignored.contains(finding.name) => warn!("overridden by {IGNORE_VARIABLE}: {line}"),
                Need::Must | Need::Should => warn!("{line}"),
                Need::May => info!("{line}"),
            }
        }
        let names: Vec<_> = findings.iter().filter(|found| self.stops(found)).map(|found| found.name).collect();
        let Some(text) = obstacles.pop() else { return Ok(()) };
        info!("K3S: condition: not met ({}); {} {} is not started", names.join(", "), self.role.word(), self.name);
        obstacles.iter().for_each(|line| error!("{line}"));
        Err(Failure { code: code(&names), text })
    }
}

/// The exit code for these obstacles: 1 if all of them may disappear without intervention.
fn code(names: &[&str]) -> u8 {
    if names.iter().all(|name| TRANSIENT_FINDINGS.contains(name)) { 1 } else { EXIT_CONFIG }
}

/// Whether the error is a shortage of disk space, descriptors or memory, or an I/O error. These may disappear without
/// intervention.
fn is_temporary(error: &io::Error) -> bool {
    let short = [libc::ENOSPC, libc::EDQUOT, libc::EIO, libc::EMFILE, libc::ENFILE, libc::ENOMEM];
    error.raw_os_error().is_some_and(|number| short.contains(&number))
}

/// The error for a range of pods or services in node.yaml that overlaps the mesh; `None` if k3s is disabled. Ranges
/// that are chosen automatically never overlap it.
pub fn overlap(config: &Config, mesh: Subnet) -> Option<String> {
    let role = role_of(config).ok().flatten()?;
    let range = |key: &str| Range::parse(extra(config, role).get(key)?.as_str()?).ok();
    ["cluster-cidr", "service-cidr"].into_iter().find_map(|key| {
        let range = range(key).filter(|range| range.overlaps(mesh))?;
        Some(format!("k3s.{}.{key}: {range} overlaps the mesh, {mesh}", role.word()))
    })
}

/// The additional keys for config.yaml that node.yaml has for this role.
fn extra(config: &Config, role: Role) -> &ExtraConfig {
    match role {
        Role::Server => &config.k3s.server,
        Role::Agent => &config.k3s.agent,
    }
}

/// The findings to ignore: those in node.yaml, and for this start those in the environment.
fn ignored(config: &Config) -> BTreeSet<String> {
    let variable = std::env::var(IGNORE_VARIABLE).unwrap_or_default();
    let names = variable.split([',', ' ']).filter(|word| !word.is_empty()).map(str::to_owned);
    config.k3s.ignore.iter().cloned().chain(names).collect()
}

/// Prints the findings, as JSON if `json`. Fails if one of them prevents k3s from starting.
fn show(paths: &Paths, shown: &Plan, facts: &Facts, json: bool) -> Result<(), Failure> {
    let findings = plan(facts, &Failures::new());
    if json {
        print_json(&serde_json::json!({
            "version": 1,
            "role": shown.role,
            "ignored": shown.ignored,
            "findings": findings,
        }))?;
    } else {
        print_text(&config_file::platform(paths).advice(&table::table(&findings)))?;
    }
    match findings.iter().filter(|finding| shown.stops(finding)).count() {
        0 => Ok(()),
        count => Err(Failure {
            code: 1,
            text: format!("unable to start k3s here: {count} of its needs are not met; follow the remedies above"),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::code;

    #[test]
    fn what_passes_is_tried_again() {
        assert_eq!([code(&["wg0"]), code(&["clock", "wg0"])], [1, 1]);
        assert_eq!([code(&["kmsg"]), code(&["wg0", "kmsg"])], [78, 78]);
    }
}
