//! Watches gossip: reads the whole membership after each change, and reconnects after each restart of gossip. Also
//! announces this node's tags and address, and performs the joins that the reconciler requests.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use log::{info, warn};
use tokio::net::TcpStream;
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use zeroize::Zeroizing;

use cluster::reconciler::{Event, socket};
use cluster::{Member, membership};
use mesh::record::{COMMIT_TAG, FIRST_TAG, SOFTWARE_TAG, TAGS, Tags, announced};
use node::rpc::{Client, Error};
use node::state::serf_config::Gossip;
use node::{Paths, runtime, supervisor};

/// Bounds of the exponential backoff for reconnecting to gossip. A restart of gossip takes a few hundred milliseconds.
const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(100);
pub(super) const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(2);
/// Events come in bursts. They are debounced for this long, or for four times the duration of the last membership read
/// if that is longer.
const MIN_DEBOUNCE: Duration = Duration::from_millis(100);
/// Upper limit of that time. A read also takes long if gossip was paused, which says nothing about its cost.
const MAX_DEBOUNCE: Duration = Duration::from_secs(2);
/// Interval between membership reads when no event arrives.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout for [`members`], whose callers can do without an answer.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a test connection to a lost node, before gossip is asked to join it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for leaving. Serf takes 1.3 to 1.6 s, and longer only if packets are lost.
pub const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long gossip keeps the detours that an earlier agent has set, if this agent needs none. A detour makes gossip
/// reach a member through its mesh address.
const INHERITED_DETOURS_LIFETIME: Duration = Duration::from_secs(10);

/// The tags that this node may announce besides the [`TAGS`] of its record.
const FURTHER_TAGS: [&str; 8] = [
    FIRST_TAG,
    SOFTWARE_TAG,
    COMMIT_TAG,
    k3s_policy::TAG,
    k3s_policy::restore::TAG,
    membership::TAG,
    membership::EPHEMERAL_TAG,
    mesh::other_addresses::TAG,
];

/// What this node announces in gossip, and how it reaches gossip.
#[derive(Clone)]
pub struct Own {
    pub rpc: String,
    /// The password of the RPC; empty if it has none.
    pub password: Zeroizing<String>,
    /// This node's name.
    pub name: String,
    /// This node's current signed tags.
    pub tags: watch::Receiver<Tags>,
    /// The address at which gossip should show this node; `None` to keep the current one.
    pub advertise: watch::Receiver<Option<IpAddr>>,
    /// The port for targets that have none.
    pub port: u16,
}

/// Sends the whole membership to `out` at the start, after each change and every minute. Also reports when gossip
/// begins and stops answering. Gossip gets the `detours` whenever they change or it restarts. Returns when `out` is
/// closed.
pub async fn follow(own: Own, mut detours: watch::Receiver<Tags>, out: Sender<Event>) {
    let mut delay = MIN_RECONNECT_DELAY;
    let mut is_loss_reported = false;
    let mut restarted_for = None;
    while !out.is_closed() {
        let error = match subscribe(&own).await {
            Ok(client) => {
                if is_loss_reported {
                    is_loss_reported = false;
                    info!("gossip at {} answers", own.rpc);
                }
                delay = MIN_RECONNECT_DELAY;
                let ended = tokio::select! {
                    ended = listen(client, &own, &out, &mut restarted_for) => ended,
                    () = set_detours(&own, &mut detours) => Ok(()),
                };
                let Err(error) = ended else { return };
                error
            }
            Err(error) => error,
        };

        if !is_loss_reported {
            is_loss_reported = true;
            info!("waiting for gossip at {}: {error}; the peers stay as they are", own.rpc);
            drop(out.send(Event::GossipLost).await);
        }
        sleep(delay).await;
        delay = (delay * 2).min(MAX_RECONNECT_DELAY);
    }
}

/// Tells gossip to leave, and waits at most `limit` until the other nodes are informed. Gossip then exits.
pub async fn leave(rpc: &str, password: &str, limit: Duration) -> Result<(), Error> {
    let request = async { Client::connect(rpc, password).await?.leave(LEAVE_TIMEOUT).await };
    timeout(limit, request).await.unwrap_or(Err(Error::Timeout))
}

/// Connects to gossip. Only the first request shows whether it accepts the password.
async fn subscribe(own: &Own) -> Result<Client, Error> {
    let mut client = Client::connect(&own.rpc, &own.password).await?;
    client.subscribe().await?;
    Ok(client)
}

/// Follows gossip over one connection until that breaks. Returns `Ok` when `out` is closed.
async fn listen(
    mut client: Client,
    own: &Own,
    out: &Sender<Event>,
    restarted_for: &mut Option<IpAddr>,
) -> Result<(), Error> {
    if out.send(Event::GossipConnected).await.is_err() {
        return Ok(());
    }

    let mut tags = own.tags.clone();
    loop {
        let started = Instant::now();
        let members = client.members().await?;
        let debounce = (started.elapsed() * 4).clamp(MIN_DEBOUNCE, MAX_DEBOUNCE);

        // `out` is closed when this node has changed its address and the agent has restarted its loop. Another task
        // then watches gossip, and the tags here are stale.
        if out.is_closed() {
            return Ok(());
        }
        tags.mark_unchanged();
        announce_tags(&mut client, own, &members).await?;
        announce_address(&mut client, own, &members, restarted_for).await?;
        if out.send(Event::Members(members)).await.is_err() {
            return Ok(());
        }

        tokio::select! {
            event = client.next_event() => {
                event?;
                // Drains the rest of the burst. If the connection has broken, the next request returns the error.
                drop(timeout(debounce, async { while client.next_event().await.is_ok() {} }).await);
            }
            // If the sender is gone, this branch is disabled: the tags cannot change any more.
            Ok(()) = tags.changed() => {}
            () = sleep(REFRESH_INTERVAL) => {}
            () = out.closed() => return Ok(()),
        }
    }
}

/// Keeps gossip's detours equal to `detours`, until their sender is gone. It uses a separate connection, because a
/// gossip that does not know this request closes the connection.
async fn set_detours(own: &Own, detours: &mut watch::Receiver<Tags>) {
    if detours.borrow_and_update().is_empty() {
        // The detours of an earlier agent stay until this agent has heard from its peers.
        drop(timeout(INHERITED_DETOURS_LIFETIME, detours.changed()).await);
    }
    loop {
        let wanted = detours.borrow_and_update().clone();
        let sent = async { Client::connect(&own.rpc, &own.password).await?.detour(&wanted).await }.await;

        // A rejected request is not repeated until the detours change.
        let must_retry = sent.is_err_and(|error| !matches!(error, Error::Rejected(_)));
        if must_retry {
            sleep(MAX_RECONNECT_DELAY).await;
        } else if detours.changed().await.is_err() {
            return;
        }
    }
}

/// Updates this node's tags in gossip if they differ from `own.tags`, and deletes obsolete ones.
async fn announce_tags(client: &mut Client, own: &Own, members: &[Member]) -> Result<(), Error> {
    let Some(me) = members.iter().find(|member| member.name == own.name) else { return Ok(()) };
    let tags = own.tags.borrow().clone();
    let mut obsolete: Vec<&str> = TAGS.to_vec();
    obsolete.extend(FURTHER_TAGS);
    obsolete.retain(|tag| me.tags.contains_key(*tag) && !tags.contains_key(*tag));

    if obsolete.is_empty() && tags.iter().all(|(key, value)| me.tags.get(key) == Some(value)) {
        return Ok(());
    }
    match client.set_tags(&tags, &obsolete).await {
        Err(Error::Rejected(cause)) => {
            warn!("unable to announce this node's record: {cause}; the other nodes do not let it in");
            Ok(())
        }
        Ok(()) => request_refresh(client).await,
        other => other,
    }
}

/// Updates the address that gossip advertises for this node. If gossip cannot change it at run time, restarts the unit
/// gossip, once for each address. `restarted_for` is the last address for which that was done.
async fn announce_address(
    client: &mut Client,
    own: &Own,
    members: &[Member],
    restarted_for: &mut Option<IpAddr>,
) -> Result<(), Error> {
    let me = members.iter().find(|member| member.name == own.name).map(|me| me.addr.to_canonical());
    let wanted = *own.advertise.borrow();
    let (Some(address), Some(shown)) = (wanted, me) else { return Ok(()) };
    if shown == address || *restarted_for == Some(address) {
        return Ok(());
    }

    // A gossip that has started on a host without IPv6 does not listen on it.
    let is_refused = |error: std::io::Error| error.kind() == std::io::ErrorKind::ConnectionRefused;
    let lacks_ipv6 = address.is_ipv6() && TcpStream::connect(("::1", own.port)).await.is_err_and(is_refused);
    let moved = if lacks_ipv6 {
        Err(Error::Rejected("it listens only on IPv4".into()))
    } else {
        client.advertise(address).await
    };

    match moved {
        Err(Error::Rejected(cause)) => {
            *restarted_for = Some(address);
            match supervisor::try_restart("gossip") {
                Ok(()) => {
                    info!("gossip cannot move to {address} while it runs ({cause}): the unit gossip starts again")
                }
                Err(restart_error) => warn!(
                    "unable to have gossip show this node at {address}: {cause}, and PID 1 does not start it again: {restart_error}; \
                     run 'initctl restart gossip'"
                ),
            }
            Ok(())
        }
        other => other,
    }
}

/// Makes every node read the membership now. If gossip refuses that, they do so a second later by themselves.
async fn request_refresh(client: &mut Client) -> Result<(), Error> {
    match client.broadcast_refresh().await {
        Err(Error::Rejected(_)) => Ok(()),
        other => other,
    }
}

/// Joins through a lost node if it accepts TCP connections again. Without this probe gossip would log an error for each
/// attempt.
pub async fn probe_and_join(own: Own, target: String, out: Sender<Event>) {
    let Some(at) = socket(&target, own.port) else { return };
    if let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(at)).await {
        join(own, vec![target], out).await;
    }
}

/// Joins through `targets`, and reports those that accepted the connection but refused the join. Uses a connection of
/// its own, because a join may take long.
pub async fn join(own: Own, targets: Vec<String>, out: Sender<Event>) {
    let Ok(mut client) = Client::connect(&own.rpc, &own.password).await else { return };
    match client.join(&targets).await {
        Ok(_) => drop(request_refresh(&mut client).await),
        // A failed join is not logged: the log already says that this node is alone, and the join is tried again.
        Err(Error::NotJoined(failures)) => {
            let accepted = failures.iter().filter(|failure| failure.connected);
            let addresses = accepted.filter_map(|failure| socket(&failure.target, own.port));
            let hosts: BTreeSet<IpAddr> = addresses.map(|at| at.ip().to_canonical()).collect();
            let is_refused =
                |target: &String| socket(target, own.port).is_some_and(|at| hosts.contains(&at.ip().to_canonical()));
            for target in targets.into_iter().filter(is_refused) {
                drop(out.send(Event::JoinRefused(target)).await);
            }
        }
        Err(_) => {}
    }
}

/// Whether the member runs 0.4, which knows neither thefts nor copies.
pub(super) fn is_of_last_release(member: &Member) -> bool {
    announced(&member.tags, SOFTWARE_TAG).is_some_and(|version| version.starts_with("0.4."))
}

/// Reads the members once, and blocks meanwhile. `None` if gossip does not answer.
pub(super) fn members(paths: &Paths) -> Option<Vec<Member>> {
    let gossip = Gossip::read(paths).ok()?;
    let asked = async { Client::connect(&gossip.rpc_addr, &gossip.rpc_auth).await?.members().await };
    let runtime = runtime().ok()?;
    let answer = runtime.block_on(async { timeout(MEMBERS_TIMEOUT, asked).await }).ok()?;
    answer.ok()
}
