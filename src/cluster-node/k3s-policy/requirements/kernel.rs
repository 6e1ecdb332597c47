//! Checks the kernel for k3s: `/dev/kmsg`, user namespaces, sysctls and modules.

use super::advice::{Lack, NodeKind};
use super::checker::{Check, Checker};
use super::facts::errno;
use super::finding::{Finding, Fix, Need};
use base::mounts::{Mount, covering};

const KMSG: &str = "/dev/kmsg";

/// kubelet sets these, and fails where it cannot (pkg/kubelet/cm of Kubernetes).
const SYSCTLS: &[(&str, &str)] = &[
    ("vm.overcommit_memory", "1"),
    ("vm.panic_on_oom", "0"),
    ("kernel.panic", "10"),
    ("kernel.panic_on_oops", "1"),
    ("kernel.keys.root_maxkeys", "1000000"),
    ("kernel.keys.root_maxbytes", "25000000"),
];

/// The modules for the network of pods. `overlay` is not listed, because its check tries a mount instead. iptables
/// loads its own modules.
const MODULES: &[&str] = &["br_netfilter", "nf_conntrack", "vxlan", "veth", "bridge"];

/// kubelet reads /dev/kmsg to learn of OOM kills. An empty file suffices, but then it learns of none.
pub(super) fn kmsg(checker: &Checker<'_>) -> Finding {
    let need = if checker.facts.user_namespace { Need::May } else { Need::Must };
    let check = Check(1, "kmsg", need);
    let Err(number) = checker.facts.kmsg else { return check.fine("it opens") };
    let seen = format!("{KMSG} does not open: {}", errno(number));
    let remedy = checker
        .remedy(Lack::Privilege("start the container with --device /dev/kmsg --cap-add SYSLOG, or with --privileged"));

    let bind = Fix::Bind { from: "/dev/null", over: KMSG };
    // A missing device is created. If that is not permitted, an empty file is created instead. In all other cases
    // /dev/null is bind-mounted over the path.
    let ways_to_create =
        [Fix::Device { path: KMSG, major: 1, minor: 11 }, Fix::File { path: KMSG, text: String::new() }];
    let create = if number == libc::ENOENT { checker.first_of(ways_to_create) } else { None };
    checker.todo(check, &seen, vec![create.unwrap_or(bind)], remedy)
}

/// In a user namespace kubelet needs a feature gate.
pub(super) fn user_namespace(checker: &Checker<'_>) -> Finding {
    let check = Check(2, "user-namespace", Need::Must);
    if !checker.facts.user_namespace {
        return check.moot("this is the initial user namespace");
    }
    checker.require_argument(
        check,
        "in a user namespace",
        "kubelet-arg",
        "feature-gates=KubeletInUserNamespace=true".to_owned(),
    )
}

/// Some sysctls must have the values that kubelet requires.
pub(super) fn sysctls(checker: &Checker<'_>) -> Finding {
    let check = Check(3, "kernel-sysctls", Need::Must);
    if checker.facts.user_namespace {
        return check.moot("kubelet does not need them in a user namespace");
    }

    let unreadable = SYSCTLS.iter().find_map(|(key, _)| checker.facts.sysctl(key).err().map(|number| (key, number)));
    if let Some((key, number)) = unreadable {
        let remedy = checker.remedy(Lack::Kernel(
            "mount /proc in the container whole; on a kernel without KEYS use another",
            "use a kernel that has it (KEYS), and mount /proc",
        ));
        return check.cannot(format!("{key} cannot be read: {}", errno(number)), remedy);
    }
    differing(checker, check, SYSCTLS)
}

/// The finding with a fix for each sysctl that differs from `wanted`. If /proc/sys is read-only, the first fix remounts
/// it.
pub(super) fn differing(checker: &Checker<'_>, check: Check, wanted: &[(&'static str, &'static str)]) -> Finding {
    let mut differ = Vec::new();
    for &(key, value) in wanted {
        if let Ok(now) = checker.facts.sysctl(key)
            && now != value
        {
            differ.push((key, now, value));
        }
    }
    if differ.is_empty() {
        return check.fine("the values are right");
    }

    let seen: Vec<_> = differ.iter().map(|(key, now, value)| format!("{key} is {now}, not {value}")).collect();
    let mut fixes: Vec<Fix> = differ.iter().map(|(key, _, value)| Fix::Sysctl { key, value }).collect();
    if covering(&checker.facts.mounts, "/proc/sys").is_some_and(Mount::read_only) {
        fixes.insert(0, Fix::Writable("/proc/sys"));
    }

    let commands: Vec<_> = differ.iter().map(|(key, _, value)| format!("{key}={value}")).collect();
    let remedy = checker.remedy(Lack::Sysctls(&commands.join(" ")));
    checker.todo(check, &seen.join(", "), fixes, remedy)
}

/// The modules for the network of pods should be loaded.
pub(super) fn modules(checker: &Checker<'_>) -> Finding {
    let check = Check(13, "modules", Need::Should);
    let missing: Vec<_> = MODULES.iter().copied().filter(|name| !checker.facts.modules.contains(*name)).collect();
    if missing.is_empty() {
        return check.fine(format!("{} are there", MODULES.join(", ")));
    }
    let seen = format!("not seen, though they may be built in: {}", missing.join(", "));
    let fixes: Vec<_> = missing.iter().map(|name| Fix::Module(name)).collect();
    let mut remedy = checker.remedy(Lack::Modules(&missing.join(" ")));
    if checker.facts.kind == NodeKind::Container && !checker.facts.has("/lib/modules") {
        remedy.push_str("; or start the container with -v /lib/modules:/lib/modules:ro --cap-add SYS_MODULE");
    }
    checker.todo(check, &seen, fixes, remedy)
}
