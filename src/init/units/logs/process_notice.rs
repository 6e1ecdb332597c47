//! The notices by which PID 1 tells `logd` whether a unit with `prefix = false` has a main process. While the unit has
//! a main process, `logd` does not end a partial line after a pause, because a program that buffers its output in
//! blocks pauses in the middle of a line. The notices are lines in PID 1's own log pipe, whose other lines have no
//! control characters.

const STARTED: &str = "\x1e\x02";
const EXITED: &str = "\x1e\x03";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessNotice<'a> {
    pub unit: &'a str,
    /// Whether its main process starts, or has exited.
    pub is_running: bool,
}

impl ProcessNotice<'_> {
    /// The line of the notice, with its newline.
    pub fn line(self) -> String {
        format!("{}{}\n", if self.is_running { STARTED } else { EXITED }, self.unit)
    }

    /// Parses a line without its newline; `None` if it is no notice.
    pub fn parse(line: &[u8]) -> Option<ProcessNotice<'_>> {
        let parse_after = |mark: &str, is_running| {
            let unit = str::from_utf8(line.strip_prefix(mark.as_bytes())?).ok()?;
            Some(ProcessNotice { unit, is_running })
        };
        parse_after(STARTED, true).or_else(|| parse_after(EXITED, false))
    }
}
