//! Finds the members whose gossip port is closed for TCP. Gossip shows them as alive, because its probes use UDP, but
//! they get no key changes and no guests.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{MAX_REASONS_PER_KIND, Reason, ReasonKind, Reasons};
use base::text::printable;
use cluster::{Member, Status};
use node::report::Document;

/// The timeout of a connection, and the pause before the next one.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A port is reported after this many failures in a row. By then gossip has noticed a host that is down.
const MIN_FAILURES: u32 = 6;
/// The tests of a port end after this many. Gossip's next failure starts them again.
const MAX_FAILURES: u32 = 150;

/// The gossip port of a member, to which gossip was unable to connect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    name: String,
    address: SocketAddr,
}

impl Port {
    /// The port that a log line of `gossipd` or of Serf names.
    fn in_line(line: &str) -> Option<Port> {
        let (name, rest) = line.split_once("Push/Pull with ")?.1.split_once(" failed: dial tcp ")?;
        Some(Port { name: name.to_owned(), address: rest.split_once(": ")?.0.parse().ok()? })
    }
}

/// Starts to test the port that a line of gossip's log names, if it names one.
pub(super) fn follow_line(line: &str, reasons: &watch::Sender<Reasons>) {
    let Some(port) = Port::in_line(line) else { return };
    reasons.send_if_modified(|Reasons { ports, .. }| {
        if ports.len() < MAX_REASONS_PER_KIND && !ports.contains_key(&port) {
            ports.insert(port.clone(), false);
            tokio::spawn(test(port, reasons.clone()));
        }
        false
    });
}

/// Connects to the port until that succeeds.
async fn test(port: Port, reasons: watch::Sender<Reasons>) {
    for failures in 1..=MAX_FAILURES {
        sleep(RETRY_INTERVAL).await;
        if reasons.is_closed() || matches!(timeout(RETRY_INTERVAL, TcpStream::connect(port.address)).await, Ok(Ok(_))) {
            break;
        }
        if failures == MIN_FAILURES {
            reasons.send_modify(|reasons| reasons.ports.extend([(port.clone(), true)]));
        }
    }
    reasons.send_if_modified(|reasons| reasons.ports.remove(&port) == Some(true));
}

/// The advice for the closed ports of living members. Behind NAT gossip uses the tunnel, which has its own advice.
pub(crate) fn advice(reasons: &Reasons, document: &Document, members: &[Member]) -> Vec<Reason> {
    let plain = document.peers.iter().filter(|peer| peer.connected && peer.via.is_none() && !peer.nat);
    let living: Vec<&String> =
        plain.filter(|peer| peer.status == Status::Alive.word()).map(|peer| &peer.name).collect();
    // A member that has moved accepts no connection at its former address.
    let is_current = |Port { name, address }: &Port| {
        let is_there = |member: &Member| member.addr.to_canonical() == address.ip().to_canonical();
        living.contains(&name) && members.iter().any(|member| member.name == *name && is_there(member))
    };
    let closed = reasons.ports.iter().filter(|(port, is_closed)| **is_closed && is_current(port));
    let reason = |(Port { name, address }, _): (&Port, _)| {
        let name = printable(name);
        let text = format!(
            "{name} accepts no connection at {address}, so it misses changes of the key: open that port for TCP, too"
        );
        Reason::new(ReasonKind::Tcp, text)
    };
    closed.map(reason).collect()
}

#[cfg(test)]
mod tests {
    use super::{Member, Port, Reasons, Status, advice};
    use crate::sample_report::document;

    #[test]
    fn a_closed_port_is_named_once_it_is_confirmed_and_only_where_a_living_member_is() {
        let port = |name: &str| {
            let line =
                format!("[ERR] memberlist: Push/Pull with {name} failed: dial tcp [2001:db8::2]:7946: i/o timeout");
            Port::in_line(&line).unwrap()
        };
        assert_eq!(Port::in_line("[ERR] memberlist: Push/Pull with node2 failed: EOF"), None);
        let advice_at = |reasons: &Reasons, address: &str| {
            let (addr, status) = (address.parse().unwrap(), Status::Alive);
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
