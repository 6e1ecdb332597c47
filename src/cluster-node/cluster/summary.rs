//! What a node tells others about itself for `node-agent nodes`, and the datagrams that carry it.
//!
//! The datagrams travel through the tunnels, which authenticate the answering node. Pods and guests reach the mesh
//! under a member's address, so a request also proves the cluster's key.

use std::net::{Ipv4Addr, SocketAddrV4};

use serde::{Deserialize, Serialize};

use base::text::printable;
use findings::{Finding, Findings, Kind};
use k3s_policy::condition::Condition;
use k3s_policy::version_report::VersionReport;
use mesh::Keyring;
use mesh::keyring::MAC_BYTES;

/// The UDP port on which a node answers, on its mesh address.
pub const PORT: u16 = 7125;
/// The size limit of a datagram.
pub const MAX_DATAGRAM_BYTES: usize = 4096;
/// Length limits of the texts, in characters.
const MAX_PROBLEM_CHARS: usize = 600;
const MAX_STARTING_CHARS: usize = 250;
const MAX_VERSION_CHARS: usize = 64;
/// The text that replaces the warnings which do not fit into a datagram.
const MORE_WARNINGS: &str = "'node-agent status' on a server has more warnings";

const REQUEST: [u8; 4] = *b"SUM?";
const REPLY: [u8; 4] = *b"SUM!";
/// Separates the MAC of a request from that of a record.
const LABEL: &[u8] = b"clusteros-init summary request 1";

/// The random value by which a reply is matched with its request.
pub type Nonce = [u8; 16];

/// The state of a node. A value that the node does not know is `None`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Summary {
    /// The result of `node-agent status --check`.
    pub healthy: Option<bool>,
    /// Why it is not healthy, or why that is not known.
    pub problem: Option<String>,
    /// What it waits for, if it is starting and nothing is wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub starting: Option<String>,
    /// The version of its image if it is a disk appliance, otherwise that of its programs.
    pub version: Option<String>,
    /// The commit from which its programs were built. Debug builds and nodes of 0.1.0 name none.
    pub commit: Option<String>,
    /// Seconds since its PID 1 started.
    pub uptime_seconds: Option<u64>,
    /// The load average of the last minute.
    pub load: Option<f64>,
    /// The number of its processors.
    pub cpus: Option<usize>,
    /// Its memory, without the page cache.
    pub memory: Option<Usage>,
    /// The file system of its state.
    pub disk: Option<Usage>,
    /// Its state in Kubernetes; `None` if k3s does not run there.
    pub kubernetes: Option<Kubernetes>,
    /// The version of its k3s; `None` if k3s is not enabled there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub k3s: Option<VersionReport>,
    /// Its cluster.yaml; `None` if its version has no such file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<SharedConfig>,
    /// The copy of its data, with the holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopyAge>,
    /// The copies that it holds, each with its source.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub holds: Vec<CopyAge>,
    /// The messages of its findings about etcd, nodes, ports and budgets, under the JSON key that earlier releases
    /// read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Its findings.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
    /// The number of further findings that did not fit into the datagram.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more_findings: Option<usize>,
}

/// A copy of one node's data on another.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct CopyAge {
    /// The name of the other node.
    pub node: String,
    pub age_seconds: u64,
}

impl CopyAge {
    /// The number of copies that a summary lists.
    const MAX_HELD: usize = 8;

    fn sanitized(self) -> CopyAge {
        CopyAge { node: printable(&self.node).chars().take(MAX_VERSION_CHARS).collect(), ..self }
    }
}

/// The state of cluster.yaml on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct SharedConfig {
    /// Whether the node takes the file. Only a machine does.
    pub is_machine: bool,
    /// The name of the version that is applied.
    pub version: Option<String>,
    /// The name of a later version that is not applied yet.
    pub pending: Option<String>,
    /// The start of the SHA-256 of each key in its `authorized_keys`.
    pub logins: Vec<String>,
    /// Always set. Without it, 0.4.1 refuses to sign for the machine with a key that is not Ed25519.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub verifies_all_keys: bool,
    /// While it has no cluster.yaml: a digest of each value of its node.yaml that machines can share.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub own_values: Vec<String>,
}

impl SharedConfig {
    /// The length of an entry of `logins` or `own_values`.
    pub const LOGIN_CHARS: usize = 8;
    /// The limit of the number of entries in each of these two lists.
    const MAX_LOGINS: usize = 40;
    const MAX_NAME_CHARS: usize = 28;

    fn sanitized(self) -> SharedConfig {
        let short =
            |text: &str, limit| text.chars().filter(|it| it.is_ascii_hexdigit() || *it == '-').take(limit).collect();
        let digests =
            |all: &[String]| all.iter().take(Self::MAX_LOGINS).map(|it| short(it, Self::LOGIN_CHARS)).collect();
        SharedConfig {
            version: self.version.map(|name| short(&name, Self::MAX_NAME_CHARS)),
            pending: self.pending.map(|name| short(&name, Self::MAX_NAME_CHARS)),
            logins: digests(&self.logins),
            own_values: digests(&self.own_values),
            ..self
        }
    }
}

/// How much of a resource is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Usage {
    /// What is not available.
    pub used_bytes: u64,
    /// What there is.
    pub total_bytes: u64,
}

/// The state of a node in Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kubernetes {
    /// Its condition is `Ready`.
    Ready,
    /// It is ready, and cordoned.
    Cordoned,
    /// It is ready, but evicts pods for lack of disk space, memory or pids.
    Evicting,
    /// Its condition is not `Ready`.
    NotReady,
    /// k3s has never been up, and is starting.
    Starting,
    /// k3s was stopped on request.
    Off,
    /// k3s did not answer, or the node is of a later version with more states.
    #[serde(other)]
    Unknown,
}

impl Kubernetes {
    /// The state that `condition` stands for.
    pub fn of(condition: &Condition) -> Kubernetes {
        match condition.ready {
            _ if condition.off => Kubernetes::Off,
            _ if condition.is_first_start => Kubernetes::Starting,
            Some(true) if !condition.pressure.is_empty() => Kubernetes::Evicting,
            Some(true) if condition.cordoned || condition.drained.is_some() => Kubernetes::Cordoned,
            Some(true) => Kubernetes::Ready,
            Some(false) => Kubernetes::NotReady,
            None => Kubernetes::Unknown,
        }
    }

    /// The state as one word.
    pub const fn word(self) -> &'static str {
        match self {
            Kubernetes::Ready => "Ready",
            Kubernetes::Cordoned => "cordoned",
            Kubernetes::Evicting => "evicting",
            Kubernetes::NotReady => "NotReady",
            Kubernetes::Starting => "starting",
            Kubernetes::Off => "off",
            Kubernetes::Unknown => "unknown",
        }
    }
}

impl Summary {
    /// Sets the health and the findings. Findings about missing members are left out, because the node that asks
    /// detects those itself.
    #[must_use]
    pub fn with_findings(self, all: &Findings) -> Summary {
        let warnings = all.iter().filter(|finding| matches!(finding.kind, Kind::Etcd | Kind::Kubernetes));
        Summary {
            healthy: Some(all.problem().is_none()),
            problem: all.problem(),
            warnings: warnings.map(Finding::to_string).collect(),
            findings: all.iter().filter(|finding| finding.kind != Kind::Missing).cloned().collect(),
            ..self
        }
    }

    /// Shortens the texts, and replaces their control characters.
    pub fn sanitized(self) -> Summary {
        let short = |text: Option<String>, limit| text.map(|text| printable(&text).chars().take(limit).collect());
        Summary {
            problem: short(self.problem, MAX_PROBLEM_CHARS),
            starting: short(self.starting, MAX_STARTING_CHARS),
            version: short(self.version, MAX_VERSION_CHARS),
            commit: short(self.commit, MAX_VERSION_CHARS),
            config: self.config.map(SharedConfig::sanitized),
            copy: self.copy.map(CopyAge::sanitized),
            holds: self.holds.into_iter().take(CopyAge::MAX_HELD).map(CopyAge::sanitized).collect(),
            warnings: self.warnings.iter().map(|text| printable(text)).collect(),
            findings: self.findings.into_iter().map(Finding::sanitized).collect(),
            ..self
        }
    }
}

/// The request that the socket `from` sends to the node at `to`. Its MAC covers both addresses, so it is invalid for
/// any other sender or receiver.
pub fn request(keyring: &Keyring, from: SocketAddrV4, to: Ipv4Addr, nonce: Nonce) -> Vec<u8> {
    [&REQUEST[..], &nonce, &keyring.tag(&mac_input(from, to, nonce))].concat()
}

/// The nonce of a request; `None` unless it was made with a key of `keyring`.
pub fn parse_request(keyring: &Keyring, from: SocketAddrV4, to: Ipv4Addr, datagram: &[u8]) -> Option<Nonce> {
    let (nonce, tag) = datagram.strip_prefix(&REQUEST)?.split_first_chunk()?;
    let tag: &[u8; MAC_BYTES] = tag.try_into().ok()?;
    keyring.verify_tag(&mac_input(from, to, *nonce), tag).then_some(*nonce)
}

/// The bytes that the MAC of a request covers.
fn mac_input(from: SocketAddrV4, to: Ipv4Addr, nonce: Nonce) -> Vec<u8> {
    [LABEL, &from.ip().octets(), &from.port().to_be_bytes(), &to.octets(), &nonce].concat()
}

/// The reply to the request with `nonce`. Unless `is_final` is set, another reply follows. A summary that is too large
/// loses its last findings, and then its last warnings.
pub fn reply(nonce: Nonce, is_final: bool, summary: &Summary) -> Vec<u8> {
    let mut summary = summary.clone().sanitized();
    loop {
        let json = serde_json::to_vec(&summary).unwrap_or_default();
        let datagram = [&REPLY[..], &nonce, &[is_final.into()], &json].concat();
        if datagram.len() <= MAX_DATAGRAM_BYTES {
            return datagram;
        }

        if summary.findings.pop().is_some() {
            *summary.more_findings.get_or_insert(0) += 1;
            continue;
        }
        // Each round replaces one more warning by the notice.
        summary.warnings.retain(|text| text != MORE_WARNINGS);
        let Some(last) = summary.warnings.last_mut() else { return datagram };
        MORE_WARNINGS.clone_into(last);
    }
}

/// Whether a reply is final, and its summary; `None` unless it answers the request with `nonce`.
pub fn parse_reply(nonce: Nonce, datagram: &[u8]) -> Option<(bool, Summary)> {
    let (is_final, json) = datagram.strip_prefix(&REPLY)?.strip_prefix(&nonce)?.split_first()?;
    Some((*is_final != 0, serde_json::from_slice::<Summary>(json).ok()?.sanitized()))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use super::{Keyring, Kubernetes, MAX_DATAGRAM_BYTES, Summary, parse_reply, parse_request, reply, request};
    use base::rng::{Rng, SplitMix64};

    #[test]
    fn a_request_needs_a_key_of_the_cluster_and_its_own_addresses() {
        let old = &[1; 32][..];
        let new = &[2; 32][..];
        let from = SocketAddrV4::new(Ipv4Addr::new(10, 42, 0, 1), 9);
        let to = Ipv4Addr::new(10, 42, 0, 2);
        let datagram = request(&Keyring::new([old]), from, to, [7; 16]);
        let keyring = Keyring::new([new, old]);

        assert_eq!(parse_request(&keyring, from, to, &datagram), Some([7; 16]));
        assert_eq!(parse_request(&Keyring::new([new]), from, to, &datagram), None);
        assert_eq!(parse_request(&keyring, SocketAddrV4::new(*from.ip(), 10), to, &datagram), None);
        assert_eq!(parse_request(&keyring, from, *from.ip(), &datagram), None);

        let none = Keyring::default();
        assert_eq!(parse_request(&none, from, to, &request(&none, from, to, [7; 16])), None);
        assert!((0..datagram.len()).all(|end| parse_request(&keyring, from, to, &datagram[..end]).is_none()));
    }

    #[test]
    fn a_reply_fits_into_a_datagram_and_has_no_control_characters() {
        let long = Some("🚀".repeat(9000));
        let datagram = reply(
            [7; 16],
            true,
            &Summary { problem: long.clone(), version: long.clone(), commit: long, ..Summary::default() },
        );
        assert!(datagram.len() < MAX_DATAGRAM_BYTES - 400, "{}", datagram.len());
        assert!(parse_reply([7; 16], &datagram).is_some());
        assert_eq!(parse_reply([8; 16], &datagram), None);

        let datagram = reply([7; 16], true, &Summary { warnings: vec!["\n".repeat(1500); 9], ..Summary::default() });
        let kept = "?".repeat(1500);
        assert_eq!(parse_reply([7; 16], &datagram).unwrap().1.warnings, [&kept, &kept, super::MORE_WARNINGS]);

        let json = br#"{"problem":"a\n\u001b[2J\u202e","kubernetes":"later","more":1}"#;
        let (is_final, summary) = parse_reply([7; 16], &[&b"SUM!"[..], &[7; 16], &[0], json].concat()).unwrap();
        assert!(!is_final);
        assert_eq!(summary.problem.as_deref(), Some("a??[2J?"));
        assert_eq!(summary.kubernetes, Some(Kubernetes::Unknown));
    }

    #[test]
    fn arbitrary_and_damaged_datagrams_cause_no_panic() {
        let from = SocketAddrV4::new(Ipv4Addr::new(10, 42, 0, 1), 9);
        let to = Ipv4Addr::new(10, 42, 0, 2);
        let keyring = Keyring::new([&[1; 32][..]]);
        let mut rng = SplitMix64(1);
        let summary =
            Summary { problem: Some("a 🚀".to_owned()), load: Some(0.5), cpus: Some(2), ..Summary::default() };
        let valid = [request(&keyring, from, to, [7; 16]), reply([7; 16], true, &summary)];

        for original in valid.iter().cycle().take(4000) {
            let mut bytes = original.clone();
            let at = rng.below(original.len());
            match rng.below(4) {
                0 => bytes.truncate(at),
                1 => rng.fill(&mut bytes[at..]),
                2 => bytes.insert(at, rng.next() as u8),
                _ => bytes[at] ^= 1 << rng.below(8),
            }

            assert!(parse_request(&keyring, from, to, &bytes).is_none() || bytes == *original);
            let problem = parse_reply([7; 16], &bytes).and_then(|(_, summary)| summary.problem);
            let text = problem.unwrap_or_default();
            assert!(!text.contains(char::is_control), "{text:?}");
        }
    }
}
