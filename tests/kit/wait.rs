//! Waits for a condition with a time limit. A timeout reports what the last attempt has seen.

use std::cell::RefCell;
use std::fmt::Display;
use std::process::Output;
use std::time::{Duration, Instant};

/// The usual time limit. It is long, since the host may be busy, but ends before PID 1's timers of 30 s.
pub const SOON: Duration = Duration::from_secs(25);

/// The bytes at the end of a text that a failure shows.
const SHOWN_BYTES: usize = 3000;
/// The number of texts that a failure shows.
const SHOWN_TEXTS: usize = 6;

thread_local! {
    /// The last texts that this thread has read, since its current attempt began.
    static SEEN: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Waits until `holds`. Fails with the text `what` after `limit`.
#[track_caller]
pub fn wait_until(what: &str, limit: Duration, holds: impl FnMut() -> bool) {
    if !within(limit, holds) {
        panic!("not within {limit:?}: {what}\n{}", SEEN.take().concat());
    }
}

/// Whether `holds` becomes true within `limit`.
pub fn within(limit: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let end = Instant::now() + limit;
    loop {
        SEEN.take();
        if holds() {
            return true;
        }
        if Instant::now() >= end {
            return false;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Returns `text`, and keeps its end for the message of a timeout. The functions that read a node's state call this.
pub fn seen(source: impl Display, text: String) -> String {
    let start = text.ceil_char_boundary(text.len().saturating_sub(SHOWN_BYTES));
    let entry = format!("--- last seen in {source}:\n{}\n", text[start..].trim_end());

    SEEN.with_borrow_mut(|entries| {
        entries.retain(|earlier| *earlier != entry);
        if entries.len() == SHOWN_TEXTS {
            entries.remove(0);
        }
        entries.push(entry);
    });
    text
}

/// [`seen`] for the result of a command.
pub fn seen_output(command: impl Display, output: Output) -> Output {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    seen(format_args!("`{command}` ({})", output.status), text);
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "not within 0ns: web is up\n--- last seen in the status:\nweb starting\n")]
    fn a_timeout_shows_only_what_its_last_attempt_has_seen() {
        seen("an earlier file", String::new());

        wait_until("web is up", Duration::ZERO, || seen("the status", "web starting".to_owned()) == "web up");
    }
}
