//! Decides the steps of a restore of etcd, on the server that restores and on all other nodes.
//!
//! The command only stores an [`Intent`] on one server. That server announces it in gossip, waits until etcd has
//! stopped on the other servers, resets its own etcd, and announces the result as a [`Mark`]. Every other server then
//! asks the restoring server for the members of etcd. A server that is not among them sets its own data aside. Agents
//! restart k3s last, because their watches wait for revisions of the old etcd.
//!
//! Each step can be repeated, so a node that is interrupted continues from its files.

use std::fmt::{self, Display, Formatter};
use std::net::Ipv4Addr;
use std::num::ParseIntError;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::version::Version;

/// The gossip tag with a server's [`Mark`]. A cluster that was never restored does not have it.
pub const TAG: &str = "etcd";

/// The number of resets that may fail before the old data is put back.
const MAX_FAILURES: u8 = 2;

/// The number of random bits at the low end of an [`Epoch`].
const RANDOM_BITS: u32 = 12;
const RANDOM_MASK: u16 = (1 << RANDOM_BITS) - 1;

/// Orders restores: the later one wins. The upper bits are the Unix time in seconds, and the lowest 12 bits are random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Epoch(u64);

impl Epoch {
    /// The epoch of a new restore. It follows all `known` ones even if the clock is behind.
    pub fn new(unix_secs: u64, random: u16, known: impl Iterator<Item = Epoch>) -> Epoch {
        let mut secs = unix_secs;
        for epoch in known {
            let known_secs = epoch.0 >> RANDOM_BITS;
            secs = secs.max(known_secs + 1);
        }
        Epoch((secs << RANDOM_BITS) | u64::from(random & RANDOM_MASK))
    }
}

impl Display for Epoch {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// Identifies a Kubernetes cluster by 24 bits of the hash of its CA certificate. It guards against accidents only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct ClusterId(u32);

impl ClusterId {
    /// The id of the cluster with this CA certificate.
    pub fn of(certificate: &[u8]) -> ClusterId {
        ClusterId(Sha256::digest(certificate).iter().take(3).fold(0, |id, byte| id << 8 | u32::from(*byte)))
    }
}

/// A restore, as a server announces it in the gossip tag [`TAG`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Mark {
    /// The position of this restore among all restores.
    pub epoch: Epoch,
    /// The cluster in which the restoring server was before.
    pub before: Option<ClusterId>,
    /// The cluster of the restored data; `None` until the reset has succeeded.
    pub after: Option<ClusterId>,
}

impl Mark {
    pub fn tag(&self) -> String {
        let id = |id: Option<ClusterId>| id.map(|id| format!("{:x}", id.0)).unwrap_or_default();
        format!("{}.{}.{}", self.epoch, id(self.before), id(self.after))
    }

    pub fn parse(tag: &str) -> Option<Mark> {
        let mut parts = tag.split('.');
        // A huge epoch is refused, so that a later epoch can always be computed without overflow.
        let epoch = u64::from_str_radix(parts.next()?, 16).ok().filter(|epoch| *epoch < 1 << 56)?;
        let before = parse_id(parts.next()?).ok()?;
        let after = parse_id(parts.next()?).ok()?;
        Some(Mark { epoch: Epoch(epoch), before, after })
    }

    /// Whether the restore replaces the data of this cluster. The check matters if a server of an earlier Kubernetes
    /// cluster returns to the mesh: its mark must not make the present cluster drop its data.
    fn replaces(&self, cluster: ClusterId) -> bool {
        [self.before, self.after].contains(&Some(cluster))
    }
}

/// Parses one cluster id of a tag. An empty text means that the mark has none.
fn parse_id(text: &str) -> Result<Option<ClusterId>, ParseIntError> {
    if text.is_empty() {
        return Ok(None);
    }
    Ok(Some(ClusterId(u32::from_str_radix(text, 16)?)))
}

/// The data that a restore continues with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// The snapshot that the command has verified and stored.
    Snapshot,
    /// This server's own etcd, without its other members.
    OwnData,
}

/// A restore that the owner has asked this server for. It is on disk until it has succeeded or was undone.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Intent {
    /// The restore, as it is announced meanwhile.
    pub mark: Mark,
    /// The data to continue with.
    pub source: Source,
    /// The k3s that has written the snapshot, if a backup says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The other servers at the time of the command. After a power cut gossip may not show them yet.
    pub servers: Vec<Ipv4Addr>,
    /// Whether the old data is completely set aside.
    pub is_set_aside: bool,
    /// The causes of the resets that have failed.
    pub failures: Vec<String>,
}

impl Intent {
    /// This intent with the maximum number of failures, so that no further reset is tried.
    pub fn given_up(&self, cause: &str) -> Intent {
        Intent { failures: vec![cause.to_owned(); usize::from(MAX_FAILURES)], ..self.clone() }
    }
}

/// What a node remembers of restores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct History {
    /// The last restore that this node has performed or followed.
    pub current: Option<Mark>,
    /// A completed restore that this server has yet to follow. Its own etcd does not start meanwhile.
    pub awaited: Option<Epoch>,
    /// The last restore on this server that was given up, and the cause.
    pub failed: Option<(Epoch, String)>,
}

/// Another server that gossip shows alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub name: String,
    /// Its mesh address.
    pub address: Ipv4Addr,
    /// The restore that it announces.
    pub mark: Option<Mark>,
}

/// What a node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    pub history: History,
    pub intent: Option<Intent>,
    /// The cluster of its etcd; `None` if it has no etcd data.
    pub cluster: Option<ClusterId>,
    /// The other servers.
    pub servers: Vec<Server>,
}

/// The next step of a server whose k3s does not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Start,
    /// Wait until etcd has stopped on these servers. Then set the data aside, and record that in the intent.
    SetAside(Vec<Ipv4Addr>),
    /// Wait until etcd has stopped on these servers. Then reset etcd, and record the mark or the failure.
    Reset(Vec<Ipv4Addr>),
    /// Put back what was set aside, and record this cause.
    GiveUp(String),
    /// Remove the intent, whose outcome is recorded.
    Finish,
    /// Keep k3s stopped, for this reason.
    Hold(String),
    /// Record that this restore supersedes this server's data, in [`History::awaited`].
    Await(Epoch),
    /// Ask this server for the members of etcd, and act on the [`Verdict`].
    Follow(Server, Mark),
}

impl View {
    /// The restore that this server announces.
    pub fn announcement(&self) -> Option<Mark> {
        if let Some(intent) = self.open_intent() {
            return Some(intent.mark);
        }
        if self.history.awaited.is_some() {
            return None;
        }

        // Data that was replaced by hand is not the restored data any more.
        self.history.current.filter(|mark| mark.after == self.cluster)
    }

    /// The intent, unless its outcome is recorded.
    fn open_intent(&self) -> Option<&Intent> {
        let ended = [self.current(), self.history.failed.as_ref().map(|(epoch, _)| *epoch)];
        self.intent.as_ref().filter(|intent| !ended.contains(&Some(intent.mark.epoch)))
    }

    fn current(&self) -> Option<Epoch> {
        self.history.current.map(|mark| mark.epoch)
    }

    /// All epochs that this node knows.
    pub fn epochs(&self) -> impl Iterator<Item = Epoch> {
        let failed = self.history.failed.as_ref().map(|(epoch, _)| *epoch);
        let own = [self.current(), self.history.awaited, failed];
        let announced = self.servers.iter().filter_map(|server| Some(server.mark?.epoch));
        announced.chain(own.into_iter().flatten())
    }

    /// The latest restore that this node has yet to follow, and a server that announces it.
    fn newer(&self) -> Option<(&Server, Mark)> {
        let marks = self.servers.iter().filter_map(|server| Some((server, server.mark?)));
        // Within one epoch, a mark of the completed restore (`after` is set) is preferred.
        marks.filter(|(_, mark)| self.must_follow(mark)).max_by_key(|(_, mark)| (mark.epoch, mark.after.is_some()))
    }

    /// Whether `mark` is a later restore of this node's cluster.
    fn must_follow(&self, mark: &Mark) -> bool {
        // `None` is less than any epoch.
        let is_new = Some(mark.epoch) > self.current() && Some(mark.epoch) >= self.history.awaited;
        is_new && self.cluster.is_none_or(|cluster| mark.replaces(cluster))
    }

    /// Whether `server` announces the completed restore of another cluster.
    fn has_foreign_restore(&self, server: &Server) -> bool {
        match (server.mark, self.cluster) {
            (Some(mark), Some(cluster)) => mark.after.is_some() && !mark.replaces(cluster),
            _ => false,
        }
    }

    /// The next step of this server.
    pub fn step(&self) -> Step {
        if let Some(intent) = self.open_intent() {
            return self.step_of(intent);
        }
        if self.intent.is_some() {
            return Step::Finish;
        }
        match (self.newer(), self.history.awaited) {
            (Some((server, Mark { after: None, .. })), _) => Step::Hold(format!("{} is restoring etcd", server.name)),
            (Some((_, mark)), awaited) if awaited != Some(mark.epoch) => Step::Await(mark.epoch),
            (Some((server, mark)), _) => Step::Follow(server.clone(), mark),
            (None, Some(_)) => Step::Hold(
                "etcd was restored on a server that gossip does not show; if it is gone for good, run 'node-agent etcd \
                 restore' here"
                    .to_owned(),
            ),
            (None, None) => Step::Start,
        }
    }

    fn step_of(&self, intent: &Intent) -> Step {
        if let Some((server, mark)) = self.newer()
            && mark.epoch > intent.mark.epoch
        {
            return Step::GiveUp(format!("{} has begun a later restore", server.name));
        }
        // This entry exists once the restore has failed `MAX_FAILURES` times.
        if let Some(cause) = intent.failures.get(usize::from(MAX_FAILURES) - 1) {
            return Step::GiveUp(cause.clone());
        }

        let mut others: Vec<_> = self.servers.iter().map(|server| server.address).collect();
        others.extend(&intent.servers);
        others.sort_unstable();
        others.dedup();
        if intent.is_set_aside { Step::Reset(others) } else { Step::SetAside(others) }
    }

    /// The restore for which k3s on this server has to stop.
    pub fn interruption(&self) -> Option<Epoch> {
        if let Some(intent) = self.open_intent() {
            return Some(intent.mark.epoch);
        }
        self.newer().map(|(_, mark)| mark.epoch)
    }

    /// The restore after which k3s on this agent has to restart: every server that is alive has followed it. Before
    /// that, the agent could connect to the old cluster again.
    pub fn completed(&self) -> Option<Mark> {
        let mark = self.servers.first()?.mark?;
        let has_succeeded = mark.after.is_some();
        // `None` is less than any epoch.
        let is_new = Some(mark.epoch) > self.current();
        let have_all_followed = self.servers.iter().all(|server| server.mark == Some(mark));
        (has_succeeded && is_new && have_all_followed).then_some(mark)
    }

    /// The warning for the status of this server.
    pub fn warning(&self) -> Option<String> {
        if self.open_intent().is_some() {
            return Some("this server is restoring etcd; 'initctl status k3s' shows the step".to_owned());
        }

        match self.step() {
            Step::Hold(why) => Some(format!("k3s waits: {why}")),
            Step::Follow(server, _) => {
                Some(format!("k3s waits for the restored etcd on {}; see 'initctl status k3s' there", server.name))
            }
            Step::Start => {
                let server = self.servers.iter().find(|server| self.has_foreign_restore(server))?;
                Some(format!(
                    "{} has restored another Kubernetes cluster than that of this server; to keep only that one, \
                     stop k3s here, move /var/lib/rancher/k3s/server away, and start k3s",
                    server.name
                ))
            }
            _ => None,
        }
    }
}

/// A member of etcd, as k3s lists it at `/db/info`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Member {
    /// Its id; 0 in the entry that k3s makes up when its etcd does not answer.
    #[serde(rename = "ID", alias = "id")]
    id: u64,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
}

/// The members of a running etcd.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Members {
    members: Vec<Member>,
}

/// What a server does with its data after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is a member of the restored etcd already: k3s or the owner has joined it again.
    Keep,
    /// It sets its data aside, and joins.
    Rejoin,
}

impl Members {
    /// Parses the answer of `/db/info`; `None` unless etcd itself has answered.
    pub fn parse(json: &str) -> Option<Members> {
        let all: Members = serde_json::from_str(json).ok()?;
        (!all.members.is_empty() && all.members.iter().all(|member| member.id != 0)).then_some(all)
    }

    /// Parses the answer of etcd's `/members`, which it serves to its peers.
    pub fn parse_peer_answer(json: &str) -> Option<Members> {
        serde_json::from_str(json).ok().map(|members| Members { members })
    }

    /// The verdict for a server whose etcd member has the name `own`. k3s draws a new name for each new member, so the
    /// name shows whether the server's data belongs to the restored etcd.
    pub fn verdict(&self, own: Option<&str>) -> Verdict {
        let is_member = self.members.iter().any(|member| !member.name.is_empty() && Some(&*member.name) == own);
        if is_member { Verdict::Keep } else { Verdict::Rejoin }
    }

    /// The address of each member, and whether it votes; `None` if a member has no IPv4 address.
    pub fn addresses(&self) -> Option<Vec<(Ipv4Addr, bool)>> {
        let host = |url: &String| url.strip_prefix("https://")?.split(':').next()?.parse().ok();
        self.members.iter().map(|member| Some((member.peer_urls.iter().find_map(host)?, !member.is_learner))).collect()
    }

    /// Whether the server at this address is a voting member.
    pub fn has_voter(&self, address: Ipv4Addr) -> bool {
        let prefix = format!("https://{address}:");
        let is_there = |member: &Member| member.peer_urls.iter().any(|url| url.starts_with(&prefix));
        self.members.iter().any(|member| !member.is_learner && is_there(member))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::{ClusterId, Epoch, History, Intent, Mark, Members, Server, Source, Step, Verdict, View};

    const OURS: Option<ClusterId> = Some(ClusterId(0xabc));
    const OTHER: Option<ClusterId> = Some(ClusterId(0xdef));

    fn done(epoch: u64) -> Mark {
        Mark { epoch: Epoch(epoch), before: OURS, after: OURS }
    }

    fn pending(epoch: u64) -> Mark {
        Mark { after: None, ..done(epoch) }
    }

    fn address(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 42, 0, number)
    }

    /// A server with data that sees node1, node2, ... with these marks.
    fn view(marks: &[Option<Mark>]) -> View {
        let server = |(mark, number): (&Option<Mark>, u8)| Server {
            name: format!("node{number}"),
            address: address(number),
            mark: *mark,
        };
        View { cluster: OURS, servers: marks.iter().zip(1..).map(server).collect(), ..View::default() }
    }

    fn intent(epoch: u64) -> Intent {
        let servers = vec![address(9), address(1)];
        Intent {
            mark: pending(epoch),
            source: Source::Snapshot,
            version: None,
            servers,
            is_set_aside: false,
            failures: Vec::new(),
        }
    }

    #[test]
    fn a_later_restore_wins_whatever_the_clock_says() {
        let first = Epoch::new(1_800_000_000, u16::MAX, [].into_iter());
        let by_clock = Epoch::new(1_800_000_001, 0, [].into_iter());
        assert!(by_clock > first, "{by_clock:?}");
        let by_predecessor = Epoch::new(5, 0, [first].into_iter());
        assert!(by_predecessor > first, "{by_predecessor:?}");

        for mark in [done(first.0), pending(1), Mark { before: None, ..done(2) }] {
            assert_eq!(Mark::parse(&mark.tag()), Some(mark));
            let length = mark.tag().len();
            assert!(length < 32, "{length}");
        }

        for tag in ["", "1", "1.2", "x..", "1.x.", "ffffffffffffffff.1.1"] {
            assert_eq!(Mark::parse(tag), None, "{tag}");
        }
    }

    #[test]
    fn the_restoring_server_continues_from_its_files() {
        let mut own = View { intent: Some(intent(5)), ..view(&[None, Some(done(3))]) };
        let others = vec![address(1), address(2), address(9)];
        assert_eq!(own.step(), Step::SetAside(others.clone()));
        assert_eq!(own.announcement(), Some(pending(5)));
        assert_eq!(own.interruption(), Some(Epoch(5)));

        own.intent = Some(Intent { is_set_aside: true, failures: vec!["first".into()], ..intent(5) });
        assert_eq!(own.step(), Step::Reset(others));

        let succeeded = View { history: History { current: Some(done(5)), ..History::default() }, ..own.clone() };
        assert_eq!(succeeded.step(), Step::Finish);
        assert_eq!(succeeded.announcement(), Some(done(5)));
        assert_eq!(View { intent: None, ..succeeded }.step(), Step::Start);

        own.intent.as_mut().unwrap().failures.push("second".into());
        assert_eq!(own.step(), Step::GiveUp("second".into()));
        assert_eq!(View { intent: Some(intent(5).given_up("x")), ..own.clone() }.step(), Step::GiveUp("x".into()));
        own.history.failed = Some((Epoch(5), "second".into()));
        assert_eq!(own.step(), Step::Finish);
        assert_eq!(own.announcement(), None);
    }

    #[test]
    fn of_two_restores_the_earlier_one_yields() {
        let step = |own, other| View { intent: Some(intent(own)), ..view(&[Some(pending(other))]) }.step();
        assert_eq!(step(5, 6), Step::GiveUp("node1 has begun a later restore".into()));
        let found = step(6, 5);
        assert!(matches!(found, Step::SetAside(_)), "{found:?}");
    }

    #[test]
    fn another_server_keeps_its_data_until_the_restore_has_succeeded() {
        let held = view(&[Some(pending(5)), None]);
        assert_eq!(held.step(), Step::Hold("node1 is restoring etcd".into()));
        assert_eq!(held.interruption(), Some(Epoch(5)));
        // The restore has failed, or its server has.
        assert_eq!(view(&[None]).step(), Step::Start);
        assert_eq!(view(&[]).step(), Step::Start);

        let mut own = view(&[Some(done(4)), Some(done(5))]);
        assert_eq!(own.step(), Step::Await(Epoch(5)));
        own.history.awaited = Some(Epoch(5));
        assert_eq!(own.step(), Step::Follow(own.servers[1].clone(), done(5)));

        // After a power cut the old etcd stays stopped, and an earlier restore is not followed.
        own.servers.pop();
        let found = own.step();
        assert!(matches!(found, Step::Hold(_)), "{found:?}");
        assert!(own.warning().is_some());
        let found = View { intent: Some(intent(6)), ..own }.step();
        assert!(matches!(found, Step::SetAside(_)), "{found:?}");
    }

    #[test]
    fn a_restore_of_another_cluster_is_not_followed() {
        let view_of = |before, after, cluster| View { cluster, ..view(&[Some(Mark { before, after, ..done(5) })]) };
        let foreign = view_of(OTHER, OTHER, OURS);
        assert_eq!(foreign.step(), Step::Start);
        assert_eq!(foreign.interruption(), None);
        assert!(foreign.warning().is_some_and(|text| text.starts_with("node1 has restored another")));

        // These restores are followed: our rebuilt cluster gets a snapshot of another one, a server with a new disk
        // gets our cluster's snapshot, and this server has no data.
        for own in [view_of(OURS, OTHER, OURS), view_of(None, OURS, OURS), view_of(OTHER, OTHER, None)] {
            assert_eq!(own.step(), Step::Await(Epoch(5)));
        }
    }

    #[test]
    fn only_the_restored_data_is_announced() {
        let mut own = view(&[Some(done(5))]);
        own.history.current = Some(done(5));
        assert_eq!(own.announcement(), Some(done(5)));
        assert_eq!(own.step(), Step::Start);
        assert_eq!(own.warning(), None);
        for cluster in [None, OTHER] {
            assert_eq!(View { cluster, ..own.clone() }.announcement(), None);
        }
    }

    #[test]
    fn an_agent_restarts_once_all_servers_have_followed() {
        for marks in [&[][..], &[None], &[Some(pending(5))], &[Some(done(5)), None], &[Some(done(5)), Some(done(4))]] {
            assert_eq!(view(marks).completed(), None);
        }

        let mut own = view(&[Some(done(5)), Some(done(5))]);
        assert_eq!(own.completed(), Some(done(5)));
        own.history.current = Some(done(5));
        assert_eq!(own.completed(), None);
    }

    #[test]
    fn a_member_finds_itself_in_the_list_for_peers() {
        let json = r#"[{"id":17107879731006680307,"peerURLs":["https://10.42.0.2:2380"],"name":"node2-aa"}]"#;
        let members = Members::parse_peer_answer(json).unwrap();
        assert_eq!(members.verdict(Some("node2-aa")), Verdict::Keep);
        assert_eq!(members.verdict(Some("node2-bb")), Verdict::Rejoin);
        assert_eq!(Members::parse_peer_answer("404 page not found"), None);
    }

    #[test]
    fn a_member_list_that_k3s_made_up_is_refused() {
        let made_up = r#"{"members":[{"name":"node1-aa","peerURLs":["https://10.42.0.1:2380"]}]}"#;
        for text in [made_up, r#"{"members":[]}"#, "{}", "starting"] {
            assert_eq!(Members::parse(text), None, "{text}");
        }

        let members = Members::parse(
            r#"{"members":[{"ID":18446744073709551615,"name":"node1-aa","peerURLs":["https://10.42.0.11:2380"]},
                {"ID":2,"peerURLs":["https://10.42.0.2:2380"],"isLearner":true}]}"#,
        )
        .unwrap();
        assert_eq!(members.verdict(Some("node1-aa")), Verdict::Keep);
        assert_eq!([Some("node1-bb"), Some(""), None].map(|own| members.verdict(own)), [Verdict::Rejoin; 3]);
        assert_eq!([11, 1, 2].map(|number| members.has_voter(address(number))), [true, false, false]);
    }
}
