//! Computes what `initctl` shows: tables, pages and warnings for the terminal, and the output of `systemctl`. Pure: no
//! clock, file, socket, thread, randomness or `unsafe`.

pub mod calendar;
pub mod excerpt;
pub(super) mod health;
mod job;
mod job_lint;
pub mod key_help;
pub mod lint;
pub mod metrics;
pub(super) mod reload_plan;
pub(super) mod request_outcome;
pub mod status_table;
pub mod systemd;
pub mod unit_detail;
