//! Reads the name, the user and the signal masks of a process from `/proc`.

use std::fs::File;
use std::io::{self, Read};

/// Reads the file `name` in `/proc/PID`. These files report no size, so the buffer is preallocated for a single read.
pub(crate) fn read_proc(pid: i32, name: &str) -> io::Result<String> {
    let mut text = String::with_capacity(4096);
    File::open(format!("/proc/{pid}/{name}"))?.read_to_string(&mut text)?;
    Ok(text)
}

/// The effective uid of `pid`. The owner of `/proc/PID` is not that for a process that is not dumpable.
pub(crate) fn user_of(pid: i32) -> Option<u32> {
    let status = read_proc(pid, "status").ok()?;
    status.lines().find_map(|line| line.strip_prefix("Uid:"))?.split_whitespace().nth(1)?.parse().ok()
}

/// Whether `pid` is `clusteros-init`.
pub(crate) fn is_clusteros_init(pid: i32) -> io::Result<bool> {
    Ok(has_init_name(&read_proc(pid, "status")?))
}

/// Whether `proc_status`, the text of `/proc/PID/status`, names the program `clusteros-init`. Under the name
/// `supervisord`, its option `--units` tells it from the real one.
pub(crate) fn has_init_name(proc_status: &str) -> bool {
    let field = |name: &str| proc_status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let arguments = || read_proc(field("Pid:")?.parse().ok()?, "cmdline").ok();
    match field("Name:") {
        Some("supervisord") => arguments().is_some_and(|text| text.contains("\0--units\0")),
        name => name == Some("clusteros-init"),
    }
}

/// Whether `pid` blocks or catches `signal`, so that the signal does not kill it.
pub(crate) fn pid_handles_signal(pid: i32, signal: i32) -> io::Result<bool> {
    Ok(handles_signal(&read_proc(pid, "status")?, signal))
}

/// Whether `proc_status`, the text of `/proc/PID/status`, lists `signal` as blocked or caught. gVisor lists no signals,
/// so the name of the program decides there.
pub(crate) fn handles_signal(proc_status: &str, signal: i32) -> bool {
    if !proc_status.contains("\nSigBlk:") {
        return has_init_name(proc_status);
    }
    lists_signal(proc_status, "SigBlk:", signal) || lists_signal(proc_status, "SigCgt:", signal)
}

/// Whether the mask `name` in `proc_status` has `signal`.
pub(crate) fn lists_signal(proc_status: &str, name: &str, signal: i32) -> bool {
    let line = proc_status.lines().find_map(|line| line.strip_prefix(name));
    let mask = line.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0);
    // Bit 0 stands for signal 1.
    mask & (1 << (signal - 1)) != 0
}
