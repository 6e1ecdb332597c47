//! `time_zone:`, which sets a machine's `/etc/localtime`.
//! It has [two forms](crate::forms).

use crate::reader::{Field, Fields, Reader};
use crate::{Config, Invalid, capabilities};

/// The name of the key, at the top level and below `roles.capabilities`.
pub const KEY: &str = "time_zone";

/// Validates the name of a zone. It becomes a path, so it must have no dot. Only the machine knows which zones exist.
fn parse(text: &str) -> Result<String, Invalid> {
    if !text.split('/').all(is_name_component) {
        return Err(Invalid::new("not the name of a time zone", "write one such as America/New_York"));
    }
    Ok(text.to_owned())
}

fn is_name_component(part: &str) -> bool {
    part.starts_with(|it: char| it.is_ascii_alphabetic())
        && part.chars().all(|it| it.is_ascii_alphanumeric() || "_+-".contains(it))
}

/// The stored form, below the section `roles`.
pub(crate) fn stored<'a>(roles: &Field<'a>) -> Field<'a> {
    capabilities::setting(roles, KEY, |field| field.scalar().is_some_and(|text| parse(text).is_ok()))
}

pub(crate) fn read(reader: &mut Reader, sections: &Fields, config: &mut Config) {
    if let Some(zone) = reader.parsed(&capabilities::written(sections, KEY, stored), parse) {
        config.roles.set_capability(KEY, zone.into());
    }
}

impl Config {
    /// The name of the machine's time zone; `None` stands for UTC.
    pub fn time_zone(&self) -> Option<String> {
        parse(self.roles.capabilities.as_ref()?.get(KEY)?.as_str()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use crate::NodeYaml;
    use crate::shared_config::Layer;

    #[test]
    fn a_zone_is_a_name_below_the_directory_of_the_zones() {
        let parse = |name: &str| NodeYaml::parse(format!("time_zone: {name}").as_bytes());
        for name in ["UTC", "America/Argentina/La_Rioja", "Etc/GMT+5", "America/Port-au-Prince"] {
            assert_eq!(parse(name).config.time_zone().as_deref(), Some(name));
        }
        for name in ["../../etc/shadow", "/etc/shadow", "New York", "+02:00", "Europe/", "[UTC]"] {
            let file = parse(name);
            assert_eq!(file.config.time_zone(), None, "{name}");
            assert!(!file.mistakes[0].invalidates(), "{name}");
        }
    }

    #[test]
    fn a_machines_own_zone_overrides_the_shared_one_in_either_form() {
        let shared = Layer::new("time_zone: Asia/Tokyo");
        for (own, zone) in
            [("", "Asia/Tokyo"), ("time_zone: UTC", "UTC"), ("roles: {capabilities: {time_zone: UTC}}", "UTC")]
        {
            let merged = NodeYaml::parse(&shared.below(own.as_bytes()).unwrap());
            assert_eq!(merged.config.time_zone().as_deref(), Some(zone), "{own}");
            assert_eq!(merged.warnings, Vec::new(), "{own}");
        }
    }
}
