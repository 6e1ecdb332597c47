//! The queue of broadcasts. Each message is sent a limited number of times, to random members.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use crate::Name;

/// The number of decimal digits of `members`, which equals ceil(log10(members + 1)); at least 1.
pub fn digits(members: usize) -> u32 {
    members.checked_ilog10().map_or(1, |log| log + 1)
}

/// memberlist's retransmit limit for a cluster of `members`. A leaving node waits for this many transmissions.
pub fn memberlist_retransmit_limit(multiplier: u32, members: usize) -> u32 {
    multiplier.saturating_mul(digits(members)).max(1)
}

/// How often this node sends a message in a cluster of `members`. The receivers are random. With 4 transmissions,
/// memberlist's limit in a small cluster, one message in fifty misses a node, which then waits for the next push/pull.
/// With 12 transmissions, the default minimum here, one message in 100,000 does.
pub fn retransmit_limit(multiplier: u32, members: usize) -> u32 {
    memberlist_retransmit_limit(multiplier, members).max(multiplier.saturating_mul(3))
}

/// Identifies a queued message for [`Queue::was_sent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(u64);

/// The order of sending: an urgent message first, then the least often sent, then the largest, then the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_urgent: Reverse<bool>,
    sent: u32,
    size: Reverse<u32>,
    ticket: Reverse<Ticket>,
}

impl Rank {
    fn new(size: usize, ticket: Ticket) -> Rank {
        // No message has 4 GiB.
        let size = Reverse(u32::try_from(size).unwrap_or(u32::MAX));
        Rank { is_urgent: Reverse(false), sent: 0, size, ticket: Reverse(ticket) }
    }
}

#[derive(Clone, Debug)]
struct Broadcast {
    bytes: Box<[u8]>,
    about: Option<Name>,
}

/// Messages to broadcast, each several times.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    waiting: BTreeMap<Rank, Broadcast>,
    /// The index: for each member, the rank of the queued message about it.
    about: HashMap<Name, Rank>,
    next: u64,
}

impl Queue {
    /// Queues a message. It replaces an older message that is `about` the same member.
    pub fn push(&mut self, about: Option<Name>, bytes: Vec<u8>) -> Ticket {
        self.next += 1;
        let ticket = Ticket(self.next);
        let rank = Rank::new(bytes.len(), ticket);
        if let Some(name) = &about
            && let Some(older) = self.about.insert(name.clone(), rank)
        {
            self.waiting.remove(&older);
        }
        self.waiting.insert(rank, Broadcast { bytes: bytes.into(), about });
        ticket
    }

    /// Puts a message before all others. Otherwise it would be sent again only after every newer message had been sent
    /// equally often.
    pub fn make_urgent(&mut self, ticket: Ticket) {
        let Some((rank, broadcast)) = self.waiting.extract_if(.., |rank, _| rank.ticket.0 == ticket).next() else {
            return;
        };
        self.requeue(Rank { is_urgent: Reverse(true), ..rank }, broadcast);
    }

    /// Returns the messages for one packet: as many as fit into `max_bytes` bytes, each with `overhead` more bytes. A
    /// message that has been sent `limit` times is removed.
    pub fn take(&mut self, overhead: usize, max_bytes: usize, limit: u32) -> Vec<Vec<u8>> {
        let mut chosen = Vec::new();
        let mut used = 0;
        let mut ranks = self.waiting.range(..);
        while used + overhead < max_bytes {
            let free = max_bytes - used - overhead;
            let Some((rank, broadcast)) = ranks.next() else { break };
            if broadcast.bytes.len() > free {
                // Continue with the largest message that fits among those sent equally often. If none fits, continue
                // with those sent once more. The highest ticket sorts first among messages of the same size.
                let first_fitting =
                    Rank { is_urgent: rank.is_urgent, sent: rank.sent, ..Rank::new(free, Ticket(u64::MAX)) };
                ranks = self.waiting.range(first_fitting..);
                continue;
            }
            used += overhead + broadcast.bytes.len();
            chosen.push(*rank);
        }
        chosen.into_iter().filter_map(|rank| self.send(rank, limit)).collect()
    }

    /// Returns a message and counts it as sent once more. Removes it once it has been sent `limit` times.
    fn send(&mut self, rank: Rank, limit: u32) -> Option<Vec<u8>> {
        let broadcast = self.waiting.remove(&rank)?;
        let again = Rank { sent: rank.sent + 1, ..rank };
        if again.sent >= limit {
            self.forget(broadcast.about);
            return Some(broadcast.bytes.into_vec());
        }
        let bytes = broadcast.bytes.to_vec();
        self.requeue(again, broadcast);
        Some(bytes)
    }

    fn requeue(&mut self, rank: Rank, broadcast: Broadcast) {
        if let Some(indexed) = broadcast.about.as_ref().and_then(|name| self.about.get_mut(name)) {
            *indexed = rank;
        }
        self.waiting.insert(rank, broadcast);
    }

    /// Whether the message was sent `times` times, or is no longer queued.
    pub fn was_sent(&self, ticket: Ticket, times: u32) -> bool {
        self.waiting.keys().find(|rank| rank.ticket.0 == ticket).is_none_or(|rank| rank.sent >= times)
    }

    /// Whether the message is still queued, to be sent again.
    #[cfg(test)]
    pub fn holds(&self, ticket: Ticket) -> bool {
        !self.was_sent(ticket, u32::MAX)
    }

    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Drops the most often sent messages until at most `max_len` are left.
    pub fn prune(&mut self, max_len: usize) {
        while self.waiting.len() > max_len {
            self.forget_last();
        }
    }

    /// Like [`Queue::prune`], but keeps messages that were never sent.
    pub fn prune_sent(&mut self, max_len: usize) {
        while self.waiting.len() > max_len && self.waiting.last_key_value().is_some_and(|(rank, _)| rank.sent > 0) {
            self.forget_last();
        }
    }

    /// Drops the message that was sent most often.
    fn forget_last(&mut self) {
        if let Some((_, broadcast)) = self.waiting.pop_last() {
            self.forget(broadcast.about);
        }
    }

    /// Removes the name of a dropped message from the index.
    fn forget(&mut self, about: Option<Name>) {
        let Some(name) = about else { return };
        let was_indexed = self.about.remove(&name).is_some();
        if was_indexed && self.about.is_empty() {
            // The index may be large after a burst of messages about all members.
            self.about.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Queue, digits, retransmit_limit};

    fn text(taken: Vec<Vec<u8>>) -> Vec<String> {
        taken.into_iter().map(|bytes| String::from_utf8(bytes).expect("text")).collect()
    }

    #[test]
    fn the_limit_grows_with_the_digits_of_the_cluster() {
        for members in 1..20_000_usize {
            let formula = (members as f64 + 1.0).log10().ceil();
            assert_eq!(f64::from(digits(members)), formula, "{members}");
            assert_eq!(f64::from(retransmit_limit(4, members)), 4.0 * formula.max(3.0), "{members}");
        }
        assert_eq!(digits(0), 1);
        assert_eq!(retransmit_limit(0, 5), 1);
    }

    #[test]
    fn an_urgent_message_goes_before_newer_ones_until_it_is_replaced() {
        let mut queue = Queue::default();
        let ticket = queue.push(Some("me".into()), b"leave".to_vec());
        queue.make_urgent(ticket);
        for _ in 0..3 {
            queue.push(None, b"other".to_vec());
            assert_eq!(text(queue.take(0, 5, 9)), ["leave"]);
        }

        queue.push(Some("me".into()), b"alive".to_vec());
        assert!(!queue.holds(ticket));
    }

    #[test]
    fn was_sent_counts_transmissions_and_is_true_for_a_dropped_message() {
        let mut queue = Queue::default();
        let ticket = queue.push(None, b"a".to_vec());
        assert!(!queue.was_sent(ticket, 1));
        queue.take(2, 100, 3);
        assert!(queue.was_sent(ticket, 1));
        assert!(!queue.was_sent(ticket, 2));
        queue.prune(0);
        assert!(queue.was_sent(ticket, 9));
    }

    #[test]
    fn a_message_is_removed_at_the_retransmit_limit() {
        let mut queue = Queue::default();
        let ticket = queue.push(None, b"a".to_vec());
        for _ in 0..3 {
            assert!(queue.holds(ticket));
            assert_eq!(text(queue.take(2, 100, 3)), ["a"]);
        }
        assert!(!queue.holds(ticket));
        assert!(queue.is_empty());
        let taken = queue.take(2, 100, 3);
        assert!(taken.is_empty(), "{taken:?}");
    }

    #[test]
    fn the_least_sent_goes_first_then_the_largest_then_the_newest() {
        let mut queue = Queue::default();
        queue.push(None, b"long, but sent".to_vec());
        queue.take(2, 100, 9);
        for message in ["bb1", "bb2", "a"] {
            queue.push(None, message.into());
        }
        assert_eq!(text(queue.take(2, 100, 9)), ["bb2", "bb1", "a", "long, but sent"]);
    }

    #[test]
    fn a_packet_takes_what_fits_with_its_overhead() {
        let mut queue = Queue::default();
        for message in ["12345678", "1234", "123"] {
            queue.push(None, message.into());
        }
        assert_eq!(text(queue.take(2, 6, 9)), ["1234"]);
        assert_eq!(text(queue.take(2, 11, 9)), ["12345678"]);
        assert_eq!(text(queue.take(2, 11, 9)), ["123", "1234"]);
        let taken = queue.take(2, 2, 9);
        assert!(taken.is_empty(), "{taken:?}");
        let taken = queue.take(2, 0, 9);
        assert!(taken.is_empty(), "{taken:?}");
        assert_eq!(queue.len(), 3);
    }

    #[test]
    fn a_broadcast_replaces_an_older_one_about_the_member() {
        let mut queue = Queue::default();
        let first = queue.push(Some("x".into()), b"suspect".to_vec());
        queue.push(Some("y".into()), b"other".to_vec());
        queue.take(2, 100, 9);
        queue.push(Some("x".into()), b"alive".to_vec());
        assert!(!queue.holds(first));
        assert_eq!(text(queue.take(2, 100, 9)), ["alive", "other"]);
        queue.push(None, b"event".to_vec());
        queue.push(None, b"event".to_vec());
        assert_eq!(queue.len(), 4);
    }

    #[test]
    fn unsent_messages_stay_in_a_queue_that_is_too_long() {
        let mut queue = Queue::default();
        let [once, twice] = ["once", "twice and longer"].map(|message| queue.push(None, message.into()));
        queue.take(2, 20, 9);
        queue.take(2, 100, 9);
        let new = ["x", "y"].map(|name| queue.push(Some(name.into()), b"new".to_vec()));

        queue.prune_sent(3);
        assert!(queue.holds(once));
        assert!(!queue.holds(twice));

        queue.prune_sent(1);
        assert!(!queue.holds(once));
        assert!(new.iter().all(|ticket| queue.holds(*ticket)));
    }

    #[test]
    fn a_queue_that_is_too_long_forgets_the_most_sent() {
        let mut queue = Queue::default();
        queue.push(Some("x".into()), b"old".to_vec());
        queue.take(2, 100, 9);
        queue.push(None, b"new".to_vec());
        queue.prune(1);
        assert_eq!(text(queue.take(2, 100, 9)), ["new"]);
        queue.push(Some("x".into()), b"again".to_vec());
        assert_eq!(queue.len(), 2);
    }
}
