//! Writes the keyring, the tags and the snapshot. `fsync` blocks, so the writes run in a thread, one batch at a time.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use zeroize::Zeroizing;

use crate::files::{self, Snapshot};
use base::logging::reason;
use gossip::serf::SnapshotWrite;
use gossip::wire::tags::Tags;

const STACK_BYTES: usize = 128 << 10;

/// The files; `None` for one that is not configured.
pub struct Files {
    pub keyring: Option<PathBuf>,
    pub tags: Option<PathBuf>,
    pub snapshot: Option<Snapshot>,
}

/// The result of a write, with the reason if it has failed.
pub enum Saved {
    /// The keys, for the operation with this id.
    Keys(u64, Option<String>),
    Tags(Tags, Option<String>),
    SnapshotFailed(String),
}

#[derive(Default)]
struct Batch {
    /// The latest keyring, which also stands for the earlier ones of these operations.
    keyring: Zeroizing<String>,
    key_operations: BTreeSet<u64>,
    tags: Vec<Tags>,
    snapshot: Vec<SnapshotWrite>,
}

pub struct Saver {
    batches: Sender<Batch>,
    results: Receiver<Vec<Saved>>,
    woken: UnixStream,
    /// Whether the thread has a batch.
    is_busy: bool,
    next: Batch,
}

impl Saver {
    /// Starts the thread. The caller has blocked its signals, since the thread inherits the mask.
    pub fn new(mut files: Files) -> io::Result<Saver> {
        let (batches, received) = channel::<Batch>();
        let (sender, results) = channel();
        let (mut waker, woken) = UnixStream::pair()?;
        woken.set_nonblocking(true)?;

        thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
            for batch in received {
                // Both fail only if the program is exiting.
                drop(sender.send(files.write(batch)));
                drop(waker.write(&[1]));
            }
        })?;
        Ok(Saver { batches, results, woken, is_busy: false, next: Batch::default() })
    }

    /// A descriptor that is readable when [`Saver::take`] has results to return.
    pub fn fd(&self) -> RawFd {
        self.woken.as_raw_fd()
    }

    pub fn save_keys(&mut self, operation: u64, keys: &[Zeroizing<String>]) {
        self.next.keyring = files::keyring(keys);
        self.next.key_operations.insert(operation);
        self.start();
    }

    pub fn save_tags(&mut self, tags: Tags) {
        self.next.tags.push(tags);
        self.start();
    }

    pub fn save_snapshot(&mut self, record: SnapshotWrite) {
        // A rewrite replaces the records before it, which bounds the batch on a disk that hangs.
        if matches!(record, SnapshotWrite::Rewrite(_)) {
            self.next.snapshot.clear();
        }
        self.next.snapshot.push(record);
        self.start();
    }

    /// Returns the results of a finished batch, and starts the next one.
    pub fn take(&mut self) -> Vec<Saved> {
        // Discards the byte that has woken the loop.
        drop(self.woken.read(&mut [0; 8]));
        let Ok(mut results) = self.results.try_recv() else { return Vec::new() };

        // An id that is used again stands for a later keyring, which is not saved yet.
        results.retain(|saved| !matches!(saved, Saved::Keys(id, _) if self.next.key_operations.contains(id)));
        self.is_busy = false;
        self.start();
        results
    }

    /// Waits for all writes.
    pub fn flush(&mut self) {
        while self.is_busy && self.results.recv().is_ok() {
            self.is_busy = false;
            self.start();
        }
    }

    fn start(&mut self) {
        let Batch { key_operations, tags, snapshot, .. } = &self.next;
        let is_empty = key_operations.is_empty() && tags.is_empty() && snapshot.is_empty();
        if !self.is_busy && !is_empty {
            self.is_busy = self.batches.send(std::mem::take(&mut self.next)).is_ok();
        }
    }
}

impl Files {
    fn write(&mut self, batch: Batch) -> Vec<Saved> {
        let mut results = Vec::new();
        if !batch.key_operations.is_empty() {
            let why = replace(self.keyring.as_deref(), &batch.keyring);
            results.extend(batch.key_operations.into_iter().map(|id| Saved::Keys(id, why.clone())));
        }
        for tags in batch.tags {
            let why = replace(self.tags.as_deref(), &files::tags_text(&tags));
            results.push(Saved::Tags(tags, why));
        }
        if let Some(snapshot) = &mut self.snapshot {
            let errors = batch.snapshot.iter().filter_map(|record| snapshot.apply(record).err());
            results.extend(errors.map(|error| Saved::SnapshotFailed(reason(&error))));
        }
        results
    }
}

/// Replaces a file if it is configured, and returns the reason of a failure.
fn replace(path: Option<&Path>, text: &str) -> Option<String> {
    files::replace(path?, text.as_bytes(), 0o600, ".new").err().map(|error| reason(&error))
}
