//! Tests the properties of tests/sim/fuzz with proptest, which reduces a failing input before it is shown.
//!
//! `PROPTEST_CASES` sets the number of cases for each property. `RANDOM_NUMBERS=1,2,3 cargo test --test properties --
//! --ignored` replays a simulated lifetime with these random numbers, as proptest shows them for a failure, and prints
//! a trace. For each case that has failed, add a test to the module that it belongs to.

mod calendar;
#[path = "../fuzz/targets.rs"]
mod targets;

use std::ffi::CString;
use std::time::Duration;

use clusteros_init::base::duration;
use clusteros_init::units::control::request;
use clusteros_init::units::unit::parser::keys::KEYS;
use clusteros_init::units::unit::parser::size;
use clusteros_init::units::unit::{Notice, Operation, Request, UnitId, env_file, notify, parser};
use proptest::collection::vec;
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_assert, prop_assert_eq, prop_oneof, proptest};
use proptest::sample::{Index, select};

use kit::random_source::RandomSource;

/// The configuration with this number of cases, unless `PROPTEST_CASES` is set.
fn cases(default_cases: u32) -> ProptestConfig {
    let asked = std::env::var("PROPTEST_CASES").ok().and_then(|text| text.parse().ok());
    ProptestConfig {
        cases: asked.unwrap_or(default_cases),
        failure_persistence: None,
        max_shrink_iters: 20_000,
        ..ProptestConfig::default()
    }
}

/// The random numbers of a simulated lifetime. Most are small, since the simulation mostly draws from small ranges.
fn numbers() -> impl Strategy<Value = Vec<u64>> {
    vec(prop_oneof![3 => 0..300_u64, 1 => any::<u64>()], 0..600)
}

/// A value for a key of the table, valid or not.
fn value() -> impl Strategy<Value = String> {
    let word = select(
        &[
            "always",
            "on-failure",
            "never",
            "notify",
            "exec",
            "service",
            "oneshot",
            "cgroup",
            "main",
            "group",
            "file",
            "TERM",
            "HUP",
            "RTMIN+3",
            "10s",
            "250ms..30s",
            "4M",
            "a",
            "b",
            "c",
            "a?",
            "0",
            "",
            "fd:3",
            "/x",
            "é",
        ][..],
    );
    let text = word.clone().prop_map(|word| format!("{word:?}"));
    let list = vec(word, 0..4).prop_map(|words| format!("{words:?}"));
    let table =
        (select(&["env", "program", "path", "file", "size", "keep", "after", "probe", "TERM"][..]), text.clone())
            .prop_map(|(key, value)| format!("{{ {key} = {value} }}"));
    let number = any::<i32>().prop_map(|number| number.to_string());
    prop_oneof![4 => text, 4 => list, 1 => table, 1 => number, 1 => Just("true".to_owned()), 1 => "[ -~]{0,12}"]
}

/// A file with random units and keys. About half of the units have `exec`.
fn file() -> impl Strategy<Value = String> {
    let names: Vec<&str> = KEYS.iter().map(|key| key.name).collect();
    let key = prop_oneof![9 => select(names).prop_map(str::to_owned), 1 => "[a-z-]{1,12}"];
    let line = (key, value()).prop_map(|(key, value)| format!("{key} = {value}\n"));
    let unit =
        (select(&["a", "b", "c", "d", "x y"][..]), any::<bool>(), vec(line, 0..8)).prop_map(|(name, exec, lines)| {
            let exec = if exec { "exec = [\"x\"]\n" } else { "" };
            format!("[unit.{name}]\n{exec}{}", lines.concat())
        });
    vec(unit, 0..6).prop_map(|units| units.concat())
}

/// Valid tables with a few errors: cut, or with a changed letter.
fn corrupted() -> impl Strategy<Value = String> {
    let good = include_str!("../../data/golden/units-process.toml").to_owned();
    let table = prop_oneof![Just(good), file()];
    // An edit has two positions and a letter. Without a letter, it deletes the text between the positions.
    let edit = (any::<Index>(), any::<Index>(), "\\PC?|[\\[\\]\"'\n\\\\=.{}\0]");

    (table, vec(edit, 1..6)).prop_map(|(text, edits)| {
        let mut letters: Vec<char> = text.chars().collect();
        for (from, to, letter) in edits {
            if letters.is_empty() {
                break;
            }
            let from = from.index(letters.len());
            let to = to.index(letters.len());
            match letter.chars().next() {
                Some(letter) => letters[from] = letter,
                None => drop(letters.drain(from.min(to)..from.max(to))),
            }
        }
        letters.into_iter().collect()
    })
}

/// Replays the lifetime that `RANDOM_NUMBERS` describes.
#[test]
#[ignore = "not a test: replays the lifetime in RANDOM_NUMBERS"]
fn the_lifetime_of_these_numbers() {
    let Ok(numbers) = std::env::var("RANDOM_NUMBERS") else { return };
    let numbers =
        numbers.split(',').map(|number| number.trim().parse().expect("RANDOM_NUMBERS is a list of numbers")).collect();
    let result = kit::unit_sim::lifetime::live_with(RandomSource::from_numbers(numbers), true);
    assert!(result.is_ok(), "{}", result.unwrap_err());
}

proptest! {
    #![proptest_config(cases(200))]

    #[test]
    fn a_lifetime_keeps_the_invariants(numbers in numbers()) {
        let result = kit::unit_sim::lifetime::live_with(RandomSource::from_numbers(numbers), false);
        prop_assert!(result.is_ok(), "{}", result.unwrap_err());
    }

    #[test]
    fn no_random_events_break_the_machine(numbers in numbers()) {
        let result = kit::unit_sim::random_events::run_random_events(RandomSource::from_numbers(numbers));
        prop_assert!(result.is_ok(), "{}", result.unwrap_err());
    }

    #[test]
    fn a_table_is_taken_whole_or_refused_with_the_position(files in vec(file(), 1..3)) {
        targets::table(files.join("\0").as_bytes());
    }

    #[test]
    fn a_corrupted_table_is_taken_whole_or_refused_with_the_position(text in corrupted()) {
        targets::table(text.as_bytes());
    }

    #[test]
    fn parsing_a_table_is_deterministic(text in file()) {
        let once = parser::parse_table(&[("a.toml".to_owned(), text.clone())]);
        let twice = parser::parse_table(&[("a.toml".to_owned(), text)]);
        prop_assert_eq!(format!("{once:?}"), format!("{twice:?}"));
    }
}

proptest! {
    #![proptest_config(cases(2_000))]

    #[test]
    fn any_bytes(bytes in vec(any::<u8>(), 0..200)) {
        for (name, target) in targets::TARGETS {
            if *name != "events" {
                target(&bytes);
            }
        }
    }

    #[test]
    fn each_ready_line_of_a_datagram_gives_one_notice(
        lines in vec(select(&["READY=1", "STOPPING=1", "STATUS=x", "WATCHDOG=1", "", "=", "READY=0", "\u{7}"][..]), 0..20)
    ) {
        let text = lines.join("\n");
        targets::notices(text.as_bytes());
        let ready = notify::parse(text.as_bytes()).into_iter().filter(|notice| *notice == Notice::Ready).count();
        prop_assert_eq!(ready, lines.iter().filter(|line| **line == "READY=1").count());
    }

    #[test]
    fn a_request_decodes_only_with_its_generation_and_a_known_unit(
        unit in any::<u16>(),
        generation in any::<u64>(),
        more in 1..9_usize,
    ) {
        for wish in [Operation::Start, Operation::Stop, Operation::Restart, Operation::Reload] {
            let request = Request { unit: UnitId(unit), wish };
            let number = request::number(request, generation);
            prop_assert_eq!(request::read(Some(number), generation, usize::from(unit) + more), Ok(request.into()));
            prop_assert!(request::read(Some(number), generation.wrapping_add(1), usize::MAX).is_err());
            prop_assert!(request::read(Some(number), generation, usize::from(unit)).is_err());
        }
    }

    #[test]
    fn a_duration_of_up_to_a_year_parses_to_its_value(
        number in 0..400_000_u64,
        (suffix, millis) in select(&[("ms", 1), ("s", 1_000), ("m", 60_000)][..]),
    ) {
        let span = Duration::from_millis(number * millis);
        let fits = span <= Duration::from_secs(365 * 24 * 3600);
        prop_assert_eq!(duration::parse(&format!("{number}{suffix}")), fits.then_some(span));
    }

    #[test]
    fn a_size_parses_to_its_value_unless_it_overflows(
        number in any::<u64>(),
        (suffix, shift) in select(&[("K", 10), ("M", 20), ("G", 30)][..]),
    ) {
        prop_assert_eq!(size::parse(&format!("{number}{suffix}")), number.checked_mul(1 << shift));
    }

    #[test]
    fn a_single_quoted_value_is_read_literally(
        name in "[A-Za-z_][A-Za-z0-9_]{0,8}",
        text in "[ !#-&(-\\[\\]-_a-~]{0,20}",
        blanks in "[ \t]{0,3}",
    ) {
        // Between single quotes every byte is literal.
        let mut file = format!("{blanks}{name}='{text}'{blanks}\0").into_bytes();
        let read: Vec<_> = env_file::Assignments::new(&mut file).collect();
        let wanted = CString::new(format!("{name}={text}")).expect("no zero byte");
        prop_assert_eq!(read, [Ok(env_file::Assignment { line: 1, text: &wanted })]);
    }
}

/// Pairs of a target and one of its seed files. These are the targets whose parsers reject nearly all random bytes.
#[cfg(feature = "machine")]
fn seeds() -> Vec<(targets::Target, String)> {
    let mut seeds = Vec::new();
    for name in ["node-yaml", "manifest", "membership", "alerts"] {
        let (_, target) = targets::TARGETS.iter().find(|(known, _)| *known == name).expect("a target");
        let directory = format!("{}/tests/sim/fuzz/corpus/{name}", env!("CARGO_MANIFEST_DIR"));
        for file in std::fs::read_dir(directory).expect("a corpus") {
            seeds.push((*target, std::fs::read_to_string(file.expect("a seed").path()).expect("a text")));
        }
    }
    seeds
}

#[cfg(feature = "machine")]
#[test]
fn the_seeds_keep_the_properties() {
    seeds().into_iter().for_each(|(target, text)| target(text.as_bytes()));
}

#[cfg(feature = "machine")]
proptest! {
    #![proptest_config(cases(200))]

    #[test]
    fn a_seed_with_another_word_keeps_the_properties(
        (target, text) in select(seeds()),
        at in any::<Index>(),
        word in "0|18446744073709551615|4294967295|true|null|[ -~é\n]{0,4}",
    ) {
        let is_separator = |letter: char| !letter.is_alphanumeric();
        let mut parts: Vec<&str> = text.split_inclusive(is_separator).collect();
        let at = at.index(parts.len());
        let changed = word + parts[at].trim_start_matches(char::is_alphanumeric);
        parts[at] = &changed;
        target(parts.concat().as_bytes());
    }
}

/// A value for a tag of a record, in most cases invalid.
#[cfg(feature = "mesh")]
fn tag_value() -> impl Strategy<Value = String> {
    // Values that are close to valid ones.
    const NEAR: &[&str] = &[
        "",
        "0",
        "1",
        "2",
        "051820",
        "+51820",
        "65536",
        "1420",
        "1795000000",
        "10.42.0.1",
        "::1",
        "192.0.2.1:51820",
        "[2001:db8::1]:51820,192.0.2.1:51820",
        "[fe80::1%2]:1",
        "0.0.0.0:0",
        ",",
        "45e4cf33",
        "45E4CF33",
        "é",
        "\u{7}",
        "=",
    ];
    prop_oneof![
        select(NEAR).prop_map(str::to_owned),
        "[A-Za-z0-9+/]{0,90}",
        (1..2_000_usize).prop_map(|length| "a".repeat(length)),
    ]
}

#[cfg(feature = "mesh")]
proptest! {
    #![proptest_config(cases(200))]

    #[test]
    fn a_record_with_tampered_tags_is_refused(
        tags in vec((select(&clusteros_init::mesh::record::TAGS[..]), tag_value()), 1..4)
    ) {
        let lines: Vec<String> = tags.iter().map(|(tag, value)| format!("{tag}={value}")).collect();
        targets::records::records(lines.join("\n").as_bytes());
    }
}
