//! Checks the host for k3s: limits, names, the clock, files, and the reaper of orphans.

use super::advice::Lack;
use super::checker::{Check, Checker};
use crate::address_change::ETCD_WAL_DIR;
use crate::{Facts, Finding, Fix, Need, containerd, rename};
use mesh::hosts::is_hostname;

/// The `RLIMIT_NOFILE` of k3s's own systemd unit.
const WANTED_OPEN_FILES: u64 = 1_048_576;
/// Minimum of `pids.max`: a few dozen pods would exhaust a lower limit.
const MIN_PIDS: u64 = 4096;
/// 1980-01-01: k3s does not start if the clock shows an earlier time.
const MIN_CLOCK_SECS: i64 = 315_532_800;

/// The directory of k3s's node password. It becomes a link to [`PERSISTENT_PASSWORD_DIR`], so that the password is kept
/// together with the data directory.
const PASSWORD_DIR: &str = "/etc/rancher/node";
const PERSISTENT_PASSWORD_DIR: &str = "/var/lib/rancher/k3s/node";

/// Runs all checks of this file.
pub(super) fn all(checker: &Checker<'_>) -> Vec<Finding> {
    vec![
        open_files(checker),
        pids(checker.facts),
        containerd::oom_score(checker),
        node_name(checker.facts),
        node_password(checker),
        machine_id(checker),
        clock(checker.facts),
        files(checker),
        reaper(checker.facts),
    ]
}

fn open_files(checker: &Checker<'_>) -> Finding {
    let check = Check(15, "open-files", Need::Should);
    let limit = checker.facts.open_files;
    if limit >= WANTED_OPEN_FILES {
        return check.fine("enough files can be open");
    }
    let in_container = format!("start the container with --ulimit nofile={WANTED_OPEN_FILES}:{WANTED_OPEN_FILES}");
    let remedy = checker.remedy(Lack::Privilege(&in_container));
    checker.todo(check, &format!("{limit} files can be open"), vec![Fix::OpenFiles(WANTED_OPEN_FILES)], remedy)
}

fn pids(facts: &Facts) -> Finding {
    let check = Check(15, "pids", Need::Should);
    match facts.pids_max {
        Some(max) if max < MIN_PIDS => {
            check.cannot(format!("{max} processes are allowed, for all pods together"), facts.kind.remedy(Lack::Pids))
        }
        Some(max) => check.fine(format!("{max} processes are allowed")),
        None => check.fine("no limit of processes"),
    }
}

fn node_name(facts: &Facts) -> Finding {
    let check = Check(19, "node-name", Need::Must);
    let name = &facts.node_name;
    if !is_hostname(name) {
        return check.cannot(
            format!("{name:?} is not a name for a node of Kubernetes"),
            "set NODE_NAME to lower-case letters, digits and '-'",
        );
    }

    if let Some(old) = &facts.registered_name
        && let Some((cause, remedy)) = rename::refusal(old, name, facts.name_suffix.as_deref(), facts.has(ETCD_WAL_DIR))
    {
        return check.cannot(cause, remedy);
    }
    check.fine(format!("this node is {name}"))
}

/// The password and the data directory belong together: if a node loses one of them, the server refuses it as a
/// different node with the same name.
fn node_password(checker: &Checker<'_>) -> Finding {
    let check = Check(19, "node-password", Need::Must);
    let password = checker.facts.password;
    if password.is_empty {
        let fixes = vec![Fix::NodePassword(checker.facts.node_name.clone())];
        return checker.todo(
            check,
            "it is empty, which every server refuses",
            fixes,
            "make /etc/rancher/node writable",
        );
    }
    if password.exists {
        return check.fine("it was kept");
    }

    let can_be_relinked = password.in_data && !password.has_directory;
    if password.joined && !can_be_relinked {
        let name = &checker.facts.node_name;
        return check.cannot(
            "this node was in a cluster, and /etc/rancher/node/password is lost",
            format!(
                "on a server: k3s kubectl delete node {name}; then start again with {}",
                checker.facts.kind.override_of("node-password")
            ),
        );
    }

    if password.has_directory {
        return check.fine("k3s will make one");
    }
    let fixes = vec![Fix::Link { path: PASSWORD_DIR, target: PERSISTENT_PASSWORD_DIR }];
    checker.todo(check, "it would be lost when the data directory is kept", fixes, "make /etc/rancher writable")
}

fn machine_id(checker: &Checker<'_>) -> Finding {
    let check = Check(19, "machine-id", Need::Should);
    if checker.facts.machine_id.as_deref().is_some_and(|id| !id.is_empty()) {
        return check.fine("there is one");
    }
    let fix = Fix::File { path: "/etc/machine-id", text: format!("{}\n", checker.facts.own_machine_id) };
    checker.todo(check, "/etc/machine-id is missing", vec![fix], "make /etc/machine-id: 32 digits, each node its own")
}

fn clock(facts: &Facts) -> Finding {
    let check = Check(20, "clock", Need::Must);
    if facts.clock >= MIN_CLOCK_SECS {
        return check.fine("it is after 1980");
    }
    check.cannot("it is before 1980, and k3s does not start then", facts.kind.remedy(Lack::Clock))
}

/// Checks the files that k3s reads. Only `/etc/nsswitch.conf` and `/etc/hosts` can be created: the others belong to the
/// image.
fn files(checker: &Checker<'_>) -> Finding {
    let check = Check(21, "files", Need::Should);
    let facts = checker.facts;

    let mut fixes = Vec::new();
    let mut missing = Vec::new();
    if !facts.has("/etc/nsswitch.conf") {
        missing.push("/etc/nsswitch.conf");
        fixes.push(Fix::File { path: "/etc/nsswitch.conf", text: "hosts: files dns\n".to_owned() });
    }
    if facts.hosts.trim().is_empty() {
        missing.push("/etc/hosts");
        let name = &facts.node_name;
        let own = facts.address.map(|address| format!("{address} {name}\n")).unwrap_or_default();
        let text = format!("127.0.0.1 localhost\n::1 localhost\n{own}");
        fixes.push(Fix::File { path: "/etc/hosts", text });
    }

    let missing_from_image: Vec<_> = ["/etc/ssl/certs", "/etc/passwd", "/etc/group", "/etc/os-release"]
        .into_iter()
        .filter(|path| !facts.has(path))
        .collect();
    missing.extend(&missing_from_image);
    if missing.is_empty() {
        return check.fine("the files that k3s reads are there");
    }

    let seen = format!("missing: {}", missing.join(", "));
    let remedy = checker.remedy(Lack::Setup(
        "put them into the image (Debian: ca-certificates, base-files, base-passwd)",
        "install them (Debian: ca-certificates, base-files, base-passwd)",
    )) + "; images are pulled only with certificates";
    if fixes.is_empty() { check.cannot(seen, remedy) } else { checker.todo(check, &seen, fixes, remedy) }
}

/// The shims of containers detach from their parents. The processes that they leave behind become children of PID 1,
/// which has to reap them.
fn reaper(facts: &Facts) -> Finding {
    let check = Check(24, "reaper", Need::May);
    const REAPERS: &[&str] = &[
        "clusteros-init",
        "systemd",
        "init",
        "tini",
        "docker-init",
        "dumb-init",
        "catatonit",
        "s6-svscan",
        "supervisord",
    ];

    if REAPERS.contains(&facts.pid1.as_str()) {
        return check.fine(format!("PID 1 is {}", facts.pid1));
    }
    check.cannot(
        format!("PID 1 is {}, which may not reap what pods leave", facts.pid1),
        facts.kind.remedy(Lack::Setup(
            "let clusteros-init be the container's first process",
            "boot with an init that reaps orphans",
        )),
    )
}
