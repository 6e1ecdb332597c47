//! Tests cgroup trees that do not belong to the node alone: PID 1 does not change them, and logs one line about it.
//!
//! Tags: host, guest

use kit::cgroup_tree::{EMPTY, Tree, cgroup_base, no_cgroup2};
use kit::need;
use kit::{Node, SOON, wait_until};

const PLAIN: &str = "[unit.web]\nexec = [\"sleep\", \"1000\"]\n";
const LIMITED: &str = "[unit.web]\nexec = [\"sleep\", \"1000\"]\nmemory-max = \"64M\"\npids-max = 50\n[unit.db]\nexec = \
                       [\"sleep\", \"1000\"]\npids-max = 50\n[unit.free]\nexec = [\"sleep\", \"1000\"]\n";

/// The node's log lines about cgroups, once web is up.
#[track_caller]
fn cgroup_messages(node: &Node) -> Vec<String> {
    wait_until("web is up", SOON, || node.read("out").contains("web is up"));
    let out = node.read("out");
    let lines = out.lines().filter(|line| line.contains("cgroup"));
    lines.map(|line| line.split_once("clusteros-init: ").map_or(line, |(_, text)| text).to_owned()).collect()
}

/// Checks that no process was moved and no cgroup was created.
#[track_caller]
fn assert_untouched(tree: &Tree, node: &Node) {
    assert!(tree.procs(".").contains(&node.pid), "{}", node.read("out"));
    assert!(!tree.has("init.scope"), "{}", node.read("out"));
    assert!(!tree.has("web.service"), "{}", node.read("out"));
}

#[test]
fn no_cgroup_namespace() {
    need!(no_cgroup2());
    let tree = Tree::new("host");
    let mount = "mount -t cgroup2 cgroup2 /sys/fs/cgroup || exit 1";

    let node = tree.start("host", PLAIN, "", mount);
    assert_eq!(
        cgroup_messages(&node),
        ["info: units have no cgroups: the container has no cgroup namespace of its own; nothing in the host's was \
             touched; a stop finds their processes all the same; use --cgroupns=private and no -v /sys/fs/cgroup"]
    );
    assert_untouched(&tree, &node);
    drop(node);

    let node = tree.start("host-limited", LIMITED, "", mount);
    assert_eq!(
        cgroup_messages(&node),
        [
            "warning: unable to limit web, db: the container has no cgroup namespace of its own; nothing in the host's was \
             touched; going on without memory-max, pids-max; use --cgroupns=private and no -v /sys/fs/cgroup"
        ]
    );
    assert_untouched(&tree, &node);
}

#[test]
fn the_hosts_tree_bind_mounted() {
    need!(no_cgroup2());
    let tree = Tree::new("bound");
    let outer = cgroup_base().expect("asked before").mount;
    // The tree is mounted on a directory that stays visible after the node's own mounts.
    let save_tree = format!("mkdir -p /mnt && mount --bind {} /mnt", outer.display());
    let bind = "mount --bind /mnt /sys/fs/cgroup || exit 1";
    let namespaces = format!("sh -c '{save_tree} && exec /usr/bin/unshare --mount --cgroup \"$@\"' sh");

    let node = tree.start("bound", PLAIN, &namespaces, bind);
    assert_eq!(
        cgroup_messages(&node),
        ["warning: unable to give units cgroups: /sys/fs/cgroup is the host's tree, bind-mounted; nothing in it was \
             touched; a stop finds their processes all the same; use --cgroupns=private and no -v /sys/fs/cgroup"]
    );
    assert_untouched(&tree, &node);
}

#[test]
fn nothing_mounted_and_version_1() {
    need!(no_cgroup2());
    let tree = Tree::new("none");

    let node = tree.start("none", LIMITED, "--cgroup", "");
    assert_eq!(
        cgroup_messages(&node),
        [
            "warning: unable to limit web, db: nothing is mounted at /sys/fs/cgroup; going on without memory-max, pids-max; \
             mount cgroup2 there, or let the container runtime do it"
        ]
    );
    assert_untouched(&tree, &node);
    drop(node);

    let node = tree.start("one", PLAIN, "--cgroup", "mount -t tmpfs tmpfs /sys/fs/cgroup");
    assert_eq!(
        cgroup_messages(&node),
        [
            "info: units have no cgroups: /sys/fs/cgroup is of version 1; a stop finds their processes all the same; boot the host with \
             cgroup_no_v1=all (systemd: systemd.unified_cgroup_hierarchy=1)"
        ]
    );
    assert_untouched(&tree, &node);
}

#[test]
fn units_get_cgroups_although_the_tree_is_mounted_read_only() {
    need!(no_cgroup2());
    let tree = Tree::new("ro");
    let node = tree.node("ro", PLAIN, "mount -o remount,bind,ro /sys/fs/cgroup || exit 1");
    assert_eq!(cgroup_messages(&node), [] as [&str; 0]);
    assert_eq!(tree.procs("."), EMPTY);
    assert_eq!(tree.procs("web.service").len(), 1);
}
