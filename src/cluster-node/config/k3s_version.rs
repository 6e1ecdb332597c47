//! `k3s_version:`, the minor version of k3s that a machine takes from the list of its image.
//! It has [two forms](crate::forms).

use crate::reader::{Field, Fields, Reader};
use crate::{Config, Invalid, capabilities};

/// The name of the key, at the top level and below `roles.capabilities`.
pub const KEY: &str = "k3s_version";

/// Returns the minor number.
fn parse(text: &str) -> Result<u32, Invalid> {
    let minor = text.trim_prefix('v').strip_prefix("1.").and_then(base::text::number);
    let remedy = "write one such as 1.36; the image chooses the patch release";
    minor.ok_or_else(|| Invalid::new("not a minor version of k3s", remedy))
}

/// The stored form, below the section `roles`.
pub(crate) fn stored<'a>(roles: &Field<'a>) -> Field<'a> {
    capabilities::setting(roles, KEY, |field| field.scalar().is_some_and(|text| parse(text).is_ok()))
}

pub(crate) fn read(reader: &mut Reader, sections: &Fields, config: &mut Config) {
    if let Some(minor) = reader.parsed(&capabilities::written(sections, KEY, stored), parse) {
        config.roles.set_capability(KEY, format!("1.{minor}").into());
    }
}

impl Config {
    /// The minor number of `k3s_version`, such as 36.
    pub fn k3s_minor(&self) -> Option<u32> {
        parse(self.roles.capabilities.as_ref()?.get(KEY)?.as_str()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use crate::NodeYaml;

    #[test]
    fn a_minor_version_is_parsed_as_text_and_keeps_its_trailing_zero() {
        for (text, minor) in [("1.36", Some(36)), ("1.40", Some(40)), ("v1.36", Some(36)), ("1.36.2", None)] {
            let written = format!("k3s_version: {text}\n");
            let file = NodeYaml::parse(written.as_bytes());
            assert_eq!(file.config.k3s_minor(), minor, "{text}");
            assert_eq!(file.mistakes.is_empty(), minor.is_some(), "{text}");
            let stored = format!("roles:\n  capabilities:\n    {written}");
            assert_eq!(NodeYaml::parse(stored.as_bytes()).config.k3s_minor(), minor, "{text}");
        }
    }
}
