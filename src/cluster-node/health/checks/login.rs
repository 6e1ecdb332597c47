//! Logs in by SSH, with a throwaway key.
//!
//! dropbear cannot restrict a key to a source address, so the running server never gets that key. The check only
//! reads its SSH banner.
//!
//! The login goes to a second process with the same program and arguments, in its own namespaces. That process has no
//! interface but `lo`, and a private copy of the directory of keys, with the same owners and modes. No other process
//! sees the key. The kernel removes everything when the first process of the namespaces ends, also after a crash.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use base::logging::reason;
use base::text::printable;
use findings::{Finding, Kind};
use mesh::firewall::SSH_PORT;
use node::state::config_file;
use node::{Host, files};
use units::control::status::UnitStatus;
use upkeep::unit_checks::describe;

const KEY_DIRECTORY: &str = "/etc/dropbear";
const AUTHORIZED_KEYS: &str = "/etc/dropbear/authorized_keys";
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_millis(20);

/// The input of root's shell. The check sends it on stdin instead of passing a command to ssh: after a command, that
/// shell would mistake the throwaway key for an edit by the owner. The quotes keep an echo of the input from matching
/// [`SHELL_OUTPUT`].
const SHELL_INPUT: &str = "echo logged' 'in\n";
/// The output that shows that the shell has run [`SHELL_INPUT`].
const SHELL_OUTPUT: &str = "logged in";

/// Checks the SSH login. The check applies to a machine that has a key for logins, unless `ssh` is among the units that
/// the owner has `stopped`.
pub(super) fn check(host: &Host, units: &[UnitStatus], stopped: &BTreeSet<&str>) -> Option<Result<(), Finding>> {
    let is_off = stopped.contains("ssh");
    let has_keys = host.paths.resolve(Path::new(AUTHORIZED_KEYS)).metadata().is_ok_and(|file| file.len() > 0);
    let wants_keys = || config_file::read_or_warn(&host.paths).is_none_or(|file| !file.login.keys.is_empty());
    if is_off || !host.is_machine() {
        return None;
    }
    if !has_keys && !wants_keys() {
        return None;
    }

    // A later image may have renamed the unit, so any unit that runs dropbear serves too.
    let unit = units.iter().find(|unit| unit.name == "ssh");
    let renamed = || units.iter().filter_map(|unit| unit.pid).find(|pid| dropbear_of(*pid).is_ok());
    let pid = unit.and_then(|unit| unit.pid).or_else(renamed);
    let result = match pid {
        _ if !has_keys => Err(format!("{AUTHORIZED_KEYS} has no key")),
        None => Err(format!("the unit ssh is {}", unit.map_or("missing", |unit| describe(unit.state)))),
        Some(pid) => check_server(pid),
    };
    Some(result.map_err(|cause| {
        let text = format!("a login by SSH fails: {cause}");
        Finding::error(Kind::Ssh, "a-login-by-SSH-fails", text, "see 'initctl logs ssh'")
    }))
}

/// Checks that the running server greets, and that a copy of it takes a login. The error is the cause.
fn check_server(pid: i32) -> Result<(), String> {
    await_greeting().map_err(|error| format!("port {SSH_PORT} does not answer: {}", reason(&error)))?;
    log_in_to_copy(pid).map_err(|error| printable(&reason(&error)))
}

fn await_greeting() -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, SSH_PORT).into(), GREETING_TIMEOUT)?;
    stream.set_read_timeout(Some(GREETING_TIMEOUT))?;

    let mut start = [0; 4];
    stream.read_exact(&mut start)?;
    if start == *b"SSH-" { Ok(()) } else { Err(io::Error::other("another program has it")) }
}

/// The program of the process `pid`, if that is dropbear.
fn dropbear_of(pid: i32) -> io::Result<PathBuf> {
    let program = fs::read_link(format!("/proc/{pid}/exe"))?;
    if program.ends_with("dropbear") {
        Ok(program)
    } else {
        Err(io::Error::other("the unit ssh does not run dropbear"))
    }
}

/// Logs in to a copy of the server `pid`.
fn log_in_to_copy(pid: i32) -> io::Result<()> {
    let mut server = Command::new(dropbear_of(pid)?);
    server.args(fs::read_to_string(format!("/proc/{pid}/cmdline"))?.split_terminator('\0').skip(1));

    // Only this thread enters the namespaces.
    let isolated = thread::Builder::new().spawn(move || isolate().and_then(|()| log_in(server)))?;
    isolated.join().unwrap_or_else(|_| Err(io::Error::other("the check has panicked")))
}

/// Moves this thread into new namespaces, and into a private copy of [`KEY_DIRECTORY`].
fn isolate() -> io::Result<()> {
    let directory = fs::metadata(KEY_DIRECTORY)?;
    let originals = Vec::from_iter(files::entries(KEY_DIRECTORY).filter_map(|entry| KeyFile::read(entry.path())));

    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWPID)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>)?;
    mount(Some("tmpfs"), KEY_DIRECTORY, Some("tmpfs"), MsFlags::empty(), None::<&str>)?;

    copy_owner_and_mode(Path::new(KEY_DIRECTORY), &directory)?;
    for KeyFile { path, metadata, content } in originals {
        fs::write(&path, content)?;
        copy_owner_and_mode(&path, &metadata)?;
    }

    // Relative paths stay in the copy, even if the real directory is removed meanwhile.
    std::env::set_current_dir(KEY_DIRECTORY)
}

/// A file of [`KEY_DIRECTORY`].
struct KeyFile {
    path: PathBuf,
    metadata: Metadata,
    content: Vec<u8>,
}

impl KeyFile {
    /// `None` unless it is a regular file that can be read.
    fn read(path: PathBuf) -> Option<KeyFile> {
        let metadata = path.metadata().ok().filter(Metadata::is_file)?;
        let content = fs::read(&path).ok()?;
        Some(KeyFile { path, metadata, content })
    }
}

fn copy_owner_and_mode(path: &Path, original: &Metadata) -> io::Result<()> {
    chown(path, Some(original.uid()), Some(original.gid()))?;
    fs::set_permissions(path, original.permissions())
}

/// A child that is killed and reaped when this value is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn log_in(mut server: Command) -> io::Result<()> {
    // `sleep` is PID 1 of the new namespace, so its exit kills the other processes there. It is dropped last, because
    // its exit waits until they are reaped.
    let _timer = Process(Command::new("sleep").arg(LOGIN_TIMEOUT.as_secs().to_string()).spawn()?);
    output(Command::new("ip").args(["link", "set", "lo", "up"]))?;

    let generated = output(Command::new("dropbearkey").args(["-t", "ed25519", "-f", "check.key"]))?;
    let key = generated.lines().find(|line| line.starts_with("ssh-ed25519 ")).unwrap_or_default();
    fs::write("authorized_keys", format!("{key}\n"))?;
    fs::write("check.input", SHELL_INPUT)?;

    server.args(["-P", "check.pid"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create("check.log")?);
    let mut server = Process(server.spawn()?);
    while TcpStream::connect((Ipv4Addr::LOCALHOST, SSH_PORT)).is_err() && server.0.try_wait()?.is_none() {
        thread::sleep(START_INTERVAL);
    }

    let mut client = Command::new("dbclient");
    client.env_remove("SSH_AUTH_SOCK").stdin(File::open("check.input")?);
    match output(client.args(["-T", "-y", "-y", "-i", "check.key", "root@127.0.0.1"])) {
        Ok(stdout) if stdout.contains(SHELL_OUTPUT) => Ok(()),
        Ok(_) => Err(io::Error::other("root's shell does not answer")),
        Err(error) => {
            let server_log = fs::read_to_string("check.log")?;
            match first_unusual_message(&server_log) {
                Some(message) => Err(io::Error::other(message)),
                None => Err(error),
            }
        }
    }
}

/// The first message of the server that is not routine. A line is `[PID] MONTH DAY TIME MESSAGE`.
fn first_unusual_message(log: &str) -> Option<&str> {
    let routine = ["Not backgrounding", "Failed loading", "Generated", "Child connection", "Pubkey auth", "Exit"];
    let mut messages = log.lines().filter_map(|line| line.splitn(5, ' ').nth(4));
    messages.find(|message| !routine.iter().any(|start| message.starts_with(start)) && !message.contains("Early exit"))
}

/// The output of a program. The error has its name and its last message.
fn output(command: &mut Command) -> io::Result<String> {
    let cause = match command.output() {
        Ok(output) if output.status.success() => return Ok(String::from_utf8_lossy_owned(output.stdout)),
        Ok(output) if output.status.code().is_none() => "it has timed out, or was killed".to_owned(),
        Ok(output) => String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or("it has failed").to_owned(),
        Err(error) => reason(&error),
    };
    Err(io::Error::other(format!("{}: {cause}", command.get_program().to_string_lossy())))
}
