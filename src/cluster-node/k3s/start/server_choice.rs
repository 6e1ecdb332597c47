//! Reads the facts for the [`Choice`] of a k3s server, performs its decision, and waits for the k3s of that server.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::AsFd;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};

use super::election::Election;
use super::founding::Founding;
use crate::plan::Plan;
use crate::split;
use k3s_policy::Role;
use k3s_policy::api;
use k3s_policy::configuration::API_PORT;
use k3s_policy::role::Start;
use k3s_policy::server_choice::{Choice, Decision, Stored, to_probe};
use network::report::Document;
use node::files::{self, Location};
use node::{Failure, Node, Paths, notify};

/// Timeout for a connection to k3s on a server. A running k3s accepts it sooner.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the k3s of the chosen server may take to start. Afterwards k3s is executed all the same, and logs why it
/// cannot join.
const SERVER_START_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between polls of the chosen server.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Decides whether k3s bootstraps a cluster, continues with its own, or joins a server. Waits for a server without a
/// time limit, and stores the chosen one.
pub(super) fn choose_start(paths: &Paths, plan: &Plan, has_data: bool) -> Result<Start, Failure> {
    let stored = match files::read(&paths.k3s_server()) {
        Ok(Some(text)) => text.trim().parse().map_or(Stored::Unusable, Stored::Server),
        Ok(None) => Stored::Missing,
        Err(_) => Stored::Unusable,
    };
    // A server with data forgets a stored server that was expelled. The last server of a cluster that has shrunk has no
    // other one to join, and goes on with its own data.
    let is_obsolete = has_data && stored.server().is_some_and(|server| is_expelled(paths, plan, server));
    let stored = if is_obsolete { Stored::Unusable } else { stored };

    let expect = plan.config.discovery.expect;
    let silent = silent_servers(paths);
    let mut choice = Choice { role: plan.role, bootstrap: plan.bootstrap, expect, has_data, stored, silent };
    let mut election = match (choice.election_size(), &plan.own) {
        (Some(size), Some((id, _))) => Some(Election::new(paths, id, &plan.name, size)?),
        _ => None,
    };
    let mut founding = if plan.bootstrap { Founding::new(paths, plan) } else { None };
    let mut watch = None;

    loop {
        let document = Document::read(paths).ok().flatten();
        let mut shown = document.as_ref().map(shown_servers).unwrap_or_default();
        let mut accepting: Vec<_> = to_probe(&shown).into_iter().filter(|server| accepts(*server)).collect();

        let living = Vec::from_iter(shown.iter().filter(|(_, is_alive)| *is_alive).map(|(server, _)| *server));
        // `to_probe` leaves out a single living server, so that one is probed here.
        let is_up = |server| accepting.contains(&server) || (living.len() == 1 && accepts(server));
        let foreign = split::foreign_servers(paths, &living, is_up);
        for other in foreign {
            warn!("not joining {other}, a server of another Kubernetes cluster; see 'node-agent status' there");
            shown.retain(|(server, _)| *server != other);
            accepting.retain(|server| *server != other);
            if choice.stored == Stored::Server(other) {
                choice.stored = Stored::Unusable;
            }
        }

        let pause = match (choice.decide(&shown, &accepting), &mut election) {
            (Decision::Join(server), _) => {
                store(paths, server, stored.server());
                clear_silent(paths);
                return Ok(Start::Join(server));
            }
            (Decision::JoinSilent(server), _) => {
                store_silent(paths, server, stored.server());
                return Ok(Start::Join(server));
            }
            (Decision::Begin, _) => {
                let Some(founding) = &mut founding else { return Ok(Start::ClusterInit) };
                if !founding.must_wait(document.as_ref()) {
                    return Ok(Start::ClusterInit);
                }
                Some(POLL_INTERVAL)
            }
            (Decision::Elect, Some(election)) => match election.turn(document.as_ref())? {
                Ok(()) => return Ok(Start::ClusterInit),
                Err(pause) => pause,
            },
            (Decision::Elect, None) | (Decision::Wait, _) => None,
        };

        match &watch {
            // The watch must exist before the next read of the file, so that no change is missed.
            None => {
                if election.is_none() && founding.is_none() {
                    info!(
                        "waiting for a server of k3s: no member of the gossip is one; the first has NODE_BOOTSTRAP=true, or the first few \
                         have NODE_EXPECT"
                    );
                    notify::status("waiting for a server of k3s in gossip");
                }
                watch = Some(watch_directory(&paths.peers_json()).map_err(|errno| {
                    Failure::internal(format!(
                        "unable to watch {}: {}; trying again",
                        paths.peers_json().display(),
                        errno.desc()
                    ))
                })?);
            }
            Some(watch) => wait_for_change(watch, pause),
        }
    }
}

/// Whether `server` is the address of an expelled node, while this node is a member.
fn is_expelled(paths: &Paths, plan: &Plan, server: Ipv4Addr) -> bool {
    let Ok(node) = Node::with_config(paths, &plan.config) else { return false };
    let is_member = node.expelled.of(node.identity.node_id()).is_none();
    is_member && node.expelled.iter().any(|it| mesh::address::address(&it.node_id, node.subnet, 0) == server)
}

/// Waits until k3s on `server` serves the cluster's CA certificates. A new server that joins earlier exits at once. An
/// agent needs no wait, since it retries by itself.
pub(super) fn wait_for(server: Ipv4Addr) {
    let until = Instant::now() + SERVER_START_TIMEOUT;
    let mut logged = false;
    while Instant::now() < until {
        // `Error::Other` ends the wait, too: another program may have the port, and the joining k3s reports that.
        if matches!(split::request(server), Ok(_) | Err(api::Error::Other(_))) {
            return;
        }
        if !logged {
            info!("waiting until k3s on {server} has started");
            notify::status(&format!("waiting until k3s on {server} has started"));
            logged = true;
        }
        sleep(POLL_INTERVAL);
    }
}

/// Waits until a file in the directory has been written, or until `pause` has passed.
fn wait_for_change(watch: &Inotify, pause: Option<Duration>) {
    let limit = pause.and_then(poll_timeout).unwrap_or(PollTimeout::NONE);
    if poll(&mut [PollFd::new(watch.as_fd(), PollFlags::POLLIN)], limit).is_ok_and(|ready| ready > 0) {
        drop(watch.read_events());
    }
}

/// `None` if `pause` is too long for `poll`.
fn poll_timeout(pause: Duration) -> Option<PollTimeout> {
    // Rounded up: waking a millisecond early would cause an additional read.
    let millis = i32::try_from(pause.as_millis() + 1).ok()?;
    PollTimeout::try_from(millis).ok()
}

/// Watches the directory of `file`, which it creates if needed.
fn watch_directory(file: &Path) -> nix::Result<Inotify> {
    files::create_parent(file, Location::Run)
        .map_err(|error| nix::errno::Errno::from_raw(error.raw_os_error().unwrap_or(libc::EIO)))?;
    let watch = Inotify::init(InitFlags::IN_CLOEXEC)?;
    let directory = file.parent().unwrap_or(Path::new("/"));
    watch.add_watch(directory, AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_CLOSE_WRITE)?;
    Ok(watch)
}

/// The k3s servers among the verified members, each with whether it is alive.
fn shown_servers(document: &Document) -> Vec<(Ipv4Addr, bool)> {
    let servers =
        document.peers.iter().filter(|peer| peer.verified && peer.k3s.as_deref() == Some(Role::Server.word()));
    servers.filter_map(|peer| Some((peer.address?, peer.status == "alive"))).collect()
}

/// Whether k3s on `server` accepts a connection.
pub(crate) fn accepts(server: Ipv4Addr) -> bool {
    TcpStream::connect_timeout(&(server, API_PORT).into(), CONNECT_TIMEOUT).is_ok()
}

/// Reads the list of servers that did not answer but were joined nevertheless.
fn silent_servers(paths: &Paths) -> Vec<Ipv4Addr> {
    let text = files::read(&paths.k3s_silent()).ok().flatten();
    text.map(|text| text.lines().filter_map(|line| line.parse().ok()).collect()).unwrap_or_default()
}

/// Deletes the list of servers that did not answer.
fn clear_silent(paths: &Paths) {
    let path = paths.k3s_silent();
    if let Err(error) = files::ignore_missing(fs::remove_file(&path)) {
        warn!("unable to remove {}: {error}; check that file system", path.display());
    }
}

/// Stores a server that did not answer, and adds it to the list of such servers.
fn store_silent(paths: &Paths, server: Ipv4Addr, stored: Option<Ipv4Addr>) {
    let is_stored = store(paths, server, stored);
    warn!(
        "gossip does not show the server of k3s at {server} alive, which this node joins all the same; if it is gone for \
         good, remove {} and run 'initctl restart k3s'",
        paths.k3s_server().display()
    );
    let path = paths.k3s_silent();
    let mut known = silent_servers(paths);
    // If the server could not be stored, it is not listed: the missing file would look as if the operator had deleted
    // it, which declares the listed servers gone.
    if !is_stored || known.contains(&server) {
        return;
    }

    known.push(server);
    let text: String = known.iter().map(|address| format!("{address}\n")).collect();
    if let Err(error) = files::replace(&path, &text, false, Location::Run) {
        warn!("unable to write {}: {error}; the next start of k3s tries again", path.display());
    }
}

/// Stores `server` as the one to join, unless it equals `stored`. Returns whether the file is up to date.
fn store(paths: &Paths, server: Ipv4Addr, stored: Option<Ipv4Addr>) -> bool {
    if stored == Some(server) {
        return true;
    }
    let path = paths.k3s_server();
    if let Err(error) = files::replace(&path, &format!("{server}\n"), false, Location::State) {
        warn!("unable to store the k3s server in {}: {error}; the next boot asks gossip", path.display());
        return false;
    }
    true
}
