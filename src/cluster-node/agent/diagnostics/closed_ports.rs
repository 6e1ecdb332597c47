//! Finds the members whose gossip port is closed for TCP. Gossip shows them as alive, because its probes use UDP, but
//! they get no key changes and no guests.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::reasons::{MAX_REASONS_PER_KIND, Port, Reason, ReasonKind, Reasons};
use cluster::{Member, Status};
use gossip::problem::Problem;
use network::report::Document;

/// The timeout of a connection, and the pause before the next one.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A port is reported after this many failures in a row. By then gossip has noticed a host that is down.
const MIN_FAILURES: u32 = 6;
/// The tests of a port end after this many failures. Gossip's next failure to connect starts them again.
const MAX_FAILURES: u32 = 150;

/// If `problem` says that gossip was unable to connect to a member, starts testing that member's port.
pub(super) fn start_test(problem: &Problem, reasons: &watch::Sender<Reasons>) {
    let Problem::NoTcp(name, address) = problem else { return };
    let port = Port { name: name.to_string(), address: *address };
    reasons.send_if_modified(|Reasons { ports, .. }| {
        if ports.len() < MAX_REASONS_PER_KIND && !ports.contains_key(&port) {
            ports.insert(port.clone(), false);
            tokio::spawn(test(port, reasons.clone()));
        }
        // The report has not changed yet.
        false
    });
}

/// Connects to the port until that succeeds, at most [`MAX_FAILURES`] times. From [`MIN_FAILURES`] on, `reasons` shows
/// the port as closed.
async fn test(port: Port, reasons: watch::Sender<Reasons>) {
    for failures in 1..=MAX_FAILURES {
        sleep(RETRY_INTERVAL).await;
        let has_no_receiver = reasons.is_closed();
        if has_no_receiver {
            break;
        }

        let connected = timeout(RETRY_INTERVAL, TcpStream::connect(port.address)).await;
        if matches!(connected, Ok(Ok(_))) {
            break;
        }
        if failures == MIN_FAILURES {
            reasons.send_modify(|reasons| {
                reasons.ports.insert(port.clone(), true);
            });
        }
    }

    // The report changes only if it has listed the port as closed.
    reasons.send_if_modified(|reasons| reasons.ports.remove(&port) == Some(true));
}

/// The advice for the closed ports of living members. Members behind NAT are left out: gossip reaches them through the
/// tunnel, which has its own advice.
pub(crate) fn advice(reasons: &Reasons, document: &Document, members: &[Member]) -> Vec<Reason> {
    let is_detoured = |peer: &network::report::Peer| peer.via.is_some() || peer.nat || peer.other_address;
    let direct = document.peers.iter().filter(|peer| peer.connected && !is_detoured(peer));
    let living: Vec<&String> =
        direct.filter(|peer| peer.status == Status::Alive.word()).map(|peer| &peer.name).collect();

    let mut advice = Vec::new();
    for (port, is_closed) in &reasons.ports {
        if *is_closed && living.contains(&&port.name) && is_at_present_address(port, members) {
            advice.push(closed_port(port));
        }
    }
    advice
}

/// Whether the member still has the address of this port. One that has moved accepts no connection at its former one.
fn is_at_present_address(port: &Port, members: &[Member]) -> bool {
    let host = port.address.ip().to_canonical();
    members.iter().any(|member| member.name == port.name && member.addr.to_canonical() == host)
}

fn closed_port(Port { name, address }: &Port) -> Reason {
    let text = format!(
        "{name} accepts no connection at {address}, so it misses changes of the key: open that port for TCP, too"
    );
    Reason::new(ReasonKind::Tcp, text)
}

#[cfg(test)]
mod tests {
    use super::{Member, Port, Reasons, Status, advice};
    use crate::sample_report::document;

    #[test]
    fn a_closed_port_is_named_once_it_is_confirmed_and_only_where_a_living_member_is() {
        let port = |name: &str| Port { name: name.to_owned(), address: "[2001:db8::2]:7946".parse().unwrap() };
        let advice_at = |reasons: &Reasons, address: &str| {
            let addr = address.parse().unwrap();
            let status = Status::Alive;
            let member =
                |name: &str| Member { name: name.to_owned(), addr, port: 7946, tags: Default::default(), status };
            advice(reasons, &document(), &["node2", "node3"].map(member))
        };

        let mut reasons = Reasons::default();
        reasons.ports.extend([(port("node2"), false), (port("node3"), true)]);
        assert_eq!(advice_at(&reasons, "2001:db8::2"), []);

        reasons.ports.insert(port("node2"), true);
        assert_eq!(advice_at(&reasons, "2001:db8::7"), []);

        let [reason] = &advice_at(&reasons, "2001:db8::2")[..] else { panic!("not one reason") };
        assert!(reason.text.starts_with("node2 accepts no connection at [2001:db8::2]:7946, "), "{reason:?}");
    }
}
