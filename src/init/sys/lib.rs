//! Raw system calls for the other crates. This is the only crate with `unsafe`. It makes no decisions.
//!
//! Functions that PID 1 calls here never block, unless their names say so ([`poll::Wait::sleep`]).
//!
//! # Starting a process
//!
//! A child without attributes shares PID 1's memory until exec (`CLONE_VM`), because a fork costs twice as much. Its
//! own stack holds everything that it reads (`spawn/child_stack.rs`), and the exec pipe reports when that stack is
//! free. It makes no libc call, which would write to PID 1's thread-local storage.
//!
//! Other children get a copy of the memory. A child with a cgroup memory limit must get a copy, because the OOM killer
//! kills every process that shares the memory, PID 1 included. Before Linux 5.16 a core dump does that too, so there
//! every child gets a copy.
//!
//! With a large table the child also shares the file descriptor table, and unshares it first. Otherwise the kernel
//! would copy thousands of descriptors only to close them at exec, which takes longer than all the rest. Long-lived
//! descriptors have the highest numbers (`descriptor.rs`), so unsharing copies only the short-lived ones below them.
//! Until the exec pipe reports the unsharing, PID 1 keeps the child's descriptors open, and it limits the number of
//! such children. A child with a copied table closes the descriptors before it sets attributes, or it would hold other
//! children's exec pipes open.
//!
//! Between clone and exec the child sets its unit's attributes (`spawn/exec_attributes.rs`), so PID 1 waits for no
//! disk:
//!
//! - It reads `/etc/passwd`, `/etc/group`, the `env-file` and the `secrets` into mapped memory, with parsers that do
//!   not allocate ([`units::unit::account`], [`units::unit::env_file`]), and creates the `folders`.
//! - It is created in its unit's cgroup (`CLONE_INTO_CGROUP`). After a `cgroup.kill` the kernel would kill it there, so
//!   it is then created outside, and moves itself.
//! - It sets the cgroup's limits, because lowering a memory limit can take long.
//! - The exec pipe reports the failed step, the errno, and the line or index.

#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::expect_used, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod allocator;
pub mod clock;
pub mod descriptor;
mod errno;
pub mod file;
pub mod logger;
pub mod machine;
pub mod memory;
pub mod pidfd;
pub mod poll;
pub mod process;
pub mod program;
mod raw_syscall;
pub mod seccomp;
pub mod signal;
pub mod socket;
pub mod spawn;
pub mod terminal;

pub use nix::errno::Errno;

pub use pidfd::Pidfd;
pub use poll::Wait;
pub use signal::{SignalSet, SignalState, Signals};

// Included by path, not through the crate `kit`: `kit` links this crate, whose exported symbols would then be defined
// twice.
#[cfg(test)]
#[path = "../../../tests/kit/skip.rs"]
mod skip;
