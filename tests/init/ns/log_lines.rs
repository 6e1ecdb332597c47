//! Tests the log lines of units on a real node: where they are written, and that none is lost.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, guest-slow

use std::io::Read;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use nix::libc;

use crate::initctl_status::initctl;
use kit::need;
use kit::{EVENTUALLY, Plan, SOON, wait_until};

/// Makes the shell stay PID 1, with the program as its child.
const BELOW_AN_INIT: &str = "\"$@\"; exit;";

#[test]
fn lines_go_where_the_table_says() {
    need!(kit::no_namespaces());
    let echo_exec = |what: &str| format!("exec = [\"sh\", \"-c\", \"echo {what}; exec sleep 1000\"]\n");
    let table = format!(
        "[unit.kept]\n{}[unit.straight]\nlog = \"inherit\"\n{}[unit.silent]\nlog = \"none\"\n\
         exec = [\"sh\", \"-c\", \"echo not shown; touch @/spoken; exec sleep 1000\"]\n\
         [unit.much]\nexec = [\"sh\", \"-c\", \"until [ -e @/go ]; do sleep 0.01; done; exec seq 50000\"]\ntype = \"oneshot\"\nlog = {{ size = \"64K\", keep = 2 }}\n\
         [unit.json]\nexec = [\"sh\", \"-c\", \"echo '{{\\\"a\\\":1}}'; exec sleep 1000\"]\nlog = {{ prefix = false }}\n",
        echo_exec("hear me"),
        echo_exec("as it is")
    );

    let node = Plan::new("where").table(&table).start();

    node.wait_for("out", "kept | hear me\n");
    node.wait_for("log/cluster-os/kept.log", "Z hear me\n");
    wait_until("the inherited line", SOON, || node.read("out").lines().any(|line| line == "as it is"));
    wait_until("the line without a name", SOON, || node.read("out").lines().any(|line| line == "{\"a\":1}"));
    node.wait_for("log/cluster-os/json.log", "Z {\"a\":1}\n");
    wait_until("the silent one spoke", SOON, || node.dir.join("spoken").exists());

    std::fs::write(node.dir.join("go"), "").expect("a file");
    node.wait_for("log/cluster-os/much.log", " 50000\n");
    let much = |end: &str| node.dir.join(format!("log/cluster-os/much.log{end}"));
    assert!(much(".1").exists());
    assert!(much(".2").exists());
    assert!(!much(".3").exists());
    for end in ["", ".1", ".2"] {
        // logd reads up to 64 KiB at a time. With a timestamp on each short line, one read can exceed the size limit of
        // the file.
        assert!(much(end).metadata().is_ok_and(|known| known.len() < 512 << 10), "{end}");
    }

    assert!(!node.read("out").contains("not shown"), "{}", node.read("out"));
    for name in ["straight", "silent"] {
        assert!(!node.dir.join(format!("log/cluster-os/{name}.log")).exists(), "{name}");
    }
}

/// A launcher that gives the program its own `/dev`, as in a container, and first runs the shell text `more`.
fn with_own_dev(more: &str) -> String {
    format!(
        "sh -c 'mkdir @/dev && mount -t tmpfs none @/dev && for name in null zero urandom; do touch @/dev/$name && \
         mount --bind /dev/$name @/dev/$name; done; mount --move @/dev /dev && {more} exec \"$@\"' sh {{}}"
    )
}

#[test]
fn messages_of_syslog_are_lines() {
    need!(kit::no_namespaces());
    let table = "[unit.greets]\ntype = \"oneshot\"\nuser = \"nobody\"\n\
                 exec = [\"sh\", \"-c\", \"logger -t greeter hello\"]\n\
                 [unit.floods]\ntype = \"oneshot\"\nneeds = [\"greets\"]\n\
                 exec = [\"sh\", \"-c\", \"head -c 9999 /dev/urandom | logger -t noise; seq 1 3000 | logger -t flood\"]\n";

    let mut node = Plan::new("syslog").table(table).started_as(&with_own_dev("")).start();

    node.wait_for("out", "syslog | greeter: hello\n");
    node.wait_for("log/cluster-os/syslog.log", "Z flood: 3000\n");
    assert_eq!(node.read("log/cluster-os/syslog.log").matches("Z flood: ").count(), 3000);

    node.wait_state("floods", "done");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn a_syslog_daemon_takes_over_the_clients() {
    need!(kit::no_namespaces());
    // `logger` keeps its connection open. The init under test runs below another init.
    let client = "while :; do echo tick; sleep 0.1; done | logger -t mail";
    let table = format!("[unit.mail]\nexec = [\"sh\", \"-c\", {client:?}]\n");
    let node = Plan::new("daemon").table(&table).started_as(&with_own_dev(BELOW_AN_INIT)).launch();
    node.wait_for("out", "syslog | mail: tick\n");

    let path = format!("/proc/{}/root/dev/log", node.first().expect("PID 1"));
    std::fs::remove_file(&path).expect("removed");
    let daemon = UnixDatagram::bind(&path).expect("bound");
    daemon.set_read_timeout(Some(SOON)).expect("a timeout");
    for _ in 0..5 {
        let mut message = [0; 200];
        let length = daemon.recv(&mut message).expect("a message");
        assert!(message[..length].ends_with(b"mail: tick"), "{}", message[..length].escape_ascii());
    }
}

#[test]
fn a_stalled_logd_fails_the_status() {
    need!(kit::no_namespaces());
    let table = "[unit.talks]\nexec = [\"sh\", \"-c\", \"while :; do echo line; sleep 0.2; done\"]\n";
    let node = Plan::new("stalled").table(table).start();
    node.wait_for("out", "talks | line");
    let status = || initctl(&["status", "--wide", "--pid", &node.pid.to_string()]);

    kit::kill(node.running("logd"), libc::SIGSTOP);
    wait_until("the status fails", SOON, || status().0 == Some(1));
    assert!(status().1.contains("it makes no progress"), "{:?}", status());
    kit::kill(node.running("logd"), libc::SIGCONT);
    wait_until("the status passes", SOON, || status().0 == Some(0));
}

#[test]
fn a_slow_reader_fails_no_status_and_gets_the_last_lines() {
    need!(kit::no_namespaces());
    let (mut reader, writer) = std::io::pipe().expect("a pipe");
    let table = "[unit.burst]\ntype = \"oneshot\"\nexec = [\"dd\", \"if=@/lines\", \"bs=4000\", \"status=none\"]\nenabled = false\n";
    let mut node = Plan::new("slow-reader").table(table).arguments(&["--budget=2s"]).output(writer.into()).start();
    let pid = node.pid.to_string();
    std::fs::write(node.dir.join("lines"), format!("{}\n", "x".repeat(99)).repeat(4000)).expect("the lines");
    node.wait_state("logd", "up");
    assert_eq!(initctl(&["start", "burst", "--pid", &pid]).0, Some(0));

    let mut shown = Vec::new();
    let mut read = |bytes| {
        std::thread::park_timeout(Duration::from_millis(20));
        reader.by_ref().take(bytes).read_to_end(&mut shown).expect("read")
    };
    // Reads 500 bytes a second for six seconds. One pass of logd's loop then takes longer than five seconds, after
    // which logd could count as stalled.
    for _ in 0..300 {
        read(10);
    }
    std::thread::scope(|scope| {
        let status = scope.spawn(|| initctl(&["status", "logd", "--pid", &pid]));
        while !status.is_finished() {
            read(10);
        }
        assert_eq!(status.join().expect("joined").0, Some(0));
    });

    while !node.unit("burst").contains("\"state\":\"done\",\"why\"") {
        read(4000);
    }
    node.signal(libc::SIGTERM);
    // Reads slowly for five seconds. That exceeds the shutdown budget, and the time after which PID 1 kills a hanging
    // logd.
    for _ in 0..250 {
        read(10);
    }
    while read(1 << 20) > 0 {}
    assert_eq!(node.end(), 0);
    assert_eq!(String::from_utf8_lossy(&shown).matches("burst | x").count(), 4000);
}

#[test]
fn a_slow_reader_misses_no_line_at_a_restart_of_logd() {
    need!(kit::no_namespaces());
    let (mut reader, writer) = std::io::pipe().expect("a pipe");
    let script = "trap 'echo goodbye; exit' TERM; seq -f 'line %094.0f' 1200; sleep 1000 & wait";
    let table = format!("[unit.burst]\nexec = [\"sh\", \"-c\", \"{script}\"]\n");
    let mut node = Plan::new("slow-restart").table(&table).arguments(&["--budget=3s"]).output(writer.into()).start();
    wait_until("logd has read the lines", SOON, || node.read("log/cluster-os/burst.log").lines().count() == 1200);
    let logd = node.running("logd");

    // A new unit needs a new logd.
    std::fs::write(node.dir.join("units.toml"), format!("{table}[unit.more]\nexec = [\"sleep\", \"1000\"]\n"))
        .expect("the table");
    node.signal(libc::SIGHUP);

    let mut shown = Vec::new();
    let mut read_slowly = |seconds| {
        for _ in 0..50 * seconds {
            std::thread::park_timeout(Duration::from_millis(20));
            reader.by_ref().take(10).read_to_end(&mut shown).expect("read");
        }
    };
    // Twelve seconds exceed the `stop-timeout` of logd, and five seconds exceed the shutdown budget.
    read_slowly(12);
    node.signal(libc::SIGTERM);
    read_slowly(5);
    assert!(kit::lives(logd));

    reader.read_to_end(&mut shown).expect("read");
    assert_eq!(node.end(), 0);
    let shown = String::from_utf8_lossy(&shown);
    assert_eq!(shown.matches(" | line").count(), 1200);
    assert_eq!(shown.matches(" | goodbye").count(), 1);
}

#[test]
fn an_orphan_that_keeps_writing_does_not_prolong_a_shutdown() {
    need!(kit::no_namespaces());
    // Without `/proc`, PID 1 cannot find the orphan, so logd never gets to the end of its pipe.
    let orphan = "(setsid sh -c 'while :; do echo line; sleep 0.05; done' &); exec sleep 1000";
    let table = format!("[unit.a]\nexec = [\"sh\", \"-c\", \"{orphan}\"]\n");
    let mut node = Plan::new("chatty").without_proc().table(&table).arguments(&["--budget=2s"]).start();
    node.wait_for("out", "| line");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn a_fifo_in_place_of_a_log_does_not_block_initctl() {
    need!(kit::no_namespaces());
    let node = Plan::new("fifo").table("[unit.a]\nexec = [\"sleep\", \"1000\"]\n").start();
    node.wait_for("log/cluster-os/init.log", "a is up");
    node.wait_state("a", "up");
    nix::unistd::mkfifo(&node.dir.join("log/cluster-os/a.log"), nix::sys::stat::Mode::S_IRWXU).expect("a FIFO");

    let mut logs = std::process::Command::new("timeout");
    logs.arg(kit::EVENTUALLY.as_secs().to_string()).arg(kit::beside_init("initctl")).args([
        "logs",
        "a",
        "--pid",
        &node.pid.to_string(),
    ]);
    let output = logs.output().expect("initctl");
    assert!(String::from_utf8_lossy(&output.stderr).contains("a has written nothing yet"), "{output:?}");
}

#[test]
fn a_message_of_syslog_waits_for_a_slow_logd() {
    need!(kit::no_namespaces());
    let directory = kit::directory("slow-logd");
    let program = directory.join("clusteros-init");
    kit::copy_program(kit::init(), &program);

    // This logd starts only after the message is sent. Without the socket `logger` drops it, and exits with 0.
    let sent = directory.join("sent");
    let logd = directory.join("logd");
    let real = kit::beside_init("logd");
    let sent = sent.display();
    let real = real.display();
    let script = format!("#!/bin/sh\nuntil [ -e {sent} ]; do sleep 0.05; done\nexec {real} \"$@\"\n");
    kit::write_program(logd, script);
    let table =
        format!("[unit.mail]\ntype = \"oneshot\"\nexec = [\"sh\", \"-c\", \"logger -t mail first; touch {sent}\"]\n");

    let node = Plan::new("slow-logd").program(&program).table(&table).started_as(&with_own_dev("")).start();

    node.wait_for("out", "syslog | mail: first\n");
}

#[test]
fn syslog_does_not_block_while_logd_cannot_start() {
    need!(kit::no_namespaces());
    let directory = kit::directory("no-logd");
    let program = directory.join("clusteros-init");
    kit::copy_program(kit::init(), &program);
    std::fs::write(directory.join("logd"), "").expect("a file that is no program");
    let table =
        "[unit.mail]\ntype = \"oneshot\"\nexec = [\"sh\", \"-c\", \"seq 2000 | logger 2>/dev/null; touch @/sent\"]\n";
    let node = Plan::new("no-logd").program(&program).table(table).started_as(&with_own_dev("")).start();
    wait_until("the messages are sent", SOON, || node.dir.join("sent").exists());
}

#[test]
fn a_background_task_completes_a_partial_line_after_its_job_has_exited() {
    need!(kit::no_namespaces());
    let job = "type = \"oneshot\"\nschedule = \"0 0 1 1 *\"\nrun-at-start = true\nlog = { prefix = false }";
    // The partial line of `api` must not time out. `clock` serves as a timer: it writes a partial line after `api`, and
    // leaves no background task, so that line is logged when the timeout has expired.
    let table = format!(
        "[unit.api]\n{job}\nexec = [\"sh\", \"-c\", \"printf begun; (until [ -e @/go ]; do sleep 0.05; done; echo ' and ended') &\"]\n\
         [unit.clock]\n{job}\nneeds = [\"api\"]\nexec = [\"printf\", \"tick\"]\n"
    );

    let node = Plan::new("task-line").table(&table).start();
    node.wait_for("log/cluster-os/clock.log", "Z tick\n");

    std::fs::write(node.dir.join("go"), "").expect("written");
    node.wait_for("log/cluster-os/api.log", "Z begun and ended\n");
}

#[test]
fn the_socket_of_syslog_outlives_logd_and_a_reexec() {
    need!(kit::no_namespaces());
    let table = "[unit.mail]\nexec = [\"sh\", \"-c\", \"ls -i /dev/log; logger -t mail sent; exec sleep 1000\"]\n";
    let node = Plan::new("kept-syslog").table(table).started_as(&with_own_dev("")).start();
    node.wait_for("out", "syslog | mail: sent\n");

    for arguments in [&["reexec"][..], &["restart", "--wait", "logd"], &["restart", "--wait", "mail"]] {
        let mut initctl = std::process::Command::new(kit::beside_init("initctl"));
        let output = initctl.args(arguments).args(["--pid", &node.pid.to_string()]).output().expect("initctl");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    }

    wait_until("the second message", SOON, || node.read("log/cluster-os/syslog.log").matches("sent\n").count() == 2);
    wait_until("the second inode", SOON, || node.read("log/cluster-os/mail.log").lines().count() == 2);
    let log = node.read("log/cluster-os/mail.log");
    let inodes: Vec<_> = log.lines().map(|line| line.split_whitespace().nth(1)).collect();
    assert_eq!(inodes[0], inodes[1], "{log}");
}

#[test]
fn a_line_without_prefix_ends_at_its_newline_or_with_its_process() {
    need!(kit::no_namespaces());
    // The partial line of `api` must not time out. `clock` serves as a timer: it writes a partial line after `api`, and
    // that line is logged when the timeout has expired.
    let table = "[unit.api]\ntype = \"oneshot\"\nlog = { prefix = false }\nexec = [\"sh\", \"-c\", \
                 \"printf begun; touch @/begun; until [ -e @/go ]; do sleep 0.05; done; echo ' and ended'; printf last\"]\n\
                 [unit.clock]\ntype = \"oneshot\"\n\
                 exec = [\"sh\", \"-c\", \"until [ -e @/begun ]; do sleep 0.05; done; printf tick\"]\n";

    let node = Plan::new("blocks").table(table).start();
    node.wait_for("log/cluster-os/clock.log", "Z tick\n");

    std::fs::write(node.dir.join("go"), "").expect("written");

    node.wait_for("out", "last\n");
    assert!(node.read("out").lines().any(|line| line == "begun and ended"), "{}", node.read("out"));
    // No internal record separator may reach the log.
    kit::assert_lacks(node.read("log/cluster-os/init.log"), "\x1e");
}

#[test]
fn with_json_every_line_from_start_to_exit_is_an_object() {
    need!(kit::no_namespaces());
    let table = "[unit.web]\nexec = [\"sh\", \"-c\", \"echo hello; exec sleep 1000\"]\n";
    let mut node = Plan::new("json").table(table).started_as("env CLUSTEROS_LOG=json {}").start();
    node.wait_for("out", "\"unit\":\"web\",\"message\":\"hello\"}\n");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);

    let out = node.read("out");
    assert!(out.contains("\"unit\":\"init\",\"level\":\"info\""), "{out}");
    assert!(out.lines().all(|line| line.starts_with("{\"time\":\"2")), "{out}");
    assert!(out.lines().all(|line| line.ends_with('}')), "{out}");

    let mut node = Plan::new("json-mistake").table("[unit.web]\n").started_as("env CLUSTEROS_LOG=json {}").start();
    assert_eq!(node.end(), 78);
    assert!(node.read("out").contains("\"unit\":\"init\",\"level\":\"error\""), "{}", node.read("out"));
}

#[test]
fn a_socket_of_another_log_service_is_left_alone() {
    need!(kit::no_namespaces());
    let table = "[unit.web]\nexec = [\"sh\", \"-c\", \"echo hello; exec sleep 1000\"]\n";
    let link = with_own_dev("ln -s /run/journal /dev/log &&");
    let node = Plan::new("other-syslog").table(table).started_as(&link).start();
    node.wait_for("out", "web  | hello\n");
    let known = std::fs::read_link(format!("/proc/{}/root/dev/log", node.pid));
    assert_eq!(known.expect("the link"), std::path::Path::new("/run/journal"));
}

#[test]
fn a_partial_line_before_a_crash_is_a_separate_line() {
    need!(kit::no_namespaces());
    let table = "[unit.web]\nexec = [\"sh\", \"-c\", \"echo listening; [ -e @/again ] && exec sleep 1000; touch @/again; printf fatal; exit 1\"]\n";
    let node = Plan::new("words").table(table).start();
    wait_until("it speaks again", SOON, || node.read("out").matches("web  | listening").count() == 2);
    let kept = node.read("log/cluster-os/web.log");
    let lines: Vec<&str> = kept.lines().filter_map(|line| line.split_once(' ').map(|(_, text)| text)).collect();
    assert_eq!(lines, ["listening", "fatal", "listening"], "{kept}");
}

/// A unit that writes numbered lines in blocks. With a prefix, a pause between two blocks would end a line.
pub const COUNTER: &str =
    "[unit.count]\nexec = [\"seq\", \"1\", \"100000000\"]\nlog = { size = \"1M\", keep = 99, prefix = false }\n";

#[test]
fn a_killed_logd_costs_no_line() {
    need!(kit::no_namespaces());
    // Four kills are enough, since each one increases the delay before logd is restarted.
    let mut node = Plan::new("costless").table(COUNTER).output(std::process::Stdio::null()).start();
    let size = |node: &kit::Node| {
        let known = node.dir.join("log/cluster-os/count.log").metadata();
        known.map_or(0, |known| known.len())
    };

    for _ in 0..4 {
        node.wait_state("logd", "up");
        let before = size(&node);
        wait_until("lines are kept", SOON, || size(&node) != before);
        let logd = node.running("logd");
        kit::kill(logd, libc::SIGKILL);
        wait_until("it is another process", SOON, || node.unit_pid("logd").is_some_and(|now| now != logd));
    }

    node.wait_state("logd", "up");
    node.signal(libc::SIGTERM);
    node.end();

    let files = (1..100).rev().map(|number| node.read(&format!("log/cluster-os/count.log.{number}")));
    let text: String = files.chain([node.read("log/cluster-os/count.log")]).collect();
    let mut lines: Vec<&str> = text.lines().collect();
    // The unit was stopped in the middle of its last line.
    lines.pop();
    let number = |line: &str| line.split_once(' ').and_then(|(_, number)| number.parse::<usize>().ok());
    // If the test was delayed, rotation may have removed the oldest files. Then the numbers do not begin with 1.
    let first =
        if node.dir.join("log/cluster-os/count.log.99").exists() { number(lines[0]).expect("a number") } else { 1 };

    for (line, expected) in lines.iter().zip(first..) {
        assert_eq!(number(line), Some(expected), "{line}");
    }
    eprintln!("4 kills of logd on a node: {} lines, each there once", lines.len());
    assert!(lines.len() > 1000, "{}", lines.len());
}

#[test]
fn every_user_may_open_its_output_by_name() {
    need!(kit::no_namespaces());
    let node = Plan::new("named")
        .table("[unit.web]\nexec = [\"sh\", \"-c\", \"echo out >/dev/stdout; echo error >/dev/stderr; exec sleep 1000\"]\nuser = 3333\ngroup = 55\n")
        .start();
    node.wait_for("log/cluster-os/web.log", "Z error\n");
    kit::assert_contains(node.read("log/cluster-os/web.log"), "Z out\n");
}

#[test]
fn o_nonblock_of_another_process_does_not_stay_on_the_output() {
    need!(kit::no_namespaces());
    // dd sets O_NONBLOCK on an open file that it shares with other processes, and does not reset it.
    let dd = ["dd", "if=/dev/null", "oflag=nonblock", "status=none"];
    let record_flags = "flags=$(grep flags /proc/$$/fdinfo/1); echo $flags >> @";
    let table = format!(
        "[unit.again]\nexec = [\"sh\", \"-c\", \"{record_flags}/again; [ -e @/once ] && exec sleep 1000; touch @/once; {}; kill -KILL $$\"]\n\
         [unit.probed]\nready = {{ probe = {dd:?} }}\nexec = [\"sh\", \"-c\", \"until [ -e @/up ]; do sleep 0.01; done; {record_flags}/probed; exec sleep 1000\"]\n",
        dd.join(" ")
    );

    let node = Plan::new("flags").table(&table).start();
    node.wait_state("probed", "up");
    std::fs::write(node.dir.join("up"), "").expect("a file");

    for (name, count) in [("again", 2), ("probed", 1)] {
        wait_until("the unit has recorded its flags", SOON, || node.read(name).lines().count() == count);
        // `01` is `O_WRONLY` alone.
        assert_eq!(node.read(name), "flags: 01\n".repeat(count), "{name}");
    }
}

/// Tags: host
#[test]
fn among_many_units_each_command_writes_into_its_own_log() {
    need!(kit::no_namespaces());
    // With 128 units or more, PID 1 moves their descriptors to high numbers (`MIN_UNITS_FOR_HIGH_FDS`). The count is
    // above that threshold.
    const COUNT: usize = 130;
    let unit = |number: usize| {
        let record_stdout = |what: &str| format!("v=$(readlink /proc/$$/fd/1); echo $v > @/{what}.{number}");
        format!(
            "[unit.s{number}]\nexec = [\"sh\", \"-c\", \"{}; exec sleep 1000\"]\nfinish = [\"sh\", \"-c\", \"{}\"]\n\
             ready = {{ probe = [\"sh\", \"-c\", \"{}\"] }}\n",
            record_stdout("main"),
            record_stdout("finish"),
            record_stdout("probe")
        )
    };
    let table: String = (0..COUNT).map(unit).collect();

    let mut node = Plan::new("own").table(&table).arguments(kit::LONG_BUDGET).start();
    let all_up = || (0..COUNT).all(|number| node.unit(&format!("s{number}")).contains("\"state\":\"up\""));
    wait_until("all are up", EVENTUALLY, all_up);
    (0..COUNT).for_each(|number| node.wait_for(&format!("main.{number}"), "\n"));

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);

    for number in 0..COUNT {
        let stdout_targets = ["main", "probe", "finish"].map(|what| node.read(&format!("{what}.{number}")));
        assert!(stdout_targets[0].starts_with("pipe:"), "s{number}: {stdout_targets:?}");
        assert!(stdout_targets.iter().all(|one| *one == stdout_targets[0]), "s{number}: {stdout_targets:?}");
    }
}

#[test]
fn a_failed_exec_of_logd_is_logged_on_the_console() {
    need!(kit::no_namespaces());
    let directory = kit::directory("mute");
    let program = directory.join("clusteros-init");
    kit::copy_program(kit::init(), &program);
    std::fs::write(directory.join("logd"), "").expect("a file that is no program");
    let node = Plan::new("mute").program(&program).table("[unit.web]\nexec = [\"sleep\", \"1000\"]\n").start();
    node.wait_for("out", "/logd could not be executed: permission denied");
}

/// The output of `initctl logs web` without timestamps, or its error message if there is no log yet.
fn logged_lines(node: &kit::Node, options: &[&str]) -> Vec<String> {
    let mut command = std::process::Command::new(kit::beside_init("initctl"));
    let output = command.args(["logs", "web", "--pid", &node.pid.to_string()]).args(options).output().expect("initctl");
    if !output.status.success() {
        return vec![String::from_utf8_lossy_owned(output.stderr)];
    }
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().filter_map(|line| Some(line.split_once(' ')?.1.to_owned())).collect()
}

#[test]
fn previous_shows_only_the_lines_of_the_previous_process() {
    need!(kit::no_namespaces());
    // The script counts its starts in the file `n`. The third process writes nothing. The first four exit at once, so
    // that the next process may write in the same millisecond.
    let script = "echo x >> @/n; n=$(wc -l < @/n); [ $n = 3 ] || { echo $n begins; printf \\\"$n ends\\\"; }; [ $n -lt 5 ] && exit 3; exec sleep 1000";
    let table = format!("[unit.web]\nbackoff = \"1ms\"\nexec = [\"sh\", \"-c\", \"{script}\"]\n");

    let node = Plan::new("before").table(&table).start();

    node.wait_for("log/cluster-os/web.log", "5 ends");
    assert_eq!(logged_lines(&node, &["--previous"]), ["4 begins", "4 ends"]);

    let pid = node.running("web");
    kit::kill(pid, libc::SIGKILL);
    node.wait_for("log/cluster-os/web.log", "6 ends");
    assert_eq!(logged_lines(&node, &["--previous"]), ["5 begins", "5 ends"]);

    // Resets the counter. The next three processes are then the silent third one, the fourth and the fifth.
    std::fs::write(node.dir.join("n"), "x\nx\n").expect("written");
    kit::kill(node.running("web"), libc::SIGKILL);

    wait_until("the fifth", SOON, || node.read("log/cluster-os/web.log").matches("5 ends").count() == 2);
    assert_eq!(logged_lines(&node, &["--previous", "-n", "1"]), ["4 ends"]);
}

#[test]
fn a_silent_process_has_no_lines() {
    need!(kit::no_namespaces());
    let script = "echo x >> @/n; n=$(wc -l < @/n); [ $n = 2 ] || echo $n; [ $n -lt 3 ] && exit 3; exec sleep 1000";
    let node = Plan::new("silent").table(&format!("[unit.web]\nexec = [\"sh\", \"-c\", \"{script}\"]\n")).start();
    node.wait_for("log/cluster-os/web.log", "Z 3\n");
    assert_eq!(logged_lines(&node, &["--previous"]), [""; 0]);
    assert_eq!(logged_lines(&node, &[]), ["1", "3"]);
}

#[test]
fn a_restarted_process_starts_on_a_new_line_even_if_the_pipe_is_full() {
    need!(kit::no_namespaces());
    let long = "7".repeat(500);
    let table = format!(
        "[unit.web]\nexec = [\"sh\", \"-c\", \"echo START; exec yes {long}\"]\nbackoff = \"1ms\"\nlog = {{ size = \"1G\", keep = 0 }}\n"
    );
    let node = Plan::new("full").table(&table).output(std::process::Stdio::null()).start();
    let log = node.dir.join("log/cluster-os/web.log");
    let size = || log.metadata().map_or(0, |known| known.len());

    let mut writer_pid = 0;
    for _ in 0..12 {
        wait_until("another one writes", SOON, || {
            let Some(pid) = node.unit_pid("web") else { return false };
            if pid == writer_pid || kit::fact(pid, "Name") != "yes" {
                return false;
            }
            writer_pid = pid;
            true
        });
        // Waits until the unit has written more than the pipe holds. The pipe is then full.
        let before = size();
        wait_until("it is ahead of logd", SOON, || size() > before + (1 << 18));
        kit::kill(writer_pid, libc::SIGKILL);
    }
    node.signal(libc::SIGKILL);

    let text = std::fs::read_to_string(&log).expect("the log");
    let starts = text.lines().filter(|line| line.ends_with("START"));
    // On a line of its own, START follows only a time stamp, which has 23 characters before its `Z`.
    let is_on_own_line = |line: &str| line.strip_suffix("Z START").is_some_and(|time| time.len() == 23);
    let glued: Vec<_> = starts.clone().filter(|line| !is_on_own_line(line)).collect();
    assert!(glued.is_empty(), "{} lines", glued.len());
    let start_count = starts.count();
    assert!(start_count >= 12, "{start_count} starts");
}

#[test]
fn nodes_that_share_a_log_directory_keep_their_own_lines() {
    need!(kit::no_namespaces());
    let shared = kit::directory("shared");
    let start = |name: &str| {
        let script = format!("for i in $(seq 20000); do echo {name} $i; done; exec sleep 1000");
        let table =
            format!("[unit.web]\nexec = [\"sh\", \"-c\", \"{script}\"]\nlog = {{ size = \"64K\", keep = 90 }}\n");
        let mount = format!("sh -c 'mount --bind {} /var/log && exec \"$@\"' sh {{}}", shared.display());
        Plan::new(name).table(&table).started_as(&mount).start()
    };
    let whole = |name: &str| (1..=20000).map(|number| format!("{name} {number}")).collect::<Vec<_>>();

    let mut nodes = ["one", "two", "three"].map(|name| (name, start(name)));
    for (name, node) in &nodes {
        wait_until("all its lines", EVENTUALLY, || logged_lines(node, &["-n", "1"]) == [format!("{name} 20000")]);
        assert_eq!(logged_lines(node, &["-n", "all"]), whole(name));
    }

    // A restarted logd keeps its own files. Files that no node uses any more are taken over by the next node.
    let (_, two) = &nodes[1];
    let logd = two.running("logd");
    kit::kill(logd, libc::SIGKILL);
    wait_until("another logd", SOON, || two.unit_pid("logd").is_some_and(|now| now != logd));
    kit::kill(two.running("web"), libc::SIGKILL);
    wait_until("it begins again", EVENTUALLY, || logged_lines(two, &["-n", "all"]).len() == 40000);
    assert_eq!(logged_lines(two, &["--previous", "-n", "all"]), whole("two"));

    let (_, one) = &mut nodes[0];
    one.signal(libc::SIGTERM);
    one.end();
    let next = start("four");
    wait_until("all its lines", EVENTUALLY, || logged_lines(&next, &["-n", "1"]) == ["four 20000"]);
    assert_eq!(logged_lines(&next, &["-n", "all"]), [whole("one"), whole("four")].concat());
    assert_eq!(logged_lines(&next, &["--previous", "-n", "all"]), whole("one"));

    drop((nodes, next));
    drop(std::fs::remove_dir_all(shared));
}

#[test]
fn a_unit_that_waits_in_splice_blocks_neither_logd_nor_its_restart() {
    need!(kit::no_namespaces());
    // logd is stopped meanwhile, so the line is unread when splice(2) takes the lock of the pipe.
    let script = format!(
        "socketpair(A, B, 1, 1, 0); syswrite(STDOUT, qq(unread\\n)); syscall({}, fileno(A), 0, 1, 0, 4096, 0)",
        libc::SYS_splice
    );
    let table = format!("[unit.relay]\nexec = ['perl', '-e', '{script}']\nenabled = false\n");
    let mut node = Plan::new("spliced").table(&table).start();
    let pid = node.pid.to_string();
    let logd = node.running("logd");
    wait_until("logd has its threads", SOON, || kit::fact(logd, "Threads") == "3");
    kit::kill(logd, libc::SIGSTOP);
    assert_eq!(initctl(&["start", "relay", "--pid", &pid]).0, Some(0));
    let relay = node.running_as("relay", "perl");
    let call = || std::fs::read_to_string(format!("/proc/{relay}/syscall")).unwrap_or_default();
    wait_until("the pipe is locked", SOON, || call().starts_with(&format!("{} ", libc::SYS_splice)));
    kit::kill(logd, libc::SIGCONT);
    node.wait_for("out", "relay is up");
    wait_until("a new thread reads", SOON, || kit::fact(logd, "Threads") == "4");

    // A new unit needs a new logd.
    let more = "[unit.more]\nexec = ['sh', '-c', 'echo hello; exec sleep 1000']\n";
    std::fs::write(node.dir.join("units.toml"), table + more).expect("the table");
    node.signal(libc::SIGHUP);
    node.wait_for("out", "| hello");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
    assert_eq!(node.read("out").matches("| unread").count(), 1);
}

#[test]
fn a_locked_log_pipe_does_not_block_pid_1() {
    need!(kit::no_namespaces());
    let table =
        "[unit.web]\nexec = [\"sleep\", \"1000\"]\nfinish = [\"true\"]\n[unit.other]\nexec = [\"sleep\", \"1000\"]\n";
    let node = Plan::new("held").table(table).start();
    node.wait_state("web", "up");
    let pid = node.running("web");

    let pipe = std::fs::File::options().write(true).open(format!("/proc/{pid}/fd/1")).expect("its log pipe");
    let (idle, end) = std::os::unix::net::UnixStream::pair().expect("a pair");
    // This splice(2) holds the pipe's lock until data arrives on the socket.
    let splice = format!("syscall({}, 0, 0, 1, 0, 4096, 0)", libc::SYS_splice);
    let mut command = std::process::Command::new("perl");
    let idle: std::os::fd::OwnedFd = idle.into();
    // perl makes the call, from the idle socket to the log pipe.
    let mut holder = command.args(["-e", &splice]).stdin(idle).stdout(pipe).spawn().expect("perl");
    drop(command);
    let call = || std::fs::read_to_string(format!("/proc/{}/syscall", holder.id())).unwrap_or_default();
    wait_until("it is held", SOON, || call().starts_with(&format!("{} ", libc::SYS_splice)));

    kit::kill(pid, libc::SIGKILL);
    wait_until("web has ended", SOON, || !kit::lives(pid));

    let restart = std::process::Command::new(kit::beside_init("initctl"))
        .args(["restart", "other", "--wait", "--pid", &node.pid.to_string()])
        .output()
        .expect("initctl");
    assert!(restart.status.success(), "{}", String::from_utf8_lossy(&restart.stderr));

    drop(end);
    assert!(holder.wait().is_ok_and(|status| status.success()));
    wait_until("web runs again", SOON, || {
        node.unit_pid("web").is_some_and(|now| now != pid && kit::fact(now, "Name") == "sleep")
    });
}
