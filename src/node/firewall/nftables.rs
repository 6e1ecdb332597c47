//! Replaces, deletes and reads our tables over nfnetlink. No other table is touched.

use std::io::{self, ErrorKind};

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer,
    NetlinkMessage,
};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, Hook, HookNumber, NfTablesMessage, RuleAttribute, RuleMessage, TableAttribute,
    TableMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily as Family};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_NETFILTER;
use nix::sys::socket::{setsockopt, sockopt};

use super::expression::{self, chain_name};
use base::logging::reason;
use mesh::firewall::rule::{Chain, ChainName};

/// The name of our table, in the families `inet` and `arp`.
pub const TABLE: &str = "clusteros";

/// Size of the receive buffer. The kernel sends no larger datagram to a reader with such a buffer.
pub const DATAGRAM_BYTES: usize = 32 * 1024;
/// The header of nfnetlink and that of an attribute have four bytes each.
const FIRST_VALUE_OFFSET: usize = 8;

/// A socket for requests. The kernel handles a request within `send`, so no call waits for an answer.
pub struct Nftables {
    socket: Socket,
    /// The name of the table that the requests are about.
    table: &'static str,
    /// The netlink port of the socket. The events that its requests cause have it as their sender.
    pub port: u32,
}

/// A netlink message.
pub struct Message<'a> {
    kind: u16,
    /// The port of the socket whose request caused it.
    pub sender: u32,
    payload: &'a [u8],
}

impl Message<'_> {
    /// Whether it is about this table. The first attribute of a table, a chain, a rule or a set names the table. The
    /// rest is not parsed: kube-proxy's rules cause thousands of events.
    pub fn is_about(&self, table: &str) -> bool {
        let name = self.payload.get(FIRST_VALUE_OFFSET..).unwrap_or_default();
        name.strip_prefix(table.as_bytes()).is_some_and(|rest| rest.first() == Some(&0))
    }

    /// The outcome of a request, if this message ends one.
    fn outcome(&self) -> Option<io::Result<()>> {
        let code = self.payload.first_chunk().filter(|_| matches!(self.kind, NLMSG_ERROR | NLMSG_DONE))?;
        Some(match i32::from_ne_bytes(*code) {
            0 => Ok(()),
            code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
        })
    }
}

/// The messages in a datagram.
pub fn messages(mut datagram: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let buffer = NetlinkBuffer::new_checked(datagram).ok()?;
        datagram = datagram.get((buffer.length() as usize).next_multiple_of(4)..).unwrap_or_default();
        Some(Message { kind: buffer.message_type(), sender: buffer.port_number(), payload: buffer.payload() })
    })
}

impl Nftables {
    /// Opens the socket. EPROTONOSUPPORT if the kernel has no nfnetlink.
    pub fn open() -> io::Result<Nftables> {
        Nftables::open_for(TABLE)
    }

    /// The same for another table of ours.
    pub fn open_for(table: &'static str) -> io::Result<Nftables> {
        let mut socket = Socket::new(NETLINK_NETFILTER)?;
        let port = socket.bind_auto()?.port_number();
        socket.set_non_blocking(true)?;
        // Without this option an error contains the whole request.
        socket.set_cap_ack(true)?;
        Ok(Nftables { socket, table, port })
    }

    /// Replaces our table of this family in one transaction. After an error the old table is still in force.
    pub fn replace(&self, family: Family, chains: &[Chain]) -> io::Result<()> {
        let mut requests = deletion(self.table);
        requests.push(NfTablesMessage::NewTable(table(self.table)));
        for chain in chains {
            requests.push(new_chain(self.table, chain.name));
            requests.extend(chain.rules.iter().map(|rule| {
                let expressions = expression::of(rule).into_iter().map(Into::into).collect();
                let attributes = vec![
                    RuleAttribute::Table(self.table.to_owned()),
                    RuleAttribute::Chain(chain_name(chain.name).to_owned()),
                    RuleAttribute::Expressions(expressions),
                ];
                NfTablesMessage::NewRule(RuleMessage { attributes })
            }));
        }
        self.commit(family, requests)
    }

    /// Deletes our table of this family. It is not an error if there is none.
    pub fn delete(&self, family: Family) -> io::Result<()> {
        if self.has_table(family)? { self.commit(family, deletion(self.table)) } else { Ok(()) }
    }

    /// Fails if the kernel has no nftables, or if this process may not use it.
    pub fn probe(&self) -> io::Result<()> {
        self.has_table(Family::Inet).map(drop)
    }

    fn has_table(&self, family: Family) -> io::Result<bool> {
        let request = NfTablesMessage::GetTable(TableMessage { attributes: Vec::new() });
        Ok(self.count(family, request)? > 0)
    }

    /// The number of rules in our table of this family.
    pub fn rule_count(&self, family: Family) -> io::Result<usize> {
        let attributes = vec![RuleAttribute::Table(self.table.to_owned())];
        self.count(family, NfTablesMessage::GetRule(RuleMessage { attributes }))
    }

    /// The number of objects in a dump that belong to our table.
    fn count(&self, family: Family, request: NfTablesMessage) -> io::Result<usize> {
        self.exchange(&encoded(NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), request), NLM_F_DUMP))
    }

    /// Sends the requests as one batch, which the kernel applies whole or not at all.
    fn commit(&self, family: Family, requests: Vec<NfTablesMessage>) -> io::Result<()> {
        let subsystem = NetfilterHeader::new(Family::Unspec, 0, libc::NFNL_SUBSYS_NFTABLES as u16);
        let mut batch = encoded(NetfilterMessage::new(subsystem.clone(), ControlMessage::BatchBegin), 0);
        let count = requests.len();
        for (index, request) in requests.into_iter().enumerate() {
            let creates = !matches!(request, NfTablesMessage::DeleteTable(_));
            let flags = if creates { NLM_F_CREATE | NLM_F_APPEND } else { 0 };
            // The kernel reports errors even without NLM_F_ACK. An ack for each request could overflow the receive
            // buffer.
            let flags = if index + 1 == count { flags | NLM_F_ACK } else { flags };
            batch.extend(encoded(NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), request), flags));
        }
        batch.extend(encoded(NetfilterMessage::new(subsystem, ControlMessage::BatchEnd), 0));
        // A batch is one datagram. In a user namespace the buffer cannot be forced above `wmem_max`.
        setsockopt(&self.socket, sockopt::SndBufForce, &batch.len())
            .or_else(|_| setsockopt(&self.socket, sockopt::SndBuf, &batch.len()))?;
        self.exchange(&batch).map(drop)
    }

    /// Sends a datagram and reads all answers. Returns the first error, or the number of answers about our table.
    fn exchange(&self, request: &[u8]) -> io::Result<usize> {
        self.socket.send(request, 0)?;
        let (mut outcome, mut count) = (None, 0);
        let mut datagram = Vec::with_capacity(DATAGRAM_BYTES);
        loop {
            datagram.clear();
            match self.socket.recv(&mut datagram, 0) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The errors of a long batch overflow the receive buffer, but the first one is still queued.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => continue,
                Err(error) => return Err(error),
            }
            for message in messages(&datagram) {
                match message.outcome() {
                    Some(next) if !matches!(outcome, Some(Err(_))) => outcome = Some(next),
                    Some(_) => {}
                    None => count += usize::from(message.is_about(self.table)),
                }
            }
        }
        outcome.unwrap_or_else(|| Err(io::Error::other("the kernel does not answer"))).map(|()| count)
    }
}

fn table(name: &str) -> TableMessage {
    TableMessage { attributes: vec![TableAttribute::Name(name.to_owned())] }
}

/// The requests that delete the table. They create it first, because the deletion of a missing table fails the batch.
fn deletion(name: &str) -> Vec<NfTablesMessage> {
    vec![NfTablesMessage::NewTable(table(name)), NfTablesMessage::DeleteTable(table(name))]
}

fn new_chain(table: &str, name: ChainName) -> NfTablesMessage {
    let hook = match name {
        ChainName::Prerouting => Some((libc::NF_INET_PRE_ROUTING, libc::NF_IP_PRI_RAW)),
        ChainName::Input => Some((libc::NF_INET_LOCAL_IN, libc::NF_IP_PRI_FILTER)),
        ChainName::Forward => Some((libc::NF_INET_FORWARD, libc::NF_IP_PRI_FILTER)),
        ChainName::Arp => Some((libc::NF_ARP_IN, libc::NF_IP_PRI_FILTER)),
        ChainName::Postrouting => Some((libc::NF_INET_POST_ROUTING, libc::NF_IP_PRI_NAT_SRC)),
        ChainName::Published | ChainName::Guest => None,
    };
    let mut attributes =
        vec![ChainAttribute::Table(table.to_owned()), ChainAttribute::Name(chain_name(name).to_owned())];
    if let Some((hook, priority)) = hook {
        let hook = Hook::Number(HookNumber::Other(hook.cast_unsigned()));
        attributes.push(ChainAttribute::Hook(vec![hook, Hook::Priority(priority.cast_unsigned())]));
        attributes.push(ChainAttribute::Type(if name == ChainName::Postrouting { "nat" } else { "filter" }.to_owned()));
    }
    NfTablesMessage::NewChain(ChainMessage { attributes })
}

fn encoded(request: NetfilterMessage, flags: u16) -> Vec<u8> {
    let mut message = NetlinkMessage::from(request);
    message.header.flags = NLM_F_REQUEST | flags;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}

pub(crate) fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOMEM | libc::ENOBUFS | libc::EAGAIN | libc::EMFILE | libc::ENFILE))
}

/// Explains an error of the kernel. `feature` is what the kernel lacks if it does not know the request.
pub(crate) fn cause(error: &io::Error, feature: &str) -> String {
    match error.raw_os_error() {
        Some(libc::EPROTONOSUPPORT | libc::EAFNOSUPPORT | libc::EOPNOTSUPP | libc::ENOENT | libc::EINVAL) => {
            format!("this kernel lacks {feature}; load the module on the host, then restart node-agent")
        }
        _ => format!("nftables refuses the table {}: {}", TABLE, reason(error)),
    }
}
