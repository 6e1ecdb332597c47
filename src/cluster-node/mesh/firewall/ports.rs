//! An entry of `firewall.allow`: a port or a range of ports, of one protocol or of TCP and UDP.

use std::fmt::{self, Display, Formatter};
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A transport protocol that has ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Tcp,
    Udp,
    /// SCTP, which a service of Kubernetes may use.
    Sctp,
}

impl Protocol {
    pub const ALL: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];

    /// Its name in `/etc/protocols`.
    pub const fn word(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }
}

/// A range of ports. As text it is `22`, `53/udp` or `30000-32767`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(into = "String", try_from = "String")]
pub struct Ports {
    pub range: RangeInclusive<u16>,
    /// The protocol; `None` for TCP and UDP.
    pub protocol: Option<Protocol>,
}

/// The services that may be named instead of their port.
const SERVICES: [(&str, Ports); 3] = [
    ("ssh", Ports::SSH),
    ("http", Ports::one(80, Some(Protocol::Tcp))),
    // HTTP/3 uses UDP.
    ("https", Ports::one(443, None)),
];

impl Ports {
    pub const SSH: Ports = Ports::one(22, Some(Protocol::Tcp));

    pub const fn one(port: u16, protocol: Option<Protocol>) -> Ports {
        Ports { range: port..=port, protocol }
    }

    pub fn protocols(&self) -> Vec<Protocol> {
        match self.protocol {
            Some(protocol) => vec![protocol],
            None => vec![Protocol::Tcp, Protocol::Udp],
        }
    }

    pub fn includes(&self, port: u16, protocol: Protocol) -> bool {
        self.range.contains(&port) && self.protocols().contains(&protocol)
    }
}

/// The part of the status line that names the ports which `allow` leaves open.
pub fn open_ports(allow: &[Ports]) -> String {
    let listed: String = allow.iter().map(|ports| format!("{ports}, ")).collect();
    format!("open ports: {listed}gossip, WireGuard")
}

/// The clause that follows [`open_ports`] if the owner trusts interfaces.
pub fn unfiltered(trusted: &[String]) -> String {
    if trusted.is_empty() { String::new() } else { format!("; not filtered on {}", trusted.join(", ")) }
}

/// Why a text is not a range of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotPorts {
    /// It has none of the known forms.
    Form,
    /// A number is 0 or above 65535.
    Number,
    /// The word behind the slash is no protocol.
    Protocol,
    /// The first port is above the last.
    Order,
    /// It has a colon, which is a range to iptables and a mapping to Docker.
    Colon,
}

impl Display for NotPorts {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NotPorts::Form => "is not a port; write 22, 53/udp or 30000-32767",
            NotPorts::Number => "is not a port; write numbers from 1 to 65535",
            NotPorts::Protocol => "has an unknown protocol; write /tcp, /udp or /sctp, or none for TCP and UDP",
            NotPorts::Order => "is an empty range; write the lower port first",
            NotPorts::Colon => "has a colon; write only the port of this host, or a range such as 30000-32767",
        })
    }
}

impl std::error::Error for NotPorts {}

impl FromStr for Ports {
    type Err = NotPorts;

    fn from_str(text: &str) -> Result<Ports, NotPorts> {
        let text = text.to_ascii_lowercase();
        if let Some((_, ports)) = SERVICES.into_iter().find(|(name, _)| *name == text) {
            return Ok(ports);
        }
        if text.contains(':') {
            return Err(NotPorts::Colon);
        }

        let protocol_named = |word: &str| Protocol::ALL.into_iter().find(|protocol| protocol.word() == word);
        // Both `udp/53` and `53/udp` are accepted. An unknown protocol is reported last, after errors in the numbers.
        let (numbers, word) = match text.split_once('/') {
            None => (text.as_str(), None),
            Some((word, numbers)) if protocol_named(word).is_some() => (numbers, Some(word)),
            Some((numbers, word)) => (numbers, Some(word)),
        };

        let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let range = port(first)?..=port(last)?;
        if range.is_empty() {
            return Err(NotPorts::Order);
        }

        let protocol = match word {
            Some(word) => Some(protocol_named(word).ok_or(NotPorts::Protocol)?),
            None => None,
        };
        Ok(Ports { range, protocol })
    }
}

fn port(text: &str) -> Result<u16, NotPorts> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(NotPorts::Form);
    }
    match text.parse::<u16>() {
        Ok(0) | Err(_) => Err(NotPorts::Number),
        Ok(port) => Ok(port),
    }
}

impl Display for Ports {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let first = self.range.start();
        let last = self.range.end();
        if first == last {
            write!(f, "{first}")?;
        } else {
            write!(f, "{first}-{last}")?;
        }
        if let Some(protocol) = self.protocol {
            write!(f, "/{}", protocol.word())?;
        }
        Ok(())
    }
}

impl From<Ports> for String {
    fn from(ports: Ports) -> String {
        ports.to_string()
    }
}

impl TryFrom<String> for Ports {
    type Error = NotPorts;

    fn try_from(text: String) -> Result<Ports, NotPorts> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::{NotPorts, Ports};

    #[test]
    fn every_usual_form_is_parsed() {
        for (text, shown) in [
            ("22", "22"),
            ("53/udp", "53/udp"),
            ("TCP/80", "80/tcp"),
            ("1-65535/sctp", "1-65535/sctp"),
            ("80-80", "80"),
            ("SSH", "22/tcp"),
            ("https", "443"),
        ] {
            assert_eq!(text.parse::<Ports>().map(String::from).as_deref(), Ok(shown), "{text}");
        }
    }

    #[test]
    fn a_mistake_has_its_cause() {
        for (text, cause) in [
            ("", NotPorts::Form),
            ("-22", NotPorts::Form),
            ("+22", NotPorts::Form),
            ("1-2-3", NotPorts::Form),
            ("10.0.0.0/8", NotPorts::Form),
            ("0", NotPorts::Number),
            ("1-65536", NotPorts::Number),
            ("22/tpc", NotPorts::Protocol),
            ("90-80", NotPorts::Order),
            ("80:8080", NotPorts::Colon),
        ] {
            assert_eq!(text.parse::<Ports>(), Err(cause), "{text}");
        }
    }
}
