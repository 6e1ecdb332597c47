//! Records since when gossip, a peer or a tunnel has been in its present state, for the report.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Now;
use crate::{Roster, Status};
use base::{Time, UnixTime};
use mesh::WgKey;
use mesh::peers::Observed;

/// What this run of the agent has seen. The times are whole seconds, like those of the report.
#[derive(Debug, Default)]
pub struct History {
    /// When gossip last sent the membership.
    pub last_reply: Option<Time>,
    /// Since when gossip has not answered; `None` if it answers.
    pub silent_since: Option<Time>,
    /// Since when no other node has answered; `None` if one answers.
    pub alone_since: Option<Time>,
    /// When this node last had failed peers and no living one.
    pub lost_all_at: Option<Time>,
    /// When each member became a peer, by name.
    pub peer_since: BTreeMap<String, UnixTime>,
    /// The state of the tunnels to members that gossip has lost, by name.
    pub lost: BTreeMap<String, Lost>,
}

/// The state of a tunnel at the first read of the device after gossip lost the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Lost {
    /// The time of that read.
    #[serde(with = "base::time::seconds")]
    pub at: UnixTime,
    /// Bytes received until then.
    pub rx: u64,
}

impl History {
    /// Records a membership, with which `roster` has been updated.
    pub(super) fn record_members(&mut self, roster: &Roster, alone: bool, now: Now) {
        let now = now.whole_seconds();
        let mut peer_since = BTreeMap::new();
        for peer in roster.verified() {
            let name = &peer.record().name;
            peer_since.insert(name.clone(), self.peer_since.get(name).copied().unwrap_or(now.unix()));
        }
        self.peer_since = peer_since;

        if alone && roster.verified().any(|peer| peer.status() == Status::Failed) {
            self.lost_all_at = Some(now.boot());
        }
        if alone {
            self.alone_since.get_or_insert(now.boot());
        } else {
            self.alone_since = None;
        }
        self.last_reply = Some(now.boot());
        self.silent_since = None;
    }

    /// Records the state of the tunnels to the members that gossip has lost since the last check of the device.
    pub(super) fn record_device(&mut self, roster: &Roster, device: &Observed, now: Now) {
        // Gossip removes a failed member after some time; its status is then unknown. It still counts if it was lost
        // before.
        let failed: BTreeMap<WgKey, &str> = roster
            .verified()
            .filter(|peer| match peer.status() {
                Status::Failed => true,
                Status::Unknown => self.lost.contains_key(&peer.record().name),
                Status::Alive | Status::Leaving | Status::Left => false,
            })
            .map(|peer| (peer.record().key, peer.record().name.as_str()))
            .collect();
        let mut lost = BTreeMap::new();
        for peer in &device.peers {
            let Some(&name) = failed.get(&peer.key) else { continue };
            let current = Lost { at: now.whole_seconds().unix(), rx: peer.rx };
            lost.insert(name.to_owned(), self.lost.get(name).copied().unwrap_or(current));
        }
        self.lost = lost;
    }
}
