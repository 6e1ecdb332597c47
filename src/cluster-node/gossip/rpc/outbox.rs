//! A client's pending output, with limits.

use std::collections::VecDeque;

/// Maximum number of pending stream records, as in Serf.
const MAX_PENDING_RECORDS: usize = 512;
/// With this many pending bytes, further replies to queries are dropped. The replies of 10,000 members fit.
const MAX_REPLY_BYTES: usize = 4 << 20;
/// With this many pending bytes, no further request of the client is read.
const BACKPRESSURE_BYTES: usize = 1 << 20;

/// Pending output, in the order of writing.
#[derive(Debug, Default)]
pub struct Outbox {
    waiting: VecDeque<Chunk>,
    /// Number of bytes of the first chunk that are already written.
    written: usize,
    bytes: usize,
    records: usize,
}

#[derive(Debug)]
struct Chunk {
    /// Whether the chunk is a record of a stream, and so counts towards [`MAX_PENDING_RECORDS`].
    is_record: bool,
    bytes: Vec<u8>,
}

impl Outbox {
    /// Adds a response. Responses are never dropped.
    pub fn answer(&mut self, bytes: Vec<u8>) {
        self.push(false, bytes);
    }

    /// Adds a record of a stream. False if it was dropped because too many are pending.
    pub fn record(&mut self, bytes: impl FnOnce() -> Vec<u8>) -> bool {
        if self.records >= MAX_PENDING_RECORDS {
            return false;
        }
        self.push(true, bytes());
        true
    }

    /// Adds a reply to a query, or drops it if too much is pending.
    pub fn reply(&mut self, bytes: Vec<u8>) {
        if self.bytes < MAX_REPLY_BYTES {
            self.push(false, bytes);
        }
    }

    fn push(&mut self, is_record: bool, bytes: Vec<u8>) {
        self.bytes += bytes.len();
        if is_record {
            self.records += 1;
        }
        self.waiting.push_back(Chunk { is_record, bytes });
    }

    /// The bytes to write next; may be empty.
    pub fn front(&self) -> &[u8] {
        self.waiting.front().and_then(|chunk| chunk.bytes.get(self.written..)).unwrap_or_default()
    }

    /// Removes `count` written bytes from [`Outbox::front`].
    pub fn wrote(&mut self, count: usize) {
        let Some(chunk) = self.waiting.front() else { return };
        let count = count.min(chunk.bytes.len().saturating_sub(self.written));
        self.written += count;
        self.bytes -= count;
        if self.written == chunk.bytes.len() {
            if chunk.is_record {
                self.records -= 1;
            }
            self.waiting.pop_front();
            self.written = 0;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Number of pending bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether too many bytes are pending to read a further request of the client.
    pub fn is_full(&self) -> bool {
        self.bytes >= BACKPRESSURE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_PENDING_RECORDS, MAX_REPLY_BYTES, Outbox};

    #[test]
    fn a_slow_client_misses_records() {
        let mut outbox = Outbox::default();
        let mut taken = 0;
        for _ in 0..MAX_PENDING_RECORDS + 3 {
            if outbox.record(|| vec![1, 2]) {
                taken += 1;
            }
        }
        assert_eq!(taken, MAX_PENDING_RECORDS);

        outbox.answer(vec![3]);
        outbox.wrote(1);
        assert_eq!(outbox.front(), [2]);
        outbox.wrote(9);
        assert!(outbox.record(|| vec![4]));

        let mut bytes: Vec<u8> = Vec::new();
        while !outbox.is_empty() {
            bytes.extend(outbox.front());
            outbox.wrote(outbox.front().len());
        }
        assert_eq!(bytes.len(), 2 * (MAX_PENDING_RECORDS - 1) + 2);
        assert_eq!(bytes[bytes.len() - 2..], [3, 4]);

        outbox.wrote(1);
        assert!(outbox.front().is_empty());
    }

    #[test]
    fn query_replies_are_dropped_at_the_limit_but_responses_are_not() {
        let mut outbox = Outbox::default();
        (0..9).for_each(|_| outbox.reply(vec![0; 1 << 20]));
        assert_eq!(outbox.bytes(), MAX_REPLY_BYTES);
        assert!(outbox.is_full());
        outbox.answer(vec![1]);
        assert_eq!(outbox.bytes(), MAX_REPLY_BYTES + 1);
    }
}
