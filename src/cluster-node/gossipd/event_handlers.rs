//! Runs event handlers: `/bin/sh -c COMMAND`, one after another, with the same environment and input as in Serf.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io::{self, ErrorKind, PipeReader, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStringExt;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;

use nix::fcntl::{FcntlArg, OFlag, fcntl};

use gossip::Name;
use gossip::rpc::EventFilter;
use gossip::serf::{Event, Member};
use gossip::wire::tags::Tags;

/// Only the last this many bytes of a script's output are kept.
const MAX_OUTPUT_BYTES: usize = 8 << 10;
/// Maximum number of queued scripts.
const MAX_QUEUED_SCRIPTS: usize = 512;

/// The data of this node that is passed to scripts.
#[derive(Clone, Debug, Default)]
pub struct LocalNode {
    pub name: Name,
    pub tags: Tags,
}

/// A command, and the events that it handles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    filters: Vec<EventFilter>,
    /// The events as configured: the text before the `=`.
    pub events: String,
    /// The shell command.
    pub command: String,
}

impl Script {
    /// Parses `[EVENTS=]COMMAND`. `EVENTS` is a comma-separated list of `TYPE[:NAME]`; without it the script handles
    /// all events.
    pub fn read(text: &str) -> base::Result<Script> {
        let (events, command) = text.split_once('=').unwrap_or(("", text));
        let filters = EventFilter::list(events.as_bytes());
        let filters = filters.ok_or_else(|| format!("{events} is not an event"))?;
        Ok(Script {
            filters,
            events: if events.is_empty() { "*" } else { events }.to_owned(),
            command: command.to_owned(),
        })
    }
}

/// The result of a script.
#[derive(Debug)]
pub struct Outcome {
    pub command: String,
    /// The key of the query that it handled.
    pub query: Option<u64>,
    /// The end of its output: standard output and standard error.
    pub output: Vec<u8>,
    /// Why it failed; `None` if it succeeded.
    pub failure: Option<String>,
}

/// One run of a script, for one event.
struct Job {
    command: String,
    event: Arc<Event>,
}

struct Running {
    command: String,
    query: Option<u64>,
    child: Child,
    input: Option<(ChildStdin, Vec<u8>)>,
    /// The pipe with the script's output; `None` after EOF. A pipe at EOF is always readable, so polling it would spin.
    reader: Option<PipeReader>,
    output: Vec<u8>,
}

/// The configured scripts, the queued ones, and the running one.
#[derive(Default)]
pub struct Scripts {
    scripts: Vec<Script>,
    waiting: VecDeque<Job>,
    running: Option<Running>,
    outcomes: Vec<Outcome>,
    dropped: u64,
}

impl Scripts {
    /// Replaces the configured scripts.
    pub fn set(&mut self, scripts: Vec<Script>) {
        self.scripts = scripts;
    }

    /// Queues the scripts that handle an event, and starts the first one if none is running.
    pub fn enqueue(&mut self, own: &LocalNode, event: &Event) {
        let wanted = |script: &&Script| script.filters.iter().any(|filter| filter.matches(event));
        let commands: Vec<_> = self.scripts.iter().filter(wanted).map(|script| script.command.clone()).collect();
        if commands.is_empty() {
            return;
        }

        let event = Arc::new(event.clone());
        for command in commands {
            if self.waiting.len() >= MAX_QUEUED_SCRIPTS {
                self.dropped += 1;
            } else {
                self.waiting.push_back(Job { command, event: Arc::clone(&event) });
            }
        }
        self.advance(own);
    }

    /// Number of scripts since the last call that were not run because too many were queued.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    /// The descriptors to poll: the first for reading, the second for writing.
    pub fn fds(&self) -> (Option<RawFd>, Option<RawFd>) {
        let Some(running) = &self.running else { return (None, None) };
        (running.reader.as_ref().map(AsRawFd::as_raw_fd), running.input.as_ref().map(|(pipe, _)| pipe.as_raw_fd()))
    }

    /// Writes input to the running script, and reads its output. If it has exited, reaps it and starts the next one.
    pub fn advance(&mut self, own: &LocalNode) {
        loop {
            if let Some(running) = &mut self.running {
                running.feed();
                running.drain();
                let failure = match running.child.try_wait() {
                    Ok(None) => return,
                    Ok(Some(status)) if status.success() => None,
                    Ok(Some(status)) => Some(status.to_string()),
                    Err(error) => Some(error.to_string()),
                };

                // The script may have written more before it exited.
                running.drain();
                if let Some(Running { command, query, output, .. }) = self.running.take() {
                    self.outcomes.push(Outcome { command, query, output, failure });
                }
            }

            let Some(job) = self.waiting.pop_front() else { return };
            let query = match &*job.event {
                Event::Query { key, .. } => Some(*key),
                Event::Members { .. } | Event::User { .. } => None,
            };
            match start(own, &job) {
                Ok(running) => self.running = Some(Running { query, ..running }),
                Err(error) => self.outcomes.push(Outcome {
                    command: job.command,
                    query,
                    output: Vec::new(),
                    failure: Some(error.to_string()),
                }),
            }
        }
    }

    /// The results since the last call.
    pub fn take_outcomes(&mut self) -> Vec<Outcome> {
        std::mem::take(&mut self.outcomes)
    }
}

impl Running {
    /// Writes as much input as the pipe accepts, and closes the pipe after the last byte.
    fn feed(&mut self) {
        let Some((pipe, bytes)) = &mut self.input else { return };
        while !bytes.is_empty() {
            match pipe.write(bytes) {
                Ok(count) => drop(bytes.drain(..count)),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                // The script has closed its input.
                Err(_) => break,
            }
        }
        self.input = None;
    }

    /// Reads the available output, and keeps the last [`MAX_OUTPUT_BYTES`] bytes.
    fn drain(&mut self) {
        let mut bytes = [0; 4096];
        while let Some(reader) = &mut self.reader {
            match reader.read(&mut bytes) {
                Ok(count @ 1..) => {
                    self.output.extend_from_slice(bytes.get(..count).unwrap_or_default());
                    let excess = self.output.len().saturating_sub(MAX_OUTPUT_BYTES);
                    self.output.drain(..excess);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Ok(0) | Err(_) => self.reader = None,
            }
        }
    }
}

/// Starts a script. Its standard output and its standard error share one pipe.
fn start(own: &LocalNode, job: &Job) -> io::Result<Running> {
    let (reader, writer) = io::pipe()?;
    nonblocking(&reader)?;
    let mut command = Command::new("/bin/sh");
    command.arg("-c").arg(&job.command).envs(environment(own, &job.event));
    command.stdin(Stdio::piped()).stdout(OwnedFd::from(writer.try_clone()?)).stderr(OwnedFd::from(writer));
    let mut child = command.spawn()?;

    let input = match child.stdin.take() {
        Some(pipe) => {
            nonblocking(&pipe)?;
            Some((pipe, input(&job.event)))
        }
        None => None,
    };
    Ok(Running { command: job.command.clone(), query: None, child, input, reader: Some(reader), output: Vec::new() })
}

fn nonblocking(fd: &impl AsFd) -> io::Result<()> {
    let flags = OFlag::from_bits_retain(fcntl(fd, FcntlArg::F_GETFL)?);
    fcntl(fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    Ok(())
}

/// Builds the environment of a script: variables about this node and the event.
fn environment(own: &LocalNode, event: &Event) -> Vec<(String, OsString)> {
    let role = own.tags.get(&Name::from("role")).cloned().unwrap_or_default();
    let mut all =
        vec![("SERF_SELF_NAME".to_owned(), variable(&own.name)), ("SERF_SELF_ROLE".to_owned(), variable(&role))];
    for (tag, value) in &own.tags {
        let upper = |byte: &u8| if byte.is_ascii_alphanumeric() { char::from(byte.to_ascii_uppercase()) } else { '_' };
        let tag: String = tag.bytes().iter().map(upper).collect();
        all.push((format!("SERF_TAG_{tag}"), variable(value)));
    }

    let mut put = |key: &str, value: OsString| all.push((key.to_owned(), value));
    match event {
        Event::Members { kind, .. } => put("SERF_EVENT", kind.as_str().into()),
        Event::User { ltime, name, .. } => {
            put("SERF_EVENT", "user".into());
            put("SERF_USER_EVENT", variable(name));
            put("SERF_USER_LTIME", ltime.to_string().into());
        }
        Event::Query { ltime, name, .. } => {
            put("SERF_EVENT", "query".into());
            put("SERF_QUERY_NAME", variable(name));
            put("SERF_QUERY_LTIME", ltime.to_string().into());
        }
    }
    all
}

/// The value of an environment variable. It cannot contain NUL, so it is truncated there.
fn variable(name: &Name) -> OsString {
    OsString::from_vec(name.bytes().iter().copied().take_while(|byte| *byte != 0).collect())
}

/// Builds the input of a script: a line for each member, or the payload of the event.
fn input(event: &Event) -> Vec<u8> {
    match event {
        Event::Members { members, .. } => members.iter().flat_map(member_line).collect(),
        Event::User { payload, .. } | Event::Query { payload, .. } => {
            let mut bytes = payload.clone();
            if !bytes.is_empty() && bytes.last() != Some(&b'\n') {
                bytes.push(b'\n');
            }
            bytes
        }
    }
}

/// Formats a member for the input of a script: name, address, role and tags, separated by tabs.
fn member_line(member: &Member) -> Vec<u8> {
    let clean = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace('\t', "\\t").replace('\n', "\\n").into_bytes();
    let tags = member.tags();
    let role = tags.get(&Name::from("role")).cloned().unwrap_or_default();

    let pair = |(tag, value): (&Name, &Name)| [tag.bytes(), b"=", value.bytes()].concat();
    let tags: Vec<_> = tags.iter().map(pair).collect();
    let address = member.addr.ip().map(|ip| ip.to_string()).unwrap_or_default();

    let fields = [clean(member.name.bytes()), address.into_bytes(), clean(role.bytes()), clean(&tags.join(&b','))];
    let mut line = fields.join(&b'\t');
    line.push(b'\n');
    line
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{LocalNode, Script, Scripts};
    use base::Time;
    use gossip::serf::{Event, Member, MemberEventKind};
    use gossip::swim::Record;
    use gossip::wire::message::Addr;
    use gossip::wire::tags;

    fn own() -> LocalNode {
        let tags = [("role", "web"), ("data-center", "east")].map(|(tag, value)| (tag.into(), value.into()));
        LocalNode { name: "me".into(), tags: tags.into() }
    }

    /// Runs all queued scripts to their end.
    fn run(scripts: &mut Scripts) -> Vec<super::Outcome> {
        let mut outcomes = Vec::new();
        let end = std::time::Instant::now() + Duration::from_secs(20);
        while scripts.running.is_some() || !scripts.waiting.is_empty() {
            assert!(std::time::Instant::now() < end);
            std::thread::yield_now();
            scripts.advance(&own());
            outcomes.extend(scripts.take_outcomes());
        }
        outcomes.extend(scripts.take_outcomes());
        outcomes
    }

    #[test]
    fn a_script_gets_the_event_in_its_environment_and_input() {
        let mut scripts = Scripts::default();
        scripts.set(vec![Script::read("member-join,query=cat; env | grep ^SERF_ | sort").unwrap()]);
        let meta = tags::encode(&[("role".into(), "db".into()), ("z".into(), "1".into())].into());
        let record = Record { name: "a\tb".into(), addr: Addr(vec![10, 0, 0, 1]), meta, ..Record::default() };
        let node = Member { record: record.into(), ..Member::default() };

        scripts.enqueue(&own(), &Event::Members { kind: MemberEventKind::Leave, members: vec![node.clone()] });
        assert!(run(&mut scripts).is_empty());

        scripts.enqueue(&own(), &Event::Members { kind: MemberEventKind::Join, members: vec![node] });
        let outcome = run(&mut scripts).remove(0);
        assert_eq!(
            String::from_utf8(outcome.output).unwrap(),
            "a\\tb\t10.0.0.1\tdb\trole=db,z=1\nSERF_EVENT=member-join\nSERF_SELF_NAME=me\nSERF_SELF_ROLE=web\n\
             SERF_TAG_DATA_CENTER=east\nSERF_TAG_ROLE=web\n"
        );
        assert_eq!(outcome.query, None);
        assert_eq!(outcome.failure, None);

        let until = Time::ZERO;
        let from = "x".into();
        let payload = b"how?".to_vec();
        scripts.enqueue(&own(), &Event::Query { key: 4, until, ltime: 9, name: "q".into(), payload, from });
        let outcome = run(&mut scripts).remove(0);
        let text = String::from_utf8(outcome.output).unwrap();
        assert!(text.starts_with("how?\nSERF_EVENT=query\nSERF_QUERY_LTIME=9\nSERF_QUERY_NAME=q\n"), "{text}");
        assert_eq!(outcome.query, Some(4));
    }

    #[test]
    fn scripts_run_in_order_and_the_tail_of_their_output_is_kept() {
        let mut scripts = Scripts::default();
        scripts.set(vec![
            Script::read("user:a=yes 0123456 | head -n 2000; exit 3").unwrap(),
            Script::read("echo two").unwrap(),
        ]);

        for name in ["a", "b"] {
            let payload = vec![b'x'; 200_000];
            scripts.enqueue(&own(), &Event::User { ltime: 1, name: name.into(), payload, coalesce: false });
        }
        let outcomes = run(&mut scripts);

        let lengths: Vec<_> = outcomes.iter().map(|outcome| outcome.output.len()).collect();
        assert_eq!(lengths, [8192, 4, 4]);
        assert_eq!(outcomes[0].failure.as_deref(), Some("exit status: 3"));
        assert!(Script::read("bogus=x").is_err());
    }
}
