//! Stores the intents (announced joins and leaves) of nodes that are not members yet: the newest intent of each node is
//! kept for five minutes.

use std::collections::BTreeMap;

use crate::Name;
use crate::serf::config::INTENT_TIMEOUT;
use base::Time;

/// The announcement in an intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntentKind {
    /// The node joins.
    Join,
    /// The node leaves.
    Leave,
}

#[derive(Debug)]
struct Intent {
    kind: IntentKind,
    ltime: u64,
    since: Time,
}

/// The newest intent of each unknown node.
#[derive(Debug)]
pub struct Intents {
    by_node: BTreeMap<Name, Intent>,
    capacity: usize,
}

impl Intents {
    /// Creates a table for up to `capacity` nodes.
    pub fn new(capacity: usize) -> Intents {
        Intents { by_node: BTreeMap::new(), capacity }
    }

    /// Stores an intent if it is newer than the node's stored intent. Returns whether to rebroadcast it. An intent that
    /// does not fit into the table is not forwarded: this node would not recognise it when it returns, and it would
    /// circulate for ever.
    pub fn store(&mut self, now: Time, node: &Name, kind: IntentKind, ltime: u64) -> bool {
        let full = self.by_node.len() >= self.capacity;
        match self.by_node.get_mut(node) {
            Some(known) if ltime <= known.ltime => return false,
            Some(known) => *known = Intent { kind, ltime, since: now },
            None if full => return false,
            None => drop(self.by_node.insert(node.clone(), Intent { kind, ltime, since: now })),
        }
        true
    }

    /// Returns the stored announcement of a node, and its Lamport time.
    pub fn get(&self, node: &Name) -> Option<(IntentKind, u64)> {
        self.by_node.get(node).map(|intent| (intent.kind, intent.ltime))
    }

    /// Removes intents that were stored more than five minutes ago.
    pub fn reap(&mut self, now: Time) {
        self.by_node.retain(|_, intent| now.since(intent.since) <= INTENT_TIMEOUT);
    }

    /// Number of stored intents.
    pub fn len(&self) -> usize {
        self.by_node.len()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{IntentKind, Intents};
    use base::Time;

    #[test]
    fn only_the_newest_intent_counts_and_only_once() {
        let mut intents = Intents::new(9);
        let node = "a".into();
        assert!(intents.store(Time::ZERO, &node, IntentKind::Join, 0));
        assert!(!intents.store(Time::ZERO, &node, IntentKind::Leave, 0));
        assert!(intents.store(Time::ZERO, &node, IntentKind::Leave, 3));
        assert!(!intents.store(Time::ZERO, &node, IntentKind::Join, 2));
        assert_eq!(intents.get(&node), Some((IntentKind::Leave, 3)));
        assert_eq!(intents.get(&"b".into()), None);
    }

    #[test]
    fn an_intent_is_kept_for_five_minutes() {
        let mut intents = Intents::new(9);
        intents.store(Time::ZERO, &"a".into(), IntentKind::Join, 1);
        intents.reap(Time::ZERO + Duration::from_secs(300));
        assert_eq!(intents.len(), 1);
        intents.reap(Time::ZERO + Duration::from_millis(300_001));
        assert_eq!(intents.len(), 0);
    }

    #[test]
    fn intents_are_bounded() {
        let mut intents = Intents::new(1);
        assert!(intents.store(Time::ZERO, &"a".into(), IntentKind::Join, 1));
        assert!(!intents.store(Time::ZERO, &"b".into(), IntentKind::Join, 1));
        assert!(intents.store(Time::ZERO, &"a".into(), IntentKind::Join, 2));
        assert_eq!(intents.len(), 1);
    }
}
