//! Compares two unit tables: finds for each unit whether a reload leaves it alone, changes it in place or restarts it.

use super::cgroup::{Knob, Setting};
use crate::unit::named_enum::named;
use crate::unit::snapshot::ATTRIBUTES;
use crate::unit::{Attributes, Log, Need, Table, Unit, UnitId};

named! {
    /// The effect of a reload on a unit.
    #[derive(Default)]
    pub enum ReloadEffect {
        /// The unit is unchanged.
        #[default]
        Same = "unchanged",
        /// The unit is new.
        Added = "added",
        /// The unit is stopped, then removed.
        Removed = "removed",
        /// The unit restarts, and so do the units that are bound to it.
        Restarted = "restarted",
        /// The changed keys take effect without a restart.
        Changed = "changed in place",
        /// `enabled` became true.
        SwitchedOn = "switched on",
        /// `enabled` became false.
        SwitchedOff = "switched off",
        /// Its `when` does not hold any more. Only `Machine::reload` sets this, since `difference` reads no files.
        Skipped = "skipped",
        /// Its `when` holds again.
        Unskipped = "no longer skipped",
    }
}

/// The effect of a reload on one unit, and the changed keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Difference {
    pub unit: String,
    pub fate: ReloadEffect,
    /// The keys that changed, in the order of the list of keys.
    pub keys: Vec<&'static str>,
    /// One of the keys affects the process: a process that already runs does not match the table.
    pub stale: bool,
}

impl Difference {
    /// Records `key` if its value has changed.
    fn compare<T: PartialEq>(&mut self, key: &'static str, effect: KeyEffect, old: &T, new: &T) {
        if old != new {
            self.keys.push(key);
            self.stale |= effect == KeyEffect::Restart;
        }
    }
}

/// The effect on every unit of `old` and `new`: first those of `new` in its order, then the removed ones. Units that
/// PID 1 adds itself are left out.
pub fn difference(old: &Table, new: &Table) -> Vec<Difference> {
    let is_builtin = |unit: &&Unit| unit.main || unit.last;
    let old_index = old.index();
    let new_index = new.index();
    let kept = new.units.iter().filter(|unit| !is_builtin(unit)).map(|unit| {
        match old_index.get(unit.name.as_str()).and_then(|at| old.units.get(*at)) {
            Some(before) if !is_builtin(&before) => between(old, before, new, unit),
            _ => without_keys(unit, ReloadEffect::Added),
        }
    });
    let gone = old.units.iter().filter(|unit| !is_builtin(unit) && !new_index.contains_key(unit.name.as_str()));
    kept.chain(gone.map(|unit| without_keys(unit, ReloadEffect::Removed))).collect()
}

/// A difference without changed keys.
fn without_keys(unit: &Unit, fate: ReloadEffect) -> Difference {
    Difference { unit: unit.name.clone(), fate, keys: Vec::new(), stale: false }
}

/// Whether a changed key takes effect in place or needs a restart.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyEffect {
    InPlace,
    Restart,
}

/// The difference of a unit that is in both tables.
fn between(old_table: &Table, old: &Unit, new_table: &Table, new: &Unit) -> Difference {
    let mut found = without_keys(new, ReloadEffect::Same);
    compare(&mut found, old_table, old, new_table, new);
    found.fate = match (old.enabled, new.enabled) {
        (true, false) => ReloadEffect::SwitchedOff,
        (false, true) => ReloadEffect::SwitchedOn,
        _ if found.stale => ReloadEffect::Restarted,
        _ if found.keys.is_empty() => ReloadEffect::Same,
        _ => ReloadEffect::Changed,
    };
    found
}

/// Compares every key, in the order of the list of keys. The pattern names every field of [`Unit`]: a new key does not
/// compile until it is handled here.
fn compare(found: &mut Difference, old_table: &Table, old: &Unit, new_table: &Table, new: &Unit) {
    use KeyEffect::{InPlace, Restart};
    let Unit {
        name: _,
        kind,
        exec,
        needs,
        binds,
        wants,
        when,
        ready,
        health,
        restart,
        backoff,
        give_up,
        permanent_exit,
        success_exit,
        start_timeout,
        stop_timeout,
        follows_runtime,
        stop_signal,
        reload_signal,
        stop,
        finish,
        kill,
        notify_from,
        watchdog,
        env,
        attributes,
        log,
        forward,
        rewrite,
        schedule,
        catch_up,
        run_at_start,
        time_zone,
        keeps_tasks,
        is_foreground,
        supervisor,
        enabled,
        description,
        main: _,
        last: _,
    } = old;

    found.compare("type", Restart, kind, &new.kind);
    found.compare("exec", Restart, exec, &new.exec);

    // Compare by name: the index of a unit can differ between the tables.
    let needed = |table: &Table, needs: &[Need]| -> Vec<(Option<String>, bool)> {
        needs.iter().map(|need| (name(table, need.unit), need.optional)).collect()
    };
    let names = |table: &Table, units: &[UnitId]| -> Vec<Option<String>> {
        units.iter().map(|unit| name(table, *unit)).collect()
    };
    found.compare("needs", InPlace, &needed(old_table, needs), &needed(new_table, &new.needs));
    found.compare("binds", InPlace, &names(old_table, binds), &names(new_table, &new.binds));
    found.compare("wants", InPlace, &names(old_table, wants), &names(new_table, &new.wants));

    found.compare("when", InPlace, when, &new.when);
    found.compare("ready", Restart, ready, &new.ready);
    found.compare("health", InPlace, health, &new.health);
    found.compare("restart", InPlace, restart, &new.restart);
    found.compare("backoff", InPlace, backoff, &new.backoff);
    found.compare("give-up", InPlace, give_up, &new.give_up);
    found.compare("permanent-exit", InPlace, permanent_exit, &new.permanent_exit);
    found.compare("success-exit", InPlace, success_exit, &new.success_exit);
    found.compare("start-timeout", InPlace, start_timeout, &new.start_timeout);
    found.compare(
        "stop-timeout",
        InPlace,
        &(stop_timeout, follows_runtime),
        &(&new.stop_timeout, &new.follows_runtime),
    );
    found.compare("stop-signal", InPlace, stop_signal, &new.stop_signal);
    found.compare("reload-signal", InPlace, reload_signal, &new.reload_signal);
    found.compare("stop", InPlace, stop, &new.stop);
    found.compare("finish", InPlace, finish, &new.finish);

    // A job without `kill` lets the processes of a run continue (`Unit::keeps_tasks`). So adding or removing the key
    // changes a job, even if the key has its default value.
    let ends_tasks = |is_job: bool, keeps_tasks: bool| is_job && !keeps_tasks;
    let old_kill = (kill, ends_tasks(schedule.is_some(), *keeps_tasks));
    let new_kill = (&new.kill, ends_tasks(new.schedule.is_some(), new.keeps_tasks));
    found.compare("kill", InPlace, &old_kill, &new_kill);
    found.compare("notify-from", InPlace, notify_from, &new.notify_from);
    found.compare("watchdog", Restart, watchdog, &new.watchdog);
    found.compare("env", Restart, env, &new.env);
    compare_attributes(found, attributes, &new.attributes);
    if attributes.pid_file == new.attributes.pid_file {
        found.compare("pid-file", InPlace, is_foreground, &new.is_foreground);
    }

    // `logd` applies a new size or number of files. The stdout of a running process cannot be changed.
    let goes_to_logd = |log: &Log| matches!(log, Log::File { .. });
    let effect = if goes_to_logd(log) && goes_to_logd(&new.log) { InPlace } else { Restart };
    found.compare("log", effect, log, &new.log);
    found.compare("forward", InPlace, forward, &new.forward);
    found.compare("rewrite", InPlace, rewrite, &new.rewrite);

    // Without its schedule a oneshot runs at once, with the keys that it has now.
    let effect = if new.schedule.is_some() { InPlace } else { Restart };
    found.compare("schedule", effect, schedule, &new.schedule);
    found.compare("catch-up", InPlace, catch_up, &new.catch_up);
    found.compare("run-at-start", InPlace, run_at_start, &new.run_at_start);
    found.compare("time-zone", InPlace, time_zone, &new.time_zone);
    found.compare("enabled", InPlace, enabled, &new.enabled);
    found.compare("description", InPlace, description, &new.description);
    found.compare("supervisor", InPlace, supervisor, &new.supervisor);
}

/// Compares the keys that are applied between fork and exec. All of them need a restart.
fn compare_attributes(found: &mut Difference, old: &Attributes, new: &Attributes) {
    use KeyEffect::Restart;
    for attribute in ATTRIBUTES.iter().filter(|attribute| attribute.key != "cgroup") {
        if (attribute.differs)(old, new) {
            found.keys.push(attribute.key);
            found.stale = true;
        }
    }
    let value_of = |settings: &[Setting], knob: Knob| -> Option<String> {
        settings.iter().find(|setting| setting.knob == knob).map(|setting| setting.text.clone())
    };
    for knob in Knob::ALL {
        found.compare(knob.word(), Restart, &value_of(&old.cgroup, *knob), &value_of(&new.cgroup, *knob));
    }
}

/// The name of the unit `id`.
fn name(table: &Table, id: UnitId) -> Option<String> {
    table.units.get(id.index()).map(|unit| unit.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::parse_table;
    use crate::unit::parser::keys::KEYS;

    fn table(text: &str) -> Table {
        parse_table(&[("t".to_owned(), text.to_owned())]).unwrap_or_else(|mistakes| panic!("{mistakes:?}"))
    }

    fn describe(old: &str, new: &str) -> String {
        let lines = difference(&table(old), &table(new)).into_iter().map(|difference| {
            let Difference { unit, fate, keys, stale } = difference;
            format!("{unit} {}{}: {}\n", fate.word(), if stale { " (stale)" } else { "" }, keys.join(" "))
        });
        lines.collect()
    }

    /// For each key: a value other than its default, and whether the change needs a restart.
    const OTHER: &[(&str, &str, bool)] = &[
        ("type", "type = \"oneshot\"\nrestart = \"on-failure\"\nstart-timeout = \"30s\"", true),
        ("exec", "", true),
        ("needs", "needs = [\"b\"]", false),
        ("binds", "binds = [\"b\"]", false),
        ("wants", "wants = [\"b\"]", false),
        ("when", "when = { path = \"/x\" }", false),
        ("ready", "ready = \"notify\"", true),
        ("health", "health = { probe = [\"x\"] }", false),
        ("pid-file", "pid-file = \"/x\"", true),
        ("restart", "restart = \"never\"", false),
        ("backoff", "backoff = \"1s..2s\"", false),
        ("give-up", "give-up = { after = 3 }", false),
        ("permanent-exit", "permanent-exit = [78]", false),
        ("success-exit", "success-exit = [3]", false),
        ("start-timeout", "start-timeout = \"9s\"", false),
        ("stop-timeout", "stop-timeout = \"9s\"", false),
        ("stop-signal", "stop-signal = \"INT\"", false),
        ("reload-signal", "reload-signal = \"HUP\"", false),
        ("stop", "stop = [\"x\"]", false),
        ("finish", "finish = [\"x\"]", false),
        ("kill", "kill = \"main\"", false),
        ("notify-from", "notify-from = \"cgroup\"", false),
        ("watchdog", "watchdog = \"9s\"", true),
        ("env", "env = { A = \"1\" }", true),
        ("env-file", "env-file = \"/x\"", true),
        ("secrets", "secrets = { A = \"/x\" }", true),
        ("folders", "folders = [\"/x\"]", true),
        ("clear-env", "clear-env = true", true),
        ("pass-env", "clear-env = true\npass-env = [\"A\"]", true),
        ("user", "user = \"www\"", true),
        ("group", "group = \"www\"", true),
        ("groups", "groups = [\"www\"]", true),
        ("umask", "umask = \"077\"", true),
        ("cwd", "cwd = \"/srv\"", true),
        ("nice", "nice = 5", true),
        ("oom-score-adj", "oom-score-adj = 5", true),
        ("rlimits", "rlimits = { core = 0 }", true),
        ("capabilities", "capabilities = []", true),
        ("no-new-privileges", "no-new-privileges = true", true),
        ("memory-max", "memory-max = \"1G\"", true),
        ("memory-high", "memory-high = \"1G\"", true),
        ("cpu-max", "cpu-max = \"10%\"", true),
        ("cpu-weight", "cpu-weight = 1", true),
        ("pids-max", "pids-max = 1", true),
        ("io-weight", "io-weight = 1", true),
        ("log", "log = \"none\"", true),
        ("forward", "forward = [\"WINCH\"]", false),
        ("rewrite", "forward = [\"URG\"]\nrewrite = { URG = \"drop\" }", false),
        ("schedule", "type = \"oneshot\"\nschedule = \"@daily\"", true),
        ("catch-up", "type = \"oneshot\"\nschedule = \"@daily\"\ncatch-up = true", true),
        ("run-at-start", "type = \"oneshot\"\nschedule = \"@daily\"\nrun-at-start = true", true),
        ("time-zone", "type = \"oneshot\"\nschedule = \"@daily\"\ntime-zone = \"UTC\"", true),
        ("enabled", "enabled = false", false),
        ("description", "description = \"x\"", false),
        ("supervisor", "supervisor = {}", false),
    ];

    #[test]
    fn a_change_of_any_key_is_detected() {
        for key in KEYS {
            let other = OTHER.iter().find(|(name, ..)| *name == key.name);
            let (_, text, stale) = other.unwrap_or_else(|| panic!("{} has no other value here", key.name));
            let unit = |exec: &str, text: &str| {
                table(&format!("[unit.a]\nexec = [\"{exec}\"]\n{text}\n[unit.b]\nexec = [\"b\"]\n"))
            };
            let new = unit(if key.name == "exec" { "other" } else { "a" }, text);
            let all = difference(&unit("a", ""), &new);
            assert!(all[0].keys.contains(&key.name), "{} is not seen: {all:?}", key.name);
            assert_eq!(all[0].stale, *stale, "{}", key.name);
            assert_eq!(all[1].fate, ReloadEffect::Same, "{}", key.name);
            assert!(difference(&new, &new).iter().all(|one| one.fate == ReloadEffect::Same), "{}", key.name);
        }

        assert_eq!(OTHER.len(), KEYS.len());
    }

    #[test]
    fn units_come_and_go() {
        let old = "[unit.a]\nexec = [\"a\"]\n[unit.b]\nexec = [\"b\"]\nenabled = false\n[unit.c]\nexec = [\"c\"]\n";
        let new = "[unit.n]\nexec = [\"n\"]\n[unit.b]\nexec = [\"b2\"]\n[unit.a]\nexec = [\"a\"]\nenabled = false\n";
        assert_eq!(
            describe(old, new),
            "n added: \nb switched on (stale): exec enabled\na switched off: enabled\nc removed: \n"
        );
    }

    #[test]
    fn another_order_is_no_change() {
        let old = "[unit.a]\nexec = [\"a\"]\n[unit.b]\nexec = [\"b\"]\nneeds = [\"a\"]\n";
        let new = "[unit.b]\nexec = [\"b\"]\nneeds = [\"a\"]\n[unit.a]\nexec = [\"a\"]\n";
        assert_eq!(describe(old, new), "b unchanged: \na unchanged: \n");
    }

    #[test]
    fn the_size_of_a_log_is_no_reason_to_restart() {
        let unit = |log: &str| format!("[unit.a]\nexec = [\"a\"]\nlog = {log}\n");
        assert_eq!(describe(&unit("\"file\""), &unit("{ keep = 9 }")), "a changed in place: log\n");
        assert_eq!(describe(&unit("\"file\""), &unit("\"inherit\"")), "a restarted (stale): log\n");
    }

    #[test]
    fn builtin_units_are_left_out() {
        let own = |table: Table| table.with_logd(vec!["logd".to_owned()]).with_main(vec!["sh".to_owned()]);
        let plain = || table("[unit.a]\nexec = [\"a\"]\n");
        let all = difference(&own(plain()), &plain());
        assert_eq!(all.len(), 1);
        assert_eq!(all[0].fate, ReloadEffect::Same);
    }
}
