//! Keys that are derived from the wording of a message that arrives as text: from the file of another process, or
//! as an error of any origin.
//!
//! Released nodes have stored mutes and alerts under these keys, so the derivation cannot change. Rewording the start
//! of such a message ends its mute. A new finding names its key instead.

use std::fmt::Display;

use crate::finding::{Finding, Severity};
use crate::key::key_of;
use crate::kind::Kind;

/// Like [`Finding::from_message`], where only the message says what the finding is about. The key is the start of the
/// text, without numbers.
pub fn finding(severity: Severity, kind: Kind, message: impl Display) -> Finding {
    let message = message.to_string();
    Finding::from_message(severity, kind, of(&message), message)
}

/// The key that [`finding`] derives from `message`. The text after a colon and the words that start with a digit are
/// left out, because a cause or a count may change while the fault stays.
pub fn of(message: &str) -> String {
    key_of(message)
}

#[cfg(test)]
mod tests {
    use super::{Kind, Severity, finding};
    use crate::MAX_KEY_CHARS;

    #[test]
    fn a_key_depends_on_the_subject_and_not_on_the_cause() {
        let key = |message: &str| finding(Severity::Warning, Kind::DataDisks, message).key;
        assert_eq!(key("/data1 is gone for 20s: EIO; wait"), key("/data1 is gone for 3m: ENODEV; look"));
        assert_ne!(key("/data1 is gone"), key("/data2 is gone"));

        let [one, other] = ["a", "b"].map(|end| key(&("x".repeat(300) + end)));
        assert_ne!(one, other);
        assert_eq!(one.len(), MAX_KEY_CHARS);
    }
}
