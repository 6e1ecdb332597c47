//! Tests an upgrade of a running node: `clusteros-init` and `logd` are replaced by renames.
//!
//! In tables and commands, `@` stands for the node's directory.
//!
//! Tags: host, loop

use std::fs;
use std::path::Path;

use clusteros_init::sys::signal::queue;
use clusteros_init::units::control::request::{SIGNAL, number};
use clusteros_init::units::unit::{Operation, Request, UnitId};

use crate::log_lines::COUNTER;
use crate::reexec::{Reexecs, programs, reexec_counts, replace_program};
use kit::need;
use kit::{Node, Plan, SOON, wait_until};

/// Queues a request for the unit with this index in this generation of the table.
#[track_caller]
fn queue_request(node: &Node, unit: u16, wish: Operation, generation: u64) {
    let sent = queue(node.pid, SIGNAL, number(Request { unit: UnitId(unit), wish }, generation));
    assert!(sent.is_ok(), "{wish:?}: {sent:?}");
}

#[test]
fn logd_is_upgraded_with_pid_1_and_loses_no_line() {
    need!(kit::no_namespaces());
    let directory = programs("upgrade");
    let init = directory.join("clusteros-init");
    let logd = directory.join("logd");
    let replace = |path: &Path| replace_program(path, Some(&fs::read(path).expect("the program")));

    let mut node = Plan::new("upgrade").program(&init).table(COUNTER).output(std::process::Stdio::null()).start();
    node.wait_state("count", "up");
    node.wait_state("logd", "up");
    let counter_pid = node.unit_pid("count");
    let mut logd_pid = node.unit_pid("logd").expect("its pid");

    for round in 1..=2 {
        replace(&logd);
        replace(&init);
        node.signal(libc::SIGUSR2);
        wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::on_request(round));
        wait_until("the new logd runs", SOON, || node.unit_pid("logd").is_some_and(|pid| pid != logd_pid));
        node.wait_state("logd", "up");
        logd_pid = node.unit_pid("logd").expect("its pid");
        assert_eq!(kit::exe(logd_pid), Some(logd.clone()));
        assert_eq!(kit::exe(node.pid), Some(init.clone()));
    }

    // If its program is the same, logd is not restarted.
    node.signal(libc::SIGUSR2);
    wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::on_request(3));
    assert_eq!(node.unit_pid("logd"), Some(logd_pid));

    // The unit with index 1 is logd.
    queue_request(&node, 1, Operation::Restart, 1);
    wait_until("it is restarted", SOON, || node.unit_pid("logd").is_some_and(|pid| pid != logd_pid));
    node.wait_state("logd", "up");
    assert_eq!(node.unit_pid("count"), counter_pid);

    wait_until("a file is full", SOON, || node.dir.join("log/cluster-os/count.log.1").exists());
    node.signal(libc::SIGTERM);
    node.end();

    let files = (1..100).rev().map(|number| node.read(&format!("log/cluster-os/count.log.{number}")));
    let text: String = files.chain([node.read("log/cluster-os/count.log")]).collect();
    let numbers = text.lines().filter_map(|line| line.split_once(' ')?.1.parse::<u64>().ok());
    let numbers: Vec<u64> = numbers.collect();

    assert!(numbers.len() > 10_000, "{} lines", numbers.len());
    // The last line may be incomplete, since the unit was stopped while it wrote.
    let whole = &numbers[..numbers.len() - 1];
    assert_eq!(whole.windows(2).find(|pair| pair[1] != pair[0] + 1), None, "a line is lost or there twice");

    fs::remove_dir_all(directory).expect("removed");
}

/// Tags: host, loop, guest-slow
#[test]
fn a_unit_keeps_its_original_stop_command_over_reload_and_reexec() {
    need!(kit::no_namespaces());
    let table = |word: &str| {
        format!(
            "[unit.mount]\ntype = \"oneshot\"\nexec = [\"true\"]\nfinish = [\"true\"]\n\
             stop = [\"sh\", \"-c\", \"echo {word} >>@/undone\"]\n"
        )
    };
    let mut node = Plan::new("undone").table(&table("old")).start();
    node.wait_state("mount", "done");

    let new = table("new").replace('@', &node.dir.display().to_string());
    fs::write(node.dir.join("units.toml"), new).expect("another table");
    node.signal(libc::SIGHUP);
    node.wait_for("run/cluster-os/status.json", "\"generation\":2");

    for round in 1..=2 {
        node.signal(libc::SIGUSR2);
        wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::on_request(round));
    }

    queue_request(&node, 0, Operation::Restart, 2);
    node.wait_for("undone", "old\n");
    wait_until("it is done again", SOON, || node.unit("mount").contains("\"restarts\":1"));
    node.wait_state("mount", "done");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
    assert_eq!(node.read("undone"), "old\nnew\n");
}
