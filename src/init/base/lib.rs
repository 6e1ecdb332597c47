//! What all programs share: text from outside, time, errors, the names of signals, and mounts. Pure.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::expect_used, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod drop_in;
pub mod duration;
mod error;
pub mod logging;
pub mod mounts;
pub mod rng;
pub mod signal;
pub mod stop_env;
pub mod suggest;
pub mod text;
pub mod time;

pub use error::{Context, Error, Result};
pub use rng::{Rng, SplitMix64};
pub use signal::Signal;
pub use time::{Time, UnixTime};
