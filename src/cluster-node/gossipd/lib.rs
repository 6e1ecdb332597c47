//! The program `gossipd`, a replacement for `serf agent` with the same options and configuration files.
//!
//! [`gossip::node`] makes all decisions of the protocol, and this crate does its I/O. [`run`] parses the settings,
//! opens the sockets and files, and starts `event_loop`. That loop passes packets, connections, signals and timeouts to
//! the node, and `actions` performs what the node returns. Name lookups (`resolver`), writes (`saver`) and scripts
//! (`event_handlers`) run outside the loop, because a delayed ack would make other nodes suspect this one.
#![forbid(unsafe_code)]

mod actions;
mod address;
mod event_handlers;
mod event_loop;
mod files;
mod kernel_rng;
mod logger;
mod manual;
mod options;
mod resolver;
mod saver;
mod settings;
mod signals;
mod sockets;

use std::ffi::OsString;
use std::io::{self, Write};
use std::net::{SocketAddr, UdpSocket};
use std::process::ExitCode;

use zeroize::Zeroizing;

use address::LookupError;
use base::Context;
use base::logging::reason;
use event_handlers::{LocalNode, Script, Scripts};
use event_loop::{EventLoop, LeaveOn, Reloaded, Resources};
use files::Snapshot;
use gossip::Name;
use gossip::node::{self, Event, Node, NodeConfig};
use gossip::rpc::{Level, Secret};
use gossip::serf::{Config, SnapshotState};
use gossip::wire::crypt::{Key, Keyring};
use gossip::wire::message::Addr;
use gossip::wire::tags::Tags;
use kernel_rng::KernelRng;
use logger::Logger;
use options::{Invocation, OptionsError};
use resolver::Resolver;
use saver::{Files, Saver};
use settings::Settings;
use signals::Signals;
use sockets::RpcListener;
use sys::socket::sd_notify;
use sys::{clock, seccomp};

/// A startup error and its exit status.
struct Failure {
    code: u8,
    text: String,
}

/// An error in the command line.
fn usage_error(text: String) -> Failure {
    Failure { code: 64, text }
}

/// An error in the configuration: a retry would not help.
fn config_error(text: impl Into<String>) -> Failure {
    Failure { code: 78, text: text.into() }
}

/// A system error: a retry may help.
fn system_error(text: String) -> Failure {
    Failure { code: 1, text }
}

/// Runs `gossipd` with these arguments, without the program's name, until a signal stops it or the node has left the
/// cluster.
///
/// The exit status is 0 after a leave, 1 after a signal without a leave or after an error of the system, 64 for a wrong
/// command line, and 78 for a wrong configuration.
pub fn run(arguments: impl Iterator<Item = OsString>, build: &str) -> ExitCode {
    seccomp::force_clone_fallback();
    clock::load_time_zone();

    let arguments: Vec<_> = arguments.collect();
    let started = match options::parse(arguments.iter().cloned()) {
        Ok(Invocation::Print(text)) => {
            options::print(&text);
            return ExitCode::SUCCESS;
        }
        Ok(Invocation::Version) => {
            options::print(&manual::version(build));
            return ExitCode::SUCCESS;
        }
        Ok(Invocation::Run(settings)) => start(*settings, arguments),
        Err(OptionsError::Usage(text)) => {
            Err(usage_error(format!("unable to start: {text}; 'gossipd --help' shows the options")))
        }
        Err(OptionsError::Config(text)) => Err(config_error(format!("unable to start: {text}; correct it"))),
    };

    match started {
        Ok(mut event_loop) => event_loop.run(),
        Err(Failure { code, text }) => {
            drop(writeln!(io::stderr(), "gossipd: error: {text}"));
            ExitCode::from(code)
        }
    }
}

/// Opens the sockets and files, and creates the node and its event loop.
fn start(settings: Settings, arguments: Vec<OsString>) -> Result<EventLoop, Failure> {
    let mut logger = Logger::new(settings.log_level);
    for what in &settings.warnings {
        logger.write(Level::Warn, &format!("agent: {what}"));
    }

    // The signal handlers are installed first, so that no signal interrupts a later step halfway.
    let signals =
        Signals::catch().map_err(|error| system_error(format!("unable to catch signals: {}", reason(&error))))?;

    let (bind, advertise) = addresses(&settings)?;
    let unable = |what: &str, error: &io::Error| system_error(format!("unable to listen on {what}: {}", reason(error)));
    let (udp, tcp) = sockets::gossip(bind).map_err(|error| unable(&format!("{bind}, UDP and TCP"), &error))?;
    let bound = udp.local_addr().map_err(|error| unable(&bind.to_string(), &error))?;
    let advertised = address::advertised(bound, advertise).ok_or_else(|| {
        system_error("unable to find an address of this host: it has none; give one with -advertise".to_owned())
    })?;

    let mut clients = Vec::new();
    if !settings.rpc_addr.is_empty() {
        let address = option_address("-rpc-addr", &settings.rpc_addr, 7373)?;
        clients.push(RpcListener::tcp(address).map_err(|error| unable(&format!("{address} for the RPC"), &error))?);
    }
    if let Some(path) = &settings.rpc_socket {
        clients.push(RpcListener::unix(path).map_err(|error| unable(&path.display().to_string(), &error))?);
    }

    let keyring = keyring(&settings).map_err(config_error)?;
    let searches_lan = settings.retry_join.iter().any(|target| node::discovery_port(target).is_some());
    if searches_lan && keyring.is_none() {
        return Err(config_error(
            "unable to look for nodes on the networks of this host: without a key strangers would join; give one with -encrypt or \
             -keyring-file, or name nodes with -retry-join"
                .to_owned(),
        ));
    }
    let broadcast = if searches_lan { broadcast(&udp, &mut logger) } else { None };

    let tags = tags(&settings).map_err(config_error)?;
    let scripts = scripts(&settings).map_err(config_error)?;
    let (snapshot, past) = match &settings.snapshot {
        Some(path) => {
            let (snapshot, text) = Snapshot::open(path)
                .map_err(|error| system_error(format!("unable to open {}: {}", path.display(), reason(&error))))?;
            (Some(snapshot), SnapshotState::read(&text, settings.serf.rejoin))
        }
        None => (None, SnapshotState::default()),
    };

    let name = node_name(&settings)?;
    let own = LocalNode { name: Name::from(name.as_str()), tags };
    let config = node_config(&settings, &own, bound.port(), advertised, keyring, &scripts);
    let mut rng = KernelRng::new();
    let mut node = Node::new(config, past, event_loop::now(), &mut rng)
        .map_err(|refusal| config_error(format!("unable to start: {refusal}")))?;
    let resolver = Resolver::new().map_err(|error| system_error(format!("unable to start: {}", reason(&error))))?;

    let files = Files { keyring: settings.keyring_file.clone(), tags: settings.tags_file.clone(), snapshot };
    let saver = Saver::new(files).map_err(|error| system_error(format!("unable to start: {}", reason(&error))))?;

    let mut lines = vec![
        logger.write(Level::Info, "agent: Serf agent starting"),
        logger.write(Level::Info, &format!("agent: {name} {advertised}, RPC {}", settings.rpc_addr)),
    ];
    if let Err(error) = sd_notify::notify(&format!("READY=1\nSTATUS=member {name} at {advertised}")) {
        lines.push(logger.write(Level::Warn, &format!("agent: unable to notify the supervisor: {}", reason(&error))));
    }
    for line in lines {
        node.handle(event_loop::now(), Event::Logged(line), &mut rng);
    }

    let mut running = Scripts::default();
    running.set(scripts);
    let has_tags_file = settings.tags_file.is_some();
    let leaves = leaves(&settings);
    Ok(EventLoop::new(Resources {
        node,
        rng,
        logger,
        scripts: running,
        own,
        udp,
        broadcast,
        tcp,
        clients,
        signals,
        resolver,
        saver,
        has_tags_file,
        leaves,
        reload: Box::new(move || reloaded(&arguments, has_tags_file)),
    }))
}

/// The configured name of this node, or else the host name.
fn node_name(settings: &Settings) -> Result<String, Failure> {
    let name = if settings.node.is_empty() {
        let host_name = nix::unistd::gethostname().map_err(|errno| {
            system_error(format!("unable to read the name of this host: {errno}; give one with -node"))
        })?;
        host_name.to_string_lossy().into_owned()
    } else {
        settings.node.clone()
    };

    if settings.name_validation && !Name::from(name.as_str()).is_host_name() {
        return Err(config_error(format!(
            "unable to start: the name {name} has other characters than letters, digits, '-' and '.', or more than \
             128; give another one with -node"
        )));
    }
    Ok(name)
}

fn leaves(settings: &Settings) -> LeaveOn {
    LeaveOn { interrupt: !settings.skip_leave_on_interrupt, terminate: settings.leave_on_terminate }
}

/// Parses the address in an option, or looks up its host.
fn option_address(flag: &str, text: &str, port: u16) -> Result<SocketAddr, Failure> {
    address::find(text, port).map_err(|unknown| match unknown {
        LookupError::Form => config_error(format!("{flag}: {text} is not an address")),
        LookupError::Host(cause) => system_error(format!("{flag}: unable to look up {text}: {cause}")),
    })
}

/// The address to bind, and the configured address to advertise.
fn addresses(settings: &Settings) -> Result<(SocketAddr, Option<SocketAddr>), Failure> {
    let mut bind = option_address("-bind", &settings.bind, address::DEFAULT_PORT)?;
    if let Some(interface) = &settings.interface {
        let all = address::of_interface(interface);
        let first = *all
            .first()
            .ok_or_else(|| config_error(format!("-iface: {interface} is not a link, or has no address")))?;
        if bind.ip().is_unspecified() {
            bind.set_ip(first);
        } else if !all.contains(&bind.ip()) {
            let text = format!("-iface: {interface} has the address {first}, and -bind says {}", bind.ip());
            return Err(config_error(text));
        }
    }
    let advertise = settings
        .advertise
        .as_ref()
        .map(|text| option_address("-advertise", text, address::DEFAULT_PORT))
        .transpose()?;
    Ok((bind, advertise))
}

/// Opens a socket for datagrams to the network's broadcast address. `None` if `udp` is bound to all addresses: then it
/// receives them.
fn broadcast(udp: &UdpSocket, logger: &mut Logger) -> Option<UdpSocket> {
    let bound = udp.local_addr().ok().filter(|bound| !bound.ip().is_unspecified())?;
    let mut all = address::networks(udp).first()?.all;
    all.set_port(bound.port());

    match sockets::broadcast(all) {
        Ok(socket) => Some(socket),
        Err(error) => {
            let line = format!("agent: unable to receive the searches of other nodes at {all}: {}", reason(&error));
            logger.write(Level::Warn, &line);
            None
        }
    }
}

/// Reads the keys from the keyring file or from `-encrypt`. `None` without encryption.
fn keyring(settings: &Settings) -> base::Result<Option<Keyring>> {
    let texts = match &settings.keyring_file {
        Some(_) if !settings.encrypt.is_empty() => {
            return Err("Encryption key not allowed while using a keyring; give -encrypt or -keyring-file".into());
        }
        Some(path) => {
            let read =
                files::read(path).map_err(|error| format!("unable to read {}: {}", path.display(), reason(&error)))?;
            let text = read.ok_or_else(|| format!("unable to read {}: there is no such file", path.display()))?;
            files::keys(&text).context(path.display())?
        }
        None if settings.encrypt.is_empty() => return Ok(None),
        None => vec![Zeroizing::new(settings.encrypt.to_string())],
    };

    let (primary, others) = texts.split_first().ok_or("Keyring file contains no keys")?;
    let decode = |text: &str| Key::from_base64(text).context("Invalid encryption key");
    let mut ring = Keyring::new(decode(primary.as_str())?).map_err(base::Error::new)?;
    for text in others {
        ring.install(decode(text.as_str())?).map_err(base::Error::new)?;
    }
    Ok(Some(ring))
}

/// Reads this node's tags from the settings or the tags file.
fn tags(settings: &Settings) -> base::Result<Tags> {
    let mut tags = settings.tags.clone();
    if let Some(path) = &settings.tags_file {
        if !tags.is_empty() {
            return Err("Tags config not allowed while using tag files; give -tag or -tags-file".into());
        }
        let read =
            files::read(path).map_err(|error| format!("unable to read {}: {}", path.display(), reason(&error)))?;
        if let Some(text) = read {
            tags = files::tags(&text).context(path.display())?;
        }
    }
    Ok(tags.iter().map(|(tag, value)| (Name::from(tag.as_str()), Name::from(value.as_str()))).collect())
}

fn scripts(settings: &Settings) -> base::Result<Vec<Script>> {
    let read = |text: &String| Script::read(text).context("-event-handler");
    settings.event_handlers.iter().map(read).collect()
}

/// Builds the configuration of the node.
fn node_config(
    settings: &Settings,
    own: &LocalNode,
    port: u16,
    advertised: SocketAddr,
    keyring: Option<Keyring>,
    scripts: &[Script],
) -> NodeConfig {
    let profile = settings.profile;
    let serf = Config {
        name: own.name.clone(),
        addr: Addr::from(advertised.ip()),
        port: advertised.port(),
        tags: own.tags.clone(),
        encrypted: keyring.is_some(),
        gossip_interval: profile.gossip_interval,
        retransmit: profile.retransmit_multiplier,
        snapshot: settings.snapshot.is_some(),
        ..settings.serf.clone()
    };

    let handler = |script: &Script| (Name::from(script.events.as_str()), Name::from(script.command.as_str()));
    NodeConfig {
        serf,
        profile,
        keyring,
        compress: settings.compression,
        secret: Secret::new(Zeroizing::new(settings.rpc_auth.as_bytes().to_vec())),
        join: settings.join.clone(),
        seeds: settings.retry_join.clone(),
        keep_joining: settings.keep_joining,
        port,
        validate_names: settings.name_validation,
        retry_interval: settings.retry_interval,
        retry_max: settings.retry_max,
        replay: settings.replay,
        broadcast_timeout: settings.serf.broadcast_timeout,
        runtime: runtime(),
        event_handlers: scripts.iter().map(handler).collect(),
    }
}

/// The section `runtime` of `serf info`, with Go's names.
fn runtime() -> Vec<(&'static str, String)> {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    vec![
        ("os", std::env::consts::OS.to_owned()),
        ("arch", arch.to_owned()),
        ("version", format!("gossipd {}", env!("CARGO_PKG_VERSION"))),
        ("max_procs", "1".to_owned()),
        ("goroutines", "1".to_owned()),
        ("cpu_count", cpus.to_string()),
    ]
}

/// Parses the arguments and files again for a reload. With a tags file, the tags stay unchanged.
fn reloaded(arguments: &[OsString], has_tags_file: bool) -> base::Result<Reloaded> {
    let settings = match options::parse(arguments.iter().cloned()) {
        Ok(Invocation::Run(settings)) => settings,
        Ok(Invocation::Print(_) | Invocation::Version) => return Err("there is nothing to run".into()),
        Err(OptionsError::Usage(cause) | OptionsError::Config(cause)) => return Err(cause.into()),
    };
    let tags = if has_tags_file { None } else { Some(tags(&settings)?) };
    Ok(Reloaded { level: settings.log_level, leaves: leaves(&settings), tags, scripts: scripts(&settings)? })
}
