//! The life of the program itself: its entry point, what it inherits, and its replacement by exec.

#[cfg(target_arch = "x86_64")]
pub mod early_start;
pub mod entry_point;
pub mod inherited;
#[cfg_attr(not(target_arch = "x86_64"), allow(dead_code, reason = "only its assembly for x86-64 calls its functions"))]
pub(crate) mod libc_stubs;
pub mod own_limits;
pub mod reexec;
pub mod snapshot_memfd;

/// On other processors there is no early start: the command is started like every other process.
#[cfg(not(target_arch = "x86_64"))]
pub mod early_start {
    /// Always false.
    pub fn has_started() -> bool {
        false
    }

    /// Always `None`.
    pub fn take() -> Option<crate::spawn::Spawned> {
        None
    }
}
