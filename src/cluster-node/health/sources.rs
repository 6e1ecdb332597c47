//! The sources of findings that only read files.

use crate::{disks, machine};
use config::{Config, published};
use findings::{Finding, Findings, Kind, Severity, message_key};
use node::state::{alert_urls, backup, boots, copies, keyring, stored, time_zone};
use node::{Paths, clock, supervisor};
use units::control::status::UnitStatus;

/// Returns the findings of one part. Each health check runs it. The configuration is `None` if it does not load.
type Source = fn(&Paths, Option<&Config>) -> Vec<Finding>;

/// The message of the health check begins with the first error, so causes are listed before their effects.
const SOURCES: &[Source] = &[
    disks::file_systems,
    disks::smart,
    crashes,
    stored_files,
    machine::published,
    machine::shared_config,
    machine::image,
    machine::channel,
    machine::repair_keys,
    published_secrets,
    time_zone::findings,
    backup::findings,
    copies::findings,
    units,
    alerts,
    former_urls,
    k3s::container_findings,
    k3s::certificate_findings,
    k3s::setup_findings,
    k3s::k3s_binary::version_findings,
    k3s::restart_findings,
    k3s::split_findings,
    k3s::forwarding_findings,
    k3s::app_findings,
    k3s::theft_findings,
    k3s::killed_pod_findings,
    k3s::grace_period_findings,
    virtual_ip,
    removals,
];

/// The findings that come from files alone, without a request to another program or node.
pub fn local(paths: &Paths, config: Option<&Config>) -> Findings {
    SOURCES.iter().flat_map(|source| source(paths, config)).collect()
}

fn crashes(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    boots::findings(paths)
}

fn stored_files(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    stored::findings(paths)
}

fn published_secrets(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if keyring::has_published_key(paths) {
        let remedy = "run 'node-agent keys rotate', and expel each node that it lists and that is not yours";
        findings.push(Finding::warning(Kind::LeakedSecret, "published-key", published::CAUSE, remedy));
    }
    if k3s::server_token(paths).is_some_and(|token| published::is_token(&token)) {
        let text = "everybody knows the token of k3s, because it follows from an example key of the manual";
        let remedy = "follow 'Change the token' in the manual";
        findings.push(Finding::warning(Kind::LeakedSecret, "published-token", text, remedy));
    }
    findings.into_iter().map(Finding::cluster_wide).collect()
}

fn units(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    unit_findings(paths, &supervisor::units())
}

pub(crate) fn unit_findings(paths: &Paths, units: &[UnitStatus]) -> Vec<Finding> {
    let earlier = stored::FAILED_JOBS.intact(paths).unwrap_or_default();
    let now = clock::clocks().unix();
    units.iter().filter_map(|unit| findings::unit::finding(unit, now).or_else(|| earlier.finding(unit))).collect()
}

fn alerts(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    stored::ALERT_STATUS.intact(paths).unwrap_or_default().findings()
}

fn former_urls(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    Vec::from_iter(config.and_then(|config| alert_urls::usable(paths, config).1))
}

fn virtual_ip(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    Vec::from_iter(k3s::virtual_ip::report::read(paths).and_then(|status| status.finding()))
}

fn removals(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    let text = std::fs::read_to_string(paths.k3s_removals()).unwrap_or_default();
    text.lines().map(|line| message_key::finding(Severity::Warning, Kind::Removal, line).cluster_wide()).collect()
}
