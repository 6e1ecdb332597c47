//! The node's responses to RPC requests, and their encoding: a header and, for some commands, a body.

use std::collections::BTreeMap;

use super::{Line, Stats};
use crate::Name;
use crate::problem::{JoinFailure, Problem};
use crate::serf::{KeyReport, Member};
use crate::wire::coordinate::Coordinate;
use crate::wire::msgpack::{Flavour, Pack, Writer};

/// The node's response to a request.
#[derive(Debug)]
pub enum NodeResponse {
    /// The request succeeded.
    Done,
    /// The request was refused, for this reason.
    Refused(String),
    /// The result of a join: the number of joined nodes, the errors as one text, and the errors as records. There are
    /// errors only if no node was joined.
    Joined(usize, String, Vec<JoinFailure>),
    Members(Vec<Member>),
    Stats(Box<Stats>),
    /// The coordinate of a member, if it is known.
    Coordinate(Option<Coordinate>),
    /// The last lines of the log, the oldest first.
    Lines(Vec<Line>),
    /// The recent problems, the oldest first.
    Problems(Vec<Problem>),
    /// The query was sent. Its replies are reported under this key.
    QuerySent(u64),
    /// The result of a key operation.
    Keys(KeyReport),
}

/// Encodes these fields as a map, sorted by name.
pub struct Fields<'a, const N: usize>(pub [(&'a str, &'a dyn Pack); N]);

impl<const N: usize> Pack for Fields<'_, N> {
    fn pack(&self, out: &mut Writer) {
        out.fields(&mut self.0.clone());
    }
}

/// Encodes a slice as an array.
pub struct List<'a, T>(pub &'a [T]);

impl<T: Pack> Pack for List<'_, T> {
    fn pack(&self, out: &mut Writer) {
        out.array(self.0.len());
        self.0.iter().for_each(|item| item.pack(out));
    }
}

impl Pack for Member {
    fn pack(&self, out: &mut Writer) {
        let [min, max, cur, delegate_min, delegate_max, delegate_cur] = &self.vsn;
        out.fields(&mut [
            ("Name", &self.name),
            ("Addr", &self.addr),
            ("Port", &self.port),
            ("Tags", &self.tags()),
            ("Status", &self.status.as_str()),
            ("ProtocolMin", min),
            ("ProtocolMax", max),
            ("ProtocolCur", cur),
            ("DelegateMin", delegate_min),
            ("DelegateMax", delegate_max),
            ("DelegateCur", delegate_cur),
        ]);
    }
}

/// Encodes a response without a body; `error` is empty on success.
pub fn header(seq: u64, error: &str) -> Vec<u8> {
    begin(seq, error).into_bytes()
}

/// Encodes a header, to which a body can be appended.
pub fn begin(seq: u64, error: &str) -> Writer {
    let mut out = Writer::new(Flavour::Rpc);
    out.fields(&mut [("Error", &error), ("Seq", &seq)]);
    out
}

/// Encodes the response to a join, which has the number of joined nodes even on an error.
pub fn joined(seq: u64, error: &str, count: usize, failures: &[JoinFailure]) -> Vec<u8> {
    let mut out = begin(seq, error);
    match failures {
        [] => out.fields(&mut [("Num", &(count as u64))]),
        _ => out.fields(&mut [("Num", &(count as u64)), ("Failures", &List(failures))]),
    }
    out.into_bytes()
}

/// Encodes a list of members.
pub fn members(seq: u64, members: &[Member]) -> Vec<u8> {
    let mut out = begin(seq, "");
    out.fields(&mut [("Members", &List(members))]);
    out.into_bytes()
}

/// Encodes the sections of `serf info`.
pub fn stats(seq: u64, stats: &Stats) -> Vec<u8> {
    let mut out = begin(seq, "");
    let sections = stats.sections();
    out.map(sections.len());
    for (name, section) in &sections {
        out.text(name.as_bytes());
        section.pack(&mut out);
    }
    out.into_bytes()
}

/// Encodes the coordinate of a member.
pub fn coordinate(seq: u64, coordinate: Option<&Coordinate>) -> Vec<u8> {
    let mut out = begin(seq, "");
    let value = coordinate.cloned().unwrap_or_default();
    // Without a coordinate, the field `Vec` is nil.
    let vec = coordinate.map(|coordinate| coordinate.vec.clone());
    out.fields(&mut [
        (
            "Coord",
            &Fields([
                ("Adjustment", &value.adjustment),
                ("Error", &value.error),
                ("Height", &value.height),
                ("Vec", &vec),
            ]),
        ),
        ("Ok", &coordinate.is_some()),
    ]);
    out.into_bytes()
}

/// Encodes the response to a key operation, which has its counts even on an error.
pub fn keys(seq: u64, answer: &KeyReport) -> Vec<u8> {
    let mut out = begin(seq, &answer.error);
    out.fields(&mut [
        ("Messages", &answer.messages),
        ("Keys", &answer.keys.as_ref().map(counts)),
        ("NumNodes", &(answer.nodes as u64)),
        ("NumErr", &(answer.errors as u64)),
        ("NumResp", &(answer.responses as u64)),
    ]);
    out.into_bytes()
}

fn counts(counts: &BTreeMap<Name, usize>) -> BTreeMap<Name, u64> {
    counts.iter().map(|(key, count)| (key.clone(), *count as u64)).collect()
}
