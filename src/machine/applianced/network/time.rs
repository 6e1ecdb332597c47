//! `applianced time`, the unit `time`: sets the clock by the time servers of node.yaml or of DHCP. While none answers,
//! it takes the time from the peers, and after a pause from the hardware clock.

use std::time::Duration;
use std::{fs, io};

use log::{info, warn};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};

use super::chronyd::Chronyd;
use super::{failed, report};
use crate::clocks;
use appliance::time::chrony::Progress;
use appliance::time::pause::{Detector, Jump};
use appliance::time::{Follower, problems};
use base::UnixTime;
use cluster::clocks::Source;
use findings::Kind;
use network::netconf::{Store, log_problem};
use network::probe::peer_clocks;
use network::report::Document;
use node::files::watch::FileWatch;
use node::{Failure, Paths, clock, files, runtime};
use upkeep::network::kernel_state::Item;

/// The timeout for the answers of the peers. Half of it is the largest error of a reading.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a step that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(300);
/// The interval at which the clocks and the state of chronyd are read.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until SIGTERM.
pub fn time(paths: &Paths) -> Result<(), Failure> {
    let ended = runtime()?.block_on(run(paths));
    clock::lose_server(paths);
    report(paths, &Kind::Clock, Vec::new());
    ended.map_err(failed("keep the clock"))
}

async fn run(paths: &Paths) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    files::create_parent(&paths.network_json(), files::Location::Run)?;
    let mut watch = FileWatch::new(&[paths.network_json(), paths.resolv_conf(), paths.peers_json()]);

    let mut chronyd = Chronyd::new(Vec::new());
    let mut follower = Follower::default();
    let mut detector = Detector::new(clocks::sample(paths));
    let mut next_poll = Instant::now();
    let mut peers = Vec::new();
    let mut last_connectivity = None;
    let mut next_comparison = Instant::now();

    loop {
        // Opening the store takes its lock, and so waits while another process changes the kernel's network.
        let network = Store::open(paths).state;
        if network.time_servers() != chronyd.servers {
            chronyd = Chronyd::new(network.time_servers());
            next_comparison = Instant::now();
            next_poll = Instant::now();
        }

        // A new address, route or name server may lead to the servers.
        let has_address = network.owned.iter().any(|(_, item)| matches!(item, Item::Address(_)));
        let connectivity = Some((network.owned, fs::read(paths.resolv_conf()).ok()));
        if connectivity != last_connectivity {
            last_connectivity = connectivity;
            next_comparison = Instant::now();
            if chronyd.attempts.progress != Progress::Synchronized {
                chronyd.attempts.start_over();
            }
        }
        if chronyd.attempts.progress != Progress::Synchronized {
            clock::lose_server(paths);
        }

        let document = Document::read(paths).ok().flatten();
        let reachable = document.as_ref().map(peer_clocks::reachable).unwrap_or_default();
        if reachable != peers || next_comparison <= Instant::now() {
            peers = reachable;
            let comparison = peer_clocks::compare(paths, document.as_ref(), ANSWER_TIMEOUT).await;
            // Until the machine has an address, a lease may still bring a time server.
            if has_address || document.is_some() {
                let problems = problems(&chronyd.servers, chronyd.attempts.progress, &comparison);
                for problem in report(paths, &Kind::Clock, problems) {
                    log_problem(&problem);
                }
            }

            let (correction, mut interval) = follower.decide(&comparison, clock::uptime());
            if let Some(correction) = correction {
                let to = UnixTime::from_millis(comparison.own.unix_ms.saturating_add_signed(correction.offset_ms));
                // A peer's time never ranks as a time server's. Otherwise two nodes could vouch for each other.
                let source = correction.source.min(Source::Hardware);
                // After a correction, the clocks are compared again at once.
                interval = Duration::ZERO;
                if let Err(error) = clocks::set(paths, to, &correction.peer, source) {
                    warn!("{error}; trying again");
                    interval = RETRY_DELAY;
                }
            }
            next_comparison = Instant::now() + interval;
        }

        let poll_until_change = async {
            loop {
                sleep_until(next_poll).await;
                let has_changed = poll(paths, &mut chronyd, &mut detector);
                next_poll = Instant::now() + POLL_INTERVAL;
                if has_changed {
                    break;
                }
            }
        };

        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            () = watch.changed() => {}
            () = sleep_until(next_comparison) => {}
            () = poll_until_change => next_comparison = Instant::now(),
        }
    }
}

/// Handles a jump of the clock, and the state of chronyd. Returns whether either has changed.
fn poll(paths: &Paths, chronyd: &mut Chronyd, detector: &mut Detector) -> bool {
    let before = chronyd.attempts.progress;
    let jump = clocks::sample(paths).and_then(|sample| detector.observe(sample));
    match jump {
        Some(Jump::Paused) => chronyd.attempts.start_over(),
        Some(Jump::Stepped) if before == Progress::Synchronized => chronyd.attempts.start_over(),
        // While chronyd awaits the first answers of its servers, the correction is left to them.
        Some(Jump::Behind(lost)) if chronyd.servers.is_empty() || before != Progress::Starting => {
            let now = clock::reading(paths);
            let to = UnixTime::from_millis(now.unix_ms) + lost;
            if let Err(error) =
                clocks::set(paths, to, "the hardware clock after a pause", now.source.min(Source::Hardware))
            {
                warn!("{error}; check the hardware clock");
            }
            *detector = Detector::new(clocks::sample(paths));
            chronyd.attempts.start_over();
        }
        Some(Jump::Stepped | Jump::Behind(_)) | None => {}
    }

    chronyd.poll();
    let progress = chronyd.attempts.progress;
    if progress == Progress::Synchronized && before != progress {
        info!("the clock follows a time server: {}", chronyd.servers.join(" "));
        clocks::keep(paths, Source::Server);
        *detector = Detector::new(clocks::sample(paths));
    }

    jump.is_some() || progress != before
}
