//! The last resort: a minimal reaper that takes over the children of a crashed PID 1. It shares no code with the event
//! loop, and knows no units. It reaps, and shuts down on a signal.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::libc::{SIGINT, SIGKILL, SIGPWR, SIGQUIT, SIGTERM};

use super::SPARE_OPTION;
use crate::children::sweep::{self, ForeignChild, Sweep};
use crate::common::logger;
use crate::common::platform::Platform;
use base::signal::RTMIN;
use sys::machine::power;
use sys::process::{self, exit};
use sys::program::reexec;
use sys::{Signals, Wait, clock, descriptor, signal};

/// The time from SIGTERM to SIGKILL: within the 10 s that container managers give.
const TERM_GRACE: Duration = Duration::from_secs(9);
const KILL_TIMEOUT: Duration = Duration::from_millis(500);
/// The exit status: an internal error.
const EXIT_STATUS: u8 = 70;

/// Installs the handlers for panics and faults. They log one line. Then this process continues from the last snapshot,
/// if there is one, or becomes a minimal reaper under the same pid, which does not signal `foreign`.
pub fn arm(platform: Platform, foreign: &[ForeignChild]) {
    reexec::install_fault_handler(reaper_arguments(platform, foreign), logger::console());

    let foreign = foreign.to_vec();
    std::panic::set_hook(Box::new(move |panic| {
        logger::to_console();
        let payload = panic.payload();
        let cause = match payload.downcast_ref::<&str>() {
            Some(text) => Some(*text),
            None => payload.downcast_ref::<String>().map(String::as_str),
        };
        let at = panic.location().map_or_else(String::new, |at| format!(" at {}:{}", at.file(), at.line()));

        let next = if reexec::can_resume() {
            "taking up where it was"
        } else {
            "keeping the children and reaping, no unit is started again"
        };
        logger::text(&format!(
            "{}: error: unable to go on: {}{at}; {next}\n",
            logger::PROGRAM,
            cause.unwrap_or("a panic"),
        ));

        let errno = reexec::recover_from_panic();
        logger::text(&format!(
            "{}: warning: unable to run our own program again: {}; reaping in the broken one\n",
            logger::PROGRAM,
            errno.desc()
        ));
        exit(reap(platform, foreign.clone()));
    }));
}

/// The arguments that start our program as the reaper.
fn reaper_arguments(platform: Platform, foreign: &[ForeignChild]) -> Vec<CString> {
    let fixed = [logger::PROGRAM, "--mode", platform.word(), "--rescue"];
    let spared = foreign.iter().map(|child| format!("{SPARE_OPTION}{child}"));
    let words = fixed.map(str::to_owned).into_iter().chain(spared);
    words.filter_map(|word| CString::new(word).ok()).collect()
}

/// `--rescue`: reaps in the place of a crashed init. Returns the exit status.
pub fn run(platform: Platform, foreign: Vec<ForeignChild>) -> u8 {
    process::set_name(c"clusteros-init");
    reap(platform, foreign)
}

/// Logs `why` PID 1 cannot continue after a re-exec, and only reaps from now on. Returns the exit status.
pub fn give_up(why: &str, platform: Platform, foreign: Vec<ForeignChild>) -> u8 {
    reexec::set_resume_argv(None);
    log::error!("unable to go on: {why}; keeping the children and reaping, no unit is started again");
    reap(platform, foreign)
}

/// Reaps until a shutdown signal arrives. Then terminates every child except `foreign`, and returns the exit status, or
/// reboots the machine.
pub fn reap(platform: Platform, foreign: Vec<ForeignChild>) -> u8 {
    if process::own_pid() != 1 {
        let _ = process::become_subreaper();
    }

    // In the crashed program itself, the kernel may still reap the children, and would not report their exits.
    signal::disable_kernel_reaping();

    let signals = Signals::open();
    let mut wait = Wait::default();
    let mut sweep = Sweep::new(BTreeSet::new(), foreign);
    let mut deadline = None;
    let mut killing = false;

    loop {
        while let Some((pid, _)) = process::peek_exited() {
            process::reap(pid);
            sweep.forget(pid);
        }

        if let Some(until) = deadline {
            let wanted = if killing { SIGKILL } else { SIGTERM };
            let all_gone = match sweep.signal(wanted, Duration::ZERO, |_| false) {
                Some(left) => left == 0,
                None => !sweep::any_process_left(),
            };
            if all_gone {
                break;
            }
            if clock::boottime() >= until {
                if killing {
                    break;
                }
                killing = true;
                deadline = Some(clock::deadline_after(KILL_TIMEOUT));
                continue;
            }
        }

        let limit = deadline.map(|until| Duration::from_nanos(until.saturating_sub(clock::boottime())));
        wait.clear();
        match &signals {
            Ok(signals) => {
                wait.add(signals.as_raw_fd());
                let _ = wait.sleep(limit);
            }
            // Without a descriptor for signals, a pending SIGCHLD does not end the wait, so children are checked once a
            // second.
            Err(_) => {
                let _ = wait.sleep(Some(Duration::from_secs(1)));
            }
        }

        while let Some(received) = signals.as_ref().ok().and_then(Signals::next) {
            if is_shutdown_signal(received.signal) && deadline.is_none() {
                deadline = Some(clock::deadline_after(TERM_GRACE));
                // Close our ends of the log pipes. `logd` exits only when no process can write to it any more, so it
                // would otherwise use up the grace period.
                descriptor::close_all_but(signals.as_ref().map_or(-1, AsRawFd::as_raw_fd));
            }
        }
    }

    match platform {
        Platform::Container => EXIT_STATUS,
        Platform::Appliance => {
            power::sync_with_timeout(Duration::from_secs(10), &mut |_| {});
            if process::own_pid() == 1 {
                power::reboot_with(power::RebootMode::RB_AUTOBOOT);
            }
            EXIT_STATUS
        }
    }
}

/// Whether the signal requests a shutdown: TERM, INT, QUIT, PWR, and the real-time signals that container managers send
/// to an init.
fn is_shutdown_signal(number: i32) -> bool {
    [SIGTERM, SIGINT, SIGQUIT, SIGPWR].contains(&number) || (RTMIN + 3..=RTMIN + 6).contains(&number)
}
