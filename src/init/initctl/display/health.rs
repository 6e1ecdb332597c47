//! The health of a unit, shown as the colour of its state.

use UnitState::{Backoff, Done, Failed, Off, Skipped, Starting, Stopping, Stuck, Up, Waiting};
use units::unit::UnitState;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The unit is up or done.
    Good,
    /// The unit is between two states.
    Changing,
    /// The unit has failed or is stuck.
    Bad,
    /// The unit is off or skipped.
    Idle,
}

impl Health {
    /// The health of a unit in this state.
    pub const fn of(state: UnitState) -> Health {
        match state {
            Up | Done => Health::Good,
            Waiting | Backoff | Starting | Stopping => Health::Changing,
            Stuck | Failed => Health::Bad,
            Off | Skipped => Health::Idle,
        }
    }
}
