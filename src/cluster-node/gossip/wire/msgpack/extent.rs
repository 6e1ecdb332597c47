//! Finds the end of an encoded value that arrives in pieces. Each byte is examined once, and only two numbers are
//! stored. So neither deep nesting nor a large announced count costs memory.

use super::Malformed;
use super::head::{Head, head};

/// The search for the end of one value in a growing buffer.
#[derive(Clone, Debug)]
pub struct Extent {
    /// Number of values that are still to come.
    due: u64,
    /// The offset of the next value; beyond the buffer while its bytes are missing.
    at: usize,
}

impl Default for Extent {
    fn default() -> Extent {
        Extent { due: 1, at: 0 }
    }
}

impl Extent {
    /// Returns the end of the value at the start of `bytes`, or `None` while it is incomplete. Each call must pass the
    /// same bytes as the last one, and may add some.
    pub fn end(&mut self, bytes: &[u8]) -> Result<Option<usize>, Malformed> {
        while self.due > 0 {
            let Some(rest) = bytes.get(self.at..) else { return Ok(None) };
            let Some((head, head_length)) = head(rest)? else { return Ok(None) };
            // What follows the head: a number of nested values, or a number of raw bytes.
            let (values, body) = match head {
                Head::Nil | Head::Bool(_) | Head::Uint(_) | Head::Int(_) | Head::Float(_) => (0, 0),
                Head::Raw(length) | Head::Other(length) => (0, length),
                Head::Array(count) => (u64::from(count), 0),
                Head::Map(count) => (u64::from(count) * 2, 0),
            };
            self.due = (self.due - 1).saturating_add(values);
            self.at = self.at.saturating_add(head_length).saturating_add(body as usize);
        }
        Ok((self.at <= bytes.len()).then_some(self.at))
    }

    /// The minimum length of the value: each announced item that is still missing has at least one byte.
    pub fn min_length(&self) -> usize {
        self.at.saturating_add(usize::try_from(self.due).unwrap_or(usize::MAX))
    }
}

/// A buffer for a stream of consecutive values.
#[derive(Clone, Debug)]
pub struct Objects {
    buffer: Vec<u8>,
    /// The offset of the next value.
    start: usize,
    extent: Extent,
    max_bytes: usize,
}

impl Objects {
    /// Creates an empty stream, whose values have at most `max_bytes` bytes.
    pub fn new(max_bytes: usize) -> Objects {
        Objects { buffer: Vec::new(), start: 0, extent: Extent::default(), max_bytes }
    }

    /// Appends received bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.drain(..self.start);
        self.start = 0;
        self.buffer.extend_from_slice(bytes);
    }

    /// Removes the next value and returns its bytes, or `None` while it is incomplete. A value that is too large is
    /// refused as soon as its length is announced. After a [`Malformed`] the stream cannot be decoded any further.
    pub fn take(&mut self) -> Result<Option<&[u8]>, Malformed> {
        let rest = self.buffer.get(self.start..).unwrap_or_default();
        let end = self.extent.end(rest)?;
        if self.extent.min_length() > self.max_bytes {
            return Err(Malformed("a value that is too long"));
        }
        let value = end.and_then(|end| rest.get(..end));
        if let Some(value) = value {
            self.start += value.len();
            self.extent = Extent::default();
        }
        Ok(value)
    }

    /// Removes and returns up to `count` bytes that do not belong to an encoded value.
    pub fn raw(&mut self, count: usize) -> &[u8] {
        let from = self.start;
        self.start = self.buffer.len().min(from.saturating_add(count));
        self.buffer.get(from..self.start).unwrap_or_default()
    }

    /// Frees the memory that the pending bytes do not need.
    pub fn shrink(&mut self) {
        self.buffer.drain(..self.start);
        self.start = 0;
        self.buffer.shrink_to_fit();
    }

    /// Number of pending bytes.
    pub fn waiting(&self) -> usize {
        self.buffer.len() - self.start
    }
}
