//! The thread of `node-agent start` that performs the election for the virtual IP. It is a thread of its own because
//! the agent's loop sometimes waits for the disk, and the address must not expire meanwhile.

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::lan::{ArpSocket, Lan};
use super::{api_proxy, fitness, handover, report};
use crate::installation::enabled_role;
use base::logging::reason;
use base::text::format_mac;
use k3s_policy::Role;
use k3s_policy::configuration::API_PORT;
use k3s_policy::virtual_ip::election::{Action, Election, LIFETIME_SECS, Owner, TICK};
use k3s_policy::virtual_ip::frame::{Claim, Fitness, Frame};
use k3s_policy::virtual_ip::status::{State, Status};
use mesh::Keyring;
use network::wg::Links;
use node::state::keyring;
use node::{Failure, Node, Paths, clock};

/// The interval at which the interfaces and the keyring are read.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const MAX_FRAME_BYTES: usize = 512;

/// The running thread. Dropping it hands the address over, and ends the thread.
pub struct Task {
    must_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Task {
    /// Starts the thread; `None` if the node has no virtual IP.
    pub fn spawn(paths: &Paths, node: &Node) -> Result<Option<Task>, Failure> {
        // If the old report stays, the next one replaces it. The file does not outlast a reboot.
        drop(std::fs::remove_file(paths.virtual_ip_json()));
        let Some(address) = node.config.roles.virtual_ip() else { return Ok(None) };
        let Some(role) = enabled_role(&node.config) else {
            let why = "k3s is not enabled on this node; enable it, or remove virtual_ip here".to_owned();
            report::write(paths, &Status { address, state: State::Failed { why } });
            return Ok(None);
        };

        let must_stop = Arc::default();
        let (sender, health) = watch::channel(Fitness::Leaving);
        let candidate = Candidate {
            paths: paths.clone(),
            address,
            name: node.name.clone(),
            role,
            keyring: node.keyring.clone(),
            health,
            must_stop: Arc::clone(&must_stop),
            reported: None,
        };

        let runtime = node::runtime()?;
        runtime.spawn(fitness::publish(paths.clone(), sender));
        let thread = thread::Builder::new().name("virtual-ip".into()).spawn(move || runtime.block_on(candidate.run()));
        let failed = |error| Failure::internal(format!("unable to start a thread: {error}; trying again"));
        Ok(Some(Task { must_stop, thread: Some(thread.map_err(failed)?) }))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.must_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

struct Candidate {
    paths: Paths,
    address: Ipv4Addr,
    name: String,
    role: Role,
    keyring: Keyring,
    health: watch::Receiver<Fitness>,
    must_stop: Arc<AtomicBool>,
    reported: Option<State>,
}

/// The state to report when `error` has ended this node's part in the election.
fn state_after(error: &io::Error) -> State {
    if matches!(error.raw_os_error(), Some(libc::ENETDOWN | libc::ENODEV)) {
        return State::OtherNetwork;
    }

    let why = match error.kind() {
        ErrorKind::PermissionDenied => "give the node the capabilities NET_ADMIN and NET_RAW".to_owned(),
        ErrorKind::AddrInUse => format!("another program listens on TCP port {API_PORT}; stop it"),
        _ => reason(error),
    };
    State::Failed { why }
}

impl Candidate {
    async fn run(mut self) {
        while !self.must_stop.load(Ordering::Relaxed) {
            let state = match self.attend().await {
                Ok(()) => continue,
                Err(error) => state_after(&error),
            };
            self.report(state);
            sleep(REFRESH_INTERVAL).await;
        }
        self.report(State::Vacant);
    }

    /// Takes part in the election until the interface changes or the agent stops. ENODEV if no interface fits.
    async fn attend(&mut self) -> io::Result<()> {
        let lan = Lan::find(self.address)?.ok_or_else(|| io::Error::from_raw_os_error(libc::ENODEV))?;
        let socket = ArpSocket::open(&lan)?;
        let links = Links::open()?;
        let mut proxy = JoinSet::new();
        if self.role == Role::Agent {
            proxy.spawn(api_proxy::serve(self.paths.clone(), api_proxy::listen(self.address)?));
        }

        // An agent that has crashed may have left the address.
        links.remove_virtual_ip(lan.index).await?;
        let index = lan.index;
        let result = self.elect(lan, &socket, &links).await;
        proxy.shutdown().await;
        let removed = links.remove_virtual_ip(index).await;
        result.and(removed)
    }

    async fn elect(&mut self, mut lan: Lan, socket: &ArpSocket, links: &Links) -> io::Result<()> {
        let mut election = Election::new(lan.mac);
        let mut buffer = [0; MAX_FRAME_BYTES];
        let [mut ticks, mut refreshes] = [TICK, REFRESH_INTERVAL].map(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        refreshes.set_missed_tick_behavior(MissedTickBehavior::Delay);

        // A holder that must stop stays in the election until it has given the address up.
        while !self.must_stop.load(Ordering::Relaxed) || election.owner() == Some(Owner::Own) {
            let actions = tokio::select! {
                length = socket.receive(&mut buffer) => {
                    let frame = Frame::decode(&buffer[..length?], self.address, &self.keyring, &lan.own_macs);
                    let Some(frame) = frame else { continue };
                    election.receive(clock::clocks().boot(), frame)
                }
                _ = ticks.tick() => election.tick(clock::clocks().boot(), self.fitness()),
                _ = refreshes.tick() => {
                    match Lan::find(self.address)? {
                        Some(now) if (now.index, now.mac) == (lan.index, lan.mac) => lan = now,
                        _ => break,
                    }
                    // The agent's loop reports a keyring that cannot be read.
                    if let Ok(Some(keyring)) = keyring::in_use(&self.paths) {
                        self.keyring = keyring;
                    }
                    continue;
                }
            };

            for action in actions {
                match action {
                    Action::Assign => links.assign_virtual_ip(lan.index, self.address, LIFETIME_SECS).await?,
                    Action::Remove => links.remove_virtual_ip(lan.index).await?,
                    Action::Send(intent) => {
                        let claim =
                            Claim { mac: lan.mac, name: self.name.clone(), fitness: election.fitness(), intent };
                        socket.send(&claim.encode(self.address, &self.keyring));
                    }
                }
            }

            self.report(match election.owner() {
                Some(Owner::Own) => State::Held { interface: lan.name.clone() },
                Some(Owner::Member(name)) => State::Standby { holder: name.to_owned() },
                // An expelled node cannot verify the claims of its former cluster.
                Some(Owner::Foreign(_)) if election.fitness() == Fitness::Leaving => State::Vacant,
                Some(Owner::Foreign(mac)) => State::Foreign { mac: format_mac(&mac) },
                None => State::Vacant,
            });
        }
        Ok(())
    }

    fn fitness(&self) -> Fitness {
        match *self.health.borrow() {
            _ if self.must_stop.load(Ordering::Relaxed) => Fitness::Leaving,
            fitness if handover::is_wanted(&self.paths) => fitness.min(Fitness::Drained),
            fitness => fitness,
        }
    }

    fn report(&mut self, state: State) {
        if self.reported.as_ref() != Some(&state) {
            self.reported = Some(state.clone());
            report::write(&self.paths, &Status { address: self.address, state });
        }
    }
}
