//! The words of the template that an owner has to replace. A value that has one counts as missing.

use crate::Invalid;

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
