//! The error type for failures that are only printed. If a caller has to tell failures apart, it gets an enum instead.

use std::fmt::{self, Display};
use std::io;

/// A message for the owner, as `unable to VERB OBJECT: CAUSE; NEXT STEP` or as a part of that. The text is only
/// available through `Display`, so no code depends on the wording.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(String);

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub fn new(message: impl Display) -> Error {
        Error(message.to_string())
    }
}

impl Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&self.0)
    }
}

impl std::error::Error for Error {}

impl From<String> for Error {
    fn from(message: String) -> Error {
        Error(message)
    }
}

impl From<&str> for Error {
    fn from(message: &str) -> Error {
        Error(message.to_owned())
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::new(error)
    }
}

impl From<Error> for String {
    fn from(error: Error) -> String {
        error.0
    }
}

/// Says what was tried when an error occurred. The message becomes `CONTEXT: CAUSE`.
pub trait Context<T>: Sized {
    fn with_context<C: Display>(self, context: impl FnOnce() -> C) -> Result<T>;

    fn context(self, context: impl Display) -> Result<T> {
        self.with_context(|| context)
    }
}

impl<T, E: Display> Context<T> for Result<T, E> {
    fn with_context<C: Display>(self, context: impl FnOnce() -> C) -> Result<T> {
        self.map_err(|cause| Error(format!("{}: {cause}", context())))
    }
}

/// Returns an [`Error`] with the message that `format!` makes of the arguments.
#[macro_export]
macro_rules! bail {
    ($($message:tt)+) => {
        return Err($crate::Error::from(format!($($message)+)).into())
    };
}
