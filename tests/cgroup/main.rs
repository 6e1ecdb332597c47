//! Tests the cgroups of units under a real `clusteros-init`. Needs root, unshare(1) and a writable cgroup tree of
//! version 2. Tests that need controllers or a machine run by `tests/cgroup/machine.sh`.

#[path = "../kit/mod.rs"]
#[expect(dead_code, reason = "the rest is for the other tests of PID 1")]
mod kit;

mod container;
mod limits;
mod machine;
#[path = "../ns/notify_service.rs"]
mod notify_service;
mod refusals;
mod tree;
