//! The commands of `node-agent config` that only a machine has, and the part of `initctl reload` that reads the
//! partition.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use log::warn;
use zeroize::Zeroizing;

use super::partition::{Partition, explain};
use super::rollback::{self, TRIAL_MARKER};
use super::{checked_trial, edits, login, misfit, units, way_back};
use crate::data::takeover;
use base::logging::reason;
use config::{NodeYaml, Platform, joined};
use findings::Severity;
use health::traffic::{self, RECOVERY_TIMEOUT};
use node::clock;
use node::files::{self, Location};
use node::machine::config_editor::{self, await_activation, refusal};
use node::machine::config_state::{Lock, failure};
use node::machine::{appliance_status, shared_config};
use node::state::config_summary;
use node::{Failure, Paths, print_text};
use upkeep::settings::change::{NoTrial, Procedure, State};
use upkeep::settings::difference::{Difference, Effect};
use upkeep::settings::origins;
use upkeep::settings::store::Write;
use upkeep::settings::way_in::Lockout;

/// The name under which a node.yaml is set aside that the owner has edited on the partition, and that was never
/// applied.
const UNTRIED: &str = "before-trial.yaml";

/// The device of this machine's partition `config`.
fn device(paths: &Paths) -> Result<PathBuf, Failure> {
    let disks = appliance_status::read(paths).and_then(|status| status.disks);
    let text = "unable to find the partition config: the boot has not found its disk; see 'node-agent status'";
    disks.map(|disks| disks.config).ok_or_else(|| refusal(text.to_owned()))
}

fn open(paths: &Paths, lock: &Lock) -> Result<Partition, Failure> {
    Partition::open(lock, &device(paths)?)
        .map_err(|error| refusal(format!("unable to read the partition config: {}", explain(&error))))
}

fn open_writable(paths: &Paths, lock: &Lock) -> Result<Partition, Failure> {
    Partition::open_writable(lock, &device(paths)?).map_err(unwritable)
}

fn unwritable(error: io::Error) -> Failure {
    refusal(format!("unable to write to the partition config: {}", explain(&error)))
}

fn lock_state(paths: &Paths) -> Result<(Lock, State), Failure> {
    let lock = Lock::take(paths).map_err(failure)?;
    let state = lock.load().map_err(failure)?;
    Ok((lock, state))
}

/// Checks the file that the next boot reads.
pub fn check(paths: &Paths) -> Result<(), Failure> {
    let (lock, state) = lock_state(paths)?;
    let stored = open(paths, &lock)?.node_yaml();
    drop(lock);

    for text in edits::warnings(paths, &state) {
        warn!("{text}");
    }
    if let Some(warning) = &stored.warning {
        warn!("{warning}");
    }

    let content = stored
        .content
        .map_err(|cause| Failure::configuration(format!("{cause}; write it with 'node-agent config edit'")))?;
    if let Err(mistakes) = state.propose(&content) {
        return Err(Failure::configuration(Platform::Machine.unusable(&paths.node_yaml(), &mistakes)));
    }

    let content = state.effective_with(&content);
    k3s::judge_settings(paths, &content)
        .map_err(|cause| Failure::configuration(format!("unable to use {}: {cause}", Platform::MACHINE_FILE)))?;

    let file = NodeYaml::parse(&content);
    let note = match state.deadline().map(|deadline| deadline.since(clock::uptime()).as_secs()) {
        Some(left) => format!("another file is on trial for {left} s more; keep it with 'node-agent config confirm'\n"),
        None if Difference::between(state.effective(), &content).lines.is_empty() => String::new(),
        None => "it is not applied yet: reboot, or run 'node-agent config edit'\n".to_owned(),
    };
    print_text(&(config_summary::summary(Platform::MACHINE_FILE, &file) + &note))
}

/// The file that the next boot reads.
pub fn stored_node_yaml(paths: &Paths) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let stored = open(paths, &Lock::take(paths).map_err(failure)?)?.node_yaml();
    stored.content.map_err(|cause| Failure::configuration(format!("{cause}; write it with 'node-agent config edit'")))
}

/// Writes a file of the partition to stdout.
pub fn read(paths: &Paths, name: &str) -> Result<(), Failure> {
    let partition = open(paths, &Lock::take(paths).map_err(failure)?)?;
    let copied = fs::File::open(partition.path(name)).and_then(|mut file| io::copy(&mut file, &mut io::stdout()));
    let unreadable =
        |error| format!("unable to read {name} on the partition config: {}; copy it there", reason(&error));
    copied.map(drop).map_err(|error| refusal(unreadable(error)))
}

/// Applies the file on stdin, which the owner knows as `name`.
pub fn apply_stdin(paths: &Paths, name: &str, timeout: Duration, is_forced: bool) -> Result<(), Failure> {
    apply(paths, name, &config_summary::read_all(name, io::stdin())?, timeout, is_forced)
}

/// Checks a file, shows how it differs, and asks the unit `node-yaml` to apply it.
fn apply(paths: &Paths, name: &str, content: &[u8], timeout: Duration, is_forced: bool) -> Result<(), Failure> {
    // A terminal may block, so nothing is printed under the lock: the rollback of a trial needs it.
    let (_, state) = lock_state(paths)?;
    let procedure = propose(paths, &state, name, content)?;
    if let Some(cause) = misfit::find(paths, &state, content) {
        return Err(Failure::configuration(format!("unable to use {name}: {cause}; nothing was changed")));
    }

    print_text(&preview(paths, &state, content, procedure, timeout))?;
    if let Some(lockout) = Lockout::by_own(content, &state)
        && !is_forced
    {
        print_text(&format!("warning: this file cannot be confirmed without --force: {}\n", lockout.advice()))?;
    }
    let mirrored = state.with_copies(content).map(Zeroizing::new);
    let content = mirrored.as_deref().map_or(content, Vec::as_slice);

    let addresses = health::addresses::try_new(paths, state.effective(), &state.effective_with(content))?;
    let difference = Difference::between(&state.effective_with(state.confirmed()), &state.effective_with(content));
    let working = traffic::working(paths, &state, &difference);
    if difference.changes_network() && !difference.effects.contains(&Effect::K3s) && !is_forced {
        checked_trial::spare_quorum(paths, &state, &working).map_err(|obstacle| {
            refusal(format!(
                "unable to try the network of {name}: {obstacle}; nothing was changed; to insist, add --force"
            ))
        })?;
    }
    let health_before = checked_trial::prepare(paths, &state, content, is_forced).map_err(|obstacle| {
        refusal(format!("unable to restart k3s for {name}: {obstacle}; nothing was changed; to insist, add --force"))
    })?;

    // The guard is declared before the lock, so that it is dropped after it: releasing the lease asks the peers, which
    // must not happen under the lock.
    let mut lease = checked_trial::UnusedLease(None);
    let (lock, mut state) = lock_state(paths)?;
    let may_hold_lease = health_before.is_some() || difference.changes_network();
    // Arms the guard. If an earlier change is still on trial, the lease may belong to that change, and must stay.
    if state.tries_nothing() && may_hold_lease {
        lease.0 = Some(paths);
    }
    let former = Zeroizing::new(state.last_proven().to_vec());

    // A trial that could not be stored must not begin.
    let partition = open_writable(paths, &lock)?;
    let procedure = propose(paths, &state, name, content)?;
    match procedure {
        Procedure::Store => store(paths, &partition, &mut state, content)?,
        Procedure::Try => {
            set_untried_aside(&partition, &state).map_err(unwritable)?;
            way_back::record(paths, state.confirmed(), content);
            // Without the marker, a reboot still rolls back, and only omits its warning.
            drop(files::replace(&paths.resolve(Path::new(TRIAL_MARKER)), "", false, Location::State));
            state.begin_trial(content, clock::uptime() + timeout);
            state.worked_before = working;
            state.is_forced = is_forced;
        }
    }

    if let Some(health_before) = &health_before {
        state.begin_checked_trial(clock::uptime(), &former, health_before);
    }
    lock.publish(paths, &state).map_err(failure)?;
    drop((partition, lock));
    // The change has begun, so the agent releases the lease from here on.
    lease.0 = None;
    addresses.publish(paths);

    if await_activation(paths)?.wanted() != content {
        let text = "unable to keep the change: it has timed out, or another one has replaced it; apply it again";
        return Err(refusal(text.to_owned()));
    }
    print_text(if procedure == Procedure::Store { "stored, and applied\n" } else { "applied, on trial\n" })
}

/// Validates the file `name`, and decides whether it is stored at once or gets a trial.
fn propose(paths: &Paths, state: &State, name: &str, content: &[u8]) -> Result<Procedure, Failure> {
    let status = appliance_status::read(paths).unwrap_or_default();
    state.propose(content).map(|procedure| procedure.on(&status)).map_err(|mistakes| {
        Failure::configuration(format!("unable to use {name}: {}; nothing was changed", joined(&mistakes)))
    })
}

/// If the owner has edited node.yaml on the partition by hand, sets that file aside, and stores the confirmed file
/// again. Otherwise a reboot during the trial would not return to the confirmed file.
fn set_untried_aside(partition: &Partition, state: &State) -> io::Result<()> {
    let Some(stored) = partition.node_yaml().content.ok().filter(|stored| state.is_untried(stored)) else {
        return Ok(());
    };
    partition.perform(&[Write::Remove(UNTRIED), Write::Create(UNTRIED, stored.to_vec())])?;
    partition.store(state.confirmed())
}

/// Describes a change before it is made, because the session may not survive it.
fn preview(paths: &Paths, state: &State, proposed: &[u8], procedure: Procedure, timeout: Duration) -> String {
    let proposed_keys = NodeYaml::parse(proposed).login.keys;
    let replaced = state.shared().and_then(|layer| origins::replaced(proposed, layer));
    let content = &state.effective_with(proposed);
    let Difference { mut lines, mut effects, .. } = Difference::between(state.effective(), content);
    let status = appliance_status::read(paths).unwrap_or_default();
    let mut file = NodeYaml::parse(content);

    if lines.is_empty() {
        lines.push("no setting changes".to_owned());
    }
    if proposed_keys != file.login.keys {
        lines.push("the SSH keys of cluster.yaml replace those of this file; change them with --all".to_owned());
    }
    lines.extend(replaced);
    let changes_keys = file.login.keys != NodeYaml::parse(state.effective()).login.keys;
    let undoes_edit =
        changes_keys && !edits::has_keys_of(paths, state.effective()) && !edits::has_keys_of(paths, content);
    if undoes_edit {
        lines.push("the edit of authorized_keys is undone: exactly the keys of this file can log in".to_owned());
    }

    if effects.remove(&Effect::Ssh) {
        lines.push(if file.login.keys.is_empty() { "SSH stops" } else { "SSH starts" }.to_owned());
    }
    if !status.runs_k3s {
        effects.remove(&Effect::K3s);
        effects.remove(&Effect::K3sBinary);
    }
    let units: Vec<_> = effects.iter().flat_map(|effect| effect.units()).copied().collect();
    if !units.is_empty() {
        lines.push(format!("these units restart: {}", units.join(", ")));
    }

    for (point, _) in file.config.disks.iter().filter(|(point, disk)| takeover::awaits_boot(paths, point, disk)) {
        lines.push(format!("{point} has files, so it gets its disk only at the next boot, which moves them"));
    }
    if file.config.is_k3s_enabled() != status.runs_k3s && status.in_memory.is_none() {
        lines.push("roles.k3s takes effect only after a reboot".to_owned());
    }
    if file.config.kernel_arguments != NodeYaml::parse(state.wanted()).config.kernel_arguments {
        lines.push("kernel_arguments takes effect only after a reboot, which tries the arguments".to_owned());
    }
    let wants_gpu = file.config.gpu == Some(true);
    let wanted_gpu_before = NodeYaml::parse(state.wanted()).config.gpu == Some(true);
    if wants_gpu != wanted_gpu_before {
        lines.push("gpu takes effect only after a reboot, which is a trial".to_owned());
    }
    if file.config.install.is_some() && file.config.install != NodeYaml::parse(state.wanted()).config.install {
        lines.push("install takes effect at the next boot, if that is from a USB stick".to_owned());
    }

    lines.extend(k3s::ignored_taints(paths, content));
    let shared = state.shared().map_or("", |layer| &layer.file);
    lines.extend(file.warnings.drain(..).map(|warning| origins::located(&warning, proposed, shared)));
    lines.extend(config_summary::warnings(&file));

    let seconds = timeout.as_secs();
    if status.may_roll_back() {
        lines.push(
            "The image is on trial, and the previous one might refuse this file, so it is not stored yet.".to_owned(),
        );
        lines.push(format!("The change is rolled back after {seconds} s, or by a reboot."));
        lines.push(
            "To keep it, wait until the image is good, log in anew and type: node-agent config confirm".to_owned(),
        );
    } else if procedure == Procedure::Try {
        lines.push(format!("This change can cut you off, so it is rolled back after {seconds} s, or by a reboot."));
        lines.push("To keep it, log in anew and type: node-agent config confirm".to_owned());
    }
    lines.join("\n") + "\n"
}

/// Stores a good file on the partition, and as the last good one.
fn store(paths: &Paths, partition: &Partition, state: &mut State, content: &[u8]) -> Result<(), Failure> {
    partition.store(content).map_err(unwritable)?;
    rollback::keep_as_last_good(paths, content);
    state.stored(content);
    // A marker that stays only causes a needless warning at the next boot.
    drop(fs::remove_file(paths.resolve(Path::new(TRIAL_MARKER))));
    Ok(())
}

/// Fails if the cluster.yaml on trial has broken what worked before it, because a confirmation would pass the file on
/// to the other nodes.
fn require_traffic(paths: &Paths, connection: Option<u64>) -> Result<(), Failure> {
    let (_, state) = lock_state(paths)?;
    let now = clock::uptime();
    if state.shared_trial().is_none() || state.confirm(now, connection).is_err() {
        return Ok(());
    }

    // The checks must end before the trial does: after the rollback they would pass, and prove nothing.
    let left = state.deadline().unwrap_or(now).since(now);
    let Some(problem) = traffic::regression(paths, &state.worked_before, left.min(RECOVERY_TIMEOUT)) else {
        return Ok(());
    };
    Err(refusal(format!(
        "unable to confirm a change: since it began, {problem}; correct it, wait for its rollback, or insist with \
         'node-agent config confirm --force'"
    )))
}

/// Stores the file that is on trial.
pub fn confirm(paths: &Paths, is_forced: bool) -> Result<(), Failure> {
    let connection = login::ssh_connection_start();
    let is_inactive = {
        let (_lock, state) = lock_state(paths)?;
        state.confirm(clock::uptime(), connection) == Err(NoTrial::NotActive)
    };
    if is_inactive {
        await_activation(paths)?;
    }
    if !is_forced {
        require_traffic(paths, connection)?;
    }

    let (lock, mut state) = lock_state(paths)?;
    let content = state.confirm(clock::uptime(), connection).map(<[u8]>::to_vec).map_err(|why| {
        let cause = match why {
            NoTrial::None => "none is on trial; nothing was changed",
            NoTrial::RolledBack => "it has timed out, and is rolled back; apply it again",
            NoTrial::NotActive => "it is not applied yet; try again",
            NoTrial::NotApplied => "the unit dhcp or node-agent has not applied it yet; see 'initctl status'",
            NoTrial::OldLogin => "this SSH connection is older than the change; confirm from a new one",
        };
        refusal(format!("unable to confirm a change: {cause}"))
    })?;
    let content = Zeroizing::new(content);

    if rollback::may_roll_back(paths) {
        let text = "unable to confirm a change: the image is on trial, and the previous one might refuse the file; \
                    confirm again when the line 'system' of 'node-agent status' no longer says 'on trial'";
        return Err(refusal(text.to_owned()));
    }

    if state.shared_trial().is_some() {
        shared_config::confirm(paths, &lock, &mut state)?;
        let outlook = shared_config::outlook(paths);
        drop(lock);
        return print_text(&format!("confirmed, and stored; {outlook}"));
    }

    if let Some(lockout) = Lockout::by_own(&content, &state)
        && !is_forced
        && !state.is_forced
    {
        let advice = lockout.advice();
        return Err(refusal(format!(
            "unable to confirm a change: {advice}, or insist with 'node-agent config confirm --force'"
        )));
    }

    store(paths, &open_writable(paths, &lock)?, &mut state, &content)?;
    lock.publish(paths, &state).map_err(failure)?;
    drop(lock);
    print_text("confirmed, and stored\n")?;

    // The owner may be moving the machine away from its peers, and node.yaml does not spread, so this only warns.
    if !is_forced && let Some(problem) = traffic::regression(paths, &state.worked_before, RECOVERY_TIMEOUT) {
        warn!("since this change, {problem}; unless you expect that, undo it with 'node-agent config edit'");
    }
    Ok(())
}

/// Lets the owner edit a copy of the stored file, or of the one on trial, and applies it.
pub fn edit(paths: &Paths, timeout: Duration, is_forced: bool) -> Result<(), Failure> {
    let (lock, state) = lock_state(paths)?;
    let stored = open_writable(paths, &lock)?.node_yaml().content;
    drop(lock);

    let content = match &stored {
        Ok(stored) if state.deadline().is_none() => stored.as_slice(),
        _ => state.wanted(),
    };
    let edited = config_editor::edit(paths, content, |content| NodeYaml::parse(content).mistakes_alone())?;
    apply(paths, "the edited file", &edited, timeout, is_forced)
}

/// Copies `units.d` and the files for k3s from the partition, for a reload. Fails only if the table has a mistake.
pub fn update_units(paths: &Paths) -> Result<(), Failure> {
    super::k3s_files::update(paths);
    let (lock, mut state) = lock_state(paths)?;
    let updated = match open(paths, &lock) {
        Ok(partition) => units::update(paths, &lock, &partition),
        Err(failure) => {
            drop(lock);
            warn!("{failure}");
            return Ok(());
        }
    };

    match &updated {
        Ok(Some(warnings)) => state.unit_problems.clone_from(warnings),
        // The partition's units equal those in the table: their warnings still apply, but an earlier error does not.
        Ok(None) => state.unit_problems.retain(|problem| problem.severity == Severity::Warning),
        Err(cause) => state.unit_problems = vec![units::left_out(cause)],
    }
    lock.publish(paths, &state).map_err(failure)?;
    drop(lock);

    for text in edits::warnings(paths, &state) {
        warn!("{text}");
    }
    let warnings = updated.map_err(|cause| {
        Failure::configuration(format!(
            "unable to use units.d of the partition config: {cause}; the running table stays"
        ))
    })?;
    for warning in warnings.iter().flatten() {
        warn!("{warning}");
    }
    crate::upgrade::health::forget_removed_units(paths);
    Ok(())
}
