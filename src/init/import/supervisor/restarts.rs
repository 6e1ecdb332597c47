//! Translates `autorestart` and `exitcodes`, which decide what follows an exit after `startsecs`.

use std::collections::BTreeSet;

use super::settings::{Settings, boolean};
use crate::plan::Program;

/// Sets the keys for that decision.
pub fn translate(settings: &Settings<'_>, program: &mut Program) -> base::Result<()> {
    let parse = |text: &str| if text == "unexpected" { Some(None) } else { boolean(text).map(Some) };
    // `None` stands for `unexpected`, which is the default.
    let always = settings.parsed("autorestart", "true, false or unexpected", parse)?.flatten();
    let parse = |text: &str| text.split_terminator(',').map(|code| code.trim().parse().ok()).collect();
    let codes: BTreeSet<u8> = settings.parsed("exitcodes", "exit codes such as 0,2", parse)?.unwrap_or([0].into());
    program.exit_codes = Vec::from_iter(codes);

    let listed = format!("{:?}", program.exit_codes);
    match always {
        Some(true) if program.exit_codes.iter().all(|code| *code == 0) => {}
        // An exit with a listed code is restarted too, but causes no warning.
        Some(true) => program.set("success-exit", listed),
        // PID 1 always takes exit 0 for a success, so `on-failure` would not restart after it. Instead the unit always
        // restarts, except after the listed codes.
        None if !program.exit_codes.contains(&0) => program.set("permanent-exit", listed),
        None | Some(false) => {
            program.set_text("restart", if always.is_none() { "on-failure" } else { "never" });
            program.set("success-exit", listed);
        }
    }
    Ok(())
}
