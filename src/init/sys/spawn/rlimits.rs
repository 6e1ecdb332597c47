//! Sets attributes of a new process that the kernel may refuse: resource limits, the nice value, and the score for the
//! out-of-memory killer. A container lacks the privileges for some of these. The unit starts nevertheless, with the
//! nearest value that the kernel grants.
//!
//! This runs in the new process before its exec, so nothing here allocates.

use std::ffi::CStr;

use super::child_io::{read, write};
use crate::Errno;
use crate::errno::check;
use crate::program::own_limits;
use units::unit::table::attributes::{DeniedAttribute, Stage};

/// Sets a resource limit, given as its number, soft limit and hard limit. If the kernel refuses, sets the highest hard
/// limit that it grants. `detail` tells which limit of the unit this is.
pub(crate) fn resource((resource, soft, hard): (u32, u64, u64), detail: u8) -> Result<(), DeniedAttribute> {
    let set = |hard: u64| own_limits::set(resource, soft.min(hard), hard);
    let Err(errno) = set(hard) else { return Ok(()) };
    let current_hard = own_limits::get(resource).map_or(hard, |(_, current_hard)| current_hard);
    let granted = if current_hard < hard && set(current_hard).is_ok() {
        let granted_increase = bisect(hard - current_hard, |increase| set(current_hard + increase).is_ok());
        Some(current_hard + granted_increase)
    } else {
        None
    };
    Err(DeniedAttribute { stage: Stage::Rlimits, errno: errno as i32, detail, granted: granted.map(u64::cast_signed) })
}

/// Sets the nice value `wanted`, or the lowest value that the kernel grants.
pub(crate) fn nice(wanted: i32) -> Result<(), DeniedAttribute> {
    // SAFETY: touches no memory; 0 is this process.
    let set = |nice: i32| check(unsafe { libc::syscall(libc::SYS_setpriority, libc::PRIO_PROCESS, 0, nice) });
    let Err(errno) = set(wanted) else {
        set_autogroup(wanted);
        return Ok(());
    };
    // SAFETY: touches no memory. The kernel returns 20 - nice.
    let current = check(unsafe { libc::syscall(libc::SYS_getpriority, libc::PRIO_PROCESS, 0) });
    let current = current.ok().and_then(|result| i32::try_from(20 - result).ok());
    let granted = current.map(|current| lowest_granted(current, wanted, |nice| set(nice).is_ok()));
    granted.into_iter().for_each(set_autogroup);
    Err(DeniedAttribute { stage: Stage::Nice, errno: errno as i32, detail: 0, granted: granted.map(i64::from) })
}

/// Gives the session of this process the same nice value. Without cgroups, the kernel may weigh sessions against each
/// other before their processes (autogroup, sched(7)). A kernel without autogroup is not an error.
fn set_autogroup(nice: i32) {
    let _ = write_number(c"/proc/self/autogroup", nice);
}

/// Sets the score by which the out-of-memory killer chooses a process, or the lowest score that the kernel grants.
pub(crate) fn oom_score(wanted: i32) -> Result<(), DeniedAttribute> {
    let file = c"/proc/self/oom_score_adj";
    let Err(errno) = write_number(file, wanted) else { return Ok(()) };
    let mut text = [0; 16];
    let text = read(file, &mut text).ok().and_then(|length| std::str::from_utf8(text.get(..length)?).ok());
    let current = text.and_then(|text| text.trim_ascii().parse().ok());
    let granted = current.map(|current| lowest_granted(current, wanted, |score| write_number(file, score).is_ok()));
    Err(DeniedAttribute { stage: Stage::OomScoreAdj, errno: errno as i32, detail: 0, granted: granted.map(i64::from) })
}

/// Finds the lowest value between `current` and `wanted`, which was refused, that `set` accepts. This value stays set.
fn lowest_granted(current: i32, wanted: i32, mut set: impl FnMut(i32) -> bool) -> i32 {
    let below = |less: u64| current.saturating_sub(i32::try_from(less).unwrap_or(i32::MAX));
    let distance = u64::try_from(i64::from(current) - i64::from(wanted)).unwrap_or(0);
    below(bisect(distance, |less| set(below(less))))
}

/// Bisects `0..refused` for the highest number for which `accepts` returns true. The last call that returned true had
/// this number.
fn bisect(refused: u64, mut accepts: impl FnMut(u64) -> bool) -> u64 {
    let mut highest_accepted = 0;
    let mut lowest_refused = refused;
    while lowest_refused - highest_accepted > 1 {
        let middle = highest_accepted + (lowest_refused - highest_accepted) / 2;
        if accepts(middle) { highest_accepted = middle } else { lowest_refused = middle }
    }
    highest_accepted
}

/// Writes `number` to the file as text.
fn write_number(path: &CStr, number: i32) -> Result<(), Errno> {
    let mut text = [b'-'; 11];
    let mut rest = number.unsigned_abs();
    let sign = usize::from(number < 0);
    let digits = rest.checked_ilog10().map_or(1, |power| power as usize + 1);
    for digit in text.iter_mut().skip(sign).take(digits).rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    write(path, text.get(..sign + digits).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::{bisect, lowest_granted, write_number};

    #[test]
    fn the_nearest_granted_value_is_found() {
        for highest_accepted in [0, 1, 2, 63, 64, 99] {
            let mut last_accepted = 0;
            let found = bisect(100, |distance| {
                let accepts = distance <= highest_accepted;
                last_accepted = if accepts { distance } else { last_accepted };
                accepts
            });
            assert_eq!((found, last_accepted), (highest_accepted, highest_accepted));
        }

        assert_eq!((bisect(0, |_| true), bisect(1, |_| true), bisect(u64::MAX, |_| false)), (0, 0, 0));
        assert_eq!(lowest_granted(0, -20, |nice| nice >= -7), -7);
        assert_eq!(lowest_granted(10, -1000, |_| false), 10);
        assert_eq!(lowest_granted(5, 9, |_| true), 5);
    }

    #[test]
    fn a_number_is_written_as_the_kernel_reads_it() {
        let scratch = tempfile::tempdir().unwrap();
        let file = scratch.path().join("file");
        let path = std::ffi::CString::new(file.display().to_string()).unwrap();
        for number in [0, 7, -7, 10, -20, 1000, -1000, i32::MAX, i32::MIN] {
            std::fs::write(&file, "").unwrap();
            write_number(&path, number).unwrap();
            assert_eq!(std::fs::read_to_string(&file).unwrap(), number.to_string());
        }
    }
}
