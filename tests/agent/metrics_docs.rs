//! Tests that the reference of the metrics has exactly those that the programs print, with their types and labels.

use crate::page::{assert_same, quoted, rows};

const PAGE: &str = include_str!("../../src/docs/reference/metrics.md");
/// The output of `node-agent metrics` for a sample report. A test of the agent keeps it current.
const AGENT_OUTPUT: &str = include_str!("../golden/node-agent-metrics.txt");
const AGENT_PREFIX: &str = "clusteros_mesh_";

/// The name, the type and the labels of a metric.
type Metric = (String, &'static str, Vec<String>);

fn metric(name: &str, kind: &str, labels: Vec<&str>) -> Metric {
    let kind = ["gauge", "counter"].into_iter().find(|known| *known == kind).expect("a type");
    (name.to_owned(), kind, labels.into_iter().map(str::to_owned).collect())
}

/// The metrics on the page: either those of `node-agent`, or all others.
fn listed(of_agent: bool) -> impl Iterator<Item = Metric> {
    let all = rows(PAGE, "metric", "labels").into_iter();
    all.map(|row| metric(row[0].trim_matches('`'), row[1], quoted(row[2])))
        .filter(move |(name, ..)| name.starts_with(AGENT_PREFIX) == of_agent)
}

/// The metrics in Prometheus's text format, each with the labels of its first sample.
fn printed(text: &str) -> Vec<Metric> {
    let read = |family: &str| {
        let mut lines = family.lines();
        let (name, kind) = lines.next().and_then(|line| line.split_once(' ')).expect("a type");
        let labels = lines.next().expect("a sample").split(['{', ',']).skip(1);
        metric(name, kind, labels.filter_map(|label| Some(label.split_once('=')?.0)).collect())
    };
    text.split("# TYPE ").skip(1).map(read).collect()
}

/// The string literals that follow `start` in a source, outside of its tests.
fn literals_after<'a>(source: &'a str, start: &'a str) -> impl Iterator<Item = &'a str> {
    let code = source.split("#[cfg(test)]").next().expect("code");
    code.split(start).skip(1).filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next())
}

#[cfg(feature = "ctl")]
#[test]
fn the_page_has_every_metric_of_initctl() {
    use clusteros_init::control::{Status, UnitStatus, Usage};
    use clusteros_init::ctl::display::metrics::metrics;
    use clusteros_init::unit::{ExitReason, UnitState};

    let one = Some(1);
    let unit = UnitStatus {
        state: UnitState::Up,
        failed_probes: Some(0),
        last_start: one,
        last_exit: Some(ExitReason::from_notation("exit 0")),
        usage: Some(Usage { memory: one, memory_peak: one, cpu_us: one, pids: one, oom_kills: one }),
        ..UnitStatus::default()
    };
    let known = printed(&metrics(&Status { units: vec![unit], ..Status::default() }));
    // A metric without a value is not printed, so a new one could pass unseen.
    for name in literals_after(include_str!("../../src/initctl/display/metrics.rs"), " name:") {
        let name = format!("clusteros_unit_{name}");
        assert!(known.iter().any(|(known, ..)| *known == name), "the unit of this test has no value for {name}");
    }
    assert_same(listed(false), known);
}

#[test]
fn the_page_has_every_metric_of_node_agent() {
    let source = include_str!("../../src/agent/commands/status/metrics.rs");
    let mut known = printed(AGENT_OUTPUT);
    // The sample report has no value for some metrics, so the source names the rest.
    let kinds = [("single(", "", vec![]), ("\n    (", "peer_", vec!["peer", "address"])];
    for (start, prefix, labels) in kinds {
        for name in literals_after(source, start) {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            known.push(metric(&format!("{AGENT_PREFIX}{prefix}{name}"), kind, labels.clone()));
        }
    }
    for name in literals_after(source, "family(").map(|name| format!("{AGENT_PREFIX}{name}")) {
        assert!(known.iter().any(|(known, ..)| *known == name), "the sample report has no value for {name}");
    }
    assert_same(listed(true), known);
}

#[test]
fn the_page_has_every_state_that_is_counted() {
    let values = |name: &str| -> Vec<&str> {
        let samples = AGENT_OUTPUT.lines().filter(|line| line.starts_with(&format!("{name}{{")));
        samples.filter_map(|line| line.split('"').nth(1)).collect()
    };
    let metrics = rows(PAGE, "metric", "labels");
    for name in ["clusteros_mesh_members", "clusteros_mesh_peers"] {
        let row = metrics.iter().find(|row| quoted(row[0]) == [name]).expect("a row");
        assert_same(quoted(row[3]), values(name));
    }
    assert_same(rows(PAGE, "state", "").iter().flat_map(|row| quoted(row[0])), values("clusteros_mesh_peers"));
}
