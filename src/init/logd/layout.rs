//! Decides how the lines of each source are shown, and on which stream.

use crate::syslog;
use units::logs::line::{self, Line};
use units::logs::output::{self, INIT, Output};
use units::unit::JOBD;

pub const OWN_NAME: &str = "logd";

/// A stream of the container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stream {
    #[default]
    Stdout,
    Stderr,
}

/// The sources of lines by their index, and how they are shown.
#[derive(Debug)]
pub struct Layout {
    /// The name of each source, and whether its lines are shown as they are. The last source is logd.
    sources: Vec<(String, bool)>,
    /// Whether the source `syslog` is a unit, and not `/dev/log`.
    has_syslog_unit: bool,
    width: usize,
    output: Output,
}

impl Layout {
    /// `sources` has the name of each pipe, and whether its unit has `prefix = false`. The output of such a unit is
    /// read by a program. So if there is one, and no `output` is given, the lines of PID 1, logd, jobd and `/dev/log`
    /// go to standard error.
    pub fn new(mut sources: Vec<(String, bool)>, has_syslog_unit: bool, output: Option<Output>) -> Layout {
        let default = if sources.iter().any(|(_, is_bare)| *is_bare) { Output::Stderr } else { Output::Stdout };
        sources.push((OWN_NAME.to_owned(), false));
        // `syslog` is left out, so that the width depends on the unit table alone.
        let width = sources.iter().filter(|(name, _)| name != syslog::NAME).map(|(name, _)| name.len()).max();
        Layout { sources, has_syslog_unit, width: width.unwrap_or(0), output: output.unwrap_or(default) }
    }

    /// The index of logd's own lines.
    pub fn own(&self) -> usize {
        self.sources.len().saturating_sub(1)
    }

    pub fn name(&self, source: usize) -> &str {
        self.sources.get(source).map_or(OWN_NAME, |(name, _)| name)
    }

    pub fn is_bare(&self, source: usize) -> bool {
        self.sources.get(source).is_some_and(|(_, is_bare)| *is_bare)
    }

    /// Whether one of our programs writes the lines of `source`.
    fn is_own(&self, source: usize) -> bool {
        [INIT, OWN_NAME, JOBD].contains(&self.name(source)) && !self.is_bare(source)
    }

    pub fn stream(&self, source: usize) -> Stream {
        let is_dev_log = self.name(source) == syslog::NAME && !self.has_syslog_unit;
        if self.output == Output::Stderr && (self.is_own(source) || is_dev_log) {
            Stream::Stderr
        } else {
            Stream::Stdout
        }
    }

    /// Appends the text for a line of `source`, which was read at the time `stamp`.
    pub fn format(&self, source: usize, stamp: &str, line: Line<'_>, out: &mut Vec<u8>) {
        match self.output {
            _ if self.is_bare(source) => line::format_bare(line, out),
            Output::Json => output::format_json(stamp, self.name(source), self.is_own(source), line, out),
            Output::Stdout | Output::Stderr => line::format_for_terminal(self.name(source), self.width, line, out),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Layout, Output, Stream};

    #[test]
    fn own_lines_leave_standard_output_on_request_or_beside_a_unit_without_prefix() {
        let on_stderr = |is_bare, output| {
            let sources = [("init", false), ("web", is_bare), ("db", false), ("jobd", false), ("syslog", false)];
            let layout = Layout::new(sources.map(|(name, is_bare)| (name.to_owned(), is_bare)).into(), false, output);
            let sources = (0..=layout.own()).filter(|source| layout.stream(*source) == Stream::Stderr);
            sources.map(|source| layout.name(source)).collect::<Vec<_>>().join(" ")
        };

        assert_eq!([on_stderr(true, None), on_stderr(false, Some(Output::Stderr))], ["init jobd syslog logd"; 2]);

        let with_unit = Layout::new(vec![("syslog".to_owned(), false)], true, Some(Output::Stderr));
        assert_eq!(with_unit.stream(0), Stream::Stdout);

        for (is_bare, output) in [(false, None), (true, Some(Output::Stdout)), (true, Some(Output::Json))] {
            assert_eq!(on_stderr(is_bare, output), "", "{output:?}");
        }
    }
}
