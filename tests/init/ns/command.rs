//! Tests a command without a table: PID 1 exits with the command's status, and the command inherits
//! everything that PID 1 was given.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop, command, guest-slow

use std::process::Stdio;

use clusteros_init::base::signal::RTMIN;
use kit::need;
use kit::{Plan, SOON, wait_until};

/// The message that PID 1 logs when the grace period for orphans has expired.
const GRACE_IS_OVER: &str = "unable to end the leftover processes";

/// The exit status of PID 1 with these arguments.
#[track_caller]
fn status_of(name: &str, arguments: &[&str]) -> i32 {
    Plan::new(name).arguments(arguments).start().end()
}

/// Tags: host, loop, command, guest-slow, emulated
#[test]
fn pid_1_exits_with_the_status_of_the_command() {
    need!(kit::no_namespaces());

    for (arguments, status) in [
        (&["--", "true"][..], 0),
        (&["sh", "-c", "exit 7"], 7),
        (&["sh", "-c", "kill -KILL $$"], 128 + libc::SIGKILL),
        (&["sh", "-c", "kill -TERM $$"], 128 + libc::SIGTERM),
        (&["no-such-program"], 127),
        (&["/no/such/program"], 127),
        (&["/etc/passwd"], 126),
        (&["/etc/passwd/program"], 127),
        (&["/etc"], 126),
        (&["--nonsense", "true"], 64),
        (&["--version"], 0),
        (&["--help"], 0),
    ] {
        assert_eq!(status_of("status", arguments), status, "{arguments:?}");
    }
}

/// Tags: host, loop, command, guest-slow, emulated
#[test]
fn a_script_that_cannot_run_is_reported_with_the_cause() {
    need!(kit::no_namespaces());
    let directory = kit::directory("scripts");

    // Each row: the script, the exit status of PID 1, and a part of its output.
    for (text, status, cause) in [
        (
            "#!/bin/sh\r\necho\r\n",
            127,
            "script: no such file or directory (the file exists: its first line ends in CR LF",
        ),
        (
            "#! /no/such/sh -e\n",
            127,
            "script: no such file or directory (the file exists: its interpreter /no/such/sh is missing)",
        ),
        (
            "\x7fELF of another",
            126,
            "exec format error (it was built for another CPU architecture, or there is no /bin/sh to run it)",
        ),
        // A script without `#!` is run by /bin/sh, as in shells.
        ("echo \"$0 $1\"; exit 3\n", 3, "script a"),
    ] {
        kit::write_program(directory.join("script"), text);
        let by_path = format!("env PATH={} {{}}", directory.display());
        for (name, started_as) in [(directory.join("script").display().to_string(), "{}"), ("script".into(), &by_path)]
        {
            let mut node = Plan::new("script").started_as(started_as).arguments(&[&name, "a"]).start();
            assert_eq!(node.end(), status, "{text:?}");
            assert!(node.read("out").contains(cause), "{}", node.read("out"));
        }
    }

    drop(std::fs::remove_dir_all(directory));
}

#[test]
fn nothing_to_do_is_a_configuration_error() {
    need!(kit::no_namespaces());
    let mut node = Plan::new("nothing").start();
    assert_eq!(node.end(), 78);
    assert!(node.read("out").contains("unable to find anything to do"), "{}", node.read("out"));
}

/// Tags: host, loop, command, guest-slow, emulated
#[test]
fn pid_1_adds_no_output_to_a_command() {
    need!(kit::no_namespaces());
    let mut node = Plan::new("quiet").arguments(&["echo", "a  b"]).start();
    assert_eq!(node.end(), 0);
    assert_eq!(node.read("out"), "a  b\n");
}

/// The command inherits the signal mask and the ignored signals with which PID 1 was started.
#[test]
fn it_gets_the_mask_and_the_ignored_signals_that_we_were_given() {
    need!(kit::no_namespaces());
    // Each row: the launcher, a field of the command's `/proc/PID/status`, and its value. Bit N - 1 is signal N.
    for (launcher, key, wanted) in [
        ("env --block-signal=TERM,USR1,CHLD {}", "SigBlk", 0x1_4200),
        ("env --ignore-signal=PIPE,HUP,CHLD {}", "SigIgn", 0x1_1001),
        ("env --default-signal=PIPE {}", "SigIgn", 0),
        ("{}", "SigBlk", 0),
    ] {
        let node = Plan::new("entry").started_as(launcher).arguments(&["sleep", "1000"]).start();
        let mut child = 0;
        wait_until(&format!("{launcher} sleeps"), SOON, || {
            child = kit::children(node.pid).first().copied().unwrap_or(0);
            kit::fact(child, "Name") == "sleep"
        });

        // The child has PID 1's mask until just before its exec, so the name is read first.
        let found = u64::from_str_radix(&kit::fact(child, key), 16).expect("a signal set");
        // Signals 32 and 33 do not count: Rust's posix_spawn starts every program with both ignored.
        assert_eq!(found & !0x1_8000_0000, wanted, "{launcher}");
    }
}

#[test]
fn unusual_inherited_state_is_harmless() {
    need!(kit::no_namespaces());
    for launcher in
        ["{} <&- >&- 2>&-", "{} <&-", "env --ignore-signal=CHLD {}", "env --block-signal {}", "env --ignore-signal {}"]
    {
        let mut node = Plan::new("odd").started_as(launcher).arguments(&["sh", "-c", "exit 9"]).start();
        assert_eq!(node.end(), 9, "{launcher}");
    }
}

/// Standard descriptors that are closed at the start become `/dev/null`.
#[test]
fn closed_descriptors_are_filled_before_any_is_made() {
    need!(kit::no_namespaces());
    let call = ["sh", "-c", "readlink /proc/self/fd/0 /proc/self/fd/2 > @/fds; sleep 1000"];
    let node = Plan::new("closed").started_as("{} <&- 2>&-").arguments(&call).start();
    node.wait_for("fds", "/dev/null\n/dev/null\n");
}

#[test]
fn only_the_command_holds_the_inherited_descriptors() {
    need!(kit::no_namespaces());
    let call = ["sh", "-c", "echo three >&3; echo nine >&9; exec sleep 1000"];
    let node = Plan::new("inherited").started_as("{} 3>>@/passed 9>>@/passed").arguments(&call).start();
    node.wait_for("passed", "three\nnine\n");
    wait_until("PID 1 has closed them", SOON, || !node.open_files().iter().any(|file| file.contains("passed")));
}

#[test]
fn the_stacks_of_new_processes_get_no_huge_page() {
    need!(kit::no_namespaces());
    let node = Plan::new("huge").arguments(&["sh", "-c", "echo up >@/got; exec sleep 1000"]).start();
    node.wait_for("got", "up");

    // A huge page needs an anonymous mapping of 2 MiB. Each mapping ends with its flags.
    let maps = std::fs::read_to_string(format!("/proc/{}/smaps", node.pid)).expect("its mappings");
    let has_huge_pages = std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists();
    let mut kib = 0;
    for line in maps.lines() {
        if let Some(size) = line.strip_prefix("Size:") {
            kib = size.trim_end_matches("kB").trim().parse().expect("a size");
        }
        // `wr` marks a writable mapping, and `nh` one for which huge pages are turned off.
        let allows_huge_pages = line.starts_with("VmFlags:") && line.contains(" wr") && !line.contains(" nh");
        if has_huge_pages && allows_huge_pages {
            assert!(kib < 2048, "{maps}");
        }
    }
}

/// As a subreaper, the init exits with the status of a command that has left an orphan.
#[test]
fn it_is_no_pid_1_and_still_reaps() {
    need!(kit::no_namespaces());
    let call = ["sh", "-c", "(sleep 0.2 &) ; sleep 0.1; exit 5"];
    let mut node = Plan::new("subreaper").not_pid_1().arguments(&call).start();
    assert_eq!(node.end(), 5);
}

#[test]
fn every_signal_is_forwarded_to_the_command() {
    need!(kit::no_namespaces());
    let script = "for s in HUP INT QUIT USR1 USR2 TERM PWR 37; do trap \"echo $s >> @/got\" $s; done; echo ready > @/got; while :; do sleep 0.05; done";
    let node = Plan::new("forward").arguments(&["bash", "-c", script]).start();
    node.wait_for("got", "ready");

    for (signal, name) in [
        (libc::SIGHUP, "HUP"),
        (libc::SIGINT, "INT"),
        (libc::SIGQUIT, "QUIT"),
        (libc::SIGUSR1, "USR1"),
        (libc::SIGUSR2, "USR2"),
        (libc::SIGTERM, "TERM"),
        (libc::SIGPWR, "PWR"),
        (RTMIN + 3, "37"),
    ] {
        node.signal(signal);
        node.wait_for("got", name);
    }
}

#[test]
fn a_term_is_kept_from_the_moment_that_signals_are_blocked() {
    need!(kit::no_namespaces());
    for _ in 0..20 {
        let mut node = Plan::new("early").arguments(&["sleep", "1000"]).start();
        // The program blocks signals at its entry point; tests/release.sh checks that. Earlier, during
        // exec, the kernel discards signals to a PID 1, which no program can prevent.
        // A mask that begins with `f` has all signals blocked.
        wait_until("signals are blocked", SOON, || node.fact("SigBlk").starts_with('f'));
        node.signal(libc::SIGTERM);
        assert_eq!(node.end(), 128 + libc::SIGTERM);
    }
}

/// Starts the program in its own root directory, after the commands `fill` have populated `/etc/cluster-os`. As in an
/// image, that directory is on the root mount.
pub fn with_config_directory(fill: &str) -> String {
    format!(
        "sh -c 'mkdir -p @/root/etc/cluster-os/units.d && for d in /*; do \
         if [ -L $d ]; then cp -P $d @/root/; \
         elif [ -d $d ] && [ $d != /etc ]; then mkdir @/root$d && mount --rbind $d @/root$d || exit 1; fi; done; \
         (cd @/root/etc/cluster-os && {fill}) && exec chroot @/root \"$@\"' sh {{}}"
    )
}

#[test]
fn a_command_starts_without_a_table_but_not_with_an_invalid_one() {
    need!(kit::no_namespaces());
    let wrong = "echo \"[unit.a]\"";

    // Each row: the node's name, the commands that fill `/etc/cluster-os`, and the exit status. 3 is the command's own
    // status, and 78 reports an invalid table.
    for (name, fill, status) in [
        ("bare", "rmdir units.d".to_owned(), 3),
        ("others", "echo name: node >node.yaml; touch units.d/.keep".to_owned(), 3),
        ("wrong", format!("{wrong} >units.toml"), 78),
        ("part", format!("{wrong} >units.d/a.toml"), 78),
        ("dangling", "ln -s nowhere units.toml".to_owned(), 78),
    ] {
        let command = ["sh", "-c", "echo ran >@/ran; exit 3"];
        let mut node = Plan::new(name).started_as(&with_config_directory(&fill)).arguments(&command).start();
        assert_eq!(node.end(), status, "{name}: {}", node.read("out"));
        assert_eq!(node.read("ran"), if status == 3 { "ran\n" } else { "" }, "{name}");
    }
}

/// Tags: host, loop, command, guest-slow, emulated
#[test]
fn orphans_get_a_term_and_a_bounded_grace() {
    need!(kit::no_namespaces());
    let polite = "trap 'sleep 0.3; echo polite >> @/got; exit' TERM; echo up >> @/got; while :; do sleep 0.05; done";
    let call = format!("(setsid sh -c \"{polite}\" &); while ! grep -q up @/got; do sleep 0.02; done; exit 3");
    let mut node = Plan::new("orphans").arguments(&["sh", "-c", &call]).start();
    assert_eq!(node.end(), 3);
    assert!(node.read("got").contains("polite"), "{}", node.read("got"));

    let deaf = "trap '' TERM; echo up >> @/got; exec sleep 1000";
    let call = format!("(setsid sh -c \"{deaf}\" &); while ! grep -q up @/got; do sleep 0.02; done; exit 4");
    // The grace period for orphans ends long before the shutdown budget.
    let mut node = Plan::new("deaf").arguments(&[kit::LONG_BUDGET, &["-v", "sh", "-c", &call]].concat()).start();
    assert_eq!(node.end(), 4);
    assert!(node.read("out").contains(GRACE_IS_OVER), "{}", node.read("out"));
}

/// Without `/proc`, the exit does not wait out the grace period for orphans.
#[test]
fn without_proc_it_ends_as_fast() {
    need!(kit::no_namespaces());
    for (script, status) in
        [("exit 3", 3), ("(setsid sleep 1000 &) ; exit 4", 4), ("(setsid sh -c 'sleep 0.2' &) ; exit 5", 5)]
    {
        let mut node = Plan::new("procless").without_proc().arguments(&["-v", "sh", "-c", script]).start();
        assert_eq!(node.end(), status, "{script}");
        assert!(!node.read("out").contains(GRACE_IS_OVER), "{script}: {}", node.read("out"));
    }
}

#[test]
fn a_full_stderr_stalls_nothing() {
    need!(kit::no_namespaces());
    // The pipe holds 65,536 bytes and is not read, so PID 1 cannot write its error.
    let fill = "sh -c 'dd if=/dev/zero bs=65536 count=1 status=none && exec \"$@\" 2>&1' sh {}";
    let mut node = Plan::new("full").output(Stdio::piped()).started_as(fill).arguments(&["no-such-program"]).start();
    assert_eq!(node.end(), 127);
}
