//! Detects the terminal on standard output: its size, and whether to use colours.

use std::io::{self, IsTerminal};

use sys::terminal;

/// The width in columns if the output is not a terminal.
const DEFAULT_COLUMNS: usize = 80;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Terminal {
    pub width: usize,
    /// The height in lines; unlimited if the output is not a terminal.
    pub height: usize,
    pub colours: bool,
    pub is_tty: bool,
}

impl Terminal {
    /// Inspects standard output. If it is not a terminal, it has 80 columns and no colours. A terminal has no colours
    /// if `NO_COLOR` is set, or if `TERM` is missing or `dumb`.
    pub fn detect() -> Terminal {
        let out = io::stdout();
        let is_tty = out.is_terminal();
        let set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_none_or(|value| value.is_empty() || value == "dumb");
        let size = if is_tty { terminal::size(&out) } else { None };
        let (width, height) = size.unwrap_or((DEFAULT_COLUMNS, usize::MAX));
        Terminal { width, height, colours: is_tty && !dumb && !set("NO_COLOR"), is_tty }
    }
}
