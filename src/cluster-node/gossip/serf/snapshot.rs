//! The snapshot file, from which a restarted node recovers its former members and clocks. It has one record per line.
//! Changes are appended until the file is compacted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::Name;
use base::Time;

/// The maximum delay before a change of the member clock is recorded.
const CLOCK_RECORD_DELAY: Duration = Duration::from_millis(500);
/// Estimated length of a member's record; Serf's value.
const BYTES_PER_MEMBER: usize = 128;
/// The file is compacted once it is this many times longer than both the estimate for its members and the result of the
/// last compaction.
const COMPACTION_FACTOR: usize = 2;
/// A file up to this length is not compacted.
const MIN_COMPACTION_BYTES: usize = 128 * 1024;

/// A change of the snapshot file, for the caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotWrite {
    /// Append these bytes. They may stay in a buffer for 500 ms.
    Append(Vec<u8>),
    /// Append these bytes, and sync the file.
    Sync(Vec<u8>),
    /// Write these bytes to `PATH.compact`, sync it, and rename it over the file.
    Rewrite(Vec<u8>),
}

/// The content of a snapshot file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotState {
    /// Members that were alive at the end, and their addresses.
    pub alive: BTreeMap<Name, SocketAddr>,
    /// The last recorded time of the member clock.
    pub clock: u64,
    /// The last recorded time of the user events' clock.
    pub event_clock: u64,
    /// The last recorded time of the queries' clock.
    pub query_clock: u64,
    /// The length of the file.
    pub length: usize,
}

impl SnapshotState {
    /// Parses a file. A `leave` record cancels everything before it, unless `rejoin` is set. Invalid lines are skipped:
    /// the last one may be incomplete.
    pub fn read(text: &[u8], rejoin: bool) -> SnapshotState {
        let mut state = SnapshotState { length: text.len(), ..SnapshotState::default() };
        for line in text.split(|byte| *byte == b'\n') {
            state.apply(line, rejoin);
        }
        state
    }

    /// Applies one line of the file.
    fn apply(&mut self, line: &[u8], rejoin: bool) {
        if let Some(rest) = line.strip_prefix(b"alive: ") {
            // The address follows the last space: a name may have spaces.
            let mut parts = rest.rsplitn(2, |byte| *byte == b' ');
            let address = parts.next().and_then(parse::<SocketAddr>);
            if let (Some(address), Some(name)) = (address, parts.next()) {
                self.alive.insert(name.into(), address);
            }
        } else if let Some(name) = line.strip_prefix(b"not-alive: ") {
            self.alive.remove(&Name::from(name));
        } else if let Some(time) = line.strip_prefix(b"clock: ").and_then(parse::<u64>) {
            self.clock = time;
        } else if let Some(time) = line.strip_prefix(b"event-clock: ").and_then(parse::<u64>) {
            self.event_clock = time;
        } else if let Some(time) = line.strip_prefix(b"query-clock: ").and_then(parse::<u64>) {
            self.query_clock = time;
        } else if line == b"leave" && !rejoin {
            *self = SnapshotState { length: self.length, ..SnapshotState::default() };
        }
    }
}

fn parse<T: std::str::FromStr>(bytes: &[u8]) -> Option<T> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

/// Creates the records of the snapshot file.
#[derive(Debug)]
pub struct SnapshotWriter {
    state: SnapshotState,
    rejoin: bool,
    left: bool,
    /// The length of the file after its last compaction.
    compacted_length: usize,
    /// When the member clock is recorded next; `None` if it has not changed.
    clock_due: Option<Time>,
    out: Vec<SnapshotWrite>,
}

impl SnapshotWriter {
    /// Continues the file from which `state` was read.
    pub fn new(state: SnapshotState, rejoin: bool) -> SnapshotWriter {
        SnapshotWriter { state, rejoin, left: false, compacted_length: 0, clock_due: None, out: Vec::new() }
    }

    /// Records that a member is alive, and the member clock.
    pub fn alive(&mut self, name: &Name, address: SocketAddr, clock: u64) {
        // A newline in a name would start another record.
        if self.left || name.bytes().contains(&b'\n') {
            return;
        }
        self.state.alive.insert(name.clone(), address);
        self.append(&[b"alive: ", name.bytes(), format!(" {address}\n").as_bytes()].concat());
        self.record_member_clock(clock);
    }

    /// Records that a member has failed or left, and the member clock.
    pub fn not_alive(&mut self, name: &Name, clock: u64) {
        if self.left || name.bytes().contains(&b'\n') {
            return;
        }
        self.state.alive.remove(name);
        self.append(&[b"not-alive: ", name.bytes(), b"\n"].concat());
        self.record_member_clock(clock);
    }

    /// Records the time of a user event.
    pub fn event(&mut self, time: u64) {
        if !self.left && time > self.state.event_clock {
            self.state.event_clock = time;
            self.append(format!("event-clock: {time}\n").as_bytes());
        }
    }

    /// Records the time of a query.
    pub fn query(&mut self, time: u64) {
        if !self.left && time > self.state.query_clock {
            self.state.query_clock = time;
            self.append(format!("query-clock: {time}\n").as_bytes());
        }
    }

    /// If the member clock has advanced, schedules a record of it: one for all changes within [`CLOCK_RECORD_DELAY`].
    pub fn clock_advanced(&mut self, now: Time, clock: u64) {
        if clock.saturating_sub(1) > self.state.clock && self.clock_due.is_none() {
            self.clock_due = Some(now + CLOCK_RECORD_DELAY);
        }
    }

    /// Records the member clock if that is due.
    pub fn record_clock_if_due(&mut self, now: Time, clock: u64) {
        if self.clock_due.is_some_and(|clock_due| clock_due <= now) {
            self.clock_due = None;
            self.record_member_clock(clock);
        }
    }

    /// When to call [`SnapshotWriter::record_clock_if_due`]; `None` if no record is scheduled.
    pub fn deadline(&self) -> Option<Time> {
        self.clock_due
    }

    /// Records a graceful leave of this node. Afterwards only the member clock is recorded.
    pub fn leave(&mut self) {
        if self.left {
            return;
        }

        self.left = true;
        if !self.rejoin {
            self.state.alive.clear();
        }
        self.state.length += b"leave\n".len();
        self.out.push(SnapshotWrite::Sync(b"leave\n".to_vec()));
    }

    /// Returns the pending changes of the file, in order.
    pub fn take(&mut self) -> Vec<SnapshotWrite> {
        std::mem::take(&mut self.out)
    }

    /// Records the last used time of the member clock, if it is new. `clock` is the next time, so it is one higher.
    fn record_member_clock(&mut self, clock: u64) {
        let last = clock.saturating_sub(1);
        if last > self.state.clock {
            self.state.clock = last;
            self.append(format!("clock: {last}\n").as_bytes());
        }
    }

    /// Appends a line, and compacts the file if it has become too long.
    fn append(&mut self, line: &[u8]) {
        self.state.length += line.len();
        match self.out.last_mut() {
            Some(SnapshotWrite::Append(text)) => text.extend_from_slice(line),
            _ => self.out.push(SnapshotWrite::Append(line.to_vec())),
        }

        let estimated_length = BYTES_PER_MEMBER * self.state.alive.len();
        let needed_length = estimated_length.max(self.compacted_length);
        if self.state.length > MIN_COMPACTION_BYTES && self.state.length > COMPACTION_FACTOR * needed_length {
            let text = self.compacted();
            self.state.length = text.len();
            self.compacted_length = text.len();
            self.out = vec![SnapshotWrite::Rewrite(text)];
        }
    }

    /// The compacted file: the shortest one with the same meaning.
    fn compacted(&self) -> Vec<u8> {
        let mut text = Vec::new();
        for (name, address) in &self.state.alive {
            text.extend_from_slice(&[b"alive: ", name.bytes(), format!(" {address}\n").as_bytes()].concat());
        }
        let SnapshotState { clock, event_clock, query_clock, .. } = self.state;
        let clocks = format!("clock: {clock}\nevent-clock: {event_clock}\nquery-clock: {query_clock}\n");
        text.extend_from_slice(clocks.as_bytes());
        if self.left {
            text.extend_from_slice(b"leave\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{MIN_COMPACTION_BYTES, SnapshotState, SnapshotWrite, SnapshotWriter};
    use base::Time;

    const GOLDEN: &[u8] = include_bytes!("../../../../tests/data/golden/serf/snapshot.txt");

    fn text(records: &[SnapshotWrite]) -> String {
        let bytes = |record: &SnapshotWrite| match record {
            SnapshotWrite::Append(bytes) | SnapshotWrite::Sync(bytes) | SnapshotWrite::Rewrite(bytes) => bytes.clone(),
        };
        String::from_utf8(records.iter().flat_map(bytes).collect()).expect("text")
    }

    #[test]
    fn a_snapshot_of_serf_is_read() {
        let state = SnapshotState::read(GOLDEN, false);
        assert_eq!(state.alive.len(), 0);
        assert_eq!(state.clock, 9);
        assert_eq!(state.event_clock, 0);
        assert_eq!(state.query_clock, 0);
        let state = SnapshotState::read(GOLDEN, true);
        let alive: Vec<_> = state.alive.iter().map(|(name, address)| format!("{name} {address}")).collect();
        assert_eq!(alive, ["s1 127.0.0.1:17946", "s2 127.0.0.1:17947"]);
        assert_eq!(state.clock, 9);
        assert_eq!(state.event_clock, 1);
        assert_eq!(state.query_clock, 1);
    }

    #[test]
    fn unknown_and_invalid_lines_of_a_snapshot_are_ignored() {
        let lines = b"# a word\ncoordinate: 1,2\nalive: a b [::1]:7946\nalive: broken\nalive: c nowhere\nclock: x\nclock: 5\nalive: d 1.2.3.4:5\nnot-alive: d\nevent-cl";
        let state = SnapshotState::read(lines, false);
        let alive: Vec<_> = state.alive.iter().map(|(name, address)| format!("{name}={address}")).collect();
        assert_eq!(alive, ["a b=[::1]:7946"]);
        assert_eq!(state.clock, 5);
        assert_eq!(state.event_clock, 0);
        assert_eq!(state.length, lines.len());
    }

    #[test]
    fn members_and_clocks_are_recorded_in_the_snapshot() {
        let mut snapshot = SnapshotWriter::new(SnapshotState::default(), false);
        let address = "127.0.0.1:17946".parse().expect("an address");

        snapshot.alive(&"s1".into(), address, 2);
        snapshot.event(1);
        snapshot.event(1);
        snapshot.query(1);
        snapshot.alive(&"pyv0".into(), address, 8);
        snapshot.not_alive(&"pyv0".into(), 9);

        let expected = "alive: s1 127.0.0.1:17946\nclock: 1\nevent-clock: 1\nquery-clock: 1\nalive: pyv0 127.0.0.1:17946\nclock: 7\nnot-alive: pyv0\nclock: 8\n";
        assert_eq!(text(&snapshot.take()), expected);

        snapshot.leave();
        snapshot.leave();
        snapshot.event(7);
        snapshot.alive(&"late".into(), address, 9);
        assert_eq!(snapshot.take(), [SnapshotWrite::Sync(b"leave\n".to_vec())]);
    }

    #[test]
    fn clocks_are_recorded_at_most_every_500_ms() {
        let at = |millis| Time::ZERO + Duration::from_millis(millis);
        let mut snapshot = SnapshotWriter::new(SnapshotState::default(), false);
        snapshot.clock_advanced(at(0), 1);
        assert_eq!(snapshot.deadline(), None);

        snapshot.clock_advanced(at(0), 2);
        snapshot.clock_advanced(at(400), 9);
        assert_eq!(snapshot.deadline(), Some(at(500)));

        snapshot.record_clock_if_due(at(499), 9);
        assert_eq!(snapshot.take(), []);
        snapshot.record_clock_if_due(at(500), 9);
        assert_eq!(text(&snapshot.take()).as_str(), "clock: 8\n");
        assert_eq!(snapshot.deadline(), None);
    }

    #[test]
    fn a_long_snapshot_is_compacted_without_a_loss() {
        let mut snapshot =
            SnapshotWriter::new(SnapshotState { length: MIN_COMPACTION_BYTES - 40, ..SnapshotState::default() }, false);
        let address = "10.0.0.1:7946".parse().expect("an address");

        snapshot.event(3);
        snapshot.alive(&"a".into(), address, 6);

        let records = snapshot.take();
        let [SnapshotWrite::Rewrite(whole), rest @ ..] = records.as_slice() else { panic!("{records:?}") };
        let whole = [whole.clone(), text(rest).into_bytes()].concat();
        let state = SnapshotState::read(&whole, false);
        assert_eq!(state.alive.len(), 1);
        assert_eq!(state.clock, 5);
        assert_eq!(state.event_clock, 3);
        assert!(whole.len() < 120, "{}", whole.len());
    }

    #[test]
    fn a_name_cannot_inject_a_record() {
        let mut snapshot = SnapshotWriter::new(SnapshotState::default(), false);
        let address = "10.0.0.1:7946".parse().expect("an address");
        snapshot.alive(&"a\nclock: 99\nalive: b".into(), address, 1);
        snapshot.not_alive(&"a\nleave".into(), 1);
        assert_eq!(snapshot.take(), []);
    }
}
