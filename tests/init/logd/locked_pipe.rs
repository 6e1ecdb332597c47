//! Tests logd beside a unit that waits in splice(2), and so holds the lock of its pipe.

use std::fs;
use std::io::{PipeWriter, Write, pipe};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};

use clusteros_init::sys::memory;
use nix::sys::signal::{Signal, kill};

use crate::{LogDirectory, Logd, wait_until};

/// A process that copies a socket to a pipe with splice(2), as BusyBox's `cat` does. It exits at the socket's EOF.
struct Splicer {
    process: Child,
    socket: UnixStream,
}

impl Splicer {
    /// Returns when `pipe` has the unread line `0`, and is locked.
    fn start(mut pipe: PipeWriter) -> Splicer {
        pipe.write_all(b"0\n").expect("written");
        let (input, socket) = UnixStream::pair().expect("a pair");
        let script = format!("1 while syscall({}, 0, 0, 1, 0, 65536, 0) > 0", libc::SYS_splice);
        let process = Command::new("perl").args(["-e", &script]).stdin(OwnedFd::from(input)).stdout(pipe).spawn();
        let process = process.expect("perl");

        let call = || fs::read_to_string(format!("/proc/{}/syscall", process.id())).unwrap_or_default();
        wait_until("the pipe is locked", || call().starts_with(&format!("{} ", libc::SYS_splice)));
        Splicer { process, socket }
    }

    fn finish(mut self) {
        drop(self.socket);
        assert!(self.process.wait().expect("waited for").success());
    }
}

fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

fn text(range: std::ops::Range<u32>) -> Vec<u8> {
    (numbers(range).join("\n") + "\n").into_bytes()
}

#[test]
fn locked_pipes_hold_up_only_their_own_lines() {
    let directory = LogDirectory::new("locked");
    let [(from_a, a), (from_b, b), (from_web, mut web)] = [(); 3].map(|()| pipe().expect("a pipe"));
    let splicers = [a, b].map(Splicer::start);
    let mut logd =
        Logd::start(directory.0.path(), Stdio::null(), &[(&from_a, "a"), (&from_b, "b"), (&from_web, "web")]);

    web.write_all(b"alive\n").expect("written");
    wait_until("the line of the other unit", || directory.lines("web.log") == ["alive"]);

    drop(web);
    for mut splicer in splicers {
        splicer.socket.write_all(&text(1..50_000)).expect("written");
        splicer.finish();
    }
    assert_eq!(logd.wait_for_exit().code(), Some(0));
    for file in ["a.log", "b.log"] {
        kit::assert_eq_large(&directory.lines(file), &numbers(0..50_000));
    }
}

#[test]
fn a_logd_that_is_killed_while_it_relays_a_pipe_loses_and_repeats_no_line() {
    let directory = LogDirectory::new("locked-killed");
    let [(from_a, a), (from_web, mut web)] = [(); 2].map(|()| pipe().expect("a pipe"));
    let stage = memory::file(c"logd").expect("memory");
    let pipes = [(&from_a, "a:67108864:1:bare"), (&from_web, "web")];
    let start = || Logd::start_with(directory.0.path(), Stdio::null(), &pipes, Some(&stage));
    let size = || fs::metadata(directory.0.path().join("a.log")).map_or(0, |known| known.len());

    let mut expected = Vec::new();
    for round in 1..=8 {
        let mut splicer = Splicer::start(a.try_clone().expect("a copy"));
        let mut logd = start();
        web.write_all(b"alive\n").expect("written");
        wait_until("the pipe has a relay", || directory.lines("web.log").len() == round);

        let before = size();
        splicer.socket.write_all(&text(1..10_000)).expect("written");
        splicer.finish();
        while size() == before {
            assert_eq!(logd.0.try_wait().expect("asked"), None);
        }
        kill(logd.pid(), Signal::SIGKILL).expect("sent");
        logd.wait_for_exit();

        // This logd empties the pipe, so that the next splicer finds space in it.
        expected.extend(numbers(0..10_000));
        let _next = start();
        wait_until("the last line", || size() > before && directory.text("a.log").ends_with(" 9999\n"));
    }

    drop((a, web));
    assert_eq!(start().wait_for_exit().code(), Some(0));
    kit::assert_eq_large(&directory.lines("a.log"), &expected);
}
