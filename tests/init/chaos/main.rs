//! Disturbs a node of 200 units for a while, with everything at once: SIGKILL, SIGSTOP and SIGCONT, valid and broken
//! unit tables, requests, re-execs of PID 1, a lack of descriptors and processes, orphans, and kills of logd. In the
//! end every unit must be up, without a zombie or an unknown process. Every numbered line must be in the log exactly
//! once, and PID 1 must have as many descriptors as before.
//!
//! `CHAOS` sets the duration in seconds (30), and `CHAOS_SEED` the random numbers; both are printed.
//!
//! With `CHAOS_CLOCK` the wall clock also jumps by up to ten years in either direction. There is no namespace for that
//! clock, so this needs the machine of `tests/init/chaos/machine.sh`.

use kit::need;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use clusteros_init::sys::signal::{queue, send};
use clusteros_init::units::control::request::{SIGNAL, number};
use clusteros_init::units::unit::{Operation, Request, UnitId};

use kit::random_source::RandomSource;
use kit::{EVENTUALLY, Node, Plan, wait_until, within};

/// The time between two disturbances.
const DISTURBANCE_INTERVAL: Duration = Duration::from_millis(12);

/// The unit table. If `random` is given, the table gets random changes.
fn table(random: Option<&mut RandomSource>) -> String {
    let timing = "backoff = \"10ms..200ms\"\nstop-timeout = \"10s\"\n";
    let mut units: Vec<String> = Vec::new();
    for at in 0..150 {
        let needs = if at >= 20 && at % 3 == 0 { format!("needs = [\"w{}\"]\n", at - 20) } else { String::new() };
        units.push(format!("[unit.w{at}]\nexec = [\"sleep\", \"1000\"]\n{needs}{timing}"));
    }
    for at in 0..10 {
        units.push(format!("[unit.b{at}]\nexec = [\"sleep\", \"1000\"]\nbinds = [\"w{at}\"]\n{timing}"));
    }
    for at in 0..20 {
        // Each process of the unit counts from 1.
        let talk = "i=0; while :; do i=$((i+1)); echo $$ $i; sleep 0.4; done";
        units.push(format!("[unit.talk{at}]\nexec = [\"sh\", \"-c\", \"{talk}\"]\n{timing}"));
    }
    for at in 0..5 {
        let parent = "while :; do (true &); sleep 0.3; done";
        units.push(format!("[unit.parent{at}]\nexec = [\"sh\", \"-c\", \"{parent}\"]\n{timing}"));
    }
    for at in 0..5 {
        let exec = kit::notify_service::exec();
        units.push(format!(
            "[unit.speaker{at}]\nexec = {exec}\nready = \"notify\"\nenv = {{ SPEAK = \"READY=1\" }}\n{timing}"
        ));
    }
    for at in 0..10 {
        units.push(format!("[unit.once{at}]\ntype = \"oneshot\"\nexec = [\"true\"]\n{timing}"));
    }
    assert_eq!(units.len(), 200);

    let Some(random) = random else { return units.concat() };
    // 15 % of the changed tables are invalid.
    if random.chance(15) {
        return units.concat() + "[unit.w7]\nexek = \"twice, and wrong\"\n";
    }
    for unit in &mut units {
        match random.below(30) {
            0 => *unit = unit.replace("\"sleep\", \"1000\"", "\"sleep\", \"2000\""),
            1 => *unit = unit.replace("stop-timeout = \"10s\"", "stop-timeout = \"2s\""),
            2 => unit.push_str("description = \"another one\"\n"),
            3 => unit.push_str("enabled = false\n"),
            _ => {}
        }
    }
    for _ in 0..random.below(6) {
        units.push(format!("[unit.x{}]\nexec = [\"sleep\", \"1000\"]\n{timing}", random.below(1_000_000)));
    }
    units.concat()
}

/// The parts of the status document that this test uses.
struct Status {
    generation: u64,
    units: Vec<UnitStatus>,
}

struct UnitStatus {
    name: String,
    state: String,
    /// 0 if the unit has no process.
    pid: i32,
}

/// Reads the status document.
fn read_status(node: &Node) -> Status {
    let text = node.read("run/cluster-os/status.json");
    // The value of `key` in a piece of JSON, without quotes.
    let value_of = |text: &str, key: &str| {
        let rest = text.split(&format!("\"{key}\":")).nth(1).unwrap_or_default();
        rest.trim_start_matches('"').split([',', '}', '"', '\n']).next().unwrap_or_default().to_owned()
    };
    let lines = text.lines().filter(|line| line.trim_start_matches(',').starts_with("{\"name\":\""));
    let units = lines.map(|line| UnitStatus {
        name: value_of(line, "name"),
        state: value_of(line, "state"),
        pid: value_of(line, "pid").parse().unwrap_or(0),
    });
    Status { generation: value_of(&text, "generation").parse().unwrap_or(0), units: units.collect() }
}

/// A cgroup that contains the node and limits its number of processes; `None` if it cannot be created.
struct PidsCgroup(Option<PathBuf>);

impl PidsCgroup {
    /// Moves the node into a new cgroup.
    fn new(node: &Node) -> PidsCgroup {
        let root = Path::new("/sys/fs/cgroup");
        // Version 1 has a separate tree for this controller. In version 2 the root enables it.
        let base = if root.join("pids").exists() { root.join("pids") } else { root.to_owned() };
        drop(fs::write(base.join("cgroup.subtree_control"), "+pids"));
        let directory = base.join(format!("clusteros-chaos-{}", node.pid));
        let made = fs::create_dir(&directory).is_ok()
            && directory.join("pids.max").exists()
            && fs::write(directory.join("cgroup.procs"), node.pid.to_string()).is_ok();
        if !made {
            drop(fs::remove_dir(&directory));
            eprintln!("chaos: no pids cgroup can be made here: what too few processes do is not shown");
        }
        PidsCgroup(made.then_some(directory))
    }

    /// Allows `spare` more processes than now, or any number. Returns whether the limit was set.
    fn limit(&self, spare: Option<u64>) -> bool {
        let Some(directory) = &self.0 else { return false };
        let current = fs::read_to_string(directory.join("pids.current")).unwrap_or_default();
        let current: u64 = current.trim().parse().unwrap_or(0);
        let limit = spare.map_or("max".to_owned(), |spare| (current + spare).to_string());
        fs::write(directory.join("pids.max"), limit).is_ok()
    }
}

impl Drop for PidsCgroup {
    fn drop(&mut self) {
        if let Some(directory) = &self.0 {
            // A cleanup, not a check: after a failure the cgroup may never become empty.
            within(Duration::from_secs(5), || fs::remove_dir(directory).is_ok());
        }
    }
}

/// The number of open descriptors of PID 1.
fn descriptors(node: &Node) -> usize {
    fs::read_dir(format!("/proc/{}/fd", node.pid)).map_or(0, Iterator::count)
}

/// The open files of PID 1, each with its number of descriptors, for the error message.
fn open_files(node: &Node) -> String {
    let mut kinds: BTreeMap<String, usize> = BTreeMap::new();
    for entry in fs::read_dir(format!("/proc/{}/fd", node.pid)).into_iter().flatten().flatten() {
        let target = fs::read_link(entry.path()).unwrap_or_default().display().to_string();
        *kinds.entry(target).or_default() += 1;
    }
    let mut found = kinds.into_iter().map(|(kind, count)| format!("{count} {kind}")).collect::<Vec<_>>();
    found.sort();
    found.join(", ")
}

/// The minimum number of open descriptors of PID 1 over one second. While a table is being read, PID 1 has two more:
/// the exec pipe of the reader process, and the result file.
fn min_descriptors(node: &Node) -> usize {
    let mut least = usize::MAX;
    within(Duration::from_secs(1), || {
        least = least.min(descriptors(node));
        false
    });
    least
}

/// Whether the last four reloads have given the same count.
fn is_stable(counts: &[usize]) -> bool {
    counts.last_chunk::<4>().is_some_and(|last| last.iter().all(|count| *count == last[0]))
}

/// The number of descriptors of PID 1 with the initial table. Reloads that table until the number is stable, because
/// the pipes of removed units are closed only at a later reload.
#[track_caller]
fn stable_descriptors(node: &Node) -> usize {
    let mut counts = Vec::new();
    while !is_stable(&counts) {
        assert!(counts.len() < 30, "descriptors: {counts:?}: {}", open_files(node));
        let generation = read_status(node).generation;
        reload(node, &table(None));
        wait_until("the table is read again", EVENTUALLY, || read_status(node).generation > generation);
        wait_healthy(node);
        counts.push(min_descriptors(node));
    }
    counts[counts.len() - 1]
}

/// Limits PID 1 to `spare` more open files than now; `None` sets the usual limit of 1024.
#[track_caller]
fn limit_descriptors(node: &Node, spare: Option<usize>) {
    let limit = spare.map_or("1024".to_owned(), |spare| (descriptors(node) + spare).to_string());
    let done = Command::new("prlimit").args(["--pid", &node.pid.to_string(), &format!("--nofile={limit}:")]).status();
    assert!(done.is_ok_and(|status| status.success()), "prlimit");
}

/// Replaces the unit table, and requests a reload.
fn reload(node: &Node, text: &str) {
    let new = node.dir.join("units.new");
    fs::write(&new, text).expect("a table");
    fs::rename(new, node.dir.join("units.toml")).expect("renamed");
    let _ = send(node.pid, libc::SIGHUP);
}

/// Queues a request for a unit.
fn queue_request(node: &Node, status: &Status, unit: usize, wish: Operation) {
    let request = Request { unit: UnitId(u16::try_from(unit).unwrap_or(u16::MAX)), wish };
    let _ = queue(node.pid, SIGNAL, number(request, status.generation));
}

/// Sets the wall clock to a random time within ten years of 2027.
#[track_caller]
fn jump_clock(random: &mut RandomSource) {
    const TEN_YEARS: u64 = 315_360_000;
    let then = 1_800_000_000 - TEN_YEARS + random.below(2 * TEN_YEARS);
    let done = Command::new("date").args(["-u", "-s", &format!("@{then}")]).output();
    assert!(done.is_ok_and(|done| done.status.success()), "date -s @{then}");
}

/// Causes one random disturbance, and returns its name.
fn disturb(
    node: &Node,
    random: &mut RandomSource,
    pids_cgroup: &PidsCgroup,
    stopped: &mut BTreeSet<i32>,
) -> &'static str {
    let children = kit::children(node.pid);
    let victim = if children.is_empty() { 0 } else { children[random.below(children.len() as u64) as usize] };
    let is_logd = |pid: &i32| kit::fact(*pid, "Name") == "logd";
    // With `CHAOS_CLOCK` one disturbance in seven is a jump of the clock.
    let choices = if std::env::var_os("CHAOS_CLOCK").is_some() { 233 } else { 200 };
    // The width of each range is the weight of its disturbance.
    match random.below(choices) {
        0..80 if victim > 1 && !is_logd(&victim) => {
            let _ = send(victim, libc::SIGKILL);
            "killed"
        }
        80..86 => {
            if let Some(pid) = children.into_iter().find(is_logd) {
                let _ = send(pid, libc::SIGKILL);
            }
            "logd killed"
        }
        86..110 if victim > 1 && !is_logd(&victim) => {
            let _ = send(victim, libc::SIGSTOP);
            stopped.insert(victim);
            "stopped"
        }
        110..135 => {
            if let Some(pid) = stopped.pop_first() {
                let _ = send(pid, libc::SIGCONT);
            }
            "continued"
        }
        135..141 => {
            reload(node, &table(Some(random)));
            "tables"
        }
        141..170 => {
            let status = read_status(node);
            let wish = random.pick(&[
                Operation::Start,
                Operation::Stop,
                Operation::Restart,
                Operation::Start,
                Operation::Reload,
            ]);
            if !status.units.is_empty() {
                queue_request(node, &status, random.below(status.units.len() as u64) as usize, wish);
            }
            "requests"
        }
        170..176 => {
            let _ = send(node.pid, libc::SIGUSR2);
            "re-execs"
        }
        176..180 => {
            limit_descriptors(node, Some(random.below(3) as usize));
            "descriptor squeezes"
        }
        180..184 => {
            limit_descriptors(node, None);
            "descriptor reliefs"
        }
        184..188 if pids_cgroup.limit(Some(random.below(3))) => "process squeezes",
        188..193 if pids_cgroup.limit(None) => "process reliefs",
        193..197 => {
            let _ = queue(node.pid, libc::SIGUSR1, 1);
            "status asked"
        }
        200.. => {
            jump_clock(random);
            "clock jumps"
        }
        _ => {
            let _ = send(node.pid, libc::SIGWINCH);
            "signals"
        }
    }
}

/// Counts the numbered lines in the logs, and checks that the numbers of each process begin with 1 and have no gap.
fn check_numbered_lines(node: &Node) -> usize {
    let mut count = 0;
    for at in 0..20 {
        let mut last: BTreeMap<String, u64> = BTreeMap::new();
        let read_log = |suffix: &str| node.read(&format!("log/cluster-os/talk{at}.log{suffix}"));
        let text = [".3", ".2", ".1", ""].map(read_log).concat();
        // Skips the shell's own messages about failed forks and exited children.
        for line in text.lines().filter(|line| !line.contains(" sh: ") && !line.ends_with("Z Terminated")) {
            let fields: Vec<&str> = line.split(' ').collect();
            let [_, pid, number] = fields[..] else { panic!("talk{at}: a torn line: {line:?}") };
            let number: u64 = number.parse().unwrap_or_else(|_| panic!("talk{at}: a torn line: {line:?}"));
            let before = last.insert(pid.to_owned(), number).unwrap_or(0);
            assert_eq!(number, before + 1, "talk{at}, pid {pid}: after line {before}");
            count += 1;
        }
        assert_ne!(last.len(), 0, "talk{at} has logged no numbered line");
    }
    count
}

/// Checks that every unit is up or done, and that PID 1 has no other child.
fn check_healthy(node: &Node) -> Result<(), String> {
    let status = read_status(node);
    for UnitStatus { name, state, .. } in &status.units {
        if state != "up" && state != "done" {
            return Err(format!("{name} is {state}: {}", node.unit(name)));
        }
    }
    let known: BTreeSet<i32> = status.units.iter().map(|unit| unit.pid).collect();
    for child in kit::children(node.pid) {
        let inner = kit::inner_pid(child).unwrap_or(0);
        if !known.contains(&inner) {
            return Err(format!(
                "no unit has pid {inner}, {}, {}",
                kit::fact(child, "Name"),
                kit::fact(child, "State")
            ));
        }
    }
    // The 200 units of the table, and logd.
    if status.units.len() == 201 { Ok(()) } else { Err(format!("{} units", status.units.len())) }
}

/// Waits until [`check_healthy`] succeeds.
#[track_caller]
fn wait_healthy(node: &Node) {
    let mut health = Ok(());
    within(EVENTUALLY, || {
        health = check_healthy(node);
        health.is_ok()
    });
    if let Err(wrong) = health {
        panic!("not healthy within {EVENTUALLY:?}: {wrong}\n{}", tail(node));
    }
}

/// The last lines of the node's log.
fn tail(node: &Node) -> String {
    let text = node.read("log/cluster-os/init.log");
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(60)..].join("\n")
}

#[test]
fn nothing_is_lost_in_chaos() {
    need!(kit::no_namespaces());
    let number_from_env = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seconds = number_from_env("CHAOS").unwrap_or(30);
    let seed = number_from_env("CHAOS_SEED")
        .unwrap_or_else(|| std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
    eprintln!("chaos: CHAOS={seconds} CHAOS_SEED={seed}");
    let mut random = RandomSource::new(seed);

    let mut node = Plan::new("chaos").table(&table(None)).arguments(kit::LONG_BUDGET).start();
    wait_healthy(&node);
    let pids_cgroup = PidsCgroup::new(&node);
    let resident = |node: &Node| node.fact("VmRSS");

    // Warms up, so that buffers that grow only once have reached their final size.
    reload(&node, &table(Some(&mut random)));
    within(Duration::from_secs(2), || false);
    let descriptors_before = stable_descriptors(&node);
    let resident_before = resident(&node);

    let end = Instant::now() + Duration::from_secs(seconds);
    let mut counts = BTreeMap::new();
    let mut stopped = BTreeSet::new();
    while Instant::now() < end {
        *counts.entry(disturb(&node, &mut random, &pids_cgroup, &mut stopped)).or_insert(0) += 1;
        let over = within(DISTURBANCE_INTERVAL, || node.over().is_some());
        assert!(!over, "PID 1 ended with {:?} after {counts:?}\n{}", node.over(), tail(&node));
    }

    // Ends all disturbances, and waits until the node has recovered.
    limit_descriptors(&node, None);
    pids_cgroup.limit(None);
    for pid in kit::children(node.pid) {
        let _ = send(pid, libc::SIGCONT);
    }
    reload(&node, &table(None));
    wait_until("the first table runs again", EVENTUALLY, || read_status(&node).units.len() == 201);
    let mut health = Ok(());
    let mut last = Instant::now();
    within(EVENTUALLY, || {
        // Units that a request has stopped are started again, until they run.
        if last.elapsed() > Duration::from_secs(1) {
            last = Instant::now();
            let status = read_status(&node);
            for (at, unit) in status.units.iter().enumerate() {
                if unit.state == "off" {
                    queue_request(&node, &status, at, Operation::Start);
                }
            }
        }
        health = check_healthy(&node);
        health.is_ok()
    });
    if let Err(wrong) = health {
        panic!("not healthy after {counts:?}: {wrong}\n{}", tail(&node));
    }

    let call = fs::read_to_string(format!("/proc/{}/cmdline", node.pid)).unwrap_or_default();
    let has_crashed = call.contains("--rescue") || node.read("log/cluster-os/init.log").contains("unable to go on:");
    assert!(!has_crashed, "PID 1 broke:\n{}", tail(&node));

    let descriptors_after = stable_descriptors(&node);
    let resident_after = resident(&node);
    eprintln!("chaos: {counts:?}");
    eprintln!(
        "chaos: descriptors {descriptors_before} before, {descriptors_after} after; \
         RSS {resident_before} before, {resident_after} after"
    );
    assert!(
        descriptors_after == descriptors_before,
        "descriptors: {descriptors_before} before, {descriptors_after} after: {}",
        open_files(&node)
    );
    // New orphans appear all the time, so the test waits for a moment without a zombie.
    wait_until("no zombie is left", EVENTUALLY, || kit::zombies(node.pid) == 0);

    node.signal(libc::SIGTERM);
    let mut status = None;
    wait_until("the node ends", EVENTUALLY, || {
        status = node.over();
        status.is_some()
    });
    assert_eq!(status, Some(0), "{}", tail(&node));
    eprintln!("chaos: {} numbered lines, each once", check_numbered_lines(&node));
}

kit::notify_service_entry!();
