//! `applianced`: performs the decisions of [`appliance`] on a machine that boots from `clusteros.img`. It is
//! `/init`, and the program of the machine's own units. The owner reaches it through `node-agent`.
#![forbid(unsafe_code)]

mod boot;
mod data;
mod drivers;
mod install;
mod kernel_events;
mod storage;

mod config;

mod console;
mod guest_agent;
mod new_identity;
mod power;
mod ssh;
mod watchdog;

mod network;

mod upgrade;

#[cfg(test)]
#[path = "../../tests/kit/samples/upgrade_file.rs"]
mod sample_upgrade_file;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use log::{LevelFilter, error};

use node::{EXIT_USAGE, Failure, Paths};

/// Runs a command. `arguments` begins with the program's name, which is the command if the program is called through a
/// link, such as `/init`.
pub fn command(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let mut arguments: Vec<String> = arguments.map(|argument| argument.to_string_lossy().into_owned()).collect();
    if let Some(first) = arguments.first_mut() {
        *first = Path::new(first).file_name().unwrap_or_default().to_string_lossy().into_owned();
    }
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let words = words.strip_prefix(&["applianced"]).unwrap_or(&words);
    // The owner types these commands as those of node-agent, and reads their messages.
    let is_typed = matches!(words, ["config" | "install" | "new-identity" | "upgrade", ..])
        && !matches!(words, ["config", "serve" | "k3s-files"]);
    let program = if is_typed { "node-agent" } else { "applianced" };
    // The hook inherits udhcpc's stderr, which is discarded.
    let target = if matches!(words, ["lease", ..]) { env_logger::Target::Stdout } else { env_logger::Target::Stderr };
    sys::logger::init(program, target, LevelFilter::Info);
    match run(&Paths::new("/".into()), words) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            error!("{}", failure.text);
            ExitCode::from(failure.code)
        }
    }
}

fn run(paths: &Paths, words: &[&str]) -> Result<(), Failure> {
    match words {
        // The kernel passes the words of its command line that it does not know.
        ["init", ..] => boot::init(paths),
        ["boot"] => boot::prepare(paths, false),
        ["boot", "--after-crash"] => boot::prepare(paths, true),
        ["install", arguments @ ..] => install::install(paths, arguments),

        ["screen"] => console::screen::run(paths),
        ["screen", "--stop"] => console::screen::stop(),
        ["serial"] => console::serial::run(paths),
        ["ssh"] => ssh::run(paths),
        ["guest-agent"] => guest_agent::run(),
        ["kernel"] => kernel_events::run(),
        ["watchdog"] => watchdog::run(),
        ["watchdog", "--stop"] => watchdog::stop(),
        ["watchdog", "--if-disabled"] => watchdog::disarm_if_disabled(),
        ["new-identity"] => new_identity::run(paths),
        [name @ ("reboot" | "poweroff" | "halt" | "shutdown"), arguments @ ..] => power::command(name, arguments),
        ["config", rest @ ..] => config::command(paths, rest),

        ["disks"] => data::serve(paths),
        ["iscsid"] => data::iscsid(paths),

        ["dhcp"] => network::dhcp(paths),
        ["lease", event] => network::lease(paths, event),
        ["time"] => network::time(paths),

        ["upgrade" | "trial-boot", ..] => upgrade::command(paths, words),
        ["--version"] => node::print_text(concat!("applianced ", env!("CARGO_PKG_VERSION"), "\n")),
        _ => Err(Failure {
            code: EXIT_USAGE,
            text: "unable to read the command line: only the appliance calls this program; run 'node-agent help'"
                .to_owned(),
        }),
    }
}
