//! Tests links with a rate and a queue, and the mesh over such a link. A busy host makes everything slower, so the
//! tests check only lower bounds of times.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use crate::internet::{Internet, Nat, SERVER, no_nat};
use crate::link::{BURST_BYTES, Limits, Link, no_limits};
use crate::namespaces::{Node, receive};
use crate::router::await_connected;
use kit::network::Namespace;
use kit::{EVENTUALLY, need};

/// 512 kbit/s, with a queue of half a second.
const UPLINK: Limits = Limits { bytes_per_second: 64_000, queue_bytes: 32_000 };
/// The headers of Ethernet, IPv4 and UDP.
const HEADER_BYTES: usize = 42;

/// The least time in which the uplink sends this much.
fn time_for(bytes: usize) -> Duration {
    Duration::from_secs_f64((bytes as f64 - f64::from(BURST_BYTES)) / f64::from(UPLINK.bytes_per_second))
}

#[test]
fn a_link_delays_what_fits_its_queue_and_drops_the_rest() {
    need!(no_limits());
    let near = Namespace::new();
    let far = Namespace::new();
    near.wire(&far);
    let source = near.bind(|| UdpSocket::bind("192.0.2.1:0"));
    let sink = far.bind(|| UdpSocket::bind("192.0.2.2:9"));
    let payload = [0; 1000];
    let send = || source.send_to(&payload, "192.0.2.2:9").expect("a packet");
    let next_arrival = || receive(|| sink.recv(&mut [0; 1000])).ok().map(|_| Instant::now());

    // The first packet waits for ARP, which has a queue of its own.
    sink.set_read_timeout(Some(EVENTUALLY)).expect("a timeout");
    send();
    next_arrival().expect("the first packet");
    // From here on, a silence of this length means that the queue is empty.
    sink.set_read_timeout(Some(Duration::from_secs(3))).expect("a timeout");

    let link = Link::limit(&near, "wire", UPLINK);
    let began = Instant::now();
    for _ in 0..1000 {
        send();
    }
    let sending = began.elapsed();
    let arrivals = Vec::from_iter(std::iter::from_fn(next_arrival));

    let bytes = arrivals.len() * payload.len();
    let queued = UPLINK.queue_bytes as usize;
    assert!(bytes + arrivals.len() * HEADER_BYTES >= queued, "the queue has held only {bytes} bytes");
    let drained = sending.as_secs_f64() * f64::from(UPLINK.bytes_per_second);
    // No more can have arrived than the queue, one burst, and what the link has sent during the flood.
    assert!(bytes <= queued + BURST_BYTES as usize + drained as usize, "{bytes} bytes of a flood of {sending:?}");
    let delay = *arrivals.last().expect("a packet") - began;
    assert!(delay >= time_for(bytes), "{bytes} bytes in {delay:?}");
    assert_ne!(link.counters().dropped_packets, 0);
}

#[test]
fn a_node_joins_and_sends_a_stream_over_a_slow_uplink() {
    need!(no_nat().or_else(no_limits));
    let internet = Internet::new();
    let home = internet.home(20, Nat::KeepsPorts);
    let uplink = Link::limit(home.namespace(), "wire", UPLINK);
    let server = internet.server(Node::new(), 10);
    let client = home.start(Node::new(), 10, SERVER);
    await_connected(&[&server, &client]);

    let address = (server.node.address, 9);
    let listener = server.node.namespace.bind(|| TcpListener::bind(address));
    let mut source = client.node.namespace.enter(|| TcpStream::connect(address)).expect("a connection");
    let (mut sink, _) = listener.accept().expect("a connection");
    source.set_write_timeout(Some(EVENTUALLY)).expect("a timeout");
    sink.set_read_timeout(Some(EVENTUALLY)).expect("a timeout");

    let sent = Vec::from_iter((0..64_000_u32).flat_map(u32::to_be_bytes));
    let mut received = vec![0; sent.len()];
    let began = Instant::now();
    thread::scope(|scope| {
        scope.spawn(|| source.write_all(&sent).expect("sent"));
        sink.read_exact(&mut received).expect("received");
    });

    assert!(began.elapsed() >= time_for(sent.len()), "{:?}", began.elapsed());
    kit::assert_eq_large(&received, &sent);
    assert!(uplink.counters().sent_bytes > sent.len() as u64, "{:?}", uplink.counters());
    await_connected(&[&server, &client]);
}
