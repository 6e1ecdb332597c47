//! Push/pull: two nodes exchange their whole state, and merge it.

use super::delegate::Delegate;
use super::event::{Action, Warning};
use super::machine::{Context, Swim};
use super::member::State;
use super::version::{Incompatible, VersionRange, versions};
use crate::wire::message::{Alive, Dead, Suspect};
use crate::wire::push_pull::{self, NodeState, PushPull};
use base::Time;
use base::rng::Rng;

/// Above this number of members, push/pulls are most of an idle node's traffic, so some of them are skipped.
const MAX_SMALL_CLUSTER: usize = 16;
/// After a member has changed, this many push/pulls are not skipped. They update the nodes that have missed the change.
const ROUNDS_AFTER_CHANGE: usize = 2;
/// After [`ROUNDS_AFTER_CHANGE`], only one in this many push/pulls takes place.
const REST_FACTOR: usize = 4;

impl Swim {
    /// Returns the state that this node sends in a push/pull. In an answer, `join` repeats that of the request.
    pub fn local_state(&self, join: bool, delegate: &mut dyn Delegate) -> PushPull {
        let nodes = self.table.iter().map(|member| member.as_node()).collect();
        PushPull { join, nodes, user: delegate.local_state(join) }
    }

    /// Merges the state that the other node has sent in a push/pull, unless the protocol versions are incompatible.
    pub fn merge(
        &mut self,
        now: Time,
        remote: PushPull,
        rng: &mut dyn Rng,
        delegate: &mut dyn Delegate,
    ) -> Result<(), Incompatible> {
        if let Err(why) = self.verify(&remote.nodes) {
            self.warn(Warning::Incompatible(why.clone()));
            return Err(why);
        }
        let cx = &mut Context { now, rng, delegate };
        remote.nodes.into_iter().for_each(|node| self.merge_node(cx, node));
        if !remote.user.is_empty() {
            cx.delegate.merge_state(now, &remote.user, remote.join);
        }
        self.advance_leave(now);
        Ok(())
    }

    /// Checks that every node of both states uses versions that all live members support. A node without versions is
    /// skipped: no other node would accept it either.
    fn verify(&self, nodes: &[NodeState]) -> Result<(), Incompatible> {
        let mut common = VersionRange::default();
        let remote = || nodes.iter().filter_map(|node| versions(&node.vsn).map(|vsn| (node, vsn)));

        for member in self.table.iter().filter(|member| member.state == State::Alive) {
            common.narrow(&member.vsn);
        }
        for (_, vsn) in remote().filter(|(node, _)| node.state == push_pull::State::Alive) {
            common.narrow(&vsn);
        }

        for (node, vsn) in remote() {
            common.admit(&node.name, &vsn)?;
        }
        for member in self.table.iter() {
            common.admit(&member.name, &member.vsn)?;
        }
        Ok(())
    }

    /// Applies the state of one node as if it had been received as a message.
    fn merge_node(&mut self, cx: &mut Context, node: NodeState) {
        let NodeState { name, addr, port, meta, incarnation, state, vsn } = node;
        match state {
            push_pull::State::Alive => self.alive(cx, Alive { incarnation, node: name, addr, port, meta, vsn }),
            push_pull::State::Left => self.handle_dead(cx, Dead { incarnation, node: name.clone(), from: name }),
            // A member that is dead in the received state only becomes a suspect, so that it can still refute.
            push_pull::State::Dead | push_pull::State::Suspect => {
                let from = self.my_name();
                let accuses_this_node = self.me().is_some_and(|me| me.name == name && incarnation >= me.incarnation);
                if accuses_this_node && state == push_pull::State::Dead {
                    self.evidence.declared_failed(cx.now, self.config.profile.probe_interval);
                }
                self.handle_suspect(cx, Suspect { incarnation, node: name, from });
            }
            push_pull::State::Other(_) => {}
        }
    }

    /// Counts a periodic push/pull that is due. Returns whether it is left out, because a large cluster is at rest or
    /// congested.
    pub(super) fn skips_push_pull(&mut self, now: Time, rng: &mut dyn Rng) -> bool {
        if self.table.len_without_left() <= MAX_SMALL_CLUSTER {
            return false;
        }
        if self.congestion.is_detected(now) {
            self.quiet_rounds = self.quiet_rounds.max(ROUNDS_AFTER_CHANGE);
        }
        // All nodes begin to skip at the same time. Each adds a random offset once, so that they do not all skip the
        // same rounds.
        let offset = if self.quiet_rounds == ROUNDS_AFTER_CHANGE { rng.below(REST_FACTOR) } else { 0 };
        self.quiet_rounds += 1 + offset;
        let is_at_rest = self.quiet_rounds > ROUNDS_AFTER_CHANGE;
        is_at_rest && !self.quiet_rounds.is_multiple_of(REST_FACTOR)
    }

    /// Starts a push/pull with a random member.
    pub(super) fn push_pull(&mut self, cx: &mut Context) {
        let picked = self.table.pick_alive(1, cx.rng, None);
        let Some(member) = picked.first().and_then(|slot| self.table.get(*slot)) else { return };
        if let Some(to) = self.route(member) {
            let node = member.name.clone();
            self.act(Action::PushPull { to, node });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::swim::test_support::{Fixture, address_of, alive, dead, suspect};
    use crate::swim::{Action, LAN, Member, State};
    use crate::wire::message::{Alive, VSN};
    use crate::wire::push_pull::{self, NodeState, PushPull};

    fn node(name: &str, incarnation: u32, state: push_pull::State) -> NodeState {
        let Alive { node: name, addr, port, meta, vsn, .. } = alive(name, incarnation);
        NodeState { name, addr, port, meta, incarnation, state, vsn }
    }

    fn merge(fixture: &mut Fixture, nodes: Vec<NodeState>) -> Result<(), String> {
        let remote = PushPull { join: true, nodes, user: vec![2, 9] };
        let merged = fixture.swim.merge(fixture.now, remote, &mut fixture.rng, &mut fixture.delegate);
        merged.map_err(|why| why.to_string())
    }

    #[test]
    fn the_local_state_has_members_of_every_status() {
        let mut fixture = Fixture::among(&["b", "c", "d"]);
        fixture.receive(suspect("b", 1, "x"));
        fixture.receive(dead("c", 1, "x"));
        fixture.receive(dead("d", 2, "d"));

        let mut state = fixture.swim.local_state(true, &mut fixture.delegate);
        state.nodes.sort_by(|one, other| one.name.cmp(&other.name));

        let nodes =
            [("b", 1, push_pull::State::Suspect), ("c", 1, push_pull::State::Dead), ("d", 2, push_pull::State::Left)];
        assert_eq!(state.nodes[..3], nodes.map(|(name, incarnation, state)| node(name, incarnation, state)));
        assert_eq!(Some(&state.nodes[3]), fixture.swim.me().map(Member::as_node).as_ref());
        assert!(state.join);
        assert_eq!(state.user, vec![2, 1]);
    }

    #[test]
    fn a_dead_member_of_a_merged_state_is_only_suspected() {
        use crate::wire::push_pull::State::{Alive, Dead, Left, Other, Suspect};
        let mut fixture = Fixture::among(&["b", "c", "d", "e"]);
        let nodes = [("b", Dead), ("c", Suspect), ("d", Left), ("e", Other(9)), ("f", Alive), ("g", Dead), ("h", Left)];
        let nodes = nodes.map(|(name, state)| node(name, 1, state));
        assert_eq!(merge(&mut fixture, nodes.into()), Ok(()));
        let states = ["b", "c", "d", "e", "f", "g", "h"].map(|name| fixture.state(name).map(|(state, _)| state));
        let [suspected, left, live] = [State::Suspect, State::Left, State::Alive].map(Some);
        assert_eq!(states, [suspected, suspected, left, live, live, None, None]);
        let messages = fixture.queued();
        assert!(messages.contains(&suspect("b", 1, "me")), "{messages:?}");
        assert_eq!(fixture.delegate.merged, [(vec![2, 9], true)]);
    }

    #[test]
    fn a_wrong_merged_state_of_this_node_is_refuted() {
        use crate::wire::push_pull::State::{Alive, Dead, Left, Suspect};
        for (state, incarnation) in [(Alive, 5), (Dead, 3), (Suspect, 3), (Left, 3)] {
            let mut fixture = Fixture::among(&["b"]);
            let addr = fixture.swim.me().map(|me| me.addr.clone()).expect("this node");
            let me = NodeState { name: "me".into(), addr, ..node("b", incarnation, state) };
            assert_eq!(merge(&mut fixture, vec![me]), Ok(()));
            assert_eq!(fixture.state("me"), Some((State::Alive, incarnation + 1)));
        }
    }

    #[test]
    fn incompatible_versions_block_a_merge() {
        let mut fixture = Fixture::among(&["b"]);
        let with = |name, state, vsn: [u8; 6]| NodeState { vsn: vsn.to_vec(), ..node(name, 1, state) };
        let future = with("f", push_pull::State::Alive, [3, 7, 5, 2, 5, 5]);

        let refused = merge(&mut fixture, vec![node("c", 1, push_pull::State::Alive), future]);
        assert_eq!(refused, Err("Node 'c' protocol version (2) is incompatible: [3, 5]".into()));
        assert_eq!(fixture.state("c"), None);
        assert_eq!(fixture.delegate.merged.len(), 0);
        assert_eq!(fixture.warnings().len(), 1);

        // Dead members do not restrict the versions, but the versions that they use must be supported.
        let dead = with("f", push_pull::State::Dead, [3, 7, 2, 2, 5, 5]);
        assert_eq!(merge(&mut fixture, vec![node("c", 1, push_pull::State::Alive), dead]), Ok(()));

        let dead = with("f", push_pull::State::Dead, [1, 5, 2, 2, 5, 6]);
        assert!(merge(&mut fixture, vec![dead]).is_err());
    }

    #[test]
    fn a_node_without_versions_does_not_block_a_merge() {
        let mut fixture = Fixture::among(&["b"]);
        for vsn in [Vec::new(), vec![0; 6]] {
            let odd = NodeState { vsn, ..node("f", 1, push_pull::State::Alive) };
            assert_eq!(merge(&mut fixture, vec![odd, node("c", 1, push_pull::State::Alive)]), Ok(()));
            assert_eq!(fixture.state("f"), None);
            assert_eq!(fixture.state("c"), Some((State::Alive, 1)));
        }
        assert_eq!(node("c", 1, push_pull::State::Alive).vsn, VSN);
    }

    #[test]
    fn a_push_pull_starts_every_interval() {
        let mut fixture = Fixture::among(&["b", "c"]);
        fixture.receive(dead("c", 1, "c"));
        fixture.swim.probe_at = fixture.now + Duration::from_secs(1000);

        let all = fixture.pass(Duration::from_secs(200));
        let exchanges: Vec<_> = all
            .iter()
            .filter_map(
                |(at, action)| if let Action::PushPull { to, node } = action { Some((*at, *to, node)) } else { None },
            )
            .collect();

        assert!(exchanges.len() >= 4, "{}", exchanges.len());
        for (_, to, node) in &exchanges {
            assert_eq!(*to, address_of("b"));
            assert_eq!(**node, "b".into());
        }
        assert!(exchanges.windows(2).all(|pair| pair[1].0.since(pair[0].0) == LAN.push_pull_interval));
    }
}
