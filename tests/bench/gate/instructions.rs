//! Counts the instructions and allocations of the scenarios in `tests/bench/modules`, by callgrind.

use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use crate::Figures;

/// Why instructions cannot be counted here; `None` if they can.
pub fn skip_reason() -> Option<&'static str> {
    let has_valgrind = Command::new("valgrind").arg("--version").output().is_ok_and(|output| output.status.success());
    if cfg!(not(target_arch = "x86_64")) {
        Some("the limits are of x86-64")
    } else if has_valgrind {
        None
    } else {
        Some("no valgrind(1)")
    }
}

/// Counts every scenario of the program `modules`, two at a time. Each runs twice, with different repetition
/// counts, so that the difference excludes the start of the program.
pub fn count(modules: &Path) -> Result<Figures, String> {
    // Without arguments, the program prints the name and the repetition count of each scenario.
    let (list, _) = run(Command::new(modules))?;
    let scenarios = Mutex::new(list.lines().rev().filter_map(parse_scenario).collect::<Vec<_>>());
    let next = || scenarios.lock().ok()?.pop();

    let count_remaining = || -> Result<Figures, String> {
        let mut figures = Figures::new();
        while let Some((name, times)) = next() {
            let [instructions_once, allocations_once] = count_run(modules, &name, times)?;
            let [instructions_twice, allocations_twice] = count_run(modules, &name, 2 * times)?;
            let per_repetition = |once: u64, twice: u64| twice.saturating_sub(once) as f64 / f64::from(times);
            let instructions = per_repetition(instructions_once, instructions_twice);
            let allocations = per_repetition(allocations_once, allocations_twice);
            figures.insert(format!("instructions/{name}"), instructions.round());
            figures.insert(format!("allocations/{name}"), (allocations * 100.0).round() / 100.0);
        }
        Ok(figures)
    };

    std::thread::scope(|scope| {
        let both = [scope.spawn(count_remaining), scope.spawn(count_remaining)];
        let mut figures = Figures::new();
        for half in both {
            figures.extend(half.join().map_err(|_| "unable to count instructions: a thread panicked".to_owned())??);
        }
        Ok(figures)
    })
}

/// Parses a line with the name of a scenario and its repetition count.
fn parse_scenario(line: &str) -> Option<(String, u32)> {
    let (name, times) = line.split_once(' ')?;
    Some((name.to_owned(), times.parse().ok()?))
}

/// The instructions and allocations of one run.
fn count_run(modules: &Path, name: &str, times: u32) -> Result<[u64; 2], String> {
    let mut command = Command::new("valgrind");
    command.args(["--tool=callgrind", "--callgrind-out-file=/dev/null"]).arg(modules).args([name, &times.to_string()]);
    let (out, errors) = run(command)?;
    let collected = errors.lines().find_map(|line| line.split("Collected : ").nth(1)?.trim().parse().ok());
    let allocations = out.trim().parse().ok();
    let (Some(instructions), Some(allocations)) = (collected, allocations) else {
        let last_line = errors.lines().last().unwrap_or_default();
        return Err(format!("unable to count {name}: callgrind printed no total; {last_line}"));
    };
    Ok([instructions, allocations])
}

/// Runs a command, and returns its standard output and standard error.
fn run(mut command: Command) -> Result<(String, String), String> {
    let output = command.output().map_err(|error| format!("unable to run {:?}: {error}", command.get_program()))?;
    let [out, errors] = [output.stdout, output.stderr].map(String::from_utf8_lossy_owned);
    if output.status.success() {
        return Ok((out, errors));
    }
    Err(format!("unable to run {command:?}: {}; it said {errors}", output.status))
}
