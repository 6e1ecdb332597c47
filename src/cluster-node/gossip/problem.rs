//! Typed reasons why this node cannot communicate with another one, and their encoding in the RPC.
//!
//! Serf only logs them. `gossipd` also sends them to the clients that request `problems`, or a `join` with `Failures`.

use std::fmt::{self, Display, Formatter};
use std::net::SocketAddr;

use crate::Name;
use crate::wire::Refusal;
use crate::wire::msgpack::{Malformed, Pack, Reader, Unpack, Writer, record};
use crate::wire::tags::Tags;

/// A reason why this node cannot communicate with another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// The node at this address has the name of this node.
    NameConflict(SocketAddr),
    /// No key of this node decrypts a message. The address is its source, if the other node began the exchange.
    UnknownKey(Option<SocketAddr>),
    /// Only one of the two nodes encrypts. The address is as in [`Problem::UnknownKey`].
    EncryptionMismatch(Option<SocketAddr>),
    /// This member answers pings over TCP, but not over UDP.
    NoUdp(Name),
    /// This member answers over UDP again, which ends its [`Problem::NoUdp`].
    UdpRestored(Name),
    /// Another member has declared this node failed, and no ping had arrived for a while.
    DeclaredFailed,
    /// Another member has these tags for this node's name and address. The tags come from an earlier run of this node,
    /// or from another node with the same name and the same private address.
    OtherTags(Tags),
    /// This member has not accepted the TCP connection for a push/pull at this address.
    NoTcp(Name, SocketAddr),
    /// A join has reached none of its targets; this is one of them.
    JoinFailed(JoinFailure),
}

impl Problem {
    /// The problem behind a refused message; `None` unless the message was refused for a mismatch of keys.
    pub(crate) fn of_refusal(refusal: Refusal, from: Option<SocketAddr>) -> Option<Problem> {
        match refusal {
            Refusal::Key => Some(Problem::UnknownKey(from)),
            Refusal::Plain | Refusal::Encrypted => Some(Problem::EncryptionMismatch(from)),
            Refusal::Label | Refusal::Replayed | Refusal::Checksum | Refusal::Malformed(_) => None,
        }
    }
}

/// The failure of one target of a join.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinFailure {
    /// The address that was tried, or the target as it was given if it did not resolve.
    pub target: String,
    /// Whether the host accepted the TCP connection.
    pub connected: bool,
    pub cause: Cause,
}
record!(JoinFailure { "Target" => target, "Connected" => connected, "Cause" => cause });

/// Why a lookup or a TCP exchange failed. It is displayed and encoded as Go's name for the error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Cause {
    /// The other side closed the connection without a reply, as a node with another key does.
    #[default]
    Closed,
    /// The stream timeout has passed.
    TimedOut,
    /// `ECONNREFUSED`.
    Refused,
    /// `EHOSTUNREACH`.
    NoRoute,
    /// Any other error, with its text for people.
    Other(String),
}

impl Cause {
    /// Go's name for the error.
    pub fn as_str(&self) -> &str {
        match self {
            Cause::Closed => "EOF",
            Cause::TimedOut => "i/o timeout",
            Cause::Refused => "connection refused",
            Cause::NoRoute => "no route to host",
            Cause::Other(text) => text,
        }
    }
}

impl From<&str> for Cause {
    fn from(name: &str) -> Cause {
        let mut known = [Cause::Closed, Cause::TimedOut, Cause::Refused, Cause::NoRoute].into_iter();
        known.find(|cause| cause.as_str() == name).unwrap_or_else(|| Cause::Other(name.to_owned()))
    }
}

impl Display for Cause {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Pack for Cause {
    fn pack(&self, out: &mut Writer) {
        self.as_str().pack(out);
    }
}

impl Unpack for Cause {
    fn unpack(reader: &mut Reader<'_>) -> Result<Cause, Malformed> {
        Ok(Cause::from(reader.get::<String>()?.as_str()))
    }
}

/// A [`Problem`] as the RPC sends it.
#[derive(Debug, Default)]
pub struct ProblemRecord {
    kind: String,
    member: Option<Name>,
    address: Option<String>,
    failure: Option<JoinFailure>,
    tags: Tags,
}
record!(ProblemRecord { "Kind" => kind, "Member" => member, "Addr" => address, "Failure" => failure, "Tags" => tags });

impl From<Problem> for ProblemRecord {
    fn from(problem: Problem) -> ProblemRecord {
        let of_kind = |kind: &str| ProblemRecord { kind: kind.to_owned(), ..ProblemRecord::default() };
        let text = |address: SocketAddr| address.to_string();

        match problem {
            Problem::OtherTags(tags) => ProblemRecord { tags, ..of_kind("other-tags") },
            Problem::UdpRestored(member) => ProblemRecord { member: Some(member), ..of_kind("udp-restored") },
            Problem::DeclaredFailed => of_kind("declared-failed"),
            Problem::NameConflict(other) => ProblemRecord { address: Some(text(other)), ..of_kind("name-conflict") },
            Problem::UnknownKey(from) => ProblemRecord { address: from.map(text), ..of_kind("unknown-key") },
            Problem::EncryptionMismatch(from) => {
                ProblemRecord { address: from.map(text), ..of_kind("encryption-mismatch") }
            }
            Problem::NoUdp(member) => ProblemRecord { member: Some(member), ..of_kind("no-udp") },
            Problem::NoTcp(member, address) => {
                ProblemRecord { member: Some(member), address: Some(text(address)), ..of_kind("no-tcp") }
            }
            Problem::JoinFailed(failure) => ProblemRecord { failure: Some(failure), ..of_kind("join-failed") },
        }
    }
}

impl ProblemRecord {
    /// Decodes the problem. `None` if its kind was added by a later version, or if a required field is missing.
    pub fn problem(self) -> Option<Problem> {
        let address = self.address.and_then(|address| address.parse().ok());
        Some(match self.kind.as_str() {
            "name-conflict" => Problem::NameConflict(address?),
            "unknown-key" => Problem::UnknownKey(address),
            "encryption-mismatch" => Problem::EncryptionMismatch(address),
            "no-udp" => Problem::NoUdp(self.member?),
            "udp-restored" => Problem::UdpRestored(self.member?),
            "declared-failed" => Problem::DeclaredFailed,
            "other-tags" => Problem::OtherTags(self.tags),
            "no-tcp" => Problem::NoTcp(self.member?, address?),
            "join-failed" => Problem::JoinFailed(self.failure?),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause, JoinFailure, Problem, ProblemRecord};
    use crate::wire::msgpack::{Flavour, read, written};

    #[test]
    fn a_problem_is_decoded_as_it_was_encoded_and_an_unknown_kind_is_skipped() {
        let decoded = |record: ProblemRecord| read::<ProblemRecord>(&written(Flavour::Rpc, &record)).unwrap().problem();
        let address = "[2001:db8::2]:7946".parse().unwrap();
        let causes = [Cause::Closed, Cause::TimedOut, Cause::Refused, Cause::NoRoute, Cause::Other("x".to_owned())];
        let joins = causes.map(|cause| JoinFailure { target: "seed".to_owned(), connected: true, cause });
        let others = [
            Problem::NameConflict(address),
            Problem::UnknownKey(Some(address)),
            Problem::EncryptionMismatch(None),
            Problem::NoUdp("node2".into()),
            Problem::UdpRestored("node2".into()),
            Problem::DeclaredFailed,
            Problem::OtherTags([("id".into(), "other".into())].into()),
            Problem::NoTcp("node2".into(), address),
        ];

        for problem in joins.map(Problem::JoinFailed).into_iter().chain(others) {
            assert_eq!(decoded(problem.clone().into()), Some(problem));
        }
        assert_eq!(decoded(ProblemRecord { kind: "later".to_owned(), ..ProblemRecord::default() }), None);
    }
}
