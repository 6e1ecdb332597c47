//! `applianced time`, the unit `time`: sets the clock by the time servers of node.yaml or of DHCP. While none answers,
//! it takes the time from the peers.

use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use log::{info, warn};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};

use super::ntpd::{Ntpd, Progress};
use super::{failed, report};
use appliance::network::kernel_state::Item;
use appliance::status::Subsystem;
use appliance::time::{Follower, problems};
use base::logging::reason;
use cluster::clocks::{Correction, Source};
use node::files::watch::FileWatch;
use node::netconf::{Store, log_problem};
use node::probe::peer_clocks;
use node::report::Document;
use node::{Failure, Paths, clock, files, runtime};

/// The timeout for the answers of the peers. Half of it is the largest error of a reading.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a step that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(300);

/// Runs until SIGTERM.
pub fn time(paths: &Paths) -> Result<(), Failure> {
    let ended = runtime()?.block_on(run(paths));
    clock::lose_server(paths);
    report(paths, Subsystem::Clock, Vec::new());
    ended.map_err(failed("keep the clock"))
}

async fn run(paths: &Paths) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    files::create_parent(&paths.network_json(), files::Location::Run)?;
    let mut files = FileWatch::new(&[paths.network_json(), paths.resolv_conf(), paths.peers_json()]);
    let (mut ntpd, mut follower) = (Ntpd::new(Vec::new()), Follower::default());
    let (mut peers, mut last_way, mut due) = (Vec::new(), None, Instant::now());
    loop {
        // The lock waits for a change of the kernel that is under way.
        let network = Store::open(paths).state;
        if network.time_servers() != ntpd.servers {
            (ntpd, due) = (Ntpd::new(network.time_servers()), Instant::now());
        }
        // A new address, route or name server may lead to the servers.
        let has_address = network.owned.iter().any(|(_, item)| matches!(item, Item::Address(_)));
        let way = Some((network.owned, fs::read(paths.resolv_conf()).ok()));
        if way != last_way {
            (last_way, due) = (way, Instant::now());
            ntpd.retry_now();
        }
        if ntpd.progress != Progress::Synchronized {
            clock::lose_server(paths);
        }
        let document = Document::read(paths).ok().flatten();
        let reachable = document.as_ref().map(peer_clocks::reachable).unwrap_or_default();
        if reachable != peers || due <= Instant::now() {
            peers = reachable;
            let comparison = peer_clocks::compare(paths, document.as_ref(), ANSWER_TIMEOUT).await;
            // Until the machine has an address, a lease may still bring a time server.
            if has_address || document.is_some() {
                let problems = problems(&ntpd.servers, ntpd.progress == Progress::Silent, &comparison);
                report(paths, Subsystem::Clock, problems).iter().for_each(log_problem);
            }
            let (correction, mut interval) = follower.decide(&comparison, clock::since_boot());
            if let Some(correction) = correction {
                let is_set = follow(paths, &correction, comparison.own.unix_ms);
                interval = if is_set { Duration::ZERO } else { RETRY_DELAY };
            }
            due = Instant::now() + interval;
        }
        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            () = files.changed() => {}
            () = sleep_until(due) => {}
            () = ntpd.advance() => {
                if ntpd.progress == Progress::Synchronized {
                    keep(paths, Source::Server);
                }
                due = Instant::now();
            }
        }
    }
}

/// Steps the clock, which has just shown `own_ms`, to the time of a peer. Returns whether it has.
fn follow(paths: &Paths, correction: &Correction, own_ms: u64) -> bool {
    let to_ms = own_ms.saturating_add_signed(correction.offset_ms);
    let (from, to, peer) = (clock::date(clock::now()), clock::date(to_ms / 1000), &correction.peer);
    match clock::step(to_ms) {
        Ok(()) => {
            info!("the clock is set from {from} to {to}, the time of {peer}");
            // Only a node that asks a time server itself counts as one. Otherwise two nodes could vouch for each other.
            keep(paths, correction.source.min(Source::Hardware));
            true
        }
        Err(error) => {
            warn!("unable to set the clock from {from} to {to}, the time of {peer}: {}; trying again", reason(&error));
            false
        }
    }
}

/// Makes the clock's new time last over a reboot.
fn keep(paths: &Paths, source: Source) {
    clock::record_step(paths, source);
    // A guess in the hardware clock would pass for a real time at the next boot.
    if source == Source::Guess || !paths.resolve("/dev/rtc0".as_ref()).exists() {
        return;
    }
    match Command::new("/usr/bin/hwclock").args(["-w", "-u", "-f", "/dev/rtc0"]).stdin(Stdio::null()).status() {
        Ok(status) if status.success() => {}
        Ok(status) => {
            warn!("unable to set the hardware clock: hwclock: {status}; the next boot corrects the time again")
        }
        Err(error) => warn!("unable to run hwclock: {}; the next boot corrects the time again", reason(&error)),
    }
}
