//! Tests large amounts of data. In user space, packets of one connection are coalesced (GRO) and segmented (GSO).
//!
//! Tags: host, guest-slow

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;

use clusteros_init::base::rng::{Rng, SplitMix64};

use crate::namespaces::{Node, no_wireguard, receive};
use crate::tunnels::pair;
use kit::SOON;
use kit::need;

/// The size of one stream in bytes.
const STREAM_BYTES: usize = 16 << 20;

/// Random bytes, determined by `seed`.
fn bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut rng = SplitMix64(seed);
    (0..length / 8).flat_map(|_| rng.next().to_le_bytes()).collect()
}

/// Sends `data` over TCP from one node to the other, in writes of odd sizes. Returns the data that arrived.
fn transfer(from: &Node, to: &Node, address: IpAddr, data: &[u8]) -> Vec<u8> {
    let listener = to.namespace.enter(|| TcpListener::bind(SocketAddr::from((address, 0)))).expect("a listener");
    let there = listener.local_addr().expect("its address");
    let mut stream = from.namespace.enter(|| TcpStream::connect_timeout(&there, SOON)).expect("a connection");
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut rest = data;
            let mut size = 1;
            while !rest.is_empty() {
                let (part, after) = rest.split_at(size.min(rest.len()));
                stream.write_all(part).expect("written");
                rest = after;
                // The sizes jump around between 1 byte and 100 kB.
                size = size * 3 % 100_003;
            }
        });
        let (mut accepted, _) = listener.accept().expect("accepted");
        accepted.set_read_timeout(Some(SOON)).expect("a timeout");
        let mut arrived = Vec::with_capacity(data.len());
        accepted.read_to_end(&mut arrived).expect("read");
        arrived
    })
}

#[test]
fn streams_arrive_whole_in_both_directions() {
    need!(no_wireguard());
    let (one, two, _agents, _) = pair();
    assert!(one.reaches(&two), "no connectivity");
    let [first, second] = [7, 8].map(|seed| bytes(seed, STREAM_BYTES));
    thread::scope(|scope| {
        let back = scope.spawn(|| transfer(&two, &one, one.ula.into(), &second));
        kit::assert_eq_large(&transfer(&one, &two, two.address.into(), &first), &first);
        kit::assert_eq_large(&back.join().expect("the other direction"), &second);
    });
}

#[test]
fn datagrams_stay_apart_whatever_their_size() {
    need!(no_wireguard());

    let (one, two, _agents, _) = pair();
    assert!(one.reaches(&two), "no connectivity");

    let sink = two.namespace.enter(|| UdpSocket::bind(SocketAddr::from((two.address, 0)))).expect("a socket");
    sink.set_read_timeout(Some(SOON)).expect("a timeout");
    let there = sink.local_addr().expect("its address");
    let source = one.namespace.enter(|| UdpSocket::bind(SocketAddr::from((one.address, 0)))).expect("a socket");

    // The sizes include the largest datagram that fits into one packet (1392), an empty one, and one that IP has to
    // fragment.
    for round in 0..20 {
        let sizes = [1392, 1392, 1, 0, 700, 700, 1392, 5000];
        // `bytes` rounds its length down to a multiple of eight.
        let sent = sizes.map(|size| bytes(round, size + 8)[..size].to_vec());
        for datagram in &sent {
            source.send_to(datagram, there).expect("sent");
        }

        for datagram in &sent {
            let mut buffer = [0; 6000];
            let length = receive(|| sink.recv(&mut buffer)).expect("a datagram");
            assert!(buffer[..length] == datagram[..], "round {round}: {length} bytes for {}", datagram.len());
        }
    }
}

/// Of all contents of a datagram, one in 65,535 has that checksum.
#[test]
fn a_datagram_whose_checksum_is_zero_arrives_over_ipv6() {
    need!(no_wireguard());
    let (one, two, _agents, _) = pair();
    assert!(one.reaches(&two), "no connectivity");

    let port = 7000;
    let bind = |node: &Node| node.namespace.enter(|| UdpSocket::bind((node.ula, port))).expect("a socket");
    let (source, sink) = (bind(&one), bind(&two));
    sink.set_read_timeout(Some(SOON)).expect("a timeout");

    // The datagram has two bytes, which bring the sum of the pseudo header and the UDP header to all ones.
    let length = 10;
    let headers = [one.ula.segments(), two.ula.segments(), [0, length, 0, 17, port, port, length, 0]];
    let sum = headers.as_flattened().iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(*word);
        sum + u16::from(carry)
    });
    let datagram = (!sum).to_be_bytes();
    source.send_to(&datagram, (two.ula, port)).expect("sent");

    let mut buffer = [0; 2];
    receive(|| sink.recv(&mut buffer)).expect("the datagram");
    assert_eq!(buffer, datagram);
}
