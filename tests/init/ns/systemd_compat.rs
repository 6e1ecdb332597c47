//! Tests `initctl` under the names `systemctl` and `journalctl` on a node with a real PID 1, from
//! outside and from inside.
//!
//! In tables and commands, `@` stands for the node's directory.
//!
//! Tags: host, guest-slow

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Command;

use kit::need;
use kit::{Node, Plan, SOON, wait_until};

/// The exit code, the output and the errors of a command.
type Outcome = (Option<i32>, String, String);

/// Runs a command.
fn outcome_of(command: &mut Command) -> Outcome {
    let output = command.output().expect("initctl");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

/// Runs a command line from outside the node. Its arguments are separated by spaces.
fn run_from_outside(node: &Node, line: &str) -> Outcome {
    let mut arguments = line.split(' ');
    let program = arguments.next().unwrap_or_default();
    outcome_of(
        Command::new(kit::beside_init("initctl")).arg0(program).args(arguments).arg(format!("--pid={}", node.pid)),
    )
}

/// The result of a command without errors.
fn plain(code: i32, out: &str) -> Outcome {
    (Some(code), out.to_owned(), String::new())
}

/// The result of a command that fails with this message.
fn error(program: &str, code: i32, text: &str) -> Outcome {
    (Some(code), String::new(), format!("{program}: error: {text}\n"))
}

#[test]
fn systemctl_and_journalctl_work_on_a_node() {
    need!(kit::no_namespaces());
    let web = "exec 2>/dev/null; trap 'echo bye; exit' TERM; echo hello; while :; do sleep 0.02; done";
    let table = format!(
        "[unit.web]\ndescription = \"what people see\"\nexec = [\"sh\", \"-c\", \"{web}\"]\n\
         [unit.job]\ntype = \"oneshot\"\nexec = [\"true\"]\n\
         [unit.slow]\nexec = [\"sleep\", \"1000\"]\nready = \"notify\"\nneeds = [\"job\"]\n\
         [unit.config]\nexec = [\"sh\", \"-c\", \"exit 78\"]\npermanent-exit = [78]\nready = \"notify\"\nenabled = false\n"
    );
    let node = Plan::new("systemd-compat").table(&table).start();
    for (unit, state) in [("web", "up"), ("job", "done"), ("slow", "starting"), ("logd", "up")] {
        node.wait_state(unit, state);
    }

    let run_from_outside = |line: &str| run_from_outside(&node, line);
    assert_eq!(run_from_outside("systemctl is-active web.service"), plain(0, "active\n"));
    assert_eq!(run_from_outside("systemctl is-active job slow config"), plain(0, "active\nactivating\ninactive\n"));
    assert_eq!(run_from_outside("systemctl is-active slow"), plain(3, "activating\n"));
    assert_eq!(run_from_outside("systemctl is-enabled config web logd"), plain(0, "disabled\nenabled\nstatic\n"));
    assert_eq!(run_from_outside("systemctl is-system-running"), plain(1, "starting\n"));

    // Each process says hello once its trap is set.
    let wait_for_hello = |times: usize| {
        wait_until("hello", SOON, || node.read("log/cluster-os/web.log").matches("hello").count() == times)
    };
    wait_for_hello(1);

    // `stop`, `start` and `restart` wait for the result, and print nothing.
    let before = node.unit_pid("web").expect("its pid");
    assert_eq!(run_from_outside("systemctl stop web.service"), plain(0, ""));
    assert!(!kit::lives(before));
    assert_eq!(run_from_outside("systemctl stop web"), plain(0, ""));
    assert_eq!(run_from_outside("systemctl --quiet is-active web"), plain(3, ""));
    assert_eq!(run_from_outside("systemctl try-restart web"), plain(0, ""));
    assert_eq!(run_from_outside("systemctl is-active web"), plain(3, "inactive\n"));
    assert_eq!(run_from_outside("systemctl start web.service job.service"), plain(0, ""));
    wait_for_hello(2);
    let now = node.unit_pid("web");
    assert_eq!(run_from_outside("systemctl restart web"), plain(0, ""));
    assert!(node.unit_pid("web").is_some_and(|pid| Some(pid) != now), "{}", node.unit("web"));
    wait_for_hello(3);
    node.wait_for("log/cluster-os/init.log", "asks to restart web");

    // Failures are reported, and each command has its own exit code for a missing unit.
    assert_eq!(
        run_from_outside("systemctl start config"),
        error(
            "systemctl",
            1,
            "unable to start config: it exited with status 78 before it was ready; it is not tried again"
        )
    );
    assert_eq!(run_from_outside("systemctl is-failed config.service"), plain(0, "failed\n"));
    assert_eq!(run_from_outside("systemctl is-system-running"), plain(1, "degraded\n"));
    let none = "unable to find a unit called \"wbe.service\": the table has none; did you mean \"web\"?";
    assert_eq!(run_from_outside("systemctl start wbe.service"), error("systemctl", 5, none));
    assert_eq!(run_from_outside("systemctl status wbe.service"), error("systemctl", 4, none));
    assert_eq!(run_from_outside("systemctl is-active wbe.service"), plain(4, "inactive\n"));
    assert_eq!(
        run_from_outside("systemctl reload web"),
        error(
            "systemctl",
            1,
            "unable to reload web: the unit table gives it no reload-signal, such as \"HUP\"; nothing was changed"
        )
    );

    // The properties have the current values.
    let shown = run_from_outside(
        "systemctl show -p MainPID -p NRestarts -p ExecMainStatus -p UnitFileState --value web config",
    );
    let status_line = node.unit("web");
    let after_key = status_line.split("\"pid\":").nth(1).unwrap_or_default();
    let pid = after_key.split(',').next().unwrap_or_default();
    assert!(shown.1.starts_with(&format!("{pid}\n")), "{shown:?}");
    assert!(shown.1.ends_with("\n78\ndisabled\n"), "{shown:?}");

    let (code, page, _) = run_from_outside("systemctl status config");
    assert_eq!(code, Some(3));
    assert!(page.contains("Active: failed (Result: exit-code) since "), "{page}");
    assert!(page.contains("(code=exited, status=78)"), "{page}");

    let (code, page, _) = run_from_outside("systemctl --no-pager status web");
    assert_eq!(code, Some(0));
    let loaded =
        format!("● web.service - what people see\n     Loaded: loaded ({}/units.toml; enabled)\n", node.dir.display());
    assert!(page.starts_with(&loaded), "{page}");
    assert!(page.contains(&format!("Main PID: {pid}\n")), "{page}");
    assert!(page.ends_with("Z hello\n"), "{page}");

    let part = format!("# {}/units.toml\n[unit.job]\ntype = \"oneshot\"\nexec = [\"true\"]\n", node.dir.display());
    assert_eq!(run_from_outside("systemctl cat job.service"), plain(0, &part));

    // The lines of a unit, and those of its last run only.
    assert_eq!(run_from_outside("journalctl -u web.service -o cat"), plain(0, "hello\nbye\nhello\nbye\nhello\n"));
    assert_eq!(run_from_outside("journalctl -u web -o cat -b -n 1"), plain(0, "hello\n"));
    assert_eq!(run_from_outside("journalctl -u slow --no-pager"), plain(0, "-- No entries --\n"));
    kit::assert_contains(run_from_outside("journalctl -u init --since -1h").1, "asks to restart web");

    // The table has changed on the disk.
    fs::write(node.dir.join("units.toml"), table.replace("what people see", "a web page")).expect("written");
    let (code, _, warned) = run_from_outside("systemctl cat web");
    assert_eq!(code, Some(0), "{warned}");
    assert!(warned.contains("units.toml was changed since PID 1 read it"), "{warned}");
    assert_eq!(run_from_outside("systemctl daemon-reload").0, Some(0));
    assert_eq!(run_from_outside("systemctl show -P Description web"), plain(0, "a web page\n"));
}

#[test]
fn the_names_work_as_links_and_other_users_may_query() {
    need!(kit::no_namespaces());
    let mut node = Plan::new("links").table("[unit.node-agent]\nexec = [\"sleep\", \"1000\"]\n").start();
    node.wait_state("node-agent", "up");
    node.wait_state("logd", "up");

    let directory = kit::directory("systemd-compat");
    kit::copy_program(kit::beside_init("initctl"), directory.join("initctl"));
    for name in ["systemctl", "journalctl"] {
        fs::hard_link(directory.join("initctl"), directory.join(name)).expect("a link");
    }

    let pid = node.pid.to_string();
    // Runs a command line in the node's namespaces, with the command `wrapper` in front of it.
    let inside = |wrapper: &[&str], line: &str| {
        let (program, arguments) = line.split_once(' ').unwrap_or((line, ""));
        let mut command = Command::new("nsenter");
        outcome_of(
            command
                .args(["--target", &pid, "--pid", "--mount"])
                .args(wrapper)
                .arg(directory.join(program))
                .args(arguments.split(' ')),
        )
    };

    assert_eq!(inside(&[], "systemctl is-active node-agent.service"), plain(0, "active\n"));
    assert_eq!(inside(&[], "systemctl is-system-running"), plain(0, "running\n"));
    wait_until("PID 1's lines are kept", SOON, || {
        inside(&[], "journalctl -u init -o cat").1.contains("node-agent is up")
    });

    let as_other_user = ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"];
    let no_setpriv = Command::new("setpriv").arg("--version").output().is_err().then_some("no setpriv(1)");
    if no_setpriv.is_none() {
        assert_eq!(inside(&as_other_user, "systemctl is-active node-agent"), plain(0, "active\n"));
        let (code, out, err) = inside(&as_other_user, "systemctl stop node-agent");
        assert_eq!((code, out.as_str()), (Some(1), ""));
        // The kernel refuses the first signal that systemctl sends, which asks for the status or carries the request.
        let refusals = ["ask process 1 for its status", "send a request to process 1"]
            .map(|what| format!("systemctl: error: unable to {what}: operation not permitted; "));
        assert!(refusals.iter().any(|refusal| err.starts_with(refusal)), "{err}");
        assert_eq!(inside(&[], "systemctl is-active node-agent"), plain(0, "active\n"));
    }

    assert_eq!(run_from_outside(&node, "systemctl poweroff"), plain(0, ""));
    assert_eq!(node.end(), 0);
    drop(fs::remove_dir_all(directory));
    need!(no_setpriv);
}

#[test]
fn is_system_running_can_wait_until_all_units_have_started() {
    need!(kit::no_namespaces());
    let table = "[unit.job]\ntype = \"oneshot\"\nexec = [\"sh\", \"-c\", \"until [ -e @/go ]; do sleep 0.01; done\"]\n\
                 [unit.web]\nexec = [\"sleep\", \"1000\"]\nneeds = [\"job\"]\n";
    let node = Plan::new("over").table(table).start();
    node.wait_state("job", "starting");

    let outcome = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| run_from_outside(&node, "systemctl is-system-running --wait"));
        assert_eq!(run_from_outside(&node, "systemctl is-system-running"), plain(1, "starting\n"));
        std::fs::write(node.dir.join("go"), "").expect("a file");
        waiting.join().expect("an answer")
    });
    assert_eq!(outcome, plain(0, "running\n"));

    assert_eq!(run_from_outside(&node, "systemctl enable web logd"), plain(0, ""));
    let off = "unable to disable web: the unit table switches it on; write enabled = false under [unit.web] into a file of \
               /etc/cluster-os/units.d, then systemctl daemon-reload";
    assert_eq!(run_from_outside(&node, "systemctl disable web"), error("systemctl", 1, off));
}
