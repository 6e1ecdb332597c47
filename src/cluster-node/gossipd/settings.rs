//! The table of all settings of `gossipd`: Serf's options, and the keys of its configuration files.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use zeroize::Zeroizing;

use gossip::rpc::Level;
use gossip::swim::{self, Profile};
use gossip::wire::message::Addr;
use gossip::{Name, serf};

/// All settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The settings of Serf's state machine.
    pub serf: serf::Config,
    /// The name of this node; empty: the host's name.
    pub node: String,
    /// `ADDRESS[:PORT]` to listen on.
    pub bind: String,
    /// The interface whose address is bound.
    pub interface: Option<String>,
    /// `ADDRESS[:PORT]` that other members use.
    pub advertise: Option<String>,
    /// The key in base64; empty: no encryption.
    pub encrypt: Zeroizing<String>,
    pub keyring_file: Option<PathBuf>,
    /// `[TYPE[:NAME]=]COMMAND`
    pub event_handlers: Vec<String>,
    /// Targets to join at startup. If none can be joined, the node exits.
    pub join: Vec<String>,
    /// Targets to join through, with retries.
    pub retry_join: Vec<String>,
    /// The maximum delay after a failed join.
    pub retry_interval: Duration,
    /// Maximum number of attempts through `retry_join`; 0: no limit.
    pub retry_max: usize,
    /// Whether joins through `retry_join` continue after a success.
    pub keep_joining: bool,
    /// Whether user events from before a join are reported.
    pub replay: bool,
    pub log_level: Level,
    /// The timing of the protocol.
    pub profile: Profile,
    pub tags: BTreeMap<String, String>,
    pub tags_file: Option<PathBuf>,
    /// `ADDRESS:PORT` of the RPC.
    pub rpc_addr: String,
    /// The secret for clients of the RPC; empty: none.
    pub rpc_auth: Zeroizing<String>,
    /// The path of a Unix socket that also serves the RPC.
    pub rpc_socket: Option<PathBuf>,
    /// The file for the members and clocks.
    pub snapshot: Option<PathBuf>,
    /// Whether SIGTERM causes a graceful leave.
    pub leave_on_terminate: bool,
    /// Whether SIGINT exits without a leave.
    pub skip_leave_on_interrupt: bool,
    /// Whether packets are compressed.
    pub compression: bool,
    /// Whether nodes whose names are not host names are refused.
    pub name_validation: bool,
    /// Warnings to log at startup: settings without effect, and files that are not read.
    pub warnings: Vec<String>,
}

impl Default for Settings {
    /// Serf's defaults.
    fn default() -> Settings {
        Settings {
            serf: serf::Config::new(Name::default(), Addr::default(), 0),
            node: String::new(),
            bind: "0.0.0.0:7946".to_owned(),
            interface: None,
            advertise: None,
            encrypt: Zeroizing::default(),
            keyring_file: None,
            event_handlers: Vec::new(),
            join: Vec::new(),
            retry_join: Vec::new(),
            retry_interval: Duration::from_secs(30),
            retry_max: 0,
            keep_joining: false,
            replay: false,
            log_level: Level::Info,
            profile: swim::LAN,
            tags: BTreeMap::new(),
            tags_file: None,
            rpc_addr: "127.0.0.1:7373".to_owned(),
            rpc_auth: Zeroizing::default(),
            rpc_socket: None,
            snapshot: None,
            leave_on_terminate: false,
            skip_leave_on_interrupt: false,
            compression: true,
            name_validation: false,
            warnings: Vec::new(),
        }
    }
}

/// The kind of value that a setting takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// Text, a number or a duration: `-flag=TEXT`; in a file text or a number.
    Text,
    /// Several texts: `-flag=A -flag=B`; in a file a list, or a map for tags.
    Many,
    /// Several settings: in a file an object. Each one comes as `KEY=VALUE`.
    Section,
    /// A boolean: `-flag`, `-flag=false`; in a file `true` or `false`.
    Switch,
}

pub struct Setting {
    /// The name of the option; empty if there is none.
    pub flag: &'static str,
    /// The name in a configuration file; empty if there is none.
    pub key: &'static str,
    pub kind: ValueKind,
    /// The text for `-help` and the man page. For a setting that takes a value: its form, two spaces, and the
    /// description.
    pub help: &'static str,
    /// Whether the setting has an effect. Some of Serf's have none here.
    pub has_effect: bool,
    /// Sets the value. The error describes what is wrong with the text. For [`ValueKind::Text`] the text is never
    /// empty, except for the address of the RPC.
    pub set: fn(&mut Settings, &str) -> base::Result<()>,
}

/// Creates a setting that has an effect.
const fn key(
    flag: &'static str,
    key: &'static str,
    kind: ValueKind,
    help: &'static str,
    set: fn(&mut Settings, &str) -> base::Result<()>,
) -> Setting {
    Setting { flag, key, kind, help, has_effect: true, set }
}

impl Setting {
    /// Marks one of Serf's settings that has no effect here.
    const fn without_effect(self) -> Setting {
        Setting { has_effect: false, ..self }
    }
}

#[rustfmt::skip]
pub const SETTINGS: &[Setting] = &[
    key("node", "node_name", ValueKind::Text, "NAME  a unique name; default: the host name", |to, text| put(&mut to.node, text.to_owned())),
    key("bind", "bind", ValueKind::Text, "ADDRESS[:PORT]  where to listen, UDP and TCP; default: 0.0.0.0:7946", |to, text| put(&mut to.bind, text.to_owned())),
    key("iface", "interface", ValueKind::Text, "LINK  listen on the address of this interface", |to, text| put(&mut to.interface, Some(text.to_owned()))),
    key("advertise", "advertise", ValueKind::Text, "ADDRESS[:PORT]  the address at which other members reach this node", |to, text| put(&mut to.advertise, Some(text.to_owned()))),
    key("encrypt", "encrypt_key", ValueKind::Text, "KEY  the encryption key: 16, 24 or 32 bytes in base64", |to, text| put(&mut to.encrypt, Zeroizing::new(text.to_owned()))),
    key("keyring-file", "keyring_file", ValueKind::Text, "FILE  keep the encryption keys in this file", |to, text| put(&mut to.keyring_file, Some(text.into()))),
    key("join", "start_join", ValueKind::Many, "HOST[:PORT]  join HOST's cluster, or else exit; may be repeated", |to, text| push(&mut to.join, text)),
    key("retry-join", "retry_join", ValueKind::Many, "HOST[:PORT]  join HOST's cluster, with retries; may be repeated", |to, text| push(&mut to.retry_join, text)),
    key("retry-interval", "retry_interval", ValueKind::Text, "TIME  the pause between attempts to join; default: 30s", |to, text| set_duration(&mut to.retry_interval, text)),
    key("retry-max", "retry_max_attempts", ValueKind::Text, "COUNT  limit the attempts to join; default: 0, no limit", |to, text| put(&mut to.retry_max, number(text)?)),
    key("keep-joining", "keep_joining", ValueKind::Switch, "continue with -retry-join after it has succeeded", |to, text| put(&mut to.keep_joining, switch(text)?)),
    key("replay", "replay_on_join", ValueKind::Switch, "deliver events from before a join", |to, text| put(&mut to.replay, switch(text)?)),
    key("rejoin", "rejoin_after_leave", ValueKind::Switch, "rejoin the members in -snapshot even after leaving", |to, text| put(&mut to.serf.rejoin, switch(text)?)),
    key("tag", "tags", ValueKind::Many, "KEY=VALUE  a tag of this node; may be repeated", tag),
    key("tags-file", "tags_file", ValueKind::Text, "FILE  keep the tags in this file", |to, text| put(&mut to.tags_file, Some(text.into()))),
    key("role", "role", ValueKind::Text, "ROLE  the same as -tag role=ROLE", role),
    key("profile", "profile", ValueKind::Text, "lan|wan|local  use timeouts that suit this kind of network", profile),
    key("protocol", "protocol", ValueKind::Text, "2..5  the version of Serf's protocol; default: 5", protocol),
    key("rpc-addr", "rpc_addr", ValueKind::Text, "ADDRESS:PORT  RPC address, none if empty; default: 127.0.0.1:7373", |to, text| put(&mut to.rpc_addr, text.to_owned())),
    key("rpc-auth", "rpc_auth", ValueKind::Text, "SECRET  the password for clients of the RPC", |to, text| put(&mut to.rpc_auth, Zeroizing::new(text.to_owned()))),
    key("rpc-socket", "rpc_socket", ValueKind::Text, "PATH  also serve the RPC on this Unix socket", |to, text| put(&mut to.rpc_socket, Some(text.into()))),
    key("snapshot", "snapshot_path", ValueKind::Text, "FILE  keep the members and logical clocks in this file", |to, text| put(&mut to.snapshot, Some(text.into()))),
    key("event-handler", "event_handlers", ValueKind::Many, "[TYPE[:NAME]=]COMMAND  run COMMAND at each event of TYPE; may be repeated", |to, text| push(&mut to.event_handlers, text)),
    key("log-level", "log_level", ValueKind::Text, "trace|debug|info|warn|err  log messages of this level and above", log_level),
    key("broadcast-timeout", "broadcast_timeout", ValueKind::Text, "TIME  the time limit for a broadcast; default: 5s", |to, text| set_interval(&mut to.serf.broadcast_timeout, text)),
    key("disable-compression", "disable_compression", ValueKind::Switch, "do not compress messages", |to, text| put(&mut to.compression, !switch(text)?)),
    key("", "enable_compression", ValueKind::Switch, "the opposite of `disable_compression`", |to, text| put(&mut to.compression, switch(text)?)),
    key("", "disable_coordinates", ValueKind::Switch, "use no network coordinates", |to, text| put(&mut to.serf.coordinates, !switch(text)?)),
    key("", "disable_name_resolution", ValueKind::Switch, "do not decide which of two nodes with the same name keeps it", |to, text| put(&mut to.serf.resolve_conflicts, !switch(text)?)),
    key("", "validate_node_names", ValueKind::Switch, "accept only names of up to 128 letters, digits, hyphens and dots", |to, text| put(&mut to.name_validation, switch(text)?)),
    key("", "leave_on_terminate", ValueKind::Switch, "leave the cluster at SIGTERM", |to, text| put(&mut to.leave_on_terminate, switch(text)?)),
    key("", "skip_leave_on_interrupt", ValueKind::Switch, "do not leave the cluster at SIGINT", |to, text| put(&mut to.skip_leave_on_interrupt, switch(text)?)),
    key("", "reconnect_interval", ValueKind::Text, "TIME  the pause between two tries to reach failed members; default: 30s", |to, text| set_interval(&mut to.serf.reconnect_interval, text)),
    key("", "reconnect_timeout", ValueKind::Text, "TIME  the time after which a failed member is forgotten; default: 24h", |to, text| set_duration(&mut to.serf.reconnect_timeout, text)),
    key("", "tombstone_timeout", ValueKind::Text, "TIME  the time after which a member that left is forgotten; default: 24h", |to, text| set_duration(&mut to.serf.tombstone_timeout, text)),
    key("", "user_event_size_limit", ValueKind::Text, "COUNT  the maximum size of a user event, in bytes; default: 512", |to, text| set_size(&mut to.serf.event_size, text)),
    key("", "query_size_limit", ValueKind::Text, "COUNT  the maximum size of a query, in bytes; default: 1024", |to, text| set_size(&mut to.serf.query_size, text)),
    key("", "query_response_size_limit", ValueKind::Text, "COUNT  the maximum size of a response, in bytes; default: 1024", |to, text| set_size(&mut to.serf.response_size, text)),
    // Serf's settings that have no effect here.
    key("discover", "discover", ValueKind::Text, "CLUSTER  find members by mDNS", |to, _| warn_without_effect(to, MDNS)).without_effect(),
    key("mdns-iface", "", ValueKind::Text, "LINK  use mDNS on this link", |to, _| warn_without_effect(to, MDNS)).without_effect(),
    key("mdns-disable-ipv4", "", ValueKind::Switch, "no mDNS over IPv4", without_mdns).without_effect(),
    key("mdns-disable-ipv6", "", ValueKind::Switch, "no mDNS over IPv6", without_mdns).without_effect(),
    key("", "mdns", ValueKind::Section, "SETTINGS  the same as an object: `interface`, `disable_ipv4`, `disable_ipv6`", mdns).without_effect(),
    key("syslog", "enable_syslog", ValueKind::Switch, "log to syslog", without_syslog).without_effect(),
    key("", "syslog_facility", ValueKind::Text, "NAME  syslog's facility", |to, _| warn_without_effect(to, SYSLOG)).without_effect(),
    key("", "statsite_addr", ValueKind::Text, "ADDRESS  send metrics to a statsite", |to, _| warn_without_effect(to, METRICS)).without_effect(),
    key("", "statsd_addr", ValueKind::Text, "ADDRESS  send metrics to a statsd", |to, _| warn_without_effect(to, METRICS)).without_effect(),
];

fn put<T>(to: &mut T, value: T) -> base::Result<()> {
    *to = value;
    Ok(())
}

fn push(to: &mut Vec<String>, text: &str) -> base::Result<()> {
    to.push(text.to_owned());
    Ok(())
}

const MDNS: &str = "unable to find members by mDNS: gossipd does not; name some with -retry-join";
const SYSLOG: &str = "unable to log to syslog: gossipd does not; its lines are on standard output";
const METRICS: &str = "unable to send metrics: gossipd has none; 'serf info' shows its counters";

/// Checks a setting of Serf's section `mdns`, which has no effect here.
fn mdns(to: &mut Settings, text: &str) -> base::Result<()> {
    match text.split_once('=').unwrap_or((text, "")) {
        (key, "") if key.eq_ignore_ascii_case("interface") => Ok(()),
        (key, _) if key.eq_ignore_ascii_case("interface") => warn_without_effect(to, MDNS),
        (key, on) if ["disable_ipv4", "disable_ipv6"].iter().any(|known| key.eq_ignore_ascii_case(known)) => {
            without_mdns(to, on)
        }
        (key, _) => Err(format!("there is no key {key}").into()),
    }
}

fn without_mdns(to: &mut Settings, text: &str) -> base::Result<()> {
    if switch(text)? { warn_without_effect(to, MDNS) } else { Ok(()) }
}

fn without_syslog(to: &mut Settings, text: &str) -> base::Result<()> {
    if switch(text)? { warn_without_effect(to, SYSLOG) } else { Ok(()) }
}

/// Adds a warning about a setting without an effect, unless it is there already.
fn warn_without_effect(to: &mut Settings, what: &str) -> base::Result<()> {
    if !to.warnings.iter().any(|warning| warning == what) {
        to.warnings.push(what.to_owned());
    }
    Ok(())
}

fn tag(to: &mut Settings, text: &str) -> base::Result<()> {
    let (key, value) = text.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or("it is not KEY=VALUE")?;
    to.tags.insert(key.to_owned(), value.to_owned());
    Ok(())
}

fn role(to: &mut Settings, text: &str) -> base::Result<()> {
    to.tags.insert("role".to_owned(), text.to_owned());
    Ok(())
}

fn log_level(to: &mut Settings, text: &str) -> base::Result<()> {
    to.log_level = Level::parse(text).ok_or("it is none of trace, debug, info, warn, err")?;
    Ok(())
}

fn profile(to: &mut Settings, text: &str) -> base::Result<()> {
    to.profile = match text {
        "lan" => swim::LAN,
        "wan" => swim::WAN,
        "local" => swim::LOCAL,
        _ => return Err("it is neither lan, wan nor local".into()),
    };
    Ok(())
}

fn protocol(to: &mut Settings, text: &str) -> base::Result<()> {
    // Serf uses these numbers for the default.
    if matches!(text, "0" | "-1") {
        return Ok(());
    }
    let number = text.parse().ok().filter(|number| (2..=5).contains(number));
    to.serf.protocol = number.ok_or("it is not 2, 3, 4 or 5")?;
    Ok(())
}

/// Sets a duration. As in Serf, zero stands for the default, so that no action repeats in a busy loop.
fn set_duration(to: &mut Duration, text: &str) -> base::Result<()> {
    let duration = parse_duration(text)?;
    if !duration.is_zero() {
        *to = duration;
    }
    Ok(())
}

/// Sets a duration as `set_duration` does, but to one second at least.
fn set_interval(to: &mut Duration, text: &str) -> base::Result<()> {
    set_duration(to, text)?;
    *to = (*to).max(Duration::from_secs(1));
    Ok(())
}

/// Sets a size. As in Serf, zero stands for the default.
fn set_size(to: &mut usize, text: &str) -> base::Result<()> {
    let bytes = number(text)?;
    if bytes != 0 {
        *to = bytes;
    }
    Ok(())
}

fn number(text: &str) -> base::Result<usize> {
    text.parse().map_err(|_| "it is not a number".into())
}

fn switch(text: &str) -> base::Result<bool> {
    match text {
        "true" | "1" | "t" | "T" | "TRUE" | "True" => Ok(true),
        "false" | "0" | "f" | "F" | "FALSE" | "False" => Ok(false),
        _ => Err("it is neither true nor false".into()),
    }
}

/// Parses a duration in Go's format: `1m30s`, `500ms`, `1.5h`, `0`.
fn parse_duration(text: &str) -> base::Result<Duration> {
    let wrong = || base::Error::new("it is not a time such as 30s, 500ms or 1m30s");
    if text == "0" {
        return Ok(Duration::ZERO);
    }

    let mut rest = text;
    let mut all = Duration::ZERO;
    while !rest.is_empty() {
        let digits = rest.find(|letter: char| !letter.is_ascii_digit() && letter != '.').ok_or_else(wrong)?;
        let (count, after_count) = rest.split_at(digits);
        let letters = after_count.find(|letter: char| letter.is_ascii_digit()).unwrap_or(after_count.len());
        let (unit, next) = after_count.split_at(letters);

        let seconds = match unit {
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "us" | "µs" => 1e-6,
            "ns" => 1e-9,
            _ => return Err(wrong()),
        };

        let count: f64 = count.parse().map_err(|_| wrong())?;
        let part = Duration::try_from_secs_f64(count * seconds).map_err(|_| wrong())?;
        all = all.checked_add(part).ok_or_else(wrong)?;
        rest = next;
    }

    if text.is_empty() { Err(wrong()) } else { Ok(all) }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::parse_duration;

    #[test]
    fn durations_have_go_syntax() {
        for (text, millis) in [("2s", 2000), ("1m30s", 90_000), ("500ms", 500), ("1.5h", 5_400_000), ("0", 0)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["5000000000000000h5000000000000000h", "", "s", "5", "-5s", "5 s", "5x", "1e9s"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }
}
