//! The server of `initctl run`: it answers XML-RPC, feeds the event listeners, and writes Supervisor's log. For any
//! kind of file, not only a `supervisord.conf`, it also repairs the private directory.
//!
//! The main thread follows PID 1's status. Each client and each listener has a thread, so none holds up another.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use log::warn;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{Shutdown, setsockopt, shutdown, sockopt};
use nix::sys::time::TimeVal;
use serde_json::Value;

use super::http::{self, Accept, BAD_REQUEST, NOT_FOUND};
use super::journal::Journal;
use super::launch::report_ready;
use super::listeners::{self, Pools};
use super::methods::{self, Parameters};
use super::private_directory::{self, DamageWatch, LOCK, PID, SOCKET};
use super::process_infos::ProcessInfos;
use super::record::{ENVIRONMENT_REQUEST, Record};
use super::session::{STDERR_LOG, STDOUT_LOG, Session};
use super::translation::own_context;
use crate::exit_code::{Error, FAILURE, OK, UNAVAILABLE};
use crate::readers::status_document::{Document, age};
use crate::target::Target;
use base::logging::reason;
use import::server::{Address, Login};
use import::supervisor::events::{Event, TICK_SECONDS, is_kind_of, next_running, ticks};
use import::supervisor::xml_rpc::{self, Code, Fault};
use sys::{Wait, process};
use units::control::Status;

/// The most connections that one socket keeps open. A further connection replaces the oldest one that is not being
/// answered.
const MAX_CONNECTIONS: usize = 64;
/// How long a client may leave a response unread.
const WRITE_TIMEOUT: TimeVal = TimeVal::new(5, 0);
/// How long the exit waits for running calls. No new call is answered meanwhile.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Once the results of a `system.multicall` have this size, its further calls fail.
const MAX_MULTICALL_BYTES: usize = 4 << 20;
/// The pause after a failed accept, which is a lack of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// After this time without a change, the memory that only the start needed is returned.
const TRIM_DELAY: Duration = Duration::from_secs(1);

/// What the threads share.
struct Server {
    target: Target,
    directory: PathBuf,
    /// The sockets that are open.
    addresses: Vec<Address>,
    pools: Pools,
    infos: ProcessInfos,
    journal: Mutex<Journal>,
    /// Each call holds this for reading, and the exit waits for them.
    calls: RwLock<()>,
}

/// The server's own files in the private directory.
struct PrivateFiles {
    socket: UnixListener,
    lock: File,
}

struct Connection {
    stream: File,
    is_busy: AtomicBool,
}

/// Runs the server for the private `directory`. Returns only after a failure.
pub(crate) fn run(directory: PathBuf) -> Result<u8, Error> {
    let unable = |cause: io::Error| Error::new(FAILURE, format!("unable to serve: {}", reason(&cause)));
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGHUP]);
    signals.thread_block().map_err(|errno| unable(errno.into()))?;
    let record = Record::recover(&directory)?;
    let (damage, private) = DamageWatch::new(&directory).map_err(unable)?;
    // An old socket shows that an earlier server has run, and has reported the events so far.
    let is_restarted = fs::remove_file(private.join(SOCKET)).is_ok();
    let mut files = PrivateFiles::create(&private).map_err(unable)?;
    // The watch does not report what was removed before it began.
    drop(files.restore(&private));
    drop(private);
    drop(record.restore(&directory));

    let mut sockets = Vec::new();
    for socket in &record.plan.server.sockets {
        match http::listen(socket) {
            Ok(accept) => sockets.push((socket.clone(), accept)),
            Err(cause) => warn!(
                "unable to open {}: {}; there is no XML-RPC, and supervisorctl works only for root and this user",
                socket.address.url(),
                reason(&cause)
            ),
        }
    }
    report_ready();

    let server: &Server = Box::leak(Box::new(Server {
        target: Target { pid: Some(process::parent()), root: Some("/".into()) },
        directory,
        addresses: sockets.iter().map(|(socket, _)| socket.address.clone()).collect(),
        pools: Pools::default(),
        infos: ProcessInfos::default(),
        journal: Mutex::new(Journal::new(record, is_restarted)),
        calls: RwLock::new(()),
    }));
    let document = server.first_document()?;
    for (socket, accept) in sockets {
        spawn(move || server.accept(&accept, socket.login)).map_err(unable)?;
    }
    spawn(move || server.serve_private_directory(files, damage)).map_err(unable)?;
    spawn(move || server.handle_signals(signals)).map_err(unable)?;
    server.follow(&document)
}

fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().spawn(work).map(drop)
}

/// Waits for the next document, but at most for `limit`. After [`TRIM_DELAY`] without a change it returns unused
/// memory. Only the main thread may call this, because the trim expects that thread's stack.
fn wait_for_change(document: &Document, limit: Option<Duration>) -> io::Result<bool> {
    if limit.is_some_and(|limit| limit <= TRIM_DELAY) {
        return document.wait_for_change(limit);
    }
    let began = Instant::now();
    if document.wait_for_change(Some(TRIM_DELAY))? || began.elapsed() < TRIM_DELAY {
        return Ok(true);
    }
    sys::memory::trim();
    document.wait_for_change(limit.map(|limit| limit - TRIM_DELAY))
}

/// The environment of the init. The environment of this process lacks the variables that the init withholds from its
/// units, such as `NOTIFY_SOCKET`.
fn container_variables() -> BTreeMap<String, String> {
    let mut variables = own_context().variables;
    // In the `/proc` of another pid namespace, the pid of our parent is that of another process.
    if fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&process::own_pid().to_string())) {
        let bytes = fs::read(format!("/proc/{}/environ", process::parent())).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let pairs = text.split('\0').filter_map(|pair| pair.split_once('='));
        variables.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    variables
}

fn unix_time() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// Reads the document. If it was removed, waits until PID 1 has written it again.
fn read_when_present(document: &Document) -> Result<Status, Error> {
    loop {
        match document.read() {
            Err(error) if error.code == UNAVAILABLE => document.wait_for_change(None).map_err(unable_to_follow)?,
            result => return result.map(|parsed| parsed.status),
        };
    }
}

fn unable_to_follow(cause: io::Error) -> Error {
    Error::new(FAILURE, format!("unable to follow PID 1: {}", reason(&cause)))
}

impl PrivateFiles {
    fn create(directory: &Path) -> io::Result<PrivateFiles> {
        let lock = private_directory::hold(directory)?;
        Ok(PrivateFiles { socket: UnixListener::bind(directory.join(SOCKET))?, lock })
    }

    /// Creates these files again if they were removed, and also the file with the pid of the init.
    fn restore(&mut self, directory: &Path) -> io::Result<()> {
        if !sys::file::is_same_file(&self.lock, &directory.join(LOCK)) {
            // A directory that was given back to us still has the socket that we have closed.
            drop(fs::remove_file(directory.join(SOCKET)));
        }
        if !directory.join(SOCKET).exists() {
            self.socket = UnixListener::bind(directory.join(SOCKET))?;
        }
        self.lock = private_directory::hold(directory)?;
        if private_directory::pid(directory).is_none() {
            fs::write(directory.join(PID), format!("{}\n", process::parent()))?;
        }
        Ok(())
    }
}

impl Server {
    fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn session(&self) -> Result<Session, Error> {
        Session::open(self.target.clone(), &self.directory, false)
    }

    /// Waits for the status document. PID 1 creates its directory only after it has started the first units.
    fn first_document(&self) -> Result<Document, Error> {
        let open = || Document::open(&self.target).and_then(|document| document.refresh().map(|()| document));
        for milliseconds in [10, 50, 200, 1000, 4000] {
            match open() {
                Ok(document) => return Ok(document),
                Err(_) => thread::sleep(Duration::from_millis(milliseconds)),
            }
        }
        open()
    }

    /// Reports each change of a program, and the ticks.
    fn follow(&'static self, document: &Document) -> Result<u8, Error> {
        let mut last_tick = unix_time().as_secs();
        loop {
            let status = read_when_present(document)?;
            let mut journal = self.journal();

            // If the record was removed, the next turn reads the restored one.
            if journal.generation != Some(status.generation)
                && let Ok(record) = Record::read(&self.directory)
            {
                if record.plan.server.sockets != journal.record.plan.server.sockets {
                    // PID 1 starts a new server, which opens the new sockets.
                    self.exit(OK);
                }
                self.pools.configure(&record.plan);
                journal.configure(record, status.generation);
            }

            if status.goal.is_some() {
                // The programs may take long to stop, so the status is decided now.
                self.pools.exit_status();
            }

            let now = unix_time();
            let mut events = journal.observe(&status);
            events.extend(ticks(last_tick, now.as_secs()));
            last_tick = now.as_secs();
            self.pools.publish(&events);

            let plan = &journal.record.plan;
            let mut kinds = plan.programs.iter().flat_map(|program| &program.pool).flat_map(|pool| &pool.events);
            let wants_ticks = kinds.any(|kind| kind == "EVENT" || is_kind_of(kind, "TICK"));
            let until_tick =
                wants_ticks.then(|| Duration::from_secs((last_tick + 1).next_multiple_of(TICK_SECONDS[0])) - now);
            let until_running = next_running(plan, &status).map(|time| time.saturating_sub(age(&status)));
            let pause = journal.pause();
            drop(journal);

            if until_running.is_some_and(|time| time.is_zero()) && document.refresh().is_ok() {
                continue;
            }
            wait_for_change(document, [until_tick, until_running, pause].into_iter().flatten().min())
                .map_err(unable_to_follow)?;
        }
    }

    fn handle_signals(&'static self, signals: SigSet) {
        while signals.wait() == Ok(Signal::SIGHUP) {
            self.reload();
        }
        // The last stops have not been logged yet.
        let mut journal = self.journal();
        if let Ok(status) = self.session().and_then(|session| session.current()) {
            journal.observe(&status);
        }
        journal.finish();
        self.exit(self.pools.exit_status());
    }

    /// Exits after the running calls. That time is limited, because a call may wait for all of `startsecs`.
    fn exit(&'static self, status: u8) -> ! {
        let timer = spawn(move || {
            thread::sleep(EXIT_TIMEOUT);
            self.exit_now(status);
        });
        // Each running call holds a read lock, so the write lock waits for them. Without the timer that wait would have
        // no limit, and is skipped.
        let _calls = timer.is_ok().then(|| self.calls.write());
        self.exit_now(status)
    }

    /// Removes the sockets, and exits.
    fn exit_now(&self, status: u8) -> ! {
        for address in &self.addresses {
            if let Address::Unix(path) = address {
                drop(fs::remove_file(path));
            }
        }
        process::exit(status)
    }

    fn reload(&self) {
        let _call = self.calls.read();
        if let Err(fault) = self.session().map_err(Fault::from).and_then(|session| session.reload()) {
            warn!("unable to reload: {}", fault.detail);
        }
    }

    /// Serves the private socket, and repairs the private directory.
    fn serve_private_directory(&'static self, mut files: PrivateFiles, mut damage: DamageWatch) {
        loop {
            let mut wait = Wait::default();
            wait.add(files.socket.as_raw_fd());
            let limit = damage.add_to(&mut wait);
            let _ = wait.sleep(limit);

            // An error of `answer` is the exit of the client.
            let answer = |(client, _)| spawn(move || drop(self.answer(client)));
            if wait.ready(files.socket.as_raw_fd()) && files.socket.accept().and_then(answer).is_err() {
                thread::sleep(ACCEPT_PAUSE);
            }
            damage.repair(&wait, |private| {
                files.restore(private)?;
                self.journal().record.restore(&self.directory).map_err(|error| io::Error::other(error.to_string()))
            });
        }
    }

    /// Answers a client of the private socket: the launcher of a listener, or a translation.
    fn answer(&self, client: UnixStream) -> io::Result<()> {
        let greeting = listeners::line(&mut BufReader::new(&client))?;
        if greeting == ENVIRONMENT_REQUEST {
            return (&client).write_all(&serde_json::to_vec(&container_variables())?);
        }
        let keeps_running =
            || self.session().and_then(|session| session.current()).is_ok_and(|status| status.goal.is_none());
        self.pools.feed(&self.directory, client, &greeting, &keeps_running)
    }

    fn accept(&'static self, accept: &Accept, login: Option<Login>) {
        let mut open: Vec<Weak<Connection>> = Vec::new();
        loop {
            let Ok(stream) = accept().map(File::from) else {
                thread::sleep(ACCEPT_PAUSE);
                continue;
            };
            let _ = setsockopt(&stream, sockopt::SendTimeout, &WRITE_TIMEOUT);

            open.retain(|connection| connection.strong_count() > 0);
            if open.len() >= MAX_CONNECTIONS {
                let is_idle =
                    |one: &Weak<Connection>| one.upgrade().is_none_or(|one| !one.is_busy.load(Ordering::Relaxed));
                let Some(index) = open.iter().position(is_idle) else {
                    http::refuse(&stream, "503 Service Unavailable");
                    continue;
                };
                if let Some(oldest) = open.remove(index).upgrade() {
                    let _ = shutdown(oldest.stream.as_raw_fd(), Shutdown::Both);
                }
            }

            let connection = Arc::new(Connection { stream, is_busy: AtomicBool::new(false) });
            open.push(Arc::downgrade(&connection));
            let login = login.clone();
            // Without a thread, the connection is closed.
            drop(spawn(move || {
                if let Err(Some(status)) = self.serve(&connection, login.as_ref()) {
                    http::refuse(&connection.stream, status);
                }
            }));
        }
    }

    /// Answers the requests of a connection. The error is that of [`http::read_request`].
    fn serve(&'static self, connection: &Connection, login: Option<&Login>) -> Result<(), Option<&'static str>> {
        let mut reader = BufReader::new(&connection.stream);
        loop {
            let request = http::read_request(&mut reader, login)?;
            // During an exit this blocks, so no further call is accepted with a password that has been replaced.
            let call = self.calls.read();
            let body = if request.path.starts_with("/RPC2") { request.body } else { None };
            let Some(body) = body else {
                drop(call);
                return self.follow_log(&connection.stream, &request.path).ok_or(Some(NOT_FOUND));
            };
            let (method, parameters) = xml_rpc::parse(&body).map_err(|_| BAD_REQUEST)?;

            connection.is_busy.store(true, Ordering::Relaxed);
            let result = match (method.as_str(), &parameters[..]) {
                ("system.multicall", [Value::Array(calls)]) => Ok(self.multicall(calls)),
                _ => self.call(&method, &parameters),
            };
            if http::respond(&connection.stream, &xml_rpc::response(&result)).is_err() || request.is_last {
                return Ok(());
            }
            connection.is_busy.store(false, Ordering::Relaxed);
        }
    }

    /// Unlike the standard, Supervisor does not wrap each result in an array.
    fn multicall(&'static self, calls: &[Value]) -> Value {
        let mut bytes = 0;
        let perform = |call: &Value| {
            if bytes >= MAX_MULTICALL_BYTES {
                return Code::FAILED.of("the results are too large; send fewer calls at once").value();
            }
            let parameters = call["params"].as_array().map_or(&[][..], Vec::as_slice);
            let result = self.call(call["methodName"].as_str().unwrap_or_default(), parameters);
            let value = result.unwrap_or_else(|fault| fault.value());
            bytes += value.to_string().len();
            value
        };
        calls.iter().map(perform).collect()
    }

    fn call(&'static self, method: &str, parameters: &[Value]) -> Result<Value, Fault> {
        let mut parameters = Parameters(parameters.iter());
        let infos = |name| self.infos.get(&self.target, &self.directory, name);
        match method {
            "supervisor.getAllProcessInfo" => return Ok(infos(None)?.into()),
            "supervisor.getProcessInfo" => return infos(Some(parameters.text()?))?.pop().ok_or(Code::BAD_NAME.of("")),
            "supervisor.restart" => {
                self.session()?.new_plan()?;
                // Requests that come during a reload merge into one pending signal.
                sys::signal::send(process::own_pid(), libc::SIGHUP).map_err(|errno| Code::FAILED.of(errno))?;
            }
            "supervisor.sendRemoteCommEvent" => {
                let payload = format!("type:{}\n{}", parameters.text()?, parameters.text()?);
                self.pools.publish(&[Event::new("REMOTE_COMMUNICATION", payload)]);
            }
            _ => return methods::call(&self.session()?, method, parameters),
        }
        Ok(true.into())
    }

    /// Serves `tail -f` of Supervisor's client until that hangs up. Returns `None` if `path` names no log.
    fn follow_log(&self, stream: &File, path: &str) -> Option<()> {
        let session = self.session().ok()?;
        let log = match path.split('/').collect::<Vec<_>>()[..] {
            ["", "mainlogtail"] => session.main_log()?,
            ["", "logtail", name] | ["", "logtail", name, "stdout"] => {
                session.log(methods::one(&session, name).ok()?, STDOUT_LOG)?
            }
            ["", "logtail", name, "stderr"] => session.log(methods::one(&session, name).ok()?, STDERR_LOG)?,
            _ => return None,
        };

        let send = |bytes: &[u8]| { stream }.write_all(bytes).is_ok();
        send(b"HTTP/1.1 200 OK\r\nContent-Type: text/plain;charset=utf-8\r\nTransfer-Encoding: chunked\r\n\r\n");

        drop(log.follow(&|text| {
            let mut wait = Wait::default();
            wait.add(stream.as_raw_fd());
            // Supervisor's client sends empty lines after its request.
            let has_left = wait.sleep(Some(Duration::ZERO)) == Ok(true)
                && sys::descriptor::read_once(stream, &mut [0; 64]).unwrap_or(0) == 0;
            if has_left {
                return false;
            }
            if text.is_empty() {
                return true;
            }

            let chunk = [format!("{:x}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat();
            send(&chunk)
        }));

        Some(())
    }
}
