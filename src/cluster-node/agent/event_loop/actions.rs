//! Passes events to the reconciler, and performs its actions.

use std::ops::ControlFlow;
use std::time::Duration;

use log::{Level, log, warn};
use tokio::time::timeout;

use super::agent::{Agent, End, own};
use super::interface::Interface;
use super::path_io;
use crate::summary::responder;
use crate::{gossip_client, own_record};
use cluster::membership as machine;
use cluster::reconciler::{Action, Event, Host};
use config::Config;
use network::probe::peer_clocks;
use network::wg::{self, Changes, Mode, Settings};
use node::files::writer;
use node::state::{host_address, left, seeds, stored};
use node::{Node, clock, supervisor, underlay};

impl Agent<'_> {
    pub(super) fn handle(&mut self, event: Event) {
        if matches!(event, Event::Membership(machine::Event::Command(..))) {
            // The command may follow a key operation that has just changed the keyring.
            self.read_keys();
        }
        self.reconciler.handle(clock::clocks(), event);
    }

    fn read_keys(&mut self) {
        let keyring = self.keys.read();
        let expelled = if writer::is_pending(&self.paths.expelled()) { None } else { self.expelled.read() };
        self.handle(Event::Keys { keyring, expelled });
        if self.membership.was_reset() {
            self.handle(Event::Membership(machine::Event::Reset));
        }
    }

    /// The present configuration, or that of the start while node.yaml is unusable.
    fn present_config(&self) -> &Config {
        self.host.config_or_warn().unwrap_or(&self.node.config)
    }

    /// Performs actions until the reconciler has none.
    pub(super) async fn perform_actions(&mut self) -> ControlFlow<End> {
        self.host = node::Host::new(self.paths);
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
                if matches!(action, machine::Action::Reply(..)) {
                    self.publish_unsaved();
                }
                if let Some(answer) = self.membership.perform(action) {
                    self.handle(Event::Membership(answer));
                }
            }
            Action::InspectHost => self.handle(Event::Host(self.inspect_host())),
            Action::ReadSeeds => {
                if !writer::is_pending(&self.paths.seeds()) {
                    self.handle(Event::Seeds(seeds::read(self.paths)));
                }
                self.handle(Event::Joined(seeds::joined(self.paths)));
            }
            Action::StoreSightings => self.store_sightings(),
            Action::LookUp(name) => {
                let port = self.node.config.discovery.bind_port;
                let events = self.events.clone();
                tokio::spawn(async move {
                    let found = crate::membership::resolve(&name, port).await;
                    drop(events.send(Event::LookedUp(name, found)).await);
                });
            }
            Action::StoreSeeds(addresses) => self.store_seeds(addresses),
            Action::ReadK3sTag => self.handle(Event::K3sTag(own_record::k3s_tags(self.paths, self.present_config()))),
            Action::StoreRecord(own) => {
                self.node.set_own(*own);
                own_record::announce(self.paths, self.node, self.present_config());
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
                self.alerts.update(&self.reconciler, self.host.config_or_warn());
                super::outputs::store_failed_jobs(self.paths);
                self.handle(Event::Reported);
            }
        }
        ControlFlow::Continue(())
    }

    pub(super) fn own(&self) -> gossip_client::Own {
        own(self.node, &self.tags, &self.advertise)
    }

    /// Subscribes to changes of the WireGuard interface. On failure the loop only polls the interface.
    pub(super) fn watch_interface(&mut self) {
        self.changes = Changes::with_addresses_and_routes(self.interface)
            .inspect_err(|error| {
                warn!("unable to watch {}: {error}; polling every minute instead", self.interface);
            })
            .ok();
    }

    fn inspect_host(&self) -> Host {
        let Node { config, subnet, .. } = &*self.node;
        // The lookup of the routes opens sockets, and only a node that may roam needs its result.
        let members = match self.reconciler.members() {
            Some(members) if !host_address::has_fixed_address(config, *subnet) => Some(members),
            _ => None,
        };
        let lans = underlay::stable_lan_addresses();
        let advertises_name = config.discovery.advertised_name().is_some();
        Host {
            addresses: underlay::own(),
            routed: members.and_then(|members| host_address::routed(config, *subnet, members)),
            better: members.and_then(|members| host_address::better(config, *subnet, &self.node.name, members, &lans)),
            lans,
            named: if advertises_name { config.discovery.advertised_address() } else { None },
            has_etcd: k3s::must_keep_address(self.paths, self.node),
            has_left: left::has_left(self.paths),
        }
    }

    pub(super) fn store_sightings(&self) {
        let paths = self.paths.clone();
        let sightings = self.reconciler.sightings().clone();
        writer::write(paths.last_seen(), move || {
            stored::LAST_SEEN.write(&paths, &sightings).map_err(|error| {
                format!("unable to store when the members were last seen: {error}; a restart loses those times")
            })
        });
    }

    fn store_seeds(&mut self, addresses: Vec<String>) {
        self.handle(Event::Seeds(addresses.clone()));
        let paths = self.paths.clone();
        writer::write(paths.seeds(), move || {
            seeds::write(&paths, &addresses).map_err(|error| {
                format!(
                    "unable to store the addresses of the other nodes: {error}; after a restart only NODE_JOIN is asked"
                )
            })
        });
    }

    /// Repairs and reads the device. Then does the periodic work that requires an interface with this node's mesh
    /// address.
    async fn check_device(&mut self) -> Result<Event, wg::Error> {
        self.settings = Settings::of(self.node);
        if let (Some(changes), Some(underlay)) = (&mut self.changes, &self.settings.underlay) {
            changes.watch_underlay(underlay);
        }

        let key = self.reconciler.local().record.key;
        let known = self.reconciler.last_observed();
        let observed = self.link.check(&self.settings, key, known).await?;

        self.clock.store_if_due();
        peer_clocks::serve(&mut self.time_requests, self.paths, self.node.address, self.node.subnet).await;
        self.path_io.check(self.paths, &self.settings).await;
        let alerts = &self.alerts.datagrams;
        responder::serve(&mut self.summary_requests, self.paths, self.node.address, self.node.subnet, alerts).await;
        self.check_overlap().await;
        self.host_firewall.check(self.paths, self.interface);

        if !self.k3s_follows {
            self.k3s_follows = true;
            k3s::follow_address(self.paths, &self.node.config, &self.node.name, self.node.address);
        }
        Ok(Event::DeviceChecked { observed, userspace: self.link.mode() == Some(Mode::Userspace) })
    }

    /// Passes the result of an action on the device to the reconciler. An error closes the device.
    fn handle_device(&mut self, result: Result<Event, wg::Error>) {
        let error = match result {
            Ok(event) => return self.handle(event),
            Err(error) => error,
        };

        let interface = self.interface;
        let absent = matches!(error, wg::Error::Absent(_));
        if absent {
            let text = format!("waiting for {interface}: there is no WireGuard link of that name yet");
            self.log_once(Level::Info, text);
        } else {
            self.log_once(Level::Warn, format!("unable to change the peers of {interface}: {error}; trying again"));
        }

        let failure = self.link.release(absent, || supervisor::is_unit_or_service_active("wg0"));
        self.handle(Event::DeviceFailed(failure));
    }
}

/// Limits an action on the device to [`DEVICE_TIMEOUT`].
async fn with_device_timeout<T>(action: impl Future<Output = Result<T, wg::Error>>) -> Result<T, wg::Error> {
    let timed_out = |_| Err(wg::Error::Refused("no answer".to_owned(), std::io::ErrorKind::TimedOut.into()));
    timeout(DEVICE_TIMEOUT, action).await.unwrap_or_else(timed_out)
}

/// Timeout for an action on the device. A userspace device does not answer if its process is stopped or hangs.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(10);
