//! The command line of `node-agent guest`. clap shows the doc comments of the options as their help.

use std::net::{Ipv6Addr, SocketAddr};

use clap::{Args, ValueEnum, ValueHint};

use cli::lossy_text;
use cluster::membership::is_guest_name;
use mesh::WgKey;

#[derive(Debug, Args)]
pub(crate) struct GuestArgs {
    /// What to do.
    pub action: GuestAction,
    /// For add and remove: the name of the guest, such as laptop.
    #[arg(value_parser = name)]
    pub name: Option<String>,
    /// For add: the guest's own key, from `wg pubkey`; no private key is made.
    #[arg(long, value_name = "KEY")]
    pub public_key: Option<WgKey>,
    /// For add: the guest also reaches the Services of Kubernetes.
    #[arg(long)]
    pub services: bool,
    /// For add: the gateway; default: a node with a public address, else this one.
    #[arg(long, value_name = "NODE", value_parser = lossy_text())]
    pub via: Option<String>,
    /// For add: the gateway's address as the guest sees it. Without --via, this node becomes the gateway.
    #[arg(long, value_name = "HOST[:PORT]", value_hint = ValueHint::Hostname, value_parser = endpoint)]
    pub endpoint: Option<Endpoint>,
    /// For hosts: print lines for ~/.ssh/config instead.
    #[arg(long)]
    pub ssh: bool,
    /// For list and remove: as JSON.
    #[arg(long)]
    pub json: bool,
}

/// The first operand of `node-agent guest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum GuestAction {
    Add,
    List,
    Remove,
    Hosts,
}

/// The value of `--endpoint`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// A name or an address; an IPv6 address is in brackets.
    pub host: String,
    pub port: Option<u16>,
}

impl Endpoint {
    /// Whether this is `socket`, or its address without a port.
    pub fn names(&self, socket: SocketAddr) -> bool {
        self.host.trim_matches(['[', ']']).parse() == Ok(socket.ip())
            && self.port.is_none_or(|port| port == socket.port())
    }
}

impl GuestArgs {
    /// Rejects a name or an option that the action does not take, and a missing name.
    pub fn validate(&self) -> base::Result<()> {
        let action = format!("{:?}", self.action).to_lowercase();
        let is_add = self.action == GuestAction::Add;
        let options = [
            ("public-key", self.public_key.is_some() && !is_add),
            ("services", self.services && !is_add),
            ("via", self.via.is_some() && !is_add),
            ("endpoint", self.endpoint.is_some() && !is_add),
            ("ssh", self.ssh && self.action != GuestAction::Hosts),
            ("json", self.json && !matches!(self.action, GuestAction::List | GuestAction::Remove)),
        ];
        if let Some((option, _)) = options.iter().find(|(_, is_wrong)| *is_wrong) {
            return Err(format!("guest {action} has no option --{option}").into());
        }

        let takes_name = is_add || self.action == GuestAction::Remove;
        match &self.name {
            None if takes_name => Err(format!("guest {action} needs the name of the guest").into()),
            Some(_) if !takes_name => Err(format!("one argument too many after guest {action}").into()),
            _ => Ok(()),
        }
    }
}

fn name(text: &str) -> Result<String, &'static str> {
    let rule = "a name has up to 63 letters, digits, '-', '_' and '.', and begins with a letter or digit";
    if is_guest_name(text) { Ok(text.to_owned()) } else { Err(rule) }
}

/// Parses `HOST[:PORT]`.
pub(super) fn endpoint(text: &str) -> Result<Endpoint, String> {
    config::value::target(text).map_err(|invalid| invalid.to_string())?;
    let bare = text.strip_circumfix('[', ']').unwrap_or(text);
    if let Ok(address) = bare.parse::<Ipv6Addr>() {
        return Ok(Endpoint { host: format!("[{address}]"), port: None });
    }
    if let Ok(SocketAddr::V6(socket)) = text.parse::<SocketAddr>() {
        return Ok(Endpoint { host: format!("[{}]", socket.ip()), port: Some(socket.port()) });
    }

    if text.contains(['[', ']']) || text.matches(':').count() > 1 {
        return Err(format!("{text:?} is neither host nor host:port"));
    }
    match text.split_once(':') {
        Some((host, port)) => Ok(Endpoint { host: host.to_owned(), port: port.parse().ok() }),
        None => Ok(Endpoint { host: text.to_owned(), port: None }),
    }
}

#[cfg(test)]
mod tests {
    use super::endpoint;

    #[test]
    fn an_endpoint_names_a_socket_unless_it_has_another_port() {
        let names = |text, socket: &str| endpoint(text).unwrap().names(socket.parse().unwrap());

        assert!(names("203.0.113.7", "203.0.113.7:51820"));
        assert!(names("[2001:db8::1]:4000", "[2001:db8::1]:4000"));
        assert!(!names("203.0.113.7:4000", "203.0.113.7:51820"));
        assert!(!names("home.example", "203.0.113.7:51820"));
    }

    #[test]
    fn an_endpoint_is_a_host_with_or_without_a_port() {
        let parts = |text| endpoint(text).map(|one| (one.host, one.port)).ok();

        assert_eq!(parts("home.example"), Some(("home.example".to_owned(), None)));
        assert_eq!(parts("192.0.2.1:4000"), Some(("192.0.2.1".to_owned(), Some(4000))));
        assert_eq!(parts("2001:db8::1"), Some(("[2001:db8::1]".to_owned(), None)));
        assert_eq!(parts("[2001:db8::1]:4000"), Some(("[2001:db8::1]".to_owned(), Some(4000))));

        for wrong in ["", "a:0", "a:b:c", "[a]:1", "a\nPostUp = id", "a b"] {
            assert_eq!(parts(wrong), None, "{wrong:?}");
        }
    }
}
