//! The container's variables and its exit status, as s6-overlay keeps them in files.

use std::ffi::OsString;
use std::path::Path;
use std::{env, fs};

use log::{LevelFilter, warn};

use super::disk;
use crate::commands::instant_request::shut_down_with;
use crate::exit_code::Error;
use crate::target::Target;
use import::host::join;
use import::s6::Settings;
use import::s6::paths::{ENVIRONMENT, EXIT_CODE, PRIVATE};

/// The names under which `initctl` shuts the container down.
pub(super) const HALT_NAMES: [&str; 4] = ["halt", "poweroff", "reboot", "shutdown"];

/// The settings with which the container was started.
pub(super) fn first_settings() -> Settings {
    Settings::read(&|name| env::var(name).ok())
}

/// The settings as scripts have left them, which is how `printcontenv` reads them. Also applies their verbosity.
pub(super) fn settings() -> Settings {
    let mut settings = first_settings();
    if !settings.keeps_environment {
        let value = |name: &str| fs::read_to_string(join(ENVIRONMENT, name)).ok();
        settings = Settings::read(&|name| Some(value(name)?.trim_end_matches('\n').to_owned()));
    }
    log::set_max_level(match settings.verbosity {
        0 => LevelFilter::Error,
        1 => LevelFilter::Warn,
        _ => LevelFilter::Info,
    });
    settings
}

/// The status with which the container is to exit.
pub(super) fn exit_code() -> u8 {
    let text = fs::read_to_string(EXIT_CODE).unwrap_or_default();
    match text.trim() {
        "" => 0,
        // As in `exit`, only the lowest byte counts.
        word => word.parse::<u32>().map(|code| code as u8).unwrap_or_else(|_| {
            warn!("{EXIT_CODE}: \"{word}\" is no exit status, and is ignored; write a number from 0 to 255");
            0
        }),
    }
}

pub(super) fn set_exit_code(code: u8) {
    if let Err(error) = disk::write(EXIT_CODE, format!("{code}\n")) {
        warn!("{error}");
    }
}

/// Whether `program` is s6-overlay's `halt`.
pub(crate) fn is_halt(program: &Path) -> bool {
    HALT_NAMES.iter().any(|name| program.ends_with(name)) && Path::new(PRIVATE).exists()
}

/// Begins the shutdown, unless it has begun.
pub(crate) fn halt(program: &Path, arguments: &[OsString]) -> Result<u8, Error> {
    let has = |words: [&str; 2]| arguments.iter().any(|argument| words.iter().any(|word| argument == word));
    if program.ends_with("shutdown") && (!has(["now", "+0"]) || has(["-c", "-k"])) {
        return Err("a shutdown cannot be planned, announced or cancelled; use `shutdown -h now`".to_owned().into());
    }
    shut_down_with(exit_code(), &Target::default())
}

pub(super) fn halt_with(code: u8) -> Result<u8, Error> {
    set_exit_code(code);
    shut_down_with(code, &Target::default()).map(|_| code)
}
