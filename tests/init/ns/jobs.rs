//! Tests units with a `schedule` on a node with a real PID 1.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop, guest

use std::path::Path;
use std::process::Command;

use crate::initctl_status::initctl;
use kit::need;
use kit::{EVENTUALLY, Node, Plan, SOON, wait_until};

/// The number of lines `line` in the file `events`.
fn count(node: &Node, line: &str) -> usize {
    node.read("events").lines().filter(|known| *known == line).count()
}

const EVERY_SECOND: &str = "schedule = \"every 1s\"";

/// A oneshot with these further keys, which runs a shell command.
fn job(name: &str, keys: &str, command: &str) -> String {
    format!("[unit.{name}]\ntype = \"oneshot\"\n{keys}\nexec = [\"sh\", \"-c\", \"{command}\"]\n")
}

/// The exit code and the output of `initctl` for `node`.
fn ask(node: &Node, arguments: &[&str]) -> (Option<i32>, String) {
    let (code, out, err) = initctl(&[arguments, &["--pid", &node.pid.to_string()]].concat());
    (code, out + &err)
}

#[test]
fn jobs_run_at_their_times() {
    need!(kit::no_namespaces());
    let table = [
        job("often", "schedule = \"every 1s\"", "echo often >>@/events; until [ -e @/go ]; do sleep 0.05; done"),
        job("bad", "schedule = \"every 1s\"", "exit 3"),
        job("late", "schedule = \"0 0 1 1 *\"\ncatch-up = true", "echo late >>@/events"),
        job("rare", "schedule = \"0 0 1 1 *\"", "echo rare >>@/events"),
    ];
    // The job `late` last ran in 1970.
    let before = "sh -c 'mkdir /var/lib/cluster-os && echo late 1000 >/var/lib/cluster-os/jobs && exec \"$@\"' sh {}";
    let node = Plan::new("jobs").table(&table.concat()).started_as(before).start();
    node.wait_for("events", "often\n");
    node.wait_for("events", "late\n");
    node.wait_for("out", "often is not started: it still runs");

    assert_eq!(count(&node, "often"), 1);
    assert_eq!(count(&node, "late"), 1);
    assert_eq!(count(&node, "rare"), 0);
    node.wait_state("bad", "failed");
    node.wait_state("rare", "off");
    let pid = node.pid.to_string();

    // `bad` is not in the state `failed` while it runs, which is once a second. So the test polls.
    let mut answer = (None, String::new(), String::new());
    wait_until("the status fails", SOON, || {
        answer = initctl(&["status", "--pid", &pid]);
        answer.0 == Some(1)
    });
    let (_, out, err) = answer;
    assert_eq!(err, "", "{out}");
    let line = |name: &str| out.lines().find(|line| line.starts_with(name)).unwrap_or_default();
    assert!(line("rare").contains(" job "), "{out}");
    assert!(line("rare").contains("next in "), "{out}");
    assert!(line("often").contains(" running "), "{out}");

    // A job that runs for long does not make a container unhealthy.
    assert_eq!(initctl(&["status", "rare", "late", "often", "--pid", &pid]).0, Some(0));
    let json = initctl(&["status", "--json", "rare", "--pid", &pid]).1;
    assert!(json.contains("\"schedule\":\"0 0 1 1 *\",\"next_start\":"), "{json}");

    // Once the file exists, the job exits at once, and so runs every second.
    std::fs::write(node.dir.join("go"), "").expect("a file");
    wait_until("it runs again", SOON, || count(&node, "often") > 2);

    // A manual start runs the job once.
    assert_eq!(initctl(&["start", "--wait", "rare", "--pid", &pid]).0, Some(0));
    assert_eq!(count(&node, "rare"), 1);

    // A re-exec of PID 1 keeps jobd, and the jobs continue.
    let jobd = node.unit_pid("jobd");
    let (code, _, err) = initctl(&["reexec", "--pid", &pid]);
    assert_eq!(code, Some(0), "{err}");
    assert_eq!(node.unit_pid("jobd"), jobd, "{err}");
    let runs = count(&node, "often");
    wait_until("it runs after the upgrade", SOON, || count(&node, "often") > runs + 1);

    // A reload changes the schedule without a restart of jobd.
    let new =
        job("rare", "schedule = \"every 1s\"", "echo new >>@/events").replace('@', &node.dir.display().to_string());
    std::fs::write(node.dir.join("units.toml"), new).expect("the table");
    let (code, out, err) = initctl(&["reload", "--pid", &pid]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    wait_until("it runs as the new table says", SOON, || count(&node, "new") > 1);
    assert_eq!(count(&node, "rare"), 1);
    assert_eq!(node.unit_pid("jobd"), jobd);

    // A table without jobs needs no jobd.
    std::fs::write(node.dir.join("units.toml"), "[unit.web]\nexec = [\"sleep\", \"1000\"]\n").expect("the table");
    assert_eq!(initctl(&["reload", "--pid", &pid]).0, Some(0));
    wait_until("nothing starts jobs any more", SOON, || node.unit("jobd").is_empty());
}

#[test]
fn next_start_follows_the_time_zone_of_the_job_or_node_not_of_the_caller() {
    need!(kit::no_namespaces());
    need!(Path::new("/usr/share/zoneinfo/Asia/Tokyo").exists(), "no tzdata");
    let at_five = |name: &str, keys: &str| job(name, &format!("schedule = \"0 5 * * *\"\n{keys}"), "true");
    let table =
        [at_five("node", ""), at_five("own", "time-zone = \"XYZ-2\""), at_five("typo", "time-zone = \"Asia/Tokio\"")];

    let node = Plan::new("zone").table(&table.concat()).started_as("env TZ=:Asia/Tokyo {}").start();

    node.wait_for("out", "unable to find the time zone Asia/Tokio: job typo runs by UTC; check its spelling");
    for callers_zone in ["UTC", "America/Lima"] {
        // The hour in UTC at which it is 5:00 in the job's time zone.
        for (job, hour) in [("node", 20), ("own", 3), ("typo", 5)] {
            let mut ask = Command::new(kit::beside_init("initctl"));
            ask.args(["status", "--json", job, "--pid", &node.pid.to_string()]).env("TZ", callers_zone);
            let text = String::from_utf8(ask.output().expect("initctl").stdout).expect("JSON");
            let next = text.split("\"next_start\":").nth(1).and_then(|rest| rest.split(',').next()?.parse().ok());
            // `next_start` is in milliseconds since 1970. The test compares the second of the day.
            assert_eq!(next.map(|next: u64| next / 1000 % 86_400), Some(hour * 3600), "{callers_zone}: {text}");
        }
    }

    assert_eq!(node.read("out").matches("unable to find the time zone").count(), 1);
}

/// Tags: host, loop, guest, emulated
#[test]
fn jobs_run_without_a_writable_run() {
    need!(kit::no_namespaces());
    let user = "setpriv --reuid=12345 --regid=0 --clear-groups --pdeathsig=KILL";

    for (name, prepare, user, directory) in [
        ("read-only", "mount -o remount,ro,bind /run", "", "/dev/shm/cluster-os-0"),
        ("any-user", "true", user, "/dev/shm/cluster-os-12345"),
    ] {
        let call = format!("sh -c '{prepare} && exec {user} \"$@\"' sh {{}}");
        let table = job("backup", EVERY_SECOND, "echo saved");
        let node = Plan::new(name).program(&kit::public_init()).table(&table).started_as(&call).start();

        let runs = || node.read("out").matches("backup is done").count();
        wait_until("it has run twice", SOON, || runs() >= 2);
        assert!(node.read("out").contains(&format!("the status is in {directory}")), "{}", node.read("out"));

        assert_eq!(ask(&node, &["reexec"]).0, Some(0));
        let before = runs();
        wait_until("it runs after the upgrade", SOON, || runs() > before + 1);
        let (code, out) = ask(&node, &["status"]);
        assert_eq!(code, Some(0), "{out}");
        assert!(out.ends_with("3 of 3 units up\n"), "{out}");
    }
}

#[test]
fn background_tasks_outlive_their_run_unless_the_job_sets_kill() {
    need!(kit::no_namespaces());
    let task = |name: &str| {
        format!("(until [ -e @/go ]; do sleep 0.05; done; echo {name} >>@/events) & echo run-{name} >>@/events")
    };
    let table = [
        job("cron", &format!("{EVERY_SECOND}\nfinish = [\"true\"]"), &task("kept")),
        job("timer", &format!("{EVERY_SECOND}\nkill = \"cgroup\""), &task("killed")),
    ];

    let node = Plan::new("tasks").table(&table.concat()).start();
    wait_until("both run again", SOON, || count(&node, "run-kept") >= 2 && count(&node, "run-killed") >= 2);

    assert_eq!(ask(&node, &["stop", "--wait", "jobd"]).0, Some(0));
    wait_until("both are done", SOON, || {
        ["cron", "timer"].iter().all(|job| node.unit(job).contains("\"state\":\"done\",\"why\""))
    });
    std::fs::write(node.dir.join("go"), "").expect("a file");

    wait_until("every task has ended", SOON, || count(&node, "kept") == count(&node, "run-kept"));
    assert_eq!(count(&node, "killed"), 0);
}

#[test]
fn catch_up_repeats_a_run_that_a_shutdown_has_cut_off_and_no_other() {
    need!(kit::no_namespaces());
    let yearly = "schedule = \"0 0 1 1 *\"\ncatch-up = true";
    let run_until =
        |name: &str, file: &str| format!("echo {name} >>@/events; until [ -e @/{file} ]; do sleep 0.05; done");
    let table = [
        job("long", yearly, "trap 'exit 0' TERM; echo long >>@/events; while :; do sleep 0.05; done"),
        job("short", yearly, "true"),
        job("tough", yearly, &format!("trap '' TERM; {}", run_until("tough", "second"))),
        // This job is not stopped before the service that wants it is down.
        job("wanted", yearly, &run_until("wanted", "first")),
        format!(
            "[unit.web]\nwants = [\"wanted\"]\nexec = [\"sh\", \"-c\", \"trap '' TERM; {}\"]\n",
            run_until("web", "second")
        ),
    ];
    // The last recorded run of each job was at second 1000 of 1970, so all four are due at the start.
    let before = "sh -c 'mkdir /var/lib/cluster-os && printf \"%s 1000\\n\" long short tough wanted >/var/lib/cluster-os/jobs \
                  && exec \"$@\"' sh {}";

    let plan = Plan::new("cut-off").table(&table.concat()).arguments(&["--budget", "60s"]);
    let mut node = plan.started_as(before).start();
    let is_recorded = |job: &str| !node.read("lib/cluster-os/jobs").contains(&format!("{job} 1000\n"));
    ["long\n", "tough\n", "wanted\n", "web\n"].iter().for_each(|line| node.wait_for("events", line));
    wait_until("short is recorded", SOON, || is_recorded("short"));

    node.signal(libc::SIGTERM);
    node.wait_state("jobd", "stopping");
    std::fs::write(node.dir.join("first"), "").expect("a file");
    // When `wanted` is recorded, jobd has also seen that `tough` ignores TERM.
    wait_until("wanted is recorded", SOON, || is_recorded("wanted"));
    std::fs::write(node.dir.join("second"), "").expect("a file");

    assert_eq!(node.end(), 0);
    let state = node.read("lib/cluster-os/jobs");
    // Only `long` was cut off, so only `long` keeps its old time and will be repeated.
    assert!(state.starts_with("long 1000\nshort "), "{state}");
    assert_eq!(state.matches(" 1000\n").count(), 1, "{state}");
}

#[test]
fn give_up_counts_failed_runs() {
    need!(kit::no_namespaces());
    // The second run succeeds, which resets the count of failures.
    let fails = |name: &str, before_exit: &str| {
        format!("echo {name} >>@/events; runs=$(grep -c {name} @/events); {before_exit}; [ $runs = 2 ] || exit 3")
    };
    // The seventh run of `ends` shuts the node down, so that run first waits until `stays` has given up.
    let waits = "[ $runs != 7 ] || until [ -e @/go ]; do sleep 0.05; done";
    let table = [
        job("stays", &format!("{EVERY_SECOND}\ngive-up = {{ after = 2 }}"), &fails("stays", "true")),
        job("ends", &format!("{EVERY_SECOND}\ngive-up = {{ after = 5, then = \"shutdown\" }}"), &fails("ends", waits)),
    ];

    let mut node = Plan::new("give-up").table(&table.concat()).start();

    node.wait_for(
        "out",
        "job stays failed: gave up after 2 failures in a row: it exited with status 3; it does not run",
    );

    std::fs::write(node.dir.join("go"), "").expect("a file");
    wait_until("the other job has run again", EVENTUALLY, || count(&node, "ends") >= 7);
    assert_eq!(node.end(), 3);
    // Each job has one failure, one success, and then its limit of failures: 2 + 2 and 2 + 5 runs.
    assert_eq!(count(&node, "stays"), 4);
    assert_eq!(count(&node, "ends"), 7);
}

#[test]
fn a_service_waits_for_the_first_run_only() {
    need!(kit::no_namespaces());
    let yearly = "schedule = \"0 0 1 1 *\"";
    let fetch = "until [ -e @/go ]; do sleep 0.05; done; echo fetch >>@/events; [ ! -e @/fail ]";
    let table = [
        job("fetch", &format!("{yearly}\nrun-at-start = true"), fetch),
        job("rare", yearly, "true"),
        job("after", &format!("{yearly}\nneeds = [\"rare\"]"), "true"),
        "[unit.web]\nexec = [\"sleep\", \"1000\"]\nneeds = [\"fetch\"]\n".to_owned(),
    ];

    let node = Plan::new("at-start").table(&table.concat()).start();
    node.wait_state("fetch", "starting");
    node.wait_state("web", "waiting");
    std::fs::write(node.dir.join("go"), "").expect("a file");
    node.wait_state("web", "up");
    node.wait_state("jobd", "up");
    let (code, out) = ask(&node, &["status"]);
    assert_eq!(code, Some(0), "{out}");
    assert!(out.ends_with("6 of 6 units up\n"), "{out}");

    // The status and the metrics report a job as unhealthy if it has to wait for another job's next run.
    assert_eq!(ask(&node, &["start", "after"]).0, Some(0));
    node.wait_state("after", "waiting");
    let (code, out) = ask(&node, &["status"]);
    assert_eq!(code, Some(1), "{out}");
    assert!(out.ends_with("5 of 6 units up; after is waiting for rare (off)\n"), "{out}");
    kit::assert_contains(ask(&node, &["metrics"]).1, "clusteros_unit_up{unit=\"after\"} 0\n");

    // The time of the last success of `fetch`, in seconds since the start of PID 1. The difference is stable, although
    // each request computes both times anew from the clock.
    let last_success = || {
        let metrics = ask(&node, &["metrics"]).1;
        let value = |name| metrics.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok()).expect(name);
        assert!(!metrics.contains("success_time_seconds{unit=\"rare\"}"), "{metrics}");
        value("clusteros_unit_last_success_time_seconds{unit=\"fetch\"} ") - value("clusteros_start_time_seconds ")
    };

    let first = last_success();
    std::fs::write(node.dir.join("fail"), "").expect("a file");
    assert_eq!(ask(&node, &["start", "--wait", "fetch"]).0, Some(1));
    node.wait_for("out", "job fetch failed: it exited with status 1; it runs again at its next time (0 0 1 1 *)\n");
    node.wait_for("out", "fetch runs next at 20");
    assert_eq!(ask(&node, &["restart", "--wait", "web"]).0, Some(0));
    assert_eq!(count(&node, "fetch"), 2);

    // Two more failures push the success out of the unit's history. Its time must survive that, and a re-exec.
    for _ in 0..2 {
        assert_eq!(ask(&node, &["start", "--wait", "fetch"]).0, Some(1));
    }
    assert_eq!(ask(&node, &["reexec"]).0, Some(0));
    std::fs::remove_file(node.dir.join("go")).expect("a file");
    assert_eq!(ask(&node, &["start", "fetch"]).0, Some(0));
    node.wait_state("fetch", "starting");
    kit::assert_contains(ask(&node, &["metrics"]).1, "clusteros_unit_up{unit=\"fetch\"} 0\n");
    assert!((last_success() - first).abs() < 0.005, "{} after {first}", last_success());

    // The next run succeeds, which updates the time.
    std::fs::rename(node.dir.join("fail"), node.dir.join("go")).expect("a file");
    node.wait_state("fetch", "done");
    assert!(last_success() > first + 0.005, "{} after {first}", last_success());
}

#[test]
fn a_reexec_replaces_jobd_and_another_initctl_in_path_is_reported() {
    need!(kit::no_namespaces());
    let programs = kit::directory("programs");
    let built = kit::init().with_file_name("");
    let install = |name: &str| {
        let new = programs.join("new");
        let old = programs.join(name);
        kit::copy_program(built.join(name), &new);
        std::fs::rename(new, old).expect("a rename");
    };
    ["clusteros-init", "logd", "initctl"].into_iter().for_each(install);
    std::fs::create_dir(programs.join("sbin")).expect("a directory");
    std::fs::write(programs.join("sbin/initctl"), "#!/bin/sh\nexit 0\n").expect("a stub");
    let at = programs.display();

    let node = Plan::new("renewed")
        .table(&job("often", EVERY_SECOND, "echo often >>@/events"))
        .program(&programs.join("clusteros-init"))
        .started_as(&format!("env PATH={at}/sbin:{at}:$PATH {{}}"))
        .start();

    node.wait_for("out", &format!("{at}/sbin/initctl comes before {at}/initctl in PATH"));
    node.wait_for("events", "often\n");

    install("initctl");
    assert_eq!(ask(&node, &["reexec"]).0, Some(0));
    wait_until("jobd is the new program", SOON, || kit::exe(node.running("jobd")) == Some(programs.join("initctl")));
    let runs = count(&node, "often");
    wait_until("it runs after the upgrade", SOON, || count(&node, "often") > runs + 1);

    std::fs::remove_dir_all(&programs).expect("the programs");
}

#[test]
fn jobd_waits_quietly_for_a_slow_pid_1() {
    need!(kit::no_namespaces());
    // While PID 1 is paused, the unit starts a jobd that finds no status document. That jobd must still be running
    // after three seconds, and must print nothing.
    let script = format!(
        "until [ -e @/go ]; do sleep 0.05; done; rm /run/cluster-os/status.json; \
         {} jobd >>@/events 2>&1 & sleep 3; kill $! && echo waits >>@/events; exec sleep 600",
        kit::beside_init("initctl").display()
    );
    let node = Plan::new("slow-pid-1").table(&format!("[unit.early]\nexec = [\"sh\", \"-c\", \"{script}\"]\n")).start();
    node.wait_state("early", "up");

    node.pause();
    std::fs::write(node.dir.join("go"), "").expect("a file");
    node.wait_for("events", "waits\n");
    node.resume();

    assert_eq!(node.read("events"), "waits\n");
}
