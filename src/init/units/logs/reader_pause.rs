//! How long the units wait for the reader of the container's output.

use std::time::Duration;

/// A reader that takes nothing for this long is stuck, and its lines are left out. A pause of a full minute must lose
/// none, also if the reader is late in resuming.
pub const MAX_READER_PAUSE: Duration = Duration::from_secs(65);
