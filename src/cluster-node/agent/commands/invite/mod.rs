//! `node-agent invite`: collects the present key, token and addresses of the cluster, and prints them as the
//! configuration of a new node. It changes no key, and writes the secret only to stdout.

mod invitation;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use log::warn;
use zeroize::Zeroizing;

use crate::gossip_client::members;
use crate::membership::control;
use cluster::membership::{Command, Refused, Standing};
use cluster::{Member, Status, reconciler};
use config::Config;
use config::auth_key::AuthKey;
use config::published;
use invitation::Invitation;
use mesh::other_addresses;
use network::report::Document;
use node::machine::shared_config;
use node::state::{host_address, seeds};
use node::{Failure, Paths, failure, files, print_text, sockets};

/// Maximum number of advertised addresses in an invitation. The new node needs only one that answers.
const MAX_TARGETS: usize = 4;

/// The form in which the invitation is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// The text of node.yaml.
    Yaml,
    /// Environment variables.
    Variables,
}

/// Prints the configuration with which a new node joins this cluster now.
pub(super) fn invite(paths: &Paths, config: &Config, form: Form, ephemeral: bool) -> Result<(), Failure> {
    let report = Document::read(paths).ok().flatten();
    ensure_key_is_current(paths, report.as_ref())?;

    let has_k3s = k3s::is_in_cluster(paths, config, report.as_ref());
    let key = auth_key(paths, config, has_k3s)?;
    let mut invitation = Invitation::new(config, &key, targets(paths, config, report.as_ref())?, has_k3s);
    if ephemeral {
        invitation.make_ephemeral();
    }

    let version =
        shared_config::cluster(paths).ok().and_then(|it| shared_config::history(paths).invitation_version(&it));

    node::restrict_stdout();
    match form {
        Form::Yaml => print_text(&invitation.yaml(version.as_deref()).map_err(|cause| {
            Failure::internal(format!("unable to write the invitation as YAML: {cause}; try 'node-agent invite --env'"))
        })?),
        Form::Variables => {
            let missing = invitation.only_in_yaml();
            if !missing.is_empty() {
                warn!(
                    "no variable sets these keys of node.yaml: {}; 'node-agent invite' without --env has them",
                    missing.join(", ")
                );
            }
            print_text(&invitation.variables())
        }
    }
}

/// Fails if the key that this node uses would not join the cluster.
fn ensure_key_is_current(paths: &Paths, report: Option<&Document>) -> Result<(), Failure> {
    if report.is_some_and(|report| report.expelled_by.is_some()) {
        return Err(refusal("this node was expelled from the cluster; run the command on another node"));
    }
    // Ask the agent directly: its report may lag behind an `expel` that was just interrupted.
    let reply = control::ask(paths, &Command::Invite).and_then(|_| super::keys::key_change::await_storage(paths));
    let status = match (&reply, report) {
        (Ok(reply), _) => &reply.progress.status,
        (Err(_), Some(report)) => &report.membership,
        (Err(_), None) => return Ok(()),
    };

    if status.standing != Standing::Member {
        return Err(refusal("this node's key is superseded; run the command on another node"));
    }
    if status.full {
        return Err(refusal(&Refused::Full.to_string()));
    }
    if status.damaged {
        return Err(refusal(&Refused::Damaged.to_string()));
    }
    if status.unsaved.is_some() {
        return Err(refusal(
            "this node could not store the cluster's key; see 'node-agent status', or use another node",
        ));
    }
    if let Some(wait) = &status.waiting {
        return Err(refusal(&format!("the key is being changed, which waits for {wait}; try again after that")));
    }
    if !status.exposed_to.is_empty() {
        return Err(refusal("an expelled node may know the key, so it is about to change; try again after that"));
    }
    Ok(())
}

/// The error for a state of this node in which it cannot invite. `why` has the cause and the next step.
fn refusal(why: &str) -> Failure {
    Failure::failed(format!("unable to invite a node: {why}"))
}

/// Returns `cluster.auth_key` for the invitation, which is its only secret.
fn auth_key(paths: &Paths, config: &Config, has_k3s: bool) -> Result<AuthKey, Failure> {
    let gossip_key = key_in_use(paths)?;
    if published::is_key(&gossip_key) {
        return Err(refusal(&format!("{}; run 'node-agent keys rotate' first", published::CAUSE)));
    }
    let token = k3s::token(paths, config)?;
    if has_k3s && token.is_none() {
        return Err(refusal(
            "the cluster runs k3s, and this node does not have its token; run the command on a server",
        ));
    }
    if has_k3s && k3s::server_token(paths).is_some_and(|used| Some(used) != token) {
        warn!(
            "k3s on this server has last used another token than the configured one, which the invitation has; after \
             'k3s token rotate' name the new token in k3s.token_file, and invite again"
        );
    }
    Ok(AuthKey::for_invitation(config.cluster.auth_key.clone(), gossip_key, token))
}

/// The primary key of the keyring.
fn key_in_use(paths: &Paths) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let path = paths.keyring();
    let elsewhere = "run the command on another node";
    let failed = |cause: &str| Failure::configuration(format!("unable to read {}: {cause}", path.display()));
    let text = files::read(&path).map_err(|error| failure::unreadable(&path, &error, elsewhere))?;
    let text = text.ok_or_else(|| failed("no such file; run 'node-agent init' first"))?;
    let keys: Vec<Zeroizing<String>> = serde_json::from_str(&text).unwrap_or_default();
    let key = keys.first().and_then(|key| config::value::gossip_key(key).ok());
    key.ok_or_else(|| failed(&format!("not a list of keys in base64; {elsewhere}")))
}

/// The addresses that the new node joins, each with its port: that of this node, and then those of a few others.
fn targets(paths: &Paths, config: &Config, report: Option<&Document>) -> Result<Vec<String>, Failure> {
    let port = config.discovery.bind_port;
    let members = members(paths).unwrap_or_default();
    let mut all: Vec<String> = match report {
        Some(report) => alive_addresses(report, &members).iter().map(ToString::to_string).collect(),
        None => Vec::new(),
    };
    if all.is_empty() {
        let subnet = config.networking.subnet;
        all.extend(host_address::reachable(config, subnet).map(|own| SocketAddr::new(own, port).to_string()));
    }

    // No other node is known to be alive, so the stored addresses of the other nodes are added.
    if all.len() < 2 {
        let mut stored = seeds::read(paths);
        if stored.is_empty() {
            stored.extend(config.discovery.bootstrap_peers.iter().map(|target| with_port(target, port)));
        }
        for target in stored {
            if !all.contains(&target) {
                all.push(target);
            }
        }
    }

    // Behind NAT, the announced addresses are private. So the addresses through which the other nodes have joined come
    // first: the configured join targets, or else this node's public address.
    if let Some(public) = report.and_then(|report| report.own.public_address) {
        let mut outer: Vec<String> =
            config.discovery.bootstrap_peers.iter().map(|target| with_port(target, port)).collect();
        if outer.is_empty() {
            outer.push(SocketAddr::new(public, port).to_string());
        }
        outer.truncate(MAX_TARGETS - 1);
        all = [outer, all].concat();
    }
    // A DNS name comes before all addresses, because it stays valid when the address changes.
    if let Some(name) = config.discovery.advertised_name() {
        all.insert(0, format!("{name}:{port}"));
    }

    // Duplicates are removed. Two nodes in different homes may have the same private address.
    let mut seen = BTreeSet::new();
    all.retain(|target| seen.insert(target.clone()));
    all.truncate(MAX_TARGETS);

    // This host's other addresses are appended, if gossip listens on them. The new node may reach only one of this
    // host's networks, or have only one version of IP.
    if let Some(report) = report
        && let Some(own) = members.iter().find(|member| member.name == report.own.name)
    {
        let listeners = sockets::on_port(own.port);
        let mut others = other_addresses::read(&own.tags, config.networking.subnet);
        others.retain(|address| listeners.iter().any(|listener| sockets::accepts(*listener, *address)));
        let others = others.into_iter().map(|address| SocketAddr::new(address, own.port).to_string());
        all.extend(others.filter(|target| !seen.contains(target)));
    }

    if all.is_empty() && config.discovery.lan != Some(true) {
        return Err(refusal(
            "this node has no address that others can reach, and knows no other node; set NODE_ADVERTISE",
        ));
    }
    Ok(all)
}

/// The gossip addresses of this node and then of its live peers. Unverified members are skipped, because they may have
/// been expelled.
fn alive_addresses(report: &Document, members: &[Member]) -> Vec<SocketAddr> {
    let peers = report.peers.iter().filter(|peer| peer.verified).map(|peer| &peer.name);
    let alive = |name: &String| members.iter().find(|member| member.name == *name && member.status == Status::Alive);
    let found = std::iter::once(&report.own.name).chain(peers).filter_map(alive);
    found.take(MAX_TARGETS).map(|member| SocketAddr::new(member.addr.to_canonical(), member.port)).collect()
}

/// Adds `port` to a target that has none.
fn with_port(target: &str, port: u16) -> String {
    match reconciler::socket(target, port) {
        Some(address) => address.to_string(),
        None if target.contains(':') => target.to_owned(),
        None => format!("{target}:{port}"),
    }
}
