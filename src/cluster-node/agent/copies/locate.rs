//! Finds the copies of a node on the other nodes.

use std::collections::BTreeSet;

use log::warn;

use super::peers::{Peer, Peers};
use config::Config;
use node::Paths;
use node::state::backup::Settings;
use upkeep::copies::held::{Fate, Held};
use upkeep::copies::messages::Offer;

/// The number of characters of a node's id that `backup list` shows, and that `--from` needs.
pub(crate) const ID_CHARS: usize = 8;

pub(crate) fn is_id_or_prefix(text: &str, node_id: &str) -> bool {
    text == node_id || (text.len() >= ID_CHARS && node_id.starts_with(text))
}

/// Each copy among the `offers`, with its holder.
pub(crate) fn among<'a, 'b>(offers: &'b [(&'a Peer, Offer)]) -> impl Iterator<Item = (&'a Peer, &'b Held)> {
    offers.iter().flat_map(|(peer, offer)| offer.held.iter().map(move |held| (*peer, held)))
}

/// The settings that read each copy of the node `from`: a name, an id, or `NAME/ID`. The default is this node. The
/// newest is the first. A node that is in no mesh finds none.
pub(crate) fn settings(paths: &Paths, config: &Config, from: Option<&str>) -> Vec<Settings> {
    let Ok(peers) = Peers::read(paths) else { return Vec::new() };
    open(&peers, config, from.unwrap_or(peers.own_id().as_str()), |_| true).into_iter().map(|(_, it)| it).collect()
}

/// Like [`settings`], for the restore of a whole node. This node may have that name too, and a copy of its own.
pub(crate) fn predecessor(paths: &Paths, config: &Config, from: &str) -> Vec<(Held, Settings)> {
    let Ok(peers) = Peers::read(paths) else { return Vec::new() };
    open(&peers, config, from, |held| held.id != *peers.own_id())
}

fn open(peers: &Peers, config: &Config, from: &str, is_wanted: impl Fn(&Held) -> bool) -> Vec<(Held, Settings)> {
    let offers = peers.offers();
    let id = from.split_once('/').map_or(from, |(_, id)| id);
    let mut found =
        Vec::from_iter(among(&offers).filter(|(_, it)| it.name == from || is_id_or_prefix(id, it.id.as_str())));
    found.retain(|(_, held)| is_wanted(held));
    if found.iter().any(|(_, held)| held.fate == Fate::Current) {
        let current =
            BTreeSet::from_iter(found.iter().filter(|(_, it)| it.fate == Fate::Current).map(|(_, it)| it.id.clone()));
        found.retain(|(_, held)| current.contains(&held.id));
    }

    found.sort_by_key(|(_, held)| std::cmp::Reverse(held.contents.as_ref().map(|contents| contents.time)));
    let mut all = Vec::new();
    for (holder, held) in found {
        match peers.reading(config, holder, held) {
            Ok(settings) => all.push((held.clone(), settings)),
            Err(cause) => warn!("unable to open a copy: {cause}; going on without it"),
        }
    }
    all
}
