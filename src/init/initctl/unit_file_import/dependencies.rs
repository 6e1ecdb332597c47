//! Converts the sections `[Unit]` and `[Install]`: the description, dependencies and the start limit.

use super::draft::{Draft, list, unit_name};
use super::syntax::UnitFile;
use super::values::{duration, is_unlimited, word};

/// The targets that every boot reaches. A unit of the table starts at each boot, too.
const BOOT_TARGETS: [&str; 6] =
    ["multi-user.target", "default.target", "graphical.target", "basic.target", "sysinit.target", "timers.target"];

/// Converts the dependencies. `names` are the units of this table. A dependency on any other unit becomes a comment,
/// because it would make the table invalid. `needs` has further units that this one needs.
pub fn convert(file: &UnitFile, names: &[String], mut needs: Vec<String>, unit: &mut Draft) {
    let after = file.take_units("After");
    let mut binds = Vec::new();
    let mut wants = Vec::new();
    // The services that a stronger key has named already.
    let mut covered: Vec<String> = Vec::new();

    for key in ["BindsTo", "Requires", "Wants", "After"] {
        let (table_key, dependencies) = match key {
            "BindsTo" => ("binds", &mut binds),
            "Requires" => ("needs", &mut needs),
            _ => ("wants", &mut wants),
        };

        // The services that only get a note: those that are not in the table or lack `After=`, and this unit itself.
        let mut unconverted = Vec::new();
        let mut others = file.take_units(key);
        others.retain(|other| !covered.contains(other));
        for other in others {
            match other.strip_suffix(".service").map(unit_name) {
                // In a unit table, every dependency also orders the start. In systemd only `After=` does, and without
                // it the other unit may even start after this one. So only a dependency with `After=` is converted.
                Some(name) if names.contains(&name) && after.contains(&other) && name != unit.name => {
                    dependencies.push(name);
                }
                Some(name) => unconverted.push(name),
                None => unit.leave_out(&format!("{key}={other}")),
            }
            if key != "After" && other.ends_with(".service") {
                covered.push(other);
            }
        }

        if !unconverted.is_empty() {
            unit.note(format!("{key}: if these units exist here, add {table_key} = {}", list(unconverted)));
        }
    }

    for (key, mut units) in [("needs", needs), ("binds", binds), ("wants", wants)] {
        units.sort();
        units.dedup();
        unit.refer(key, &units);
    }

    start_limit(file, unit);
    if let Some(text) = file.take_all("Unit", "Description").pop() {
        unit.set("Description", "description", word(&file.expand(text)));
    }
}

/// Takes the settings that change nothing for a unit here, and names all that remain.
pub fn name_the_rest(file: &UnitFile, unit: &mut Draft) {
    file.take_all("Unit", "Documentation");
    let targets = file.take_all("Install", "WantedBy").into_iter().flat_map(str::split_whitespace);
    targets.filter(|name| !BOOT_TARGETS.contains(name)).for_each(|name| unit.leave_out(&format!("WantedBy={name}")));
    for (key, letter) in file.open_specifiers() {
        unit.note(format!("{key}: %{letter} stands as it is: write what it means"));
    }
    for drop_in in &file.drop_ins {
        unit.note(match drop_in {
            Ok(path) => format!("The drop-in {path} is merged"),
            Err(cause) => format!("A drop-in is left out: unable to read {cause}"),
        });
    }
    for setting in file.untaken() {
        // A key of a timer is marked as such, because its service may have the same key, which may have been converted.
        let owner = if file.is_timer() && setting.section == "Unit" { " of the timer" } else { "" };
        unit.leave_out(&format!("{}{owner}", setting.key));
    }
}

fn start_limit(file: &UnitFile, unit: &mut Draft) {
    // Older files have these keys in `[Service]`, and the interval without `Sec`.
    let take = |key: &str| file.take_where(|setting| setting.key.trim_end_matches("Sec") == key).pop();
    let burst = take("StartLimitBurst");
    let interval = take("StartLimitInterval");
    let after = burst.map_or("5", |burst| &burst.value);
    let within = interval.map_or("10s", |interval| &interval.value);
    let is_off = after == "0" || (within != "infinity" && is_unlimited(within));
    if burst.or(interval).is_none() || is_off {
        return;
    }
    let is_converted = match (after.parse::<u32>(), duration(within)) {
        (Ok(after), Some(within)) => unit.try_set("give-up", format!("{{ after = {after}, within = {within} }}")),
        _ => false,
    };
    if !is_converted {
        burst.iter().chain(&interval).for_each(|setting| unit.leave_out(&setting.key));
    }
}
