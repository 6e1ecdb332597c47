//! Checks the cgroups for k3s. PID 1 empties the container's root cgroup; this file only verifies that.

use super::advice::Lack;
use super::checker::{Check, Checker};
use super::facts::{Cgroup, Facts};
use super::finding::{Finding, Fix, Need, State};
use crate::version::Version;
use base::mounts::{Mount, covering};

/// The mount point of the cgroups.
const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// The controllers without which k3s refuses to start (pkg/cgroups and pkg/daemons/agent of k3s).
const REQUIRED_CONTROLLERS: &[&str] = &["cpu", "cpuset", "memory", "pids"];
/// The cgroup of PID 1, and of processes that the container engine starts in the container.
const INIT_CGROUP: &str = "/init.scope";
/// Our drop-in for the configuration of k3s's kubelet, which reads all files in its directory.
const KUBELET_DROP_IN: &str = "/var/lib/rancher/k3s/agent/etc/kubelet.conf.d/50-clusteros.conf";
/// The cgroup of the unit k3s.
const UNIT_CGROUP: &str = "/k3s.service";
/// The remedy for a host with cgroup v1.
const UNIFIED_REMEDY: &str =
    "start the host with systemd.unified_cgroup_hierarchy=1 or cgroup_no_v1=all on its kernel's command line";

/// The findings about the cgroups and the environment.
pub(super) fn all(checker: &Checker<'_>) -> Vec<Finding> {
    let unified = unified(checker);
    if !checker.facts.cgroup.unified {
        let checks = [
            Check(4, "controllers", Need::Must),
            Check(5, "evacuated", Need::Must),
            Check(6, "init-scope", Need::Should),
            Check(7, "cgroup-namespace", Need::Must),
        ];
        let mut all: Vec<_> = checks.into_iter().map(|check| check.moot("see cgroup-v2")).collect();
        all.push(environment(checker));
        all.push(unified);
        return all;
    }

    let controllers = controllers(checker);
    // Missing controllers cannot be enabled, and a read-only tree cannot be changed.
    let evacuated = match controllers.state {
        State::Cannot => Check(5, "evacuated", Need::Must).moot("see controllers"),
        _ => evacuated(checker),
    };
    vec![controllers, evacuated, init_scope(checker), namespace(checker), environment(checker), unified]
}

/// The cgroup in which k3s will run. That is normally this process's cgroup. But a command that a person starts with
/// `docker exec` runs in PID 1's cgroup, while k3s will run in the cgroup of its unit.
pub fn unit_cgroup(cgroup: &Cgroup) -> &str {
    // A process that entered the cgroup namespace from outside sees its own cgroup as a path that begins with `/..`.
    let has_entered = cgroup.own == INIT_CGROUP || cgroup.own.starts_with("/..");
    let is_in_container = !cgroup.kernel_root && cgroup.pid1 == INIT_CGROUP;
    if is_in_container && has_entered { UNIT_CGROUP } else { &cgroup.own }
}

/// Why pods in the visible cgroups may belong to another node, and so must not be removed; `None` if they are this
/// node's.
pub fn foreign_pods_reason(container: bool, cgroup: &Cgroup, mounts: &[Mount]) -> Option<String> {
    // PID 1 is outside the visible tree, so that tree is a subtree that was created for this container.
    let is_own_subtree =
        cgroup.pid1.starts_with("/..") && covering(mounts, CGROUP_ROOT).is_some_and(|mount| mount.root == "/");
    if is_own_subtree { None } else { host_tree_evidence_from(container, cgroup, mounts) }
}

/// The evidence that the visible cgroups are the host's, not this container's; `None` if they are the container's.
fn host_tree_evidence(checker: &Checker<'_>) -> Option<String> {
    host_tree_evidence_from(checker.facts.kind.is_contained(), &checker.facts.cgroup, &checker.facts.mounts)
}

/// Like [`host_tree_evidence`], from the facts themselves.
fn host_tree_evidence_from(container: bool, cgroup: &Cgroup, mounts: &[Mount]) -> Option<String> {
    if !container {
        return None;
    }
    let is_in_init_scope = cgroup.pid1 == INIT_CGROUP && cgroup.own.starts_with(INIT_CGROUP);
    if cgroup.kernel_root && is_in_init_scope {
        return None;
    }

    let root = covering(mounts, CGROUP_ROOT).map_or("", |mount| mount.root.as_str());
    let is_host_cgroup = |path: &str| !matches!(path, "/" | INIT_CGROUP);
    match (root, cgroup.pid1.as_str()) {
        ("/", pid1) if is_host_cgroup(pid1) => Some(format!("PID 1 is in {pid1}, so this is the host's tree")),
        ("/", _) => None,
        (other, _) => Some(format!("{CGROUP_ROOT} is {other:?} of the host's tree")),
    }
}

/// A container needs a cgroup tree of its own.
fn namespace(checker: &Checker<'_>) -> Finding {
    let check = Check(7, "cgroup-namespace", Need::Must);
    match host_tree_evidence(checker) {
        Some(seen) => check.cannot(
            seen,
            checker.remedy(Lack::Setup(
                "the host's cgroups are in the container: start it with --cgroupns=private and without -v /sys/fs/cgroup",
                "mount the root of cgroup2 at /sys/fs/cgroup",
            )),
        ),
        None if checker.facts.kind.is_contained() => check.fine("the container has a tree of its own"),
        None => check.fine("the tree is this machine's"),
    }
}

/// k3s needs some controllers, and a writable cgroup tree.
fn controllers(checker: &Checker<'_>) -> Finding {
    let check = Check(4, "controllers", Need::Must);
    let cgroup = &checker.facts.cgroup;
    let missing: Vec<_> =
        REQUIRED_CONTROLLERS.iter().copied().filter(|name| !cgroup.controllers.contains(*name)).collect();
    if !missing.is_empty() {
        let remedy = if checker.facts.user_namespace {
            "delegate them to the user on the host: Delegate=cpu cpuset io memory pids in user@.service.d/delegate.conf"
                .to_owned()
        } else {
            checker.remedy(Lack::Kernel(
                "start the container with --cgroupns=private --privileged, on a host whose own cgroup has them",
                "remove cgroup_disable= from the kernel's command line, or build a kernel with them",
            ))
        };
        return check.cannot(format!("{CGROUP_ROOT} lacks {}", missing.join(", ")), remedy);
    }

    if covering(&checker.facts.mounts, CGROUP_ROOT).is_some_and(Mount::read_only) {
        let remedy = checker.remedy(Lack::Privilege(
            "start the container with --privileged, or with --cap-add SYS_ADMIN and --cgroupns=private",
        ));
        return checker.todo(check, &format!("{CGROUP_ROOT} is read-only"), vec![Fix::Writable(CGROUP_ROOT)], remedy);
    }

    check.fine(format!("{} are there", REQUIRED_CONTROLLERS.join(", ")))
}

/// No process may be in the root cgroup, and its controllers must be enabled for the cgroups below it.
fn evacuated(checker: &Checker<'_>) -> Finding {
    let check = Check(5, "evacuated", Need::Must);
    let cgroup = &checker.facts.cgroup;
    if host_tree_evidence(checker).is_some() {
        return check.moot("see cgroup-namespace");
    }
    if cgroup.kernel_root {
        return check.fine("this is the kernel's root cgroup, where processes may stay");
    }

    let remedy = checker.remedy(Lack::Privilege("PID 1 does it: start the container with clusteros-init as its first process, --cgroupns=private and --privileged"));
    if cgroup.processes > 0 {
        return check
            .cannot(format!("{} processes are in the root cgroup, so no pod can be", cgroup.processes), remedy);
    }

    let missing: Vec<_> = REQUIRED_CONTROLLERS.iter().copied().filter(|name| !cgroup.enabled.contains(*name)).collect();
    if missing.is_empty() {
        check.fine("the root cgroup is empty, and delegates its controllers")
    } else {
        check.cannot(format!("the root cgroup does not delegate {}", missing.join(", ")), remedy)
    }
}

/// PID 1 has to be in `/` or `/init.scope`, and k3s must not be in a `.scope`. Otherwise k3s moves itself to `/k3s`,
/// out of the unit's cgroup.
fn init_scope(checker: &Checker<'_>) -> Finding {
    let check = Check(6, "init-scope", Need::Should);
    let cgroup = &checker.facts.cgroup;
    if host_tree_evidence(checker).is_some() {
        return check.moot("see cgroup-namespace");
    }
    if matches!(cgroup.pid1.as_str(), "/" | INIT_CGROUP) && !cgroup.own.contains(".scope") {
        return check.fine(format!("PID 1 is in {}, k3s in {}", cgroup.pid1, cgroup.own));
    }
    let seen = format!("PID 1 is in {}, k3s in {}, so k3s would move itself", cgroup.pid1, cgroup.own);
    checker.require_argument(check, &seen, "kubelet-arg", format!("kubelet-cgroups={}", cgroup.own))
}

/// From 1.35 on, kubelet needs a host with cgroup v2 only.
fn unified(checker: &Checker<'_>) -> Finding {
    let check = Check(9, "cgroup-v2", Need::Must);
    match checker.facts.version {
        _ if checker.facts.cgroup.unified => check.fine("the host has cgroup v2"),
        Some(version) if !version.refuses_cgroup_v1() => {
            check.fine(format!("the host has cgroup v1, or both, which k3s {version} accepts, but 1.35 does not"))
        }
        _ => check.cannot(
            "the host has cgroup v1, or both, and kubelet 1.35 refuses it",
            format!(
                "{}; or have kubelet take it with {}, as long as kubelet still can",
                checker.remedy(Lack::Kernel(UNIFIED_REMEDY, UNIFIED_REMEDY)),
                checker.facts.kind.override_of("cgroup-v2")
            ),
        ),
    }
}

/// The fix that makes kubelet accept cgroup v1, for a node whose operator has overridden `cgroup-v2`; `None` if kubelet
/// takes the host's cgroups anyway.
pub fn accept_v1(facts: &Facts) -> Option<Fix> {
    let refuses = !facts.cgroup.unified && facts.version.is_none_or(Version::refuses_cgroup_v1);
    let text = "# Written by 'node-agent k3s' for NODE_K3S_IGNORE=cgroup-v2.\napiVersion: kubelet.config.k8s.io/v1beta1\n\
                kind: KubeletConfiguration\nfailCgroupV1: false\n";
    refuses.then(|| Fix::File { path: KUBELET_DROP_IN, text: text.to_owned() })
}

/// The finding `environment`. It is always fine, since unwanted variables are always removed.
fn environment(checker: &Checker<'_>) -> Finding {
    let check = Check(8, "environment", Need::Must);
    let withheld: Vec<_> =
        checker.facts.variables.iter().filter(|name| crate::settings::environment::is_withheld(name)).collect();
    if withheld.is_empty() {
        return check.fine("nothing in it misleads k3s");
    }
    let names: Vec<&str> = withheld.into_iter().map(String::as_str).collect();
    check.fine(format!("kept from k3s: {}", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::{Cgroup, foreign_pods_reason, unit_cgroup};
    use base::mounts::read;

    #[test]
    fn a_command_in_the_init_scope_of_a_container_checks_the_unit_cgroup() {
        let unit_cgroup_of = |own: &str, pid1: &str, kernel_root: bool| {
            let cgroup = Cgroup { own: own.into(), pid1: pid1.into(), kernel_root, ..Cgroup::default() };
            unit_cgroup(&cgroup).to_owned()
        };

        assert_eq!(unit_cgroup_of("/init.scope", "/init.scope", false), "/k3s.service");
        assert_eq!(unit_cgroup_of("/shell.scope", "/init.scope", false), "/shell.scope");
        assert_eq!(unit_cgroup_of("/init.scope", "/init.scope", true), "/init.scope");
        assert_eq!(unit_cgroup_of("/", "/", false), "/");
    }

    #[test]
    fn pods_of_the_host_are_not_this_nodes() {
        let reason = |container: bool, pid1: &str, root: &str, kernel_root: bool| {
            let own = "/init.scope/k3s-pods".to_owned();
            let pid1 = pid1.to_owned();
            let cgroup = Cgroup { own, pid1, kernel_root, ..Cgroup::default() };
            foreign_pods_reason(
                container,
                &cgroup,
                &read(&format!("1 0 0:1 {root} /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n")),
            )
        };

        assert_eq!(reason(true, "/init.scope", "/", false), None);
        assert_eq!(reason(false, "/init.scope", "/", true), None);
        assert_eq!(reason(true, "/../..", "/", false), None);
        assert_eq!(
            reason(true, "/system.slice/docker-1.scope", "/", true).as_deref(),
            Some("PID 1 is in /system.slice/docker-1.scope, so this is the host's tree")
        );
        assert_eq!(
            reason(true, "/", "/../../..", false).as_deref(),
            Some("/sys/fs/cgroup is \"/../../..\" of the host's tree")
        );
    }
}
