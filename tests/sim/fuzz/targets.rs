//! Fuzz targets: functions that take arbitrary bytes, and check properties that must hold for all of them.
//! tests/sim/properties calls them with proptest, which shrinks a failing input. tests/sim/fuzz calls them with
//! libFuzzer, which is coverage-guided.

#[cfg(feature = "mesh")]
#[path = "alerts.rs"]
mod alerts;
#[path = "import.rs"]
mod import;
#[cfg(feature = "mesh")]
#[path = "manifest.rs"]
mod manifest;
#[cfg(feature = "mesh")]
#[path = "membership.rs"]
mod membership;
#[cfg(feature = "gossip")]
#[path = "node.rs"]
mod node;
#[cfg(feature = "machine")]
#[path = "node_yaml.rs"]
mod node_yaml;
#[cfg(feature = "mesh")]
#[path = "records.rs"]
pub mod records;
#[cfg(feature = "gossip")]
#[path = "wire.rs"]
mod wire;

use std::time::Duration;

use clusteros_init::base::text::pattern::{is_pattern, matches_pattern};
use clusteros_init::base::{duration, signal, text};
use clusteros_init::initctl::display::{calendar, excerpt};
use clusteros_init::logd::line::{Item, LineSplitter, MAX_LINE_BYTES};
use clusteros_init::units::control::request;
use clusteros_init::units::logs::line;
use clusteros_init::units::unit::parser::size;
use clusteros_init::units::unit::{
    Event, Goal, Machine, Notice, Options, Snapshot, Table, Time, account, env_file, notify, parser,
};

use kit::random_source::RandomSource;
use kit::unit_sim::lifetime;
use kit::unit_sim::random_events;

/// Processes these bytes, and panics if a property does not hold.
pub type Target = fn(&[u8]);

/// All targets by name.
pub const TARGETS: &[(&str, Target)] = &[
    ("table", table),
    ("events", events),
    ("notify", notices),
    ("request", requests),
    ("snapshot", snapshot),
    ("values", values),
    ("lines", lines),
    ("import", import::files),
    #[cfg(feature = "gossip")]
    ("packets", wire::packets),
    #[cfg(feature = "gossip")]
    ("streams", wire::streams),
    #[cfg(feature = "gossip")]
    ("clients", node::clients),
    #[cfg(feature = "gossip")]
    ("nodes", node::nodes),
    #[cfg(feature = "mesh")]
    ("records", records::records),
    #[cfg(feature = "machine")]
    ("node-yaml", node_yaml::file),
    #[cfg(feature = "mesh")]
    ("manifest", manifest::file),
    #[cfg(feature = "mesh")]
    ("membership", membership::messages),
    #[cfg(feature = "mesh")]
    ("alerts", alerts::messages),
];

/// Parses the unit table; the files are separated by zero bytes. The result must be a valid table, or errors with valid
/// positions.
pub fn table(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let files: Vec<(String, String)> =
        text.split('\0').enumerate().map(|(at, text)| (format!("{at}.toml"), text.to_owned())).collect();
    for (_, text) in &files {
        // Every line of an excerpt must be a line of its file.
        for part in ["a", "b", "web"].iter().filter_map(|name| excerpt::excerpt(text, name)) {
            for line in part.lines().filter(|line| !line.is_empty()) {
                assert!(text.lines().any(|own| own.trim_end() == line.trim_end()), "{part:?}");
            }
        }
    }

    match parser::parse_table(&files) {
        Ok(table) => {
            let units = table.units.len();
            let mut machine = machine(table);
            machine.handle(Time::ZERO, Event::Tick);
            // The start must come to an end: the limit is four actions for each unit, and ten more.
            let actions = std::iter::from_fn(|| machine.next(Time::ZERO)).take(units * 4 + 10).count();
            assert!(actions < units * 4 + 10, "{actions} actions at the start of {units} units");
        }
        Err(errors) => {
            assert!(!errors.is_empty(), "refused without a reason");
            for error in errors {
                let (_, text) =
                    files.iter().find(|(name, _)| *name == error.file).expect("a mistake of one of the files");
                // If a file ends with a newline, its end is on the line after it.
                let there = text.split('\n').nth(error.line - 1).expect("a mistake in a line of the file");
                assert!((1..=there.chars().count() + 2).contains(&error.column), "{error}");
                let message = error.to_string();
                assert!(!message.contains('\n'), "{message:?}");
                assert!(!error.text.is_empty(), "{message:?}");
            }
        }
    }
}

/// A state machine with this table.
fn machine(table: Table) -> Machine {
    let options = Options { seed: 0, budget: Some(Duration::from_secs(9)), goal: Goal::Exit };
    Machine::new(table, Vec::new(), options, Time::ZERO)
}

/// Runs a simulated lifetime or random events. Each pair of bytes is a random number.
pub fn events(bytes: &[u8]) {
    let Some((kind, payload)) = bytes.split_first() else { return };
    let word = |chunk: &[u8]| chunk.iter().fold(0, |word: u64, byte| word << 8 | u64::from(*byte));
    let random = RandomSource::from_numbers(payload.chunks(2).map(word).collect());
    let result = if kind % 2 == 0 {
        random_events::run_random_events(random)
    } else {
        lifetime::live_with(random, false).map(drop)
    };
    result.unwrap_or_else(|broken| panic!("{broken}"));
}

/// Parses a message on a unit's notify socket.
pub fn notices(bytes: &[u8]) {
    let notices = notify::parse(bytes);
    assert!(notices.len() <= 64, "{} notices", notices.len());
    for notice in notices {
        if let Notice::Status(text) = notice {
            assert!(text.len() <= 256, "{text:?}");
            assert!(!text.chars().any(char::is_control), "{text:?}");
        }
    }
}

/// Decodes the integer of a request. If it is valid, encoding the request must give the same integer.
pub fn requests(bytes: &[u8]) {
    let Some((number, rest)) = bytes.split_first_chunk() else { return };
    let number = i32::from_le_bytes(*number);
    let generation = rest.first_chunk().map_or(1, |bytes| u64::from(u16::from_le_bytes(*bytes)));
    let units = rest.get(2).map_or(8, |units| usize::from(*units));
    match request::read(Some(number), generation, units) {
        Ok(request) => {
            assert!(request.unit().is_none_or(|unit| unit.index() < units), "{request:?} of {units}");
            assert_eq!(request::number(request, generation), number);
        }
        Err(refusal) => assert!(!refusal.to_string().is_empty()),
    }
}

/// Parses the snapshot of an older or newer PID 1. It must be rejected, or survive a round trip unchanged.
pub fn snapshot(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let Ok(read) = Snapshot::parse(&text) else { return };
    for seed in 0..4 {
        let table = kit::unit_sim::tables::table(&mut RandomSource::new(seed));
        let Ok(mut machine) = read.machine(table.clone()) else { continue };
        let mut once = String::new();
        let mut twice = String::new();
        machine.write(&mut once);
        let mut again = Snapshot::parse(&once).and_then(|read| read.machine(table)).expect("our own snapshot");
        again.write(&mut twice);
        assert_eq!(once, twice);
        machine.handle(Time::from_nanos(u64::MAX / 2), Event::Tick);
        let _ = std::iter::from_fn(|| machine.next(Time::from_nanos(u64::MAX / 2))).take(100).count();
    }
}

/// Parses small values: durations, sizes, signals, assignments and accounts.
pub fn values(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    // The last millisecond of the year 9999.
    const LAST: u64 = 253_402_300_799_999;
    if let Some(moment) = calendar::parse(&text, 1_795_411_991_500).filter(|moment| *moment <= LAST) {
        assert_eq!(calendar::parse(&calendar::format_time(moment), 0), Some(moment / 1000 * 1000));
    }

    let exit = clusteros_init::units::unit::ExitReason::from_notation(&text);
    assert_eq!(clusteros_init::units::unit::ExitReason::from_notation(&exit.notation()), exit);

    let (pattern, name) = text.split_once('\n').unwrap_or((&text, "web.service"));
    assert!(matches_pattern(&format!("*{name}*"), &format!("{pattern}{name}{pattern}")) || is_pattern(name));
    let _ = matches_pattern(pattern, name);

    if let Some(span) = duration::parse(&text) {
        assert!(span <= Duration::from_secs(365 * 24 * 3600), "{span:?}");
        assert!(!duration::short(span).is_empty(), "{span:?}");
    }

    let _ = size::parse(&text);
    if let Some(found) = signal::parse(&text) {
        assert_eq!(signal::parse(&signal::name(found)), Some(found));
    }

    // An environment file: each result has a higher line number than the one before.
    let mut file = [bytes, &[0]].concat();
    let lines = bytes.split(|byte| *byte == b'\n').count();
    let mut previous = 0;
    for read in env_file::Assignments::new(&mut file) {
        let at = match read {
            Ok(set) => {
                assert!(!set.name().is_empty(), "{set:?}");
                assert!(set.name().len() < set.text.count_bytes(), "{set:?}");
                set.line
            }
            Err(error) => {
                assert_eq!(env_file::ParseError::from_number(error.number()), error);
                error.line
            }
        };
        assert!(previous < at, "line {at} comes after line {previous}");
        assert!(at as usize <= lines, "line {at} of {lines}");
        previous = at;
    }

    if let Ok(text) = text::decode(bytes) {
        assert!(text.len() <= 2 * bytes.len(), "{} of {} bytes", text.len(), bytes.len());
    }
    let name = bytes.split(|byte| *byte == b':').next().unwrap_or_default();
    let _ = (account::user(bytes, name), account::group(bytes, name));
}

/// Feeds a unit's output to the line splitter, in chunks whose size the first byte selects. No line may be lost, and
/// the text must be safe to print on a terminal.
pub fn lines(bytes: &[u8]) {
    let Some((cut, bytes)) = bytes.split_first() else { return };
    // The marker that separates two processes of a unit is not part of their output.
    if bytes.windows(line::PROCESS_MARKER.len()).any(|part| part == line::PROCESS_MARKER) {
        return;
    }

    let mut lines = LineSplitter::default();
    let mut whole = Vec::new();
    let mut shown = Vec::new();
    let mut keep = |item: Item<'_>| {
        let Item::Line(line) = item else { panic!("the start of a process without its marker") };
        assert!(line.text.len() <= MAX_LINE_BYTES, "{} bytes", line.text.len());
        whole.extend_from_slice(line.text);
        if !line.goes_on {
            whole.push(b'\n');
        }
        line::escape(line.text, &mut shown);
    };

    for piece in bytes.chunks(usize::from(*cut) + 1) {
        lines.take(piece, &mut keep);
    }
    lines.finish(keep);

    // An unfinished last line has gained a newline.
    let ended = bytes.is_empty() || bytes.ends_with(b"\n");
    let added: &[u8] = if ended { b"" } else { b"\n" };
    assert_eq!(whole.strip_suffix(added), Some(bytes));
    let harmless = String::from_utf8(shown).expect("UTF-8");
    assert!(!harmless.chars().any(|letter| letter.is_control() && letter != '\t'), "{harmless:?}");
}
