//! Converts `syslog(3)` messages to log lines: RFC 3164, RFC 5424 and plain text.

/// The name of the log that has the messages of `/dev/log`.
pub const NAME: &str = "syslog";
/// With this variable, `initctl run` keeps PID 1 and `logd` from binding `/dev/log`.
pub const DISABLING_VARIABLE: &str = "LOGD_NO_SYSLOG";

/// Appends the line for `message` to `out`: its tag and its text, without priority, time and host, which the log has
/// already. A message without text adds nothing.
pub fn format(message: &[u8], out: &mut Vec<u8>) {
    let end = message.iter().rposition(|byte| !matches!(byte, 0 | b'\n' | b'\r' | b' ')).map_or(0, |last| last + 1);
    let message = message.get(..end).unwrap_or_default();
    let rest = without_priority(message);

    let before = out.len();
    match rfc_5424(rest) {
        Some((tag, text)) => {
            out.extend_from_slice(&tag);
            out.extend_from_slice(text);
        }
        None => out.extend_from_slice(without_time(rest)),
    }

    // Control characters other than tab and ESC become spaces: a message must stay one line, and `logd` uses control
    // characters for its own markers.
    for byte in out.iter_mut().skip(before).filter(|byte| **byte < b' ' && **byte != b'\t' && **byte != 0x1b) {
        *byte = b' ';
    }
    if out.len() > before {
        out.push(b'\n');
    }
}

/// Removes the priority, such as `<13>`.
fn without_priority(message: &[u8]) -> &[u8] {
    let end = message.iter().take(5).position(|byte| *byte == b'>');
    match (message, end) {
        ([b'<', digits @ ..], Some(end)) if digits.iter().take(end - 1).all(u8::is_ascii_digit) && end > 1 => {
            message.get(end + 1..).unwrap_or_default()
        }
        _ => message,
    }
}

/// Removes the time of RFC 3164, such as `Dec 23 03:17:03 `.
fn without_time(message: &[u8]) -> &[u8] {
    let shape = b"Aaa 99 99:99:99 ";
    let fits = |(byte, placeholder): (&u8, &u8)| match placeholder {
        b'A' => byte.is_ascii_uppercase(),
        b'a' => byte.is_ascii_lowercase(),
        // The day may be padded with a space.
        b'9' => byte.is_ascii_digit() || *byte == b' ',
        other => byte == other,
    };
    match message.split_at_checked(shape.len()) {
        Some((time, rest)) if time.iter().zip(shape).all(fits) => rest,
        _ => message,
    }
}

/// Splits a message of RFC 5424 into a tag, such as `cron[42]: `, and its text. `None` for any other message.
fn rfc_5424(message: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut rest = message.strip_prefix(b"1 ")?;
    let mut word = || {
        let end = rest.iter().position(|byte| *byte == b' ')?;
        let (word, after) = rest.split_at(end);
        rest = after.get(1..)?;
        Some(word)
    };

    let time = word()?;
    let _host = word()?;
    let name = word()?;
    let process = word()?;
    let _id = word()?;
    // The time must be absent (`-`), or look like RFC 3339. Otherwise this is plain text that begins with "1 ".
    let is_valid_time = time == b"-" || (time.contains(&b'T') && time.first().is_some_and(u8::is_ascii_digit));
    if !is_valid_time {
        return None;
    }

    let text = after_data(rest)?;
    let text = text.trim_prefix(b" ");
    let text = text.trim_prefix("\u{feff}".as_bytes());

    let mut tag = Vec::new();
    if name != b"-" {
        tag.extend_from_slice(name);
        if process != b"-" {
            tag.extend_from_slice(&[b"[", process, b"]"].concat());
        }
        tag.extend_from_slice(b": ");
    }
    Some((tag, text))
}

/// What follows the structured data: `-`, or elements such as `[id name="value"]`.
fn after_data(mut rest: &[u8]) -> Option<&[u8]> {
    if let Some(after) = rest.strip_prefix(b"-") {
        return Some(after);
    }
    while rest.first() == Some(&b'[') {
        rest = rest.get(closing_bracket(rest)? + 1..)?;
    }
    Some(rest)
}

/// The position of the first `]` outside of quotes.
fn closing_bracket(element: &[u8]) -> Option<usize> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    for (at, byte) in element.iter().enumerate() {
        match byte {
            b']' if !is_quoted => return Some(at),
            b'"' if !is_escaped => is_quoted = !is_quoted,
            _ => {}
        }
        is_escaped = *byte == b'\\' && !is_escaped;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::format;

    fn line(message: &[u8]) -> String {
        let mut out = Vec::new();
        format(message, &mut out);
        String::from_utf8_lossy_owned(out)
    }

    #[test]
    fn what_programs_send() {
        let cases = [
            // glibc, musl, busybox and util-linux.
            ("<30>Dec 23 03:17:03 sshd[42]: Accepted key", "sshd[42]: Accepted key\n"),
            ("<13>Dec  3 03:17:03 root: hello\n", "root: hello\n"),
            ("<13>1 2026-12-23T03:17:03.123456+00:00 host root - - - hello", "root: hello\n"),
            ("<13>1 2026-12-23T03:17:03Z host app 7 id [a b=\"]\\\"\"][c] \u{feff}x y", "app[7]: x y\n"),
            ("<13>1 - - - - - -", ""),
            // Python's SysLogHandler sends neither time nor tag.
            ("<14>no tag\0", "no tag\n"),
            ("bare", "bare\n"),
            ("<13>", ""),
            ("", ""),
            ("<13>1 apple a day keeps it away", "1 apple a day keeps it away\n"),
            ("<13>Dec 23 03:17:03 a: two\nlines\r\n", "a: two lines\n"),
            ("<1234>x", "<1234>x\n"),
            ("<>x", "<>x\n"),
        ];

        for (message, expected) in cases {
            assert_eq!(line(message.as_bytes()), expected, "{message:?}");
        }
    }

    #[test]
    fn arbitrary_bytes_give_at_most_one_line() {
        for length in 0..300 {
            let bytes: Vec<u8> = (0..length).map(|at: u32| (at * 89 % 256) as u8).collect();
            for start in [&b"<13>"[..], b"<13>1 ", b"<13>1 - - - - - [", b"<", b""] {
                let mut out = Vec::new();
                format(&[start, &bytes].concat(), &mut out);
                let ends = out.iter().filter(|byte| **byte == b'\n').count();
                assert!(ends <= 1, "{out:?}");
                assert!(out.len() <= start.len() + bytes.len() + 4, "{out:?}");
            }
        }
    }
}
