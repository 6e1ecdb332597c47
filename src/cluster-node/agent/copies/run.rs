//! One attempt of a source: finds its holder, backs up to that, and releases the copies on former holders.

use std::time::Instant;

use log::{info, warn};

use super::peers::{Peer, Peers};
use crate::backup::{Lock, run, sources};
use base::logging::reason;
use base::text::printable;
use base::{Error, bail};
use config::Config;
use network::connection::current;
use node::state::backup::{self, KEPT};
use node::state::copies::{LAST_COPY, SCHEDULE, SERVED};
use node::state::{expelled, node_restore};
use node::{Node, Paths, clock};
use upkeep::backup::node_restore::ItemState;
use upkeep::copies::held::{Contents, Fate, Held};
use upkeep::copies::holder::{self, Candidate};
use upkeep::copies::messages::{Access, Offer, Request};
use upkeep::copies::source::{Holder, State};

/// Whether an attempt waits for a holder that may only be rebooting.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    Scheduled,
    Now,
}

/// Whether the schedule, the loss of the copy or a request for a last copy calls for a run.
pub(crate) fn is_due(paths: &Paths, state: &State) -> bool {
    let now = clock::unix_time();
    let is_lost = || has_lost_holder(paths, state) || is_deleted(paths, state);
    state.due(now) <= now || is_last_copy_wanted(paths) || (state.attempts == 0 && is_lost())
}

pub(super) fn is_last_copy_wanted(paths: &Paths) -> bool {
    LAST_COPY.intact(paths).is_some_and(|number| SERVED.intact(paths).is_none_or(|(served, _)| served != number))
}

fn has_lost_holder(paths: &Paths, state: &State) -> bool {
    let Some(holder) = &state.holder else { return false };
    expelled::Reader::new(paths).read().is_some_and(|all| all.of(&holder.id).is_some())
}

/// Whether the holder says that it has no copy. It deletes one without notice when its disk fills.
fn is_deleted(paths: &Paths, state: &State) -> bool {
    let (Some(holder), Some(_)) = (&state.holder, state.copied) else { return false };
    let Ok(peers) = Peers::read(paths) else { return false };
    let offer = peers.living(&holder.id).and_then(|peer| peers.offer(peer));
    offer.is_some_and(|offer| offer.time_of_copy(peers.own_id()).is_none())
}

/// Makes a copy, and returns the new state. A failure is in that.
pub(crate) fn run(paths: &Paths, config: &Config, lock: &Lock, urgency: Urgency) -> State {
    let mut state = SCHEDULE.intact(paths).unwrap_or_default();
    let request = LAST_COPY.intact(paths);
    let urgency = if is_last_copy_wanted(paths) { Urgency::Now } else { urgency };
    state.begin(clock::unix_time());
    store(paths, &state);

    if let Err(cause) = attempt(paths, config, lock, urgency, &mut state) {
        state.fail(clock::unix_time(), cause.to_string());
    }
    store(paths, &state);
    if let Some(number) = request
        && let Err(error) = SERVED.write(paths, &(number, state.shortcoming()))
    {
        warn!("unable to write {}: {}; the last copy is repeated", SERVED.path(paths).display(), reason(&error));
    }
    state
}

fn store(paths: &Paths, state: &State) {
    if let Err(error) = SCHEDULE.write(paths, state) {
        warn!("unable to write {}: {}; the status misses this copy", SCHEDULE.path(paths).display(), reason(&error));
    }
}

fn attempt(paths: &Paths, config: &Config, lock: &Lock, urgency: Urgency, state: &mut State) -> base::Result<()> {
    sources::require_data_partition(paths)?;
    let node = Node::with_config(paths, config)?;
    let mut report = current::read(paths)?;
    current::add_round_trips(paths, &mut report);
    let peers = Peers::of(paths, node.identity, &report);

    if has_lost_holder(paths, state) {
        state.holder = None;
        state.copied = None;
    }
    let (holder, offer, access) = match open(&peers, urgency, state)? {
        Choice::Holder(holder, offer, access) => (holder, offer, access),
        Choice::Nobody => {
            state.find_nobody(clock::unix_time());
            return Ok(());
        }
        Choice::NoRoom => {
            let began = Instant::now();
            let volumes = run::all_unfit(paths, config)?;
            return Err(state.find_no_room(volumes, began.elapsed()).into());
        }
    };
    state.copied = offer.time_of_copy(peers.own_id());
    store(paths, state);

    let began = clock::unix_time();
    let settings = peers.settings(config, holder, (peers.own_id(), node.name), &access)?;
    let of_holder = |cause: String| printable(&cause.replace("the server of backup.to", &holder.name));
    let room = offer.room.saturating_add(access.unrecorded_bytes);
    let outcome = run::copy(paths, config, &settings, lock, room).map_err(|cause| of_holder(cause.to_string()))?;

    let failure = outcome.failure.map(of_holder);
    state.needed_bytes = outcome.needed_bytes;
    state.unfit = outcome.unfit;
    let Some(length) = outcome.length else { return Err(failure.map_or("nothing was saved".into(), Error::from)) };

    let mut volumes = outcome.volumes;
    volumes.retain(|volume| volume.path != KEPT || backup::has_kept_data(paths, config));
    let has_data = volumes.iter().any(|volume| volume.kind.has_data()) || sources::is_only_server(paths);
    let is_needed = has_data && !config.roles.is_ephemeral();
    let contents = Contents { time: began, volumes, lacking: outcome.lacking, is_needed };
    peers.ask(holder, &Request::Report(contents))?;
    state.end(began, length, failure);
    if state.is_whole() {
        release_former(&peers, state);
        release_predecessor(paths, &peers);
    }
    Ok(())
}

/// Releases the copy of the node that this one has restored in full. Each run repeats that, because its holder may be away.
fn release_predecessor(paths: &Paths, peers: &Peers) {
    let Some(intent) = node_restore::FILE.intact(paths) else { return };
    if let Some(copy) = intent.copy
        && let Some(holder) = peers.all.iter().find(|peer| peer.is_alive && peer.name == copy.holder)
        && intent.items.iter().all(|item| item.state == ItemState::Restored)
    {
        drop(peers.ask(holder, &Request::Release(copy.source)));
    }
}

enum Choice<'a> {
    Holder(&'a Peer, Offer, Access),
    /// No node takes copies.
    Nobody,
    /// Each node that takes copies is full, and has none of this node.
    NoRoom,
}

/// Chooses the holder, and prepares the copy there.
fn open<'a>(peers: &'a Peers, urgency: Urgency, state: &mut State) -> base::Result<Choice<'a>> {
    let is_usable = |peer: &Peer| peer.is_direct && peer.id != *peers.own_id();
    let present = state.holder.clone();
    let is_holder = |peer: &Peer| present.as_ref().is_some_and(|holder| holder.id == peer.id);
    let may_wait = urgency == Urgency::Scheduled && state.waits_for_holder(clock::unix_time());

    let holder = peers.all.iter().find(|peer| is_holder(peer) && peer.is_alive && is_usable(peer));
    let mut offers = match (holder.and_then(|peer| Some((peer, peers.offer(peer)?))), &present) {
        // While all is well, no other node is asked.
        (Some((peer, offer)), _) if offer.refusal.is_none() && offer.room > 0 && state.unfit.is_empty() => {
            vec![(peer, offer)]
        }
        (None, Some(holder)) if may_wait => bail!("{} does not answer on a direct path", holder.name),
        _ => peers.offers(),
    };
    if let Some((_, offer)) = offers.iter().find(|(peer, _)| is_holder(peer)) {
        state.copied = offer.time_of_copy(peers.own_id());
    }
    offers.retain(|(peer, offer)| is_usable(peer) && offer.refusal.is_none());

    let mut obstacle = None;
    loop {
        let candidates = Vec::from_iter(offers.iter().map(|(peer, it)| candidate(peers, peer, it, is_holder(peer))));
        let Some(index) = holder::choose(&candidates, state.needed_bytes) else {
            return match obstacle {
                Some(cause) => Err(cause),
                None if offers.is_empty() => Ok(Choice::Nobody),
                None => Ok(Choice::NoRoom),
            };
        };

        let (peer, offer) = offers.swap_remove(index);
        match peers.access(peer, &Request::Open) {
            Ok(access) => {
                if !is_holder(peer) {
                    info!("{} holds the copy of this node's data from now on", printable(&peer.name));
                }
                state.entrust(Some(Holder { id: peer.id.clone(), name: peer.name.clone() }));
                return Ok(Choice::Holder(peer, offer, access));
            }
            Err(cause) if is_holder(peer) && may_wait => return Err(cause),
            Err(cause) => obstacle = Some(cause),
        }
        if is_holder(peer) {
            offers = peers.offers();
            offers.retain(|(peer, offer)| is_usable(peer) && offer.refusal.is_none() && !is_holder(peer));
        }
    }
}

fn candidate(peers: &Peers, peer: &Peer, offer: &Offer, is_holder: bool) -> Candidate {
    let is_other = |held: &&Held| held.fate == Fate::Current && held.id != *peers.own_id();
    Candidate {
        round_trip: peer.round_trip,
        room: offer.room,
        has_bytes: offer.copy_of(peers.own_id()).map_or(0, Held::bytes),
        is_holder: is_holder && (offer.room > 0 || offer.time_of_copy(peers.own_id()).is_some()),
        load: offer.held.iter().filter(is_other).count(),
    }
}

/// A former holder that is away is asked again after the next run.
fn release_former(peers: &Peers, state: &mut State) {
    let request = Request::Release(peers.own_id().clone());
    state.former.retain(|id| peers.living(id).is_none_or(|peer| peers.ask(peer, &request).is_err()));
}

/// Releases all copies of a node whose owner has turned them off.
pub(super) fn withdraw(paths: &Paths) {
    let Some(before) = SCHEDULE.intact(paths).filter(|it| it.holder.is_some() || !it.former.is_empty()) else { return };
    let Ok(peers) = Peers::read(paths) else { return };

    let mut state = before.clone();
    state.entrust(None);
    state.copied = None;
    release_former(&peers, &mut state);
    if state != before {
        store(paths, &state);
    }
}
