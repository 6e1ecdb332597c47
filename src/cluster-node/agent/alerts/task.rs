//! The task that runs [`Alerts`]. The main loop sends it the state of the cluster and the settings. Datagrams about
//! alerts arrive on the port of the summaries, and the responder on that port forwards them to this task.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use log::{info, warn};
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::delivery::{self, Request};
use super::smart;
use crate::summary::responder::Datagram;
use base::Time;
use cluster::Reconciler;
use cluster::alerts::machine::{Action, Alerts, Event};
use cluster::alerts::message::{Health, Message};
use cluster::alerts::post::{Outcome, test_text};
use cluster::alerts::status::Status;
use cluster::alerts::view::{Settings, View};
use cluster::summary::{self, MAX_DATAGRAM_BYTES, Nonce, PORT};
use config::Config;
use health::{Depth, Survey, addresses};
use mesh::Keyring;
use node::files::writer;
use node::state::alert_urls;
use node::state::stored::{ALERT_STATUS, ALERTS};
use node::{Host, Paths, clock};

/// Capacity of the queue of received datagrams. A datagram that does not fit is dropped; the next round repeats its
/// content.
const MAX_QUEUED_DATAGRAMS: usize = 256;
/// A change of the alert URL is followed by a test post. If that post has failed, it is repeated at this interval.
const TEST_INTERVAL: Duration = Duration::from_secs(240);

/// What the task knows from the main loop.
#[derive(Clone)]
struct Input {
    /// The section `alerts:` of the last configuration that could be loaded. So a typo that breaks the file can still
    /// be posted as an alert.
    urls: config::alerts::Alerts,
    settings: Settings,
    view: Option<View>,
    /// The mesh addresses of this node and its peers, by their names.
    addresses: BTreeMap<String, Ipv4Addr>,
    keyring: Keyring,
}

impl Input {
    fn new(reconciler: &Reconciler, alerts: config::alerts::Alerts) -> Input {
        let peers = reconciler.roster().verified().map(|peer| peer.record());
        let records = peers.chain([&reconciler.local().record]);
        Input {
            settings: Settings {
                has_url: alerts.url.is_some(),
                has_heartbeat: alerts.heartbeat.is_some(),
                after: alerts.after,
                urls_digest: BuildHasherDefault::<DefaultHasher>::default().hash_one((&alerts.url, &alerts.heartbeat)),
            },
            view: View::of(reconciler, node::clock::unix_time()),
            addresses: records.map(|record| (record.name.clone(), record.address)).collect(),
            keyring: reconciler.membership().keyring(),
            urls: alerts,
        }
    }
}

/// The main loop's end of the task, which runs until this is dropped.
pub(crate) struct Task {
    input: watch::Sender<Input>,
    urls: alert_urls::Follower,
    /// Takes the datagrams of alerts that arrive on the port of the summaries.
    pub datagrams: mpsc::Sender<Datagram>,
}

impl Task {
    pub(crate) fn spawn(paths: &Paths, reconciler: &Reconciler, config: &Config) -> Task {
        let mut urls = alert_urls::Follower::new(paths);
        let input = Input::new(reconciler, urls.usable(Some(config)));
        let own = &reconciler.local().record;
        let performer = Performer {
            machine: Alerts::new(clock::clocks().boot(), own.name.clone(), input.settings, ALERTS.intact(paths)),
            paths: paths.clone(),
            address: own.address,
            input: input.clone(),
            socket: None,
            nonce: Nonce::default(),
            jobs: JoinSet::new(),
            smart: smart::Monitor::default(),
            status: ALERT_STATUS.intact(paths).unwrap_or_default(),
            next_test: Time::ZERO,
        };

        let (input, inputs) = watch::channel(input);
        let (datagrams, received) = mpsc::channel(MAX_QUEUED_DATAGRAMS);
        tokio::spawn(performer.run(inputs, received));
        Task { input, urls, datagrams }
    }

    /// Sends the present state of the cluster and the settings to the task.
    pub(crate) fn update(&mut self, reconciler: &Reconciler, config: Option<&Config>) {
        let alerts = self.urls.usable(config);
        self.input.send_replace(Input::new(reconciler, alerts));
    }
}

/// The task itself: feeds events to the state machine, and performs its actions.
struct Performer {
    machine: Alerts,
    paths: Paths,
    address: Ipv4Addr,
    input: Input,
    /// Sends all datagrams, and receives the summaries of slow nodes. It is bound at its first use.
    socket: Option<UdpSocket>,
    nonce: Nonce,
    /// The running inspection, post and heartbeat.
    jobs: JoinSet<Event>,
    smart: smart::Monitor,
    status: Status,
    /// The earliest time at which a failed test post is repeated.
    next_test: Time,
}

impl Performer {
    async fn run(mut self, mut inputs: watch::Receiver<Input>, mut datagrams: mpsc::Receiver<Datagram>) {
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            let time_left = self.machine.deadline().map(|deadline| deadline.since(clock::clocks().boot()));
            let event = tokio::select! {
                changed = inputs.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.input = inputs.borrow_and_update().clone();
                    self.machine.handle(clock::clocks().boot(), Event::Settings(self.input.settings));
                    Some(Event::View(self.input.view.clone()))
                }
                Some((from, datagram)) = datagrams.recv() => {
                    let message = Message::parse(&self.input.keyring, from, self.address, &datagram);
                    self.name_of(from).zip(message).map(|(name, message)| Event::Message(name, message))
                }
                Some((length, from)) = receive(self.socket.as_ref(), &mut buffer) => {
                    self.summary_event(from, &buffer[..length])
                }
                Some(done) = self.jobs.join_next() => done.ok(),
                () = sleep(time_left.unwrap_or_default()), if time_left.is_some() => Some(Event::Wake),
            };
            let Some(event) = event else { continue };

            self.smart.check_if_due(&self.paths);
            self.machine.handle(clock::clocks().boot(), event);
            while let Some(action) = self.machine.next_action() {
                self.perform(action).await;
            }
            self.publish();
        }
    }

    fn name_of(&self, address: Ipv4Addr) -> Option<String> {
        self.input.addresses.iter().find(|(_, known)| **known == address).map(|(name, _)| name.clone())
    }

    fn summary_event(&self, from: SocketAddr, datagram: &[u8]) -> Option<Event> {
        let SocketAddr::V4(from) = from else { return None };
        if from.port() != PORT {
            return None;
        }

        let (_, summary) = summary::parse_reply(self.nonce, datagram)?;
        // A summary without a verdict on the health is ignored.
        summary.healthy?;
        Some(Event::Summary(self.name_of(*from.ip())?, Box::new(summary)))
    }

    async fn perform(&mut self, action: Action) {
        let paths = self.paths.clone();
        let urls = self.input.urls.clone();
        match action {
            Action::Send(name, message) => {
                self.send(&name, |keyring, from, to, _| message.datagrams(keyring, *from.ip(), to)).await;
            }
            Action::AskSummary(name) => {
                self.send(&name, |keyring, from, to, nonce| vec![summary::request(keyring, from, to, nonce)]).await;
            }
            Action::Inspect => {
                self.repeat_failed_test();
                self.jobs.spawn_blocking(move || Event::Inspected(inspect(&paths)));
            }
            Action::Post(post) => {
                self.jobs.spawn_blocking(move || {
                    let outcome = deliver(&paths, urls.url, post.text.clone());
                    if outcome == Outcome::Delivered {
                        info!("sent an alert: {}", post.text.replace('\n', " | "));
                    }
                    Event::Posted(outcome)
                });
            }
            Action::Heartbeat => {
                let request = Request { url: urls.heartbeat, text: None };
                self.jobs.spawn_blocking(move || Event::HeartbeatSent(delivery::send_in_child(&paths, &request)));
            }
            Action::Store(stored) => writer::write(ALERTS.path(&paths), move || {
                ALERTS.write(&paths, &stored).map_err(|error| {
                    let path = ALERTS.path(&paths);
                    format!("unable to write {}: {error}; alerts may be repeated after a restart", path.display())
                })
            }),
        }
    }

    /// Repeats a failed test post until one is delivered. A delivered alert would also clear the failure, but a node
    /// that is not the cluster's sender posts no alerts.
    fn repeat_failed_test(&mut self) {
        let now = clock::clocks().boot();
        let Some(url) = self.input.urls.url.clone() else { return };
        if now < self.next_test || !addresses::has_failed(&self.paths, &url) {
            return;
        }

        self.next_test = now + TEST_INTERVAL;
        let paths = self.paths.clone();
        let text = test_text(&self.name_of(self.address).unwrap_or_default());
        self.jobs.spawn_blocking(move || {
            deliver(&paths, Some(url), text);
            Event::Wake
        });
    }

    /// Sends the datagrams that `make` returns to the node `name`. They are lost if the interface or the path to that
    /// node is down.
    async fn send(&mut self, name: &str, make: impl FnOnce(&Keyring, SocketAddrV4, Ipv4Addr, Nonce) -> Vec<Vec<u8>>) {
        if self.socket.is_none() && getrandom::fill(&mut self.nonce).is_ok() {
            self.socket = UdpSocket::bind((self.address, 0)).await.ok();
        }

        let (Some(socket), Some(to)) = (&self.socket, self.input.addresses.get(name)) else { return };
        let Ok(SocketAddr::V4(from)) = socket.local_addr() else { return };
        for datagram in make(&self.input.keyring, from, *to, self.nonce) {
            drop(socket.send_to(&datagram, (*to, PORT)).await);
        }
    }

    /// Writes the status if it has changed, and logs what is new.
    fn publish(&mut self) {
        let status = self.machine.status();
        if status == self.status {
            return;
        }

        let known = self.status.findings();
        for finding in status.findings().iter().filter(|finding| !known.contains(finding)) {
            warn!("{finding}");
        }
        if status.sender != self.status.sender && self.machine.is_sender() {
            info!("this node sends the alerts now");
        }

        if let Err(error) = ALERT_STATUS.write(&self.paths, &status) {
            let path = ALERT_STATUS.path(&self.paths);
            warn!("unable to write {}: {error}; 'node-agent status' shows what was", path.display());
        }
        self.status = status;
    }
}

/// Waits for a datagram, and returns its length and its sender; `None` if there is no socket, or after an error.
async fn receive(socket: Option<&UdpSocket>, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
    socket?.recv_from(buffer).await.ok()
}

/// Posts `text`. If it arrives, the URL works, so the finding about a failed test post is cleared.
fn deliver(paths: &Paths, url: Option<String>, text: String) -> Outcome {
    let outcome = delivery::send_in_child(paths, &Request { url: url.clone(), text: Some(text) });
    if outcome == Outcome::Delivered && url.is_some_and(|url| addresses::has_failed(paths, &url)) {
        addresses::clear(paths);
    }
    outcome
}

fn inspect(paths: &Paths) -> Health {
    let survey = Survey::take(&Host::new(paths), Depth::Check);
    Health::new(&survey.findings, survey.inspected)
}
