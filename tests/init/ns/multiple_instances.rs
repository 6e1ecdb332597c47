//! Tests several instances of clusteros-init: with a shared `/run`, started by a unit or a script, and started by a
//! shell that already has children.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, guest-slow

use std::fs;

use crate::initctl_status::initctl;
use crate::reexec::{RTMAX, Reexecs, no_fault_injection, reexec_counts};
use kit::need;
use kit::notify_service;
use kit::{Plan, SOON, wait_until};

const WEB: &str = "[unit.web]\nexec = [\"sleep\", \"1000\"]\n";

/// A unit called `name` that reports readiness on its notify socket.
fn notifying_unit(name: &str) -> String {
    format!("[unit.{name}]\nexec = {}\nready = \"notify\"\nenv = {{ SPEAK = \"READY=1\" }}\n", notify_service::exec())
}

#[test]
fn two_instances_share_a_runtime_directory() {
    need!(kit::no_namespaces());
    let init = kit::init().display().to_string();
    // The second instance is like another container on the same volume: it has its own pid namespace and the same /run.
    let other = format!(
        "[unit.other]\nexec = [\"unshare\", \"--pid\", \"--fork\", \"--kill-child\", \"--mount-proc\", {init:?}, \"--units\", \"@/other.toml\"]\n"
    );
    let other_table = format!("{WEB}{}", notifying_unit("voice"));
    let write = format!("sh -c 'cat >@/other.toml <<END\n{other_table}\nEND\nexec \"$@\"' sh {{}}");

    let mut node =
        Plan::new("shared").table(&format!("{}{WEB}{other}", notifying_unit("gossip"))).started_as(&write).start();
    ["gossip", "web", "other"].iter().for_each(|unit| node.wait_state(unit, "up"));

    let document = "run/cluster-os/2/status.json";
    // Whether the status document of the second instance shows `unit` in `state`.
    let other_shows = |unit: &str, state: &str| {
        let start = format!("{{\"name\":\"{unit}\"");
        let line = node.read(document).lines().find(|line| line.starts_with(&start)).unwrap_or_default().to_owned();
        line.contains(&format!("\"state\":\"{state}\",\"why\""))
    };
    for unit in ["web", "voice"] {
        wait_until("the other one is up", SOON, || other_shows(unit, "up"));
    }
    fs::write(node.dir.join("run/cluster-os/serf.json"), "{}").expect("a file of a unit");

    let unshare = node.running("other");
    let inner = kit::children(unshare)[0].to_string();
    let pid = node.pid.to_string();
    // Whether the instance with this pid has the units `gossip`, `web` and `voice`.
    let units = |pid: &str| {
        let (code, out, err) = initctl(&["status", "--json", "--pid", pid]);
        assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
        ["gossip", "web", "voice"].map(|unit| out.contains(&format!("{{\"name\":\"{unit}\"")))
    };
    assert_eq!(units(&pid), [true, true, false]);
    assert_eq!(units(&inner), [false, true, true]);

    assert_eq!(initctl(&["stop", "web", "--wait", "--pid", &inner]).0, Some(0));
    wait_until("it is off there", SOON, || other_shows("web", "off"));
    node.wait_state("web", "up");
    assert_eq!(initctl(&["restart", "gossip", "--wait", "--pid", &pid]).0, Some(0));

    // A restarted instance uses its old directory again, and leaves all other files.
    assert_eq!(initctl(&["restart", "other", "--wait", "--pid", &pid]).0, Some(0));
    wait_until("the restarted instance has started web", SOON, || other_shows("web", "up"));
    assert!(!node.dir.join("run/cluster-os/3").exists());
    assert_eq!(node.read("run/cluster-os/serf.json"), "{}");
    assert_eq!(initctl(&["restart", "gossip", "--wait", "--pid", &pid]).0, Some(0));

    assert_eq!(initctl(&["stop", "other", "--wait", "--pid", &pid]).0, Some(0));
    assert!(!node.dir.join("run/cluster-os/2").exists(), "the second instance has left its directory behind");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn another_users_pid_1_has_a_status_of_its_own() {
    need!(kit::no_namespaces());
    let init = kit::public_init().display().to_string();
    let other = format!(
        "[unit.other]\nexec = [\"unshare\", \"--pid\", \"--fork\", \"--kill-child\", \"--mount-proc\", \"setpriv\", \"--reuid=65534\", \
         \"--regid=65534\", \"--clear-groups\", {init:?}, \"--units\", \"@/other.toml\"]\n"
    );
    let shared = format!(
        "sh -c 'chmod 1777 /run; cat >@/other.toml <<END\n{}\nEND\nexec \"$@\"' sh {{}}",
        WEB.replace("web", "theirs")
    );

    let node = Plan::new("users").table(&format!("{WEB}{other}")).started_as(&shared).start();
    let document = node.dir.join("run/cluster-os-65534/status.json");
    let are_up = |text: String| text.matches("\"state\":\"up\",\"why\"").count() == 2;
    wait_until("its unit and its logd are up", SOON, || fs::read_to_string(&document).is_ok_and(are_up));
    ["web", "other"].iter().for_each(|unit| node.wait_state(unit, "up"));

    let inner = kit::children(node.running("other"))[0];
    // Each row: the pid of an instance, its unit, and the unit of the other instance.
    for (pid, own, foreign) in [(inner, "theirs", "web"), (node.pid, "web", "theirs")] {
        let (code, out, err) = initctl(&["status", "--json", "--pid", &pid.to_string()]);
        assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
        assert!(out.contains(&format!("{{\"name\":\"{own}\"")), "{out}");
        assert!(!out.contains(&format!("\"{foreign}\"")), "{out}");
    }
    assert_eq!(initctl(&["restart", "theirs", "--wait", "--pid", &inner.to_string()]).0, Some(0));

    // After a re-exec, PID 1 still uses the same directory.
    kit::kill(inner, libc::SIGUSR2);
    wait_until("PID 1 has re-executed", SOON, || {
        let text = fs::read_to_string(&document).unwrap_or_default();
        text.contains("\"renewals\":{\"done\":1")
    });
    assert_eq!(initctl(&["restart", "theirs", "--wait", "--pid", &inner.to_string()]).0, Some(0));
}

#[test]
fn runtime_files_are_kept_while_an_agent_holds_their_lock() {
    need!(kit::no_namespaces());
    for is_locked in [true, false] {
        // The test holds the lock, because PID 1 closes the descriptors that it inherits.
        let directory = kit::directory("agent");
        let path = directory.join("agent.lock");
        let lock = fs::File::create(&path).unwrap();
        if is_locked {
            lock.lock().unwrap();
        }
        let files = format!("ln {} @/run/cluster-os/; touch /run/cluster-os/serf.json", path.display());
        let start = format!("sh -ec 'mkdir /run/cluster-os; {files}; exec \"$@\"' sh {{}}");

        let node = Plan::new("beside").table(WEB).started_as(&start).start();
        node.wait_state("web", "up");

        assert_eq!(node.dir.join("run/cluster-os/serf.json").exists(), is_locked, "the lock is held: {is_locked}");
    }
}

#[test]
fn a_missing_runtime_directory_is_logged_with_a_remedy() {
    need!(kit::no_namespaces());
    // Simulates an image in which root has run a node before, and in which this user can write nowhere.
    let left = "sh -c 'mkdir /run/cluster-os; for at in /dev/shm /tmp; do mount -o bind,ro $at $at; done; \
                exec setpriv --reuid=65534 --regid=65534 --clear-groups \"$@\"' sh {}";
    let table = format!("{WEB}[unit.job]\ntype = \"oneshot\"\nexec = [\"true\"]\nschedule = \"every 1h\"\n");

    let mut node = Plan::new("unwritable").program(&kit::public_init()).table(&table).started_as(left).start();

    node.wait_for("out", "web is up");
    node.wait_for("out", "unable to make /run/cluster-os-65534 anew: permission denied; status is in the log");
    node.wait_for("out", "initctl and jobs need a writable /run, /dev/shm or /tmp: docker run --tmpfs /tmp");
    node.wait_for("out", "unable to start any job");

    let (code, out, err) = initctl(&["status", "--pid", &node.pid.to_string()]);
    assert_eq!((code, out.as_str()), (Some(111), ""), "{err}");
    assert!(err.contains("if it may not write to /run, SIGUSR1 prints the status to its own output"), "{err}");

    // The change of the user clears the parent-death signal, so the node is shut down here.
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn a_removed_runtime_directory_is_created_again() {
    need!(kit::no_namespaces());
    let node = Plan::new("cleaned").table(&notifying_unit("gossip")).start();
    node.wait_state("gossip", "up");
    let before = node.unit_pid("gossip");
    let directory = node.dir.join("run/cluster-os");
    let is_whole =
        || ["status.json", "notify/gossip.sock", "table/1/000.toml"].iter().all(|name| directory.join(name).exists());

    for cleaned in ["", "notify", "notify/gossip.sock"] {
        let path = directory.join(cleaned);
        // PID 1 is stopped meanwhile. Otherwise it would create files again before all of them are removed.
        node.pause();
        let removal = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removal.expect("removed");
        node.resume();
        wait_until("all of it is there again", SOON, is_whole);
        // The repair may not be over yet. If the next round removed the socket file before PID 1 has set its mode, PID
        // 1 would fall back to an abstract socket.
        node.wait_idle();
    }

    let (code, out, err) = initctl(&["status", "--pid", &node.pid.to_string()]);
    assert_eq!(code, Some(0), "{out}");
    assert_eq!(err, "", "{out}");
    assert_eq!(node.unit_pid("gossip"), before, "{out}");

    // PID 1 also creates the directory again if it is missing at a re-exec.
    node.pause();
    fs::remove_dir_all(&directory).expect("removed");
    node.signal(libc::SIGUSR2);
    node.resume();

    wait_until("PID 1 has re-executed", SOON, || is_whole() && reexec_counts(&node) == Reexecs::on_request(1));
    let (code, out, err) = initctl(&["restart", "gossip", "--wait", "--pid", &node.pid.to_string()]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
}

#[test]
fn a_unit_can_notify_without_an_inode_for_its_socket() {
    need!(kit::no_namespaces());
    // The limit of four inodes suffices for the root, the directory of PID 1, the directory of the sockets, and the
    // lock.
    let full = "sh -c 'mount -t tmpfs -o nr_inodes=4 none /run && exec \"$@\"' sh {}";
    let run_directory = |node: &kit::Node| format!("/proc/{}/root/run", node.pid);
    let node = Plan::new("inodes").table(&notifying_unit("gossip")).started_as(full).start();
    node.wait_for("log/cluster-os/init.log", "gossip is up");
    let add_inodes = |node: &kit::Node| {
        let pid = node.pid.to_string();
        let arguments = ["-t", &pid, "-m", "mount", "-o", "remount,nr_inodes=100", "/run"];
        assert!(std::process::Command::new("nsenter").args(arguments).status().expect("nsenter").success());
    };
    add_inodes(&node);
    let has_status_document =
        |node: &kit::Node| fs::exists(format!("{}/cluster-os/status.json", run_directory(node))).unwrap_or(false);
    wait_until("there is space for the document", SOON, || has_status_document(&node));

    let none = "sh -c 'mount -t tmpfs -o nr_inodes=1 none /run && exec \"$@\"' sh {}";
    let node = Plan::new("none").table(&notifying_unit("gossip")).started_as(none).start();
    node.wait_for("log/cluster-os/init.log", "gossip is up");
    assert!(
        node.read("out").contains("unable to make /run/cluster-os anew: no space left on device"),
        "{}",
        node.read("out")
    );
    add_inodes(&node);
    wait_until("there is space for the directory", SOON, || has_status_document(&node));
}

/// A command for `started_as` that gives the node an `/etc` with this table.
fn with_default_table(table: &str) -> String {
    format!(
        "sh -c 'mkdir -p @/etc/cluster-os && cp /etc/passwd /etc/group @/etc && cat >@/etc/cluster-os/units.toml <<END\n{}\nEND\n\
         mount --bind @/etc /etc && exec \"$@\"' sh {{}}",
        table.replace('\'', "'\\''")
    )
}

#[test]
fn only_pid_1_loads_the_default_table_without_an_option() {
    need!(kit::no_namespaces());
    let init = kit::init().display().to_string();
    let table = format!("[unit.again]\nexec = [\"sh\", \"-c\", \"echo >>@/started; exec {init} -- sleep 1000\"]\n");
    let script =
        format!("until [ -s @/started ]; do sleep 0.01; done; {init} -- true; echo wrapped $?; {init}; echo bare $?");

    let mut node = Plan::new("again").started_as(&with_default_table(&table)).arguments(&["sh", "-c", &script]).start();

    assert_eq!(node.end(), 0);
    let out = node.read("out");
    assert!(out.contains("wrapped 0\n"), "{out}");
    assert!(out.contains("bare 78\n"), "{out}");
    assert!(out.contains("only PID 1 reads /etc/cluster-os/units.toml by itself"), "{out}");
    assert!(!out.contains("are not started"), "{out}");
    assert_eq!(node.read("started").lines().count(), 1);
}

#[test]
fn below_another_init_any_user_runs_the_default_table_or_is_warned() {
    need!(kit::no_namespaces());
    let public = kit::public_init();
    let init = public.display();
    let initctl = public.with_file_name("initctl").display().to_string();
    let script = format!(
        "mount -t tmpfs none /dev/shm; mkdir -p /etc/cluster-os/units.d; cd /etc/cluster-os
         echo 'unit.web.exec = [\"sleep\", \"1000\"]' >units.toml; sed s/web/more/ units.toml >units.d/more.toml
         as='setpriv --reuid=12345 --regid=12345 --clear-groups'
         $as {init} true
         $as {init} --units /etc/cluster-os/units.toml true
         $as {init} --units /etc/cluster-os &
         until $as {initctl} status web more; do sleep 0.05; done
         $as {initctl} restart --wait more && $as {init} true && $as {initctl} shutdown && wait $! &&
         echo left: $(ls /dev/shm)."
    );
    let etc = "sh -c 'mkdir @/etc && cp /etc/passwd /etc/group @/etc && mount --bind @/etc /etc && exec \"$@\"' sh {}";
    let mut node = Plan::new("below").started_as(etc).arguments(&["sh", "-c", &script]).start();
    assert_eq!(node.end(), 0, "{}", node.read("out"));

    let out = node.read("out");
    let warnings: Vec<_> =
        out.lines().filter_map(|line| line.split_once("warning: the units of /etc/cluster-os/")).collect();
    let [(_, table), (_, drop_ins)] = warnings[..] else { panic!("{out}") };
    assert!(table.starts_with("units.toml are not started"), "{out}");
    assert!(drop_ins.starts_with("units.d are not started"), "{out}");
    assert!(table.ends_with("write --units /etc/cluster-os"), "{out}");
    assert!(out.contains("left: .\n"), "{out}");
}

#[test]
fn a_table_does_not_start_itself() {
    need!(kit::no_namespaces());
    let init = kit::init().display().to_string();
    let again = format!("[unit.again]\nexec = [\"{init}\", \"--units\", \"@/units.toml\"]\nrestart = \"never\"\n");
    let once = "[unit.once]\nexec = [\"sh\", \"-c\", \"echo >>@/started; exec sleep 1000\"]\n";

    let mut node = Plan::new("itself").table(&(again + once)).start();

    node.wait_state("again", "failed");
    node.wait_for("started", "\n");
    node.wait_for("out", "units.toml: process 1, below which this one runs, has started that unit table");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
    assert_eq!(node.read("started").lines().count(), 1);
}

#[test]
fn the_default_table_does_not_start_itself_without_a_writable_run() {
    need!(kit::no_namespaces());
    let init = kit::init().display().to_string();
    let again = format!(
        "[unit.again]\nexec = [\"{init}\", \"--units\", \"/etc/cluster-os/units.toml\"]\nrestart = \"never\"\n"
    );
    let once = "[unit.once]\nexec = [\"sh\", \"-c\", \"echo >>@/started; exec sleep 1000\"]\n";
    let etc = with_default_table(&(again + once));

    let mut node = Plan::new("unwritable")
        .started_as(&etc.replace("&& exec \"$@\"", "&& mount -o remount,ro,bind /run && exec \"$@\""))
        .start();

    node.wait_for("out", "units.toml: process 1, below which this one runs, has started that unit table");
    node.wait_for("started", "\n");

    node.signal(libc::SIGTERM);
    node.end();
    assert_eq!(node.read("started").lines().count(), 1);
}

#[test]
fn an_entrypoint_runs_the_table_that_it_has_written_and_not_that_of_pid_1() {
    need!(kit::no_namespaces());
    let init = kit::init().display().to_string();
    let once = "[unit.once]\nexec = [\"sh\", \"-c\", \"echo >>@/started; exec sleep 1000\"]\n";
    let run =
        format!("{init} --units /etc/cluster-os/units.toml -- sh -c 'until [ -s @/started ]; do sleep 0.01; done'");
    let etc = "sh -c 'mkdir -p @/etc/cluster-os && cp /etc/passwd /etc/group @/etc && mount --bind @/etc /etc && exec \"$@\"' sh {}";
    let script = format!("cat >/etc/cluster-os/units.toml <<'END'\n{once}END\n{run}; echo ended $?");
    let mut node = Plan::new("written").started_as(etc).arguments(&["sh", "-c", &script]).start();
    assert_eq!(node.end(), 0);
    assert!(node.read("out").contains("ended 0\n"), "{}", node.read("out"));

    let script = format!("until [ -s @/started ]; do sleep 0.01; done; {run}; echo ended $?");
    let mut node = Plan::new("twice").started_as(&with_default_table(once)).arguments(&["sh", "-c", &script]).start();
    assert_eq!(node.end(), 0);
    assert!(node.read("out").contains("ended 78\n"), "{}", node.read("out"));
    assert_eq!(node.read("started").lines().count(), 1);
}

#[test]
fn inherited_children_survive_a_shutdown_after_a_reexec_or_fault() {
    need!(no_fault_injection());
    let shell = "sh -c 'sleep 1000 & echo $! >@/before; exec \"$@\"' sh {}";

    // Each row: the signal, how often it is sent, and the exit status of the node. USR2 requests a re-exec, and RTMAX
    // injects a fault. The fourth fault leaves PID 1 only reaping, and it then exits with 70.
    for (signal, times, status) in [(libc::SIGUSR2, 1, 0), (RTMAX, 1, 0), (RTMAX, 4, 70)] {
        let mut node = Plan::new("before").not_pid_1().table(WEB).started_as(shell).arguments(&["--drill"]).start();
        let earlier_child: i32 = node.read("before").trim().parse().expect("a pid");
        node.wait_state("web", "up");

        for time in 1..=times {
            node.signal(signal);
            if time < 4 {
                let expected =
                    if signal == libc::SIGUSR2 { Reexecs::on_request(1) } else { Reexecs::after_faults(time) };
                wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == expected);
            } else {
                node.wait_for("out", "broken too often");
            }
        }

        let web = node.running("web");
        node.signal(libc::SIGTERM);
        assert_eq!(node.end(), status);
        assert!(kit::lives(earlier_child), "{signal} {times}: {}", node.read("out"));
        assert!(!kit::lives(web), "{signal} {times}: {}", node.read("out"));

        kit::kill(earlier_child, libc::SIGKILL);
    }
}
