//! Caches the membership as an agent receives it, from one request to the next.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use clusteros_init::cluster::{Member, Status};
use clusteros_init::gossip::{serf, swim};
use clusteros_init::mesh::record::Tags;

#[derive(Default)]
pub struct MemberCache {
    /// The members, in gossip's order.
    pub members: Vec<Member>,
    /// The gossip record from which each entry of `members` was made.
    records: Vec<Arc<swim::Record>>,
}

impl MemberCache {
    /// Copies the current members from gossip. A member with an unchanged record is not parsed again, and members with
    /// the same tags share them.
    pub fn update<'a>(
        &mut self,
        members: impl Iterator<Item = &'a serf::Member>,
        tags: &mut HashMap<Vec<u8>, Arc<Tags>>,
    ) {
        let mut count = 0;
        for (at, member) in members.enumerate() {
            let cached = self.records.get(at);
            let is_unchanged = cached.is_some_and(|record| Arc::ptr_eq(record, &member.record));
            let is_same_member = cached.is_some_and(|record| record.name == member.name);
            if !is_unchanged {
                if is_same_member {
                    self.members[at] = convert(tags, member);
                    self.records[at] = Arc::clone(&member.record);
                } else {
                    self.members.insert(at, convert(tags, member));
                    self.records.insert(at, Arc::clone(&member.record));
                }
            }
            self.members[at].status = Status::parse(member.status.as_str());
            count = at + 1;
        }
        self.members.truncate(count);
        self.records.truncate(count);
    }
}

/// Converts a member as gossip has it into a member as the agent has it. `cache` has the parsed tags.
fn convert(cache: &mut HashMap<Vec<u8>, Arc<Tags>>, member: &serf::Member) -> Member {
    let tags = match cache.get(&member.meta) {
        Some(tags) => Arc::clone(tags),
        None => {
            let tags = member.tags().iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
            Arc::clone(cache.entry(member.meta.clone()).or_insert_with(|| Arc::new(tags)))
        }
    };
    Member {
        name: member.name.to_string(),
        addr: member.socket().map_or(Ipv4Addr::UNSPECIFIED.into(), |socket| socket.ip()),
        port: member.port,
        tags,
        status: Status::parse(member.status.as_str()),
    }
}
