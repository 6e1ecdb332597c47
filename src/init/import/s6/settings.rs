//! The `S6_*` variables.

use std::time::Duration;

use super::files::limit;
use crate::host::{join, parent};
use crate::notes::Notes;
use base::{bail, text};

/// The variables that take effect in `initctl`. The image's own scripts read `S6_LOGGING_SCRIPT` and
/// `S6_FIX_ATTRS_HIDDEN`. `S6_READ_ONLY_ROOT` and `S6_CMD_USE_TERMINAL` ask for what holds anyway.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `S6_KEEP_ENV`: scripts inherit the container's variables without `with-contenv`.
    pub keeps_environment: bool,
    /// `S6_VERBOSITY`.
    pub verbosity: u32,
    /// `S6_BEHAVIOUR_IF_STAGE2_FAILS` is 1 or more.
    pub warns_of_failure: bool,
    /// `S6_BEHAVIOUR_IF_STAGE2_FAILS` is 2 or more.
    pub exits_at_failure: bool,
    /// `S6_STAGE2_HOOK`.
    pub hook: Option<String>,
    /// `S6_CMD_WAIT_FOR_SERVICES_MAXTIME`.
    pub boot_timeout: Option<Duration>,
    /// `S6_CMD_WAIT_FOR_SERVICES`.
    pub awaits_legacy_services: bool,
    /// `S6_SERVICES_READYTIME`.
    pub legacy_ready_time: Duration,
    /// `S6_SERVICES_GRACETIME`.
    pub legacy_stop_timeout: Option<Duration>,
    /// `S6_KILL_FINISH_MAXTIME`.
    pub cont_finish_timeout: Option<Duration>,
    /// `S6_KILL_GRACETIME`.
    pub leftover_time: Duration,
    /// `S6_SYNC_DISKS`.
    pub syncs_disks: bool,
    /// `S6_CMD_ARG0`.
    pub command_prefix: String,
    /// `S6_CMD_RECEIVE_SIGNALS`.
    pub command_gets_signals: bool,
    /// `S6_RUNTIME_BUNDLEDIR`.
    pub(super) bundle_directory: Option<String>,
    /// `S6_RUNTIME_PROFILE`.
    profile: Option<String>,
    /// `S6_LOGGING`.
    logging: u32,
    /// `S6_WAIT_FOR_CLOSING_FD`.
    awaited_fd: u32,
    /// The variables whose values are not used.
    pub notes: Notes,
}

impl Settings {
    pub fn read(variable: &dyn Fn(&str) -> Option<String>) -> Settings {
        let word = |name: &str| variable(name).filter(|value| !value.is_empty());
        let mut notes = Notes::default();
        let mut number = |name: &str, default: u32| {
            let Some(value) = word(name) else { return default };
            text::number(&value).unwrap_or_else(|| {
                notes.add(name, &format!("\"{value}\" is no whole number, so {default} is used"));
                default
            })
        };

        let behaviour = number("S6_BEHAVIOUR_IF_STAGE2_FAILS", 0);
        Settings {
            keeps_environment: number("S6_KEEP_ENV", 0) > 0,
            verbosity: number("S6_VERBOSITY", 2),
            warns_of_failure: behaviour >= 1,
            exits_at_failure: behaviour >= 2,
            hook: word("S6_STAGE2_HOOK"),
            boot_timeout: limit(number("S6_CMD_WAIT_FOR_SERVICES_MAXTIME", 0)),
            awaits_legacy_services: number("S6_CMD_WAIT_FOR_SERVICES", 0) > 0,
            legacy_ready_time: Duration::from_millis(number("S6_SERVICES_READYTIME", 50).into()),
            legacy_stop_timeout: limit(number("S6_SERVICES_GRACETIME", 3000)),
            cont_finish_timeout: limit(number("S6_KILL_FINISH_MAXTIME", 0)),
            leftover_time: Duration::from_millis(number("S6_KILL_GRACETIME", 3000).into()),
            syncs_disks: number("S6_SYNC_DISKS", 0) > 0,
            command_prefix: word("S6_CMD_ARG0").unwrap_or_default(),
            command_gets_signals: number("S6_CMD_RECEIVE_SIGNALS", 0) > 0,
            bundle_directory: word("S6_RUNTIME_BUNDLEDIR"),
            profile: word("S6_RUNTIME_PROFILE"),
            logging: number("S6_LOGGING", 0),
            awaited_fd: number("S6_WAIT_FOR_CLOSING_FD", 0),
            notes,
        }
    }

    /// # Errors
    /// A variable asks for something that only s6-overlay does.
    pub fn check(&self) -> base::Result<()> {
        if self.logging > 0 {
            bail!(
                "S6_LOGGING={}: there is no logger for /run/uncaught-logs; remove the variable, and use `initctl logs`",
                self.logging
            );
        }
        if self.awaited_fd >= 3 {
            bail!("S6_WAIT_FOR_CLOSING_FD: the start cannot wait for a descriptor; remove the variable");
        }
        Ok(())
    }

    /// The directory that has `cont-init.d` and `services.d`, for the tree at `root`.
    pub fn etc(&self, root: &str) -> String {
        match &self.profile {
            Some(profile) => join(&join(parent(root), "cont-profile.d"), profile),
            None => parent(root).to_owned(),
        }
    }

    /// The directory that has `s6-rc.d`, for the tree at `root`.
    pub(super) fn overlay(&self, root: &str) -> String {
        if self.profile.is_some() { join(&self.etc(root), "s6-overlay") } else { root.to_owned() }
    }
}
