//! Resolves a conflict between two nodes with the same name: the members vote which one stays.
//!
//! `serf agent` exits unless most responses name it, even if there is no response at all. So one forged datagram could
//! stop a node that is alone. Here a node exits only if most responses name the other node.

use super::purpose::{Purpose, Votes};
use crate::serf::warning::WarningKind;
use crate::serf::{Output, QueryParams, Serf};
use crate::wire::serf::SerfMessage;
use crate::{Level, swim};
use base::Time;

/// The address and port in Go's format: `<nil>` if the address is invalid.
fn shown_address(member: &swim::Member) -> String {
    member.socket().map_or_else(|| "<nil>".to_owned(), |socket| socket.to_string())
}

impl Serf {
    /// Handles a name that memberlist has seen at two addresses. If it is this node's name, the members vote.
    pub(in crate::serf) fn handle_conflict(&mut self, now: Time, known: &swim::Member, other: &swim::Member) {
        if known.name != self.config.name {
            return self.warn(now, WarningKind::Conflict, || {
                format!(
                    "serf: Name conflict for '{}' both {} and {} are claiming",
                    known.name,
                    shown_address(known),
                    shown_address(other)
                )
            });
        }

        let resolves = self.config.resolve_conflicts;
        if let Some(more) = self.warnings.count(now, WarningKind::OwnConflict) {
            let at = shown_address(other);
            let text = format!(
                "serf: Node name conflicts with another node at {at}. Names must be unique! (Resolution enabled: {resolves}){more}"
            );
            self.log(WarningKind::OwnConflict.level(), text);
            if let Some(address) = other.socket() {
                self.out.push_back(Output::NameConflict(address));
            }
        }

        let is_vote_running = self.sent_queries.values().any(|sent| matches!(sent.purpose, Purpose::Conflict(_)));
        if resolves && !is_vote_running && self.is_staying() {
            let name = self.config.name.bytes().to_vec();
            let request = QueryParams { name: "_serf_conflict".into(), payload: Some(name), ..QueryParams::default() };
            if let Err(refusal) = self.send_query(now, request, Purpose::Conflict(Votes::default())) {
                self.log(Level::Err, format!("serf: Failed to start name resolution query: {refusal}"));
            }
        }
    }

    /// Counts a response to the vote.
    pub(in crate::serf) fn handle_vote(&mut self, now: Time, ltime: u64, payload: &[u8]) {
        let Ok(SerfMessage::Conflict(member)) = SerfMessage::decode(payload) else {
            return self.warn(now, WarningKind::Malformed, || "serf: Invalid conflict query response".to_owned());
        };
        // A member that does not know the name responds with nil.
        let voted_address = member.and_then(|member| member.addr.ip().map(|ip| (ip, member.port)));
        let own_address = self.config.addr.ip().map(|ip| (ip, self.config.port));

        if let Some(Purpose::Conflict(votes)) = self.sent_queries.get_mut(&ltime).map(|sent| &mut sent.purpose) {
            votes.responses += 1;
            match voted_address {
                None => {}
                Some(_) if voted_address == own_address => votes.matching += 1,
                Some(_) => votes.against += 1,
            }
        }
    }

    /// Evaluates the finished vote: the node exits if most responses name another node.
    pub(in crate::serf) fn evaluate_vote(&mut self, now: Time, votes: Votes) {
        let Votes { responses, matching, against } = votes;
        if votes.majority() {
            return self
                .log(Level::Info, format!("serf: majority in name conflict resolution [{matching} / {responses}]"));
        }
        if !votes.minority() {
            return self.warn(now, WarningKind::Undecided, || {
                format!("serf: unable to settle whose name this is: {matching} of {responses} answers are for this node, {against} for another; staying, rename one of the two")
            });
        }
        let why = format!("minority in name conflict resolution, quitting [{matching} / {responses}]");
        self.log(Level::Warn, format!("serf: {why}"));
        self.out.push_back(Output::Shutdown { why });
    }
}

#[cfg(test)]
mod tests {
    use crate::serf::config::Config;
    use crate::serf::machine::tests::{at, config, drain, known, lines, queued, receive, serf, serf_with};
    use crate::serf::query::purpose::Votes;
    use crate::serf::{Output, Serf};
    use crate::swim::{Delegate, Notice};
    use crate::wire::message::Addr;
    use crate::wire::serf::{ConflictMember, Query, QueryResponse, SerfMessage};

    fn conflict(serf: &mut Serf, name: &str) {
        serf.notice(at(0), &Notice::Conflict { known: known(name, 1), other: known(name, 66) });
    }

    fn vote(serf: &mut Serf, query: &Query, from: &str, host: Option<u8>) {
        // The same address as IPv4-mapped IPv6.
        let addr = |host| [&[0; 10][..], &[255, 255, 10, 0, 0, host]].concat();
        let member =
            host.map(|host| ConflictMember { addr: Addr(addr(host)), port: 7946, ..ConflictMember::default() });
        let payload = SerfMessage::Conflict(member).encode();
        let response = QueryResponse { ltime: query.ltime, id: query.id, from: from.into(), flags: 0, payload };
        receive(serf, at(0), SerfMessage::Response(response));
    }

    /// The outputs and log lines after these votes. A vote is the last byte of an address: 1 for this node, 66 for
    /// the other node. `None` is from a member that does not know the name.
    fn result_of_vote(votes: &[Option<u8>]) -> (Vec<Output>, Vec<String>) {
        let mut one = serf(&["a", "b", "c"]);
        conflict(&mut one, "me");
        let sent = queued(&mut one);
        let [SerfMessage::Query(query)] = &sent[..] else { panic!("{sent:?}") };
        assert_eq!(query.name.bytes(), &b"_serf_conflict"[..]);
        assert_eq!(&query.payload[..], &b"me"[..]);
        assert_eq!(query.flags, 0);
        votes.iter().zip(0..).for_each(|(host, n)| vote(&mut one, query, &format!("n{n}"), *host));
        drain(&mut one);
        assert_eq!(one.deadline(), Some(at(3200)));
        one.tick(at(3200));
        let all: Vec<Output> = std::iter::from_fn(|| one.next()).collect();
        let text = |output: &Output| if let Output::Log { text, .. } = output { Some(text.clone()) } else { None };
        let texts = all.iter().filter_map(text).collect();
        (all.into_iter().filter(|output| !matches!(output, Output::Log { .. })).collect(), texts)
    }

    #[test]
    fn a_majority_is_more_than_half_of_the_responses() {
        let majority = |matching, responses| Votes { responses, matching, ..Votes::default() }.majority();
        assert!(!majority(0, 0));
        assert!(!majority(1, 2));
        assert!(!majority(1, 3));
        assert!(!majority(2, 4));
        assert!(majority(1, 1));
        assert!(majority(2, 2));
        assert!(majority(2, 3));
        assert!(majority(3, 4));

        let minority = |against, responses| Votes { responses, against, ..Votes::default() }.minority();
        assert!(!minority(0, 0));
        assert!(!minority(1, 2));
        assert!(minority(1, 1));
        assert!(minority(2, 3));
    }

    #[test]
    fn the_node_with_most_votes_stays() {
        let (outputs, lines) = result_of_vote(&[Some(1), Some(66), Some(1)]);
        assert_eq!(outputs, vec![]);
        assert_eq!(lines, vec!["serf: majority in name conflict resolution [2 / 3]".to_owned()]);
    }

    #[test]
    fn the_node_with_few_votes_quits() {
        let (outputs, lines) = result_of_vote(&[Some(66), None, Some(66)]);
        let why = "minority in name conflict resolution, quitting [0 / 3]".to_owned();
        assert_eq!(outputs, vec![Output::Shutdown { why: why.clone() }]);
        assert_eq!(lines, vec![format!("serf: {why}")]);
    }

    /// One forged datagram with its name must not stop a node that is alone.
    #[test]
    fn a_node_without_a_majority_against_it_stays() {
        for (votes, counts) in [
            (&[][..], "0 of 0 answers are for this node, 0 for another"),
            (&[None, None], "0 of 2 answers are for this node, 0 for another"),
            (&[Some(1), Some(66)], "1 of 2 answers are for this node, 1 for another"),
            (&[Some(66), None], "0 of 2 answers are for this node, 1 for another"),
        ] {
            let line = format!("serf: unable to settle whose name this is: {counts}; staying, rename one of the two");
            assert_eq!(result_of_vote(votes), (vec![], vec![line]));
        }
    }

    #[test]
    fn only_one_conflict_query_runs_at_a_time() {
        let mut serf = serf(&["a"]);
        conflict(&mut serf, "me");
        conflict(&mut serf, "me");
        assert_eq!(queued(&mut serf).len(), 1);
        let line = "serf: Node name conflicts with another node at 10.0.0.66:7946. Names must be unique! (Resolution enabled: true)";
        let output = lines(&mut serf);
        assert_eq!(output.iter().filter(|text| *text == line).count(), 1, "{output:?}");
    }

    #[test]
    fn a_conflict_of_other_members_is_only_logged() {
        let mut serf = serf(&["a"]);
        conflict(&mut serf, "a");
        let line = "serf: Name conflict for 'a' both 10.0.0.1:7946 and 10.0.0.66:7946 are claiming";
        assert_eq!(lines(&mut serf), vec![line.to_owned()]);
        assert_eq!(queued(&mut serf), vec![]);
        let mut serf = serf_with(Config { resolve_conflicts: false, ..config() }, &["a"]);
        conflict(&mut serf, "me");
        assert_eq!(queued(&mut serf), []);
    }

    #[test]
    fn an_invalid_response_is_no_vote() {
        let mut serf = serf(&["a"]);
        conflict(&mut serf, "me");
        let sent = queued(&mut serf);
        let [SerfMessage::Query(query)] = &sent[..] else { panic!("{sent:?}") };

        for (from, payload) in [("x", vec![]), ("y", vec![6, 0xc1]), ("z", vec![1, 0x80])] {
            let response = QueryResponse { ltime: query.ltime, id: query.id, from: from.into(), flags: 0, payload };
            receive(&mut serf, at(0), SerfMessage::Response(response));
        }
        vote(&mut serf, query, "a", Some(1));
        serf.tick(at(3200));

        let logged = lines(&mut serf);
        assert!(logged.contains(&"serf: majority in name conflict resolution [1 / 1]".to_owned()), "{logged:?}");
    }
}
