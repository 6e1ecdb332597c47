//! Tracks the address at which other members reach this host, since it may change while the host runs.

use std::net::IpAddr;
use std::time::Duration;

use base::Time;

/// A new address must stay for this long before it is announced. The renewal of a lease removes the old address
/// first, and an interface that comes back up may get the same one again.
pub const STABLE_TIME: Duration = Duration::from_secs(2);

/// Whether a host that has two addresses should announce `preferred` in place of `shown`. `shown` is the address that
/// gossip shows now, and `preferred` is the one that the host would choose at a start.
///
/// `sources` are the source addresses of the host's routes to the other members, and the address that more of these
/// routes use wins. So a new default route, such as that of a VPN, does not take a node from the network of its
/// cluster. On a tie `preferred` wins, unless `shown` is among `lans`, the host's addresses on LANs, and `preferred` is
/// not, as with the address of a tunnel.
pub fn is_better(preferred: IpAddr, shown: IpAddr, lans: &[IpAddr], sources: impl Iterator<Item = IpAddr>) -> bool {
    if preferred == shown || preferred.is_ipv4() != shown.is_ipv4() {
        return false;
    }

    let mut routes_from_preferred = 0_usize;
    let mut routes_from_shown = 0_usize;
    for source in sources {
        if source == preferred {
            routes_from_preferred += 1;
        } else if source == shown {
            routes_from_shown += 1;
        }
    }

    let would_leave_lan = lans.contains(&shown) && !lans.contains(&preferred);
    if would_leave_lan { routes_from_preferred > routes_from_shown } else { routes_from_preferred >= routes_from_shown }
}

/// Debounces changes of the host's address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AddressTracker {
    /// The new address that was found, and since when.
    candidate: Option<(IpAddr, Time)>,
    /// The last address that [`AddressTracker::update`] has returned.
    announced: Option<IpAddr>,
}

impl AddressTracker {
    /// Checks whether this node has to announce another address. `seen_at` is the address that other members use, `own`
    /// are the host's addresses, and `found` is the address at which the members could reach the host now. Returns each
    /// new address only once, and none while the host still has `seen_at`.
    pub fn update(&mut self, seen_at: IpAddr, own: &[IpAddr], found: Option<IpAddr>, now: Time) -> Option<IpAddr> {
        let found = match found {
            Some(found) if !own.contains(&seen_at) => found,
            _ => {
                *self = AddressTracker::default();
                return None;
            }
        };

        let (address, since) = *self.candidate.get_or_insert((found, now));
        if address != found {
            self.candidate = Some((found, now));
            return None;
        }
        if now.since(since) < STABLE_TIME || self.announced == Some(found) {
            return None;
        }
        self.announced = Some(found);
        Some(found)
    }

    /// The time until the next check is due; `None` if no change is pending.
    pub fn until_due(&self, now: Time) -> Option<Duration> {
        let (address, since) = self.candidate?;
        if self.announced == Some(address) {
            return None;
        }
        let due = since + STABLE_TIME;
        Some(due.since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::{AddressTracker, Duration, STABLE_TIME, Time, is_better};
    use std::net::IpAddr;

    fn at(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn a_new_default_route_counts_unless_more_members_are_reached_from_the_old_address() {
        let old = at("10.9.9.9");
        let new = at("192.0.2.1");
        for (sources, moves) in [(vec![], true), (vec![old, new], true), (vec![old, old, new], false)] {
            assert_eq!(is_better(new, old, &[old, new], sources.into_iter()), moves);
        }
        assert!(!is_better(at("2001:db8::1"), old, &[], [].into_iter()));
    }

    #[test]
    fn a_vpn_takes_a_node_from_its_lan_only_with_most_members() {
        let lan = at("192.168.1.10");
        let vpn = at("10.8.0.2");
        for (sources, moves) in [(vec![], false), (vec![lan, vpn], false), (vec![lan, vpn, vpn], true)] {
            assert_eq!(is_better(vpn, lan, &[lan], sources.into_iter()), moves);
        }
        assert!(is_better(lan, vpn, &[lan], [].into_iter()));
    }

    #[test]
    fn a_host_that_keeps_its_address_stays_whatever_else_it_gets() {
        let one = at("192.0.2.1");
        let two = at("192.0.2.2");
        let mut tracker = AddressTracker::default();
        for now in [0, 1, 100] {
            assert_eq!(tracker.update(one, &[two, one], Some(two), Time::from_secs(now)), None);
            assert_eq!(tracker.until_due(Time::from_secs(now)), None);
        }
    }

    #[test]
    fn a_new_address_is_reported_once_after_it_is_stable() {
        let old = at("192.0.2.1");
        let new = at("192.0.2.2");
        let mut tracker = AddressTracker::default();

        // The host has no address for a while: there is nothing to announce.
        assert_eq!(tracker.update(old, &[], None, Time::from_secs(10)), None);
        assert_eq!(tracker.until_due(Time::from_secs(10)), None);

        assert_eq!(tracker.update(old, &[new], Some(new), Time::from_secs(20)), None);
        assert_eq!(tracker.until_due(Time::from_secs(20)), Some(STABLE_TIME));
        assert_eq!(tracker.update(old, &[new], Some(new), Time::from_secs(21)), None);
        assert_eq!(tracker.until_due(Time::from_secs(21)), Some(STABLE_TIME - Duration::from_secs(1)));
        assert_eq!(tracker.update(old, &[new], Some(new), Time::from_secs(20 + STABLE_TIME.as_secs())), Some(new));
        assert_eq!(tracker.update(old, &[new], Some(new), Time::from_secs(30)), None);
        assert_eq!(tracker.until_due(Time::from_secs(30)), None);

        // The other members now use the new address; then the host gets the old one again.
        assert_eq!(tracker.update(new, &[new], Some(new), Time::from_secs(31)), None);
        assert_eq!(tracker.update(new, &[old], Some(old), Time::from_secs(40)), None);
        assert_eq!(tracker.update(new, &[old], Some(old), Time::from_secs(40 + STABLE_TIME.as_secs())), Some(old));
    }

    #[test]
    fn an_unstable_address_is_not_reported() {
        let old = at("192.0.2.1");
        let new = at("192.0.2.2");
        let third = at("192.0.2.3");
        let mut tracker = AddressTracker::default();

        for (now, host) in [(0, new), (1, third), (2, new), (3, third)] {
            assert_eq!(tracker.update(old, &[host], Some(host), Time::from_secs(now)), None);
        }
        assert_eq!(tracker.update(old, &[third], Some(third), Time::from_secs(3 + STABLE_TIME.as_secs())), Some(third));

        // The old address returns before another one was announced.
        let mut tracker = AddressTracker::default();
        assert_eq!(tracker.update(old, &[new], Some(new), Time::ZERO), None);
        assert_eq!(tracker.update(old, &[old], Some(old), Time::from_secs(1)), None);
        assert_eq!(tracker.update(old, &[new], Some(new), Time::from_secs(9)), None);
    }
}
