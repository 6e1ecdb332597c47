//! The names of the former members.

use std::collections::BTreeSet;

use crate::report::Document;
use node::Paths;
use node::state::expelled;

/// The names of the nodes that were removed or expelled, unless a member has such a name now. Empty if the report
/// cannot be read.
pub fn names(paths: &Paths) -> BTreeSet<String> {
    let expelled = expelled::Reader::new(paths).read().unwrap_or_default();
    let mut names: BTreeSet<String> = expelled.iter().map(|node| node.name.clone()).collect();
    if names.is_empty() {
        return names;
    }

    let Ok(Some(document)) = Document::read(paths) else { return BTreeSet::new() };
    names.remove(&document.own.name);
    for peer in document.peers.iter().filter(|peer| peer.verified) {
        names.remove(&peer.name);
    }
    for member in &document.missing {
        names.remove(&member.name);
    }
    names
}
