//! Tests the options for a command without a table, which are those of tini, dumb-init and catatonit.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop, command, guest-slow

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::command::with_config_directory;
use kit::need;
use kit::{Node, Plan, SOON, wait_until};

/// A command that records every signal that it receives. So does its child, which is in the same process group.
const PARENT_AND_CHILD: &str = "for s in HUP INT QUIT USR1 USR2 TERM 37; do trap \"echo parent $s >> @/got\" $s; done
    bash -c 'for s in HUP INT QUIT USR1 USR2 37; do trap \"echo child $s >> @/got\" $s; done
        echo $BASHPID > @/child; while :; do sleep 0.02; done' &
    while ! [ -s @/child ]; do sleep 0.02; done; echo ready >> @/got; while :; do sleep 0.02; done";

/// Starts this command with these options of PID 1, and waits until it is ready.
#[track_caller]
fn start_parent_and_child(launcher: &str, options: &[&str]) -> Node {
    let arguments = [options, &["bash", "-c", PARENT_AND_CHILD]].concat();
    let node = Plan::new("family").started_as(launcher).arguments(&arguments).start();
    node.wait_for("got", "ready");
    node
}

/// Whether a USR1 to PID 1 also reaches the child in the command's process group.
#[track_caller]
fn reaches_the_group(node: &Node) -> bool {
    node.signal(libc::SIGUSR1);
    node.wait_for("got", "parent USR1");
    // The test sends USR2 directly to the child. The kernel delivers pending signals in numerical order, so once the
    // child has recorded USR2 (12), it has also recorded a USR1 (10), if it got one.
    let child = node.read("child").trim().parse().ok().and_then(|inner| descendant(node.pid, inner));
    kit::kill(child.expect("the child's pid"), libc::SIGUSR2);
    node.wait_for("got", "child USR2");
    node.read("got").contains("child USR1")
}

/// Finds the descendant whose pid inside the namespace is `inner`, and returns its pid outside.
fn descendant(of: i32, inner: i32) -> Option<i32> {
    let is_wanted = |pid: i32| kit::inner_pid(pid) == Some(inner);
    kit::children(of).into_iter().find_map(|pid| if is_wanted(pid) { Some(pid) } else { descendant(pid, inner) })
}

#[test]
fn signals_go_to_the_group_or_to_the_command_alone() {
    need!(kit::no_namespaces());
    // Each row: the launcher, the options, and whether a signal reaches the whole process group.
    for (launcher, options, group) in [
        ("{}", &[][..], true),
        ("{}", &["-g"], true),
        ("{}", &["-c"], false),
        ("{}", &["--single-child", "--"], false),
        ("env DUMB_INIT_SETSID=0 {}", &["-s"], false),
        ("env DUMB_INIT_SETSID=0 {}", &["-sg"], true),
        ("env TINI_KILL_PROCESS_GROUP=1 TINI_SUBREAPER=1 {}", &["--"], true),
    ] {
        assert_eq!(reaches_the_group(&start_parent_and_child(launcher, options)), group, "{launcher} {options:?}");
    }
}

#[test]
fn a_cont_wakes_all_that_a_terminal_has_stopped() {
    need!(kit::no_namespaces());
    for options in [&["-c"][..], &["-g"]] {
        let node = start_parent_and_child("{}", options);
        let parent = *kit::children(node.pid).first().expect("the command");
        let both = [parent, *kit::children(parent).first().expect("its child")];

        both.into_iter().for_each(|pid| kit::kill(pid, libc::SIGSTOP));
        let stopped = |pid: &i32| kit::fact(*pid, "State").starts_with('T');
        wait_until("both are stopped", SOON, || both.iter().all(stopped));

        node.signal(libc::SIGCONT);
        wait_until("both go on", SOON, || !both.iter().any(stopped));
    }
}

/// A command that lets its worker finish after TERM, like the master of Celery.
const MASTER: &str = "trap 'echo told >> @/got' TERM
    sh -c 'echo up >> @/got; while ! [ -e @/end ]; do sleep 0.02; done; echo finished >> @/got' &
    until wait; do :; done";

#[test]
fn under_the_name_of_another_init_signals_go_where_that_one_sends_them() {
    need!(kit::no_namespaces());
    // Each row: the name of the program, its option, and whether the worker finishes because it gets no TERM.
    for (name, option, finishes) in [
        ("tini", "--", true),
        ("docker-init", "--", true),
        ("catatonit", "--", true),
        ("tini", "-g", false),
        ("dumb-init", "--", false),
    ] {
        let by_a_link = format!("sh -c 'ln -s \"$1\" @/{name}; shift; exec @/{name} \"$@\"' sh {{}}");
        let mut node = Plan::new("named").started_as(&by_a_link).arguments(&[option, "bash", "-c", MASTER]).start();
        node.wait_for("got", "up");

        node.signal(libc::SIGTERM);
        node.wait_for("got", "told");
        std::fs::write(node.dir.join("end"), "").expect("the end of the job");

        assert_eq!(node.end(), 0, "{name} {option}");
        assert_eq!(node.read("got").contains("finished"), finishes, "{name} {option}");
    }
}

#[test]
fn signals_are_rewritten_and_dropped() {
    need!(kit::no_namespaces());
    let node = start_parent_and_child("{}", &["-r", "HUP:0", "-rUSR1:SIGRTMIN+3", "--rewrite", "15:2"]);

    for (signal, expected) in [
        (libc::SIGHUP, None),
        (libc::SIGUSR1, Some("parent 37")),
        (libc::SIGTERM, Some("parent INT")),
        (libc::SIGQUIT, Some("parent QUIT")),
    ] {
        node.signal(signal);
        if let Some(expected) = expected {
            node.wait_for("got", expected);
        }
    }

    let got = node.read("got");
    assert!(!got.contains("HUP"), "{got}");
    assert!(!got.contains("USR1"), "{got}");
    assert!(!got.contains("TERM"), "{got}");
}

#[test]
fn exit_statuses_are_mapped() {
    need!(kit::no_namespaces());
    for (options, script, status) in [
        (&["-e", "7", "-e3"][..], "exit 7", 0),
        (&["-e", "7", "-e3"], "exit 3", 0),
        (&["-e", "7"], "exit 8", 8),
        (&["-e143"], "kill -TERM $$", 0),
        (&["-e", "143"], "kill -HUP $$", 128 + libc::SIGHUP),
    ] {
        let arguments = [options, &["sh", "-c", script]].concat();
        assert_eq!(Plan::new("status").arguments(&arguments).start().end(), status, "{options:?} {script}");
    }

    // The effect of `docker stop`.
    let mut node = Plan::new("stop").arguments(&["-e", "143", "--", "sleep", "1000"]).start();
    wait_until("it sleeps", SOON, || kit::children(node.pid).iter().any(|pid| kit::fact(*pid, "Name") == "sleep"));
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn kill_after_kills_a_command_that_ignores_term() {
    need!(kit::no_namespaces());
    let deaf = "trap '' TERM; echo up > @/got; while :; do sleep 0.02; done";
    let polite = "trap 'echo bye > @/bye; sleep 0.1; exit 7' INT; echo up > @/got; while :; do sleep 0.02; done";

    // Each row: the options, the command's script, and the exit status of PID 1.
    for (options, script, status) in [
        (&["--kill-after", "300ms"][..], deaf, 128 + libc::SIGKILL),
        (&["-e137", "-c", "--kill-after=300ms"], deaf, 0),
        (&["-rTERM:INT", "--kill-after", "20s"], polite, 7),
    ] {
        let arguments = [options, &["sh", "-c", script]].concat();
        let mut node = Plan::new("limit").arguments(&arguments).start();
        node.wait_for("got", "up");

        node.signal(libc::SIGTERM);

        assert_eq!(node.end(), status, "{options:?}");
        assert_eq!(node.read("bye").is_empty(), script == deaf);
        // This message shows that `--kill-after` expired. The end of the shutdown budget has another message.
        assert_eq!(
            node.read("out").contains("main gently: still there after "),
            script == deaf,
            "{}",
            node.read("out")
        );
    }
}

#[test]
fn kill_after_also_applies_to_the_children_of_a_shell() {
    need!(kit::no_namespaces());
    // Each row: the value of `--kill-after`, the seconds that the server needs to stop, and what it writes. With the
    // default limit, the first server would be killed, and the second would finish.
    let mut nodes = Vec::new();
    for (limit, seconds, expected) in [("60s", 6, "bye\n"), ("300ms", 4, "")] {
        let server = format!(
            "trap 'sleep {seconds}; echo bye > @/bye; exit' TERM; echo up > @/got; while :; do sleep 0.1; done"
        );
        let arguments = ["--kill-after", limit, "sh", "-c", "sh -c \"$0\"; echo ended", &server];
        let node = Plan::new("children").arguments(&arguments).start();
        node.wait_for("got", "up");
        node.signal(libc::SIGTERM);
        nodes.push((node, expected));
    }

    for (mut node, expected) in nodes {
        node.end();
        assert_eq!(node.read("bye"), expected, "{}", node.read("out"));
    }
}

#[test]
fn the_server_of_a_killed_shell_still_gets_its_grace() {
    need!(kit::no_namespaces());
    // The server ends only after the shell, whose pid is its first argument.
    let server = "trap '' TERM; echo up > @/got; while kill -0 $0; do sleep 0.02; done; echo bye > @/bye";
    let arguments = ["--kill-after", "300ms", "sh", "-c", "trap '' TERM; sh -c \"$0\" $$; echo ended", server];
    let mut node = Plan::new("killed-shell").arguments(&arguments).start();
    node.wait_for("got", "up");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 128 + libc::SIGKILL);
    assert_eq!(node.read("bye"), "bye\n", "{}", node.read("out"));
}

#[test]
fn the_exit_of_the_parent_sends_the_chosen_signal() {
    need!(kit::no_namespaces());
    let script = "trap 'echo bye >> @/got; exit 0' USR1; echo up >> @/got; while :; do sleep 0.02; done";
    let node = Plan::new("orphaned").not_pid_1().arguments(&["-pUSR1", "sh", "-c", script]).start();
    node.wait_for("got", "up");
    kit::kill(node.fact("PPid").parse().expect("its parent"), libc::SIGKILL);
    node.wait_for("got", "bye");
    wait_until("the node is gone", SOON, || !kit::lives(node.pid));
}

#[test]
fn the_verbosity_selects_the_log_lines() {
    need!(kit::no_namespaces());
    let reaped = "an orphan, pid";
    let ending = "shutting down to exit";
    let passing = "passing CONT on to pid";

    // Each row: the launcher, the option, and the messages that must be logged. The others must not be.
    for (launcher, option, expected) in [
        ("{}", "-s", &[][..]),
        ("{}", "-w", &[reaped][..]),
        ("{}", "-v", &[ending]),
        ("{}", "-vv", &[reaped, ending, passing]),
        ("env DUMB_INIT_DEBUG=1 {}", "-s", &[reaped, ending, passing]),
        ("env TINI_VERBOSITY=2 {}", "-s", &[ending]),
    ] {
        let script = "(true &); echo up > @/events; while ! [ -e @/end ]; do sleep 0.02; done";
        let mut node = Plan::new("says").started_as(launcher).arguments(&[option, "sh", "-c", script]).start();
        node.wait_for("events", "up");
        wait_until("the orphan is reaped", SOON, || kit::children(node.pid).len() == 1 && kit::zombies(node.pid) == 0);

        node.signal(libc::SIGCONT);
        if expected.contains(&passing) {
            node.wait_for("out", passing);
        }
        std::fs::write(node.dir.join("end"), "").expect("the end");

        assert_eq!(node.end(), 0);
        let out = node.read("out");
        for text in [reaped, ending, passing] {
            assert_eq!(out.contains(text), expected.contains(&text), "{launcher} {option}: {out}");
        }
    }
}

#[test]
fn a_pause_reaps_until_it_is_told_to_end() {
    need!(kit::no_namespaces());
    for signal in [libc::SIGTERM, libc::SIGINT] {
        let mut node = Plan::new("pause").arguments(&["-P"]).start();
        wait_until("it waits", SOON, || node.fact("State").starts_with('S') && node.fact("SigBlk").starts_with('f'));

        node.signal(libc::SIGHUP);
        node.signal(libc::SIGUSR1);

        // A process that joins the namespace leaves an orphan behind.
        let target = node.pid.to_string();
        let joined = Command::new("nsenter")
            .args(["--target", &target, "--pid", "--mount", "sh", "-c", "(sleep 0.05 &)"])
            .status()
            .expect("nsenter");
        assert!(joined.success());
        wait_until("the orphan is reaped", SOON, || kit::children(node.pid).is_empty());

        node.signal(signal);
        assert_eq!(node.end(), 0);
        assert_eq!(node.read("out"), "");
    }

    assert_eq!(Plan::new("pause").arguments(&["-P", "true"]).start().end(), 64);
}

/// Tags: host, loop, guest-slow
#[test]
fn a_table_takes_no_options_of_a_command() {
    need!(kit::no_namespaces());
    let table = "[unit.one]\nexec = [\"sh\", \"-c\", \"echo ran > @/events; exec sleep 1000\"]\n";

    for option in ["-g", "-c", "-e7", "-rTERM:INT", "-pTERM", "-w", "-P"] {
        let mut node = Plan::new("refused").table(table).arguments(&[option]).start();
        assert_eq!(node.end(), 64, "{option}");
        let expected = format!(
            "unable to use the option {} with a unit table: it is for a command without a unit table",
            option.get(..2).expect("a letter")
        );
        assert!(node.read("out").contains(&expected), "{}", node.read("out"));
        assert_eq!(node.read("events"), "");
    }

    let mut node = Plan::new("taken").table(table).arguments(&["-sv"]).start();
    node.wait_for("events", "ran");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

/// Tags: host, loop
#[test]
fn clusteros_wrap_names_the_program_for_a_table() {
    need!(kit::no_namespaces());
    let wrap = kit::beside_init("clusteros-wrap");
    let table = "[unit.one]\nexec = [\"touch\", \"@/ran\"]\n";
    let in_image = with_config_directory("touch units.toml");
    // 64 reports a usage error, and 78 a configuration error.
    for (plan, status) in [
        (Plan::new("chosen").table(table).arguments(&["touch", "@/ran"]), 64),
        (Plan::new("checked").arguments(&["--check"]), 64),
        (Plan::new("default").started_as(&in_image).arguments(&["touch", "@/ran"]), 78),
        (Plan::new("nothing"), 78),
    ] {
        let mut node = plan.program(&wrap).start();
        assert_eq!(node.end(), status, "{}", node.read("out"));
        assert!(node.read("out").contains("for a unit table, use clusteros-init"), "{}", node.read("out"));
        assert!(!node.dir.join("ran").exists());
    }

    // With `docker run --init`, the command may be the program that runs the table.
    let directory = kit::directory("engine");
    kit::copy_program(&wrap, directory.join("docker-init"));
    let plan = Plan::new("engine").program(&directory.join("docker-init")).started_as(&in_image);
    assert_eq!(plan.arguments(&["--", "sh", "-c", "exit 7"]).start().end(), 7);
    std::fs::remove_dir_all(directory).expect("removed");
}

#[test]
fn the_version_depends_on_the_program_name() {
    let called = |name: &str| {
        let output = Command::new(kit::init()).arg0(name).arg("--version").output().expect("it runs");
        String::from_utf8_lossy_owned(output.stdout)
    };
    let own = format!("{} ", kit::init().file_name().expect("a name").display());
    assert!(called("init").starts_with(&own), "{}", called("init"));
    for name in ["docker-init", "/sbin/docker-init", "tini", "catatonit"] {
        assert!(called(name).starts_with("tini version "), "{}", called(name));
        assert!(called(name).contains(" - git.v"), "{}", called(name));
    }
}

#[test]
fn docker_runs_it_as_its_init() {
    need!(kit::no_namespaces());
    let dir = kit::directory("docker");
    let init = dir.join("docker-init");
    kit::copy_program(kit::init(), &init);
    let mut node = Plan::new("docker").program(&init).arguments(&["--", "sh", "-c", "exit 7"]).start();
    assert_eq!(node.end(), 7);
    std::fs::remove_dir_all(dir).expect("taken away");
}

/// PID 1 passes the variables of socket activation on to the command.
#[test]
fn sockets_passed_to_us_are_the_commands() {
    need!(kit::no_namespaces());
    // Each row: the variables that PID 1 gets, and the command's check of its own variables. `LISTEN_PID` is rewritten
    // only if it names PID 1.
    for (given, script) in [
        ("LISTEN_PID=1 LISTEN_PIDFDID=5", "[ $LISTEN_PID = $$ ] && [ $LISTEN_FDS = 1 ] && [ -z \"$LISTEN_PIDFDID\" ]"),
        ("LISTEN_PID=77 LISTEN_PIDFDID=5", "[ $LISTEN_PID = 77 ] && [ $LISTEN_PIDFDID = 5 ]"),
    ] {
        let launcher = format!("env LISTEN_FDS=1 {given} {{}}");
        let mut node = Plan::new("listen").started_as(&launcher).arguments(&["sh", "-c", script]).start();
        assert_eq!(node.end(), 0, "{given}");
    }
}

#[test]
fn a_term_is_not_lost_while_the_command_is_made() {
    need!(kit::no_namespaces());
    // The signal is sent at different moments, from before the fork until the command runs.
    for step in 0..60 {
        let mut node = Plan::new("window").arguments(&["sleep", "1000"]).start();
        wait_until("signals are blocked", SOON, || node.fact("SigBlk").starts_with('f'));

        let began = Instant::now();
        let pause = Duration::from_micros(50 * step);
        while began.elapsed() < pause {
            std::hint::spin_loop();
        }
        node.signal(libc::SIGTERM);

        assert_eq!(node.end(), 128 + libc::SIGTERM, "after {pause:?}");
    }
}

const CTRL_C: u8 = 3;
const CTRL_Z: u8 = 26;
const CTRL_BACKSLASH: u8 = 28;

/// The command has its own terminal, and the test presses keys on it.
#[test]
fn a_terminals_keys_reach_the_command() {
    let no_script = Command::new("script").arg("--version").output().is_err().then_some("no script(1), of bsdutils");
    need!(no_script);
    let dir = kit::directory("terminal");
    let at = dir.display();
    let got = || std::fs::read_to_string(dir.join("got")).unwrap_or_default();
    let file = dir.join("command");
    let command = format!(
        "trap 'echo INT >> {at}/got' INT; trap 'echo CONT >> {at}/got' CONT; trap 'echo QUIT >> {at}/got; exit 6' QUIT
        echo $$ $PPID > {at}/pids; echo ready >> {at}/got; while :; do sleep 0.02; done\n"
    );
    std::fs::write(&file, command).expect("the command");
    let call = format!("{} -- bash {}", kit::init().display(), file.display());

    let mut terminal = Command::new("script")
        .args(["--quiet", "--return", "--command", &call, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("script");
    let mut keys = terminal.stdin.take().expect("its keyboard");
    let mut press = |key: u8| keys.write_all(&[key]).and_then(|()| keys.flush()).expect("a key");
    wait_until("it is ready", SOON, || got().contains("ready"));
    // The pids of the command and of its parent, the init.
    let pids = std::fs::read_to_string(dir.join("pids")).expect("its pids");
    let pids: Vec<i32> = pids.split_ascii_whitespace().map(|pid| pid.parse().expect("a pid")).collect();

    press(CTRL_C);
    wait_until("Ctrl-C reaches it", SOON, || got().contains("INT"));

    press(CTRL_Z);
    wait_until("Ctrl-Z stops it", SOON, || kit::fact(pids[0], "State").starts_with('T'));

    kit::kill(pids[1], libc::SIGCONT);
    wait_until("CONT, sent to us, lets it go on", SOON, || got().contains("CONT"));

    press(CTRL_BACKSLASH);
    wait_until("Ctrl-\\ reaches it", SOON, || got().contains("QUIT"));

    assert_eq!(terminal.wait().expect("script").code(), Some(6));
    std::fs::remove_dir_all(&dir).expect("taken away");
}

#[test]
fn ctrl_c_ends_the_wait_for_what_the_command_has_left() {
    need!(Command::new("script").arg("--version").output().is_err().then_some("no script(1), of bsdutils"));
    let dir = kit::directory("terminal-leftover");
    let (file, ready) = (dir.join("command"), dir.join("ready"));
    // PID 1 sends TERM to the leftover after it has reaped the command.
    let leftover = format!("trap 'touch {}' TERM; touch $0.up; while :; do sleep 0.02; done", ready.display());
    let command = format!("trap '' INT; ({leftover}) & until [ -e $0.up ]; do sleep 0.02; done\n");
    std::fs::write(&file, command).expect("the command");
    let call = format!("exec {} --kill-after 1h -- bash {}", kit::init().display(), file.display());

    let mut terminal = Command::new("script")
        .args(["--quiet", "--return", "--command", &call, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("script");
    wait_until("the leftover has had TERM", kit::EVENTUALLY, || ready.exists());
    terminal.stdin.as_mut().expect("its keyboard").write_all(&[CTRL_C]).expect("a key");

    wait_until("PID 1 exits", kit::EVENTUALLY, || terminal.try_wait().expect("script").is_some());
    terminal.wait().expect("script");
    std::fs::remove_dir_all(&dir).expect("taken away");
}
