//! The interface through which memberlist calls the layer above it, which is Serf.

use std::time::Duration;

use super::event::Notice;
use crate::Name;
use base::Time;

/// The layer above memberlist, called the delegate. Its methods are called from within [`super::Swim::handle`] and
/// similar calls.
pub trait Delegate {
    /// Handles a message for the delegate, from any sender. `bytes` is never empty.
    fn user_message(&mut self, now: Time, bytes: &[u8]);

    /// Messages to broadcast in one packet, without the type byte `user`. Together they fit into `max_bytes` bytes,
    /// with `overhead` for each. No message is empty. [`super::Queue`] implements this.
    fn broadcasts(&mut self, overhead: usize, max_bytes: usize) -> Vec<Vec<u8>>;

    /// Whether [`Delegate::broadcasts`] has a message. Ticks of gossip are skipped while there is none.
    fn pending(&self) -> bool;

    /// The delegate's part of a push/pull.
    fn local_state(&mut self, join: bool) -> Vec<u8>;

    /// Merges another node's part of a push/pull. `state` is never empty.
    fn merge_state(&mut self, now: Time, state: &[u8], join: bool);

    /// The payload for an ack.
    fn ack_payload(&mut self) -> Vec<u8>;

    /// Handles the ack of a direct ping: `node` sent `payload` after `rtt`.
    fn ping_complete(&mut self, now: Time, node: &Name, rtt: Duration, payload: &[u8]);

    /// Handles a change of a member.
    fn notice(&mut self, now: Time, notice: &Notice);

    /// Whether the delegate has begun to leave, which it does before memberlist begins its own leave.
    fn is_leaving(&self) -> bool {
        false
    }

    /// Whether the delegate still lists `node`. If not, memberlist keeps no tombstone for it either.
    fn lists(&self, _node: &Name) -> bool {
        true
    }
}
