//! The figures of the inits, and how each is measured.

use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cpus::Cpus;
use crate::peers::{Paths, Peer};
use crate::rig::{
    Event, Run, context_switches, cpu_time, faults_of_reaped_children, memory, now, threads, wait_until, zombies,
};
use crate::tracer::Tracer;

/// The titles of the tables.
const COMMAND: &str = "one command";
const SERVICES: &str = "services";
pub const GENERAL: &str = "orphans and size";

/// The value of one row in one round.
pub struct Sample {
    pub table: &'static str,
    pub row: String,
    /// `None` if the init did not do its task.
    pub value: Option<f64>,
}

impl Sample {
    pub fn new(table: &'static str, row: impl Into<String>, value: Option<f64>) -> Sample {
        Sample { table, row: row.into(), value }
    }
}

/// A measurement that can be selected on the command line.
pub struct Figure {
    pub name: &'static str,
    pub rounds: usize,
    /// Whether the values are counts or sizes, and not times.
    pub counted: bool,
    /// Whether all inits run at the same time. This is for measurements that mostly wait.
    pub concurrent: bool,
    /// Runs one round. Returns no sample if the figure does not apply to the init.
    pub measure: fn(&Paths, Peer) -> Vec<Sample>,
}

const fn timed(name: &'static str, rounds: usize, measure: fn(&Paths, Peer) -> Vec<Sample>) -> Figure {
    Figure { name, rounds, counted: false, concurrent: false, measure }
}

pub const FIGURES: &[Figure] = &[
    timed("start", 60, start),
    timed("one-cpu", 10, |paths, peer| start_without_spare_cpu(paths, peer, Cpus::One)),
    timed("busy", 30, |paths, peer| start_without_spare_cpu(paths, peer, Cpus::TwoBusy)),
    timed("stop", 15, stop),
    timed("signal", 20, signal),
    timed("table", 40, first_service),
    timed("hundred", 7, |paths, peer| start_and_stop(paths, peer, 100)),
    timed("thousand", 5, |paths, peer| start_and_stop(paths, peer, 1000)),
    timed("orphans", 5, orphans),
    Figure { concurrent: true, ..timed("control", 15, control) },
    Figure { concurrent: true, ..timed("restart", 5, restart) },
    Figure { concurrent: true, ..timed("crash", 5, crash_loop) },
    Figure { concurrent: true, counted: true, ..timed("idle", 1, idle) },
    Figure { counted: true, ..timed("memory", 3, idle_memory) },
    Figure { counted: true, ..timed("calls", 1, calls_per_orphan) },
    Figure { counted: true, ..timed("size", 1, crate::size::size) },
];

/// The time for which an init runs before it is stopped. Without it, the stop would include the rest of the start.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// Starts the init with a single command; `None` if it cannot run one.
fn start_command(paths: &Paths, peer: Peer, task: &str) -> Option<Run> {
    Some(Run::start(&paths.bin, &paths.stamp_file(), &peer.command_args(paths, task)?))
}

/// Starts the init with `count` services, of which the last has the task `last`; `None` if it cannot run services.
fn start_services(paths: &Paths, peer: Peer, count: usize, last: &str) -> Option<Run> {
    Some(Run::start(&paths.bin, &paths.stamp_file(), &peer.supervisor_args(paths, count, last)?))
}

/// The milliseconds between two time stamps.
fn millis(from: u64, to: u64) -> f64 {
    to.saturating_sub(from) as f64 / 1e6
}

/// The milliseconds from the `execve` of the init until `count` services have started.
fn time_to_start(run: &Run, count: usize) -> Option<f64> {
    let started = run.wait(Event::Started, count)?;
    Some(millis(*run.stamps(Event::Called).first()?, *started.get(count - 1)?))
}

/// Sends TERM to the init, and returns the milliseconds until it has exited.
fn time_to_stop(run: &Run, count: usize) -> Option<f64> {
    std::thread::park_timeout(SETTLE_TIME);
    let at = run.signal(Signal::SIGTERM);
    let ended = run.wait_for_exit()?;
    // An init that exits without stopping its services has failed.
    if run.stamps(Event::Terminated).len() < count {
        return None;
    }
    Some(millis(at, ended))
}

/// Measures the time to start a command that exits at once, and the total run time of the init.
fn start(paths: &Paths, peer: Peer) -> Vec<Sample> {
    let mut samples = Vec::new();
    for has_config in [false, true] {
        paths.clear();
        if has_config {
            paths.add_config_without_table();
        }
        let Some(run) = start_command(paths, peer, "once") else { return Vec::new() };
        let start_time = time_to_start(&run, 1);
        let ended = run.wait_for_exit();
        // An init that does not exit after its command counts as failed.
        let started = if ended.is_some() { start_time } else { None };
        if has_config {
            samples.push(Sample::new(COMMAND, "start, with `/etc/cluster-os` but no units, ms", started));
        } else {
            let life = match (started, ended) {
                (Some(_), Some(ended)) => run.stamps(Event::Called).first().map(|called| millis(*called, ended)),
                _ => None,
            };
            samples.push(Sample::new(COMMAND, "whole life with a command that exits at once, ms", life));
            samples.push(Sample::new(COMMAND, "start of the command, ms", started));
        }
    }

    paths.clear();
    if let Some(args) = peer.group_args(paths, "once") {
        let run = Run::start(&paths.bin, &paths.stamp_file(), &args);
        let start_time = time_to_start(&run, 1);
        let started = if run.wait_for_exit().is_some() { start_time } else { None };
        samples.push(Sample::new(COMMAND, "start with `-g`, ms", started));
    }
    samples
}

/// Measures ten starts of a command on `cpus`. On busy CPUs, many starts wait for a tick of the scheduler, so the median
/// needs many samples.
fn start_without_spare_cpu(paths: &Paths, peer: Peer, cpus: Cpus) -> Vec<Sample> {
    let row = match cpus {
        Cpus::One => "start on one CPU, ms",
        Cpus::TwoBusy => "start on two busy CPUs, ms",
    };
    cpus.with(|prefix| {
        let mut samples = Vec::new();
        for _ in 0..10 {
            paths.clear();
            let Some(args) = peer.command_args(paths, "once") else { break };
            let run = Run::start_under(prefix, &paths.bin, &paths.stamp_file(), &args);
            // Polling would preempt the measured processes.
            std::thread::park_timeout(Duration::from_millis(30));
            let time = if run.wait_for_exit().is_some() { time_to_start(&run, 1) } else { None };
            samples.push(Sample::new(COMMAND, row, time));
        }
        samples
    })
}

/// Measures the time from TERM to the exit of an init with a single command.
fn stop(paths: &Paths, peer: Peer) -> Vec<Sample> {
    let Some(run) = start_command(paths, peer, "") else { return Vec::new() };
    let started = run.wait(Event::Started, 1).is_some();
    let time = if started { time_to_stop(&run, 1) } else { None };
    vec![Sample::new(COMMAND, "TERM to exit, ms", time)]
}

/// Measures the time until the first of four services starts.
fn first_service(paths: &Paths, peer: Peer) -> Vec<Sample> {
    let Some(run) = start_services(paths, peer, 4, "") else { return Vec::new() };
    // The time counts only if all four services have started.
    let first = if time_to_start(&run, 4).is_some() { time_to_start(&run, 1) } else { None };
    vec![Sample::new(SERVICES, "start of the first of 4, ms", first)]
}

/// Measures the start and the stop of `count` services.
fn start_and_stop(paths: &Paths, peer: Peer, count: usize) -> Vec<Sample> {
    let Some(run) = start_services(paths, peer, count, "") else { return Vec::new() };
    let up = time_to_start(&run, count);
    let down = if up.is_some() { time_to_stop(&run, count) } else { None };
    vec![
        Sample::new(SERVICES, format!("start of {count}, ms"), up),
        Sample::new(SERVICES, format!("TERM to exit with {count}, ms"), down),
    ]
}

/// Measures the memory of an idle init with a single command, and with 10 and 100 services.
fn idle_memory(paths: &Paths, peer: Peer) -> Vec<Sample> {
    let mut samples = Vec::new();
    // The count 0 stands for the single command.
    for count in [0, 10, 100] {
        paths.clear();
        let args = match peer.waiting_args(paths, count) {
            Some(args) => Some(args),
            None if count == 0 => peer.command_args(paths, ""),
            None => peer.supervisor_args(paths, count, ""),
        };
        let Some(args) = args else { continue };
        let run = Run::start(&paths.bin, &paths.stamp_file(), &args);
        let started = run.wait(Event::Started, count.max(1)).is_some();

        // The init may free start-up memory later. It counts as idle after 300 ms without a context switch.
        let mut before = 0;
        wait_until(|| {
            std::thread::park_timeout(Duration::from_millis(300));
            let switches = context_switches(run.init);
            let is_idle = switches == before;
            before = switches;
            is_idle
        });

        let (table, with) = if count == 0 { (COMMAND, String::new()) } else { (SERVICES, format!(" with {count}")) };
        let pss = run.own_processes().into_iter().map(|pid| memory(pid, "Pss")).sum();
        let rows = [
            ("RSS of PID 1", memory(run.init, "Rss")),
            ("private dirty memory of PID 1", memory(run.init, "Private_Dirty")),
            ("PSS of the init and its helpers", pss),
        ];
        for (name, kib) in rows {
            samples.push(Sample::new(table, format!("{name}{with}, KiB"), started.then_some(kib as f64)));
        }
    }
    samples
}

/// Measures the CPU time of PID 1 for each orphan.
fn orphans(paths: &Paths, peer: Peer) -> Vec<Sample> {
    const COUNT: u32 = 2000;
    let mut samples = Vec::new();
    for (row, task) in [("CPU time per orphan, us", "orphans"), ("CPU time per orphan in a burst, us", "burst")] {
        paths.clear();
        let task = format!("{task} {COUNT}");
        let run = start_command(paths, peer, &task).or_else(|| start_services(paths, peer, 1, &task));
        let Some(run) = run else { continue };
        let started = run.wait(Event::Started, 1).is_some();
        let before = if started { cpu_time(run.init) } else { 0 };
        let done = run.wait(Event::Done, 1).is_some() && wait_until(|| zombies(run.init) == 0);
        let spent = if started && done { cpu_time(run.init).checked_sub(before) } else { None };
        samples.push(Sample::new(GENERAL, row, spent.map(|nanos| nanos as f64 / 1e3 / f64::from(COUNT))));
    }
    samples
}

/// Counts the system calls of PID 1 for each orphan, for orphans one at a time and all at once.
fn calls_per_orphan(paths: &Paths, peer: Peer) -> Vec<Sample> {
    let mut samples = Vec::new();
    let rows =
        [("system calls per orphan", "lone 200", 200), ("system calls per orphan in a burst", "burst 2000", 2000_u32)];
    for (row, task, count) in rows {
        paths.clear();
        let start = || {
            let run = start_command(paths, peer, task).or_else(|| start_services(paths, peer, 1, task))?;
            run.wait(Event::Started, 1)?;
            Some(run)
        };
        // If the kernel reaps the orphans, PID 1 makes no call. But the kernel does not reap the children of a traced
        // process. So a first run without a tracer finds out whether the kernel or PID 1 reaps.
        let Some(run) = start() else { continue };
        // The tracer would see only one of several threads.
        if threads(run.init) != 1 {
            continue;
        }

        let done = run.wait(Event::Done, 1).is_some() && wait_until(|| zombies(run.init) == 0);
        // Each orphan causes at least one page fault, so fewer faults than orphans mean that the kernel reaped. The
        // count need not be zero: PID 1 itself may reap the first orphans, which exit before it has initialised.
        let kernel_reaps = done && faults_of_reaped_children(run.init).is_some_and(|faults| faults < count);

        drop(run);
        paths.clear();
        let calls =
            if kernel_reaps { Some(0) } else { start().and_then(|run| count_calls(&run, task.starts_with("burst"))) };
        samples.push(Sample::new(GENERAL, row, calls.map(|calls| calls as f64 / f64::from(count))));
    }
    samples
}

/// The number of system calls of PID 1 until the service is done and no orphan is left. With `is_burst`, PID 1 is
/// stopped until all orphans have exited.
fn count_calls(run: &Run, is_burst: bool) -> Option<u64> {
    let tracer = Tracer::attach(run.init).ok()?;
    let total = || tracer.calls().values().sum::<u64>();
    let before = total();
    if is_burst && !tracer.stop() {
        return None;
    }
    let done = run.wait(Event::Done, 1).is_some();
    if is_burst {
        tracer.resume(true);
    }

    let mut last = before;
    let quiet = wait_until(|| {
        std::thread::park_timeout(Duration::from_millis(300));
        let calls = total();
        let is_idle = calls == last;
        last = calls;
        is_idle && zombies(run.init) == 0
    });
    if done && quiet { Some(last - before) } else { None }
}

/// The time from a signal to `pid` to the reaction of the service, in nanoseconds: the median of 100.
fn signal_latency(run: &Run, pid: i32) -> Option<f64> {
    let mut spans = Vec::new();
    for _ in 0..100 {
        let before = run.stamps(Event::Signalled).len();
        let at = now();
        kill(Pid::from_raw(pid), Signal::SIGUSR1).ok()?;
        let received = run.wait(Event::Signalled, before + 1)?;
        spans.push(received.last()?.saturating_sub(at));
    }
    spans.sort_unstable();
    Some(spans[spans.len() / 2] as f64)
}

/// How much longer a signal takes through the init than directly to the command, in microseconds.
fn added_latency(run: &Run) -> Option<f64> {
    run.wait(Event::Started, 1)?;
    let forwarded = signal_latency(run, run.init)?;
    let command = *run.services().first()?;
    let direct = signal_latency(run, command)?;
    Some((forwarded - direct) / 1e3)
}

/// Measures the forwarding of signals to a single command.
fn signal(paths: &Paths, peer: Peer) -> Vec<Sample> {
    let Some(run) = start_command(paths, peer, "") else { return Vec::new() };
    vec![Sample::new(COMMAND, "added latency of a forwarded signal, us", added_latency(&run))]
}

/// Measures the time from a call of the init's control program to the signal in the service.
fn control(paths: &Paths, peer: Peer) -> Vec<Sample> {
    const ROW: &str = "control command to HUP in the service, ms";
    let Some(run) = start_services(paths, peer, 1, "") else { return Vec::new() };
    let Some(args) = peer.control(paths, run.init) else { return Vec::new() };
    if run.wait(Event::Started, 1).is_none() {
        return vec![Sample::new(SERVICES, ROW, None)];
    }

    // Most nodes are idle when a request arrives.
    std::thread::park_timeout(Duration::from_secs(1));

    // The control program may fail until the init is ready for it, so it is retried.
    let mut latency = None;
    wait_until(|| {
        let before = run.stamps(Event::Signalled).len();
        let at = now();
        let mut command = Command::new(&args[0]);
        let called = command.args(&args[1..]).stdout(Stdio::null()).stderr(Stdio::null()).status();
        if called.is_ok_and(|status| status.success()) {
            latency = run.wait(Event::Signalled, before + 1).and_then(|stamps| Some(millis(at, *stamps.last()?)));
            return true;
        }
        false
    });
    vec![Sample::new(SERVICES, ROW, latency)]
}

/// Kills a service, and returns the milliseconds until it starts again.
fn restart_time(run: &Run) -> Option<f64> {
    let before = run.stamps(Event::Started).len();
    let service = *run.services().first()?;
    let at = now();
    kill(Pid::from_raw(service), Signal::SIGKILL).ok()?;
    let starts = run.wait(Event::Started, before + 1)?;
    Some(millis(at, *starts.last()?))
}

/// Measures the restart of a killed service. Some inits delay it if the service has only just started.
fn restart(paths: &Paths, peer: Peer) -> Vec<Sample> {
    let Some(run) = start_services(paths, peer, 1, "") else { return Vec::new() };
    let started = run.wait(Event::Started, 1).is_some();
    // Each row of the table, with the milliseconds to wait before the kill.
    let ages = [
        ("restart, killed 30 ms after its start, ms", 30),
        ("restart, killed again 30 ms later, ms", 30),
        ("restart, killed after 2.5 s, ms", 2500),
    ];
    let mut samples = Vec::new();
    for (row, age) in ages {
        std::thread::park_timeout(Duration::from_millis(age));
        let time = restart_time(&run);
        samples.push(Sample::new(SERVICES, row, if started { time } else { None }));
    }
    samples
}

/// Counts the wake-ups of an idle init with 100 services in a minute.
fn idle(paths: &Paths, peer: Peer) -> Vec<Sample> {
    let Some(run) = start_services(paths, peer, 100, "") else { return Vec::new() };
    let started = run.wait(Event::Started, 100).is_some();
    std::thread::park_timeout(Duration::from_secs(2));
    let switches = || run.own_processes().into_iter().map(context_switches).sum::<u64>();
    let before = switches();
    std::thread::park_timeout(Duration::from_secs(60));
    let after = switches();
    // A smaller sum means that a process of the init has exited.
    let wakeups = if started { after.checked_sub(before) } else { None };
    vec![Sample::new(SERVICES, "wake-ups in an idle minute with 100", wakeups.map(|count| count as f64))]
}

/// Measures the CPU time of an init and its helpers while one of eleven services fails at every start.
fn crash_loop(paths: &Paths, peer: Peer) -> Vec<Sample> {
    let Some(run) = start_services(paths, peer, 11, "crash") else { return Vec::new() };
    let started = run.wait(Event::Started, 10).is_some();
    let spent = || run.own_processes().into_iter().map(cpu_time).sum::<u64>();
    let failures = || run.stamps(Event::Failed).len();

    // The first restarts are not measured, since some inits restart without a delay at first.
    std::thread::park_timeout(Duration::from_millis(300));
    let before = spent();
    let failed_before = failures();
    std::thread::park_timeout(Duration::from_secs(10));
    let after = spent();
    let restarts = failures() - failed_before;

    // Without restarts the init has given up on the service.
    let total = if started && restarts > 0 { Some(millis(before, after)) } else { None };
    vec![
        Sample::new(SERVICES, "crash loop: CPU time in 10 s, ms", total),
        Sample::new(SERVICES, "crash loop: CPU time per restart, ms", total.map(|total| total / restarts as f64)),
        Sample::new(SERVICES, "crash loop: restart of another service, ms", restart_time(&run)),
    ]
}
