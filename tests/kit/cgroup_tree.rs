//! Creates a cgroup for a node, starts the node in it with its own cgroup namespace, and removes the
//! cgroup at the end of the test.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use sys::signal::queue;
use units::control::request::{SIGNAL, number};
use units::unit::{Operation, Request, UnitId};

use crate::{self as kit, Node, Plan, SOON, wait_until, within};

/// The mount point of the cgroup v2 hierarchy, and the cgroup below which tests may create their own.
#[derive(Clone)]
pub struct CgroupBase {
    pub mount: PathBuf,
    base: PathBuf,
}

/// Why this host cannot run tests of cgroups; `None` if it can.
pub fn no_cgroup2() -> Option<String> {
    match kit::no_namespaces() {
        Some(reason) => Some(reason.to_owned()),
        None => cgroup_base().err(),
    }
}

/// Why this host cannot test limits; `None` if it can.
pub fn no_controllers() -> Option<String> {
    if let Some(reason) = no_cgroup2() {
        return Some(reason);
    }

    let base = cgroup_base().ok()?.base;
    let enabled = read(&base, "cgroup.subtree_control");
    let is_enabled = |name: &str| enabled.split_whitespace().any(|word| word == name);
    let missing = ["memory", "pids", "cpu"].into_iter().find(|name| !is_enabled(name))?;
    Some(format!("the cgroup tree of version 2 has no controller {missing} here"))
}

/// The parent cgroup for all tests. The result is cached.
pub fn cgroup_base() -> Result<CgroupBase, String> {
    static BASE: OnceLock<Result<CgroupBase, String>> = OnceLock::new();
    BASE.get_or_init(find).clone()
}

/// Finds the cgroup v2 mount, and enables all controllers for the cgroups of the tests.
fn find() -> Result<CgroupBase, String> {
    let text = |path: &str| fs::read_to_string(path).map_err(|error| format!("{path}: {error}"));
    let mountinfo = text("/proc/self/mountinfo")?;
    // In mountinfo, field 3 is the root of the mount within its file system, and field 4 the mount point.
    let is_whole_tree = |line: &&str| line.contains(" - cgroup2 ") && line.split(' ').nth(3) == Some("/");
    let mount = mountinfo.lines().find(is_whole_tree).and_then(|line| line.split(' ').nth(4));
    let mount = PathBuf::from(mount.ok_or("no cgroup tree of version 2 is mounted here")?);

    let own_cgroup = text("/proc/self/cgroup")?;
    let own_cgroup = own_cgroup.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let base = mount.join(own_cgroup);

    let controllers = read(&base, "cgroup.controllers");
    if !controllers.trim().is_empty() && !own_cgroup.is_empty() {
        // A cgroup with enabled controllers must not contain processes, so they are moved into a child.
        let leaf = base.join("test");
        fs::create_dir_all(&leaf).map_err(|error| format!("{}: {error}", leaf.display()))?;
        // Another test may start a process in the meantime. The kernel then refuses the controllers, so this is
        // retried.
        let enabled = within(SOON, || {
            for pid in read(&base, "cgroup.procs").lines() {
                drop(fs::write(leaf.join("cgroup.procs"), pid));
            }
            let mut all_enabled = true;
            for name in controllers.split_whitespace() {
                all_enabled &= fs::write(base.join("cgroup.subtree_control"), format!("+{name}")).is_ok();
            }
            all_enabled
        });
        if !enabled {
            eprintln!("{}: not all of its controllers can be enabled: {}", base.display(), controllers.trim());
        }
    }

    Ok(CgroupBase { mount, base })
}

/// The contents of a file of a cgroup; empty if there is none.
pub fn read(directory: &Path, file: &str) -> String {
    fs::read_to_string(directory.join(file)).unwrap_or_default()
}

/// The expected processes of an empty cgroup.
pub const EMPTY: [i32; 0] = [];

/// A shell command that mounts the tree as a container sees it: its root is the current cgroup.
pub const MOUNTED: &str = "mount -t cgroup2 cgroup2 /sys/fs/cgroup || exit 1\n";

/// The cgroup of one test. It is emptied and removed when it is dropped.
pub struct Tree {
    pub path: PathBuf,
}

impl Tree {
    /// Creates an empty cgroup.
    pub fn new(name: &str) -> Tree {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let base = cgroup_base().expect("asked before").base;
        let path = base.join(format!("clusteros-{}-{number}-{name}", std::process::id()));
        fs::create_dir(&path).expect("a cgroup");
        Tree { path }
    }

    /// Starts a node in this cgroup, with its own cgroup namespace and mount. The shell commands in `before`
    /// run before the node's init.
    #[track_caller]
    pub fn node(&self, name: &str, table: &str, before: &str) -> Node {
        self.start(name, table, "--cgroup", &format!("{MOUNTED}{before}"))
    }

    /// Starts a node in this cgroup with these new namespaces. Nothing is mounted at /sys/fs/cgroup when the shell
    /// commands in `before` start.
    #[track_caller]
    pub fn start(&self, name: &str, table: &str, namespaces: &str, before: &str) -> Node {
        Plan::new(name).table(table).started_as(&self.entry(namespaces, before, "{}")).start()
    }

    /// A shell command that enters this cgroup, unshares `namespaces`, runs `before`, and then executes `call`.
    pub fn entry(&self, namespaces: &str, before: &str, call: &str) -> String {
        let directory = kit::directory("enter");
        let [outer, inner] = ["outer", "inner"].map(|script| directory.join(script));
        let cgroup = self.path.display();
        let enter = format!(
            "echo 0 >{cgroup}/cgroup.procs || exit 1\nexec /usr/bin/unshare --mount {namespaces} sh {} \"$@\"\n",
            inner.display()
        );
        fs::write(&outer, enter).expect("a script");
        fs::write(&inner, format!("umount -l /sys/fs/cgroup\n{before}\nexec \"$@\"\n")).expect("a script");
        format!("sh {} {call}", outer.display())
    }

    /// Disables the controllers that a node has enabled for its units, so that another node can enter the cgroup.
    pub fn disable_controllers(&self) {
        for name in self.read("cgroup.subtree_control").split_whitespace() {
            fs::write(self.path.join("cgroup.subtree_control"), format!("-{name}")).expect("no cgroup below uses it");
        }
    }

    /// The processes in the child cgroup with the relative path `below`.
    pub fn procs(&self, below: &str) -> Vec<i32> {
        read(&self.path.join(below), "cgroup.procs").lines().filter_map(|pid| pid.parse().ok()).collect()
    }

    /// Whether the child cgroup with the relative path `below` exists.
    pub fn has(&self, below: &str) -> bool {
        self.path.join(below).exists()
    }

    pub fn read(&self, file: &str) -> String {
        read(&self.path, file)
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        drop(fs::write(self.path.join("cgroup.kill"), "1"));
        let gone = within(SOON, || {
            remove(&self.path);
            !self.path.exists()
        });
        assert!(gone || std::thread::panicking(), "{} cannot be removed", self.path.display());
    }
}

/// Removes a cgroup and all cgroups below it.
fn remove(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove(&entry.path());
        }
    }
    drop(fs::remove_dir(directory));
}

/// Queues a request for the unit with this index.
#[track_caller]
pub fn ask(node: &Node, unit: u16, wish: Operation) {
    let sent = queue(node.pid, SIGNAL, number(Request { unit: UnitId(unit), wish }, 1));
    assert!(sent.is_ok(), "{wish:?} to unit {unit}: {sent:?}");
}

/// Waits until `unit` is up with another main process than `before`, and returns its pid.
#[track_caller]
pub fn wait_restarted(node: &Node, unit: &str, before: i32) -> i32 {
    let mut pid = None;
    wait_until(&format!("{unit} is up anew"), SOON, || {
        // Reads the status only once: a second read could show the next process, which is not up yet.
        let line = node.unit(unit);
        // The first `state` in the line is the current state. The later ones belong to the history.
        let is_up = line.split("\"state\":").nth(1).is_some_and(|rest| rest.starts_with("\"up\""));
        pid = node.pid_in(&line);
        is_up && pid.is_some_and(|pid| pid != before)
    });
    pid.expect("up")
}
