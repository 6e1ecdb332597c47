//! The services of a container, and the unit table that they become.
//!
//! Only [`BOOT`] starts by itself. All other units are disabled, and start on request. So the container's command waits
//! for the boot alone, and delays no stop. `wants` gives the order of the stops. `needs` would also keep a service from
//! restarting while another one is down, which s6 does not.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::service::{Kind, Service};
use super::source::Database;
use crate::table::{Keys, READY_FD, list, unit_name, with_suffix};
use base::signal::{self, Signal};
use base::{bail, text};
use units::unit::parser::MAX_UNITS;

/// The unit that runs the hook, and starts the services in order.
pub const BOOT: &str = "s6-boot";
/// The service that answers s6's tools, and ends the container.
pub const SUPERVISOR: &str = "s6-supervisor";
/// The command of `initctl` that all these units run.
pub const COMMAND: &str = "s6-unit";
/// The variable in which that command gets its [`Service`], as JSON.
pub const SERVICE_VARIABLE: &str = "INITCTL_S6_SERVICE";
/// The variable in which `s6-rc` tells a oneshot its name.
pub const NAME_VARIABLE: &str = "RC_NAME";

/// s6 never kills a service that has no `timeout-kill`.
const STOP_TIMEOUT: &str = "720h";
const MAX_SERVICES: usize = MAX_UNITS - 2;
const MAX_DESCRIPTION_BYTES: usize = 200;

/// Whether the container has a command, and when a shutdown stops it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandRole {
    #[default]
    Absent,
    StopsFirst,
    StopsLast,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The directory of the tree, such as `/etc/s6-overlay`.
    pub root: String,
    /// The program `initctl`.
    pub initctl: String,
    pub command: CommandRole,
    /// The services of the database in its order, each with the indexes of its dependencies.
    pub compiled: Vec<(Service, BTreeSet<usize>)>,
    /// The services that a scan has found.
    pub scanned: Vec<Service>,
    /// The services of `services.d` before the scan. They have their units from the start, which saves a reload.
    expected: Vec<Service>,
}

impl Record {
    /// A record without services.
    pub fn new(root: String, initctl: String, command: CommandRole) -> Record {
        Record { root, initctl, command, ..Record::default() }
    }

    pub(super) fn with_services(&self, database: &Database, expected: Vec<Service>) -> base::Result<Record> {
        let mut compiled: Vec<Service> = database.services.iter().map(|one| one.service.clone()).collect();
        assign_units(&mut compiled, BTreeSet::new());

        let dependencies = database.services.iter().map(|one| one.dependencies.clone());
        let compiled = compiled.into_iter().zip(dependencies).collect();
        let mut record = Record { compiled, scanned: Vec::new(), ..self.clone() };
        record.expected = record.with_units(expected)?;
        Ok(record)
    }

    /// The services that exist: first those of the database.
    pub fn services(&self) -> impl Iterator<Item = &Service> {
        self.compiled.iter().map(|(service, _)| service).chain(&self.scanned)
    }

    /// The services of `services.d`, as long as no scan has found one.
    pub fn expected(&self) -> &[Service] {
        &self.expected
    }

    /// Adds the services that a scan has found.
    ///
    /// # Errors
    /// There would be too many.
    pub fn add(&mut self, found: Vec<Service>) -> base::Result<()> {
        if !found.is_empty() {
            let found = self.with_units(found)?;
            self.scanned.extend(found);
            self.expected.clear();
        }
        Ok(())
    }

    fn with_units(&self, mut services: Vec<Service>) -> base::Result<Vec<Service>> {
        let count = self.services().count() + services.len();
        if count > MAX_SERVICES {
            bail!("{}: there are {count} services, and at most {MAX_SERVICES} can run; remove some", self.root);
        }
        assign_units(&mut services, self.services().map(|service| service.unit.clone()).collect());
        Ok(services)
    }

    /// The unit table.
    pub fn table(&self) -> String {
        let others = || self.scanned.iter().chain(&self.expected);
        let mut sections = Vec::new();

        let mut boot = self.keys("boot", "starts the services of s6-overlay in order");
        boot.set_text("restart", "never");
        match self.command {
            // After a stop that cuts a oneshot short, PID 1 would not exit with 0, as s6-overlay does.
            CommandRole::Absent => boot.set_text("ready", &format!("fd:{READY_FD}")),
            CommandRole::StopsFirst | CommandRole::StopsLast => boot.set_text("type", "oneshot"),
        }
        if self.command == CommandRole::StopsFirst {
            boot.set("wants", list(self.services().chain(&self.expected).map(|service| &service.unit)));
        }
        sections.push(boot.section(BOOT));

        let mut supervisor = self.keys("supervisor", "answers s6-svc and the other tools of s6");
        supervisor.set("enabled", false);
        sections.push(supervisor.section(SUPERVISOR));

        for (service, dependencies) in &self.compiled {
            let dependencies = || dependencies.iter().map(|index| &self.compiled[*index].0);
            let mut wants = vec![SUPERVISOR];
            wants.extend(dependencies().map(|other| other.unit.as_str()));
            if dependencies().any(Service::starts_legacy_services) {
                wants.extend(others().map(|other| other.unit.as_str()));
            }
            sections.push(self.section(service, &wants));
        }

        // Nothing waits for these units in a shutdown, except the `down` of `legacy-services`, which has a time limit.
        for service in others() {
            let logger = service.consumer().and_then(|logger| others().find(|other| other.directory == logger));
            sections.push(self.section(service, logger.map(|logger| logger.unit.as_str()).as_slice()));
        }
        sections.join("\n")
    }

    fn argv(&self, step: &str) -> String {
        list([&self.initctl, COMMAND, step])
    }

    /// The keys that all units have. s6 signals only the main process, and has its own time limits.
    fn keys(&self, step: &str, description: &str) -> Keys {
        let description = text::printable(description);
        let mut keys = Keys::default();
        keys.set("exec", self.argv(step));
        keys.set_text("description", &description[..description.floor_char_boundary(MAX_DESCRIPTION_BYTES)]);
        keys.set_text("kill", "main");
        keys.set_text("stop-timeout", STOP_TIMEOUT);
        keys.set("log", "{ prefix = false }");
        keys
    }

    fn section(&self, service: &Service, wants: &[&str]) -> String {
        let (start, stop) = if service.is_oneshot() { ("up", "down") } else { ("run", "stop") };
        let mut keys = self.keys(start, &service.directory);
        keys.set("enabled", false);
        keys.set("stop", self.argv(stop));
        keys.set("wants", list(wants));
        keys.set_text(&format!("env.{SERVICE_VARIABLE}"), &serde_json::to_string(service).unwrap_or_default());

        match service.kind {
            Kind::Oneshot { .. } => {
                keys.set_text(&format!("env.{NAME_VARIABLE}"), &service.name);
                keys.set_text("type", "oneshot");
                keys.set_text("restart", "never");
            }
            Kind::Longrun { down_signal, .. } => {
                // After a failure, the pause of s6 is part of the `finish` command. After exit 0 the unit is `done`, and
                // so healthy, until the supervisor starts it again: images have services that exit at once on purpose.
                keys.set("finish", self.argv("finish"));
                keys.set_text("restart", "on-failure");
                keys.set("success-exit", "[]");
                keys.set_text("backoff", "20ms");
                keys.set_text("stop-signal", &signal::name(Signal(down_signal)));
                keys.set("pid-file", false);
                keys.set_text("ready", &format!("fd:{READY_FD}"));
            }
        }
        keys.section(&service.unit)
    }
}

/// Gives each service a unit whose name is not `taken`. A name that is valid as it stands has priority.
fn assign_units(services: &mut [Service], mut taken: BTreeSet<String>) {
    for service in services.iter_mut() {
        service.unit = unit_name(&service.name, &[BOOT, SUPERVISOR]);
    }

    let mut by_priority: Vec<&mut Service> = services.iter_mut().collect();
    by_priority.sort_by_key(|service| service.unit != service.name);
    for service in by_priority {
        if !taken.insert(service.unit.clone()) {
            service.unit = with_suffix(&service.unit, &service.directory);
            taken.insert(service.unit.clone());
        }
    }
}
