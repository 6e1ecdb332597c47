//! A finding about one requirement of k3s: how important it is, whether it is met, and how to fix it.

use std::fmt::{self, Display, Formatter};

use serde::Serialize;

/// The importance of a requirement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Need {
    /// Without it the node never becomes ready, so k3s is not started.
    Must,
    /// Without it some pods fail: logged as a warning.
    Should,
    May,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The requirement is met.
    Fine,
    /// Not needed here, or covered by another finding.
    Moot,
    /// The fixes will meet the requirement.
    ToDo,
    /// No fix can meet the requirement: the operator has to follow the remedy.
    Cannot,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// A number that related findings share. It exists only for the JSON of `--check`.
    pub item: u8,
    /// Its name, with which it can be overridden.
    pub name: &'static str,
    pub need: Need,
    pub state: State,
    /// The evidence.
    pub seen: String,
    /// The fixes that meet the requirement, in order.
    #[serde(rename = "acts", serialize_with = "as_sentences")]
    pub fixes: Vec<Fix>,
    /// The advice for the operator, if no fix can meet the requirement.
    pub remedy: Option<String>,
}

impl Finding {
    /// Whether it keeps k3s from starting.
    pub fn is_obstacle(&self) -> bool {
        self.need == Need::Must && self.state == State::Cannot
    }
}

/// A change of the host or of k3s's configuration that meets a requirement.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fix {
    /// Creates a character device.
    Device {
        /// Its path.
        path: &'static str,
        /// Its major number (Documentation/admin-guide/devices.txt of the kernel).
        major: u32,
        /// Its minor number.
        minor: u32,
    },
    /// Creates a file that every user can read, or replaces the text of an existing one.
    File {
        /// Its path.
        path: &'static str,
        /// Its text.
        text: String,
    },
    /// Creates a symbolic link, and the directory that it points to.
    Link {
        /// Its path.
        path: &'static str,
        /// The directory.
        target: &'static str,
    },
    /// Bind-mounts one file over another.
    Bind {
        /// The source of the bind mount.
        from: &'static str,
        /// The mount point.
        over: &'static str,
    },
    /// Remounts a read-only mount as writable.
    Writable(&'static str),
    /// Makes a mount shared: mounts below it appear in all mount namespaces that are copied from this one.
    Shared(&'static str),
    /// Sets a sysctl.
    Sysctl {
        /// Its name, with dots.
        key: &'static str,
        /// The value.
        value: &'static str,
    },
    /// Loads a kernel module.
    Module(&'static str),
    /// Raises the limit for open files, which k3s inherits.
    OpenFiles(u64),
    /// Replaces the empty password of the node with this name.
    NodePassword(String),
    /// Adds a setting to k3s's configuration.
    Argument {
        /// The key of config.yaml.
        key: &'static str,
        /// The value.
        value: String,
    },
}

/// The privilege that a fix needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// None.
    Unprivileged,
    /// This capability in the process's own user namespace.
    OwnNamespace(Capability),
    /// This capability in the initial user namespace.
    InitialNamespace(Capability),
    /// Root of the initial user namespace.
    Root,
}

/// A capability: its number in `CapEff` (linux/capability.h) and its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capability(pub u8, pub &'static str);

/// Network administration.
pub const NET_ADMIN: Capability = Capability(12, "CAP_NET_ADMIN");
/// Loading kernel modules.
pub const SYS_MODULE: Capability = Capability(16, "CAP_SYS_MODULE");
/// Mounting, and much else.
pub const SYS_ADMIN: Capability = Capability(21, "CAP_SYS_ADMIN");
/// Exceeding resource limits.
pub const SYS_RESOURCE: Capability = Capability(24, "CAP_SYS_RESOURCE");
/// Creating device files.
pub const MKNOD: Capability = Capability(27, "CAP_MKNOD");

impl Fix {
    pub fn privilege(&self) -> Privilege {
        match self {
            Fix::Device { .. } => Privilege::InitialNamespace(MKNOD),
            Fix::Bind { .. } | Fix::Writable(_) | Fix::Shared(_) => Privilege::OwnNamespace(SYS_ADMIN),
            Fix::Sysctl { key, .. } if key.starts_with("net.") => Privilege::OwnNamespace(NET_ADMIN),
            Fix::Sysctl { .. } => Privilege::Root,
            Fix::Module(_) => Privilege::InitialNamespace(SYS_MODULE),
            Fix::OpenFiles(_) => Privilege::InitialNamespace(SYS_RESOURCE),
            Fix::File { .. } | Fix::Link { .. } | Fix::NodePassword(_) | Fix::Argument { .. } => {
                Privilege::Unprivileged
            }
        }
    }
}

/// Writes a verb phrase, which follows "unable to" or "to do:".
impl Display for Fix {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Fix::Device { path, major, minor } => write!(f, "make the device {path} ({major}:{minor})"),
            Fix::File { path, .. } => write!(f, "write {path}"),
            Fix::Link { path, target } => write!(f, "link {path} to {target}"),
            Fix::Bind { from, over } => write!(f, "bind {from} over {over}"),
            Fix::Writable(mount) => write!(f, "remount {mount} for writing"),
            Fix::Shared(mount) => write!(f, "make {mount} shared"),
            Fix::Sysctl { key, value } => write!(f, "set {key} to {value}"),
            Fix::Module(name) => write!(f, "load the module {name}"),
            Fix::OpenFiles(number) => write!(f, "raise the limit of open files to {number}"),
            Fix::NodePassword(_) => f.write_str("write a new node password"),
            Fix::Argument { key, value } => write!(f, "start k3s with {key}: {value}"),
        }
    }
}

/// Writes the fixes to JSON as their texts.
fn as_sentences<S: serde::Serializer>(fixes: &[Fix], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(fixes.iter().map(ToString::to_string))
}
