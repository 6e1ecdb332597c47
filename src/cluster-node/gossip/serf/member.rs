//! Serf's table of members, of any status.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use super::coordinate::Coordinate;
use crate::Name;
use crate::swim::Record;
use crate::wire::tags::{self, Tags};
use base::Time;

/// The status of a member. The numbers are those that Serf sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    #[default]
    None = 0,
    Alive = 1,
    /// The member has announced its leave.
    Leaving = 2,
    /// The member has left.
    Left = 3,
    /// The member has failed: it does not answer, and had not announced a leave.
    Failed = 4,
}

impl Status {
    pub const fn as_str(self) -> &'static str {
        match self {
            Status::None => "none",
            Status::Alive => "alive",
            Status::Leaving => "leaving",
            Status::Left => "left",
            Status::Failed => "failed",
        }
    }
}

/// A member: its status, and the record that it announces about itself. A `Member` dereferences to the record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Its record, shared with memberlist: a large cluster has thousands of members.
    pub record: Arc<Record>,
    pub status: Status,
}

impl Deref for Member {
    type Target = Record;
    fn deref(&self) -> &Record {
        &self.record
    }
}

impl Member {
    /// Its tags, decoded at each call: decoded tags would need more memory than the rest of the member.
    pub fn tags(&self) -> Tags {
        tags::decode(&self.meta)
    }

    /// Its address and port; `None` if either is invalid.
    pub fn socket(&self) -> Option<SocketAddr> {
        self.addr.socket(self.port).filter(|socket| socket.port() != 0)
    }

    /// The IP address in Go's format: `<nil>` if it is invalid.
    pub(super) fn shown_ip(&self) -> String {
        self.addr.ip().map_or_else(|| "<nil>".to_owned(), |ip| ip.to_string())
    }
}

/// A member, as the state machine stores it.
#[derive(Clone, Debug, Default)]
pub(super) struct MemberEntry {
    pub member: Member,
    /// The Lamport time of the last intent that was applied to it.
    pub status_ltime: u64,
    /// When the member failed or left; `None` while it is alive or leaving.
    pub gone: Option<Time>,
    pub coordinate: Option<Coordinate>,
}

/// All members, up to a maximum number.
#[derive(Debug)]
pub(super) struct Members {
    entries: BTreeMap<Name, MemberEntry>,
    capacity: usize,
    /// Number of members of each status.
    counts: [usize; 5],
}

impl Members {
    pub fn new(capacity: usize) -> Members {
        Members { entries: BTreeMap::new(), capacity, counts: [0; 5] }
    }

    pub fn get(&self, name: &Name) -> Option<&MemberEntry> {
        self.entries.get(name)
    }

    /// Changes a member, and updates the counts. `None` if there is no such member.
    pub fn change<R>(&mut self, name: &Name, change: impl FnOnce(&mut MemberEntry) -> R) -> Option<R> {
        let entry = self.entries.get_mut(name)?;
        let before = entry.member.status;
        let result = change(entry);
        let after = entry.member.status;
        self.adjust_count(before, -1);
        self.adjust_count(after, 1);
        Some(result)
    }

    /// Adds or replaces a member. Returns false if the table is full.
    pub fn insert(&mut self, entry: MemberEntry) -> bool {
        if self.entries.len() >= self.capacity && !self.entries.contains_key(&entry.member.name) {
            return false;
        }
        let status = entry.member.status;
        if let Some(old) = self.entries.insert(entry.member.name.clone(), entry) {
            self.adjust_count(old.member.status, -1);
        }
        self.adjust_count(status, 1);
        true
    }

    pub fn remove(&mut self, name: &Name) -> Option<MemberEntry> {
        let entry = self.entries.remove(name)?;
        self.adjust_count(entry.member.status, -1);
        Some(entry)
    }

    /// Adds `by` to the number of members with this status.
    fn adjust_count(&mut self, status: Status, by: isize) {
        if let Some(count) = self.counts.get_mut(status as usize) {
            *count = count.saturating_add_signed(by);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Name, &MemberEntry)> {
        self.entries.iter()
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Number of members with this status.
    pub fn of(&self, status: Status) -> usize {
        self.counts.get(status as usize).copied().unwrap_or_default()
    }

    /// Number of members that are alive or leaving, including this node.
    pub fn present(&self) -> usize {
        self.of(Status::Alive) + self.of(Status::Leaving)
    }

    /// The member that failed or left the longest time ago.
    pub fn longest_gone(&self) -> Option<Name> {
        let gone = self.entries.iter().filter_map(|(name, entry)| entry.gone.map(|since| (since, name)));
        gone.min().map(|(_, name)| name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::{Member, MemberEntry, Members, Record, Status};
    use crate::wire::message::Addr;

    fn entry(name: &str, status: Status) -> MemberEntry {
        let record = Record { name: name.into(), ..Record::default() };
        MemberEntry { member: Member { record: record.into(), status }, ..MemberEntry::default() }
    }

    #[test]
    fn an_ip_address_is_shown_in_the_format_of_go() {
        let record = Record { addr: Addr(vec![10, 0, 0, 1]), ..Record::default() };
        let member = Member { record: record.into(), ..Member::default() };
        assert_eq!(member.shown_ip(), "10.0.0.1");
        assert_eq!(Member::default().shown_ip(), "<nil>");
    }

    #[test]
    fn members_are_counted_by_status() {
        let mut members = Members::new(2);
        assert!(members.insert(entry("a", Status::Alive)));
        assert!(members.insert(entry("b", Status::Failed)));
        assert!(!members.insert(entry("c", Status::Alive)));
        members.change(&"a".into(), |entry| entry.member.status = Status::Leaving);
        assert_eq!(members.of(Status::Alive), 0);
        assert_eq!(members.of(Status::Leaving), 1);
        assert_eq!(members.present(), 1);
        assert!(members.insert(entry("b", Status::Alive)));
        assert_eq!(members.of(Status::Failed), 0);
        assert_eq!(members.present(), 2);
        assert_eq!(members.len(), 2);
        members.remove(&"a".into());
        assert_eq!(members.present(), 1);
        assert_eq!(members.len(), 1);
    }
}
