//! Runs the command that a command line of `initctl` names.

use std::ffi::OsString;
use std::path::Path;

use clap::Subcommand;

use crate::arguments::{self, Command, Internal, LogsArgs, RequestArgs, StatusOptions, help_page, without_duplicates};
use crate::commands::logs::{self, LogOptions};
use crate::commands::request::{self, UnitRequest};
use crate::commands::{check, completions, draw, instant_request, jobd, man, reexec, reload, status};
use crate::display::key_help;
use crate::exit_code::Error;
use crate::output::print_ok;
use crate::readers::log_reader::TimeRange;
use crate::run::{launch, log_files, pidproxy, record, s6, server, session, start};
use cli::Invocation;
use units::unit::Operation;
use units::unit::table::SHIPPED_TABLE;

/// The number of lines that `logs` prints without `--lines` and `--since`.
const DEFAULT_LOG_LINES: u64 = 100;

/// Runs the command in `arguments`, which do not include the program's name. Returns the exit code.
#[inline(never)]
pub(super) fn run(arguments: Vec<OsString>, build: &str) -> Result<u8, Error> {
    if arguments.first().and_then(|name| name.to_str()).is_some_and(Internal::has_subcommand) {
        return match cli::parse(arguments)? {
            Invocation::Run(Internal::Detached { name, program, arguments }) => {
                start::run_detached(name, program, arguments)
            }
            Invocation::Run(Internal::Launch(arguments)) => launch::run(&arguments),
            Invocation::Run(Internal::LogFiles(arguments)) => log_files::run(arguments),
            Invocation::Run(Internal::Pidproxy { pid_file, program, arguments }) => {
                pidproxy::run(&pid_file, &program, &arguments)
            }
            Invocation::Run(Internal::SupervisorServer { directory }) => server::run(directory),
            Invocation::Run(Internal::SupervisorReload { directory }) => session::restart_all(&directory),
            Invocation::Help(_) | Invocation::Version => print_ok(&help_page("run")),
        };
    }

    let (arguments, container_command) = s6::split_command(arguments);
    let command = match arguments::parse(arguments)? {
        Invocation::Help(name) => return print_ok(&help_page(&name)),
        Invocation::Version => return print_ok(&format!("initctl {} ({build})\n", env!("CARGO_PKG_VERSION"))),
        Invocation::Run(command) => command,
    };

    match command {
        Command::Status(options) => status::run(&StatusOptions { units: without_duplicates(options.units), ..options }),
        Command::Start(args) => send_request(Operation::Start, args),
        Command::Stop(args) => send_request(Operation::Stop, args),
        Command::Restart(args) => send_request(Operation::Restart, args),
        Command::Reload { plan: true, to, .. } => reload::print_plan(&to.target, record::renew(&to.target, false)?),
        Command::Reload { units, to, .. } if units.is_empty() => {
            record::renew(&to.target, true)?;
            reload::reload(&to.target)
        }
        Command::Reload { units, wait, to, .. } => send_request(Operation::Reload, RequestArgs { units, wait, to }),
        Command::Kill { units, signal, to } => instant_request::kill(&units, signal, &to.target),
        Command::Reexec { wait, to } => reexec::reexec(&to.target, wait.unwrap_or(reexec::DEFAULT_TIMEOUT)),
        Command::Shutdown { status: Some(status), args } => instant_request::shut_down_with(status, &args.to.target),
        Command::Shutdown { status: None, args } | Command::Poweroff(args) => {
            request::shut_down("poweroff", args.force, &args.to.target)
        }
        Command::Reboot(args) => request::shut_down("reboot", args.force, &args.to.target),
        Command::Halt(args) => request::shut_down("halt", args.force, &args.to.target),
        Command::Logs(LogsArgs { units, follow, lines, since, previous, target }) => {
            let count = lines.unwrap_or(if since.is_some() { u64::MAX } else { DEFAULT_LOG_LINES });
            let names = without_duplicates(units);
            let range = TimeRange { since, until: None };
            logs::run(LogOptions { names, follow, previous, count, range, journal: None, target })
        }
        Command::Graph { files, svg, target, .. } => draw::graph(svg, &files, &target),
        Command::BootChart { text, target } => draw::boot_chart(text, &target),
        Command::Metrics(target) => status::metrics(&target),
        Command::Check { root, json: true, .. } => check::print_json(root.as_deref().unwrap_or(Path::new("/"))),
        Command::Check { files, root, .. } if files.iter().any(|path| s6::is_tree(path)) => match (&files[..], root) {
            ([tree], None) => s6::check(tree),
            _ => Err("the directory of s6-overlay is checked alone, without other files and --root".to_owned().into()),
        },
        Command::Check { files, root, .. } => check::run(root.as_deref().unwrap_or(Path::new("/")), &files),
        Command::Convert { files } => check::convert(&files),
        Command::Run { files, budget, only } if files.iter().any(|path| s6::is_tree(path)) => match &files[..] {
            [root] if only.is_empty() => s6::start(root, budget, &container_command),
            _ => Err("the directory of s6-overlay runs alone, without other files and --only".to_owned().into()),
        },
        Command::Run { files, budget, only } => start::run(&files, budget, only),
        Command::Table => print_ok(SHIPPED_TABLE),
        Command::List(target) => status::names(&target),
        Command::Jobd => jobd::run(),
        Command::Completions { shell } => print_ok(&completions::script(shell)),
        Command::Man { page } => print_ok(&man::page(&page)),
        Command::Help { topic: Some(topic) } if topic == "units" => print_ok(&key_help::help()),
        Command::Help { topic } => print_ok(&help_page(&topic.unwrap_or_default())),
    }
}

/// Asks PID 1 to perform `operation` on the units in `args`.
fn send_request(operation: Operation, args: RequestArgs) -> Result<u8, Error> {
    let units = without_duplicates(args.units);
    request::run(&UnitRequest { operation, units, wait: args.wait, quiet: false, target: args.to.target })
}
