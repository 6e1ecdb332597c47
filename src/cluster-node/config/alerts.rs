//! `alerts:`, in both of its [forms](crate::forms).

use std::time::Duration;

use serde_json::{Map, Value};

use crate::reader::{Field, Fields, Reader};
use crate::url::{Url, is_http};
use crate::{Config, Invalid, capabilities, placeholders};
use base::duration;

/// The name of the section, at the top level and below `roles.capabilities`.
pub(crate) const KEY: &str = "alerts";
const KEYS: [&str; 3] = ["url", "heartbeat", "after"];
const DEFAULT_AFTER: Duration = Duration::from_secs(300);
const MIN_AFTER: Duration = Duration::from_secs(10);
const MAX_AFTER: Duration = Duration::from_secs(24 * 3600);
const MAX_URL_BYTES: usize = 2048;

/// The settings of alerts. The URLs are secrets, so there is no `Debug`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Alerts {
    /// Where alerts are posted.
    pub url: Option<String>,
    /// What is requested while alerts work.
    pub heartbeat: Option<String>,
    /// How long a fault lasts before it is reported.
    pub after: Duration,
}

impl Alerts {
    pub fn urls(&self) -> impl Iterator<Item = &String> {
        self.url.iter().chain(&self.heartbeat)
    }
}

impl Config {
    pub fn alerts(&self) -> Alerts {
        let text = |key| self.alerts_value(key);
        let url = if self.has_placeholder_for_alerts() { None } else { text("url") };
        Alerts {
            url: url.map(str::to_owned),
            heartbeat: text("heartbeat").map(str::to_owned),
            after: text("after").and_then(duration::parse).unwrap_or(DEFAULT_AFTER),
        }
    }

    /// Whether `alerts.url` is missing because it has the placeholder of the template.
    pub fn has_placeholder_for_alerts(&self) -> bool {
        self.alerts_value("url").is_some_and(|url| placeholders::is_in("alerts.url", url))
    }

    fn alerts_value(&self, key: &str) -> Option<&str> {
        self.roles.capabilities.as_ref()?.get(KEY)?.get(key)?.as_str().filter(|text| !text.is_empty())
    }
}

/// The stored form, below the section `roles`.
pub(crate) fn stored<'a>(roles: &Field<'a>) -> Field<'a> {
    capabilities::section(roles, KEY, &KEYS)
}

/// Reads the section. Each key at the top level takes precedence over its stored form.
pub(crate) fn read(reader: &mut Reader, sections: &Fields, config: &mut Config) {
    for section in [stored(&sections.get("roles")), sections.get(KEY)] {
        let keys = reader.fields(&section, &KEYS);
        for key in KEYS {
            reader.parsed(&keys.get(key), |text| set(config, key, text));
        }
    }
}

/// Validates one key, and stores it. An empty text stands for the default.
pub(crate) fn set(config: &mut Config, key: &str, text: &str) -> Result<(), Invalid> {
    match key {
        _ if text.is_empty() => {}
        "after" => check_after(text)?,
        _ => check_url(text)?,
    }

    let stored = config.roles.capabilities.as_ref().and_then(|all| all.get(KEY)?.as_object());
    let mut section: Map<String, Value> = stored.cloned().unwrap_or_default();
    section.insert(key.to_owned(), text.into());
    config.roles.set_capability(KEY, section.into());
    Ok(())
}

fn check_after(text: &str) -> Result<(), Invalid> {
    match duration::parse(text) {
        Some(span) if (MIN_AFTER..=MAX_AFTER).contains(&span) => Ok(()),
        _ => Err(Invalid::new("not a duration from 10s to 24h", "write one such as 5m")),
    }
}

fn check_url(text: &str) -> Result<(), Invalid> {
    if !is_http(text) {
        return Err(Invalid::new("not an http or https URL", "write one such as https://HOST/TOPIC"));
    }
    if text.len() > MAX_URL_BYTES || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        let cause = "the URL is too long, or has a space or a character outside of ASCII";
        return Err(Invalid::new(cause, "copy it again, and write a space as %20"));
    }
    Url::parse(text).map(drop).map_err(Invalid::from)
}

#[cfg(test)]
mod tests {
    use crate::{NodeYaml, joined};

    #[test]
    fn the_top_level_wins_key_by_key() {
        let written =
            b"alerts: {url: 'https://a/new'}\nroles: {capabilities: {alerts: {url: 'http://old', after: 1m}}}\n";

        let file = NodeYaml::parse(written);
        let alerts = file.config.alerts();
        assert_eq!(alerts.url.as_deref(), Some("https://a/new"));
        assert_eq!(alerts.after.as_secs(), 60);
        assert_eq!(file.mistakes, vec![]);
    }

    #[test]
    fn a_mistake_names_its_line_or_variable_and_hides_the_url() {
        for line in
            ["url: ntfy.sh/secret", "heartbeat: http://a/secret b", "url: http://a:secret", "after: 5", "after: 1s"]
        {
            let text = joined(&NodeYaml::parse(format!("alerts:\n  {line}\n").as_bytes()).mistakes);
            assert!(text.starts_with("line 2: alerts."), "{text}");
            assert!(!text.contains("secret"), "{text}");
        }

        let read = |name: &str| (name == "NODE_ALERT_URL").then(|| "secret".to_owned());
        let text = NodeYaml::default().apply_environment(read).unwrap_err().concat();
        assert!(text.starts_with("NODE_ALERT_URL: not an http"), "{text}");
        assert!(!text.contains("secret"), "{text}");
    }
}
