//! Feeds event listeners by Supervisor's protocol.
//!
//! A listener is a unit, so its parent is the init, which it may signal. At each start, `initctl launch` creates two
//! FIFOs, and tells the server about them through a private socket. The socket cannot carry the events itself, because
//! scripts open `/dev/stdin`, and a socket cannot be opened.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use super::exit_status::Causes;
use super::log_files::create_fifo;
use super::private_directory;
use super::stream_copy::warn_without_waiting;
use import::plan::Plan;
use import::server::Pool;
use import::supervisor::events::{Event, is_kind_of};
use sys::descriptor;

/// The longest line or result that is read from a listener.
const MAX_ANSWER_BYTES: u64 = 64 << 10;
/// A shutdown that begins this soon after a listener's `READY` is still attributed to that listener.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(100);

/// The FIFOs for the stdin and the stdout of the listener `pid`.
fn fifos(directory: &Path, pid: u32) -> [PathBuf; 2] {
    ["in", "out"].map(|end| directory.join(format!("{pid}.{end}")))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Read,
    Write,
}

/// Opens one end of a FIFO, without waiting for the other.
fn open_end(path: &Path, end: End) -> io::Result<File> {
    let writes = end == End::Write;
    let file = File::options().read(!writes).write(writes).custom_flags(libc::O_NONBLOCK).open(path)?;
    descriptor::clear_status_flags(file.as_raw_fd())?;
    Ok(file)
}

/// Makes this process a listener of `pool`. Returns its stdin and its stdout.
pub(super) fn join(directory: &Path, pool: &str) -> io::Result<(File, File)> {
    let mut server = private_directory::connect(directory)?;
    let pid = std::process::id();
    let directory = private_directory::open(directory)?;
    let paths = fifos(&directory, pid);
    paths.iter().try_for_each(|path| create_fifo(path))?;
    let [events_path, answers_path] = &paths;
    // Without a reader, the open for writing below would fail.
    let _reader = open_end(answers_path, End::Read)?;
    let ends = (open_end(events_path, End::Read)?, open_end(answers_path, End::Write)?);

    let joined = writeln!(server, "{pid} {pool}").and_then(|()| server.read_exact(&mut [0]));
    paths.iter().try_for_each(fs::remove_file)?;
    joined.map(|()| ends)
}

/// The events that wait for listeners.
#[derive(Default)]
pub(super) struct Pools {
    state: Mutex<State>,
    has_changed: Condvar,
}

#[derive(Default)]
struct State {
    identifier: String,
    serial: u64,
    queues: BTreeMap<String, Queue>,
    causes: Causes,
}

struct Queue {
    pool: Pool,
    serial: u64,
    messages: VecDeque<Message>,
}

struct Message {
    /// The header and the payload of an event.
    text: String,
    /// [`Event::exit_status`].
    exit_status: Option<u8>,
}

impl Pools {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the pools of `plan`. Those that exist keep their events.
    pub fn configure(&self, plan: &Plan) {
        let mut state = self.lock();
        state.identifier.clone_from(&plan.server.identifier);
        state.queues.retain(|name, _| plan.has_group(name));
        for program in &plan.programs {
            let Some(pool) = &program.pool else { continue };
            let new = Queue { pool: pool.clone(), serial: 0, messages: VecDeque::new() };
            let queue = state.queues.entry(program.group.clone()).or_insert(new);
            queue.pool.clone_from(pool);
        }
    }

    /// Queues `events` for the pools that ask for them.
    pub fn publish(&self, events: &[Event]) {
        let State { identifier, serial, queues, .. } = &mut *self.lock();
        // Events come in batches, and no listener has had a chance to take the new batch. So only the events of earlier
        // batches count against the limit.
        for (name, queue) in queues.iter_mut() {
            let excess = queue.messages.len().saturating_sub(queue.pool.capacity as usize);
            if excess > 0 && events.iter().any(|event| queue.wants(event)) {
                warn_without_waiting(&format!(
                    "the listener {name} is behind, and loses {excess} events; raise its buffer_size"
                ));
                queue.messages.drain(..excess);
            }
        }

        for event @ Event { name, payload, .. } in events {
            for (pool, queue) in queues.iter_mut().filter(|(_, queue)| queue.wants(event)) {
                let source =
                    format!("ver:3.0 server:{identifier} serial:{serial} pool:{pool} poolserial:{}", queue.serial);
                let text = format!("{source} eventname:{name} len:{}\n{payload}", payload.len());
                queue.messages.push_back(Message { text, exit_status: event.exit_status });
                queue.serial += 1;
            }
            *serial += 1;
        }
        self.has_changed.notify_all();
    }

    /// Waits for the next event of `pool`. Returns `None` once the listener has closed `answers`.
    fn next(&self, pool: &str, answers: &File) -> Option<Message> {
        let mut state = self.lock();
        while !descriptor::is_at_eof(answers) {
            if let Some(message) = state.queues.get_mut(pool).and_then(|queue| queue.messages.pop_front()) {
                return Some(message);
            }
            state = self.has_changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        None
    }

    /// The exit status for a shutdown that has begun.
    pub fn exit_status(&self) -> u8 {
        self.lock().causes.decide()
    }

    /// If the listener `pid` has handled the exit of a program, and no shutdown follows within [`SHUTDOWN_GRACE`],
    /// forgets that exit as a cause of the container's status.
    fn forget_handled_exit(&self, pid: u32, keeps_running: &dyn Fn() -> bool) {
        if !self.lock().causes.is_handling(pid) || !keeps_running() {
            return;
        }
        thread::sleep(SHUTDOWN_GRACE);
        if keeps_running() {
            self.lock().causes.end_handling(pid);
        }
    }

    /// Answers [`join`], and feeds that listener until it exits. `keeps_running` asks PID 1, and is true if no shutdown
    /// has begun.
    pub fn feed(
        &self,
        directory: &Path,
        mut launcher: UnixStream,
        greeting: &str,
        keeps_running: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        let (pid, pool) = greeting.split_once(' ').ok_or(io::ErrorKind::InvalidInput)?;
        let pid = pid.parse().map_err(io::Error::other)?;
        let directory = private_directory::open(directory)?;
        let [events_path, answers_path] = fifos(&directory, pid);
        let mut events = open_end(&events_path, End::Write)?;
        let mut answers = BufReader::new(open_end(&answers_path, End::Read)?);
        drop(directory);
        launcher.write_all(b"\n")?;

        let result = match self.converse(pool, pid, &mut events, &mut answers, keeps_running) {
            Err(cause) if cause.kind() == io::ErrorKind::InvalidData => {
                warn_without_waiting(&format!(
                    "the listener {pool} gets no more events: {cause}; make it write other text to stderr"
                ));
                io::copy(&mut answers, &mut io::stderr()).map(drop)
            }
            result => result,
        };
        self.forget_handled_exit(pid, keeps_running);
        result
    }

    /// Speaks the protocol with one listener: waits for `READY`, sends an event, and reads the result.
    fn converse(
        &self,
        pool: &str,
        pid: u32,
        events: &mut File,
        answers: &mut BufReader<File>,
        keeps_running: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        loop {
            let ready = line(answers)?;
            if ready != "READY" {
                return Err(unexpected(&ready, "READY"));
            }
            // The grace period is skipped while events are queued, so that it does not delay them.
            let is_idle = || self.lock().queues.get(pool).is_none_or(|queue| queue.messages.is_empty());
            self.forget_handled_exit(pid, &|| is_idle() && keeps_running());

            let Some(message) = self.next(pool, answers.get_ref()) else { return Ok(()) };
            if let Some(status) = message.exit_status {
                self.lock().causes.begin_handling(pid, status);
            }

            let outcome = events.write_all(message.text.as_bytes()).and_then(|()| read_result(answers));
            // An event that was rejected, or not delivered, is offered again.
            if !matches!(outcome, Ok(true))
                && let Some(queue) = self.lock().queues.get_mut(pool)
            {
                queue.messages.push_front(message);
                self.has_changed.notify_all();
            }
            outcome?;
        }
    }
}

impl Queue {
    fn wants(&self, event: &Event) -> bool {
        self.pool.events.iter().any(|kind| is_kind_of(&event.name, kind))
    }
}

pub(super) fn line(reader: &mut impl BufRead) -> io::Result<String> {
    let mut text = String::new();
    match reader.take(MAX_ANSWER_BYTES).read_line(&mut text)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(text.trim_end().to_owned()),
    }
}

fn unexpected(text: &str, expected: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("it has written \"{text:.80}\" instead of {expected}"))
}

/// Reads a result. Returns whether it is `OK`.
fn read_result(answers: &mut BufReader<File>) -> io::Result<bool> {
    let header = line(answers)?;
    let length = header.strip_prefix("RESULT ").and_then(|length| length.parse().ok());
    let length = length.filter(|length| *length <= MAX_ANSWER_BYTES).ok_or_else(|| unexpected(&header, "RESULT"))?;
    Ok(io::read_to_string(answers.take(length))? == "OK")
}
