//! The decisions of PID 1, and the formats that it shares with `logd` and `initctl`. Pure: the caller passes the time
//! and the events, and performs the actions.
//!
//! - [`unit`](mod@unit): the unit table (`table`), its `parser`, the state machine of all units and of the shutdown
//!   (`machine`), and its `snapshot`.
//! - [`boot`]: the plan of mounts, devices and kernel modules before the first unit; whether PID 1 may manage its
//!   cgroup.
//! - [`control`]: the meaning of signals, the encoding of requests, the rules for a command without a table, and the
//!   status document.
//! - [`logs`]: the formats that `logd` writes and `initctl` reads.
//! - [`jobs`]: the syntax of `schedule`, which jobs are due, and whether a run has ended. PID 1 only validates the
//!   syntax.
//!
//! # The state machine
//!
//! - `Machine::handle` records an event.
//! - `Machine::next` evaluates the units on the agenda, dependencies first, until none changes. It returns one action
//!   at a time, so every decision uses current facts.
//! - The agenda (`unit/machine/agenda.rs`) holds the units that changed, their dependencies and dependents, and those
//!   whose deadline has passed. So the cost of an iteration does not depend on the number of units.
//!   `unit/machine/runtimes.rs` is the only way to change a unit. In the simulation, each iteration ends by evaluating
//!   all units, which must find no further change.
//! - The caller reads `Machine::deadline` after each iteration. There are no timers to cancel.
//!
//! # Left out on purpose
//!
//! - **A default `give-up`.** An unattended node must retry forever, every 30 s.
//! - **Breaking dependency cycles at boot.** A table with a cycle is refused, and a machine runs its last good table.
//! - **An immediate reboot after seven Ctrl-Alt-Del within 2 s, as in systemd.** Here the second Ctrl-Alt-Del shortens
//!   all timeouts, and the third kills.
//! - **A control directory.** Requests are queued signals, so no file can fill a disk, be forged or be left behind.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::expect_used, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod boot;
pub mod control;
pub mod jobs;
pub mod logs;
pub mod unit;
