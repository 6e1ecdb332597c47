//! Connects the scheduler of upgrades with node.yaml.

use base::url::redacted;
use config::Config;
use config::upgrade::Upgrade;
use upgrade::scheduler::Settings;
use upgrade::window::Window;

/// The section `upgrade:`; `None` without a channel.
pub fn settings(config: &Config) -> Option<Settings> {
    let Upgrade { channel, window, wait_secs, .. } = config.upgrade();
    let window = window.map(|(schedule, length_secs)| Window { schedule, length_secs });
    Some(Settings { channel: redacted(channel?), window, wait_secs })
}
