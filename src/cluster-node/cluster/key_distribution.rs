//! Counts which nodes hold which cluster keys, and decides whether a step of `node-agent keys` would lock out a node.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use crate::member::{Member, Status};
use mesh::keyring::Fingerprint;
use mesh::{Keyring, Record};

/// The nodes' answers to gossip's query for their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// Nodes that were asked.
    pub nodes: u64,
    /// Nodes that answered.
    pub answered: u64,
    /// For each key, the number of nodes that hold it.
    pub held: BTreeMap<Fingerprint, u64>,
}

/// The keys of the whole cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyDistribution {
    count: KeyCounts,
    /// This node's keys, the primary first.
    own: Vec<Fingerprint>,
    /// The keys that each node's record names, by node name. Only for members that are alive and have a valid record.
    named: BTreeMap<String, Vec<Fingerprint>>,
    /// Members that do not answer gossip.
    failed: Vec<String>,
    /// Members that have left or are leaving. They may return.
    left: Vec<String>,
    /// Members that are alive but have no valid record.
    unrecorded: Vec<String>,
}

/// A step of a key rotation. Every node takes it before the next step begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStep {
    /// Adds the new key to the keyring.
    Install,
    /// Encrypts with the new key.
    Use,
    /// Removes the old key from the keyring.
    Remove,
}

impl KeyStep {
    /// The name of the step, as the command spells it.
    pub const fn word(self) -> &'static str {
        match self {
            KeyStep::Install => "install",
            KeyStep::Use => "use",
            KeyStep::Remove => "remove",
        }
    }
}

/// Why a step would lock out a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// These members do not answer gossip.
    Failed(Vec<String>),
    /// These members have left.
    Left(Vec<String>),
    /// These members have no valid record, so it is unknown which node they are.
    Unrecorded(Vec<String>),
    /// Too few nodes answered: the number of answers, and of nodes that were asked.
    Silent(u64, u64),
    /// Too few nodes hold the key: their number, and the number of all nodes.
    Held(u64, u64),
    /// These nodes do not hold the key, by gossip's count and their records.
    Lacking(Vec<String>),
    /// The records of these nodes do not name the key.
    Unnamed(Vec<String>),
    /// These nodes have the key as their primary, by their records.
    Used(Vec<String>),
}

impl Obstacle {
    /// How long to wait for the obstacle to disappear. A changed record reaches every node within seconds, so most
    /// obstacles are worth a wait. Waiting does not help if nodes lack the key. But if only their number is known, a
    /// short wait lets the records arrive that show which nodes they are.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(match self {
            Obstacle::Lacking(_) | Obstacle::Held(0, _) => 0,
            Obstacle::Held(..) => 5,
            _ => 60,
        })
    }
}

/// The names of `nodes`, followed by the singular or the plural of a verb.
fn with_verb(nodes: &[String], singular: &str, plural: &str) -> String {
    let verb = if nodes.len() == 1 { singular } else { plural };
    format!("{} {verb}", nodes.join(", "))
}

impl Display for Obstacle {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&match self {
            Obstacle::Failed(nodes) => format!("{} not answer gossip", with_verb(nodes, "does", "do")),
            Obstacle::Left(nodes) => format!("{} left", with_verb(nodes, "has", "have")),
            Obstacle::Unrecorded(nodes) => {
                format!("{} no valid record, and would be told the key", with_verb(nodes, "has", "have"))
            }
            Obstacle::Silent(answered, nodes) => format!("{answered} of {nodes} nodes answered"),
            Obstacle::Held(held, nodes) => format!("{held} of {nodes} nodes hold it"),
            Obstacle::Lacking(nodes) => format!("{} not hold it", with_verb(nodes, "does", "do")),
            Obstacle::Unnamed(nodes) => {
                format!(
                    "{} not say that it is there (is its disk full, or node-agent not up?)",
                    with_verb(nodes, "does", "do")
                )
            }
            Obstacle::Used(nodes) => format!("{} it", with_verb(nodes, "uses", "use")),
        })
    }
}

impl KeyDistribution {
    /// Creates the distribution from gossip's count, this node's keyring, and the members' records.
    pub fn new(count: KeyCounts, keyring: &Keyring, members: &[Member]) -> KeyDistribution {
        let mut distribution = KeyDistribution { count, own: keyring.fingerprints(), ..KeyDistribution::default() };
        let mut members: Vec<&Member> = members.iter().collect();
        members.sort_unstable_by(|one, other| one.name.cmp(&other.name));

        for member in members {
            let name = member.name.clone();
            match member.status {
                Status::Alive => match Record::decode(&name, &member.tags, keyring) {
                    Ok(record) => {
                        distribution.named.insert(name, record.keys);
                    }
                    Err(_) => distribution.unrecorded.push(name),
                },
                Status::Leaving | Status::Left => distribution.left.push(name),
                Status::Failed => distribution.failed.push(name),
                Status::Unknown => {}
            }
        }
        distribution
    }

    /// Number of nodes that were asked, and number of nodes that answered.
    pub fn nodes(&self) -> (u64, u64) {
        (self.count.nodes, self.count.answered)
    }

    /// The members that do not answer gossip.
    pub fn failed(&self) -> &[String] {
        &self.failed
    }

    /// The members that have left.
    pub fn left(&self) -> &[String] {
        &self.left
    }

    /// One obstacle for all failed members and one for all that have left: they would miss a change made now.
    pub fn away(&self) -> impl Iterator<Item = Obstacle> {
        let mut obstacles = Vec::new();
        if !self.failed.is_empty() {
            obstacles.push(Obstacle::Failed(self.failed.clone()));
        }
        if !self.left.is_empty() {
            obstacles.push(Obstacle::Left(self.left.clone()));
        }
        obstacles.into_iter()
    }

    /// Fails if a member without a valid record is not listed in `serf_agents`. Any node that has a key of the cluster
    /// can become a member of gossip, and would then get the next key too.
    pub fn recorded(&self, serf_agents: &[String]) -> Result<(), Obstacle> {
        let others: Vec<String> = self.unrecorded.iter().filter(|name| !serf_agents.contains(name)).cloned().collect();
        if others.is_empty() { Ok(()) } else { Err(Obstacle::Unrecorded(others)) }
    }

    /// This node's primary key.
    pub fn primary(&self) -> Option<Fingerprint> {
        self.own.first().copied()
    }

    /// All keys that any node holds: first this node's in the order of its keyring, then the others.
    pub fn keys(&self) -> Vec<Fingerprint> {
        let others = self.count.held.keys().filter(|key| !self.own.contains(key));
        self.own.iter().chain(others).copied().collect()
    }

    /// Number of nodes that hold `key`.
    pub fn held(&self, key: Fingerprint) -> u64 {
        self.count.held.get(&key).copied().unwrap_or(0)
    }

    /// Number of nodes whose record names `key` as their primary.
    pub fn used(&self, key: Fingerprint) -> usize {
        self.named.values().filter(|keys| keys.first() == Some(&key)).count()
    }

    /// Fails if a node that was asked has not answered.
    fn answered(&self) -> Result<(), Obstacle> {
        let KeyCounts { nodes, answered, .. } = self.count;
        if answered < nodes { Err(Obstacle::Silent(answered, nodes)) } else { Ok(()) }
    }

    /// Fails unless every node that is alive holds `key`, so that all can decrypt a message that is encrypted with it.
    pub fn installed(&self, key: Fingerprint) -> Result<(), Obstacle> {
        self.answered()?;
        let held = self.held(key);
        let nodes = self.count.nodes;
        if held >= nodes {
            return Ok(());
        }
        // Gossip only counts the nodes that hold the key. The records show which nodes lack it, but may lag behind. So
        // those names are used only if their number matches the count.
        let lacking = self.unnamed(key);
        let records_match_count = held > 0 && lacking.len() as u64 == nodes - held;
        Err(if records_match_count { Obstacle::Lacking(lacking) } else { Obstacle::Held(held, nodes) })
    }

    /// The nodes whose records do not name `key`. If `node-agent` is running on such a node, the key is not on its
    /// disk.
    pub fn unnamed(&self, key: Fingerprint) -> Vec<String> {
        self.named.iter().filter(|(_, keys)| !keys.contains(&key)).map(|(name, _)| name.clone()).collect()
    }

    /// Fails unless every record names `key`, so that preshared keys can be derived from it.
    pub fn announced(&self, key: Fingerprint) -> Result<(), Obstacle> {
        self.installed(key)?;
        self.require_of_all_records(|keys| keys.contains(&key), Obstacle::Unnamed)
    }

    /// Fails if any node has `key` as its primary: the others could no longer decrypt its messages.
    pub fn removable(&self, key: Fingerprint) -> Result<(), Obstacle> {
        self.require_of_all_records(|keys| keys.first() != Some(&key), Obstacle::Used)?;
        let is_own_primary = self.primary() == Some(key);
        if is_own_primary { Err(Obstacle::Used(vec!["this node".to_owned()])) } else { Ok(()) }
    }

    /// Fails unless `holds` is true for the keys of every record. `obstacle` gets the names of the other nodes.
    fn require_of_all_records(
        &self,
        holds: impl Fn(&[Fingerprint]) -> bool,
        obstacle: impl Fn(Vec<String>) -> Obstacle,
    ) -> Result<(), Obstacle> {
        let others: Vec<String> =
            self.named.iter().filter(|(_, keys)| !holds(keys)).map(|(name, _)| name.clone()).collect();
        if others.is_empty() { Ok(()) } else { Err(obstacle(others)) }
    }
}

#[cfg(test)]
mod tests {
    use super::{KeyCounts, KeyDistribution, Obstacle};
    use crate::sample_members::record;
    use crate::{Member, Status};
    use mesh::keyring::Fingerprint;
    use mesh::record::Tags;
    use mesh::{Identity, Keyring, Record};

    fn ring(keys: &[u8]) -> Keyring {
        let keys: Vec<[u8; 32]> = keys.iter().map(|n| [*n; 32]).collect();
        Keyring::new(keys.iter().map(|key| &key[..]))
    }

    fn key(n: u8) -> Fingerprint {
        ring(&[n]).fingerprints()[0]
    }

    /// Member number `n` with these keys; without keys, a `serf agent` without a record.
    fn member(n: u8, status: Status, keys: &[u8]) -> Member {
        let name = format!("node{n}");
        let identity = Identity::from_seed(&[n; 32]);
        let keyring = ring(keys);
        let record = Record { keys: keyring.fingerprints(), ..record(&identity, &name) };
        let tags = if keys.is_empty() { Tags::new() } else { record.tags(&identity, &keyring) };
        Member { name, addr: [192, 0, 2, n].into(), port: 7946, tags: tags.into(), status }
    }

    /// The distribution as node1 sees it, for nodes with these keys that all answer.
    fn distribution(nodes: &[&[u8]]) -> KeyDistribution {
        let mut count = KeyCounts { nodes: nodes.len() as u64, answered: nodes.len() as u64, ..KeyCounts::default() };
        for n in nodes.iter().copied().flatten() {
            *count.held.entry(key(*n)).or_default() += 1;
        }
        let all = nodes.iter().zip(1..);
        let members: Vec<Member> = all.map(|(keys, n)| member(n, Status::Alive, keys)).collect();
        KeyDistribution::new(count, &ring(nodes[0]), &members)
    }

    fn names(nodes: &[&str]) -> Vec<String> {
        nodes.iter().map(|node| (*node).to_owned()).collect()
    }

    #[test]
    fn every_step_waits_for_the_last_node() {
        let describe = |distribution: &KeyDistribution| {
            [distribution.announced(key(2)), distribution.removable(key(1))].map(Result::err)
        };
        let held = |held| Some(Obstacle::Held(held, 2));
        let lacking = |nodes: &[&str]| Some(Obstacle::Lacking(names(nodes)));
        let used = |nodes: &[&str]| Some(Obstacle::Used(names(nodes)));

        let old = distribution(&[&[1], &[1]]);
        assert_eq!(describe(&old), [held(0), used(&["node1", "node2"])]);
        let half = distribution(&[&[1, 2], &[1]]);
        assert_eq!(describe(&half), [lacking(&["node2"]), used(&["node1", "node2"])]);

        let both = distribution(&[&[1, 2], &[1, 2]]);
        assert_eq!(describe(&both), [None, used(&["node1", "node2"])]);
        let one = distribution(&[&[2, 1], &[1, 2]]);
        assert_eq!(describe(&one), [None, used(&["node2"])]);

        let all = distribution(&[&[2, 1], &[2, 1]]);
        assert_eq!(describe(&all), [None, None]);
        assert_eq!(all.held(key(1)), 2);
        assert_eq!(all.used(key(1)), 0);
        assert_eq!(all.used(key(2)), 2);
        assert_eq!(all.keys(), vec![key(2), key(1)]);
        assert_eq!(all.primary(), Some(key(2)));
    }

    #[test]
    fn a_lagging_record_blocks_a_step_and_a_member_without_a_record_does_not() {
        let mut lagging = distribution(&[&[1, 2], &[1, 2], &[1, 2]]);
        lagging.named.insert("node3".to_owned(), vec![key(1)]);
        assert_eq!(lagging.announced(key(2)), Err(Obstacle::Unnamed(names(&["node3"]))));

        // One node lacks the key by gossip's count, but the records do not show which.
        lagging.named.insert("node2".to_owned(), vec![key(1)]);
        lagging.count.held.insert(key(2), 2);
        assert_eq!(lagging.announced(key(2)), Err(Obstacle::Held(2, 3)));

        let count = KeyCounts { nodes: 2, answered: 2, held: [(key(1), 2), (key(2), 2)].into() };
        let members = [member(1, Status::Alive, &[2, 1]), member(2, Status::Alive, &[])];
        let serf = KeyDistribution::new(count.clone(), &ring(&[2, 1]), &members);
        assert_eq!(serf.announced(key(2)), Ok(()));
        assert_eq!(serf.removable(key(1)), Ok(()));

        let bare = KeyDistribution::new(count, &ring(&[2, 1]), &[]);
        assert_eq!(bare.removable(key(2)), Err(Obstacle::Used(names(&["this node"]))));
    }

    #[test]
    fn members_that_do_not_answer_count_as_away() {
        let count = KeyCounts { nodes: 2, answered: 2, held: [(key(1), 2)].into() };
        let members = [
            member(1, Status::Alive, &[1]),
            member(4, Status::Failed, &[1]),
            member(2, Status::Alive, &[1]),
            member(3, Status::Failed, &[1]),
            member(5, Status::Left, &[1]),
        ];

        let distribution = KeyDistribution::new(count.clone(), &ring(&[1]), &members);
        let away = [Obstacle::Failed(names(&["node3", "node4"])), Obstacle::Left(names(&["node5"]))];
        assert_eq!(distribution.away().collect::<Vec<_>>(), away);

        let distribution = KeyDistribution::new(count.clone(), &ring(&[1]), &[members[0].clone(), members[4].clone()]);
        assert_eq!(distribution.away().collect::<Vec<_>>(), away[1..]);
        assert_eq!(distribution.installed(key(1)), Ok(()));

        let distribution = KeyDistribution::new(KeyCounts { answered: 1, ..count }, &ring(&[1]), &members[..1]);
        assert_eq!(distribution.installed(key(1)), Err(Obstacle::Silent(1, 2)));
    }

    #[test]
    fn members_without_a_record_get_no_key() {
        let count = KeyCounts { nodes: 3, answered: 3, held: [(key(1), 3)].into() };
        let members = [
            member(1, Status::Alive, &[1]),
            member(2, Status::Alive, &[]),
            member(3, Status::Alive, &[9]),
            member(4, Status::Left, &[]),
        ];

        let distribution = KeyDistribution::new(count, &ring(&[1]), &members);

        assert_eq!(distribution.recorded(&[]), Err(Obstacle::Unrecorded(names(&["node2", "node3"]))));
        assert_eq!(distribution.recorded(&names(&["node3", "node4"])), Err(Obstacle::Unrecorded(names(&["node2"]))));
        assert_eq!(distribution.recorded(&names(&["node2", "node3"])), Ok(()));
    }

    #[test]
    fn obstacles_are_reported() {
        let describe = |obstacle: Obstacle| obstacle.to_string();

        assert_eq!(describe(Obstacle::Failed(names(&["node3"]))), "node3 does not answer gossip");
        assert_eq!(describe(Obstacle::Failed(names(&["node3", "node4"]))), "node3, node4 do not answer gossip");
        assert_eq!(describe(Obstacle::Left(names(&["node3"]))), "node3 has left");
        assert_eq!(describe(Obstacle::Left(names(&["node3", "node4"]))), "node3, node4 have left");
        assert_eq!(
            describe(Obstacle::Unrecorded(names(&["node3"]))),
            "node3 has no valid record, and would be told the key"
        );
        assert_eq!(describe(Obstacle::Silent(2, 3)), "2 of 3 nodes answered");
        assert_eq!(describe(Obstacle::Lacking(names(&["node3"]))), "node3 does not hold it");
        assert_eq!(describe(Obstacle::Held(2, 3)), "2 of 3 nodes hold it");
        assert_eq!(
            describe(Obstacle::Unnamed(names(&["node3"]))),
            "node3 does not say that it is there (is its disk full, or node-agent not up?)"
        );
        assert_eq!(describe(Obstacle::Used(names(&["node1", "node2"]))), "node1, node2 use it");
    }
}
