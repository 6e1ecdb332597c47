//! Leaves the cluster: this node broadcasts its leave, and waits until the message has been sent often enough.

use std::time::Duration;

use super::broadcast::Ticket;
use super::event::Action;
use super::machine::{Context, Swim};
use super::relocation::Relocation;
use crate::wire::message::Dead;
use base::Time;

/// The progress of this node's leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaveState {
    /// The node stays.
    No,
    /// The node broadcasts its leave, until this time at the latest.
    Broadcasting { ticket: Ticket, until: Time },
    /// The node has left.
    Done,
}

impl LeaveState {
    pub fn deadline(self) -> Option<Time> {
        match self {
            LeaveState::Broadcasting { until, .. } => Some(until),
            LeaveState::No | LeaveState::Done => None,
        }
    }
}

impl Swim {
    /// Whether this node is leaving or has left.
    pub fn is_leaving(&self) -> bool {
        self.leave_state != LeaveState::No
    }

    /// Begins to leave. [`Action::Departed`] follows at the latest after `within`.
    pub(super) fn leave(&mut self, cx: &mut Context, within: Duration) {
        if self.is_leaving() {
            return;
        }
        let Some((name, incarnation)) = self.me().map(|me| (me.name.clone(), me.incarnation)) else { return };
        self.relocation = Relocation::default();
        // Set before the call of `dead`, which would otherwise refute the leave.
        self.leave_state = LeaveState::Done;
        let ticket = self.dead(cx, Dead { incarnation, node: name.clone(), from: name });
        match ticket {
            Some(ticket) if self.present_others() > 0 => {
                self.queue.make_urgent(ticket);
                self.leave_state = LeaveState::Broadcasting { ticket, until: cx.now + within };
            }
            Some(_) | None => self.act(Action::Departed { disseminated: true }),
        }
    }

    /// Finishes the leave once its message has been sent often enough, or at its deadline.
    pub(super) fn advance_leave(&mut self, now: Time) {
        if let LeaveState::Broadcasting { ticket, until } = self.leave_state {
            // Without other members nothing is sent, and the message would stay queued.
            let disseminated = self.was_disseminated(ticket) || self.present_others() == 0;
            if disseminated || until <= now {
                self.leave_state = LeaveState::Done;
                self.act(Action::Departed { disseminated });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::swim::test_support::{Fixture, alive, dead, suspect};
    use crate::swim::{Action, Event, State};
    use crate::wire::message::{Alive, Message};

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn departed(actions: &[Action]) -> Vec<bool> {
        let disseminated =
            |action: &Action| if let Action::Departed { disseminated } = action { Some(*disseminated) } else { None };
        actions.iter().filter_map(disseminated).collect()
    }

    #[test]
    fn a_leave_is_broadcast_up_to_the_retransmit_limit() {
        let mut fixture = Fixture::among(&["b", "c"]);
        fixture.handle(Event::Leave { within: TIMEOUT });
        assert_eq!(fixture.queued(), [dead("me", 1, "me")]);
        assert_eq!(fixture.notices(), [("left", "me".into())]);

        let mut times = 0;
        let mut departure = None;
        let start = fixture.now;
        for (at, action) in fixture.pass(TIMEOUT) {
            match action {
                Action::Send { parts, .. } => {
                    times += parts.iter().filter(|part| Message::decode(part) == Ok(dead("me", 1, "me"))).count();
                }
                Action::Departed { disseminated } => departure = Some((at.since(start), disseminated)),
                _ => {}
            }
        }

        assert_eq!(times, 12);
        let (after, disseminated) = departure.expect("the node has left");
        assert!(disseminated);
        assert!(after <= Duration::from_millis(600), "{after:?}");
    }

    #[test]
    fn a_leave_ends_at_its_deadline() {
        let mut fixture = Fixture::among(&["b"]);
        fixture.handle(Event::Leave { within: Duration::from_millis(1) });
        assert_eq!(departed(&fixture.actions()), [false; 0]);

        fixture.now += Duration::from_millis(1);
        fixture.swim.gossip_at = fixture.now + TIMEOUT;
        fixture.swim.probe_at = fixture.now + TIMEOUT;
        fixture.handle(Event::Tick);
        assert_eq!(departed(&fixture.actions()), [false]);

        // A second leave does nothing.
        fixture.handle(Event::Leave { within: TIMEOUT });
        assert_eq!(departed(&fixture.actions()), [false; 0]);
    }

    #[test]
    fn a_lone_node_leaves_at_once() {
        let mut fixture = Fixture::among(&["b"]);
        fixture.receive(dead("b", 1, "x"));
        fixture.handle(Event::Leave { within: TIMEOUT });
        assert_eq!(departed(&fixture.actions()), [true]);
    }

    #[test]
    fn a_leave_ends_when_the_last_other_member_leaves() {
        let mut fixture = Fixture::among(&["b", "c"]);
        fixture.handle(Event::Leave { within: TIMEOUT });
        fixture.receive(dead("b", 1, "b"));
        assert_eq!(departed(&fixture.actions()), [false; 0]);
        fixture.receive(dead("c", 1, "c"));
        assert_eq!(departed(&fixture.actions()), [true]);
    }

    #[test]
    fn a_leaving_node_does_not_refute_accusations() {
        let mut fixture = Fixture::among(&["b"]);
        fixture.handle(Event::Leave { within: TIMEOUT });
        let me = fixture.swim.me().map(|me| me.addr.clone()).expect("this node");
        fixture.receive(suspect("me", 9, "b"));
        fixture.receive(dead("me", 9, "b"));
        fixture.receive(Message::Alive(Alive { node: "me".into(), addr: me, ..alive("b", 9) }));
        fixture.handle(Event::UpdateMeta(b"new".to_vec()));
        assert_eq!(fixture.state("me"), Some((State::Left, 1)));
        assert_eq!(fixture.queued(), [dead("me", 1, "me")]);
    }
}
