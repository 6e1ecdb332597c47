//! Tests of the whole state machine.

mod golden;
mod random;
mod simulation;
