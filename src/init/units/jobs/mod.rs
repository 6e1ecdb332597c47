//! Jobs: units that run on a schedule. Reads a `schedule`, computes its next time, and decides which jobs are due.
//! Pure: the caller passes the time and the time zone.
//!
//! PID 1 only validates the syntax of a `schedule`. `initctl jobd`, a unit of its own, computes the times and requests
//! the starts.

mod next_run;
mod run;
pub mod schedule;
mod scheduler;

pub use next_run::Offset;
pub use run::Run;
pub use schedule::Schedule;
pub use scheduler::{Job, JobSpec, Jobs, ZoneOffset};
