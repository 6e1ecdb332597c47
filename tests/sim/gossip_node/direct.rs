//! Tests two RPC extensions that `node-agent` needs from gossipd: direct requests, and switching the local key
//! (`own-key`).

use std::time::Duration;

use clusteros_init::gossip::node::{ConnectionId, Event, NodeConfig};
use clusteros_init::gossip::serf::Status;
use clusteros_init::gossip::wire::msgpack::{Flavour, Pack, Writer};
use clusteros_init::gossip::wire::stream::{MAX_DIRECT_BYTES, direct};

use kit::gossip_world::{World, address, keyring};

/// The key with 32 bytes of this value, in base64.
fn key(byte: u8) -> String {
    keyring(byte).keys().next().expect("a key").base64().to_string()
}

/// Sends an RPC request from `client` to node 0.
fn request(world: &mut World, client: ConnectionId, command: &str, fields: &mut [(&str, &dyn Pack)]) {
    let mut out = Writer::new(Flavour::Rpc);
    out.fields(&mut [("Command", &command), ("Seq", &2_u64)]);
    if !fields.is_empty() {
        out.fields(fields);
    }
    world.client_send(0, client, &out.into_bytes());
}

/// Connects to node 0 without the cluster key, and sends `bytes` one at a time.
fn call(world: &mut World, bytes: &[u8]) -> ConnectionId {
    let conn_id = world.hosts[0].node.as_mut().expect("it runs").accept(world.now, address(9)).expect("a connection");
    bytes.chunks(1).for_each(|bytes| world.handle(0, Event::Received { conn_id, bytes }));
    conn_id
}

fn has(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[test]
fn a_direct_request_reaches_the_client_that_asked_for_it_and_no_other() {
    let mut world = World::new(1);
    world.start(|setup| setup.keyring = Some(keyring(7)));
    let is_finished = |world: &World, conn_id| world.hosts[0].node.as_ref().expect("it runs").is_finished(conn_id);
    let watcher = world.client(0);
    request(&mut world, watcher, "stream", &mut [("Type", &"*")]);
    let undelivered = call(&mut world, &direct(b"question"));
    assert!(is_finished(&world, undelivered));

    let agent = world.client(0);
    request(&mut world, agent, "direct", &mut []);
    let conn_id = call(&mut world, &direct(b"question"));
    assert!(has(world.client_received(0, agent), b"question"));
    assert!(!has(world.client_received(0, watcher), b"question"));
    request(&mut world, agent, "respond", &mut [("ID", &1_u64), ("Payload", &"answer")]);
    assert_eq!(world.hosts[0].node.as_ref().expect("it runs").output(conn_id), direct(b"answer"));

    // The connection is closed for a request that is too long, and for one with another label.
    let mut long = direct(&[]);
    // An empty request ends with the four bytes of its length.
    long.splice(long.len() - 4.., (MAX_DIRECT_BYTES as u32 + 1).to_be_bytes());
    for wrong in [long, b"\xf4\x05other".to_vec()] {
        let conn_id = call(&mut world, &wrong);
        assert!(is_finished(&world, conn_id));
    }
    // The connection of a request that the client never answers is closed.
    let forgotten = call(&mut world, &direct(b"question"));
    assert!(!is_finished(&world, forgotten));
    world.run(Duration::from_secs(11));
    assert!(is_finished(&world, forgotten));
}

#[test]
fn a_query_under_the_old_key_is_not_sent_on_after_a_switch() {
    // After Serf's own steps, the queued `install-key` does reach the other node.
    for is_switch in [false, true] {
        let mut world = World::new(1);
        let encrypt = |setup: &mut NodeConfig, byte| {
            setup.keyring = Some(keyring(byte));
            setup.serf.encrypted = true;
            setup.seeds = vec!["10.0.0.0".to_owned()];
        };

        for _ in 0..2 {
            world.start(|setup| encrypt(setup, 7));
        }
        world.until("they meet", Duration::from_secs(10), |world| world.all_see(0..2, Status::Alive));

        // The other node has already switched its key, while the query is still queued on the first node.
        world.kill(1);
        world.restart(1, |setup| encrypt(setup, 8));
        let thief = world.client(0);
        let agent = world.client(0);

        request(&mut world, thief, "install-key", &mut [("Key", &key(9))]);
        if is_switch {
            request(&mut world, agent, "own-key", &mut [("Key", &key(8)), ("Step", &"switch")]);
        } else {
            for command in ["install-key", "use-key"] {
                let client = world.client(0);
                request(&mut world, client, command, &mut [("Key", &key(8))]);
            }
        }

        world.run(Duration::from_secs(3));
        // The other node writes a keyring file only if the thief's query has reached it.
        assert_eq!(world.hosts[1].keyring.is_some(), !is_switch);
    }
}
