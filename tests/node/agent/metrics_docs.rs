//! Generates the tables of the metrics from what the programs print, and fails if their page is out of date.
#![cfg(feature = "ctl")]

use clusteros_init::initctl::display::metrics::{METRICS, metrics};
use clusteros_init::units::control::{Status, UnitStatus, Usage};
use clusteros_init::units::unit::{ExitReason, UnitState};

use crate::page::{assert_same, quoted, rows};
use kit::generated::assert_generated;

const PAGE: &str = include_str!("../../../src/docs/reference/metrics.md");
/// The golden output of `node-agent metrics`. The test that compares it with the real output demands a value for every
/// metric.
const AGENT_OUTPUT: &str = include_str!("../../data/golden/node-agent-metrics.txt");

/// The output of `initctl metrics` for a unit that has a value for every metric.
fn initctl_output() -> String {
    let one = Some(1);
    let unit = UnitStatus {
        state: UnitState::Up,
        failed_probes: Some(0),
        last_start: one,
        last_success: one,
        last_exit: Some(ExitReason::from_notation("exit 0")),
        usage: Some(Usage { memory: one, memory_peak: one, cpu_us: one, pids: one, oom_kills: one }),
        ..UnitStatus::default()
    };
    let text = metrics(&Status { units: vec![unit], ..Status::default() });
    for name in METRICS.iter().map(|metric| metric.name) {
        assert!(text.contains(&format!("\nclusteros_unit_{name}{{")), "the unit of this test has no value for {name}");
    }
    text
}

/// The section for the `output` of `program`, which is in Prometheus's text format.
fn section(program: &str, output: &str) -> String {
    let mut text = format!("\n## {program} metrics\n\n| metric | type | labels | meaning |\n|---|---|---|---|\n");
    for family in output.split("# HELP ").skip(1) {
        // Each metric has a HELP line, a TYPE line, and at least one sample.
        let [help_line, type_line, sample, ..] = family.lines().collect::<Vec<_>>()[..] else {
            panic!("no sample: {family}")
        };
        let (name, help) = help_line.split_once(' ').expect("a help and a type");
        let (_, kind) = type_line.rsplit_once(' ').expect("a help and a type");
        // A sample has the form `name{label="value",label="value"} 1`.
        let labels = sample.split(['{', ',']).filter_map(|label| Some(format!("`{}`", label.split_once('=')?.0)));
        // The quoted commands of a help text become code in Markdown.
        let help = help.replace(" '", " `").replace("' ", "` ");
        text += &format!("| `{name}` | {kind} | {} | {help} |\n", labels.collect::<Vec<_>>().join(", "));
    }
    text
}

#[test]
fn the_page_is_current() {
    let tables = section("initctl", &initctl_output()) + &section("node-agent", AGENT_OUTPUT);
    assert_generated("agent", "metrics", "the output of both commands", &tables);
}

#[test]
fn the_page_has_every_state_that_is_counted() {
    let values = |name: &str| -> Vec<&str> {
        let samples = AGENT_OUTPUT.lines().filter(|line| line.starts_with(&format!("{name}{{")));
        samples.filter_map(|line| line.split('"').nth(1)).collect()
    };
    let status = rows(PAGE, "label", "").into_iter().find(|row| row[0] == "`status`").expect("a row");
    assert_same(quoted(status[1]), values("clusteros_mesh_members"));
    assert_same(rows(PAGE, "state", "").iter().flat_map(|row| quoted(row[0])), values("clusteros_mesh_peers"));
}
