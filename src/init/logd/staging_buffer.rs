//! The stage: a memfd that buffers the bytes read from a pipe until they are written to a log file. PID 1 holds it
//! open. So a logd that is killed at any moment neither loses nor repeats a byte of a file: the next logd completes its
//! turn.
//!
//! A turn of a pipe is `begin`, `fill` (moves the bytes), `mark` (records the state of the log file), the write to the
//! file, and `commit`. The text to write, with its time, depends only on what is stored here. So a logd that repeats
//! the turn finds out from the size of the file how much of the text was written.

use std::collections::BTreeMap;
use std::fs::{File, FileTimes};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::time::SystemTime;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::unistd::read;

use crate::file::FileState;
use crate::line::MAX_LINE_BYTES;
use sys::{Errno, clock, memory};
use units::logs::stage_header::{FINISHED_OFFSET, PAUSE_OFFSET};

/// The number of slots. Lines of pipes without a slot may be lost if logd is killed.
const SLOT_COUNT: u64 = 1024;
/// The size of the header, which describes the current turn.
const HEADER_BYTES: u64 = 4096;
/// The size of a slot. It begins with three numbers of 8 bytes: the index of the valid buffer, and the length of the
/// text in each buffer. The name of its pipe follows, the piece of its relay, and two buffers for the partial line. A
/// page takes memory only once it is written to.
const SLOT_BYTES: u64 = 4096 + 2 * MAX_LINE_BYTES as u64;
/// The offset of the bytes of the turn. If the file ends here, no turn is in progress.
const DATA_OFFSET: u64 = HEADER_BYTES + SLOT_COUNT * SLOT_BYTES;
/// The first bytes of the file, by which it is recognized.
const MAGIC: &[u8; 8] = b"logd\0\0\0\x01";
/// The offset and the size of the name in a slot.
const NAME_OFFSET: u64 = 64;
const NAME_BYTES: usize = 64;
/// The offset and the size of the piece that a relay has read, in a slot. It is padded with zeros. It lies within one
/// page, so a kill does not interrupt a write to it.
const PIECE_OFFSET: u64 = NAME_OFFSET + NAME_BYTES as u64;
pub const PIECE_BYTES: usize = (BUFFERS_OFFSET - PIECE_OFFSET) as usize;
/// The offset in the header of the number of lines that the last logd could neither show nor report.
const MISSING_OFFSET: u64 = 24;
/// The offset of the two buffers in a slot.
const BUFFERS_OFFSET: u64 = 4096;

/// The memfd in which logd stores its current turn.
#[derive(Debug)]
pub struct Stage {
    file: File,
}

/// Reports logd's progress to PID 1 through the times of the stage. PID 1 reads the modification time as logd's last
/// progress; each turn sets it by its writes. The access time tells PID 1 that logd is waiting for its reader, and must
/// not be killed.
#[derive(Debug)]
pub struct Heartbeat(File);

impl Heartbeat {
    /// Reports that logd waits for its reader.
    pub fn beat(&self) {
        let now = SystemTime::now();
        drop(self.0.set_times(FileTimes::new().set_accessed(now).set_modified(now)));
    }

    /// Reports that the reader has paused, so that PID 1 lets no unit time out.
    pub fn report_pause(&self) {
        drop(self.0.write_all_at(&clock::boottime().to_ne_bytes(), PAUSE_OFFSET));
    }
}

/// The slot of one pipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot(u64);

/// Assigns slots to pipes by their names.
#[derive(Debug)]
pub struct SlotTable<'a> {
    stage: &'a Stage,
    /// The slot for each name in the stage; `None` once a pipe has taken it.
    known: BTreeMap<String, Option<Slot>>,
    /// The first slot that was never used.
    next: u64,
}

impl SlotTable<'_> {
    /// The slot of the pipe `name`. `None` if all slots are used, or if another pipe of the same name has it.
    ///
    /// # Errors
    /// The memory cannot be read or written.
    pub fn take(&mut self, name: &str) -> io::Result<Option<Slot>> {
        if let Some(known) = self.known.get_mut(name) {
            return Ok(known.take());
        }
        if self.next == SLOT_COUNT {
            return Ok(None);
        }
        let slot = Slot(self.next);
        self.next += 1;
        self.assign(slot, name)
    }

    /// Assigns the slot of a pipe that no longer exists to the pipe `name`, for which [`SlotTable::take`] found none.
    /// All other pipes must have called `take` before.
    ///
    /// # Errors
    /// The memory cannot be written.
    pub fn take_over(&mut self, name: &str) -> io::Result<Option<Slot>> {
        if self.known.contains_key(name) {
            return Ok(None);
        }
        let left = self.known.iter().find_map(|(name, slot)| Some((name.clone(), (*slot)?)));
        let Some((gone, slot)) = left else { return Ok(None) };
        self.known.remove(&gone);
        // First clears its buffers, which belong to the former pipe.
        self.stage.set(slot.at(), &[0, 0, 0])?;
        self.assign(slot, name)
    }

    /// Writes `name` into `slot`, clears its piece, and assigns it.
    fn assign(&mut self, slot: Slot, name: &str) -> io::Result<Option<Slot>> {
        let mut bytes = [0; NAME_BYTES + PIECE_BYTES];
        bytes.iter_mut().zip(name.bytes().take(NAME_BYTES)).for_each(|(to, byte)| *to = byte);
        self.stage.file.write_all_at(&bytes, slot.at() + NAME_OFFSET)?;
        self.known.insert(name.to_owned(), None);
        Ok(Some(slot))
    }
}

/// A turn that a killed logd did not complete.
#[derive(Debug, PartialEq, Eq)]
pub struct UnfinishedTurn {
    pub slot: Slot,
    pub name: String,
    /// The time of its lines, in milliseconds since the Unix epoch.
    pub millis: u64,
    /// The partial line that was read before this turn.
    pub rest: Vec<u8>,
    /// The bytes that were read in this turn.
    pub bytes: Vec<u8>,
    /// The state of the log file before this turn wrote to it; `None` if the turn did not get that far.
    pub mark: Option<FileState>,
}

impl Stage {
    /// Opens the memory in `file`. Initializes it if it is new.
    ///
    /// # Errors
    /// The file cannot be read or written, or was not made by logd.
    pub fn open(file: OwnedFd) -> io::Result<Stage> {
        let stage = Stage { file: File::from(file) };
        if stage.file.metadata()?.len() < DATA_OFFSET {
            stage.file.set_len(DATA_OFFSET)?;
        }
        let mut magic = [0; MAGIC.len()];
        stage.file.read_exact_at(&mut magic, 0)?;
        // New, or the logd that created it was killed before it wrote the first bytes.
        if magic == [0; MAGIC.len()] && stage.file.metadata()?.len() == DATA_OFFSET {
            stage.file.write_all_at(MAGIC, 0)?;
            return Ok(stage);
        }
        if magic == *MAGIC { Ok(stage) } else { Err(io::ErrorKind::InvalidData.into()) }
    }

    /// Creates a stage that only this logd holds open. Its content is lost if logd is killed.
    pub fn own() -> io::Result<Stage> {
        Stage::open(memory::file(c"logd")?)
    }

    pub fn heartbeat(&self) -> Option<Heartbeat> {
        // Only `Heartbeat::beat` may set the access time. Without `O_NOATIME` the reads of each turn would set it too.
        let _ = fcntl(&self.file, FcntlArg::F_SETFL(OFlag::O_NOATIME));
        self.file.try_clone().ok().map(Heartbeat)
    }

    /// Reads which pipes have slots.
    ///
    /// # Errors
    /// The memory cannot be read.
    pub fn slots(&self) -> io::Result<SlotTable<'_>> {
        let mut slots = SlotTable { stage: self, known: BTreeMap::new(), next: 0 };
        while slots.next < SLOT_COUNT {
            let slot = Slot(slots.next);
            let name = self.name(slot)?;
            // Slots are used in order, so all others are free.
            if name.is_empty() {
                break;
            }
            slots.known.entry(name).or_insert(Some(slot));
            slots.next += 1;
        }
        Ok(slots)
    }

    /// The name of the pipe that has `slot`; empty if the slot was never used.
    fn name(&self, slot: Slot) -> io::Result<String> {
        let mut bytes = [0; NAME_BYTES];
        self.file.read_exact_at(&mut bytes, slot.at() + NAME_OFFSET)?;
        let name: Vec<u8> = bytes.into_iter().take_while(|&byte| byte != 0).collect();
        Ok(String::from_utf8_lossy_owned(name))
    }

    /// The partial line of this pipe, as the last turn left it.
    pub fn rest(&self, slot: Slot) -> io::Result<Vec<u8>> {
        let [valid_buffer, first, second] = self.numbers(slot.at())?;
        self.read(slot.buffer_at(valid_buffer), if valid_buffer == 0 { first } else { second })
    }

    /// The turn that is in progress, if there is one.
    pub fn unfinished_turn(&self) -> io::Result<Option<UnfinishedTurn>> {
        let length = self.file.metadata()?.len().saturating_sub(DATA_OFFSET);
        if length == 0 {
            return Ok(None);
        }
        let [slot, valid_buffer, rest_length, millis, marked, inode, size] = self.numbers(TURN_OFFSET)?;
        let slot = Slot(slot);
        Ok(Some(UnfinishedTurn {
            slot,
            name: self.name(slot)?,
            millis,
            rest: self.read(slot.buffer_at(valid_buffer), rest_length)?,
            bytes: self.read(DATA_OFFSET, length)?,
            mark: (marked != 0).then_some(FileState { inode, size }),
        }))
    }

    /// Records that a turn of this pipe begins.
    pub fn begin(&self, slot: Slot, millis: u64) -> io::Result<()> {
        let [valid_buffer, first, second] = self.numbers(slot.at())?;
        let rest_length = if valid_buffer == 0 { first } else { second };
        let not_marked = 0;
        self.set(TURN_OFFSET, &[slot.0, valid_buffer, rest_length, millis, not_marked])
    }

    /// Moves bytes from `pipe` to this memory, and copies them to `buffer`: as many as it can hold. Returns how many
    /// there are; 0 at EOF.
    pub fn fill(&self, pipe: &impl AsRawFd, buffer: &mut [u8]) -> Result<usize, Errno> {
        self.fill_at(DATA_OFFSET, pipe, buffer)
    }

    /// Like [`Stage::fill`], but for a relay: the bytes stay in `slot` until a turn has taken them.
    pub fn fill_piece(&self, slot: Slot, pipe: &impl AsRawFd, buffer: &mut [u8; PIECE_BYTES]) -> Result<usize, Errno> {
        self.fill_at(slot.at() + PIECE_OFFSET, pipe, buffer)
    }

    fn fill_at(&self, at: u64, pipe: &impl AsRawFd, buffer: &mut [u8]) -> Result<usize, Errno> {
        let moved = memory::splice_to_file(pipe, &self.file, at, buffer.len())?;
        let Some(bytes) = buffer.get_mut(..moved) else { return Err(Errno::EOVERFLOW) };
        self.file.read_exact_at(bytes, at).map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(0)))?;
        Ok(moved)
    }

    /// The piece that a relay has left in `slot`. It lacks the zero bytes at its end.
    pub fn piece(&self, slot: Slot) -> io::Result<Vec<u8>> {
        let mut piece = self.read(slot.at() + PIECE_OFFSET, PIECE_BYTES as u64)?;
        piece.truncate(piece.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
        Ok(piece)
    }

    /// Makes the `piece` of `slot` the bytes of the turn that has begun.
    pub fn take_piece(&self, slot: Slot, piece: &[u8]) -> io::Result<()> {
        self.file.write_all_at(piece, DATA_OFFSET)?;
        self.clear_piece(slot)
    }

    pub fn clear_piece(&self, slot: Slot) -> io::Result<()> {
        self.file.write_all_at(&[0; PIECE_BYTES], slot.at() + PIECE_OFFSET)
    }

    /// Tells PID 1 that this logd is at work. It waits for the inode's lock, and so for a `fill` that has begun to move
    /// bytes.
    pub fn report_work(&self) -> io::Result<()> {
        self.set(FINISHED_OFFSET, &[0])
    }

    /// Tells PID 1 that this logd has finished, and the next logd how many lines standard output lacks.
    pub fn report_end(&self, missing_lines: u64) -> io::Result<()> {
        self.set(MISSING_OFFSET, &[missing_lines])?;
        self.set(FINISHED_OFFSET, &[std::process::id().into()])
    }

    /// Takes the number of lines that the last logd has passed to [`Stage::report_end`].
    pub fn take_missing_lines(&self) -> io::Result<u64> {
        let [lines] = self.numbers(MISSING_OFFSET)?;
        self.set(MISSING_OFFSET, &[0])?;
        Ok(lines)
    }

    /// Stores a newline here and in `buffer`, as if it had been read. Returns its length.
    pub fn end(&self, buffer: &mut [u8]) -> Result<usize, Errno> {
        self.file
            .write_all_at(b"\n", DATA_OFFSET)
            .map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(0)))?;
        newline(buffer)
    }

    /// Records the state of the log file before the turn writes to it.
    pub fn mark(&self, mark: FileState) -> io::Result<()> {
        let marked = 1;
        self.set(TURN_OFFSET + FILE_STATE_OFFSET, &[marked, mark.inode, mark.size])
    }

    /// Completes the turn. `rest` is the partial line that remains.
    pub fn commit(&self, slot: Slot, rest: &[u8]) -> io::Result<()> {
        // `rest` goes into the other buffer. If logd is killed now, the next one repeats the turn, and needs the valid
        // buffer unchanged.
        let [_, valid_buffer, old_length] = self.numbers(TURN_OFFSET)?;
        if old_length > 0 || !rest.is_empty() {
            let other = 1 - valid_buffer.min(1);
            self.file.write_all_at(rest, slot.buffer_at(other))?;
            // The new length is written first, and then the index that makes the buffer valid.
            let length_offset = slot.at() + 8 * (1 + other);
            self.set(length_offset, &[rest.len() as u64])?;
            self.set(slot.at(), &[other])?;
        }
        self.file.set_len(DATA_OFFSET)
    }

    /// Empties the memory, so that the next logd finds nothing.
    pub fn clear(&self) -> io::Result<()> {
        self.file.set_len(0)
    }

    /// Reads `N` numbers at this offset.
    fn numbers<const N: usize>(&self, at: u64) -> io::Result<[u64; N]> {
        let mut words = [[0; 8]; N];
        self.file.read_exact_at(words.as_flattened_mut(), at)?;
        Ok(words.map(u64::from_ne_bytes))
    }

    /// Writes numbers at this offset.
    fn set<const N: usize>(&self, at: u64, numbers: &[u64; N]) -> io::Result<()> {
        self.file.write_all_at(numbers.map(u64::to_ne_bytes).as_flattened(), at)
    }

    /// Reads `length` bytes at this offset, at most [`MAX_LINE_BYTES`].
    fn read(&self, at: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(0).min(MAX_LINE_BYTES)];
        self.file.read_exact_at(&mut bytes, at)?;
        Ok(bytes)
    }
}

/// The outcome of a fill, or else of a direct read of `pipe`. If the stage is out of memory, or splice is refused, lines
/// that may be lost are better than none.
pub(super) fn or_read(filled: Option<Result<usize, Errno>>, pipe: &OwnedFd, buffer: &mut [u8]) -> Result<usize, Errno> {
    match filled {
        None | Some(Err(Errno::ENOMEM | Errno::ENOSPC | Errno::EFBIG)) => read(pipe, buffer),
        Some(Err(Errno::EINVAL | Errno::ENOSYS | Errno::EPERM | Errno::EACCES)) => read(pipe, buffer),
        Some(outcome) => outcome,
    }
}

/// Puts a newline into `buffer`, as if it had been read. Returns its length.
pub(super) fn newline(buffer: &mut [u8]) -> Result<usize, Errno> {
    let Some(first) = buffer.first_mut() else { return Err(Errno::EINVAL) };
    *first = b'\n';
    Ok(1)
}

/// The offset of the turn's record in the header. The record has the slot, the index of the valid buffer, the length of
/// the text in that buffer, the time, a flag whether the [`FileState`] is set, and that state.
const TURN_OFFSET: u64 = 64;
/// The offset of the mark in the turn.
const FILE_STATE_OFFSET: u64 = 32;

impl Slot {
    /// The offset of the slot in the file.
    fn at(self) -> u64 {
        HEADER_BYTES + self.0.min(SLOT_COUNT - 1) * SLOT_BYTES
    }

    /// The offset of one of its two buffers in the file.
    fn buffer_at(self, index: u64) -> u64 {
        self.at() + BUFFERS_OFFSET + index.min(1) * MAX_LINE_BYTES as u64
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Write, pipe};

    use super::*;
    use units::unit::parser::MAX_UNITS;

    fn open_stage_twice() -> (Stage, Stage) {
        let file = memory::file(c"test").expect("memory");
        let again = file.try_clone().expect("a copy");
        (Stage::open(file).expect("a stage"), Stage::open(again).expect("the same"))
    }

    fn slot_of(stage: &Stage, name: &str) -> Option<Slot> {
        stage.slots().expect("read").take(name).expect("written")
    }

    #[test]
    fn a_turn_that_was_not_ended_is_there_for_the_next() {
        let (first, next) = open_stage_twice();
        let (reader, mut writer) = pipe().expect("a pipe");
        let slot = slot_of(&first, "b").expect("a slot");
        assert_eq!(first.unfinished_turn().expect("read"), None);

        writer.write_all(b"one\ntw").expect("written");
        let mut buffer = vec![0; MAX_LINE_BYTES];
        first.begin(slot, 5).expect("written");
        assert_eq!(first.fill(&reader, &mut buffer), Ok(6));
        first.commit(slot, b"tw").expect("written");
        assert_eq!(next.rest(slot).expect("read"), b"tw");
        assert_eq!(next.unfinished_turn().expect("read"), None);

        writer.write_all(b"o\nthr").expect("written");
        first.begin(slot, 7).expect("written");
        assert_eq!(first.fill(&reader, &mut buffer), Ok(5));
        let mut left = UnfinishedTurn {
            slot,
            name: "b".into(),
            millis: 7,
            rest: b"tw".into(),
            bytes: b"o\nthr".into(),
            mark: None,
        };
        assert_eq!(next.unfinished_turn().expect("read"), Some(left));

        let mark = FileState { inode: 9, size: 100 };
        first.mark(mark).expect("written");

        // Killed at the end of the commit: the slot already names the buffer with the new text, but the record of the
        // turn still names the old buffer.
        first.file.write_all_at(b"thr", slot.buffer_at(0)).expect("written");
        first.set(slot.at(), &[0]).expect("written");
        left = UnfinishedTurn {
            slot,
            name: "b".into(),
            millis: 7,
            rest: b"tw".into(),
            bytes: b"o\nthr".into(),
            mark: Some(mark),
        };
        assert_eq!(next.unfinished_turn().expect("read"), Some(left));

        next.commit(slot, b"thr").expect("written");
        assert_eq!(next.rest(slot).expect("read"), b"thr");
        assert_eq!(next.unfinished_turn().expect("read"), None);
    }

    #[test]
    fn slots_are_found_by_name() {
        let (first, next) = open_stage_twice();
        let mut slots = first.slots().expect("read");
        let found: Vec<_> = ["a", "b", "a"].iter().map(|name| slots.take(name).expect("written")).collect();
        assert_eq!(found, [Some(Slot(0)), Some(Slot(1)), None], "two pipes of one name");
        assert_eq!(
            [slot_of(&next, "b"), slot_of(&next, "c"), slot_of(&first, "a")],
            [1, 2, 0].map(|at| Some(Slot(at)))
        );
    }

    #[test]
    fn there_are_slots_for_the_pipes_of_the_largest_table() {
        let (first, next) = open_stage_twice();
        let mut slots = first.slots().expect("read");
        let found = (0..=MAX_UNITS).map(|at| slots.take(&at.to_string()).expect("written"));
        assert!(found.eq((0..=MAX_UNITS as u64).map(|at| Some(Slot(at)))));
        assert_eq!(slot_of(&next, "700"), Some(Slot(700)));
    }

    #[test]
    fn the_slot_of_a_removed_pipe_is_reused_when_all_are_taken() {
        let (first, next) = open_stage_twice();
        let mut slots = first.slots().expect("read");
        let longest = "l".repeat(64);
        assert_eq!(slots.take(&longest).expect("written"), Some(Slot(0)));
        assert!((1..SLOT_COUNT).all(|at| slots.take(&at.to_string()).expect("written") == Some(Slot(at))));
        first.begin(Slot(0), 1).expect("written");
        first.commit(Slot(0), b"half a li").expect("written");

        let mut slots = next.slots().expect("read");
        assert!((1..SLOT_COUNT).all(|at| slots.take(&at.to_string()).expect("read") == Some(Slot(at))));
        assert_eq!(slots.take("new").expect("read"), None);
        let mut over = |name| slots.take_over(name).expect("written");
        assert_eq!([over("7"), over("new"), over("newer")], [None, Some(Slot(0)), None]);
        assert_eq!(first.rest(Slot(0)).expect("read"), b"");
        assert_eq!([slot_of(&first, "new"), slot_of(&first, &longest)], [Some(Slot(0)), None]);
    }

    #[test]
    fn a_memfd_with_another_magic_is_refused() {
        let file = File::from(memory::file(c"test").expect("memory"));
        file.set_len(DATA_OFFSET).expect("grown");
        assert!(Stage::open(file.try_clone().expect("a copy").into()).is_ok(), "a stage without a magic counts as new");
        file.write_all_at(b"not ours", 0).expect("written");
        assert!(Stage::open(file.into()).is_err());
    }
}
