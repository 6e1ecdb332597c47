//! The kinds of finding.

use serde::{Deserialize, Serialize};

macro_rules! kinds {
    ($($(#[$doc:meta])+ $kind:ident = $word:literal,)+) => {
        /// What a finding is about. A post lists its faults in this order.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
        #[serde(from = "String", into = "String")]
        pub enum Kind {
            $($(#[$doc])+ $kind,)+
            /// A kind of a later version. It keeps its name, so that nodes of both versions store the same alerts.
            Other(String),
        }

        impl Kind {
            /// All kinds of this version.
            pub const ALL: &[Kind] = &[$(Kind::$kind),+];

            /// Its name in JSON, in metrics and in the id of a finding.
            pub fn word(&self) -> &str {
                match self {
                    $(Kind::$kind => $word,)+
                    Kind::Other(word) => word,
                }
            }
        }
    };
}

kinds! {
    /// A member is off, or cannot be reached.
    Missing = "missing",
    /// A living member does not answer, or fails its health check without a finding.
    Unhealthy = "unhealthy",
    /// A member has joined.
    NewMember = "new_member",
    /// A guest was added.
    NewGuest = "new_guest",
    /// A boot had no shutdown before it.
    Crash = "crash",
    /// A file system takes no writes, or is slow.
    Storage = "storage",
    /// A file system is nearly out of space or of inodes.
    DiskFull = "disk_full",
    /// A disk fails its SMART check.
    Smart = "smart",
    /// A disk is too warm.
    WarmDisk = "warm_disk",
    /// A file of the node's state is damaged or unreadable.
    StoredFile = "stored_file",
    /// `node-agent start` has written no report.
    Agent = "agent",
    /// The configuration does not load.
    InvalidConfig = "invalid_config",
    /// The node's interface, gossip, name or address keeps it from the mesh.
    Mesh = "mesh",
    /// Living peers cannot be reached.
    Tunnel = "tunnel",
    /// The node's membership, or the cluster's key.
    Membership = "membership",
    /// A secret still works that an expelled node knew, or that the manual has printed.
    LeakedSecret = "leaked_secret",
    /// Our firewall, or another one of the host.
    Firewall = "firewall",
    /// The system clock.
    Clock = "clock",
    /// A unit has failed, or keeps restarting.
    Unit = "unit",
    /// The last run of a job has failed.
    Job = "job",
    /// Alerts cannot be sent, or do not cover a node.
    Alerts = "alerts",
    /// Finding, checking and mounting a machine's own disk.
    Disk = "disk",
    /// The move from a stick to a disk.
    Install = "install",
    /// A machine's `node.yaml` and `units.d`, or versions of `cluster.yaml` in conflict.
    Config = "config",
    /// `cluster.yaml` is not applied.
    SharedConfig = "shared_config",
    /// A machine's addresses, routes and name servers.
    Network = "network",
    /// The SSH host key.
    Ssh = "ssh",
    /// The disks of `disks:` in node.yaml.
    DataDisks = "data_disks",
    /// Volumes have no backup, or the backups fail.
    Backup = "backup",
    /// Pods have written files to memory.
    PodFiles = "pod_files",
    /// The files for k3s on the partition `config`.
    K3sFiles = "k3s_files",
    /// The k3s that node.yaml names.
    K3sBinary = "k3s_binary",
    /// Edits of files are only in memory.
    Edits = "edits",
    /// `kernel_arguments` in node.yaml.
    KernelArguments = "kernel_arguments",
    /// The image is old.
    OldImage = "old_image",
    /// An image or a configuration was rolled back.
    Rollback = "rollback",
    /// An upgrade is available, is blocked, or has ended.
    Upgrade = "upgrade",
    /// The node cannot run pods.
    K3s = "k3s",
    /// A stop has killed pods, or would have too little time for them.
    PodStop = "pod_stop",
    /// Certificates of k3s expire.
    Certificates = "certificates",
    /// The node cannot hold the virtual IP.
    VirtualIp = "virtual_ip",
    /// A node is being removed from Kubernetes.
    Removal = "removal",
    /// etcd takes no writes, or has no spare server.
    Etcd = "etcd",
    /// Nodes, ports or budgets in Kubernetes.
    Kubernetes = "kubernetes",
    /// A workload lacks its ready pods, or a CronJob has failed.
    Workload = "workload",
}

impl Kind {
    /// Whether a server makes such a finding from the API of Kubernetes. It then says nothing about the node that
    /// reports it.
    pub const fn is_of_kubernetes(&self) -> bool {
        matches!(self, Kind::Etcd | Kind::Kubernetes | Kind::Workload)
    }
}

impl From<String> for Kind {
    fn from(word: String) -> Kind {
        Kind::ALL.iter().find(|kind| kind.word() == word).cloned().unwrap_or(Kind::Other(word))
    }
}

impl From<Kind> for String {
    fn from(kind: Kind) -> String {
        kind.word().to_owned()
    }
}
