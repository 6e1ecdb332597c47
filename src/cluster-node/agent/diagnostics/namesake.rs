//! Recognises another machine with this node's name and address, as in two homes with the same LAN. Gossip takes the
//! two for one member whose tags keep changing.

use std::time::Duration;

use super::reasons::{Reason, ReasonKind};
use base::UnixTime;
use gossip::wire::tags::Tags;
use mesh::{NodeId, Record};

/// Gossip has replaced the record of an earlier installation within this time.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(20);

/// The search for such a machine.
pub(super) struct Namesake {
    own: NodeId,
    started: UnixTime,
    /// The other identity that was last seen under this node's name, and when it was first seen.
    seen: Option<(NodeId, UnixTime)>,
}

impl Namesake {
    pub(super) fn new(own: NodeId, now: UnixTime) -> Namesake {
        Namesake { own, started: now, seen: None }
    }

    /// The reason, if `tags` under this node's `name` come from another running node.
    pub(super) fn check(&mut self, name: &str, tags: &Tags, now: UnixTime) -> Option<Reason> {
        let tags = tags.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let Record { node_id, generation, .. } = Record::decode_signed(name, &tags).ok()?;
        if !self.detect_running(node_id.clone(), UnixTime::from_secs(generation), now) {
            return None;
        }

        let text = format!(
            "another machine (node id {node_id}) has the same name as this one, and the same address in its network: \
             change NODE_NAME on one of the two"
        );
        Some(Reason::new(ReasonKind::Name, text))
    }

    /// Whether the identity `node`, whose record was `signed` at that time, belongs to a running machine. It may
    /// instead be an earlier installation on this machine. The record of such an installation was signed before this
    /// node started, and disappears within [`REPLACE_TIMEOUT`].
    fn detect_running(&mut self, node: NodeId, signed: UnixTime, now: UnixTime) -> bool {
        if node == self.own {
            return false;
        }

        // Another identity than the last one starts the timer again.
        let first_seen_at = match &self.seen {
            Some((seen, at)) if *seen == node => *at,
            _ => now,
        };
        self.seen = Some((node, first_seen_at));

        let has_lasted = now >= first_seen_at + REPLACE_TIMEOUT;
        let is_signed_since_start = self.started < signed && signed <= now;
        has_lasted || is_signed_since_start
    }
}

#[cfg(test)]
mod tests {
    use super::{Namesake, UnixTime};

    #[test]
    fn an_earlier_installation_is_no_namesake() {
        let id = |seed| mesh::Identity::from_seed(&[seed; 32]).node_id().clone();
        let mut namesake = Namesake::new(id(1), UnixTime::from_secs(1000));
        for (node, signed, now, is_running) in [
            (1, 1001, 1002, false),
            (2, 900, 1002, false),
            (2, 900, 1005, false),
            (2, 900, 1030, true),
            (3, 5000, 1040, false),
            (4, 1045, 1050, true),
        ] {
            assert_eq!(
                namesake.detect_running(id(node), UnixTime::from_secs(signed), UnixTime::from_secs(now)),
                is_running,
                "at {now}"
            );
        }
    }
}
