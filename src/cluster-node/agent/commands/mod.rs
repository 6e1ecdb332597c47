//! The commands of `node-agent`, one module for each, and their dispatch.

mod alerts;
mod arguments;
mod backup;
pub(crate) mod config;
mod expel;
mod groups;
mod guest;
mod info;
mod init;
mod install;
mod invite;
mod join;
pub(crate) mod keys;
mod leave;
mod manual;
mod move_plan;
pub(crate) mod new_identity;
mod nodes;
mod remove;
mod reset;
mod restore;
pub(crate) mod status;
mod support;
pub(crate) mod upgrade;
pub(crate) mod wg0;

use std::ffi::OsString;

use clap::CommandFactory;

use crate::event_loop;
use arguments::{Command, CommandLine, KeysAction, KeysArgs, UpgradeArgs};
use cli::{Invocation, help};
use keys::{Origin, Step, rotation};
use network::{firewall, netconf};
use node::start_failure;
use node::state::left;
use node::{Failure, Host, Paths, print_text};
use status::{View, metrics};
use upgrade::rollout;

/// Runs a step of the node's start, so that the owner's ports are closed before it and after its failure. With
/// `has_other_root` the files are not those of this host, whose ports are then left alone.
fn behind_firewall(
    paths: &Paths,
    has_other_root: bool,
    step: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    if has_other_root {
        return step();
    }
    firewall::load_first(paths);
    step().inspect_err(|_| firewall::load_without_mesh(paths))
}

/// Whether the command asks the other nodes, or passes on what this node knows of them.
fn needs_cluster(command: &Command) -> bool {
    match command {
        Command::Upgrade(args) => args.all || args.now,
        Command::Expel { .. } | Command::Remove(_) | Command::Invite { .. } | Command::Keys(_) => true,
        Command::Guest(_) | Command::Nodes { .. } | Command::Mesh(_) | Command::Alerts { .. } => true,
        _ => false,
    }
}

pub fn run(words: Vec<OsString>, build: &str) -> Result<(), Failure> {
    let usage_error =
        |mistake| arguments::usage_error(&Paths::new("/".into()), &arguments::command_name(&words), &mistake);
    let CommandLine { root, command } = match arguments::parse(words.clone()).map_err(usage_error)? {
        Invocation::Help(name) => CommandLine { root: None, command: Command::Help { command: Some(name) } },
        Invocation::Version => CommandLine { root: None, command: Command::Version },
        Invocation::Run(line) => line,
    };
    let host = &Host::new(&Paths::new(root.clone().unwrap_or_else(|| "/".into())));
    let paths = &host.paths;

    if needs_cluster(&command) {
        left::refuse(paths)?;
    }

    match command {
        Command::Init => {
            let result = behind_firewall(paths, root.is_some(), || init::init(host));
            start_failure::Step::Init.record(paths, result.as_ref().err());
            result
        }
        Command::Wg0 { remove_firewall: true, .. } => wg0::remove_firewall(paths),
        Command::Wg0 { down, userspace, .. } => {
            behind_firewall(paths, root.is_some(), || wg0::command(paths, down, userspace))
        }
        Command::Network { dhcp } => behind_firewall(paths, root.is_some(), || netconf::network(paths, dhcp)),
        Command::Config(args) => config::command(host, &args, root.is_some()),
        Command::Install { disk, erase } => install::install(paths, disk.as_slice(), erase),
        Command::Rollback => upgrade::rollback(host),
        Command::NewIdentity => new_identity::new_identity(host),
        Command::Reset(args) => reset::reset(host, &args),
        Command::Start => event_loop::start(paths),
        Command::K3s(args) if args.down => k3s::down(host),
        Command::K3s(args) if args.clear => k3s::clear(paths),
        Command::K3s(args) if args.free_ports => {
            k3s::free_gossip_ports(host);
            Ok(())
        }
        Command::K3s(args) if args.fetch => k3s::k3s_binary::fetch(paths, health::checks::run, nodes::k3s_versions),
        Command::K3s(args) if args.drain => k3s::drain(paths, host.config()?),
        Command::K3s(args) if args.uncordon => k3s::uncordon(paths, host.config()?),
        Command::K3s(args) if args.check => k3s::command(paths, host.config()?.clone(), true, args.json),
        Command::K3s(_) => {
            let result = host.config().and_then(|config| k3s::command(paths, config.clone(), false, false));
            start_failure::Step::K3s.record(paths, result.as_ref().err());
            result
        }
        Command::Leave(format) => leave::leave(host, format.json),
        Command::Info(format) => info::info(host, format.json),
        Command::Peers(format) => status::show(host, View::Peers, format.json),
        Command::Status { check: true, .. } => status::check(host),
        Command::Status { json, .. } => status::show(host, View::Status, json),
        Command::Mesh(args) if args.svg => status::mesh_svg(paths),
        Command::Mesh(_) => status::mesh_json(paths),
        Command::Nodes { watch: true, json } => nodes::watch(paths, json),
        Command::Nodes { watch: false, json } => nodes::show(paths, json),
        Command::Alerts { action, id } => alerts::command(host, action, id.as_deref()),
        Command::Backup(args) => backup::command(host, &args),
        Command::Restore(args) => restore::command(host, &args),
        Command::Metrics => metrics::print(host),
        Command::Support { file, all_logs } => support::write(host, file.as_deref(), all_logs),
        Command::Kubeconfig { mesh } => k3s::kubeconfig(paths, mesh),
        Command::Etcd(args) => match args.action {
            arguments::EtcdAction::Save => k3s::etcd::save(paths, args.file.as_deref()),
            arguments::EtcdAction::Verify => k3s::etcd::verify(paths, &args.file.unwrap_or_default()),
            arguments::EtcdAction::Restore => k3s::etcd::restore(paths, args.file.as_deref(), args.yes),
        },
        Command::Invite { env: true, ephemeral } => {
            invite::invite(paths, host.config()?, invite::Form::Variables, ephemeral)
        }
        Command::Invite { env: false, ephemeral } => {
            invite::invite(paths, host.config()?, invite::Form::Yaml, ephemeral)
        }
        Command::Join { addresses, json } => join::join(host, &addresses, json),
        Command::Keys(args) => run_keys(paths, &args),
        Command::Guest(args) => guest::command(paths, &args),
        Command::Remove(args) => remove::remove(host, &args),
        Command::Expel { reopen_despite_theft: true, .. } => expel::reopen(&host.paths),
        Command::Expel { name: Some(name), force, json, .. } => expel::expel(host, &name, force, json),
        Command::Expel { name: None, dry_run, force, yes, json, .. } => {
            let dry_run = dry_run || !(yes || expel::confirm_left(paths)?);
            expel::expel_left(host, dry_run, force, json)
        }
        Command::Upgrade(UpgradeArgs { confirm: Some(timeout), .. }) => upgrade::confirm(paths, timeout),
        Command::Upgrade(args) if args.now => {
            upgrade::channel::install_now(host, &args.without, args.only.as_deref(), args.yes)
        }
        Command::Upgrade(args) if args.channel => upgrade::channel::follow(host),
        Command::Upgrade(args) if args.all => {
            rollout::all(paths, &Vec::from_iter(args.file.into_iter().chain(args.more)), &args.without)
        }
        Command::Upgrade(args) => upgrade::upgrade(paths, &args.file.unwrap_or_default()),
        Command::Completions { shell } => print_text(&help::completions(CommandLine::command(), shell)),
        Command::Man => print_text(&manual::page()),
        Command::Help { command } => print_text(&arguments::help_page(&command.unwrap_or_default())),
        Command::Version => print_text(&format!("node-agent {} ({build})\n", env!("CARGO_PKG_VERSION"))),
    }
}

fn run_keys(paths: &Paths, args: &KeysArgs) -> Result<(), Failure> {
    let step = match args.action {
        KeysAction::List => return keys::list(paths, args.json),
        KeysAction::Rotate => return rotation::rotate(paths, &args.serf_agents, args.force, args.json),
        KeysAction::Install => Step::Install,
        KeysAction::Use => Step::Use,
        KeysAction::Remove => Step::Remove,
    };
    let origin = match args.file.as_deref() {
        Some(path) => Origin::File(path),
        None => Origin::Typed(args.key.as_deref().unwrap_or("-")),
    };
    keys::change(paths, step, origin, &args.serf_agents, args.force, args.json)
}
