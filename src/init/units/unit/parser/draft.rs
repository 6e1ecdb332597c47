//! A unit during parsing: its references are still names, and the position of each key is recorded.

use std::collections::BTreeMap;

use super::diagnostic::{Position, RawDiagnostic, quoted};
use crate::unit::table::attributes::UserOrGroup;
use crate::unit::table::node_secrets;
use crate::unit::table::readiness::Ready;
use crate::unit::table::{Kind, Restart, Unit, signal_forwarding};
use base::duration::short;

/// A reference to a unit in `needs`, `binds` or `wants`.
#[derive(Clone, Debug)]
pub struct Reference {
    /// The name of that unit.
    pub name: String,
    /// Whether the table may lack it.
    pub optional: bool,
    /// Where the reference stands.
    pub position: Position,
}

/// A partly parsed unit.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The keys that are parsed so far.
    pub unit: Unit,
    /// The unresolved `needs`.
    pub needs: Vec<Reference>,
    /// The unresolved `binds`.
    pub binds: Vec<Reference>,
    /// The unresolved `wants`.
    pub wants: Vec<Reference>,
    /// Where each key was last set, to a valid value or not.
    pub key_positions: BTreeMap<&'static str, Position>,
    /// Where the unit was first named.
    pub name_position: Position,
    /// Whether `give-up` has `after`, and whether it has `within`.
    pub give_up_parts: (bool, bool),
}

impl Draft {
    /// A unit without any key.
    pub fn new(name: &str, name_position: Position) -> Draft {
        Draft {
            unit: Unit::new(name, Vec::new()),
            needs: Vec::new(),
            binds: Vec::new(),
            wants: Vec::new(),
            key_positions: BTreeMap::new(),
            name_position,
            give_up_parts: (false, false),
        }
    }

    /// The three lists of references, each with its key.
    pub fn references(&self) -> [(&'static str, &[Reference]); 3] {
        [("needs", &self.needs), ("binds", &self.binds), ("wants", &self.wants)]
    }

    /// Sets the defaults that depend on other keys, and reports keys that contradict each other.
    pub fn finish(&mut self, found: &mut Vec<RawDiagnostic>) {
        self.set_oneshot_defaults();
        self.check_process(found);
        self.check_restarts(found);
        self.check_job(found);

        if self.unit.kind == Kind::Service {
            if self.unit.attributes.pid_file.is_some() {
                if self.unit.watchdog.is_some() {
                    let next = "remove it, or keep the program in the foreground, without pid-file";
                    self.refuse(found, "watchdog", "a program that goes into the background cannot answer it", next);
                }
                // The process that waits for the `pid-file` reports readiness by sd_notify.
                if self.unit.ready == Ready::Exec {
                    self.unit.ready = Ready::Notify;
                }
            }
            return;
        }

        if self.unit.restart == Restart::Always {
            self.refuse(
                found,
                "restart",
                "a oneshot that has ended well stays done",
                "write \"on-failure\" or \"never\"",
            );
        }

        for (key, is_set) in [
            ("watchdog", self.unit.watchdog.is_some()),
            ("pid-file", self.unit.attributes.pid_file.is_some()),
            ("health", self.unit.health.is_some()),
            ("reload-signal", self.unit.reload_signal.is_some()),
            ("supervisor", self.unit.supervisor.is_some()),
            ("forward", !self.unit.forward.is_empty()),
        ] {
            if is_set {
                self.refuse(found, key, "a oneshot is never up", "remove it, or write type = \"service\"");
            }
        }

        if self.unit.ready != Ready::Exec {
            self.refuse(found, "ready", "a oneshot is ready when it exits 0", "remove it, or write type = \"service\"");
        }
    }

    /// Sets the defaults in which oneshots and jobs differ from services.
    fn set_oneshot_defaults(&mut self) {
        let is_job = self.unit.schedule.is_some();
        if self.unit.kind == Kind::Oneshot && !self.key_positions.contains_key("restart") {
            // A failed job is not restarted: its next scheduled run is the retry.
            self.unit.restart = if is_job { Restart::Never } else { Restart::OnFailure };
        }
        self.unit.keeps_tasks = is_job && !self.key_positions.contains_key("kill");
        if self.unit.counts_failed_runs() {
            self.unit.give_up = self.unit.give_up.map(|rule| rule.for_runs(self.give_up_parts));
        }
    }

    /// Reports contradictions in the keys for the process: its user, group and environment.
    fn check_process(&self, found: &mut Vec<RawDiagnostic>) {
        let attributes = &self.unit.attributes;
        // Without `group`, the process of a numeric user would keep the group of PID 1, which is root's.
        if matches!(attributes.user, Some(UserOrGroup::Number(_))) && !self.key_positions.contains_key("group") {
            self.refuse(found, "user", "a number is not looked up, so its group is not known", "write group, too");
        }

        if let Some(name) = attributes.secrets.keys().find(|name| self.unit.env.contains_key(*name)) {
            self.refuse(found, "secrets", &format!("{} is in env, too", quoted(name)), "remove it from one of them");
        }

        // A unit may not inherit these variables by default, so `pass-env` may name them without `clear-env`.
        let is_withheld_by_default = |name: &String| node_secrets::VARIABLES.contains(&name.as_str());
        let names_only_withheld =
            !attributes.pass_env.is_empty() && attributes.pass_env.iter().all(is_withheld_by_default);
        if self.key_positions.contains_key("pass-env") && !attributes.clear_env && !names_only_withheld {
            self.refuse(
                found,
                "pass-env",
                "all of PID 1's environment is passed",
                "remove it, or write clear-env = true",
            );
        }
    }

    /// Reports keys that a job cannot have, and keys of jobs without a `schedule`.
    fn check_job(&self, found: &mut Vec<RawDiagnostic>) {
        if self.unit.schedule.is_none() {
            let Unit { catch_up, run_at_start, ref time_zone, .. } = self.unit;
            for (key, is_set) in
                [("catch-up", catch_up), ("run-at-start", run_at_start), ("time-zone", time_zone.is_some())]
            {
                // If the key `schedule` is present, its value is invalid and has been reported already.
                if is_set && !self.key_positions.contains_key("schedule") {
                    self.refuse(found, key, "it has no schedule", "write schedule = \"@daily\", or remove it");
                }
            }
        } else if self.unit.kind == Kind::Service {
            self.refuse(found, "schedule", "a service runs all the time", "write type = \"oneshot\", too");
        } else if self.unit.stop.is_some() {
            self.refuse(found, "stop", "a job leaves nothing to undo", "remove it, or write finish");
        }
    }

    /// Reports entries of `rewrite`, and a `give-up`, that can never have an effect.
    fn check_restarts(&self, found: &mut Vec<RawDiagnostic>) {
        for rule in &self.unit.rewrite {
            if let Some((cause, next)) = signal_forwarding::pointless(&self.unit, rule.from) {
                self.refuse(found, "rewrite", &cause, &next);
            }
        }

        if self.unit.counts_failed_runs() {
            return;
        }
        let Some(rule) = self.unit.give_up else { return };
        let min_duration = rule.min_duration(self.unit.backoff);
        if min_duration > rule.within {
            let cause = format!(
                "{} failures take {} with this backoff, so there are never so many within {}",
                rule.after,
                short(min_duration),
                short(rule.within)
            );
            self.refuse(found, "give-up", &cause, "write a longer within, a smaller after, or a shorter backoff");
        }
    }

    /// Reports an error at the position of `key`: its `cause`, and what to do `next`.
    fn refuse(&self, found: &mut Vec<RawDiagnostic>, key: &str, cause: &str, next: &str) {
        let position = self.key_positions.get(key).copied().unwrap_or(self.name_position);
        let text = format!("unable to read {key} of unit {}: {cause}", self.unit.name);
        found.push(RawDiagnostic { position, text, suggestion: Some(next.to_owned()) });
    }
}
