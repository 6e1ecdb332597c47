//! Recognizes files of other programs that are given as a unit table, and says what to do.

/// A file of another program given instead of a unit table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForeignFormat {
    /// The kind of the file.
    pub what: &'static str,
    /// The advice.
    pub next: &'static str,
    /// The offset of the line that shows the kind, in bytes.
    pub byte: usize,
}

const SYSTEMD: &str = "a unit file of systemd";
const RUN_IT: &str = "\"initctl run\" runs this file as it is, and \"initctl check\" prints it as a unit table";

/// The start of a line that no unit table has, the kind of file that it shows, and the advice.
const SIGNATURES: &[(&str, &str, &str)] = &[
    ("[Unit]", SYSTEMD, "\"initctl check\" of this file prints it as a unit table"),
    ("[Service]", SYSTEMD, "\"initctl check\" of this file prints it as a unit table"),
    ("[Timer]", SYSTEMD, "\"initctl check\" of this file prints it as a oneshot with a schedule"),
    ("[Socket]", SYSTEMD, "there are no sockets here: the service opens its own"),
    ("[supervisord]", "a configuration of supervisord", RUN_IT),
    ("[program:", "a configuration of supervisord", RUN_IT),
    ("services:", "a compose file", "write a [unit.NAME] for each service, with its command as exec"),
    ("apiVersion:", "a manifest of Kubernetes", "write a [unit.NAME] for each container, with its command as exec"),
    ("#!", "a script", "write a [unit.NAME], and the path of the script as its exec"),
    ("FROM ", "a Dockerfile", "write a [unit.NAME], with what ENTRYPOINT and CMD say as its exec"),
    ("{", "JSON", "write TOML: [unit.NAME], and below it exec = [\"prog\", \"arg\"]"),
];

/// The kind of the file `text`, if a line shows it. Only called for a text that is not a unit table.
pub(crate) fn detect_format(text: &str) -> Option<ForeignFormat> {
    let mut byte = 0;
    let mut is_at_top = true;
    for line in text.split_inclusive('\n') {
        let trimmed = line.trim_end();
        if trimmed.starts_with("[unit") {
            return None;
        }

        // `#!`, `{` and `FROM ` only count in the first line that is neither empty nor a comment.
        let applies_here = |signature: &str| is_at_top || !matches!(signature, "#!" | "{" | "FROM ");
        // Timers and sockets begin with `[Unit]`, too, so the section of their type decides.
        let is_timer_or_socket = |line: &&str| ["[Timer]", "[Socket]"].contains(&line.trim_end());
        let trimmed =
            if trimmed == "[Unit]" { text.lines().find(is_timer_or_socket).unwrap_or(trimmed) } else { trimmed };
        if let Some((_, what, next)) =
            SIGNATURES.iter().find(|(signature, ..)| applies_here(signature) && trimmed.starts_with(signature))
        {
            return Some(ForeignFormat { what, next, byte });
        }

        is_at_top &= trimmed.is_empty() || (trimmed.starts_with('#') && !trimmed.starts_with("#!"));
        byte += line.len();
    }

    is_procfile(text).then_some(ForeignFormat { what: "a Procfile", next: RUN_IT, byte: 0 })
}

/// Whether each line of `text` is `NAME: COMMAND`.
fn is_procfile(text: &str) -> bool {
    let named = |line: &str| {
        let name = line.split_once(": ").map_or("", |(name, _)| name);
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-')
    };
    let mut lines = text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#')).peekable();
    lines.peek().is_some() && lines.all(named)
}

/// Whether `text` is a unit file of systemd for a service or a timer.
pub fn is_service_or_timer(text: &str) -> bool {
    let has_section = text.lines().any(|line| ["[Service]", "[Timer]"].contains(&line.trim_end()));
    has_section && detect_format(text).is_some_and(|found| found.what == SYSTEMD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_formats_are_detected_with_their_offset() {
        for (text, what, byte) in [
            ("# x\n[Unit]\nDescription=Web\n", Some(SYSTEMD), 4),
            ("[Service]\r\nExecStart=/web\r\n", Some(SYSTEMD), 0),
            ("; x\n[program:web]\ncommand=web\n", Some("a configuration of supervisord"), 4),
            ("version: '3'\nservices:\n  web:\n", Some("a compose file"), 13),
            ("#!/bin/sh\nexec web\n", Some("a script"), 0),
            ("web: exec puma -p 80\n# x\nworker_1: sidekiq\n", Some("a Procfile"), 0),
            ("web: puma\nexec = [\"web\"]\n", None, 0),
            ("[unit.web]\nexec = [\"sh\", \"-c\", \"\"\"\n[Service]\n\"\"\"]\n", None, 0),
            ("\n{\"unit\": {}}\n", Some("JSON"), 1),
            ("[unit.web]\n#!/bin/sh\nenv = {\n}\n", None, 0),
            ("[units.web]\nexec = [\"web\"]\n", None, 0),
            ("", None, 0),
        ] {
            let found = detect_format(text);
            assert_eq!(found.map(|found| (found.what, found.byte)), what.map(|what| (what, byte)), "{text}");
        }
    }
}
