//! Leaves the cluster: the node sends its intent to all members, then memberlist leaves.

use crate::Level;
use crate::serf::config::LEAVE_PROPAGATE_DELAY;
use crate::serf::queues::push;
use crate::serf::{Output, Serf};
use crate::swim::broadcast::Ticket;
use crate::wire::serf::{LeaveIntent, SerfMessage};
use base::Time;

/// The progress of the leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::serf) enum Leave {
    /// The node stays.
    No,
    /// The intent is being broadcast, until `ticket` has been sent often enough or `until` has passed.
    Intent { ticket: Option<Ticket>, until: Time },
    /// memberlist is leaving, until this time at the latest.
    Memberlist { until: Time },
    /// The leave propagates until this time.
    Propagating { until: Time },
    /// The node has left.
    Done,
}

impl Leave {
    pub fn deadline(self) -> Option<Time> {
        match self {
            Leave::Intent { until, .. } | Leave::Memberlist { until } | Leave::Propagating { until } => Some(until),
            Leave::No | Leave::Done => None,
        }
    }
}

impl Serf {
    /// Whether the node has not started to leave.
    pub fn is_staying(&self) -> bool {
        self.leave == Leave::No
    }

    /// Begins to leave the cluster. [`Output::Left`] follows at the end.
    pub fn leave(&mut self, now: Time) {
        if self.leave != Leave::No {
            return;
        }

        if let Some(snapshot) = &mut self.snapshot {
            snapshot.leave();
        }

        let intent = LeaveIntent { ltime: self.clock.stamp(), node: self.config.name.clone(), prune: false };
        let message = SerfMessage::Leave(intent.clone()).encode();
        let until = now + self.config.broadcast_timeout;
        self.leave = Leave::Intent { ticket: None, until };
        self.handle_leave_intent(now, &intent);

        let ticket = if self.others_alive() { push(&mut self.queues.intents, message) } else { None };
        if let Some(ticket) = ticket {
            self.queues.intents.make_urgent(ticket);
        }
        self.leave = Leave::Intent { ticket, until };

        self.continue_leave_if_intent_sent();
        self.record_clock(now);
    }

    /// Records that memberlist has left. The node then waits for the leave to propagate.
    pub fn departed(&mut self, now: Time) {
        if matches!(self.leave, Leave::Intent { .. } | Leave::Memberlist { .. }) {
            self.leave = Leave::Propagating { until: now + LEAVE_PROPAGATE_DELAY };
        }
    }

    /// Starts memberlist's leave once the intent has been sent often enough, or when no other member is left to receive
    /// it. Called after each read of the queues, and after each failure or leave of a member.
    pub(in crate::serf) fn continue_leave_if_intent_sent(&mut self) {
        let Leave::Intent { ticket, until } = self.leave else { return };
        let is_sent = ticket.is_none_or(|ticket| self.queues.was_disseminated(ticket, self.members.len()));
        let is_alone = self.members.present() <= 1;
        if is_sent || is_alone {
            // Not every caller knows the current time, so the next timeout starts at the deadline of the intent.
            self.leave_memberlist(until);
        }
    }

    /// Starts the next step of the leave if the deadline of the current one has passed.
    pub(in crate::serf) fn advance_leave(&mut self, now: Time) {
        if self.leave.deadline().is_none_or(|until| until > now) {
            return;
        }

        match self.leave {
            Leave::Intent { .. } => {
                let within = self.config.broadcast_timeout;
                let text =
                    format!("serf: unable to tell all members of the leave within {within:?}; leaving nevertheless");
                self.log(Level::Warn, text);
                self.leave_memberlist(now);
            }
            Leave::Memberlist { .. } => self.departed(now),
            Leave::Propagating { .. } => {
                self.leave = Leave::Done;
                if let Some(coalescer) = &mut self.coalescer {
                    self.out.extend(coalescer.flush().into_iter().map(Output::Event));
                }
                self.out.push_back(Output::Left);
            }
            Leave::No | Leave::Done => {}
        }
    }

    /// Requests that memberlist leaves. The timeout of this step counts from `timeout_start`.
    fn leave_memberlist(&mut self, timeout_start: Time) {
        self.leave = Leave::Memberlist { until: timeout_start + self.config.broadcast_timeout };
        self.out.push_back(Output::Leave);
    }
}

#[cfg(test)]
mod tests {
    use crate::serf::config::Config;
    use crate::serf::machine::tests::{at, config, drain, known, receive, serf, serf_with};
    use crate::serf::{Output, SnapshotWrite, Status};
    use crate::swim::{Delegate, Notice};
    use crate::wire::serf::{LeaveIntent, SerfMessage};

    #[test]
    fn a_leave_is_broadcast_before_the_node_leaves() {
        let mut serf = serf(&["a"]);
        serf.leave(at(0));
        serf.leave(at(0));
        assert_eq!(serf.member(&"me".into()).map(|member| member.status), Some(Status::Leaving));
        assert_eq!(drain(&mut serf), vec![]);
        assert_eq!(serf.deadline(), Some(at(5000)));

        // In a cluster of two, a broadcast is sent four times. The leave goes on only after the last of them.
        let intent = LeaveIntent { ltime: 1, node: "me".into(), prune: false };
        for round in 0..4 {
            assert_eq!(drain(&mut serf), [], "{round}");
            let messages: Vec<_> = serf.broadcasts(3, 1400).iter().map(|bytes| SerfMessage::decode(bytes)).collect();
            assert_eq!(messages, [Ok(SerfMessage::Leave(intent.clone()))]);
        }
        assert_eq!(drain(&mut serf), [Output::Leave]);

        serf.notice(at(400), &Notice::Left(known("me", 1)));
        serf.departed(at(400));
        serf.departed(at(900));
        assert_eq!(serf.deadline(), Some(at(1400)));
        drain(&mut serf);

        serf.tick(at(1400));
        assert_eq!(drain(&mut serf), [Output::Left]);
        assert_eq!(serf.member(&"me".into()).map(|member| member.status), Some(Status::Left));
        assert!(!serf.is_staying());

        serf.tick(at(9000));
        assert_eq!(drain(&mut serf), []);
    }

    #[test]
    fn a_lone_node_leaves_without_a_message() {
        let mut serf = serf(&[]);
        serf.leave(at(0));
        assert_eq!(drain(&mut serf), vec![Output::Leave]);
        assert!(!serf.pending());
        serf.departed(at(0));
        serf.tick(at(1000));
        assert_eq!(drain(&mut serf), [Output::Left]);
    }

    #[test]
    fn a_leave_ends_when_the_last_other_member_leaves() {
        let mut serf = serf(&["a", "b"]);
        serf.leave(at(0));
        for (name, outputs) in [("a", vec![]), ("b", vec![Output::Leave])] {
            receive(&mut serf, at(100), SerfMessage::Leave(LeaveIntent { ltime: 1, node: name.into(), prune: false }));
            assert_eq!(drain(&mut serf), [], "{name} is still there");
            serf.notice(at(200), &Notice::Left(known(name, 1)));
            let happened = drain(&mut serf).into_iter().filter(|output| *output == Output::Leave);
            assert_eq!(happened.collect::<Vec<_>>(), outputs, "{name} has left");
        }
    }

    #[test]
    fn a_leave_has_a_timeout() {
        let mut serf = serf(&["a"]);
        serf.leave(at(0));
        serf.tick(at(5000));
        assert_eq!(drain(&mut serf), [Output::Leave]);
        serf.tick(at(10_000));
        serf.tick(at(11_000));
        assert_eq!(drain(&mut serf), [Output::Left]);
    }

    #[test]
    fn a_join_that_ends_during_the_leave_does_not_cancel_it() {
        let mut serf = serf(&["a"]);
        serf.leave(at(0));
        serf.join_intent(at(0));
        assert_eq!(serf.member(&"me".into()).map(|member| member.status), Some(Status::Leaving));
    }

    #[test]
    fn a_leaving_node_does_not_refute_its_leave() {
        let mut serf = serf(&["a"]);
        serf.leave(at(0));
        receive(&mut serf, at(0), SerfMessage::Leave(LeaveIntent { ltime: 9, node: "me".into(), prune: false }));
        assert_eq!(serf.member(&"me".into()).map(|member| member.status), Some(Status::Leaving));
    }

    #[test]
    fn the_snapshot_records_a_leave_first() {
        let mut serf = serf_with(Config { snapshot: true, ..config() }, &["a"]);
        serf.leave(at(0));
        assert_eq!(drain(&mut serf), [Output::Snapshot(SnapshotWrite::Sync(b"leave\n".to_vec()))]);
    }
}
