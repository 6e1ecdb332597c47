//! What the page says while the key `install:` of node.yaml counts down or writes to a disk.

use super::layout::{Colour, Section, Size};
use crate::install_countdown::COUNTDOWN;
use base::Time;
use upkeep::machine_status::{InstallProgress, InstallStep};

/// The words of the first line, and its colour.
pub(super) fn verdict(install: &InstallProgress, uptime: Time) -> (String, Colour) {
    let left = |end: Time| end.since(uptime).min(COUNTDOWN).as_secs();
    let colour = if install.has_data { Colour::Red } else { Colour::Yellow };

    match (install.step, install.has_data) {
        (InstallStep::Countdown { end }, true) => (format!("will ERASE a disk in {} s", left(end)), colour),
        (InstallStep::Countdown { end }, false) => (format!("will install itself in {} s", left(end)), colour),
        (InstallStep::Writing { .. }, true) => ("is erasing a disk".to_owned(), colour),
        (InstallStep::Writing { .. }, false) => ("is installing itself".to_owned(), colour),
        (InstallStep::Rebooting { .. }, _) => ("reboots to finish its install".to_owned(), Colour::Yellow),
    }
}

/// The step, without the progress within it.
pub(super) fn without_percent(install: InstallProgress) -> InstallProgress {
    match install.step {
        InstallStep::Writing { .. } => InstallProgress { step: InstallStep::Writing { percent: 0 }, ..install },
        InstallStep::Countdown { .. } | InstallStep::Rebooting { .. } => install,
    }
}

/// The disk, the progress, and what the owner can do.
pub(super) fn section(install: &InstallProgress, size: Option<Size>) -> Section {
    let mut section = Section::new(size, "initctl logs self-install");
    section.weight = 2;
    section.add("disk", Colour::Plain, &install.disk);

    let next = "this PC reboots once. If it does not return to the stick, choose the stick again in the boot menu";
    match install.step {
        InstallStep::Countdown { .. } => {
            if install.has_data {
                section.add("erase", Colour::Red, "ALL DATA ON THIS DISK WILL BE LOST");
            }
            section.add("cancel", Colour::Yellow, "press the power button now, and the disk stays as it is");
            section.add("then", Colour::Plain, next);
        }
        InstallStep::Writing { percent } => {
            section.add("progress", Colour::Yellow, &format!("{percent}% written; leave the PC on, and the stick in"));
            section.add("then", Colour::Plain, next);
        }
        InstallStep::Rebooting { needs_boot_menu: false } => section.add("then", Colour::Plain, next),
        InstallStep::Rebooting { needs_boot_menu: true } => {
            let text = "the firmware refuses to return to the stick: choose the stick again in the boot menu";
            section.add("then", Colour::Red, text);
        }
    }
    section
}
