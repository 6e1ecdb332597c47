//! The role of a node in k3s.

use std::net::Ipv4Addr;

use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// It runs the control plane, and pods.
    Server,
    /// It runs pods.
    Agent,
}

impl Role {
    /// k3s's command for the role, which is also the value of the gossip tag `k3s`.
    pub const fn word(self) -> &'static str {
        match self {
            Role::Server => "server",
            Role::Agent => "agent",
        }
    }
}

const SERVER_ROLES: &[&str] = &["server", "k3s-server", "control-plane", "master"];
const AGENT_ROLES: &[&str] = &["agent", "k3s-agent", "worker"];

/// Whether a word of NODE_ROLES has a meaning for k3s.
pub fn is_known(word: &str) -> bool {
    SERVER_ROLES.iter().chain(AGENT_ROLES).any(|known| known.eq_ignore_ascii_case(word))
}

/// The role of a node; `None` if k3s is not to run there. `expect`: whether NODE_EXPECT is set. `roles` are the words
/// of NODE_ROLES; those without a meaning for k3s are ignored.
pub fn role(enabled: Option<bool>, bootstrap: bool, expect: bool, roles: &[String]) -> base::Result<Option<Role>> {
    if enabled == Some(false) {
        return Ok(None);
    }
    let named = |names: &[&str]| roles.iter().find(|role| names.contains(&role.to_ascii_lowercase().as_str()));
    match (named(SERVER_ROLES), named(AGENT_ROLES)) {
        (Some(server), Some(agent)) => Err(format!("NODE_ROLES says both {server} and {agent}").into()),
        (None, Some(agent)) if bootstrap => {
            Err(format!("NODE_ROLES says {agent}, and NODE_BOOTSTRAP that this is the first server").into())
        }
        (None, Some(_)) => Ok(Some(Role::Agent)),
        (Some(_), None) => Ok(Some(Role::Server)),
        (None, None) => Ok(Some(if bootstrap || expect { Role::Server } else { Role::Agent })),
    }
}

/// How a node starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// It creates the cluster, or continues alone with its data directory.
    ClusterInit,
    /// It joins the server at this mesh address.
    Join(Ipv4Addr),
    /// It waits until gossip shows a server.
    Wait,
}

/// Decides how a node starts. `has_data`: whether it has been a server before. `server`: another server from gossip, or
/// the one from the last start.
///
/// A first server that has lost its disk joins the other servers: otherwise it would create a second cluster beside the
/// old one. A server that has data is also given a server to join. k3s uses that address only if it has no database,
/// for example after it has moved the database away because the cluster has removed this node
/// (`pkg/cluster/bootstrap.go`).
pub fn start(role: Role, bootstrap: bool, has_data: bool, server: Option<Ipv4Addr>) -> Start {
    match (role, server) {
        (_, Some(server)) => Start::Join(server),
        (Role::Server, None) if bootstrap || has_data => Start::ClusterInit,
        (Role::Server | Role::Agent, None) => Start::Wait,
    }
}

/// Whether other nodes can join this one: a server that still waits for another has no cluster.
pub fn is_joinable(role: Role, bootstrap: bool, has_data: bool) -> bool {
    role == Role::Server && (bootstrap || has_data)
}

/// Picks the server to join. `shown` are the servers in gossip, each with its mesh address and whether it answers.
/// `kept` is the server of the last start. The order of preference is:
///
/// 1. `kept`, if it answers;
/// 2. the smallest address that answers;
/// 3. `kept`, even if it is silent;
/// 4. the smallest silent address that is not in `gone`.
///
/// An operator lists the servers in `gone`, since gossip cannot tell a server that is permanently gone from one that is
/// cut off.
pub fn choose(shown: &[(Ipv4Addr, bool)], kept: Option<Ipv4Addr>, gone: &[Ipv4Addr]) -> Option<Ipv4Addr> {
    if let Some(kept) = kept
        && shown.contains(&(kept, true))
    {
        return Some(kept);
    }

    let answering = shown.iter().filter(|(_, answers)| *answers).map(|(address, _)| *address);
    if let Some(smallest) = answering.min() {
        return Some(smallest);
    }
    if kept.is_some() {
        return kept;
    }

    let silent = shown.iter().map(|(address, _)| *address);
    silent.filter(|address| !gone.contains(address)).min()
}

#[cfg(test)]
mod tests {
    use super::{Role, Start, choose, is_joinable, role, start};

    fn of(enabled: Option<bool>, bootstrap: bool, roles: &[&str]) -> base::Result<Option<Role>> {
        role(enabled, bootstrap, false, &roles.iter().map(|role| (*role).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn a_role_follows_from_three_variables() {
        assert_eq!(of(None, true, &[]), Ok(Some(Role::Server)));
        assert_eq!(of(Some(true), false, &["compute", "storage"]), Ok(Some(Role::Agent)));
        assert_eq!(of(None, false, &["compute", "Server"]), Ok(Some(Role::Server)));
        assert_eq!(of(None, true, &["control-plane"]), Ok(Some(Role::Server)));
        assert_eq!(of(Some(false), true, &["server"]), Ok(None));

        assert_eq!(role(None, false, true, &[]), Ok(Some(Role::Server)));
        // NODE_EXPECT may be set on agents, too.
        assert_eq!(role(None, false, true, &["agent".to_owned()]), Ok(Some(Role::Agent)));

        assert_eq!(of(None, false, &["server", "worker"]), Err("NODE_ROLES says both server and worker".into()));
        assert_eq!(
            of(None, true, &["agent"]),
            Err("NODE_ROLES says agent, and NODE_BOOTSTRAP that this is the first server".into())
        );
    }

    #[test]
    fn a_server_joins_an_existing_cluster() {
        let other = "10.42.0.9".parse().ok();
        let join = Start::Join("10.42.0.9".parse().expect("an address"));

        assert_eq!(start(Role::Server, true, false, None), Start::ClusterInit);
        assert_eq!(start(Role::Server, true, true, other), join);
        assert_eq!(start(Role::Server, true, true, None), Start::ClusterInit);
        assert_eq!(start(Role::Server, true, false, other), join);
        assert_eq!(start(Role::Server, false, true, other), join);
        assert_eq!(start(Role::Server, false, true, None), Start::ClusterInit);
        assert_eq!(start(Role::Server, false, false, None), Start::Wait);
        assert_eq!(start(Role::Agent, false, false, other), join);
        assert_eq!(start(Role::Agent, false, true, None), Start::Wait);
    }

    #[test]
    fn a_waiting_server_is_not_joinable() {
        for (has_data, bootstrap) in [(false, false), (false, true), (true, false), (true, true)] {
            let waits = start(Role::Server, bootstrap, has_data, None) == Start::Wait;
            assert_eq!(is_joinable(Role::Server, bootstrap, has_data), !waits);
            assert!(!is_joinable(Role::Agent, bootstrap, has_data));
        }
    }

    #[test]
    fn the_kept_server_stays_while_it_answers() {
        let [a, b, c] = ["10.42.0.1", "10.42.0.2", "10.42.0.3"].map(|text| text.parse().expect("an address"));
        assert_eq!(choose(&[], None, &[]), None);
        assert_eq!(choose(&[], Some(c), &[]), Some(c));
        assert_eq!(choose(&[(b, true), (a, true)], None, &[]), Some(a));
        assert_eq!(choose(&[(a, true), (b, true)], Some(b), &[]), Some(b));
        assert_eq!(choose(&[(a, true), (b, false)], Some(b), &[]), Some(a));
        assert_eq!(choose(&[(a, false)], Some(c), &[]), Some(c));
        assert_eq!(choose(&[(b, false), (a, false)], None, &[]), Some(a));
    }

    #[test]
    fn a_server_that_is_gone_for_good_is_joined_only_if_it_answers() {
        let [a, b] = ["10.42.0.1", "10.42.0.2"].map(|text| text.parse().expect("an address"));
        assert_eq!(choose(&[(a, false)], None, &[a]), None);
        assert_eq!(choose(&[(a, false), (b, false)], None, &[a]), Some(b));
        assert_eq!(choose(&[(a, false), (b, false)], None, &[a, b]), None);
        assert_eq!(choose(&[(a, true)], None, &[a]), Some(a));
    }
}
