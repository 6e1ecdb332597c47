//! Connects the [`Scheduler`] of upgrades with node.yaml and with the alerts.

use base::url::redacted;
use cluster::alerts::finding::{Finding, Kind};
use config::Config;
use config::upgrade::Upgrade;
use upgrade::ledger::Ledger;
use upgrade::scheduler::{Notice, Scheduler, Settings};
use upgrade::window::Window;

/// The section `upgrade:`; `None` without a channel.
pub fn settings(config: &Config) -> Option<Settings> {
    let Upgrade { channel, window, wait_secs } = config.upgrade();
    let window = window.map(|(schedule, length_secs)| Window { schedule, length_secs });
    Some(Settings { channel: redacted(channel?), window, wait_secs })
}

/// What the alerts report at the time `now`.
pub fn findings(scheduler: &Scheduler, now: u64, settings: &Settings, ledger: &Ledger) -> Vec<Finding> {
    let finding = |Notice { key, is_event, text }| {
        Finding { is_event, ..Finding::fault(Kind::Upgrade, key, text) }.cluster_wide()
    };
    scheduler.notices(now, settings, ledger).into_iter().map(finding).collect()
}
