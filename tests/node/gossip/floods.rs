//! Tests a host without the cluster key that sends packets as fast as it can: the membership stays correct,
//! and memory does not grow.

use std::net::UdpSocket;
use std::thread;
use std::time::Instant;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::gossip::wire::crypt::{Key, Keyring};
use clusteros_init::gossip::wire::message::{Addr, Alive, Dead, Message, Suspect};
use clusteros_init::gossip::wire::{Layers, packet};

use crate::cluster::{Agent, Program, cluster};
use kit::{EVENTUALLY, directory, wait_until};

const KEY: &str = "Vk/hxhubMAAPFe+bEcR5FGmiRas2bpzCs5FfX1eQpTM=";
const OTHER_KEY: &str = "dGVzdGtleTE2Ynl0ZXMhIQ==";
/// Number of datagrams of each kind. They take three seconds or less.
const DATAGRAMS_PER_KIND: usize = 300_000;
/// Number of threads that send at once, since one is not always fast enough.
const SENDER_THREADS: usize = 3;

/// Encodes messages as a member of a cluster with this key does.
#[track_caller]
fn sealed(key: &str, parts: &[Message], rng: &mut SplitMix64) -> Vec<u8> {
    let ring = Keyring::new(Key::from_base64(key).expect("a key")).expect("a ring");
    let layers = Layers { keyring: Some(&ring), ..Layers::default() };
    let parts: Vec<_> = parts.iter().map(Message::encode).collect();
    packet::encode(&parts, Some(5), &layers, rng).remove(0)
}

/// Outdated messages about a member: that it has another address, is suspected, or is dead.
fn rumours(name: &str) -> [Message; 3] {
    let node = || name.into();
    [
        Message::Alive(Alive {
            incarnation: 0,
            node: node(),
            addr: Addr(vec![127, 0, 0, 9]),
            port: 9,
            ..Alive::default()
        }),
        Message::Suspect(Suspect { incarnation: 0, node: node(), from: "stranger".into() }),
        Message::Dead(Dead { incarnation: 0, node: node(), from: "stranger".into() }),
    ]
}

#[test]
fn a_flood_leaves_membership_right_and_memory_flat() {
    let dir = directory("flood");
    let agents = cluster(&dir, &[Program::Ours; 3], |configuration| {
        configuration["encrypt_key"] = KEY.into();
        configuration["log_level"] = "info".into();
    });

    let names: Vec<_> = agents.iter().map(|agent| agent.name.clone()).collect();
    let mut rng = SplitMix64(1);
    let genuine: Vec<_> = names.iter().map(|name| sealed(KEY, &rumours(name), &mut rng)).collect();

    // If one of the forged datagrams were accepted, there would be a fourth member.
    let node = "stranger".into();
    let addr = Addr(vec![127, 0, 0, 9]);
    // The lowest, highest and current version of memberlist's protocol, and then of Serf's.
    let vsn = vec![1, 5, 2, 2, 5, 4];
    let stranger = [Message::Alive(Alive { incarnation: 1, node, addr, port: 9, meta: Vec::new(), vsn })];
    let mut foreign: Vec<_> = names.iter().map(|name| sealed(OTHER_KEY, &rumours(name), &mut rng)).collect();
    foreign.push(sealed(OTHER_KEY, &stranger, &mut rng));
    let mut unsealed: Vec<_> = names.iter().flat_map(|name| rumours(name)).collect();
    unsealed.extend(stranger);
    let plain: Vec<_> = unsealed.iter().map(Message::encode).collect();

    let victim = &agents[0];
    let outsider = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    outsider.connect(&victim.gossip).expect("an address");

    // Memory use and log lines are not part of the protocol, so they are checked only for `gossipd`.
    let is_gossipd = std::env::var_os("UNDER_TEST").is_none();
    let start = Instant::now();
    let mut peak = 0;

    for kind in ["garbage", "plain", "another key", "changed", "cut", "replayed"] {
        // The datagrams are built in advance, so that they can be sent at full speed.
        let prepared: Vec<Vec<u8>> = (0..DATAGRAMS_PER_KIND / 10)
            .map(|_| {
                let mut pick_from = |datagrams: &[Vec<u8>]| datagrams[rng.below(datagrams.len())].clone();
                match kind {
                    "garbage" => {
                        let mut bytes = vec![0; rng.below(1400)];
                        rng.fill(&mut bytes);
                        bytes
                    }
                    "plain" => pick_from(&plain),
                    "another key" => pick_from(&foreign),
                    "replayed" => pick_from(&genuine),
                    "cut" => {
                        let mut bytes = pick_from(&genuine);
                        bytes.truncate(rng.below(bytes.len()));
                        bytes
                    }
                    // "changed": one bit is flipped.
                    _ => {
                        let mut bytes = pick_from(&genuine);
                        let at = rng.below(bytes.len());
                        bytes[at] ^= 1 << rng.below(8);
                        bytes
                    }
                }
            })
            .collect();

        let began = Instant::now();
        // Datagrams that do not fit into the socket's buffer are lost, as on a network.
        let send = || {
            for datagram in prepared.iter().cycle().take(DATAGRAMS_PER_KIND / SENDER_THREADS) {
                drop(outsider.send(datagram));
            }
        };
        thread::scope(|scope| {
            for _ in 0..SENDER_THREADS {
                scope.spawn(send);
            }
        });
        let rate = DATAGRAMS_PER_KIND as f64 / began.elapsed().as_secs_f64();

        // By now the agent has handled all datagrams that it received.
        for agent in &agents {
            names.iter().for_each(|name| agent.wait_for_status(name, "alive"));
            assert_eq!(agent.statuses().len(), names.len(), "{kind}");
        }
        let memory = victim.memory();
        eprintln!("{kind}: {rate:.0} datagrams a second, then {memory} kB");

        // The first kind of datagrams fills buffers that stay allocated. After that, memory may grow by 512 kB at most.
        if is_gossipd && peak > 0 {
            assert!(memory <= peak + 512, "{kind}: {memory} kB after {peak} kB");
        }
        peak = peak.max(memory);
    }

    let minutes = usize::try_from(start.elapsed().as_secs() / 60).expect("a number");
    if is_gossipd {
        assert_logged(victim, &outsider.local_addr().expect("an address").to_string(), minutes);
    }

    // New messages of the agent still spread: a new tag reaches the other agents.
    agents[0].change(|configuration| configuration["tags"] = serde_json::json!({"after": "all"}));
    agents[0].signal(libc::SIGHUP);
    wait_until("a tag gets around", EVENTUALLY, || agents[2].tags(&names[0]).contains_key("after"));
}

/// Checks that each cause of a refusal was logged with the sender's address, and at most once a minute.
#[track_caller]
fn assert_logged(victim: &Agent, outsider: &str, minutes: usize) {
    let log = victim.log();
    // "acket" matches both "Packet" and "packet".
    let lines: Vec<_> = log.lines().filter(|line| line.contains("acket") && line.contains("refused: ")).collect();
    for cause in [
        "Plain packet refused: it is not encrypted",
        "Packet of another key refused: no key here opens it",
        "Packet heard before refused: it came before",
    ] {
        assert!(lines.iter().any(|line| line.contains(cause) && line.contains(outsider)), "{log}");
    }
    assert!(lines.iter().all(|line| line.contains(" from=")), "{log}");
    assert!(lines.len() <= 6 * (minutes + 1), "{} lines: {log}", lines.len());
}
