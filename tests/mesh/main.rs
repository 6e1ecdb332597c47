//! Tests the WireGuard link with real nodes in network namespaces that are connected by a virtual wire. Needs root.
//!
//! If the kernel has WireGuard, the tests use it. Otherwise those that need it are skipped.

#[path = "../kit/mod.rs"]
#[expect(dead_code, reason = "the rest is for the tests of PID 1")]
mod kit;

mod churn;
mod clock;
mod clones;
mod cluster;
mod collision;
mod crowd;
mod expel;
mod figures;
mod firewall;
mod heal;
mod insider;
mod invite;
mod kernel;
mod keys;
mod lan;
mod life;
mod membership;
mod network;
mod places;
mod refusals;
mod released;
mod rest;
mod roaming;
mod scenes;
#[path = "../kit/seeded.rs"]
mod seeded;
mod stream;
mod timing;
mod upgrade;
mod world;
