//! Translates `autorestart` and `exitcodes`, which decide what follows an exit after `startsecs`.

use std::collections::BTreeSet;

use super::settings::{Settings, boolean};
use crate::plan::Program;

/// The value of `autorestart`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AutoRestart {
    Always,
    Never,
    /// Only after an exit that `exitcodes` does not list.
    Unexpected,
}

impl AutoRestart {
    fn parse(text: &str) -> Option<AutoRestart> {
        match boolean(text) {
            Some(true) => Some(AutoRestart::Always),
            Some(false) => Some(AutoRestart::Never),
            None => (text == "unexpected").then_some(AutoRestart::Unexpected),
        }
    }
}

/// Sets the keys that decide whether `program` restarts.
pub fn translate(settings: &Settings<'_>, program: &mut Program) -> base::Result<()> {
    let setting = settings.parsed("autorestart", "true, false or unexpected", AutoRestart::parse)?;
    let policy = setting.unwrap_or(AutoRestart::Unexpected);
    let parse = |text: &str| text.split_terminator(',').map(|code| code.trim().parse().ok()).collect();
    let codes: BTreeSet<u8> = settings.parsed("exitcodes", "exit codes such as 0,2", parse)?.unwrap_or([0].into());
    program.exit_codes = Vec::from_iter(codes);

    let listed = format!("{:?}", program.exit_codes);
    match policy {
        AutoRestart::Always if program.exit_codes.iter().all(|code| *code == 0) => {}
        // An exit with a listed code is restarted too, but causes no warning.
        AutoRestart::Always => program.set("success-exit", listed),
        // PID 1 always takes exit 0 for a success, so `on-failure` would not restart after it. Instead the unit always
        // restarts, except after the listed codes.
        AutoRestart::Unexpected if !program.exit_codes.contains(&0) => program.set("permanent-exit", listed),
        AutoRestart::Unexpected | AutoRestart::Never => {
            program.set_text("restart", if policy == AutoRestart::Unexpected { "on-failure" } else { "never" });
            program.set("success-exit", listed);
        }
    }
    Ok(())
}
