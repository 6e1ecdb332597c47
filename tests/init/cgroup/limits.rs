//! Tests the resource limits of units, and their values in the status. Needs a cgroup tree with controllers.
//!
//! Tags: guest

use std::fs;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use clusteros_init::units::unit::Operation;

use kit::cgroup_tree::{Tree, ask, no_cgroup2, no_controllers, read, wait_restarted};
use kit::need;
use kit::{SOON, wait_until};

#[test]
fn a_unit_over_its_memory_limit_is_reported_as_out_of_memory() {
    need!(no_controllers());
    let tree = Tree::new("memory");
    let table = "[unit.hog]\nexec = [\"sh\", \"-c\", \"exec tail -c 60m /dev/zero\"]\nmemory-max = \"8M\"\nrestart = \"never\"\n";
    let node = tree.node("memory", table, "");

    node.wait_for("out", "hog: it was killed by SIGKILL, out of memory");
    node.wait_state("hog", "failed");
    assert!(node.unit("hog").contains("\"last_exit\":\"signal KILL, out of memory\""), "{}", node.unit("hog"));

    // A unit that an operator kills has not run out of memory.
    let tree = Tree::new("killed");
    let node = tree.node("killed", "[unit.hog]\nexec = [\"sleep\", \"1000\"]\nmemory-max = \"8M\"\n", "");
    node.wait_state("hog", "up");
    let pid = node.unit_pid("hog").expect("its pid");

    kit::kill(pid, libc::SIGKILL);
    wait_restarted(&node, "hog", pid);
    assert!(node.unit("hog").contains("\"last_exit\":\"signal KILL\""), "{}", node.unit("hog"));
}

#[test]
fn limits_are_set_before_the_program_runs() {
    need!(no_controllers());
    let tree = Tree::new("knobs");
    let table = "[unit.web]\nexec = [\"sh\", \"-c\", \"cd /sys/fs/cgroup/web.service && cat memory.max memory.high cpu.max \
                 cpu.weight pids.max; exec sleep 1000\"]\nmemory-max = \"64M\"\nmemory-high = \"32M\"\ncpu-max = \"25%\"\n\
                 cpu-weight = 7\npids-max = 10\nuser = 65534\ngroup = 65534\n";
    let node = tree.node("knobs", table, "");

    node.wait_for("log/cluster-os/web.log", "10\n");
    let lines = node.read("log/cluster-os/web.log");
    let seen: Vec<&str> = lines.lines().map(|line| line.rsplit_once("Z ").map_or(line, |(_, text)| text)).collect();
    assert_eq!(seen, ["67108864", "33554432", "25000 100000", "7", "10"]);

    // A limit that was removed from the table has its default value again.
    node.wait_state("web", "up");
    let web = node.unit_pid("web").expect("its pid");
    let table = table.replace("memory-max = \"64M\"\n", "").replace("pids-max = 10\n", "");
    fs::write(node.dir.join("units.toml"), table).expect("written");
    node.signal(libc::SIGHUP);
    wait_restarted(&node, "web", web);

    let cgroup = tree.path.join("web.service");
    let limits = ["memory.max", "pids.max", "cpu.weight"].map(|file| read(&cgroup, file));
    assert_eq!(limits, ["max\n", "max\n", "7\n"]);
}

#[test]
fn the_io_weight_is_set() {
    let no_weight = || {
        let tree = Tree::new("probe");
        fs::create_dir(tree.path.join("below")).ok();
        drop(fs::write(tree.path.join("cgroup.subtree_control"), "+io"));
        (!tree.path.join("below/io.weight").exists()).then(|| "this kernel has no io.weight".to_owned())
    };
    need!(no_controllers().or_else(no_weight));

    let tree = Tree::new("disks");
    let table =
        "[unit.web]\nexec = [\"sleep\", \"1000\"]\nio-weight = 77\n[unit.plain]\nexec = [\"sleep\", \"1000\"]\n";

    let node = tree.node("disks", table, "");
    node.wait_state("web", "up");
    node.wait_state("plain", "up");

    let weight = |unit: &str| read(&tree.path.join(unit), "io.weight");
    assert_eq!([weight("web.service"), weight("plain.service")], ["default 77\n", "default 100\n"]);
}

#[test]
fn no_more_processes_than_allowed() {
    need!(no_controllers());
    let tree = Tree::new("pids");
    let bomb =
        "[unit.bomb]\nexec = [\"sh\", \"-c\", \"while :; do sleep 1000 & done\"]\npids-max = 10\nrestart = \"never\"\n";
    let node = tree.node("pids", bomb, "");

    let has_hit_limit = || read(&tree.path.join("bomb.service"), "pids.events").lines().any(|line| line != "max 0");
    wait_until("it has come up against its limit", SOON, || has_hit_limit() || node.unit("bomb").contains("failed"));
    let procs = tree.procs("bomb.service");
    assert!(procs.len() <= 10, "{procs:?}");

    ask(&node, 0, Operation::Stop);
    node.wait_state("bomb", "off");
    wait_until("its cgroup is gone", SOON, || !tree.has("bomb.service"));
}

#[test]
fn a_unit_that_creates_child_cgroups_starts_again() {
    need!(no_controllers());
    let tree = Tree::new("own");
    let creates_children = "cd /sys/fs/cgroup/web.service && mkdir -p leaf && echo $$ > leaf/cgroup.procs && \
                   echo +memory +pids > cgroup.subtree_control; setsid sleep 1000 & exec sleep 1000";
    let node = tree.node("own", &format!("[unit.web]\nexec = [\"sh\", \"-c\", \"{creates_children}\"]\n"), "");
    node.wait_state("web", "up");
    let has_children = || read(&tree.path.join("web.service"), "cgroup.subtree_control").contains("pids");
    wait_until("it has divided its cgroup", SOON, has_children);

    let pid = node.unit_pid("web").expect("its pid");
    kit::kill(pid, libc::SIGKILL);

    wait_restarted(&node, "web", pid);
    assert!(!node.read("out").contains("could not be entered"), "{}", node.read("out"));
}

#[test]
fn the_status_says_what_is_used() {
    need!(no_controllers());
    let tree = Tree::new("usage");
    let node = tree.node(
        "usage",
        "[unit.web]\nexec = [\"sleep\", \"1000\"]\n[unit.off]\nexec = [\"x\"]\nenabled = false\n",
        "",
    );
    node.wait_state("web", "up");
    // The test first waits for logd: a later change of its state would rewrite the status without the usage.
    node.wait_state("logd", "up");

    node.signal(libc::SIGUSR1);
    wait_until("it is measured", SOON, || node.unit("web").contains("\"usage\":{\"memory\":"));

    let line = node.unit("web");
    let number = |name: &str| {
        let text = line.split(&format!("\"{name}\":")).nth(1).unwrap_or_default();
        text.split([',', '}']).next().unwrap_or_default().parse::<u64>().unwrap_or_else(|_| panic!("{name} in {line}"))
    };

    assert!(number("memory") > 4096, "{line}");
    assert!(number("memory") < 64 << 20, "{line}");
    assert!(number("cpu_us") > 0, "{line}");
    assert!(number("cpu_us") < 60_000_000, "{line}");
    assert_eq!(number("pids"), 1, "{line}");
    assert_eq!(number("oom_kills"), 0, "{line}");
    assert!(!node.unit("off").contains("usage"), "{}", node.unit("off"));
}

/// Sets the flag when it is dropped, so also if the test panics.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn foreign_processes_in_the_root_cgroup_only_delay_the_start() {
    need!(no_controllers());
    let tree = Tree::new("visitors");
    let procs = tree.path.join("cgroup.procs");
    let is_finished = AtomicBool::new(false);

    std::thread::scope(|scope| {
        // Simulates `docker exec`: its process is briefly in the root cgroup, and has no pid in the node's namespace.
        scope.spawn(|| {
            while !is_finished.load(Ordering::Relaxed) {
                let visitor = Command::new("sh").args(["-c", "read line"]).stdin(Stdio::piped()).spawn();
                let Ok(mut visitor) = visitor else { return };
                drop(fs::write(&procs, visitor.id().to_string()));
                drop(visitor.stdin.take());
                drop(visitor.wait());
            }
        });

        let stop_visitors = SetOnDrop(&is_finished);
        let node = tree.node("visitors", "[unit.web]\nexec = [\"sleep\", \"1000\"]\n", "");
        node.wait_state("web", "up");
        drop(stop_visitors);

        let controllers = [tree.read("cgroup.controllers"), tree.read("cgroup.subtree_control")];
        assert_eq!(controllers[0].split_whitespace().count(), controllers[1].split_whitespace().count());
        assert!(!node.read("out").contains("cgroup"), "{}", node.read("out"));

        // The root cgroup has enabled its controllers, so it accepts no process any more. A container runtime then
        // tries the cgroup of PID 1.
        let visitor = Command::new("sh").args(["-c", "read line"]).stdin(Stdio::piped()).spawn();
        let mut visitor = visitor.expect("a visitor");
        let refused = fs::write(&procs, visitor.id().to_string()).expect_err("the root takes no process");
        assert_eq!(refused.raw_os_error(), Some(libc::EBUSY));
        fs::write(tree.path.join("init.scope/cgroup.procs"), visitor.id().to_string()).expect("beside PID 1");
        drop(visitor.stdin.take());
        drop(visitor.wait());
    });
}

#[test]
fn a_unit_that_leaves_child_cgroups_behind_starts_again() {
    need!(no_controllers());
    // Simulates a container engine whose containers outlive it.
    let creates_children = "cd /sys/fs/cgroup$(sed -n s/^0:://p /proc/self/cgroup) && mkdir -p own pod && echo $$ >own/cgroup.procs && \
                   echo +memory +pids >cgroup.subtree_control && echo 77 >pod/pids.max; \
                   sh -c 'echo $$ >pod/cgroup.procs; exec setsid sleep 1000' & exec sleep 1000";

    for kill in ["main", "group"] {
        let table = format!("[unit.web]\nexec = [\"sh\", \"-c\", {creates_children:?}]\nkill = \"{kill}\"\n");
        let tree = Tree::new(kill);
        let node = tree.node(kill, &table, "");
        node.wait_state("web", "up");

        // Each start leaves a cgroup `pod` with one process and a limit. A restart must keep all earlier pods.
        let mut pods = vec!["web.service/pod".to_owned()];
        for main_cgroup in ["main-1", "main-2"] {
            // Once the process has executed `sleep`, it has also left the process group.
            let sleeps =
                |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "sleep\n");
            let has_one_sleeper = |pod: &String| matches!(&tree.procs(pod)[..], [pid] if sleeps(pid));
            let are_pods_intact =
                || pods.iter().all(|pod| has_one_sleeper(pod) && tree.read(&format!("{pod}/pids.max")) == "77\n");
            wait_until("it has divided its cgroup", SOON, are_pods_intact);
            let pid = node.unit_pid("web").expect("its pid");
            ask(&node, 0, Operation::Restart);
            wait_restarted(&node, "web", pid);
            assert!(are_pods_intact(), "what it left behind has no limits any more");
            pods.push(format!("web.service/{main_cgroup}/pod"));
        }
        assert!(!node.read("out").contains("could not be entered"), "{}", node.read("out"));

        ask(&node, 0, Operation::Stop);
        node.wait_state("web", "off");
    }
}

#[test]
fn a_restart_thaws_a_frozen_cgroup() {
    need!(no_cgroup2());
    let tree = Tree::new("frozen");
    let node = tree.node("frozen", "[unit.web]\nexec = [\"sleep\", \"1000\"]\nstop-timeout = \"100ms\"\n", "");
    node.wait_state("web", "up");
    let pid = node.unit_pid("web").expect("its pid");
    fs::write(tree.path.join("web.service/cgroup.freeze"), "1").expect("frozen");
    wait_until("it is frozen", SOON, || tree.read("web.service/cgroup.events").contains("frozen 1"));
    ask(&node, 0, Operation::Restart);
    wait_restarted(&node, "web", pid);
}
