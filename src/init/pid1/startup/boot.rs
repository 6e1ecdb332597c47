//! Performs the boot plan. It runs before the loop of PID 1, so it may wait for the disk. A failed step never aborts
//! the boot.

use std::ffi::CString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::Path;
use std::{collections::BTreeSet, env};

use nix::mount::{MsFlags, mount};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use nix::unistd::{AccessFlags, access, sethostname};

use crate::common::mounts::{MOUNTINFO, is_mounted};
use sys::Errno;
use sys::file::kernel_files;
use sys::machine::kernel_module;
use sys::socket::loopback;
use units::boot::facts::{EXISTENCE_CHECKS, MOUNT_CHECKS, WRITABLE_CHECKS, mount_points};
use units::boot::kernel_modules::{Index, ModuleSpec, wanted};
use units::boot::{BootAction, BootStep, Facts, MountFlag, Severity, plan};

/// The list of modules to load, one a line.
const MODULES_FILE: &str = "/etc/cluster-os/modules";

/// Performs the boot plan of a machine (`appliance`) or of a container. Only PID 1 may call this, because the mounts
/// belong to the init. Returns the failures, and the text of [`MOUNTINFO`], if it was read and nothing was mounted
/// since.
pub fn run(appliance: bool) -> (Vec<String>, Option<String>) {
    let (facts, mounts) = facts(appliance);
    let steps = plan(&facts);
    let changes_mounts = steps.iter().any(|step| matches!(step.action, BootAction::Mount { .. }));
    let failures = perform(steps);
    (failures, if changes_mounts { None } else { mounts })
}

/// Collects the facts that the plan depends on. Also returns the text of [`MOUNTINFO`], if it was read.
fn facts(appliance: bool) -> (Facts, Option<String>) {
    let select = |paths: &[&str], predicate: fn(&str) -> bool| {
        paths.iter().filter(|path| predicate(path)).map(|path| (*path).to_owned()).collect::<BTreeSet<_>>()
    };

    let writable = select(WRITABLE_CHECKS, |path| access(path, AccessFlags::W_OK).is_ok());
    let is_usable = |path: &&str| writable.contains(*path) || is_mounted(path);
    let needs_no_mount = !appliance && MOUNT_CHECKS.iter().all(is_usable);
    let mounts = if needs_no_mount { None } else { kernel_files::read_text(MOUNTINFO) };
    let modules = if appliance { fs::read_to_string(MODULES_FILE).unwrap_or_default() } else { String::new() };

    let facts = Facts {
        appliance,
        mounted: match &mounts {
            Some(mounts) => mount_points(mounts),
            None if needs_no_mount => MOUNT_CHECKS.iter().map(|path| (*path).to_owned()).collect(),
            None => BTreeSet::new(),
        },
        writable,
        present: select(EXISTENCE_CHECKS, |path| fs::symlink_metadata(path).is_ok()),
        modules: wanted(&modules),
        node_name: env::var("NODE_NAME").ok().filter(|name| !name.is_empty()),
    };
    (facts, mounts)
}

/// Performs the steps in their order. Logs each failure at the level of its severity, and returns all of them.
fn perform(steps: Vec<BootStep>) -> Vec<String> {
    let mut modules = Modules::default();
    let mut failures = Vec::new();
    for BootStep { severity, action, consequence } in steps {
        let Err(failure) = attempt(&action, &mut modules) else { continue };
        match severity {
            Severity::Must => log::error!("{failure}; {consequence}"),
            Severity::Should => log::warn!("{failure}; {consequence}"),
            Severity::May => log::debug!("{failure}; {consequence}"),
        }
        failures.push(failure);
    }
    failures
}

/// Performs one action. Returns the message if it fails.
fn attempt(action: &BootAction, modules: &mut Modules) -> Result<(), String> {
    match action {
        BootAction::Mount { source, target, fstype, flags, data, newer } => {
            let flags = flags.iter().fold(MsFlags::empty(), |all, flag| all | bit(*flag));
            match mount_with_known_options(source, target, fstype, flags, data, newer) {
                // The same file system is already mounted there.
                Ok(()) | Err(Errno::EBUSY) => Ok(()),
                Err(errno) => Err(format!("unable to mount {fstype} on {target}: {}", errno.desc())),
            }
        }
        BootAction::Dir { path, mode } => ignore_existing(DirBuilder::new().mode(*mode).create(path))
            .map_err(|error| format!("unable to make {path}: {error}")),
        BootAction::Device { path, major, minor, mode } => {
            let device = makedev((*major).into(), (*minor).into());
            match mknod(*path, SFlag::S_IFCHR, Mode::from_bits_truncate(*mode), device) {
                Ok(()) => fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(*mode)),
                Err(errno) => ignore_existing(Err(errno.into())),
            }
            .map_err(|error| format!("unable to make the device {path}: {error}"))
        }
        BootAction::Symlink { path, target } => ignore_existing(symlink(target, path))
            .map_err(|error| format!("unable to link {path} to {target}: {error}")),
        BootAction::Module(wanted) => modules.load(wanted),
        BootAction::Hostname(name) => {
            sethostname(name).map_err(|errno| format!("unable to set the host name {name}: {}", errno.desc()))
        }
        BootAction::Loopback => {
            loopback::bring_up().map_err(|errno| format!("unable to bring up the interface lo: {}", errno.desc()))
        }
    }
}

/// Mounts with the options `data` and `newer`. An older kernel refuses an unknown option with EINVAL. The mount is then
/// tried again without the last of `newer`, until none is left.
fn mount_with_known_options(
    source: &str,
    target: &str,
    fstype: &str,
    flags: MsFlags,
    data: &str,
    mut newer: &[&str],
) -> Result<(), Errno> {
    loop {
        let options = std::iter::once(data).chain(newer.iter().copied());
        let options: Vec<&str> = options.filter(|option| !option.is_empty()).collect();
        let result = mount_one(source, target, fstype, flags, &options.join(","));

        match newer {
            [fewer @ .., _] if result == Err(Errno::EINVAL) => newer = fewer,
            _ => return result,
        }
    }
}

/// Mounts a file system, and creates the mount point if it is missing.
fn mount_one(source: &str, target: &str, fstype: &str, flags: MsFlags, data: &str) -> Result<(), Errno> {
    // If this fails, the mount fails, too, and reports the cause.
    drop(DirBuilder::new().mode(0o755).create(target));
    let data = if data.is_empty() { None } else { Some(data) };
    mount(Some(source), target, Some(fstype), flags, data)
}

const fn bit(flag: MountFlag) -> MsFlags {
    match flag {
        MountFlag::NoSuid => MsFlags::MS_NOSUID,
        MountFlag::NoDev => MsFlags::MS_NODEV,
        MountFlag::NoExec => MsFlags::MS_NOEXEC,
    }
}

/// Ignores the error that a file already exists. The file is not changed.
fn ignore_existing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

/// Loads kernel modules. Reads the index of depmod when the first module needs it.
#[derive(Debug, Default)]
struct Modules {
    directory: String,
    index: Option<Result<Index, String>>,
    loaded: BTreeSet<String>,
}

impl Modules {
    /// Loads a module after its dependencies.
    fn load(&mut self, wanted: &ModuleSpec) -> Result<(), String> {
        let name = &wanted.name;
        if name.starts_with('/') {
            return insert(Path::new(name), &wanted.parameters);
        }

        if self.index.is_none() {
            self.read();
        }
        let index = match &self.index {
            Some(Ok(index)) => index,
            Some(Err(why)) => return Err(format!("unable to load the module {name}: {why}")),
            None => return Ok(()),
        };

        let Some(order) = index.order(name) else {
            return Err(format!("unable to load the module {name}: {}/modules.dep does not name it", self.directory));
        };

        for file in order {
            if self.loaded.insert(file.to_owned()) {
                let is_wanted_module = index.order(name).is_some_and(|order| order.last() == Some(&file));
                let parameters = if is_wanted_module { wanted.parameters.as_str() } else { "" };
                insert(&Path::new(&self.directory).join(file), parameters)?;
            }
        }

        Ok(())
    }

    /// Reads the index of the running kernel.
    fn read(&mut self) {
        let release = fs::read_to_string("/proc/sys/kernel/osrelease");
        self.directory = format!("/lib/modules/{}", release.as_deref().unwrap_or("RELEASE").trim());
        let path = format!("{}/modules.dep", self.directory);
        // Some kernels come without a list of built-in modules.
        let builtin = fs::read_to_string(format!("{}/modules.builtin", self.directory)).unwrap_or_default();
        let dependencies = match release {
            Ok(_) => fs::read_to_string(&path).map_err(|error| format!("{path}: {error}")),
            Err(error) => Err(format!("/proc/sys/kernel/osrelease: {error}")),
        };
        self.index = Some(dependencies.map(|text| Index::parse(&text, &builtin)));
    }
}

/// Loads the module in the file `path`, unless it is loaded already.
fn insert(path: &Path, parameters: &str) -> Result<(), String> {
    let unable = |cause: &str| format!("unable to load the module {}: {cause}", path.display());
    let compressed = path.extension().is_some_and(|ending| ending != "ko");
    let file = File::open(path).map_err(|error| unable(&error.to_string()))?;
    let parameters = CString::new(parameters).map_err(|_| unable("its parameters hold a NUL"))?;
    match kernel_module::load(file.as_fd(), &parameters, compressed) {
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(Errno::ENOENT) => Err(unable("it depends on a module that is not loaded")),
        Err(Errno::ENOEXEC) => Err(unable("it was not made for this kernel")),
        Err(Errno::EOPNOTSUPP) if compressed => Err(unable("this kernel cannot decompress modules")),
        Err(errno) => Err(unable(errno.desc())),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use nix::mount::{MsFlags, mount};
    use nix::sched::{CloneFlags, unshare};
    use nix::unistd::{Uid, chdir, chroot, gethostname};

    use super::{MOUNTINFO, Modules, facts, perform, run};
    use units::boot::facts::mount_points;
    use units::boot::kernel_modules::ModuleSpec;
    use units::boot::{BootAction, BootStep, Severity};

    /// Runs `test` in an empty root directory, with its own mount, host name and network namespaces. They belong to a
    /// thread, and end with it. Returns `None` without root.
    fn in_an_empty_root<T: Send + 'static>(name: &'static str, test: fn() -> T) -> Option<T> {
        if !Uid::effective().is_root() {
            kit::skip::skip(name, "namespaces and mounts need root");
            return None;
        }

        let root = tempfile::tempdir().expect("a root");
        let inside = root.path().to_owned();
        let entered = std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWNET).expect("namespaces");
            let none: Option<&str> = None;
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("private");
            mount(Some("tmpfs"), &inside, Some("tmpfs"), MsFlags::empty(), none).expect("a root");
            chroot(&inside).expect("inside");
            chdir("/").expect("inside");
            test()
        });

        let answer = entered.join().expect("the test inside");
        fs::remove_dir(root.keep()).expect("nothing is left mounted");
        Some(answer)
    }

    #[test]
    fn a_machine_boots_from_nothing_and_a_second_time_changes_nothing() {
        in_an_empty_root("machine", || {
            fs::create_dir("/var").expect("made");
            let mut steps = units::boot::plan(&facts(true).0);
            let hostname =
                BootStep { severity: Severity::Should, action: BootAction::Hostname("node7".into()), consequence: "" };
            steps.push(hostname);

            let failed = perform(steps);
            let is_not_about_cgroups = |failure: &&String| !failure.starts_with("unable to mount cgroup2");
            assert_eq!(failed.iter().filter(is_not_about_cgroups).count(), 0, "{failed:?}");

            let mounted = mount_points(&fs::read_to_string(MOUNTINFO).expect("mounted"));
            for point in ["/proc", "/sys", "/dev", "/dev/pts", "/dev/shm", "/run", "/tmp"] {
                assert!(mounted.contains(point), "{point} in {mounted:?}");
            }
            assert_eq!(gethostname().expect("known"), "node7");
            let addresses = fs::read_to_string("/proc/thread-self/net/if_inet6").expect("read");
            assert!(addresses.contains(" lo"), "{addresses:?}");
            assert!(Path::new("/dev/net/tun").exists());
            assert!(Path::new("/run/cluster-os").is_dir());
            assert_eq!(fs::read_link("/dev/fd").expect("a link"), Path::new("/proc/self/fd"));

            let before = fs::read_to_string(MOUNTINFO).expect("read");
            let (failed, _) = run(true);
            assert_eq!(failed.iter().filter(is_not_about_cgroups).count(), 0, "{failed:?}");
            let after = fs::read_to_string(MOUNTINFO).expect("read");
            assert_eq!(before, after);
        });
    }

    #[test]
    fn an_empty_container_gets_its_missing_mounts_once() {
        in_an_empty_root("container", || {
            fs::create_dir("/dev").expect("made");
            assert!(units::boot::plan(&facts(false).0).iter().all(|step| step.severity == Severity::May));

            let (_, mounts) = run(false);
            assert_eq!(mounts, None);
            let mounted = mount_points(&fs::read_to_string(MOUNTINFO).expect("mounted"));
            let expected = ["/proc", "/sys", "/dev/pts", "/dev/shm", "/run", "/tmp", "/"];
            assert_eq!(mounted, expected.into_iter().map(str::to_owned).collect::<BTreeSet<_>>());

            // The first run has added everything that was missing, so the second does not read the list.
            assert_eq!(run(false), (Vec::new(), None));
            let after = mount_points(&fs::read_to_string(MOUNTINFO).expect("mounted"));
            assert_eq!(mounted, after);

            nix::mount::umount("/dev/pts").expect("it was mounted");
            assert_eq!(facts(false).1, fs::read_to_string(MOUNTINFO).ok());
        });
    }

    #[test]
    fn an_option_that_this_kernel_does_not_know_is_left_out() {
        in_an_empty_root("options", || {
            let mounted = |target: &'static str, data, newer| {
                let action = BootAction::Mount { source: "tmpfs", target, fstype: "tmpfs", flags: &[], data, newer };
                let failed = perform(vec![BootStep { severity: Severity::Should, action, consequence: "" }]).len();
                (failed, std::os::unix::fs::MetadataExt::mode(&fs::metadata(target).expect("there")) & 0o777)
            };

            assert_eq!(mounted("/a", "mode=0711", &["no_such_option"]), (0, 0o711));
            assert_eq!(mounted("/b", "", &["mode=0700", "no_such_option", "nor_this"]), (0, 0o700));
            assert_eq!(mounted("/c", "no_such_option", &["mode=0700"]), (1, 0o755));

            for point in ["/a", "/b"] {
                nix::mount::umount(point).expect("it was mounted");
            }
        });
    }

    #[test]
    fn a_module_that_cannot_be_loaded_is_reported_with_the_cause() {
        let output = in_an_empty_root("modules", || {
            let wanted = |name: &str| ModuleSpec { name: name.into(), parameters: String::new() };
            let load = |name: &str| Modules::default().load(&wanted(name)).expect_err("there is none");
            let no_proc = load("wireguard");

            fs::create_dir_all("/proc/sys/kernel").expect("made");
            fs::write("/proc/sys/kernel/osrelease", "6.1.0\n").expect("written");
            let no_index = load("wireguard");

            fs::create_dir_all("/lib/modules/6.1.0").expect("made");
            fs::write("/lib/modules/6.1.0/modules.dep", "a.ko:\n").expect("written");
            fs::write("/lib/modules/6.1.0/modules.builtin", "kernel/fs/ext4.ko\n").expect("written");
            assert_eq!(Modules::default().load(&wanted("ext4")), Ok(()));
            [no_proc, no_index, load("wireguard"), load("a"), load("/lib/x.ko")]
        });

        let Some(output) = output else { return };
        assert_eq!(
            output,
            [
                "unable to load the module wireguard: /proc/sys/kernel/osrelease: No such file or directory (os error 2)",
                "unable to load the module wireguard: /lib/modules/6.1.0/modules.dep: No such file or directory (os error 2)",
                "unable to load the module wireguard: /lib/modules/6.1.0/modules.dep does not name it",
                "unable to load the module /lib/modules/6.1.0/a.ko: No such file or directory (os error 2)",
                "unable to load the module /lib/x.ko: No such file or directory (os error 2)",
            ]
        );
    }
}
