//! Prints the result of a command, and its questions.

use std::io::{IsTerminal, Write};

use serde::Serialize;

use crate::Failure;
use base::text;

/// Writes `text` to stdout. A closed pipe, as in `node-agent help | head -1`, is not an error.
pub fn print_text(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    // The text may come from another node, so control characters are replaced.
    match out.write_all(text::lines(text).as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!("unable to write to stdout: {error}; nothing was changed")))
        }
        _ => Ok(()),
    }
}

pub fn print_json(document: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(document)
        .map_err(|error| Failure::internal(format!("unable to write JSON: {error}; nothing else was changed")))?;
    print_text(&(text + "\n"))
}

/// Asks a question whose default is no. `None` if stdin or stdout is no terminal, as in a script.
pub fn confirm(question: &str) -> Option<bool> {
    if !std::io::stdin().is_terminal() || !std::io::stdout().is_terminal() {
        return None;
    }

    let mut answer = String::new();
    let is_answered =
        print_text(&format!("{question} [y/N] ")).is_ok() && std::io::stdin().read_line(&mut answer).is_ok();
    // Ctrl-D leaves the cursor behind the question.
    if !answer.ends_with('\n') {
        drop(print_text("\n"));
    }
    Some(is_answered && ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()))
}
