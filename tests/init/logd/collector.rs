//! Tests what a collector of logs reads from logd: whole lines, only JSON, and every line of a burst.

use std::fs::{self, File};
use std::io::{Read, Write, pipe};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use super::{IMPATIENT, LogDirectory, Logd, read_in_background, wait_until};

/// Runs logd with `CLUSTEROS_LOG=output` on pipes that contain these texts. Returns its stdout and its stderr.
#[track_caller]
fn streams(test: &str, output: &str, texts: &[(&str, &str)]) -> [String; 2] {
    let directory = LogDirectory::new(test);
    let (readers, writers): (Vec<_>, Vec<_>) = texts.iter().map(|_| pipe().expect("a pipe")).unzip();
    let pipes: Vec<_> = readers.iter().zip(texts).map(|(reader, (name, _))| (reader, *name)).collect();
    let mut command = Command::new(super::program());
    command.env("CLUSTEROS_LOG", output);
    let mut logd = Logd::start_by(command, directory.0.path(), Stdio::piped(), &pipes, None);
    let streams = [
        read_in_background(logd.0.stdout.take().expect("piped")),
        read_in_background(logd.0.stderr.take().expect("piped")),
    ];
    for (mut writer, (_, text)) in writers.into_iter().zip(texts) {
        writer.write_all(text.as_bytes()).expect("written");
    }
    assert_eq!(logd.wait_for_exit().code(), Some(0));
    streams.map(|stream| stream.recv_timeout(kit::EVENTUALLY).expect("read"))
}

const INIT: (&str, &str) = ("init", "clusteros-init: info: up\n");
/// A pipe and its text. The pipe is `NAME:SIZE:KEEP:bare`, where `bare` means that its lines get no prefix.
const API: (&str, &str) = ("api:4194304:1:bare", "{}\n");

/// "Own lines" are those of PID 1 and logd. They go to stderr if a unit has no prefix, or on request.
#[test]
fn own_lines_go_to_stderr_beside_a_bare_unit_or_on_request() {
    let init_line = "init | clusteros-init: info: up\n";
    assert_eq!(streams("beside-bare", "", &[INIT, API]), ["{}\n", init_line]);
    assert_eq!(streams("on-request", "stderr", &[INIT, ("db", "x\n")]), ["db   | x\n", init_line]);
    let [stdout, stderr] = streams("on-stdout", "stdout", &[INIT, API]);
    assert!(stdout.contains(init_line), "{stdout}{stderr}");
    assert_eq!(stderr, "", "{stdout}");
    let [stdout, _] = streams("mistyped", "jsno", &[INIT]);
    assert!(stdout.starts_with("logd | warning: unable to use CLUSTEROS_LOG=\"jsno\""), "{stdout}");
    assert!(stdout.ends_with(init_line), "{stdout}");
}

#[test]
fn json_output_wraps_all_lines_but_those_of_bare_units() {
    let [stdout, stderr] = streams("json", "json", &[INIT, API, ("db", "a \"b\"\n")]);
    let mut lines: Vec<_> = stdout.lines().map(|line| line.split_once("Z\",").map_or(line, |(_, rest)| rest)).collect();
    lines.sort_unstable();
    let expected = [r#""unit":"db","message":"a \"b\""}"#, r#""unit":"init","level":"info","message":"up"}"#, "{}"];
    assert_eq!(lines, expected);
    assert_eq!(stderr, "");
}

#[test]
fn a_long_line_without_a_prefix_is_shown_whole() {
    let line = format!("{}\n", "x".repeat(300_000));
    let [stdout, _] = streams("long-shown", "", &[(API.0, &line)]);
    kit::assert_eq_large(&stdout, &line);
}

#[test]
fn a_partial_line_of_a_bare_unit_does_not_time_out() {
    let directory = LogDirectory::new("pause");
    let [(from_api, mut api), (from_clock, mut clock)] = [pipe().expect("a pipe"), pipe().expect("a pipe")];
    let mut logd = Logd::start(directory.0.path(), Stdio::piped(), &[(&from_api, API.0), (&from_clock, "clock")]);
    let shown = read_in_background(logd.0.stdout.take().expect("piped"));

    api.write_all(b"{\"a\":").expect("written");
    clock.write_all(b"tick").expect("written");
    wait_until("the later partial line has timed out", || directory.text("clock.log").ends_with("tick\n"));
    api.write_all(b"1}\n").expect("written");
    drop((api, clock));

    assert_eq!(logd.wait_for_exit().code(), Some(0));
    assert_eq!(shown.recv_timeout(kit::EVENTUALLY).expect("read"), "clock | tick\n{\"a\":1}\n");
}

/// Writes 1,500 lines of 1000 bytes, which overflow logd's queue. Reads logd's output at 500 bytes a second, until the
/// writer has finished or `limit` has passed, and then reads the rest at full speed. At the slow rate, logd's writes to
/// the pipe block. Returns the number of lines that were shown.
#[track_caller]
fn burst_to_a_slow_reader(test: &str, options: &[&str], limit: Duration) -> usize {
    let directory = LogDirectory::new(test);
    let (reader, mut writer) = pipe().expect("a pipe");
    let mut command = Command::new(super::program());
    command.args(options);
    let mut logd = Logd::start_by(command, directory.0.path(), Stdio::piped(), &[(&reader, "a")], None);
    let mut output = logd.0.stdout.take().expect("piped");

    let began = Instant::now();
    let line = format!("{}\n", "x".repeat(999));
    let writing = thread::spawn(move || (0..1500).for_each(|_| writer.write_all(line.as_bytes()).expect("written")));

    let mut shown = Vec::new();
    loop {
        let is_slow = !writing.is_finished() && began.elapsed() < limit;
        if is_slow {
            thread::park_timeout(Duration::from_millis(10));
        }
        let chunk_bytes = if is_slow { 5 } else { 4096 };
        let bytes_read = output.by_ref().take(chunk_bytes).read_to_end(&mut shown).expect("read");
        if bytes_read == 0 {
            break;
        }
    }

    assert_eq!(logd.wait_for_exit().code(), Some(0));
    String::from_utf8_lossy(&shown).lines().filter(|line| line.starts_with("a    | x")).count()
}

#[test]
fn a_slow_reader_gets_every_line() {
    // The reader is slow for longer than logd would wait for one that takes nothing.
    assert_eq!(burst_to_a_slow_reader("slow", &["--max-pause=2500"], Duration::from_secs(3)), 1500);
}

#[test]
fn after_a_shutdown_the_files_do_not_wait_for_a_slow_reader() {
    let directory = LogDirectory::new("files-first");
    let [(from_init, init), (from_unit, mut unit)] = [pipe().expect("a pipe"), pipe().expect("a pipe")];
    let mut logd = Logd::start(directory.0.path(), Stdio::piped(), &[(&from_init, INIT.0), (&from_unit, "a")]);
    let mut output = logd.0.stdout.take().expect("piped");
    drop(init);
    let line = format!("{}\n", "x".repeat(999));
    let writing = thread::spawn(move || (0..1500).for_each(|_| unit.write_all(line.as_bytes()).expect("written")));

    let mut shown = Vec::new();
    wait_until("all is written", || {
        output.by_ref().take(1).read_to_end(&mut shown).expect("read");
        writing.is_finished()
    });
    output.read_to_end(&mut shown).expect("read");
    assert_eq!(logd.wait_for_exit().code(), Some(0));
    assert_eq!(directory.text("a.log").lines().count(), 1500);
    assert_eq!(String::from_utf8_lossy(&shown).lines().filter(|line| line.starts_with("a    | x")).count(), 1500);
}

#[test]
fn a_slow_console_holds_up_no_unit() {
    let lines = burst_to_a_slow_reader("console", &["--console"], kit::EVENTUALLY);
    assert!(lines < 1500, "{lines}");
}

/// Writes `count` lines of 1000 bytes through a logd that cannot write log files. Returns logd's output,
/// which is not read until `delay_reader` has returned. That function gets logd and the writing thread.
#[track_caller]
fn burst_without_files(
    test: &str,
    options: &[&str],
    count: usize,
    delay_reader: impl Fn(&Logd, &thread::JoinHandle<()>),
) -> String {
    let directory = LogDirectory::new(test);
    let dir = directory.0.path().join("logs");
    File::create(&dir).expect("in the way");
    let (reader, mut writer) = pipe().expect("a pipe");
    let mut command = Command::new(super::program());
    command.args(options);
    let mut logd = Logd::start_by(command, &dir, Stdio::piped(), &[(&reader, "a")], None);
    // Each line is one write, because a pause within a line would end it.
    let line = format!("{}\n", "x".repeat(999));
    let writing = thread::spawn(move || (0..count).for_each(|_| writer.write_all(line.as_bytes()).expect("written")));
    delay_reader(&logd, &writing);
    let mut shown = String::new();
    logd.0.stdout.take().expect("piped").read_to_string(&mut shown).expect("read");
    assert_eq!(logd.wait_for_exit().code(), Some(0));
    shown
}

#[test]
fn without_files_a_burst_waits_for_a_late_console() {
    let shown = burst_without_files("late", &["--console"], 4000, |logd, writing| {
        // The event loop waits for the queue in futex(2). A logd that drops lines instead lets the writer finish.
        let waits = || fs::read_to_string(format!("/proc/{}/wchan", logd.pid())).is_ok_and(|at| at.contains("futex"));
        let started = Instant::now();
        wait_until("logd waits", || waits() || writing.is_finished() || started.elapsed().as_secs() >= 1);
    });
    assert_eq!(shown.lines().filter(|line| line.starts_with("a    | x")).count(), 4000);
}

#[test]
fn without_files_a_stuck_reader_stops_no_unit_and_lost_lines_are_called_lost() {
    let shown = burst_without_files("lost", &[IMPATIENT], 4000, |_, writing| {
        wait_until("all is written", || writing.is_finished())
    });
    let missing = 4000 - shown.lines().filter(|line| line.starts_with("a    | x")).count();
    // Each warning begins with its number of lost lines. Together they must account for all missing lines.
    let reports = shown.lines().filter_map(|line| line.strip_prefix("logd | warning: unable to show "));
    let end = " of a: standard output was too slow; they are lost, as no log file could be written";
    let counts = reports.map(|report| report.strip_suffix(end)?.split(' ').next()?.parse::<usize>().ok());
    assert!(missing > 0, "{missing}");
    assert_eq!(counts.sum::<Option<usize>>(), Some(missing));
}
