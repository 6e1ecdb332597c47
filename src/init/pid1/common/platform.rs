//! Finds out whether PID 1 runs in a container or as the first process of a machine, and who sends it signals.

use std::env;

use sys::machine::power;
use sys::process;
use units::control::Mode;
use units::control::command_shutdown::Requester;
use units::unit::named_enum::named;

named! {
    /// The environment in which PID 1 runs. It decides how the node shuts down, and what some signals mean.
    #[derive(Default)]
    pub enum Platform {
        /// A container: a process outside waits for our exit status.
        #[default]
        Container = "container",
        /// A machine: the kernel started PID 1, which must never exit.
        Appliance = "appliance",
    }
}

impl Platform {
    /// The mode of PID 1, which decides the meaning of signals.
    pub fn mode(self) -> Mode {
        match self {
            Platform::Container => Mode::Container,
            Platform::Appliance => Mode::Appliance,
        }
    }
}

/// Returns `Appliance` for PID 1 of the initial pid namespace, unless the variable `container` is set: container
/// managers set it.
pub fn detect() -> Platform {
    if process::own_pid() != 1 || env::var_os("container").is_some() {
        return Platform::Container;
    }
    // `/proc` may not be mounted yet. Then Ctrl-Alt-Del decides: only a process in the initial namespace may change its
    // setting.
    let initial = process::is_in_initial_namespace("self").unwrap_or_else(|_| power::catch_ctrl_alt_del().is_ok());
    if initial { Platform::Appliance } else { Platform::Container }
}

/// Classifies the sender of a signal. A process outside of our PID namespace has the pid 0. A parent that is PID 1
/// passes the runtime's signal on. Any other parent, such as a script, may never send SIGKILL.
pub fn requester(sender: i32) -> Requester {
    if sender == 0 || (sender == 1 && process::parent() == 1) { Requester::Runtime } else { Requester::Other }
}
