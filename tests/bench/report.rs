//! The format in which the benchmarks store their samples, and the Markdown tables that are printed from it.

use std::fmt::Write;

use serde::{Deserialize, Serialize};

use crate::noise::is_noisy;
use crate::verdict::{Spread, Verdict, compare};

/// The role of a program in a comparison, in the order of the columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Ours,
    /// Our program with another setting. It is shown in an extra row, not in a column.
    Variant,
    Peer,
    /// A minimal program that shows the lowest possible cost. It is not used to compute a ratio.
    Floor,
}

/// The samples of one program in one row of a table. A file of samples has one series a line, as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Series {
    pub table: String,
    /// The name of the row, with its unit. A lower value is better in every row.
    pub row: String,
    pub program: String,
    pub role: Role,
    /// Whether the values are counts or sizes, which the load of the machine does not affect.
    #[serde(default)]
    pub counted: bool,
    /// The fractions of the CPU time that other processes and the hypervisor took meanwhile, if measured.
    #[serde(default)]
    pub noise: Option<[f64; 2]>,
    /// The number of rounds in which the program did not do the measured task.
    #[serde(default)]
    pub failures: usize,
    pub samples: Vec<f64>,
}

/// The series of one run of a benchmark.
#[derive(Debug, Default)]
pub struct Report(Vec<Series>);

impl Report {
    /// Adds a series, or appends its samples to those of the same program and row.
    pub fn add(&mut self, new: Series) {
        let same = |old: &&mut Series| (&old.table, &old.row, &old.program) == (&new.table, &new.row, &new.program);
        match self.0.iter_mut().find(same) {
            Some(old) => {
                old.samples.extend(new.samples);
                old.failures += new.failures;
                old.noise = new.noise;
            }
            None => self.0.push(new),
        }
    }

    /// The contents of a file of samples.
    pub fn json_lines(&self) -> String {
        self.0.iter().map(|series| serde_json::to_string(series).expect("a series is JSON") + "\n").collect()
    }

    /// All tables, in Markdown.
    pub fn markdown(&self) -> String {
        let titles = distinct(self.0.iter().map(|series| series.table.as_str()));
        titles.into_iter().map(|title| self.table(title)).collect::<Vec<_>>().join("\n")
    }

    /// One table: the median of each program, and the ratio of ours to the best peer.
    fn table(&self, title: &str) -> String {
        let all: Vec<&Series> = self.0.iter().filter(|series| series.table == title).collect();
        let mut by_role = all.clone();
        by_role.retain(|series| series.role != Role::Variant);
        by_role.sort_by_key(|series| series.role);
        let programs = distinct(by_role.iter().map(|series| series.program.as_str()));
        let mut text = format!("| {title} | {} | ours / best | ours is |\n", programs.join(" | "));
        let _ = writeln!(text, "|{}", "---|".repeat(programs.len() + 3));

        for name in distinct(all.iter().map(|series| series.row.as_str())) {
            let row: Vec<&Series> = all.iter().copied().filter(|series| series.row == name).collect();
            let median = |series: &Series| Spread::of(&series.samples).median;
            let peers = row.iter().copied().filter(|series| series.role == Role::Peer && !series.samples.is_empty());
            let best = peers.min_by(|one, other| median(one).total_cmp(&median(other)));
            let ours = row.iter().find(|series| series.role == Role::Ours).copied();

            let series_of = |program: &&str| row.iter().find(|series| series.program == *program).copied();
            let cells: Vec<String> =
                programs.iter().map(|program| series_of(program).map(cell).unwrap_or_default()).collect();
            let _ = writeln!(text, "| {name} | {} | {} |", cells.join(" | "), comparison(ours, best));
            for variant in row.iter().copied().filter(|series| series.role == Role::Variant) {
                let program = &variant.program;
                let blanks = " |".repeat(programs.len());
                let result = comparison(Some(variant), best);
                let _ = writeln!(text, "| the same, {program} | {}{blanks} {result} |", cell(variant));
            }
        }
        text
    }
}

/// The distinct names, in the order of their first occurrence.
fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = Vec::new();
    for name in names {
        if !seen.contains(&name) {
            seen.push(name);
        }
    }
    seen
}

/// The median of a series, and its failures.
fn cell(series: &Series) -> String {
    if series.samples.is_empty() {
        return "fails".to_owned();
    }

    let median = number(Spread::of(&series.samples).median);
    match series.failures {
        0 => median,
        failures => format!("{median} ({failures} failed)"),
    }
}

/// The last two cells of a row: the ratio of the medians, and the verdict.
fn comparison(ours: Option<&Series>, best: Option<&Series>) -> String {
    let (Some(ours), Some(best)) = (ours, best) else { return " | ".to_owned() };
    if ours.samples.is_empty() {
        return " | ".to_owned();
    }

    let own = Spread::of(&ours.samples);
    let theirs = Spread::of(&best.samples);
    let ratio = match own.median / theirs.median {
        ratio if !ratio.is_finite() => String::new(),
        ratio if ratio > 0.0 && ratio < 0.005 => "< 0.01".to_owned(),
        ratio => number(ratio),
    };
    let verdict = match compare(&own, &theirs, ours.noise.is_some_and(is_noisy), ours.counted) {
        Verdict::Better => "better",
        Verdict::Worse => "**worse**",
        Verdict::Level => "level",
        Verdict::Unclear => "unclear",
    };
    format!("{ratio} | {verdict}")
}

/// Formats a value with at most two decimals, and fewer if it is large or whole.
fn number(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 || size.fract() == 0.0 => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}
