//! Wraps and colours the lines of the page, and divides the rows of a screen among its sections.

use base::text::printable;
use render::columns::{padded, split_at_column, width};

/// The column at which the text behind a label begins, as in `node-agent status`.
const TEXT_COLUMN: usize = 11;

/// The size of a screen, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// Its width.
    pub columns: usize,
    /// Its height.
    pub rows: usize,
}

impl Size {
    /// The VGA text mode, for a screen that does not report its size.
    pub const VGA: Size = Size { columns: 80, rows: 25 };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Colour {
    Plain,
    Green,
    Yellow,
    Red,
}

/// One row. Its text has no control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    text: String,
    /// The parameters of its SGR escape sequence; empty for none.
    style: &'static str,
}

impl Line {
    pub fn plain(text: &str) -> Line {
        Line { text: printable(text), style: "" }
    }

    /// A coloured bar. On a narrow screen the version is left out, and then the name is cut, but never the `verdict`.
    pub fn title(name: &str, verdict: &str, version: &str, colour: Colour, size: Option<Size>) -> Line {
        let name = printable(name);
        let version = printable(version);
        let text = match size {
            None => format!("{name} {verdict}  {version}").trim_end().to_owned(),
            Some(Size { columns, .. }) => {
                let (name, _) = split_at_column(&name, columns.saturating_sub(width(verdict) + 1));
                let left = format!("{name} {verdict}");
                let version = if width(&left) + 2 + width(&version) <= columns { version.as_str() } else { "" };
                padded(&left, columns.saturating_sub(width(version))) + version
            }
        };

        let style = match colour {
            Colour::Plain => "7",
            Colour::Green => "30;42",
            Colour::Yellow => "30;43",
            Colour::Red => "1;37;41",
        };
        Line { text, style }
    }

    fn coloured(&self) -> String {
        if self.style.is_empty() { self.text.clone() } else { format!("\x1b[{}m{}\x1b[0m", self.style, self.text) }
    }
}

/// A block of rows about one subject.
pub(super) struct Section {
    lines: Vec<Line>,
    columns: usize,
    /// The command that shows what does not fit.
    command: &'static str,
    /// How many rows it gets for each row of another section, if the screen is too small for all.
    pub weight: usize,
}

impl Section {
    pub fn new(size: Option<Size>, command: &'static str) -> Section {
        Section { lines: Vec::new(), columns: size.map_or(usize::MAX, |size| size.columns), command, weight: 1 }
    }

    /// Adds a text behind a label.
    pub fn add(&mut self, label: &str, colour: Colour, text: &str) {
        self.wrap(&(padded(&printable(label), TEXT_COLUMN - 1) + " "), TEXT_COLUMN, colour, text);
    }

    /// Adds an indented entry of a list.
    pub fn add_item(&mut self, colour: Colour, text: &str) {
        self.wrap("  ", 4, colour, text);
    }

    /// Breaks `text` at spaces. A word that is longer than a row is split, because it may be a path to type.
    fn wrap(&mut self, first_prefix: &str, indent: usize, colour: Colour, text: &str) {
        let style = match colour {
            Colour::Plain => "",
            Colour::Green => "1;32",
            Colour::Yellow => "1;33",
            Colour::Red => "1;31",
        };

        let text = printable(text);
        let mut prefix = first_prefix.to_owned();
        let mut rest = text.as_str();
        loop {
            // Any character fits into two columns, so each row takes at least one character.
            let (head, tail) = split_at_column(rest, self.columns.saturating_sub(width(&prefix)).max(2));
            let is_in_word = !tail.is_empty() && !tail.starts_with(' ');
            let end = if is_in_word { head.rfind(' ').unwrap_or(head.len()) } else { head.len() };
            let (row, remainder) = rest.split_at_checked(end).unwrap_or((rest, ""));
            self.lines.push(Line { text: format!("{prefix}{row}").trim_end().to_owned(), style });

            prefix = " ".repeat(indent);
            rest = remainder.trim_start();
            if rest.is_empty() {
                return;
            }
        }
    }

    /// Cuts the section to `rows`. The last row then names the command that shows the rest.
    fn shorten(&mut self, rows: usize) {
        if self.lines.len() > rows {
            let more = format!("  ... {} more lines: {}", self.lines.len() + 1 - rows, self.command);
            self.lines.truncate(rows.saturating_sub(1));
            self.lines.push(Line::plain(&more));
            // With no rows at all, there is no room for that line either.
            self.lines.truncate(rows);
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    lines: Vec<Line>,
    is_complete: bool,
}

impl Page {
    /// Joins the sections. If they do not fit, the empty lines between them go first. Then the sections take rows in
    /// turn, so that a long one does not displace the others.
    pub(super) fn new(title: Line, mut sections: Vec<Section>, footer: Option<Line>, size: Option<Size>) -> Page {
        let Size { columns, rows } = size.unwrap_or(Size { columns: usize::MAX, rows: usize::MAX });
        sections.retain(|section| !section.lines.is_empty());
        let footer_rows = usize::from(footer.is_some());
        let available = rows.saturating_sub(1 + footer_rows);
        let wanted: usize = sections.iter().map(|section| section.lines.len()).sum();
        // An empty line precedes each section and the footer, if there is room for all of these lines.
        let gap_rows = sections.len() + footer_rows;
        let gap = if wanted + gap_rows <= available { Some(Line::plain("")) } else { None };

        // In each round, a section gets as many further rows as its weight says.
        let mut shares = vec![0_usize; sections.len()];
        let mut left = available.min(wanted);
        while left > 0 {
            for (share, section) in shares.iter_mut().zip(&sections) {
                let missing = section.lines.len() - *share;
                let offered = section.weight.min(left);
                let more = missing.min(offered);
                *share += more;
                left -= more;
            }
        }

        let mut lines = vec![title];
        for (mut section, share) in sections.into_iter().zip(shares) {
            section.shorten(share);
            lines.extend(gap.clone());
            lines.extend(section.lines);
        }
        if let Some(footer) = footer {
            lines.extend(gap);
            lines.push(footer);
        }

        lines.truncate(rows);
        for line in &mut lines {
            line.text = split_at_column(&line.text, columns).0.to_owned();
        }
        Page { lines, is_complete: wanted <= available }
    }

    /// Whether nothing was left out.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// The page without colours, for the log.
    pub fn plain(&self) -> String {
        self.lines.iter().map(|line| format!("{}\n", line.text)).collect()
    }

    /// The page with colours, for a terminal that scrolls.
    pub fn coloured(&self) -> String {
        self.lines.iter().map(|line| line.coloured() + "\n").collect()
    }

    /// The bytes that draw the page over the content of a screen. Each row is erased just before it is written, so
    /// nothing flickers. The last row has no line feed, which would scroll a full screen.
    pub fn drawn(&self) -> String {
        let mut bytes = "\x1b[0m\x1b[H".to_owned();
        if let Some((last, others)) = self.lines.split_last() {
            bytes.extend(others.iter().map(|line| format!("\x1b[2K{}\r\n", line.coloured())));
            bytes.push_str(&format!("\x1b[J{}", last.coloured()));
        }
        bytes
    }
}
