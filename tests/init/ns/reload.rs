//! Tests reloads of the unit table in a real PID 1.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, guest-slow

use std::fs;

use clusteros_init::units::control::request::SIGNAL;
use kit::need;
use kit::{Node, Plan, SOON, wait_until};

/// The value of a key in the status document.
fn status_field(node: &Node, name: &str) -> String {
    let text = node.read("run/cluster-os/status.json");
    let rest = text.split(&format!("\"{name}\":")).nth(1).unwrap_or_default();
    rest.split([',', '}', '\n']).next().unwrap_or_default().to_owned()
}

/// Like `status_field`, as a number; 0 if the value is not a number.
fn status_number(node: &Node, name: &str) -> u64 {
    status_field(node, name).parse().unwrap_or(0)
}

/// Replaces the unit table. `@` in `text` stands for the node's directory.
fn write_table(node: &Node, text: &str) {
    let new = node.dir.join("units.new");
    fs::write(&new, text.replace('@', &node.dir.display().to_string())).expect("a table");
    fs::rename(new, node.dir.join("units.toml")).expect("renamed");
}

/// Replaces the unit table, and waits until the reload has ended.
#[track_caller]
fn reload(node: &Node, text: &str) {
    let before = status_number(node, "ended");
    write_table(node, text);
    node.signal(libc::SIGHUP);
    wait_until("the reload ends", SOON, || {
        status_number(node, "ended") > before && status_field(node, "reading") == "false"
    });
}

/// The table section of a unit that appends its name to the file `starts` at each start. `more` are further keys.
fn unit(name: &str, more: &str) -> String {
    format!("[unit.{name}]\nexec = [\"sh\", \"-c\", \"echo {name} >> @/starts; exec sleep 1000\"]\n{more}\n")
}

/// The names of all units in the status document.
fn unit_names(node: &Node) -> Vec<String> {
    let text = node.read("run/cluster-os/status.json");
    let lines = text.lines().filter_map(|line| line.trim_start_matches(',').strip_prefix("{\"name\":\""));
    lines.filter_map(|line| Some(line.split('"').next()?.to_owned())).collect()
}

/// Tags: host, guest-slow, emulated
#[test]
fn a_reload_applies_only_the_differences() {
    need!(kit::no_namespaces());
    let all = |names: &[&str]| names.iter().map(|name| unit(name, "")).collect::<String>();
    let mut node = Plan::new("differs").table(&all(&["a", "b", "c"])).start();
    for name in ["a", "b", "c", "logd"] {
        node.wait_state(name, "up");
    }
    let pids = |node: &Node| ["a", "b", "c"].map(|name| node.unit_pid(name));
    let before = pids(&node);

    // The same table, and the same units in another order: no unit changes.
    reload(&node, &all(&["a", "b", "c"]));
    reload(&node, &all(&["c", "a", "b"]));
    assert_eq!(pids(&node), before);
    assert_eq!(status_number(&node, "generation"), 3);
    assert_eq!(status_number(&node, "ended"), 2);
    node.wait_for("out", "the unit table was read again: nothing changed; generation 2");

    // A changed restart policy applies from now on, without a restart.
    let policy = format!("{}{}{}", unit("a", "restart = \"never\""), unit("b", ""), unit("c", ""));
    reload(&node, &policy);
    assert_eq!(pids(&node), before);
    kit::kill(before[0].expect("a runs"), libc::SIGKILL);
    node.wait_state("a", "failed");
    node.wait_for("out", "1 changed in place; generation 4");

    // A changed command restarts only that unit. The failed unit stays failed.
    let other = policy.replace("echo b", "echo other");
    reload(&node, &other);
    node.wait_for("starts", "other");
    wait_until("b is another process", SOON, || node.unit_pid("b").is_some_and(|pid| Some(pid) != before[1]));
    let now = pids(&node);
    assert_eq!(now[2], before[2]);
    assert!(node.unit("a").contains("\"failed\""), "{}", node.unit("a"));

    // One unit is added, one is removed, and one is renamed.
    reload(&node, &format!("{}{}{}", unit("new", ""), unit("c", ""), unit("renamed", "")));
    node.wait_state("new", "up");
    node.wait_state("renamed", "up");
    wait_until("the others are gone", SOON, || unit_names(&node) == ["new", "c", "renamed", "logd"]);
    assert_eq!(node.unit_pid("c"), before[2]);
    assert!(!kit::lives(now[1].expect("b ran")));

    // A unit is disabled, and then enabled.
    let switched = |on| format!("{}{}", unit("c", &format!("enabled = {on}")), unit("new", ""));
    reload(&node, &switched(false));
    node.wait_state("c", "off");
    reload(&node, &switched(true));
    node.wait_state("c", "up");
    node.wait_for("starts", "new");
    assert_eq!(node.read("starts").matches("new").count(), 1);

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn an_invalid_table_is_reported_and_changes_nothing() {
    need!(kit::no_namespaces());
    let node = Plan::new("bad").table(&unit("a", "")).start();
    node.wait_state("a", "up");
    let pid = node.unit_pid("a");

    reload(&node, "[unit.a]\nexec = [\"sleep\", \"1\"]\nstop-timout = \"1s\"\n[unit.b]\n");
    let message = format!(
        "{}/units.toml:3:1: unable to read unit a: unknown key \"stop-timout\"; did you mean \"stop-timeout\"?",
        node.dir.display()
    );

    node.wait_for("out", "unable to reload the unit table: 2 mistakes; the running one stays");
    node.wait_for("out", &message);
    assert!(status_field(&node, "error").starts_with('"'), "{}", status_field(&node, "error"));
    assert_eq!(status_number(&node, "generation"), 1);
    assert_eq!(node.unit_pid("a"), pid);

    fs::remove_file(node.dir.join("units.toml")).expect("gone");
    node.signal(libc::SIGHUP);
    node.wait_for("out", "units.toml: no such file or directory; the running one stays");
    wait_until("that reload is counted", SOON, || status_number(&node, "ended") == 2);

    reload(&node, &unit("a", "restart = \"never\""));
    assert_eq!(status_number(&node, "generation"), 2);
    assert_eq!(node.unit_pid("a"), pid);
    assert_eq!(status_field(&node, "error"), "null");

    // Only root can read this copy of the table. `initctl reload --plan` compares a new table with it.
    let copy = "run/cluster-os/table/2/000.toml";
    assert_eq!(node.read(copy), node.read("units.toml"));
    let mode =
        std::os::unix::fs::PermissionsExt::mode(&fs::metadata(node.dir.join(copy)).expect("a copy").permissions());
    assert_eq!(mode & 0o777, 0o600);
    assert!(!node.dir.join("run/cluster-os/table/1").exists());
}

#[test]
fn an_empty_table_is_named_as_the_cause() {
    need!(kit::no_namespaces());
    let node = Plan::new("emptied").table(&unit("web", "")).start();
    node.wait_state("web", "up");
    reload(&node, "# all gone\n");
    node.wait_for("log/cluster-os/init.log", "units.toml: nothing is started of it; write a [unit.NAME]");
}

/// Tags: host
#[test]
fn a_thousand_reloads_lose_no_line_and_leave_nothing_behind() {
    need!(kit::no_namespaces());
    let speaker = "[unit.speaker]\nexec = [\"sh\", \"-c\", \"i=0; while :; do i=$((i+1)); echo line $i; [ $((i % 500)) != 0 ] || sleep 0.01; done\"]\nlog = { size = \"1G\" }\n";
    let table = |turn: u32| match turn % 4 {
        0 => speaker.to_owned(),
        1 => format!("{}{speaker}", unit("x", "ready = \"notify\"")),
        2 => format!("{}{speaker}{}", unit("y", ""), unit("x", "log = \"none\"")),
        _ => format!("{speaker}{}", unit("y", "log = { keep = 5 }")),
    };

    let mut node = Plan::new("thousand").table(&table(0)).start();
    node.wait_state("speaker", "up");
    node.wait_state("logd", "up");
    let pid = node.unit_pid("speaker");

    let is_full_run = std::env::var("NEED").as_deref() == Ok("all");
    let turns = if is_full_run { 1000 } else { 200 };
    for turn in 1..=4 {
        reload(&node, &table(turn));
    }
    // Waits until the added units are gone, and returns the number of descriptors of PID 1.
    let settled_descriptors = |node: &Node| {
        wait_until("only the speaker is left", SOON, || unit_names(node) == ["speaker", "logd"]);
        node.wait_state("logd", "up");
        // PID 1 releases the last resources of a removed unit at the next reload.
        reload(node, &table(0));
        node.wait_state("logd", "up");
        node.open_files().len()
    };

    let before = settled_descriptors(&node);
    for turn in 1..=turns {
        reload(&node, &table(turn));
    }

    let after = settled_descriptors(&node);
    assert_eq!(after, before, "descriptors");
    assert_eq!(node.unit_pid("speaker"), pid);

    let speaker_log = |node: &Node| node.read("log/cluster-os/speaker.log");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);

    let text = speaker_log(&node);
    let mut count = 0;
    for line in text.lines() {
        count += 1;
        assert!(line.ends_with(&format!(" line {count}")), "line {count} is {line:?}");
    }
    eprintln!("{turns} reloads, {count} lines, {after} descriptors before and after");
    assert!(count > 1000, "{count}");
}

#[test]
fn requests_and_crashes_during_reloads_are_not_lost() {
    need!(kit::no_namespaces());
    let table = |turn: u32| {
        let crash = "[unit.crash]\nexec = [\"sh\", \"-c\", \"exit 1\"]\nbackoff = \"1ms..5ms\"\n";
        let first = unit("first", &format!("stop-timeout = \"{}s\"", 9 + turn % 2));
        if turn.is_multiple_of(3) { format!("{first}{crash}{}", unit("more", "")) } else { format!("{crash}{first}") }
    };

    let mut node = Plan::new("meanwhile").table(&table(0)).start();
    node.wait_state("first", "up");
    let pid = node.unit_pid("first");

    for turn in 1..=100 {
        write_table(&node, &table(turn));
        node.signal(libc::SIGHUP);
        if turn.is_multiple_of(5) {
            node.signal(libc::SIGHUP);
            node.signal(libc::SIGUSR1);
        }
        // This number is not a valid request for any table.
        clusteros_init::sys::signal::queue(node.pid, SIGNAL, turn.cast_signed()).expect("queued");
        let ended = u64::from(turn);
        // Two HUPs may be merged into one reload, so the test waits for at most 90 reloads.
        wait_until("it goes on", SOON, || status_number(&node, "ended") >= ended.min(90));
    }

    node.signal(libc::SIGHUP);

    wait_until("the last is taken", SOON, || unit_names(&node).len() == 3 && status_field(&node, "reading") == "false");
    assert_eq!(node.unit_pid("first"), pid);
    // The last change may not be in the status document yet.
    wait_until("all are counted", SOON, || status_number(&node, "refused") >= 100);
    assert_eq!(status_number(&node, "refused"), 100);
    let out = node.read("out");
    assert!(!out.contains("unable to reload"), "{out}");
    wait_until("no zombie is left", SOON, || kit::zombies(node.pid) == 0);

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn a_reload_works_with_a_read_only_run_directory() {
    need!(kit::no_namespaces());
    let mut node = Plan::new("read-only")
        .table(&unit("a", ""))
        .started_as("sh -c 'mount -o remount,ro,bind /run && exec \"$@\"' sh {}")
        .start();
    node.wait_for("starts", "a");

    write_table(&node, &format!("{}{}", unit("a", ""), unit("b", "")));
    node.signal(libc::SIGHUP);

    node.wait_for("out", "the unit table was read again: 1 added; generation 2");
    node.wait_for("starts", "b");
    assert_eq!(node.read("starts"), "a\nb\n");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn a_reload_in_a_shutdown_is_refused() {
    need!(kit::no_namespaces());
    let deaf = "[unit.deaf]\nexec = [\"sh\", \"-c\", \"trap '' TERM; echo up >> @/starts; until [ -e @/go ]; do sleep 0.02; done\"]\nstop-timeout = \"10m\"\n";
    let mut node = Plan::new("refused").table(deaf).arguments(kit::LONG_BUDGET).start();
    node.wait_for("starts", "up");
    node.signal(libc::SIGTERM);
    node.wait_for("out", "stopping deaf");
    node.signal(libc::SIGHUP);
    node.wait_for("out", "unable to reload the unit table: the node is shutting down; the running one stays");
    fs::write(node.dir.join("go"), "").expect("a file");
    assert_eq!(node.end(), 0);
}

#[cfg(feature = "ctl")]
#[test]
fn initctl_plans_and_performs_a_reload() {
    need!(kit::no_namespaces());
    let all = |names: &[&str]| names.iter().map(|name| unit(name, "")).collect::<String>();
    let node = Plan::new("person-reloads").table(&all(&["a", "b", "c", "idle"])).start();
    for name in ["a", "b", "c", "idle", "logd"] {
        node.wait_state(name, "up");
    }
    let pid = node.pid.to_string();
    let ask = |arguments: &[&str]| crate::initctl_status::initctl(&[arguments, &["--pid", &pid]].concat());
    let prints = |out: &str| (Some(0), out.to_owned(), String::new());

    assert_eq!(ask(&["reload", "--plan"]), prints("nothing changes\n"));
    assert_eq!(ask(&["reload"]), prints("nothing changes\n"));
    assert_eq!(status_number(&node, "generation"), 2);
    assert_eq!(ask(&["stop", "idle", "--wait"]).0, Some(0));

    write_table(
        &node,
        &format!(
            "{}{}{}{}",
            unit("new", ""),
            unit("a", "backoff = \"1s\"\nstop-timeout = \"3s\""),
            unit("b", "env = { A = \"1\" }"),
            unit("idle", "env = { A = \"1\" }")
        ),
    );
    let plan = "\
UNIT  WHAT              WHY
new   added             now in the table
a     changed in place  backoff, stop-timeout
b     restarted         env
idle  changed in place  env
c     removed           removed from the table
";
    let before = node.unit_pid("b");
    assert_eq!(ask(&["reload", "--plan"]), prints(plan));
    assert_eq!(status_number(&node, "generation"), 2);
    assert_eq!(node.unit_pid("b"), before);
    assert_eq!(ask(&["reload"]), prints(plan));
    assert_eq!(status_number(&node, "generation"), 3);
    wait_until("it is done", SOON, || unit_names(&node) == ["new", "a", "b", "idle", "logd"]);
    wait_until("b is another process", SOON, || node.unit_pid("b").is_some_and(|pid| Some(pid) != before));
    node.wait_state("new", "up");
    kit::assert_contains(node.unit("idle"), "\"off\"");

    write_table(&node, "[unit.a]\nexec = [\"sleep\", \"1\"]\nreday = \"exec\"\n");
    let dir = node.dir.display();
    let error_message = |root: &str| {
        format!("{root}{dir}/units.toml:3:1: unable to read unit a: unknown key \"reday\"; did you mean \"ready\"?\n")
    };
    // With `--plan`, initctl reads the table itself, so the path in the error begins with the node's root.
    let failed =
        |root: &str, text: &str| (Some(78), String::new(), format!("{}initctl: error: {text}\n", error_message(root)));
    let root = format!("/proc/{pid}/root");
    assert_eq!(
        ask(&["reload", "--plan"]),
        failed(&root, "unable to use this table: 1 mistake; a reload would change nothing")
    );
    assert_eq!(ask(&["reload"]), failed("", "unable to reload the unit table: 1 mistake; the running one stays"));
    let (_, out, _) = ask(&["status"]);
    assert!(out.replace("\n  ", " ").contains("the last reload of the unit table was refused"), "{out}");
    assert_eq!(status_number(&node, "generation"), 3);

    // A request for an older generation of the table.
    let stop = clusteros_init::units::unit::Request {
        unit: clusteros_init::units::unit::UnitId(0),
        wish: clusteros_init::units::unit::Operation::Stop,
    };
    let old = clusteros_init::units::control::request::number(stop, 2);
    clusteros_init::sys::signal::queue(node.pid, SIGNAL, old).expect("queued");
    node.wait_for("out", "it was made for another unit table; nothing was changed, ask again");
    kit::assert_contains(node.unit("new"), "\"up\"");
}

#[test]
fn a_forwarded_hup_does_not_reload_the_table() {
    need!(kit::no_namespaces());
    let web = "trap 'echo hup >>@/got' HUP; echo up >>@/got; while :; do sleep 0.02; done";
    let table = format!("[unit.web]\nexec = [\"sh\", \"-c\", \"{web}\"]\nforward = [\"HUP\"]\n");
    let mut node = Plan::new("hup").table(&table).start();
    node.wait_for("got", "up");
    node.wait_state("web", "up");

    node.signal(libc::SIGHUP);
    node.wait_for("got", "up\nhup\n");
    node.wait_for("out", "pid 0 user 0 sends HUP: it is passed on to web; `initctl reload` reads the unit table again");
    assert_eq!(status_number(&node, "generation"), 1);
    assert_eq!(status_number(&node, "ended"), 0);

    // `initctl reload` sends HUP with a special value, which PID 1 does not forward.
    let sent = clusteros_init::sys::signal::queue(
        node.pid,
        libc::SIGHUP,
        clusteros_init::units::control::signal::FORCE_RELOAD,
    );
    assert!(sent.is_ok(), "{sent:?}");
    wait_until("the table is read again", SOON, || status_number(&node, "ended") == 1);
    assert_eq!(node.read("got"), "up\nhup\n");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn an_exit_during_a_reload_signals_no_process_of_another_unit() {
    need!(kit::no_namespaces());
    let web = unit("web", "");
    let worker = "trap 'echo asked >> @/asked; exit' TERM; echo works >> @/works; while :; do sleep 0.05; done";
    let db = format!("[unit.db]\nexec = [\"sh\", \"-c\", \"({worker}) & wait\"]\n");
    let mut node = Plan::new("ends-during-reload").table(&format!("{web}{db}")).start();
    node.wait_state("web", "up");
    node.wait_for("works", "works");
    let first = node.unit_pid("web").expect("web runs");
    let before = kit::children(node.pid);

    // The table is a FIFO, so the test controls when the reader process exits. Both it and `web` exit while PID 1 is
    // stopped.
    let table = node.dir.join("units.toml");
    fs::remove_file(&table).expect("gone");
    nix::unistd::mkfifo(&table, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
    node.signal(libc::SIGHUP);
    let mut pipe = fs::File::options().write(true).open(&table).expect("its reader");
    node.pause();
    let text = format!("{db}{web}").replace('@', &node.dir.display().to_string());
    std::io::Write::write_all(&mut pipe, text.as_bytes()).expect("the table");
    drop(pipe);
    kit::kill(first, libc::SIGKILL);
    wait_until("both have ended", SOON, || {
        kit::children(node.pid).iter().filter(|pid| kit::lives(**pid)).count() < before.len()
    });
    node.resume();

    node.wait_for("out", "nothing changed; generation 2");
    wait_until("web runs again", SOON, || node.unit_pid("web").is_some_and(|pid| pid != first));
    assert_eq!(node.read("asked"), "");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn a_stopping_service_keeps_its_notify_socket_after_a_reload() {
    need!(kit::no_namespaces());
    let script = "import os, signal, socket, time
def say(text): socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(text, os.environ['NOTIFY_SOCKET'])
def end(*_):
  say(b'EXTEND_TIMEOUT_USEC=30000000\\nSTATUS=flushing')
  while not os.path.exists('@/go'): time.sleep(0.01)
  open('@/written', 'w').write('all'); os._exit(0)
signal.signal(signal.SIGTERM, end); say(b'READY=1')
while True: time.sleep(1000)";
    let notify = format!("[unit.db]\nexec = [\"python3\", \"-c\", {script:?}]\nready = \"notify\"\n");

    let mut node = Plan::new("stops-heard").table(&notify).start();
    node.wait_state("db", "up");

    reload(&node, "[unit.db]\nexec = [\"sh\", \"-c\", \"echo ${NOTIFY_SOCKET-none} > @/socket; exec sleep 1000\"]\n");
    wait_until("it is heard", SOON, || node.unit("db").contains("flushing"));

    fs::write(node.dir.join("go"), "").expect("a file");
    node.wait_for("socket", "none");
    assert_eq!(node.read("written"), "all");
    wait_until("its socket is gone", SOON, || !node.dir.join("run/cluster-os/notify/db.sock").exists());

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[cfg(feature = "ctl")]
#[test]
fn a_reload_warns_of_a_bind_mounted_table_whose_source_was_replaced() {
    need!(kit::no_namespaces());
    let mount = "cp @/units.toml @/outside.toml && mount --bind @/outside.toml @/units.toml && exec \"$0\" \"$@\"";
    let node = Plan::new("mounted").table(&unit("a", "")).started_as(&format!("sh -c '{mount}' {{}}")).start();
    node.wait_state("a", "up");
    let pid = node.pid.to_string();
    assert_eq!(crate::initctl_status::initctl(&["reload", "--pid", &pid]).2, "");

    std::fs::write(node.dir.join("new.toml"), unit("b", "")).expect("another table");
    std::fs::rename(node.dir.join("new.toml"), node.dir.join("outside.toml")).expect("replaced");
    let (code, out, err) = crate::initctl_status::initctl(&["reload", "--pid", &pid]);

    assert_eq!((code, out.as_str()), (Some(0), "nothing changes\n"));
    assert!(
        err.contains("/units.toml is still the old file: it is mounted by itself, and was replaced outside"),
        "{err}"
    );
}
