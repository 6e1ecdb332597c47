//! Evaluates this node's connection to the mesh, from its last report.

pub mod current;

use crate::firewall;
use crate::report::{Document, Own, Peer, expelled, missing};
use crate::wg::Mode;
use base::Time;
use cluster::Status;
use cluster::membership::Standing;
use findings::connection::Connection;
use findings::{Finding, Kind, Severity};

/// The findings in `document`, causes before their effects.
pub fn findings(document: &Document, is_bootstrap: bool, uptime: Time) -> Vec<Finding> {
    let error = |key, message: String| Finding::from_message(Severity::Error, Kind::Mesh, key, message);
    let Own { interface, mode, .. } = &document.own;
    let has_interface = mode != Mode::word(None);

    let mut all = Vec::new();
    if let Some(remedy) = &document.left {
        all.push(Finding::error(Kind::Membership, "left", "this node has left the cluster", remedy));
    }
    if let Some(why) = document.news.stale(uptime) {
        all.push(error("stale", why));
    }
    if let Some(by) = &document.expelled_by {
        all.push(Finding::from_message(Severity::Error, Kind::Membership, "expelled", expelled(by)));
    }
    all.extend(document.findings.iter().cloned());
    if !has_interface {
        all.push(error("interface", format!("{interface} is not up; run 'initctl restart wg0'")));
    }
    if let Some(clash) = &document.overlap
        && !clash.hides.is_empty()
    {
        all.push(error("overlap", clash.to_string()));
    }

    // The other nodes refuse a node that is no member, so its findings about them would be false.
    if is_in_cluster(document) {
        let hidden = document.overlap.as_ref().map(|clash| clash.hides.as_slice()).unwrap_or_default();
        let is_caused_by_overlap =
            |it: &Finding| it.kind == Kind::Tunnel && it.peers.iter().all(|peer| hidden.contains(peer));
        let findings = connection(document, is_bootstrap).findings();
        all.extend(findings.into_iter().filter(|it| has_interface && !is_caused_by_overlap(it)));
        all.extend(missing::findings(&document.missing));
    }

    let drops = document.host_firewall_drops.warning(interface);
    all.extend(drops.map(|message| Finding::from_message(Severity::Warning, Kind::Firewall, "host", message)));
    all.extend(document.firewall.iter().flat_map(of_firewall));
    all
}

fn is_in_cluster(document: &Document) -> bool {
    document.membership.standing == Standing::Member && document.expelled_by.is_none() && document.left.is_none()
}

/// The findings about the firewall: ports or a mesh that are open although they should be closed, and mistakes in
/// node.yaml.
fn of_firewall(status: &firewall::Status) -> Vec<Finding> {
    let open = if status.is_unhealthy() {
        Some(Finding::from_message(Severity::Error, Kind::Firewall, "ports", status.text()))
    } else if status.mesh == firewall::Mesh::Open {
        Some(Finding::from_message(Severity::Warning, Kind::Firewall, "mesh", status.text()))
    } else {
        None
    };

    let mut findings = Vec::from_iter(open);
    for mistake in &status.mistakes {
        let message = format!("node.yaml, {mistake}");
        findings.push(Finding::from_message(Severity::Warning, Kind::Firewall, "mistake", message));
    }
    findings
}

fn connection(document: &Document, is_bootstrap: bool) -> Connection {
    let alive = document.peers.iter().filter(|peer| peer.verified && peer.status == Status::Alive.word());
    let mut cut_off: Vec<&Peer> = document.peers.iter().filter(|peer| peer.is_cut_off()).collect();
    // A forwarded path fails with the tunnel to its relay, so the direct tunnels come first: their reason is the root
    // cause.
    cut_off.sort_by_key(|peer| peer.via.is_some());

    Connection {
        connected: alive.clone().filter(|peer| peer.connected).count(),
        alive: alive.map(|peer| peer.name.clone()).collect(),
        cut_off: cut_off.iter().map(|peer| (peer.name.clone(), peer.why.clone().unwrap_or_default())).collect(),
        missing: document.missing.iter().map(|member| member.name.clone()).collect(),
        asking: document.asking.clone(),
        is_bootstrap,
        reason: document.reasons.first().cloned(),
        port: document.own.port,
    }
}

/// The state of a healthy node, as one line.
pub fn summary(document: &Document, uptime: Time) -> String {
    let Own { address, interface, .. } = &document.own;
    let Connection { alive, connected, .. } = connection(document, false);

    let mut parts = vec![format!("{address} on {interface}, {connected} of {} peers connected", alive.len())];
    if let Some(duration) = document.searched(uptime) {
        parts.push(format!("searching for other nodes for {duration}"));
    }
    if let Some(status) = &document.firewall
        && status.mesh == firewall::Mesh::Open
    {
        parts.push(status.text());
    }
    if let Some(condition) = &document.kubernetes {
        parts.push(format!("in Kubernetes it is {}", condition.text()));
    }
    parts.join("; ")
}

/// The explanatory lines of the status, each with its label.
pub fn notes(document: &Document, uptime: Time) -> Vec<(&'static str, String)> {
    let mut notes: Vec<_> = document.membership.notes().into_iter().map(|note| ("note", note)).collect();
    let is_in_no_finding =
        |reason: &&String| !document.findings.iter().any(|it| it.to_string().contains(reason.as_str()));
    notes.extend(document.reasons.iter().filter(is_in_no_finding).map(|reason| ("because", reason.clone())));
    notes.extend(document.peers.iter().filter_map(crate::probe::path_mtu::note).map(|note| ("mtu", note)));
    notes.extend(document.overlap.iter().map(|clash| ("overlap", clash.to_string())));

    // The count includes this node.
    let is_alone = document.gossip.get(Status::Alive.word()).is_none_or(|alive| *alive < 2);
    if is_in_cluster(document) && is_alone {
        notes.push(("alone", search(document, uptime)));
    }
    notes
}

/// What this node does to find others while it is alone.
fn search(document: &Document, uptime: Time) -> String {
    let asking = document.asking.join(", ");
    match document.searched(uptime) {
        Some(duration) => {
            let asking = if asking.is_empty() { String::new() } else { format!("asking {asking}, and ") };
            format!(
                "{asking}searching the networks of this host for nodes with the same cluster key, for {duration}; a node of \
                 another network: 'node-agent join ADDRESS'"
            )
        }
        None if asking.is_empty() => {
            "no other node answers: waiting for one that joins, or 'node-agent join ADDRESS'".to_owned()
        }
        None => format!(
            "asking {asking}; if they have other addresses now: 'node-agent join ADDRESS', or NODE_JOIN=lan on one network"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::{Document, Kind, Peer, Standing, Status, findings};
    use crate::sample_report::document;
    use crate::wg::LinkStatus;
    use base::UnixTime;
    use cluster::pathfinder::Outage;
    use cluster::sightings::Missing;
    use mesh::WgKey;
    use mesh::peers::{Observed, ObservedPeer};

    fn last_finding(document: &Document, kind: &Kind) -> Option<String> {
        findings(document, true, base::Time::ZERO)
            .iter()
            .rfind(|finding| finding.kind == *kind)
            .map(ToString::to_string)
    }

    #[test]
    fn a_superseded_node_advises_no_expulsion() {
        let mut document = document();
        let node_id = mesh::Identity::from_seed(&[1; 32]).node_id().clone();
        let name = "node1".to_owned();
        document.missing =
            vec![Missing { name, node_id, last_seen: None, left: false, is_left_out: false, addresses: Vec::new() }];
        assert!(last_finding(&document, &Kind::Missing).is_some());
        document.membership.standing = Standing::Superseded { says: "node1".to_owned() };
        let found = last_finding(&document, &Kind::Missing);
        assert!(found.is_none(), "{found:?}");
    }

    #[test]
    fn a_recent_handshake_does_not_hide_an_outage_and_a_name_conflict_explains_it() {
        let key: WgKey = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=".parse().unwrap();
        let psk = mesh::keyring::Psk::none();
        let handshake = Some(UnixTime::from_secs(1000));
        let peer =
            ObservedPeer { key, endpoint: None, allowed: Vec::new(), keepalive: 0, psk, handshake, rx: 0, tx: 0 };
        let device = Observed { peers: vec![peer], ..Observed::default() };

        for outage in [None, Some(Outage::NoCommonPeer)] {
            let mut document = document();
            document.peers[0].key = Some(key.to_string());
            document.peers[0].outage = outage;

            document.observe("kernel", LinkStatus::default(), Some(&device), UnixTime::from_secs(1030));
            assert_eq!(document.peers[0].connected, outage.is_none());
            assert_eq!(last_finding(&document, &Kind::Tunnel).is_some(), outage.is_some());

            document.name_conflict = Some("the same name".to_owned());
            document.observe("kernel", LinkStatus::default(), Some(&device), UnixTime::from_secs(1030));
            assert_eq!(document.peers[0].why.as_deref(), outage.map(|_| "the same name"));
        }
    }

    #[test]
    fn a_blocked_tunnel_is_named_before_the_paths_through_it() {
        let mut document = document();
        let cut_off = |name: &str, via: Option<&str>, why: &str| Peer {
            via: via.map(str::to_owned),
            outage: Some(Outage::NoCommonPeer),
            why: Some(why.to_owned()),
            ..Peer::new(name, Status::Alive)
        };
        document.peers = vec![cut_off("pc", Some("server"), "is server up?"), cut_off("server", None, "is UDP open?")];
        assert_eq!(last_finding(&document, &Kind::Tunnel).as_deref(), Some("no path to server, pc: is UDP open?"));
    }
}
