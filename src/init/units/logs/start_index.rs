//! The index that `logd` keeps beside the log files of one PID 1. It names that PID 1, and records where in the files
//! the lines of the last two processes of each unit begin. All its lines have the same length, so that one can be
//! overwritten in place.

use crate::unit::snapshot::codec::digits;

/// The name of the index of the first PID 1 that writes into a directory.
pub const INDEX_FILE: &str = ".index";

/// The suffix of the index and of the log files (after `.log`) for the PID 1 with this number, counted from 1.
pub fn suffix(number: u32) -> String {
    if number == 1 { String::new() } else { format!("-{number}") }
}

/// The length of a line with its newline: enough for a name of 64 bytes and ten numbers of 20 digits.
pub const LINE_BYTES: usize = 320;
/// The number of starts recorded for each unit.
pub const STARTS_PER_UNIT: usize = 2;
/// The prefix of the line that names the owner. No name of a unit begins so.
const OWNER_PREFIX: &str = "= ";

/// The position in a log file where the lines of a process begin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// When `logd` read of the start, in milliseconds since boot: setting the clock does not change it.
    pub booted: u64,
    /// The time of the log lines that `logd` read together with the start.
    pub millis: u64,
    /// The inode of the log file; 0 if there was no file yet.
    pub inode: u64,
    /// The [`head`] of the log file, because inode numbers are reused.
    pub head: u64,
    /// The offset in the log file, in bytes.
    pub at: u64,
}

impl Start {
    /// The fields in the order in which a line of the index has them.
    fn numbers(&self) -> [u64; 5] {
        [self.booted, self.millis, self.inode, self.head, self.at]
    }

    /// Parses a start in a line of the index.
    fn read(text: &str) -> Option<Start> {
        let numbers: Vec<u64> = text.split(':').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [booted, millis, inode, head, at] = numbers.try_into().ok()?;
        Some(Start { booted, millis, inode, head, at })
    }
}

/// The number of bytes that [`head`] reads: the time of the first line.
pub const HEAD_BYTES: usize = 24;

/// A hash of the first bytes of a log file, which tells files with the same inode number apart.
pub fn head(first: &[u8]) -> u64 {
    first.iter().take(HEAD_BYTES).fold(0, |sum: u64, byte| sum.wrapping_mul(131).wrapping_add(u64::from(*byte)))
}

/// Formats the line that names the PID 1 that writes the files.
pub fn owner_line(owner: &str) -> Vec<u8> {
    padded(format!("{OWNER_PREFIX}{owner}"))
}

/// The PID 1 that the index names.
pub fn owner(index: &[u8]) -> Option<&str> {
    line(index, 0)?.strip_prefix(OWNER_PREFIX)
}

/// Formats the line of the unit `name`. `starts` has the oldest first.
pub fn unit_line(name: &str, starts: &[Start]) -> Vec<u8> {
    let mut text = String::with_capacity(LINE_BYTES);
    text.push_str(name);
    for start in starts {
        for (at, number) in start.numbers().into_iter().enumerate() {
            text.push(if at == 0 { ' ' } else { ':' });
            digits(number.into(), &mut text);
        }
    }
    padded(text)
}

/// Parses the units of an index: the number of the line, the name, and the starts, the oldest first.
pub fn units(index: &[u8]) -> impl Iterator<Item = (usize, &str, Vec<Start>)> {
    (1..index.len().div_ceil(LINE_BYTES)).filter_map(|number| {
        let mut fields = line(index, number)?.split(' ');
        let name = fields.next().filter(|name| !name.is_empty())?;
        Some((number, name, fields.map(Start::read).collect::<Option<_>>()?))
    })
}

/// The text of the line with this number, without padding; `None` if the line is incomplete.
fn line(index: &[u8], number: usize) -> Option<&str> {
    let line = index.get(number * LINE_BYTES..)?.get(..LINE_BYTES)?.strip_suffix(b"\n")?;
    Some(std::str::from_utf8(line).ok()?.trim_end())
}

/// Pads `text` to the length of a line.
fn padded(text: String) -> Vec<u8> {
    let mut line = text.into_bytes();
    line.resize(LINE_BYTES - 1, b' ');
    line.push(b'\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_reads_back() {
        let largest = Start { booted: u64::MAX, millis: u64::MAX, inode: u64::MAX, head: u64::MAX, at: u64::MAX };
        let long = "l".repeat(64);
        let mut index = owner_line("b pid:[1] 1");
        index.extend(unit_line(&long, &[largest, Start::default()]));
        index.extend(unit_line("torn", &[largest]));
        index.extend(unit_line("web", &[]));
        // Power was lost while this line was written.
        index[2 * LINE_BYTES + 10..3 * LINE_BYTES].fill(0);

        assert_eq!(index.len(), 4 * LINE_BYTES);
        assert_eq!(owner(&index), Some("b pid:[1] 1"));
        let known: Vec<_> = units(&index).collect();
        assert_eq!(known, [(1, long.as_str(), vec![largest, Start::default()]), (3, "web", vec![])]);

        assert_eq!(owner(b""), None);
        assert_eq!(owner(b"= short\n"), None);
        assert_eq!(units(b"").count(), 0);
    }

    #[test]
    fn files_differ_by_their_first_line() {
        let [one, other] = [1, 2].map(|millis| crate::logs::line::stamp(millis) + " hello");
        assert!(head(one.as_bytes()) != head(other.as_bytes()));
        assert_eq!(head(one.as_bytes()), head(&one.as_bytes()[..HEAD_BYTES]));
    }
}
