//! The processes of the units: their start, their cgroups, their readiness and their exit.

pub(crate) mod cgroup;
pub(crate) mod cgroup_delegation;
pub(crate) mod child_exit;
pub(crate) mod child_start;
pub(crate) mod fd_limit;
pub(crate) mod notify_sockets;
pub(crate) mod polled_processes;
pub(crate) mod process_table;
pub(crate) mod ready_fd;
pub(crate) mod reaping;
pub(crate) mod refused_signals;
pub(crate) mod spawn;
pub(crate) mod stopped_group;
pub(crate) mod sweep;
pub(crate) mod unit_members;
