//! The part of `node-agent remove` that moves the node's data, and that guards the copies which it holds.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use log::{info, warn};
use serde::Serialize;

use crate::copies::locate;
use crate::copies::peers::{Peer, Peers};
use crate::removal::last_copy;
use base::duration::format_secs;
use base::text::printable;
use base::{UnixTime, bail};
use config::disks::{KEPT_DIRECTORIES, KEPT_HOMES};
use k3s_policy::removal::messages::LocalVolume;
use mesh::NodeId;
use network::connection::current;
use node::state::backup::KEPT;
use node::{Paths, clock};
use render::size;
use upkeep::backup::copy::Kind;
use upkeep::backup::volume;
use upkeep::copies::adoption::{self, Adoption};
use upkeep::copies::held::{self, Fate, Held, Volume};
use upkeep::copies::messages::{Offer, Request};
use upkeep::copies::source::Holder;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What moves, as printed by `--json`.
#[derive(Serialize)]
pub(super) struct Move {
    /// The name of the heir.
    pub to: String,
    pub volumes: Vec<Volume>,
    #[serde(skip)]
    heir: Peer,
    #[serde(skip)]
    adoption: Adoption,
    #[serde(skip)]
    copies: Vec<Held>,
    /// Whether the node runs, so that its disk has writes which only a last copy brings.
    #[serde(skip)]
    is_alive: bool,
    /// The nodes that an earlier command has named as the heir.
    #[serde(skip)]
    rivals: Vec<Peer>,
}

/// The node that is removed.
pub(super) struct Leaver<'a> {
    pub ids: &'a [NodeId],
    pub name: &'a str,
    pub has_kubernetes: bool,
}

pub(super) struct Survey<'a> {
    peers: &'a Peers,
    offers: Vec<(&'a Peer, Offer)>,
    leaver: &'a Leaver<'a>,
}

impl Leaver<'_> {
    /// Has a node that runs make a copy now, so that the list has all its volumes, and its last copy is short.
    pub(super) fn refresh_copy(&self, peers: &Peers) -> base::Result<()> {
        let Some(peer) = self.ids.iter().find_map(|id| peers.living(id)).filter(|it| peers.offer(it).is_some()) else {
            return Ok(());
        };
        info!("{} makes a copy of its data", printable(self.name));
        let number = last_copy::number()?;
        while !last_copy::is_made(peers, &peer.id, number)? {}
        Ok(())
    }
}

impl<'a> Survey<'a> {
    pub(super) fn take(peers: &'a Peers, leaver: &'a Leaver) -> Survey<'a> {
        Survey { peers, offers: peers.offers(), leaver }
    }

    fn is_leaving(&self, peer: &Peer) -> bool {
        self.leaver.ids.contains(&peer.id)
    }

    /// Whether the node runs and makes copies, but has none.
    pub(super) fn lacks_copy(&self) -> bool {
        let mut sources = self.offers.iter().filter(|(peer, offer)| self.is_leaving(peer) && offer.is_source);
        sources.any(|(peer, _)| newest_time(&copies_of(&self.offers, &peer.id)).is_none())
    }

    /// The names of the absent nodes whose last copy is on the node that leaves.
    pub(super) fn last_copies(&self) -> Vec<String> {
        let current = Vec::from_iter(locate::among(&self.offers).filter(|(_, held)| held.has_unclaimed_data()));
        let is_elsewhere = |id: &NodeId| current.iter().any(|(peer, held)| held.id == *id && !self.is_leaving(peer));
        let last = current.iter().filter(|(_, held)| self.peers.living(&held.id).is_none() && !is_elsewhere(&held.id));
        last.map(|(_, held)| printable(&held.name)).collect()
    }

    /// The nodes that adopt the data already.
    fn heirs(&self) -> impl Iterator<Item = &'a Peer> {
        let adopts = |offer: &Offer| offer.adoptions.iter().any(|it| self.leaver.ids.contains(&it.id));
        self.offers.iter().filter(move |(_, offer)| adopts(offer)).map(|(peer, _)| *peer)
    }

    /// Whether an heir fetches the data before the removal is recorded.
    pub(super) fn is_fetched_first(&self) -> bool {
        let mut adoptions = self.offers.iter().flat_map(|(_, offer)| &offer.adoptions);
        adoptions.any(|it| it.fetches_first && self.leaver.ids.contains(&it.id))
    }

    /// Begins the grace of the copies that have only what the removed node had deleted. If a holder refuses, it gets a
    /// finding.
    pub(super) fn release_remains(&self) {
        let has_files = |held: &Held| held.contents.iter().flat_map(|it| &it.volumes).any(|it| it.is_present);
        for (holder, held) in locate::among(&self.offers).filter(|(_, held)| self.leaver.ids.contains(&held.id)) {
            if !copies_of(&self.offers, &held.id).into_iter().any(has_files) {
                drop(self.peers.ask(holder, &Request::Release(held.id.clone())));
            }
        }
    }

    /// Ends the moves of the node's data, and returns whether there was one.
    pub(super) fn abandon(&self) -> base::Result<bool> {
        for heir in self.heirs() {
            for id in self.leaver.ids {
                self.peers.ask(heir, &Request::Abandon(id.clone()))?;
            }
        }
        Ok(self.heirs().next().is_some())
    }

    /// What moves, and where to; `None` if the node has no copy, or no node can take it.
    pub(super) fn plan(&self, move_to: Option<&str>, claimed: &[LocalVolume]) -> base::Result<Option<Move>> {
        let mut copies = Vec::from_iter(locate::among(&self.offers).filter(|(_, it)| self.leaver.ids.contains(&it.id)));
        copies.retain(|(_, held)| !held::are_adopted(&copies_of(&self.offers, &held.id)));
        copies.sort_by_key(|(_, held)| std::cmp::Reverse(held.contents.as_ref().map(|contents| contents.time)));

        // Of several identities with this name, the last one has the data.
        let id = copies.first().map(|(_, held)| held.id.clone());
        copies.retain(|(_, held)| Some(&held.id) == id.as_ref());
        let all = Vec::<&Held>::from_iter(copies.iter().map(|(_, held)| *held));
        let is_claimed = |volume: &Volume| claimed.iter().any(|it| it.path.as_ref() == Some(&volume.path));
        let newest = adoption::newest(&all).into_iter().map(|(_, volume)| volume.clone());
        let volumes = Vec::from_iter(newest.filter(|it| it.is_present || is_claimed(it)));

        let (Some(id), [_, ..]) = (id, volumes.as_slice()) else {
            if move_to.is_some() {
                bail!("no node that answers has a copy of its data; start its holder, or leave out --move-to");
            }
            return Ok(None);
        };
        let holders = Vec::from_iter(copies.iter().map(|(peer, _)| *peer));
        let Some(heir) = self.heir(move_to, &holders, &volumes)? else { return Ok(None) };

        let current = copies.iter().filter(|(_, held)| held.fate == Fate::Current);
        let adoption = Adoption {
            name: self.leaver.name.to_owned(),
            holders: current.map(|(peer, _)| Holder { id: peer.id.clone(), name: peer.name.clone() }).collect(),
            has_last_copy: self.offers.iter().any(|(peer, offer)| peer.id == id && offer.is_source),
            has_kubernetes: self.leaver.has_kubernetes,
            fetches_first: heir.name == self.leaver.name && self.peers.living(&id).is_none(),
            id,
            accepted: UnixTime::EPOCH,
            volumes: Vec::new(),
            arrived: BTreeMap::new(),
            step: "waiting for the removal".to_owned(),
        };
        let rivals = self.heirs().filter(|other| other.id != heir.id).cloned().collect();
        let copies = all.into_iter().cloned().collect();
        let is_alive = self.peers.living(&adoption.id).is_some();
        Ok(Some(Move { to: heir.name.clone(), volumes, heir: heir.clone(), adoption, copies, is_alive, rivals }))
    }

    /// The node that the owner has named. Otherwise an earlier heir, a new node with the same name, a holder, or any
    /// other that can take the data.
    fn heir(&self, named: Option<&str>, holders: &[&'a Peer], volumes: &[Volume]) -> base::Result<Option<&'a Peer>> {
        if let Some(name) = named {
            let found = self.offers.iter().find(|(peer, _)| peer.name == name || peer.id.as_str() == name);
            let Some((peer, _)) = found else {
                bail!(
                    "--move-to {name}: no such node answers; it needs version 0.5.0 and restic, see 'node-agent nodes'"
                );
            };
            return match self.obstacle(peer, volumes) {
                Some(cause) => Err(format!("--move-to {name}: {cause}; name another node").into()),
                None => Ok(Some(*peer)),
            };
        }

        let all = || self.offers.iter().map(|(peer, _)| *peer);
        let namesakes = all().filter(|peer| peer.name == self.leaver.name);
        let mut candidates = self.heirs().chain(namesakes).chain(holders.iter().copied()).chain(all());
        let heir = candidates.find(|peer| self.obstacle(peer, volumes).is_none());
        if let (None, Some(holder)) = (heir, holders.first()) {
            let cause = self.obstacle(holder, volumes).unwrap_or_default();
            let text = format!("no node can take its data ({}: {cause}); the copy stays there", holder.name);
            warn!("{}, and a later 'node-agent remove' moves it", printable(&text));
        }
        Ok(heir)
    }

    /// Why `peer` cannot take the volumes.
    fn obstacle(&self, peer: &Peer, volumes: &[Volume]) -> Option<String> {
        let (_, offer) = self.offers.iter().find(|(other, _)| other.id == peer.id)?;
        let has_arrived = |volume: &&Volume| offer.adoptions.iter().any(|it| it.arrived.contains_key(&volume.path));
        let bytes = volumes.iter().filter(|it| !has_arrived(it)).fold(0, |sum: u64, it| sum.saturating_add(it.bytes));

        let has_claims = volumes.iter().any(|it| volume::claim(&it.path).is_some());
        let is_namesake = |other: &Peer| other.is_alive && other.name == self.leaver.name && !self.is_leaving(other);

        if self.is_leaving(peer) {
            Some("it is the node that leaves".to_owned())
        } else if offer.refusal.is_some() {
            offer.refusal.clone()
        } else if has_claims && !is_namesake(peer) && self.peers.all.iter().any(is_namesake) {
            Some(format!("the claims belong to the new {}", printable(self.leaver.name)))
        } else if has_claims && !offer.runs_k3s {
            Some("it runs no k3s".to_owned())
        } else if bytes > offer.room_for_volumes {
            Some(format!(
                "it has room for {}, and not for {}",
                size::format(offer.room_for_volumes),
                size::format(bytes)
            ))
        } else {
            None
        }
    }
}

impl Move {
    pub(super) fn has_last_copy(&self) -> bool {
        self.adoption.has_last_copy
    }

    /// Whether a volume moves. The files of an unpinned one arrive too, but its pod does not wait for them.
    pub(super) fn covers(&self, local: &LocalVolume) -> bool {
        let is_copied = |path: &&str| !local.is_unpinned && !held::lacks(&Vec::from_iter(&self.copies), path);
        let Some(path) = local.path.as_deref().filter(is_copied).map(std::path::Path::new) else { return false };
        let is_kept = KEPT_DIRECTORIES.iter().chain(&KEPT_HOMES).any(|directory| path.starts_with(directory));
        let mut current = self.volumes.iter().filter(|it| !self.is_alive || (self.has_last_copy() && it.is_present));
        current.any(|it| path.starts_with(&it.path) || (it.path == KEPT && is_kept))
    }

    /// A line for each directory, which begins with `verb`.
    pub(super) fn lines(&self, verb: &str) -> Vec<String> {
        let line = |it: &Volume| {
            let age = format_secs(clock::unix_time().since(it.time).as_secs());
            let state = match it.kind {
                _ if self.has_last_copy() && it.is_present => "with its last write".to_owned(),
                Kind::Live => format!("from a copy that is {age} old, and live: check a database in it"),
                _ => format!("from a copy that is {age} old"),
            };
            let name = match volume::claim(&it.path) {
                Some(claim) => claim,
                None if it.path == KEPT => "/data and the like".to_owned(),
                None => format!("{}, into {}", it.path, self.adoption.directory_name()),
            };
            let mut line = format!("{verb} {name} ({}) to {}, {state}", size::format(it.bytes), self.to);
            if it.path == KEPT {
                line += &format!("; an entry whose name is taken goes to /data/{}", self.adoption.directory_name());
            }
            printable(&line)
        };
        self.volumes.iter().map(line).collect()
    }

    /// Gives the heir its intent, and returns when the removal may be recorded.
    pub(super) fn order(&self, paths: &Paths, peers: &Peers) -> base::Result<()> {
        peers.ask(&self.heir, &Request::Adopt(self.adoption.clone()))?;
        for rival in &self.rivals {
            peers.ask(rival, &Request::Abandon(self.adoption.id.clone()))?;
        }
        if !self.adoption.fetches_first {
            return Ok(());
        }

        self.follow(paths, |adoption| adoption.fetches_first)?;
        let offer = peers.offer(&self.heir).unwrap_or_default();
        if offer.adoptions.iter().all(|it| it.id != self.adoption.id) {
            bail!("the move was cancelled");
        }
        Ok(())
    }

    /// Logs the steps of the heir, while it has the adoption and that `goes_on`.
    fn follow(&self, paths: &Paths, goes_on: impl Fn(&Adoption) -> bool) -> base::Result<()> {
        let mut logged = String::new();
        loop {
            let offer = Peers::read(paths)?.offer(&self.heir);
            let step = match offer.as_ref().map(|it| it.adoptions.iter().find(|it| it.id == self.adoption.id)) {
                Some(Some(adoption)) if goes_on(adoption) => adoption.step.as_str(),
                Some(_) => return Ok(()),
                None => "it does not answer; the move goes on when it is back",
            };
            if step != logged {
                info!("{}", printable(&format!("{}: {step}", self.to)));
                step.clone_into(&mut logged);
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Waits until the heir has ended.
    pub(super) fn await_end(&mut self, paths: &Paths) -> base::Result<()> {
        self.follow(paths, |_| true)?;

        let peers = Peers::read(paths)?;
        let offers = peers.offers();
        let copies = copies_of(&offers, &self.adoption.id);
        if !held::are_adopted(&copies) {
            bail!("it is removed, but the move of its data was given up; repeat the command");
        }
        // A node that does not answer is removed without a drain, and so without a last copy.
        if self.adoption.has_kubernetes && newest_time(&copies) <= newest_time(&Vec::from_iter(&self.copies)) {
            self.adoption.has_last_copy = false;
        }
        Ok(())
    }
}

fn copies_of<'a>(offers: &'a [(&Peer, Offer)], id: &NodeId) -> Vec<&'a Held> {
    offers.iter().filter_map(|(_, offer)| offer.copy_of(id)).collect()
}

fn newest_time(copies: &[&Held]) -> Option<UnixTime> {
    copies.iter().filter_map(|held| Some(held.contents.as_ref()?.time)).max()
}

/// Fails if the node with this name or id is up, and holds the last copy of another.
pub(super) fn require_no_last_copy(paths: &Paths, wanted: &str) -> base::Result<()> {
    let Ok(peers) = Peers::read(paths) else { return Ok(()) };
    let Some(holder) = peers.all.iter().find(|it| it.is_alive && (it.name == wanted || it.id.as_str() == wanted))
    else {
        return Ok(());
    };
    // The expulsion of a stolen node is urgent, so no node is asked without a cause.
    let is_any_absent = paths.expelled().exists() || !current::read(paths)?.missing.is_empty();
    if !is_any_absent
        || peers.offer(holder).is_none_or(|offer| offer.held.iter().all(|held| peers.living(&held.id).is_some()))
    {
        return Ok(());
    }

    let leaver = Leaver { ids: std::slice::from_ref(&holder.id), name: wanted, has_kubernetes: false };
    match Survey::take(&peers, &leaver).last_copies().first() {
        Some(name) => bail!(
            "it holds the last copy of {name}; start {name}, or move that data by 'node-agent remove {name} --move-to \
             NODE'; to lose it, add --force"
        ),
        None => Ok(()),
    }
}
