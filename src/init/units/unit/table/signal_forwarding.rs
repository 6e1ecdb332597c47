//! `forward` and `rewrite`: which signals of PID 1 a unit gets, and which it gets instead of them.

use super::Unit;
use base::signal::{self, Signal};

impl Unit {
    /// The signal that this unit gets when PID 1 gets `signal`; `None` if that is not in `forward`, or is dropped.
    pub fn passes(&self, signal: Signal) -> Option<Signal> {
        if !self.forward.contains(&signal) {
            return None;
        }
        match self.rewrite.iter().find(|rule| rule.from == signal) {
            Some(rule) => rule.to,
            None => Some(signal),
        }
    }
}

/// Why an entry of `rewrite` for `from` has no effect, and the advice; `None` if it has one.
pub(crate) fn pointless(unit: &Unit, from: Signal) -> Option<(String, String)> {
    if unit.forward.contains(&from) {
        return None;
    }
    let name = signal::name(from);
    Some(if from == unit.stop_signal || from == Signal::TERM {
        let next = format!("write stop-signal = \"NAME\" for what stops it, and no {name} here");
        (format!("{name} is not passed on to it: it is what PID 1 stops it with"), next)
    } else if signal::NEVER_FORWARDED.contains(&from.0) {
        (format!("{name} is PID 1's own and is not passed on"), "remove it".to_owned())
    } else {
        (format!("{name} is not in forward, so it never comes"), format!("write forward = [\"{name}\"], too"))
    })
}
