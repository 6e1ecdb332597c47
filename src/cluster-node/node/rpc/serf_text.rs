//! Parses the log lines and join errors of a `serf agent`, which reports no typed problems. No other module reads
//! gossip's sentences.

use gossip::problem::{Cause, JoinFailure, Problem};

/// The problems in a warning or an error of the log.
pub(super) fn problems(line: &str) -> Vec<Problem> {
    if let Some(problem) = problem(line) {
        return vec![problem];
    }
    let Some((_, errors)) = line.split_once("error joining: ") else { return Vec::new() };
    join_failures(errors).into_iter().map(Problem::JoinFailed).collect()
}

fn problem(line: &str) -> Option<Problem> {
    let address_after = |mark: &str| word_after(line, mark)?.parse().ok();
    if let Some(other) = address_after("Node name conflicts with another node at ") {
        Some(Problem::NameConflict(other))
    } else if line.contains("no key here opens it") || line.contains("No installed keys could decrypt the message") {
        Some(Problem::UnknownKey(address_after("from=")))
    } else if line.contains("it is not encrypted") || line.contains("it is encrypted, and there is no key here") {
        Some(Problem::EncryptionMismatch(address_after("from=")))
    } else if let Some(start) = line.strip_suffix(" answers over TCP, but not over UDP") {
        Some(Problem::NoUdp(start.rsplit(' ').next()?.into()))
    } else {
        let (_, failure) = line.split_once("Push/Pull with ")?;
        let (member, dial_error) = failure.split_once(" failed: dial tcp ")?;
        let (address, _) = dial_error.split_once(": ")?;
        Some(Problem::NoTcp(member.into(), address.parse().ok()?))
    }
}

/// The word that follows `mark` in `line`, without punctuation at its end.
fn word_after<'a>(line: &'a str, mark: &str) -> Option<&'a str> {
    let (_, rest) = line.split_once(mark)?;
    let word = rest.split([' ', ',']).next()?;
    Some(word.trim_end_matches('.'))
}

/// The failures in the error of a join, which has the format of Go's `multierror`.
pub(super) fn join_failures(errors: &str) -> Vec<JoinFailure> {
    errors.split("* Failed to ").filter_map(join_failure).collect()
}

fn join_failure(error: &str) -> Option<JoinFailure> {
    let rest = error.strip_prefix("join ").or(error.strip_prefix("resolve "))?;
    let (target, message) = rest.trim().split_once(": ")?;
    let connected = error.starts_with("join ") && !message.starts_with("dial ");

    // Reduces `dial tcp ADDRESS: connect: REASON` to its reason.
    let reason = match message.strip_prefix("dial tcp ").and_then(|rest| rest.split_once(": ")) {
        Some((_address, reason)) => reason,
        None => message,
    };
    let cause = Cause::from(reason.trim_prefix("connect: "));
    Some(JoinFailure { target: target.to_owned(), connected, cause })
}

#[cfg(test)]
mod tests {
    use super::{Cause, JoinFailure, Problem, join_failures, problems};

    #[test]
    fn a_line_of_the_log_becomes_a_problem() {
        let at = |text: &str| text.parse().unwrap();
        let unknown_key = Some(Problem::UnknownKey(Some(at("10.0.0.3:7946"))));

        for (line, problem) in [
            (
                "[WARN] memberlist: Stream refused: no key here opens it from=10.0.0.3:7946 (and 3 more like it since)",
                unknown_key.clone(),
            ),
            (
                "[ERR] memberlist: failed to receive: No installed keys could decrypt the message from=10.0.0.3:7946",
                unknown_key,
            ),
            (
                "[WARN] memberlist: Plain packet refused: it is not encrypted from=10.0.0.3:1",
                Some(Problem::EncryptionMismatch(Some(at("10.0.0.3:1")))),
            ),
            (
                "[WARN] serf: Node name conflicts with another node at 10.0.0.6:7946. Names must be unique!",
                Some(Problem::NameConflict(at("10.0.0.6:7946"))),
            ),
            (
                "[WARN] memberlist: network may be misconfigured: node2 answers over TCP, but not over UDP",
                Some(Problem::NoUdp("node2".into())),
            ),
            (
                "[ERR] memberlist: Push/Pull with node2 failed: dial tcp [2001:db8::2]:7946: i/o timeout",
                Some(Problem::NoTcp("node2".into(), at("[2001:db8::2]:7946"))),
            ),
            ("[ERR] memberlist: Push/Pull with node2 failed: EOF", None),
            ("[WARN] serf: received old event mesh from time 2 (current: 9)", None),
        ] {
            assert_eq!(problems(line), Vec::from_iter(problem), "{line}");
        }
    }

    #[test]
    fn the_error_of_a_join_has_one_failure_for_each_target() {
        let reset = "read tcp 10.0.0.9:40522->10.0.0.3:7946: read: connection reset by peer";
        let errors = format!(
            "4 errors occurred:\n\t* Failed to join 10.0.0.1: EOF\n\t* Failed to join 10.0.0.2: dial tcp \
             10.0.0.2:7946: connect: connection refused\n\t* Failed to join 10.0.0.3:7946: {reset}\n\t* Failed to \
             resolve nowhere: lookup nowhere: no such host\n\n"
        );
        let failures = [
            ("10.0.0.1", true, Cause::Closed),
            ("10.0.0.2", false, Cause::Refused),
            ("10.0.0.3:7946", true, Cause::Other(reset.to_owned())),
            ("nowhere", false, Cause::Other("lookup nowhere: no such host".to_owned())),
        ]
        .map(|(target, connected, cause)| JoinFailure { target: target.to_owned(), connected, cause });

        assert_eq!(join_failures(&errors), failures);

        let line = format!("[WARN] agent: error joining: {}", errors.replace(['\n', '\t'], " "));
        assert_eq!(problems(&line), failures.map(Problem::JoinFailed));

        assert_eq!(join_failures("Authentication required"), []);
    }
}
