//! Connects the scheduler of upgrades with node.yaml.

use crate::upgrade::scheduler::Settings;
use crate::upgrade::window::{OwnWindow, Window};
use crate::zone::Zone;
use base::UnixTime;
use config::Config;
use config::upgrade::Upgrade;
use config::url::redacted;

/// The section `upgrade:`; `None` without a channel. `zone` reads the time zone of the machine.
pub fn settings(config: &Config, zone: impl FnOnce() -> Zone) -> Option<Settings> {
    let Upgrade { channel, window, wait, .. } = config.upgrade();
    let window = window.map(|(schedule, length)| Window { schedule, zone: zone(), length });
    Some(Settings { channel: redacted(channel?), window, wait })
}

/// What the machine tells the keepers of its window at the time `now`; `None` if it has no channel and no window.
pub fn own_window(config: &Config, zone: impl FnOnce() -> Zone, now: UnixTime) -> Option<OwnWindow> {
    let Upgrade { channel, window, window_text, .. } = config.upgrade();
    if let (Some((_, length)), Some(schedule)) = (window, window_text) {
        return Some(OwnWindow::At { schedule: schedule.to_owned(), length, utc_offset: zone().offset(now) });
    }
    channel.is_some().then_some(OwnWindow::Never)
}
