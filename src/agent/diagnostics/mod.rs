//! Extracts from gossip's log why this node cannot communicate with others. `node-agent status` shows the reasons, so
//! that an operator need not search the log.

pub(crate) mod closed_ports;
pub(crate) mod nat_advice;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use tokio::sync::watch;
use tokio::time::sleep;

use crate::gossip_client::{MAX_RECONNECT_DELAY, Own};
use base::text::printable;
use closed_ports::Port;
use node::clock;
use node::rpc::Client;

/// A reason is valid for this many seconds: gossip repeats its line once a minute.
pub const REASON_LIFETIME_SECS: u64 = 130;
/// Maximum number of reasons of one kind: any node with the cluster's key can make gossip log many.
pub(super) const MAX_REASONS_PER_KIND: usize = 16;

/// The kind of a reason. Causes sort before their effects: for example, a key mismatch causes a failed join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReasonKind {
    /// Two machines have one name.
    Name,
    /// Two nodes have no key in common.
    Key,
    /// Two nodes announce one address.
    Address,
    /// UDP packets do not arrive.
    Udp,
    /// A member accepts no connection.
    Tcp,
    /// A node could not be joined.
    Unanswered,
}

/// A reason why nodes cannot communicate, with the remedy. Reasons are sorted by kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reason {
    /// Its kind.
    pub kind: ReasonKind,
    /// The text to show.
    pub text: String,
    /// The host that has another key, if that is the reason.
    pub host: Option<IpAddr>,
    /// The member that does not answer over UDP, if that is the reason.
    pub member: Option<String>,
}

impl Reason {
    /// A reason that concerns no particular host or member.
    pub fn new(kind: ReasonKind, text: String) -> Reason {
        Reason { kind, text, host: None, member: None }
    }
}

/// What gossip's log has shown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reasons {
    /// The reasons, each with the time of its last line in the log, in seconds since boot.
    logged: BTreeMap<Reason, u64>,
    /// The ports that are being tested, and whether each has proved to be closed.
    pub(super) ports: BTreeMap<Port, bool>,
}

impl Reasons {
    /// Records the reasons in a line of gossip's log. Returns whether any of them is new.
    fn add_log_line(&mut self, line: &str, now: u64) -> bool {
        self.logged.retain(|_, logged_at| now.saturating_sub(*logged_at) < REASON_LIFETIME_SECS);
        let mut new = false;
        for reason in reasons_in_line(line) {
            let alike = self.logged.keys().filter(|other| other.kind == reason.kind).count();
            if alike < MAX_REASONS_PER_KIND || self.logged.contains_key(&reason) {
                new |= self.logged.insert(reason, now).is_none();
            }
        }
        new
    }

    /// The reasons that are valid at `now`, sorted. Failed joins are included only while this node is `alone`.
    pub fn current(&self, alone: bool, now: u64) -> Vec<Reason> {
        let stands = |(reason, logged_at): &(&Reason, &u64)| {
            now.saturating_sub(**logged_at) < REASON_LIFETIME_SECS && (alone || reason.kind != ReasonKind::Unanswered)
        };
        self.logged.iter().filter(stands).map(|(reason, _)| reason.clone()).collect()
    }
}

/// What to do for a node with another key. The log does not show which of two nodes is the wrong one.
const OTHER_KEY_ADVICE: &str = "a node that is to join needs the key of 'node-agent invite' on a member; a member of an older \
                      version that has missed a change of the key needs an upgrade";

/// The reasons that a log line of `gossipd` or of Serf gives, each with its remedy.
fn reasons_in_line(line: &str) -> Vec<Reason> {
    let one = |kind, text| vec![Reason::new(kind, text)];
    let line = printable(line);
    let after = |mark: &str| line.split_once(mark).map(|(_, rest)| rest);
    let word = |text: &str| text.split([' ', ',']).next().unwrap_or_default().trim_end_matches('.').to_owned();
    let from = || after("from=").map(word).unwrap_or_else(|| "another node".to_owned());
    if let Some(other) = after("Node name conflicts with another node at ") {
        let other = word(other);
        let text = format!("the machine at {other} has the same name as this one: rename one of the two");
        return one(ReasonKind::Name, text);
    }
    if line.contains("no key here opens it") || line.contains("No installed keys could decrypt the message") {
        let from = from();
        let text = format!(
            "{} uses a key that this node does not have: it is of another cluster (see CLUSTER_AUTH_KEY), or one of the two \
             has a superseded key; {OTHER_KEY_ADVICE}",
            from.rsplit_once(':').map_or(&*from, |(host, _)| host)
        );
        let host = from.parse().ok().map(|from: SocketAddr| from.ip().to_canonical());
        return vec![Reason { host, ..Reason::new(ReasonKind::Key, text) }];
    }
    if line.contains("it is not encrypted") || line.contains("it is encrypted, and there is no key here") {
        let text = format!("{} and this node do not both have a key: give both the same CLUSTER_AUTH_KEY", from());
        return one(ReasonKind::Key, text);
    }
    if let Some(node) =
        line.strip_suffix(" answers over TCP, but not over UDP").and_then(|rest| rest.rsplit(' ').next())
    {
        let text = format!("{node} answers gossip over TCP, but not over UDP: open the port of gossip for UDP, too");
        return vec![Reason { member: Some(node.to_owned()), ..Reason::new(ReasonKind::Udp, text) }];
    }
    let Some(errors) = after("error joining: ") else { return Vec::new() };
    let reason = |(target, cause): (&str, &str)| {
        let remedy = match cause {
            CONNECTION_CLOSED => "; is its cluster key the same?",
            // A firewall that rejects a connection causes one of the last two.
            "i/o timeout" | "no route to host" | "connection refused" => {
                "; is that host up, and its gossip port open for TCP?"
            }
            _ => "",
        };
        Reason::new(ReasonKind::Unanswered, format!("unable to join {target}: {cause}{remedy}"))
    };
    failed_joins(errors).map(reason).collect()
}

/// Gossip closes the connection of a node with another key, without an error.
const CONNECTION_CLOSED: &str = "it closes the connection";

/// The targets of a join that failed, each with its cause, from the text that gossip has for them.
pub fn failed_joins(errors: &str) -> impl Iterator<Item = (&str, &str)> {
    errors.split("* Failed to ").filter_map(|error| {
        let (target, cause) =
            error.strip_prefix("join ").or(error.strip_prefix("resolve "))?.trim().split_once(": ")?;
        let cause =
            cause.strip_prefix("dial tcp ").and_then(|cause| cause.split_once(": ")).map_or(cause, |(_, rest)| rest);
        let cause = cause.strip_prefix("connect: ").unwrap_or(cause);
        Some((target, if cause == "EOF" { CONNECTION_CLOSED } else { cause }))
    })
}

/// Reads gossip's log, also after each restart of gossip, until `reasons` has no receiver any more.
pub async fn follow(own: Own, reasons: watch::Sender<Reasons>) {
    while !reasons.is_closed() {
        if let Ok(mut client) = Client::connect(&own.rpc, &own.password).await
            && client.monitor().await.is_ok()
        {
            while let Ok(line) = client.line().await {
                reasons.send_if_modified(|reasons| reasons.add_log_line(&line, clock::since_boot()));
                closed_ports::follow_line(&line, &reasons);
            }
        }
        sleep(MAX_RECONNECT_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_REASONS_PER_KIND, REASON_LIFETIME_SECS, ReasonKind, Reasons, reasons_in_line};

    #[test]
    fn a_line_of_the_log_becomes_a_reason() {
        let key = "198.18.71.73 uses a key that this node does not have: ";
        for (line, reason) in [
            (
                "[WARN] memberlist: Stream refused: no key here opens it from=198.18.71.73:40522 (and 3 more like it since)",
                key,
            ),
            ("[WARN] memberlist: Packet of another key refused: no key here opens it from=198.18.71.73:7946", key),
            (
                "[ERR] memberlist: failed to receive: No installed keys could decrypt the message from=198.18.71.73:7946",
                key,
            ),
            (
                "[WARN] serf: Node name conflicts with another node at 10.0.0.6:7946. Names must be unique! (Resolution enabled: true)",
                "the machine at 10.0.0.6:7946 has the same name as this one",
            ),
            (
                "[WARN] memberlist: Was able to connect over TCP but UDP probes failed, network may be misconfigured: node2 answers over TCP, \
                 but not over UDP",
                "node2 answers gossip over TCP, but not over UDP",
            ),
        ] {
            let meant = reasons_in_line(line);
            assert!(meant.len() == 1 && meant[0].text.starts_with(reason), "{line}: {meant:?}");
        }
        // The host may be an expelled node, so the advice must not be to copy the keyring to it.
        let reason = &reasons_in_line("Stream refused: no key here opens it from=10.0.0.1:1")[0];
        assert!(reason.host == Some([10, 0, 0, 1].into()) && !reason.text.contains("keyring"), "{reason:?}");
        assert_eq!(reasons_in_line("[WARN] serf: received old event mesh from time 2 (current: 9)"), []);
        let joining = "[WARN] agent: error joining: 2 errors occurred: * Failed to join 10.0.0.1: dial tcp 10.0.0.1:7946: connect: \
                       connection refused * Failed to resolve seed: lookup seed: no such host";
        assert_eq!(
            reasons_in_line(joining).into_iter().map(|reason| reason.text).collect::<Vec<_>>(),
            [
                "unable to join 10.0.0.1: connection refused; is that host up, and its gossip port open for TCP?",
                "unable to join seed: lookup seed: no such host",
            ]
        );
    }

    #[test]
    fn a_reason_stands_for_as_long_as_it_is_reported() {
        let mut reasons = Reasons::default();
        let refused = "memberlist: Stream refused: no key here opens it from=10.0.0.3:1";
        assert!(reasons.add_log_line(refused, 1000) && !reasons.add_log_line(refused, 1060));
        assert!(
            reasons.add_log_line("agent: error joining: 1 error occurred: * Failed to join 10.0.0.1: timeout", 1060)
        );
        assert_eq!([true, false].map(|alone| reasons.current(alone, 1060).len()), [2, 1]);
        assert_eq!(reasons.current(true, 1060 + REASON_LIFETIME_SECS), []);
        for host in 0..100 {
            reasons
                .add_log_line(&format!("memberlist: Stream refused: no key here opens it from=10.0.1.{host}:1"), 1200);
        }
        assert_eq!(reasons.current(true, 1200).len(), MAX_REASONS_PER_KIND);
        // Many reasons of one kind do not displace a reason of another kind.
        assert!(
            reasons.add_log_line(
                "serf: Node name conflicts with another node at 10.0.0.6:7946. Names must be unique!",
                1200
            )
        );
        assert_eq!(reasons.current(true, 1200)[0].kind, ReasonKind::Name);
    }

    #[test]
    fn a_cause_comes_before_what_follows_from_it() {
        let mut reasons = Reasons::default();
        for line in [
            "agent: error joining: 1 error occurred: * Failed to join 10.0.0.1: EOF",
            "memberlist: network may be misconfigured: node2 answers over TCP, but not over UDP",
            "memberlist: Stream refused: no key here opens it from=10.0.0.1:1",
            "serf: Node name conflicts with another node at 10.0.0.6:7946. Names must be unique!",
        ] {
            assert!(reasons.add_log_line(line, 1000), "{line}");
        }
        let kinds: Vec<ReasonKind> = reasons.current(true, 1000).into_iter().map(|reason| reason.kind).collect();
        assert_eq!(kinds, [ReasonKind::Name, ReasonKind::Key, ReasonKind::Udp, ReasonKind::Unanswered]);
    }
}
