//! Gives a link a rate and a queue, like the uplink of a home. It uses the qdisc `tbf`, which more kernels have than
//! `netem`. So a packet is delayed only by those before it in the queue.

use std::process::Command;

use kit::network::{Namespace, no_network};
use serde_json::Value;

/// An idle link sends this much at once.
pub const BURST_BYTES: u32 = 4096;

/// Why this host cannot limit a link; `None` if it can.
pub fn no_limits() -> Option<String> {
    if let Some(reason) = no_network() {
        return Some(reason);
    }

    let add = || Command::new("tc").args("qdisc add dev lo root tbf rate 1mbit burst 4k limit 4k".split(' ')).output();
    let added = Namespace::new().enter(add);
    if added.is_ok_and(|output| output.status.success()) {
        None
    } else {
        Some("no tc, or the kernel has no tbf".to_owned())
    }
}

/// The limits of one direction of a link. They count whole Ethernet frames.
#[derive(Clone, Copy)]
pub struct Limits {
    pub bytes_per_second: u32,
    /// A packet that does not fit is dropped.
    pub queue_bytes: u32,
}

/// The outgoing direction of an interface: `wire` of a node, a machine or a home, or `portK` of a router.
pub struct Link<'a> {
    namespace: &'a Namespace,
    interface: &'a str,
}

/// What a link has done since it was limited.
#[derive(Debug)]
pub struct Counters {
    pub sent_bytes: u64,
    pub dropped_packets: u64,
}

impl<'a> Link<'a> {
    /// Sets or changes the limits of an interface.
    pub fn limit(namespace: &'a Namespace, interface: &'a str, limits: Limits) -> Link<'a> {
        let options = format!("rate {}bps burst {BURST_BYTES} limit {}", limits.bytes_per_second, limits.queue_bytes);
        namespace.run(&format!("tc qdisc replace dev {interface} root tbf {options}"));
        Link { namespace, interface }
    }

    /// Reads the kernel's counters.
    pub fn counters(&self) -> Counters {
        let shown = self.namespace.run(&format!("tc -s -j qdisc show dev {}", self.interface));
        let qdiscs: Value = serde_json::from_str(&shown).expect("JSON");
        let number = |name: &str| qdiscs[0][name].as_u64().expect("a counter");
        Counters { sent_bytes: number("bytes"), dropped_packets: number("drops") }
    }
}
