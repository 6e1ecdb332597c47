//! Runs all checks of k3s's requirements, in the order in which their fixes are applied.

use super::checker::{Checker, Failures};
use super::facts::Facts;
use super::finding::Finding;
use super::{cgroups, host, kernel, network, storage};

/// All findings. `failed` are fixes that have failed already.
pub fn plan(facts: &Facts, failed: &Failures) -> Vec<Finding> {
    let checker = &Checker { facts, failed };
    let mut all = vec![kernel::kmsg(checker), kernel::user_namespace(checker), kernel::sysctls(checker)];
    all.extend(cgroups::all(checker));
    all.extend(storage::all(checker));
    all.push(kernel::modules(checker));
    all.extend(network::all(checker));
    all.extend(host::all(checker));
    all
}

#[cfg(test)]
mod tests {
    use super::plan;
    use crate::requirements::advice::NodeKind;
    use crate::requirements::catalog;
    use crate::requirements::cgroups::accept_v1;
    use crate::requirements::checker::Failures;
    use crate::requirements::containerd::{DROP_IN, OLD_TEMPLATE, TEMPLATE};
    use crate::requirements::facts::{
        CHECKED_PATHS, Cgroup, ConfigFiles, DataDir, Facts, Link, Network, Password, SYSCTLS,
    };
    use crate::requirements::finding::{
        Capability, Finding, Fix, MKNOD, NET_ADMIN, Need, SYS_ADMIN, SYS_MODULE, SYS_RESOURCE, State,
    };
    use crate::requirements::storage::{BTRFS_MAGIC, OVERLAYFS_MAGIC, ZFS_MAGIC};
    use crate::requirements::table;
    use crate::role::Role;
    use crate::settings::ranges::Ranges;
    use crate::version::Version;
    use base::mounts;
    use mesh::Subnet;

    const TMPFS_MAGIC: i64 = 0x0102_1994;
    const MOUNTS: &str = "1 0 0:1 / / rw shared:1 - overlay overlay rw\n\
        2 1 0:2 / /proc rw - proc proc rw\n3 1 0:3 / /sys rw - sysfs sysfs rw\n\
        4 3 0:4 / /sys/fs/cgroup rw - cgroup2 cgroup rw\n5 1 0:5 / /run rw - tmpfs tmpfs rw\n\
        6 1 8:1 /volume /var/lib/rancher/k3s rw - ext4 /dev/sda1 rw\n";

    /// A privileged container with cgroup v2 only, in which PID 1 has emptied the root cgroup.
    fn facts() -> Facts {
        let address = "10.42.133.224".parse().expect("an address");
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let sysctl = |key: &&str| {
            let value = match *key {
                "vm.panic_on_oom" | "net.ipv4.conf.all.rp_filter" | "net.ipv4.conf.default.rp_filter" => "0",
                "kernel.panic" => "10",
                "kernel.keys.root_maxkeys" => "1000000",
                "kernel.keys.root_maxbytes" => "25000000",
                "fs.inotify.max_user_watches" => "1000000",
                "fs.inotify.max_user_instances" => "8192",
                _ => "1",
            };
            ((*key).to_owned(), Ok(format!("{value}\n")))
        };
        let controllers = set(&["cpu", "cpuset", "hugetlb", "io", "memory", "pids"]);

        Facts {
            role: Role::Server,
            node_name: "node1".into(),
            name_suffix: None,
            registered_name: Some("node1".into()),
            kind: NodeKind::Container,
            user_namespace: false,
            user: 0,
            // Linux has 41 capabilities.
            capabilities: (1 << 41) - 1,
            mounts: mounts::read(MOUNTS),
            kmsg: Ok(()),
            sysctls: SYSCTLS.iter().map(sysctl).collect(),
            cgroup: Cgroup {
                unified: true,
                own: "/k3s.service".into(),
                pid1: "/init.scope".into(),
                kernel_root: false,
                enabled: controllers,
                controllers: set(&["cpu", "cpuset", "hugetlb", "io", "memory", "pids"]),
                processes: 0,
            },
            variables: vec!["PATH".into(), "NOTIFY_SOCKET".into()],
            data: DataDir { magic: 0xef53, overlay: Some(Ok(())), free: 60 },
            modules: set(&["br_netfilter", "nf_conntrack", "vxlan", "veth", "bridge"]),
            open_files: 1_048_576,
            pids_max: None,
            resolv_conf: Some("nameserver 192.168.1.1\n".into()),
            iptables: Some("iptables v1.8.9 (nf_tables)".into()),
            link: Some(Link { up: true, addresses: vec![address] }),
            interface: "wg0".into(),
            address: Some(address),
            last_address: Some(address),
            networks: vec![Network { interface: "eth0".into(), address: [172, 17, 0, 2].into(), prefix_length: 16 }],
            ranges: Ranges::choose(Subnet::DEFAULT, None, None).expect("ranges"),
            routed: true,
            password: Password { exists: true, is_empty: false, has_directory: true, in_data: true, joined: true },
            machine_id: Some("0".repeat(32)),
            own_machine_id: "f".repeat(32),
            clock: 1_800_000_000,
            present: CHECKED_PATHS.iter().map(|path| (*path).to_owned()).collect(),
            hosts: "127.0.0.1 localhost\n".into(),
            pid1: "clusteros-init".into(),
            version: None,
            containerd: ConfigFiles::default(),
            arguments: Vec::new(),
        }
    }

    fn with(change: impl FnOnce(&mut Facts)) -> Facts {
        let mut facts = facts();
        change(&mut facts);
        facts
    }

    fn find(facts: &Facts, failed: &Failures, name: &str) -> Finding {
        plan(facts, failed).into_iter().find(|finding| finding.name == name).expect("a finding")
    }

    /// The state and the fixes of a finding, when no fix has been tried.
    fn fixes(facts: &Facts, name: &str) -> (State, Vec<String>) {
        let finding = find(facts, &Failures::new(), name);
        (finding.state, finding.fixes.iter().map(ToString::to_string).collect())
    }

    fn assert_todo(facts: &Facts, name: &str, expected: &[&str]) {
        assert_eq!(fixes(facts, name), (State::ToDo, expected.iter().map(|fix| (*fix).to_owned()).collect()), "{name}");
    }

    /// Checks the error for an obstacle.
    fn assert_cannot(facts: &Facts, name: &str, expected: &str) {
        let finding = find(facts, &Failures::new(), name);
        assert_eq!(finding.state, State::Cannot);
        assert_eq!(table::obstacle(&finding).as_str(), expected);
        assert!(finding.remedy.is_some_and(|remedy| !remedy.is_empty()), "{name}");
    }

    fn edit_mounts(facts: &mut Facts, from: &str, to: &str) {
        let text = MOUNTS.replace(from, to);
        assert_ne!(text, MOUNTS);
        facts.mounts = mounts::read(&text);
    }

    fn drop_capability(facts: &mut Facts, Capability(number, _): Capability) {
        facts.capabilities &= !(1 << number);
    }

    #[test]
    fn everything_is_fine_where_everything_is_there() {
        let all = plan(&facts(), &Failures::new());
        let names: std::collections::BTreeSet<_> = all.iter().map(|finding| (finding.name, finding.need)).collect();
        assert_eq!(names, catalog::all().map(|(name, need, ..)| (*name, *need)).collect());
        assert_eq!(all.len(), catalog::all().count(), "two findings have the same name");
        let items: std::collections::BTreeSet<_> = all.iter().map(|finding| finding.item).collect();
        assert_eq!(items, (1..=24).collect());

        for finding in all {
            assert!(matches!(finding.state, State::Fine | State::Moot), "{}: {}", finding.name, finding.seen);
        }
    }

    #[test]
    fn item_1_kmsg() {
        let of = |number| with(|facts| facts.kmsg = Err(number));
        assert_todo(&of(libc::ENOENT), "kmsg", &["make the device /dev/kmsg (1:11)"]);
        for number in [libc::EPERM, libc::EACCES] {
            assert_todo(&of(number), "kmsg", &["bind /dev/null over /dev/kmsg"]);
        }

        // Without the permission to create devices, a file is created. If that fails, too, the last resort is a bind
        // mount of /dev/null, which needs CAP_SYS_ADMIN.
        let mut facts = of(libc::ENOENT);
        drop_capability(&mut facts, MKNOD);
        assert_todo(&facts, "kmsg", &["write /dev/kmsg"]);
        let file = Fix::File { path: "/dev/kmsg", text: String::new() };
        let failed = Failures::from([(file, "read-only file system".into())]);
        assert_eq!(find(&facts, &failed, "kmsg").state, State::ToDo);
        drop_capability(&mut facts, SYS_ADMIN);
        assert_eq!(find(&facts, &failed, "kmsg").state, State::Cannot);

        let mut facts = of(libc::EACCES);
        drop_capability(&mut facts, SYS_ADMIN);
        assert_cannot(
            &facts,
            "kmsg",
            "unable to start k3s: kmsg: /dev/kmsg does not open: permission denied; to bind /dev/null over /dev/kmsg needs \
             CAP_SYS_ADMIN; start the container with --device /dev/kmsg --cap-add SYSLOG, or with --privileged",
        );
        facts.user_namespace = true;
        assert_eq!(find(&facts, &Failures::new(), "kmsg").need, Need::May);
    }

    #[test]
    fn item_2_user_namespace() {
        let mut facts = with(|facts| facts.user_namespace = true);
        assert_todo(
            &facts,
            "user-namespace",
            &["start k3s with kubelet-arg: feature-gates=KubeletInUserNamespace=true"],
        );
        facts.arguments.push(("kubelet-arg", "feature-gates=KubeletInUserNamespace=true".into()));
        assert_eq!(find(&facts, &Failures::new(), "user-namespace").state, State::Fine);
    }

    #[test]
    fn item_3_kernel_sysctls() {
        let mut facts = with(|facts| {
            facts.sysctls.insert("vm.overcommit_memory".into(), Ok("0\n".into()));
            facts.sysctls.insert("kernel.panic".into(), Ok("0\n".into()));
        });
        assert_todo(&facts, "kernel-sysctls", &["set vm.overcommit_memory to 1", "set kernel.panic to 10"]);
        edit_mounts(&mut facts, "3 1 0:3", "9 2 0:2 /sys /proc/sys ro - proc proc rw\n3 1 0:3");
        assert_eq!(fixes(&facts, "kernel-sysctls").1[0], "remount /proc/sys for writing");

        drop_capability(&mut facts, SYS_ADMIN);
        assert_cannot(
            &facts,
            "kernel-sysctls",
            "unable to start k3s: kernel-sysctls: vm.overcommit_memory is 0, not 1, kernel.panic is 0, not 10; to remount \
             /proc/sys for writing needs CAP_SYS_ADMIN; on the host: sysctl -w vm.overcommit_memory=1 kernel.panic=10; or \
             start the container with --privileged",
        );

        facts.sysctls.insert("kernel.keys.root_maxkeys".into(), Err(libc::ENOENT));
        assert_cannot(
            &facts,
            "kernel-sysctls",
            "unable to start k3s: kernel-sysctls: kernel.keys.root_maxkeys cannot be read: no such file or directory; mount \
             /proc in the container whole; on a kernel without KEYS use another",
        );

        facts.user_namespace = true;
        assert_eq!(find(&facts, &Failures::new(), "kernel-sysctls").state, State::Moot);
    }

    #[test]
    fn items_4_to_9_cgroups() {
        let facts = with(|facts| assert!(facts.cgroup.controllers.remove("cpuset")));
        assert_cannot(
            &facts,
            "controllers",
            "unable to start k3s: controllers: /sys/fs/cgroup lacks cpuset; start the container with --cgroupns=private \
             --privileged, on a host whose own cgroup has them",
        );
        assert_eq!(find(&facts, &Failures::new(), "evacuated").state, State::Moot);

        let facts = with(|facts| edit_mounts(facts, "cgroup rw - cgroup2", "cgroup ro - cgroup2"));
        assert_todo(&facts, "controllers", &["remount /sys/fs/cgroup for writing"]);

        // PID 1 could not empty the root cgroup either: one cause gives one error.
        let mut facts = with(|facts| facts.cgroup.processes = 3);
        edit_mounts(&mut facts, "cgroup rw - cgroup2", "cgroup ro - cgroup2");
        drop_capability(&mut facts, SYS_ADMIN);
        let obstacles = plan(&facts, &Failures::new()).iter().filter(|finding| finding.is_obstacle()).count();
        assert_eq!(obstacles, 1);
        assert_eq!(find(&facts, &Failures::new(), "controllers").state, State::Cannot);

        let of_pid_1 = "PID 1 does it: start the container with clusteros-init as its first process, --cgroupns=private and \
                        --privileged";
        let facts = with(|facts| facts.cgroup.processes = 3);
        assert_cannot(
            &facts,
            "evacuated",
            &format!(
                "unable to start k3s: evacuated: 3 processes are in the root cgroup, so no pod can be; {of_pid_1}"
            ),
        );
        let facts = with(|facts| assert!(facts.cgroup.enabled.remove("memory")));
        assert_cannot(
            &facts,
            "evacuated",
            &format!("unable to start k3s: evacuated: the root cgroup does not delegate memory; {of_pid_1}"),
        );

        let facts = with(|facts| facts.cgroup.pid1 = "/".into());
        assert_eq!(find(&facts, &Failures::new(), "init-scope").state, State::Fine);
        let facts = with(|facts| facts.cgroup.own = "/k3s.scope".into());
        assert_todo(&facts, "init-scope", &["start k3s with kubelet-arg: kubelet-cgroups=/k3s.scope"]);

        let advice =
            "the host's cgroups are in the container: start it with --cgroupns=private and without -v /sys/fs/cgroup";
        let facts = with(|facts| edit_mounts(facts, "0:4 / /sys/fs/cgroup", "0:4 /../.. /sys/fs/cgroup"));
        assert_cannot(
            &facts,
            "cgroup-namespace",
            &format!(
                "unable to start k3s: cgroup-namespace: /sys/fs/cgroup is \"/../..\" of the host's tree; {advice}"
            ),
        );
        assert_eq!(find(&facts, &Failures::new(), "evacuated").state, State::Moot);
        let facts = with(|facts| facts.cgroup.pid1 = "/docker/1234".into());
        assert_cannot(
            &facts,
            "cgroup-namespace",
            &format!(
                "unable to start k3s: cgroup-namespace: PID 1 is in /docker/1234, so this is the host's tree; {advice}"
            ),
        );

        let facts = with(|facts| facts.variables.push("INVOCATION_ID".into()));
        assert_eq!(find(&facts, &Failures::new(), "environment").seen, "kept from k3s: INVOCATION_ID");

        let facts = with(|facts| facts.cgroup = Cgroup::default());
        assert_cannot(
            &facts,
            "cgroup-v2",
            "unable to start k3s: cgroup-v2: the host has cgroup v1, or both, and kubelet 1.35 refuses it; start the host \
             with systemd.unified_cgroup_hierarchy=1 or cgroup_no_v1=all on its kernel's command line; or have kubelet take it \
             with NODE_K3S_IGNORE=cgroup-v2, as long as kubelet still can",
        );

        let obstacles = |facts: &Facts| {
            let all = plan(facts, &Failures::new());
            all.into_iter().filter(Finding::is_obstacle).map(|finding| finding.name).collect::<Vec<_>>()
        };
        assert_eq!(obstacles(&facts), ["cgroup-v2"], "cgroup v1 must be reported only once");

        // An older k3s takes the host's cgroups, and needs no configuration for that.
        let of = |minor| Facts { version: Some(Version { minor, patch: 0, revision: 1 }), ..facts.clone() };
        assert_eq!(obstacles(&of(34)), Vec::<&str>::new());
        assert_eq!(accept_v1(&of(34)), None);
        assert_eq!(obstacles(&of(35)), ["cgroup-v2"]);
        assert!(accept_v1(&of(35)).is_some());
        assert!(accept_v1(&facts).is_some());
        assert_eq!(accept_v1(&self::facts()), None);
    }

    /// Writes the files of the fixes, and returns the finding after that.
    fn apply_oom_score_fixes(facts: &mut Facts) -> Finding {
        for fix in find(facts, &Failures::new(), "oom-score").fixes {
            let Fix::File { path, text } = fix else { panic!("{fix}") };
            let file = match path {
                TEMPLATE => &mut facts.containerd.template,
                DROP_IN => &mut facts.containerd.settings,
                other => panic!("{other}"),
            };
            *file = Some(text);
        }
        find(facts, &Failures::new(), "oom-score")
    }

    #[test]
    fn containerd_does_without_oom_scores_where_they_cannot_be_set() {
        let facts = with(|facts| drop_capability(facts, SYS_RESOURCE));
        let of = |minor, patch| Facts { version: Some(Version { minor, patch, revision: 1 }), ..facts.clone() };
        let template = format!("write {TEMPLATE}");
        let settings = format!("write {DROP_IN}");

        for mut newest in [facts.clone(), of(36, 2), of(34, 6)] {
            assert_todo(&newest, "oom-score", &[&settings]);
            assert_eq!(apply_oom_score_fixes(&mut newest).state, State::Fine);
        }

        // This version includes further files only if its template says so.
        let mut older = of(34, 3);
        assert_todo(&older, "oom-score", &[&template, &settings]);
        assert_eq!(apply_oom_score_fixes(&mut older).state, State::Fine);
        let written = older.containerd.template.as_ref();
        assert!(written.is_some_and(|text| text.contains("\nimports = [")), "{written:?}");

        // A second `imports` would be an error in the configuration of a newer one.
        older.version = Some(Version { minor: 36, patch: 0, revision: 1 });
        assert_todo(&older, "oom-score", &[&template]);
        assert_eq!(apply_oom_score_fixes(&mut older).state, State::Fine);
        let written = older.containerd.template;
        assert!(written.as_ref().is_some_and(|text| !text.contains("imports")), "{written:?}");

        let mut oldest = of(21, 3);
        assert!(find(&oldest, &Failures::new(), "oom-score").is_obstacle());
        // A template that the operator wrote stays as it is.
        oldest.containerd.old_template = Some("[plugins.cri]\n  restrict_oom_score_adj = true\n".to_owned());
        assert_eq!(find(&oldest, &Failures::new(), "oom-score").state, State::Fine);

        let mut theirs = of(36, 2);
        theirs.containerd.template = Some("version = 3\n".to_owned());
        let finding = find(&theirs, &Failures::new(), "oom-score");
        assert!(finding.is_obstacle(), "{finding:?}");
        assert!(finding.remedy.as_ref().is_some_and(|remedy| remedy.ends_with(TEMPLATE)), "{finding:?}");
        theirs.containerd = ConfigFiles { old_template: Some("version = 2\n".to_owned()), ..ConfigFiles::default() };
        let remedy = find(&theirs, &Failures::new(), "oom-score").remedy;
        assert!(remedy.is_some_and(|remedy| remedy.ends_with(OLD_TEMPLATE)));

        theirs.containerd =
            ConfigFiles { template: Some("{{ template \"base\" . }}\n".to_owned()), ..ConfigFiles::default() };
        assert_todo(&theirs, "oom-score", &[&settings]);
    }

    #[test]
    fn on_a_machine_the_root_cgroup_is_the_kernels() {
        let facts = with(|facts| {
            facts.kind = NodeKind::Host;
            facts.cgroup.kernel_root = true;
            facts.cgroup.processes = 90;
            facts.cgroup.enabled.clear();
        });
        assert_eq!(plan(&facts, &Failures::new()).iter().filter(|finding| finding.is_obstacle()).count(), 0);
    }

    #[test]
    fn items_10_to_12_mounts() {
        let mut facts = with(|facts| edit_mounts(facts, " shared:1", ""));
        assert_todo(&facts, "propagation", &["make / shared"]);
        drop_capability(&mut facts, SYS_ADMIN);
        assert_eq!(find(&facts, &Failures::new(), "propagation").state, State::Cannot);

        let facts = with(|facts| edit_mounts(facts, "k3s rw -", "k3s rw,noexec -"));
        assert!(find(&facts, &Failures::new(), "data-dir").is_obstacle());

        for (magic, fuse, expected) in [
            (OVERLAYFS_MAGIC, true, "fuse-overlayfs"),
            (OVERLAYFS_MAGIC, false, "native"),
            (ZFS_MAGIC, true, "native"),
            (TMPFS_MAGIC, true, "native"),
        ] {
            let mut facts = with(|facts| {
                facts.data.magic = magic;
                facts.data.overlay = Some(Err("invalid argument".into()));
                if !fuse {
                    facts.present.remove("/dev/fuse");
                }
            });
            assert_todo(&facts, "snapshotter", &[&format!("start k3s with snapshotter: {expected}")]);
            facts.arguments.push(("snapshotter", expected.into()));
            assert_eq!(find(&facts, &Failures::new(), "snapshotter").state, State::Fine);
        }

        let facts = with(|facts| edit_mounts(facts, "/run rw - tmpfs", "/run rw - ext4"));
        assert_cannot(
            &facts,
            "mounts",
            "unable to start k3s: mounts: missing: a tmpfs at /run; start the container with --tmpfs /run --tmpfs /tmp",
        );
        let facts = with(|facts| edit_mounts(facts, "/sys rw - sysfs", "/sys ro - sysfs"));
        assert_todo(&facts, "mounts", &["remount /sys for writing"]);
    }

    #[test]
    fn items_13_and_14_modules_and_network() {
        let mut facts = with(|facts| assert!(facts.modules.remove("vxlan")));
        assert_todo(&facts, "modules", &["load the module vxlan"]);
        drop_capability(&mut facts, SYS_MODULE);
        assert_eq!(find(&facts, &Failures::new(), "modules").remedy.as_deref(), Some("on the host: modprobe -a vxlan"));
        facts.present.remove("/lib/modules");
        let remedy = find(&facts, &Failures::new(), "modules").remedy.expect("a remedy");
        assert!(remedy.ends_with("-v /lib/modules:/lib/modules:ro --cap-add SYS_MODULE"), "{remedy}");

        let mut facts = with(|facts| {
            facts.sysctls.insert("net.ipv4.conf.all.forwarding".into(), Ok("0\n".into()));
            facts.sysctls.insert("net.ipv4.conf.all.rp_filter".into(), Ok("1\n".into()));
            facts.sysctls.insert("net.bridge.bridge-nf-call-iptables".into(), Err(libc::ENOENT));
        });
        let expected = ["set net.ipv4.conf.all.forwarding to 1", "set net.ipv4.conf.all.rp_filter to 2"];
        assert_todo(&facts, "forwarding", &expected);

        for (seconds, count) in [("120\n", 1), ("30\n", 0)] {
            let key = "net.netfilter.nf_conntrack_tcp_timeout_syn_sent";
            let facts = with(|facts| drop(facts.sysctls.insert(key.into(), Ok(seconds.into()))));
            assert_eq!(fixes(&facts, "forwarding").1, vec![format!("set {key} to 5"); count]);
        }
        drop_capability(&mut facts, NET_ADMIN);
        assert_eq!(find(&facts, &Failures::new(), "forwarding").state, State::Cannot);

        let finding = find(&with(|facts| facts.routed = false), &Failures::new(), "default-route");
        assert_eq!(finding.state, State::Cannot);
        assert_eq!(finding.need, Need::Should);

        let mut facts =
            with(|facts| drop(facts.sysctls.insert("fs.inotify.max_user_instances".into(), Ok("128".into()))));
        assert_todo(&facts, "inotify", &["set fs.inotify.max_user_instances to 512"]);
        facts.user_namespace = true;
        assert_eq!(find(&facts, &Failures::new(), "inotify").state, State::Cannot);
    }

    #[test]
    fn item_15_limits() {
        let mut facts = with(|facts| facts.open_files = 1024);
        assert_todo(&facts, "open-files", &["raise the limit of open files to 1048576"]);
        drop_capability(&mut facts, SYS_RESOURCE);
        let remedy = find(&facts, &Failures::new(), "open-files").remedy;
        assert!(remedy.as_ref().is_some_and(|text| text.contains("--ulimit nofile=")), "{remedy:?}");

        let facts = with(|facts| facts.pids_max = Some(2048));
        let remedy = find(&facts, &Failures::new(), "pids").remedy;
        assert!(remedy.as_ref().is_some_and(|text| text.contains("--pids-limit=-1")), "{remedy:?}");
    }

    #[test]
    fn items_16_to_18_names_and_the_mesh() {
        let mut facts = with(|facts| facts.resolv_conf = Some("nameserver 127.0.0.11\n".into()));
        assert_eq!(find(&facts, &Failures::new(), "dns").state, State::Cannot);
        let remedy = find(&facts, &Failures::new(), "dns").remedy.unwrap_or_default();
        assert!(remedy.starts_with("set resolv-conf under k3s."), "--dns leaves Docker's resolver: {remedy}");

        facts.resolv_conf = Some("nameserver 127.0.0.11\n# ExtServers: [10.0.0.2]\n".into());
        let argument = "start k3s with resolv-conf: /run/cluster-os/resolv.conf";
        assert_todo(&facts, "dns", &["write /run/cluster-os/resolv.conf", argument]);

        let facts = with(|facts| facts.iptables = Some("iptables v1.8.2 (nf_tables)".into()));
        assert_todo(&facts, "iptables", &["start k3s with prefer-bundled-bin: true"]);
        let facts = with(|facts| facts.iptables = None);
        assert_eq!(find(&facts, &Failures::new(), "iptables").state, State::Fine);

        let remedy = "start the unit wg0 first ('node-agent wg0'), and look at 'initctl logs wg0'";
        let facts = with(|facts| facts.link = None);
        assert_cannot(&facts, "wg0", &format!("unable to start k3s: wg0: there is no wg0; {remedy}"));
        let facts = with(|facts| facts.link = Some(Link { up: true, addresses: Vec::new() }));
        assert_cannot(&facts, "wg0", &format!("unable to start k3s: wg0: wg0 does not have 10.42.133.224; {remedy}"));

        let lan = Network { interface: "eth1".into(), address: [10, 44, 7, 1].into(), prefix_length: 24 };
        let facts = with(|facts| facts.networks = vec![lan]);
        assert_eq!(find(&facts, &Failures::new(), "ranges").seen, "10.44.0.0/16 overlaps 10.44.7.0/24 of eth1");
    }

    #[test]
    fn item_18_an_address_that_etcd_does_not_know() {
        let moved = |role| {
            with(|facts| {
                facts.role = role;
                facts.last_address = Some("10.42.0.9".parse().expect("an address"));
            })
        };
        assert_cannot(
            &moved(Role::Server),
            "node-ip",
            "unable to start k3s: node-ip: this node's mesh address is 10.42.133.224, and its etcd knows it by \
             10.42.0.9; where another server runs, run 'k3s kubectl delete node node1' there, move \
             /var/lib/rancher/k3s/server/db away here, and 'initctl restart k3s' joins it anew; where this is the only \
             one, run 'node-agent etcd restore --own-data --yes'",
        );

        let follows = find(&moved(Role::Agent), &Failures::new(), "node-ip");
        assert_eq!(follows.state, State::Fine);
        assert_eq!(follows.seen, "k3s used 10.42.0.9, and will use 10.42.133.224 at its next start");
    }

    #[test]
    fn items_19_to_24_the_host() {
        let facts = with(|facts| facts.node_name = "Node_1".into());
        assert!(find(&facts, &Failures::new(), "node-name").is_obstacle());

        let lost = Password { exists: false, is_empty: false, has_directory: true, in_data: false, joined: true };
        let facts = with(|facts| facts.password = lost);
        let remedy = find(&facts, &Failures::new(), "node-password").remedy;
        assert!(remedy.as_ref().is_some_and(|text| text.contains("delete node node1")), "{remedy:?}");

        // The first start, and that of a new container with the volume of the last one.
        for (in_data, joined) in [(false, false), (true, true)] {
            let facts = with(|facts| {
                facts.password = Password { exists: false, is_empty: false, has_directory: false, in_data, joined }
            });
            assert_todo(&facts, "node-password", &["link /etc/rancher/node to /var/lib/rancher/k3s/node"]);
        }

        let facts = with(|facts| facts.machine_id = None);
        assert_todo(&facts, "machine-id", &["write /etc/machine-id"]);
        let facts = with(|facts| facts.clock = 0);
        assert!(find(&facts, &Failures::new(), "clock").is_obstacle());

        let mut facts = with(|facts| assert!(facts.present.remove("/etc/nsswitch.conf")));
        facts.hosts.clear();
        assert_todo(&facts, "files", &["write /etc/nsswitch.conf", "write /etc/hosts"]);
        let facts = with(|facts| assert!(facts.present.remove("/etc/ssl/certs")));
        assert_eq!(find(&facts, &Failures::new(), "files").state, State::Cannot);

        let facts = with(|facts| facts.data.free = 7);
        assert_eq!(find(&facts, &Failures::new(), "disk").state, State::Cannot);
        let facts = with(|facts| {
            facts.data.magic = BTRFS_MAGIC;
            facts.present.remove("/dev/mapper");
        });
        assert_eq!(find(&facts, &Failures::new(), "block-devices").state, State::Cannot);
        let facts = with(|facts| facts.pid1 = "node".into());
        assert_eq!(find(&facts, &Failures::new(), "reaper").state, State::Cannot);
    }

    #[test]
    fn only_a_container_is_advised_to_change_its_container() {
        let mut facts = with(|facts| {
            facts.capabilities = 0;
            facts.user = 1;
            facts.kmsg = Err(libc::EPERM);
            facts.clock = 0;
            facts.open_files = 1;
            facts.pids_max = Some(1);
            facts.resolv_conf = None;
            facts.routed = false;
            for value in facts.sysctls.values_mut() {
                *value = Ok("7".into());
            }
            facts.modules.clear();
            facts.mounts = mounts::read("1 0 0:1 / / ro - overlay overlay ro\n2 1 0:2 / /run rw - tmpfs tmpfs rw\n");
            facts.cgroup.processes = 3;
            facts.pid1 = "sh".into();
            facts.data.magic = BTRFS_MAGIC;
            facts.password =
                Password { exists: false, is_empty: false, has_directory: true, in_data: false, joined: true };
        });

        let mut hosts = vec![facts.clone()];
        facts.present.clear();
        facts.sysctls.clear();
        facts.mounts = mounts::read(MOUNTS);
        hosts.push(facts.clone());
        facts.cgroup.controllers.clear();
        hosts.push(facts.clone());
        hosts.push(Facts { cgroup: Cgroup::default(), ..facts });

        let remedies = |kind| {
            let findings = hosts.iter().flat_map(|facts| plan(&Facts { kind, ..facts.clone() }, &Failures::new()));
            findings.filter_map(|finding| finding.remedy).collect::<Vec<_>>().join("\n")
        };
        let count = remedies(NodeKind::Container).matches("the container").count();
        assert!(count > 40, "{count}");
        for (kind, expected, foreign) in [
            (NodeKind::Lab, "images/lab.sh up --internet", &["the container", "config edit"][..]),
            (NodeKind::Appliance, "network: {dns:", &["the container", "lab.sh", "NODE_", "the host", "as root"]),
            (NodeKind::Host, "/etc/resolv.conf", &["the container", "lab.sh", "config edit"]),
        ] {
            let text = remedies(kind);
            assert!(text.contains(expected), "{kind:?}: {text}");
            assert!(!foreign.iter().any(|word| text.contains(word)), "{kind:?}: {text}");
        }
    }

    #[test]
    fn a_failed_fix_is_not_tried_again() {
        let facts = with(|facts| facts.kmsg = Err(libc::EPERM));
        let bind = Fix::Bind { from: "/dev/null", over: "/dev/kmsg" };
        let failed = Failures::from([(bind, "permission denied".into())]);

        let finding = find(&facts, &failed, "kmsg");
        assert!(finding.is_obstacle(), "{finding:?}");
        assert!(finding.fixes.is_empty(), "{finding:?}");
        let seen = "/dev/kmsg does not open: operation not permitted; unable to bind /dev/null over /dev/kmsg: permission denied";
        assert_eq!(finding.seen, seen);
    }
}
