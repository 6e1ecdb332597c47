//! Parses sd_notify datagrams. The sender is a service of the operator, but its bytes are not trusted: unknown lines
//! are skipped, nothing is an error, and the work for each datagram is limited.

use std::time::Duration;

use super::event::{Notice, Pid};
use base::text::number;

/// The maximum number of lines that are read from a datagram. Real senders use fewer than ten.
const MAX_LINES: usize = 64;

/// The length in bytes at which `STATUS=` is cut: one line of a status table.
const MAX_STATUS_BYTES: usize = 256;

/// Parses the lines of `datagram` that PID 1 understands, in their order.
pub fn parse(datagram: &[u8]) -> Vec<Notice> {
    datagram.split(|byte| *byte == b'\n').take(MAX_LINES).filter_map(parse_line).collect()
}

/// Parses one line of a datagram.
fn parse_line(line: &[u8]) -> Option<Notice> {
    match line {
        b"READY=1" => return Some(Notice::Ready),
        b"STOPPING=1" => return Some(Notice::Stopping),
        b"RELOADING=1" => return Some(Notice::Reloading),
        b"WATCHDOG=1" => return Some(Notice::Watchdog),
        b"WATCHDOG=trigger" => return Some(Notice::WatchdogTrigger),
        _ => {}
    }

    if let Some(text) = line.strip_prefix(b"STATUS=") {
        return Some(Notice::Status(status(text)));
    }
    if let Some(digits) = line.strip_prefix(b"WATCHDOG_USEC=") {
        return micros(digits).map(Notice::WatchdogSpan);
    }
    if let Some(digits) = line.strip_prefix(b"MAINPID=") {
        let pid = number(digits).filter(|pid| *pid > 1).map(Pid);
        return pid.map(|pid| Notice::MainPid { pid, group: None });
    }
    micros(line.strip_prefix(b"EXTEND_TIMEOUT_USEC=")?).map(Notice::ExtendTimeout)
}

fn micros(digits: &[u8]) -> Option<Duration> {
    number(digits).map(Duration::from_micros)
}

/// Cuts `text` to at most [`MAX_STATUS_BYTES`] bytes, and replaces control characters, because terminals show it.
fn status(text: &[u8]) -> String {
    let head = text.get(..MAX_STATUS_BYTES).unwrap_or(text);
    let shown = |letter: char| if letter.is_control() { '?' } else { letter };
    let mut kept: String = String::from_utf8_lossy(head).chars().map(shown).collect();
    kept.truncate(kept.floor_char_boundary(MAX_STATUS_BYTES));
    // A multi-byte character that was truncated has become a replacement character, which was not in the datagram.
    if head.len() < text.len() && kept.ends_with(char::REPLACEMENT_CHARACTER) {
        kept.pop();
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::event::Notice;

    #[test]
    fn known_messages_are_parsed_in_order() {
        assert_eq!(parse(b"READY=1"), [Notice::Ready]);
        assert_eq!(parse(b"READY=1\n"), [Notice::Ready]);

        assert_eq!(
            parse(b"WATCHDOG=1\nWATCHDOG=trigger\nWATCHDOG_USEC=20000000\nWATCHDOG=2\nWATCHDOG_USEC=x"),
            [Notice::Watchdog, Notice::WatchdogTrigger, Notice::WatchdogSpan(Duration::from_secs(20))]
        );
        assert_eq!(
            parse(b"READY=1\nSTATUS=serving\nMAINPID=7\nRELOADING=1\nMONOTONIC_USEC=5\nSTOPPING=1\nEXTEND_TIMEOUT_USEC=2500000"),
            [
                Notice::Ready,
                Notice::Status("serving".to_owned()),
                Notice::MainPid { pid: Pid(7), group: None },
                Notice::Reloading,
                Notice::Stopping,
                Notice::ExtendTimeout(Duration::from_millis(2500)),
            ]
        );
    }

    #[test]
    fn invalid_messages_are_ignored() {
        for nothing in
            [&b""[..], b"\n\n\n", b"READY=0", b"READY=11", b"ready=1", b" READY=1", b"READY=1\r", b"\xff\xfe=\x00"]
        {
            assert_eq!(parse(nothing), [], "{nothing:?}");
        }

        for number in ["", "-1", "+1", "1x", "99999999999999999999"] {
            assert_eq!(parse(format!("EXTEND_TIMEOUT_USEC={number}").as_bytes()), [], "{number}");
        }
        for pid in ["", "0", "1", "-7", "2147483648", "7 "] {
            assert_eq!(parse(format!("MAINPID={pid}").as_bytes()), [], "{pid}");
        }

        assert_eq!(parse(b"STATUS=\x1b[2Jgone\x07\xff"), [Notice::Status("?[2Jgone?\u{fffd}".to_owned())]);
        assert_eq!(parse(b"STATUS="), [Notice::Status(String::new())]);
    }

    #[test]
    fn long_statuses_are_cut_and_at_most_64_lines_are_read() {
        let long = [b"STATUS=".as_slice(), &[b'x'; 200_000]].concat();
        assert_eq!(parse(&long), [Notice::Status("x".repeat(256))]);

        let wide = format!("STATUS=x{}", "ä".repeat(1000));
        assert_eq!(parse(wide.as_bytes()), [Notice::Status(format!("x{}", "ä".repeat(127)))]);

        let broken = [b"STATUS=".as_slice(), &[0xff; 1000]].concat();
        let Some(Notice::Status(text)) = parse(&broken).pop() else { panic!("no status") };
        assert!(text.len() <= 256, "{}", text.len());

        let beyond_the_limit = format!("{}READY=1", "X=1\n".repeat(64));
        assert_eq!(parse(beyond_the_limit.as_bytes()), []);
        let last_line_read = format!("{}READY=1", "X=1\n".repeat(63));
        assert_eq!(parse(last_line_read.as_bytes()), [Notice::Ready]);
    }
}
