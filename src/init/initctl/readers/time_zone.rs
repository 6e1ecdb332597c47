//! Reads the time zones of jobs from the files of a node, so that `jobd` and every caller of `initctl` compute the same
//! times.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use tz::{TimeZone, TimeZoneSettings};

use super::untrusted_files::read_bytes;
use base::text::printable;
use units::control::Status;
use units::jobs::Schedule;
use units::unit::{JOBD, UnitState};

/// The zone of a node without `TZ`.
const LOCAL_TIME: &str = "/etc/localtime";
/// The directory of the zones, unless `TZDIR` names another.
const ZONE_DIRECTORY: &str = "/usr/share/zoneinfo";
/// The names that need no file. An empty `TZ` means UTC, too.
const UTC_NAMES: [&str; 8] = ["", "UTC", "Etc/UTC", "GMT", "Etc/GMT", "UCT", "Universal", "Zulu"];
/// The dates that libc assumes for a rule that names a daylight saving time without any, such as `CET-1CEST`.
const DEFAULT_DST_RULE: &str = ",M3.2.0,M11.1.0";

/// The time zones of one node. Each is read once.
pub(crate) struct Zones {
    root: PathBuf,
    /// `TZ` of the node.
    node_zone: Option<String>,
    directory: PathBuf,
    /// `None` for a zone that is unknown.
    loaded: BTreeMap<Option<String>, Option<TimeZone>>,
}

impl Zones {
    /// The zones under `root`, with the node's `TZ` and `TZDIR`.
    fn new(root: &Path, node_zone: Option<String>, directory: Option<String>) -> Zones {
        let directory = directory.filter(|path| !path.is_empty()).unwrap_or_else(|| ZONE_DIRECTORY.to_owned());
        Zones { root: root.to_owned(), node_zone, directory: directory.into(), loaded: BTreeMap::new() }
    }

    /// The zones under `root`, with the `TZ` and `TZDIR` of this process.
    pub fn of_environment(root: &Path) -> Zones {
        Zones::new(root, std::env::var("TZ").ok(), std::env::var("TZDIR").ok())
    }

    /// Reads the zone `name`, or that of the node. Returns whether it is known.
    pub fn load(&mut self, name: Option<&str>) -> bool {
        let key = name.map(str::to_owned);
        if !self.loaded.contains_key(&key) {
            self.loaded.insert(key.clone(), self.read(name.or(self.node_zone.as_deref())));
        }
        self.loaded.get(&key).is_some_and(Option::is_some)
    }

    /// The difference between local time and UTC at the time `at`, in seconds; 0 unless [`Zones::load`] has found the
    /// zone.
    pub fn offset(&self, name: Option<&str>, at: i64) -> i64 {
        let zone = self.loaded.iter().find(|(known, _)| known.as_deref() == name).and_then(|(_, zone)| zone.as_ref());
        let Some(zone) = zone else { return 0 };
        if let Ok(local) = zone.find_local_time_type(at) {
            return local.ut_offset().into();
        }

        // A file of version 1 has no rule for the time after its last transition, which then stays in effect.
        let Some(last) = zone.as_ref().transitions().last() else { return 0 };
        zone.find_local_time_type(last.unix_leap_time() - 1).map_or(0, |local| local.ut_offset().into())
    }

    /// The first time of `schedule` after `after`, in the zone `name`.
    pub fn next_start(&mut self, schedule: &str, name: Option<&str>, after: i64) -> Option<i64> {
        self.load(name);
        Schedule::parse(schedule).ok()?.next(after, &|at| self.offset(name, at))
    }

    /// The name of the zone, if a job's times depend on a zone that is unknown.
    fn missing_zone(&mut self, schedule: &str, name: Option<&str>) -> Option<String> {
        if !matches!(Schedule::parse(schedule), Ok(Schedule::At(_))) || self.load(name) {
            return None;
        }
        Some(printable(name.or(self.node_zone.as_deref()).unwrap_or(LOCAL_TIME)))
    }

    /// The warning for `job`, if its times depend on a zone that is unknown.
    pub fn warning(&mut self, job: &str, schedule: &str, name: Option<&str>) -> Option<String> {
        let zone = self.missing_zone(schedule, name)?;
        let directory = self.root.join(self.directory.trim_prefix("/"));
        let next = if directory.read_dir().is_ok_and(|mut zones| zones.next().is_some()) {
            format!("check its spelling against the files in {}", printable(&self.directory.to_string_lossy()))
        } else {
            "install the package tzdata".to_owned()
        };
        Some(format!("unable to find the time zone {zone}: job {job} runs by UTC; {next}"))
    }

    /// Reads a zone as libc does: as a file, and else as a rule such as `JST-9`.
    fn read(&self, name: Option<&str>) -> Option<TimeZone> {
        let Some(name) = name else {
            let exists = self.root.join(LOCAL_TIME.trim_start_matches('/')).symlink_metadata().is_ok();
            return if exists { self.read_file(Path::new(LOCAL_TIME)) } else { Some(TimeZone::utc()) };
        };
        let name = name.trim_prefix(':');
        if let Some(zone) = self.read_file(&self.directory.join(name)) {
            return Some(zone);
        }
        if UTC_NAMES.contains(&name) {
            return Some(TimeZone::utc());
        }

        let rule = |text: &str| TimeZoneSettings::new(&[], |_| Err("no file".into())).parse_posix_tz(text).ok();
        rule(name).or_else(|| rule(&format!("{name}{DEFAULT_DST_RULE}")))
    }

    /// Reads the file `path` of the node. `/etc/localtime` is mostly an absolute link, which must not leave the root of
    /// a container that is read from its host.
    fn read_file(&self, path: &Path) -> Option<TimeZone> {
        let plain = || read_bytes(&self.root.join(path.trim_prefix("/")), 0);
        let bytes = if self.root == Path::new("/") {
            plain()
        } else {
            let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_IN_ROOT);
            match openat2(File::open(&self.root).ok()?, path, how) {
                Ok(file) => read_bytes(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd())), 0),
                // The call is missing before Linux 5.6, and some containers forbid it.
                Err(Errno::ENOSYS | Errno::EPERM) => plain(),
                Err(errno) => Err(errno.into()),
            }
        };
        TimeZone::from_tz_data(&bytes.ok()?).ok()
    }
}

/// Sets when each job of `status` starts next, in the time zones of the node under `root`.
pub(crate) fn add_next_starts(status: &mut Status, root: &Path) {
    let mut zones = Zones::new(root, status.time_zone.clone(), status.time_zone_directory.clone());
    let now = now();
    let is_jobd_off = status.units.iter().any(|unit| unit.name == JOBD && unit.off());
    for unit in status.units.iter_mut().filter(|unit| unit.gave_up.is_none() && unit.state != UnitState::Skipped) {
        let (Some(schedule), zone) = (unit.schedule.as_deref(), unit.time_zone.as_deref()) else { continue };
        if is_jobd_off {
            unit.why.get_or_insert(format!("its schedule is off, as {JOBD} is"));
            continue;
        }
        let next = zones.next_start(schedule, zone, now);
        unit.next_start = next.and_then(|next| u64::try_from(next).ok()).map(|next| next * 1000);
        if let Some(zone) = zones.missing_zone(schedule, zone) {
            unit.why.get_or_insert(format!("it runs by UTC, as there is no time zone {zone}"));
        }
    }
}

/// The current Unix time in seconds.
pub(crate) fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A time in January and one in July of 2027.
    const WINTER: i64 = 1_800_000_000;
    const SUMMER: i64 = 1_815_000_000;

    /// The file of a zone that is always `seconds` ahead of UTC, in version 1 of tzfile(5).
    fn zone_file(seconds: i32) -> Vec<u8> {
        let counts = [0, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
        [b"TZif", &[0; 16][..], &counts, &seconds.to_be_bytes(), &[0, 0], b"XYZ\0"].concat()
    }

    #[test]
    fn zones_are_those_of_the_node() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_owned();
        // The hours ahead of UTC in winter and in summer, for a `TZ` of the node and a zone of the job.
        let offsets = |node: Option<&str>, job: Option<&str>| {
            let mut zones = Zones::new(&root, node.map(str::to_owned), None);
            zones.load(job).then(|| [WINTER, SUMMER].map(|at| zones.offset(job, at) / 3600))
        };
        let warning = |schedule| Zones::new(&root, Some("Asia/Tokio".into()), None).warning("a", schedule, None);

        fs::create_dir_all(root.join("etc")).unwrap();
        assert_eq!([None, Some(""), Some("UTC"), Some(":Etc/UTC")].map(|node| offsets(node, None)), [Some([0, 0]); 4]);
        let text = warning("@daily").unwrap();
        assert!(text.contains("Asia/Tokio"), "{text}");
        assert!(text.ends_with("tzdata"), "{text}");
        assert_eq!(warning("every 1h"), None);

        std::os::unix::fs::symlink("/usr/share/zoneinfo/Far/East", root.join("etc/localtime")).unwrap();
        assert_eq!(offsets(None, None), None, "the link leads nowhere");

        fs::create_dir_all(root.join("usr/share/zoneinfo/Far")).unwrap();
        fs::write(root.join("usr/share/zoneinfo/Far/East"), zone_file(11 * 3600)).unwrap();
        let of_daily = warning("@daily");
        assert!(of_daily.as_ref().is_some_and(|text| text.contains("spelling")), "{of_daily:?}");
        assert_eq!(
            [None, Some("Far/East"), Some(":/etc/localtime")].map(|node| offsets(node, None)),
            [Some([11, 11]); 3]
        );

        assert_eq!(offsets(Some("Far/East"), Some("JST-9")), Some([9, 9]));
        assert_eq!(offsets(None, Some("CET-1CEST,M3.5.0,M10.5.0/3")), Some([1, 2]));
        assert_eq!(offsets(None, Some("CET-1CEST")), Some([1, 2]));
        assert_eq!([Some("Far"), Some("far/east"), Some("CEST")].map(|job| offsets(None, job)), [None; 3]);
    }
}
