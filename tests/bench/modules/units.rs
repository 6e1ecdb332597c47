//! Measures the unit table, the state machine and its snapshot.

use std::hint::black_box;
use std::time::Duration;

use clusteros_init::units::unit::{
    Action, Event, ExitReason, Goal, Machine, Notice, Options, Pid, Role, Signal, Table, Time, Unit, UnitId,
    parse_table,
};

use crate::Step;

/// Parses a table with `count` units, each with a handful of keys.
pub fn table(count: usize) -> Step {
    let unit = |at: usize| {
        let needs = at.checked_sub(1).map(|before| format!("needs = [\"service{before}\"]\n")).unwrap_or_default();
        format!(
            "[unit.service{at}]\nexec = [\"/usr/bin/service\", \"--number\", \"{at}\"]\n{needs}ready = \"notify\"\nrestart = \"always\"\nbackoff = \"100ms..30s\"\nenv = {{ PLACE = \"/srv/{at}\" }}\nuser = \"www\"\nlog = {{ size = \"4M\", keep = 3 }}\n\n"
        )
    };
    let files = vec![("units.toml".to_owned(), (0..count).map(unit).collect::<String>())];
    Box::new(move || {
        let table = parse_table(black_box(&files)).expect("a good table");
        assert_eq!(black_box(table).units.len(), count);
    })
}

/// A state machine with all units up.
struct Node {
    machine: Machine,
    now: Time,
    /// The last pid that was assigned.
    pids: i32,
    /// The pid of each unit's main process.
    mains: Vec<i32>,
    /// The index of the unit that was used last.
    at: usize,
}

impl Node {
    fn new(count: usize) -> Node {
        let unit = |at: usize| {
            let mut unit = Unit::new(&format!("service{at}"), vec!["/usr/bin/service".to_owned()]);
            unit.backoff.first = Duration::from_millis(100);
            unit
        };
        let table = Table { units: (0..count).map(unit).collect() };
        let options = Options { seed: 1, budget: Some(Duration::from_secs(9)), goal: Goal::Exit };
        let now = Time::from_nanos(1_000_000_000);
        let machine = Machine::new(table, Vec::new(), options, now);
        let mut node = Node { machine, now, pids: 1, mains: vec![0; count], at: 0 };
        node.handle(Event::Tick);
        assert!(node.mains.iter().all(|pid| *pid != 0), "{:?}", node.mains);
        assert!(node.machine.is_settled());
        node
    }

    /// Selects the next unit. Units are not visited in table order.
    fn next_unit(&mut self) -> usize {
        self.at = (self.at + 7) % self.mains.len();
        self.at
    }

    /// Passes an event to the machine and performs its actions: each requested process starts and runs.
    /// Returns the next deadline.
    fn handle(&mut self, event: Event) -> Option<Time> {
        self.machine.handle(self.now, event);
        let mut spawned = Vec::new();
        while let Some(action) = self.machine.next(self.now) {
            match action {
                Action::Spawn { unit, role: role @ Role::Main } => {
                    self.pids += 1;
                    self.mains[unit.index()] = self.pids;
                    spawned.push(Pid(self.pids));
                    self.machine.handle(self.now, Event::Spawned { unit, role, outcome: Ok(Pid(self.pids)) });
                }
                Action::FindLeftovers { unit, .. } => {
                    self.machine.handle(self.now, Event::LeftoversFound { unit, left: false, new_main: None });
                }
                _ => {}
            }
        }
        let mut deadline = black_box(self.machine.deadline());
        for pid in spawned {
            deadline = self.handle(Event::Execed { pid });
        }
        deadline
    }

    /// The next unit sends a status message.
    fn send_status(&mut self) {
        let at = self.next_unit();
        let notices = vec![Notice::Status("so many requests a second".to_owned())];
        let unit = UnitId(u16::try_from(at).expect("few"));
        self.now += Duration::from_millis(1);
        self.handle(Event::Notify { unit, pid: Pid(self.mains[at]), kin: false, notices });
    }

    /// The next unit is killed, waits for its backoff, and is restarted.
    fn restart(&mut self) {
        let at = self.next_unit();
        let old = self.mains[at];
        // After an hour of uptime the backoff is reset to its initial value.
        self.now += Duration::from_secs(3600);
        let how = ExitReason::Signal { signal: Signal(libc::SIGKILL), core: false };
        // Each round kills the unit, and advances the clock to the next deadline. The loop ends when no timer is left.
        while let Some(deadline) = self.handle(Event::Exited { pid: Pid(self.mains[at]), how }) {
            self.now = deadline;
            if self.handle(Event::Tick).is_none() {
                break;
            }
        }
        assert_ne!(self.mains[at], old);
        assert!(self.machine.is_settled());
    }
}

/// Processes a status message, with `count` units.
pub fn turn(count: usize) -> Step {
    let mut node = Node::new(count);
    Box::new(move || node.send_status())
}

/// Kills and restarts a unit, with `count` units.
pub fn restart(count: usize) -> Step {
    let mut node = Node::new(count);
    Box::new(move || node.restart())
}

/// Processes a status message and saves the change, with `count` units.
pub fn snapshot(count: usize) -> Step {
    let mut node = Node::new(count);
    let mut text = String::new();
    node.machine.write(&mut text);
    node.machine.snapshot_saved();
    Box::new(move || {
        node.send_status();
        text.clear();
        node.machine.write_delta(&mut text);
        node.machine.snapshot_saved();
        assert!(!black_box(&text).is_empty());
    })
}
