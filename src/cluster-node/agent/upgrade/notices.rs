//! Reads the state of the channel for the alerts and for `node-agent status`.

use super::report::{lack_of_proof, unproven};
use appliance::channel;
use cluster::alerts::finding::Finding;
use config::Config;
use node::machine::upgrade_state::{ledger, scheduler};
use node::{Paths, clock};
use upgrade::scheduler::Settings;

fn settings(paths: &Paths, config: Option<&Config>) -> Option<Settings> {
    channel::settings(config?).filter(|_| paths.appliance_json().exists())
}

/// The findings of a machine with a channel.
pub(crate) fn findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let findings = |settings| channel::findings(&scheduler(paths), clock::now(), &settings, &ledger(paths).ledger);
    settings(paths, config).map(findings).unwrap_or_default()
}

/// The lines `upgrade` of the status.
pub(crate) fn lines(paths: &Paths, config: Option<&Config>) -> Vec<String> {
    let advice = || format!("; no rollout goes on until they do, or you delete {}", paths.trial().display());
    let unproven = unproven(paths).map(|baseline| lack_of_proof(baseline) + &advice());
    let Some(settings) = settings(paths, config) else { return Vec::from_iter(unproven) };
    let line = scheduler(paths).line(clock::now(), &settings, &ledger(paths).ledger);
    [line].into_iter().chain(unproven).chain(findings(paths, config).into_iter().map(|finding| finding.text)).collect()
}
