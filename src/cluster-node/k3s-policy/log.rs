//! Chooses the line of the unit k3s's log that a finding quotes.

/// The length limit of a quoted line.
const MAX_LINE_CHARS: usize = 300;
/// A running k3s logs many harmless errors, so only one among its last lines may be the cause of its exit.
const LAST_LINES: usize = 10;

/// `text`, with the last error since the start of k3s. Without one it quotes the last line, since an agent logs the
/// refusal of its token at the level `info`.
pub fn with_last_error(text: String, log: &[String]) -> String {
    let run = runs(log).next().unwrap_or_default();
    quoting(text, run.iter().rfind(|line| is_fatal(line) || line.contains("level=error")).or(run.last()))
}

/// `text`, with the line by which k3s has explained its last exit. `runs_again`: whether the unit has started since.
pub fn with_cause_of_exit(text: String, log: &[String], runs_again: bool) -> String {
    let run = runs(log).skip(usize::from(runs_again)).find(|run| !run.is_empty()).unwrap_or_default();
    let is_error = |line: &&String| line.contains("level=error") || has_klog_level(line, 'E');
    let last_error = run.iter().rev().take(LAST_LINES).find(is_error);
    quoting(text, run.iter().find(|line| is_fatal(line)).or(last_error))
}

/// The lines of each run of k3s, the latest run first. node-agent logs some lines before it executes k3s.
fn runs(log: &[String]) -> impl Iterator<Item = &[String]> {
    log.rsplit(|line| line.starts_with("node-agent: "))
}

/// Whether `line` is fatal in k3s's format, in that of Kubernetes, or in that of Go's runtime.
fn is_fatal(line: &str) -> bool {
    line.contains("level=fatal")
        || has_klog_level(line, 'F')
        || line.starts_with("panic: ")
        || line.starts_with("fatal error: ")
}

/// A line of Kubernetes begins with the level, the month and the day, as in `E0105 `.
fn has_klog_level(line: &str, level: char) -> bool {
    let date = line.strip_prefix(level).and_then(|rest| rest.split(' ').next());
    date.is_some_and(|date| date.len() == 4 && date.bytes().all(|byte| byte.is_ascii_digit()))
}

fn quoting(text: String, line: Option<&String>) -> String {
    match line {
        Some(line) => format!("{text}; its log says: {}", line.chars().take(MAX_LINE_CHARS).collect::<String>()),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::with_cause_of_exit;

    const START: &str = "node-agent: info: K3S: started";

    fn quoted(log: &[&str], runs_again: bool) -> String {
        let log = Vec::from_iter(log.iter().map(ToString::to_string));
        with_cause_of_exit(String::new(), &log, runs_again).replace("; its log says: ", "")
    }

    #[test]
    fn the_fatal_line_is_quoted_and_not_what_follows_it() {
        for fatal in ["level=fatal msg=no", "F0105 08:00:00 no", "panic: no"] {
            assert_eq!(quoted(&["level=fatal old", START, fatal, "Failed", "level=error closed"], false), fatal);
        }
    }

    #[test]
    fn the_run_that_has_ended_is_quoted() {
        let log = [START, "level=fatal no", START, START, "level=error not yet"];
        assert_eq!(quoted(&log, true), "level=fatal no");
        assert_eq!(quoted(&log[..3], true), "level=fatal no");
        assert_eq!(quoted(&log, false), "level=error not yet");
    }

    #[test]
    fn an_error_long_before_the_exit_is_not_its_cause() {
        let mut log = vec!["E0105 08:00:00 no"];
        assert_eq!(quoted(&log, false), "E0105 08:00:00 no");
        log.extend(["level=info fine"; 10]);
        assert_eq!(quoted(&log, false), "");
    }
}
