//! Measures the cost of peers with node-agent, `wg` and `wg-quick` in turn, on the same kernel. Prints the samples as
//! JSON (`tests/bench/report.rs`), of which `tests/bench/run wg` makes tables.
//!
//! `tests/node/mesh/figures.sh` runs it with many peers; a normal test run only checks that it works. `BENCH_PEERS` is
//! a list of sizes (`8`), and `BENCH_ROUNDS` the number of rounds for each size (1).
//!
//! Tags: guest

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use clusteros_init::cluster::{LocalNode, Member, Peering, Roster, Status};
use clusteros_init::mesh::device_cache::apply_operations;
use clusteros_init::mesh::peers::{IDLE_KEEPALIVE_SECS, Observed, Operation, PeerSpec, WgKey};
use clusteros_init::mesh::{Expelled, Identity, Keyring, Record, Subnet, address};
use clusteros_init::network::wg::{self, Links};

use crate::insider;
use crate::namespaces::{Node, block_on, no_kernel_wireguard};
use crate::tunnels::many;
use base::{Time, UnixTime};
use kit::need;

/// The measured steps.
const ROWS: [&str; 7] = [
    "create the interface, ms",
    "set all peers, ms",
    "read all peers, ms",
    "add one peer, ms",
    "change one endpoint, ms",
    "remove one peer, ms",
    "delete the interface, ms",
];

/// `wg-quick` is measured only up to this many peers: its bash script reads the whole file line by line at each change.
const MAX_WG_QUICK_PEERS: usize = 1000;

/// The name of a tool, and the function that measures its times for [`ROWS`].
type Tool = (&'static str, fn(&Node, &[PeerSpec]) -> [Duration; 7]);

const OURS: &str = "node-agent";
const WG_QUICK: &str = "wg-quick";

/// The interface address for `wg-quick`. node-agent also sets one, so this keeps the comparison fair.
const ADDRESS: &str = "10.42.0.1/16";

const TOOLS: [Tool; 3] = [(OURS, ours), ("wg", by_wg), (WG_QUICK, by_wg_quick)];

/// Why this host cannot run the measurement; `None` if it can.
fn skip_reason() -> Option<String> {
    if let Some(reason) = no_kernel_wireguard() {
        return Some(reason);
    }

    let runs = |program: &str| Command::new(program).arg("--help").output().is_ok();
    if runs("wg") && runs("wg-quick") { None } else { Some("no wg(8) and wg-quick(8)".to_owned()) }
}

#[test]
fn ours_beside_wg_and_wg_quick() {
    need!(skip_reason());

    let rounds_text = env_or("BENCH_ROUNDS", "1");
    let mut rounds_by_size =
        rounds_text.split_whitespace().map(|count| count.parse::<usize>().expect("BENCH_ROUNDS is a list of numbers"));
    let mut rounds = 1;

    // The test harness may have left its line unfinished.
    eprintln!();
    for size in env_or("BENCH_PEERS", "8").split_whitespace() {
        let peers = many(size.parse().expect("BENCH_PEERS is a list of numbers"));
        let mut outcomes: BTreeMap<&str, Vec<[Duration; 7]>> = BTreeMap::new();
        // A size without a number of its own keeps that of the previous size.
        rounds = rounds_by_size.next().unwrap_or(rounds);

        for round in 0..rounds {
            // The order of the tools rotates from round to round.
            for turn in 0..TOOLS.len() {
                let (name, trial) = TOOLS[(round + turn) % TOOLS.len()];
                if name == WG_QUICK && peers.len() > MAX_WG_QUICK_PEERS {
                    continue;
                }
                outcomes.entry(name).or_default().push(trial(&Node::new(), &peers));
            }
        }

        for (row, what) in ROWS.iter().enumerate() {
            for (name, outcomes) in &outcomes {
                let samples: Vec<f64> = outcomes.iter().map(|outcome| outcome[row].as_secs_f64() * 1e3).collect();
                let table = format!("{size} peers");
                let role = if *name == OURS { "ours" } else { "peer" };
                let line = serde_json::json!({
                    "table": table, "row": what, "program": name, "role": role, "samples": samples,
                });
                eprintln!("{line}");
            }
        }
    }

    let one = many(1).remove(0);
    let operations = [Operation::Add(one.clone()), moved(&one), Operation::Remove(one.key)];
    let sizes = operations.map(|operation| wg::weight(&[operation]));
    eprintln!(
        "| netlink, bytes: one added, one endpoint changed, one removed | {}, {}, {} | | |",
        sizes[0], sizes[1], sizes[2]
    );
    eprintln!("| an empty system call (getppid), ns | {} | | |", empty_syscall_nanos());

    assert!(sizes.iter().all(|bytes| *bytes < 300), "{sizes:?}");
}

/// The time of the cheapest system call in nanoseconds, to compare machines.
fn empty_syscall_nanos() -> u128 {
    const CALLS: u32 = 100_000;
    let took = timed(|| {
        for _ in 0..CALLS {
            std::hint::black_box(nix::unistd::getppid());
        }
    });
    took.as_nanos() / u128::from(CALLS)
}

/// The environment variable `name`, or `default`.
fn env_or(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

/// Needs no WireGuard in the kernel. Comparing its time on the host and in a VM shows the cost of emulation.
#[test]
fn one_change_of_the_membership_is_one_operation() {
    for size in env_or("BENCH_PEERS", "8").split_whitespace() {
        let Membership { change, bytes, unchanged, first } =
            membership(size.parse().expect("BENCH_PEERS is a list of numbers"));
        eprintln!(
            "| {size} members: one change verified, diffed and encoded in at most {bytes} bytes | {change} | | |"
        );
        eprintln!("| {size} members: no change | {unchanged} | | |");
        eprintln!("| {size} members: all signatures verified for the first time | {first} | | |");
    }
}

/// The median in milliseconds. If there are several values, also the smallest and the largest, in parentheses.
fn spread(mut times: Vec<Duration>) -> String {
    times.sort();
    let shown = |time: Duration| {
        let millis = time.as_secs_f64() * 1000.0;
        if millis < 10.0 { format!("{millis:.2}") } else { format!("{millis:.0}") }
    };
    let median = shown(times[times.len() / 2]);
    match times.as_slice() {
        [least, .., most] => format!("{median} ({} to {})", shown(*least), shown(*most)),
        _ => median,
    }
}

fn timed(task: impl FnOnce()) -> Duration {
    let started = Instant::now();
    task();
    started.elapsed()
}

/// An operation that changes the endpoint of this peer.
fn moved(peer: &PeerSpec) -> Operation {
    let endpoint = Some("192.0.2.9:9".parse().expect("an endpoint"));
    Operation::Update { key: peer.key, endpoint, allowed: None, keepalive: None, psk: None }
}

/// A peer that is not in the list.
fn another() -> PeerSpec {
    let allowed = vec![("10.43.0.1".parse().expect("an address"), 32)];
    PeerSpec { key: WgKey([0x55; 32]), allowed, ..many(1).remove(0) }
}

/// The times of node-agent's own code for [`ROWS`].
fn ours(node: &Node, peers: &[PeerSpec]) -> [Duration; 7] {
    let settings = node.stranger();
    let up = timed(|| node.up_as(&settings).expect("up"));
    let all: Vec<Operation> = peers.iter().cloned().map(Operation::Add).collect();
    let apply = |operations: Vec<Operation>| {
        node.with_device(async |device| {
            let started = Instant::now();
            device.apply(&operations).await.expect("applied");
            started.elapsed()
        })
    };
    let set = apply(all);
    let read = node.with_device(async |device| {
        let started = Instant::now();
        assert_eq!(device.dump().await.expect("a dump").peers.len(), peers.len());
        started.elapsed()
    });
    let one = another();
    let [added, changed, removed] = [Operation::Add(one.clone()), moved(&peers[0]), Operation::Remove(one.key)]
        .map(|operation| apply(vec![operation]));
    let down = timed(|| node.namespace.enter(|| wg::down(&settings).expect("down")));
    [up, set, read, added, changed, removed, down]
}

/// Runs a program in the node's namespace.
#[track_caller]
fn run(node: &Node, argv: &[&str]) {
    let output = node.namespace.enter(|| Command::new(argv[0]).args(&argv[1..]).output().expect("it runs"));
    assert!(output.status.success(), "{argv:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Creates five configuration files: without peers, with all peers, with an additional one, with one endpoint
/// changed, and with one removed.
fn files(node: &Node, peers: &[PeerSpec], interface: &str) -> [String; 5] {
    let text = |peers: &[PeerSpec]| {
        let mut text = format!("[Interface]\nPrivateKey = {}\nListenPort = 51820\n{interface}", WgKey([0x70; 32]));
        for PeerSpec { key, endpoint, allowed, .. } in peers {
            let (address, prefix) = allowed[0];
            let endpoint = endpoint.expect("an endpoint");
            let _ = writeln!(text, "[Peer]\nPublicKey = {key}\nAllowedIPs = {address}/{prefix}\nEndpoint = {endpoint}");
        }
        text
    };
    let changed = PeerSpec { endpoint: Some("192.0.2.9:9".parse().expect("an endpoint")), ..peers[0].clone() };

    let mut after_addition = peers.to_vec();
    after_addition.push(another());
    let mut after_change = peers[1..].to_vec();
    after_change.extend([changed, another()]);
    let mut after_removal = after_change.clone();
    after_removal.pop();
    let texts = [text(&[]), text(peers), text(&after_addition), text(&after_change), text(&after_removal)];

    let mut number = 0;
    texts.map(|text| {
        number += 1;
        let directory = node.root.join(number.to_string());
        std::fs::create_dir_all(&directory).expect("a directory");
        let path = directory.join(format!("{}.conf", node.interface));
        std::fs::write(&path, text).expect("a file");
        path.to_str().expect("a path").to_owned()
    })
}

/// The times of `ip` and `wg` for [`ROWS`].
fn by_wg(node: &Node, peers: &[PeerSpec]) -> [Duration; 7] {
    let name = node.interface.as_str();
    let delete = || {
        node.namespace.enter(|| {
            block_on(async {
                let links = Links::open().expect("rtnetlink");
                links.delete(links.find(name).await.expect("links").expect("it").index).await.expect("deleted");
            });
        });
    };
    let [none, all, added, changed, removed] = files(node, peers, "");
    let up = timed(|| {
        run(node, &["ip", "link", "add", name, "type", "wireguard"]);
        run(node, &["wg", "setconf", name, &none]);
        run(node, &["ip", "address", "add", ADDRESS, "dev", name]);
        run(node, &["ip", "link", "set", name, "mtu", "1420", "up"]);
    });
    let set = timed(|| run(node, &["wg", "setconf", name, &all]));
    let read = timed(|| run(node, &["wg", "show", name, "dump"]));
    let [added, changed, removed] =
        [added, changed, removed].map(|file| timed(|| run(node, &["wg", "syncconf", name, &file])));
    let gone = timed(delete);
    [up, set, read, added, changed, removed, gone]
}

/// The times of `wg-quick` for [`ROWS`], without routes: it starts a process for each route.
fn by_wg_quick(node: &Node, peers: &[PeerSpec]) -> [Duration; 7] {
    let name = node.interface.as_str();
    let interface = format!("Table = off\nMTU = 1420\nAddress = {ADDRESS}\n");
    let [none, all, added, changed, removed] = files(node, peers, &interface);
    let up = timed(|| run(node, &["wg-quick", "up", &none]));
    run(node, &["wg-quick", "down", &none]);
    let set = timed(|| run(node, &["wg-quick", "up", &all]));
    let read = timed(|| run(node, &["wg", "showconf", name]));
    let [added, changed, removed] = [added, changed, removed].map(|file| {
        let script = format!("wg syncconf {name} <(wg-quick strip {file})");
        timed(|| run(node, &["bash", "-c", &script]))
    });
    let gone = timed(|| run(node, &["wg-quick", "down", &all]));
    [up, set, read, added, changed, removed, gone]
}

/// Measures the time to turn a member list of `count` nodes into a netlink message.
fn membership(count: usize) -> Membership {
    let keyring = Keyring::new([[7_u8; 32].as_slice()]);
    let subnet: Subnet = "10.0.0.0/8".parse().expect("a subnet");
    let record_of = |number: usize| {
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&number.to_be_bytes());
        let identity = Identity::from_seed(&seed);
        let address = address::address(identity.node_id(), subnet, 0);
        let keys = keyring.fingerprints();
        let record = Record { address, keys, ..insider::record(&identity, &format!("node{number:05}")) };
        (record, identity)
    };
    let member = |number: usize| {
        let (record, identity) = record_of(number);
        let tags = record.tags(&identity, &keyring).into();
        Member { name: record.name, addr: IpAddr::from([192, 0, 2, 1]), port: 7946, tags, status: Status::Alive }
    };

    // Sorted by name, as gossip returns them.
    let mut members: Vec<Member> = (1..=count).map(member).collect();
    let mut roster = Roster::new(LocalNode {
        record: record_of(0).0,
        subnet,
        keyring: keyring.clone(),
        expelled: Expelled::default(),
        barred: Default::default(),
    });

    let mut known = Observed { public_key: None, port: 51820, peers: Vec::new() };
    let mut peering = Peering::default();
    // Processes a member list. Returns the time that took, the number of operations, and their size in bytes.
    let mut process = |members: &[Member]| {
        let started = Instant::now();
        roster.update(members, Time::ZERO);
        peering.update(&mut roster, UnixTime::EPOCH);
        let difference = peering.difference(&known, &roster, IDLE_KEEPALIVE_SECS, false, UnixTime::EPOCH);
        let bytes = wg::weight(&difference.operations);
        apply_operations(&mut known, &difference.operations);
        let done = difference.operations.len();
        peering.done(difference);
        (started.elapsed(), done, bytes)
    };

    let (first, ..) = process(&members);
    let mut last = member(count + 1);
    members.push(last.clone());
    let mut changes = vec![process(&members)];
    // The added member leaves, returns, changes its port, and leaves again.
    for (status, port) in [(Status::Left, 1), (Status::Alive, 1), (Status::Alive, 2), (Status::Left, 2)] {
        let (record, identity) = record_of(count + 1);
        let record = Record { port, generation: record.generation + u64::from(port), ..record };
        last.status = status;
        last.tags = record.tags(&identity, &keyring).into();
        *members.last_mut().expect("a member") = last.clone();
        changes.push(process(&members));
    }
    // A peer that announces another port keeps its endpoint until its session is dead.
    assert!(changes.iter().all(|(_, done, _)| *done <= 2), "{changes:?}");
    assert!(changes.iter().all(|(_, _, bytes)| *bytes < 400), "{changes:?}");
    let bytes = changes.iter().map(|(_, _, bytes)| *bytes).max().unwrap_or(0);

    let unchanged = (0..5).map(|_| process(&members).0).collect();
    Membership {
        change: spread(changes.into_iter().map(|(time, ..)| time).collect()),
        bytes,
        unchanged: spread(unchanged),
        first: spread(vec![first]),
    }
}

/// The cost of processing a member list, excluding gossip and the kernel.
struct Membership {
    /// The time for one changed member, until the message to the kernel is ready; and the largest size of that message.
    change: String,
    bytes: usize,
    /// The time for an unchanged membership.
    unchanged: String,
    /// The time for the first membership, in which all members are new.
    first: String,
}
