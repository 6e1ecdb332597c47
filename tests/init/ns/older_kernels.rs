//! Tests PID 1 on limited kernels: without newer system calls, without the resource limit that PID 1 uses to mark a
//! unit's processes, and with a notify message whose sender has no pid. `tests/init/gvisor.sh` tests the real gVisor.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop, guest-slow

use std::os::unix::net::UnixDatagram;

use crate::daemons_and_volumes::{daemon, wait_for_daemon};
use crate::initctl_status::initctl;
use crate::seccomp_filter::refusing;
use crate::supervision::python;
use kit::need;
use kit::{Node, Plan, SOON, wait_until};

#[track_caller]
fn request(node: &Node, arguments: &[&str]) {
    let (code, _, err) = initctl(&[arguments, &["--pid", &node.pid.to_string()]].concat());
    assert_eq!(code, Some(0), "{arguments:?}: {err}{}", node.read("out"));
}

/// Runs daemons, a job, requests and a re-exec with only the system calls of Linux `version`.
fn units_work_on(version: &str) {
    // A reload of `killer` kills its old process, so only the pid file can name the new one. That file is on a tmpfs,
    // behind a symbolic link.
    let table = daemon("killer", "true", "true", "").replace("@/killer.pid", "@/link/killer.pid")
        + "[unit.job]\ntype = \"oneshot\"\nexec = [\"echo\", \"saved\"]\nschedule = \"every 1s\"\n[unit.named]\n"
        + &python(
            "new = os.fork()\nif new:\n  with open('@/named.pid', 'w') as file: file.write(str(new))\n  \
             say('MAINPID=%d\\nREADY=1' % new); os.wait()\ntime.sleep(1000)",
        );
    let mount = "sh -c 'mkdir @/memory && mount -t tmpfs none @/memory && ln -s memory @/link && exec \"$@\"' sh ";
    let filter = refusing(version, &std::env::current_exe().expect("our own path"));

    let mut node = Plan::new("older").table(&table).started_as(&format!("{mount}{filter}")).start();
    let file = format!("/proc/{}/root{}/memory/killer.pid", node.pid, node.dir.display());
    let old = wait_for_daemon(&node, "killer", &file, 0);
    let named = wait_for_daemon(&node, "named", "named.pid", 0);

    request(&node, &["reexec"]);
    request(&node, &["reload", "killer"]);
    wait_for_daemon(&node, "killer", &file, old);
    for unit in ["killer", "named"] {
        assert!(node.unit(unit).contains("\"restarts\":0"), "{}", node.read("out"));
    }

    // The main process of `named` is reaped by its parent, which keeps running. So PID 1 gets no SIGCHLD.
    kit::kill(named, libc::SIGKILL);
    let named = wait_for_daemon(&node, "named", "named.pid", named);
    request(&node, &["stop", "named", "--wait"]);
    assert!(!kit::lives(named));

    node.wait_for("out", "| saved");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0, "{}", node.read("out"));
}

#[test]
fn units_work_on_linux_4_18() {
    need!(kit::no_namespaces());
    units_work_on("4.18");
}

#[test]
fn units_work_on_linux_5_4() {
    need!(kit::no_namespaces());
    units_work_on("5.4");
}

#[test]
fn units_work_on_linux_5_15() {
    need!(kit::no_namespaces());
    units_work_on("5.15");
}

/// Starts a node with one daemon, without cgroups, and with hard `limits` that PID 1 cannot raise.
#[track_caller]
fn start_with_limits(limits: &str, keys: &str) -> Node {
    let exec = ["sh", "-c", "setsid sh -c 'sleep 1000 & echo $! >@/d.pid'"];
    let command = format!(
        "sh -c 'mount -t tmpfs none /sys/fs/cgroup; exec \"$@\"' sh prlimit {limits} setpriv --bounding-set=-sys_resource {{}}"
    );
    let table = format!("[unit.d]\nexec = {exec:?}\npid-file = \"@/d.pid\"\n{keys}\n");
    Plan::new("limited").table(&table).started_as(&command).start()
}

/// Without cgroups, PID 1 marks the processes of a unit by a special value in an otherwise unused resource limit.
#[test]
fn another_limit_marks_a_daemon_if_the_first_is_taken() {
    need!(kit::no_namespaces());
    for (limits, keys) in [("--rttime=1000000", ""), ("--rss=1000000", "rlimits = { rttime = 1000000 }")] {
        let node = start_with_limits(limits, keys);
        let daemon = wait_for_daemon(&node, "d", "d.pid", 0);
        request(&node, &["stop", "d", "--wait"]);
        assert!(!kit::lives(daemon));
    }
}

#[test]
fn a_daemon_that_cannot_be_marked_is_refused() {
    need!(kit::no_namespaces());
    let node = start_with_limits("--rttime=1000000 --rss=1000000 --locks=1000", "");
    node.wait_for("out", "unable to follow the pid-file of d: there are no cgroups");
    node.wait_for("out", "unable to follow or stop programs that go into the background");
    node.wait_for("out", "unable to start d");
    assert_eq!(node.read("d.pid"), "", "{}", node.read("out"));
    assert!(!node.read("out").contains("all the same"), "{}", node.read("out"));
}

#[test]
fn odd_notify_messages_do_not_break_a_reexec() {
    need!(kit::no_namespaces());
    // The unit sends extreme numbers and unusual characters. The re-exec at the end reads them from the snapshot.
    let unit = python(
        "say('MAINPID=1\\nMAINPID=2147483647\\nWATCHDOG_USEC=%d\\nREADY=1\\nRELOADING=1' % (2**64 - 1))\n\
         say('STOPPING=1\\nEXTEND_TIMEOUT_USEC=%d\\nSTATUS=odd\"\\\\\\0\\x7f\\ufeff\\uffff' % (2**64 - 1)); time.sleep(1000)",
    );
    let table = format!("[unit.odd]\n{unit}[unit.quiet]\nexec = [\"sleep\", \"1000\"]\nwatchdog = \"1h\"\n");

    let node = Plan::new("messages").table(&table).start();
    node.wait_state("quiet", "up");
    wait_until("its status has arrived", SOON, || node.unit("odd").contains('\u{ffff}'));

    // This process is outside the node's pid namespace.
    let socket = UnixDatagram::unbound().expect("a socket");
    socket.send_to(b"READY=1", node.dir.join("run/cluster-os/notify/quiet.sock")).expect("sent");
    node.wait_for("out", "process 0 is not its main process");

    request(&node, &["reexec"]);
}
