//! A small internet in network namespaces: one switch with public addresses, and routers with NAT made of nftables.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::namespaces::{Node, no_wireguard};
use crate::running_node::RunningNode;
use kit::network::Namespace;

/// The address of the first server, which all other nodes join.
pub const SERVER: &str = "203.0.113.10";

/// Why this host cannot run the routers; `None` if it can.
pub fn no_nat() -> Option<String> {
    if let Some(reason) = no_wireguard() {
        return Some(reason);
    }

    let rules = "table ip nat { chain post { type nat hook postrouting priority 100; masquerade; }; }";
    let loaded = Namespace::new().enter(|| Command::new("nft").arg(rules).status());
    if loaded.is_ok_and(|status| status.success()) {
        None
    } else {
        Some("no nft, or the kernel has no NAT in nftables".to_owned())
    }
}

/// How a router translates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nat {
    /// It keeps the source port if that is free.
    KeepsPorts,
    /// It picks a random port for each destination.
    RandomPorts,
    /// As in a cloud, every packet to the router's address goes to the host 192.168.1.10.
    OneToOne,
}

/// The switch of the network 203.0.113.0/24.
pub struct Internet(Namespace);

/// A router with the network 192.168.1.0/24 behind it. It forgets an idle mapping after 30 s.
pub struct Home(Namespace);

impl Internet {
    pub fn new() -> Internet {
        Internet(Namespace::with_switch())
    }

    /// Gives `host` the public address that ends in `number`.
    pub fn plug(&self, host: &Namespace, number: u8) {
        plug(&self.0, host, &format!("203.0.113.{number}/24"));
    }

    /// Starts a node with the public address that ends in `number`. It joins the node at [`SERVER`], unless it is that
    /// node.
    #[track_caller]
    pub fn server(&self, mut node: Node, number: u8) -> RunningNode {
        self.plug(&node.namespace, number);
        // As on a real server, packets for private addresses leave by the default route, and get no answer.
        node.namespace.run("ip route add default dev wire");
        node.join = if format!("203.0.113.{number}") == SERVER { "" } else { SERVER };
        RunningNode::start(node, "")
    }

    /// Creates a router with the public address that ends in `number`.
    pub fn home(&self, number: u8, nat: Nat) -> Home {
        let router = Namespace::with_switch();
        self.plug(&router, number);
        router.run("ip address add 192.168.1.1/24 dev switch");
        let (inbound, outbound) = match nat {
            Nat::KeepsPorts => ("", ""),
            Nat::RandomPorts => ("", "fully-random"),
            Nat::OneToOne => ("iifname wire dnat to 192.168.1.10;", ""),
        };
        nft(
            &router,
            &format!(
                "table ip router {{
                    chain pre {{ type nat hook prerouting priority -100; {inbound} }}
                    chain post {{ type nat hook postrouting priority 100; oifname wire masquerade {outbound}; }}
                    chain guard {{ type filter hook input priority 0; iifname wire ct state new drop; }}
                }}"
            ),
        );
        let set = |name: &str, value: &str| router.enter(|| fs::write(format!("/proc/sys/net/{name}"), value));
        set("ipv4/ip_forward", "1").expect("a router");
        set("netfilter/nf_conntrack_udp_timeout_stream", "30").expect("a timeout");
        Home(router)
    }
}

impl Home {
    /// Gives `host` the private address that ends in `number`, and the default route.
    pub fn plug(&self, host: &Namespace, number: u8) {
        plug(&self.0, host, &format!("192.168.1.{number}/24"));
        host.run("ip route add default via 192.168.1.1");
    }

    /// Starts a node in this home, with no setting but `NODE_JOIN`.
    #[track_caller]
    pub fn start(&self, mut node: Node, number: u8, join: &'static str) -> RunningNode {
        self.plug(&node.namespace, number);
        node.join = join;
        RunningNode::start(node, "")
    }

    /// The router's own network. Its interface `wire` is the uplink.
    pub fn namespace(&self) -> &Namespace {
        &self.0
    }

    /// Replaces the public address by the one that ends in `number`. The kernel drops the mappings with the old one.
    pub fn renumber(&self, number: u8) {
        self.0.run("ip -4 address flush dev wire");
        self.0.run(&format!("ip address add 203.0.113.{number}/24 dev wire"));
    }
}

/// Loads nftables rules in a namespace. Returns the output.
#[track_caller]
pub fn nft(namespace: &Namespace, rules: &str) -> String {
    let output = namespace.enter(|| Command::new("nft").arg(format!("{rules}\n")).output()).expect("nft");
    assert!(output.status.success(), "{rules}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy_owned(output.stdout)
}

/// Connects `host` to the bridge in `switch`. The host's interface is called `wire`.
fn plug(switch: &Namespace, host: &Namespace, address: &str) {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let port = format!("port{}", NEXT.fetch_add(1, Ordering::Relaxed));
    switch.plug(&port, host, address);
}
