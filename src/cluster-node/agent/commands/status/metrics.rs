//! `node-agent metrics`: prints this node's view of the mesh in Prometheus's text format.

use log::warn;

use base::Time;
use base::text::printable;
use cluster::Status;
use cluster::summary::CopyAge;
use findings::Findings;
use health::{Depth, Survey};
use network::firewall;
use network::report::tunnel_state::State;
use network::report::{Document, Peer};
use node::machine::image;
use node::state::copies;
use node::{Failure, Host, clock, print_text};

/// The name of a metric after its prefix, its help, and its value for a peer. The name of a counter ends in `_total`.
type PeerMetric = (&'static str, &'static str, fn(&Peer) -> Option<f64>);

const PEER_METRICS: &[PeerMetric] = &[
    ("connected", "Whether the peer is reached through the mesh.", |peer| Some(flag(peer.connected))),
    ("forwarded", "Whether another node forwards its packets.", |peer| Some(flag(peer.via.is_some()))),
    ("alive", "Whether gossip shows the peer as alive.", |peer| Some(flag(peer.status == Status::Alive.word()))),
    ("last_handshake_time_seconds", "Unix time of the last WireGuard handshake.", |peer| {
        Some(peer.handshake?.secs() as f64)
    }),
    ("round_trip_seconds", "Round-trip time, as gossip estimates it.", |peer| Some(peer.round_trip_us? as f64 / 1e6)),
    ("path_mtu_bytes", "MTU of the path, if it is below that of the interface.", |peer| peer.mtu.map(f64::from)),
    ("received_bytes_total", "Bytes received through the peer's tunnel.", |peer| Some(peer.rx as f64)),
    ("sent_bytes_total", "Bytes sent through the peer's tunnel.", |peer| Some(peer.tx as f64)),
];

/// Prints the metrics. A node that is not up is reported as unhealthy, so that a collector does not keep older values.
/// A user who cannot read the configuration gets no metrics, because the health is then unknown.
pub(crate) fn print(host: &Host) -> Result<(), Failure> {
    let config = host.config()?;

    let Survey { findings, report, .. } = Survey::take(host, Depth::Check);
    let document = report.inspect_err(|failure| warn!("{}", failure.text)).ok();
    let mut all = families(document.as_ref(), &findings, &image::version(&host.paths), clock::uptime());
    let own = copies::own(&host.paths, config).and_then(|state| state.summary(clock::unix_time()));
    all.extend(copy_families(own.as_ref(), &copies::held_ages(&host.paths)));
    print_text(&all.concat())
}

/// The text of each metric; empty for one without a value.
fn families(document: Option<&Document>, findings: &Findings, version: &str, uptime: Time) -> Vec<String> {
    // A metric with at most one sample, which has no labels.
    let single = |name, help, value: Option<f64>| family(name, help, value.map(|value| (String::new(), value)));
    let finding_samples = findings
        .iter()
        .map(|it| (labels(&[("kind", it.kind.word()), ("key", &it.key), ("severity", it.severity.word())]), 1.0));
    let is_healthy = findings.problem().is_none();
    let mut all = vec![
        family("finding", "Something that 'node-agent status' has found.", finding_samples),
        single("healthy", "Whether 'node-agent status --check' succeeds.", Some(flag(is_healthy))),
    ];

    let Some(document) = document else { return all };
    let own = &document.own;
    let address = own.address.to_string();
    let info = labels(&[("node", &own.name), ("address", &address), ("wireguard", &own.mode), ("version", version)]);
    all.push(family("info", "This node, and its implementation of WireGuard.", [(info, 1.0)]));

    let age = document.news.heard.map(|at| uptime.since(at).as_secs() as f64);
    all.push(single("membership_age_seconds", "Time since the agent last read the members from gossip.", age));
    all.push(single("mtu_bytes", "MTU of the WireGuard interface.", own.mtu.map(f64::from)));
    all.push(single("warnings", "Problems that leave the node healthy.", Some(findings.warnings().count() as f64)));

    let is_closed = document.firewall.as_ref().map(|status| flag(status.mesh == firewall::Mesh::Closed));
    all.push(single("firewall_closed", "Whether the firewall closes the mesh to outer interfaces.", is_closed));
    let is_ready = document.kubernetes.as_ref().map(|condition| flag(condition.ready == Some(true)));
    all.push(single("kubernetes_ready", "Whether this node is Ready in Kubernetes.", is_ready));
    let held =
        document.virtual_ip.iter().map(|it| (labels(&[("address", &it.address.to_string())]), flag(it.is_held())));
    all.push(family("virtual_ip_held", "Whether this node holds the virtual IP.", held));

    let members = [Status::Alive, Status::Leaving, Status::Left, Status::Failed].map(|status| {
        let count = document.gossip.get(status.word()).copied().unwrap_or(0);
        (labels(&[("status", status.word())]), count as f64)
    });
    all.push(family("members", "Members of gossip, including this node.", members));

    let peers = State::ALL.map(|state| {
        let count = document.peers.iter().filter(|peer| State::of(peer) == state).count();
        (labels(&[("state", state.word())]), count as f64)
    });
    all.push(family("peers", "Other members, by the state of their tunnel.", peers));

    let help = "The number of members that were not removed, and that gossip does not show as alive.";
    all.push(single("missing_members", help, Some(document.missing.len() as f64)));
    let last_seen = document.missing.iter().filter_map(|member| {
        let seconds = member.last_seen?.secs() as f64;
        Some((labels(&[("peer", &member.name), ("node_id", member.node_id.as_str())]), seconds))
    });
    let help = "When this node last saw a missing member, in Unix time.";
    all.push(family("missing_member_last_seen_time_seconds", help, last_seen));

    for (name, help, value_of) in PEER_METRICS {
        let mut samples = Vec::new();
        for peer in &document.peers {
            let (Some(address), Some(value)) = (peer.address, value_of(peer)) else { continue };
            // The address is a label too. It keeps two peers apart whose names differ only in control characters.
            samples.push((labels(&[("peer", &peer.name), ("address", &address.to_string())]), value));
        }
        all.push(family(&format!("peer_{name}"), help, samples));
    }
    all
}

fn copy_families(own: Option<&CopyAge>, held: &[CopyAge]) -> [String; 2] {
    let sample = |label, copy: &CopyAge| (labels(&[(label, copy.node.as_str())]), copy.age_seconds as f64);
    let held = held.iter().map(|copy| sample("peer", copy));
    [
        family("copy_age_seconds", "Age of the copy of this node's data.", own.map(|copy| sample("holder", copy))),
        family("held_copy_age_seconds", "Age of a peer's copy that this node holds.", held),
    ]
}

/// A metric with its help and type; nothing if it has no sample.
fn family(name: &str, help: &str, samples: impl IntoIterator<Item = (String, f64)>) -> String {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    let name = format!("clusteros_mesh_{name}");
    let lines: String = samples.into_iter().map(|(labels, value)| format!("{name}{labels} {value}\n")).collect();
    if lines.is_empty() { lines } else { format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{lines}") }
}

fn labels(pairs: &[(&str, &str)]) -> String {
    let escaped = |value: &str| printable(value).replace('\\', "\\\\").replace('"', "\\\"");
    let pairs: Vec<String> = pairs.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
    format!("{{{}}}", pairs.join(","))
}

fn flag(value: bool) -> f64 {
    u8::from(value).into()
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::{CopyAge, copy_families, families, firewall};
    use crate::sample_report::document;
    use base::UnixTime;
    use findings::{Finding, Kind};
    use k3s_policy::condition::Condition;
    use k3s_policy::virtual_ip::status::{State, Status};
    use kit::golden::assert_golden;

    #[test]
    fn the_metrics_are_as_released_and_pass_promtool() {
        let mut document = document();
        document.peers[1].name = "a\"} 1\n\\".to_owned();
        document.peers[0].mtu = Some(1392);
        document.news.heard = Some(base::Time::from_secs(90));
        document.kubernetes = Some(Condition { ready: Some(true), ..Condition::default() });
        let name = "node4".to_owned();
        let node_id = mesh::Identity::from_seed(&[4; 32]).node_id().clone();
        let last_seen = Some(UnixTime::from_secs(800));
        let addresses = Vec::new();
        document.missing.push(cluster::sightings::Missing {
            name,
            node_id,
            last_seen,
            left: true,
            is_left_out: false,
            addresses,
        });
        document.firewall = Some(firewall::Status {
            mesh: firewall::Mesh::Closed,
            allow: None,
            ports_closed: false,
            kubernetes: mesh::firewall::Kubernetes::AsConfigured,
            closed: Vec::new(),
            trust: Vec::new(),
            cause: None,
            mistakes: Vec::new(),
            rules: 1,
        });
        let state = State::Held { interface: "eth0".to_owned() };
        document.virtual_ip = Some(Status { address: [192, 168, 1, 50].into(), state });

        let findings = [Finding::event(Kind::Upgrade, "done 2 3 0", "done", "")].into_iter().collect();
        let mut all = families(Some(&document), &findings, "0.1.0", base::Time::from_secs(100));
        let copy = |node: &str| CopyAge { node: node.to_owned(), age_seconds: 300 };
        all.extend(copy_families(Some(&copy("node2")), &[copy("node3")]));
        // The manual's table is generated from the golden file.
        assert!(!all.contains(&String::new()), "the report of this test needs a value for every metric: {all:#?}");
        let metrics = all.concat();
        assert_golden("node-agent-metrics.txt", &metrics);

        let findings = [Finding::error(Kind::Agent, "no-report", "no report", "")].into_iter().collect();
        let without_report = families(None, &findings, "0.1.0", base::Time::from_secs(100)).concat();
        assert!(without_report.ends_with("\nclusteros_mesh_healthy 0\n"), "{without_report}");

        // Debian has promtool only in the package of the server, so the tests use it where it is installed.
        if let Ok(mut promtool) = Command::new("promtool").args(["check", "metrics"]).stdin(Stdio::piped()).spawn() {
            promtool.stdin.take().unwrap().write_all(metrics.as_bytes()).unwrap();
            assert!(promtool.wait().unwrap().success());
        }
    }
}
