//! Replays every recorded transcript of Serf's RPC against the RPC server of gossipd. A fake node supplies the recorded
//! answers, and the output must match byte for byte. The exception is maps, which Go writes in random order and gossipd
//! sorts: they are compared by value.

#[path = "../wire/allocations.rs"]
mod allocations;
mod node;
mod transcript;

use clusteros_init::gossip::rpc::{Secret, Session};
use clusteros_init::units::unit::Time;
use kit::msgpack_value::Value;
use node::Node;
use transcript::{RecordedObject, Side};
use zeroize::Zeroizing;

/// The number of compared objects in one transcript.
#[derive(Debug, Default, PartialEq, Eq)]
struct Count {
    /// Objects with the same bytes as the recorded ones.
    same: usize,
    /// Objects that differ only in the order of a map.
    sorted: usize,
}

/// A session that requires this key from clients; none if it is empty.
fn session(secret: &str) -> Session {
    Session::new(Secret::new(Zeroizing::new(secret.as_bytes().to_vec())))
}

/// A session after the handshake.
#[track_caller]
fn greeted() -> Session {
    let mut session = session("");
    session.receive(b"\x82\xa7Command\xa9handshake\xa3Seq\x01\x81\xa7Version\x01");
    let for_node = session.next(Time::ZERO);
    assert!(for_node.is_none(), "{for_node:?}");
    drop(take_output(&mut session));
    session
}

/// Removes all output of the session, and returns it.
fn take_output(session: &mut Session) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !session.output().is_empty() {
        bytes.extend_from_slice(session.output());
        session.wrote(session.output().len());
    }
    bytes
}

/// Replays one transcript.
fn play(name: &str, secret: &str) -> Count {
    let sections = transcript::read(name);
    let mut count = Count::default();
    // The connection that has subscribed to events, while the transcript goes on with another.
    let mut streaming: Option<Session> = None;
    let mut current = session(secret);
    let mut last_seq = 0;
    for section in sections {
        let seq = section.first_seq();
        let is_new_connection = section.opens_connection();
        let seq_starts_again = last_seq == 0 || seq.is_some_and(|seq| seq <= last_seq);
        // A transcript does not show which connection a section has used, so the replay infers it.
        match section.parts.first() {
            Some(RecordedObject { side: Side::Agent, .. }) => {
                // The section begins with an event, so it belongs to the connection that has subscribed earlier.
                std::mem::swap(&mut current, streaming.as_mut().expect("a stream goes on"));
            }
            _ if is_new_connection => current = session(secret),
            // This is another connection, whose handshake is not recorded.
            _ if seq_starts_again => {
                let before = std::mem::replace(&mut current, greeted());
                if streaming.is_none() {
                    streaming = Some(before);
                }
            }
            _ => {}
        }
        last_seq = seq.unwrap_or(last_seq);

        let expected: Vec<Vec<u8>> = section.of(Side::Agent).map(<[u8]>::to_vec).collect();
        let mut node = Node::new(&expected);
        let mut actual = Vec::new();
        let agent_first = section.parts.first().is_some_and(|part| part.side == Side::Agent);
        if agent_first {
            node.send_events(&mut current);
        }
        for bytes in section.of(Side::Client) {
            // Sent in two pieces, to test partial requests.
            let (one, other) = bytes.split_at(bytes.len() / 2);
            for piece in [one, other] {
                current.receive(piece);
                while let Some(request) = current.next(Time::ZERO) {
                    node.answer(&mut current, request);
                }
            }
        }
        if !agent_first {
            node.send_events(&mut current);
        }

        // The output is taken seven bytes at a time, to test partial writes.
        while !current.output().is_empty() {
            let length = current.output().len().min(7);
            actual.extend_from_slice(&current.output()[..length]);
            current.wrote(length);
        }

        compare(name, &section.title, &expected, &actual, &mut count);
        assert_eq!(current.is_finished(), section.closes, "{name}: {}: closed", section.title);
        if section.closes {
            current = session(secret);
            last_seq = 0;
        }
        if section.title.starts_with("stream") {
            streaming = Some(std::mem::replace(&mut current, greeted()));
        }
    }
    count
}

/// Compares the output of one section with the recorded objects, and adds them to `count`.
fn compare(name: &str, title: &str, expected: &[Vec<u8>], actual: &[u8], count: &mut Count) {
    let actual = kit::msgpack_value::split(actual);
    let mut expected: Vec<_> = expected.to_vec();
    // After it has refused a request, Serf's agent reads the body as another request and refuses that, too. gossipd
    // skips the body, so the second refusal is removed here.
    let refused = b"Authentication required";
    expected.dedup_by(|one, other| one == other && one.windows(refused.len()).any(|window| window == refused));
    let shown = |all: &[Vec<u8>]| all.iter().map(|bytes| format!("{:?}\n", Value::of(bytes))).collect::<String>();
    assert_eq!(actual.len(), expected.len(), "{name}: {title}:\n{}\nexpected\n{}", shown(&actual), shown(&expected));
    for (ours, theirs) in actual.iter().zip(&expected) {
        if ours == theirs {
            count.same += 1;
        } else {
            assert_eq!(Value::of(ours).sorted(), Value::of(theirs).sorted(), "{name}: {title}");
            count.sorted += 1;
        }
    }
}

#[test]
fn every_transcript_replays() {
    let mut all = Count::default();
    let mut unlike = Vec::new();
    let names = transcript::names();
    assert_eq!(names.len(), 20, "{names:?}");

    for name in names {
        let secret = if name.contains("auth") { "s3cret" } else { "" };
        let count = play(&name, secret);
        if count.sorted > 0 {
            unlike.push(format!("{name}: {}", count.sorted));
        }
        all.same += count.same;
        all.sorted += count.sorted;
    }

    // Go writes these maps in random order: tags, the sections of `stats`, and the messages of members.
    assert_eq!(all, Count { same: 217, sorted: 8 }, "{unlike:?}");
}

#[test]
fn expressions_of_unauthenticated_clients_are_not_compiled() {
    let mut session = session("s3cret");
    session.receive(b"\x82\xa7Command\xa9handshake\xa3Seq\x01\x81\xa7Version\x01");
    let for_node = session.next(Time::ZERO);
    assert!(for_node.is_none(), "{for_node:?}");
    drop(take_output(&mut session));

    // A filter with 64 tags, each with an expression that takes much memory to compile.
    let mut request = b"\x82\xa7Command\xb0members-filtered\xa3Seq\x02\x81\xa4Tags\xde\x00\x40".to_vec();
    (0..64).for_each(|tag| request.extend([&[0xa1, tag][..], b"\xa9a{90}{90}"].concat()));

    let ((), peak_bytes) = allocations::peak(|| {
        session.receive(&request);
        let for_node = session.next(Time::ZERO);
        assert!(for_node.is_none(), "{for_node:?}");
    });

    kit::assert_contains(String::from_utf8_lossy(&take_output(&mut session)), "Authentication required");
    assert!(peak_bytes < 64 * 1024, "{peak_bytes} bytes");
}
