//! Machines in namespaces, for the tests of what an owner sees: logins, cluster.yaml, upgrades and alerts.
//!
//! ```text
//! let site = Site::new();
//! let machines = [1, 2].map(|number| site.plan(number).settings(&site.alerts()).start());
//! await_connected(&machines);
//! site.ssh("a", &machines[0], "node-agent nodes");
//! machines[1].power_off();
//! site.receiver.await_post("n2: missing");
//! ```
//!
//! A [`site::Site`] is a LAN without a route out. The owner's computer on it has SSH keys, the receiver of alerts and
//! the channel. A [`Plan`] describes a machine, or a container. [`crate::link`] gives its link a rate and a queue.
//!
//! A [`Machine`] runs the real PID 1 with the shipped units of the mesh, `node-yaml`, `ssh` and `upgrade`. It boots
//! again whenever PID 1 ends. Each boot has a fresh root, its own boot id, and an uptime that begins at zero. Four
//! directories outlast it: `/esp`, `/config`, `/var`, which is a tmpfs that a test can fill or remount, and `/shared`,
//! which all machines of the site have. A test that fails prints the end of each console.
//!
//! | part | stand-in |
//! |---|---|
//! | image | a shell script that changes the fresh root; [`image`] can give it the programs of another version |
//! | boot loader | [`loader`], on a directory |
//! | `/init`, time server | [`init`]; unlike `/init`, it never holds k3s back during a trial |
//! | partition `config` | a directory |
//! | k3s | the test's script, by [`Plan::k3s`] |
//!
//! [`bare`] applies the same stand-ins to a node without PID 1.

pub mod bare;
pub mod image;
mod init;
pub mod laptop;
mod loader;
mod plan;
mod power;
pub mod release;
pub mod site;
pub mod web;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use clusteros_init::findings::Kind;
use clusteros_init::node::machine::appliance_status;
use clusteros_init::node::paths::Paths;

use crate::namespaces::no_wireguard;
use crate::running_node::Process;
use crate::seen;
use kit::network::Namespace;
pub use plan::Plan;
use power::Power;

/// The limit for all machines to apply a change, one after the other. It is shorter than the interval at which an idle
/// machine polls anyway, and than the timeouts of a turn and of a trial of k3s.
pub const TURNS_TIMEOUT: Duration = Duration::from_secs(300);
/// The number of lines of each console that a failed test prints.
const SHOWN_LINES: usize = 80;

/// The exit code of a command, its output and its errors.
pub type Outcome = (Option<i32>, String, String);

/// Why this host cannot run machines; `None` if it can.
pub fn no_machines() -> Option<String> {
    let fails = |script: &str| outcome(Command::new("sh").args(["-c", script])).0 != Some(0);
    let programs = ["busybox", "dropbear", "dropbearkey", "ssh", "nft", "ip", "setpriv", "nsenter"];
    let missing = programs.iter().find(|name| fails(&format!("command -v {name}")));
    let kernel = "unshare --fork --pid --mount --time --boottime=1 grep -qw overlay /proc/filesystems";

    if let Some(reason) = no_wireguard() {
        return Some(reason);
    }
    if let Some(name) = missing {
        return Some(format!("no {name}"));
    }
    if fails(kernel) {
        return Some("no time namespaces, or the module overlay is not loaded".to_owned());
    }
    None
}

/// A machine or a container. It loses its power when this value is dropped.
pub struct Machine {
    pub name: String,
    /// Its address on the LAN.
    pub address: String,
    /// Its network, with the interface `wire`.
    pub namespace: Arc<Namespace>,
    /// The directory with its `esp` and `config`, which exist also while the machine is off.
    pub disk: PathBuf,
    power: Power,
}

impl Machine {
    /// Cuts the power, and waits until all processes have ended.
    pub fn power_off(&self) {
        self.power.switch(false);
    }

    /// Begins a boot.
    pub fn power_on(&self) {
        self.power.switch(true);
    }

    /// Where the test finds a file of the running machine. `name` is relative to its root.
    pub fn path(&self, name: &str) -> PathBuf {
        self.power.view(&self.disk.join("root").join(name))
    }

    /// Runs a script as on the console. It fails while the machine is off.
    pub fn shell(&self, script: &str) -> Outcome {
        outcome(&mut self.command(script))
    }

    /// Runs a script, checks that it succeeds, and returns its output.
    pub fn run(&self, script: &str) -> String {
        succeeded(script, self.shell(script))
    }

    /// Starts a script that writes to the console.
    pub fn spawn(&self, script: &str) -> Process {
        Process(power::to_console(&mut self.command(script), &self.disk).spawn().expect("nsenter"))
    }

    fn command(&self, script: &str) -> Command {
        // Until the boot has written this file, PID 1 may still have the host's root.
        let is_ready = |pid: &i32| Path::new(&format!("/proc/{pid}/root{}", init::BOOTED)).exists();
        let Some(pid) = self.power.pid().filter(is_ready) else { return Command::new("false") };

        let mut command = Command::new("setpriv");
        command.args([init::CONFINED, "nsenter"]);
        command.arg(format!("--target={pid}")).args(["--mount", "--uts", "--net", "--pid", "--time", "--root", "--wd"]);
        command.args(["env", "-i", "PATH=/usr/bin", "sh", "-c", script]).stdin(Stdio::null());
        command
    }

    /// The output of `node-agent status`.
    pub fn status(&self) -> String {
        self.shell("node-agent status").1
    }

    /// Waits until the status has a finding with `text`.
    #[track_caller]
    pub fn await_finding(&self, text: &str) {
        eventually(&format!("a finding: {text}"), || {
            seen::has_finding(&self.shell("node-agent status --json").1, text)
        });
    }

    /// Waits until `node-agent alerts` lists a fault with `text`.
    #[track_caller]
    pub fn await_open_fault(&self, text: &str) {
        eventually(&format!("a fault: {text}"), || seen::has_open_fault(&self.shell("node-agent alerts").1, text));
    }

    /// Waits until this node knows that an event of this kind was posted.
    #[track_caller]
    pub fn await_posted(&self, kind: &Kind) {
        let journal = || self.shell("cat /var/lib/cluster-os/alerts.json").1;
        eventually(&format!("an event: {}", kind.word()), || seen::has_posted_event(&journal(), kind));
    }

    /// The log of a unit.
    pub fn log(&self, unit: &str) -> String {
        self.run(&format!("cat /var/log/cluster-os/{unit}.log"))
    }

    /// The output of all boots.
    pub fn console(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.disk.join("console")).unwrap_or_default()).into_owned()
    }

    /// The version of each boot so far.
    pub fn boots(&self) -> Vec<String> {
        self.power.boots()
    }

    /// The version of the last boot.
    pub fn version(&self) -> String {
        self.boots().pop().expect("a boot")
    }

    /// Whether its agent has started, and its image is not on trial.
    pub fn is_settled(&self) -> bool {
        let status = appliance_status::read(&Paths::new(self.path("")));
        status.is_none_or(|status| !status.may_roll_back()) && self.path("run/cluster-os/peers.json").exists()
    }

    /// Waits until it runs `version`, and is settled.
    #[track_caller]
    pub fn await_settled_on(&self, version: &str) {
        eventually(&format!("{} settles on {version}", self.name), || self.version() == version && self.is_settled());
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let console = self.console();
            let lines = Vec::from_iter(console.lines());
            eprintln!("--- {}\n{}", self.name, lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n"));
        }
        self.power.end();
        drop(fs::remove_dir_all(&self.disk));
    }
}

/// Waits until each machine reaches each one by its name in the mesh.
#[track_caller]
pub fn await_connected(machines: &[Machine]) {
    for machine in machines {
        for other in machines {
            let ping = format!("ping -c 1 -W 1 {}.mesh", other.name);
            eventually(&format!("{}: {ping}", machine.name), || machine.shell(&ping).0 == Some(0));
        }
    }
}

/// Waits for a condition whose check starts processes. The pauses leave the CPU to the machines.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    kit::wait_until(what, TURNS_TIMEOUT, || {
        let has_held = holds();
        if !has_held {
            std::thread::sleep(Duration::from_millis(300));
        }
        has_held
    });
}

fn outcome(command: &mut Command) -> Outcome {
    let output = command.output().expect("a process");
    // Only the last argument, the script, is recorded. Those before it merely enter the machine.
    let script = command.get_args().last().unwrap_or_default();
    let output = kit::seen_output(script.display(), output);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

/// Checks that a command has succeeded, and returns its output.
#[track_caller]
pub fn succeeded(what: &str, (code, out, err): Outcome) -> String {
    assert_eq!(code, Some(0), "{what}: {out}{err}");
    out
}

/// Writes a file, and creates its directory.
fn write(path: &Path, content: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().expect("a directory")).expect("a directory");
    fs::write(path, content).expect("a file");
}
