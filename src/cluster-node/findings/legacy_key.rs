//! Keys that are derived from the wording of a message.
//!
//! Released nodes have stored mutes and alerts under these keys, so the derivation cannot change. Rewording the start
//! of such a message ends its mute. A new finding names its key instead.

use std::fmt::Display;

use crate::finding::{Finding, Severity, split};
use crate::kind::Kind;

/// Like [`Finding::from_message`], where only the message says what the finding is about. The key is the start of the
/// text, without numbers.
pub fn finding(severity: Severity, kind: Kind, message: impl Display) -> Finding {
    let message = message.to_string();
    let (text, remedy) = split(&message);
    Finding::new(severity, kind, key_of(text), text, remedy)
}

/// What follows a colon is a cause, which may change while the fault stays. So may a count or a duration.
fn key_of(text: &str) -> String {
    let start = text.split(": ").next().unwrap_or_default();
    let words =
        start.split([' ', ',', '(', ')', '\'']).filter(|word| word.starts_with(|it: char| !it.is_ascii_digit()));
    words.collect::<Vec<_>>().join("-")
}

#[cfg(test)]
mod tests {
    use super::{Kind, Severity, finding};
    use crate::MAX_KEY_CHARS;

    #[test]
    fn a_key_outlasts_a_change_of_the_cause_and_tells_two_subjects_apart() {
        let key = |message: &str| finding(Severity::Warning, Kind::DataDisks, message).key;
        assert_eq!(key("/data1 is gone for 20s: EIO; wait"), key("/data1 is gone for 3m: ENODEV; look"));
        assert_ne!(key("/data1 is gone"), key("/data2 is gone"));

        let [one, other] = ["a", "b"].map(|end| key(&("x".repeat(300) + end)));
        assert!(one != other && one.len() == MAX_KEY_CHARS);
    }
}
