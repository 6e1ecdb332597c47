//! Decides which gossip addresses this node stores as seeds, and when it joins which address or name.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::discovery::{Discovery, socket};
use super::{Action, Notice, Now};
use crate::membership::{EPHEMERAL_TAG, Membership};
use crate::search::{MAX_SEEDS, remembered};
use crate::sightings::{Missing, Sightings};
use crate::{Member, Refusal, Roster, Search, Status};
use base::Time;
use mesh::{Subnet, other_addresses};

/// A node that is alone joins its targets at this interval.
const ALONE_INTERVAL: Duration = Duration::from_secs(10);

/// The seeds, the join targets, and the state of the search.
#[derive(Debug, Default)]
pub(super) struct Joins {
    /// The stored seeds; `None` until they are read.
    seeds: Option<Vec<String>>,
    pub(super) targets: Vec<String>,
    /// The public addresses of living members behind NAT. A target at one of them is not lost.
    pub(super) translated: Vec<IpAddr>,
    /// The targets of earlier runs of `node-agent join`.
    pub(super) joined: Vec<String>,
    pub(super) sightings: Sightings,
    pub(super) search: Search,
    /// The schedule of the lookups of names. It is separate, so that lost addresses do not delay them.
    lookups: Search,
    /// The last addresses of each name.
    resolved: BTreeMap<String, Vec<String>>,
    /// The addresses of the living members.
    present: BTreeSet<SocketAddr>,
    was_alone: bool,
    /// When this node last joined all targets.
    joined_at: Option<Time>,
    /// When the next join is due.
    pub(super) due: Option<Time>,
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
        self.was_alone = false;
        self.joined_at = None;
        self.due = None;
        self.search.clear_refusals();
    }

    /// The seeds that the node `own` has to store; `None` if the stored ones are right. The seeds are the addresses of
    /// the verified members that are alive, and then the stored addresses up to the limit. The address of a member that
    /// has left is dropped, unless no member is alive. An expelled or ephemeral member is never a seed.
    pub(super) fn new_seeds(
        &self,
        own: &str,
        roster: &Roster,
        membership: &Membership,
        members: &[Member],
    ) -> Option<Vec<String>> {
        let stored = self.seeds.as_deref().unwrap_or_default();
        let address_of = |member: &Member| SocketAddr::new(member.addr, member.port).to_string();

        let expelled = roster
            .refused()
            .filter(|(_, refusal)| matches!(refusal, Refusal::Expelled | Refusal::Superseded))
            .map(|(name, _)| name);
        let ephemeral = roster
            .verified()
            .map(|peer| peer.record())
            .filter(|it| membership.is_ephemeral(&it.node_id))
            .map(|record| record.name.as_str());
        let unfit_names: BTreeSet<&str> = expelled.chain(ephemeral).collect();
        let is_unfit = |it: &&Member| unfit_names.contains(it.name.as_str()) || it.tags.contains_key(EPHEMERAL_TAG);

        let answers = |member: &&Member| member.status == Status::Alive && roster.is_verified(&member.name);
        let alive: Vec<String> = members.iter().filter(|it| answers(it) && !is_unfit(it)).map(address_of).collect();
        let seeds = if alive.is_empty() {
            let unfit: BTreeSet<String> = members.iter().filter(is_unfit).map(address_of).collect();
            stored.iter().filter(|address| !unfit.contains(*address)).cloned().collect()
        } else {
            let has_left = |member: &Member| matches!(member.status, Status::Leaving | Status::Left);
            let gone = members.iter().filter(|member| has_left(member) || is_unfit(member));
            remembered(own, alive, stored, &gone.map(address_of).collect())
        };

        (seeds != stored).then_some(seeds)
    }

    /// The stored seeds without the `abandoned` ones; `None` if none of those is stored.
    pub(super) fn seeds_without(&self, abandoned: &BTreeSet<SocketAddr>) -> Option<Vec<String>> {
        let stored = self.seeds.as_ref()?;
        let is_abandoned = |seed: &String| seed.parse().is_ok_and(|at: SocketAddr| abandoned.contains(&at));
        let kept: Vec<String> = stored.iter().filter(|seed| !is_abandoned(seed)).cloned().collect();
        if kept.len() < stored.len() { Some(kept) } else { None }
    }

    /// Queues the joins that are due for the node `own`. A node that is alone joins all targets. Every node seeks the
    /// other addresses without a living member, one after another. `port` is that of a target without one.
    pub(super) fn plan(
        &mut self,
        own: &str,
        subnet: Subnet,
        members: &[Member],
        port: u16,
        now: Now,
        out: &mut VecDeque<Action>,
    ) {
        let alone = is_alone(own, members);
        let was_alone = std::mem::replace(&mut self.was_alone, alone);

        let alive = || members.iter().filter(|member| member.status == Status::Alive);
        self.present = alive().map(|member| SocketAddr::new(member.addr.to_canonical(), member.port)).collect();
        // A floating address of a missing member may have moved to a living member, so the other addresses count as
        // present too.
        for member in alive() {
            let others = other_addresses::read(&member.tags, subnet);
            self.present.extend(others.into_iter().map(|host| SocketAddr::new(host, member.port)));
        }

        let (mut lost, names) = self.sought(port);
        self.resolved.retain(|name, _| names.contains(name));
        let resolved: BTreeSet<&String> = self.resolved.values().flatten().collect();
        self.search.retain_refusals(|address| lost.contains(address) || resolved.contains(address));
        if alone {
            lost.retain(|address| !self.targets.contains(address));
        }

        let nodes = alive().count();
        let rounded_now = now.whole_seconds().boot();
        if let Some(address) = self.search.next(own, &lost, nodes, rounded_now) {
            out.push_back(Action::Seek(address));
        }
        if let Some(name) = self.lookups.next(own, &names, nodes, rounded_now) {
            out.push_back(Action::LookUp(name));
        }
        let all_due = if alone && !self.targets.is_empty() { self.join_all(was_alone, now, out) } else { None };
        self.due = [self.search.due(), self.lookups.due(), all_due].into_iter().flatten().min();
    }

    /// Takes the present addresses of a name, and seeks those without a living member.
    pub(super) fn looked_up(&mut self, name: String, found: &[SocketAddr], now: Now, out: &mut VecDeque<Action>) {
        let absent: Vec<String> =
            found.iter().filter(|at| self.is_absent(**at)).take(MAX_SEEDS).map(ToString::to_string).collect();
        for address in &absent {
            if self.search.may_try(address, now.whole_seconds().boot()) {
                out.push_back(Action::Seek(address.clone()));
            }
        }
        self.resolved.insert(name, absent);
    }

    /// The missing members that may be at `address`: those that had it, otherwise the most recently seen ones.
    pub(super) fn expected_at(&self, address: SocketAddr) -> impl Iterator<Item = &Missing> {
        let missing = self.sightings.missing();
        let had_it = move |one: &Missing| one.addresses.contains(&address);
        let nobody_had_it = !missing.iter().any(had_it);
        missing.iter().filter(move |one| nobody_had_it || had_it(one)).take(MAX_SEEDS)
    }

    fn is_absent(&self, address: SocketAddr) -> bool {
        !self.present.contains(&address) && !self.translated.contains(&address.ip())
    }

    /// What to seek: the addresses without a living member, and the host names to look up. Host names and the targets
    /// of `node-agent join` count only while a member is missing, so a complete cluster causes no lookups.
    fn sought(&self, port: u16) -> (Vec<String>, Vec<String>) {
        let missing = self.sightings.missing();
        let mut candidates = self.targets.clone();
        if !missing.is_empty() {
            candidates.extend_from_slice(&self.joined);
        }
        for member in missing {
            candidates.extend(member.addresses.iter().map(ToString::to_string));
        }

        let mut lost = Vec::new();
        let mut names = Vec::new();
        let mut known = BTreeSet::new();
        for target in candidates {
            match socket(&target, port) {
                Some(at) if self.is_absent(at) && known.insert(at) => lost.push(target),
                None if !missing.is_empty() && !names.contains(&target) => names.push(target),
                Some(_) | None => {}
            }
        }
        (lost, names)
    }

    /// Joins all targets if that is due. Returns when it is due next.
    fn join_all(&mut self, was_alone: bool, now: Now, out: &mut VecDeque<Action>) -> Option<Time> {
        if !was_alone {
            out.push_back(Action::Log(Notice::Alone(self.targets.clone())));
        }
        if self.joined_at.is_none_or(|last| now.boot() >= last + ALONE_INTERVAL) {
            self.joined_at = Some(now.boot());
            let targets = self.search.alone(&self.targets, now.whole_seconds().boot());
            if !targets.is_empty() {
                out.push_back(Action::Join(targets));
            }
        }
        self.joined_at.map(|last| last + ALONE_INTERVAL)
    }
}

/// Whether gossip shows no living member besides the node `own`.
pub(super) fn is_alone(own: &str, members: &[Member]) -> bool {
    !members.iter().any(|member| member.name != own && member.status == Status::Alive)
}
