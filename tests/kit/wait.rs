//! Waits for a condition with a time limit. A timeout reports what the last attempt has seen.

use std::cell::RefCell;
use std::fmt::Display;
use std::path::Path;
use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io};

/// The limit of a wait for something that must happen eventually. The shell tests have the same limit in limits.sh.
pub const EVENTUALLY: Duration = Duration::from_secs(600);

/// The limit of a wait for a reaction. It is shorter than PID 1's timers (30 s) and the agent's (one minute). With a
/// longer limit, such a timer could hide a lost event.
pub const SOON: Duration = Duration::from_secs(25);

/// The limit of every wait, once any wait has used all of [`EVENTUALLY`]. The suite has then failed already, and should
/// end soon, because cargo prints the failures only at its end.
const AFTER_A_TIMEOUT: Duration = Duration::from_secs(60);
static HAS_TIMED_OUT: AtomicBool = AtomicBool::new(false);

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
pub fn wait_until(what: &str, limit: Duration, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    let mut is_cut_short = false;
    let has_ended = within(limit, || {
        if holds() {
            return true;
        }
        is_cut_short = HAS_TIMED_OUT.load(Ordering::Relaxed) && began.elapsed() > AFTER_A_TIMEOUT;
        is_cut_short
    });

    if is_cut_short {
        panic!(
            "not within {AFTER_A_TIMEOUT:?}, the limit after another test's timeout: {what}\n{}",
            SEEN.take().concat()
        );
    }
    if !has_ended {
        if limit >= EVENTUALLY {
            HAS_TIMED_OUT.store(true, Ordering::Relaxed);
        }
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

/// Reads a file, and keeps it as [`seen`] does.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    let path = path.as_ref();
    match fs::read_to_string(path) {
        Ok(text) => Ok(seen(path.display(), text)),
        Err(error) => {
            seen(path.display(), error.to_string());
            Err(error)
        }
    }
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
