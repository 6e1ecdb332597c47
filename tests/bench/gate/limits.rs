//! Parses and writes the file of limits, which has a baseline and a tolerance for each figure, and checks new values.

use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The path of the file in the repository.
pub const FILE: &str = "tests/bench/gate/limits";

/// The tolerance for code from a compiler other than the one that the baselines come from.
const OTHER_COMPILER_TOLERANCE_PERCENT: f64 = 25.0;

/// A line of the file.
#[derive(Clone, Debug, PartialEq)]
struct Limit {
    value: f64,
    /// The allowed increase, in percent of the value.
    tolerance: f64,
    /// Where the value comes from.
    source: String,
}

/// The contents of the file, by figure.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Limits {
    /// The comment lines at the beginning.
    head: Vec<String>,
    /// The compiler of the measured code.
    compiler: String,
    limits: BTreeMap<String, Limit>,
}

/// The result for a figure.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// The value is within its limit.
    Within,
    /// The value is so much lower than the baseline that the limit should be lowered.
    Improved,
    /// The value exceeds its limit.
    Exceeded,
    /// The figure has no limit.
    Unknown,
}

impl Limits {
    /// Parses the file. An error names the first invalid line.
    pub fn parse(text: &str) -> Result<Limits, String> {
        let mut read = Limits::default();
        for (number, line) in text.lines().enumerate().map(|(number, line)| (number + 1, line)) {
            let fields: Vec<&str> = line.split_whitespace().collect();
            match fields.as_slice() {
                ["compiler", version] => read.compiler = (*version).to_owned(),
                [] => {}
                [first, ..] if first.starts_with('#') => read.head.push(line.to_owned()),
                [name, value, more, source @ ..] if !source.is_empty() => {
                    let number_of = |field: &str| {
                        field.parse::<f64>().map_err(|_| {
                            format!("unable to read {FILE}:{number}: {field} is not a number; a line is FIGURE VALUE MORE% SOURCE")
                        })
                    };
                    let tolerance = number_of(more.trim_end_matches('%'))?;
                    let limit = Limit { value: number_of(value)?, tolerance, source: source.join(" ") };
                    if read.limits.insert((*name).to_owned(), limit).is_some() {
                        return Err(format!("unable to read {FILE}:{number}: {name} has two limits; remove one"));
                    }
                }
                _ => {
                    return Err(format!(
                        "unable to read {FILE}:{number}: invalid limit; a line is FIGURE VALUE MORE% SOURCE"
                    ));
                }
            }
        }
        Ok(read)
    }

    /// The highest allowed value of `figure` for code from `compiler`; `None` if it has no limit.
    pub fn max(&self, figure: &str, compiler: &str) -> Option<f64> {
        let limit = self.limits.get(figure)?;
        let depends_on_compiler =
            ["instructions/", "allocations/", "size/"].iter().any(|group| figure.starts_with(group));
        let tolerance = if depends_on_compiler && compiler != self.compiler {
            limit.tolerance.max(OTHER_COMPILER_TOLERANCE_PERCENT)
        } else {
            limit.tolerance
        };
        Some(limit.value * (1.0 + tolerance / 100.0))
    }

    /// The baseline of `figure`, and its source.
    pub fn baseline(&self, figure: &str) -> Option<(f64, &str)> {
        self.limits.get(figure).map(|limit| (limit.value, limit.source.as_str()))
    }

    /// Compares `value` with the limit of `figure`.
    pub fn check(&self, figure: &str, value: f64, compiler: &str) -> Verdict {
        let (Some(max), Some(limit)) = (self.max(figure, compiler), self.limits.get(figure)) else {
            return Verdict::Unknown;
        };
        if value > max {
            return Verdict::Exceeded;
        }
        // A decrease counts if it is larger than the allowed increase, and larger than 1 %.
        let slack = limit.value * limit.tolerance.max(1.0) / 100.0;
        if value < limit.value - slack { Verdict::Improved } else { Verdict::Within }
    }

    /// The figures of `group` that have a limit but were not measured.
    pub fn missing<'a>(&'a self, group: &'a str, measured: &'a BTreeMap<String, f64>) -> impl Iterator<Item = &'a str> {
        let is_missing = move |name: &&String| name.starts_with(group) && !measured.contains_key(*name);
        self.limits.keys().filter(is_missing).map(String::as_str)
    }

    /// Lowers the limits of better figures, and adds new figures. No limit is raised, and values of code from
    /// another compiler are not used.
    pub fn lower(&mut self, measured: &BTreeMap<String, f64>, compiler: &str) {
        for (name, value) in measured {
            let better = self.check(name, *value, compiler) == Verdict::Improved;
            let value = *value;
            let depends_on_compiler = !name.starts_with("calls/");
            match self.limits.get_mut(name) {
                Some(limit) if better && (compiler == self.compiler || !depends_on_compiler) => limit.value = value,
                Some(_) => {}
                None => {
                    let limit = Limit { value, tolerance: 3.0, source: "measured when it was new".to_owned() };
                    self.limits.insert(name.clone(), limit);
                }
            }
        }
    }

    /// The text of the file.
    pub fn text(&self) -> String {
        let mut text = self.head.iter().map(|line| format!("{line}\n")).collect::<String>();
        let _ = write!(text, "\ncompiler {}\n", self.compiler);
        let mut group = "";
        for (name, Limit { value, tolerance, source }) in &self.limits {
            let prefix = name.split('/').next().unwrap_or_default();
            if prefix != group {
                group = prefix;
                text.push('\n');
            }
            let _ = writeln!(text, "{name:<40} {value:>10} {:>5}  {source}", format!("{tolerance}%"));
        }
        text
    }
}

/// Tests this module with known values, before each use. Also checks that parsing `text` and writing it again does not
/// change its limits.
pub fn self_test(text: &str) -> Result<(), String> {
    let sample = "# words\n\ncompiler 1\n\nsize/a  100  3%  a source\ncalls/b  0  0%  none\n";
    let limits = Limits::parse(sample)?;
    let verdict = |figure, value, compiler| limits.check(figure, value, compiler);

    let correct = verdict("size/a", 103.0, "1") == Verdict::Within
        && verdict("size/a", 104.0, "1") == Verdict::Exceeded
        && verdict("size/a", 124.0, "2") == Verdict::Within
        && verdict("size/a", 96.0, "1") == Verdict::Improved
        && verdict("calls/b", 0.0, "1") == Verdict::Within
        && verdict("calls/b", 0.01, "2") == Verdict::Exceeded
        && verdict("calls/c", 0.0, "1") == Verdict::Unknown
        && Limits::parse("size/a 1 2%\n").is_err()
        && Limits::parse("size/a x 2% s\n").is_err()
        && Limits::parse("a 1 2% s\na 1 2% s\n").is_err();

    let mut lowered = limits.clone();
    let measured = [("size/a", 90.0), ("calls/b", 3.0)].map(|(name, value)| (name.to_owned(), value));
    lowered.lower(&BTreeMap::from(measured), "1");
    let only_lowers =
        lowered.baseline("size/a") == Some((90.0, "a source")) && lowered.baseline("calls/b") == Some((0.0, "none"));

    let parsed = Limits::parse(text)?;
    let round_trips = Limits::parse(&parsed.text())? == parsed;
    if correct && only_lowers && round_trips { Ok(()) } else { Err("the gate's self-test failed".to_owned()) }
}
