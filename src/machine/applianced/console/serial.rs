//! The unit `serial`: answers Enter on the serial console with the page, and with a login if node.yaml allows one.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::time::Duration;

use log::info;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::termios::{ControlFlags, InputFlags, LocalFlags, SetArg, tcdrain, tcgetattr, tcsetattr};

use super::facts::Inputs;
use super::{has_login, log_in, open_terminal};
use base::logging::reason;
use node::{Failure, Paths};

/// The pause after each answer, so that a noisy line does not keep the machine busy.
const ANSWER_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is stopped, unless the machine has no serial console.
pub fn run(paths: &Paths) -> Result<(), Failure> {
    // The last console is /dev/console. The kernel lists a port even if its hardware is missing.
    let consoles = fs::read_to_string("/sys/class/tty/console/active").unwrap_or_default();
    let Some(name) = consoles.split_whitespace().last().filter(|name| *name != "tty0" && open(name).is_ok()) else {
        info!("this machine has no serial port");
        return Ok(());
    };
    loop {
        answer(paths, name).map_err(|error| {
            Failure::internal(format!("unable to use /dev/{name}: {}; trying again", reason(&error)))
        })?;
        if has_login() {
            log_in(&["-L"], name, "vt102");
        }
        std::thread::sleep(ANSWER_INTERVAL);
    }
}

/// Opens the port for blocking reads of whole lines, whichever mode the last login has left. The carrier is ignored,
/// because a cable with three wires has none.
fn open(name: &str) -> io::Result<File> {
    let port = open_terminal(name)?;
    let mut mode = tcgetattr(&port)?;
    mode.control_flags.insert(ControlFlags::CLOCAL);
    mode.input_flags.insert(InputFlags::ICRNL);
    mode.local_flags.insert(LocalFlags::ICANON);
    tcsetattr(&port, SetArg::TCSANOW, &mode)?;
    fcntl(&port, FcntlArg::F_SETFL(OFlag::empty()))?;
    Ok(port)
}

/// Waits for a line, and writes the page.
fn answer(paths: &Paths, name: &str) -> io::Result<()> {
    let mut port = open(name)?;
    // Ctrl-D gives an empty read, and counts as Enter.
    let _length = port.read(&mut [0; 4096])?;
    port.write_all(Inputs::read(paths).facts(paths).page(None).coloured().as_bytes())?;
    Ok(tcdrain(&port)?)
}
