//! Stores snapshots in a memory file that stays open over an exec, so that they outlive the program that made them.
//!
//! The first page is mapped, so that a fault handler, and the kernel when it creates a process, can write to it without
//! a system call. The snapshots follow. A snapshot has a part that changes often (`volatile`) and one that hardly
//! changes (`stable`). Each part is double-buffered: full snapshots are written to its two halves in turn, and changes
//! are appended to the last one. So a crash during a write leaves the last snapshot intact.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::FileExt;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicI32, AtomicPtr, AtomicU8, AtomicU64, Ordering};

use crate::errno::{check, retry};
use crate::{Errno, memory};

/// The first page. All versions of this program must agree on its layout, and on that of the snapshots.
#[repr(C)]
struct Header {
    magic: AtomicU64,
    /// The time of the last exec, in nanoseconds since boot.
    exec_time: AtomicU64,
    /// Why that exec was necessary: a signal of a fault, or [`PANIC`]; 0 if there was no fault.
    fault: AtomicU64,
    /// The times of the last faults, newest first.
    faults: [AtomicU64; RECORDED_FAULTS],
    records: [Record; 2],
    spawn_record: SpawnRecord,
    /// The sequence number of the last snapshot when `spawn_record` was written.
    spawn_after: AtomicU64,
    /// The caller's key for the process in `spawn_record`.
    spawn_key: AtomicU64,
    answer_length: AtomicU64,
    answer: [AtomicU8; MAX_ANSWER_BYTES],
    /// The pidfd of the process in `spawn_record`. It is the last field, because earlier versions do not know it.
    spawn_pidfd: AtomicI32,
}

/// Where the parts of a snapshot are, and their checksums. There is a record for the last snapshot and one for the
/// snapshot before it.
#[repr(C)]
struct Record {
    /// The sequence number of the snapshot, counted from 1; 0 while the record is written.
    number: AtomicU64,
    stable_half: AtomicU64,
    stable_length: AtomicU64,
    stable_sum: AtomicU64,
    volatile_half: AtomicU64,
    volatile_length: AtomicU64,
    volatile_sum: AtomicU64,
}

/// The record of a new process, which exists before the process runs.
#[repr(C)]
#[derive(Debug, Default)]
pub struct SpawnRecord {
    /// Its exec pipe.
    pub exec: AtomicI32,
    /// Its pid; 0 before there is one.
    pub pid: AtomicI32,
}

/// The cause of a fault that was a panic. Other causes are the numbers of signals.
pub const PANIC: u64 = 1000;
/// The number of faults that are recorded.
pub const RECORDED_FAULTS: usize = 4;
/// Maximum length of the result of a trial run: before a re-exec, a child runs the new binary to check that it can load
/// the snapshot.
const MAX_ANSWER_BYTES: usize = 1024;
/// Identifies a snapshot file: `ci-snap`, and the version of the layout.
const MAGIC: u64 = u64::from_be_bytes(*b"ci-snap\x02");
const PAGE_BYTES: usize = 4096;
/// The offsets of the halves for each part. The file is sparse. A part that does not fit into a half is refused.
const VOLATILE_OFFSETS: [u64; 2] = [1 << 12, 1 << 26];
const STABLE_OFFSETS: [u64; 2] = [2 << 26, 3 << 26];
const MAX_PART_BYTES: usize = (1 << 26) - (1 << 12);

/// The first page of the store in which faults are recorded; null before [`SnapshotFile::arm`] is called.
static ARMED_HEADER: AtomicPtr<Header> = AtomicPtr::new(std::ptr::null_mut());

/// The memfd, and the location and checksums of the last snapshot in it.
pub struct SnapshotFile {
    file: File,
    /// The mapping of the first page. It exists as long as this store, or for ever if the store is armed.
    header: NonNull<Header>,
    number: u64,
    /// The stable part: its half (0 or 1), length and checksum.
    stable: [u64; 3],
    volatile_half: u64,
    /// The checksum of the volatile part; `None` if this program has written nothing yet.
    volatile: Option<Checksum>,
}

/// A snapshot that was read from the file.
pub struct StoredSnapshot {
    /// Its sequence number, counted from 1.
    pub number: u64,
    /// The volatile part, followed by the stable part.
    pub text: Vec<u8>,
}

impl SnapshotFile {
    /// Creates a file without a snapshot.
    pub fn new() -> Result<SnapshotFile, Errno> {
        let file = memory::file(c"clusteros-init")?;
        // SAFETY: extends our own file to one page.
        check(unsafe { libc::ftruncate(file.as_raw_fd(), PAGE_BYTES as libc::off_t) }.into())?;
        let store = SnapshotFile::map_header(file)?;
        store.header().magic.store(MAGIC, Ordering::Relaxed);
        Ok(store)
    }

    /// Opens the snapshot file that an earlier program has left open as the descriptor `number`.
    ///
    /// # Errors
    /// `EBADF` or `EINVAL` if it is not a store; `EPROTO` if its layout is that of another version.
    pub fn adopt(number: RawFd) -> Result<SnapshotFile, Errno> {
        // SAFETY: all zeroes is a valid `stat`; `fstat` writes only to `found`; `F_SETFD` only sets `FD_CLOEXEC`.
        unsafe {
            let mut found: libc::stat = std::mem::zeroed();
            retry(|| check(libc::fstat(number, &raw mut found).into()))?;
            if found.st_mode & libc::S_IFMT != libc::S_IFREG || found.st_size < PAGE_BYTES as libc::off_t {
                return Err(Errno::EINVAL);
            }
            retry(|| check(libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC).into()))?;
        }

        // SAFETY: the descriptor is open, was inherited, and has no other owner.
        let mut store = SnapshotFile::map_header(unsafe { OwnedFd::from_raw_fd(number) })?;
        if store.header().magic.load(Ordering::Relaxed) != MAGIC {
            return Err(Errno::EPROTO);
        }

        let newest = store.header().records.iter().max_by_key(|record| record.number.load(Ordering::Acquire));
        let load = |number: &AtomicU64| number.load(Ordering::Relaxed);
        if let Some(newest) = newest {
            let stable = [&newest.stable_half, &newest.stable_length, &newest.stable_sum].map(load);
            let number = load(&newest.number);
            let volatile_half = load(&newest.volatile_half);
            store.number = number;
            store.volatile_half = volatile_half;
            store.stable = stable;
        }
        Ok(store)
    }

    /// Maps the first page of `file`.
    fn map_header(file: OwnedFd) -> Result<SnapshotFile, Errno> {
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_SHARED;
        // SAFETY: this is a new mapping of a page that the file has.
        let map = || unsafe { libc::mmap(std::ptr::null_mut(), PAGE_BYTES, protection, flags, file.as_raw_fd(), 0) };
        let mapped = |at: *mut libc::c_void| if at == libc::MAP_FAILED { Err(Errno::last()) } else { Ok(at) };
        let at = retry(|| mapped(map()))?;
        let header = NonNull::new(at.cast::<Header>()).ok_or(Errno::EFAULT)?;
        Ok(SnapshotFile { file: file.into(), header, number: 0, stable: [0; 3], volatile_half: 0, volatile: None })
    }

    fn header(&self) -> &Header {
        // SAFETY: the page is mapped until this store is dropped. It is used only through atomics, for which all bits
        // are valid.
        unsafe { self.header.as_ref() }
    }

    /// Makes [`record_fault`] record faults in this store.
    pub fn arm(&self) {
        ARMED_HEADER.store(self.header.as_ptr(), Ordering::Relaxed);
    }

    /// Saves a full snapshot: `volatile`, and `stable` if that has changed since the last one. Returns the sequence
    /// number.
    ///
    /// # Errors
    /// `EFBIG` if it is too long, and the errors of writing. The last snapshot stays valid.
    pub fn save(&mut self, volatile: &[u8], stable: Option<&[u8]>) -> Result<u64, Errno> {
        let stable = match stable {
            Some(stable) if stable.len() > MAX_PART_BYTES => return Err(Errno::EFBIG),
            Some(stable) => {
                let [last_half, ..] = self.stable;
                let half = other_half(last_half);
                let offset = *STABLE_OFFSETS.get(half as usize).ok_or(Errno::EINVAL)?;
                self.write(stable, offset)?;
                [half, stable.len() as u64, Checksum::of(stable)]
            }
            None => self.stable,
        };
        self.commit(other_half(self.volatile_half), Checksum::default(), volatile, stable)
    }

    /// Appends `more` to the volatile part of the last snapshot. Returns the new sequence number.
    ///
    /// # Errors
    /// `ENODATA` if this program has saved no snapshot; the errors of [`SnapshotFile::save`].
    pub fn append(&mut self, more: &[u8]) -> Result<u64, Errno> {
        self.commit(self.volatile_half, self.volatile.ok_or(Errno::ENODATA)?, more, self.stable)
    }

    /// Writes `bytes` to this half of the volatile part, after the bytes whose checksum is `before`. Then records them.
    fn commit(&mut self, half: u64, before: Checksum, bytes: &[u8], stable: [u64; 3]) -> Result<u64, Errno> {
        let mut sum = before;
        sum.update(bytes);
        if sum.length > MAX_PART_BYTES as u64 {
            return Err(Errno::EFBIG);
        }
        let offset = *VOLATILE_OFFSETS.get(half as usize).ok_or(Errno::EINVAL)?;
        self.write(bytes, offset + before.length)?;

        let number = self.number + 1;
        // The other record is that of the last snapshot, which stays valid until this one is complete.
        let [even, odd] = &self.header().records;
        let record = if number.is_multiple_of(2) { even } else { odd };
        let [stable_half, stable_length, stable_sum] = stable;

        record.number.store(0, Ordering::Release);
        record.stable_half.store(stable_half, Ordering::Relaxed);
        record.stable_length.store(stable_length, Ordering::Relaxed);
        record.stable_sum.store(stable_sum, Ordering::Relaxed);
        record.volatile_half.store(half, Ordering::Relaxed);
        record.volatile_length.store(sum.length, Ordering::Relaxed);
        record.volatile_sum.store(sum.finish(), Ordering::Relaxed);
        record.number.store(number, Ordering::Release);

        self.number = number;
        self.stable = stable;
        self.volatile_half = half;
        self.volatile = Some(sum);
        Ok(number)
    }

    /// The last complete snapshot.
    ///
    /// # Errors
    /// `ENODATA` if there is none.
    pub fn last(&self) -> Result<StoredSnapshot, Errno> {
        let [even, odd] = &self.header().records;
        let even_is_newer = even.number.load(Ordering::Acquire) >= odd.number.load(Ordering::Acquire);
        let order = if even_is_newer { [even, odd] } else { [odd, even] };
        order.into_iter().find_map(|record| self.read_verified(record)).ok_or(Errno::ENODATA)
    }

    /// The snapshot of this record, if its checksums are right.
    fn read_verified(&self, record: &Record) -> Option<StoredSnapshot> {
        let load = |number: &AtomicU64| number.load(Ordering::Relaxed);
        let number = load(&record.number);
        let volatile_offset = *VOLATILE_OFFSETS.get(load(&record.volatile_half) as usize)?;
        let mut text = self.read(load(&record.volatile_length), volatile_offset)?;
        let stable_offset = *STABLE_OFFSETS.get(load(&record.stable_half) as usize)?;
        let stable = self.read(load(&record.stable_length), stable_offset)?;

        let is_valid = number > 0
            && Checksum::of(&text) == load(&record.volatile_sum)
            && Checksum::of(&stable) == load(&record.stable_sum);
        text.extend(stable);
        is_valid.then_some(StoredSnapshot { number, text })
    }

    /// Records that a process is about to be created. `key` identifies it. Its pid and its exec pipe are to be written
    /// to the returned record, which is valid until the next snapshot is saved.
    pub fn spawn_record(&self, key: u64) -> &SpawnRecord {
        self.header().spawn_after.store(0, Ordering::Relaxed);
        self.header().spawn_record.pid.store(0, Ordering::Relaxed);
        self.header().spawn_record.exec.store(-1, Ordering::Relaxed);
        self.header().spawn_pidfd.store(-1, Ordering::Relaxed);
        self.header().spawn_key.store(key, Ordering::Relaxed);
        self.header().spawn_after.store(self.number, Ordering::Release);
        &self.header().spawn_record
    }

    /// The slot in which the kernel stores the pidfd of the process in [`Self::spawn_record`]. A value of 0 or less
    /// means no pidfd.
    pub fn spawn_pidfd(&self) -> &AtomicI32 {
        &self.header().spawn_pidfd
    }

    /// The key and the record of a spawn that began after snapshot `number`, and so is missing from it; `None` if there
    /// was none.
    pub fn unfinished_spawn(&self, number: u64) -> Option<(u64, &SpawnRecord)> {
        let after = self.header().spawn_after.load(Ordering::Acquire);
        (after == number).then(|| (self.header().spawn_key.load(Ordering::Relaxed), &self.header().spawn_record))
    }

    /// When the last exec was called, and the fault that caused it, if there was one.
    pub fn take_exec_cause(&self) -> (u64, u64) {
        (self.header().exec_time.load(Ordering::Relaxed), self.header().fault.swap(0, Ordering::Relaxed))
    }

    /// Records that exec is called now.
    pub fn record_exec_time(&self) {
        self.header().exec_time.store(crate::clock::boottime(), Ordering::Relaxed);
    }

    /// The times of the last faults, newest first; 0 for none.
    pub fn faults(&self) -> [u64; RECORDED_FAULTS] {
        self.header().faults.each_ref().map(|time| time.load(Ordering::Relaxed))
    }

    /// Writes the answer of a trial run, for the PID 1 that has passed us this file.
    pub fn answer(&self, text: &str) {
        let cut = text.as_bytes().get(..MAX_ANSWER_BYTES).unwrap_or(text.as_bytes());
        for (to, from) in self.header().answer.iter().zip(cut) {
            to.store(*from, Ordering::Relaxed);
        }
        self.header().answer_length.store(cut.len() as u64, Ordering::Release);
    }

    /// The answer of the trial run to which this file was passed; empty if there is none.
    pub fn read_answer(&self) -> String {
        let length = usize::try_from(self.header().answer_length.load(Ordering::Acquire)).unwrap_or(0);
        let bytes: Vec<u8> =
            self.header().answer.iter().take(length).map(|byte| byte.load(Ordering::Relaxed)).collect();
        String::from_utf8_lossy_owned(bytes)
    }

    /// Writes `bytes` at the offset `at`.
    fn write(&self, bytes: &[u8], at: u64) -> Result<(), Errno> {
        let errno = |error: io::Error| error.raw_os_error().map_or(Errno::ENOSPC, Errno::from_raw);
        self.file.write_all_at(bytes, at).map_err(errno)
    }

    /// Reads `length` bytes at the offset `at`; `None` if they cannot be read.
    fn read(&self, length: u64, at: u64) -> Option<Vec<u8>> {
        let length = usize::try_from(length).ok()?;
        if length > MAX_PART_BYTES {
            return None;
        }

        let mut bytes = vec![0; length];
        // Retry a failed read once: no caller retries.
        let mut read = || self.file.read_exact_at(&mut bytes, at);
        read().or_else(|_| read()).ok()?;
        Some(bytes)
    }
}

impl Drop for SnapshotFile {
    /// Unmaps the first page, unless faults are recorded in it. A snapshot file is dropped, for example, after a trial
    /// run has refused it.
    fn drop(&mut self) {
        if ARMED_HEADER.load(Ordering::Relaxed) != self.header.as_ptr() {
            // SAFETY: this is our own mapping, and every reference into it ends with `self`.
            unsafe { libc::munmap(self.header.as_ptr().cast(), PAGE_BYTES) };
        }
    }
}

impl AsRawFd for SnapshotFile {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

/// 1 for the half 0, and 0 for the half 1.
fn other_half(half: u64) -> u64 {
    1 - half.min(1)
}

/// Records the cause and the time of a fault for the next program. Async-signal-safe. Does nothing if no store
/// is armed.
pub(crate) fn record_fault(cause: u64) {
    let header = ARMED_HEADER.load(Ordering::Relaxed);
    if header.is_null() {
        return;
    }
    // SAFETY: the store is armed, so its mapping is never unmapped.
    let header = unsafe { &*header };
    let now = crate::clock::boottime();
    // Each time moves down the list by one, and the oldest drops out.
    let mut newer = now;
    for time in &header.faults {
        newer = time.swap(newer, Ordering::Relaxed);
    }
    header.exec_time.store(now, Ordering::Relaxed);
    header.fault.store(cause, Ordering::Relaxed);
}

/// A checksum that can be continued with further bytes. Each word of eight bytes is mixed in by a multiplication. This
/// takes almost no time, and detects incomplete and stray writes.
#[derive(Clone, Copy)]
struct Checksum {
    mixed: u64,
    length: u64,
    /// The last `length % 8` bytes, not mixed in yet.
    rest: [u8; 8],
}

impl Default for Checksum {
    fn default() -> Checksum {
        Checksum { mixed: 0xcbf2_9ce4_8422_2325, length: 0, rest: [0; 8] }
    }
}

impl Checksum {
    fn of(bytes: &[u8]) -> u64 {
        let mut sum = Checksum::default();
        sum.update(bytes);
        sum.finish()
    }

    /// Continues the checksum with `bytes`.
    fn update(&mut self, mut bytes: &[u8]) {
        let buffered = (self.length % 8) as usize;
        self.length += bytes.len() as u64;
        if buffered > 0 {
            let (first, more) = bytes.split_at_checked(8 - buffered).unwrap_or((bytes, &[]));
            self.rest.iter_mut().skip(buffered).zip(first).for_each(|(to, from)| *to = *from);
            if buffered + first.len() < 8 {
                return;
            }
            self.mixed = mix(self.mixed, self.rest);
            bytes = more;
        }
        let (words, rest) = bytes.as_chunks();
        self.mixed = words.iter().fold(self.mixed, |mixed, word| mix(mixed, *word));
        self.rest = [0; 8];
        self.rest.iter_mut().zip(rest).for_each(|(to, from)| *to = *from);
    }

    /// The checksum of all bytes so far.
    fn finish(&self) -> u64 {
        mix(mix(self.mixed, self.rest), self.length.to_le_bytes())
    }
}

/// Mixes a word of eight bytes into a checksum.
fn mix(mixed: u64, word: [u8; 8]) -> u64 {
    (mixed ^ u64::from_le_bytes(word)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

#[cfg(test)]
mod tests {
    use std::os::fd::IntoRawFd;

    use super::*;
    use crate::{Errno, memory};

    fn text(store: &SnapshotFile) -> (u64, String) {
        let stored = store.last().unwrap();
        (stored.number, String::from_utf8(stored.text).unwrap())
    }

    #[test]
    fn the_last_complete_snapshot_is_read() {
        let mut store = SnapshotFile::new().unwrap();
        assert_eq!(store.last().err(), Some(Errno::ENODATA));
        assert_eq!(store.save(b"one ", Some(b"table")), Ok(1));
        assert_eq!(store.save(b"two ", None), Ok(2));
        assert_eq!(text(&store), (2, "two table".to_owned()));

        // The program crashes while it writes the third snapshot.
        store.header().records[1].number.store(0, Ordering::Relaxed);
        store.write(b"thr", VOLATILE_OFFSETS[1 - store.volatile_half as usize]).unwrap();
        assert_eq!(text(&store), (2, "two table".to_owned()));

        let again = SnapshotFile::adopt(nix::unistd::dup(&store.file).unwrap().into_raw_fd()).unwrap();
        assert_eq!(text(&again), (2, "two table".to_owned()));
        assert_eq!(store.save(b"3 ", Some(b"other")), Ok(3));
        assert_eq!(text(&again), (3, "3 other".to_owned()));

        // A stray write damages the newest snapshot. The one before it is valid, with the table that it had.
        store.write(b"x", VOLATILE_OFFSETS[1]).unwrap();
        assert_eq!(text(&store), (2, "two table".to_owned()));
        let mut again = SnapshotFile::adopt(nix::unistd::dup(&store.file).unwrap().into_raw_fd()).unwrap();
        assert_eq!(again.save(b"four ", None), Ok(4));
        assert_eq!(text(&again), (4, "four other".to_owned()));
    }

    #[test]
    fn an_appended_change_is_read_only_if_it_is_complete() {
        let mut store = SnapshotFile::new().unwrap();
        assert_eq!(store.append(b"x"), Err(Errno::ENODATA));
        store.save(b"first ", Some(b"table")).unwrap();

        // Additions of every length, across the boundaries of words.
        let mut all = "first ".to_owned();
        for length in (0..20).chain([100, 1]) {
            let more = "abcdefghij".repeat(10)[..length].to_owned();
            store.append(more.as_bytes()).unwrap();
            all.push_str(&more);
            assert_eq!(text(&store).1, format!("{all}table"));
        }

        // The program crashes while it writes the next addition.
        store.write(b"bro", VOLATILE_OFFSETS[store.volatile_half as usize] + all.len() as u64).unwrap();
        let (number, before) = text(&store);
        assert_eq!(before, format!("{all}table"));

        // A stray write damages the last addition. The snapshot before it is valid.
        store.append(b"more").unwrap();
        store.write(b"M", VOLATILE_OFFSETS[store.volatile_half as usize] + all.len() as u64).unwrap();
        assert_eq!(text(&store), (number, before));

        let mut again = SnapshotFile::adopt(nix::unistd::dup(&store.file).unwrap().into_raw_fd()).unwrap();
        assert_eq!(again.append(b"x"), Err(Errno::ENODATA));
        again.save(b"whole ", None).unwrap();
        again.append(b"and more ").unwrap();
        assert_eq!(text(&again).1, "whole and more table");
    }

    #[test]
    fn a_spawn_record_belongs_to_the_snapshot_before_it() {
        let mut store = SnapshotFile::new().unwrap();
        store.save(b"one", None).unwrap();
        assert!(store.unfinished_spawn(1).is_none());
        store.spawn_record(7).pid.store(42, Ordering::Relaxed);
        let pid = |of: Option<(u64, &SpawnRecord)>| {
            of.map(|(of, spawn_record)| (of, spawn_record.pid.load(Ordering::Relaxed)))
        };
        assert_eq!(pid(store.unfinished_spawn(1)), Some((7, 42)));
        store.save(b"two", None).unwrap();
        assert!(store.unfinished_spawn(2).is_none());
    }

    #[test]
    fn answers_come_back() {
        let store = SnapshotFile::new().unwrap();
        assert_eq!(store.read_answer(), "");
        store.answer("yes 1");
        assert_eq!(store.read_answer(), "yes 1");
        store.answer(&"x".repeat(5000));
        assert_eq!(store.read_answer().len(), MAX_ANSWER_BYTES);
    }

    #[test]
    fn a_dropped_store_is_unmapped() {
        let mapped = || std::fs::read_to_string("/proc/self/maps").unwrap().matches("memfd:clusteros-init").count();
        let before = mapped();
        let stores: Vec<SnapshotFile> = (0..50).map(|_| SnapshotFile::new().unwrap()).collect();
        let with_stores = mapped();
        assert!(with_stores >= before + 50, "{with_stores:?}");
        drop(stores);
        // Other tests create stores at the same time.
        let after_drop = mapped();
        assert!(after_drop < before + 25, "{after_drop:?}");
    }

    #[test]
    fn a_descriptor_of_another_file_is_not_adopted() {
        assert_eq!(SnapshotFile::adopt(12_345).err(), Some(Errno::EBADF));
        let file = memory::file(c"x").unwrap();
        assert_eq!(SnapshotFile::adopt(nix::unistd::dup(&file).unwrap().into_raw_fd()).err(), Some(Errno::EINVAL));
        nix::unistd::ftruncate(&file, 8192).unwrap();
        assert_eq!(SnapshotFile::adopt(nix::unistd::dup(&file).unwrap().into_raw_fd()).err(), Some(Errno::EPROTO));
    }
}
