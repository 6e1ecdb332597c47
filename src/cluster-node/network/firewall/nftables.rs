//! Replaces, deletes and reads our tables over nfnetlink. No other table is touched.

use std::io::{self, ErrorKind};

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer,
    NetlinkMessage, NlasIterator,
};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, Hook, HookNumber, NfTablesMessage, RuleAttribute, RuleMessage, TableAttribute,
    TableFlags, TableMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily as Family};
use netlink_sys::Socket;
use nix::sys::socket::{setsockopt, sockopt};

use super::expression::{self, chain_name};
use base::logging::reason;
use mesh::firewall::rule::{Chain, ChainName};

/// The name of our table, in the families `inet` and `arp`.
pub const TABLE: &str = "clusteros";

/// Size of the receive buffer. The kernel sends no larger datagram to a reader with such a buffer.
pub const DATAGRAM_BYTES: usize = 32 * 1024;
/// The offset of the first attribute's value in a message. The header of nfnetlink and that of an attribute have four
/// bytes each.
const FIRST_VALUE_OFFSET: usize = 8;
const NFNETLINK_HEADER_BYTES: usize = 4;
/// The distance of the counting chains from the filters. iptables filters at the priority 0, and firewalld at 10.
const COUNTER_PRIORITY: i32 = 1000;

const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_RULE_EXPRESSIONS: u16 = 4;
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
const NFTA_COUNTER_PACKETS: u16 = 2;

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

    /// Whether it has this text, such as the label of an address.
    pub fn mentions(&self, text: &str) -> bool {
        self.payload.windows(text.len()).any(|bytes| bytes == text.as_bytes())
    }

    /// The value of a nested attribute. `path` has the kind of the attribute at each level. If a level has several
    /// attributes of that kind, the last one is used.
    fn attribute(&self, path: &[u16]) -> Option<Vec<u8>> {
        let mut value = self.payload.get(NFNETLINK_HEADER_BYTES..)?.to_vec();
        for kind in path {
            let attributes = NlasIterator::new(value.as_slice()).map_while(Result::ok);
            value = attributes.filter(|attribute| attribute.kind() == *kind).last()?.value().to_vec();
        }
        Some(value)
    }

    /// The packets of a rule whose last expression is a counter.
    fn packets(&self) -> Option<u64> {
        let value = self.attribute(&[NFTA_RULE_EXPRESSIONS, NFTA_LIST_ELEM, NFTA_EXPR_DATA, NFTA_COUNTER_PACKETS])?;
        Some(u64::from_be_bytes(value.try_into().ok()?))
    }

    fn chain(&self) -> Option<String> {
        let value = self.attribute(&[NFTA_CHAIN_NAME])?;
        let name = value.strip_suffix(&[0])?;
        Some(String::from_utf8_lossy(name).into_owned())
    }

    /// The outcome of a request, if this message ends one.
    fn outcome(&self) -> Option<io::Result<()>> {
        if !matches!(self.kind, NLMSG_ERROR | NLMSG_DONE) {
            return None;
        }

        let code = self.payload.first_chunk()?;
        Some(match i32::from_ne_bytes(*code) {
            0 => Ok(()),
            code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
        })
    }
}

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

    /// Like [`Nftables::open`], for another table of ours.
    pub fn open_for(table: &'static str) -> io::Result<Nftables> {
        let socket = Socket::new(libc::NETLINK_NETFILTER)?;
        let port = socket.bind_auto()?.port_number();
        socket.set_nonblocking(true)?;
        // Without this option an error contains the whole request.
        socket.set_cap_ack(true)?;
        Ok(Nftables { socket, table, port })
    }

    /// Replaces the chains and rules of our table of this family in one transaction. After an error the old ones are
    /// still loaded.
    ///
    /// A chain that exists is kept, and only its rules are replaced. If the chain were recreated, the kernel would hook
    /// the new chain in front of the old one before the commit, still empty. Each chain looks up the current generation
    /// of the rules by itself. So a packet could pass the new chain before the commit and the old chain after it, and
    /// meet no rule in either.
    pub fn replace(&self, family: Family, chains: &[Chain]) -> io::Result<()> {
        self.replace_named(self.table, family, chains)
    }

    /// Like [`Nftables::replace`], for our table `name`. The events of that table then have this socket as their
    /// sender, too.
    pub fn replace_named(&self, name: &str, family: Family, chains: &[Chain]) -> io::Result<()> {
        let flush = RuleMessage { attributes: vec![RuleAttribute::Table(name.to_owned())] };
        let mut requests = vec![active_table(name), NfTablesMessage::DeleteRule(flush)];
        for old in self.chain_names(name, family)? {
            if chains.iter().all(|chain| chain_name(chain.name) != old) {
                // Another process may have deleted the chain since the dump, and deleting a missing chain fails the
                // batch. So the chain is created first.
                requests.extend([
                    NfTablesMessage::NewChain(chain(name, &old)),
                    NfTablesMessage::DeleteChain(chain(name, &old)),
                ]);
            }
        }

        match self.commit(family, [requests, contents(name, chains)].concat()) {
            // Another program may have changed what cannot be changed back, such as the hook of a chain. Then the whole
            // table is recreated.
            Err(error) if !is_transient(&error) => self.commit(family, recreation(name, chains)),
            outcome => outcome,
        }
    }

    /// Deletes and creates our table in one transaction, so that its chains have this order. A packet may miss both the
    /// old and the new rules.
    pub fn recreate(&self, family: Family, chains: &[Chain]) -> io::Result<()> {
        self.commit(family, recreation(self.table, chains))
    }

    fn chain_names(&self, table: &str, family: Family) -> io::Result<Vec<String>> {
        let request = NfTablesMessage::GetChain(ChainMessage { attributes: Vec::new() });
        let mut names = Vec::new();
        self.dump(table, family, request, |message| names.extend(message.chain()))?;
        Ok(names)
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
        let mut count = 0;
        self.dump(self.table, family, request, |_| count += 1)?;
        Ok(count)
    }

    /// The packets of each counting rule in our table, in the order in which the rules were loaded.
    pub fn packets(&self, family: Family) -> io::Result<Vec<u64>> {
        let attributes = vec![RuleAttribute::Table(self.table.to_owned())];
        let mut packets = Vec::new();
        let request = NfTablesMessage::GetRule(RuleMessage { attributes });
        self.dump(self.table, family, request, |rule| packets.extend(rule.packets()))?;
        Ok(packets)
    }

    /// Passes the objects of a dump that belong to `table` to `each`.
    fn dump(
        &self,
        table: &str,
        family: Family,
        request: NfTablesMessage,
        mut each: impl FnMut(&Message),
    ) -> io::Result<()> {
        let request = encoded(NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), request), NLM_F_DUMP);
        self.exchange(&request, |message| {
            if message.is_about(table) {
                each(message);
            }
        })
    }

    /// Sends the requests as one batch, which the kernel applies whole or not at all.
    fn commit(&self, family: Family, requests: Vec<NfTablesMessage>) -> io::Result<()> {
        let subsystem = NetfilterHeader::new(Family::Unspec, 0, libc::NFNL_SUBSYS_NFTABLES as u16);
        let mut batch = encoded(NetfilterMessage::new(subsystem.clone(), ControlMessage::BatchBegin), 0);

        let count = requests.len();
        for (index, request) in requests.into_iter().enumerate() {
            let creates = matches!(
                request,
                NfTablesMessage::NewTable(_) | NfTablesMessage::NewChain(_) | NfTablesMessage::NewRule(_)
            );
            let mut flags = if creates { NLM_F_CREATE | NLM_F_APPEND } else { 0 };
            // Only the last request asks for an ack, because one for each could overflow the receive buffer. The kernel
            // reports errors even without NLM_F_ACK.
            if index + 1 == count {
                flags |= NLM_F_ACK;
            }
            batch.extend(encoded(NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), request), flags));
        }
        batch.extend(encoded(NetfilterMessage::new(subsystem, ControlMessage::BatchEnd), 0));

        // A batch is one datagram. In a user namespace the buffer cannot be forced above `wmem_max`.
        setsockopt(&self.socket, sockopt::SndBufForce, &batch.len())
            .or_else(|_| setsockopt(&self.socket, sockopt::SndBuf, &batch.len()))?;
        self.exchange(&batch, |_| {})
    }

    /// Sends a datagram, and passes the answers to `each`. Returns the first error.
    fn exchange(&self, request: &[u8], mut each: impl FnMut(&Message)) -> io::Result<()> {
        self.socket.send(request, 0)?;

        let mut outcome = None;
        let mut buffer = vec![0; DATAGRAM_BYTES];
        loop {
            let datagram = match self.socket.recv(&mut buffer, 0) {
                Ok(length) => &buffer[..length],
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The errors of a long batch overflow the receive buffer, but the first one is still queued.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => continue,
                Err(error) => return Err(error),
            };

            for message in messages(datagram) {
                match message.outcome() {
                    None => each(&message),
                    // The first error stays.
                    Some(_) if matches!(outcome, Some(Err(_))) => {}
                    Some(next) => outcome = Some(next),
                }
            }
        }
        outcome.unwrap_or_else(|| Err(io::Error::other("the kernel does not answer")))
    }
}

fn table(name: &str) -> TableMessage {
    TableMessage { attributes: vec![TableAttribute::Name(name.to_owned())] }
}

/// The request that creates the table, or wakes it if it is dormant.
fn active_table(name: &str) -> NfTablesMessage {
    let mut table = table(name);
    table.attributes.push(TableAttribute::Flags(TableFlags::empty()));
    NfTablesMessage::NewTable(table)
}

/// The requests that delete the table. They create it first, because the deletion of a missing table fails the batch.
fn deletion(name: &str) -> Vec<NfTablesMessage> {
    vec![NfTablesMessage::NewTable(table(name)), NfTablesMessage::DeleteTable(table(name))]
}

fn recreation(name: &str, chains: &[Chain]) -> Vec<NfTablesMessage> {
    [deletion(name), vec![active_table(name)], contents(name, chains)].concat()
}

/// The requests that create the missing chains, and append the rules.
fn contents(table: &str, chains: &[Chain]) -> Vec<NfTablesMessage> {
    let mut requests = Vec::new();
    for chain in chains {
        requests.push(new_chain(table, chain.name));
        for rule in &chain.rules {
            let expressions = expression::of(rule).into_iter().map(Into::into).collect();
            let attributes = vec![
                RuleAttribute::Table(table.to_owned()),
                RuleAttribute::Chain(chain_name(chain.name).to_owned()),
                RuleAttribute::Expressions(expressions),
            ];
            requests.push(NfTablesMessage::NewRule(RuleMessage { attributes }));
        }
    }
    requests
}

fn chain(table: &str, name: &str) -> ChainMessage {
    ChainMessage { attributes: vec![ChainAttribute::Table(table.to_owned()), ChainAttribute::Name(name.to_owned())] }
}

fn new_chain(table: &str, name: ChainName) -> NfTablesMessage {
    let hook = match name {
        ChainName::Prerouting => Some((libc::NF_INET_PRE_ROUTING, libc::NF_IP_PRI_RAW)),
        ChainName::PreroutingNat => Some((libc::NF_INET_PRE_ROUTING, libc::NF_IP_PRI_MANGLE)),
        ChainName::Input => Some((libc::NF_INET_LOCAL_IN, libc::NF_IP_PRI_FILTER)),
        ChainName::Forward => Some((libc::NF_INET_FORWARD, libc::NF_IP_PRI_FILTER)),
        ChainName::Arp => Some((libc::NF_ARP_IN, libc::NF_IP_PRI_FILTER)),
        ChainName::Postrouting => Some((libc::NF_INET_POST_ROUTING, libc::NF_IP_PRI_NAT_SRC)),
        ChainName::Output => Some((libc::NF_INET_LOCAL_OUT, libc::NF_IP_PRI_RAW)),
        ChainName::OutputNat => Some((libc::NF_INET_LOCAL_OUT, libc::NF_IP_PRI_MANGLE)),
        ChainName::BeforeInput => Some((libc::NF_INET_LOCAL_IN, -COUNTER_PRIORITY)),
        ChainName::AfterInput => Some((libc::NF_INET_LOCAL_IN, COUNTER_PRIORITY)),
        ChainName::BeforeForward => Some((libc::NF_INET_FORWARD, -COUNTER_PRIORITY)),
        ChainName::AfterForward => Some((libc::NF_INET_FORWARD, COUNTER_PRIORITY)),
        ChainName::Published | ChainName::Guest => None,
    };

    let mut attributes = chain(table, chain_name(name)).attributes;
    if let Some((hook, priority)) = hook {
        let hook = Hook::Number(HookNumber::Other(hook.cast_unsigned()));
        attributes.push(ChainAttribute::Hook(vec![hook, Hook::Priority(priority.cast_unsigned())]));
        let is_nat = matches!(name, ChainName::PreroutingNat | ChainName::Postrouting | ChainName::OutputNat);
        attributes.push(ChainAttribute::Type(if is_nat { "nat" } else { "filter" }.to_owned()));
        attributes.push(ChainAttribute::Policy(libc::NF_ACCEPT.cast_unsigned()));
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
            format!("this kernel lacks {feature}; load the module on the host, then run 'initctl restart node-agent'")
        }
        _ => format!("nftables refuses the table {}: {}", TABLE, reason(error)),
    }
}
