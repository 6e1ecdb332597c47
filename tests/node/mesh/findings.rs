//! Breaks real nodes, and reads what their owner would: `status`, `nodes`, the metrics and the posts.

use clusteros_init::findings::{Finding, Kind, Severity};
use clusteros_init::node::machine::appliance_status;
use clusteros_init::node::paths::Paths;

use crate::internet::nft;
use crate::machine::site::Site;
use crate::machine::{Machine, await_connected, eventually, image, no_machines};
use crate::released::{LAST, no_releases, programs};
use kit::need;

/// A service that crashes and a job that fails, until a file exists.
const BROKEN_APPS: &str = r#"
[unit.web]
exec = ["sh", "-c", "test -e /run/fixed && exec sleep 1d"]
backoff = "1s"

[unit.backup]
type = "oneshot"
exec = ["test", "-e", "/run/fixed"]
schedule = "0 0 29 2 *"
"#;
const FILL_DISK: &str = "head -c 9000000 /dev/zero >/var/large && mount -o remount,size=10m /var";

/// Waits until `text` is in the status of `faulty`, in the `nodes` of `other`, and in a post about `faulty`.
#[track_caller]
fn assert_shown(site: &Site, faulty: &Machine, other: &Machine, text: &str) {
    eventually(&format!("status: {text}"), || faulty.status().contains(text));
    faulty.await_finding(text);
    eventually(&format!("nodes: {text}"), || other.shell("node-agent nodes").1.contains(text));

    let post = site.receiver.await_post(text);
    assert!(post.lines().any(|line| line.starts_with(&format!("{}: ", faulty.name)) && line.contains(text)), "{post}");
}

fn has_sender(machine: &Machine, sender: &str) -> bool {
    machine.shell("node-agent alerts").1.starts_with(&format!("{sender} sends"))
}

fn passes_check(machine: &Machine) -> bool {
    machine.shell("node-agent status --check").0 == Some(0)
}

/// Many kinds need disks or Kubernetes, so this test publishes its findings as a machine's own units do.
#[test]
fn every_kind_reaches_status_nodes_metrics_and_a_post() {
    need!(no_machines());
    let site = Site::new();
    let machines = [site.plan(1).settings(&site.alerts()).start(), site.plan(2).start()];
    let [sender, faulty] = &machines;
    await_connected(&machines);

    let why_not_posted = |kind: &Kind| match kind {
        Kind::Missing => Some("every node has it, so the sender posts its own view, and `nodes` has a row instead"),
        Kind::Alerts => Some("its notes say that posts fail, so the end of the heartbeat tells the owner"),
        _ => None,
    };
    // One reply to `nodes` has no room for all kinds, so they are tested in two halves.
    for kinds in Kind::ALL.chunks(Kind::ALL.len().div_ceil(2)) {
        let finding = |kind: &Kind| {
            let severity = if why_not_posted(kind).is_some() { Severity::Note } else { Severity::Warning };
            let text = format!("<{}>", kind.word());
            Finding::new(severity, kind.clone(), &text, &text, "")
        };
        let all = Vec::from_iter(kinds.iter().map(finding));

        eventually("all are shown", || {
            // The findings are written at each attempt, because the machine's own units remove those that they did not
            // find.
            appliance_status::update(&Paths::new(faulty.path("")), |it| it.problems.clone_from(&all)).expect("a file");
            let is_posted = |it: &Finding| !site.receiver.posts(&format!("{it}\n")).is_empty();
            let should_be_posted = |it: &Finding| why_not_posted(&it.kind).is_none();
            if all.iter().any(|it| is_posted(it) != should_be_posted(it)) {
                return false;
            }

            let status = faulty.status();
            let nodes = sender.shell("node-agent nodes").1;
            let metrics = faulty.run("node-agent metrics");
            all.iter().all(|Finding { kind, text, .. }| {
                let belongs_in_nodes = *kind != Kind::Missing;
                status.contains(&format!("\nwarning    {text}\n"))
                    && nodes.contains(text) == belongs_in_nodes
                    && metrics.contains(&format!("clusteros_mesh_finding{{kind=\"{}\",", kind.word()))
            })
        });
    }
}

#[test]
fn broken_apps_leave_the_node_healthy_and_hide_no_later_fault_of_its_disk() {
    need!(no_machines());
    let site = Site::new();
    let plan = |number| site.plan(number).container().settings(&site.alerts());
    let machines = [plan(1).start(), plan(2).units(BROKEN_APPS).start()];
    let [other, faulty] = &machines;
    await_connected(&machines);

    faulty.shell("initctl start backup");
    assert_shown(&site, faulty, other, "the unit web keeps restarting");
    assert_shown(&site, faulty, other, "the last run of the job backup has failed");
    eventually("the node is healthy", || passes_check(faulty));

    assert_eq!(faulty.shell("node-agent alerts mute n2/uint/web").0, Some(1));
    eventually("the fault is listed", || faulty.run("node-agent alerts").contains("\nopen: n2/job/backup: "));
    faulty.run("node-agent alerts mute n2/job/backup");
    eventually("both know the mute", || other.run("node-agent alerts").contains("\nmuted: n2/job/backup\n"));

    faulty.run("touch /run/fixed; initctl start backup; mkdir /var/many; cd /var/many; touch $(seq 2000) 2>&-; :");
    assert_shown(&site, faulty, other, "has no inodes left");
    faulty.await_finding(" % of its inodes");
    assert!(!passes_check(faulty));

    let recovery = site.receiver.await_post("n2: recovered after ");
    assert!(recovery.contains(": the unit web keeps restarting\n"), "{recovery}");
    assert_eq!(site.receiver.posts("recovered").len(), 1, "a muted fault has no recovery");
    assert_eq!(site.receiver.posts("inodes").concat().matches("inodes").count(), 1, "one cause gives one line");
}

/// Tags: long
#[test]
fn a_single_node_reports_its_own_faults_also_with_a_read_only_disk() {
    need!(no_machines());
    let site = Site::new();
    let node = site.plan(1).container().settings(&site.alerts()).start();
    eventually("the first heartbeat", || site.receiver.heartbeats() > 0);

    node.run("cd /var/lib; mount --bind cluster-os cluster-os; mount -o remount,bind,ro cluster-os");
    assert_shown(&site, &node, &node, "/var/lib/cluster-os is read-only");
    assert!(!passes_check(&node));

    node.run("echo 'networking: [' >>/etc/cluster-os/node.yaml");
    assert_shown(&site, &node, &node, "/etc/cluster-os/node.yaml");
    node.run("initctl stop gossip");
    assert_shown(&site, &node, &node, "run 'initctl restart gossip'");

    node.run("cd /run/cluster-os; : >/run/empty; mount --bind /run/empty peers.json");
    site.receiver.await_post("n1: unhealthy: unable to read /run/cluster-os/peers.json");
    node.await_open_fault("unable to read /run/cluster-os/peers.json");
    kit::assert_contains(node.shell("node-agent status").2, "unable to read /run/cluster-os/peers.json");
}

/// Tags: long
#[test]
fn a_blocked_port_makes_one_post_that_blames_only_its_node() {
    need!(no_machines());
    let site = Site::new();
    let machines = [1, 2, 3, 4].map(|number| site.plan(number).container().settings(&site.alerts()).start());
    await_connected(&machines);
    let is_agreed_sender = |candidate: &Machine| machines.iter().all(|machine| has_sender(machine, &candidate.name));
    let sender = || machines.iter().position(is_agreed_sender);
    eventually("one node sends", || sender().is_some());
    // Neither of the two is the sender.
    let [blocked, other] = [1, 2].map(|step| &machines[(sender().expect("a sender") + step) % machines.len()]);

    nft(
        &blocked.namespace,
        "table inet closed { chain input { type filter hook input priority -300; udp dport 51820 drop; }; }",
    );
    site.receiver.await_post(&format!("{}: alive, but ", blocked.name));
    eventually("the others lack a path", || other.status().contains(&format!("no path to {}", blocked.name)));
    other.await_open_fault("alive, but ");
    other.await_finding(&format!("no path to {}", blocked.name));

    // This fault begins later. So when it is posted, the findings about the tunnels have lasted long enough to be
    // posted too.
    other.run(FILL_DISK);
    site.receiver.await_post(" % full");
    let lines = site.receiver.posts("(sent by").join("\n");
    let is_expected = |line: &&str| ["(sent by", "a new member", " % full"].iter().any(|text| line.contains(text));
    assert_eq!(lines.lines().filter(|line| !is_expected(line)).count(), 1, "{lines}");
}

/// Tags: long
#[test]
fn the_warnings_of_a_machine_are_posted() {
    need!(no_machines());
    let site = Site::new();
    let sender = site.plan(1).settings(&site.alerts()).start();
    eventually("the first heartbeat", || site.receiver.heartbeats() > 0);

    let faults = "mkdir -p var/lib/cluster-os/ssh_host_key/x; sed -i 's/=1$/=1-20200101/' etc/os-release";
    let faulty = site.plan(2).at_boot(faults).start();
    site.receiver.await_post("n2: a new member");
    sender.run("node-agent guest add phone");
    site.receiver.await_post("phone: a new guest");
    sender.await_posted(&Kind::NewMember);
    sender.await_posted(&Kind::NewGuest);

    faulty.run("echo '# mine' >/etc/cluster-os/units.d/mine.toml");
    // Other machines have the same image, so the post about its age names no node.
    faulty.await_finding(" days old");
    let age_post = site.receiver.await_post(" days old");
    assert!(age_post.lines().any(|line| line.starts_with("the image 1-20200101 is ")), "{age_post}");
    for text in ["SSH has a temporary host key", "the edit of /etc/cluster-os/units.d/mine.toml"] {
        assert_shown(&site, &faulty, &sender, text);
    }
    faulty.run("echo damaged >/run/appliance/config/state.json; initctl restart node-agent");
    assert_shown(&site, &faulty, &sender, "this machine does not follow cluster.yaml");
}

/// Tags: last-release
#[test]
fn this_version_and_the_last_release_post_each_others_faults() {
    need!(no_machines().or_else(no_releases));
    let last = image::with_programs(&LAST.and_then(programs).expect("the releases"));

    // `old` is the number of the node that runs the last release. Node 1 is always the sender.
    for old in [1, 2] {
        let site = Site::new();
        let machines = [1, 2].map(|number| {
            let mut plan = site.plan(number).container();
            if number == old {
                plan.image.clone_from(&last);
            }
            if number == 1 { plan.settings(&site.alerts()).start() } else { plan.start() }
        });
        await_connected(&machines);

        machines[1].run("echo 'networking: [' >>/etc/cluster-os/node.yaml");
        machines[1].run(FILL_DISK);
        site.receiver.await_post("n2: the disk of /var is ");
        kit::assert_contains(site.receiver.await_post("/etc/cluster-os/node.yaml"), "n2: unhealthy: ");
    }
}
