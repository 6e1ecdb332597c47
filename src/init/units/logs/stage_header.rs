//! What `logd` tells PID 1 in the header of its memfd, the stage. Each is a `u64` in the host's byte order, and 0 if it
//! is unset.

/// The offset of the last time at which `logd` waited for a reader that had paused, in nanoseconds since boot.
pub const PAUSE_OFFSET: u64 = 8;
/// The offset of the pid of a `logd` that has finished its work. Its process does not end while one of its threads
/// waits for the lock of a pipe.
pub const FINISHED_OFFSET: u64 = 16;
