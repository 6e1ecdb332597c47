//! `node-agent peers`, `status` and `mesh`: print the last report, updated with the present state of the device.

pub(crate) mod metrics;
mod picture;

use std::collections::BTreeSet;

use log::warn;
use serde::Serialize;

use base::duration::format_secs;
use base::text::printable;
use base::{Time, UnixTime};
use findings::{Finding, Findings, Kind, Severity};
use health::{Depth, Survey};
use network::connection::current::current_report;
use network::connection::notes;
use network::firewall;
use network::report::tunnel_state::State;
use network::report::{Document, Peer, VERSION, expelled};
use node::machine::image;
use node::state::copies;
use node::{Failure, Host, Paths, clock, print_json, print_text};
use picture::Mesh;
use render::columns::table;
use render::size;

/// The columns that the label of a line takes.
const LABEL_WIDTH: usize = 10;

/// The table to print.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// The peers.
    Peers,
    /// This node, the state of gossip, and the peers.
    Status,
}

/// Prints the table, or the whole document as JSON if `json`.
pub fn show(host: &Host, view: View, json: bool) -> Result<(), Failure> {
    let now = clock::unix_time();
    let document = match view {
        View::Peers => {
            let mut document = current_report(&host.paths, now)?;
            let mut findings = health::local(&host.paths, None);
            findings.extend(network::connection::findings(&document, true, clock::uptime()));
            document.findings = findings;
            document
        }
        View::Status => {
            let Survey { findings, report, .. } = Survey::take(host, Depth::Status);

            // Any user may ask for the status, but only root may read node.yaml.
            let is_shown = |it: &&Finding| it.kind != Kind::InvalidConfig || nix::unistd::geteuid().is_root();
            let findings: Findings = findings.iter().filter(is_shown).cloned().collect();
            if report.is_err() {
                show_without_report(host, &findings, json)?;
            }
            let upgrade = crate::upgrade::notices::lines(host, &findings);
            let copy = host.config().ok().and_then(|config| copies::line(&host.paths, config));
            Document { findings, upgrade, copy, ..report? }
        }
    };

    if json {
        return print_json(&document);
    }

    let uptime = clock::uptime();
    if let Some(why) = document.news.stale(uptime) {
        warn!("the membership is old: {why}");
    }
    if let (View::Peers, Some(remedy)) = (view, &document.left) {
        warn!("this node has left the cluster; {remedy}");
    }
    print_text(&match view {
        View::Peers => peers(&document, now),
        View::Status => host.paths.advice(&status(&document, now, uptime)),
    })
}

/// Prints what is known of a node that has not come up, under the keys of the [`Document`].
fn show_without_report(host: &Host, findings: &Findings, json: bool) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Machine<'a> {
        version: u32,
        trouble: Vec<String>,
        warnings: Vec<String>,
        findings: &'a [Finding],
        #[serde(skip_serializing_if = "Option::is_none")]
        system: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        firewall: Option<firewall::Status>,
    }

    // The command's own error says that there is no report.
    let trouble: Vec<_> = findings.errors().filter(|error| error.kind != Kind::Agent).map(Finding::to_string).collect();
    let warnings = findings.warnings().map(Finding::to_string).collect::<Vec<_>>();
    let system = image::state(&host.paths);
    let firewall = firewall::Status::present(&host.paths);
    if !json {
        let state = labelled("firewall", &firewall.as_ref().map(firewall::Status::text)) + &labelled("system", &system);
        print_text(&(state + &labelled("wrong", &trouble) + &labelled("warning", &warnings)))
    } else if host.is_machine() {
        print_json(&Machine { version: VERSION, trouble, warnings, findings, system, firewall })
    } else {
        Ok(())
    }
}

/// A line for each text, behind the label.
fn labelled<'a>(label: &str, texts: impl IntoIterator<Item = &'a String>) -> String {
    texts.into_iter().map(|text| format!("{label:LABEL_WIDTH$} {}\n", printable(text))).collect()
}

/// Prints the cluster as seen by this node, as an SVG image.
pub fn mesh_svg(paths: &Paths) -> Result<(), Failure> {
    let now = clock::unix_time();
    print_text(&picture::svg(&current_report(paths, now)?, now))
}

/// Prints the cluster as seen by this node, as JSON.
pub fn mesh_json(paths: &Paths) -> Result<(), Failure> {
    let now = clock::unix_time();
    print_json(&Mesh::new(&current_report(paths, now)?, now))
}

/// Prints one line about this node's connection to the mesh, and its state in Kubernetes if k3s runs here. Fails if it
/// is not connected, or not ready.
pub fn check(host: &Host) -> Result<(), Failure> {
    print_text(&(Survey::take(host, Depth::Check).check(&host.paths)? + "\n"))
}

/// The text of `node-agent status`.
fn status(document: &Document, now: UnixTime, uptime: Time) -> String {
    let own = &document.own;
    let (all, connected) = document.counts();
    let mtu = own.mtu.map(|mtu| format!(", MTU {mtu}")).unwrap_or_default();
    let wireguard = match own.mode.as_str() {
        "kernel" => format!("{}, in the kernel{mtu}", own.interface),
        "userspace" => format!("{}, in USERSPACE: this kernel has no WireGuard, so it is slower{mtu}", own.interface),
        _ => format!("{} is not up: waiting for it", own.interface),
    };
    let ipv6 = match own.ula {
        Some(ula) if own.ipv6 || own.mode == "absent" => ula.to_string(),
        Some(ula) => format!("{ula}, which {} does not have: there is no IPv6 here", own.interface),
        None => "none: networking.ipv6 is false".to_owned(),
    };
    let gossip: Vec<String> = document.gossip.iter().map(|(state, count)| format!("{count} {state}")).collect();
    let refused = document.peers.iter().filter(|peer| peer.reason.is_some()).count();

    let mut text = format!(
        "node       {}\nnode id    {}\naddress    {}\nipv6       {ipv6}\nwireguard  {wireguard}\ngossip     {}\npeers      {all}, {connected} connected, {refused} refused\n",
        own.name,
        own.node_id,
        own.address,
        if gossip.is_empty() { "no members".to_owned() } else { gossip.join(", ") },
    );

    if let Some(address) = own.public_address {
        text.push_str(&format!("nat        other nodes see this one at {address}\n"));
    }
    if let Some(firewall) = &document.firewall {
        text.push_str(&format!("firewall   {}\n", printable(&firewall.text())));
        for mistake in &firewall.mistakes {
            text.push_str(&format!("mistake    node.yaml, {}\n", printable(mistake)));
        }
    }
    if let Some(system) = &document.system {
        text.push_str(&format!("system     {}\n", printable(system)));
    }
    text.push_str(&labelled("upgrade", &document.upgrade));
    if let Some(condition) = &document.kubernetes {
        text.push_str(&format!("kubernetes {}\n", printable(&condition.text())));
    }
    text.push_str(&labelled("virtual ip", &document.virtual_ip.as_ref().map(|status| status.text())));
    text.push_str(&labelled("copy", &document.copy));

    let mut footer: String = notes(document, uptime).iter().map(|(label, note)| labelled(label, [note])).collect();
    footer.push_str(&labelled("expelled", &document.expelled_by.as_deref().map(expelled)));

    // Some findings already have a line with a label of their own. The texts of those lines are collected, so that no
    // finding is printed twice.
    let printed = text.clone() + &footer;
    let printed_texts: BTreeSet<&str> = printed.lines().filter_map(|line| line.get(LABEL_WIDTH + 1..)).collect();
    // Only the first finding about tunnels is printed, because it has the cause of the others.
    let repeats = Vec::from_iter(document.findings.iter().filter(|it| it.kind == Kind::Tunnel).skip(1));
    let is_redundant = |it: &Finding| repeats.contains(&it) || (it.kind == Kind::Membership && it.key == "expelled");
    for finding in document.findings.errors().chain(document.findings.warnings()) {
        let message = printable(&finding.to_string());
        if !is_redundant(finding) && !printed_texts.contains(message.as_str()) {
            text.push_str(&labelled(label(finding), [&message]));
        }
    }
    text.push_str(&footer);

    if !document.peers.is_empty() {
        text.push('\n');
        text.push_str(&peers(document, now));
    }
    text
}

fn label(finding: &Finding) -> &'static str {
    match finding.severity {
        Severity::Error if finding.is_waiting => "waiting",
        Severity::Error => "wrong",
        Severity::Warning | Severity::Note => "warning",
    }
}

/// The table of `node-agent peers`.
fn peers(document: &Document, now: UnixTime) -> String {
    if document.peers.is_empty() {
        return "no peers\n".to_owned();
    }
    let head = ["NAME", "ID", "ADDRESS", "ENDPOINT", "GOSSIP", "RTT", "HANDSHAKE", "RX", "TX", "VERSION", "STATE"]
        .map(str::to_owned);
    let mut rows = vec![head];
    rows.extend(document.peers.iter().map(|peer| row(peer, now)));
    table(&rows)
}

/// The row of the table for one peer.
fn row(peer: &Peer, now: UnixTime) -> [String; 11] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let word = match (State::of(peer), peer.handshake) {
        (State::Failed, _) if peer.via.is_some() => State::Silent.word(),
        (State::Waiting | State::Failed, None) => "no handshake yet",
        (State::Failed, Some(_)) => State::Silent.word(),
        (state, _) => state.word(),
    };
    let state = match (&peer.why, &peer.via) {
        (Some(why), _) => format!("{word}: {why}"),
        (None, Some(via)) => format!("{word} through {via}"),
        (None, None) => word.to_owned(),
    };
    let if_verified = |text: String| if peer.verified { text } else { "-".to_owned() };

    [
        printable(&peer.name),
        or_dash(peer.node_id.as_deref().map(|id| id.get(..8).unwrap_or(id).to_owned())),
        or_dash(peer.address.map(|address| address.to_string())),
        or_dash(peer.endpoint.map(|endpoint| endpoint.to_string())),
        peer.status.clone(),
        or_dash(peer.round_trip_us.map(|micros| format!("{}.{} ms", micros / 1000, micros % 1000 / 100))),
        or_dash(peer.handshake.map(|at| format_secs(now.since(at).as_secs()) + " ago")),
        if_verified(size::format(peer.rx)),
        if_verified(size::format(peer.tx)),
        or_dash(node::commit::with_version(peer.version.as_deref(), peer.commit.as_deref())),
        printable(&state),
    ]
}

#[cfg(test)]
mod tests {
    use super::{Document, Finding, Kind, Time, peers, status};
    use crate::sample_report::document;
    use base::UnixTime;
    use k3s_policy::condition::Condition;
    use mesh::overlap::Overlap;

    /// The summary of a healthy node, or its first error.
    fn mesh_health(document: &Document, is_bootstrap: bool, uptime: Time) -> Result<String, String> {
        let error = network::connection::findings(document, is_bootstrap, uptime).into_iter().find(Finding::is_error);
        match error {
            Some(error) => Err(error.to_string()),
            None => Ok(network::connection::summary(document, uptime)),
        }
    }

    #[test]
    fn the_status_shows_this_node_and_a_table_of_its_peers() {
        let mut node = document();
        node.peers[0].version = Some("0.2.0".to_owned());
        node.peers[0].commit = Some("1a2b3c4".to_owned());
        node.peers[1].version = Some("0.1.0".to_owned());

        assert_eq!(
            status(&node, UnixTime::from_secs(1012), Time::ZERO),
            "node       node1\n\
             node id    FAe4sisG95oZ42w7buUn5qEE4TAnfTTFPiguZUHmhiF\n\
             address    10.42.133.224\n\
             ipv6       fde2:1b26:8c8::7\n\
             wireguard  wg0, in USERSPACE: this kernel has no WireGuard, so it is slower, MTU 1420\n\
             gossip     3 alive, 1 failed\n\
             peers      2, 1 connected, 1 refused\n\
             \n\
             NAME    ID        ADDRESS        ENDPOINT           GOSSIP  RTT     HANDSHAKE  RX    TX  VERSION        STATE\n\
             node2   4zvwRjXU  10.42.227.168  172.30.0.12:51820  alive   1.3 ms  12s ago    1.5K  42  0.2.0+1a2b3c4  connected\n\
             node3   4zvwRjXU  10.42.227.168  172.30.0.12:51820  failed  1.3 ms  -          1.5K  42  0.1.0          no handshake yet: gossip does not hear it either\n\
             no?de9  4zvwRjXU  -              -                  alive   1.3 ms  -          -     -   -              refused: its WireGuard key is held by member node2\n"
        );
    }

    #[test]
    fn a_node_with_k3s_shows_its_state_in_kubernetes() {
        let mut node = document();
        node.kubernetes = Some(Condition::not_ready("KubeletNotReady: no network".to_owned()));
        let text = status(&node, UnixTime::from_secs(1012), Time::ZERO);
        assert!(text.contains("1 refused\nkubernetes not ready; KubeletNotReady: no network\n"), "{text}");
    }

    #[test]
    fn a_warning_is_shown_and_leaves_the_node_healthy() {
        let mut node = document();
        node.findings.push(Finding::warning(Kind::Mesh, "stick", "a\u{1b} stick", ""));
        let text = status(&node, UnixTime::from_secs(1012), Time::ZERO);
        assert!(text.contains("1 refused\nwarning    a? stick\n"), "{text}");
        let result = mesh_health(&node, false, Time::ZERO);
        assert!(result.is_ok(), "{result:?}");
    }

    #[test]
    fn a_machine_that_fell_back_says_why() {
        let mut node = document();
        node.system = Some("0.1.0-1 again, because 0.1.0-2 did not become good".to_owned());
        let text = status(&node, UnixTime::from_secs(1012), Time::ZERO);
        assert!(text.contains("1 refused\nsystem     0.1.0-1 again, because 0.1.0-2 did not become good\n"), "{text}");
    }

    #[test]
    fn a_lone_node_lists_the_addresses_that_it_asks() {
        let mut alone = document();
        alone.peers.clear();
        alone.gossip = [("alive".to_owned(), 1)].into();
        alone.asking = vec!["10.0.0.1:7946".to_owned(), "node1".to_owned()];
        alone.own.mode = "absent".to_owned();

        let text = status(&alone, UnixTime::EPOCH, Time::ZERO);
        assert!(
            text.ends_with(
                "wireguard  wg0 is not up: waiting for it\ngossip     1 alive\npeers      0, 0 connected, 0 refused\n\
             alone      asking 10.0.0.1:7946, node1; if they have other addresses now: 'node-agent join ADDRESS', or \
             NODE_JOIN=lan on one network\n"
            ),
            "{text}"
        );
        assert_eq!(peers(&alone, UnixTime::EPOCH), "no peers\n");

        alone.asking.clear();
        alone.findings.push(Finding::error(Kind::Mesh, "copy", "a copied\u{1b} disk", ""));
        let text = status(&alone, UnixTime::EPOCH, Time::ZERO);
        assert!(text.contains("\nwrong      a copied? disk\nalone "), "{text}");
        assert!(
            text.ends_with(
                "\nalone      no other node answers: waiting for one that joins, or 'node-agent join ADDRESS'\n"
            ),
            "{text}"
        );
    }

    #[test]
    fn a_node_that_searches_its_networks_says_so_and_for_how_long() {
        let mut first = document();
        first.peers.clear();
        first.gossip = [("alive".to_owned(), 1)].into();
        first.alone_since = Some(Time::from_secs(100));
        first.searching = true;

        let searching = "searching the networks of this host for nodes with the same cluster key, for 25s; a node of \
                         another network: 'node-agent join ADDRESS'\n";
        let text = status(&first, UnixTime::EPOCH, Time::from_secs(125));
        assert!(text.ends_with(&format!("\nalone      {searching}")), "{text}");
        // This may be the first node, and the others may wait until it is healthy.
        assert_eq!(
            mesh_health(&first, false, Time::from_secs(125)).unwrap(),
            "10.42.133.224 on wg0, 0 of 0 peers connected; searching for other nodes for 25s"
        );

        first.asking = vec!["10.0.0.1:7946".to_owned()];
        let text = status(&first, UnixTime::EPOCH, Time::from_secs(125));
        assert!(text.ends_with(&format!("\nalone      asking 10.0.0.1:7946, and {searching}")), "{text}");
        assert!(mesh_health(&first, false, Time::from_secs(125)).is_err());
    }

    #[test]
    fn a_node_that_was_expelled_says_so() {
        let mut node = document();
        node.expelled_by = Some("node2".to_owned());
        let text = status(&node, UnixTime::EPOCH, Time::ZERO);
        assert!(text.contains("\nexpelled   node2 has expelled this node: after "), "{text}");
        let message = mesh_health(&node, true, Time::ZERO).unwrap_err();
        assert!(message.starts_with("node2 has expelled this node: "), "{message}");
    }

    #[test]
    fn a_node_says_whether_it_is_in_the_mesh() {
        let mut node = document();
        assert_eq!(mesh_health(&node, false, Time::ZERO).unwrap(), "10.42.133.224 on wg0, 1 of 1 peers connected");

        node.peers[0].connected = false;
        assert_eq!(
            mesh_health(&node, false, Time::ZERO).unwrap_err(),
            "no tunnel to any of 1 peers; is udp open between the nodes?"
        );

        // A peer that gossip has lost does not make this node unhealthy.
        node.peers[0].status = "failed".to_owned();
        assert_eq!(mesh_health(&node, false, Time::ZERO).unwrap(), "10.42.133.224 on wg0, 0 of 0 peers connected");
        node.asking = vec!["10.0.0.1:7946".to_owned()];
        assert_eq!(
            mesh_health(&node, false, Time::ZERO).unwrap_err(),
            "no verified peer is alive, and 10.0.0.1:7946 does not answer; 'node-agent peers' says why one stays out"
        );

        node.reasons = vec!["unable to join 10.0.0.1: no route to host".to_owned()];
        assert_eq!(
            mesh_health(&node, false, Time::ZERO).unwrap_err(),
            "no verified peer is alive: unable to join 10.0.0.1: no route to host"
        );
        // A lone node is healthy if it is the bootstrap node, or if it has no addresses to join.
        let result = mesh_health(&node, true, Time::ZERO);
        assert!(result.is_ok(), "{result:?}");
        node.asking.clear();
        let result = mesh_health(&node, false, Time::ZERO);
        assert!(result.is_ok(), "{result:?}");

        let mut clash =
            Overlap { what: "10.42.126.0/24 is routed over eth0".to_owned(), hides: vec!["node2".to_owned()] };
        node.overlap = Some(clash.clone());
        let message = "10.42.126.0/24 is routed over eth0, which hides node2: take that away";
        assert_eq!(mesh_health(&node, true, Time::ZERO).unwrap_err(), message);
        let shown = status(&node, UnixTime::EPOCH, Time::ZERO);
        assert!(shown.contains(&format!("\noverlap    {message}\n")), "{shown}");

        clash.hides.clear();
        node.overlap = Some(clash);
        let health = mesh_health(&node, true, Time::ZERO);
        assert!(health.is_ok(), "{health:?}");
        let text = status(&node, UnixTime::EPOCH, Time::ZERO);
        assert!(text.contains("\noverlap    10.42.126.0/24 is routed over eth0, which "), "{text}");

        node.own.mode = "absent".to_owned();
        assert_eq!(mesh_health(&node, true, Time::ZERO).unwrap_err(), "wg0 is not up; run 'initctl restart wg0'");
        node.findings.push(Finding::error(Kind::Mesh, "a-copied-disk", "a copied disk", ""));
        assert_eq!(mesh_health(&node, true, Time::ZERO).unwrap_err(), "a copied disk");
    }
}
