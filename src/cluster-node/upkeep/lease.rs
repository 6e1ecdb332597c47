//! The maintenance lease. A node takes it before any change that restarts something, so that the cluster has one such
//! change at a time, and etcd keeps its quorum. It works without Kubernetes, a writable disk or a common clock.
//!
//! Every member has a [`Register`], which grants the lease to one node. A node holds the lease when all members that
//! answer have granted it. Every node asks the members in the order of their names, so the first member decides between
//! two rivals.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use base::Time;

/// How long a grant lasts if its holder does not answer. The holder may be rebooting, or its change may have cut it
/// off.
pub const GRANT_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// Why a node holds the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The holder coordinates the upgrade of one machine.
    Image,
    /// It switches to another k3s.
    K3sBinary,
    /// It tries settings that restart k3s, or can cut it off.
    K3sSettings,
    /// It tries other settings.
    Settings,
    /// It restarts k3s to renew the certificates.
    Certificates,
    /// It restarts k3s for a new address of the host.
    Address,
    /// It takes another server out of etcd.
    Removal,
    /// A later version has added this reason.
    #[serde(other)]
    Other,
}

impl Reason {
    /// When the lease ends although the holder has not released it.
    const fn timeout(self) -> Duration {
        match self {
            Reason::K3sSettings => Duration::from_secs(90 * 60),
            Reason::Image | Reason::K3sBinary => Duration::from_secs(30 * 60),
            Reason::Settings | Reason::Certificates | Reason::Address | Reason::Other => Duration::from_secs(10 * 60),
            Reason::Removal => Duration::from_secs(2 * 60),
        }
    }

    /// Whether the holder's own k3s stops, so that etcd's quorum must be checked. An upgrade and a removal check the
    /// quorum themselves, for the server that they concern.
    const fn stops_own_k3s(self) -> bool {
        matches!(self, Reason::K3sBinary | Reason::K3sSettings | Reason::Certificates | Reason::Address)
    }

    /// Whether one node may hold the lease for both reasons at once. One edit of node.yaml can change the settings
    /// together with the binary or the address.
    fn goes_with(self, other: Reason) -> bool {
        let is_edit = |reason| matches!(reason, Reason::K3sBinary | Reason::K3sSettings | Reason::Settings);
        let is_move =
            matches!((self, other), (Reason::K3sSettings, Reason::Address) | (Reason::Address, Reason::K3sSettings));
        self == other || is_move || (is_edit(self) && is_edit(other))
    }
}

/// Whether a change waits until etcd can spare the server that it stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// It waits for a spare server.
    Routine,
    /// The owner has asked for it. One or two servers never have a spare, so there it proceeds.
    Owner,
    /// It cannot wait for a spare server any longer, or the owner insists.
    Overdue,
}

/// What a stop of one server means for etcd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quorum {
    /// The number of its voting members.
    pub servers: usize,
    /// Whether etcd has a quorum of several servers now, and would lose it.
    pub is_needed: bool,
}

impl Quorum {
    /// Whether the server may stop.
    pub fn allows(self, urgency: Urgency) -> bool {
        match urgency {
            Urgency::Routine => !self.is_needed,
            Urgency::Owner => !self.is_needed || self.servers <= 2,
            Urgency::Overdue => true,
        }
    }

    /// Whether the API stops with the server.
    pub fn stops_api(self) -> bool {
        self.is_needed || self.servers == 1
    }
}

/// A node that has, or asks for, the lease.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Holder {
    /// Its name.
    pub node: String,
    /// What it does.
    pub reason: Reason,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Changes nothing.
    Show,
    /// Grants the lease, unless another node has it.
    Claim(Holder),
    /// Ends the grant to the named node.
    Release(String),
}

/// The answer of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Answer {
    /// The node to which it has granted the lease.
    pub holder: Option<Holder>,
    /// Whether it has the lease itself, or is asking for it.
    pub is_wanted: bool,
    /// Whether it is in a change that may have no lease, such as a trial boot.
    pub is_busy: bool,
    /// Whether its k3s is not up. Its etcd is then not counted on, although the etcd of a failing k3s is up at times.
    pub is_k3s_down: bool,
    /// The reason of its last restart of k3s, if k3s has not worked since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed: Option<Reason>,
}

/// What one member knows of the lease in this boot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Register {
    grant: Option<Granted>,
    /// The reasons for which this member has the lease, or is asking for it, each with its end.
    #[serde(with = "base::time::seconds")]
    wanted: BTreeMap<Reason, Time>,
}

/// A grant, and its end.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Granted(Holder, #[serde(with = "base::time::seconds")] Time);

impl Register {
    /// The reasons for which this member has the lease, or is asking for it.
    pub fn reasons(&self, now: Time) -> impl Iterator<Item = Reason> {
        self.wanted.iter().filter(move |(_, end)| now < **end).map(|(reason, _)| *reason)
    }

    /// Handles a request to the member `own`. The caller adds what it knows of the node.
    pub fn handle(&mut self, own: &str, now: Time, request: &Request) -> Answer {
        let is_wanted = self.reasons(now).next().is_some();
        // A grant to this member itself ends when it no longer wants the lease. Any other ends by a release, or
        // expires.
        self.grant.take_if(|Granted(holder, end)| match request {
            _ if holder.node == own => !is_wanted,
            Request::Release(node) if *node == holder.node => true,
            _ => now >= *end,
        });

        if let Request::Claim(claim) = request
            && self.grant.as_ref().is_none_or(|Granted(holder, _)| holder.node == claim.node)
        {
            self.grant = Some(Granted(claim.clone(), now + GRANT_TIMEOUT));
        }
        Answer { holder: self.grant.clone().map(|Granted(holder, _)| holder), is_wanted, ..Answer::default() }
    }
}

/// The cluster, as one node reaches it.
pub trait Members {
    fn own(&self) -> String;
    /// The names of the other living members.
    fn living(&mut self) -> Vec<String>;
    /// Whether the owner has removed this node from the cluster.
    fn is_removed(&mut self, node: &str) -> bool;
    /// Passes this node's register and its time to `change`, and keeps the result.
    fn with_register<T>(&mut self, change: impl FnOnce(&mut Register, Time) -> T) -> T;
    /// Sends a request to another member; `None` if it does not answer.
    fn ask(&mut self, member: &str, request: &Request) -> Option<Answer>;
    /// Asks etcd about a stop of this node. The members in `down` do not count as up.
    fn quorum(&mut self, down: &[String]) -> Quorum;
}

/// The permission for a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// Whether the API of Kubernetes stops during it.
    pub stops_api: bool,
}

/// Why a change has to wait.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Obstacle {
    /// Another change has the lease.
    Held(Holder),
    /// This member has not finished a change.
    Busy(String),
    /// The same change has failed on this member.
    Failed(String),
    /// etcd cannot spare this server.
    Quorum,
}

impl Display for Obstacle {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (node, activity) = match self {
            Obstacle::Quorum => {
                return f.write_str(
                    "etcd would lose its quorum without this server; start the servers that are down, or replace them",
                );
            }
            Obstacle::Busy(node) => (node, "is in an upgrade, or tries new settings"),
            Obstacle::Failed(node) => (node, "has no working k3s since the same restart"),
            Obstacle::Held(Holder { node, reason }) => match reason {
                Reason::Image => (node, "upgrades a machine"),
                Reason::K3sBinary => (node, "tries another k3s"),
                Reason::K3sSettings | Reason::Settings => (node, "tries new settings"),
                Reason::Certificates => (node, "renews its certificates"),
                Reason::Address => (node, "restarts k3s for its new address"),
                Reason::Removal => (node, "removes a server"),
                Reason::Other => (node, "has the maintenance lease"),
            },
        };
        write!(f, "{} {activity}", base::text::printable(node))
    }
}

/// Takes the lease, or renews it and checks the quorum again.
///
/// # Errors
/// Why the change has to wait. This node then does not hold the lease for `reason`.
pub fn take(members: &mut impl Members, reason: Reason, urgency: Urgency) -> Result<Grant, Obstacle> {
    let claim = Holder { node: members.own(), reason };
    members.with_register(|register, now| {
        if let Some(conflicting) = register.reasons(now).find(|other| !other.goes_with(reason)) {
            return Err(Obstacle::Held(Holder { reason: conflicting, ..claim.clone() }));
        }
        register.wanted.insert(reason, now + reason.timeout());
        Ok(())
    })?;

    let mut granted = Vec::new();
    let result = collect(members, &claim, urgency, &mut granted);
    if result.is_err() {
        give_back(members, reason, |_| granted);
    }
    result
}

/// Asks every member for its grant, and then checks etcd's quorum. Adds the members that may have granted the lease to
/// `granted`.
fn collect(
    members: &mut impl Members,
    claim: &Holder,
    urgency: Urgency,
    granted: &mut Vec<String>,
) -> Result<Grant, Obstacle> {
    // A rollout has checked the busy members already, and may have excused some.
    let minds_busy = claim.reason != Reason::Image && urgency != Urgency::Overdue;
    let mut down = Vec::new();

    for member in in_order(members) {
        let Some(answer) = claim_at(members, &member, claim) else { continue };
        if let Some(holder) = answer.holder.filter(|holder| holder.node != claim.node) {
            return Err(Obstacle::Held(holder));
        }
        granted.push(member.clone());
        if answer.is_busy && minds_busy {
            return Err(Obstacle::Busy(member));
        }
        if answer.failed == Some(claim.reason) && urgency != Urgency::Overdue {
            return Err(Obstacle::Failed(member));
        }
        if answer.is_k3s_down {
            down.push(member);
        }
    }

    let quorum = if claim.reason.stops_own_k3s() { members.quorum(&down) } else { Quorum::default() };
    if !quorum.allows(urgency) {
        return Err(Obstacle::Quorum);
    }
    Ok(Grant { stops_api: quorum.stops_api() })
}

/// Asks one member for its grant. If the member has granted the lease to a rival, asks the rival whether it still needs
/// the lease, since its release may have been lost. A rival that was removed from the cluster loses the lease.
fn claim_at(members: &mut impl Members, member: &str, claim: &Holder) -> Option<Answer> {
    let request = Request::Claim(claim.clone());
    let answer = ask(members, member, &request)?;
    let Some(rival) = answer.holder.as_ref().filter(|holder| holder.node != claim.node) else { return Some(answer) };
    let rival_keeps_lease = !members.is_removed(&rival.node)
        && ask(members, &rival.node, &Request::Show).is_none_or(|shown| shown.is_wanted);
    if rival_keeps_lease {
        return Some(answer);
    }

    ask(members, member, &Request::Release(rival.node.clone()));
    ask(members, member, &request)
}

/// Ends this node's lease for `reason`. Without one it sends nothing.
pub fn release<M: Members>(members: &mut M, reason: Reason) {
    give_back(members, reason, in_order);
}

/// Drops `reason`. If that was this node's last reason, sends a release to the members that `granted` returns.
fn give_back<M: Members>(members: &mut M, reason: Reason, granted: impl FnOnce(&mut M) -> Vec<String>) {
    let was_last = members.with_register(|register, now| {
        let had_reason = register.wanted.remove(&reason).is_some();
        had_reason && register.reasons(now).next().is_none()
    });
    if was_last {
        let request = Request::Release(members.own());
        // A lost release does no harm: the next claim asks this node whether it still needs the lease.
        for member in granted(members).iter().rev() {
            ask(members, member, &request);
        }
    }
}

/// All living members, including this node, in the order in which they are asked.
fn in_order<M: Members>(members: &mut M) -> Vec<String> {
    let mut names = members.living();
    names.push(members.own());
    names.sort_unstable();
    names
}

fn ask(members: &mut impl Members, member: &str, request: &Request) -> Option<Answer> {
    if member == members.own() {
        return Some(members.with_register(|register, now| register.handle(member, now, request)));
    }
    members.ask(member, request)
}

#[cfg(test)]
mod tests {
    use super::{Answer, BTreeMap, GRANT_TIMEOUT, Grant, Holder, Members, Obstacle, Quorum, Reason, Register};
    use super::{Request, Time, Urgency, release, take};

    #[derive(Default)]
    struct Cluster {
        own: &'static str,
        registers: BTreeMap<String, Register>,
        off: Option<&'static str>,
        removed: Option<&'static str>,
        now: Time,
        quorum: Quorum,
        /// A node that asks for the lease after this many requests.
        rival: Option<(&'static str, usize)>,
        has_rival_won: bool,
        failed: Option<Reason>,
    }

    impl Cluster {
        fn take(&mut self, node: &'static str, reason: Reason) -> Result<Grant, Obstacle> {
            let caller = std::mem::replace(&mut self.own, node);
            let result = take(self, reason, Urgency::Owner);
            self.own = caller;
            result
        }
    }

    impl Members for Cluster {
        fn own(&self) -> String {
            self.own.to_owned()
        }

        fn living(&mut self) -> Vec<String> {
            ["a", "b", "c", "d"].into_iter().filter(|name| *name != self.own).map(str::to_owned).collect()
        }

        fn is_removed(&mut self, node: &str) -> bool {
            self.removed == Some(node)
        }

        fn with_register<T>(&mut self, change: impl FnOnce(&mut Register, Time) -> T) -> T {
            change(self.registers.entry(self.own()).or_default(), self.now)
        }

        fn ask(&mut self, member: &str, request: &Request) -> Option<Answer> {
            match self.rival.take() {
                Some((rival, 0)) => self.has_rival_won = self.take(rival, Reason::Certificates).is_ok(),
                other => self.rival = other.map(|(rival, left)| (rival, left - 1)),
            }
            let register = self.registers.entry(member.to_owned()).or_default();
            if self.off == Some(member) {
                return None;
            }
            Some(Answer { failed: self.failed, ..register.handle(member, self.now, request) })
        }

        fn quorum(&mut self, _: &[String]) -> Quorum {
            self.quorum
        }
    }

    fn held(node: &str, reason: Reason) -> Result<Grant, Obstacle> {
        Err(Obstacle::Held(Holder { node: node.to_owned(), reason }))
    }

    #[test]
    fn exactly_one_of_two_rivals_wins() {
        for (first, rival) in [("a", "d"), ("d", "a"), ("b", "c"), ("c", "b")] {
            for after in 0..3 {
                let mut cluster = Cluster { rival: Some((rival, after)), ..Cluster::default() };
                assert_ne!(cluster.take(first, Reason::Settings).is_ok(), cluster.has_rival_won, "{first} {after}");
            }
        }
    }

    #[test]
    fn a_silent_holder_is_awaited_and_a_living_one_keeps_the_lease() {
        let mut cluster = Cluster::default();
        cluster.take("c", Reason::K3sSettings).unwrap();
        cluster.off = Some("c");
        assert_eq!(cluster.take("b", Reason::Image), held("c", Reason::K3sSettings));

        cluster.off = None;
        cluster.now += GRANT_TIMEOUT;
        assert_eq!(cluster.take("b", Reason::Image), held("c", Reason::K3sSettings));
        cluster.off = Some("c");
        let result = cluster.take("b", Reason::Image);
        assert!(result.is_ok(), "{result:?}");
    }

    #[test]
    fn a_lease_ends_with_the_membership_of_its_holder() {
        let mut cluster = Cluster::default();
        cluster.take("c", Reason::Settings).unwrap();
        cluster.off = Some("c");
        cluster.removed = Some("c");
        let result = cluster.take("b", Reason::Settings);
        assert!(result.is_ok(), "{result:?}");
    }

    #[test]
    fn a_failed_restart_blocks_only_the_same_reason_unless_it_is_overdue() {
        let failed = || Cluster { own: "b", failed: Some(Reason::Certificates), ..Cluster::default() };
        assert_eq!(failed().take("b", Reason::Certificates), Err(Obstacle::Failed("a".to_owned())));
        let result = failed().take("b", Reason::K3sSettings);
        assert!(result.is_ok(), "{result:?}");
        let result = take(&mut failed(), Reason::Certificates, Urgency::Overdue);
        assert!(result.is_ok(), "{result:?}");
    }

    #[test]
    fn a_lost_release_delays_no_node() {
        let mut cluster = Cluster { own: "c", ..Cluster::default() };
        cluster.take("c", Reason::Settings).unwrap();
        cluster.off = Some("a");
        release(&mut cluster, Reason::Settings);

        cluster.off = None;
        let result = cluster.take("b", Reason::Image);
        assert!(result.is_ok(), "{result:?}");
    }

    #[test]
    fn one_node_shares_its_lease_only_among_the_parts_of_an_edit() {
        let mut cluster = Cluster { own: "a", ..Cluster::default() };
        cluster.take("a", Reason::K3sSettings).unwrap();
        assert_eq!(cluster.take("a", Reason::Image), held("a", Reason::K3sSettings));

        cluster.take("a", Reason::K3sBinary).unwrap();
        release(&mut cluster, Reason::K3sBinary);
        assert!(cluster.take("b", Reason::Removal).is_err());
    }

    #[test]
    fn an_edit_stops_the_api_only_with_fewer_than_three_servers() {
        let mut cluster = Cluster { quorum: Quorum { servers: 3, is_needed: true }, ..Cluster::default() };
        assert_eq!(cluster.take("a", Reason::K3sSettings), Err(Obstacle::Quorum));

        cluster.quorum.servers = 2;
        assert_eq!(cluster.take("b", Reason::K3sSettings), Ok(Grant { stops_api: true }));
    }
}
