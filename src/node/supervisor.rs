//! Requests of `node-agent` to PID 1.

use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};

/// Makes PID 1 restart a unit if it is active, without waiting for the restart. The error says why it cannot: PID 1 is
/// another program, or has no such unit.
pub fn try_restart(unit: &str) -> Result<(), String> {
    request("initctl", "try-restart", unit)
}

/// Makes PID 1 restart a unit, or start it if it is inactive, without waiting for that.
pub fn restart(unit: &str) -> Result<(), String> {
    request("initctl", "restart", unit)
}

/// Whether a unit has failed, and PID 1 does not start it again.
pub fn has_failed(unit: &str) -> bool {
    systemctl("initctl", &["is-failed"], unit).is_ok_and(|output| output.status.success())
}

/// Makes PID 1 start a unit that is not up or done, which ends its delay after a failure. Does not wait for the unit.
pub fn start_unless_up(unit: &str) {
    let status = Command::new("initctl").args(["status", unit]).stdin(Stdio::null()).output();
    if status.is_ok_and(|output| !output.status.success()) {
        drop(systemctl("initctl", &["start", "--no-block"], unit));
    }
}

/// Whether a unit is inactive and PID 1 will not start it, for example because an operator has stopped it.
pub fn is_inactive(unit: &str) -> bool {
    // For an unknown unit the output is the same, but the exit status is 4.
    let answer = systemctl("initctl", &["is-active"], unit);
    answer.is_ok_and(|output| output.stdout == b"inactive\n" && output.status.code() == Some(3))
}

/// The state of a unit as `systemctl is-active` prints it; `None` if initctl cannot be run.
pub fn active_state(unit: &str) -> Option<String> {
    let output = systemctl("initctl", &["is-active"], unit).ok()?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Calls `program`, which is initctl, as `systemctl`: only systemctl's syntax has `try-restart`.
fn systemctl(program: &str, arguments: &[&str], unit: &str) -> Result<Output, String> {
    let mut command = Command::new(program);
    command.arg0("systemctl").args(arguments).arg(format!("{unit}.service")).stdin(Stdio::null());
    command.output().map_err(|error| format!("{program}: {error}"))
}

fn request(program: &str, verb: &str, unit: &str) -> Result<(), String> {
    let output = systemctl(program, &[verb, "--no-block"], unit)?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let line = text.lines().last().map_or_else(|| output.status.to_string(), str::to_owned);
    Err(line)
}

/// Asks PID 1 to reboot the machine. The error is the cause.
pub fn reboot() -> Result<(), String> {
    let output = Command::new("initctl").arg("reboot").stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("unable to reboot: initctl: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(format!("unable to reboot: {}", text.lines().last().unwrap_or("initctl failed")))
}

#[cfg(test)]
mod tests {
    use super::request;

    #[test]
    fn what_keeps_it_from_starting_again_is_reported() {
        assert_eq!(request("true", "restart", "k3s"), Ok(()));
        assert_eq!(request("false", "restart", "k3s"), Err("exit status: 1".to_owned()));
        assert_eq!(
            request("no-such", "restart", "k3s"),
            Err("no-such: No such file or directory (os error 2)".to_owned())
        );
    }
}
