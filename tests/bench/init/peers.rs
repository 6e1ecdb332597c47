//! The inits under test, and how each is started with a command or services.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::report::Role;

/// An init under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    Ours,
    /// The same program with `CLUSTEROS_REAP=loop`: PID 1 reaps orphans, as it must before Linux 6.16.
    OursLooping,
    Wrap,
    /// The same program, built for glibc.
    OursGlibc,
    /// An older version.
    Before,
    Floor,
    FloorRust,
    Tini,
    TiniStatic,
    DumbInit,
    Catatonit,
    S6,
    Runit,
    Busybox,
    Horust,
    Supervisor,
}

use Peer::{
    Before, Busybox, Catatonit, DumbInit, Floor, FloorRust, Horust, Ours, OursGlibc, OursLooping, Runit, S6,
    Supervisor, Tini, TiniStatic, Wrap,
};

pub const ALL: [Peer; 16] = [
    Ours,
    OursLooping,
    Wrap,
    OursGlibc,
    Before,
    Floor,
    FloorRust,
    Tini,
    TiniStatic,
    DumbInit,
    Catatonit,
    S6,
    Runit,
    Busybox,
    Horust,
    Supervisor,
];

/// The directories of a run.
#[derive(Clone)]
pub struct Paths {
    /// The directory of the benchmark's own programs: the minimal inits (`floor`), the launcher (`rig`) and the
    /// service.
    pub bin: PathBuf,
    /// Our release programs.
    pub ours: PathBuf,
    /// A directory on tmpfs, which is emptied before each run.
    pub dir: PathBuf,
}

impl Paths {
    /// The file to which all processes write their time stamps.
    pub fn stamp_file(&self) -> PathBuf {
        self.dir.join("stamps")
    }

    /// The `/etc` of the init, in the root directory that the rig gives it.
    fn etc(&self) -> PathBuf {
        self.dir.join("root/etc")
    }

    /// Empties the directory for the next run. The `/etc` of the init gets only those files of the host that programs
    /// need to run.
    pub fn clear(&self) {
        drop(fs::remove_dir_all(&self.dir));
        fs::create_dir_all(self.etc()).expect("a directory");
        for name in ["group", "ld.so.cache", "nsswitch.conf", "passwd"] {
            // A file that the host lacks is not needed to run programs, so errors are ignored.
            let _ = fs::copy(Path::new("/etc").join(name), self.etc().join(name));
        }
    }

    /// Creates `/etc/cluster-os` with a `node.yaml` and an empty `units.d`, but without a unit table.
    pub fn add_config_without_table(&self) {
        let directory = self.etc().join("cluster-os");
        fs::create_dir_all(directory.join("units.d")).expect("an empty directory");
        fs::write(directory.join("node.yaml"), "name: node\n").expect("a file");
    }

    /// The command line of the measured service. `svc.c` lists the tasks.
    fn service(&self, task: &str) -> Vec<String> {
        let arguments = [self.bin.join("svc").display().to_string(), self.stamp_file().display().to_string()];
        arguments.into_iter().chain(task.split_whitespace().map(str::to_owned)).collect()
    }
}

impl Peer {
    pub fn name(self) -> &'static str {
        match self {
            Ours => "clusteros-init",
            OursLooping => "clusteros-init-loop",
            Wrap => "clusteros-wrap",
            OursGlibc => "clusteros-init-glibc",
            Before => "clusteros-init-before",
            Floor => "floor-c",
            FloorRust => "floor-rust",
            Tini => "tini",
            TiniStatic => "tini-static",
            DumbInit => "dumb-init",
            Catatonit => "catatonit",
            S6 => "s6-svscan",
            Runit => "runsvdir",
            Busybox => "busybox",
            Horust => "horust",
            Supervisor => "supervisord",
        }
    }

    pub fn role(self) -> Role {
        match self {
            Ours => Role::Ours,
            OursLooping | Wrap | OursGlibc | Before => Role::Variant,
            Floor | FloorRust => Role::Floor,
            _ => Role::Peer,
        }
    }

    /// The path of the program that becomes PID 1.
    pub fn program(self, paths: &Paths) -> PathBuf {
        match self {
            Ours | OursLooping => paths.ours.join("clusteros-init"),
            Wrap => paths.ours.join("clusteros-wrap"),
            OursGlibc => paths.bin.join("glibc/clusteros-init"),
            Before => paths.bin.join("before/clusteros-init"),
            Floor => paths.bin.join("floor"),
            FloorRust => paths.bin.join("floor-rs"),
            Tini => "/usr/bin/tini".into(),
            TiniStatic => "/usr/bin/tini-static".into(),
            DumbInit => "/usr/bin/dumb-init".into(),
            Catatonit => "/usr/bin/catatonit".into(),
            S6 => "/usr/bin/s6-svscan".into(),
            Runit => "/usr/bin/runsvdir".into(),
            Busybox => ["/usr/bin/busybox", "/bin/busybox"]
                .map(PathBuf::from)
                .into_iter()
                .find(|path| path.exists())
                .unwrap_or_default(),
            Horust => paths.bin.join("bin/horust"),
            Supervisor => "/usr/bin/supervisord".into(),
        }
    }

    /// The programs that keep running while a service runs. The first one is PID 1.
    pub fn programs(self, paths: &Paths) -> Vec<PathBuf> {
        let helper = match self {
            Ours | OursLooping | OursGlibc | Before => Some(self.program(paths).with_file_name("logd")),
            S6 => Some("/usr/bin/s6-supervise".into()),
            Runit => Some("/usr/bin/runsv".into()),
            _ => None,
        };
        std::iter::once(self.program(paths)).chain(helper).collect()
    }

    /// Whether the init is installed on this machine.
    pub fn is_installed(self, paths: &Paths) -> bool {
        self.program(paths).exists()
    }

    /// The command line to run a single service with this task; `None` if the init cannot do that.
    pub fn command_args(self, paths: &Paths, task: &str) -> Option<Vec<String>> {
        let program = self.program(paths).display().to_string();
        let prefix: Vec<String> = match self {
            Ours | Wrap | OursGlibc | Before | Tini | TiniStatic | DumbInit | Catatonit => {
                vec![program, "--".to_owned()]
            }
            OursLooping => vec!["/usr/bin/env".to_owned(), "CLUSTEROS_REAP=loop".to_owned(), program, "--".to_owned()],
            Floor => vec![program, "0".to_owned()],
            // `floor-rust` neither forwards signals nor adopts orphans.
            FloorRust if task == "once" => vec![program, "0".to_owned()],
            Horust => vec![program, "--".to_owned()],
            FloorRust | S6 | Runit | Busybox | Supervisor => return None,
        };
        Some(prefix.into_iter().chain(paths.service(task)).collect())
    }

    /// Like `command_args`, with the option `-g`; `None` if the init lacks that option.
    pub fn group_args(self, paths: &Paths, task: &str) -> Option<Vec<String>> {
        let has_option = matches!(self, Ours | Wrap | OursGlibc | Before | Tini | TiniStatic | Catatonit);
        if !has_option {
            return None;
        }

        let mut args = self.command_args(paths, task)?;
        args.insert(1, "-g".to_owned());
        Some(args)
    }

    /// The command line to start `count` services and only wait for them; `None` for any init but `floor-rust`.
    pub fn waiting_args(self, paths: &Paths, count: usize) -> Option<Vec<String>> {
        if self != FloorRust {
            return None;
        }

        let program = self.program(paths).display().to_string();
        Some([vec![program, count.to_string()], paths.service("")].concat())
    }

    /// The command line to run `count` services and restart them. The last one has the task `last`. `None` if
    /// the init cannot do that.
    pub fn supervisor_args(self, paths: &Paths, count: usize, last: &str) -> Option<Vec<String>> {
        let program = self.program(paths).display().to_string();
        let services = paths.dir.join("services");
        let task = |at: usize| if at + 1 == count { last } else { "" };
        match self {
            Ours | OursLooping | OursGlibc | Before => {
                let mut table = String::new();
                for at in 0..count {
                    let exec = paths.service(task(at));
                    let _ = write!(table, "[unit.s{at}]\nexec = {exec:?}\nreload-signal = \"HUP\"\n");
                }
                let directory = paths.etc().join("cluster-os");
                fs::create_dir_all(&directory).expect("its directory");
                fs::write(directory.join("units.toml"), table).expect("the table");
                let reap_in_loop = ["/usr/bin/env".to_owned(), "CLUSTEROS_REAP=loop".to_owned()];
                let prefix = if self == OursLooping { reap_in_loop.to_vec() } else { Vec::new() };
                Some(prefix.into_iter().chain([program]).collect())
            }
            Floor if last.is_empty() => Some([vec![program, count.to_string()], paths.service("")].concat()),
            S6 | Runit => {
                for at in 0..count {
                    let dir = services.join(format!("s{at}"));
                    fs::create_dir_all(&dir).expect("a service");
                    let run = dir.join("run");
                    let text = match task(at) {
                        "" => format!("#!{}\n", paths.service("").join(" ")),
                        task => format!("#!/bin/sh\nexec {}\n", paths.service(task).join(" ")),
                    };
                    fs::write(&run, text).expect("its program");
                    fs::set_permissions(&run, fs::Permissions::from_mode(0o755)).expect("to be run");
                }
                // runsvdir waits for a second if this directory has just changed.
                let ten_seconds_ago = SystemTime::now() - Duration::from_secs(10);
                fs::File::open(&services)
                    .and_then(|directory| directory.set_modified(ten_seconds_ago))
                    .expect("an older mtime");
                let services = services.display().to_string();
                Some(match self {
                    S6 => vec![program, "-c".to_owned(), "1010".to_owned(), services],
                    _ => vec![program, services],
                })
            }
            Busybox => {
                // busybox merges equal commands in its table, so each command gets a different argument.
                let distinct = |at: usize| if task(at).is_empty() { format!("as{at}") } else { task(at).to_owned() };
                let line = |at: usize| format!("::respawn:{}\n", paths.service(&distinct(at)).join(" "));
                fs::write(paths.etc().join("inittab"), (0..count).map(line).collect::<String>()).expect("its table");
                Some(vec![program, "init".to_owned()])
            }
            Horust => {
                fs::create_dir_all(&services).expect("its services");
                for at in 0..count {
                    let command = paths.service(task(at)).join(" ");
                    let text = format!("command = {command:?}\n[restart]\nstrategy = \"always\"\nbackoff = \"0s\"\n");
                    fs::write(services.join(format!("s{at}.toml")), text).expect("a service");
                }
                Some(vec![program, "--services-path".to_owned(), services.display().to_string()])
            }
            Supervisor => {
                let file = paths.dir.join("supervisord.conf");
                let socket = paths.dir.join("supervisor.sock").display().to_string();
                let mut text = format!(
                    "[supervisord]\nnodaemon=true\nuser=root\nlogfile=/dev/null\nlogfile_maxbytes=0\npidfile=/run/supervisord.pid\nminfds=4096\n\
                     [unix_http_server]\nfile={socket}\n[supervisorctl]\nserverurl=unix://{socket}\n[rpcinterface:supervisor]\n\
                     supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface\n"
                );
                for at in 0..count {
                    let command = paths.service(task(at)).join(" ");
                    let _ = writeln!(
                        text,
                        "[program:s{at}]\ncommand={command}\nautorestart=true\nstartsecs=0\nstdout_logfile=NONE\nstderr_logfile=NONE"
                    );
                }
                fs::write(&file, text).expect("its configuration");
                Some(vec![program, "-n".to_owned(), "-c".to_owned(), file.display().to_string()])
            }
            Wrap | Floor | FloorRust | Tini | TiniStatic | DumbInit | Catatonit => None,
        }
    }

    /// The command that makes the init with the pid `init` send HUP to its first service; `None` if the init has no
    /// control program.
    pub fn control(self, paths: &Paths, init: i32) -> Option<Vec<String>> {
        let service = paths.dir.join("services/s0").display().to_string();
        let argv = |argv: &[&str]| Some(argv.iter().map(|word| (*word).to_owned()).collect());
        match self {
            Ours | OursLooping | OursGlibc | Before => {
                let initctl = self.program(paths).with_file_name("initctl").display().to_string();
                argv(&[&initctl, "reload", "--pid", &init.to_string(), "s0"])
            }
            S6 => argv(&["s6-svc", "-h", &service]),
            Runit => argv(&["sv", "hup", &service]),
            Supervisor => {
                let file = paths.dir.join("supervisord.conf").display().to_string();
                argv(&["supervisorctl", "-c", &file, "signal", "HUP", "s0"])
            }
            Wrap | Floor | FloorRust | Tini | TiniStatic | DumbInit | Catatonit | Busybox | Horust => None,
        }
    }
}
