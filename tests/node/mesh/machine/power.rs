//! The thread that boots a machine, and boots it again when its PID 1 ends. The thread has a mount namespace of its
//! own, so even a test that is killed leaves no mount on the host.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, gettid};

use super::image::Root;
use super::{Plan, init, loader, write};
use crate::internet::nft;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The test's side of the thread.
pub struct Power {
    requests: mpsc::Sender<Request>,
    observed: Arc<Mutex<Observed>>,
    thread: Option<JoinHandle<()>>,
}

enum Request {
    Switch { is_on: bool, done: mpsc::Sender<()> },
    End,
}

#[derive(Default)]
struct Observed {
    thread_id: i32,
    /// The parent of PID 1.
    parent: Option<i32>,
    boots: Vec<String>,
}

impl Power {
    /// Starts the thread. The machine is off.
    pub fn connect(plan: Plan, disk: PathBuf) -> Power {
        let (requests, received) = mpsc::channel();
        let observed = Arc::<Mutex<Observed>>::default();
        let firmware = Firmware { plan, disk, observed: observed.clone(), roots: Vec::new(), state: State::Off };
        Power { requests, observed, thread: Some(thread::spawn(move || firmware.run(&received))) }
    }

    /// Returns when the boot has begun, or when the machine is off.
    pub fn switch(&self, is_on: bool) {
        let (done, awaited) = mpsc::channel();
        self.requests.send(Request::Switch { is_on, done }).expect("the machine's thread");
        awaited.recv().expect("the machine's thread");
    }

    /// Switches the machine off, and ends the thread.
    pub fn end(&mut self) {
        drop(self.requests.send(Request::End));
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }

    /// The pid of PID 1 on the host.
    pub fn pid(&self) -> Option<i32> {
        kit::children(lock(&self.observed).parent?).pop()
    }

    /// The version of each boot.
    pub fn boots(&self) -> Vec<String> {
        lock(&self.observed).boots.clone()
    }

    /// The path by which other threads see `path` with the mounts of the machine's thread.
    pub fn view(&self, path: &Path) -> PathBuf {
        format!("/proc/{}/root{}", lock(&self.observed).thread_id, path.display()).into()
    }
}

/// The thread's own side.
struct Firmware {
    plan: Plan,
    disk: PathBuf,
    observed: Arc<Mutex<Observed>>,
    /// The roots are kept for later boots.
    roots: Vec<Arc<Root>>,
    state: State,
}

enum State {
    Off,
    Running(Child),
    RebootsAt(Instant),
}

impl Firmware {
    fn run(mut self, requests: &mpsc::Receiver<Request>) {
        setns(self.plan.namespace.file(), CloneFlags::CLONE_NEWNET).expect("its network");
        unshare(CloneFlags::CLONE_NEWNS).expect("a mount namespace");
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).expect("private");
        lock(&self.observed).thread_id = gettid().as_raw();

        let var = self.disk.join("var");
        mount_new("tmpfs", &var, "mode=755,size=600m,nr_inodes=2000");
        std::os::unix::fs::symlink("../run", var.join("run")).expect("a link");
        for name in ["lib/cluster-os", "log/cluster-os"] {
            fs::create_dir_all(var.join(name)).expect("a directory");
        }

        loop {
            match requests.recv_timeout(POLL_INTERVAL) {
                Ok(Request::Switch { is_on, done }) => {
                    if is_on {
                        self.boot()
                    } else {
                        self.cut()
                    }
                    done.send(()).expect("the test");
                }
                Err(mpsc::RecvTimeoutError::Timeout) => self.reboot_if_ended(),
                Ok(Request::End) | Err(mpsc::RecvTimeoutError::Disconnected) => return self.cut(),
            }
        }
    }

    /// Notices that PID 1 has ended, and boots again after the plan's reboot time.
    fn reboot_if_ended(&mut self) {
        if let State::Running(parent) = &mut self.state
            && parent.try_wait().expect("its status").is_some()
        {
            self.cut();
            self.state = State::RebootsAt(Instant::now() + self.plan.reboot_time);
        }
        if matches!(self.state, State::RebootsAt(time) if time <= Instant::now()) {
            self.boot();
        }
    }

    fn boot(&mut self) {
        assert!(!matches!(self.state, State::Running(_)), "{} is on already", self.plan.name);
        let choice = loader::choose(&self.disk.join("esp"));
        let image = Root::of(&choice.image);
        let root = self.mount_root(&image);
        self.roots.push(image);

        let parent = to_console(&mut init::prepare(&root, &self.plan, &choice), &self.disk).spawn().expect("unshare");
        let mut observed = lock(&self.observed);
        observed.parent = Some(parent.id().cast_signed());
        observed.boots.push(choice.version);
        self.state = State::Running(parent);
    }

    fn mount_root(&self, image: &Root) -> PathBuf {
        let [root, ram] = ["root", "ram"].map(|name| self.disk.join(name));
        mount_new("tmpfs", &ram, "");
        for name in ["upper", "work"] {
            fs::create_dir(ram.join(name)).expect("a directory");
        }
        let layers = format!("lowerdir={},upperdir={1}/upper,workdir={1}/work", image.path().display(), ram.display());
        mount_new("overlay", &root, &layers);

        // The machine sees none of the host's disks.
        mount(Some("sysfs"), &root.join("sys"), Some("sysfs"), MsFlags::MS_RDONLY, None::<&str>).expect("sysfs");
        for name in ["sys/block", "run", "dev"] {
            mount_new("tmpfs", &root.join(name), "mode=755");
        }

        let bind = |source: &Path, name: &str| {
            mount(Some(source), &root.join(name), None::<&str>, MsFlags::MS_BIND, None::<&str>).expect(name);
        };
        for name in ["dev/null", "dev/zero", "dev/random", "dev/urandom", "dev/net/tun"] {
            write(&root.join(name), "");
            bind(&Path::new("/").join(name), name);
        }
        for name in ["esp", "config", "var"] {
            bind(&self.disk.join(name), name);
        }
        bind(&self.plan.shared, "shared");
        root
    }

    /// Ends all processes, and removes what a kernel forgets without power.
    fn cut(&mut self) {
        let State::Running(mut parent) = std::mem::replace(&mut self.state, State::Off) else { return };
        lock(&self.observed).parent = None;

        // The parent ends after the last process of the machine. The kill is repeated, because the parent may not have
        // forked PID 1 yet.
        while parent.try_wait().expect("its status").is_none() {
            for pid in kit::children(parent.id().cast_signed()) {
                kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap_or_default();
            }
            thread::sleep(POLL_INTERVAL);
        }

        for name in ["root", "ram"] {
            umount2(&self.disk.join(name), MntFlags::MNT_DETACH).expect("unmounted");
        }
        nft(&self.plan.namespace, "flush ruleset");
        // The command may fail: wg0 outlives the machine's processes only with the kernel's WireGuard.
        Command::new("ip").args(["link", "delete", "wg0"]).output().expect("ip");
    }
}

/// Connects a command to the console of the machine with this disk.
pub fn to_console<'a>(command: &'a mut Command, disk: &Path) -> &'a mut Command {
    let console = || File::options().append(true).create(true).open(disk.join("console")).expect("the console");
    command.stdin(Stdio::null()).stdout(console()).stderr(console())
}

fn mount_new(kind: &str, directory: &Path, options: &str) {
    fs::create_dir_all(directory).expect("a directory");
    mount(Some(kind), directory, Some(kind), MsFlags::empty(), Some(options)).expect(kind);
}

fn lock(observed: &Mutex<Observed>) -> MutexGuard<'_, Observed> {
    observed.lock().expect("the machine's state")
}
