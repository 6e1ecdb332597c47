//! Decides which gossip addresses this node stores as seeds, and when it joins which of its targets.

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};

use super::discovery::{Discovery, socket};
use super::{Action, Notice, Now};
use crate::search::remembered;
use crate::{Member, Refusal, Roster, Search, Status};

/// A node that is alone joins its targets at this interval.
const ALONE_INTERVAL_MS: u64 = 10_000;

/// The seeds, the join targets, and the state of the search.
#[derive(Debug, Default)]
pub(super) struct Joins {
    /// The stored seeds; `None` until they are read.
    seeds: Option<Vec<String>>,
    pub(super) targets: Vec<String>,
    /// The public addresses of living members behind NAT. A target at one of them is not lost.
    pub(super) translated: Vec<IpAddr>,
    pub(super) search: Search,
    was_alone: bool,
    /// When this node last joined all targets, in milliseconds since boot.
    joined_ms: Option<u64>,
    /// When the next join is due, in milliseconds since boot.
    pub(super) due_ms: Option<u64>,
}

impl Joins {
    /// Takes the stored seeds. If they have changed, computes the targets for a host with these `addresses`.
    pub(super) fn set_seeds(&mut self, seeds: Vec<String>, discovery: &Discovery, addresses: &[IpAddr]) {
        if self.seeds.as_ref() != Some(&seeds) {
            let own: Vec<IpAddr> = addresses.iter().copied().chain(discovery.advertise).collect();
            self.targets = discovery.targets(&seeds, &own);
            self.seeds = Some(seeds);
        }
    }

    /// Forgets the earlier joins: a gossip that has restarted knows no member, and may have other keys.
    pub(super) fn restart(&mut self) {
        (self.was_alone, self.joined_ms, self.due_ms) = (false, None, None);
        self.search.clear_refusals();
    }

    /// The seeds that the node `own` has to store; `None` if the stored ones are right. These are the verified members
    /// that are alive, then the stored addresses up to the limit, unless the member has left. If no member is alive,
    /// the stored addresses stay. An expelled member is never a seed.
    pub(super) fn new_seeds(&self, own: &str, roster: &Roster, members: &[Member]) -> Option<Vec<String>> {
        let stored = self.seeds.as_deref().unwrap_or_default();
        let address = |member: &Member| SocketAddr::new(member.addr, member.port).to_string();
        let answers = |member: &&Member| member.status == Status::Alive && roster.is_verified(&member.name);
        let alive: Vec<String> = members.iter().filter(answers).map(address).collect();
        let expelled: BTreeSet<&str> = roster
            .refused()
            .filter(|(_, refusal)| matches!(refusal, Refusal::Expelled | Refusal::Superseded))
            .map(|(name, _)| name)
            .collect();
        let is_expelled = |member: &&Member| expelled.contains(member.name.as_str());
        let seeds = if alive.is_empty() {
            let out: BTreeSet<String> = members.iter().filter(is_expelled).map(address).collect();
            stored.iter().filter(|address| !out.contains(*address)).cloned().collect()
        } else {
            let has_left = |member: &Member| matches!(member.status, Status::Leaving | Status::Left);
            let gone = members.iter().filter(|member| has_left(member) || is_expelled(member));
            remembered(own, alive, stored, &gone.map(address).collect())
        };
        (seeds != stored).then_some(seeds)
    }

    /// Queues the joins that are due for the node `own`. A node that is alone joins all targets. Any other one seeks
    /// the targets without a living member, one after another. `port` is that of a target without one.
    pub(super) fn plan(&mut self, own: &str, members: &[Member], port: u16, now: Now, out: &mut VecDeque<Action>) {
        let alone = is_alone(own, members);
        let was_alone = std::mem::replace(&mut self.was_alone, alone);
        if !alone {
            let alive = || members.iter().filter(|member| member.status == Status::Alive);
            let present: BTreeSet<SocketAddr> =
                alive().map(|member| SocketAddr::new(member.addr.to_canonical(), member.port)).collect();
            // Host names are left out: only gossip resolves them.
            let is_absent = |at: SocketAddr| !present.contains(&at) && !self.translated.contains(&at.ip());
            let is_lost = |target: &&String| socket(target, port).is_some_and(is_absent);
            let lost: Vec<String> = self.targets.iter().filter(is_lost).cloned().collect();
            out.extend(self.search.next(own, &lost, alive().count(), now.boot_secs()).map(Action::Seek));
            self.due_ms = self.search.due().map(|secs| secs.saturating_mul(1000));
            return;
        }
        if self.targets.is_empty() {
            self.due_ms = None;
            return;
        }
        if !was_alone {
            out.push_back(Action::Log(Notice::Alone(self.targets.clone())));
        }
        if self.joined_ms.is_none_or(|last| now.boot_ms >= last + ALONE_INTERVAL_MS) {
            self.joined_ms = Some(now.boot_ms);
            let targets = self.search.alone(&self.targets, now.boot_secs());
            out.extend((!targets.is_empty()).then_some(Action::Join(targets)));
        }
        self.due_ms = self.joined_ms.map(|last| last + ALONE_INTERVAL_MS);
    }
}

/// Whether gossip shows no living member besides the node `own`.
pub(super) fn is_alone(own: &str, members: &[Member]) -> bool {
    !members.iter().any(|member| member.name != own && member.status == Status::Alive)
}
