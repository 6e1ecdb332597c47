//! Connects the scheduler of upgrades with node.yaml.

use crate::upgrade::scheduler::Settings;
use crate::upgrade::window::Window;
use crate::zone::Zone;
use base::url::redacted;
use config::Config;
use config::upgrade::Upgrade;

/// The section `upgrade:`; `None` without a channel. `zone` reads the time zone of the machine.
pub fn settings(config: &Config, zone: impl FnOnce() -> Zone) -> Option<Settings> {
    let Upgrade { channel, window, wait, .. } = config.upgrade();
    let window = window.map(|(schedule, length)| Window { schedule, zone: zone(), length });
    Some(Settings { channel: redacted(channel?), window, wait })
}
