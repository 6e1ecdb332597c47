//! Names and numbers of signals: those of Linux on x86-64 and ARM, and the real-time ones of libc.

use crate::text::number;

/// The first real-time signal. The kernel begins with 32, but libc reserves two.
pub const RTMIN: i32 = 34;

/// The last real-time signal.
pub const RTMAX: i32 = 64;

/// All signals except the real-time ones. If a number has several names, the first one is shown.
pub const SIGNALS: &[(&str, i32)] = &[
    ("HUP", 1),
    ("INT", 2),
    ("QUIT", 3),
    ("ILL", 4),
    ("TRAP", 5),
    ("ABRT", 6),
    ("IOT", 6),
    ("BUS", 7),
    ("FPE", 8),
    ("KILL", 9),
    ("USR1", 10),
    ("SEGV", 11),
    ("USR2", 12),
    ("PIPE", 13),
    ("ALRM", 14),
    ("TERM", 15),
    ("STKFLT", 16),
    ("CHLD", 17),
    ("CLD", 17),
    ("CONT", 18),
    ("STOP", 19),
    ("TSTP", 20),
    ("TTIN", 21),
    ("TTOU", 22),
    ("URG", 23),
    ("XCPU", 24),
    ("XFSZ", 25),
    ("VTALRM", 26),
    ("PROF", 27),
    ("WINCH", 28),
    ("IO", 29),
    ("POLL", 29),
    ("PWR", 30),
    ("SYS", 31),
];

/// Signals that PID 1 never forwards to the units of a table: those that it handles itself (see `control`), those of
/// its own faults, and those that cannot be caught. HUP is forwarded if a unit has it in its `forward`.
pub const NEVER_FORWARDED: &[i32] =
    &[2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 15, 17, 19, 30, 31, RTMIN + 3, RTMIN + 4, RTMIN + 5, RTMIN + 8];

/// Parses the name of a signal: `TERM`, `SIGTERM`, `RTMIN`, `RTMIN+3`, `SIGRTMAX-1`, in upper or lower case. `None` for
/// any other text, also for numbers.
pub fn parse(name: &str) -> Option<Signal> {
    let upper = name.to_ascii_uppercase();
    let bare = upper.trim_prefix("SIG");
    if let Some((_, number)) = SIGNALS.iter().find(|(known, _)| *known == bare) {
        return Some(Signal(*number));
    }
    let number = match bare.strip_prefix("RTMIN") {
        Some(after_min) => RTMIN + offset(after_min, '+')?,
        None => RTMAX - offset(bare.strip_prefix("RTMAX")?, '-')?,
    };
    (RTMIN..=RTMAX).contains(&number).then_some(Signal(number))
}

/// The name of `signal` without `SIG`: `TERM`, `RTMIN+3`, `RTMAX-1`; `signal 99` for a number without a name.
pub fn name(signal: Signal) -> String {
    if let Some((known, _)) = SIGNALS.iter().find(|(_, number)| *number == signal.0) {
        return (*known).to_owned();
    }
    match signal.0 {
        RTMIN => "RTMIN".to_owned(),
        RTMAX => "RTMAX".to_owned(),
        // As in shells: the lower half counts from RTMIN, the upper half from RTMAX.
        number @ RTMIN..=49 => format!("RTMIN+{}", number - RTMIN),
        number @ 50..=RTMAX => format!("RTMAX-{}", RTMAX - number),
        number => format!("signal {number}"),
    }
}

/// The names of all signals except the real-time ones, for suggestions.
pub fn names() -> impl Iterator<Item = &'static str> {
    SIGNALS.iter().map(|(name, _)| *name)
}

/// Parses an offset such as `+3`, with this sign; 0 if there is no text.
fn offset(text: &str, sign: char) -> Option<i32> {
    if text.is_empty() {
        return Some(0);
    }
    let digits = text.strip_prefix(sign)?;
    if digits.len() <= 2 { number(digits) } else { None }
}

/// A signal number of Linux. Real-time signals begin with `SIGRTMIN` = 34, as in libc.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Signal(pub i32);

impl Signal {
    pub const HUP: Signal = Signal(1);
    pub const ABRT: Signal = Signal(6);
    pub const KILL: Signal = Signal(9);
    pub const TERM: Signal = Signal(15);
    pub const CONT: Signal = Signal(18);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_of_this_kernel() {
        assert_eq!(parse("TERM"), Some(Signal(libc::SIGTERM)));
        assert_eq!(parse("SIGPWR"), Some(Signal(libc::SIGPWR)));
        assert_eq!(parse("sigwinch"), Some(Signal(libc::SIGWINCH)));
        assert_eq!(parse("RTMIN"), Some(Signal(libc::SIGRTMIN())));
        assert_eq!(parse("RTMIN+3"), Some(Signal(RTMIN + 3)));
        assert_eq!(parse("SIGRTMAX-1"), Some(Signal(libc::SIGRTMAX() - 1)));

        for bad in
            ["", "SIG", "TREM", "15", "RTMIN+31", "RTMIN-1", "RTMIN+", "RTMAX-31", "RTMIN+ 3", "RTMIN++3", "RTMIN3"]
        {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn every_number_has_a_name_that_reads_back() {
        for number in (1..=31).chain(RTMIN..=RTMAX) {
            assert_eq!(parse(&name(Signal(number))), Some(Signal(number)), "{number}");
        }
        assert_eq!(name(Signal(libc::SIGABRT)), "ABRT");
        assert_eq!(name(Signal(RTMIN + 3)), "RTMIN+3");
        assert_eq!(name(Signal(99)), "signal 99");
        assert_eq!(name(Signal(32)), "signal 32");
    }
}
