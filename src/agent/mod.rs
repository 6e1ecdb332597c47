//! `node-agent`: manages the node's identity and configuration files, the WireGuard link, and its peers, which are the
//! members of gossip. [`crate::mesh`] and [`crate::cluster`] make the decisions; this module performs them.

pub(crate) mod appliance_status;
mod call;
pub(crate) mod clock;
mod commands;
pub(crate) mod config_check;
pub(crate) mod config_file;
pub(crate) mod disk_health;
mod event_loop;
mod expel;
mod expelled;
pub(crate) mod file_watch;
pub(crate) mod files;
pub(crate) mod firewall;
pub mod gossip;
mod gossip_diagnostics;
mod hosts;
mod init;
mod install;
mod interface;
mod invitation;
mod invite;
mod join;
pub mod k3s;
mod key_change;
pub(crate) mod keyring;
mod keys;
mod leave;
mod manual;
pub(crate) mod membership;
pub(crate) mod network;
mod new_identity;
pub(crate) mod node;
mod notify;
pub mod paths;
pub(crate) mod peer_clocks;
mod picture;
pub(crate) mod problems;
pub(crate) mod report;
mod rotation;
pub mod rpc;
mod seeds;
mod serf_config;
mod staleness;
pub(crate) mod status;
pub(crate) mod supervisor;
pub(crate) mod tunnel_state;
mod underlay;
pub(crate) mod upgrade;
pub mod wg;

use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use log::{LevelFilter, error};
use serde::Serialize;
use tokio::runtime::{Builder, Runtime};

use crate::cli::{Args, Invocation};
use crate::text;
use commands::PROGRAM;
use keys::{Origin, Step};
use paths::Paths;
use status::View;

/// Exit code for an unusable configuration: trying again does not help.
pub const EXIT_CONFIG: u8 = 78;
/// Exit code for an internal error or a missing resource of the system: trying again may help.
pub const EXIT_INTERNAL: u8 = 70;
/// Exit code for an invalid command line.
pub const EXIT_USAGE: u8 = 64;

/// The error that ended a command.
#[derive(Debug)]
pub struct Failure {
    /// The exit code.
    pub code: u8,
    /// The message, as `unable to VERB OBJECT: CAUSE; NEXT STEP`.
    pub text: String,
}

impl Failure {
    /// An unusable configuration.
    pub fn configuration(text: impl Into<String>) -> Failure {
        Failure { code: EXIT_CONFIG, text: text.into() }
    }

    /// An internal error or a missing resource of the system.
    pub fn internal(text: impl Into<String>) -> Failure {
        Failure { code: EXIT_INTERNAL, text: text.into() }
    }
}

/// Runs the command in `arguments`, which do not include the program's name.
pub fn command(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    crate::sys::seccomp::force_clone_fallback();
    crate::logging::init("node-agent", config_file::log_target(), LevelFilter::Info);
    match PROGRAM.parse(arguments).map_err(mistaken).and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            error!("{}", failure.text);
            ExitCode::from(failure.code)
        }
    }
}

/// The error for an invalid command line.
fn mistaken(mistake: String) -> Failure {
    Failure { code: EXIT_USAGE, text: format!("unable to read the command line: {mistake}; run 'node-agent help'") }
}

/// Performs a parsed command line.
fn run(line: Invocation) -> Result<(), Failure> {
    let version = || print_text(concat!("node-agent ", env!("CARGO_PKG_VERSION"), " (", env!("BUILD"), ")\n"));
    let (name, args) = match &line {
        Invocation::Help(name) => return print_text(&PROGRAM.help_of(name.as_deref().unwrap_or_default())),
        Invocation::Version => return version(),
        Invocation::Command(name, args) => (name.as_str(), args),
    };
    call::fits(name, args).map_err(mistaken)?;
    let paths = &Paths::new(args.value("--root").map_or_else(|| "/".into(), PathBuf::from));
    let json = args.has("--json");
    match name {
        "init" => init::init(paths),
        "new-identity" => new_identity::new_identity(paths),
        "info" => init::info(paths, json),
        "install" => install::install(paths, &args.operands, args.has("--erase")),
        "config" => config_check::command(paths, args),
        "network" => network::network(paths, args.has("--dhcp")),
        "wg0" => wg::command(paths, args.has("--down"), args.has("--userspace")),
        "k3s" if args.has("--down") => k3s::down(paths),
        "k3s" if args.has("--clear") => k3s::clear(paths),
        "k3s" if args.has("--drain") => k3s::drain(paths),
        "k3s" if args.has("--uncordon") => k3s::uncordon(paths),
        "k3s" => k3s::command(paths, args.has("--check"), json),
        "start" => event_loop::start(paths),
        "leave" => leave::leave(paths, json),
        "peers" => status::show(paths, View::Peers, json),
        "mesh" if json => status::mesh_json(paths),
        "mesh" => status::mesh_svg(paths),
        "keys" => of_keys(paths, args),
        "expel" => expel::expel(paths, &args.first_operand(), json),
        "invite" if args.has("--env") => invite::invite(paths, invite::Form::Variables),
        "invite" => invite::invite(paths, invite::Form::Yaml),
        "join" => join::join(paths, &args.operand_strings(), json),
        "status" if args.has("--check") => status::check(paths),
        "status" => status::show(paths, View::Status, json),
        "upgrade" if args.has("--confirm") => upgrade::confirm(paths, confirm_limit(args).map_err(mistaken)?),
        "upgrade" => {
            let source = args.operands.first().map_or(OsStr::new(""), OsString::as_os_str);
            if args.has("--all") {
                upgrade::all(paths, source, &args.values("--without").collect::<Vec<_>>())
            } else {
                upgrade::upgrade(paths, source)
            }
        }
        "completions" => print_text(&PROGRAM.completions(&args.first_operand())),
        "man" => print_text(&manual::page()),
        "version" => version(),
        _ => print_text(&PROGRAM.help_of(&args.first_operand())),
    }
}

/// Performs `node-agent keys`.
fn of_keys(paths: &Paths, args: &Args) -> Result<(), Failure> {
    let (json, serf_agents) = (args.has("--json"), args.values("--serf-agent").collect::<Vec<_>>());
    let operands = args.operand_strings();
    match (args.first_operand().as_str(), Step::parse(&args.first_operand())) {
        ("list", _) => keys::list(paths, json),
        (_, Some(step)) => {
            let key = operands.get(1).map_or("-", String::as_str);
            let origin = args.value("--file").map_or(Origin::Typed(key), |file| Origin::File(Path::new(file)));
            keys::change(paths, step, origin, &serf_agents, json)
        }
        _ => rotation::rotate(paths, &serf_agents, json),
    }
}

/// The value of `--confirm`.
fn confirm_limit(args: &Args) -> Result<Duration, String> {
    match args.value("--confirm").filter(|value| !value.is_empty()) {
        None => Ok(crate::upgrade::trial::DEFAULT_TRIAL_TIMEOUT),
        Some(value) => {
            let seconds = value.to_str().and_then(|value| value.parse().ok());
            seconds.map(Duration::from_secs).ok_or_else(|| "--confirm needs a number of seconds".to_owned())
        }
    }
}

/// Writes `text` to stdout. A closed pipe, as in `node-agent help | head -1`, is not an error.
pub(crate) fn print_text(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    // The text may come from another node, so control characters are replaced.
    match out.write_all(text::lines(text).as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure { code: 1, text: format!("unable to write to stdout: {error}; nothing was changed") })
        }
        _ => Ok(()),
    }
}

/// Writes a document to stdout as JSON.
fn print_json(document: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(document)
        .map_err(|error| Failure::internal(format!("unable to write JSON: {error}; nothing else was changed")))?;
    print_text(&(text + "\n"))
}

/// Fills `bytes` with random ones for a key. It returns no key, because a move would leave a copy in memory.
pub(crate) fn random(bytes: &mut [u8; 32]) -> Result<(), Failure> {
    getrandom::fill(bytes).map_err(|error| {
        Failure::internal(format!(
            "unable to make a key: the kernel gives no random bytes: {error}; nothing was changed"
        ))
    })
}

/// The tokio runtime for one command.
pub(crate) fn runtime() -> Result<Runtime, Failure> {
    let made = Builder::new_current_thread().enable_all().build();
    made.map_err(|error| Failure::internal(format!("unable to start: {error}; nothing was changed")))
}

#[cfg(test)]
mod tests {
    use super::{Invocation, PROGRAM, call};

    #[test]
    fn an_option_is_its_commands_and_stands_alone() {
        let validate = |line: &str| match PROGRAM.parse(line.split(' ').map(Into::into))? {
            Invocation::Command(name, args) => call::fits(&name, &args),
            Invocation::Help(_) | Invocation::Version => Ok(()),
        };
        for line in [
            "k3s",
            "k3s --down",
            "k3s --check --json",
            "wg0 --down",
            "wg0 --userspace",
            "config --name",
            "config --ssh-keys",
            "config node.yaml",
            "config apply - --timeout 300",
            "config edit",
            "config confirm",
            "install",
            "install /dev/sda --erase",
            "network --dhcp",
            "status --check",
            "peers --json",
            "mesh --svg",
            "mesh --json",
            "join 10.0.0.1 node2:7946 [fd00::1]:7946",
            "join node2 --json",
            "leave --json",
            "info --json",
            "keys list --json",
            "keys install -",
            "keys use 45e4cf33",
            "keys remove --file old.key",
            "keys rotate",
            "keys rotate --serf-agent printer --serf-agent camera",
            "keys use --json 45e4cf33 --serf-agent printer",
            "expel node3",
            "expel node3 --json",
            "upgrade clusteros.upgrade",
            "upgrade http://10.0.0.1/clusteros.upgrade",
            "upgrade clusteros.upgrade --all",
            "upgrade --all clusteros.upgrade --without node4 --without node5",
            "upgrade --confirm",
            "upgrade --confirm=60",
            "completions zsh",
            "help keys",
            "keys --help",
            "--json peers",
            "--root /r keys list",
        ] {
            assert_eq!(validate(line), Ok(()), "{line}");
        }
        for (line, mistake) in [
            ("k3s --check --down", "--check and --down do not go together"),
            ("k3s --down --drain", "--down and --drain do not go together"),
            ("config --name --password-hash", "--name and --password-hash do not go together"),
            ("config apply", "config apply needs a file, or '-' for standard input"),
            ("config a b", "one argument too many after config"),
            ("config confirm --timeout 90", "--timeout is for config apply and config edit"),
            ("config edit --timeout 0", "--timeout needs a number of seconds from 10 to 3600"),
            ("config confirm --name", "--name does not go with config confirm"),
            ("install --erase", "--erase needs a disk"),
            ("install a b", "one argument too many after install"),
            ("k3s --json", "--json is for --check"),
            ("k3s --json --down", "--down and --json do not go together"),
            ("k3s --userspace", "k3s takes no \"--userspace\""),
            ("wg0 --check", "wg0 takes no \"--check\""),
            ("start --down", "start takes no \"--down\""),
            ("mesh", "mesh needs --svg or --json"),
            ("mesh --svg --json", "--json and --svg do not go together"),
            ("peers --svg", "peers takes no \"--svg\""),
            ("join", "join needs the address of a node, such as 10.0.0.1 or node1:7946"),
            ("join node1:", "\"node1:\" is neither host nor host:port"),
            ("leave now", "one argument too many after leave"),
            ("keys", "keys needs one of list, install, use, remove, rotate"),
            ("keys rotate now", "one argument too many after keys"),
            ("keys use a secret", "one argument too many after keys"),
            ("keys use", "keys use needs a key, '-' to read it from standard input, or --file FILE"),
            ("keys list --file a", "keys list has no option --file"),
            ("keys list --serf-agent a", "keys list has no option --serf-agent"),
            ("keys rotate --serf-agent", "--serf-agent needs NAME"),
            ("expel", "expel needs the name of a node, as 'node-agent peers' shows it"),
            ("expel node3 node4", "one argument too many after expel"),
            ("upgrade", "upgrade needs a file or a URL"),
            ("upgrade a b", "one argument too many after upgrade"),
            ("upgrade --all", "upgrade needs a file or a URL"),
            ("upgrade a --without b", "--without is for --all"),
            ("upgrade --confirm --all", "--all and --confirm do not go together"),
            ("upgrade --confirm a", "--confirm takes no file"),
            ("completions ksh", "completions needs one of bash, zsh, fish"),
            ("pers", "there is no command \"pers\" (did you mean \"peers\"?)"),
            ("status --check --json", "--check and --json do not go together"),
        ] {
            assert_eq!(validate(line), Err(mistake.to_owned()));
        }
    }
}
