//! Tests units with a `schedule` on a node with a real PID 1.

use std::path::Path;
use std::process::Command;

use crate::initctl_status::initctl;
use crate::kit::{self, Node, Plan, SOON, wait_until};
use crate::need;

/// The number of lines `line` in the file `events`.
fn count(node: &Node, line: &str) -> usize {
    node.read("events").lines().filter(|known| *known == line).count()
}

#[test]
fn jobs_run_at_their_times() {
    need!("jobs_run", kit::no_namespaces());
    let job = |name: &str, keys: &str, command: &str| {
        format!("[unit.{name}]\ntype = \"oneshot\"\n{keys}\nexec = [\"sh\", \"-c\", \"{command}\"]\n")
    };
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
    assert_eq!((count(&node, "often"), count(&node, "late"), count(&node, "rare")), (1, 1, 0));
    node.wait_state("bad", "failed");
    node.wait_state("rare", "off");
    let pid = node.pid.to_string();
    let (code, out, err) = initctl(&["status", "--pid", &pid]);
    assert_eq!((code, err.as_str()), (Some(1), ""), "{out}");
    let line = |name: &str| out.lines().find(|line| line.starts_with(name)).unwrap_or_default();
    assert!(line("rare").contains(" job ") && line("rare").contains("next in "), "{out}");
    assert!(line("often").contains(" running "), "{out}");
    // A job that runs for long does not make a container unhealthy.
    assert_eq!(initctl(&["status", "rare", "late", "often", "--pid", &pid]).0, Some(0));
    let json = initctl(&["status", "--json", "rare", "--pid", &pid]).1;
    assert!(json.contains("\"schedule\":\"0 0 1 1 *\",\"next_start\":"), "{json}");
    // Once the file exists, the job exits at once, and so runs every second.
    std::fs::write(node.dir.join("go"), "").expect("a file");
    wait_until("it runs again", SOON, || count(&node, "often") > 2);

    // A start by hand, an upgrade in place, and a reload.
    assert_eq!(initctl(&["start", "--wait", "rare", "--pid", &pid]).0, Some(0));
    assert_eq!(count(&node, "rare"), 1);
    let jobd = node.unit_pid("jobd");
    let (code, _, err) = initctl(&["reexec", "--pid", &pid]);
    assert_eq!((code, node.unit_pid("jobd")), (Some(0), jobd), "{err}");
    let runs = count(&node, "often");
    wait_until("it runs after the upgrade", SOON, || count(&node, "often") > runs + 1);
    let new =
        job("rare", "schedule = \"every 1s\"", "echo new >>@/events").replace('@', &node.dir.display().to_string());
    std::fs::write(node.dir.join("units.toml"), new).expect("the table");
    let (code, out, err) = initctl(&["reload", "--pid", &pid]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    wait_until("it runs as the new table says", SOON, || count(&node, "new") > 1);
    assert_eq!((count(&node, "rare"), node.unit_pid("jobd")), (1, jobd));
    std::fs::write(node.dir.join("units.toml"), "[unit.web]\nexec = [\"sleep\", \"1000\"]\n").expect("the table");
    assert_eq!(initctl(&["reload", "--pid", &pid]).0, Some(0));
    wait_until("nothing starts jobs any more", SOON, || node.unit("jobd").is_empty());
}

#[test]
fn times_are_those_of_the_time_zone() {
    need!("times_are_those", kit::no_namespaces());
    need!("times_are_those", (!Path::new("/usr/share/zoneinfo/Asia/Tokyo").exists()).then_some("no tzdata"));
    let table = "[unit.job]\ntype = \"oneshot\"\nexec = [\"true\"]\nschedule = \"0 5 * * *\"\n";
    let node = Plan::new("zone").table(table).start();
    node.wait_state("jobd", "up");
    for (zone, hour) in [("UTC", 5), ("Asia/Tokyo", 20), (":Asia/Tokyo", 20), ("XYZ-2", 3)] {
        let mut ask = Command::new(env!("CARGO_BIN_EXE_initctl"));
        let output = ask.args(["status", "--json", "job", "--pid", &node.pid.to_string()]).env("TZ", zone).output();
        let text = String::from_utf8(output.expect("initctl").stdout).expect("JSON");
        let next = text.split("\"next_start\":").nth(1).and_then(|rest| rest.split(',').next()?.parse::<u64>().ok());
        assert_eq!(next.map(|next| next / 1000 % 86_400), Some(hour * 3600), "{zone}: {text}");
    }
}
