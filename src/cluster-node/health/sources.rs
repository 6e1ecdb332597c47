//! The sources of findings that only read files.

use crate::{disks, machine};
use cluster::alerts::status::Status as AlertStatus;
use config::Config;
use findings::{Finding, Findings, Kind};
use node::state::alert_files::AlertFile;
use node::{Paths, clock, supervisor};

/// Returns the findings of one part. Each health check runs it. The configuration is `None` if it does not load.
type Source = fn(&Paths, Option<&Config>) -> Vec<Finding>;

/// The health check begins with the first error, so causes stand before their effects.
const SOURCES: &[Source] = &[
    disks::file_systems,
    disks::smart,
    machine::published,
    machine::shared_config,
    machine::image,
    machine::channel,
    units,
    alerts,
    k3s::certificate_findings,
    virtual_ip,
    removals,
];

/// The findings that take no request.
pub fn local(paths: &Paths, config: Option<&Config>) -> Findings {
    SOURCES.iter().flat_map(|source| source(paths, config)).collect()
}

fn units(_: &Paths, _: Option<&Config>) -> Vec<Finding> {
    let (units, now_ms) = (supervisor::status().unwrap_or_default().units, clock::clocks().unix_ms);
    units.iter().filter_map(|unit| findings::unit::finding(unit, now_ms)).collect()
}

fn alerts(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    AlertStatus::read(paths).unwrap_or_default().findings()
}

fn virtual_ip(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    Vec::from_iter(k3s::virtual_ip::report::read(paths).and_then(|status| status.finding()))
}

fn removals(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    let text = std::fs::read_to_string(paths.k3s_removals()).unwrap_or_default();
    text.lines().map(|line| Finding::warning(Kind::Removal, line).cluster_wide()).collect()
}
