//! Helpers of the Rust tests: report what a host lacks, wait for a condition with a time limit, and run a real
//! `clusteros-init` as PID 1 in its own namespaces.

pub mod calls;
pub mod cgroup_tree;
#[cfg(feature = "command-line")]
pub mod command_line;
mod fake_k3s;
pub mod generated;
pub mod golden;
#[cfg(feature = "gossip")]
pub mod gossip_world;
#[cfg(feature = "gossip")]
pub mod msgpack_value;
pub mod network;
pub mod node_yaml;
pub mod notify_service;
pub mod port;
pub mod random_source;
pub mod skip;
pub mod unit_sim;
mod wait;

use std::fmt::Debug;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

pub use fake_k3s::{K3S_STOPS, api_server, fake_k3s, kubeconfig};
pub use wait::{EVENTUALLY, SOON, read, seen, seen_output, wait_until, within};

/// Skips the test with a message if this host lacks a requirement. With `NEED=all` in the
/// environment the test fails instead.
///
/// It takes a condition and a message, as `assert!` does, or an `Option` with the reason to skip.
#[macro_export]
macro_rules! need {
    ($is_met:expr, $reason:expr) => {
        let lack = if $is_met { None } else { Some($reason) };
        $crate::need!(lack);
    };
    ($lack:expr) => {
        if let Some(reason) = $lack {
            // The type name of `Here` begins with the path of the enclosing test function.
            struct Here;
            $crate::skip::skip(std::any::type_name::<Here>().trim_end_matches("::Here"), reason);
            return;
        }
    };
}

/// Asserts that `text` contains `part`. A failure prints both, so `text` needs no variable.
#[track_caller]
pub fn assert_contains(text: impl AsRef<str>, part: &str) {
    let text = text.as_ref();
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

/// The opposite of [`assert_contains`].
#[track_caller]
pub fn assert_lacks(text: impl AsRef<str>, part: &str) {
    let text = text.as_ref();
    assert!(!text.contains(part), "unexpected {part:?} in:\n{text}");
}

/// Like `assert_eq!`, for values that are too large to print. A failure prints the first part in which they differ.
#[track_caller]
pub fn assert_eq_large<T: Debug + PartialEq>(left: &T, right: &T) {
    if left == right {
        return;
    }

    let [left, right] = [left, right].map(|value| format!("{value:?}"));
    let common = left.chars().zip(right.chars()).take_while(|(one, other)| one == other).count();
    let [left, right] =
        [left, right].map(|text| text.chars().skip(common.saturating_sub(100)).take(200).collect::<String>());
    panic!("the values differ after {common} printed characters\n  left: {left}\n right: {right}");
}

/// Arguments for a node whose shutdown may take longer than the 9 s of a container on a busy host.
pub const LONG_BUDGET: &[&str] = &["--budget", "1h"];

/// Why this host cannot create namespaces; `None` if it can.
pub fn no_namespaces() -> Option<&'static str> {
    let tried = Command::new("unshare").args(["--pid", "--fork", "--mount", "--uts", "--ipc", "true"]).output();
    match tried {
        Ok(output) if output.status.success() => None,
        Ok(_) => Some("no right to make namespaces (root is needed)"),
        Err(_) => Some("no unshare(1)"),
    }
}

/// Creates a directory that other users can access. It is in `/var/tmp`: the repository may be in a private directory,
/// and PID 1 of a machine may mount a tmpfs over `/tmp`.
pub fn directory(name: &str) -> PathBuf {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let path = Path::new("/var/tmp").join(format!("clusteros-{}-{number}-{name}", std::process::id()));
    fs::create_dir(&path).expect("a temporary directory");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("open to all");
    path
}

/// The path of one of our programs: in `LAB_BIN` if that is set, else beside the debug build of PID 1.
pub fn program(name: &str) -> PathBuf {
    match std::env::var_os("LAB_BIN") {
        Some(directory) => Path::new(&directory).join(name),
        None => Path::new(INIT).with_file_name(name),
    }
}

/// Copies a program with `cp`. If this process wrote the copy, a child of another test could inherit the open
/// descriptor until its exec. The kernel would then refuse to execute the copy (`ETXTBSY`).
#[track_caller]
pub fn copy_program(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    let from = from.as_ref();
    let to = to.as_ref();
    assert!(Command::new("cp").arg(from).arg(to).status().expect("cp").success(), "{}", to.display());
    fs::set_permissions(to, fs::Permissions::from_mode(0o755)).expect("made executable");
}

/// Creates a program with these contents, as [`copy_program`] does.
pub fn write_program(path: impl AsRef<Path>, contents: impl AsRef<[u8]>) {
    let draft = path.as_ref().with_extension("draft");
    fs::write(&draft, contents).expect("written");
    copy_program(&draft, path);
    fs::remove_file(draft).expect("removed");
}

/// The number of seconds that follows `before` in `text`, as in `after 2.1 s`.
pub fn seconds_after(text: &str, before: &str) -> Option<f64> {
    let (_, rest) = text.split_once(before)?;
    let (seconds, _) = rest.split_once(" s")?;
    seconds.parse().ok()
}

/// The program under test, as cargo has built it. `RELEASED=FILE` makes nodes run another one.
pub const INIT: &str = concat!(env!("PROFILE_DIRECTORY"), "/clusteros-init");

/// The program that nodes run.
pub fn init() -> PathBuf {
    std::env::var_os("RELEASED").map_or_else(|| PathBuf::from(INIT), PathBuf::from)
}

/// `logd` or `initctl` of the same build as [`init`].
pub fn beside_init(name: &str) -> PathBuf {
    init().with_file_name(name)
}

/// Copies [`init`], `logd` and `initctl` into a directory that every user can reach, and returns the path of the init.
/// The checkout may be in a home directory of mode 700.
pub fn public_init() -> PathBuf {
    let directory = directory("programs");
    for name in ["logd", "initctl"] {
        copy_program(beside_init(name), directory.join(name));
    }

    let program = directory.join(init().file_name().expect("a name"));
    copy_program(init(), &program);
    program
}

/// The settings with which a node will be started.
pub struct Plan {
    name: String,
    table: Option<String>,
    arguments: Vec<String>,
    /// The shell command that starts the program; see [`Plan::started_as`].
    start_command: String,
    program: PathBuf,
    stdout: Option<Stdio>,
    pid_namespace: bool,
    proc: bool,
}

impl Plan {
    /// A plan for a node. `name` becomes part of the name of its directory.
    pub fn new(name: &str) -> Plan {
        Plan {
            name: name.to_owned(),
            table: None,
            arguments: Vec::new(),
            start_command: String::new(),
            program: init(),
            stdout: None,
            pid_namespace: true,
            proc: true,
        }
    }

    /// Sets the unit table. `@` in it stands for the node's directory.
    pub fn table(mut self, text: &str) -> Plan {
        self.table = Some(text.to_owned());
        self
    }

    /// Sets the arguments. `@` in them stands for the node's directory. A release build has no `--drill`, so that option
    /// overrides `RELEASED`.
    pub fn arguments(mut self, arguments: &[&str]) -> Plan {
        if arguments.contains(&"--drill") {
            self.program = Path::new(INIT).with_file_name(self.program.file_name().expect("a name"));
        }
        self.arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        self
    }

    /// Sets the shell command that starts the program, for example `env --block-signal {}` or `{} <&-`. `{}` stands for
    /// the program with its arguments, and `@` for the node's directory.
    pub fn started_as(mut self, text: &str) -> Plan {
        self.start_command = text.to_owned();
        self
    }

    /// The program that the node will run.
    pub fn path(&self) -> &Path {
        &self.program
    }

    /// Sets another program as the init.
    pub fn program(mut self, path: &Path) -> Plan {
        self.program = path.to_owned();
        self
    }

    /// Redirects standard output to `stdout` instead of the file `out`, and discards standard error.
    pub fn output(mut self, stdout: Stdio) -> Plan {
        self.stdout = Some(stdout);
        self
    }

    /// Starts the program in the pid namespace of the test, and so not as PID 1.
    pub fn not_pid_1(mut self) -> Plan {
        self.pid_namespace = false;
        self
    }

    /// Does not mount a `/proc` for the new pid namespace.
    pub fn without_proc(mut self) -> Plan {
        self.proc = false;
        self
    }

    /// Starts the node in new mount, uts and ipc namespaces, and waits until the program runs. `/run`, `/var/log` and
    /// `/var/lib` are in the node's directory. `/tmp` is made a mount point: otherwise PID 1 of a machine would mount
    /// over it and hide its files, which may include this repository.
    #[track_caller]
    pub fn start(self) -> Node {
        let mut node = self.launch();
        node.wait_for_program();
        node
    }

    /// Like [`Plan::start`], without waiting until the program runs.
    pub fn launch(self) -> Node {
        let dir = directory(&self.name);
        for part in ["run", "log", "lib"] {
            fs::create_dir(dir.join(part)).expect("a part of the node's directory");
        }

        let at = dir.display().to_string();
        let mut argv: Vec<String> = Vec::new();
        if let Some(text) = &self.table {
            fs::write(dir.join("units.toml"), text.replace('@', &at)).expect("the table");
            argv.extend(["--units".to_owned(), format!("{at}/units.toml")]);
        }
        argv.extend(self.arguments.iter().map(|word| word.replace('@', &at)));

        let call = if self.start_command.is_empty() { "{}".to_owned() } else { self.start_command.clone() };
        let call = call.replace("@/", &format!("{at}/")).replace("{}", "\"$@\"");
        let script = format!(
            "mount --bind /tmp /tmp && mount --bind {at}/run /run && mount --bind {at}/log /var/log && mount --bind {at}/lib /var/lib && exec {call}"
        );

        let mut command = Command::new("unshare");
        command.args(["--mount", "--uts", "--ipc", "--fork", "--kill-child"]);
        if self.pid_namespace {
            command.arg("--pid");
            if self.proc {
                command.arg("--mount-proc");
            }
        }
        command.args(["sh", "-c", &script, "sh"]).arg(&self.program).args(&argv).stdin(Stdio::null());

        let out = File::create(dir.join("out")).expect("the output");
        match self.stdout {
            Some(stdout) => command.stdout(stdout).stderr(Stdio::null()),
            None => command.stderr(out.try_clone().expect("the output twice")).stdout(out),
        };

        let outer = command.spawn().expect("unshare");
        Node { outer, pid: 0, dir, ended: None, program: self.program }
    }
}

/// A running node.
pub struct Node {
    /// The `unshare` process, whose child is the node's PID 1.
    outer: Child,
    /// The pid of its PID 1 in the namespace of the test.
    pub pid: i32,
    pub dir: PathBuf,
    ended: Option<ExitStatus>,
    program: PathBuf,
}

impl Node {
    /// Waits until the program runs, or the node has ended.
    #[track_caller]
    pub fn wait_for_program(&mut self) {
        wait_until("the node is our program", SOON, || {
            self.pid = self.program_pid();
            self.pid != 0 || self.over().is_some()
        });
    }

    /// The process that becomes its PID 1; `None` if it does not exist yet.
    pub fn first(&self) -> Option<i32> {
        children(self.outer.id().cast_signed()).first().copied()
    }

    /// The pid of the program; 0 if it does not run yet.
    fn program_pid(&self) -> i32 {
        match self.first() {
            Some(pid) if exe(pid).as_ref() == Some(&self.program) => pid,
            _ => 0,
        }
    }

    /// The exit status of the node, as in a shell; `None` if it still runs.
    pub fn over(&mut self) -> Option<i32> {
        use std::os::unix::process::ExitStatusExt;
        if self.ended.is_none() {
            self.ended = self.outer.try_wait().expect("unshare");
        }
        let status = self.ended?;
        match status.code() {
            Some(code) => Some(code),
            None => Some(128 + status.signal().unwrap_or(0)),
        }
    }

    /// Waits until the node has ended, and returns its exit status.
    #[track_caller]
    pub fn end(&mut self) -> i32 {
        let mut status = None;
        // The limit is shorter than the long stop timeouts and budgets of the tests, so waiting for one of those fails.
        wait_until("the node ends", 4 * SOON, || {
            status = self.over();
            status.is_some()
        });
        status.expect("ended")
    }

    pub fn signal(&self, signal: i32) {
        kill(self.pid, signal);
    }

    /// Stops its PID 1, and waits until the signal has taken effect.
    #[track_caller]
    pub fn pause(&self) {
        self.signal(nix::libc::SIGSTOP);
        wait_until("PID 1 is paused", SOON, || self.fact("State").starts_with('T'));
    }

    /// Continues its PID 1 after [`Node::pause`].
    pub fn resume(&self) {
        self.signal(nix::libc::SIGCONT);
    }

    /// The number of times that its PID 1 has gone to sleep; `None` if it does not sleep now.
    fn sleep_count(&self) -> Option<String> {
        self.fact("State").starts_with('S').then(|| self.fact("voluntary_ctxt_switches"))
    }

    /// Waits until its PID 1 has slept for 300 ms (60 polls), which is three times the write interval of the status
    /// document.
    #[track_caller]
    pub fn wait_idle(&self) {
        let mut before = None;
        let mut polls = 0;
        wait_until("PID 1 is idle", EVENTUALLY, || {
            let now = self.sleep_count();
            polls = if now.is_some() && now == before { polls + 1 } else { 0 };
            before = now;
            polls > 60
        });
    }

    /// The targets of all open descriptors of its PID 1, sorted. They are read while PID 1 sleeps, because a working
    /// PID 1 briefly has more files open.
    #[track_caller]
    pub fn open_files(&self) -> Vec<String> {
        let mut open = Vec::new();
        wait_until("PID 1 sleeps", SOON, || {
            let before = self.sleep_count();
            let entries = fs::read_dir(format!("/proc/{}/fd", self.pid)).expect("its descriptors");
            let link = |entry: fs::DirEntry| fs::read_link(entry.path()).ok().map(|to| to.display().to_string());
            open = entries.flatten().filter_map(link).collect();
            before.is_some() && self.sleep_count() == before
        });
        open.sort();
        open
    }

    /// The contents of a file in its directory; empty if there is none.
    pub fn read(&self, name: &str) -> String {
        seen(name, self.read_quietly(name))
    }

    fn read_quietly(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.join(name)).unwrap_or_default()).into_owned()
    }

    /// Waits until a file in its directory contains `text`.
    #[track_caller]
    pub fn wait_for(&self, file: &str, text: &str) {
        wait_until(&format!("{file} has {text:?}"), SOON, || self.read(file).contains(text));
    }

    /// The line of `unit` in the status document.
    pub fn unit(&self, unit: &str) -> String {
        let status = self.read_quietly("run/cluster-os/status.json");
        let wanted = format!("{{\"name\":\"{unit}\"");
        let line = status.lines().find(|line| line.starts_with(&wanted)).unwrap_or_default();
        seen(format_args!("the status of {unit}"), line.to_owned())
    }

    /// Waits until `unit` has this state in the status document. A unit is `up` at its exec: its shell may not have run
    /// any command yet, and logd may not have written the line about it.
    #[track_caller]
    pub fn wait_state(&self, unit: &str, state: &str) {
        // The first `state` in the line is the current state. The later ones belong to the history.
        let has_state =
            |line: &str| line.split("\"state\":\"").nth(1).and_then(|rest| rest.split('"').next()) == Some(state);
        wait_until(&format!("{unit} is {state}"), SOON, || has_state(&self.unit(unit)));
    }

    /// The pid of a unit's main process in the namespace of the test.
    pub fn unit_pid(&self, unit: &str) -> Option<i32> {
        self.pid_in(&self.unit(unit))
    }

    /// Like [`Node::unit_pid`], but waits until the status document names a running process. The document may lag by
    /// 100 ms.
    #[track_caller]
    pub fn running(&self, unit: &str) -> i32 {
        let mut pid = None;
        wait_until(&format!("{unit} runs"), SOON, || {
            pid = self.unit_pid(unit);
            pid.is_some()
        });
        pid.expect("its pid")
    }

    /// Like [`Node::running`], but waits until the process has executed the program `name`.
    #[track_caller]
    pub fn running_as(&self, unit: &str, name: &str) -> i32 {
        let mut pid = None;
        wait_until(&format!("{unit} runs {name}"), SOON, || {
            pid = self.unit_pid(unit).filter(|pid| fact(*pid, "Name") == name);
            pid.is_some()
        });
        pid.expect("its pid")
    }

    /// The main process in this line of the status document.
    pub fn pid_in(&self, line: &str) -> Option<i32> {
        let inner: i32 = line.split("\"pid\":").nth(1)?.split(',').next()?.parse().ok()?;
        self.outer_pid(inner)
    }

    /// Converts a pid in the node's namespace to that in the namespace of the test.
    pub fn outer_pid(&self, inner: i32) -> Option<i32> {
        children(self.pid).into_iter().find(|pid| inner_pid(*pid) == Some(inner))
    }

    /// The value of `key` in `/proc/PID/status` of its PID 1.
    pub fn fact(&self, key: &str) -> String {
        fact(self.pid, key)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The node is killed, too, because of --kill-child.
        drop(self.outer.kill());
        drop(self.outer.wait());
        if !std::thread::panicking() {
            drop(fs::remove_dir_all(&self.dir));
            return;
        }

        // After a failure the directory is kept. It is lost with a guest or a CI host, so PID 1's last lines are
        // printed too.
        let out = self.read("out");
        let init_lines: Vec<&str> = out.lines().filter(|line| line.contains("clusteros-init: ")).collect();
        eprintln!("{}:\n{}", self.dir.display(), init_lines[init_lines.len().saturating_sub(20)..].join("\n"));
    }
}

/// Sends `signal` to `pid`.
#[track_caller]
pub fn kill(pid: i32, signal: i32) {
    assert!(pid > 1, "no pid to signal: {pid}");
    let sent = sys::signal::send(pid, signal);
    assert!(sent.is_ok(), "signal {signal} to {pid}: {sent:?}");
}

/// The children of `pid`, including zombies.
pub fn children(pid: i32) -> Vec<i32> {
    let text = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    text.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

/// The number of zombies among the children of `pid`.
pub fn zombies(pid: i32) -> usize {
    children(pid).into_iter().filter(|pid| fact(*pid, "State").starts_with('Z')).count()
}

/// The value of `key` in `/proc/PID/status`; empty if there is none.
pub fn fact(pid: i32, key: &str) -> String {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
    seen(format_args!("{key} of process {pid}"), line.unwrap_or_default().trim().to_owned())
}

/// Waits until `pid` runs `sleep` and has exactly these descriptors. A program opens further ones while it is loaded.
#[track_caller]
pub fn wait_sleeps_with(pid: i32, descriptors: &[u32]) {
    let mut open: Vec<u32> = Vec::new();
    let held = within(SOON, || {
        let sleeps = fact(pid, "Name") == "sleep";
        let entries = fs::read_dir(format!("/proc/{pid}/fd")).expect("its descriptors");
        open = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        open.sort_unstable();
        sleeps && open == descriptors
    });
    assert!(held, "{} has the descriptors {open:?}, not {descriptors:?}", fact(pid, "Name"));
}

/// Whether this process exists and is not a zombie.
pub fn lives(pid: i32) -> bool {
    !matches!(fact(pid, "State").chars().next(), None | Some('Z' | 'X'))
}

/// The pid that `pid` has in its own namespace.
pub fn inner_pid(pid: i32) -> Option<i32> {
    fact(pid, "NSpid").split_ascii_whitespace().last()?.parse().ok()
}

/// The path of the program that `pid` runs. Under qemu-user that is the emulator's first argument.
pub fn exe(pid: i32) -> Option<PathBuf> {
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    if !["qemu-x86_64", "qemu-aarch64"].iter().any(|emulator| program.ends_with(emulator)) {
        return Some(program);
    }

    // Under QEMU the program counts as running only once it has blocked its signals. Before that, a signal would kill
    // QEMU.
    let blocks_signals = !fact(pid, "SigBlk").trim_matches('0').is_empty();
    let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    if blocks_signals { arguments.split('\0').nth(1).map(PathBuf::from) } else { None }
}
