//! The step between clone and exec that has failed, as the exec pipe reports it.

use crate::Errno;
use units::unit::table::attributes::Stage;

/// The step that failed, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    pub stage: Stage,
    /// The kernel's error; 0 if a requested entry is missing or invalid.
    pub errno: i32,
    /// The number of a line, or an index in a list.
    pub detail: u32,
}

impl Failure {
    /// Returns a function that converts the error of a call to a failure of `stage`.
    pub(crate) fn at(stage: Stage) -> impl Fn(Errno) -> Failure {
        move |errno| Failure { stage, errno: errno as i32, detail: 0 }
    }

    /// A missing or invalid entry.
    pub(crate) fn absent(stage: Stage, detail: u32) -> Failure {
        Failure { stage, errno: 0, detail }
    }
}
