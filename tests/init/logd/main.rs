//! Tests the program `logd` with real pipes.

mod collector;
mod killed;
mod locked_pipe;

use std::fs::{self, File};
use std::io::{PipeReader, PipeWriter, Read, Write, pipe};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

/// The program under test: the one that cargo has built, or the one beside `RELEASED`.
fn program() -> PathBuf {
    let init = std::env::var_os("RELEASED").unwrap_or_else(|| env!("CARGO_BIN_EXE_logd").into());
    Path::new(&init).with_file_name("logd")
}

/// Makes logd give up on its reader after less than a second, and not after a minute.
const IMPATIENT: &str = "--max-pause=900";

/// A directory for log files, which is removed at the end of the test.
struct LogDirectory(TempDir);

impl LogDirectory {
    fn new(name: &str) -> LogDirectory {
        let path = TempDir::with_prefix(format!("logd-{name}-")).expect("a directory");
        LogDirectory(path)
    }

    fn text(&self, file: &str) -> String {
        let bytes = fs::read(self.0.path().join(file)).unwrap_or_default();
        kit::seen(file, String::from_utf8_lossy_owned(bytes))
    }

    /// The lines of a file without their times. The format of the times is checked.
    #[track_caller]
    fn lines(&self, file: &str) -> Vec<String> {
        self.text(file)
            .lines()
            .map(|line| {
                let (stamp, text) = line.split_once(' ').expect("a time and a text");
                assert_eq!(stamp.len(), 24, "{stamp}");
                assert!(stamp.starts_with("20"), "{stamp}");
                assert!(stamp.ends_with('Z'), "{stamp}");
                text.to_owned()
            })
            .collect()
    }
}

/// A running logd. It is killed at the end of the test.
struct Logd(Child);

impl Logd {
    /// Starts logd on these pipes.
    fn start(dir: &Path, stdout: Stdio, pipes: &[(&PipeReader, &str)]) -> Logd {
        Logd::start_with(dir, stdout, pipes, None)
    }

    /// Starts logd on these pipes, with [`IMPATIENT`].
    fn start_impatient(dir: &Path, stdout: Stdio, pipes: &[(&PipeReader, &str)], stage: Option<&OwnedFd>) -> Logd {
        let mut command = Command::new(program());
        command.arg(IMPATIENT);
        Logd::start_by(command, dir, stdout, pipes, stage)
    }

    /// Starts logd on these pipes. `stage` is shared memory that survives it.
    fn start_with(dir: &Path, stdout: Stdio, pipes: &[(&PipeReader, &str)], stage: Option<&OwnedFd>) -> Logd {
        Logd::start_by(Command::new(program()), dir, stdout, pipes, stage)
    }

    /// Starts logd by this command, to which the arguments are added.
    fn start_by(
        mut command: Command,
        dir: &Path,
        stdout: Stdio,
        pipes: &[(&PipeReader, &str)],
        stage: Option<&OwnedFd>,
    ) -> Logd {
        command.arg("--dir").arg(dir).arg("--stdout").stdin(Stdio::null()).stdout(stdout).stderr(Stdio::piped());
        // logd inherits these duplicates, since they are not close-on-exec. A child of another test may inherit them
        // too, but it would only hold a read end, so EOF is still detected.
        let copies: Vec<OwnedFd> =
            pipes.iter().map(|(pipe, _)| pipe.as_fd().try_clone_to_owned().expect("a copy")).collect();
        for (copy, (_, name)) in copies.iter().zip(pipes) {
            fcntl(copy, FcntlArg::F_SETFD(FdFlag::empty())).expect("cleared");
            command.arg(format!("{}={name}", copy.as_raw_fd()));
        }
        let stage = stage.map(|stage| stage.try_clone().expect("a copy"));
        if let Some(stage) = &stage {
            fcntl(stage, FcntlArg::F_SETFD(FdFlag::empty())).expect("cleared");
            command.arg(format!("--stage={}", stage.as_raw_fd()));
        }
        Logd(command.spawn().expect("logd starts"))
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.0.id()).expect("a pid"))
    }

    /// Waits until logd has exited.
    #[track_caller]
    fn wait_for_exit(&mut self) -> ExitStatus {
        let mut status = None;
        wait_until("logd ends", || {
            status = self.0.try_wait().expect("asked");
            status.is_some()
        });
        status.expect("ended")
    }
}

impl Drop for Logd {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[track_caller]
fn wait_until(what: &str, holds: impl FnMut() -> bool) {
    kit::wait_until(what, kit::EVENTUALLY, holds);
}

/// Reads this output in a thread, so that logd's standard output never blocks. The text is sent at EOF.
fn read_in_background(mut shown: impl Read + Send + 'static) -> mpsc::Receiver<String> {
    let (send, receive) = mpsc::channel();
    thread::spawn(move || {
        let mut text = Vec::new();
        drop(shown.read_to_end(&mut text));
        drop(send.send(String::from_utf8_lossy_owned(text)));
    });
    receive
}

/// Whether a pipe contains unread data.
fn has_unread_data(pipe: &impl AsFd) -> bool {
    let mut waiting = [nix::poll::PollFd::new(pipe.as_fd(), nix::poll::PollFlags::POLLIN)];
    nix::poll::poll(&mut waiting, nix::poll::PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
}

/// Writes up to `limit` copies of `text` without blocking. Returns the number of complete ones.
fn fill(writer: &impl AsFd, text: &[u8], limit: usize) -> usize {
    let flags = nix::fcntl::OFlag::from_bits_retain(fcntl(writer, FcntlArg::F_GETFL).expect("flags"));
    fcntl(writer, FcntlArg::F_SETFL(flags | nix::fcntl::OFlag::O_NONBLOCK)).expect("set");
    (0..limit).take_while(|_| nix::unistd::write(writer, text).is_ok_and(|count| count == text.len())).count()
}

#[test]
fn lines_are_shown_and_kept() {
    let directory = LogDirectory::new("shown");
    let (init, mut to_init) = pipe().expect("a pipe");
    let (gossip, mut to_gossip) = pipe().expect("a pipe");
    let mut logd = Logd::start(directory.0.path(), Stdio::piped(), &[(&init, "init"), (&gossip, "gossip")]);
    let shown = read_in_background(logd.0.stdout.take().expect("piped"));

    to_init.write_all(b"init: info: up\n\x1b[31mred\n").expect("written");
    to_gossip.write_all(b"no newline at the end").expect("written");
    drop((to_init, to_gossip));

    assert_eq!(logd.wait_for_exit().code(), Some(0));
    let shown = shown.recv_timeout(kit::EVENTUALLY).expect("read");
    let mut lines: Vec<_> = shown.lines().collect();
    lines.sort_unstable();

    assert_eq!(lines, ["gossip | no newline at the end", "init   | \x1b[31mred\x1b[0m", "init   | init: info: up"]);
    assert_eq!(directory.lines("init.log"), ["init: info: up", "\x1b[31mred"]);
    assert_eq!(directory.lines("gossip.log"), ["no newline at the end"]);
    assert!(!directory.0.path().join("logd.log").exists(), "nothing to complain of");
}

#[test]
fn startup_memory_is_returned_to_the_kernel() {
    let directory = LogDirectory::new("rest");
    let (reader, mut writer) = pipe().expect("a pipe");
    // logd frees memory at its first pause, and after a burst. The line is written before the start, because a line
    // after the first pause would map the pages again.
    writer.write_all(b"first\n").expect("written");
    let logd = Logd::start(directory.0.path(), Stdio::null(), &[(&reader, "a")]);

    let size = |what: &str| -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", logd.0.id())).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix(what)).expect("the kernel counts it");
        line.trim().trim_end_matches(" kB").parse().expect("a number")
    };

    wait_until("it has started", || directory.lines("a.log") == ["first"]);
    // logd gives back memory until its RSS is well below its peak. The share varies from 40 to 65 %, since the page
    // cache decides how much of the program a page fault maps again. The build for musl is exempt: it peaks at 350 kB,
    // and has too little to give back.
    wait_until("a fifth of its peak is given back", || {
        let is_below_four_fifths = 5 * size("VmRSS:") < 4 * size("VmHWM:");
        is_below_four_fifths || size("VmRSS:") <= 360
    });

    writer.write_all(b"second\n").expect("written");
    wait_until("it goes on", || directory.lines("a.log") == ["first", "second"]);
}

#[test]
fn termination_signals_do_not_stop_logd() {
    let directory = LogDirectory::new("signals");
    let (pipe, mut writer) = pipe().expect("a pipe");
    let mut logd = Logd::start(directory.0.path(), Stdio::null(), &[(&pipe, "a")]);
    writer.write_all(b"before\n").expect("written");
    // logd has read a line, so its signal handlers are installed.
    wait_until("the first line", || directory.lines("a.log") == ["before"]);

    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT] {
        kill(logd.pid(), signal).expect("sent");
        writer.write_all(signal.as_str().as_bytes()).expect("written");
        writer.write_all(b"\n").expect("written");
        wait_until(signal.as_str(), || directory.text("a.log").contains(signal.as_str()));
    }

    drop(writer);
    assert_eq!(logd.wait_for_exit().code(), Some(0));
}

#[test]
fn a_stuck_stdout_blocks_no_unit_and_its_dropped_lines_are_reported() {
    let directory = LogDirectory::new("stuck");
    let (from_a, mut a) = pipe().expect("a pipe");
    let (from_b, mut b) = pipe().expect("a pipe");
    let (mut stuck, out) = pipe().expect("a pipe");
    let mut logd = Logd::start_impatient(directory.0.path(), out.into(), &[(&from_a, "a"), (&from_b, "quiet")], None);

    // Five times the capacity of the queue and the pipe. If logd stopped reading, this loop would block for ever.
    let line = format!("{}\n", "x".repeat(999));
    for _ in 0..6000 {
        a.write_all(line.as_bytes()).expect("written");
    }
    wait_until("all is read", || !has_unread_data(&from_a));

    b.write_all(b"still read\n").expect("written");
    wait_until("the file of the quiet one", || directory.lines("quiet.log") == ["still read"]);
    drop((a, b));

    // The output is read again just before logd exits.
    let mut shown = String::new();
    stuck.read_to_string(&mut shown).expect("read");
    assert_eq!(logd.wait_for_exit().code(), Some(0));

    let kept = directory.lines("a.log").len() + directory.lines("a.log.1").len();
    assert_eq!(kept, 6000);
    let lines = shown.lines().filter(|line| line.starts_with("a     | x")).count();
    let missing = 6000 - lines;
    assert!(missing > 4000, "{lines} shown");

    let warning = format!(
        "logd  | warning: unable to show {missing} lines of a: standard output was too slow; the log file has them"
    );
    assert!(shown.lines().any(|line| line == warning), "{warning}");
    let warning =
        "logd  | warning: unable to show 1 line of quiet: standard output was too slow; the log file has them";
    assert!(shown.lines().any(|line| line == warning), "{shown}");
    assert_eq!(shown.lines().find(|line| line.len() >= 1100), None, "a torn line");
}

#[test]
fn a_standard_output_that_stays_stuck_does_not_keep_it_from_ending() {
    let directory = LogDirectory::new("stays-stuck");
    let (pipe, writer) = pipe().expect("a pipe");
    // logd would enlarge a pipe.
    let (_never_read, out) = std::os::unix::net::UnixStream::pair().expect("a pair");
    fill(&out, &[b'x'; 4096], 1000);
    let mut logd = Logd::start_impatient(directory.0.path(), OwnedFd::from(out).into(), &[(&pipe, "a")], None);
    assert_eq!(fill(&writer, b"one\n", 1), 1);
    drop(writer);
    assert_eq!(logd.wait_for_exit().code(), Some(0));
    assert_eq!(directory.lines("a.log"), ["one"]);
    kit::assert_contains(directory.text("logd.log"), "unable to show the last line: ");
}

#[test]
fn the_lines_that_a_stuck_reader_misses_at_the_exit_are_counted() {
    let directory = LogDirectory::new("counted");
    let (reader, mut writer) = pipe().expect("a pipe");
    let mut logd = Logd::start_impatient(directory.0.path(), Stdio::piped(), &[(&reader, "a")], None);
    let line = format!("{}\n", "x".repeat(499));
    for _ in 0..4000 {
        writer.write_all(line.as_bytes()).expect("written");
    }
    drop(writer);
    assert_eq!(logd.wait_for_exit().code(), Some(0));

    let mut shown = String::new();
    logd.0.stdout.take().expect("piped").read_to_string(&mut shown).expect("read");
    let missing = 4000 - shown.matches("a    | x").count();
    let last = shown.lines().last().unwrap_or_default();
    assert!(last.starts_with(&format!("logd | warning: unable to show {missing} lines of a: ")), "{last}");
    let warning = format!("unable to show the last {missing} lines: ");
    assert!(directory.text("logd.log").contains(&warning), "{warning}{}", directory.text("logd.log"));
}

#[test]
fn a_logd_that_hands_over_has_shown_what_it_read() {
    let directory = LogDirectory::new("hands-over");
    let (reader, mut writer) = pipe().expect("a pipe");
    let (mut shown, out) = pipe().expect("a pipe");
    let line = format!("{}\n", "x".repeat(499));
    let start_logd =
        |out: &PipeWriter| Logd::start(directory.0.path(), out.try_clone().expect("a copy").into(), &[(&reader, "a")]);
    let mut first = start_logd(&out);

    // The data overflows the pipe of standard output, but fits into the queue.
    for _ in 0..200 {
        writer.write_all(line.as_bytes()).expect("written");
    }
    wait_until("it has read", || directory.text("a.log").lines().count() == 200);

    kill(first.pid(), Signal::SIGUSR1).expect("sent");
    let reading = thread::spawn(move || {
        // The reader pauses.
        thread::sleep(Duration::from_secs(2));
        let mut text = String::new();
        shown.read_to_string(&mut text).map(|_| text)
    });

    assert_eq!(first.wait_for_exit().code(), Some(0));

    writer.write_all(b"more\n").expect("written");
    let mut second = start_logd(&out);
    drop((writer, out));

    assert_eq!(second.wait_for_exit().code(), Some(0));
    let shown = reading.join().expect("joined").expect("read");
    assert_eq!(shown.lines().count(), 201, "{}", directory.text("logd.log"));
    assert!(shown.ends_with("a    | more\n"), "{shown}");
    assert_eq!(directory.text("a.log").lines().count(), 201);
}

#[test]
fn logd_hands_over_although_its_output_is_not_read() {
    let directory = LogDirectory::new("hands-over-stuck");
    let (reader, mut writer) = pipe().expect("a pipe");
    let (_never_read, out) = pipe().expect("a pipe");
    fill(&out, &[b'x'; 4096], 1000);
    let stage = clusteros_init::sys::memory::file(c"logd").expect("memory");
    let mut logd = Logd::start_impatient(directory.0.path(), out.into(), &[(&reader, "a")], Some(&stage));
    writer.write_all(b"one\n").expect("written");
    wait_until("the first line", || directory.lines("a.log") == ["one"]);
    kill(logd.pid(), Signal::SIGUSR1).expect("sent");
    assert_eq!(logd.wait_for_exit().code(), Some(0));
    kit::assert_contains(directory.text("logd.log"), "unable to show the last line: ");

    let mut next = Logd::start_with(directory.0.path(), Stdio::piped(), &[(&reader, "a")], Some(&stage));
    drop(writer);
    let shown = read_in_background(next.0.stdout.take().expect("piped")).recv_timeout(kit::EVENTUALLY).expect("read");
    assert_eq!(shown, "logd | warning: unable to show 1 line before logd restarted: standard output was stuck\n");
}

#[test]
fn a_second_logd_reads_on_where_a_killed_one_stopped() {
    let directory = LogDirectory::new("killed");
    let (reader, mut writer) = pipe().expect("a pipe");
    let mut first = Logd::start(directory.0.path(), Stdio::null(), &[(&reader, "a")]);

    writer.write_all(b"one\n").expect("written");
    wait_until("the first line", || directory.lines("a.log") == ["one"]);

    kill(first.pid(), Signal::SIGKILL).expect("sent");
    first.wait_for_exit();

    // No process reads the pipe now. The write succeeds anyway, since the test also has the reading end.
    writer.write_all(b"two\nthree\n").expect("written");
    let mut second = Logd::start(directory.0.path(), Stdio::null(), &[(&reader, "a")]);
    writer.write_all(b"four\n").expect("written");
    drop(writer);

    assert_eq!(second.wait_for_exit().code(), Some(0));
    assert_eq!(directory.lines("a.log"), ["one", "two", "three", "four"]);
}

#[test]
fn a_logd_that_cannot_create_a_thread_leaves_the_lines_to_the_next() {
    // The test runs logd as another user with a limit of one process.
    if !nix::unistd::Uid::effective().is_root() {
        kit::skip::skip("a_logd_that_cannot_create_a_thread", "being another user needs root");
        return;
    }

    let directory = LogDirectory::new("no-space");
    let (reader, mut writer) = pipe().expect("a pipe");
    writer.write_all(b"one\n").expect("written");

    // The process limit does not apply to root. The other user may not have access to the directory of the program, so
    // the test copies the program.
    let program = directory.0.path().join("logd");
    // `cp` makes the copy. If this process wrote it, a child of another test could inherit the open descriptor, and the
    // exec of the copy would fail.
    assert!(Command::new("cp").arg(self::program()).arg(&program).status().expect("cp").success());

    let mut command = Command::new("prlimit");
    command.uid(54_321).arg("--nproc=1").arg(&program);
    let mut first = Logd::start_by(command, directory.0.path(), Stdio::null(), &[(&reader, "a")], None);

    // 75 is `EX_TEMPFAIL`.
    assert_eq!(first.wait_for_exit().code(), Some(75));
    let mut stderr = String::new();
    first.0.stderr.take().expect("piped").read_to_string(&mut stderr).expect("read");
    assert_eq!(
        stderr,
        "logd: error: unable to show lines: no pid or no memory is left for a thread; the next logd tries again\n"
    );

    let mut second = Logd::start(directory.0.path(), Stdio::piped(), &[(&reader, "a")]);
    let shown = read_in_background(second.0.stdout.take().expect("piped"));
    drop(writer);

    assert_eq!(second.wait_for_exit().code(), Some(0));
    assert_eq!(shown.recv_timeout(kit::EVENTUALLY).expect("read"), "a    | one\n");
}

#[test]
fn an_unwritable_directory_is_reported_once_and_lines_still_reach_stdout() {
    let directory = LogDirectory::new("unwritable");
    let dir = directory.0.path().join("logs");
    File::create(&dir).expect("in the way");
    let (reader, mut writer) = pipe().expect("a pipe");
    let (other, mut second) = pipe().expect("a pipe");
    let mut logd = Logd::start(&dir, Stdio::piped(), &[(&reader, "a"), (&other, "b")]);
    let shown = read_in_background(logd.0.stdout.take().expect("piped"));

    writeln!(second, "too").expect("written");
    for number in 0..100 {
        writer.write_all(format!("{number}\n").as_bytes()).expect("written");
    }
    drop((writer, second));

    assert_eq!(logd.wait_for_exit().code(), Some(0));
    let shown = shown.recv_timeout(kit::EVENTUALLY).expect("read");
    let (logd_lines, lines): (Vec<_>, Vec<_>) = shown.lines().partition(|line| line.starts_with("logd | "));
    let (b, a): (Vec<_>, Vec<_>) = lines.into_iter().partition(|line| line.starts_with('b'));
    assert_eq!(a, (0..100).map(|number| format!("a    | {number}")).collect::<Vec<_>>());
    assert_eq!(b, ["b    | too"]);
    assert_eq!(
        logd_lines,
        [format!(
            "logd | warning: unable to write into {}: file exists; lines go to standard output alone until \
             that is possible",
            dir.display()
        )]
    );
}

#[test]
fn a_link_in_place_of_a_log_file_is_not_followed() {
    let directory = LogDirectory::new("link");
    std::os::unix::fs::symlink("/dev/full", directory.0.path().join("link.log")).expect("linked");
    let (reader, mut writer) = pipe().expect("a pipe");
    let mut logd = Logd::start(directory.0.path(), Stdio::piped(), &[(&reader, "link")]);
    let shown = read_in_background(logd.0.stdout.take().expect("piped"));

    writer.write_all(b"one\n").expect("written");
    drop(writer);

    assert_eq!(logd.wait_for_exit().code(), Some(0));
    let shown = shown.recv_timeout(kit::EVENTUALLY).expect("read");
    assert!(shown.contains("too many symbolic links encountered"), "{shown}");
    assert!(shown.contains("link | one\n"), "{shown}");
}

#[test]
fn lines_of_different_units_are_never_torn() {
    let directory = LogDirectory::new("torn");
    let pipes: Vec<_> = (0..4).map(|_| pipe().expect("a pipe")).collect();
    let names = ["unit-a", "unit-b", "unit-c", "unit-d"];
    // With a prefix, a pause between two chunks would end a line.
    let bare = names.map(|name| format!("{name}:1048576:1:bare"));
    let given: Vec<_> = pipes.iter().zip(&bare).map(|((reader, _), name)| (reader, name.as_str())).collect();
    let mut logd = Logd::start(directory.0.path(), Stdio::piped(), &given);
    let shown = read_in_background(logd.0.stdout.take().expect("piped"));

    let writers: Vec<_> = pipes
        .into_iter()
        .zip(names)
        .map(|((reader, mut writer), name)| {
            thread::spawn(move || {
                let line = format!("{}\n", name.repeat(20));
                let text = line.repeat(500);
                // The chunks are not aligned with the lines, so that logd reads partial lines.
                for chunk in text.as_bytes().chunks(333) {
                    writer.write_all(chunk).expect("written");
                }
                drop(reader);
            })
        })
        .collect();
    for writer in writers {
        writer.join().expect("wrote");
    }

    assert_eq!(logd.wait_for_exit().code(), Some(0));
    let shown = shown.recv_timeout(kit::EVENTUALLY).expect("read");
    for name in names {
        let whole = name.repeat(20);
        assert_eq!(shown.lines().filter(|line| *line == whole).count(), 500, "{name}");
    }
    assert_eq!(shown.lines().count(), 2000);
}

#[test]
fn a_wrong_command_line_is_64_and_a_wrong_descriptor_is_no_reason_to_stop() {
    let output = Command::new(program()).arg("--dir").arg("/nowhere").output().expect("ran");
    assert_eq!(output.status.code(), Some(64));
    let text = String::from_utf8_lossy_owned(output.stderr);
    assert_eq!(
        text,
        "logd: error: unable to start: there is no pipe to read; usage: logd --dir DIR [--stdout] [--console] [--max-pause=MS] [--stage=FD] FD=NAME[:SIZE:KEEP[:bare]] ...\n"
    );

    let directory = LogDirectory::new("descriptor");
    let output =
        Command::new(program()).arg("--dir").arg(directory.0.path()).args(["--stdout", "999=a"]).output().expect("ran");
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "logd | error: unable to read descriptor 999: bad file number; the lines of a are lost\n"
    );
}

#[test]
fn a_full_disk_tears_no_line_and_what_is_missing_is_counted() {
    if !nix::unistd::Uid::effective().is_root() {
        kit::skip::skip("a_full_disk", "mounting needs root");
        return;
    }

    // A thread can have its own mounts, and its child processes inherit them.
    let test = thread::spawn(|| {
        let none: Option<&str> = None;
        unshare(CloneFlags::CLONE_NEWNS).expect("mounts of our own");
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("private");
        let directory = LogDirectory::new("full");
        mount(Some("tmpfs"), directory.0.path(), Some("tmpfs"), MsFlags::empty(), Some("size=64k"))
            .expect("a small disk");
        full_disk(&directory);
        nix::mount::umount(directory.0.path()).expect("taken away");
    });
    test.join().expect("the test on a disk of its own");
}

/// Fills the disk in `directory`, and frees it again while a unit writes.
fn full_disk(directory: &LogDirectory) {
    fs::write(directory.0.path().join("filler"), vec![0; 48 * 1024]).expect("filled");
    let (reader, mut writer) = pipe().expect("a pipe");
    let mut logd = Logd::start(directory.0.path(), Stdio::piped(), &[(&reader, "a")]);
    let shown = read_in_background(logd.0.stdout.take().expect("piped"));
    let line = "x".repeat(999);

    // logd reads the last line only after it has tried to write all others.
    for count in [39, 1] {
        writer.write_all(format!("{line}\n").repeat(count).as_bytes()).expect("written");
        wait_until("they are read", || !has_unread_data(&reader));
    }
    wait_until("the disk is full", || directory.text("a.log").len() > 10_000);

    fs::remove_file(directory.0.path().join("filler")).expect("emptied");
    let mut sent = 40;
    wait_until("the file is written again", || {
        writeln!(writer, "later").expect("written");
        sent += 1;
        directory.text("a.log").ends_with("later\n")
    });
    drop(writer);

    assert_eq!(logd.wait_for_exit().code(), Some(0));
    let kept = directory.lines("a.log");
    assert_eq!(kept.iter().find(|text| **text != line && *text != "later"), None, "a torn line");

    let shown = shown.recv_timeout(kit::EVENTUALLY).expect("read");
    let (own, lines): (Vec<_>, Vec<_>) = shown.lines().partition(|line| line.starts_with("logd | "));
    assert_eq!(lines.len(), sent);
    assert_eq!(own.len(), 2, "{own:?}");
    assert!(own[0].contains("a.log: no space left on device; its lines go to standard output alone"), "{}", own[0]);
    assert!(
        own[1].ends_with(&format!("a.log is written again; {} lines are missing in it", sent - kept.len())),
        "{own:?}"
    );
}
