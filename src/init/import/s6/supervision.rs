//! The state of one service as `s6-supervise` has it, and the formats of its files.
//!
//! PID 1 starts and stops the processes. The commands of the service's unit tell of each [`Report`], and s6's tools send
//! commands of one letter. Both change the [`Supervised`] state, and have [`Effect`]s. Times are since the Unix epoch.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use base::Signal;
use base::signal::parse;
use units::unit::Operation;

/// The size of `supervise/status` in s6 2.13. Other versions read only the first 35 bytes.
pub const STATUS_BYTES: usize = 43;
/// The size of an entry of `supervise/death_tally`.
pub const DEATH_BYTES: usize = 14;
/// The label of the Unix epoch in TAI64, with today's 37 leap seconds.
const TAI_EPOCH: u64 = (1 << 62) + 37;
/// The pause before a restart. If the service was ready, the pause is counted from then.
const PAUSE: Duration = Duration::from_secs(1);

const PAUSED: u8 = 1;
const FINISHING: u8 = 2;
const WANTED_UP: u8 = 4;
const READY: u8 = 8;

/// What has happened to the processes of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// `run` or `up` is about to be executed.
    Started { pid: i32 },
    /// The service has notified its readiness, or `up` has succeeded.
    Ready,
    /// PID 1 is about to stop the unit.
    Stopping,
    /// `run` or `up` has exited, as `wait` would tell it.
    Exited { wait_status: u16 },
    /// `finish` or `down` has exited. `is_final`: it has exited with 125, or `up` has failed.
    Finished { is_final: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Ask PID 1.
    Request(Operation),
    /// Signal the process.
    Signal(Signal),
    /// Signal its process group.
    SignalGroup(Signal),
    /// Send the process its `down-signal`.
    SignalDown,
    /// Send the process its `reload-signal`.
    SignalReload,
    /// Kill the process, if it still runs after its `timeout-kill`.
    LimitStop,
    /// Call [`Supervised::end_pause`] after this time.
    Pause(Duration),
    /// Let the unit's `finish` command exit.
    Release,
    /// Write the status, and then send these letters to the FIFOs in `event`.
    Announce(&'static str),
    /// Create or remove the file `down`.
    MarkDown(bool),
    /// Add the exit to the death tally.
    Tally,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Down,
    Up,
    Finishing,
}

/// What PID 1 is about to do with the unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Pending {
    #[default]
    Nothing,
    Start,
    Stop,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Supervised {
    is_oneshot: bool,
    /// Whether it is ready only when it says so.
    notifies: bool,
    phase: Phase,
    pending: Pending,
    pid: i32,
    /// The last exit, as `wait` returns it.
    wait_status: u16,
    wants_up: bool,
    /// Whether the next run is the last, after `s6-svc -o`.
    runs_once: bool,
    is_paused: bool,
    /// When the process started or exited.
    since: Duration,
    /// When it became ready, or when `finish` exited.
    ready_since: Option<Duration>,
    /// When the last run became ready.
    last_ready: Option<Duration>,
}

impl Supervised {
    /// A service that is down.
    pub fn new(is_oneshot: bool, notifies: bool, now: Duration) -> Supervised {
        Supervised { is_oneshot, notifies, since: now, ready_since: Some(now), ..Supervised::default() }
    }

    /// Continues from `status`, which an earlier supervisor has written.
    pub fn resume(&mut self, status: &[u8; STATUS_BYTES]) -> Vec<Effect> {
        let number = |from: usize, to: usize| status[from..to].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let time = |at| Duration::from_secs(number(at, at + 8).saturating_sub(TAI_EPOCH));
        let has = |flag| status[STATUS_BYTES - 1] & flag != 0;

        self.since = time(0);
        self.ready_since = has(READY).then(|| time(12));
        self.last_ready = self.ready_since;
        self.pid = number(24, 32) as i32;
        self.wait_status = number(40, 42) as u16;
        self.wants_up = has(WANTED_UP);
        self.is_paused = has(PAUSED);
        self.phase = match self.pid {
            0 => Phase::Down,
            _ if has(FINISHING) => Phase::Finishing,
            _ => Phase::Up,
        };
        if self.phase == Phase::Down && self.wants_up { vec![Effect::Pause(PAUSE)] } else { Vec::new() }
    }

    /// The pid of `run` or `up`, as long as that runs.
    pub fn pid(&self) -> Option<i32> {
        let has_exited = self.is_oneshot && self.ready_since.is_some();
        (self.phase == Phase::Up && !has_exited).then_some(self.pid)
    }

    /// The pid of the last `run`, until its `finish` has exited.
    pub fn last_pid(&self) -> i32 {
        self.pid
    }

    pub fn is_up(&self) -> bool {
        self.phase == Phase::Up
    }

    pub fn is_ready(&self) -> bool {
        self.is_up() && (self.ready_since.is_some() || !self.notifies)
    }

    /// Whether neither `run` nor `finish` runs.
    pub fn is_down(&self) -> bool {
        self.phase == Phase::Down
    }

    /// Performs a command of `s6-svc`. In a shutdown, PID 1 takes no request.
    pub fn command(&mut self, letter: u8, is_shutdown: bool) -> Vec<Effect> {
        let mut effects = match letter {
            b'U' => vec![Effect::MarkDown(false)],
            b'D' | b'Q' => vec![Effect::MarkDown(true)],
            _ => Vec::new(),
        };

        match letter {
            b'u' | b'U' | b'o' => {
                self.wants_up = letter != b'o';
                if self.phase == Phase::Down || (self.pending == Pending::Stop && self.wants_up) {
                    self.runs_once = letter == b'o';
                    effects.extend(self.start(is_shutdown));
                }
            }
            b'O' | b'Q' if self.phase != Phase::Down && self.pending == Pending::Nothing => self.wants_up = false,
            b'd' | b'D' | b'O' | b'Q' => effects.extend(self.stop(is_shutdown)),
            _ if self.pid().is_some() => effects.extend(self.signal(letter)),
            _ => {}
        }
        effects.push(Effect::Announce(""));
        effects
    }

    fn start(&mut self, is_shutdown: bool) -> Vec<Effect> {
        if is_shutdown {
            return Vec::new();
        }
        // PID 1 does not start a service again that is `done`, but it restarts a unit in any state.
        let is_idle = self.phase == Phase::Down && self.pending != Pending::Start;
        let operation = if is_idle { Operation::Restart } else { Operation::Start };
        self.pending = Pending::Start;
        vec![Effect::Request(operation), Effect::Release]
    }

    fn stop(&mut self, is_shutdown: bool) -> Vec<Effect> {
        self.wants_up = false;
        if !is_shutdown {
            self.pending = Pending::Stop;
            return vec![Effect::Request(Operation::Stop), Effect::Release];
        }
        match self.pid() {
            Some(_) if !self.is_oneshot => vec![Effect::SignalDown, Effect::Signal(Signal::CONT), Effect::LimitStop],
            _ => Vec::new(),
        }
    }

    fn signal(&mut self, letter: u8) -> Option<Effect> {
        let name = match letter {
            b'r' => return Some(Effect::SignalDown),
            b'l' if !self.is_oneshot => return Some(Effect::SignalReload),
            b'a' => "ALRM",
            b'b' => "ABRT",
            b'q' => "QUIT",
            b'h' => "HUP",
            b'k' | b'K' => "KILL",
            b't' => "TERM",
            b'i' => "INT",
            b'1' => "USR1",
            b'2' => "USR2",
            b'y' => "WINCH",
            b'p' | b'P' => "STOP",
            b'c' | b'C' => "CONT",
            _ => return None,
        };
        if matches!(name, "STOP" | "CONT") {
            self.is_paused = name == "STOP";
        }
        parse(name).map(if letter.is_ascii_uppercase() { Effect::SignalGroup } else { Effect::Signal })
    }

    pub fn report(&mut self, report: Report, now: Duration, is_shutdown: bool) -> Vec<Effect> {
        match report {
            Report::Started { pid } => {
                self.phase = Phase::Up;
                self.pid = pid;
                self.since = now;
                self.ready_since = None;
                self.last_ready = None;
                self.wants_up = !std::mem::take(&mut self.runs_once);
                self.pending = Pending::Nothing;
                vec![Effect::Announce("u")]
            }
            Report::Ready if self.phase == Phase::Up => {
                self.ready_since = Some(now);
                self.last_ready = Some(now);
                vec![Effect::Announce("U")]
            }
            Report::Ready => Vec::new(),
            Report::Stopping => {
                // A restart begins with a stop.
                if self.pending != Pending::Start || is_shutdown {
                    self.pending = Pending::Stop;
                    self.wants_up = false;
                }
                let limit = (self.phase == Phase::Up && !self.is_oneshot).then_some(Effect::LimitStop);
                limit.into_iter().chain([Effect::Announce("")]).collect()
            }
            Report::Exited { wait_status } => {
                self.phase = Phase::Finishing;
                self.wait_status = wait_status;
                self.since = now;
                self.ready_since = None;
                self.is_paused = false;
                vec![Effect::Tally, Effect::Announce("d")]
            }
            Report::Finished { is_final } => self.finished(is_final, now, is_shutdown),
        }
    }

    fn finished(&mut self, is_final: bool, now: Duration, is_shutdown: bool) -> Vec<Effect> {
        self.phase = Phase::Down;
        self.pid = 0;
        self.ready_since = Some(now);
        self.wants_up &= !is_final && !self.is_oneshot;

        let mut effects = vec![Effect::Announce(if is_final { "OD" } else { "D" })];
        if is_shutdown || self.is_oneshot || self.pending != Pending::Nothing {
            effects.push(Effect::Release);
        } else if self.wants_up {
            let served = self.last_ready.map_or(Duration::ZERO, |ready| now.saturating_sub(ready));
            effects.push(Effect::Pause(PAUSE.saturating_sub(served)));
            effects.extend(self.is_done().then_some(Effect::Release));
        } else {
            effects.extend(self.stop(false));
        }
        effects
    }

    /// Whether PID 1 takes the last exit for a success, and so does not restart the unit by itself.
    fn is_done(&self) -> bool {
        self.wait_status == 0 && (self.last_ready.is_some() || !self.notifies)
    }

    /// Ends the pause before a restart.
    pub fn end_pause(&mut self, is_shutdown: bool) -> Vec<Effect> {
        let is_due = self.phase == Phase::Down && self.wants_up && self.pending == Pending::Nothing;
        if is_due && self.is_done() { self.start(is_shutdown) } else { vec![Effect::Release] }
    }

    /// The content of `supervise/status`. s6 2.13 has the process group at offset 32, where other versions have the
    /// exit and the flags. It casts those eight bytes to a pid, so one file serves all versions.
    pub fn status(&self) -> Vec<u8> {
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        let flags = flag(PAUSED, self.is_paused)
            | flag(FINISHING, self.phase == Phase::Finishing)
            | flag(WANTED_UP, self.wants_up)
            | flag(READY, self.ready_since.is_some());
        let [high, low] = self.wait_status.to_be_bytes();
        let pid = self.pid.to_be_bytes();

        let times = [tai(self.since), tai(self.ready_since.unwrap_or(self.since))].concat();
        [&times[..], &[0; 4], &pid, &[high, low, flags, 0], &pid, &[high, low, flags]].concat()
    }

    /// The entry of the last exit in `supervise/death_tally`.
    pub fn death(&self) -> Vec<u8> {
        let [code, signal] = self.wait_status.to_be_bytes();
        let signal = signal & 0x7f;
        [&tai(self.since)[..], &[if signal == 0 { code } else { 128 + signal }, signal]].concat()
    }
}

/// A time in the format TAI64N.
fn tai(time: Duration) -> Vec<u8> {
    [&(TAI_EPOCH + time.as_secs()).to_be_bytes()[..], &time.subsec_nanos().to_be_bytes()].concat()
}
