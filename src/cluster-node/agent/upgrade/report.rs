//! Collects the state of this node for a rollout's coordinator.

use log::warn;

use findings::Kind;
use health::{Depth, Survey};
use node::machine::image::RunningImage;
use node::machine::{appliance_status, config_state, soak_state, upgrade_state};
use node::{Host, Paths, clock, lock, supervisor};
use upkeep::lease::Reason;
use upkeep::upgrade::ledger::Ledger;
use upkeep::upgrade::rollout::Report;
use upkeep::upgrade::window::OwnWindow;
use upkeep::upgrade::{Architecture, Baseline, UpgradeStatus, Version, channel_settings};

/// Length limit of a cause in a report. Serf limits a response to 1,024 bytes.
const MAX_CAUSE_CHARS: usize = 250;
/// Length limit of the reason for a rollback, which a report may have in addition to a cause.
const MAX_ROLLBACK_CHARS: usize = 200;
/// The room in a report for the names of unreachable members.
const MAX_UNREACHABLE_BYTES: usize = 140;
/// What a name in a JSON list takes besides its own bytes: two quotes and a comma.
const JSON_BYTES_PER_NAME: usize = 3;

/// Truncates a text so that it fits into a response.
pub(super) fn truncated(text: &str, max_chars: usize) -> String {
    text.chars().take(max_chars).collect()
}

/// The baseline (the state before the upgrade) of the running image, if the image is marked good although its pods have
/// not run with it yet.
pub(super) fn unproven(paths: &Paths) -> Option<Baseline> {
    let (version, status) = running_image(paths)?;
    if status? == UpgradeStatus::OnTrial {
        return None;
    }
    upgrade_state::stored_baseline(paths).filter(|it| it.version == version.to_string() && it.kubernetes.is_some())
}

/// The problem of an image whose baseline is [`unproven`].
pub(super) fn lack_of_proof(baseline: Baseline) -> String {
    let cause = baseline.wrong.map(|cause| format!(": {cause}")).unwrap_or_default();
    format!("its pods have not run with its image{cause}")
}

/// Whether this machine runs from a disk that can take an image.
pub(super) fn has_disk(paths: &Paths) -> bool {
    appliance_status::read(paths).is_some_and(|status| status.esp_for_upgrade().is_ok())
}

/// Whether this node is in a change other than an upgrade. A coordinator of version 0.2.0 learns of the lease only
/// through this flag.
fn is_changing(paths: &Paths) -> bool {
    k3s::lease::reasons(paths).iter().any(|reason| *reason != Reason::Image)
        || config_state::peek(paths).is_ok_and(|state| state.shared_trial().is_some())
}

/// The upgrade window of this machine; `None` if it follows that of the machines which coordinate the rollouts.
pub(super) fn own_window(host: &Host) -> Option<OwnWindow> {
    let zone = || node::state::time_zone::local(&host.paths);
    channel_settings::own_window(host.config_or_warn()?, zone, clock::unix_time())
}

/// Merges `other` into this node's ledger, and returns the answer. A node that cannot store it reports no ledger.
pub(super) fn merge_ledger(host: &Host, other: &Ledger) -> Report {
    let paths = &host.paths;
    let merged = upgrade_state::update_ledger(paths, |own| own.ledger.merge(other));
    let ledger =
        merged.inspect_err(|error| warn!("unable to write {}: {error}", paths.upgrade_ledger().display())).ok();
    Report {
        ledger,
        is_busy: is_changing(paths),
        version: running_image(paths).map(|(version, _)| version.to_string()),
        architecture: Architecture::from(std::env::consts::ARCH),
        has_channel: has_disk(paths) && host.config_or_warn().is_some_and(|config| config.upgrade().channel.is_some()),
        window: own_window(host),
        ..Report::default()
    }
}

/// The version and the status of the running image; `None` if this node is not a disk appliance.
pub(super) fn running_image(paths: &Paths) -> Option<(Version, Option<UpgradeStatus>)> {
    let status = appliance_status::read(paths)?;
    Some((RunningImage::read(paths)?.version, status.upgrade))
}

/// The state of this node.
pub(super) fn report(host: &Host) -> Report {
    let paths = &host.paths;
    let mut report = Report { is_coordinator: lock::is_held(&paths.rollout_lock()), ..Report::default() };
    let config = host.config_or_warn();
    let budgets = || k3s::inspection::strict_budgets(paths, config?).map(first_names);
    // A node without a disk image gets no upgrade. As a server it still knows the PodDisruptionBudgets that stop the
    // drains of the machines.
    let Some((version, status)) = running_image(paths) else { return Report { strict_budgets: budgets(), ..report } };

    report.running(&version, status);
    if let Some(record) = soak_state::FILE.intact(paths) {
        report.add_soak(&record.soak, &version, soak_state::length(host), clock::unix_time());
    }
    report.architecture = Architecture::from(std::env::consts::ARCH);
    report.drains_itself = true;
    report.is_busy = is_changing(paths);
    report.rolled_back = report.rolled_back.map(|(version, why)| (version, truncated(&why, MAX_ROLLBACK_CHARS)));

    let survey = Survey::take(host, Depth::Check);
    report.judge(&survey.findings, unproven(paths).map(lack_of_proof));
    report.problem = report.problem.map(|problem| truncated(&problem, MAX_CAUSE_CHARS));
    if let Some(baseline) = upgrade_state::stored_baseline(paths).filter(|it| it.version == version.to_string()) {
        report.add_tested_units(&baseline, &supervisor::units(), &survey.findings);
    }

    let unreachable = unreachable_members(&survey);
    // A truncated list would make the coordinator excuse too much, so a list that is too long is left out.
    if unreachable.iter().map(|name| name.len() + JSON_BYTES_PER_NAME).sum::<usize>() <= MAX_UNREACHABLE_BYTES {
        report.unreachable = unreachable;
    }
    // A response has room either for the problem or for the names of the budgets.
    if report.problem.is_none() {
        report.strict_budgets = budgets();
    }
    if let Some(config) = config
        && let Some((name, is_server)) = k3s::kubernetes_node(paths, config)
    {
        report.kubernetes = Some(name);
        report.is_server = is_server;
    }
    report
}

/// The members that this node has no path to, if nothing else makes it unhealthy.
fn unreachable_members(survey: &Survey) -> Vec<String> {
    let peers = survey.report.iter().flat_map(|document| &document.peers);
    let names: Vec<String> = peers.filter(|peer| peer.is_cut_off()).map(|peer| peer.name.clone()).collect();

    let mut problems = survey.findings.iter().filter(|it| it.is_error() || it.kind == Kind::Tunnel);
    let explains_all = problems.all(|it| it.kind == Kind::Tunnel && it.peers.iter().all(|peer| names.contains(peer)));
    if explains_all { names } else { Vec::new() }
}

/// As many of the names as fit into a response, and at least one.
fn first_names(names: Vec<String>) -> Vec<String> {
    let mut bytes = 0;
    let mut fitting = Vec::new();
    for name in names {
        let name = truncated(&name, MAX_CAUSE_CHARS / 2);
        bytes += name.len() + JSON_BYTES_PER_NAME;
        if bytes > MAX_CAUSE_CHARS {
            break;
        }
        fitting.push(name);
    }
    fitting
}
