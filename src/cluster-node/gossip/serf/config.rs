//! The configuration of Serf, with its defaults and limits. The numbers are Serf's unless a comment says otherwise.

use std::time::Duration;

use crate::Name;
use crate::wire::{Addr, Tags};

/// The timeout of each step of a leave: the broadcast of the intent, then memberlist's leave.
pub const BROADCAST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the node keeps running after memberlist's leave, so that the leave propagates.
pub const LEAVE_PROPAGATE_DELAY: Duration = Duration::from_secs(1);
/// How often this node reaps (forgets) the members that failed or left too long ago.
pub const REAP_INTERVAL: Duration = Duration::from_secs(15);
/// The tag of a member that is not expected back after its leave. Serf has no such tag.
pub const EPHEMERAL_TAG: &str = "eph";
/// How long, at most, a member with [`EPHEMERAL_TAG`] is remembered after it has left. The time is short because every
/// push/pull carries all remembered members.
pub const EPHEMERAL_TOMBSTONE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the intent of an unknown node is kept.
pub const INTENT_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How often this node tries to reach a failed member again.
pub const RECONNECT_INTERVAL: Duration = Duration::from_secs(30);
/// How often the lengths of the queues are checked.
pub const QUEUE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// A queue with at least this many messages causes a warning when it is checked.
pub const QUEUE_DEPTH_WARNING: usize = 128;
/// A queue with more messages is cut to this number when it is checked.
pub const MAX_QUEUE_DEPTH: usize = 4096;
/// The default query timeout is this many gossip intervals for each decimal digit of the member count.
pub const QUERY_TIMEOUT_MULTIPLIER: u32 = 16;
/// Size limit of a user event, even if the configured limit is higher.
pub const MAX_EVENT_BYTES: usize = 9 * 1024;
pub const MAX_QUERY_BYTES: usize = 1024;
pub const MAX_RESPONSE_BYTES: usize = 1024;
/// Limit in bytes for the remembered user events. Serf has no limit.
pub const MAX_RECENT_EVENT_BYTES: usize = 2 * 1024 * 1024;
/// Number of remembered queries. Serf has no limit.
pub const MAX_RECENT_QUERIES: usize = 64 * 1024;
/// Maximum number of pending queries that this node has sent. The same limit applies to received queries. Serf has no
/// limit.
pub const MAX_PENDING_QUERIES: usize = 1024;
/// The names of Serf's internal queries start with this.
pub const INTERNAL_QUERY_PREFIX: &[u8] = b"_serf_";

#[derive(Clone, Debug)]
pub struct Config {
    pub name: Name,
    /// The address that other members use.
    pub addr: Addr,
    /// The port that other members use.
    pub port: u16,
    pub tags: Tags,
    /// The version of Serf's protocol, 2 to 5.
    pub protocol: u8,
    /// Whether the cluster is encrypted.
    pub encrypted: bool,
    /// memberlist's gossip interval, from which the default timeout of a query follows.
    pub gossip_interval: Duration,
    /// The retransmit multiplier: each message is sent this often for each decimal digit of the member count, counting
    /// at least 3 digits.
    pub retransmit: u32,
    /// Size limit of a user event, before and after encoding.
    pub event_size: usize,
    /// Size limit of an encoded query.
    pub query_size: usize,
    /// Size limit of an encoded response.
    pub response_size: usize,
    /// The timeout of each step of a leave: the broadcast of the intent, then memberlist's leave.
    pub broadcast_timeout: Duration,
    /// How often this node tries to reach a failed member again.
    pub reconnect_interval: Duration,
    /// Whether this node computes and sends its network coordinate.
    pub coordinates: bool,
    /// How long a failed member is remembered.
    pub reconnect_timeout: Duration,
    /// How long a member that left is remembered.
    pub tombstone_timeout: Duration,
    /// Maximum number of members; Serf has no limit. It also bounds the remembered intents and the replies to a query.
    pub members: usize,
    /// Whether events that come close together are coalesced: delayed, and reported as fewer ones.
    pub coalesce: bool,
    /// Whether a snapshot is kept.
    pub snapshot: bool,
    /// Whether a node that has left rejoins the members of its snapshot after a restart.
    pub rejoin: bool,
    /// Whether this node exits if another node has the same name and most members know the other node by that name.
    pub resolve_conflicts: bool,
}

impl Config {
    /// Creates a configuration with Serf's defaults for the profile `lan`.
    pub fn new(name: Name, addr: Addr, port: u16) -> Config {
        Config {
            name,
            addr,
            port,
            tags: Tags::new(),
            protocol: 5,
            encrypted: false,
            gossip_interval: Duration::from_millis(200),
            retransmit: 4,
            event_size: 512,
            query_size: MAX_QUERY_BYTES,
            response_size: MAX_RESPONSE_BYTES,
            broadcast_timeout: BROADCAST_TIMEOUT,
            reconnect_interval: RECONNECT_INTERVAL,
            coordinates: true,
            reconnect_timeout: Duration::from_secs(24 * 3600),
            tombstone_timeout: Duration::from_secs(24 * 3600),
            members: 10_000,
            coalesce: true,
            snapshot: false,
            rejoin: false,
            resolve_conflicts: true,
        }
    }
}
