//! Tests `clusteros-init` as a real PID 1 in its own namespaces. Needs root and unshare(1).

mod attributes;
#[cfg(feature = "ctl")]
mod changed_directory;
mod command;
mod daemons_and_volumes;
mod ending;
mod endurance;
#[cfg(feature = "ctl")]
mod initctl_requests;
#[cfg(feature = "ctl")]
mod initctl_status;
#[cfg(feature = "ctl")]
mod jobs;
mod log_lines;
#[cfg(feature = "ctl")]
mod many_units;
#[cfg(feature = "ctl")]
mod multiple_instances;
#[cfg(feature = "ctl")]
mod older_kernels;
mod reaping;
mod reexec;
mod reexec_under_load;
mod reload;
mod requests;
mod restart_and_readiness;
mod restricted;
mod seccomp_filter;
mod signals;
mod slow_reader;
mod stop_signals;
mod supervision;
#[cfg(feature = "ctl")]
mod systemd_compat;
mod table_loading;
mod upgrade;
mod wrap;

kit::notify_service_entry!();
