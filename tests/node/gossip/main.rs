//! Tests `gossipd` in clusters with real `serf agent`s, and with the `serf` command line. Tests that need a network
//! with packet loss run by `tests/node/gossip/machine.sh`.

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
