//! The words of the template that an owner has to replace. A value that has one counts as missing.

use serde_json::{Map, Value};

use crate::{Invalid, inherited};

/// The password of the backups in the template.
pub const PASSWORD: &str = "YOUR PASSWORD";

/// Each key, with its placeholder.
pub(crate) const ALL: [(&str, &str); 3] =
    [("alerts.url", "YOUR-TOPIC"), ("backup.to", "YOUR-BUCKET"), ("backup.password", PASSWORD)];

/// Whether `text`, the value of `key`, has its placeholder.
pub fn is_in(key: &str, text: &str) -> bool {
    ALL.iter().any(|(known, placeholder)| *known == key && text.contains(placeholder))
}

pub(crate) fn invalid() -> Invalid {
    Invalid::new("it has the placeholder of the example", "write your own value")
}

/// Removes the placeholders from a node.yaml for which `shared`, a cluster.yaml, has a value.
pub(crate) fn yield_to(sections: &mut Map<String, Value>, shared: &Map<String, Value>) {
    for (key, _) in ALL.into_iter().filter(|(key, _)| inherited::get(shared, key).is_some()) {
        for form in [key.to_owned(), format!("roles.capabilities.{key}")] {
            if inherited::get(sections, &form).and_then(Value::as_str).is_some_and(|text| is_in(key, text)) {
                inherited::remove(sections, &form);
            }
        }
    }
}
