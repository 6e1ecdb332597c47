//! `ready`: how PID 1 finds out that a starting service is up. `health`: how it finds out that the service still works.

use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ready {
    /// Its exec succeeded.
    Exec,
    /// It sent `READY=1` (sd_notify).
    Notify,
    /// It wrote a newline to this descriptor, 3 to 255, as in s6.
    Fd(u8),
    /// This command exited with 0.
    Probe(Probe),
}

/// A command that checks a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The program and its arguments; never empty.
    pub argv: Vec<String>,
    /// The pause between the end of one run and the start of the next.
    pub every: Duration,
    pub timeout: Duration,
}

impl Default for Probe {
    /// A probe without a command. Its times are short enough that several runs fit into a usual start timeout.
    fn default() -> Probe {
        Probe { argv: Vec::new(), every: Duration::from_secs(1), timeout: Duration::from_secs(5) }
    }
}

/// `health`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// Runs while the service is up.
    pub probe: Probe,
    /// The service is stopped and started again after this many failures in a row.
    pub fails: u32,
}

impl Ready {
    /// The probe, if the unit has one.
    pub fn probe(&self) -> Option<&Probe> {
        match self {
            Ready::Probe(probe) => Some(probe),
            Ready::Exec | Ready::Notify | Ready::Fd(_) => None,
        }
    }
}
