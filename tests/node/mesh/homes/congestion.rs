//! Measures how a server and two homes on slow uplinks calm down after a disturbance. `CONGESTION_NODES` is the number of
//! nodes in each home, and `STARVED_SECONDS` the time without enough CPU.

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use super::long::failures;
use super::{TwoHomes, await_full_mesh};
use crate::internet::{Nat, nft};
use crate::link::{Limits, Link};

/// 512 kbit/s, with a queue of 2 s.
const UPLINK: Limits = Limits { bytes_per_second: 64_000, queue_bytes: 128_000 };
const OUTAGE: Duration = Duration::from_secs(45);
/// The period over which the traffic is counted.
const PERIOD: Duration = Duration::from_secs(30);
/// The number of periods that are measured after a disturbance. In the last one, the traffic must be calm.
const PERIODS_AFTER_OUTAGE: usize = 3;
const PERIODS_AFTER_STARVATION: usize = 10;
/// All nodes together get this many microseconds of CPU in 100 ms. At rest they need more.
const STARVED_QUOTA: u32 = 3_000;

fn number(name: &str, default: u16) -> u16 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Waits for one period, and returns the bytes a second that both homes have sent.
fn measure_rate(uplinks: &[Link<'_>; 2]) -> u64 {
    let sent = || uplinks.iter().map(|link| link.counters().sent_bytes).sum::<u64>();
    let before = sent();
    sleep(PERIOD);
    (sent() - before) / PERIOD.as_secs()
}

/// Cuts the first home off from the internet for [`OUTAGE`]. Its LAN keeps working.
fn cut_line(cluster: &TwoHomes) {
    let router = cluster.homes[0].namespace();
    let drops = "type filter hook forward priority 0; policy drop";
    nft(router, &format!("table ip outage {{ chain forward {{ {drops}; iifname switch oifname switch accept; }}; }}"));
    sleep(OUTAGE);
    nft(router, "delete table ip outage");
}

/// Puts all nodes into a cgroup with too little CPU, for `STARVED_SECONDS`.
fn starve(cluster: &TwoHomes) {
    let is_unified = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let (root, file) =
        if is_unified { ("/sys/fs/cgroup", "cpu.max") } else { ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us") };
    let cgroup = Path::new(root).join(format!("clusteros-starved-{}", std::process::id()));
    let enter = |cgroup: &Path| {
        for pid in cluster.nodes().into_iter().flat_map(|node| node.pids()) {
            fs::write(cgroup.join("cgroup.procs"), pid.to_string()).expect("a running process");
        }
    };

    fs::create_dir(&cgroup).expect("a cgroup");
    fs::write(cgroup.join(file), STARVED_QUOTA.to_string()).expect("a limit");
    enter(&cgroup);
    sleep(Duration::from_secs(number("STARVED_SECONDS", 300).into()));
    enter(Path::new(root));
    fs::remove_dir(&cgroup).expect("an empty cgroup");
}

/// Tags: benchmark
#[test]
#[ignore = "takes 20 minutes"]
fn two_homes_on_slow_uplinks_calm_down() {
    let count = u8::try_from(number("CONGESTION_NODES", 15)).expect("few nodes");
    let cluster = TwoHomes::start_in_turn([Nat::RandomPorts; 2], count);
    let nodes = cluster.nodes();
    let uplinks = cluster.homes.each_ref().map(|it| Link::limit(it.namespace(), "wire", UPLINK));

    // Only the last two of six periods count as rest: the earlier ones have the first rounds of hole punching and of
    // push/pull.
    let periods = [(); 6].map(|()| measure_rate(&uplinks));
    let at_rest = u64::midpoint(periods[4], periods[5]);
    let mut is_calm = true;
    eprintln!("{} nodes; at rest the homes send {at_rest} bytes a second; rates: {periods:?}", nodes.len());
    // At rest the homes may use a quarter of their two uplinks. Otherwise a storm of traffic could pass for rest.
    assert!(at_rest < 2 * u64::from(UPLINK.bytes_per_second) / 4, "{at_rest}");

    for (name, disturb, period_count) in [
        ("an outage", cut_line as fn(&TwoHomes), PERIODS_AFTER_OUTAGE),
        ("too little CPU", starve, PERIODS_AFTER_STARVATION),
    ] {
        disturb(&cluster);
        let periods = Vec::from_iter((0..period_count).map(|_| (measure_rate(&uplinks), failures(&nodes))));
        let pairs = nodes.iter().flat_map(|from| nodes.iter().map(move |to| (&from.node, &to.node)));
        let all_answer = pairs.filter(|(from, to)| from.key != to.key).all(|(from, to)| from.reaches(to));

        let (last_rate, _) = periods[period_count - 1];
        let ratio = last_rate as f64 / at_rest as f64;
        eprintln!("after {name}: {ratio:.2} times that, all pairs answer: {all_answer}; (rate, failures): {periods:?}");
        is_calm &= all_answer && ratio <= 2.0;
        await_full_mesh(&nodes);
    }
    assert!(is_calm);
}
