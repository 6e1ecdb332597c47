//! The paths of the agent's files.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use config::Platform;
use findings::advice::{NODE_SERVICE, RESTART, Supervisor};
use sys::file::lock::{self, Holder};
use units::control::status::{AGENT_LOCK_FILE, LOCK_FILE};
use zeroize::Zeroizing;

/// The paths of the agent's files, all below one root.
#[derive(Clone, Debug)]
pub struct Paths {
    root: PathBuf,
}

impl Paths {
    /// The paths below `root`, which is `/` except in tests and for mounted images.
    pub fn new(root: PathBuf) -> Paths {
        Paths { root }
    }

    /// A file of the node's state.
    pub(crate) fn state(&self, name: &str) -> PathBuf {
        self.root.join("var/lib/cluster-os").join(name)
    }

    /// A file that lasts until the next boot.
    pub(crate) fn runtime(&self, name: &str) -> PathBuf {
        self.root.join("run/cluster-os").join(name)
    }

    /// The configuration.
    pub fn node_yaml(&self) -> PathBuf {
        self.root.join("etc/cluster-os/node.yaml")
    }

    /// The last node.yaml without a mistake that a machine has had.
    pub fn last_good_node_yaml(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/last-good-node.yaml")
    }

    /// The address in the mesh, and the generation of the record.
    pub fn address_json(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/address.json")
    }

    /// The last address of the DNS name in `discovery.advertise`.
    pub fn advertised_json(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/advertised.json")
    }

    /// The keys of gossip. Gossip writes this file.
    pub fn keyring(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/keyring")
    }

    /// The identities that were expelled from the cluster, one on each line.
    pub fn expelled(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/expelled")
    }

    /// The signed statements on the members and the key of the cluster.
    pub fn membership(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/membership.json")
    }

    /// The membership of the cluster that this node was in before its configured key changed.
    pub fn previous_membership(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/membership.previous.json")
    }

    /// The socket on which `node-agent start` takes commands.
    pub fn agent_socket(&self) -> PathBuf {
        self.root.join("run/cluster-os/agent.sock")
    }

    /// The lock that `node-agent start` holds.
    pub fn agent_lock(&self) -> PathBuf {
        self.runtime(AGENT_LOCK_FILE)
    }

    /// The time when the node was last up.
    pub fn clock(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/clock")
    }

    /// The gossip addresses of other nodes, one on each line.
    pub fn seeds(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/seeds")
    }

    /// The targets of `node-agent join`, one on each line.
    pub fn joined(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/joined")
    }

    /// When and where the other members were last seen.
    pub fn last_seen(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/last-seen.json")
    }

    /// The error with which `node-agent COMMAND` last failed to bring the node up.
    pub fn start_failure(&self, command: &str) -> PathBuf {
        self.root.join(format!("run/cluster-os/{command}.failure"))
    }

    /// The configuration of gossip, with the password of its RPC.
    pub fn serf_json(&self) -> PathBuf {
        self.root.join("run/cluster-os/serf.json")
    }

    /// The peers as `node-agent start` last saw them.
    pub fn peers_json(&self) -> PathBuf {
        self.root.join("run/cluster-os/peers.json")
    }

    /// Exists if the agent has turned on IPv6 forwarding for the whole host.
    pub fn ipv6_forwarding_mark(&self) -> PathBuf {
        self.root.join("run/cluster-os/ipv6-forwarding")
    }

    /// The state of the virtual IP, if the node has one.
    pub fn virtual_ip_json(&self) -> PathBuf {
        self.root.join("run/cluster-os/virtual-ip.json")
    }

    /// Exists while this node offers the virtual IP to the others, because it is drained.
    pub fn virtual_ip_handover(&self) -> PathBuf {
        self.root.join("run/cluster-os/virtual-ip-handover")
    }

    /// Until when this node offers the virtual IP because it is being removed, in seconds since boot.
    pub fn virtual_ip_offer(&self) -> PathBuf {
        self.root.join("run/cluster-os/virtual-ip-offer")
    }

    /// The state of the firewall, as of its last load.
    pub fn firewall_json(&self) -> PathBuf {
        self.root.join("run/cluster-os/firewall.json")
    }

    /// The status document of a disk appliance. The boot writes it before PID 1 starts, so it cannot be in
    /// `/run/cluster-os`, which PID 1 empties.
    pub fn appliance_json(&self) -> PathBuf {
        self.root.join("run/appliance/status.json")
    }

    /// The kind of this node, for code that has no [`crate::Host`]. Only a machine has the status document.
    pub fn platform(&self) -> Platform {
        if self.appliance_json().exists() { Platform::Machine } else { Platform::Container }
    }

    /// Whether [`Paths::platform`] is a machine.
    pub fn is_machine(&self) -> bool {
        self.platform() == Platform::Machine
    }

    /// The supervisor of this node's programs. Our init may also run them on a host with systemd, and then counts as
    /// the supervisor.
    pub fn supervisor(&self) -> Supervisor {
        let has_service =
            |directory: &str| self.root.join(format!("{directory}/systemd/system/{NODE_SERVICE}.service")).exists();
        let is_systemd = self.root.join("run/systemd/system").exists()
            && ["usr/lib", "lib", "etc"].into_iter().any(has_service)
            && !self.has_running_init();
        if is_systemd { Supervisor::Systemd } else { Supervisor::Init }
    }

    /// Whether our init runs. Its status document stays after it exits, so its lock is checked, too.
    fn has_running_init(&self) -> bool {
        let is_free = File::open(self.runtime(LOCK_FILE)).is_ok_and(|file| lock::holder(&file) == Ok(Holder::Free));
        self.runtime("status.json").exists() && !is_free
    }

    /// Rewrites the settings and commands that `text` names, to suit this node's platform and supervisor.
    pub fn advice(&self, text: &str) -> String {
        let supervisor = self.supervisor();
        // The services of systemd get no variables, so they are configured like a machine.
        let platform = if supervisor == Supervisor::Systemd { Platform::Machine } else { self.platform() };
        let text = match self.overriding_variable(text) {
            Some(name) if platform == Platform::Container => {
                let recreate = format!("then create its container anew with that {name} and its volume");
                text.replace(RESTART, &recreate).replace("'node-agent invite'", "'node-agent invite --env'")
            }
            _ => platform.advice(text),
        };
        supervisor.advice(&text)
    }

    /// The environment variable that overrides the setting which `advice` tells the owner to change. While it is set, an
    /// edit of node.yaml has no effect.
    fn overriding_variable(&self, advice: &str) -> Option<&'static str> {
        // Each pair has the words by which advice names a setting, and the variable that overrides the setting.
        let settings = [("'node-agent invite'", "CLUSTER_AUTH_KEY"), ("NODE_ADVERTISE", "NODE_ADVERTISE")];
        let needs_restart = |words| advice.lines().any(|line| line.contains(words) && line.contains(RESTART));
        settings
            .into_iter()
            .find(|(words, name)| needs_restart(*words) && self.has_variable(name))
            .map(|(_, name)| name)
    }

    /// Whether this process or PID 1 has a value for the variable. `docker exec` gives a command the container's
    /// variables, but SSH, sudo and the lab do not.
    fn has_variable(&self, name: &str) -> bool {
        let of_pid_1 = Zeroizing::new(fs::read(self.root.join("proc/1/environ")).unwrap_or_default());
        let prefix = format!("{name}=");
        let sets_it = |entry: &[u8]| entry.strip_prefix(prefix.as_bytes()).is_some_and(|value| !value.is_empty());
        std::env::var_os(name).is_some_and(|value| !value.is_empty()) || of_pid_1.split(|byte| *byte == 0).any(sets_it)
    }

    /// The ids of the last rollouts in which this node has taken part.
    pub fn rollouts(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/rollouts.json")
    }

    /// The rollout lock, held while this node coordinates `upgrade --all`.
    pub fn rollout_lock(&self) -> PathBuf {
        self.root.join("run/cluster-os/upgrade-all.lock")
    }

    /// This node's copy of what the cluster remembers of upgrades.
    pub fn upgrade_ledger(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/upgrade-ledger.json")
    }

    /// What this machine knows of its channel.
    pub fn upgrade_schedule(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/upgrade-schedule.json")
    }

    /// The releases of the channel. They are outside of `/var/lib/cluster-os`, which may be copied to memory.
    pub fn channel_files(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os-channel")
    }

    /// Exists, and is locked, while a rollout drains this node.
    pub fn rollout_drain(&self) -> PathBuf {
        self.root.join("run/cluster-os/upgrade-drain.lock")
    }

    /// The record of a trial boot: the health baseline before the upgrade, and the last failure.
    pub fn trial(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/trial.json")
    }

    /// The hosts file. Other programs write it, too.
    pub fn hosts(&self) -> PathBuf {
        self.root.join("etc/hosts")
    }

    /// The name servers and search domains.
    pub fn resolv_conf(&self) -> PathBuf {
        self.root.join("etc/resolv.conf")
    }

    /// The leases of the underlay network, and what has been set for it in the kernel.
    pub fn network_json(&self) -> PathBuf {
        self.root.join("run/cluster-os/network.json")
    }

    /// Where the clock has its time from, if it was set in this boot.
    pub fn clock_json(&self) -> PathBuf {
        self.root.join("run/cluster-os/clock.json")
    }

    /// The k3s server that this node last joined.
    pub fn k3s_server(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/k3s-server")
    }

    /// The k3s servers that this node has joined although they did not answer, one per line. If the owner deletes
    /// [`Paths::k3s_server`], these servers count as permanently gone.
    pub fn k3s_silent(&self) -> PathBuf {
        self.root.join("run/cluster-os/k3s-silent")
    }

    /// The server that this node has voted for: the first characters of its node id.
    pub fn k3s_vote(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/k3s-vote")
    }

    /// The gossip tag `k3s` of this node while it has no cluster. `node-agent k3s` writes it once the vote is on disk.
    pub fn k3s_tag(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/k3s-tag")
    }

    /// The mesh address with which k3s was last started.
    pub fn k3s_address(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/k3s-address")
    }

    /// The address outside of the mesh with which k3s was last started in this boot.
    pub fn k3s_lan_address(&self) -> PathBuf {
        self.root.join("run/cluster-os/k3s-lan-address")
    }

    /// Exists while this server restores etcd.
    pub fn k3s_restore(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/k3s-restore.json")
    }

    /// The last restore of etcd that this node has performed or followed.
    pub fn k3s_etcd(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/k3s-etcd.json")
    }

    /// The lock that the unit k3s holds while it takes part in a restore.
    pub fn k3s_etcd_lock(&self) -> PathBuf {
        self.root.join("run/cluster-os/k3s-etcd.lock")
    }

    /// Exists from before a drain cordons this node until its uncordon, which is retried as long as it fails.
    pub fn k3s_cordoning(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/k3s-cordoning")
    }

    /// Exists while this node is cordoned because it was drained. Contains the outcome of the drain.
    pub fn k3s_drained(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/k3s-drained")
    }

    /// The warnings about the removals that this server has last seen, one per line.
    pub fn k3s_removals(&self) -> PathBuf {
        self.root.join("run/cluster-os/k3s-removals")
    }

    /// The highest serial of a record of removals that this server has seen.
    pub fn k3s_removal_serial(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/k3s-removal-serial")
    }

    /// An empty file. Writing it makes this server check for removals. It is not in `/run`, where every write of the
    /// agent's report would wake the inotify watch.
    pub fn k3s_removal_trigger(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/k3s-removal-trigger")
    }

    /// The last restart of k3s for its certificates, until they are renewed.
    pub fn k3s_renewal(&self) -> PathBuf {
        self.root.join("var/lib/cluster-os/k3s-renewal.json")
    }

    /// The last warnings of this server about the Kubernetes cluster, with their time in seconds since boot.
    pub fn k3s_warnings(&self) -> PathBuf {
        self.root.join("run/cluster-os/k3s-warnings.json")
    }

    /// When this node was last seen to be ready in Kubernetes, in seconds since boot, and its state then.
    pub fn k3s_ready(&self) -> PathBuf {
        self.root.join("run/cluster-os/k3s-ready")
    }

    /// Maps an absolute path from the configuration below the root.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        self.root.join(path.trim_prefix("/"))
    }
}
