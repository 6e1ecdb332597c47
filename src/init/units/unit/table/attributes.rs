//! The attributes of a unit's process beside its command: user, limits, privileges, environment.

use std::collections::BTreeMap;

use super::cgroup::Setting;

/// The keys of the table that set attributes of a process, each with its default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// `user`; `None`: that of PID 1.
    pub user: Option<UserOrGroup>,
    /// `group`; `None`: the primary group of `user`, or without `user` that of PID 1.
    pub group: Option<UserOrGroup>,
    /// `groups`: the complete list of supplementary groups. `None`: the groups of `user` in `/etc/group`, or those of
    /// PID 1 without `user` and `group`.
    pub groups: Option<Vec<UserOrGroup>>,
    /// `umask`; `None`: that of PID 1.
    pub umask: Option<u32>,
    /// `cwd`; `None`: that of PID 1.
    pub cwd: Option<String>,
    /// `nice`, from -20 to 19; `None`: that of PID 1.
    pub nice: Option<i32>,
    /// `oom-score-adj`, from -1000 to 1000; `None`: that of PID 1.
    pub oom_score_adj: Option<i32>,
    /// `rlimits`, each resource at most once.
    pub rlimits: Vec<Limit>,
    /// `capabilities`: bit N is capability N. `None`: those of PID 1, without the ones that a change of `user` drops.
    pub capabilities: Option<u64>,
    pub no_new_privileges: bool,
    pub env_file: Option<EnvFile>,
    /// `secrets`: the path of the file with the value of each variable.
    pub secrets: BTreeMap<String, String>,
    pub folders: Vec<Directory>,
    pub pid_file: Option<String>,
    /// `clear-env`: the process gets only the variables of `pass-env` from PID 1's environment.
    pub clear_env: bool,
    pub pass_env: Vec<String>,
    /// The settings of its cgroup, each knob at most once.
    pub cgroup: Vec<Setting>,
}

/// The search path if there is no `PATH`: a kernel starts PID 1 without one.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

impl Attributes {
    /// Whether the process changes its user or its groups.
    pub fn changes_identity(&self) -> bool {
        self.user.is_some() || self.group.is_some() || self.groups.is_some()
    }

    /// Whether the table sets no user, or sets root. Another name for uid 0 is not recognised.
    pub fn is_root(&self) -> bool {
        match &self.user {
            None | Some(UserOrGroup::Number(0)) => true,
            Some(UserOrGroup::Number(_)) => false,
            Some(UserOrGroup::Name(name)) => name == "root",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserOrGroup<N = String> {
    /// By uid or gid, without a lookup.
    Number(u32),
    /// By name, looked up in `/etc/passwd` or `/etc/group` at each start.
    Name(N),
}

impl Default for UserOrGroup {
    /// Root.
    fn default() -> UserOrGroup {
        UserOrGroup::Number(0)
    }
}

/// One entry of `rlimits`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limit {
    /// The kernel's number of the resource, an index into [`RESOURCES`].
    pub resource: u8,
    /// The soft limit; [`UNLIMITED`] for none.
    pub soft: u64,
    /// The hard limit; [`UNLIMITED`] for none.
    pub hard: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnvFile {
    pub path: String,
    /// Written with a trailing `?`: a missing file is not an error.
    pub optional: bool,
}

/// One entry of `folders`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory<P = String> {
    pub path: P,
    /// Its mode; `None`: 0755 for a new directory, and no change of an existing one.
    pub mode: Option<u32>,
}

/// No limit, as the kernel writes it.
pub const UNLIMITED: u64 = u64::MAX;

/// The names of the resources that can be limited. The index is the kernel's number (x86-64, ARM, RISC-V).
pub const RESOURCES: &[&str] = &[
    "cpu",
    "fsize",
    "data",
    "stack",
    "core",
    "rss",
    "nproc",
    "nofile",
    "memlock",
    "as",
    "locks",
    "sigpending",
    "msgqueue",
    "nice",
    "rtprio",
    "rttime",
];

/// The names of the capabilities without `CAP_`. The index is the kernel's number.
pub const CAPABILITIES: &[&str] = &[
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

/// The steps of a new process between fork and exec, in their order. Reported when one fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// Passes the descriptor of `ready = "fd:N"` on.
    ReadyFd,
    /// Creates or enters its cgroup.
    Cgroup,
    /// Writes the settings of its cgroup.
    CgroupSetting,
    /// Reads `/etc/passwd`.
    Passwd,
    /// Reads `/etc/group`.
    GroupFile,
    /// Reads `env-file`.
    EnvFile,
    /// Reads the file of one of the `secrets`.
    Secret = 18,
    /// Creates one of the `folders`.
    Folder = 17,
    /// `oom-score-adj`. Snapshots store the discriminants, and 6 belonged to a removed stage.
    OomScoreAdj = 7,
    /// `nice`.
    Nice,
    /// `rlimits`.
    Rlimits,
    /// `groups`.
    Groups,
    /// `group`.
    Group,
    /// `user`.
    User,
    /// `capabilities`.
    Capabilities,
    /// `cwd`.
    Cwd,
    /// `no-new-privileges`.
    NoNewPrivileges,
    /// Executes the program.
    #[default]
    Exec,
}

impl Stage {
    const ALL: [Stage; 18] = [
        Stage::ReadyFd,
        Stage::Cgroup,
        Stage::CgroupSetting,
        Stage::Passwd,
        Stage::GroupFile,
        Stage::EnvFile,
        Stage::Secret,
        Stage::Folder,
        Stage::OomScoreAdj,
        Stage::Nice,
        Stage::Rlimits,
        Stage::Groups,
        Stage::Group,
        Stage::User,
        Stage::Capabilities,
        Stage::Cwd,
        Stage::NoNewPrivileges,
        Stage::Exec,
    ];

    /// The stage with this number (`stage as i32`); `Exec` for an unknown number.
    pub fn from_number(number: i32) -> Stage {
        Stage::ALL.into_iter().find(|stage| *stage as i32 == number).unwrap_or(Stage::Exec)
    }
}

/// An attribute that the kernel denied to a new process, which then executed its program without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeniedAttribute {
    /// [`Stage::OomScoreAdj`], [`Stage::Nice`], [`Stage::Rlimits`], [`Stage::Groups`] or [`Stage::Folder`].
    pub stage: Stage,
    /// The error of the kernel.
    pub errno: i32,
    /// The index in `rlimits` or `folders`.
    pub detail: u8,
    /// The value that the process got instead (for an rlimit: the hard limit, cast to `i64`); `None`: it is unchanged.
    pub granted: Option<i64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_and_capabilities_have_the_kernels_numbers() {
        let resource = |name| RESOURCES.iter().position(|known| *known == name).unwrap() as u32;
        assert_eq!(resource("nofile"), libc::RLIMIT_NOFILE);
        assert_eq!(resource("as"), libc::RLIMIT_AS);
        assert_eq!(resource("rttime"), libc::RLIMIT_RTTIME);
        let capability = |name| CAPABILITIES.iter().position(|known| *known == name);
        assert_eq!(capability("SYS_ADMIN"), Some(21));
        assert_eq!(capability("CHECKPOINT_RESTORE"), Some(40));
        assert_eq!(CAPABILITIES.len(), 41);
    }

    #[test]
    fn stages_keep_their_numbers() {
        for stage in Stage::ALL {
            assert_eq!(Stage::from_number(stage as i32), stage);
        }
        assert_eq!(Stage::from_number(99), Stage::Exec);
        assert_eq!(Stage::Exec as i32, 16);
    }
}
