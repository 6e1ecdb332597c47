//! The unit `s6-supervisor`: one process in place of `s6-svscan` and all `s6-supervise`. It has no children, and keeps
//! its state in the services' files, so a crash of it stops no service.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::{Duration, Instant};

use log::{error, warn};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use super::disk::{self, Disk, failure, refusal};
use super::protocol::{self, Message, Outcome};
use super::requests::Requests;
use super::served::Served;
use super::waiting::IDLE_TIME;
use super::{container, leftovers};
use crate::exit_code::{Error, FAILURE, OK};
use import::host::join;
use import::s6::paths::{SCAN_CONTROL, SCAN_LOCK};
use import::s6::scan::scan;
use import::s6::supervision::{Effect, Report};
use import::s6::{Files, Record, Service};
use sys::Wait;
use sys::socket::passed_fds;

/// How long a client may take to send its message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// A message has one path.
const MAX_MESSAGE_BYTES: usize = 16 << 10;

struct Supervisor {
    /// First the services of the database, in its order.
    services: Vec<Served>,
    /// The number of those.
    compiled: usize,
    requests: Requests,
    scan_control: File,
    /// The control FIFOs of all services.
    controls: Epoll,
}

pub(super) fn run() -> Result<u8, Error> {
    let stop = SigSet::from(Signal::SIGTERM);
    let signals = stop.thread_block().and_then(|()| SignalFd::with_flags(&stop, SfdFlags::SFD_CLOEXEC));
    let signals = signals.map_err(|errno| failure("wait for", "signals")(errno.into()))?;
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
    container::settings();

    let _lock = disk::hold_lock(SCAN_LOCK)?;
    let scan_control = disk::hold_fifo(SCAN_CONTROL)?;
    let controls =
        Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(|errno| failure("wait for", "commands")(errno.into()))?;
    let mut supervisor =
        Supervisor { services: Vec::new(), compiled: 0, requests: Requests::default(), scan_control, controls };
    let socket = protocol::socket_path();
    if fs::exists(&socket).unwrap_or(false) {
        supervisor.serve_record(&disk::read_record()?, true)?;
    }
    let listener = listen(&socket)?;

    supervisor.serve(&listener, &signals);
    let Supervisor { mut requests, services, .. } = supervisor;
    // In a shutdown, PID 1 delays its document. The leftovers have to end even if it cannot write one.
    drop(requests.refresh());
    let status = requests.status()?;
    if !requests.is_shutdown {
        return Ok(OK);
    }

    disk::remove(&socket)?;
    drop((listener, services));
    let settings = container::first_settings();
    leftovers::end(&status, settings.leftover_time);
    if settings.syncs_disks {
        nix::unistd::sync();
    }
    match container::exit_code() {
        OK => Ok(OK),
        code => requests.shut_down(code).map(|()| OK),
    }
}

/// Replaces the socket in one step, since a client takes a missing one for the end of the container.
fn listen(path: &str) -> Result<UnixListener, Error> {
    let draft = format!("{path}.new");
    disk::remove(&draft)?;
    let listener = UnixListener::bind(&draft).map_err(failure("listen on", path))?;
    listener.set_nonblocking(true).and_then(|()| fs::rename(draft, path)).map_err(failure("listen on", path))?;
    Ok(listener)
}

fn control_key(served: &Served) -> u64 {
    served.control.as_raw_fd().unsigned_abs().into()
}

impl Supervisor {
    /// Returns at TERM.
    fn serve(&mut self, listener: &UnixListener, signals: &SignalFd) {
        let mut wait = Wait::default();
        loop {
            wait.clear();
            let own =
                [signals.as_raw_fd(), listener.as_raw_fd(), self.scan_control.as_raw_fd(), self.controls.0.as_raw_fd()];
            let [stop, clients, scan, controls] = own.map(|fd| wait.watch(fd, true, false));
            let mut notifications = Vec::new();
            for (index, served) in self.services.iter().enumerate() {
                notifications.extend(
                    served.notification.as_ref().map(|pipe| (index, wait.watch(pipe.as_raw_fd(), true, false))),
                );
            }
            self.sleep(&mut wait);

            let is_readable = |number| wait.found(number).0;
            for (index, number) in notifications {
                if is_readable(number) {
                    self.read_notification(index);
                }
            }
            if is_readable(controls) {
                self.read_commands();
            }
            if is_readable(scan) {
                self.read_scan_commands();
            }
            while is_readable(clients)
                && let Ok((client, _)) = listener.accept()
            {
                self.answer(client);
            }

            let now = Instant::now();
            self.services.iter_mut().for_each(|served| served.expire(now, &mut self.requests));
            self.remove_leavers();
            if is_readable(stop) {
                return;
            }
        }
    }

    fn sleep(&mut self, wait: &mut Wait) {
        let deadline = self.services.iter().filter_map(Served::deadline).min();
        if let Some(deadline) = deadline {
            let _ = wait.sleep(Some(deadline.saturating_duration_since(Instant::now())));
        } else if wait.sleep(Some(IDLE_TIME)) == Ok(false) {
            self.requests.forget();
            wait.sleep_trimmed();
        }
    }

    /// Performs the commands of `s6-svc`.
    fn read_commands(&mut self) {
        let mut events = vec![EpollEvent::empty(); self.services.len()];
        let count = self.controls.wait(&mut events, EpollTimeout::ZERO).unwrap_or(0);
        for event in &events[..count] {
            if let Some(served) = self.services.iter_mut().find(|served| control_key(served) == event.data()) {
                served.read_commands(&mut self.requests);
            }
        }
    }

    /// Serves `service`. `resumes`: see [`Served::open`].
    fn add(&mut self, service: Service, resumes: bool) -> Result<(), Error> {
        let served = Served::open(service, resumes, &mut self.requests)?;
        let watched = self.controls.add(&served.control, EpollEvent::new(EpollFlags::EPOLLIN, control_key(&served)));
        watched.map_err(|errno| failure("watch", &served.service.directory)(errno.into()))?;
        self.services.push(served);
        Ok(())
    }

    fn answer(&mut self, mut client: UnixStream) {
        drop(client.set_read_timeout(Some(MESSAGE_TIMEOUT)));
        let mut bytes = vec![0; MAX_MESSAGE_BYTES];
        let Ok((length, fds)) = passed_fds::receive(&client, &mut bytes) else { return };
        let Ok(message) = serde_json::from_slice(&bytes[..length]) else { return };

        // The client has sent these commands before its message.
        self.read_scan_commands();
        let result = match message {
            Message::Load => self.load(),
            Message::Scan { prunes } => self.scan(prunes),
            Message::Report { directory, report, is_shutdown } => {
                self.requests.is_shutdown |= is_shutdown;
                match self.position(&directory) {
                    Some(index) => return self.report(index, report, fds, client),
                    None => Err(Error::new(FAILURE, format!("{directory} is not supervised"))),
                }
            }
        };
        if let Err(error) = result {
            drop(client.write_all(error.to_string().as_bytes()));
        }
    }

    fn position(&self, directory: &str) -> Option<usize> {
        self.services.iter().position(|served| served.service.directory == directory)
    }

    fn report(&mut self, index: usize, report: Report, fds: Vec<OwnedFd>, client: UnixStream) {
        self.read_notification(index);
        if report == Report::Stopping && index >= self.compiled && !self.has_running_producer(index) {
            // A logger reads to the end of its input.
            self.services[index].pipe = None;
        }

        let served = &mut self.services[index];
        served.read_commands(&mut self.requests);
        served.report(report, fds, client, &mut self.requests);
        match report {
            Report::Started { .. } | Report::Ready if served.state.is_ready() => self.tell_boot((index, true)),
            Report::Finished { is_final: true } => self.tell_boot((index, false)),
            _ => {}
        }
    }

    fn has_running_producer(&self, index: usize) -> bool {
        let consumer = &self.services[index].service;
        let feeds = |other: &Served| other.service.consumer() == Some(&consumer.directory) && !other.state.is_down();
        consumer.is_consumer() && self.services.iter().any(feeds)
    }

    fn read_notification(&mut self, index: usize) {
        if self.services[index].read_notification(&mut self.requests) {
            self.tell_boot((index, true));
        }
    }

    /// After the boot, its FIFO has no reader.
    fn tell_boot(&self, outcome: Outcome) {
        if let Ok(mut fifo) = disk::fifo_writer(protocol::outcomes_path()) {
            drop(fifo.write_all(&serde_json::to_vec(&outcome).unwrap_or_default()));
        }
    }

    /// Performs the commands of `s6-svscanctl`.
    fn read_scan_commands(&mut self) {
        let letters = disk::drain(&self.scan_control);
        let has = |wanted: &[u8]| letters.iter().any(|letter| wanted.contains(letter));
        let result = if has(b"tiqb") {
            self.requests.shut_down(container::exit_code())
        } else if has(b"ahnN") {
            self.scan(has(b"hnN"))
        } else {
            Ok(())
        };
        if let Err(error) = result {
            error!("{error}");
        }
    }

    fn load(&mut self) -> Result<(), Error> {
        let record = disk::read_record()?;
        self.publish(&record)?;
        if self.services.is_empty() { self.serve_record(&record, false) } else { Ok(()) }
    }

    fn serve_record(&mut self, record: &Record, resumes: bool) -> Result<(), Error> {
        self.compiled = record.compiled.len();
        for (index, service) in record.services().enumerate() {
            match self.add(service.clone(), resumes) {
                Err(error) if index >= self.compiled => warn!("{error}"),
                result => result?,
            }
        }
        Ok(())
    }

    /// Makes PID 1 run the table of `record`.
    fn publish(&mut self, record: &Record) -> Result<(), Error> {
        if disk::write_table(record)? { self.requests.reload() } else { Ok(()) }
    }

    /// Starts the new services of the scan directory. `prunes`: stops those that it has no more.
    fn scan(&mut self, prunes: bool) -> Result<(), Error> {
        self.requests.update()?;
        if self.requests.is_shutdown {
            return Ok(());
        }

        let known: BTreeSet<&str> = self.services.iter().map(|served| served.service.directory.as_str()).collect();
        let found = scan(&Disk, &|directory| known.contains(directory)).map_err(refusal)?;
        found.mistakes.iter().for_each(|mistake| error!("{mistake}; the service is not started"));
        if prunes {
            for served in &mut self.services[self.compiled..] {
                served.is_leaving |= !found.present.contains(&served.service.directory);
                if served.is_leaving && !served.service.is_consumer() {
                    served.command(b'd', &mut self.requests);
                }
            }
        }
        if found.new.is_empty() {
            return Ok(());
        }

        let mut record = disk::read_record()?;
        record.scanned = self.services[self.compiled..].iter().map(|served| served.service.clone()).collect();
        let first_new = record.scanned.len();
        record.add(found.new).map_err(refusal)?;
        disk::write_record(&record)?;
        self.publish(&record)?;

        for service in record.scanned.drain(first_new..) {
            let is_wanted = Disk.resolve(&join(&service.directory, "down")).is_none();
            let index = self.services.len();
            match self.add(service, false) {
                Ok(()) if is_wanted => self.services[index].command(b'u', &mut self.requests),
                Ok(()) => {}
                Err(error) => error!("{error}; the service is not started"),
            }
        }
        Ok(())
    }

    /// Forgets the services that have left the scan directory, once they are down. A logger stops after its service.
    fn remove_leavers(&mut self) {
        while let Some(index) = self.next_leaver() {
            let mut served = self.services.remove(index);
            served.perform(vec![Effect::Announce("x")], &mut self.requests);
            if let Some(logger) = served.service.consumer().and_then(|directory| self.position(directory)) {
                self.services[logger].command(b'd', &mut self.requests);
            }
        }
    }

    fn next_leaver(&self) -> Option<usize> {
        self.services.iter().rposition(|served| served.is_leaving && served.state.is_down())
    }
}
