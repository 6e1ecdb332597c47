//! Chooses where the wanted binary is fetched. A round asks each origin once, and the pause between rounds grows.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::k3s_binary::{Facts, Origin};
use config::k3s_binary::Source;

/// How long a node without a peer waits for one before it asks a web server.
const PEER_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause after a round of failed fetches doubles from the first limit to the second.
const MIN_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// The delay before a source with the wrong content is read again. A captive portal may have answered.
const WRONG_CONTENT_DELAY: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy)]
enum Round {
    Asking,
    /// It has asked every origin. A peer that appears during the pause is still asked at once.
    Paused {
        until: Duration,
    },
}

pub(super) struct Fetcher {
    round: Round,
    /// The origins that this round has asked.
    asked: BTreeSet<Origin>,
    next_pause: Duration,
    /// The earliest time at which the source is read.
    source_after: Duration,
    /// Whether the wanted binary is no k3s for this machine, so that no origin can help.
    is_unusable: bool,
}

impl Fetcher {
    pub fn new() -> Fetcher {
        Fetcher {
            round: Round::Asking,
            asked: BTreeSet::new(),
            next_pause: MIN_PAUSE,
            source_after: Duration::ZERO,
            is_unusable: false,
        }
    }

    /// The origin to ask now. The order is: a local file, then the peers, then a web server.
    pub fn next_origin(&mut self, source: &Source, facts: &Facts) -> Option<Origin> {
        if matches!(self.round, Round::Paused { until } if facts.elapsed >= until) {
            self.asked.clear();
            self.round = Round::Asking;
        }

        let is_url = matches!(source, Source::Url(_));
        if is_url && facts.peers.is_empty() && facts.elapsed < PEER_TIMEOUT {
            return None;
        }

        let is_new = |origin: &Origin| !self.asked.contains(origin);
        let peer = facts.peers.iter().copied().map(Origin::Peer).find(is_new);
        let may_ask_source = facts.elapsed >= self.source_after && is_new(&Origin::Source);
        let prefers_peer = is_url && peer.is_some();
        let origin = if may_ask_source && !prefers_peer { Some(Origin::Source) } else { peer };

        if origin.is_none() && matches!(self.round, Round::Asking) {
            self.round = Round::Paused { until: facts.elapsed + self.next_pause };
            self.next_pause = self.next_pause.saturating_mul(2).min(MAX_PAUSE);
        }
        origin
    }

    pub fn mark_asked(&mut self, origin: Origin) {
        self.asked.insert(origin);
    }

    /// Asks every origin again, after a fault that was this machine's own.
    pub fn forget_asked(&mut self) {
        self.asked.clear();
    }

    /// Leaves the source alone for a while, because it has had the wrong content.
    pub fn avoid_source(&mut self, elapsed: Duration) {
        self.source_after = elapsed + WRONG_CONTENT_DELAY;
    }

    pub fn give_up(&mut self) {
        self.is_unusable = true;
    }

    pub fn has_given_up(&self) -> bool {
        self.is_unusable
    }
}
