//! Checks figures that do not depend on the machine against their limits: the system calls of PID 1 for each event, its
//! idle wake-ups, the instructions and allocations of the modules without I/O, and the sizes of the programs.
//! `tests/bench/gate/run` starts it.
//!
//! The limits are in `tests/bench/gate/limits`. `BLESS=1` lowers them where possible. They are raised by hand, with a
//! reason. `tests/init/steady` checks the allocations of PID 1 for an orphan, a signal and a restart.

mod calls;
mod instructions;
mod limits;
mod tracer;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use limits::{FILE, Limits, Verdict};

/// The measured values, by name.
pub type Figures = BTreeMap<String, f64>;

/// A group of figures: the prefix of their names, the reason to skip them on this host, and the measuring function.
type Group = (&'static str, Option<&'static str>, fn(&Paths) -> Result<Figures, String>);

/// The paths of the built programs.
pub struct Paths {
    /// The directory of the release programs.
    programs: PathBuf,
    /// The program `bench-modules`.
    modules: PathBuf,
}

/// The size of a release program in bytes.
fn size(paths: &Paths, name: &str) -> Result<Figures, String> {
    let path = paths.programs.join(name);
    let metadata = std::fs::metadata(&path).map_err(|error| format!("unable to stat {}: {error}", path.display()))?;
    Ok(Figures::from([(format!("size/{name}"), metadata.len() as f64)]))
}

/// The groups to measure. With `GATE_ONLY_INIT`, as in CI, only the init's programs have a release build, so the
/// figures of the other programs are left out.
fn groups() -> Vec<Group> {
    let mut groups: Vec<Group> =
        vec![("calls/loop/", calls::skip_reason(), |paths| calls::count(&paths.programs, "loop"))];

    // On an older kernel PID 1 always reaps in its loop.
    if clusteros_init::sys::pidfd::supports_kernel_reaping() {
        groups.push(("calls/kernel/", calls::skip_reason(), |paths| calls::count(&paths.programs, "kernel")));
    }
    if std::env::var_os("GATE_ONLY_INIT").is_some() {
        groups.push(("size/clusteros-init", None, |paths| size(paths, "clusteros-init")));
        groups.push(("size/clusteros-wrap", None, |paths| size(paths, "clusteros-wrap")));
        groups.push(("size/logd", None, |paths| size(paths, "logd")));
        groups.push(("size/initctl", None, |paths| size(paths, "initctl")));
    } else {
        groups.push(("size/gossipd", None, |paths| size(paths, "gossipd")));
        groups.push(("size/node-agent", None, |paths| size(paths, "node-agent")));
        groups.push(("instructions/", instructions::skip_reason(), |paths| instructions::count(&paths.modules)));
    }
    groups
}

fn main() -> ExitCode {
    let [Some(programs), Some(modules)] = ["GATE_PROGRAMS", "GATE_MODULES"].map(std::env::var_os) else {
        eprintln!("skipped: bench-gate: it is called by tests/bench/gate/run");
        return ExitCode::SUCCESS;
    };
    match gate(&Paths { programs: programs.into(), modules: modules.into() }) {
        Ok(tally) => {
            line(&tally.to_string());
            if tally.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("gate: error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// The number of figures with each result.
#[derive(Default)]
struct Tally {
    passed: usize,
    failed: usize,
    skipped: usize,
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped)
    }
}

/// Measures all groups, and compares the figures with their limits.
fn gate(paths: &Paths) -> Result<Tally, String> {
    let compiler = std::env::var("GATE_COMPILER").unwrap_or_default();
    let text = std::fs::read_to_string(FILE).map_err(|error| format!("unable to read {FILE}: {error}"))?;
    limits::self_test(&text)?;
    let mut limits = Limits::parse(&text)?;
    let mut tally = Tally::default();
    let mut measured = Figures::new();

    // All groups are measured at the same time. A skipped group gets no thread, and so has no result.
    let results = std::thread::scope(|scope| {
        let mut started = Vec::new();
        for (group, skip_reason, measure) in groups() {
            let thread = if skip_reason.is_none() { Some(scope.spawn(move || measure(paths))) } else { None };
            started.push((group, skip_reason, thread));
        }

        let mut results = Vec::new();
        for (group, skip_reason, thread) in started {
            results.push((group, skip_reason, thread.map(std::thread::ScopedJoinHandle::join)));
        }
        results
    });

    for (group, skip_reason, result) in results {
        let Some(figures) = result else {
            let must_run = std::env::var("NEED").as_deref() == Ok("all");
            let how = if must_run { "not ok: skipped although NEED=all:" } else { "skipped" };
            line(&format!("{how} {group}: {}", skip_reason.unwrap_or_default()));
            if must_run {
                tally.failed += 1;
            } else {
                tally.skipped += 1;
            }
            continue;
        };
        let figures = figures.map_err(|_| format!("unable to measure {group}: its thread panicked; see above"))??;
        for missing in limits.missing(group, &figures) {
            line(&format!(
                "not ok {missing}: it has a limit in {FILE}, and is not measured; remove the line, or measure it again"
            ));
            tally.failed += 1;
        }
        measured.extend(figures);
    }

    let bless = std::env::var_os("BLESS").is_some();
    if bless {
        limits.lower(&measured, &compiler);
        std::fs::write(FILE, limits.text()).map_err(|error| format!("unable to write {FILE}: {error}"))?;
    }

    for (name, value) in &measured {
        if report(&limits, name, *value, &compiler) {
            tally.passed += 1;
        } else {
            tally.failed += 1;
        }
    }
    Ok(tally)
}

/// Prints the result for a figure, and returns whether it passes.
fn report(limits: &Limits, name: &str, value: f64, compiler: &str) -> bool {
    let max = limits.max(name, compiler).unwrap_or_default();
    let baseline = limits.baseline(name);
    match (limits.check(name, value, compiler), baseline) {
        (Verdict::Within, Some((was, _))) => line(&format!("ok {name}: {value}, was {was}")),
        (Verdict::Improved, Some((was, _))) => line(&format!(
            "ok {name}: {value}, was {was}: it got better; keep that: BLESS=1 tests/bench/gate/run lowers the limit"
        )),
        (Verdict::Exceeded, Some((was, source))) => {
            line(&format!("not ok {name}: {value}, was {was}, may be {max:.2}"));
            eprintln!(
                "gate: error: unable to pass {name}: it is {value}, was {was} ({source}) and may be {max:.2}; \
                 find the change that caused it, or raise the limit in {FILE} and give the reason there"
            );
            return false;
        }
        _ => {
            line(&format!("not ok {name}: {value}, and it has no limit"));
            eprintln!(
                "gate: error: unable to check {name}: {FILE} has no line for it; BLESS=1 tests/bench/gate/run adds one"
            );
            return false;
        }
    }
    true
}

/// Prints a line.
fn line(text: &str) {
    use std::io::Write;
    // The caller may have closed the pipe.
    let _ = writeln!(std::io::stdout(), "{text}");
}
