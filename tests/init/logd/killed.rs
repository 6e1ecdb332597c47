//! Tests that no line is lost or repeated when logd is killed. The units have no prefix (`bare`): otherwise a pause
//! of the writer would end a line.

use std::fs;
use std::io::{Write, pipe};
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::thread;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::sys::memory;
use nix::sys::signal::{Signal, kill};

use crate::{LogDirectory, Logd, has_unread_data, wait_until};

/// The number of kills while a unit writes as fast as it can.
const KILL_COUNT: usize = 50;

/// The contents of all log files of the unit, oldest first.
fn all_log_text(directory: &LogDirectory, name: &str) -> String {
    let older = (1..100).rev().map(|number| directory.text(&format!("{name}.log.{number}")));
    older.chain([directory.text(&format!("{name}.log"))]).collect()
}

/// The size of a log file.
fn size(directory: &LogDirectory, name: &str) -> u64 {
    fs::metadata(directory.0.path().join(name)).map_or(0, |known| known.len())
}

#[test]
fn killed_fifty_times_under_load_every_line_is_there_once() {
    let directory = LogDirectory::new("fifty");
    let (reader, writer) = pipe().expect("a pipe");
    let stage = memory::file(c"logd").expect("memory");
    let start = || Logd::start_with(directory.0.path(), Stdio::null(), &[(&reader, "a:1048576:99:bare")], Some(&stage));
    let mut logd = start();
    let mut unit = Command::new("seq")
        .args(["1", "100000000"])
        .stdout(writer.as_fd().try_clone_to_owned().expect("a copy"))
        .spawn()
        .expect("seq starts");

    let mut rng = SplitMix64(0x5eed_0001);
    for turn in 0..KILL_COUNT {
        // Most logd processes are killed while they write, and the others right after their start.
        if turn % 5 != 0 {
            let before = size(&directory, "a.log");
            wait_until("it writes", || size(&directory, "a.log") != before);
        }
        for _ in 0..rng.next() % 20_000 {
            std::hint::spin_loop();
        }
        kill(logd.pid(), Signal::SIGKILL).expect("sent");
        logd.wait_for_exit();
        logd = start();
    }

    unit.kill().expect("killed");
    unit.wait().expect("waited for");
    drop((writer, unit));
    assert_eq!(logd.wait_for_exit().code(), Some(0));

    let text = all_log_text(&directory, "a");
    let mut lines: Vec<&str> = text.lines().collect();
    // The unit itself was killed in the middle of its last line.
    let torn = lines.pop();

    let mut repeated = 0;
    // If the test was delayed, rotation may have removed the oldest files. Then the numbers do not begin with 1.
    let oldest = directory.lines("a.log.99").first().map(|number| number.parse().expect("a number"));
    let mut next: u64 = oldest.unwrap_or(1);
    for line in lines {
        let (stamp, number) = line.split_once(' ').expect("a time and a number");
        assert_eq!(stamp.len(), 24, "a torn line: {line}");
        assert!(stamp.ends_with('Z'), "a torn line: {line}");
        let number: u64 = number.parse().unwrap_or_else(|_| panic!("a torn line: {line}"));
        if number < next {
            repeated += 1;
        } else {
            assert_eq!(number, next, "lost: {} lines", number - next);
            next += 1;
        }
    }

    eprintln!("{KILL_COUNT} kills: {} lines, 0 lost, 0 torn, {repeated} repeated; the last: {torn:?}", next - 1);
    assert_eq!(repeated, 0);
    assert!(next > 10_000, "{next}");
}

#[test]
fn a_line_is_joined_across_kills_of_logd() {
    let directory = LogDirectory::new("halves");
    let (reader, mut writer) = pipe().expect("a pipe");
    let (other, mut to_other) = pipe().expect("a pipe");
    let stage = memory::file(c"logd").expect("memory");
    let start = || {
        Logd::start_with(
            directory.0.path(),
            Stdio::null(),
            &[(&reader, "a:1048576:1:bare"), (&other, "b")],
            Some(&stage),
        )
    };
    let mut logd = start();
    let mut whole = String::new();

    for number in 0..20 {
        let part = format!("part {number}, ");
        writer.write_all(part.as_bytes()).expect("written");
        whole.push_str(&part);
        // logd reads the pipes in order. So once the line from the second pipe is in its file, the partial line from
        // the first has been read.
        to_other.write_all(format!("{number}\n").as_bytes()).expect("written");
        wait_until("the other line", || {
            directory.lines("b.log").last().is_some_and(|last| *last == number.to_string())
        });
        wait_until("the part is read", || !has_unread_data(&reader));

        kill(logd.pid(), Signal::SIGKILL).expect("sent");
        logd.wait_for_exit();
        logd = start();
    }

    writer.write_all(b"end\nand more").expect("written");
    drop((writer, to_other));

    assert_eq!(logd.wait_for_exit().code(), Some(0));
    whole.push_str("end");
    assert_eq!(directory.lines("a.log"), [whole, "and more".to_owned()]);
}

#[test]
fn a_line_of_ten_megabytes_is_kept_in_pieces() {
    let directory = LogDirectory::new("long");
    let (reader, mut writer) = pipe().expect("a pipe");
    let mut logd = Logd::start(directory.0.path(), Stdio::null(), &[(&reader, "a:1048576:20:bare")]);

    let writing = thread::spawn(move || {
        let line: Vec<u8> = (0..10_000_000_u32).map(|at| b'a' + u8::try_from(at % 26).unwrap_or(0)).collect();
        writer.write_all(&line).expect("written");
        writer.write_all(b"\nshort\n").expect("written");
    });
    writing.join().expect("wrote");

    assert_eq!(logd.wait_for_exit().code(), Some(0));
    let text = all_log_text(&directory, "a");
    let lines: Vec<&str> = text.lines().map(|line| line.split_once(' ').expect("a time and a text").1).collect();
    let (short, pieces) = lines.split_last().expect("lines");
    assert_eq!(*short, "short");

    let (last, others) = pieces.split_last().expect("pieces");
    // Each piece but the last has 64 KiB, and a backslash that marks the continuation.
    for piece in others {
        assert_eq!(piece.len(), 65_537);
        assert_eq!(piece.chars().last(), Some('\\'));
    }

    let whole: String = others.iter().map(|piece| piece.trim_end_matches('\\')).chain([*last]).collect();
    assert_eq!(whole.len(), 10_000_000);
    let wrong = whole.bytes().zip(0_u32..).find(|(letter, at)| u32::from(letter - b'a') != at % 26);
    assert_eq!(wrong, None, "a wrong letter, and its offset");
}
