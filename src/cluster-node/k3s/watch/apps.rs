//! Checks what apps rely on: the pod network, and a server's own manifests. A server's judgements span several rounds,
//! so their state is stored with the findings, and outlasts a restart of `node-agent`.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::drain::client::in_parallel;
use crate::installation::enabled_role;
use crate::kubernetes::{Api, deadline};
use crate::options;
use crate::requirements::changes::sysctl_file;
use base::{Time, UnixTime};
use config::Config;
use findings::Finding;
use k3s_policy::drain::requests;
use k3s_policy::inspection::manifests::{self, Failures, Manifest};
use k3s_policy::inspection::pod_network::{self, CNI_DIR, Outages, Reach, Target};
use k3s_policy::{Role, api};
use network::probe::path_mtu::any_answers;
use node::files::json::JsonFile;
use node::{Paths, clock, files};

/// The result of a round is valid for this long, which outlasts one failed round.
const VALIDITY: Duration = Duration::from_secs(180);
/// How often a link is tried before it counts as silent.
const ATTEMPTS: usize = 3;

#[derive(Default, Deserialize, Serialize)]
struct Stored {
    #[serde(with = "base::time::seconds")]
    at: Time,
    outages: Outages,
    failures: Failures,
    findings: Vec<Finding>,
}

const STORED: JsonFile<Stored> = JsonFile::volatile(|paths| paths.resolve(Path::new("/run/cluster-os/k3s-apps.json")));

impl Stored {
    fn is_valid(&self) -> bool {
        clock::uptime().since(self.at) < VALIDITY
    }
}

/// The findings of the last round.
pub fn app_findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    match STORED.intact(paths) {
        Some(last) if last.is_valid() && config.and_then(enabled_role) == Some(Role::Server) => last.findings,
        _ => Vec::new(),
    }
}

/// The finding that this node routes nothing to or from its pods. The pings of a round do not show that, since they end
/// at the node itself.
pub fn forwarding_findings(_: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let setting = |key: &str| fs::read_to_string(sysctl_file(key)).ok();
    let has_pods = config.and_then(enabled_role).is_some() && setting("net.ipv4.conf.cni0.forwarding").is_some();
    let is_off = setting("net.ipv4.ip_forward").is_some_and(|value| value.trim() == "0");
    if has_pods && is_off { vec![pod_network::no_forwarding()] } else { Vec::new() }
}

/// Runs one round.
pub(super) fn check(paths: &Paths, config: &Config, admin: &Api) -> Result<(), api::Error> {
    let last = STORED.intact(paths).unwrap_or_default();
    // Nothing shows that an outage has lasted through a time without rounds.
    let mut outages = if last.is_valid() { last.outages } else { Outages::default() };
    let mut failures = last.failures;

    let results = ping_nodes(paths, config, admin)?;
    let at = clock::uptime();
    let mut findings = outages.record(&admin.node, &results, at);

    let events = admin.list(&manifests::events(), deadline())?;
    if failures.are_possible(&events) {
        let addons = admin.list(&manifests::addons(), deadline())?;
        findings.extend(failures.record(&admin.node, &read_manifests(paths), &addons, &events));
    }

    // After a failure, the next round writes it again.
    drop(STORED.write(paths, &Stored { at, outages, failures, findings }));
    Ok(())
}

/// The results by the names of the nodes; none unless this server and another node are in flannel's network.
fn ping_nodes(paths: &Paths, config: &Config, admin: &Api) -> Result<BTreeMap<String, Reach>, api::Error> {
    let first_file = files::entries(paths.resolve(Path::new(CNI_DIR))).map(|entry| entry.file_name()).min();
    let options = options::read(paths, &config.k3s.server);
    if !pod_network::is_default(&options, &first_file.unwrap_or_default().to_string_lossy()) {
        return Ok(BTreeMap::new());
    }

    let targets = Vec::from_iter(admin.list(&requests::nodes(), deadline())?.iter().filter_map(Target::of));
    let own = match targets.iter().find(|target| target.name == admin.node) {
        Some(own) if targets.len() > 1 => own.clone(),
        _ => return Ok(BTreeMap::new()),
    };

    let results = in_parallel(targets, |target| Ok(reach(&own, target))).into_iter();
    results.map(|(target, reach)| Ok((target.name, reach?))).collect()
}

fn reach(own: &Target, target: &Target) -> Reach {
    let Ok(runtime) = node::runtime() else { return Reach::Nothing };
    let answers = |from: Ipv4Addr, to: Ipv4Addr| runtime.block_on(any_answers(Some(from), std::iter::once(to)));

    for _ in 0..ATTEMPTS {
        if answers(own.link_address, target.link_address) {
            return Reach::Link;
        }
        if !answers(own.mesh_address, target.mesh_address) {
            return Reach::Nothing;
        }
    }
    Reach::OnlyMesh
}

fn read_manifests(paths: &Paths) -> Vec<Manifest> {
    let directory = paths.resolve(Path::new(manifests::DIRECTORY));
    let all = files::below(&directory);
    let names = Vec::from_iter(all.iter().filter_map(|path| path.file_name()?.to_str()));

    let read = |path: &Path| {
        let name = path.file_name()?.to_str()?;
        if !manifests::is_manifest(name) || names.contains(&format!("{name}.skip").as_str()) {
            return None;
        }
        // A copy may keep the time of its modification, but not that of the inode's change.
        let changed = UnixTime::from_secs(u64::try_from(fs::metadata(path).ok()?.ctime()).ok()?);
        let relative = path.strip_prefix(&directory).ok()?.to_str()?.to_owned();
        Some(Manifest::new(relative, &fs::read(path).ok()?, changed))
    };
    all.iter().filter_map(|path| read(path)).collect()
}
