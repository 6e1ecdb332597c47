//! What a holder knows of a copy, and when it may delete one.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::backup::copy::Kind;
use crate::backup::date::DAY;
use base::UnixTime;
use base::duration::format_secs;
use mesh::NodeId;
use render::size;

/// What a source has deleted or released stays for this long, because the source may be in the hands of a thief.
pub const GRACE: Duration = DAY.saturating_mul(7);

/// The copy of one source on one holder.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Held {
    pub id: NodeId,
    pub name: String,
    /// What the source has reported after its last run; `None` until a run has ended.
    pub contents: Option<Contents>,
    pub fate: Fate,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Contents {
    /// When that run began.
    #[serde(with = "base::time::seconds")]
    pub time: UnixTime,
    pub volumes: Vec<Volume>,
    /// The directories of which it has no state, although one of its volumes may seem to contain them.
    pub lacking: Vec<String>,
    /// Whether it has files of the owner or etcd, and its source is not ephemeral.
    pub is_needed: bool,
}

/// The newest state that a copy has of one directory.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Volume {
    pub path: String,
    pub bytes: u64,
    /// When the directory last had that state.
    #[serde(with = "base::time::seconds")]
    pub time: UnixTime,
    pub kind: Kind,
    /// Whether the source still had the directory.
    pub is_present: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fate {
    Current,
    /// At this time, the source had another holder, or had turned its copies off.
    Released(#[serde(with = "base::time::seconds")] UnixTime),
    /// At this time the source had left the cluster, and an heir had its data, or that was not needed.
    Adopted(#[serde(with = "base::time::seconds")] UnixTime),
}

/// What a holder deletes of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The files that the source has deleted.
    Deleted,
    Whole,
}

impl Held {
    /// Whether the copy has ended its grace. The caller still has to ask [`Held::is_spare`].
    pub fn is_expired(&self, now: UnixTime) -> bool {
        match self.fate {
            Fate::Current => false,
            Fate::Released(time) | Fate::Adopted(time) => now > time + GRACE,
        }
    }

    /// Whether its data is also elsewhere. No other copy is ever deleted.
    pub fn is_spare(&self, is_source_alive: impl FnOnce() -> bool) -> bool {
        matches!(self.fate, Fate::Adopted(_)) || is_source_alive()
    }

    fn is_needed(&self) -> bool {
        self.contents.as_ref().is_some_and(|contents| contents.is_needed)
    }

    /// Whether it has data of the owner that no other node has taken over.
    pub fn has_unclaimed_data(&self) -> bool {
        self.fate == Fate::Current && self.is_needed()
    }

    /// Whether its grace begins when its source leaves the cluster, because no heir will come for it.
    pub fn ends_with_its_source(&self) -> bool {
        !matches!(self.fate, Fate::Adopted(_)) && !self.is_needed()
    }

    /// The line of the status.
    pub fn described(&self, now: UnixTime) -> String {
        let Some(contents) = &self.contents else { return format!("the start of a copy of {}", self.name) };
        let article = if self.fate == Fate::Current { "the" } else { "a former" };
        let age = format_secs(now.since(contents.time).as_secs());
        format!("{article} copy of {} ({}), {age} old", self.name, size::format(self.bytes()))
    }

    pub fn bytes(&self) -> u64 {
        self.contents.iter().flat_map(|it| &it.volumes).fold(0, |sum, it| sum.saturating_add(it.bytes))
    }
}

/// Whether the newest of a node's `copies` lacks the directory `path`.
pub fn lacks(copies: &[&Held], path: &str) -> bool {
    let newest = copies.iter().filter_map(|held| held.contents.as_ref()).max_by_key(|contents| contents.time);
    newest.is_some_and(|contents| contents.lacking.iter().any(|top| Path::new(path).starts_with(top)))
}

/// Whether a node's `copies` need no heir any more. An outdated one without data ends by itself, which proves nothing.
pub fn are_adopted(copies: &[&Held]) -> bool {
    let is_adopted = |held: &&Held| matches!(held.fate, Fate::Adopted(_));
    copies.iter().all(is_adopted) || copies.iter().any(|held| is_adopted(held) && held.is_needed())
}

/// The order in which copies give way, each only if it [is spare](Held::is_spare): what is needed least goes first.
pub fn sacrifices(all: &[Held]) -> Vec<(&Held, Part)> {
    let (mut current, former): (Vec<_>, Vec<_>) = all.iter().partition(|held| held.fate == Fate::Current);
    current.sort_by_key(|held| std::cmp::Reverse(held.bytes()));

    let mut order = Vec::from_iter(former.into_iter().map(|held| (held, Part::Whole)));
    order.extend(current.iter().map(|held| (*held, Part::Deleted)));
    order.extend(current.iter().map(|held| (*held, Part::Whole)));
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixTime = UnixTime::from_secs(1_800_000_000);

    fn held(name: &str, bytes: u64, fate: Fate) -> Held {
        let volume = Volume { path: "/data".to_owned(), bytes, time: NOW, kind: Kind::Complete, is_present: true };
        let contents = Some(Contents { time: NOW, volumes: vec![volume], lacking: Vec::new(), is_needed: true });
        Held { id: NodeId::of(&[1; 32]), name: name.to_owned(), contents, fate }
    }

    #[test]
    fn a_released_copy_stays_for_a_week_and_while_its_source_is_dead() {
        let released = held("a", 1, Fate::Released(NOW));
        assert!(!released.is_expired(NOW + 6 * DAY));
        assert!(released.is_expired(NOW + 8 * DAY));
        assert!(!released.is_spare(|| false));
        assert!(held("a", 1, Fate::Adopted(NOW)).is_spare(|| false));
        assert!(!held("a", 1, Fate::Current).is_expired(NOW + 1000 * DAY));
    }

    #[test]
    fn an_ended_stub_does_not_hide_the_good_copy() {
        let stub = Held { contents: None, ..held("a", 0, Fate::Adopted(NOW)) };
        let good = held("a", 1, Fate::Current);
        assert!(!are_adopted(&[&stub, &good]));
        assert!(are_adopted(&[&held("a", 1, Fate::Adopted(NOW)), &good]));
    }

    #[test]
    fn a_disk_without_a_state_is_lacking_with_all_below_it() {
        let mut copy = held("a", 1, Fate::Current);
        copy.contents.as_mut().unwrap().lacking.push("/mnt/big".to_owned());
        assert!(lacks(&[&copy], "/mnt/big/photos"));
        assert!(!lacks(&[&copy], "/mnt/bigger"));
    }

    #[test]
    fn current_copies_give_way_last() {
        let all =
            [held("small", 1, Fate::Current), held("large", 9, Fate::Current), held("old", 1, Fate::Released(NOW))];
        let order = Vec::from_iter(sacrifices(&all).into_iter().map(|(held, part)| (held.name.as_str(), part)));
        let expected = [
            ("old", Part::Whole),
            ("large", Part::Deleted),
            ("small", Part::Deleted),
            ("large", Part::Whole),
            ("small", Part::Whole),
        ];
        assert_eq!(order, expected);
    }
}
