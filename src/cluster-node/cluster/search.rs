//! The search for lost nodes: which addresses a node remembers, and when it tries to join each of them.
//!
//! Gossip forgets a failed member after a day, and each half of a partitioned network looks healthy by itself. So the
//! address of a missing member is tried until that member is removed. All nodes that see each other share this work: together
//! they try one address every few seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::span::times;
use base::{Time, text};

/// Maximum number of remembered addresses (seeds). One that answers is enough to find all other nodes.
pub const MAX_SEEDS: usize = 16;

/// Number of seeds that are reserved for nodes that do not answer.
const RESERVED_LOST_SEEDS: usize = 8;

/// Interval between two join attempts of the whole cluster: each node's own interval is this times the number of nodes.
const CLUSTER_JOIN_INTERVAL: Duration = Duration::from_secs(5);

/// Up to this many nodes each try all of their lost addresses within [`ROUND`]. More nodes share the work.
const SMALL_CLUSTER_NODES: usize = 8;
const ROUND: Duration = Duration::from_secs(50);

/// The addresses that the node `own` remembers: those of the members that are `alive`, and those among the `known`
/// addresses that are lost. Members that are `gone` have left, and are forgotten.
///
/// The choice depends on the node's name: if all nodes remembered the same 16 hosts, the cluster would depend on those
/// hosts. Of the lost nodes, those that answered last come first.
pub fn remembered(own: &str, mut alive: Vec<String>, known: &[String], gone: &BTreeSet<String>) -> Vec<String> {
    alive.sort_by_cached_key(|address| hash(own, address));
    let mut lost: Vec<String> =
        known.iter().filter(|address| !alive.contains(address) && !gone.contains(*address)).cloned().collect();
    let unused_seeds = MAX_SEEDS.saturating_sub(alive.len());
    lost.truncate(unused_seeds.max(RESERVED_LOST_SEEDS));
    alive.truncate(MAX_SEEDS - lost.len());
    alive.append(&mut lost);
    alive
}

/// The order in which the node `own` prefers addresses.
fn hash(own: &str, address: &str) -> u64 {
    text::hash(own.bytes().chain([0]).chain(address.bytes()))
}

/// After this many refused joins in a row an address is tried less often. Fewer may mean that its node is starting.
const REFUSALS_BEFORE_BACKOFF: u32 = 3;

/// The first backoff of an address that refuses joins. It doubles after each further refusal, up to the maximum.
const MIN_BACKOFF: Duration = Duration::from_secs(60);
const MAX_BACKOFF: Duration = Duration::from_secs(3600);

/// The maximum backoff if this node is alone: its status shows the reason for a refusal only for two minutes after each
/// try, so the tries must be more frequent than that.
const MAX_BACKOFF_ALONE: Duration = Duration::from_secs(60);

/// The pause between two tries of an address grows: it is the time between the first and the last try, divided by this.
const AGE_PER_PAUSE: u64 = 20;
/// The limit of that pause, unless many addresses are lost. A healed partition has to end within a minute.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// When each lost address was tried.
#[derive(Clone, Debug, Default)]
pub struct Search {
    /// For each address: the times of the first and of the last try.
    asked: BTreeMap<String, (Time, Time)>,
    /// Addresses at which a node answers but refuses every join, as one of another cluster does: the number of
    /// refusals, and the time of the last one.
    refused: BTreeMap<String, (u32, Time)>,
    /// When the next address is due; `None` if none is lost.
    due: Option<Time>,
}

impl Search {
    /// The address that the node `own` has to try at `now`: the one that was tried longest ago. `None` if it is too
    /// early, or if none is `lost`. `nodes` is the number of nodes that see each other, with this one. `now` has
    /// whole seconds.
    pub fn next(&mut self, own: &str, lost: &[String], nodes: usize, now: Time) -> Option<String> {
        self.asked.retain(|address, _| lost.contains(address));
        let max_pause = MAX_PAUSE.max(times(CLUSTER_JOIN_INTERVAL, lost.len() as u64));
        let ready_at =
            |address: &String| self.backoff_end(address, MAX_BACKOFF).max(self.pause_end(address, max_pause));

        let Some(earliest) = lost.iter().map(ready_at).min() else {
            self.due = None;
            return None;
        };
        if earliest > now {
            self.due = Some(earliest);
            return None;
        }

        let interval = interval(nodes, lost.iter().filter(|address| self.may_try(address, now)).count());
        let ready: Vec<&String> = lost.iter().filter(|address| ready_at(address) <= now).collect();
        // All nodes lose the same members at the same moment, so each node adds its own jitter to the first attempt.
        let due = match self.due {
            Some(due) => due.min(now + interval),
            None => now + Duration::from_secs(hash(own, "") % interval.as_secs()),
        };
        self.due = Some(due);
        if now < due {
            return None;
        }

        let order = |address: &&String| (self.asked.get(*address).map(|(_, last)| *last), hash(own, address));
        let address = ready.into_iter().min_by_key(order)?.clone();
        self.due = Some(now + interval);
        let (_, last_try) = self.asked.entry(address.clone()).or_insert((now, now));
        *last_try = now;
        Some(address)
    }

    /// Records that the node at `address` answered at `now`, and refused the join.
    pub fn refuse(&mut self, address: &str, now: Time) {
        let (count, last) = self.refused.entry(address.to_owned()).or_default();
        *count = count.saturating_add(1);
        *last = now;
    }

    /// Forgets all refusals. It is called when this node's keys change: addresses that refused it may accept it now.
    pub fn clear_refusals(&mut self) {
        self.refused.clear();
        // The pauses between the tries start from zero again, too.
        self.asked.values_mut().for_each(|(first, last)| *first = *last);
    }

    /// Forgets the refusals of the addresses that are no longer lost.
    pub fn retain_refusals(&mut self, is_lost: impl Fn(&String) -> bool) {
        self.refused.retain(|address, _| is_lost(address));
    }

    /// Whether the refusals of `address` allow another try at `now`.
    pub fn may_try(&self, address: &str, now: Time) -> bool {
        self.backoff_end(address, MAX_BACKOFF) <= now
    }

    /// The addresses among `targets` that a node which is alone has to try at `now`.
    pub fn alone(&self, targets: &[String], now: Time) -> Vec<String> {
        targets.iter().filter(|address| self.backoff_end(address, MAX_BACKOFF_ALONE) <= now).cloned().collect()
    }

    /// When the pause after the last try of an address ends; zero if it was not tried. The pause is at most `max` long.
    fn pause_end(&self, address: &str, max: Duration) -> Time {
        let Some(&(first, last)) = self.asked.get(address) else { return Time::ZERO };
        last + Duration::from_secs(last.since(first).as_secs() / AGE_PER_PAUSE).min(max)
    }

    /// When the backoff of an address ends; zero if it has none. The backoff is at most `max` long.
    fn backoff_end(&self, address: &str, max: Duration) -> Time {
        match self.refused.get(address) {
            Some((refusals, last)) if *refusals >= REFUSALS_BEFORE_BACKOFF => {
                // The factor is 2 to the power of the further refusals.
                let doubled = 1_u64.checked_shl(refusals - REFUSALS_BEFORE_BACKOFF).unwrap_or(u64::MAX);
                *last + times(MIN_BACKOFF, doubled).min(max)
            }
            _ => Time::ZERO,
        }
    }

    /// When the next address is due; `None` if none is lost.
    pub fn due(&self) -> Option<Time> {
        self.due
    }
}

/// The interval between two join attempts of one node. It is a whole number of seconds, and at least one.
fn interval(nodes: usize, lost: usize) -> Duration {
    let shared = times(CLUSTER_JOIN_INTERVAL, nodes as u64);
    if nodes > SMALL_CLUSTER_NODES {
        return shared;
    }

    let per_address = Duration::from_secs(ROUND.as_secs() / lost.max(1) as u64);
    let shorter = shared.min(per_address);
    shorter.max(Duration::from_secs(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(numbers: std::ops::Range<u8>) -> Vec<String> {
        numbers.map(|n| format!("192.0.2.{n}:7946")).collect()
    }

    #[test]
    fn the_address_of_a_failed_member_is_remembered_unless_it_has_left() {
        let gone = addresses(3..4).into_iter().collect();
        let kept = |known: &[String]| super::remembered("a", addresses(1..3), known, &gone);
        let first = kept(&addresses(2..6));
        assert_eq!(
            first.iter().cloned().collect::<BTreeSet<_>>(),
            [1, 2, 4, 5].map(|n| format!("192.0.2.{n}:7946")).into()
        );
        assert_eq!(kept(&first), first);
    }

    #[test]
    fn each_half_of_a_large_cluster_remembers_the_other() {
        let gone = BTreeSet::new();
        let here = addresses(1..51);
        let all = addresses(1..101);
        let mut known = BTreeSet::new();
        let mut nodes_without_seed_there = 0;

        for own in (0..50).map(|at| format!("node{at}")) {
            let own = own.as_str();
            let before = remembered(own, all.clone(), &addresses(200..210), &gone);
            assert_eq!(before.len(), MAX_SEEDS);
            // The result is the same however long the network is partitioned.
            let after = (0..9).fold(before, |before, _| remembered(own, here.clone(), &before, &gone));
            assert_eq!(after.len(), MAX_SEEDS);

            let there: Vec<_> =
                after.into_iter().filter(|address| all.contains(address) && !here.contains(address)).collect();
            if there.is_empty() {
                nodes_without_seed_there += 1;
            }
            known.extend(there);
        }

        assert!(nodes_without_seed_there < 5, "{nodes_without_seed_there} of 50 remember no other node");
        assert!(known.len() > 40, "all of them remember only {}", known.len());
    }

    /// The addresses that this many nodes try within a minute, each with the index of the node that tries it.
    fn asked(nodes: usize, lost: &[String]) -> Vec<(usize, String)> {
        let mut searches = vec![Search::default(); nodes];
        let mut asked = Vec::new();
        for now in 1000..1060 {
            for (at, search) in searches.iter_mut().enumerate() {
                asked.extend(
                    search.next(&format!("node{at}"), lost, nodes, Time::from_secs(now)).map(|address| (at, address)),
                );
            }
        }
        asked
    }

    #[test]
    fn a_few_nodes_ask_each_address_within_a_minute_and_many_share_the_work() {
        for nodes in [1, 2, 5, 8] {
            for lost in [1, 3, 8] {
                let asked = asked(nodes, &addresses(1..lost + 1));
                for at in 0..nodes {
                    let by: BTreeSet<_> =
                        asked.iter().filter(|(by, _)| *by == at).map(|(_, address)| address).collect();
                    assert_eq!(by.len(), usize::from(lost), "{nodes} nodes, {lost} lost");
                }
            }
        }

        for nodes in [20, 100, 1000] {
            let count = asked(nodes, &addresses(1..9)).len();
            assert!((6..=24).contains(&count), "{count} by {nodes} nodes");
        }

        assert_eq!(asked(100, &[]), []);
    }

    #[test]
    fn an_address_where_each_join_is_refused_is_asked_rarely() {
        let mut search = Search::default();
        let lost = addresses(1..3);
        let stranger = &lost[0];
        let mut tries_of_stranger = 0;
        let mut tries_of_other = 0;
        let day = 24 * 3600;

        for now in 0..day {
            if let Some(address) = search.next("a", &lost, 2, Time::from_secs(now)) {
                if address == *stranger {
                    tries_of_stranger += 1;
                    search.refuse(&address, Time::from_secs(now));
                } else {
                    tries_of_other += 1;
                }
            }
        }

        assert!((24..40).contains(&tries_of_stranger), "{tries_of_stranger}");
        // The other address is tried every half minute.
        assert!((2800..3000).contains(&tries_of_other), "{tries_of_other}");
        assert_eq!(search.next("a", &lost[..1], 2, Time::from_secs(day)), None);
        let due = search.due().unwrap().secs();
        assert!((day + 1..=day + 3600).contains(&due), "{due}");

        // The address is that of a member again, and then it is lost once more.
        search.retain_refusals(|_| false);
        assert_eq!(search.next("a", &[], 2, Time::from_secs(day)), None);
        assert!((day..day + 11).any(|now| search.next("a", &lost[..1], 2, Time::from_secs(now)).is_some()));
    }

    #[test]
    fn a_node_that_is_alone_retries_a_refusing_address_every_minute() {
        let mut search = Search::default();
        let targets = addresses(1..3);
        let mut asked = 0;

        for now in (0..3600).step_by(10) {
            let asks = search.alone(&targets, Time::from_secs(now));
            assert!(asks.contains(&targets[1]), "{asks:?}");
            if asks.contains(&targets[0]) {
                asked += 1;
                search.refuse(&targets[0], Time::from_secs(now));
            }
        }

        assert!((60..65).contains(&asked), "{asked}");

        search.clear_refusals();
        assert_eq!(search.alone(&targets, Time::from_secs(3590)), targets);
    }

    #[test]
    fn many_long_lost_addresses_cost_little_and_do_not_delay_a_new_one() {
        let mut search = Search::default();
        let lost = addresses(1..41);
        let day = 24 * 3600;
        let mut ask = |lost: &[String], times: std::ops::Range<u64>| -> Vec<String> {
            times.filter_map(|now| search.next("a", lost, 2, Time::from_secs(now))).collect()
        };

        ask(&lost, 0..100);
        let late = ask(&lost, day..day + 1000);

        assert!(late.len() <= 200, "{}", late.len());
        assert!(lost.iter().all(|address| late.contains(address)), "{late:?}");
        let asked = ask(&addresses(1..42), day + 1000..day + 1011);
        assert!(asked.contains(&addresses(41..42)[0]), "{asked:?}");
    }

    #[test]
    fn due_returns_the_time_of_the_next_join_attempt() {
        let mut search = Search::default();
        let lost = addresses(1..2);
        assert_eq!(search.next("a", &[], 2, Time::from_secs(99)), None);
        assert_eq!(search.due().map(Time::secs), None);

        let first = (100..200).find(|now| search.next("a", &lost, 2, Time::from_secs(*now)).is_some()).unwrap();
        assert!(first <= 110, "{first}");
        assert_eq!(search.due().map(Time::secs), Some(first + 10));
        assert_eq!(search.next("a", &lost, 2, Time::from_secs(first + 9)), None);
        assert_eq!(search.next("a", &lost, 2, Time::from_secs(first + 10)), Some(lost[0].clone()));

        // If only few nodes of a large cluster still see each other, the delay is shorter.
        assert_eq!(search.next("a", &lost, 500, Time::from_secs(first + 11)), None);
        assert!(search.next("a", &lost, 500, Time::from_secs(first + 20)).is_some());
        assert_eq!(search.next("a", &lost, 1, Time::from_secs(first + 21)), None);
        assert_eq!(search.due().map(Time::secs), Some(first + 26));

        assert_eq!(search.next("a", &[], 2, Time::from_secs(first + 22)), None);
        assert_eq!(search.due().map(Time::secs), None);
    }
}
