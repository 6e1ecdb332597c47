//! The remedies that differ by the kind of node. Only the owner of a container can pass options to an engine, and the
//! owner of an appliance can change nothing but node.yaml.

/// The kind of node for which a remedy is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    /// A container of Docker or Podman.
    Container,
    /// A node of `images/lab.sh`.
    Lab,
    /// A machine that boots from `clusteros.img`.
    Appliance,
    /// Any other host.
    Host,
}

/// What the host lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lack<'a> {
    /// A capability that root normally has. The text is the remedy for a container.
    Privilege(&'a str),
    /// A mount or a file that the node's root normally has. The first text is the remedy for a container, the second
    /// that for a host.
    Setup(&'a str, &'a str),
    /// The values of sysctls, as `KEY=VALUE ...`.
    Sysctls(&'a str),
    /// Kernel modules, separated by spaces.
    Modules(&'a str),
    /// A feature of the kernel. The first text is the remedy for a container. The second is the remedy for a host, or
    /// for the lab's host.
    Kernel(&'a str, &'a str),
    /// A writable data directory from which programs run.
    DataDir,
    /// The devices below btrfs or zfs.
    BlockDevices,
    /// A higher limit of processes.
    Pids,
    /// A name server that pods can reach.
    NameServer,
    /// A default route.
    DefaultRoute,
    /// The right time.
    Clock,
}

/// The appliance's image provides everything that k3s needs, so only a change or a fault can have removed it.
const APPLIANCE_REMEDY: &str = "remove your changes of units.d from the partition config and reboot; without any, \
                                this image is faulty: type 'node-agent rollback', or install another";

impl NodeKind {
    /// Whether the node shares its kernel with a host.
    pub fn is_contained(self) -> bool {
        matches!(self, NodeKind::Container | NodeKind::Lab)
    }

    /// The remedy for `lack` on this kind of node.
    pub(super) fn remedy(self, lack: Lack<'_>) -> String {
        use NodeKind::{Appliance, Container, Host, Lab};
        let text = match (lack, self) {
            (Lack::Sysctls(values), Container) => {
                return format!("on the host: sysctl -w {values}; or start the container with --privileged");
            }
            (Lack::Sysctls(values), Lab) => {
                return format!("run images/lab.sh as root of a host on which this works: sysctl -w {values}");
            }
            (Lack::Sysctls(values), Host) => return format!("as root: sysctl -w {values}"),
            (Lack::Modules(names), Container | Lab) => return format!("on the host: modprobe -a {names}"),
            (Lack::Modules(names), Host) => return format!("as root: modprobe -a {names}"),
            (Lack::Kernel(_, text), Lab) => return format!("on the lab's host: {text}"),

            (Lack::Privilege(text) | Lack::Setup(text, _) | Lack::Kernel(text, _), Container) => text,
            (Lack::Setup(_, text) | Lack::Kernel(_, text), Host) => text,
            (Lack::Privilege(_), Lab) => "run images/lab.sh as root with all capabilities, outside of a container",
            (Lack::Privilege(_), Host) => "run k3s as root with all capabilities",
            (Lack::Setup(..), Lab) => "run 'images/lab.sh down', and 'images/lab.sh up --k3s PATH'",

            (Lack::DataDir, Container) => {
                "start the container with a volume each at /var/lib/rancher/k3s, /var/lib/kubelet, /var/lib/cni and \
                 /var/log"
            }
            (Lack::DataDir, Lab) => "set LAB_STATE to a directory on a writable file system without noexec",
            (Lack::DataDir, Appliance) => "'node-agent status' says what is wrong with the data partition",
            (Lack::DataDir, Host) => "mount a writable file system without noexec there",

            (Lack::BlockDevices, Container) => "start the container with -v /dev/mapper:/dev/mapper",
            (Lack::BlockDevices, Lab) => "set LAB_STATE to a directory on ext4 or XFS",
            (Lack::BlockDevices, Host) => "mount devtmpfs at /dev",

            (Lack::Pids, Container) => "start the container with --pids-limit=-1",
            (Lack::Pids, Lab) => "raise pids.max of the node's cgroup on the lab's host",
            (Lack::Pids, Host) => "as root: echo max >/sys/fs/cgroup/pids.max",

            (Lack::NameServer, Container) => "start the container with --dns ADDRESS of a server that pods can reach",
            (Lack::NameServer, Lab) => "start the lab with 'images/lab.sh up --internet'",
            (Lack::NameServer, Appliance) => "add 'network: {dns: [ADDRESS]}' with 'node-agent config edit'",
            (Lack::NameServer, Host) => "add a server that pods can reach to /etc/resolv.conf",

            (Lack::DefaultRoute, Appliance) => "set a gateway under network with 'node-agent config edit'",
            (Lack::DefaultRoute, Container | Lab | Host) => {
                "ip route add default via GATEWAY; or, in a network without a gateway, ip route add default dev DEVICE"
            }

            (Lack::Clock, Appliance) => "add 'network: {ntp: [SERVER]}' with 'node-agent config edit'",
            (Lack::Clock, Container | Lab | Host) => "set the clock of the host: date -s, or an NTP client",

            (_, Appliance) => APPLIANCE_REMEDY,
        };
        text.to_owned()
    }

    /// The setting that overrides the finding `name`, as a phrase for a remedy such as "start again with ...".
    pub(super) fn override_of(self, name: &str) -> String {
        match self {
            NodeKind::Container => format!("NODE_K3S_IGNORE={name}"),
            NodeKind::Lab => format!("the line NODE_K3S_IGNORE={name} in the node's file knobs"),
            NodeKind::Appliance | NodeKind::Host => format!("'k3s: {{ignore: [{name}]}}' in node.yaml"),
        }
    }
}
