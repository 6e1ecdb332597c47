//! Parsers of single values, shared by node.yaml, the environment and the command line.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{DecodeError, Engine, alphabet};
use zeroize::Zeroizing;

use crate::Invalid;
use base::text;
use k3s_policy::election::MAX_EXPECTED_SERVERS;

/// Advice for a missing or invalid cluster key.
pub const KEY_ADVICE: &str =
    "make one with 'head -c 32 /dev/urandom | base64' and give every node of the cluster the same";

/// Base64 decoder that accepts missing padding: it is often lost when a key is copied.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Decodes base64. Ignores white space: `base64` wraps its output after 76 characters.
pub fn bytes(text: &str) -> Result<Zeroizing<Vec<u8>>, DecodeError> {
    BASE64.decode(without_white_space(text).as_str()).map(Zeroizing::new)
}

/// Copies a secret without its white space.
pub(super) fn without_white_space(text: &str) -> Zeroizing<String> {
    // Allocated at full size: a buffer that grows would leave an unwiped copy of the secret in memory.
    let mut letters = Zeroizing::new(String::with_capacity(text.len()));
    letters.extend(text.chars().filter(|letter| !letter.is_ascii_whitespace()));
    letters
}

/// Splits a string at commas and white space.
pub fn parts(text: &str) -> Vec<String> {
    text.split([',', ' ', '\t', '\n']).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// Decodes a cluster key: at least 32 bytes.
pub fn cluster_key(text: &str) -> Result<Zeroizing<Vec<u8>>, Invalid> {
    let bytes = bytes(text).map_err(|_| Invalid::new("not base64", text::lookalike(text).unwrap_or(KEY_ADVICE)))?;
    if bytes.len() < 32 {
        return Err(Invalid::new(format!("{} bytes, and at least 32 are needed", bytes.len()), KEY_ADVICE));
    }
    Ok(bytes)
}

/// Decodes a gossip key: 16, 24 or 32 bytes.
pub fn gossip_key(text: &str) -> Result<Zeroizing<Vec<u8>>, Invalid> {
    let bytes = bytes(text).map_err(|_| "not base64")?;
    if matches!(bytes.len(), 16 | 24 | 32) {
        Ok(bytes)
    } else {
        Err(format!("{} bytes, not 16, 24 or 32", bytes.len()).into())
    }
}

/// Converts a number that must be in `range`.
pub(super) fn within<T: TryFrom<u64>>(number: u64, range: RangeInclusive<u64>) -> Result<T, Invalid> {
    match T::try_from(number) {
        Ok(converted) if range.contains(&number) => Ok(converted),
        _ => Err(format!("{number} is not between {} and {}", range.start(), range.end()).into()),
    }
}

pub(super) fn port(number: u64) -> Result<u16, Invalid> {
    within(number, 1..=65535).map_err(|_| format!("{number} is not a port (1 to 65535)").into())
}

/// Converts the number of initial k3s servers.
pub(super) fn expected_servers(count: u64) -> Result<u8, Invalid> {
    within(count, 1..=u64::from(MAX_EXPECTED_SERVERS))
}

/// Checks a node name: it must be valid for Serf, DNS and k3s.
pub fn name(text: &str) -> Result<String, Invalid> {
    let fits = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
    if !(1..=63).contains(&text.len()) || !text.chars().all(fits) {
        return Err(format!("{text:?} is not a node name: 1 to 63 letters, digits, '-' or '.'").into());
    }
    if text.split('.').any(|label| label.is_empty() || label.starts_with('-') || label.ends_with('-')) {
        let rule = "each part between dots begins and ends with a letter or digit";
        return Err(format!("{text:?} is not a node name: {rule}").into());
    }
    Ok(text.to_owned())
}

/// Checks that `text` is `host` or `host:port`.
pub fn target(text: &str) -> Result<String, Invalid> {
    let wrong = || Err(format!("{text:?} is neither host nor host:port").into());
    let (host, port) = match text.rsplit_once(':') {
        // An IPv6 address has a port only after its `]`.
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_' | ':' | '[' | ']');
    match port.map(str::parse::<u16>) {
        Some(Err(_) | Ok(0)) => wrong(),
        _ if host.is_empty() || !host.chars().all(fits) => wrong(),
        _ => Ok(text.to_owned()),
    }
}

pub(super) fn ip(text: &str) -> Result<IpAddr, Invalid> {
    text.parse().map_err(|_| format!("{text:?} is not an IP address").into())
}

/// Checks that an address can be announced: not unspecified, loopback or multicast.
pub(super) fn reachable(address: IpAddr) -> Result<IpAddr, Invalid> {
    if address.is_unspecified() || address.is_loopback() || address.is_multicast() {
        return Err(format!("{address} cannot be reached by other nodes").into());
    }
    Ok(address)
}

/// Parses an `address:port` that can be announced to other nodes.
pub(super) fn endpoint(text: &str) -> Result<SocketAddr, Invalid> {
    let endpoint: SocketAddr = text.parse().map_err(|_| format!("{text:?} is not an address:port"))?;
    if endpoint.port() == 0 || matches!(endpoint, SocketAddr::V6(v6) if v6.scope_id() != 0) {
        return Err(format!("{text} cannot be reached by other nodes").into());
    }
    reachable(endpoint.ip()).map(|_| endpoint)
}

/// Checks that `text` is a valid name of a network interface, other than `lo`.
pub(super) fn interface(text: &str) -> Result<String, Invalid> {
    let fits = |c: char| c.is_ascii_graphic() && c != '/' && c != ':';
    let is_reserved = matches!(text, "." | ".." | "lo");
    if (1..=15).contains(&text.len()) && text.chars().all(fits) && !is_reserved {
        Ok(text.to_owned())
    } else {
        Err(format!("{text:?} is not an interface name").into())
    }
}
