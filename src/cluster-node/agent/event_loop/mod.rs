//! `node-agent start`: the main loop. Waits for gossip, for changes of the interface or of files, for the deadline or
//! for a signal, passes the event to the [`Reconciler`], and performs its actions. The decisions are all in the
//! reconciler.

mod actions;
mod agent;
mod interface;
mod outputs;
mod path_io;
pub(crate) mod report;

use std::fs::File;
use std::ops::ControlFlow;
use std::time::Duration;

use log::{info, warn};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{diagnostics, gossip_client, membership, own_record, removal, upgrade};
use agent::{Agent, End};
use cluster::membership::Setup;
use cluster::reconciler::Event;
use findings::advice::Supervisor;
use network::report::Document;
use network::wg::{self, Changes, Settings};
use node::files::watch::FileWatch;
use node::files::{Location, create_parent, writer};
use node::state::{boots, left, stored};
use node::{Failure, Node, Paths, clock, lock, runtime, supervisor};

/// How long to wait for the agent's lock. A child of a killed agent holds the lock until its exec.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// Under systemd, the agent reports readiness after this time at the latest, because systemd holds up the boot and
/// `systemctl start` until then. The agent is started when gossip and the interface are up or have failed, so a longer
/// wait would not help.
const SYSTEMD_READY_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until SIGTERM or SIGINT.
pub fn start(paths: &Paths) -> Result<(), Failure> {
    let _lock = lock_out_others(paths)?;
    let node = own_record::load_for_start(paths)?;
    if paths.supervisor() == Supervisor::Systemd {
        replace_former_interface(paths, &node);
    }

    left::end_if_ignored(paths);
    boots::start(paths);
    let ended = serve(paths, node);
    outputs::store_failed_jobs(paths);
    writer::flush();
    boots::stop(paths);
    ended
}

/// Takes the lock that allows only one agent. Fails only if another agent holds it: a broken `/run` must not keep the
/// node down.
fn lock_out_others(paths: &Paths) -> Result<Option<File>, Failure> {
    let path = paths.agent_lock();
    let opened = create_parent(&path, Location::Run).and_then(|()| lock::open_private(&path));
    let Ok(file) = opened else { return Ok(None) };

    if matches!(lock::take_within(&file, LOCK_TIMEOUT), Ok(false)) {
        let restart = paths.supervisor().restart_command();
        return Err(Failure::failed(format!(
            "unable to start: node-agent runs already (nothing was changed); to restart this node, run '{restart}'"
        )));
    }
    Ok(Some(file))
}

/// Restarts the unit wg0 where that is needed. A restart of the node's service leaves that unit running, so that an
/// upgrade keeps the tunnels.
///
/// If the interface's name or the node's identity has changed, this first deletes the former interface. A new address
/// also needs the restart, because only that unit checks a subnet against the host's networks. The main loop applies
/// all other settings itself.
fn replace_former_interface(paths: &Paths, node: &Node) {
    let Ok(Some(Document { own: last, .. })) = Document::read(paths) else { return };
    let has_deleted_interface = wg::down_former(&Settings::of(node), &last.interface, &last.node_id);
    let has_other_address = last.address != node.address || last.ula != node.ula();
    if (has_deleted_interface || has_other_address)
        && let Err(cause) = supervisor::restart("wg0")
    {
        warn!("unable to replace {}: {cause}; run 'initctl restart wg0'", last.interface);
    }
}

fn serve(paths: &Paths, mut node: Node) -> Result<(), Failure> {
    let runtime = runtime()?;
    runtime.spawn(k3s::watch(paths.clone(), health::checks::run));
    let _virtual_ip = k3s::virtual_ip::Task::spawn(paths, &node)?;
    runtime.spawn(k3s::unblock_ports(paths.clone(), network::firewall::host(paths, &node)));
    runtime.spawn(upgrade::task::run(paths.clone()));
    runtime.spawn(crate::backup::task::run(paths.clone()));
    crate::copies::task::spawn(&runtime, paths, &node);
    runtime.spawn(node::state::config_store::keep_each_change(paths.clone()));
    if node.config.is_k3s_enabled() {
        runtime.spawn(crate::backup::host_paths::watch(paths.clone()));
    }
    runtime.spawn(k3s::keep_contact(paths.clone()));
    runtime.spawn(k3s::inspector(paths.clone()));
    runtime.spawn(k3s::steward(paths.clone()));
    runtime.spawn(k3s::replicate_addons(paths.clone()));
    runtime.spawn(crate::thefts::run(paths.clone()));
    runtime.spawn(removal::remover::run(paths.clone()));

    let ended = loop {
        let setup = membership::setup(paths, &node)?;
        let relocated = match runtime.block_on(run(paths, &mut node, setup)) {
            Ok(End::Signal) => break Ok(()),
            Ok(End::Move(moved)) => own_record::relocate(paths, &mut node, *moved),
            Ok(End::SubnetFull) => {
                Err(own_record::relocation_failure(paths, &format!("no address of {} is free", node.subnet)))
            }
            Err(error) => Err(Failure::internal(format!("unable to start: {error}; trying again"))),
        };
        if let Err(failure) = relocated {
            break Err(failure);
        }
    };

    // A join that still waits for an answer must not delay the exit.
    runtime.shutdown_background();
    ended
}

/// Runs one reconciler, until a signal arrives or this node loses its mesh address.
async fn run(paths: &Paths, node: &mut Node, setup: Setup) -> std::io::Result<End> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // The capacity of one gives backpressure: memberships are not read faster than the loop handles them.
    let (sender, mut events) = mpsc::channel(1);
    let interface = node.config.networking.interface.clone();
    let mut watched = vec![paths.keyring(), paths.expelled(), paths.k3s_tag(), paths.k3s_restore(), paths.k3s_etcd()];
    watched.extend(left::marks(paths));
    let mut files = FileWatch::new(&watched);
    let mut clock_steps = FileWatch::new(&[paths.clock_json()]);

    let _firewall = network::firewall::Watcher::spawn(paths, node);
    let mut agent = Agent::new(paths, node, &interface, setup, sender);
    let mut follower =
        tokio::spawn(gossip_client::follow(agent.own(), agent.detours.subscribe(), agent.events.clone()));
    tokio::spawn(upgrade::rollout_requests::serve(paths.clone(), agent.own()));
    let mut reasons = agent.reasons.subscribe();
    tokio::spawn(diagnostics::follow(agent.own(), agent.node.identity.node_id().clone(), agent.reasons.clone()));

    agent.handle(Event::Sightings(stored::LAST_SEEN.intact(paths).unwrap_or_default()));
    agent.watch_interface();
    let is_under_systemd = paths.supervisor() == Supervisor::Systemd;
    let ready_deadline = Instant::now() + SYSTEMD_READY_TIMEOUT;
    let mut most_members = 0;
    loop {
        // The signals are also awaited during the actions, so that a device that hangs does not delay the exit.
        tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            flow = agent.perform_actions() => if let ControlFlow::Break(end) = flow {
                return Ok(end);
            },
        }

        // When the number of members has halved, as after a burst of ephemeral nodes, free memory is returned to the
        // kernel. malloc would otherwise keep it.
        if let Some(members) = agent.reconciler.members() {
            let count = members.len();
            most_members = most_members.max(count);
            if count < most_members / 2 {
                most_members = count;
                sys::memory::trim();
            }
        }

        let time_left = agent.deadline().since(clock::clocks().boot());
        let event = tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            Some(event) = events.recv() => event,
            _ = &mut follower => return Err(std::io::Error::other("the task that follows gossip ended")),
            subscribed = Changes::next_or_pending(&mut agent.changes) => {
                if !subscribed {
                    agent.watch_interface();
                }
                Event::LinkChanged
            }
            () = files.changed() => Event::FilesChanged,
            // After a step of the clock the times of the device's handshakes are wrong.
            () = clock_steps.changed() => Event::LinkChanged,
            () = agent.guests.changed() => Event::LinkChanged,
            (key, endpoint) = agent.link.answered() => Event::ProbeAnswered(key, endpoint),
            event = agent.path_io.next_event(agent.reconciler.path_deadline()) => event,
            Ok(()) = reasons.changed() => Event::Wake,
            () = agent.path_mtu.changed() => Event::Wake,
            () = agent.advertised_name.changed() => {
                agent.advertised_name.apply(paths, &mut agent.node.config);
                Event::LinkChanged
            }
            () = sleep_until(ready_deadline), if is_under_systemd && !agent.outputs.ready => {
                agent.report_ready_anyway();
                Event::Wake
            }
            () = sleep(time_left) => Event::Wake,
        };
        agent.handle(event);
    }

    agent.clock.store_at_exit();
    if !agent.reconciler.sightings().is_empty() {
        agent.store_sightings();
    }
    info!("ending; the tunnels stay as they are");
    Ok(End::Signal)
}
