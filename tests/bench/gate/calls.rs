//! Counts the system calls of PID 1 per event, by tracing a real PID 1, and its idle wake-ups. Measures both modes of
//! reaping orphans: by the kernel, and by PID 1's event loop.
//!
//! The test triggers each event only after all effects of the previous event have ended. So the figures do not depend
//! on the speed of the machine, except for events that come in bursts.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::Figures;
use crate::tracer::Tracer;
use kit::calls::name;
use kit::{EVENTUALLY, Node, Plan, SOON, children, kill, no_namespaces, wait_until, within, zombies};

/// The number of repetitions of each event.
const REPETITIONS: usize = 8;
/// The number of orphans that exit at the same time.
const BURST_ORPHANS: usize = 500;
/// The time for which an idle PID 1 is observed.
const IDLE_TIME: Duration = Duration::from_secs(5);
/// PID 1 counts as quiet after this many polls without a new call. Polls are 5 ms apart, so that takes 600 ms.
///
/// The time must exceed two delays, or the counts would vary:
/// - PID 1 may postpone a write of the status document by 100 ms.
/// - `initctl` asks PID 1 to write the document again, unless it is older than 500 ms.
const QUIET_POLLS: usize = 120;

/// The number of calls, by system call number.
type Calls = BTreeMap<i64, u64>;

/// Why system calls cannot be counted here; `None` if they can.
pub fn skip_reason() -> Option<&'static str> {
    if cfg!(target_arch = "x86_64") { no_namespaces() } else { Some("the tracer knows x86-64") }
}

/// Measures PID 1 with ten and with a hundred units at the same time, since most of the time is waiting. `reaper` is
/// `kernel` or `loop`.
pub fn count(programs: &Path, reaper: &'static str) -> Result<Figures, String> {
    std::thread::scope(|scope| {
        let threads =
            [10, 100].map(|units| (units, scope.spawn(move || Traced::start(programs, reaper, units).measure())));
        let mut figures = Figures::new();
        for (units, thread) in threads {
            let broke = |_| format!("unable to count calls: PID 1 ({reaper}, {units} units) failed; see above");
            let taken = thread.join().map_err(broke)?;
            figures.extend(taken.into_iter().map(|(what, calls)| (format!("calls/{reaper}/{what}"), calls)));
        }
        Ok(figures)
    })
}

/// Waits until the result of `read` has not changed for [`QUIET_POLLS`] polls, and returns it.
#[track_caller]
fn wait_until_constant<T: Default + PartialEq>(what: &str, timeout: Duration, read: impl Fn() -> T) -> T {
    let mut last = T::default();
    let mut unchanged_polls = 0;
    wait_until(what, timeout, || {
        let value = read();
        unchanged_polls = if value == last { unchanged_polls + 1 } else { 0 };
        last = value;
        unchanged_polls > QUIET_POLLS
    });
    last
}

/// A node whose PID 1 is traced from its first instruction.
struct Traced<'a> {
    node: Node,
    tracer: Tracer,
    programs: &'a Path,
    reaper: &'static str,
    units: usize,
    /// The calls of mmap and munmap per event, summed over the kinds of event so far. They vary with the heap's layout.
    heap_calls: Cell<f64>,
}

/// The script of a unit that creates orphans on request. The request `one` creates an orphan that exits at once. `many`
/// creates [`BURST_ORPHANS`] orphans, which live until the request `end`. The script writes a line after each request.
const ORPHAN_MAKER: &str = "mkfifo @/storm; exec 3<>@/storm; n=0; while read word <&3; do case $word in \
    one) (true &);; \
    many) setsid sh -c 'echo $$ > @/group; i=0; while [ $i -lt BURST ]; do (sleep 1000 &); i=$((i+1)); done';; \
    end) kill -KILL -$(cat @/group);; \
    esac; n=$((n+1)); echo $n. >> @/said; done";

/// A unit that exits 0.1 s after a stop signal. By then PID 1 has finished its work for the request. Without the delay,
/// the count would depend on the speed of the machine.
const SLOW_TO_STOP: &str = "exec 3<>@/still; trap 'sleep 0.1; exit' TERM; read word <&3";

impl<'a> Traced<'a> {
    /// Starts the node, and attaches the tracer before the program starts.
    #[track_caller]
    fn start(programs: &'a Path, reaper: &'static str, units: usize) -> Traced<'a> {
        let storm = ORPHAN_MAKER.replace("BURST", &BURST_ORPHANS.to_string());
        let mut table = format!(
            "[unit.storm]\nexec = [\"sh\", \"-c\", {storm:?}]\n[unit.ear]\nexec = [\"sleep\", \"1000\"]\nforward = [\"WINCH\"]\n"
        );
        for at in 0..units {
            table.push_str(&format!(
                "[unit.u{at}]\nexec = [\"sh\", \"-c\", {SLOW_TO_STOP:?}]\nreload-signal = \"WINCH\"\nbackoff = \"10ms..10ms\"\n"
            ));
        }

        // The shell that becomes PID 1 waits until the tracer is attached.
        let call = format!(
            "env CLUSTEROS_REAP={reaper} sh -c 'mkfifo @/still @/gate && read go < @/gate && exec \"$@\"' sh {{}}"
        );
        let mut node =
            Plan::new("gate").table(&table).program(&programs.join("clusteros-init")).started_as(&call).launch();

        let gate = node.dir.join("gate");
        wait_until("the gate", SOON, || gate.exists() && node.first().is_some());
        let tracer = Tracer::attach(node.first().expect("a process")).expect("to trace it");
        std::fs::write(gate, "go\n").expect("the gate");
        node.wait_for_program();
        Traced { node, tracer, programs, reaper, units, heap_calls: Cell::new(0.0) }
    }

    /// Waits until PID 1 makes no more calls, and returns the calls so far.
    #[track_caller]
    fn wait_until_quiet(&self) -> Calls {
        wait_until_constant("it is quiet", EVENTUALLY, || self.tracer.calls())
    }

    /// The number of calls since `before`, divided by the number of events. Also prints the calls by name. Calls of
    /// mmap and munmap are not included: they are added to `heap_calls`.
    #[track_caller]
    fn calls_per_event(&self, what: &'static str, before: &Calls, events: usize) -> (&'static str, f64) {
        let per_event = |count: u64| (count as f64 / events as f64 * 1000.0).round() / 1000.0;
        let new_calls = |(call, count): (i64, u64)| (call, count - before.get(&call).copied().unwrap_or(0));
        let calls: Vec<(i64, u64)> =
            self.wait_until_quiet().into_iter().map(new_calls).filter(|(_, count)| *count > 0).collect();
        let names = calls.iter().map(|(call, count)| format!("{} {}", name(*call), per_event(*count)));
        eprintln!("gate: {}, {} units: {what}: {}", self.reaper, self.units, names.collect::<Vec<_>>().join(", "));

        let is_for_heap = |call: i64| call == libc::SYS_mmap || call == libc::SYS_munmap;
        let total: u64 = calls.iter().map(|(_, count)| count).sum();
        let for_heap: u64 = calls.iter().filter(|(call, _)| is_for_heap(*call)).map(|(_, count)| count).sum();
        self.heap_calls.set(self.heap_calls.get() + per_event(for_heap));
        (what, per_event(total - for_heap))
    }

    /// The average number of calls for `act`, over several repetitions one after the other.
    #[track_caller]
    fn average_calls(&self, what: &'static str, act: impl Fn(&str)) -> (&'static str, f64) {
        let before = self.wait_until_quiet();
        for time in 0..REPETITIONS {
            act(&format!("u{time}"));
            self.wait_until_quiet();
        }
        self.calls_per_event(what, &before, REPETITIONS)
    }

    /// Measures all events, and shuts the node down.
    fn measure(mut self) -> Vec<(String, f64)> {
        // The three other children are the units `storm` and `ear`, and the log collector.
        let all = self.units + 3;
        wait_until("all units", SOON, || children(self.node.pid).len() == all);
        self.node.wait_state(&format!("u{}", self.units - 1), "up");

        let mut figures =
            vec![self.calls_per_event("start", &Calls::new(), self.units + 2), ("idle-wakeups", self.wakeups())];
        figures.push(self.average_calls("request", |unit| self.initctl("reload", unit)));
        figures.push(self.average_calls("down", |unit| self.initctl("stop", unit)));
        figures.push(self.average_calls("up", |unit| self.initctl("start", unit)));
        figures.push(self.average_calls("restart", |unit| self.restart(unit)));

        // This figure follows the layout of the heap, and so the paths and variables of the host. It has no limit.
        crate::line(&format!("# calls/{}/heap-{}: {}", self.reaper, self.units, self.heap_calls.get().round()));

        let mut figures: Vec<_> =
            figures.into_iter().map(|(what, calls)| (format!("{what}-{}", self.units), calls)).collect();
        // The following figures do not depend on the number of units.
        if self.units == 10 {
            let signal = self.average_calls("signal", |_| kill(self.node.pid, libc::SIGWINCH));
            let orphans = match self.reaper {
                "loop" => [self.average_calls("orphan-lone", |_| self.make_orphans("one")), self.burst()],
                // A traced process is always notified of its orphans' exits, so the tracer must be detached for this
                // figure.
                _ => self.wakeups_per_orphan(),
            };
            figures.extend(orphans.into_iter().chain([signal]).map(|(what, calls)| (what.to_owned(), calls)));
        }

        kill(self.node.pid, libc::SIGTERM);
        self.node.end();
        figures
    }

    /// The number of context switches of PID 1. Each wake-up from a sleep adds one.
    fn switches(&self) -> u64 {
        ["voluntary_ctxt_switches", "nonvoluntary_ctxt_switches"]
            .map(|kind| self.node.fact(kind).parse::<u64>().expect("a number"))
            .iter()
            .sum()
    }

    /// The number of wake-ups of an idle PID 1.
    fn wakeups(&self) -> f64 {
        let before = self.switches();
        // Waits for `IDLE_TIME`, unless PID 1 is clearly not idle.
        within(IDLE_TIME, || self.switches() > before + 1000);
        (self.switches() - before) as f64
    }

    /// Detaches the tracer, and counts the wake-ups of PID 1 per orphan: first for single orphans, then for a burst.
    fn wakeups_per_orphan(&self) -> [(&'static str, f64); 2] {
        self.wait_until_quiet();
        assert!(self.tracer.stop(), "PID 1 is stopped");
        self.tracer.resume(false);
        // Waits until PID 1 no longer wakes up, and returns its number of context switches.
        let at_rest = || wait_until_constant("it is at rest", SOON, || self.switches());

        let before = at_rest();
        (0..REPETITIONS).for_each(|_| self.make_orphans("one"));
        let lone = (at_rest() - before) as f64 / REPETITIONS as f64;

        let others = children(self.node.pid).len();
        self.make_orphans("many");
        wait_until("the orphans", SOON, || children(self.node.pid).len() == others + BURST_ORPHANS);
        let before = at_rest();
        self.make_orphans("end");
        wait_until("none is left", SOON, || children(self.node.pid).len() == others);
        [("orphan-lone-wakeups", lone), ("orphan-burst-wakeups", (at_rest() - before) as f64 / BURST_ORPHANS as f64)]
    }

    /// Sends a request to the unit that leaves orphans, and waits until it is done.
    #[track_caller]
    fn make_orphans(&self, request: &str) {
        let reply_count = || self.node.read("said").lines().count();
        let before = reply_count();
        std::fs::write(self.node.dir.join("storm"), format!("{request}\n")).expect("the storm");
        wait_until("the storm", SOON, || reply_count() > before);
    }

    /// Counts the system calls per orphan when many exit at once. PID 1 is stopped until all of them have exited.
    #[track_caller]
    fn burst(&self) -> (&'static str, f64) {
        let before = children(self.node.pid).len();
        self.make_orphans("many");
        wait_until("the orphans", SOON, || children(self.node.pid).len() == before + BURST_ORPHANS);
        let calls = self.wait_until_quiet();

        assert!(self.tracer.stop(), "PID 1 is stopped");
        self.make_orphans("end");
        let living = || children(self.node.pid).len() - zombies(self.node.pid);
        wait_until("their end", SOON, || living() == before);
        self.tracer.resume(true);
        wait_until("none is left", SOON, || children(self.node.pid).len() == before);
        self.calls_per_event("orphan-burst", &calls, BURST_ORPHANS)
    }

    /// Runs `initctl`, and waits for the result.
    #[track_caller]
    fn initctl(&self, verb: &str, unit: &str) {
        let mut command = Command::new(self.programs.join("initctl"));
        command.args([verb, "--pid", &self.node.pid.to_string(), unit]).stdout(Stdio::null());
        assert!(command.status().expect("initctl").success(), "initctl {verb} {unit}");
        // `initctl` exits when PID 1 has accepted the request, which may be before the unit has reached its state.
        match verb {
            "stop" => self.node.wait_state(unit, "off"),
            _ => self.node.wait_state(unit, "up"),
        }
    }

    /// Kills the main process of a unit, and waits for the next one.
    #[track_caller]
    fn restart(&self, unit: &str) {
        let old = self.node.unit_pid(unit).expect("it runs");
        kill(old, libc::SIGKILL);
        wait_until("another one", SOON, || self.node.unit_pid(unit).is_some_and(|pid| pid != old));
    }
}
