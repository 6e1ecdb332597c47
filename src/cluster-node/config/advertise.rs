//! `discovery.advertise`: the address at which other nodes reach this one, or a DNS name for it.

use std::net::IpAddr;

use serde::{Serialize, Serializer};

use crate::{Invalid, value};

/// The longest DNS name, and the longest label of one (RFC 1035).
const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Advertise {
    /// A fixed address.
    Address(IpAddr),
    /// A DNS name, whose address may change.
    Name {
        name: String,
        /// The last address that it resolved to. The parser leaves it `None`.
        address: Option<IpAddr>,
    },
}

impl Advertise {
    /// Parses an address that other nodes can reach, or a DNS name.
    pub(super) fn parse(text: &str) -> Result<Advertise, Invalid> {
        if let Ok(address) = text.parse() {
            return value::reachable(address).map(Advertise::Address);
        }

        let name = text.trim_suffix('.');
        let last_label = name.rsplit('.').next().unwrap_or_default();

        // A name whose last label is a number is a mistyped address. The resolver would read `10.1` as 10.0.0.1.
        let ends_in_number = last_label.bytes().all(|byte| byte.is_ascii_digit());
        if name.len() > MAX_NAME_BYTES || !name.split('.').all(is_label) || ends_in_number {
            return Err(format!("{text:?} is neither an IP address nor a DNS name").into());
        }
        if last_label.eq_ignore_ascii_case("localhost") {
            return Err(format!("{text} cannot be reached by other nodes").into());
        }

        Ok(Advertise::Name { name: text.to_owned(), address: None })
    }
}

fn is_label(label: &str) -> bool {
    (1..=MAX_LABEL_BYTES).contains(&label.len())
        && label.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_'))
        && !label.starts_with('-')
}

impl Serialize for Advertise {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Advertise::Address(address) => address.serialize(to),
            Advertise::Name { name, .. } => to.serialize_str(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Advertise;

    #[test]
    fn a_mistyped_address_is_not_a_name() {
        for name in ["home.example.org", "home.example.org.", "node1", "1a.example", "stack_node-1"] {
            assert_eq!(Advertise::parse(name), Ok(Advertise::Name { name: name.to_owned(), address: None }));
        }
        let parsed = Advertise::parse("2001:db8::1");
        assert!(matches!(parsed, Ok(Advertise::Address(_))), "{parsed:?}");

        let long = "a".repeat(64);
        for wrong in
            ["10.0.0.300", "10.1", "10.0.0.1:7946", "a.example:1", "[::2]", "a..b", "a b", "", "localhost", &long]
        {
            assert!(Advertise::parse(wrong).is_err(), "{wrong}");
        }
    }
}
