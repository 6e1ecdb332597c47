//! Elects the server that initializes the cluster of k3s, if `NODE_EXPECT` is set and no server is named.
//!
//! Each server has one vote, for ever. It votes once the expected number of servers is present: for the server with the
//! most votes so far, or else for the one with the smallest node id. A server initializes the cluster when its votes
//! reach the expected number of servers. With fewer than twice the expected servers, only one of them can get that many
//! votes. So there is never a second cluster, even if the network is partitioned or servers lose power.

use std::cmp::Reverse;
use std::iter::once;

/// A vote names a server by this many characters of its node id: more would exceed the size limit of gossip's tags.
const ID_PREFIX_CHARS: usize = 8;

/// The maximum number of expected servers: the tag has one digit for it.
pub const MAX_EXPECTED_SERVERS: u8 = 9;

/// The advice if no server can get all votes any more.
const REMEDY: &str = "if there is no cluster and none comes, remove /var/lib/cluster-os/k3s-vote on each server, and then run 'initctl \
                      restart k3s' on each";

/// What a server without a cluster announces in gossip.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// The number of servers that it expects.
    pub expect: u8,
    /// The server that it has voted for: the first characters of its node id.
    pub vote: Option<String>,
}

impl Ballot {
    /// The value of the tag `k3s`.
    pub fn tag(&self) -> String {
        format!("{}{}", self.expect, self.vote.as_deref().unwrap_or_default())
    }

    /// Parses the value of the tag; `None` if it has another meaning, such as `server`.
    pub fn parse(tag: &str) -> Option<Ballot> {
        let (first, vote) = tag.split_at_checked(1)?;
        let expect = first.parse().ok().filter(|expect| (1..=MAX_EXPECTED_SERVERS).contains(expect))?;
        let is_prefix = vote.len() == ID_PREFIX_CHARS && vote.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let vote = match vote {
            "" => None,
            prefix if is_prefix => Some(prefix.to_owned()),
            _ => return None,
        };
        Some(Ballot { expect, vote })
    }
}

/// A server without a cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Server {
    pub id: String,
    pub name: String,
    /// Whether it is alive in gossip.
    pub alive: bool,
    /// What it announces.
    pub ballot: Ballot,
}

impl Server {
    /// The prefix of the server's id. A vote names the server by this prefix.
    pub fn id_prefix(&self) -> &str {
        self.id.get(..ID_PREFIX_CHARS).unwrap_or(&self.id)
    }
}

/// The next step of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// It waits, for this reason.
    Wait(String),
    /// It writes this vote to its disk, and then announces it.
    Vote(String),
    /// It initializes the cluster.
    Begin,
}

/// The next step of `own`. `others` are the other servers without a cluster that gossip shows. `is_stable`: the same
/// servers have been present for a while, so every server has seen the same set of servers.
pub fn step(own: &Server, others: &[Server], is_stable: bool) -> Step {
    let Ballot { expect, vote } = &own.ballot;
    let all = || once(own).chain(others);
    let present = || all().filter(|server| server.alive);
    if let Some(other) = present().find(|other| other.ballot.expect != *expect) {
        return Step::Wait(format!(
            "{} expects {} servers, this node {expect}: set the same NODE_EXPECT on each",
            other.name, other.ballot.expect
        ));
    }

    let needed = usize::from(*expect);
    let votes_for = |id_prefix: &str| all().filter(|server| server.ballot.vote.as_deref() == Some(id_prefix)).count();
    let Some(vote) = vote else {
        let missing = needed.saturating_sub(present().count());
        if missing > 0 {
            return Step::Wait(format!("{missing} of {needed} servers missing; here: {}", names(present())));
        }

        let leader = present().min_by_key(|server| (Reverse(votes_for(server.id_prefix())), &server.id));
        return match leader {
            Some(leader) if is_stable => Step::Vote(leader.id_prefix().to_owned()),
            _ => Step::Wait(format!("all {needed} servers are here; about to vote")),
        };
    };

    if votes_for(vote) >= needed && vote == own.id_prefix() {
        return Step::Begin;
    }
    if !all().any(|server| server.id_prefix() == vote) {
        return Step::Wait(format!("this node has voted for {vote}, which gossip does not show; {REMEDY}"));
    }

    let leader = all().min_by_key(|server| (Reverse(votes_for(server.id_prefix())), &server.id)).unwrap_or(own);
    let count = votes_for(leader.id_prefix());
    let leader_name = &leader.name;
    if count >= needed {
        return Step::Wait(format!("{leader_name} has all {needed} votes and begins the cluster"));
    }

    let undecided = || all().filter(|server| server.ballot.vote.is_none());
    // The expected servers that gossip does not show. They may still vote.
    let unseen = needed.saturating_sub(all().count());
    let max_possible_votes = count + undecided().count() + unseen;
    if max_possible_votes < needed {
        return Step::Wait(format!("the votes are split, and {leader_name} has {count} of {needed}; {REMEDY}"));
    }

    let missing = match (names(undecided()), unseen) {
        (names, 0) => names,
        (names, unseen) if names.is_empty() => format!("{unseen} that gossip does not show"),
        (names, unseen) => format!("{names}, and {unseen} that gossip does not show"),
    };
    Step::Wait(format!("{leader_name} has {count} of {needed} votes; missing: {missing}"))
}

fn names<'a>(servers: impl Iterator<Item = &'a Server>) -> String {
    let mut names: Vec<_> = servers.map(|server| &*server.name).collect();
    names.sort_unstable();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::{Ballot, REMEDY, Server, Step, step};

    /// Parses a list of servers: `NAME`, or `NAME>NAME` with its vote. `-` before it: it is not alive.
    fn servers(text: &str, expect: u8) -> Vec<Server> {
        let id = |name: &str| format!("{}-id", name.repeat(8));
        let server = |word: &str| {
            let alive = !word.starts_with('-');
            let word = word.trim_start_matches('-');
            let (name, vote) = word.split_once('>').map_or((word, None), |(name, vote)| (name, Some(vote)));
            let vote = vote.map(|vote| id(vote)[..8].to_owned());
            Server { id: id(name), name: name.to_owned(), alive, ballot: Ballot { expect, vote } }
        };
        text.split(' ').map(server).collect()
    }

    fn next(text: &str) -> String {
        let all = servers(text, 3);
        match step(&all[0], &all[1..], true) {
            Step::Wait(why) => why.replace(REMEDY, "REMEDY"),
            Step::Vote(id_prefix) => format!("> {}", &id_prefix[..1]),
            Step::Begin => "begins".to_owned(),
        }
    }

    #[test]
    fn a_server_waits_votes_and_begins() {
        for (seen, does) in [
            ("b", "2 of 3 servers missing; here: b"),
            ("b a -c", "1 of 3 servers missing; here: a, b"),
            ("b a c", "> a"),
            ("a c b", "> a"),
            // A server votes for the one that already has votes.
            ("a c>b b", "> b"),
            ("a>a b c", "a has 1 of 3 votes; missing: b, c"),
            ("a>a b>a", "a has 2 of 3 votes; missing: 1 that gossip does not show"),
            // The vote of a server that has failed still counts.
            ("a>a -b>a -c>a", "begins"),
            ("b>a a>a c>a", "a has all 3 votes and begins the cluster"),
            ("b>a c>a", "this node has voted for aaaaaaaa, which gossip does not show; REMEDY"),
            ("a>a b>b c", "the votes are split, and a has 1 of 3; REMEDY"),
        ] {
            assert_eq!(next(seen), does, "{seen}");
        }

        let [one, other] = [servers("a", 3), servers("b", 5)].map(|mut all| all.remove(0));
        let why = "b expects 5 servers, this node 3: set the same NODE_EXPECT on each".to_owned();
        assert_eq!(step(&one, &[other], true), Step::Wait(why));
    }

    #[test]
    fn a_ballot_is_a_short_tag() {
        for (expect, vote, tag) in [(3, None, "3"), (9, Some("9Ktvie8d"), "99Ktvie8d")] {
            let ballot = Ballot { expect, vote: vote.map(str::to_owned) };
            assert_eq!(ballot.tag(), tag.to_owned());
            assert_eq!(Ballot::parse(tag), Some(ballot));
        }
        for tag in ["", "server", "0", "3x", "3123456789", "3........", "é"] {
            assert_eq!(Ballot::parse(tag), None, "{tag}");
        }
    }
}
