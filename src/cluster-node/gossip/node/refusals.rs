//! Counts refused packets and requests. Each kind is logged at most once a minute.

use std::net::SocketAddr;

use crate::rate_limit::RateLimiter;
use crate::swim::Warning;
use crate::wire::Refusal;
use base::Time;

/// The total number of refusals, and the rate limiter for their log lines.
#[derive(Debug, Default)]
pub struct Refusals {
    limiter: RateLimiter<&'static str>,
    total: u64,
}

impl Refusals {
    /// Counts one refusal of the kind `what`. Returns the line to log, unless the rate limit suppresses it.
    pub fn count(&mut self, now: Time, what: &'static str, from: Option<SocketAddr>, why: &str) -> Option<String> {
        self.total += 1;
        let more = self.limiter.count(now, what)?;
        let from = from.map(|from| format!(" from={from}")).unwrap_or_default();
        Some(format!("memberlist: {what}: {why}{from}{more}"))
    }

    /// Number of all refusals.
    pub fn total(&self) -> u64 {
        self.total
    }
}

/// The kind under which a refused packet is logged. Each reason has its own kind, so that frequent refusals for one
/// reason do not suppress the lines of another.
pub fn kind(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::Label => "Packet of another cluster refused",
        Refusal::Plain => "Plain packet refused",
        Refusal::Encrypted => "Encrypted packet refused",
        Refusal::Key => "Packet of another key refused",
        Refusal::Replayed => "Packet heard before refused",
        Refusal::Checksum | Refusal::Malformed(_) => "Broken packet refused",
    }
}

/// The kind under which a warning is logged.
pub fn topic(warning: &Warning) -> &'static str {
    match warning {
        Warning::Misdirected { .. } => "Got ping for unexpected node",
        Warning::OnlyStreams(_) => "Was able to connect over TCP but UDP probes failed, network may be misconfigured",
        Warning::Full(_) => "Too many members",
        Warning::Unusable { .. } => "Member refused",
        Warning::Irrefutable(_) => "Accusation refused",
        Warning::TooManyRelays => "Too many indirect pings",
        Warning::Incompatible(_) => "Failed push/pull merge",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Refusals;
    use base::Time;

    #[test]
    fn a_flood_of_refusals_logs_one_line_a_minute() {
        let mut refusals = Refusals::default();
        let from = "10.0.0.1:7".parse().ok();
        let at = |millis| Time::ZERO + Duration::from_millis(millis);
        let lines: Vec<_> =
            (0..130_000).filter_map(|millis| refusals.count(at(millis), "packet", from, "no key opens it")).collect();

        assert_eq!(
            lines,
            [
                "memberlist: packet: no key opens it from=10.0.0.1:7",
                "memberlist: packet: no key opens it from=10.0.0.1:7 (and 59999 more like it since)",
                "memberlist: packet: no key opens it from=10.0.0.1:7 (and 59999 more like it since)",
            ]
        );
        assert!(refusals.count(at(130_000), "stream", None, "cut").is_some());
        assert_eq!(refusals.total(), 130_001);
    }
}
