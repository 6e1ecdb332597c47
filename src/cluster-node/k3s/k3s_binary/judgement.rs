//! Validates a new node.yaml or a stored binary in advance, by the rules that a start of k3s applies.

use std::path::Path;

use super::release_list;
use super::store::{self, Store};
use crate::installation::{enabled_role, extra, program};
use crate::{subprocess, transition};
use config::k3s_binary::{Binary, K3sBinary, KEY, Source};
use config::{Config, NodeYaml, Platform};
use findings::{Finding, Kind, Severity};
use k3s_policy::Role;
use k3s_policy::transition::{Objection, Refusal, Setup, Transition, judge};
use k3s_policy::version::Version;
use node::state::config_file;
use node::{Paths, supervisor};
use upkeep::k3s_binary::{ARCHITECTURE, Fault};

/// The transition to `version` with the options of `new`. If no record says what k3s last ran with, the transition
/// starts from the running k3s and the `active` options.
fn planned_transition(
    paths: &Paths,
    active: &Config,
    new: &Config,
    role: Role,
    version: Option<Version>,
) -> Transition {
    let mut change = transition::to(paths, new, role, version);
    let has_run = enabled_role(active) == Some(role) && transition::has_joined(paths);
    if change.last.is_none() && has_run {
        let running = if version.is_some() { Store::new(paths).running_version() } else { None };
        change.last = Some(Setup::new(running, extra(active, role)));
    }
    change
}

/// Whether an older binary may be installed for a restore, which needs that binary in place first. That is safe while
/// k3s is stopped and the record of the last version exists: the record keeps the old binary from starting on the new
/// data.
fn may_prepare_restore(paths: &Paths) -> bool {
    transition::record(paths).is_some() && supervisor::is_inactive("k3s")
}

/// Judges a switch to a binary of this version.
pub(super) fn judge_binary(paths: &Paths, config: &Config, version: Version) -> Result<(), Fault> {
    let Some(role) = enabled_role(config) else { return Ok(()) };
    let mut change = planned_transition(paths, config, config, role, Some(version));
    if change.is_minor_upgrade() {
        change.oldest_server = transition::oldest_server(paths, config);
    }

    let Err(objection) = judge(&change) else { return Ok(()) };
    match objection {
        Objection::NeedsRestore(_) if may_prepare_restore(paths) => Ok(()),
        Objection::ServersFirst(text) => Err(Fault::Unavailable(text)),
        Objection::NeedsRestore(refusal) | Objection::Refused(refusal) => Err(Fault::Refused(refusal)),
    }
}

/// Why the k3s that is built into the image must not start on this node's data. During a trial boot, the machine can
/// still roll back to the previous image.
pub fn built_in_refusal(paths: &Paths) -> Option<Finding> {
    let store = Store::new(paths);
    if transition::record(paths).is_none() || store.selected().is_some() {
        return None;
    }

    // A trial boot may have turned k3s off by the environment, so only the file counts.
    let config = config_file::read_or_warn(paths)?.config;
    let change = transition::to(paths, &config, enabled_role(&config)?, store.running_version());
    match judge(&change).err()? {
        Objection::Refused(Refusal { key, message }) => {
            Some(Finding::from_message(Severity::Error, Kind::K3sBinary, key, message))
        }
        Objection::ServersFirst(_) | Objection::NeedsRestore(_) => None,
    }
}

/// Why this node must not return to an image whose own k3s is `program`: that is too old for the data of this server.
pub fn too_old_for_data(paths: &Paths, program: &Path) -> Option<String> {
    if Store::new(paths).selected().is_some() || may_prepare_restore(paths) {
        return None;
    }

    let config = config_file::read_or_warn(paths)?.config;
    let change = transition::to(paths, &config, enabled_role(&config)?, Some(store::version(program).ok()?));
    match judge(&change).err()? {
        Objection::NeedsRestore(refusal) => Some(refusal.message),
        Objection::ServersFirst(_) | Objection::Refused(_) => None,
    }
}

/// The version of a binary, as far as it is known without a download.
fn expected_version(store: &Store, binary: &Binary) -> Option<Version> {
    if let Ok(version) = store.version(Some(binary.sha256)) {
        return Some(version);
    }
    match &binary.source {
        Source::Url(url) => Version::of_release_url(url),
        Source::File(_) | Source::Partition(_) => None,
    }
}

/// The version that the image's list has for a changed `k3s_version`. Fails if this image cannot apply that setting.
fn pinned_version(paths: &Paths, active: &NodeYaml, new: &NodeYaml) -> base::Result<Option<Version>> {
    let is_new = active.config.k3s_minor() != new.config.k3s_minor() || active.k3s_binary != new.k3s_binary;
    let running_minor = transition::record(paths).and_then(|setup| setup.version).map(|version| version.minor);
    let Some(minor) = new.config.k3s_minor() else { return Ok(None) };
    if !is_new || Some(minor) == running_minor || new.k3s_binary != K3sBinary::Unnamed {
        return Ok(None);
    }

    let releases = release_list::applicable(paths, new).ok_or_else(|| {
        format!("k3s_version needs an image with a list of k3s, and without a k3s of its own; use {KEY} instead")
    })?;
    let release = releases.of_minor(minor).map_err(|lack| lack.to_string())?;
    Ok(Some(release.version))
}

fn parse(paths: &Paths, content: &[u8]) -> Option<NodeYaml> {
    Some(config_file::effective(paths, NodeYaml::parse(content)).ok()?.0)
}

/// Fails with the cause and the remedy if this node must not take the k3s or the options of this node.yaml. No other
/// node is asked, so an agent that must wait for the servers' upgrade passes here, and waits when it switches the
/// binary.
pub fn judge_settings(paths: &Paths, merged_node_yaml: &[u8]) -> base::Result<()> {
    let Some(new) = parse(paths, merged_node_yaml) else { return Ok(()) };
    let Some(role) = enabled_role(&new.config) else { return Ok(()) };
    let active = config_file::read_or_warn(paths).unwrap_or_default();

    // Only a newly named binary is checked. Otherwise a refused binary in the active node.yaml would block the change
    // of any other setting.
    let named = new.k3s_binary.of(ARCHITECTURE).filter(|binary| active.k3s_binary.of(ARCHITECTURE) != Some(binary));
    let version = match paths.platform() {
        Platform::Machine => match named {
            Some(binary) => expected_version(&Store::new(paths), binary),
            None => pinned_version(paths, &active, &new)?,
        },
        Platform::Container => program().and_then(|program| subprocess::version(&program)),
    };

    let change = planned_transition(paths, &active.config, &new.config, role, version);
    let Err(objection) = judge(&change) else { return Ok(()) };
    match objection {
        Objection::NeedsRestore(_) if may_prepare_restore(paths) => Ok(()),
        Objection::ServersFirst(_) => Ok(()),
        Objection::NeedsRestore(refusal) | Objection::Refused(refusal) => Err(refusal.message.into()),
    }
}

/// The warning for a node.yaml that changes `node-taint`, which k3s applies only when a node first joins.
pub fn ignored_taints(paths: &Paths, merged_node_yaml: &[u8]) -> Option<String> {
    let taints = |config: Config| [config.k3s.server, config.k3s.agent].map(|mut options| options.remove("node-taint"));
    // A node.yaml that does not load is no error here: the change may be its repair.
    let active = config_file::load(paths).ok()?;
    let new = parse(paths, merged_node_yaml)?.config;
    let is_changed = taints(active) != taints(new);
    let text =
        "node-taint has no effect on a node that has joined Kubernetes; for such a node, use 'kubectl taint node'";
    (is_changed && transition::has_joined(paths)).then(|| text.to_owned())
}
