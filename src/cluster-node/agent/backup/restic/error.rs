//! Why a command of restic has failed.

use std::fmt;
use std::path::PathBuf;

use node::state::backup::CHANGE_OF_PASSWORD;

/// The first minor version of restic that has distinct exit codes.
pub(super) const MIN_VERSION: u32 = 17;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Error {
    NotInstalled,
    TooOld,
    NoRepository,
    WrongPassword,
    /// The repository has the placeholder password of the template, and the settings have another password.
    Placeholder,
    Locked,
    /// The server has not answered in time.
    Silent,
    /// The server cannot be reached, for this cause.
    Absent(String),
    RefusedLogin,
    /// The server of SFTP does not accept this node's key.
    RefusedKey,
    /// The server of SFTP has another host key than the one in this file.
    OtherHostKey(PathBuf),
    FullServer,
    FullDisk,
    /// restic's cache has failed, for example on a full disk. The cache is removed, and the next commands run without
    /// one.
    Cache,
    Killed,
    /// restic has done a part of its work.
    Incomplete(String),
    Failed(String),
}

impl Error {
    /// Whether space is lacking.
    pub(crate) const fn is_full(&self) -> bool {
        matches!(self, Error::FullServer | Error::FullDisk)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::NotInstalled => {
                write!(out, "restic is not installed, and version 0.{MIN_VERSION} or later is needed")
            }
            Error::TooOld => write!(out, "this restic is too old; install version 0.{MIN_VERSION} or later"),
            Error::NoRepository => write!(out, "the repository is gone"),
            Error::WrongPassword => {
                write!(out, "backup.password is not that of the repository; write its present password")
            }
            Error::Placeholder => write!(out, "the repository has the password of the example; {CHANGE_OF_PASSWORD}"),
            Error::Locked => {
                write!(out, "another restic has locked the repository (the lock of a killed one lasts 30 minutes)")
            }
            Error::Silent => write!(out, "the server of backup.to cannot be used: it does not answer"),
            Error::Absent(cause) => write!(out, "the server of backup.to cannot be used: {cause}"),
            Error::RefusedLogin => write!(out, "the server of backup.to refuses its user and password; correct them"),
            Error::RefusedKey => write!(
                out,
                "the server of backup.to refuses this node's SSH key; add the one of 'node-agent backup status' to the \
                 user's authorized_keys"
            ),
            Error::OtherHostKey(file) => write!(
                out,
                "the server of backup.to has another SSH host key than before; if you have reinstalled it, type: rm {}",
                file.display()
            ),
            Error::FullServer => write!(out, "the server of backup.to is full"),
            Error::FullDisk => write!(out, "the disk to which restic writes is full"),
            Error::Cache => write!(out, "the cache of restic cannot be used"),
            Error::Killed => write!(out, "restic was killed, perhaps for lack of memory"),
            Error::Incomplete(cause) | Error::Failed(cause) => write!(out, "{cause}"),
        }
    }
}

impl From<Error> for base::Error {
    fn from(error: Error) -> base::Error {
        base::Error::new(error)
    }
}
