//! Applies one repair to the host. A change outside this process is returned as a log line with the old and the new
//! value.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

use nix::mount::{MsFlags, mount};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};

use base::mounts::{self, covering};
use k3s_policy::environment;
use k3s_policy::finding::Fix;
use node::Paths;

/// Applies the repair. Returns the log line (`None` if nothing outside this process changed), or the cause of the
/// failure.
pub fn perform(paths: &Paths, fix: &Fix) -> base::Result<Option<String>> {
    match fix {
        Fix::Device { path, major, minor } => {
            let mode = Mode::S_IRUSR | Mode::S_IWUSR;
            let device = makedev(u64::from(*major), u64::from(*minor));
            mknod(Path::new(path), SFlag::S_IFCHR, mode, device).map_err(|errno| errno.desc())?;
            Ok(Some(format!("made the device {path} ({major}:{minor})")))
        }
        Fix::File { path, text } => file(&resolve_path(paths, path), text).map_err(describe),
        Fix::Link { path, target } => {
            link(&resolve_path(paths, path), &resolve_path(paths, target), &relative(path, target)).map_err(describe)
        }
        Fix::Bind { from, over } => {
            remount(Some(from), over, MsFlags::MS_BIND)?;
            Ok(Some(format!("bound {from} over {over}")))
        }
        Fix::Writable(path) => writable(path),
        Fix::Shared(path) => {
            remount(None, path, MsFlags::MS_REC | MsFlags::MS_SHARED)?;
            Ok(Some(format!("{path} and what is mounted below it: private -> shared")))
        }
        Fix::Sysctl { key, value } => sysctl(key, value).map_err(describe),
        Fix::Module(name) => module(name),
        Fix::OpenFiles(number) => {
            let (_, before) = getrlimit(Resource::RLIMIT_NOFILE).map_err(|errno| errno.desc())?;
            setrlimit(Resource::RLIMIT_NOFILE, *number, before.max(*number)).map_err(|errno| errno.desc())?;
            Ok(None)
        }
        Fix::NodePassword(name) => {
            crate::registration::write_password(paths).map_err(describe)?;
            Ok(Some(format!(
                "replaced the empty node password; if k3s logs 'Node password rejected', run this on a server: k3s \
                 kubectl -n kube-system delete secret {name}.node-password.k3s"
            )))
        }
        Fix::Argument { .. } => Ok(None),
    }
}

/// The text of the errno, without its number.
fn describe(error: io::Error) -> base::Error {
    match error.raw_os_error() {
        Some(number) => base::Error::from(nix::errno::Errno::from_raw(number).desc()),
        None => error.into(),
    }
}

/// Resolves `path`. Paths in /dev, /proc and /sys stay absolute; all others are below the agent's root.
pub fn resolve_path(paths: &Paths, path: &str) -> PathBuf {
    let is_kernel_path = ["/dev/", "/proc/", "/sys/"].iter().any(|directory| path.starts_with(directory));
    if is_kernel_path { PathBuf::from(path) } else { paths.resolve(Path::new(path)) }
}

/// The file in /proc/sys for a sysctl key.
pub fn sysctl_file(key: &str) -> PathBuf {
    PathBuf::from(format!("/proc/sys/{}", key.replace('.', "/")))
}

/// Sets a sysctl, unless it already has this value.
fn sysctl(key: &str, value: &str) -> io::Result<Option<String>> {
    let file = sysctl_file(key);
    let before = fs::read_to_string(&file)?;
    // Setting another sysctl may have changed this one.
    if before.trim() == value {
        return Ok(None);
    }
    fs::write(&file, value)?;
    Ok(Some(format!("{key}: {} -> {value}", before.trim())))
}

/// Writes the text in place: the file may be a mount point, as /etc/hosts is in a container.
fn file(path: &Path, text: &str) -> io::Result<Option<String>> {
    if fs::read_to_string(path).is_ok_and(|now| now == text) {
        return Ok(None);
    }
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    fs::write(path, text)?;
    Ok(Some(format!("wrote {}", path.display())))
}

/// Creates the directory `target`, and at `path` a symbolic link that contains `text`.
fn link(path: &Path, target: &Path, text: &str) -> io::Result<Option<String>> {
    fs::create_dir_all(target)?;
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    symlink(text, path)?;
    Ok(Some(format!("made {} a link to {text}", path.display())))
}

/// `target` relative to the directory of `path`, so that the link is right under every root.
fn relative(path: &str, target: &str) -> String {
    let depth = path.matches('/').count().saturating_sub(1);
    "../".repeat(depth) + target.trim_start_matches('/')
}

/// Changes the flags of the mount at `path`, or binds `from` over it.
fn remount(from: Option<&str>, path: &str, flags: MsFlags) -> base::Result<()> {
    mount(from, path, None::<&str>, flags, None::<&str>).map_err(|errno| errno.desc().into())
}

/// Remounts the mount that `path` is on as writable, and keeps its nosuid, nodev and noexec.
fn writable(path: &str) -> base::Result<Option<String>> {
    let text = fs::read_to_string("/proc/self/mountinfo")?;
    let mounts = mounts::read(&text);
    let found = covering(&mounts, path).ok_or("it is not mounted")?;

    let mut flags = MsFlags::MS_REMOUNT;
    // A bind remount cannot make a read-only superblock writable. So a read-only sysfs gets a full remount, which is
    // safe because its superblock belongs to this network namespace.
    let is_read_only_sysfs = found.fstype == "sysfs" && found.super_options.iter().any(|option| option == "ro");
    flags.set(MsFlags::MS_BIND, !is_read_only_sysfs);
    for (option, flag) in [("nosuid", MsFlags::MS_NOSUID), ("nodev", MsFlags::MS_NODEV), ("noexec", MsFlags::MS_NOEXEC)]
    {
        flags.set(flag, found.has(option));
    }

    remount(None, &found.point, flags)?;
    Ok(Some(format!("{}: read-only -> writable", found.point)))
}

/// Loads a kernel module.
fn module(name: &str) -> base::Result<Option<String>> {
    let path = environment::path(&std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new("modprobe");
    // busybox has no long options.
    command.arg("-q").arg(name).env("PATH", path).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    match command.status() {
        Ok(status) if status.success() => Ok(Some(format!("loaded the module {name}"))),
        Ok(_) => Err("modprobe refused it".into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err("there is no modprobe".into()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_sysctl_that_has_its_value_is_not_written() {
        // The kernel refuses every write to this setting.
        assert_eq!(super::sysctl("kernel.ostype", "Linux").ok(), Some(None));
        assert!(super::sysctl("kernel.ostype", "another").is_err());
    }
}
