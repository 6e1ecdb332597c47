//! Gets random bytes and the async runtime, with errors that end a command.

use tokio::runtime::{Builder, Runtime};

use crate::Failure;

/// Fills `bytes` with random bytes for a key. The key is not returned by value, because a move would leave a copy in
/// memory.
pub fn random(bytes: &mut [u8; 32]) -> Result<(), Failure> {
    getrandom::fill(bytes).map_err(|error| {
        Failure::internal(format!(
            "unable to make a key: the kernel gives no random bytes: {error}; nothing was changed"
        ))
    })
}

/// The tokio runtime for one command.
pub fn runtime() -> Result<Runtime, Failure> {
    let made = Builder::new_current_thread().enable_all().build();
    made.map_err(|error| Failure::internal(format!("unable to start: {error}; nothing was changed")))
}
