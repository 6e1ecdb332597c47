//! Tests the configuration and environment of k3s, and that it replaces node-agent in the same process.
//!
//! Tags: host, guest-slow

use std::os::unix::fs::MetadataExt;
use std::process::Child;

use clusteros_init::k3s_policy::address_change::ETCD_WAL_DIR;

use super::{KEY, Sandbox};
use kit::need;

/// The token that HKDF derives from [`KEY`], computed by Python's hmac.
const TOKEN: &str = "cc53bde388c8dce1dd8e1d2720ac19759a8feea2fe6b3541dd08cc758fd45c59";

#[test]
fn the_first_server() {
    need!(kit::no_namespaces());

    let mut sandbox = Sandbox::new("server", &[("NODE_BOOTSTRAP", "true")]);
    let inherited = [
        ("INVOCATION_ID", "x"),
        ("WATCHDOG_USEC", "1"),
        ("K3S_URL", "https://x"),
        ("NOTIFY_SOCKET", "@unread"),
        ("KEPT", ""),
    ];
    inherited.iter().for_each(|(name, value)| sandbox.set(name, value));

    let mut child = sandbox.start(&["k3s"]);
    assert_eq!(child.wait().expect("it ends").code(), Some(0), "{}", sandbox.text("err"));
    assert_eq!(sandbox.reported("words"), "server");

    // unshare, sh and node-agent each replaced themselves by exec, so the pid is still the first one.
    assert_eq!(sandbox.reported("pid"), child.id().to_string());
    let variables = sandbox.reported("variables");
    let names: Vec<&str> = variables.split(' ').collect();
    for name in ["INVOCATION_ID", "WATCHDOG_USEC", "K3S_URL", "CLUSTER_AUTH_KEY"] {
        assert!(!names.contains(&name), "{name} reached k3s");
    }
    for name in ["NOTIFY_SOCKET", "NODE_NAME", "KEPT"] {
        assert!(names.contains(&name), "{name} did not reach k3s");
    }
    assert_eq!(sandbox.reported("home"), "/root");
    assert!(sandbox.reported("path").ends_with("/usr/local/sbin:/usr/local/bin"), "{}", sandbox.reported("path"));

    let yaml = sandbox.text("etc/rancher/k3s/config.yaml");
    for line in [
        "cluster-cidr: \"10.44.0.0/16\"",
        "cluster-init: true",
        "flannel-iface: \"wg0\"",
        "node-name: \"node1\"",
        "token-file: \"/run/cluster-os/k3s-token\"",
    ] {
        assert!(yaml.lines().any(|found| found == line), "{line} is not in {yaml}");
    }
    assert_eq!(sandbox.text("run/cluster-os/k3s-token"), TOKEN);
    assert!(!yaml.contains(TOKEN), "{yaml}");
    assert!(!yaml.contains(KEY), "{yaml}");
    assert_eq!(sandbox.mode("etc/rancher/k3s/config.yaml"), 0o600);
    assert_eq!(sandbox.mode("run/cluster-os/k3s-token"), 0o600);

    let log = sandbox.text("err");
    let line = "info: K3S: condition: enabled, every need met or overridden; server node1 begins the cluster; binary ";
    assert!(log.contains(line), "{log}");

    // The node password is kept with the data directory.
    let link = std::fs::read_link(sandbox.path("etc/rancher/node")).expect("a link");
    assert_eq!(link.as_os_str(), "../../var/lib/rancher/k3s/node");

    // A second start does not rewrite the configuration.
    let before = std::fs::metadata(sandbox.path("etc/rancher/k3s/config.yaml")).expect("a file").ino();
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(!result.err.contains("wrote /etc"), "{}", result.err);
    assert_eq!(std::fs::metadata(sandbox.path("etc/rancher/k3s/config.yaml")).expect("a file").ino(), before);
}

/// The document `peers.json` with a server of k3s at this address.
pub fn peers(address: &str) -> String {
    format!(
        "{{\"version\":1,\"self\":{{\"name\":\"node1\",\"node_id\":\"x\",\"address\":\"10.42.0.1\",\"key\":\"\",\"interface\":\"wg0\",\"mode\":\"kernel\"}},\
         \"gossip\":{{}},\"asking\":[],\"peers\":[{{\"name\":\"node2\",\"node_id\":null,\"address\":\"{address}\",\"endpoint\":null,\"key\":null,\
         \"status\":\"alive\",\"verified\":true,\"reason\":null,\"connected\":true,\"handshake\":null,\"k3s\":\"server\",\"rx\":0,\"tx\":0}}]}}"
    )
}

/// Starts an agent that has no server to join, and waits until it reports that.
#[track_caller]
fn start_waiting_agent(name: &str) -> (Sandbox, Child) {
    let sandbox = Sandbox::new(name, &[]);
    let child = sandbox.start(&["k3s"]);
    kit::wait_until("it waits", kit::EVENTUALLY, || sandbox.text("err").contains("info: waiting for a server of k3s"));
    (sandbox, child)
}

#[test]
fn an_agent_waits_for_a_server_and_keeps_it() {
    need!(kit::no_namespaces());

    let (sandbox, mut child) = start_waiting_agent("agent");
    // Gossip first shows a member that is not a server, and then a server.
    sandbox.write("run/cluster-os/peers.json", &peers("10.42.0.7").replace("\"k3s\":\"server\",", ""));
    sandbox.write("run/cluster-os/peers.json", &peers("10.42.0.7"));
    assert_eq!(child.wait().expect("it ends").code(), Some(0), "{}", sandbox.text("err"));
    assert_eq!(sandbox.reported("words"), "agent");

    let yaml = sandbox.text("etc/rancher/k3s/config.yaml");
    assert!(yaml.contains("server: \"https://10.42.0.7:6443\"\n"), "{yaml}");
    for key in ["cluster-cidr", "tls-san", "flannel-backend", "cluster-init", "write-kubeconfig-mode"] {
        assert!(!yaml.contains(key), "an agent with {key} does not start: {yaml}");
    }
    assert_eq!(sandbox.text("var/lib/cluster-os/k3s-server"), "10.42.0.7\n");

    // At the next boot gossip shows no member yet.
    std::fs::remove_file(sandbox.path("run/cluster-os/peers.json")).expect("taken away");
    sandbox.write("etc/rancher/node/password", "");
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(!result.err.contains("k3s is refused"), "{}", result.err);
    assert!(result.err.contains("agent node1 joins 10.42.0.7; "), "{}", result.err);
}

/// After an address collision this node has changed its address while it waited. k3s must get the new one.
#[test]
fn k3s_does_not_start_with_a_mesh_address_that_has_changed_meanwhile() {
    need!(kit::no_namespaces());
    let (sandbox, mut child) = start_waiting_agent("moved");
    let kept = sandbox.text("var/lib/cluster-os/address.json");
    sandbox.write("var/lib/cluster-os/address.json", &kept.replace("\"attempt\": 0", "\"attempt\": 1"));
    sandbox.write("run/cluster-os/peers.json", &peers("10.42.0.7"));
    assert_eq!(child.wait().expect("it ends").code(), Some(70), "{}", sandbox.text("err"));
    assert!(sandbox.text("err").contains("error: unable to start k3s with 10.42."), "{}", sandbox.text("err"));
    assert!(!sandbox.path("report").exists(), "k3s was started all the same");
}

/// Only a server that is already in a cluster can be joined. Otherwise servers that start at the same time would wait
/// for each other.
#[test]
fn only_a_server_that_is_in_a_cluster_can_be_joined() {
    need!(kit::no_namespaces());

    let sandbox = Sandbox::new("further", &[("NODE_ROLES", "server"), ("NODE_K3S_ENABLED", "true")]);
    let announces_server = || sandbox.text("run/cluster-os/serf.json").contains("\"k3s\": \"server\"");
    assert!(!announces_server());

    // k3s creates this directory before it has joined.
    std::fs::create_dir_all(sandbox.path("var/lib/rancher/k3s/server/db/etcd")).expect("a directory");
    assert_eq!(sandbox.run(&["init"]).code, Some(0));
    assert!(!announces_server());

    std::fs::create_dir_all(sandbox.path(&ETCD_WAL_DIR[1..])).expect("a directory");
    assert_eq!(sandbox.run(&["init"]).code, Some(0));
    assert!(announces_server());
}

#[test]
fn a_first_server_that_lost_its_disk_joins_the_others() {
    need!(kit::no_namespaces());

    let mut sandbox = Sandbox::new("lost", &[("NODE_BOOTSTRAP", "true")]);
    sandbox.serve_api();
    sandbox.write("run/cluster-os/peers.json", &peers("10.42.0.7"));

    let result = sandbox.run(&["k3s"]);
    assert!(result.err.contains("server node1 joins 10.42.0.7; "), "{}", result.err);
    // The other servers still have the old node with this name in their database.
    let advice = "k3s is refused ('duplicate node name found' or 'joining etcd cluster: etcdserver: unhealthy cluster') until that \
                  node is removed: 'node-agent status' names the command\n";
    assert!(result.err.contains(advice), "{}", result.err);

    // A failed join leaves a directory. The node must not mistake that for its own cluster and create another one.
    std::fs::create_dir_all(sandbox.path("var/lib/rancher/k3s/server/db")).expect("a directory");
    let result = sandbox.run(&["k3s"]);
    assert!(result.err.contains("server node1 joins 10.42.0.7; "), "{}", result.err);
    let yaml = sandbox.text("etc/rancher/k3s/config.yaml");
    assert!(yaml.contains("server: \"https://10.42.0.7:6443\"\n"), "{yaml}");
    assert!(!yaml.contains("cluster-init"), "{yaml}");

    // If there is no other server, this one continues alone.
    std::fs::create_dir_all(sandbox.path(&ETCD_WAL_DIR[1..])).expect("a directory");
    for file in ["run/cluster-os/peers.json", "var/lib/cluster-os/k3s-server"] {
        std::fs::remove_file(sandbox.path(file)).expect("taken away");
    }
    let result = sandbox.run(&["k3s"]);
    assert!(result.err.contains("server node1 goes on with its cluster; "), "{}", result.err);
    assert!(!result.err.contains(advice), "{}", result.err);
    kit::assert_contains(sandbox.text("etc/rancher/k3s/config.yaml"), "cluster-init: true\n");
}

/// The only other server has died, and this node is to create a new cluster. Gossip shows a dead member for a day, so
/// the operator has to confirm this by removing a file.
#[test]
fn only_the_operator_can_abandon_a_dead_server() {
    need!(kit::no_namespaces());

    let mut sandbox = Sandbox::new("gone", &[("NODE_BOOTSTRAP", "true")]);
    sandbox.serve_api();
    let dead = peers("10.42.0.7").replace("\"alive\"", "\"failed\"");
    sandbox.write("run/cluster-os/peers.json", &dead);
    let server_file = sandbox.path("var/lib/cluster-os/k3s-server");

    let assert_joins = |sandbox: &Sandbox| {
        let result = sandbox.run(&["k3s"]);
        let line = "if it is gone for good, remove /var/lib/cluster-os/k3s-server and run 'initctl restart k3s'\n";
        assert!(result.err.contains("server node1 joins 10.42.0.7; "), "{}", result.err);
        assert!(result.err.contains(line), "{}", result.err);
    };

    let assert_begins = |sandbox: &Sandbox| {
        let result = sandbox.run(&["k3s"]);
        assert!(result.err.contains("server node1 begins the cluster; "), "{}", result.err);
        assert!(!server_file.exists());
        kit::assert_contains(sandbox.text("etc/rancher/k3s/config.yaml"), "cluster-init: true\n");
    };

    assert_joins(&sandbox);
    assert_joins(&sandbox);

    std::fs::remove_file(&server_file).expect("taken away");
    assert_begins(&sandbox);
    assert_begins(&sandbox);

    // If the server returns and then fails again, the operator has to confirm again.
    sandbox.write("run/cluster-os/peers.json", &peers("10.42.0.7"));
    kit::assert_contains(sandbox.run(&["k3s"]).err, "server node1 joins 10.42.0.7; ");

    std::fs::remove_file(&server_file).expect("taken away");
    sandbox.write("run/cluster-os/peers.json", &dead);
    assert_joins(&sandbox);
}

/// A killed node leaves address leases of pods that no longer exist. They are removed, unless any pod is still running.
#[test]
fn clear_removes_the_leftovers_of_a_crash_unless_a_pod_runs() {
    need!(kit::no_namespaces());
    let mut sandbox = Sandbox::new("clear", &[("NODE_BOOTSTRAP", "true")]);
    let lease = "var/lib/cni/networks/cbr0/10.44.0.2";
    let data = sandbox.path("var/lib/rancher/k3s/data/abc/bin").display().to_string();
    let shim = format!("{data}/containerd-shim-runc-v2");

    sandbox.write(lease, "");
    // A copy of the shell stands in for the shim of a running pod.
    sandbox.before = format!(
        "mkdir -p {data} && cp -L \"$(command -v sh)\" {shim} && mkfifo {root}/fifo || exit 98\n\
         {shim} -c 'read -r line <>{root}/fifo' >/dev/null 2>&1 &\n\
         until [ \"$(readlink /proc/$!/exe)\" = {shim} ]; do sleep 0.02; done\n",
        root = sandbox.root.display()
    );
    // The wrapper kills the shim when the command exits.
    sandbox.wrapper = "sh -c '\"$@\"; status=$?; kill -KILL $(cat shim); exit $status' sh".to_owned();
    sandbox.before.push_str(&format!("cd {} && echo $! >shim\n", sandbox.root.display()));

    let result = sandbox.run(&["k3s", "--clear"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(result.err.contains("info: pods run here: nothing of theirs is removed\n"), "{}", result.err);
    assert!(sandbox.path(lease).exists());

    let point = sandbox.path("run/k3s/containers/rootfs").display().to_string();
    // Hides the host's cgroups, in which another k3s may have pods.
    sandbox.before = format!("umount -l /sys/fs/cgroup\nmkdir -p {point} && mount -t tmpfs pods {point} || exit 98\n");
    sandbox.wrapper = String::new();
    let result = sandbox.run(&["k3s", "--clear"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(result.err.contains("info: unmounted 1 mounts of pods\n"), "{}", result.err);
    // The directory itself stays, since it may be a volume.
    assert!(!sandbox.path("var/lib/cni/networks/cbr0").exists());
    assert!(sandbox.path("var/lib/cni").exists());
}

/// ClusterOS documents the log file's name (`tail -100 /var/log/cluster-os/k3s-server.log`) and the prefix `K3S:`, so
/// both must stay.
#[test]
fn the_log_keeps_its_documented_file_name_and_prefix() {
    need!(kit::no_namespaces());

    let mut sandbox = Sandbox::new("lines", &[("NODE_BOOTSTRAP", "true")]);
    let [server, agent] = ["server", "agent"].map(|role| sandbox.path(&format!("var/log/cluster-os/k3s-{role}.log")));
    sandbox.write("var/log/cluster-os/k3s.log", "a line of k3s\n");

    let mut child = sandbox.start(&["k3s"]);
    assert_eq!(child.wait().expect("it ends").code(), Some(0), "{}", sandbox.text("err"));
    assert_eq!(std::fs::read_to_string(&server).expect("a log"), "a line of k3s\n");
    assert!(!agent.exists());

    let log = sandbox.text("err");
    let line = log.lines().find(|line| line.contains("K3S:")).expect("a line");
    let binary = sandbox.path("bin/k3s").display().to_string();
    let pid = child.id().to_string();
    for part in ["condition: enabled", &format!("binary {binary}"), "address 10.42.", &format!("pid {pid}")] {
        assert!(line.contains(part), "{part}: {line}");
    }

    // The node is an agent now. A log file that an operator has created is not replaced.
    sandbox.set("NODE_BOOTSTRAP", "false");
    sandbox.write("run/cluster-os/peers.json", &peers("10.42.0.7"));
    sandbox.write("var/log/cluster-os/k3s-agent.log", "mine\n");
    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(!server.exists());
    assert_eq!(std::fs::read_to_string(&agent).expect("a log"), "mine\n");
}

/// A joining server exits at once if its target is not ready, and the initial servers all start at the same time.
#[test]
fn a_server_waits_until_the_other_one_has_started() {
    need!(kit::no_namespaces());

    let mut sandbox = Sandbox::new("early", &[("NODE_ROLES", "server")]);
    sandbox.serve_api();
    sandbox.write("api.sh", "exit 1");
    sandbox.write("run/cluster-os/peers.json", &peers("10.42.0.7"));

    let mut child = sandbox.start(&["k3s"]);
    let line = "info: waiting until k3s on 10.42.0.7 has started\n";
    kit::wait_until("it asks again", kit::EVENTUALLY, || sandbox.text("api").lines().count() > 1);
    assert_eq!(sandbox.text("err").matches(line).count(), 1, "{}", sandbox.text("err"));
    assert!(!sandbox.path("report").exists(), "{}", sandbox.text("err"));

    std::fs::remove_file(sandbox.path("api.sh")).expect("taken away");
    assert_eq!(child.wait().expect("it ends").code(), Some(0), "{}", sandbox.text("err"));
    assert_eq!(sandbox.reported("words"), "server");
    assert!(sandbox.text("api").lines().all(|line| line == " GET /cacerts"), "{}", sandbox.text("api"));
}

/// Further servers: embedded etcd accepts them only if their cluster settings are the same as the first server's.
#[test]
fn a_further_server_joins_the_server_that_gossip_shows() {
    need!(kit::no_namespaces());

    let yaml = |sandbox: &Sandbox| sandbox.text("etc/rancher/k3s/config.yaml");
    let first = Sandbox::new("first", &[("NODE_BOOTSTRAP", "true"), ("NODE_ROLES", "server,storage")]);
    assert_eq!(first.run(&["k3s"]).code, Some(0));

    let mut second = Sandbox::new("second", &[("NODE_ROLES", "Server")]);
    second.serve_api();
    second.write("run/cluster-os/peers.json", &peers("10.42.0.7"));
    let result = second.run(&["k3s"]);
    assert!(result.err.contains("server node1 joins 10.42.0.7; "), "{}", result.err);
    assert_eq!(second.reported("words"), "server");

    let of_first = yaml(&first);
    let of_second = yaml(&second);
    assert!(of_first.contains("cluster-init: true\n"), "{of_first}");
    assert!(!of_second.contains("cluster-init"), "{of_second}");
    assert!(of_second.contains("server: \"https://10.42.0.7:6443\"\n"), "{of_second}");

    // The cluster-wide settings are equal on both servers. So is the token, although it was never copied.
    for key in ["cluster-cidr", "service-cidr", "flannel-backend", "flannel-iface", "disable"] {
        let line = |text: &str| text.lines().find(|line| line.starts_with(&format!("{key}:"))).map(str::to_owned);
        assert_eq!(line(&of_first), line(&of_second), "{key}");
    }
    assert_eq!(second.text("run/cluster-os/k3s-token"), first.text("run/cluster-os/k3s-token"));

    // While gossip shows no member, the node keeps the server that it has joined. If a different server is the only one
    // alive, the node switches to it.
    std::fs::remove_file(second.path("run/cluster-os/peers.json")).expect("taken away");
    kit::assert_contains(second.run(&["k3s"]).err, "server node1 joins 10.42.0.7; ");

    let other = peers("10.42.0.9");
    let failed = peers("10.42.0.7").replace("\"alive\"", "\"failed\"");
    let entry = failed.split("\"peers\":[").nth(1).and_then(|rest| rest.strip_suffix("]}")).expect("a peer");
    let both = other.replace("\"peers\":[", &format!("\"peers\":[{entry},"));
    second.write("run/cluster-os/peers.json", &both);
    kit::assert_contains(second.run(&["k3s"]).err, "server node1 joins 10.42.0.9; ");
    assert_eq!(second.text("var/lib/cluster-os/k3s-server"), "10.42.0.9\n");

    // A server with its own database continues even if there is no other server.
    let alone = Sandbox::new("alone", &[("NODE_ROLES", "server")]);
    std::fs::create_dir_all(alone.path(&ETCD_WAL_DIR[1..])).expect("a directory");
    kit::assert_contains(alone.run(&["k3s"]).err, "server node1 goes on with its cluster; ");
}

#[test]
fn only_an_enabled_server_has_the_gossip_tag_of_k3s() {
    need!(kit::no_namespaces());

    let variables = [("NODE_BOOTSTRAP", "true"), ("NODE_K3S_ENABLED", "true")];
    let mut sandbox = Sandbox::new("tag", &variables);
    let tag = |sandbox: &Sandbox| {
        let json: serde_json::Value = serde_json::from_str(&sandbox.text("run/cluster-os/serf.json")).expect("JSON");
        json["tags"]["k3s"].as_str().map(str::to_owned)
    };

    // `init` alone also sets the tag, since the stand-in is already in /bin.
    let result = sandbox.run(&["init"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert_eq!(tag(&sandbox).as_deref(), Some("server"), "{}", result.err);

    sandbox.set("NODE_K3S_ENABLED", "false");
    let result = sandbox.run(&["init"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert_eq!(tag(&sandbox), None, "{}", result.err);
}

/// Why user namespaces cannot be tested here; `None` if they can.
fn no_user_namespaces() -> Option<&'static str> {
    let tried = std::process::Command::new("unshare").args(["--user", "--map-root-user", "true"]).output();
    let made = tried.is_ok_and(|output| output.status.success());
    if let Some(reason) = kit::no_namespaces() {
        return Some(reason);
    }
    if made { None } else { Some("no user namespaces") }
}

/// In a rootless container kubelet gets the setting for user namespaces. Repairs that the kernel refuses are reported,
/// and not retried for ever.
#[test]
fn in_a_user_namespace_kubelet_is_told_so() {
    need!(no_user_namespaces());

    let mut sandbox = Sandbox::new("userns", &[("NODE_BOOTSTRAP", "true")]);
    sandbox.before = "echo 0 >/proc/sys/net/ipv4/conf/all/forwarding\n".to_owned();
    sandbox.wrapper = "unshare --user --map-root-user --mount --propagation private".to_owned();

    let result = sandbox.run(&["k3s", "--check"]);
    assert!(
        result.out.contains("kernel-sysctls    must    -        kubelet does not need them in a user namespace\n"),
        "{}",
        result.out
    );

    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    let yaml = sandbox.text("etc/rancher/k3s/config.yaml");
    assert!(yaml.contains("kubelet-arg:\n  - \"feature-gates=KubeletInUserNamespace=true\"\n"), "{yaml}");

    let line = "warning: forwarding: net.ipv4.conf.all.forwarding is 0, not 1";
    let lines: Vec<&str> = result.err.lines().filter(|found| found.contains(line)).collect();
    assert_eq!(lines.len(), 1, "{}", result.err);
    assert!(lines[0].contains("unable to set net.ipv4.conf.all.forwarding to 1: "), "{}", lines[0]);
}

/// Without a volume for k3s, its data is on the container's overlayfs, on which another overlayfs cannot be mounted.
#[test]
fn on_overlayfs_another_snapshotter_is_chosen() {
    need!(kit::no_namespaces());

    let filesystems = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
    need!(filesystems.contains("\toverlay\n"), "no overlayfs");

    let mut sandbox = Sandbox::new("overlay", &[("NODE_BOOTSTRAP", "true")]);
    let at = sandbox.path("disk").display().to_string();
    let data = sandbox.path("var/lib/rancher").display().to_string();
    sandbox.before = format!(
        "mkdir -p {at} {data} && mount -t tmpfs tmpfs {at} && mkdir {at}/lower {at}/upper {at}/inner \
         && mount -t overlay overlay -o lowerdir={at}/lower,upperdir={at}/upper,workdir={at}/inner {data} || exit 98\n"
    );

    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    let yaml = sandbox.text("etc/rancher/k3s/config.yaml");
    let fuse = std::path::Path::new("/dev/fuse").exists();
    let expected = format!("snapshotter: \"{}\"\n", if fuse { "fuse-overlayfs" } else { "native" });
    assert!(yaml.contains(&expected), "{yaml}{}", result.err);
}

#[test]
fn kubelet_keeps_memory_for_the_node_unless_the_owner_has_decided() {
    need!(kit::no_namespaces());

    let sandbox = Sandbox::new("memory", &[("NODE_BOOTSTRAP", "true")]);
    let kubelet_dir = "var/lib/rancher/k3s/agent/etc/kubelet.conf.d";
    let arguments = || {
        let result = sandbox.run(&["k3s"]);
        assert_eq!(result.code, Some(0), "{}", result.err);
        let yaml = sandbox.text("etc/rancher/k3s/config.yaml");
        ["\"system-reserved=memory=", "\"eviction-hard=memory.available<"].map(|start| yaml.contains(start))
    };

    sandbox.write(&format!("{kubelet_dir}/00-k3s-defaults.conf"), "evictionHard: {nodefs.available: 5%}");
    sandbox.write(&format!("{kubelet_dir}/60-own.conf.old"), "systemReserved: {memory: 1Gi}");
    assert_eq!(arguments(), [true, true]);

    sandbox.write(&format!("{kubelet_dir}/own/60-own.conf"), "evictionHard: {memory.available: 1Gi}");
    assert_eq!(arguments(), [true, false]);

    sandbox.write("etc/kubelet.yaml", "kubeReserved: {memory: 1Gi}");
    sandbox.write("etc/rancher/k3s/config.yaml.d/own.yaml", "kubelet-arg+: [config=/etc/kubelet.yaml]");
    assert_eq!(arguments(), [false, false]);
}
