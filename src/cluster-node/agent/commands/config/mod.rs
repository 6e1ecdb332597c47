//! `node-agent config`: validates a node.yaml, and prints single values of it. The actions that change a machine's
//! settings are passed to `applianced`.

mod shared_config;
mod source;
pub(super) mod ssh_agent;

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use super::arguments::{ConfigArgs, Query, Request, usage_error};
use base::logging::reason;
use config::{NodeYaml, joined, value};
use node::machine::config_state;
use node::state::config_file;
use node::state::config_store;
use node::state::config_summary::{summary, unreadable};
use node::{Failure, Host, Paths, print_text, restrict_stdout};
use render::columns::table;
use source::{name_of, open};
use upkeep::settings::origins;

/// Performs `node-agent config`. With `has_root`, the option `--root` was given, so the files are not this machine's.
pub(super) fn command(host: &Host, args: &ConfigArgs, has_root: bool) -> Result<(), Failure> {
    let paths = &host.paths;
    let is_machine = host.is_machine() && !has_root;
    let hand_over = |words: &[&str], stdin| exec_applianced(words, args.force, stdin);
    match Request::parse(args).map_err(|mistake| usage_error(paths, "config", &mistake))? {
        Request::Check(Some(source)) => check_file(source),
        Request::Check(None) if is_machine => Err(hand_over(&["check"], Stdio::inherit())),
        Request::Check(None) => check_own(paths),
        Request::Print(query, source) => print_value(paths, query, source),
        Request::Show => show(host),
        Request::SharedConfig(request) => shared_config::command(host, request, args.force),
        _ if !is_machine => Err(Failure::failed(format!(
            "unable to change node.yaml: this node did not boot from clusteros.img; edit {}, check it with \
                 'node-agent config', and start the node again",
            paths.node_yaml().display()
        ))),
        Request::Apply(source, timeout) => {
            let stdin = if source == "-" { Stdio::inherit() } else { open(source)?.into() };
            Err(hand_over(&["apply", &timeout.to_string(), &name_of(source)], stdin))
        }
        Request::Edit(timeout) => Err(hand_over(&["edit", &timeout.to_string()], Stdio::inherit())),
        Request::Confirm => Err(hand_over(&["confirm"], Stdio::inherit())),
    }
}

/// Prints each effective setting, and its source.
fn show(host: &Host) -> Result<(), Failure> {
    let variable = |name: &str| std::env::var(name).ok();
    let mut rows = vec![["KEY", "FROM", "VALUE"].map(str::to_owned)];
    if host.is_machine() {
        let state = config_state::peek(&host.paths).map_err(config_state::failure)?;
        let mut settings = origins::rows(state.wanted(), state.wanted_shared(), variable);
        if state.has_shared_keys() {
            origins::show_shared_keys(&mut settings, state.effective());
        }
        rows.extend(settings);
    } else {
        let path = host.paths.node_yaml();
        let content = config_store::read(&host.paths).map_err(|error| unreadable(&path.to_string_lossy(), &error))?;
        rows.extend(origins::rows(&content.unwrap_or_default(), None, variable));
    }
    print_text(&table(&rows))
}

/// Executes `applianced config`. Returns only if that fails.
fn exec_applianced(words: &[&str], is_forced: bool, stdin: Stdio) -> Failure {
    let force = is_forced.then_some("--force");
    let error = Command::new("/usr/bin/applianced").arg("config").args(force).args(words).stdin(stdin).exec();
    Failure::internal(format!("unable to execute /usr/bin/applianced: {}; nothing was changed", reason(&error)))
}

fn parse_file(source: &OsStr) -> Result<NodeYaml, Failure> {
    source::read(source).map(|content| NodeYaml::parse(&content))
}

/// Fails if the file that the user has named has a mistake.
fn require_good(source: &OsStr, file: &NodeYaml) -> Result<(), Failure> {
    match file.mistakes_alone().as_slice() {
        [] => Ok(()),
        mistakes => Err(Failure::configuration(format!("unable to use {}: {}", name_of(source), joined(mistakes)))),
    }
}

/// Checks a file that may be meant for another node, so this node's variables do not count.
fn check_file(source: &OsStr) -> Result<(), Failure> {
    let file = parse_file(source)?;
    require_good(source, &file)?;
    print_text(&summary(&name_of(source), &file))
}

/// Checks the node.yaml of a node that did not boot from the disk image. `CLUSTER_AUTH_KEY` may supply its key.
fn check_own(paths: &Paths) -> Result<(), Failure> {
    let name = paths.node_yaml().display().to_string();
    let Some(file) = config_file::read(paths)? else {
        return print_text(&format!("{name}: no such file; the environment and the defaults apply\n"));
    };
    let has_variable = std::env::var("CLUSTER_AUTH_KEY").is_ok_and(|key| !key.trim().is_empty());
    let mistakes = if has_variable { file.mistakes.clone() } else { file.mistakes_alone() };
    if !mistakes.is_empty() {
        return Err(config_file::unusable(paths, &mistakes));
    }

    let content = config_store::read(paths).map_err(|error| unreadable(&name, &error))?;
    k3s::judge_settings(paths, &content.unwrap_or_default())
        .map_err(|cause| Failure::configuration(format!("unable to use {name}: {cause}")))?;
    print_text(&summary(&name, &file))
}

/// Prints a value if it is valid. Then fails with every mistake in the file.
fn print_value(paths: &Paths, query: Query, source: Option<&OsStr>) -> Result<(), Failure> {
    let file = match source {
        Some(source) => parse_file(source)?,
        None => config_file::read(paths)?.unwrap_or_default(),
    };

    let lines: Vec<String> = match query {
        Query::Name => {
            // NODE_NAME overrides only this node's own file.
            if source.is_none()
                && let Ok(variable) = std::env::var("NODE_NAME")
                && let Ok(name) = value::name(variable.trim())
            {
                vec![name]
            } else {
                Vec::from_iter(file.config.discovery.node_name.clone())
            }
        }
        Query::K3s => vec![file.config.is_k3s_enabled().to_string()],
        Query::SshKeys => file.login.keys.clone(),
        Query::PasswordHash => {
            restrict_stdout();
            file.login.password_hash.iter().map(|hash| hash.to_string()).collect()
        }
    };

    for line in &lines {
        print_text(&format!("{line}\n"))?;
    }
    match source {
        Some(source) => require_good(source, &file),
        None if file.mistakes.is_empty() => Ok(()),
        None => Err(config_file::unusable(paths, &file.mistakes)),
    }
}
