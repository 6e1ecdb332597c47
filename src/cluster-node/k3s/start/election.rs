//! The election of the server that bootstraps the k3s cluster. This node writes its vote to disk, publishes it through
//! gossip, and counts it with the votes of the other servers.

use std::time::{Duration, Instant};

use log::info;

use k3s_policy::Role;
use k3s_policy::election::{Ballot, Server, Step, step};
use network::report::{Document, Peer};
use node::failure::unwritable;
use node::files::{self, Location};
use node::{Failure, Paths, notify};

/// Time without a change in the set of servers before this node votes. By then each server has seen the others.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// The state of the election on this node.
pub struct Election<'a> {
    paths: &'a Paths,
    own: Server,
    /// The ids of the other servers that are alive.
    present: Vec<String>,
    /// When `present` last changed.
    changed_at: Instant,
    last_reason: String,
}

impl Election<'_> {
    /// Joins the election: publishes the stored vote, if there is one.
    pub fn new<'a>(paths: &'a Paths, id: &str, name: &str, expect: u8) -> Result<Election<'a>, Failure> {
        let path = paths.k3s_vote();
        let unable = |cause: &str, next: &str| format!("unable to read {}: {cause}; {next}", path.display());
        let text = files::read(&path)
            .map_err(|error| Failure::internal(unable(&error.to_string(), "trying again")))?
            .map(|text| text.trim().to_owned());

        let mut ballot = Ballot { expect, vote: None };
        if let Some(vote) = text {
            ballot.vote = Some(vote);
            if Ballot::parse(&ballot.tag()).as_ref() != Some(&ballot) {
                let next = "if there is no cluster of k3s yet, remove it on each server";
                return Err(Failure::configuration(unable("it names no node", next)));
            }
        }

        let own = Server { id: id.to_owned(), name: name.to_owned(), alive: true, ballot };
        let election =
            Election { paths, own, present: Vec::new(), changed_at: Instant::now(), last_reason: String::new() };
        election.publish_tag(&election.own.ballot.tag())?;
        Ok(election)
    }

    /// Votes if the conditions are met. An inner `Ok` means that this node bootstraps the cluster. After an inner
    /// `Err` the caller calls again when gossip shows a change, or after the given time if there is one.
    pub fn turn(&mut self, document: Option<&Document>) -> Result<Result<(), Option<Duration>>, Failure> {
        let Some(document) = document else {
            self.report_waiting("gossip has not shown the other nodes yet");
            return Ok(Err(None));
        };

        let others = others(document);
        let mut present: Vec<_> = others.iter().filter(|other| other.alive).map(|other| other.id.clone()).collect();
        present.sort_unstable();
        if self.present != present {
            self.present = present;
            self.changed_at = Instant::now();
        }

        let quiet_time_left = QUIET_PERIOD.checked_sub(self.changed_at.elapsed()).filter(|left| !left.is_zero());
        loop {
            match step(&self.own, &others, quiet_time_left.is_none()) {
                Step::Wait(why) => {
                    self.report_waiting(&why);
                    return Ok(Err(quiet_time_left));
                }
                Step::Vote(mark) => {
                    let path = self.paths.k3s_vote();
                    self.write(&path, &mark)?;
                    info!("voted for the server {mark} to begin the cluster of k3s");
                    self.own.ballot.vote = Some(mark);
                    // Published only after it is on disk: otherwise this node could vote again, differently, after a
                    // power failure.
                    self.publish_tag(&self.own.ballot.tag())?;
                }
                Step::Begin => {
                    info!("each of the {} first servers of k3s has voted for this node", self.own.ballot.expect);
                    self.publish_tag(Role::Server.word())?;
                    return Ok(Ok(()));
                }
            }
        }
    }

    /// Logs the reason for waiting and reports it to the supervisor, if it has changed.
    fn report_waiting(&mut self, why: &str) {
        if self.last_reason != why {
            info!("waiting for the first servers of k3s: {why}");
            notify::status(&format!("waiting for the first servers of k3s: {why}"));
            why.clone_into(&mut self.last_reason);
        }
    }

    /// Writes the file from which `node-agent start` reads this node's k3s tag for gossip.
    fn publish_tag(&self, tag: &str) -> Result<(), Failure> {
        self.write(&self.paths.k3s_tag(), tag)
    }

    /// Writes one line to a file of the election.
    fn write(&self, path: &std::path::Path, text: &str) -> Result<(), Failure> {
        files::replace(path, &format!("{text}\n"), false, Location::State).map_err(|error| unwritable(path, &error))
    }
}

/// The other servers that take part in the election.
fn others(document: &Document) -> Vec<Server> {
    document.peers.iter().filter(|peer| peer.verified).filter_map(voter).collect()
}

/// `None` if `peer` has published no ballot.
fn voter(peer: &Peer) -> Option<Server> {
    let ballot = Ballot::parse(peer.k3s.as_deref()?)?;
    Some(Server { id: peer.node_id.clone()?, name: peer.name.clone(), alive: peer.status == "alive", ballot })
}
