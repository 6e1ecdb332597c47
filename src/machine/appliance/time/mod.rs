//! The decisions of the unit `time`: when the clock follows the peers, and what the status says about it.

pub mod chrony;
pub mod pause;

use std::time::Duration;

use base::Time;
use chrony::Progress;
use cluster::clocks::{Comparison, Correction};
use findings::{Finding, Kind, Severity};

/// The interval between comparisons with the peers while this clock needs no step, and while it does. An idle tunnel
/// carries a keepalive about once a minute anyway.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
const BUSY_INTERVAL: Duration = Duration::from_secs(10);

/// Decides when the clock is stepped to the time of the peers.
#[derive(Debug, Default)]
pub struct Follower {
    /// The correction that the comparisons have called for, and since when.
    proposed: Option<(Correction, Time)>,
}

impl Follower {
    /// Returns the step to make now, and the time until the next comparison. A correction must persist for
    /// [`BUSY_INTERVAL`], because the first peer that connects may be the one with the wrong clock.
    pub fn decide(&mut self, comparison: &Comparison, now: Time) -> (Option<Correction>, Duration) {
        let before = self.proposed.take();
        let Some(correction) = comparison.correction() else {
            return (None, IDLE_INTERVAL);
        };

        let since = match before {
            Some((proposed, since)) if proposed.agrees_with(&correction) => since,
            _ => now,
        };
        if now.since(since) >= BUSY_INTERVAL {
            return (Some(correction), BUSY_INTERVAL);
        }
        self.proposed = Some((correction, since));
        (None, BUSY_INTERVAL)
    }
}

/// The problems of the clock.
pub fn problems(servers: &[String], progress: Progress, comparison: &Comparison) -> Vec<Finding> {
    let message = if progress == Progress::Silent {
        Some(format!(
            "no time server answers yet: {}; check the network, or network.ntp in node.yaml",
            servers.join(" ")
        ))
    } else if progress == Progress::Undecided {
        Some(format!("no time server is trusted yet: {}; 'chronyc sources -v' shows their answers", servers.join(" ")))
    } else if servers.is_empty() && !comparison.has_server() {
        Some(
            "no time server is known, so the clock may be wrong; set network: {ntp: pool.ntp.org} by 'node-agent config edit'"
                .to_owned(),
        )
    } else {
        None
    };

    let about_servers = message.map(|text| Finding::from_message(Severity::Warning, Kind::Clock, "server", text));
    comparison.finding().into_iter().chain(about_servers).collect()
}

#[cfg(test)]
mod tests {
    use super::{BUSY_INTERVAL, Follower, IDLE_INTERVAL, Progress, Time, problems};
    use cluster::clocks::{Comparison, Reading, Source};
    use findings::Severity;

    fn comparison(peers: &[(u64, Source)]) -> Comparison {
        let reading = |ahead_secs: u64, source| Reading {
            unix_ms: (1_800_000_000 + ahead_secs) * 1000,
            source,
            is_established: false,
        };
        let peers = peers.iter().map(|(ahead, source)| ("peer".to_owned(), reading(*ahead, *source)));
        Comparison { own: reading(0, Source::Hardware), peers: peers.collect() }
    }

    #[test]
    fn the_clock_is_stepped_only_for_a_correction_that_persists() {
        let ahead = comparison(&[(3600, Source::Hardware)]);
        let outvoted = [(3600, Source::Hardware), (0, Source::Hardware)];
        let mut follower = Follower::default();

        assert_eq!(follower.decide(&ahead, Time::from_secs(0)), (None, BUSY_INTERVAL));
        assert_eq!(follower.decide(&comparison(&outvoted), Time::from_secs(10)).0, None);
        assert_eq!(follower.decide(&ahead, Time::from_secs(20)).0, None);
        assert_eq!(follower.decide(&ahead, Time::from_secs(21)).0, None);
        assert_eq!(
            follower.decide(&comparison(&[(7200, Source::Hardware)]), Time::from_secs(30)).0,
            None,
            "a different correction must restart the wait"
        );

        let (step, _) = follower.decide(&comparison(&[(7201, Source::Hardware)]), Time::from_secs(40));
        assert_eq!(step.map(|step| step.offset_ms), Some(7_201_000));
        assert_eq!(follower.decide(&comparison(&[(1, Source::Hardware)]), Time::from_secs(50)), (None, IDLE_INTERVAL));
    }

    #[test]
    fn a_missing_time_source_is_a_warning_unless_a_peer_has_one() {
        let texts = |servers: &[String], progress, peers: &[(u64, Source)]| -> Vec<String> {
            let problems = problems(servers, progress, &comparison(peers));
            assert!(problems.iter().all(|problem| problem.severity == Severity::Warning));
            problems.iter().map(|problem| problem.text.split([';', ',']).next().unwrap().to_owned()).collect()
        };
        let servers = ["10.99.0.254".to_owned()];

        assert_eq!(texts(&[], Progress::Starting, &[(0, Source::Hardware)]), ["no time server is known"]);
        assert_eq!(texts(&[], Progress::Starting, &[(0, Source::Server)]), [""; 0]);
        assert_eq!(texts(&servers, Progress::Starting, &[]), [""; 0]);
        assert_eq!(texts(&servers, Progress::Undecided, &[]), ["no time server is trusted yet: 10.99.0.254"]);
        assert_eq!(texts(&servers, Progress::Silent, &[]), ["no time server answers yet: 10.99.0.254"]);
        assert_eq!(
            texts(&[], Progress::Starting, &[(600, Source::Server)]),
            ["the clock of this node is 10 min behind that of peer"]
        );
    }
}
