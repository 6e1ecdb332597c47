//! `upgrade:`, which has a machine take its upgrades from a channel.
//! It has [two forms](crate::forms).

use std::time::Duration;

use serde_json::{Map, Value};

use crate::reader::{Field, Fields, Reader};
use crate::url::{Url, is_http};
use crate::{Config, Invalid, capabilities};
use units::jobs::Schedule;

/// The name of the section, at the top level and below `roles.capabilities`.
const KEY: &str = "upgrade";
const KEYS: [&str; 5] = ["channel", "window", "window_length", "wait", "soak"];
const DAY_SECS: u64 = 86_400;
const DEFAULT_WAIT: Duration = Duration::from_secs(3 * DAY_SECS);
pub const DEFAULT_SOAK: Duration = Duration::from_secs(30 * 60);
const DEFAULT_LENGTH: Duration = Duration::from_secs(4 * 3600);
/// The shortest window. A rollout waits half an hour for a missing member, and must then still have time for the
/// others.
const MIN_LENGTH: Duration = Duration::from_secs(3600);

/// The settings of upgrades. It has no `Debug`, because the URL may have a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Upgrade<'a> {
    /// The URL of the channel's directory.
    pub channel: Option<&'a str>,
    /// When the window opens, and for how long.
    pub window: Option<(Schedule, Duration)>,
    /// Its schedule, as it is written.
    pub window_text: Option<&'a str>,
    /// How long a release must have been known.
    pub wait: Duration,
    /// How long the first machine runs a release before the second begins.
    pub soak: Duration,
}

impl Config {
    pub fn upgrade(&self) -> Upgrade<'_> {
        let schedule = self.upgrade_value("window").and_then(|text| Schedule::parse(text).ok());
        let window_length = self.upgrade_duration("window_length").unwrap_or(DEFAULT_LENGTH);
        Upgrade {
            channel: self.upgrade_value("channel"),
            window: schedule.map(|schedule| (schedule, window_length)),
            window_text: self.upgrade_value("window"),
            wait: self.upgrade_duration("wait").unwrap_or(DEFAULT_WAIT),
            soak: self.upgrade_duration("soak").unwrap_or(DEFAULT_SOAK),
        }
    }

    fn upgrade_value(&self, key: &str) -> Option<&str> {
        let section = self.roles.capabilities.as_ref()?.get(KEY)?;
        section.get(key)?.as_str().filter(|text| !text.is_empty())
    }

    fn upgrade_duration(&self, key: &str) -> Option<Duration> {
        parse_duration(self.upgrade_value(key)?).ok()
    }
}

/// The stored form, below the section `roles`.
pub(crate) fn stored<'a>(roles: &Field<'a>) -> Field<'a> {
    capabilities::section(roles, KEY, &KEYS)
}

/// Reads the section. Each key at the top level takes precedence over its stored form.
pub(crate) fn read(reader: &mut Reader, sections: &Fields, config: &mut Config) {
    let stored = stored(&sections.get("roles"));
    let mut values: Map<String, Value> = stored.to_value().and_then(|it| it.as_object().cloned()).unwrap_or_default();
    for section in [stored, sections.get(KEY)] {
        let keys = reader.fields(&section, &KEYS);
        for key in KEYS {
            if let Some(value) = reader.parsed(&keys.get(key), |text| check(key, text).map(|()| Value::from(text))) {
                values.insert(key.to_owned(), value);
            }
        }
    }
    if !values.is_empty() {
        config.roles.set_capability(KEY, values.into());
    }
}

/// Validates one key. An empty text stands for the default.
fn check(key: &str, text: &str) -> Result<(), Invalid> {
    match key {
        _ if text.is_empty() => Ok(()),
        "channel" if !is_http(text) => {
            Err(Invalid::new("not an http or https URL", "write one such as https://USER:PASSWORD@HOST/DIRECTORY"))
        }
        "channel" => Url::parse(text).map(drop).map_err(Invalid::from),
        "window" => Schedule::parse(text).map(drop).map_err(|(cause, _)| {
            Invalid::new(cause, "write \"MINUTE HOUR DAY MONTH WEEKDAY\", such as \"0 3 * * 0\"")
        }),
        "window_length" if parse_duration(text)? < MIN_LENGTH => {
            Err(Invalid::new("shorter than an hour", "write 1h or more"))
        }
        _ => parse_duration(text).map(drop),
    }
}

/// Parses a duration of the unit table, or a number of days. A fraction of a second is dropped.
fn parse_duration(text: &str) -> Result<Duration, Invalid> {
    let days = text.strip_suffix('d').and_then(base::text::number::<u64>).filter(|days| *days <= 365);
    if let Some(days) = days {
        return Ok(Duration::from_secs(days * DAY_SECS));
    }

    match base::duration::parse(text) {
        Some(duration) => Ok(Duration::from_secs(duration.as_secs())),
        None => Err(Invalid::new("not a duration of at most a year", "write one such as 3d, 12h or 0s")),
    }
}

#[cfg(test)]
mod tests {
    use crate::NodeYaml;

    #[test]
    fn the_section_is_checked_and_no_mistake_shows_the_password() {
        let parse = |keys: &str| NodeYaml::parse(format!("upgrade: {{{keys}}}").as_bytes());
        let file = parse("channel: 'https://me:pw@host/a', window: '0 3 * * 0', wait: 2d");
        let text = file.config.text().unwrap();
        let stored = NodeYaml::parse(text.as_bytes());
        let upgrade = stored.config.upgrade();

        assert_eq!(file.mistakes, []);
        assert!(upgrade == file.config.upgrade());
        assert!(!text.contains("\nupgrade:"), "{}", text.as_str());
        assert_eq!(upgrade.wait.as_secs(), 2 * 86_400);
        assert_eq!(upgrade.window.unwrap().1.as_secs(), 4 * 3600);

        for keys in ["channel: 'ftp://me:secret@host'", "window: sunday", "wait: 3", "wait: 999d", "window_length: 5m"]
        {
            let mistakes = parse(keys).mistakes;
            assert_eq!(mistakes.len(), 1, "{keys}: {mistakes:?}");
            assert!(!mistakes[0].to_string().contains("secret"), "{keys}: {mistakes:?}");
        }
    }
}
