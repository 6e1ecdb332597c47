//! Sets the capabilities of a new process between its clone and its exec. Async-signal-safe.

use std::ffi::c_long;

use crate::Errno;
use crate::errno::check;

/// Drops all capabilities but `wanted` from the bounding set. Needs no privilege if there is nothing to drop.
pub(crate) fn restrict_bounding_set(wanted: u64) -> Result<(), Errno> {
    for capability in 0..64 {
        match prctl(libc::PR_CAPBSET_READ, capability, 0) {
            // The kernel has no more capabilities.
            Err(_) => break,
            Ok(1) if wanted & (1 << capability) == 0 => prctl(libc::PR_CAPBSET_DROP, capability, 0).map(drop)?,
            Ok(_) => {}
        }
    }
    Ok(())
}

/// The kernel's header and data of capset, version 3.
#[repr(C)]
struct CapHeader {
    version: u32,
    pid: i32,
}
#[repr(C)]
#[derive(Clone, Copy)]
struct CapData {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}
const VERSION_3: u32 = 0x2008_0522;

/// Leaves the process only the capabilities `wanted`. Unless the user is `root`, makes it keep them over an exec.
pub(crate) fn set_capabilities(wanted: u64, root: bool) -> Result<(), Errno> {
    let low_half = |bits: u64| {
        let bits = u32::try_from(bits & 0xffff_ffff).unwrap_or(0);
        CapData { effective: bits, permitted: bits, inheritable: if root { 0 } else { bits } }
    };
    let header = CapHeader { version: VERSION_3, pid: 0 };
    let data = [low_half(wanted), low_half(wanted >> 32)];
    // SAFETY: version 3 expects a header and two halves. capset reads both and writes neither.
    check(unsafe { libc::syscall(libc::SYS_capset, &raw const header, data.as_ptr()) })?;
    prctl(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_CLEAR_ALL.into(), 0)?;
    for capability in (0..64).filter(|capability| !root && wanted & (1 << capability) != 0) {
        prctl(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_RAISE.into(), capability)?;
    }
    Ok(())
}

/// Calls prctl with numbers as arguments.
pub(crate) fn prctl(option: i32, first: c_long, second: c_long) -> Result<c_long, Errno> {
    // SAFETY: the options used here take numbers.
    check(unsafe { libc::syscall(libc::SYS_prctl, option, first, second, 0_i64, 0_i64) })
}
