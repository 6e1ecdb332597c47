//! Changes this node's address while it runs.
//!
//! Members do not accept a new address for a member that is alive. So this node first broadcasts that it has left, and
//! then its new address, which the others accept at once. No leave intent of Serf is sent: Serf reports the node as
//! failed in between, not as left.

use std::sync::Arc;
use std::time::Duration;

use super::broadcast::Ticket;
use super::machine::{Context, Swim};
use super::member_table::ME;
use super::{Notice, Record};
use crate::Name;
use crate::wire::message::{Addr, Dead, Message};
use base::Time;

/// Number of former addresses to remember. A stale alive message with one of them is about this node, and is no name
/// conflict.
const MAX_FORMER_ADDRESSES: usize = 4;

/// A change of the address in progress, and the former addresses.
#[derive(Debug, Default)]
pub(super) struct Relocation {
    pending: Option<PendingMove>,
    former: Vec<(Addr, u16)>,
}

#[derive(Debug)]
struct PendingMove {
    to: Addr,
    /// The broadcast that the node has left its old address.
    ticket: Ticket,
    /// The new address is announced at this time at the latest, even if that broadcast is still queued.
    until: Time,
    /// The highest incarnation in an accusation since the start of the change.
    accused: u32,
}

impl Relocation {
    pub fn deadline(&self) -> Option<Time> {
        self.pending.as_ref().map(|pending| pending.until)
    }

    /// Whether this node is between two addresses. It announces nothing about itself then.
    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Whether this node had this address before.
    pub fn was_at(&self, addr: &Addr, port: u16) -> bool {
        self.former.iter().any(|former| (&former.0, former.1) == (addr, port))
    }

    /// Stores the incarnation of an accusation. The node refutes it when it announces its new address.
    pub fn accused(&mut self, incarnation: u32) {
        if let Some(pending) = &mut self.pending {
            pending.accused = pending.accused.max(incarnation);
        }
    }
}

impl Swim {
    /// Begins to change this node's address to `to`. The new address is announced after `within` at the latest.
    pub(super) fn relocate(&mut self, cx: &mut Context, to: Addr, within: Duration) {
        if let Some(pending) = &mut self.relocation.pending {
            pending.to = to;
            return;
        }
        let Some(me) = self.me() else { return };
        if self.is_leaving() || me.addr == to {
            return;
        }

        let name = me.name.clone();
        let incarnation = me.incarnation;
        let gone = Dead { incarnation, node: name.clone(), from: name.clone() };
        let ticket = self.broadcast(&name, &Message::Dead(gone));
        self.relocation.pending = Some(PendingMove { to, ticket, until: cx.now + within, accused: incarnation });
    }

    /// Broadcasts the leave and the new address again, because some member still lists this node at a former address,
    /// with the incarnation `stale`. That is quicker than waiting until that member finds the former address dead. The
    /// other members ignore the leave, since its incarnation is outdated.
    pub(super) fn repeat_relocation(&mut self, stale: u32) {
        if self.relocation.is_pending() {
            return;
        }
        let gone = Dead { incarnation: stale, node: self.my_name(), from: self.my_name() };
        // The queue holds one message for each name. The leave is queued under the empty name, which no member has, so
        // that the announcement does not replace it.
        self.broadcast(&Name::default(), &Message::Dead(gone));
        self.announce();
    }

    /// Changes the address and announces the new one, once the broadcast about the old one has been sent often enough.
    pub(super) fn advance_relocation(&mut self, cx: &mut Context) {
        let Some(pending) = &self.relocation.pending else { return };
        let is_leave_announced =
            self.was_disseminated(pending.ticket) || pending.until <= cx.now || self.table.present_others() == 0;
        if !is_leave_announced {
            return;
        }
        let Some(pending) = self.relocation.pending.take() else { return };

        if let Some((addr, port)) = self.me().map(|me| (me.addr.clone(), me.port)) {
            self.relocation.former.insert(0, (addr, port));
            self.relocation.former.truncate(MAX_FORMER_ADDRESSES);
        }

        self.table.change(ME, |me| {
            me.incarnation = me.incarnation.max(pending.accused).saturating_add(1);
            me.record = Arc::new(Record { addr: pending.to, ..(*me.record).clone() });
        });

        self.announce();
        // A member that missed one of the two broadcasts learns the new address sooner by a push/pull.
        self.push_pull_at = cx.now;
        if let Some(me) = self.me() {
            cx.delegate.notice(cx.now, &Notice::Updated(me.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::swim::test_support::{Fixture, alive, dead, suspect};
    use crate::swim::{Event, State};
    use crate::wire::message::{Addr, Alive, Message, VSN};

    const TIMEOUT: Duration = Duration::from_secs(5);
    const HERE: [u8; 4] = [10, 0, 0, 1];
    const THERE: [u8; 4] = [10, 0, 7, 7];

    fn relocate(fixture: &mut Fixture, to: [u8; 4]) {
        fixture.handle(Event::Relocate { to: Addr(to.to_vec()), within: TIMEOUT });
    }

    fn address_and_incarnation(fixture: &Fixture) -> (Vec<u8>, u32) {
        let me = fixture.swim.me().expect("this node");
        (me.addr.0.clone(), me.incarnation)
    }

    fn alive_of_me(incarnation: u32, addr: [u8; 4]) -> Message {
        let addr = Addr(addr.to_vec());
        let vsn = VSN.to_vec();
        Message::Alive(Alive { incarnation, node: "me".into(), addr, port: 7946, meta: b"mine".to_vec(), vsn })
    }

    #[test]
    fn a_relocation_broadcasts_a_leave_and_then_the_new_address() {
        let mut fixture = Fixture::among(&["b", "c"]);
        relocate(&mut fixture, THERE);
        assert_eq!(fixture.queued(), vec![dead("me", 1, "me")]);
        assert_eq!(address_and_incarnation(&fixture), (HERE.to_vec(), 1));
        fixture.pass(TIMEOUT);
        assert_eq!(address_and_incarnation(&fixture), (THERE.to_vec(), 2));
        assert_eq!(fixture.notices(), [("updated", "me".into())]);
        // The same address again changes nothing.
        fixture.reset();
        relocate(&mut fixture, THERE);
        assert_eq!(fixture.queued(), vec![]);
        assert_eq!(fixture.notices(), vec![]);
    }

    #[test]
    fn a_member_that_receives_both_messages_follows_a_relocation_at_once() {
        let mut other = Fixture::among(&["b"]);
        other.receive(alive_of_b(2, THERE));
        assert_eq!(other.notices(), [("conflict", "b".into())]);
        other.receive(dead("b", 1, "b"));
        other.receive(alive_of_b(2, THERE));
        assert_eq!(other.notices(), [("left", "b".into()), ("joined", "b".into())]);
        assert_eq!(other.swim.member(&"b".into()).map(|b| b.addr.0.clone()), Some(THERE.to_vec()));
    }

    fn alive_of_b(incarnation: u32, addr: [u8; 4]) -> Message {
        Message::Alive(Alive { addr: Addr(addr.to_vec()), ..alive("b", incarnation) })
    }

    #[test]
    fn refutations_wait_until_the_relocation_ends() {
        let mut fixture = Fixture::among(&["b"]);
        relocate(&mut fixture, THERE);
        fixture.receive(suspect("me", 1, "b"));
        fixture.receive(dead("me", 6, "b"));
        fixture.receive(dead("me", 1, "me"));
        fixture.handle(Event::UpdateMeta(b"mine".to_vec()));
        assert_eq!(fixture.queued(), [dead("me", 1, "me")]);
        fixture.pass(TIMEOUT);
        assert_eq!(address_and_incarnation(&fixture), (THERE.to_vec(), 7));
        assert_eq!(fixture.state("me"), Some((State::Alive, 7)));
    }

    #[test]
    fn a_former_address_is_no_name_conflict() {
        let mut fixture = Fixture::among(&["b"]);
        relocate(&mut fixture, THERE);
        fixture.pass(TIMEOUT);
        fixture.reset();
        fixture.receive(alive_of_me(1, HERE));
        assert_eq!(fixture.notices(), vec![]);
        assert_eq!(address_and_incarnation(&fixture), (THERE.to_vec(), 2));

        fixture.receive(alive_of_me(5, HERE));
        assert_eq!(fixture.notices(), vec![]);
        assert_eq!(address_and_incarnation(&fixture), (THERE.to_vec(), 6));
        fixture.receive(alive_of_me(5, [10, 0, 9, 9]));
        assert_eq!(fixture.notices(), [("conflict", "me".into())]);

        // It may return to a former address.
        relocate(&mut fixture, HERE);
        fixture.pass(TIMEOUT);
        assert_eq!(address_and_incarnation(&fixture).0, HERE);
    }

    #[test]
    fn a_member_that_has_missed_a_relocation_gets_both_messages_again() {
        let mut fixture = Fixture::among(&["b"]);
        relocate(&mut fixture, THERE);
        fixture.pass(TIMEOUT);

        for (stale, current) in [(1, 2), (5, 6)] {
            fixture.reset();
            fixture.receive(alive_of_me(stale, HERE));
            assert_eq!(fixture.queued(), [alive_of_me(current, THERE), dead("me", stale, "me")]);
        }

        // In that order, the second transmission moves the member, and the third changes nothing.
        let mut other = Fixture::among(&["b"]);
        for _ in 0..3 {
            other.receive(alive_of_b(2, THERE));
            other.receive(dead("b", 1, "b"));
        }

        assert_eq!(other.state("b"), Some((State::Alive, 2)));
        assert_eq!(other.swim.member(&"b".into()).map(|b| b.addr.0.clone()), Some(THERE.to_vec()));
    }

    #[test]
    fn a_lone_node_relocates_at_once() {
        let mut fixture = Fixture::new();
        relocate(&mut fixture, THERE);
        assert_eq!(address_and_incarnation(&fixture), (THERE.to_vec(), 2));
    }
}
