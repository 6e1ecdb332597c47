//! Catches signals with a self-pipe, which wakes the event loop.

use std::io::{self, Read};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGALRM, SIGCHLD, SIGHUP, SIGINT, SIGIO, SIGTERM, SIGUSR1, SIGUSR2};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGINT: exit. By default, leave the cluster first.
    Interrupt,
    /// SIGTERM: exit. If configured, leave the cluster first.
    Terminate,
    /// SIGHUP: read the configuration again.
    Hangup,
    /// SIGCHLD: a child has exited.
    Child,
    /// SIGUSR1: print the counters.
    Counters,
}

#[derive(Debug)]
pub struct Signals {
    flags: [(Signal, Arc<AtomicBool>); 5],
    woken: UnixStream,
}

impl Signals {
    /// Installs the handlers.
    pub fn catch() -> io::Result<Signals> {
        let (waker, woken) = UnixStream::pair()?;
        woken.set_nonblocking(true)?;

        let signals = [Signal::Interrupt, Signal::Terminate, Signal::Hangup, Signal::Child, Signal::Counters];
        let flags = signals.map(|signal| (signal, Arc::new(AtomicBool::new(false))));
        for ((_, flag), number) in flags.iter().zip([SIGINT, SIGTERM, SIGHUP, SIGCHLD, SIGUSR1]) {
            // In this order, the flag is already set when the pipe wakes the loop.
            signal_hook::flag::register(number, Arc::clone(flag))?;
            signal_hook::low_level::pipe::register(number, waker.try_clone()?)?;
        }

        // By default these signals terminate a process, but not a Go program such as `serf agent`. They are caught
        // instead of ignored, since the event handlers would inherit `SIG_IGN`.
        for number in [SIGUSR2, SIGALRM, SIGIO] {
            signal_hook::flag::register(number, Arc::default())?;
        }
        Ok(Signals { flags, woken })
    }

    /// A descriptor that is readable when a signal has arrived.
    pub fn fd(&self) -> RawFd {
        self.woken.as_raw_fd()
    }

    /// Returns the signals that have arrived since the last call, each once.
    pub fn take(&self) -> Vec<Signal> {
        // Discards the bytes that have woken the loop.
        let mut bytes = [0; 64];
        while matches!((&self.woken).read(&mut bytes), Ok(1..)) {}

        let mut arrived = Vec::new();
        for (signal, flag) in &self.flags {
            let was_set = flag.swap(false, Ordering::SeqCst);
            if was_set {
                arrived.push(*signal);
            }
        }
        arrived
    }
}
