//! Writes the files that `stdout_logfile` and `stderr_logfile` name. `logd` cannot: it merges the two streams, adds the
//! time to each line, and has one directory.
//!
//! Each file has a FIFO. `initctl launch` connects a program to it, and the unit `initctl log-files` copies from it.
//! Both have the FIFO open for reading and writing, so a restart of either causes no SIGPIPE and no end of file. If a FIFO
//! is removed, a new one takes its name, and the old one is read until its programs have exited.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::SignalFd;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::fifo_reader::FifoReader;
use super::private_directory::{self, DamageWatch};
use super::stream_copy::{StreamCopy, warn_without_waiting};
use super::syslog;
use crate::arguments::LogFilesArgs;
use crate::exit_code::{Error, FAILURE, OK};
use crate::output::print;
use base::logging::reason;
use import::host::parent;
use import::plan::LogFile;
use sys::file::is_same_file;
use sys::file::own_directory::{is_foreign, private_paths};
use sys::{Errno, Wait};

/// The capacity of a pipe, so that one read empties it.
const BUFFER_BYTES: usize = 64 << 10;

/// At the stop, how long each of the last rounds waits for a relay.
const RELAY_TIMEOUT: Duration = Duration::from_millis(100);
/// The number of these rounds: for the relay's buffer, for the FIFO, and one to spare.
const RELAY_ROUNDS: usize = 3;

/// A program of any user may open /dev/stdout. The directory keeps others out.
const FIFO_MODE: u32 = 0o666;

/// Creates the FIFO `path`, unless the path exists, and gives it its mode.
pub(super) fn create_fifo(path: &Path) -> io::Result<()> {
    match mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR) {
        Ok(()) | Err(Errno::EEXIST) => {}
        Err(errno) => return Err(errno.into()),
    }

    // The mode is set only if it differs. Even a chmod that changes nothing would trigger another repair of the
    // directory.
    if path.metadata()?.mode() & 0o777 == FIFO_MODE {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(FIFO_MODE))
}

/// `initctl log-files`: copies from the FIFOs to the files, until SIGTERM.
pub(crate) fn run(arguments: LogFilesArgs) -> Result<u8, Error> {
    let directory = arguments.directory.clone();
    copy_until_stopped(arguments).map(|()| OK).map_err(|cause| {
        Error::new(FAILURE, format!("unable to read the programs' output in {directory}: {}", reason(&cause)))
    })
}

fn copy_until_stopped(LogFilesArgs { directory, files, copy, show }: LogFilesArgs) -> io::Result<()> {
    let signals = SigSet::from(Signal::SIGTERM);
    signals.thread_block()?;
    let stop = SignalFd::new(&signals)?;
    let (mut damage, private) = DamageWatch::new(Path::new(&directory))?;

    let removed_outputs = removed_outputs();
    let mut streams = Vec::new();
    for log in files {
        let path = PathBuf::from(log.fifo(&directory));
        let name = path.file_name().unwrap_or_default();
        let paths: Vec<_> = private_paths(Path::new(&directory)).map(|parent| parent.join(name)).collect();
        let readers = removed_outputs.iter().filter(|(former, _)| paths.contains(former));
        let readers = readers.filter_map(|(_, link)| open_reader(link).ok()).map(Arc::new).collect();
        let mut fifo = Fifo { path, readers, writer: None };
        let writer = Writer::new(log);
        fifo.open(&private)?;
        streams.push((fifo, writer));
    }
    drop(private);

    let mut copy = copy.map(Writer::new);
    let mut stderr = StreamCopy::new(libc::STDERR_FILENO, "supervisorctl tail");
    // An automatic log is one in the private directory.
    let is_automatic = |writer: &Writer| parent(&writer.log.path) == directory;

    let mut buffer = vec![0; BUFFER_BYTES];
    let mut fifo_reader = FifoReader::default();
    let mut last_rounds = 0;
    loop {
        let mut wait = Wait::default();
        wait.add(stop.as_raw_fd());
        stderr.watch(&mut wait);
        let pause = stderr.pause();
        for (fifo, _) in streams.iter().filter(|(_, writer)| pause.is_none() || !is_automatic(writer)) {
            fifo.readers.iter().for_each(|reader| wait.add(reader.as_raw_fd()));
        }
        let until_repair = damage.add_to(&mut wait);
        wait.sleep(pause.into_iter().chain(until_repair).min())?;

        let is_stopping = wait.ready(stop.as_raw_fd());
        for (fifo, writer) in &mut streams {
            fifo.readers.retain_mut(|reader| {
                let is_ready = is_stopping || wait.ready(reader.as_raw_fd());
                if !is_ready {
                    return true;
                }
                let Ok(length) = fifo_reader.read(reader, &mut buffer) else { return true };
                let bytes = &buffer[..length];
                let is_written = writer.write(bytes);

                if let Some(copy) = &mut copy {
                    copy.write(bytes);
                }

                // Output that cannot be written is printed instead: a full or read-only disk must not block the
                // program. An automatic log is also copied to stderr, as `logd` does with its logs.
                if show || writer.log.is_shown || !is_written {
                    drop(print(bytes));
                } else if is_automatic(writer) && !writer.has_reached_syslog {
                    stderr.push(bytes);
                }

                // A FIFO at its end of file is dropped.
                length > 0
            });
        }

        damage.repair(&wait, |private| streams.iter_mut().try_for_each(|(fifo, _)| fifo.open(private)));
        stderr.flush();
        if is_stopping && fifo_reader.has_relay() && last_rounds < RELAY_ROUNDS {
            last_rounds += 1;
            Wait::default().sleep(Some(RELAY_TIMEOUT))?;
        } else if is_stopping {
            return Ok(stderr.finish()?);
        }
    }
}

fn open_reader(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)
}

/// The FIFOs that were deleted or given away, and that processes still have as stdout or stderr: the former path of
/// each, and a link in `/proc` that leads to it. An earlier `log-files` has read them. This one must continue, or their
/// programs would block.
fn removed_outputs() -> Vec<(PathBuf, PathBuf)> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let links = processes.flat_map(|process| ["fd/1", "fd/2"].map(|name| process.path().join(name)));
    let identify = |link: PathBuf| {
        let target = link.read_link().ok()?;
        let former = match target.to_str()?.strip_suffix(" (deleted)") {
            Some(former) => PathBuf::from(former),
            None if is_foreign(private_directory::split(&target)?.0) => target,
            None => return None,
        };
        let fifo = link.metadata().ok().filter(|known| known.file_type().is_fifo())?;
        Some(((former, fifo.ino()), link))
    };
    let by_inode: BTreeMap<_, _> = links.filter_map(identify).collect();
    by_inode.into_iter().map(|((former, _), link)| (former, link)).collect()
}

struct Fifo {
    path: PathBuf,
    /// The read ends of the deleted FIFOs that programs still write to. The last element is the read end of the present
    /// FIFO.
    readers: Vec<Arc<File>>,
    /// Keeps the present FIFO from reaching its end.
    writer: Option<File>,
}

impl Fifo {
    /// Creates and opens the FIFO in `directory`, unless the one there is open.
    fn open(&mut self, directory: &Path) -> io::Result<()> {
        let path = directory.join(self.path.file_name().unwrap_or_default());
        create_fifo(&path)?;
        if self.writer.as_ref().is_some_and(|writer| is_same_file(writer, &path)) {
            return Ok(());
        }

        let reader = open_reader(&path)?;
        self.writer = Some(File::options().write(true).custom_flags(libc::O_NONBLOCK).open(&path)?);
        self.readers.push(Arc::new(reader));
        Ok(())
    }
}

pub(super) struct Writer {
    log: LogFile,
    /// Keeps a FIFO or a device open between two writes, so that its reader sees no end of file.
    held: Option<File>,
    /// Whether the last write has failed, and was reported.
    is_failing: bool,
    /// Whether syslog has taken the last write.
    has_reached_syslog: bool,
}

impl Writer {
    pub fn new(log: LogFile) -> Writer {
        // A configuration may rely on a directory that Supervisor's package creates, such as /var/log/supervisor. If it
        // cannot be created, the first write reports the failure.
        if private_directory::split(Path::new(&log.path)).is_none() {
            drop(fs::create_dir_all(parent(&log.path)));
        }
        let mut writer = Writer { log, held: None, is_failing: false, has_reached_syslog: false };
        writer.write(b"");
        writer
    }

    /// Appends `bytes` to the file. Returns whether that has worked.
    pub fn write(&mut self, bytes: &[u8]) -> bool {
        self.has_reached_syslog = self.log.syslog.as_ref().is_some_and(|prefix| syslog::send(prefix, bytes).is_ok());
        let result = self.append(bytes);
        if let Err(cause) = &result
            && !self.is_failing
        {
            let path = &self.log.path;
            let cause = reason(cause);
            warn_without_waiting(&format!("unable to write {path}: {cause}; its lines go to the container's output"));
        }
        self.is_failing = result.is_err();
        result.is_ok()
    }

    /// Opens the file for each write, so that logrotate needs no signal.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let LogFile { path, max_bytes, backups, .. } = &self.log;
        // The container's output may be a socket, which cannot be opened.
        match path.as_str() {
            "/dev/stdout" => return io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()),
            "/dev/stderr" => return io::stderr().write_all(bytes),
            _ => {}
        }

        let private;
        let path = match private_directory::split(Path::new(path)) {
            Some((directory, name)) => {
                private = private_directory::open(directory)?;
                private.join(name)
            }
            None => PathBuf::from(path),
        };

        // The open of a FIFO without a reader must not block. A write to a full pipe has to wait.
        let open =
            || File::options().append(true).create(true).custom_flags(libc::O_NOCTTY | libc::O_NONBLOCK).open(&path);
        let mut file = open()?;
        fcntl(&file, FcntlArg::F_SETFL(OFlag::O_APPEND))?;
        file.write_all(bytes)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            self.held = Some(file);
            return Ok(());
        }

        if *max_bytes == 0 || metadata.len() < *max_bytes {
            return Ok(());
        }
        if *backups == 0 {
            return file.set_len(0);
        }

        // Each file moves to the next number, up to the first free one. Number 0 is the log itself.
        let name = |number: u32| if number == 0 { path.clone() } else { path.with_added_extension(number.to_string()) };
        let last = (1..*backups).find(|number| !name(*number).exists()).unwrap_or(*backups);
        (0..last).rev().try_for_each(|number| fs::rename(name(number), name(number + 1)))?;
        open().map(drop)
    }
}
