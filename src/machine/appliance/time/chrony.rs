//! chronyd's configuration, its table of sources, and when it is started again.
//!
//! chronyd takes many polls to believe that the clock has jumped, and to retry a silent server. A new chronyd needs
//! only seconds for both.

use std::net::IpAddr;
use std::time::Duration;

use base::Time;

/// A server agrees with the clock if its last answer was at most this far off.
const MAX_OFFSET_SECS: f64 = 2.0;
/// The burst of queries with which chronyd starts is over after this time.
const START_PERIOD: Duration = Duration::from_secs(20);
/// The time between two starts doubles from this value up to `MAX_RESTART_DELAY`, because a server may limit the rate
/// of queries.
const MIN_RESTART_DELAY: Duration = Duration::from_secs(30);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(480);

/// The content of `chrony.conf`. chronyd listens on no port, and steps the clock whenever it is a second off.
pub fn configuration(servers: &[String]) -> String {
    // A Windows server without a source of its own claims an error of 10 s, which the default distance would refuse.
    let mut text = "cmdport 0\npidfile /\nmakestep 1 -1\nmaxdistance 16\n".to_owned();
    for server in servers {
        let (directive, is_local) = match server.parse() {
            Ok(IpAddr::V4(ip)) => ("server", ip.is_private() || ip.is_link_local() || ip.is_loopback()),
            Ok(IpAddr::V6(ip)) => ("server", ip.is_unique_local() || ip.is_loopback()),
            Err(_) => ("pool", false),
        };
        // The intervals are powers of two, in seconds. Public servers allow one query in 64 s.
        let (min, max) = if is_local { (4, 4) } else { (6, 8) };
        text += &format!("{directive} {server} iburst minpoll {min} maxpoll {max}\n");
    }
    text
}

/// A server that has answered one of the last eight queries.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Answer {
    is_selected: bool,
    offset_secs: f64,
}

impl Answer {
    /// Parses a record of `chronyc -c sources`; `None` for a silent server.
    pub fn parse(record: &str) -> Option<Answer> {
        let fields: Vec<&str> = record.split(',').collect();
        let [_mode, state, _address, _stratum, _poll, reach, _age, offset, ..] = *fields.as_slice() else {
            return None;
        };
        if reach == "0" {
            return None;
        }
        Some(Answer { is_selected: state == "*", offset_secs: offset.parse().ok()? })
    }

    fn agrees(&self) -> bool {
        self.offset_secs.abs() <= MAX_OFFSET_SECS
    }
}

/// What chronyd has achieved with its present servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Progress {
    /// It has no servers, or waits for their first answers.
    #[default]
    Starting,
    /// No server answers.
    Silent,
    /// Servers answer, but chronyd follows none, for example because two contradict each other.
    Undecided,
    /// The clock has the time of a server.
    Synchronized,
}

/// The runs of chronyd with one list of servers.
#[derive(Debug, Default)]
pub struct Attempts {
    /// The result so far.
    pub progress: Progress,
    /// `None` if a start is due.
    started: Option<Time>,
    restart_delay: Duration,
}

impl Attempts {
    /// Makes a start due.
    pub fn start_over(&mut self) {
        self.started = None;
        self.restart_delay = Duration::ZERO;
    }

    /// Takes the answers that chronyd has. Returns whether a new chronyd must replace it.
    pub fn observe(&mut self, answers: &[Answer], now: Time) -> bool {
        // How long this chronyd has run; `None` if a start is due.
        let age = self.started.map(|started| now.since(started));
        if age.is_some() && answers.iter().any(|answer| answer.is_selected && answer.agrees()) {
            self.progress = Progress::Synchronized;
            self.restart_delay = MIN_RESTART_DELAY;
            return false;
        }

        if self.progress == Progress::Synchronized {
            self.progress = Progress::Starting;
        } else if age.is_some_and(|age| age >= START_PERIOD) {
            self.progress = if answers.is_empty() { Progress::Silent } else { Progress::Undecided };
        }

        // A running chronyd is replaced after the delay, unless a server agrees with the clock.
        let is_due = age.is_none_or(|age| age >= self.restart_delay && !answers.iter().any(Answer::agrees));
        if is_due {
            self.started = Some(now);
            self.restart_delay = self.restart_delay.saturating_mul(2).clamp(MIN_RESTART_DELAY, MAX_RESTART_DELAY);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::Progress::{self, Silent, Starting, Synchronized, Undecided};
    use super::{Answer, Attempts, Time, configuration};

    const GOOD: &str = "^,*,10.99.0.254,1,4,17,3,-0.000012000,-7200.000100000,0.000900000\n";
    const JUMPED: &str = "^,~,10.99.0.254,1,4,37,1,-7200.000000000,-7200.000000000,0.000900000\n";
    const SILENT: &str = "^,?,10.99.0.254,0,4,0,4294967295,0.000000000,0.000000000,0.000000000\n";

    fn observe(attempts: &mut Attempts, table: &str, now: u64) -> (bool, Progress) {
        (
            attempts.observe(&Vec::from_iter(table.lines().filter_map(Answer::parse)), Time::from_secs(now)),
            attempts.progress,
        )
    }

    #[test]
    fn a_jump_restarts_chronyd_but_one_wrong_server_does_not() {
        let attempts = &mut Attempts::default();
        assert_eq!(observe(attempts, "", 0), (true, Starting));
        assert_eq!(observe(attempts, GOOD, 10), (false, Synchronized));
        assert_eq!(observe(attempts, JUMPED, 100), (true, Starting));
        assert_eq!(observe(attempts, &[JUMPED, SILENT, GOOD].concat(), 200), (false, Synchronized));
        attempts.start_over();
        assert_eq!(observe(attempts, GOOD, 205), (true, Starting), "an answer from before start_over has counted");
        assert_eq!(observe(attempts, &[JUMPED, GOOD].concat().replace('*', "x"), 900), (false, Undecided));
    }

    #[test]
    fn failed_attempts_become_rarer() {
        for (table, progress) in [(SILENT, Silent), ("506 Cannot talk to daemon", Silent), (JUMPED, Undecided)] {
            let attempts = &mut Attempts::default();
            let starts = Vec::from_iter((0..1500).filter(|now| observe(attempts, table, *now).0));
            assert_eq!(starts, vec![0, 30, 90, 210, 450, 930, 1410]);
            assert_eq!(attempts.progress, progress);
        }
    }

    #[test]
    fn only_a_local_server_is_asked_often() {
        let text = configuration(&["10.0.0.1", "2001:db8::1", "pool.example"].map(String::from));
        let servers = "server 10.0.0.1 iburst minpoll 4 maxpoll 4\nserver 2001:db8::1 iburst minpoll 6 maxpoll 8\n\
                       pool pool.example iburst minpoll 6 maxpoll 8\n";
        assert!(text.ends_with(servers), "{text}");
    }
}
