//! `copies:`, which turns off the copies of data between nodes. It has [two forms](crate::forms).

use serde_json::Value;

use crate::reader::{Field, Fields, Reader};
use crate::{Config, capabilities};

/// The name of the key, at the top level and below `roles.capabilities`.
pub const KEY: &str = "copies";

/// The stored form, below the section `roles`.
pub(crate) fn stored<'a>(roles: &Field<'a>) -> Field<'a> {
    capabilities::setting(roles, KEY, |field| Reader::default().boolean(field).is_some())
}

pub(crate) fn read(reader: &mut Reader, sections: &Fields, config: &mut Config) {
    if let Some(is_on) = reader.boolean(&capabilities::written(sections, KEY, stored)) {
        config.roles.set_capability(KEY, is_on.into());
    }
}

impl Config {
    /// Whether the node neither makes nor takes copies.
    pub fn has_copies_off(&self) -> bool {
        self.roles.capabilities.as_ref().and_then(|all| all.get(KEY)) == Some(&Value::Bool(false))
    }
}
