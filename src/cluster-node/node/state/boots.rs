//! Detects crashes with [`findings::boot`]. Each start stores a mark of this boot in `boots.json`, and a clean stop
//! removes the mark.

use std::fs;

use crate::files::json::JsonFile;
use crate::files::writer;
use crate::machine::pstore;
use crate::{Paths, clock};
use base::Time;
use base::logging::reason;
use findings::Finding;
use findings::boot::{Boot, Boots};

/// The unit of the times in `/proc`.
const TICKS_PER_SEC: u64 = 100;
/// The index of the start time among the fields of `/proc/PID/stat` that follow the name.
const START_TIME_FIELD: usize = 19;

/// The mark, and the last crashes.
pub const FILE: JsonFile<Boots> = JsonFile::new(|paths| paths.state("boots.json"), "a recent crash is not reported");

/// This boot. A container has the boot id of its host, so the start time of PID 1 is a part of the id. A re-exec
/// of PID 1 does not change its start time.
pub fn present_boot() -> Option<Boot> {
    let kernel = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let stat = fs::read_to_string("/proc/1/stat").ok()?;
    let after_name = stat.rsplit(')').next()?;
    let ticks: u64 = after_name.split_whitespace().nth(START_TIME_FIELD)?.parse().ok()?;

    let age = clock::uptime().since(Time::from_secs(ticks / TICKS_PER_SEC));
    Some(Boot { id: format!("{}-{ticks}", kernel.trim()), age })
}

/// Adds this boot to `boots`. If the previous boot has crashed, passes on the kernel's log of the crash.
fn record_boot(paths: &Paths, boots: &mut Boots, boot: &Boot) {
    let log = if boots.has_crashed_before(boot) {
        let marked_at = FILE.path(paths).metadata().and_then(|file| file.modified()).ok();
        pstore::kernel_log(paths, marked_at)
    } else {
        String::new()
    };
    boots.start(boot, clock::unix_time(), &log);
}

/// Marks this boot, and records a crash before it.
pub fn start(paths: &Paths) {
    let Some(boot) = present_boot() else { return };
    let paths = paths.clone();
    writer::write(FILE.path(&paths), move || {
        let start = |boots: &mut Boots| {
            record_boot(&paths, boots, &boot);
            boots.obeys_leave = true;
        };
        FILE.update(&paths, start).map(drop).map_err(|error| {
            format!("unable to write {}: {}; a crash may go unreported", FILE.path(&paths).display(), reason(&error))
        })
    });
}

/// Removes the mark.
pub fn stop(paths: &Paths) {
    let Some(boot) = present_boot() else { return };
    let stored = FILE.update(paths, |boots| {
        record_boot(paths, boots, &boot);
        boots.stop(&boot);
    });

    // If the mark stayed because the disk is full, the next boot would report this shutdown as a crash. So the file is
    // removed.
    if stored.is_err() && FILE.read(paths).is_ok() {
        crate::files::remove_or_warn(&FILE.path(paths), "the next boot may report a crash");
    }
}

/// The findings about recent crashes, including a crash that the agent has been unable to store.
pub fn findings(paths: &Paths) -> Vec<Finding> {
    let Some((mut boots, boot)) = FILE.intact(paths).zip(present_boot()) else { return Vec::new() };
    record_boot(paths, &mut boots, &boot);
    boots.findings(&boot, clock::unix_time(), clock::date)
}
