//! Performs the node's actions on sockets, files, scripts and the log, and handles signals.

use std::io::{self, ErrorKind, IoSlice, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::address;
use crate::event_loop::{Connection, EventLoop, LeaveOn, Reloaded, map_for_socket, now};
use crate::logger::timestamp;
use crate::saver::Saved;
use crate::signals::Signal;
use crate::sockets::Stream;
use base::logging::reason;
use gossip::node::{Action, ConnectionId, Event};
use gossip::rpc::Level;
use sys::socket::reply_source;

/// The timeout of a graceful leave after a signal; Serf's value.
const GRACEFUL_LEAVE_TIMEOUT: Duration = Duration::from_secs(3);
/// The sections of `serf info` whose numbers are printed as counters.
const COUNTER_SECTIONS: [&str; 2] = ["runtime", "serf"];
/// How long clients have to read their pending output when the program exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

impl EventLoop {
    /// Writes a line to the log and to the clients' monitors.
    pub(super) fn log(&mut self, level: Level, text: &str) {
        let line = self.resources.logger.write(level, text);
        self.deliver(Event::Logged(line));
    }

    pub(super) fn perform(&mut self, action: Action) {
        match action {
            Action::Send { to, bytes } => {
                self.send(&bytes, to);
            }
            Action::Connect { conn_id, to } => match Stream::connect(to) {
                Ok(stream) => drop(self.connections.insert(conn_id, Connection { stream, connecting: true })),
                Err(error) => self.disconnect(conn_id, Some(&error)),
            },
            Action::Close(conn_id) => drop(self.connections.remove(&conn_id)),
            Action::Resolve { lookup, host, port } => {
                if let Some((id, found)) = self.resources.resolver.resolve(lookup, &host, port) {
                    self.deliver(Event::Resolved { lookup: id, found });
                }
            }
            Action::Networks => {
                let networks = address::networks(&self.resources.udp);
                self.deliver(Event::Networks(&networks));
            }
            Action::RunHandlers(event) => {
                self.resources.scripts.enqueue(&self.resources.own, &event);
                self.report_script_results();
            }
            Action::Snapshot(record) => self.resources.saver.save_snapshot(record),
            Action::Keyring { key, keys } => self.resources.saver.save_keys(key, &keys),
            Action::Tags(tags) if self.resources.has_tags_file => self.resources.saver.save_tags(tags),
            // Without a file, a change of the tags must not wait behind a write of the keyring.
            Action::Tags(tags) => self.report_write(Saved::Tags(tags, None)),
            Action::Log(level, text) => self.log(level, &text),
            Action::Exit { success } => {
                let code = if success { 0 } else { 1 };
                self.end.get_or_insert((now() + FLUSH_TIMEOUT, code));
            }
        }
    }

    /// Passes the result of a write to the node.
    pub(super) fn report_write(&mut self, saved: Saved) {
        match saved {
            Saved::Keys(key, why) => self.deliver(Event::KeysSaved { key, why }),
            Saved::Tags(tags, why) => {
                if why.is_none() {
                    self.resources.own.tags = tags;
                }
                self.deliver(Event::TagsSaved { why });
            }
            Saved::SnapshotFailed(why) => self.log(Level::Err, &format!("agent: unable to write the snapshot: {why}")),
        }
    }

    /// Closes a connection, and reports its end to the node.
    pub(super) fn disconnect(&mut self, conn_id: ConnectionId, error: Option<&io::Error>) {
        self.connections.remove(&conn_id);
        let why = error.map(reason);
        let refused = error.is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused);
        self.deliver(Event::Disconnected { conn_id, why, refused });
    }

    /// Sends a datagram. Errors are ignored: the protocol repeats lost messages, and treats a member without a route
    /// like one that does not answer.
    fn send(&mut self, bytes: &[u8], to: SocketAddr) {
        let from = self.sources.get(to, Instant::now());
        let to = map_for_socket(self.v6, to);
        let send = || reply_source::send(&self.resources.udp, &[IoSlice::new(bytes)], None, from, to);
        // The socket may report the error of an earlier datagram instead of sending this one, so it gets a second try.
        if send().is_err() {
            let _ = send();
        }
    }

    /// Logs the results of finished scripts, and sends their output as responses to queries.
    fn report_script_results(&mut self) {
        for outcome in self.resources.scripts.take_outcomes() {
            let output = String::from_utf8_lossy(&outcome.output).trim_end().to_owned();
            if let Some(failure) = &outcome.failure {
                self.log(Level::Err, &format!("agent: Error invoking script '{}': {failure}", outcome.command));
            }
            if !output.is_empty() {
                self.log(Level::Debug, &format!("agent: script '{}' output: {output}", outcome.command));
            }
            // As in Serf, the output of a failed script is not sent as a response.
            let has_response = outcome.failure.is_none() && !outcome.output.is_empty();
            if has_response && let Some(key) = outcome.query {
                self.deliver(Event::Respond { key, payload: outcome.output });
            }
        }

        let count = self.resources.scripts.take_dropped();
        if count > 0 {
            self.log(Level::Warn, &format!("agent: {count} scripts were not run: too many wait"));
        }
    }

    /// Services the pipes of the running script and starts the next one, then handles the results of finished ones.
    pub(super) fn advance_scripts(&mut self) {
        self.resources.scripts.advance(&self.resources.own);
        self.report_script_results();
        self.perform_actions();
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        match signal {
            Signal::Child => self.advance_scripts(),
            Signal::Hangup => self.reload(),
            Signal::Counters => self.print_counters(),
            Signal::Interrupt | Signal::Terminate => {
                let LeaveOn { interrupt, terminate } = self.resources.leaves;
                let (name, leaves) =
                    if signal == Signal::Interrupt { ("interrupt", interrupt) } else { ("terminated", terminate) };
                self.log(Level::Info, &format!("agent: Caught signal: {name}"));
                let is_already_leaving = self.leave_deadline.is_some();
                if leaves && !is_already_leaving {
                    self.leave_deadline = Some(now() + GRACEFUL_LEAVE_TIMEOUT);
                    self.log(Level::Info, "agent: Gracefully shutting down");
                    self.dispatch(Event::Leave);
                } else {
                    self.end = Some((now(), 1));
                }
            }
        }
    }

    /// Prints the counters to standard error, in the form of Serf's metrics.
    fn print_counters(&self) {
        let timestamp = timestamp();
        let mut text = String::new();
        for (section, counters) in self.resources.node.stats().sections() {
            for (name, value) in counters {
                if COUNTER_SECTIONS.contains(&section) && value.bytes().iter().all(u8::is_ascii_digit) {
                    text += &format!("[{timestamp}][G] 'serf-agent.{section}.{name}': {value}.000\n");
                }
            }
        }
        // A failure could only be reported on the same stream.
        drop(io::stderr().lock().write_all(text.as_bytes()));
    }

    /// Reloads the configuration: the log level, the tags, the event handlers, and the effect of signals.
    fn reload(&mut self) {
        self.log(Level::Info, "agent: Reloading configuration");
        match (self.resources.reload)() {
            Ok(Reloaded { level, leaves, tags, scripts }) => {
                self.resources.logger.level = level;
                self.resources.leaves = leaves;
                self.resources.scripts.set(scripts);
                if let Some(tags) = tags {
                    self.resources.own.tags = tags.clone();
                    self.dispatch(Event::Tags(tags));
                }
            }
            Err(cause) => self.log(Level::Err, &format!("agent: Failed to reload the configuration: {cause}")),
        }
    }
}
