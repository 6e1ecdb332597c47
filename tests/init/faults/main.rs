//! Runs every scenario repeatedly, and injects an error into one system call of PID 1 in each run: the n-th call for
//! every n, with each of seven errors.
//!
//! A tracer makes the call of a real PID 1 fail. So no call is left out, whether it comes from `sys`, the standard
//! library, nix or libc, and the released program needs no code for this. The children are not traced: PID 1 handles
//! their failures between clone and exec as errors of the unit.
//!
//! Each run must go as planned and end with the right status, without a zombie or a lost process. Otherwise PID 1 must
//! refuse before it has started anything, with a line that names the cause and a documented exit status.
//!
//! - without `FAULTS`: random runs for `FAULTS_SECONDS` (45), chosen by `FAULTS_SEED`, which is printed
//! - `FAULTS=all`: all runs
//! - `FAULTS=start`: all runs of one scenario
//! - `FAULTS=start:17:EIO`: one run, and the system calls of PID 1
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.

#![cfg(target_arch = "x86_64")]

mod more_scenarios;
mod scenario;
mod tracer;

use kit::need;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nix::errno::Errno;

use kit::cgroup_tree::Tree;
use more_scenarios::MORE_SCENARIOS;
use scenario::{Deviation, Environment, Run, SCENARIOS, Scenario};
use tracer::{Fault, Trace};

const ERRORS: [(&str, Errno); 7] = [
    ("EAGAIN", Errno::EAGAIN),
    ("ENOMEM", Errno::ENOMEM),
    ("EMFILE", Errno::EMFILE),
    ("ENFILE", Errno::ENFILE),
    ("ENOSPC", Errno::ENOSPC),
    ("EINTR", Errno::EINTR),
    ("EIO", Errno::EIO),
];

/// An allowed result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// The run went as planned.
    Done,
    /// The fault was not injected: PID 1 made too few system calls.
    NotReached,
    /// PID 1 reported the cause, and started nothing.
    Refused,
    /// An allocation failed. PID 1 reported that, and from then on only reaped children.
    Rescued,
}

/// Runs `scenario` with `fault`. Returns the trace, and the result or what was wrong.
fn execute(scenario: &Scenario, fault: Option<Fault>) -> (Trace, Result<Outcome, String>) {
    // The shell that becomes PID 1 blocks on the FIFO `gate`, so that the tracer can attach before the exec.
    let gated_entry = scenario.entry.replace("{}", "sh -c 'mkfifo @/gate && read go < @/gate && exec \"$@\"' sh {}");
    let tree = match scenario.environment {
        Environment::Cgroup => Some(Tree::new("faults")),
        Environment::Namespace => None,
    };
    let call = match &tree {
        Some(tree) => tree.entry("--cgroup", kit::cgroup_tree::MOUNTED, &gated_entry),
        None => gated_entry,
    };
    let plan = (scenario.plan)().started_as(&call);
    let program = plan.path().to_owned();
    let node = plan.launch();

    let mut first = 0;
    kit::wait_until("the first process", kit::SOON, || {
        first = node.first().unwrap_or(0);
        first != 0
    });

    let gate = node.dir.join("gate");
    let tracer = std::thread::spawn(move || {
        tracer::trace(first, &program, fault, || {
            // The shell waits for this file, which is written once the tracer is attached.
            std::thread::spawn(move || {
                kit::wait_until("the gate", kit::SOON, || gate.exists());
                std::fs::write(&gate, "go\n").expect("the gate");
            });
        })
    });

    let mut run = Run { node };
    run.node.wait_for_program();
    let result = (scenario.execute)(&mut run);
    let Run { node } = run;
    let mut log = node.read("out");
    log.push_str(&node.read("log/cluster-os/init.log"));
    let started = node.dir.join("events").exists();
    drop(node);
    drop(tree);

    let trace = match tracer.join().expect("the tracer") {
        Ok(trace) => trace,
        Err(errno) => return (Trace::default(), Err(format!("unable to trace: {errno}"))),
    };
    let outcome_or_error = evaluate(scenario, fault, &trace, &result, &log, started);
    let outcome_or_error = outcome_or_error.map_err(|wrong| format!("{wrong}\n{}", indented(&log)));
    (trace, outcome_or_error)
}

/// Decides whether the run had an allowed result. `started` says whether any unit has run.
fn evaluate(
    scenario: &Scenario,
    fault: Option<Fault>,
    trace: &Trace,
    result: &Result<i32, Deviation>,
    log: &str,
    started: bool,
) -> Result<Outcome, String> {
    let no_memory = trace.failed.is_some_and(|call| [libc::SYS_brk, libc::SYS_mmap, libc::SYS_mremap].contains(&call));
    let crashes = log.matches("unable to go on: ").count();
    // PID 1 re-executes itself after a crash. Some scenarios request a re-exec or cause a crash on purpose.
    let expects_reexec = scenario.name == "renewal" || scenario.injected_faults > 0;
    let has_crashed = trace.reexeced && (!expects_reexec || crashes > scenario.injected_faults);

    if has_crashed {
        let is_rescued = no_memory && log.contains("unable to go on");
        return if is_rescued { Ok(Outcome::Rescued) } else { Err("PID 1 broke".to_owned()) };
    }

    match result {
        Ok(status) if scenario.statuses.contains(status) => {
            Ok(if fault.is_some() && trace.failed.is_none() { Outcome::NotReached } else { Outcome::Done })
        }
        // 70 is `EX_SOFTWARE`, and 78 is `EX_CONFIG`.
        Ok(status) | Err(Deviation::Exited(status))
            if !started && [70, 78].contains(status) && log.contains("clusteros-init: error: unable to ") =>
        {
            Ok(Outcome::Refused)
        }
        Ok(status) | Err(Deviation::Exited(status)) => Err(format!("it ended with {status}")),
        Err(Deviation::TimedOut(what)) => Err(format!("not seen: {what}")),
    }
}

/// The first 25 lines of a log, for an error message.
fn indented(text: &str) -> String {
    text.lines().take(25).map(|line| format!("    | {line}\n")).collect()
}

/// All scenarios.
fn scenarios() -> impl Iterator<Item = &'static Scenario> {
    SCENARIOS.iter().chain(MORE_SCENARIOS)
}

/// A scenario with one failing system call.
struct Case {
    scenario: &'static Scenario,
    fault: Fault,
}

impl std::fmt::Display for Case {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let error = ERRORS.iter().find(|(_, errno)| *errno == self.fault.errno).map_or("?", |(name, _)| name);
        write!(f, "FAULTS={}:{}:{error}", self.scenario.name, self.fault.at)
    }
}

/// Runs `cases` until `end`. Returns the errors, and the number of runs of each scenario by result.
fn run_cases(cases: &[Case], end: Option<Instant>) -> (Vec<String>, BTreeMap<(&'static str, Outcome), usize>) {
    let next = AtomicUsize::new(0);
    let wrong = Mutex::new(Vec::new());
    let counts = Mutex::new(BTreeMap::new());
    let work = || {
        while end.is_none_or(|end| Instant::now() < end)
            && let at = next.fetch_add(1, Ordering::Relaxed)
            && let Some(case) = cases.get(at)
        {
            if at > 0 && at.is_multiple_of(1000) {
                eprintln!("faults: {at} lives of {}", cases.len());
            }
            let (trace, outcome_or_error) = catch_unwind(AssertUnwindSafe(|| execute(case.scenario, Some(case.fault))))
                .unwrap_or_else(|_| (Trace::default(), Err("the test itself broke".to_owned())));
            match outcome_or_error {
                Ok(outcome) => {
                    *counts.lock().expect("counts").entry((case.scenario.name, outcome)).or_default() += 1;
                }
                Err(text) => {
                    let call = trace.failed.map_or("no call".to_owned(), kit::calls::name);
                    let text = format!("{case} ({call}): {text}");
                    eprintln!("faults: {text}");
                    wrong.lock().expect("wrong").push(text);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(4);
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    (wrong.into_inner().expect("wrong"), counts.into_inner().expect("counts"))
}

/// Parses a case in the form `SCENARIO:NUMBER:ERROR`.
fn parse_case(asked: &str) -> Option<Case> {
    let fields: Vec<&str> = asked.split(':').collect();
    let [name, at, error] = fields[..] else { return None };
    let scenario = scenarios().find(|scenario| scenario.name == name)?;
    let (_, errno) = ERRORS.into_iter().find(|(known, _)| *known == error)?;
    Some(Case { scenario, fault: Fault { at: at.parse().ok()?, errno } })
}

#[test]
fn whatever_call_fails_nothing_is_lost() {
    need!(kit::no_namespaces());
    let asked = std::env::var("FAULTS").unwrap_or_default();

    if let Some(case) = parse_case(&asked) {
        let (trace, outcome_or_error) = execute(case.scenario, Some(case.fault));
        for (at, call) in (1..).zip(&trace.calls) {
            eprintln!("{at:5} {}{}", kit::calls::name(*call), if at == case.fault.at { "    <-- fails" } else { "" });
        }
        eprintln!("faults: {case}: {outcome_or_error:?}");
        assert!(outcome_or_error.is_ok(), "{}", outcome_or_error.unwrap_err());
        return;
    }

    let mut cases = Vec::new();
    let is_selected = |scenario: &&Scenario| ["", "all", scenario.name].contains(&asked.as_str());

    for scenario in scenarios().filter(is_selected) {
        if scenario.environment == Environment::Cgroup
            && let Some(reason) = kit::cgroup_tree::no_cgroup2()
        {
            kit::skip::skip(scenario.name, &reason);
            continue;
        }

        let (trace, outcome_or_error) = execute(scenario, None);
        assert_eq!(outcome_or_error, Ok(Outcome::Done), "{} without any fault", scenario.name);
        eprintln!("faults: {}: {} calls", scenario.name, trace.calls.len());
        let faults = (1..=trace.calls.len()).flat_map(|at| ERRORS.map(|(_, errno)| Fault { at, errno }));
        cases.extend(faults.map(|fault| Case { scenario, fault }));
    }
    assert!(scenarios().any(|scenario| is_selected(&scenario)), "FAULTS={asked} names no scenario and no case");

    let end = if asked.is_empty() {
        let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let seed = number("FAULTS_SEED").unwrap_or(now.as_secs());
        eprintln!("faults: FAULTS_SEED={seed}, {} cases to draw from", cases.len());
        // Sorts by a hash instead of shuffling. The number of calls varies between runs, so a shuffle would give
        // different orders for the same seed.
        cases.sort_by_cached_key(|case| {
            let mut hasher = DefaultHasher::new();
            (seed, case.to_string()).hash(&mut hasher);
            hasher.finish()
        });
        Some(Instant::now() + Duration::from_secs(number("FAULTS_SECONDS").unwrap_or(45)))
    } else {
        None
    };
    let (wrong, counts) = run_cases(&cases, end);

    for ((name, outcome), count) in &counts {
        eprintln!("faults: {name}: {count} {outcome:?}");
    }
    let runs: usize = counts.values().sum::<usize>() + wrong.len();
    eprintln!("faults: {runs} lives of {}, {} wrong", cases.len(), wrong.len());
    assert!(wrong.is_empty(), "{} of {runs} lives went wrong:\n{}", wrong.len(), wrong.join("\n"));
}

kit::notify_service_entry!();
