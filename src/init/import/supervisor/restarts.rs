//! Translates `autorestart`, `exitcodes`, `startsecs` and `startretries`.
//!
//! supervisord counts only exits within `startsecs`, and waits 1 s, 2 s, 3 s and so on between them. `give-up` counts
//! every exit in a window. So the window is shorter than as many runs of `startsecs`, which keeps a program that does
//! start from ever being given up. To fit into that window, the retries may have to follow each other faster than
//! under supervisord. There are then more of them, so that a program still has as long to wait for its database.

use std::collections::BTreeSet;

use super::listener::Ending;
use super::settings::{Settings, boolean};
use crate::plan::{Plan, Program};

/// `give-up` counts at most one exit more than this.
const MAX_RETRIES: u64 = 99;

/// Sets the keys that decide what follows an exit of `program`.
pub fn translate(
    settings: &Settings<'_>,
    ending: Ending,
    program: &mut Program,
    plan: &mut Plan,
) -> Result<(), String> {
    let mut note = |text: &str| plan.note(&settings.header(), text);
    let parse = |text: &str| if text == "unexpected" { Some(None) } else { boolean(text).map(Some) };
    let always = settings.parsed("autorestart", "true, false or unexpected", parse)?.flatten();
    let parse = |text: &str| text.split_terminator(',').map(|code| code.trim().parse().ok()).collect();
    let codes: BTreeSet<u8> = settings.parsed("exitcodes", "exit codes such as 0,2", parse)?.unwrap_or([0].into());
    program.start_seconds = settings.count("startsecs", 1)?;
    program.start_retries = settings.count("startretries", 3)?;
    if ending == Ending::Exit {
        program.set("give-up", "{ after = 1, then = \"shutdown\" }");
        return Ok(());
    }
    let listed = format!("{:?}", Vec::from_iter(&codes));
    match always {
        Some(true) => {}
        // PID 1 always takes exit 0 for a success.
        None if !codes.contains(&0) => program.set("permanent-exit", listed),
        None | Some(false) => {
            program.set_text("restart", if always.is_none() { "on-failure" } else { "never" });
            program.set("success-exit", listed);
        }
    }
    if program.start_seconds == 0 {
        program.set_text("backoff", "1s");
        return Ok(());
    }
    if always == Some(false) && ending == Ending::Fatal {
        note("with autorestart=false, the first failure ends the container, even after startsecs");
    } else if always.is_none() && ending == Ending::Fatal {
        note("without autorestart=true, an expected exit within startsecs does not end the container");
    } else if always == Some(false) && program.start_retries > 0 {
        note("with autorestart=false, an exit within startsecs is not retried");
    } else if always.is_none() && program.start_retries > 0 {
        note("without autorestart=true, an expected exit within startsecs is not retried");
    }
    let (start_ms, asked) = (u64::from(program.start_seconds) * 1000, u64::from(program.start_retries));
    let mean_ms = (asked + 1) * 500;
    // The margin covers the jitter of the backoff, which is an eighth.
    let delay_ms = mean_ms.min(start_ms * 3 / 4);
    let retries = asked.saturating_mul(mean_ms).div_ceil(delay_ms);
    if retries > MAX_RETRIES && (ending == Ending::Never || asked > MAX_RETRIES) {
        note(&format!("startretries={asked} becomes retries without a limit"));
        program.set_text("backoff", "1s..10s");
        return Ok(());
    }
    let retries = retries.clamp(1, MAX_RETRIES);
    let (exits, seconds) = (retries + 1, retries * start_ms / 1000);
    if always != Some(false) {
        note(&format!(
            "startretries={asked} becomes FATAL at {exits} exits in {seconds} s, even if one run has lasted startsecs"
        ));
    }
    let then = if ending == Ending::Fatal { ", then = \"shutdown\"" } else { "" };
    program.set_text("backoff", &format!("{delay_ms}ms"));
    program.set("give-up", format!("{{ after = {exits}, within = \"{seconds}s\"{then} }}"));
    Ok(())
}
