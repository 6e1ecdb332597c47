//! Tests `gossipd` in clusters with real `serf agent`s, and with the `serf` command line. Tests that need a network
//! with packet loss run by `tests/gossip/machine.sh`.

#[path = "../kit/mod.rs"]
#[expect(dead_code, reason = "the rest is for the tests of PID 1")]
mod kit;

#[path = "../kit/port.rs"]
mod port;

#[path = "../rpc/value.rs"]
#[expect(dead_code, reason = "the rest is for the transcripts")]
mod value;

mod client;
mod cluster;
mod conflicts;
mod discovery;
mod floods;
mod keys;
mod lan;
mod lifecycle;
mod lossy;
mod process;
mod serf_compat;
mod views;
