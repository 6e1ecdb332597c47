//! The words of the template that an owner has to replace. A value that has one counts as missing.

use crate::Invalid;

/// The password of the backups in the template.
pub const PASSWORD: &str = "YOUR PASSWORD";

/// Each key, with its placeholders.
pub(crate) const ALL: [(&str, &[&str]); 5] = [
    ("alerts.url", &["YOUR-SERVER", "YOUR-TOPIC"]),
    ("backup.to", &["YOUR-SERVER", "YOUR-BUCKET"]),
    ("backup.password", &[PASSWORD]),
    ("backup.env.AWS_ACCESS_KEY_ID", &["YOUR-ID"]),
    ("backup.env.AWS_SECRET_ACCESS_KEY", &["YOUR-KEY"]),
];

/// Whether `text`, the value of `key`, has one of its placeholders.
pub fn is_in(key: &str, text: &str) -> bool {
    ALL.iter().any(|(known, words)| *known == key && words.iter().any(|word| text.contains(word)))
}

pub(crate) fn invalid() -> Invalid {
    Invalid::new("it has the placeholder of the example", "write your own value")
}
