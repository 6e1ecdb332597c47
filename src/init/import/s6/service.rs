//! A longrun or a oneshot, as its unit and the supervisor know it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::files::ServiceDirectory;
use base::{Signal, bail};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// s6's name, which `run` and `finish` get as an argument.
    pub name: String,
    pub unit: String,
    /// The directory in which it runs. No two services have the same.
    pub directory: String,
    pub kind: Kind,
    /// `timeout-down`.
    pub stop_timeout: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Longrun {
        /// Whether it has a `notification-fd`.
        notifies: bool,
        down_signal: i32,
        /// The directory of the service that reads its stdout.
        consumer: Option<String>,
        /// Whether its stdin is the stdout of other services.
        is_consumer: bool,
    },
    Oneshot {
        up: Script,
        down: Script,
    },
}

/// The `up` or `down` of a oneshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Script {
    Empty,
    /// The file of that name in the service's directory.
    Execline,
    /// A script of s6-overlay, whose work `initctl` does.
    Stage(Stage),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    FixAttrs,
    ContInit,
    ContFinish,
    ServicesUp,
    ServicesDown,
}

impl Kind {
    /// Checks the files of a longrun. The result is part of no pipeline.
    pub(super) fn longrun(directory: &ServiceDirectory<'_>) -> base::Result<Kind> {
        if directory.has("flag-newpidns") {
            let place = directory.place("flag-newpidns");
            bail!("{place}: a service gets no pid namespace; remove the file, and use `unshare -pf` in run");
        }
        for name in ["timeout-kill", "timeout-finish", "max-death-tally"] {
            directory.number(name)?;
        }
        directory.signal("reload-signal")?;

        let notification = directory.descriptor("notification-fd")?;
        if directory.descriptor("lock-fd")?.is_some_and(|lock| Some(lock) == notification) {
            bail!("{}: notification-fd has the same number; choose another", directory.place("lock-fd"));
        }

        let down_signal = directory.signal("down-signal")?.unwrap_or(Signal::TERM).0;
        Ok(Kind::Longrun { notifies: notification.is_some(), down_signal, consumer: None, is_consumer: false })
    }
}

impl Service {
    /// A service that has no unit yet.
    pub(super) fn new(name: &str, directory: String, kind: Kind) -> Service {
        Service { name: name.to_owned(), unit: String::new(), directory, kind, stop_timeout: None }
    }

    pub fn is_oneshot(&self) -> bool {
        matches!(self.kind, Kind::Oneshot { .. })
    }

    /// Whether it is ready only some time after its start.
    pub fn notifies(&self) -> bool {
        matches!(self.kind, Kind::Oneshot { .. } | Kind::Longrun { notifies: true, .. })
    }

    pub fn is_consumer(&self) -> bool {
        matches!(self.kind, Kind::Longrun { is_consumer: true, .. })
    }

    /// The directory of the service that reads its stdout.
    pub fn consumer(&self) -> Option<&str> {
        match &self.kind {
            Kind::Longrun { consumer, .. } => consumer.as_deref(),
            Kind::Oneshot { .. } => None,
        }
    }

    /// Whether this is the oneshot that starts `services.d`.
    pub fn starts_legacy_services(&self) -> bool {
        matches!(self.kind, Kind::Oneshot { up: Script::Stage(Stage::ServicesUp), .. })
    }

    /// Makes its stdout the stdin of `reader`.
    pub(super) fn pipe_into(&mut self, reader: &str) {
        if let Kind::Longrun { consumer, .. } = &mut self.kind {
            *consumer = Some(reader.to_owned());
        }
    }

    pub(super) fn make_consumer(&mut self) {
        if let Kind::Longrun { is_consumer, .. } = &mut self.kind {
            *is_consumer = true;
        }
    }
}
