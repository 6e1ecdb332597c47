//! The order of the steps of `node-agent k3s`, and the output of `--check`.

use std::thread::sleep;
use std::time::Duration;

use log::info;

use super::{exec, log_link};
use crate::installation::program;
use crate::plan::Plan;
use crate::transition;
use config::Config;
use k3s_policy::checker::Failures;
use k3s_policy::{Facts, plan, table};
use node::state::node_restore;
use node::{Failure, Paths, notify, print_json, print_text};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts k3s. With `check`, only prints the findings.
pub fn command(paths: &Paths, config: Config, check: bool, json: bool) -> Result<(), Failure> {
    let role = config.k3s_role().map_err(|cause| {
        Failure::configuration(format!("unable to start k3s: {cause}; correct it and start the node again"))
    })?;
    let binary = program();
    let Some(role) = role else { return skipped(check, "NODE_K3S_ENABLED is false") };
    if check {
        let plan = Plan::new(paths, config, role, binary.as_deref(), true)?;
        show(paths, &plan, &plan.preview(paths), json)?;
        return transition::check(paths, &plan).map(drop);
    }

    let Some(binary) = binary else { return skipped(check, "there is no k3s in PATH") };
    await_restore(paths);
    log_link::link_log(paths, role);

    let plan = Plan::new(paths, config, role, Some(&binary), false)?;
    let facts = plan.prepare(paths)?;
    exec::start(paths, &plan, &binary, &facts)
}

/// Waits until a restore of this node has put the volumes in place, and has removed the predecessor from the cluster.
fn await_restore(paths: &Paths) {
    if node_restore::holds_k3s(paths) {
        let status = "waiting for the restore of this node; see 'node-agent backup status'";
        info!("{status}");
        notify::status(status);
    }
    while node_restore::holds_k3s(paths) {
        sleep(POLL_INTERVAL);
    }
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

/// Prints the findings, as JSON if `json`. Fails if one of them prevents k3s from starting.
fn show(paths: &Paths, settings: &Plan, facts: &Facts, json: bool) -> Result<(), Failure> {
    let findings = plan(facts, &Failures::new());
    if json {
        print_json(&serde_json::json!({
            "version": 1,
            "role": settings.role,
            "ignored": settings.ignored,
            "findings": findings,
        }))?;
    } else {
        print_text(&paths.platform().advice(&table::table(&findings)))?;
    }

    match findings.iter().filter(|finding| settings.stops(finding)).count() {
        0 => Ok(()),
        count => Err(Failure {
            code: 1,
            text: format!("unable to start k3s here: {count} of its needs are not met; follow the remedies above"),
        }),
    }
}
