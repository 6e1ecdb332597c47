//! Reads the state of the channel for `node-agent status`.

use super::report::{lack_of_proof, running_image, unproven};
use config::Config;
use findings::{Finding, Kind};
use network::removed;
use node::machine::soak_state;
use node::machine::upgrade_state::{ledger, lost_ledger, scheduler};
use node::{Host, Paths, clock};
use upkeep::upgrade::channel_settings;
use upkeep::upgrade::ledger::Ledger;
use upkeep::upgrade::scheduler::Settings;
use upkeep::upgrade::soak::Standing;

fn settings(paths: &Paths, config: Option<&Config>) -> Option<Settings> {
    if !paths.is_machine() {
        return None;
    }
    channel_settings::settings(config?, || node::state::time_zone::local(paths))
}

/// The lines of the status that have the label `upgrade`.
pub(crate) fn lines(host: &Host, findings: &[Finding]) -> Vec<String> {
    let paths = &host.paths;
    // An error of the configuration is ignored here, because it is among the `findings`.
    let config = host.config().ok();

    let mut lines = Vec::new();
    if let Some(baseline) = unproven(paths) {
        // "they" are the pods that have not run with the image, which `lack_of_proof` names.
        let advice = format!("; no rollout goes on until they do, or you delete {}", paths.trial().display());
        lines.push(lack_of_proof(baseline) + &advice);
    }

    let ledger = ledger(paths).ledger;
    let soak = soak_line(host, &ledger);
    lines.extend(late_rollback(paths));
    lines.extend(soak);

    let Some(settings) = settings(paths, config) else { return lines };
    let channel_line = match lost_ledger(paths) {
        Some(_) => format!("{}: this machine has lost the list of blocked releases, and begins none", settings.channel),
        None => scheduler(paths, removed::names).line(clock::unix_time(), &settings, &ledger),
    };
    lines.insert(0, channel_line);
    lines.extend(findings.iter().filter(|finding| finding.kind == Kind::Upgrade).map(Finding::to_string));
    lines
}

fn soak_line(host: &Host, ledger: &Ledger) -> Option<String> {
    match soak_state::standing(host)? {
        Standing::Suspended(version) | Standing::Retry(version) if ledger.bars(&version) => None,
        Standing::Soaking(left) => {
            Some(format!("this image soaks for {} more min", left.as_secs().div_ceil(60).max(1)))
        }
        Standing::Suspended(version) => {
            Some(format!("{version} has failed here once, and gets another try after a day"))
        }
        Standing::Retry(version) => Some(format!("{version} gets another try here, if the channel still has it")),
        Standing::Failed => None,
    }
}

/// The line about a rollback during the soak. The status line `system` shows only a rollback after failed trial boots.
fn late_rollback(paths: &Paths) -> Option<String> {
    let record = soak_state::FILE.intact(paths)?;
    let (version, _) = running_image(paths)?;
    let finding = record.finding(paths, &version)?;
    finding.is_event.then(|| finding.to_string())
}
