//! Reads the FIFOs of programs in a second thread. `splice(2)` from a socket holds the lock of a FIFO until data arrives,
//! and every read of it then waits uninterruptibly. Such a FIFO is left to that thread, which copies it into a pipe.

use std::fs::File;
use std::io::{self, PipeWriter, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SendError, Sender, SyncSender};
use std::thread;
use std::time::Duration;

use sys::{Wait, descriptor};

/// A read that takes this long is blocked.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct FifoReader {
    worker: Option<Worker>,
    has_relay: bool,
}

struct Worker {
    requests: Sender<Request>,
    /// It has no capacity, so the thread keeps a result that comes too late.
    results: Receiver<(io::Result<usize>, Vec<u8>)>,
}

enum Request {
    /// Read this FIFO into this buffer.
    Read(Arc<File>, Vec<u8>),
    /// Copy the FIFO of the last request into this pipe, until its end.
    Relay(PipeWriter),
}

impl FifoReader {
    /// Whether a thread copies a FIFO, so that its last bytes may be on their way.
    pub fn has_relay(&self) -> bool {
        self.has_relay
    }

    /// Reads `fifo` once. If that blocks, replaces it by a pipe that gets its bytes, and returns `WouldBlock`.
    pub fn read(&mut self, fifo: &mut Arc<File>, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let Some(worker) = self.worker.take().or_else(Worker::start) else { return fifo.as_ref().read(buffer) };
        let size = buffer.len();
        drop(worker.requests.send(Request::Read(Arc::clone(fifo), std::mem::take(buffer))));

        loop {
            match worker.results.recv_timeout(READ_TIMEOUT) {
                Ok((result, filled)) => {
                    *buffer = filled;
                    self.worker = Some(worker);
                    return result;
                }
                Err(RecvTimeoutError::Timeout) => {
                    let Ok((reader, writer)) = io::pipe() else { continue };
                    let _ = descriptor::set_nonblocking(&reader);
                    drop(worker.requests.send(Request::Relay(writer)));
                    *fifo = Arc::new(OwnedFd::from(reader).into());
                    self.has_relay = true;
                    break;
                }
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }

        buffer.resize(size, 0);
        Err(io::ErrorKind::WouldBlock.into())
    }
}

impl Worker {
    /// `None` if no thread can be created.
    fn start() -> Option<Worker> {
        let (requests, received) = mpsc::channel();
        let (sent, results) = mpsc::sync_channel(0);
        thread::Builder::new().spawn(move || serve(&received, &sent)).ok()?;
        Some(Worker { requests, results })
    }
}

fn serve(requests: &Receiver<Request>, results: &SyncSender<(io::Result<usize>, Vec<u8>)>) {
    while let Ok(Request::Read(fifo, mut buffer)) = requests.recv() {
        let result = fifo.as_ref().read(&mut buffer);
        if let Err(SendError((result, buffer))) = results.send((result, buffer))
            && let Ok(Request::Relay(pipe)) = requests.recv()
        {
            drop(relay(&fifo, result, buffer, pipe));
        }
    }
}

/// Copies `fifo` into `pipe`. `result` is that of the last read into `buffer`.
fn relay(mut fifo: &File, mut result: io::Result<usize>, mut buffer: Vec<u8>, mut pipe: PipeWriter) -> io::Result<()> {
    let mut wait = Wait::default();
    wait.add(fifo.as_raw_fd());
    loop {
        match result {
            Ok(0) => return Ok(()),
            Ok(length) => pipe.write_all(&buffer[..length])?,
            Err(_) => {}
        }
        wait.sleep(None)?;
        result = fifo.read(&mut buffer);
    }
}
