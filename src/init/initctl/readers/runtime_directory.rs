//! Finds the runtime directory, under `/run`, of the PID 1 that a command addresses. Several PID 1s may share `/run`,
//! and a document only has the pid of its writer, which is 1 in each container. So the lock decides: the PID 1 of a
//! directory holds the directory's lock. The PID 1s of each user have a directory of their own
//! (`pid1/control/runtime_directory.rs`).

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::proc_status::read_proc;
use crate::target::Target;
use sys::file::lock::{Holder, holder};
use sys::file::own_directory::first_usable;
use sys::process;
use units::control::status::{
    FALLBACK_RUNTIME_DIR_PREFIXES, LOCK_FILE, RUNTIME_DIR, USER_RUNTIME_DIR_PREFIX, number_of,
};

/// The PID 1 that owns a runtime directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The process with this pid holds the lock.
    Process(i32),
    /// The process with this pid holds the lock, and is the PID 1 of a pid namespace below ours: a container, seen from
    /// its host.
    Container(i32),
    /// A process of another pid namespace holds the lock.
    OtherNamespace,
    /// The owner has exited: no process holds the lock.
    Exited,
    /// Unknown: there is no lock file, as in earlier versions, or the file system has no locks.
    Unknown,
}

/// Finds the directory of the node `target`, and its owner.
pub(crate) fn find(target: &Target) -> (PathBuf, Owner) {
    let within = |path: &str| target.root().join(path.trim_start_matches('/'));
    let mut all = directories(within(RUNTIME_DIR));
    let mut user_directories = list_user_directories(&within(USER_RUNTIME_DIR_PREFIX));

    let is_run_in_use = all.iter().any(|(_, owner)| match *owner {
        Owner::Process(pid) => target.pid.is_none_or(|wanted| wanted == pid),
        Owner::Container(pid) => target.pid == Some(pid),
        _ => false,
    });

    for prefix in FALLBACK_RUNTIME_DIR_PREFIXES {
        // `/tmp` may be large, so it is listed only if no PID 1 uses `/run`. Otherwise only this user's directory is
        // tried there: a user's own PID 1 may run below the one that uses `/run`.
        if !is_run_in_use {
            user_directories.extend(list_user_directories(&within(prefix)));
        } else if let user @ 1.. = process::own_user() {
            let own_directory = first_usable(&within(&format!("{prefix}{user}")));
            if own_directory.is_dir() {
                user_directories.push(own_directory);
            }
        }
    }

    let ancestors = if all.len() > 1 || !user_directories.is_empty() { process::ancestors() } else { Vec::new() };
    // Any user can create such a directory and lock it. So only those of PID 1, of our ancestors, of this container's
    // user and of `--pid` count.
    let is_trusted = |directory: &Path, owner: &Owner| match (*owner, target.pid) {
        (Owner::Process(pid) | Owner::Container(pid), Some(wanted)) => pid == wanted,
        (Owner::Process(pid), None) => pid == 1 || ancestors.contains(&pid) || is_of_this_container(directory, pid),
        _ => false,
    };

    for first in user_directories {
        let is_genuine = |directory: &Path| belongs_to_lock_owner(&first, directory);
        all.extend(
            directories(first.clone()).into_iter().filter(|(at, owner)| is_trusted(at, owner) && is_genuine(at)),
        );
    }

    choose(all, target.pid, &ancestors)
}

/// Whether `pid`, the owner of `directory`, is an init that runs below another one in this container. It must run as
/// our user or as the user of PID 1, and must not be in another mount namespace. The latter is checked because the
/// containers of a pod may share their pids and `/dev/shm`.
fn is_of_this_container(directory: &Path, pid: i32) -> bool {
    let user = |path: &Path| path.symlink_metadata().ok().map(|file| file.uid());
    let is_known = |uid| uid == process::own_user() || user(Path::new("/proc/1")) == Some(uid);
    let mounts = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    user(directory).is_some_and(is_known)
        && mounts(&pid.to_string()).is_none_or(|theirs| mounts("self") == Some(theirs))
}

/// Whether `directory` and `first`, which is the same directory or its parent, belong to the user who owns the lock
/// file. Otherwise another user could have put a link to the lock of PID 1 there.
fn belongs_to_lock_owner(first: &Path, directory: &Path) -> bool {
    let user = |path: &Path| path.symlink_metadata().ok().filter(|file| !file.is_symlink()).map(|file| file.uid());
    user(&directory.join(LOCK_FILE))
        .is_some_and(|owner| [first, directory].iter().all(|path| user(path) == Some(owner)))
}

/// Lists `first` and its numbered subdirectories, which belong to further PID 1s, each with its owner.
fn directories(first: PathBuf) -> Vec<(PathBuf, Owner)> {
    let mut numbers: Vec<u32> = names(&first).iter().filter_map(|name| number_of(name)).collect();
    numbers.sort_unstable();
    let further: Vec<PathBuf> = numbers.into_iter().map(|number| first.join(number.to_string())).collect();
    let with_owner = |directory: PathBuf| {
        let owner = owner(&directory);
        (directory, owner)
    };
    [first].into_iter().chain(further).map(with_owner).collect()
}

/// Lists the directories of other users. Their names are the file name of `start`, followed by a uid, and perhaps
/// by a dot and a number.
fn list_user_directories(start: &Path) -> Vec<PathBuf> {
    let (Some(run), Some(start)) = (start.parent(), start.file_name().and_then(OsStr::to_str)) else {
        return Vec::new();
    };
    let is_user = |name: &String| {
        name.strip_prefix(start).is_some_and(|rest| rest.split('.').all(|part| part.parse::<u32>().is_ok()))
    };
    let mut names: Vec<String> = names(run).into_iter().filter(is_user).collect();
    names.sort_unstable();
    names.into_iter().map(|name| run.join(name)).collect()
}

/// The names of the entries of `directory`.
fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Chooses the directory that the command addresses. With `wanted` it is the directory of that process. Otherwise it is
/// that of our nearest ancestor, or the first whose owner is in our pid namespace. Without a match it is the first of
/// `all`, which a PID 1 uses if it is alone.
fn choose(all: Vec<(PathBuf, Owner)>, wanted: Option<i32>, ancestors: &[i32]) -> (PathBuf, Owner) {
    let rank = |owner: &Owner| match (*owner, wanted) {
        (Owner::Process(pid) | Owner::Container(pid), Some(wanted)) => (pid == wanted).then_some(0),
        (Owner::Process(pid), None) => {
            Some(ancestors.iter().position(|ancestor| *ancestor == pid).unwrap_or(ancestors.len()))
        }
        _ => None,
    };
    let first = all.first().cloned();
    let best = all.into_iter().filter_map(|found| Some((rank(&found.1)?, found))).min_by_key(|(rank, _)| *rank);
    match (best, first) {
        (Some((_, found)), _) => found,
        // The owner is not the `wanted` process.
        (None, Some((directory, Owner::Process(_) | Owner::Container(_)))) if wanted.is_some() => {
            (directory, Owner::OtherNamespace)
        }
        (None, Some(first)) => first,
        (None, None) => (PathBuf::from(RUNTIME_DIR), Owner::Unknown),
    }
}

/// The directory to which `pid`, the PID 1 of `target`, has moved from `former`; `None` if it has not moved.
pub(crate) fn find_moved(target: &Target, pid: i32, former: &Path) -> Option<PathBuf> {
    let is_held = |directory: &Path| lock_holder(directory) == Some(Holder::Process(pid));
    if is_held(former) {
        return None;
    }
    let (directory, _) = find(target);
    (directory != former && is_held(&directory)).then_some(directory)
}

/// Finds the owner of `directory` by its lock.
fn owner(directory: &Path) -> Owner {
    match lock_holder(directory) {
        Some(Holder::Process(pid)) if is_in_child_namespace(pid) => Owner::Container(pid),
        Some(Holder::Process(pid)) => Owner::Process(pid),
        Some(Holder::Elsewhere) => Owner::OtherNamespace,
        Some(Holder::Free) => Owner::Exited,
        None => Owner::Unknown,
    }
}

fn lock_holder(directory: &Path) -> Option<Holder> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let lock = File::options().read(true).custom_flags(flags).open(directory.join(LOCK_FILE)).ok()?;
    holder(&lock).ok()
}

/// Whether `pid` has a second pid, in a namespace below ours.
fn is_in_child_namespace(pid: i32) -> bool {
    let proc_status = read_proc(pid, "status").unwrap_or_default();
    let pids = proc_status.lines().find_map(|line| line.strip_prefix("NSpid:"));
    pids.is_some_and(|pids| pids.split_ascii_whitespace().count() > 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_to_the_directory_of_pid_1_is_not_that_directory() {
        let scratch = tempfile::tempdir().unwrap();
        let base = scratch.path().to_owned();
        let real = base.join("real");
        let other = base.join("other");
        fs::create_dir_all(real.join("notify")).and_then(|()| fs::create_dir(&other)).unwrap();
        fs::write(real.join(LOCK_FILE), "").unwrap();
        std::os::unix::fs::symlink(&real, other.join("2")).unwrap();
        assert!(belongs_to_lock_owner(&real, &real));
        assert!(!belongs_to_lock_owner(&other, &other.join("2")));
    }

    #[test]
    fn the_directory_of_the_addressed_pid_1_is_chosen() {
        use Owner::{Container, Exited, OtherNamespace, Process, Unknown};
        let chosen = |owners: &[Owner], wanted| {
            let all = owners.iter().enumerate().map(|(at, owner)| (PathBuf::from(at.to_string()), *owner)).collect();
            let (directory, owner) = choose(all, wanted, &[40, 30, 1]);
            (directory.to_str().unwrap().parse::<usize>().unwrap(), owner)
        };

        for (owners, wanted, expected) in [
            (&[Process(1)][..], None, (0, Process(1))),
            (&[OtherNamespace, Process(1)], None, (1, Process(1))),
            (&[Process(1), Process(30)], None, (1, Process(30))),
            (&[Process(7), Process(8)], None, (0, Process(7))),
            (&[Process(7), Process(8)], Some(8), (1, Process(8))),
            (&[Process(7), Container(8)], Some(8), (1, Container(8))),
            (&[Process(7), Container(8)], Some(9), (0, OtherNamespace)),
            (&[Container(7)], None, (0, Container(7))),
            (&[Exited, OtherNamespace], None, (0, Exited)),
            (&[Unknown], Some(5), (0, Unknown)),
            (&[Unknown, Process(1)], None, (1, Process(1))),
        ] {
            assert_eq!(chosen(owners, wanted), expected, "{owners:?} {wanted:?}");
        }
    }
}
