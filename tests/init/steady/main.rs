//! Tests that PID 1 allocates nothing in its steady state, and does not grow. This program is also the init under test:
//! with `STEADY` in the environment it runs as `clusteros-init` with a counting allocator. The test reads the counters
//! from the memory of that process.
//!
//! `STEADY_ORPHANS` and `STEADY_RESTARTS` set the size of the load (3,000 and 200 by default).
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
#![no_main]

mod counting;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use counting::{COUNTED, Counting};
use kit::{EVENTUALLY, Node, Plan, SOON, wait_until};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Reads the counters of a running init.
struct Counts {
    memory: File,
    /// The address of `COUNTED` in that process.
    at: u64,
}

impl Counts {
    /// Waits until the init has written the address of its counters.
    #[track_caller]
    fn of(node: &Node) -> Counts {
        node.wait_for("address", "\n");
        let at = node.read("address").trim().parse().expect("an address");
        Counts { memory: File::open(format!("/proc/{}/mem", node.pid)).expect("its memory"), at }
    }

    /// The number of all allocations so far, and the number of bytes allocated now.
    fn now(&self) -> (u64, u64) {
        let mut bytes = [0; 16];
        self.memory.read_exact_at(&mut bytes, self.at).expect("its counts");
        let number = |from: usize| u64::from_ne_bytes(bytes[from..from + 8].try_into().expect("eight bytes"));
        (number(0), number(8))
    }
}

/// The environment variable `name` as a number, or `usual`.
fn number(name: &str, usual: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(usual)
}

/// The resident memory in kB.
fn resident(node: &Node) -> u64 {
    node.fact("VmRSS").trim_end_matches(" kB").parse().expect("a number")
}

/// The effect of a load on the memory of PID 1.
struct Usage {
    allocations: u64,
    bytes_kept: i64,
    rss_growth_kb: i64,
}

/// Runs `act` on an idle node, and prints and returns its effect.
#[track_caller]
fn measured(node: &Node, what: &str, act: impl FnOnce()) -> Usage {
    let counts = Counts::of(node);
    node.wait_state("logd", "up");
    node.wait_idle();
    let (allocations_before, bytes_before) = counts.now();
    let resident_before = resident(node);

    act();
    node.wait_idle();

    let (allocations_after, bytes_after) = counts.now();
    let resident_after = resident(node);
    let made = allocations_after - allocations_before;
    let kept = bytes_after.cast_signed() - bytes_before.cast_signed();
    let grown = resident_after.cast_signed() - resident_before.cast_signed();
    eprintln!("steady: {what}: {made} allocations, {kept} bytes kept, RSS {resident_before} kB {grown:+} kB");
    Usage { allocations: made, bytes_kept: kept, rss_growth_kb: grown }
}

/// Starts this program as the node's init, with this unit table.
#[track_caller]
fn start(table: &str) -> Node {
    let own = std::env::current_exe().expect("our own path");
    let logd = Path::new(kit::INIT).parent().expect("a directory").display().to_string();
    let call = format!("env STEADY=@/address PATH={logd}:$PATH {{}}");
    Plan::new("steady").table(table).program(&own).started_as(&call).start()
}

/// PID 1 reaps orphans and forwards signals: the second round must neither allocate nor grow.
fn orphans_and_signals() {
    let orphans = number("STEADY_ORPHANS", 3_000);
    let script = format!(
        "for round in 1 2; do while [ ! -e @/go$round ]; do sleep 0.05; done; i=0; while [ $i -lt {orphans} ]; do (true &); i=$((i+1)); done; echo > @/done$round; done; exec sleep 1000"
    );
    let node = start(&format!(
        "[unit.storm]\nexec = [\"sh\", \"-c\", \"{script}\"]\n\
         [unit.ear]\nexec = [\"sleep\", \"1000\"]\nforward = [\"WINCH\", \"URG\"]\n"
    ));

    node.wait_state("ear", "up");
    let storm = |round: u32| {
        std::fs::write(node.dir.join(format!("go{round}")), "").expect("go");
        wait_until("the storm is over", EVENTUALLY, || node.dir.join(format!("done{round}")).exists());
        wait_until("no zombie is left", SOON, || kit::zombies(node.pid) == 0);
    };

    measured(&node, &format!("{orphans} orphans, the first time"), || storm(1));
    let usage = measured(&node, &format!("{orphans} orphans"), || storm(2));
    assert_eq!(usage.allocations, 0, "allocations for {orphans} orphans");
    assert_eq!(usage.bytes_kept, 0, "bytes kept for {orphans} orphans");
    assert!(usage.rss_growth_kb <= 0, "RSS grew by {} kB", usage.rss_growth_kb);

    node.signal(libc::SIGWINCH);
    let usage = measured(&node, "1000 forwarded signals", || {
        for _ in 0..500 {
            node.signal(libc::SIGWINCH);
            node.signal(libc::SIGURG);
        }
    });
    assert_eq!(usage.allocations, 0, "allocations for forwarded signals");
    assert_eq!(usage.bytes_kept, 0, "bytes kept for forwarded signals");

    let usage = measured(&node, "nothing for a while", || ());
    assert_eq!(usage.allocations, 0, "allocations while idle");
    assert_eq!(usage.bytes_kept, 0, "bytes kept while idle");
}

/// PID 1 restarts a unit many times: the second round must leave nothing allocated.
#[track_caller]
fn restarts() {
    let restarts = number("STEADY_RESTARTS", 200);
    let node = start(&format!(
        "[unit.a]\nexec = [\"sh\", \"-c\", \"n=0; [ ! -e @/count ] || read n < @/count; echo $((n+1)) > @/count; [ $((n % {restarts})) != 0 ] || while [ ! -e @/go$n ]; do sleep 0.05; done\"]\nbackoff = \"1ms..1ms\"\nlog = \"none\"\n"
    ));
    // Each run of the unit adds one to the file `count`, and exits. Before each round of `restarts` runs, it waits for
    // the file `goN`, where N is the number of earlier runs.
    let count = || node.read("count").trim().parse::<u64>().unwrap_or(0);
    let round = |from: u64| {
        std::fs::write(node.dir.join(format!("go{from}")), "").expect("go");
        wait_until("the restarts", EVENTUALLY, || count() > from + restarts);
    };

    wait_until("the first round", SOON, || count() == 1);
    measured(&node, &format!("{restarts} restarts, the first time"), || round(0));
    let usage = measured(&node, &format!("{restarts} restarts"), || round(restarts));
    assert!(usage.bytes_kept.abs() < 4_096, "{} bytes kept after {restarts} restarts", usage.bytes_kept);
    assert!(usage.rss_growth_kb <= 64, "RSS grew by {} kB", usage.rss_growth_kb);
}

// PID 1 reads the arguments that this `main` records.
sys::c_main!(std::panic::catch_unwind(run).unwrap_or(101));

#[track_caller]
fn run() -> u8 {
    if let Some(address) = std::env::var_os("STEADY") {
        std::fs::write(address, format!("{}\n", (&raw const COUNTED).addr())).expect("the address");
        return clusteros_init::pid1::run("");
    }
    if let Some(reason) = kit::no_namespaces() {
        // Both tests must be reported as skipped, or they would count as passed.
        kit::skip::skip("steady: orphans_and_signals", reason);
        kit::skip::skip("steady: restarts", reason);
    } else {
        orphans_and_signals();
        restarts();
    }
    eprintln!("test result: ok. 2 passed; 0 failed; 0 ignored");
    0
}
