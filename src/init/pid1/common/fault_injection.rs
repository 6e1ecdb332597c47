//! Crashes PID 1 on purpose, so that its recovery can be tested. Does nothing in release builds.

use std::sync::atomic::{AtomicI32, Ordering};

use base::signal::RTMAX;
use sys::program::reexec::{Fault, fault};

/// A point in the event loop at which a fault can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// A process was created, but the state machine has not got the event yet.
    AfterSpawn = 1,
    /// The state machine has handled the exit of a process, which is not reaped yet.
    BeforeReap = 2,
    /// A snapshot is about to be saved.
    BeforeSnapshot = 3,
}

/// The [`Point`] at which PID 1 crashes next; 0 for none.
static ARMED_POINT: AtomicI32 = AtomicI32::new(0);

/// Crashes PID 1 for `RTMAX`, `RTMAX-1` and so on: by a panic, by each kind of fault, or later at each [`Point`].
pub fn inject_for_signal(signal: i32) {
    if !cfg!(debug_assertions) {
        return;
    }
    match RTMAX.saturating_sub(signal) {
        #[cfg_attr(not(test), expect(clippy::disallowed_methods, reason = "it tests the recovery from a panic"))]
        0 => std::panic::panic_any("a drill"),
        1 => fault(Fault::Address),
        2 => fault(Fault::Bus),
        3 => fault(Fault::Abort),
        4 => fault(Fault::Arithmetic),
        5 => fault(Fault::Instruction),
        6 => fault(Fault::Stack),
        7 => fault(Fault::Memory),
        8 => fault(Fault::Twice),
        9 => ARMED_POINT.store(Point::AfterSpawn as i32, Ordering::Relaxed),
        10 => ARMED_POINT.store(Point::BeforeReap as i32, Ordering::Relaxed),
        11 => ARMED_POINT.store(Point::BeforeSnapshot as i32, Ordering::Relaxed),
        _ => {}
    }
}

/// Crashes PID 1 if [`inject_for_signal`] has chosen this point.
pub fn at(point: Point) {
    if cfg!(debug_assertions) && ARMED_POINT.load(Ordering::Relaxed) == point as i32 {
        fault(Fault::Address);
    }
}
