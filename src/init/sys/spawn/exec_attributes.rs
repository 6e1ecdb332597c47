//! Sets the attributes of a new process between its clone and its exec: its user, limits, capabilities and environment.
//!
//! All of this runs in the new process. It reads files there, because a disk may hang, and PID 1 must not wait for one.
//! Nothing allocates and nothing panics: memory is prepared before the process is created, or is mapped from the
//! kernel. The first failure makes the process exit, so that a program never runs with less than was requested.

use std::ffi::{CStr, CString, c_char};

use super::capability::{prctl, restrict_bounding_set, set_capabilities};
use super::cgroup::Membership;
use super::child_io::{map_zeroed, read};
use super::environment::Environment;
use super::failure::Failure;
use super::pid_file::Daemon;
use super::unit_directory::{self, MAX_GROUPS};
use super::{log_pipe, rlimits};
use crate::Errno;
use crate::errno::check;
use base::text;
use units::unit::account;
use units::unit::env_file::{Assignments, MAX_FILE_BYTES};
use units::unit::table::attributes::{self, DeniedAttribute, Directory, Stage};

/// A user or group, as in the unit table, with a C string for its name.
pub type UserOrGroup = attributes::UserOrGroup<CString>;

/// The supplementary groups of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Groups {
    /// Those of PID 1.
    #[default]
    Ours,
    /// Only these.
    Listed(Vec<UserOrGroup>),
    /// The process's own group, and those to which `/etc/group` adds its user. None if the user has no name.
    OfUser,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnvironmentFile {
    pub path: CString,
    /// Whether a missing file is ignored.
    pub optional: bool,
}

/// The attributes that a new process sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExecAttributes {
    /// The user; `None` for that of PID 1.
    pub user: Option<UserOrGroup>,
    /// The group. `None` for the primary group of a user given by name, otherwise for that of PID 1.
    pub group: Option<UserOrGroup>,
    pub groups: Groups,
    pub umask: Option<u32>,
    /// Its working directory.
    pub cwd: Option<CString>,
    pub nice: Option<i32>,
    pub oom_score_adj: Option<i32>,
    /// The resource limits: resource, soft limit, hard limit.
    pub limits: Vec<(u32, u64, u64)>,
    /// The capabilities that it keeps: bit N is capability N.
    pub capabilities: Option<u64>,
    /// Sets `no_new_privs`: an exec of a set-user-ID program then grants no privileges.
    pub no_new_privileges: bool,
    pub environment_file: Option<EnvironmentFile>,
    /// Variables whose values are in files: `NAME=` and the path of each.
    pub secrets: Vec<(CString, CString)>,
    /// The directories that it creates.
    pub folders: Vec<Directory<CString>>,
    /// Whether its standard output is the log pipe of its unit.
    pub has_log_pipe: bool,
    /// Set if the program writes a pid file.
    pub daemon: Option<Daemon>,
    /// Names of variables that are not overridden, neither by `environment_file` nor by the user's `HOME`, `USER` and
    /// `LOGNAME`.
    pub fixed_variables: Vec<CString>,
    /// The cgroup; `None` for that of PID 1.
    pub cgroup: Option<Membership>,
}

impl ExecAttributes {
    pub fn has_cgroup(&self) -> bool {
        self.cgroup.is_some()
    }

    /// Whether there are no attributes to set, not even limits of its cgroup. Such a process can share PID 1's memory
    /// until its exec.
    pub fn is_empty(&self) -> bool {
        let ExecAttributes { user, group, groups, umask, cwd, nice, oom_score_adj, limits, capabilities, .. } = self;
        let ExecAttributes {
            no_new_privileges,
            environment_file,
            secrets,
            folders,
            daemon,
            fixed_variables: _,
            cgroup,
            ..
        } = self;
        let same_identity = user.is_none() && group.is_none() && *groups == Groups::Ours && capabilities.is_none();
        let same_settings = umask.is_none() && cwd.is_none() && nice.is_none() && oom_score_adj.is_none();
        let no_limits = limits.is_empty() && cgroup.as_ref().is_none_or(|cgroup| cgroup.settings.is_empty());
        let without_files = environment_file.is_none() && secrets.is_empty() && folders.is_empty();
        same_identity && same_settings && no_limits && !no_new_privileges && without_files && daemon.is_none()
    }
}

/// The memory for `/etc/passwd` or `/etc/group`: enough for some ten thousand accounts; if that is too little, a
/// hundred times as much. The smaller one is tried first, because a kernel that does not overcommit counts all of it.
const ACCOUNT_FILE_BYTES: [usize; 2] = [1 << 20, 100 << 20];
/// The maximum number of the process's present groups that are compared with those of its user.
const MAX_COMPARED_GROUPS: usize = 256;
/// The maximum length of a variable with its name and its zero byte in the kernel (`MAX_ARG_STRLEN`).
const MAX_VARIABLE_BYTES: usize = 128 << 10;
/// The maximum length of `HOME=...`, which is a path.
const MAX_HOME_BYTES: usize = 4096;

/// Memory for the new process. Small parts are prepared before it is created. It maps large parts itself, so that PID 1
/// stays small.
#[derive(Debug)]
pub struct Scratch {
    /// The text `HOME=...`.
    home: &'static mut [u8],
    /// The texts `USER=...` and `LOGNAME=...`.
    names: [Option<CString>; 2],
    environment: Environment,
}

impl Scratch {
    /// Prepares the memory for `attributes`. `environment` contains the variables from PID 1.
    ///
    /// # Errors
    /// `EINVAL` for a name that contains a zero byte.
    pub fn new(attributes: &ExecAttributes, environment: &[impl AsRef<CStr>]) -> Result<Scratch, Errno> {
        let with_user_name = |prefix: &[u8]| match &attributes.user {
            Some(UserOrGroup::Name(user)) => {
                CString::new([prefix, user.as_bytes()].concat()).map(Some).map_err(|_| Errno::EINVAL)
            }
            _ => Ok(None),
        };
        Ok(Scratch {
            home: &mut [],
            names: [with_user_name(b"USER=")?, with_user_name(b"LOGNAME=")?],
            // A user given by name adds three variables: HOME, USER and LOGNAME.
            environment: Environment::new(environment, 3 + attributes.secrets.len()),
        })
    }

    /// The environment for exec. The pointer changes when [`apply`] reads a file with variables.
    pub(crate) fn environment(&self) -> *const *const c_char {
        self.environment.pointers()
    }
}

/// The numeric ids of the user and the groups of a process.
#[derive(Default)]
struct Ids {
    user: Option<u32>,
    group: Option<u32>,
    /// The supplementary groups in the kernel's format, 4 bytes each; `None` keeps the present ones.
    groups: Option<&'static [u8]>,
}

/// Sets `attributes` in the new process, with all signals blocked. Calls `report` for each limit or group that was not
/// granted and without which the program can run.
///
/// # Errors
/// The first failure. The process must not exec its program then.
pub(crate) fn apply(
    attributes: &ExecAttributes,
    scratch: &mut Scratch,
    report: impl Fn(DeniedAttribute),
) -> Result<(), Failure> {
    if let Some(cgroup) = &attributes.cgroup {
        cgroup.write_settings()?;
    }

    let ids = look_up(attributes, scratch)?;
    if let Some(file) = &attributes.environment_file {
        read_environment(file, &attributes.fixed_variables, &mut scratch.environment)?;
    }
    for (detail, (name, path)) in (0..).zip(&attributes.secrets) {
        read_secret(name.to_bytes(), path, &mut scratch.environment).map_err(|errno| Failure {
            stage: Stage::Secret,
            errno,
            detail,
        })?;
    }

    // These steps run as PID 1's user, because they may need its privileges.
    // SAFETY: both always succeed.
    let (user, group) = unsafe { (libc::geteuid(), libc::getegid()) };
    let user = ids.user.unwrap_or(user);
    let group = ids.group.unwrap_or(group);
    if attributes.has_log_pipe && ids.user.is_some() {
        log_pipe::allow_reopening(user);
    }

    // For each folder, the error if it has kept another owner or mode. A report has one byte for the index.
    let mut unchanged = [0_u8; 256];
    for (detail, directory) in (0..).zip(&attributes.folders) {
        let failure = |errno| Failure { detail, ..Failure::at(Stage::Folder)(errno) };
        if let Some(errno) = unit_directory::create(directory, user, group, ids.groups).map_err(failure)? {
            *unchanged.get_mut(detail as usize).ok_or(failure(errno))? = errno as u8;
        }
    }

    let limits = (0..).zip(&attributes.limits).map(|(detail, limit)| rlimits::resource(*limit, detail));
    let scores = [attributes.oom_score_adj.map(rlimits::oom_score), attributes.nice.map(rlimits::nice)];
    scores.into_iter().flatten().chain(limits).filter_map(Result::err).for_each(&report);

    if let Some(wanted) = attributes.capabilities {
        restrict_bounding_set(wanted).map_err(Failure::at(Stage::Capabilities))?;
    }
    change_identity(attributes, &ids, &report)?;
    if let Some(wanted) = attributes.capabilities {
        // SAFETY: geteuid always succeeds.
        let root = unsafe { libc::geteuid() } == 0;
        set_capabilities(wanted, root).map_err(Failure::at(Stage::Capabilities))?;
    }

    // These steps run as the new user, and have to succeed with its permissions.
    for ((detail, directory), errno) in (0..=u8::MAX).zip(&attributes.folders).zip(unchanged.map(i32::from)) {
        match errno {
            0 => {}
            _ if unit_directory::is_writable(directory) => {
                report(DeniedAttribute { stage: Stage::Folder, errno, detail, granted: None });
            }
            _ => return Err(Failure { stage: Stage::Folder, errno, detail: detail.into() }),
        }
    }

    if let Some(mask) = attributes.umask {
        // SAFETY: umask always succeeds.
        unsafe { libc::syscall(libc::SYS_umask, mask) };
    }
    if let Some(directory) = &attributes.cwd {
        // SAFETY: the path is a C string.
        let changed = unsafe { libc::syscall(libc::SYS_chdir, directory.as_ptr()) };
        check(changed).map_err(Failure::at(Stage::Cwd))?;
    }
    if attributes.no_new_privileges {
        prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0).map_err(Failure::at(Stage::NoNewPrivileges))?;
    }

    Ok(())
}

/// Reads `/etc/passwd` or `/etc/group`. If `may_be_missing` is set, a missing file counts as empty.
fn read_account_file(path: &CStr, stage: Stage, may_be_missing: bool) -> Result<&'static [u8], Failure> {
    let [usual, max] = ACCOUNT_FILE_BYTES;
    let try_with = |size| {
        let text = map_zeroed(size)?;
        let length = read(path, text)?;
        Ok(text.get(..length).unwrap_or_default())
    };
    match try_with(usual).or_else(|errno| if errno == Errno::EFBIG { try_with(max) } else { Err(errno) }) {
        Err(Errno::ENOENT) if may_be_missing => Ok(&[]),
        text => text.map_err(Failure::at(stage)),
    }
}

/// Looks up the ids of all names. Also sets `HOME`, `USER` and `LOGNAME` for a user given by name.
fn look_up(attributes: &ExecAttributes, scratch: &mut Scratch) -> Result<Ids, Failure> {
    let mut ids = Ids::default();
    let mut name = None;
    match &attributes.user {
        None => {}
        Some(UserOrGroup::Number(number)) => {
            ids.user = Some(*number);
            if attributes.groups == Groups::OfUser {
                name = account::name(read_account_file(c"/etc/passwd", Stage::Passwd, true)?, *number);
            }
        }
        Some(UserOrGroup::Name(known)) => {
            let text = read_account_file(c"/etc/passwd", Stage::Passwd, false)?;
            let found = account::user(text, known.as_bytes()).ok_or(Failure::absent(Stage::User, 0))?;
            ids.user = Some(found.user);
            ids.group = Some(found.group);
            name = Some(known.as_bytes());
            set_login_variables(found.home, &attributes.fixed_variables, scratch)?;
        }
    }

    let listed = match &attributes.groups {
        Groups::Listed(groups) => groups.as_slice(),
        Groups::Ours | Groups::OfUser => &[],
    };
    let is_name = |id: &UserOrGroup| matches!(id, UserOrGroup::Name(_));
    let member_name = name.filter(|_| attributes.groups == Groups::OfUser);
    let has_group_names = attributes.group.iter().chain(listed).any(is_name);
    let mut text: &[u8] = &[];
    if member_name.is_some() || has_group_names {
        // Without `/etc/group`, a user has only its own group.
        let may_be_missing = !has_group_names;
        text = read_account_file(c"/etc/group", Stage::GroupFile, may_be_missing)?;
    }

    let number = |id: &UserOrGroup| match id {
        UserOrGroup::Number(number) => Some(*number),
        UserOrGroup::Name(name) => account::group(text, name.as_bytes()),
    };
    if let Some(group) = &attributes.group {
        ids.group = Some(number(group).ok_or(Failure::absent(Stage::Group, 0))?);
    }

    if attributes.groups != Groups::Ours {
        let mut groups = GroupList::new(if member_name.is_some() { MAX_GROUPS } else { listed.len() })?;
        for (detail, id) in (0..).zip(listed) {
            groups.push(number(id).ok_or(Failure::absent(Stage::Groups, detail))?)?;
        }
        if let Some(user) = member_name {
            let others = account::groups_of(text, user).filter(|group| ids.group != Some(*group));
            ids.group.into_iter().chain(others).try_for_each(|group| groups.push(group))?;
        }
        ids.groups = Some(groups.into_bytes());
    }

    Ok(ids)
}

/// Sets `HOME`, `USER` and `LOGNAME`, except those in `fixed_variables`.
fn set_login_variables(home: &[u8], fixed_variables: &[CString], scratch: &mut Scratch) -> Result<(), Failure> {
    scratch.home = map_zeroed(MAX_HOME_BYTES).map_err(Failure::at(Stage::Passwd))?;
    // The last byte stays zero. A home directory that is too long for a path is left out.
    let max = scratch.home.len().saturating_sub(1);
    if b"HOME=".len() + home.len() > max {
        return Ok(());
    }
    scratch.home.iter_mut().zip(b"HOME=".iter().chain(home)).for_each(|(to, from)| *to = *from);
    let [user, login] = &scratch.names;
    let home = CStr::from_bytes_until_nul(scratch.home).ok();
    for (name, text) in [(&b"HOME"[..], home), (b"USER", user.as_deref()), (b"LOGNAME", login.as_deref())] {
        if let Some(text) = text
            && !fixed_variables.iter().any(|known| known.as_bytes() == name)
        {
            scratch.environment.set(text).map_err(Failure::at(Stage::User))?;
        }
    }
    Ok(())
}

/// A list of group ids in the kernel's format.
struct GroupList {
    bytes: &'static mut [u8],
    length: usize,
}

impl GroupList {
    /// Creates a list with space for `max` groups.
    fn new(max: usize) -> Result<GroupList, Failure> {
        let bytes =
            if max == 0 { Default::default() } else { map_zeroed(max * 4).map_err(Failure::at(Stage::Groups))? };
        Ok(GroupList { bytes, length: 0 })
    }

    fn push(&mut self, group: u32) -> Result<(), Failure> {
        let end = self.length + 4;
        let Some(slot) = self.bytes.get_mut(self.length..end) else {
            return Err(Failure::at(Stage::Groups)(Errno::E2BIG));
        };
        slot.copy_from_slice(&group.to_ne_bytes());
        self.length = end;
        Ok(())
    }

    fn into_bytes(self) -> &'static [u8] {
        self.bytes.get(..self.length).unwrap_or_default()
    }
}

/// Adds the variables in `file` to the environment, except those in `fixed_variables`.
fn read_environment(
    file: &EnvironmentFile,
    fixed_variables: &[CString],
    environment: &mut Environment,
) -> Result<(), Failure> {
    let failed = Failure::at(Stage::EnvFile);
    // The text must not move before exec: the environment contains pointers to it.
    let bytes = map_zeroed(MAX_FILE_BYTES + 1).map_err(&failed)?;
    let length = match read(&file.path, bytes) {
        Err(Errno::ENOENT) if file.optional => return Ok(()),
        other => other.map_err(&failed)?,
    };

    let bytes = bytes.get_mut(..=length).unwrap_or_default();
    let text = text::in_place(bytes, map_zeroed).map_err(&failed)?;
    let lines = text.iter().filter(|byte| **byte == b'\n').count();
    environment.grow(lines + 1).map_err(&failed)?;

    for found in Assignments::new(text) {
        let found = found.map_err(|mistake| Failure::absent(Stage::EnvFile, mistake.number()))?;
        if !fixed_variables.iter().any(|known| known.as_bytes() == found.name()) {
            let detail = found.line;
            environment.set(found.text).map_err(|errno| Failure {
                stage: Stage::EnvFile,
                errno: errno as i32,
                detail,
            })?;
        }
    }

    Ok(())
}

/// Sets the variable `name`, which ends in `=`, to the content of the file `path`, without the newline at its end. The
/// error is 0 for an empty file.
fn read_secret(name: &[u8], path: &CStr, environment: &mut Environment) -> Result<(), i32> {
    let text = map_zeroed(MAX_VARIABLE_BYTES).map_err(|errno| errno as i32)?;
    text.iter_mut().zip(name).for_each(|(to, from)| *to = *from);
    let value = text.get_mut(name.len()..).unwrap_or_default();
    let length = read(path, value).map_err(|errno| errno as i32)?;
    let value = value.get_mut(..length).unwrap_or_default();
    if value.contains(&0) {
        return Err(libc::EILSEQ);
    }
    let newline_bytes = if value.ends_with(b"\r\n") { 2 } else { value.ends_with(b"\n").into() };
    value.iter_mut().rev().take(newline_bytes).for_each(|byte| *byte = 0);
    if length == newline_bytes {
        return Err(0);
    }
    CStr::from_bytes_until_nul(text).map_or(Ok(()), |text| environment.set(text)).map_err(|errno| errno as i32)
}

/// Whether this process already has that user and group.
fn is_current_identity(ids: &Ids) -> bool {
    // SAFETY: both always succeed.
    let (user, group) = unsafe { (libc::geteuid(), libc::getegid()) };
    ids.user.is_none_or(|wanted| wanted == user) && ids.group.is_none_or(|wanted| wanted == group)
}

/// Changes the groups first and the user last, because changing groups needs `CAP_SETGID`, which is lost when the user
/// changes.
fn change_identity(attributes: &ExecAttributes, ids: &Ids, report: impl Fn(DeniedAttribute)) -> Result<(), Failure> {
    if let Some(groups) = ids.groups {
        // SAFETY: `groups` contains this many ids, and begins at the start of a page.
        let set = check(unsafe { libc::syscall(libc::SYS_setgroups, groups.len() / 4, groups.as_ptr()) });
        let are_listed = matches!(&attributes.groups, Groups::Listed(groups) if !groups.is_empty());
        let mut current = [u32::MAX; MAX_COMPARED_GROUPS];
        // SAFETY: `current` has space for this many.
        let mut read_current_groups =
            || check(unsafe { libc::syscall(libc::SYS_getgroups, MAX_COMPARED_GROUPS, current.as_mut_ptr()) });

        match set {
            // Without `CAP_SETGID`, the process may go on with its present supplementary groups if the unit lists no
            // groups. That is only safe if it has no such groups, or already has the requested user and group.
            Err(errno @ Errno::EPERM)
                if !are_listed && (read_current_groups() == Ok(0) || is_current_identity(ids)) =>
            {
                let has = |group: u32| ids.group == Some(group) || current.contains(&group);
                let (wanted, _) = groups.as_chunks();
                if !wanted.iter().all(|group| has(u32::from_ne_bytes(*group))) {
                    report(DeniedAttribute { stage: Stage::Groups, errno: errno as i32, detail: 0, granted: None });
                }
            }
            set => drop(set.map_err(Failure::at(Stage::Groups))?),
        }
    }

    if let Some(group) = ids.group {
        // SAFETY: touches no memory. This is a raw call: the libc function signals all threads, which do not exist in a
        // copy of this process.
        let set = unsafe { libc::syscall(libc::SYS_setresgid, group, group, group) };
        check(set).map_err(Failure::at(Stage::Group))?;
    }

    if let Some(user) = ids.user {
        if attributes.capabilities.is_some_and(|wanted| wanted != 0) {
            prctl(libc::PR_SET_KEEPCAPS, 1, 0).map_err(Failure::at(Stage::Capabilities))?;
        }
        // SAFETY: as above.
        let set = unsafe { libc::syscall(libc::SYS_setresuid, user, user, user) };
        check(set).map_err(Failure::at(Stage::User))?;
        // SAFETY: geteuid always succeeds.
        if unsafe { libc::geteuid() } != user {
            return Err(Failure::at(Stage::User)(Errno::EPERM));
        }
    }

    Ok(())
}
