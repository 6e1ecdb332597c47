//! Stores the figures of the scenes by cluster size and name, and formats their table. They are kept in a file, since
//! large clusters may be simulated one scene at a time.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;

/// The value for each cluster size and name.
#[derive(Debug, Default)]
pub struct Figures(BTreeMap<(usize, String), f64>);

/// The rows of the table: the title, the name of the stored figure, and its number of decimals.
const ROWS: &[(&str, &str, usize)] = &[
    ("one node joins: all know it, s", "join", 2),
    ("all join within a second: all know all, s", "gather", 2),
    ("one leaves: all know it, s", "leave", 2),
    ("one is killed: all know it, s", "kill", 1),
    ("its host is gone, too: all know it, s", "silence", 1),
    ("a partition of an hour heals: all know all, s", "heal", 1),
    ("idle: datagrams per node and second", "datagrams", 0),
    ("idle: UDP bytes per node and second", "bytes", 0),
    ("idle: TCP bytes per node and second", "stream bytes", 0),
    ("5 % loss: false failures", "wrong, 5 % lost", 0),
    ("20 % loss: false failures", "wrong, 20 % lost", 0),
    ("20 % loss: the longest of them, s", "longest, 20 % lost", 1),
    ("20 % loss: a failed node returns, all know it, s", "doubt longest, 20 % lost", 1),
];

impl Figures {
    /// Reads a file; empty if it is missing.
    pub fn read(path: &Path) -> Figures {
        let text = fs::read_to_string(path).unwrap_or_default();
        Figures(text.lines().map(|line| parse_line(line).unwrap_or_else(|| panic!("{line}"))).collect())
    }

    pub fn set(&mut self, nodes: usize, name: &str, value: f64) {
        self.0.insert((nodes, name.to_owned()), value);
    }

    /// All sizes with any figure.
    pub fn sizes(&self) -> Vec<usize> {
        let mut sizes: Vec<_> = self.0.keys().map(|(nodes, _)| *nodes).collect();
        sizes.dedup();
        sizes
    }

    /// The contents of the file.
    pub fn text(&self) -> String {
        self.0.iter().fold(String::new(), |mut text, ((nodes, name), value)| {
            writeln!(text, "{nodes}\t{name}\t{value:.3}").expect("a string");
            text
        })
    }

    /// The table in Markdown. A scene that was not simulated has an empty cell.
    pub fn table(&self) -> String {
        let sizes = self.sizes();
        let header: Vec<_> = sizes.iter().map(usize::to_string).collect();
        let mut text = format!("| nodes | {} |\n|{}\n", header.join(" | "), "---|".repeat(sizes.len() + 1));
        for &(title, name, decimals) in ROWS {
            let cell = |nodes: &usize| {
                let value = self.0.get(&(*nodes, name.to_owned()));
                value.map(|value| format!("{value:.decimals$}")).unwrap_or_default()
            };
            let cells: Vec<_> = sizes.iter().map(cell).collect();
            writeln!(text, "| {title} | {} |", cells.join(" | ")).expect("a string");
        }
        text
    }
}

/// Parses a line of the file: the size, the name and the value.
fn parse_line(line: &str) -> Option<((usize, String), f64)> {
    let mut fields = line.split('\t');
    let nodes = fields.next()?;
    let name = fields.next()?;
    let value = fields.next()?;
    Some(((nodes.parse().ok()?, name.to_owned()), value.parse().ok()?))
}
