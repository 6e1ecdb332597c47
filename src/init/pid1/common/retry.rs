//! Repeats a call that has failed.

/// Calls `attempt` a second time if it fails, for example for lack of memory or descriptors. This is for calls that
/// nothing else repeats: a machine must not come up without its units.
pub fn retry_once<T, E>(mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    attempt().or_else(|_| attempt())
}
