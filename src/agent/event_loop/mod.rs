//! `node-agent start`: the main loop. Waits for gossip, for changes of the interface or of files, for the deadline or
//! for a signal, passes the event to the [`Reconciler`], and performs its actions. The decisions are all in the
//! reconciler.

mod interface;
mod outputs;
mod path_io;

use std::net::IpAddr;
use std::ops::ControlFlow;
use std::time::Duration;

use log::{Level, info, log, warn};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::diagnostics::{self, Reasons};
use crate::membership::{self, Performer};
use crate::summary::responder;
use crate::{gossip_client, own_record, upgrade};
use cluster::membership::Setup;
use cluster::reconciler::{Action, Event, Host, OwnRecord};
use cluster::{Reconciler, membership as machine};
use interface::Interface;
use mesh::record::Tags;
use node::file_watch::FileWatch;
use node::firewall::GuestTable;
use node::probe::udp_server::UdpServer;
use node::probe::{path_mtu, peer_clocks};
use node::state::{advertised_name, expelled, host_address, keyring, seeds, serf_config};
use node::wg::{self, Changes, Mode, Settings};
use node::{Failure, Node, Paths, clock, runtime, underlay};
use outputs::Outputs;
use path_io::PathIo;

/// Timeout for an action on the device. A userspace device does not answer if its process is stopped or hangs.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until SIGTERM or SIGINT.
pub fn start(paths: &Paths) -> Result<(), Failure> {
    let mut node = own_record::load_for_start(paths)?;
    let runtime = runtime()?;
    runtime.spawn(k3s::watch(paths.clone()));
    let ended = loop {
        let setup = membership::setup(paths, &node)?;
        let moved = match runtime.block_on(run(paths, &mut node, setup)) {
            Ok(End::Signal) => break Ok(()),
            Ok(End::Move(moved)) => own_record::relocate(paths, &mut node, *moved),
            Ok(End::SubnetFull) => {
                Err(own_record::relocation_failure(paths, &format!("no address of {} is free", node.subnet)))
            }
            Err(error) => Err(Failure::internal(format!("unable to start: {error}; trying again"))),
        };
        if moved.is_err() {
            break moved;
        }
    };
    // A join that still waits for an answer must not delay the exit.
    runtime.shutdown_background();
    ended
}

/// Why the loop of one reconciler has ended.
enum End {
    Signal,
    /// This node continues at the mesh address of this record.
    Move(Box<OwnRecord>),
    SubnetFull,
}

/// Runs one reconciler, until a signal arrives or this node loses its mesh address.
async fn run(paths: &Paths, node: &mut Node, setup: Setup) -> std::io::Result<End> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // The capacity of one gives backpressure: memberships are not read faster than the loop handles them.
    let (sender, mut events) = mpsc::channel(1);
    let interface = node.config.networking.interface.clone();
    let mut files =
        FileWatch::new(&[paths.keyring(), paths.expelled(), paths.k3s_tag(), paths.k3s_restore(), paths.k3s_etcd()]);
    let mut clock_steps = FileWatch::new(&[paths.clock_json()]);
    let _firewall = node::firewall::Watcher::spawn(paths, node);
    let mut agent = Agent::new(paths, node, &interface, setup, sender);
    let mut follower =
        tokio::spawn(gossip_client::follow(agent.own(), agent.detours.subscribe(), agent.events.clone()));
    tokio::spawn(upgrade::serve(paths.clone(), agent.own()));
    let mut reasons = agent.reasons.subscribe();
    tokio::spawn(diagnostics::follow(agent.own(), agent.reasons.clone()));
    agent.listen();
    loop {
        // A device that hangs must not delay the exit.
        tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            flow = agent.drain() => if let ControlFlow::Break(end) = flow {
                return Ok(end);
            },
        }
        let left = Duration::from_millis(agent.reconciler.deadline().saturating_sub(clock::clocks().boot_ms));
        let event = tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            Some(event) = events.recv() => event,
            _ = &mut follower => return Err(std::io::Error::other("the task that follows gossip ended")),
            subscribed = Changes::next_or_pending(&mut agent.changes) => {
                if !subscribed {
                    agent.listen();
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
            () = sleep(left) => Event::Wake,
        };
        agent.handle(event);
    }
    agent.clock.store_at_exit();
    info!("ending; the tunnels stay as they are");
    Ok(End::Signal)
}

/// The reconciler, and the files, sockets and tasks with which its actions are performed.
struct Agent<'a> {
    reconciler: Reconciler,
    paths: &'a Paths,
    node: &'a mut Node,
    interface: &'a str,
    /// The channel on which tasks report to the reconciler.
    events: mpsc::Sender<Event>,
    /// The tags that gossip has to show for this node.
    tags: watch::Sender<Tags>,
    /// The address at which gossip has to show this node; `None` while the present one is right.
    advertise: watch::Sender<Option<IpAddr>>,
    /// The mesh addresses at which gossip has to reach members, by their names.
    detours: watch::Sender<Tags>,
    path_io: PathIo,
    membership: Performer,
    /// Gossip's reasons for not reaching other nodes.
    reasons: watch::Sender<Reasons>,
    keys: keyring::Reader,
    expelled: expelled::Reader,
    settings: Settings,
    link: Interface,
    guests: GuestTable,
    changes: Option<Changes>,
    /// Whether `k3s::follow_address` has run since this mesh address is on the link.
    k3s_follows: bool,
    clock: clock::TimeStore,
    time_requests: UdpServer,
    summary_requests: UdpServer,
    advertised_name: advertised_name::Follower,
    path_mtu: path_mtu::Prober,
    outputs: Outputs,
}

impl<'a> Agent<'a> {
    fn new(
        paths: &'a Paths,
        node: &'a mut Node,
        interface: &'a str,
        setup: Setup,
        events: mpsc::Sender<Event>,
    ) -> Agent<'a> {
        let reconciler = Reconciler::new(
            clock::clocks(),
            node.own(),
            own_record::k3s_tags(paths, node),
            own_record::discovery(node),
            setup,
        );
        let (tags, advertise) = (watch::Sender::new(reconciler.tags().clone()), watch::Sender::default());
        Agent {
            membership: Performer::start(paths, own(node, &tags, &advertise), events.clone()),
            tags,
            settings: Settings::of(node),
            advertised_name: advertised_name::Follower::start(&node.config),
            path_mtu: path_mtu::Prober::start(),
            reconciler,
            paths,
            node,
            interface,
            events,
            advertise,
            detours: watch::Sender::default(),
            path_io: PathIo::default(),
            reasons: watch::Sender::default(),
            keys: keyring::Reader::new(paths.keyring()),
            expelled: expelled::Reader::new(paths),
            link: Interface::default(),
            guests: GuestTable::default(),
            changes: None,
            k3s_follows: false,
            clock: clock::TimeStore::new(paths),
            time_requests: UdpServer::default(),
            summary_requests: UdpServer::default(),
            outputs: Outputs::default(),
        }
    }

    /// Passes an event to the reconciler.
    fn handle(&mut self, event: Event) {
        if matches!(event, Event::Membership(machine::Event::Command(..))) {
            // The command may follow a key operation that has just changed the keyring.
            self.read_keys();
        }
        self.reconciler.handle(clock::clocks(), event);
    }

    fn read_keys(&mut self) {
        let (keyring, expelled) = (self.keys.read(), self.expelled.read());
        self.handle(Event::Keys { keyring, expelled });
        if self.membership.was_reset() {
            self.handle(Event::Membership(machine::Event::Reset));
        }
    }

    /// Performs actions until the reconciler has none.
    async fn drain(&mut self) -> ControlFlow<End> {
        while let Some(action) = self.reconciler.next() {
            self.perform(action).await?;
        }
        ControlFlow::Continue(())
    }

    /// Performs one action, and passes its answer to the reconciler. An action that may take long spawns a task, which
    /// reports through `events`.
    async fn perform(&mut self, action: Action) -> ControlFlow<End> {
        match action {
            Action::Log(notice) => log!(if notice.is_warning() { Level::Warn } else { Level::Info }, "{notice}"),
            Action::ReadKeys => self.read_keys(),
            Action::Membership(action) => {
                if let Some(answer) = self.membership.perform(action) {
                    self.handle(Event::Membership(answer));
                }
            }
            Action::InspectHost => self.handle(Event::Host(self.inspect_host())),
            Action::ReadSeeds => self.handle(Event::Seeds(seeds::read(self.paths))),
            Action::StoreSeeds(addresses) => self.store_seeds(addresses),
            Action::ReadK3sTag => self.handle(Event::K3sTag(own_record::k3s_tags(self.paths, &self.node))),
            Action::StoreRecord(own) => {
                self.node.set_own(*own);
                own_record::announce(self.paths, self.node);
            }
            Action::Announce(tags) => drop(self.tags.send_replace(tags)),
            Action::Advertise(address) => self.advertise.send_modify(|shown| *shown = Some(address)),
            Action::WakePeers => self.link.moved(),
            Action::Move(moved) => return ControlFlow::Break(End::Move(moved)),
            Action::SubnetFull => return ControlFlow::Break(End::SubnetFull),
            Action::Join(targets) => drop(tokio::spawn(gossip_client::join(self.own(), targets, self.events.clone()))),
            Action::Seek(target) => {
                drop(tokio::spawn(gossip_client::probe_and_join(self.own(), target, self.events.clone())))
            }
            Action::FetchExpelled(name) => self.membership.fetch_expelled(name),
            Action::ReviveLink => {
                Interface::revive(&Settings::of(self.node), self.changes.as_ref().and_then(Changes::alias)).await;
            }
            Action::CheckDevice => {
                let checked = with_device_timeout(self.check_device()).await;
                self.handle_device(checked);
            }
            Action::ReadDevice => {
                let read = with_device_timeout(self.link.read(&self.settings, self.reconciler.last_observed())).await;
                self.handle_device(read.map(Event::DeviceRead));
            }
            Action::WriteDevice(operations) => {
                let written = with_device_timeout(self.link.write(&self.settings, &operations)).await;
                self.handle_device(written.map(|()| Event::DeviceWritten));
            }
            Action::Probe(probes) => self.link.probe(&self.settings, probes),
            Action::FilterGuests(filter) => {
                let loaded = self.guests.load(&self.settings, filter).await;
                self.handle(Event::GuestsFiltered(loaded));
            }
            Action::WriteGuests(operations) => {
                if let Err(error) = with_device_timeout(self.link.write(&self.settings, &operations)).await {
                    self.handle_device(Err(error));
                }
            }
            Action::SendPathMessage(to, message) => self.path_io.send(to, &message).await,
            Action::Forward => self.path_io.forward(self.paths, &self.settings).await,
            Action::Detour(detours) => {
                self.detours.send_replace(detours.into_iter().map(|(name, at)| (name, at.to_string())).collect());
            }
            Action::ResolveJoinTargets(targets) => {
                tokio::spawn(path_io::resolve(targets, self.node.config.discovery.bind_port, self.events.clone()));
            }
            Action::Report { device_failed, new_members } => {
                self.publish(device_failed, new_members).await;
                self.handle(Event::Reported);
            }
        }
        ControlFlow::Continue(())
    }

    fn own(&self) -> gossip_client::Own {
        own(self.node, &self.tags, &self.advertise)
    }

    /// Subscribes to changes of the WireGuard interface. On failure the loop only polls the interface.
    fn listen(&mut self) {
        self.changes = Changes::with_addresses_and_routes(self.interface)
            .inspect_err(|error| {
                warn!("unable to watch {}: {error}; polling every minute instead", self.interface);
            })
            .ok();
    }

    fn inspect_host(&self) -> Host {
        let Node { config, subnet, .. } = &*self.node;
        // The lookup of the routes opens sockets, and only a node that may roam needs its result.
        let members = self.reconciler.members().filter(|_| !host_address::has_fixed_address(config, *subnet));
        Host {
            addresses: underlay::own(),
            routed: members.and_then(|members| host_address::routed(config, *subnet, members)),
            named: config.discovery.advertised_name().and(config.discovery.advertised_address()),
            has_etcd: k3s::must_keep_address(self.paths, self.node),
        }
    }

    fn store_seeds(&mut self, addresses: Vec<String>) {
        match seeds::write(self.paths, &addresses) {
            Ok(()) => self.handle(Event::Seeds(addresses)),
            Err(error) => self.log_once(
                Level::Warn,
                format!(
                    "unable to store the addresses of the other nodes: {error}; after a restart only NODE_JOIN is asked"
                ),
            ),
        }
    }

    /// Repairs and reads the device. Then does the periodic work that requires an interface with this node's mesh
    /// address.
    async fn check_device(&mut self) -> Result<Event, wg::Error> {
        self.settings = Settings::of(self.node);
        if let (Some(changes), Some(below)) = (&mut self.changes, &self.settings.underlay) {
            changes.watch_underlay(below);
        }
        let (key, known) = (self.reconciler.local().record.key, self.reconciler.last_observed());
        let observed = self.link.check(&self.settings, key, known).await?;
        self.clock.store_if_due();
        peer_clocks::serve(&mut self.time_requests, self.paths, self.node.address, self.node.subnet).await;
        self.path_io.check(self.paths, &self.settings).await;
        responder::serve(&mut self.summary_requests, self.paths, self.node.address, self.node.subnet).await;
        self.check_overlap().await;
        if !std::mem::replace(&mut self.k3s_follows, true) {
            k3s::follow_address(self.paths, &self.node.config, &self.node.name, self.node.address);
        }
        Ok(Event::DeviceChecked { observed, userspace: self.link.mode() == Some(Mode::Userspace) })
    }

    /// Passes the result of an action on the device to the reconciler. An error closes the device.
    fn handle_device(&mut self, result: Result<Event, wg::Error>) {
        let event = result.unwrap_or_else(|error| {
            let (interface, absent) = (self.interface, matches!(error, wg::Error::Absent(_)));
            if absent {
                let text = format!("waiting for {interface}: there is no WireGuard link of that name yet");
                self.log_once(Level::Info, text);
            } else {
                self.log_once(Level::Warn, format!("unable to change the peers of {interface}: {error}; trying again"));
            }
            Event::DeviceFailed(self.link.release(absent))
        });
        self.handle(event);
    }
}

/// The connection data and channels for the tasks that talk to gossip.
fn own(node: &Node, tags: &watch::Sender<Tags>, advertise: &watch::Sender<Option<IpAddr>>) -> gossip_client::Own {
    gossip_client::Own {
        rpc: serf_config::RPC.to_owned(),
        // Without a key there is no serf.json, and gossip does not run.
        password: serf_config::rpc_password(&node.config).unwrap_or_default(),
        name: node.name.clone(),
        tags: tags.subscribe(),
        advertise: advertise.subscribe(),
        port: node.config.discovery.bind_port,
    }
}

/// Limits an action on the device to [`DEVICE_TIMEOUT`].
async fn with_device_timeout<T>(action: impl Future<Output = Result<T, wg::Error>>) -> Result<T, wg::Error> {
    let late = |_| Err(wg::Error::Refused("no answer".to_owned(), std::io::ErrorKind::TimedOut.into()));
    timeout(DEVICE_TIMEOUT, action).await.unwrap_or_else(late)
}
