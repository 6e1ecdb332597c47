//! Tests the startup with a unit table whose read hangs, or that is missing.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, guest-slow

use std::time::{Duration, Instant};

use kit::need;
use kit::{Plan, SOON, wait_until};

#[test]
fn term_ends_pid_1_while_the_read_of_its_table_hangs() {
    need!(kit::no_namespaces());
    let pipe = "sh -c 'mkfifo @/pipe && exec \"$@\"' sh {}";
    let mut node = Plan::new("hangs").started_as(pipe).arguments(&["--units", "@/pipe"]).start();
    wait_until("signals are blocked", SOON, || node.fact("SigBlk").starts_with('f'));
    let began = Instant::now();
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
    assert!(began.elapsed() < Duration::from_secs(9), "{:?}", began.elapsed());
    assert!(
        node.read("out").contains("told to end before the unit table was read; nothing was started"),
        "{}",
        node.read("out")
    );

    // The table may be read from a pipe, as long as a writer supplies it.
    let node = Plan::new("piped").started_as(pipe).arguments(&["--units", "@/pipe"]).start();
    std::fs::write(node.dir.join("pipe"), "[unit.web]\nexec = [\"sleep\", \"1000\"]\n").expect("written");
    node.wait_state("web", "up");
}

#[test]
fn a_machine_without_a_table_starts_the_last_good_or_the_built_in_one() {
    need!(kit::no_namespaces());
    let with_last_good_table = "sh -c 'mkdir -p /var/lib/cluster-os/last-good-table && echo \"[unit.web]\nexec = [\\\"sleep\\\", \\\"1000\\\"]\" \
                >/var/lib/cluster-os/last-good-table/000.toml && exec \"$@\"' sh {}";
    let node = Plan::new("had").started_as(with_last_good_table).arguments(&["--mode", "appliance"]).start();
    node.wait_state("web", "up");
    assert!(node.read("out").contains("the unit table is missing; starting the last good one"), "{}", node.read("out"));

    // If `node-agent` is in `PATH`, PID 1 falls back to the built-in table of a node.
    let with_node_agent =
        "sh -c 'mkdir @/bin && ln -s /bin/true @/bin/node-agent && PATH=@/bin:$PATH exec \"$@\"' sh {}";
    let node = Plan::new("shipped").started_as(with_node_agent).arguments(&["--mode", "appliance"]).start();
    node.wait_state("identity", "done");
    assert!(node.read("out").contains("starting the one that is shipped"), "{}", node.read("out"));

    let node = Plan::new("image").started_as(with_node_agent).start();
    node.wait_state("identity", "done");
    assert!(node.read("out").contains("starting the built-in table of a node"), "{}", node.read("out"));

    let node = Plan::new("bare").arguments(&["--mode", "appliance"]).start();
    node.wait_for("out", "unable to find a last good unit table; starting a shell on the console alone");

    // A container does not use the last good table.
    let mut node = Plan::new("container").started_as(with_last_good_table).start();
    assert_eq!(node.end(), 78);
    assert!(node.read("out").contains("there is neither a command nor"), "{}", node.read("out"));
}
