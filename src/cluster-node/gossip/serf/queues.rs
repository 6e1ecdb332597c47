//! Serf's three queues of broadcasts. A packet is filled with intents first, then with queries, then with user events.

use crate::swim::Queue;
use crate::swim::broadcast::{Ticket, memberlist_retransmit_limit, retransmit_limit};

/// Size limit of a message. A longer one fits into no packet and would stay queued for ever: of memberlist's 1400
/// bytes, encryption takes 29 and the framing 5.
const MAX_BROADCAST_BYTES: usize = 1400 - 29 - 5;

/// A queue with more messages is pruned at once to half of this number. A flood of messages could otherwise use too
/// much memory before the next periodic check.
const HARD_QUEUE_LIMIT: usize = 8192;

#[derive(Debug)]
pub(super) struct Queues {
    pub intents: Queue,
    pub queries: Queue,
    pub events: Queue,
    multiplier: u32,
}

/// Queues a message and returns its ticket; `None` if it is too long to be sent.
pub(super) fn push(queue: &mut Queue, bytes: Vec<u8>) -> Option<Ticket> {
    if bytes.len() > MAX_BROADCAST_BYTES {
        return None;
    }
    let ticket = queue.push(None, bytes);
    if queue.len() > HARD_QUEUE_LIMIT {
        queue.prune(HARD_QUEUE_LIMIT / 2);
    }
    Some(ticket)
}

impl Queues {
    pub fn new(multiplier: u32) -> Queues {
        Queues { intents: Queue::default(), queries: Queue::default(), events: Queue::default(), multiplier }
    }

    /// Returns the messages for one packet: as many as fit into `max_bytes` bytes, each with `overhead` more bytes. In
    /// a cluster with more `members`, each message is sent more often.
    pub fn take(&mut self, overhead: usize, max_bytes: usize, members: usize) -> Vec<Vec<u8>> {
        let limit = retransmit_limit(self.multiplier, members);
        let mut taken: Vec<Vec<u8>> = Vec::new();
        for queue in [&mut self.intents, &mut self.queries, &mut self.events] {
            let used: usize = taken.iter().map(|bytes| bytes.len() + overhead).sum();
            taken.extend(queue.take(overhead, max_bytes.saturating_sub(used), limit));
        }
        taken
    }

    /// Whether an intent was sent often enough to have reached most of the `members`.
    pub fn was_disseminated(&self, intent: Ticket, members: usize) -> bool {
        self.intents.was_sent(intent, memberlist_retransmit_limit(self.multiplier, members))
    }

    /// All queues, each with its name for the log.
    pub fn each(&mut self) -> [(&'static str, &mut Queue); 3] {
        [("Intent", &mut self.intents), ("Event", &mut self.events), ("Query", &mut self.queries)]
    }

    pub fn len(&self) -> usize {
        self.intents.len() + self.queries.len() + self.events.len()
    }
}

#[cfg(test)]
mod tests {
    use super::{HARD_QUEUE_LIMIT, MAX_BROADCAST_BYTES, Queues, push};

    #[test]
    fn intents_are_sent_before_queries_and_queries_before_events() {
        let mut queues = Queues::new(4);
        push(&mut queues.events, b"event".to_vec());
        push(&mut queues.queries, b"query".to_vec());
        push(&mut queues.intents, b"intent".to_vec());
        let taken = queues.take(2, 22, 1);
        assert_eq!(taken, [b"intent".to_vec(), b"query".to_vec(), b"event".to_vec()]);
        assert_eq!(queues.take(2, 15, 1), [b"intent".to_vec(), b"query".to_vec()]);
    }

    #[test]
    fn an_oversized_message_is_not_queued() {
        let mut queues = Queues::new(4);
        assert_eq!(push(&mut queues.events, vec![0; MAX_BROADCAST_BYTES + 1]), None);
        assert!(push(&mut queues.events, vec![0; MAX_BROADCAST_BYTES]).is_some());
        assert_eq!(queues.take(3, 1400 - 2 - 29, 1).len(), 1);
    }

    #[test]
    fn a_queue_is_bounded() {
        let mut queues = Queues::new(4);
        (0..3 * HARD_QUEUE_LIMIT).for_each(|_| assert!(push(&mut queues.events, vec![0]).is_some()));
        assert!(queues.len() <= HARD_QUEUE_LIMIT, "{}", queues.len());
    }
}
