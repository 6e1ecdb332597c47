//! The text of `node-agent nodes`.

use base::duration::format_secs;
use cluster::summary::{SharedConfig, Summary, Usage};
use findings::Finding;
use render::columns::{self, table, truncated};
use render::size;
use serde::Serialize;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// The columns that are dropped, in this order, until the table fits the terminal.
const DISPENSABLE: [&str; 4] = ["LOAD", "UPTIME", "MEMORY", "DISK"];

/// A line for each node, and then their findings. The lines of the table are at most `width` characters wide.
pub(super) fn text(nodes: &[Row], width: usize) -> String {
    let has_config = nodes
        .iter()
        .filter_map(|node| node.summary.config.as_ref())
        .any(|it| it.version.is_some() || it.pending.is_some());
    let config_heading = if has_config { "CONFIG" } else { "" };
    let head = ["NAME", "HEALTH", "VERSION", "UPTIME", "LOAD", "MEMORY", "DISK", "KUBERNETES", config_heading, "COPY"]
        .map(str::to_owned);
    let mut rows = vec![head];
    rows.extend(nodes.iter().map(|node| row(node, has_config, copy_cell(node, nodes))));
    if nodes.iter().all(|node| copy_cell(node, nodes).is_none()) {
        remove_column(&mut rows, "COPY");
    }
    if !has_config {
        remove_column(&mut rows, config_heading);
    }

    for name in DISPENSABLE {
        if table(&rows).lines().any(|line| columns::width(line) > width) {
            remove_column(&mut rows, name);
        }
    }
    let mut text: String = table(&rows).lines().map(|line| truncated(line, width) + "\n").collect();

    // Duplicate lines are dropped, because several nodes may have the same finding about the cluster.
    let mut seen = BTreeSet::new();
    let mut lines = Vec::from_iter(nodes.iter().flat_map(errors));
    lines.extend(nodes.iter().flat_map(warnings));
    lines.retain(|line| seen.insert(line.clone()));
    let problems: String = lines.into_iter().map(|line| line + "\n").collect();
    if !problems.is_empty() {
        text += &format!("\n{problems}");
    }
    text
}

/// The lines which say why a node is not healthy, or what it waits for.
fn errors(Row { name, answered, summary, .. }: &Row) -> Vec<String> {
    if let Some(step) = &summary.starting {
        return vec![format!("{name}: {step}")];
    }
    let Some(problem) = &summary.problem else { return Vec::new() };
    let silent = if *answered { "" } else { " did not answer" };

    let further = summary.findings.iter().filter(|finding| finding.is_error() && !problem.contains(&finding.text));
    let mut lines = vec![format!("{name}{silent}: {problem}")];
    lines.extend(further.map(|error| format!("{name}: {error}")));
    lines
}

/// The lines for a node's findings that are not errors.
fn warnings(Row { name, summary, .. }: &Row) -> Vec<String> {
    let mut lines = Vec::from_iter(summary.warnings.iter().map(|message| format!("warning: {message}")));
    for finding in summary.findings.iter().filter(|finding| !finding.is_error()) {
        lines.push(warning_line(name, finding));
    }
    if let Some(count) = summary.more_findings {
        lines.push(format!("warning: {name}: 'node-agent status' there has {count} more"));
    }
    lines
}

fn warning_line(name: &str, finding: &Finding) -> String {
    let label = if finding.is_warning() { "warning" } else { "upgrade" };
    if finding.is_cluster_wide { format!("{label}: {finding}") } else { format!("{label}: {name}: {finding}") }
}

/// Empties the column with this heading, and moves it to the end, where it takes no room.
fn remove_column(rows: &mut [[String; 10]], name: &str) {
    let Some(at) = rows.first().and_then(|head| head.iter().position(|cell| cell == name)) else { return };
    for row in rows {
        row[at].clear();
        row[at..].rotate_left(1);
    }
}

fn row(Row { name, answered, summary, .. }: &Row, has_config: bool, copy: Option<String>) -> [String; 10] {
    let health = match (answered, summary.healthy) {
        (false, _) => "no answer",
        (true, _) if summary.starting.is_some() => "starting",
        (true, Some(true)) => "healthy",
        (true, Some(false)) => "UNHEALTHY",
        (true, None) => "unknown",
    };
    [
        Some(name.clone()),
        Some(health.to_owned()),
        node::commit::with_version(summary.version.as_deref(), summary.commit.as_deref()),
        summary.uptime_seconds.map(format_secs),
        summary.load.filter(|load| (0.0..1e6).contains(load)).map(|load| format!("{load:.2}")),
        summary.memory.and_then(usage),
        summary.disk.and_then(usage),
        summary.kubernetes.map(|state| state.word().to_owned()),
        if has_config { config_cell(summary.config.as_ref()) } else { Some(String::new()) },
        copy,
    ]
    .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

/// The age of a node's copy, and its holder. For a node that does not answer, the holder tells.
fn copy_cell(node: &Row, all: &[Row]) -> Option<String> {
    let held = all.iter().flat_map(|holder| holder.summary.holds.iter().map(move |copy| (holder, copy)));
    let of_holders =
        held.filter(|(_, copy)| copy.node == node.name).map(|(holder, copy)| (copy.age_seconds, &holder.name));
    let (age, holder) = node.summary.copy.as_ref().map(|copy| (copy.age_seconds, &copy.node)).or(of_holders.min())?;
    Some(format!("{} on {holder}", format_secs(age)))
}

/// The version of cluster.yaml that is applied on a machine, and the serial of the one that waits.
fn config_cell(config: Option<&SharedConfig>) -> Option<String> {
    let SharedConfig { version, pending, .. } = config.filter(|config| config.is_machine)?;
    let serial = pending.as_ref().and_then(|name| name.split('-').next());
    let pending = serial.map(|serial| format!(" ({serial} waits)")).unwrap_or_default();
    Some(format!("{}{pending}", version.as_deref().unwrap_or("none")))
}

fn usage(Usage { used_bytes, total_bytes }: Usage) -> Option<String> {
    let used = u128::from(used_bytes.min(total_bytes));
    let percent = (used * 100).checked_div(total_bytes.into())?;
    Some(format!("{percent}% of {}", size::format(total_bytes)))
}

/// What is known of one node.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    pub(crate) name: String,
    /// Its address in the mesh; `None` if it is refused, or unknown to gossip.
    pub(crate) address: Option<Ipv4Addr>,
    /// Whether it is the node that asks.
    #[serde(rename = "self")]
    pub(crate) is_own: bool,
    pub(crate) answered: bool,
    #[serde(flatten)]
    pub(crate) summary: Summary,
}

#[cfg(test)]
mod tests {
    use super::{Row, Usage, text};
    use cluster::summary::{Kubernetes, SharedConfig, Summary};

    fn row(name: &str, answered: bool, summary: Summary) -> Row {
        Row { name: name.to_owned(), address: None, is_own: false, answered, summary }
    }

    #[test]
    fn problems_and_silent_nodes_are_named() {
        let healthy = Summary {
            healthy: Some(true),
            problem: None,
            version: Some("0.2.0".to_owned()),
            commit: Some("1a2b3c4".to_owned()),
            uptime_seconds: Some(7200),
            load: Some(0.5),
            cpus: Some(2),
            memory: Some(Usage { used_bytes: 1 << 30, total_bytes: 4 << 30 }),
            disk: Some(Usage { used_bytes: 27 << 30, total_bytes: 30 << 30 }),
            kubernetes: Some(Kubernetes::Ready),
            config: None,
            warnings: vec!["a port".to_owned(); 2],
            ..Summary::default()
        };
        let problem = |text: &str| Summary { problem: Some(text.to_owned()), ..Summary::default() };
        let nodes = [
            row("one", true, healthy),
            row(
                "two",
                true,
                Summary { healthy: Some(false), version: Some("0.1.0".to_owned()), ..problem("a full disk") },
            ),
            row("three", false, problem("gossip shows it as failed")),
        ];

        assert_eq!(
            text(&nodes, 90),
            "NAME   HEALTH     VERSION        UPTIME  LOAD  MEMORY     DISK        KUBERNETES\n\
             one    healthy    0.2.0+1a2b3c4  2h      0.50  25% of 4G  90% of 30G  Ready\n\
             two    UNHEALTHY  0.1.0          -       -     -          -           -\n\
             three  no answer  -              -       -     -          -           -\n\
             \n\
             two: a full disk\n\
             three did not answer: gossip shows it as failed\n\
             warning: a port\n"
        );
    }

    #[test]
    fn a_node_that_starts_is_neither_healthy_nor_unhealthy() {
        for healthy in [true, false] {
            let starting = Some("k3s is being fetched".to_owned());
            let summary = Summary { healthy: Some(healthy), starting, ..Summary::default() };

            let shown = text(&[row("one", true, summary)], 80);

            assert!(shown.contains("\none   starting  "), "{shown}");
            assert!(shown.ends_with("\n\none: k3s is being fetched\n"), "{shown}");
        }
    }

    #[test]
    fn a_narrow_terminal_shows_the_whole_version_of_the_configuration() {
        let shown = |pending: Option<&str>| {
            let version = Some("7-3fa9c1".to_owned());
            let pending = pending.map(str::to_owned);
            let usage = Some(Usage { used_bytes: 1 << 30, total_bytes: 4 << 30 });
            let summary = Summary {
                version: Some("0.2.0-20270115.090000".to_owned()),
                memory: usage,
                disk: usage,
                config: Some(SharedConfig { is_machine: true, version, pending, ..SharedConfig::default() }),
                ..Summary::default()
            };
            text(&[row("node-3f9a2c", true, summary)], 80)
        };

        assert_eq!(
            shown(None),
            "NAME         HEALTH   VERSION                DISK       KUBERNETES  CONFIG\n\
             node-3f9a2c  unknown  0.2.0-20270115.090000  25% of 4G  -           7-3fa9c1\n"
        );
        let observed = shown(Some("8-0b12de"));
        assert!(observed.ends_with("  7-3fa9c1 (8 waits)\n"), "{observed}");
    }

    #[test]
    fn extreme_numbers_in_a_summary_neither_panic_nor_widen_the_table() {
        let summary = Summary {
            uptime_seconds: Some(u64::MAX),
            load: Some(f64::MAX),
            memory: Some(Usage { used_bytes: u64::MAX, total_bytes: 1 }),
            disk: Some(Usage { used_bytes: 1, total_bytes: 0 }),
            ..Summary::default()
        };
        let length = text(&[row("one", true, summary)], usize::MAX).len();
        assert!(length < 200, "{length}");
    }
}
