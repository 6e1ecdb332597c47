//! Tests `initctl status` and `initctl logs` from outside a node's namespaces.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, guest-slow

use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use kit::need;
use kit::{Plan, SOON, wait_until};

/// Runs `initctl`. Returns its exit code, its output and its errors.
pub fn initctl(arguments: &[&str]) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } =
        Command::new(kit::beside_init("initctl")).args(arguments).output().expect("initctl");
    (status.code(), String::from_utf8_lossy_owned(stdout), String::from_utf8_lossy_owned(stderr))
}

#[test]
fn status_is_current_and_is_not_printed_to_the_log() {
    need!(kit::no_namespaces());
    let node = Plan::new("asked").table("[unit.web]\nexec = [\"sleep\", \"1000\"]\n").start();
    node.wait_state("web", "up");
    node.wait_state("logd", "up");
    let pid = node.pid.to_string();

    // The status document reappears only if PID 1 answers the request.
    std::fs::remove_file(node.dir.join("run/cluster-os/status.json")).expect("the status document");
    let (code, out, err) = initctl(&["status", "--pid", &pid]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert!(out.starts_with("UNIT "), "{out}");
    assert!(out.ends_with("2 of 2 units up\n"), "{out}");

    let (code, out, err) = initctl(&["status", "--json", "--pid", &pid]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert_eq!(out, node.read("run/cluster-os/status.json"));

    // USR1 from an operator prints the table. The commands above must not have printed it.
    node.signal(libc::SIGUSR1);
    node.wait_for("out", "2 of 2 units up");
    assert_eq!(node.read("out").matches("2 of 2 units up").count(), 1, "{}", node.read("out"));
}

#[test]
fn metrics_are_those_of_the_units() {
    need!(kit::no_namespaces());
    let table = "[unit.web]\nexec = [\"sleep\", \"1000\"]\n\
                 [unit.bad]\nexec = [\"sh\", \"-c\", \"exit 3\"]\nrestart = \"never\"\n\
                 [unit.spare]\nexec = [\"true\"]\nenabled = false\n";
    let node = Plan::new("metrics").table(table).start();
    node.wait_state("web", "up");
    node.wait_state("bad", "failed");

    let (code, out, err) = initctl(&["metrics", "--pid", &node.pid.to_string()]);

    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    for line in [
        "# TYPE clusteros_unit_up gauge",
        "clusteros_unit_up{unit=\"web\"} 1",
        "clusteros_unit_up{unit=\"bad\"} 0",
        "clusteros_unit_restarts_total{unit=\"web\"} 0",
        "clusteros_unit_last_exit_code{unit=\"bad\"} 3",
    ] {
        assert!(out.lines().any(|known| known == line), "{line} is not in:\n{out}");
    }

    assert!(!out.contains("clusteros_unit_up{unit=\"spare\"}"), "{out}");
    let started = |line: &str| line.starts_with("clusteros_unit_start_time_seconds{unit=\"web\"} 1");
    assert!(out.lines().any(started), "{out}");
    for (unit, reason) in [("bad", "exited"), ("spare", "disabled")] {
        assert!(node.unit(unit).contains(&format!("\"reason\":\"{reason}\"")), "{}", node.unit(unit));
    }
}

#[test]
fn status_fails_for_an_unhealthy_node() {
    need!(kit::no_namespaces());
    let program = format!("/no/such/program/{}", "long".repeat(20));
    let table = format!("[unit.a]\nexec = [\"{program}\"]\n[unit.b]\nexec = [\"sleep\", \"9\"]\nneeds = [\"a\"]\n");
    let node = Plan::new("unwell").table(&table).start();
    node.wait_state("b", "waiting");
    node.wait_state("a", "backoff");

    let (code, out, _) = initctl(&["status", "--pid", &node.pid.to_string()]);

    assert_eq!(code, Some(1), "{out}");
    assert!(out.contains("b is waiting for a (backoff)"), "{out}");
    // The failure reason is neither truncated nor wrapped, so `grep` finds the full path on the unit's line.
    assert!(out.lines().any(|line| line.starts_with("a ") && line.contains(&program)), "{out}");
}

#[test]
fn logs_are_read_from_outside_and_outlive_the_node() {
    need!(kit::no_namespaces());
    let table = "[unit.web]\nexec = [\"sh\", \"-c\", \"echo hello; exec sleep 1000\"]\n";
    let mut node = Plan::new("outside").table(table).start();
    node.wait_for("log/cluster-os/web.log", "hello\n");
    node.wait_for("log/cluster-os/init.log", "web is up");
    let pid = node.pid.to_string();

    let (code, out, err) = initctl(&["logs", "web", "--pid", &pid]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert!(out.ends_with("Z hello\n"), "{out}");
    assert_eq!(out.lines().count(), 1, "{out}");

    let (_, out, _) = initctl(&["logs", "--pid", &pid]);
    assert!(out.contains("web  | "), "{out}");
    assert!(out.contains("init | "), "{out}");
    assert!(out.contains("web is up"), "{out}");

    for arguments in [["logs", "web.service"], ["status", "web.service"], ["restart", "web.service"]] {
        assert_eq!(initctl(&[&arguments[..], &["--pid", &pid]].concat()).0, Some(0), "{arguments:?}");
    }

    let (code, _, err) = initctl(&["logs", "wep", "--pid", &pid]);
    assert_eq!(code, Some(1));
    assert!(err.ends_with("did you mean \"web\"?\n"), "{err}");

    node.signal(libc::SIGTERM);
    node.end();
    // `--root` expects the logs in `var/log`.
    let root = node.dir.join("root");
    std::fs::create_dir_all(root.join("var")).expect("a root");
    std::os::unix::fs::symlink(node.dir.join("log"), root.join("var/log")).expect("its logs");

    let (code, out, _) = initctl(&["logs", "init", "web", "--root", &root.display().to_string()]);
    assert_eq!(code, Some(0));
    assert!(out.contains("Z hello\n"), "{out}");
    assert!(out.contains("init | "), "{out}");
}

#[test]
fn status_shows_the_history_of_a_unit() {
    need!(kit::no_namespaces());
    let script = "[ -e @/been ] && { echo second; exec sleep 1000; }; : >@/been; echo first; exit 7";
    let table = format!(
        "[unit.a]\nexec = [\"sleep\", \"1000\"]\n[unit.web]\nexec = [\"sh\", \"-c\", \"{script}\"]\nready = \"notify\"\nneeds = [\"a\"]\n"
    );
    let node = Plan::new("past").table(&table).start();
    node.wait_for("log/cluster-os/web.log", "second\n");
    let pid = node.pid.to_string();

    let (code, out, err) = initctl(&["status", "web", "--pid", &pid]);
    // The unit never reports readiness.
    assert_eq!((code, err.as_str()), (Some(3), ""), "{out}");
    let lines: Vec<&str> = out.lines().collect();
    let has_line_with = |part: &str| lines.iter().any(|line| line.contains(part));
    assert!(out.starts_with("web: starting for "), "{out}");
    assert!(has_line_with("  last exit    exit 7"), "{out}");
    assert!(has_line_with("  needs        a (up)"), "{out}");
    assert!(has_line_with("  backoff "), "{out}");
    assert!(has_line_with("it exited with status 7"), "{out}");
    assert!(has_line_with("Z second"), "{out}");

    let (code, out, _) = initctl(&["logs", "web", "--previous", "--pid", &pid]);
    assert_eq!(code, Some(0), "{out}");
    assert!(out.ends_with("Z first\n"), "{out}");
    assert_eq!(out.lines().count(), 1, "{out}");

    let (code, out, _) = initctl(&["boot-chart", "--text", "--pid", &pid]);
    assert_eq!(code, Some(0), "{out}");
    assert!(out.contains(" units ready after "), "{out}");
    assert!(out.contains("\nweb "), "{out}");

    let (code, out, _) = initctl(&["graph", "--pid", &pid]);
    assert_eq!(code, Some(0), "{out}");
    assert!(out.contains("\"web\" -> \"a\""), "{out}");

    assert_eq!(initctl(&["list", "--pid", &pid]).1.lines().filter(|name| *name == "web").count(), 1);
}

#[test]
fn status_watch_reports_the_end_of_the_node() {
    need!(kit::no_namespaces());
    let mut node = Plan::new("watched").table("[unit.web]\nexec = [\"sleep\", \"1000\"]\n").start();
    node.wait_state("web", "up");

    let mut watching = Command::new(kit::beside_init("initctl"))
        .args(["status", "--watch", "--json", "--pid", &node.pid.to_string()])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("initctl");
    let mut first = String::new();
    BufReader::new(watching.stdout.as_mut().expect("piped")).read_line(&mut first).expect("a document");

    node.signal(libc::SIGKILL);
    node.end();

    wait_until("it ends", SOON, || watching.try_wait().expect("a child").is_some());
    let output = watching.wait_with_output().expect("ended");
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        "initctl: error: unable to wait for a change: the node has ended; nothing more is shown\n"
    );
}

#[test]
fn the_status_of_a_unit_omits_log_lines_from_before_the_boot() {
    need!(kit::no_namespaces());
    let old = "sh -c 'mkdir @/log/cluster-os && echo 2020-01-01T00:00:00.000Z earlier >@/log/cluster-os/web.log && exec \"$@\"' sh {}";
    let table = "[unit.web]\nexec = [\"sh\", \"-c\", \"echo today; exec sleep 1000\"]\n";
    let node = Plan::new("today").table(table).started_as(old).start();
    node.wait_for("log/cluster-os/web.log", "today");
    node.wait_state("web", "up");
    let pid = node.pid.to_string();

    let (code, out, err) = initctl(&["status", "web", "--pid", &pid]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert!(out.contains("Z today\n"), "{out}");
    assert!(!out.contains("earlier"), "{out}");

    kit::assert_contains(initctl(&["logs", "web", "--pid", &pid]).1, "earlier");
}
