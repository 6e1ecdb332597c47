//! Tests the cgroups of units under a real `clusteros-init`. Needs root, unshare(1) and a writable cgroup tree of
//! version 2. The tests that need controllers or a whole machine are run by `tests/init/cgroup/machine.sh`.

mod container;
mod limits;
mod machine;
mod refusals;

kit::notify_service_entry!();
