//! Runs one command without a unit table, or only reaps (`-P`). That needs no state machine, status or snapshot file.
//!
//! Before the command starts, PID 1 does only what the command needs. The rest only pays off in a long run, and follows
//! when PID 1 has settled (see `SETTLE_DELAY`): the memory of the startup is freed. The kernel takes over the reaping
//! after the first orphan, because the pidfd that this needs makes the exit a tenth slower.

mod child;
mod compat;
mod launch;
mod recovery;

use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::libc::{SIGINT, SIGPIPE, SIGTERM, SIGXFSZ};

use crate::children::sweep::{self, ForeignChild, Sweep};
use crate::children::{reaping, refused_signals};
use crate::common::clock::time;
use crate::common::log_throttle::LogThrottle;
use crate::common::platform::{Platform, requester};
use crate::common::{exit, fault_injection, logger};
use crate::options::Options;
use crate::options::progress::{FaultTimes, Progress};
use crate::reexec::{open_own_program, rescue};
use base::Time;
use base::signal::{Signal, name};
use child::Child;
use compat::Compat;
use launch::Launch;
use sys::program::reexec;
use sys::signal::Received;
use sys::{Errno, SignalState, Signals, Wait, descriptor, memory, pidfd, process, signal, terminal};
use units::control::command_shutdown::{Limits, Requester, Shutdown, Step};
use units::control::init_compat::LogEvent;
use units::control::signal::{FORCE_SHUTDOWN, Interrupts};
use units::control::{CompatInit, Mode, Recipient, SignalAction, WrapOptions, meaning, wrap_options};
use units::unit::machine::process_exit::CANNOT_EXECUTE;
use units::unit::{self, ExitReason, Goal, messages};

/// PID 1 has settled after this long without an event, or at its first orphan. Short commands have exited by then.
const SETTLE_DELAY: Duration = Duration::from_millis(200);
/// The pause after a failed fork or a failed wait.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Without `--kill-after`, a signal other than TERM is taken for a stop signal only if the command exits within this
/// time.
const STOP_SIGNAL_WINDOW: Duration = Duration::from_secs(5);
/// The key under which the log throttle limits the message of a failed fork. It is not a signal number.
const FORK_THROTTLE_KEY: i32 = 0;
/// The maximum number of children reaped in one turn, before signals are read again.
const MAX_EXITS_PER_TURN: usize = 512;

/// The state of the command.
enum Command {
    /// There is none, or no process could be created yet.
    NotStarted,
    Running(Child),
    /// PID 1 exits with this status.
    Exited(u8),
}

/// A forwarded signal that stops some commands. Java, for example, only prints its threads at QUIT.
#[derive(Clone, Copy)]
struct PossibleStop {
    requester: Requester,
    /// If the command still runs at this time, the signal did not stop it.
    expires: Time,
}

/// How far PID 1 has prepared for a long run. See [`Wrapper::settle`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Age {
    Young,
    Settled,
    /// It has also returned the memory of the startup.
    Trimmed,
}

/// What an idle PID 1 does with the pages of its program. Faulting them in again delays a stop signal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CodePages {
    /// For `clusteros-init`, most of which is for tables.
    Trim,
    Keep,
}

/// The state of PID 1 while it runs a command, or only reaps (`-P`).
struct Wrapper {
    wrap: WrapOptions,
    limits: Limits,
    signals: Signals,
    wait: Wait,
    command: Command,
    /// Set while the command is still to be started.
    launch: Option<Launch>,
    shutdown: Option<Shutdown>,
    sweep: Sweep,
    /// The last forwarded stop signal, unless that was TERM.
    possible_stop: Option<PossibleStop>,
    foreign: Vec<ForeignChild>,
    age: Age,
    code_pages: CodePages,
    has_reaped_orphan: bool,
    /// Whether the kernel reaps the children that exit from now on.
    kernel_reaps: bool,
    /// Whether a child may have exited that neither SIGCHLD nor the command's pidfd will report.
    has_more_exits: bool,
    faults: FaultTimes,
    /// The progress that was last saved for the recovery from a fault.
    saved: Option<Progress>,
    log_throttle: LogThrottle,
    interrupts: Interrupts,
}

/// Runs the command of `options` until it and its orphans have exited. Returns the exit status.
pub fn run(mut options: Options, signal_state: SignalState, foreign: Vec<ForeignChild>, code_pages: CodePages) -> u8 {
    options.apply_environment(|name| std::env::var_os(name));
    log::set_max_level(options.level());
    if options.wrap.peer == Some(CompatInit::DumbInit) {
        reexec::relay_fault_signals();
    }

    let signals = match Signals::open() {
        Ok(signals) => signals,
        Err(errno) if options.resume_command.is_some() => {
            return rescue::give_up(errno.desc(), Platform::Container, foreign);
        }
        Err(errno) => {
            log::error!("unable to read signals: {}; nothing was started", errno.desc());
            return exit::INTERNAL;
        }
    };

    // The wrapper is leaked because it never needs a drop: either the process exits next, or it becomes the bare reaper
    // (see `rescue`), which closes all descriptors itself.
    let wrapper = Box::leak(Box::new(Wrapper {
        limits: Limits::new(&options.wrap, options.budget),
        wrap: options.wrap,
        signals,
        wait: Wait::default(),
        command: Command::NotStarted,
        launch: None,
        shutdown: None,
        sweep: Sweep::new(Default::default(), foreign.clone()),
        possible_stop: None,
        foreign,
        age: Age::Young,
        code_pages,
        has_reaped_orphan: false,
        kernel_reaps: false,
        has_more_exits: false,
        faults: FaultTimes::default(),
        saved: None,
        log_throttle: LogThrottle::default(),
        interrupts: Interrupts::default(),
    }));

    if let Some(progress) = options.resume_command {
        if let Err(why) = wrapper.resume(progress, options.fault.unwrap_or_default()) {
            return rescue::give_up(&why, Platform::Container, wrapper.foreign.clone());
        }
    } else if wrapper.wrap.pause {
        open_own_program();
        wrapper.close_inherited();
        // The file system of the working directory could not be unmounted otherwise.
        let _ = std::env::set_current_dir("/");
    } else {
        let mut launch = Launch::new(options.command, signal_state);
        if wrapper.wrap.peer.is_some_and(CompatInit::changes_to_root_directory) {
            // This comes before the change of directory: without `/proc`, our program is opened by its path, which may
            // be relative.
            open_own_program();
            launch.leave_working_directory();
        }
        wrapper.launch = Some(launch);
    }

    wrapper.run(options.drill)
}

impl Wrapper {
    /// The event loop. With `injects_faults`, certain signals crash PID 1 to test its recovery.
    fn run(&mut self, injects_faults: bool) -> u8 {
        loop {
            self.start();
            if let Some(status) = self.advance_shutdown() {
                return status;
            }
            self.save_progress();

            self.sleep();

            if let Some(received) = self.signals.next() {
                if injects_faults {
                    fault_injection::inject_for_signal(received.signal);
                }
                self.handle_signal(received);
            }
            self.handle_exits();
        }
    }

    fn compat(&self) -> Compat<'_> {
        Compat(&self.wrap)
    }

    /// Creates the process of the command, if that is still to be done.
    fn start(&mut self) {
        let Some(launch) = &self.launch else { return };
        match self.spawn_command(launch) {
            Ok(child) => {
                self.compat().log_start(&child);
                self.command = Command::Running(child);
                self.launch = None;
                self.close_inherited();
            }
            Err(errno) => self.handle_failed_fork(unit::Errno(errno as i32)),
        }
    }

    fn spawn_command(&self, launch: &Launch) -> Result<Child, Errno> {
        let mut program = launch.program()?;
        self.compat().prepare(&mut program);
        Child::start(program)
    }

    fn handle_failed_fork(&mut self, errno: unit::Errno) {
        if errno.is_lasting() {
            log::error!("{}", messages::command_not_forked(errno));
            self.wrap.not_run = true;
            self.command = Command::Exited(self.wrap.status(CANNOT_EXECUTE));
            self.begin_shutdown();
        } else if self.log_throttle.admit(time(), FORK_THROTTLE_KEY) {
            log::warn!("{}", messages::command_not_forked(errno));
        }
    }

    /// Closes the descriptors that PID 1 has inherited. Otherwise the reader of an inherited pipe would never get EOF.
    fn close_inherited(&self) {
        let child = match &self.command {
            Command::Running(child) => child.descriptors(),
            Command::NotStarted | Command::Exited(_) => [None; 2],
        };
        let own = [Some(self.signals.as_raw_fd()), reexec::own_program()];
        descriptor::close_inherited_except(own.into_iter().chain(child).flatten());
    }

    /// Waits for a signal, for the exit of the command, or for the next deadline. The loop waits nowhere else.
    fn sleep(&mut self) {
        let is_idle = !self.has_more_exits && self.shutdown.is_none() && self.launch.is_none();
        if is_idle && self.age == Age::Settled && self.code_pages == CodePages::Trim {
            self.age = Age::Trimmed;
            // Any further work before the wait would map the pages again.
            memory::trim();
        }

        let limit = match self.shutdown {
            _ if self.has_more_exits => Some(Duration::ZERO),
            Some(shutdown) => {
                let deferred = self.sweep.deadline(shutdown.time_left(time(), self.limits));
                Some(deferred.unwrap_or(shutdown.deadline).min(shutdown.deadline).since(time()))
            }
            None if self.launch.is_some() => Some(RETRY_DELAY),
            None => (self.age == Age::Young).then_some(SETTLE_DELAY),
        };
        let timed_out = !self.wait(limit);
        if timed_out && is_idle && self.age == Age::Young {
            self.settle();
        }
    }

    /// Returns whether a descriptor was ready within `limit`.
    fn wait(&mut self, limit: Option<Duration>) -> bool {
        self.wait.clear();
        self.wait.add(self.signals.as_raw_fd());
        if let Command::Running(child) = &self.command {
            child.watch(&mut self.wait, self.wrap.reports_exits());
        }

        self.wait.sleep(limit).unwrap_or_else(|errno| {
            log::warn!("unable to wait: {}; trying again", errno.desc());
            // ENOMEM: sleep without descriptors, which takes no memory, then treat all as ready.
            let _ = Wait::default().sleep(Some(RETRY_DELAY));
            true
        })
    }

    /// Prepares for a long run: opens our own program for the recovery from a fault.
    fn settle(&mut self) {
        self.age = Age::Settled;
        logger::reopen();
        self.read_exec_outcome();
        open_own_program();
        // The first read of the clock faults in the pages of the vDSO, which would delay a stop signal.
        time();
    }

    /// Leaves the reaping to the kernel, if it can do that.
    fn let_kernel_reap(&mut self) {
        // The kernel does not report the exits of orphans, so PID 1 reaps by itself if it has to log those exits.
        if !self.wrap.reports_exits() && reaping::prefers_kernel() && pidfd::supports_kernel_reaping() {
            self.kernel_reaps = match &mut self.command {
                Command::Running(child) => child.open_pidfd(),
                Command::NotStarted | Command::Exited(_) => true,
            };
        }
        if self.kernel_reaps {
            self.save_progress();
            signal::enable_kernel_reaping();
            // The kernel does not reap a child that has exited before this call, so the loop checks once more.
            self.has_more_exits = true;
        }
    }

    fn handle_signal(&mut self, received: Received) {
        let Received { signal: number, pid, user, .. } = received;
        // The write of ours that caused the signal has already returned an error.
        if [SIGPIPE, SIGXFSZ].contains(&number) && pid == process::own_pid() {
            return;
        }

        if number == SIGTERM && received.value == Some(FORCE_SHUTDOWN) {
            self.handle_request(pid);
            return self.hurry();
        }
        let is_ctrl_c = number == SIGINT && self.interrupts.is_ctrl_c(received.kernel, pid);
        let hurries = is_ctrl_c && self.shutdown.is_some() && self.wrap.passes(number).is_some();

        match meaning(number, if self.wrap.pause { Mode::Pause } else { Mode::Command }) {
            SignalAction::Forward if self.wrap.shuts_down(number) && self.shutdown.is_none() => self.begin_shutdown(),
            SignalAction::Forward => self.forward(number, pid),
            SignalAction::Shutdown(_) => {
                if self.log_throttle.admit(time(), number) {
                    log::info!("pid {pid} user {user} asks to shut down ({})", name(Signal(number)));
                }
                self.handle_request(pid);
            }
            SignalAction::Ignore(reason) if self.log_throttle.admit(time(), number) => {
                log::info!("{} from pid {pid} user {user} is ignored: {reason}", name(Signal(number)));
            }
            _ => {}
        }
        if hurries {
            self.hurry();
        }
    }

    /// Sends the command this signal, or the one that replaces it according to `--rewrite`.
    fn forward(&mut self, number: i32, sender: i32) {
        self.compat().log(LogEvent::Received(Signal(number)));
        let passed = self.wrap.passes(number);
        match (passed, &self.command) {
            (None, _) => log::debug!("{} is dropped, as asked", name(Signal(number))),
            (Some(passed), Command::Running(child)) => {
                log::debug!("passing {} on to pid {}", name(passed), child.pid);
                if self.wrap.stops(number) && self.wrap.recipient() == Recipient::Group {
                    self.sweep.record_stop(child.pid, passed.0);
                }
                // A terminal stops the whole group, so SIGCONT goes to the whole group.
                child.signal(passed, if passed == Signal::CONT { Recipient::Group } else { self.wrap.recipient() });
                if self.wrap.stops(number) {
                    self.handle_forwarded_stop(number, sender);
                }
            }
            (Some(_), _) if self.wrap.stops(number) => self.handle_request(sender),
            (Some(passed), _) if wrap_options::ends(passed) && self.shutdown.is_none() => self.begin_shutdown(),
            (Some(_), _) => {}
        }

        self.compat().log(LogEvent::Forwarded(Signal(number), passed));
        self.compat().stop_at(number);
    }

    /// Notes that the running command was asked to stop, which decides how much time its orphans get.
    fn handle_forwarded_stop(&mut self, number: i32, sender: i32) {
        if number == SIGTERM {
            self.limits.grant(requester(sender));
            self.possible_stop = None;
        } else if self.shutdown.is_some() {
            self.handle_request(sender);
        } else {
            let expires = time() + self.wrap.grace().unwrap_or(STOP_SIGNAL_WINDOW);
            self.possible_stop = Some(PossibleStop { requester: requester(sender), expires });
        }
    }

    /// Handles a request to shut down. A further one hurries nothing: a `preStop` hook or a script may ask before the
    /// runtime does.
    fn handle_request(&mut self, sender: i32) {
        self.limits.grant(requester(sender));
        match &mut self.shutdown {
            None => self.begin_shutdown(),
            Some(shutdown) => shutdown.extend(self.limits),
        }
    }

    fn hurry(&mut self) {
        if let Some(shutdown) = &mut self.shutdown {
            log::warn!("{}", if shutdown.repeats == 0 { messages::HURRIED } else { messages::FORCED });
            shutdown.hurry(time());
        }
    }

    fn begin_shutdown(&mut self) {
        if let Command::Running(child) = &self.command {
            let stop_signal = self.wrap.passes(SIGTERM);
            if let Some(Signal(number)) = stop_signal
                && self.wrap.recipient() == Recipient::Group
            {
                self.sweep.record_stop(child.pid, number);
                self.possible_stop = None;
            }
            for signal in stop_signal.into_iter().chain([Signal::CONT]) {
                child.signal(signal, self.wrap.recipient());
            }
        }
        log::info!("{}", messages::shutting_down(Goal::Exit));
        self.launch = None;
        self.shutdown = Some(Shutdown::begin(time(), self.limits, matches!(self.command, Command::Running(_))));

        // From now on the exit of every child counts.
        if self.kernel_reaps {
            self.kernel_reaps = false;
            signal::disable_kernel_reaping();
        }
    }

    /// Logs the result of the command's exec, if there is one now.
    fn read_exec_outcome(&mut self) {
        let Command::Running(child) = &mut self.command else { return };
        let Some(outcome) = child.read_exec_outcome() else { return };

        let failure = outcome.as_ref().err().map(|error| Errno::from_raw(error.errno.0));
        Compat(&self.wrap).log_exec(child, failure);
        if let Err(error) = outcome {
            self.wrap.not_run = true;
            log::error!("{}", messages::command_not_started(&child.program, &error));
        }
    }

    /// Reaps the children that have exited, and learns whether the kernel has reaped the command.
    fn handle_exits(&mut self) {
        if self.wrap.reports_exits() {
            self.read_exec_outcome();
        }
        if let Command::Running(child) = &self.command
            && let Some(how) = child.reaped_by_kernel(&self.wait)
        {
            self.handle_exit(child.pid, how);
        }
        let has_more_exits = std::mem::take(&mut self.has_more_exits);
        if self.kernel_reaps && !has_more_exits {
            return;
        }

        for _ in 0..MAX_EXITS_PER_TURN {
            let Some((pid, how)) = process::reap_any() else { return };
            self.handle_exit(pid, how);
        }
        self.has_more_exits = true;
    }

    /// Handles a child that was reaped.
    fn handle_exit(&mut self, pid: i32, how: ExitReason) {
        self.read_exec_outcome();
        self.sweep.forget(pid);
        let status = match &self.command {
            Command::Running(child) if child.pid == pid => child.status(how),
            _ => {
                self.compat().log_orphan(pid, how);
                if !self.has_reaped_orphan && self.shutdown.is_none() && self.launch.is_none() {
                    self.has_reaped_orphan = true;
                    self.settle();
                    self.let_kernel_reap();
                }
                return;
            }
        };

        match self.possible_stop {
            Some(stop) if stop.expires < time() => self.sweep.forget_stops(),
            Some(stop) => self.limits.grant(stop.requester),
            None => {}
        }

        // The keys of a terminal would go to the group of the command, and no Ctrl-C could hurry the shutdown.
        terminal::take_foreground_from(0, pid);
        self.compat().command_exited(pid, how);
        self.command = Command::Exited(self.wrap.status(status));
        match &mut self.shutdown {
            Some(shutdown) => shutdown.command_exited(time(), self.limits),
            None => self.begin_shutdown(),
        }
    }

    /// Performs the steps of the shutdown that are due. Returns the exit status once the shutdown is complete.
    fn advance_shutdown(&mut self) -> Option<u8> {
        loop {
            let mut shutdown = self.shutdown?;
            let is_complete = match shutdown.step {
                Step::StopCommand | Step::KillCommand => false,
                Step::StopOrphans => !self.signal_orphans(Signal::TERM, shutdown),
                Step::KillOrphans => !self.signal_orphans(Signal::KILL, shutdown),
                Step::GiveUp => true,
            };
            if is_complete {
                log::info!("{}", messages::down(Goal::Exit, time().since(shutdown.began)));
                return Some(self.exit_status(shutdown.step));
            }

            let step = shutdown.advance(time(), self.limits)?;
            self.shutdown = Some(shutdown);
            match (step, &self.command) {
                (Step::KillCommand, Command::Running(child)) => {
                    let is_forced = shutdown.repeats > 1;
                    log::warn!("{}", messages::killing("main", time().since(shutdown.began), is_forced));
                    // Unless the shutdown is forced, only the command is killed. The rest of its group become orphans,
                    // which have their own grace period.
                    child.signal(Signal::KILL, if is_forced { self.wrap.recipient() } else { Recipient::Child });
                }
                (Step::StopOrphans, Command::Running(child)) => {
                    log::error!("{}", messages::stuck("main", unit::Pid(child.pid), refused_signals::has_occurred()));
                }
                (Step::KillOrphans, _) => log::warn!("{}", messages::KILLING_ORPHANS),
                _ => {}
            }
        }
    }

    /// Sends `signal` to the children that have not got it yet. Returns whether any is left.
    fn signal_orphans(&mut self, signal: Signal, shutdown: Shutdown) -> bool {
        if self.compat().leaves_orphans() || !process::has_children() {
            return false;
        }

        // Listing the children takes time, and the command's status must not be lost meanwhile.
        self.save_progress();
        match self.sweep.signal(signal.0, shutdown.time_left(time(), self.limits), |_| false) {
            Some(left) => left > 0,
            None => sweep::any_process_left(),
        }
    }

    /// The exit status of PID 1, which is that of the command. If the command has not exited or never started, the
    /// status is 1 if something had to be killed.
    fn exit_status(&self, last_step: Step) -> u8 {
        match self.command {
            Command::Exited(status) => status,
            Command::NotStarted if last_step == Step::StopOrphans => exit::OK,
            Command::NotStarted | Command::Running(_) => self.wrap.status(1),
        }
    }
}
