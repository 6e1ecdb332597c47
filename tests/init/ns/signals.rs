//! Sends every signal to a real PID 1 in every mode, and compares the effect with `tests/data/golden/signals.txt`.
//!
//! The processes that receive forwarded signals block all of them. So each signal stays pending, and the test can read
//! it in `ShdPnd` of `/proc/PID/status`.
//!
//! Tags: host, guest

use kit::need;
use kit::{Node, Plan, SOON, wait_until};

/// A process that blocks every signal that can be blocked.
const RECEIVER: &str = "\"env\", \"--block-signal\", \"sleep\", \"1000\"";
const SLEEPER: &str = "[unit.sleeper]\nexec = [\"sleep\", \"1000\"]\n";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    Command,
    Pause,
    Container,
    Appliance,
}

/// The line of a signal in the golden table.
struct Row {
    number: i32,
    name: String,
    /// The meaning in each mode, in the order of [`Mode`].
    meanings: [String; 4],
}

/// The rows of the golden table, and the notes below them.
fn golden() -> (Vec<Row>, Vec<String>) {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/golden/signals.txt");
    let text = std::fs::read_to_string(path).expect("the golden table");
    let mut rows = Vec::new();
    let mut notes = Vec::new();
    for line in text.lines() {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        if let [number, name, command, pause, container, appliance] = fields[..]
            && let Ok(number) = number.parse()
        {
            let meanings = [command, pause, container, appliance].map(str::to_owned);
            rows.push(Row { number, name: name.to_owned(), meanings });
        } else if let Some((number, note)) = line.split_once(": ")
            && number.parse::<usize>().is_ok()
        {
            notes.push(note.to_owned());
        }
    }
    assert_eq!(rows.len(), 64);
    (rows, notes)
}

/// A node, and the processes that receive forwarded signals.
struct Fixture {
    node: Node,
    receivers: Vec<i32>,
}

impl Fixture {
    /// Starts a node in this mode with as many receivers as it can have.
    #[track_caller]
    fn new(mode: Mode) -> Fixture {
        // The unit asks for every signal that can be forwarded, except HUP: a forwarded HUP would no longer reload the
        // table. libc reserves 32 and 33.
        let forward: Vec<String> = (2..=31)
            .chain(34..=64)
            .filter(|number| !clusteros_init::base::signal::NEVER_FORWARDED.contains(number))
            .map(|number| {
                format!("{:?}", clusteros_init::base::signal::name(clusteros_init::units::unit::Signal(number)))
            })
            .collect();
        let table = format!("[unit.ear]\nexec = [{RECEIVER}]\nforward = [{}]\n", forward.join(", "));
        let plan = Plan::new("signals");
        // `wanted` is the number of receivers: the command, the unit `ear`, or both.
        let (plan, wanted) = match mode {
            Mode::Command => (plan.started_as("env --block-signal {}").arguments(&["-v", "-v", "sleep", "1000"]), 1),
            Mode::Pause => (plan.arguments(&["-v", "-P"]), 0),
            Mode::Container => {
                (plan.started_as("env --block-signal {}").table(&table).arguments(&["-v", "--", "sleep", "1000"]), 2)
            }
            Mode::Appliance => (plan.table(&table).arguments(&["--mode", "appliance"]), 1),
        };
        let node = plan.start();
        // PID 1 has blocked all signals, and sleeps.
        wait_until("it reads signals", SOON, || {
            node.fact("SigBlk").starts_with('f') && node.fact("State").starts_with('S')
        });
        if matches!(mode, Mode::Container | Mode::Appliance) {
            node.wait_state("ear", "up");
        }
        let mut receivers = Vec::new();
        wait_until("all of them listen", SOON, || {
            receivers = kit::children(node.pid);
            receivers.retain(|pid| kit::fact(*pid, "Name") == "sleep");
            receivers.len() == wanted
        });
        Fixture { node, receivers }
    }

    /// Starts a node that the next signal may shut down.
    #[track_caller]
    fn for_shutdown(mode: Mode) -> Fixture {
        match mode {
            Mode::Command | Mode::Pause => Fixture::new(mode),
            Mode::Container | Mode::Appliance => {
                let mode = if mode == Mode::Container { "container" } else { "appliance" };
                let node = Plan::new("signals").table(SLEEPER).arguments(&["--mode", mode]).start();
                node.wait_state("sleeper", "up");
                Fixture { node, receivers: Vec::new() }
            }
        }
    }

    /// The number of receivers in which `signal` is pending.
    fn count_pending(&self, signal: i32) -> usize {
        let signal_bit: u64 = 1 << (signal - 1);
        let pending_mask = |pid: i32| u64::from_str_radix(&kit::fact(pid, "ShdPnd"), 16).unwrap_or(0);
        self.receivers.iter().filter(|pid| pending_mask(**pid) & signal_bit != 0).count()
    }

    /// Waits until `text` is in the node's output, after the first `from` bytes.
    #[track_caller]
    fn wait_for_output(&self, from: usize, text: &str) {
        wait_until(&format!("{text:?} in {}", self.node.read("out")), SOON, || {
            self.node.read("out").get(from..).unwrap_or_default().contains(text)
        });
    }
}

/// Tags: host, command, guest
#[test]
fn without_a_table_every_signal_does_what_the_golden_table_says() {
    need!(kit::no_namespaces());
    check_modes([Mode::Command, Mode::Pause]);
}

#[test]
fn with_a_table_every_signal_does_what_the_golden_table_says() {
    need!(kit::no_namespaces());
    check_modes([Mode::Container, Mode::Appliance]);
}

/// Sends each signal to a node in each of these modes, and checks the effect that the golden table names.
fn check_modes(modes: [Mode; 2]) {
    let (rows, notes) = golden();
    let mut tried = 0;
    for mode in modes {
        let column = mode as usize;
        let mut fixture = Fixture::new(mode);
        for row in &rows {
            tried += 1;
            let signal = row.number;
            let meaning = row.meanings[column].as_str();
            let what = format!("{signal} {} in mode {mode:?} is {meaning}", row.name);
            // A meaning is a word, optionally followed by a goal or the number of a note in parentheses.
            let (word, inside) = meaning.split_once('(').unwrap_or((meaning, ""));
            let inside = inside.trim_end_matches(')');
            let note = inside.parse::<usize>().ok().map(|number| notes[number - 1].as_str());
            let output_len = fixture.node.read("out").len();
            match word {
                // From outside the namespace KILL kills any process and STOP stops it. PID 1 has no influence on that.
                "kernel" => continue,
                "Shutdown" => {
                    let mut separate = Fixture::for_shutdown(mode);
                    separate.node.signal(signal);
                    let status = match inside {
                        "Exit" => 0,
                        // In a pid namespace, reboot(2) kills PID 1 by SIGHUP for a reboot, and by SIGINT otherwise.
                        "Reboot" => 128 + libc::SIGHUP,
                        _ => 128 + libc::SIGINT,
                    };
                    assert_eq!(separate.node.end(), status, "{what}\n{}", separate.node.read("out"));
                    continue;
                }
                // libc lets no program block signals 32 and 33, and they kill a receiver unless it has inherited
                // SIG_IGN. So each is sent to a separate node, whose log is checked. No unit can list them in
                // `forward`.
                "Forward" if [32, 33].contains(&signal) && mode != Mode::Appliance => {
                    let separate = Fixture::new(mode);
                    separate.node.signal(signal);
                    separate.wait_for_output(0, &format!("passing signal {signal} on to pid "));
                    continue;
                }
                _ => fixture.node.signal(signal),
            }

            match word {
                "Forward" if [32, 33].contains(&signal) => {}
                "Forward" => {
                    // A stop signal removes a pending CONT, and CONT removes pending stop signals. So each signal is
                    // checked before the next one is sent.
                    wait_until(&what, SOON, || fixture.count_pending(signal) == fixture.receivers.len());
                }
                "fault" | "Child" => {}
                "Ignore" => {
                    let name = if row.name == "-" { format!("signal {signal}") } else { row.name.clone() };
                    let reason = note.unwrap_or_default();
                    fixture.wait_for_output(output_len, &format!("{name} from pid 0 user 0 is ignored: {reason}"));
                }
                "NotYet" => fixture.wait_for_output(output_len, &format!("unable to {}", note.unwrap_or_default())),
                "Status" => fixture.wait_for_output(output_len, "units up"),
                "Request" => fixture.wait_for_output(output_len, "unable to take a request from pid 0 user 0"),
                // For any other meaning PID 1 must log a line and keep running.
                _ => fixture.wait_for_output(output_len, "\n"),
            }
            assert_eq!(fixture.node.over(), None, "{what}\n{}", fixture.node.read("out"));
        }

        // No other signal may have been forwarded.
        for row in rows.iter().filter(|row| row.meanings[column] != "Forward") {
            assert_eq!(fixture.count_pending(row.number), 0, "{} was passed on in mode {mode:?}", row.name);
        }
    }
    eprintln!("signals: {tried} of a signal and a mode, each as in tests/data/golden/signals.txt");
}
