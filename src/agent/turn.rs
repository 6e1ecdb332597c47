//! `node-agent start`: the main loop. Waits for gossip, for changes of the link, for the next check or for a signal,
//! and then updates the peers of the WireGuard device to match the roster.

mod telling;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use log::{Level, info, log, warn};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::interface::Interface;
use super::news::News;
use super::node::{self, Node};
use super::paths::Paths;
use super::reasons::{self, Reasons};
use super::report::Lost;
use super::roaming::Roaming;
use super::wg::{self, Changes, Settings};
use super::{Failure, clock, expelled, gossip, hosts, init, k3s, keyring, runtime, seeds, serf, underlay, upgrade};
use crate::cluster::{Copies, Local, Member, Roster, Status};
use crate::mesh::WgKey;
use crate::mesh::endpoints::TURN;
use crate::mesh::overlap::Clash;
use crate::mesh::record::Tags;

/// Interval between checks of the device: starts at `SOON` after a change and doubles up to `LATE`.
const SOON: Duration = Duration::from_secs(1);
const LATE: Duration = Duration::from_secs(60);
/// The same while there is no device. Events of the link usually arrive earlier.
const FIRST_SEARCH: Duration = Duration::from_millis(200);
const LAST_SEARCH: Duration = Duration::from_secs(5);

/// After a check the device is not read again for `REST` times the duration of the check, even if its link changes, and
/// for `LONG_REST` times if nothing changes.
const REST: u32 = 2;
const LONG_REST: u32 = 10;

/// Timeout for the device. One in user space does not answer if its process is stopped or hangs.
const PATIENCE: Duration = Duration::from_secs(10);

/// Runs until SIGTERM or SIGINT.
pub fn start(paths: &Paths) -> Result<(), Failure> {
    let mut node = init::begin(paths)?;
    let failed = |error: std::io::Error| Failure::internal(format!("unable to start: {error}; trying again"));
    let runtime = runtime()?;
    let ended = loop {
        match runtime.block_on(run(paths, &mut node)) {
            Ok(None) => break Ok(()),
            Ok(Some(taken)) => match init::relocate(paths, node, &taken) {
                Ok(moved) => node = moved,
                Err(failure) => break Err(failure),
            },
            Err(error) => break Err(failed(error)),
        }
    };
    // A join that still waits for an answer must not delay the exit.
    runtime.shutdown_background();
    ended
}

/// Runs until a signal arrives, or until this node must move to another address. Then returns the addresses that are
/// taken.
async fn run(paths: &Paths, node: &mut Node) -> std::io::Result<Option<BTreeSet<Ipv4Addr>>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (out, mut memberships) = mpsc::channel(1);
    let interface = node.config.networking.interface.clone();
    let mut keys = keyring::Watch::new(&paths.keyring());
    let _firewall = super::firewall::Keeper::spawn(paths, node);
    let mut agent = Agent::new(paths, node, &interface);
    tokio::spawn(gossip::follow(agent.own(), out));
    tokio::spawn(expelled::serve(paths.clone(), agent.own(), agent.better.subscribe()));
    tokio::spawn(upgrade::serve(paths.clone(), agent.own()));
    let mut reasons = agent.reasons.subscribe();
    tokio::spawn(reasons::follow(agent.own(), agent.reasons.clone()));
    agent.listen();
    loop {
        tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            // The first turn must come before the first membership: it finds the existing peers of the device, and a
            // gossip that has just started may show only a few members.
            membership = memberships.recv(), if !agent.status.is_empty() => match membership {
                Some(None) => agent.news.miss(node::since_boot()),
                Some(Some(members)) => {
                    agent.handle_members(members);
                    if let Some(taken) = agent.roster.lost() {
                        return Ok(Some(taken));
                    }
                }
                None => return Err(std::io::Error::other("the task that follows gossip ended")),
            },
            subscribed = Changes::heard(&mut agent.changes) => {
                if !subscribed {
                    agent.listen();
                }
                agent.look_soon();
            }
            () = keys.changed() => gossip::tell(&agent.tags, agent.node.tags(paths)),
            Ok(()) = reasons.changed() => {}
            () = agent.link.answered() => {}
            () = sleep_until(agent.due) => {}
        }
        // A device that hangs must not delay the exit.
        tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            () = agent.turn() => {}
        }
    }
    agent.clock.end();
    info!("ending; the tunnels stay as they are");
    Ok(None)
}

/// The state of the main loop.
struct Agent<'a> {
    paths: &'a Paths,
    node: &'a mut Node,
    interface: &'a str,
    local: Local,
    /// The tags of this node for gossip.
    tags: watch::Sender<Tags>,
    /// Detects a new address of this host.
    roaming: Roaming,
    roster: Roster,
    copies: Copies,
    members: Option<Vec<Member>>,
    /// When gossip last answered.
    news: News,
    /// Since when no other node has answered, in seconds since boot; `None` if one answers.
    alone_since: Option<u64>,
    /// The addresses at which gossip searches for other nodes.
    targets: watch::Sender<Vec<String>>,
    /// Gossip's reasons for not reaching other nodes.
    reasons: watch::Sender<Reasons>,
    /// The state of the tunnels to members that gossip has lost, by name.
    lost: BTreeMap<String, Lost>,
    /// Since when each peer has been one, by name, in seconds since 1970.
    since: BTreeMap<String, u64>,
    settings: Settings,
    link: Interface,
    changes: Option<Changes>,
    /// `due`: the next check of the device. `pause`: the interval after that. `rested`: no check before this time.
    due: Instant,
    pause: Duration,
    rested: Instant,
    ready: bool,
    names: hosts::Names,
    /// Whether the names in `/etc/hosts` may be outdated.
    unnamed: bool,
    /// Whether `k3s::follow_address` has run since this address is on the link.
    settled: bool,
    /// An address or route of this host that overlaps the mesh.
    overlap: Option<Clash>,
    /// The last complaint, so that it is logged only once.
    complaint: String,
    keys: keyring::Source,
    expelled: expelled::Source,
    /// The node whose list of expelled identities is to be fetched.
    better: watch::Sender<Option<String>>,
    status: String,
    written: String,
    clock: clock::Keeper,
}

impl<'a> Agent<'a> {
    fn new(paths: &'a Paths, node: &'a mut Node, interface: &'a str) -> Agent<'a> {
        let local = node.local();
        Agent {
            paths,
            interface,
            tags: watch::Sender::new(node.tags(paths)),
            roaming: Roaming::default(),
            targets: watch::Sender::new(init::targets(paths, node)),
            settings: Settings::of(node),
            node,
            roster: Roster::new(local.clone()),
            local,
            copies: Copies::default(),
            members: None,
            news: News::default(),
            alone_since: None,
            reasons: watch::Sender::new(Reasons::default()),
            lost: BTreeMap::new(),
            since: BTreeMap::new(),
            link: Interface::default(),
            changes: None,
            due: Instant::now(),
            pause: SOON,
            rested: Instant::now(),
            ready: false,
            names: hosts::Names::default(),
            unnamed: true,
            settled: false,
            overlap: None,
            complaint: String::new(),
            keys: keyring::Source::new(paths.keyring()),
            expelled: expelled::Source::new(paths),
            better: watch::Sender::default(),
            status: String::new(),
            written: String::new(),
            clock: clock::Keeper::new(paths),
        }
    }

    /// The connection data and channels for the tasks that talk to gossip.
    fn own(&self) -> gossip::Own {
        gossip::Own {
            rpc: serf::RPC.to_owned(),
            // Without a key there is no serf.json, and gossip does not run.
            password: serf::rpc_password(&self.node.config).unwrap_or_default(),
            name: self.node.name.clone(),
            tags: self.tags.subscribe(),
            place: self.roaming.place(),
            targets: self.targets.subscribe(),
            port: self.node.config.discovery.bind_port,
        }
    }

    /// Subscribes to changes of the WireGuard link. On failure the loop only checks the link at intervals.
    fn listen(&mut self) {
        self.changes = Changes::and_losses(self.interface)
            .inspect_err(|error| {
                warn!("unable to hear of changes of {}: {error}; looking every minute instead", self.interface);
            })
            .ok();
    }

    /// Marks this node as settled when it has had its address for long enough. A settled node keeps its address in a
    /// conflict.
    fn settle(&mut self) {
        if self.roster.original().is_some() {
            // This node is a copy of another one. The other one keeps the address.
            if std::mem::take(&mut self.node.settled) {
                self.node.renew();
                self.renew();
            }
            return;
        }
        if self.roster.settles(node::since_boot()) || k3s::must_keep_address(self.paths, self.node) {
            info!("this node is settled at {}: it stays there from now on", self.node.address);
            self.node.settled = true;
            self.node.renew();
            self.renew();
        }
    }

    /// Reads the keyring and the expelled identities. Returns whether either has changed.
    fn reload_keys(&mut self) -> bool {
        let (held, refused) = (&self.local.keyring, &self.local.expelled);
        let keyring = self.keys.read().filter(|keyring| keyring != held);
        let expelled = self.expelled.read().filter(|expelled| expelled != refused);
        if keyring.is_none() && expelled.is_none() {
            return false;
        }
        if let Some(expelled) = expelled {
            self.node.expelled = expelled;
        }
        if let Some(keyring) = keyring {
            info!("the keys of the cluster are {keyring} now, the first one in use, and were {}", self.node.keyring);
            self.node.keyring = keyring;
            self.node.renew();
        }
        self.renew();
        true
    }

    /// Writes and announces the node's new record, and updates the roster.
    fn renew(&mut self) {
        init::announce(self.paths, self.node);
        self.local = self.node.local();
        self.roster.renew(self.local.clone());
        gossip::tell(&self.tags, self.node.tags(self.paths));
    }

    /// Updates the roster with the members, and logs the changes.
    fn update_roster(&mut self, members: &[Member]) {
        for delta in self.roster.update(members, node::since_boot()) {
            self.pause = self.first_pause();
            let level = if delta.is_warning() { Level::Warn } else { Level::Info };
            log!(level, "{delta}");
        }
        self.link.take_changes(&mut self.roster);
    }

    /// Handles a new membership from gossip.
    fn handle_members(&mut self, members: Vec<Member>) {
        self.reload_keys(); // Other nodes may have changed their keys, and this node's gossip its own.
        if let (None, Some(observed)) = (&self.members, self.link.observed()) {
            self.roster.recall(observed);
        }
        self.update_roster(&members);
        if let Some(generation) = self.copies.follow(&members, &self.roster, &self.local) {
            info!(
                "the copy of this node has gone: its record is made anew, or the others would take it for an old one"
            );
            self.node.generation = self.node.generation.max(generation);
            self.node.renew();
            self.renew();
        }
        match seeds::keep(self.paths, &self.node.name, &self.roster, &members) {
            Ok(false) => {}
            Ok(true) => {
                self.targets.send_replace(init::targets(self.paths, self.node));
            }
            Err(error) => self.complain(
                Level::Warn,
                format!(
                    "unable to keep the addresses of the other nodes: {error}; after a restart only NODE_JOIN is asked"
                ),
            ),
        }
        if let Some(better) = expelled::node_with_more(&self.local.expelled, &members, &self.roster) {
            self.better.send_replace(Some(better));
        }
        let now = node::now();
        let since = |name: String| (name.clone(), self.since.get(&name).copied().unwrap_or(now));
        self.since = self.roster.verified().map(|peer| since(peer.record().name.clone())).collect();
        let answers = |member: &Member| member.name != self.node.name && member.status == Status::Alive;
        let alone = !members.iter().any(answers);
        self.alone_since = alone.then(|| self.alone_since.unwrap_or_else(node::since_boot));
        self.members = Some(members);
        self.news.hear(node::since_boot());
        self.unnamed = true;
    }

    /// Stores the state of the tunnels to members that gossip has lost since the last check.
    fn compare_lost(&mut self) {
        let now = node::now();
        // Gossip removes a failed member after some time; its status is then unknown.
        let failed = self.roster.verified().filter(|peer| match peer.status() {
            Status::Failed => true,
            Status::Unknown => self.lost.contains_key(&peer.record().name),
            Status::Alive | Status::Leaving | Status::Left => false,
        });
        let failed: BTreeMap<WgKey, &str> =
            failed.map(|peer| (peer.record().key, peer.record().name.as_str())).collect();
        let held = self.link.observed().into_iter().flat_map(|device| &device.peers);
        let lost = held.filter_map(|peer| {
            let name = (*failed.get(&peer.key)?).to_owned();
            let lost = self.lost.get(&name).copied().unwrap_or(Lost { at: now, rx: peer.rx });
            Some((name, lost))
        });
        self.lost = lost.collect();
    }

    /// Schedules the next check of the device as early as allowed.
    fn look_soon(&mut self) {
        self.due = self.rested.max(Instant::now());
        self.pause = self.first_pause();
    }

    /// The first interval between checks: shorter while there is no device.
    fn first_pause(&self) -> Duration {
        if self.link.mode().is_some() { SOON } else { FIRST_SEARCH }
    }

    /// One turn of the loop: updates the device, writes the report, and schedules the next check. A change of the
    /// membership is applied to the last known state of the device, which is read again only when a check is due.
    async fn turn(&mut self) {
        self.settle();
        if self.members.as_ref().is_some_and(|members| self.roaming.follow(self.node, members)) {
            self.renew();
            self.link.moved();
            self.look_soon();
        }
        if let Some(members) = self.reload_keys().then(|| self.members.clone()).flatten() {
            self.update_roster(&members);
        }
        let begun = Instant::now();
        let looks = begun >= self.due || self.link.mode().is_none();
        if looks {
            self.settings = Settings::of(self.node);
            gossip::tell(&self.tags, self.node.tags(self.paths)); // k3s may have joined its cluster since the last check.
            if let (Some(changes), Some(below)) = (&mut self.changes, &self.settings.below) {
                changes.also(below);
            }
        }
        self.link.revive(&self.settings, self.changes.as_ref().and_then(Changes::alias)).await;
        let outcome = match timeout(PATIENCE, self.reconcile(looks)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(wg::Error::Refused("no answer".to_owned(), std::io::ErrorKind::TimedOut.into())),
        };
        if let Err(error) = &outcome {
            let absent = matches!(error, wg::Error::Absent(_));
            if self.link.release(absent) {
                self.pause = FIRST_SEARCH;
            }
            let interface = self.interface;
            if absent {
                self.complain(
                    Level::Info,
                    format!("waiting for {interface}: there is no WireGuard link of that name yet"),
                );
            } else {
                let text = format!("unable to change the peers of {interface}: {error}; trying again");
                self.complain(Level::Warn, text);
            }
        } else if !std::mem::take(&mut self.complaint).is_empty() {
            info!("{} is up, and its peers are up to date", self.interface);
        }
        self.name(outcome.is_ok());
        self.report(outcome.is_err()).await;
        let now = Instant::now();
        if looks {
            let longest = match &outcome {
                Err(_) => LAST_SEARCH,
                Ok(()) if self.link.has_trials() => Duration::from_secs(TURN),
                Ok(()) => LATE,
            };
            let cost = now - begun;
            self.rested = now + (cost * REST).min(longest);
            self.due = now + (cost * LONG_REST).min(longest).max(self.pause);
            self.pause = (self.pause * 2).min(longest);
        } else {
            self.due = self.due.min(self.rested.max(now + self.pause));
        }
        let moves = self.roaming.due().map(|left| now + left);
        self.due = self.link.overdue().into_iter().chain(moves).fold(self.due, Instant::min);
    }

    /// Reads the device if `looks`, then changes its peers to match the roster.
    async fn reconcile(&mut self, looks: bool) -> Result<(), wg::Error> {
        if looks {
            self.link.look(&self.settings, self.local.record.key).await?;
            self.compare_lost();
            self.clock.keep();
            self.overlaps().await;
            if !std::mem::replace(&mut self.settled, true) {
                k3s::follow_address(self.paths, &self.node.config, &self.node.name, self.node.address);
            }
        }
        // Until gossip has answered, the peers of the device stay.
        let Some(members) = &self.members else { return Ok(()) };
        let translated = underlay::is_foreign(&self.local.record.endpoints);
        if self.link.follow(&self.settings, &self.roster, translated, members.len() < 2).await? {
            self.pause = SOON;
        }
        Ok(())
    }
}
