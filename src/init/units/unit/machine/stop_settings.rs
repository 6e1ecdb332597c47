//! Stops a unit with the keys that it was started with, even if a reload has changed them since. For example, a new
//! `stop` command cannot undo a mount that the old `exec` made.

use std::borrow::Cow;

use super::state::{StopSettings, UnitRuntime};
use crate::unit::UnitState::{Backoff, Done, Failed, Off, Skipped, Starting, Stopping, Stuck, Up, Waiting};
use crate::unit::{Machine, Unit, UnitId};
use base::signal::Signal;

impl UnitRuntime {
    /// Keeps the keys of `old` for the stop, if the unit still has to be stopped and `new` has other keys.
    pub fn save_stop_settings(&mut self, old: &Unit, new: &Unit) {
        if self.stop_settings.is_none() && self.start_has_effects() {
            self.stop_settings = Some(Box::new(StopSettings::of(old)));
        }
        if self.stop_settings.as_ref().is_some_and(|stop_settings| **stop_settings == StopSettings::of(new)) {
            self.stop_settings = None;
        }
    }

    /// Whether the last start still has an effect: a process runs, or a `stop` or `finish` command must undo something.
    pub fn start_has_effects(&self) -> bool {
        match self.state() {
            Starting | Up | Done | Stopping | Stuck => true,
            Off | Skipped | Waiting | Backoff | Failed => false,
        }
    }

    /// The `stop` command for the last start. `unit` is the current definition.
    pub fn stop_command<'a>(&'a self, unit: &'a Unit) -> Option<&'a Vec<String>> {
        self.stop_settings.as_ref().map_or(&unit.stop, |stop_settings| &stop_settings.stop).as_ref()
    }

    /// Whether a unit that is done has something to stop: a `stop` command to run, or a service that it has left in the
    /// background.
    pub fn stops_when_done(&self, unit: &Unit) -> bool {
        self.background || self.stop_command(unit).is_some()
    }

    /// The `finish` command for the last start. `unit` is the current definition.
    pub fn finish_command<'a>(&'a self, unit: &'a Unit) -> Option<&'a Vec<String>> {
        self.stop_settings.as_ref().map_or(&unit.finish, |stop_settings| &stop_settings.finish).as_ref()
    }

    /// The stop signal for the last start. `unit` is the current definition.
    pub fn stop_signal(&self, unit: &Unit) -> Signal {
        self.stop_settings.as_ref().map_or(unit.stop_signal, |stop_settings| stop_settings.stop_signal)
    }

    /// `unit`, but with the keys of the last start that define how it is stopped.
    pub fn as_started<'a>(&self, unit: &'a Unit) -> Cow<'a, Unit> {
        let Some(stop_settings) = &self.stop_settings else { return Cow::Borrowed(unit) };
        let StopSettings { stop, stop_signal, finish, env, attributes } = StopSettings::clone(stop_settings);
        Cow::Owned(Unit { stop, stop_signal, finish, env, attributes, ..unit.clone() })
    }
}

impl Machine {
    /// The definition of a unit for its `stop` and `finish` commands, with the keys of its last start.
    pub fn as_started(&self, id: UnitId) -> Option<Cow<'_, Unit>> {
        Some(self.runtime(id)?.as_started(self.unit(id)?))
    }
}
