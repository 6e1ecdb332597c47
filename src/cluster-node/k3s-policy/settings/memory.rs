//! Keeps memory from the pods. k3s reserves none, and replaces kubelet's thresholds of eviction by two for disks.
//!
//! The reservation becomes the limit of the cgroup of all pods, so the kernel kills a pod that grows too fast for
//! kubelet, before k3s has to compete with it.

use std::collections::BTreeSet;

use serde_json::Value;

use super::options::Options;
use crate::role::Role;

/// The directory whose files `*.conf` configure kubelet, from k3s 1.32 on.
pub const KUBELET_DIR: &str = "/var/lib/rancher/k3s/agent/etc/kubelet.conf.d";
/// The file there that k3s writes.
pub const K3S_DEFAULTS: &str = "00-k3s-defaults.conf";

/// The MiB for k3s, containerd, the kernel and our programs.
const SERVER_MIB: u64 = 768;
const AGENT_MIB: u64 = 256;
/// A machine has its root file system in memory.
const ROOT_MIB: u64 = 256;
/// kubelet's own default.
const THRESHOLD_MIB: u64 = 100;
/// k3s's thresholds, which the argument replaces.
const DISK_THRESHOLDS: &str = "imagefs.available<5%,nodefs.available<5%";

/// The settings of kubelet by which the owner has decided on the reservation, as [`normalized`] writes them.
const RESERVATION_SETTINGS: [&str; 4] = ["systemreserved", "kubereserved", "systemreservedcgroup", "reservedmemory"];
/// The same for evictions. `reserved-memory` has to be the sum of the reservations and the hard threshold.
const EVICTION_SETTINGS: [&str; 4] = ["evictionhard", "evictionsoft", "mergedefaultevictionsettings", "reservedmemory"];

/// The memory of a node.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// What kubelet takes for the capacity. In a container that is the host's memory.
    pub host_bytes: u64,
    /// The same, or the limit of the container.
    pub own_bytes: u64,
    pub is_machine: bool,
}

/// The files and directories that the owner has named as kubelet's configuration.
pub fn named_configurations(options: &Options) -> Vec<&str> {
    let arguments = Vec::from_iter(options.values("kubelet-arg"));
    let mut paths = Vec::new();
    for (index, argument) in arguments.iter().enumerate() {
        let (name, value) = match argument.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (*argument, arguments.get(index + 1).copied()),
        };
        if matches!(normalized(name).as_str(), "config" | "configdir") {
            paths.extend(value);
        }
    }
    paths
}

/// The values for `kubelet-arg`. An argument would override kubelet's files, so it is left out if the owner has decided
/// on its subject in `options`, or in one of the `configurations`, which are the texts of those files.
pub fn kubelet_arguments(role: Role, memory: Memory, options: &Options, configurations: &[String]) -> Vec<String> {
    let Some(settings) = owner_settings(options, configurations) else { return Vec::new() };
    let is_set = |names: [&str; 4]| names.iter().any(|name| settings.contains(*name));
    let own_mib = memory.own_bytes >> 20;

    let mut arguments = Vec::new();
    if !is_set(RESERVATION_SETTINGS) {
        let programs = if role == Role::Server { SERVER_MIB } else { AGENT_MIB };
        let need = if memory.is_machine { programs + ROOT_MIB } else { programs };
        let beyond_limit = memory.host_bytes.saturating_sub(memory.own_bytes) >> 20;
        arguments.push(format!("system-reserved=memory={}Mi", beyond_limit + need.min(own_mib / 2)));
    }
    if !is_set(EVICTION_SETTINGS) {
        // kubelet counts the active page cache as used, so a small node never has the full threshold available.
        let threshold = (own_mib / 32).clamp(1, THRESHOLD_MIB);
        arguments.push(format!("eviction-hard=memory.available<{threshold}Mi,{DISK_THRESHOLDS}"));
    }
    arguments
}

/// The names of kubelet's settings that the owner has made; `None` if a file cannot be parsed.
fn owner_settings(options: &Options, configurations: &[String]) -> Option<BTreeSet<String>> {
    let flags = options.values("kubelet-arg").filter_map(|argument| argument.split('=').next());
    let mut names: BTreeSet<String> = flags.map(normalized).collect();

    for text in configurations {
        let document: Value = serde_saphyr::from_str(text).ok()?;
        names.extend(document.as_object().into_iter().flatten().map(|(key, _)| normalized(key)));
    }
    Some(names)
}

/// One spelling for the flag `--system-reserved` and the key `systemReserved`.
fn normalized(name: &str) -> String {
    name.replace(['-', '_'], "").to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::{Memory, Options, Role, kubelet_arguments, named_configurations};

    fn memory(host_mib: u64, own_mib: u64, is_machine: bool) -> Memory {
        Memory { host_bytes: host_mib << 20, own_bytes: own_mib << 20, is_machine }
    }

    fn options(extra: Value, drop_in: &str) -> Options {
        Options::new(&from_value(extra).unwrap(), &[drop_in.to_owned()])
    }

    #[test]
    fn the_reservation_follows_the_role_and_leaves_half_of_a_small_node_to_pods() {
        for (role, memory, reserved, threshold) in [
            (Role::Server, memory(8000, 8000, true), 1024, 100),
            (Role::Server, memory(8000, 8000, false), 768, 100),
            (Role::Agent, memory(8000, 8000, true), 512, 100),
            (Role::Agent, memory(960, 960, false), 256, 30),
            (Role::Server, memory(960, 960, true), 480, 30),
            // Pods get what is left of the container's limit.
            (Role::Agent, memory(16000, 1000, false), 15256, 31),
            (Role::Server, memory(16000, 1000, false), 15500, 31),
        ] {
            assert_eq!(
                kubelet_arguments(role, memory, &Options::default(), &[]),
                [
                    format!("system-reserved=memory={reserved}Mi"),
                    format!("eviction-hard=memory.available<{threshold}Mi,imagefs.available<5%,nodefs.available<5%"),
                ]
            );
        }
    }

    #[test]
    fn what_the_owner_has_set_is_left_alone() {
        let both = "system-reserved eviction-hard";
        for (extra, drop_in, configuration, expected) in [
            (json!({"kubelet-arg": "max-pods=20"}), "debug: true", "# evictionHard: {}\nmaxPods: 20", both),
            (json!({"kubelet-arg": "--kube-reserved=memory=1Gi"}), "", "{}", "eviction-hard"),
            (json!({"kubelet-arg": ["v=2", "eviction_hard="]}), "", "{}", "system-reserved"),
            (json!({}), "kubelet-arg+: [system-reserved=cpu=1]", "{}", "eviction-hard"),
            (json!({}), "", "evictionSoft: {memory.available: 1Gi}", "system-reserved"),
            (json!({}), "", r#"{"systemReserved": {"memory": "0"}}"#, "eviction-hard"),
            (json!({}), "", "reservedMemory: []", ""),
            (json!({}), "", "evictionHard: {", ""),
        ] {
            let options = options(extra, drop_in);
            let all = kubelet_arguments(Role::Agent, memory(8000, 8000, false), &options, &[configuration.to_owned()]);

            let names = Vec::from_iter(all.iter().filter_map(|argument| argument.split('=').next()));
            assert_eq!(names.join(" "), expected, "{options:?} {configuration}");
        }
    }

    #[test]
    fn kubelets_files_are_named_with_or_without_an_equals_sign() {
        let options = options(json!({"kubelet-arg": ["config=/a", "v=2"]}), "kubelet-arg+: [--config-dir, /b]");
        assert_eq!(named_configurations(&options), ["/a", "/b"]);
    }
}
