//! The name servers and search domains of IPv6 router advertisements (RFC 8106). The kernel does not use these options,
//! and passes each one to user space in a netlink message.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::address::{is_domain, is_unicast};
use base::Time;

/// The ICMPv6 type of a router advertisement.
const ROUTER_ADVERTISEMENT: u8 = 134;
/// The option types Recursive DNS Server and DNS Search List.
const RDNSS: u8 = 25;
const DNSSL: u8 = 31;
/// The size of `struct nduseroptmsg`.
const HEADER_BYTES: usize = 16;
/// Any host on the LAN can send advertisements, so the number of entries is limited.
const MAX_ENTRIES_PER_LINK: usize = 16;

/// A value that a router advertises.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Value {
    /// A name server.
    Server(Ipv6Addr),
    /// A search domain.
    Domain(String),
}

/// One option of a router advertisement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsOption {
    /// The index of the interface on which it arrived.
    pub index: u32,
    /// How long the values may be used. 0 withdraws them, and the largest value, 136 years, stands for infinity.
    pub lifetime: Duration,
    /// Its valid values.
    pub values: Vec<Value>,
}

impl DnsOption {
    /// Parses the payload of `RTM_NEWNDUSEROPT`; `None` if it is another option, or malformed.
    pub fn parse(payload: &[u8]) -> Option<DnsOption> {
        let (header, rest) = payload.split_first_chunk::<HEADER_BYTES>()?;
        // `struct nduseroptmsg`: family, padding, the length of the options, the interface index, and the ICMPv6 type.
        let [_, _, l0, l1, i0, i1, i2, i3, ROUTER_ADVERTISEMENT, ..] = *header else { return None };
        let option = rest.get(..usize::from(u16::from_ne_bytes([l0, l1])))?;
        // The option: type, length, two reserved bytes, and the lifetime.
        let (&[kind, _, _, _, t0, t1, t2, t3], body) = option.split_first_chunk::<8>()?;

        let values = match kind {
            RDNSS => {
                let servers = body.as_chunks::<16>().0.iter().map(|bytes| Ipv6Addr::from(*bytes));
                servers.filter(|server| is_unicast(IpAddr::V6(*server).to_canonical())).map(Value::Server).collect()
            }
            DNSSL => domains(body),
            _ => return None,
        };

        let index = u32::from_ne_bytes([i0, i1, i2, i3]);
        let lifetime = Duration::from_secs(u32::from_be_bytes([t0, t1, t2, t3]).into());
        Some(DnsOption { index, lifetime, values })
    }
}

/// Parses domain names in the uncompressed encoding of DNS, which zeros follow as padding.
fn domains(mut bytes: &[u8]) -> Vec<Value> {
    let mut found = Vec::new();
    let mut labels = Vec::new();
    while let Some((&length, after_length)) = bytes.split_first()
        && let Some((label, rest)) = after_length.split_at_checked(usize::from(length))
    {
        // An empty label ends a name.
        if label.is_empty() {
            let name = std::mem::take(&mut labels).join(".");
            if is_domain(&name) {
                found.push(Value::Domain(name));
            }
        } else {
            labels.push(String::from_utf8_lossy(label));
        }
        bytes = rest;
    }
    found
}

/// The advertised values whose lifetime has not ended, in the order of their first arrival.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Advertised(Vec<Entry>);

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Entry {
    link: String,
    value: Value,
    #[serde(with = "base::time::seconds")]
    expires: Time,
}

impl Advertised {
    /// Adds, renews or withdraws the values of an option that has arrived on `link`.
    pub fn learn(&mut self, link: &str, option: DnsOption, now: Time) {
        let expires = now + option.lifetime;
        for value in option.values {
            let has_capacity = self.on(link).count() < MAX_ENTRIES_PER_LINK;
            match self.0.iter_mut().find(|entry| entry.link == link && entry.value == value) {
                Some(entry) => entry.expires = expires,
                None if has_capacity => self.0.push(Entry { link: link.to_owned(), value, expires }),
                None => {}
            }
        }
        self.expire(now);
    }

    /// Removes the values whose lifetime has ended.
    pub fn expire(&mut self, now: Time) {
        self.0.retain(|entry| entry.expires > now);
    }

    /// When the next lifetime ends.
    pub fn next_expiry(&self) -> Option<Time> {
        self.0.iter().map(|entry| entry.expires).min()
    }

    /// The values of one interface.
    pub(super) fn on(&self, link: &str) -> impl Iterator<Item = &Value> {
        self.0.iter().filter(move |entry| entry.link == link).map(|entry| &entry.value)
    }

    pub(super) fn retain_links(&mut self, is_used: impl Fn(&str) -> bool) {
        self.0.retain(|entry| is_used(&entry.link));
    }
}
