//! The messages to the supervisor. Each has its own connection, which the supervisor closes once it has acted. Before
//! that it may write the text of an error.

use std::io::{self, ErrorKind, Read};
use std::os::fd::RawFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};
use std::{env, thread};

use log::warn;
use serde::{Deserialize, Serialize};

use super::disk::{failure, private};
use crate::exit_code::{Error, FAILURE};
use import::s6::supervision::Report;
use import::s6::{SUPERVISOR, Service};
use sys::socket::passed_fds;

/// How long a client waits for a supervisor that starts, or that restarts after a crash.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_INTERVAL: Duration = Duration::from_micros(500);

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// Serve the services of the record.
    Load,
    /// Read the scan directory. `prunes`: stop the services that it has no more.
    Scan { prunes: bool },
    /// With [`Report::Started`] come the read end of the notification pipe, and the unit's descriptor for readiness.
    Report { directory: String, report: Report, is_shutdown: bool },
}

/// What the supervisor writes into the FIFO of the boot: the index of a service in the database, and whether it has
/// become ready or has failed for good.
pub(super) type Outcome = (usize, bool);

pub(super) fn socket_path() -> String {
    private("socket")
}

pub(super) fn outcomes_path() -> String {
    private("outcomes")
}

/// Whether this is a `stop` command of a shutdown.
pub(super) fn is_shutdown() -> bool {
    env::var("CLUSTEROS_STOP").is_ok_and(|reason| reason == "shutdown")
}

/// Sends `message`, and waits until the supervisor has acted.
pub(super) fn ask(message: &Message) -> Result<(), Error> {
    match exchange(message, &[], true).map_err(failure("reach the unit", SUPERVISOR))? {
        error if error.is_empty() => Ok(()),
        error => Err(Error::new(FAILURE, error)),
    }
}

/// Tells the supervisor what has happened to `service`. Returns whether it has heard. A service runs without it, too.
pub(super) fn report(service: &Service, report: Report, fds: &[RawFd]) -> bool {
    let message = Message::Report { directory: service.directory.clone(), report, is_shutdown: is_shutdown() };
    match exchange(&message, fds, false) {
        Ok(error) => error.is_empty(),
        // At the end of a shutdown, the supervisor removes its socket.
        Err(cause) if matches!(cause.kind(), ErrorKind::NotFound | ErrorKind::ConnectionReset) => false,
        Err(cause) => {
            warn!("{}; the tools of s6 may show an old state", failure("reach the unit", SUPERVISOR)(cause));
            false
        }
    }
}

/// Returns the answer. `awaits_start`: the socket may not exist yet.
fn exchange(message: &Message, fds: &[RawFd], awaits_start: bool) -> io::Result<String> {
    let began = Instant::now();
    let mut stream = loop {
        match UnixStream::connect(socket_path()) {
            Err(cause) if cause.kind() == ErrorKind::NotFound && !awaits_start => return Err(cause),
            Err(_) if began.elapsed() < CONNECT_TIMEOUT => thread::sleep(CONNECT_INTERVAL.max(began.elapsed() / 10)),
            result => break result?,
        }
    };

    passed_fds::send(&stream, &serde_json::to_vec(message)?, fds)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
