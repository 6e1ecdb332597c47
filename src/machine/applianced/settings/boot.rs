//! Applies the partition `config` at boot: node.yaml, the logins and `units.d`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::partition::{Partition, Stored, explain};
use super::rollback::{self, TRIAL_MARKER};
use super::{activation, edits, nocloud, node_restore, repair, units};
use base::logging::reason;
use config::NodeYaml;
use findings::{Finding, Kind, Severity};
use node::Paths;
use node::machine::config_state::Lock;
use node::machine::{last_good, shared_config};
use upkeep::machine_status::Disks;
use upkeep::settings::change::State;
use upkeep::settings::source::{self, Choice};
use upkeep::settings::store::{self, JOURNAL};

/// What the boot needs of the configuration.
#[derive(Debug, Default)]
pub struct Loaded {
    /// What the owner should know.
    pub problems: Vec<Finding>,
    /// `discovery.node_name`.
    pub node_name: Option<String>,
    /// `roles.k3s`.
    pub runs_k3s: bool,
    /// `kernel_arguments`, and the argument for `gpu`; `None` if the machine has no good file.
    pub kernel_arguments: Option<Vec<String>>,
}

/// Applies the configuration, as far as it can. `/var` must be mounted, or be in memory for good.
/// `other_config_partitions` are searched for a repair file.
pub fn load_at_boot(paths: &Paths, disks: Option<&Disks>, other_config_partitions: &[PathBuf]) -> Loaded {
    let lock = match Lock::take(paths) {
        Ok(lock) => lock,
        Err(error) => return Loaded { problems: vec![unwritable(error)], ..Loaded::default() },
    };

    let remembered = edits::remember_image(paths, &lock);
    // A repair stores node.yaml, which must not change while the image may still be rolled back.
    let other_config_partitions = if rollback::may_roll_back(paths) { &[] } else { other_config_partitions };
    let mut state = match disks {
        Some(disks) => read_partition(paths, &lock, &disks.config, other_config_partitions),
        None => State::default(),
    };

    // A medium is recorded as searched only if all its partitions `config` were searched above. The unit `node-yaml`
    // searches the others, such as a USB stick that has appeared since the boot listed the disks.
    let mut media = repair::media();
    media.retain(|medium| {
        repair::config_partitions(medium).iter().all(|device| other_config_partitions.contains(device))
    });
    repair::save_searched(&lock, &media);

    if fs::remove_file(paths.resolve(Path::new(TRIAL_MARKER))).is_ok() {
        let key = "a-change-of-node.yaml-was-rolled-back-because-it-was-not-confirmed-before-the-reboot";
        let text = "a change of node.yaml was rolled back, because it was not confirmed before the reboot";
        state.file_problems.push(Finding::warning(Kind::Config, key, text, ""));
    }

    let file = NodeYaml::parse(state.effective());
    let written = [remembered, activation::write_files(paths, state.effective(), &file), lock.save(&state)];
    let mut problems = state.problems();
    problems.extend(written.into_iter().filter_map(Result::err).map(unwritable));
    Loaded {
        runs_k3s: file.config.is_k3s_enabled(),
        kernel_arguments: file.is_bootable().then(|| file.config.added_arguments()),
        problems,
        node_name: file.config.discovery.node_name,
    }
}

fn unwritable(error: io::Error) -> Finding {
    Finding::from_message(
        Severity::Error,
        Kind::Config,
        "unable-to-apply-the-configuration",
        format!("unable to apply the configuration: {}; reboot", reason(&error)),
    )
}

/// Reads the machine's own partition `config`. Before that, it applies a repair file from one of the partitions
/// `others`, and the changes of a volume `cidata`.
fn read_partition(paths: &Paths, lock: &Lock, device: &Path, others: &[PathBuf]) -> State {
    // Only a shell on the machine uses this link, so a failure is ignored. The name `config` is not unique.
    let link = paths.resolve(Path::new("/dev/config"));
    drop(fs::remove_file(&link));
    drop(std::os::unix::fs::symlink(device, link));

    let mut file_problems = Vec::new();
    let mut unit_problems = Vec::new();
    file_problems.extend(node_restore::adopt(paths, lock, device));
    repair::repair(paths, lock, device, others, &mut file_problems);
    let has_key_variable = std::env::var_os("CLUSTER_AUTH_KEY").is_some_and(|key| !key.is_empty());
    file_problems.extend(nocloud::apply(paths, lock, device, has_key_variable));

    let mut is_interrupted = false;
    let Stored { content, warning } = match Partition::open(lock, device) {
        Ok(partition) => {
            unit_problems = match units::update(paths, lock, &partition) {
                Ok(warnings) => warnings.unwrap_or_default(),
                Err(cause) => vec![units::left_out(&cause)],
            };
            is_interrupted = partition.path(JOURNAL).exists();
            partition.node_yaml()
        }
        Err(error) => {
            let cause = format!("unable to read the configuration on {}: {}", device.display(), explain(&error));
            Stored { content: Err(cause.into()), warning: None }
        }
    };

    if is_interrupted
        && let Err(error) = Partition::open_writable(lock, device)
            .and_then(|partition| partition.perform(&store::recovery(&partition.journal())))
    {
        let key = "unable-to-complete-the-last-change-of-node.yaml";
        let text = format!("unable to complete the last change of node.yaml: {}", explain(&error));
        file_problems.push(Finding::from_message(Severity::Warning, Kind::Config, key, text));
    }

    let last_good = last_good::read(paths);
    let content = content.map_err(String::from);
    let on_partition = content.as_ref().map(|content| content.as_slice()).map_err(String::as_str);
    let Choice { content, problem } =
        source::choose(on_partition, last_good.as_deref().map(Vec::as_slice), has_key_variable);

    // During a trial boot, an existing last good file stays. The owner may have edited node.yaml for this image, and
    // the previous image needs a file that it accepts.
    if problem.is_none() && (last_good.is_none() || !rollback::may_roll_back(paths)) {
        rollback::keep_as_last_good(paths, content);
    }

    let mut state = shared_config::boot(paths, lock, content);
    state.file_problems = Vec::from_iter(problem);
    state.file_problems.extend(warning.map(|misnamed| misnamed.finding()));
    state.file_problems.extend(file_problems);
    state.unit_problems = unit_problems;
    state
}
